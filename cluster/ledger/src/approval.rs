//! Storage for approvals. Each approval is for one exact action.
//!
//! An approval is identified by the leaf index of the decision that escalated the action. A pending
//! approval can be approved, be denied, be closed without an answer, or expire. Once approved, it
//! is either used or expires. Every change of state happens at a defined position in the log.
//!
//! Finished approvals are retained for a while, so that an approver who answers too late is told
//! why. Each [`Requester`] may have only a limited number of pending approvals, and may create
//! only a limited number per hour. A partition stores a limited number of approvals, and tenants
//! share that capacity ([`crate::share`]). The `ledger::review` module checks actions against
//! approvals.

use imbl::OrdSet;

use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::ids::{KeyedId, Slot};
use nethical_protocol::limits::{APPROVAL_RETENTION_S, APPROVALS_PENDING_PER_USER_MAX, APPROVALS_PER_USER_HOUR_MAX};
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use crate::agent::AgentKey;
use crate::command::Requester;
use crate::sessions::SessionKey;
use crate::share::{Counts, FairMap, TenantOwned, TenantShares};

const SECOND_NS: u64 = 1_000_000_000;
const HOUR_NS: u64 = 3_600 * SECOND_NS;

/// Key of an approval. The hash slot is the first field, so that the approvals of one slot form a
/// contiguous range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApprovalKey {
    /// The agent's hash slot.
    pub slot: Slot,
    /// Leaf index of the decision that escalated the action.
    pub leaf_index: u64,
}

/// A request for human review of an action, with its current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Approval {
    /// The agent whose action was escalated.
    pub agent: AgentKey,
    /// Keyed id of the action's user, or [`KeyedId::NONE`].
    pub user: KeyedId,
    /// Keyed id of the action's session, or [`KeyedId::NONE`].
    pub session: KeyedId,
    /// Keyed id of the action's name.
    pub tool: KeyedId,
    /// Keyed id of the person who answered, or [`KeyedId::NONE`].
    pub approver: KeyedId,
    /// Keyed digest of the exact action and of the rules and findings that escalated it.
    pub digest: KeyedId,
    /// Kind of the action.
    pub kind: ActionKind,
    /// Whether only business rules escalated the action, so that a denial is not a violation.
    pub by_business_rule: bool,
    /// See [`DecideV1::is_self_reported`](crate::command::DecideV1::is_self_reported).
    pub is_self_reported: bool,
    /// Log time of the escalation, in nanoseconds.
    pub at_ns: u64,
    /// Log time at which the approval expires, in nanoseconds (exclusive).
    pub until_ns: u64,
    /// State of the approval.
    pub state: ApprovalState,
    /// Index of the audit leaf that records the approver's answer, or 0 if there is no answer.
    pub review_leaf_index: u64,
    /// Leaf index of the record in which the approval was used, expired or was closed, or 0 if
    /// none of these has happened.
    pub close_leaf_index: u64,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
}

impl Approval {
    fn requester(&self) -> Requester {
        Requester::new(self.agent, self.session, self.user)
    }

    pub(crate) fn session_key(&self) -> SessionKey {
        SessionKey::new(self.agent, self.session, self.user)
    }

    /// Returns the log time of the approval's next timer. This is the expiry time, or the deletion
    /// time if the expiry time has passed.
    pub fn due_ns(&self, now_ns: u64) -> u64 {
        if self.until_ns > now_ns {
            self.until_ns
        } else {
            self.until_ns.saturating_add(APPROVAL_RETENTION_S.saturating_mul(SECOND_NS))
        }
    }
}

impl TenantOwned<Approval> for ApprovalKey {
    fn tenant(&self, approval: &Approval) -> KeyedId {
        approval.agent.tenant
    }
}

/// All approvals of a partition. The indexes are derived from `entries`.
#[derive(Debug, Clone, Default)]
pub struct Approvals {
    entries: FairMap<ApprovalKey, Approval>,
    /// The requester and leaf index of each approval.
    by_requester: OrdSet<(Requester, u64)>,
    /// The agent, digest and leaf index of each approval.
    by_digest: OrdSet<(AgentKey, KeyedId, u64)>,
    by_agent: Counts<AgentKey>,
}

impl Approvals {
    /// Returns `true` if the requester, its agent and its tenant have room for another approval.
    pub fn has_capacity(&self, requester: Requester, now_ns: u64) -> bool {
        let mut pending = 0;
        let mut recent = 0;
        let counted = self.of_requester(requester).filter(|(_, approval)| approval.state != ApprovalState::Closed);
        for (_, approval) in counted {
            pending += usize::from(approval.state == ApprovalState::Pending);
            // This count is complete, because approvals are retained for more than an hour.
            recent += usize::from(now_ns.saturating_sub(approval.at_ns) < HOUR_NS);
        }
        self.entries.tenants().admits(requester.agent.tenant, Table::Approvals.capacity())
            && self.by_agent.count_of(&requester.agent) < Table::AgentApprovals.capacity()
            && pending < APPROVALS_PENDING_PER_USER_MAX
            && recent < APPROVALS_PER_USER_HOUR_MAX
    }

    /// Iterates over a requester's approvals and their leaf indexes, newest first.
    fn of_requester(&self, requester: Requester) -> impl Iterator<Item = (u64, &Approval)> {
        let index_entries = self.by_requester.range((requester, 0)..=(requester, u64::MAX)).rev();
        index_entries.filter_map(|&(requester, leaf_index)| {
            Some((leaf_index, self.entries.get(&ApprovalKey { slot: requester.agent.slot, leaf_index })?))
        })
    }

    /// Returns the number of approvals of each tenant.
    pub(crate) fn tenants(&self) -> &TenantShares {
        self.entries.tenants()
    }

    /// Returns the number of approvals of each agent.
    pub(crate) fn by_agent(&self) -> &Counts<AgentKey> {
        &self.by_agent
    }

    /// Returns the approval with this key.
    pub fn get(&self, key: &ApprovalKey) -> Option<&Approval> {
        self.entries.get(key)
    }

    /// Returns an agent's newest approval for the action with this digest, whatever its state.
    pub fn newest(&self, requester: Requester, digest: KeyedId) -> Option<(ApprovalKey, &Approval)> {
        let agent = requester.agent;
        let newest = self.by_digest.range((agent, digest, 0)..=(agent, digest, u64::MAX)).next_back();
        sometimes!(
            newest.is_none() && self.of_requester(requester).next().is_some(),
            "only other actions had approvals"
        );
        let key = ApprovalKey { slot: agent.slot, leaf_index: newest?.2 };
        Some((key, self.entries.get(&key)?))
    }

    /// Returns the number of approvals, including finished ones.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Iterates over all approvals in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&ApprovalKey, &Approval)> {
        self.entries.iter()
    }

    /// Adds an approval. Keys are never reused.
    pub fn insert(&mut self, key: ApprovalKey, approval: Approval) {
        if self.entries.insert(key, approval).is_none() {
            self.by_requester.insert((approval.requester(), key.leaf_index));
            self.by_digest.insert((approval.agent, approval.digest, key.leaf_index));
            self.by_agent.add(approval.agent);
        }
    }

    /// Changes the state of an approval and returns the updated approval.
    pub fn transition(&mut self, key: &ApprovalKey, state: ApprovalState, leaf_index: u64) -> Option<Approval> {
        let approval = self.entries.get_mut(key)?;
        approval.state = state;
        match state {
            ApprovalState::Approved | ApprovalState::Denied => approval.review_leaf_index = leaf_index,
            _ => approval.close_leaf_index = leaf_index,
        }
        Some(*approval)
    }

    /// Makes all pending and approved approvals expire no later than `until_ns`, and returns how
    /// many there are.
    pub(crate) fn expire_open_at(&mut self, until_ns: u64) -> usize {
        let open = self.entries.values_mut().filter(|approval| approval.state.is_open());
        open.map(|approval| approval.until_ns = approval.until_ns.min(until_ns)).count()
    }

    /// Adjusts the approvals after log time has been set back to `now_ns`. Later timestamps are
    /// clamped to `now_ns`. Pending and approved approvals expire 1 ns after `now_ns` at the
    /// latest.
    pub(crate) fn rewind(&mut self, now_ns: u64) {
        for approval in self.entries.values_mut() {
            let latest_expiry_ns = now_ns + u64::from(approval.state.is_open());
            approval.at_ns = approval.at_ns.min(now_ns);
            approval.until_ns = approval.until_ns.min(latest_expiry_ns);
        }
    }

    /// Records who approved or denied an approval.
    pub(crate) fn set_approver(&mut self, key: &ApprovalKey, approver: KeyedId) {
        if let Some(approval) = self.entries.get_mut(key) {
            approval.approver = approver;
        }
    }

    /// Sets the expiry time of an approval.
    pub(crate) fn set_expiry(&mut self, key: &ApprovalKey, until_ns: u64) {
        if let Some(approval) = self.entries.get_mut(key) {
            approval.until_ns = until_ns;
        }
    }

    /// Deletes an approval.
    pub fn remove(&mut self, key: &ApprovalKey) {
        let Some(removed) = self.entries.remove(key) else { return };
        self.by_requester.remove(&(removed.requester(), key.leaf_index));
        self.by_digest.remove(&(removed.agent, removed.digest, key.leaf_index));
        self.by_agent.remove(&removed.agent);
    }
}
