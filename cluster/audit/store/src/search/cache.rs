//! Cache of recently used parts of search indexes. One limit in bytes applies to all groups of a
//! node.
//!
//! The least recently used parts are removed first. Everything here is also on disk.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use nethical_audit::segment::search::{IndexSection, Postings, ZoneMap};
use nethical_protocol::ids::LogId;

/// Key of an index part: the log, the segment's first leaf, the number of rewrites of its file, and
/// the part.
pub(super) type PartKey = (LogId, u64, u64, IndexSection);

/// A decoded and checked part.
#[derive(Debug, Clone)]
pub(super) enum Loaded {
    /// Zone maps, one per frame.
    Zones(Arc<Vec<ZoneMap>>),
    /// Postings of one dimension.
    Postings(Arc<Postings>),
}

/// Approximate memory per entry, without the part itself.
const ENTRY_BYTES: usize = 160;

/// Cached parts of search indexes.
pub struct IndexCache {
    bytes_max: usize,
    inner: Mutex<Entries>,
}

struct Entries {
    /// Bounded by `bytes`, not by the number of parts.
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
    /// Creates an empty cache with this limit.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, inner: Mutex::new(Entries { parts: LruCache::unbounded(), bytes: 0 }) }
    }

    /// Approximate bytes in use.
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
    fn what_was_used_longest_ago_makes_space_and_the_bound_holds() {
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
