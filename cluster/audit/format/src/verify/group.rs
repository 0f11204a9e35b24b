//! Verification of one log, leaf by leaf.

use std::collections::BTreeMap;

use nethical_protocol::sha256::Sha256;

use nethical_protocol::ids::{GroupId, KeyedId, LogId};
use nethical_protocol::limits::REQUEST_SKEW_MAX_MS;

use super::eras::Eras;
use super::erased::Erased;
use super::{BadEntry, LogVerification, Report, Verifier};
use crate::body::{self, BodyError};
use crate::leaf::{LeafEvent, LeafV1};
use crate::segment::warm::check_warm;
use crate::segment::{
    Record, ScanEnd, SegmentError, SegmentFooter, SegmentMeta, SegmentScan, SegmentSeal, WarmFooter, WarmHeader,
};
use crate::tree::{self, Frontier, Hash};

/// The state of an ongoing verification of one log.
pub(super) struct GroupCheck<'a> {
    verifier: &'a Verifier<'a>,
    log: LogId,
    cluster_hash: Hash,
    tree: Frontier,
    /// The roots of the checkpoints that have not been reached yet, by tree size.
    roots: BTreeMap<u64, Hash>,
    /// The largest tree size at which the computed root matched a checkpoint.
    believed_size: u64,
    /// The first leaf index and the name of each segment that has been read.
    segments: Vec<(u64, String)>,
    /// Whether the previous segment was closed. This is also `true` before the first segment.
    last_is_closed: bool,
    /// Each client-chosen request id with its timestamp, and the index of the leaf that records the
    /// request's decision. The list is sorted once at the end to find duplicates.
    requests: Vec<((KeyedId, u64), u64)>,
    erased: Erased,
    eras: Eras,
    /// Hashes of the valid leaves.
    hashes: Vec<Hash>,
    /// Counts and claims so far.
    report: Report,
}

impl<'a> GroupCheck<'a> {
    pub(super) fn new(verifier: &'a Verifier<'a>, log: LogId) -> Self {
        Self {
            verifier,
            log,
            cluster_hash: Sha256::digest(verifier.cluster),
            tree: Frontier::default(),
            roots: BTreeMap::new(),
            believed_size: 0,
            segments: Vec::new(),
            last_is_closed: true,
            requests: Vec::new(),
            erased: Erased::default(),
            eras: Eras::default(),
            hashes: Vec::new(),
            report: Report::default(),
        }
    }

    /// Returns the number of valid entries so far.
    fn entries(&self) -> u64 {
        self.tree.size()
    }

    /// Returns the final result. `bad` is the invalid entry that stopped the verification, if any.
    pub(super) fn into_checked(mut self, bad: Option<BadEntry>) -> LogVerification {
        // Report the earliest problem. No leaf after `bad` was read, so a duplicate decision, if
        // there is one, comes first.
        let first_bad = self.decided_twice().or(bad);
        let report = Report {
            ok: first_bad.is_none(),
            entries: self.entries(),
            groups: 1,
            bodies_erased: self.erased.count(),
            first_bad,
            ..self.report
        };
        LogVerification { report, hashes: self.hashes, eras: self.eras }
    }

    /// Finds the first leaf that decides a request for the second time.
    fn decided_twice(&mut self) -> Option<BadEntry> {
        self.requests.sort_unstable();
        let again = self.requests.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| (pair[1].1, pair[0].1));
        let (at, first) = again.min()?;
        Some(
            self.bad(
                at,
                format!("duplicate decision: audit record {first} already contains a decision for this request"),
            ),
        )
    }

    fn append(&mut self, hash: Hash) -> Result<(), BadEntry> {
        self.tree.append(hash);
        self.hashes.push(hash);
        self.check_root()
    }

    /// Sets the checkpoint roots, by tree size, that the log must match.
    pub(super) fn expect_checkpoints(&mut self, roots: BTreeMap<u64, Hash>) -> Result<(), BadEntry> {
        self.roots = roots;
        self.check_root()
    }

    /// Verifies one segment.
    pub(super) fn segment(&mut self, name: &str, bytes: &[u8]) -> Result<(), BadEntry> {
        let next = self.entries();
        if !self.last_is_closed {
            return Err(self
                .bad(next, "the previous segment file is incomplete: it has no footer, but is not the last segment"));
        }
        self.segments.push((next, name.to_owned()));
        if WarmHeader::has_magic(bytes) {
            return self.warm_segment(bytes);
        }
        let mut scan = SegmentScan::new(bytes).map_err(|error| self.bad(next, error))?;
        self.check_meta(scan.meta())?;
        let claimed = match SegmentFooter::decode_end(bytes) {
            Ok(footer) => Some(footer),
            Err(SegmentError::NoFooter) => None,
            Err(error) => return Err(self.bad(next, error)),
        };
        for record in scan.by_ref() {
            let hash = tree::leaf_hash(record.leaf);
            let inside = (record.leaf_index - next) as usize;
            if claimed.as_ref().is_some_and(|footer| footer.leaf_hashes.get(inside) != Some(&hash)) {
                return Err(self.bad(
                    record.leaf_index,
                    "the record's hash does not match the hash stored in the segment's footer",
                ));
            }
            self.record(record, hash)?;
        }
        self.last_is_closed = match scan.finish() {
            ScanEnd::Closed => true,
            ScanEnd::Open => false,
            ScanEnd::Damaged { offset, leaf_index, damage } => {
                return Err(self.bad(leaf_index, format!("at byte {offset} of the segment: {damage}")));
            }
        };
        Ok(())
    }

    /// Runs the checks that are possible only after the last segment has been read.
    pub(super) fn finish(&mut self) -> Result<(), BadEntry> {
        let entries = self.entries();
        if let Some(at) = self.erased.unexplained() {
            let reason = "the record's content is marked as erased, but the audit log records no erasure of its keys";
            return Err(self.bad(at, reason));
        }
        match self.roots.last_key_value() {
            Some((size, _)) => {
                let reason = format!(
                    "audit records are missing: a checkpoint covers {size} records, but only {entries} are \
                     present"
                );
                Err(self.bad(entries, reason))
            }
            None => Ok(()),
        }
    }

    /// Verifies one warm segment. Its footer must match its leaves and bodies.
    fn warm_segment(&mut self, bytes: &[u8]) -> Result<(), BadEntry> {
        let next = self.entries();
        let header = WarmHeader::decode(bytes).map_err(|error| self.bad(next, error))?;
        self.check_meta(&header.meta)?;
        let footer = WarmFooter::decode_end(bytes).map_err(|error| self.bad(next, error))?;
        let seal = SegmentSeal::of_warm(&header, &footer);
        let mut bad = None;
        let checked = check_warm(&seal, bytes, |leaf_index, leaf, body| {
            let record = Record { leaf_index, leaf, body };
            bad = bad.take().or_else(|| self.record(record, tree::leaf_hash(leaf)).err());
        });
        if let Some(bad) = bad {
            return Err(bad);
        }
        checked.map_err(|fault| self.bad(fault.first, fault.flaw))?;
        self.last_is_closed = true;
        Ok(())
    }

    fn check_meta(&self, meta: &SegmentMeta) -> Result<(), BadEntry> {
        let next = self.entries();
        if meta.cluster_hash != self.cluster_hash {
            return Err(self.bad(next, format!("the segment is not from cluster {:?}", self.verifier.cluster)));
        }
        if meta.log != self.log.first_era() {
            return Err(self.bad(
                next,
                format!("the segment belongs to a different log (partition {} era {})", meta.log.group, meta.log.era),
            ));
        }
        if meta.first_index != next {
            let reason = format!("the segment starts at record {}, but record {next} is expected", meta.first_index);
            return Err(self.bad(next, reason));
        }
        Ok(())
    }

    fn record(&mut self, record: Record<'_>, hash: Hash) -> Result<(), BadEntry> {
        let at = record.leaf_index;
        if self.log.group == GroupId::CONTROL {
            self.check_cluster_leaf(&record)?;
            return self.append(hash);
        }
        let leaf = LeafV1::decode(record.leaf).map_err(|error| self.bad(at, error))?;
        self.check_position(at, &leaf)?;
        self.note_request(at, &leaf);
        self.check_body(at, &leaf, record.body)?;
        self.append(hash)
    }

    /// Checks a leaf of the cluster log. The leaf must have no body. It must be a checkpoint that
    /// covers more leaves than the previous checkpoint of the same partition log.
    fn check_cluster_leaf(&mut self, record: &Record<'_>) -> Result<(), BadEntry> {
        if !record.body.is_empty() {
            return Err(self
                .bad(record.leaf_index, "the record has encrypted content, which is not allowed in the cluster log"));
        }
        let added =
            self.report.claims.add(self.verifier.cluster, record.leaf, self.verifier.keys, self.verifier.generations);
        added.map_err(|reason| self.bad(record.leaf_index, reason))
    }

    fn check_position(&mut self, at: u64, leaf: &LeafV1) -> Result<(), BadEntry> {
        if leaf.leaf_index != at {
            return Err(self.bad(
                at,
                format!("the record at this position in the audit log has the wrong index ({})", leaf.leaf_index),
            ));
        }
        if leaf.group != self.log.group.0 {
            return Err(self.bad(
                at,
                format!("the record belongs to a different log (partition {} era {})", leaf.group, leaf.era),
            ));
        }
        self.eras.admit(leaf, &self.tree).map_err(|reason| self.bad(at, reason))
    }

    /// Records a client-chosen request id for the duplicate check. An id is skipped if it has no
    /// timestamp, or a timestamp too far in the future. Once one of those ids has left the
    /// deduplication table, the cluster treats it as new, so a second decision is legitimate.
    fn note_request(&mut self, at: u64, leaf: &LeafV1) {
        if let LeafEvent::Decision(decision) = &leaf.event
            && decision.client_chosen
            && (1..=leaf.now_ns / 1_000_000 + REQUEST_SKEW_MAX_MS).contains(&decision.issued_at_ms)
        {
            self.requests.push(((decision.request, decision.issued_at_ms), at));
        }
    }

    fn check_body(&mut self, at: u64, leaf: &LeafV1, stored: &[u8]) -> Result<(), BadEntry> {
        self.erased.take(leaf, stored);
        if let Some(dropped) = body::dropped(stored) {
            match dropped.reason {
                // `finish` checks at the end of the log that this erasure was recorded.
                body::Reason::Erased => self.report.bodies_dropped += 1,
                body::Reason::Expired => self.report.bodies_expired += 1,
            }
            return Ok(());
        }
        let sealed_for = body::sealed_for(stored);
        let agent = leaf.event.agent().map(|(_, _, agent)| agent);
        let keys = sealed_for.zip(agent).and_then(|(sealed_for, agent)| self.verifier.body_keys?(agent, sealed_for));
        let opened = match keys {
            _ if body::is_plain(stored) => body::open_plain(stored),
            Some(keys) => body::open(&keys, stored),
            None if stored.is_empty() || sealed_for.is_some() => {
                self.report.bodies_closed += 1;
                return Ok(());
            }
            None => Err(BodyError::Malformed),
        };
        let (_, commitment) = opened.map_err(|error| self.bad(at, error))?;
        if commitment != leaf.body_commitment {
            return Err(self.bad(at, "the record's content does not match the hash that was logged for it"));
        }
        self.report.bodies_opened += 1;
        Ok(())
    }

    /// Compares the tree's root with a checkpoint, if there is a checkpoint for the current size.
    fn check_root(&mut self) -> Result<(), BadEntry> {
        let size = self.entries();
        let Some(signed) = self.roots.remove(&size) else { return Ok(()) };
        if signed != self.tree.root() {
            let from = self.believed_size;
            let reason = format!(
                "the root hash of the first {size} records is not the signed root hash: record {from} or later \
                 was changed"
            );
            return Err(self.bad(from, reason));
        }
        self.believed_size = size;
        self.report.checkpoints += 1;
        Ok(())
    }

    fn bad(&self, leaf_index: u64, reason: impl ToString) -> BadEntry {
        let segment = self.segments.iter().rev().find(|(first, _)| *first <= leaf_index);
        BadEntry {
            group: self.log.group.0,
            era: self.eras.current(),
            leaf_index,
            segment: segment.map(|(_, name)| name.clone()).unwrap_or_default(),
            reason: reason.to_string(),
        }
    }
}
