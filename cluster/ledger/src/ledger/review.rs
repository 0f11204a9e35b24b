//! Approvals of escalated actions: an escalation opens an approval, a person answers it, and the
//! action uses it once.
//!
//! - An action names the approval that it claims. The approval must be granted, live and unused.
//!   It must belong to this agent and exactly this action, and to the policy revision in force.
//! - The approver may let an approval reach further: to more uses, or to similar actions. The
//!   leader then finds it for an action that names none.
//! - An approval lifts only policy's escalation. If another check denies the action, the approval
//!   stays unused.
//! - An action with an invalid approval is blocked and gets the reason. It opens no new approval.
//!   While the approval is pending, the action stays escalated.
//! - A pending approval may be closed without an answer. It then counts as if it had never been
//!   opened: not toward the agent's bounds, and not for an action that names it.
//! - Only the first answer counts. The same answer again is a duplicate, the opposite one a
//!   conflict. Both name the leaf of the first.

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

/// Result of policy's escalation of an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    /// Policy does not escalate. A named approval is ignored.
    NotNeeded,
    /// Opens an approval that expires at this log time.
    Open(u64),
    /// The agent or its tenant has as many approvals as it may.
    Full,
    /// The named approval lifts the escalation.
    Approved(ApprovalKey),
    /// The named approval is invalid.
    Refused(InvalidApproval, u64),
}

impl Review {
    /// The resulting verdict, and the reason to report.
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

    /// True if the answer must mention the approval. It is not mentioned if it was neither opened
    /// nor used in the end.
    pub(super) fn is_reported(self, verdict: Verdict) -> bool {
        match self {
            Self::Open(_) => verdict == Verdict::Escalate,
            Self::Approved(_) => verdict.is_allowed(),
            Self::NotNeeded | Self::Full | Self::Refused(..) => true,
        }
    }
}

impl Ledger {
    /// Returns an approval.
    pub fn approval(&self, key: &ApprovalKey) -> Option<Approval> {
        self.approvals.get(key).copied()
    }

    /// All remembered approvals, by slot and leaf index.
    pub fn approvals(&self) -> impl Iterator<Item = (ApprovalKey, Approval)> + '_ {
        self.approvals.iter().map(|(key, known)| (*key, *known))
    }

    /// Approvals of an agent that cover more than one exact action and count now, the newest first.
    pub fn widened<'a>(&'a self, actor: &ActorKeys) -> impl Iterator<Item = (u64, ApprovalPatternV1)> + use<'a> {
        self.approvals.widened(actor)
    }

    /// Judges policy's escalation at this log time. Changes nothing.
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
            sometimes!(true, "an agent asked for too many approvals");
            return Review::Full;
        }
        let ttl_ns = u64::from(decide.review.ttl_s.max(1)).saturating_mul(SECOND_NS);
        Review::Open(now_ns.saturating_add(ttl_ns))
    }

    /// Reason why the named approval is invalid. `None` if it is valid.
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

    /// Opens or uses the approval of a decision. The decision's leaf is the next one.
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

    /// Applies a person's answer to an approval.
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
        // A denied approval never changes its state. All other states with an answer were approved.
        let was_approved = known.word_leaf != 0 && known.state != ApprovalState::Denied;
        let same = known.word_leaf != 0 && was_approved == response.approves;
        let leaf_index = if known.word_leaf != 0 { known.word_leaf } else { known.end_leaf };
        let group = None;
        if same { OutcomeV1::Duplicate { leaf_index, group } } else { OutcomeV1::Conflict { leaf_index, group } }
    }

    /// Lets an approval reach as far as its approver says.
    fn widen(&mut self, key: ApprovalKey, known: &Approval, reach: &ApprovalScopeV1) {
        sometimes!(!reach.common.digest.is_none(), "an approval was widened");
        let ttl_ns = u64::from(reach.ttl_s).min(APPROVAL_TTL_S_MAX).saturating_mul(SECOND_NS);
        let until_ns = if ttl_ns == 0 { known.until_ns } else { self.now_ns.saturating_add(ttl_ns) };
        self.approvals.widen(&key, reach, until_ns);
        self.disarm(known.until_ns, Timer::Approval(key));
        self.arm(until_ns, Timer::Approval(key));
    }

    /// Expires an approval, and forgets it later. Runs before the command that advanced the time.
    /// Adds a leaf if the state changes.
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
