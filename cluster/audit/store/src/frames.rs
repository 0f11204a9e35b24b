//! Locates and reads frames in segment files. Hot frames are read whole; of warm ones, only the
//! leaves and the requested bodies. Unreadable records are left out; the caller decides what that
//! means.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use nethical_audit::segment::warm::{WarmFrame, WarmLeaves, WarmSpan};
use nethical_audit::segment::{END_MARK_BYTES, FrameSpan, HEADER_BYTES, RECORD_HEAD_BYTES};
use nethical_audit::tree::Hash;
use nethical_env::File;

use super::SegmentLayout;

/// Maximum size of a warm frame that is read at once. Of a larger one, first the leaves and then
/// the wanted bodies are read.
pub(super) const WHOLE_BYTES_MAX: u64 = 64 * 1024;

/// Position of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameLocation {
    span: FrameSpan,
    /// Span and dictionary, if the segment is warm.
    warm: Option<(WarmSpan, Hash)>,
}

/// Index, leaf and stored body.
pub(super) type Stored<'a> = (u64, &'a [u8], Cow<'a, [u8]>);

/// A frame, or the requested part of it.
pub(super) enum Frame {
    Hot(FrameSpan, Bytes),
    Warm(WarmFrame<Bytes>),
}

impl SegmentLayout {
    /// Bytes of leaves and bodies in a hot segment with this number of leaves.
    pub(super) fn hot_raw_bytes(&self, leaves: u64) -> u64 {
        let marks = (END_MARK_BYTES * self.index.frames().len()) as u64;
        let around = HEADER_BYTES as u64 + marks + leaves * RECORD_HEAD_BYTES as u64;
        self.index.frames_end().saturating_sub(around)
    }

    /// Frame that contains a leaf.
    pub(super) fn frame_of(&self, leaf_index: u64) -> Option<FrameLocation> {
        self.location(self.index.frame_of(leaf_index)?)
    }

    /// Position of a frame from this segment's index.
    pub(super) fn location(&self, span: FrameSpan) -> Option<FrameLocation> {
        let Some(warm) = &self.warm else { return Some(FrameLocation::hot(span)) };
        let frames = &warm.footer.frames;
        let at = frames.binary_search_by_key(&span.first_index, |frame| frame.first_index).ok()?;
        Some(FrameLocation { span, warm: Some((frames[at], warm.dictionary)) })
    }

    /// Frames that contain any of these leaves, in order.
    pub(super) fn frames_over(&self, leaves: Range<u64>) -> impl Iterator<Item = FrameLocation> + use<'_> {
        let spans =
            self.index.spans().filter(move |(span, next)| span.first_index < leaves.end && *next > leaves.start);
        spans.filter_map(|(span, _)| self.location(span))
    }
}

impl FrameLocation {
    /// Position in a hot segment, open or closed.
    pub(super) fn hot(span: FrameSpan) -> Self {
        Self { span, warm: None }
    }

    /// Index of the first leaf in the frame.
    pub(super) fn first_index(&self) -> u64 {
        self.span.first_index
    }

    /// Reads the frame with at least the bodies of these leaves.
    pub(super) async fn read(&self, file: &dyn File, leaves: Range<u64>) -> io::Result<Frame> {
        let whole = || file.read_at(self.span.offset, self.bytes());
        let Some((packed, _)) = self.warm else { return Ok(Frame::Hot(self.span, whole().await?)) };
        if self.span.length <= WHOLE_BYTES_MAX {
            let bytes = whole().await?;
            let rests = bytes.slice((packed.packed_bytes as usize).min(bytes.len())..);
            return Ok(Frame::Warm(WarmFrame { leaves: self.unpack(&bytes)?, from: 0, rests }));
        }
        let at = packed.offset + u64::from(packed.packed_bytes);
        let leaves_read = self.leaves(file).await?;
        let Range { start, end } = leaves_read.rests(leaves);
        let rests = match end > start {
            true => file.read_at(at.saturating_add(start), (end - start) as usize).await?,
            false => Bytes::new(),
        };
        Ok(Frame::Warm(WarmFrame { leaves: leaves_read, from: start, rests }))
    }

    /// Reads only the leaves of a warm frame and the heads of their bodies.
    pub(super) async fn leaves(&self, file: &dyn File) -> io::Result<WarmLeaves> {
        let packed_bytes = self.warm.map_or(0, |(span, _)| span.packed_bytes);
        self.unpack(&file.read_at(self.span.offset, packed_bytes as usize).await?)
    }

    /// Unpacks the leaves from the start of a warm frame.
    fn unpack(&self, frame: &[u8]) -> io::Result<WarmLeaves> {
        let (span, dictionary) = self.warm.ok_or_else(|| io::Error::other("the segment is not warm"))?;
        let packed = frame.get(..span.packed_bytes as usize).unwrap_or(frame);
        let read = WarmLeaves::unpack(packed, &span, &dictionary);
        read.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Size of the whole frame in the file.
    pub(super) fn bytes(&self) -> usize {
        self.span.length as usize
    }
}

impl Frame {
    /// Records of the given leaves, ascending. Ends at the first one that cannot be read or was not
    /// read.
    pub(super) fn picked<'a>(&'a self, leaves: &'a [u64]) -> Box<dyn Iterator<Item = Stored<'a>> + Send + 'a> {
        match self {
            Self::Hot(..) => {
                let last = leaves.last().copied().unwrap_or_default();
                let records = self.records(leaves.first().copied().unwrap_or_default());
                let near = records.take_while(move |(index, ..)| *index <= last);
                Box::new(near.filter(|(index, ..)| leaves.binary_search(index).is_ok()))
            }
            // Each record is found directly, without reading its neighbours' bodies.
            Self::Warm(frame) => Box::new(leaves.iter().map_while(|index| stored_in(frame, *index))),
        }
    }

    /// Records from a leaf on, as index, leaf and stored body. Ends with the frame, or at the first
    /// record that cannot be read or was not read.
    pub(super) fn records(&self, from: u64) -> Box<dyn Iterator<Item = Stored<'_>> + Send + '_> {
        match self {
            Self::Hot(span, bytes) => {
                let records = span.records(bytes, from);
                Box::new(records.map(|record| (record.leaf_index, record.leaf, Cow::Borrowed(record.body))))
            }
            Self::Warm(frame) => Box::new((from..frame.leaves.next_index()).map_while(|index| stored_in(frame, index))),
        }
    }
}

fn stored_in(frame: &WarmFrame<Bytes>, index: u64) -> Option<Stored<'_>> {
    let (leaf, body) = frame.record(index)?;
    Some((index, leaf, Cow::Owned(body)))
}
