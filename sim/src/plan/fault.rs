//! The kinds of faults, with their targets and severity. `nemesis` injects them.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use nethical_protocol::ring::RingNode;

use crate::plan::{FleetSpec, Plan};

/// One fault of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Id of the fault, which seeds its random numbers.
    pub id: u32,
    /// Start of the fault, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// Duration of the fault, in milliseconds. A machine without power stays off that long.
    pub for_ms: u64,
    /// Kind of the fault.
    pub fault: Fault,
}

/// The kinds of faults. Nodes are numbers from 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Cut every link from one of `from` to one of `to`, in that direction only.
    Cut {
        /// The senders.
        from: Vec<u64>,
        /// The receivers.
        to: Vec<u64>,
    },
    /// Like [`Fault::Cut`], but only in every other period.
    Flap {
        /// The senders.
        from: Vec<u64>,
        /// The receivers.
        to: Vec<u64>,
        /// Length of a period, in milliseconds.
        period_ms: u64,
    },
    /// Lose messages from one of `from` to one of `to`.
    Loss {
        /// The senders.
        from: Vec<u64>,
        /// The receivers.
        to: Vec<u64>,
        /// Lost messages of a thousand.
        permille: u32,
    },
    /// Deliver messages between any two nodes twice.
    Duplicate {
        /// Duplicated messages of a thousand.
        permille: u32,
    },
    /// Delay each message between any two nodes randomly, so that messages overtake each other.
    Reorder {
        /// Maximum delay, in milliseconds.
        jitter_ms: u64,
    },
    /// Make links slow: messages arrive, but late.
    Gray {
        /// The senders.
        from: Vec<u64>,
        /// The receivers.
        to: Vec<u64>,
        /// Additional delay, in milliseconds.
        delay_ms: u64,
    },
    /// Limit the bandwidth of links.
    Bandwidth {
        /// The senders.
        from: Vec<u64>,
        /// The receivers.
        to: Vec<u64>,
        /// Bytes per second, in each direction.
        bytes_per_s: u64,
    },
    /// Power machines off at the same time. They return one by one within `for_ms`.
    Power {
        /// The machines.
        nodes: Vec<u64>,
    },
    /// Like [`Fault::Power`], for all machines of an availability zone.
    ZoneLost {
        /// The zone's region.
        region: String,
        /// The zone.
        zone: String,
    },
    /// Like [`Fault::Power`], for all machines of a region.
    RegionLost {
        /// The region.
        region: String,
    },
    /// Kill a process. The machine keeps all written data, synced or not.
    Kill {
        /// The node.
        node: u64,
    },
    /// Power a machine off, and replace its disk by an empty one.
    Wipe {
        /// The machine.
        node: u64,
    },
    /// Power a machine off, and start it with the disk of another cluster of the same name. Its own
    /// disk is put back at the end.
    ForeignDisk {
        /// The machine.
        node: u64,
    },
    /// Slow down syncs.
    SlowDisk {
        /// The machine.
        node: u64,
        /// Additional duration, in milliseconds.
        delay_ms: u64,
    },
    /// Block all syncs until the fault ends.
    StalledDisk {
        /// The machine.
        node: u64,
    },
    /// Fail syncs with EIO.
    FailingDisk {
        /// The machine.
        node: u64,
    },
    /// Fill up the disk: writes fail with ENOSPC.
    FullDisk {
        /// The machine.
        node: u64,
    },
    /// Acknowledge syncs without doing them, and power the machine off at the end. The cluster only
    /// promises to survive this on a minority of machines.
    LyingDisk {
        /// The machines.
        nodes: Vec<u64>,
    },
    /// Power a machine off, and flip a durable bit of a file meanwhile.
    Rot {
        /// The machine.
        node: u64,
        /// Kind of file: `wal`, `audit`, `segment` (a closed audit segment) or `snapshot`.
        file: String,
    },
    /// Power a machine off, and copy sectors of a file to another place of it.
    Misdirected {
        /// The machine.
        node: u64,
        /// Kind of file.
        file: String,
    },
    /// Power a machine off, and remove a file.
    Vanished {
        /// The machine.
        node: u64,
        /// Kind of file: `audit` or `segment`.
        file: String,
    },
    /// Power a machine off, and truncate a file.
    Truncated {
        /// The machine.
        node: u64,
        /// Kind of file: `audit` or `segment`.
        file: String,
    },
    /// Make the object store unreachable.
    AwayStore {
        /// Affected nodes; all if empty.
        nodes: Vec<u64>,
    },
    /// Slow down calls to the object store. Nodes wait for half a minute at most.
    SlowStore {
        /// Additional duration, in milliseconds.
        delay_ms: u64,
    },
    /// Apply changes to the object store without acknowledging them.
    DoubtfulStore {
        /// Affected changes of a thousand.
        permille: u32,
    },
    /// Lose an object of the object store.
    LostObject {
        /// Part of the object's name; empty for any object.
        part: String,
    },
    /// Change a byte of an object in the object store.
    ChangedObject {
        /// Part of the object's name; empty for any object.
        part: String,
    },
    /// Let a wall clock jump, and jump back at the end.
    ClockJump {
        /// The machine.
        node: u64,
        /// Size of the jump in milliseconds; negative for backwards.
        by_ms: i64,
    },
    /// Let a clock run too fast, or too slowly if negative.
    ClockDrift {
        /// The machine.
        node: u64,
        /// Deviation in parts per million.
        ppm: i64,
    },
    /// Power a machine off the `nth` time that it passes a place of its code during the fault.
    StopAt {
        /// The machine; 0 for the first one that gets there.
        node: u64,
        /// Name of the place.
        place: String,
        /// Number of the pass, from 1.
        nth: u32,
        /// Time without power, in milliseconds.
        dark_ms: u64,
    },
    /// Delay machines at a place of their code.
    WaitAt {
        /// The machine; 0 for all.
        node: u64,
        /// Name of the place.
        place: String,
        /// Delayed passes of a thousand.
        permille: u32,
        /// Maximum delay, in milliseconds.
        wait_ms: u64,
    },
    /// Make the code take an unusual but permitted path.
    Buggify {
        /// Name of the path.
        name: String,
        /// Affected passes of a thousand.
        permille: u32,
    },
}

/// The kinds of files that can be damaged.
pub const FILES: [&str; 4] = ["wal", "audit", "segment", "snapshot"];
/// The kinds of files that may be lost completely, because a start notices what is missing.
pub const COPIES: [&str; 3] = ["audit", "segment", "snapshot"];
/// Audit segments of the warm tier. They only exist if a plan shortens their age, so swarms do not
/// draw them.
pub const WARM: &str = "warm";
/// Text indexes, which only exist if a plan has text search.
pub const TEXT: &str = "text";
/// Kinds of files that swarms do not draw.
const SELDOM: [&str; 2] = [WARM, TEXT];

impl Entry {
    /// Returns the end of the fault, in milliseconds.
    pub fn until_ms(&self) -> u64 {
        match &self.fault {
            // The machine may pass the place at the last moment.
            Fault::StopAt { dark_ms, .. } => self.at_ms + self.for_ms + dark_ms,
            _ => self.at_ms + self.for_ms,
        }
    }

    /// Checks that the fault makes sense in its plan.
    pub fn check(&self, plan: &Plan) -> anyhow::Result<()> {
        let nodes = plan.fleet.regions.len() as u64;
        let named = self.fault.nodes(&plan.fleet);
        let unknown = named.iter().find(|node| **node == 0 || **node > nodes);
        ensure!(unknown.is_none(), "there is no node {}", unknown.copied().unwrap_or_default());
        ensure!(self.until_ms() <= plan.length_ms, "it ends at {} ms, after the run", self.until_ms());
        ensure!(self.for_ms > 0, "for_ms is 0");
        match &self.fault {
            Fault::Rot { file, .. } | Fault::Misdirected { file, .. } => {
                let is_known = SELDOM.contains(&file.as_str()) || FILES.contains(&file.as_str());
                ensure!(is_known, "there is no kind of file {file:?}; there are {FILES:?} and {SELDOM:?}");
            }
            Fault::Vanished { file, .. } | Fault::Truncated { file, .. } => {
                let is_copy = SELDOM.contains(&file.as_str()) || COPIES.contains(&file.as_str());
                ensure!(is_copy, "no file of kind {file:?} may be lost whole; only {COPIES:?} and {SELDOM:?}");
            }
            Fault::ZoneLost { .. } | Fault::RegionLost { .. } => ensure!(!named.is_empty(), "no node is there"),
            Fault::Flap { period_ms, .. } => ensure!(*period_ms > 0, "period_ms is 0"),
            Fault::Bandwidth { bytes_per_s, .. } => ensure!(*bytes_per_s > 0, "bytes_per_s is 0"),
            Fault::ClockDrift { ppm, .. } => ensure!(ppm.abs() <= 500_000, "{ppm} ppm is not a drift"),
            Fault::StopAt { node: 0, .. } | Fault::WaitAt { node: 0, .. } => {}
            _ => {}
        }
        Ok(())
    }
}

/// Constructors of object store faults, for scenarios.
impl Fault {
    /// Makes the object store unreachable for these nodes; for all if empty.
    pub fn away_store(nodes: &[u64]) -> Self {
        Self::AwayStore { nodes: nodes.to_vec() }
    }

    /// Slows down calls to the object store.
    pub fn slow_store(delay_ms: u64) -> Self {
        Self::SlowStore { delay_ms }
    }

    /// Loses an object whose name contains `part`.
    pub fn lost_object(part: &str) -> Self {
        Self::LostObject { part: part.to_owned() }
    }

    /// Changes a byte of an object whose name contains `part`.
    pub fn changed_object(part: &str) -> Self {
        Self::ChangedObject { part: part.to_owned() }
    }
}

impl Fault {
    /// Returns the name of the fault.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Cut { .. } => "cut",
            Self::Flap { .. } => "flap",
            Self::Loss { .. } => "loss",
            Self::Duplicate { .. } => "duplicate",
            Self::Reorder { .. } => "reorder",
            Self::Gray { .. } => "gray",
            Self::Bandwidth { .. } => "bandwidth",
            Self::Power { .. } => "power",
            Self::ZoneLost { .. } => "zone-lost",
            Self::RegionLost { .. } => "region-lost",
            Self::Kill { .. } => "kill",
            Self::Wipe { .. } => "wipe",
            Self::ForeignDisk { .. } => "foreign-disk",
            Self::SlowDisk { .. } => "slow-disk",
            Self::StalledDisk { .. } => "stalled-disk",
            Self::FailingDisk { .. } => "failing-disk",
            Self::FullDisk { .. } => "full-disk",
            Self::LyingDisk { .. } => "lying-disk",
            Self::Rot { .. } => "rot",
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

    /// True if the fault may cost a replica its memory.
    pub fn is_costly(&self) -> bool {
        matches!(
            self,
            Self::Wipe { .. }
                | Self::Rot { .. }
                | Self::Misdirected { .. }
                | Self::Vanished { .. }
                | Self::Truncated { .. }
                | Self::LyingDisk { .. }
        )
    }

    /// Returns the nodes of a fleet that the fault names.
    pub fn nodes(&self, fleet: &FleetSpec) -> Vec<u64> {
        let those = |is_lost: &dyn Fn(&RingNode) -> bool| -> Vec<u64> {
            fleet.members().filter(|member| is_lost(member)).map(|member| member.node.0).collect()
        };
        match self {
            Self::ZoneLost { region, zone } => those(&|member| member.region == *region && member.zone == *zone),
            Self::RegionLost { region } => those(&|member| member.region == *region),
            Self::Cut { from, to }
            | Self::Flap { from, to, .. }
            | Self::Loss { from, to, .. }
            | Self::Gray { from, to, .. }
            | Self::Bandwidth { from, to, .. } => from.iter().chain(to).copied().collect(),
            Self::Power { nodes } | Self::LyingDisk { nodes } | Self::AwayStore { nodes } => nodes.clone(),
            Self::StopAt { node: 0, .. } | Self::WaitAt { node: 0, .. } => Vec::new(),
            Self::Kill { node }
            | Self::Wipe { node }
            | Self::ForeignDisk { node }
            | Self::SlowDisk { node, .. }
            | Self::StalledDisk { node }
            | Self::FailingDisk { node }
            | Self::FullDisk { node }
            | Self::Rot { node, .. }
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

    /// Describes the fault for traces and people.
    pub fn words(&self) -> String {
        let list = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        match self {
            Self::Cut { from, to } => format!("cut {}>{}", list(from), list(to)),
            Self::Flap { from, to, period_ms } => format!("flap {}>{} every {period_ms} ms", list(from), list(to)),
            Self::Loss { from, to, permille } => format!("loss {}>{} {permille} ‰", list(from), list(to)),
            Self::Duplicate { permille } => format!("duplicate {permille} ‰"),
            Self::Reorder { jitter_ms } => format!("reorder by up to {jitter_ms} ms"),
            Self::Gray { from, to, delay_ms } => format!("gray {}>{} +{delay_ms} ms", list(from), list(to)),
            Self::Bandwidth { from, to, bytes_per_s } => {
                format!("bandwidth {}>{} {bytes_per_s} B/s", list(from), list(to))
            }
            Self::Power { nodes } => format!("power loss of {}", list(nodes)),
            Self::ZoneLost { region, zone } => format!("zone {zone} of {region} is lost"),
            Self::RegionLost { region } => format!("region {region} is lost"),
            Self::Kill { node } => format!("process {node} killed"),
            Self::Wipe { node } => format!("disk of {node} replaced"),
            Self::ForeignDisk { node } => format!("disk of {node} is another cluster's"),
            Self::SlowDisk { node, delay_ms } => format!("disk of {node} +{delay_ms} ms"),
            Self::StalledDisk { node } => format!("disk of {node} stalls"),
            Self::FailingDisk { node } => format!("disk of {node} fails syncs"),
            Self::FullDisk { node } => format!("disk of {node} is full"),
            Self::LyingDisk { nodes } => format!("disks of {} lie", list(nodes)),
            Self::Rot { node, file } => format!("{file} of {node} rots"),
            Self::Misdirected { node, file } => format!("{file} of {node} misdirected"),
            Self::Vanished { node, file } => format!("{file} of {node} is gone"),
            Self::Truncated { node, file } => format!("{file} of {node} ends early"),
            Self::AwayStore { nodes } if nodes.is_empty() => "object store is away".to_owned(),
            Self::AwayStore { nodes } => format!("object store is away from {}", list(nodes)),
            Self::SlowStore { delay_ms } => format!("object store +{delay_ms} ms"),
            Self::DoubtfulStore { permille } => format!("object store acknowledges nothing, {permille} ‰"),
            Self::LostObject { part } => format!("an object like {part:?} is lost"),
            Self::ChangedObject { part } => format!("a byte of an object like {part:?} changes"),
            Self::ClockJump { node, by_ms } => format!("clock of {node} jumps {by_ms} ms"),
            Self::ClockDrift { node, ppm } => format!("clock of {node} drifts {ppm} ppm"),
            Self::StopAt { node, place, nth, .. } => format!("{node} stops at {place} #{nth}"),
            Self::WaitAt { node, place, permille, wait_ms } => {
                format!("{node} waits at {place}, {permille} ‰, up to {wait_ms} ms")
            }
            Self::Buggify { name, permille } => format!("buggify {name} {permille} ‰"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_the_store_survive_a_plans_file_and_are_called_there_as_in_traces() {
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
            assert!(!fault.words().is_empty());
        }
    }
}
