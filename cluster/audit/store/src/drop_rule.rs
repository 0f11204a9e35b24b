//! Decides which record bodies may be *dropped* from a log's segments, which means replaced with a
//! small placeholder. The decision is based on the state that this replica has applied from the
//! Raft log, and is made only in this module.
//!
//! An *erased* body may be dropped once the log records that one of its encryption keys was
//! destroyed, because it can no longer be decrypted. An *expired* body is past its retention period
//! and is no longer shown to readers. It may be dropped some time later, unless it is under a legal
//! hold.
//!
//! [`Rule::stamp`] changes whenever the set of droppable bodies may have changed, and at least once
//! a day. Each change causes the segments to be checked again.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use nethical_audit::body::{BodyKeyIds, Reason};
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::stub::OldestRecord;
use nethical_ledger::ledger::Ledger;
use nethical_ledger::retention::Retention;
use nethical_ledger::subject::SubjectId;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::probe;

use crate::expiry::facts_of;

/// Interval between checks for expired bodies, in seconds. It is measured in log time, the clock
/// that the leader writes into Raft entries.
const SWEEP_INTERVAL_S: u64 = 24 * 3_600;

/// Returns the interval between checks for expired bodies, in nanoseconds of log time. Log time
/// advances only with new Raft entries. An idle Raft group must therefore advance its log time at
/// least this often, or its expired bodies would never be dropped.
pub fn sweep_interval_ns() -> u64 {
    probe::knob("retention.look-s", SWEEP_INTERVAL_S).saturating_mul(1_000_000_000).max(1)
}

/// Determines which bodies may be dropped, based on a replica's state at one point in time.
#[derive(Debug, Clone, Default)]
pub struct Rule {
    /// Maps each erased data subject (an agent or a person) to a key generation. The subject's keys
    /// of all lower generations have been destroyed.
    gone: BTreeMap<SubjectId, u32>,
    /// The retention periods, which are evaluated at log time `now_ns`.
    retention: Retention,
    now_ns: u64,
    /// The time by which bodies are dropped now. It is earlier than `now_ns` if log time may be wrong.
    drop_ns: u64,
    is_current: bool,
}

impl Rule {
    /// Builds the rule from the state that a replica has applied from its Raft log. Pass `true` for
    /// `is_current` if that state reflects all records in the segments on this node.
    pub fn new(ledger: &Ledger, is_current: bool) -> Self {
        let retention = ledger.retention().clone();
        let now_ns = ledger.now_ns();
        Self { gone: ledger.subjects().gone(), retention, now_ns, drop_ns: now_ns, is_current }
    }

    /// Returns a rule that drops only the bodies that are due by `limit_ns`, even if log time is later.
    /// It still [permits](Self::permits) the absence of bodies that are due by log time.
    pub fn limited_to(self, limit_ns: u64) -> Self {
        Self { drop_ns: self.drop_ns.min(limit_ns), ..self }
    }

    /// Returns `true` if the replica had applied every record in its local segments when the rule
    /// was built. Otherwise the rule may not include a recent erasure, and cannot be used to check
    /// whether a missing body was dropped legitimately.
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// Returns a value that changes whenever the set of droppable bodies may have changed.
    pub fn stamp(&self) -> u64 {
        let gone: u64 = self.gone.values().map(|below| u64::from(*below)).sum();
        gone.wrapping_add(self.retention.stamp()).wrapping_add(self.drop_ns / sweep_interval_ns())
    }

    /// Returns a value that changes once a day, and whenever a retention period changes.
    ///
    /// Legal holds do not affect the value. Placing a hold never makes a body droppable. Lifting a
    /// hold can, but only after a grace period, so the daily check is soon enough.
    fn expiry_stamp(&self) -> u64 {
        self.retention.periods_stamp().wrapping_add(self.drop_ns / sweep_interval_ns())
    }

    /// Returns the reason why a leaf's body may be dropped, or `None` if the body must be retained.
    /// `sealed_for` identifies the keys that the body is encrypted with.
    pub fn may_drop(&self, leaf: &LeafV1, sealed_for: Option<BodyKeyIds>) -> Option<Reason> {
        if self.is_gone(leaf, sealed_for?) {
            return Some(Reason::Erased);
        }
        self.has_expired(leaf, sealed_for, self.drop_ns).then_some(Reason::Expired)
    }

    /// Returns `true` if the body may be dropped for the given `reason`. A body that is both erased
    /// and expired has two valid reasons, although [`Rule::may_drop`] returns only one.
    pub fn permits(&self, leaf: &LeafV1, sealed_for: Option<BodyKeyIds>, reason: Reason) -> bool {
        match reason {
            Reason::Erased => sealed_for.is_some_and(|sealed_for| self.is_gone(leaf, sealed_for)),
            Reason::Expired => self.has_expired(leaf, sealed_for, self.now_ns),
        }
    }

    /// Returns `true` if a record is old enough for its body to be dropped as expired. Legal holds
    /// are not taken into account.
    pub fn is_past_retention(&self, record: &OldestRecord) -> bool {
        self.retention.is_past_retention(record.tenant, record.class, record.at_ns, self.drop_ns)
    }

    /// Creates a rule for a log in which `subject` has been erased. The subject's keys from
    /// generations before `below` count as destroyed.
    #[cfg(test)]
    pub fn for_tests(tenant: KeyedId, subject: KeyedId, below: u32) -> Self {
        let gone = BTreeMap::from([(SubjectId { tenant, subject }, below)]);
        Self { gone, is_current: true, ..Self::default() }
    }

    fn has_expired(&self, leaf: &LeafV1, sealed_for: Option<BodyKeyIds>, now_ns: u64) -> bool {
        facts_of(leaf, sealed_for).is_some_and(|body| self.retention.may_drop(&body, now_ns))
    }

    fn is_gone(&self, leaf: &LeafV1, sealed_for: BodyKeyIds) -> bool {
        let Some((_, tenant, agent)) = leaf.event.agent() else { return false };
        let is_below = |subject: KeyedId, generation: u32| {
            self.gone.get(&SubjectId { tenant, subject }).is_some_and(|below| generation < *below)
        };
        is_below(agent, sealed_for.generation) || sealed_for.person.is_some_and(|(person, of)| is_below(person, of))
    }
}

/// Records when each segment was last checked for expired bodies, keyed by the segment's first leaf
/// index. A check can require a download, so it is repeated only once a day or when a retention
/// period changes. Erasures and legal holds do not trigger a new check.
#[derive(Debug, Default)]
pub struct Stamps(Mutex<BTreeMap<u64, u64>>);

impl Stamps {
    /// Returns `true` if the segment was already checked with an equivalent rule, so that checking
    /// it again is unnecessary.
    pub fn is_checked(&self, first: u64, rule: &Rule) -> bool {
        self.0.lock().get(&first) == Some(&rule.expiry_stamp())
    }

    /// Records that a segment was checked with this rule.
    pub fn note(&self, first: u64, rule: &Rule) {
        self.0.lock().insert(first, rule.expiry_stamp());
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
        let stamps = Stamps::default();
        stamps.note(0, &Rule::default());

        let erased = Rule::for_tests(id(1), id(7), 1);
        assert!(stamps.is_checked(0, &erased));
        assert_ne!(erased.stamp(), Rule::default().stamp(), "warm segments must still be rewritten");
        assert!(!stamps.is_checked(0, &Rule { drop_ns: sweep_interval_ns(), ..erased }));
    }

    #[test]
    fn only_bodies_with_a_destroyed_key_may_be_dropped() {
        let subject = |subject| SubjectId { tenant: id(1), subject: id(subject) };
        let gone = BTreeMap::from([(subject(7), 2), (subject(50), 1)]);
        let rule = Rule { gone, is_current: true, ..Rule::default() };
        let of = |generation, person| Some(BodyKeyIds { generation, person });
        let erased = Some(Reason::Erased);
        assert_eq!(rule.may_drop(&leaf(7), of(1, None)), erased);
        assert_eq!(rule.may_drop(&leaf(7), of(2, None)), None, "a key that came after");
        assert_eq!(rule.may_drop(&leaf(8), of(0, Some((id(50), 0)))), erased, "about a person who is gone");
        assert_eq!(rule.may_drop(&leaf(8), of(0, Some((id(50), 1)))), None);
        assert_eq!(rule.may_drop(&leaf(7), None), None, "a plain body has no key");
        assert!(rule.permits(&leaf(7), of(1, None), Reason::Erased));
        assert!(!rule.permits(&leaf(7), of(1, None), Reason::Expired), "it is not that old");
    }
}
