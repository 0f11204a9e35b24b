//! An LRU cache of search index sections. All Raft groups on a node share one cache and one size
//! limit in bytes.
//!
//! Every cached section is also stored on disk, so eviction loses no data.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use nethical_audit::segment::search::{IndexSection, Postings, ZoneMap};
use nethical_protocol::ids::LogId;

/// Cache key of an index section. It consists of the log id, the segment's first leaf index, the
/// generation (rewrite count) of the segment file, and the section.
pub(super) type PartKey = (LogId, u64, u64, IndexSection);

/// An index section that has been decoded and validated.
#[derive(Debug, Clone)]
pub(super) enum Loaded {
    /// The zone map of each frame, which stores the frame's range of log times and risk scores.
    Zones(Arc<Vec<ZoneMap>>),
    /// The posting lists of one dimension, such as tenant or agent.
    Postings(Arc<Postings>),
}

/// Approximate memory overhead of a cache entry in bytes, excluding the section itself.
const ENTRY_BYTES: usize = 160;

/// An LRU cache of search index sections.
pub struct IndexCache {
    bytes_max: usize,
    inner: Mutex<Entries>,
}

struct Entries {
    /// The cached sections. Their combined size is limited, but their number is not.
    parts: LruCache<PartKey, Loaded>,
    bytes: usize,
}

impl Loaded {
    fn bytes(&self) -> usize {
        let own = match self {
            Self::Zones(zones) => size_of::<ZoneMap>() * zones.len(),
            Self::Postings(postings) => postings.bytes(),
        };
        own + ENTRY_BYTES
    }
}

impl IndexCache {
    /// Creates an empty cache that stores at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, inner: Mutex::new(Entries { parts: LruCache::unbounded(), bytes: 0 }) }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.inner.lock().bytes
    }

    pub(super) fn get(&self, key: PartKey) -> Option<Loaded> {
        self.inner.lock().parts.get(&key).cloned()
    }

    pub(super) fn put(&self, key: PartKey, loaded: Loaded) {
        if loaded.bytes() > self.bytes_max {
            return;
        }
        let mut entries = self.inner.lock();
        entries.bytes += loaded.bytes();
        if let Some(replaced) = entries.parts.put(key, loaded) {
            entries.bytes -= replaced.bytes();
        }
        while entries.bytes > self.bytes_max
            && let Some((_, evicted)) = entries.parts.pop_lru()
        {
            entries.bytes -= evicted.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::GroupId;

    use super::*;

    fn key(first: u64) -> PartKey {
        (LogId { group: GroupId(2), era: 1 }, first, 0, IndexSection::Zones)
    }

    fn zones(count: usize) -> Loaded {
        Loaded::Zones(Arc::new(vec![ZoneMap::EMPTY; count]))
    }

    #[test]
    fn the_least_recently_used_section_is_evicted_to_stay_within_the_limit() {
        let one = zones(10).bytes();
        let cache = IndexCache::new(3 * one);
        (0..3).for_each(|first| cache.put(key(first), zones(10)));
        assert!(cache.get(key(0)).is_some());
        cache.put(key(3), zones(10));
        assert!(cache.get(key(1)).is_none(), "the first was used since");
        assert!(cache.get(key(0)).is_some() && cache.get(key(2)).is_some() && cache.get(key(3)).is_some());
        cache.put(key(3), zones(20));
        assert!(cache.bytes() <= 3 * one, "{}", cache.bytes());
        cache.put(key(9), zones(10_000));
        assert!(cache.get(key(9)).is_none(), "it would fill the cache alone");
    }
}
