//! Encodes and decodes leaves. A leaf consists of the version byte, the kind byte, and then the
//! fields in the order in which `leaf.rs` declares them (see FORMATS.md).
//!
//! Each value has exactly one encoding: `encode(decode(b)) == b` for every `b` that decodes. Every
//! replica calls `encode` while it applies a command, so `encode` must be deterministic and must
//! accept every leaf that the state machine can build. If a decision does not fit, its list of
//! limits is truncated; see [`QUOTA_MAX`].

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{
    COSTS_PER_ACTION_MAX, LEAF_BYTES_MAX, LIMITS_MATCHING_MAX, REASONS_MAX, TARGETS_PER_ACTION_MAX,
};

use super::{
    ApprovalLeaf, ChargeLeaf, DecisionFlags, DecisionLeaf, ErasedLeaf, HoldLeaf, LeafEvent, LeafV1, NoticeLeaf,
    ObservedLeaf, QuotaLeaf, RepeatedDenialsLeaf, ReservationLeaf, TargetsLeaf,
};
use crate::field::{Field, layout, put};
use crate::reader::Reader;
use crate::tree;

mod checks;

use checks::{
    check_approval, check_charge, check_decision, check_erased, check_hold, check_notice, check_reservation,
    check_targets,
};

/// The format version, which is the first byte of every leaf.
pub const VERSION: u8 = 1;
/// Names of the leaf kinds, ordered by kind byte. The first name belongs to kind 1.
pub const KIND_NAMES: [&str; 13] = [
    "decision",
    "control",
    "hold-placed",
    "hold-lifted",
    "era-opened",
    "reservation-ended",
    "approval-decided",
    "denials-repeated",
    "subjects-erased",
    "notice",
    "charge",
    "targets-changed",
    "lost",
];
/// The kind byte of a charge.
pub const KIND_CHARGE: u8 = 11;
/// The kind byte of the placeholder for a lost leaf.
const KIND_LOST: u8 = 13;
/// Maximum number of rules in a leaf.
pub const RULES_MAX: usize = REASONS_MAX;
/// Maximum number of detector findings in a leaf.
pub const DETECTIONS_MAX: usize = 16;
/// Maximum number of costs in a leaf: the costs that the action declares, plus one for the
/// `requests` cost that is added automatically.
pub const COSTS_MAX: usize = COSTS_PER_ACTION_MAX + 1;
/// Maximum number of limits in a leaf.
///
/// If the leaf's other lists are nearly full, fewer limits may fit. The encoder then omits the last
/// limits and sets [`DecisionFlags::QUOTA_TRUNCATED`]. It always keeps at least [`QUOTA_FIT_MIN`]
/// limits. Violated limits are also listed in the decision's reasons.
pub const QUOTA_MAX: usize = LIMITS_MATCHING_MAX;
/// Maximum number of agents and persons whose erasure one leaf can record.
pub const ERASED_MAX: usize = 16;
/// Number of limits that are guaranteed to fit into any leaf.
pub const QUOTA_FIT_MIN: usize = 6;
/// The bit in the encoded flags that indicates that an entropy byte follows the lists. In a decoded
/// leaf this bit is cleared, and [`DecisionLeaf::entropy`] is set instead.
pub const FLAG_ENTROPY: u8 = 0b10_0000;
/// Like [`FLAG_ENTROPY`], for [`DecisionLeaf::user`].
pub const FLAG_USER: u8 = 0b1000_0000;
/// Like [`FLAG_ENTROPY`], for [`DecisionLeaf::observed`].
pub const FLAG_OBSERVED: u8 = 0b1000;

/// Length in bytes of the header that precedes the event.
const HEADER_BYTES: usize = 66;
/// Total length in bytes of a decision's fixed-size fields.
const DECISION_BYTES: usize = 203;
/// Each of a decision's five lists starts with a one-byte count.
const COUNTS_BYTES: usize = 5;
const RULE_BYTES: usize = 8;
const DETECTION_BYTES: usize = 3;
const REASON_BYTES: usize = 9;
const COST_BYTES: usize = 24;
const QUOTA_BYTES: usize = 29;
const ENTROPY_BYTES: usize = 1;
const USER_BYTES: usize = 16;
/// Total length in bytes of the fixed-size fields of a `ChargeLeaf`.
const CHARGE_BYTES: usize = 132;
/// Total length in bytes of the fixed-size fields of a `ReservationLeaf`.
const RESERVATION_BYTES: usize = 69;
const RESERVATION_COST_BYTES: usize = 32;
const RESERVATION_QUOTA_BYTES: usize = QUOTA_BYTES + 8;
/// Total length in bytes of the fixed-size fields of a `TargetsLeaf`.
const TARGETS_BYTES: usize = 86;

/// Returns the length of an `ObservedLeaf`: its verdict, two counts and the items of its lists.
const fn observed_bytes(rules: usize, reasons: usize) -> usize {
    3 + rules * RULE_BYTES + reasons * REASON_BYTES
}

const _: () = {
    let decision_bytes_max = HEADER_BYTES
        + DECISION_BYTES
        + COUNTS_BYTES
        + RULES_MAX * RULE_BYTES
        + DETECTIONS_MAX * DETECTION_BYTES
        + REASONS_MAX * REASON_BYTES
        + COSTS_MAX * COST_BYTES
        + ENTROPY_BYTES
        + USER_BYTES
        + observed_bytes(RULES_MAX, REASONS_MAX);
    assert!(decision_bytes_max + QUOTA_FIT_MIN * QUOTA_BYTES <= LEAF_BYTES_MAX);
    assert!(decision_bytes_max + (QUOTA_FIT_MIN + 1) * QUOTA_BYTES > LEAF_BYTES_MAX);
    assert!(QUOTA_FIT_MIN <= QUOTA_MAX && QUOTA_MAX <= u8::MAX as usize);
    assert!(HEADER_BYTES + CHARGE_BYTES + 2 + COSTS_MAX * COST_BYTES + QUOTA_MAX * (QUOTA_BYTES + 1) <= LEAF_BYTES_MAX);
    let reservation_bytes_max =
        HEADER_BYTES + RESERVATION_BYTES + 2 + COSTS_MAX * RESERVATION_COST_BYTES + QUOTA_MAX * RESERVATION_QUOTA_BYTES;
    assert!(reservation_bytes_max <= LEAF_BYTES_MAX);
    assert!(HEADER_BYTES + TARGETS_BYTES + 1 + TARGETS_PER_ACTION_MAX * size_of::<KeyedId>() <= LEAF_BYTES_MAX);
};

layout!(ObservedLeaf: verdict, rules, reasons);
layout!(QuotaLeaf: limit, cap, remaining, reset_ns, flags);
layout!(HoldLeaf: request, slot, tenant, agent, effect, ttl_ns, status, epoch, missing_approvers, approver);
layout!(ReservationLeaf: slot, tenant, agent, decision_leaf_index, outcome, content_mac, source, estimated, costs,
    quota, user);
layout!(ApprovalLeaf: slot, tenant, agent, decision_leaf_index, event, digest, approver, user);
layout!(RepeatedDenialsLeaf: slot, tenant, agent, decision_leaf_index, count, user);
layout!(NoticeLeaf: slot, tenant, agent, decision_leaf_index, partition, kind, number, amount, bound);
layout!(ErasedLeaf: tenant, subject, below_generation);
layout!(ChargeLeaf: slot, tenant, agent, session, cohort, tool, region, action_kind, source, decision_leaf_index,
    effective_ns, amounts, quota, user);
layout!(TargetsLeaf: slot, tenant, agent, decision_leaf_index, partition, until_ns, approver, user, targets);

/// An error from decoding a leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LeafError {
    /// This release does not support the format version.
    #[error("unsupported audit record version {0}; this release reads version {VERSION}")]
    Version(u8),
    /// The kind byte is unknown.
    #[error("unknown audit record kind {0}")]
    Kind(u8),
    /// The input ends before the last field.
    #[error("the audit record is truncated")]
    Truncated,
    /// The input continues after the last field.
    #[error("the audit record has unexpected bytes after its last field")]
    TrailingBytes,
    /// The input exceeds the maximum length of a leaf.
    #[error("the audit record's metadata is longer than {LEAF_BYTES_MAX} bytes")]
    TooLong,
    /// A list has more items than the format allows.
    #[error("the audit record's list `{0}` has an invalid number of items")]
    ListLength(&'static str),
    /// A number is outside its valid range. Such a number is rejected so that no value has two
    /// encodings.
    #[error("the audit record's field `{0}` has an invalid value")]
    OutOfRange(&'static str),
}

impl LeafV1 {
    /// Encodes the leaf into at most [`LEAF_BYTES_MAX`] bytes.
    ///
    /// # Panics
    /// Panics if a list is too long or a number is out of range. The state machine never builds
    /// such a leaf.
    pub fn encode(&self) -> Vec<u8> {
        self.event.check().expect("apply bounds every list and takes numbers from enums");
        let mut out = Vec::with_capacity(512);
        put!(&mut out, VERSION, self.event.kind_byte(), self.group, self.era, self.leaf_index);
        put!(&mut out, self.now_ns, self.term, self.body_commitment);
        assert_eq!(out.len(), HEADER_BYTES);
        match &self.event {
            LeafEvent::Decision(decision) => put_decision(&mut out, decision),
            LeafEvent::Control { from_rev, to_rev } => put!(&mut out, from_rev, to_rev),
            LeafEvent::HoldPlaced(hold) | LeafEvent::HoldLifted(hold) => hold.write_to(&mut out),
            LeafEvent::EraOpened { old_size, old_root } => put!(&mut out, old_size, old_root),
            LeafEvent::ReservationClosed(reservation) => reservation.write_to(&mut out),
            LeafEvent::ApprovalDecided(approval) => approval.write_to(&mut out),
            LeafEvent::DenialsRepeated(repeats) => repeats.write_to(&mut out),
            LeafEvent::SubjectsErased(subjects) => subjects.write_to(&mut out),
            LeafEvent::Notice(notice) => notice.write_to(&mut out),
            LeafEvent::Charge(charge) => charge.write_to(&mut out),
            LeafEvent::TargetsChanged(targets) => targets.write_to(&mut out),
            LeafEvent::Lost { hash } => hash.write_to(&mut out),
        }
        assert!(out.len() <= LEAF_BYTES_MAX, "the const assertion above bounds every leaf");
        out
    }

    /// Decodes a leaf. Rejects any input that [`LeafV1::encode`] would not produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, LeafError> {
        if bytes.len() > LEAF_BYTES_MAX {
            return Err(LeafError::TooLong);
        }
        let mut reader = Reader::new(bytes);
        let version = reader.u8().ok_or(LeafError::Truncated)?;
        if version != VERSION {
            return Err(LeafError::Version(version));
        }
        let kind = reader.u8().ok_or(LeafError::Truncated)?;
        if !(1..=KIND_NAMES.len()).contains(&usize::from(kind)) {
            return Err(LeafError::Kind(kind));
        }
        let leaf = read_fields(&mut reader, kind).ok_or(LeafError::Truncated)??;
        if !reader.is_empty() {
            return Err(LeafError::TrailingBytes);
        }
        leaf.event.check()?;
        if let LeafEvent::Decision(decision) = &leaf.event {
            // The encoder truncates the list of limits only if no further limit fits.
            let has_room_for_quota = bytes.len() + QUOTA_BYTES <= LEAF_BYTES_MAX && decision.quota.len() < QUOTA_MAX;
            if decision.flags.contains(DecisionFlags::QUOTA_TRUNCATED) && has_room_for_quota {
                return Err(LeafError::OutOfRange("flags"));
            }
        }
        Ok(leaf)
    }

    /// Returns the RFC 6962 leaf hash, SHA-256(0x00 ‖ encoding). If the leaf is already encoded,
    /// call [`tree::leaf_hash`] instead.
    pub fn hash(&self) -> [u8; 32] {
        tree::leaf_hash(&self.encode())
    }

    /// Returns the hash of the original leaf if `bytes` encode a [placeholder](LeafEvent::Lost).
    pub fn lost_hash(bytes: &[u8]) -> Option<[u8; 32]> {
        let (header, hash) = bytes.split_at_checked(HEADER_BYTES)?;
        if header[..2] == [VERSION, KIND_LOST] { hash.try_into().ok() } else { None }
    }
}

/// Returns the hash that the Merkle tree has for a stored leaf, which may be a placeholder.
///
/// Anyone can build a placeholder for any hash. A verifier that calls this function must therefore report
/// every placeholder as a gap. To verify a proof, call [`tree::leaf_hash`].
pub fn stored_leaf_hash(bytes: &[u8]) -> [u8; 32] {
    LeafV1::lost_hash(bytes).unwrap_or_else(|| tree::leaf_hash(bytes))
}

impl LeafEvent {
    fn check(&self) -> Result<(), LeafError> {
        match self {
            Self::Decision(decision) => check_decision(decision),
            Self::HoldPlaced(hold) | Self::HoldLifted(hold) => check_hold(hold),
            Self::ReservationClosed(reservation) => check_reservation(reservation),
            Self::ApprovalDecided(approval) => check_approval(approval),
            Self::SubjectsErased(subjects) => check_erased(subjects),
            Self::Notice(notice) => check_notice(notice),
            Self::Charge(charge) => check_charge(charge),
            Self::TargetsChanged(targets) => check_targets(targets),
            Self::Control { .. } | Self::EraOpened { .. } | Self::DenialsRepeated(_) | Self::Lost { .. } => Ok(()),
        }
    }

    /// Returns the kind byte, which is the second byte of an encoded leaf.
    pub fn kind_byte(&self) -> u8 {
        match self {
            Self::Decision(_) => 1,
            Self::Control { .. } => 2,
            Self::HoldPlaced(_) => 3,
            Self::HoldLifted(_) => 4,
            Self::EraOpened { .. } => 5,
            Self::ReservationClosed(_) => 6,
            Self::ApprovalDecided(_) => 7,
            Self::DenialsRepeated(_) => 8,
            Self::SubjectsErased(_) => 9,
            Self::Notice(_) => 10,
            Self::Charge(_) => KIND_CHARGE,
            Self::TargetsChanged(_) => 12,
            Self::Lost { .. } => KIND_LOST,
        }
    }

    /// Returns the name of the event's kind, as used in API responses and exports.
    pub fn as_str(&self) -> &'static str {
        KIND_NAMES[usize::from(self.kind_byte() - 1)]
    }
}

/// Returns how many of the decision's limits fit into a leaf together with the decision's other
/// fields.
fn fitting_quota_count(decision: &DecisionLeaf) -> usize {
    let other_fields_bytes = HEADER_BYTES
        + DECISION_BYTES
        + COUNTS_BYTES
        + decision.rules.len() * RULE_BYTES
        + decision.detections.len() * DETECTION_BYTES
        + decision.reasons.len() * REASON_BYTES
        + decision.costs.len() * COST_BYTES
        + decision.entropy.map_or(0, |_| ENTROPY_BYTES)
        + usize::from(!decision.user.is_none()) * USER_BYTES
        + decision.observed.as_ref().map_or(0, |observed| observed_bytes(observed.rules.len(), observed.reasons.len()));
    decision.quota.len().min((LEAF_BYTES_MAX - other_fields_bytes) / QUOTA_BYTES)
}

/// Appends a decision to a leaf's header: the fixed-size fields, the lists, and then the optional
/// fields that the flags announce. Limits that do not fit are omitted.
fn put_decision(out: &mut Vec<u8>, leaf: &DecisionLeaf) {
    let quota_count = fitting_quota_count(leaf);
    let mut flags = leaf.flags.bits();
    if quota_count < leaf.quota.len() {
        flags |= DecisionFlags::QUOTA_TRUNCATED.bits();
    }
    if leaf.entropy.is_some() {
        flags |= FLAG_ENTROPY;
    }
    if !leaf.user.is_none() {
        flags |= FLAG_USER;
    }
    if leaf.observed.is_some() {
        flags |= FLAG_OBSERVED;
    }

    put!(out, leaf.request, leaf.content_mac, leaf.issued_at_ms, u8::from(leaf.is_client_chosen), leaf.slot);
    put!(out, leaf.tenant, leaf.agent, leaf.session, leaf.cohort, leaf.tool, leaf.region, leaf.resource);
    put!(out, leaf.action_kind, leaf.policy_rev, leaf.control_rev, leaf.policy_verdict, leaf.verdict);
    put!(out, leaf.status, leaf.epoch, flags, leaf.risk, leaf.tier);
    leaf.risk_components.iter().for_each(|component| component.write_to(out));
    put!(out, leaf.retry_after_ns, leaf.reserve_ttl_s, leaf.reserved_mask);
    assert_eq!(out.len(), HEADER_BYTES + DECISION_BYTES);
    put!(out, leaf.rules, leaf.detections, leaf.reasons, leaf.costs, quota_count as u8);
    leaf.quota[..quota_count].iter().for_each(|quota| quota.write_to(out));
    out.extend(leaf.entropy);
    if !leaf.user.is_none() {
        leaf.user.write_to(out);
    }
    if let Some(observed) = &leaf.observed {
        observed.write_to(out);
    }
}

/// Reads the fields after the kind byte. Returns `None` if the input is too short, and an inner
/// error if a value is invalid.
fn read_fields(reader: &mut Reader<'_>, kind: u8) -> Option<Result<LeafV1, LeafError>> {
    let group = reader.u32()?;
    let era = reader.u32()?;
    let leaf_index = reader.u64()?;
    let now_ns = reader.u64()?;
    let term = reader.u64()?;
    let body_commitment = reader.array()?;
    let event = match kind {
        1 => match read_decision(reader)? {
            Ok(decision) => LeafEvent::Decision(Box::new(decision)),
            Err(error) => return Some(Err(error)),
        },
        2 => LeafEvent::Control { from_rev: reader.u64()?, to_rev: reader.u64()? },
        3 => LeafEvent::HoldPlaced(reader.field()?),
        4 => LeafEvent::HoldLifted(reader.field()?),
        6 => LeafEvent::ReservationClosed(Box::new(reader.field()?)),
        7 => LeafEvent::ApprovalDecided(reader.field()?),
        8 => LeafEvent::DenialsRepeated(reader.field()?),
        9 => LeafEvent::SubjectsErased(reader.field()?),
        10 => LeafEvent::Notice(reader.field()?),
        11 => LeafEvent::Charge(Box::new(reader.field()?)),
        12 => LeafEvent::TargetsChanged(Box::new(reader.field()?)),
        KIND_LOST => LeafEvent::Lost { hash: reader.array()? },
        // Only kind 5 remains, because the caller has checked the range.
        _ => LeafEvent::EraOpened { old_size: reader.u64()?, old_root: reader.array()? },
    };
    Some(Ok(LeafV1 { group, era, leaf_index, now_ns, term, body_commitment, event }))
}

/// Reads the output of [`put_decision`]. Returns `None` if the input is too short, and an inner
/// error if a value is invalid.
fn read_decision(reader: &mut Reader<'_>) -> Option<Result<DecisionLeaf, LeafError>> {
    let request = reader.field()?;
    let content_mac = reader.array()?;
    let issued_at_ms = reader.u64()?;
    let is_client_chosen = match reader.u8()? {
        0 => false,
        1 => true,
        _ => return Some(Err(LeafError::OutOfRange("client_chosen"))),
    };
    // Rust evaluates the field initializers in the order written, so they must be listed in
    // encoding order.
    let mut leaf = DecisionLeaf {
        request,
        content_mac,
        issued_at_ms,
        is_client_chosen,
        slot: reader.u16()?,
        tenant: reader.field()?,
        agent: reader.field()?,
        session: reader.field()?,
        cohort: reader.field()?,
        tool: reader.field()?,
        region: reader.field()?,
        resource: reader.field()?,
        action_kind: reader.u8()?,
        policy_rev: reader.u64()?,
        control_rev: reader.u64()?,
        policy_verdict: reader.u8()?,
        verdict: reader.u8()?,
        status: reader.u8()?,
        epoch: reader.u64()?,
        flags: DecisionFlags::from_bits_retain(reader.u8()?),
        risk: reader.u16()?,
        tier: reader.u8()?,
        risk_components: [reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?],
        retry_after_ns: reader.u64()?,
        reserve_ttl_s: reader.u32()?,
        reserved_mask: reader.u16()?,
        rules: reader.field()?,
        detections: reader.field()?,
        reasons: reader.field()?,
        costs: reader.field()?,
        quota: reader.field()?,
        entropy: None,
        user: KeyedId::NONE,
        observed: None,
    };

    let flags = leaf.flags.bits();
    leaf.flags = DecisionFlags::from_bits_retain(flags & !(FLAG_ENTROPY | FLAG_USER | FLAG_OBSERVED));
    if flags & FLAG_ENTROPY != 0 {
        leaf.entropy = Some(reader.u8()?);
    }
    if flags & FLAG_USER != 0 {
        leaf.user = reader.field()?;
        if leaf.user.is_none() {
            return Some(Err(LeafError::OutOfRange("user")));
        }
    }
    if flags & FLAG_OBSERVED != 0 {
        leaf.observed = Some(reader.field()?);
    }
    Some(Ok(leaf))
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
