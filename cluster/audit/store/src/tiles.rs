//! Reads the public parts of an audit log: tiles, entry bundles, proofs and Merkle roots.
//!
//! A *tile* contains up to 256 consecutive hashes from one level of the log's Merkle tree. An
//! *entry bundle* contains up to 256 consecutive audit leaves.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use nethical_audit::publish::{Resource, bundle};
use nethical_audit::segment::footer::tile_offset;
use nethical_audit::tree::tiles::TileSource;
use nethical_audit::tree::{Hash, TILE_LEAVES, TileTree, TreeError, leaf_hash, root_of};
use nethical_env::File;

use super::damage::lost_error;
use super::{AuditStore, Closed, SegmentLayout, damaged};

impl AuditStore {
    /// Returns the bytes of a tile or entry bundle. Returns `None` if the log is too short to
    /// contain it, or if `resource` is a checkpoint, which this module does not produce.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn resource(&self, resource: Resource) -> io::Result<Option<Vec<u8>>> {
        let Some((first, end)) = resource.leaves() else { return Ok(None) };
        if end > self.sealed.borrow().written {
            return Ok(None);
        }
        match resource {
            Resource::Checkpoint => Ok(None),
            Resource::Entries { width, .. } => {
                let leaves = self.read(first, u64::from(width)).await?;
                let whole = leaves.len() == usize::from(width);
                Ok(whole.then(|| bundle(leaves.iter().map(|(leaf, _)| leaf.as_slice()))))
            }
            Resource::Tile { level: 0, index, width } => {
                Ok(self.leaf_hashes(index, usize::from(width)).await?.map(|hashes| hashes.concat()))
            }
            Resource::Tile { level, index, width } => {
                let inner = self.inner.lock();
                let hashes = inner.tree.level(level, index * TILE_LEAVES, usize::from(width));
                Ok(hashes.map(<[Hash]>::concat))
            }
        }
    }

    /// Returns the number of durable leaves and their Merkle root.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn durable(&self) -> io::Result<(u64, Hash)> {
        let size = self.sealed.borrow().durable;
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
    pub async fn prove_at(&self, index: u64, size: u64) -> io::Result<Option<Vec<Hash>>> {
        self.with_tiles(|tree, tiles| tree.inclusion_proof(index, size, tiles)).await
    }

    /// Returns the consistency proof from tree size `old` to tree size `new` (RFC 6962, section
    /// 2.1.2). Returns `None` if the log has fewer than `new` leaves or `old` is greater than
    /// `new`.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or corrupt.
    pub async fn prove_extension(&self, old: u64, new: u64) -> io::Result<Option<Vec<Hash>>> {
        self.with_tiles(|tree, tiles| tree.consistency_proof(old, new, tiles)).await
    }

    /// Computes a root or a proof from the in-memory Merkle tree. Tiles of leaf hashes are loaded
    /// from disk on demand, and one computation needs at most two of them. Returns `None` if an
    /// index or size is out of range.
    async fn with_tiles<T>(
        &self,
        compute: impl Fn(&TileTree, TileSource<'_>) -> Result<T, TreeError>,
    ) -> io::Result<Option<T>> {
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
        if let Some(lost) = self.lost_with(first) {
            return Err(lost_error(&lost));
        }

        let held = self.files.read().await;
        let (segment, root) = {
            let inner = self.inner.lock();
            if let Some(writer) = inner.writer_of(first) {
                let at = (first - writer.meta().first_index) as usize;
                return Ok(writer.leaf_hashes().get(at..at.saturating_add(width)).map(<[Hash]>::to_vec));
            }
            let Some(segment) = inner.closed_with(first) else { return Ok(None) };
            let Some([root]) = inner.tree.level(1, tile, 1) else { return Ok(None) };
            (segment.clone(), *root)
        };
        let name = segment.file_name();
        let (layout, file) = if segment.offloaded.is_some() {
            drop(held);
            self.fetch_offloaded(&segment).await.map(|fetched| (fetched.layout, fetched.file))?
        } else {
            let layout = segment.layout.clone().ok_or_else(|| damaged(&name, first))?;
            let file = self.disk.open(&self.path(&name), false).await?;
            drop(held);
            (layout, file)
        };
        let mut hashes = match layout.warm {
            None => stored_hashes(&*file, &segment, &layout, first).await?,
            Some(_) => computed_hashes(&*file, &layout, first..first + TILE_LEAVES).await.unwrap_or_default(),
        };
        if hashes.len() as u64 != TILE_LEAVES || root_of(&hashes) != root {
            self.record_unreadable(first, "the audit segment's footer is unreadable");
            return Err(damaged(&name, first));
        }
        hashes.truncate(width);
        Ok(Some(hashes))
    }
}

/// Reads the leaf hashes of a tile from the footer of a segment in the hot tier.
async fn stored_hashes(file: &dyn File, segment: &Closed, layout: &SegmentLayout, first: u64) -> io::Result<Vec<Hash>> {
    let inside = (first - segment.first()) / TILE_LEAVES;
    let at = tile_offset(layout.footer_at, layout.index.frames().len(), inside);
    let bytes = file.read_at(at, TILE_LEAVES as usize * size_of::<Hash>()).await?;
    Ok(bytes.chunks_exact(size_of::<Hash>()).filter_map(|hash| hash.try_into().ok()).collect())
}

/// Computes the hashes of a range of leaves in a segment in the warm tier.
async fn computed_hashes(file: &dyn File, layout: &SegmentLayout, leaves: Range<u64>) -> io::Result<Vec<Hash>> {
    let mut hashes = Vec::with_capacity(TILE_LEAVES as usize);
    for span in layout.frames_over(leaves.clone()) {
        let read = span.leaves(file).await?;
        let wanted = leaves.start.max(span.first_index())..leaves.end.min(read.next_index());
        hashes.extend(wanted.filter_map(|index| read.get(index)).map(|(leaf, ..)| leaf_hash(leaf)));
    }
    Ok(hashes)
}
