//! Tests of the ledger's role in assigning a tenant's agents to another home (a set of partitions
//! that is led from one region). The ledger reports which agents have state in this partition.
//! Afterwards, it rejects commands that would create an agent under the previous assignment rules.

use nethical_ledger::agent::FORGET_AFTER_NS;
use nethical_ledger::command::{DecideV1, HeaderV1, TaintUpdateV1, TaskUpdateV1};
use nethical_ledger::outcome::{OutcomeV1, Stale};
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Placement, TenantUpdate};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::TARGET_TTL_S_MAX;
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::bench::{Bench, actor, change_targets, id, limit};

fn census(bench: &Bench) -> Vec<KeyedId> {
    bench.ledger.tenant_agents(id("t")).into_iter().map(|key| key.agent).collect()
}

#[test]
fn a_tenant_update_makes_older_commands_for_new_agents_stale() {
    let mut bench = Bench::ready();
    bench.decide(bench.decision("known"));
    let decide = bench.decision("new");
    let [on_new, on_known] = ["new", "known"].map(|agent| bench.hold_command(agent, HoldEffect::Block, 0));
    bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), Placement::Single)));
    for header in [HeaderV1::Decide(decide), HeaderV1::PlaceHold(on_new)] {
        assert_eq!(bench.apply(header).outcome, OutcomeV1::Stale(Stale::Patterns));
    }
    assert!(matches!(bench.apply(HeaderV1::PlaceHold(on_known)).outcome, OutcomeV1::HoldChanged { .. }));
    assert_eq!(census(&bench), [id("known")]);
}

#[test]
fn an_agent_with_only_a_hold_has_state() {
    let mut bench = Bench::ready();
    bench.apply(HeaderV1::PlaceHold(bench.hold_command("held", HoldEffect::Block, 0)));
    assert_eq!(census(&bench), [id("held")]);
    assert!(bench.ledger.tenant_agents(id("other")).is_empty());
}

#[test]
fn an_evicted_agent_has_state_while_it_has_a_target_or_a_session() {
    let mut bench = Bench::ready();
    bench.apply(change_targets("landlord", TARGET_TTL_S_MAX));
    let taint_update = TaintUpdateV1 { task: TaskUpdateV1::Set(Vec::new()), ..TaintUpdateV1::default() };
    bench.decide(DecideV1 { taint_update: Some(Box::new(taint_update)), ..bench.decision("idle") });
    bench.now_ns += FORGET_AFTER_NS;
    bench.apply(HeaderV1::Tick);
    bench.apply(HeaderV1::Tick);

    for agent in ["a", "idle"] {
        assert!(!bench.ledger.has_agent(&actor("t", agent)), "{agent}");
        assert!(census(&bench).contains(&id(agent)), "{agent}");
    }
}

#[test]
fn an_evicted_agent_has_state_while_one_of_its_counters_is_in_use() {
    for (key, expected) in [
        (None, vec![]),
        (Some(vec![KeyPart::Agent]), vec![id("idle")]),
        (Some(vec![KeyPart::Agent, KeyPart::Tool]), vec![id("idle")]),
        (Some(vec![KeyPart::Tool]), vec![KeyedId::NONE]),
    ] {
        let mut bench = Bench::ready();
        if let Some(key) = key {
            bench.apply_update(ControlUpdate::Limit(LimitUpdate {
                key,
                ..limit(1, "requests", LimitKind::Lifetime { cap: 5 })
            }));
        }
        bench.decide(bench.decision("idle"));
        assert_eq!(census(&bench), [id("idle")]);
        bench.now_ns += FORGET_AFTER_NS;
        // Each tick scans for idle agents to delete. The first scan may start past this agent's
        // key, so two ticks are needed.
        bench.apply(HeaderV1::Tick);
        bench.apply(HeaderV1::Tick);
        assert!(!bench.ledger.has_agent(&actor("t", "idle")));
        assert_eq!(census(&bench), expected);
    }
}
