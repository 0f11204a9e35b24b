//! Cache of decrypted cold-file parts in memory.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use nethical_protocol::probe;

use crate::cold::cache::PartKey;

/// Maximum number of parts in memory. Each takes some ten megabytes.
const PARTS_MAX: u64 = 3;

/// Bodies of one part of a file, by place.
pub type BodyChunk = Arc<Vec<Option<Vec<u8>>>>;

/// The most recently read parts. The key includes the object, so a rewritten file is never answered
/// from here.
pub struct ColdParts(Mutex<LruCache<PartKey, BodyChunk>>);

impl Default for ColdParts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl ColdParts {
    pub fn get(&self, key: PartKey) -> Option<BodyChunk> {
        self.0.lock().get(&key).cloned()
    }

    pub fn put(&self, key: PartKey, part: BodyChunk) {
        let mut held = self.0.lock();
        held.put(key, part);
        while held.len() as u64 > probe::knob("cold.parts", PARTS_MAX) {
            held.pop_lru();
        }
    }
}
