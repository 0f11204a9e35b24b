//! Tests erasure against a simple model, with the steps in arbitrary order. A key that is reported
//! as destroyed must never become recoverable, and an erased key must never be used again.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

fn id(subject: u8) -> SubjectId {
    SubjectId { tenant: KeyedId([1; 16]), subject: KeyedId([subject; 16]) }
}

fn wrapped(kek_id: u64, mark: u8) -> WrappedKeyV1 {
    WrappedKeyV1 { kek_id, bytes: [mark; WRAPPED_BYTES] }
}

fn fresh(generation: u32, ring: u64, mark: u8) -> KeyUseV1 {
    KeyUseV1 { generation, new_key: Some(Box::new(wrapped(ring, mark))) }
}

fn existing_key_use(generation: u32) -> KeyUseV1 {
    KeyUseV1 { generation, new_key: None }
}

fn rotate(subjects: &mut SubjectKeys, kek_id: u64, at: u64) -> bool {
    let root = subjects.current_kek_id().is_none().then(|| wrapped(kek_id, 0));
    subjects.rotate(&RotationV1 { kek_id, root }, ControlRevision(at))
}

fn erase(subjects: &mut SubjectKeys, subject: u8, at: u64) -> bool {
    subjects.erase(id(subject), ControlRevision(at))
}

/// Punctures the key tree for one erased subject, as a leader would.
fn puncture(subjects: &mut SubjectKeys) -> bool {
    let (Some((subject, tree_node, held)), Some(ring)) = (subjects.next_puncture(), subjects.current_kek_id()) else {
        return false;
    };
    let siblings = held.path_bits().map(|_| wrapped(ring, 9)).collect();
    assert!(subjects.puncture(&PunctureV1 { subject, tree_node, siblings }));
    true
}

fn rewrap(subjects: &mut SubjectKeys, count: usize) -> bool {
    let Some(kek_id) = subjects.current_kek_id() else { return false };
    let keys = subjects.unrotated_keys(None, count).into_iter();
    let keys = keys.map(|(id, generation, key)| (id, generation, WrappedKeyV1 { kek_id, ..key })).collect();
    subjects.rewrap(&RewrapV1 { keys })
}

/// Creates the key state of a partition that has a key-encryption key and records for subjects 0 to
/// 39.
fn forty() -> SubjectKeys {
    let mut subjects = SubjectKeys::default();
    assert!(rotate(&mut subjects, 1, 0));
    (0..40).for_each(|subject| subjects.record_key_use(id(subject), &existing_key_use(0)));
    subjects
}

#[test]
fn only_erased_subjects_count_towards_the_capacity() {
    let mut subjects = forty();
    assert_eq!(subjects.erased_count(), 0);
    assert!(erase(&mut subjects, 7, 1) && puncture(&mut subjects));
    assert_eq!(subjects.erased_count(), 1, "tree nodes do not count");
    assert!(erase(&mut subjects, 8, 2));
    assert_eq!(subjects.erased_count(), 2, "an erasure in progress counts");
}

#[test]
fn a_subject_costs_nothing_until_it_is_erased_and_gets_its_own_key_afterwards() {
    let mut subjects = SubjectKeys::default();
    assert!(!subjects.is_current_key(&id(7), &existing_key_use(0)), "there is no key-encryption key yet");
    assert!(!subjects.rotate(&RotationV1 { kek_id: 1, root: None }, ControlRevision(0)), "and no seed");
    assert!(rotate(&mut subjects, 1, 0) && !subjects.needs_rotation() && !subjects.may_complete_erasures());
    for subject in 0..=255 {
        assert!(
            subjects.is_current_key(&id(subject), &existing_key_use(0))
                && !subjects.is_current_key(&id(subject), &fresh(0, 1, 1))
        );
        subjects.record_key_use(id(subject), &existing_key_use(0));
    }
    assert_eq!(subjects.entries.len(), 1, "the first seed alone");
    assert!(erase(&mut subjects, 7, 5) && !erase(&mut subjects, 7, 6));
    assert_eq!(subjects.key(&id(7)), (1, None));
    assert!(
        !subjects.is_current_key(&id(7), &existing_key_use(0)) && !subjects.is_current_key(&id(7), &fresh(0, 1, 1))
    );
    assert!(!subjects.is_current_key(&id(7), &fresh(1, 2, 3)), "under another key-encryption key");
    assert!(subjects.is_current_key(&id(7), &fresh(1, 1, 3)), "an erased subject that acts again gets a new key");
    subjects.record_key_use(id(7), &fresh(1, 1, 3));
    assert!(subjects.is_current_key(&id(7), &existing_key_use(1)) && subjects.is_current_key(&id(7), &fresh(1, 1, 3)));
    assert!(!subjects.is_current_key(&id(7), &fresh(1, 1, 4)), "another key for a subject that has one");
    assert!(erase(&mut subjects, 7, 8));
    assert_eq!(subjects.key(&id(7)), (2, None));
}

#[test]
fn erasing_a_subject_without_records_completes_immediately() {
    let mut subjects = forty();
    assert!(!erase(&mut subjects, 200, 5) && !subjects.needs_rotation());
    assert!(subjects.erasure_state(ControlRevision(5)).is_complete(ControlRevision(5)));
}

#[test]
fn an_erasure_completes_once_the_other_keys_are_rewrapped_and_the_old_kek_is_destroyed() {
    let mut subjects = forty();
    (0..20).for_each(|subject| assert!(erase(&mut subjects, subject, 5 + u64::from(subject))));
    assert!(subjects.complete_erasures(&[]).is_none() && !subjects.needs_rotation() && !rotate(&mut subjects, 2, 24));
    let mut punctured = 0;
    while puncture(&mut subjects) {
        punctured += 1;
    }
    assert_eq!(punctured, 20);
    assert!(rotate(&mut subjects, 2, 24) && !subjects.needs_rotation());
    assert!(
        !subjects.may_complete_erasures() && subjects.complete_erasures(&[1]).is_none(),
        "survivors are still under the old key-encryption key"
    );
    while rewrap(&mut subjects, 100) {}
    assert!(subjects.complete_erasures(&[3]).is_none(), "of other key-encryption keys");
    let incomplete = subjects.erasure_state(ControlRevision(24));
    assert!(!incomplete.is_complete(ControlRevision(5)) && !incomplete.is_complete(ControlRevision(24)));
    let first = subjects.complete_erasures(&[1]).expect("due");
    assert_eq!(first.len(), ERASED_PER_LEAF);
    assert!(!subjects.erasure_state(ControlRevision(24)).is_complete(ControlRevision(24)));
    assert_eq!(subjects.complete_erasures(&[1]).expect("the rest").len(), 20 - ERASED_PER_LEAF);
    let complete = subjects.erasure_state(ControlRevision(24));
    assert!(complete.is_complete(ControlRevision(24)) && !complete.is_complete(ControlRevision(25)));
    assert!(subjects.retired_kek_ids().is_empty() && subjects.complete_erasures(&[1]).is_none());
    assert!(
        (20..=255).all(|subject| subjects.is_current_key(&id(subject), &existing_key_use(0))),
        "all others keep their keys"
    );
}

#[test]
fn a_later_erasure_waits_for_the_next_key_rotation() {
    let mut subjects = forty();
    assert!(erase(&mut subjects, 0, 5) && puncture(&mut subjects) && rotate(&mut subjects, 2, 5));
    assert!(erase(&mut subjects, 1, 6) && puncture(&mut subjects));
    while rewrap(&mut subjects, 100) {}
    assert_eq!(subjects.complete_erasures(&[1]).expect("due").len(), 1, "only what was erased before the rotation");
    let state = subjects.erasure_state(ControlRevision(6));
    assert!(!state.is_complete(ControlRevision(6)) && subjects.needs_rotation());
}

#[test]
fn a_repeated_erasure_does_not_complete_before_the_first_one() {
    let mut subjects = forty();
    assert!(erase(&mut subjects, 7, 5) && !erase(&mut subjects, 7, 6) && puncture(&mut subjects));
    assert!(rotate(&mut subjects, 2, 6));
    let state = subjects.erasure_state(ControlRevision(6));
    assert!(!state.is_complete(ControlRevision(5)) && !state.is_complete(ControlRevision(6)));
    while rewrap(&mut subjects, 100) {}
    assert_eq!(subjects.complete_erasures(&[1]).expect("due").len(), 1);
    let state = subjects.erasure_state(ControlRevision(6));
    assert!(state.is_complete(ControlRevision(5)) && state.is_complete(ControlRevision(6)));
}

#[derive(Debug, Clone)]
enum Step {
    Take(u8),
    Erase(u8),
    Puncture,
    Rotate,
    Rewrap(usize),
    Settle,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..6u8).prop_map(Step::Take),
        2 => (0..6u8).prop_map(Step::Erase),
        3 => Just(Step::Puncture),
        2 => Just(Step::Rotate),
        3 => (1..90usize).prop_map(Step::Rewrap),
        3 => Just(Step::Settle),
    ]
}

proptest! {
    /// A key is reported as destroyed only if it was erased, and it is reported only once. By then,
    /// every key-encryption key that could recover it has been destroyed. This includes those that
    /// wrapped a tree node from which the key can be derived.
    #[test]
    fn a_key_reported_as_destroyed_cannot_be_recovered(steps in proptest::collection::vec(step(), 1..120)) {
        let mut subjects = SubjectKeys::default();
        let mut ring = 0u64;
        let mut revision = 0u64;
        let mut reports = BTreeSet::new();
        // For each subject key, identified by subject and generation, track every key-encryption
        // key that could recover it. Also track the destroyed key-encryption keys.
        let mut under: BTreeMap<(SubjectId, u32), BTreeSet<u64>> = BTreeMap::new();
        let mut destroyed = BTreeSet::new();
        for step in steps {
            match step {
                Step::Take(subject) => {
                    let (generation, key) = subjects.key(&id(subject));
                    let used =
                        if key.is_some() { existing_key_use(generation) } else { fresh(generation, ring, subject) };
                    if subjects.is_current_key(&id(subject), &used) {
                        subjects.record_key_use(id(subject), &used);
                    }
                }
                Step::Erase(subject) => {
                    revision += 1;
                    erase(&mut subjects, subject, revision);
                }
                Step::Puncture => drop(puncture(&mut subjects)),
                Step::Rotate => ring += u64::from(rotate(&mut subjects, ring + 1, revision)),
                Step::Rewrap(count) => drop(rewrap(&mut subjects, count)),
                Step::Settle => {
                    let past = subjects.retired_kek_ids().to_vec();
                    if let Some(gone) = subjects.complete_erasures(&past) {
                        destroyed.extend(past);
                        for erased in gone {
                            let generation = erased.next_generation - 1;
                            prop_assert!(reports.insert((erased.subject, generation)), "reported twice");
                            let rings = &under[&(erased.subject, generation)];
                            prop_assert!(rings.is_subset(&destroyed), "{rings:?} of {destroyed:?}");
                            prop_assert!(subjects.key(&erased.subject).0 > generation);
                        }
                    }
                }
            }
            for subject in (0..6).map(id) {
                let (generation, own) = subjects.key(&subject);
                let above = subjects.covering_node(&subject).map(|(_, held)| (0, held));
                for (generation, held) in own.map(|held| (generation, held)).into_iter().chain(above) {
                    under.entry((subject, generation)).or_default().insert(held.wrapped.kek_id);
                }
            }
            let mut counted = subjects.clone();
            counted.count_unrotated();
            prop_assert_eq!(counted.unrotated_count, subjects.unrotated_count);
            prop_assert!(subjects.entries.values().filter_map(|entry| entry.key).all(|key| !destroyed.contains(&key.kek_id)));
        }
    }
}

/// Takes the remaining steps of all erasures, with a rotation to `ring` at revision `at`.
fn finish(subjects: &mut SubjectKeys, ring: u64, at: u64) {
    while puncture(subjects) {}
    assert!(rotate(subjects, ring, at) && rewrap(subjects, usize::MAX));
    let past = subjects.retired_kek_ids().to_vec();
    assert!(subjects.complete_erasures(&past).is_some());
}

#[test]
fn adopted_keys_keep_an_erasure_and_the_next_erasure_still_rotates() {
    let mut restored = forty();
    let mut newest = forty();
    assert!(erase(&mut newest, 7, 90));
    finish(&mut newest, 2, 90);

    assert_eq!(restored.adopt(&newest, ControlRevision(10)), [id(7)]);
    assert_eq!(restored.destroyed_generations(), BTreeMap::from([(id(7), 1)]));
    assert!(restored.current_kek_id() == Some(2) && !restored.needs_rotation());

    assert!(erase(&mut restored, 8, 11));
    assert!(!restored.erasure_state(ControlRevision(11)).is_complete(ControlRevision(11)));
    finish(&mut restored, 3, 11);
    assert!(restored.erasure_state(ControlRevision(11)).is_complete(ControlRevision(11)));
}

#[test]
fn an_unfinished_erasure_completes_after_its_keys_are_adopted() {
    let mut restored = forty();
    let mut newest = forty();
    assert!(erase(&mut newest, 7, 90));

    restored.adopt(&newest, ControlRevision(10));
    assert!(restored.key(&id(7)).1.is_none() && restored.destroyed_generations().is_empty());
    finish(&mut restored, 2, 10);
    assert_eq!(restored.destroyed_generations(), BTreeMap::from([(id(7), 1)]));
}
