//! Hands slots from one partition to another. The ledgers make this safe (`ledger::handoff` in the
//! ledger crate); this module proposes their steps.
//!
//! The receiver's leader drives, so the source releases nothing while the receiver has no leader.
//! The agents of the moving slots wait from the release until their routers hear of the end: four
//! commits, and the time for the state to travel.

use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_ledger::command::{HeaderV1, TransferV1};
use nethical_ledger::ledger::Ledger;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId, Slot};
use nethical_protocol::topology::home::Handoff;
use nethical_protocol::topology::{Change, Topology};

use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{call_leader, call_leaders, confirmed_local_leader, local_leader};
use crate::runtime::backup_state;
use crate::runtime::tasks::ReconcileResult;
use crate::split::Splits;
use crate::split::copy::{self, TIMEOUT, retry_later_error};
use crate::split::messages::{
    BackedUpRequestV1, BackedUpResponseV1, BackedUpV1, PageResponseV1, ReleaseRequestV1, ReleaseResponseV1,
    ReleasedPageRequestV1, ReleasedV1,
};

/// Interval between two requests to a source none of whose offered slots can move.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which such a handoff ends without slots, so that the planner offers other ones.
/// Waiting costs no control events, and stops no agent.
const BUSY_MAX: Duration = Duration::from_secs(600);
/// Interval between two ticks while the receiver's log time is behind the release.
const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// Takes the next steps of an open partition, as receiver and as source.
pub(super) async fn reconcile(
    splits: &Splits,
    replica: &PartitionReplica,
    topology: &Topology,
) -> Result<ReconcileResult, Problem> {
    let incoming = topology.handoffs().find(|handoff| handoff.to == replica.group.id());
    let frozen = replica.machine.lock().ledger.ownership().released.as_ref().map(|released| released.id);
    let ended = frozen.filter(|id| *id < topology.handoffs_ended_below(replica.group.id()));
    if let Some(leader_state) = replica.leader_state() {
        if let Some(id) = ended
            && are_receivers_backed_up(splits, replica.group.id(), topology).await
        {
            nethical_env::pass(&*splits.env.clock, "handoff.ended").await;
            copy::apply(replica, &leader_state, TransferV1::Forget(id)).await?;
        }
        if let Some(handoff) = incoming {
            receive(splits, replica, &leader_state, handoff).await?;
        }
    }
    Ok(if incoming.is_some() || ended.is_some() { ReconcileResult::Requeue } else { ReconcileResult::Idle })
}

/// True if the backups of the home's other partitions have all that they have adopted. Until then,
/// a restore needs the source's copy. No agent waits for this, but the source's next handoff does.
async fn are_receivers_backed_up(splits: &Splits, source: GroupId, topology: &Topology) -> bool {
    let Some(home) = topology.home_of(source).filter(|_| splits.replicas.backup.is_configured()) else { return true };
    let others = topology.partitions_of(&home.spec.name).filter(|group| *group != source);
    let requests = others.map(|group| (group, BackedUpRequestV1 { group })).collect();
    let (answers, silent) = call_leaders(&splits.replicas, requests, backup_state::WAIT_MAX + TIMEOUT).await;
    silent.is_empty() && answers.values().all(|answer| answer.is_current)
}

impl BackedUpRequestV1 {
    /// Answers once the backup has all that this leader has applied.
    pub(crate) async fn handle(self, splits: Arc<Splits>, _: NodeId) -> BackedUpResponseV1 {
        let (replica, _) = confirmed_local_leader(&splits.replicas, self.group, TIMEOUT).await?;
        let applied = replica.machine.lock().position().borrow().1;
        Ok(BackedUpV1 { is_current: splits.replicas.backup.catch_up(self.group, applied, &*splits.env.clock).await })
    }
}

/// Adopts the slots of a handoff unless the ledger has, and reports its end.
async fn receive(
    splits: &Splits,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    handoff: &Handoff,
) -> Result<(), Problem> {
    let id = handoff.id;
    if adopted(replica, id).is_none() {
        if expected_since(replica, id).is_none() {
            copy::apply(replica, leader_state, TransferV1::Expect(id)).await?;
        }
        let since = expected_since(replica, id).ok_or_else(|| retry_later_error("the handoff is not expected"))?;
        let ReleasedV1 { at_ns, control_rev, first } = released(splits, leader_state, handoff, since).await?;
        let request = |offset| ReleasedPageRequestV1 { group: handoff.from, id, offset };
        let state = copy::fetch(splits, handoff.from, first, request).await?;
        copy::stage(replica, leader_state, &state).await?;
        nethical_env::pass(&*splits.env.clock, "handoff.staged").await;
        await_revision(splits, replica, control_rev).await?;
        await_time(splits, replica, leader_state, at_ns).await?;
        copy::apply(replica, leader_state, TransferV1::Adopt).await?;
    }
    let moved = adopted(replica, id).ok_or_else(|| retry_later_error("the slots are not adopted"))?;
    splits.observers.agent_names.lack(handoff.to);
    nethical_env::pass(&*splits.env.clock, "handoff.adopted").await;
    copy::report(splits, Change::HandoffEnded { id, moved }).await
}

fn expected_since(replica: &PartitionReplica, id: u64) -> Option<ControlRevision> {
    let machine = replica.machine.lock();
    machine.ledger.ownership().expected.as_ref().filter(|expected| expected.id == id).map(|expected| expected.since)
}

fn adopted(replica: &PartitionReplica, id: u64) -> Option<Vec<Slot>> {
    let machine = replica.machine.lock();
    machine.ledger.ownership().adopted.as_ref().filter(|(of, _)| *of == id).map(|(_, slots)| slots.clone())
}

/// Asks the source until it has released.
async fn released(
    splits: &Splits,
    leader_state: &LeaderState,
    handoff: &Handoff,
    since: ControlRevision,
) -> Result<ReleasedV1, Problem> {
    let until = splits.env.clock.now() + BUSY_MAX;
    while !leader_state.has_ended() {
        let request = ReleaseRequestV1 { handoff: handoff.clone(), since, gives_up: splits.env.clock.now() >= until };
        match call_leader(&splits.replicas, handoff.from, &request, TIMEOUT).await? {
            Some(released) => return Ok(released),
            None => splits.env.clock.sleep(BUSY_INTERVAL).await,
        }
    }
    Err(retry_later_error("leadership moved"))
}

/// Waits until the partition has applied a control revision.
async fn await_revision(splits: &Splits, replica: &PartitionReplica, revision: ControlRevision) -> Result<(), Problem> {
    let mut position = replica.machine.lock().position();
    let is_behind = || replica.machine.lock().ledger.control_revision() < revision;
    timeout(&*splits.env.clock, TIMEOUT, async { while is_behind() && position.changed().await.is_ok() {} }).await;
    if is_behind() { Err(retry_later_error("the partition lacks a control revision")) } else { Ok(()) }
}

/// Waits until the partition's log time is after `at_ns`. Two leaders' clocks may differ a little.
async fn await_time(
    splits: &Splits,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    at_ns: u64,
) -> Result<(), Problem> {
    let until = splits.env.clock.now() + TIMEOUT;
    while replica.machine.lock().ledger.now_ns() <= at_ns {
        if splits.env.clock.now() >= until {
            return Err(retry_later_error("log time is behind that of the source"));
        }
        splits.env.clock.sleep(TICK_INTERVAL).await;
        replica.propose(leader_state, HeaderV1::Tick, Vec::new(), TIMEOUT).await?;
    }
    Ok(())
}

/// The release of a handoff with a page of its state, if the ledger has applied it.
fn release_of(ledger: &Ledger, id: u64, offset: u64) -> Option<ReleasedV1> {
    let released = ledger.ownership().released.as_ref().filter(|released| released.id == id)?;
    let first = copy::page_of(&released.copy, offset);
    Some(ReleasedV1 { at_ns: released.at_ns, control_rev: released.control_rev, first })
}

impl ReleaseRequestV1 {
    /// Releases the slots that can move, if this node leads the source.
    pub(crate) async fn handle(self, splits: Arc<Splits>, _: NodeId) -> ReleaseResponseV1 {
        let Self { handoff: Handoff { id, from, slots, .. }, since, gives_up } = self;
        let (replica, leader_state) = local_leader(&splits.replicas, from)?;
        let released = || release_of(&replica.machine.lock().ledger, id, 0);
        if let Some(released) = released() {
            return Ok(Some(released));
        }
        if !gives_up && replica.machine.lock().ledger.movable(&slots).is_empty() {
            return Ok(None);
        }
        await_revision(&splits, &replica, since).await?;
        copy::apply(&replica, &leader_state, TransferV1::Release { id, slots, since }).await?;
        nethical_env::pass(&*splits.env.clock, "handoff.released").await;
        Ok(Some(released().ok_or_else(|| retry_later_error("the handoff has ended"))?))
    }
}

impl ReleasedPageRequestV1 {
    /// Answers with a page of frozen state. It is the same on every replica, and never changes.
    pub(crate) async fn handle(self, splits: Arc<Splits>, _: NodeId) -> PageResponseV1 {
        let (replica, _) = local_leader(&splits.replicas, self.group)?;
        let released = release_of(&replica.machine.lock().ledger, self.id, self.offset);
        Ok(released.ok_or_else(|| retry_later_error("the released state is not here"))?.first)
    }
}
