//! Tests that homes keep their leaders in their region, their voters spread across failure domains,
//! and their records within their residency.

use proptest::prelude::*;

use super::*;
use crate::topology::home::SurvivalGoal;
use crate::topology::survival::Survival;

const ZONES: [&str; 3] = ["eu/a", "eu/b", "eu/c"];

/// Bootstraps a cluster with one node at each of `localities`. Each region gets a home, which is
/// customized by `settings`.
fn cluster(localities: &[&str], settings: impl Fn(HomeSpec) -> HomeSpec) -> Result<Topology, String> {
    let nodes: Vec<RingNode> = (1..).zip(localities).map(|(node, locality)| node_in(NodeId(node), locality)).collect();
    let regions: BTreeSet<&str> = nodes.iter().map(|node| node.region.as_str()).collect();
    let homes: Vec<HomeSpec> = regions.iter().map(|region| settings(HomeSpec::for_region(region))).collect();
    // The regions are arranged along a line, 30 ms apart.
    let from =
        |index: u32| (0..).zip(&regions).map(|(to, name)| ((*name).to_owned(), 30 * index.abs_diff(to))).collect();
    let round_trips = (0..).zip(&regions).map(|(index, name)| ((*name).to_owned(), from(index))).collect();
    Topology::initial(&nodes, 3).with_homes(&homes, None, round_trips)
}

fn default_cluster(localities: &[&str]) -> Topology {
    cluster(localities, |spec| spec).expect("defaults can be met")
}

fn resident(regions: &[&str]) -> impl Fn(HomeSpec) -> HomeSpec {
    move |spec| match regions.contains(&spec.region.as_str()) {
        true => HomeSpec { residency: regions.iter().map(ToString::to_string).collect(), ..spec },
        false => spec,
    }
}

/// Returns the regions of the voters of each partition in a home, starting with the leader's
/// region.
fn regions_of<'a>(topology: &'a Topology, home: &'a str) -> Vec<Vec<&'a str>> {
    let of = |group| {
        let mut regions: Vec<&str> =
            desired_nodes(topology, group).into_iter().map(|node| topology.region(node)).collect();
        regions[1..].sort_unstable();
        regions
    };
    topology.partitions_of(home).map(of).collect()
}

#[test]
fn a_home_has_leaders_in_its_region_and_voters_in_the_nearest_regions() {
    let mut topology = default_cluster(&["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"]);
    assert_eq!(regions_of(&topology, "a"), [["a", "b", "c"]]);
    assert_eq!(regions_of(&topology, "e"), [["e", "d", "f"]]);
    assert_eq!(desired_nodes(&topology, GroupId::CONTROL).len(), 5);
    assert_eq!(topology.survival(None).to_string(), "survives any one region");
    settle(&mut topology);
    apply_checked(
        &mut topology,
        &Change::RoundTripsMeasured { node: NodeId(1), round_trips_ms: [("j".to_owned(), 5)].into() },
    );
    settle(&mut topology);
    assert_eq!(regions_of(&topology, "a"), [["a", "b", "j"]]);
}

#[test]
fn a_home_that_survives_a_zone_stays_in_its_region() {
    let zonal = |spec: HomeSpec| HomeSpec { survive: (spec.region == "eu").then_some(SurvivalGoal::Zone), ..spec };
    let topology = cluster(&["eu/a", "eu/b", "eu/c", "us/a", "us/b", "ap/a", "ap/b"], zonal).expect("three zones");
    assert_eq!(regions_of(&topology, "eu"), [["eu"; 3]; 3]);
    assert_eq!(topology.survival(Some("eu")).to_string(), "survives any one zone; does not survive the loss of eu");
    assert_eq!(topology.survival(Some("us")).to_string(), "survives any one region");
    let refused = topology.check_leave(NodeId(1)).expect_err("two zones would be left");
    assert!(refused.contains("home eu cannot survive the loss of a zone"), "{refused}");
    let refused = cluster(&["eu/a", "eu/b", "eu/b"], zonal).expect_err("two zones");
    assert!(refused.ends_with("nodes in 3 zones of eu, but the home can use only 2"), "{refused}");
}

#[test]
fn a_survival_goal_is_met_even_if_one_failure_domain_has_most_of_the_nodes() {
    let with = |survive| move |spec| HomeSpec { survive: Some(survive), ..spec };
    for (localities, goal, line) in [
        (&["a", "a", "a", "b", "c"], SurvivalGoal::Region, "survives any one region"),
        (&["a/x", "a/x", "a/x", "a/y", "a/z"], SurvivalGoal::Zone, "survives any one zone"),
    ] {
        let topology = cluster(localities, with(goal)).expect(line);
        assert!(topology.survival(None).to_string().starts_with(line), "{localities:?}");
        assert_eq!(topology.unmet_goals().count(), 0);
    }
}

#[test]
fn the_survival_line_names_the_smallest_failure_that_stops_agents() {
    for (localities, line) in [
        (
            &["eu/a", "eu/b", "eu/c", "eu/a", "eu/b", "eu/c"][..],
            "survives any one zone; does not survive the loss of eu",
        ),
        (&["eu/a", "eu/a", "eu/b"], "survives any one node; does not survive the loss of zone a of eu"),
        (&["eu", "eu", "us"], "survives any one node; does not survive the loss of eu"),
        (&["eu", "us"], "does not survive the loss of node 1"),
        (&["eu", "eu", "eu", "us", "ap"], "survives any one region"),
    ] {
        assert_eq!(default_cluster(localities).survival(None).to_string(), line, "{localities:?}");
    }
}

#[test]
fn the_control_group_has_five_voters_on_five_nodes_unless_three_are_more_resilient() {
    let mut topology = default_cluster(&ZONES);
    let mut voters = Vec::new();
    for locality in ["eu/a", "eu/b"] {
        join(&mut topology, locality);
        settle(&mut topology);
        voters.push(desired_nodes(&topology, GroupId::CONTROL).len());
    }
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(1), state: MemberState::Leaving });
    settle(&mut topology);
    voters.push(desired_nodes(&topology, GroupId::CONTROL).len());
    assert_eq!(voters, [3, 5, 3]);
    assert_eq!(desired_nodes(&default_cluster(&["a", "a", "a", "b", "c"]), GroupId::CONTROL).len(), 3);
}

#[test]
fn a_second_region_gets_no_votes_in_the_control_group() {
    let mut topology = default_cluster(&ZONES);
    for locality in ["us/a", "us/b", "us/c", "us/d"] {
        join(&mut topology, locality);
    }
    settle(&mut topology);
    assert!(
        desired_nodes(&topology, GroupId::CONTROL).iter().all(|node| topology.region(*node) == "eu"),
        "{topology:?}"
    );
    assert_eq!(topology.survival(None).to_string(), "survives any one zone; does not survive the loss of eu");
}

/// Returns how many of the three kinds of failure a home survives, and the other regions that it needs.
fn resilience(topology: &Topology, home: &HomeSpec) -> (usize, BTreeSet<String>) {
    let Survival { regions, zones, nodes } = topology.survival(Some(&home.name));
    let survived = [nodes.is_empty(), zones.expect("all nodes have zones").is_empty(), regions.is_empty()];
    let needed = regions.into_iter().filter(|region| *region != home.region).collect();
    (survived.into_iter().filter(|is_survived| *is_survived).count(), needed)
}

/// Like [`settle`], but without handoffs, which take most of the time.
fn settle_replicas(topology: &mut Topology) {
    // A home's initial partitions receive no slots.
    topology.homes.iter_mut().for_each(|home| home.first_partitions = (0..32).map(GroupId).collect());
    settle(topology);
}

const LOCALITIES: [&str; 8] = ["eu/a", "eu/b", "eu/c", "us/a", "us/b", "us/c", "ap/a", "ap/b"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn adding_a_node_never_lowers_what_a_home_survives(
        localities in prop::collection::vec(prop::sample::select(&LOCALITIES[..]), 2..10),
        initial in 1..6usize,
        residency in prop::sample::select(vec![&[][..], &["eu"], &["eu", "us"]]),
    ) {
        let (initial, later) = localities.split_at(initial.min(localities.len()));
        let mut topology = cluster(initial, resident(residency)).expect("valid");
        settle_replicas(&mut topology);

        for locality in later {
            let before = topology.clone();
            join(&mut topology, locality);
            settle_replicas(&mut topology);
            for Home { spec, .. } in &before.homes {
                let (old_level, old_needed) = resilience(&before, spec);
                let (level, needed) = resilience(&topology, spec);
                // An unreplicated home cannot keep the control group from being replicated for other homes.
                let is_no_worse = level > old_level || (level == old_level && (level == 0 || needed.is_subset(&old_needed)));
                prop_assert!(is_no_worse, "home {} with a node in {locality}: {topology:?}", spec.name);
            }
        }
    }
}

#[test]
fn a_cluster_grows_to_twenty_nodes_that_each_lead_a_share_of_the_slots() {
    for is_at_once in [false, true] {
        let mut topology = default_cluster(&ZONES);
        let parents = topology.homes[0].first_partitions.clone();
        for turn in 3..20 {
            join(&mut topology, ZONES[turn % 3]);
            if !is_at_once || turn == 19 {
                settle(&mut topology);
            }
        }
        assert!(topology.active_members().all(|member| leader_counts(&topology, member.node) == 1), "{topology:?}");
        let counts = topology.slot_counts(&topology.homes[0]);
        assert!(counts.values().all(|count| (198..=220).contains(count)), "{counts:?}");
        assert_eq!(topology.homes[0].first_partitions, parents);
        assert_eq!(topology.survival(None).to_string(), "survives any one zone; does not survive the loss of eu");
    }
}

#[test]
fn no_more_agents_move_to_a_new_node_than_its_share() {
    let mut topology = default_cluster(&ZONES);
    for nodes in 4..=20 {
        let before = topology.homes[0].slots.clone();
        join(&mut topology, ZONES[(nodes - 1) % 3]);
        let (replicas, _) = settle(&mut topology);

        let moved = before.iter().zip(&topology.homes[0].slots).filter(|(old, new)| old != new).count();
        let counts = topology.slot_counts(&topology.homes[0]);
        let least = counts.values().min().expect("partitions");
        let most = counts.values().max().expect("partitions");
        let share = before.len() / nodes;
        println!("{nodes} nodes: {moved} slots and {replicas} replicas moved; {least} to {most} slots of {share} each");
        assert!(moved <= share + 1 && *least + 1 >= share && *most <= share + 1);
    }
}

#[test]
fn slots_that_a_partition_had_to_keep_are_not_offered_again() {
    let mut topology = default_cluster(&ZONES);
    join(&mut topology, "eu/a");
    let group = topology.next_group;
    let desired: Vec<NodeId> = [4, 2, 3].map(NodeId).into();
    apply_checked(&mut topology, &Change::PartitionAdded { group, home: "eu".to_owned(), desired: desired.clone() });
    apply_checked(&mut topology, &Change::Settled { group, nodes: desired });
    apply_checked(&mut topology, &Change::PartitionOpened { group });

    let Some(Change::HandoffBegun(first)) = topology.next_change(&all(&topology), NONE) else { panic!("no handoff") };
    apply_checked(&mut topology, &Change::HandoffBegun(first.clone()));
    apply_checked(&mut topology, &Change::HandoffDecided { id: first.id, decision: HandoffDecision::Commit });
    apply_checked(&mut topology, &Change::HandoffFinished { id: first.id, moved: Vec::new() });
    settle(&mut topology);

    let home = &topology.homes[0];
    assert!(first.slots.iter().all(|slot| home.partition_of(*slot) == Some(first.from)));
    assert!(home.slots_of(group).count() >= 992);
}

#[test]
fn a_presumed_dead_node_is_replaced_only_if_there_is_spare_capacity() {
    let unreachable = |presumed_dead| Change::PresumedDead { node: NodeId(1), presumed_dead };
    let mut topology = default_cluster(&ZONES);
    apply_checked(&mut topology, &unreachable(true));
    assert_eq!(settle(&mut topology).0, 0);
    assert_eq!(topology.survival(None).to_string(), "does not survive the loss of node 2 or node 3");
    join(&mut topology, "eu/a");
    settle(&mut topology);
    assert_eq!(topology.group_load(NodeId(1)), 0);
    apply_checked(&mut topology, &unreachable(false));
    settle(&mut topology);
    assert_eq!(leader_counts(&topology, NodeId(1)), 1);
}

#[test]
fn no_partition_is_added_with_fewer_replicas_than_the_others_in_its_home() {
    let mut topology = bootstrapped(3, 1, 1);
    topology.homes[0].may_grow = true;
    apply_checked(&mut topology, &Change::PresumedDead { node: NodeId(3), presumed_dead: true });
    settle(&mut topology);
    assert_eq!(topology.partitions().count(), 1);
    apply_checked(&mut topology, &Change::PresumedDead { node: NodeId(3), presumed_dead: false });
    settle(&mut topology);
    assert_eq!(topology.partitions().map(|group| desired_nodes(&topology, group).len()).collect::<Vec<_>>(), [3; 3]);
}

#[test]
fn moves_in_a_dead_region_do_not_block_repairs_of_other_homes() {
    let localities = ["eu/a", "eu/b", "eu/c", "eu/c", "us/a", "us/b", "us/c", "us/c", "ap/a", "ca/a", "sa/a"];
    let mut topology = cluster(&localities, resident(&["eu"])).expect("valid");
    for group in topology.partitions_of("eu").take(plan::MOVING_MAX).collect::<Vec<_>>() {
        let other_of_zone = |node: NodeId| if node.0 < 3 { node } else { NodeId(7 - node.0) };
        let desired = desired_nodes(&topology, group).into_iter().map(other_of_zone).collect();
        apply_checked(&mut topology, &Change::Placed { group, desired });
    }
    (1..=5).for_each(|node| {
        apply_checked(&mut topology, &Change::PresumedDead { node: NodeId(node), presumed_dead: true })
    });
    let next = topology.next_change(&(6..=11).map(NodeId).collect(), NONE);
    assert!(matches!(next, Some(Change::Placed { .. })), "{next:?}");
}

#[test]
fn no_replica_leaves_its_residency_until_an_administrator_widens_it() {
    let mut topology = cluster(&["de", "ie", "ie", "us", "ap"], resident(&["de", "ie"])).expect("valid");
    assert_eq!(regions_of(&topology, "de"), [["de", "ie", "ie"]]);
    let group = topology.partitions_of("de").next().expect("a partition");
    let refused = topology.desired_after_move(group, None, NodeId(4), &all(&topology)).expect_err("it is abroad");
    assert!(refused.contains("violate the data residency of home de"), "{refused}");
    assert!(topology.check(&Change::Placed { group, desired: [1, 2, 4].map(NodeId).into() }).is_err());
    assert!(topology.check_leave(NodeId(2)).expect_err("no spare").ends_with("add a node in de or ie first"));
    apply_checked(&mut topology, &Change::PresumedDead { node: NodeId(2), presumed_dead: true });
    settle(&mut topology);
    assert_eq!(regions_of(&topology, "de"), [["de", "ie", "ie"]]);
    apply_checked(&mut topology, &Change::PresumedDead { node: NodeId(2), presumed_dead: false });

    let before = Box::new(topology.home("de").expect("a home").spec.clone());
    let changed = |regions: &[&str]| Change::HomeChanged {
        before: before.clone(),
        spec: resident(regions)(HomeSpec::for_region("de")),
    };
    assert!(topology.check(&changed(&["de"])).expect_err("narrower").contains("must include ie"));
    apply_checked(&mut topology, &changed(&["de", "ie", "us"]));
    assert_eq!(topology.check(&changed(&["de", "ie", "us"])), Ok(false), "a repeat");
    assert!(topology.check(&changed(&["ap", "de", "ie", "us"])).expect_err("stale").contains("another request"));
    settle(&mut topology);
    assert_eq!(regions_of(&topology, "de"), [["de", "ie", "us"]]);
}

fn home_change(topology: &Topology, home: &str, edit: impl FnOnce(&mut HomeSpec)) -> Change {
    let before = Box::new(topology.home(home).expect("a home").spec.clone());
    let mut spec = (*before).clone();
    edit(&mut spec);
    Change::HomeChanged { before, spec }
}

#[test]
fn a_home_adopts_only_a_residency_that_its_replicas_have_never_left() {
    let confine = |topology: &Topology| home_change(topology, "eu", |spec| spec.residency = vec!["eu".to_owned()]);
    let mut topology = cluster(&["eu/a", "eu/b", "eu/c", "us"], resident(&["eu"])).expect("it can be met");
    let open = home_change(&topology, "eu", |spec| spec.residency.clear());
    apply_checked(&mut topology, &open);
    assert_eq!(topology.check(&confine(&topology)), Ok(true), "nothing has moved yet");

    // One replica visits the other region and returns.
    let group = topology.partitions_of("eu").next().expect("a partition");
    topology.apply(&Change::Placed { group, desired: [1, 2, 4].map(NodeId).into() });
    assert!(topology.check(&confine(&topology)).is_err());
    topology.apply(&Change::Placed { group, desired: [1, 2, 3].map(NodeId).into() });
    topology.apply(&Change::Wiped { group, node: NodeId(4) });
    assert!(topology.check(&confine(&topology)).expect_err("it has left").contains("must include us"));
}

#[test]
fn five_nodes_survive_any_two_failures_once_their_home_has_five_replicas() {
    let set_replicas = |topology: &Topology, count| home_change(topology, "eu", |spec| spec.replicas = Some(count));
    let mut topology = default_cluster(&["eu/a", "eu/b", "eu/c", "eu/a", "eu/b"]);
    assert!(topology.check(&set_replicas(&topology, 4)).expect_err("even").contains("3, 5 or 7"));
    assert!(topology.check(&set_replicas(&topology, 7)).expect_err("too many").contains("only 5 nodes"));

    for count in [5, 3] {
        let change = set_replicas(&topology, count);
        apply_checked(&mut topology, &change);
        settle(&mut topology);
        for placement in &topology.groups {
            let expected = if placement.group.is_partition() { count as usize } else { 5 };
            assert_eq!((placement.desired.len(), topology.replication_target(placement.group)), (expected, expected));
        }
        assert_eq!(topology.check_leave(NodeId(5)).is_err(), count == 5);
    }
}

#[test]
fn more_replicas_must_not_put_a_majority_into_one_region() {
    let topology = default_cluster(&["eu/a", "eu/b", "eu/c", "us", "ap"]);
    let change = home_change(&topology, "eu", |spec| {
        spec.survive = Some(SurvivalGoal::Region);
        spec.replicas = Some(5);
    });
    assert!(topology.check(&change).expect_err("three in eu").contains("at most 2 in each region"));

    let without_goal = home_change(&topology, "eu", |spec| spec.replicas = Some(5));
    assert!(topology.check(&without_goal).expect_err("it survives a region now").contains("smaller regions"));
}

#[test]
fn a_home_that_cannot_be_placed_is_refused_with_an_explanation() {
    let topology = default_cluster(&["a", "b", "c"]);
    let home = |region: &str| HomeSpec { name: "new".to_owned(), ..HomeSpec::for_region(region) };
    let in_two = HomeSpec { survive: Some(SurvivalGoal::Region), ..resident(&["a", "b"])(home("a")) };
    for (spec, words) in [
        (home("x"), "region x has no nodes; the cluster has nodes in a, b, c"),
        (HomeSpec { residency: vec!["b".to_owned()], ..home("a") }, "its data must stay in b"),
        (in_two, "requires nodes in 3 regions, but the home can use only 2"),
        (HomeSpec { name: "b".to_owned(), ..home("a") }, "home b already exists with different settings"),
        (HomeSpec { name: "a b".to_owned(), ..home("a") }, "is not a valid home name"),
    ] {
        let refused = topology.check(&Change::HomeCreated(spec)).expect_err(words);
        assert!(refused.contains(words), "{refused}");
    }
}

#[test]
fn a_new_partition_that_loses_a_node_is_recreated_with_a_new_id() {
    let mut topology = default_cluster(&["a", "b", "c", "d"]);
    apply_checked(
        &mut topology,
        &Change::HomeCreated(HomeSpec { name: "new".to_owned(), ..HomeSpec::for_region("a") }),
    );
    let first = topology.next_group;
    let added = topology.next_change(&all(&topology), NONE).expect("it has no partition");
    apply_checked(&mut topology, &added);
    apply_checked(&mut topology, &Change::PresumedDead { node: NodeId(2), presumed_dead: true });
    settle(&mut topology);
    assert_eq!(topology.placement(first), None);
    assert_eq!(regions_of(&topology, "new"), [["a", "c", "d"]]);
    assert_eq!(topology.home("new").and_then(|home| home.partition_of(Slot(7))), Some(GroupId(first.0 + 1)));
}
