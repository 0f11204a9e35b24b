//! Human approval of escalated actions. An escalation creates an approval, a person approves or
//! denies it, and the agent then submits the same action again.
//!
//! - The ledger finds the agent's newest approval for the action by the action's digest. If it is
//!   pending, the action shares it. If it is granted, the action uses it. If it is denied, the
//!   action is blocked until the approval's expiry time. In every other state, the
//!   action creates a new approval.
//! - The digest also covers the escalating rules, so an approval survives other changes to the policy.
//! - Approved targets that cover every cause of the escalation have the effect of an approval, but
//!   are not used up. An answer for the exact action takes precedence.
//! - An approval overrides only the escalation by policy. If another check denies the action, the
//!   approval remains unused.
//! - A caller may state which approval it has waited for. If that approval has ended, the action is
//!   blocked, so that the caller gets a final answer instead of another request. This also holds if
//!   the policy no longer escalates the action.
//! - A denial counts as one violation, however often the agent retries the action. It does
//!   not count if only business rules escalated the action.
//!
//! [`crate::approval::lifecycle`] defines the transitions. This module applies their side effects.

use nethical_protocol::decision::{ApprovalEvent, ApprovalState, Verdict};
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::limits::APPROVAL_USE_TTL_S_MAX;
use nethical_protocol::sometimes;

use super::expire::Timer;
use super::quarantine::Profiles;
use super::{ExpiredItem, ExpiredKindV1, Ledger};
use crate::approval::lifecycle::{Input, Rejection};
use crate::approval::{Approval, ApprovalKey, SECOND_NS};
use crate::command::{
    ApprovalChangeV1, ApprovalDecisionV1, DecideV1, EvaluationV1, RecordPosition, Requester, VerdictOrAllow,
};
use crate::outcome::{ApprovalResolvedV1, OutcomeV1, ReasonV1};
use crate::subject::SubjectId;

/// The result of checking an action against the stored approvals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    /// Policy did not escalate the action, or the tenant is in observe mode and opens no approvals.
    NotNeeded,
    /// Policy no longer escalates the call that waited for the open approval with this key. Running the call
    /// closes the approval.
    Obsolete(ApprovalKey),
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
    /// The caller expects the approval with this leaf index, which has expired.
    Expired(u64),
    /// The caller expects the approval with this leaf index, which has ended otherwise or is not stored.
    Ended(u64),
}

impl Review {
    /// Returns the resulting verdict and the reason to report for it.
    pub(super) fn verdict(self, decide: &DecideV1) -> (Verdict, Option<ReasonV1>) {
        match self {
            Self::NotNeeded | Self::Obsolete(_) => (decide.evaluation.verdict.0, None),
            Self::Open(until_ns) => (Verdict::Escalate, Some(ReasonV1::ApprovalOpened(until_ns))),
            Self::Full => (Verdict::Block, Some(ReasonV1::ApprovalsFull)),
            Self::Approved(key) => (decide.review.approved_verdict.0, Some(ReasonV1::Approved(key.leaf_index))),
            Self::ApprovedTargets => (decide.review.approved_verdict.0, Some(ReasonV1::ApprovedTargets)),
            Self::Pending(key) => (Verdict::Escalate, Some(ReasonV1::ApprovalPending(key.leaf_index))),
            Self::Denied(review_leaf_index) => (Verdict::Block, Some(ReasonV1::ApprovalDenied(review_leaf_index))),
            Self::Expired(expected) => (Verdict::Block, Some(ReasonV1::ApprovalExpired(expected))),
            Self::Ended(expected) => (Verdict::Block, Some(ReasonV1::ApprovalEnded(expected))),
        }
    }

    /// Returns `true` if the decision must mention the approval. If another check blocks the
    /// action, no approval is created or used, so the decision mentions none.
    pub(super) fn is_reported(self, verdict: Verdict) -> bool {
        match self {
            Self::Open(_) | Self::Pending(_) => verdict == Verdict::Escalate,
            Self::Approved(_) | Self::ApprovedTargets => verdict.is_allowed(),
            Self::NotNeeded | Self::Obsolete(_) | Self::Full | Self::Denied(_) | Self::Expired(_) | Self::Ended(_) => {
                true
            }
        }
    }
}

impl Ledger {
    /// Returns the approval with this key.
    pub fn approval(&self, key: &ApprovalKey) -> Option<Approval> {
        self.approvals.get(key).cloned()
    }

    /// Iterates over all stored approvals, ordered by hash slot and audit leaf index.
    pub fn approvals(&self) -> impl Iterator<Item = (ApprovalKey, &Approval)> {
        self.approvals.iter().map(|(key, approval)| (*key, approval))
    }

    /// Checks whether an escalated action has a valid approval or needs a new one. Does not modify
    /// the ledger.
    pub(super) fn review(&self, decide: &DecideV1, now_ns: u64) -> Review {
        match (decide.evaluation.verdict.0, decide.review.expected) {
            (Verdict::Escalate, _) => {}
            (Verdict::Allow | Verdict::Restrict, Some(expected)) => return self.review_resumed(decide, expected),
            _ => return Review::NotNeeded,
        }
        let existing = self.find_approval(decide, now_ns);
        if let Some(expected) = decide.review.expected
            && let Some(final_answer) = self.final_answer(decide, expected, existing)
        {
            return final_answer;
        }
        match existing {
            Some(existing) => existing,
            None if decide.is_observed => Review::NotNeeded,
            None => self.review_new_request(decide, now_ns),
        }
    }

    /// Checks a call that has waited for the approval `expected`, and that the policy now allows, for example
    /// because a fact has changed. An answer still applies, and the call may run only once.
    fn review_resumed(&self, decide: &DecideV1, expected: u64) -> Review {
        if let Some(final_answer) = self.final_answer(decide, expected, None) {
            return final_answer;
        }
        let key = ApprovalKey { slot: decide.actor.slot, leaf_index: expected };
        match self.approvals.get(&key) {
            Some(approval) if (approval.session, approval.tool) != (decide.session, decide.tool) => Review::NotNeeded,
            Some(approval) if approval.state == ApprovalState::Pending && approval.corrected_in.is_some() => {
                Review::Pending(key)
            }
            _ => Review::Obsolete(key),
        }
    }

    /// Returns why an action is blocked if the approval `expected`, for which its caller has waited, is no
    /// longer open. `existing` is what applies to the action otherwise.
    fn final_answer(&self, decide: &DecideV1, expected: u64, existing: Option<Review>) -> Option<Review> {
        match existing {
            Some(Review::Denied(_)) => return existing,
            // The caller may still name the approval that this one replaced.
            Some(Review::Pending(key) | Review::Approved(key))
                if self.approvals.get(&key).is_some_and(|approval| approval.previous == Some(expected)) =>
            {
                return None;
            }
            _ => {}
        }

        let Some(approval) = self.expected_approval(decide) else { return Some(Review::Ended(expected)) };
        match approval.state {
            ApprovalState::Pending | ApprovalState::Approved => None,
            ApprovalState::Closed | ApprovalState::Expired if existing == Some(Review::ApprovedTargets) => None,
            ApprovalState::Expired => Some(Review::Expired(expected)),
            _ => Some(approval.denial().map_or(Review::Ended(expected), |denial| Review::Denied(denial.leaf_index))),
        }
    }

    /// Returns the approval that the caller expects, unless it belongs to another agent or user.
    fn expected_approval(&self, decide: &DecideV1) -> Option<&Approval> {
        let key = ApprovalKey { slot: decide.actor.slot, leaf_index: decide.review.expected? };
        self.approvals
            .get(&key)
            .filter(|approval| approval.agent == decide.actor && approval.named_user == decide.named_user)
    }

    /// Returns the approval that a new request is compared with: the one that the caller expects, or else the
    /// newest unused one for the same session and tool.
    fn previous_approval(&self, decide: &DecideV1) -> Option<u64> {
        if decide.review.expected.is_some() {
            return decide.review.expected;
        }
        for (leaf_index, approval) in self.approvals.of_requester(decide.requester()) {
            let is_same_caller = approval.session == decide.session && approval.named_user == decide.named_user;
            if approval.state == ApprovalState::Approved && is_same_caller && approval.tool == decide.tool {
                return Some(leaf_index);
            }
        }
        None
    }

    /// Returns what applies to an escalated action, in this order of precedence: a denial, an
    /// approval, a withdrawn answer, approved targets, or a pending approval.
    fn find_approval(&self, decide: &DecideV1, now_ns: u64) -> Option<Review> {
        let newest = self.approvals.newest(decide.requester(), decide.review.digest);
        sometimes!(
            newest.is_some_and(|(_, approval)| approval.state == ApprovalState::Used),
            "an action matched a used approval"
        );
        let exact = newest.and_then(|(key, approval)| match approval.state {
            ApprovalState::Denied if now_ns < approval.until_ns => {
                approval.denial().map(|denial| Review::Denied(denial.leaf_index))
            }
            ApprovalState::Pending => Some(Review::Pending(key)),
            ApprovalState::Approved => Some(Review::Approved(key)),
            _ => None,
        });
        sometimes!(matches!(exact, Some(Review::Pending(_))), "an action matched a pending approval");
        let was_withdrawn = newest.is_some_and(|(_, approval)| approval.corrected_in.is_some());
        match exact {
            Some(Review::Denied(_) | Review::Approved(_)) => exact,
            Some(Review::Pending(_)) if was_withdrawn => exact,
            _ if self.has_approved_targets(decide, now_ns) => Some(Review::ApprovedTargets),
            _ => exact,
        }
    }

    /// Returns the expiry time of a new approval as [`Review::Open`], or [`Review::Full`] if there
    /// is no room for one or the action cannot be approved.
    fn review_new_request(&self, decide: &DecideV1, now_ns: u64) -> Review {
        let has_terms = decide.review.terms.as_ref().is_some_and(|terms| terms.is_valid());
        if decide.review.digest.is_none() || !has_terms || !self.approvals.has_capacity(decide.requester(), now_ns) {
            sometimes!(true, "an agent requested too many approvals");
            return Review::Full;
        }
        let ttl_ns = u64::from(decide.review.ttl_s.max(1)).saturating_mul(SECOND_NS);
        Review::Open(now_ns.saturating_add(ttl_ns))
    }

    /// Creates or consumes the approval for a decision. This must run before the decision's audit
    /// leaf is added, because a new approval is identified by the index of that leaf.
    pub(super) fn apply_review(&mut self, decide: &DecideV1, review: Review, verdict: Verdict) {
        match review {
            Review::Open(until_ns) if verdict == Verdict::Escalate => self.open_approval(decide, until_ns),
            Review::Obsolete(key) if verdict.is_allowed() => {
                self.end_as_side_effect(key, ApprovalChangeV1::Close { even_if_approved: true });
            }
            Review::Approved(key) if verdict.is_allowed() => {
                sometimes!(true, "an approval was used");
                if let Some(mut approval) = self.approval(&key)
                    && approval.transition(Input::Use, self.now_ns, self.next_leaf).is_ok()
                {
                    self.store_approval(key, approval);
                }
            }
            _ => {}
        }
    }

    fn open_approval(&mut self, decide: &DecideV1, until_ns: u64) {
        let Some(terms) = &decide.review.terms else { return };
        let key = ApprovalKey { slot: decide.actor.slot, leaf_index: self.next_leaf };
        let opened = Approval {
            agent: decide.actor,
            user: decide.user,
            session: decide.session,
            tool: decide.tool,
            owner: terms.owner,
            people: terms.people,
            digest: decide.review.digest,
            kind: decide.kind,
            by_business_rule: decide.evaluation.by_business_rule,
            is_self_reported: decide.is_self_reported,
            at_ns: self.now_ns,
            until_ns,
            first_until_ns: until_ns,
            use_ttl_ns: u64::from(decide.review.ttl_s.clamp(1, APPROVAL_USE_TTL_S_MAX)) * SECOND_NS,
            state: ApprovalState::Pending,
            required: terms.required.clone(),
            answers: Vec::new(),
            withdrawn_by: None,
            corrected_in: None,
            last_leaf_index: Some(key.leaf_index),
            previous: self.previous_approval(decide),
            named_user: decide.named_user,
        };

        // One paused call must not end up with two approvals.
        let is_same_call =
            |old: &Approval| (old.owner, old.session, old.tool) == (opened.owner, opened.session, opened.tool);
        if let Some(leaf_index) = decide.review.expected
            && self.expected_approval(decide).is_some_and(is_same_call)
        {
            self.end_as_side_effect(ApprovalKey { leaf_index, ..key }, ApprovalChangeV1::Cancel);
        }
        self.store_approval(key, opened);
    }

    /// Stores an approval that has not reached its expiry time, and moves its timer to that time. The flagged
    /// messages of its action count as approved unless the approval is taken back.
    fn store_approval(&mut self, key: ApprovalKey, approval: Approval) {
        use ApprovalState::{Approved, Cancelled, Denied, Pending};

        if let Some((old_state, old_until_ns)) = self.approvals.get(&key).map(|old| (old.state, old.until_ns)) {
            self.cancel_timer(old_until_ns, Timer::Approval(key));
            if matches!((old_state, approval.state), (_, Approved) | (Approved, Pending | Denied | Cancelled)) {
                self.sessions.set_approved(&approval.session_key(), approval.digest, approval.state == Approved);
            }
        }
        self.set_timer(approval.until_ns, Timer::Approval(key));
        self.approvals.insert(key, approval);
    }

    /// Applies a requested change to an approval.
    pub(super) fn decide_approval(&mut self, command: &ApprovalDecisionV1) -> OutcomeV1 {
        let key = ApprovalKey { slot: command.slot, leaf_index: command.decision };
        let Some(mut approval) = self.approval(&key) else { return OutcomeV1::NoApproval };
        let old_state = approval.state;
        let event = match approval.transition(Input::Change(command.change), self.now_ns, self.next_leaf) {
            Ok(event) => event,
            Err(rejection) => {
                let leaf_index = approval.last_leaf_index.unwrap_or(key.leaf_index);
                return match rejection {
                    Rejection::Repeated => OutcomeV1::Duplicate { leaf_index, group: None },
                    Rejection::Invalid => OutcomeV1::Conflict { leaf_index, group: None },
                };
            }
        };
        // A denied approval stays behind when its agent moves, and must not be reopened here.
        if !self.owns(key.slot) {
            return OutcomeV1::NoApproval;
        }
        if let Err(stale) = self.use_keys(&approval.agent, command.encryption.as_ref()) {
            return OutcomeV1::Stale(stale);
        }

        if event == ApprovalEvent::Denied && old_state != ApprovalState::Denied && !approval.by_business_rule {
            self.count_denial(&approval);
        }
        if matches!(event, ApprovalEvent::Denied | ApprovalEvent::Withdrawn) && old_state == ApprovalState::Approved {
            sometimes!(true, "an unused approval was withdrawn or denied");
            // An address that was remembered from the approval would still allow the action.
            let decision = RecordPosition { group: GroupId(self.group), leaf_index: key.leaf_index };
            self.targets.revoke_approved_from(&command.targets, decision, self.now_ns);
        }
        let resolution = resolution_of(&key, &approval, event, command.approver);
        self.store_approval(key, approval);
        OutcomeV1::Reviewed(resolution)
    }

    /// Closes the open approvals of an erased agent or person.
    pub(super) fn close_approvals_of(&mut self, subject: SubjectId) {
        for key in self.approvals.of_subject(subject) {
            self.end_as_side_effect(key, ApprovalChangeV1::Close { even_if_approved: true });
        }
    }

    /// Closes or cancels an approval during another command. Its timer adds the audit leaf, as soon as log time
    /// advances.
    fn end_as_side_effect(&mut self, key: ApprovalKey, change: ApprovalChangeV1) {
        if let Some(mut approval) = self.approval(&key)
            && approval.transition(Input::Change(change), self.now_ns, self.next_leaf).is_ok()
        {
            approval.last_leaf_index = None;
            approval.until_ns = self.now_ns.saturating_add(1);
            self.store_approval(key, approval);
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

    /// Handles an approval's timer: the first firing expires the approval, and the second deletes
    /// it. When a command advances log time past the timer, this runs before the command itself. It
    /// adds an audit leaf if the approval's state changes.
    pub(super) fn expire_approval(&mut self, key: ApprovalKey, due_ns: u64) {
        let Some(mut approval) = self.approval(&key) else { return };
        if due_ns > approval.until_ns {
            return self.approvals.remove(&key);
        }
        self.set_timer(approval.due_ns(due_ns), Timer::Approval(key));

        let leaf_index = self.next_leaf;
        let event = if approval.last_leaf_index.is_none() {
            approval.last_leaf_index = Some(leaf_index);
            if approval.state == ApprovalState::Cancelled { ApprovalEvent::Cancelled } else { ApprovalEvent::Closed }
        } else {
            let Ok(event) = approval.transition(Input::Expire, due_ns, leaf_index) else { return };
            sometimes!(true, "an approval expired");
            event
        };
        self.next_leaf += 1;
        let kind = ExpiredKindV1::Approval(resolution_of(&key, &approval, event, KeyedId::NONE));
        self.expired_items.push(ExpiredItem { leaf_index, kind });
        self.approvals.insert(key, approval);
    }
}

fn resolution_of(key: &ApprovalKey, updated: &Approval, event: ApprovalEvent, approver: KeyedId) -> ApprovalResolvedV1 {
    ApprovalResolvedV1 {
        event,
        decision: key.leaf_index,
        slot: key.slot,
        tenant: updated.agent.tenant,
        agent: updated.agent.agent,
        named_user: updated.named_user,
        digest: updated.digest,
        approver,
    }
}
