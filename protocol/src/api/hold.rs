//! Administration API for holds, which implement the kill switch. A hold blocks or restricts all
//! actions in its scope, such as an agent, a tool or a tenant.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{BodyState, RemoteHome, TenantScope};
use crate::control::caller::{Caller, Permission};
use crate::control::{ControlAck, HoldScope, HoldSpec};
use crate::error::Problem;
use crate::ids::DecisionId;
use crate::is_default;
use crate::settings::quarantine::HoldEffect;
use crate::settings::quarantine::QuarantineSpec;

operations! {
    "administration";

    /// List the active holds (kill switches), including automatic holds and holds on individual
    /// agents.
    ListHolds: GET "/v1/holds" query: HoldQuery, -> HoldList, Read in (query.tenant), served in Outage;

    /// Place a hold (kill switch), which blocks or restricts all actions in a scope.
    ///
    /// If no agent in the scope has ever submitted an action, the request fails with 404
    /// `hold-target-not-found`, unless `allow_unmatched` is true.
    PlaceHold: POST "/v1/holds" body: Json HoldSpec, -> HoldView,
        Hold in (body.scope), pending if |view| view.ack.is_pending(), served in Outage;

    /// Lift the hold (kill switch) on a scope, such as an agent, a tool or a tenant.
    ///
    /// Returns 409 `not-held` if the scope has no hold.
    LiftHold: DELETE "/v1/holds" body: Json HoldSpec, -> HoldView,
        Hold in (body.scope), pending if HoldView::awaits_release, served in Outage;

    /// Quarantine an agent.
    ///
    /// If the agent has never submitted an action, the request fails with 404
    /// `hold-target-not-found`, unless `allow_unmatched` is true.
    QuarantineAgent: POST "/v1/agents/{tenant}/{agent}/quarantine" (tenant: String, agent: String)
        body: OptionalJson AgentHoldRequest, -> HoldView, Hold in (tenant), pending if |view| view.ack.is_pending(),
        served in Outage;

    /// Release an agent from quarantine.
    ///
    /// Returns 409 `not-held` if there is no hold on the agent.
    ReleaseAgent: POST "/v1/agents/{tenant}/{agent}/release" (tenant: String, agent: String)
        body: OptionalJson AgentHoldRequest, -> HoldView, Hold in (tenant), pending if HoldView::awaits_release,
        served in Outage;

    /// List the automatic quarantine rules, starting with the cluster-wide rules.
    ListQuarantineRules: GET "/v1/quarantine-rules" -> Vec<QuarantineSpec>, Read in any;

    /// Replace the automatic quarantine rules of a tenant or of the cluster.
    ///
    /// An empty list removes the rules.
    PutQuarantineRules: PUT "/v1/quarantine-rules" body: Json QuarantineSpec, -> ControlAck,
        Manage in (body.tenant), pending if ControlAck::is_pending;
}

impl TenantScope for HoldScope {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        caller.check_in(permission, self.tenant())
    }
}

/// A request to quarantine or release the agent named in the path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AgentHoldRequest {
    /// The reason, which is recorded in the audit trail.
    pub reason: String,
    /// Seconds until the hold expires. 0 means that it never expires.
    pub ttl_s: u64,
    /// Whether the hold blocks or restricts actions. Default: `block`.
    pub effect: HoldEffect,
    /// Number of people who must approve before the agent is released from quarantine.
    #[schema(maximum = 8)]
    pub approvers: u8,
    /// The people who may release the agent. By default, any caller with the required permission
    /// may release it.
    #[schema(max_items = 16)]
    pub approver_names: Vec<String>,
    /// The person who approves the release.
    pub approver: String,
    /// The person who places the hold.
    pub by: String,
    /// If true, place the hold even if the agent has never submitted an action.
    pub allow_unmatched: bool,
}

impl AgentHoldRequest {
    /// Converts the request into a hold on the given agent.
    pub fn into_hold_spec(self, tenant: String, agent: String) -> HoldSpec {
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

/// The result of placing or lifting a hold.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldView {
    /// The hold as requested.
    pub hold: HoldSpec,
    /// Whether the change is `acknowledged` or `pending`, and which partitions have not confirmed
    /// it.
    pub ack: ControlAck,
    /// Number of approvals still needed to lift the hold. Absent if no approval is needed or there
    /// is no hold.
    #[serde(default, skip_serializing_if = "is_default")]
    pub approvals_needed: u8,
    /// Id of the hold's audit record. Present only for a hold on a single agent.
    pub decision_id: Option<DecisionId>,
    /// A warning about the result. When you place a hold, a warning means that the node found no
    /// earlier action in the hold's scope. The hold is active regardless. When you lift a
    /// hold, a warning explains why another hold on the same scope remains active.
    pub warning: Option<String>,
    /// Whether the backup contains the new hold. If false, the hold is enforced, but a restore could
    /// undo it. Absent if no backup is configured, and when you lift a hold.
    pub backed_up: Option<bool>,
}

impl HoldView {
    /// Returns `true` if lifting the hold has not taken effect yet or needs more approvals.
    pub fn awaits_release(&self) -> bool {
        self.approvals_needed > 0 || self.ack.is_pending()
    }
}

/// Query parameters for listing holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HoldQuery {
    /// Return only holds that affect agents of this tenant, including holds on all tenants.
    pub tenant: Option<String>,
    /// Omit holds on individual agents outside this home. A home is a named set of partitions. By
    /// default, the response covers all homes that data residency allows this node to read, and
    /// lists the other homes in `remote_homes`.
    pub home: Option<String>,
    /// The cursor returned with the previous page.
    pub cursor: Option<String>,
    /// Maximum number of holds to return, up to 200.
    #[schema(minimum = 1, maximum = 200, default = 50)]
    pub limit: Option<usize>,
}

/// One page of active holds.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldList {
    /// The active holds. Holds on more than one agent come first.
    pub holds: Vec<ActiveHoldView>,
    /// Partitions that did not respond. Holds on their agents are missing from the list.
    pub missing_partitions: Vec<u32>,
    /// Homes (sets of partitions) that are omitted because data residency does not allow this node
    /// to read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass this value as `cursor` to get the next page. Absent on the last page.
    pub cursor: Option<String>,
}

/// An active hold.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActiveHoldView {
    /// The scope of the hold. An agent whose name cannot be read is identified by its keyed id, the
    /// pseudonym used in the audit trail.
    #[serde(flatten)]
    pub scope: HoldScope,
    /// Whether the hold blocks or restricts actions.
    pub effect: HoldEffect,
    /// True if an automatic quarantine rule placed the hold.
    #[serde(default, skip_serializing_if = "is_default")]
    pub automatic: bool,
    /// The reason given for the hold. For an automatic hold, this is the rule that placed it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Name of the person who placed the hold, as given in the request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Time at which the hold was placed, in nanoseconds since 1970, according to the Raft leader's
    /// clock (log time). Absent if the hold's audit record cannot currently be read.
    pub since_ns: Option<u64>,
    /// Time at which the hold expires, in nanoseconds since 1970, according to the Raft leader's
    /// clock (log time). Absent if it never expires.
    pub until_ns: Option<u64>,
    /// Number of approvals still needed to lift the hold. Absent if the hold can be lifted without
    /// approvals.
    #[serde(default, skip_serializing_if = "is_default")]
    pub approvals_needed: u8,
    /// The revision (sequence number) of the configuration change that placed the hold. Absent for
    /// a hold on a single agent.
    pub revision: Option<u64>,
    /// Id of the audit record that placed the hold. Present only for a hold on a single agent and for
    /// an automatic hold, unless a restore to an earlier point has discarded the record.
    pub decision_id: Option<DecisionId>,
    /// The reason why text fields such as `reason` are missing: `erased`, `expired`, `corrupt`, or
    /// temporarily `unavailable`.
    pub body_state: Option<BodyState>,
    /// Partitions that have not confirmed the hold and may still be making decisions. The hold is
    /// acknowledged if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<u32>,
}
