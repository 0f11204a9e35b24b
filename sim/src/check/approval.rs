//! Checks that an escalated action is allowed only with human approval (see guarantee G3 in
//! ARCHITECTURE.md).
//!
//! If the policy escalated an action and the action was allowed, its decision must reference an
//! approval for the same action. That approval must have been created earlier in the same log, and it
//! must be unused and unexpired. Enough different people must have approved it, and their answers must
//! not have been withdrawn or overruled since. Every change that the cluster acknowledged must be in the
//! log. Identical actions must share one pending approval.
//!
//! Approved targets can take the place of the approval, but only for an agent and a user for whom an
//! approver has approved targets.

use std::collections::{BTreeMap, BTreeSet};

use nethical_audit::leaf::{ApprovalLeaf, LeafEvent, reason};
use nethical_policy::rule_hash;
use nethical_protocol::decision::{ApprovalEvent, Verdict};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, LogId};

use super::{CheckInput, LogReplica, RecordedDecision};
use crate::plan::tenants::TWO_PERSON_RULE;

/// The state of an approval at the current position of the log replay.
struct ApprovalRecord<'a> {
    opened_by: RecordedDecision<'a>,
    ttl_ns: u64,
    until_ns: u64,
    approved_by: BTreeSet<KeyedId>,
    denied_by: BTreeSet<KeyedId>,
    /// The event that ended the approval.
    end: Option<ApprovalEvent>,
}

impl ApprovalRecord<'_> {
    fn has_enough_approvers(&self) -> bool {
        let needs_two = self.opened_by.decision.rules.contains(&rule_hash(TWO_PERSON_RULE));
        self.approved_by.len() > usize::from(needs_two)
    }
}

type Approvals<'a> = BTreeMap<u64, ApprovalRecord<'a>>;

/// Finds approvals that were accepted although they were invalid. Also finds changes that the cluster
/// acknowledged but that are missing from the log.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    let mut violations = check_target_owners(input);
    let mut logged = BTreeSet::new();
    for (group, log) in input.longest_logs() {
        violations.extend(check_log(input, group, log, &mut logged));
    }
    for (id, event) in input.history.resolutions() {
        let is_partial = event == ApprovalEvent::Approved && logged.contains(&(id, ApprovalEvent::PartlyApproved));
        if !logged.contains(&(id, event)) && !is_partial {
            violations.push(format!("approval {id}: the event {event:?} was acknowledged, but is not in the log"));
        }
    }
    violations
}

/// Finds decisions that used approved targets although their user never had any. It considers all logs
/// together, because targets move with their agent.
fn check_target_owners(input: &CheckInput<'_>) -> Vec<String> {
    let logs = input.longest_logs();
    let leaves = logs.values().flat_map(|log| &log.leaves);
    let owners: BTreeSet<_> = leaves
        .clone()
        .filter_map(|leaf| match &leaf.event {
            LeafEvent::TargetsChanged(changed) if changed.until_ns > 0 => Some((changed.agent, changed.user)),
            _ => None,
        })
        .collect();
    let misused = leaves.filter(|leaf| {
        let LeafEvent::Decision(decision) = &leaf.event else { return false };
        decision.reason_value(reason::APPROVED_TARGETS).is_some() && !owners.contains(&(decision.agent, decision.user))
    });
    misused
        .map(|leaf| {
            format!("partition {} leaf {}: the action used another user's targets", leaf.group, leaf.leaf_index)
        })
        .collect()
}

fn check_log(
    input: &CheckInput<'_>,
    group: GroupId,
    log: &LogReplica,
    logged: &mut BTreeSet<(DecisionId, ApprovalEvent)>,
) -> Vec<String> {
    let mut approvals = Approvals::new();
    let mut violations = Vec::new();
    // An approval that ends as a side effect is no longer pending, although its record comes later.
    let mut ended_early = BTreeSet::new();
    for leaf in &log.leaves {
        if let LeafEvent::ApprovalDecided(approval_leaf) = &leaf.event
            && is_side_effect(approval_leaf)
        {
            ended_early.insert(approval_leaf.decision_leaf_index);
        }
    }
    let mut decisions = input.decisions(log).peekable();
    for leaf in &log.leaves {
        let violation = match &leaf.event {
            LeafEvent::Decision(_) => {
                let decision = decisions.next_if(|recorded| recorded.leaf.leaf_index == leaf.leaf_index);
                decision.and_then(|recorded| apply_decision(&mut approvals, &ended_early, recorded))
            }
            LeafEvent::ApprovalDecided(approval_leaf) => {
                let id =
                    DecisionId { log: LogId { group, era: leaf.era }, leaf_index: approval_leaf.decision_leaf_index };
                logged.insert((id, ApprovalEvent::ALL[usize::from(approval_leaf.event)]));
                apply_resolution(&mut approvals, approval_leaf, leaf.now_ns)
            }
            _ => None,
        };
        violations.extend(violation.map(|message| format!("partition {group} leaf {}: {message}", leaf.leaf_index)));
    }
    violations
}

/// Returns `true` if an erasure or a changed call may have ended the approval. The record then follows in the
/// next log entry, which may be after the expiry time.
fn is_side_effect(approval_leaf: &ApprovalLeaf) -> bool {
    let event = ApprovalEvent::ALL[usize::from(approval_leaf.event)];
    matches!(event, ApprovalEvent::Closed | ApprovalEvent::Cancelled) && approval_leaf.approver.is_none()
}

/// Updates `approvals` with a recorded transition. Returns a message if it is invalid.
fn apply_resolution(approvals: &mut Approvals<'_>, approval_leaf: &ApprovalLeaf, now_ns: u64) -> Option<String> {
    let id = approval_leaf.decision_leaf_index;
    let Some(approval) = approvals.get_mut(&id) else {
        return Some(format!("resolves approval {id}, which was never created"));
    };
    let event = ApprovalEvent::ALL[usize::from(approval_leaf.event)];
    let approver = approval_leaf.approver;
    let is_in_time =
        is_side_effect(approval_leaf) || (event == ApprovalEvent::Expired) == (now_ns >= approval.until_ns);
    let mut is_valid = approval.end.is_none() && is_in_time;
    match event {
        ApprovalEvent::Approved | ApprovalEvent::PartlyApproved => {
            approval.denied_by.remove(&approver);
            is_valid &= approval.denied_by.is_empty() && approval.approved_by.insert(approver);
            is_valid &= approval.has_enough_approvers() == (event == ApprovalEvent::Approved);
            if event == ApprovalEvent::Approved {
                approval.until_ns = approval.until_ns.max(now_ns + approval.ttl_ns);
            }
        }
        ApprovalEvent::Denied => {
            approval.approved_by.clear();
            is_valid &= approval.denied_by.insert(approver);
        }
        ApprovalEvent::Withdrawn => {
            if !approval.approved_by.remove(&approver) && !approval.denied_by.remove(&approver) {
                is_valid &= !approval.approved_by.is_empty();
                approval.approved_by.clear();
            }
        }
        _ => {
            is_valid &= approval.denied_by.is_empty();
            approval.end = Some(event);
        }
    }
    (!is_valid).then(|| format!("approval {id} makes the invalid transition {event:?}"))
}

/// Records in `approvals` the approval that a decision creates or uses. Returns a message if the
/// decision is a violation.
fn apply_decision<'a>(
    approvals: &mut Approvals<'a>,
    ended_early: &BTreeSet<u64>,
    recorded: RecordedDecision<'a>,
) -> Option<String> {
    let decision = recorded.decision;
    let reason_value = |kind: u8| {
        decision.reasons.iter().find(|(reason_kind, _)| *reason_kind == kind).map(|(_, reason_value)| *reason_value)
    };
    let is_allowed = decision.verdict <= Verdict::Restrict as u8;
    if let Some(until_ns) = reason_value(reason::APPROVAL_OPENED) {
        let duplicate = approvals
            .iter()
            .find(|(index, approval)| is_pending_for(approval, &recorded) && !ended_early.contains(index))
            .map(|(index, _)| *index);
        let ttl_ns = until_ns.saturating_sub(recorded.leaf.now_ns);
        let (approved_by, denied_by) = Default::default();
        approvals.insert(
            recorded.leaf.leaf_index,
            ApprovalRecord { opened_by: recorded, ttl_ns, until_ns, approved_by, denied_by, end: None },
        );
        if let Some(index) = duplicate {
            return Some(format!("the action created an approval, although approval {index} was pending for it"));
        }
    }
    let is_escalated = decision.policy_verdict == Verdict::Escalate as u8;
    match reason_value(reason::APPROVED) {
        None if reason_value(reason::APPROVED_TARGETS).is_some() => None,
        None if is_escalated && is_allowed => Some("an escalated action was allowed without an approval".into()),
        None => None,
        Some(id) if !is_allowed => Some(format!("a denied action used approval {id}")),
        Some(id) => match approvals.get_mut(&id) {
            None => Some(format!("the action used approval {id}, which this log never created")),
            Some(approval) => {
                let flaw = invalid_reason(approval, &recorded);
                approval.end = Some(ApprovalEvent::Used);
                flaw.map(|flaw| format!("the action used approval {id}, which {flaw}"))
            }
        },
    }
}

/// Returns `true` if the approval is pending for an identical action. The same rules must have
/// matched too.
fn is_pending_for(approval: &ApprovalRecord<'_>, recorded: &RecordedDecision<'_>) -> bool {
    let opened = approval.opened_by.decision;
    let current = recorded.decision;
    let is_same = opened.tenant == current.tenant && opened.content_mac == current.content_mac;
    let is_pending = approval.end.is_none() && approval.denied_by.is_empty() && !approval.has_enough_approvers();
    is_same && opened.rules == current.rules && is_pending
}

/// Returns the reason why the approval cannot authorize the decision, or `None` if the approval is
/// valid.
fn invalid_reason(approval: &ApprovalRecord<'_>, recorded: &RecordedDecision<'_>) -> Option<&'static str> {
    let opened = approval.opened_by.decision;
    let current = recorded.decision;
    let ids = |leaf: &nethical_audit::leaf::DecisionLeaf| {
        [leaf.tenant, leaf.agent, leaf.session, leaf.cohort, leaf.tool, leaf.region, leaf.resource]
    };
    let content = |recorded: &RecordedDecision<'_>| recorded.operation.map(|operation| operation.content.clone());
    let is_same_action =
        ids(opened) == ids(current) && opened.action_kind == current.action_kind && opened.costs == current.costs;
    match approval {
        _ if !approval.has_enough_approvers() => Some("had too few approvers"),
        _ if approval.end.is_some() => Some("had already ended"),
        _ if recorded.leaf.now_ns >= approval.until_ns => Some("had expired"),
        _ if !is_same_action || content(&approval.opened_by) != content(recorded) => Some("is for another action"),
        _ => None,
    }
}
