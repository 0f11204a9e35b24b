//! Tests that usage beyond a reservation is charged in full.

use nethical_ledger::command::{BudgetGateV1, CostV1, HeaderV1, SettleV1};
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::{LeasePrefetchV1, OutcomeV1};
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Placement, TenantUpdate};

use crate::bench::{Bench, SECOND_NS, actor, id, limit, subject};

/// Returns a ledger whose tenant may use 100 tokens in total.
fn with_cap(placement: Placement) -> Bench {
    let mut bench = Bench::empty(Ledger::new(2));
    bench.apply_update(ControlUpdate::Tenant(TenantUpdate { tenant: id("t"), placement }));
    bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
    let cap = limit(1, "tokens", LimitKind::Lifetime { cap: 100 });
    bench.apply_update(ControlUpdate::Limit(LimitUpdate { key: vec![KeyPart::Tenant], ..cap }));
    bench
}

/// Reserves no tokens, and then reports that 70 were used.
fn overrun(bench: &mut Bench, gate: Option<BudgetGateV1>) {
    let mut decide = bench.decision("a");
    decide.billing.gate = gate.map(Box::new);
    decide.costs = vec![CostV1 { unit: id("tokens"), amount: 0, is_reserved: true }];
    decide.reserve_ttl_s = 60;
    let decision = bench.ledger.leaf_count();
    assert!(bench.decide(decide).verdict.is_allowed());

    let release = SettleV1::release(actor("t", "a").slot, id("t"), decision, [1; 8]);
    let settle = SettleV1 { is_release: false, used: vec![(id("tokens"), 70)], ..release };
    let outcome = bench.apply(HeaderV1::SettleReservation(settle)).outcome;
    assert!(matches!(outcome, OutcomeV1::Settled(_)), "{outcome:?}");
}

#[test]
fn usage_beyond_a_reservation_of_zero_is_charged() {
    let mut bench = with_cap(Placement::Single);
    overrun(&mut bench, None);
    assert_eq!(bench.ledger.usage(&subject("a"), bench.now_ns)[0].used, 70);
}

#[test]
fn a_budget_gate_does_not_exempt_a_reservation_of_zero() {
    let mut bench = with_cap(Placement::Single);
    overrun(
        &mut bench,
        Some(BudgetGateV1 { model: id("large"), model_aliases: Vec::new(), token_units: vec![id("tokens")] }),
    );
    assert_eq!(bench.ledger.usage(&subject("a"), bench.now_ns)[0].used, 70);
}

#[test]
fn a_partition_requests_a_lease_that_covers_its_overrun() {
    let mut bench = with_cap(Placement::Spread);
    overrun(&mut bench, None);
    let lease = bench.ledger.usage(&subject("a"), bench.now_ns)[0].lease.expect("a shared limit");
    assert_eq!(bench.ledger.lease_share(&lease).debt(bench.now_ns), 70);

    let request = bench.ledger.prefetch_request(&LeasePrefetchV1 { lease, is_critical: false }, bench.now_ns);
    assert!(request.is_some_and(|request| request.waiting_units >= 70), "{request:?}");
}

#[test]
fn an_expiry_charges_its_estimate_and_a_late_settlement_adds_only_the_rest() {
    let mut bench = with_cap(Placement::Single);
    let mut decide = bench.decision("a");
    decide.costs = vec![CostV1 { unit: id("tokens"), amount: 90, is_reserved: true }];
    decide.reserve_ttl_s = 60;
    decide.billing.expiry_charges = vec![(id("tokens"), 15)];
    let decision = bench.ledger.leaf_count();
    bench.decide(decide);
    bench.now_ns += 61 * SECOND_NS;
    bench.apply(HeaderV1::Tick);
    assert_eq!(bench.ledger.usage(&subject("a"), bench.now_ns)[0].used, 15);

    let release = SettleV1::release(actor("t", "a").slot, id("t"), decision, [1; 8]);
    let late = SettleV1 { is_release: false, used: vec![(id("tokens"), 40)], ..release };
    let OutcomeV1::Settled(settled) = bench.apply(HeaderV1::SettleReservation(late)).outcome else {
        panic!("the reservation is overdue, so it can be settled")
    };
    assert_eq!(settled.costs, [(id("tokens"), 15, 40)]);
    assert_eq!(bench.ledger.usage(&subject("a"), bench.now_ns)[0].used, 40);
}
