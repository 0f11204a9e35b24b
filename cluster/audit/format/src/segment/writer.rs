//! Writes segments. The writer takes records and produces bytes. The caller owns the file, appends
//! the bytes in order, and syncs them.

use super::index::find_frame;
use super::search::Rows;
use super::state::SegmentState;
use super::{FrameSpan, HEADER_BYTES, NewRecord, SegmentFooter, SegmentIndex, SegmentMeta, put_record};
use crate::tree::{Hash, TILE_LEAVES};

/// A writer for an open segment. The caller must append every returned buffer to the file, in
/// order. A buffer's file offset is the value of [`SegmentWriter::bytes_written`] before the call
/// that returned it.
#[derive(Debug, Clone)]
pub struct SegmentWriter {
    state: SegmentState,
    /// Encoded bytes that have not been returned to the caller yet.
    pending: Vec<u8>,
}

impl SegmentWriter {
    /// Starts a new segment. Returns the writer and the header, which must be written at the start
    /// of the file.
    pub fn create(meta: SegmentMeta) -> (Self, [u8; HEADER_BYTES]) {
        assert!(
            meta.thresholds.is_valid(),
            "thresholds come from SegmentThresholds::PRODUCTION or from a simulation's own constant"
        );
        assert!(meta.first_index.is_multiple_of(TILE_LEAVES), "segments end at multiples of 256 leaves");
        (Self { state: SegmentState::new(meta), pending: Vec::new() }, meta.encode())
    }

    /// Creates a writer that continues from the state at the end of a scan.
    pub(super) fn resume(state: SegmentState) -> Self {
        let mut writer = Self { state, pending: Vec::new() };
        writer.end_frame_if_complete();
        writer
    }

    /// Adds a leaf with its stored body. If this completes a frame, returns the bytes to append.
    /// The caller must then check [`SegmentWriter::is_full`], and close the segment if it is full.
    pub fn push(&mut self, leaf: &[u8], body: &[u8]) -> Option<Vec<u8>> {
        if self.add(&NewRecord::new(leaf, body)) { Some(std::mem::take(&mut self.pending)) } else { None }
    }

    /// Adds records until all are added or the segment is full. Returns the number of records
    /// added, and all pending bytes in a single buffer.
    pub fn push_all(&mut self, records: &[NewRecord<'_>]) -> (usize, Vec<u8>) {
        self.pending.reserve(records.iter().map(NewRecord::bytes_max).sum());
        let mut added = 0;
        while added < records.len() && !self.is_full() {
            self.add(&records[added]);
            added += 1;
        }
        (added, std::mem::take(&mut self.pending))
    }

    /// Adds a record to the pending bytes. Returns `true` if the record completes a frame.
    fn add(&mut self, record: &NewRecord<'_>) -> bool {
        assert!(!self.is_full(), "a full segment is closed before the next leaf");
        let start = self.pending.len();
        put_record(&mut self.pending, record.leaf, record.body);
        self.state.add_record(&self.pending[start..], record);
        self.end_frame_if_complete()
    }

    /// Returns the pending bytes of an unfinished frame so that they can be synced, or `None` if
    /// nothing is pending. Flushing does not end the frame and does not affect the file's contents.
    pub fn take_pending(&mut self) -> Option<Vec<u8>> {
        if self.pending.is_empty() { None } else { Some(std::mem::take(&mut self.pending)) }
    }

    /// Returns `true` if the segment is full, in which case the caller must call
    /// [`SegmentWriter::close`].
    pub fn is_full(&self) -> bool {
        self.state.is_full()
    }

    /// Closes a full segment. Returns the final bytes to append (the rest of the last frame, the
    /// search index and the footer) and the decoded footer. The next segment starts at
    /// [`SegmentWriter::next_index`]. Panics if the segment is not full.
    pub fn close(mut self) -> (Vec<u8>, SegmentFooter) {
        assert!(self.is_full(), "where a segment ends is not the caller's choice");
        let (index, footer) = self.state.build_index_and_footer();
        self.pending.extend_from_slice(&index);
        self.pending.extend_from_slice(&footer.encode());
        (self.pending, footer)
    }

    /// Returns the contents of the segment's header.
    pub fn meta(&self) -> &SegmentMeta {
        &self.state.meta
    }

    /// Returns the index of the next leaf to be added.
    pub fn next_index(&self) -> u64 {
        self.state.next_index()
    }

    /// Returns the number of bytes handed to the caller so far, including the header. The next
    /// bytes must be written at this offset.
    pub fn bytes_written(&self) -> u64 {
        self.state.bytes - self.pending.len() as u64
    }

    /// Returns the bytes that have not been handed to the caller yet.
    pub fn pending(&self) -> &[u8] {
        &self.pending
    }

    /// Returns the SHA-256 digest of the bytes handed to the caller so far, including the header,
    /// followed by [`SegmentWriter::pending`].
    pub fn digest(&self) -> Hash {
        self.state.digest()
    }

    /// Returns the hashes of this segment's leaves, in order.
    pub fn leaf_hashes(&self) -> &[Hash] {
        &self.state.leaf_hashes
    }

    /// Returns the hash over the bodies of each complete tile (256 leaves) in this segment, in
    /// order.
    pub fn body_roots(&self) -> &[Hash] {
        self.state.bodies.roots()
    }

    /// Returns the searchable fields of this segment's leaves.
    pub fn rows(&self) -> &Rows {
        &self.state.rows
    }

    /// Returns an index of the frames whose bytes have been handed to the caller so far.
    pub fn index(&self) -> SegmentIndex {
        let written_bytes = self.bytes_written();
        let written_frames = self.state.frames.partition_point(|frame| frame.offset < written_bytes);
        SegmentIndex::new(self.state.frames[..written_frames].to_vec(), written_bytes, self.next_index())
    }

    /// Returns the frame that contains a leaf, if the frame's bytes have already been handed to the
    /// caller.
    pub fn frame_of(&self, leaf_index: u64) -> Option<FrameSpan> {
        let written_bytes = self.bytes_written();
        let frames = &self.state.frames;
        let written_frames = frames.partition_point(|frame| frame.offset < written_bytes);
        find_frame(&frames[..written_frames], written_bytes, self.next_index(), leaf_index)
    }

    fn end_frame_if_complete(&mut self) -> bool {
        let Some(marker) = self.state.pending_end_marker() else { return false };
        self.pending.extend_from_slice(&marker);
        self.state.add_end_marker(&marker);
        true
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::{GroupId, KeyedId, LogId};

    use super::*;
    use crate::leaf::{DecisionLeaf, LeafEvent, LeafV1};
    use crate::segment::SegmentThresholds;

    fn leaf(leaf_index: u64) -> LeafV1 {
        let id = KeyedId([1 + leaf_index as u8 % 7; 16]);
        let decision = DecisionLeaf { tenant: id, agent: id, rules: vec![[3; 8]], ..DecisionLeaf::default() };
        let event = LeafEvent::Decision(Box::new(decision));
        LeafV1 { group: 2, era: 1, leaf_index, now_ns: leaf_index, term: 1, body_commitment: [0; 32], event }
    }

    #[test]
    fn a_segment_ends_at_the_same_leaf_if_its_bodies_were_dropped() {
        let thresholds = SegmentThresholds { segment_raw_bytes: 400_000, ..SegmentThresholds::PRODUCTION };
        let meta = SegmentMeta { thresholds, ..SegmentMeta::new("test", LogId { group: GroupId(2), era: 1 }, 0) };
        let end_with = |body: &[u8]| {
            let mut writer = SegmentWriter::create(meta).0;
            while !writer.is_full() {
                writer.push(&leaf(writer.next_index()).encode(), body);
            }
            writer.next_index()
        };
        let body = [9; 1_000];
        let placeholder = crate::body::drop_body(&body, crate::body::DropReason::Expired).expect("a body");
        assert_eq!((end_with(&body), end_with(&placeholder)), (512, 512));
    }

    #[test]
    fn a_batch_of_decoded_records_produces_the_same_file_as_single_records() {
        let thresholds =
            SegmentThresholds { frame_raw_bytes: 2_000, segment_leaves: 256, ..SegmentThresholds::PRODUCTION };
        let meta = SegmentMeta { thresholds, ..SegmentMeta::new("test", LogId { group: GroupId(2), era: 1 }, 0) };
        let leaves: Vec<_> = (0..300).map(leaf).map(|leaf| (leaf.encode(), leaf)).collect();

        let mut single = SegmentWriter::create(meta).0;
        let frames = leaves[..256].iter().filter_map(|(bytes, _)| single.push(bytes, b"body"));
        let mut expected: Vec<u8> = frames.flatten().collect();
        expected.extend(single.close().0);

        let records: Vec<_> = leaves
            .iter()
            .map(|(bytes, leaf)| NewRecord { decoded: Some(leaf), ..NewRecord::new(bytes, b"body") })
            .collect();
        let mut together = SegmentWriter::create(meta).0;
        let (added, mut file) = together.push_all(&records);
        file.extend(together.close().0);
        assert_eq!((added, file), (256, expected));
    }
}
