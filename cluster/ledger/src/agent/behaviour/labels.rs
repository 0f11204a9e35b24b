//! Tracks data labels to detect exfiltration. A session carries the labels of all data that it has
//! read. An action that sends data to an external destination is reported if its session carries a
//! sensitive label.
//!
//! An action that reads data lists the data's labels in the `source_labels` field of its context.
//! If the action is denied, its labels are not added to the session. There is a fixed list of
//! labels, and each label takes one bit, so any set of labels fits in two bytes.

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

/// A session's labels expire this many seconds after the session last read labelled data.
const LABELS_TTL_S: u32 = 24 * 3_600;

/// Returns the bit for a label name, ignoring case, or 0 if the label is unknown.
pub fn label_bits(label: &str) -> u16 {
    LABELS.iter().position(|known| known.eq_ignore_ascii_case(label.trim())).map_or(0, |bit| 1 << bit)
}

/// The labels of the data that one session has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct SessionLabels {
    /// Log time of the session's last read of labelled data, in seconds since the Unix epoch.
    at_s: u32,
    bits: u16,
}

impl SessionLabels {
    /// Returns the labels as bits of [`LABELS`], or 0 if they have expired by `now_ns`.
    pub fn bits_at(&self, now_ns: u64) -> u16 {
        if seconds(now_ns).saturating_sub(self.at_s) < LABELS_TTL_S { self.bits } else { 0 }
    }

    /// Returns `true` if a label that restricts sending has not expired by `now_ns`.
    pub fn has_sensitive(&self, now_ns: u64) -> bool {
        self.bits_at(now_ns) & SENSITIVE != 0
    }

    /// Adds the labels of an allowed action.
    pub fn add(&mut self, now_ns: u64, bits: u16) {
        if bits != 0 {
            *self = Self { at_s: seconds(now_ns), bits: bits | self.bits_at(now_ns) };
        }
    }
}

/// Returns a severity if the action may send sensitive data to an external destination.
pub(super) fn exfiltration_severity(sample: &ActionSample) -> Option<u16> {
    let labels = sample.features.labels | sample.session_labels;
    (sample.features.sends_outside && labels & SENSITIVE != 0).then_some(EXFILTRATION_SEVERITY)
}

fn seconds(now_ns: u64) -> u32 {
    u32::try_from(now_ns / 1_000_000_000).unwrap_or(u32::MAX)
}
