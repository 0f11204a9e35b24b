//! Rate limiters by the generic cell rate algorithm (GCRA, ITU-T I.371), which is equivalent to a
//! token bucket. There is one for each key, in a bounded LRU table.

use std::hash::Hash;
use std::num::NonZero;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;

/// Maximum number of keys, at about 100 bytes each. A key that is evicted starts afresh.
const KEYS_MAX: NonZero<usize> = NonZero::new(16_384).expect("it is not zero");
/// Longest delay that a key can accumulate.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// Rate limiters. All times are monotonic.
pub struct Gcra<K> {
    /// Time by which a key may be ahead of its rate: the size of a burst.
    tolerance: Duration,
    /// The theoretical arrival time of each key.
    arrivals: Mutex<LruCache<K, Duration>>,
}

impl<K: Hash + Eq> Gcra<K> {
    /// Creates limiters that allow a burst of this length.
    pub fn new(tolerance: Duration) -> Self {
        Self { tolerance, arrivals: Mutex::new(LruCache::sparse(KEYS_MAX)) }
    }

    /// Returns the time until a key conforms to its rate again; `None` if it does now.
    pub fn delay(&self, key: &K, now: Duration) -> Option<Duration> {
        self.arrivals.lock().get(key)?.checked_sub(now + self.tolerance).filter(|delay| !delay.is_zero())
    }

    /// Charges a key with the time in which its rate earns what it has used.
    pub fn charge(&self, key: K, cost: Duration, now: Duration) {
        let mut arrivals = self.arrivals.lock();
        let arrival = arrivals.get_or_insert_mut(key, || now);
        *arrival = (now.max(*arrival) + cost).min(now + self.tolerance + DELAY_MAX);
    }
}
