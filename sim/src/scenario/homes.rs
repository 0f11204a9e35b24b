//! Scenarios with homes. A *home* is a named set of partitions, and its *residency* is the set of
//! regions in which its data must stay.
//!
//! In these scenarios, zones and regions fail, and unreachable nodes are replaced. Audit records
//! must never leave the residency of their home.

use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};

use super::draft::PlanBuilder;
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::swarm::REGIONS;
use crate::plan::{AdminOpKind, Plan};

const SURVIVED: &str = "an outage was survived";
const REDIRECTED: &str = "a node outside of a home redirected a request";
/// Regions of [`PlanBuilder::five`]. Nodes 1 and 4 are in `US`, and nodes 2 and 5 are in `EU`.
const US: &str = REGIONS[0];
const EU: &str = REGIONS[1];

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Builds a plan in which zone `a` fails. Zone `c` has only one of the five nodes. To put a replica
/// of every partition in each zone, the cluster must give that node more replicas than the others.
/// This tests that distinct zones take priority over an even load.
fn zone_dies(seed: u64) -> Plan {
    let draft = PlanBuilder::of(seed, &[0; 5], 4).homes().fleet(|fleet| {
        fleet.zones = names(&["a", "a", "b", "b", "c"]);
        fleet.homes[0].survive = Some(SurvivalGoal::Zone);
    });
    draft.at(12_000, 12_000, Fault::ZoneLost { region: US.to_owned(), zone: "a".to_owned() }).done()
}

fn region_dies(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).homes().region_latency(165).seconds(46).work(|work| work.clients = 14);
    draft.at(24_000, 16_000, Fault::RegionLost { region: US.to_owned() }).done()
}

/// Builds a plan in which a home is lost with its only region, while it holds the last units of a
/// shared budget.
fn lease_holder_dies(seed: u64) -> Plan {
    let region = REGIONS[2].to_owned();
    let draft = PlanBuilder::five(seed).homes().fleet(|fleet| fleet.homes[2].residency = vec![region.clone()]);
    draft.work(|work| work.fleet = Some((200, 3_600))).at(8_000, 16_000, Fault::RegionLost { region }).done()
}

/// Builds a plan with four regions of one node each, in which node 4 is far from the others. Node 1
/// restarts while congestion makes node 2 appear even farther away than node 4.
fn restarts_in_congestion(seed: u64) -> Plan {
    let draft = PlanBuilder::of(seed, &[0, 1, 2, 3], 4).homes().fleet(|fleet| {
        for (near, latency_ms) in [40, 50, 60].into_iter().enumerate() {
            fleet.latency_ms[near][3] = latency_ms;
            fleet.latency_ms[3][near] = latency_ms;
        }
    });
    let congested = |from, to| Fault::Gray { from: vec![from], to: vec![to], delay_ms: 100 };
    let draft = draft.at(10_000, 16_000, congested(1, 2)).at(10_000, 16_000, congested(2, 1));
    draft.at(11_000, 3_000, Fault::Kill { node: 1 }).done()
}

/// Builds a plan that powers off two nodes that vote in the control group. The nodes are chosen so
/// that no partition has a replica on both.
///
/// The *revocation bound* is how long a partition leader may keep deciding without contact with the
/// control group. The outage is longer than that bound plus the longest allowed wait for a
/// response, so a leader that stops deciding is noticed.
fn two_of_ten_die(seed: u64) -> Plan {
    const HOMES: u32 = 5;
    let draft = PlanBuilder::of(seed, &[0, 1, 2, 3, 4, 0, 1, 2, 3, 4], HOMES).homes().seconds(46);
    let partitions: Vec<Vec<u64>> = (0..HOMES).map(|at| draft.placed(GroupId(GroupId::FIRST_PARTITION + at))).collect();
    let control = draft.placed(GroupId::CONTROL);
    let pairs = control.iter().flat_map(|one| control.iter().map(move |other| vec![*one, *other]));
    let shared = |pair: &Vec<u64>| partitions.iter().filter(|on| pair.iter().all(|node| on.contains(node))).count();
    let nodes = pairs.filter(|pair| pair[0] != pair[1]).min_by_key(shared).unwrap_or_default();
    draft.at(18_000, 22_000, Fault::Power { nodes }).done()
}

/// Builds a plan in which node 3 is unreachable for long enough to be replaced. It is the only node
/// in its region, so it has a replica of the only partition. Even after the replacement, an erasure
/// cannot complete until node 3 has destroyed its copy of the erased agent's encryption key.
fn silent_node(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).seconds(42).fleet(|fleet| {
        fleet.partitions = 1;
        fleet.replace_after_s = Some(1);
    });
    let erase =
        |draft: PlanBuilder, agent: u32| draft.order(19_000 + u64::from(agent) * 700, AdminOpKind::Erase { agent });
    (0..5).fold(draft, erase).at(8_000, 22_000, Fault::Power { nodes: vec![3] }).done()
}

/// Builds a plan in which the single-partition tenant is assigned to a home that is created after
/// bootstrap. A second home is created under load, while one of its nodes loses power.
fn home_is_added(seed: u64) -> Plan {
    let first = HomeSpec { name: "first".to_owned(), residency: names(&[EU, US]), ..HomeSpec::of_region(EU) };
    let second = HomeSpec { name: "second".to_owned(), ..HomeSpec::of_region(US) };
    let draft = PlanBuilder::five(seed).homes().seconds(40).work(|work| work.homes.single = Some(first.name.clone()));
    let draft = draft.order(7_000, AdminOpKind::CreateHome(first)).order(20_000, AdminOpKind::CreateHome(second));
    draft.at(21_000, 1_500, Fault::Power { nodes: vec![1] }).done()
}

/// Builds a plan in which two homes have a residency. One home is restricted to two regions. The
/// other home is restricted to one region, so its partitions have a single voter until another
/// region is added to its residency.
fn records_stay(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).homes().fleet(|fleet| {
        fleet.homes[0].residency = names(&[US, EU]);
        fleet.homes[1].residency = names(&[EU]);
    });
    let tiers = [("warm.after-ms", 3_000), ("warm.every-ms", 500), ("cold.after-ms", 6_000), ("archive.every-ms", 500)];
    let draft = tiers.into_iter().fold(draft, |draft, (name, value)| draft.knob(name, value));
    let widen = AdminOpKind::Widen { home: EU.to_owned(), region: US.to_owned() };
    let draft = draft.order(8_000, AdminOpKind::Read { for_ms: 22_000 }).order(18_000, widen);
    draft.at(10_000, 3_000, Fault::Power { nodes: vec![1] }).done()
}

/// Builds a plan in which a home has one voter at bootstrap, and three voters after a region is
/// added to its residency. The original voter then loses its disk. It restarts with the placement
/// from bootstrap, which still lists it as the only voter.
fn first_voter_is_wiped(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).homes().seconds(40).fleet(|fleet| fleet.homes[1].residency = names(&[EU]));
    let partitions = (0..u32::MAX).map(|at| draft.placed(GroupId(GroupId::FIRST_PARTITION + at)));
    let node = partitions.take_while(|on| !on.is_empty()).find(|on| on.len() == 1).map_or(0, |on| on[0]);
    let widen = AdminOpKind::Widen { home: EU.to_owned(), region: US.to_owned() };
    draft.order(8_000, widen).at(22_000, 1_000, Fault::Wipe { node }).done()
}

/// The scenarios with homes.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "zone-outage",
        what: "A home (a set of partitions) has voters in three zones of one region, and must keep serving its agents \
             when one zone fails.",
        expected: Expected::Good,
        seen: &[SURVIVED],
        bounds: USUAL,
        build: zone_dies,
    },
    Scenario {
        name: "region-outage",
        what: "One of three regions with 330 ms round trips fails, and all homes must keep serving their agents.",
        expected: Expected::Good,
        seen: &[SURVIVED, "leadership was transferred"],
        bounds: LONG,
        build: region_dies,
    },
    Scenario {
        name: "region-outage-strands-a-lease",
        what: "A home fails while it holds the last units of a shared budget, and the other homes must keep deciding.",
        expected: Expected::Good,
        seen: &[SURVIVED, "a budget ran out"],
        bounds: LONG,
        build: lease_holder_dies,
    },
    Scenario {
        name: "two-of-ten-nodes-fail",
        what: "Two voters of the control group fail, and every home that still has a quorum must keep serving its \
               agents.",
        expected: Expected::Good,
        seen: &[SURVIVED],
        bounds: LONG,
        build: two_of_ten_die,
    },
    Scenario {
        name: "unreachable-node-is-replaced",
        what: "An unreachable node's replica is moved to another node, and erasures must wait until the unreachable \
               node returns.",
        expected: Expected::Good,
        seen: &["an unreachable node was replaced", "an erasure waited for a replica", "an erasure completed"],
        bounds: LONG,
        build: silent_node,
    },
    Scenario {
        name: "a-home-is-added",
        what: "A home is created for a tenant in a running cluster, and a second home is created while a node loses \
               power.",
        expected: Expected::Good,
        seen: &["a home was created", REDIRECTED],
        bounds: LONG,
        build: home_is_added,
    },
    Scenario {
        name: "residency-is-enforced",
        what: "Clients send actions and audit queries to all nodes, and no record may reach a node outside its home's \
             permitted regions until that node's region is permitted too.",
        expected: Expected::Good,
        seen: &[REDIRECTED, "a residency was widened", "the voters of a partition were changed"],
        bounds: USUAL,
        build: records_stay,
    },
    Scenario {
        name: "a-restart-during-congestion",
        what: "A node restarts while its link to a nearby region is congested, and no replica may move to a more \
               distant region.",
        expected: Expected::Good,
        seen: &["leadership was transferred"],
        bounds: Bounds { rebalances_max: 0, ..USUAL },
        build: restarts_in_congestion,
    },
    Scenario {
        name: "a-single-voter-is-wiped-later",
        what: "The node that was a partition's only voter at bootstrap loses its disk, and must join the voters that \
               were added later as a new replica.",
        expected: Expected::Good,
        seen: &["a residency was widened", "a lost replica was replaced under a new id"],
        bounds: LONG,
        build: first_voter_is_wiped,
    },
];
