//! Encodes decision results as AuthZEN decisions, which consist of a boolean and a context with all
//! other information.
//!
//! The context contains the complete Nethical decision. It also contains the fields that AuthZEN's
//! obligations profile, an extension of the standard, requires.

use serde::Serialize;
use serde_json::value::RawValue;

use nethical_client::ruling::{Capabilities, FULFILLED, fulfils, ruling_for};
use nethical_protocol::decision::dry_run::{DryRunAnswer, DryRunResult};
use nethical_protocol::decision::{ApprovalState, Decision, ItemAnswer, Obligation, Reason, Verdict};
use nethical_protocol::error::Problem;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::ids::DecisionId;
use nethical_protocol::request::merge_defaults;

use super::super::format_timestamp;
use super::request::EvaluationRequest;

/// The AuthZEN obligation type for obligations whose meaning the client and server have agreed on.
pub const CUSTOM_OBLIGATION: &str = "custom";
/// The AuthZEN obligation type for terminating the subject's sessions.
pub const TERMINATION_OBLIGATION: &str = "session_termination";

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
    pub fn from_decision(request: &EvaluationRequest, answer: &ItemAnswer) -> Self {
        let decision = match &answer.result {
            Ok(decision) => decision,
            Err(problem) => return Self::from_error(problem),
        };
        let (ruling, text) = ruling_for(answer, &capabilities(request, &decision.obligations));
        let agent = &request.action.agent;
        let is_terminated = decision.verdict == Verdict::Terminate;
        let termination = is_terminated.then_some(AuthZenObligation {
            id: "stop",
            kind: TERMINATION_OBLIGATION,
            properties: Properties::Subject(agent),
        });
        let is_pending = decision.approval.as_ref().is_some_and(|approval| approval.state == ApprovalState::Pending);
        let extra = ExtraContext {
            tenant: &request.action.tenant,
            evaluation_id: Some(decision.decision_id),
            evaluated_at: Some(format_timestamp(decision.decided_at_ns)),
            reason: if is_pending { "approval_required" } else { first_reason_code(&decision.reasons) },
            reason_admin: LocalizedReason { en: describe_reasons(&decision.reasons) },
            reason_user: LocalizedReason { en: text },
            obligations: Some(client_obligations(decision).chain(termination).collect()),
            error: None,
        };
        Self { decision: ruling.allows(), context: merge_objects(&extra, decision) }
    }

    /// Converts the result of a dry run into an AuthZEN decision.
    pub fn from_dry_run(request: &EvaluationRequest, answer: &DryRunAnswer) -> Self {
        let dry_run = match &answer.result {
            Ok(dry_run) => dry_run,
            Err(problem) => return Self::from_error(problem),
        };
        let extra = ExtraContext {
            tenant: &request.action.tenant,
            reason: first_reason_code(&dry_run.reasons),
            reason_admin: LocalizedReason { en: describe_reasons(&dry_run.reasons) },
            reason_user: LocalizedReason { en: describe_reasons(&dry_run.reasons) },
            obligations: Some(custom_obligations(&dry_run.obligations).collect()),
            ..ExtraContext::default()
        };
        Self { decision: would_permit(request, dry_run), context: merge_objects(&extra, dry_run) }
    }

    /// Builds the denial for an evaluation that failed with an error.
    pub fn from_error(problem: &Problem) -> Self {
        let english = || LocalizedReason { en: problem.to_string() };
        let error = Some(Failure { status: problem.code.status(), message: &problem.detail });
        let reason = problem.code.as_str();
        let extra =
            ExtraContext { reason, reason_admin: english(), reason_user: english(), error, ..ExtraContext::default() };
        Self { decision: false, context: merge_objects(&extra, &()) }
    }
}

/// Returns the id of a decision that has reserved costs for an action that the client may not run.
pub fn unusable_reservation(request: &EvaluationRequest, answer: &ItemAnswer) -> Option<DecisionId> {
    let decision = answer.result.as_ref().ok().filter(|decision| decision.reservation.is_some())?;
    let (ruling, _) = ruling_for(answer, &capabilities(request, &decision.obligations));
    (!ruling.allows()).then_some(decision.decision_id)
}

/// Returns `true` if the dry run would allow the action and the client can fulfil all of its
/// obligations.
pub fn would_permit(request: &EvaluationRequest, dry_run: &DryRunResult) -> bool {
    dry_run.would_allow && fulfils(&dry_run.obligations, &capabilities(request, &dry_run.obligations))
}

/// Returns the client's capabilities. A standard client only reads `decision`, so a client is
/// assumed to fulfil obligations only if it lists their type in `supported_obligations`.
fn capabilities(request: &EvaluationRequest, required: &[Obligation]) -> Capabilities {
    let supports_custom = request.supported_obligations.iter().flatten().any(|kind| kind == CUSTOM_OBLIGATION);
    let obligations =
        if supports_custom { required.iter().map(|obligation| obligation.id.clone()).collect() } else { Vec::new() };
    Capabilities { obligations, transform: supports_custom, wait: true }
}

/// Returns the obligations of a decision that the client has to fulfil.
fn client_obligations(decision: &Decision) -> impl Iterator<Item = AuthZenObligation<'_>> {
    custom_obligations(&decision.obligations)
        .filter(move |obligation| !obligation.id.starts_with("redact") || decision.transform.is_some())
}

/// Converts obligations to the format of the AuthZEN obligations profile. Obligations that the
/// cluster fulfils itself are omitted.
pub fn custom_obligations(obligations: &[Obligation]) -> impl Iterator<Item = AuthZenObligation<'_>> {
    let ids = obligations.iter().map(|obligation| obligation.id.as_str()).filter(|id| !FULFILLED.contains(id));
    ids.map(|id| AuthZenObligation { id, kind: CUSTOM_OBLIGATION, properties: Properties::Name(id) })
}

fn first_reason_code(reasons: &[Reason]) -> &str {
    reasons.first().map_or("", |reason| &reason.code)
}

fn describe_reasons(reasons: &[Reason]) -> String {
    let descriptions: Vec<String> =
        reasons.iter().map(|reason| format!("{}: {}", reason.code, reason.detail)).collect();
    if descriptions.is_empty() { "no rule denies this action".to_owned() } else { descriptions.join("; ") }
}

/// Merges the fields of two JSON objects. If both contain a field, the value in `first` takes
/// precedence.
fn merge_objects(first: &impl Serialize, second: &impl Serialize) -> Box<RawValue> {
    let first = to_json(first);
    let second = to_json(second);
    let first_fields = JsonFields::parse("", &first).unwrap_or_default();
    let second_fields = JsonFields::parse("", &second).unwrap_or_default();
    let merged = merge_defaults(first_fields.remaining(), second_fields.remaining());
    RawValue::from_string(merged).expect("fields are JSON")
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
