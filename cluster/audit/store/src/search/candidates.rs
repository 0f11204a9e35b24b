//! Reads the candidate records of a search from one segment and checks each decoded leaf against
//! the filter.

use std::io;

use futures::future::join_all;

use nethical_audit::filter::Filter;
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::search::ZoneMap;
use nethical_audit::segment::{FrameSpan, SegmentIndex};
use nethical_env::File;

use super::{CheckedLeaf, Hit, Walk};
use crate::frames::{Frame, FrameLocation};
use crate::{SegmentLayout, damaged};

/// Maximum number of frames read concurrently. A hot frame is 64 KiB, and a warm frame is about
/// half that size.
const FRAMES_AT_ONCE: usize = 16;

/// An open segment file and its frame index.
pub(super) struct Files<'a> {
    pub(super) name: &'a str,
    pub(super) file: &'a dyn File,
    pub(super) index: &'a SegmentIndex,
    /// The layout of the segment, if the segment is closed.
    pub(super) at: Option<&'a SegmentLayout>,
}

impl Files<'_> {
    fn location(&self, span: FrameSpan) -> Option<FrameLocation> {
        self.at.map_or_else(|| Some(FrameLocation::hot(span)), |at| at.location(span))
    }
}

/// Reads the candidates frame by frame in the requested order and collects the matches. A frame is
/// skipped if its zone map (its range of times and risk scores) rules out a match.
pub(super) async fn check_candidates(
    walk: &mut Walk<'_>,
    files: &Files<'_>,
    positions: &[u64],
    zones: &[ZoneMap],
) -> io::Result<()> {
    let filter = &walk.search.filter;
    let mut frames = Frames { index: files.index, zones, filter, ascending: walk.is_ascending(), rest: positions };
    while !walk.is_over() {
        // Read several frames concurrently. When the data is not cached, this takes about as long
        // as reading one frame. Few of these reads are wasted, because every frame in the batch
        // contains a candidate.
        let at_once = FRAMES_AT_ONCE.min(walk.search.limit - walk.found.hits.len());
        let unplaced = || damaged(files.name, positions.first().copied().unwrap_or_default());
        let batch = frames.take(at_once).ok_or_else(unplaced)?;
        if batch.is_empty() {
            break;
        }
        let mut reads = Vec::with_capacity(batch.len());
        for (span, wanted) in &batch {
            let (Some(frame_span), Some(first), Some(last)) = (files.location(*span), wanted.first(), wanted.last())
            else {
                return Err(unplaced());
            };
            let leaves = *first..last + 1;
            reads.push(async move { frame_span.read(files.file, leaves).await });
        }
        for (read, (span, wanted)) in join_all(reads).await.into_iter().zip(batch) {
            if walk.is_over() {
                break;
            }
            let judged = judge(&walk.search.filter, &read?, wanted);
            let judged = judged.ok_or_else(|| damaged(files.name, span.first_index))?;
            walk.frames += 1;
            walk.take(judged);
        }
    }
    Ok(())
}

/// Yields the frames that contain candidates, in the requested order. It skips frames whose zone
/// map rules out a match.
struct Frames<'a> {
    index: &'a SegmentIndex,
    zones: &'a [ZoneMap],
    filter: &'a Filter,
    ascending: bool,
    rest: &'a [u64],
}

impl<'a> Frames<'a> {
    /// Returns up to `count` further frames, each with its candidates. Returns `None` if a
    /// candidate does not belong to any frame.
    fn take(&mut self, count: usize) -> Option<Vec<(FrameSpan, &'a [u64])>> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            let Some(pivot) = (if self.ascending { self.rest.first() } else { self.rest.last() }) else { break };
            let number = self.index.frame_number_of(*pivot)?;
            let start = |number: usize| self.index.frames().get(number).map_or(u64::MAX, |frame| frame.first_index);
            let from = self.rest.partition_point(|position| *position < start(number));
            let to = self.rest.partition_point(|position| *position < start(number + 1));
            let span = self.index.frame_of(*pivot)?;
            let wanted = &self.rest[from..to];
            self.rest = if self.ascending { &self.rest[to..] } else { &self.rest[..from] };
            if self.zones.get(number).is_none_or(|zone| zone.admits(self.filter)) {
                taken.push((span, wanted));
            }
        }
        Some(taken)
    }
}

/// Checks the `wanted` leaves of one frame against the filter. Returns `None` if any of them is
/// unreadable.
fn judge(filter: &Filter, frame: &Frame, wanted: &[u64]) -> Option<Vec<CheckedLeaf>> {
    let mut judged = Vec::with_capacity(wanted.len());
    for (leaf_index, bytes, body) in frame.picked(wanted) {
        let leaf = LeafV1::decode(bytes).ok()?;
        let at_ns = leaf.now_ns;
        let hit =
            filter.matches(&leaf).then(|| Hit { leaf_index, at_ns, leaf: bytes.to_vec(), body: body.into_owned() });
        judged.push((leaf_index, at_ns, hit));
    }
    (judged.len() == wanted.len()).then_some(judged)
}
