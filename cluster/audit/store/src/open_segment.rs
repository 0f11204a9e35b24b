//! Checks and repairs the open segment while the segment writer keeps appending to it.
//!
//! The open segment has no seal, but its writer keeps the frame offsets, the leaf hashes and the
//! digest of all written bytes in memory. A check compares the file with these values. A repair
//! rebuilds the bytes from intact local records and from other replicas. If the result has the same
//! digest, the repair overwrites the frames that differ. It thus writes only the original bytes, and
//! an interrupted repair leaves the file no worse than before.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use nethical_audit::leaf::stored_leaf_hash;
use nethical_audit::segment::{
    Corruption, DefectKind, FrameSpan, HEADER_BYTES, NewRecord, SegmentDefect, SegmentIndex, SegmentMeta,
    SegmentWriter, has_valid_record_lengths,
};
use nethical_audit::tree::Hash;
use nethical_env::File;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sha256::Sha256;

use crate::damage::{Damage, REPAIRED_LEAVES_TOTAL, SCRUBBED_BYTES_TOTAL};
use crate::host::{Host, RawRecord};
use crate::scrub::RateLimit;
use crate::{AuditStore, log_dir};

/// Describes the part of the open segment that had been written at one point in time.
struct WrittenPrefix {
    meta: SegmentMeta,
    index: SegmentIndex,
    leaf_hashes: Vec<Hash>,
    /// An end marker that `digest` covers, but that is written only with the next record.
    pending: Vec<u8>,
    digest: Hash,
}

impl WrittenPrefix {
    /// Returns `true` if the log has `leaf` at `index`, which must not precede the segment.
    fn has_leaf(&self, index: u64, leaf: &[u8]) -> bool {
        self.leaf_hashes.get((index - self.meta.first_index) as usize) == Some(&stored_leaf_hash(leaf))
    }

    /// Returns the records of a frame up to the first one that is corrupt.
    fn intact_records(&self, span: &FrameSpan, frame: &[u8]) -> Vec<RawRecord> {
        let records = span.records(frame, span.first_index);
        let intact = records.take_while(|record| self.has_leaf(record.leaf_index, record.leaf));
        intact.map(|record| (record.leaf.to_vec(), record.body.to_vec())).collect()
    }
}

/// The writes that restore the original bytes of a segment.
#[derive(Default)]
struct Patch {
    /// Pairs of file offset and bytes. Together they are at most as large as the segment.
    writes: Vec<(u64, Bytes)>,
    /// Number of records that came from other replicas.
    fetched: u64,
}

impl AuditStore {
    /// Returns the known damage of the open segment.
    pub fn open_segment_damage(&self) -> Option<Damage> {
        let inner = self.inner.lock();
        let first = inner.open.as_ref()?.writer.meta().first_index;
        inner.damages.get(&first).cloned()
    }

    /// Verifies the open segment, and records or clears its damage. Returns whether it is intact, or
    /// `None` if it is empty, or was closed or deleted during the check.
    pub async fn scrub_open_segment(&self, rate_limit: &RateLimit<'_>) -> Option<bool> {
        let prefix = self.written_prefix().await?;
        let defect = self.find_defect(&prefix, rate_limit).await;
        if !self.is_open(&prefix) {
            return None;
        }

        metrics::counter!(SCRUBBED_BYTES_TOTAL).increment(prefix.index.frames_end());
        match &defect {
            None => self.clear_damage(prefix.meta.first_index),
            Some(defect) => {
                let reason = match defect.kind {
                    DefectKind::ContentMismatch => "the file differs from the bytes that were written".to_owned(),
                    kind => kind.to_string(),
                };
                self.record_defect(prefix.meta.first_index, defect, &reason);
            }
        }
        Some(defect.is_none())
    }

    /// Repairs the open segment, and returns the number of records fetched from other replicas. A disk
    /// error stops the node, as it does in the segment writer.
    ///
    /// # Errors
    /// Returns a description of the failure, which is also stored in the segment's damage entry.
    pub async fn repair_open_segment(&self, host: &dyn Host, rate_limit: &RateLimit<'_>) -> Result<u64, String> {
        let Some(prefix) = self.written_prefix().await else { return Ok(0) };
        let result = self.repair_prefix(host, &prefix, rate_limit).await.map_err(|error| error.to_string());
        match &result {
            Ok(fetched) => {
                metrics::counter!(REPAIRED_LEAVES_TOTAL).increment(*fetched);
                let segment = prefix.meta.file_name();
                tracing::warn!(partition = %self.log.group, segment, fetched, "repaired a damaged audit segment");
            }
            Err(reason) => self.record_failed_repair(prefix.meta.first_index, reason),
        }
        result
    }

    /// Returns `None` if the store is stopped, or if the open segment is empty. The file of an empty
    /// segment may be replaced with a copy from another replica at any time.
    async fn written_prefix(&self) -> Option<WrittenPrefix> {
        // Between two rounds of the segment writer, the file has all bytes that were encoded.
        let _round = self.lock_write_round().await?;
        let inner = self.inner.lock();
        let writer = &inner.open.as_ref()?.writer;
        if writer.leaf_hashes().is_empty() {
            return None;
        }
        Some(WrittenPrefix {
            meta: *writer.meta(),
            index: writer.index(),
            leaf_hashes: writer.leaf_hashes().to_vec(),
            pending: writer.pending().to_vec(),
            digest: writer.digest(),
        })
    }

    /// Returns `true` if the store is running and `prefix` still belongs to its open segment.
    fn is_open(&self, prefix: &WrittenPrefix) -> bool {
        !self.is_stopped.load(Ordering::SeqCst) && self.inner.lock().writer_of(prefix.meta.first_index).is_some()
    }

    /// Compares the file with `prefix`. All corrupt records are merged into one defect.
    async fn find_defect(&self, prefix: &WrittenPrefix, rate_limit: &RateLimit<'_>) -> Option<SegmentDefect> {
        // The writer's own handle would still read a file that has been deleted.
        let file = self.disk.open(&self.path(&prefix.meta.file_name()), false).await.ok();
        let header = read_or_empty(file.as_deref(), 0, HEADER_BYTES as u64).await;
        let mut hasher = Sha256::new_with_prefix(&header);
        let mut defect: Option<SegmentDefect> = None;
        for (span, next) in prefix.index.spans() {
            let frame = read_or_empty(file.as_deref(), span.offset, span.length).await;
            hasher.update(&frame);
            let first = span.first_index + prefix.intact_records(&span, &frame).len() as u64;
            if first < next {
                let is_truncated = (frame.len() as u64) < span.length;
                let kind = DefectKind::Corrupt(if is_truncated { Corruption::Truncated } else { Corruption::Checksum });
                defect.get_or_insert(SegmentDefect { first, last: first, kind }).last = next - 1;
            }
            rate_limit.throttle(frame.len()).await;
        }
        if defect.is_some() || hasher.chain_update(&prefix.pending).finalize() == prefix.digest {
            return defect;
        }

        let has_header = header[..] == prefix.meta.encode()[..];
        let kind = if has_header { DefectKind::ContentMismatch } else { DefectKind::Header };
        Some(SegmentDefect { first: prefix.meta.first_index, last: prefix.index.next_index() - 1, kind })
    }

    /// Restores the bytes of `prefix`, and confirms the result with another check.
    async fn repair_prefix(
        &self,
        host: &dyn Host,
        prefix: &WrittenPrefix,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<u64> {
        let patch = self.find_patch(host, prefix, rate_limit).await?;
        let fetched = patch.fetched;
        {
            let Some(_round) = self.lock_write_round().await.filter(|_| self.is_open(prefix)) else {
                return Err(io::Error::other("the audit segment was closed while it was being repaired"));
            };
            if let Err(error) = self.watchdog.time(host.clock(), self.write_patch(prefix, patch)).await {
                // A failed sync may have discarded new records too, and the writer's next sync would
                // not report that.
                tracing::error!(partition = %self.log.group, %error, "cannot write audit segments; stopping the node");
                self.stop();
                host.stop_node(&error);
                return Err(error);
            }
        }

        if self.scrub_open_segment(rate_limit).await == Some(false) {
            return Err(io::Error::other("the audit segment is still corrupt after a repair"));
        }
        Ok(fetched)
    }

    /// Builds a patch, preferring a different replica on each attempt. Only the digest reveals an
    /// altered body, which may be either in the local file or in a replica's response.
    async fn find_patch(
        &self,
        host: &dyn Host,
        prefix: &WrittenPrefix,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<Patch> {
        let nodes = host.nodes(self.log);
        let file = self.disk.open(&self.path(&prefix.meta.file_name()), false).await.ok();
        // Without the local file, all records are fetched and all frames are written.
        for reused in [file, None] {
            for attempt in 0..nodes.len().max(1) {
                let mut rotated = nodes.clone();
                rotated.rotate_left(attempt);
                if let Some(patch) = self.build_patch(host, rotated, prefix, reused.as_deref(), rate_limit).await? {
                    return Ok(patch);
                }
            }
        }
        Err(io::Error::other("no other replica has record contents that match the segment's digest"))
    }

    /// Rebuilds `prefix` from `file` and from `nodes`. Returns `None` if the result has the wrong digest,
    /// and fails if a record is not available.
    async fn build_patch(
        &self,
        host: &dyn Host,
        mut nodes: Vec<NodeId>,
        prefix: &WrittenPrefix,
        file: Option<&dyn File>,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<Option<Patch>> {
        let mut patch = Patch::default();
        let (mut writer, header) = SegmentWriter::create(prefix.meta);
        let stored_header = read_or_empty(file, 0, HEADER_BYTES as u64).await;
        if stored_header[..] != header[..] {
            patch.writes.push((0, Bytes::copy_from_slice(&header)));
        }

        for (span, next) in prefix.index.spans() {
            let frame = read_or_empty(file, span.offset, span.length).await;
            let mut records = prefix.intact_records(&span, &frame);
            let missing = span.first_index + records.len() as u64..next;
            let fetched = self.fetch_verified(host, &mut nodes, prefix, missing).await?;
            patch.fetched += fetched.len() as u64;
            records.extend(fetched);

            let new_records: Vec<_> = records.iter().map(|(leaf, body)| NewRecord::new(leaf, body)).collect();
            let (_, mut bytes) = writer.push_all(&new_records);
            // The segment writer has yet to write a pending end marker.
            bytes.truncate(span.length as usize);
            if bytes[..] != frame[..] {
                patch.writes.push((span.offset, Bytes::from(bytes)));
            }
            rate_limit.throttle(span.length as usize).await;
        }
        Ok((writer.digest() == prefix.digest).then_some(patch))
    }

    /// Fetches the records in `leaves`, and verifies their leaf hashes. A node that fails moves to the
    /// end of `nodes`, so that later frames do not wait for it again.
    async fn fetch_verified(
        &self,
        host: &dyn Host,
        nodes: &mut [NodeId],
        prefix: &WrittenPrefix,
        leaves: Range<u64>,
    ) -> io::Result<Vec<RawRecord>> {
        let mut records: Vec<RawRecord> = Vec::new();
        let mut from = leaves.start;
        let mut failures = 0;
        while from < leaves.end {
            if failures == nodes.len() {
                return Err(io::Error::other(format!("no other replica has an intact copy of audit record {from}")));
            }
            let fetched = host.fetch_local_records(nodes[0], self.log, from, leaves.end - from).await;
            let before = records.len();
            for (index, (leaf, body)) in (from..leaves.end).zip(fetched) {
                if !has_valid_record_lengths(&leaf, &body) || !prefix.has_leaf(index, &leaf) {
                    break;
                }
                records.push((leaf, body));
            }
            if records.len() == before {
                failures += 1;
                nodes.rotate_left(1);
            }
            from = leaves.start + records.len() as u64;
        }
        Ok(records)
    }

    /// Writes a patch durably. The caller must hold the lock of the segment writer's loop.
    async fn write_patch(&self, prefix: &WrittenPrefix, patch: Patch) -> io::Result<()> {
        // If the file has been deleted, it is created again, and the writer needs the new handle.
        let file = self.disk.open(&self.path(&prefix.meta.file_name()), true).await?;
        for (offset, bytes) in patch.writes {
            file.write_at(offset, bytes).await?;
        }
        file.sync().await?;
        self.disk.sync_dir(&log_dir(self.log)).await?;
        if let Some(open) = self.inner.lock().open.as_mut() {
            open.file = file;
        }
        Ok(())
    }
}

/// Reads a byte range. A missing file or a failed read yields no bytes, and so counts as corruption.
async fn read_or_empty(file: Option<&dyn File>, offset: u64, length: u64) -> Bytes {
    let Some(file) = file else { return Bytes::new() };
    file.read_at(offset, length as usize).await.unwrap_or_default()
}
