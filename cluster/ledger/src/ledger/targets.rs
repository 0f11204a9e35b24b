//! Approves, revokes and proposes targets (see [`crate::targets`]).
//!
//! Only the command `ChangeTargets`, which an approver requests, approves a target. A decision reads
//! the targets when it is applied, so a revocation covers every later log position (G6).

use nethical_protocol::decision::{ApprovalState, Verdict};
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::limits::{TARGET_TTL_S_DEFAULT, TARGET_TTL_S_MAX, TARGETS_PER_ACTION_MAX};

use super::Ledger;
use super::expire::SWEPT_PER_DECISION;
use crate::approval::ApprovalKey;
use crate::command::{ChangeTargetsV1, DecideV1, RecordPosition, TargetAuthor, TargetChangeV1};
use crate::outcome::{DecidedV1, OutcomeV1};
use crate::targets::{TargetEntry, TargetStatus, Targets};

const SECOND_NS: u64 = 1_000_000_000;

impl Ledger {
    /// Returns the approved and proposed targets.
    pub fn targets(&self) -> &Targets {
        &self.targets
    }

    /// Returns `true` if approved targets cover every cause of an action's escalation.
    pub(super) fn has_approved_targets(&self, decide: &DecideV1, now_ns: u64) -> bool {
        let Some(targets) = decide.review.targets.as_deref() else { return false };
        !targets.ids.is_empty() && targets.ids.iter().all(|id| self.targets.approved.get(*id, now_ns).is_some())
    }

    /// Approves or revokes targets. Either change also removes any proposals of them.
    pub(super) fn change_targets(&mut self, command: &ChangeTargetsV1) -> OutcomeV1 {
        let ids = &command.targets.ids;
        if !self.owns(command.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        if !self.tenants.contains_key(&command.actor.tenant) {
            return OutcomeV1::UnknownTenant;
        }
        let is_already_revoked = command.change == TargetChangeV1::Revoke
            && ids.iter().all(|id| self.targets.get(*id, self.now_ns).is_none());
        if is_already_revoked || !(1..=TARGETS_PER_ACTION_MAX).contains(&ids.len()) {
            return OutcomeV1::NoEffect;
        }
        if self.contradicts_approval(command) {
            return OutcomeV1::Conflict { leaf_index: command.decision.leaf_index, group: None };
        }
        if let Err(stale) = self.use_keys(&command.actor, command.encryption.as_ref()) {
            return OutcomeV1::Stale(stale);
        }

        for id in ids {
            self.targets.proposed.remove(*id);
        }
        let until_ns = match command.change {
            TargetChangeV1::Approve { ttl_s, author, .. } => self.approve_targets(command, ttl_s, author),
            TargetChangeV1::Revoke => {
                for id in ids {
                    self.targets.approved.remove(*id);
                }
                0
            }
        };
        OutcomeV1::TargetsChanged { until_ns }
    }

    /// Returns `true` if a command would approve the targets of an action that is denied, or whose approval was
    /// withdrawn after the answer that the command follows.
    fn contradicts_approval(&self, command: &ChangeTargetsV1) -> bool {
        let TargetChangeV1::Approve { follows_answer, .. } = command.change else { return false };
        let key = ApprovalKey { slot: command.actor.slot, leaf_index: command.decision.leaf_index };
        let approval = if command.decision.group.0 == self.group { self.approvals.get(&key) } else { None };
        match approval.map(|approval| approval.state) {
            Some(ApprovalState::Denied) => true,
            None | Some(ApprovalState::Approved | ApprovalState::Used) => false,
            Some(_) => follows_answer,
        }
    }

    /// Stores the targets of a command as approved, and returns their expiry time.
    fn approve_targets(&mut self, command: &ChangeTargetsV1, ttl_s: u64, author: TargetAuthor) -> u64 {
        let entry = TargetEntry {
            agent: command.actor,
            named_user: command.named_user,
            people: command.targets.people,
            decision: command.decision,
            until_ns: self.now_ns.saturating_add(ttl_s.clamp(1, TARGET_TTL_S_MAX) * SECOND_NS),
            status: TargetStatus::Approved { record: self.next_record_position(), author },
        };
        let approved: Vec<(KeyedId, TargetEntry)> = command.targets.ids.iter().map(|id| (*id, entry)).collect();
        self.targets.approved.put(&approved);
        entry.until_ns
    }

    /// Proposes the targets of an action that would have needed approval but for the tenant's observe
    /// mode. An action that would have been blocked proposes nothing. This must run before the
    /// decision's audit leaf is added.
    pub(super) fn propose_targets(&mut self, decide: &DecideV1, decided: &DecidedV1) {
        let Some(targets) = decide.review.targets.as_deref() else { return };
        self.targets.sweep(self.now_ns, SWEPT_PER_DECISION);
        let would_have_escalated =
            decide.is_observed && decided.verdict.is_allowed() && decided.strictest_verdict() == Verdict::Escalate;
        if !would_have_escalated {
            return;
        }

        let mut proposed = Vec::new();
        for id in targets.ids.iter().take(TARGETS_PER_ACTION_MAX) {
            let count = match self.targets.get(*id, self.now_ns).map(|existing| existing.status) {
                Some(TargetStatus::Approved { .. }) => continue,
                Some(TargetStatus::Proposed { count }) => count.saturating_add(1),
                None => 1,
            };
            let entry = TargetEntry {
                agent: decide.actor,
                named_user: decide.named_user,
                people: targets.people,
                decision: self.next_record_position(),
                until_ns: self.now_ns.saturating_add(TARGET_TTL_S_DEFAULT * SECOND_NS),
                status: TargetStatus::Proposed { count },
            };
            proposed.push((*id, entry));
        }
        self.targets.proposed.put(&proposed);
    }

    /// Returns the position of the audit record of the command that is being applied.
    fn next_record_position(&self) -> RecordPosition {
        RecordPosition { group: GroupId(self.group), leaf_index: self.next_leaf }
    }
}
