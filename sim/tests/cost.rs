//! Counts what a decision costs, and what an idle cluster costs, so that speed cannot be lost
//! unnoticed. Counts hold on a busy machine, where times do not.
//!
//! Three nodes run on simulated time with the real QUIC transport, from routing to reply. System
//! calls are counted at the seams of the simulator: datagrams, syncs and wake-ups. Allocations
//! include those of the simulated network and disks. The listeners are not part of this test.
//!
//! The allocator counts for the whole process, so this program has a single test. To see its
//! counts, run `cargo test --workspace --test cost -- --nocapture`.

use std::alloc::System;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use nethical_cluster::api::Service;
use nethical_env::Clock;
use nethical_protocol::action::Action;
use nethical_protocol::decision::{Decision, Verdict};
use nethical_sim::engine::clock::SimClock;
use nethical_sim::engine::rng;
use nethical_sim::plan::tenants::SPREAD;
use nethical_sim::plan::{Net, Plan};
use nethical_sim::scenario::draft::PlanBuilder;
use nethical_sim::trace::Trace;
use nethical_sim::watch::Invariants;
use nethical_sim::workload::Workload;
use nethical_sim::world::{Fleet, RunningNode};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// What is counted, for all nodes together. A wake-up is a moment at which any node has work.
const COUNTED: [&str; 6] = ["allocations", "allocated bytes", "datagrams", "syncs", "written bytes", "wake-ups"];

/// The most that each case may cost, in the order of [`COUNTED`]. Lower a ceiling when its count
/// falls. Raise one only with a reason in the commit's message.
const CEILINGS: [(Case, [f64; 6]); 3] = [
    (Case::Decisions { batch: 1, calls: 1_000 }, [350.0, 97_000.0, 4.5, 3.2, 4_800.0, 2.2]),
    (Case::Decisions { batch: 64, calls: 50 }, [112.0, 43_000.0, 1.15, 0.06, 3_800.0, 0.04]),
    (Case::Idle { seconds: 30 }, [2_900.0, 660_000.0, 122.0, 0.2, 120.0, 120.0]),
];

/// Number of agents that take turns.
const AGENTS: usize = 64;
/// Time in which leaders find their nodes, and background tasks finish what came before a case.
const SETTLING: Duration = Duration::from_secs(15);
/// Time in which leaders add earlier decisions to the hourly sums, which is no work of an idle node.
const SUMMING: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
enum Case {
    /// Calls to the leader, each after the answer to the last. Counts are for one decision.
    Decisions { batch: usize, calls: usize },
    /// No calls. Counts are for one second.
    Idle { seconds: u64 },
}

/// Returns three nodes side by side, with the timers of production and a limit that denies nothing.
fn plan() -> Plan {
    let builder = PlanBuilder::three(1).fleet(|fleet| {
        fleet.partitions = 1;
        fleet.heartbeat_ms = 200;
        fleet.election_ms = (600, 900);
        fleet.sync_ms = (1, 1);
        fleet.latency_ms.iter_mut().for_each(|row| row.fill(0));
    });
    let builder =
        builder.work(|work| (work.pace, work.suspicious_permille, work.large_permille) = ((10_000, 10_000), 0, 0));
    Plan { net: Net::Quic, ..builder.done() }
}

/// Returns the totals since the start, in the order of [`COUNTED`].
fn totals(fleet: &Fleet) -> [u64; 6] {
    let memory = ALLOCATOR.stats();
    let disks = fleet.nodes().into_iter().map(|node| fleet.disk(node).counts());
    let (syncs, written) = disks.fold((0, 0), |(syncs, bytes), disk| (syncs + disk.syncs, bytes + disk.written_bytes));
    let wake_ups = tokio::runtime::Handle::current().metrics().worker_park_count(0);
    let allocations = (memory.allocations + memory.reallocations) as u64;
    [allocations, memory.bytes_allocated as u64, fleet.datagrams(), syncs, written, wake_ups]
}

/// Returns the actions of some calls.
fn calls_of(workload: &Workload, batch: usize, calls: usize, rng: &mut ChaCha12Rng) -> Vec<Vec<Action>> {
    let mut actions = (0..AGENTS)
        .cycle()
        .map(|agent| Action { wants_receipt: false, ..workload.action(SPREAD, &format!("agent-{agent}"), rng) });
    (0..calls).map(|_| actions.by_ref().take(batch).collect()).collect()
}

/// Makes one call after the other. Returns the last decision.
async fn decide(node: &RunningNode, calls: Vec<Vec<Action>>) -> Decision {
    let service = node.service.clone();
    let client = node.scope.spawn(async move {
        let mut last = None;
        for actions in calls {
            for answer in service.decide(actions, Duration::from_secs(3)).await {
                let decision = answer.result.expect("a calm cluster decides");
                assert_ne!(decision.verdict, Verdict::Block, "denials take shorter ways: {decision:?}");
                last = Some(decision);
            }
        }
        last.expect("there are actions")
    });
    client.await.expect("the client ends")
}

/// Runs a case. Returns its counts for one decision or one second.
async fn measure(workload: &Workload, case: Case, rng: &mut ChaCha12Rng) -> [f64; 6] {
    let fleet = &workload.fleet;
    fleet.clock().sleep(SETTLING).await;
    let (before, units) = match case {
        Case::Idle { seconds } => {
            fleet.clock().sleep(SUMMING).await;
            let before = totals(fleet);
            fleet.clock().sleep(Duration::from_secs(seconds)).await;
            (before, seconds as f64)
        }
        Case::Decisions { batch, calls } => {
            // The first call starts the actors, and shows which group decides.
            let (_, any) = fleet.running_nodes().remove(0);
            let group = decide(&any, calls_of(workload, AGENTS, 1, rng)).await.decision_id.log.group;
            let leader = any.handles.replicas.known_leader(group).and_then(|node| fleet.node(node));
            let actions = calls_of(workload, batch, calls, rng);
            let before = totals(fleet);
            decide(&leader.expect("the group has a leader"), actions).await;
            (before, (batch * calls) as f64)
        }
    };
    let after = totals(fleet);
    std::array::from_fn(|index| (after[index] - before[index]) as f64 / units)
}

#[tokio::test(start_paused = true)]
async fn decisions_and_idle_seconds_cost_no_more_than_their_ceilings() {
    let plan = plan();
    let clock = SimClock::begin();
    let fleet = Fleet::new(&plan, clock.clone(), Trace::new(false), Invariants::new(clock), None);
    fleet.nodes().into_iter().for_each(|node| fleet.start(node));
    let mut rng = rng::fork(plan.seed, "cost");
    let (history, callers) = Default::default();
    let workload = Workload { fleet, work: plan.work, history, callers, seed: plan.seed };
    workload.set_up(&mut rng).await.expect("tenants and limits are made");
    let mut exceeded = Vec::new();
    for (case, ceilings) in CEILINGS {
        println!("{case:?}");
        let counts = measure(&workload, case, &mut rng).await;
        for ((name, count), ceiling) in COUNTED.into_iter().zip(counts).zip(ceilings) {
            println!("  {name:<16}{count:>12.2} of at most {ceiling}");
            if count > ceiling {
                exceeded.push(format!("{case:?}: {count:.2} {name}, more than {ceiling}"));
            }
        }
    }
    workload.fleet.end();
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}
