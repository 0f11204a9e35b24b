//! The nemesis (a term from Jepsen) injects a plan's faults, starting and ending each at its
//! scheduled time. The random choices of a fault depend only on the run's seed and the fault's id.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use nethical_fakes::MemoryDisk;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;

use crate::engine::rng;
use crate::plan::Plan;
use crate::plan::fault::{Entry, Fault};
use crate::probes::SimProbes;
use crate::trace::Field;
use crate::world::links::Effect;
use crate::world::objects::{ObjectDamage, StoreFault};
use crate::world::{CrashKind, Fleet};

/// First id assigned to power losses that are triggered at fault injection points. It is higher
/// than the ids of the faults in a plan.
const FIRST_STOP_ID: u32 = 1 << 30;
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
        let stops = std::sync::atomic::AtomicU32::new(FIRST_STOP_ID);
        let world = fleet.clone();
        sim_probes.on_stop(move |node, dark_ms| {
            let fault = stops.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            world.power_off(node, fault, CrashKind::Power);
            world.after(Duration::from_millis(dark_ms), move |world| world.power_on(node, fault));
        });
        Self { fleet, sim_probes, seed: plan.seed }
    }

    /// Injects all faults. Returns after the last one has ended.
    pub async fn run(self, faults: &[Entry]) {
        let mut moments: Vec<(u64, bool, usize)> = Vec::new();
        for (position, entry) in faults.iter().enumerate() {
            moments.extend([(entry.at_ms, true, position), (entry.at_ms + entry.for_ms, false, position)]);
        }
        // If one fault ends at the same time as another starts, this sort order puts the end first.
        moments.sort_unstable();
        for (at_ms, begins, position) in moments {
            self.fleet.clock().reach(Duration::from_millis(at_ms)).await;
            let entry = &faults[position];
            self.note(entry, begins);
            match begins {
                true => self.begin(entry),
                false => self.end(entry),
            }
        }
    }

    fn note(&self, entry: &Entry, begins: bool) {
        let words = entry.fault.words();
        let nodes = entry.fault.nodes(self.fleet.spec());
        self.fleet.event(
            None,
            "fault",
            &[
                ("id", Field::Number(u64::from(entry.id))),
                ("phase", Field::Text(if begins { "begin" } else { "end" })),
                ("fault", Field::Text(entry.fault.name())),
                ("what", Field::Text(&words)),
                ("nodes", Field::Nodes(&nodes)),
            ],
        );
    }

    fn begin(&self, entry: &Entry) {
        let fleet = &self.fleet;
        let id = entry.id;
        let link = |from: &[u64], to: &[u64], effect| fleet.links().begin(id, from, to, effect);
        let store = |fault: StoreFault| fleet.backup().begin_fault(id, fault);
        match &entry.fault {
            Fault::Cut { from, to } => link(from, to, Effect::Cut(None)),
            Fault::BrokenLink { ends } => {
                link(&[ends[0]], &[ends[1]], Effect::Cut(None));
                link(&[ends[1]], &[ends[0]], Effect::Cut(None));
            }
            Fault::Firewall { node } => link(&[], &[*node], Effect::Firewall),
            Fault::Flap { from, to, period_ms } => {
                link(from, to, Effect::Cut(Some(Duration::from_millis(*period_ms))));
            }
            Fault::Loss { from, to, permille } => link(from, to, Effect::Loss(*permille)),
            Fault::Duplicate { permille } => link(&[], &[], Effect::Duplicate(*permille)),
            Fault::Reorder { jitter_ms } => link(&[], &[], Effect::Jitter(*jitter_ms)),
            Fault::Gray { from, to, delay_ms } => link(from, to, Effect::Delay(*delay_ms)),
            Fault::BlackHole { from, to, bytes_max } => link(from, to, Effect::BlackHole(*bytes_max)),
            Fault::Bandwidth { from, to, bytes_per_s } => link(from, to, Effect::Bandwidth(*bytes_per_s)),
            Fault::Power { .. } | Fault::ZoneLost { .. } | Fault::RegionLost { .. } => self.power_off_all(entry),
            Fault::Kill { node } => fleet.power_off(NodeId(*node), id, CrashKind::Process),
            Fault::Install { node, is_next } => {
                fleet.power_off(NodeId(*node), id, CrashKind::Process);
                fleet.install(NodeId(*node), *is_next);
            }
            Fault::Wipe { node } => fleet.power_off(NodeId(*node), id, CrashKind::Wipe),
            Fault::ForeignDisk { node } => {
                fleet.begin_fault(NodeId(*node), id);
                fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                fleet.put_foreign_disk(NodeId(*node));
                fleet.power_on(NodeId(*node), id);
            }
            Fault::Rot { node, file } => {
                self.damage_file(NodeId(*node), id, file, |disk, path, rng| disk.rot(path, rng))
            }
            Fault::LiveRot { node, file } => {
                fleet.begin_fault(NodeId(*node), id);
                self.corrupt(NodeId(*node), id, file, |disk, path, rng| disk.rot(path, rng));
            }
            Fault::Misdirected { node, file } => {
                self.damage_file(NodeId(*node), id, file, |disk, path, rng| disk.misdirect(path, rng));
            }
            Fault::Vanished { node, file } => {
                self.damage_file(NodeId(*node), id, file, |disk, path, _| disk.vanish(path))
            }
            Fault::Truncated { node, file } => {
                self.damage_file(NodeId(*node), id, file, |disk, path, rng| disk.shorten(path, rng));
            }
            Fault::ClockJump { node, by_ms } => fleet.machine_clock(NodeId(*node)).jump(*by_ms),
            Fault::ClockDrift { node, ppm } => fleet.machine_clock(NodeId(*node)).drift(*ppm),
            Fault::SlowDisk { node, delay_ms } => {
                fleet.disk(NodeId(*node)).slow_syncs(Duration::from_millis(*delay_ms));
            }
            Fault::StalledDisk { node } => fleet.disk(NodeId(*node)).stall_syncs(true),
            Fault::FailingDisk { node } => {
                fleet.begin_fault(NodeId(*node), id);
                fleet.disk(NodeId(*node)).fail_syncs(true);
            }
            Fault::FullDisk { node } => {
                fleet.begin_fault(NodeId(*node), id);
                fleet.disk(NodeId(*node)).set_bytes_max(Some(0));
            }
            Fault::LyingDisk { nodes } => {
                nodes.iter().for_each(|node| fleet.disk(NodeId(*node)).ignore_syncs(true));
            }
            Fault::AwayStore { nodes } => store(StoreFault::Away(nodes.clone())),
            Fault::SlowStore { delay_ms } => store(StoreFault::Slow(Duration::from_millis(*delay_ms))),
            Fault::DoubtfulStore { permille } => store(StoreFault::Doubtful(*permille)),
            Fault::LostObject { part } => self.damage_object(id, part, ObjectDamage::Lost),
            Fault::ChangedObject { part } => self.damage_object(id, part, ObjectDamage::Changed),
            Fault::StopAt { .. } | Fault::WaitAt { .. } | Fault::Buggify { .. } => {
                self.sim_probes.begin(self.seed, id, entry.fault.clone());
            }
        }
    }

    fn end(&self, entry: &Entry) {
        let fleet = &self.fleet;
        let id = entry.id;
        match &entry.fault {
            Fault::Cut { .. }
            | Fault::BrokenLink { .. }
            | Fault::Firewall { .. }
            | Fault::Flap { .. }
            | Fault::Loss { .. }
            | Fault::Duplicate { .. }
            | Fault::Reorder { .. }
            | Fault::Gray { .. }
            | Fault::BlackHole { .. }
            | Fault::Bandwidth { .. } => fleet.links().end(id),
            Fault::Power { .. } | Fault::ZoneLost { .. } | Fault::RegionLost { .. } => self.power_on_all(entry),
            Fault::Kill { node } | Fault::Install { node, .. } | Fault::Wipe { node } => {
                fleet.power_on(NodeId(*node), id)
            }
            Fault::ForeignDisk { node } => {
                fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                fleet.put_own_disk(NodeId(*node));
                fleet.power_on(NodeId(*node), id);
                fleet.recover(NodeId(*node), id);
            }
            Fault::Rot { node, .. }
            | Fault::Misdirected { node, .. }
            | Fault::Vanished { node, .. }
            | Fault::Truncated { node, .. } => {
                fleet.power_on(NodeId(*node), id);
                self.recover_later(NodeId(*node), id);
            }
            Fault::LiveRot { node, file } => {
                if file != "segment" {
                    fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                    fleet.power_on(NodeId(*node), id);
                }
                self.recover_later(NodeId(*node), id);
            }
            Fault::ClockJump { node, by_ms } => fleet.machine_clock(NodeId(*node)).jump(-by_ms),
            Fault::ClockDrift { node, .. } => fleet.machine_clock(NodeId(*node)).drift(0),
            Fault::SlowDisk { node, .. } => fleet.disk(NodeId(*node)).slow_syncs(Duration::ZERO),
            Fault::StalledDisk { node } => fleet.disk(NodeId(*node)).stall_syncs(false),
            Fault::FailingDisk { node } => {
                fleet.disk(NodeId(*node)).fail_syncs(false);
                fleet.recover(NodeId(*node), id);
            }
            Fault::FullDisk { node } => {
                fleet.disk(NodeId(*node)).set_bytes_max(None);
                fleet.recover(NodeId(*node), id);
            }
            Fault::LyingDisk { nodes } => nodes.iter().for_each(|node| {
                // The disk has been ignoring syncs. Cut the power, so that only the data that was
                // really synced survives.
                fleet.power_off(NodeId(*node), id, CrashKind::Clean);
                fleet.disk(NodeId(*node)).ignore_syncs(false);
                fleet.power_on(NodeId(*node), id);
            }),
            Fault::AwayStore { .. } | Fault::SlowStore { .. } | Fault::DoubtfulStore { .. } => {
                fleet.backup().recover(id);
            }
            // These faults need no cleanup when they end. The cluster itself must repair the lost
            // or corrupt object.
            Fault::LostObject { .. } | Fault::ChangedObject { .. } => {}
            Fault::StopAt { .. } | Fault::WaitAt { .. } | Fault::Buggify { .. } => self.sim_probes.end(id),
        }
    }

    fn power_off_all(&self, entry: &Entry) {
        for node in entry.fault.nodes(self.fleet.spec()) {
            self.fleet.power_off(NodeId(node), entry.id, CrashKind::Power);
        }
    }

    /// Powers on the machines of a fault at staggered times, all within one second of the fault's
    /// end.
    fn power_on_all(&self, entry: &Entry) {
        let nodes = entry.fault.nodes(self.fleet.spec());
        let mut rng = rng::fork(self.seed, &format!("fault {} end", entry.id));
        for node in &nodes {
            let id = entry.id;
            let node = NodeId(*node);
            let late = Duration::from_millis(if nodes.len() > 1 { rng.random_range(0..800) } else { 0 });
            self.fleet.after(late, move |fleet| fleet.power_on(node, id));
        }
    }

    /// Powers off a machine and corrupts a random durable file of the given kind while the machine
    /// is off.
    fn damage_file(&self, node: NodeId, id: u32, kind: &str, damage: FileDamage) {
        self.fleet.begin_fault(node, id);
        self.fleet.power_off(node, id, CrashKind::Clean);
        self.corrupt(node, id, kind, damage);
    }

    /// Corrupts a random durable file of the given kind. Does nothing if there is no such file.
    fn corrupt(&self, node: NodeId, id: u32, kind: &str, damage: FileDamage) {
        let fleet = &self.fleet;
        let mut rng = rng::fork(self.seed, &format!("fault {id}"));
        let disk = fleet.disk(node);
        let files = files_of(&disk, kind);
        if files.is_empty() {
            return;
        }
        let path = &files[rng.random_range(0..files.len())];
        let done = damage(&disk, path, &mut rng);
        sometimes!(done, "a durable file was damaged");
        if done {
            fleet.event(Some(node), "mangled", &[("what", Field::Text(path))]);
            fleet.mark_corrupt(node);
        }
    }

    /// Deletes or corrupts one object in the backup's object store.
    fn damage_object(&self, id: u32, part: &str, damage: ObjectDamage) {
        let mut rng = rng::fork(self.seed, &format!("fault {id}"));
        let harmed = self.fleet.backup().damage(part, damage, &mut rng);
        sometimes!(harmed.is_some(), "an object in the object store was lost or corrupted");
        if let Some(name) = harmed {
            self.fleet.event(None, "harmed", &[("what", Field::Text(&name))]);
        }
    }

    fn recover_later(&self, node: NodeId, id: u32) {
        self.fleet.after(CORRUPTION_GRACE, move |fleet| fleet.recover(node, id));
    }
}

/// A function that corrupts a file on a disk. It returns `false` if the file cannot be corrupted in
/// that way.
type FileDamage = fn(&MemoryDisk, &str, &mut ChaCha12Rng) -> bool;

/// Returns the paths of all durable files of the given kind. The kind `segment` selects closed
/// audit segments. A segment counts as closed if its directory contains a later segment.
fn files_of(disk: &MemoryDisk, kind: &str) -> Vec<String> {
    let all: Vec<String> = disk.durable_files().into_iter().map(|(path, _)| path).collect();
    if kind == crate::plan::fault::WARM {
        return all.into_iter().filter(|path| kind_of(path) == "audit" && path.ends_with(".warm")).collect();
    }
    if kind != "segment" {
        return all.into_iter().filter(|path| kind_of(path) == kind).collect();
    }
    let segments: Vec<String> =
        all.into_iter().filter(|path| kind_of(path) == "audit" && path.ends_with(".seg")).collect();
    let directory = |path: &str| path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
    let pairs = segments.windows(2).filter(|pair| directory(&pair[0]) == directory(&pair[1]));
    pairs.map(|pair| pair[0].clone()).collect()
}

/// Returns the kind of the file at `path`, using the names that plans use for file kinds.
fn kind_of(path: &str) -> &'static str {
    match path.split('/').next() {
        Some("wal") => "wal",
        Some("audit") => "audit",
        Some("snap") => "snapshot",
        Some("text") => crate::plan::fault::TEXT,
        _ => "other",
    }
}
