//! Tests tenant deletion: when it is allowed and what it removes.

use nethical_protocol::control::caller::Role;
use nethical_protocol::control::{Author, Credential, CredentialMatch, HoldScope, TenantSpec};
use nethical_protocol::error::Code;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::retention::LegalScope;

use super::*;
use crate::rules::legal_holds::LegalHoldV1;
use crate::rules::signing_keys::EventPosition;
use crate::rules::{ChangeResult, ChangeV1, ControlCommandV1, RevisedEventV1};

const ID: KeyedId = KeyedId([7; 16]);

fn submit(state: &mut ControlState, change: ControlCommandV1) -> ChangeResult {
    state.apply(&ChangeV1 { now_ns: 1, by: Author::cluster(), change }, EventPosition::default())
}

fn initial_state() -> ControlState {
    let mut state = ControlState::default();
    for tenant in ["bank", "shop"] {
        submit(&mut state, ControlCommandV1::PutTenant { spec: TenantSpec::named(tenant), wrapped_key: vec![1] });
        let scope = HoldScope::Tenant { tenant: tenant.into() };
        submit(&mut state, ControlCommandV1::PlaceHold(HoldSpec::new(scope)));
        let name = "ann".to_owned();
        let agents = Vec::new();
        let by = String::new();
        let id = tenant.to_owned();
        let role = Role::Operator;
        let mark = CredentialMatch::Key([tenant.len() as u8; 32]);
        let (until_ns, since_ns, lineage) = Default::default();
        let credential = Credential {
            id,
            name,
            role,
            tenant: tenant.into(),
            agents,
            groups: Vec::new(),
            mark,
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

fn end(state: &mut ControlState, tenant: &str) -> ChangeResult {
    let tenant = tenant.to_owned();
    let reason = String::new();
    submit(state, ControlCommandV1::EndTenant(TenantDeletedV1 { tenant, id: ID, reason, at_ns: 0, homes: Vec::new() }))
}

#[test]
fn deleting_a_tenant_removes_only_its_own_configuration() {
    let mut state = initial_state();
    assert!(matches!(end(&mut state, "bank"), ChangeResult::Revision(_)));
    assert_eq!(["bank", "shop"].map(|name| state.stored_tenant(name).is_some()), [false, true]);
    assert_eq!(state.credentials().all().map(|one| one.id.as_str()).collect::<Vec<_>>(), ["shop"]);
    let held: Vec<_> = holds(&state).into_values().map(|held| held.spec.scope.tenant()).collect();
    assert_eq!(held, [Some("shop")]);
    let events = state.logged();
    let position_of = |is: fn(&EventV1) -> bool| events.iter().position(|event| is(&event.event)).expect("an event");
    let ended = position_of(|event| matches!(event, EventV1::TenantEnded(_)));
    assert!(ended < position_of(|event| matches!(event, EventV1::HoldLifted { .. })), "no hold ends before its tenant");
    assert!(matches!(end(&mut state, "bank"), ChangeResult::Unchanged(_)), "a repeat is not a failure");
    assert!(matches!(end(&mut state, "bonk"), ChangeResult::Refused(problem) if problem.code == Code::UnknownTenant));
}

#[test]
fn the_name_of_a_deleted_tenant_cannot_be_reused() {
    let mut state = initial_state();
    end(&mut state, "bank");
    let again = ControlCommandV1::PutTenant { spec: TenantSpec::named("bank"), wrapped_key: vec![2] };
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
    let ChangeResult::Revision(id) = submit(&mut state, ControlCommandV1::SetLegalHold(hold)) else {
        panic!("the hold is set")
    };
    assert!(matches!(end(&mut state, "bank"), ChangeResult::Refused(problem) if problem.code == Code::LegalHold));
    assert!(matches!(end(&mut state, "shop"), ChangeResult::Revision(_)), "it is another tenant's");
    submit(&mut state, ControlCommandV1::LiftLegalHold { id, by: String::new() });
    assert!(matches!(end(&mut state, "bank"), ChangeResult::Revision(_)));
}

#[test]
fn the_tenant_key_is_cleared_when_the_last_agents_are_erased() {
    let mut state = initial_state();
    let erase = |state: &mut ControlState, is_last: bool| {
        let tenant = "bank".to_owned();
        let agents = vec![KeyedId([1; 16])];
        submit(
            state,
            ControlCommandV1::EraseTenant(TenantErasedV1 { tenant, id: ID, agents, is_last, lost_records: Vec::new() }),
        )
    };
    assert!(matches!(erase(&mut state, false), ChangeResult::Refused(_)), "it has not ended");
    end(&mut state, "bank");
    let keys = |state: &ControlState| {
        let of = |event: &RevisedEventV1| match &event.event {
            EventV1::Tenant { wrapped_key, .. } => Some(wrapped_key.len()),
            _ => None,
        };
        state.logged().iter().filter_map(of).collect::<Vec<_>>()
    };
    assert!(matches!(erase(&mut state, false), ChangeResult::Revision(_)));
    assert_eq!((keys(&state), state.ended().get("bank").and_then(|ending| ending.last)), (vec![1, 1], None));
    let ChangeResult::Revision(last) = erase(&mut state, true) else { panic!("they are given up") };
    let known = state.ended().clone();
    let ending = known.get("bank").expect("its end");
    assert_eq!((keys(&state), ending.last), (vec![0, 1], Some(last)));
    state.compact(last, 0);
    assert_eq!(*state.ended(), known);
    assert!(matches!(erase(&mut state, true), ChangeResult::Unchanged(_)));
}
