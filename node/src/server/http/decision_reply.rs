//! Converts decision results into HTTP responses: status codes, rate-limit headers (IETF
//! draft-ietf-httpapi-ratelimit-headers) and batch items.
//!
//! As in AuthZEN, a denied action returns status 200. The verdict is only mapped to the HTTP status
//! if the caller sends `Prefer: status=strict`.

use axum::http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use nethical_protocol::decision::dry_run::{DryRunAnswer, DryRunResult};
use nethical_protocol::decision::{AgentStatus, Decision, ItemAnswer, LimitMode, QuotaState, Reason, Verdict};
use nethical_protocol::error::Class;

use super::call::{HandlerResult, Reply, retry_after_s};
use super::problem::{self, ProblemDocument};
use crate::server::submit::ItemResult;

/// OpenAPI description of the `Prefer` header.
pub const PREFER_STRICT: &str = "Send `status=strict` to map the verdict to the HTTP status: 200 for `allow` and \
    `restrict`, 202 for `escalate`, 403 for `block` and `terminate`, and 429 for an exceeded limit.";
/// Largest integer that an HTTP structured field can represent (RFC 9651).
const FIELD_INTEGER_MAX: u64 = 999_999_999_999_999;

/// The fields that determine the HTTP status and headers. Decisions and dry-run results both have
/// them.
#[derive(Clone, Copy)]
pub struct VerdictFields<'a> {
    verdict: Verdict,
    reasons: &'a [Reason],
    state: AgentStatus,
    quota: &'a [QuotaState],
    retry_after_ms: Option<u64>,
}

impl<'a> From<&'a Decision> for VerdictFields<'a> {
    fn from(decision: &'a Decision) -> Self {
        let Decision { verdict, reasons, agent, quota, retry_after_ms, .. } = decision;
        Self { verdict: *verdict, reasons, state: agent.state, quota, retry_after_ms: *retry_after_ms }
    }
}

impl<'a> From<&'a DryRunResult> for VerdictFields<'a> {
    fn from(dry_run: &'a DryRunResult) -> Self {
        let DryRunResult { verdict, reasons, agent, quota, retry_after_ms, .. } = dry_run;
        Self { verdict: *verdict, reasons, state: agent.state, quota, retry_after_ms: *retry_after_ms }
    }
}

/// The response to a batch request.
#[derive(Serialize, ToSchema)]
#[schema(as = BatchAnswer)]
pub struct Batch<'a> {
    /// One result per action, in request order.
    #[schema(value_type = Vec<BatchItem<'a>>)]
    answers: BatchItems<'a>,
}

/// Builds the items of a batch response lazily, one at a time during serialization.
struct BatchItems<'a> {
    answers: &'a [ItemResult],
    strict: bool,
}

impl Serialize for BatchItems<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.answers.iter().map(|answer| batch_item(answer, self.strict)))
    }
}

/// The result for one action of a batch.
#[derive(Serialize, ToSchema)]
struct BatchItem<'a> {
    request_id: &'a str,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    class: Option<Class>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decision: Option<&'a Decision>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dry_run: Option<&'a DryRunResult>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<ProblemDocument>,
}

/// Returns the HTTP status for a decision. It is always 200 unless `strict` is set, in which case
/// it depends on the verdict.
pub fn http_status<'a>(fields: impl Into<VerdictFields<'a>>, strict: bool) -> StatusCode {
    let fields = fields.into();
    match fields.verdict {
        _ if !strict => StatusCode::OK,
        Verdict::Allow | Verdict::Restrict => StatusCode::OK,
        Verdict::Escalate => StatusCode::ACCEPTED,
        // Status 429 invites a retry, so use it only if an exceeded quota is the most severe reason
        // for the block. The most severe reason comes first.
        Verdict::Block if fields.reasons.first().is_some_and(|reason| reason.code == "quota-exceeded") => {
            StatusCode::TOO_MANY_REQUESTS
        }
        Verdict::Block | Verdict::Terminate => StatusCode::FORBIDDEN,
    }
}

/// Builds the response for a single action. `body` converts the decision into the response body.
pub fn single<'a, T: Serialize>(
    answer: &'a ItemAnswer,
    strict: bool,
    echoed_request_id: &str,
    body: impl FnOnce(&'a Decision) -> T,
) -> HandlerResult {
    let reply = match &answer.result {
        Ok(decision) => verdict_reply(decision, strict, &body(decision))?,
        Err(refusal) => problem::reply(refusal, &answer.request_id),
    };
    Ok(with_preference(reply.header("x-request-id", echoed_request_id), strict))
}

/// Builds the response for a single dry run.
pub fn single_dry_run(answer: &DryRunAnswer, strict: bool, echoed_request_id: &str) -> HandlerResult {
    let reply = match &answer.result {
        Ok(dry_run) => verdict_reply(dry_run, strict, dry_run)?,
        Err(refusal) => problem::reply(refusal, &answer.request_id),
    };
    Ok(with_preference(reply.header("x-request-id", echoed_request_id), strict))
}

/// Adds the `Preference-Applied` header (RFC 7240) if the caller sent `Prefer: status=strict`.
fn with_preference(reply: Reply, strict: bool) -> Reply {
    if strict { reply.header("preference-applied", "status=strict") } else { reply }
}

/// Builds the response for a decision. If `strict` is set, a denial for an exceeded quota or an
/// automatic quarantine is sent as a problem document (RFC 9457) of the matching standard type.
fn verdict_reply<'a>(fields: impl Into<VerdictFields<'a>>, strict: bool, body: &impl Serialize) -> HandlerResult {
    let fields = fields.into();
    let status = http_status(fields, strict);
    let reply = match (status, automatic_quarantine_rule(fields)) {
        (StatusCode::TOO_MANY_REQUESTS, _) => {
            let violated = fields.quota.iter().filter(|quota| quota.violated && quota.mode == LimitMode::Enforce);
            let violated: Vec<&str> = violated.map(|quota| quota.limit.as_str()).collect();
            problem::denial(body, "quota-exceeded", status, &violated)?
        }
        // The IETF draft on rate-limit headers specifies status 429 for this problem type. Use 403
        // instead, because retrying does not help until the agent is released from quarantine.
        (StatusCode::FORBIDDEN, Some(rule)) => problem::denial(body, "abnormal-usage-detected", status, &[rule])?,
        _ => Reply::json(body)?,
    };
    Ok(with_quota_headers(reply.status(status), fields))
}

/// If a rule has quarantined the agent automatically, returns that rule. Either this action or an
/// earlier one may have triggered it. Rules that only restrict the agent are ignored, because they
/// do not deny actions.
fn automatic_quarantine_rule(fields: VerdictFields<'_>) -> Option<&str> {
    let rule = fields.reasons.iter().find(|reason| reason.code == "automatic-hold")?;
    if fields.state != AgentStatus::Quarantined {
        return None;
    }
    Some(&rule.detail)
}

/// Builds the response for a batch, with the results in request order.
pub fn batch(answers: &[ItemResult], strict: bool) -> HandlerResult {
    let reply = Reply::json_of_batch(&Batch { answers: BatchItems { answers, strict } }, answers.len())?;
    Ok(with_preference(reply, strict))
}

fn empty_batch_item(request_id: &str, status: u16) -> BatchItem<'_> {
    BatchItem { request_id, status, class: None, decision: None, dry_run: None, problem: None }
}

fn batch_item(answer: &ItemResult, strict: bool) -> BatchItem<'_> {
    match answer {
        ItemResult::Decided(ItemAnswer { request_id, result: Ok(decision) }) => BatchItem {
            decision: Some(decision),
            ..empty_batch_item(request_id, http_status(decision, strict).as_u16())
        },
        ItemResult::DryRun(DryRunAnswer { request_id, result: Ok(dry_run) }) => {
            BatchItem { dry_run: Some(dry_run), ..empty_batch_item(request_id, http_status(dry_run, strict).as_u16()) }
        }
        ItemResult::Decided(ItemAnswer { request_id, result: Err(refusal) })
        | ItemResult::DryRun(DryRunAnswer { request_id, result: Err(refusal) }) => {
            let class = Some(refusal.code.class());
            let problem = Some(ProblemDocument::new(refusal, request_id));
            BatchItem { class, problem, ..empty_batch_item(request_id, refusal.code.status()) }
        }
    }
}

/// Adds the `RateLimit`, `RateLimit-Policy` and `Retry-After` headers. Limits that are not enforced
/// are omitted, because clients stop sending when a reported limit has no remaining quota.
fn with_quota_headers(mut reply: Reply, fields: VerdictFields<'_>) -> Reply {
    let wait_s = fields.retry_after_ms.map(retry_after_s);
    let enforced: Vec<&QuotaState> = fields.quota.iter().filter(|quota| quota.mode.is_enforce()).collect();
    if !enforced.is_empty() {
        let limits: Vec<String> = enforced.iter().map(|quota| rate_limit_item(quota, wait_s)).collect();
        let policies: Vec<String> = enforced.iter().map(|quota| rate_limit_policy_item(quota)).collect();
        reply = reply.header("ratelimit", &limits.join(", ")).header("ratelimit-policy", &policies.join(", "));
    }
    reply.retry_after(fields.retry_after_ms)
}

/// Formats an item of the `RateLimit` header, such as `"per-minute";r=12;t=30`.
///
/// `t` is the number of seconds until the limit resets, and is omitted if the limit never resets.
/// For an exceeded limit, `t` is capped at the `Retry-After` value, because the IETF draft gives
/// that header precedence.
fn rate_limit_item(quota: &QuotaState, wait_s: Option<u64>) -> String {
    let mut reset_s = quota.reset_s;
    if quota.violated
        && let Some(wait_s) = wait_s
    {
        reset_s = Some(reset_s.map_or(wait_s, |reset_s| reset_s.min(wait_s)));
    }

    let item = format!("{};r={}", structured_field_string(&quota.limit), quota.remaining.min(FIELD_INTEGER_MAX));
    match reset_s {
        None => item,
        Some(reset_s) => format!("{item};t={}", reset_s.min(FIELD_INTEGER_MAX)),
    }
}

/// Formats an item of the `RateLimit-Policy` header, such as `"per-minute";q=60;qu="requests"`.
/// Units other than `requests` are written in the custom parameter `nethical-unit`, because `qu`
/// only allows the units that the IETF draft registers.
fn rate_limit_policy_item(quota: &QuotaState) -> String {
    let unit = if quota.unit == "requests" { "qu" } else { "nethical-unit" };
    format!(
        "{};q={};{unit}={}",
        structured_field_string(&quota.limit),
        quota.cap.min(FIELD_INTEGER_MAX),
        structured_field_string(&quota.unit)
    )
}

/// Formats `text` as a structured field string (RFC 9651). Characters outside printable ASCII are
/// replaced with `?`.
fn structured_field_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            ' '..='~' => out.push(character),
            _ => out.push('?'),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::scripted::{over_quota, with_verdict};

    #[test]
    fn the_status_depends_on_the_verdict_only_in_strict_mode() {
        let expected = [200, 200, 202, 403, 403];
        for (verdict, status) in Verdict::ALL.into_iter().zip(expected) {
            assert_eq!(http_status(&with_verdict(verdict), true).as_u16(), status, "{verdict:?}");
            assert_eq!(http_status(&with_verdict(verdict), false).as_u16(), 200);
        }
        assert_eq!(http_status(&over_quota(), true).as_u16(), 429);
        let reply = verdict_reply(&over_quota(), true, &over_quota()).expect("it serialises");
        let body: serde_json::Value = serde_json::from_slice(&reply.body()).expect("JSON");
        assert_eq!(body["violated-policies"], serde_json::json!(["per-minute"]));
        assert_eq!(body["type"], "https://iana.org/assignments/http-problem-types#quota-exceeded");
        assert_eq!(body["verdict"], "block", "the decision is all there");
        let mut held = over_quota();
        held.reasons.insert(0, with_verdict(Verdict::Block).reasons.remove(0));
        assert_eq!(http_status(&held, true).as_u16(), 403, "waiting does not help where another reason is more severe");
    }

    #[test]
    fn an_automatic_quarantine_uses_the_abnormal_usage_problem_type() {
        let body = |decision: &Decision| -> serde_json::Value {
            let reply = verdict_reply(decision, true, decision).expect("it serialises");
            serde_json::from_slice(&reply.body()).expect("JSON")
        };
        let reason = |code: &str, detail: &str| Reason { code: code.to_owned(), detail: detail.to_owned() };
        let mut held = with_verdict(Verdict::Block);
        held.agent.state = AgentStatus::Quarantined;
        held.reasons = vec![reason("agent-state", "quarantined"), reason("automatic-hold", "rule 1")];
        let message = body(&held);
        assert_eq!(message["type"], "https://iana.org/assignments/http-problem-types#abnormal-usage-detected");
        assert_eq!((&message["status"], &message["verdict"]), (&403.into(), &"block".into()));
        assert_eq!(message["violated-policies"], serde_json::json!(["rule 1"]));
        let by_hand = Decision { reasons: vec![reason("hold", "ann")], ..held.clone() };
        let mut restricted = held.clone();
        restricted.agent.state = AgentStatus::Restricted;
        let mut going = held.clone();
        going.verdict = Verdict::Restrict;
        for other in [by_hand, restricted, going] {
            assert_eq!(body(&other)["type"], serde_json::Value::Null, "{other:?}");
        }
        let plain = verdict_reply(&held, false, &held).expect("it serialises");
        let plain: serde_json::Value = serde_json::from_slice(&plain.body()).expect("JSON");
        assert_eq!(plain["type"], serde_json::Value::Null, "others did not ask for statuses");
    }

    #[test]
    fn structured_field_strings_are_escaped() {
        assert_eq!(structured_field_string("a\"b\\c é\n"), r#""a\"b\\c ??""#);
    }

    #[test]
    fn rate_limit_headers_follow_the_ietf_draft() {
        let quota = &over_quota().quota;
        assert_eq!(rate_limit_item(&quota[0], Some(2)), r#""per-minute";r=0;t=2"#);
        assert_eq!(rate_limit_item(&quota[1], Some(2)), r#""daily";r=12;t=55"#);
        let lasting = QuotaState { reset_s: None, ..quota[1].clone() };
        assert_eq!(rate_limit_item(&lasting, None), r#""daily";r=12"#);
        assert_eq!(rate_limit_policy_item(&quota[0]), r#""per-minute";q=60;qu="requests""#);
        let tokens = QuotaState { unit: "tokens.input".into(), cap: u64::MAX, ..quota[0].clone() };
        assert_eq!(rate_limit_policy_item(&tokens), r#""per-minute";q=999999999999999;nethical-unit="tokens.input""#);
    }
}
