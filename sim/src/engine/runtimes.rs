//! Gives each incarnation of a node its own runtime, all in lock-step. This is a second opinion on
//! runs with one shared runtime.
//!
//! A node's death drops its runtime with all of its tasks, so that none can outlive the node and
//! influence the verdict. Such runs are slower, and time advances in ticks of a millisecond: nodes
//! see each other's actions one tick later. Histories therefore differ from those with one runtime,
//! but the same plan still gives the same history.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime;
use tokio::time::Instant;

use nethical_protocol::ids::NodeId;

use crate::engine;
use crate::engine::clock;
use crate::engine::clock::Aligned;

/// Interval between two turns of all nodes: the resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);

/// The runtimes of the nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Runtime {
    /// One runtime for all: fast, and time is exact.
    #[default]
    One,
    /// One runtime for each incarnation of a node, in lock-step. It is dropped with the node.
    PerNode,
}

impl Runtime {
    /// Returns the name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::One => "one",
            Self::PerNode => "per-node",
        }
    }

    pub(crate) fn is_one(&self) -> bool {
        *self == Self::One
    }
}

/// The runtimes of running nodes. Clones share them.
#[derive(Clone, Default)]
pub struct Incarnations {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    running: BTreeMap<NodeId, Incarnation>,
    /// Runtimes of dead nodes. A runtime cannot be dropped inside another one.
    dead: Vec<Incarnation>,
}

struct Incarnation {
    runtime: Arc<runtime::Runtime>,
    aligned: Aligned,
}

impl Incarnations {
    /// Runs `work` in a new runtime of a node. Its tasks run there too.
    ///
    /// # Errors
    /// If the system cannot create a runtime.
    pub fn begin<T>(&self, node: NodeId, work: impl FnOnce() -> T) -> std::io::Result<T> {
        let there = clock::now();
        let runtime = Arc::new(engine::runtime()?);
        let guard = runtime.enter();
        let aligned = Aligned { here: now_here(), there };
        let done = aligned.during(work);
        drop(guard);
        self.end(node);
        self.inner.lock().running.insert(node, Incarnation { runtime, aligned });
        Ok(done)
    }

    /// Ends a node's incarnation. Its runtime gets no more turns.
    pub fn end(&self, node: NodeId) {
        let mut inner = self.inner.lock();
        if let Some(incarnation) = inner.running.remove(&node) {
            inner.dead.push(incarnation);
        }
    }

    /// Runs `main` to its end in its own runtime, with all nodes in lock-step.
    pub fn block_on<T>(&self, runtime: &runtime::Runtime, main: impl Future<Output = T>) -> T {
        let mut main = pin!(main);
        let mut tick = runtime.block_on(async { now_here() });
        loop {
            tick += TICK;
            let done = runtime.block_on(async {
                tokio::select! {
                    biased;
                    done = &mut main => Some(done),
                    () = tokio::time::sleep_until(tick) => None,
                }
            });
            if let Some(done) = done {
                self.drop_dead_runtimes();
                return done;
            }
            self.turn(tick);
            self.drop_dead_runtimes();
        }
    }

    /// Lets every node run until `tick`.
    fn turn(&self, tick: Instant) {
        let running = self.inner.lock().running.keys().copied().collect::<Vec<_>>();
        for node in running {
            let Some((runtime, aligned)) = self
                .inner
                .lock()
                .running
                .get(&node)
                .map(|incarnation| (incarnation.runtime.clone(), incarnation.aligned))
            else {
                continue;
            };
            aligned.during(|| runtime.block_on(sleep_until(aligned, tick)));
        }
    }

    /// Drops the runtimes of dead nodes, outside of any other runtime. Does not hold the lock,
    /// because tasks may end others.
    fn drop_dead_runtimes(&self) {
        let dead = std::mem::take(&mut self.inner.lock().dead);
        drop(dead);
    }
}

async fn sleep_until(aligned: Aligned, tick: Instant) {
    tokio::time::sleep_until(aligned.of(tick)).await;
}

/// Returns the time on the clock of the current runtime.
#[allow(clippy::disallowed_methods, reason = "this file aligns the clocks of runtimes")]
fn now_here() -> Instant {
    Instant::now()
}
