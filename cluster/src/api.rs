//! Interface between the cluster and its doors, such as HTTP. A door holds an `Arc<dyn Governor>`
//! and uses nothing below it.
//!
//! Every call has a deadline, its own or the given one. Every call returns an answer or a coded
//! problem.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use nethical_audit::publish::Resource;
use nethical_protocol::action::Action;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{ControlAck, EraseSpec, HoldSpec, IssuerSpec, LimitSpec, Proof, TenantSpec};
use nethical_protocol::decision::peek::PeekAnswer;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_protocol::settings::privacy::{AggregateAnswer, AggregateQuery};
use nethical_protocol::settings::quarantine::QuarantineSpec;
use nethical_protocol::settings::retention::LegalHoldSpec;
use nethical_protocol::settings::sla::{SlaList, SlaQuery};
use nethical_protocol::status::{ClusterStatus, ReadyCheck};

/// Answer of a call.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, Problem>>;

/// The cluster as seen by a door.
pub trait Governor: Decide + Administer + Observe + Audit + Admit {}

impl<T: Decide + Administer + Observe + Audit + Admit> Governor for T {}

/// Decides actions. Used by every agent.
pub trait Decide: Send + Sync + 'static {
    /// Decides actions. Returns one answer for each, in order; some may fail while others succeed.
    /// The caller has already checked the actions with `check_bounds`.
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>>;
    /// Judges actions without deciding them. Writes, charges, opens and teaches nothing. Returns
    /// one answer for each, in order.
    fn peek(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<PeekAnswer>>;
    /// Reports the actual usage of an action with a reservation. A repeat returns the first record.
    fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Answer<'_, Settlement>;
    /// Counts a door's answer to a tenant. Never waits.
    fn answered(&self, answered: &Answered);
    /// Keeps a trace of a call that a door refused. Never waits.
    fn refused(&self, call: &RefusedCall);
    /// Named checks of this node. It is ready if all pass.
    fn ready(&self) -> Vec<ReadyCheck>;
}

/// Changes and shows the rules of the zone, the agents, and the people's decisions on them.
pub trait Administer: Send + Sync + 'static {
    /// Creates a tenant. A repeat with the same placement changes nothing.
    fn put_tenant(&self, spec: TenantSpec) -> Answer<'_, ControlAck>;
    /// All tenants of the zone.
    fn tenants(&self) -> Answer<'_, Vec<TenantSpec>>;
    /// Sets a limit. Replaces one with the same tenant and id.
    fn put_limit(&self, spec: LimitSpec) -> Answer<'_, ControlAck>;
    /// Removes a limit.
    fn remove_limit(&self, tenant: String, id: String) -> Answer<'_, ControlAck>;
    /// Limits of the zone, or of one tenant.
    fn limits(&self, tenant: Option<String>) -> Answer<'_, Vec<LimitSpec>>;
    /// Remaining room for one agent under a tenant's limits.
    fn limit_usage(&self, query: UsageQuery) -> Answer<'_, Vec<LimitUsage>>;
    /// Validates, stores and activates a Cedar bundle.
    fn put_policy(&self, text: String) -> Answer<'_, ControlAck>;
    /// The active bundle.
    fn policy(&self) -> Answer<'_, PolicyView>;
    /// Validates a Cedar bundle and stores it under its digest, without activating it.
    fn store_policy(&self, text: String) -> Answer<'_, StoredPolicy>;
    /// All stored bundles.
    fn policies(&self) -> Answer<'_, PolicyList>;
    /// A stored bundle, with the revision that stored it.
    fn kept_policy(&self, digest: [u8; 32]) -> Answer<'_, PolicyView>;
    /// Activates a stored bundle for all agents. This promotes or ends a canary.
    fn activate_policy(&self, digest: [u8; 32]) -> Answer<'_, ControlAck>;
    /// Starts a canary: a stored bundle decides for this percentage of agents, beside the active
    /// one.
    fn canary_policy(&self, digest: [u8; 32], percent: u8) -> Answer<'_, ControlAck>;
    /// Ends the canary. Without one, activates the previous bundle again.
    fn rollback_policy(&self) -> Answer<'_, ControlAck>;
    /// Evaluates a stored bundle in the shadow of the active one. `None` stops this.
    fn shadow_policy(&self, digest: Option<[u8; 32]>) -> Answer<'_, ControlAck>;
    /// One page of recorded decisions, evaluated again with a candidate bundle. Changes nothing.
    fn replay_policy(&self, query: ReplayQuery, text: String) -> Answer<'_, ReplayPage>;
    /// The rules behind a recorded decision, and the facts that they read.
    fn explain(&self, id: DecisionId) -> Answer<'_, Explanation>;
    /// Removes a stored bundle. Refused for the active one, the previous one, the canary and the
    /// shadow.
    fn remove_policy(&self, digest: [u8; 32]) -> Answer<'_, ControlAck>;
    /// Replaces the rules for automatic quarantine of a tenant or the zone.
    fn put_quarantine_rules(&self, spec: QuarantineSpec) -> Answer<'_, ControlAck>;
    /// All rules for automatic quarantine, the zone's first.
    fn quarantine_rules(&self) -> Answer<'_, Vec<QuarantineSpec>>;
    /// Places a hold-order.
    fn place_hold(&self, spec: HoldSpec) -> Answer<'_, HoldView>;
    /// Releases a hold-order, given by its scope.
    fn lift_hold(&self, spec: HoldSpec) -> Answer<'_, HoldView>;
    /// One page of active hold-orders, collected from every partition's leader.
    fn holds(&self, query: HoldQuery) -> Answer<'_, HoldList>;
    /// One page of approvals, collected from every partition's leader.
    fn approvals(&self, query: ApprovalQuery) -> Answer<'_, ApprovalList>;
    /// One approval.
    fn approval(&self, id: DecisionId) -> Answer<'_, ApprovalView>;
    /// Records a person's decision on an approval. A repeat returns the first record.
    fn decide_approval(&self, word: ApprovalWord) -> Answer<'_, ApprovalView>;
    /// One agent's state.
    fn agent(&self, tenant: String, agent: String) -> Answer<'_, AgentView>;
    /// One page of agents, collected from every partition's leader.
    fn agents(&self, query: AgentQuery) -> Answer<'_, AgentList>;
    /// Members of the cluster, and moves of groups between them.
    fn members(&self) -> Answer<'_, MemberList>;
    /// Lets a new node join.
    fn invite(&self, spec: InviteSpec) -> Answer<'_, Invitation>;
    /// Drains a member, ends this, or lets it leave for ever.
    fn order_member(&self, node: NodeId, spec: MemberSpec) -> Answer<'_, MemberList>;
    /// Groups with their replicas and moves, asked of all nodes.
    fn groups(&self, query: GroupQuery) -> Answer<'_, GroupList>;
    /// Moves a replica of a group to another node, or ends this.
    fn order_group(&self, group: GroupId, spec: GroupSpec) -> Answer<'_, GroupView>;
}

/// Knows callers and their credentials.
pub trait Admit: Send + Sync + 'static {
    /// The caller that a credential proves. Never waits.
    ///
    /// # Errors
    /// `unauthenticated` if the credential is unknown, revoked or over. `control-stale` if this
    /// node has not heard for so long of revoked credentials that it admits nobody.
    fn identify(&self, proof: &Proof) -> Result<Caller, Problem>;
    /// Like [`Admit::identify`], but waits a moment for the keys of a token's issuer.
    fn identify_soon<'a>(&'a self, proof: &'a Proof) -> Answer<'a, Caller>;
    /// True if a text is a token of a declared issuer, valid or not.
    fn judges(&self, text: &str) -> bool;
    /// Fails if a caller's credential has been revoked or has ended since it was identified.
    ///
    /// # Errors
    /// As [`Admit::identify`].
    fn check_caller(&self, caller: &Caller) -> Result<(), Problem>;
    /// The same cluster, with all changes recorded under this credential.
    fn signed(&self, credential: &str) -> Arc<dyn Governor>;
    /// Tenant of a record of the audit trail.
    ///
    /// # Errors
    /// `not-found` if there is no such record, or it has no tenant.
    fn tenant_of(&self, id: DecisionId) -> Answer<'_, String>;
    /// The action of a decision. `None` for other records, and if its body is gone.
    fn action_of(&self, id: DecisionId) -> Answer<'_, Option<Action>>;
    /// Credentials in force, of one tenant or all.
    fn keys(&self, tenant: Option<String>) -> Answer<'_, KeyList>;
    /// Creates a credential. The answer has its key, which nobody can see again.
    fn create_key(&self, spec: KeySpec) -> Answer<'_, NewKey>;
    /// Creates a key in place of another one, with the same rights.
    fn rotate_key(&self, id: String, spec: RotateKeySpec) -> Answer<'_, NewKey>;
    /// Revokes a credential with its descendants. After an acknowledged answer no node admits them.
    fn revoke_key(&self, id: String, spec: RevokeSpec) -> Answer<'_, Revocation>;
    /// Issuers of tokens, with the state of their keys on this node.
    fn issuers(&self) -> Answer<'_, IssuerList>;
    /// Issuers at which people can log in. Everybody may know them.
    fn login_offers(&self) -> LoginOffers;
    /// Declares an issuer of tokens, or replaces its declaration.
    fn put_issuer(&self, spec: IssuerSpec) -> Answer<'_, ControlAck>;
    /// Removes an issuer, and revokes what its tokens created. After an acknowledged answer no node
    /// admits any of them.
    fn remove_issuer(&self, name: String, spec: RevokeSpec) -> Answer<'_, Revocation>;
}

/// Shows how the cluster and its agents are doing.
pub trait Observe: Send + Sync + 'static {
    /// Current status of all nodes and groups.
    fn status(&self) -> Answer<'_, ClusterStatus>;
    /// Alarms about coordinated behaviour of agents, collected from every node.
    fn alarms(&self, query: AlarmQuery) -> Answer<'_, AlarmList>;
    /// Accuracy of risk scorers compared with the rules, counted by all nodes.
    fn scores(&self, query: ScoreQuery) -> Answer<'_, ScoreReport>;
    /// Drift of cohorts' risk scores from their baselines, collected from every node.
    fn drift(&self, query: DriftQuery) -> Answer<'_, DriftList>;
    /// Calls that the doors of all nodes refused, the newest first.
    fn refusals(&self, query: RefusalQuery) -> Answer<'_, RefusalList>;
    /// One page of the tenants' service levels.
    fn sla(&self, query: SlaQuery) -> Answer<'_, SlaList>;
    /// Counts of a tenant's decisions. The export is decided and charged as an action of a reserved
    /// subject.
    fn aggregate(&self, query: AggregateQuery) -> Answer<'_, AggregateAnswer>;
    /// State of all nodes' audit segments. With `begin`, starts to read and repair all of them.
    fn fsck(&self, begin: bool) -> Answer<'_, FsckList>;
    /// State of the storage tiers on all nodes.
    fn tiers(&self) -> Answer<'_, TierList>;
}

/// Reads, proves and erases records of the audit trail, and manages its keys.
pub trait Audit: Send + Sync + 'static {
    /// Audit entries of all groups, by default newest first.
    fn entries(&self, query: EntryQuery) -> Answer<'_, EntryPage>;
    /// Checkpoint of the group as a signed note.
    fn checkpoint(&self, group: GroupId) -> Answer<'_, String>;
    /// Published resource of a group's log (c2sp.org/tlog-tiles), fetched from any node that has
    /// it.
    fn published(&self, group: GroupId, resource: Resource) -> Answer<'_, Bytes>;
    /// Proof that a decision is included in a published checkpoint.
    fn receipt(&self, id: DecisionId) -> Answer<'_, ReceiptView>;
    /// Data for verifying one group: leaves and sealed bodies from an index on.
    fn raw_leaves(&self, group: GroupId, from: u64, count: u64) -> Answer<'_, RawLeaves>;
    /// Verifier keys of the zone's logs, as a C2SP vkey per group, with the cluster's name.
    /// Includes all earlier keys.
    fn verifier_keys(&self) -> Answer<'_, VerifierKeys>;
    /// Starts the rotation of the zone's signing key, or of a node's own key for vouching. It
    /// continues in the background.
    fn rotate_keys(&self, spec: RotateSpec) -> Answer<'_, VerifierKeys>;
    /// Erases the bodies about a subject. Nobody can read them after the answer, unless it says
    /// `pending`.
    fn erase(&self, spec: EraseSpec) -> Answer<'_, ErasureView>;
    /// Deletes a tenant with everything that was set for it, and erases all of its records. Nothing
    /// is decided for it after the answer, unless it says `pending`. A repeat returns the progress.
    fn end_tenant(&self, tenant: String, reason: String) -> Answer<'_, ErasureView>;
    /// Erasures, newest first, or a single one.
    fn erasures(&self, only: Option<u64>) -> Answer<'_, Vec<ErasureView>>;
    /// Sets a legal hold. Covered bodies neither expire nor are erased after the answer, unless it
    /// still lists awaited groups.
    fn set_legal_hold(&self, spec: LegalHoldSpec) -> Answer<'_, LegalHoldView>;
    /// Lifts a legal hold by its id. `by` names the person who asks.
    fn lift_legal_hold(&self, id: u64, by: String) -> Answer<'_, LegalHoldView>;
    /// Legal holds, newest first. Optionally only one hold, or only one tenant's.
    fn legal_holds(&self, only: Option<u64>, tenant: Option<String>) -> Answer<'_, Vec<LegalHoldView>>;
    /// Retention periods of a tenant's bodies.
    fn retention(&self, tenant: String) -> Answer<'_, RetentionView>;
    /// Files of the cold tier, collected from every group's leader.
    fn cold_files(&self, query: ColdQuery) -> Answer<'_, ColdList>;
    /// Key of the cold file that begins with this entry of a group.
    fn cold_key(&self, group: GroupId, first: u64) -> Answer<'_, ColdKeyView>;
}
