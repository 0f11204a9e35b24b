//! Fills every declared table of the control state, and checks its warning and its error.

use std::fmt;
use std::rc::Rc;

use nethical_protocol::api::{ChannelKind, ChannelSpec};
use nethical_protocol::control::caller::Role;
use nethical_protocol::control::{Author, HoldScope, HoldSpec, LimitEdit, LimitKind, LimitSpec, TenantSpec};
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::probe::{self, FaultAction, Probes};
use nethical_protocol::settings::retention::LegalScope;

use super::*;
use crate::control::state::channels::ChannelV1;
use crate::control::state::credentials::{self, digest_of_key};
use crate::control::state::legal_holds::LegalHoldV1;
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1, ControlState, ErasureV1};

const NOW_NS: u64 = 1_000;

/// Probes that only reduce the capacity of one table.
struct SmallTable(ControlTable);

impl Probes for SmallTable {
    fn knob(&self, name: &'static str, default: u64) -> u64 {
        match self.0 {
            table if table.knob() != name => default,
            ControlTable::Configuration => 20_000,
            _ => 40,
        }
    }

    fn violated(&self, name: &'static str, detail: fmt::Arguments<'_>) {
        panic!("{name}: {detail}");
    }

    fn planted(&self, _: &'static str) -> bool {
        false
    }

    fn buggify(&self, _: &'static str) -> bool {
        false
    }

    fn sometimes(&self, _: &'static str) {}

    fn observe(&self, _: &'static str, _: &[u64]) {}

    fn point(&self, _: &'static str) -> FaultAction {
        FaultAction::Continue
    }
}

/// Returns the command that adds the entry with this number to `table`.
fn growth(table: ControlTable, number: u8) -> ControlCommandV1 {
    let name = format!("n{number}");
    let tenant = "bank".to_owned();
    let subject = KeyedId([number; 16]);
    match table {
        ControlTable::Tenants | ControlTable::Configuration => {
            ControlCommandV1::PutTenant { spec: TenantSpec::new(&name), wrapped_key: vec![1] }
        }
        ControlTable::Limits => ControlCommandV1::PutLimit(
            LimitSpec::new(&tenant, &name, LimitKind::Lifetime { cap: 1 }),
            LimitEdit::default(),
        ),
        ControlTable::Credentials => {
            let mut credential = credentials::tests::credential(&name, Role::TenantAdmin, &tenant);
            credential.matcher = digest_of_key(&name);
            ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: None }
        }
        ControlTable::Channels => {
            // A tenant has few channels, so these belong to the tenants that `setup` creates.
            let spec = ChannelSpec {
                tenant: format!("n{}", number % 4),
                name,
                kind: ChannelKind::Webhook,
                host: "example.com".to_owned(),
                region: String::new(),
                events: Vec::new(),
                approvers: Vec::new(),
                arguments: false,
            };
            let unassigned = ControlRevision(0);
            let channel = ChannelV1 { id: unassigned, version: unassigned, spec, encrypted_secrets: vec![number] };
            ControlCommandV1::PutChannel(channel)
        }
        ControlTable::Holds => ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::Cohort { tenant, cohort: name })),
        ControlTable::LegalHolds => {
            let scope = LegalScope::Agent(subject);
            let by = String::new();
            ControlCommandV1::SetLegalHold(LegalHoldV1 {
                tenant,
                scope,
                from_ns: 0,
                to_ns: 0,
                reason: name,
                by,
                at_ns: 0,
            })
        }
        ControlTable::OpenErasures => ControlCommandV1::Erase(ErasureV1 {
            tenant,
            subject,
            is_person: true,
            unrelated_holds: Vec::new(),
            reason: name,
            at_ns: 0,
        }),
    }
}

fn submit(state: &mut ControlState, command: ControlCommandV1) -> ChangeResult {
    state.apply(&ChangeV1 { now_ns: NOW_NS, author: Author::cluster(), command }, EventPosition::default())
}

/// Returns a state with the tenants that `table` needs in order to grow.
fn setup(table: ControlTable) -> ControlState {
    let mut state = ControlState::default();
    submit(&mut state, ControlCommandV1::PutTenant { spec: TenantSpec::new("bank"), wrapped_key: vec![1] });
    if table == ControlTable::Channels {
        for number in 0..4 {
            submit(&mut state, growth(ControlTable::Tenants, number));
        }
    }
    state
}

#[test]
fn large_credentials_cause_a_warning_before_their_total_size_is_refused() {
    let table = ControlTable::Credentials;
    let mut state = setup(table);
    for number in 0.. {
        let name = format!("n{number}");
        let mut credential = credentials::tests::credential(&name, Role::Agent, "bank");
        credential.matcher = digest_of_key(&name);
        credential.agents = (0..64).map(|agent| format!("{agent:0>120}")).collect();
        let result = submit(&mut state, ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: None });
        if let ChangeResult::Refused(problem) = result {
            assert!(problem.detail.contains("total size"), "{problem:?}");
            break;
        }
    }
    assert!(state.table_usage(table, NOW_NS).percent() >= 99);
}

#[test]
fn every_table_warns_before_it_is_full_and_then_refuses_with_its_remedy() {
    for table in ControlTable::ALL {
        probe::install(Some(Rc::new(SmallTable(table))));
        let mut state = setup(table);
        assert_eq!(state.table_usage(table, NOW_NS).warning(), None, "{table:?}");

        let mut has_warned = false;
        let mut refusal = None;
        for number in 1..=u8::MAX {
            let usage = state.table_usage(table, NOW_NS);
            let result = submit(&mut state, growth(table, number));
            assert_eq!(
                matches!(result, ChangeResult::Refused(_)),
                usage.used >= usage.capacity,
                "{usage:?} {result:?}"
            );
            if let ChangeResult::Refused(problem) = result {
                refusal = Some(problem.detail);
                break;
            }
            has_warned |= usage.warning().is_some_and(|warning| warning.contains(table.spec().remedy));
        }

        assert!(has_warned, "{table:?}");
        assert!(refusal.as_ref().is_some_and(|detail| detail.contains(table.spec().remedy)), "{table:?}: {refusal:?}");
    }
}
