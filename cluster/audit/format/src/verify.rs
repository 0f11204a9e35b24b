//! Offline verification of the audit trail. The verifier rebuilds each log from its segments and
//! reports the first invalid entry.
//!
//! The verifier trusts only two inputs from its caller: the public keys and the list of logs
//! ([`GroupLog`]). [`Verifier::verify`] reads one segment at a time. It also keeps the hash of each
//! leaf (32 bytes) in memory, so that the log can be compared with other replicas. It keeps another
//! 24 bytes for each decision with a client-chosen request id, to detect a second decision for the
//! same id.
//!
//! Three kinds of tampering are not detected:
//!
//! 1. Truncating a log, if no checkpoint covers the removed leaves. To detect this, store
//!    checkpoints outside the cluster.
//! 2. Modifying a body and recomputing all checksums, if the verifier does not have the body's key.
//!    To detect this, give the verifier the keys.
//! 3. Removing a body and recomputing all checksums. The result looks like an erased body, and is
//!    counted in `bodies_unchecked`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use nethical_protocol::api::LostRecords;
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
use group::LogCheck;

/// A callback that returns the keys for a body, given the agent and the body's key ids. It returns
/// `None` if the verifier may not decrypt the body.
pub type BodyKeySource<'a> = &'a dyn Fn(KeyedId, BodyKeyIds) -> Option<BodyKeys>;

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

/// Verifies audit logs. Its fields are the inputs that the verification trusts.
pub struct Verifier<'a> {
    /// The cluster's name. It is the first component of every log's *origin*, the name that
    /// identifies the log in its checkpoints.
    pub cluster: &'a str,
    /// The public keys that verify checkpoints. Each key has the same name as its log. If this is
    /// empty, roots are compared but signatures are not verified. The cluster log contains the
    /// checkpoints of partition logs, so verifying it also requires the keys of those logs.
    pub keys: &'a [VerifierKey],
    /// The validity period of each signing key, as a range of leaf indexes in the cluster log. The
    /// list is empty if the ranges are unknown.
    pub generations: &'a Generations,
    /// The source of body keys. If it is set, each encrypted body is decrypted and checked against
    /// the hash commitment in its leaf.
    pub body_keys: Option<BodyKeySource<'a>>,
}

/// Result of a verification.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whether every entry is valid.
    pub ok: bool,
    /// Total number of valid entries. Each log is counted up to its first invalid entry.
    pub entries: u64,
    /// Number of logs that were read.
    #[serde(rename = "partitions")]
    pub groups: u64,
    /// Number of checkpoints whose root matched and, if keys were given, whose signature was valid.
    pub checkpoints: u64,
    /// Number of bodies that were read and that matched the hash commitment in their leaf.
    pub bodies_verified: u64,
    /// Number of entries whose body was not checked, because its key was unavailable or the entry
    /// has no body.
    pub bodies_unchecked: u64,
    /// Number of bodies whose keys were destroyed according to the log, whether or not the
    /// ciphertext is still stored.
    pub bodies_erased: u64,
    /// Number of erased bodies that are no longer stored.
    #[serde(default)]
    pub bodies_dropped: u64,
    /// Number of expired bodies that are no longer stored.
    #[serde(default)]
    pub bodies_expired: u64,
    /// The records that were replaced with placeholders. The log is incomplete if there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_records: Vec<LostRecords>,
    /// The partition checkpoints in the cluster log, if the cluster log was among the verified
    /// logs. They have not yet been compared with the partitions' logs.
    #[serde(skip)]
    pub claims: Claims,
    /// First invalid entry of the first log that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_bad: Option<BadEntry>,
}

impl Report {
    /// Merges the report of another log into this report.
    fn merge(&mut self, other: Report) {
        self.ok &= other.ok;
        self.entries += other.entries;
        self.groups += other.groups;
        self.checkpoints += other.checkpoints;
        self.bodies_verified += other.bodies_verified;
        self.bodies_unchecked += other.bodies_unchecked;
        self.bodies_erased += other.bodies_erased;
        self.bodies_dropped += other.bodies_dropped;
        self.bodies_expired += other.bodies_expired;
        self.lost_records.extend(other.lost_records);
        if other.claims.leaf_count() > 0 {
            self.claims = other.claims;
        }
        self.first_bad = self.first_bad.take().or(other.first_bad);
    }
}

/// The result of verifying one log.
#[derive(Debug, Clone)]
pub struct LogVerification {
    /// The report for this log alone.
    pub report: Report,
    /// Hashes of the valid leaves, in order. They take 32 bytes of memory per leaf.
    pub hashes: Vec<Hash>,
    /// The eras that the valid leaves belong to. Leaves of the cluster log do not record an era.
    pub eras: Eras,
}

/// An invalid entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BadEntry {
    /// The Raft group whose log contains the entry.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The log's era. Each restore from a backup starts a new era.
    pub era: u32,
    /// Index of the entry. If the problem can only be narrowed down to a range of entries, this is
    /// the start of the range, and `reason` describes the range.
    pub leaf_index: u64,
    /// Name of the segment; empty if no single segment is at fault.
    pub segment: String,
    /// A human-readable explanation of why the entry is invalid.
    pub reason: String,
}

impl Verifier<'_> {
    /// Verifies all logs. Verification of a log stops at its first invalid entry, and continues
    /// with the next log. Duplicate decisions for one request are detected after a log has been
    /// read.
    pub fn verify<S, B>(&self, logs: impl IntoIterator<Item = GroupLog<S>>) -> Report
    where
        S: IntoIterator<Item = (String, B)>,
        B: AsRef<[u8]>,
    {
        let mut report = Report { ok: true, ..Report::default() };
        for log in logs {
            report.merge(self.verify_log(log).report);
        }
        report
    }

    /// Verifies one log up to its first invalid entry, and also returns its leaf hashes. Logs are
    /// independent of each other, so they can be verified in parallel.
    pub fn verify_log<S, B>(&self, log: GroupLog<S>) -> LogVerification
    where
        S: IntoIterator<Item = (String, B)>,
        B: AsRef<[u8]>,
    {
        let mut check = LogCheck::new(self, log.log);
        let result = self.verify_checkpoints(log.log, &log.checkpoints).and_then(|roots| {
            check.expect_checkpoints(roots)?;
            for (name, bytes) in log.segments {
                check.check_segment(&name, bytes.as_ref())?;
            }
            check.finish()
        });
        check.into_verification(result.err())
    }

    /// Verifies the checkpoints and returns their roots by tree size. Two different roots for the
    /// same size are an error, because they show that two different histories of the log were
    /// signed.
    fn verify_checkpoints(&self, log: LogId, notes: &[String]) -> Result<BTreeMap<u64, [u8; 32]>, BadEntry> {
        let bad_entry = |leaf_index, reason: String| BadEntry {
            group: log.group.0,
            era: log.era,
            leaf_index,
            segment: String::new(),
            reason,
        };
        let mut roots = BTreeMap::new();
        for note in notes {
            // A restore from a backup starts a new era, which changes the log's name but continues
            // the same Merkle tree. A checkpoint from any era may therefore belong to this log.
            let unverified = Checkpoint::parse_unverified(note).ok();
            let claimed_log = unverified.and_then(|checkpoint| LogId::from_origin(self.cluster, &checkpoint.origin));
            let expected_log = claimed_log.filter(|claimed| claimed.group == log.group).unwrap_or(log);
            let origin = expected_log.origin(self.cluster);

            let result = if self.keys.is_empty() {
                Checkpoint::parse_unverified(note)
            } else {
                Checkpoint::parse_and_verify(note, &origin, self.keys)
            };
            let checkpoint = result.map_err(|error| bad_entry(0, format!("invalid checkpoint: {error}")))?;
            if checkpoint.origin != origin {
                return Err(bad_entry(
                    0,
                    format!("a checkpoint is for log {:?}, expected {origin:?}", checkpoint.origin),
                ));
            }

            if roots.insert(checkpoint.size, checkpoint.root).is_some_and(|root| root != checkpoint.root) {
                let size = checkpoint.size;
                return Err(bad_entry(
                    size.saturating_sub(1),
                    format!(
                        "two checkpoints have the same size ({size} records) but different root hashes, so they \
                         describe conflicting histories"
                    ),
                ));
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
