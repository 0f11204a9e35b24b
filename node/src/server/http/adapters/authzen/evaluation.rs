//! Encodes decision results as AuthZEN decisions, which consist of a boolean and a context with all
//! other information.
//!
//! The context contains the complete Nethical decision. It also contains the fields that AuthZEN's
//! obligations profile requires. That profile is an extension of the standard for *obligations*,
//! the conditions that a client must fulfil when it runs an action.

use serde::Serialize;
use serde_json::value::RawValue;

use nethical_client::ruling::{Capabilities, FULFILLED, fulfils, ruling_for};
use nethical_protocol::decision::dry_run::{DryRunAnswer, DryRunResult};
use nethical_protocol::decision::{Decision, ItemAnswer, Obligation, Reason, Verdict};
use nethical_protocol::error::Problem;
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::request::object;

use super::super::timestamp;
use super::question::EvaluationRequest;

/// The AuthZEN obligation type for obligations whose meaning the client and server have agreed on.
pub const CUSTOM: &str = "custom";
/// The AuthZEN obligation type for terminating the subject's sessions.
pub const STOP: &str = "session_termination";

/// A decision in AuthZEN format.
#[derive(Debug, Serialize)]
pub struct Evaluation {
    /// `true` if the action is allowed.
    pub decision: bool,
    context: Box<RawValue>,
}

/// The fields that an AuthZEN decision's context contains in addition to the Nethical decision.
#[derive(Default, Serialize)]
struct ExtraContext<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    tenant: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    evaluation_id: Option<DecisionId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    evaluated_at: Option<String>,
    /// The code of the decision's first reason.
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    reason_admin: LocalizedReason,
    reason_user: LocalizedReason,
    #[serde(skip_serializing_if = "Option::is_none")]
    obligations: Option<Vec<AuthZenObligation<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure<'a>>,
}

#[derive(Default, Serialize)]
struct LocalizedReason {
    en: String,
}

/// An obligation in the format of the AuthZEN obligations profile.
#[derive(Serialize)]
pub struct AuthZenObligation<'a> {
    id: &'a str,
    #[serde(rename = "type")]
    kind: &'static str,
    properties: Properties<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Properties<'a> {
    Name(&'a str),
    Subject(&'a str),
}

#[derive(Serialize)]
struct Failure<'a> {
    status: u16,
    message: &'a str,
}

impl Evaluation {
    /// Converts the result of a decision request into an AuthZEN decision.
    pub fn decided(question: &EvaluationRequest, answer: &ItemAnswer) -> Self {
        let decision = match &answer.result {
            Ok(decision) => decision,
            Err(problem) => return Self::failed(problem),
        };
        let (ruling, text) = ruling_for(answer, &capabilities(question, &decision.obligations));
        let agent = &question.action.agent;
        let is_over = decision.verdict == Verdict::Terminate;
        let stop =
            is_over.then_some(AuthZenObligation { id: "stop", kind: STOP, properties: Properties::Subject(agent) });
        let is_pending = decision.approval.as_ref().is_some_and(|approval| approval.state == "pending");
        let beside = ExtraContext {
            tenant: &question.action.tenant,
            evaluation_id: Some(decision.decision_id),
            evaluated_at: Some(timestamp(decision.decided_at_ns)),
            reason: if is_pending { "approval_required" } else { code(&decision.reasons) },
            reason_admin: LocalizedReason { en: describe_reasons(&decision.reasons) },
            reason_user: LocalizedReason { en: text },
            obligations: Some(duties(decision).chain(stop).collect()),
            error: None,
        };
        Self { decision: ruling.allows(), context: with(&beside, decision) }
    }

    /// Converts the result of a dry run into an AuthZEN decision.
    pub fn of_dry_run(question: &EvaluationRequest, answer: &DryRunAnswer) -> Self {
        let dry_run = match &answer.result {
            Ok(dry_run) => dry_run,
            Err(problem) => return Self::failed(problem),
        };
        let beside = ExtraContext {
            tenant: &question.action.tenant,
            reason: code(&dry_run.reasons),
            reason_admin: LocalizedReason { en: describe_reasons(&dry_run.reasons) },
            reason_user: LocalizedReason { en: describe_reasons(&dry_run.reasons) },
            obligations: Some(custom(&dry_run.obligations).collect()),
            ..ExtraContext::default()
        };
        Self { decision: would_permit(question, dry_run), context: with(&beside, dry_run) }
    }

    /// Builds the denial for an evaluation that failed with an error.
    pub fn failed(problem: &Problem) -> Self {
        let english = || LocalizedReason { en: problem.to_string() };
        let error = Some(Failure { status: problem.code.status(), message: &problem.detail });
        let reason = problem.code.as_str();
        let beside =
            ExtraContext { reason, reason_admin: english(), reason_user: english(), error, ..ExtraContext::default() };
        Self { decision: false, context: with(&beside, &()) }
    }
}

/// Returns `true` if the dry run would allow the action and the client can fulfil all of its
/// obligations.
pub fn would_permit(question: &EvaluationRequest, dry_run: &DryRunResult) -> bool {
    dry_run.would_allow && fulfils(&dry_run.obligations, &capabilities(question, &dry_run.obligations))
}

/// Returns the client's capabilities. A standard client only reads `decision`, so a client is
/// assumed to fulfil obligations only if it lists their type in `supported_obligations`.
fn capabilities(question: &EvaluationRequest, duties: &[Obligation]) -> Capabilities {
    let knows = question.supported.iter().flatten().any(|kind| kind == CUSTOM);
    let obligations = if knows { duties.iter().map(|duty| duty.id.clone()).collect() } else { Vec::new() };
    Capabilities { obligations, transform: knows, wait: true }
}

/// Returns the obligations of a decision that the client has to fulfil.
fn duties(decision: &Decision) -> impl Iterator<Item = AuthZenObligation<'_>> {
    custom(&decision.obligations).filter(move |duty| !duty.id.starts_with("redact") || decision.transform.is_some())
}

/// Converts obligations to the format of the AuthZEN obligations profile. Obligations that the
/// cluster fulfils itself are omitted.
pub fn custom(obligations: &[Obligation]) -> impl Iterator<Item = AuthZenObligation<'_>> {
    let own = obligations.iter().map(|duty| duty.id.as_str()).filter(|id| !FULFILLED.contains(id));
    own.map(|id| AuthZenObligation { id, kind: CUSTOM, properties: Properties::Name(id) })
}

fn code(reasons: &[Reason]) -> &str {
    reasons.first().map_or("", |reason| &reason.code)
}

fn describe_reasons(reasons: &[Reason]) -> String {
    let all: Vec<String> = reasons.iter().map(|reason| format!("{}: {}", reason.code, reason.detail)).collect();
    if all.is_empty() { "no rule denies this action".to_owned() } else { all.join("; ") }
}

/// Merges the fields of two JSON objects. If both contain a field, the value in `first` takes
/// precedence.
fn with(first: &impl Serialize, second: &impl Serialize) -> Box<RawValue> {
    let first = written(first);
    let second = written(second);
    let own = JsonFields::of("", &first).unwrap_or_default();
    let rest = JsonFields::of("", &second).unwrap_or_default();
    let is_new = |name: &str| !own.left().iter().any(|(given, _)| given == name);
    let rest = rest.left().iter().filter(|(name, _)| is_new(name));
    let all: Vec<JsonField<'_>> = own.left().iter().chain(rest).cloned().collect();
    RawValue::from_string(object(&all)).expect("fields are JSON")
}

fn written(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
