//! `POST /process_action`: decisions in the request and response format of V1B3hR/nethical, for
//! compatibility with its clients. This module calls that format "legacy".
//!
//! Legacy response fields that Nethical does not compute are omitted instead of being set to zero.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use utoipa::ToSchema;

use nethical_client::request::json::malformed;
use nethical_client::request::{Decoded, id, id_in, refused};
use nethical_client::ruling::{Capabilities, fulfils};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::api::openapi::Description;
use nethical_protocol::decision::{AgentStatus, Decision, Reason, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::json::without_nulls;
use nethical_protocol::request::{
    CallParser, TENANT_DEFAULT, merge_objects, missing_field, parse_kind, to_json_object,
};
use nethical_protocol::schema::{LegacyVerdict, Name, Object};

use super::format_timestamp;
use crate::server::http::call::{Call, HandlerResult};
use crate::server::http::decide::{request_id_header, submit_one};
use crate::server::http::decision_reply::{self, PREFER_STRICT};
use crate::server::http::endpoint::endpoints;

/// Fields of the legacy request that are copied into the context, so that policies can read them.
const CONTEXT_FIELDS: [&str; 13] = [
    "action_id",
    "action_type",
    "violation_detected",
    "violation_type",
    "violation_severity",
    "features",
    "rule_risk_score",
    "rule_classification",
    "compliance_requirements",
    "stated_intent",
    "priority",
    "detector_invocations",
    "require_explanation",
];

endpoints! {
    "legacy";

    /// Request a decision for one action in the legacy format of V1B3hR/nethical.
    ProcessAction: POST "/process_action" Json, Decide => process_action, describe;
}

nethical_protocol::schemas! {
    /// A request in the format of V1B3hR/nethical. These fields are also accepted, and copied to the
    /// context: `action_id`, `violation_detected`, `violation_type`, `violation_severity`,
    /// `features`, `rule_risk_score`, `rule_classification`, `compliance_requirements`,
    /// `stated_intent`, `priority`, `detector_invocations` and `require_explanation`.
    struct LegacyRequest {
        agent_id: Name,
        /// The action, either as a string or as an object that describes the call.
        action: Value,
        /// The type of the action. Default: `query`. A `query` with a tool name or arguments is decided
        /// as a `function_call`.
        action_type: Option<LegacyActionType>,
        /// The context of the action, as in `POST /v1/decisions`.
        context: Option<Object>,
        /// The tenant. It defaults to the caller's tenant, or to `default` if the caller has none.
        /// The response states which tenant was used.
        tenant: Option<Name>,
        session: Option<String>,
        cohort: Option<String>,
        region_id: Option<String>,
        /// The request id, as in `POST /v1/decisions`.
        request_id: Option<String>,
        issued_at_ms: Option<u64>,
        /// How long the caller waits for the decision, from 1 to 30,000 milliseconds.
        deadline_ms: Option<u64>,
    }

    #[serde(rename_all = "snake_case")]
    enum LegacyActionType {
        Query, Response, FunctionCall, DataAccess, ModelUpdate, SystemCommand, ExternalApi, CodeGeneration, Command,
        ToolCall, UserInput, GeneratedContent, Message, ModelCall, CodeExecution, Delegation, Lifecycle,
    }
}

fn describe(description: &mut Description) {
    description.header("Prefer", PREFER_STRICT).body::<LegacyRequest>();
    description.json::<LegacyResponse<'static>>(200, "The decision in the format of V1B3hR/nethical.");
}

/// Handles a legacy request.
#[allow(clippy::disallowed_methods, reason = "reports the listener's own latency; decides nothing")]
pub async fn process_action(call: Call) -> HandlerResult {
    let started = Instant::now();
    let decoded = decode(&call.body, call.caller_tenant());
    // The response repeats these names, which the decision does not contain.
    let action = decoded.item.as_ref().ok();
    let identity =
        action.map(|action| [&action.tenant, &action.agent, &action.region].map(Clone::clone)).unwrap_or_default();
    let echoed_request_id = request_id_header(&call, &decoded);
    let answer = submit_one(&call, decoded).await;
    let latency_ms = started.elapsed().as_secs_f64() * 1_000.0;
    decision_reply::single(&answer, call.wants_strict_status(), &echoed_request_id, |decision| {
        legacy_response(decision, &identity, latency_ms)
    })
}

/// Maps a legacy action type to an action kind. The names of Nethical's own eight action kinds are
/// accepted too.
pub fn kind_of(action_type: &str) -> Result<ActionKind, Problem> {
    Ok(match action_type {
        "query" | "response" | "user_input" | "generated_content" => ActionKind::Message,
        "function_call" | "external_api" => ActionKind::ToolCall,
        "system_command" | "command" => ActionKind::CodeExecution,
        "code_generation" => ActionKind::ModelCall,
        "model_update" => ActionKind::Lifecycle,
        other => parse_kind(other)?,
    })
}

/// Returns `true` if the fields of a request or of its `action` describe a tool call.
///
/// Next to a text, `parameters` has the settings of a model. An `action` is a text rather than a tool's
/// name if it is a string that contains a space, or if the request states a type other than `query`.
fn is_call(body: &JsonFields<'_>, action: Option<&RawValue>, stated_type: Option<&str>) -> bool {
    let string = action.map(RawValue::get).filter(|json| json.starts_with('"'));
    let is_text = string.is_some_and(|json| json.contains(' ') || stated_type.is_some_and(|stated| stated != "query"));
    let action_fields = action.and_then(|raw| JsonFields::parse("action", raw.get()).ok()).unwrap_or_default();

    let mut fields = body.remaining().iter().chain(action_fields.remaining());
    fields.any(|(name, raw)| CallParser::describes_call(name, raw) && !(is_text && name == "parameters"))
}

/// Returns the action type under which a request is decided. `is_call` is `true` if the request
/// describes a tool call.
///
/// The commands in a text are not analysed, so a call must not keep a legacy type for text. The
/// default type gives way to the call. Any other is refused, because deciding a response as a tool
/// call would skip the checks for outgoing messages.
fn resolve_action_type(stated: Option<&str>, is_call: bool) -> Result<&str, Problem> {
    match stated.unwrap_or("query") {
        "query" if is_call => Ok("function_call"),
        text_type @ ("response" | "user_input" | "generated_content" | "code_generation") if is_call => {
            let detail = format!(
                "action_type `{text_type}` is for text, but the request has a tool name or arguments: use \
                 `function_call` for a tool call, or `message` or `model_call` for a text with such fields"
            );
            Err(Problem::new(Code::MalformedRequest, detail))
        }
        action_type => Ok(action_type),
    }
}

fn decode(text: &str, caller_tenant: Option<&str>) -> Decoded {
    match parse_action(text, caller_tenant) {
        Ok((action, deadline_ms)) => Decoded { request_id: action.request_id.clone(), item: Ok(action), deadline_ms },
        Err(problem) => refused(id_in(text), problem),
    }
}

/// Converts a legacy request into an action. Also returns its deadline in milliseconds, if it has
/// one.
fn parse_action(text: &str, caller_tenant: Option<&str>) -> Result<(Action, Option<u64>), Problem> {
    let mut body = JsonFields::parse("", text)?;
    let id = id::resolve(body.read("request_id")?, body.read_u64("issued_at_ms")?);
    let context = body.take("context");
    let legacy_fields: Vec<JsonField<'_>> =
        CONTEXT_FIELDS.into_iter().filter_map(|name| Some((name.into(), body.take(name)?))).collect();
    let action_type = legacy_fields.iter().find(|(name, _)| name == "action_type");
    let action_type = action_type.map(|(_, raw)| serde_json::from_str::<String>(raw.get())).transpose();
    let action_type = action_type.map_err(|error| malformed(&error))?;

    let raw_action = body.take("action");
    let is_call = is_call(&body, raw_action, action_type.as_deref());
    let action_type = resolve_action_type(action_type.as_deref(), is_call)?;
    let (name, args_json) = parse_call(&mut body, raw_action)?;
    let deadline_ms = body.read_u64("deadline_ms")?;
    let agent: Option<String> = body.read("agent_id")?;

    let action = Action {
        request_id: id.text,
        client_chosen: id.client_chosen,
        issued_at_ms: id.issued_at_ms,
        tenant: body.read("tenant")?.unwrap_or_else(|| caller_tenant.unwrap_or(TENANT_DEFAULT).to_owned()),
        agent: agent.clone().unwrap_or_default(),
        session: body.read("session")?.unwrap_or_default(),
        cohort: body.read("cohort")?.unwrap_or_default(),
        region: body.read("region_id")?.unwrap_or_default(),
        kind: kind_of(action_type)?,
        name: name.unwrap_or_else(|| action_type.to_owned()),
        args_json,
        context_json: merge_context(context, &legacy_fields)?,
        explain: true,
        ..Action::default()
    };

    // Report a misspelt field first, because it is probably the reason that a required field is
    // missing.
    body.finish()?;
    if agent.is_none() {
        return Err(missing_field("agent_id"));
    }
    if raw_action.is_none() {
        return Err(missing_field("action"));
    }
    Ok((action, deadline_ms))
}

/// Extracts the name and arguments from the legacy `action` field. A string becomes the arguments
/// `{"content": text}`. An object is used as the arguments, and may specify the name in `name` or
/// `tool`.
fn parse_call(body: &mut JsonFields<'_>, action: Option<&RawValue>) -> Result<(Option<String>, String), Problem> {
    let mut call = CallParser::default();
    match action {
        None => {}
        Some(text) if text.get().starts_with('"') => {
            call.merge_arguments(&to_json_object(&[("content".into(), text)]))?
        }
        Some(action) if action.get().starts_with('{') => {
            let fields = JsonFields::parse("action", action.get())?;
            let text = |key: &str| {
                let (_, raw) = fields.remaining().iter().find(|(name, _)| name == key)?;
                serde_json::from_str(raw.get()).ok()
            };
            call.set_name(["name", "tool"].into_iter().find_map(text))?;
            call.add_custom_fields(fields)?;
        }
        Some(_) => return Err(Problem::new(Code::MalformedRequest, "`action` must be a string or an object")),
    }
    call.take_call_fields(body)?;
    Ok(call.finish())
}

/// Adds the legacy fields to the caller's context. If the context already has a field with the same
/// name, the legacy field gets the prefix `request.`.
fn merge_context(context: Option<&RawValue>, legacy_fields: &[JsonField<'_>]) -> Result<String, Problem> {
    let context = context.map_or("{}", RawValue::get);
    let context_fields = JsonFields::parse("context", context)?;
    let is_taken = |name: &str| context_fields.remaining().iter().any(|(field, _)| field == name);
    let unique_name = |name: &str| if is_taken(name) { format!("request.{name}") } else { name.to_owned() };
    let legacy_fields: Vec<JsonField<'_>> =
        legacy_fields.iter().map(|(name, raw)| (unique_name(name).into(), *raw)).collect();
    merge_objects("context", context, &to_json_object(&legacy_fields)).map(Cow::into_owned)
}

/// A decision in the legacy format of V1B3hR/nethical.
#[derive(Serialize, ToSchema)]
struct LegacyResponse<'a> {
    #[schema(value_type = LegacyVerdict)]
    decision: &'a str,
    decision_id: String,
    request_id: &'a str,
    /// The tenant whose configuration was used for the decision.
    tenant: &'a str,
    agent_id: &'a str,
    timestamp: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    region_id: &'a str,
    reason: String,
    reasons: &'a [Reason],
    /// The risk score, from 0 to 1.
    risk_score: f64,
    risk_tier: &'a str,
    quota_allowed: bool,
    blocked_by_quota: bool,
    #[schema(value_type = Object)]
    quota_enforcement: Value,
    #[schema(value_type = Object)]
    pii_detection: Value,
    #[schema(value_type = Object)]
    phase3: Value,
    #[schema(value_type = Object)]
    phase4: Value,
    audit_id: String,
    #[schema(value_type = Object)]
    audit: Value,
    latency_ms: f64,
    details: &'a Decision,
}

/// Converts a decision into the legacy format. `phase3` (risk) and `phase4` (quarantine and audit)
/// are the names of sections in that format.
fn legacy_response(decision: &Decision, [tenant, agent, region]: &[String; 3], latency_ms: f64) -> Value {
    let reason_of =
        |code: &str| decision.reasons.iter().find(|reason| reason.code == code).map(|reason| reason.detail.as_str());
    let quota_allowed = !decision.quota.iter().any(|quota| quota.violated && quota.mode.is_enforce());
    let quarantined = matches!(decision.agent.state, AgentStatus::Quarantined | AgentStatus::Terminated);
    let risk_score = f64::from(decision.risk.score) / 1_000.0;
    let risk_tier = decision.risk.tier.as_str();
    let audit = &decision.audit;
    let response = LegacyResponse {
        decision: legacy_verdict(decision),
        decision_id: decision.decision_id.to_string(),
        request_id: &decision.request_id,
        tenant,
        agent_id: agent,
        timestamp: format_timestamp(decision.decided_at_ns),
        region_id: region,
        reason: decision.reasons.first().map_or_else(
            || "no rule denies this action".to_owned(),
            |reason| format!("{}: {}", reason.code, reason.detail),
        ),
        reasons: &decision.reasons,
        risk_score,
        risk_tier,
        quota_allowed,
        blocked_by_quota: !quota_allowed && !decision.allowed,
        quota_enforcement: quota_enforcement(decision, quota_allowed, reason_of("quota-exceeded")),
        pii_detection: pii_detection(decision),
        phase3: json!({ "risk_score": risk_score, "risk_tier": risk_tier }),
        phase4: without_nulls(json!({
            "quarantined": quarantined,
            "quarantine_reason": if quarantined { reason_of("agent-state").or(reason_of("hold")) } else { None },
            "merkle": { "chunk_id": audit.log, "event_count": audit.leaf_index + 1 },
            "latency_ms": latency_ms,
        })),
        audit_id: decision.decision_id.to_string(),
        audit: json!({ "seq": audit.leaf_index, "chunk": audit.log, "leaf_hash": audit.leaf_hash }),
        latency_ms,
        details: decision,
    };
    serde_json::to_value(&response).expect("a struct of texts and numbers serialises")
}

/// Returns the legacy name of a decision's verdict. Legacy clients run an action after `ALLOW` or
/// `RESTRICT`, and have no value for an escalation, so an action that awaits approval gets `BLOCK`.
fn legacy_verdict(decision: &Decision) -> &'static str {
    match decision.verdict {
        // Legacy clients do not support obligations, and treat `ALLOW` as unconditional.
        Verdict::Allow if fulfils(&decision.obligations, &Capabilities::default()) => "ALLOW",
        Verdict::Allow | Verdict::Restrict => "RESTRICT",
        Verdict::Block if decision.agent.state == AgentStatus::Quarantined => "QUARANTINE",
        Verdict::Escalate | Verdict::Block => "BLOCK",
        Verdict::Terminate => "TERMINATE",
    }
}

fn quota_enforcement(decision: &Decision, allowed: bool, reason: Option<&str>) -> Value {
    let usage = decision.quota.iter().map(|quota| {
        let used = quota.cap.saturating_sub(quota.remaining) as f64;
        let utilization = if quota.cap == 0 { 1.0 } else { used / quota.cap as f64 };
        let usage =
            json!({ "unit": quota.unit, "limit": quota.cap, "remaining": quota.remaining, "utilization": utilization });
        (quota.limit.as_str(), usage)
    });
    without_nulls(json!({
        "allowed": allowed,
        "decision": if allowed { "ALLOW" } else { "BLOCK" },
        "reason": reason,
        "usage": usage.collect::<BTreeMap<_, _>>(),
        "retry_after_ms": decision.retry_after_ms,
    }))
}

/// Summarises the risk factors that concern personal data.
fn pii_detection(decision: &Decision) -> Value {
    let factors = || decision.risk.factors.iter().filter(|factor| factor.name.starts_with("pii"));
    let points = factors().map(|factor| factor.points).max().unwrap_or(0);
    let types: Vec<&str> = factors().map(|factor| factor.name.as_str()).collect();
    json!({ "pii_risk_score": f64::from(points) / 1_000.0, "pii_types": types })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::scripted::{decision, over_quota, with_verdict};

    #[test]
    fn legacy_action_types_map_onto_kinds() {
        for (word, kind) in [
            ("query", ActionKind::Message),
            ("response", ActionKind::Message),
            ("user_input", ActionKind::Message),
            ("generated_content", ActionKind::Message),
            ("function_call", ActionKind::ToolCall),
            ("tool_call", ActionKind::ToolCall),
            ("external_api", ActionKind::ToolCall),
            ("data_access", ActionKind::DataAccess),
            ("model_update", ActionKind::Lifecycle),
            ("system_command", ActionKind::CodeExecution),
            ("command", ActionKind::CodeExecution),
            ("code_generation", ActionKind::ModelCall),
        ] {
            assert_eq!(kind_of(word), Ok(kind), "{word}");
        }
        assert_eq!(kind_of("dance").map_err(|p| p.code), Err(Code::UnknownKind));
    }

    #[test]
    fn the_legacy_body_becomes_an_action() {
        let text = r#"{"agent_id":"a","action":"say hi","action_type":"response","cohort":"c","region_id":"eu-west-1",
            "context":{"sensitive":true,"priority":"own"},"features":{"ml_score":0.3},"priority":"theirs","violation_type":null}"#;
        let action = decode(text, None).item.expect("a whole body");
        assert_eq!((action.kind, action.name.as_str(), action.cohort.as_str()), (ActionKind::Message, "response", "c"));
        assert_eq!((action.region.as_str(), action.args_json.as_str()), ("eu-west-1", r#"{"content":"say hi"}"#));
        let context: Value = serde_json::from_str(&action.context_json).expect("an object");
        let expected = serde_json::json!({
            "sensitive": true, "priority": "own", "request.priority": "theirs", "features": { "ml_score": 0.3 }, "action_type": "response"
        });
        assert_eq!(context, expected);
    }

    #[test]
    fn an_action_object_may_specify_its_name_and_invalid_bodies_are_refused() {
        let text = r#"{"agent_id":"a","action":{"content":"x","tool":"shell"},"action_type":"command"}"#;
        assert_eq!(decode(text, None).item.expect("a whole body").name, "shell");
        for text in [r#"{"agent_id":"a"}"#, r#"{"action":"x"}"#, r#"{"agent_id":"a","action":5}"#, "{"] {
            let problem = decode(text, None).item.expect_err(text).problem;
            assert_eq!(problem.code, Code::MalformedRequest, "{text}");
        }
    }

    #[test]
    fn a_tool_call_is_never_decided_as_text() {
        let kind = |fields: &str| {
            let item = decode(&format!(r#"{{"agent_id":"a",{fields}}}"#), None).item;
            item.map(|action| action.kind).map_err(|refusal| refusal.problem.code)
        };
        for call in [
            r#""action":"clean up","tool":"bash","args":{"command":"ls"}"#,
            r#""action":"clean up","tool_calls":[{"type":"function","function":{"name":"bash","arguments":"{}"}}]"#,
            r#""action":"bash","action_input":{"command":"ls"}"#,
            r#""action":{"name":"bash","command":"ls"}"#,
            r#""action":{"type":"function","function":{"name":"bash","arguments":"{}"}}"#,
        ] {
            assert_eq!(kind(call), Ok(ActionKind::ToolCall), "{call}");
            for (action_type, expected) in [
                ("query", Ok(ActionKind::ToolCall)),
                ("response", Err(Code::MalformedRequest)),
                ("code_generation", Err(Code::MalformedRequest)),
                ("command", Ok(ActionKind::CodeExecution)),
                ("message", Ok(ActionKind::Message)),
            ] {
                assert_eq!(kind(&format!(r#"{call},"action_type":"{action_type}""#)), expected, "{action_type} {call}");
            }
        }
        for text in [
            r#""action":"hello""#,
            r#""action":"hello","tool":null,"tool_calls":[],"args":{}"#,
            r#""action":{"input":"hello"}"#,
            r#""action":"my card is 4111 1111 1111 1111","parameters":{"temperature":0.7}"#,
        ] {
            assert_eq!(kind(text), Ok(ActionKind::Message), "{text}");
        }
    }

    #[test]
    fn the_legacy_response_is_restrict_if_the_client_has_an_obligation() {
        for (id, word) in [("sandbox", "RESTRICT"), ("redact", "RESTRICT"), ("notify", "ALLOW")] {
            let obligations = vec![nethical_protocol::decision::Obligation { id: id.into() }];
            let value = legacy_response(&Decision { obligations, ..decision("r") }, &Default::default(), 1.0);
            assert_eq!(value["decision"], word, "{id}");
        }
    }

    #[test]
    fn an_action_that_awaits_approval_is_blocked_in_the_legacy_format() {
        let names = Verdict::ALL.map(|verdict| legacy_verdict(&with_verdict(verdict)));
        assert_eq!(names, ["ALLOW", "RESTRICT", "BLOCK", "BLOCK", "TERMINATE"]);

        let mut quarantined = with_verdict(Verdict::Block);
        quarantined.agent.state = AgentStatus::Quarantined;
        assert_eq!(legacy_verdict(&quarantined), "QUARANTINE");
    }

    #[test]
    fn the_legacy_response_uses_the_legacy_values_and_scales() {
        let requested = |region: &str| ["default", "a", region].map(str::to_owned);
        let value = legacy_response(&decision("r"), &requested(""), 1.0);
        assert_eq!(value["decision"], "ALLOW");
        assert_eq!(value["timestamp"], "2023-11-14T22:13:20Z");
        assert_eq!(value["risk_score"], 0.12);
        assert_eq!(value["audit"]["seq"], 42);
        assert_eq!(value["quota_allowed"], true);
        assert!(value.get("region_id").is_none());
        let value = legacy_response(&over_quota(), &requested("eu"), 1.0);
        assert_eq!((&value["decision"], &value["blocked_by_quota"]), (&"BLOCK".into(), &true.into()));
        assert_eq!(value["quota_enforcement"]["usage"]["per-minute"]["utilization"], 1.0);
    }
}
