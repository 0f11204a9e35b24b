//! Scenarios of homes: zones and regions die, silent nodes are replaced, and records stay within
//! their residency.

use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};

use super::draft::PlanBuilder;
use super::{Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::swarm::REGIONS;
use crate::plan::{AdminOpKind, Plan};

const SURVIVED: &str = "an outage was survived";
const REDIRECTED: &str = "a node outside of a home redirected a request";
/// The regions of [`PlanBuilder::five`]: that of nodes 1 and 4, and that of nodes 2 and 5.
const US: &str = REGIONS[0];
const EU: &str = REGIONS[1];

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Zone c has one node of five, so partitions are in all zones only if that counts more than load.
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

/// Two voters of the control group die that share no partition. The outage outlasts the time for
/// which leaders decide without the control group, and the permitted stall after it.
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

/// Node 3 is alone in its region, and so has the only partition. Erasures must wait for its keys
/// after it was replaced.
fn silent_node(seed: u64) -> Plan {
    let draft =
        PlanBuilder::five(seed).seconds(42).fleet(|fleet| (fleet.partitions, fleet.replace_after_s) = (1, Some(1)));
    let erase =
        |draft: PlanBuilder, agent: u32| draft.order(19_000 + u64::from(agent) * 700, AdminOpKind::Erase { agent });
    (0..5).fold(draft, erase).at(8_000, 22_000, Fault::Power { nodes: vec![3] }).done()
}

/// The single tenant lives in a home that the bootstrap did not make. Another home is added under
/// load, while one of its nodes loses power.
fn home_is_added(seed: u64) -> Plan {
    let first = HomeSpec { name: "first".to_owned(), residency: names(&[EU, US]), ..HomeSpec::of_region(EU) };
    let second = HomeSpec { name: "second".to_owned(), ..HomeSpec::of_region(US) };
    let draft = PlanBuilder::five(seed).homes().seconds(40).work(|work| work.homes.single = Some(first.name.clone()));
    let draft = draft.order(7_000, AdminOpKind::CreateHome(first)).order(20_000, AdminOpKind::CreateHome(second));
    draft.at(21_000, 1_500, Fault::Power { nodes: vec![1] }).done()
}

/// One home may use two regions. Another may use one, and has a single voter until it is widened.
fn records_stay(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).homes().fleet(|fleet| {
        (fleet.homes[0].residency, fleet.homes[1].residency) = (names(&[US, EU]), names(&[EU]));
    });
    let tiers = [("warm.after-ms", 3_000), ("warm.every-ms", 500), ("cold.after-ms", 6_000), ("archive.every-ms", 500)];
    let draft = tiers.into_iter().fold(draft, |draft, (name, value)| draft.knob(name, value));
    let widen = AdminOpKind::Widen { home: EU.to_owned(), region: US.to_owned() };
    let draft = draft.order(8_000, AdminOpKind::Read { for_ms: 22_000 }).order(18_000, widen);
    draft.at(10_000, 3_000, Fault::Power { nodes: vec![1] }).done()
}

/// A home has a single voter at the bootstrap, and three once it is widened. Then that first voter
/// loses its disk, and with it every topology but that of the bootstrap.
fn first_voter_is_wiped(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).homes().seconds(40).fleet(|fleet| fleet.homes[1].residency = names(&[EU]));
    let partitions = (0..u32::MAX).map(|at| draft.placed(GroupId(GroupId::FIRST_PARTITION + at)));
    let node = partitions.take_while(|on| !on.is_empty()).find(|on| on.len() == 1).map_or(0, |on| on[0]);
    let widen = AdminOpKind::Widen { home: EU.to_owned(), region: US.to_owned() };
    draft.order(8_000, widen).at(22_000, 1_000, Fault::Wipe { node }).done()
}

/// The scenarios in their usual order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a-zone-dies",
        what: "A home has its voters in three zones of one region, and its agents go on without one of them.",
        expected: Expected::Good,
        seen: &[SURVIVED],
        bounds: USUAL,
        build: zone_dies,
    },
    Scenario {
        name: "a-region-dies",
        what: "Three regions are 330 ms apart, and the agents of all homes go on without one of them.",
        expected: Expected::Good,
        seen: &[SURVIVED, "leadership was handed over"],
        bounds: LONG,
        build: region_dies,
    },
    Scenario {
        name: "two-of-ten-nodes-die",
        what: "Two voters of the control group die, and every home that keeps its quorum goes on.",
        expected: Expected::Good,
        seen: &[SURVIVED],
        bounds: LONG,
        build: two_of_ten_die,
    },
    Scenario {
        name: "a-silent-node-is-replaced",
        what: "A node stays silent and loses its replica to another one, and erasures wait until it returns.",
        expected: Expected::Good,
        seen: &["a silent node was replaced", "an erasure waited for a replica", "an erasure was complete"],
        bounds: LONG,
        build: silent_node,
    },
    Scenario {
        name: "a-home-is-added",
        what: "A running cluster gets a home for a tenant, and another one while a node loses power.",
        expected: Expected::Good,
        seen: &["a home was created", REDIRECTED],
        bounds: LONG,
        build: home_is_added,
    },
    Scenario {
        name: "records-stay-at-home",
        what: "Clients and readers ask all nodes, and no record reaches one outside of its residency before an order widens it.",
        expected: Expected::Good,
        seen: &[REDIRECTED, "a residency was widened", "the voters of a partition were changed"],
        bounds: USUAL,
        build: records_stay,
    },
    Scenario {
        name: "a-single-voter-is-wiped-later",
        what: "A node that was a partition's only voter at the bootstrap loses its disk, and joins the later voters as a new replica.",
        expected: Expected::Good,
        seen: &["a residency was widened", "a lost replica was replaced under a new id"],
        bounds: LONG,
        build: first_voter_is_wiped,
    },
];
