//! Answers the probes in production code during a run: planted bugs and constants of the plan,
//! places at which a machine is delayed or loses power, and observations for the invariants.
//!
//! The answers apply to the run's thread. A build without the feature `probes` has no probes, so
//! its runs are equally safe but cannot use these.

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

/// Powers a machine off at once, for a number of milliseconds.
type PowerOffHook = Box<dyn Fn(NodeId, u64) + Send + Sync>;
/// Takes an observation from a node: its name and its facts.
type ObserveHook = Box<dyn Fn(NodeId, &str, &[u64]) + Send + Sync>;

/// The probes' answers in one run. Clones share them.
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

/// An active fault at a place of the code.
struct Active {
    fault: Fault,
    rng: ChaCha12Rng,
    passes: u32,
}

impl SimProbes {
    /// Creates the answers that a plan asks for from the start.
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

    /// Sets the function that gets all observations.
    pub fn on_observe(&self, onlooker: impl Fn(NodeId, &str, &[u64]) + Send + Sync + 'static) {
        *self.inner.onlooker.lock() = Some(Box::new(onlooker));
    }

    /// Answers the probes of this thread from now on.
    pub fn install(&self) {
        nethical_protocol::probe::install(Some(std::rc::Rc::new(self.clone())));
    }

    /// Stops answering the probes of this thread.
    pub fn remove(&self) {
        *self.inner.stopper.lock() = None;
        *self.inner.onlooker.lock() = None;
        nethical_protocol::probe::install(None);
    }

    /// Starts a fault at a place of the code.
    pub fn begin(&self, seed: u64, id: u32, fault: Fault) {
        let rng = rng::fork(seed, &format!("fault {id}"));
        self.inner.active.lock().insert(id, Active { fault, rng, passes: 0 });
    }

    /// Ends a fault at a place of the code.
    pub fn end(&self, id: u32) {
        self.inner.active.lock().remove(&id);
    }

    /// Returns the counts of `sometimes!`, of unusual paths, and of places at which a machine lost
    /// power.
    pub fn seen(&self) -> BTreeMap<&'static str, u64> {
        self.inner.seen.lock().clone()
    }

    fn event(&self, kind: &'static str, name: &'static str) {
        let what = [("what", Field::Text(name))];
        self.inner.trace.event(self.inner.clock.real(), current(), kind, &what);
    }
}

/// Returns the node whose task is running.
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
