//! Decides which bodies may be dropped from a log's segments, based on the state applied by this
//! replica. No other code decides this.
//!
//! An *erased* body may be dropped after the log records that one of its keys is destroyed; nobody
//! can decrypt it any more. An *expired* body may be dropped some time after nobody may read it any
//! more, unless a legal hold keeps it. [`Rule::stamp`] changes whenever the answers may change, and
//! at least once a day. Segments are then checked again.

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

/// Interval in seconds of log time between checks for expired bodies.
const SWEEP_INTERVAL_S: u64 = 24 * 3_600;

/// Interval between checks for expired bodies, in nanoseconds of log time. The log time of a quiet
/// group must not stand still for longer, or its bodies would stay.
pub fn sweep_interval_ns() -> u64 {
    probe::knob("retention.look-s", SWEEP_INTERVAL_S).saturating_mul(1_000_000_000).max(1)
}

/// Bodies that may be dropped, according to a replica's state at one moment.
#[derive(Debug, Clone, Default)]
pub struct Rule {
    /// Subjects with destroyed keys. All generations below the given one are destroyed.
    gone: BTreeMap<SubjectId, u32>,
    /// Retention periods, and the log time to compare them with.
    retention: Retention,
    now_ns: u64,
    is_current: bool,
}

impl Rule {
    /// Builds the rule from a group's applied state. Set `is_current` if that state includes the
    /// stored segments.
    pub fn new(ledger: &Ledger, is_current: bool) -> Self {
        let retention = ledger.retention().clone();
        let now_ns = ledger.now_ns();
        Self { gone: ledger.subjects().gone(), retention, now_ns, is_current }
    }

    /// True if the applied state includes this node's stored segments. Only then can a dropped body
    /// be judged.
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// Changes whenever the answers may change.
    pub fn stamp(&self) -> u64 {
        let gone: u64 = self.gone.values().map(|below| u64::from(*below)).sum();
        gone.wrapping_add(self.retention.stamp()).wrapping_add(self.now_ns / sweep_interval_ns())
    }

    /// Reason for dropping a leaf's body, given the keys that it needs. `None` if the body must
    /// stay.
    pub fn may_drop(&self, leaf: &LeafV1, sealed_for: Option<BodyKeyIds>) -> Option<Reason> {
        if self.is_gone(leaf, sealed_for?) {
            return Some(Reason::Erased);
        }
        self.has_expired(leaf, sealed_for).then_some(Reason::Expired)
    }

    /// True if this reason for a missing body is valid, even if the body would not be dropped now.
    pub fn permits(&self, leaf: &LeafV1, sealed_for: Option<BodyKeyIds>, reason: Reason) -> bool {
        match reason {
            Reason::Erased => sealed_for.is_some_and(|sealed_for| self.is_gone(leaf, sealed_for)),
            Reason::Expired => self.has_expired(leaf, sealed_for),
        }
    }

    /// True if a record's body may be dropped as expired, unless a legal hold keeps it.
    pub fn is_past_retention(&self, record: &OldestRecord) -> bool {
        self.retention.is_past_retention(record.tenant, record.class, record.at_ns, self.now_ns)
    }

    /// A rule with destroyed keys for one subject.
    #[cfg(test)]
    pub fn for_tests(tenant: KeyedId, subject: KeyedId, below: u32) -> Self {
        let gone = BTreeMap::from([(SubjectId { tenant, subject }, below)]);
        Self { gone, is_current: true, ..Self::default() }
    }

    fn has_expired(&self, leaf: &LeafV1, sealed_for: Option<BodyKeyIds>) -> bool {
        facts_of(leaf, sealed_for).is_some_and(|body| self.retention.may_drop(&body, self.now_ns))
    }

    fn is_gone(&self, leaf: &LeafV1, sealed_for: BodyKeyIds) -> bool {
        let Some((_, tenant, agent)) = leaf.event.agent() else { return false };
        let is_below = |subject: KeyedId, generation: u32| {
            self.gone.get(&SubjectId { tenant, subject }).is_some_and(|below| generation < *below)
        };
        is_below(agent, sealed_for.generation) || sealed_for.person.is_some_and(|(person, of)| is_below(person, of))
    }
}

/// The [`Rule::stamp`] with which each segment was last checked, by its first leaf.
#[derive(Debug, Default)]
pub struct Stamps(Mutex<BTreeMap<u64, u64>>);

impl Stamps {
    /// True if checking the segment with this rule would find nothing new.
    pub fn is_checked(&self, first: u64, rule: &Rule) -> bool {
        self.0.lock().get(&first) == Some(&rule.stamp())
    }

    /// Records that a segment was checked with this rule.
    pub fn note(&self, first: u64, rule: &Rule) {
        self.0.lock().insert(first, rule.stamp());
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
    fn a_body_goes_once_one_of_its_keys_is_gone_and_no_other_body_does() {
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
