//! Human approval of escalated actions. An escalation creates an approval, a person approves or
//! denies it, and the agent then submits the same action again.
//!
//! - The ledger finds the agent's newest approval for the action by the action's digest. If it is
//!   pending, the action shares it. If it is granted, the action uses it. If it is denied, the
//!   action is blocked until the approval's expiry time. In every other case (used, expired or
//!   closed), the action creates a new approval.
//! - The digest also covers the escalating rules, so an approval survives other changes to the policy.
//! - Approved targets that cover every cause of the escalation have the effect of an approval, but
//!   are not used up. A denial or an approval of the exact action takes precedence.
//! - An approval overrides only the escalation by policy. If another check denies the action, the
//!   approval remains unused.
//! - A caller may state which approval it expects. This can only block the action.
//! - A denial counts once as a violation, however often the agent retries the action. It does
//!   not count if only business rules escalated the action.
//! - A pending approval may be closed without being approved or denied. It then does not count
//!   towards the requester's maximum number of approvals. An approved one is closed only on request,
//!   when its targets are always allowed or revoked.
//! - Only the first answer (approve or deny) takes effect. Repeating that answer yields a
//!   duplicate, and the opposite answer yields a conflict. Both outcomes refer to the audit leaf of
//!   the first answer.

use nethical_protocol::decision::{ApprovalState, Verdict};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{APPROVAL_RETENTION_S, APPROVAL_TTL_S_MAX};
use nethical_protocol::sometimes;

use super::expire::Timer;
use super::quarantine::Profiles;
use super::{ExpiredItem, ExpiredKindV1, Ledger};
use crate::approval::{Approval, ApprovalKey};
use crate::command::{ApprovalDecisionV1, DecideV1, EvaluationV1, Requester, VerdictOrAllow};
use crate::outcome::{ApprovalResolvedV1, OutcomeV1, ReasonV1};

const SECOND_NS: u64 = 1_000_000_000;

/// The result of checking an action against the stored approvals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    /// Policy did not escalate the action, or the tenant is in observe mode and opens no approvals.
    NotNeeded,
    /// A new approval is needed, which will expire at this log time.
    Open(u64),
    /// The requester, agent or tenant has reached its maximum number of approvals.
    Full,
    /// The approval with this key overrides the escalation.
    Approved(ApprovalKey),
    /// Approved targets override the escalation.
    ApprovedTargets,
    /// An identical action is already waiting for the approval with this key.
    Pending(ApprovalKey),
    /// An approver denied an identical action, in the audit leaf with this index.
    Denied(u64),
    /// The caller expects the approval with this leaf index, which does not apply.
    Mismatch(u64),
}

impl Review {
    /// Returns the resulting verdict and the reason to report for it.
    pub(super) fn verdict(self, decide: &DecideV1) -> (Verdict, Option<ReasonV1>) {
        match self {
            Self::NotNeeded => (decide.evaluation.verdict.0, None),
            Self::Open(until_ns) => (Verdict::Escalate, Some(ReasonV1::ApprovalOpened(until_ns))),
            Self::Full => (Verdict::Block, Some(ReasonV1::ApprovalsFull)),
            Self::Approved(key) => (decide.review.approved_verdict.0, Some(ReasonV1::Approved(key.leaf_index))),
            Self::ApprovedTargets => (decide.review.approved_verdict.0, Some(ReasonV1::ApprovedTargets)),
            Self::Pending(key) => (Verdict::Escalate, Some(ReasonV1::ApprovalPending(key.leaf_index))),
            Self::Denied(review_leaf_index) => (Verdict::Block, Some(ReasonV1::ApprovalDenied(review_leaf_index))),
            Self::Mismatch(expected) => (Verdict::Block, Some(ReasonV1::ApprovalMismatch(expected))),
        }
    }

    /// Returns `true` if the decision must mention the approval. If another check blocks the
    /// action, no approval is created or used, so the decision mentions none.
    pub(super) fn is_reported(self, verdict: Verdict) -> bool {
        match self {
            Self::Open(_) | Self::Pending(_) => verdict == Verdict::Escalate,
            Self::Approved(_) | Self::ApprovedTargets => verdict.is_allowed(),
            Self::NotNeeded | Self::Full | Self::Denied(_) | Self::Mismatch(_) => true,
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
        self.approvals.iter().map(|(key, approval)| (*key, *approval))
    }

    /// Checks whether an escalated action has a valid approval or needs a new one. Does not modify
    /// the ledger.
    pub(super) fn review(&self, decide: &DecideV1, now_ns: u64) -> Review {
        if decide.evaluation.verdict.0 != Verdict::Escalate {
            return Review::NotNeeded;
        }
        match (self.find_approval(decide, now_ns), decide.review.expected) {
            // A denial applies whichever approval the caller expects.
            (Some(denied @ Review::Denied(_)), _) => denied,
            (Some(existing @ (Review::Approved(key) | Review::Pending(key))), Some(expected))
                if key.leaf_index == expected =>
            {
                existing
            }
            (_, Some(expected)) => Review::Mismatch(expected),
            (Some(existing), None) => existing,
            (None, None) if decide.is_observed => Review::NotNeeded,
            (None, None) => self.review_new_request(decide, now_ns),
        }
    }

    /// Returns what applies to an escalated action, in this order of precedence: a denial, an
    /// approval, approved targets, or a pending approval.
    fn find_approval(&self, decide: &DecideV1, now_ns: u64) -> Option<Review> {
        let newest = self.approvals.newest(decide.requester(), decide.review.digest);
        sometimes!(
            newest.is_some_and(|(_, approval)| approval.state == ApprovalState::Used),
            "an action matched a used approval"
        );
        let exact = newest.and_then(|(key, approval)| match approval.state {
            ApprovalState::Denied if now_ns < approval.until_ns => Some(Review::Denied(approval.review_leaf_index)),
            ApprovalState::Pending => Some(Review::Pending(key)),
            ApprovalState::Approved => Some(Review::Approved(key)),
            _ => None,
        });
        sometimes!(matches!(exact, Some(Review::Pending(_))), "an action matched a pending approval");
        match exact {
            Some(Review::Denied(_) | Review::Approved(_)) => exact,
            _ if self.has_approved_targets(decide, now_ns) => Some(Review::ApprovedTargets),
            _ => exact,
        }
    }

    /// Returns the expiry time of a new approval as [`Review::Open`], or [`Review::Full`] if there
    /// is no room for one or the action cannot be approved.
    fn review_new_request(&self, decide: &DecideV1, now_ns: u64) -> Review {
        if decide.review.digest.is_none() || !self.approvals.has_capacity(decide.requester(), now_ns) {
            sometimes!(true, "an agent requested too many approvals");
            return Review::Full;
        }
        let ttl_ns = u64::from(decide.review.ttl_s.max(1)).saturating_mul(SECOND_NS);
        Review::Open(now_ns.saturating_add(ttl_ns))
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
                    user: decide.user,
                    session: decide.session,
                    tool: decide.tool,
                    approver: KeyedId::NONE,
                    digest: decide.review.digest,
                    kind: decide.kind,
                    by_business_rule: decide.evaluation.by_business_rule,
                    is_self_reported: decide.is_self_reported,
                    at_ns,
                    until_ns,
                    state: ApprovalState::Pending,
                    review_leaf_index: 0,
                    close_leaf_index: 0,
                    named_user: decide.named_user,
                };
                self.set_timer(until_ns, Timer::Approval(key));
                self.approvals.insert(key, opened);
            }
            Review::Approved(key) if verdict.is_allowed() => {
                sometimes!(true, "an approval was used");
                self.approvals.transition(&key, ApprovalState::Used, leaf_index);
                self.shorten_ttl_if_finished(key);
            }
            _ => {}
        }
    }

    /// Applies an approver's answer to an approval.
    pub(super) fn decide_approval(&mut self, response: &ApprovalDecisionV1) -> OutcomeV1 {
        let key = ApprovalKey { slot: response.slot, leaf_index: response.decision };
        let Some(approval) = self.approvals.get(&key).copied() else { return OutcomeV1::NoApproval };
        let state = if response.approves {
            ApprovalState::Approved
        } else if response.approver.is_none() {
            ApprovalState::Closed
        } else {
            ApprovalState::Denied
        };

        let closes_approved = state == ApprovalState::Closed && response.closes_approved;
        let takes_effect =
            approval.state == ApprovalState::Pending || (approval.state == ApprovalState::Approved && closes_approved);
        if takes_effect {
            if let Err(stale) = self.use_keys(&approval.agent, response.encryption.as_ref()) {
                return OutcomeV1::Stale(stale);
            }
            let leaf_index = self.next_leaf;
            if response.approves {
                self.set_approval_ttl(key, &approval, response.ttl_s);
                self.sessions.approve(&approval.session_key(), approval.digest);
            }
            if state == ApprovalState::Denied && !approval.by_business_rule {
                self.count_denial(&approval);
            }
            if state != ApprovalState::Closed {
                self.approvals.set_approver(&key, response.approver);
            }
            let Some(updated) = self.approvals.transition(&key, state, leaf_index) else {
                return OutcomeV1::NoApproval;
            };
            self.shorten_ttl_if_finished(key);
            return OutcomeV1::Reviewed(resolution_of(&key, &updated, response.approver));
        }

        // The first answer is not stored, but the state reveals it. `Denied` is a final state, so
        // an answered approval in any other state must have been approved.
        let was_answered = approval.review_leaf_index != 0;
        let was_approved = approval.state != ApprovalState::Denied;
        let is_same_answer = was_answered && was_approved == response.approves;
        let leaf_index = if was_answered { approval.review_leaf_index } else { approval.close_leaf_index };
        let group = None;
        if is_same_answer {
            OutcomeV1::Duplicate { leaf_index, group }
        } else {
            OutcomeV1::Conflict { leaf_index, group }
        }
    }

    /// Shortens the lifetime of a used or closed approval, which could otherwise occupy the table for
    /// weeks. A denial keeps its lifetime, because it blocks the action until then.
    fn shorten_ttl_if_finished(&mut self, key: ApprovalKey) {
        let Some(approval) = self.approval(&key) else { return };
        let until_ns = self.now_ns.saturating_add(APPROVAL_RETENTION_S * SECOND_NS);
        if matches!(approval.state, ApprovalState::Used | ApprovalState::Closed) && until_ns < approval.until_ns {
            self.approvals.set_expiry(&key, until_ns);
            self.cancel_timer(approval.until_ns, Timer::Approval(key));
            self.set_timer(until_ns, Timer::Approval(key));
        }
    }

    /// Adds a denied action to the risk profiles, as if policy had blocked it.
    fn count_denial(&mut self, denied: &Approval) {
        let Some(agent) = self.agents.get(&denied.agent).copied() else { return };
        let requester = Requester::new(denied.agent, denied.session, denied.user);
        let offender = self.offender(self.now_ns, denied.session_key(), denied.user, denied.is_self_reported);
        let mut profiles = Profiles { agent, offender };
        let blocked = EvaluationV1 { verdict: VerdictOrAllow(Verdict::Block), ..EvaluationV1::default() };
        let assessment = profiles.risk().assess(self.now_ns, &blocked, &[]);
        if assessment.affects_risk(denied.kind, Verdict::Block) {
            profiles.learn(self.now_ns, &assessment);
            profiles.learn_overall(self.now_ns, &blocked, &[]);
            self.agents.insert(denied.agent, profiles.agent);
            if let Some(offender) = profiles.offender {
                self.offenders.put(requester, offender);
            }
        }
    }

    /// Makes an approval expire in `ttl_s` seconds, unless that is 0.
    fn set_approval_ttl(&mut self, key: ApprovalKey, approval: &Approval, ttl_s: u32) {
        let ttl_ns = u64::from(ttl_s).min(APPROVAL_TTL_S_MAX).saturating_mul(SECOND_NS);
        let until_ns = if ttl_ns == 0 { approval.until_ns } else { self.now_ns.saturating_add(ttl_ns) };
        self.approvals.set_expiry(&key, until_ns);
        self.cancel_timer(approval.until_ns, Timer::Approval(key));
        self.set_timer(until_ns, Timer::Approval(key));
    }

    /// Handles an approval's timer: the first firing expires the approval, and the second deletes
    /// it. When a command advances log time past the timer, this runs before the command itself. It
    /// adds an audit leaf if the approval's state changes.
    pub(super) fn expire_approval(&mut self, key: ApprovalKey, due_ns: u64) {
        let Some(approval) = self.approvals.get(&key).copied() else { return };
        if due_ns > approval.until_ns {
            return self.approvals.remove(&key);
        }
        self.set_timer(approval.due_ns(due_ns), Timer::Approval(key));
        if approval.state.is_open() {
            sometimes!(true, "an approval expired");
            let leaf_index = self.next_leaf;
            self.next_leaf += 1;
            let Some(updated) = self.approvals.transition(&key, ApprovalState::Expired, leaf_index) else { return };
            let kind = ExpiredKindV1::Approval(resolution_of(&key, &updated, KeyedId::NONE));
            self.expired_items.push(ExpiredItem { leaf_index, kind });
        }
    }
}

fn resolution_of(key: &ApprovalKey, updated: &Approval, approver: KeyedId) -> ApprovalResolvedV1 {
    ApprovalResolvedV1 {
        state: updated.state,
        decision: key.leaf_index,
        slot: key.slot,
        tenant: updated.agent.tenant,
        agent: updated.agent.agent,
        named_user: updated.named_user,
        digest: updated.digest,
        approver,
    }
}
