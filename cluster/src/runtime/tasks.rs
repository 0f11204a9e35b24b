//! Supervises the background tasks of a node: starts one again after a failure, or when an operator
//! asks.
//!
//! Each task runs in a ractor actor, its worker, which is linked to a supervisor of its own. The
//! strategy is one-for-one with transient children, as in Erlang/OTP: a task that fails starts
//! again after an exponential backoff, and one that returns is done. A task finds its work in
//! replicated state and on the disk, so a new start loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, ActorRuntime, SupervisionEvent};

use nethical_audit::keys::Keyring;
use nethical_env::{Clock, Env, Scope};
use nethical_protocol::api::TaskView;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::unknown;
use nethical_protocol::ids::NodeId;

use crate::runtime::options::Options;
use crate::runtime::topology::TopologyWatch;

/// Name of the metric that counts panics and other failures of tasks.
pub const PANICS_TOTAL: &str = "nethical_task_panics_total";
/// Delay after the first failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Longest delay. After a run of this length, earlier failures no longer count.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The node's background tasks, and what a supervisor needs to reach those of other nodes.
pub struct Supervision {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub keyring: Arc<Keyring>,
    /// Background tasks of the node.
    pub tasks: Tasks,
}

/// One run of a task. An error is treated like a panic.
pub type TaskFuture = BoxFuture<'static, Result<(), ActorProcessingErr>>;

/// The two kinds of tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It only asks and proposes, and may be interrupted anywhere.
    Talks,
    /// It writes files. Nobody interrupts it, because its last write could overtake the next start.
    Writes,
}

/// Result of a task's periodic check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReconcileResult {
    /// Nothing needs to be done.
    Idle,
    /// Something was done or is awaited.
    Requeue,
}

struct Task {
    kind: Kind,
    view: TaskView,
    /// `None` before the first start, and from an operator's restart to the next start.
    worker: Option<ActorCell>,
}

/// The running background tasks of a node, by name. Clones share them.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Mutex<BTreeMap<&'static str, Task>>>);

impl Tasks {
    /// Runs a task under supervision, until it returns or its scope is killed.
    pub fn spawn(
        &self,
        (node, name, kind): (NodeId, &'static str, Kind),
        (scope, clock): (Scope, Arc<dyn Clock>),
        start: impl Fn() -> TaskFuture + Send + Sync + 'static,
    ) {
        let view = TaskView { node, name: name.to_owned(), restarts: 0, reason: None };
        self.0.lock().insert(name, Task { kind, view, worker: None });
        let worker = Worker { scope: scope.clone(), clock, start: Arc::new(start) };
        let spawned = ActorRuntime::spawn_instant(None, Supervisor { name, tasks: self.clone(), worker }, ());
        let (supervisor, _starting) = spawned.expect("ractor refuses only actors with names");
        let tasks = self.clone();
        // Ractor spawns outside of scopes. The worker is killed here and not by its supervisor, so
        // that the task is never polled after the end of its scope.
        scope.on_kill(move || {
            supervisor.kill();
            tasks.update(name, |task| task.worker.iter().for_each(ActorCell::kill));
        });
    }

    /// All tasks, ordered by name.
    pub fn list(&self) -> Vec<TaskView> {
        self.0.lock().values().map(|task| task.view.clone()).collect()
    }

    /// Interrupts a task and starts it again without a delay. `by` names the caller.
    ///
    /// # Errors
    /// Refuses an unknown name, and a task that writes files.
    pub fn restart(&self, name: &str, by: &str) -> Result<TaskView, Problem> {
        let mut tasks = self.0.lock();
        let known: Vec<&str> = tasks.keys().copied().collect();
        let task = tasks.get_mut(name).ok_or_else(|| unknown("task", name, "", &known))?;
        if task.kind == Kind::Writes {
            let why = format!("`{name}` writes files and is never interrupted: drain the node and restart it");
            return Err(Problem::new(Code::InvalidChange, why));
        }
        task.note(format!("{by} asked for it"));
        if let Some(worker) = task.worker.take() {
            worker.kill();
        }
        Ok(task.view.clone())
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut Task)) {
        if let Some(task) = self.0.lock().get_mut(name) {
            change(task);
        }
    }

    fn is_interrupted(&self, name: &str) -> bool {
        self.0.lock().get(name).is_some_and(|task| task.worker.is_none())
    }
}

impl Task {
    fn note(&mut self, reason: String) {
        tracing::warn!(task = self.view.name, reason, "a background task starts again");
        self.view.restarts += 1;
        self.view.reason = Some(reason);
    }
}

/// The actor that runs a task once, after the delay that is its argument.
#[derive(Clone)]
struct Worker {
    scope: Scope,
    clock: Arc<dyn Clock>,
    start: Arc<dyn Fn() -> TaskFuture + Send + Sync>,
}

impl Actor for Worker {
    type Msg = NoMessage;
    type State = Duration;
    type Arguments = Duration;

    async fn pre_start(&self, _: ActorRef<NoMessage>, delay: Duration) -> Result<Duration, ActorProcessingErr> {
        Ok(delay)
    }

    async fn post_start(&self, myself: ActorRef<NoMessage>, delay: &mut Duration) -> Result<(), ActorProcessingErr> {
        if !delay.is_zero() {
            self.clock.sleep(*delay).await;
        }
        self.scope.enter(async { (self.start)().await }).await?;
        myself.stop(None);
        Ok(())
    }
}

/// The actor that starts the workers of one task, one at a time.
struct Supervisor {
    name: &'static str,
    tasks: Tasks,
    worker: Worker,
}

/// The delay before the current run of a task, and the monotonic time at which it ends.
struct Backoff {
    delay: Duration,
    until: Duration,
}

impl Backoff {
    /// Returns the delay after a failure at `now`.
    fn after_failure(&self, now: Duration) -> Duration {
        let was_steady = now.saturating_sub(self.until) >= BACKOFF_MAX;
        if was_steady { BACKOFF_MIN } else { (self.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) }
    }
}

impl Supervisor {
    async fn start_worker(&self, myself: ActorCell, delay: Duration) -> Result<Backoff, ActorProcessingErr> {
        // Only a linked worker is published, because ractor reports the end of no other.
        let (worker, _running) = ActorRuntime::spawn_linked(None, self.worker.clone(), delay, myself).await?;
        self.tasks.update(self.name, |task| task.worker = Some(worker.get_cell()));
        Ok(Backoff { delay, until: self.worker.clock.now() + delay })
    }
}

impl Actor for Supervisor {
    type Msg = NoMessage;
    type State = Backoff;
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<NoMessage>, (): ()) -> Result<Backoff, ActorProcessingErr> {
        self.start_worker(myself.get_cell(), Duration::ZERO).await
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<NoMessage>,
        event: SupervisionEvent,
        backoff: &mut Backoff,
    ) -> Result<(), ActorProcessingErr> {
        let delay = match event {
            SupervisionEvent::ActorFailed(_, error) => {
                metrics::counter!(PANICS_TOTAL).increment(1);
                self.tasks.update(self.name, |task| task.note(format!("it failed: {error}")));
                backoff.after_failure(self.worker.clock.now())
            }
            SupervisionEvent::ActorTerminated(..) if self.tasks.is_interrupted(self.name) => Duration::ZERO,
            SupervisionEvent::ActorTerminated(..) => {
                self.tasks.0.lock().remove(self.name);
                myself.stop(None);
                return Ok(());
            }
            _ => return Ok(()),
        };
        *backoff = self.start_worker(myself.get_cell(), delay).await?;
        Ok(())
    }
}

impl ractor::Message for NoMessage {}

/// The message type of actors that take no messages. Unlike `()`, it cannot be serialized, so
/// ractor_cluster does not announce such actors to other nodes.
pub enum NoMessage {}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use nethical_env::RealClock;

    use super::*;

    /// The task `mover`, with the seconds at which its runs began.
    struct Fixture {
        tasks: Tasks,
        scope: Scope,
        clock: Arc<dyn Clock>,
        starts: Arc<Mutex<Vec<u64>>>,
    }

    impl Fixture {
        /// Spawns the task. `run` gets the number of earlier runs.
        fn new(run: fn(usize, &dyn Clock) -> TaskFuture) -> Self {
            let tasks = Tasks::default();
            let scope = Scope::labelled([0; 32], 7);
            let clock: Arc<dyn Clock> = Arc::new(RealClock::new());
            let starts: Arc<Mutex<Vec<u64>>> = Arc::default();
            let own_clock = clock.clone();
            let own_starts = starts.clone();
            tasks.spawn((NodeId(1), "mover", Kind::Talks), (scope.clone(), clock.clone()), move || {
                assert_eq!(Scope::current().map(|scope| scope.label()), Some(7));
                let earlier = own_starts.lock().len();
                own_starts.lock().push(own_clock.now().as_secs());
                run(earlier, &*own_clock)
            });
            Self { tasks, scope, clock, starts }
        }

        async fn starts_after(&self, seconds: u64) -> Vec<u64> {
            self.clock.sleep(Duration::from_secs(seconds)).await;
            self.starts.lock().clone()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_starts_again_after_a_panic_and_when_it_is_told_to() {
        let fixture = Fixture::new(|earlier, _| match earlier {
            0 => panic!("out of range"),
            1 => std::future::pending().boxed(),
            _ => std::future::ready(Ok(())).boxed(),
        });
        assert_eq!(fixture.starts_after(10).await, [0, 1]);
        let tasks = &fixture.tasks;
        assert_eq!(tasks.list()[0].reason.as_deref(), Some("it failed: out of range"));
        assert!(tasks.restart("movr", "ann").expect_err("a typo").detail.contains("`mover`"));
        assert_eq!(tasks.restart("mover", "ann").expect("it talks").restarts, 2);
        assert_eq!(tasks.restart("mover", "bob").expect("it talks").restarts, 3);
        assert_eq!(fixture.starts_after(100).await, [0, 1, 10]);
        assert!(tasks.list().is_empty(), "a task that has returned is done");
    }

    #[tokio::test(start_paused = true)]
    async fn the_backoff_doubles_up_to_its_bound_and_a_steady_run_resets_it() {
        let fixture = Fixture::new(|earlier, clock| {
            let run = clock.sleep(Duration::from_secs(if earlier == 8 { 100 } else { 0 }));
            run.map(|()| Err(ActorProcessingErr::from("no luck"))).boxed()
        });
        assert_eq!(fixture.starts_after(288).await, [0, 1, 3, 7, 15, 31, 63, 123, 183, 284, 286]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_ends_with_its_scope() {
        let fixture = Fixture::new(|_, _| panic!("out of range"));
        assert_eq!(fixture.starts_after(2).await, [0, 1]);
        fixture.scope.kill();
        assert_eq!(fixture.starts_after(100).await, [0, 1]);
        assert_eq!(Arc::strong_count(&fixture.starts), 1, "its actors are gone");
    }
}
