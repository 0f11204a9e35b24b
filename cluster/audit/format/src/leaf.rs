//! Leaves of the audit log. A leaf is the permanent part of an audit record: a header and the
//! outcome of a command's first execution. The encoding is canonical, so that independent verifiers
//! can reproduce it.
//!
//! Fields are encoded in a fixed order without padding, and integers are little endian. Each list
//! starts with a `u8` count. A leaf is at most 1 KiB long. It contains only keyed ids (HMAC
//! pseudonyms) and numbers, never names or text. The layout is frozen, so any change requires a new
//! version byte.

use bitflags::bitflags;

use nethical_protocol::ids::KeyedId;

pub mod codec;

pub use codec::LeafError;

/// A decoded leaf in version 1 of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafV1 {
    /// The Raft group that owns the log.
    pub group: u32,
    /// The era in which the leaf was written. Each restore from a backup starts a new era.
    pub era: u32,
    /// Zero-based index of the leaf in the log.
    pub leaf_index: u64,
    /// Log time in nanoseconds since the Unix epoch.
    pub now_ns: u64,
    /// Term of the Raft log entry that produced the leaf.
    pub term: u64,
    /// Commitment to the body: SHA-256(salt ‖ plaintext body), or SHA-256(body) for a body without
    /// personal data.
    pub body_commitment: [u8; 32],
    /// The recorded event.
    pub event: LeafEvent,
}

/// The event that a leaf records. Its encoded kind byte is the variant's position in this enum,
/// starting at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeafEvent {
    /// A decision was made on an action.
    Decision(Box<DecisionLeaf>),
    /// The partition applied updates to the control state.
    Control {
        /// Control revision before the change.
        from_rev: u64,
        /// Control revision after the change.
        to_rev: u64,
    },
    /// An agent-scoped hold was placed.
    HoldPlaced(HoldLeaf),
    /// An agent-scoped hold was lifted.
    HoldLifted(HoldLeaf),
    /// A new era started. This is the first leaf that is written after a restore.
    EraOpened {
        /// Size of the log that this era continues; 0 for the first era.
        old_size: u64,
        /// Root hash of the log that this era continues.
        old_root: [u8; 32],
    },
    /// A reservation was settled or has expired.
    ReservationEnded(Box<ReservationLeaf>),
    /// An approval was granted, denied or closed, or has expired.
    ApprovalDecided(ApprovalLeaf),
    /// An agent repeated a denied action, and the leader responded from its cache.
    DenialsRepeated(RepeatedDenialsLeaf),
    /// Subject keys were destroyed, so data that was encrypted with them can no longer be
    /// decrypted.
    SubjectsErased(Vec<ErasedLeaf>),
    /// An event that users are notified of and that no other leaf records, such as a budget
    /// warning.
    Notice(NoticeLeaf),
}

impl LeafEvent {
    /// Returns `(slot, tenant, agent)` if the event concerns one agent. The event's body is
    /// encrypted with that agent's key.
    pub fn agent(&self) -> Option<(u16, KeyedId, KeyedId)> {
        match self {
            Self::Decision(found) => Some((found.slot, found.tenant, found.agent)),
            Self::HoldPlaced(hold) | Self::HoldLifted(hold) => Some((hold.slot, hold.tenant, hold.agent)),
            Self::ReservationEnded(ended) => Some((ended.slot, ended.tenant, ended.agent)),
            Self::ApprovalDecided(decided) => Some((decided.slot, decided.tenant, decided.agent)),
            Self::DenialsRepeated(repeats) => Some((repeats.slot, repeats.tenant, repeats.agent)),
            Self::Notice(notice) => Some((notice.slot, notice.tenant, notice.agent)),
            Self::Control { .. } | Self::EraOpened { .. } | Self::SubjectsErased(_) => None,
        }
    }
}

/// The record of a decision: the request, agent, action, findings and verdict.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DecisionLeaf {
    /// Keyed hash of the request id.
    pub request: KeyedId,
    /// HMAC of the request's content.
    pub request_content: [u8; 8],
    /// Timestamp contained in the request id, in milliseconds since the Unix epoch.
    pub issued_at_ms: u64,
    /// Whether the client chose the request id.
    pub client_chosen: bool,
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant. In this and the following ids, [`KeyedId::NONE`] means that there is
    /// no name.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Keyed id of the session.
    pub session: KeyedId,
    /// Keyed id of the cohort.
    pub cohort: KeyedId,
    /// Keyed id of the action's name.
    pub tool: KeyedId,
    /// Keyed id of the region.
    pub region: KeyedId,
    /// Keyed id of the resource.
    pub resource: KeyedId,
    /// The kind of action, as an index into `ActionKind::ALL`.
    pub action_kind: u8,
    /// Control revision that set the active policy, including its canary bundle.
    pub policy_rev: u64,
    /// Latest control revision that the group had applied.
    pub control_rev: u64,
    /// The policy's verdict, as an index into `Verdict::ALL`.
    pub policy_verdict: u8,
    /// The final verdict, as an index into `Verdict::ALL`.
    pub verdict: u8,
    /// The agent's status after the decision, as an index into `AgentStatus::ALL`.
    pub status: u8,
    /// The agent's epoch after the decision.
    pub epoch: u64,
    /// Properties of the action and of its evaluation.
    pub flags: DecisionFlags,
    /// Risk score, from 0 to 1000.
    pub risk: u16,
    /// Risk tier, as an index into `RiskTier::ALL`.
    pub tier: u8,
    /// Components of the risk score: behaviour, severity, frequency, recency and history.
    pub risk_terms: [u16; 5],
    /// Nanoseconds until every violated limit would allow the action.
    pub retry_after_ns: u64,
    /// Lifetime of the reservation in seconds, or 0 if nothing was reserved.
    pub reserve_ttl_s: u32,
    /// Bit mask of the reserved costs. Bit n is set if `costs[n]` is reserved.
    pub reserved: u16,
    /// The rules that determined the policy's verdict, each as the first 8 bytes of the SHA-256 of
    /// its id.
    pub rules: Vec<[u8; 8]>,
    /// Detector findings, as `(detector, severity)`.
    pub detections: Vec<(u8, u16)>,
    /// Reasons for the verdict, as `(kind, value)`. See [`reason`] for the kinds and their values.
    pub reasons: Vec<(u8, u64)>,
    /// Costs of the action, as `(unit, amount)`.
    pub costs: Vec<(KeyedId, u64)>,
    /// The limits that matched the action.
    pub quota: Vec<QuotaLeaf>,
    /// Shannon entropy of the action's arguments in units of 1/32 bit per byte, or `None` if the
    /// arguments are too short. It is encoded as one byte after the lists, and only if
    /// [`codec::FLAG_ENTROPY`] is set. Older leaves have neither the flag nor the byte, so their
    /// encoding is unchanged.
    pub entropy: Option<u8>,
}

bitflags! {
    /// The flags of a [`DecisionLeaf`]. Bit 5 of their encoding is [`codec::FLAG_ENTROPY`].
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct DecisionFlags: u8 {
        /// The action was privileged.
        const PRIVILEGED = 1;
        /// The action was automated.
        const AUTOMATED = 1 << 1;
        /// More limits matched than the leaf lists. Set by `encode`.
        const QUOTA_CUT = 1 << 2;
        /// The policy verdict came from the canary bundle instead of the active one.
        const CANARY = 1 << 3;
        /// The action was critical, so it was allowed to use the reserved capacity of limits.
        const CRITICAL = 1 << 4;
    }
}

impl DecisionLeaf {
    /// Returns `true` if the final verdict is `allow` or `restrict`.
    pub fn is_allowed(&self) -> bool {
        self.verdict < 2
    }

    /// Returns the costs as `(unit, amount, is_reserved)`.
    pub fn each_cost(&self) -> impl Iterator<Item = (KeyedId, u64, bool)> {
        self.costs.iter().enumerate().map(|(at, (unit, amount))| (*unit, *amount, self.reserved >> at & 1 == 1))
    }

    /// Returns the amount that this decision charges for each unit. Reserved costs are excluded,
    /// because they are charged when the reservation ends.
    pub fn charged(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let at_once = self.each_cost().filter(|(_, _, is_reserved)| self.is_allowed() && !is_reserved);
        at_once.map(|(unit, amount, _)| (unit, i128::from(amount)))
    }

    /// Returns the value of the first reason of this kind, if the decision has one.
    pub fn reason(&self, kind: u8) -> Option<u64> {
        self.reasons.iter().find(|(found, _)| *found == kind).map(|(_, number)| *number)
    }
}

/// Codes for the kinds of reasons in a decision leaf. Each reason also has a numeric value, whose
/// meaning depends on its kind.
pub mod reason {
    /// The policy determined the verdict. The value is the verdict.
    pub const POLICY: u8 = 1;
    /// The agent's status affected the verdict. The value is the status.
    pub const AGENT_STATE: u8 = 2;
    /// A hold on the agent applies. The value is 0.
    pub const AGENT_HOLD: u8 = 3;
    /// A hold in the control state applies. The value is the hold's control revision.
    pub const HOLD: u8 = 4;
    /// A limit was exceeded. The value is the limit's number.
    pub const QUOTA_EXCEEDED: u8 = 5;
    /// The action's cost is higher than a limit's cap. The value is the limit's number.
    pub const COST_ABOVE_CAP: u8 = 6;
    /// The risk tier affected the verdict. The value is the tier.
    pub const RISK_TIER: u8 = 7;
    /// There are too many open reservations. The value is 0.
    pub const RESERVATIONS_FULL: u8 = 8;
    /// A quarantine rule placed a hold. The lowest byte of the value is the rule's position in its
    /// set, starting at 1. The higher bytes are the control revision that set the rule.
    pub const AUTOMATIC_HOLD: u8 = 12;
    /// The leaf's risk score is a blend of two scores. The lowest two bytes of the value are the
    /// score from the caller's model, and the higher bytes are the rule-based score.
    pub const BLENDED: u8 = 13;
    /// The agent keeps repeating the same calls. The value is the number of consecutive calls at
    /// which an agent is considered stuck.
    pub const REPETITION: u8 = 14;
    /// There is no capacity for another counter. The value is the limit's number.
    pub const COUNTERS_FULL: u8 = 15;
    /// An approval was created. The value is the log time at which it expires.
    pub const APPROVAL_OPENED: u8 = 16;
    /// There are too many approvals. The value is 0.
    pub const APPROVALS_FULL: u8 = 17;
    /// The decision used an approval. The value is the approval's leaf index.
    pub const APPROVED: u8 = 18;
    /// A monetary limit applies, but the model has no price. The value is the limit's number.
    pub const UNPRICED: u8 = 19;
    /// The first of seven consecutive kinds for an invalid approval: unknown, pending, denied,
    /// expired, used, mismatch and invalidated. The value is the approval's leaf index.
    pub const UNAPPROVED: u8 = 20;
}

/// The state of one limit, as recorded in a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaLeaf {
    /// The number that identifies the limit.
    pub limit: u32,
    /// The limit's burst size or cap.
    pub cap: u64,
    /// Units left after the decision.
    pub remaining: u64,
    /// Nanoseconds until the full amount is available again.
    pub reset_ns: u64,
    /// Bit 0 is set if the limit was violated. Bits 1 and 2 are the mode: 0 enforce, 1 shadow, 2
    /// soft.
    pub flags: u8,
}

/// The record of placing or lifting a hold on one agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldLeaf {
    /// Keyed hash of the request id.
    pub request: KeyedId,
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// The hold's effect: 0 for block, 1 for restrict.
    pub effect: u8,
    /// Nanoseconds until the hold expires, or 0 if it never expires.
    pub ttl_ns: u64,
    /// The agent's status after the event.
    pub status: u8,
    /// The agent's epoch after the event.
    pub epoch: u64,
    /// Number of additional approvers who must confirm the release after this event. It is 0 if no
    /// more are needed.
    pub missing: u8,
    /// Keyed id of the person who requested the release, or [`KeyedId::NONE`].
    pub approver: KeyedId,
}

/// The record of how often an agent repeated a denied action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepeatedDenialsLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Leaf index of the original denial.
    pub decision: u64,
    /// A lower bound on the number of repetitions since they were last recorded.
    pub count: u64,
}

/// The record of a notice: an approval is about to expire, a budget is nearly or fully exhausted,
/// or an alarm was raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoticeLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent, or [`KeyedId::NONE`] for an alarm about several agents.
    pub agent: KeyedId,
    /// Leaf index of the decision that the notice refers to.
    pub decision: u64,
    /// Partition of the decision that the notice refers to, or 0 if there is no such decision.
    pub partition: u32,
    /// The kind of notice: 0 approval about to expire, 1 limit at 80%, 2 limit at 95%, 3 limit
    /// exhausted, 4 alarm, or [`NoticeLeaf::REVEALED`].
    pub kind: u8,
    /// The limit's number or, for an alarm, the index of the alarm's pattern.
    pub number: u32,
    /// The units spent or, for an alarm, the number of agents counted.
    pub amount: u64,
    /// The limit's cap or, for an alarm, the baseline number of agents.
    pub bound: u64,
}

impl NoticeLeaf {
    /// The notice kind that records that a person viewed a decision. It is the only kind of notice
    /// that has a body.
    pub const REVEALED: u8 = 5;
}

/// A data subject whose keys were destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasedLeaf {
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent or person.
    pub subject: KeyedId,
    /// The keys of all generations lower than this number were destroyed. It is at least 1.
    pub below: u32,
}

/// The record of a reservation's settlement or expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReservationLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Leaf index of the decision that made the reservation.
    pub decision: u64,
    /// How the reservation ended: 0 committed, 1 released, 2 expired, or 3 settled after its expiry
    /// had already charged the full amount.
    pub end: u8,
    /// MAC of the settlement's content, or the bytes `expired.` if there was no settlement.
    pub content: [u8; 8],
    /// The costs, as `(unit, reserved amount, used amount)`.
    pub costs: Vec<(KeyedId, u64, u64)>,
    /// The limits that the reservation counted against. Each is paired with the number of units
    /// that were used beyond the reservation and that the limit's overrun policy does not charge.
    pub quota: Vec<(QuotaLeaf, u64)>,
}

impl ReservationLeaf {
    /// The value of `end` for a settlement after an expiry.
    pub const LATE: u8 = 3;

    /// Returns the amount that this leaf charges for each unit. A late settlement refunds the
    /// amount that was charged at expiry, so its amounts are usually negative.
    pub fn charged(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let before = |reserved: u64| if self.end == Self::LATE { i128::from(reserved) } else { 0 };
        self.costs.iter().map(move |(unit, reserved, used)| (*unit, i128::from(*used) - before(*reserved)))
    }
}

/// The record of an approval's outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Leaf index of the `escalate` decision that created the approval.
    pub decision: u64,
    /// The outcome: 1 approved, 2 denied, 3 expired or 5 closed.
    pub state: u8,
    /// Keyed digest of the action.
    pub digest: KeyedId,
    /// Keyed id of the approver, or [`KeyedId::NONE`] if the approval expired.
    pub approver: KeyedId,
}
