//! Turns answers into replies: statuses, rate-limit headers (IETF
//! draft-ietf-httpapi-ratelimit-headers) and batch items.
//!
//! A denied action is a 200, as in AuthZEN. Only callers that prefer strict statuses get the
//! verdict as a status.

use axum::http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use nethical_protocol::decision::dry_run::{DryRunAnswer, DryRunResult};
use nethical_protocol::decision::{
    AgentStatus, Decision, ItemAnswer, LimitMode, QuotaState, RESET_NEVER_S, Reason, Verdict,
};
use nethical_protocol::error::Class;

use super::call::{Handled, Reply, retry_after_s};
use super::problem::{self, Document};
use crate::server::submit::Answer;

/// Describes the header `Prefer` in the OpenAPI document.
pub const PREFER_STRICT: &str = "`status=strict` maps verdicts onto 200/200/202/403/403 and quota denials onto 429.";
/// Largest integer of a structured field (RFC 9651).
const FIELD_INTEGER_MAX: u64 = 999_999_999_999_999;

/// The part of a decision that statuses and headers depend on. A dry run has it too.
#[derive(Clone, Copy)]
pub struct AnswerBody<'a> {
    verdict: Verdict,
    reasons: &'a [Reason],
    state: AgentStatus,
    quota: &'a [QuotaState],
    retry_after_ms: Option<u64>,
}

impl<'a> From<&'a Decision> for AnswerBody<'a> {
    fn from(decision: &'a Decision) -> Self {
        let Decision { verdict, reasons, agent, quota, retry_after_ms, .. } = decision;
        Self { verdict: *verdict, reasons, state: agent.state, quota, retry_after_ms: *retry_after_ms }
    }
}

impl<'a> From<&'a DryRunResult> for AnswerBody<'a> {
    fn from(dry_run: &'a DryRunResult) -> Self {
        let DryRunResult { verdict, reasons, agent, quota, retry_after_ms, .. } = dry_run;
        Self { verdict: *verdict, reasons, state: agent.state, quota, retry_after_ms: *retry_after_ms }
    }
}

/// The reply to a batch.
#[derive(Serialize, ToSchema)]
#[schema(as = BatchAnswer)]
pub struct Batch<'a> {
    /// One for each action, in the order of the request.
    #[schema(value_type = Vec<BatchItem<'a>>)]
    answers: BatchItems<'a>,
}

/// Makes each item of a batch's reply only while it is written.
struct BatchItems<'a> {
    answers: &'a [Answer],
    strict: bool,
}

impl Serialize for BatchItems<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.answers.iter().map(|answer| item(answer, self.strict)))
    }
}

/// One item of a batch's reply.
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
    problem: Option<Document>,
}

/// Returns the status of a decision: 200, or that of its verdict if the caller prefers strict
/// statuses.
pub fn status_of<'a>(answer: impl Into<AnswerBody<'a>>, strict: bool) -> StatusCode {
    let answer = answer.into();
    match answer.verdict {
        _ if !strict => StatusCode::OK,
        Verdict::Allow | Verdict::Restrict => StatusCode::OK,
        Verdict::Escalate => StatusCode::ACCEPTED,
        // Reasons are sorted by severity. Waiting helps only if the quota is the first one.
        Verdict::Block if answer.reasons.first().is_some_and(|reason| reason.code == "quota-exceeded") => {
            StatusCode::TOO_MANY_REQUESTS
        }
        Verdict::Block | Verdict::Terminate => StatusCode::FORBIDDEN,
    }
}

/// Replies to one item. `body` makes the JSON of a decision.
pub fn single<'a, T: Serialize>(
    answer: &'a ItemAnswer,
    strict: bool,
    echo: &str,
    body: impl FnOnce(&'a Decision) -> T,
) -> Handled {
    let reply = match &answer.result {
        Ok(decision) => decided(decision, strict, &body(decision))?,
        Err(refusal) => problem::reply(refusal, &answer.request_id),
    };
    Ok(with_preference(reply.header("x-request-id", echo), strict))
}

/// Replies to one dry run.
pub fn of_dry_run(answer: &DryRunAnswer, strict: bool, echo: &str) -> Handled {
    let reply = match &answer.result {
        Ok(dry_run) => decided(dry_run, strict, dry_run)?,
        Err(refusal) => problem::reply(refusal, &answer.request_id),
    };
    Ok(with_preference(reply.header("x-request-id", echo), strict))
}

/// Confirms the preference for strict statuses (RFC 7240).
fn with_preference(reply: Reply, strict: bool) -> Reply {
    if strict { reply.header("preference-applied", "status=strict") } else { reply }
}

/// Replies with a decision. A denial that fits a registered problem type becomes a document of that
/// type.
fn decided<'a>(answer: impl Into<AnswerBody<'a>>, strict: bool, body: &impl Serialize) -> Handled {
    let answer = answer.into();
    let status = status_of(answer, strict);
    let reply = match (status, abnormal(answer)) {
        (StatusCode::TOO_MANY_REQUESTS, _) => {
            let violated = answer.quota.iter().filter(|quota| quota.violated && quota.mode == LimitMode::Enforce);
            let violated: Vec<&str> = violated.map(|quota| quota.limit.as_str()).collect();
            problem::denial(body, "quota-exceeded", status, &violated)?
        }
        // The draft has 429 for this type, but waiting does not help: the agent needs a release.
        (StatusCode::FORBIDDEN, Some(rule)) => problem::denial(body, "abnormal-usage-detected", status, &[rule])?,
        _ => Reply::json(body)?,
    };
    Ok(with_quota(reply.status(status), answer))
}

/// Returns the rule of automatic quarantine that holds the agent, set off by this action or an
/// earlier one. Ignores rules that only restrict, because they deny nothing.
fn abnormal(answer: AnswerBody<'_>) -> Option<&str> {
    let rule = answer.reasons.iter().find(|reason| reason.code == "automatic-hold")?;
    (answer.state == AgentStatus::Quarantined).then_some(rule.detail.as_str())
}

/// Replies to a batch, in the order of the request.
pub fn batch(answers: &[Answer], strict: bool) -> Handled {
    let reply = Reply::json_of_batch(&Batch { answers: BatchItems { answers, strict } }, answers.len())?;
    Ok(with_preference(reply, strict))
}

fn blank(request_id: &str, status: u16) -> BatchItem<'_> {
    BatchItem { request_id, status, class: None, decision: None, dry_run: None, problem: None }
}

fn item(answer: &Answer, strict: bool) -> BatchItem<'_> {
    match answer {
        Answer::Decided(ItemAnswer { request_id, result: Ok(decision) }) => {
            BatchItem { decision: Some(decision), ..blank(request_id, status_of(decision, strict).as_u16()) }
        }
        Answer::DryRun(DryRunAnswer { request_id, result: Ok(dry_run) }) => {
            BatchItem { dry_run: Some(dry_run), ..blank(request_id, status_of(dry_run, strict).as_u16()) }
        }
        Answer::Decided(ItemAnswer { request_id, result: Err(refusal) })
        | Answer::DryRun(DryRunAnswer { request_id, result: Err(refusal) }) => {
            let class = Some(refusal.code.class());
            let problem = Some(Document::new(refusal, request_id));
            BatchItem { class, problem, ..blank(request_id, refusal.code.status()) }
        }
    }
}

/// Adds RateLimit, RateLimit-Policy and Retry-After. Omits limits that refuse nothing, because
/// clients stop when a limit has nothing left.
fn with_quota(mut reply: Reply, answer: AnswerBody<'_>) -> Reply {
    let wait_s = answer.retry_after_ms.map(retry_after_s);
    let enforced: Vec<&QuotaState> = answer.quota.iter().filter(|quota| quota.mode.is_enforce()).collect();
    if !enforced.is_empty() {
        let join =
            |write: &dyn Fn(&QuotaState) -> String| enforced.iter().map(|of| write(of)).collect::<Vec<_>>().join(", ");
        reply = reply
            .header("ratelimit", &join(&|quota| rate_limit(quota, wait_s)))
            .header("ratelimit-policy", &join(&rate_limit_policy));
    }
    reply.retry_after(answer.retry_after_ms)
}

/// Formats a quota as `"per-minute";r=12;t=30`. The `t` of a violated limit is never later than
/// Retry-After, which takes precedence in the draft. A limit that never resets has no `t`.
fn rate_limit(quota: &QuotaState, wait_s: Option<u64>) -> String {
    let reset_s =
        if quota.violated { wait_s.map_or(quota.reset_s, |wait_s| wait_s.min(quota.reset_s)) } else { quota.reset_s };
    let left = format!("{};r={}", field_text(&quota.limit), quota.remaining.min(FIELD_INTEGER_MAX));
    match reset_s {
        RESET_NEVER_S => left,
        reset_s => format!("{left};t={}", reset_s.min(FIELD_INTEGER_MAX)),
    }
}

/// Formats a limit as `"per-minute";q=60;qu="requests"`. Units that the draft does not register use
/// a parameter of our own.
fn rate_limit_policy(quota: &QuotaState) -> String {
    let unit = if quota.unit == "requests" { "qu" } else { "nethical-unit" };
    format!("{};q={};{unit}={}", field_text(&quota.limit), quota.cap.min(FIELD_INTEGER_MAX), field_text(&quota.unit))
}

/// Formats a structured field's string: characters other than printable ASCII become `?`.
fn field_text(text: &str) -> String {
    let mut out = String::from("\"");
    for letter in text.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            ' '..='~' => out.push(letter),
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
    fn strict_statuses_follow_verdicts_and_others_do_not() {
        let expected = [200, 200, 202, 403, 403];
        for (verdict, status) in Verdict::ALL.into_iter().zip(expected) {
            assert_eq!(status_of(&with_verdict(verdict), true).as_u16(), status, "{verdict:?}");
            assert_eq!(status_of(&with_verdict(verdict), false).as_u16(), 200);
        }
        assert_eq!(status_of(&over_quota(), true).as_u16(), 429);
        let reply = decided(&over_quota(), true, &over_quota()).expect("it serialises");
        let body: serde_json::Value = serde_json::from_slice(&reply.body()).expect("JSON");
        assert_eq!(body["violated-policies"], serde_json::json!(["per-minute"]));
        assert_eq!(body["type"], "https://iana.org/assignments/http-problem-types#quota-exceeded");
        assert_eq!(body["verdict"], "block", "the decision is all there");
        let mut held = over_quota();
        held.reasons.insert(0, with_verdict(Verdict::Block).reasons.remove(0));
        assert_eq!(status_of(&held, true).as_u16(), 403, "waiting does not help where another reason is more severe");
    }

    #[test]
    fn an_agent_that_is_held_for_what_it_did_is_told_so_by_type() {
        let body = |decision: &Decision| -> serde_json::Value {
            let reply = decided(decision, true, decision).expect("it serialises");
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
        let plain = decided(&held, false, &held).expect("it serialises");
        let plain: serde_json::Value = serde_json::from_slice(&plain.body()).expect("JSON");
        assert_eq!(plain["type"], serde_json::Value::Null, "others did not ask for statuses");
    }

    #[test]
    fn field_texts_are_escaped() {
        assert_eq!(field_text("a\"b\\c é\n"), r#""a\"b\\c ??""#);
    }

    #[test]
    fn rate_limits_read_as_the_draft_writes_them() {
        let quota = &over_quota().quota;
        assert_eq!(rate_limit(&quota[0], Some(2)), r#""per-minute";r=0;t=2"#);
        assert_eq!(rate_limit(&quota[1], Some(2)), r#""daily";r=12;t=55"#);
        let lasting = QuotaState { reset_s: RESET_NEVER_S, ..quota[1].clone() };
        assert_eq!(rate_limit(&lasting, None), r#""daily";r=12"#);
        assert_eq!(rate_limit_policy(&quota[0]), r#""per-minute";q=60;qu="requests""#);
        let tokens = QuotaState { unit: "tokens.input".into(), cap: u64::MAX, ..quota[0].clone() };
        assert_eq!(rate_limit_policy(&tokens), r#""per-minute";q=999999999999999;nethical-unit="tokens.input""#);
    }
}
