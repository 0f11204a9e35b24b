//! Scores candidate sets of Raft voters by their latency and by how widely they are spread across
//! regions and zones (their *diversity*). This module also determines how many voters a Raft group
//! should have.
//!
//! A home's *residency*, the regions that its data must stay in, is a hard constraint. All other
//! criteria are preferences, ranked in the order of the fields of [`PlacementPenalty`].

use std::collections::BTreeSet;

use super::home::{FAILURE_DOMAINS_MIN, HomeSpec, SurvivalGoal};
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
    /// True if a majority of the voters is in a region that the group's agents would otherwise not
    /// depend on, which is neither the home's region nor the control group's.
    adds_dependency: bool,
    /// True if a control group that is confined to one region has a majority of its voters in one zone.
    needs_one_zone: bool,
    /// Number of voters of such a control group that are outside its region.
    remote_votes: usize,
    /// Number of pairs of voters that share a region. If the survival goal is `zone`, this is
    /// instead the number of voters outside the home's region. It is 0 for a confined control group.
    regions: usize,
    /// Number of pairs of voters that share a zone.
    zones: usize,
    /// Sum of the round-trip times from the home's region to each voter, in units of
    /// `DISTANCE_STEP_MS`.
    distance: u32,
}

impl PlacementPenalty {
    /// Returns `true` if the voters tolerate fewer failures than those of `other`, or if none of them
    /// is in the home's region. The other criteria must not prevent an administrator from moving a
    /// cluster to another region.
    pub(super) fn is_less_diverse_than(self, other: Self) -> bool {
        let diversity = |score: Self| (score.lacks_leader, score.needs_one_zone, score.regions, score.zones);
        diversity(self) > diversity(other)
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
        let confined_to = self.control_region().filter(|_| home.is_empty());
        let adds_dependency = majority_of(&members, region_of).is_some_and(|needed| {
            let is_foreign = spec.is_none_or(|spec| spec.region != needed);
            is_foreign && self.control_region().is_some_and(|region| region != needed)
        });
        PlacementPenalty {
            lacks_leader: abroad == members.len(),
            adds_dependency,
            needs_one_zone: confined_to.is_some() && majority_of(&members, zone_of).is_some(),
            remote_votes: members.iter().filter(|one| confined_to.is_some_and(|region| one.region != region)).count(),
            regions: match spec.and_then(|spec| spec.survive) {
                _ if confined_to.is_some() => 0,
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

    /// Returns the region to which the control group is confined, or `None` if the cluster has enough
    /// regions to survive the loss of any one.
    ///
    /// With two regions, one of them must have a majority of the voters. Moving votes to the other
    /// region would only make every home depend on it, so the group stays where it is. A new cluster
    /// starts in the region with the most zones and nodes.
    fn control_region(&self) -> Option<&str> {
        let mut regions = Vec::new();
        for member in self.staying() {
            if !regions.contains(&region_of(member)) {
                regions.push(region_of(member));
            }
            if regions.len() >= FAILURE_DOMAINS_MIN || probe::planted("control-votes-spread-over-two-regions") {
                return None;
            }
        }

        let voters = self.placement(GroupId::CONTROL).into_iter().flat_map(|placement| &placement.wanted);
        let voters: Vec<&Member> = voters.filter_map(|node| self.member(*node)).collect();
        let size = |region: &&str| {
            let zones: Vec<&str> = self.staying().filter(|one| one.region == *region).map(|one| &*one.zone).collect();
            (zones.iter().collect::<BTreeSet<_>>().len(), zones.len())
        };
        majority_of(&voters, region_of).or_else(|| regions.into_iter().rev().max_by_key(size))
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
    /// quorum if the largest region failed. A control group that is confined to one region grows only
    /// if that region has five nodes.
    pub(super) fn voters_wanted(&self, home: &str) -> usize {
        let replicas = self.replicas as usize;
        if !home.is_empty() || !(3..SYSTEM_VOTERS).contains(&replicas) {
            return replicas;
        }
        let region = self.control_region();
        let all: Vec<NodeId> = self.staying().map(|member| member.node).collect();
        let is_near = |node: &NodeId| region.is_none_or(|region| self.region(*node) == region);
        let near: Vec<NodeId> = all.iter().copied().filter(is_near).collect();
        if near.len() < SYSTEM_VOTERS {
            return replicas;
        }

        let survived = |candidates: &[NodeId], count: usize| {
            let mut voters = Vec::new();
            self.add_voters("", &mut voters, candidates, count);
            let members: Vec<&Member> = voters.iter().filter_map(|node| self.member(*node)).collect();
            (majority_of(&members, region_of).is_none(), majority_of(&members, zone_of).is_none())
        };
        if survived(&near, SYSTEM_VOTERS) < survived(&all, replicas) { replicas } else { SYSTEM_VOTERS }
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

fn region_of(member: &Member) -> &str {
    &member.region
}

fn zone_of(member: &Member) -> (&str, &str) {
    (&member.region, &member.zone)
}

/// Returns the failure domain that contains more than half of `members`, if there is one.
fn majority_of<'a, D: PartialEq>(members: &[&'a Member], domain_of: impl Fn(&'a Member) -> D) -> Option<D> {
    let domains = || members.iter().map(|member| domain_of(member));
    domains().find(|domain| domains().filter(|other| other == domain).count() * 2 > members.len())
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
