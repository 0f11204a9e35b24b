//! Tests tenant deletion: when it is allowed and what it removes.

use nethical_protocol::control::caller::Role;
use nethical_protocol::control::{Author, Credential, CredentialMatch, HoldScope, TenantSpec};
use nethical_protocol::error::Code;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::retention::LegalScope;

use super::*;
use crate::control::state::legal_holds::LegalHoldV1;
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1, RevisionedEventV1};

const ID: KeyedId = KeyedId([7; 16]);

fn submit(state: &mut ControlState, command: ControlCommandV1) -> ChangeResult {
    state.apply(&ChangeV1 { now_ns: 1, author: Author::cluster(), command }, EventPosition::default())
}

fn initial_state() -> ControlState {
    let mut state = ControlState::default();
    for tenant in ["bank", "shop"] {
        submit(&mut state, ControlCommandV1::PutTenant { spec: TenantSpec::new(tenant), wrapped_key: vec![1] });
        let scope = HoldScope::Tenant { tenant: tenant.into() };
        submit(&mut state, ControlCommandV1::PlaceHold(HoldSpec::new(scope)));
        let name = "ann".to_owned();
        let agents = Vec::new();
        let by = String::new();
        let id = tenant.to_owned();
        let role = Role::Operator;
        let matcher = CredentialMatch::Key([tenant.len() as u8; 32]);
        let (until_ns, since_ns, lineage) = Default::default();
        let credential = Credential {
            id,
            name,
            role,
            tenant: tenant.into(),
            agents,
            groups: Vec::new(),
            matcher,
            until_ns,
            since_ns,
            by,
            lineage,
            regions: Vec::new(),
        };
        submit(&mut state, ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: None });
    }
    state
}

fn delete(state: &mut ControlState, tenant: &str) -> ChangeResult {
    let tenant = tenant.to_owned();
    let reason = String::new();
    submit(
        state,
        ControlCommandV1::DeleteTenant(TenantDeletedV1 { tenant, id: ID, reason, at_ns: 0, homes: Vec::new() }),
    )
}

#[test]
fn deleting_a_tenant_removes_only_its_own_configuration() {
    let mut state = initial_state();
    assert!(matches!(delete(&mut state, "bank"), ChangeResult::Applied(_)));
    assert_eq!(["bank", "shop"].map(|name| state.stored_tenant(name).is_some()), [false, true]);
    assert_eq!(state.credentials().all().map(|one| one.id.as_str()).collect::<Vec<_>>(), ["shop"]);
    let held: Vec<_> = active_holds(&state).into_values().map(|held| held.spec.scope.tenant()).collect();
    assert_eq!(held, [Some("shop")]);
    let events = state.retained_events();
    let position_of = |matches_event: fn(&EventV1) -> bool| {
        events.iter().position(|event| matches_event(&event.event)).expect("an event")
    };
    let deletion = position_of(|event| matches!(event, EventV1::TenantDeleted(_)));
    assert!(
        deletion < position_of(|event| matches!(event, EventV1::HoldLifted { .. })),
        "no hold ends before its tenant"
    );
    assert!(matches!(delete(&mut state, "bank"), ChangeResult::Unchanged(_)), "a repeat is not a failure");
    assert!(
        matches!(delete(&mut state, "bonk"), ChangeResult::Refused(problem) if problem.code == Code::UnknownTenant)
    );
}

#[test]
fn the_name_of_a_deleted_tenant_cannot_be_reused() {
    let mut state = initial_state();
    delete(&mut state, "bank");
    let again = ControlCommandV1::PutTenant { spec: TenantSpec::new("bank"), wrapped_key: vec![2] };
    assert!(matches!(submit(&mut state, again), ChangeResult::Refused(problem) if problem.detail.contains("deleted")));
}

#[test]
fn a_legal_hold_prevents_tenant_deletion() {
    let mut state = initial_state();
    let tenant = "bank".to_owned();
    let scope = LegalScope::Agent(KeyedId([1; 16]));
    let reason = String::new();
    let by = String::new();
    let hold = LegalHoldV1 { tenant, scope, from_ns: 0, to_ns: 0, reason, by, at_ns: 0 };
    let ChangeResult::Applied(id) = submit(&mut state, ControlCommandV1::SetLegalHold(hold)) else {
        panic!("the hold is set")
    };
    assert!(matches!(delete(&mut state, "bank"), ChangeResult::Refused(problem) if problem.code == Code::LegalHold));
    assert!(matches!(delete(&mut state, "shop"), ChangeResult::Applied(_)), "it is another tenant's");
    submit(&mut state, ControlCommandV1::LiftLegalHold { id, by: String::new() });
    assert!(matches!(delete(&mut state, "bank"), ChangeResult::Applied(_)));
}

#[test]
fn the_tenant_key_is_cleared_in_the_second_step_of_a_deletion() {
    let mut state = initial_state();
    let erase = |state: &mut ControlState| {
        submit(state, ControlCommandV1::EraseTenant(TenantErasedV1 { tenant: "bank".to_owned(), id: ID }))
    };
    assert!(matches!(erase(&mut state), ChangeResult::Refused(_)), "the tenant has not been deleted");
    delete(&mut state, "bank");
    let keys = |state: &ControlState| {
        let of = |event: &RevisionedEventV1| match &event.event {
            EventV1::Tenant { wrapped_key, .. } => Some(wrapped_key.len()),
            _ => None,
        };
        state.retained_events().iter().filter_map(of).collect::<Vec<_>>()
    };
    assert_eq!(
        (keys(&state), state.deleted_tenants().get("bank").and_then(|deleted| deleted.erased_revision)),
        (vec![1, 1], None)
    );
    let ChangeResult::Applied(last) = erase(&mut state) else { panic!("the key is removed") };
    let known = state.deleted_tenants().clone();
    let deleted = known.get("bank").expect("it was deleted");
    assert_eq!((keys(&state), deleted.erased_revision), (vec![0, 1], Some(last)));
    state.compact(last, 0);
    assert_eq!(*state.deleted_tenants(), known);
    assert!(matches!(erase(&mut state), ChangeResult::Unchanged(_)));
}
