//! Small cache of results that are pure functions of a key.
//!
//! Direct-mapped and of fixed size, so it needs no eviction policy. Earlier calls affect only the
//! speed. Keys are compared completely: a hash collision causes a miss, never a wrong result.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Mutex;

/// Number of slots. A full cache takes about a megabyte, because its users bound their keys.
const SLOTS: usize = 1_024;

/// A key and its result.
type CacheEntry<T> = (Box<[u8]>, T);

/// A cache of results.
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

    /// Returns the cached result, or computes and caches it. Without a key, only computes it. The
    /// flag is true if it was cached before.
    pub fn get_or(&self, key: Option<&[u8]>, compute: impl FnOnce() -> T) -> (T, bool) {
        let Some(key) = key else { return (compute(), false) };
        if let Some(held) = self.get(key) {
            return (held, true);
        }
        let result = compute();
        self.put(key, result.clone());
        (result, false)
    }

    /// Returns the result for a key, if it is there.
    pub fn get(&self, key: &[u8]) -> Option<T> {
        let held = self.slot(key).lock().ok()?;
        held.as_ref().filter(|(held_key, _)| **held_key == *key).map(|(_, result)| result.clone())
    }

    /// Caches a result in the place of another one.
    pub fn put(&self, key: &[u8], result: T) {
        if let Ok(mut held) = self.slot(key).lock() {
            *held = Some((key.into(), result));
        }
    }

    /// SipHash with fixed keys gives the same place on every machine.
    fn slot(&self, key: &[u8]) -> &Mutex<Option<CacheEntry<T>>> {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        &self.slots[hasher.finish() as usize % SLOTS]
    }
}
