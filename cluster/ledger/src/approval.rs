//! Approvals: requests to a person to decide about one exact action, and their states.
//!
//! The id of an approval is the leaf index of the decision that escalated. An approval changes from
//! pending to approved, denied, closed or expired, and from approved to used or expired. Each change has
//! a log position. The approver may widen it, so that it lets several similar actions through. Ended
//! approvals are kept for a while, so that a late caller learns the reason. Bounds apply per agent,
//! and per agent and hour. Tenants share the group's capacity ([`crate::share`]). `ledger::review`
//! judges the actions.

use std::collections::{BTreeMap, BTreeSet};

use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};
use nethical_protocol::limits::{
    APPROVAL_KEPT_S, APPROVAL_USES_MAX, APPROVALS_PENDING_PER_AGENT_MAX, APPROVALS_PER_AGENT_HOUR_MAX,
    APPROVALS_PER_GROUP_MAX,
};

use crate::agent::AgentKey;
use crate::command::{ApprovalPatternV1, ApprovalScopeV1};
use crate::outcome::ApprovalState;
use crate::share::{FairMap, TenantOwned};

const SECOND_NS: u64 = 1_000_000_000;
const HOUR_NS: u64 = 3_600 * SECOND_NS;

/// Key of an approval. The slot comes first, so that a slot is one contiguous range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApprovalKey {
    /// The agent's slot.
    pub slot: Slot,
    /// Leaf index of the decision that escalated.
    pub leaf_index: u64,
}

/// One approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Approval {
    /// The agent that asked.
    pub agent: AgentKey,
    /// Keyed digest of the exact action.
    pub digest: KeyedId,
    /// Policy revision of the escalation. Under another revision the approval is void.
    pub policy_rev: ControlRevision,
    /// Log time of the decision that escalated, nanoseconds.
    pub at_ns: u64,
    /// Log time at which it expires, nanoseconds, excluded.
    pub until_ns: u64,
    /// State of the approval.
    pub state: ApprovalState,
    /// Number of actions that it may still let through, once it is approved.
    pub uses_left: u32,
    /// Other actions that it covers.
    pub common: ApprovalPatternV1,
    /// Leaf of the approver's answer; 0 without an answer.
    pub word_leaf: u64,
    /// Leaf of the decision that used it, or of its expiry or closing; 0 for none.
    pub end_leaf: u64,
}

impl Approval {
    /// Log time of the next change by time alone: expiry, then deletion.
    pub fn due_ns(&self, now_ns: u64) -> u64 {
        match self.until_ns > now_ns {
            true => self.until_ns,
            false => self.until_ns.saturating_add(APPROVAL_KEPT_S.saturating_mul(SECOND_NS)),
        }
    }
}

impl TenantOwned<Approval> for ApprovalKey {
    fn tenant(&self, known: &Approval) -> KeyedId {
        known.agent.tenant
    }
}

/// Approvals of one agent.
#[derive(Debug, Clone, Default)]
struct AgentApprovals {
    pending: usize,
    /// Leaf indexes in order of opening.
    opened: BTreeSet<u64>,
}

/// All approvals of a group.
#[derive(Debug, Clone, Default)]
pub struct Approvals {
    known: FairMap<ApprovalKey, Approval>,
    /// Index built from `known`.
    by_agent: BTreeMap<AgentKey, AgentApprovals>,
}

impl Approvals {
    /// True if agent and tenant are within their bounds for one more approval.
    pub fn has_capacity(&self, agent: &AgentKey, now_ns: u64) -> bool {
        if !self.known.tenants().admits(agent.tenant, APPROVALS_PER_GROUP_MAX) {
            return false;
        }
        let Some(of_agent) = self.by_agent.get(agent) else { return true };
        let keys = of_agent.opened.iter().rev().map(|&leaf_index| ApprovalKey { slot: agent.slot, leaf_index });
        let newest_first = keys.map_while(|key| self.known.get(&key));
        // All approvals of the last hour are still here, because each is kept for longer.
        let recent = newest_first.take_while(|known| now_ns.saturating_sub(known.at_ns) < HOUR_NS);
        let recent = recent.filter(|known| known.state != ApprovalState::Closed).count();
        of_agent.pending < APPROVALS_PENDING_PER_AGENT_MAX && recent < APPROVALS_PER_AGENT_HOUR_MAX
    }

    /// Returns one approval.
    pub fn get(&self, key: &ApprovalKey) -> Option<&Approval> {
        self.known.get(key)
    }

    /// Number of approvals, ended ones included.
    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    /// All approvals, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&ApprovalKey, &Approval)> {
        self.known.iter()
    }

    /// Adds an approval. Each key is used only once.
    pub fn insert(&mut self, key: ApprovalKey, approval: Approval) {
        if self.known.insert(key, approval).is_none() {
            let of_agent = self.by_agent.entry(approval.agent).or_default();
            of_agent.opened.insert(key.leaf_index);
            of_agent.pending += usize::from(approval.state == ApprovalState::Pending);
        }
    }

    /// Changes the state of an approval and returns the new version.
    pub fn transition(&mut self, key: &ApprovalKey, state: ApprovalState, leaf_index: u64) -> Option<Approval> {
        let known = self.known.get_mut(key)?;
        if known.state == ApprovalState::Pending
            && state != ApprovalState::Pending
            && let Some(of_agent) = self.by_agent.get_mut(&known.agent)
        {
            of_agent.pending = of_agent.pending.saturating_sub(1);
        }
        known.state = state;
        match state {
            ApprovalState::Approved | ApprovalState::Denied => known.word_leaf = leaf_index,
            _ => known.end_leaf = leaf_index,
        }
        Some(*known)
    }

    /// Makes the open approvals of a tenant void, by a policy revision that is never in force.
    pub fn void_all(&mut self, tenant: KeyedId) {
        let open = self.known.iter().filter(|(_, known)| known.agent.tenant == tenant && known.state.is_open());
        let keys: Vec<ApprovalKey> = open.map(|(key, _)| *key).collect();
        for key in keys {
            if let Some(known) = self.known.get_mut(&key) {
                known.policy_rev = ControlRevision(0);
            }
        }
    }

    /// Makes all open approvals expire at a time. Returns their number.
    pub(crate) fn expire_open_at(&mut self, until_ns: u64) -> usize {
        let open = self.known.values_mut().filter(|known| known.state.is_open());
        open.map(|known| known.until_ns = known.until_ns.min(until_ns)).count()
    }

    /// Dates back what is later than `now_ns`. Open approvals expire just after it.
    pub(crate) fn rewind(&mut self, now_ns: u64) {
        for known in self.known.values_mut() {
            let end_ns = now_ns + u64::from(known.state.is_open());
            known.at_ns = known.at_ns.min(now_ns);
            known.until_ns = known.until_ns.min(end_ns);
        }
    }

    /// Sets how far an approval reaches and when it expires.
    pub fn widen(&mut self, key: &ApprovalKey, reach: &ApprovalScopeV1, until_ns: u64) {
        if let Some(known) = self.known.get_mut(key) {
            known.uses_left = reach.uses.clamp(1, APPROVAL_USES_MAX);
            known.common = reach.common;
            known.until_ns = until_ns;
        }
    }

    /// Uses an approval for one action. It stays approved until its last use.
    pub fn consume(&mut self, key: &ApprovalKey, leaf_index: u64) {
        let Some(known) = self.known.get_mut(key) else { return };
        known.uses_left = known.uses_left.saturating_sub(1);
        if known.uses_left == 0 {
            self.transition(key, ApprovalState::Used, leaf_index);
        }
    }

    /// Approved approvals of an agent that cover more than one exact action, the newest first.
    pub fn widened<'a>(&'a self, agent: &AgentKey) -> impl Iterator<Item = (u64, ApprovalPatternV1)> + use<'a> {
        let slot = agent.slot;
        let opened = self.by_agent.get(agent).into_iter().flat_map(|of| of.opened.iter().rev());
        opened.filter_map(move |leaf_index| {
            let known = self.known.get(&ApprovalKey { slot, leaf_index: *leaf_index })?;
            let counts = known.state == ApprovalState::Approved && !known.common.digest.is_none();
            counts.then_some((*leaf_index, known.common))
        })
    }

    /// Deletes an approval.
    pub fn forget(&mut self, key: &ApprovalKey) {
        let Some(gone) = self.known.remove(key) else { return };
        if let Some(of_agent) = self.by_agent.get_mut(&gone.agent) {
            of_agent.opened.remove(&key.leaf_index);
            of_agent.pending = of_agent.pending.saturating_sub(usize::from(gone.state == ApprovalState::Pending));
            if of_agent.opened.is_empty() {
                self.by_agent.remove(&gone.agent);
            }
        }
    }
}
