//! The outcomes of ledger commands. Applying a command produces the same outcome on every replica.
//! Refusing a command is a normal outcome, not an error.

use nethical_protocol::charge::ChargeEffect;
use nethical_protocol::decision::{AgentStatus, ApprovalEvent, LimitMode, Verdict};
use nethical_protocol::detector::DetectorFailure;
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, LimitNumber, Slot};

use crate::command::{ArgumentFault, CostBasisV1, CountersV1, DetectionV1, LeaseDemandV1, LeaseKey, LifetimeTotalsV1};
use crate::quota::BucketKey;
use crate::subject::ErasedV1;

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum OutcomeV1 {
    /// An action was decided for the first time. Adds an audit leaf.
    Decided(DecidedV1),
    /// The request has already been executed. No audit leaf is added.
    Duplicate {
        /// Index of the audit leaf that recorded the first execution.
        leaf_index: u64,
        /// The partition whose log contains that leaf, if the agent has since moved to another
        /// partition.
        group: Option<GroupId>,
    },
    /// The request id was already used with different content. No audit leaf is added.
    Conflict {
        /// Index of the audit leaf that recorded the first use of the request id.
        leaf_index: u64,
        /// The partition whose log contains that leaf, if the agent has since moved to another
        /// partition.
        group: Option<GroupId>,
    },
    /// The request is too old for the deduplication table to tell whether it was already executed.
    /// No audit leaf is added.
    TooOld {
        /// Requests issued at or before this time, in milliseconds since the Unix epoch, are
        /// refused.
        low_water_ms: u64,
    },
    /// The evaluation no longer matches the state and must be repeated. Nothing is charged, and no
    /// audit leaf is added.
    Stale(Stale),
    /// This partition has not learned of the tenant yet. No audit leaf is added.
    UnknownTenant,
    /// A new agent cannot be admitted, because its tenant has too many agents that are terminated
    /// or under a hold. Such agents cannot be evicted to make room. No audit leaf is added.
    AgentsFull,
    /// A hold was placed or lifted. Adds an audit leaf.
    HoldChanged {
        /// Status of the agent after the change.
        status: AgentStatus,
        /// The agent's epoch after the change. The epoch is incremented whenever the agent's status
        /// or hold changes.
        epoch: u64,
        /// Number of approvers still needed to release the agent. It is 0 if the agent has no hold,
        /// or if one caller can lift the hold alone.
        missing_approvers: u8,
    },
    /// Configuration updates from the control group were applied. Adds an audit leaf.
    ControlApplied {
        /// Control revision of the partition after the change.
        revision: ControlRevision,
    },
    /// The command needs no audit leaf and has no result, for example a tick or a batch of control
    /// updates that was already applied.
    NoEffect,
    /// The action would be allowed, but this partition's leases on shared limits are too small.
    ///
    /// The leader must immediately send the listed lease requests to the parent partitions and then
    /// evaluate the action again. The list is sorted by limit number and has between 1 and
    /// `LIMITS_MATCHING_MAX` entries. In the meantime, units that the partition has already leased
    /// may be pinned for this action. Nothing is charged, and no audit leaf is added.
    LeaseShort(Vec<LeaseDemandV1>),
    /// This partition, as the parent, responded to a lease request. No audit leaf is added.
    LeaseGranted {
        /// Start and end of the period for which the child's lease is valid (its lifetime). See
        /// [`GrantResult`](crate::quota::lease::GrantResult).
        lifetime_ns: (u64, u64),
        /// Total units granted to the child during the lease's current lifetime.
        granted: u64,
        /// Nanoseconds until enough units are available, or 0 if they are available now or the time
        /// is unknown.
        wait_ns: u64,
        /// Units that are neither used nor leased after this grant.
        free_units: u64,
        /// Other child partitions that may still hold units of the limit.
        other_children: Vec<u32>,
        /// Total usage of the limit that all partitions have reported so far.
        used: u64,
        /// The part of `used` that was spent under leases that are closed.
        closed: u64,
    },
    /// This partition, as the parent, has no room for a counter or its lease. No audit leaf is added.
    LeaseTableFull,
    /// A step of closing leases was applied. Contains the lifetimes that are ready for the next step. No
    /// audit leaf is added.
    LeasesClosed(Vec<(LeaseKey, LifetimeTotalsV1)>),
    /// This partition, as a child, received or returned leased units. No audit leaf is added.
    LeaseChanged(CountersV1),
    /// A reservation was settled. Adds an audit leaf.
    Settled(SettledV1),
    /// Identical requests that the leader denied from its cache were recorded. Adds an audit leaf.
    RepeatsRecorded,
    /// The reservation does not exist, ended too long ago, or expired before its slot moved. No audit
    /// leaf is added.
    NoReservation,
    /// An approval was granted, denied or closed. Adds an audit leaf.
    Reviewed(ApprovalResolvedV1),
    /// The approval does not exist, or ended too long ago. No audit leaf is added.
    NoApproval,
    /// The key-encryption keys changed, or the data subjects' keys that they wrap changed. No audit
    /// leaf is added.
    KeysChanged,
    /// The keys of these data subjects were destroyed. The list has between 1 and
    /// [`ERASED_PER_LEAF`](crate::subject::ERASED_PER_LEAF) entries. Adds an audit leaf.
    Erased(Vec<ErasedV1>),
    /// A step of a state transfer between partitions took effect. No audit leaf is added.
    Transferred,
    /// This partition does not currently own the agent's hash slot, so the command was not
    /// executed. No audit leaf is added.
    SlotElsewhere,
    /// A notice, which reports an event other than a decision, was recorded. Adds an audit leaf.
    NoticeRecorded,
    /// A charge without a reservation was recorded. The list contains the matching budgets, sorted
    /// by limit number. Adds an audit leaf.
    Charged(Vec<ChargedLimitV1>),
    /// An adjustment was refused, because no budget matches or the listed budgets cannot be
    /// changed. No audit leaf is added.
    ChargeRefused(Vec<ChargedLimitV1>),
    /// Targets were approved or revoked. Adds an audit leaf.
    TargetsChanged {
        /// Log time at which the targets expire, in nanoseconds, or 0 if they were revoked.
        until_ns: u64,
    },
}

impl OutcomeV1 {
    /// Returns `true` if the outcome adds a leaf to the audit log.
    pub fn adds_leaf(&self) -> bool {
        matches!(
            self,
            Self::Decided(_)
                | Self::HoldChanged { .. }
                | Self::ControlApplied { .. }
                | Self::Settled(_)
                | Self::Charged(_)
                | Self::RepeatsRecorded
                | Self::Reviewed(_)
                | Self::TargetsChanged { .. }
                | Self::Erased(_)
                | Self::NoticeRecorded
        )
    }
}

/// The effect of a charge without a reservation on one budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChargedLimitV1 {
    /// The budget's counter.
    pub key: BucketKey,
    /// Keyed id of the budget's unit.
    pub unit: KeyedId,
    /// The charge's amount in that unit.
    pub amount: i64,
    /// Units that this partition had spent in the current window before the charge.
    pub spent: u64,
    /// Whether the amount is applied, or else the reason why it is not.
    pub effect: ChargeEffect,
    /// State of the budget after the command. Its `violated` flag is never set.
    pub quota: QuotaV1,
}

/// The reason why a command was rejected as stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Stale {
    /// The command was proposed in a different Raft term.
    Term,
    /// The action was evaluated with a policy revision or bundle that no longer applies to the
    /// agent.
    Policy,
    /// The part of the agent's state that policy can see has changed.
    Agent,
    /// The session's taint-tracking state has changed.
    Session,
    /// No policy bundle is active.
    NoPolicy,
    /// The audit body was encrypted with a key that is no longer the current key of the agent or
    /// person that the body concerns.
    Keys,
    /// Since the command was built, a tenant's settings have changed, or a limit or hold with a
    /// tool pattern has been set.
    Patterns,
}

/// A decision. Its verdict is the most severe of the verdicts from policy, the agent's status,
/// holds, limits and the risk tier.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecidedV1 {
    /// The final verdict.
    pub verdict: Verdict,
    /// Up to `REASONS_MAX` reasons for the verdict, most severe first.
    pub reasons: Vec<ReasonV1>,
    /// The stricter verdict that would have applied without observe mode, and its reasons.
    pub observed: Option<(Verdict, Vec<ReasonV1>)>,
    /// Status of the agent after the decision.
    pub status: AgentStatus,
    /// The agent's epoch after the decision. The epoch is incremented whenever the agent's status
    /// or hold changes.
    pub epoch: u64,
    /// Risk score of the action, from 0 to 1000, taking the agent's history into account.
    pub risk: u16,
    /// The risk tier of the user, session or agent after the decision.
    pub tier: RiskTier,
    /// The five components of the risk score, each from 0 to 1000: behaviour, severity, frequency,
    /// recency and decayed history.
    pub risk_components: [u16; 5],
    /// The state of every limit that matched the action, sorted by limit number.
    pub quota: Vec<QuotaV1>,
    /// Nanoseconds until the action would be within all exceeded limits. It is 0 if no limit is
    /// exceeded or if waiting would not help.
    pub retry_after_ns: u64,
    /// Latest control revision that the partition had applied.
    pub control_rev: ControlRevision,
    /// Behavioural findings for this action, sorted by detector number (see `behaviour`).
    pub findings: Vec<DetectionV1>,
    /// Leases for which the leader should contact the parent partition in the background. The list
    /// is sorted by limit number, has at most `LIMITS_MATCHING_MAX` entries and is not stored in
    /// the audit leaf.
    pub prefetches: Vec<LeasePrefetchV1>,
}

impl DecidedV1 {
    /// Returns the verdict that would have applied without observe mode. Trust is learned from this
    /// verdict, so that an observed attack is still stopped once verdicts are enforced.
    pub fn strictest_verdict(&self) -> Verdict {
        self.observed.as_ref().map_or(self.verdict, |(verdict, _)| *verdict)
    }
}

/// A reason for a verdict in compact form. The HTTP and QUIC APIs render it as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ReasonV1 {
    /// Policy produced this verdict. The evaluation lists the rules that matched.
    Policy(Verdict),
    /// The agent is restricted, quarantined or terminated.
    AgentState(AgentStatus),
    /// An operator has placed a hold on the agent.
    AgentHold,
    /// The tenant-wide or cluster-wide hold with this id matches the action.
    Hold(ControlRevision),
    /// A limit is exhausted.
    QuotaExceeded(LimitNumber),
    /// The action costs more than the limit's cap.
    CostAboveCap(LimitNumber),
    /// The risk score is in this tier, which restricts the action.
    RiskTier(RiskTier),
    /// The agent or its tenant has reached its maximum number of live reservations, or the action
    /// would reserve units on too many counters.
    ReservationsFull,
    /// This automatic quarantine rule has placed a hold on the agent.
    AutomaticHold(RuleNumber),
    /// The escalation created an approval that expires at this log time.
    ApprovalOpened(u64),
    /// The agent or its tenant has reached its maximum number of approvals.
    ApprovalsFull,
    /// The approval with this leaf index allowed the escalated action.
    Approved(u64),
    /// The action shares the pending approval with this leaf index.
    ApprovalPending(u64),
    /// An approver denied the action. The value is the leaf index of the denial.
    ApprovalDenied(u64),
    /// The caller expected the approval with this leaf index, which was used, cancelled or closed, or is
    /// no longer stored.
    ApprovalEnded(u64),
    /// Approved targets lifted the escalation.
    ApprovedTargets,
    /// This limit needs a new counter for the action, but the tenant has reached its maximum number
    /// of counters.
    CountersFull(LimitNumber),
    /// The agent has repeated the same calls at least this many times in a row.
    Repetition(u16),
    /// The external detector did not scan the action.
    DetectorFailed(DetectorFailure),
    /// This monetary limit applies to the call, but the call has no cost in the limit's
    /// currency.
    Unpriced(LimitNumber),
    /// This action placed an automatic hold on its user or session. The value is the quarantine rule,
    /// or `None` if policy terminated the user or session.
    OffenderHoldPlaced(Option<RuleNumber>),
    /// The action's user or session was already under an automatic hold.
    OffenderHold,
    /// There is no room to store the violation or hold of the action's user or session.
    OffendersFull,
    /// This limit applies to the action, but cannot read the arguments that it counts.
    Uncountable(LimitNumber, ArgumentFault),
    /// The caller expected the approval with this leaf index, which has expired.
    ApprovalExpired(u64),
}

/// A transition of an approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalResolvedV1 {
    /// The kind of transition.
    pub event: ApprovalEvent,
    /// Audit leaf index of the decision that escalated the action.
    pub decision: u64,
    /// Hash slot of the agent.
    pub slot: Slot,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
    /// Keyed digest of the action.
    pub digest: KeyedId,
    /// Keyed id of the approver, or [`KeyedId::NONE`] if no approver caused the transition.
    pub approver: KeyedId,
}

/// How a reservation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[repr(u8)]
pub enum ReservationOutcomeV1 {
    /// The used units were charged.
    Committed = 0,
    /// All units were returned.
    Released = 1,
    /// The reservation expired without a settlement. An estimate was charged.
    Expired = 2,
    /// A settlement arrived after expiry, and its actual usage replaced the amount charged at
    /// expiry.
    Late = 3,
}

impl ReservationOutcomeV1 {
    /// All variants. Audit leaves encode a variant as its index in this array.
    pub const ALL: [ReservationOutcomeV1; 4] = [
        ReservationOutcomeV1::Committed,
        ReservationOutcomeV1::Released,
        ReservationOutcomeV1::Expired,
        ReservationOutcomeV1::Late,
    ];

    /// Returns the name used in JSON.
    pub fn as_str(self) -> &'static str {
        ["committed", "released", "expired", "late"][self as usize]
    }
}

/// A reservation that has been settled or has expired.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettledV1 {
    /// How the reservation ended.
    pub outcome: ReservationOutcomeV1,
    /// Audit leaf index of the decision that created the reservation.
    pub decision: u64,
    /// Hash slot of the agent.
    pub slot: Slot,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
    /// MAC of the settlement's content.
    pub content: [u8; 8],
    /// One `(unit, reserved, used)` tuple for each unit of measure, sorted by unit. In a late
    /// settlement, `reserved` is the amount that was charged on expiry.
    pub costs: Vec<(KeyedId, u64, u64)>,
    /// How the used amounts were determined.
    pub basis: CostBasisV1,
    /// The state of every active limit on which units were reserved, sorted by limit number.
    pub quota: Vec<SettledQuotaV1>,
}

/// One limit's state after a reservation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettledQuotaV1 {
    /// State of the limit. Its `violated` flag is never set.
    pub quota: QuotaV1,
    /// Units that were used in excess of the reservation but not charged, because the limit's
    /// `overrun` setting does not charge such excess.
    pub uncharged: u64,
}

/// Risk tiers: low < 250 ≤ normal < 500 ≤ high < 750 ≤ elevated.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
#[repr(u8)]
pub enum RiskTier {
    /// Scores below 250.
    #[default]
    Low = 0,
    /// Scores from 250 to 499.
    Normal = 1,
    /// Scores from 500 to 749.
    High = 2,
    /// Scores of 750 and above.
    Elevated = 3,
}

impl RiskTier {
    /// All variants. Audit leaves encode a variant as its index in this array.
    pub const ALL: [RiskTier; 4] = [RiskTier::Low, RiskTier::Normal, RiskTier::High, RiskTier::Elevated];

    /// Returns the name used in JSON.
    pub fn as_str(self) -> &'static str {
        ["low", "normal", "high", "elevated"][self as usize]
    }

    /// Returns the tier that contains `score`.
    pub fn of(score: u16) -> Self {
        Self::ALL[usize::from(score / 250).min(3)]
    }
}

/// One limit's state after the decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuotaV1 {
    /// Number of the limit.
    pub limit: LimitNumber,
    /// The burst size of a rate limit, or the cap of any other limit.
    pub cap: u64,
    /// Units left after the decision.
    pub remaining: u64,
    /// Nanoseconds until the full amount is available again, or `u64::MAX` if it never will be.
    pub reset_ns: u64,
    /// Whether the limit blocked the action. In shadow and soft mode, whether it would have done
    /// so.
    pub violated: bool,
    /// Whether the limit is enforced or only counts usage.
    pub mode: LimitMode,
}

/// Permanent id of an automatic quarantine rule. The lowest byte is the rule's 1-based position in
/// its rule set, and the higher bytes are the control revision that stored the set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RuleNumber(pub u64);

impl RuleNumber {
    pub(crate) fn of(revision: ControlRevision, position: usize) -> Self {
        Self(revision.0 << 8 | (position as u64 + 1) & 0xff)
    }

    /// Returns the control revision that stored the rule.
    pub fn revision(self) -> u64 {
        self.0 >> 8
    }

    /// Returns the rule's 1-based position in its rule set.
    pub fn position(self) -> u64 {
        self.0 & 0xff
    }
}

/// A lease for which the leader should contact the parent partition in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeasePrefetchV1 {
    /// Key of the lease.
    pub lease: LeaseKey,
    /// Whether the request is for a critical action. Such an action may also use the part of the
    /// limit that is set aside for critical actions.
    pub is_critical: bool,
}
