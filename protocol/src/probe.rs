//! Probes for the simulator. At these points of production code it can observe, inject faults and
//! activate planted bugs.
//!
//! Probes are compiled into the `dev` profile, so that the node, the tests and the simulator share one
//! build. An optimised simulator needs the feature `probes`. In all other builds, every function here
//! is a constant and the compiler removes the call. With probes, calls go to those that the thread has
//! [`installed`](install), and only the simulator installs any.
//!
//! The names of planted bugs, observations, constants and counted events are listed in
//! `sim/src/catalog.rs`.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

/// True in the `dev` profile and with the feature `probes`. False in an optimised node.
pub const ENABLED: bool = cfg!(any(debug_assertions, feature = "probes"));

/// Answer of the simulator at a point of the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// Go on.
    Go,
    /// Go on this many milliseconds later.
    Wait(u64),
    /// The machine loses power here: never go on.
    Stop,
}

/// The simulator's side of the probes. A thread has at most one.
pub trait Probes {
    /// True if this planted bug is active.
    fn planted(&self, bug: &'static str) -> bool;
    /// The value of a constant in this run, by default the production value. The same on all nodes.
    fn knob(&self, name: &'static str, default: u64) -> u64;
    /// True if the code must take an unusual but permitted path here.
    fn buggify(&self, name: &'static str) -> bool;
    /// Reports an event that a campaign must have seen.
    fn sometimes(&self, name: &'static str);
    /// Reports a broken invariant.
    fn violated(&self, name: &'static str, detail: fmt::Arguments<'_>);
    /// Reports facts for the invariants, as numbers in the documented order.
    fn observe(&self, name: &'static str, facts: &[u64]);
    /// Asks for the action at this point.
    fn point(&self, name: &'static str) -> Point;
}

thread_local! {
    static PROBES: RefCell<Option<Rc<dyn Probes>>> = const { RefCell::new(None) };
}

/// Sets the probes of this thread. `None` removes them. They are called only if [`ENABLED`] is true.
pub fn install(probes: Option<Rc<dyn Probes>>) {
    PROBES.with(|held| *held.borrow_mut() = probes);
}

#[inline(always)]
fn with_probes<T>(default: T, question: impl FnOnce(&dyn Probes) -> T) -> T {
    if !ENABLED {
        return default;
    }
    let probes = PROBES.with(|held| held.borrow().clone());
    probes.map_or(default, |probes| question(&*probes))
}

/// [`Probes::planted`]; false without a simulator.
#[inline(always)]
pub fn planted(bug: &'static str) -> bool {
    with_probes(false, |probes| probes.planted(bug))
}

/// [`Probes::knob`]; the default without a simulator.
#[inline(always)]
pub fn knob(name: &'static str, default: u64) -> u64 {
    with_probes(default, |probes| probes.knob(name, default))
}

/// [`Probes::buggify`]; false without a simulator.
#[inline(always)]
pub fn buggify(name: &'static str) -> bool {
    with_probes(false, |probes| probes.buggify(name))
}

/// [`Probes::sometimes`].
#[inline(always)]
pub fn sometimes(name: &'static str) {
    with_probes((), |probes| probes.sometimes(name));
}

/// [`Probes::violated`].
#[inline(always)]
pub fn violated(name: &'static str, detail: fmt::Arguments<'_>) {
    with_probes((), |probes| probes.violated(name, detail));
}

/// [`Probes::observe`].
#[inline(always)]
pub fn observe(name: &'static str, facts: &[u64]) {
    with_probes((), |probes| probes.observe(name, facts));
}

/// [`Probes::point`]; [`Point::Go`] without a simulator.
#[inline(always)]
pub fn point(name: &'static str) -> Point {
    with_probes(Point::Go, |probes| probes.point(name))
}

/// True if the simulator wants an unusual but permitted path here. Always false in production.
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        $crate::probe::buggify($name)
    };
}

/// Counts an event for the simulator if the condition holds. Does nothing in production.
#[macro_export]
macro_rules! sometimes {
    ($condition:expr, $name:literal) => {
        if $crate::probe::ENABLED && $condition {
            $crate::probe::sometimes($name);
        }
    };
}

/// Tells the simulator that an invariant is broken if the condition is false. Does nothing in
/// production.
#[macro_export]
macro_rules! always {
    ($condition:expr, $name:literal, $($detail:tt)+) => {
        if $crate::probe::ENABLED && !$condition {
            $crate::probe::violated($name, format_args!($($detail)+));
        }
    };
}
