//! Commands, the inputs of a partition's state machine (the ledger).
//!
//! One Raft entry batches many commands. Each command consists of a header, which the state machine
//! reads, and an opaque body.
//!
//! These types are stored in the Raft log, so they are versioned. A type must never be edited once
//! it has shipped in a release.

use nethical_protocol::action::ActionKind;
use nethical_protocol::action::price::{CostSource, Listing, Price};
use nethical_protocol::control::RevisionedUpdate;
use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::decision::Verdict;
use nethical_protocol::detector::DetectorFailure;
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::REQUEST_SKEW_MAX_MS;
use nethical_protocol::settings::quarantine::HoldEffect;
use nethical_protocol::sha256::Sha256;
use nethical_protocol::version::ClusterVersion;

use crate::delivery::{CursorV1, NoticeV1};
use crate::file_state::FileState;
use crate::subject::{BodyEncryptionV1, KeyUseV1, PunctureV1, RewrapV1, RotationV1};

impl HeaderV1 {
    /// Returns the tenant whose agents caused the command, or `None` if an administrator or the
    /// Raft group itself issued the command.
    pub fn tenant(&self) -> Option<KeyedId> {
        match self {
            Self::Decide(decide) => Some(decide.actor.tenant),
            Self::SettleReservation(settle) => Some(settle.tenant),
            Self::Charge(charge) => (!charge.is_adjustment).then_some(charge.actor.tenant),
            Self::RecordRepeats(repeats) => Some(repeats.actor.tenant),
            Self::GrantLease(LeaseDemandV1 { lease, .. })
            | Self::AcceptLease(LeaseGrantV1 { lease, .. })
            | Self::ReturnLease(lease) => Some(lease.tenant),
            Self::ApplyControl(_)
            | Self::PlaceHold(_)
            | Self::LiftHold(_)
            | Self::DecideApproval(_)
            | Self::ChangeTargets(_)
            | Self::CloseLeases(_)
            | Self::Tick
            | Self::Puncture(_)
            | Self::RotateKek(_)
            | Self::Rewrap(_)
            | Self::CompleteErasures(_)
            | Self::MoveCursor(..)
            | Self::RecordNotice(_)
            | Self::RecordReveal(_)
            | Self::Transfer(_) => None,
        }
    }
}

/// One Raft entry of a partition.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct EntryV1 {
    /// The cluster version whose rules apply to this entry. The leader sets it.
    pub version: ClusterVersion,
    /// Raft term in which the entry was proposed. If the entry is committed in a different term,
    /// all of its commands are rejected as stale.
    pub term: u64,
    /// Log time in nanoseconds since the Unix epoch. The leader sets this timestamp, and it never
    /// decreases.
    pub now_ns: u64,
    /// The commands, in the order in which they are applied.
    pub commands: Vec<CommandV1>,
}

/// One input to the state machine.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CommandV1 {
    /// The part of the command that the state machine reads.
    pub header: HeaderV1,
    /// The body of the audit record. The proposer encrypts it (see the `body` module of the audit
    /// crate), and it is stored next to the audit leaf. The state machine never reads it.
    pub body: Vec<u8>,
}

/// Type and contents of a command.
#[allow(clippy::large_enum_variant, reason = "nearly all are decisions")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum HeaderV1 {
    /// Decides an action.
    Decide(DecideV1),
    /// Applies changes of the cluster's configuration, such as policies and limits, to this
    /// partition.
    ApplyControl(ApplyControlV1),
    /// Places a hold on an agent.
    PlaceHold(HoldCommandV1),
    /// Lifts the hold on an agent.
    LiftHold(HoldCommandV1),
    /// Advances log time, so that holds, reservations and approvals expire when they are due.
    Tick,
    /// Grants a lease on a shared limit to a child partition, and records the units that the child
    /// has returned. This command is sent to the limit's parent partition.
    GrantLease(LeaseDemandV1),
    /// Records the parent partition's grant or refusal of a lease.
    AcceptLease(LeaseGrantV1),
    /// Returns the unspent part of this partition's lease to the parent.
    ReturnLease(LeaseKey),
    /// Settles a reservation, which replaces the cost that was set aside for an action with its
    /// actual usage.
    SettleReservation(SettleV1),
    /// Records how many repeats of a denied request the leader has denied from its cache.
    RecordRepeats(RepeatedDenialsV1),
    /// Answers, withdraws, cancels or closes an approval.
    DecideApproval(ApprovalDecisionV1),
    /// Erases the encryption key of an agent or person. This command punctures the key tree, so
    /// that the key can no longer be derived.
    Puncture(PunctureV1),
    /// Switches to a new key-encryption key, which a quorum of replicas already stores.
    RotateKek(RotationV1),
    /// Re-wraps the encryption keys of agents and people with the current key-encryption key.
    Rewrap(RewrapV1),
    /// Records that every replica has destroyed the retired key-encryption keys with these ids.
    CompleteErasures(Vec<u64>),
    /// Performs one step of a state transfer between two partitions.
    Transfer(TransferV1),
    /// Records the delivery progress of the notification channel with this id.
    MoveCursor(ControlRevision, Box<CursorV1>),
    /// Records a notice (an event such as a budget warning) in the audit log, unless the same
    /// notice has already been recorded.
    RecordNotice(Box<NoticeV1>),
    /// Records that a person has viewed a decision with its sensitive values unmasked.
    RecordReveal(Box<RevealV1>),
    /// Charges or credits budgets without a reservation.
    Charge(Box<ChargeV1>),
    /// Approves or revokes targets.
    ChangeTargets(Box<ChangeTargetsV1>),
    /// Performs one step of closing idle leases.
    CloseLeases(CloseStepV1),
}

/// One step of closing leases, for at most `LEASES_PER_CLOSE_MAX` of them. Every step can safely be
/// repeated. See [`crate::quota::close`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum CloseStepV1 {
    /// The child ends these lifetimes, each given by its lease and its start time, unless they are in use.
    Close(Vec<(LeaseKey, u64)>),
    /// The parent adds the totals of closed lifetimes to its counters.
    Merge {
        /// Group id of the child partition.
        child: u32,
        /// The closed lifetimes.
        closed: Vec<(LeaseKey, LifetimeTotalsV1)>,
    },
    /// The child removes the totals of these lifetimes, which the parent has merged.
    Forget(Vec<(LeaseKey, u64)>),
}

/// A notice that a person has viewed an unmasked decision. The encrypted body names the person.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RevealV1 {
    /// The notice to record.
    pub notice: NoticeV1,
    /// SHA-256(salt ‖ plaintext body).
    pub body_commitment: [u8; 32],
    /// Identifies the agent's encryption key that was used to encrypt the body.
    pub encryption: KeyUseV1,
}

/// One step of a state transfer between two partitions. Every step can safely be repeated.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum TransferV1 {
    /// Appends the next page of the transferred state to a staging buffer in the receiving
    /// partition.
    Page {
        /// Byte offset of the page within the transferred state. An offset of 0 starts a new
        /// transfer.
        offset: u64,
        /// Contents of the page.
        bytes: Vec<u8>,
    },
    /// Installs the staged data as the initial configuration (such as tenants, limits and holds) of
    /// a new partition.
    LoadControlState {
        /// Whether the new partition starts out owning all hash slots. This is true only for the
        /// first partition of a home. Any other new partition starts without slots.
        owns_slots: bool,
    },
    /// Prepares the receiving partition for the handoff with this id. A handoff moves hash slots
    /// and their agents to another partition. The receiver starts to record data erasures. When the
    /// agents' state arrives, the receiver applies any erasures that happened while the state was
    /// in transit.
    Expect(u64),
    /// Makes the source partition of a handoff stop serving the listed hash slots. Slots that
    /// cannot move are skipped. The source keeps a frozen copy of the released state for the
    /// receiver.
    Release {
        /// Id of the handoff.
        id: u64,
        /// The hash slots to hand off if possible.
        slots: Vec<Slot>,
        /// Control revision at which the receiving partition started to record data erasures. The
        /// source must apply this revision before it releases the slots. Each erasure is then
        /// either applied by the source or recorded by the receiver.
        since_rev: ControlRevision,
    },
    /// Makes the receiving partition install the staged state and take ownership of the transferred
    /// hash slots. The control group must have committed the handoff.
    Adopt,
    /// Makes a partition discard its copy of the transferred state, after the handoff with this id
    /// has ended. This is the source of a committed handoff, or the receiver of an aborted one.
    Forget(u64),
    /// Makes the source partition take back the hash slots that it released in the handoff with
    /// this id, and refuse any later `Release` for it. The control group must have aborted the
    /// handoff.
    Reclaim(u64),
}

/// Command to charge or credit budgets without a reservation. The attributes of the call select the
/// budgets and their counters, like the fields of [`DecideV1`] with the same names.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChargeV1 {
    /// Idempotency key, as for decisions.
    pub request: RequestKey,
    /// The agent whose spending changes.
    pub actor: ActorKeys,
    /// Keyed id of the session, or [`KeyedId::NONE`].
    pub session: KeyedId,
    /// Keyed id of the cohort, or [`KeyedId::NONE`].
    pub cohort: KeyedId,
    /// Keyed id of the model's name, or [`KeyedId::NONE`].
    pub tool: KeyedId,
    /// The model's other names. See [`DecideV1::tool_aliases`].
    pub tool_aliases: Vec<KeyedId>,
    /// Control revision whose name patterns were used to compute `tool_aliases`.
    pub patterns_rev: ControlRevision,
    /// Keyed id of the region.
    pub region: KeyedId,
    /// Keyed id of the user, or [`KeyedId::NONE`].
    pub user: KeyedId,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
    /// The kind of action under which statistics count the amounts.
    pub kind: ActionKind,
    /// The amount for each unit, with at most `COSTS_PER_ACTION_MAX` distinct units. A negative
    /// amount is a credit.
    pub amounts: Vec<(KeyedId, i64)>,
    /// `true` for an operator's adjustment, and `false` for usage that has already happened.
    pub is_adjustment: bool,
    /// Whether the cost of reported usage is an estimate. It is ignored for an adjustment.
    pub is_estimated: bool,
    /// The decision whose charge is corrected, if the operator named one.
    pub corrects: Option<CorrectedV1>,
    /// The time at which a backdated adjustment takes effect, in nanoseconds.
    pub effective_ns: Option<u64>,
    /// SHA-256(salt ‖ plaintext body).
    pub body_commitment: [u8; 32],
    /// The keys with which the body was encrypted, or `None` if the body is not encrypted.
    pub encryption: Option<BodyEncryptionV1>,
}

/// The decision that an adjustment corrects. It is in the same partition as the adjustment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CorrectedV1 {
    /// Leaf index of the decision.
    pub leaf_index: u64,
    /// The partition's control revision at the decision. Newer limits did not count the decision.
    pub control_rev: ControlRevision,
}

/// Selects the budgets that must not be exhausted for an action to be allowed: the money and token
/// budgets that would match a call to this model. See [`crate::quota::charge`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BudgetGateV1 {
    /// Keyed id of the model's name, or [`KeyedId::NONE`] if the model is unknown.
    pub model: KeyedId,
    /// The model's other names. See [`DecideV1::tool_aliases`].
    pub model_aliases: Vec<KeyedId>,
    /// Keyed ids of the units that count tokens.
    pub token_units: Vec<KeyedId>,
}

/// A count of identical requests that the leader denied from its cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RepeatedDenialsV1 {
    /// The agent that repeated the request.
    pub actor: ActorKeys,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
    /// Leaf index of the original denial.
    pub decision: u64,
    /// Number of repeats.
    pub count: u64,
}

/// The parent partition's response to a lease request, as written to the child partition's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeaseGrantV1 {
    /// Key of the requested lease.
    pub lease: LeaseKey,
    /// Start and end of the period for which the lease is valid (its current lifetime), in the
    /// parent partition's log time. For a limit that does not refill over time, such as a budget,
    /// the end is [`u64::MAX`]. The start is 0 if the parent has no account for the child.
    pub lifetime_ns: (u64, u64),
    /// Total units granted to this partition during the lease's current lifetime.
    pub granted: u64,
    /// Whether the request was refused because the parent had too few units left and no other
    /// partition could return any.
    pub is_refused: bool,
    /// The most units that the parent could still grant to this partition when it refused. A smaller
    /// action that fits into them is not affected by the refusal.
    pub available_units: u64,
    /// Whether the request was refused because the parent has no room for the counter or the lease.
    pub is_table_full: bool,
    /// Nanoseconds until the parent partition has enough units available, or 0 if that is unknown.
    /// If it is not 0, the child partition pauses its background renewals of the lease, even if the
    /// request was not refused.
    pub wait_ns: u64,
    /// Whether the lease was requested for a critical action, which may use a reserved part of the
    /// limit.
    pub is_critical: bool,
    /// Units to set aside for the action that is waiting for this lease. The value is copied from
    /// the lease request.
    pub pinned_units: u64,
    /// How long the `pinned_units` are set aside, in nanoseconds.
    pub pinned_ns: u64,
    /// Total usage of the limit that all partitions have reported to the parent.
    pub used: u64,
    /// This partition's share of `used`.
    pub reported: u64,
    /// The part of `used` that was spent under leases that are closed.
    pub closed: u64,
    /// The units that a denied call needed, or 0. See [`crate::quota::budget_state`].
    pub headroom: u64,
}

/// The idempotency key of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RequestKey {
    /// Keyed hash of (tenant, request id).
    pub id: KeyedId,
    /// HMAC of the request's content. Reusing a request id with different content is a conflict.
    pub content: [u8; 8],
    /// Timestamp embedded in the request id, in milliseconds since the Unix epoch. It is 0 if the
    /// id has no timestamp, in which case the log time of the decision is used.
    pub issued_at_ms: u64,
    /// `true` if the client chose the request id, and `false` if the node generated it. Generated
    /// ids are deduplicated too, because a node reuses the id when it retries a request internally.
    pub client_chosen: bool,
}

impl RequestKey {
    /// Returns `true` if the request id contains no timestamp.
    pub fn is_undated(&self) -> bool {
        self.issued_at_ms == 0
    }

    /// Returns the effective time of the request, in milliseconds since the Unix epoch.
    ///
    /// The log time `now_ms` is used if the id has no timestamp, or if its timestamp is more than
    /// [`REQUEST_SKEW_MAX_MS`] in the future.
    pub fn issued_at(&self, now_ms: u64) -> u64 {
        let is_plausible = self.issued_at_ms <= now_ms.saturating_add(REQUEST_SKEW_MAX_MS);
        if self.is_undated() || !is_plausible { now_ms } else { self.issued_at_ms }
    }
}

/// The hash slot and keyed ids that identify an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ActorKeys {
    /// The agent's hash slot. State keys start with the slot, so that the data of one slot forms a
    /// contiguous range.
    pub slot: Slot,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
}

/// Command to decide an action. It contains the action's ids and costs, the results of the
/// detectors and of policy evaluation, and a salted hash of the audit record's body.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecideV1 {
    /// Idempotency key.
    pub request: RequestKey,
    /// The agent that requests the action.
    pub actor: ActorKeys,
    /// Keyed id of the session, or [`KeyedId::NONE`] if the action has none.
    pub session: KeyedId,
    /// Keyed id of the cohort, or [`KeyedId::NONE`] if the action has none.
    pub cohort: KeyedId,
    /// Keyed id of the tool's canonical name, which is the same however the name is spelled.
    pub tool: KeyedId,
    /// Sorted keyed ids of the other names under which limits and holds can match the tool. One is
    /// the tool's name qualified with its server. The others are the name patterns in limits and
    /// holds that match the tool.
    pub tool_aliases: Vec<KeyedId>,
    /// Control revision whose tool name patterns were used to compute `tool_aliases`. If a newer
    /// pattern is in effect when the command is applied, `tool_aliases` may be incomplete, so the
    /// command is rejected as stale.
    pub patterns_rev: ControlRevision,
    /// Keyed id of the verified user on whose behalf the agent acts, or [`KeyedId::NONE`].
    pub user: KeyedId,
    /// Keyed id of the user even if it is unverified, for holds and audit queries.
    pub named_user: KeyedId,
    /// Whether the caller is the agent itself, so that the user and session are unverified.
    pub is_self_reported: bool,
    /// Whether the tenant is in observe mode. A change of the mode makes `patterns_rev` stale.
    pub is_observed: bool,
    /// Keyed id of the region that the client specified, or otherwise of the node's region.
    pub region: KeyedId,
    /// Keyed id of the resource, or [`KeyedId::NONE`] if the action has none.
    pub resource: KeyedId,
    /// Kind of the action.
    pub kind: ActionKind,
    /// The action's costs, including the `requests` unit. The list is sorted and contains each unit
    /// once.
    pub costs: Vec<CostV1>,
    /// What the action counts for each limit of its tool that reads arguments. Setting such a limit makes
    /// `patterns_rev` stale.
    pub limit_arguments: Vec<LimitArgumentsV1>,
    /// Seconds of log time after which the reservation expires, or 0 if the action reserves
    /// nothing.
    pub reserve_ttl_s: u32,
    /// How the action's reservation is charged.
    pub billing: BillingV1,
    /// Policy revision that was used to evaluate the action.
    pub policy_rev: ControlRevision,
    /// Version of the agent state that policy evaluation saw
    /// ([`crate::ledger::Ledger::policy_summary`]).
    pub agent_version: [u8; 8],
    /// Version of the session state that the evaluation saw
    /// ([`crate::taint::SessionTaint::version`]).
    pub session_version: u32,
    /// Results of the detectors and of policy evaluation, which the leader computes before it
    /// proposes the command.
    pub evaluation: EvaluationV1,
    /// SHA-256(salt ‖ plaintext body).
    pub body_commitment: [u8; 32],
    /// Data needed to create or use an approval for the action.
    pub review: ApprovalInputV1,
    /// Whether the action may use the part of a limit that is reserved for critical actions.
    pub is_critical: bool,
    /// Whether the action has already waited for a lease on a shared limit. See
    /// [`LimitSubject::has_requested_lease`](crate::quota::LimitSubject::has_requested_lease).
    pub has_requested_lease: bool,
    /// Id of the region, used to match holds that apply to a region. Unlike `region`, this id is
    /// the same for all tenants (see `hold::region_id`).
    pub region_in_cluster: KeyedId,
    /// Set if the external detector should have scanned the action but did not.
    pub detector_failure: Option<DetectorFailureV1>,
    /// The keys with which the body was encrypted, or `None` if the body is not encrypted.
    pub encryption: Option<BodyEncryptionV1>,
    /// Additions to the session's taint-tracking state. Most actions have none, so they are boxed.
    pub taint_update: Option<Box<TaintUpdateV1>>,
}

/// The values that one limit reads from an action's arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LimitArgumentsV1 {
    /// The limit that reads the values.
    pub limit: LimitNumber,
    /// The keyed id of the key's argument, and the summed amount in the limit's unit. Each is ignored if the
    /// limit does not read it.
    pub values: Result<(KeyedId, u64), ArgumentFault>,
}

/// The reason why a limit cannot count an action. Audit leaves store the discriminant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ArgumentFault {
    /// The leader did not read the arguments, because the limit was being replaced or removed.
    NotRead,
    /// The argument of the key is missing, or is not a string or an integer.
    NoKey,
    /// The summed argument is missing.
    NoAmount,
    /// The summed argument is not a number.
    InvalidAmount,
    /// The summed argument is negative.
    NegativeAmount,
    /// The action names a currency that is not the limit's unit.
    OtherCurrency,
}

impl ArgumentFault {
    /// All faults, in the order of their discriminants.
    pub const ALL: [Self; 6] =
        [Self::NotRead, Self::NoKey, Self::NoAmount, Self::InvalidAmount, Self::NegativeAmount, Self::OtherCurrency];
}

/// A failure of the external detector. The command contains the verdict, so that all replicas agree
/// on it even if their settings differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DetectorFailureV1 {
    /// The reason why the action was not scanned.
    pub cause: DetectorFailure,
    /// The leader's configured verdict for a failure.
    pub verdict: Verdict,
}

/// An action's additions to the taint-tracking state of its session. Values are stored as short
/// keyed hashes (see [`crate::taint`]).
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TaintUpdateV1 {
    /// Words that came from the user or from a trusted source.
    pub trusted: Vec<u32>,
    /// Addresses that tools returned in structured fields or that the agent wrote itself, and the
    /// values that policies look up in `context.recipients_from`.
    pub listed: Vec<u32>,
    /// The values of the fields in a structured result, which may identify the object of a requested
    /// deletion, and the queries of the links in content.
    pub fields: Vec<u32>,
    /// Whether the action contains a user's prompt from a reporter that the agent cannot impersonate.
    pub has_prompt: bool,
    /// Whether the action contains prose that the user did not write.
    pub has_prose: bool,
    /// Whether the action contains any content from an untrusted source.
    pub has_untrusted_content: bool,
    /// Whether the action is a deletion that the user requested.
    pub is_deletion: bool,
    /// The action's tool, if a policy needs to know that the session has called it.
    pub tools: Vec<u32>,
    /// The marks for `context.succeeded`, if the action reports a successful result.
    pub successes: Vec<u32>,
    /// A further mark for `successes`, which is recorded only if the action is allowed.
    pub allowed_call: Option<u32>,
    /// The entries for `context.results` that replace those with the same key. Like `outdated_results`, they
    /// apply to an allowed action and to any observation.
    pub results: Vec<RetainedResultV1>,
    /// The keys of the retained results that are discarded.
    pub outdated_results: Vec<u64>,
    /// The addresses and paths in untrusted content.
    pub tainted: Vec<u32>,
    /// Digests of the messages in a model call that contain an injection or a jailbreak.
    pub flagged: Vec<u64>,
    /// Hash of the name of the source from which the tainted content came.
    pub source: u32,
    /// Path hashes of the files that the action writes, each with what is known about the file's
    /// content.
    pub files: Vec<(u64, FileState)>,
    /// The change to the session's task scope.
    pub task: TaskUpdateV1,
}

/// The part of a tool's result that a session retains for its rules.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RetainedResultV1 {
    /// Keyed hash of the rule's query and of the call's arguments that the query names.
    pub key: u64,
    /// Keyed hashes of the values of those arguments. A call that may change one of them discards the result.
    pub values: Vec<u32>,
    /// Keyed hash of the user for whom the result was reported. `None` if the report named no user.
    pub user: Option<u64>,
    /// The number of allowed calls whose result has not been reported.
    pub running_calls: u8,
    /// The leader's wall clock time when the result was reported, in seconds since the Unix epoch.
    pub reported_at_s: u64,
    /// JSON text, encrypted like the body of the result's audit record, so that an erasure covers it. It is
    /// `None` while the call is running.
    pub ciphertext: Option<Vec<u8>>,
}

/// A change to the task scope of a session.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum TaskUpdateV1 {
    /// The scope stays as it is.
    #[default]
    Keep,
    /// The session no longer has a scope.
    Clear,
    /// The names of the tools that the task may use for changes. They are not hashed, because they may
    /// contain wildcards.
    Set(Vec<String>),
}

/// How a reservation is charged.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BillingV1 {
    /// If set, the action is denied while a budget for the agent's model calls is exhausted.
    pub gate: Option<Box<BudgetGateV1>>,
    /// The model's entry in the price table at the time of the decision.
    pub price: Option<Box<Price>>,
    /// The model's entry in the built-in prices.
    pub listing: Option<Box<Listing>>,
    /// The cost of only the estimated input of a model call, by unit. These amounts never exceed
    /// the reserved amounts.
    pub input_charges: Vec<(KeyedId, u64)>,
    /// Whether an expiry charges the reserved amounts instead of `input_charges`.
    pub is_charged_in_full: bool,
    /// The origin of the price of a model call.
    pub source: Option<CostSource>,
    /// Keyed id of the caller that may settle the reservation, or `KeyedId::NONE` if only the admin
    /// token may.
    pub owner: KeyedId,
}

impl BillingV1 {
    /// Returns the amounts to charge on expiry, by unit. If a unit is not listed, its full reserved
    /// amount is charged.
    pub(crate) fn expiry_charges(&self) -> &[(KeyedId, u64)] {
        if self.is_charged_in_full { &[] } else { self.input_charges.as_slice() }
    }
}

/// How the amounts of a settlement were determined.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CostBasisV1 {
    /// The origin of the monetary cost, if one was reported or computed.
    pub source: Option<CostSource>,
    /// Whether the amounts are an estimate.
    pub is_estimated: bool,
}

/// The cost of an action in one unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CostV1 {
    /// Keyed id of the unit's name.
    pub unit: KeyedId,
    /// Number of units.
    pub amount: u64,
    /// If set, the amount is reserved until the client reports the actual usage. Otherwise it is
    /// charged immediately.
    pub is_reserved: bool,
}

/// The owner of an action's approval, reservation and violation. It is the action's user, or else its
/// session. An agent's actions that have neither share one requester.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Requester {
    /// The agent that acts.
    pub agent: ActorKeys,
    /// Keyed id of the user or session, or [`KeyedId::NONE`].
    pub id: KeyedId,
}

impl Requester {
    /// Returns the requester of an action with these keyed ids.
    pub fn new(agent: ActorKeys, session: KeyedId, user: KeyedId) -> Self {
        Self { agent, id: if user.is_none() { session } else { user } }
    }
}

impl DecideV1 {
    /// Returns the owner of the action's approval or reservation.
    pub fn requester(&self) -> Requester {
        Requester::new(self.actor, self.session, self.user)
    }

    /// Returns `true` if any of the action's costs is reserved.
    pub fn reserves(&self) -> bool {
        self.costs.iter().any(|cost| cost.is_reserved)
    }
}

/// Command to settle a reservation, either by reporting the actual usage or by releasing it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettleV1 {
    /// Hash slot of the agent that made the reservation.
    pub slot: Slot,
    /// The agent's tenant. The deduplication table stores the settlement under this tenant, so that
    /// retries are detected.
    pub tenant: KeyedId,
    /// Leaf index of the decision that created the reservation.
    pub decision: u64,
    /// MAC of the reported usage. A second settlement with the same MAC is a duplicate, and one
    /// with a different MAC is a conflict.
    pub content: [u8; 8],
    /// Whether all reserved units are released. If so, `used` is empty.
    pub is_release: bool,
    /// Actual usage, with at most one entry per unit. If a unit is not listed, its full reserved
    /// amount is charged.
    pub used: Vec<(KeyedId, u64)>,
    /// The monetary cost of a model call that had no price when it was decided. It is recorded in
    /// the audit log, but not charged to any limit.
    pub unreserved_cost: Option<(KeyedId, u64)>,
    /// How the usage was determined.
    pub basis: CostBasisV1,
}

impl SettleV1 {
    /// Creates a settlement that releases all reserved units.
    pub fn release(slot: Slot, tenant: KeyedId, decision: u64, content: [u8; 8]) -> Self {
        Self {
            slot,
            tenant,
            decision,
            content,
            is_release: true,
            used: Vec::new(),
            unreserved_cost: None,
            basis: CostBasisV1::default(),
        }
    }

    /// Returns the actual usage of `unit`. `reserved` is the amount that was reserved.
    pub fn used(&self, unit: KeyedId, reserved: u64) -> u64 {
        match self.used.iter().find(|(used_unit, _)| *used_unit == unit) {
            _ if self.is_release => 0,
            Some((_, used)) => *used,
            None => reserved,
        }
    }
}

/// The results of detectors and policy evaluation, encoded as integers.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct EvaluationV1 {
    /// The policy verdict, which is `Allow` if no rule matched.
    pub verdict: VerdictOrAllow,
    /// The rules that caused the verdict, each identified by the first 8 bytes of the SHA-256 of
    /// its id. The list is sorted and has at most `REASONS_MAX` entries, so it may omit some
    /// matching rules. For an action that policy does not block, omitting a rule never loses an
    /// obligation or an approver group, because a listed rule has it too.
    pub rules: Vec<[u8; 8]>,
    /// Whether the action is blocked or escalated only by rules that read no danger or detector. It
    /// is then not a violation, even if an approver denies it.
    pub by_business_rule: bool,
    /// Whether the verdict is `restrict` with no obligations other than how to store the audit record.
    pub only_logs: bool,
    /// The result including the rules in observe mode, if its verdict is stricter.
    pub observed: Option<Box<ObservedRulesV1>>,
    /// Detector findings, sorted by detector number, followed by the dangers, most severe first.
    pub detections: Vec<DetectionV1>,
    /// Whether the action is privileged, that is, it runs code, acts on the system or updates a
    /// model.
    pub privileged: bool,
    /// Whether the agent runs without human supervision (`automated` in the action's context).
    pub automated: bool,
    /// Properties of the action that feed the agent's behaviour profile.
    pub features: ActionFeaturesV1,
    /// Effects of the action, as bits of `nethical_analysis::Effects`.
    pub effects: u16,
}

impl EvaluationV1 {
    /// Returns the rules that would decide the action if all rules were enforced.
    pub fn strictest_rules(&self) -> &[[u8; 8]] {
        self.observed.as_ref().map_or(&self.rules, |observed| &observed.rules)
    }
}

/// The result that policy would have if its rules in observe mode were enforced.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ObservedRulesV1 {
    /// The policy verdict.
    pub verdict: Verdict,
    /// See [`EvaluationV1::rules`].
    pub rules: Vec<[u8; 8]>,
}

/// A [`Verdict`] that defaults to `Allow`, so that evaluations can implement `Default`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct VerdictOrAllow(pub Verdict);

impl Default for VerdictOrAllow {
    fn default() -> Self {
        Self(Verdict::Allow)
    }
}

/// One detector's finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DetectionV1 {
    /// The detector's number, as defined in `nethical_analysis::detect`.
    pub detector: u8,
    /// Severity from 1 to 1000, or 0 for a *danger*. A danger, such as `deletes_data`, only names a
    /// kind of harm for the audit record.
    pub severity: u16,
}

/// A batch of changes to the cluster's configuration, with the consecutive control revisions
/// `from_rev + 1 ..= to_rev`.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApplyControlV1 {
    /// Revision that the partition must already have applied.
    pub from_rev: ControlRevision,
    /// Revision of the partition after it has applied the batch.
    pub to_rev: ControlRevision,
    /// The changes, one for each revision.
    pub updates: Vec<RevisionedUpdate>,
}

/// Command to place or lift a hold on one agent.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct HoldCommandV1 {
    /// Idempotency key, as for decisions.
    pub request: RequestKey,
    /// The agent to place the hold on or to release.
    pub actor: ActorKeys,
    /// Whether the hold blocks or restricts actions. Ignored when lifting a hold.
    pub effect: HoldEffect,
    /// Nanoseconds of log time until the hold expires, or 0 if it never expires.
    pub ttl_ns: u64,
    /// SHA-256(salt ‖ plaintext body). The body contains the reason.
    pub body_commitment: [u8; 32],
    /// Number of distinct approvers required to release the agent, where 0 is treated as 1. Ignored
    /// when lifting a hold.
    pub approvers: u8,
    /// The people who may approve the release. An empty list permits any approver. Ignored when
    /// lifting a hold.
    pub approver_names: Vec<KeyedId>,
    /// The person who requests the release, or [`KeyedId::NONE`]. Ignored when placing a hold.
    pub approver: KeyedId,
    /// The caller's authority, derived from its credential. It determines which holds the caller
    /// may weaken or lift.
    pub authority: HoldAuthority,
    /// Latest control revision known to the leader. Approvers in `approver_names` cannot use API
    /// keys that the tenant creates after this revision, which stops the tenant from impersonating
    /// them. Ignored when lifting a hold.
    pub control_rev: ControlRevision,
    /// Identifies the agent's encryption key that was used to encrypt the body. It is `None` if the
    /// body is not encrypted.
    pub encryption: Option<KeyUseV1>,
}

/// The key of a counter. The hash slot comes first, so that the counters of a slot form one
/// contiguous range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BucketKey {
    /// The hash slot of the agents that are counted. For a shared limit, this is instead the slot
    /// that determines which partition grants the leases.
    pub slot: Slot,
    /// The limit that the counter belongs to.
    pub limit: LimitNumber,
    /// The control revision that created the limit. It distinguishes the limit's counters from the
    /// counters of a removed limit with the same number.
    pub created_rev: ControlRevision,
    /// Identifies what is counted, such as one agent or one session, depending on the limit's key.
    /// See [`LimitSubject::counter_key`](crate::quota::LimitSubject::counter_key).
    pub key: KeyedId,
    /// The tenant that owns this counter. Each tenant may own only a limited number of counters.
    /// `KeyedId::NONE` if the counter covers the actions of several tenants.
    pub tenant: KeyedId,
    /// The agent, if the limit's key includes the agent or the session. Otherwise `KeyedId::NONE`.
    pub agent: KeyedId,
    /// The session, if the counter belongs to a budget per session and expires with that session.
    /// Otherwise `KeyedId::NONE`.
    pub session: KeyedId,
}

/// Identifies a lease, which belongs to one counter of a shared limit and to one time window. The
/// hash slot is the first field, so that the leases of one slot form a contiguous range.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct LeaseKey {
    /// The hash slot that determines which partition grants the lease (the parent partition). See
    /// [`slot_of_lease`](crate::quota::lease::slot_of_lease).
    pub slot: Slot,
    /// Number of the shared limit.
    pub limit: LimitNumber,
    /// Control revision that created the limit.
    pub created_rev: ControlRevision,
    /// Selects one counter of the limit. For example, a limit that counts per user has one counter
    /// for each user, and this is the user's keyed id.
    pub key: KeyedId,
    /// The tenant that this lease is counted against. All tenants share the capacity of the lease
    /// table. See [`BucketKey`].
    pub tenant: KeyedId,
    /// For a budget, the start of its calendar window, in nanoseconds of log time since the Unix
    /// epoch. For a rate limit or rolling window, the parent partition stores the start of the
    /// lease's lifetime here. In all other cases it is 0.
    pub window_ns: u64,
}

/// The counters that a child partition keeps for a lease. They do not decrease during one
/// *lifetime* of the lease, which is the period for which the lease is valid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CountersV1 {
    /// Start of the lease's current lifetime, in the parent partition's log time. It is 0 before
    /// the first grant, and after the lease was closed.
    pub lifetime_start_ns: u64,
    /// Total units received from the parent.
    pub granted: u64,
    /// Total units returned to the parent.
    pub returned: u64,
    /// Units spent by the child partition's decisions. The parent partition uses this value only
    /// for rate limits and rolling windows. For a concurrency limit, the value counts open
    /// reservations, so it can decrease.
    pub spent: u64,
    /// Log time at which the child last spent units.
    pub spent_at_ns: u64,
    /// Total units by which refunds and credits have reduced the spending of earlier, closed leases.
    pub credited: u64,
    /// The previous lifetime, if it was closed and the parent may not have merged it yet.
    pub closed: Option<LifetimeTotalsV1>,
}

/// What a child has spent in one lifetime of a lease on a non-refilling limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LifetimeTotalsV1 {
    /// See [`CountersV1::lifetime_start_ns`].
    pub start_ns: u64,
    /// See [`CountersV1::spent`].
    pub spent: u64,
    /// See [`CountersV1::credited`].
    pub credited: u64,
}

impl CountersV1 {
    /// Returns the totals of the current lifetime.
    pub fn totals(&self) -> LifetimeTotalsV1 {
        LifetimeTotalsV1 { start_ns: self.lifetime_start_ns, spent: self.spent, credited: self.credited }
    }

    /// Returns the units that the child has received but neither spent nor returned.
    pub fn balance(&self) -> u64 {
        self.granted.saturating_sub(self.returned).saturating_sub(self.spent)
    }

    /// Returns the units that the child partition has spent in excess of its lease. This happens if
    /// an action uses more than it reserved, or if units are spent before a grant arrives.
    pub fn debt(&self) -> u64 {
        self.spent.saturating_sub(self.granted.saturating_sub(self.returned))
    }
}

/// A child partition's request for a lease from the parent partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeaseDemandV1 {
    /// Key of the requested lease.
    pub lease: LeaseKey,
    /// Group id of the child partition.
    pub child: u32,
    /// The child's current counters for the lease.
    pub counters: CountersV1,
    /// Smallest useful grant, in units.
    pub needed_units: u64,
    /// Total units needed by all actions that are waiting for the lease. This is at least
    /// `needed_units`.
    pub waiting_units: u64,
    /// Maximum number of units that the child expects to use soon.
    pub desired_units: u64,
    /// Units of the grant to set aside for the waiting actions.
    pub pinned_units: u64,
    /// How long to set the `pinned_units` aside, in nanoseconds. See
    /// [`Leases::pin`](crate::quota::lease::Leases::pin).
    pub pinned_ns: u64,
    /// Units of the grant that the child will spend immediately.
    pub immediate_units: u64,
    /// Whether the grant may include the part of the limit that is reserved for critical actions.
    pub is_critical: bool,
    /// Whether the child is renewing its lease in advance, with no action waiting yet. See
    /// [`renewal`](crate::quota::renewal).
    pub is_renewal: bool,
}

impl LeaseDemandV1 {
    /// Merges the lease request of another action into this request. `needed_units` becomes the
    /// smaller of the two values, because that amount is enough to unblock one of the actions.
    pub fn merge(&mut self, other: &LeaseDemandV1) {
        // A request for no units only reports the counters, and must not cancel another's minimum.
        if self.needed_units == 0 || (1..self.needed_units).contains(&other.needed_units) {
            self.needed_units = other.needed_units;
        }
        self.waiting_units = self.waiting_units.saturating_add(other.waiting_units);
        self.desired_units = self.desired_units.max(other.desired_units).max(self.waiting_units);
        self.pinned_units = self.pinned_units.saturating_add(other.pinned_units);
        self.pinned_ns = self.pinned_ns.max(other.pinned_ns);
        self.immediate_units = self.immediate_units.saturating_add(other.immediate_units);
    }
}

/// Properties of an action's content that feed the agent's behaviour profile. The command stores
/// them as integers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ActionFeaturesV1 {
    /// Combined size of the arguments and the context, in bytes.
    pub bytes: u32,
    /// Labels of the data that the action reads, as bits of
    /// [`LABELS`](crate::agent::behaviour::LABELS).
    pub labels: u16,
    /// Whether the action sends data to an external destination.
    pub sends_outside: bool,
    /// Entropy of the arguments in units of 1/32 bit per byte
    /// (`nethical_analysis::detect::entropy`), or `None` if they are too short to measure. The
    /// behaviour profile does not use this field.
    pub entropy: Option<u8>,
}

/// The data that a decision needs to create or use an approval.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalInputV1 {
    /// Keyed digest of the exact action, by which the ledger finds its approval. [`KeyedId::NONE`]
    /// means that the action cannot be approved.
    pub digest: KeyedId,
    /// Leaf index of the approval that the caller expects to apply. If that approval has ended, the
    /// action is blocked instead of asking again. If it belongs to another partition, the value is 0.
    pub expected: Option<u64>,
    /// The causes of the escalation, if approved targets can lift it.
    pub targets: Option<Box<TargetsV1>>,
    /// The policy verdict that applies once the action is approved: `restrict` if there are
    /// obligations, and otherwise `allow`.
    pub approved_verdict: VerdictOrAllow,
    /// Lifetime of the approval if this decision creates one, in seconds of log time.
    pub ttl_s: u32,
    /// The other properties of such an approval. It is `None` unless the policy escalated the action.
    pub terms: Option<Box<ApprovalTermsV1>>,
}

/// Maximum length of [`ApprovalTermsV1::required`], so that a set of requirements fits in one byte.
pub const REQUIREMENTS_MAX: usize = u8::BITS as usize;

/// Who must approve an action, and to whom its approval belongs.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalTermsV1 {
    /// For each of 1 to [`REQUIREMENTS_MAX`] requirements, the number of different people who must approve.
    pub required: Vec<u8>,
    /// Keyed id of the credential that requested the action, or `None` for the role `root`.
    pub owner: Option<KeyedId>,
    /// The people whose erasure closes the approval. See [`TargetsV1::people`].
    pub people: [KeyedId; 2],
}

impl ApprovalTermsV1 {
    /// Returns the terms of an action without an owner or a user, which any one approver may approve.
    pub fn any_approver() -> Self {
        Self { required: vec![1], owner: None, people: [KeyedId::NONE; 2] }
    }

    /// Returns `true` if there are not too many requirements, and each needs at least one person.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=REQUIREMENTS_MAX).contains(&self.required.len()) && !self.required.contains(&0)
    }
}

/// Some targets of one action (see [`crate::targets`]).
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TargetsV1 {
    /// The keyed digests of 1 to `TARGETS_PER_ACTION_MAX` targets.
    pub ids: Vec<KeyedId>,
    /// The people whose erasure removes the targets, as keyed ids of data subjects: the person whom
    /// the action concerns, and its user. Each is [`KeyedId::NONE`] if there is none.
    pub people: [KeyedId; 2],
}

/// Command to approve or revoke targets.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChangeTargetsV1 {
    /// The agent that the targets belong to.
    pub actor: ActorKeys,
    /// Keyed id of the user, verified or not, or [`KeyedId::NONE`].
    pub named_user: KeyedId,
    /// The targets.
    pub targets: TargetsV1,
    /// The escalated decision that had these targets.
    pub decision: RecordPosition,
    /// What happens to the targets.
    pub change: TargetChangeV1,
    /// Keyed id of the person who makes the change.
    pub approver: KeyedId,
    /// SHA-256(salt ‖ plaintext body). The body contains the person's name and reason.
    pub body_commitment: [u8; 32],
    /// The keys with which the body was encrypted, or `None` if the body is not encrypted.
    pub encryption: Option<BodyEncryptionV1>,
}

/// A change to targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum TargetChangeV1 {
    /// Approves the targets. This replaces any proposal or earlier approval of them.
    Approve {
        /// Seconds of log time until the targets expire.
        ttl_s: u64,
        /// The approver's credential.
        author: TargetAuthor,
        /// Whether the targets accompany an approving answer, and must not outlive its withdrawal.
        follows_answer: bool,
    },
    /// Removes the targets, whether they are approved or proposed.
    Revoke,
}

/// The position of an audit record. It may be in the log of an agent's earlier partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RecordPosition {
    /// The partition whose audit log contains the record.
    pub group: GroupId,
    /// Index of the record's leaf.
    pub leaf_index: u64,
}

/// Identifies the credential that approved a target, in case the credential turns out to be stolen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TargetAuthor {
    /// The [`credential_hash`] of the credential's id.
    pub credential: KeyedId,
    /// For a token, the hash of its issuer's prefix, such as `corp:`. Otherwise equal to `credential`.
    pub issuer: KeyedId,
}

impl TargetAuthor {
    /// Returns the author with this credential id.
    pub fn from_credential(credential: &str) -> Self {
        let issuer = credential.split_inclusive(':').next().unwrap_or_default();
        Self { credential: credential_hash(credential), issuer: credential_hash(issuer) }
    }
}

/// Hashes a credential's id or an issuer's prefix. The hash is the same for all tenants, because a
/// credential can be valid for all of them.
pub fn credential_hash(id: &str) -> KeyedId {
    let digest = Sha256::new_with_prefix(b"nethical credential 1").chain_update(id).finalize();
    KeyedId(std::array::from_fn(|index| digest[index]))
}

/// The person who answers an approval request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApproverV1 {
    /// Keyed id of the person's normalised name, so that their API key and their login count as one person.
    pub person: KeyedId,
    /// Keyed id of the name as it is recorded.
    pub name: KeyedId,
    /// The credential that the person used.
    pub author: TargetAuthor,
}

/// A requested change of an approval. See [`crate::approval::lifecycle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ApprovalChangeV1 {
    /// A person approves the action.
    Approve {
        /// The person.
        approver: ApproverV1,
        /// The requirements that the person may fulfil, as a bit set of positions in [`ApprovalTermsV1::required`].
        eligible_for: u8,
        /// Seconds of log time until the approval expires, if the person has chosen that.
        ttl_s: Option<u32>,
        /// The approval's latest audit leaf when the person's request arrived. The change is invalid after a
        /// later denial or withdrawal, which a resent request must not undo.
        seen_leaf_index: u64,
    },
    /// A person denies the action.
    Deny(ApproverV1),
    /// A person withdraws their own answer, or else all approving answers.
    Withdraw(ApproverV1),
    /// Withdraws the approving answers of the credential or issuer with this [`credential_hash`].
    WithdrawCredential(KeyedId),
    /// The requester no longer needs the approval.
    Cancel,
    /// The user allowed the action at the coding agent's own prompt.
    Confirm,
    /// The user did not allow the action at the coding agent's own prompt.
    Decline,
    /// The approval has become obsolete.
    Close {
        /// Whether an approval that is approved but unused is closed too.
        even_if_approved: bool,
    },
}

/// Command to change an approval.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalDecisionV1 {
    /// Hash slot of the agent that requested the approval.
    pub slot: Slot,
    /// Leaf index of the decision that escalated the action.
    pub decision: u64,
    /// The change.
    pub change: ApprovalChangeV1,
    /// Keyed id of the person who requests the change, for the audit record, or [`KeyedId::NONE`].
    pub approver: KeyedId,
    /// The digests of the action's targets. Withdrawing the approval revokes those that were approved from it.
    pub targets: Vec<KeyedId>,
    /// SHA-256(salt ‖ plaintext body). The body contains the approver's name and reason.
    pub body_commitment: [u8; 32],
    /// Identifies the keys that encrypt the body, which are those of the escalated decision's agent
    /// and person. It is `None` if the body is not encrypted.
    pub encryption: Option<BodyEncryptionV1>,
}
