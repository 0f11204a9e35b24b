//! Generates a random plan from a seed. Each seed enables only some kinds of faults, so that one
//! kind cannot always mask the effects of another (swarm testing, Groce et al. 2012).
//!
//! Plans contain only faults that the cluster is guaranteed to survive. The cluster can survive the
//! loss of one machine's data, so all faults that destroy durable data target a single machine.

use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use rand_chacha::ChaCha12Rng;

use crate::engine::rng;
use crate::engine::runtimes::Runtime;
use crate::plan::fault::{Fault, ScheduledFault};
use crate::plan::{
    AdminOp, AdminOpKind, FAULT_FREE_PERIOD, FORMAT, FleetSpec, Net, Plan, SECONDS_MIN, TenantHomes, WorkloadSpec,
};

mod api_keys;
mod approvals;
mod disasters;
mod erasures;
mod fault_points;
mod homes;
mod keys;
mod limits;
mod members;
mod phases;
mod retention;
mod tiers;
mod upgrades;

pub use fault_points::{BUGGIFY_POINTS, FAULT_POINTS};

/// Time allowed for bootstrapping the Raft groups, in milliseconds. Random faults start only after
/// this time.
const BOOTSTRAPPED_BY_MS: u64 = 6_000;
/// Time before and after a fault that destroys a replica's data, in milliseconds, during which no
/// other machine crashes. Until the replica is rebuilt, the other replicas hold the only copies of
/// acknowledged writes.
const NO_CRASH_BEFORE_MS: u64 = 8_000;
const NO_CRASH_AFTER_MS: u64 = 14_000;
/// Minimum and maximum number of faults per ten seconds.
const FAULTS_PER_10_S: (u64, u64) = (18, 32);
/// Region names for generated plans and scenarios.
pub const REGIONS: [&str; 5] = ["us-east-1", "eu-west-1", "ap-south-1", "sa-east-1", "af-south-1"];

/// Plan properties that the caller specifies. All other properties are derived from the seed.
#[derive(Debug, Clone, Default)]
pub struct Shape {
    /// Number of nodes.
    pub nodes: Option<usize>,
    /// Number of partitions.
    pub partitions: Option<u32>,
    /// Number of replicas of each partition.
    pub replicas: Option<usize>,
    /// Interval between heartbeats, in milliseconds.
    pub heartbeat_ms: Option<u64>,
    /// Number of clients.
    pub clients: Option<u32>,
    /// Maximum number of actions in one call.
    pub batch_max: Option<u32>,
    /// Minimum and maximum pause between two requests of a client, in milliseconds.
    pub pause_ms: Option<(u64, u64)>,
    /// Minimum and maximum number of faults in ten seconds.
    pub faults_per_10_s: Option<(u64, u64)>,
    /// Transport for calls between nodes.
    pub net: Net,
    /// Whether the nodes share one Tokio runtime or each have their own.
    pub runtime: Runtime,
}

/// The kinds of faults that a seed enables or disables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultKind {
    Cut,
    Flap,
    Loss,
    Duplicate,
    Reorder,
    Gray,
    Bandwidth,
    Crash,
    Kill,
    MajorityCrash,
    RegionCrash,
    RollingRestart,
    SlowDisk,
    StalledDisk,
    FailingDisk,
    FullDisk,
    DataLoss,
    ClockJump,
    ClockDrift,
    StopAt,
    CrashDuringVote,
    WaitAt,
    Buggify,
}

/// All kinds of faults with their weights. A weight sets how often a kind is chosen relative to the
/// other enabled kinds.
const FAULT_WEIGHTS: [(FaultKind, u32); 23] = [
    (FaultKind::Cut, 10),
    (FaultKind::Flap, 4),
    (FaultKind::Loss, 6),
    (FaultKind::Duplicate, 4),
    (FaultKind::Reorder, 5),
    (FaultKind::Gray, 6),
    (FaultKind::Bandwidth, 3),
    (FaultKind::Crash, 5),
    (FaultKind::Kill, 3),
    (FaultKind::MajorityCrash, 3),
    (FaultKind::RegionCrash, 1),
    (FaultKind::RollingRestart, 1),
    (FaultKind::SlowDisk, 9),
    (FaultKind::StalledDisk, 4),
    (FaultKind::FailingDisk, 2),
    (FaultKind::FullDisk, 2),
    (FaultKind::DataLoss, 2),
    (FaultKind::ClockJump, 4),
    (FaultKind::ClockDrift, 4),
    (FaultKind::StopAt, 6),
    (FaultKind::CrashDuringVote, 4),
    (FaultKind::WaitAt, 12),
    (FaultKind::Buggify, 12),
];

/// Generates the plan for a seed. `seconds` must be at least [`SECONDS_MIN`].
///
/// The plan may be longer than `seconds`. A fleet with high latencies or a slow disk needs more time
/// for setup, and an outage or a permanent fault may be appended to the run.
pub fn generate(seed: u64, seconds: u64) -> Plan {
    generate_with_shape(seed, seconds, &Shape::default())
}

/// Like [`generate`], but uses the properties that `shape` specifies.
pub fn generate_with_shape(seed: u64, seconds: u64, shape: &Shape) -> Plan {
    let mut rng = rng::fork(seed, "plan");
    let length_ms = seconds.max(SECONDS_MIN) * 1_000;
    let shape = &mut shape.clone();
    let mut homes = homes::HomeGenerator::for_seed(seed, shape);
    let mut fleet = generate_fleet(&mut rng, shape);
    let mut workload = generate_workload(&mut rng, length_ms, shape);
    let mut knobs = limits::generate_knobs(&mut rng);
    let mut generator = FaultGenerator {
        rng,
        data_loss_node: 0,
        clock_fault_node: 0,
        length_ms,
        regions: fleet.regions.clone(),
        faults: Vec::new(),
    };
    generator.data_loss_node = generator.random_node();
    generator.clock_fault_node = generator.random_node();
    let (min, max) = shape.faults_per_10_s.unwrap_or(FAULTS_PER_10_S);
    generator.add_random_faults(min, max);
    if let Some(homes) = &mut homes {
        homes.assign_localities(&mut fleet);
        generator.faults.extend(homes.generate_outages(&fleet, length_ms));
    }
    let mut faults = generator.finish();
    members::add_move_delay(&mut faults, seed, length_ms);
    let net = shape.net;
    let runtime = shape.runtime;
    approvals::add_approvals_and_holds(&mut workload, &mut knobs, seed, length_ms);
    members::add_membership_changes(&mut fleet, &mut workload, seed, length_ms);
    api_keys::add_api_keys(&mut workload, &mut knobs, seed, length_ms);
    limits::add_full_tables(&mut workload, &mut knobs, seed);
    let mut plan = Plan {
        format: FORMAT.to_owned(),
        seed,
        net,
        runtime,
        length_ms,
        requested_length_s: None,
        fleet,
        workload,
        knobs,
        planted: None,
        faults,
        disaster: None,
    };
    if let Some(homes) = homes {
        homes.finish(&mut plan);
        plan.requested_length_s = Some(seconds).filter(|_| plan.length_ms != length_ms);
    }
    disasters::add_disaster(&mut plan);
    upgrades::add_upgrade(&mut plan);
    phases::apply_variations(&mut plan);
    plan.requested_length_s = Some(seconds).filter(|_| plan.length_ms != length_ms);
    plan
}

fn generate_fleet(rng: &mut ChaCha12Rng, shape: &Shape) -> FleetSpec {
    let node_count = shape.nodes.unwrap_or_else(|| *[3, 3, 3, 4, 5, 5, 5, 7, 9].choose(rng).expect("not empty"));
    let region_count = rng.random_range(1..=node_count.min(REGIONS.len()));
    let region_of = |node: usize| node % region_count;
    let mut region_latency_ms = vec![vec![1; region_count]; region_count];
    for (from, row) in region_latency_ms.iter_mut().enumerate() {
        for (to, latency) in row.iter_mut().enumerate() {
            *latency = if from == to { 1 } else { rng.random_range(5..60) };
        }
    }
    let latency =
        |from: usize, to: usize| if from == to { 0 } else { region_latency_ms[region_of(from)][region_of(to)] };
    let heartbeat_ms = shape.heartbeat_ms.unwrap_or_else(|| *[200, 300, 500].choose(rng).expect("not empty"));
    FleetSpec {
        regions: (0..node_count).map(|node| REGIONS[region_of(node)].to_owned()).collect(),
        zones: Vec::new(),
        homes: Vec::new(),
        replace_after_s: None,
        revocation_extension_s: 0,
        spares: 0,
        partitions: shape.partitions.unwrap_or_else(|| rng.random_range(2..=6)),
        replicas: shape.replicas.unwrap_or_else(|| if node_count >= 5 && rng.random_ratio(1, 5) { 5 } else { 3 }),
        heartbeat_ms,
        election_ms: (heartbeat_ms * 3, heartbeat_ms * 9 / 2),
        latency_ms: (0..node_count).map(|from| (0..node_count).map(|to| latency(from, to)).collect()).collect(),
        sync_ms: *[(1, 4), (1, 9), (2, 30)].choose(rng).expect("not empty"),
        wall_offset_ms: (0..node_count).map(|_| rng.random_range(-60..=60)).collect(),
    }
}

fn generate_workload(rng: &mut ChaCha12Rng, length_ms: u64, shape: &Shape) -> WorkloadSpec {
    let spread_agents = rng.random_range(4..24);
    let agent_rate = (rng.random_range(1..4), rng.random_range(2..8));
    let daily_budget = length_ms / 1_000 * rng.random_range(4..40);
    let first_ms = BOOTSTRAPPED_BY_MS + 1_000;
    let last_ms = length_ms - FAULT_FREE_PERIOD.as_millis() as u64;
    let mut admin_ops = Vec::new();
    for _ in 0..rng.random_range(2..=2 + length_ms / 15_000) {
        let at_ms = rng.random_range(first_ms..last_ms);
        let op = match rng.random_range(0..8) {
            0..=2 => {
                let agent = rng.random_range(0..spread_agents);
                AdminOpKind::Quarantine { agent, for_ms: rng.random_range(1_000..15_000) }
            }
            3 => AdminOpKind::SetAgentRate {
                rate: rng.random_range(1..=agent_rate.0),
                burst: rng.random_range(1..=agent_rate.1),
            },
            6..8 => AdminOpKind::HoldTenant { for_ms: rng.random_range(1_000..6_000), expires: rng.random_bool(0.5) },
            4 => AdminOpKind::SetDailyBudget { cap: rng.random_range(1..=daily_budget) },
            _ => AdminOpKind::Policy { strict: rng.random_bool(0.5) },
        };
        admin_ops.push(AdminOp { at_ms, kind: op });
    }
    let agent = rng.random_range(0..spread_agents);
    admin_ops.push(AdminOp { at_ms: length_ms / 3, kind: AdminOpKind::Quarantine { agent, for_ms: length_ms / 4 } });
    if rng.random_ratio(1, 3) {
        admin_ops.push(AdminOp::random_quarantine_rule(rng, first_ms..length_ms / 2));
    }
    admin_ops.sort_by_key(|op| op.at_ms);
    let requests_per_s = rng.random_range(2..12);
    let window_s = rng.random_range(4..20);
    let shared_budget = rng.random_bool(0.7).then_some((requests_per_s * window_s, window_s));
    let shared_limits = limits::generate_shared_limits(rng);
    let extra_limits = limits::generate_extra_limits(rng);
    admin_ops.extend(
        [erasures::generate(&admin_ops, spread_agents, length_ms), keys::generate(&admin_ops, length_ms)].concat(),
    );
    admin_ops.sort_by_key(|op| op.at_ms);
    WorkloadSpec {
        clients: shape.clients.unwrap_or_else(|| rng.random_range(6..12)),
        pause_ms: shape.pause_ms.unwrap_or_else(|| (10, rng.random_range(60..300))),
        batch_max: shape.batch_max.unwrap_or_else(|| rng.random_range(1..8)),
        spread_agents,
        single_agents: rng.random_range(2..6),
        agent_rate,
        daily_budget,
        shared_budget,
        shared_limits,
        extra_limits,
        repeat_permille: rng.random_range(20..150),
        suspicious_permille: rng.random_range(0..100),
        large_permille: rng.random_range(0..200),
        approval_clients: 0,
        has_webhook: false,
        homes: TenantHomes::default(),
        admin_ops,
    }
}

/// Generates the faults of one plan.
struct FaultGenerator {
    rng: ChaCha12Rng,
    /// The only machine that may lose durable data.
    data_loss_node: u64,
    /// The only machine whose clock may be wrong. Clock faults are limited to one machine, because
    /// the timestamps in the Raft logs are correct only while a majority of the clocks are correct.
    clock_fault_node: u64,
    length_ms: u64,
    regions: Vec<String>,
    faults: Vec<(u64, u64, Fault)>,
}

impl FaultGenerator {
    fn add_random_faults(&mut self, min: u64, max: u64) {
        let enabled: Vec<(FaultKind, u32)> =
            FAULT_WEIGHTS.iter().copied().filter(|_| self.rng.random_bool(0.6)).collect();
        let enabled = if enabled.is_empty() { FAULT_WEIGHTS.to_vec() } else { enabled };
        let last_ms = self.length_ms - FAULT_FREE_PERIOD.as_millis() as u64;
        let per_10_s = self.rng.random_range(min..max);
        let count = (last_ms - BOOTSTRAPPED_BY_MS) * per_10_s / 10_000;
        for _ in 0..count {
            let (kind, _) =
                *enabled.choose_weighted(&mut self.rng, |(_, weight)| *weight).expect("weights are positive");
            let at_ms = self.rng.random_range(BOOTSTRAPPED_BY_MS..last_ms);
            self.add_fault(kind, at_ms);
        }
    }

    /// Generates one fault of the given kind. Machine failures are rarer than other faults, because
    /// a fleet that is powered off tests nothing.
    fn add_fault(&mut self, kind: FaultKind, at_ms: u64) {
        let node = self.random_node();
        let random_in = |rng: &mut ChaCha12Rng, from: u64, to: u64| rng.random_range(from..to);
        let downtime_ms = random_in(&mut self.rng, 30, 2_500);
        let duration_ms = random_in(&mut self.rng, 200, 4_000);
        let (for_ms, fault) = match kind {
            FaultKind::Cut => return self.add_network_partition(at_ms, duration_ms),
            FaultKind::Flap => {
                let (from, to) = self.random_disjoint_sets();
                (duration_ms, Fault::Flap { from, to, period_ms: random_in(&mut self.rng, 50, 600) })
            }
            FaultKind::Loss => {
                let (from, to) = self.random_disjoint_sets();
                (duration_ms, Fault::Loss { from, to, permille: self.rng.random_range(5..300) })
            }
            FaultKind::Duplicate => (duration_ms, Fault::Duplicate { permille: self.rng.random_range(10..300) }),
            FaultKind::Reorder => (duration_ms, Fault::Reorder { jitter_ms: random_in(&mut self.rng, 20, 400) }),
            FaultKind::Gray => {
                let (from, to) = self.random_disjoint_sets();
                (duration_ms, Fault::Gray { from, to, delay_ms: random_in(&mut self.rng, 40, 1_500) })
            }
            FaultKind::Bandwidth => {
                let (from, to) = self.random_disjoint_sets();
                (duration_ms, Fault::Bandwidth { from, to, bytes_per_s: random_in(&mut self.rng, 20_000, 500_000) })
            }
            FaultKind::Crash => (downtime_ms, Fault::Power { nodes: vec![node] }),
            FaultKind::Kill => (downtime_ms, Fault::Kill { node }),
            FaultKind::MajorityCrash => (downtime_ms / 2 + 30, Fault::Power { nodes: self.random_majority() }),
            FaultKind::RegionCrash => (downtime_ms, Fault::Power { nodes: self.random_region_nodes() }),
            FaultKind::RollingRestart => return self.add_rolling_restart(at_ms),
            FaultKind::SlowDisk => (duration_ms, Fault::SlowDisk { node, delay_ms: random_in(&mut self.rng, 5, 200) }),
            FaultKind::StalledDisk => (duration_ms / 2, Fault::StalledDisk { node }),
            FaultKind::FailingDisk => (duration_ms / 4 + 1, Fault::FailingDisk { node }),
            FaultKind::FullDisk => (duration_ms / 4 + 1, Fault::FullDisk { node }),
            FaultKind::DataLoss => (downtime_ms, self.random_data_loss()),
            FaultKind::ClockJump => {
                (duration_ms * 2, Fault::ClockJump { node: self.clock_fault_node, by_ms: self.random_clock_jump_ms() })
            }
            FaultKind::ClockDrift => (
                duration_ms * 3,
                Fault::ClockDrift { node: self.clock_fault_node, ppm: self.rng.random_range(-500..=500) },
            ),
            FaultKind::StopAt => {
                let point = (*FAULT_POINTS.choose(&mut self.rng).expect("not empty")).to_owned();
                let nth = self.rng.random_range(1..6);
                (duration_ms, Fault::StopAt { node: self.random_node_or_any(), point, nth, downtime_ms })
            }
            FaultKind::CrashDuringVote => return self.add_crash_during_vote(at_ms, duration_ms),
            FaultKind::WaitAt => {
                let point = (*FAULT_POINTS.choose(&mut self.rng).expect("not empty")).to_owned();
                let permille = self.rng.random_range(20..500);
                let wait_ms = random_in(&mut self.rng, 1, 60);
                (duration_ms, Fault::WaitAt { node: self.random_node_or_any(), point, permille, wait_ms })
            }
            FaultKind::Buggify => {
                let name = (*BUGGIFY_POINTS.choose(&mut self.rng).expect("not empty")).to_owned();
                (duration_ms, Fault::Buggify { name, permille: self.rng.random_range(50..900) })
            }
        };
        self.push(at_ms, for_ms, fault);
    }

    fn push(&mut self, at_ms: u64, for_ms: u64, fault: Fault) {
        self.faults.push((at_ms, for_ms, fault));
    }

    fn random_node(&mut self) -> u64 {
        self.rng.random_range(1..=self.regions.len() as u64)
    }

    fn random_node_or_any(&mut self) -> u64 {
        if self.rng.random_bool(0.5) { 0 } else { self.random_node() }
    }

    /// Picks two disjoint, non-empty sets of nodes.
    fn random_disjoint_sets(&mut self) -> (Vec<u64>, Vec<u64>) {
        let mut nodes: Vec<u64> = (1..=self.regions.len() as u64).collect();
        nodes.shuffle(&mut self.rng);
        let from_len = self.rng.random_range(1..nodes.len());
        let to_len = self.rng.random_range(1..=nodes.len() - from_len);
        (nodes[..from_len].to_vec(), nodes[from_len..from_len + to_len].to_vec())
    }

    /// Generates a network partition. It cuts the links between two sets of nodes in one or both
    /// directions, or cuts all outgoing or all incoming links of one node.
    fn add_network_partition(&mut self, at_ms: u64, duration_ms: u64) {
        let (from, to) = self.random_disjoint_sets();
        let isolated = from[0];
        match self.rng.random_range(0..4) {
            0 => self.push(at_ms, duration_ms, Fault::Cut { from, to }),
            1 => {
                self.push(at_ms, duration_ms, Fault::Cut { from: from.clone(), to: to.clone() });
                self.push(at_ms, duration_ms, Fault::Cut { from: to, to: from });
            }
            2 => self.push(at_ms, duration_ms, Fault::Cut { from: vec![isolated], to: self.other_nodes(isolated) }),
            _ => self.push(at_ms, duration_ms, Fault::Cut { from: self.other_nodes(isolated), to: vec![isolated] }),
        }
    }

    fn other_nodes(&self, node: u64) -> Vec<u64> {
        (1..=self.regions.len() as u64).filter(|other| *other != node).collect()
    }

    /// Picks a random majority of the machines, which may include all of them.
    fn random_majority(&mut self) -> Vec<u64> {
        let mut nodes: Vec<u64> = (1..=self.regions.len() as u64).collect();
        nodes.shuffle(&mut self.rng);
        let majority = nodes.len() / 2 + 1;
        nodes.truncate(self.rng.random_range(majority..=nodes.len()));
        nodes.sort_unstable();
        nodes
    }

    fn random_region_nodes(&mut self) -> Vec<u64> {
        let region = self.regions.choose(&mut self.rng).expect("a fleet has regions").clone();
        (1..).zip(&self.regions).filter(|(_, node_region)| **node_region == region).map(|(node, _)| node).collect()
    }

    fn add_rolling_restart(&mut self, at_ms: u64) {
        let pause_ms = self.rng.random_range(600..2_500);
        for node in 1..=self.regions.len() as u64 {
            self.push(at_ms + (node - 1) * pause_ms, 300, Fault::Kill { node });
        }
    }

    /// Powers off a node while it saves its vote in a Raft election, and restarts it before the
    /// election ends.
    fn add_crash_during_vote(&mut self, at_ms: u64, duration_ms: u64) {
        let point = if self.rng.random_bool(0.7) { "vote.after" } else { "vote.before" };
        let node = self.random_node_or_any();
        let nth = self.rng.random_range(1..4);
        let downtime_ms = self.rng.random_range(5..120);
        self.push(at_ms, duration_ms, Fault::StopAt { node, point: point.to_owned(), nth, downtime_ms });
        // Cut the outgoing links of a node to trigger an election.
        let isolated = self.random_node();
        self.push(at_ms, duration_ms.min(1_500), Fault::Cut { from: vec![isolated], to: self.other_nodes(isolated) });
    }

    fn random_data_loss(&mut self) -> Fault {
        let node = self.data_loss_node;
        let file = (*crate::plan::fault::FILE_KINDS.choose(&mut self.rng).expect("not empty")).to_owned();
        let deletable_file =
            (*crate::plan::fault::DELETABLE_FILE_KINDS.choose(&mut self.rng).expect("not empty")).to_owned();
        match self.rng.random_range(0..6) {
            0 => Fault::Wipe { node },
            1 => Fault::Misdirected { node, file },
            2 => Fault::Vanished { node, file: deletable_file },
            3 => Fault::Truncated { node, file: deletable_file },
            _ => Fault::BitRot { node, file },
        }
    }

    fn random_clock_jump_ms(&mut self) -> i64 {
        let max_ms = *[200, 2_000, 60_000, 3_600_000].choose(&mut self.rng).expect("not empty");
        let by_ms = self.rng.random_range(1..max_ms);
        if self.rng.random_bool(0.5) { by_ms } else { -by_ms }
    }

    /// Finalizes the faults and assigns their ids. Removes any crash that is close in time to a
    /// fault that destroys another machine's data. Shortens faults so that they end at least two
    /// seconds before the run does.
    fn finish(mut self) -> Vec<ScheduledFault> {
        let last_ms = self.length_ms - Duration::from_millis(2_000).as_millis() as u64;
        let data_loss_ms: Vec<u64> =
            self.faults.iter().filter(|(_, _, fault)| fault.may_lose_data()).map(|(at_ms, ..)| *at_ms).collect();
        let is_near_data_loss = |at_ms: u64| {
            data_loss_ms.iter().any(|loss_ms| {
                (loss_ms.saturating_sub(NO_CRASH_BEFORE_MS)..loss_ms + NO_CRASH_AFTER_MS).contains(&at_ms)
            })
        };
        let data_loss_node = self.data_loss_node;
        let spares_other_nodes = |fault: &Fault| match fault {
            Fault::Power { nodes } => nodes == &[data_loss_node],
            Fault::Kill { node } | Fault::FailingDisk { node } | Fault::FullDisk { node } => *node == data_loss_node,
            Fault::StopAt { node, .. } => *node == data_loss_node,
            Fault::ZoneLost { .. } | Fault::RegionLost { .. } => false,
            _ => true,
        };
        self.faults.retain(|(at_ms, _, fault)| {
            fault.may_lose_data() || spares_other_nodes(fault) || !is_near_data_loss(*at_ms)
        });
        self.faults.sort_by_key(|(at_ms, ..)| *at_ms);
        let mut schedule = Vec::with_capacity(self.faults.len());
        for (id, (at_ms, for_ms, fault)) in (1..).zip(self.faults) {
            let mut scheduled = ScheduledFault { id, at_ms, for_ms: for_ms.max(1), fault };
            let overrun_ms = scheduled.end_ms().saturating_sub(last_ms);
            scheduled.for_ms = scheduled.for_ms.saturating_sub(overrun_ms).max(1);
            if scheduled.end_ms() <= last_ms {
                schedule.push(scheduled);
            }
        }
        schedule
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_its_plan_and_faults_end_before_the_run_does() {
        let mut faults = 0;
        let mut seconds = 0;
        for seed in 0..300 {
            let plan = generate(seed, 60);
            assert_eq!(plan, generate(seed, 60));
            assert!(plan.faults_end_at() + Duration::from_secs(2) <= plan.length(), "seed {seed}");
            let is_lying = |scheduled: &ScheduledFault| matches!(scheduled.fault, Fault::LyingDisk { .. });
            assert!(
                !plan.faults.iter().any(is_lying),
                "a random plan has a disk that lies about syncs, which the cluster does not promise to survive"
            );
            faults += plan.faults.len();
            seconds += 60;
        }
        assert!(faults >= 3 * seconds / 2, "{faults} faults in {seconds} s are too few to find anything");
    }

    #[test]
    fn half_of_all_plans_have_homes_and_some_have_large_or_high_latency_fleets() {
        let plans: Vec<Plan> = (0..1_000).map(|seed| generate(seed, 60)).collect();
        let count = |has: fn(&FleetSpec) -> bool| plans.iter().filter(|plan| has(&plan.fleet)).count();
        assert!((400..600).contains(&count(|fleet| !fleet.homes.is_empty())));
        assert!((1..30).contains(&count(|fleet| fleet.regions.len() == 20)));
        assert!(count(|fleet| fleet.round_trip_ms_max() > 300) > 0);
        assert_eq!(count(|fleet| fleet.round_trip_ms_max() > 330), 0);
    }

    #[test]
    fn the_only_voter_of_a_partition_never_loses_data() {
        let mut single_voters = 0;
        for plan in (0..300).map(|seed| generate(seed, 60)) {
            for placement in
                plan.fleet.bootstrap_topology().groups.iter().filter(|candidate| candidate.desired.len() == 1)
            {
                let mut data_losses = plan.faults.iter().filter(|scheduled| scheduled.fault.may_lose_data());
                let voter = placement.desired[0].0;
                assert!(
                    data_losses.all(|scheduled| scheduled.fault.nodes(&plan.fleet) != [voter]),
                    "seed {}",
                    plan.seed
                );
                single_voters += 1;
            }
        }
        assert!(single_voters > 0, "no plan has a home with a single voter, so that case was not tested");
    }

    #[test]
    fn at_most_one_machine_loses_data() {
        for seed in 0..300 {
            let plan = generate(seed, 60);
            let data_losses = plan.faults.iter().filter_map(|scheduled| match scheduled.fault {
                Fault::Wipe { node }
                | Fault::BitRot { node, .. }
                | Fault::Misdirected { node, .. }
                | Fault::Vanished { node, .. }
                | Fault::Truncated { node, .. } => Some(node),
                _ => None,
            });
            let victims: std::collections::BTreeSet<u64> = data_losses.collect();
            assert!(victims.len() <= 1, "seed {seed}: {victims:?}");
        }
    }
}
