//! Tests the lifecycle of policy bundles: storing, activation, rollback and removal.

use proptest::prelude::*;

use nethical_protocol::api::BundleState;
use nethical_protocol::control::{Author, ControlUpdate};

use super::super::{ChangeResult, ChangeV1, ControlCommandV1, ControlState};
use super::*;
use crate::control::state::bundle_store::ACTIVATIONS_RETAINED;
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::view::ControlView;

fn digest(number: u8) -> BundleDigest {
    [number; 32]
}

fn text(bytes: usize) -> String {
    "x".repeat(bytes)
}

fn submit(state: &mut ControlState, command: ControlCommandV1) -> ChangeResult {
    state.apply(&ChangeV1 { now_ns: 1, author: Author::cluster(), command }, EventPosition::default())
}

fn put(number: u8, bytes: usize) -> ControlCommandV1 {
    ControlCommandV1::PutPolicy { digest: digest(number), text: text(bytes) }
}

fn store(number: u8, bytes: usize) -> ControlCommandV1 {
    ControlCommandV1::StoreBundle { digest: digest(number), text: text(bytes) }
}

fn code(result: ChangeResult) -> Option<Code> {
    match result {
        ChangeResult::Refused(problem) => Some(problem.code),
        _ => None,
    }
}

fn bundles(state: &ControlState) -> BundleStore {
    state.cluster_bundles().clone()
}

fn encoded(bundles: &BundleStore) -> Vec<u8> {
    crate::runtime::cbor::encode(bundles)
}

fn revision(result: ChangeResult) -> u64 {
    match result {
        ChangeResult::Applied(revision) => revision.0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn storing_does_not_activate_and_activation_takes_one_revision() {
    let mut state = ControlState::default();
    assert_eq!(revision(submit(&mut state, put(1, 10))), 1);
    assert_eq!(revision(submit(&mut state, store(2, 10))), 2);
    assert_eq!(submit(&mut state, store(2, 10)), ChangeResult::Unchanged(ControlRevision(2)));
    assert_eq!(bundles(&state).active(), Some(digest(1)));
    assert_eq!(revision(submit(&mut state, ControlCommandV1::ActivateBundle { digest: digest(2) })), 3);
    let now = bundles(&state);
    assert_eq!((now.active(), now.previous()), (Some(digest(2)), Some(digest(1))));
    assert_eq!(now.status(&digest(2)), (BundleState::Active, ControlRevision(3)));
    assert_eq!(now.status(&digest(1)), (BundleState::Previous, ControlRevision(1)));
    assert_eq!(
        submit(&mut state, ControlCommandV1::ActivateBundle { digest: digest(2) }),
        ChangeResult::Unchanged(ControlRevision(3))
    );
    assert_eq!(code(submit(&mut state, ControlCommandV1::ActivateBundle { digest: digest(9) })), Some(Code::NotFound));
    // The bundle is already stored, so the event contains only its digest.
    assert_eq!(revision(submit(&mut state, put(1, 10))), 4);
    assert!(matches!(state.retained_events()[3].event, EventV1::PolicyActivated { .. }));
}

#[test]
fn rollback_alternates_between_the_last_two_bundles() {
    let mut state = ControlState::default();
    assert_eq!(code(submit(&mut state, ControlCommandV1::RollbackPolicy)), Some(Code::InvalidChange));
    submit(&mut state, put(1, 10));
    assert_eq!(code(submit(&mut state, ControlCommandV1::RollbackPolicy)), Some(Code::InvalidChange));
    submit(&mut state, put(2, 10));
    submit(&mut state, put(3, 10));
    submit(&mut state, ControlCommandV1::RollbackPolicy);
    assert_eq!((bundles(&state).active(), bundles(&state).previous()), (Some(digest(2)), Some(digest(3))));
    submit(&mut state, ControlCommandV1::RollbackPolicy);
    assert_eq!(bundles(&state).active(), Some(digest(3)));
}

#[test]
fn the_number_of_bundles_is_limited_and_candidates_are_never_evicted() {
    let mut state = ControlState::default();
    submit(&mut state, put(200, 10));
    for number in 1..POLICY_BUNDLES_MAX as u8 {
        assert_eq!(code(submit(&mut state, store(number, 10))), None);
    }
    let before = (state.revision(), encoded(state.cluster_bundles()));
    assert_eq!(code(submit(&mut state, store(100, 10))), Some(Code::PolicyStoreFull));
    assert_eq!(code(submit(&mut state, put(100, 10))), Some(Code::PolicyStoreFull));
    assert_eq!(before, (state.revision(), encoded(state.cluster_bundles())), "a refusal changes nothing");
    assert_eq!(
        code(submit(&mut state, ControlCommandV1::RemoveBundle { digest: digest(200) })),
        Some(Code::InvalidChange)
    );
    submit(&mut state, ControlCommandV1::RemoveBundle { digest: digest(1) });
    assert_eq!(code(submit(&mut state, ControlCommandV1::ActivateBundle { digest: digest(1) })), Some(Code::NotFound));
    assert_eq!(code(submit(&mut state, store(100, 10))), None);
}

#[test]
fn formerly_active_bundles_are_evicted_together_with_their_texts() {
    let mut state = ControlState::default();
    let bytes = nethical_protocol::limits::POLICY_BYTES_MAX;
    for number in 1..=100 {
        assert_eq!(code(submit(&mut state, put(number, bytes))), None, "bundle {number}");
    }
    let held: usize = state.retained_events().iter().map(|event| event.event.bundle_text().len()).sum();
    assert!(held <= POLICY_STORE_BYTES_MAX, "{held} bytes of texts in the history");
    let now = bundles(&state);
    assert_eq!((now.active(), now.previous()), (Some(digest(100)), Some(digest(99))));
    assert_eq!(code(submit(&mut state, ControlCommandV1::RollbackPolicy)), None, "the one before is always kept");
    assert!(now.all().all(|(_, kept)| kept.text.len() == bytes), "no kept bundle has lost its text");
    let revisions: Vec<u64> = state.retained_events().iter().map(|event| event.revision.0).collect();
    assert_eq!(revisions, (1..=revisions.len() as u64).collect::<Vec<_>>(), "revisions stay consecutive");
    // A removed bundle can be stored again.
    assert_eq!(code(submit(&mut state, put(1, bytes))), None);
    assert_eq!(bundles(&state).get(&digest(1)).map(|kept| kept.text.len()), Some(bytes));
}

#[test]
fn a_node_keeps_the_bundle_of_each_activation_and_updates_partitions() {
    let mut state = ControlState::default();
    let (first, first_text) = valid_bundle(1);
    let (second, second_text) = valid_bundle(2);
    submit(&mut state, ControlCommandV1::PutPolicy { digest: first, text: first_text });
    submit(&mut state, ControlCommandV1::StoreBundle { digest: second, text: second_text });
    submit(&mut state, ControlCommandV1::ActivateBundle { digest: second });
    submit(&mut state, ControlCommandV1::RollbackPolicy);
    let known = view(&state);
    let at = |revision| known.bundle_at(ControlRevision(revision)).map(|bundle| bundle.digest());
    assert_eq!([1, 2, 3, 4].map(at), [Some(first), None, Some(second), Some(first)]);
    assert_eq!(known.active_policy().map(|(revision, _)| revision), Some(ControlRevision(4)));
    let updates: Vec<ControlUpdate> =
        known.updates_after(ControlRevision(2), 9).into_iter().map(|update| update.update).collect();
    assert_eq!(updates, [second, first].map(|digest| ControlUpdate::Policy { digest }));
}

fn valid_bundle(number: usize) -> (BundleDigest, String) {
    let text = format!("@id(\"rule-{number}\") permit(principal, action, resource);");
    (nethical_policy::digest_of(&text), text)
}

/// Returns the view of a node that applies the whole log. A node that loads a snapshot instead must
/// enforce the same bundles.
fn view(state: &ControlState) -> ControlView {
    let keyring = nethical_audit::keys::Keyring::default();
    let compile_cache = crate::control::state::compile_cache::CompileCache::default();
    let mut view = ControlView::default();
    for event in &state.retained_events() {
        view.apply_event(event, &keyring, &compile_cache).expect("every event is taken in");
    }

    let enforced = |view: &ControlView| {
        let at = |revision| view.bundle_at(revision).map(|bundle| bundle.digest());
        view.cluster_bundles().activations().iter().map(|change| at(change.revision)).collect::<Vec<_>>()
    };
    let loaded = ControlView::from_config(state, &keyring, &compile_cache).expect("the snapshot loads");
    assert_eq!(enforced(&loaded), enforced(&view));
    view
}

#[test]
fn a_new_node_loads_the_active_bundle_after_older_texts_are_cleared() {
    let mut state = ControlState::default();
    for number in 0..=POLICY_BUNDLES_MAX + 3 {
        let (digest, text) = valid_bundle(number);
        assert_eq!(code(submit(&mut state, ControlCommandV1::PutPolicy { digest, text })), None);
    }
    assert!(state.retained_events()[0].event.bundle_text().is_empty(), "the oldest text has left the history");
    let (candidate, text) = valid_bundle(1_000);
    submit(&mut state, ControlCommandV1::StoreBundle { digest: candidate, text });
    submit(&mut state, ControlCommandV1::RollbackPolicy);
    let known = view(&state);
    let active = valid_bundle(POLICY_BUNDLES_MAX + 2);
    let (revision, bundle) = known.active_policy().expect("a policy");
    assert_eq!((revision, bundle.digest(), known.policy_text()), (state.revision(), active.0, &*active.1));
    assert_eq!(encoded(known.cluster_bundles()), encoded(state.cluster_bundles()), "state and views fold alike");
    submit(&mut state, ControlCommandV1::ActivateBundle { digest: candidate });
    assert_eq!(view(&state).updates_after(ControlRevision(0), usize::MAX).len() as u64, state.revision().0);
}

proptest! {
    #[test]
    fn compaction_and_snapshots_change_no_bundle(
        steps in prop::collection::vec((0..9u8, 0..6u8, prop::option::weighted(0.3, 0..4u64), 0..40u8), 1..200),
    ) {
        let mut whole = ControlState::default();
        let mut state = ControlState::default();
        for (kind, number, lag, reads) in steps {
            // Two of the bundles are rarely activated, so that their last activations are far back
            // in the history.
            let often = number % 4;
            let digest = digest(number);
            let change = match kind {
                0 => put(number, 1),
                1..=4 => put(often, 1),
                5 => store(number, 1),
                6 => ControlCommandV1::RollbackPolicy,
                _ => ControlCommandV1::RemoveBundle { digest },
            };
            prop_assert_eq!(submit(&mut state, change.clone()), submit(&mut whole, change));
            if let Some(lag) = lag {
                state.compact(ControlRevision(state.revision().0.saturating_sub(lag)), u64::MAX);
            }
            if reads == 0 {
                let snapshot = crate::runtime::cbor::encode(&state);
                state = crate::runtime::cbor::decode::<ControlState>(&snapshot).expect("it decodes");
            }
        }
        state.compact(state.revision(), 0);
        prop_assert_eq!(encoded(state.cluster_bundles()), encoded(whole.cluster_bundles()));
    }
}

#[test]
fn the_history_of_policies_stays_short() {
    let mut state = ControlState::default();
    for round in 0..1_000 {
        revision(submit(&mut state, put((round % 200) as u8, 1)));
        state.compact(state.revision(), 0);
    }
    assert_eq!(state.cluster_bundles().activations().len(), ACTIVATIONS_RETAINED);
}
