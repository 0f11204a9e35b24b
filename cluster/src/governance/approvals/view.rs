//! Builds the API's view of an approval from the ledger's entry and the encrypted audit bodies.

use std::collections::BTreeMap;

use nethical_analysis::workspace_of;
use nethical_audit_store::body::BodyV1;
use nethical_ledger::approval::{Answer, Approval};
use nethical_ledger::command::TargetsV1;
use nethical_protocol::action::Action;
use nethical_protocol::api::{ApprovalAnswer, ApprovalView, Target, TargetScope};
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::ids::DecisionId;
use nethical_protocol::json::Json;
use nethical_protocol::size::encoded_bytes;

use crate::audit::reader::details::{describe_sources, read_one};
use crate::audit::reader::entry::read_decision_partial;
use crate::audit::reader::summary;
use crate::decide::actor::targets::digests;
use crate::governance::approvals::{Approvals, changes, eligibility};

/// The fields of an action that a list includes.
const LISTED_FIELDS: [&str; 6] = ["tenant", "agent", "session", "user", "kind", "name"];

/// How much an approval's view contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Summary,
    Full,
}

/// Builds the view for a reviewer, with the details from those audit bodies that this node can decrypt. Also
/// returns the size of the decision's body in bytes.
pub(super) async fn approval_view(
    approvals: &Approvals,
    id: DecisionId,
    approval: &Approval,
    detail: Detail,
) -> (ApprovalView, usize) {
    let mut view = state_view(approvals, id, approval);
    view.previous = approval.previous.map(|leaf_index| record_id(approvals, id, leaf_index));

    // The action's details are in the record of the escalated decision.
    let mut body_bytes = 0;
    if let Ok((decision, body)) = read_decision_partial(&approvals.reader, id).await {
        view.reasons = decision.map(|decision| decision.reasons).unwrap_or_default();
        if let Some(body) = body.into_body() {
            body_bytes = encoded_bytes(&body);
            describe_action(approvals, &mut view, approval, body, detail);
        }
    }
    describe_sources(&approvals.reader, Vec::from_iter(view.source.as_mut())).await;

    if detail == Detail::Full
        && let Some(previous) = view.previous
        && let Some(action) = &view.action
        && let Some(record) = read_one(&approvals.reader, previous).await
        && let Some(previous_body) = record.body.into_body()
    {
        view.changes = changes::between(&previous_body.to_json(), action);
    }

    let first_read = if detail == Detail::Full { 0 } else { approval.answers.len().saturating_sub(1) };
    for answer in &approval.answers[first_read..] {
        let answer = read_answer(approvals, id, answer).await;
        view.decided_in = Some(answer.record);
        view.decided_at_ns = answer.at_ns;
        view.approver.clone_from(&answer.approver);
        view.reason.clone_from(&answer.reason);
        if detail == Detail::Full {
            view.answers.push(answer);
        }
    }
    (view, body_bytes)
}

/// Builds the view for the requester. It names no approver, and does not repeat the action.
pub(super) async fn requester_view(approvals: &Approvals, id: DecisionId, approval: &Approval) -> ApprovalView {
    let mut view = state_view(approvals, id, approval);
    if approval.state == ApprovalState::Pending
        && let Some(record) = read_one(&approvals.reader, id).await
        && let Some(BodyV1::Decision { attributes, .. }) = record.body.into_body()
    {
        view.waiting_for = eligibility::waiting_for(&attributes.approvers, approval);
    }
    if let Some(answer) = approval.answers.last() {
        let answer = read_answer(approvals, id, answer).await;
        view.decided_at_ns = answer.at_ns;
        view.reason = if answer.approves { None } else { answer.reason };
    }
    view
}

/// Builds the part of a view that needs no audit record.
fn state_view(approvals: &Approvals, id: DecisionId, approval: &Approval) -> ApprovalView {
    let mut view = ApprovalView::new(id, approval.state, approval.at_ns, approval.until_ns);
    if approval.has_ended() {
        view.ended_in = approval.last_leaf_index.map(|leaf_index| record_id(approvals, id, leaf_index));
    }
    view
}

fn describe_action(approvals: &Approvals, view: &mut ApprovalView, approval: &Approval, body: BodyV1, detail: Detail) {
    let BodyV1::Decision { action, attributes, .. } = &body else { return };
    view.tenant = Some(action.tenant.clone());
    view.agent = Some(action.agent.clone());
    view.user = Some(action.verified_user().to_owned()).filter(|user| !user.is_empty());
    view.waiting_for = eligibility::waiting_for(&attributes.approvers, approval);

    let control_view = approvals.control_cache.view();
    view.summary = summary::summarize_body(&control_view.detectors(&approvals.reader.compile_cache.detectors), &body);
    view.source = summary::taint_source(&control_view, view.id.log.group, &body);
    if approval.state != ApprovalState::Denied
        && let Ok((_, targets)) = targets_of(approvals, &body)
    {
        view.targets = targets.to_vec();
        view.scope = Some(scope_of(action));
    }
    match detail {
        Detail::Summary => describe_without_content(view, body),
        Detail::Full => view.action = Some(body.to_json()),
    }
}

/// Reads the approver's name and reason from the audit record of an answer to approval `id`.
async fn read_answer(approvals: &Approvals, id: DecisionId, answer: &Answer) -> ApprovalAnswer {
    let record = record_id(approvals, id, answer.leaf_index);
    let mut view = ApprovalAnswer { approves: answer.approves(), record, approver: None, reason: None, at_ns: None };
    if let Some(record) = read_one(&approvals.reader, record).await {
        view.at_ns = Some(record.leaf.now_ns);
        if let Some(BodyV1::Approval(body)) = record.body.into_body() {
            view.approver = Some(body.approver);
            view.reason = Some(body.reason);
        }
    }
    view
}

/// Returns the id of a record in the same audit log as approval `id`.
fn record_id(approvals: &Approvals, id: DecisionId, leaf_index: u64) -> DecisionId {
    approvals.topology.latest().decision_id(id.log.group, leaf_index)
}

/// Sets the view's action to the [`LISTED_FIELDS`] of `body`.
fn describe_without_content(view: &mut ApprovalView, mut body: BodyV1) {
    let BodyV1::Decision { action, .. } = &mut body else { return };
    // A redacted secret can hide a part of the action, which the list's reader could not notice.
    if let Some(summary) = &mut view.summary {
        let content = [&action.args_json, &action.context_json, &action.resource_id];
        summary.incomplete |= content.iter().any(|text| text.contains("[SECRET"));
    }

    // Avoid parsing the arguments, which can be large.
    action.args_json.clear();
    let fields = body.to_json();
    view.action =
        Some(Json::from_serializable(&BTreeMap::from(LISTED_FIELDS.map(|name| (name, fields[name].clone())))));
}

/// Returns the targets of a recorded decision, both as the ledger identifies them and in readable form,
/// or the reason why they cannot be approved.
pub(super) fn targets_of<'b>(approvals: &Approvals, body: &'b BodyV1) -> Result<(&'b TargetsV1, &'b [Target]), String> {
    let BodyV1::Decision { action, attributes, .. } = body else {
        return Err("the audit record is not a decision".to_owned());
    };
    let keyed_targets = match &attributes.targets {
        Some(Ok(keyed_targets)) => keyed_targets,
        Some(Err(refusal)) => return Err(refusal.clone()),
        None => return Err("the policy did not require approval".to_owned()),
    };

    // The recorded digests are those of the original action. If redaction has changed a target, its
    // digest differs, and the approver could not see what is approved. An address is accepted, because
    // its ending or domain remains, and the tenant has chosen to review all of its actions that way.
    let tenant = approvals.control_cache.tenant(&action.tenant).map_err(|problem| problem.detail)?;
    let targets = attributes.analysis.targets.as_slice();
    let mut stored = targets.iter().zip(digests(&tenant, action, attributes.target_owner, targets));
    if stored.any(|(target, digest)| !target.is_address() && !keyed_targets.ids.contains(&digest)) {
        return Err("a part of the action was redacted before it was stored".to_owned());
    }
    Ok((keyed_targets, targets))
}

/// Returns the actions that the targets of `action` are approved for.
pub(super) fn scope_of(action: &Action) -> TargetScope {
    let user = Some(action.user.clone()).filter(|user| !user.is_empty());
    let is_user_unverified = user.is_some() && action.is_self_reported;
    TargetScope { agent: action.agent.clone(), user, is_user_unverified, workspace: workspace_of(action) }
}
