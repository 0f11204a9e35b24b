//! Approves, lists and revokes targets. The ledger of the agent's partition stores them as keyed
//! digests, and this module adds their text from the audit trail.
//!
//! The leader records the targets of every escalation, so a request cannot choose what it approves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use hex::FromHex;

use nethical_audit_store::body::BodyV1;
use nethical_env::timeout;
use nethical_ledger::command::{
    ChangeTargetsV1, RecordPosition, TargetAuthor, TargetChangeV1, TargetsV1, credential_hash,
};
use nethical_ledger::targets::{TargetEntry, TargetStatus};
use nethical_protocol::api::{
    AnswerRequest, ApprovalView, ApproveRequest, ApproveTargetsRequest, ApprovedTarget, BodyState, NewTargets,
    RevokedTarget, Target, TargetList, TargetQuery, check_bytes,
};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId};
use nethical_protocol::limits::{
    APPROVAL_TTL_S_MAX, REASON_BYTES_MAX, TARGET_TTL_S_DEFAULT, TARGET_TTL_S_MAX, TARGETS_PAGE_MAX,
};

use crate::audit::reader::decrypt_body::DecryptedBody;
use crate::audit::reader::details::read_each;
use crate::audit::reader::entry::{read_decision, read_stored};
use crate::decide::actor::command::actor_keys;
use crate::decide::actor::targets::{parse_target_id, target_id};
use crate::governance::approvals::eligibility::check_not_requester;
use crate::governance::approvals::messages::{AnswerV1, ChangeTargetsRequestV1, TargetFilterV1, TargetsRequestV1};
use crate::governance::approvals::view::{self, Detail, scope_of};
use crate::governance::approvals::{Approvals, review};
use crate::replicas::leaders::{call_leader, group_of_agent, read_owners};
use crate::runtime::rpc::REQUEST_TIMEOUT;

pub(crate) mod authored;
mod leader;

/// Default page size.
const PAGE_DEFAULT: usize = 50;
/// Time limit for reading the audit records of one page. The targets that remain have no text.
const READS_TIME_MAX: Duration = Duration::from_secs(8);

/// Which of a decision's targets to approve.
#[derive(Clone, Copy)]
enum Selection {
    All,
    Addresses,
    One(KeyedId),
}

/// An entry in the ledger of the partition `group`.
struct StoredTarget {
    group: GroupId,
    digest: KeyedId,
    entry: TargetEntry,
}

/// Approves an action and, on request, the addresses that caused its escalation. A repeated answer approves no
/// addresses, because they may have been revoked since the first.
///
/// # Errors
/// Returns the errors of [`review::answer`], or `outcome-unknown` if only the second step failed. Returns
/// `invalid-change` and approves nothing if there is no address to remember.
pub async fn approve_action(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: DecisionId,
    request: ApproveRequest,
) -> Result<ApprovalView, Problem> {
    let ApproveRequest { approver, reason, ttl_s, remember } = request;
    let approver = review::approver_name(&caller, approver)?;
    check_bytes("reason", &reason, REASON_BYTES_MAX)?;
    review::check_ttl(ttl_s, APPROVAL_TTL_S_MAX)?;
    let approval = review::fetch(&approvals, id).await?;
    if remember {
        let (shown, _) = Box::pin(view::approval_view(&approvals, id, &approval, Detail::Summary)).await;
        if !approval.has_ended() && shown.addresses_to_remember().next().is_none() {
            let detail = format!("approval {id} has no user or no address to remember; approve it without remembering");
            return Err(Problem::new(Code::InvalidChange, detail));
        }
    }

    let request = ApproveTargetsRequest { approver: approver.clone(), reason: reason.clone(), ttl_s: 0 };
    let ttl_s = u32::try_from(ttl_s).ok().filter(|ttl_s| *ttl_s > 0);
    let answer = AnswerV1::Approve { ttl_s, seen_leaf_index: approval.last_leaf_index.unwrap_or(id.leaf_index) };
    let view =
        Box::pin(review::answer(approvals.clone(), caller.clone(), id, answer, AnswerRequest { approver, reason }))
            .await?;
    if !remember || view.replayed {
        return Ok(view);
    }

    let remembered = Box::pin(approve(&approvals, &caller, id, request, Selection::Addresses)).await.map_err(|problem| {
        if problem.code == Code::ApprovalConflict {
            return problem;
        }
        let detail = format!(
            "action {id} is approved, but its addresses may not have been remembered ({}); check `nethical approval \
             targets`",
            problem.detail
        );
        Problem::new(Code::OutcomeUnknown, detail)
    })?;
    Ok(ApprovalView { remembered, ..view })
}

/// Approves all targets of the escalation `id`, and closes its approval if that is still open. Otherwise
/// the approval could allow an action after the targets have been revoked.
///
/// # Errors
/// Returns `invalid-change` if the targets cannot be approved, and `approval-conflict` if an approver
/// has denied the action. Returns `outcome-unknown` if the approval could not be closed.
pub async fn always_allow(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: DecisionId,
    request: ApproveTargetsRequest,
) -> Result<NewTargets, Problem> {
    let state = match Box::pin(review::fetch(&approvals, id)).await {
        Ok(approval) => Some(approval.state),
        // The targets come from the audit record, so they can be approved without a stored approval.
        Err(problem) if problem.code == Code::NotFound => None,
        Err(problem) => return Err(problem),
    };
    if state == Some(ApprovalState::Denied) {
        let detail = format!("{id} cannot be always allowed: an approver has denied it");
        return Err(Problem::new(Code::ApprovalConflict, detail));
    }

    let targets = Box::pin(approve(&approvals, &caller, id, request, Selection::All)).await?;
    if state.is_some_and(ApprovalState::is_open) {
        Box::pin(review::close_if_open(&approvals, id, "approved targets cover the action")).await.map_err(|problem| {
            let detail = format!(
                "the targets were approved, but approval {id} may still be open ({}); repeat the request to close it",
                problem.detail
            );
            Problem::new(Code::OutcomeUnknown, detail)
        })?;
    }
    Ok(NewTargets { targets })
}

/// Approves one proposed target, but not the other targets of the action that proposed it.
///
/// # Errors
/// Returns `not-found` for an unknown target or for a target of another tenant than `tenant`.
pub async fn accept(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: String,
    tenant: Option<String>,
    request: ApproveTargetsRequest,
) -> Result<NewTargets, Problem> {
    let StoredTarget { digest, entry, .. } = Box::pin(find(&approvals, &id, tenant.as_deref())).await?;
    let decision = record_id(&approvals, entry.decision);
    let targets = Box::pin(approve(&approvals, &caller, decision, request, Selection::One(digest))).await?;
    Ok(NewTargets { targets })
}

/// Approves the targets of the escalation `id` that `selection` includes, and returns them.
async fn approve(
    approvals: &Approvals,
    caller: &Caller,
    id: DecisionId,
    request: ApproveTargetsRequest,
    selection: Selection,
) -> Result<Vec<ApprovedTarget>, Problem> {
    let ApproveTargetsRequest { approver, reason, ttl_s } = request;
    check_bytes("reason", &reason, REASON_BYTES_MAX)?;
    review::check_ttl(ttl_s, TARGET_TTL_S_MAX)?;
    let approver = review::approver_name(caller, approver)?;

    let refusal_error =
        |message: &str| Problem::new(Code::InvalidChange, format!("{id} cannot be always allowed: {message}"));
    let (_, body) = Box::pin(read_decision(&approvals.reader, id)).await?;
    let Some(body @ BodyV1::Decision { action, attributes, .. }) = &body else {
        return Err(refusal_error("the audit record contains no readable action"));
    };
    let (keyed_targets, targets) = view::targets_of(approvals, body).map_err(|message| refusal_error(&message))?;
    let mut selected: Vec<(KeyedId, Target)> = keyed_targets.ids.iter().copied().zip(targets.iter().cloned()).collect();
    selected.retain(|(digest, target)| match selection {
        Selection::All => true,
        Selection::Addresses => target.is_address(),
        Selection::One(only) => *digest == only,
    });
    let named_user = read_stored(&approvals.reader, id).await?.leaf.event.user();
    let tenant = approvals.control_cache.tenant(&action.tenant)?;
    check_not_requester(&tenant, &approver, id, named_user, attributes)?;

    // A `ttl_s` of 0 requests the default, which is longer for addresses than for other targets.
    let are_addresses = selected.iter().all(|(_, target)| target.is_address());
    let default_ttl_s = if are_addresses { TARGET_TTL_S_MAX } else { TARGET_TTL_S_DEFAULT };
    let ttl_s = if ttl_s == 0 { default_ttl_s } else { ttl_s };
    let command = ChangeTargetsV1 {
        actor: actor_keys(&tenant, &action.agent),
        named_user,
        targets: TargetsV1 { ids: selected.iter().map(|(digest, _)| *digest).collect(), people: keyed_targets.people },
        decision: RecordPosition { group: id.log.group, leaf_index: id.leaf_index },
        change: TargetChangeV1::Approve {
            ttl_s,
            author: TargetAuthor::from_credential(&caller.credential),
            follows_answer: matches!(selection, Selection::Addresses),
        },
        approver: tenant.keys.keyed_id("approver", &approver),
        body_commitment: [0; 32],
        encryption: None,
    };
    let group = group_of_agent(&approvals.replicas, &action.tenant, &action.agent)?;
    let request = ChangeTargetsRequestV1 { group, command, approver, reason };
    let expires_at_ns = call_leader(&approvals.replicas, group, &request, REQUEST_TIMEOUT).await?;

    let target_view = |(digest, target): (KeyedId, Target)| ApprovedTarget {
        id: target_id(group, digest),
        tenant: action.tenant.clone(),
        decision: id,
        target: Some(target),
        scope: Some(scope_of(action)),
        body_state: None,
        count: None,
        approver: Some(request.approver.clone()),
        reason: Some(request.reason.clone()),
        expires_at_ns,
    };
    Ok(selected.into_iter().map(target_view).collect())
}

/// Revokes an approved target, or dismisses a proposed one.
///
/// # Errors
/// Returns `not-found` for an unknown target or for a target of another tenant than `tenant`.
pub async fn revoke(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: String,
    tenant: Option<String>,
) -> Result<RevokedTarget, Problem> {
    let StoredTarget { group, digest, entry } = Box::pin(find(&approvals, &id, tenant.as_deref())).await?;
    let request = leader::revocation_request(&approvals, group, digest, &entry, &caller.name)?;
    call_leader(&approvals.replicas, group, &request, REQUEST_TIMEOUT).await?;
    Ok(RevokedTarget { id })
}

/// Finds the approved or proposed target with this id, among those of `tenant` if it is set.
async fn find(approvals: &Approvals, id: &str, tenant: Option<&str>) -> Result<StoredTarget, Problem> {
    let malformed = || Problem::new(Code::MalformedRequest, "invalid id: copy it from `nethical approval targets`");
    let not_found =
        || Problem::new(Code::NotFound, format!("there is no target {id}; it may have expired or been revoked"));
    let (group, digest) = parse_target_id(id).ok_or_else(malformed)?;
    if !approvals.topology.has_partition(group) {
        return Err(not_found());
    }
    approvals.replicas.residency().check_partition(group)?;

    let tenant = approvals.control_cache.tenant_filter(tenant)?;
    let filter = TargetFilterV1 { digest: Some(digest), tenant, ..TargetFilterV1::default() };
    let (mut matches, unresponsive) = query_partitions(approvals, &[group], &filter, 1).await;
    match (matches.pop(), unresponsive.first()) {
        (Some(target), _) => Ok(target),
        (None, None) => Err(not_found()),
        (None, Some(group)) => {
            let detail = format!("partition {group} may have the target, but did not respond; run `nethical status`");
            Err(Problem::new(Code::NoQuorum, detail).retry_after_ms(1_000))
        }
    }
}

/// Requests up to `count` targets from each partition in the homes of `groups`. Returns them sorted by
/// digest, and the partitions that did not respond.
async fn query_partitions(
    approvals: &Approvals,
    groups: &[GroupId],
    filter: &TargetFilterV1,
    count: usize,
) -> (Vec<StoredTarget>, Vec<u32>) {
    let count = count as u64;
    let request = |group, handoffs_finished_below| TargetsRequestV1 {
        group,
        handoffs_finished_below,
        filter: filter.clone(),
        count,
    };
    let (responses, unresponsive) = read_owners(&approvals.replicas, groups, request, REQUEST_TIMEOUT).await;
    let mut targets = Vec::new();
    for (group, entries) in responses {
        targets.extend(entries.into_iter().map(|(digest, entry)| StoredTarget { group, digest, entry }));
    }
    targets.sort_by_key(|target| target.digest);
    targets.dedup_by_key(|target| target.digest);
    (targets, unresponsive)
}

/// Returns one page of the approved or proposed targets that have not expired.
pub async fn list(approvals: Arc<Approvals>, query: TargetQuery) -> Result<TargetList, Problem> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, TARGETS_PAGE_MAX);
    let tenant = query.tenant.as_deref();
    let after = query.cursor.as_deref().map(<[u8; 16]>::from_hex).transpose();
    let after = after.map_err(|error| Problem::new(Code::MalformedRequest, format!("cursor: {error}")))?;
    let filter = TargetFilterV1 {
        digest: None,
        is_proposed: query.proposed,
        after: after.map_or(KeyedId::NONE, KeyedId),
        tenant: approvals.control_cache.tenant_filter(tenant)?,
        agent: review::keyed_filter(&approvals, tenant, "agent", query.agent.as_deref())?,
        user: review::keyed_filter(&approvals, tenant, "user", query.user.as_deref())?,
        author: query.credential.as_deref().map(credential_hash),
    };
    let visible = approvals.replicas.visible_partitions(tenant, query.home.as_deref())?;
    let (mut stored_targets, unresponsive) =
        query_partitions(&approvals, &visible.partitions, &filter, limit + 1).await;

    let has_more = stored_targets.len() > limit;
    stored_targets.truncate(limit);
    let cursor = stored_targets.last().filter(|_| has_more).map(|last| last.digest.to_string());
    let targets = Box::pin(target_views(&approvals, &stored_targets)).await;
    Ok(TargetList {
        targets,
        missing_partitions: visible.missing_partitions(unresponsive),
        remote_homes: visible.remote_homes,
        cursor,
    })
}

/// Builds the views of stored targets, with the text from those audit records that can be read in time.
async fn target_views(approvals: &Approvals, targets: &[StoredTarget]) -> Vec<ApprovedTarget> {
    let mut pending_views: Vec<PendingView> =
        targets.iter().filter_map(|target| PendingView::new(approvals, target)).collect();
    let ids: BTreeSet<DecisionId> =
        pending_views.iter().flat_map(|pending| [Some(pending.view.decision), pending.answer_id]).flatten().collect();
    let read = async {
        let mut records = read_each(&approvals.reader, Vec::from_iter(ids));
        while let Some((id, record)) = records.next().await {
            pending_views.iter_mut().for_each(|pending| pending.fill_from_record(id, &record.body));
        }
    };
    timeout(&*approvals.control_cache.env.clock, READS_TIME_MAX, read).await;
    pending_views.into_iter().map(|pending| pending.view).collect()
}

/// The view of a target while its audit records are being read.
struct PendingView {
    view: ApprovedTarget,
    digest: KeyedId,
    /// The record with the approver's name and reason.
    answer_id: Option<DecisionId>,
}

impl PendingView {
    /// Returns the row of a target, without any text. Returns `None` if its tenant has been deleted.
    fn new(approvals: &Approvals, target: &StoredTarget) -> Option<Self> {
        let StoredTarget { group, digest, entry } = *target;
        let (answer_id, count) = match entry.status {
            TargetStatus::Approved { record, .. } => (Some(record_id(approvals, record)), None),
            TargetStatus::Proposed { count } => (None, Some(count)),
        };
        let view = ApprovedTarget {
            id: target_id(group, digest),
            tenant: approvals.control_cache.view().record_tenant(entry.agent.tenant).ok()?.spec.tenant.clone(),
            decision: record_id(approvals, entry.decision),
            target: None,
            scope: None,
            body_state: Some(BodyState::Unavailable),
            count,
            approver: None,
            reason: None,
            expires_at_ns: entry.until_ns,
        };
        Some(Self { view, digest, answer_id })
    }

    /// Adds the text from the audit record `id`, if the row refers to it.
    fn fill_from_record(&mut self, id: DecisionId, body: &DecryptedBody) {
        let view = &mut self.view;
        match body {
            DecryptedBody::Body(BodyV1::Approval(answer)) if Some(id) == self.answer_id => {
                view.approver = Some(answer.approver.clone());
                view.reason = Some(answer.reason.clone());
            }
            _ if id != view.decision => {}
            DecryptedBody::Body(BodyV1::Decision { action, attributes, .. }) => {
                if let Some(Ok(keyed_targets)) = &attributes.targets
                    && let Some(position) = keyed_targets.ids.iter().position(|digest| *digest == self.digest)
                {
                    view.target = attributes.analysis.targets.get(position).cloned();
                    view.scope = Some(scope_of(action));
                    view.body_state = None;
                }
            }
            DecryptedBody::Erased => view.body_state = Some(BodyState::Erased),
            DecryptedBody::Expired => view.body_state = Some(BodyState::Expired),
            DecryptedBody::Corrupt => view.body_state = Some(BodyState::Corrupt),
            _ => {}
        }
    }
}

fn record_id(approvals: &Approvals, record: RecordPosition) -> DecisionId {
    approvals.topology.latest().decision_id(record.group, record.leaf_index)
}
