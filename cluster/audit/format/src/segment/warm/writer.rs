//! Writes warm segments. The writer takes the records of a closed segment and produces the bytes to
//! append to the warm file.

use nethical_protocol::sha256::Sha256;

use super::footer::{FooterBuilder, WarmFooter, WarmSpan};
use super::frame::FrameBuilder;
use super::{WARM_HEADER_BYTES, WarmHeader};
use crate::leaf::stored_leaf_hash;
use crate::segment::SegmentSeal;
use crate::tree::{Hash, TILE_LEAVES, root_of};

/// A writer for one warm segment. It needs memory for one frame, the hashes of up to 256 leaves,
/// and the data for the segment's search index.
pub struct WarmWriter {
    /// The seal of the original segment, except that the Merkle root of each tile (256 leaves) is
    /// recomputed from the leaves added so far. The hashes of the bodies are reused, because
    /// replacing a body with a placeholder does not change them.
    seal: SegmentSeal,
    /// Number of bytes returned so far.
    bytes: u64,
    frame: FrameBuilder,
    frame_first_index: u64,
    frames: Vec<WarmSpan>,
    footer_builder: FooterBuilder,
    tile_leaf_hashes: Vec<Hash>,
}

impl WarmWriter {
    /// Starts the warm file for the segment with this seal. Returns the writer and the header,
    /// which must be written at the start of the file.
    pub fn create(seal: &SegmentSeal) -> (Self, Vec<u8>) {
        let header = WarmHeader::new(seal.meta, seal.content_digest).encode();
        let writer = Self {
            seal: SegmentSeal { tile_hashes: Vec::new(), ..seal.clone() },
            bytes: WARM_HEADER_BYTES as u64,
            frame: FrameBuilder::default(),
            frame_first_index: seal.meta.first_index,
            frames: Vec::new(),
            footer_builder: FooterBuilder {
                content_hasher: Sha256::new_with_prefix(&header),
                ..FooterBuilder::default()
            },
            tile_leaf_hashes: Vec::new(),
        };
        (writer, header)
    }

    /// Adds a leaf with its stored body, or with the placeholder of a dropped body. If this
    /// completes a frame, returns the bytes to append. Panics if the length of the leaf or body is
    /// invalid for a record, so the caller must validate both lengths.
    pub fn push(&mut self, leaf: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
        self.frame.push(leaf, stored);
        self.footer_builder.push(leaf, stored);
        self.tile_leaf_hashes.push(stored_leaf_hash(leaf));
        if self.tile_leaf_hashes.len() as u64 == TILE_LEAVES {
            self.seal.tile_hashes.push(root_of(&self.tile_leaf_hashes));
            self.tile_leaf_hashes.clear();
        }
        self.frame.is_full().then(|| self.finish_frame())
    }

    /// Returns the index of the next leaf to be added.
    pub fn next_index(&self) -> u64 {
        self.seal.meta.first_index + self.footer_builder.rows.len() as u64
    }

    /// Returns the number of bytes produced so far, including the header. The next bytes must be
    /// written at this offset.
    pub fn bytes_written(&self) -> u64 {
        self.bytes
    }

    /// Finishes the segment. Returns the final bytes to append (the last frame, the search index
    /// and the footer) and the decoded footer.
    pub fn close(mut self) -> (Vec<u8>, WarmFooter) {
        let mut out = if self.frame.is_empty() { Vec::new() } else { self.finish_frame() };
        let (index_and_footer, footer) = self.footer_builder.build_index_and_footer(self.seal, self.frames, self.bytes);
        out.extend(index_and_footer);
        (out, footer)
    }

    fn finish_frame(&mut self) -> Vec<u8> {
        let (mut bytes, payloads) = self.frame.finish();
        let offset = self.bytes;
        let first_index = self.frame_first_index;
        let compressed_bytes = bytes.len() as u32;
        let checksum = crc32c::crc32c(&bytes);
        self.frames.push(WarmSpan { offset, first_index, compressed_bytes, checksum });
        self.footer_builder.stats.compressed_bytes += u64::from(compressed_bytes);
        self.frame_first_index = self.next_index();
        bytes.extend_from_slice(&payloads);
        self.footer_builder.content_hasher.update(&bytes);
        self.bytes += bytes.len() as u64;
        bytes
    }
}
