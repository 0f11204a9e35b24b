//! Leaves of the audit log's Merkle tree. A leaf consists of a header and the original outcome of a
//! state machine command. The encoding is canonical, so that independent verifiers can reproduce
//! it.
//!
//! Fields are encoded in a fixed order without padding, and integers are little endian. Each list
//! starts with a `u8` count. A leaf is at most 1 KiB long. It contains only keyed ids and numbers,
//! never names or text. The layout of version 1 must not change, so any new layout requires a new
//! version byte.

use bitflags::bitflags;

use nethical_protocol::action::price::CostSource;
use nethical_protocol::ids::KeyedId;

pub mod codec;

pub use codec::{LeafError, stored_leaf_hash};

/// A decoded leaf in version 1 of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafV1 {
    /// The Raft group that owns the log.
    pub group: u32,
    /// The era in which the leaf was written. Each restore from a backup starts a new era.
    pub era: u32,
    /// Zero-based index of the leaf in the log.
    pub leaf_index: u64,
    /// The timestamp that the leader wrote into the Raft log entry, in nanoseconds since the Unix
    /// epoch.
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
    /// The partition applied changes to the cluster's configuration (control state), such as
    /// policies and limits.
    Control {
        /// Revision number of the configuration before the change.
        from_rev: u64,
        /// Revision number of the configuration after the change.
        to_rev: u64,
    },
    /// A hold was placed on one agent.
    HoldPlaced(HoldLeaf),
    /// A hold on one agent was lifted.
    HoldLifted(HoldLeaf),
    /// The cluster was restored from a backup, which starts a new era. This is the first leaf that
    /// is written after a restore.
    EraOpened {
        /// Number of leaves in the log before this era started. It is 0 for the first era.
        old_size: u64,
        /// Root hash of the log before this era started.
        old_root: [u8; 32],
    },
    /// A cost that was reserved for an action was settled, or the reservation expired.
    ReservationClosed(Box<ReservationLeaf>),
    /// An approval was granted, denied or closed, or has expired.
    ApprovalDecided(ApprovalLeaf),
    /// An agent repeated a denied action, and the leader returned the cached denial.
    DenialsRepeated(RepeatedDenialsLeaf),
    /// The encryption keys of agents or persons were destroyed, so data that was encrypted with
    /// these keys can no longer be decrypted.
    SubjectsErased(Vec<ErasedLeaf>),
    /// A notification for users, such as a budget warning. This kind is used only for events that
    /// no other leaf records.
    Notice(NoticeLeaf),
    /// Budgets were charged or credited without a reservation.
    Charge(Box<ChargeLeaf>),
    /// Targets were approved or revoked.
    TargetsChanged(Box<TargetsLeaf>),
    /// Not an event, but a placeholder for a leaf that was damaged on the log's only replica. The Merkle
    /// tree contains the hash of the original, so a placeholder cannot be proven.
    Lost {
        /// The leaf hash of the original.
        hash: [u8; 32],
    },
}

impl LeafEvent {
    /// Returns the agent's hash slot, the tenant and the agent, if the event concerns one agent.
    /// The event's body is encrypted with that agent's key.
    pub fn slot_tenant_agent(&self) -> Option<(u16, KeyedId, KeyedId)> {
        match self {
            Self::Decision(decision) => Some((decision.slot, decision.tenant, decision.agent)),
            Self::HoldPlaced(hold) | Self::HoldLifted(hold) => Some((hold.slot, hold.tenant, hold.agent)),
            Self::ReservationClosed(reservation) => Some((reservation.slot, reservation.tenant, reservation.agent)),
            Self::ApprovalDecided(approval) => Some((approval.slot, approval.tenant, approval.agent)),
            Self::DenialsRepeated(repeats) => Some((repeats.slot, repeats.tenant, repeats.agent)),
            Self::Notice(notice) => Some((notice.slot, notice.tenant, notice.agent)),
            Self::Charge(charge) => Some((charge.slot, charge.tenant, charge.agent)),
            Self::TargetsChanged(targets) => Some((targets.slot, targets.tenant, targets.agent)),
            Self::Control { .. } | Self::EraOpened { .. } | Self::SubjectsErased(_) | Self::Lost { .. } => None,
        }
    }

    /// Returns the user of a decision or a charge, or of the decision that the event follows up.
    /// Returns [`KeyedId::NONE`] if there is none.
    pub fn user(&self) -> KeyedId {
        match self {
            Self::Decision(decision) => decision.user,
            Self::ReservationClosed(reservation) => reservation.user,
            Self::ApprovalDecided(approval) => approval.user,
            Self::DenialsRepeated(repeats) => repeats.user,
            Self::Charge(charge) => charge.user,
            Self::TargetsChanged(targets) => targets.user,
            _ => KeyedId::NONE,
        }
    }

    /// Returns the keyed id of the session of a decision or charge, or else [`KeyedId::NONE`].
    pub fn session(&self) -> KeyedId {
        match self {
            Self::Decision(decision) => decision.session,
            Self::Charge(charge) => charge.session,
            _ => KeyedId::NONE,
        }
    }

    /// Returns `true` if the event charges an estimated amount.
    pub fn is_estimated(&self) -> bool {
        match self {
            Self::ReservationClosed(reservation) => reservation.estimated == 1,
            Self::Charge(charge) => charge.source == ChargeLeaf::ESTIMATE,
            _ => false,
        }
    }
}

/// The record of a decision: the request, agent, action, findings and verdict.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DecisionLeaf {
    /// Keyed hash of the request id.
    pub request: KeyedId,
    /// HMAC of the request's content.
    pub content_mac: [u8; 8],
    /// Timestamp contained in the request id, in milliseconds since the Unix epoch.
    pub issued_at_ms: u64,
    /// Whether the client chose the request id.
    pub is_client_chosen: bool,
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant. This and the following ids are [`KeyedId::NONE`] if the
    /// corresponding name is absent.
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
    /// The configuration revision that set the active policy.
    pub policy_rev: u64,
    /// Latest revision of the cluster's configuration that the Raft group had applied.
    pub control_rev: u64,
    /// The policy's verdict, as an index into `Verdict::ALL`.
    pub policy_verdict: u8,
    /// The final verdict, as an index into `Verdict::ALL`.
    pub verdict: u8,
    /// The agent's status after the decision, as an index into `AgentStatus::ALL`.
    pub status: u8,
    /// The agent's epoch after the decision. The epoch is a counter that increases whenever the
    /// agent's status or hold changes.
    pub epoch: u64,
    /// Properties of the action and of its evaluation.
    pub flags: DecisionFlags,
    /// Risk score, from 0 to 1000.
    pub risk: u16,
    /// Risk tier, as an index into `RiskTier::ALL`.
    pub tier: u8,
    /// Components of the risk score: behaviour, severity, frequency, recency and history.
    pub risk_components: [u16; 5],
    /// Nanoseconds until every violated limit would allow the action.
    pub retry_after_ns: u64,
    /// Lifetime of the reservation in seconds, or 0 if nothing was reserved.
    pub reserve_ttl_s: u32,
    /// Bit mask of the costs that were reserved, to be settled after the action. Bit n is set if
    /// `costs[n]` is reserved.
    pub reserved_mask: u16,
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
    /// Keyed id of the user, verified or not, or [`KeyedId::NONE`]. It is encoded only if present
    /// ([`codec::FLAG_USER`]).
    pub user: KeyedId,
    /// The stricter result that observe mode did not enforce. It is encoded only if present
    /// ([`codec::FLAG_OBSERVED`]).
    pub observed: Option<ObservedLeaf>,
}

/// The result that a decision would have had without observe mode.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedLeaf {
    /// The verdict, as an index into `Verdict::ALL`.
    pub verdict: u8,
    /// The rules that would have determined the policy's verdict, as in [`DecisionLeaf::rules`].
    pub rules: Vec<[u8; 8]>,
    /// The reasons for `verdict`, as in [`DecisionLeaf::reasons`].
    pub reasons: Vec<(u8, u64)>,
}

bitflags! {
    /// The flags of a [`DecisionLeaf`]. Bits 3, 5 and 7 are not defined here, because the encoding
    /// uses them to mark the optional fields.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct DecisionFlags: u8 {
        /// The action was privileged: it runs code, acts on the system or updates a model.
        const PRIVILEGED = 1;
        /// The agent ran without human supervision.
        const AUTOMATED = 1 << 1;
        /// More limits matched than the leaf lists. Set by `encode`.
        const QUOTA_TRUNCATED = 1 << 2;
        /// The action was critical, so it could use the capacity that limits set aside for critical
        /// actions.
        const CRITICAL = 1 << 4;
        /// The policy escalated the action for causes that approved targets can cover.
        const GRANTABLE = 1 << 6;
    }
}

impl DecisionLeaf {
    /// Returns `true` if the final verdict is `allow` or `restrict`.
    pub fn is_allowed(&self) -> bool {
        self.verdict < 2
    }

    /// Returns the costs as `(unit, amount, is_reserved)`.
    pub fn costs_with_reservation(&self) -> impl Iterator<Item = (KeyedId, u64, bool)> {
        self.costs
            .iter()
            .enumerate()
            .map(|(index, (unit, amount))| (*unit, *amount, self.reserved_mask >> index & 1 == 1))
    }

    /// Returns the amount that this decision charges for each cost unit. Reserved costs are
    /// excluded, because they are charged when the reservation ends.
    pub fn charged_amounts(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let unreserved = self.costs_with_reservation().filter(|(_, _, is_reserved)| self.is_allowed() && !is_reserved);
        unreserved.map(|(unit, amount, _)| (unit, i128::from(amount)))
    }

    /// Returns the value of the first reason of this kind, if the decision has one.
    pub fn reason_value(&self, kind: u8) -> Option<u64> {
        self.reasons.iter().find(|(reason_kind, _)| *reason_kind == kind).map(|(_, value)| *value)
    }
}

/// Codes for the kinds of reasons in a decision leaf. Each reason also has a numeric value, whose
/// meaning depends on its kind.
pub mod reason {
    /// The policy determined the verdict. The value is the verdict.
    pub const POLICY: u8 = 1;
    /// The agent's status affected the verdict. The value is the status.
    pub const AGENT_STATE: u8 = 2;
    /// A hold that was placed on this one agent applies. The value is 0.
    pub const AGENT_HOLD: u8 = 3;
    /// A hold in the cluster's configuration applies. The value is the configuration revision that
    /// placed the hold.
    pub const HOLD: u8 = 4;
    /// A limit was exceeded. The value is the limit's number.
    pub const QUOTA_EXCEEDED: u8 = 5;
    /// The action's cost is higher than a limit's cap. The value is the limit's number.
    pub const COST_ABOVE_CAP: u8 = 6;
    /// The risk tier affected the verdict. The value is the tier.
    pub const RISK_TIER: u8 = 7;
    /// Too many cost reservations have not been settled yet. The value is 0.
    pub const RESERVATIONS_FULL: u8 = 8;
    /// A quarantine rule automatically placed a hold on the agent. The lowest byte of the value is
    /// the rule's position among the quarantine rules, starting at 1. The higher bytes are the
    /// configuration revision that set the rule.
    pub const AUTOMATIC_HOLD: u8 = 12;
    /// The external detector did not scan the action. The value is the cause: 0 timeout, 1
    /// unavailable, 2 invalid response, 3 too large, or 4 residency.
    pub const DETECTOR_FAILED: u8 = 13;
    /// The agent keeps repeating the same calls. The value is the threshold: the number of
    /// consecutive repeated calls at which an agent is considered stuck.
    pub const REPETITION: u8 = 14;
    /// A limit needs a new usage counter, but there is no capacity for more counters. The value is
    /// the limit's number.
    pub const COUNTERS_FULL: u8 = 15;
    /// An approval request was created. The value is the time at which the request expires, in
    /// nanoseconds since the Unix epoch.
    pub const APPROVAL_OPENED: u8 = 16;
    /// The agent or its tenant has too many approval requests. The value is 0.
    pub const APPROVALS_FULL: u8 = 17;
    /// The decision used an approval. The value is the approval's leaf index.
    pub const APPROVED: u8 = 18;
    /// A monetary limit applies, but the action has no cost in its currency. The
    /// value is the limit's number.
    pub const UNPRICED: u8 = 19;
    /// The action shares a pending approval. The value is the approval's leaf index.
    pub const APPROVAL_PENDING: u8 = 20;
    /// An approver denied the action. The value is the leaf index of the denial.
    pub const APPROVAL_DENIED: u8 = 21;
    /// The caller expected an approval that was used, cancelled or closed, or is no longer stored. The
    /// value is that approval's leaf index.
    pub const APPROVAL_ENDED: u8 = 22;
    /// Approved targets lifted the escalation. The value is 0.
    pub const APPROVED_TARGETS: u8 = 23;
    /// This action placed an automatic hold on its user or session. The value is as for
    /// [`AUTOMATIC_HOLD`], or 0 if the policy's verdict was `terminate`.
    pub const OFFENDER_HOLD_PLACED: u8 = 25;
    /// The action's user or session was already under an automatic hold. The value is 0.
    pub const OFFENDER_HOLD: u8 = 26;
    /// There was no room to store the violation or hold of the user or session. The value is 0.
    pub const OFFENDERS_FULL: u8 = 27;
    /// A limit cannot read the arguments that it counts. The lower 32 bits of the value are the limit's
    /// number, and the rest is an index into `ArgumentFault::ALL`.
    pub const UNCOUNTABLE: u8 = 28;
    /// The caller expected an approval that has expired. The value is that approval's leaf index.
    pub const APPROVAL_EXPIRED: u8 = 29;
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
    /// Nanoseconds until the limit's full capacity is available again.
    pub reset_ns: u64,
    /// Bit 0 is set if the limit was violated. Bits 1 and 2 are the limit's mode: 0 enforce, 1
    /// shadow, 2 soft. In shadow and soft mode, a limit reports violations but never denies an
    /// action.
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
    /// The agent's epoch after the event. The epoch is a counter that increases whenever the
    /// agent's status or hold changes.
    pub epoch: u64,
    /// Number of approvers who must still confirm before the hold is lifted. It is 0 if no more are
    /// needed.
    pub missing_approvers: u8,
    /// Keyed id of the person who asked to lift the hold, or [`KeyedId::NONE`].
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
    pub decision_leaf_index: u64,
    /// Number of repetitions since the last time that they were recorded. The true number may be
    /// higher.
    pub count: u64,
    /// Keyed id of the decision's user, or [`KeyedId::NONE`].
    pub user: KeyedId,
}

/// The record of a notice, which reports that an approval is about to expire, that a budget is
/// nearly or fully exhausted, or that an alarm about suspicious activity was raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoticeLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent, or [`KeyedId::NONE`] for an alarm about several agents.
    pub agent: KeyedId,
    /// Leaf index of the decision that the notice refers to.
    pub decision_leaf_index: u64,
    /// Partition of the decision that the notice refers to, or 0 if there is no such decision.
    pub partition: u32,
    /// The kind of notice: 0 approval about to expire, 1 limit at 80%, 2 limit at 95%, 3 limit
    /// exhausted, 4 alarm, [`NoticeLeaf::REVEALED`] or [`NoticeLeaf::DENIED`].
    pub kind: u8,
    /// The limit's number. For an alarm, this is instead the index of the suspicious pattern that
    /// was detected.
    pub number: u32,
    /// The units spent against the limit. For an alarm, this is instead the number of agents that
    /// the alarm counted.
    pub amount: u64,
    /// The limit's cap. For an alarm, this is instead the usual (baseline) number of agents, for
    /// comparison with `amount`.
    pub bound: u64,
}

impl NoticeLeaf {
    /// The notice kind that records that a person viewed a decision. It is the only kind of notice
    /// that has a body.
    pub const REVEALED: u8 = 5;
    /// The notice kind that records that a budget denied an action although it was not exhausted.
    pub const DENIED: u8 = 6;
}

/// The record of a charge without a reservation: an operator's adjustment, or the usage of a model
/// call that was reported after the call.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChargeLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Keyed id of the session. This and the following ids are [`KeyedId::NONE`] if absent.
    pub session: KeyedId,
    /// Keyed id of the cohort.
    pub cohort: KeyedId,
    /// Keyed id of the model's name.
    pub tool: KeyedId,
    /// Keyed id of the region.
    pub region: KeyedId,
    /// The kind of action, as an index into `ActionKind::ALL`.
    pub action_kind: u8,
    /// 0 for reported usage, [`ChargeLeaf::ADJUSTMENT`] or [`ChargeLeaf::ESTIMATE`].
    pub source: u8,
    /// Leaf index of the decision that an adjustment corrects, or 0 if there is none.
    pub decision_leaf_index: u64,
    /// The time at which a backdated adjustment takes effect, in nanoseconds. 0 for any other charge.
    pub effective_ns: u64,
    /// The amounts, as `(unit, amount)`. A negative amount is a credit.
    pub amounts: Vec<(KeyedId, i64)>,
    /// The matching budgets, each with the charge's effect as an index into `ChargeEffect::ALL`.
    pub quota: Vec<(QuotaLeaf, u8)>,
    /// Keyed id of the user, or [`KeyedId::NONE`].
    pub user: KeyedId,
}

impl ChargeLeaf {
    /// The value of `source` for an operator's adjustment.
    pub const ADJUSTMENT: u8 = 1;
    /// The value of `source` for reported usage whose cost is an estimate.
    pub const ESTIMATE: u8 = 2;

    /// Returns the time at which the charge takes effect, if it is backdated.
    pub fn backdated_ns(&self) -> Option<u64> {
        (self.effective_ns != 0).then_some(self.effective_ns)
    }

    /// Returns the amount that this leaf charges for each cost unit, like
    /// [`ReservationLeaf::charged_amounts`].
    pub fn charged_amounts(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        self.amounts.iter().map(|(unit, amount)| (*unit, i128::from(*amount)))
    }
}

/// An agent, person or tenant whose encryption keys were destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasedLeaf {
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent or person. It equals `tenant` if the tenant's own key was destroyed, which
    /// makes the bodies of all its agents unreadable.
    pub subject: KeyedId,
    /// The subject's keys were destroyed for all generations (key versions) below this number. The
    /// number is at least 1.
    pub below_generation: u32,
}

/// The record of how a cost reservation ended. A reservation sets aside cost before an action, and
/// is either settled with the actual usage or expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReservationLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Leaf index of the decision that made the reservation.
    pub decision_leaf_index: u64,
    /// How the reservation ended: 0 committed, 1 released, 2 expired, or 3 settled late. A late
    /// settlement arrives after the reservation has expired and been charged. Its reserved amounts
    /// are those that were charged at expiry.
    pub outcome: u8,
    /// MAC of the content of the settlement request, or the ASCII bytes `expired.` if the
    /// reservation expired without a settlement.
    pub content_mac: [u8; 8],
    /// The origin of the monetary cost: 0 none, 1 stated, 2 price table, or 3 built-in prices.
    pub source: u8,
    /// 1 if the used amounts are an estimate, otherwise 0.
    pub estimated: u8,
    /// The costs, as `(unit, reserved amount, used amount)`.
    pub costs: Vec<(KeyedId, u64, u64)>,
    /// The limits that the reservation counted against, as `(limit, uncharged units)`. Units are
    /// uncharged if the action used more than it reserved and the limit's `overrun` setting waives
    /// the excess.
    pub quota: Vec<(QuotaLeaf, u64)>,
    /// Keyed id of the decision's user, or [`KeyedId::NONE`].
    pub user: KeyedId,
}

impl ReservationLeaf {
    /// The value of `outcome` for a reservation that was settled after it had expired.
    pub const LATE: u8 = 3;

    /// Returns the amount that this leaf charges for each cost unit. The amount is negative for a
    /// refund. For example, if a reservation of 10 units expires, all 10 are charged. If a late
    /// settlement then reports that 7 were used, its leaf charges -3.
    pub fn charged_amounts(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let charged_at_expiry = |reserved: u64| if self.outcome == Self::LATE { i128::from(reserved) } else { 0 };
        self.costs.iter().map(move |(unit, reserved, used)| (*unit, i128::from(*used) - charged_at_expiry(*reserved)))
    }

    /// Returns the amount that this leaf adds to the estimated spending in each cost unit. A late
    /// settlement withdraws the estimate that was charged at expiry.
    pub fn charged_as_estimate(&self) -> impl Iterator<Item = (KeyedId, i128)> {
        let exact_amount = |used: u64| if self.estimated == 0 { i128::from(used) } else { 0 };
        self.charged_amounts()
            .zip(&self.costs)
            .map(move |((unit, charged), (_, _, used))| (unit, charged - exact_amount(*used)))
    }

    /// Returns the origin of the monetary cost, if one was reported or computed.
    pub fn cost_source(&self) -> Option<CostSource> {
        CostSource::ALL.get(usize::from(self.source).checked_sub(1)?).copied()
    }
}

/// The record of an approval's transition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Leaf index of the `escalate` decision that created the approval.
    pub decision_leaf_index: u64,
    /// The transition: 1 approved, 2 denied, 3 expired, 5 closed, 6 cancelled, 7 confirmed, 8 declined,
    /// 9 partly approved or 10 withdrawn.
    pub event: u8,
    /// Keyed digest of the action.
    pub digest: KeyedId,
    /// Keyed id of the approver, or [`KeyedId::NONE`] if no approver caused the transition.
    pub approver: KeyedId,
    /// Keyed id of the decision's user, or [`KeyedId::NONE`].
    pub user: KeyedId,
}

/// The record of approving or revoking targets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TargetsLeaf {
    /// The agent's hash slot.
    pub slot: u16,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Leaf index of the escalated decision that had these targets.
    pub decision_leaf_index: u64,
    /// Partition of that decision.
    pub partition: u32,
    /// The time at which the targets expire, in nanoseconds since the Unix epoch, or 0 if they were
    /// revoked.
    pub until_ns: u64,
    /// Keyed id of the person who made the change.
    pub approver: KeyedId,
    /// Keyed id of the decision's user, or [`KeyedId::NONE`].
    pub user: KeyedId,
    /// Keyed digests of the targets.
    pub targets: Vec<KeyedId>,
}
