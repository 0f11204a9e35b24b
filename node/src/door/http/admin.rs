//! Routes for tenants, limits, hold-orders and agents: bound the names, then ask the governor.
//!
//! A control change that some partition in scope has not confirmed is answered with 202 and the
//! missing groups, never with 200.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use nethical_cli::when;
use nethical_protocol::action::money;
use nethical_protocol::api::{AgentQuery, DriftQuery, HoldQuery, ScoreQuery, UsageQuery};
use nethical_protocol::control::{
    AckState, ControlAck, HoldScope, HoldSpec, LimitSpec, PLANS, Placement, Redaction, TenantSpec,
};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::settings::model::ModelBlending;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineSpec};
use nethical_protocol::settings::retention::RetentionSpec;
use nethical_protocol::settings::sla::SlaTargets;
use nethical_protocol::settings::tiers::TierAges;

use super::call::{Call, Handled, Reply, ok, with_whole_numbers};
use crate::door::timezone;

/// Maximum length of a reason, which is stored encrypted in the audit trail.
const REASON_BYTES_MAX: usize = 2_048;

#[derive(Default, Deserialize)]
struct TenantBody {
    tenant: Option<String>,
    #[serde(default)]
    placement: Placement,
    storage_redaction: Option<Redaction>,
    detectors_off: Option<Vec<String>>,
    sla: Option<SlaTargets>,
    model_blending: Option<ModelBlending>,
    privacy_mode: Option<PrivacyMode>,
    retention: Option<RetentionSpec>,
    text_search: Option<bool>,
    tier_ages: Option<TierAges>,
    time_zone: Option<String>,
    tool_aliases: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
struct EndBody {
    #[serde(default)]
    reason: String,
}

#[derive(Deserialize)]
struct TenantQuery {
    tenant: Option<String>,
}

#[derive(Default, Deserialize)]
struct HoldBody {
    #[serde(default)]
    reason: String,
    #[serde(default)]
    ttl_s: u64,
    #[serde(default)]
    effect: HoldEffect,
    #[serde(default)]
    approvers: u8,
    #[serde(default)]
    approver_names: Vec<String>,
    #[serde(default)]
    approver: String,
    #[serde(default)]
    by: String,
    #[serde(default)]
    unseen: bool,
}

/// `GET /v1/tenants`
pub async fn tenants(call: Call) -> Handled {
    ok(call.door.governor.tenants().await)
}

/// `PUT /v1/tenants/{tenant}`
pub async fn put_tenant(call: Call) -> Handled {
    let body: TenantBody = call.json_or_default()?;
    let tenant = call.param("tenant").to_owned();
    check_name("tenant", &tenant)?;
    if body.tenant.as_ref().is_some_and(|named| *named != tenant) {
        return Err(Problem::new(Code::InvalidControl, "the body names another tenant than the path"));
    }
    let TenantBody { placement, storage_redaction, detectors_off, sla, model_blending, .. } = body;
    let TenantBody { privacy_mode, retention, text_search, tier_ages, time_zone, tool_aliases, .. } = body;
    sla.map_or(Ok(()), |targets| targets.check())?;
    retention.map_or(Ok(()), |retention| retention.check())?;
    tier_ages.map_or(Ok(()), |ages| ages.check())?;
    let spec = TenantSpec {
        tenant,
        placement,
        storage_redaction,
        detectors_off,
        sla,
        model_blending,
        privacy_mode,
        retention,
        text_search,
        tier_ages,
        time_zone,
        tool_aliases,
    };
    acknowledged(call.door.governor.put_tenant(spec).await)
}

/// `DELETE /v1/tenants/{tenant}`
pub async fn delete_tenant(call: Call) -> Handled {
    let EndBody { reason } = call.json_or_default()?;
    let erasure = call.door.governor.end_tenant(call.param("tenant").to_owned(), reason).await?;
    let status = if erasure.state == "erased" { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok(Reply::json(&erasure)?.status(status))
}

/// `GET /v1/limits?tenant=`
pub async fn limits(call: Call) -> Handled {
    let query: TenantQuery = call.query()?;
    ok(call.door.governor.limits(query.tenant).await)
}

/// `PUT /v1/limits`
pub async fn put_limit(call: Call) -> Handled {
    let mut spec = limit_spec(call.json()?)?;
    spec.offsets = timezone::clocks_of(&spec.timezone, when::now_ns())?;
    for (what, name) in [("id", &spec.id), ("tenant", &spec.tenant), ("unit", &spec.unit)] {
        check_name(what, name)?;
    }
    for (what, name) in [("agent", &spec.agent), ("tool", &spec.tool), ("cohort", &spec.cohort)] {
        check_bytes(what, name, NAME_BYTES_MAX)?;
    }
    acknowledged(call.door.governor.put_limit(spec).await)
}

/// Parses a limit, which may name a plan instead of its kind. Amounts of money may have a fraction.
fn limit_spec(members: BTreeMap<String, Box<RawValue>>) -> Result<LimitSpec, Problem> {
    let malformed = |detail: String| Problem::new(Code::MalformedRequest, detail);
    let unit = members.get("unit").and_then(|raw| serde_json::from_str::<String>(raw.get()).ok()).unwrap_or_default();
    let mut body = serde_json::Map::new();
    for (name, raw) in members {
        let value = match name.as_str() {
            "amount" | "burst" | "cap" | "reserve" => money::amount(&unit, raw.get().trim_matches('"'))?.into(),
            "unit" if !unit.is_empty() => money::counted(&unit).into(),
            _ => with_whole_numbers(serde_json::from_str(raw.get()).map_err(|error| malformed(error.to_string()))?),
        };
        body.insert(name, value);
    }
    if let Some(plan) = body.remove("plan") {
        let known = PLANS.iter().find(|(name, _)| plan == *name);
        let (_, kind) =
            known.ok_or_else(|| malformed(format!("plan is {plan}; it is standard or premium, or give a kind")))?;
        let serde_json::Value::Object(kind) = serde_json::to_value(kind).expect("numbers serialise") else {
            return Err(malformed("a kind is an object".to_owned()));
        };
        if kind.keys().any(|name| body.contains_key(name)) {
            return Err(malformed("a limit has a plan or amounts of its own, not both".to_owned()));
        }
        body.extend(kind);
    }
    // A budget per day, week or month of people is a budget too.
    if body.get("kind").is_some_and(|kind| kind == "budget") && body.contains_key("window") {
        body.insert("kind".to_owned(), "calendar".into());
    }
    serde_json::from_value(body.into()).map_err(|error| malformed(error.to_string()))
}

/// `DELETE /v1/limits/{tenant}/{id}`
pub async fn remove_limit(call: Call) -> Handled {
    let (tenant, id) = (call.param("tenant").to_owned(), call.param("id").to_owned());
    check_name("tenant", &tenant)?;
    check_name("id", &id)?;
    acknowledged(call.door.governor.remove_limit(tenant, id).await)
}

/// `GET /v1/limits/usage?tenant=&agent=`
pub async fn limit_usage(call: Call) -> Handled {
    let query: UsageQuery = call.query()?;
    check_name("tenant", &query.tenant)?;
    check_name("agent", &query.agent)?;
    ok(call.door.governor.limit_usage(query).await)
}

/// `POST /v1/holds`
pub async fn place_hold(call: Call) -> Handled {
    let spec: HoldSpec = call.json()?;
    place(&call, spec).await
}

/// `DELETE /v1/holds`, the same body
pub async fn lift_hold(call: Call) -> Handled {
    let spec: HoldSpec = call.json()?;
    lift(&call, spec).await
}

/// `GET /v1/holds?tenant=&cursor=&limit=`
pub async fn holds(call: Call) -> Handled {
    let query: HoldQuery = call.query()?;
    query.tenant.as_ref().map_or(Ok(()), |name| check_name("tenant", name))?;
    ok(call.door.governor.holds(query).await)
}

/// `GET /v1/quarantine-rules`
pub async fn quarantine_rules(call: Call) -> Handled {
    ok(call.door.governor.quarantine_rules().await)
}

/// `PUT /v1/quarantine-rules`
pub async fn put_quarantine_rules(call: Call) -> Handled {
    let spec: QuarantineSpec = call.json()?;
    check_bytes("tenant", &spec.tenant, NAME_BYTES_MAX)?;
    acknowledged(call.door.governor.put_quarantine_rules(spec).await)
}

/// `GET /v1/alarms?tenant=`
pub async fn alarms(call: Call) -> Handled {
    ok(call.door.governor.alarms(call.query()?).await)
}

/// `GET /v1/risk/shadow?tenant=`
pub async fn scores(call: Call) -> Handled {
    let query: ScoreQuery = call.query()?;
    query.tenant.as_ref().map_or(Ok(()), |name| check_name("tenant", name))?;
    ok(call.door.governor.scores(query).await)
}

/// `GET /v1/drift?tenant=&cohort=`
pub async fn drift(call: Call) -> Handled {
    let query: DriftQuery = call.query()?;
    for (what, name) in [("tenant", &query.tenant), ("cohort", &query.cohort)] {
        name.as_ref().map_or(Ok(()), |name| check_name(what, name))?;
    }
    ok(call.door.governor.drift(query).await)
}

/// `GET /v1/agents?tenant=&state=&sort=&cursor=&limit=`
pub async fn agents(call: Call) -> Handled {
    let query: AgentQuery = call.query()?;
    query.tenant.as_ref().map_or(Ok(()), |name| check_name("tenant", name))?;
    ok(call.door.governor.agents(query).await)
}

/// `GET /v1/agents/{tenant}/{agent}`
pub async fn agent(call: Call) -> Handled {
    let (tenant, agent) = agent_of(&call)?;
    ok(call.door.governor.agent(tenant, agent).await)
}

/// `POST /v1/agents/{tenant}/{agent}/quarantine`
pub async fn quarantine(call: Call) -> Handled {
    let spec = agent_hold(&call)?;
    place(&call, spec).await
}

/// `POST /v1/agents/{tenant}/{agent}/release`
pub async fn release(call: Call) -> Handled {
    let spec = agent_hold(&call)?;
    lift(&call, spec).await
}

async fn place(call: &Call, spec: HoldSpec) -> Handled {
    check_hold(&spec)?;
    let view = call.door.governor.place_hold(spec).await?;
    with_ack_status(&view, &view.ack)
}

async fn lift(call: &Call, spec: HoldSpec) -> Handled {
    check_hold(&spec)?;
    let view = call.door.governor.lift_hold(spec).await?;
    // Answer with 202: the approval counts, but more are needed before the hold is lifted.
    if view.missing > 0 {
        return Ok(Reply::json(&view)?.status(StatusCode::ACCEPTED));
    }
    with_ack_status(&view, &view.ack)
}

fn agent_of(call: &Call) -> Result<(String, String), Problem> {
    let (tenant, agent) = (call.param("tenant").to_owned(), call.param("agent").to_owned());
    check_name("tenant", &tenant)?;
    check_name("agent", &agent)?;
    Ok((tenant, agent))
}

fn agent_hold(call: &Call) -> Result<HoldSpec, Problem> {
    let (tenant, agent) = agent_of(call)?;
    let HoldBody { reason, ttl_s, effect, approvers, approver_names, approver, by, unseen } = call.json_or_default()?;
    let scope = HoldScope::Agent { tenant, agent };
    Ok(HoldSpec { effect, reason, ttl_s, approvers, approver_names, approver, by, unseen, ..HoldSpec::new(scope) })
}

fn check_hold(spec: &HoldSpec) -> Result<(), Problem> {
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
    names.into_iter().try_for_each(|(what, name)| check_name(what, name))
}

/// Refuses names that are empty or too long.
pub fn check_name(what: &str, name: &str) -> Result<(), Problem> {
    if name.is_empty() {
        return Err(Problem::new(Code::MalformedRequest, format!("{what} is empty")));
    }
    check_bytes(what, name, NAME_BYTES_MAX)
}

/// Refuses texts that are too long.
pub fn check_bytes(what: &str, text: &str, bytes_max: usize) -> Result<(), Problem> {
    if text.len() <= bytes_max {
        return Ok(());
    }
    let detail = format!("{what} has {} bytes; at most {bytes_max} are accepted", text.len());
    Err(Problem::new(Code::TooLarge, detail))
}

/// Replies to a control change.
pub fn acknowledged(ack: Result<ControlAck, Problem>) -> Handled {
    let ack = ack?;
    with_ack_status(&ack, &ack)
}

/// Replies to a control change with `value`.
pub fn with_ack_status<T: Serialize>(value: &T, ack: &ControlAck) -> Handled {
    let status = if ack.state == AckState::Pending { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(Reply::json(value)?.status(status))
}
