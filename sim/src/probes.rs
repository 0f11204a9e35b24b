//! Implements the probes, which are hooks in production code, for the duration of a run. The probes
//! enable injected bugs, override constants, delay or crash machines at fault injection points, and
//! pass observations to the invariant checks.
//!
//! The implementation is installed only on the run's thread. An optimised build without the
//! `probes` feature has no probes. Such a build can still run plans, but without injected bugs,
//! overridden constants, fault injection points or observations.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use nethical_env::Scope;
use nethical_protocol::ids::NodeId;
use nethical_protocol::probe::{Point, Probes};

use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::plan::Plan;
use crate::plan::fault::Fault;
use crate::trace::{Field, Trace};
use crate::watch::Invariants;

/// Callback that immediately powers off a machine for the given number of milliseconds.
type PowerOffHook = Box<dyn Fn(NodeId, u64) + Send + Sync>;
/// Callback that receives an observation from a node, with the observation's name and values.
type ObserveHook = Box<dyn Fn(NodeId, &str, &[u64]) + Send + Sync>;

/// The probe implementation for one run. Clones share the same state.
#[derive(Clone)]
pub struct SimProbes {
    inner: Arc<Inner>,
}

struct Inner {
    clock: SimClock,
    trace: Trace,
    planted: Option<String>,
    knobs: BTreeMap<String, u64>,
    active: Mutex<BTreeMap<u32, Active>>,
    seen: Mutex<BTreeMap<&'static str, u64>>,
    watch: Invariants,
    stopper: Mutex<Option<PowerOffHook>>,
    onlooker: Mutex<Option<ObserveHook>>,
}

/// An active fault that triggers at a fault injection point in the code.
struct Active {
    fault: Fault,
    rng: ChaCha12Rng,
    passes: u32,
}

impl SimProbes {
    /// Creates the probes with the plan's injected bug and overridden constants (knobs). No fault
    /// is active initially.
    pub fn new(plan: &Plan, clock: SimClock, trace: Trace, watch: Invariants) -> Self {
        let planted = plan.planted.clone();
        let knobs = plan.knobs.clone();
        let (active, seen, stopper, onlooker) = Default::default();
        Self { inner: Arc::new(Inner { clock, trace, planted, knobs, active, seen, watch, stopper, onlooker }) }
    }

    /// Sets the function that powers machines off.
    pub fn on_stop(&self, stopper: impl Fn(NodeId, u64) + Send + Sync + 'static) {
        *self.inner.stopper.lock() = Some(Box::new(stopper));
    }

    /// Sets a callback that receives all observations.
    pub fn on_observe(&self, onlooker: impl Fn(NodeId, &str, &[u64]) + Send + Sync + 'static) {
        *self.inner.onlooker.lock() = Some(Box::new(onlooker));
    }

    /// Installs this implementation for all probes on the current thread.
    pub fn install(&self) {
        nethical_protocol::probe::install(Some(std::rc::Rc::new(self.clone())));
    }

    /// Uninstalls this implementation from the current thread and clears its callbacks.
    pub fn remove(&self) {
        *self.inner.stopper.lock() = None;
        *self.inner.onlooker.lock() = None;
        nethical_protocol::probe::install(None);
    }

    /// Activates a fault that triggers at a fault injection point.
    pub fn begin(&self, seed: u64, id: u32, fault: Fault) {
        let rng = rng::fork(seed, &format!("fault {id}"));
        self.inner.active.lock().insert(id, Active { fault, rng, passes: 0 });
    }

    /// Deactivates the fault with the given id.
    pub fn end(&self, id: u32) {
        self.inner.active.lock().remove(&id);
    }

    /// Returns how often the run reached each `sometimes!` goal, took each `buggify!` path, and
    /// lost power at each fault injection point.
    pub fn seen(&self) -> BTreeMap<&'static str, u64> {
        self.inner.seen.lock().clone()
    }

    fn event(&self, kind: &'static str, name: &'static str) {
        let what = [("what", Field::Text(name))];
        self.inner.trace.event(self.inner.clock.real(), current(), kind, &what);
    }
}

/// Returns the node that owns the current task, or `None` if the task does not belong to a node.
fn current() -> Option<NodeId> {
    Scope::current().map(|scope| NodeId(scope.label())).filter(|node| node.0 != 0)
}

impl Probes for SimProbes {
    fn planted(&self, bug: &'static str) -> bool {
        self.inner.planted.as_deref() == Some(bug)
    }

    fn knob(&self, name: &'static str, default: u64) -> u64 {
        self.inner.knobs.get(name).copied().unwrap_or(default)
    }

    fn buggify(&self, name: &'static str) -> bool {
        let mut active = self.inner.active.lock();
        let taken = active.values_mut().any(|active| match &active.fault {
            Fault::Buggify { name: wanted, permille } => wanted == name && active.rng.random_ratio(*permille, 1_000),
            _ => false,
        });
        if taken {
            *self.inner.seen.lock().entry(name).or_default() += 1;
        }
        taken
    }

    fn sometimes(&self, name: &'static str) {
        *self.inner.seen.lock().entry(name).or_default() += 1;
        self.event("sometimes", name);
    }

    fn violated(&self, name: &'static str, detail: fmt::Arguments<'_>) {
        let node = current();
        let place = node.map_or_else(|| "outside".to_owned(), |node| format!("node {node}"));
        self.inner.watch.violated(name, format!("{place}: {detail}"));
    }

    fn observe(&self, name: &'static str, facts: &[u64]) {
        let Some(node) = current() else { return };
        self.inner.trace.event(
            self.inner.clock.real(),
            Some(node),
            "observed",
            &[("what", Field::Text(name)), ("facts", Field::Nodes(facts))],
        );
        self.inner.watch.observe(node, name, facts);
        if let Some(onlooker) = &*self.inner.onlooker.lock() {
            onlooker(node, name, facts);
        }
    }

    fn point(&self, name: &'static str) -> Point {
        let Some(node) = current() else { return Point::Go };
        let mut active = self.inner.active.lock();
        let mut stop_for = None;
        for active in active.values_mut() {
            match &active.fault {
                Fault::StopAt { node: only, place, nth, dark_ms } if place == name && matches(*only, node) => {
                    active.passes += 1;
                    if active.passes == *nth {
                        stop_for = Some(*dark_ms);
                        break;
                    }
                }
                Fault::WaitAt { node: only, place, permille, wait_ms }
                    if place == name
                        && matches(*only, node)
                        && active.rng.random_ratio((*permille).min(1_000), 1_000) =>
                {
                    return Point::Wait(active.rng.random_range(1..=(*wait_ms).max(1)));
                }
                _ => {}
            }
        }
        drop(active);
        let Some(dark_ms) = stop_for else { return Point::Go };
        self.event("stopped-at", name);
        *self.inner.seen.lock().entry(name).or_default() += 1;
        match &*self.inner.stopper.lock() {
            Some(stopper) => {
                stopper(node, dark_ms);
                Point::Stop
            }
            None => Point::Go,
        }
    }
}

fn matches(only: u64, node: NodeId) -> bool {
    only == 0 || only == node.0
}
