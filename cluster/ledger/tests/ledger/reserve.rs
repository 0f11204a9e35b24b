//! Tests of reservations, which set aside quota for an action until its actual cost is known. The
//! ledger is compared with a model that stores the complete history. In the model, an open
//! reservation is charged its reserved amount. A reservation that has ended is charged its final
//! amount, as if that had been spent at the time of the decision. If a late settlement raises the
//! charge of an expired reservation, the difference is spent at the time of the settlement.

use proptest::prelude::*;

use nethical_ledger::command::{CostV1, HeaderV1, SettleV1};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, Overrun};

use crate::bench::{Bench, SECOND_NS, actor, id, limit, subject};
use crate::model::{History, check_never_over, has_capacity, level, rolled};

/// A reservation in the model.
struct ModelReservation {
    /// The index of the reservation's charge in the history.
    at: usize,
    leaf_index: u64,
    amount: u64,
    until_ns: u64,
    /// The actual cost that was reported for the reservation, if any. `Some(None)` means that the
    /// reservation was cancelled.
    settled: Option<Option<u64>>,
    is_over: bool,
}

struct Model {
    kind: LimitKind,
    /// The most that an expiry charges, like the input of a model call.
    expiry_charge_max: Option<u64>,
    history: History,
    reservations: Vec<ModelReservation>,
}

impl Model {
    fn expire(&mut self, now_ns: u64) {
        for held in self.reservations.iter_mut().filter(|held| !held.is_over && held.until_ns <= now_ns) {
            held.is_over = true;
            self.history[held.at].1 = held.amount.min(self.expiry_charge_max.unwrap_or(u64::MAX));
        }
    }

    fn live(&self) -> u64 {
        self.reservations.iter().filter(|held| !held.is_over).count() as u64
    }

    fn has_capacity(&self, cost: u64, now_ns: u64) -> bool {
        match self.kind {
            LimitKind::Concurrency { cap } => self.live() < cap,
            kind => cost == 0 || has_capacity(&kind, &self.history, cost, now_ns),
        }
    }

    /// Compares the ledger's counter with the model. The counter of a rate limit may be higher than
    /// the model's, but never lower.
    fn check(&self, bench: &Bench) {
        let now_ns = bench.now_ns;
        let quota = bench.ledger.usage(&subject("a"), now_ns).remove(0);
        let used = match self.kind {
            LimitKind::Rate { amount, period_s, burst } => {
                let level = level(&self.history, amount, period_s * SECOND_NS, now_ns);
                let whole = level.div_ceil(u128::from(period_s * SECOND_NS)) as u64;
                return assert!(quota.used >= whole, "{} used of {burst}, not {whole}", quota.used);
            }
            LimitKind::Budget { window_s, .. } => {
                let window = |ns: u64| ns / (window_s * SECOND_NS);
                self.history.iter().filter(|(at, _)| window(*at) == window(now_ns)).map(|(_, cost)| cost).sum()
            }
            LimitKind::Rolling { window_s, .. } => rolled(&self.history, window_s * SECOND_NS, now_ns),
            LimitKind::Lifetime { .. } => self.history.iter().map(|(_, cost)| cost).sum(),
            LimitKind::Concurrency { .. } => self.live(),
            LimitKind::Calendar { .. } => unreachable!("no such limit is made here"),
        };
        assert_eq!(quota.used, used, "used under {:?} at {now_ns}", self.kind);
    }
}

/// A test step: the time to wait, the kind of step, an amount, and which reservation to use.
type Step = (u64, u8, u64, usize);

fn any_step() -> impl Strategy<Value = Step> {
    let wait_ns = prop_oneof![Just(0), 0..50_000_000u64, 0..2 * SECOND_NS];
    (wait_ns, 0..10u8, 1..8u64, any::<usize>())
}

fn any_kind() -> impl Strategy<Value = LimitKind> {
    prop_oneof![
        (1..20u64, 1..5u64, 1..10u64).prop_map(|(amount, period_s, burst)| LimitKind::Rate { amount, period_s, burst }),
        (1..30u64, 1..8u64).prop_map(|(cap, window_s)| LimitKind::Budget { cap, window_s }),
        (1..90u64).prop_map(|cap| LimitKind::Lifetime { cap }),
        (1..30u64, 1..8u64).prop_map(|(cap, window_s)| LimitKind::Rolling { cap, window_s }),
        (1..5u64).prop_map(|cap| LimitKind::Concurrency { cap }),
    ]
}

fn decide(bench: &mut Bench, model: &mut Model, amount: u64, ttl_s: Option<u32>) {
    let mut decide = bench.decision("a");
    let is_reserved = ttl_s.is_some();
    decide.costs = vec![CostV1 { unit: id("tokens"), amount, is_reserved }];
    decide.reserve_ttl_s = ttl_s.unwrap_or(0);
    decide.billing.input_charges =
        model.expiry_charge_max.map(|max| (id("tokens"), amount.min(max))).into_iter().collect();
    // Advance the ledger's clock first, so that the next audit record belongs to this command and
    // not to an expiring reservation.
    bench.apply(HeaderV1::Tick);
    let leaf_index = bench.ledger.leaf_count();
    let allowed = bench.decide(decide).verdict.is_allowed();
    let capacity = model.has_capacity(amount, bench.now_ns);
    let is_rate = matches!(model.kind, LimitKind::Rate { .. });
    assert!(allowed == capacity || (is_rate && capacity), "admitted {amount}: {allowed}, capacity: {capacity}");
    if allowed {
        let until_ns = bench.now_ns + u64::from(ttl_s.unwrap_or(0)) * SECOND_NS;
        let at = model.history.len();
        model.history.push((bench.now_ns, amount));
        if is_reserved {
            model.reservations.push(ModelReservation {
                at,
                leaf_index,
                amount,
                until_ns,
                settled: None,
                is_over: false,
            });
        }
    }
}

fn settle(bench: &mut Bench, model: &mut Model, which: usize, used: Option<u64>) {
    if model.reservations.is_empty() {
        return;
    }
    let which = which % model.reservations.len();
    let held = &mut model.reservations[which];
    let mut content = [u8::from(used.is_none()); 8];
    content[0] = used.unwrap_or(0) as u8;
    let settle = SettleV1 {
        slot: actor("t", "a").slot,
        tenant: id("t"),
        decision: held.leaf_index,
        content,
        is_release: used.is_none(),
        used: used.map(|used| (id("tokens"), used)).into_iter().collect(),
        unreserved_cost: None,
        basis: Default::default(),
    };
    let outcome = bench.apply(HeaderV1::SettleReservation(settle)).outcome;
    match held.settled {
        Some(first) if first == used => assert!(matches!(outcome, OutcomeV1::Duplicate { .. }), "{outcome:?}"),
        Some(_) => assert!(matches!(outcome, OutcomeV1::Conflict { .. }), "{outcome:?}"),
        None => {
            assert!(matches!(outcome, OutcomeV1::Settled(_)), "{outcome:?}");
            held.settled = Some(used);
            held.is_over = true;
            let due = used.unwrap_or(0).min(held.amount);
            let charged = model.history[held.at].1;
            if due > charged {
                model.history.push((bench.now_ns, due - charged));
            } else {
                model.history[held.at].1 = due;
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn a_reservation_ends_once_and_its_limit_never_undercounts(
        kind in any_kind(),
        expiry_charge_max in prop::option::of(0..4u64),
        steps in prop::collection::vec(any_step(), 1..80),
    ) {
        let mut bench = Bench::ready();
        let mut update = limit(1, "tokens", kind);
        update.key = vec![KeyPart::Agent];
        update.overrun = Overrun::Cap;
        bench.apply_update(ControlUpdate::Limit(update));
        let mut model = Model { kind, expiry_charge_max, history: vec![], reservations: vec![] };
        for (wait_ns, what, amount, which) in steps {
            bench.now_ns += wait_ns;
            model.expire(bench.now_ns);
            match what {
                0..=1 => decide(&mut bench, &mut model, amount, None),
                2..=5 => decide(&mut bench, &mut model, amount, Some(1 + which as u32 % 6)),
                6 => settle(&mut bench, &mut model, which, None),
                _ => settle(&mut bench, &mut model, which, Some(amount)),
            }
            model.check(&bench);
        }
        // Other actions can spend the units that an expiry refunds before a late settlement claims them.
        if expiry_charge_max.is_none() && !matches!(kind, LimitKind::Concurrency { .. }) {
            check_never_over(&kind, &model.history);
        }
    }
}
