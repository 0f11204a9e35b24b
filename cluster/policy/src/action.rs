//! Evaluates an action. The action is analysed, scanned by the detectors and checked against the
//! policy bundle. The resulting evaluation becomes part of the command that is sent to the ledger,
//! the partition's replicated state machine.

use std::sync::Arc;

use serde::Deserialize;

use nethical_analysis::amounts::AmountThreshold;
use nethical_analysis::detect::content::features_of;
use nethical_analysis::detect::external::ExternalScan;
use nethical_analysis::detect::{Detectors, Field, Findings, PRIVATE_KEY_SEVERITY, SECRETS, redact, taxonomy};
use nethical_analysis::environment::FileState;
use nethical_analysis::knowledge::entries::Trust;
use nethical_analysis::literals::{self, Literal};
use nethical_analysis::{Analysis, Danger, Effects, Environment, Footprint};
use nethical_ledger::command::{DetectionV1, EvaluationV1, TaintUpdateV1, VerdictOrAllow};
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::level::QuotaLevel;
use nethical_ledger::taint::LostHistory;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::{AgentStatus, Verdict};

use super::{Bundle, LocalTime, PolicyInput, dotenv};
use crate::taint::{SessionView, Source, check_addresses, exempt_trusted_messages};
use crate::task::TaskScopes;
use crate::tools::Annotations;

/// Minimum severity at which a finding is certainly a secret, as opposed to a guess based on a
/// variable's name.
const KEY_SEVERITY_MIN: u16 = 900;

/// The part of an agent's state that policies can read, together with the current time.
///
/// The ledger command contains a digest of this state. When the ledger applies the command, it can
/// therefore detect that the agent's state has changed since the evaluation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgentAttributes {
    /// The agent's status.
    pub status: AgentStatus,
    /// The agent's risk tier.
    pub tier: RiskTier,
    /// The agent's risk score before this action, from 0 to 1000. It changes with most actions, so
    /// it is not part of the digest.
    pub risk: u16,
    /// The version of the agent's state, which increases with every state change.
    pub epoch: u64,
    /// The time of the action in the tenant's time zone.
    pub time: LocalTime,
    /// The tenant's threshold for the effect `large_amount`. Only the analysis reads it.
    pub large_amount: AmountThreshold,
}

/// The full result of evaluating an action.
#[derive(Debug, Clone, PartialEq)]
pub struct Evaluated<'a> {
    /// The result of the static analysis of the action.
    pub analysis: Analysis<'a>,
    /// The part of the result that is included in the ledger command.
    pub evaluation: EvaluationV1,
    /// The obligations of all matching rules. Unless the action is blocked, the rules listed in
    /// `evaluation` have these same obligations (see `Bundle::describe`).
    pub obligations: Vec<Arc<str>>,
    /// A human-readable reason for each rule that is recorded in the audit log.
    pub reasons: Vec<Arc<str>>,
    /// Whether the policy result came from the cache.
    pub is_cached: bool,
    /// The verdict that applies if the escalation is approved.
    pub approved_verdict: Verdict,
    /// The time limit for the approval, in seconds.
    pub approval_ttl_s: u32,
    /// See [`PolicyResult::escalated_by`](crate::PolicyResult::escalated_by).
    pub escalated_by: [u8; 32],
    /// The detectors' findings with their positions, which are used to redact the audit record's
    /// body before it is encrypted.
    pub findings: Findings,
    /// The taint tracking data that the action adds to its session.
    pub taint_update: TaintUpdateV1,
    /// The audit log index of the untrusted content that the action's target came from, if any.
    pub tainted_by: Option<u64>,
    /// The indices of all matching rules in the bundle that evaluated the action.
    pub(crate) matches: Arc<[u16]>,
}

/// Analyses an action, runs the detectors on it and evaluates it against `bundle`.
///
/// The result depends only on the arguments. `quota_levels` indicates roughly how much quota each
/// limit has left, in the order of [`Bundle::referenced_limits`].
pub fn evaluate_action<'a>(
    detectors: &Detectors,
    bundle: &Bundle,
    action: &'a Action,
    agent: AgentAttributes,
    quota_levels: &[QuotaLevel],
) -> Evaluated<'a> {
    evaluate_in_session(detectors, bundle, action, agent, quota_levels, None, None)
}

/// Like [`evaluate_action`], but also uses the state of the action's session, such as its taint
/// tracking data, and the result of the external detector.
pub fn evaluate_in_session<'a>(
    detectors: &Detectors,
    bundle: &Bundle,
    action: &'a Action,
    agent: AgentAttributes,
    quota_levels: &[QuotaLevel],
    session: Option<SessionView<'_>>,
    external: Option<&ExternalScan>,
) -> Evaluated<'a> {
    let evaluator = Evaluator { detectors, bundle, agent, quota_levels, external };
    let mut view = match session {
        Some(view) if view.session.lost() != LostHistory::NONE => view,
        _ => return evaluate_once(evaluator, action, session, None),
    };

    // An evicted session is evaluated with the worst case of what it has lost. If only that assumption
    // blocks the action, a person decides instead.
    let session = view.session.clone();
    let assumed = evaluate_once(evaluator, action, Some(view.with_session(session.clone())), None);
    if !is_blocked(action, &assumed, view.tenant_bundle, agent) {
        return assumed;
    }
    let known = view.with_session(Arc::new(session.without_assumptions()));
    let reason = "might have been blocked because of this session's evicted history";
    let escalated = evaluate_once(evaluator, action, Some(known), Some(reason));
    if is_blocked(action, &escalated, view.tenant_bundle, agent) {
        return assumed;
    }
    Evaluated { taint_update: assumed.taint_update, ..escalated }
}

/// Returns `true` if the tenant's bundle blocks an action, or the cluster's, which produced `evaluated`.
fn is_blocked(action: &Action, evaluated: &Evaluated<'_>, tenant: Option<&Bundle>, agent: AgentAttributes) -> bool {
    let input = policy_input(action, &evaluated.analysis, &evaluated.evaluation, agent, &[]);
    evaluated.evaluation.verdict.0 >= Verdict::Block
        || tenant.is_some_and(|bundle| bundle.evaluate(&input).verdict >= Verdict::Block)
}

impl Bundle {
    /// Returns what this bundle declares for the analysis of an action.
    pub(crate) fn environment_for(&self, action: &Action) -> Environment {
        let declared_effects = self.names.tools.effects(&action.tenant, &action.name);
        Environment { declared_effects, ..self.custom_knowledge.environment() }
    }
}

/// The inputs of an evaluation, other than the action and its session.
#[derive(Clone, Copy)]
struct Evaluator<'e> {
    detectors: &'e Detectors,
    bundle: &'e Bundle,
    agent: AgentAttributes,
    quota_levels: &'e [QuotaLevel],
    external: Option<&'e ExternalScan>,
}

/// Evaluates an action with one state of its session. `lost_dependency` is a reason for the danger
/// `evicted_history`, if the caller has already found one.
fn evaluate_once<'a>(
    evaluator: Evaluator<'_>,
    action: &'a Action,
    mut session: Option<SessionView<'_>>,
    mut lost_dependency: Option<&str>,
) -> Evaluated<'a> {
    let Evaluator { detectors, bundle, agent, quota_levels, external } = evaluator;

    // Analyse the action, using what is known about the files that the session has written.
    let files = session.as_ref().and_then(SessionView::files);
    let environment = Environment { files, large_amount: agent.large_amount, ..bundle.environment_for(action) };
    let mut analysis = Analysis::with_environment(action, &environment);
    analysis.external_scan = external.cloned();

    // Reading a workspace's `.env` file reveals no secret if this bundle will mask the result.
    let masked_path =
        dotenv::masked_path(action).map(|path| analysis.footprint.classify_path(&path.as_str().into()).path);
    let will_be_masked = || {
        let observation = dotenv::expected_result(action);
        is_allowed_with_redaction(&evaluate_action(detectors, bundle, &observation, agent, quota_levels))
    };
    if let Some(path) = &masked_path
        && action.kind != ActionKind::Observation
        && analysis.footprint.workspace_relative(path).is_some()
        && will_be_masked()
    {
        analysis.footprint.findings.retain(|finding| finding.danger != Danger::ReadsSecrets || finding.object != *path);
    }

    // Run the detectors, and determine how far any content is trusted.
    let scanner = bundle.detectors(detectors);
    let mut findings = scanner.scan_action(action);
    let flagged = exempt_trusted_messages(&scanner, action, session.as_ref(), &mut findings);
    findings.check_steps(&mut analysis.footprint);
    mark_written_files_secret(&findings, &mut analysis.footprint);
    literals::check_secrets(&secret_literals(action, &findings), action, &mut analysis);
    let has_content = matches!(action.kind, ActionKind::Observation | ActionKind::ModelCall);
    let lost = session.as_ref().map_or(LostHistory::NONE, |view| view.session.lost());
    let mut source = has_content.then(|| Source::of(action, &environment));
    // Any file in the workspace may have been downloaded.
    if lost.contains(LostHistory::FILES)
        && let Some(source) = &mut source
        && source.trust == Trust::Workspace
    {
        source.trust = Trust::Untrusted;
    }
    if let Some(source) = &source {
        findings.add_classified(source.score);
        if action.kind == ActionKind::Observation && source.trust == Trust::Untrusted {
            analysis.footprint.add_effects(Effects::EXTERNAL);
        }
    }

    // Compare the action with the session's history and its task.
    if let Some(session) = &session {
        session.check_placeholders(action, &mut analysis.footprint);
    }
    let marker = session.as_ref().map(|session| session.marker);
    let task = TaskScopes::of(action, session.as_ref().map(|view| &*view.session));
    let mut tainted_by = session.as_ref().and_then(|session| session.apply_history(action, &mut analysis));
    // Add the effects of untrusted annotations only now, so that they cannot hide a tainted target.
    if add_hinted_effects(action, &mut analysis.footprint) {
        tainted_by = tainted_by.or(session.as_ref().and_then(|session| session.apply_history(action, &mut analysis)));
    }
    if task.is_declared() {
        task.check_tool(action, &mut analysis);
    }
    if task.is_declared() || session.as_ref().is_some_and(|view| view.session.has_untrusted_content()) {
        check_addresses(session.as_ref(), action, &mut analysis, task.is_declared(), environment.knowledge.as_deref());
    }
    if let Some(session) = &session {
        session.check_packages(&mut analysis);
        session.check_request(action, &mut analysis, &task);
    }
    let mut taint_update = session
        .as_mut()
        .map(|session| session.taint_update(action, &analysis, source.as_ref(), &task))
        .unwrap_or_default();
    // Check the analysis's work budget (fuel) again, because taint tracking also classifies paths
    // and may have exhausted the budget.
    analysis.footprint.check_fuel();
    findings.add_danger(&analysis);

    // Evaluate the policy on everything that was found.
    let ContextFlags { automated, privileged } = ContextFlags::from_action(action);
    let mut detections = findings.detections();
    // The content of a `.env` file is secret, whatever it looks like.
    if masked_path.is_some() && action.kind == ActionKind::Observation {
        report_secret(&mut detections);
    }
    let features = features_of(action, &analysis);
    let effects = analysis.footprint.effects.bits();
    let mut detected = EvaluationV1 { detections, privileged, automated, features, effects, ..EvaluationV1::default() };
    if let Some(session) = &session
        && lost != LostHistory::NONE
    {
        let input = policy_input(action, &analysis, &detected, agent, quota_levels);
        if let Some(reason) = session.lost_dependency(bundle, action, &input, &environment, features.sends_outside) {
            if lost.contains(LostHistory::CALLS) {
                analysis.history_matches = session.calls_for_approvers(bundle, &input);
            }
            lost_dependency = Some(reason);
        }
    }
    if let Some(reason) = lost_dependency {
        analysis.footprint.add_danger_for(Danger::EvictedHistory, &action.name, reason);
    }
    detected.detections.extend(taxonomy::danger_detections(&analysis.footprint));
    let (result, is_cached) = bundle.evaluate_cached(&policy_input(action, &analysis, &detected, agent, quota_levels));

    // Remember which files were redacted, so that a later write of a placeholder is recognised.
    if let Some(marker) = marker
        && action.kind == ActionKind::Observation
        && let Some((level, _)) = result.obligations.iter().filter_map(|id| redact::parse_obligation(id)?.ok()).max()
    {
        taint_update.files.extend(
            masked_path.map(|path| (marker.masked_file_key(&path), FileState { is_new: true, ..FileState::default() })),
        );
        let has_entities = level >= Redaction::Standard && external.is_some_and(|scan| !scan.spans.is_empty());
        if has_entities || detected.detections.iter().any(|detection| detection.detector == SECRETS) {
            taint_update.files.extend(marker.redacted_files(action, has_entities, &environment));
        }
    }

    Evaluated {
        analysis,
        evaluation: EvaluationV1 {
            verdict: VerdictOrAllow(result.verdict),
            rules: result.rules,
            by_business_rule: result.by_business_rule,
            observed: result.observed,
            ..detected
        },
        obligations: result.obligations,
        reasons: result.reasons,
        is_cached,
        approved_verdict: result.approved_verdict,
        approval_ttl_s: result.approval_ttl_s,
        escalated_by: result.escalated_by,
        findings,
        taint_update: TaintUpdateV1 { flagged, ..taint_update },
        tainted_by,
        matches: result.matches,
    }
}

/// Adds the effects that a tool's untrusted annotations claim. Returns `true` if any is new.
fn add_hinted_effects(action: &Action, footprint: &mut Footprint) -> bool {
    footprint.hinted_effects = Annotations::of_call(action).added_effects().difference(footprint.effects);
    if footprint.hinted_effects.is_empty() {
        return false;
    }
    footprint.effects |= footprint.hinted_effects;
    footprint.is_read_only &= !footprint.hinted_effects.contains(Effects::WRITES);
    true
}

/// Makes the sorted list `detections` report a certain secret, even if the detectors found none.
fn report_secret(detections: &mut Vec<DetectionV1>) {
    match detections.iter().position(|detection| detection.detector == SECRETS) {
        Some(index) => detections[index].severity = detections[index].severity.max(KEY_SEVERITY_MIN),
        None => detections.push(DetectionV1 { detector: SECRETS, severity: KEY_SEVERITY_MIN }),
    }
    detections.sort_unstable();
}

/// Returns `true` if the model would read an observation, but only after redaction.
fn is_allowed_with_redaction(observation: &Evaluated<'_>) -> bool {
    observation.evaluation.verdict.0.is_allowed()
        && observation.obligations.iter().any(|id| matches!(redact::parse_obligation(id), Some(Ok(_))))
}

/// Returns the secrets that are written out in an action. A secret whose text is not available,
/// because it is outside the arguments or its span was dropped, has an empty text.
fn secret_literals<'a>(action: &'a Action, findings: &Findings) -> Vec<Literal<'a>> {
    let Some(most_severe) = findings.detections().into_iter().find(|detection| detection.detector == SECRETS) else {
        return Vec::new();
    };
    if most_severe.severity >= PRIVATE_KEY_SEVERITY {
        return vec![Literal::Key];
    }

    let spans = findings.spans().iter().filter(|span| span.detector == SECRETS);
    let texts = spans.map(|span| action.args_json.get(span.start..span.end).filter(|_| span.field == Field::Args));
    // A truncated list of spans may have left out a secret.
    let unlisted = findings.is_truncated().then_some(None);
    let to_literal = if most_severe.severity < KEY_SEVERITY_MIN { Literal::Generic } else { Literal::Token };
    texts.chain(unlisted).map(|text| to_literal(text.unwrap_or_default())).collect()
}

/// If an action's text contains a secret, marks every file that the action writes as containing a
/// secret.
fn mark_written_files_secret(findings: &Findings, footprint: &mut Footprint) {
    let is_certain_secret =
        |detection: &DetectionV1| detection.detector == SECRETS && detection.severity >= KEY_SEVERITY_MIN;
    if findings.detections().iter().any(is_certain_secret) && !footprint.effects.contains(Effects::DELETES) {
        for path in footprint.changed_paths.clone().into_iter().filter(|path| !path.starts_with("/dev/")) {
            footprint.record_file_state(&path, FileState { is_secret: true, ..FileState::default() });
        }
    }
}

/// Builds the policy input for an action that has already been analysed and scanned.
///
/// The verdict and rules in `evaluation` are ignored, so `evaluation` may be a recorded evaluation
/// that was made with a different bundle.
pub fn policy_input<'a>(
    action: &'a Action,
    analysis: &'a Analysis<'a>,
    evaluation: &'a EvaluationV1,
    agent: AgentAttributes,
    quota_levels: &'a [QuotaLevel],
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
        is_self_reported: action.is_self_reported,
        time: agent.time,
        resource_type: &action.resource_type,
        resource_id: &action.resource_id,
        status: agent.status,
        tier: agent.tier,
        risk: agent.risk,
        epoch: agent.epoch,
        detections: &evaluation.detections,
        bytes: evaluation.features.bytes.into(),
        usd_micros: cost_of(action, |unit| unit == "usd_micros"),
        tokens: cost_of(action, |unit| unit.starts_with("tokens")),
        privileged: evaluation.privileged,
        automated: evaluation.automated,
        quota_levels,
    }
}

fn cost_of(action: &Action, is_counted: impl Fn(&str) -> bool) -> u64 {
    let amounts = action.cost.iter().filter(|cost| is_counted(&cost.unit)).map(|cost| cost.amount);
    amounts.fold(0, u64::saturating_add)
}

/// The boolean flags at the top level of an action's context.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
struct ContextFlags {
    #[serde(default)]
    automated: bool,
    #[serde(default)]
    privileged: bool,
}

impl ContextFlags {
    /// Parses the `automated` and `privileged` flags from the action's context. Actions of the
    /// kinds code execution and lifecycle are always privileged. If the context mentions a flag but
    /// cannot be parsed, both flags are treated as set.
    fn from_action(action: &Action) -> Self {
        let context = &action.context_json;
        // Skip parsing if the context mentions neither flag. A JSON key can be written with
        // escapes, so a context that contains a backslash is always parsed.
        let mentions_flag = ["automated", "privileged", "\\"].iter().any(|needle| context.contains(needle));
        let claimed = if mentions_flag {
            serde_json::from_str(context).unwrap_or(Self { automated: true, privileged: true })
        } else {
            Self::default()
        };
        let is_privileged_kind = matches!(action.kind, ActionKind::CodeExecution | ActionKind::Lifecycle);
        Self { privileged: claimed.privileged || is_privileged_kind, ..claimed }
    }
}
