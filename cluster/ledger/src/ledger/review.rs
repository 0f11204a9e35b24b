//! Human approval of escalated actions. An escalation creates an approval, a person approves or
//! denies it, and the agent then retries the action with the approval.
//!
//! - The retried action refers to its approval by id. The approval must be granted, unexpired and
//!   unused. It must also have been created for this agent and this exact action, under the active
//!   policy revision.
//! - The approver may widen an approval to allow several uses or similar actions. If an action does
//!   not refer to any approval, the leader looks for a widened approval that covers the action.
//! - An approval overrides only the escalation by policy. If another check denies the action, the
//!   approval remains unused.
//! - An action that refers to an invalid approval is blocked, with a reason that explains why, and
//!   no new approval is created. If the approval is still pending, the verdict remains `escalate`.
//! - A pending approval may be closed without being approved or denied. It is then treated as if it
//!   had never existed: it does not count towards the agent's maximum number of approvals, and an
//!   action's reference to it is ignored.
//! - Only the first answer (approve or deny) takes effect. Repeating that answer yields a
//!   duplicate, and the opposite answer yields a conflict. Both outcomes refer to the audit leaf of
//!   the first answer.

use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::APPROVAL_TTL_S_MAX;
use nethical_protocol::{probe, sometimes};

use super::expire::Timer;
use super::{ExpiredItem, ExpiredKindV1, Ledger};
use crate::approval::{Approval, ApprovalKey};
use crate::command::{ActorKeys, ApprovalClaimV1, ApprovalDecisionV1, ApprovalPatternV1, ApprovalScopeV1, DecideV1};
use crate::outcome::{ApprovalResolvedV1, ApprovalState, InvalidApproval, OutcomeV1, ReasonV1};

const SECOND_NS: u64 = 1_000_000_000;

/// The result of checking an action against the stored approvals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    /// Policy did not escalate the action. Any approval that the action refers to is ignored.
    NotNeeded,
    /// A new approval is needed, which will expire at this log time.
    Open(u64),
    /// The agent or its tenant has reached its maximum number of approvals.
    Full,
    /// The approval with this key overrides the escalation.
    Approved(ApprovalKey),
    /// The approval that the action refers to is invalid.
    Refused(InvalidApproval, u64),
}

impl Review {
    /// Returns the resulting verdict and the reason to report for it.
    pub(super) fn verdict(self, decide: &DecideV1) -> (Verdict, Option<ReasonV1>) {
        match self {
            Self::NotNeeded => (decide.evaluation.verdict.0, None),
            Self::Open(until_ns) => (Verdict::Escalate, Some(ReasonV1::ApprovalOpened(until_ns))),
            Self::Full => (Verdict::Block, Some(ReasonV1::ApprovalsFull)),
            Self::Approved(key) => (decide.review.lifted.0, Some(ReasonV1::Approved(key.leaf_index))),
            Self::Refused(InvalidApproval::Pending, named) => {
                (Verdict::Escalate, Some(ReasonV1::InvalidApproval(InvalidApproval::Pending, named)))
            }
            Self::Refused(why, named) => (Verdict::Block, Some(ReasonV1::InvalidApproval(why, named))),
        }
    }

    /// Returns `true` if the decision must mention the approval. If another check blocks the
    /// action, no approval is created or used, so the decision mentions none.
    pub(super) fn is_reported(self, verdict: Verdict) -> bool {
        match self {
            Self::Open(_) => verdict == Verdict::Escalate,
            Self::Approved(_) => verdict.is_allowed(),
            Self::NotNeeded | Self::Full | Self::Refused(..) => true,
        }
    }
}

impl Ledger {
    /// Returns the approval with this key.
    pub fn approval(&self, key: &ApprovalKey) -> Option<Approval> {
        self.approvals.get(key).copied()
    }

    /// Iterates over all stored approvals, ordered by hash slot and audit leaf index.
    pub fn approvals(&self) -> impl Iterator<Item = (ApprovalKey, Approval)> + '_ {
        self.approvals.iter().map(|(key, known)| (*key, *known))
    }

    /// Iterates over an agent's currently granted approvals that cover more than one exact action,
    /// newest first.
    pub fn widened<'a>(&'a self, actor: &ActorKeys) -> impl Iterator<Item = (u64, ApprovalPatternV1)> + use<'a> {
        self.approvals.widened(actor)
    }

    /// Checks whether an escalated action has a valid approval or needs a new one. Does not modify
    /// the ledger.
    pub(super) fn review(&self, decide: &DecideV1, now_ns: u64) -> Review {
        if decide.evaluation.verdict.0 != Verdict::Escalate {
            return Review::NotNeeded;
        }
        let key_of = |leaf_index| ApprovalKey { slot: decide.actor.slot, leaf_index };
        let is_closed =
            |named: &u64| self.approvals.get(&key_of(*named)).is_some_and(|known| known.state == ApprovalState::Closed);
        let Some(named) = decide.review.named.filter(|named| !is_closed(named)) else {
            let covered = decide.review.covered.map(|covered| key_of(covered.approval));
            let covered = covered.filter(|key| self.unapproved(decide, key).is_none());
            return covered.map_or_else(|| self.may_open(decide, now_ns), Review::Approved);
        };
        let key = key_of(named);
        match self.unapproved(decide, &key) {
            None => Review::Approved(key),
            Some(why) => Review::Refused(why, named),
        }
    }

    fn may_open(&self, decide: &DecideV1, now_ns: u64) -> Review {
        if decide.review.digest.is_none() || !self.approvals.has_capacity(&decide.actor, now_ns) {
            sometimes!(true, "an agent requested too many approvals");
            return Review::Full;
        }
        let ttl_ns = u64::from(decide.review.ttl_s.max(1)).saturating_mul(SECOND_NS);
        Review::Open(now_ns.saturating_add(ttl_ns))
    }

    /// Returns the reason why the action cannot use this approval, or `None` if it can.
    fn unapproved(&self, decide: &DecideV1, key: &ApprovalKey) -> Option<InvalidApproval> {
        let Some(known) = self.approvals.get(key).filter(|known| known.agent == decide.actor) else {
            return Some(InvalidApproval::Unknown);
        };
        let claim = ApprovalClaimV1 { approval: key.leaf_index, digest: known.common.digest };
        let is_covered = !known.common.digest.is_none() && decide.review.covered == Some(claim);
        let fits = known.digest == decide.review.digest || is_covered || probe::planted("approval-digest-ignored");
        let is_used = known.state == ApprovalState::Used && !probe::planted("approval-used-twice");
        match known.state {
            _ if !fits => Some(InvalidApproval::Mismatch),
            ApprovalState::Denied => Some(InvalidApproval::Denied),
            ApprovalState::Expired | ApprovalState::Closed => Some(InvalidApproval::Expired),
            _ if is_used => Some(InvalidApproval::Used),
            _ if known.policy_rev != decide.policy_rev => Some(InvalidApproval::Invalidated),
            ApprovalState::Pending => Some(InvalidApproval::Pending),
            ApprovalState::Approved | ApprovalState::Used => None,
        }
    }

    /// Creates or consumes the approval for a decision. This must run before the decision's audit
    /// leaf is added, because a new approval is identified by the index of that leaf.
    pub(super) fn apply_review(&mut self, decide: &DecideV1, review: Review, verdict: Verdict) {
        let at_ns = self.now_ns;
        let leaf_index = self.next_leaf;
        match review {
            Review::Open(until_ns) if verdict == Verdict::Escalate => {
                let key = ApprovalKey { slot: decide.actor.slot, leaf_index };
                let opened = Approval {
                    agent: decide.actor,
                    digest: decide.review.digest,
                    policy_rev: decide.policy_rev,
                    at_ns,
                    until_ns,
                    state: ApprovalState::Pending,
                    uses_left: 1,
                    common: ApprovalPatternV1::default(),
                    word_leaf: 0,
                    end_leaf: 0,
                };
                self.arm(until_ns, Timer::Approval(key));
                self.approvals.insert(key, opened);
            }
            Review::Approved(key) if verdict.is_allowed() => {
                sometimes!(true, "an approval was used");
                self.approvals.consume(&key, leaf_index);
            }
            _ => {}
        }
    }

    /// Applies an approver's answer to an approval.
    pub(super) fn decide_approval(&mut self, response: &ApprovalDecisionV1) -> OutcomeV1 {
        let key = ApprovalKey { slot: response.slot, leaf_index: response.decision };
        let Some(known) = self.approvals.get(&key).copied() else { return OutcomeV1::NoApproval };
        let state = match response.approves {
            true => ApprovalState::Approved,
            false if response.approver.is_none() => ApprovalState::Closed,
            false => ApprovalState::Denied,
        };
        if known.state == ApprovalState::Pending {
            if let Err(stale) = self.use_agent_key(&known.agent, response.sealing.as_ref()) {
                return OutcomeV1::Stale(stale);
            }
            let leaf_index = self.next_leaf;
            if response.approves {
                self.widen(key, &known, &response.reach);
            }
            let Some(now) = self.approvals.transition(&key, state, leaf_index) else { return OutcomeV1::NoApproval };
            return OutcomeV1::Reviewed(reviewed(&key, &now, response.approver));
        }
        // The first answer is not stored, but the state reveals it. `Denied` is a final state, so
        // an answered approval in any other state must have been approved.
        let was_approved = known.word_leaf != 0 && known.state != ApprovalState::Denied;
        let same = known.word_leaf != 0 && was_approved == response.approves;
        let leaf_index = if known.word_leaf != 0 { known.word_leaf } else { known.end_leaf };
        let group = None;
        if same { OutcomeV1::Duplicate { leaf_index, group } } else { OutcomeV1::Conflict { leaf_index, group } }
    }

    /// Applies the scope and lifetime that the approver chose to an approval.
    fn widen(&mut self, key: ApprovalKey, known: &Approval, reach: &ApprovalScopeV1) {
        sometimes!(!reach.common.digest.is_none(), "an approval was widened");
        let ttl_ns = u64::from(reach.ttl_s).min(APPROVAL_TTL_S_MAX).saturating_mul(SECOND_NS);
        let until_ns = if ttl_ns == 0 { known.until_ns } else { self.now_ns.saturating_add(ttl_ns) };
        self.approvals.widen(&key, reach, until_ns);
        self.disarm(known.until_ns, Timer::Approval(key));
        self.arm(until_ns, Timer::Approval(key));
    }

    /// Handles an approval's timer: the first firing expires the approval, and the second deletes
    /// it. When a command advances log time past the timer, this runs before the command itself. It
    /// adds an audit leaf if the approval's state changes.
    pub(super) fn expire_approval(&mut self, key: ApprovalKey, due_ns: u64) {
        let Some(known) = self.approvals.get(&key).copied() else { return };
        if due_ns > known.until_ns {
            return self.approvals.forget(&key);
        }
        self.arm(known.due_ns(due_ns), Timer::Approval(key));
        if known.state.is_open() {
            sometimes!(true, "an approval expired");
            let leaf_index = self.next_leaf;
            self.next_leaf += 1;
            let Some(now) = self.approvals.transition(&key, ApprovalState::Expired, leaf_index) else { return };
            let what = ExpiredKindV1::Approval(reviewed(&key, &now, KeyedId::NONE));
            self.lapsed.push(ExpiredItem { leaf_index, what });
        }
    }
}

fn reviewed(key: &ApprovalKey, now: &Approval, approver: KeyedId) -> ApprovalResolvedV1 {
    ApprovalResolvedV1 {
        state: now.state,
        decision: key.leaf_index,
        slot: key.slot,
        tenant: now.agent.tenant,
        agent: now.agent.agent,
        digest: now.digest,
        approver,
    }
}
