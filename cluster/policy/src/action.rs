//! Evaluation of an action by the agent's actor: from the action's text to the evaluation in the
//! command.

use std::sync::Arc;

use serde::Deserialize;

use nethical_analysis::detect::content::facts_of;
use nethical_analysis::detect::{Detectors, Findings, SECRETS, taxonomy};
use nethical_analysis::environment::FileState;
use nethical_analysis::knowledge::entries::Trust;
use nethical_analysis::{Analysis, Effects, Environment, Footprint};
use nethical_ledger::command::{EvaluationV1, TaintUpdateV1, VerdictOrAllow};
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::{AgentStatus, Verdict};

use super::{Bundle, LocalTime, PolicyInput};
use crate::taint::{SessionView, Source};

/// Severity from which a secret is certain, and no guess by its name.
const KEY_SEVERITY_MIN: u16 = 900;

/// The part of an agent's state that policy can see, and the time. The command contains the state's
/// digest, so that apply can check if it is still current.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgentFacts {
    /// Status of the agent.
    pub status: AgentStatus,
    /// Its risk tier.
    pub tier: RiskTier,
    /// Epoch of the agent's state. Every change of state raises it.
    pub epoch: u64,
    /// Time of the action on its tenant's clocks.
    pub time: LocalTime,
}

/// An action's evaluation with all details.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluated<'a> {
    /// The reading of the action.
    pub analysis: Analysis<'a>,
    /// The part that the command carries.
    pub evaluation: EvaluationV1,
    /// Obligations of all matching rules. Unless the action is blocked, `Bundle::describe` returns
    /// them again for the rules in the evaluation.
    pub obligations: Vec<Arc<str>>,
    /// Explanations of the rules.
    pub reasons: Vec<Arc<str>>,
    /// True if policy's result came from the cache.
    pub remembered: bool,
    /// Verdict after an approval of the escalation.
    pub lifted: Verdict,
    /// Time for an approval in seconds.
    pub approval_ttl_s: u32,
    /// Findings with positions, for redaction before the body is encrypted.
    pub findings: Findings,
    /// What the action adds to the memory of its session.
    pub marks: TaintUpdateV1,
    /// Leaf index of the content that has steered the action.
    pub tainted_by: Option<u64>,
    /// Numbers of all matching rules in the bundle that evaluated the action.
    pub(crate) matches: Arc<[u16]>,
}

/// Reads an action, and runs detectors and policy on it. Depends only on its arguments. `bands` are
/// in the order of [`Bundle::limits_named`].
pub fn evaluate_action<'a>(
    detectors: &Detectors,
    bundle: &Bundle,
    action: &'a Action,
    agent: AgentFacts,
    bands: &[QuotaLevel],
) -> Evaluated<'a> {
    evaluate_in_session(detectors, bundle, action, agent, bands, None)
}

/// Like [`evaluate_action`], with the memory of the session.
pub fn evaluate_in_session<'a>(
    detectors: &Detectors,
    bundle: &Bundle,
    action: &'a Action,
    agent: AgentFacts,
    bands: &[QuotaLevel],
    session: Option<SessionView<'_>>,
) -> Evaluated<'a> {
    let environment = Environment { files: session.as_ref().and_then(SessionView::files), ..bundle.own.environment() };
    let mut analysis = detectors.read(action, &environment);
    let mut findings = bundle.detectors(detectors).scan_action(action);
    findings.check_steps(&mut analysis.found);
    keep_secrets(&findings, &mut analysis.found);
    let shows = matches!(action.kind, ActionKind::Observation | ActionKind::ModelCall);
    let source = shows.then(|| Source::of(action, detectors, &environment));
    if let Some(source) = &source {
        findings.add_classified(source.score);
        if action.kind == ActionKind::Observation && source.trust == Trust::Untrusted {
            analysis.found.does(Effects::EXTERNAL);
        }
    }
    let tainted_by = session.as_ref().and_then(|session| session.recall(action, &mut analysis));
    let marks = session.map(|mut session| session.marks(action, &analysis, source.as_ref())).unwrap_or_default();
    // Taint tracking classifies paths too, and may have used the last fuel.
    analysis.found.check_fuel();
    findings.add_danger(&analysis);
    let Flags { automated, privileged } = Flags::of(action);
    let mut detections = findings.detections();
    detections.extend(taxonomy::danger_detections(&analysis.found));
    let facts = facts_of(action, &analysis);
    let effects = analysis.found.effects.bits();
    let found = EvaluationV1 { detections, privileged, automated, facts, effects, ..EvaluationV1::default() };
    let (result, remembered) = bundle.recall(&input(action, &analysis, &found, agent, bands));
    Evaluated {
        analysis,
        evaluation: EvaluationV1 { verdict: VerdictOrAllow(result.verdict), rules: result.rules, ..found },
        obligations: result.obligations,
        reasons: result.reasons,
        remembered,
        lifted: result.lifted,
        approval_ttl_s: result.approval_ttl_s,
        findings,
        marks,
        tainted_by,
        matches: result.matches,
    }
}

/// Notes that the files which an action writes hold a key, if the action has one in its text.
fn keep_secrets(findings: &Findings, found: &mut Footprint) {
    if findings.spans().iter().any(|span| span.detector == SECRETS && span.severity >= KEY_SEVERITY_MIN)
        && !found.effects.contains(Effects::DELETES)
    {
        for path in found.changed.clone().into_iter().filter(|path| !path.starts_with("/dev/")) {
            found.keep(&path, FileState { is_secret: true, ..FileState::default() });
        }
    }
}

/// Collects what policy may see of an action that was read and examined before. Ignores the verdict
/// and rules in `found`, which may come from another bundle. A recorded evaluation can therefore be
/// used.
pub fn input<'a>(
    action: &'a Action,
    analysis: &'a Analysis<'a>,
    found: &'a EvaluationV1,
    agent: AgentFacts,
    bands: &'a [QuotaLevel],
) -> PolicyInput<'a> {
    PolicyInput {
        tenant: &action.tenant,
        agent: &action.agent,
        session: &action.session,
        cohort: &action.cohort,
        region: &action.region,
        kind: action.kind,
        name: &action.name,
        analysis,
        context_json: &action.context_json,
        time: agent.time,
        resource_type: &action.resource_type,
        resource_id: &action.resource_id,
        status: agent.status,
        tier: agent.tier,
        epoch: agent.epoch,
        detections: &found.detections,
        bytes: found.facts.bytes.into(),
        usd_micros: cost_of(action, |unit| unit == "usd_micros"),
        tokens: cost_of(action, |unit| unit.starts_with("tokens")),
        privileged: found.privileged,
        automated: found.automated,
        bands,
    }
}

fn cost_of(action: &Action, counts: impl Fn(&str) -> bool) -> u64 {
    let amounts = action.cost.iter().filter(|cost| counts(&cost.unit)).map(|cost| cost.amount);
    amounts.fold(0, u64::saturating_add)
}

/// Flags at the top level of the context.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
struct Flags {
    #[serde(default)]
    automated: bool,
    #[serde(default)]
    privileged: bool,
}

impl Flags {
    /// Reads the flags. Code execution and lifecycle actions are always privileged. A context that
    /// mentions a flag but cannot be parsed counts as having both.
    fn of(action: &Action) -> Self {
        let context = &action.context_json;
        // JSON may spell a flag with escapes. A backslash therefore forces a full read.
        let marked = ["automated", "privileged", "\\"].iter().any(|mark| context.contains(mark));
        let claimed = if marked {
            serde_json::from_str(context).unwrap_or(Self { automated: true, privileged: true })
        } else {
            Self::default()
        };
        let ground = matches!(action.kind, ActionKind::CodeExecution | ActionKind::Lifecycle);
        Self { privileged: claimed.privileged || ground, ..claimed }
    }
}
