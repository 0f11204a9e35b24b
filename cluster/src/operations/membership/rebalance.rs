//! Rebalances replicas across nodes while this node leads the control group. On every node, this
//! module also reports the node's addresses and round-trip times to the control group.
//!
//! [`Topology::next_change`] chooses one topology change at a time. Each change is committed in the
//! control group, so a new leader continues where the previous leader stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::control::Author;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::{Change, MemberState, Topology};

use crate::control::state::ControlCommandV1;
use crate::control::state::topology::TopologyChangeV1;
use crate::operations::membership::placements::reachable_nodes;
use crate::operations::membership::{Membership, partition_loss};
use crate::replicas::control_sync::change::{committed_topology, propose_as_leader, submit_change};
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::replicas::leaders::{confirmed_control_leader, local_control_leader};

/// Interval between rebalancing rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which an admitted node is removed if it has not started.
const JOIN_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// Initial time limit for a new partition to form a quorum, which normally takes a few seconds.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(15);

/// Replaces the keys of `since` with `keys`. A key that was not listed before gets the time `now`.
fn track_first_seen<K: Ord + Copy>(since: &mut BTreeMap<K, Duration>, keys: impl Iterator<Item = K>, now: Duration) {
    *since = keys.map(|key| (key, since.get(&key).copied().unwrap_or(now))).collect();
}

/// The nodes that were admitted to the cluster but have not started yet, each with the monotonic time
/// at which this process first saw the admission.
#[derive(Default)]
struct JoiningNodes(BTreeMap<NodeId, Duration>);

impl JoiningNodes {
    /// Updates the set of joining nodes from the topology, and returns one that has timed out.
    fn timed_out(&mut self, topology: &Topology, now: Duration) -> Option<NodeId> {
        let not_started = topology.members.iter().filter(|member| member.state == MemberState::Joining);
        track_first_seen(&mut self.0, not_started.map(|member| member.node), now);
        self.0.iter().find(|(_, since)| **since + JOIN_TIMEOUT <= now).map(|(node, _)| *node)
    }
}

/// Unreachable members, each with the monotonic time at which this process first noticed the
/// outage.
#[derive(Default)]
struct UnreachableMembers(BTreeMap<NodeId, Duration>);

impl UnreachableMembers {
    /// Updates the set of unreachable members, and returns the next change of a member's
    /// `presumed_dead` flag.
    ///
    /// The flag is set once a member has been unreachable for `limit`, and cleared when the member
    /// is reachable again. If `limit` is zero, the flag is never set.
    fn next_change(
        &mut self,
        topology: &Topology,
        reachable: &BTreeSet<NodeId>,
        limit: Duration,
        now: Duration,
    ) -> Option<Change> {
        let absent = topology.active_members().filter(|member| !reachable.contains(&member.node));
        track_first_seen(&mut self.0, absent.map(|member| member.node), now);
        topology.active_members().find_map(|member| {
            let presumed_dead = match self.0.get(&member.node) {
                Some(since) => member.presumed_dead || (!limit.is_zero() && *since + limit <= now),
                None => false,
            };
            (presumed_dead != member.presumed_dead).then_some(Change::PresumedDead { node: member.node, presumed_dead })
        })
    }
}

/// The partitions that were added to the running cluster and have not formed a quorum yet.
///
/// A bootstrap needs every initial member, so it can block indefinitely. For example, a member whose log
/// is damaged cannot tell whether the group has ever run. Such a partition has no agents yet, so it
/// can be abandoned, and the planner then adds another one.
#[derive(Default)]
struct PendingBootstraps {
    /// The monotonic time at which each partition's timeout started. A new control group leader restarts it.
    since: BTreeMap<GroupId, Duration>,
    /// Number of partitions that have timed out. Each one doubles the time limit, up to 16 minutes,
    /// so that a slow bootstrap eventually succeeds.
    timeouts: u32,
}

impl PendingBootstraps {
    /// Updates the set of partitions from the topology, and returns one that has timed out.
    fn timed_out(&mut self, topology: &Topology, now: Duration) -> Option<GroupId> {
        let pending = topology.groups.iter().filter(|placement| !placement.is_open && !placement.is_settled);
        track_first_seen(&mut self.since, pending.map(|placement| placement.group), now);

        let limit = BOOTSTRAP_TIMEOUT * 2_u32.pow(self.timeouts.min(6));
        let (&group, _) = self.since.iter().find(|(_, since)| **since + limit <= now)?;
        self.timeouts = self.timeouts.saturating_add(1);
        Some(group)
    }
}

/// Runs the reporting and rebalancing loop until the node stops.
pub async fn run(membership: Arc<Membership>) {
    let mut joining = JoiningNodes::default();
    let mut unreachable = UnreachableMembers::default();
    let mut bootstraps = PendingBootstraps::default();
    let replace_after = Duration::from_secs(membership.options.replace_after_s);
    let mut last_warning = None;
    // Announce this node's addresses without waiting for the first timer tick, because a new node
    // is not ready until it has announced them.
    timeout(&*membership.env.clock, ROUND_INTERVAL, membership.topology.wait_until_current()).await;
    report_addresses(&membership).await;
    loop {
        membership.env.clock.tick(ROUND_INTERVAL).await;
        report_addresses(&membership).await;
        report_identity(&membership).await;
        let warning = membership.home_warning();
        if warning != last_warning
            && let Some(warning) = &warning
        {
            tracing::warn!("{warning}");
        }
        last_warning = warning;
        report_region(&membership).await;

        let topology = membership.topology.latest();
        let now = membership.env.clock.now();
        let join_timeout =
            joining.timed_out(&topology, now).map(|node| Change::MemberStateChanged { node, state: MemberState::Left });
        if local_control_leader(&membership.replicas).is_none() || membership.topology.bootstrap_record().is_none() {
            // Track unreachable members only while this node leads the control group. A node that
            // is not the leader may itself be isolated, and would then mistake healthy members for
            // unreachable ones.
            unreachable = UnreachableMembers::default();
            bootstraps.since.clear();
            continue;
        }

        // Each round proposes one change. Timeouts and cleanup take precedence over rebalancing.
        let presumed_dead = unreachable.next_change(&topology, &reachable_nodes(&membership), replace_after, now);
        let bootstrap_timeout = || bootstraps.timed_out(&topology, now).map(|group| Change::PartitionDropped { group });
        let mut urgent_change = join_timeout.or(presumed_dead).or_else(bootstrap_timeout);
        if urgent_change.is_none() {
            urgent_change = partition_loss::cleanup_changes(&membership).await.into_iter().next();
        }
        propose_next_change(&membership, urgent_change).await;
    }
}

/// Reports the round-trip times from this node's region to the other regions. If the region has
/// never had a home, this function then creates one. Only the first reachable node of each region
/// does this.
async fn report_region(membership: &Arc<Membership>) {
    let topology = membership.topology.latest();
    let reachable = reachable_nodes(membership);
    let options = &membership.options;
    let mut same_region = topology
        .active_members()
        .filter(|member| member.region == options.region() && reachable.contains(&member.node));
    let should_report = membership.topology.is_current()
        && !topology.homes.is_empty()
        && same_region.next().is_some_and(|first| first.node == options.node);
    if !should_report {
        return;
    }

    let round_trips_ms = membership.round_trips.corrections(&topology, options.node);
    let has_had_home = topology.has_had_home(&options.home.name, options.region());
    let report = if !round_trips_ms.is_empty() {
        Change::RoundTripsMeasured { node: options.node, round_trips_ms }
    } else if !has_had_home {
        Change::HomeCreated(options.home.clone())
    } else {
        return;
    };
    // If the new home would be invalid, it is not created. No error is logged, because
    // `nethical status` already reports regions without a home.
    if topology.check(&report) == Ok(true)
        && let Err(problem) = submit_change(&membership.control, ControlChangeV1::Topology(report)).await
    {
        tracing::debug!(%problem, "failed to report this node's region; retrying");
    }
}

/// Announces this node's addresses to the control group if they differ from the addresses in the
/// topology. For a joining node, the announcement completes the join.
async fn report_addresses(membership: &Arc<Membership>) {
    let topology = membership.topology.latest();
    let options = &membership.options;
    let Some(member) = topology.member(options.node).filter(|_| !topology.homes.is_empty()) else { return };
    let addresses = &options.addresses;
    let is_announced = member.state != MemberState::Joining && member.addresses == *addresses;
    if is_announced || member.state == MemberState::Left {
        return;
    }
    let announced = Change::Announced { node: options.node, addresses: addresses.clone() };
    if let Err(problem) = submit_change(&membership.control, ControlChangeV1::Topology(announced)).await {
        tracing::debug!(%problem, "failed to announce this node's addresses; retrying");
    }
}

/// Has this node's key pinned and its release and revocation bound recorded, unless the topology
/// already contains them.
async fn report_identity(membership: &Arc<Membership>) {
    let options = &membership.options;
    let reports = [
        Change::KeyPinned { node: options.node, key_fingerprint: options.key_fingerprint.clone() },
        Change::ReleaseAnnounced { node: options.node, release: options.release.clone() },
        Change::RevocationBoundAnnounced { node: options.node, extension_s: options.revocation_extension_s },
    ];
    for report in reports {
        if membership.topology.is_current()
            && membership.topology.latest().check(&report) == Ok(true)
            && let Err(problem) = submit_change(&membership.control, ControlChangeV1::Topology(report)).await
        {
            tracing::debug!(%problem, "failed to report this node's key, release or revocation bound; retrying");
        }
    }
}

/// Proposes the next topology change, if there is one. If the caller passes a change in
/// `urgent_change`, that change is proposed instead of a rebalancing step.
async fn propose_next_change(membership: &Arc<Membership>, urgent_change: Option<Change>) {
    let Ok(control) = confirmed_control_leader(&membership.replicas).await else { return };
    let topology = committed_topology(&membership.control, &control);
    let reachable = reachable_nodes(membership);
    let Some(next) =
        urgent_change.or_else(|| topology.next_change(&reachable, &membership.host_status.low_disk_nodes()))
    else {
        return;
    };
    let proposal = TopologyChangeV1 { initial_topology: Some(topology), change: next };
    tracing::info!(change = %proposal.describe(), "proposing a topology change");

    let request = ControlCommandV1::Topology(proposal);
    match propose_as_leader(&membership.control, &control, &Author::cluster(), request).await {
        Ok(_) => sometimes!(true, "a partition was placed on other nodes"),
        Err(problem) => tracing::debug!(%problem, "topology change failed; retrying"),
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::Member;

    use super::*;

    #[test]
    fn a_member_is_presumed_dead_after_a_continuous_outage_until_it_responds() {
        let mut topology = Topology::initial(&[1, 2].map(|node| RingNode::in_region(NodeId(node), "a")), 3);
        let mut unreachable = UnreachableMembers::default();
        let steps = [(0, false), (200, true), (300, false), (599, false), (600, false), (601, false), (602, true)];
        let presumed_dead = steps.map(|(now_s, is_reachable)| {
            let reachable = (1..=1 + u64::from(is_reachable)).map(NodeId).collect();
            let change =
                unreachable.next_change(&topology, &reachable, Duration::from_secs(300), Duration::from_secs(now_s));
            change.iter().for_each(|change| topology.apply(change));
            topology.members[1].presumed_dead
        });
        assert_eq!((presumed_dead, topology.epoch), ([false, false, false, false, true, true, false], 2));
    }

    #[test]
    fn a_new_partition_without_a_quorum_times_out_and_its_successor_gets_twice_as_long() {
        let mut topology = Topology::initial(&[RingNode::in_region(NodeId(1), "a")], 1);
        let mut bootstraps = PendingBootstraps::default();
        for (group, seconds) in [(GroupId(7), [100, 114, 115]), (GroupId(8), [116, 145, 146])] {
            topology.apply(&Change::PartitionAdded { group, home: "a".to_owned(), desired: vec![NodeId(1)] });
            let found = seconds.map(|second| bootstraps.timed_out(&topology, Duration::from_secs(second)));
            assert_eq!(found, [None, None, Some(group)]);
            topology.apply(&Change::PartitionDropped { group });
        }
    }

    #[test]
    fn a_node_that_never_starts_is_removed_after_a_day() {
        let with = |state| {
            let member = Member::new(&RingNode::in_region(NodeId(4), "a"), state);
            Topology { members: vec![member], ..Topology::default() }
        };
        let mut joining = JoiningNodes::default();
        let not_started = with(MemberState::Joining);
        let found = [ROUND_INTERVAL, JOIN_TIMEOUT, ROUND_INTERVAL + JOIN_TIMEOUT]
            .map(|now| joining.timed_out(&not_started, now));
        assert_eq!(found, [None, None, Some(NodeId(4))]);
        assert_eq!(joining.timed_out(&with(MemberState::Up), JOIN_TIMEOUT * 2), None);
    }
}
