//! Prepares a log's segments for the cold tier: finds segments that are old enough, and removes
//! bodies from this node after a cold file has them.
//! `nethical_cluster::audit::storage::cold_tier` manages the files themselves.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::scrub::RateLimit;
use super::warm::Rewrite;
use super::*;
use crate::drop_rule::Rule;

pub mod cache;
pub mod file;
pub mod parts;
pub mod state;

impl AuditStore {
    /// Warm segments with all bodies on this node whose newest leaf is older than `before_ns`.
    pub fn warm_before(&self, before_ns: u64) -> Vec<SegmentAge> {
        let inner = self.inner.lock();
        let whole = self.warm_whole(&inner).filter_map(|segment| segment.aged());
        whole.filter(|segment| segment.last_ns < before_ns).collect()
    }

    /// Warm segments that `is_wanted` accepts. Each is given by its first leaf and the index after
    /// its last. `is_wanted` also gets the number of bodies that it leaves to the cold tier.
    pub fn warm_among(&self, is_wanted: impl Fn(u64, u64, u32) -> bool) -> Vec<(u64, u64)> {
        let inner = self.inner.lock();
        let warm = self.undamaged(&inner).filter(|segment| {
            segment.warm.is_some_and(|warm| is_wanted(segment.first(), segment.next, warm.offloaded))
        });
        warm.map(|segment| (segment.first(), segment.next)).collect()
    }

    /// Closed segments that are durable and undamaged. Each is given by its first leaf and the
    /// index after its last.
    pub fn whole_segments(&self) -> Vec<(u64, u64)> {
        let inner = self.inner.lock();
        self.undamaged(&inner).map(|segment| (segment.first(), segment.next)).collect()
    }

    /// First leaves of segments with bodies that only a cold file has.
    pub fn cold_segments(&self) -> BTreeSet<u64> {
        let inner = self.inner.lock();
        let is_cold = |segment: &&Arc<Closed>| segment.warm.is_some_and(|warm| warm.offloaded > 0);
        inner.closed.iter().filter(is_cold).map(|segment| segment.first()).collect()
    }

    fn warm_whole<'a>(&self, inner: &'a Inner) -> impl Iterator<Item = &'a Arc<Closed>> {
        self.undamaged(inner).filter(|segment| segment.warm.is_some_and(|warm| warm.offloaded == 0))
    }

    /// Rewrites a warm segment without the bodies at these places, counted from its first leaf. The
    /// caller has verified that a cold file has them. Returns the number of removed bodies.
    ///
    /// # Errors
    /// Fails if the file cannot be rewritten. The segment is then unchanged.
    pub async fn offload(
        &self,
        first: u64,
        positions: &RoaringBitmap,
        rule: &Rule,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<u64> {
        let Some(target) = self.target(first).filter(|target| target.seal.warm.is_some()) else { return Ok(0) };
        let how = Rewrite { rule, offloaded: Some(positions), rate_limit, others: None };
        self.rewrite(&target, how).await.map(|moved| moved.offloaded)
    }
}
