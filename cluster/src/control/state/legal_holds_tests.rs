//! Tests legal holds in the control state: refused erasures, the maximum number of holds and
//! repeated requests.

use nethical_protocol::control::{Author, TenantSpec};
use nethical_protocol::ids::KeyedId;

use super::*;
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1};

fn control() -> ControlState {
    let mut state = ControlState::default();
    let spec = TenantSpec::new("bank");
    submit(&mut state, ControlCommandV1::PutTenant { spec, wrapped_key: vec![1] }).expect("the tenant is new");
    state
}

fn submit(state: &mut ControlState, command: ControlCommandV1) -> Result<u64, Problem> {
    match state.apply(&ChangeV1 { now_ns: 7, author: Author::cluster(), command }, EventPosition::default()) {
        ChangeResult::Applied(revision) | ChangeResult::Unchanged(revision) => Ok(revision.0),
        ChangeResult::Refused(problem) => Err(problem),
    }
}

fn subject(number: u8) -> KeyedId {
    KeyedId([number; 16])
}

fn hold(scope: LegalScope) -> ControlCommandV1 {
    let tenant = "bank".to_owned();
    let reason = "file 12".to_owned();
    ControlCommandV1::SetLegalHold(LegalHoldV1 {
        tenant,
        scope,
        from_ns: 0,
        to_ns: 0,
        reason,
        by: String::new(),
        at_ns: 0,
    })
}

fn lift(id: u64) -> ControlCommandV1 {
    ControlCommandV1::LiftLegalHold { id: ControlRevision(id), by: "ann".to_owned() }
}

fn erase(number: u8, is_person: bool) -> ControlCommandV1 {
    let erasure = ErasureV1 {
        tenant: "bank".to_owned(),
        subject: subject(number),
        is_person,
        unrelated_holds: Vec::new(),
        reason: String::new(),
        at_ns: 0,
    };
    ControlCommandV1::Erase(erasure)
}

#[test]
fn an_erasure_that_an_active_hold_may_cover_is_refused_and_the_error_names_the_hold() {
    let mut state = control();
    let id = submit(&mut state, hold(LegalScope::Agent(subject(1)))).expect("it stands");
    let refused = submit(&mut state, erase(1, false)).expect_err("it is held");
    assert_eq!(refused.code, Code::LegalHold);
    assert!(refused.detail.starts_with(&format!("legal hold {id} on agent 0101")), "{}", refused.detail);
    assert!(refused.detail.contains(&format!("legal-hold lift {id}")) && refused.detail.contains("(file 12)"));
    assert!(submit(&mut state, erase(2, false)).is_ok(), "another agent");
    assert!(submit(&mut state, erase(3, true)).is_err(), "the agent may have spoken of this person");

    submit(&mut state, lift(id)).expect("lifted");
    assert!(submit(&mut state, erase(1, false)).is_ok());
    submit(&mut state, hold(LegalScope::Person(subject(3), subject(9)))).expect("it stands");
    assert!(submit(&mut state, erase(3, true)).is_err());
    assert!(submit(&mut state, erase(4, true)).is_err(), "the held person may be the user of these records");
    assert!(submit(&mut state, erase(1, false)).is_err(), "the agent may have spoken of the person");
    submit(&mut state, hold(LegalScope::Tenant)).expect("it stands");
    assert!(submit(&mut state, erase(4, true)).is_err());
}

#[test]
fn an_erasure_passes_only_the_holds_on_the_other_kind_of_subject_that_it_lists_as_unrelated() {
    let despite = |ids: &[u64]| {
        let ControlCommandV1::Erase(erasure) = erase(3, true) else { unreachable!() };
        let unrelated_holds = ids.iter().copied().map(ControlRevision).collect();
        ControlCommandV1::Erase(ErasureV1 { unrelated_holds, ..erasure })
    };
    for scope in [LegalScope::Tenant, LegalScope::Person(subject(3), subject(9))] {
        let mut state = control();
        let id = submit(&mut state, hold(scope)).expect("it stands");
        assert!(submit(&mut state, despite(&[id])).is_err(), "{scope:?}");
    }

    let mut state = control();
    let searched = submit(&mut state, hold(LegalScope::Agent(subject(1)))).expect("it stands");
    assert!(submit(&mut state, despite(&[searched])).is_ok());
    submit(&mut state, hold(LegalScope::Agent(subject(2)))).expect("it stands");
    assert!(submit(&mut state, despite(&[searched])).is_err(), "a hold that was set after the search");
}

#[test]
fn setting_and_lifting_a_legal_hold_are_idempotent() {
    let mut state = control();
    let id = submit(&mut state, hold(LegalScope::Tenant)).expect("it stands");
    assert_eq!(submit(&mut state, hold(LegalScope::Tenant)), Ok(id));
    assert_eq!(submit(&mut state, lift(id)), Ok(id + 1));
    assert_eq!(submit(&mut state, lift(id)), Ok(id + 1));
    assert_eq!(submit(&mut state, hold(LegalScope::Tenant)), Ok(id + 2), "a new one after the old one was lifted");
    assert_eq!(submit(&mut state, lift(99)).map_err(|problem| problem.code), Err(Code::NotFound));
}

#[test]
fn the_number_of_active_legal_holds_is_limited() {
    let mut state = control();
    for number in 0..ControlTable::LegalHolds.capacity() {
        let scope = LegalScope::Agent(KeyedId((number as u128).to_be_bytes()));
        submit(&mut state, hold(scope)).expect("there is capacity");
    }
    let refused = submit(&mut state, hold(LegalScope::Tenant)).expect_err("there is no capacity");
    assert_eq!(refused.code, Code::InvalidChange);
}

#[test]
fn lifted_holds_are_listed_until_the_horizon_and_active_holds_indefinitely() {
    let mut state = control();
    let standing = submit(&mut state, hold(LegalScope::Person(subject(1), subject(9)))).expect("it stands");
    let mut last = 0;
    for _ in 0..5_000 {
        last = submit(&mut state, hold(LegalScope::Tenant)).expect("there is capacity");
        submit(&mut state, lift(last)).expect("it stood");
        state.compact(state.revision(), 2);
    }
    let mut holds = state.legal_holds().clone();
    let listed = |holds: &LegalHolds| holds.iter().map(|(id, (_, end))| (id.0, end.is_some())).collect::<Vec<_>>();
    assert_eq!(listed(&holds), [(standing, false), (last, true)]);
    remove_lifted(&mut holds, state.revision());
    assert_eq!(listed(&holds), [(standing, false)]);
}

#[test]
fn lifting_a_legal_hold_is_attributed_to_the_holds_tenant() {
    let mut state = control();
    let id = submit(&mut state, hold(LegalScope::Tenant)).expect("the hold is set");
    submit(&mut state, lift(id)).expect("the hold is lifted");
    let summary = state.retained_events().last().expect("an event").summary();
    assert_eq!((summary.description.as_str(), summary.tenant.as_str()), ("legal hold 2 lifted", "bank"));
}
