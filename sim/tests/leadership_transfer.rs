//! Checks that a transfer of leadership in a healthy cluster never fails an administrator's change.
//!
//! Nodes transfer leadership after every restart. The administrator of the random plans retries
//! after `outcome-unknown`, so those plans do not notice such a failure. A person must not retry,
//! because some changes are not idempotent.

use std::time::Duration;

use nethical_env::Clock;
use nethical_protocol::api::{EraseSubject, PlaceHold, PutTenant};
use nethical_protocol::control::{EraseSpec, HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{NodeId, ReplicaId};
use nethical_sim::engine::clock::SimClock;
use nethical_sim::engine::rng;
use nethical_sim::engine::trace::Trace;
use nethical_sim::environment::{Fleet, RunningNode};
use nethical_sim::invariants::Invariants;
use nethical_sim::plan::tenants::SPREAD_TENANT;
use nethical_sim::scenario::builder::PlanBuilder;
use nethical_sim::workload::Workload;

/// One-way latency between any two nodes.
const LATENCY_MS: u64 = 2;
/// Time within which a transfer must finish. It is shorter than an election timeout.
const TRANSFER_TIME_MAX: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Is committed by the control group.
    CreateTenant,
    /// Is committed by the agent's partition.
    Quarantine,
    /// Is committed by the control group, and then carried out by the partitions.
    Erase,
}

/// Makes `change` through `node`, for a tenant or an agent with a new `name`.
async fn make_change(node: &RunningNode, change: Change, name: String) -> Result<(), Problem> {
    let tenant = SPREAD_TENANT.to_owned();
    match change {
        Change::CreateTenant => {
            node.execute(PutTenant { tenant: name.clone(), body: TenantSpec::new(name) }).await?;
        }
        Change::Quarantine => {
            let spec = HoldSpec::new(HoldScope::Agent { tenant, agent: name });
            let body = HoldSpec { reason: "test".to_owned(), allow_unmatched: true, ..spec };
            node.execute(PlaceHold { body }).await?;
        }
        Change::Erase => {
            let body = EraseSpec { tenant, agent: name, allow_unmatched: true, ..EraseSpec::default() };
            node.execute(EraseSubject { body }).await?;
        }
    }
    Ok(())
}

/// Makes the leader of every Raft group transfer its leadership, and waits until the successors lead.
async fn transfer_all_groups(fleet: &Fleet) {
    let mut transfers = Vec::new();
    for (_, node) in fleet.running_nodes() {
        for group in node.handles.replicas.replicas() {
            if !group.leadership().borrow().is_leader {
                continue;
            }
            let voters = group.progress().voters_by_replica;
            let mut next_voters = voters.range(group.replica().0 + 1..).chain(&voters);
            let (replica, successor) = next_voters.next().expect("the group has voters");
            assert!(group.transfer_leadership(ReplicaId(*replica)).await);
            transfers.push((group, *successor));
        }
    }
    assert_eq!(transfers.len(), 2, "the control group and the partition each have a leader");

    fleet.clock().sleep(TRANSFER_TIME_MAX).await;
    for (group, successor) in transfers {
        assert_eq!(group.leadership().borrow().leader, Some(successor), "leader of group {}", group.id());
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_succeeds_whenever_leadership_is_transferred_during_it() {
    let builder = PlanBuilder::three_nodes(1).region_latency(LATENCY_MS).fleet(|fleet| {
        fleet.partitions = 1;
        fleet.sync_ms = (1, 1);
    });
    let plan = builder.build();
    let clock = SimClock::new_reference();
    let fleet = Fleet::new(&plan, clock.clone(), Trace::new(false), Invariants::new(clock.clone()), None);
    for node in fleet.nodes() {
        fleet.start(node);
    }
    let (history, api_keys) = Default::default();
    let workload = Workload { fleet: fleet.clone(), spec: plan.workload, history, api_keys, seed: plan.seed };
    workload.set_up(&mut rng::fork(plan.seed, "transfer")).await.expect("tenants and limits are created");

    let node = fleet.node(NodeId(1)).expect("the node is running");
    let mut failures = Vec::new();
    for change in [Change::CreateTenant, Change::Quarantine, Change::Erase] {
        // Start the transfer later and later, until the change always finishes first.
        for delay_ms in (0..).step_by(LATENCY_MS as usize) {
            let delay = Duration::from_millis(delay_ms);
            let mut has_overlapped = false;
            // Each round moves leadership to the next node, so the node that receives the change is
            // the old leader, the new leader and neither, once each.
            for round in 0..3 {
                let started_at = clock.now();
                let request = async {
                    let name = format!("{change:?}-{delay_ms}-{round}").to_lowercase();
                    if let Err(problem) = make_change(&node, change, name).await {
                        failures.push(format!("{change:?} with a transfer after {delay_ms} ms: {problem}"));
                    }
                    has_overlapped |= clock.now() - started_at >= delay;
                };
                let transfer = async {
                    clock.sleep(delay).await;
                    transfer_all_groups(&fleet).await;
                };
                futures::future::join(request, transfer).await;
            }
            if !has_overlapped {
                break;
            }
        }
    }
    fleet.stop();
    assert!(failures.is_empty(), "{failures:#?}");
}
