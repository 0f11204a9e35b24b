//! Reads the public parts of an audit log: tiles, entry bundles, proofs and Merkle roots.
//!
//! A *tile* contains up to 256 consecutive hashes from one level of the log's Merkle tree. An
//! *entry bundle* contains up to 256 consecutive audit leaves.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use nethical_audit::leaf::stored_leaf_hash;
use nethical_audit::publish::{Resource, encode_bundle};
use nethical_audit::segment::footer::tile_hashes_offset;
use nethical_audit::tree::tiles::TileSource;
use nethical_audit::tree::{Hash, TILE_LEAVES, TileTree, TreeError, root_of};
use nethical_env::File;

use super::damage::lost_error;
use super::{AuditStore, ClosedSegment, SegmentLayout, damaged_error};

impl AuditStore {
    /// Returns the bytes of a tile or entry bundle. Returns `None` if the log is too short to
    /// contain it, or if `resource` is a checkpoint, which this module does not produce.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn read_resource(&self, resource: Resource) -> io::Result<Option<Vec<u8>>> {
        let Some((first, end)) = resource.leaf_range() else { return Ok(None) };
        if end > self.progress.borrow().written {
            return Ok(None);
        }
        match resource {
            Resource::Checkpoint => Ok(None),
            Resource::Entries { width, .. } => {
                let leaves = self.read(first, u64::from(width)).await?;
                let is_complete = leaves.len() == usize::from(width);
                Ok(is_complete.then(|| encode_bundle(leaves.iter().map(|(leaf, _)| leaf.as_slice()))))
            }
            Resource::Tile { level: 0, index, width } => {
                Ok(self.leaf_hashes(index, usize::from(width)).await?.map(|hashes| hashes.concat()))
            }
            Resource::Tile { level, index, width } => {
                let inner = self.inner.lock();
                let hashes = inner.tree.hashes_at_level(level, index * TILE_LEAVES, usize::from(width));
                Ok(hashes.map(<[Hash]>::concat))
            }
        }
    }

    /// Returns the number of durable leaves and their Merkle root.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn durable_size_and_root(&self) -> io::Result<(u64, Hash)> {
        let size = self.progress.borrow().durable;
        let root = self.root_at(size).await?;
        root.map(|root| (size, root)).ok_or_else(|| {
            io::Error::other("the audit log's Merkle tree is missing records that were already written to disk")
        })
    }

    /// Returns the Merkle root of the first `size` leaves, or `None` if the log has fewer leaves.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn root_at(&self, size: u64) -> io::Result<Option<Hash>> {
        self.with_tiles(|tree, tiles| tree.root_at(size, tiles)).await
    }

    /// Returns the inclusion proof of leaf `index` in the tree of the first `size` leaves, ordered
    /// from the leaf to the root. Returns `None` if `index` or `size` is out of range.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn inclusion_proof(&self, index: u64, size: u64) -> io::Result<Option<Vec<Hash>>> {
        self.with_tiles(|tree, tiles| tree.inclusion_proof(index, size, tiles)).await
    }

    /// Returns the consistency proof from tree size `old` to tree size `new` (RFC 6962, section
    /// 2.1.2). Returns `None` if the log has fewer than `new` leaves or `old` is greater than
    /// `new`.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn consistency_proof(&self, old: u64, new: u64) -> io::Result<Option<Vec<Hash>>> {
        self.with_tiles(|tree, tiles| tree.consistency_proof(old, new, tiles)).await
    }

    /// Computes a root or a proof from the in-memory Merkle tree. Tiles of leaf hashes are loaded
    /// from disk on demand, and one computation needs at most two of them. Returns `None` if an
    /// index or size is out of range.
    async fn with_tiles<T>(
        &self,
        compute: impl Fn(&TileTree, TileSource<'_>) -> Result<T, TreeError>,
    ) -> io::Result<Option<T>> {
        // The tree is locked during a computation, which therefore cannot read from disk. Load each
        // tile that it reports as missing, and run it again.
        let mut tiles = BTreeMap::new();
        loop {
            let computed = compute(&self.inner.lock().tree, &|tile: u64| tiles.get(&tile).cloned().flatten());
            match computed {
                Err(TreeError::TileMissing(tile)) if !tiles.contains_key(&tile) => {
                    tiles.insert(tile, self.leaf_hashes(tile, TILE_LEAVES as usize).await?);
                }
                Err(TreeError::OutOfRange { .. }) => return Ok(None),
                computed => return computed.map(Some).map_err(io::Error::other),
            }
        }
    }

    /// Returns the first `width` leaf hashes of a tile, or `None` if the tile has fewer.
    ///
    /// A tile never spans two segment files. If the segment is closed, only this tile's hashes are
    /// read from the file, and they are verified against the tile's root hash in the in-memory
    /// tree. A segment in the warm tier does not store leaf hashes, so they are computed from its
    /// leaves.
    async fn leaf_hashes(&self, tile: u64, width: usize) -> io::Result<Option<Vec<Hash>>> {
        let Some(first) = tile.checked_mul(TILE_LEAVES) else { return Ok(None) };
        if let Some(lost) = self.lost_range_containing(first) {
            return Err(lost_error(&lost));
        }

        let guard = self.files_lock.read().await;
        let (segment, root) = {
            let inner = self.inner.lock();
            if let Some(writer) = inner.writer_of(first) {
                let offset = (first - writer.meta().first_index) as usize;
                return Ok(writer.leaf_hashes().get(offset..offset.saturating_add(width)).map(<[Hash]>::to_vec));
            }
            let Some(segment) = inner.closed_containing(first) else { return Ok(None) };
            let Some([root]) = inner.tree.hashes_at_level(1, tile, 1) else { return Ok(None) };
            (segment.clone(), *root)
        };

        let name = segment.file_name();
        let (layout, file) = if segment.offloaded.is_some() {
            drop(guard);
            self.fetch_offloaded(&segment).await.map(|fetched| (fetched.layout, fetched.file))?
        } else {
            let layout = segment.layout.clone().ok_or_else(|| damaged_error(&name, first))?;
            let file = self.disk.open(&self.path(&name), false).await?;
            drop(guard);
            (layout, file)
        };

        let mut hashes = match layout.warm {
            None => read_leaf_hashes(&*file, &segment, &layout, first).await?,
            Some(_) => compute_leaf_hashes(&*file, &layout, first..first + TILE_LEAVES).await.unwrap_or_default(),
        };
        if hashes.len() as u64 != TILE_LEAVES || root_of(&hashes) != root {
            self.record_unreadable(first, "the audit segment's footer is unreadable");
            return Err(damaged_error(&name, first));
        }
        hashes.truncate(width);
        Ok(Some(hashes))
    }
}

/// Reads the leaf hashes of a tile from the footer of a segment in the hot tier.
async fn read_leaf_hashes(
    file: &dyn File,
    segment: &ClosedSegment,
    layout: &SegmentLayout,
    first: u64,
) -> io::Result<Vec<Hash>> {
    let tile_in_segment = (first - segment.first()) / TILE_LEAVES;
    let offset = tile_hashes_offset(layout.footer_offset, layout.index.frames().len(), tile_in_segment);
    let bytes = file.read_at(offset, TILE_LEAVES as usize * size_of::<Hash>()).await?;
    Ok(bytes.chunks_exact(size_of::<Hash>()).filter_map(|hash| hash.try_into().ok()).collect())
}

/// Computes the hashes of a range of leaves in a segment in the warm tier.
async fn compute_leaf_hashes(file: &dyn File, layout: &SegmentLayout, leaves: Range<u64>) -> io::Result<Vec<Hash>> {
    let mut hashes = Vec::with_capacity(TILE_LEAVES as usize);
    for location in layout.frames_overlapping(leaves.clone()) {
        let warm_leaves = location.read_leaves(file).await?;
        let indexes = leaves.start.max(location.first_index())..leaves.end.min(warm_leaves.next_index());
        hashes.extend(indexes.filter_map(|index| warm_leaves.get(index)).map(|(leaf, ..)| stored_leaf_hash(leaf)));
    }
    Ok(hashes)
}
