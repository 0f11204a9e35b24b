//! Holds in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{RemoteHome, TenantScope};
use crate::control::caller::{Caller, Permission};
use crate::control::{ControlAck, HoldScope, HoldSpec};
use crate::error::Problem;
use crate::ids::DecisionId;
use crate::is_default;
use crate::schema;
use crate::settings::quarantine::HoldEffect;
use crate::settings::quarantine::QuarantineSpec;

operations! {
    "administration";

    /// List the holds in force, including automatic ones and those on single agents.
    ListHolds: GET "/v1/holds" query: HoldQuery, -> HoldList, Read in (query.tenant);

    /// Place a hold. If nobody has ever acted in its scope, it is refused with 404
    /// `hold-target-not-found`, unless `allow_unmatched` is true.
    PlaceHold: POST "/v1/holds" body: Json HoldSpec, -> HoldView,
        Hold in (body.scope), pending if |view| view.ack.is_pending();

    /// Lift the hold on a scope. If there is none, the answer is 409 `not-held`.
    LiftHold: DELETE "/v1/holds" body: Json HoldSpec, -> HoldView,
        Hold in (body.scope), pending if HoldView::awaits_release;

    /// Quarantine an agent. If it has never acted, this is refused with 404 `hold-target-not-found`,
    /// unless `allow_unmatched` is true.
    QuarantineAgent: POST "/v1/agents/{tenant}/{agent}/quarantine" (tenant: String, agent: String)
        body: OptionalJson AgentHoldRequest, -> HoldView, Hold in (tenant), pending if |view| view.ack.is_pending();

    /// Release an agent. If it is not held, the answer is 409 `not-held`.
    ReleaseAgent: POST "/v1/agents/{tenant}/{agent}/release" (tenant: String, agent: String)
        body: OptionalJson AgentHoldRequest, -> HoldView, Hold in (tenant), pending if HoldView::awaits_release;

    /// List the rules for automatic quarantine, the cluster's first.
    ListQuarantineRules: GET "/v1/quarantine-rules" -> Vec<QuarantineSpec>, Read in any;

    /// Replace the rules for automatic quarantine of a tenant or the cluster. An empty list ends
    /// them.
    PutQuarantineRules: PUT "/v1/quarantine-rules" body: Json QuarantineSpec, -> ControlAck,
        Manage in (body.tenant), pending if ControlAck::is_pending;
}

impl TenantScope for HoldScope {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        caller.check_in(permission, self.tenant())
    }
}

/// A hold on the agent that the path names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AgentHoldRequest {
    /// Reason, for the audit trail.
    pub reason: String,
    /// Seconds after which the hold lapses; 0 for never.
    pub ttl_s: u64,
    /// Block or restrict. Default: `block`.
    pub effect: HoldEffect,
    /// Number of persons who must agree to the release.
    #[schema(maximum = 8)]
    pub approvers: u8,
    /// The persons who may release it. Default: anybody with the permission.
    #[schema(max_items = 16)]
    pub approver_names: Vec<String>,
    /// The person who agrees to the release.
    pub approver: String,
    /// The person who places the hold.
    pub by: String,
    /// True to hold an agent that has never acted.
    pub allow_unmatched: bool,
}

impl AgentHoldRequest {
    /// Returns the hold on this agent.
    pub fn on(self, tenant: String, agent: String) -> HoldSpec {
        let Self { reason, ttl_s, effect, approvers, approver_names, approver, by, allow_unmatched } = self;
        let scope = HoldScope::Agent { tenant, agent };
        HoldSpec {
            effect,
            reason,
            ttl_s,
            approvers,
            approver_names,
            approver,
            by,
            allow_unmatched,
            ..HoldSpec::new(scope)
        }
    }
}

/// A hold's state.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldView {
    /// The hold as requested.
    pub hold: HoldSpec,
    /// `acknowledged` or `pending`, with the partitions that have not confirmed it.
    pub ack: ControlAck,
    /// Number of approvers still needed for the release. Absent if none is needed or nothing is
    /// held.
    #[serde(default, skip_serializing_if = "is_default")]
    pub approvals_needed: u8,
    /// Record of the hold in the audit trail. Only for agent scope.
    pub decision_id: Option<DecisionId>,
    /// After placing: set if the node could not find out whether the hold matches anybody. It is in
    /// force all the same. After lifting: the reason why another hold of the scope stays.
    pub warning: Option<String>,
}

impl HoldView {
    /// True if a release is not in force yet, or needs further approvers.
    pub fn awaits_release(&self) -> bool {
        self.approvals_needed > 0 || self.ack.is_pending()
    }
}

/// Filter for holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HoldQuery {
    /// Holds that hold agents of this tenant, including holds on all tenants.
    pub tenant: Option<String>,
    /// Only holds on single agents of this home. Default: all holds that the node may read; the
    /// answer names the other homes.
    pub home: Option<String>,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
    /// At most this many, up to 200.
    #[schema(minimum = 1, maximum = 200, default = 50)]
    pub limit: Option<usize>,
}

/// Some holds in force.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldList {
    /// The holds in force. Holds on more than one agent come first.
    pub holds: Vec<ActiveHoldView>,
    /// Partitions that did not answer. Holds on their agents are missing.
    pub missing_partitions: Vec<u32>,
    /// Homes that this node may not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass it as `cursor` for the next page. Absent at the end.
    pub cursor: Option<String>,
}

/// One hold in force.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActiveHoldView {
    /// Scope of the hold. An agent without a readable name has its keyed id, as in audit leaves.
    #[serde(flatten)]
    pub scope: HoldScope,
    /// Block or restrict.
    pub effect: HoldEffect,
    /// True if a rule of automatic quarantine placed it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub automatic: bool,
    /// Reason as given. For an automatic hold: the rule.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Name of the person who placed it, as given.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Log time of the hold, nanoseconds since 1970. Absent if its record cannot be read now.
    pub since_ns: Option<u64>,
    /// Log time at which the hold lapses, nanoseconds since 1970. Absent for never.
    pub until_ns: Option<u64>,
    /// Number of approvers still needed for the release. Absent if anybody can release it alone.
    #[serde(default, skip_serializing_if = "is_default")]
    pub approvals_needed: u8,
    /// Control revision that placed it. Absent for a hold on one agent.
    pub revision: Option<u64>,
    /// Record that placed it. Only for a hold on one agent.
    pub decision_id: Option<DecisionId>,
    /// Reason for missing texts: `erased`, `expired`, or `unavailable` for now.
    #[schema(value_type = Option<schema::BodyState>)]
    pub body_state: Option<String>,
    /// Partitions whose leader has not confirmed the hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<u32>,
}
