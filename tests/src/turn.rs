//! Limits how many clusters a test process runs concurrently, because three nodes use a full CPU
//! core.

use std::sync::{Condvar, Mutex, PoisonError};

/// Maximum number of concurrent clusters, not counting the shared cluster.
const CLUSTERS_MAX: usize = 1;

static FREE: Mutex<usize> = Mutex::new(CLUSTERS_MAX);
static FREED: Condvar = Condvar::new();

/// A permit to run one cluster. It is released when dropped.
pub struct ClusterPermit(());

impl ClusterPermit {
    /// Blocks until a permit is available, and acquires it.
    pub fn take() -> Self {
        let free = FREE.lock().unwrap_or_else(PoisonError::into_inner);
        let mut free = FREED.wait_while(free, |free| *free == 0).unwrap_or_else(PoisonError::into_inner);
        *free -= 1;
        Self(())
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *FREE.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        FREED.notify_one();
    }
}
