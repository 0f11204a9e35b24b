//! API handlers that place, lift and list holds (the kill switch).

use std::sync::Arc;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{AckState, ControlAck, HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::settings::quarantine::QuarantineSpec;

use crate::audit::reader::AuditReader;
use crate::control::state::ControlCommandV1;
use crate::control::state::cache::ControlCache;
use crate::control::state::check::required_tenant;
use crate::replicas::LocalReplicas;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::backup_check::{AwaitBackupRequestV1, await_backup};
use crate::replicas::control_sync::barrier;
use crate::replicas::control_sync::change::{await_revision, commit, send_change};
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::replicas::leaders::call_owner;
use crate::runtime::api::Handlers;
use crate::runtime::options::Options;
use crate::runtime::rpc::{REQUEST_TIMEOUT, rpcs};
use crate::runtime::topology::TopologyWatch;
use messages::{
    HasActedRequestV1, HasActedResponseV1, HeldAgentsRequestV1, HeldAgentsResponseV1, HoldAgentRequestV1,
    HoldAgentResponseV1, OffenderHoldRequestV1, OffenderHoldResponseV1,
};

mod leader;
mod listing;
pub mod messages;
mod offenders;
pub(crate) mod scope_check;

/// Maximum length of a hold's reason in bytes. The reason is stored encrypted in the audit trail.
const REASON_BYTES_MAX: usize = 2_048;

/// The service that places, lifts and lists holds.
pub struct Holds {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub control_cache: Arc<ControlCache>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
}

/// Registers the API handlers for holds and quarantine rules.
pub fn register(holds: &Arc<Holds>, handlers: &mut Handlers) {
    handlers
        .for_feature(holds)
        .on(|holds, _, ListHolds { query }| listing::list(holds, query))
        .on(|holds, caller, PlaceHold { body }| place(holds, caller, body))
        .on(|holds, caller, LiftHold { body }| lift(holds, caller, body))
        .on(|holds, caller, QuarantineAgent { tenant, agent, body }| {
            place(holds, caller, body.into_hold_spec(tenant, agent))
        })
        .on(|holds, caller, ReleaseAgent { tenant, agent, body }| {
            lift(holds, caller, body.into_hold_spec(tenant, agent))
        })
        .on(async |holds, caller, ListQuarantineRules {}| {
            let is_visible =
                |rules: &&QuarantineSpec| rules.tenant.is_empty() || caller.may_access_tenant(&rules.tenant);
            Ok(holds.control_cache.view().quarantine().iter().filter(is_visible).cloned().collect())
        })
        .on(async |holds, caller, PutQuarantineRules { body }| {
            check_bytes("tenant", &body.tenant, NAME_BYTES_MAX)?;
            commit(holds.control.clone(), caller, ControlCommandV1::PutQuarantine(body)).await
        });
}

/// Validates a hold request, and sets `by` and `approver` to the caller's authenticated name. Only
/// the development credential may supply other names.
fn validate_request(caller: &Caller, spec: HoldSpec) -> Result<HoldSpec, Problem> {
    check_bytes("reason", &spec.reason, REASON_BYTES_MAX)?;
    spec.check_approvers()?;
    let tenant = required_tenant(&spec.scope).map(|tenant| ("tenant", tenant));
    tenant.into_iter().chain(spec.scope.target()).try_for_each(|(kind, name)| check_name(kind, name))?;
    let by = caller.resolve_person("by", spec.by)?;
    let approver = caller.resolve_person("approver", spec.approver)?;
    Ok(HoldSpec { by, approver, authority: caller.authority(), ..spec })
}

/// Places a hold. Unless `allow_unmatched` is set, its scope must match a past decision.
async fn place(holds: Arc<Holds>, caller: Arc<Caller>, spec: HoldSpec) -> Result<HoldView, Problem> {
    let spec = validate_request(&caller, spec)?;
    offenders::check_not_pseudonym(&holds, &spec.scope)?;
    if spec.allow_unmatched {
        // Search afterwards, so that the search does not delay the hold.
        let placed = commit_hold(&holds, caller, spec).await?;
        let warning = scope_check::unmatched_warning(&holds, &placed.hold.scope).await;
        return Ok(HoldView { warning, ..placed });
    }
    let warning = scope_check::check(&holds, &spec.scope).await?;
    Ok(HoldView { warning, ..commit_hold(&holds, caller, spec).await? })
}

/// Commits a hold and waits for the backup to contain it. A hold on one agent goes to that agent's
/// partition, and any other hold to the control group.
async fn commit_hold(holds: &Arc<Holds>, caller: Arc<Caller>, spec: HoldSpec) -> Result<HoldView, Problem> {
    // If tenants are created automatically, a hold may be placed before its tenant's first action.
    // Create the tenant in that case.
    let is_new = |name: &&str| holds.options.auto_create_tenants && holds.control_cache.view().tenant(name).is_none();
    if let Some(name) = spec.scope.tenant().filter(is_new) {
        holds.control_cache.check_may_auto_create(name)?;
        barrier::catch_up_if_stale(&holds.control).await?;
        // Unlike `commit`, this does not wait for a partition that is unavailable, which would delay the hold.
        let create = ControlChangeV1::PutTenant(TenantSpec::new(name));
        let ack = send_change(&holds.control, &caller.author(), create).await?;
        await_revision(&holds.control, ack.revision).await;
    }
    if let HoldScope::Agent { tenant, agent } = &spec.scope {
        let placed = change_agent_hold(holds, tenant, agent, &spec, false).await?;
        let Some(record) = placed.decision_id else { return Ok(placed) };
        let backed_up = await_backup(&holds.replicas, AwaitBackupRequestV1::for_record(record)).await;
        return Ok(HoldView { backed_up, ..placed });
    }
    barrier::catch_up_if_stale(&holds.control).await?;
    let ack = commit(holds.control.clone(), caller, ControlCommandV1::PlaceHold(spec.clone())).await?;
    let approvals_needed = approvals_needed_for(holds, &spec);
    let backed_up = await_backup(&holds.replicas, AwaitBackupRequestV1::for_revision(ack.revision)).await;
    Ok(HoldView { approvals_needed, hold: spec, ack, decision_id: None, warning: None, backed_up })
}

/// Lifts a hold. If the scope has no hold, the error suggests similarly named scopes that do.
async fn lift(holds: Arc<Holds>, caller: Arc<Caller>, spec: HoldSpec) -> Result<HoldView, Problem> {
    let spec = validate_request(&caller, spec)?;
    let lifted = match &spec.scope {
        HoldScope::Agent { tenant, agent } => change_agent_hold(&holds, tenant, agent, &spec, true).await,
        _ => lift_through_control_group(&holds, &caller, &spec).await,
    };
    match lifted {
        Err(problem) if problem.code == Code::NotHeld => {
            Err(listing::suggest_similar_scopes(holds, &spec.scope, problem).await)
        }
        lifted => lifted,
    }
}

/// Lifts the holds that people have placed on a scope other than an agent, and then the automatic
/// holds on that scope. Returns `not-held` only if the scope has neither kind.
async fn lift_through_control_group(holds: &Arc<Holds>, caller: &Caller, spec: &HoldSpec) -> Result<HoldView, Problem> {
    barrier::catch_up_if_stale(&holds.control).await?;
    let manual = listing::lift_all(holds, &caller.author(), spec).await;
    if let Ok((ack, _)) = &manual {
        await_revision(&holds.control, ack.revision).await;
    }

    let should_release = match &manual {
        // The request may have been only one of several required approvals.
        Ok(_) => approvals_needed_for(holds, spec) == 0,
        Err(problem) => problem.code == Code::NotHeld,
    };
    let mut release_ack = None;
    if should_release {
        let released = offenders::release(holds, &caller.author(), &spec.scope).await;
        release_ack = if manual.is_ok() { released.map_err(Problem::after_effect)? } else { released? };
    }

    let (ack, warning) = match release_ack {
        Some(ack) => (ack, manual.ok().and_then(|(_, warning)| warning)),
        None => manual?,
    };
    await_revision(&holds.control, ack.revision).await;
    Ok(HoldView {
        approvals_needed: approvals_needed_for(holds, spec),
        hold: spec.clone(),
        ack,
        decision_id: None,
        warning,
        backed_up: None,
    })
}

/// Places or lifts a hold on one agent. The change takes effect through a single entry in the
/// agent's partition, without involving the control group.
async fn change_agent_hold(
    holds: &Arc<Holds>,
    tenant: &str,
    agent: &str,
    spec: &HoldSpec,
    is_lift: bool,
) -> Result<HoldView, Problem> {
    let mut random = [0; 16];
    holds.env.scope.fill_random(&mut random);
    let issued_at_ms = holds.env.clock.wall_ns() / 1_000_000;
    let request = HoldAgentRequestV1 {
        spec: spec.clone(),
        is_lift,
        request_id: format!("hold-{}", hex::encode(random)),
        issued_at_ms,
    };
    let (decision_id, approvals_needed) = call_owner(&holds.replicas, tenant, agent, &request, REQUEST_TIMEOUT).await?;
    let ack = ControlAck {
        revision: ControlRevision(0),
        state: AckState::Acknowledged,
        awaiting: vec![],
        awaiting_nodes: vec![],
        unchanged: false,
    };
    Ok(HoldView {
        hold: request.spec,
        ack,
        approvals_needed,
        decision_id: Some(decision_id),
        warning: None,
        backed_up: None,
    })
}

/// Returns how many more people must approve before the holds on a scope are lifted, according to
/// this node's control state. Returns 0 if one person is enough or if the scope has no hold.
fn approvals_needed_for(holds: &Holds, spec: &HoldSpec) -> u8 {
    let needed = holds.control_cache.view().approvals_needed(&spec.scope, holds.replicas.log_now_ns());
    // The control state also counts one approval for a hold that any one person can lift.
    let involves_approvers = spec.needs_lift_approval() || !spec.approver.is_empty();
    if needed == 1 && !involves_approvers { 0 } else { needed }
}

rpcs! {
    Holds;
    55: HoldAgentRequestV1 => HoldAgentResponseV1, data_scope |request| match &request.spec.scope {
        HoldScope::Agent { tenant, agent } => Agent { tenant, agent },
        _ => Global,
    };
    240: OffenderHoldRequestV1 => OffenderHoldResponseV1;
    101: HasActedRequestV1 => HasActedResponseV1;
    102: HeldAgentsRequestV1 => HeldAgentsResponseV1, data_scope |request|
        if request.count == 0 { Global } else { Partition(request.group) };
}
