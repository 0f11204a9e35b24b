//! Closes idle leases in the background. [`nethical_ledger::quota::close`] describes the three steps.
//!
//! Each step handles many leases in one command, and can be repeated. After a failure, the next
//! round finds the same leases and starts again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_ledger::command::{CloseStepV1, LeaseDemandV1, LeaseKey};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::LEASES_PER_CLOSE_MAX;

use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::governance::quota::Quota;
use crate::governance::quota::lease::{PARENT_TIMEOUT, parent_in_topology, propose_close_step, recall_from};
use crate::governance::quota::messages::{MergeLeasesRequestV1, MergeLeasesResponseV1};
use crate::replicas::leaders::{call_leader, local_leader};

/// Interval between two rounds. The lease table must have room for the new counters of one round.
const INTERVAL: Duration = Duration::from_secs(1);
/// A parent looks for lost grants once in this many rounds.
const ROUNDS_PER_RECALL: u64 = 10;
/// Maximum number of lost grants that a parent recalls in one round.
const RECALLS_MAX: usize = 64;

/// Closes the idle leases of all partitions that this node leads. Runs until the node stops.
pub async fn run(quota: Arc<Quota>) {
    for round in 1u64.. {
        quota.env.clock.tick(INTERVAL).await;
        let replicas = quota.replicas.partitions();
        let rounds = replicas.iter().map(async |replica| {
            let Some(leader_state) = replica.leader_state() else { return };
            close_idle_leases(&quota, replica, &leader_state).await;
            if round.is_multiple_of(ROUNDS_PER_RECALL) {
                recall_lost_grants(&quota, replica, &leader_state).await;
            }
        });
        join_all(rounds).await;
    }
}

fn is_reachable(quota: &Quota, group: GroupId) -> bool {
    !quota.topology.was_dropped(group) && !quota.replicas.rpc.is_quorum_unreachable(group)
}

/// Closes a child's idle leases. A lease stays open while its parent is unreachable, so that its units
/// can still be spent.
async fn close_idle_leases(quota: &Quota, replica: &PartitionReplica, leader_state: &LeaderState) {
    let idle = replica.machine.lock().ledger.idle_leases(quota.env.clock.wall_ns());
    if idle.is_empty() {
        return;
    }

    let topology = quota.topology.latest();
    let view = quota.control_cache.view();
    let mut by_parent: BTreeMap<GroupId, Vec<(LeaseKey, u64)>> = BTreeMap::new();
    for (lease, start_ns) in idle {
        if let Some(parent) = parent_in_topology(&topology, &view, &lease) {
            by_parent.entry(parent).or_default().push((lease, start_ns));
        }
    }
    by_parent.retain(|parent, _| is_reachable(quota, *parent));

    let closings = by_parent.iter().map(async |(parent, leases)| {
        for batch in leases.chunks(LEASES_PER_CLOSE_MAX) {
            if let Err(problem) = close_batch(quota, replica, leader_state, *parent, batch).await {
                tracing::debug!(parent = parent.0, detail = problem.detail, "idle leases could not be closed");
                break;
            }
        }
    });
    join_all(closings).await;
}

async fn close_batch(
    quota: &Quota,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    parent: GroupId,
    leases: &[(LeaseKey, u64)],
) -> Result<(), Problem> {
    let closed = propose_close_step(replica, leader_state, CloseStepV1::Close(leases.to_vec())).await?;
    if closed.is_empty() {
        return Ok(());
    }
    let request = MergeLeasesRequestV1 { group: parent, child: leader_state.group(), closed };
    let merged = call_leader(&quota.replicas, parent, &request, PARENT_TIMEOUT).await?;
    let lifetimes = merged.into_iter().map(|(lease, totals)| (lease, totals.start_ns)).collect();
    propose_close_step(replica, leader_state, CloseStepV1::Forget(lifetimes)).await?;
    Ok(())
}

/// Recalls the grants that a parent's children have not acknowledged for a long time.
async fn recall_lost_grants(quota: &Arc<Quota>, replica: &PartitionReplica, leader_state: &LeaderState) {
    let lost = replica.machine.lock().ledger.lost_grants(quota.env.clock.wall_ns());
    let recallable = lost.into_iter().filter(|(_, child)| is_reachable(quota, GroupId(*child)));
    let recalls = recallable.take(RECALLS_MAX).map(|(lease, child)| {
        recall_from(quota, replica, leader_state, child, LeaseDemandV1 { lease, ..LeaseDemandV1::default() })
    });
    join_all(recalls).await;
}

impl MergeLeasesRequestV1 {
    /// Merges a child's closed leases, if this node is the leader of their parent partition.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> MergeLeasesResponseV1 {
        let Self { group, child, mut closed } = self;
        let (replica, leader_state) = local_leader(&quota.replicas, group)?;
        closed.truncate(LEASES_PER_CLOSE_MAX);
        Ok(propose_close_step(&replica, &leader_state, CloseStepV1::Merge { child: child.0, closed }).await?)
    }
}
