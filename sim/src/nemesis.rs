//! The nemesis (a term from Jepsen) injects a plan's faults, starting and ending each at its
//! scheduled time. The random choices of a fault depend only on the run's seed and the fault's id.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use nethical_fakes::MemoryDisk;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;

use crate::engine::rng;
use crate::engine::trace::Field;
use crate::environment::links::LinkEffect;
use crate::environment::object_store::{ObjectDamage, StoreFault};
use crate::environment::{CrashKind, Fleet};
use crate::plan::Plan;
use crate::plan::fault::{Fault, ScheduledFault};
use crate::probes::SimProbes;

/// First id assigned to power losses that are triggered at fault injection points. It is higher
/// than the ids of the faults in a plan.
const FIRST_TRIGGERED_FAULT_ID: u32 = 1 << 30;
/// A corrupt file may make a node exit. For this long after the machine restarts, such an exit is
/// not reported as a violation.
const CORRUPTION_GRACE: Duration = Duration::from_secs(10);

/// Injects faults into a fleet of simulated machines. Clones share the same state.
#[derive(Clone)]
pub struct Nemesis {
    fleet: Fleet,
    sim_probes: SimProbes,
    seed: u64,
}

impl Nemesis {
    /// Creates the nemesis of a run.
    pub fn new(plan: &Plan, fleet: Fleet, sim_probes: SimProbes) -> Self {
        let next_fault_id = std::sync::atomic::AtomicU32::new(FIRST_TRIGGERED_FAULT_ID);
        let hook_fleet = fleet.clone();
        sim_probes.on_power_off(move |node, downtime_ms| {
            let fault_id = next_fault_id.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            hook_fleet.power_off(node, fault_id, CrashKind::Power);
            hook_fleet
                .run_after(Duration::from_millis(downtime_ms), move |hook_fleet| hook_fleet.power_on(node, fault_id));
        });
        Self { fleet, sim_probes, seed: plan.seed }
    }

    /// Injects all faults. Returns after the last one has ended.
    pub async fn run(self, faults: &[ScheduledFault]) {
        let mut events: Vec<(u64, bool, usize)> = Vec::new();
        for (position, scheduled) in faults.iter().enumerate() {
            events.extend([(scheduled.at_ms, true, position), (scheduled.at_ms + scheduled.for_ms, false, position)]);
        }
        // If one fault ends at the same time as another starts, this sort order puts the end first.
        events.sort_unstable();
        for (at_ms, is_start, position) in events {
            self.fleet.clock().sleep_until_true_time(Duration::from_millis(at_ms)).await;
            let scheduled = &faults[position];
            self.trace_fault(scheduled, is_start);
            match is_start {
                true => self.begin_fault(scheduled),
                false => self.end_fault(scheduled),
            }
        }
    }

    fn trace_fault(&self, scheduled: &ScheduledFault, is_start: bool) {
        let description = scheduled.fault.description();
        let nodes = scheduled.fault.nodes(self.fleet.spec());
        self.fleet.trace_event(
            None,
            "fault",
            &[
                ("id", Field::Number(u64::from(scheduled.id))),
                ("phase", Field::Text(if is_start { "begin" } else { "end" })),
                ("fault", Field::Text(scheduled.fault.name())),
                ("what", Field::Text(&description)),
                ("nodes", Field::Nodes(&nodes)),
            ],
        );
    }

    fn begin_fault(&self, scheduled: &ScheduledFault) {
        let fleet = &self.fleet;
        let id = scheduled.id;
        let add_link_effect = |from: &[u64], to: &[u64], effect| fleet.links().add_effect(id, from, to, effect);
        let begin_store_fault = |fault: StoreFault| fleet.backup().begin_fault(id, fault);
        match &scheduled.fault {
            Fault::Cut { from, to } => add_link_effect(from, to, LinkEffect::Cut(None)),
            Fault::BrokenLink { ends } => {
                add_link_effect(&[ends[0]], &[ends[1]], LinkEffect::Cut(None));
                add_link_effect(&[ends[1]], &[ends[0]], LinkEffect::Cut(None));
            }
            Fault::Firewall { node } => add_link_effect(&[], &[*node], LinkEffect::Firewall),
            Fault::Flap { from, to, period_ms } => {
                add_link_effect(from, to, LinkEffect::Cut(Some(Duration::from_millis(*period_ms))));
            }
            Fault::Loss { from, to, permille } => add_link_effect(from, to, LinkEffect::Loss(*permille)),
            Fault::Duplicate { permille } => add_link_effect(&[], &[], LinkEffect::Duplicate(*permille)),
            Fault::Reorder { jitter_ms } => add_link_effect(&[], &[], LinkEffect::Jitter(*jitter_ms)),
            Fault::Gray { from, to, delay_ms } => add_link_effect(from, to, LinkEffect::Delay(*delay_ms)),
            Fault::BlackHole { from, to, bytes_max } => add_link_effect(from, to, LinkEffect::BlackHole(*bytes_max)),
            Fault::Bandwidth { from, to, bytes_per_s } => {
                add_link_effect(from, to, LinkEffect::Bandwidth(*bytes_per_s))
            }
            Fault::Power { .. } | Fault::ZoneLost { .. } | Fault::RegionLost { .. } => self.power_off_all(scheduled),
            Fault::Kill { node } => fleet.power_off(NodeId(*node), id, CrashKind::Process),
            Fault::Install { node, is_next } => {
                fleet.power_off(NodeId(*node), id, CrashKind::Process);
                fleet.install_release(NodeId(*node), *is_next);
            }
            Fault::Wipe { node } => fleet.power_off(NodeId(*node), id, CrashKind::Wipe),
            Fault::ForeignDisk { node } => {
                fleet.begin_disk_fault(NodeId(*node), id);
                fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                fleet.install_foreign_disk(NodeId(*node));
                fleet.power_on(NodeId(*node), id);
            }
            Fault::BitRot { node, file } => {
                self.power_off_and_corrupt(NodeId(*node), id, file, |disk, path, rng| disk.inject_bit_rot(path, rng))
            }
            Fault::LiveBitRot { node, file } => {
                fleet.begin_disk_fault(NodeId(*node), id);
                self.corrupt_file(NodeId(*node), id, file, |disk, path, rng| disk.inject_bit_rot(path, rng));
            }
            Fault::Misdirected { node, file } => {
                self.power_off_and_corrupt(NodeId(*node), id, file, |disk, path, rng| disk.misdirect_write(path, rng));
            }
            Fault::Vanished { node, file } => {
                self.power_off_and_corrupt(NodeId(*node), id, file, |disk, path, _| disk.lose_file(path))
            }
            Fault::Truncated { node, file } => {
                self.power_off_and_corrupt(NodeId(*node), id, file, |disk, path, rng| {
                    disk.truncate_randomly(path, rng)
                });
            }
            Fault::ClockJump { node, by_ms } => fleet.machine_clock(NodeId(*node)).jump(*by_ms),
            Fault::ClockDrift { node, ppm } => fleet.machine_clock(NodeId(*node)).drift(*ppm),
            Fault::SlowDisk { node, delay_ms } => {
                fleet.disk(NodeId(*node)).set_sync_delay(Duration::from_millis(*delay_ms));
            }
            Fault::StalledDisk { node } => fleet.disk(NodeId(*node)).stall_syncs(true),
            Fault::FailingDisk { node } => {
                fleet.begin_disk_fault(NodeId(*node), id);
                fleet.disk(NodeId(*node)).fail_syncs(true);
            }
            Fault::FullDisk { node } => {
                fleet.begin_disk_fault(NodeId(*node), id);
                fleet.disk(NodeId(*node)).set_bytes_max(Some(0));
            }
            Fault::LyingDisk { nodes } => {
                nodes.iter().for_each(|node| fleet.disk(NodeId(*node)).ignore_syncs(true));
            }
            Fault::AwayStore { nodes } => begin_store_fault(StoreFault::Unreachable(nodes.clone())),
            Fault::SlowStore { delay_ms } => begin_store_fault(StoreFault::Slow(Duration::from_millis(*delay_ms))),
            Fault::DoubtfulStore { permille } => begin_store_fault(StoreFault::DropsAcks(*permille)),
            Fault::LostObject { name_substring } => self.damage_object(id, name_substring, ObjectDamage::Lost),
            Fault::ChangedObject { name_substring } => self.damage_object(id, name_substring, ObjectDamage::Corrupted),
            Fault::StopAt { .. } | Fault::WaitAt { .. } | Fault::Buggify { .. } => {
                self.sim_probes.begin_fault(self.seed, id, scheduled.fault.clone());
            }
        }
    }

    fn end_fault(&self, scheduled: &ScheduledFault) {
        let fleet = &self.fleet;
        let id = scheduled.id;
        match &scheduled.fault {
            Fault::Cut { .. }
            | Fault::BrokenLink { .. }
            | Fault::Firewall { .. }
            | Fault::Flap { .. }
            | Fault::Loss { .. }
            | Fault::Duplicate { .. }
            | Fault::Reorder { .. }
            | Fault::Gray { .. }
            | Fault::BlackHole { .. }
            | Fault::Bandwidth { .. } => fleet.links().remove_effects(id),
            Fault::Power { .. } | Fault::ZoneLost { .. } | Fault::RegionLost { .. } => self.power_on_all(scheduled),
            Fault::Kill { node } | Fault::Install { node, .. } | Fault::Wipe { node } => {
                fleet.power_on(NodeId(*node), id)
            }
            Fault::ForeignDisk { node } => {
                fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                fleet.restore_original_disk(NodeId(*node));
                fleet.power_on(NodeId(*node), id);
                fleet.end_disk_fault(NodeId(*node), id);
            }
            Fault::BitRot { node, .. }
            | Fault::Misdirected { node, .. }
            | Fault::Vanished { node, .. }
            | Fault::Truncated { node, .. } => {
                fleet.power_on(NodeId(*node), id);
                self.end_disk_fault_later(NodeId(*node), id);
            }
            Fault::LiveBitRot { node, file } => {
                if file != "segment" {
                    fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                    fleet.power_on(NodeId(*node), id);
                }
                self.end_disk_fault_later(NodeId(*node), id);
            }
            Fault::ClockJump { node, by_ms } => fleet.machine_clock(NodeId(*node)).jump(-by_ms),
            Fault::ClockDrift { node, .. } => fleet.machine_clock(NodeId(*node)).drift(0),
            Fault::SlowDisk { node, .. } => fleet.disk(NodeId(*node)).set_sync_delay(Duration::ZERO),
            Fault::StalledDisk { node } => fleet.disk(NodeId(*node)).stall_syncs(false),
            Fault::FailingDisk { node } => {
                fleet.disk(NodeId(*node)).fail_syncs(false);
                fleet.end_disk_fault(NodeId(*node), id);
            }
            Fault::FullDisk { node } => {
                fleet.disk(NodeId(*node)).set_bytes_max(None);
                fleet.end_disk_fault(NodeId(*node), id);
            }
            Fault::LyingDisk { nodes } => nodes.iter().for_each(|node| {
                // The disk has been ignoring syncs. Cut the power, so that only the data that was
                // really synced survives.
                fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                fleet.disk(NodeId(*node)).ignore_syncs(false);
                fleet.power_on(NodeId(*node), id);
            }),
            Fault::AwayStore { .. } | Fault::SlowStore { .. } | Fault::DoubtfulStore { .. } => {
                fleet.backup().end_fault(id);
            }
            // These faults need no cleanup when they end. The cluster itself must repair the lost
            // or corrupt object.
            Fault::LostObject { .. } | Fault::ChangedObject { .. } => {}
            Fault::StopAt { .. } | Fault::WaitAt { .. } | Fault::Buggify { .. } => self.sim_probes.end_fault(id),
        }
    }

    fn power_off_all(&self, scheduled: &ScheduledFault) {
        for node in scheduled.fault.nodes(self.fleet.spec()) {
            self.fleet.power_off(NodeId(node), scheduled.id, CrashKind::Power);
        }
    }

    /// Powers on the machines of a fault at staggered times, all within one second of the fault's
    /// end.
    fn power_on_all(&self, scheduled: &ScheduledFault) {
        let nodes = scheduled.fault.nodes(self.fleet.spec());
        let mut rng = rng::fork(self.seed, &format!("fault {} end", scheduled.id));
        for node in &nodes {
            let id = scheduled.id;
            let node = NodeId(*node);
            let delay = Duration::from_millis(if nodes.len() > 1 { rng.random_range(0..800) } else { 0 });
            self.fleet.run_after(delay, move |fleet| fleet.power_on(node, id));
        }
    }

    /// Powers off a machine and corrupts a random durable file of the given kind while the machine
    /// is off.
    fn power_off_and_corrupt(&self, node: NodeId, id: u32, kind: &str, damage: FileDamage) {
        self.fleet.begin_disk_fault(node, id);
        self.fleet.power_off(node, id, CrashKind::Clean);
        self.corrupt_file(node, id, kind, damage);
    }

    /// Corrupts a random durable file of the given kind. Does nothing if there is no such file.
    fn corrupt_file(&self, node: NodeId, id: u32, kind: &str, damage: FileDamage) {
        let fleet = &self.fleet;
        let mut rng = rng::fork(self.seed, &format!("fault {id}"));
        let disk = fleet.disk(node);
        let files = files_of_kind(&disk, kind);
        if files.is_empty() {
            return;
        }
        let path = &files[rng.random_range(0..files.len())];
        let is_damaged = damage(&disk, path, &mut rng);
        sometimes!(is_damaged, "a durable file was damaged");
        if is_damaged {
            fleet.trace_event(Some(node), "mangled", &[("what", Field::Text(path))]);
            fleet.mark_corrupt(node);
        }
    }

    /// Deletes or corrupts one object in the backup's object store.
    fn damage_object(&self, id: u32, name_substring: &str, damage: ObjectDamage) {
        let mut rng = rng::fork(self.seed, &format!("fault {id}"));
        let damaged = self.fleet.backup().damage(name_substring, damage, &mut rng);
        sometimes!(damaged.is_some(), "an object in the object store was lost or corrupted");
        if let Some(name) = damaged {
            self.fleet.trace_event(None, "harmed", &[("what", Field::Text(&name))]);
        }
    }

    fn end_disk_fault_later(&self, node: NodeId, id: u32) {
        self.fleet.run_after(CORRUPTION_GRACE, move |fleet| fleet.end_disk_fault(node, id));
    }
}

/// A function that corrupts a file on a disk. It returns `false` if the file cannot be corrupted in
/// that way.
type FileDamage = fn(&MemoryDisk, &str, &mut ChaCha12Rng) -> bool;

/// Returns the paths of all durable files of the given kind. The kind `segment` selects closed
/// audit segments. A segment counts as closed if its directory contains a later segment.
fn files_of_kind(disk: &MemoryDisk, kind: &str) -> Vec<String> {
    let paths: Vec<String> = disk.durable_files().into_iter().map(|(path, _)| path).collect();
    if kind == crate::plan::fault::WARM {
        return paths.into_iter().filter(|path| file_kind(path) == "audit" && path.ends_with(".warm")).collect();
    }
    if kind == crate::plan::fault::OPEN_SEGMENT {
        let segments = paths.into_iter().filter(|path| path.starts_with("audit/00002-") && path.ends_with(".seg"));
        return Vec::from_iter(segments.max());
    }
    if kind != "segment" {
        return paths.into_iter().filter(|path| file_kind(path) == kind).collect();
    }
    let segments: Vec<String> =
        paths.into_iter().filter(|path| file_kind(path) == "audit" && path.ends_with(".seg")).collect();
    let directory = |path: &str| path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
    let pairs = segments.windows(2).filter(|pair| directory(&pair[0]) == directory(&pair[1]));
    pairs.map(|pair| pair[0].clone()).collect()
}

/// Returns the kind of the file at `path`, using the names that plans use for file kinds.
fn file_kind(path: &str) -> &'static str {
    match path.split('/').next() {
        Some("wal") => "wal",
        Some("audit") => "audit",
        Some("snap") => "snapshot",
        Some("text") => crate::plan::fault::TEXT,
        _ => "other",
    }
}
