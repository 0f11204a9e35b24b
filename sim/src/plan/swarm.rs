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
use crate::plan::fault::{Entry, Fault};
use crate::plan::{AdminOp, AdminOpKind, CALM, FORMAT, FleetSpec, Net, Plan, SECONDS_MIN, TenantHomes, WorkSpec};

mod callers;
mod disasters;
mod erasures;
mod homes;
mod keys;
mod limits;
mod members;
mod people;
mod phases;
mod places;
mod retention;
mod tiers;
mod upgrades;

pub use places::{BUGGIFIED, PLACES};

/// Time allowed for bootstrapping the Raft groups, in milliseconds. Random faults start only after
/// this time.
const BOOTSTRAPPED_BY_MS: u64 = 6_000;
/// Time before and after a fault that destroys a replica's data, in milliseconds, during which no
/// other machine crashes. Until the replica is rebuilt, the other replicas hold the only copies of
/// acknowledged writes.
const GUARD_BEFORE_MS: u64 = 8_000;
const GUARD_AFTER_MS: u64 = 14_000;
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
enum Kind {
    Cut,
    Flap,
    Loss,
    Duplicate,
    Reorder,
    Gray,
    Bandwidth,
    Crash,
    Kill,
    Together,
    Region,
    Rolling,
    SlowDisk,
    StalledDisk,
    FailingDisk,
    FullDisk,
    Costly,
    ClockJump,
    ClockDrift,
    StopAt,
    VoteStop,
    WaitAt,
    Buggify,
}

/// All kinds of faults with their weights. A weight sets how often a kind is chosen relative to the
/// other enabled kinds.
const KINDS: [(Kind, u32); 23] = [
    (Kind::Cut, 10),
    (Kind::Flap, 4),
    (Kind::Loss, 6),
    (Kind::Duplicate, 4),
    (Kind::Reorder, 5),
    (Kind::Gray, 6),
    (Kind::Bandwidth, 3),
    (Kind::Crash, 5),
    (Kind::Kill, 3),
    (Kind::Together, 3),
    (Kind::Region, 1),
    (Kind::Rolling, 1),
    (Kind::SlowDisk, 9),
    (Kind::StalledDisk, 4),
    (Kind::FailingDisk, 2),
    (Kind::FullDisk, 2),
    (Kind::Costly, 2),
    (Kind::ClockJump, 4),
    (Kind::ClockDrift, 4),
    (Kind::StopAt, 6),
    (Kind::VoteStop, 4),
    (Kind::WaitAt, 12),
    (Kind::Buggify, 12),
];

/// Generates the plan for a seed. `seconds` must be at least [`SECONDS_MIN`].
///
/// The plan may be longer than `seconds`. A fleet with high latencies or a slow disk needs more time
/// for setup, and an outage or a permanent fault may be appended to the run.
pub fn draw(seed: u64, seconds: u64) -> Plan {
    draw_within(seed, seconds, &Shape::default())
}

/// Like [`draw`], but uses the properties that `shape` specifies.
pub fn draw_within(seed: u64, seconds: u64, shape: &Shape) -> Plan {
    let mut rng = rng::fork(seed, "plan");
    let length_ms = seconds.max(SECONDS_MIN) * 1_000;
    let shape = &mut shape.clone();
    let mut homes = homes::HomeGenerator::of(seed, shape);
    let mut fleet = draw_fleet(&mut rng, shape);
    let mut work = draw_work(&mut rng, length_ms, shape);
    let mut knobs = limits::draw_knobs(&mut rng);
    let mut drawing =
        FaultGenerator { rng, victim: 0, late: 0, length_ms, regions: fleet.regions.clone(), faults: Vec::new() };
    drawing.victim = drawing.node();
    drawing.late = drawing.node();
    let (least, most) = shape.faults_per_10_s.unwrap_or(FAULTS_PER_10_S);
    drawing.draw(least, most);
    if let Some(homes) = &mut homes {
        homes.draw_places(&mut fleet);
        drawing.faults.extend(homes.draw_outages(&fleet, length_ms));
    }
    let mut faults = drawing.finish();
    members::delay(&mut faults, seed, length_ms);
    let net = shape.net;
    let runtime = shape.runtime;
    people::draw(&mut work, &mut knobs, seed, length_ms);
    members::draw(&mut fleet, &mut work, seed, length_ms);
    callers::draw(&mut work, &mut knobs, seed, length_ms);
    let mut plan = Plan {
        format: FORMAT.to_owned(),
        seed,
        net,
        runtime,
        length_ms,
        drawn_for_s: None,
        fleet,
        work,
        knobs,
        planted: None,
        faults,
        disaster: None,
    };
    if let Some(homes) = homes {
        homes.finish(&mut plan);
        plan.drawn_for_s = Some(seconds).filter(|_| plan.length_ms != length_ms);
    }
    disasters::draw(&mut plan);
    upgrades::draw(&mut plan);
    phases::draw(&mut plan);
    plan.drawn_for_s = Some(seconds).filter(|_| plan.length_ms != length_ms);
    plan
}

fn draw_fleet(rng: &mut ChaCha12Rng, shape: &Shape) -> FleetSpec {
    let nodes = shape.nodes.unwrap_or_else(|| *[3, 3, 3, 4, 5, 5, 5, 7, 9].choose(rng).expect("not empty"));
    let regions = rng.random_range(1..=nodes.min(REGIONS.len()));
    let region_of = |node: usize| node % regions;
    let mut between = vec![vec![1; regions]; regions];
    for (from, row) in between.iter_mut().enumerate() {
        for (to, latency) in row.iter_mut().enumerate() {
            *latency = if from == to { 1 } else { rng.random_range(5..60) };
        }
    }
    let latency = |from: usize, to: usize| if from == to { 0 } else { between[region_of(from)][region_of(to)] };
    let heartbeat_ms = shape.heartbeat_ms.unwrap_or_else(|| *[200, 300, 500].choose(rng).expect("not empty"));
    FleetSpec {
        regions: (0..nodes).map(|node| REGIONS[region_of(node)].to_owned()).collect(),
        zones: Vec::new(),
        homes: Vec::new(),
        replace_after_s: None,
        revocation_extension_s: 0,
        spares: 0,
        partitions: shape.partitions.unwrap_or_else(|| rng.random_range(2..=6)),
        replicas: shape.replicas.unwrap_or_else(|| if nodes >= 5 && rng.random_ratio(1, 5) { 5 } else { 3 }),
        heartbeat_ms,
        election_ms: (heartbeat_ms * 3, heartbeat_ms * 9 / 2),
        latency_ms: (0..nodes).map(|from| (0..nodes).map(|to| latency(from, to)).collect()).collect(),
        sync_ms: *[(1, 4), (1, 9), (2, 30)].choose(rng).expect("not empty"),
        wall_off_ms: (0..nodes).map(|_| rng.random_range(-60..=60)).collect(),
    }
}

fn draw_work(rng: &mut ChaCha12Rng, length_ms: u64, shape: &Shape) -> WorkSpec {
    let spread_agents = rng.random_range(4..24);
    let pace = (rng.random_range(1..4), rng.random_range(2..8));
    let purse = length_ms / 1_000 * rng.random_range(4..40);
    let first = BOOTSTRAPPED_BY_MS + 1_000;
    let last = length_ms - CALM.as_millis() as u64;
    let mut orders = Vec::new();
    for _ in 0..rng.random_range(2..=2 + length_ms / 15_000) {
        let at_ms = rng.random_range(first..last);
        let order = match rng.random_range(0..8) {
            0..=2 => {
                let agent = rng.random_range(0..spread_agents);
                AdminOpKind::Quarantine { agent, for_ms: rng.random_range(1_000..15_000) }
            }
            3 => AdminOpKind::Pace { rate: rng.random_range(1..=pace.0), burst: rng.random_range(1..=pace.1) },
            6..8 => AdminOpKind::Stop { for_ms: rng.random_range(1_000..6_000), lapses: rng.random_bool(0.5) },
            4 => AdminOpKind::Purse { cap: rng.random_range(1..=purse) },
            _ => AdminOpKind::Policy { strict: rng.random_bool(0.5) },
        };
        orders.push(AdminOp { at_ms, order });
    }
    let agent = rng.random_range(0..spread_agents);
    orders.push(AdminOp { at_ms: length_ms / 3, order: AdminOpKind::Quarantine { agent, for_ms: length_ms / 4 } });
    if rng.random_ratio(1, 3) {
        orders.push(AdminOp::any_rules(rng, first..length_ms / 2));
    }
    orders.sort_by_key(|order| order.at_ms);
    let a_second = rng.random_range(2..12);
    let window_s = rng.random_range(4..20);
    let fleet = rng.random_bool(0.7).then_some((a_second * window_s, window_s));
    let shared = limits::draw_shared(rng);
    let house = limits::draw_single_tenant_limits(rng);
    orders.extend([erasures::draw(&orders, spread_agents, length_ms), keys::draw(&orders, length_ms)].concat());
    orders.sort_by_key(|order| order.at_ms);
    WorkSpec {
        clients: shape.clients.unwrap_or_else(|| rng.random_range(6..12)),
        pause_ms: shape.pause_ms.unwrap_or_else(|| (10, rng.random_range(60..300))),
        batch_max: shape.batch_max.unwrap_or_else(|| rng.random_range(1..8)),
        spread_agents,
        single_agents: rng.random_range(2..6),
        pace,
        purse,
        fleet,
        shared,
        house,
        again_permille: rng.random_range(20..150),
        suspicious_permille: rng.random_range(0..100),
        large_permille: rng.random_range(0..200),
        approvals: 0,
        channel: false,
        homes: TenantHomes::default(),
        orders,
    }
}

/// Generates the faults of one plan.
struct FaultGenerator {
    rng: ChaCha12Rng,
    /// The only machine that may lose durable data.
    victim: u64,
    /// The only machine whose clock may be wrong. Clock faults are limited to one machine, because
    /// the timestamps in the Raft logs are correct only while a majority of the clocks are correct.
    late: u64,
    length_ms: u64,
    regions: Vec<String>,
    faults: Vec<(u64, u64, Fault)>,
}

impl FaultGenerator {
    fn draw(&mut self, least: u64, most: u64) {
        let on: Vec<(Kind, u32)> = KINDS.iter().copied().filter(|_| self.rng.random_bool(0.6)).collect();
        let on = if on.is_empty() { KINDS.to_vec() } else { on };
        let last_ms = self.length_ms - CALM.as_millis() as u64;
        let per_10_s = self.rng.random_range(least..most);
        let count = (last_ms - BOOTSTRAPPED_BY_MS) * per_10_s / 10_000;
        for _ in 0..count {
            let (kind, _) = *on.choose_weighted(&mut self.rng, |(_, weight)| *weight).expect("weights are positive");
            let at_ms = self.rng.random_range(BOOTSTRAPPED_BY_MS..last_ms);
            self.one(kind, at_ms);
        }
    }

    /// Generates one fault of the given kind. Machine failures are rarer than other faults, because
    /// a fleet that is powered off tests nothing.
    fn one(&mut self, kind: Kind, at_ms: u64) {
        let node = self.node();
        let range = |rng: &mut ChaCha12Rng, from: u64, to: u64| rng.random_range(from..to);
        let dark = range(&mut self.rng, 30, 2_500);
        let span = range(&mut self.rng, 200, 4_000);
        let (for_ms, fault) = match kind {
            Kind::Cut => return self.cut(at_ms, span),
            Kind::Flap => {
                let (from, to) = self.sides();
                (span, Fault::Flap { from, to, period_ms: range(&mut self.rng, 50, 600) })
            }
            Kind::Loss => {
                let (from, to) = self.sides();
                (span, Fault::Loss { from, to, permille: self.rng.random_range(5..300) })
            }
            Kind::Duplicate => (span, Fault::Duplicate { permille: self.rng.random_range(10..300) }),
            Kind::Reorder => (span, Fault::Reorder { jitter_ms: range(&mut self.rng, 20, 400) }),
            Kind::Gray => {
                let (from, to) = self.sides();
                (span, Fault::Gray { from, to, delay_ms: range(&mut self.rng, 40, 1_500) })
            }
            Kind::Bandwidth => {
                let (from, to) = self.sides();
                (span, Fault::Bandwidth { from, to, bytes_per_s: range(&mut self.rng, 20_000, 500_000) })
            }
            Kind::Crash => (dark, Fault::Power { nodes: vec![node] }),
            Kind::Kill => (dark, Fault::Kill { node }),
            Kind::Together => (dark / 2 + 30, Fault::Power { nodes: self.most() }),
            Kind::Region => (dark, Fault::Power { nodes: self.region() }),
            Kind::Rolling => return self.rolling(at_ms),
            Kind::SlowDisk => (span, Fault::SlowDisk { node, delay_ms: range(&mut self.rng, 5, 200) }),
            Kind::StalledDisk => (span / 2, Fault::StalledDisk { node }),
            Kind::FailingDisk => (span / 4 + 1, Fault::FailingDisk { node }),
            Kind::FullDisk => (span / 4 + 1, Fault::FullDisk { node }),
            Kind::Costly => (dark, self.costly()),
            Kind::ClockJump => (span * 2, Fault::ClockJump { node: self.late, by_ms: self.jump() }),
            Kind::ClockDrift => {
                (span * 3, Fault::ClockDrift { node: self.late, ppm: self.rng.random_range(-500..=500) })
            }
            Kind::StopAt => {
                let place = (*PLACES.choose(&mut self.rng).expect("not empty")).to_owned();
                let nth = self.rng.random_range(1..6);
                (span, Fault::StopAt { node: self.node_or_any(), place, nth, dark_ms: dark })
            }
            Kind::VoteStop => return self.vote_stop(at_ms, span),
            Kind::WaitAt => {
                let place = (*PLACES.choose(&mut self.rng).expect("not empty")).to_owned();
                let permille = self.rng.random_range(20..500);
                let wait_ms = range(&mut self.rng, 1, 60);
                (span, Fault::WaitAt { node: self.node_or_any(), place, permille, wait_ms })
            }
            Kind::Buggify => {
                let name = (*BUGGIFIED.choose(&mut self.rng).expect("not empty")).to_owned();
                (span, Fault::Buggify { name, permille: self.rng.random_range(50..900) })
            }
        };
        self.push(at_ms, for_ms, fault);
    }

    fn push(&mut self, at_ms: u64, for_ms: u64, fault: Fault) {
        self.faults.push((at_ms, for_ms, fault));
    }

    fn node(&mut self) -> u64 {
        self.rng.random_range(1..=self.regions.len() as u64)
    }

    fn node_or_any(&mut self) -> u64 {
        if self.rng.random_bool(0.5) { 0 } else { self.node() }
    }

    /// Picks two disjoint, non-empty sets of nodes.
    fn sides(&mut self) -> (Vec<u64>, Vec<u64>) {
        let mut nodes: Vec<u64> = (1..=self.regions.len() as u64).collect();
        nodes.shuffle(&mut self.rng);
        let from = self.rng.random_range(1..nodes.len());
        let to = self.rng.random_range(1..=nodes.len() - from);
        (nodes[..from].to_vec(), nodes[from..from + to].to_vec())
    }

    /// Generates a network partition. It cuts the links between two sets of nodes in one or both
    /// directions, or cuts all outgoing or all incoming links of one node.
    fn cut(&mut self, at_ms: u64, span: u64) {
        let (from, to) = self.sides();
        let alone = from[0];
        match self.rng.random_range(0..4) {
            0 => self.push(at_ms, span, Fault::Cut { from, to }),
            1 => {
                self.push(at_ms, span, Fault::Cut { from: from.clone(), to: to.clone() });
                self.push(at_ms, span, Fault::Cut { from: to, to: from });
            }
            2 => self.push(at_ms, span, Fault::Cut { from: vec![alone], to: self.others(alone) }),
            _ => self.push(at_ms, span, Fault::Cut { from: self.others(alone), to: vec![alone] }),
        }
    }

    fn others(&self, node: u64) -> Vec<u64> {
        (1..=self.regions.len() as u64).filter(|other| *other != node).collect()
    }

    /// Picks a random majority of the machines, which may include all of them.
    fn most(&mut self) -> Vec<u64> {
        let mut nodes: Vec<u64> = (1..=self.regions.len() as u64).collect();
        nodes.shuffle(&mut self.rng);
        let majority = nodes.len() / 2 + 1;
        nodes.truncate(self.rng.random_range(majority..=nodes.len()));
        nodes.sort_unstable();
        nodes
    }

    fn region(&mut self) -> Vec<u64> {
        let region = self.regions.choose(&mut self.rng).expect("a fleet has regions").clone();
        (1..).zip(&self.regions).filter(|(_, of)| **of == region).map(|(node, _)| node).collect()
    }

    fn rolling(&mut self, at_ms: u64) {
        let pause = self.rng.random_range(600..2_500);
        for node in 1..=self.regions.len() as u64 {
            self.push(at_ms + (node - 1) * pause, 300, Fault::Kill { node });
        }
    }

    /// Powers off a node while it saves its vote in a Raft election, and restarts it before the
    /// election ends.
    fn vote_stop(&mut self, at_ms: u64, span: u64) {
        let place = if self.rng.random_bool(0.7) { "vote.after" } else { "vote.before" };
        let node = self.node_or_any();
        let nth = self.rng.random_range(1..4);
        let dark_ms = self.rng.random_range(5..120);
        self.push(at_ms, span, Fault::StopAt { node, place: place.to_owned(), nth, dark_ms });
        // Cut the outgoing links of a node to trigger an election.
        let alone = self.node();
        self.push(at_ms, span.min(1_500), Fault::Cut { from: vec![alone], to: self.others(alone) });
    }

    fn costly(&mut self) -> Fault {
        let node = self.victim;
        let file = (*crate::plan::fault::FILES.choose(&mut self.rng).expect("not empty")).to_owned();
        let copy = (*crate::plan::fault::COPIES.choose(&mut self.rng).expect("not empty")).to_owned();
        match self.rng.random_range(0..6) {
            0 => Fault::Wipe { node },
            1 => Fault::Misdirected { node, file },
            2 => Fault::Vanished { node, file: copy },
            3 => Fault::Truncated { node, file: copy },
            _ => Fault::Rot { node, file },
        }
    }

    fn jump(&mut self) -> i64 {
        let far = *[200, 2_000, 60_000, 3_600_000].choose(&mut self.rng).expect("not empty");
        let by_ms = self.rng.random_range(1..far);
        if self.rng.random_bool(0.5) { by_ms } else { -by_ms }
    }

    /// Finalizes the faults and assigns their ids. Removes any crash that is close in time to a
    /// fault that destroys another machine's data. Shortens faults so that they end at least two
    /// seconds before the run does.
    fn finish(mut self) -> Vec<Entry> {
        let last_ms = self.length_ms - Duration::from_millis(2_000).as_millis() as u64;
        let costly: Vec<u64> =
            self.faults.iter().filter(|(_, _, fault)| fault.is_costly()).map(|(at_ms, ..)| *at_ms).collect();
        let near = |at_ms: u64| {
            costly
                .iter()
                .any(|costly| (costly.saturating_sub(GUARD_BEFORE_MS)..costly + GUARD_AFTER_MS).contains(&at_ms))
        };
        let victim = self.victim;
        let spares = |fault: &Fault| match fault {
            Fault::Power { nodes } => nodes == &[victim],
            Fault::Kill { node } | Fault::FailingDisk { node } | Fault::FullDisk { node } => *node == victim,
            Fault::StopAt { node, .. } => *node == victim,
            Fault::ZoneLost { .. } | Fault::RegionLost { .. } => false,
            _ => true,
        };
        self.faults.retain(|(at_ms, _, fault)| fault.is_costly() || spares(fault) || !near(*at_ms));
        self.faults.sort_by_key(|(at_ms, ..)| *at_ms);
        let mut entries = Vec::with_capacity(self.faults.len());
        for (id, (at_ms, for_ms, fault)) in (1..).zip(self.faults) {
            let mut entry = Entry { id, at_ms, for_ms: for_ms.max(1), fault };
            let over = entry.until_ms().saturating_sub(last_ms);
            entry.for_ms = entry.for_ms.saturating_sub(over).max(1);
            if entry.until_ms() <= last_ms {
                entries.push(entry);
            }
        }
        entries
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
            let plan = draw(seed, 60);
            assert_eq!(plan, draw(seed, 60));
            assert!(plan.healed_at() + Duration::from_secs(2) <= plan.length(), "seed {seed}");
            let is_lying = |entry: &Entry| matches!(entry.fault, Fault::LyingDisk { .. });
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
        let plans: Vec<Plan> = (0..1_000).map(|seed| draw(seed, 60)).collect();
        let count = |has: fn(&FleetSpec) -> bool| plans.iter().filter(|plan| has(&plan.fleet)).count();
        assert!((400..600).contains(&count(|fleet| !fleet.homes.is_empty())));
        assert!((1..30).contains(&count(|fleet| fleet.regions.len() == 20)));
        assert!(count(|fleet| fleet.round_trip_ms_max() > 300) > 0);
        assert_eq!(count(|fleet| fleet.round_trip_ms_max() > 330), 0);
    }

    #[test]
    fn the_only_voter_of_a_partition_never_loses_data() {
        let mut singles = 0;
        for plan in (0..300).map(|seed| draw(seed, 60)) {
            for placement in plan.fleet.bootstrapped().groups.iter().filter(|one| one.wanted.len() == 1) {
                let mut costly = plan.faults.iter().filter(|entry| entry.fault.is_costly());
                let voter = placement.wanted[0].0;
                assert!(costly.all(|entry| entry.fault.nodes(&plan.fleet) != [voter]), "seed {}", plan.seed);
                singles += 1;
            }
        }
        assert!(singles > 0, "no plan has a home with a single voter, so that case was not tested");
    }

    #[test]
    fn at_most_one_machine_loses_data() {
        for seed in 0..300 {
            let plan = draw(seed, 60);
            let costly = plan.faults.iter().filter_map(|entry| match entry.fault {
                Fault::Wipe { node }
                | Fault::Rot { node, .. }
                | Fault::Misdirected { node, .. }
                | Fault::Vanished { node, .. }
                | Fault::Truncated { node, .. } => Some(node),
                _ => None,
            });
            let victims: std::collections::BTreeSet<u64> = costly.collect();
            assert!(victims.len() <= 1, "seed {seed}: {victims:?}");
        }
    }
}
