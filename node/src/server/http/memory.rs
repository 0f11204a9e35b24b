//! What the adapters remember between requests. All of it is bounded, and may be lost.

use nethical_client::ruling::PendingApprovals;

pub mod blocks;
pub mod names;
pub mod questions;

/// Memory of the adapters between requests.
#[derive(Default)]
pub struct Memory {
    /// Approvals that agents wait for who cannot name them.
    pub waiting: PendingApprovals,
    /// Tool calls that hooks have asked about.
    pub questions: questions::HookHistory,
    /// Names for AuthZEN's searches.
    pub known: names::NameCache,
    /// Hits that the cluster has charged, for Envoy's rate limits.
    pub blocks: blocks::HitAllowances,
}
