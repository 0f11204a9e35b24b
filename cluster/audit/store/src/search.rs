//! Finds audit entries that match a filter: in the unsealed tail, the open segment and closed
//! segments.
//!
//! Indexes name candidates, and whole segments are skipped if their index head rules them out.
//! Every result is checked on its decoded leaf. A damaged index is rebuilt from its leaves, which
//! is slower but gives the same results. Each search is bounded in frames, segments and bytes. It
//! returns its position, and the next search continues there.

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
use crate::search::cache::Loaded;
use crate::text::file::TextIndexes;
use crate::text::words::TextQuery;

pub mod cache;
mod candidates;
mod rebuild;
mod tenants;

use candidates::{Files, check_candidates};

/// Number of damaged indexes that were rebuilt.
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
    /// Condition for entries.
    pub filter: Filter,
    /// Direction of the search.
    pub order: Order,
    /// Start of the search. Ascending: the first leaf to check. Descending: the index after it.
    /// `None` starts at the respective end of the log.
    pub from: Option<u64>,
    /// Maximum number of entries, at least one.
    pub limit: usize,
    /// Maximum bytes of leaves and bodies. A single entry may be larger.
    pub bytes_max: usize,
}

/// A matching entry.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Hit {
    /// Index in the log.
    pub leaf_index: u64,
    /// Log time of the entry.
    pub at_ns: u64,
    /// Canonical bytes of the leaf.
    pub leaf: Vec<u8>,
    /// Stored body.
    pub body: Vec<u8>,
}

/// Result of a search. Nodes send it to each other, so its fields are frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SearchResult {
    /// Matching entries in the requested order.
    pub hits: Vec<Hit>,
    /// Position to continue from: the next [`Search::from`].
    pub reached: u64,
    /// Log time at `reached`. In the requested order, all entries not checked yet come at or after
    /// it.
    pub reached_ns: u64,
    /// True if the search reached the end of the log.
    pub is_end: bool,
}

/// Data about a closed segment's index that is kept in memory.
pub(super) struct IndexSummary {
    location: IndexLocation,
    /// Head of the index. Empty if it is unreadable.
    head: OnceLock<SearchHead>,
    /// Tenants in the segment. Loaded on first use.
    tenants: OnceLock<Option<Arc<[u64]>>>,
}

impl IndexSummary {
    /// Reads the head of an index from its bytes.
    pub(super) fn of(location: IndexLocation, bytes: &[u8]) -> Self {
        let head = SearchHead::decode(bytes).map(OnceLock::from).unwrap_or_default();
        Self { location, head, tenants: OnceLock::new() }
    }

    /// Latest log time of the segment's leaves, if the head is readable.
    pub(super) fn last_ns(&self) -> Option<u64> {
        self.head.get().map(|head| head.zone.last_ns)
    }

    /// Length of the head, if it is readable.
    pub(super) fn head_bytes(&self) -> Option<usize> {
        self.head.get().map(|head| head.span(IndexSection::Zones).offset as usize)
    }

    /// Reads the head of an index from a file.
    pub(super) async fn read(disk: &dyn Disk, path: &str, location: IndexLocation) -> io::Result<Self> {
        let bytes = (location.length as usize).min(HEAD_BYTES_MAX);
        let head = disk.open(path, false).await?.read_at(location.offset, bytes).await?;
        Ok(Self::of(location, &head))
    }
}

/// Location of the next leaf to check.
enum LeafSource {
    /// In the tail. Contains the matches there.
    Tail(u64, Vec<Hit>),
    /// In the open segment. Contains the possible matches, ascending.
    Open(String, SegmentIndex, Vec<u64>, u64),
    /// In a closed segment.
    Closed(Arc<Closed>),
    /// Not stored here yet; the leaves are being fetched.
    Missing,
}

/// Text search that narrows the candidates before any body is read.
#[derive(Clone, Copy)]
pub struct TextFilter<'a> {
    /// The node's text indexes.
    pub texts: &'a TextIndexes,
    /// Tenant of the bodies.
    pub tenant: KeyedId,
    /// Words to search for.
    pub query: &'a TextQuery,
    /// Clock, and the monotonic time after which no further index is used.
    pub until: (&'a dyn Clock, Duration),
}

/// A search in progress.
struct Walk<'a> {
    search: &'a Search,
    text_filter: Option<TextFilter<'a>>,
    /// Bytes of the text indexes used so far.
    text_bytes: usize,
    /// True after enough text indexes were used, or an offloaded segment. The search then ends after
    /// the current segment.
    has_asked: bool,
    found: SearchResult,
    size: u64,
    frames: usize,
    segments: usize,
    bytes: usize,
}

impl AuditStore {
    /// Searches this replica's log.
    ///
    /// # Errors
    /// Fails if a segment is damaged or unreadable, or if leaves are still being fetched. Another
    /// replica may have them.
    pub async fn search(&self, cache: &IndexCache, search: &Search) -> io::Result<SearchResult> {
        self.search_with(cache, search, None).await
    }

    /// Searches like [`AuditStore::search`], but skips entries that lack the words according to a
    /// text index. The remaining entries have the words or may have them.
    ///
    /// # Errors
    /// Fails like [`AuditStore::search`].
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

    /// Searches a closed segment. Does nothing if it was moved meanwhile, and must be looked up again.
    async fn search_closed(&self, cache: &IndexCache, walk: &mut Walk<'_>, segment: Arc<Closed>) -> io::Result<()> {
        let name = segment.file_name();
        let filter = walk.search.filter;
        let end = if walk.is_ascending() { segment.next } else { segment.first() };
        let (segment, fetched) = match &segment.offloaded {
            Some(summary) if !summary.head.admits(&filter) => {
                walk.pass(end, Some(summary.head.zone));
                return Ok(());
            }
            Some(_) => self.fetch_offloaded(&segment).await.map(|fetched| (fetched.segment, Some(fetched.file)))?,
            None => (segment, None),
        };
        walk.has_asked |= fetched.is_some();
        // A segment whose footer is lost must be searched on another replica.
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
            // The segment writer may have emptied the tail meanwhile.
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

    /// Possible matches in a closed segment that are not checked yet, ascending, and the zones of
    /// its frames.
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

    /// Keeps the places that may have the words. Keeps all of them if no index can tell.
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
            // An index that was replaced meanwhile may cover other tenants.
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
                sometimes!(true, "a search asked a text index");
                positions.retain(|position| found.contains((position - segment.first()) as u32));
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(partition = %self.log.group, first = segment.first(), %error, "a text index is passed over");
            }
        }
        positions
    }

    /// Loads parts of a segment's index from the cache or from its file.
    async fn load(
        &self,
        cache: &IndexCache,
        segment: &Closed,
        searchable: &IndexSummary,
        parts: Vec<IndexSection>,
        file: &dyn File,
    ) -> io::Result<Vec<Loaded>> {
        let key = |part: IndexSection| (self.log, segment.first(), segment.generation, part);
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

    /// Rebuilds a damaged index in memory from the segment's leaves. The scrubber repairs the file.
    async fn rebuild_index(
        &self,
        cache: &IndexCache,
        segment: &Closed,
        searchable: &IndexSummary,
        parts: &[IndexSection],
        file: &dyn File,
    ) -> io::Result<Vec<Loaded>> {
        let name = &segment.file_name();
        tracing::error!(name, partition = %self.log.group, "the search index of a segment is damaged and is made again");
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
            cache.put((self.log, segment.first(), segment.generation, *part), found.clone());
            loaded.push(found);
        }
        Ok(loaded)
    }
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "leaves are on their way here")
}

/// A checked leaf: index, log time, and the entry if it matches.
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

    /// Leaves not checked yet.
    fn left(&self) -> Range<u64> {
        if self.is_ascending() { self.found.reached..self.size } else { 0..self.found.reached }
    }

    /// Next leaf to check. Valid only while the search is not over.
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

    /// Adds checked leaves, given in ascending order, and their matches.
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

    /// Moves past a checked leaf.
    fn advance(&mut self, (index, at_ns, hit): CheckedLeaf) {
        self.found.reached = if self.is_ascending() { index + 1 } else { index };
        self.found.reached_ns = at_ns;
        if let Some(hit) = hit {
            self.bytes += hit.leaf.len() + hit.body.len();
            self.found.hits.push(hit);
        }
    }

    /// Adds matches from the tail in the requested order. The tail begins at `first`.
    fn take_tail(&mut self, first: u64, hits: Vec<Hit>) {
        for hit in hits {
            if self.is_full() {
                break;
            }
            self.advance((hit.leaf_index, hit.at_ns, Some(hit)));
        }
        self.pass(if self.is_ascending() { self.size } else { first }, None);
    }

    /// Skips to `reached`, unless the search has already ended. Log time never decreases within a
    /// log.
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
