//! Decides which node should lead each Raft group, and transfers leadership to it.
//!
//! Raft replaces a leader only when its heartbeats stop. A leader with a stalled disk, a wrong clock
//! or a wrong address still sends heartbeats, so it must step down by itself.
//!
//! One predicate, [`unfit_reason`], rates both the leader and its possible successors from the
//! health that each node reports about itself. A leader steps down only for a strictly healthier
//! node, and leadership returns to the preferred node only if that node is healthy. Leadership
//! therefore never moves back and forth during a fault, and stays where it is if a fault affects
//! all nodes.
//!
//! A transfer starts an election. If a leader can still commit entries, this module therefore transfers
//! leadership only if that election [can succeed](can_elect).

use std::time::Duration;

use nethical_protocol::ids::{NodeId, ReplicaId};
use nethical_protocol::sometimes;
use nethical_protocol::status::NodeFault;
use nethical_protocol::topology::{MemberState, Topology};
use nethical_raft::group::{Group, Progress};

use crate::operations::membership::Membership;
use crate::runtime::peers::NodeHealthV1;

/// Minimum time that a node leads a group before it transfers leadership to the preferred node.
const TRANSFER_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of entries by which the target of a leadership transfer may lag. The lag is
/// measured against the leader's log as of the previous maintenance round.
const SUCCESSOR_LAG_ENTRIES_MAX: u64 = 64;
/// How long a healthier successor must have been available before a leader with a minor problem
/// steps down. An outage of the control group or slow shared storage affects all nodes, and must not
/// cause transfers. The leader may detect it one fetch interval before a successor does, and learns
/// the successor's health one probe interval later. The grace period exceeds the sum of the two.
const MINOR_PROBLEM_GRACE: Duration = Duration::from_millis(2_500);

/// The reason why a node should not lead a group, in ascending order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UnfitReason {
    /// A successor's link to one of the group's replicas is flapping, and the leader's is not. A lossy
    /// link counts as broken only intermittently, and leadership must not return to its node in between.
    FlappingLink,
    /// The node cannot replicate to one of the group's running replicas.
    BrokenLink,
    /// The node can replicate entries, but its syncs delay every decision that needs its replica.
    SlowDisk,
    /// The node will stop deciding at the revocation bound.
    NoControlContact,
    /// The node is healthy enough to serve requests, but has been asked to stop.
    Stopping,
    /// The leader can commit entries, but no other node can send it requests or ask for its vote.
    InboundBlocked,
    /// The node cannot append or timestamp entries.
    Host(NodeFault),
    /// The leader gets no responses from a quorum, or the successor does not respond to the leader.
    Unreachable,
}

impl UnfitReason {
    /// Returns `true` if a node with this problem can still serve the other nodes.
    fn is_minor(self) -> bool {
        matches!(self, Self::FlappingLink | Self::BrokenLink | Self::SlowDisk | Self::NoControlContact | Self::Stopping)
    }
}

/// Returns the most severe reason why a node should not lead a group, or `None` if it is fit to
/// lead. `health` is `None` for an unreachable node, `leader` is the health of the current leader,
/// and `hosts_replica` identifies the group's nodes.
fn unfit_reason(
    health: Option<&NodeHealthV1>,
    leader: &NodeHealthV1,
    hosts_replica: impl Fn(NodeId) -> bool,
) -> Option<UnfitReason> {
    let Some(health) = health else { return Some(UnfitReason::Unreachable) };
    let control = health.is_missing_control_contact.then_some(UnfitReason::NoControlContact);
    let link = health.broken_links.iter().any(|node| hosts_replica(*node)).then_some(UnfitReason::BrokenLink);
    let is_less_stable = |node: &NodeId| hosts_replica(*node) && !leader.flapping_links.contains(node);
    let flapping = health.flapping_links.iter().any(is_less_stable).then_some(UnfitReason::FlappingLink);
    let host = health.fault().map(|fault| match fault {
        NodeFault::DiskSlow => UnfitReason::SlowDisk,
        fault => UnfitReason::Host(fault),
    });
    let stopping = health.is_stopping.then_some(UnfitReason::Stopping);
    host.max(stopping).max(control).max(link).max(flapping)
}

/// A voter on another node that could take over leadership.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    replica: ReplicaId,
    unfit: Option<UnfitReason>,
    /// Whether the node is running and its disk is not stalled.
    can_vote: bool,
    /// The highest index that the replica has acknowledged.
    matched: u64,
    /// Whether the replica's log is recent enough for a quick transfer.
    is_caught_up: bool,
    /// Whether the node is neither draining nor leaving.
    is_up: bool,
    /// Whether the node is in the region from which the partition should be led.
    is_in_home_region: bool,
}

/// Returns `true` if a majority of the voters can vote. Otherwise an election would leave the group
/// without a leader.
fn can_elect(leader_can_vote: bool, candidates: &[Candidate]) -> bool {
    let votes = usize::from(leader_can_vote) + candidates.iter().filter(|candidate| candidate.can_vote).count();
    2 * votes > candidates.len() + 1
}

/// Chooses the successor of an unfit leader, or returns `None` if the leader should stay.
///
/// A leader without a quorum steps down for any voter. It cannot commit anything, but its heartbeats
/// may still reach the followers and prevent an election. The transfer stops the heartbeats, so
/// either the successor receives the transfer request or an election starts.
fn choose_successor(leader_reason: UnfitReason, candidates: &[Candidate]) -> Option<ReplicaId> {
    let is_blocked = leader_reason == UnfitReason::InboundBlocked;
    let can_commit = leader_reason.is_minor() || is_blocked;
    if can_commit && !can_elect(!is_blocked, candidates) {
        return None;
    }

    let is_eligible = |candidate: &Candidate| {
        let is_healthier = candidate.unfit.is_none_or(|unfit| unfit.is_minor() && unfit < leader_reason);
        // A minor problem does not justify the pause while a lagging successor catches up.
        let is_recent_enough = candidate.is_caught_up || !leader_reason.is_minor();
        leader_reason == UnfitReason::Unreachable || (is_healthier && is_recent_enough)
    };
    let rank = |candidate: &Candidate| {
        let Candidate { unfit, is_caught_up, is_up, is_in_home_region, matched, .. } = *candidate;
        (is_caught_up, std::cmp::Reverse(unfit), is_up, is_in_home_region, matched)
    };
    candidates.iter().copied().filter(is_eligible).max_by_key(rank).map(|candidate| candidate.replica)
}

/// The leadership state of one group that is kept from one maintenance round to the next.
#[derive(Default, Clone, Copy)]
pub(super) struct LeadershipRound {
    leads_since: Option<Duration>,
    /// Since when this leader has been unfit while a successor was available.
    replaceable_since: Option<Duration>,
    /// The term in which this node last logged that it is stepping down.
    logged_term: Option<u64>,
    /// Last index of the log in the previous round.
    last_index: u64,
}

impl LeadershipRound {
    /// Transfers leadership if this node leads `group`, and is unfit or is not the preferred leader.
    /// `has_transferred` limits a node to one transfer to a preferred leader per round.
    pub(super) async fn run(
        &mut self,
        membership: &Membership,
        group: &Group,
        progress: &Progress,
        has_transferred: &mut bool,
    ) {
        let now = membership.env.clock.now();
        let index_min = self.successor_index_min(group.log().last_index());
        if !group.leadership().borrow().is_leader {
            self.leads_since = None;
            self.replaceable_since = None;
            return;
        }
        let leads_since = *self.leads_since.get_or_insert(now);

        let mut local_health = membership.local_health();
        local_health.is_clock_skewed |=
            membership.clock_monitor.check_skew(&*membership.env.clock, &progress.voters).is_err();
        // A leader without a quorum is rated as unreachable.
        let health = membership.replicas.has_quorum(group).then_some(&local_health);
        let inbound = membership.check_inbound().is_err().then_some(UnfitReason::InboundBlocked);
        if let Some(unfit) = unfit_reason(health, &local_health, |node| hosts_replica(progress, node)).max(inbound) {
            let candidates = candidates(membership, group, progress, index_min);
            let successor = choose_successor(unfit, &candidates);
            if let Some(successor) = self.after_grace(unfit, successor, now) {
                if unfit == UnfitReason::Stopping {
                    tracing::info!(partition = %group.id(), %successor, "transferring leadership before stopping");
                } else if self.should_log(progress.term) {
                    tracing::warn!(partition = %group.id(), reason = ?unfit, %successor, "this node is unfit to \
                        lead; transferring leadership");
                }
                step_down(membership, group, unfit, successor).await;
            }
            return;
        }
        self.replaceable_since = None;

        if *has_transferred || now.saturating_sub(leads_since) < TRANSFER_AFTER {
            return;
        }
        if let Some(successor) = preferred_successor(membership, group, progress, index_min) {
            sometimes!(true, "leadership was transferred");
            tracing::info!(partition = %group.id(), %successor, "transferring leadership to the preferred node");
            group.transfer_leadership(successor).await;
            *has_transferred = true;
            self.leads_since = Some(now);
        }
    }

    /// Returns `successor` once it is time to step down, which for a minor problem is after
    /// [`MINOR_PROBLEM_GRACE`].
    fn after_grace(&mut self, unfit: UnfitReason, successor: Option<ReplicaId>, now: Duration) -> Option<ReplicaId> {
        if successor.is_none() {
            self.replaceable_since = None;
            return None;
        }
        let waited = now.saturating_sub(*self.replaceable_since.get_or_insert(now));
        let may_pass_by_itself = unfit.is_minor() && unfit != UnfitReason::Stopping;
        if may_pass_by_itself && waited < MINOR_PROBLEM_GRACE {
            return None;
        }
        successor
    }

    /// Returns `true` once per term. A replica on a hung disk cannot save its successor's vote, so it
    /// remains the leader in its own view and steps down again in every round.
    fn should_log(&mut self, term: u64) -> bool {
        self.logged_term.replace(term) != Some(term)
    }

    /// Records `last_index` for the next round. Returns the log index that a replica must have
    /// reached before leadership can be transferred to it.
    ///
    /// The result is based on the last index of the previous maintenance round, not the current
    /// one. A replica in a distant region always lags by one round trip, which amounts to hundreds
    /// of entries in a busy group.
    fn successor_index_min(&mut self, last_index: u64) -> u64 {
        std::mem::replace(&mut self.last_index, last_index).saturating_sub(SUCCESSOR_LAG_ENTRIES_MAX)
    }
}

/// Returns `true` if this stopping node leads `group`, and another voter can take over once it has caught up.
pub(super) fn can_hand_over(membership: &Membership, group: &Group) -> bool {
    if !group.leadership().borrow().is_leader {
        return false;
    }
    let candidates = candidates(membership, group, &group.progress(), 0);
    choose_successor(UnfitReason::Stopping, &candidates).is_some()
}

fn hosts_replica(progress: &Progress, node: NodeId) -> bool {
    progress.replicas.values().any(|host| *host == node)
}

fn is_up(topology: &Topology, node: NodeId) -> bool {
    topology.member(node).is_some_and(|member| member.state == MemberState::Up)
}

fn is_in_home_region(topology: &Topology, group: &Group, node: NodeId) -> bool {
    topology.home_of(group.id()).is_some_and(|home| home.spec.region == topology.region(node))
}

/// Rates all voters on other nodes as successors.
fn candidates(membership: &Membership, group: &Group, progress: &Progress, index_min: u64) -> Vec<Candidate> {
    let topology = membership.topology.latest();
    let clock = &*membership.env.clock;
    let local_health = membership.local_health();
    let mut candidates = Vec::new();
    for (&replica, &node) in progress.voters_by_replica.iter().filter(|(_, node)| **node != membership.options.node) {
        let mut health = membership.rpc.peers.lock().health(node, clock.now()).cloned();
        if let Some(health) = &mut health {
            // A node that reaches few peers cannot detect that its own clock is wrong. While no
            // majority of the clocks agrees, no successor is fit, because none can begin a term.
            health.is_clock_skewed |= !membership.clock_monitor.trusts(node, clock, &progress.voters);
        }

        let matched = progress.matched.get(&replica).copied();
        candidates.push(Candidate {
            replica: ReplicaId(replica),
            unfit: unfit_reason(health.as_ref(), &local_health, |other| hosts_replica(progress, other)),
            // A node behind a broken link is running, and a successor may be able to reach it.
            can_vote: health
                .as_ref()
                .map_or(local_health.broken_links.contains(&node), |health| !health.is_disk_stalled),
            matched: matched.unwrap_or(0),
            is_caught_up: matched.is_some_and(|matched| matched >= index_min),
            is_up: is_up(&topology, node),
            is_in_home_region: is_in_home_region(&topology, group, node),
        });
    }
    candidates
}

/// Transfers leadership to `successor`. After a severe problem, this node also stops deciding the
/// partition's actions, without waiting for the election.
async fn step_down(membership: &Membership, group: &Group, reason: UnfitReason, successor: ReplicaId) {
    sometimes!(reason == UnfitReason::Unreachable, "a leader stepped down after losing its quorum");
    sometimes!(reason == UnfitReason::Host(NodeFault::ClockSkew), "a leader stepped down because of clock skew");
    if !group.transfer_leadership(successor).await {
        return;
    }

    // Without a quorum, a working disk or incoming calls, Raft may report this replica as the leader
    // indefinitely. The node would then keep accepting the partition's actions. It would also keep
    // renewing the partition's contact with the control group, so no hold could be acknowledged.
    if let Some(replica) = membership.replicas.partition(group.id()).filter(|_| !reason.is_minor()) {
        replica.resign();
    }
}

/// Returns the voter on the preferred node, if that is another node, is fit to lead, has received
/// the log up to `index_min` and can be elected. The current leader must be fit.
fn preferred_successor(
    membership: &Membership,
    group: &Group,
    progress: &Progress,
    index_min: u64,
) -> Option<ReplicaId> {
    let topology = membership.topology.latest();
    let local_node = membership.options.node;
    let reachable = membership.env.presence.present_nodes();
    let desired = &topology.placement(group.id())?.desired;
    let up_nodes: Vec<NodeId> = desired.iter().copied().filter(|node| is_up(&topology, *node)).collect();
    let is_reachable = |node: NodeId| node == local_node || reachable.contains(&node);
    let preferred = preferred_leader(&up_nodes, is_reachable, |node| is_in_home_region(&topology, group, node))
        .filter(|node| *node != local_node)?;

    let is_preferred = |candidate: &Candidate| progress.voters_by_replica.get(&candidate.replica.0) == Some(&preferred);
    let candidates = candidates(membership, group, progress, index_min);
    let candidate = candidates.iter().copied().find(is_preferred)?;
    (candidate.unfit.is_none() && candidate.is_caught_up && can_elect(true, &candidates)).then_some(candidate.replica)
}

/// Chooses the preferred leader among `up_nodes`, the group's nodes that are in the state `Up`.
///
/// The preferred leader is the first reachable node in the region of the partition's home. If there
/// is none, it is the first node in `up_nodes`, unless that node is unreachable.
fn preferred_leader(
    up_nodes: &[NodeId],
    is_reachable: impl Fn(NodeId) -> bool,
    is_in_home_region: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let in_home_region = up_nodes.iter().copied().find(|node| is_reachable(*node) && is_in_home_region(*node));
    in_home_region.or(up_nodes.first().copied().filter(|node| is_reachable(*node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALLED: UnfitReason = UnfitReason::Host(NodeFault::DiskStalled);
    const FULL: UnfitReason = UnfitReason::Host(NodeFault::DiskFull);
    const SKEWED: UnfitReason = UnfitReason::Host(NodeFault::ClockSkew);

    fn can_vote(unfit: Option<UnfitReason>) -> bool {
        !matches!(unfit, Some(STALLED | UnfitReason::Unreachable))
    }

    fn voter(replica: u64, unfit: Option<UnfitReason>) -> Candidate {
        Candidate {
            replica: ReplicaId(replica),
            unfit,
            can_vote: can_vote(unfit),
            matched: 9,
            is_caught_up: true,
            is_up: true,
            is_in_home_region: true,
        }
    }

    fn chosen(leader: UnfitReason, candidates: &[Candidate]) -> Option<u64> {
        choose_successor(leader, candidates).map(|replica| replica.0)
    }

    #[test]
    fn the_most_severe_problem_that_concerns_the_group_is_reported() {
        let assessed = |health: &NodeHealthV1| unfit_reason(Some(health), health, |node| node.0 <= 3);
        let mut health = NodeHealthV1 { broken_links: vec![NodeId(4)], ..NodeHealthV1::default() };
        assert_eq!(assessed(&health), None, "node 4 has no replica");
        health.broken_links.push(NodeId(3));
        assert_eq!(assessed(&health), Some(UnfitReason::BrokenLink));
        health.is_disk_slow = true;
        assert_eq!(assessed(&health), Some(UnfitReason::SlowDisk));
        health.is_missing_control_contact = true;
        assert_eq!(assessed(&health), Some(UnfitReason::NoControlContact));
        health.is_disk_stalled = true;
        assert_eq!(assessed(&health), Some(STALLED));
        assert_eq!(unfit_reason(None, &health, |_| true), Some(UnfitReason::Unreachable));
    }

    #[test]
    fn leadership_does_not_return_to_a_node_with_a_flapping_link() {
        let stays = |of_successor: u64, of_leader: &[NodeId]| {
            let successor = NodeHealthV1 { flapping_links: vec![NodeId(of_successor)], ..NodeHealthV1::default() };
            let leader = NodeHealthV1 { flapping_links: of_leader.to_vec(), ..NodeHealthV1::default() };
            unfit_reason(Some(&successor), &leader, |node| node.0 <= 3) == Some(UnfitReason::FlappingLink)
        };
        assert!(stays(3, &[]));
        assert!(!stays(3, &[NodeId(3)]), "node 3 itself is flapping");
        assert!(!stays(4, &[]), "node 4 has no replica");

        let flapping = voter(2, Some(UnfitReason::FlappingLink));
        assert_eq!(chosen(UnfitReason::BrokenLink, &[flapping, voter(3, Some(UnfitReason::Unreachable))]), Some(2));
        assert_eq!(chosen(UnfitReason::BrokenLink, &[voter(3, None), flapping]), Some(3));
    }

    #[test]
    fn two_unfit_nodes_never_pass_leadership_back_and_forth() {
        let reasons =
            [UnfitReason::BrokenLink, UnfitReason::NoControlContact, UnfitReason::Stopping, FULL, STALLED, SKEWED];
        for first in reasons {
            assert_eq!(chosen(first, &[voter(2, Some(first)), voter(3, None)]), Some(3));
            for second in reasons {
                let passes = |from, to| chosen(from, &[voter(2, Some(to))]).is_some();
                assert!(!(passes(first, second) && passes(second, first)), "{first:?} and {second:?}");
            }
        }
    }

    #[test]
    fn a_leader_that_can_commit_stays_if_an_election_would_have_no_quorum() {
        let successor = |third| chosen(UnfitReason::SlowDisk, &[voter(2, None), voter(3, third)]);
        assert!(successor(None).is_some());
        assert_eq!(successor(Some(UnfitReason::BrokenLink)), Some(2));
        assert_eq!(successor(Some(UnfitReason::SlowDisk)), Some(2));
        assert_eq!(successor(Some(UnfitReason::Unreachable)), Some(2));

        let minority = [voter(2, None), voter(3, Some(STALLED)), voter(4, Some(UnfitReason::Unreachable))];
        assert_eq!(chosen(UnfitReason::NoControlContact, &minority), None);
        assert_eq!(chosen(STALLED, &minority), Some(2), "a leader that cannot commit has nothing to lose");
    }

    #[test]
    fn a_leader_without_incoming_calls_stays_if_the_election_would_need_its_vote() {
        let successor = |third| chosen(UnfitReason::InboundBlocked, &[voter(2, None), voter(3, third)]);
        assert_eq!(successor(Some(UnfitReason::NoControlContact)), Some(2));
        assert_eq!(successor(Some(UnfitReason::Unreachable)), None);
    }

    #[test]
    fn a_successor_must_be_able_to_commit_unless_the_leader_has_no_quorum() {
        assert_eq!(chosen(SKEWED, &[voter(2, Some(FULL)), voter(3, Some(UnfitReason::Unreachable))]), None);
        assert_eq!(chosen(STALLED, &[voter(2, Some(UnfitReason::NoControlContact))]), Some(2));
        let cut_off = voter(3, Some(UnfitReason::NoControlContact));
        assert_eq!(chosen(UnfitReason::NoControlContact, &[voter(2, Some(UnfitReason::SlowDisk)), cut_off]), Some(2));
        assert_eq!(chosen(UnfitReason::Unreachable, &[voter(2, Some(UnfitReason::Unreachable))]), Some(2));
    }

    #[test]
    fn a_leader_that_can_commit_waits_for_a_caught_up_successor_and_for_the_grace_period() {
        let lagging = [Candidate { is_caught_up: false, ..voter(2, None) }];
        assert_eq!(chosen(UnfitReason::BrokenLink, &lagging), None);
        assert_eq!(chosen(STALLED, &lagging), Some(2));

        let mut round = LeadershipRound::default();
        let mut steps_down = |unfit, has_successor: bool, second| {
            round.after_grace(unfit, has_successor.then_some(ReplicaId(2)), Duration::from_secs(second)).is_some()
        };
        assert!(!steps_down(UnfitReason::NoControlContact, true, 10));
        assert!(!steps_down(UnfitReason::NoControlContact, false, 11));
        assert!(!steps_down(UnfitReason::NoControlContact, true, 12), "the grace period starts again");
        assert!(steps_down(STALLED, true, 12));
        assert!(!steps_down(UnfitReason::NoControlContact, true, 14), "the successor's health may be outdated");
        assert!(steps_down(UnfitReason::NoControlContact, true, 15));
    }

    #[test]
    fn stepping_down_is_logged_once_per_term() {
        let mut round = LeadershipRound::default();
        assert_eq!([3, 3, 3, 5, 5].map(|term| round.should_log(term)), [true, false, false, true, false]);
    }

    #[test]
    fn a_successor_may_lag_by_one_long_round_trip() {
        // At 500 entries per second, 250 entries are appended per round, and 165 during a round
        // trip of 330 ms.
        let mut state = LeadershipRound::default();
        state.successor_index_min(1_000);
        let index_min = state.successor_index_min(1_250);
        assert!(index_min <= 1_250 - 165);
        assert!(index_min > 750, "a replica that is a second behind is still catching up");
    }

    #[test]
    fn another_node_in_the_home_region_leads_if_the_first_is_drained_or_unreachable() {
        let preferred = |up_nodes: &[u64], absent: u64| {
            let up_nodes: Vec<NodeId> = up_nodes.iter().copied().map(NodeId).collect();
            preferred_leader(&up_nodes, |node| node.0 != absent, |node| node.0 != 2).map(|node| node.0)
        };
        assert_eq!(preferred(&[1, 2, 3], 0), Some(1));
        assert_eq!(preferred(&[1, 2, 3], 1), Some(3));
        assert_eq!(preferred(&[2, 3], 0), Some(3), "node 1 is drained, and node 2 is abroad");
        assert_eq!(preferred(&[2, 3], 3), Some(2));
        assert_eq!(preferred(&[1, 2], 1), None);
    }
}
