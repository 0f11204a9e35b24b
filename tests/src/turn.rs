//! Limits the number of concurrent clusters of a test process: three nodes use a whole core.

use std::sync::{Condvar, Mutex, PoisonError};

/// Maximum number of concurrent clusters, without the shared one.
const CLUSTERS_MAX: usize = 1;

static FREE: Mutex<usize> = Mutex::new(CLUSTERS_MAX);
static FREED: Condvar = Condvar::new();

/// The permission to run a cluster, returned when it is dropped.
pub struct ClusterPermit(());

impl ClusterPermit {
    /// Waits for a free permission.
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
