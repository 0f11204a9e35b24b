//! A small cache for the results of pure functions.
//!
//! The cache has a fixed number of slots, and each key maps to exactly one slot, so it needs no
//! eviction policy. Its contents affect only performance. Full keys are compared, so a hash
//! collision causes a miss and never a wrong result.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Mutex;

/// Number of slots in the cache. Callers limit the size of their keys, so a full cache uses about
/// one megabyte.
const SLOTS: usize = 1_024;

/// A key and the result that is cached for it.
type CacheEntry<T> = (Box<[u8]>, T);

/// A thread-safe, direct-mapped cache with byte string keys.
#[derive(Debug)]
pub struct Memo<T> {
    slots: Vec<Mutex<Option<CacheEntry<T>>>>,
}

impl<T: Clone> Default for Memo<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Clone> Memo<T> {
    /// Creates an empty cache.
    pub fn new() -> Self {
        Self { slots: (0..SLOTS).map(|_| Mutex::new(None)).collect() }
    }

    /// Returns the cached result for `key`, or computes and caches it. If `key` is `None`, the
    /// cache is bypassed. The returned flag is `true` on a cache hit.
    pub fn get_or(&self, key: Option<&[u8]>, compute: impl FnOnce() -> T) -> (T, bool) {
        let Some(key) = key else { return (compute(), false) };
        if let Some(held) = self.get(key) {
            return (held, true);
        }
        let result = compute();
        self.put(key, result.clone());
        (result, false)
    }

    /// Returns the cached result for `key`, if there is one.
    pub fn get(&self, key: &[u8]) -> Option<T> {
        let held = self.slot(key).lock().ok()?;
        held.as_ref().filter(|(held_key, _)| **held_key == *key).map(|(_, result)| result.clone())
    }

    /// Caches a result, evicting any entry in the same slot.
    pub fn put(&self, key: &[u8], result: T) {
        if let Ok(mut held) = self.slot(key).lock() {
            *held = Some((key.into(), result));
        }
    }

    /// Returns the cache slot for `key`. The hash function is SipHash with a fixed seed, so a key
    /// maps to the same slot on every host.
    fn slot(&self, key: &[u8]) -> &Mutex<Option<CacheEntry<T>>> {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        &self.slots[hasher.finish() as usize % SLOTS]
    }
}
