//! Lists Raft groups with their replicas and moves, and executes the moves that an operator
//! requests.
//!
//! Every node reports the state of its own replicas. The progress of a move is derived from these
//! reports: the move is shown as waiting at the first step that is incomplete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_env::{Clock, timeout};
use nethical_protocol::api::{
    GroupOperation, MoveStep, MoveView, PartitionList, PartitionQuery, PartitionView, ReplicaLag,
};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::probe;
use nethical_protocol::topology::home::Handoff;
use nethical_protocol::topology::{Change, Member, MemberState, ReplicaPlacement, Topology};
use nethical_raft::group::{Group, Progress};
use nethical_raft::wal::Wal;

use crate::control::state::invalid;
use crate::operations::membership::Membership;
use crate::operations::membership::messages::{ReplicaReportV1, ReplicasRequestV1, ReplicasResponseV1};
use crate::replicas::control_sync::change::commit_topology;
use crate::replicas::leaders::group_of_agent;
use crate::replicas::lifecycle::State;

/// Timeout for a node's report.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a test write counts as stalled. The log's watchdog has the same limit.
pub(super) const DISK_TEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of entries by which a healthy replica may lag, to allow for entries that are in flight.
const LAG_ENTRIES_MAX: u64 = 64;
/// The state reported by a replica that rejects new entries because its disk is nearly full.
const DISK_FULL_REASON: &str = "has a nearly full disk";

impl ReplicasRequestV1 {
    /// Reports all replicas on this node, including those that have not started their Raft group yet.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> ReplicasResponseV1 {
        let wal = &membership.replicas.wal;
        let clock = &*membership.env.clock;
        // The test write comes first, because only a fast write shows that a slow disk has recovered.
        let is_stalled = membership.replicas.is_disk_stalled()
            || (self.test_disk && does_write_stall(wal, clock, DISK_TEST_TIMEOUT).await)
            || wal.is_slow();

        let running = membership.replicas.replicas();
        let mut starting = membership.replicas.starting_replicas();
        let mut replicas: Vec<ReplicaReportV1> = running
            .iter()
            .map(|group| replica_report(&membership, group, starting.remove(&group.id()), is_stalled))
            .collect();
        let starting_report = |(group, state): (GroupId, State)| ReplicaReportV1 {
            group,
            blocked_reason: state.to_string(),
            ..ReplicaReportV1::default()
        };
        replicas.extend(starting.into_iter().map(starting_report));
        ReplicasResponseV1 { replicas }
    }
}

/// Flushes the write-ahead log, and returns `true` if that takes longer than `limit`. The log's own
/// watchdog cannot detect a hung disk while the node has nothing to write.
pub(super) async fn does_write_stall(wal: &Wal, clock: &dyn Clock, limit: Duration) -> bool {
    timeout(clock, limit, wal.flush()).await.is_none()
}

/// Describes a local replica. `starting` is its state if it has not finished starting, and
/// `is_stalled` is whether the node's disk is stalled or slow.
fn replica_report(
    membership: &Membership,
    group: &Group,
    starting: Option<State>,
    is_stalled: bool,
) -> ReplicaReportV1 {
    let id = group.id();
    let is_leader = membership.replicas.has_quorum(group);
    let Progress { term, voters_by_replica, replicas, matched, is_joint, .. } = group.progress();
    let last_index = group.log().last_index();
    // Each replacement of a node's replica gets a higher id. The node's newest replica therefore
    // comes last and overwrites its older replicas in the map.
    let newest: BTreeMap<NodeId, u64> = replicas.iter().map(|(replica, node)| (*node, *replica)).collect();
    let missing_entries = |replica: u64| last_index.saturating_sub(matched.get(&replica).copied().unwrap_or(0));
    let others = newest.into_iter().filter(|(node, _)| is_leader && *node != membership.options.node);
    let lagging = others
        .map(|(node, replica)| (node, missing_entries(replica)))
        .filter(|(_, entries)| *entries > LAG_ENTRIES_MAX);

    let health = membership.local_health();
    let blocked_reason = if is_stalled {
        "has a stalled disk".to_owned()
    } else if health.is_clock_skewed {
        // The replica still votes, but a new leader also needs a majority of the voters' clocks to agree.
        "has a wrong clock".to_owned()
    } else if membership.replicas.refuses_appends(id) {
        DISK_FULL_REASON.to_owned()
    } else {
        starting
            .map(|state| membership.missing_for_promotion(id).unwrap_or_else(|| state.to_string()))
            .unwrap_or_default()
    };
    let voters = voters_by_replica.into_values().collect::<BTreeSet<NodeId>>().into_iter().collect();
    ReplicaReportV1 {
        group: id,
        is_leader,
        term,
        voters,
        is_joint,
        lagging: lagging.collect(),
        blocked_reason,
        broken_links: health.broken_links,
    }
}

/// The replica reports of all nodes that responded.
struct ReplicaReports(BTreeMap<NodeId, Vec<ReplicaReportV1>>);

impl ReplicaReports {
    async fn collect(membership: &Arc<Membership>) -> Self {
        Self::request(membership, &ReplicasRequestV1 { test_disk: false }, TIMEOUT).await
    }

    /// Like [`Self::collect`], but also detects the hung disk of an idle node.
    async fn collect_after_disk_test(membership: &Arc<Membership>) -> Self {
        Self::request(membership, &ReplicasRequestV1 { test_disk: true }, DISK_TEST_TIMEOUT + TIMEOUT).await
    }

    async fn request(membership: &Arc<Membership>, message: &ReplicasRequestV1, max_wait: Duration) -> Self {
        let request =
            |node| async move { Some((node, membership.rpc.call_any(node, message, max_wait).await?.replicas)) };
        Self(join_all(reachable_nodes(membership).into_iter().map(request)).await.into_iter().flatten().collect())
    }

    fn for_group(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &ReplicaReportV1)> {
        self.0.iter().filter_map(move |(node, replicas)| {
            let replica = replicas.iter().find(|replica| replica.group == group)?;
            Some((*node, replica))
        })
    }

    /// Returns the leader's node and report. If several replicas claim to lead, the highest term
    /// wins.
    fn leader(&self, group: GroupId) -> Option<(NodeId, &ReplicaReportV1)> {
        self.for_group(group).filter(|(_, replica)| replica.is_leader).max_by_key(|(_, replica)| replica.term)
    }

    /// Returns `true` if either node reports that it cannot reach the other.
    fn is_link_broken(&self, group: GroupId, one: NodeId, other: NodeId) -> bool {
        let reports = |from: NodeId, to: NodeId| {
            self.for_group(group).any(|(node, replica)| node == from && replica.broken_links.contains(&to))
        };
        reports(one, other) || reports(other, one)
    }

    /// Checks that, without `node`, one of the group's voters would still have direct links to a
    /// majority of working voters.
    ///
    /// The check uses the actual voters, because a node in the desired placement may not be a voter
    /// yet or may have lost its disk. Nodes in `drained` do not count as working, because they may
    /// be stopped at any time.
    fn check_quorum_without(
        &self,
        placement: &ReplicaPlacement,
        node: NodeId,
        drained: &[NodeId],
    ) -> Result<(), String> {
        let PartitionView { group, voters, desired_nodes, behind: lagging, .. } =
            self.partition_view(placement, &BTreeSet::new());
        let voters = if voters.is_empty() { desired_nodes } else { voters };

        // Returns why a voter does not count as working, or `None` if it does.
        let fault_of = |voter: &NodeId| match self.for_group(group).find(|(replica_node, _)| replica_node == voter) {
            Some(_) if drained.contains(voter) => Some(format!("node {voter} is drained")),
            Some((_, replica)) if replica.blocked_reason.is_empty() => {
                let lag = lagging.iter().find(|lag| lag.node == *voter)?;
                Some(format!("node {voter} is {} entries behind", lag.entries))
            }
            Some((_, replica)) => Some(format!("node {voter} {}", replica.blocked_reason)),
            None => Some(format!("node {voter} is unreachable")),
        };
        let mut working: Vec<NodeId> = Vec::new();
        let mut faults: Vec<String> = Vec::new();
        for voter in voters.iter().filter(|voter| **voter != node) {
            match fault_of(voter) {
                Some(reason) => faults.push(reason),
                None => working.push(*voter),
            }
        }

        let can_lead = |leader: &NodeId| {
            let linked = working.iter().filter(|voter| !self.is_link_broken(group, *leader, **voter));
            linked.count() * 2 > voters.len()
        };
        if !voters.contains(&node) || working.iter().any(can_lead) {
            return Ok(());
        }

        // The quorum would be lost. Add the broken links to the reasons.
        for one in &working {
            let broken = working.iter().filter(|other| one < *other && self.is_link_broken(group, *one, **other));
            faults.extend(broken.map(|other| format!("the link between nodes {one} and {other} is broken")));
        }
        let reason =
            if faults.is_empty() { "it has too few other voting replicas".to_owned() } else { faults.join(", and ") };
        Err(format!("without node {node}, partition {group} would lose its quorum: {reason}"))
    }

    /// Returns `true` if the replicas of a moving group show that it has a quorum without `node`. In a
    /// joint configuration, a majority of all voters is not enough, so the group must also have a leader.
    fn keeps_quorum(&self, group: GroupId, node: NodeId) -> bool {
        let with_voters = self.for_group(group).filter(|(_, replica)| !replica.voters.is_empty());
        let Some((_, most_current)) = with_voters.max_by_key(|(_, replica)| (replica.is_leader, replica.term)) else {
            return false;
        };
        let remaining = self
            .for_group(group)
            .filter(|(replica_node, _)| *replica_node != node && most_current.voters.contains(replica_node))
            .count();
        (most_current.is_leader || !most_current.is_joint) && remaining * 2 > most_current.voters.len()
    }

    /// Describes a group from its leader's report, or else from the report with the highest term.
    fn partition_view(&self, placement: &ReplicaPlacement, reachable: &BTreeSet<NodeId>) -> PartitionView {
        let group = placement.group;
        let leader = self.leader(placement.group);
        let most_current = leader.or_else(|| self.for_group(group).max_by_key(|(_, replica)| replica.term));
        let lagging = leader.iter().flat_map(|(_, replica)| &replica.lagging);
        PartitionView {
            group,
            home: placement.home.clone(),
            desired_nodes: placement.desired.clone(),
            voters: most_current.map(|(_, replica)| replica.voters.clone()).unwrap_or_default(),
            leader: leader.map(|(node, _)| node),
            behind: lagging.map(|(node, entries)| ReplicaLag { node: *node, entries: *entries }).collect(),
            pinned: placement.is_pinned,
            moving: placement.is_moving().then(|| self.move_view(placement, reachable)),
            unchanged: false,
        }
    }

    /// Describes the progress of a group that is moving or being created. A placement is *settled*
    /// once a quorum has confirmed its voters, and a new partition is *open* once it can host agents.
    fn move_view(&self, placement: &ReplicaPlacement, reachable: &BTreeSet<NodeId>) -> MoveView {
        let (step, waiting_for) = match (placement.is_open, placement.is_settled) {
            (true, true) => (MoveStep::Delete, describe_deletion(placement, reachable)),
            (true, false) => self.current_step(placement, reachable),
            (false, true) => (MoveStep::Open, "the new partition is loading the cluster's configuration".to_owned()),
            (false, false) => (MoveStep::Open, self.current_step(placement, reachable).1),
        };
        let from = placement.former.clone();
        let to = placement.desired.clone();
        MoveView { group: placement.group, from, to, step, waiting_for }
    }

    /// Returns a move's current step and what that step is waiting for. Applies only until the
    /// group's new Raft membership is confirmed.
    fn current_step(&self, placement: &ReplicaPlacement, reachable: &BTreeSet<NodeId>) -> (MoveStep, String) {
        let copy_step = |reason: String| (MoveStep::Copy, reason);
        if let Some(unreachable) = placement.desired.iter().find(|node| !reachable.contains(node)) {
            return copy_step(format!("node {unreachable} cannot be reached"));
        }
        let Some((_, leader)) = self.leader(placement.group) else {
            return copy_step("the partition has no leader with a quorum".to_owned());
        };
        let is_new = |node: &&NodeId| !leader.voters.contains(node);
        for node in placement.desired.iter().filter(is_new) {
            let Some((_, replica)) = self.for_group(placement.group).find(|(replica_node, _)| replica_node == node)
            else {
                return copy_step(format!("node {node} has not started its replica"));
            };
            // A replica with a full disk lags too, but waiting does not help it, so report the disk.
            if replica.blocked_reason != DISK_FULL_REASON
                && leader.lagging.iter().any(|(replica_node, _)| replica_node == node)
            {
                return copy_step(format!("node {node} is fetching the log"));
            }
            if !replica.blocked_reason.is_empty() {
                return copy_step(format!("node {node} {}", replica.blocked_reason));
            }
        }

        let is_changing = leader.is_joint
            || leader.voters.len() != placement.desired.len()
            || placement.desired.iter().any(|node| is_new(&node));
        if is_changing {
            (MoveStep::Vote, "the leader is changing the set of voting replicas".to_owned())
        } else {
            (MoveStep::Confirm, "a quorum must confirm the new set of voting replicas".to_owned())
        }
    }
}

fn describe_deletion(placement: &ReplicaPlacement, reachable: &BTreeSet<NodeId>) -> String {
    match placement.former.iter().find(|node| !reachable.contains(node)) {
        Some(unreachable) => {
            format!(
                "node {unreachable} must delete its data but is unreachable; start it or run: nethical node forget \
                 {unreachable}"
            )
        }
        None => "the previous nodes are deleting their data".to_owned(),
    }
}

/// Returns the reachable nodes, including this node.
pub(super) fn reachable_nodes(membership: &Membership) -> BTreeSet<NodeId> {
    membership.env.presence.present_nodes().into_iter().chain([membership.options.node]).collect()
}

/// Fails if any Raft group needs `node` for its quorum.
pub(super) async fn check_quorum_without(membership: &Arc<Membership>, node: NodeId) -> Result<(), Problem> {
    let reports = ReplicaReports::collect_after_disk_test(membership).await;
    let topology = membership.topology.latest();
    let is_drained = |member: &&Member| {
        member.state == MemberState::Draining && !probe::planted("safety-check-ignores-other-drains")
    };
    let drained: Vec<NodeId> = topology.active_members().filter(is_drained).map(|member| member.node).collect();
    topology
        .groups
        .iter()
        .try_for_each(|placement| reports.check_quorum_without(placement, node, &drained))
        .map_err(invalid)
}

/// Why a Raft group has no quorum without a node that is being forgotten.
pub(super) enum QuorumLoss {
    /// A majority of the partition's voters will have been forgotten.
    Permanent,
    /// Other voters have faults, which the message describes.
    Temporary(String),
}

/// Returns the open Raft groups that have no quorum without `node`.
pub(super) async fn quorum_losses(
    membership: &Arc<Membership>,
    topology: &Topology,
    node: NodeId,
) -> Vec<(ReplicaPlacement, QuorumLoss)> {
    let reports = ReplicaReports::collect_after_disk_test(membership).await;
    let mut losses = Vec::new();
    for placement in topology.groups.iter().filter(|placement| placement.is_open) {
        let may_be_lost = placement.group.is_partition() && topology.may_lose_quorum(placement, node);
        if may_be_lost && (placement.is_settled || !reports.keeps_quorum(placement.group, node)) {
            losses.push((placement.clone(), QuorumLoss::Permanent));
        } else if let Err(reason) = reports.check_quorum_without(placement, node, &[]) {
            losses.push((placement.clone(), QuorumLoss::Temporary(reason)));
        }
    }
    losses
}

/// Returns the moves that `change` would cause. Used for dry runs.
pub(super) fn predicted_moves(membership: &Membership, topology: &Topology, change: &Change) -> Vec<MoveView> {
    let moves = topology
        .predict_moves(change, &reachable_nodes(membership), &membership.host_status.low_disk_nodes())
        .into_iter();
    moves
        .filter_map(|(group, to)| {
            Some(planned_move(topology.placement(group)?, to, "not started (dry run)".to_owned()))
        })
        .collect()
}

fn planned_move(before: &ReplicaPlacement, to: Vec<NodeId>, waiting_for: String) -> MoveView {
    let from = before.desired.iter().copied().filter(|node| !to.contains(node)).collect();
    MoveView { group: before.group, from, to, step: MoveStep::Planned, waiting_for }
}

/// Returns the replica moves, leader changes and partition splits that are needed to balance the
/// cluster but have not started yet.
pub(super) fn queued_moves(membership: &Membership) -> Vec<MoveView> {
    let topology = membership.topology.latest();
    let reachable = reachable_nodes(membership);
    let low_disk_nodes = membership.host_status.low_disk_nodes();
    let active: BTreeSet<NodeId> = topology.active_members().map(|member| member.node).collect();
    let unreachable = active.difference(&reachable).find(|node| topology.group_load(**node) > 0);
    let queued_move = |(before, after): (&ReplicaPlacement, ReplicaPlacement)| {
        let waiting_for = match (after.desired.iter().find(|node| !before.desired.contains(node)), unreachable) {
            (Some(new), _) if !reachable.contains(new) => format!("node {new} cannot be reached"),
            (Some(new), _) if low_disk_nodes.contains(new) => format!("the disk of node {new} is nearly full"),
            (_, Some(unreachable)) if after.desired.contains(unreachable) => {
                format!("node {unreachable} cannot be reached")
            }
            (Some(_), _) => "queued".to_owned(),
            (None, _) => "queued for a leadership transfer".to_owned(),
        };
        planned_move(before, after.desired, waiting_for)
    };

    // Compare each group's placement with the one that it will have once rebalancing has finished.
    let balanced = Topology::clone(&topology).converge(&active, &BTreeSet::new());
    let splits = queued_splits(&topology, &balanced);
    let pairs = balanced.groups.into_iter().filter_map(|after| Some((topology.placement(after.group)?, after)));
    let moved = pairs.filter(|(before, after)| !before.is_moving() && before.desired != after.desired);
    moved.map(queued_move).chain(splits).collect()
}

/// Returns the partitions that have not been created yet or are still waiting for their hash slots.
/// `balanced` is the topology as it will be once rebalancing has finished.
fn queued_splits(current: &Topology, balanced: &Topology) -> Vec<MoveView> {
    let slot_count =
        |topology: &Topology, group| topology.home_of(group).map_or(0, |home| home.slots_of(group).count());
    let waiting_for = |after: &ReplicaPlacement| match current.placement(after.group) {
        None => Some(format!("queued to be added to home {}", after.home)),
        // The partition is already listed among the moves in progress.
        Some(before) if !before.is_open || current.handoffs().any(|handoff| handoff.to == before.group) => None,
        Some(_) => (slot_count(current, after.group) < slot_count(balanced, after.group)).then(|| {
            "queued to take over agents from \
            other partitions"
                .to_owned()
        }),
    };
    balanced
        .groups
        .iter()
        .filter_map(|after| Some(planned_move(after, after.desired.clone(), waiting_for(after)?)))
        .collect()
}

/// Returns all replica moves and handoffs that are in progress.
pub(super) async fn moves_in_progress(membership: &Arc<Membership>) -> Vec<MoveView> {
    let topology = membership.topology.latest();
    let moving: Vec<&ReplicaPlacement> = topology.groups.iter().filter(|candidate| candidate.is_moving()).collect();
    let handoffs: Vec<MoveView> = topology.handoffs().map(|handoff| handoff_view(membership, handoff)).collect();
    if moving.is_empty() {
        return handoffs;
    }
    let reports = ReplicaReports::collect(membership).await;
    let reachable = reachable_nodes(membership);
    moving.into_iter().map(|placement| reports.move_view(placement, &reachable)).chain(handoffs).collect()
}

fn handoff_view(membership: &Membership, Handoff { from, to, slots, .. }: &Handoff) -> MoveView {
    let mut waiting_for = format!(
        "partition {from} is handing off up to {} hash slots of agents; slots with open reservations or approvals are \
         not moved",
        slots.len()
    );
    if membership.replicas.backup.is_configured() {
        waiting_for.push_str("; each handoff waits until the previous one is backed up (`nethical backup status`)");
    }
    MoveView {
        group: *to,
        from: Vec::new(),
        to: membership.topology.desired_nodes(*to),
        step: MoveStep::Handoff,
        waiting_for,
    }
}

/// Lists all Raft groups, or only the partition of the agent named in `query`.
pub async fn list(membership: Arc<Membership>, query: PartitionQuery) -> Result<PartitionList, Problem> {
    let only_group = match query {
        PartitionQuery { tenant: None, agent: None } => None,
        PartitionQuery { tenant: Some(tenant), agent: Some(agent) } => {
            Some(group_of_agent(&membership.replicas, &tenant, &agent)?)
        }
        _ => return Err(Problem::new(Code::MalformedRequest, "`tenant` and `agent` must be given together")),
    };
    let reports = ReplicaReports::collect(&membership).await;
    let topology = membership.topology.latest();
    let reachable = reachable_nodes(&membership);
    let selected =
        topology.groups.iter().filter(|placement| only_group.is_none_or(|only_group| placement.group == only_group));
    let groups = selected.map(|placement| reports.partition_view(placement, &reachable)).collect();
    Ok(PartitionList { epoch: topology.epoch, groups })
}

/// Validates an operation on a Raft group and, unless `dry_run` is set, executes it. Returns the
/// resulting state of the group.
pub async fn execute(
    membership: Arc<Membership>,
    caller: Arc<Caller>,
    group: GroupId,
    operation: GroupOperation,
    dry_run: bool,
) -> Result<PartitionView, Problem> {
    let topology = membership.topology.latest();
    let reports = ReplicaReports::collect(&membership).await;
    let reachable = reachable_nodes(&membership);
    let placement = topology.placement(group).ok_or_else(|| invalid(format!("there is no partition {group}")))?;
    let change = match operation {
        GroupOperation::Move { to, from } => {
            let desired = topology.desired_after_move(group, from, to, &reachable).map_err(invalid)?;
            Change::Pinned { group, desired }
        }
        GroupOperation::Cancel => {
            let desired = nodes_after_cancel(placement, reports.leader(group)).map_err(invalid)?;
            Change::Pinned { group, desired }
        }
        GroupOperation::Release => Change::Unpinned { group },
    };
    let is_new = topology.check(&change).map_err(invalid)?;
    topology.check_destinations(&change, &reachable, &membership.host_status.low_disk_nodes()).map_err(invalid)?;
    if dry_run {
        let moving =
            predicted_moves(&membership, &topology, &change).into_iter().find(|candidate| candidate.group == group);
        return Ok(PartitionView { moving, ..reports.partition_view(placement, &reachable) });
    }
    if is_new {
        commit_topology(&membership.control, &caller, change).await?;
    }
    let topology = membership.topology.latest();
    Ok(PartitionView {
        unchanged: !is_new,
        ..reports.partition_view(topology.placement(group).unwrap_or(placement), &reachable)
    })
}

/// Returns the nodes of a group's current voters. Cancelling a move returns the group to these
/// nodes.
fn nodes_after_cancel(
    placement: &ReplicaPlacement,
    leader: Option<(NodeId, &ReplicaReportV1)>,
) -> Result<Vec<NodeId>, String> {
    let group = placement.group;
    if placement.is_settled {
        return Err(format!("partition {group} is not moving to other nodes, so there is no move to cancel"));
    }
    let (_, leader) = leader.ok_or_else(|| format!("partition {group} has no leader with a quorum"))?;
    let voters = &leader.voters;
    if leader.is_joint || placement.desired.iter().all(|node| voters.contains(node)) {
        return Err(format!(
            "it is too late to cancel: partition {group} has already changed its voting replicas; wait for the move \
             to finish, then move the partition back"
        ));
    }
    let mut desired: Vec<NodeId> = placement.desired.iter().copied().filter(|node| voters.contains(node)).collect();
    desired.extend(voters.iter().filter(|node| !placement.desired.contains(node)));
    Ok(desired)
}

#[cfg(test)]
mod tests {
    use nethical_env::{RealClock, Scope};
    use nethical_fakes::{DiskLatency, MemoryDisk};
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::home::HomeSpec;
    use nethical_raft::wal::WalOptions;

    use super::*;

    const GROUP: GroupId = GroupId(5);

    fn placement(wanted: &[u64], former: &[u64], is_settled: bool) -> ReplicaPlacement {
        let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let wanted = nodes(wanted);
        let former = nodes(former);
        ReplicaPlacement { is_open: true, is_settled, former, moves: 1, ..ReplicaPlacement::new(GROUP, "a", wanted) }
    }

    fn replica(is_leader: bool, voters: &[u64], blocked_reason: &str) -> ReplicaReportV1 {
        let voters = voters.iter().copied().map(NodeId).collect();
        let blocked_reason = blocked_reason.to_owned();
        let term = 3;
        ReplicaReportV1 {
            group: GROUP,
            is_leader,
            term,
            voters,
            is_joint: false,
            lagging: Vec::new(),
            blocked_reason,
            broken_links: Vec::new(),
        }
    }

    fn reports(replicas: Vec<(u64, ReplicaReportV1)>) -> ReplicaReports {
        ReplicaReports(replicas.into_iter().map(|(node, replica)| (NodeId(node), vec![replica])).collect())
    }

    #[test]
    fn a_move_waits_for_its_first_incomplete_step() {
        let moving = placement(&[1, 2, 4], &[3], false);
        let active = (1..=4).map(NodeId).collect::<BTreeSet<_>>();
        let old = replica(true, &[1, 2, 3], "");
        let with = |lead: ReplicaReportV1, new: Option<ReplicaReportV1>| {
            reports([(1, lead)].into_iter().chain(new.map(|new| (4, new))).collect())
        };
        let lagging = ReplicaReportV1 { lagging: vec![(NodeId(4), 900)], ..old.clone() };
        let joint = ReplicaReportV1 { is_joint: true, ..replica(true, &[1, 2, 3, 4], "") };
        let fetches = replica(false, &[], "has fetched 3 of 9 audit records");
        for (replica_reports, step, expected_text) in [
            (with(replica(false, &[1, 2, 3], ""), None), MoveStep::Copy, "no leader with a quorum"),
            (with(old.clone(), None), MoveStep::Copy, "node 4 has not started its replica"),
            (with(lagging, Some(fetches.clone())), MoveStep::Copy, "node 4 is fetching the log"),
            (with(old.clone(), Some(fetches)), MoveStep::Copy, "node 4 has fetched 3 of 9 audit records"),
            (with(old, Some(replica(false, &[], ""))), MoveStep::Vote, "changing the set of voting replicas"),
            (with(joint, Some(replica(false, &[], ""))), MoveStep::Vote, "changing the set of voting replicas"),
            (with(replica(true, &[1, 2, 4], ""), None), MoveStep::Confirm, "confirm the new set"),
        ] {
            let view = replica_reports.move_view(&moving, &active);
            assert!(
                view.step == step && view.waiting_for.contains(expected_text),
                "{view:?} instead of {expected_text}"
            );
        }
        let without_four = (1..=3).map(NodeId).collect();
        assert_eq!(reports(vec![]).move_view(&moving, &without_four).waiting_for, "node 4 cannot be reached");
        let view = reports(vec![]).move_view(&placement(&[1, 2, 4], &[3], true), &active);
        assert_eq!((view.step, view.from), (MoveStep::Delete, vec![NodeId(3)]));
    }

    /// Moving a replica away from a dead node may never finish, because the old replica cannot be
    /// deleted. A partition split must still be listed as queued during such a move.
    #[test]
    fn a_partition_stays_queued_until_it_has_its_slots_even_while_it_is_moving() {
        let nodes = [1, 2, 3].map(|node| RingNode::in_region(NodeId(node), "a"));
        let first = Topology::initial(&nodes, 3).with_homes(&[HomeSpec::for_region("a")], Some(2), BTreeMap::new());
        let mut current = first.expect("a valid home");
        current.homes[0].may_grow = true;
        let active: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
        let group = current.next_group;
        let balanced = current.clone().converge(&active, &BTreeSet::new());
        let waits = |current: &Topology| {
            queued_splits(current, &balanced).into_iter().map(|one| one.waiting_for).collect::<Vec<_>>()
        };
        assert_eq!(waits(&current), ["queued to be added to home a"]);
        current.groups.push(ReplicaPlacement { group, ..placement(&[1, 2, 3], &[4], true) });
        assert_eq!(waits(&current), ["queued to take over agents from other partitions"]);
        assert!(waits(&balanced).is_empty());
    }

    #[test]
    fn a_node_can_be_taken_out_only_if_the_other_voters_are_working() {
        let voter = |node, waits| (node, replica(node == 1, &[1, 2, 3], waits));
        let moving = placement(&[1, 2, 4], &[3], false);
        let spared = |replica_reports, node| reports(replica_reports).check_quorum_without(&moving, NodeId(node), &[]);
        assert_eq!(spared(vec![voter(1, ""), voter(3, "")], 2), Ok(()));
        assert_eq!(spared(vec![voter(1, "")], 4), Ok(()), "it has no vote yet");
        assert!(spared(vec![voter(1, ""), voter(4, "")], 2).expect_err("3 votes").ends_with("node 3 is unreachable"));
        assert!(spared(vec![voter(1, ""), voter(3, "is starting")], 2).expect_err("empty").ends_with("is starting"));
        assert!(spared(vec![], 2).is_err());
        let second = reports(vec![voter(1, ""), voter(3, "")]).check_quorum_without(&moving, NodeId(2), &[NodeId(3)]);
        let leader = (1, ReplicaReportV1 { lagging: vec![(NodeId(3), 149)], ..replica(true, &[1, 2, 3], "") });
        assert!(spared(vec![leader, voter(3, "")], 2).expect_err("it is stuck").ends_with("149 entries behind"));
        assert!(second.expect_err("3 still votes").ends_with("node 3 is drained"));
    }

    #[test]
    fn a_moving_group_keeps_its_quorum_only_if_a_majority_of_its_actual_voters_responds() {
        let keeps = |replicas| reports(replicas).keeps_quorum(GROUP, NodeId(3));
        let voter = |node| (node, replica(false, &[1, 2, 3], ""));
        let learner = |node| (node, replica(false, &[], "is starting"));
        let joint = |node| (node, ReplicaReportV1 { is_joint: true, ..replica(false, &[1, 2, 3, 4, 5], "") });
        assert!(keeps(vec![voter(1), voter(2), learner(4)]), "an election is in progress");
        assert!(!keeps(vec![voter(1), voter(3), learner(4), learner(5)]));
        assert!(!keeps(vec![joint(1), joint(4), joint(5)]), "the old voters 1, 2 and 3 have no quorum");
    }

    #[test]
    fn the_only_node_that_reaches_both_ends_of_a_broken_link_cannot_be_taken_out() {
        let voter = |node| (node, replica(node == 1, &[1, 2, 3], ""));
        let cut_off = ReplicaReportV1 { broken_links: vec![NodeId(2)], ..replica(false, &[1, 2, 3], "") };
        let reports = reports(vec![voter(1), voter(2), (3, cut_off)]);
        let spared = |node| reports.check_quorum_without(&placement(&[1, 2, 3], &[], true), NodeId(node), &[]);

        assert!(spared(1).expect_err("it is the bridge").ends_with("the link between nodes 2 and 3 is broken"));
        assert_eq!(spared(2), Ok(()));
        assert_eq!(spared(3), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_test_write_detects_the_hung_disk_of_an_idle_node() {
        let disk = MemoryDisk::new();
        let scope = Scope::new([1; 32]);
        let clock = Arc::new(RealClock::new());
        // The disk needs a clock in order to stall.
        let instant = Duration::ZERO..Duration::ZERO;
        disk.set_latency(clock.clone(), DiskLatency { access: instant.clone(), sync: instant }, 1);
        let options = WalOptions {
            segment_bytes: 65_536,
            batch_bytes_max: 1_024,
            ..WalOptions::new(Arc::new(|_| {}), clock.clone())
        };
        let (wal, _) = Wal::open(Arc::new(disk.clone()), scope.clone(), options).await.expect("the log opens");
        assert!(!does_write_stall(&wal, &*clock, DISK_TEST_TIMEOUT).await);

        disk.stall_syncs(true);
        assert!(!wal.is_stalled(), "there is nothing to write");
        assert!(does_write_stall(&wal, &*clock, Duration::from_millis(300)).await);
        clock.sleep(DISK_TEST_TIMEOUT).await;
        assert!(wal.is_stalled(), "the watchdog times the write even after its caller has stopped waiting");
    }

    #[test]
    fn a_move_can_be_cancelled_until_the_voters_change() {
        let moving = placement(&[4, 2, 1], &[3], false);
        let voting = |voters: &[u64]| (NodeId(1), replica(true, voters, ""));
        let back = |(node, leader): &(NodeId, ReplicaReportV1)| nodes_after_cancel(&moving, Some((*node, leader)));
        assert_eq!(back(&voting(&[1, 2, 3])), Ok([2, 1, 3].map(NodeId).to_vec()), "the preferred leader stays first");
        assert!(back(&voting(&[1, 2, 4])).expect_err("too late").contains("already changed its voting replicas"));
        assert!(
            super::nodes_after_cancel(&placement(&[1, 2, 4], &[3], true), None)
                .expect_err("at rest")
                .contains("not moving")
        );
    }
}
