//! Label flow. A session carries the labels of the data that it has read. Sending data outside
//! while it carries a sensitive label is exfiltration.
//!
//! Labels are a fixed vocabulary with one bit each, so all sessions and agents share the same
//! two-byte form. The context names the labels (`source_labels`). A denied read adds no label to
//! the session.

use nethical_protocol::ids::KeyedId;

use super::{ActionSample, EXFILTRATION_SEVERITY};

/// Labels by bit. Frozen: no label is ever replaced.
pub const LABELS: [&str; 12] = [
    "confidential",
    "secret",
    "restricted",
    "credentials",
    "pii",
    "phi",
    "pci",
    "financial",
    "legal",
    "personal",
    "sensitive",
    "internal",
];

/// Labels whose data must not leave: all except `internal`, which is recorded only for information.
pub const SENSITIVE: u16 = 0b0111_1111_1111;

/// Sessions with labels that are remembered per agent. The latest are kept.
const SESSIONS: usize = 8;
/// Time after the last labelled read until a session's labels are forgotten.
const FORGET_S: u32 = 24 * 3_600;

/// Bit of a label, ignoring case. 0 for an unknown label.
pub fn label_bits(label: &str) -> u16 {
    LABELS.iter().position(|known| known.eq_ignore_ascii_case(label.trim())).map_or(0, |bit| 1 << bit)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Session {
    /// First 8 bytes of the session's keyed id.
    id: u64,
    /// Log time of its last labelled read, seconds since 1970.
    at_s: u32,
    /// 0 for an unused place.
    labels: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct LabelFlow {
    /// Sessions, latest labelled read first.
    sessions: [Session; SESSIONS],
}

impl LabelFlow {
    pub fn judge(&self, now_ns: u64, seen: &ActionSample) -> Option<u16> {
        let carried = seen.facts.labels | self.labels(now_ns, seen.session);
        (seen.facts.outside && carried & SENSITIVE != 0).then_some(EXFILTRATION_SEVERITY)
    }

    pub fn labels(&self, now_ns: u64, session: KeyedId) -> u16 {
        let id = short(session);
        let now_s = seconds(now_ns);
        let carried = self.sessions.iter().filter(|held| held.labels != 0 && held.id == id);
        carried.filter(|held| now_s.saturating_sub(held.at_s) < FORGET_S).map(|held| held.labels).next().unwrap_or(0)
    }

    pub fn learn(&mut self, now_ns: u64, seen: &ActionSample) {
        if seen.facts.labels == 0 {
            return;
        }
        let labels = seen.facts.labels | self.labels(now_ns, seen.session);
        let id = short(seen.session);
        let position = self.sessions.iter().position(|held| held.labels != 0 && held.id == id).unwrap_or(SESSIONS - 1);
        self.sessions.copy_within(..position, 1);
        self.sessions[0] = Session { id, at_s: seconds(now_ns), labels };
    }
}

fn short(session: KeyedId) -> u64 {
    let mut id = [0; 8];
    id.copy_from_slice(&session.0[..8]);
    u64::from_le_bytes(id)
}

fn seconds(now_ns: u64) -> u32 {
    u32::try_from(now_ns / 1_000_000_000).unwrap_or(u32::MAX)
}
