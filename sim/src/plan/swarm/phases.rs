//! Varies how a plan begins and ends. The cluster may start with one node or with a slow disk, and
//! the plan may end with a permanent fault. Bit rot may also hit a node that keeps running.
//!
//! Each choice has a separate random number generator, so it does not change the rest of a seed's
//! plan.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::BOOTSTRAPPED_BY_MS;
use crate::engine::rng;
use crate::plan::fault::{Fault, ScheduledFault};
use crate::plan::{AdminOp, AdminOpKind, FAULT_FREE_PERIOD, PERMANENT_MS, Plan};

/// Plans of lower seeds must not change, because tests and documentation rely on them.
const FROM_SEED: u64 = 1_000;
/// Duration of a slow disk at the first start, in milliseconds.
const SLOW_START_MS: u64 = 10_000;
/// Pause before a permanent fault, in milliseconds. The `availability` check needs a stable cluster.
const SETTLE_MS: u64 = 6_000;
/// Maximum size of a fleet that gets a permanent fault. Larger fleets are too slow to simulate.
const PERMANENT_NODES_MAX: usize = 9;

/// Applies all variations to an otherwise complete plan. The plan may become longer.
pub(super) fn apply_variations(plan: &mut Plan) {
    if plan.seed < FROM_SEED {
        return;
    }
    start_with_one_node(plan);
    corrupt_while_running(plan);
    start_with_slow_disk(plan);
    append_permanent_fault(plan);
}

/// Makes half of the three-node clusters without homes or a disaster start with one node, which the
/// other two join.
fn start_with_one_node(plan: &mut Plan) {
    let mut rng = rng::fork(plan.seed, "one node");
    let is_eligible = plan.fleet.regions.len() == 3
        && plan.fleet.replicas == 3
        && plan.fleet.homes.is_empty()
        && plan.disaster.is_none();
    if !is_eligible || rng.random_bool(0.5) {
        return;
    }

    // A single node can neither recover lost data nor detect that its clock is wrong.
    plan.faults
        .retain(|scheduled| !scheduled.fault.may_lose_data() && !matches!(scheduled.fault, Fault::ClockJump { .. }));

    plan.fleet.spares = 2;
    for _ in 0..plan.fleet.spares {
        let at_ms = rng.random_range(BOOTSTRAPPED_BY_MS + 1_000..plan.length_ms / 2);
        plan.workload.admin_ops.push(AdminOp { at_ms, kind: AdminOpKind::Join });
    }
    plan.workload.admin_ops.sort_by_key(|op| op.at_ms);
}

/// Makes half of all bit flips happen while the node is running.
fn corrupt_while_running(plan: &mut Plan) {
    let mut rng = rng::fork(plan.seed, "live rot");
    for scheduled in &mut plan.faults {
        if let Fault::BitRot { node, file } = &scheduled.fault
            && rng.random_bool(0.5)
        {
            scheduled.fault = Fault::LiveBitRot { node: *node, file: file.clone() };
        }
    }
}

/// Gives one in five clusters a slow disk during bootstrap, and postpones the rest of the plan.
fn start_with_slow_disk(plan: &mut Plan) {
    let mut rng = rng::fork(plan.seed, "slow start");
    if !rng.random_ratio(1, 5) {
        return;
    }

    plan.length_ms += SLOW_START_MS;
    plan.faults.iter_mut().for_each(|scheduled| scheduled.at_ms += SLOW_START_MS);
    plan.workload.admin_ops.iter_mut().for_each(|op| op.at_ms += SLOW_START_MS);

    let node = rng.random_range(1..=plan.fleet.initial_members().len() as u64);
    let fault = Fault::SlowDisk { node, delay_ms: rng.random_range(100..=250) };
    let id = next_fault_id(plan);
    plan.faults.insert(0, ScheduledFault { id, at_ms: 0, for_ms: SLOW_START_MS, fault });
}

/// Extends a quarter of the eligible plans with a permanent fault that overlaps no other fault.
///
/// A plan in which a replica may lose its data is not eligible. Such a replica cannot vote for a
/// while, but the topology does not show this.
fn append_permanent_fault(plan: &mut Plan) {
    let mut rng = rng::fork(plan.seed, "permanent fault");
    let is_eligible = plan.fleet.regions.len() <= PERMANENT_NODES_MAX
        && !plan.faults.iter().any(|scheduled| scheduled.fault.may_lose_data());
    if !is_eligible || !rng.random_ratio(1, 4) {
        return;
    }

    let mut nodes: Vec<u64> = plan.nodes().into_iter().map(|node| node.0).collect();
    nodes.shuffle(&mut rng);
    let node = nodes[0];
    let fault = match rng.random_range(0..10) {
        0 | 1 => Fault::BrokenLink { ends: [node, nodes[1]] },
        2 => Fault::Cut { from: vec![node], to: vec![nodes[1]] },
        3 => Fault::Cut { from: vec![node], to: nodes[1..].to_vec() },
        4 if rng.random_bool(0.5) => Fault::Firewall { node },
        4 => Fault::Cut { from: nodes[1..].to_vec(), to: vec![node] },
        5 | 6 => Fault::StalledDisk { node },
        7 if rng.random_bool(0.5) => Fault::FailingDisk { node },
        7 => Fault::FullDisk { node },
        8 => Fault::ClockJump { node, by_ms: rng.random_range(2_000..3_600_000) },
        _ => Fault::ClockJump { node, by_ms: rng.random_range(-3_600_000..-2_000) },
    };

    let scheduled =
        ScheduledFault { id: next_fault_id(plan), at_ms: plan.length_ms + SETTLE_MS, for_ms: PERMANENT_MS, fault };
    plan.length_ms = scheduled.end_ms() + FAULT_FREE_PERIOD.as_millis() as u64 / 2;
    plan.faults.push(scheduled);

    // These knobs make even a healthy cluster refuse requests.
    plan.knobs.remove("seal.lag-bytes");
    plan.knobs.remove("table.request_ids");
}

fn next_fault_id(plan: &Plan) -> u32 {
    plan.faults.iter().map(|scheduled| scheduled.id).max().unwrap_or(0) + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm;

    #[test]
    fn every_variation_occurs_and_gives_a_valid_plan() {
        let plans: Vec<Plan> = (FROM_SEED..FROM_SEED + 300).map(|seed| swarm::generate(seed, 60)).collect();
        let has_fault =
            |matches_fault: fn(&ScheduledFault) -> bool| plans.iter().any(|plan| plan.faults.iter().any(matches_fault));

        for plan in &plans {
            plan.validate().unwrap_or_else(|error| panic!("seed {}: {error:#}", plan.seed));
            assert_eq!(plan.requested_length_s.unwrap_or(plan.length_ms / 1_000), 60, "seed {}", plan.seed);
        }
        assert!(plans.iter().any(|plan| plan.fleet.initial_members().len() == 1));
        assert!(has_fault(|scheduled| scheduled.at_ms == 0));
        assert!(has_fault(|scheduled| matches!(scheduled.fault, Fault::LiveBitRot { .. })));
        assert!(has_fault(|scheduled| matches!(scheduled.fault, Fault::BrokenLink { .. })));
    }
}
