//! Tests that usage beyond a reservation, or beyond its charge on expiry, is charged in full.

use nethical_ledger::command::{BudgetGateV1, CostV1, HeaderV1, SettleV1};
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::{LeasePrefetchV1, OutcomeV1, SettledV1};
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Overrun, Placement, TenantUpdate};
use nethical_protocol::decision::LimitMode;

use crate::bench::{Bench, SECOND_NS, actor, id, limit, subject};

/// Returns a ledger whose tenant may use 100 tokens in total.
fn with_cap(placement: Placement) -> Bench {
    with_limit(placement, limit(1, "tokens", LimitKind::Lifetime { cap: 100 }))
}

fn with_limit(placement: Placement, update: LimitUpdate) -> Bench {
    let mut bench = Bench::empty(Ledger::new(2));
    bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), placement)));
    bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
    bench.apply_update(ControlUpdate::Limit(LimitUpdate { key: vec![KeyPart::Tenant], ..update }));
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

fn used_tokens(bench: &Bench) -> u64 {
    bench.ledger.usage(&subject("a"), bench.now_ns)[0].used
}

/// Lets a reservation of 90 tokens expire, of which 15 are input. Returns the index of its decision.
fn expire(bench: &mut Bench) -> u64 {
    let mut decide = bench.decision("a");
    decide.costs = vec![CostV1 { unit: id("tokens"), amount: 90, is_reserved: true }];
    decide.reserve_ttl_s = 1;
    decide.billing.input_charges = vec![(id("tokens"), 15)];
    let decision = bench.ledger.leaf_count();
    assert!(bench.decide(decide).verdict.is_allowed());

    bench.now_ns += SECOND_NS;
    bench.apply(HeaderV1::Tick);
    decision
}

/// Settles an expired reservation. The report omits the tokens if `tokens` is `None`.
fn settle_late(bench: &mut Bench, decision: u64, tokens: Option<u64>) -> SettledV1 {
    let release = SettleV1::release(actor("t", "a").slot, id("t"), decision, [1; 8]);
    let used = tokens.map(|tokens| (id("tokens"), tokens)).into_iter().collect();
    match bench.apply(HeaderV1::SettleReservation(SettleV1 { is_release: false, used, ..release })).outcome {
        OutcomeV1::Settled(settled) => settled,
        other => panic!("not settled: {other:?}"),
    }
}

#[test]
fn a_late_settlement_is_measured_against_the_reservation_and_replaces_the_charge_on_expiry() {
    for (overrun, reported, charged, uncharged) in [
        (Overrun::Debt, Some(40), 40, 0),
        (Overrun::Debt, Some(95), 95, 0),
        (Overrun::Debt, None, 90, 0),
        (Overrun::Cap, Some(5), 5, 0),
        (Overrun::Cap, Some(90), 90, 0),
        (Overrun::Cap, Some(95), 90, 5),
    ] {
        let cap = LimitUpdate { overrun, ..limit(1, "tokens", LimitKind::Lifetime { cap: 100 }) };
        let mut bench = with_limit(Placement::Single, cap);
        let decision = expire(&mut bench);
        assert_eq!(used_tokens(&bench), 15);

        let settled = settle_late(&mut bench, decision, reported);
        assert_eq!(settled.costs, [(id("tokens"), 15, charged + uncharged)], "{overrun:?} {reported:?}");
        assert_eq!((used_tokens(&bench), settled.quota[0].uncharged), (charged, uncharged), "{overrun:?} {reported:?}");
    }
}

#[test]
fn a_late_settlement_does_not_charge_a_shared_rolling_window_twice() {
    // A soft limit needs no lease from its parent.
    let rolling = limit(1, "tokens", LimitKind::Rolling { cap: 1_000, window_s: 3_600 });
    let mut bench = with_limit(Placement::Spread, LimitUpdate { mode: LimitMode::Soft, ..rolling });
    let decision = expire(&mut bench);
    let used_after_expiry = used_tokens(&bench);

    settle_late(&mut bench, decision, Some(90));
    assert_eq!(used_tokens(&bench), used_after_expiry, "the expiry refunded nothing");
}
