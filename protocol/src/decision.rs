//! The response to an action: the verdict, reasons, risk score, limit usage and position of the
//! audit record.
//!
//! A node returns a verdict only after its Raft entry has been committed and synced to disk
//! (guarantee G1 in ARCHITECTURE.md).

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::action::Cost;
use crate::action::price::CostSource;
use crate::error::{Code, Problem};
use crate::ids::{ControlRevision, DecisionId};
use crate::is_default;
use crate::limits::COSTS_PER_ACTION_MAX;
use crate::taxonomy::ClassifiedFinding;

mod as_word;
pub mod dry_run;
pub mod usage;

use as_word::AsWord;
use usage::UsageReport;

string_enum! {
    /// The result of a decision, from least to most severe. If several verdicts apply, the most
    /// severe takes precedence.
    pub enum Verdict {
        /// The action may run.
        Allow = "allow",
        /// The action may run if the caller fulfils the decision's obligations.
        Restrict = "restrict",
        /// A person must approve the action first.
        Escalate = "escalate",
        /// The action must not run.
        Block = "block",
        /// The action must not run, and the agent must stop working for this user or session. If it
        /// has no verified user or session, the whole agent must be stopped.
        Terminate = "terminate",
    }
}

impl Verdict {
    /// Returns `true` if the action may run, possibly with obligations.
    pub fn is_allowed(self) -> bool {
        self <= Verdict::Restrict
    }
}

string_enum! {
    /// State of an agent. Only an administrator can release an agent, that is, return it to
    /// `active`.
    #[derive(Default)]
    pub enum AgentStatus {
        /// The agent can act, subject to policies and limits.
        #[default]
        Active = "active",
        /// The agent can act, but its actions are restricted.
        Restricted = "restricted",
        /// All actions are blocked until the agent is released.
        Quarantined = "quarantined",
        /// All actions are blocked until two people approve the agent's release.
        Terminated = "terminated",
    }
}

string_enum! {
    /// Whether the verdicts of a tenant or a rule take effect.
    #[derive(Default)]
    pub enum EnforcementMode {
        /// Verdicts are enforced.
        #[default]
        Enforce = "enforce",
        /// Verdicts are recorded as `observed`, but are not enforced.
        Observe = "observe",
    }
}

/// The stricter verdict that an action would have received without observe mode.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Observed {
    /// The verdict that was not enforced.
    pub verdict: Verdict,
    /// Reasons for that verdict.
    pub reasons: Vec<Reason>,
}

/// One reason for the verdict.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Reason {
    /// Machine-readable reason code, such as `policy`, `hold`, `quota-exceeded`, `agent-state`,
    /// `risk`, `cost-above-cap`, `reservations-full`, `counters-full`, `uncountable`, `approved`,
    /// `approval-denied`, `no-user`, `approvals-full`, `approved-target`, `automatic-hold`, `detector-failed` or
    /// `danger`.
    pub code: String,
    /// Human-readable explanation that names the rule, limit or hold.
    pub detail: String,
}

impl Reason {
    /// The `code` of a reason that lists which approver groups may approve or deny the action.
    pub const APPROVERS: &str = "approvers";
    /// The `code` of a reason that reports an approver's denial, with the approver's explanation.
    pub const APPROVAL_DENIED: &str = "approval-denied";
    /// The `code` of a reason that reports that an approval of this action lifted an escalation.
    pub const APPROVED: &str = "approved";
    /// The `code` of a reason that reports that approved targets lifted an escalation.
    pub const APPROVED_TARGET: &str = "approved-target";
}

/// A condition attached to a verdict. A caller that cannot fulfil it must not run the action.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Obligation {
    /// Id of the obligation, such as `notify`, `read-only` or `redact`. The id of a `redact`
    /// obligation also specifies what to redact and how, as in `redact:minimal:drop`.
    pub id: String,
}

impl Obligation {
    /// Id of the obligation that the cluster fulfils itself, by sending a message to the tenant's
    /// notification channels.
    pub const NOTIFY: &str = "notify";
}

/// The redacted arguments for a `redact` obligation. The caller must use them instead of the
/// original arguments.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Transform {
    /// The part of the action to replace. Always `args`.
    pub path: String,
    /// The replacement value.
    #[serde(with = "json_text")]
    #[schema(value_type = Object)]
    pub value: String,
    /// The redacted spans, ordered by position. At most 32 are listed.
    pub spans: Vec<TransformSpan>,
    /// Number of redacted spans that are omitted from `spans`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spans_omitted: u64,
    /// A message for the model that explains the redaction. Show it together with the redacted
    /// content. Present only for an observation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

/// A span of text that was redacted.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct TransformSpan {
    /// JSON pointer (RFC 6901) to the string or number inside the value.
    pub path: String,
    /// Type of the redacted data, such as `EMAIL_ADDRESS` or `US_SSN`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Index of the span's first character in the original string.
    pub start: u64,
    /// Index of the end of the span (exclusive).
    pub end: u64,
    /// The replacement text.
    pub with: String,
}

/// Serde adapter that stores JSON as a string but serialises it as a JSON value. Numbers keep their
/// full precision.
mod json_text {
    use serde::de::{Deserialize, Deserializer};
    use serde::ser::{Serialize, Serializer};
    use serde_json::value::RawValue;

    use crate::json::compact;

    pub fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
        compact(text).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        Box::<RawValue>::deserialize(deserializer).map(|value| value.get().to_owned())
    }
}

/// One contribution to a risk score.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct RiskFactor {
    /// Name of the detector or other factor.
    pub name: String,
    /// Points that the factor adds to the score, from 0 to 1000.
    pub points: u16,
}

/// The risk of an action, taking the agent's history into account.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Risk {
    /// Risk score from 0 to 1000.
    #[schema(maximum = 1000)]
    pub score: u16,
    /// Risk tier: `low`, `normal`, `high` or `elevated`.
    pub tier: String,
    /// The factors that make up the score. Empty unless the request set `explain`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub factors: Vec<RiskFactor>,
}

/// State of one limit after the decision.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct QuotaState {
    /// The limit's id.
    pub limit: String,
    /// The unit that the limit counts.
    pub unit: String,
    /// Whether the limit sums an argument. Its amounts are then not spend, even if the unit is a currency.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_sum: bool,
    /// The burst size for a rate limit, or the cap for any other kind of limit.
    pub cap: u64,
    /// Units that the agent may still use now.
    pub remaining: u64,
    /// Seconds until the full amount is available again, rounded up. It is absent if waiting does not
    /// restore the amount, as for a lifetime budget or a concurrency limit that is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_s: Option<u64>,
    /// Whether several partitions share the limit. If so, `remaining` may not include recent usage
    /// in other partitions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// Whether the action exceeded this limit. In `enforce` mode, this means that the limit denied
    /// the action. A limit in `shadow` or `soft` mode never denies an action.
    #[serde(default, skip_serializing_if = "is_default")]
    pub violated: bool,
    /// Whether the limit denies actions or only counts them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: LimitMode,
}

/// Converts the ledger's time until a reset, in which `u64::MAX` means never, to a `reset_s` field.
pub fn to_reset_s(reset_ns: u64) -> Option<u64> {
    (reset_ns != u64::MAX).then_some(reset_ns.div_ceil(1_000_000_000))
}

/// A reservation of the action's costs. It lasts until the client reports the outcome to
/// `/v1/decisions/{decision_id}/outcome`, or until it expires.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct Reservation {
    /// Time at which the reservation expires according to the partition's log, in nanoseconds since
    /// the Unix epoch.
    pub expires_at_ns: u64,
}

string_enum! {
    // Snapshots and audit records store the position of a variant, so add new ones at the end.
    /// The state of an approval.
    pub enum ApprovalState {
        /// The approval is waiting for one or more approvers.
        Pending = "pending",
        /// The agent may perform the action once.
        Approved = "approved",
        /// An approver has denied the action.
        Denied = "denied",
        /// The approval was not answered in time, or was approved but not used in time.
        Expired = "expired",
        /// The approval has allowed its action.
        Used = "used",
        /// The approval is no longer needed, because approved targets cover the action, one of its targets was
        /// revoked, or its agent or user was erased.
        Closed = "closed",
        /// The requester has cancelled the approval.
        Cancelled = "cancelled",
        /// The user allowed the action at the coding agent's own prompt, as reported by the hook.
        Confirmed = "confirmed",
        /// The user did not allow the action at the coding agent's own prompt, as reported by the hook.
        Declined = "declined",
    }
}

impl ApprovalState {
    /// Returns `true` if the approval is pending or approved, so that it may still allow its action.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Pending | Self::Approved)
    }
}

string_enum! {
    // Audit records store the position of a variant, so add new ones at the end.
    /// A transition of an approval. Most have the name of the [`ApprovalState`] that they lead to.
    pub enum ApprovalEvent {
        /// A decision created the approval.
        Opened = "opened",
        /// The last required person approved the action.
        Approved = "approved",
        /// An approver denied the action.
        Denied = "denied",
        /// The approval expired.
        Expired = "expired",
        /// A decision used the approval.
        Used = "used",
        /// The approval is no longer needed.
        Closed = "closed",
        /// The requester cancelled the approval.
        Cancelled = "cancelled",
        /// The user allowed the action at the coding agent's own prompt.
        Confirmed = "confirmed",
        /// The user did not allow the action at the coding agent's own prompt.
        Declined = "declined",
        /// A person approved the action, but further people must do so.
        PartlyApproved = "partly-approved",
        /// An unused answer was withdrawn.
        Withdrawn = "withdrawn",
    }
}

/// The approval that a decision is waiting for or has used.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct ApprovalRef {
    /// Id of the approval, which is the id of the first decision that required it. Once a person
    /// has approved the action, submit the same action again with a new request id.
    pub id: DecisionId,
    /// `pending` if the action is waiting for the approval, or `used` if this decision used it.
    #[rkyv(with = AsWord)]
    pub state: ApprovalState,
    /// Time at which the approval expires according to the partition's log, in nanoseconds since
    /// the Unix epoch. Present only if this decision created the approval.
    pub expires_at_ns: Option<u64>,
    /// True if an operator can always allow the targets of this approval.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_grantable: bool,
}

/// The actual usage that a client reports after an action. This report settles the action's
/// reservation, which determines the final charge.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ActionOutcome {
    /// The amounts used, sorted by unit and without duplicates. If a reserved unit is not listed,
    /// its whole reserved amount is treated as used.
    Used(Vec<(String, u64)>),
    /// Nothing was used, so the whole reservation is released.
    Released,
    /// The usage of a model call as its provider reported it, or an estimate.
    Reported(Box<UsageReport>),
}

impl ActionOutcome {
    /// Builds an outcome from the amounts used. Converts money to millionths, for example from
    /// `usd` to `usd_micros`, and sorts the amounts by unit.
    ///
    /// # Errors
    /// Returns `malformed-request` if a unit appears twice or an amount overflows, and `too-large`
    /// if there are more units than an action can reserve.
    pub fn used(amounts: Vec<(String, u64)>) -> Result<Self, Problem> {
        Self::normalize_amounts(amounts).map(Self::Used)
    }

    /// Builds an outcome from a usage report. A report that contains only `used` gives the same
    /// outcome as [`ActionOutcome::used`].
    ///
    /// # Errors
    /// Returns the errors of [`ActionOutcome::used`] and [`UsageReport::check_bounds`].
    pub fn reported(mut report: UsageReport) -> Result<Self, Problem> {
        report.check_bounds()?;
        let used = Self::normalize_amounts(std::mem::take(&mut report.used))?;
        if report == UsageReport::default() {
            return Ok(Self::Used(used));
        }
        Ok(Self::Reported(Box::new(UsageReport { used, ..report })))
    }

    /// Converts the amounts to their base units and sorts them by unit. Rejects a duplicate unit.
    fn normalize_amounts(amounts: Vec<(String, u64)>) -> Result<Vec<(String, u64)>, Problem> {
        // A decision can have one more cost than its action declares, because `requests` is added
        // automatically.
        if amounts.len() > COSTS_PER_ACTION_MAX + 1 {
            let detail = "the reported usage lists too many cost units";
            return Err(Problem::new(Code::TooLarge, detail));
        }
        let to_base_unit = |(unit, amount)| Cost::charged(unit, amount).counted().map(|cost| (cost.unit, cost.amount));
        let mut amounts: Vec<(String, u64)> = amounts.into_iter().map(to_base_unit).collect::<Result<_, _>>()?;
        amounts.sort();
        match amounts.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => {
                Err(Problem::new(Code::MalformedRequest, format!("the cost unit {:?} is named twice", pair[0].0)))
            }
            None => Ok(amounts),
        }
    }

    /// Validates and normalises an outcome that was received from a client.
    ///
    /// # Errors
    /// Returns the same errors as [`ActionOutcome::reported`].
    pub fn checked(self) -> Result<Self, Problem> {
        match self {
            Self::Used(amounts) => Self::used(amounts),
            Self::Released => Ok(Self::Released),
            Self::Reported(report) => Self::reported(*report),
        }
    }
}

string_enum! {
    /// How a reservation was settled.
    pub enum SettlementState {
        /// The usage was charged.
        Committed = "committed",
        /// Nothing was used.
        Released = "released",
        /// The reservation had already expired, and the reported usage has replaced its charge.
        Late = "late",
    }
}

/// The result of settling a reservation.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Settlement {
    /// The decision that created the reservation.
    pub decision_id: DecisionId,
    /// The result is `committed` if the usage was charged, `released` if nothing was used, or
    /// `late` if the reservation had already expired. An expired reservation has already been
    /// charged, so a `late` settlement replaces that charge with the reported usage.
    #[rkyv(with = AsWord)]
    pub state: SettlementState,
    /// The final amounts charged for the reserved costs, by unit.
    #[serde(default)]
    pub charged: std::collections::BTreeMap<String, u64>,
    /// Whether the charge is an estimate, for example because the call was interrupted.
    #[serde(default)]
    pub estimated: bool,
    /// The origin of the monetary cost. Absent if no cost was reported or computed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost_source: Option<CostSource>,
    /// For every limit that the reservation counted against, the limit's state after the
    /// settlement.
    pub quota: Vec<SettledQuota>,
    /// Time of the settlement according to the partition's log, in nanoseconds since the Unix
    /// epoch.
    pub settled_at_ns: u64,
    /// Whether this request repeated an earlier settlement. If so, `audit` refers to the original
    /// record.
    pub replayed: bool,
    /// Position of the settlement's audit record.
    pub audit: AuditPosition,
}

/// State of one limit after a settlement.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct SettledQuota {
    /// State of the limit.
    #[serde(flatten)]
    pub quota: QuotaState,
    /// Units that were used beyond the reservation but not charged, because of the limit's
    /// `overrun` setting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uncharged: u64,
}

/// State of the agent after the decision.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct AgentSummary {
    /// State of the agent.
    pub state: AgentStatus,
    /// Version number of the agent's state. It increases with every state change.
    pub epoch: u64,
}

/// The versions of the policy and of the cluster's configuration that were used for a decision.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Revision {
    /// The configuration revision that activated the cluster's policy bundle.
    pub policy: ControlRevision,
    /// The latest configuration revision that the agent's partition had applied.
    pub control: ControlRevision,
    /// SHA-256 of the cluster's policy bundle that made the decision, in lower-case hex. Absent if
    /// the responding node no longer stores that bundle, or no longer stores the tenant bundle that
    /// was used with it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub bundle: String,
    /// SHA-256 of the tenant's own bundle, if one was active. The ids of its rules start with
    /// `tenant:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_bundle: Option<String>,
}

/// Position of a record in the audit trail.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct AuditPosition {
    /// Name of the audit log, in the form `<cluster>/p/<partition>/<era>`. The era is a number that
    /// increases with each restore from backup.
    pub log: String,
    /// Index of the record in the audit log.
    pub leaf_index: u64,
    /// The record's RFC 6962 leaf hash, in lower-case hex.
    pub leaf_hash: String,
    /// A Merkle inclusion proof, which shows that the record is covered by a signed checkpoint of
    /// the audit log. It uses the text format of c2sp.org/tlog-proof. Present only if it was
    /// requested and is available immediately.
    pub receipt: Option<String>,
}

/// The decision on an action. A denial by a policy, the agent's state or a limit is also a
/// decision: it is recorded and returned with HTTP status 200.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Decision {
    /// The idempotency key of the request.
    pub request_id: String,
    /// Id of the decision, which is the position of its record in the audit trail.
    pub decision_id: DecisionId,
    /// The verdict.
    pub verdict: Verdict,
    /// Whether the action may run.
    pub allowed: bool,
    /// Reasons for the verdict. The reason that caused the verdict comes first.
    pub reasons: Vec<Reason>,
    /// The verdict that was not enforced because the tenant or a rule is in observe mode. Absent
    /// unless it is stricter than `verdict`.
    pub observed: Option<Observed>,
    /// Conditions that the caller must meet.
    pub obligations: Vec<Obligation>,
    /// The redacted arguments. Absent if no obligation requires redaction or nothing was redacted.
    pub transform: Option<Transform>,
    /// The risk score and its factors.
    pub risk: Risk,
    /// State of the agent after the decision.
    pub agent: AgentSummary,
    /// State of every limit that applies to the action.
    pub quota: Vec<QuotaState>,
    /// Milliseconds until all exceeded limits would allow the action. Absent if no limit was
    /// exceeded or if waiting would not help.
    pub retry_after_ms: Option<u64>,
    /// The reservation. Absent if the action reserved nothing.
    pub reservation: Option<Reservation>,
    /// The approval that the action is waiting for or has used, if any.
    pub approval: Option<ApprovalRef>,
    /// The versions of the policy and of the cluster's configuration that were used.
    pub revision: Revision,
    /// Time of the decision according to the partition's log, in nanoseconds since the Unix epoch.
    pub decided_at_ns: u64,
    /// Whether the node skipped a step of the evaluation because it was overloaded.
    pub degraded: bool,
    /// Whether the request was a retry, and this is the decision recorded for an earlier attempt.
    pub replayed: bool,
    /// Position of the decision's audit record.
    pub audit: AuditPosition,
    /// What the detectors and the analysis found in the action, with the category of each finding.
    /// Empty unless the request set `explain`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<ClassifiedFinding>,
}

/// The response to one action: either a decision or the error that prevented it. A client that
/// retries after an error must use the same request id.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ItemAnswer {
    /// The idempotency key of the action.
    pub request_id: String,
    /// The decision or the error.
    pub result: Result<Decision, Problem>,
}

string_enum! {
    /// What happens when a limit is exceeded.
    #[derive(Default)]
    pub enum LimitMode {
        /// Denies the action.
        #[default]
        Enforce = "enforce",
        /// Reports that the limit was exceeded, but never denies the action. Counts only the
        /// actions that the limit would have allowed if it were enforced.
        Shadow = "shadow",
        /// Reports that the limit was exceeded, but never denies the action. Counts every allowed
        /// action, even beyond the cap.
        Soft = "soft",
    }
}

impl LimitMode {
    /// Returns `true` for [`LimitMode::Enforce`], the default mode.
    pub fn is_enforce(&self) -> bool {
        *self == Self::Enforce
    }
}
