//! Verification of one log, leaf by leaf.

use std::collections::BTreeMap;

use nethical_protocol::api::LostRecords;
use nethical_protocol::sha256::Sha256;

use nethical_protocol::ids::{GroupId, KeyedId, LogId};
use nethical_protocol::limits::REQUEST_SKEW_MAX_MS;

use super::eras::Eras;
use super::erased::ErasureTracker;
use super::{BadEntry, LogVerification, Report, Verifier};
use crate::body::{self, BodyError};
use crate::leaf::stored_leaf_hash;
use crate::leaf::{LeafEvent, LeafV1};
use crate::segment::warm::check_warm_file;
use crate::segment::{
    Record, ScanEnd, SegmentError, SegmentFooter, SegmentMeta, SegmentScan, SegmentSeal, WarmFooter, WarmHeader,
};
use crate::tree::{Frontier, Hash};

/// The state of an ongoing verification of one log.
pub(super) struct LogCheck<'a> {
    verifier: &'a Verifier<'a>,
    log: LogId,
    cluster_hash: Hash,
    tree: Frontier,
    /// The roots of the checkpoints that have not been reached yet, by tree size.
    pending_roots: BTreeMap<u64, Hash>,
    /// The largest tree size at which the computed root matched a checkpoint.
    verified_size: u64,
    /// The first leaf index and the name of each segment that has been read.
    segments: Vec<(u64, String)>,
    /// Whether the previous segment was closed. This is also `true` before the first segment.
    is_previous_closed: bool,
    /// Each client-chosen request id with its timestamp, and the index of the leaf that records the
    /// request's decision. The list is sorted once at the end to find duplicates.
    requests: Vec<((KeyedId, u64), u64)>,
    erasures: ErasureTracker,
    eras: Eras,
    /// Hashes of the valid leaves.
    hashes: Vec<Hash>,
    /// Counts and claims so far.
    report: Report,
}

impl<'a> LogCheck<'a> {
    pub(super) fn new(verifier: &'a Verifier<'a>, log: LogId) -> Self {
        Self {
            verifier,
            log,
            cluster_hash: Sha256::digest(verifier.cluster),
            tree: Frontier::default(),
            pending_roots: BTreeMap::new(),
            verified_size: 0,
            segments: Vec::new(),
            is_previous_closed: true,
            requests: Vec::new(),
            erasures: ErasureTracker::default(),
            eras: Eras::default(),
            hashes: Vec::new(),
            report: Report::default(),
        }
    }

    /// Returns the number of valid entries so far.
    fn entry_count(&self) -> u64 {
        self.tree.size()
    }

    /// Returns the final result. `bad` is the invalid entry that stopped the verification, if any.
    pub(super) fn into_verification(mut self, bad: Option<BadEntry>) -> LogVerification {
        // Report the earliest problem. No leaf after `bad` was read, so a duplicate decision, if
        // there is one, comes first.
        let first_bad = self.find_duplicate_decision().or(bad);
        let report = Report {
            ok: first_bad.is_none(),
            entries: self.entry_count(),
            groups: 1,
            bodies_erased: self.erasures.erased_count(),
            first_bad,
            ..self.report
        };
        LogVerification { report, hashes: self.hashes, eras: self.eras }
    }

    /// Finds the first leaf that decides a request for the second time.
    fn find_duplicate_decision(&mut self) -> Option<BadEntry> {
        self.requests.sort_unstable();
        // Sorting makes the decisions of one request adjacent, with the original first.
        let duplicates =
            self.requests.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| (pair[1].1, pair[0].1));
        let (leaf_index, original_index) = duplicates.min()?;
        Some(self.bad_entry(
            leaf_index,
            format!("duplicate decision: audit record {original_index} already contains a decision for this request"),
        ))
    }

    fn append(&mut self, hash: Hash) -> Result<(), BadEntry> {
        self.tree.append(hash);
        self.hashes.push(hash);
        self.check_root()
    }

    /// Sets the checkpoint roots, by tree size, that the log must match.
    pub(super) fn expect_checkpoints(&mut self, roots: BTreeMap<u64, Hash>) -> Result<(), BadEntry> {
        self.pending_roots = roots;
        self.check_root()
    }

    /// Verifies one segment.
    pub(super) fn check_segment(&mut self, name: &str, bytes: &[u8]) -> Result<(), BadEntry> {
        let first_index = self.entry_count();
        if !self.is_previous_closed {
            return Err(self.bad_entry(
                first_index,
                "the previous segment file is incomplete: it has no footer, but is not the last segment",
            ));
        }
        self.segments.push((first_index, name.to_owned()));
        if WarmHeader::has_magic(bytes) {
            return self.check_warm_segment(bytes);
        }

        let mut scan = SegmentScan::new(bytes).map_err(|error| self.bad_entry(first_index, error))?;
        self.check_meta(scan.meta())?;
        let stored_footer = match SegmentFooter::decode_from_end(bytes) {
            Ok(footer) => Some(footer),
            Err(SegmentError::NoFooter) => None,
            Err(error) => return Err(self.bad_entry(first_index, error)),
        };

        for record in scan.by_ref() {
            let hash = stored_leaf_hash(record.leaf);
            let position = (record.leaf_index - first_index) as usize;
            if stored_footer.as_ref().is_some_and(|footer| footer.leaf_hashes.get(position) != Some(&hash)) {
                return Err(self.bad_entry(
                    record.leaf_index,
                    "the record's hash does not match the hash stored in the segment's footer",
                ));
            }
            self.check_record(record, hash)?;
        }

        self.is_previous_closed = match scan.finish() {
            ScanEnd::Closed => true,
            ScanEnd::Open => false,
            ScanEnd::Corrupt { offset, leaf_index, corruption } => {
                return Err(self.bad_entry(leaf_index, format!("at byte {offset} of the segment: {corruption}")));
            }
        };
        Ok(())
    }

    /// Runs the checks that are possible only after the last segment has been read.
    pub(super) fn finish(&mut self) -> Result<(), BadEntry> {
        let entries = self.entry_count();
        // A lost record may have been an erasure. The report is incomplete in that case, so it cannot pass.
        let last_lost = self.report.lost_records.last().map(|lost| lost.last);
        if let Some(leaf_index) = self.erasures.first_unexplained_drop()
            && last_lost.is_none_or(|last_lost| last_lost < leaf_index)
        {
            let reason = "the record's content is marked as erased, but the audit log records no erasure of its keys";
            return Err(self.bad_entry(leaf_index, reason));
        }
        match self.pending_roots.last_key_value() {
            Some((size, _)) => {
                let reason = format!(
                    "audit records are missing: a checkpoint covers {size} records, but only {entries} are \
                     present"
                );
                Err(self.bad_entry(entries, reason))
            }
            None => Ok(()),
        }
    }

    /// Verifies one warm segment. Its footer must match its leaves and bodies.
    fn check_warm_segment(&mut self, bytes: &[u8]) -> Result<(), BadEntry> {
        let first_index = self.entry_count();
        let header = WarmHeader::decode(bytes).map_err(|error| self.bad_entry(first_index, error))?;
        self.check_meta(&header.meta)?;
        let footer = WarmFooter::decode_from_end(bytes).map_err(|error| self.bad_entry(first_index, error))?;
        let seal = SegmentSeal::from_warm_file(&header, &footer);
        let mut bad = None;
        let result = check_warm_file(&seal, bytes, |leaf_index, leaf, body| {
            let record = Record { leaf_index, leaf, body };
            // The callback cannot stop the scan, so it ignores the records after an invalid one.
            if bad.is_none() {
                bad = self.check_record(record, stored_leaf_hash(leaf)).err();
            }
        });
        if let Some(bad) = bad {
            return Err(bad);
        }
        result.map_err(|defect| self.bad_entry(defect.first, defect.kind))?;
        self.is_previous_closed = true;
        Ok(())
    }

    /// Checks that a segment's header names this cluster and log, and continues at the next leaf.
    fn check_meta(&self, meta: &SegmentMeta) -> Result<(), BadEntry> {
        let first_index = self.entry_count();
        if meta.cluster_hash != self.cluster_hash {
            return Err(
                self.bad_entry(first_index, format!("the segment is not from cluster {:?}", self.verifier.cluster))
            );
        }
        if meta.log != self.log.first_era() {
            return Err(self.bad_entry(
                first_index,
                format!("the segment belongs to a different log (partition {} era {})", meta.log.group, meta.log.era),
            ));
        }
        if meta.first_index != first_index {
            let reason =
                format!("the segment starts at record {}, but record {first_index} is expected", meta.first_index);
            return Err(self.bad_entry(first_index, reason));
        }
        Ok(())
    }

    /// Checks the next record and appends its leaf `hash` to the tree.
    fn check_record(&mut self, record: Record<'_>, hash: Hash) -> Result<(), BadEntry> {
        let leaf_index = record.leaf_index;
        if LeafV1::lost_hash(record.leaf).is_some() {
            let is_in_place = |leaf: LeafV1| leaf.group == self.log.group.0 && leaf.leaf_index == leaf_index;
            if !LeafV1::decode(record.leaf).is_ok_and(is_in_place) || !record.body.is_empty() {
                return Err(self.bad_entry(leaf_index, "the placeholder for a lost record is invalid"));
            }
            LostRecords::add(&mut self.report.lost_records, self.log.group.0, leaf_index);
            return self.append(hash);
        }
        if self.log.group == GroupId::CONTROL {
            self.check_cluster_leaf(&record)?;
            return self.append(hash);
        }
        let leaf = LeafV1::decode(record.leaf).map_err(|error| self.bad_entry(leaf_index, error))?;
        self.check_position(leaf_index, &leaf)?;
        self.track_request_id(leaf_index, &leaf);
        self.check_body(leaf_index, &leaf, record.body)?;
        self.append(hash)
    }

    /// Checks a leaf of the cluster log. The leaf must have no body. It must be a checkpoint that
    /// covers more leaves than the previous checkpoint of the same partition log.
    fn check_cluster_leaf(&mut self, record: &Record<'_>) -> Result<(), BadEntry> {
        if !record.body.is_empty() {
            return Err(self.bad_entry(
                record.leaf_index,
                "the record has encrypted content, which is not allowed in the cluster log",
            ));
        }
        let added =
            self.report.claims.add(self.verifier.cluster, record.leaf, self.verifier.keys, self.verifier.generations);
        added.map_err(|reason| self.bad_entry(record.leaf_index, reason))
    }

    /// Checks that the index, partition and era in the leaf match its position in this log.
    fn check_position(&mut self, leaf_index: u64, leaf: &LeafV1) -> Result<(), BadEntry> {
        if leaf.leaf_index != leaf_index {
            return Err(self.bad_entry(
                leaf_index,
                format!("the record at this position in the audit log has the wrong index ({})", leaf.leaf_index),
            ));
        }
        if leaf.group != self.log.group.0 {
            return Err(self.bad_entry(
                leaf_index,
                format!("the record belongs to a different log (partition {} era {})", leaf.group, leaf.era),
            ));
        }
        if self.report.lost_records.last().is_some_and(|lost| lost.last + 1 == leaf_index) {
            self.eras.resume_after_gap(leaf);
        }
        self.eras.check_next(leaf, &self.tree).map_err(|reason| self.bad_entry(leaf_index, reason))
    }

    /// Records a client-chosen request id for the duplicate check. An id is skipped if it has no
    /// timestamp, or a timestamp too far in the future. Once one of those ids has left the
    /// deduplication table, the cluster treats it as new, so a second decision is legitimate.
    fn track_request_id(&mut self, leaf_index: u64, leaf: &LeafV1) {
        if let LeafEvent::Decision(decision) = &leaf.event
            && decision.is_client_chosen
            && (1..=leaf.now_ns / 1_000_000 + REQUEST_SKEW_MAX_MS).contains(&decision.issued_at_ms)
        {
            self.requests.push(((decision.request, decision.issued_at_ms), leaf_index));
        }
    }

    /// Checks a stored body against its leaf's commitment, and counts it in the report. A body that
    /// was dropped, is absent or has no available key is only counted.
    fn check_body(&mut self, leaf_index: u64, leaf: &LeafV1, stored: &[u8]) -> Result<(), BadEntry> {
        self.erasures.process_record(leaf, stored);
        if let Some(placeholder) = body::decode_placeholder(stored) {
            match placeholder.reason {
                // `finish` checks at the end of the log that this erasure was recorded.
                body::DropReason::Erased => self.report.bodies_dropped += 1,
                body::DropReason::Expired => self.report.bodies_expired += 1,
            }
            return Ok(());
        }

        let key_ids = body::key_ids(stored);
        let agent = leaf.event.slot_tenant_agent().map(|(_, _, agent)| agent);
        let keys = key_ids.zip(agent).and_then(|(key_ids, agent)| self.verifier.body_keys?(agent, key_ids));
        let decoded = if body::is_plaintext(stored) {
            body::decode_plaintext(stored)
        } else if let Some(keys) = keys {
            body::decrypt(&keys, stored)
        } else if stored.is_empty() || key_ids.is_some() {
            self.report.bodies_unchecked += 1;
            return Ok(());
        } else {
            Err(BodyError::Malformed)
        };

        let (_, commitment) = decoded.map_err(|error| self.bad_entry(leaf_index, error))?;
        if commitment != leaf.body_commitment {
            return Err(
                self.bad_entry(leaf_index, "the record's content does not match the hash that was logged for it")
            );
        }
        self.report.bodies_verified += 1;
        Ok(())
    }

    /// Compares the tree's root with a checkpoint, if there is a checkpoint for the current size.
    fn check_root(&mut self) -> Result<(), BadEntry> {
        let size = self.entry_count();
        let Some(signed_root) = self.pending_roots.remove(&size) else { return Ok(()) };
        if signed_root != self.tree.root() {
            let first_suspect = self.verified_size;
            let reason = format!(
                "the root hash of the first {size} records is not the signed root hash: record {first_suspect} or \
                 later was changed"
            );
            return Err(self.bad_entry(first_suspect, reason));
        }
        self.verified_size = size;
        self.report.checkpoints += 1;
        Ok(())
    }

    fn bad_entry(&self, leaf_index: u64, reason: impl ToString) -> BadEntry {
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
