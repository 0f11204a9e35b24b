//! Offline verification. Rebuilds every log from segment bytes and names the first invalid entry.
//!
//! The verifier trusts only the verifier keys and the caller's list of logs. A log is a
//! [`GroupLog`]. [`Verifier::verify`] reads one segment at a time. It uses memory for one segment,
//! 32 B per leaf (its hash, for comparison with other copies), and 24 B per decision with a
//! client-chosen request id (to find a second decision on the same id).
//!
//! Three changes stay undetected. First, a log cut off at its end, if no checkpoint covers the end.
//! Second, a body changed together with all checksums, if its key is not given. Third, a body
//! removed together with all checksums: it looks like an erased one and is counted in
//! `bodies_closed`. External checkpoints close the first gap, keys the second.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use nethical_protocol::ids::{KeyedId, LogId};

use crate::body::BodyKeyIds;
use crate::checkpoint::Checkpoint;
use crate::keys::BodyKeys;
use crate::note::VerifierKey;
use crate::signing_keys::Generations;
use crate::tree::Hash;

pub mod cluster;
pub mod eras;
pub mod erased;
mod group;

use cluster::Claims;
use eras::Eras;
use group::GroupCheck;

/// Returns the keys of a body, if the verifier may open it.
pub type KeySource<'a> = &'a dyn Fn(KeyedId, BodyKeyIds) -> Option<BodyKeys>;

/// One log to verify.
#[derive(Debug, Clone)]
pub struct GroupLog<S> {
    /// Id of the log.
    pub log: LogId,
    /// Name and bytes of each segment, in order.
    pub segments: S,
    /// Signed checkpoints of this log in any order and from any source.
    pub checkpoints: Vec<String>,
}

/// Trusted data for a verification.
pub struct Verifier<'a> {
    /// The cluster's name, first part of every origin.
    pub cluster: &'a str,
    /// Keys of the logs, each named after its log's origin. Without keys, roots are compared but
    /// signatures are not checked. The cluster log also needs the keys of the logs that its leaves
    /// name.
    pub keys: &'a [VerifierKey],
    /// Validity of these keys in the cluster log; empty if unknown.
    pub generations: &'a Generations,
    /// Opens bodies to compare their commitments, if given.
    pub body_keys: Option<KeySource<'a>>,
}

/// Result of a verification.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// True if every entry is valid.
    pub ok: bool,
    /// Valid entries before the first invalid one of each log.
    pub entries: u64,
    /// Logs read.
    #[serde(rename = "partitions")]
    pub groups: u64,
    /// Checkpoints with the right root, and a valid signature if keys were given.
    pub checkpoints: u64,
    /// Opened bodies with the right commitment.
    pub bodies_opened: u64,
    /// Encrypted bodies without a key, and entries without a body.
    pub bodies_closed: u64,
    /// Bodies whose keys were destroyed according to the log, stored or not.
    pub bodies_erased: u64,
    /// Erased bodies that are no longer stored.
    #[serde(default)]
    pub bodies_dropped: u64,
    /// Expired bodies that are no longer stored.
    #[serde(default)]
    pub bodies_expired: u64,
    /// Checkpoints of partitions in the cluster log, if it was among the logs. Not compared with
    /// the partitions yet.
    #[serde(skip)]
    pub claims: Claims,
    /// First invalid entry of the first log that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_bad: Option<BadEntry>,
}

impl Report {
    /// Adds the result of another log.
    fn add(&mut self, other: Report) {
        self.ok &= other.ok;
        self.entries += other.entries;
        self.groups += other.groups;
        self.checkpoints += other.checkpoints;
        self.bodies_opened += other.bodies_opened;
        self.bodies_closed += other.bodies_closed;
        self.bodies_erased += other.bodies_erased;
        self.bodies_dropped += other.bodies_dropped;
        self.bodies_expired += other.bodies_expired;
        if other.claims.leaves() > 0 {
            self.claims = other.claims;
        }
        self.first_bad = self.first_bad.take().or(other.first_bad);
    }
}

/// Result for one log.
#[derive(Debug, Clone)]
pub struct LogVerification {
    /// Report of this log alone.
    pub report: Report,
    /// Hashes of the valid leaves, in order: 32 B of memory per leaf.
    pub hashes: Vec<Hash>,
    /// The eras of these leaves. The cluster log's leaves name none.
    pub eras: Eras,
}

/// An invalid entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BadEntry {
    /// The group whose log it is in.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The log's era.
    pub era: u32,
    /// Index of the entry. If only a range is known: its start; the reason then names the range.
    pub leaf_index: u64,
    /// Name of the segment; empty if no single segment is at fault.
    pub segment: String,
    /// Explanation for a person.
    pub reason: String,
}

impl Verifier<'_> {
    /// Verifies all logs. Reading a log stops at its first invalid entry; the other logs are still
    /// read. Duplicate decisions on a request are found at the end of a log.
    pub fn verify<S, B>(&self, logs: impl IntoIterator<Item = GroupLog<S>>) -> Report
    where
        S: IntoIterator<Item = (String, B)>,
        B: AsRef<[u8]>,
    {
        let mut report = Report { ok: true, ..Report::default() };
        for log in logs {
            report.add(self.verify_one(log).report);
        }
        report
    }

    /// Verifies one log up to its first invalid entry, and also returns its leaf hashes. Logs are
    /// independent, so several threads can work at once.
    pub fn verify_one<S, B>(&self, log: GroupLog<S>) -> LogVerification
    where
        S: IntoIterator<Item = (String, B)>,
        B: AsRef<[u8]>,
    {
        let mut check = GroupCheck::new(self, log.log);
        let verified = self.open_checkpoints(log.log, &log.checkpoints).and_then(|roots| {
            check.expect_checkpoints(roots)?;
            for (name, bytes) in log.segments {
                check.segment(&name, bytes.as_ref())?;
            }
            check.finish()
        });
        check.into_checked(verified.err())
    }

    /// Returns the roots in the checkpoints, by size. Two roots for one size are a split view.
    fn open_checkpoints(&self, log: LogId, notes: &[String]) -> Result<BTreeMap<u64, [u8; 32]>, BadEntry> {
        let bad = |leaf_index, reason: String| BadEntry {
            group: log.group.0,
            era: log.era,
            leaf_index,
            segment: String::new(),
            reason,
        };
        let mut roots = BTreeMap::new();
        for note in notes {
            // The tree continues through restores, so a checkpoint of any era may be of it.
            let claimed = Checkpoint::parse_unverified(note).ok();
            let claimed = claimed.and_then(|claimed| LogId::of_origin(self.cluster, &claimed.origin));
            let origin = claimed.filter(|claimed| claimed.group == log.group).unwrap_or(log).origin(self.cluster);
            let opened = if self.keys.is_empty() {
                Checkpoint::parse_unverified(note)
            } else {
                Checkpoint::open(note, &origin, self.keys)
            };
            let checkpoint = opened.map_err(|error| bad(0, format!("a checkpoint is not to be believed: {error}")))?;
            if checkpoint.origin != origin {
                return Err(bad(0, format!("a checkpoint is of log {:?}, not of {origin:?}", checkpoint.origin)));
            }
            if roots.insert(checkpoint.size, checkpoint.root).is_some_and(|root| root != checkpoint.root) {
                let size = checkpoint.size;
                return Err(bad(size.saturating_sub(1), format!("two checkpoints of {size} leaves have two roots")));
            }
        }
        Ok(roots)
    }
}

#[cfg(test)]
#[path = "verify/verify_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "verify/warm_tests.rs"]
mod warm_tests;
