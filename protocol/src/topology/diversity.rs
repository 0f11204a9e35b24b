//! Scores candidate sets of Raft voters by their latency and by how widely they are spread across
//! regions and zones (their *diversity*). This module also determines how many voters a Raft group
//! should have.
//!
//! A home's *residency*, the regions that its data must stay in, is a hard constraint. All other
//! criteria are preferences, ranked in the order of the fields of [`PlacementPenalty`].

use super::home::{HomeSpec, SurvivalGoal};
use super::{Member, Topology};
use crate::ids::{GroupId, NodeId};
use crate::probe;

/// Number of voters in the control group, if the cluster is large enough. Every home depends on this
/// group, so it should survive the loss of any two nodes.
const SYSTEM_VOTERS: usize = 5;
/// Granularity of round-trip times, in milliseconds. Regions at a similar distance compare as
/// equal, so that node load breaks the tie.
const DISTANCE_STEP_MS: u32 = 10;
/// The round-trip time that is assumed when there is no measurement, in milliseconds.
const UNKNOWN_ROUND_TRIP_MS: u32 = 1_000;

/// The score of a set of voters, where lower is better. The fields are compared in order, starting
/// with the most important.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlacementPenalty {
    /// True if no voter is in the home's region, so that the leader cannot be there.
    lacks_leader: bool,
    /// Number of pairs of voters that share a region. If the survival goal is `zone`, this is
    /// instead the number of voters outside the home's region.
    regions: usize,
    /// Number of pairs of voters that share a zone.
    zones: usize,
    /// Sum of the round-trip times from the home's region to each voter, in units of
    /// `DISTANCE_STEP_MS`.
    distance: u32,
}

impl PlacementPenalty {
    /// Returns `true` if this score is worse than `other`, ignoring distance. A worse score means
    /// that the voters tolerate fewer failures, or that none of them is in the home's region.
    pub(super) fn is_less_diverse_than(self, other: Self) -> bool {
        Self { distance: 0, ..self } > Self { distance: 0, ..other }
    }
}

impl Topology {
    /// Returns the settings of the named home, or `None` for the control group, which
    /// has no home.
    pub(super) fn spec_of(&self, home: &str) -> Option<&HomeSpec> {
        self.home(home).map(|home| &home.spec)
    }

    /// Returns `true` if the home's residency allows a replica on `node`.
    pub(super) fn may_hold(&self, home: &str, node: NodeId) -> bool {
        self.spec_of(home).is_none_or(|spec| spec.allows(self.region(node))) || probe::planted("residency-ignored")
    }

    /// Scores `nodes` as the voters of a Raft group in `home`.
    pub(super) fn penalty(&self, home: &str, nodes: &[NodeId]) -> PlacementPenalty {
        let members: Vec<&Member> = nodes.iter().filter_map(|node| self.member(*node)).collect();
        let pairs = |are_together: fn(&Member, &Member) -> bool| {
            let earlier = |at: usize| members[..at].iter().filter(|other| are_together(members[at], other)).count();
            (0..members.len()).map(earlier).sum()
        };
        let spec = self.spec_of(home);
        let abroad = members.iter().filter(|member| spec.is_some_and(|spec| member.region != spec.region)).count();
        let distance = |member: &&Member| spec.map_or(0, |spec| self.distance(&spec.region, &member.region));
        PlacementPenalty {
            lacks_leader: abroad == members.len(),
            regions: match spec.and_then(|spec| spec.survive) {
                Some(SurvivalGoal::Zone) => abroad,
                _ => pairs(|one, other| one.region == other.region),
            },
            zones: match probe::planted("zones-ignored") {
                true => 0,
                false => pairs(|one, other| one.region == other.region && one.zone == other.zone),
            },
            distance: members.iter().map(distance).sum(),
        }
    }

    /// Returns the round-trip time between two regions, in units of `DISTANCE_STEP_MS`. The result
    /// is 0 only within the same region.
    fn distance(&self, from: &str, to: &str) -> u32 {
        if from == to {
            return 0;
        }
        let measured = self.round_trip_ms(from, to).or_else(|| self.round_trip_ms(to, from));
        1 + measured.unwrap_or(UNKNOWN_ROUND_TRIP_MS) / DISTANCE_STEP_MS
    }

    /// Returns the number of voters that a Raft group in `home` should have, given enough nodes.
    ///
    /// The control group normally grows to five voters, but stays at three if five would
    /// tolerate fewer failures. For example, suppose that three regions have 3, 1 and 1 nodes.
    /// Three voters, one per region, survive the loss of any region. Five voters would lose their
    /// quorum if the largest region failed.
    pub(super) fn voters_wanted(&self, home: &str) -> usize {
        let replicas = self.replicas as usize;
        let all: Vec<NodeId> = self.staying().map(|member| member.node).collect();
        if !home.is_empty() || !(3..SYSTEM_VOTERS).contains(&replicas) || all.len() < SYSTEM_VOTERS {
            return replicas;
        }
        let survived = |count: usize| {
            let mut voters = Vec::new();
            self.add_voters("", &mut voters, &all, count);
            let members: Vec<&Member> = voters.iter().filter_map(|node| self.member(*node)).collect();
            let is_minority = |are_together: fn(&Member, &Member) -> bool| {
                members.iter().all(|one| members.iter().filter(|other| are_together(one, other)).count() * 2 < count)
            };
            (
                is_minority(|one, other| one.region == other.region),
                is_minority(|one, other| one.region == other.region && one.zone == other.zone),
            )
        };
        if survived(SYSTEM_VOTERS) < survived(replicas) { replicas } else { SYSTEM_VOTERS }
    }

    /// Returns the replica count below which a Raft group is reported as under-replicated.
    ///
    /// Data residency may leave a home with too few nodes for full replication. Its Raft groups
    /// then need only as many replicas as the allowed regions can host.
    pub fn replication_target(&self, group: GroupId) -> usize {
        let replicas = self.replicas as usize;
        let Some(placement) = self.placement(group) else { return replicas };
        let allowed = self.staying().filter(|member| self.may_hold(&placement.home, member.node)).count();
        let is_confined = allowed < replicas.min(self.staying().count());
        placement.wanted.len().max(if is_confined { 1 } else { replicas })
    }

    /// Greedily adds the best-scoring candidate to `voters` until there are `count` voters or no
    /// candidates remain. Ties go to the earlier candidate.
    pub(super) fn add_voters(&self, home: &str, voters: &mut Vec<NodeId>, candidates: &[NodeId], count: usize) {
        while voters.len() < count {
            let free = candidates.iter().filter(|node| !voters.contains(node) && self.may_hold(home, **node));
            let Some(best) = free.min_by_key(|node| self.penalty(home, &[voters.as_slice(), &[**node]].concat()))
            else {
                return;
            };
            voters.push(*best);
        }
    }

    /// Returns the members that should lead a home's partitions, which are the members in the
    /// home's region. If that region has no members, returns the members in all regions that may
    /// store the home's data. The result may include drained or unreachable members.
    pub(super) fn leaders_of(&self, spec: &HomeSpec) -> Vec<NodeId> {
        let is_inhabited = self.staying().any(|member| member.region == spec.region);
        let may_lead =
            |member: &&Member| if is_inhabited { member.region == spec.region } else { spec.allows(&member.region) };
        self.staying().filter(may_lead).map(|member| member.node).collect()
    }
}

/// Returns the number of voters that a Raft group can have on `nodes` nodes, up to `wanted`.
///
/// If there are too few nodes, the result is rounded down to an odd number, because an even number
/// of voters adds no fault tolerance. For example, four voters tolerate only one failure, as three
/// do.
pub(super) fn voters_max(nodes: usize, wanted: usize) -> usize {
    let most = nodes.min(wanted).max(1);
    if most < wanted && most.is_multiple_of(2) { most - 1 } else { most }
}
