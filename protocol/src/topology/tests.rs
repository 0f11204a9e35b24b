//! Tests that topologies stay balanced as they grow and shrink, and that conflicting changes are
//! refused.

use std::collections::BTreeSet;

use super::*;

mod homes;
mod removal;

/// An empty set of nodes with full disks.
const NONE: &BTreeSet<NodeId> = &BTreeSet::new();

fn nodes(count: u64, regions: u64) -> Vec<RingNode> {
    (1..=count).map(|n| RingNode::in_region(NodeId(n), &format!("region-{}", n % regions))).collect()
}

/// Bootstraps a cluster with a single home that has no region, so that its leaders may be on any
/// node.
fn bootstrapped(count: u64, regions: u64, partitions: u32) -> Topology {
    let home = HomeSpec { name: "all".to_owned(), ..HomeSpec::default() };
    Topology::initial(&nodes(count, regions), 3)
        .with_homes(&[home], Some(partitions), RoundTrips::new())
        .expect("valid")
}

fn node_in(node: NodeId, place: &str) -> RingNode {
    let (region, zone) = place.split_once('/').unwrap_or((place, ""));
    RingNode { node, region: region.to_owned(), zone: zone.to_owned() }
}

fn apply_checked(topology: &mut Topology, change: &Change) {
    assert_eq!(topology.check(change), Ok(true), "{change:?}");
    topology.apply(change);
}

/// Adds a node at `place`, which has the form `REGION` or `REGION/ZONE`.
fn join(topology: &mut Topology, place: &str) -> NodeId {
    let node = topology.next_node();
    apply_checked(topology, &Change::Admitted(Member::new(&node_in(node, place), MemberState::Joining)));
    let addresses = Addresses { peer: format!("n{node}:9100"), ..Addresses::default() };
    apply_checked(topology, &Change::Announced { node, addresses });
    node
}

/// Applies and completes planned changes until the topology converges. Returns the number of
/// replicas that moved and the nodes that received them.
fn settle(topology: &mut Topology) -> (usize, BTreeSet<NodeId>) {
    let reachable: BTreeSet<NodeId> =
        topology.active_members().filter(|one| !one.presumed_dead).map(|one| one.node).collect();
    let mut moved = 0;
    let mut receivers = BTreeSet::new();
    for _ in 0..10_000 {
        if let Some(change) = topology.next_change(&reachable, NONE) {
            if let Change::Placed { group, desired } = &change {
                let before = &topology.placement(*group).expect("known").desired;
                let new: Vec<NodeId> = desired.iter().copied().filter(|node| !before.contains(node)).collect();
                moved += new.len();
                receivers.extend(new);
            }
            apply_checked(topology, &change);
            continue;
        }
        let handoff = topology.handoffs().next().cloned();
        if let Some(Handoff { id, slots, .. }) = handoff {
            apply_checked(topology, &Change::HandoffDecided { id, decision: HandoffDecision::Commit });
            apply_checked(topology, &Change::HandoffFinished { id, moved: slots });
            continue;
        }
        let Some(open) = topology.groups.iter().find(|one| one.is_moving()).cloned() else {
            return (moved, receivers);
        };
        if !open.is_settled {
            apply_checked(topology, &Change::Settled { group: open.group, nodes: open.desired.clone() });
        }
        if !open.is_open {
            apply_checked(topology, &Change::PartitionOpened { group: open.group });
        }
        for node in open.former {
            apply_checked(topology, &Change::Wiped { group: open.group, node });
        }
    }
    panic!("the topology does not converge: {topology:?}");
}

fn spread(topology: &Topology, number: impl Fn(NodeId) -> usize) -> usize {
    let numbers: Vec<usize> = topology.active_members().map(|member| number(member.node)).collect();
    numbers.iter().max().expect("members") - numbers.iter().min().expect("members")
}

fn leader_counts(topology: &Topology, node: NodeId) -> usize {
    topology.groups.iter().filter(|placement| placement.group.is_partition() && placement.desired[0] == node).count()
}

#[test]
fn the_first_decision_on_a_handoff_is_final() {
    use HandoffDecision::{Abort, Commit};

    for (first, second) in [(Commit, Abort), (Abort, Commit)] {
        let mut topology = bootstrapped(3, 3, 2);
        let groups: Vec<GroupId> = topology.partitions().collect();
        let slots: Vec<Slot> = topology.home_of(groups[0]).expect("known").slots_of(groups[0]).take(1).collect();
        let id = topology.epoch;
        let decided = |decision| Change::HandoffDecided { id, decision };
        let ended = |moved: &[Slot]| Change::HandoffFinished { id, moved: moved.to_vec() };
        let handoff = Handoff { id, from: groups[0], to: groups[1], slots: slots.clone(), decision: None };
        apply_checked(&mut topology, &Change::HandoffBegun(handoff));
        assert!(topology.check(&ended(&[])).is_err(), "it is undecided");

        apply_checked(&mut topology, &decided(first));
        assert_eq!(topology.check(&decided(first)), Ok(false));
        assert!(topology.check(&decided(second)).is_err());
        assert_eq!(topology.check(&ended(&slots)).is_ok(), first == Commit);

        apply_checked(&mut topology, &ended(&[]));
        assert!(topology.check(&decided(second)).is_err(), "a late request must not appear to succeed");
    }
}

#[test]
fn a_bootstrapped_cluster_is_balanced_and_needs_no_moves() {
    for (count, regions) in [(1, 1), (3, 3), (5, 5), (6, 3), (9, 3), (30, 10)] {
        let mut topology = bootstrapped(count, regions, 48);
        assert!(spread(&topology, |node| topology.partition_load(node)) <= 1, "{count} nodes");
        assert!(spread(&topology, |node| leader_counts(&topology, node)) <= 1, "{count} nodes");
        assert_eq!(settle(&mut topology).0, 0, "{count} nodes in {regions} regions move without a reason");
    }
}

#[test]
fn a_new_node_gets_its_share_and_nothing_moves_between_the_others() {
    for (count, regions) in [(3, 1), (5, 1), (6, 3), (11, 1)] {
        let mut topology = bootstrapped(count, regions, 48);
        let node = join(&mut topology, "region-0");
        let (moved, receivers) = settle(&mut topology);
        let share = 49 * 3 / (count as usize + 1) + 1;
        assert!(moved <= share && moved > 0, "{count} nodes: {moved} moved, its share is {share}");
        assert_eq!(receivers, BTreeSet::from([node]), "{count} nodes");
        assert_eq!(settle(&mut topology).0, 0);
    }
}

#[test]
fn a_two_node_cluster_places_all_voters_on_one_node() {
    let topology = bootstrapped(2, 2, 6);
    assert_eq!(topology.replicas, 3);
    assert!(topology.groups.iter().all(|placement| placement.desired == [NodeId(1)]));
}

#[test]
fn a_single_node_grows_to_three_voters_at_once_and_never_has_two() {
    let mut topology = bootstrapped(1, 1, 4);
    join(&mut topology, "b");
    assert_eq!(settle(&mut topology).0, 0, "two voters survive no more than one");
    join(&mut topology, "c");
    let reachable = [1, 2, 3].map(NodeId).into();
    let Some(Change::Placed { desired, .. }) = topology.next_change(&reachable, NONE) else {
        panic!("nothing is placed")
    };
    assert_eq!(desired.len(), 3);
    settle(&mut topology);
    assert!(topology.groups.iter().all(|placement| placement.desired.len() == 3));
}

#[test]
fn a_node_leaves_only_if_the_others_can_hold_its_replicas() {
    let mut topology = bootstrapped(3, 3, 12);
    let refused = topology.check_leave(NodeId(3)).expect_err("no node can take its replicas");
    assert!(refused.contains("partition 1 would have 2 of 3 replicas"), "{refused}");
    let four = join(&mut topology, "region-0");
    assert_eq!(topology.check_leave(NodeId(3)), Ok(()));
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(3), state: MemberState::Leaving });
    assert!(topology.check_leave(NodeId(2)).is_err(), "the second is judged with the first counted");
    settle(&mut topology);
    assert_eq!(topology.member(NodeId(3)).map(|member| member.state), Some(MemberState::Left));
    assert_eq!(topology.group_load(four), 13);
    let back = Change::Announced { node: NodeId(3), addresses: Addresses::default() };
    assert_eq!(topology.check(&back), Err("node 3 has left the cluster".to_owned()));
}

#[test]
fn replicas_of_a_group_stay_in_different_regions() {
    let mut topology = bootstrapped(3, 3, 24);
    join(&mut topology, "region-0");
    join(&mut topology, "region-1");
    settle(&mut topology);
    for placement in &topology.groups {
        let regions: BTreeSet<&str> = placement.desired.iter().map(|node| topology.region(*node)).collect();
        assert_eq!(regions.len(), 3, "{placement:?}");
    }
}

#[test]
fn a_node_that_rejoins_a_group_uses_higher_incarnation_numbers() {
    let mut topology = bootstrapped(4, 1, 1);
    let placed =
        |desired: &[u64]| Change::Placed { group: GroupId(2), desired: desired.iter().copied().map(NodeId).collect() };
    let first = topology.placement(GroupId(2)).expect("known").desired.clone();
    let other = (1..=4).map(NodeId).find(|node| !first.contains(node)).expect("a fourth");
    apply_checked(&mut topology, &placed(&[first[0].0, first[1].0, other.0]));
    apply_checked(&mut topology, &placed(&[first[0].0, first[1].0, first[2].0]));
    let placement = topology.placement(GroupId(2)).expect("known");
    assert_eq!((placement.incarnations_before(), &placement.former[..]), (32, &[other][..]));
}

#[test]
fn stale_and_invalid_changes_are_refused() {
    let mut topology = bootstrapped(4, 4, 1);
    let stale = topology.placement(GroupId(2)).expect("known").desired.clone();
    let other = (1..=4).map(NodeId).find(|node| !stale.contains(node)).expect("a fourth");
    apply_checked(&mut topology, &Change::Placed { group: GroupId(2), desired: vec![stale[0], stale[1], other] });
    assert!(topology.check(&Change::Settled { group: GroupId(2), nodes: stale.clone() }).is_err());
    assert_eq!(topology.check(&Change::Wiped { group: GroupId(2), node: stale[0] }), Ok(false), "it is wanted");
    assert!(topology.check(&Change::Placed { group: GroupId(2), desired: vec![stale[0], stale[0]] }).is_err());
    assert!(topology.check(&Change::Placed { group: GroupId(9), desired: stale }).is_err());
}

#[test]
fn a_node_is_drained_only_while_every_group_can_decide_without_it() {
    let mut topology = bootstrapped(3, 3, 3);
    let all: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
    assert_eq!(topology.check_drain(NodeId(1), &all), Ok(()));
    assert!(topology.check_drain(NodeId(1), &BTreeSet::from([NodeId(1), NodeId(2)])).is_err(), "node 3 is away");
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(2), state: MemberState::Draining });
    assert!(topology.check_drain(NodeId(1), &all).is_err(), "node 2 is about to go");
}

#[test]
fn a_node_that_leaves_cannot_be_drained_instead() {
    let mut topology = bootstrapped(4, 4, 3);
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(2), state: MemberState::Leaving });
    let drained = Change::MemberStateChanged { node: NodeId(2), state: MemberState::Draining };
    assert_eq!(topology.check(&drained), Ok(false), "it goes on leaving");
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(2), state: MemberState::Up });
}

#[test]
fn the_cluster_does_not_wait_for_a_node_whose_disk_is_destroyed() {
    let mut topology = bootstrapped(4, 4, 12);
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(2), state: MemberState::Lost });
    assert!(topology.current_members().all(|member| member.node != NodeId(2)));
    let (moved, _) = settle(&mut topology);
    assert!(moved > 0 && topology.group_load(NodeId(2)) == 0);
    assert_eq!(topology.member(NodeId(2)).map(|member| member.state), Some(MemberState::Left));
}

#[test]
fn moves_to_a_lost_node_are_redirected() {
    let mut topology = bootstrapped(4, 1, 12);
    let new = join(&mut topology, "region-0");
    let reachable: BTreeSet<NodeId> = topology.active_members().map(|member| member.node).collect();
    while let Some(change) = topology.next_change(&reachable, NONE) {
        apply_checked(&mut topology, &change);
    }
    assert_eq!(topology.group_load(new), plan::MOVING_MAX);
    apply_checked(&mut topology, &Change::MemberStateChanged { node: new, state: MemberState::Lost });
    for _ in 0..plan::MOVING_MAX {
        let change = topology.next_change(&reachable, NONE).expect("a partition waits for a node that never comes");
        apply_checked(&mut topology, &change);
    }
    assert_eq!(topology.group_load(new), 0);
}

#[test]
fn a_stale_plan_cannot_place_replicas_on_a_draining_node() {
    let mut topology = bootstrapped(4, 4, 1);
    let desired = topology.placement(GroupId(2)).expect("known").desired.clone();
    let other = (1..=4).map(NodeId).find(|node| !desired.contains(node)).expect("a fourth");
    apply_checked(&mut topology, &Change::MemberStateChanged { node: other, state: MemberState::Draining });
    let late = Change::Placed { group: GroupId(2), desired: vec![desired[0], desired[1], other] };
    assert!(topology.check(&late).is_err());
}

fn all(topology: &Topology) -> BTreeSet<NodeId> {
    topology.active_members().map(|member| member.node).collect()
}

fn desired_nodes(topology: &Topology, group: GroupId) -> Vec<NodeId> {
    topology.placement(group).expect("known").desired.clone()
}

#[test]
fn a_manually_moved_group_stays_pinned_until_one_of_its_nodes_leaves() {
    let group = GroupId(4);
    let mut topology = bootstrapped(5, 1, 13);
    let before = desired_nodes(&topology, group);
    let to = (1..=5).map(NodeId).find(|node| !before.contains(node)).expect("a free node");
    let moved = topology.desired_after_move(group, Some(before[2]), to, &all(&topology)).expect("it may move");
    assert_eq!(moved, [before[0], before[1], to]);
    apply_checked(&mut topology, &Change::Pinned { group, desired: moved.clone() });
    settle(&mut topology);
    assert_eq!(topology.placement(group).map(|one| (one.desired.len(), one.is_pinned)), Some((3, true)));
    assert!(desired_nodes(&topology, group).iter().all(|node| moved.contains(node)), "balancing moves others instead");
    assert!(spread(&topology, |node| topology.partition_load(node)) <= 1);
    assert_eq!(
        topology.desired_after_move(group, None, to, &all(&topology)),
        Ok(desired_nodes(&topology, group)),
        "a repeated order"
    );
    assert_eq!(topology.check(&Change::Pinned { group, desired: moved }), Ok(false));

    apply_checked(&mut topology, &Change::MemberStateChanged { node: to, state: MemberState::Leaving });
    settle(&mut topology);
    assert_eq!(topology.placement(group).map(|one| (one.desired.contains(&to), one.is_pinned)), Some((false, false)));
}

#[test]
fn an_invalid_manual_move_is_refused_with_an_explanation() {
    let mut topology = bootstrapped(5, 5, 6);
    let group = GroupId(3);
    let nodes = desired_nodes(&topology, GroupId(3));
    let mut others = (1..=5).map(NodeId).filter(|node| !nodes.contains(node));
    let free = others.next().expect("a free node");
    let other = others.next().expect("another one");
    let refused = |topology: &Topology, from: Option<NodeId>, to, reachable: &BTreeSet<NodeId>| {
        topology.desired_after_move(group, from, to, reachable).expect_err("refused")
    };
    let reachable = all(&topology);
    for (from, to, message) in [
        (None, NodeId(9), "node 9 is not a member of this cluster"),
        (Some(free), NodeId(9), "partition 3 is not on node"),
        (Some(nodes[0]), nodes[1], "already has a replica on node"),
    ] {
        assert!(refused(&topology, from, to, &reachable).contains(message), "{message}");
    }
    let without = |gone: NodeId| reachable.iter().copied().filter(|node| *node != gone).collect::<BTreeSet<_>>();
    assert!(refused(&topology, None, free, &without(free)).contains("cannot be reached"));
    assert!(refused(&topology, Some(nodes[0]), free, &without(nodes[1])).contains("would have no quorum"));
    let moved = topology.desired_after_move(group, None, free, &without(nodes[1])).expect("the missing replica moves");
    assert!(!moved.contains(&nodes[1]));

    apply_checked(&mut topology, &Change::Pinned { group, desired: moved.clone() });
    let again = refused(&topology, None, other, &reachable);
    assert!(again.contains("nethical cluster partition cancel 3"), "{again}");
    apply_checked(&mut topology, &Change::Pinned { group, desired: nodes.clone() });
    assert_eq!(desired_nodes(&topology, group), nodes, "a move can be taken back at any time");
    apply_checked(&mut topology, &Change::MemberStateChanged { node: free, state: MemberState::Draining });
    assert!(refused(&topology, None, free, &reachable).contains("is draining and cannot receive replicas"));
}

#[test]
fn a_manual_move_does_not_reduce_the_number_of_regions() {
    let topology = bootstrapped(6, 3, 4);
    let group = GroupId(2);
    let nodes = desired_nodes(&topology, GroupId(2));
    let to = (1..=6).map(NodeId).find(|node| !nodes.contains(node)).expect("a free node");
    let near = nodes.iter().copied().find(|node| topology.region(*node) == topology.region(to)).expect("its region");
    let moved = topology.desired_after_move(group, None, to, &all(&topology)).expect("it may move");
    assert!(!moved.contains(&near), "the replica in the same region moves");
    let far = nodes.iter().copied().find(|node| *node != near).expect("another region");
    let refused =
        topology.desired_after_move(group, Some(far), to, &all(&topology)).expect_err("two would be in one region");
    assert!(refused.contains("fewer regions"), "{refused}");
}

#[test]
fn a_replaced_node_moves_its_replicas_to_the_designated_node() {
    let mut topology = bootstrapped(5, 1, 23);
    let old = NodeId(2);
    let new = join(&mut topology, "region-0");
    let left = topology.groups.iter().filter(|one| one.desired.contains(&old)).map(|one| one.group).collect::<Vec<_>>();
    let change = Change::Replaced { node: old, with: new };
    let predicted = topology.predict_moves(&change, &all(&topology), NONE);
    apply_checked(&mut topology, &change);
    assert_eq!(topology.check(&change), Ok(false), "a repeated order");
    let (moved, receivers) = settle(&mut topology);
    assert_eq!((moved, receivers), (left.len(), BTreeSet::from([new])), "all of its replicas, and no others");
    assert!(
        predicted.keys().eq(&left) && predicted.iter().all(|(group, nodes)| desired_nodes(&topology, *group) == *nodes)
    );
    assert_eq!(topology.member(old).map(|member| member.state), Some(MemberState::Left));
}

#[test]
fn a_repeated_request_to_remove_a_node_is_never_refused() {
    let node = NodeId(2);
    let with = NodeId(5);
    let became = |node, state| Change::MemberStateChanged { node, state };
    for order in [Change::Replaced { node, with }, became(node, MemberState::Leaving), became(node, MemberState::Lost)]
    {
        let mut topology = bootstrapped(5, 1, 6);
        apply_checked(&mut topology, &order);
        apply_checked(&mut topology, &became(with, MemberState::Leaving));
        assert_eq!(topology.check(&order), Ok(false), "{order:?} while node {with} leaves too");
        apply_checked(&mut topology, &became(with, MemberState::Up));
        settle(&mut topology);
        assert_eq!(topology.member(node).map(|member| member.state), Some(MemberState::Left));
        assert_eq!(topology.check(&order), Ok(false), "{order:?} after the node has left");
    }
}

#[test]
fn a_replacement_that_would_worsen_a_placement_is_refused() {
    let mut topology = bootstrapped(3, 3, 6);
    assert!(topology.check(&Change::Replaced { node: NodeId(1), with: NodeId(2) }).is_err(), "no node is free");
    let new = join(&mut topology, "region-2");
    let message =
        topology.check(&Change::Replaced { node: NodeId(1), with: new }).expect_err("it is in another region");
    assert!(message.contains("fewer regions") && message.ends_with("add a node in region-1"), "{message}");
    assert_eq!(topology.check(&Change::Replaced { node: NodeId(2), with: new }), Ok(true));
    for (node, with) in [(NodeId(2), NodeId(2)), (NodeId(2), NodeId(8)), (NodeId(8), new)] {
        assert!(topology.check(&Change::Replaced { node, with }).is_err(), "{node} by {with}");
    }
    apply_checked(&mut topology, &Change::Replaced { node: NodeId(2), with: new });
    apply_checked(&mut topology, &Change::MemberStateChanged { node: NodeId(2), state: MemberState::Up });
    assert!(topology.replacements.is_empty(), "it stays after all");
}

#[test]
fn no_moves_are_predicted_for_a_drain() {
    let topology = bootstrapped(3, 3, 6);
    let drained = Change::MemberStateChanged { node: NodeId(1), state: MemberState::Draining };
    assert!(topology.predict_moves(&drained, &all(&topology), NONE).is_empty());
}

#[test]
fn a_cluster_stays_balanced_while_it_grows_and_shrinks() {
    for (regions, partitions) in [(1, 12), (3, 6), (3, 12), (3, 48), (5, 12), (5, 30)] {
        let mut topology = bootstrapped(3, regions, partitions);
        for turn in 4..19 {
            match turn {
                ..13 => drop(join(&mut topology, &format!("region-{}", turn % regions))),
                _ => apply_checked(
                    &mut topology,
                    &Change::MemberStateChanged { node: NodeId(turn - 12), state: MemberState::Leaving },
                ),
            }
            let (moved, _) = settle(&mut topology);
            let case = format!("{regions} regions, {partitions} partitions, turn {turn}");
            // Apart from the replicas that it receives, a new node causes at most two more moves:
            // one to balance leaders, and one to adjust the control group's voters.
            let own = topology.group_load(NodeId(turn));
            assert!(turn >= 13 || moved <= own + 2, "{case}: {moved} replicas moved for {own}");
            assert!(spread(&topology, |node| leader_counts(&topology, node)) <= 1, "{case}: leaders");
            for one in topology.active_members() {
                let mut near = topology.active_members().filter(|other| other.region == one.region);
                assert!(
                    near.all(|other| topology.partition_load(one.node) <= topology.partition_load(other.node) + 1),
                    "{case}"
                );
            }
        }
    }
}

#[test]
fn a_cluster_that_grows_into_three_regions_survives_the_loss_of_each() {
    let mut topology = bootstrapped(3, 1, 12);
    for region in ["b", "c"] {
        join(&mut topology, region);
        settle(&mut topology);
    }
    assert_eq!([4, 5].map(|node| topology.group_load(NodeId(node))), [13, 13]);
}

#[test]
fn nothing_moves_to_a_node_that_is_unreachable_or_full() {
    let mut topology = bootstrapped(3, 1, 4);
    let old = all(&topology);
    let four = join(&mut topology, "region-0");
    assert_eq!(topology.next_change(&old, NONE), None);
    assert_eq!(topology.next_change(&all(&topology), &[four].into()), None);
    assert!(topology.next_change(&all(&topology), &old).is_some(), "a new node relieves full ones");
    for order in [
        Change::MemberStateChanged { node: NodeId(1), state: MemberState::Leaving },
        Change::Replaced { node: NodeId(1), with: four },
        Change::Pinned { group: GroupId::CONTROL, desired: vec![NodeId(1), NodeId(2), four] },
    ] {
        let reason = "partition 1 would move to a nearly full disk: free up space on node 4";
        assert_eq!(topology.check_destinations(&order, &all(&topology), &[four].into()), Err(reason.to_owned()));
        assert_eq!(topology.check_destinations(&order, &all(&topology), &old), Ok(()));
    }
}

#[test]
fn moves_to_a_dead_node_are_redirected_to_its_replacement() {
    let mut topology = bootstrapped(3, 1, 12);
    let dead = join(&mut topology, "region-0");
    while let Some(change) = topology.next_change(&all(&topology), NONE) {
        apply_checked(&mut topology, &change);
    }
    let replacement = join(&mut topology, "region-0");
    apply_checked(&mut topology, &Change::Replaced { node: dead, with: replacement });
    let reachable = [1, 2, 3, 5].map(NodeId).into();
    while let Some(change) = topology.next_change(&reachable, NONE) {
        apply_checked(&mut topology, &change);
    }
    assert_eq!((topology.group_load(dead), topology.group_load(replacement)), (0, 2));
}

#[test]
fn no_group_starts_moving_without_a_quorum_and_a_destination() {
    let mut topology = bootstrapped(5, 1, 12);
    let reachable = [3, 4, 5].map(NodeId).into();
    let leave = Change::MemberStateChanged { node: NodeId(1), state: MemberState::Leaving };
    apply_checked(&mut topology, &leave);
    for placement in topology.clone().converge(&reachable, NONE).groups.split_off(1) {
        let had_both = [1, 2].iter().all(|node| desired_nodes(&topology, placement.group).contains(&NodeId(*node)));
        assert_eq!(placement.desired.contains(&NodeId(1)), had_both, "{placement:?}");
    }
    let refused = bootstrapped(4, 1, 12).check_destinations(&leave, &[1, 2, 3].map(NodeId).into(), NONE);
    assert!(refused.expect_err("the only spare is dead").contains("node 4 cannot be reached"));
}

#[test]
fn an_unreachable_member_is_not_shown_as_up() {
    assert_eq!([true, false].map(|is_reachable| MemberState::Up.display_name(is_reachable)), ["up", "down"]);
    assert_eq!(MemberState::Leaving.display_name(false), "leaving");
}

#[test]
fn an_upgrade_is_finalized_only_if_every_member_supports_it_and_then_excludes_older_binaries() {
    use crate::version::{ClusterVersion, Release, VersionRange};

    let next = ClusterVersion::FIRST.next();
    let old = Release::default();
    let new = Release { versions: VersionRange { newest: next, ..old.versions }, ..old.clone() };
    let announce = |node, release: &Release| Change::ReleaseAnnounced { node: NodeId(node), release: release.clone() };
    let mut topology = bootstrapped(2, 1, 1);
    let finalize = Change::Finalized(next);

    topology.apply(&announce(1, &new));
    assert_eq!(topology.check(&finalize), Err("node 2 has not reported its release yet".to_owned()));
    topology.apply(&announce(2, &new));
    assert_eq!(topology.check(&finalize), Ok(true));
    topology.apply(&announce(2, &old));
    assert!(topology.check(&finalize).is_err(), "node 2 was rolled back");

    topology.apply(&announce(2, &new));
    topology.apply(&finalize);
    assert_eq!(topology.check(&finalize), Ok(false));
    let joining = Member::new(&RingNode::in_region(NodeId(3), "a"), MemberState::Joining);
    let admit = |release| topology.check(&Change::Admitted(Member { release: Some(release), ..joining.clone() }));
    assert!(admit(old).is_err_and(|reason| reason.contains("too old")));
    assert_eq!(admit(new), Ok(true));
}

/// Returns a single node whose groups are moving to itself and two new nodes.
fn growing_to_three() -> Topology {
    let mut topology = bootstrapped(1, 1, 1);
    join(&mut topology, "region-0");
    join(&mut topology, "region-0");
    for _ in 0..topology.groups.len() {
        let change = topology.next_change(&all(&topology), NONE).expect("a group has one replica");
        apply_checked(&mut topology, &change);
    }
    assert!(topology.groups.iter().all(|placement| placement.desired.len() == 3 && !placement.is_settled));
    topology
}

#[test]
fn nodes_that_are_not_voters_yet_are_not_needed_for_a_quorum() {
    let mut topology = growing_to_three();
    let has_quorum_alone = |topology: &Topology| topology.groups[0].may_have_quorum(|node| node == NodeId(1));
    assert_eq!(topology.groups[0].confirmed_voters(), [NodeId(1)]);
    assert!(has_quorum_alone(&topology));

    settle(&mut topology);
    assert_eq!(topology.groups[0].confirmed_voters().len(), 3);
    assert!(!has_quorum_alone(&topology));
}

#[test]
fn forgetting_the_nodes_that_failed_to_join_ends_the_moves_to_them() {
    let mut topology = growing_to_three();
    for node in [NodeId(2), NodeId(3)] {
        apply_checked(&mut topology, &Change::MemberStateChanged { node, state: MemberState::Lost });
    }

    while let Some(change) = topology.next_change(&all(&topology), NONE) {
        apply_checked(&mut topology, &change);
    }
    for placement in &topology.groups {
        assert_eq!(placement.desired, [NodeId(1)], "partition {}", placement.group);
    }
}

/// Returns a cluster of three nodes and three partitions that `count` further nodes have just joined.
fn joined_at_once(count: u64) -> Topology {
    let mut topology = bootstrapped(3, 3, 3);
    for number in 0..count {
        join(&mut topology, &format!("region-{}", number % 3));
    }
    topology
}

/// Completes the moves, setups and handoffs that are in progress, without planning new ones.
fn finish_changes(topology: &mut Topology) {
    for Handoff { id, slots, .. } in topology.handoffs().cloned().collect::<Vec<_>>() {
        topology.apply(&Change::HandoffDecided { id, decision: HandoffDecision::Commit });
        topology.apply(&Change::HandoffFinished { id, moved: slots });
    }
    for ReplicaPlacement { group, desired, former, is_open, .. } in topology.groups.clone() {
        topology.apply(&Change::Settled { group, nodes: desired });
        for node in former {
            topology.apply(&Change::Wiped { group, node });
        }
        if !is_open {
            topology.apply(&Change::PartitionOpened { group });
        }
    }
}

#[test]
fn no_slot_moves_twice_when_several_nodes_join_at_once() {
    let mut topology = joined_at_once(6);
    let mut moved_slots = BTreeSet::new();
    loop {
        match topology.next_change(&all(&topology), NONE) {
            Some(change) => apply_checked(&mut topology, &change),
            None if topology.is_changing() => {
                for slot in topology.handoffs().flat_map(|handoff| &handoff.slots) {
                    assert!(moved_slots.insert(*slot), "{slot:?} moved twice");
                }
                finish_changes(&mut topology);
            }
            None => break,
        }
    }
    assert_eq!(topology.partitions().count(), 9);
    assert!(!moved_slots.is_empty());
}

#[test]
fn a_partition_that_keeps_failing_to_start_does_not_block_handoffs_to_the_others() {
    let mut topology = joined_at_once(2);
    let add_partition = |topology: &mut Topology| loop {
        let change = topology.next_change(&all(topology), NONE).expect("a node has no partition");
        apply_checked(topology, &change);
        if let Change::PartitionAdded { group, .. } = change {
            return group;
        }
        finish_changes(topology);
    };
    let healthy = add_partition(&mut topology);
    finish_changes(&mut topology);
    let failing = add_partition(&mut topology);
    apply_checked(&mut topology, &Change::PartitionDropped { group: failing });
    add_partition(&mut topology);

    let change = topology.next_change(&all(&topology), NONE);
    assert!(matches!(&change, Some(Change::HandoffBegun(handoff)) if handoff.to == healthy), "{change:?}");
}
