//! Storage for approvals. Each approval is for one exact action.
//!
//! An approval is identified by the leaf index of the decision that escalated the action. Every change of
//! its state happens at a defined position in the log, and follows the rules in [`lifecycle`].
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
use crate::command::{ApproverV1, Requester};
use crate::sessions::SessionKey;
use crate::share::{Counts, FairMap, TenantOwned, TenantShares};
use crate::subject::SubjectId;

pub mod lifecycle;

pub(crate) const SECOND_NS: u64 = 1_000_000_000;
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
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Approval {
    /// The agent whose action was escalated.
    pub agent: AgentKey,
    /// Keyed id of the action's user, or [`KeyedId::NONE`].
    pub user: KeyedId,
    /// Keyed id of the action's session, or [`KeyedId::NONE`].
    pub session: KeyedId,
    /// Keyed id of the action's name.
    pub tool: KeyedId,
    /// See [`ApprovalTermsV1::owner`](crate::command::ApprovalTermsV1::owner).
    pub owner: Option<KeyedId>,
    /// See [`ApprovalTermsV1::people`](crate::command::ApprovalTermsV1::people).
    pub people: [KeyedId; 2],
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
    /// The value of `until_ns` when the approval was created.
    pub first_until_ns: u64,
    /// Minimum time to use the approval after the last required answer, in nanoseconds.
    pub use_ttl_ns: u64,
    /// State of the approval.
    pub state: ApprovalState,
    /// See [`ApprovalTermsV1::required`](crate::command::ApprovalTermsV1::required).
    pub required: Vec<u8>,
    /// The answers that are in effect, oldest first, with at most one for each person.
    pub answers: Vec<Answer>,
    /// The person who caused the latest transition, if that was a withdrawal.
    pub withdrawn_by: Option<KeyedId>,
    /// Index of the audit leaf of the latest denial or withdrawal.
    pub corrected_in: Option<u64>,
    /// Index of the audit leaf that records the latest transition. If that was the side effect of an erasure or
    /// a decision, it is `None` until the next log entry, because a command has only one leaf of its own.
    pub last_leaf_index: Option<u64>,
    /// Leaf index of the requester's earlier approval that did not cover this action.
    pub previous: Option<u64>,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
}

/// An approver's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Answer {
    /// The approver.
    pub approver: ApproverV1,
    /// The requirements that the answer counts for, as a bit set. It is empty for a denial.
    pub counts_for: u8,
    /// Index of the audit leaf that records the answer.
    pub leaf_index: u64,
}

impl Answer {
    /// Returns `true` for an approval, and `false` for a denial.
    pub fn approves(&self) -> bool {
        self.counts_for != 0
    }

    /// Returns `true` if the answer was given with the credential, or a token of the issuer, that has this hash.
    pub fn is_by(&self, author: KeyedId) -> bool {
        author == self.approver.author.credential || author == self.approver.author.issuer
    }
}

impl Approval {
    /// Returns `true` if the approval's timer will add an audit leaf when it fires.
    pub(crate) fn has_leaf_due(&self) -> bool {
        self.state.is_open() || self.last_leaf_index.is_none()
    }

    /// Returns the agent and the people whose erasure closes the approval.
    fn subjects(&self) -> impl Iterator<Item = SubjectId> {
        let ids = self.people.into_iter().filter(|person| !person.is_none()).chain([self.agent.agent]);
        ids.map(|subject| SubjectId { tenant: self.agent.tenant, subject })
    }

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
    /// Each approval under each of its [`Approval::subjects`].
    by_subject: OrdSet<(SubjectId, ApprovalKey)>,
    by_agent: Counts<AgentKey>,
}

impl Approvals {
    /// Returns `true` if the requester, its agent and its tenant have room for another approval.
    pub fn has_capacity(&self, requester: Requester, now_ns: u64) -> bool {
        let mut pending = 0;
        let mut recent = 0;
        // A cancelled approval counts, because an agent could otherwise notify the approvers without limit.
        let is_exempt =
            |state| matches!(state, ApprovalState::Closed | ApprovalState::Confirmed | ApprovalState::Declined);
        let counted = self.of_requester(requester).filter(|(_, approval)| !is_exempt(approval.state));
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
    pub(crate) fn of_requester(&self, requester: Requester) -> impl Iterator<Item = (u64, &Approval)> {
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

    /// Returns the keys of the approvals of an agent or a person.
    pub(crate) fn of_subject(&self, subject: SubjectId) -> Vec<ApprovalKey> {
        let first = ApprovalKey { slot: Slot(0), leaf_index: 0 };
        let last = ApprovalKey { slot: Slot(u16::MAX), leaf_index: u64::MAX };
        self.by_subject.range((subject, first)..=(subject, last)).map(|(_, key)| *key).collect()
    }

    /// Adds an approval, or replaces it after a transition. Keys are never reused.
    pub fn insert(&mut self, key: ApprovalKey, approval: Approval) {
        if !self.entries.contains_key(&key) {
            self.by_requester.insert((approval.requester(), key.leaf_index));
            self.by_digest.insert((approval.agent, approval.digest, key.leaf_index));
            self.by_subject.extend(approval.subjects().map(|subject| (subject, key)));
            self.by_agent.add(approval.agent);
        }
        self.entries.insert(key, approval);
    }

    /// Makes the timers that add an audit leaf fire no later than `until_ns`. Returns the number of pending
    /// and approved approvals, which expire then.
    pub(crate) fn expire_open_at(&mut self, until_ns: u64) -> usize {
        let mut open_count = 0;
        for approval in self.entries.values_mut().filter(|approval| approval.has_leaf_due()) {
            approval.until_ns = approval.until_ns.min(until_ns);
            open_count += usize::from(approval.state.is_open());
        }
        open_count
    }

    /// Adjusts the approvals after log time has been set back to `now_ns`. Later timestamps are
    /// clamped to `now_ns`. The timers that add an audit leaf, such as an expiry, fire 1 ns after
    /// `now_ns` at the latest.
    pub(crate) fn rewind(&mut self, now_ns: u64) {
        for approval in self.entries.values_mut() {
            let latest_expiry_ns = now_ns + u64::from(approval.has_leaf_due());
            approval.at_ns = approval.at_ns.min(now_ns);
            approval.until_ns = approval.until_ns.min(latest_expiry_ns);
        }
    }

    /// Deletes an approval.
    pub fn remove(&mut self, key: &ApprovalKey) {
        let Some(removed) = self.entries.remove(key) else { return };
        self.by_requester.remove(&(removed.requester(), key.leaf_index));
        self.by_digest.remove(&(removed.agent, removed.digest, key.leaf_index));
        for subject in removed.subjects() {
            self.by_subject.remove(&(subject, *key));
        }
        self.by_agent.remove(&removed.agent);
    }
}
