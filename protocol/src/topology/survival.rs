//! Says which failures a cluster or a home survives. A pure function of the topology.
//!
//! Agents get verdicts while their partition and the control group each have a quorum, and while a
//! majority of all members compare their clocks (ARCHITECTURE 9).

use std::collections::BTreeSet;

use super::{Member, Placement, Topology};
use crate::ids::{GroupId, NodeId};

/// Maximum number of failures that a sentence names.
const NAMED_MAX: usize = 4;

/// Failures that stop agents. Each list is empty if any one failure of its kind is survived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survival {
    /// Regions whose loss stops agents.
    pub regions: Vec<String>,
    /// Zones whose loss stops agents. `None` if a voter's zone is unknown.
    pub zones: Option<Vec<String>>,
    /// Nodes whose loss stops agents.
    pub nodes: Vec<NodeId>,
}

impl Topology {
    /// Failures that stop agents of a home, or of any home. Silent members count as lost already.
    pub fn survival(&self, home: Option<&str>) -> Survival {
        let is_needed = |one: &&Placement| match one.group {
            GroupId::META => false,
            GroupId::CONTROL => true,
            _ => one.is_open && home.is_none_or(|home| one.home == home),
        };
        let needed: Vec<&Placement> = self.groups.iter().filter(is_needed).collect();
        let stops = |fails: &dyn Fn(&Member) -> bool| {
            let lost = self.active().filter(|member| member.presumed_dead || fails(member));
            self.stops_without(&needed, &lost.map(|member| member.node).collect())
        };
        let regions: BTreeSet<&String> = self.active().map(|member| &member.region).collect();
        let zones: BTreeSet<(&String, &String)> = self.active().map(|member| (&member.region, &member.zone)).collect();
        let has_zone = |node: &NodeId| self.member(*node).is_some_and(|member| !member.zone.is_empty());
        let knows_zones = needed.iter().flat_map(|one| &one.wanted).all(has_zone);
        let zones = zones.iter().filter(|zone| stops(&|member| (&member.region, &member.zone) == **zone));
        let nodes = self.active().map(|member| member.node);
        Survival {
            regions: regions.into_iter().filter(|region| stops(&|member| member.region == **region)).cloned().collect(),
            zones: knows_zones.then(|| zones.map(|(region, zone)| format!("zone {zone} of {region}")).collect()),
            nodes: nodes.filter(|node| stops(&|member| member.node == *node)).collect(),
        }
    }

    fn stops_without(&self, needed: &[&Placement], lost: &BTreeSet<NodeId>) -> bool {
        let works = |node: &&NodeId| !lost.contains(node) && !self.has_left(**node);
        let members = self.active().count();
        !has_clock_quorum(members - lost.len(), members)
            || needed.iter().any(|one| one.wanted.iter().filter(works).count() * 2 <= one.wanted.len())
    }
}

/// True if enough clocks are known to trust their median: those of a majority of the members. Of
/// two members one is enough, because two clocks cannot outvote each other anyway.
pub fn has_clock_quorum(known: usize, members: usize) -> bool {
    known > members / 2 || (members == 2 && known == 1)
}

/// Writes, for example, "survives any one zone; does not survive eu-west-1".
impl std::fmt::Display for Survival {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.regions.is_empty() {
            return f.write_str("survives any one region");
        }
        let (survived, fatal) = match &self.zones {
            _ if !self.nodes.is_empty() => ("", self.nodes.iter().map(|node| format!("node {node}")).collect()),
            Some(zones) if zones.is_empty() => ("survives any one zone; ", self.regions.clone()),
            Some(zones) => ("survives any one node; ", zones.clone()),
            None => ("survives any one node; ", self.regions.clone()),
        };
        write!(f, "{survived}does not survive {}", fatal[..fatal.len().min(NAMED_MAX)].join(", "))?;
        match fatal.len().saturating_sub(NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
