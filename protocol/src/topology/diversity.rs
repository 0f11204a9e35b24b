//! Scores candidate sets of Raft voters by their latency and by how widely they are spread across
//! regions and zones (their *diversity*). This module also determines how many voters a Raft group
//! should have.
//!
//! A home's residency is a hard constraint. All other criteria are preferences, ranked in the order
//! of the fields of [`PlacementPenalty`].

use std::collections::BTreeSet;

use super::home::{FAILURE_DOMAINS_MIN, HomeSpec, SurvivalGoal};
use super::{Member, Topology};
use crate::ids::{GroupId, NodeId};
use crate::probe;

/// Number of voters in the control group, if the cluster is large enough. Every home depends on this
/// group, so it should survive the loss of any two nodes.
const CONTROL_VOTERS: usize = 5;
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
    is_missing_leader: bool,
    /// True if a majority of the voters is in a region that the group's agents would otherwise not
    /// depend on, which is neither the home's region nor the control group's.
    adds_dependency: bool,
    /// True if a control group that is confined to one region has a majority of its voters in one zone.
    depends_on_one_zone: bool,
    /// Number of voters of such a control group that are outside its region.
    remote_voters: usize,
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
        let diversity = |score: Self| (score.is_missing_leader, score.depends_on_one_zone, score.regions, score.zones);
        diversity(self) > diversity(other)
    }
}

impl Topology {
    /// Returns the settings of the named home, or `None` for the control group, which
    /// has no home.
    pub(super) fn home_spec(&self, home: &str) -> Option<&HomeSpec> {
        self.home(home).map(|home| &home.spec)
    }

    /// Returns `true` if the home's residency allows a replica on `node`.
    pub(super) fn may_store(&self, home: &str, node: NodeId) -> bool {
        self.home_spec(home).is_none_or(|spec| spec.allows(self.region(node))) || probe::planted("residency-ignored")
    }

    /// Scores `nodes` as the voters of a Raft group in `home`.
    ///
    /// The fields of [`PlacementPenalty`] describe the criteria. An empty `home` means the control
    /// group.
    pub(super) fn penalty(&self, home: &str, nodes: &[NodeId]) -> PlacementPenalty {
        let members: Vec<&Member> = nodes.iter().filter_map(|node| self.member(*node)).collect();
        let count_pairs = |share_domain: fn(&Member, &Member) -> bool| {
            let earlier_matches =
                |index: usize| members[..index].iter().filter(|other| share_domain(members[index], other)).count();
            (0..members.len()).map(earlier_matches).sum()
        };

        // The control group has no spec, so the criteria that refer to a home's region are 0 for
        // it.
        let spec = self.home_spec(home);
        let outside_home_region =
            members.iter().filter(|member| spec.is_some_and(|spec| member.region != spec.region)).count();
        let distance = |member: &&Member| spec.map_or(0, |spec| self.distance(&spec.region, &member.region));
        // This is set only if the group is the control group and is confined to one region.
        let confined_to = self.control_region().filter(|_| home.is_empty());
        let adds_dependency = majority_domain(&members, region_of).is_some_and(|majority_region| {
            let is_outside_home = spec.is_none_or(|spec| spec.region != majority_region);
            is_outside_home && self.control_region().is_some_and(|control_region| control_region != majority_region)
        });

        PlacementPenalty {
            is_missing_leader: outside_home_region == members.len(),
            adds_dependency,
            depends_on_one_zone: confined_to.is_some() && majority_domain(&members, zone_of).is_some(),
            remote_voters: members.iter().filter(|one| confined_to.is_some_and(|region| one.region != region)).count(),
            regions: match spec.and_then(|spec| spec.survive) {
                _ if confined_to.is_some() => 0,
                Some(SurvivalGoal::Zone) => outside_home_region,
                _ => count_pairs(|one, other| one.region == other.region),
            },
            zones: if probe::planted("zones-ignored") {
                0
            } else {
                count_pairs(|one, other| one.region == other.region && one.zone == other.zone)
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
        for member in self.staying_members() {
            if !regions.contains(&region_of(member)) {
                regions.push(region_of(member));
            }
            if regions.len() >= FAILURE_DOMAINS_MIN || probe::planted("control-votes-spread-over-two-regions") {
                return None;
            }
        }

        let voters = self.placement(GroupId::CONTROL).into_iter().flat_map(|placement| &placement.desired);
        let voters: Vec<&Member> = voters.filter_map(|node| self.member(*node)).collect();
        let region_size = |region: &&str| {
            let zones: Vec<&str> = self
                .staying_members()
                .filter(|candidate| candidate.region == *region)
                .map(|candidate| &*candidate.zone)
                .collect();
            (zones.iter().collect::<BTreeSet<_>>().len(), zones.len())
        };
        // `max_by_key` returns the last of equal regions, so reversing the order prefers the first.
        majority_domain(&voters, region_of).or_else(|| regions.into_iter().rev().max_by_key(region_size))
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
    pub(super) fn desired_voter_count(&self, home: &str) -> usize {
        let replicas = self.replicas_of(home);
        let is_control_group = home.is_empty();
        let may_grow = is_control_group && (3..CONTROL_VOTERS).contains(&replicas);
        if !may_grow {
            return replicas;
        }

        let region = self.control_region();
        let all: Vec<NodeId> = self.staying_members().map(|member| member.node).collect();
        let is_in_region = |node: &NodeId| region.is_none_or(|region| self.region(*node) == region);
        let regional: Vec<NodeId> = all.iter().copied().filter(is_in_region).collect();
        if regional.len() < CONTROL_VOTERS {
            return replicas;
        }

        let tolerance = |candidates: &[NodeId], count: usize| {
            let mut voters = Vec::new();
            self.add_voters("", &mut voters, candidates, count);
            let members: Vec<&Member> = voters.iter().filter_map(|node| self.member(*node)).collect();
            let survives_region_loss = majority_domain(&members, region_of).is_none();
            let survives_zone_loss = majority_domain(&members, zone_of).is_none();
            (survives_region_loss, survives_zone_loss)
        };
        if tolerance(&regional, CONTROL_VOTERS) < tolerance(&all, replicas) { replicas } else { CONTROL_VOTERS }
    }

    /// Returns the replica count below which a Raft group is reported as under-replicated.
    ///
    /// Data residency may leave a home with too few nodes for full replication. Its Raft groups
    /// then need only as many replicas as the allowed regions can host.
    pub fn replication_target(&self, group: GroupId) -> usize {
        let Some(placement) = self.placement(group) else { return self.replicas as usize };
        let replicas = self.replicas_of(&placement.home);
        let allowed = self.staying_members().filter(|member| self.may_store(&placement.home, member.node)).count();
        let is_confined = allowed < replicas.min(self.staying_members().count());
        placement.desired.len().max(if is_confined { 1 } else { replicas })
    }

    /// Greedily adds the best-scoring candidate to `voters` until there are `count` voters or no
    /// candidates remain. Ties go to the earlier candidate.
    pub(super) fn add_voters(&self, home: &str, voters: &mut Vec<NodeId>, candidates: &[NodeId], count: usize) {
        while voters.len() < count {
            let unused = candidates.iter().filter(|node| !voters.contains(node) && self.may_store(home, **node));
            let Some(best) = unused.min_by_key(|node| self.penalty(home, &[voters.as_slice(), &[**node]].concat()))
            else {
                return;
            };
            voters.push(*best);
        }
    }

    /// Returns the members that should lead a home's partitions, which are the members in the
    /// home's region. If that region has no members, returns the members in all regions that may
    /// store the home's data. The result may include drained or unreachable members.
    pub(super) fn leader_candidates(&self, spec: &HomeSpec) -> Vec<NodeId> {
        let has_members = self.staying_members().any(|member| member.region == spec.region);
        let may_lead =
            |member: &&Member| if has_members { member.region == spec.region } else { spec.allows(&member.region) };
        self.staying_members().filter(may_lead).map(|member| member.node).collect()
    }
}

fn region_of(member: &Member) -> &str {
    &member.region
}

fn zone_of(member: &Member) -> (&str, &str) {
    (&member.region, &member.zone)
}

/// Returns the failure domain that contains more than half of `members`, if there is one.
fn majority_domain<'a, D: PartialEq>(members: &[&'a Member], domain_of: impl Fn(&'a Member) -> D) -> Option<D> {
    let domains = || members.iter().map(|member| domain_of(member));
    domains().find(|domain| domains().filter(|other| other == domain).count() * 2 > members.len())
}

/// Returns the number of voters that a Raft group can have on `node_count` nodes, up to `desired`.
///
/// If there are too few nodes, the result is rounded down to an odd number, because an even number
/// of voters adds no fault tolerance. For example, four voters tolerate only one failure, as three
/// do.
pub(super) fn voters_max(node_count: usize, desired: usize) -> usize {
    let voters = node_count.min(desired).max(1);
    if voters < desired && voters.is_multiple_of(2) { voters - 1 } else { voters }
}
