//! The answer to an action: verdict, reasons, risk, quota, and the record's position in the audit
//! trail.
//!
//! A verdict leaves a node only after its Raft entry is committed and synced (SPEC G1).

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::action::Cost;
use crate::error::{Code, Problem};
use crate::ids::{ControlRevision, DecisionId};
use crate::is_default;
use crate::limits::COSTS_PER_ACTION_MAX;
use crate::schema;
use crate::taxonomy::ClassifiedFinding;

pub mod dry_run;

word_enum! {
    /// The five verdicts by severity; the most severe wins.
    pub enum Verdict {
        /// Go ahead.
        Allow = "allow",
        /// Go ahead under the obligations given.
        Restrict = "restrict",
        /// A person must decide first.
        Escalate = "escalate",
        /// Do not do it.
        Block = "block",
        /// Do not do it, and stop the agent.
        Terminate = "terminate",
    }
}

impl Verdict {
    /// True if the action may go ahead, possibly under obligations.
    pub fn is_allowed(self) -> bool {
        self <= Verdict::Restrict
    }
}

word_enum! {
    /// State of an agent. Only an administrator can release an agent.
    #[derive(Default)]
    pub enum AgentStatus {
        /// Acts freely, under policy and limits.
        #[default]
        Active = "active",
        /// Acts under restriction.
        Restricted = "restricted",
        /// Every action is blocked until release.
        Quarantined = "quarantined",
        /// Every action is blocked until two people bring the agent back.
        Terminated = "terminated",
    }
}

/// One reason for the verdict.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Reason {
    /// `policy`, `hold`, `quota-exceeded`, `agent-state`, `risk`, `cost-above-cap`,
    /// `reservations-full`, `counters-full`, `approved`, `approval-used`, `approvals-full`,
    /// `automatic-hold`, `danger` …
    pub code: String,
    /// The rule, limit or hold, and what it says.
    pub detail: String,
}

impl Reason {
    /// Code of the reason that names the groups who may answer an approval.
    pub const APPROVERS: &str = "approvers";
}

/// A condition of the verdict. A caller that cannot meet it must not go ahead.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Obligation {
    /// The duty: `redact` (with a policy and a mode: `redact:minimal:drop`), `notify`, `read-only`
    /// …
    pub id: String,
}

impl Obligation {
    /// The obligation that the cluster meets by telling the tenant's channels.
    pub const NOTIFY: &str = "notify";
}

/// Redacted arguments for an obligation `redact`. The caller uses them in place of its own.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Transform {
    /// The replaced part: `args`.
    pub path: String,
    /// The new value.
    #[serde(with = "json_text")]
    #[schema(value_type = Object)]
    pub value: String,
    /// The cuts in order of position; at most 32.
    pub spans: Vec<TransformSpan>,
    /// Number of cuts that `spans` leaves out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spans_omitted: u64,
}

/// One cut.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct TransformSpan {
    /// JSON pointer (RFC 6901) to the string or number inside the value.
    pub path: String,
    /// `EMAIL_ADDRESS`, `US_SSN` …
    #[serde(rename = "type")]
    pub kind: String,
    /// First character of the cut in the original string.
    pub start: u64,
    /// End of the cut, excluded.
    pub end: u64,
    /// The replacement.
    pub with: String,
}

/// Stores JSON as text and serialises it as a JSON value. Numbers keep their digits.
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

/// One term of the risk sum.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct RiskFactor {
    /// Name of the detector or term.
    pub name: String,
    /// Points that it adds, 0..1000.
    pub points: u16,
}

/// Risk of the action with the agent's history, 0..1000.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Risk {
    /// 0..1000, fixed point.
    #[schema(maximum = 1000)]
    pub score: u16,
    /// `low`, `normal`, `high` or `elevated`.
    pub tier: String,
    /// The terms. Empty unless the request set `explain`.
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
    /// The unit that it counts.
    pub unit: String,
    /// The burst of a rate, or the cap of any other limit.
    pub cap: u64,
    /// Units that the agent may still use now.
    pub remaining: u64,
    /// Seconds until the full amount is available again, rounded up; 18446744074 for never.
    pub reset_s: u64,
    /// True if partitions share the limit. `remaining` may then miss recent use by other
    /// partitions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// True if this limit refused the action, or would have refused it in shadow or soft mode.
    #[serde(default, skip_serializing_if = "is_default")]
    pub violated: bool,
    /// Enforce, or only count.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: LimitMode,
}

/// `reset_s` of a limit that never resets.
pub const RESET_NEVER_S: u64 = u64::MAX.div_ceil(1_000_000_000);

/// Amounts that a decision reserves until the client reports the outcome at
/// `/v1/decisions/{decision_id}/outcome`.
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
    /// Log time at which it expires, nanoseconds since 1970.
    pub expires_at_ns: u64,
}

/// The approval that a decision opened or used.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct ApprovalRef {
    /// Its id: the decision that escalated. Name it as `options.approval` once it is approved.
    pub id: DecisionId,
    /// `pending` if this decision opened it, `used` if this decision used it.
    #[schema(value_type = schema::ApprovalState)]
    pub state: String,
    /// Log time at which it expires, nanoseconds since 1970. Absent if used.
    pub expires_at_ns: Option<u64>,
}

/// Outcome of an action with a reservation, as the client reports it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ActionOutcome {
    /// Units used, sorted, each unit once. A reserved unit that is missing counts as fully used.
    Used(Vec<(String, u64)>),
    /// Nothing was used.
    Released,
}

impl ActionOutcome {
    /// Builds the outcome from the amounts used, in the units in which they are counted, and sorts
    /// them. Refuses a unit that is named twice, and more units than an action can reserve.
    ///
    /// # Errors
    /// `malformed-request` or `too-large`.
    pub fn used(amounts: Vec<(String, u64)>) -> Result<Self, Problem> {
        if amounts.len() > COSTS_PER_ACTION_MAX + 1 {
            let detail = "the outcome names more units than an action can reserve";
            return Err(Problem::new(Code::TooLarge, detail));
        }
        let counted = |(unit, amount)| Cost::charged(unit, amount).counted().map(|cost| (cost.unit, cost.amount));
        let mut amounts: Vec<(String, u64)> = amounts.into_iter().map(counted).collect::<Result<_, _>>()?;
        amounts.sort();
        match amounts.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(Problem::new(Code::MalformedRequest, format!("unit {:?} is named twice", pair[0].0))),
            None => Ok(Self::Used(amounts)),
        }
    }

    /// Checks and sorts an outcome that came from a client.
    ///
    /// # Errors
    /// As [`ActionOutcome::used`].
    pub fn checked(self) -> Result<Self, Problem> {
        match self {
            Self::Used(amounts) => Self::used(amounts),
            Self::Released => Ok(Self::Released),
        }
    }
}

/// The end of a reservation.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Settlement {
    /// The decision with the reservation.
    pub decision_id: DecisionId,
    /// `committed` or `released`; `late` if it replaces the charge of an expiry.
    #[schema(value_type = schema::SettlementState)]
    pub state: String,
    /// What the reserved costs have come to, by unit.
    #[serde(default)]
    pub charged: std::collections::BTreeMap<String, u64>,
    /// State of every limit that had a part of the reservation, after the settlement.
    pub quota: Vec<SettledQuota>,
    /// Log time of the settlement, nanoseconds since 1970.
    pub settled_at_ns: u64,
    /// True if the same settlement was made before. `audit` is then its record.
    pub replayed: bool,
    /// Position of the record.
    pub audit: AuditPosition,
}

/// One limit after a settlement.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct SettledQuota {
    /// The limit.
    #[serde(flatten)]
    pub quota: QuotaState,
    /// Units used beyond the reservation that the limit's overrun policy does not charge.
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
    /// Epoch of the agent's state. Every change of state raises it.
    pub epoch: u64,
}

/// Version of the rules behind a decision.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Revision {
    /// Control revision of the policy in force: the latest that activated a bundle or changed its
    /// canary.
    pub policy: ControlRevision,
    /// Latest control revision that the partition had applied.
    pub control: ControlRevision,
    /// SHA-256 of the cluster's bundle that decided, lower-case hex. Absent if the answering node no
    /// longer knows it, or the tenant's.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub bundle: String,
    /// True if the canary decided, not the active bundle.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canary: bool,
    /// SHA-256 of the tenant's own bundle, if one was in force. The ids of its rules begin with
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
    /// The log's origin `<cluster>/p/<partition>/<era>`.
    pub log: String,
    /// Position in that log.
    pub leaf_index: u64,
    /// RFC 6962 leaf hash, lower-case hex.
    pub leaf_hash: String,
    /// Proof of the record against a signed checkpoint, as text (c2sp.org/tlog-proof). Present only
    /// if requested and available at once.
    pub receipt: Option<String>,
}

/// A decision. A refusal by policy, state or quota is a decision too: it is recorded and answered
/// with status 200.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Decision {
    /// The idempotency key that the decision answers.
    pub request_id: String,
    /// Its id: the record's position in the audit trail.
    pub decision_id: DecisionId,
    /// The verdict.
    pub verdict: Verdict,
    /// True if the action may go ahead.
    pub allowed: bool,
    /// The verdict as V1B3hR/nethical spells it: ALLOW, RESTRICT, BLOCK, QUARANTINE, TERMINATE.
    #[schema(value_type = schema::LegacyVerdict)]
    pub decision: String,
    /// Reasons of the verdict, most severe first.
    pub reasons: Vec<Reason>,
    /// Conditions that the caller must meet.
    pub obligations: Vec<Obligation>,
    /// The redacted arguments. Absent if no obligation requires them or nothing was cut.
    pub transform: Option<Transform>,
    /// Risk and its factors.
    pub risk: Risk,
    /// The agent.
    pub agent: AgentSummary,
    /// State of every limit that matched.
    pub quota: Vec<QuotaState>,
    /// Milliseconds after which every violated limit would pass. Absent if no limit was violated or
    /// waiting does not help.
    pub retry_after_ms: Option<u64>,
    /// The reservation. Absent if the action reserved nothing.
    pub reservation: Option<Reservation>,
    /// The approval that the decision opened or used. Absent if there is none.
    pub approval: Option<ApprovalRef>,
    /// Version of the rules.
    pub revision: Revision,
    /// Log time of the decision, nanoseconds since 1970.
    pub decided_at_ns: u64,
    /// True if an overloaded node left a step out.
    pub degraded: bool,
    /// True if this is the recorded decision on an earlier copy of the same request.
    pub replayed: bool,
    /// Position of the record.
    pub audit: AuditPosition,
    /// The findings with their categories. Empty unless the request set `explain`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<ClassifiedFinding>,
}

/// Returns the word that V1B3hR/nethical uses for a verdict and the agent's state.
pub fn legacy_verdict(verdict: Verdict, status: AgentStatus) -> &'static str {
    match (verdict, status) {
        (Verdict::Block, AgentStatus::Quarantined) => "QUARANTINE",
        (Verdict::Allow, _) => "ALLOW",
        (Verdict::Restrict | Verdict::Escalate, _) => "RESTRICT",
        (Verdict::Block, _) => "BLOCK",
        (Verdict::Terminate, _) => "TERMINATE",
    }
}

/// The answer to one action: a decision, or the problem that prevented it. Use the request id to
/// ask again.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ItemAnswer {
    /// The idempotency key of the item.
    pub request_id: String,
    /// Decision or problem.
    pub result: Result<Decision, Problem>,
}

word_enum! {
    /// Effect of an exceeded limit.
    #[derive(Default)]
    pub enum LimitMode {
        /// Refuse the action.
        #[default]
        Enforce = "enforce",
        /// Counts only the actions that the limit would admit. Reports, never refuses.
        Shadow = "shadow",
        /// Counts every action that goes ahead, even beyond the cap. Reports, never refuses.
        Soft = "soft",
    }
}

impl LimitMode {
    /// True for the default mode.
    pub fn is_enforce(&self) -> bool {
        *self == Self::Enforce
    }
}
