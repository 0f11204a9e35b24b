//! Outcomes of commands. Apply gives the same outcome on every replica. A refusal is an outcome,
//! not an error.

use nethical_protocol::decision::{AgentStatus, LimitMode, Verdict};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, LimitNumber, Slot};

use crate::command::{CountersV1, DetectionV1, LeaseDemandV1, LeaseKey};
use crate::subject::ErasedV1;

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum OutcomeV1 {
    /// A decision was executed for the first time. Adds a leaf.
    Decided(DecidedV1),
    /// The request was executed before. No new leaf.
    Duplicate {
        /// Leaf index of the first execution.
        leaf_index: u64,
        /// Partition whose log has that leaf, if the agent has moved since.
        group: Option<GroupId>,
    },
    /// The same request id came with another content. No leaf.
    Conflict {
        /// Leaf index of the first execution.
        leaf_index: u64,
        /// Partition whose log has that leaf, if the agent has moved since.
        group: Option<GroupId>,
    },
    /// The request's time is older than the tenant's memory. No leaf.
    TooOld {
        /// Requests at or before this time are refused, milliseconds since 1970.
        low_water_ms: u64,
    },
    /// The evaluation no longer matches the state and must be repeated. No leaf, no charge.
    Stale(Stale),
    /// This group does not know the tenant yet. No leaf.
    UnknownTenant,
    /// The agent is new, and its tenant has so many held or terminated agents that it gets no new
    /// one. No leaf.
    AgentsFull,
    /// A hold was placed or lifted. Adds a leaf.
    HoldChanged {
        /// Status of the agent after the change.
        status: AgentStatus,
        /// Epoch of the agent after the change.
        epoch: u64,
        /// Approvers still needed for the release; 0 without a hold, or if one is enough.
        missing: u8,
    },
    /// Control facts were applied. Adds a leaf.
    ControlApplied {
        /// Control revision of the group after the change.
        revision: ControlRevision,
    },
    /// Nothing changed (a tick, or control facts already applied). No leaf.
    NoEffect,
    /// The action would be allowed, but this group's shares of leased limits are too small. The
    /// leader must send these requests to the parents at once and then evaluate again. They are
    /// sorted by limit number, from one to `LIMITS_MATCHING_MAX`. No leaf, no charge. The group
    /// briefly holds back the shares that it already has.
    LeaseShort(Vec<LeaseDemandV1>),
    /// The parent answered a request for a lease. No leaf.
    LeaseGranted {
        /// Begin and end of this lifetime of the child's share, see
        /// [`Granted`](crate::quota::lease::Granted).
        life_ns: (u64, u64),
        /// Total units granted to the child in this lifetime.
        granted: u64,
        /// Units that the child holds less, according to its request.
        freed: u64,
        /// Nanoseconds until enough units are available; 0 if they are available now or the time is
        /// unknown.
        wait_ns: u64,
        /// Other groups that may hold some of the rest.
        others: Vec<u32>,
        /// Units used by all groups together, as far as reported.
        used: u64,
    },
    /// The child received or returned a share. No leaf.
    LeaseChanged(CountersV1),
    /// A reservation was settled. Adds a leaf.
    Settled(SettledV1),
    /// Repeats of a denial were recorded. Adds a leaf.
    RepeatsNoted,
    /// The reservation does not exist, or ended too long ago. No leaf.
    NoReservation,
    /// An approval was granted or denied. Adds a leaf.
    Reviewed(ApprovalResolvedV1),
    /// The approval does not exist, or ended too long ago. No leaf.
    NoApproval,
    /// Key-encryption keys, or the wrapping of subject keys, changed. No leaf.
    KeysChanged,
    /// The keys of these subjects were destroyed. Adds a leaf. At least one, at most
    /// [`ERASED_PER_LEAF`](crate::subject::ERASED_PER_LEAF).
    Erased(Vec<ErasedV1>),
    /// A step of a transfer between partitions took effect. No leaf.
    Transferred,
    /// The agent's slot is not decided in this partition now. Nothing was executed. No leaf.
    SlotElsewhere,
    /// A notice was recorded. Adds a leaf.
    Noticed,
}

impl OutcomeV1 {
    /// True if the outcome adds a leaf.
    pub fn makes_leaf(&self) -> bool {
        matches!(
            self,
            Self::Decided(_)
                | Self::HoldChanged { .. }
                | Self::ControlApplied { .. }
                | Self::Settled(_)
                | Self::RepeatsNoted
                | Self::Reviewed(_)
                | Self::Erased(_)
                | Self::Noticed
        )
    }
}

/// Reason why an evaluation is stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Stale {
    /// It was proposed in another term.
    Term,
    /// It used another policy revision than the one in force.
    Policy,
    /// The part of the agent's state that policy can see has changed.
    Agent,
    /// No policy is in force.
    NoPolicy,
    /// The body was encrypted under a key that is not the subject's current one.
    Keys,
    /// The proposer did not know the newest pattern of tools in a limit or hold, or the newest
    /// settings of a tenant.
    Patterns,
}

/// A decision: `max(policy, state, holds, limits, risk tier)`.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecidedV1 {
    /// The final verdict.
    pub verdict: Verdict,
    /// Reasons, most severe first, at most `REASONS_MAX`.
    pub reasons: Vec<ReasonV1>,
    /// Status of the agent after the decision.
    pub status: AgentStatus,
    /// Epoch of the agent after the decision.
    pub epoch: u64,
    /// Risk of the action with the agent's history, 0..1000. In the gray zone, blended with a
    /// model's score if the command has one.
    pub risk: u16,
    /// Tier of the agent's profile after the decision. Profiles learn only the rules' score.
    pub tier: RiskTier,
    /// Terms of the risk sum: behaviour, severity, frequency, recency, each 0..1000, then the
    /// decayed history.
    pub risk_terms: [u16; 5],
    /// Every limit that matched, sorted by number.
    pub quota: Vec<QuotaV1>,
    /// Nanoseconds until every violated limit would pass; 0 if none is violated or waiting does not
    /// help.
    pub retry_after_ns: u64,
    /// Latest control revision that the group had applied.
    pub control_rev: ControlRevision,
    /// Unusual behaviour in this action, sorted by detector (see `behaviour`).
    pub findings: Vec<DetectionV1>,
    /// Shares about which the leader should ask their parents in the background. At most
    /// `LIMITS_MATCHING_MAX`, by limit number. Not in the leaf.
    pub ahead: Vec<LeasePrefetchV1>,
}

/// A reason as a number. The HTTP and QUIC APIs turn it into text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ReasonV1 {
    /// The policy's verdict. The evaluation names the rules.
    Policy(Verdict),
    /// The agent's status.
    AgentState(AgentStatus),
    /// A hold on the agent.
    AgentHold,
    /// A hold on the tenant or the cluster, by id.
    Hold(ControlRevision),
    /// A limit is exhausted.
    QuotaExceeded(LimitNumber),
    /// The action costs more than the limit's cap.
    CostAboveCap(LimitNumber),
    /// The agent's risk tier.
    RiskTier(RiskTier),
    /// The agent or its tenant has as many live reservations as it may, or the action would hold
    /// too many counters.
    ReservationsFull,
    /// A rule of automatic quarantine holds the agent.
    AutomaticHold(RuleNumber),
    /// The escalation opened an approval that expires at this log time.
    ApprovalOpened(u64),
    /// The agent or its tenant has as many approvals as it may.
    ApprovalsFull,
    /// The approval with this leaf index lifted the escalation.
    Approved(u64),
    /// The approval with this leaf index is invalid.
    InvalidApproval(InvalidApproval, u64),
    /// A limit needs another counter, and the tenant has as many as it may.
    CountersFull(LimitNumber),
    /// The agent makes the same call again and again, at least this many times in a row.
    Repetition(u16),
    /// The risk is a blend of two scores.
    Blended {
        /// Score of the rules.
        rule: u16,
        /// Score of the caller's model.
        model: u16,
    },
    /// This limit of money binds the model call, which has no cost in its currency.
    Unpriced(LimitNumber),
}

/// Reason why an action's approval is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[repr(u8)]
pub enum InvalidApproval {
    /// It does not exist, belongs to another agent, or was forgotten.
    Unknown = 0,
    /// It is not decided yet.
    Pending = 1,
    /// It was denied.
    Denied = 2,
    /// It has expired.
    Expired = 3,
    /// It was used before.
    Used = 4,
    /// It belongs to another action.
    Mismatch = 5,
    /// The policy has changed since it was opened.
    Invalidated = 6,
}

impl InvalidApproval {
    /// All reasons. The position is the number in leaves.
    pub const ALL: [InvalidApproval; 7] = [
        InvalidApproval::Unknown,
        InvalidApproval::Pending,
        InvalidApproval::Denied,
        InvalidApproval::Expired,
        InvalidApproval::Used,
        InvalidApproval::Mismatch,
        InvalidApproval::Invalidated,
    ];
}

/// An answered or expired approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalResolvedV1 {
    /// Approved, denied or expired.
    pub state: ApprovalState,
    /// Leaf index of the decision that escalated.
    pub decision: u64,
    /// Slot of the agent.
    pub slot: Slot,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// Keyed digest of the action.
    pub digest: KeyedId,
    /// Approver; none if it expired.
    pub approver: KeyedId,
}

/// Kind of a reservation's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[repr(u8)]
pub enum ReservationEndV1 {
    /// The used units were charged.
    Committed = 0,
    /// All units were returned.
    Released = 1,
    /// The time was over without a settlement. All units were returned, or else all were charged.
    Expired = 2,
    /// The used units replaced those that an expiry had charged.
    Late = 3,
}

impl ReservationEndV1 {
    /// All kinds. The position is the number in leaves.
    pub const ALL: [ReservationEndV1; 4] =
        [ReservationEndV1::Committed, ReservationEndV1::Released, ReservationEndV1::Expired, ReservationEndV1::Late];

    /// The JSON word.
    pub fn as_str(self) -> &'static str {
        ["committed", "released", "expired", "late"][self as usize]
    }
}

/// The end of a reservation.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettledV1 {
    /// Kind of the end.
    pub end: ReservationEndV1,
    /// Leaf index of the decision with the reservation.
    pub decision: u64,
    /// Slot of the agent.
    pub slot: Slot,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// MAC of the settlement's content.
    pub content: [u8; 8],
    /// (unit, reserved, used), sorted by unit.
    pub costs: Vec<(KeyedId, u64, u64)>,
    /// Every limit in force that had a part of the reservation, by number.
    pub quota: Vec<SettledQuotaV1>,
}

/// One limit's state after a reservation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettledQuotaV1 {
    /// State of the limit. Never violated.
    pub quota: QuotaV1,
    /// Units used beyond the reservation that the limit's overrun policy does not charge.
    pub uncharged: u64,
}

/// Risk tiers: low < 250 ≤ normal < 500 ≤ high < 750 ≤ elevated.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
#[repr(u8)]
pub enum RiskTier {
    /// Below 250.
    #[default]
    Low = 0,
    /// 250..499.
    Normal = 1,
    /// 500..749.
    High = 2,
    /// 750 and above.
    Elevated = 3,
}

impl RiskTier {
    /// All tiers. The position is the number in leaves.
    pub const ALL: [RiskTier; 4] = [RiskTier::Low, RiskTier::Normal, RiskTier::High, RiskTier::Elevated];

    /// The JSON word.
    pub fn as_str(self) -> &'static str {
        ["low", "normal", "high", "elevated"][self as usize]
    }

    /// The tier of a score.
    pub fn of(score: u16) -> Self {
        Self::ALL[usize::from(score / 250).min(3)]
    }
}

/// One limit's state after the decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuotaV1 {
    /// The limit.
    pub limit: LimitNumber,
    /// Burst (rate) or cap (others).
    pub cap: u64,
    /// Units left after the decision.
    pub remaining: u64,
    /// Nanoseconds until the full amount is available again; `u64::MAX` for never.
    pub reset_ns: u64,
    /// True if it refused the action, or would have refused it in shadow and soft mode.
    pub violated: bool,
    /// Enforce, or only count.
    pub mode: LimitMode,
}

/// Permanent number of a rule: the control revision that set it and, in the lowest byte, its
/// position in the set, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RuleNumber(pub u64);

impl RuleNumber {
    pub(crate) fn of(revision: ControlRevision, position: usize) -> Self {
        Self(revision.0 << 8 | (position as u64 + 1) & 0xff)
    }

    /// The control revision that set the rule.
    pub fn revision(self) -> u64 {
        self.0 >> 8
    }

    /// The rule's position in its set, from 1.
    pub fn place(self) -> u64 {
        self.0 & 0xff
    }
}

/// State of an approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[repr(u8)]
pub enum ApprovalState {
    /// Not decided yet.
    Pending = 0,
    /// The agent may do the action once.
    Approved = 1,
    /// The agent may not do the action.
    Denied = 2,
    /// Not decided in time, or not used in time.
    Expired = 3,
    /// An action was allowed because of it.
    Used = 4,
    /// Nobody waits for it any more, because the agent's user has dealt with the question.
    Closed = 5,
}

impl ApprovalState {
    /// All states. The position is the number in snapshots and leaves.
    pub const ALL: [ApprovalState; 6] = [
        ApprovalState::Pending,
        ApprovalState::Approved,
        ApprovalState::Denied,
        ApprovalState::Expired,
        ApprovalState::Used,
        ApprovalState::Closed,
    ];

    /// The JSON word.
    pub fn as_str(self) -> &'static str {
        ["pending", "approved", "denied", "expired", "used", "closed"][self as usize]
    }

    /// True if the state may still change.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Pending | Self::Approved)
    }
}

/// A share whose parent the leader should ask in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeasePrefetchV1 {
    /// The lease.
    pub lease: LeaseKey,
    /// True if asked for an action that may use the reserved part of the limit.
    pub is_critical: bool,
}
