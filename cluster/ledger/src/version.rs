//! The cluster versions whose rules this build contains.
//!
//! With the feature `next-version`, the build stands in for a future release in tests of rolling
//! upgrades. It supports one more version, which has one different rule: the retry time of a denied
//! action is rounded up to whole seconds.

use nethical_protocol::version::{ClusterVersion, VersionRange};

/// The version that this release introduces.
const CURRENT: ClusterVersion = ClusterVersion::FIRST;
/// The version that the feature `next-version` adds.
pub const NEXT: ClusterVersion = CURRENT.next();

const HAS_NEXT: bool = cfg!(feature = "next-version");

/// The cluster versions that this build supports.
pub const SUPPORTED: VersionRange = VersionRange { oldest: CURRENT, newest: if HAS_NEXT { NEXT } else { CURRENT } };

/// Returns the retry time that a decision reports if its limits allow the action in `exact_ns`.
pub(crate) fn retry_after_ns(version: ClusterVersion, exact_ns: u64) -> u64 {
    if HAS_NEXT && version >= NEXT {
        exact_ns.checked_next_multiple_of(1_000_000_000).unwrap_or(exact_ns)
    } else {
        exact_ns
    }
}
