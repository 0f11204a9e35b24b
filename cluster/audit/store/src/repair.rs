//! Rebuilds a corrupt segment from its readable records and from other replicas.
//!
//! Every record is verified, wherever it comes from. The leaves of each *tile* (256 consecutive
//! leaves) must match this replica's Merkle tree. The complete file, including the bodies, must
//! match the digest that was recorded when the segment was closed. This replica knows the tree and
//! the digest before it contacts any other replica, so a repaired file is identical to the
//! original. The new file replaces the corrupt file atomically. A warm segment is rebuilt in the
//! warm format ([`super::warm`]).

use std::collections::BTreeMap;

use nethical_audit::leaf::stored_leaf_hash;
use nethical_audit::segment::{SegmentScan, has_body_root, has_valid_record_lengths};
use nethical_audit::tree::root_of;
use nethical_env::read_all;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;

use super::host::{PeerReplicas, Peers};
use super::scrub::{RateLimit, SealedSegment, is_present_or_droppable};
use super::warm::RewriteOptions;
use super::*;
use crate::drop_criteria::DropCriteria;

/// Records as pairs of leaf and body, keyed by leaf index.
pub(super) type Records = BTreeMap<u64, RawRecord>;

impl AuditStore {
    /// Repairs one damaged segment and returns the number of records fetched from other replicas.
    /// Does nothing if the segment is intact or still open.
    ///
    /// # Errors
    /// Returns a description of the failure, which is also stored in the segment's damage entry.
    pub async fn try_repair(
        &self,
        replicas: &dyn PeerReplicas,
        first: u64,
        drop_criteria: &DropCriteria,
        rate_limit: &RateLimit<'_>,
    ) -> Result<u64, String> {
        let has_wrong_content = self.inner.lock().damages.get(&first).map(|damage| damage.has_wrong_content);
        let (Some(has_wrong_content), Some(target)) = (has_wrong_content, self.sealed_segment(first)) else {
            return Ok(0);
        };
        let peers = Peers { replicas, nodes: replicas.nodes(self.log) };
        // `rewrite` builds a file in the warm format from all readable records, both local and
        // remote.
        let options = RewriteOptions { drop_criteria, rate_limit, peers: Some(&peers) };
        let result = if target.seal.warm.is_some() {
            self.rewrite(&target, options).await.map(|moved| moved.fetched)
        } else {
            let local_index = if has_wrong_content { None } else { self.salvage_index(&target).await };
            match self.repair_hot(&peers, &target, local_index.as_ref(), rate_limit).await {
                Ok(fetched) => Ok(fetched),
                // If other replicas have dropped bodies, the original hot file cannot be
                // reproduced. The warm format allows dropped bodies, so it may still be possible to
                // build a warm file.
                Err(reason) => self.rewrite(&target, options).await.map(|moved| moved.fetched).map_err(|_| reason),
            }
        };

        let result = result.map_err(|error| error.to_string());
        match &result {
            Ok(fetched) => {
                sometimes!(true, "a damaged audit segment was repaired");
                metrics::counter!(damage::REPAIRED_LEAVES_TOTAL).increment(*fetched);
                let group = self.log.group;
                let segment = &target.path;
                tracing::warn!(partition = %group, segment, fetched, "repaired a damaged audit segment");
                self.clear_damage(first);
                // The fetched records may include a body that this replica had already dropped, so
                // the segment must be checked again for erased and expired bodies.
                self.tier_moves.lock().swept_fingerprints.remove(&first);
            }
            Err(reason) => self.record_failed_repair(first, reason),
        }
        result
    }

    /// Rebuilds a hot segment, preferring a different replica on each attempt. Several attempts may
    /// be needed, because only the digest of the complete file reveals that a replica has sent an
    /// altered body.
    async fn repair_hot(
        &self,
        peers: &Peers<'_>,
        target: &SealedSegment,
        local_index: Option<&SegmentIndex>,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<u64> {
        let _guard = self.lock_for_rewrite().await?;
        // Reuse the local records first. If the result does not match the digest, retry using only
        // records from other replicas.
        for reused_index in [local_index, None] {
            for attempt in 0..peers.nodes.len().max(1) {
                let mut rotated = peers.clone();
                rotated.nodes.rotate_left(attempt);
                let (rebuilt, fetched) = self.rebuild(&rotated, target, reused_index, rate_limit).await?;
                if rebuilt.digest == target.seal.content_digest {
                    self.install_rebuilt(target, rebuilt).await?;
                    return Ok(fetched);
                }
                sometimes!(true, "a repair fetched bodies that did not match the segment");
            }
            if peers.nodes.is_empty() {
                break;
            }
        }
        Err(io::Error::other(
            "cannot repair the audit segment: no replica has record contents that match the segment's digest",
        ))
    }

    /// Returns a frame index of the records that can be salvaged from a corrupt hot file.
    async fn salvage_index(&self, target: &SealedSegment) -> Option<SegmentIndex> {
        if let Some(layout) = &target.segment.layout {
            return Some(layout.index.clone());
        }
        // Without a footer, scan the file. Its header may be corrupt too, so use the seal's.
        let mut bytes = read_all(&*self.disk, &target.path).await.ok()?.to_vec();
        let header = target.seal.meta.encode();
        bytes.get_mut(..header.len())?.copy_from_slice(&header);
        let scan = SegmentScan::new(&bytes).ok()?;
        // The writer is not used for writing. It provides the offsets of all frames up to the last
        // valid record.
        scan.into_writer().map(|writer| writer.index())
    }

    /// Writes the rebuilt segment to a temporary file next to the original. Also returns the number
    /// of records fetched from other replicas.
    async fn rebuild(
        &self,
        peers: &Peers<'_>,
        target: &SealedSegment,
        local_index: Option<&SegmentIndex>,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<(ClosedSegment, u64)> {
        let wrong_count = || io::Error::other("the rebuilt audit segment does not have the original record count");
        let (mut writer, header) = SegmentWriter::create(target.seal.meta);
        let file = self.disk.open(&format!("{}.tmp", target.path), true).await?;
        file.set_len(0).await?;
        file.write_at(0, Bytes::copy_from_slice(&header)).await?;

        let mut fetched = 0;
        for root in &target.seal.tile_hashes {
            let (records, tile_fetched) =
                self.collect_tile_for_hot(peers, target, local_index, writer.next_index(), root).await?;
            fetched += tile_fetched;
            let offset = writer.bytes_written();
            let mut bytes = Vec::new();
            for (leaf, body) in records.values() {
                if writer.is_full() {
                    return Err(wrong_count());
                }
                bytes.extend(writer.push(leaf, body).unwrap_or_default());
            }
            bytes.extend(writer.take_pending().unwrap_or_default());
            rate_limit.throttle(bytes.len()).await;
            file.write_at(offset, Bytes::from(bytes)).await?;
        }
        if !writer.is_full() {
            return Err(wrong_count());
        }
        let offset = writer.bytes_written();
        let (closed, trailer) = ClosedSegment::close(writer);
        file.write_and_sync(offset, Bytes::from(trailer)).await?;
        Ok((closed, fetched))
    }

    /// Replaces the corrupt file with the output of [`AuditStore::rebuild`]. The seal is unchanged,
    /// so only the layout is updated in memory.
    async fn install_rebuilt(&self, target: &SealedSegment, rebuilt: ClosedSegment) -> io::Result<()> {
        {
            let _guard = self.files_lock.write().await;
            if !self.inner.lock().is_current(&target.segment) {
                return Err(io::Error::other("the audit segment file was replaced while it was being repaired"));
            }
            self.disk.rename(&format!("{}.tmp", target.path), &target.path).await?;
        }
        self.disk.sync_dir(&log_dir(self.log)).await?;
        let mut inner = self.inner.lock();
        if let Some(current) = inner.closed_at(rebuilt.first()).cloned() {
            inner.replace_closed(ClosedSegment { layout: rebuilt.layout, ..ClosedSegment::clone(&current) });
        }
        Ok(())
    }

    /// Collects the records of one tile (256 leaves) for a warm file, and also returns how many
    /// were fetched from other replicas. The leaves and bodies must match the hashes that the seal
    /// stores for the tile. A body may be missing only if `drop_criteria` allow it to be dropped.
    pub(super) async fn collect_tile_for_warm(
        &self,
        target: &SealedSegment,
        drop_criteria: &DropCriteria,
        peers: Option<&Peers<'_>>,
        tile: usize,
    ) -> io::Result<(Records, u64)> {
        let seal = &target.seal;
        let from = seal.meta.first_index + tile as u64 * TILE_LEAVES;
        let (Some(root), Some(body_root)) = (seal.tile_hashes.get(tile), seal.body_roots.get(tile)) else {
            return Err(io::Error::other("the requested block of 256 records is not in this audit segment"));
        };
        let local = match &target.segment.layout {
            Some(layout) => self.local_records(target, layout, from).await,
            None => Records::new(),
        };
        // Outdated criteria may miss an erasure, so they cannot show that a drop is illegitimate.
        let has_required_bodies = |records: &Records| {
            !drop_criteria.is_current()
                || records.values().all(|(leaf, stored)| is_present_or_droppable(drop_criteria, leaf, stored))
        };
        let is_valid = |records: &Records| {
            matches_tile_root(records, root)
                && has_body_root(records.values().map(|(_, stored)| stored.as_slice()), body_root)
                && has_required_bodies(records)
        };
        if is_valid(&local) {
            return Ok((local, 0));
        }

        let last = from + TILE_LEAVES - 1;
        let no_intact_copy = || io::Error::other(format!("found no intact copy of audit records {from} to {last}"));
        // Records from other replicas are accepted only if their dropped bodies can be checked.
        let peers = peers.filter(|_| drop_criteria.is_current()).ok_or_else(no_intact_copy)?;
        self.complete_tile(peers, &local, from, is_valid).await.ok_or_else(no_intact_copy)
    }

    /// Collects the records of one tile (256 leaves) for a hot file, and also returns how many were
    /// fetched from other replicas. The local records are used if they match the tile's Merkle
    /// root.
    async fn collect_tile_for_hot(
        &self,
        peers: &Peers<'_>,
        target: &SealedSegment,
        local_index: Option<&SegmentIndex>,
        from: u64,
        root: &Hash,
    ) -> io::Result<(Records, u64)> {
        let local = match local_index {
            Some(index) => self.salvaged_records(target, index, from).await,
            None => Records::new(),
        };
        if matches_tile_root(&local, root) {
            return Ok((local, 0));
        }
        let is_valid = |records: &Records| matches_tile_root(records, root);
        let completed = self.complete_tile(peers, &local, from, is_valid).await;
        completed.ok_or_else(|| {
            io::Error::other(format!(
                "no replica has an intact copy of audit records {from} to {}",
                from + TILE_LEAVES - 1
            ))
        })
    }

    /// Fetches the missing records of a tile (256 leaves) from other replicas, trying one replica
    /// after another until `is_valid` accepts the result. Each replica is asked first for the
    /// missing records only, and then for the entire tile. Also returns the number of fetched
    /// records.
    async fn complete_tile(
        &self,
        peers: &Peers<'_>,
        local: &Records,
        from: u64,
        is_valid: impl Fn(&Records) -> bool,
    ) -> Option<(Records, u64)> {
        for peer in &peers.nodes {
            for reused in [local.clone(), Records::new()] {
                let reused_count = reused.len() as u64;
                let records = self.fill_from_peer(peers.replicas, *peer, reused, from).await;
                if is_valid(&records) {
                    return Some((records, TILE_LEAVES - reused_count));
                }
                sometimes!(records.len() as u64 == TILE_LEAVES, "a repair rejected another replica's leaves");
            }
        }
        None
    }

    /// Returns the readable local records of the tile that starts at leaf `from`.
    async fn local_records(&self, target: &SealedSegment, layout: &SegmentLayout, from: u64) -> Records {
        let mut collected = Records::new();
        let end = from + TILE_LEAVES;
        let Ok(Some(file)) = self.open_closed(&target.segment).await else { return collected };
        for location in layout.frames_overlapping(from..end) {
            let Ok(frame) = location.read(&*file, from..end).await else { continue };
            let records = frame.records_from(location.first_index().max(from)).take_while(|(index, ..)| *index < end);
            collected.extend(records.map(|(index, leaf, body)| (index, (leaf.to_vec(), body.into_owned()))));
        }
        collected
    }

    /// Works like [`AuditStore::local_records`], but for a hot file whose footer may be lost.
    async fn salvaged_records(&self, target: &SealedSegment, index: &SegmentIndex, from: u64) -> Records {
        let mut collected = Records::new();
        let end = from + TILE_LEAVES;
        let Ok(file) = self.disk.open(&target.path, false).await else { return collected };
        for (span, _) in index.spans().filter(|(span, next)| span.first_index < end && *next > from) {
            let frame = file.read_at(span.offset, span.length as usize).await.unwrap_or_default();
            let records = span.records(&frame, span.first_index.max(from)).take_while(|record| record.leaf_index < end);
            collected.extend(records.map(|record| (record.leaf_index, (record.leaf.to_vec(), record.body.to_vec()))));
        }
        collected
    }

    /// Fetches a tile's missing records from one replica, stopping at the first record that the
    /// replica cannot provide.
    async fn fill_from_peer(
        &self,
        replicas: &dyn PeerReplicas,
        peer: NodeId,
        mut records: Records,
        from: u64,
    ) -> Records {
        let end = from + TILE_LEAVES;
        while let Some(gap_start) = (from..end).find(|index| !records.contains_key(index)) {
            let gap_end = (gap_start..end).find(|index| records.contains_key(index)).unwrap_or(end);
            let fetched = replicas.fetch_local_records(peer, self.log, gap_start, gap_end - gap_start).await;
            records.extend(
                (gap_start..gap_end).zip(fetched).filter(|(_, (leaf, body))| has_valid_record_lengths(leaf, body)),
            );
            if !records.contains_key(&gap_start) {
                return records;
            }
        }
        records
    }
}

fn matches_tile_root(records: &Records, root: &Hash) -> bool {
    let hashes: Vec<Hash> = records.values().map(|(leaf, _)| stored_leaf_hash(leaf)).collect();
    hashes.len() as u64 == TILE_LEAVES && root_of(&hashes) == *root
}
