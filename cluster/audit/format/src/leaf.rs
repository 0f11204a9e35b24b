//! Leaves of the audit log: header and outcome of each first execution. The encoding is canonical,
//! so that independent verifiers can reproduce it.
//!
//! Integers are little endian, in fixed order, without padding. Lists start with a u8 count. A leaf
//! has at most 1 KiB. It holds keyed ids and numbers, never names or text. The layout is frozen;
//! any change needs a new version byte.

use bitflags::bitflags;

use nethical_protocol::ids::KeyedId;

pub mod codec;

pub use codec::LeafError;

/// One leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafV1 {
    /// The Raft group of the log.
    pub group: u32,
    /// The log's era.
    pub era: u32,
    /// Position in the log, from 0.
    pub leaf_index: u64,
    /// Log time, nanoseconds since 1970.
    pub now_ns: u64,
    /// The Raft term of the entry.
    pub term: u64,
    /// SHA-256(salt ‖ plaintext body), or SHA-256(body) for a body without personal data.
    pub body_commitment: [u8; 32],
    /// The recorded event.
    pub event: LeafEvent,
}

/// Kinds of leaves. The kind byte is the variant's position here plus one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeafEvent {
    /// An action was decided.
    Decision(Box<DecisionLeaf>),
    /// Control facts came into force.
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
    /// First leaf of an era after a restore.
    EraOpened {
        /// Size of the log that this era continues; 0 for the first era.
        old_size: u64,
        /// Root of that log.
        old_root: [u8; 32],
    },
    /// A reservation was settled or expired.
    ReservationEnded(Box<ReservationLeaf>),
    /// An approval was granted, denied or expired.
    ApprovalDecided(ApprovalLeaf),
    /// A denied action was repeated, and the leader answered from memory.
    DenialsRepeated(RepeatedDenialsLeaf),
    /// Subject keys were destroyed. Nothing encrypted under them can be opened any more.
    SubjectsErased(Vec<ErasedLeaf>),
    /// Something happened that people are told, and that no other leaf records.
    Notice(NoticeLeaf),
}

impl LeafEvent {
    /// (slot, tenant, agent) of an event about one agent. That agent's key encrypts the body.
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

/// A decision: request, agent, action, findings and verdict.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DecisionLeaf {
    /// Keyed hash of the request id.
    pub request: KeyedId,
    /// HMAC of the request's content.
    pub request_content: [u8; 8],
    /// Time in the request id, milliseconds since 1970.
    pub issued_at_ms: u64,
    /// 1 if the client chose the request id.
    pub client_chosen: bool,
    /// The slot.
    pub slot: u16,
    /// The tenant. All ids are keyed; [`KeyedId::NONE`] stands for an absent name.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// The session.
    pub session: KeyedId,
    /// The cohort.
    pub cohort: KeyedId,
    /// The action's name.
    pub tool: KeyedId,
    /// The region.
    pub region: KeyedId,
    /// The resource.
    pub resource: KeyedId,
    /// Position in `ActionKind::ALL`.
    pub action_kind: u8,
    /// Control revision of the policy in force, including its canary.
    pub policy_rev: u64,
    /// Latest control revision that the group had applied.
    pub control_rev: u64,
    /// The policy's verdict, as position in `Verdict::ALL`.
    pub policy_verdict: u8,
    /// The final verdict.
    pub verdict: u8,
    /// The agent's status after the decision, as position in `AgentStatus::ALL`.
    pub status: u8,
    /// The agent's epoch after the decision.
    pub epoch: u64,
    /// Properties of the action and of its evaluation.
    pub flags: DecisionFlags,
    /// Risk, 0..1000.
    pub risk: u16,
    /// Position in `RiskTier::ALL`.
    pub tier: u8,
    /// The terms of the risk sum.
    pub risk_terms: [u16; 5],
    /// Nanoseconds until every violated limit would pass.
    pub retry_after_ns: u64,
    /// Seconds for which the reserved costs may be held; 0 without a reservation.
    pub reserve_ttl_s: u32,
    /// Bit n is set if the cost at position n is reserved.
    pub reserved: u16,
    /// The rules behind the policy's verdict.
    pub rules: Vec<[u8; 8]>,
    /// (detector, severity).
    pub detections: Vec<(u8, u16)>,
    /// (reason kind, its number); see [`reason`].
    pub reasons: Vec<(u8, u64)>,
    /// (unit, amount).
    pub costs: Vec<(KeyedId, u64)>,
    /// The limits that matched.
    pub quota: Vec<QuotaLeaf>,
    /// Entropy of the arguments in 1/32 bit per byte. None if the arguments are short. Encoded as a
    /// byte after the lists, only if [`codec::FLAG_ENTROPY`] is set. Older leaves have neither, and
    /// their encoding is unchanged.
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
        /// The action was critical, and could use the reserved part of limits.
        const CRITICAL = 1 << 4;
    }
}

impl DecisionLeaf {
    /// True if the action may go ahead.
    pub fn is_allowed(&self) -> bool {
        self.verdict < 2
    }

    /// The costs as (unit, amount, is reserved).
    pub fn each_cost(&self) -> impl Iterator<Item = (KeyedId, u64, bool)> {
        self.costs.iter().enumerate().map(|(at, (unit, amount))| (*unit, *amount, self.reserved >> at & 1 == 1))
    }

    /// What this leaf adds to the spending, by unit. Reserved costs count when their reservation ends.
    pub fn charged(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let at_once = self.each_cost().filter(|(_, _, is_reserved)| self.is_allowed() && !is_reserved);
        at_once.map(|(unit, amount, _)| (unit, i128::from(amount)))
    }

    /// The number of a reason of this kind, if the decision has one.
    pub fn reason(&self, kind: u8) -> Option<u64> {
        self.reasons.iter().find(|(found, _)| *found == kind).map(|(_, number)| *number)
    }
}

/// Numbers of the reason kinds in leaves.
pub mod reason {
    /// Number: the verdict.
    pub const POLICY: u8 = 1;
    /// Number: the status.
    pub const AGENT_STATE: u8 = 2;
    /// Number: 0.
    pub const AGENT_HOLD: u8 = 3;
    /// Number: the hold's control revision.
    pub const HOLD: u8 = 4;
    /// Number: the limit.
    pub const QUOTA_EXCEEDED: u8 = 5;
    /// Number: the limit.
    pub const COST_ABOVE_CAP: u8 = 6;
    /// Number: the tier.
    pub const RISK_TIER: u8 = 7;
    /// Number: 0.
    pub const RESERVATIONS_FULL: u8 = 8;
    /// Number: the rule's position in its set, from 1, in the lowest byte; above it the control
    /// revision that set the rule.
    pub const AUTOMATIC_HOLD: u8 = 12;
    /// Number: the score of the caller's model in the lowest two bytes; above it the rules' score.
    /// The leaf's risk is the blend of both.
    pub const BLENDED: u8 = 13;
    /// Number: the calls in a row from which on the agent counts as stuck.
    pub const REPETITION: u8 = 14;
    /// Number: the limit.
    pub const COUNTERS_FULL: u8 = 15;
    /// Number: the log time at which the new approval expires.
    pub const APPROVAL_OPENED: u8 = 16;
    /// Number: 0.
    pub const APPROVALS_FULL: u8 = 17;
    /// Number: the leaf index of the used approval.
    pub const APPROVED: u8 = 18;
    /// Number: the limit of money.
    pub const UNPRICED: u8 = 19;
    /// First of the reason kinds for an invalid approval. In order: unknown, pending, denied,
    /// expired, used, mismatch, void. Number: the approval's leaf index.
    pub const UNAPPROVED: u8 = 20;
}

/// One limit in a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaLeaf {
    /// The limit's number.
    pub limit: u32,
    /// Burst or cap.
    pub cap: u64,
    /// Units left after the decision.
    pub remaining: u64,
    /// Nanoseconds until the full amount is available again.
    pub reset_ns: u64,
    /// Bit 0 violated, bits 1 and 2 the mode: 0 enforce, 1 shadow, 2 soft.
    pub flags: u8,
}

/// An agent-scoped hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldLeaf {
    /// Keyed hash of the request id.
    pub request: KeyedId,
    /// The slot.
    pub slot: u16,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// 0 block, 1 restrict.
    pub effect: u8,
    /// Nanoseconds until it lapses; 0 for never.
    pub ttl_ns: u64,
    /// The agent's status after the event.
    pub status: u8,
    /// The agent's epoch after the event.
    pub epoch: u64,
    /// Approvers still needed for the release after the event; 0 if none.
    pub missing: u8,
    /// Person who asked for the release, or none.
    pub approver: KeyedId,
}

/// Repeats of a denied action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepeatedDenialsLeaf {
    /// The slot.
    pub slot: u16,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// Leaf index of the denial.
    pub decision: u64,
    /// Repeats since the last record. A lower bound.
    pub count: u64,
}

/// An approval that is about to expire, a budget near or at its end, or an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoticeLeaf {
    /// The agent's slot.
    pub slot: u16,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent; none for an alarm about several.
    pub agent: KeyedId,
    /// Leaf index of the decision that it is about.
    pub decision: u64,
    /// Partition of that decision; 0 if there is none.
    pub partition: u32,
    /// 0 approval expiring, 1 limit at 80 %, 2 at 95 %, 3 exhausted, 4 alarm.
    pub kind: u8,
    /// The number of the limit, or the position of the alarm's pattern.
    pub number: u32,
    /// Units spent, or agents counted.
    pub amount: u64,
    /// The cap, or the usual number of agents.
    pub bound: u64,
}

impl NoticeLeaf {
    /// The kind that says that a person has seen a decision. No other kind has a body.
    pub const REVEALED: u8 = 5;
}

/// A subject whose keys were destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasedLeaf {
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent or the person.
    pub subject: KeyedId,
    /// Keys of all generations below this one were destroyed; at least 1.
    pub below: u32,
}

/// The end of a reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReservationLeaf {
    /// The slot.
    pub slot: u16,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// Leaf index of the decision with the reservation.
    pub decision: u64,
    /// 0 committed, 1 released, 2 expired, 3 settled after an expiry that charged everything.
    pub end: u8,
    /// MAC of the settlement's content; "expired." without a settlement.
    pub content: [u8; 8],
    /// (unit, reserved, used).
    pub costs: Vec<(KeyedId, u64, u64)>,
    /// The limits that had a part of the reservation, each with the units that its overrun policy
    /// does not charge.
    pub quota: Vec<(QuotaLeaf, u64)>,
}

impl ReservationLeaf {
    /// The value of `end` for a settlement after an expiry.
    pub const LATE: u8 = 3;

    /// What this leaf adds to the spending, by unit. A late settlement takes back what the expiry
    /// has charged, so its amounts are mostly negative.
    pub fn charged(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let before = |reserved: u64| if self.end == Self::LATE { i128::from(reserved) } else { 0 };
        self.costs.iter().map(move |(unit, reserved, used)| (*unit, i128::from(*used) - before(*reserved)))
    }
}

/// The end of an approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalLeaf {
    /// The slot.
    pub slot: u16,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// Leaf index of the decision that escalated.
    pub decision: u64,
    /// 1 approved, 2 denied, 3 expired, 5 closed.
    pub state: u8,
    /// Keyed digest of the action.
    pub digest: KeyedId,
    /// Approver; none if it expired.
    pub approver: KeyedId,
}
