//! Reads an open or closed segment from the start and finds the end of its valid part.
//!
//! To recover after a crash: scan, truncate the file to [`SegmentScan::valid_bytes`], and continue
//! with [`SegmentScan::into_writer`]. [`SegmentScan::is_damaged_inside`] tells damage in the middle
//! from a torn tail. Damage in the last record looks like a torn tail.

use super::state::State;
use super::{
    Damage, END_MARK_BYTES, HEADER_BYTES, NewRecord, Record, SegmentError, SegmentMeta, SegmentWriter, read_record,
    search,
};
use crate::tree;

/// An iterator over a segment's records. [`SegmentScan::end`] tells the result afterwards.
#[derive(Debug, Clone)]
pub struct SegmentScan<'a> {
    bytes: &'a [u8],
    state: State,
    end: Option<ScanEnd>,
}

/// Result of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanEnd {
    /// All bytes are valid records and end marks. There is no footer.
    Open,
    /// All bytes are valid, including the footer.
    Closed,
    /// The bytes from `offset` onwards are invalid.
    Damaged {
        /// End of the valid part.
        offset: u64,
        /// Index of the first leaf that is missing.
        leaf_index: u64,
        /// Defect of the bytes.
        damage: Damage,
    },
}

impl<'a> SegmentScan<'a> {
    /// Scans a segment's bytes.
    pub fn new(bytes: &'a [u8]) -> Result<Self, SegmentError> {
        Ok(Self { bytes, state: State::new(SegmentMeta::decode(bytes)?), end: None })
    }

    /// Cluster, log and first leaf of the segment.
    pub fn meta(&self) -> &SegmentMeta {
        &self.state.meta
    }

    /// Result of the scan; `None` before its end.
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

    /// Number of valid bytes so far, from the start.
    pub fn valid_bytes(&self) -> u64 {
        match self.end {
            Some(ScanEnd::Closed) => self.bytes.len() as u64,
            _ => self.state.bytes,
        }
    }

    /// True if the scan ended at invalid bytes that an intact record follows. A write that was cut
    /// short leaves none, so either storage changed these bytes or it lost sectors out of order.
    pub fn is_damaged_inside(&self) -> bool {
        let Some(ScanEnd::Damaged { damage, .. }) = self.end else { return false };
        let rest = self.rest();
        !matches!(damage, Damage::Index | Damage::Footer) && (1..rest.len()).any(|at| read_record(&rest[at..]).is_ok())
    }

    /// Builds the search index of the leaves so far. It can replace a damaged one.
    pub fn search_index(&self) -> Vec<u8> {
        search::encode(&self.state.rows, self.state.meta.first_index, &self.state.frames)
    }

    /// Body roots of the complete tiles so far.
    pub fn body_roots(&self) -> &[tree::Hash] {
        self.state.bodies.roots()
    }

    /// Index of the leaf after the last valid one.
    pub fn next_index(&self) -> u64 {
        self.state.next_index()
    }

    /// Reads to the end and returns a writer that continues at [`SegmentScan::valid_bytes`]. The
    /// caller must truncate the file there first. `None` for a closed segment.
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

    /// Reads the end mark if one is due. False if the scan ended there.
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
