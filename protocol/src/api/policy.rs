//! Policy bundles, canaries and replays in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::TenantScope;
use crate::action::ActionKind;
use crate::control::ControlAck;
use crate::control::caller::{Caller, Permission};
use crate::decision::{Decision, Verdict};
use crate::error::Problem;
use crate::ids::DecisionId;
use crate::is_default;
use crate::json::Json;
use crate::schema;

operations! {
    "administration";

    /// Show the policy bundle in force.
    GetPolicy: GET "/v1/policy" query: PolicyQuery, -> PolicyView, Read in (query);

    /// Validate a Cedar bundle and activate it.
    ///
    /// Refused with `policy-too-restrictive` if it would block most of what was allowed lately.
    PutPolicy: PUT "/v1/policy" query: PutPolicyQuery, body: Text String, -> Activation,
        Manage in (query), pending if |done| done.ack.is_pending();

    /// End the canary. If there is none, activate the previous bundle again.
    RollbackPolicy: POST "/v1/policy/rollback" query: PolicyQuery, -> ControlAck,
        Manage in (query), pending if ControlAck::is_pending;

    /// Evaluate a stored bundle beside the one in force, or end this. It never changes an answer.
    ShadowPolicy: PUT "/v1/policy/shadow" body: Json ShadowRequest, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Validate a draft of a bundle, and try an action on it. Stores and records nothing.
    ///
    /// A draft with problems is a 200 too.
    CheckPolicy: POST "/v1/policy/check" query: PolicyQuery, body: Json PolicyDraft, -> PolicyCheck, Read in (query);

    /// Judge recorded decisions again by a candidate bundle, a page at a time. Changes nothing.
    ReplayPolicy: POST "/v1/policy/replay" query: ReplayQuery, body: Text String, -> ReplayPage, Read in (query);

    /// Explain a recorded decision: the rules behind policy's verdict, and the facts that they
    /// read.
    ExplainDecision: GET "/v1/policy/explain/{decision_id}" (decision_id: DecisionId) -> Explanation,
        Read in [decision_id];

    /// List the bundles that the cluster or a tenant stores.
    ListPolicies: GET "/v1/policies" query: PolicyQuery, -> PolicyList, Read in (query);

    /// Validate a Cedar bundle and store it, without activating it.
    StorePolicy: POST "/v1/policies" query: PolicyQuery, body: Text String, -> StoredPolicy,
        Manage in (query), pending if |stored| stored.ack.is_pending();

    /// Show a stored bundle.
    GetStoredPolicy: GET "/v1/policies/{digest}" (digest: String) query: PolicyQuery, -> PolicyView,
        Read in (query);

    /// Remove a stored bundle. Refused for the one in force, the one before it, the canary and the
    /// shadow.
    RemovePolicy: DELETE "/v1/policies/{digest}" (digest: String) query: PolicyQuery, -> ControlAck,
        Manage in (query), pending if ControlAck::is_pending;

    /// Activate a stored bundle, for all agents or as a canary for a share of them.
    ///
    /// Refused with `policy-too-restrictive` if it would block most of what was allowed lately.
    ActivatePolicy: POST "/v1/policies/{digest}/activate" (digest: String) query: ActivateQuery, -> Activation,
        Manage in (query), pending if |done| done.ack.is_pending();
}

/// Says whose bundles an operation concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyQuery {
    /// The tenant whose own bundles are meant. Default: the cluster's.
    pub tenant: Option<String>,
}

/// An absent tenant stands for the cluster, and never for the caller's own tenant: the same request
/// must not change different rules with different credentials.
macro_rules! scoped_by_tenant {
    ($($query:ty),+) => {$(
        impl TenantScope for $query {
            fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
                let changes_cluster = self.tenant.is_none() && permission == Permission::Manage;
                caller.check_in(if changes_cluster { Permission::Operate } else { permission }, self.tenant.as_deref())
            }
        }
    )+};
}

scoped_by_tenant!(PolicyQuery, PutPolicyQuery, ActivateQuery, ReplayQuery, super::RevertRequest);

/// A bundle that is being written.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyDraft {
    /// The Cedar policies.
    pub text: String,
    /// An action to try.
    pub action: Option<TrialAction>,
}

/// An action of a new agent at this moment, without a session, limits or holds.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TrialAction {
    /// The agent's tenant, for a draft of the cluster's bundle. That tenant's own bundle takes no part.
    pub tenant: Option<String>,
    /// The agent.
    pub agent: String,
    /// The kind of action.
    #[schema(value_type = String)]
    pub kind: ActionKind,
    /// The tool or the model.
    pub name: String,
    /// Its arguments.
    #[schema(value_type = Option<Object>)]
    pub args: Option<Json>,
}

/// What is known about a draft.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyCheck {
    /// Reasons why it cannot be stored, in the order of its text.
    pub problems: Vec<PolicyProblem>,
    /// What is valid, and probably not meant.
    pub warnings: Vec<String>,
    /// Number of its rules. Absent if it has problems.
    pub rules: Option<usize>,
    /// Policy's verdict on the action. A tenant's draft is tried beside the cluster's bundle.
    pub verdict: Option<Verdict>,
    /// The rules behind that verdict, each as its id and its reason.
    pub reasons: Vec<String>,
}

/// A problem at one place of a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyProblem {
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// What is wrong.
    pub message: String,
    /// Advice; empty if there is none.
    pub help: String,
}

/// The bundle to evaluate in the shadow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShadowRequest {
    /// Its digest; null for none. It is required, so that a typing error cannot end a shadow.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required, pattern = "^[0-9a-f]{64}$")]
    pub digest: Option<String>,
}

/// The agents for which to activate a bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActivateQuery {
    /// Start a canary: the bundle decides for this percentage of agents. Default: for all.
    #[schema(minimum = 1, maximum = 100)]
    pub canary_percent: Option<u8>,
    /// The tenant whose own bundle it is. Default: the cluster's. A tenant has no canary.
    pub tenant: Option<String>,
    /// True to activate the bundle without replaying recent decisions first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force: bool,
}

/// Says whose bundle is put in force, and how.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PutPolicyQuery {
    /// The tenant whose own bundle it becomes. Default: the cluster's.
    pub tenant: Option<String>,
    /// True to activate the bundle without replaying recent decisions first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force: bool,
}

/// Answer to activating a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Activation {
    /// Progress of the change.
    #[serde(flatten)]
    pub ack: ControlAck,
    /// What the replay before the activation found.
    #[serde(default)]
    pub replay: ReplaySummary,
}

/// Result of replaying recent allowed decisions before an activation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplaySummary {
    /// Allowed decisions that were judged again. 0 if the bundle was not checked.
    pub allowed: u64,
    /// Those of them that the bundle would block.
    pub blocked: u64,
    /// The same in words, with the rule that blocks most, and with what could not be replayed.
    pub message: String,
}

/// The policy in force.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyView {
    /// The control revision that activated it.
    pub revision: u64,
    /// SHA-256 of the text, lower-case hex.
    pub digest: String,
    /// Policies in the bundle.
    pub policies: usize,
    /// The bundle.
    pub text: String,
    /// The canary that decides for some agents. Absent if there is none, and for stored bundles.
    pub canary: Option<CanaryView>,
}

/// A canary and the counts of its decisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CanaryView {
    /// The candidate.
    pub digest: String,
    /// Percentage of agents that it decides for.
    pub percent: u8,
    /// Control revision that set this percentage.
    pub since: u64,
    /// Decisions of the active bundle while the canary runs. Each node that answers counts since
    /// its own start, so this is a lower bound.
    pub by_active: VerdictCounts,
    /// Decisions of the canary, counted the same way.
    pub by_canary: VerdictCounts,
}

/// Decisions by the policy's verdict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerdictCounts {
    /// All decisions.
    pub decisions: u64,
    /// Number of `allow` verdicts.
    pub allow: u64,
    /// Number of `restrict` verdicts.
    pub restrict: u64,
    /// Number of `escalate` verdicts.
    pub escalate: u64,
    /// Number of `block` verdicts.
    pub block: u64,
    /// Number of `terminate` verdicts.
    pub terminate: u64,
}

impl VerdictCounts {
    /// Builds the counts from an array in order of severity.
    pub fn of(counts: [u64; 5]) -> Self {
        let [allow, restrict, escalate, block, terminate] = counts;
        Self { decisions: counts.iter().sum(), allow, restrict, escalate, block, terminate }
    }
}

/// Answer to storing a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredPolicy {
    /// SHA-256 of the text, lower-case hex.
    pub digest: String,
    /// `acknowledged` or `pending`. Storing a bundle puts nothing into force.
    pub ack: ControlAck,
}

/// All bundles of the cluster, or of a tenant.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyList {
    /// Order: active, canary, shadow, previous, then stored bundles. Newest first within each
    /// group.
    pub bundles: Vec<BundleSummary>,
    /// Agreement of the shadow with the active bundle. Absent if there is no shadow.
    pub agreement: Option<Agreement>,
}

/// Comparison of a shadow bundle with the active bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Agreement {
    /// The candidate.
    pub digest: String,
    /// Decisions compared. Each node that answers counts since its own start, so this is a lower
    /// bound.
    pub decisions: u64,
    /// Decisions with the same policy verdict from both.
    pub agreed: u64,
    /// Decisions by pair of verdicts, in order of severity.
    pub pairs: Vec<VerdictPair>,
}

/// Number of decisions with this pair of policy verdicts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerdictPair {
    /// Verdict of the active bundle.
    pub enforced: Verdict,
    /// Verdict of the shadow bundle.
    pub shadow: Verdict,
    /// Number of decisions.
    pub count: u64,
}

/// A kept bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BundleSummary {
    /// SHA-256 of the text, lower-case hex.
    pub digest: String,
    /// Rules in the bundle.
    pub rules: usize,
    /// Bytes of the text.
    pub bytes: usize,
    /// `active`, `canary`, `shadow`, `previous` or `stored`.
    #[schema(value_type = schema::BundleState)]
    pub state: String,
    /// Control revision that made it active, canary (with its percentage) or shadow. For other
    /// bundles: the revision that stored it.
    pub since: u64,
}

/// Selects recorded decisions for a replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ReplayQuery {
    /// First log time, included: a date, RFC 3339, or nanoseconds since 1970.
    #[serde(rename = "from", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = String, default = json!(null))]
    pub from_ns: u64,
    /// Last log time, included: a date, RFC 3339, or nanoseconds since 1970.
    #[serde(rename = "to", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = String, default = json!(null))]
    pub to_ns: u64,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
    /// Replay only this tenant's decisions, with the candidate as its own bundle. Default: all
    /// decisions, with the candidate as the cluster's bundle.
    pub tenant: Option<String>,
}

impl Default for ReplayQuery {
    fn default() -> Self {
        Self { from_ns: 0, to_ns: u64::MAX, cursor: None, tenant: None }
    }
}

/// One page of a replay.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplayPage {
    /// Leaves read.
    pub leaves: u64,
    /// Decisions among these leaves.
    pub decisions: u64,
    /// Decisions with an unchanged policy verdict.
    pub unchanged: u64,
    /// Decisions with a changed policy verdict.
    pub changed: Vec<VerdictChange>,
    /// Decisions that could not be judged again.
    pub skipped: Vec<SkippedDecision>,
    /// Cursor for the next page: the partition and leaf at which it begins. Absent at the end. A
    /// page ends before a partition that the node may not read, and the next one is redirected.
    pub cursor: Option<String>,
}

/// A decision to which the candidate gives another policy verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerdictChange {
    /// Id of the decision.
    pub decision_id: DecisionId,
    /// Log time, nanoseconds since 1970.
    pub at_ns: u64,
    /// Its tenant.
    pub tenant: String,
    /// Its agent.
    pub agent: String,
    /// The action's name.
    pub action: String,
    /// Control revision of the policy in force at the time.
    pub policy: u64,
    /// True if that revision's canary decided.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canary: bool,
    /// Recorded policy verdict.
    pub recorded: Verdict,
    /// The candidate's policy verdict.
    pub candidate: Verdict,
    /// The candidate's rules that determine its verdict.
    pub rules: Vec<String>,
    /// Recorded final verdict, including holds, limits and risk.
    pub decided: Verdict,
}

/// Reasons for a recorded decision: the rules behind policy's verdict, and what they read.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The decision, with the reasons of holds, limits and risk.
    pub decision: Decision,
    /// The action as stored: its tenant, agent, kind, name and arguments. Absent without `rules`.
    #[schema(value_type = Option<Object>)]
    pub action: Option<Json>,
    /// The rules that determined policy's verdict.
    pub rules: Vec<ExplainedRule>,
    /// Reason why the rules or their facts are missing. Absent if they are complete.
    pub incomplete_reason: Option<String>,
}

/// A rule with what it read in the action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedRule {
    /// Its `@id`, after `tenant:` if it is of the tenant's bundle.
    pub rule: String,
    /// Its verdict.
    pub verdict: Verdict,
    /// Its `@reason`; empty if absent.
    pub reason: String,
    /// Its text.
    pub text: String,
    /// Values of the facts that its conditions read, as stored after redaction.
    pub facts: Vec<ExplainedFact>,
}

/// A fact with its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedFact {
    /// Name as in the policy, such as `context.args.amount`.
    pub name: String,
    /// The value in Cedar's notation. Null if the action has none, or none of the type that the
    /// policy reads.
    pub value: Option<String>,
}

/// A decision that could not be replayed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SkippedDecision {
    /// Id of the decision.
    pub decision_id: DecisionId,
    /// The part that its body lacks.
    pub reason: String,
}
