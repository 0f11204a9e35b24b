//! Rates a set of nodes as the voters of a group, and says how many voters the group should have.
//!
//! Residency is a constraint. Everything else is a preference, in the order of [`PlacementPenalty`].

use super::home::{HomeSpec, SurvivalGoal};
use super::{Member, Topology};
use crate::ids::{GroupId, NodeId};
use crate::probe;

/// Voters of the meta and control groups in a cluster that is large enough. All homes depend on
/// them, so they survive the loss of any two nodes.
const SYSTEM_VOTERS: usize = 5;
/// Round trips count in steps of this many milliseconds, so that load decides between regions that
/// are about equally near.
const DISTANCE_STEP_MS: u32 = 10;
/// Round trip in milliseconds to a region that was never measured.
const UNKNOWN_ROUND_TRIP_MS: u32 = 1_000;

/// Shortcomings of a set of voters, the gravest first. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlacementPenalty {
    /// True if no voter can lead from the home's region.
    lacks_leader: bool,
    /// Pairs of voters in one region. For a home that survives a zone: voters in other regions.
    regions: usize,
    /// Pairs of voters in one zone.
    zones: usize,
    /// Sum of the round trips from the home's region.
    distance: u32,
}

impl PlacementPenalty {
    /// True if these voters survive less than the others, or have no leader at home.
    pub(super) fn is_less_diverse_than(self, other: Self) -> bool {
        Self { distance: 0, ..self } > Self { distance: 0, ..other }
    }
}

impl Topology {
    /// Settings of a home by name. `None` for the meta and control groups, which have no home.
    pub(super) fn spec_of(&self, home: &str) -> Option<&HomeSpec> {
        self.home(home).map(|home| &home.spec)
    }

    /// True if the residency of a home allows a replica on this node.
    pub(super) fn may_hold(&self, home: &str, node: NodeId) -> bool {
        self.spec_of(home).is_none_or(|spec| spec.allows(self.region(node))) || probe::planted("residency-ignored")
    }

    /// Rates nodes as the voters of a group of this home.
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

    /// Round trip between two regions in steps. Another region is never as near as the same one.
    fn distance(&self, from: &str, to: &str) -> u32 {
        if from == to {
            return 0;
        }
        let measured = self.round_trip_ms(from, to).or_else(|| self.round_trip_ms(to, from));
        1 + measured.unwrap_or(UNKNOWN_ROUND_TRIP_MS) / DISTANCE_STEP_MS
    }

    /// Number of voters that a group of this home should have, if there are enough nodes.
    ///
    /// The meta and control groups keep three voters where five would survive less: if one region
    /// or zone would have most of them, although there are three.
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

    /// Number of copies below which a group is under-replicated. A home whose residency leaves it
    /// too few of the nodes lacks none while it has all that it can have.
    pub fn replication_target(&self, group: GroupId) -> usize {
        let replicas = self.replicas as usize;
        let Some(placement) = self.placement(group) else { return replicas };
        let allowed = self.staying().filter(|member| self.may_hold(&placement.home, member.node)).count();
        let is_confined = allowed < replicas.min(self.staying().count());
        placement.wanted.len().max(if is_confined { 1 } else { replicas })
    }

    /// Adds the best candidates one by one, until there are `count` voters or none is left. Of
    /// equally good candidates, the earlier one is taken.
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

    /// Members that should lead the partitions of a home: those in its region, or else all within
    /// its residency. Some of them may be drained or silent.
    pub(super) fn leaders_of(&self, spec: &HomeSpec) -> Vec<NodeId> {
        let is_inhabited = self.staying().any(|member| member.region == spec.region);
        let may_lead =
            |member: &&Member| if is_inhabited { member.region == spec.region } else { spec.allows(&member.region) };
        self.staying().filter(may_lead).map(|member| member.node).collect()
    }
}

/// Number of voters that a group can have on this number of nodes: an odd number, because an even
/// one survives no more failures than the odd one below it.
pub(super) fn voters_max(nodes: usize, wanted: usize) -> usize {
    let most = nodes.min(wanted).max(1);
    if most < wanted && most.is_multiple_of(2) { most - 1 } else { most }
}
