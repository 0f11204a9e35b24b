//! In-memory state that the protocol adapters keep between requests. All of it is limited in size
//! and safe to lose.

pub mod blocks;
pub mod names;

/// The state that the protocol adapters keep between requests.
#[derive(Default)]
pub struct Memory {
    /// Recently seen subjects, actions and resources, which AuthZEN searches use as candidates.
    pub known: names::NameCache,
    /// Rate limit capacity that the cluster has charged in advance, so that this node can answer
    /// Envoy's rate limit requests locally.
    pub blocks: blocks::HitAllowances,
}
