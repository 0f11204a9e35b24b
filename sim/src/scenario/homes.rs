//! Scenarios with homes.
//!
//! In these scenarios, zones and regions fail, and unreachable nodes are replaced. Audit records
//! must never leave the residency of their home.

use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};

use super::builder::PlanBuilder;
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::swarm::REGIONS;
use crate::plan::{AdminOpKind, Plan};

const SURVIVED: &str = "an outage was survived";
const REDIRECTED: &str = "a node outside of a home redirected a request";
/// Regions of [`PlanBuilder::five_nodes`]. Nodes 1 and 4 are in `US`, and nodes 2 and 5 are in
/// `EU`.
const US: &str = REGIONS[0];
const EU: &str = REGIONS[1];

fn to_strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Builds a plan in which zone `a` fails. Zone `c` has only one of the five nodes. To put a replica
/// of every partition in each zone, the cluster must give that node more replicas than the others.
/// This tests that distinct zones take priority over an even load.
fn zone_outage(seed: u64) -> Plan {
    let builder = PlanBuilder::new(seed, &[0; 5], 4).home_per_region().fleet(|fleet| {
        fleet.zones = to_strings(&["a", "a", "b", "b", "c"]);
        fleet.homes[0].survive = Some(SurvivalGoal::Zone);
    });
    builder.fault(12_000, 12_000, Fault::ZoneLost { region: US.to_owned(), zone: "a".to_owned() }).build()
}

fn region_outage(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed)
        .home_per_region()
        .region_latency(165)
        .seconds(46)
        .workload(|workload| workload.clients = 14);
    builder.fault(24_000, 16_000, Fault::RegionLost { region: US.to_owned() }).build()
}

/// Builds a plan in which a home is lost with its only region, while it holds the last units of a
/// shared budget.
fn lease_holder_outage(seed: u64) -> Plan {
    let region = REGIONS[2].to_owned();
    let builder =
        PlanBuilder::five_nodes(seed).home_per_region().fleet(|fleet| fleet.homes[2].residency = vec![region.clone()]);
    builder
        .workload(|workload| workload.shared_budget = Some((200, 3_600)))
        .fault(8_000, 16_000, Fault::RegionLost { region })
        .build()
}

/// Builds a plan with four regions of one node each, in which node 4 is far from the others. Node 1
/// restarts while congestion makes node 2 appear even farther away than node 4.
fn restarts_in_congestion(seed: u64) -> Plan {
    let builder = PlanBuilder::new(seed, &[0, 1, 2, 3], 4).home_per_region().fleet(|fleet| {
        for (index, latency_ms) in [40, 50, 60].into_iter().enumerate() {
            fleet.latency_ms[index][3] = latency_ms;
            fleet.latency_ms[3][index] = latency_ms;
        }
    });
    let congested = |from, to| Fault::Gray { from: vec![from], to: vec![to], delay_ms: 100 };
    let builder = builder.fault(10_000, 16_000, congested(1, 2)).fault(10_000, 16_000, congested(2, 1));
    builder.fault(11_000, 3_000, Fault::Kill { node: 1 }).build()
}

/// Builds a plan that powers off two nodes that vote in the control group. The nodes are chosen so
/// that no partition has a replica on both.
///
/// The outage is longer than the revocation bound plus the longest allowed wait for a response, so
/// a leader that stops deciding is noticed.
fn two_of_ten_fail(seed: u64) -> Plan {
    const HOMES: u32 = 5;
    let builder = PlanBuilder::new(seed, &[0, 1, 2, 3, 4, 0, 1, 2, 3, 4], HOMES).home_per_region().seconds(46);
    let partitions: Vec<Vec<u64>> =
        (0..HOMES).map(|index| builder.replica_nodes(GroupId(GroupId::FIRST_PARTITION + index))).collect();
    let control = builder.replica_nodes(GroupId::CONTROL);
    let pairs = control.iter().flat_map(|one| control.iter().map(move |other| vec![*one, *other]));
    let common_partitions =
        |pair: &Vec<u64>| partitions.iter().filter(|replicas| pair.iter().all(|node| replicas.contains(node))).count();
    let nodes = pairs.filter(|pair| pair[0] != pair[1]).min_by_key(common_partitions).unwrap_or_default();
    builder.fault(18_000, 22_000, Fault::Power { nodes }).build()
}

/// Builds a plan in which node 3 is unreachable for long enough to be replaced. It is the only node
/// in its region, so it has a replica of the only partition. Even after the replacement, an erasure
/// cannot complete until node 3 has destroyed its copy of the erased agent's encryption key.
fn unreachable_node(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed).seconds(42).fleet(|fleet| {
        fleet.partitions = 1;
        fleet.replace_after_s = Some(1);
    });
    let erase = |builder: PlanBuilder, agent: u32| {
        builder.admin_op(19_000 + u64::from(agent) * 700, AdminOpKind::Erase { agent })
    };
    (0..5).fold(builder, erase).fault(8_000, 22_000, Fault::Power { nodes: vec![3] }).build()
}

/// Builds a plan in which the single-partition tenant is assigned to a home that is created after
/// bootstrap. A second home is created under load, while one of its nodes loses power.
fn home_is_added(seed: u64) -> Plan {
    let first = HomeSpec { name: "first".to_owned(), residency: to_strings(&[EU, US]), ..HomeSpec::for_region(EU) };
    let second = HomeSpec { name: "second".to_owned(), ..HomeSpec::for_region(US) };
    let builder = PlanBuilder::five_nodes(seed)
        .home_per_region()
        .seconds(40)
        .workload(|workload| workload.homes.single = Some(first.name.clone()));
    let builder =
        builder.admin_op(7_000, AdminOpKind::CreateHome(first)).admin_op(20_000, AdminOpKind::CreateHome(second));
    builder.fault(21_000, 1_500, Fault::Power { nodes: vec![1] }).build()
}

/// Builds a plan in which two homes have a residency. One home is restricted to two regions. The
/// other home is restricted to one region, so its partitions have a single voter until another
/// region is added to its residency.
fn enforces_residency(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed).home_per_region().fleet(|fleet| {
        fleet.homes[0].residency = to_strings(&[US, EU]);
        fleet.homes[1].residency = to_strings(&[EU]);
    });
    let tiers = [("warm.after-ms", 3_000), ("warm.every-ms", 500), ("cold.after-ms", 6_000), ("archive.every-ms", 500)];
    let builder = tiers.into_iter().fold(builder, |builder, (name, value)| builder.knob(name, value));
    let widen = AdminOpKind::WidenResidency { home: EU.to_owned(), region: US.to_owned() };
    let builder = builder.admin_op(8_000, AdminOpKind::Read { for_ms: 22_000 }).admin_op(18_000, widen);
    builder.fault(10_000, 3_000, Fault::Power { nodes: vec![1] }).build()
}

/// Builds a plan in which a home has one voter at bootstrap, and three voters after a region is
/// added to its residency. The original voter then loses its disk. It restarts with the placement
/// from bootstrap, which still lists it as the only voter.
fn first_voter_is_wiped(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed)
        .home_per_region()
        .seconds(40)
        .fleet(|fleet| fleet.homes[1].residency = to_strings(&[EU]));
    let partitions = (0..u32::MAX).map(|index| builder.replica_nodes(GroupId(GroupId::FIRST_PARTITION + index)));
    let node = partitions
        .take_while(|replicas| !replicas.is_empty())
        .find(|replicas| replicas.len() == 1)
        .map_or(0, |replicas| replicas[0]);
    let widen = AdminOpKind::WidenResidency { home: EU.to_owned(), region: US.to_owned() };
    builder.admin_op(8_000, widen).fault(22_000, 1_000, Fault::Wipe { node }).build()
}

/// The scenarios with homes.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "zone-outage",
        description: "A home (a set of partitions) has voters in three zones of one region, and must keep serving its \
             agents when one zone fails.",
        expected: Expected::Pass,
        expected_events: &[SURVIVED],
        bounds: DEFAULT_BOUNDS,
        build: zone_outage,
    },
    Scenario {
        name: "region-outage",
        description: "One of three regions with 330 ms round trips fails, and all homes must keep serving their \
               agents.",
        expected: Expected::Pass,
        expected_events: &[SURVIVED, "leadership was transferred"],
        bounds: RELAXED_BOUNDS,
        build: region_outage,
    },
    Scenario {
        name: "region-outage-strands-a-lease",
        description: "A home fails while it holds the last units of a shared budget, and the other homes must keep \
               deciding.",
        expected: Expected::Pass,
        expected_events: &[SURVIVED, "a budget ran out"],
        bounds: RELAXED_BOUNDS,
        build: lease_holder_outage,
    },
    Scenario {
        name: "two-of-ten-nodes-fail",
        description: "Two voters of the control group fail, and every home that still has a quorum must keep serving \
               its agents.",
        expected: Expected::Pass,
        expected_events: &[SURVIVED],
        bounds: RELAXED_BOUNDS,
        build: two_of_ten_fail,
    },
    Scenario {
        name: "unreachable-node-is-replaced",
        description: "An unreachable node's replica is moved to another node, and erasures must wait until the \
               unreachable node returns.",
        expected: Expected::Pass,
        expected_events: &[
            "an unreachable node was replaced",
            "an erasure waited for a replica",
            "an erasure completed",
            "an erasure waited for a former replica",
        ],
        bounds: RELAXED_BOUNDS,
        build: unreachable_node,
    },
    Scenario {
        name: "a-home-is-added",
        description: "A home is created for a tenant in a running cluster, and a second home is created while a node \
               loses power.",
        expected: Expected::Pass,
        expected_events: &["a home was created", REDIRECTED],
        bounds: RELAXED_BOUNDS,
        build: home_is_added,
    },
    Scenario {
        name: "residency-is-enforced",
        description: "Clients send actions and audit queries to all nodes, and no record may reach a node outside its \
             home's permitted regions until that node's region is permitted too.",
        expected: Expected::Pass,
        expected_events: &[
            REDIRECTED,
            "a residency was widened",
            "the voters of a partition were changed",
            "a query omitted a home because of its residency",
            "a home's own object store was used",
        ],
        bounds: DEFAULT_BOUNDS,
        build: enforces_residency,
    },
    Scenario {
        name: "a-restart-during-congestion",
        description: "A node restarts while its link to a nearby region is congested, and no replica may move to a \
               more distant region.",
        expected: Expected::Pass,
        expected_events: &["leadership was transferred", "a longer round trip was ignored until it persists"],
        bounds: Bounds { rebalances_max: 0, ..DEFAULT_BOUNDS },
        build: restarts_in_congestion,
    },
    Scenario {
        name: "a-single-voter-is-wiped-later",
        description: "The node that was a partition's only voter at bootstrap loses its disk, and must join the voters \
               that were added later as a new replica.",
        expected: Expected::Pass,
        expected_events: &["a residency was widened", "a lost replica was replaced under a new id"],
        bounds: RELAXED_BOUNDS,
        build: first_voter_is_wiped,
    },
];
