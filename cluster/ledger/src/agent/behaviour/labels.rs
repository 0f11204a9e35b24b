//! Tracks data labels to detect exfiltration. A session carries the labels of all data that it has
//! read. An action that sends data to an external destination is reported if its session carries a
//! sensitive label.
//!
//! An action that reads data lists the data's labels in the `source_labels` field of its context.
//! If the action is denied, its labels are not added to the session. There is a fixed list of
//! labels, and each label takes one bit, so any set of labels fits in two bytes.

use nethical_protocol::ids::KeyedId;

use super::{ActionSample, EXFILTRATION_SEVERITY};

/// The label names, indexed by bit position. Existing entries must never change.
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

/// Mask of the labels whose data must not be sent to an external destination. It includes every
/// label except `internal`, which is only informational.
pub const SENSITIVE: u16 = 0b0111_1111_1111;

/// Maximum number of labelled sessions tracked per agent. The most recent sessions are kept.
const SESSIONS: usize = 8;
/// A session's labels expire this many seconds after the session last read labelled data.
const FORGET_S: u32 = 24 * 3_600;

/// Returns the bit for a label name, ignoring case, or 0 if the label is unknown.
pub fn label_bits(label: &str) -> u16 {
    LABELS.iter().position(|known| known.eq_ignore_ascii_case(label.trim())).map_or(0, |bit| 1 << bit)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Session {
    /// First 8 bytes of the session's keyed id.
    id: u64,
    /// Log time of the session's last read of labelled data, in seconds since the Unix epoch.
    at_s: u32,
    /// The session's label bits, or 0 if this entry is unused.
    labels: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct LabelFlow {
    /// The tracked sessions, ordered by their last read of labelled data, most recent first.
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
