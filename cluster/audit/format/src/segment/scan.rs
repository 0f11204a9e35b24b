//! Reads an open or closed segment from the start and finds the end of its valid prefix.
//!
//! To recover after a crash, scan the file, truncate it to [`SegmentScan::valid_bytes`], and
//! continue writing with [`SegmentScan::into_writer`]. [`SegmentScan::is_damaged_inside`]
//! distinguishes corruption in the middle of the file from a torn write at its end. Corruption in
//! the last record cannot be distinguished from a torn write.

use super::state::State;
use super::{
    Damage, END_MARK_BYTES, HEADER_BYTES, NewRecord, Record, SegmentError, SegmentMeta, SegmentWriter, read_record,
    search,
};
use crate::tree;

/// An iterator over a segment's records. After the iteration, [`SegmentScan::end`] returns how the
/// scan ended.
#[derive(Debug, Clone)]
pub struct SegmentScan<'a> {
    bytes: &'a [u8],
    state: State,
    end: Option<ScanEnd>,
}

/// The state in which a scan found the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanEnd {
    /// The segment is still open: all records and end markers are valid, and there is no footer.
    Open,
    /// The segment is closed, and all bytes including the footer are valid.
    Closed,
    /// The bytes from `offset` onwards are invalid.
    Damaged {
        /// Byte offset at which the valid prefix ends.
        offset: u64,
        /// Index of the first leaf that is missing.
        leaf_index: u64,
        /// The kind of corruption.
        damage: Damage,
    },
}

impl<'a> SegmentScan<'a> {
    /// Starts a scan of a segment's bytes. Returns an error if the header is invalid.
    pub fn new(bytes: &'a [u8]) -> Result<Self, SegmentError> {
        Ok(Self { bytes, state: State::new(SegmentMeta::decode(bytes)?), end: None })
    }

    /// Returns the contents of the segment's header.
    pub fn meta(&self) -> &SegmentMeta {
        &self.state.meta
    }

    /// Returns the result of the scan, or `None` if the scan has not finished.
    pub fn end(&self) -> Option<ScanEnd> {
        self.end
    }

    /// Reads to the end and returns the result.
    pub fn finish(&mut self) -> ScanEnd {
        loop {
            match self.end {
                Some(end) => return end,
                None => drop(self.next()),
            }
        }
    }

    /// Returns the length in bytes of the prefix that has been validated so far.
    pub fn valid_bytes(&self) -> u64 {
        match self.end {
            Some(ScanEnd::Closed) => self.bytes.len() as u64,
            _ => self.state.bytes,
        }
    }

    /// Returns `true` if the scan stopped at invalid bytes that are followed by an intact record.
    ///
    /// Such damage is not a torn write, because a torn write leaves no intact record after the
    /// invalid bytes. The storage device has either corrupted the bytes, or lost earlier sectors
    /// while keeping later ones.
    pub fn is_damaged_inside(&self) -> bool {
        let Some(ScanEnd::Damaged { damage, .. }) = self.end else { return false };
        let rest = self.rest();
        !matches!(damage, Damage::Index | Damage::Footer) && (1..rest.len()).any(|at| read_record(&rest[at..]).is_ok())
    }

    /// Builds the search index for the leaves scanned so far. The result can replace a corrupt
    /// index.
    pub fn search_index(&self) -> Vec<u8> {
        search::encode(&self.state.rows, self.state.meta.first_index, &self.state.frames)
    }

    /// Returns one hash of the stored bodies (a body root) for each complete tile of 256 records
    /// scanned so far.
    pub fn body_roots(&self) -> &[tree::Hash] {
        self.state.bodies.roots()
    }

    /// Returns the index that follows the last valid leaf.
    pub fn next_index(&self) -> u64 {
        self.state.next_index()
    }

    /// Finishes the scan and returns a writer that continues at [`SegmentScan::valid_bytes`], or
    /// `None` if the segment is closed. The caller must truncate the file to that length before it
    /// appends.
    pub fn into_writer(mut self) -> Option<SegmentWriter> {
        if self.finish() == ScanEnd::Closed { None } else { Some(SegmentWriter::resume(self.state)) }
    }

    fn rest(&self) -> &'a [u8] {
        assert!(self.state.bytes >= HEADER_BYTES as u64);
        self.bytes.get(self.state.bytes as usize..).unwrap_or_default()
    }

    fn stop_damaged(&mut self, damage: Damage) {
        let offset = self.state.bytes;
        let leaf_index = self.state.next_index();
        self.end = Some(ScanEnd::Damaged { offset, leaf_index, damage });
    }

    /// Reads the frame's end marker if one is expected at the current position. Returns `false` if
    /// the scan ends because the marker is missing or invalid.
    fn read_due_end_mark(&mut self) -> bool {
        let Some(due) = self.state.end_mark_due() else { return true };
        match self.rest().first_chunk::<END_MARK_BYTES>() {
            Some(mark) if *mark == due => {
                self.state.add_end_mark(mark);
                return true;
            }
            Some(_) => self.stop_damaged(Damage::Mark),
            None if self.rest().is_empty() => self.end = Some(ScanEnd::Open),
            None => self.stop_damaged(Damage::Truncated),
        }
        false
    }

    /// Compares the bytes after the last frame of a full segment with the expected index and
    /// footer.
    fn check_ending(&mut self) {
        let (index, footer) = self.state.ending();
        let rest = self.rest();
        let footer = footer.encode();
        if rest.is_empty() {
            self.end = Some(ScanEnd::Open);
            return;
        }
        let (own_index, own_footer) = rest.split_at(rest.len().min(index.len()));
        let is_index = own_index == index;
        if is_index && own_footer == footer {
            self.end = Some(ScanEnd::Closed);
        } else if rest.len() < index.len() + footer.len() {
            self.stop_damaged(Damage::Truncated);
        } else {
            self.stop_damaged(if is_index { Damage::Footer } else { Damage::Index });
        }
    }
}

impl<'a> Iterator for SegmentScan<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        if self.end.is_some() || !self.read_due_end_mark() {
            return None;
        }
        if self.state.is_full() {
            self.check_ending();
            return None;
        }
        let rest = self.rest();
        if rest.is_empty() {
            self.end = Some(ScanEnd::Open);
            return None;
        }
        match read_record(rest) {
            Ok((leaf, body, length)) => {
                let leaf_index = self.state.next_index();
                self.state.take_record(&rest[..length], &NewRecord::of(leaf, body));
                Some(Record { leaf_index, leaf, body })
            }
            Err(damage) => {
                self.stop_damaged(damage);
                None
            }
        }
    }
}
