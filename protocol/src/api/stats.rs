//! Counts of decisions, approvals and spending over time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::RemoteHome;
use crate::decision::Verdict;

operations! {
    "audit";

    /// Count decisions, refusals, approvals and spending over any time.
    ///
    /// The numbers come from hourly sums, so the period is widened to whole hours. Each audit entry
    /// counts at its own log time.
    GetStats: GET "/v1/stats" query: StatsQuery, -> StatsView, Read in (query.tenant);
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
        Refusals = "refusals",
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
    /// `rule`, `verdict`, `region`.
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
    pub incomplete: Vec<u32>,
    /// Homes that this node may not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elsewhere: Vec<RemoteHome>,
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
    pub refused: u64,
    /// Approvals that were asked for.
    pub approvals: u64,
    /// Approvals that were granted.
    pub approved: u64,
    /// Approvals that were denied.
    pub denied: u64,
    /// Approvals that expired.
    pub expired: u64,
    /// Amounts charged, by unit, such as `usd_micros` and `tokens`.
    pub spend: BTreeMap<String, i64>,
}
