//! Reverting rules to a point in time, in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

operations! {
    "administration";

    /// Revert policies, limits, quarantine rules and tenants' settings to a time in the last 30 days.
    ///
    /// Each step is a new change, with the permission and the checks that it would need by itself.
    /// A step that cannot be taken is listed with its reason, and the others are still taken.
    /// Repeat the request with the answer's `cursor` until there is none.
    RevertRules: POST "/v1/rules/revert" body: Json RevertRequest, -> RevertPage, Manage in (body);
}

/// A request to revert rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevertRequest {
    /// The time: a date, RFC 3339, or nanoseconds since 1970.
    pub to: String,
    /// Only the rules of this tenant. Default: those of the cluster and of all tenants.
    pub tenant: Option<String>,
    /// True to list the steps, and change nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// True to activate bundles without replaying recent decisions first.
    #[serde(default)]
    pub force: bool,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
}

/// Some steps of a revert.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevertPage {
    /// Earliest time to which all rules in question can go back, in nanoseconds since 1970.
    pub earliest_ns: u64,
    /// A step for each rule that is not as it was.
    pub steps: Vec<RevertStep>,
    /// Cursor for the next page. Absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The way back of one rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevertStep {
    /// The tenant. Empty for the cluster.
    pub tenant: String,
    /// The rule, such as `policy`, `limit daily` or `time_zone`.
    pub rule: String,
    /// Its value before the revert.
    pub from: String,
    /// Its value at the requested time.
    pub to: String,
    /// Result of the step.
    pub state: RevertState,
    /// Why the step was not taken, or what it does not bring back.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

word_enum! {
    /// Result of a step of a revert.
    pub enum RevertState {
        /// A dry run: the step would be tried.
        Planned = "planned",
        /// The earlier value is in force everywhere.
        Reverted = "reverted",
        /// The change is made, and some partitions have not confirmed it yet.
        Pending = "pending",
        /// It is not known whether the change was made.
        Unknown = "unknown",
        /// The rule stays as it is.
        Refused = "refused",
    }
}
