//! Tests what the ledger contributes when a tenant's agents get another home: it says who has state
//! here, and lets nobody in by older rules afterwards.

use nethical_ledger::agent::FORGET_AFTER_NS;
use nethical_ledger::command::HeaderV1;
use nethical_ledger::outcome::{OutcomeV1, Stale};
use nethical_protocol::control::{ControlFact, KeyPart, LimitFact, LimitKind, Placement, TenantFact};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::bench::{Bench, actor, id, limit};

fn census(bench: &Bench) -> Vec<KeyedId> {
    bench.ledger.census(id("t")).into_iter().map(|key| key.agent).collect()
}

#[test]
fn a_change_of_the_tenant_stops_older_commands_for_new_agents() {
    let mut bench = Bench::ready();
    bench.decide(bench.decision("known"));
    let decide = bench.decision("new");
    let [on_new, on_known] = ["new", "known"].map(|agent| bench.order(agent, HoldEffect::Block, 0));
    bench.fact(ControlFact::Tenant(TenantFact { tenant: id("t"), placement: Placement::Single }));
    for header in [HeaderV1::Decide(decide), HeaderV1::PlaceHold(on_new)] {
        assert_eq!(bench.apply(header).outcome, OutcomeV1::Stale(Stale::Patterns));
    }
    assert!(matches!(bench.apply(HeaderV1::PlaceHold(on_known)).outcome, OutcomeV1::HoldChanged { .. }));
    assert_eq!(census(&bench), [id("known")]);
}

#[test]
fn an_agent_that_is_only_held_has_state() {
    let mut bench = Bench::ready();
    bench.apply(HeaderV1::PlaceHold(bench.order("held", HoldEffect::Block, 0)));
    assert_eq!(census(&bench), [id("held")]);
    assert!(bench.ledger.census(id("other")).is_empty());
}

#[test]
fn a_forgotten_agent_has_state_as_long_as_a_counter_of_it_is_in_use() {
    for (key, expected) in [
        (None, vec![]),
        (Some(vec![KeyPart::Agent]), vec![id("idle")]),
        (Some(vec![KeyPart::Agent, KeyPart::Tool]), vec![id("idle")]),
        (Some(vec![KeyPart::Tool]), vec![KeyedId::NONE]),
    ] {
        let mut bench = Bench::ready();
        if let Some(key) = key {
            bench.fact(ControlFact::Limit(LimitFact { key, ..limit(1, "requests", LimitKind::Lifetime { cap: 5 }) }));
        }
        bench.decide(bench.decision("idle"));
        assert_eq!(census(&bench), [id("idle")]);
        bench.now_ns += FORGET_AFTER_NS;
        // The first sweep may begin behind the agent.
        bench.apply(HeaderV1::Tick);
        bench.apply(HeaderV1::Tick);
        assert!(!bench.ledger.knows(&actor("t", "idle")));
        assert_eq!(census(&bench), expected);
    }
}
