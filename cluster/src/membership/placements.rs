//! Lists Raft groups with their replicas and moves, and executes the moves that an operator
//! requests. A group's *placement* is the set of nodes that should host its replicas, and a *move*
//! relocates a replica to another node.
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
use nethical_protocol::topology::{Change, Member, MemberState, Placement, Topology};
use nethical_raft::group::{Group, Progress};
use nethical_raft::wal::Wal;

use crate::control::change::submit_change_as;
use crate::control::messages::ChangeRulesV1;
use crate::control::sync;
use crate::membership::Membership;
use crate::membership::messages::{ReplicaV1, ReplicasRequestV1, ReplicasResponseV1};
use crate::replicas::leaders::group_of_agent;
use crate::replicas::lifecycle::State;
use crate::rules::invalid;

/// Timeout for a node's report.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a test write counts as stalled. The log's watchdog has the same limit.
pub(super) const DISK_TEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of entries by which a healthy replica may lag, to allow for entries that are in flight.
const LAG_ENTRIES_MAX: u64 = 64;
/// The state reported by a replica that rejects new entries because its disk is nearly full.
const FULL: &str = "has a nearly full disk";

impl ReplicasRequestV1 {
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> ReplicasResponseV1 {
        let wal = &membership.replicas.wal;
        let clock = &*membership.env.clock;
        // The test write comes first, because only a fast write shows that a slow disk has recovered.
        let is_stalled = membership.replicas.is_disk_stalled()
            || (self.test_disk && does_write_stall(wal, clock, DISK_TEST_TIMEOUT).await)
            || wal.is_slow();

        let running = membership.replicas.replicas();
        let mut starting = membership.replicas.starting();
        let mut replicas: Vec<ReplicaV1> =
            running.iter().map(|group| report(&membership, group, starting.remove(&group.id()), is_stalled)).collect();
        let unborn =
            |(group, state): (GroupId, State)| ReplicaV1 { group, waits: state.to_string(), ..ReplicaV1::default() };
        replicas.extend(starting.into_iter().map(unborn));
        ReplicasResponseV1 { replicas }
    }
}

/// Flushes the write-ahead log, and returns `true` if that takes longer than `limit`. The log's own
/// watchdog cannot detect a hung disk while the node has nothing to write.
pub(super) async fn does_write_stall(wal: &Wal, clock: &dyn Clock, limit: Duration) -> bool {
    timeout(clock, limit, wal.flush()).await.is_none()
}

fn report(membership: &Membership, group: &Group, starting: Option<State>, is_stalled: bool) -> ReplicaV1 {
    let id = group.id();
    let leads = membership.replicas.has_quorum(group);
    let Progress { term, voting, replicas, matched, is_joint, .. } = group.progress();
    let last = group.log().last_index();
    // Each replacement of a node's replica gets a higher id. The node's newest replica therefore
    // comes last and overwrites its older replicas in the map.
    let newest: BTreeMap<NodeId, u64> = replicas.iter().map(|(replica, node)| (*node, *replica)).collect();
    let lacks = |replica: u64| last.saturating_sub(matched.get(&replica).copied().unwrap_or(0));
    let others = newest.into_iter().filter(|(node, _)| leads && *node != membership.options.node);
    let behind = others.map(|(node, replica)| (node, lacks(replica))).filter(|(_, entries)| *entries > LAG_ENTRIES_MAX);
    let health = membership.own_health();
    let waits = if is_stalled {
        "has a stalled disk".to_owned()
    } else if health.is_clock_skewed {
        // The replica still votes, but a new leader also needs a majority of the voters' clocks to agree.
        "has a wrong clock".to_owned()
    } else if membership.replicas.refuses_appends(id) {
        FULL.to_owned()
    } else {
        starting.map(|state| membership.lacks(id).unwrap_or_else(|| state.to_string())).unwrap_or_default()
    };
    let voters = voting.into_values().collect::<BTreeSet<NodeId>>().into_iter().collect();
    ReplicaV1 {
        group: id,
        leads,
        term,
        voters,
        is_joint,
        behind: behind.collect(),
        waits,
        broken_links: health.broken_links,
    }
}

/// The replica reports of all nodes that responded.
struct Reports(BTreeMap<NodeId, Vec<ReplicaV1>>);

impl Reports {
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
        Self(join_all(present(membership).into_iter().map(request)).await.into_iter().flatten().collect())
    }

    fn of(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &ReplicaV1)> {
        self.0.iter().filter_map(move |(node, replicas)| {
            let replica = replicas.iter().find(|replica| replica.group == group)?;
            Some((*node, replica))
        })
    }

    /// Returns the leader's node and report. If several replicas claim to lead, the highest term
    /// wins.
    fn leader(&self, group: GroupId) -> Option<(NodeId, &ReplicaV1)> {
        self.of(group).filter(|(_, replica)| replica.leads).max_by_key(|(_, replica)| replica.term)
    }

    /// Returns `true` if either node reports that it cannot reach the other.
    fn is_link_broken(&self, group: GroupId, one: NodeId, other: NodeId) -> bool {
        let reports = |from: NodeId, to: NodeId| {
            self.of(group).any(|(node, replica)| node == from && replica.broken_links.contains(&to))
        };
        reports(one, other) || reports(other, one)
    }

    /// Checks that, without `node`, one of the group's voters would still have direct links to a
    /// majority of working voters.
    ///
    /// The check uses the actual voters, because a node in the desired placement may not be a voter
    /// yet or may have lost its disk. Nodes in `drained` do not count as working, because they may
    /// be stopped at any time.
    fn check_quorum_without(&self, placement: &Placement, node: NodeId, drained: &[NodeId]) -> Result<(), String> {
        let PartitionView { group, voters, desired_nodes, behind, .. } = self.view(placement, &BTreeSet::new());
        let voters = if voters.is_empty() { desired_nodes } else { voters };
        let fault = |voter: &NodeId| match self.of(group).find(|(of, _)| of == voter) {
            Some(_) if drained.contains(voter) => Some(format!("node {voter} is drained")),
            Some((_, replica)) if replica.waits.is_empty() => {
                let lag = behind.iter().find(|lag| lag.node == *voter)?;
                Some(format!("node {voter} is {} entries behind", lag.entries))
            }
            Some((_, replica)) => Some(format!("node {voter} {}", replica.waits)),
            None => Some(format!("node {voter} is unreachable")),
        };
        let mut working: Vec<NodeId> = Vec::new();
        let mut faults: Vec<String> = Vec::new();
        for voter in voters.iter().filter(|voter| **voter != node) {
            match fault(voter) {
                Some(why) => faults.push(why),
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

        for one in &working {
            let broken = working.iter().filter(|other| one < *other && self.is_link_broken(group, *one, **other));
            faults.extend(broken.map(|other| format!("the link between nodes {one} and {other} is broken")));
        }
        let why = if faults.is_empty() {
            "it has too few other voting \
            replicas"
                .to_owned()
        } else {
            faults.join(", and ")
        };
        Err(format!("without node {node}, partition {group} would lose its quorum: {why}"))
    }

    /// Returns `true` if the replicas of a moving group show that it has a quorum without `node`. In a
    /// joint configuration, a majority of all voters is not enough, so the group must also have a leader.
    fn keeps_quorum(&self, group: GroupId, node: NodeId) -> bool {
        let informed = self.of(group).filter(|(_, replica)| !replica.voters.is_empty());
        let Some((_, best)) = informed.max_by_key(|(_, replica)| (replica.leads, replica.term)) else { return false };
        let remaining = self.of(group).filter(|(of, _)| *of != node && best.voters.contains(of)).count();
        (best.leads || !best.is_joint) && remaining * 2 > best.voters.len()
    }

    fn view(&self, placement: &Placement, present: &BTreeSet<NodeId>) -> PartitionView {
        let group = placement.group;
        let leader = self.leader(placement.group);
        let best = leader.or_else(|| self.of(group).max_by_key(|(_, replica)| replica.term));
        let behind = leader.iter().flat_map(|(_, replica)| &replica.behind);
        PartitionView {
            group,
            home: placement.home.clone(),
            desired_nodes: placement.wanted.clone(),
            voters: best.map(|(_, replica)| replica.voters.clone()).unwrap_or_default(),
            leader: leader.map(|(node, _)| node),
            behind: behind.map(|(node, entries)| ReplicaLag { node: *node, entries: *entries }).collect(),
            pinned: placement.is_pinned,
            moving: placement.is_moving().then(|| self.open_move(placement, present)),
            unchanged: false,
        }
    }

    fn open_move(&self, placement: &Placement, present: &BTreeSet<NodeId>) -> MoveView {
        let (step, waiting_for) = match placement.is_settled {
            true if placement.is_open => (MoveStep::Delete, deletion(placement, present)),
            false if placement.is_open => self.reached(placement, present),
            true => (MoveStep::Open, "the new partition is loading the cluster's configuration".to_owned()),
            false => (MoveStep::Open, self.reached(placement, present).1),
        };
        let from = placement.former.clone();
        let to = placement.wanted.clone();
        MoveView { group: placement.group, from, to, step, waiting_for }
    }

    /// Returns a move's current step and what that step is waiting for. Applies only until the
    /// group's new Raft membership is confirmed.
    fn reached(&self, placement: &Placement, present: &BTreeSet<NodeId>) -> (MoveStep, String) {
        let copies = |why: String| (MoveStep::Copy, why);
        if let Some(away) = placement.wanted.iter().find(|node| !present.contains(node)) {
            return copies(format!("node {away} cannot be reached"));
        }
        let Some((_, leader)) = self.leader(placement.group) else {
            return copies("the partition has no leader with a quorum".to_owned());
        };
        let is_new = |node: &&NodeId| !leader.voters.contains(node);
        for node in placement.wanted.iter().filter(is_new) {
            let Some((_, replica)) = self.of(placement.group).find(|(of, _)| of == node) else {
                return copies(format!("node {node} has not started its replica"));
            };
            if replica.waits != FULL && leader.behind.iter().any(|(of, _)| of == node) {
                return copies(format!("node {node} is fetching the log"));
            }
            if !replica.waits.is_empty() {
                return copies(format!("node {node} {}", replica.waits));
            }
        }
        let is_changing = leader.is_joint || leader.voters.len() != placement.wanted.len();
        match is_changing || placement.wanted.iter().any(|node| is_new(&node)) {
            true => (MoveStep::Vote, "the leader is changing the set of voting replicas".to_owned()),
            false => (MoveStep::Confirm, "a quorum must confirm the new set of voting replicas".to_owned()),
        }
    }
}

fn deletion(placement: &Placement, present: &BTreeSet<NodeId>) -> String {
    match placement.former.iter().find(|node| !present.contains(node)) {
        Some(away) => {
            format!("node {away} must delete its data but is unreachable; start it or run: nethical node forget {away}")
        }
        None => "the previous nodes are deleting their data".to_owned(),
    }
}

/// Returns the reachable nodes, including this node.
pub(super) fn present(membership: &Membership) -> BTreeSet<NodeId> {
    membership.env.directory.present().into_iter().chain([membership.options.node]).collect()
}

/// Catches up with the control group and returns the latest topology.
pub(super) async fn current(membership: &Arc<Membership>) -> Result<Arc<Topology>, Problem> {
    sync::latest_topology(&membership.control).await
}

/// Fails if any Raft group needs `node` for its quorum.
pub(super) async fn check_quorum_without(membership: &Arc<Membership>, node: NodeId) -> Result<(), Problem> {
    let reports = Reports::collect_after_disk_test(membership).await;
    let topology = membership.topology.now();
    let is_drained = |member: &&Member| {
        member.state == MemberState::Draining && !probe::planted("safety-check-ignores-other-drains")
    };
    let drained: Vec<NodeId> = topology.active().filter(is_drained).map(|member| member.node).collect();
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
) -> Vec<(Placement, QuorumLoss)> {
    let reports = Reports::collect_after_disk_test(membership).await;
    let mut losses = Vec::new();
    for placement in topology.groups.iter().filter(|placement| placement.is_open) {
        let may_be_lost = placement.group.is_partition() && topology.may_lose_quorum(placement, node);
        if may_be_lost && (placement.is_settled || !reports.keeps_quorum(placement.group, node)) {
            losses.push((placement.clone(), QuorumLoss::Permanent));
        } else if let Err(why) = reports.check_quorum_without(placement, node, &[]) {
            losses.push((placement.clone(), QuorumLoss::Temporary(why)));
        }
    }
    losses
}

/// Returns the moves that `change` would cause. Used for dry runs.
pub(super) fn planned(membership: &Membership, topology: &Topology, change: &Change) -> Vec<MoveView> {
    let moves = topology.predict_moves(change, &present(membership), &membership.machine.short()).into_iter();
    moves
        .filter_map(|(group, to)| Some(plan(topology.placement(group)?, to, "not started (dry run)".to_owned())))
        .collect()
}

fn plan(before: &Placement, to: Vec<NodeId>, waiting_for: String) -> MoveView {
    let from = before.wanted.iter().copied().filter(|node| !to.contains(node)).collect();
    MoveView { group: before.group, from, to, step: MoveStep::Planned, waiting_for }
}

/// Returns the replica moves, leader changes and partition splits that are needed to balance the
/// cluster but have not started yet.
pub(super) fn queued(membership: &Membership) -> Vec<MoveView> {
    let topology = membership.topology.now();
    let present = present(membership);
    let full = membership.machine.short();
    let all: BTreeSet<NodeId> = topology.active().map(|member| member.node).collect();
    let away = all.difference(&present).find(|node| topology.load(**node) > 0);
    let queued = |(before, after): (&Placement, Placement)| {
        let waits = match (after.wanted.iter().find(|node| !before.wanted.contains(node)), away) {
            (Some(new), _) if !present.contains(new) => format!("node {new} cannot be reached"),
            (Some(new), _) if full.contains(new) => format!("the disk of node {new} is nearly full"),
            (_, Some(away)) if after.wanted.contains(away) => format!("node {away} cannot be reached"),
            (Some(_), _) => "queued".to_owned(),
            (None, _) => "queued for a leadership transfer".to_owned(),
        };
        plan(before, after.wanted, waits)
    };
    let at_rest = Topology::clone(&topology).at_rest(&all, &BTreeSet::new());
    let splits = queued_splits(&topology, &at_rest);
    let both = at_rest.groups.into_iter().filter_map(|after| Some((topology.placement(after.group)?, after)));
    let moved = both.filter(|(before, after)| !before.is_moving() && before.wanted != after.wanted);
    moved.map(queued).chain(splits).collect()
}

/// Returns the partitions that have not been created yet or are still waiting for their hash slots.
/// `at_rest` is the topology as it will be once rebalancing has finished.
fn queued_splits(now: &Topology, at_rest: &Topology) -> Vec<MoveView> {
    let slots = |topology: &Topology, group| topology.home_of(group).map_or(0, |home| home.slots_of(group).count());
    let waits = |after: &Placement| match now.placement(after.group) {
        None => Some(format!("queued to be added to home {}", after.home)),
        Some(before) if !before.is_open || now.handoffs().any(|handoff| handoff.to == before.group) => None,
        Some(_) => (slots(now, after.group) < slots(at_rest, after.group)).then(|| {
            "queued to take over agents from \
            other partitions"
                .to_owned()
        }),
    };
    at_rest.groups.iter().filter_map(|after| Some(plan(after, after.wanted.clone(), waits(after)?))).collect()
}

/// Returns all replica moves and handoffs (migrations of hash slots between partitions) that are in
/// progress.
pub(super) async fn moves(membership: &Arc<Membership>) -> Vec<MoveView> {
    let topology = membership.topology.now();
    let moving: Vec<&Placement> = topology.groups.iter().filter(|one| one.is_moving()).collect();
    let handoffs: Vec<MoveView> = topology.handoffs().map(|handoff| open_handoff(membership, handoff)).collect();
    if moving.is_empty() {
        return handoffs;
    }
    let reports = Reports::collect(membership).await;
    let present = present(membership);
    moving.into_iter().map(|placement| reports.open_move(placement, &present)).chain(handoffs).collect()
}

fn open_handoff(membership: &Membership, Handoff { from, to, slots, .. }: &Handoff) -> MoveView {
    let mut waiting_for = format!(
        "partition {from} is handing off up to {} hash slots of agents; slots with open reservations or approvals are \
         not moved",
        slots.len()
    );
    if membership.replicas.backup.is_configured() {
        waiting_for.push_str("; each handoff waits until the previous one is backed up (`nethical backup status`)");
    }
    MoveView { group: *to, from: Vec::new(), to: membership.topology.placed(*to), step: MoveStep::Handoff, waiting_for }
}

/// Lists all Raft groups, or only the partition of the agent named in `query`.
pub async fn list(membership: Arc<Membership>, query: PartitionQuery) -> Result<PartitionList, Problem> {
    let only = match query {
        PartitionQuery { tenant: None, agent: None } => None,
        PartitionQuery { tenant: Some(tenant), agent: Some(agent) } => {
            Some(group_of_agent(&membership.replicas, &tenant, &agent)?)
        }
        _ => return Err(Problem::new(Code::MalformedRequest, "`tenant` and `agent` must be given together")),
    };
    let reports = Reports::collect(&membership).await;
    let topology = membership.topology.now();
    let present = present(&membership);
    let wanted = topology.groups.iter().filter(|placement| only.is_none_or(|only| placement.group == only));
    let groups = wanted.map(|placement| reports.view(placement, &present)).collect();
    Ok(PartitionList { epoch: topology.epoch, groups })
}

/// Validates an operation on a Raft group and, unless `dry_run` is set, executes it. Returns the
/// resulting state of the group.
pub async fn order(
    membership: Arc<Membership>,
    by: Arc<Caller>,
    group: GroupId,
    order: GroupOperation,
    dry_run: bool,
) -> Result<PartitionView, Problem> {
    let topology = current(&membership).await?;
    let reports = Reports::collect(&membership).await;
    let present = present(&membership);
    let placement = topology.placement(group).ok_or_else(|| invalid(format!("there is no partition {group}")))?;
    let ordered = match order {
        GroupOperation::Move { to, from } => {
            let wanted = topology.moved(group, from, to, &present).map_err(invalid)?;
            Change::Pinned { group, wanted }
        }
        GroupOperation::Cancel => {
            let wanted = back(placement, reports.leader(group)).map_err(invalid)?;
            Change::Pinned { group, wanted }
        }
        GroupOperation::Release => Change::Unpinned { group },
    };
    let is_new = topology.check(&ordered).map_err(invalid)?;
    topology.check_space(&ordered, &present, &membership.machine.short()).map_err(invalid)?;
    if dry_run {
        let moving = planned(&membership, &topology, &ordered).into_iter().find(|one| one.group == group);
        return Ok(PartitionView { moving, ..reports.view(placement, &present) });
    }
    if is_new {
        submit_change_as(&membership.control, &by.author(), ChangeRulesV1::Topology(ordered)).await?;
    }
    let topology = current(&membership).await?;
    Ok(PartitionView { unchanged: !is_new, ..reports.view(topology.placement(group).unwrap_or(placement), &present) })
}

/// Returns the nodes of a group's current voters. Cancelling a move returns the group to these
/// nodes.
fn back(placement: &Placement, leader: Option<(NodeId, &ReplicaV1)>) -> Result<Vec<NodeId>, String> {
    let group = placement.group;
    if placement.is_settled {
        return Err(format!("partition {group} is not moving to other nodes, so there is no move to cancel"));
    }
    let (_, leader) = leader.ok_or_else(|| format!("partition {group} has no leader with a quorum"))?;
    let voters = &leader.voters;
    if leader.is_joint || placement.wanted.iter().all(|node| voters.contains(node)) {
        return Err(format!(
            "it is too late to cancel: partition {group} has already changed its voting replicas; wait for the move \
             to finish, then move the partition back"
        ));
    }
    let mut wanted: Vec<NodeId> = placement.wanted.iter().copied().filter(|node| voters.contains(node)).collect();
    wanted.extend(voters.iter().filter(|node| !placement.wanted.contains(node)));
    Ok(wanted)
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

    fn placement(wanted: &[u64], former: &[u64], is_settled: bool) -> Placement {
        let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let wanted = nodes(wanted);
        let former = nodes(former);
        Placement { is_open: true, is_settled, former, moves: 1, ..Placement::new(GROUP, "a", wanted) }
    }

    fn replica(leads: bool, voters: &[u64], waits: &str) -> ReplicaV1 {
        let voters = voters.iter().copied().map(NodeId).collect();
        let waits = waits.to_owned();
        let term = 3;
        ReplicaV1 {
            group: GROUP,
            leads,
            term,
            voters,
            is_joint: false,
            behind: Vec::new(),
            waits,
            broken_links: Vec::new(),
        }
    }

    fn reports(replicas: Vec<(u64, ReplicaV1)>) -> Reports {
        Reports(replicas.into_iter().map(|(node, replica)| (NodeId(node), vec![replica])).collect())
    }

    #[test]
    fn a_move_waits_for_its_first_incomplete_step() {
        let moving = placement(&[1, 2, 4], &[3], false);
        let all = (1..=4).map(NodeId).collect::<BTreeSet<_>>();
        let old = replica(true, &[1, 2, 3], "");
        let with = |lead: ReplicaV1, new: Option<ReplicaV1>| {
            reports([(1, lead)].into_iter().chain(new.map(|new| (4, new))).collect())
        };
        let behind = ReplicaV1 { behind: vec![(NodeId(4), 900)], ..old.clone() };
        let joint = ReplicaV1 { is_joint: true, ..replica(true, &[1, 2, 3, 4], "") };
        let fetches = replica(false, &[], "has fetched 3 of 9 audit records");
        for (reports_given, step, words) in [
            (with(replica(false, &[1, 2, 3], ""), None), MoveStep::Copy, "no leader with a quorum"),
            (with(old.clone(), None), MoveStep::Copy, "node 4 has not started its replica"),
            (with(behind, Some(fetches.clone())), MoveStep::Copy, "node 4 is fetching the log"),
            (with(old.clone(), Some(fetches)), MoveStep::Copy, "node 4 has fetched 3 of 9 audit records"),
            (with(old, Some(replica(false, &[], ""))), MoveStep::Vote, "changing the set of voting replicas"),
            (with(joint, Some(replica(false, &[], ""))), MoveStep::Vote, "changing the set of voting replicas"),
            (with(replica(true, &[1, 2, 4], ""), None), MoveStep::Confirm, "confirm the new set"),
        ] {
            let view = reports_given.open_move(&moving, &all);
            assert!(view.step == step && view.waiting_for.contains(words), "{view:?} instead of {words}");
        }
        let without_four = (1..=3).map(NodeId).collect();
        assert_eq!(reports(vec![]).open_move(&moving, &without_four).waiting_for, "node 4 cannot be reached");
        let view = reports(vec![]).open_move(&placement(&[1, 2, 4], &[3], true), &all);
        assert_eq!((view.step, view.from), (MoveStep::Delete, vec![NodeId(3)]));
    }

    /// Moving a replica away from a dead node may never finish, because the old replica cannot be
    /// deleted. A partition split must still be listed as queued during such a move.
    #[test]
    fn a_partition_stays_queued_until_it_has_its_slots_even_while_it_is_moving() {
        let nodes = [1, 2, 3].map(|node| RingNode::in_region(NodeId(node), "a"));
        let first = Topology::initial(&nodes, 3).with_homes(&[HomeSpec::of_region("a")], Some(2), BTreeMap::new());
        let mut now = first.expect("a valid home");
        now.homes[0].grows = true;
        let all: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
        let group = now.next_group;
        let at_rest = now.clone().at_rest(&all, &BTreeSet::new());
        let waits =
            |now: &Topology| queued_splits(now, &at_rest).into_iter().map(|one| one.waiting_for).collect::<Vec<_>>();
        assert_eq!(waits(&now), ["queued to be added to home a"]);
        now.groups.push(Placement { group, ..placement(&[1, 2, 3], &[4], true) });
        assert_eq!(waits(&now), ["queued to take over agents from other partitions"]);
        assert!(waits(&at_rest).is_empty());
    }

    #[test]
    fn a_node_can_be_taken_out_only_if_the_other_voters_are_working() {
        let voter = |node, waits| (node, replica(node == 1, &[1, 2, 3], waits));
        let moving = placement(&[1, 2, 4], &[3], false);
        let spared = |reports_given, node| reports(reports_given).check_quorum_without(&moving, NodeId(node), &[]);
        assert_eq!(spared(vec![voter(1, ""), voter(3, "")], 2), Ok(()));
        assert_eq!(spared(vec![voter(1, "")], 4), Ok(()), "it has no vote yet");
        assert!(spared(vec![voter(1, ""), voter(4, "")], 2).expect_err("3 votes").ends_with("node 3 is unreachable"));
        assert!(spared(vec![voter(1, ""), voter(3, "is starting")], 2).expect_err("empty").ends_with("is starting"));
        assert!(spared(vec![], 2).is_err());
        let second = reports(vec![voter(1, ""), voter(3, "")]).check_quorum_without(&moving, NodeId(2), &[NodeId(3)]);
        let leader = (1, ReplicaV1 { behind: vec![(NodeId(3), 149)], ..replica(true, &[1, 2, 3], "") });
        assert!(spared(vec![leader, voter(3, "")], 2).expect_err("it is stuck").ends_with("149 entries behind"));
        assert!(second.expect_err("3 still votes").ends_with("node 3 is drained"));
    }

    #[test]
    fn a_moving_group_keeps_its_quorum_only_if_a_majority_of_its_actual_voters_responds() {
        let keeps = |replicas| reports(replicas).keeps_quorum(GROUP, NodeId(3));
        let voter = |node| (node, replica(false, &[1, 2, 3], ""));
        let learner = |node| (node, replica(false, &[], "is starting"));
        let joint = |node| (node, ReplicaV1 { is_joint: true, ..replica(false, &[1, 2, 3, 4, 5], "") });
        assert!(keeps(vec![voter(1), voter(2), learner(4)]), "an election is in progress");
        assert!(!keeps(vec![voter(1), voter(3), learner(4), learner(5)]));
        assert!(!keeps(vec![joint(1), joint(4), joint(5)]), "the old voters 1, 2 and 3 have no quorum");
    }

    #[test]
    fn the_only_node_that_reaches_both_ends_of_a_broken_link_cannot_be_taken_out() {
        let voter = |node| (node, replica(node == 1, &[1, 2, 3], ""));
        let cut_off = ReplicaV1 { broken_links: vec![NodeId(2)], ..replica(false, &[1, 2, 3], "") };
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
        let back = |(node, leader): &(NodeId, ReplicaV1)| back(&moving, Some((*node, leader)));
        assert_eq!(back(&voting(&[1, 2, 3])), Ok([2, 1, 3].map(NodeId).to_vec()), "the preferred leader stays first");
        assert!(back(&voting(&[1, 2, 4])).expect_err("too late").contains("already changed its voting replicas"));
        assert!(super::back(&placement(&[1, 2, 4], &[3], true), None).expect_err("at rest").contains("not moving"));
    }
}
