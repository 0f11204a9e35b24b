//! Handles the operations that place, lift and list holds.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{AckState, ControlAck, HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::settings::quarantine::QuarantineSpec;

use crate::admin::{holds, seen};
use crate::api::Handlers;
use crate::control::change::{await_revision, commit};
use crate::groups::ask::{REQUEST_TIMEOUT, ask_leader};
use crate::groups::{Core, group_of_agent};
use crate::message::{ChangeRulesV1, HoldV1};

/// Maximum length of a reason, which is stored encrypted in the audit trail.
const REASON_BYTES_MAX: usize = 2_048;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(|core, _, ListHolds { query }| holds::list(core, query))
        .on(|core, caller, PlaceHold { body }| place(core, caller, body))
        .on(|core, caller, LiftHold { body }| lift(core, caller, body))
        .on(|core, caller, QuarantineAgent { tenant, agent, body }| place(core, caller, body.on(tenant, agent)))
        .on(|core, caller, ReleaseAgent { tenant, agent, body }| lift(core, caller, body.on(tenant, agent)))
        .on(async |core, caller, ListQuarantineRules {}| {
            let binds = |rules: &&QuarantineSpec| rules.tenant.is_empty() || caller.sees(&rules.tenant);
            Ok(core.shared.view().quarantine().iter().filter(binds).cloned().collect())
        })
        .on(async |core, caller, PutQuarantineRules { body }| {
            check_bytes("tenant", &body.tenant, NAME_BYTES_MAX)?;
            commit(core, caller, ChangeRulesV1::PutQuarantine(body)).await
        });
}

/// Checks a hold's bounds, and puts the caller's name in place of typed ones.
fn checked(caller: &Caller, spec: HoldSpec) -> Result<HoldSpec, Problem> {
    check_bytes("reason", &spec.reason, REASON_BYTES_MAX)?;
    spec.check_release()?;
    let names = match &spec.scope {
        HoldScope::Agent { tenant, agent } => vec![("tenant", tenant), ("agent", agent)],
        HoldScope::Cohort { tenant, cohort } => vec![("tenant", tenant), ("cohort", cohort)],
        HoldScope::Tool { tenant, tool } => vec![("tenant", tenant), ("tool", tool)],
        HoldScope::Tenant { tenant } => vec![("tenant", tenant)],
        HoldScope::All => vec![],
        HoldScope::Session { tenant, session } => vec![("tenant", tenant), ("session", session)],
        HoldScope::Region { tenant, region } if tenant.is_empty() => vec![("region", region)],
        HoldScope::Region { tenant, region } => vec![("tenant", tenant), ("region", region)],
    };
    names.into_iter().try_for_each(|(what, name)| check_name(what, name))?;
    let (by, approver) = (caller.person("by", spec.by)?, caller.person("approver", spec.approver)?);
    Ok(HoldSpec { by, approver, authority: caller.authority(), ..spec })
}

async fn place(core: Arc<Core>, caller: Arc<Caller>, spec: HoldSpec) -> Result<HoldView, Problem> {
    let spec = checked(&caller, spec)?;
    let remark = seen::check(&core, &spec).await?;
    // In an open zone, a hold may come before its tenant's first action.
    let is_new = |name: &&str| core.shared.options.open_tenants && core.shared.view().tenant(name).is_none();
    if let Some(name) = spec.scope.tenant().filter(is_new) {
        core.shared.may_create(name)?;
        commit(core.clone(), caller.clone(), ChangeRulesV1::PutTenant(TenantSpec::named(name))).await?;
    }
    if let HoldScope::Agent { tenant, agent } = &spec.scope {
        return Ok(HoldView { remark, ..on_agent(&core, (tenant, agent), &spec, false).await? });
    }
    let ack = commit(core.clone(), caller, ChangeRulesV1::PlaceHold(spec.clone())).await?;
    Ok(HoldView { missing: missing(&core, &spec), hold: spec, ack, decision_id: None, remark })
}

/// Lifts a hold. If there is none, the problem names similar ones.
async fn lift(core: Arc<Core>, caller: Arc<Caller>, spec: HoldSpec) -> Result<HoldView, Problem> {
    let spec = checked(&caller, spec)?;
    let lifted = async {
        if let HoldScope::Agent { tenant, agent } = &spec.scope {
            return on_agent(&core, (tenant, agent), &spec, true).await;
        }
        let ack = holds::lift_all(&core, &caller.credential, &spec).await?;
        await_revision(&core, ack.revision).await;
        Ok(HoldView { missing: missing(&core, &spec), hold: spec.clone(), ack, decision_id: None, remark: None })
    };
    match lifted.await {
        Err(problem) if problem.code == Code::NotHeld => Err(holds::not_held(core, &spec.scope, problem).await),
        lifted => lifted,
    }
}

/// Places or lifts a hold on one agent. One entry in the agent's own group puts it in force.
async fn on_agent(
    core: &Arc<Core>,
    (tenant, agent): (&str, &str),
    spec: &HoldSpec,
    lift: bool,
) -> Result<HoldView, Problem> {
    let group = group_of_agent(core, tenant, agent)?;
    let mut random = [0; 16];
    core.shared.world.scope.fill(&mut random);
    let issued_at_ms = core.shared.world.clock.wall_ns() / 1_000_000;
    let ask = HoldV1 { spec: spec.clone(), lift, request_id: format!("hold-{}", hex::encode(random)), issued_at_ms };
    let (decision_id, missing) = ask_leader(core, group, &ask, REQUEST_TIMEOUT).await?;
    let ack =
        ControlAck { revision: ControlRevision(0), state: AckState::Acknowledged, awaiting: vec![], nodes: vec![] };
    Ok(HoldView { hold: ask.spec, ack, missing, decision_id: Some(decision_id), remark: None })
}

/// Number of further persons needed to release a scope, as far as this node knows. 0 if one person
/// is enough or if nothing is held.
fn missing(core: &Core, spec: &HoldSpec) -> u8 {
    let missing = core.shared.view().missing(&spec.scope, core.shared.world.clock.wall_ns());
    if missing == 1 && !spec.is_guarded() && spec.approver.is_empty() { 0 } else { missing }
}
