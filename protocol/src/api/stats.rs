//! Counts of decisions, approvals and spending over time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{RemoteHome, check_name};
use crate::decision::{Decision, Verdict};
use crate::error::{Code, Problem};
use crate::ids::DecisionId;
use crate::limits::{EPSILON_MICROS_MAX, EPSILON_MICROS_MIN, NOISY_GROUPS_MAX, PER_AGENT_MAX};
use crate::request::time_in;
use crate::settings::privacy::{OTHER_GROUP, PER_AGENT_DEFAULT};

operations! {
    "audit";

    /// Count decisions, refusals, approvals and spending over any time.
    ///
    /// The numbers come from hourly sums, so the period is widened to whole hours. Each audit entry
    /// counts at its own log time.
    GetStats: GET "/v1/stats" query: StatsQuery, -> StatsView, Read in (query.tenant);

    /// Count a tenant's decisions with differential privacy.
    ///
    /// The query is that of `GET /v1/stats`, without `agent`, `home`, `step`, `sort` and `limit`.
    /// `by` is absent or one of `verdict`, `tool`, `model`, `rule` and `region`. The method is POST
    /// because each request is charged to the tenant's privacy budget.
    ExportNoisyStats: POST "/v1/stats" query: StatsQuery, body: Json NoiseRequest, -> NoisyStats,
        Read in (query.tenant), pending if NoisyStats::is_pending;
}

word_enum! {
    /// A property by which counts are grouped.
    pub enum StatsBy {
        /// The tenant.
        Tenant = "tenant",
        /// The agent, with its tenant.
        Agent = "agent",
        /// The name of the action.
        Tool = "tool",
        /// The model. Other actions than model calls are left out.
        Model = "model",
        /// The rule, limit or hold behind the verdict. A decision counts for each of its own.
        Rule = "rule",
        /// The verdict.
        Verdict = "verdict",
        /// The region that the action names, or else that of the node that decided.
        Region = "region",
        /// The ethical category of a finding. A decision counts once for each of its categories.
        Category = "category",
        /// The OWASP id of a finding. A decision counts once for each of its ids.
        Owasp = "owasp",
    }
}

word_enum! {
    /// The number by which rows are ordered, the largest first.
    #[derive(Default)]
    pub enum StatsSort {
        /// Decisions.
        #[default]
        Decisions = "decisions",
        /// Refusals.
        Blocked = "blocked",
        /// Approvals that were asked for.
        Approvals = "approvals",
        /// Money.
        Spend = "spend",
    }
}

word_enum! {
    /// The length of a step in time, in UTC.
    pub enum StatsStep {
        /// An hour.
        Hour = "hour",
        /// A day.
        Day = "day",
    }
}

/// A question about counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StatsQuery {
    /// One tenant.
    pub tenant: Option<String>,
    /// Only this home. Default: all that the node may read; the answer names the others.
    pub home: Option<String>,
    /// One agent of that tenant.
    pub agent: Option<String>,
    /// One action name of that tenant: a tool or a model.
    pub tool: Option<String>,
    /// One verdict.
    pub verdict: Option<Verdict>,
    /// Start of the period: a date, RFC 3339, or nanoseconds since 1970. Default: the beginning.
    #[serde(rename = "from", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = Option<String>)]
    pub from_ns: Option<u64>,
    /// Its end, excluded. Default: now.
    #[serde(rename = "to", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = Option<String>)]
    pub to_ns: Option<u64>,
    /// Properties by which to group, with commas between them: `tenant`, `agent`, `tool`, `model`,
    /// `rule`, `verdict`, `region`, `category`, `owasp`.
    pub by: Option<String>,
    /// Also groups by time. Rows are then in order of time, and steps without entries are left out.
    pub step: Option<StatsStep>,
    /// The order of rows. Default: `decisions`.
    pub sort: Option<StatsSort>,
    /// Most rows, 1 to 1,000. Default: 50, or 1,000 with a step.
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<usize>,
}

/// Counts over a period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatsView {
    /// Start of the period in RFC 3339: a whole hour.
    pub from: String,
    /// Its end, excluded.
    pub to: String,
    /// All that matches, also what the rows leave out.
    pub total: StatsCounts,
    /// The groups.
    pub rows: Vec<StatsRow>,
    /// True if there are more groups than rows. A partition reports its 3,000 largest groups, so beyond
    /// that a row that spans partitions may be too low. The total is exact.
    pub more: bool,
    /// Partitions whose entries are missing, because they did not answer or are still summing up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_partitions: Vec<u32>,
    /// Homes that this node may not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Tenants that are left out, because their counts leave the cluster only with noise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<String>,
}

/// The counts of a group. A name is `(erased)` or `(expired)` if no record has it any more.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct StatsRow {
    /// Start of its step, in RFC 3339.
    pub time: Option<String>,
    /// Its tenant.
    pub tenant: Option<String>,
    /// Its agent.
    pub agent: Option<String>,
    /// Its action name.
    pub tool: Option<String>,
    /// Its model.
    pub model: Option<String>,
    /// Its rule's id, or `limit ID`, `(hold)`, `(other)` or `(none)`.
    pub rule: Option<String>,
    /// Its verdict.
    pub verdict: Option<Verdict>,
    /// Its region.
    pub region: Option<String>,
    /// Its ethical category, or `(none)` for decisions without findings.
    pub category: Option<String>,
    /// Its OWASP id, or `(none)` for decisions without findings or with a finding that has no id.
    pub owasp: Option<String>,
    /// The numbers.
    #[serde(flatten)]
    pub counts: StatsCounts,
}

/// Numbers of decisions and approvals, and amounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct StatsCounts {
    /// All decisions, with denials that were repeated from memory.
    pub decisions: u64,
    /// Those with the verdict `allow` or `restrict`.
    pub allowed: u64,
    /// Those with the verdict `escalate`.
    pub escalated: u64,
    /// Those with the verdict `block` or `terminate`.
    pub blocked: u64,
    /// Approvals that were asked for.
    pub approvals: u64,
    /// Approvals that were granted.
    pub approved: u64,
    /// Approvals that were denied.
    pub approvals_denied: u64,
    /// Approvals that expired.
    pub approvals_expired: u64,
    /// Amounts charged, by unit, such as `usd_micros` and `tokens`.
    pub spend: BTreeMap<String, i64>,
}

/// The differential privacy parameters of a request for counts.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NoiseRequest {
    /// Privacy cost, in millionths of ε. A higher cost gives less noise.
    #[schema(minimum = 1000, maximum = 10000000)]
    pub epsilon_micros: u64,
    /// Maximum contribution of one agent to all counts together. A higher bound gives more noise.
    #[serde(default = "per_agent_default")]
    #[schema(minimum = 1, maximum = 1000, default = 10)]
    pub per_agent_max: u32,
    /// The tools, models, rules or regions to count separately. All others are counted as `(other)`.
    #[serde(default)]
    #[schema(max_items = 64)]
    pub groups: Vec<String>,
    /// An idempotency key: a UUIDv7 or ULID. A repeated request returns the same counts and is not
    /// charged again. Requires a period that has ended.
    pub request_id: Option<String>,
    /// The approval to use, if a policy escalated the export.
    pub approval: Option<DecisionId>,
}

fn per_agent_default() -> u32 {
    PER_AGENT_DEFAULT
}

impl NoiseRequest {
    /// Validates the parameters.
    ///
    /// # Errors
    /// `malformed-request` or `too-large`, with the name of the field.
    pub fn check(&self) -> Result<(), Problem> {
        let malformed = |detail: String| Err(Problem::new(Code::MalformedRequest, detail));
        if !(EPSILON_MICROS_MIN..=EPSILON_MICROS_MAX).contains(&self.epsilon_micros) {
            return malformed(format!("epsilon_micros must be {EPSILON_MICROS_MIN} to {EPSILON_MICROS_MAX}"));
        }
        if !(1..=PER_AGENT_MAX).contains(&self.per_agent_max) {
            return malformed(format!("per_agent_max must be 1 to {PER_AGENT_MAX}"));
        }
        if self.request_id.as_deref().is_some_and(|id| time_in(id).is_none()) {
            return malformed("request_id must be a UUIDv7 or a ULID".to_owned());
        }
        if self.groups.len() > NOISY_GROUPS_MAX {
            let detail = format!("groups has {} names; the maximum is {NOISY_GROUPS_MAX}", self.groups.len());
            return Err(Problem::new(Code::TooLarge, detail));
        }
        if self.groups.iter().any(|name| name == OTHER_GROUP) {
            return malformed(format!("groups: the name {OTHER_GROUP} is reserved"));
        }
        self.groups.iter().try_for_each(|name| check_name("a name in groups", name))
    }
}

/// Decision counts with differential privacy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NoisyStats {
    /// Start of the period in RFC 3339: a whole hour.
    pub from: String,
    /// End of the period, exclusive.
    pub to: String,
    /// The counts, in an order that depends only on the request. Empty while approval is pending.
    pub rows: Vec<NoisyRow>,
    /// The parameters of the noise.
    pub noise: NoiseView,
    /// The decision on the export, with the remaining budget or the pending approval.
    pub decision: Decision,
}

impl NoisyStats {
    /// True if a policy escalated the export, so that nothing has been exported or charged yet.
    pub fn is_pending(&self) -> bool {
        !self.decision.allowed
    }
}

/// One count with noise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NoisyRow {
    /// A verdict, a name from the request, `(other)` or `total`.
    pub group: String,
    /// Number of decisions. Noise can make it negative.
    pub decisions: i64,
}

/// Parameters of the noise in the counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NoiseView {
    /// Privacy cost of the export, in millionths of ε.
    pub epsilon_micros: u64,
    /// Maximum contribution of one agent to all counts together (the sensitivity).
    pub per_agent_max: u32,
    /// Scale of the discrete Laplace noise in each count, in thousandths: `per_agent_max`/ε.
    pub scale_thousandths: u64,
    /// Half the width of the 95 % confidence interval of each count.
    pub half_width_95: u64,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn noise_parameters_out_of_bounds_are_rejected() {
        let check = |field: &str, value: Value| {
            let mut body = json!({ "epsilon_micros": 500_000 });
            body[field] = value;
            let request: NoiseRequest = serde_json::from_value(body).expect("a request");
            request.check().map_err(|problem| problem.code)
        };
        assert_eq!(check("groups", json!(["shell"])), Ok(()));
        assert_eq!(check("groups", json!(vec!["shell"; NOISY_GROUPS_MAX + 1])), Err(Code::TooLarge));
        for (field, value) in [
            ("epsilon_micros", json!(EPSILON_MICROS_MIN - 1)),
            ("epsilon_micros", json!(EPSILON_MICROS_MAX + 1)),
            ("per_agent_max", json!(0)),
            ("per_agent_max", json!(PER_AGENT_MAX + 1)),
            ("groups", json!([""])),
            ("groups", json!([OTHER_GROUP])),
            ("request_id", json!("order-17")),
        ] {
            assert_eq!(check(field, value), Err(Code::MalformedRequest), "{field}");
        }
    }
}
