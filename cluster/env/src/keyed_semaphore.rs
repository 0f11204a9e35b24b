//! A set of semaphores with one for each key, such as a tenant.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Gives each key the same number of permits. A key uses memory only while it has holders or waiters.
pub struct KeyedSemaphore<K> {
    permits_per_key: usize,
    semaphores: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

impl<K: Ord> KeyedSemaphore<K> {
    /// Creates a set in which no permit is held.
    pub fn new(permits_per_key: usize) -> Self {
        Self { permits_per_key, semaphores: Mutex::default() }
    }

    /// Waits for one of the key's permits. The waiters of a key are served in FIFO order.
    pub async fn acquire(&self, key: K) -> OwnedSemaphorePermit {
        self.semaphore_of(key).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn semaphore_of(&self, key: K) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        if let Some(semaphore) = semaphores.get(&key).and_then(Weak::upgrade) {
            return semaphore;
        }

        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(self.permits_per_key));
        semaphores.insert(key, Arc::downgrade(&semaphore));
        semaphore
    }
}
