//! Commands of a ledger. A Raft entry contains many commands. Each has a header that apply reads,
//! and an opaque body.
//!
//! Types are frozen per version. Released types are never edited (ARCHITECTURE 3, 11).

use nethical_protocol::action::ActionKind;
use nethical_protocol::action::price::Price;
use nethical_protocol::control::RevisedFact;
use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::{APPROVAL_ANY_MAX, REQUEST_SKEW_MAX_MS};
use nethical_protocol::probe;
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::delivery::{CursorV1, NoticeV1};
use crate::file_state::FileState;
use crate::subject::{BodyEncryptionV1, KeyUseV1, PunctureV1, RewrapV1, RotationV1};

/// Version of the apply rules that this release writes. Older rules are kept as long as a log may
/// contain their entries.
pub const APPLY_VERSION: u16 = 1;

impl HeaderV1 {
    /// Tenant whose agents cause the command. None for what administrators or the group itself do.
    pub fn tenant(&self) -> Option<KeyedId> {
        match self {
            Self::Decide(decide) => Some(decide.actor.tenant),
            Self::SettleReservation(settle) => Some(settle.tenant),
            Self::NoteRepeats(repeats) => Some(repeats.actor.tenant),
            Self::LeaseGrant(LeaseDemandV1 { lease, .. })
            | Self::LeaseTake(LeaseGrantV1 { lease, .. })
            | Self::LeaseReturn(lease) => Some(lease.tenant),
            Self::ApplyControl(_)
            | Self::PlaceHold(_)
            | Self::LiftHold(_)
            | Self::DecideApproval(_)
            | Self::Tick
            | Self::Puncture(_)
            | Self::RotateRing(_)
            | Self::Rewrap(_)
            | Self::SettleErasures(_)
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
    /// Version of the apply rules for this entry.
    pub apply_version: u16,
    /// Term of the proposal. If the entry is applied under another term, all its commands are
    /// stale.
    pub term: u64,
    /// Log time, nanoseconds since 1970. The leader sets it. It never decreases.
    pub now_ns: u64,
    /// Commands in order.
    pub commands: Vec<CommandV1>,
}

/// One command.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CommandV1 {
    /// The part that apply reads.
    pub header: HeaderV1,
    /// The part that apply never reads: sealed by the proposer (see audit's `body`), stored beside
    /// the leaf.
    pub body: Vec<u8>,
}

impl CommandV1 {
    /// True if the planted bug `audit-leaf-skipped` omits the command's leaf: one decision in 32.
    pub fn is_skipped(&self) -> bool {
        let is_chosen = |header: &HeaderV1| matches!(header, HeaderV1::Decide(decide) if decide.body_commitment[0] < 8);
        probe::planted("audit-leaf-skipped") && is_chosen(&self.header)
    }
}

/// Type and contents of a command.
#[allow(clippy::large_enum_variant, reason = "nearly all are decisions")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum HeaderV1 {
    /// Decide an action.
    Decide(DecideV1),
    /// Apply control facts to this group.
    ApplyControl(ApplyControlV1),
    /// Place a hold on an agent.
    PlaceHold(HoldCommandV1),
    /// Release an agent.
    LiftHold(HoldCommandV1),
    /// Advance log time, so that due items expire.
    Tick,
    /// Grant a share of a leased limit to another group. Sent to the limit's parent. Also records
    /// the units that the other group has returned.
    LeaseGrant(LeaseDemandV1),
    /// Receive the parent's grant or refusal.
    LeaseTake(LeaseGrantV1),
    /// Return the unspent part of this group's share.
    LeaseReturn(LeaseKey),
    /// Settle a reservation.
    SettleReservation(SettleV1),
    /// Record the number of repeated denials that were answered from memory.
    NoteRepeats(RepeatedDenialsV1),
    /// Answer an approval.
    DecideApproval(ApprovalDecisionV1),
    /// Take an erased subject out of the seeds.
    Puncture(PunctureV1),
    /// Use this key-encryption key for wrapping keys from now on. A quorum has the key.
    RotateRing(RotationV1),
    /// Replace subject keys that were wrapped under an older key-encryption key.
    Rewrap(RewrapV1),
    /// Record that no replica has these past key-encryption keys any more.
    SettleErasures(Vec<u64>),
    /// Take a step in copying state from one partition to another.
    Transfer(TransferV1),
    /// Record how far the channel with this id has been served.
    MoveCursor(ControlRevision, Box<CursorV1>),
    /// Record a notice, unless the same one is recorded.
    RecordNotice(Box<NoticeV1>),
    /// Record that a person has seen a decision without masks.
    RecordReveal(Box<RevealV1>),
}

/// A notice whose body names the person who has seen a decision.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RevealV1 {
    /// The notice.
    pub notice: NoticeV1,
    /// SHA-256(salt ‖ plaintext body).
    pub body_commitment: [u8; 32],
    /// The agent's key that sealed the body.
    pub sealing: KeyUseV1,
}

/// A step in copying state from one partition to another. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum TransferV1 {
    /// Stage the next bytes of a copy.
    Page {
        /// Their position in the copy. 0 begins a new one.
        offset: u64,
        /// The bytes.
        bytes: Vec<u8>,
    },
    /// Install the staged copy as the first rules of a new partition.
    LoadRules {
        /// True for the first partition of a home, which owns all slots. Others own none yet.
        owns_slots: bool,
    },
    /// Receiver of the handoff with this id: note erasures until its state is adopted.
    Expect(u64),
    /// Source of a handoff: give up those of the slots that can move, and freeze their state.
    Release {
        /// Id of the handoff.
        id: u64,
        /// The offered slots.
        slots: Vec<Slot>,
        /// Control revision from which the receiver has noted erasures. The source must have
        /// applied it.
        since: ControlRevision,
    },
    /// Receiver: install the staged copy as the state of the expected slots, and own them.
    Adopt,
    /// Source: drop the frozen state of the handoff with this id, which has ended.
    Forget(u64),
}

/// Repeats of a denial that the leader answered from memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RepeatedDenialsV1 {
    /// The agent.
    pub actor: ActorKeys,
    /// Leaf index of the denial.
    pub decision: u64,
    /// Number of repeats.
    pub count: u64,
}

/// The parent's answer about a lease, for the child's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeaseGrantV1 {
    /// The lease.
    pub lease: LeaseKey,
    /// Begin and end of this lifetime of the share, in the parent's log time; 0 and [`u64::MAX`]
    /// for stocks.
    pub life_ns: (u64, u64),
    /// Total units granted to this group in this lifetime.
    pub granted: u64,
    /// True if the parent had too little left and no other group could return anything.
    pub refused: bool,
    /// Nanoseconds until enough units are available; 0 if unknown. Any other value pauses renewals,
    /// also without a refusal.
    pub wait_ns: u64,
    /// True if the request was for a critical action.
    pub is_critical: bool,
    /// Units held back for the waiting action, as in the request.
    pub pinned: u64,
    /// Time for which they are held back, in nanoseconds.
    pub pinned_ns: u64,
    /// Units used by all partitions together, as reported to the parent.
    pub used: u64,
    /// Of these, the units reported by this group.
    pub told: u64,
}

/// The idempotency part of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RequestKey {
    /// Keyed hash of (tenant, request id).
    pub id: KeyedId,
    /// HMAC of the request's content. A different content under the same id is a conflict.
    pub content: [u8; 8],
    /// Time in the id, milliseconds since 1970. 0 if it has none: the log time of its decision then
    /// counts.
    pub issued_at_ms: u64,
    /// False if the node made the id. The group remembers it all the same, because the node retries
    /// with it and must not get a second decision.
    pub client_chosen: bool,
}

impl RequestKey {
    /// True if the id has no time of its own.
    pub fn is_undated(&self) -> bool {
        self.issued_at_ms == 0
    }

    /// Time of the request at this log time, in milliseconds since 1970. Log time counts instead of
    /// a missing time, and of one that is more than [`REQUEST_SKEW_MAX_MS`] ahead.
    pub fn issued_at(&self, now_ms: u64) -> u64 {
        let is_believed = self.issued_at_ms <= now_ms.saturating_add(REQUEST_SKEW_MAX_MS);
        if self.is_undated() || !is_believed { now_ms } else { self.issued_at_ms }
    }
}

/// Keyed ids of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ActorKeys {
    /// The slot. It is the first part of every key in state, so that a slot is one contiguous
    /// range.
    pub slot: Slot,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
}

/// Command to decide an action: ids, the actor's evaluation, costs, and the commitment to the
/// encrypted body.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecideV1 {
    /// Idempotency key.
    pub request: RequestKey,
    /// The agent.
    pub actor: ActorKeys,
    /// The session; none if absent.
    pub session: KeyedId,
    /// The cohort; none if absent.
    pub cohort: KeyedId,
    /// The tool's canonical name, the same for all its spellings.
    pub tool: KeyedId,
    /// Other names by which limits and holds know the tool, sorted: with its server, and the
    /// patterns that match it.
    pub also: Vec<KeyedId>,
    /// Control revision up to which `also` has all patterns. If a newer pattern is in force, apply
    /// calls the command stale.
    pub patterns_rev: ControlRevision,
    /// The person behind the agent; none if absent.
    pub user: KeyedId,
    /// The region that the client named, or the node's region.
    pub region: KeyedId,
    /// The resource; none if absent.
    pub resource: KeyedId,
    /// Kind of the action.
    pub kind: ActionKind,
    /// Costs by unit, including `requests`; sorted, each unit once.
    pub costs: Vec<CostV1>,
    /// Seconds of log time for which reserved costs may be held; 0 without a reservation.
    pub reserve_ttl_s: u32,
    /// How its reservation is charged.
    pub billing: BillingV1,
    /// Policy revision of the evaluation.
    pub policy_rev: ControlRevision,
    /// True if the canary of that revision made the evaluation, not the active bundle.
    pub by_canary: bool,
    /// Version of the agent's facts that policy used ([`crate::ledger::Ledger::agent_version`]).
    pub agent_version: [u8; 8],
    /// Findings of the agent's actor.
    pub evaluation: EvaluationV1,
    /// SHA-256(salt ‖ plaintext body).
    pub body_commitment: [u8; 32],
    /// Data for approvals.
    pub review: ApprovalInputV1,
    /// True if the action may use the part of a limit that is reserved for critical actions.
    pub is_critical: bool,
    /// True if the leader has already asked for missing shares of leased limits, see
    /// [`Subject::has_asked`](crate::quota::Subject::has_asked).
    pub has_asked: bool,
    /// Id of the region that is the same for all tenants (`hold::region_id`). Holds on
    /// regions use it.
    pub region_in_cluster: KeyedId,
    /// Score from the caller's model, 0..1000, if the tenant's setting is to blend it; otherwise
    /// none.
    pub model_score: Option<u16>,
    /// Keys that sealed the body; none for an unsealed body.
    pub sealing: Option<BodyEncryptionV1>,
    /// What the action adds to the memory of its session; nothing for most actions.
    pub marks: TaintUpdateV1,
}

/// What an action adds to the memory of its session, as short keyed digests ([`crate::taint`]).
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TaintUpdateV1 {
    /// Words of the user, and of trusted sources.
    pub trusted: Vec<u32>,
    /// Values that tools have returned as fields, and addresses that the agent wrote itself.
    pub listed: Vec<u32>,
    /// The action's tool, if a policy asks what came after it.
    pub tools: Vec<u32>,
    /// Addresses in other content, and the words of its orders.
    pub tainted: Vec<u32>,
    /// Name of the source of that content.
    pub source: u32,
    /// Paths of the files that the action writes, with what they hold.
    pub files: Vec<(u64, FileState)>,
}

/// How a reservation is charged.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BillingV1 {
    /// The price at which the cluster has turned the tokens of a model call into money.
    pub price: Option<Box<Price>>,
    /// True if an expiry charges all that is reserved, because the action has probably happened.
    pub charges_expiry: bool,
}

/// An amount of one unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CostV1 {
    /// Keyed id of the unit's name.
    pub unit: KeyedId,
    /// Number of units.
    pub amount: u64,
    /// True if reserved until the client reports the outcome, false if charged at once.
    pub is_reserved: bool,
}

impl DecideV1 {
    /// True if any cost is reserved.
    pub fn reserves(&self) -> bool {
        self.costs.iter().any(|cost| cost.is_reserved)
    }
}

/// Command to settle a reservation: the units used, or a release.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettleV1 {
    /// Slot of the agent with the reservation.
    pub slot: Slot,
    /// Tenant of the agent. The end of the reservation is remembered among its requests.
    pub tenant: KeyedId,
    /// Leaf index of the decision with the reservation.
    pub decision: u64,
    /// MAC of the outcome. The same outcome again is a duplicate, another one a conflict.
    pub content: [u8; 8],
    /// True to return everything. `used` is then empty.
    pub is_release: bool,
    /// Units used, each unit once. A missing unit counts as fully used.
    pub used: Vec<(KeyedId, u64)>,
}

impl SettleV1 {
    /// Creates a release.
    pub fn release((slot, tenant): (Slot, KeyedId), decision: u64, content: [u8; 8]) -> Self {
        Self { slot, tenant, decision, content, is_release: true, used: Vec::new() }
    }

    /// Units used of a unit with `held` reserved.
    pub fn used(&self, unit: KeyedId, held: u64) -> u64 {
        match self.used.iter().find(|(named, _)| *named == unit) {
            _ if self.is_release => 0,
            Some((_, used)) => *used,
            None => held,
        }
    }
}

/// Findings of detectors and policy, as integers.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct EvaluationV1 {
    /// Policy's verdict; `Allow` if no rule matched.
    pub verdict: VerdictOrAllow,
    /// Rules behind the verdict: first 8 bytes of SHA-256 of each rule's id, sorted, at most
    /// `REASONS_MAX`. Unless policy blocks the action, they have the obligations and approver groups of
    /// all matching rules.
    pub rules: Vec<[u8; 8]>,
    /// Detections, sorted by detector.
    pub detections: Vec<DetectionV1>,
    /// True if the action is privileged (code, system, model update).
    pub privileged: bool,
    /// True if nobody supervises the agent (`automated` in the context).
    pub automated: bool,
    /// Facts for the agent's behaviour profile.
    pub facts: ActionFactsV1,
    /// Effects of the action, as bits of `nethical_analysis::Effects`.
    pub effects: u16,
}

/// [`Verdict`] with the default `Allow`, for evaluations.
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
    /// The detector's number (see `detect`).
    pub detector: u8,
    /// 1..1000, or 0 for a detection that only records a danger.
    pub severity: u16,
}

/// Facts of the consecutive control revisions `from_rev + 1 ..= to_rev`.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApplyControlV1 {
    /// Revision that the group must have applied before.
    pub from_rev: ControlRevision,
    /// Revision of the group afterwards.
    pub to_rev: ControlRevision,
    /// One fact for each revision.
    pub facts: Vec<RevisedFact>,
}

/// Command to place or lift a hold on one agent.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct HoldCommandV1 {
    /// Idempotency key, as for decisions.
    pub request: RequestKey,
    /// The agent.
    pub actor: ActorKeys,
    /// Block or restrict; ignored when lifting.
    pub effect: HoldEffect,
    /// Nanoseconds of log time until it lapses; 0 for never.
    pub ttl_ns: u64,
    /// SHA-256(salt ‖ plaintext body). The body contains the reason.
    pub body_commitment: [u8; 32],
    /// Number of different approvers needed for the release. 0 means the same as 1. Ignored when
    /// lifting.
    pub approvers: u8,
    /// Permitted approvers; empty for anybody. Ignored when lifting.
    pub names: Vec<KeyedId>,
    /// Person who asks for the release, or none. Ignored when placing.
    pub approver: KeyedId,
    /// Authority of the caller who places or lifts it.
    pub authority: HoldAuthority,
    /// Newest control revision that the leader knew. Keys that the tenant creates later do not
    /// count for `names`. Ignored when lifting.
    pub control_rev: ControlRevision,
    /// The agent's key that sealed the body; none for an unsealed body.
    pub sealing: Option<KeyUseV1>,
}

/// Key of a lease: a limit's counter in one calendar window. The slot comes first, so that a slot
/// is one contiguous range.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct LeaseKey {
    /// Slot of the parent's group, see [`slot_of_lease`](crate::quota::lease::slot_of_lease).
    pub slot: Slot,
    /// The limit.
    pub limit: LimitNumber,
    /// Control revision that created the limit.
    pub born: ControlRevision,
    /// Id of the limit's key parts.
    pub key: KeyedId,
    /// Tenant whose capacity the lease takes, see [`BucketKey`](crate::quota::BucketKey).
    pub tenant: KeyedId,
    /// Budgets: start of the window, nanoseconds of log time since 1970. Other limits: 0. In a
    /// parent's accounts of flows: start of the share's lifetime.
    pub window_ns: u64,
}

/// Counters of a child's share. Within one lifetime of the share, they never fall.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CountersV1 {
    /// Start of this lifetime, in the parent's log time; 0 before the first one, and for stocks.
    pub born_ns: u64,
    /// Total units received.
    pub granted: u64,
    /// Total units returned.
    pub returned: u64,
    /// Units spent by the child's decisions. Parents use it only for flows. For a limit on live
    /// reservations it can fall.
    pub spent: u64,
    /// Log time of the child's last spending.
    pub spent_at_ns: u64,
}

impl CountersV1 {
    /// Units received, but neither spent nor returned.
    pub fn balance(&self) -> u64 {
        self.granted.saturating_sub(self.returned).saturating_sub(self.spent)
    }

    /// Units spent beyond those received, by settlements or ahead of grants.
    pub fn debt(&self) -> u64 {
        self.spent.saturating_sub(self.granted.saturating_sub(self.returned))
    }
}

/// A child's request to the parent of a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeaseDemandV1 {
    /// The lease.
    pub lease: LeaseKey,
    /// The child's group.
    pub child: u32,
    /// Counters of the child's share.
    pub counters: CountersV1,
    /// Smallest useful grant, in units.
    pub need: u64,
    /// Units that all waiting actions need together, at least `need`.
    pub waiting: u64,
    /// Most units that the child would use soon.
    pub want: u64,
    /// Units of the grant to hold back for the waiting actions.
    pub pinned: u64,
    /// Time to hold them back, in nanoseconds, see
    /// [`Leases::pin`](crate::quota::lease::Leases::pin).
    pub pinned_ns: u64,
    /// Units of the grant that will be spent at once.
    pub spends: u64,
    /// True if the child may get the reserved part of the limit.
    pub is_critical: bool,
    /// True if the child renews its share in advance and needs nothing yet, see
    /// [`renewal`](crate::quota::renewal).
    pub is_renewal: bool,
}

impl LeaseDemandV1 {
    /// Adds another action's need to the request. `need` becomes the smaller of both, because that
    /// is enough to help one of the actions.
    pub fn join(&mut self, other: &LeaseDemandV1) {
        self.need = self.need.min(other.need);
        self.waiting = self.waiting.saturating_add(other.waiting);
        self.want = self.want.max(other.want).max(self.waiting);
        self.pinned = self.pinned.saturating_add(other.pinned);
        self.pinned_ns = self.pinned_ns.max(other.pinned_ns);
        self.spends = self.spends.saturating_add(other.spends);
    }
}

/// Facts about an action's content for the agent's profile. The command carries these integers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ActionFactsV1 {
    /// Bytes of arguments and context together.
    pub bytes: u32,
    /// Labels of the data that the action reads, as bits of
    /// [`LABELS`](crate::agent::behaviour::LABELS).
    pub labels: u16,
    /// True if the action sends something outside.
    pub outside: bool,
    /// Entropy of the arguments in 1/32 bit (`nethical_analysis::detect::entropy`). None for short arguments.
    /// The profile does not use it.
    pub entropy: Option<u8>,
}

// Approvals in commands: what a decision says of them, and a person's answer.

/// Data of a decision for approvals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalInputV1 {
    /// Keyed digest of the exact action, without the approval that it names. None means that the
    /// action cannot be approved.
    pub digest: KeyedId,
    /// Leaf index of the approval that the action claims. 0 stands for an approval of another log,
    /// because no approval has the index 0.
    pub named: Option<u64>,
    /// The widened approval that covers the action, see [`ApprovalPatternV1`]. The leader finds it. The
    /// action need not name it.
    pub covered: Option<ApprovalClaimV1>,
    /// Policy's verdict after an approval: allow, or restrict if there are obligations.
    pub lifted: VerdictOrAllow,
    /// Life of an approval that this decision opens, in seconds of log time.
    pub ttl_s: u32,
}

/// The common part of all actions that a widened approval covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalPatternV1 {
    /// Keyed digest of the common content. None if only the exact action is covered.
    pub digest: KeyedId,
    /// Keyed ids of the arguments that may have any value. If all are none, all arguments may.
    pub any: [KeyedId; APPROVAL_ANY_MAX],
}

/// An action's claim on a widened approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalClaimV1 {
    /// Leaf index of the approval.
    pub approval: u64,
    /// Keyed digest of what the action has in common with those that the approval covers.
    pub digest: KeyedId,
}

/// Reach that a person's answer gives an approval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalScopeV1 {
    /// Number of actions that it may let through. 0 counts as 1.
    pub uses: u32,
    /// Seconds of log time until it expires. 0 keeps the time at which it expires anyway.
    pub ttl_s: u32,
    /// The actions that it covers.
    pub common: ApprovalPatternV1,
}

/// A person's answer to an approval.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalDecisionV1 {
    /// Slot of the agent that asked.
    pub slot: Slot,
    /// Leaf index of the decision that escalated.
    pub decision: u64,
    /// True to approve, false to deny.
    pub approves: bool,
    /// Keyed id of the approver. A denial by [`KeyedId::NONE`] only closes the approval.
    pub approver: KeyedId,
    /// Reach of the approval. Ignored for a denial.
    pub reach: ApprovalScopeV1,
    /// SHA-256(salt ‖ plaintext body). The body contains the approver's name and reason.
    pub body_commitment: [u8; 32],
    /// The agent's key that sealed the body; none for an unsealed body.
    pub sealing: Option<KeyUseV1>,
}
