//! Rebuilds a corrupt segment from its readable records and from other replicas.
//!
//! Every record is verified, wherever it comes from. The leaves of each *tile* (256 consecutive
//! leaves) must match this replica's Merkle tree. The complete file, including the bodies, must
//! match the digest that was recorded when the segment was closed. This replica knows the tree and
//! the digest before it contacts any other replica, so a repaired file is identical to the
//! original. The new file replaces the corrupt file atomically. A warm segment is rebuilt in the
//! warm format ([`super::warm`]).

use std::collections::BTreeMap;

use nethical_audit::segment::{SegmentScan, has_body_root, record_fits};
use nethical_audit::tree::{leaf_hash, root_of};
use nethical_env::read_all;
use nethical_protocol::ids::NodeId;
use nethical_protocol::{always, probe, sometimes};

use super::host::{Peers, Replicas};
use super::scrub::{RateLimit, Target, may_be_stored};
use super::warm::Rewrite;
use super::*;
use crate::drop_rule::Rule;

/// Records as pairs of leaf and body, keyed by leaf index.
pub(super) type Records = BTreeMap<u64, Pair>;

impl AuditStore {
    /// Repairs one damaged segment and returns the number of records fetched from other replicas.
    /// Does nothing if the segment is intact or still open.
    ///
    /// # Errors
    /// Returns a description of the failure, which is also stored in the segment's damage entry.
    pub async fn try_repair(
        &self,
        replicas: &dyn Replicas,
        first: u64,
        rule: &Rule,
        rate_limit: &RateLimit<'_>,
    ) -> Result<u64, String> {
        let is_forged = self.inner.lock().damages.get(&first).map(|damage| damage.is_forged);
        let (Some(is_forged), Some(target)) = (is_forged, self.target(first)) else { return Ok(0) };
        let others = Peers { replicas, nodes: replicas.nodes(self.log) };
        // `rewrite` builds a file in the warm format from all readable records, both local and
        // remote.
        let how = Rewrite { rule, rate_limit, others: Some(&others) };
        let after_repair = if target.seal.warm.is_some() {
            self.rewrite(&target, how).await.map(|moved| moved.fetched)
        } else {
            let own = if is_forged { None } else { self.salvage(&target).await };
            match self.try_peers(&others, &target, own.as_ref(), rate_limit).await {
                Ok(fetched) => Ok(fetched),
                // If other replicas have dropped bodies, the original hot file cannot be
                // reproduced. The warm format allows dropped bodies, so it may still be possible to
                // build a warm file.
                Err(why) => self.rewrite(&target, how).await.map(|moved| moved.fetched).map_err(|_| why),
            }
        };
        let after_repair = after_repair.map_err(|error| error.to_string());
        match &after_repair {
            Ok(fetched) => {
                sometimes!(true, "a damaged audit segment was repaired");
                metrics::counter!(damage::REPAIRED_LEAVES_TOTAL).increment(*fetched);
                let group = self.log.group;
                let segment = &target.path;
                tracing::warn!(partition = %group, segment, fetched, "repaired a damaged audit segment");
                self.clear_damage(first);
                // The fetched records may include a body that this replica had already dropped, so
                // the segment must be checked again for erased and expired bodies.
                self.moves.lock().swept.remove(&first);
            }
            Err(why) => self.record_failed_repair(first, why),
        }
        after_repair
    }

    /// Rebuilds a hot segment, preferring a different replica on each attempt. Several attempts may
    /// be needed, because only the digest of the complete file reveals that a replica has sent an
    /// altered body.
    async fn try_peers(
        &self,
        others: &Peers<'_>,
        target: &Target,
        own: Option<&SegmentIndex>,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<u64> {
        let _alone = self.begin_rewrite().await?;
        // Reuse the local records first. If the result does not match the digest, retry using only
        // records from other replicas.
        for kept in [own, None] {
            for turn in 0..others.nodes.len().max(1) {
                let mut rotated = others.clone();
                rotated.nodes.rotate_left(turn);
                let (rebuilt, fetched) = self.rebuild(&rotated, target, kept, rate_limit).await?;
                let fits = rebuilt.digest == target.seal.content_digest;
                if fits || probe::planted("repair-data-not-verified") {
                    always!(fits, "repair-matches-seal", "{} of partition {}", target.path, self.log.group);
                    self.install_rebuilt(target, rebuilt).await?;
                    return Ok(fetched);
                }
                sometimes!(true, "a repair fetched bodies that did not match the segment");
            }
            if others.nodes.is_empty() {
                break;
            }
        }
        Err(io::Error::other(
            "cannot repair the audit segment: no replica has record contents that match the segment's digest",
        ))
    }

    /// Returns a frame index of the records that can be salvaged from a corrupt hot file.
    async fn salvage(&self, target: &Target) -> Option<SegmentIndex> {
        if let Some(layout) = &target.segment.layout {
            return Some(layout.index.clone());
        }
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
        others: &Peers<'_>,
        target: &Target,
        own: Option<&SegmentIndex>,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<(Closed, u64)> {
        let unfilled = || io::Error::other("the rebuilt audit segment does not have the original record count");
        let (mut writer, header) = SegmentWriter::create(target.seal.meta);
        let file = self.disk.open(&format!("{}.tmp", target.path), true).await?;
        file.set_len(0).await?;
        file.write_at(0, Bytes::copy_from_slice(&header)).await?;
        let mut fetched = 0;
        for root in &target.seal.tile_hashes {
            let (records, foreign) = self.tile_of(others, target, own, writer.next_index(), root).await?;
            fetched += foreign;
            let at = writer.bytes_written();
            let mut bytes = Vec::new();
            for (leaf, body) in records.values() {
                if writer.is_full() {
                    return Err(unfilled());
                }
                bytes.extend(writer.push(leaf, body).unwrap_or_default());
            }
            bytes.extend(writer.flush_frame().unwrap_or_default());
            rate_limit.spend(bytes.len()).await;
            file.write_at(at, Bytes::from(bytes)).await?;
        }
        if !writer.is_full() {
            return Err(unfilled());
        }
        let at = writer.bytes_written();
        let (closed, ending) = Closed::close(writer);
        file.write_and_sync(at, Bytes::from(ending)).await?;
        Ok((closed, fetched))
    }

    async fn install_rebuilt(&self, target: &Target, rebuilt: Closed) -> io::Result<()> {
        {
            let _alone = self.files.write().await;
            if !self.inner.lock().is_current(&target.segment) {
                return Err(io::Error::other("the audit segment file was replaced while it was being repaired"));
            }
            self.disk.rename(&format!("{}.tmp", target.path), &target.path).await?;
        }
        self.disk.sync_dir(&dir_of(self.log)).await?;
        let mut inner = self.inner.lock();
        if let Some(held) = inner.closed_at(rebuilt.first()).cloned() {
            inner.replace(Closed { layout: rebuilt.layout, ..Closed::clone(&held) });
        }
        Ok(())
    }

    /// Collects the records of one tile (256 leaves) for a warm file, and also returns how many
    /// were fetched from other replicas. The leaves and bodies must match the hashes that the seal
    /// stores for the tile. A body may be missing only if `rule` allows it to be dropped.
    pub(super) async fn tile_to_move(
        &self,
        target: &Target,
        rule: &Rule,
        others: Option<&Peers<'_>>,
        tile: usize,
    ) -> io::Result<(Records, u64)> {
        let seal = &target.seal;
        let from = seal.meta.first_index + tile as u64 * TILE_LEAVES;
        let (Some(root), Some(bodies)) = (seal.tile_hashes.get(tile), seal.body_hashes.get(tile)) else {
            return Err(io::Error::other("the requested block of 256 records is not in this audit segment"));
        };
        let here = match &target.segment.layout {
            Some(layout) => self.own_records(target, layout, from).await,
            None => Records::new(),
        };
        let fits = |records: &Records| {
            is_tile(records, root)
                && has_body_root(records.values().map(|(_, stored)| stored.as_slice()), bodies)
                && (!rule.is_current() || records.values().all(|(leaf, stored)| may_be_stored(rule, leaf, stored)))
        };
        if fits(&here) {
            return Ok((here, 0));
        }
        let last = from + TILE_LEAVES - 1;
        let nowhere = || io::Error::other(format!("found no intact copy of audit records {from} to {last}"));
        let others = others.filter(|_| rule.is_current()).ok_or_else(nowhere)?;
        self.complete(others, &here, from, fits).await.ok_or_else(nowhere)
    }

    /// Collects the records of one tile (256 leaves) for a hot file, and also returns how many were
    /// fetched from other replicas. The local records are used if they match the tile's Merkle
    /// root.
    async fn tile_of(
        &self,
        others: &Peers<'_>,
        target: &Target,
        own: Option<&SegmentIndex>,
        from: u64,
        root: &Hash,
    ) -> io::Result<(Records, u64)> {
        let here = match own {
            Some(index) => self.salvaged_records(target, index, from).await,
            None => Records::new(),
        };
        if is_tile(&here, root) {
            return Ok((here, 0));
        }
        let fits = |records: &Records| {
            let is_believed = probe::planted("repair-data-not-verified") && records.len() as u64 == TILE_LEAVES;
            is_believed || is_tile(records, root)
        };
        let found = self.complete(others, &here, from, fits).await;
        found.ok_or_else(|| {
            io::Error::other(format!(
                "no replica has an intact copy of audit records {from} to {}",
                from + TILE_LEAVES - 1
            ))
        })
    }

    /// Fetches the missing records of a tile (256 leaves) from other replicas, trying one replica
    /// after another until `fits` accepts the result. Each replica is asked first for the missing
    /// records only, and then for the entire tile. Also returns the number of fetched records.
    async fn complete(
        &self,
        others: &Peers<'_>,
        here: &Records,
        from: u64,
        fits: impl Fn(&Records) -> bool,
    ) -> Option<(Records, u64)> {
        for peer in &others.nodes {
            for kept in [here.clone(), Records::new()] {
                let before = kept.len() as u64;
                let records = self.filled(others.replicas, *peer, kept, from).await;
                if fits(&records) {
                    return Some((records, TILE_LEAVES - before));
                }
                sometimes!(records.len() as u64 == TILE_LEAVES, "a repair rejected another replica's leaves");
            }
        }
        None
    }

    /// Returns the readable local records of the tile that starts at leaf `from`.
    async fn own_records(&self, target: &Target, layout: &SegmentLayout, from: u64) -> Records {
        let mut found = Records::new();
        let end = from + TILE_LEAVES;
        let Ok(Some(file)) = self.open_closed(&target.segment).await else { return found };
        for span in layout.frames_over(from..end) {
            let Ok(frame) = span.read(&*file, from..end).await else { continue };
            let records = frame.records(span.first_index().max(from)).take_while(|(index, ..)| *index < end);
            found.extend(records.map(|(index, leaf, body)| (index, (leaf.to_vec(), body.into_owned()))));
        }
        found
    }

    /// Works like [`AuditStore::own_records`], but for a hot file whose footer may be lost.
    async fn salvaged_records(&self, target: &Target, index: &SegmentIndex, from: u64) -> Records {
        let mut found = Records::new();
        let end = from + TILE_LEAVES;
        let Ok(file) = self.disk.open(&target.path, false).await else { return found };
        for (span, _) in index.spans().filter(|(span, next)| span.first_index < end && *next > from) {
            let frame = file.read_at(span.offset, span.length as usize).await.unwrap_or_default();
            let records = span.records(&frame, span.first_index.max(from)).take_while(|record| record.leaf_index < end);
            found.extend(records.map(|record| (record.leaf_index, (record.leaf.to_vec(), record.body.to_vec()))));
        }
        found
    }

    /// Fetches a tile's missing records from one replica, stopping at the first record that the
    /// replica cannot provide.
    async fn filled(&self, replicas: &dyn Replicas, peer: NodeId, mut records: Records, from: u64) -> Records {
        let end = from + TILE_LEAVES;
        while let Some(next) = (from..end).find(|index| !records.contains_key(index)) {
            let until = (next..end).find(|index| records.contains_key(index)).unwrap_or(end);
            let found = replicas.records(peer, self.log, next, until - next).await;
            records.extend((next..until).zip(found).filter(|(_, (leaf, body))| record_fits(leaf, body)));
            if !records.contains_key(&next) {
                return records;
            }
        }
        records
    }
}

fn is_tile(records: &Records, root: &Hash) -> bool {
    let hashes: Vec<Hash> = records.values().map(|(leaf, _)| leaf_hash(leaf)).collect();
    hashes.len() as u64 == TILE_LEAVES && root_of(&hashes) == *root
}
