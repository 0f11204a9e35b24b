//! The actor that runs the [lifecycle](crate::replicas::lifecycle) of one replica. It performs the
//! effects one at a time, and supervises the replica's background tasks.
//!
//! The actor handles one message per effect, so that it sees the failures of its children between
//! effects. Its mailbox never contains more than one message.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use ractor::{Actor, ActorProcessingErr, ActorRef, ActorRuntime, SupervisionEvent};

use nethical_audit_store::backup::Seed;
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;
use nethical_raft::group::Group;

use crate::backup::fetch;
use crate::replicas::lifecycle::{Effect, Local, Outcome, Phase, State, Transition};
use crate::runtime::identity::incarnation_of;
use crate::runtime::tasks::PANICS_TOTAL;
use crate::runtime::tasks::children::{Children, Parent};
use crate::start::Starter;

/// Time after which a repair is abandoned, provided that the Raft group has a quorum without the
/// corrupt replica.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between the join requests of a new replica.
const JOIN_INTERVAL: Duration = Duration::from_millis(500);

/// Makes the actor take one step.
struct Step;

impl ractor::Message for Step {}

/// A handle to the actor of a replica.
pub(super) struct Handle {
    actor: ActorRef<Step>,
    /// Whether the mailbox contains a message.
    is_scheduled: Arc<AtomicBool>,
}

impl Handle {
    /// Starts the actor of `group`. It runs until the node stops.
    pub(super) fn spawn(starter: &Arc<Starter>, group: GroupId) -> Self {
        starter.handles.replicas.set_lifecycle(group, State::default());
        let is_scheduled = Arc::new(AtomicBool::new(false));
        let replica = ReplicaActor { starter: starter.clone(), group, is_scheduled: is_scheduled.clone() };
        let spawned = ActorRuntime::spawn_instant(None, replica, ());
        let (actor, _starting) = spawned.expect("ractor refuses only actors with names");

        // Killing the node's task scope does not stop ractor actors.
        let cell = actor.get_cell();
        starter.handles.env.scope.on_kill(move || cell.kill());
        Self { actor, is_scheduled }
    }

    /// Makes the actor reconsider its state, after the effect that is in progress.
    pub(super) fn wake(&self) {
        if !self.is_scheduled.swap(true, Ordering::SeqCst) {
            // This fails only after the node has stopped.
            let _ = self.actor.send_message(Step);
        }
    }
}

struct ReplicaActor {
    starter: Arc<Starter>,
    group: GroupId,
    is_scheduled: Arc<AtomicBool>,
}

/// The lifecycle's state, and the resources that its effects pass to each other.
struct Driver {
    starter: Arc<Starter>,
    group: GroupId,
    handle: Handle,
    state: State,
    /// The outcome of the last effect.
    outcome: Outcome,
    children: Children,
    /// When the first attempt of the current repair began.
    repairing_since: Option<Duration>,
    /// The audit log of a restored group, until the replica has started.
    restored_audit: Option<Seed>,
    /// The initial snapshot of a restored group, until it has been installed.
    restored_snapshot: Option<Vec<u8>>,
}

impl Actor for ReplicaActor {
    type Msg = Step;
    type State = Driver;
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<Step>, (): ()) -> Result<Driver, ActorProcessingErr> {
        let handles = &self.starter.handles;
        let children = Children::new(Parent {
            actor: myself.get_cell(),
            node: handles.options.node,
            group: self.group,
            tasks: handles.supervision.tasks.clone(),
            scope: handles.env.scope.clone(),
            clock: handles.env.clock.clone(),
        });
        Ok(Driver {
            starter: self.starter.clone(),
            group: self.group,
            handle: Handle { actor: myself, is_scheduled: self.is_scheduled.clone() },
            state: State::default(),
            outcome: Outcome::Done,
            children,
            repairing_since: None,
            restored_audit: None,
            restored_snapshot: None,
        })
    }

    async fn handle(&self, _: ActorRef<Step>, _: Step, driver: &mut Driver) -> Result<(), ActorProcessingErr> {
        self.is_scheduled.store(false, Ordering::SeqCst);
        self.starter.handles.env.scope.enter(driver.step().boxed()).await;
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Step>,
        event: SupervisionEvent,
        driver: &mut Driver,
    ) -> Result<(), ActorProcessingErr> {
        if let Err(fault) = driver.children.supervise(event).await {
            tracing::error!(partition = %self.group, %fault, "an essential task has failed; restarting the replica");
            driver.outcome = Outcome::Failed(fault.0);
            driver.handle.wake();
        }
        Ok(())
    }
}

impl Driver {
    /// Makes one transition and performs its effect.
    async fn step(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Outcome::Done);
        let Transition { state, delay, effect } = self.state.next(outcome, &self.starter.view(self.group));
        self.log_transition(&state.phase);
        self.starter.handles.replicas.set_lifecycle(self.group, state.clone());
        self.state = state;

        if !delay.is_zero() {
            self.starter.handles.env.clock.sleep(delay).await;
        }
        let performed = AssertUnwindSafe(self.perform(effect).boxed()).catch_unwind().await.unwrap_or_else(|_| {
            metrics::counter!(PANICS_TOTAL).increment(1);
            Err(io::Error::other("an internal error (panic) occurred"))
        });
        self.outcome = performed.unwrap_or_else(|error| {
            tracing::error!(partition = %self.group, ?effect, %error, "failed to start or delete a replica; retrying");
            Outcome::Failed(error.to_string())
        });

        if effect != Effect::Wait {
            self.handle.wake();
        }
    }

    fn log_transition(&self, next: &Phase) {
        let group = self.group;
        match (&self.state.phase, next) {
            (Phase::Running, Phase::Stopping) => {
                sometimes!(true, "a stopped Raft core was restarted");
                tracing::error!(partition = %group, "the replica has stopped; restarting it from its log");
            }
            (_, Phase::Surveying(Local::LogMissing)) => {
                sometimes!(true, "a replica's log was missing");
                tracing::error!(partition = %group, "the replica's log is missing");
            }
            (Phase::ReviewingRepair, Phase::Surveying(_)) => {
                tracing::warn!(partition = %group, state = %self.state, "abandoning the repair of the replica");
            }
            (_, Phase::FinishingRepair) => sometimes!(true, "a damaged replica was repaired"),
            _ => {}
        }
    }

    async fn perform(&mut self, effect: Effect) -> io::Result<Outcome> {
        let starter = self.starter.clone();
        let group = self.group;
        match effect {
            Effect::Wait => self.restored_snapshot = None,
            Effect::Stop => self.stop().await,
            Effect::Sync => starter.sync().await?,
            Effect::Inspect => return starter.inspect(group).await,
            Effect::Salvage => starter.salvage(group).await?,
            Effect::Repair => return self.repair().await,
            Effect::RemoveSalvage => {
                self.end_repair();
                starter.remove_salvage(group).await?;
            }
            Effect::Survey { is_patient } => return Ok(Outcome::Surveyed(starter.survey(group, is_patient).await)),
            Effect::ReadRecord => {
                return Ok(Outcome::Recorded(starter.read_control(group).await.map(|read| read.is_bootstrapped)));
            }
            Effect::ReadEpoch => return Ok(Outcome::Epoch(starter.read_control(group).await.map(|read| read.epoch))),
            Effect::MarkLost => {
                self.end_repair();
                let is_replaced = matches!(self.state.phase, Phase::Retiring { .. });
                starter.mark_lost(group, is_replaced).await?;
            }
            Effect::ResetLog { floor } => starter.reset_log(group, floor).await?,
            Effect::SaveIncarnation { floor } => starter.save_incarnation(group, floor).await?,
            Effect::FetchBackup => {
                let fetched = fetch::first_state(&starter.handles.backups, group).await;
                let (audit, snapshot) = fetched.map_err(|error| io::Error::other(error.to_string()))?;
                self.restored_audit = Some(audit);
                self.restored_snapshot = Some(snapshot);
            }
            Effect::Start => {
                let replica = starter.launch(group, self.restored_audit.take(), &mut self.children).await?;
                return Ok(Outcome::Started { is_initial_member: incarnation_of(replica.0) == 1 });
            }
            Effect::Bootstrap { is_restoring } => {
                let core = self.core()?;
                if is_restoring {
                    let missing = || io::Error::other("the restored state has not been fetched");
                    let snapshot = self.restored_snapshot.take().ok_or_else(missing)?;
                    core.bootstrap_from(starter.initial_members(group), snapshot).await?;
                } else {
                    starter.bootstrap(&core).await?;
                }
            }
            Effect::Join => {
                let core = self.core()?;
                starter.request_join(&core).await;
                starter.handles.env.clock.sleep(JOIN_INTERVAL).await;
                return Ok(Outcome::Requested { is_ready: starter.is_ready_to_vote(&core) });
            }
            Effect::Delete => starter.delete(group).await?,
            Effect::Report => starter.report_deletion(group).await?,
        }
        Ok(Outcome::Done)
    }

    fn core(&self) -> io::Result<Group> {
        self.starter.handles.replicas.replica(self.group).ok_or_else(|| io::Error::other("the Raft core has stopped"))
    }

    async fn stop(&mut self) {
        self.children.release();
        self.end_repair();
        self.restored_audit = None;
        self.restored_snapshot = None;
        self.starter.handles.replicas.end_replica(self.group).await;
    }

    async fn repair(&mut self) -> io::Result<Outcome> {
        let clock = self.starter.handles.env.clock.clone();
        let since = *self.repairing_since.get_or_insert(clock.now());
        let Some(why) = self.starter.repair(self.group).await? else { return Ok(Outcome::Done) };
        Ok(Outcome::Unrepaired { why, is_late: clock.now().saturating_sub(since) >= REPAIR_TIMEOUT })
    }

    /// Stops offering the salvaged records to the peers.
    fn end_repair(&mut self) {
        self.repairing_since = None;
        self.starter.handles.repair.salvages.lock().remove(&self.group);
    }
}
