//! Lists, shows and changes approvals, by calling the leaders of their partitions.
//!
//! Listing does not modify any state. If a partition does not respond, the result names that
//! partition, so that the caller can tell that the list is incomplete.

use std::sync::Arc;
use std::time::Duration;

use nethical_analysis::names;
use nethical_audit_store::body::BodyV1;
use nethical_env::timeout;
use nethical_ledger::approval::Approval;
use nethical_ledger::command::{ApprovalChangeV1, TargetAuthor};
use nethical_protocol::api::{
    AnswerRequest, ApprovalList, ApprovalQuery, ApprovalView, CancelRequest, check_bytes, check_name,
};
use nethical_protocol::control::caller::{Caller, Permission};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId};
use nethical_protocol::limits::{APPROVALS_PAGE_MAX, PAGE_CONTENT_BYTES_MAX, REASON_BYTES_MAX};
use nethical_protocol::size::PageBudget;

use crate::audit::reader::entry::read_decision;
use crate::governance::approvals::messages::{
    AnswerV1, ApprovalsRequestV1, MembershipV1, RequestedChangeV1, ResolveApprovalRequestV1,
};
use crate::governance::approvals::view::{Detail, approval_view, requester_view};
use crate::governance::approvals::{Approvals, leader, user_message};
use crate::replicas::leaders::{call_leader, read_leader, read_leaders};

/// Timeout for a call to a partition's leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for finding the user's message. The approval is shown without it after that.
const USER_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Default page size.
const PAGE_DEFAULT: usize = 50;

/// Returns one page of approval summaries, sorted by id.
pub async fn list(approvals: Arc<Approvals>, query: ApprovalQuery) -> Result<ApprovalList, Problem> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, APPROVALS_PAGE_MAX);
    let tenant = approvals.control_cache.tenant_filter(query.tenant.as_deref())?;
    let filter_id = |filter: &str, name: Option<&str>| keyed_filter(&approvals, query.tenant.as_deref(), filter, name);
    let user = filter_id("user", query.user.as_deref())?;
    let tool = filter_id("tool", query.tool.as_deref().map(names::canonical).as_deref())?;
    let approver = filter_id("approver", query.approver.as_deref())?;
    let state = query.state;
    let after = query.cursor.as_deref().map(str::parse::<DecisionId>).transpose();
    let after = after.map_err(|error| Problem::new(Code::MalformedRequest, format!("cursor: {error}")))?;

    // Ids sort by partition first. The cursor therefore skips all earlier partitions, and only a
    // part of its own. One extra approval shows whether another page follows.
    let request = |group: GroupId| {
        let after = after.filter(|id| id.log.group == group).map_or(0, |id| id.leaf_index);
        let count = limit as u64 + 1;
        (group, ApprovalsRequestV1 { group, after, leaf_index: None, tenant, user, tool, approver, state, count })
    };
    let visible = approvals.replicas.visible_partitions(query.tenant.as_deref(), query.home.as_deref())?;
    let groups = visible.partitions.iter().copied();
    let requests = groups.filter(|group| after.is_none_or(|id| *group >= id.log.group)).map(request).collect();
    let (responses, unresponsive) = read_leaders(&approvals.replicas, requests, TIMEOUT).await;

    let mut matches: Vec<_> = responses.into_values().flatten().collect();
    let mut has_more = matches.len() > limit;
    matches.truncate(limit);
    let mut page = Vec::with_capacity(matches.len());
    let mut budget = PageBudget::new(PAGE_CONTENT_BYTES_MAX);
    for (id, approval) in matches {
        let (view, body_bytes) = approval_view(&approvals, id, &approval, Detail::Summary).await;
        if !budget.admit(body_bytes) {
            has_more = true;
            break;
        }
        page.push(view);
    }

    let cursor = page.last().filter(|_| has_more).map(|last| last.id.to_string());
    Ok(ApprovalList {
        approvals: page,
        missing_partitions: visible.missing_partitions(unresponsive),
        remote_homes: visible.remote_homes,
        cursor,
    })
}

/// Returns the keyed id of the name in a list's filter, which is also the purpose of the id.
///
/// # Errors
/// Fails if there is a name, but the tenant is missing or unknown.
pub(super) fn keyed_filter(
    approvals: &Approvals,
    tenant: Option<&str>,
    filter: &str,
    name: Option<&str>,
) -> Result<Option<KeyedId>, Problem> {
    match (name, tenant) {
        (None, _) => Ok(None),
        (Some(name), Some(tenant)) => Ok(Some(approvals.control_cache.tenant(tenant)?.keys.keyed_id(filter, name))),
        (Some(_), None) => {
            Err(Problem::new(Code::MalformedRequest, format!("the filter `{filter}` requires `tenant`")))
        }
    }
}

/// Reads an approval from the leader of its partition.
pub(super) async fn fetch(approvals: &Approvals, id: DecisionId) -> Result<Approval, Problem> {
    check_group(approvals, id)?;
    let group = id.log.group;
    let leaf_index = Some(id.leaf_index);
    let request = ApprovalsRequestV1 {
        group,
        after: 0,
        leaf_index,
        tenant: None,
        user: None,
        tool: None,
        approver: None,
        state: None,
        count: 1,
    };
    let matches = read_leader(&approvals.replicas, group, &request, TIMEOUT).await?;
    let found = matches.into_iter().find(|(found_id, _)| *found_id == id);
    found.map(|(_, approval)| approval).ok_or_else(|| leader::approval_not_found(id))
}

/// Like [`fetch`], but returns `not-found` unless the caller has requested the approval.
async fn fetch_own(approvals: &Approvals, caller: &Caller, id: DecisionId) -> Result<Approval, Problem> {
    let approval = fetch(approvals, id).await?;
    let Some(identity) = caller.owner_identity() else { return Ok(approval) };
    let tenant = approvals.control_cache.view().record_tenant(approval.agent.tenant)?;
    if approval.owner != Some(tenant.keys.keyed_id("owner", &identity)) {
        return Err(leader::approval_not_found(id));
    }
    // Two keys can have the same name, but be limited to different agents.
    if !caller.agents.is_empty() {
        let (_, body) = read_decision(&approvals.reader, id).await?;
        if !matches!(body, Some(BodyV1::Decision { action, .. }) if caller.may_act_for(&action.agent)) {
            return Err(leader::approval_not_found(id));
        }
    }
    Ok(approval)
}

/// Returns an approval with as many details as the caller may see.
pub async fn show(approvals: Arc<Approvals>, caller: Arc<Caller>, id: DecisionId) -> Result<ApprovalView, Problem> {
    if !caller.role.has_permission(Permission::Review) {
        let approval = fetch_own(&approvals, &caller, id).await?;
        return Ok(requester_view(&approvals, id, &approval).await);
    }

    let approval = fetch(&approvals, id).await?;
    let (view, _) = approval_view(&approvals, id, &approval, Detail::Full).await;
    let search = Box::pin(user_message::find(&approvals.reader, id, &approval));
    let user_message = timeout(&*approvals.control_cache.env.clock, USER_MESSAGE_TIMEOUT, search).await.flatten();
    Ok(ApprovalView { user_message, ..view })
}

/// Records or withdraws an approver's answer. Repeating the request changes nothing.
pub async fn answer(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: DecisionId,
    answer: AnswerV1,
    request: AnswerRequest,
) -> Result<ApprovalView, Problem> {
    let name = approver_name(&caller, request.approver)?;
    let author = TargetAuthor::from_credential(&caller.credential);
    let membership = MembershipV1 { author, groups: caller.groups.clone(), created_rev: caller.created_rev };
    let change = RequestedChangeV1::Answer(answer, membership);
    let (approval, replayed) = request_change(&approvals, id, change, name, request.reason).await?;
    let (view, _) = approval_view(&approvals, id, &approval, Detail::Full).await;
    Ok(ApprovalView { replayed, ..view })
}

/// Cancels an approval that the caller has requested. Repeating the request changes nothing.
pub async fn cancel(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: DecisionId,
    request: CancelRequest,
) -> Result<ApprovalView, Problem> {
    fetch_own(&approvals, &caller, id).await?;
    let change = RequestedChangeV1::Authorized(ApprovalChangeV1::Cancel);
    let (approval, replayed) = request_change(&approvals, id, change, caller.name.clone(), request.reason).await?;
    Ok(ApprovalView { replayed, ..requester_view(&approvals, id, &approval).await })
}

async fn request_change(
    approvals: &Approvals,
    id: DecisionId,
    change: RequestedChangeV1,
    name: String,
    reason: String,
) -> Result<(Approval, bool), Problem> {
    check_bytes("reason", &reason, REASON_BYTES_MAX)?;
    check_group(approvals, id)?;
    let request = ResolveApprovalRequestV1 { approval: id, change, name, reason };
    call_leader(&approvals.replicas, id.log.group, &request, TIMEOUT).await
}

/// Checks the lifetime in a request, and returns `malformed-request` if it is too long.
pub(super) fn check_ttl(ttl_s: u64, ttl_s_max: u64) -> Result<(), Problem> {
    if ttl_s <= ttl_s_max {
        return Ok(());
    }
    Err(Problem::new(Code::MalformedRequest, format!("ttl_s is {ttl_s}; it must be at most {ttl_s_max} seconds")))
}

/// Returns the name to record as the approver, which is the caller's own name if `requested_name`
/// is empty.
///
/// # Errors
/// Fails if the caller may not use the name, or if the name is too long.
pub(super) fn approver_name(caller: &Caller, requested_name: String) -> Result<String, Problem> {
    let name = caller
        .resolve_person("approver", if requested_name.is_empty() { caller.name.clone() } else { requested_name })?;
    check_name("approver", &name)?;
    Ok(name)
}

/// Ends an approval in Nethical's own name. Also succeeds if the approval's state does not permit `change`.
pub(super) async fn end(
    approvals: &Approvals,
    id: DecisionId,
    change: ApprovalChangeV1,
    reason: &str,
) -> Result<(), Problem> {
    let not_open_codes = [Code::ApprovalConflict, Code::ApprovalExpired, Code::NotFound];
    match request_change(approvals, id, RequestedChangeV1::Authorized(change), String::new(), reason.to_owned()).await {
        Err(problem) if !not_open_codes.contains(&problem.code) => Err(problem),
        _ => Ok(()),
    }
}

/// Closes an approval if it is pending, or is approved but unused. Succeeds if it has already ended.
pub(super) async fn close_if_open(approvals: &Approvals, id: DecisionId, reason: &str) -> Result<(), Problem> {
    end(approvals, id, ApprovalChangeV1::Close { even_if_approved: true }, reason).await
}

/// Fails if the partition in `id` is lost or does not exist.
fn check_group(approvals: &Approvals, id: DecisionId) -> Result<(), Problem> {
    approvals.topology.latest().check_not_lost(id.log.group)?;
    if !approvals.topology.has_partition(id.log.group) {
        return Err(leader::approval_not_found(id));
    }
    Ok(())
}
