//! Defines the faults that a plan can contain, with their targets and severity. The `nemesis`
//! module injects them.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use nethical_protocol::ring::RingNode;

use crate::plan::{FleetSpec, Plan};

/// A fault together with the time at which the plan injects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduledFault {
    /// Id of the fault. It also seeds the fault's random number generator.
    pub id: u32,
    /// Start of the fault, in milliseconds since the start of the run. A fault at 0 ms is active
    /// when the nodes first start. All other faults wait until the workload has been set up.
    pub at_ms: u64,
    /// Duration of the fault, in milliseconds. A machine that the fault powers off stays off for
    /// this long.
    pub for_ms: u64,
    /// The fault to inject.
    pub fault: Fault,
}

/// A fault that the simulator can inject. Nodes are numbered from 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Cuts every link from a node in `from` to a node in `to`. The opposite direction still works.
    Cut {
        /// The sending nodes.
        from: Vec<u64>,
        /// The receiving nodes.
        to: Vec<u64>,
    },
    /// Cuts the link between two nodes in both directions. Both still reach all other nodes.
    BrokenLink {
        /// The nodes at the two ends of the link.
        ends: [u64; 2],
    },
    /// Rejects all calls to a node, whose own calls still work. A wrong advertised address has the same
    /// effect.
    Firewall {
        /// The affected machine.
        node: u64,
    },
    /// Like [`Fault::Cut`], but the links alternate between being cut for one period and working
    /// for one period.
    Flap {
        /// The sending nodes.
        from: Vec<u64>,
        /// The receiving nodes.
        to: Vec<u64>,
        /// Length of a period, in milliseconds.
        period_ms: u64,
    },
    /// Drops some of the messages from nodes in `from` to nodes in `to`.
    Loss {
        /// The sending nodes.
        from: Vec<u64>,
        /// The receiving nodes.
        to: Vec<u64>,
        /// Fraction of messages that are dropped, in thousandths.
        permille: u32,
    },
    /// Delivers some messages twice, on all links.
    Duplicate {
        /// Fraction of messages that are duplicated, in thousandths.
        permille: u32,
    },
    /// Adds a random delay to each message on all links, so that messages arrive out of order.
    Reorder {
        /// Maximum delay, in milliseconds.
        jitter_ms: u64,
    },
    /// Adds latency to links without dropping messages (a gray failure).
    Gray {
        /// The sending nodes.
        from: Vec<u64>,
        /// The receiving nodes.
        to: Vec<u64>,
        /// Additional delay, in milliseconds.
        delay_ms: u64,
    },
    /// Silently drops large messages on links, as a path MTU black hole does (RFC 2923).
    BlackHole {
        /// The sending nodes.
        from: Vec<u64>,
        /// The receiving nodes.
        to: Vec<u64>,
        /// Size of the largest message or datagram that passes, in bytes.
        bytes_max: usize,
    },
    /// Limits the bandwidth of links.
    Bandwidth {
        /// The sending nodes.
        from: Vec<u64>,
        /// The receiving nodes.
        to: Vec<u64>,
        /// Bandwidth of each directed link, in bytes per second.
        bytes_per_s: u64,
    },
    /// Powers off several machines at the same time. They restart one by one within `for_ms`.
    Power {
        /// The machines to power off.
        nodes: Vec<u64>,
    },
    /// Like [`Fault::Power`], for all machines in an availability zone.
    ZoneLost {
        /// The region that contains the zone.
        region: String,
        /// Name of the zone.
        zone: String,
    },
    /// Like [`Fault::Power`], for all machines in a region.
    RegionLost {
        /// Name of the region.
        region: String,
    },
    /// Kills a node's process. Unlike a power loss, this preserves all written data, even if it was
    /// not synced.
    Kill {
        /// The node to kill.
        node: u64,
    },
    /// Kills a node's process, and replaces its binary before it restarts.
    Install {
        /// The affected machine.
        node: u64,
        /// Whether to install the next release. Otherwise the node is rolled back.
        is_next: bool,
    },
    /// Powers off a machine and replaces its disk with an empty one.
    Wipe {
        /// The affected machine.
        node: u64,
    },
    /// Powers off a machine and restarts it with a disk from another cluster that has the same
    /// name. The original disk is put back when the fault ends.
    ForeignDisk {
        /// The affected machine.
        node: u64,
    },
    /// Slows down disk syncs.
    SlowDisk {
        /// The affected machine.
        node: u64,
        /// Additional duration of each sync, in milliseconds.
        delay_ms: u64,
    },
    /// Blocks all disk syncs until the fault ends.
    StalledDisk {
        /// The affected machine.
        node: u64,
    },
    /// Makes disk syncs fail with `EIO`.
    FailingDisk {
        /// The affected machine.
        node: u64,
    },
    /// Fills the disk, so that writes fail with `ENOSPC`.
    FullDisk {
        /// The affected machine.
        node: u64,
    },
    /// Makes disks acknowledge syncs without persisting the data, and powers off the machines when
    /// the fault ends. The cluster is guaranteed to survive this fault only if it affects a
    /// minority of the machines.
    LyingDisk {
        /// The affected machines.
        nodes: Vec<u64>,
    },
    /// Powers off a machine and flips one bit of the synced data in a file (bit rot).
    BitRot {
        /// The affected machine.
        node: u64,
        /// Kind of file: `wal`, `audit`, `segment` (a closed audit segment) or `snapshot`.
        file: String,
    },
    /// Like [`Fault::BitRot`], but the node keeps running. The scrubber must find a corrupt
    /// `segment`. Other files may not be read before the next start, so the node restarts when the
    /// fault ends.
    LiveBitRot {
        /// The affected machine.
        node: u64,
        /// Kind of file.
        file: String,
    },
    /// Powers off a machine and copies some sectors of a file to another offset in that file (a
    /// misdirected write).
    Misdirected {
        /// The affected machine.
        node: u64,
        /// Kind of file.
        file: String,
    },
    /// Powers off a machine and deletes a file.
    Vanished {
        /// The affected machine.
        node: u64,
        /// Kind of file, such as `audit` or `segment`.
        file: String,
    },
    /// Powers off a machine and truncates a file.
    Truncated {
        /// The affected machine.
        node: u64,
        /// Kind of file, such as `audit` or `segment`.
        file: String,
    },
    /// Makes the object store unreachable.
    AwayStore {
        /// The nodes that cannot reach the store. An empty list means all nodes.
        nodes: Vec<u64>,
    },
    /// Slows down calls to the object store. Nodes time out after 30 seconds.
    SlowStore {
        /// Additional duration of each call, in milliseconds.
        delay_ms: u64,
    },
    /// Makes the object store apply some changes without confirming them to the node that requested
    /// them.
    DoubtfulStore {
        /// Fraction of changes that are not acknowledged, in thousandths.
        permille: u32,
    },
    /// Deletes an object from the object store.
    LostObject {
        /// Substring of the object's name. An empty string matches any object.
        name_substring: String,
    },
    /// Corrupts one byte of an object in the object store.
    ChangedObject {
        /// Substring of the object's name. An empty string matches any object.
        name_substring: String,
    },
    /// Makes a machine's wall clock jump. The jump is reverted when the fault ends.
    ClockJump {
        /// The affected machine.
        node: u64,
        /// Size of the jump, in milliseconds. A negative value sets the clock back.
        by_ms: i64,
    },
    /// Makes a machine's clock run too fast or too slowly.
    ClockDrift {
        /// The affected machine.
        node: u64,
        /// Drift in parts per million. A negative value slows the clock down.
        ppm: i64,
    },
    /// Powers off a machine the `nth` time that it reaches a fault injection point while the fault
    /// is active.
    StopAt {
        /// The affected machine, or 0 for the first machine that reaches the point.
        node: u64,
        /// Name of the fault injection point.
        point: String,
        /// Which visit to the point triggers the power loss, counted from 1.
        nth: u32,
        /// How long the machine stays off, in milliseconds.
        downtime_ms: u64,
    },
    /// Delays machines when they reach a fault injection point.
    WaitAt {
        /// The affected machine, or 0 for all machines.
        node: u64,
        /// Name of the fault injection point.
        point: String,
        /// Fraction of visits to the point that are delayed, in thousandths.
        permille: u32,
        /// Maximum delay, in milliseconds.
        wait_ms: u64,
    },
    /// Forces an unusual but valid code path, like `BUGGIFY` in FoundationDB.
    Buggify {
        /// Name of the code path.
        name: String,
        /// Probability of taking the path, in thousandths.
        permille: u32,
    },
}

/// The kinds of files that faults can corrupt.
pub const FILE_KINDS: [&str; 4] = ["wal", "audit", "segment", "snapshot"];
/// The kinds of files that faults may delete or truncate. For these kinds, a node detects the
/// missing data at startup.
pub const DELETABLE_FILE_KINDS: [&str; 3] = ["audit", "segment", "snapshot"];
/// File kind for audit segments in the warm storage tier. These files exist only if a plan lowers
/// the age at which segments move to that tier, so randomly generated plans do not target them.
pub const WARM: &str = "warm";
/// File kind for text indexes. These files exist only if a plan enables text search.
pub const TEXT: &str = "text";
/// File kind for the open audit segment of the first partition. The kind `audit` includes it.
pub const OPEN_SEGMENT: &str = "open-segment";
/// The kinds of files that randomly generated plans never target.
const SCENARIO_ONLY_FILES: [&str; 3] = [WARM, TEXT, OPEN_SEGMENT];

impl ScheduledFault {
    /// Returns the time at which the fault ends, in milliseconds since the start of the run.
    pub fn end_ms(&self) -> u64 {
        match &self.fault {
            // The machine may reach the injection point at the very end of the fault, and then
            // stays off for `downtime_ms`.
            Fault::StopAt { downtime_ms, .. } => self.at_ms + self.for_ms + downtime_ms,
            _ => self.at_ms + self.for_ms,
        }
    }

    /// Validates the fault against its plan. Fails if it names an unknown node, outlasts the run or
    /// has an invalid parameter.
    pub fn validate(&self, plan: &Plan) -> anyhow::Result<()> {
        let node_count = plan.fleet.regions.len() as u64;
        let targets = self.fault.nodes(&plan.fleet);
        let unknown = targets.iter().find(|node| **node == 0 || **node > node_count);
        ensure!(unknown.is_none(), "there is no node {}", unknown.copied().unwrap_or_default());
        ensure!(self.end_ms() <= plan.length_ms, "the fault ends at {} ms, after the run ends", self.end_ms());
        ensure!(self.for_ms > 0, "for_ms must be positive");
        match &self.fault {
            Fault::BitRot { file, .. } | Fault::LiveBitRot { file, .. } | Fault::Misdirected { file, .. } => {
                let is_known = SCENARIO_ONLY_FILES.contains(&file.as_str()) || FILE_KINDS.contains(&file.as_str());
                ensure!(is_known, "unknown file kind {file:?}; use one of {FILE_KINDS:?} or {SCENARIO_ONLY_FILES:?}");
            }
            Fault::Vanished { file, .. } | Fault::Truncated { file, .. } => {
                let is_deletable =
                    SCENARIO_ONLY_FILES.contains(&file.as_str()) || DELETABLE_FILE_KINDS.contains(&file.as_str());
                ensure!(
                    is_deletable,
                    "cannot delete or truncate {file:?} files; use one of {DELETABLE_FILE_KINDS:?} or \
                     {SCENARIO_ONLY_FILES:?}"
                );
            }
            Fault::ZoneLost { .. } | Fault::RegionLost { .. } => ensure!(!targets.is_empty(), "location has no nodes"),
            Fault::BrokenLink { ends } => ensure!(ends[0] != ends[1], "a link needs two different nodes"),
            Fault::Flap { period_ms, .. } => ensure!(*period_ms > 0, "period_ms must be positive"),
            Fault::Bandwidth { bytes_per_s, .. } => ensure!(*bytes_per_s > 0, "bytes_per_s must be positive"),
            Fault::ClockDrift { ppm, .. } => ensure!(ppm.abs() <= 500_000, "drift of {ppm} ppm exceeds ±500000"),
            Fault::StopAt { node: 0, .. } | Fault::WaitAt { node: 0, .. } => {}
            _ => {}
        }
        Ok(())
    }
}

/// Constructors for object store faults, used by scenarios.
impl Fault {
    /// Returns a fault that makes the object store unreachable from `nodes`, or from all nodes if
    /// the list is empty.
    pub fn away_store(nodes: &[u64]) -> Self {
        Self::AwayStore { nodes: nodes.to_vec() }
    }

    /// Returns a fault that adds `delay_ms` to every call to the object store.
    pub fn slow_store(delay_ms: u64) -> Self {
        Self::SlowStore { delay_ms }
    }

    /// Returns a fault that deletes an object whose name contains `name_substring`.
    pub fn lost_object(name_substring: &str) -> Self {
        Self::LostObject { name_substring: name_substring.to_owned() }
    }

    /// Returns a fault that corrupts one byte of an object whose name contains `name_substring`.
    pub fn changed_object(name_substring: &str) -> Self {
        Self::ChangedObject { name_substring: name_substring.to_owned() }
    }
}

impl Fault {
    /// Returns the name of the fault.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Cut { .. } => "cut",
            Self::BrokenLink { .. } => "broken-link",
            Self::Firewall { .. } => "firewall",
            Self::Flap { .. } => "flap",
            Self::Loss { .. } => "loss",
            Self::Duplicate { .. } => "duplicate",
            Self::Reorder { .. } => "reorder",
            Self::Gray { .. } => "gray",
            Self::BlackHole { .. } => "black-hole",
            Self::Bandwidth { .. } => "bandwidth",
            Self::Power { .. } => "power",
            Self::ZoneLost { .. } => "zone-lost",
            Self::RegionLost { .. } => "region-lost",
            Self::Kill { .. } => "kill",
            Self::Install { .. } => "install",
            Self::Wipe { .. } => "wipe",
            Self::ForeignDisk { .. } => "foreign-disk",
            Self::SlowDisk { .. } => "slow-disk",
            Self::StalledDisk { .. } => "stalled-disk",
            Self::FailingDisk { .. } => "failing-disk",
            Self::FullDisk { .. } => "full-disk",
            Self::LyingDisk { .. } => "lying-disk",
            Self::BitRot { .. } => "bit-rot",
            Self::LiveBitRot { .. } => "live-bit-rot",
            Self::Misdirected { .. } => "misdirected",
            Self::Vanished { .. } => "vanished",
            Self::Truncated { .. } => "truncated",
            Self::AwayStore { .. } => "away-store",
            Self::SlowStore { .. } => "slow-store",
            Self::DoubtfulStore { .. } => "doubtful-store",
            Self::LostObject { .. } => "lost-object",
            Self::ChangedObject { .. } => "changed-object",
            Self::ClockJump { .. } => "clock-jump",
            Self::ClockDrift { .. } => "clock-drift",
            Self::StopAt { .. } => "stop-at",
            Self::WaitAt { .. } => "wait-at",
            Self::Buggify { .. } => "buggify",
        }
    }

    /// Returns `true` if the fault can make a replica lose durable data.
    pub fn may_lose_data(&self) -> bool {
        matches!(
            self,
            Self::Wipe { .. }
                | Self::BitRot { .. }
                | Self::LiveBitRot { .. }
                | Self::Misdirected { .. }
                | Self::Vanished { .. }
                | Self::Truncated { .. }
                | Self::LyingDisk { .. }
        )
    }

    /// Returns the nodes that the fault explicitly targets. Zones and regions are resolved to their
    /// nodes in `fleet`.
    pub fn nodes(&self, fleet: &FleetSpec) -> Vec<u64> {
        let nodes_where = |is_lost: &dyn Fn(&RingNode) -> bool| -> Vec<u64> {
            fleet.members().filter(|member| is_lost(member)).map(|member| member.node.0).collect()
        };
        match self {
            Self::ZoneLost { region, zone } => nodes_where(&|member| member.region == *region && member.zone == *zone),
            Self::RegionLost { region } => nodes_where(&|member| member.region == *region),
            Self::Cut { from, to }
            | Self::Flap { from, to, .. }
            | Self::Loss { from, to, .. }
            | Self::Gray { from, to, .. }
            | Self::BlackHole { from, to, .. }
            | Self::Bandwidth { from, to, .. } => from.iter().chain(to).copied().collect(),
            Self::BrokenLink { ends } => ends.to_vec(),
            Self::Power { nodes } | Self::LyingDisk { nodes } | Self::AwayStore { nodes } => nodes.clone(),
            Self::StopAt { node: 0, .. } | Self::WaitAt { node: 0, .. } => Vec::new(),
            Self::Firewall { node }
            | Self::Kill { node }
            | Self::Install { node, .. }
            | Self::Wipe { node }
            | Self::ForeignDisk { node }
            | Self::SlowDisk { node, .. }
            | Self::StalledDisk { node }
            | Self::FailingDisk { node }
            | Self::FullDisk { node }
            | Self::BitRot { node, .. }
            | Self::LiveBitRot { node, .. }
            | Self::Misdirected { node, .. }
            | Self::Vanished { node, .. }
            | Self::Truncated { node, .. }
            | Self::ClockJump { node, .. }
            | Self::ClockDrift { node, .. }
            | Self::StopAt { node, .. }
            | Self::WaitAt { node, .. } => vec![*node],
            Self::Duplicate { .. } | Self::Reorder { .. } | Self::Buggify { .. } => Vec::new(),
            Self::SlowStore { .. }
            | Self::DoubtfulStore { .. }
            | Self::LostObject { .. }
            | Self::ChangedObject { .. } => Vec::new(),
        }
    }

    /// Returns a human-readable description of the fault for traces and reports.
    pub fn description(&self) -> String {
        let join_ids = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        match self {
            Self::Cut { from, to } => format!("cut {}>{}", join_ids(from), join_ids(to)),
            Self::BrokenLink { ends } => format!("link {}-{} is broken", ends[0], ends[1]),
            Self::Firewall { node } => format!("node {node} accepts no connections"),
            Self::Flap { from, to, period_ms } => {
                format!("flap {}>{} every {period_ms} ms", join_ids(from), join_ids(to))
            }
            Self::Loss { from, to, permille } => format!("loss {}>{} {permille} ‰", join_ids(from), join_ids(to)),
            Self::Duplicate { permille } => format!("duplicate {permille} ‰"),
            Self::Reorder { jitter_ms } => format!("reorder by up to {jitter_ms} ms"),
            Self::Gray { from, to, delay_ms } => format!("gray {}>{} +{delay_ms} ms", join_ids(from), join_ids(to)),
            Self::BlackHole { from, to, bytes_max } => {
                format!("black hole {}>{} above {bytes_max} B", join_ids(from), join_ids(to))
            }
            Self::Bandwidth { from, to, bytes_per_s } => {
                format!("bandwidth {}>{} {bytes_per_s} B/s", join_ids(from), join_ids(to))
            }
            Self::Power { nodes } => format!("power loss of nodes {}", join_ids(nodes)),
            Self::ZoneLost { region, zone } => format!("zone {zone} of {region} is lost"),
            Self::RegionLost { region } => format!("region {region} is lost"),
            Self::Kill { node } => format!("process {node} killed"),
            Self::Install { node, is_next: true } => format!("node {node} upgraded"),
            Self::Install { node, is_next: false } => format!("node {node} rolled back"),
            Self::Wipe { node } => format!("disk of node {node} replaced"),
            Self::ForeignDisk { node } => format!("disk of node {node} swapped with another cluster's"),
            Self::SlowDisk { node, delay_ms } => format!("disk of node {node} +{delay_ms} ms"),
            Self::StalledDisk { node } => format!("disk of node {node} stalls"),
            Self::FailingDisk { node } => format!("disk of node {node} fails syncs"),
            Self::FullDisk { node } => format!("disk of node {node} is full"),
            Self::LyingDisk { nodes } => {
                format!("disks of nodes {} acknowledge syncs without persisting data", join_ids(nodes))
            }
            Self::BitRot { node, file } => format!("bit flip in {file} of node {node}"),
            Self::LiveBitRot { node, file } => format!("bit flip in {file} of running node {node}"),
            Self::Misdirected { node, file } => format!("misdirected write in {file} of node {node}"),
            Self::Vanished { node, file } => format!("{file} of node {node} deleted"),
            Self::Truncated { node, file } => format!("{file} of node {node} truncated"),
            Self::AwayStore { nodes } if nodes.is_empty() => "object store is unreachable".to_owned(),
            Self::AwayStore { nodes } => format!("object store is unreachable from nodes {}", join_ids(nodes)),
            Self::SlowStore { delay_ms } => format!("object store +{delay_ms} ms"),
            Self::DoubtfulStore { permille } => format!("object store drops {permille} ‰ of acknowledgements"),
            Self::LostObject { name_substring } => format!("an object matching {name_substring:?} is lost"),
            Self::ChangedObject { name_substring } => format!("an object matching {name_substring:?} is corrupted"),
            Self::ClockJump { node, by_ms } => format!("clock of node {node} jumps {by_ms} ms"),
            Self::ClockDrift { node, ppm } => format!("clock of node {node} drifts {ppm} ppm"),
            Self::StopAt { node, point, nth, .. } => {
                format!("node {node} loses power on visit {nth} to injection point {point}")
            }
            Self::WaitAt { node, point, permille, wait_ms } => {
                format!("node {node} waits up to {wait_ms} ms at injection point {point}, in {permille} ‰ of visits")
            }
            Self::Buggify { name, permille } => format!("buggify {name} {permille} ‰"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_store_faults_round_trip_through_json_under_their_trace_names() {
        for fault in [
            Fault::away_store(&[1, 3]),
            Fault::away_store(&[]),
            Fault::slow_store(5_000),
            Fault::DoubtfulStore { permille: 300 },
            Fault::lost_object("seg"),
            Fault::changed_object(""),
        ] {
            let text = serde_json::to_string(&fault).expect("plain data");
            assert!(text.starts_with(&format!("{{\"{}\":", fault.name())), "{text}");
            assert_eq!(serde_json::from_str::<Fault>(&text).expect("it was just written"), fault);
            assert!(!fault.description().is_empty());
        }
    }
}
