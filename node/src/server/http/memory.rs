//! In-memory state that the protocol adapters keep between requests. All of it is limited in size
//! and safe to lose.

use nethical_client::ruling::PendingApprovals;

pub mod blocks;
pub mod names;
pub mod questions;

/// The state that the protocol adapters keep between requests.
#[derive(Default)]
pub struct Memory {
    /// Pending approvals, cached for agents that cannot send the approval id themselves when they
    /// retry an action.
    pub waiting: PendingApprovals,
    /// Recent tool calls that coding agent hooks have submitted for a decision.
    pub questions: questions::HookHistory,
    /// Recently seen subjects, actions and resources, which AuthZEN searches use as candidates.
    pub known: names::NameCache,
    /// Rate limit capacity that the cluster has charged in advance, so that this node can answer
    /// Envoy's rate limit requests locally.
    pub blocks: blocks::HitAllowances,
}
