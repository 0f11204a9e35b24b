//! Decides which record bodies may be *dropped* from a log's segments, which means replaced with a
//! small placeholder. The decision is based on the state that this replica has applied from the
//! Raft log, and is made only in this module.
//!
//! An *erased* body may be dropped once the log records that one of its encryption keys was
//! destroyed, because it can no longer be decrypted. An *expired* body is past its retention period
//! and is no longer shown to readers. It may be dropped some time later, unless it is under a legal
//! hold.
//!
//! [`DropCriteria::fingerprint`] changes whenever the set of droppable bodies may have changed, and
//! at least once a day. Each change causes the segments to be checked again.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use nethical_audit::body::{BodyKeyIds, DropReason};
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::stub::OldestRecord;
use nethical_ledger::ledger::Ledger;
use nethical_ledger::retention::Retention;
use nethical_ledger::subject::{DestroyedKeys, SubjectId};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::probe;

use crate::expiry::body_metadata;

/// Interval between checks for expired bodies, in seconds. It is measured in log time.
const SWEEP_INTERVAL_S: u64 = 24 * 3_600;

/// Returns the interval between checks for expired bodies, in nanoseconds of log time. Log time
/// advances only with new Raft entries. An idle Raft group must therefore advance its log time at
/// least this often, or its expired bodies would never be dropped.
pub fn sweep_interval_ns() -> u64 {
    probe::knob("retention.look-s", SWEEP_INTERVAL_S).saturating_mul(1_000_000_000).max(1)
}

/// Determines which bodies may be dropped, based on a replica's state at one point in time.
#[derive(Debug, Clone, Default)]
pub struct DropCriteria {
    destroyed_keys: DestroyedKeys,
    /// The retention periods, which are evaluated at log time `now_ns`.
    retention: Retention,
    now_ns: u64,
    /// The time by which bodies are dropped now. It is earlier than `now_ns` if log time may be wrong.
    drop_cutoff_ns: u64,
    is_current: bool,
}

impl DropCriteria {
    /// Builds the criteria from the state that a replica has applied from its Raft log. Pass `true`
    /// for `is_current` if that state reflects all records in the segments on this node.
    pub fn new(ledger: &Ledger, is_current: bool) -> Self {
        let retention = ledger.retention().clone();
        let now_ns = ledger.now_ns();
        Self {
            destroyed_keys: ledger.subjects().destroyed_keys(),
            retention,
            now_ns,
            drop_cutoff_ns: now_ns,
            is_current,
        }
    }

    /// Returns criteria that drop only the bodies that are due by `limit_ns`, even if log time is
    /// later. They still [permit](Self::permits) the absence of bodies that are due by log time.
    pub fn limited_to(self, limit_ns: u64) -> Self {
        Self { drop_cutoff_ns: self.drop_cutoff_ns.min(limit_ns), ..self }
    }

    /// Returns `true` if the replica had applied every record in its local segments when the
    /// criteria were built. Otherwise they may not include a recent erasure, and cannot be used to
    /// check whether a missing body was dropped legitimately.
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// Returns a value that changes whenever the set of droppable bodies may have changed.
    pub fn fingerprint(&self) -> u64 {
        self.destroyed_keys
            .count()
            .wrapping_add(self.retention.fingerprint())
            .wrapping_add(self.drop_cutoff_ns / sweep_interval_ns())
    }

    /// Returns a value that changes once a day, and whenever a retention period changes.
    ///
    /// Legal holds do not affect the value. Placing a hold never makes a body droppable. Lifting a
    /// hold can, but only after a grace period, so the daily check is soon enough.
    fn expiry_fingerprint(&self) -> u64 {
        self.retention.periods_fingerprint().wrapping_add(self.drop_cutoff_ns / sweep_interval_ns())
    }

    /// Returns the reason why a leaf's body may be dropped, or `None` if the body must be retained.
    /// `key_ids` identifies the keys that the body is encrypted with.
    pub fn drop_reason(&self, leaf: &LeafV1, key_ids: Option<BodyKeyIds>) -> Option<DropReason> {
        if self.is_erased(leaf, key_ids?) {
            return Some(DropReason::Erased);
        }
        self.has_expired(leaf, key_ids, self.drop_cutoff_ns).then_some(DropReason::Expired)
    }

    /// Returns `true` if the body may be dropped for the given `reason`. A body that is both erased
    /// and expired has two valid reasons, although [`DropCriteria::drop_reason`] returns only one.
    pub fn permits(&self, leaf: &LeafV1, key_ids: Option<BodyKeyIds>, reason: DropReason) -> bool {
        match reason {
            DropReason::Erased => key_ids.is_some_and(|key_ids| self.is_erased(leaf, key_ids)),
            DropReason::Expired => self.has_expired(leaf, key_ids, self.now_ns),
        }
    }

    /// Returns `true` if a record is old enough for its body to be dropped as expired. Legal holds
    /// are not taken into account.
    pub fn is_past_retention(&self, record: &OldestRecord) -> bool {
        self.retention.is_past_retention(record.tenant, record.class, record.at_ns, self.drop_cutoff_ns)
    }

    /// Creates criteria for a log in which `subject` has been erased. The subject's keys from
    /// generations before `first_live_generation` count as destroyed.
    #[cfg(test)]
    pub fn for_tests(tenant: KeyedId, subject: KeyedId, first_live_generation: u32) -> Self {
        let destroyed_keys = DestroyedKeys::from_iter([(SubjectId { tenant, subject }, first_live_generation)]);
        Self { destroyed_keys, is_current: true, ..Self::default() }
    }

    fn has_expired(&self, leaf: &LeafV1, key_ids: Option<BodyKeyIds>, now_ns: u64) -> bool {
        body_metadata(leaf, key_ids).is_some_and(|body| self.retention.may_drop(&body, now_ns))
    }

    fn is_erased(&self, leaf: &LeafV1, key_ids: BodyKeyIds) -> bool {
        let Some((_, tenant, agent)) = leaf.event.slot_tenant_agent() else { return false };
        let is_destroyed = |subject: KeyedId, generation: u32| {
            self.destroyed_keys.contains(&SubjectId { tenant, subject }, generation)
        };
        is_destroyed(agent, key_ids.generation)
            || key_ids.person.is_some_and(|(person, person_generation)| is_destroyed(person, person_generation))
    }
}

/// Records when each segment was last checked for expired bodies, keyed by the segment's first leaf
/// index. A check can require a download, so it is repeated only once a day or when a retention
/// period changes. Erasures and legal holds do not trigger a new check.
#[derive(Debug, Default)]
pub struct ExpiryChecks(Mutex<BTreeMap<u64, u64>>);

impl ExpiryChecks {
    /// Returns `true` if the segment was already checked with equivalent criteria, so that checking
    /// it again is unnecessary.
    pub fn is_checked(&self, first: u64, drop_criteria: &DropCriteria) -> bool {
        self.0.lock().get(&first) == Some(&drop_criteria.expiry_fingerprint())
    }

    /// Records that a segment was checked with these criteria.
    pub fn mark_checked(&self, first: u64, drop_criteria: &DropCriteria) {
        self.0.lock().insert(first, drop_criteria.expiry_fingerprint());
    }
}

#[cfg(test)]
mod tests {
    use nethical_audit::leaf::{DecisionLeaf, LeafEvent};

    use super::*;

    const fn id(number: u8) -> KeyedId {
        KeyedId([number; 16])
    }

    fn leaf(agent: u8) -> LeafV1 {
        let decision = DecisionLeaf { tenant: id(1), agent: id(agent), ..DecisionLeaf::default() };
        let event = LeafEvent::Decision(Box::new(decision));
        LeafV1 { group: 2, era: 1, leaf_index: 0, now_ns: 0, term: 1, body_commitment: [0; 32], event }
    }

    #[test]
    fn a_check_for_expired_bodies_is_repeated_daily_but_not_after_an_erasure() {
        let stamps = ExpiryChecks::default();
        stamps.mark_checked(0, &DropCriteria::default());

        let erased = DropCriteria::for_tests(id(1), id(7), 1);
        assert!(stamps.is_checked(0, &erased));
        assert_ne!(
            erased.fingerprint(),
            DropCriteria::default().fingerprint(),
            "warm segments must still be rewritten"
        );
        assert!(!stamps.is_checked(0, &DropCriteria { drop_cutoff_ns: sweep_interval_ns(), ..erased }));
    }

    #[test]
    fn only_bodies_with_a_destroyed_key_may_be_dropped() {
        let subject = |subject| SubjectId { tenant: id(1), subject: id(subject) };
        let destroyed_keys = DestroyedKeys::from_iter([(subject(7), 2), (subject(50), 1)]);
        let drop_criteria = DropCriteria { destroyed_keys, is_current: true, ..DropCriteria::default() };
        let person_generation = |generation, person| Some(BodyKeyIds { generation, person });
        let erased = Some(DropReason::Erased);
        assert_eq!(drop_criteria.drop_reason(&leaf(7), person_generation(1, None)), erased);
        assert_eq!(drop_criteria.drop_reason(&leaf(7), person_generation(2, None)), None, "a key that came after");
        assert_eq!(
            drop_criteria.drop_reason(&leaf(8), person_generation(0, Some((id(50), 0)))),
            erased,
            "about a person who is gone"
        );
        assert_eq!(drop_criteria.drop_reason(&leaf(8), person_generation(0, Some((id(50), 1)))), None);
        assert_eq!(drop_criteria.drop_reason(&leaf(7), None), None, "a plain body has no key");
        assert!(drop_criteria.permits(&leaf(7), person_generation(1, None), DropReason::Erased));
        assert!(
            !drop_criteria.permits(&leaf(7), person_generation(1, None), DropReason::Expired),
            "it is not that old"
        );
    }
}
