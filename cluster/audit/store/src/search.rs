//! Finds the audit records that match a filter. The search covers the closed segments, the open
//! segment, and the in-memory *tail* of records that are not yet written to a segment.
//!
//! Each segment's search index yields candidate records, and a segment is skipped entirely if its
//! index header rules out a match. The leaf of every candidate is then decoded and checked against
//! the filter. A corrupt index is rebuilt from the leaves, which is slower but gives the same
//! results.
//!
//! A search reads a limited number of frames, segments and bytes. It returns a cursor from which
//! the next search can continue.

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use roaring::RoaringBitmap;

use nethical_audit::filter::Filter;
use nethical_audit::segment::SegmentIndex;
use nethical_audit::segment::footer::IndexLocation;
use nethical_audit::segment::search::{
    self, DamagedIndex, Dimension, HEAD_BYTES_MAX, IndexSection, SearchHead, ZoneMap,
};
use nethical_env::{Clock, Disk, File};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{SEARCH_BYTES_MAX, SEARCH_FRAMES_MAX, SEARCH_SEGMENTS_MAX, SEARCH_TEXT_BYTES_MAX};
use nethical_protocol::sometimes;

use super::{AuditStore, Closed, IndexCache, damaged};
use crate::search::cache::{FileId, Loaded};
use crate::text::file::TextIndexes;
use crate::text::words::TextQuery;

pub mod cache;
mod candidates;
mod rebuild;
mod tenants;

use candidates::{Files, check_candidates};

/// Metric: number of corrupt search indexes that were rebuilt.
pub const INDEXES_REBUILT: &str = "nethical_audit_indexes_rebuilt_total";

/// Direction of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Newest entries first.
    Descending,
    /// Oldest entries first.
    Ascending,
}

/// Parameters of one search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Search {
    /// The condition that records must match.
    pub filter: Filter,
    /// Direction of the search.
    pub order: Order,
    /// Where the search starts. In ascending order, this is the index of the first leaf to check.
    /// In descending order, it is one past that index. `None` starts at the oldest or the newest
    /// leaf, respectively.
    pub from: Option<u64>,
    /// Maximum number of records to return. It must be at least one.
    pub limit: usize,
    /// Maximum combined size of the returned leaves and bodies, in bytes. The search stops once the
    /// limit is reached, so the last record may exceed it.
    pub bytes_max: usize,
}

/// A record that matches the filter.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Hit {
    /// Index of the leaf in the log.
    pub leaf_index: u64,
    /// Log time of the record, in nanoseconds.
    pub at_ns: u64,
    /// Canonical bytes of the leaf.
    pub leaf: Vec<u8>,
    /// The body as it is stored in the segment.
    pub body: Vec<u8>,
}

/// One page of search results. Nodes send this type to each other, so its fields must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SearchResult {
    /// Matching entries in the requested order.
    pub hits: Vec<Hit>,
    /// Cursor for the next page. Pass it as [`Search::from`] to continue the search.
    pub reached: u64,
    /// Log time at the cursor `reached`. In an ascending search, no unchecked record is older than
    /// this time. In a descending search, no unchecked record is newer.
    pub reached_ns: u64,
    /// `true` if the search reached the end of the log.
    pub is_end: bool,
}

/// The in-memory summary of a closed segment's search index.
pub(super) struct IndexSummary {
    location: IndexLocation,
    /// Identifies this file's sections in the node's [`IndexCache`].
    file_id: FileId,
    /// The index header. It is unset if the header is unreadable.
    head: OnceLock<SearchHead>,
    /// The tenants that have records in the segment. The list is loaded on first use.
    tenants: OnceLock<Option<Arc<[u64]>>>,
}

impl IndexSummary {
    /// Creates a summary by decoding the index header from `bytes`.
    pub(super) fn of(location: IndexLocation, bytes: &[u8]) -> Self {
        let head = SearchHead::decode(bytes).map(OnceLock::from).unwrap_or_default();
        Self { location, file_id: FileId::unique(), head, tenants: OnceLock::new() }
    }

    /// Returns the log time of the segment's newest leaf, if the index header is readable.
    pub(super) fn last_ns(&self) -> Option<u64> {
        self.head.get().map(|head| head.zone.last_ns)
    }

    /// Returns the length of the index header in bytes, if the header is readable.
    pub(super) fn head_bytes(&self) -> Option<usize> {
        self.head.get().map(|head| head.span(IndexSection::Zones).offset as usize)
    }

    /// Creates a summary by reading the index header from a segment file.
    pub(super) async fn read(disk: &dyn Disk, path: &str, location: IndexLocation) -> io::Result<Self> {
        let bytes = (location.length as usize).min(HEAD_BYTES_MAX);
        let head = disk.open(path, false).await?.read_at(location.offset, bytes).await?;
        Ok(Self::of(location, &head))
    }
}

/// Identifies where the next leaf to check is stored.
enum LeafSource {
    /// The leaf is in the in-memory tail. The variant contains the matching records from the tail.
    Tail(u64, Vec<Hit>),
    /// The leaf is in the open segment. The variant contains the candidate leaf indexes, in
    /// ascending order.
    Open(String, SegmentIndex, Vec<u64>, u64),
    /// The leaf is in a closed segment.
    Closed(Arc<Closed>),
    /// The leaf is still being fetched from other replicas.
    Missing,
}

/// A full-text query that narrows down the candidates before any body is read.
#[derive(Clone, Copy)]
pub struct TextFilter<'a> {
    /// The node's text indexes.
    pub texts: &'a TextIndexes,
    /// The tenant whose bodies are searched.
    pub tenant: KeyedId,
    /// Words to search for.
    pub query: &'a TextQuery,
    /// The deadline for loading text indexes, given as a clock and a monotonic time on that clock.
    /// No further text index is loaded after the deadline.
    pub until: (&'a dyn Clock, Duration),
}

/// The state of a search in progress.
struct Walk<'a> {
    search: &'a Search,
    text_filter: Option<TextFilter<'a>>,
    /// Combined size in bytes of the text indexes used so far.
    text_bytes: usize,
    /// If set, the search stops after the current segment. It is set when the search exhausts its
    /// size or time budget for text indexes, or reaches an offloaded segment that must be
    /// downloaded.
    has_asked: bool,
    found: SearchResult,
    size: u64,
    frames: usize,
    segments: usize,
    bytes: usize,
}

impl AuditStore {
    /// Searches this replica's log, except for lost segments ([`AuditStore::accept_loss`]).
    ///
    /// # Errors
    /// Fails if a segment is corrupt or unreadable, or if leaves are still being fetched. The same
    /// search may succeed on another replica.
    pub async fn search(&self, cache: &IndexCache, search: &Search) -> io::Result<SearchResult> {
        self.search_with(cache, search, None).await
    }

    /// Works like [`AuditStore::search`], but skips the records that a text index rules out. The
    /// returned records are only candidates, so the caller must still check that their bodies match
    /// the text query.
    ///
    /// # Errors
    /// Fails in the same cases as [`AuditStore::search`].
    pub async fn search_with(
        &self,
        cache: &IndexCache,
        search: &Search,
        text_search: Option<TextFilter<'_>>,
    ) -> io::Result<SearchResult> {
        let size = self.trail.end();
        if search.order == Order::Descending && search.from.is_some_and(|from| from > size) {
            return Err(late());
        }
        let mut walk = Walk { text_filter: text_search, ..Walk::begin(search, size) };
        while !walk.is_over() && !walk.has_asked {
            if let Some(lost) = self.lost_with(walk.next_index()) {
                let end = if walk.is_ascending() { lost.end } else { lost.start };
                walk.pass(end, None);
                continue;
            }
            match self.stretch(&walk) {
                LeafSource::Tail(first, hits) => walk.take_tail(first, hits),
                LeafSource::Open(name, index, positions, first) => {
                    if !positions.is_empty() {
                        let file = self.disk.open(&self.path(&name), false).await?;
                        let files = Files { name: &name, file: &*file, index: &index, at: None };
                        check_candidates(&mut walk, &files, &positions, &[]).await?;
                    }
                    walk.pass(first, None);
                }
                LeafSource::Closed(segment) => self.search_closed(cache, &mut walk, segment).await?,
                LeafSource::Missing => return Err(late()),
            }
        }
        Ok(walk.found)
    }

    /// Searches a closed segment. If the segment's file was replaced concurrently, this does
    /// nothing and the caller must look up the segment again.
    async fn search_closed(&self, cache: &IndexCache, walk: &mut Walk<'_>, segment: Arc<Closed>) -> io::Result<()> {
        let name = segment.file_name();
        let filter = walk.search.filter;
        let end = if walk.is_ascending() { segment.next } else { segment.first() };
        if let Some(summary) = &segment.offloaded
            && (!summary.head.admits(&filter) || self.lacks_words(walk, &segment).await)
        {
            walk.pass(end, Some(summary.head.zone));
            return Ok(());
        }
        let (segment, fetched) = match &segment.offloaded {
            // This segment must be downloaded, which may fail or time out. End the page here, so
            // that the caller gets the hits found so far. The next page starts at this segment.
            Some(_) if !walk.found.hits.is_empty() => {
                walk.has_asked = true;
                return Ok(());
            }
            Some(_) => self.fetch_offloaded(&segment).await.map(|fetched| (fetched.segment, Some(fetched.file)))?,
            None => (segment, None),
        };
        walk.has_asked |= fetched.is_some();
        // Without its footer, the segment cannot be searched locally. Return an error, so that the
        // search can be retried on another replica.
        let at = segment.layout.clone().ok_or_else(|| damaged(&name, segment.first()))?;
        if at.search.head.get().is_none_or(|head| head.admits(&filter)) {
            let file = if fetched.is_some() { fetched } else { self.open_closed(&segment).await? };
            let Some(file) = file else { return Ok(()) };
            let (positions, zones) = self.candidates(cache, walk, &segment, &at.search, &*file).await?;
            let positions = self.with_words(walk, &segment, positions).await;
            let files = Files { name: &name, file: &*file, index: &at.index, at: Some(&at) };
            check_candidates(walk, &files, &positions, &zones).await?;
        }
        walk.pass(end, at.search.head.get().map(|head| head.zone));
        Ok(())
    }

    fn stretch(&self, walk: &Walk<'_>) -> LeafSource {
        let index = walk.next_index();
        let filter = &walk.search.filter;
        if index >= self.trail.first() {
            let limit = walk.search.limit - walk.found.hits.len();
            let (first, records) =
                self.trail.matching(walk.left(), walk.is_ascending(), limit, |leaf| filter.matches(leaf));
            // The segment writer may have removed this leaf from the tail since the check above.
            if index >= first {
                let hit = |record: &Arc<crate::tail::Record>| Hit {
                    leaf_index: record.index,
                    at_ns: record.leaf.as_ref().map_or(0, |leaf| leaf.now_ns),
                    leaf: record.bytes.to_vec(),
                    body: record.body.to_vec(),
                };
                return LeafSource::Tail(first, records.iter().map(hit).collect());
            }
        }
        let inner = self.inner.lock();
        if let Some(writer) = inner.writer_of(index) {
            let first = writer.meta().first_index;
            let written = self.sealed.borrow().written;
            if index >= written {
                return LeafSource::Missing;
            }
            let Range { start, end } = walk.left();
            let stretch = start.max(first)..end.min(written);
            let positions = (stretch.start - first) as usize..(stretch.end - first) as usize;
            let found = writer.rows().find(filter, positions).into_iter().map(|position| first + u64::from(position));
            let end = if walk.is_ascending() { written } else { first };
            return LeafSource::Open(writer.meta().file_name(), writer.index(), found.collect(), end);
        }
        inner.closed_with(index).map_or(LeafSource::Missing, |segment| LeafSource::Closed(segment.clone()))
    }

    /// Looks up the search filter in a closed segment's index, skipping the leaves that have
    /// already been checked. Returns the candidate leaf indexes in ascending order, and the range
    /// of times and risk scores in each frame.
    async fn candidates(
        &self,
        cache: &IndexCache,
        walk: &mut Walk<'_>,
        segment: &Closed,
        searchable: &IndexSummary,
        file: &dyn File,
    ) -> io::Result<(Vec<u64>, Arc<Vec<ZoneMap>>)> {
        let filter = &walk.search.filter;
        walk.segments += 1;
        let wanted = search::wanted(filter);
        let parts = wanted.iter().map(|(dimension, _)| IndexSection::Postings(*dimension)).chain([IndexSection::Zones]);
        let loaded = self.load(cache, segment, searchable, parts.collect(), file).await?;
        let leaves = (segment.next - segment.first()) as u32;
        let left = walk.left();
        let mut positions = RoaringBitmap::new();
        positions.insert_range(left.start.max(segment.first()).saturating_sub(segment.first()) as u32..leaves);
        positions.remove_range((left.end.min(segment.next) - segment.first()) as u32..);
        let mut zones = Arc::default();
        for (number, part) in loaded.into_iter().enumerate() {
            match part {
                Loaded::Postings(postings) => {
                    positions &= search::positions_of(&postings, &wanted[number].1)
                        .map_err(|_| damaged(&segment.file_name(), segment.first()))?;
                }
                Loaded::Zones(found) => zones = found,
            }
        }
        Ok((positions.iter().map(|position| segment.first() + u64::from(position)).collect(), zones))
    }

    /// Returns `true` if the segment's text index shows that none of the remaining leaves can match
    /// the text query.
    async fn lacks_words(&self, walk: &mut Walk<'_>, segment: &Closed) -> bool {
        if walk.text_filter.is_none() {
            return false;
        }
        let left = walk.left();
        let unchecked = left.start.max(segment.first())..left.end.min(segment.next);
        self.with_words(walk, segment, unchecked.collect()).await.is_empty()
    }

    /// Filters `positions` down to the records that may match the text query. Returns all positions
    /// if no text index can answer the query.
    async fn with_words(&self, walk: &mut Walk<'_>, segment: &Closed, mut positions: Vec<u64>) -> Vec<u64> {
        let Some(text_filter) = walk.text_filter.filter(|_| !positions.is_empty()) else { return positions };
        let key = (self.log, segment.first());
        let covers = text_filter.texts.covers(key);
        let fits = covers
            .as_ref()
            .is_some_and(|covers| covers.next == segment.next && covers.tenants.contains(&text_filter.tenant));
        if !fits {
            return positions;
        }
        let found = match text_filter.texts.load(key).await {
            // If the text index was replaced during the load, it may now cover different tenants.
            // Use it only if its coverage is unchanged.
            Ok(Some(index)) if text_filter.texts.covers(key) == covers => {
                let (clock, until) = text_filter.until;
                walk.text_bytes += index.bytes().len();
                walk.has_asked |= walk.text_bytes >= SEARCH_TEXT_BYTES_MAX || clock.now() >= until;
                index.find(text_filter.query).map_err(io::Error::other)
            }
            other => other.map(|_| None),
        };
        match found {
            Ok(Some(found)) => {
                sometimes!(true, "a search used a text index");
                positions.retain(|position| found.contains((position - segment.first()) as u32));
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(
                    partition = %self.log.group,
                    first = segment.first(),
                    %error,
                    "ignoring an unusable full-text index of audit records"
                );
            }
        }
        positions
    }

    /// Loads sections of a segment's search index from the cache or from the segment file.
    async fn load(
        &self,
        cache: &IndexCache,
        segment: &Closed,
        searchable: &IndexSummary,
        parts: Vec<IndexSection>,
        file: &dyn File,
    ) -> io::Result<Vec<Loaded>> {
        let key = |part: IndexSection| (searchable.file_id, part);
        let mut loaded = Vec::with_capacity(parts.len());
        for part in &parts {
            let found = match cache.get(key(*part)) {
                Some(found) => Ok(found),
                None => read_part(file, searchable, *part).await?,
            };
            let Ok(found) = found else { return self.rebuild_index(cache, segment, searchable, &parts, file).await };
            cache.put(key(*part), found.clone());
            loaded.push(found);
        }
        Ok(loaded)
    }

    /// Rebuilds a corrupt search index in memory from the segment's leaves. The file itself is
    /// repaired later by the scrubber.
    async fn rebuild_index(
        &self,
        cache: &IndexCache,
        segment: &Closed,
        searchable: &IndexSummary,
        parts: &[IndexSection],
        file: &dyn File,
    ) -> io::Result<Vec<Loaded>> {
        let name = &segment.file_name();
        tracing::error!(
            name,
            partition = %self.log.group,
            "an audit segment's search index is corrupt; rebuilding it in memory"
        );
        metrics::counter!(INDEXES_REBUILT).increment(1);
        let bytes = file.read_at(0, file.len().await? as usize).await?;
        let index = if segment.warm.is_some() { rebuild::warm_index(&bytes) } else { rebuild::hot_index(&bytes) };
        let lost = || damaged(name, segment.first());
        let index = index.ok_or_else(lost)?;
        let head = SearchHead::decode(&index).map_err(|_| lost())?;
        let _ = searchable.head.set(head.clone());
        let mut loaded = Vec::with_capacity(parts.len());
        for part in parts {
            let span = head.span(*part);
            let bytes = index.get(span.offset as usize..).and_then(|rest| rest.get(..span.length as usize));
            let found = decode_part(&head, *part, bytes.ok_or_else(lost)?.to_vec()).map_err(|_| lost())?;
            cache.put((searchable.file_id, *part), found.clone());
            loaded.push(found);
        }
        Ok(loaded)
    }
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "this replica has not yet received the requested audit records")
}

/// A checked leaf as a tuple of its index, its log time and, if it matches the filter, the record.
type CheckedLeaf = (u64, u64, Option<Hit>);

impl<'a> Walk<'a> {
    fn begin(search: &'a Search, size: u64) -> Self {
        let (reached, reached_ns) = match search.order {
            Order::Ascending => (search.from.unwrap_or(0), 0),
            Order::Descending => (search.from.unwrap_or(size).min(size), u64::MAX),
        };
        let found = SearchResult { reached, reached_ns, ..SearchResult::default() };
        let mut walk = Self {
            search,
            text_filter: None,
            text_bytes: 0,
            has_asked: false,
            found,
            size,
            frames: 0,
            segments: 0,
            bytes: 0,
        };
        walk.note_end();
        walk
    }

    fn is_ascending(&self) -> bool {
        self.search.order == Order::Ascending
    }

    /// Returns the range of leaves that have not been checked yet.
    fn left(&self) -> Range<u64> {
        if self.is_ascending() { self.found.reached..self.size } else { 0..self.found.reached }
    }

    /// Returns the index of the next leaf to check. The result is meaningless once the search has
    /// finished.
    fn next_index(&self) -> u64 {
        if self.is_ascending() { self.found.reached } else { self.found.reached.saturating_sub(1) }
    }

    fn note_end(&mut self) {
        self.found.is_end = self.left().is_empty();
    }

    fn is_over(&self) -> bool {
        let spent = self.frames >= SEARCH_FRAMES_MAX || self.segments >= SEARCH_SEGMENTS_MAX;
        self.found.is_end || self.is_full() || spent
    }

    fn is_full(&self) -> bool {
        self.found.hits.len() >= self.search.limit || self.bytes >= self.search.bytes_max.min(SEARCH_BYTES_MAX)
    }

    /// Advances past the checked leaves and collects their matches. `looked_at` must be in
    /// ascending order.
    fn take(&mut self, mut looked_at: Vec<CheckedLeaf>) {
        if !self.is_ascending() {
            looked_at.reverse();
        }
        for judged in looked_at {
            if self.is_full() {
                return;
            }
            self.advance(judged);
        }
        self.note_end();
    }

    /// Advances the cursor past a checked leaf, and collects the record if it matches.
    fn advance(&mut self, (index, at_ns, hit): CheckedLeaf) {
        self.found.reached = if self.is_ascending() { index + 1 } else { index };
        self.found.reached_ns = at_ns;
        if let Some(hit) = hit {
            self.bytes += hit.leaf.len() + hit.body.len();
            self.found.hits.push(hit);
        }
    }

    /// Collects matches from the in-memory tail, which starts at leaf `first`. `hits` must be in
    /// the requested order.
    fn take_tail(&mut self, first: u64, hits: Vec<Hit>) {
        for hit in hits {
            if self.is_full() {
                break;
            }
            self.advance((hit.leaf_index, hit.at_ns, Some(hit)));
        }
        self.pass(if self.is_ascending() { self.size } else { first }, None);
    }

    /// Advances the cursor to `reached`, unless the search has already finished. `zone` contains
    /// the time range of the leaves that the cursor passes. The cursor's new timestamp is the end
    /// of that range in an ascending search, and its start in a descending search.
    fn pass(&mut self, reached: u64, zone: Option<ZoneMap>) {
        if !self.is_over() {
            self.found.reached = reached;
            let at_ns = zone.map(|zone| if self.is_ascending() { zone.last_ns } else { zone.first_ns });
            self.found.reached_ns = at_ns.unwrap_or(self.found.reached_ns);
        }
        self.note_end();
    }
}

async fn read_part(
    file: &dyn File,
    searchable: &IndexSummary,
    part: IndexSection,
) -> io::Result<Result<Loaded, DamagedIndex>> {
    let Some(head) = searchable.head.get() else { return Ok(Err(DamagedIndex)) };
    let span = head.span(part);
    let at = searchable.location.offset.saturating_add(span.offset);
    let bytes = file.read_at(at, span.length as usize).await?;
    Ok(decode_part(head, part, bytes.into()))
}

fn decode_part(head: &SearchHead, part: IndexSection, bytes: Vec<u8>) -> Result<Loaded, DamagedIndex> {
    let span = head.span(part);
    Ok(match part {
        IndexSection::Zones => Loaded::Zones(Arc::new(span.zones(&bytes)?)),
        IndexSection::Postings(_) => Loaded::Postings(Arc::new(span.postings(bytes)?)),
    })
}

#[cfg(test)]
#[path = "search/tests.rs"]
mod tests;
