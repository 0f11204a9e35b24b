//! The reply stage: converts an audit leaf into the decision that the client receives.
//!
//! The first response to a request and the responses to any retries of that request are built from
//! the same leaf, so they are equal. A leaf refers to rules and limits by number. This module
//! resolves the numbers to names, and shows the number itself if this node does not know the name.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools;

use nethical_analysis::detect::{self, taxonomy};
use nethical_audit::leaf::{DecisionFlags, DecisionLeaf, LeafV1, QuotaLeaf, ReservationLeaf, reason};
use nethical_ledger::command::ArgumentFault;
use nethical_ledger::outcome::{ReservationOutcomeV1, RiskTier};
use nethical_policy::DecidingBundles;
use nethical_protocol::action::price::{IN_FLIGHT, TOKENS};
use nethical_protocol::action::{Action, ActionKind, money};
use nethical_protocol::api::{EventType, MissingApprovers};
use nethical_protocol::control::{KeyPart, LimitKind, LimitSpec};
use nethical_protocol::decision::dry_run::DryRunResult;
use nethical_protocol::decision::{
    AgentStatus, AgentSummary, ApprovalRef, ApprovalState, AuditPosition, Decision, LimitMode, Obligation, Observed,
    QuotaState, Reason, Reservation, Revision, Risk, RiskFactor, SettledQuota, Settlement, SettlementState, Verdict,
    to_reset_s,
};
use nethical_protocol::detector::DetectorFailure;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, KeyedId, LimitNumber, LogId};
use nethical_protocol::tables::Table;
use nethical_protocol::taxonomy::ClassifiedFinding;

use crate::control::state::view::ControlView;
use crate::runtime::pricing::Tariff;

/// Reason code for a model call whose cost cannot be computed in the currency of a monetary limit.
const UNPRICED: &str = "unpriced";

/// Options that control how a response is built.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReplyOptions {
    /// Whether to include risk factors and findings.
    pub explain: bool,
    /// Whether the response repeats the recorded outcome of an earlier request with the same id.
    pub replayed: bool,
}

/// The data needed to resolve the numbers in a leaf to names.
#[derive(Clone, Copy)]
pub struct NameSources<'a> {
    /// Name of the cluster.
    pub cluster: &'a str,
    /// Control state, which provides the names of rules, limits and holds.
    pub view: &'a ControlView,
}

/// Checks that this node can determine the obligations of a recorded decision. An audit leaf stores
/// only the hashes of the matching rules, and the obligations are looked up in the policy bundles
/// that contain those rules. Without the bundles, an allowed action would be returned without its
/// obligations.
///
/// # Errors
/// Returns [`Code::OutcomeUnknown`] if this node has not received the bundles yet, and
/// [`Code::RequestTooOld`] if it no longer stores them.
pub fn check_obligations_known(view: &ControlView, decision: &DecisionLeaf) -> Result<(), Problem> {
    let may_have_obligations =
        decision.verdict == Verdict::Restrict as u8 && decision.policy_verdict != Verdict::Allow as u8;
    if !may_have_obligations || view.bundles_of(decision).is_some() {
        return Ok(());
    }
    if view.revision().0 < decision.control_rev {
        return Err(Problem::new(
            Code::OutcomeUnknown,
            "this node has not yet received the policy that made this decision; try again",
        ));
    }
    let detail = "the policy bundle that decided this request is no longer stored, so the decision's obligations are \
        unknown";
    Err(Problem::new(Code::RequestTooOld, detail))
}

/// Builds the client-facing [`Decision`] from the leaf that records it.
pub fn decision_of(
    sources: NameSources<'_>,
    request_id: &str,
    leaf: &LeafV1,
    hash: &[u8; 32],
    decision: &DecisionLeaf,
    options: ReplyOptions,
) -> Decision {
    let dry_run = dry_run_of(sources, request_id, decision, options.explain);
    let log = LogId { group: GroupId(leaf.group), era: leaf.era };
    Decision {
        request_id: dry_run.request_id,
        decision_id: DecisionId { log, leaf_index: leaf.leaf_index },
        verdict: dry_run.verdict,
        allowed: dry_run.would_allow,
        reasons: dry_run.reasons,
        observed: dry_run.observed,
        obligations: dry_run.obligations,
        transform: None,
        risk: dry_run.risk,
        agent: dry_run.agent,
        quota: dry_run.quota,
        retry_after_ms: dry_run.retry_after_ms,
        reservation: if dry_run.would_allow { reservation_of(leaf, decision) } else { None },
        approval: approval_ref(log, leaf.leaf_index, decision),
        revision: dry_run.revision,
        decided_at_ns: leaf.now_ns,
        degraded: false,
        replayed: options.replayed,
        audit: AuditPosition {
            log: log.origin(sources.cluster),
            leaf_index: leaf.leaf_index,
            leaf_hash: encode_hex(hash),
            receipt: None,
        },
        findings: if options.explain { findings(decision) } else { Vec::new() },
    }
}

/// Returns the reservation of an allowed action, or `None` if the action reserves nothing.
fn reservation_of(leaf: &LeafV1, decision: &DecisionLeaf) -> Option<Reservation> {
    if decision.reserve_ttl_s == 0 {
        return None;
    }
    let ttl_ns = u64::from(decision.reserve_ttl_s).saturating_mul(1_000_000_000);
    Some(Reservation { expires_at_ns: leaf.now_ns.saturating_add(ttl_ns) })
}

/// Returns the findings of a decision with their categories.
fn findings(decision: &DecisionLeaf) -> Vec<ClassifiedFinding> {
    decision.detections.iter().filter_map(|(number, _)| taxonomy::describe(*number)).collect()
}

/// Builds the response to a dry run from `predicted`, the leaf that a real decision would write.
pub fn dry_run_of(
    NameSources { view, .. }: NameSources<'_>,
    request_id: &str,
    predicted: &DecisionLeaf,
    explain: bool,
) -> DryRunResult {
    let verdict = Verdict::ALL[usize::from(predicted.verdict).min(4)];
    // A value of 0 means that no enforced limit denied the action, or that waiting would not help.
    // The response then has no retry time.
    let wait_ns = Some(predicted.retry_after_ns).filter(|wait_ns| *wait_ns > 0);
    let ordered = predicted.reasons.iter().sorted_by_key(|(kind, _)| relevance(predicted, *kind));
    let reasons = ordered.filter_map(|&(kind, number)| describe_reason(view, predicted, kind, number));
    let obligations = obligations(view, predicted);
    let extra_reasons = [
        approvers_reason(view, predicted),
        concurrency_not_counted_reason(view, predicted),
        no_channel_reason(view, predicted, &obligations),
    ];
    DryRunResult {
        request_id: request_id.to_owned(),
        is_dry_run: true,
        verdict,
        would_allow: verdict.is_allowed(),
        always_blocked: false,
        reasons: reasons.chain(extra_reasons.into_iter().flatten()).collect(),
        observed: observed_verdict(view, predicted),
        obligations,
        risk: risk(predicted, explain),
        agent: AgentSummary { state: AgentStatus::ALL[usize::from(predicted.status).min(3)], epoch: predicted.epoch },
        quota: predicted.quota.iter().map(|quota| quota_state(view, quota)).collect(),
        retry_after_ms: wait_ns.map(|wait_ns| wait_ns.div_ceil(1_000_000)),
        revision: revision(view, predicted),
    }
}

/// Returns the verdict that was not enforced, with the reasons that the caller would have received.
fn observed_verdict(view: &ControlView, decision: &DecisionLeaf) -> Option<Observed> {
    let observed = decision.observed.as_ref()?;
    let if_enforced = DecisionLeaf { rules: observed.rules.clone(), ..decision.clone() };
    let reasons =
        observed.reasons.iter().filter_map(|&(kind, number)| describe_reason(view, &if_enforced, kind, number));
    Some(Observed { verdict: Verdict::ALL[usize::from(observed.verdict).min(4)], reasons: reasons.collect() })
}

/// How directly a reason explains the verdict. Reasons are listed in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Relevance {
    /// The action needed an approval and was blocked because it cannot get one.
    ApprovalRefused,
    /// The reason may have caused the verdict. The leaf lists such reasons most severe first.
    Cause,
    /// The reason alone would have led to a milder verdict.
    Milder,
}

fn relevance(decision: &DecisionLeaf, kind: u8) -> Relevance {
    let is_blocked = decision.verdict == Verdict::Block as u8;
    match kind {
        reason::APPROVAL_DENIED | reason::APPROVAL_ENDED | reason::APPROVAL_EXPIRED | reason::APPROVALS_FULL
            if is_blocked =>
        {
            Relevance::ApprovalRefused
        }
        reason::POLICY if decision.policy_verdict < decision.verdict => Relevance::Milder,
        reason::RISK_TIER | reason::REPETITION if !decision.is_allowed() => Relevance::Milder,
        _ => Relevance::Cause,
    }
}

/// Returns a reason that lists the people who must approve the action. Returns `None` if the action
/// is not waiting for approval, or if any one approver is enough.
fn approvers_reason(view: &ControlView, decision: &DecisionLeaf) -> Option<Reason> {
    decision.reason_value(reason::APPROVAL_OPENED).or(decision.reason_value(reason::APPROVAL_PENDING))?;
    let mut required = Vec::new();
    for rule in view.rules_of(decision).iter().filter(|rule| rule.restricts_approvers()) {
        let groups = rule.approvers.iter().map(ToString::to_string).collect();
        required.push(MissingApprovers { rule: rule.id.to_string(), groups, count: rule.min_approvers }.to_string());
    }
    if required.is_empty() {
        return None;
    }
    let detail = format!("the action must be approved by {}", required.iter().unique().join(" and by "));
    Some(Reason { code: Reason::APPROVERS.to_owned(), detail })
}

/// Returns a warning if the action is allowed with the `notify` obligation, but no notification
/// channel subscribes to the resulting event.
fn no_channel_reason(view: &ControlView, decision: &DecisionLeaf, obligations: &[Obligation]) -> Option<Reason> {
    if !decision.is_allowed() || !obligations.iter().any(|obligation| obligation.id == Obligation::NOTIFY) {
        return None;
    }
    let tenant = view.record_tenant(decision.tenant).ok()?;
    let has_subscriber = view
        .channels()
        .subscribed_to(EventType::ActionNotify, &tenant.spec.tenant)
        .any(|channel| channel.spec.approvers.is_empty());
    if has_subscriber {
        return None;
    }
    let detail = "no notification is sent: no channel subscribes to `action.notify`; see `nethical channel put`";
    Some(Reason { code: "no-notification-channel".to_owned(), detail: detail.to_owned() })
}

/// Returns an explanation if a per-user limit denied an action that has no user. All such actions
/// share one counter, so the denial may be due to the usage of other people.
pub fn missing_user_reason(view: &ControlView, action: &Action, quota: &[QuotaState]) -> Option<Reason> {
    let denying = quota.iter().filter(|state| state.violated && state.mode == LimitMode::Enforce);
    let mut limits = denying.filter_map(|state| view.limit_by_id(&action.tenant, &state.limit));
    let limit = &limits.find(|spec| spec.key.contains(&KeyPart::User))?.id;
    if !action.verified_user().is_empty() {
        return None;
    }
    Some(Reason {
        code: "no-user".to_owned(),
        detail: format!(
            "limit `{limit}` counts per user, but this action has no user, and all such actions share one counter; \
             set `context.user`, which requires an API key with the gateway role"
        ),
    })
}

/// Returns a warning if a concurrency limit applies to an allowed action but does not count it.
/// Concurrency limits count only actions that make a reservation.
fn concurrency_not_counted_reason(view: &ControlView, decision: &DecisionLeaf) -> Option<Reason> {
    if decision.reserve_ttl_s > 0 || !decision.is_allowed() {
        return None;
    }
    let mut limits = decision.quota.iter().filter_map(|quota| view.limit(LimitNumber(quota.limit)));
    let limit = &limits.find(|spec| matches!(spec.kind, LimitKind::Concurrency { .. }))?.id;
    let detail = format!(
        "concurrency limit `{limit}` does not count this call, because the call has no reservation; reserve \
         `{IN_FLIGHT}`, and settle the reservation when the call ends"
    );
    Some(Reason { code: "concurrency-not-counted".to_owned(), detail })
}

/// Appends the remedy to every `unpriced` reason.
pub fn explain_unpriced(reasons: &mut [Reason], view: &ControlView, action: &Action) {
    let model = &action.name;
    for reason in reasons.iter_mut().filter(|reason| reason.code == UNPRICED) {
        reason.detail += &match Tariff::for_model(&view.prices().table, model).unit() {
            _ if action.kind != ActionKind::ModelCall => {
                ": to count an argument instead, set the limit with an option such as `--sum args.amount`".to_owned()
            }
            None => format!(
                ": model `{model}` has no price; set one with `nethical limit price set MODEL --input PRICE \
                 --output PRICE`"
            ),
            Some(unit) => {
                let currency = money::format_amount(unit, 0).1;
                format!(": model `{model}` is priced in {currency}, and only for calls that report token counts")
            }
        };
    }
}

/// Builds the client-facing [`Settlement`] from the leaf that records it. `units` maps the keyed
/// ids of cost units to their names.
pub fn settlement_of(
    cluster: &str,
    view: &ControlView,
    units: &BTreeMap<KeyedId, String>,
    leaf: &LeafV1,
    hash: &[u8; 32],
    reservation: &ReservationLeaf,
    replayed: bool,
) -> Settlement {
    let log = LogId { group: GroupId(leaf.group), era: leaf.era };
    let state = match ReservationOutcomeV1::ALL[usize::from(reservation.outcome).min(3)] {
        ReservationOutcomeV1::Committed => SettlementState::Committed,
        ReservationOutcomeV1::Released => SettlementState::Released,
        // The leaf of an expiry is never passed here, because a settlement conflicts with it.
        ReservationOutcomeV1::Expired | ReservationOutcomeV1::Late => SettlementState::Late,
    };
    let quota = reservation.quota.iter();
    Settlement {
        decision_id: view.decision_id(log.group, reservation.decision_leaf_index),
        state,
        charged: reservation.costs.iter().map(|(unit, _, used)| (unit_name(units, *unit), *used)).collect(),
        estimated: reservation.estimated == 1,
        cost_source: reservation.cost_source(),
        quota: quota
            .map(|(quota_leaf, uncharged)| SettledQuota { quota: quota_state(view, quota_leaf), uncharged: *uncharged })
            .collect(),
        settled_at_ns: leaf.now_ns,
        replayed,
        audit: AuditPosition {
            log: log.origin(cluster),
            leaf_index: leaf.leaf_index,
            leaf_hash: encode_hex(hash),
            receipt: None,
        },
    }
}

/// Returns the name of a cost unit, or its keyed id if the name is unknown.
pub fn unit_name(units: &BTreeMap<KeyedId, String>, unit: KeyedId) -> String {
    units.get(&unit).cloned().unwrap_or_else(|| unit.to_string())
}

/// Encodes a digest as hex. This is several times faster than `hex::encode`, which appends one
/// character at a time.
fn encode_hex(digest: &[u8; 32]) -> String {
    let mut digits = vec![0; 2 * digest.len()];
    hex::encode_to_slice(digest, &mut digits).expect("there are two digits for each byte");
    String::from_utf8(digits).expect("hex digits are ASCII")
}

fn revision(view: &ControlView, decision: &DecisionLeaf) -> Revision {
    let mut bundle = String::new();
    let mut tenant_bundle = None;
    if let Some(bundles) = view.bundles_of(decision) {
        bundle = encode_hex(&bundles.cluster.digest());
        tenant_bundle = bundles.tenant.map(|bundle_of_tenant| encode_hex(&bundle_of_tenant.digest()));
    }
    let policy = ControlRevision(decision.policy_rev);
    let control = ControlRevision(decision.control_rev);
    Revision { policy, control, bundle, tenant_bundle }
}

fn obligations(view: &ControlView, decision: &DecisionLeaf) -> Vec<Obligation> {
    let mut ids: Vec<Arc<str>> = view.rules_of(decision).into_iter().flat_map(|rule| rule.obligations).collect();
    ids.sort();
    ids.dedup();
    ids.into_iter().map(|id| Obligation { id: id.to_string() }).collect()
}

fn risk(decision: &DecisionLeaf, explain: bool) -> Risk {
    // The leaf's own tier is that of the stored profile, which may differ from this action's score.
    let tier = RiskTier::of(decision.risk).as_str().to_owned();
    let mut factors = Vec::new();
    if explain {
        let component_names = ["behaviour", "severity", "frequency", "recency", "history"];
        let components = component_names.iter().zip(decision.risk_components).filter(|(_, points)| *points > 0);
        factors.extend(components.map(|(name, points)| RiskFactor { name: (*name).to_owned(), points }));
        let detections = decision.detections.iter().filter(|(_, severity)| *severity > 0);
        factors.extend(detections.map(|(id, points)| RiskFactor {
            name: format!("detected {}", detect::detector_name(*id)),
            points: *points,
        }));
    }
    Risk { score: decision.risk, tier, factors }
}

/// Converts a recorded reason to a code and a message. Returns `None` if another part of the
/// response already conveys the reason.
fn describe_reason(view: &ControlView, decision: &DecisionLeaf, kind: u8, number: u64) -> Option<Reason> {
    // This is meaningful only for the reasons that concern a limit.
    let limit = LimitNumber(number as u32);
    let (code, detail) = match kind {
        reason::POLICY => ("policy", describe_policy_rules(view, decision)),
        reason::AGENT_STATE => {
            ("agent-state", format!("the agent is {}", AgentStatus::ALL[(number as usize).min(3)].as_str()))
        }
        reason::AGENT_HOLD => ("hold", "the agent is under an active hold (kill switch)".to_owned()),
        reason::HOLD => ("hold", format!("hold {number} (kill switch) applies to this action")),
        reason::QUOTA_EXCEEDED => {
            let has_remaining =
                decision.quota.iter().any(|quota| u64::from(quota.limit) == number && quota.remaining > 0);
            let state = if has_remaining { "would be exceeded by this action" } else { "is exhausted" };
            let detail = describe_budget_denial(view, decision, limit);
            ("quota-exceeded", detail.unwrap_or_else(|| format!("limit `{}` {state}", view.limit_name(limit))))
        }
        reason::COST_ABOVE_CAP => {
            let detail = describe_budget_denial(view, decision, limit);
            let detail = detail
                .unwrap_or_else(|| format!("the action costs more than limit `{}` allows", view.limit_name(limit)));
            ("cost-above-cap", format!("{detail}; waiting will not help"))
        }
        reason::COUNTERS_FULL => {
            let is_leased = view.limit(limit).is_some_and(|spec| view.is_shared(spec));
            let tables = if is_leased { "`counters` or `leases` (see `nethical status`)" } else { "`counters`" };
            let detail = format!(
                "limit `{}` cannot track this action, because the tenant's share of the table {tables} is full; {}",
                view.limit_name(limit),
                Table::Counters.remedy()
            );
            ("counters-full", detail)
        }
        reason::UNPRICED => {
            let currency = view.limit(limit).map_or("money", |spec| money::format_amount(&spec.unit, 0).1);
            let name = view.limit_name(limit);
            (UNPRICED, format!("limit `{name}` cannot be checked, because this call has no cost in {currency}"))
        }
        reason::UNCOUNTABLE => ("uncountable", describe_uncountable(view, limit, number >> 32)),
        reason::RISK_TIER => ("risk", format!("the risk tier is {}", RiskTier::ALL[(number as usize).min(3)].as_str())),
        reason::RESERVATIONS_FULL => {
            let remedy = Table::Reservations.remedy();
            ("reservations-full", format!("the user, agent or tenant has too many open reservations; {remedy}"))
        }
        reason::AUTOMATIC_HOLD => {
            // The lowest byte is the rule's position in its set, and the rest is the set's
            // revision.
            let position = number & 0xff;
            let revision = number >> 8;
            let detail =
                format!("the agent triggered automatic quarantine rule {position} (control revision {revision})");
            ("automatic-hold", detail)
        }
        reason::OFFENDER_HOLD_PLACED | reason::OFFENDER_HOLD => {
            let detail = "this user or session was quarantined automatically; an operator can lift the hold";
            ("automatic-hold", detail.to_owned())
        }
        reason::OFFENDERS_FULL => {
            let detail = format!(
                "too many users and sessions have violations, so this one gets no risk history or automatic hold; {}",
                Table::RiskProfiles.remedy()
            );
            ("offenders-full", detail)
        }
        reason::DETECTOR_FAILED => {
            let cause =
                DetectorFailure::ALL.get(number as usize).map_or("the cause is unknown", |cause| cause.description());
            ("detector-failed", format!("the external detector did not scan this action: {cause}"))
        }
        reason::REPETITION => (
            "repetition",
            format!("the agent may be stuck in a loop: it repeated the same call at least {number} times in a row"),
        ),
        reason::APPROVAL_OPENED => return None,
        reason::APPROVALS_FULL => {
            let detail = format!(
                "there are too many approval requests; {}. Actions without a user or a session share one allowance, \
                 so name the user if there is one",
                Table::Approvals.spec().remedy
            );
            ("approvals-full", detail)
        }
        reason::APPROVED => (Reason::APPROVED, format!("the required approval was granted (audit record {number})")),
        reason::APPROVED_TARGETS => (Reason::APPROVED_TARGET, "approved targets cover this action".to_owned()),
        reason::APPROVAL_PENDING => ("approval-pending", "the same action is already waiting for approval".to_owned()),
        reason::APPROVAL_DENIED => (Reason::APPROVAL_DENIED, "an approver denied this action".to_owned()),
        reason::APPROVAL_EXPIRED => ("approval-expired", "the request for approval has expired".to_owned()),
        reason::APPROVAL_ENDED => {
            let detail = "the approval that this call waited for was already used, cancelled or closed, has expired \
                          long ago, or belongs to another agent or user";
            ("approval-ended", detail.to_owned())
        }
        other => ("other", format!("unrecognized reason type {other} with value {number}")),
    };
    Some(Reason { code: code.to_owned(), detail })
}

/// Returns the words with which the reason for a denial by the budget `id` begins.
pub fn budget_exceeded_prefix(id: &str) -> String {
    format!("budget `{id}` exceeded")
}

/// Describes why a limit cannot count an action. `fault` is an index into [`ArgumentFault::ALL`].
fn describe_uncountable(view: &ControlView, number: LimitNumber, fault: u64) -> String {
    let cause = match (view.limit(number), ArgumentFault::ALL.get(fault as usize)) {
        (Some(spec), Some(ArgumentFault::NoKey)) => format!("it needs one id in {}", spec.key_argument),
        (Some(spec), Some(ArgumentFault::NoAmount)) => format!("{} is missing; state the amount", spec.sum),
        (Some(spec), Some(ArgumentFault::InvalidAmount)) => format!("{} must be a number such as 12.5", spec.sum),
        (Some(spec), Some(ArgumentFault::NegativeAmount)) => format!("{} must not be negative", spec.sum),
        (Some(spec), Some(ArgumentFault::OtherCurrency)) => {
            let currency = money::format_amount(&spec.unit, 0).1;
            format!(
                "it sums {} only in {currency}, but the amount, or an argument or fact with `currency` in its name, \
                 specifies something else",
                spec.sum
            )
        }
        (None, _) | (_, None | Some(ArgumentFault::NotRead)) => "the limit has changed; repeat the call".to_owned(),
    };
    format!("limit `{}` cannot count this call: {cause}", view.limit_name(number))
}

/// Describes a denial by a limit on money, tokens or arguments. Returns `None` for any other limit.
fn describe_budget_denial(view: &ControlView, decision: &DecisionLeaf, number: LimitNumber) -> Option<String> {
    if let Some(spec) = view.limit(number).filter(|spec| spec.reads_arguments()) {
        let quota = decision.quota.iter().find(|quota| quota.limit == number.0)?;
        return Some(describe_argument_denial(spec, quota));
    }
    let spec = view.limit(number).filter(|spec| money::is_money(&spec.unit) || spec.unit.starts_with(TOKENS))?;
    if matches!(spec.kind, LimitKind::Rate { .. } | LimitKind::Concurrency { .. }) {
        return None;
    }
    let unit = view.tenant(&spec.tenant)?.keys.keyed_id("unit", &spec.unit);
    let (_, needed) = decision.costs.iter().find(|(cost_unit, _)| *cost_unit == unit)?;
    let quota = decision.quota.iter().find(|quota| quota.limit == number.0)?;
    let [needed, remaining, cap] =
        [*needed, quota.remaining, quota.cap].map(|amount| money::format_amount(&spec.unit, amount).0);
    let unit = money::format_amount(&spec.unit, 0).1;
    Some(format!("{}: needs {needed} {unit}, {remaining} of {cap} remaining", budget_exceeded_prefix(&spec.id)))
}

fn describe_argument_denial(spec: &LimitSpec, quota: &QuotaLeaf) -> String {
    let counted = if spec.sum.is_empty() { "number of calls".to_owned() } else { format!("sum of {}", spec.sum) };
    let scope = if spec.key_argument.is_empty() { String::new() } else { format!(" for this {}", spec.key_argument) };
    let (remaining, unit) = money::format_amount(&spec.unit, quota.remaining);
    let cap = money::format_amount(&spec.unit, quota.cap).0;
    format!("the {counted}{scope} would exceed limit `{}`: {remaining} of {cap} {unit} remaining", spec.id)
}

/// Returns the approval that a decision created, shares or used. `leaf_index` is the index of the
/// decision's own audit leaf.
fn approval_ref(log: LogId, leaf_index: u64, decision: &DecisionLeaf) -> Option<ApprovalRef> {
    let approval_in = |(kind, number): &(u8, u64)| match *kind {
        reason::APPROVAL_OPENED => Some((leaf_index, ApprovalState::Pending, Some(*number))),
        reason::APPROVAL_PENDING => Some((*number, ApprovalState::Pending, None)),
        reason::APPROVED => Some((*number, ApprovalState::Used, None)),
        _ => None,
    };
    let (leaf_index, state, expires_at_ns) = decision.reasons.iter().find_map(approval_in)?;
    let is_grantable = decision.flags.contains(DecisionFlags::GRANTABLE);
    Some(ApprovalRef { id: DecisionId { log, leaf_index }, state, expires_at_ns, is_grantable })
}

/// Describes the rules that a decision names. A rule whose bundle this node does not have is shown
/// by its hash.
fn describe_policy_rules(view: &ControlView, decision: &DecisionLeaf) -> String {
    let bundle = view.bundles_of(decision).or_else(|| {
        let cluster = view.bundle_at(ControlRevision(decision.policy_rev))?;
        Some(DecidingBundles { cluster, tenant: None })
    });
    // The leaf sorts its rules by hash. Put the rules that determined the verdict before those that
    // only add an obligation.
    let rules = decision.rules.iter().map(|rule| (rule, bundle.as_ref().and_then(|bundle| bundle.describe(*rule))));
    let rules = rules.sorted_by_key(|(_, text)| Reverse(text.as_ref().map(|text| text.verdict)));
    let sentences = rules.map(|(rule, text)| match text {
        Some(text) => text.id_and_reason(),
        None => format!("rule {}", hex::encode(rule)),
    });
    let sentences: Vec<String> = sentences.collect();
    if sentences.is_empty() { "no policy permits this action".to_owned() } else { sentences.join("; ") }
}

fn quota_state(view: &ControlView, quota: &QuotaLeaf) -> QuotaState {
    let spec = view.limit(LimitNumber(quota.limit));
    QuotaState {
        limit: view.limit_name(LimitNumber(quota.limit)),
        unit: spec.map_or_else(|| "units".to_owned(), |spec| spec.unit.clone()),
        is_sum: spec.is_some_and(|spec| !spec.sum.is_empty()),
        cap: quota.cap,
        remaining: quota.remaining,
        reset_s: to_reset_s(quota.reset_ns),
        shared: spec.is_some_and(|spec| view.is_shared(spec)),
        violated: quota.flags & 1 == 1,
        mode: LimitMode::ALL[usize::from(quota.flags >> 1).min(2)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_approval_has_the_id_of_the_first_escalation() {
        let log = LogId { group: GroupId(2), era: 1 };
        let decision = DecisionLeaf { reasons: vec![(reason::APPROVAL_PENDING, 5)], ..DecisionLeaf::default() };
        let shared = approval_ref(log, 9, &decision).expect("an approval");
        assert_eq!((shared.id.to_string().as_str(), shared.state), ("2.1.5", ApprovalState::Pending));
    }

    #[test]
    fn a_limit_that_time_does_not_reset_has_no_reset_time() {
        let reset_s = |reset_ns: u64| {
            let leaf = QuotaLeaf { limit: 1, cap: 2, remaining: 1, reset_ns, flags: 0 };
            serde_json::json!(quota_state(&ControlView::default(), &leaf)).get("reset_s").cloned()
        };
        assert_eq!(reset_s(1), Some(serde_json::json!(1)));
        assert_eq!(reset_s(u64::MAX), None);
    }

    #[test]
    fn the_reason_that_caused_the_verdict_comes_first() {
        let first = |verdict: Verdict, policy_verdict: Verdict, kinds: &[u8]| {
            let reasons = kinds.iter().map(|kind| (*kind, 0)).collect();
            let verdict = verdict as u8;
            let policy_verdict = policy_verdict as u8;
            let decision = DecisionLeaf { verdict, policy_verdict, reasons, ..DecisionLeaf::default() };
            let names = NameSources { cluster: "test", view: &ControlView::default() };
            dry_run_of(names, "", &decision, false).reasons.remove(0).code
        };
        let denied = [reason::POLICY, reason::APPROVAL_DENIED];
        assert_eq!(first(Verdict::Block, Verdict::Escalate, &denied), Reason::APPROVAL_DENIED);
        let unscanned = [reason::POLICY, reason::RISK_TIER, reason::DETECTOR_FAILED];
        assert_eq!(first(Verdict::Block, Verdict::Restrict, &unscanned), "detector-failed");
        assert_eq!(first(Verdict::Block, Verdict::Block, &unscanned), "policy");
        let terminated = [reason::AGENT_STATE, reason::POLICY, reason::APPROVAL_DENIED];
        assert_eq!(first(Verdict::Terminate, Verdict::Escalate, &terminated), "agent-state");
    }

    #[test]
    fn a_restrict_verdict_is_not_returned_without_its_bundles() {
        let check = |verdict: Verdict, control_rev: u64| {
            let verdict = verdict as u8;
            let decision = DecisionLeaf { verdict, policy_verdict: verdict, control_rev, ..DecisionLeaf::default() };
            check_obligations_known(&ControlView::default(), &decision).map_err(|problem| problem.code)
        };
        assert_eq!(check(Verdict::Restrict, 0), Err(Code::RequestTooOld));
        assert_eq!(check(Verdict::Restrict, 5), Err(Code::OutcomeUnknown));
        assert_eq!(check(Verdict::Allow, 0), Ok(()));
        assert_eq!(check(Verdict::Block, 0), Ok(()));
    }

    #[test]
    fn the_tier_of_a_response_is_that_of_its_score() {
        let decision = DecisionLeaf { risk: 427, tier: RiskTier::High as u8, ..DecisionLeaf::default() };
        assert_eq!(risk(&decision, false).tier, "normal");
    }

    #[test]
    fn a_danger_is_listed_as_a_finding_but_not_as_a_risk_factor() {
        let mut found = nethical_analysis::Footprint::default();
        found.add_danger_for(nethical_analysis::Danger::ReadsSecrets, ".env", "a test");
        let mut detections = vec![(detect::DANGEROUS, 700)];
        detections.extend(taxonomy::danger_detections(&found).map(|danger| (danger.detector, danger.severity)));
        let decision = DecisionLeaf { detections, ..DecisionLeaf::default() };

        let expected = serde_json::json!([{ "name": "reads_secrets", "category": "privacy", "owasp": "LLM02" }]);
        assert_eq!(serde_json::json!(findings(&decision)), expected);
        assert_eq!(risk(&decision, true).factors, [RiskFactor { name: "detected dangerous".to_owned(), points: 700 }]);
    }
}
