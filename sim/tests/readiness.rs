//! Checks that a new cluster can make decisions as soon as its nodes report that they are ready.
//!
//! Scripts and load balancers send their first request at that moment. The clients of the random plans
//! start later and retry, so those plans do not notice a node that is ready too early.

use std::time::Duration;

use nethical_env::Clock;
use nethical_protocol::ids::ReplicaId;
use nethical_sim::engine::clock::SimClock;
use nethical_sim::engine::trace::Trace;
use nethical_sim::environment::{Fleet, RunningNode};
use nethical_sim::invariants::Invariants;
use nethical_sim::scenario::builder::PlanBuilder;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time within which all nodes must be ready. It is shorter than the time after which a node stops
/// waiting for its partitions.
const START_TIME_MAX: Duration = Duration::from_secs(20);

/// Starts three nodes whose disks need `sync_ms` milliseconds for each sync.
fn start(partitions: u32, sync_ms: u64) -> Fleet {
    let builder = PlanBuilder::three_nodes(1).region_latency(2).fleet(|fleet| {
        fleet.partitions = partitions;
        fleet.sync_ms = (sync_ms, sync_ms);
    });
    let clock = SimClock::new_reference();
    let fleet = Fleet::new(&builder.build(), clock.clone(), Trace::new(false), Invariants::new(clock), None);
    for node in fleet.nodes() {
        fleet.start(node);
    }
    fleet
}

/// Returns the reason why one of the node's partitions cannot make decisions, if there is one.
fn find_problem(node: &RunningNode) -> Option<String> {
    for replica in node.handles.replicas.partitions() {
        let group = replica.group.id();
        if replica.machine.lock().ledger.subjects().current_kek_id().is_none() {
            return Some(format!("partition {group} has no key-encryption key"));
        }
        if let Some(leader_state) = replica.leader_state()
            && let Err(problem) = leader_state.check_may_decide()
        {
            return Some(format!("partition {group}: {problem}"));
        }
    }
    None
}

/// Waits until all nodes have been ready, and returns the problems that they had when they first were.
async fn wait_until_ready(fleet: &Fleet) -> Vec<String> {
    let mut starting = fleet.nodes();
    let mut problems = Vec::new();
    while !starting.is_empty() {
        assert!(fleet.clock().now() < START_TIME_MAX, "{starting:?} did not become ready");
        fleet.clock().sleep(POLL_INTERVAL).await;
        for (id, node) in fleet.running_nodes() {
            if starting.contains(&id) && node.handles.membership.is_ready() {
                starting.retain(|other| *other != id);
                problems.extend(find_problem(&node).map(|problem| format!("node {id}: {problem}")));
            }
        }
    }
    problems
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_ready_before_its_partitions_can_make_decisions() {
    let mut failures = Vec::new();
    for (partitions, sync_ms) in [(1, 1), (3, 1), (3, 20), (12, 1), (12, 20)] {
        let fleet = start(partitions, sync_ms);
        for problem in wait_until_ready(&fleet).await {
            failures.push(format!("{partitions} partitions, syncs of {sync_ms} ms: {problem}"));
        }
        fleet.stop();
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_ready_when_it_becomes_a_leader_soon_after_its_start() {
    let fleet = start(1, 1);
    wait_until_ready(&fleet).await;

    let nodes = fleet.running_nodes();
    let mut replicas = nodes.iter().flat_map(|(_, node)| node.handles.replicas.partitions());
    let leader = replicas.find(|replica| replica.leader_state().is_some()).expect("the partition has a leader");
    let voters = leader.group.progress().voters_by_replica;
    let (replica, successor) = voters.iter().find(|(id, _)| **id != leader.group.replica().0).expect("another voter");
    assert!(leader.group.transfer_leadership(ReplicaId(*replica)).await);

    let until = fleet.clock().now() + Duration::from_millis(300);
    let mut was_interrupted = false;
    while fleet.clock().now() < until {
        fleet.clock().sleep(POLL_INTERVAL).await;
        for (id, node) in &nodes {
            assert!(node.handles.membership.is_ready(), "node {id}: {:?}", node.handles.membership.readiness_checks());
            was_interrupted |= find_problem(node).is_some();
        }
    }
    assert!(was_interrupted, "the new leader was never observed before its first contact with the control group");
    assert_eq!(leader.group.leadership().borrow().leader, Some(*successor));
    fleet.stop();
}
