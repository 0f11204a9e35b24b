//! Gauges of quorum, copies, lag and moves. They are set at fixed times, so that alerts fire even
//! if no agent asks for anything.
//!
//! Each node counts what it sees. Copies and lag of a group are counted by its leader only, so that
//! sums over all nodes are right. Every replica counts a missing leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metrics::gauge;

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::status::Level;
use nethical_protocol::topology::{MemberState, Topology};
use nethical_raft::group::{Group, Progress};

use crate::membership::Membership;

/// Groups with a replica on this node that have no leader.
pub const WITHOUT_LEADER: &str = "nethical_partitions_without_leader";
/// Groups led by this node with too few copies on nodes that can be reached.
pub const UNDER_REPLICATED: &str = "nethical_partitions_under_replicated";
/// Entries that the slowest replica lacks, of the groups led by this node.
pub const REPLICA_LAG_ENTRIES: &str = "nethical_replica_lag_entries";
/// Members by state.
pub const MEMBERS: &str = "nethical_members";
/// Groups that are on their way to other nodes.
pub const MOVES_IN_PROGRESS: &str = "nethical_partition_moves_in_progress";
/// Time since this node reached the control group.
pub const CONTROL_LAST_CONTACT_SECONDS: &str = "nethical_control_last_contact_seconds";
/// The degradation level as this node sees it, from 0 to 4.
pub const DEGRADATION_LEVEL: &str = "nethical_degradation_level";

/// Memory between two looks.
#[derive(Debug, Default)]
pub struct Health {
    /// Time of the first look.
    since: Option<Duration>,
    /// Term and last index of each group that this node led at the last look.
    led: BTreeMap<GroupId, (u64, u64)>,
}

impl Health {
    /// Sets all gauges. Call this every few seconds: a replica is behind if it still lacks what its
    /// leader had at the call before.
    pub fn publish(&mut self, membership: &Membership) {
        let topology = membership.topology.now();
        let now = membership.env.clock.now();
        for state in MemberState::ALL {
            let members = topology.members.iter().filter(|member| member.state == state).count();
            gauge!(MEMBERS, "state" => state.as_str()).set(members as f64);
        }
        gauge!(MOVES_IN_PROGRESS).set(topology.changes_in_progress() as f64);
        let silent_for = membership.rules.contact.silent_for(now);
        let silent_for = silent_for.unwrap_or_else(|| now.saturating_sub(*self.since.get_or_insert(now)));
        gauge!(CONTROL_LAST_CONTACT_SECONDS).set(silent_for.as_secs_f64());
        self.publish_groups(membership, &topology);
    }

    fn publish_groups(&mut self, membership: &Membership, topology: &Topology) {
        let present: BTreeSet<NodeId> = membership.env.directory.present().into_iter().collect();
        let replicas = membership.replicas.replicas();
        let mut led = BTreeMap::new();
        let mut headless = 0;
        let mut thin = 0;
        let mut behind = 0;
        for group in &replicas {
            headless += u32::from(is_leaderless(membership, group, &present));
            if !membership.replicas.has_quorum(group) {
                continue;
            }
            let progress = group.progress();
            let copies = topology.replication_target(group.id());
            thin += u32::from(progress.voters.iter().filter(|node| present.contains(node)).count() < copies);
            let before = self.led.get(&group.id()).filter(|(term, _)| *term == progress.term);
            behind = behind.max(before.map_or(0, |(_, last)| lag(&progress, *last, membership.options.node, &present)));
            led.insert(group.id(), (progress.term, group.log().last_index()));
        }
        self.led = led;
        let is_missing = topology.active().any(|member| !present.contains(&member.node));
        let level = match () {
            () if topology.homes.is_empty() => Level::L4,
            () if membership.rules.check_caught_up().is_err() => Level::L3,
            () if is_missing || headless + thin > 0 || !membership.is_ready() => Level::L2,
            () if !membership.outages().is_empty() => Level::L1,
            () => Level::L0,
        };
        gauge!(DEGRADATION_LEVEL).set(level as u8);
        gauge!(WITHOUT_LEADER).set(f64::from(headless));
        gauge!(UNDER_REPLICATED).set(f64::from(thin));
        gauge!(REPLICA_LAG_ENTRIES).set(behind as f64);
    }
}

/// True if this node's replica of a group knows no leader, or leads and may not decide. Replicas
/// that the group has left behind do not count.
fn is_leaderless(membership: &Membership, group: &Group, present: &BTreeSet<NodeId>) -> bool {
    let is_wanted = membership.topology.placed(group.id()).contains(&membership.options.node);
    let leadership = *group.leadership().borrow();
    let has_no_term =
        || membership.replicas.partition(group.id()).is_some_and(|replica| replica.leader_state().is_none());
    // Without a majority there is no election, and a replica goes on following a dead leader.
    let is_gone = |leader: NodeId| leader != membership.options.node && !present.contains(&leader);
    is_wanted
        && (leadership.leader.is_none_or(is_gone)
            || (leadership.here && (!membership.replicas.has_quorum(group) || has_no_term())))
}

/// Entries up to `last` that the slowest voter on another node lacks. Nodes that cannot be reached
/// do not count, since their copies are missing altogether.
fn lag(progress: &Progress, last: u64, own: NodeId, present: &BTreeSet<NodeId>) -> u64 {
    let others = progress.voting.iter().filter(|(_, node)| **node != own && present.contains(node));
    let matched = others.map(|(replica, _)| progress.matched.get(replica).copied().unwrap_or(0));
    matched.min().map_or(0, |slowest| last.saturating_sub(slowest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_voter_that_can_be_reached_says_how_far_behind_a_group_is() {
        let voting = BTreeMap::from([(11, NodeId(1)), (12, NodeId(2)), (13, NodeId(3))]);
        let matched = BTreeMap::from([(11, 100), (12, 90), (13, 20)]);
        let progress = Progress { voting, matched, ..Progress::default() };
        let behind = |last, present: &[u64]| {
            lag(&progress, last, NodeId(1), &present.iter().map(|node| NodeId(*node)).collect())
        };
        assert_eq!(behind(100, &[1, 2, 3]), 80);
        assert_eq!(behind(100, &[1, 2]), 10, "node 3 is away");
        assert_eq!(behind(85, &[1, 2]), 0, "it has everything of the last look");
        assert_eq!(behind(100, &[1]), 0);
    }
}
