//! Creates, lists and revokes always-allow grants.
//!
//! The leader records the causes of every escalation, so a request cannot choose what it grants.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};

use nethical_audit_store::body::BodyV1;
use nethical_env::timeout;
use nethical_ledger::outcome::ApprovalState;
use nethical_protocol::api::{
    GrantList, GrantQuery, GrantRequest, GrantRevocation, GrantScope, GrantScopeState, GrantView, NewGrant, check_bytes,
};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId};
use nethical_protocol::limits::{GRANT_TTL_S_DEFAULT, GRANT_TTL_S_MAX, GRANTS_PER_TENANT_MAX, REASON_BYTES_MAX};

use crate::approvals::leader::check_not_own;
use crate::approvals::{Approvals, grant_reason, review};
use crate::audit::reader::entry::{recorded, stored};
use crate::audit::reader::open_body::{self, Opened};
use crate::control::change::commit;
use crate::control::sync;
use crate::rules::ControlCommandV1;
use crate::rules::grants::GrantV1;

/// Maximum number of audit records that one listing reads concurrently.
const READS_AT_ONCE: usize = 8;
/// Time limit for all reads of one listing. The scopes that remain are reported as unavailable.
const READS_TIME_MAX: Duration = Duration::from_secs(8);

/// Creates a grant for the causes of the escalation `id`, and closes its approval if that is still
/// pending or approved. Otherwise it could allow more actions after the grant has been revoked.
///
/// # Errors
/// Returns `invalid-change` if the escalation cannot be granted, and `approval-conflict` if an
/// approver has denied it. Returns `outcome-unknown` if the approval could not be closed.
pub async fn create(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: DecisionId,
    request: GrantRequest,
) -> Result<NewGrant, Problem> {
    let GrantRequest { approver, reason, ttl_s } = request;
    check_bytes("reason", &reason, REASON_BYTES_MAX)?;
    let approver = review::approver_name(&caller, approver)?;
    let ttl_s = if ttl_s == 0 { GRANT_TTL_S_DEFAULT } else { ttl_s };
    if ttl_s > GRANT_TTL_S_MAX {
        let detail = format!("ttl_s is {ttl_s}; it must be at most {GRANT_TTL_S_MAX} seconds");
        return Err(Problem::new(Code::MalformedRequest, detail));
    }

    let refuse = |why: &str| Problem::new(Code::InvalidChange, format!("{id} cannot be always allowed: {why}"));
    let (_, body) = recorded(&approvals.reader, id).await?;
    let Some(body @ BodyV1::Decision { action, seen, .. }) = &body else {
        return Err(refuse("the audit record contains no readable action"));
    };
    let user = stored(&approvals.reader, id).await?.leaf.event.user();
    let scope = review::grantable(&approvals, body, user).map_err(|why| refuse(&why))?;
    check_not_own(&approvals, &approver, id, user).await?;
    let tenant = action.tenant.clone();
    let targets = seen.grant.as_ref().map(|recorded| recorded.targets.clone()).unwrap_or_default();
    let encrypted = grant_reason::encrypt(&approvals, id, &reason).await?;
    let grant =
        GrantV1 { tenant: tenant.clone(), approval: id, targets, approver, reason: encrypted.clone(), until_ns: 0 };

    let is_open = is_open_unless_denied(&approvals, id).await?;
    let ack = commit(approvals.control.clone(), caller, ControlCommandV1::PutGrant { grant, ttl_s }).await?;
    // These errors mean that the approval has ended in the meantime.
    let ended = [Code::ApprovalConflict, Code::ApprovalExpired, Code::NotFound];
    if is_open
        && let Err(problem) = review::close(&approvals, id, "an always-allow grant covers the action", true).await
        && !ended.contains(&problem.code)
    {
        let detail = format!(
            "the grant was created, but approval {id} may still be open ({}); repeat the request to close it",
            problem.detail
        );
        return Err(Problem::new(Code::OutcomeUnknown, detail));
    }

    let view = approvals.rules.view();
    let known = view.grants().list(Some(&tenant));
    let created = known.iter().rfind(|(_, grant)| grant.approval == id).filter(|_| view.revision() >= ack.revision);
    let (number, grant) = created.ok_or_else(|| {
        let detail = "the grant was created, but this node does not list it; run `nethical approval grants`";
        Problem::new(Code::OutcomeUnknown, detail)
    })?;
    // A repeated request returns the existing grant, which has its own reason.
    let is_new = grant.reason == encrypted;
    let reason = if is_new { reason } else { grant_reason::decrypt(&approvals, id, &grant.reason).await? };
    Ok(NewGrant { grant: view_of(*number, grant, Ok((scope, reason))), ack })
}

/// Returns `true` if the approval `id` is pending, or is approved and has uses left.
///
/// # Errors
/// Returns `approval-conflict` if an approver has denied it.
async fn is_open_unless_denied(approvals: &Arc<Approvals>, id: DecisionId) -> Result<bool, Problem> {
    let approval = match review::one(approvals.clone(), id).await {
        Ok(approval) => approval,
        Err(problem) if problem.code == Code::NotFound => return Ok(false),
        Err(problem) => return Err(problem),
    };
    if approval.state == ApprovalState::Denied.as_str() {
        let detail = format!("{id} cannot be always allowed: an approver has denied it");
        return Err(Problem::new(Code::ApprovalConflict, detail));
    }
    Ok(approval.state == ApprovalState::Pending.as_str() || approval.state == ApprovalState::Approved.as_str())
}

/// Revokes a grant, and names the unexpired grants that share a target with it.
///
/// # Errors
/// Returns `not-found` for an unknown grant or for a grant of another tenant than `tenant`, and
/// `invalid-change` for a replaced grant.
pub async fn revoke(
    approvals: Arc<Approvals>,
    caller: Arc<Caller>,
    id: u64,
    tenant: Option<String>,
) -> Result<GrantRevocation, Problem> {
    let id = ControlRevision(id);
    let mut revoked = approvals.rules.view().grants().get(id);
    if revoked.is_none() && sync::catch_up(&approvals.control).await {
        revoked = approvals.rules.view().grants().get(id);
    }
    let ack = commit(approvals.control.clone(), caller, ControlCommandV1::RevokeGrant { id, tenant }).await?;

    let view = approvals.rules.view();
    let now_ns = approvals.replicas.log_now_ns();
    let overlapping = revoked.filter(|_| view.revision() >= ack.revision).map(|revoked| {
        let mut others = view.grants().list(Some(&revoked.tenant));
        others.retain(|(_, other)| {
            other.until_ns > now_ns && other.targets.iter().any(|target| revoked.targets.contains(target))
        });
        others.iter().map(|(other, _)| other.0).collect()
    });
    Ok(GrantRevocation { ack, overlapping })
}

/// Returns one page of the grants that have not expired.
///
/// # Errors
/// Returns `not-ready` if this node cannot catch up with the control group.
pub async fn list(approvals: Arc<Approvals>, query: GrantQuery) -> Result<GrantList, Problem> {
    if !sync::catch_up(&approvals.control).await {
        let detail = "this node cannot confirm which grants are in force; try again, or run `nethical status`";
        return Err(Problem::new(Code::NotReady, detail).retry_after_ms(500));
    }
    approvals.rules.tenant_filter(query.tenant.as_deref())?;
    let after = query.cursor.as_deref().map_or(Ok(0), str::parse::<u64>);
    let after = after.map_err(|error| Problem::new(Code::MalformedRequest, format!("cursor: {error}")))?;
    let now_ns = approvals.replicas.log_now_ns();

    let mut found = approvals.rules.view().grants().list(query.tenant.as_deref());
    found.retain(|(id, grant)| id.0 > after && grant.until_ns > now_ns);
    let has_more = found.len() > GRANTS_PER_TENANT_MAX;
    found.truncate(GRANTS_PER_TENANT_MAX);

    let until = approvals.rules.env.clock.now() + READS_TIME_MAX;
    let mut reads = Vec::with_capacity(found.len());
    for (id, grant) in found {
        reads.push(describe(&approvals, id, grant, until));
    }
    let grants: Vec<GrantView> = stream::iter(reads).buffered(READS_AT_ONCE).collect().await;
    let cursor = grants.last().filter(|_| has_more).map(|last| last.id.to_string());
    Ok(GrantList { grants, cursor })
}

/// Builds the view of a grant. `until` is the deadline for reading its scope, in monotonic time.
async fn describe(approvals: &Approvals, id: ControlRevision, grant: Arc<GrantV1>, until: Duration) -> GrantView {
    let clock = &*approvals.rules.env.clock;
    let left = until.saturating_sub(clock.now());
    let read = async {
        let scope = read_scope(approvals, grant.approval).await?;
        let reason = grant_reason::decrypt(approvals, grant.approval, &grant.reason).await;
        reason.map(|reason| (scope, reason)).map_err(|_| GrantScopeState::Unavailable)
    };
    let content = if left.is_zero() { None } else { timeout(clock, left, read).await };
    view_of(id, &grant, content.unwrap_or(Err(GrantScopeState::Unavailable)))
}

/// Reads the scope of a grant from the audit record of its approval.
async fn read_scope(approvals: &Approvals, id: DecisionId) -> Result<GrantScope, GrantScopeState> {
    let unavailable = |why: String| {
        tracing::debug!(%id, %why, "failed to read the scope of a grant");
        GrantScopeState::Unavailable
    };
    let record = stored(&approvals.reader, id).await.map_err(|problem| unavailable(problem.detail))?;
    let opened =
        open_body::open(&approvals.reader, id.log.group, &[(id.leaf_index, record.stored.as_slice())]).await.pop();
    match opened {
        Some(Opened::Body(body)) => review::grantable(approvals, &body, record.leaf.event.user()).map_err(unavailable),
        Some(Opened::Erased) => Err(GrantScopeState::Erased),
        Some(Opened::Expired) => Err(GrantScopeState::Expired),
        Some(Opened::Unavailable(why)) => Err(unavailable(why)),
        Some(Opened::None | Opened::Corrupt) | None => Err(GrantScopeState::Unavailable),
    }
}

fn view_of(id: ControlRevision, grant: &GrantV1, content: Result<(GrantScope, String), GrantScopeState>) -> GrantView {
    let scope_state = content.as_ref().err().copied();
    let (scope, reason) = content.ok().unzip();
    GrantView {
        id: id.0,
        tenant: grant.tenant.clone(),
        approval: grant.approval,
        scope_state,
        scope,
        approver: grant.approver.clone(),
        reason: reason.unwrap_or_default(),
        expires_at_ns: grant.until_ns,
    }
}
