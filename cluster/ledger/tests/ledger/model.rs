//! Property tests of limits and idempotency against naive models. The models store the complete
//! history and recompute every result from it.

use nethical_ledger::command::{CostV1, HeaderV1};
use nethical_ledger::dedup::DedupBounds;
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::{OutcomeV1, ReasonV1};
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Placement, TenantUpdate};
use nethical_protocol::decision::{LimitMode, Verdict};
use nethical_protocol::ids::LimitNumber;
use nethical_protocol::limits::REQUEST_SKEW_MAX_MS;
use proptest::prelude::*;

use crate::bench::{Bench, SECOND_NS, START_NS, id, limit, request};

/// The time and cost of each charge that one limit admitted.
pub type History = Vec<(u64, u64)>;

/// Computes the fill level of a rate limit's leaky bucket from the complete history. The result is
/// scaled by `period_ns`, so that it is an integer.
pub fn level(history: &History, amount: u64, period_ns: u64, now_ns: u64) -> u128 {
    let mut level = 0u128;
    let mut last_ns = 0u64;
    let leak = |level: u128, ns: u64| level.saturating_sub(u128::from(ns) * u128::from(amount));
    for (at_ns, cost) in history {
        level = leak(level, at_ns - last_ns) + u128::from(*cost) * u128::from(period_ns);
        last_ns = *at_ns;
    }
    leak(level, now_ns - last_ns)
}

/// Returns `true` if the model has enough quota for `cost`.
pub fn has_capacity(kind: &LimitKind, history: &History, cost: u64, now_ns: u64) -> bool {
    match *kind {
        LimitKind::Rate { amount, period_s, burst } => {
            let period_ns = period_s * SECOND_NS;
            level(history, amount, period_ns, now_ns) + u128::from(cost) * u128::from(period_ns)
                <= u128::from(burst) * u128::from(period_ns)
        }
        LimitKind::Budget { cap, window_s } => {
            let window = |ns: u64| ns / (window_s * SECOND_NS);
            let spent: u64 = history.iter().filter(|(at, _)| window(*at) == window(now_ns)).map(|(_, cost)| cost).sum();
            spent + cost <= cap
        }
        LimitKind::Concurrency { .. } | LimitKind::Calendar { .. } => unreachable!("no such limit is made here"),
        LimitKind::Lifetime { cap } => history.iter().map(|(_, cost)| cost).sum::<u64>() + cost <= cap,
        LimitKind::Rolling { cap, window_s } => rolled(history, window_s * SECOND_NS, now_ns) + cost <= cap,
    }
}

/// Returns the usage of a rolling window. The window is divided into 32 sub-windows. All charges in
/// a sub-window expire together, one window length after the latest of them.
pub fn rolled(history: &History, window_ns: u64, now_ns: u64) -> u64 {
    let part = |ns: u64| ns / window_ns.div_ceil(32);
    let latest = |at_ns: u64| history.iter().map(|(at, _)| *at).filter(|at| part(*at) == part(at_ns)).max();
    let counts = |at_ns: u64| latest(at_ns).is_some_and(|latest_ns| now_ns < latest_ns + window_ns);
    history.iter().filter(|(at_ns, _)| counts(*at_ns)).map(|(_, cost)| cost).sum()
}

/// Asserts that the usage admitted in any time interval does not exceed the limit (guarantee G5 in
/// ARCHITECTURE.md).
pub fn check_never_over(kind: &LimitKind, history: &History) {
    for first in 0..history.len() {
        let mut sum = 0u128;
        for (at_ns, cost) in &history[first..] {
            sum += u128::from(*cost);
            match *kind {
                LimitKind::Rate { amount, period_s, burst } => {
                    let period = u128::from(period_s * SECOND_NS);
                    let elapsed = u128::from(at_ns - history[first].0);
                    let most = u128::from(amount) * elapsed + u128::from(burst) * period;
                    assert!(sum * period <= most, "{sum} within {elapsed} ns under {kind:?}");
                }
                LimitKind::Budget { cap, window_s } => {
                    let window = |ns: u64| ns / (window_s * SECOND_NS);
                    if window(*at_ns) != window(history[first].0) {
                        break;
                    }
                    assert!(sum <= u128::from(cap), "{sum} in one window under {kind:?}");
                }
                LimitKind::Concurrency { .. } | LimitKind::Calendar { .. } => {
                    unreachable!("no such limit is made here")
                }
                LimitKind::Lifetime { cap } => assert!(sum <= u128::from(cap), "{sum} in all under {kind:?}"),
                LimitKind::Rolling { cap, window_s } => {
                    if at_ns - history[first].0 >= window_s * SECOND_NS {
                        break;
                    }
                    assert!(sum <= u128::from(cap), "{sum} within one window under {kind:?}");
                }
            }
        }
    }
}

fn any_kind() -> impl Strategy<Value = LimitKind> {
    prop_oneof![
        (1..20u64, 1..5u64, 1..10u64).prop_map(|(amount, period_s, burst)| LimitKind::Rate { amount, period_s, burst }),
        (1..30u64, 1..8u64).prop_map(|(cap, window_s)| LimitKind::Budget { cap, window_s }),
        (1..90u64).prop_map(|cap| LimitKind::Lifetime { cap }),
        (1..30u64, 1..8u64).prop_map(|(cap, window_s)| LimitKind::Rolling { cap, window_s }),
    ]
}

fn any_limit(number: u32) -> impl Strategy<Value = LimitUpdate> {
    (any_kind(), any::<bool>(), 0..10usize).prop_map(move |(kind, per_agent, mode)| {
        let mut update = limit(number, "requests", kind);
        update.key = vec![if per_agent { KeyPart::Agent } else { KeyPart::Tenant }];
        update.mode = LimitMode::ALL[mode.saturating_sub(7)];
        update
    })
}

#[derive(Debug, Clone)]
struct Step {
    wait_ns: u64,
    agent: usize,
    cost: u64,
    policy_blocks: bool,
}

fn any_step() -> impl Strategy<Value = Step> {
    let wait_ns = prop_oneof![Just(0), 0..50_000_000u64, 0..2 * SECOND_NS];
    (wait_ns, 0..2usize, 0..8u64, prop::bool::weighted(0.1)).prop_map(|(wait_ns, agent, cost, policy_blocks)| Step {
        wait_ns,
        agent,
        cost,
        policy_blocks,
    })
}

const AGENTS: [&str; 2] = ["a", "b"];

/// A limit and the histories of its counters. It has either one counter per agent or a single
/// counter for the tenant.
struct Modelled {
    definition: LimitUpdate,
    histories: [History; 2],
}

impl Modelled {
    fn counter(&self, agent: usize) -> usize {
        if self.definition.key == [KeyPart::Agent] { agent } else { 0 }
    }

    fn has_capacity(&self, agent: usize, cost: u64, now_ns: u64) -> bool {
        cost == 0 || has_capacity(&self.definition.kind, &self.histories[self.counter(agent)], cost, now_ns)
    }
}

/// Runs one decision on both the ledger and the model, and asserts that they agree on every limit.
fn step(bench: &mut Bench, limits: &mut [Modelled], step: &Step) {
    bench.now_ns += step.wait_ns;
    let now_ns = bench.now_ns;
    let mut decide = bench.decision(AGENTS[step.agent]);
    decide.costs = vec![CostV1 { unit: id("requests"), amount: step.cost, is_reserved: false }];
    if step.policy_blocks {
        // Deny the action by escalating it. Unlike a block, an escalation is not a violation, so
        // the agent's risk score does not change.
        decide.evaluation.verdict.0 = Verdict::Escalate;
    }
    let probe = bench.ledger.clone();
    let decided = bench.decide(decide);
    let refusing: Vec<LimitNumber> = limits
        .iter()
        .filter(|limit| {
            limit.definition.mode == LimitMode::Enforce && !limit.has_capacity(step.agent, step.cost, now_ns)
        })
        .map(|limit| limit.definition.number)
        .collect();
    let mut named: Vec<LimitNumber> = decided
        .reasons
        .iter()
        .filter_map(|reason| match reason {
            ReasonV1::QuotaExceeded(number) | ReasonV1::CostAboveCap(number) => Some(*number),
            _ => None,
        })
        .collect();
    named.sort_unstable();
    assert_eq!(named, refusing, "at {now_ns}: {step:?}");
    assert_eq!(decided.verdict.is_allowed(), refusing.is_empty() && !step.policy_blocks);
    let is_spent = |limit: &&Modelled| matches!(limit.definition.kind, LimitKind::Lifetime { .. });
    let forever = limits.iter().filter(is_spent).any(|limit| refusing.contains(&limit.definition.number));
    check_retry_after(probe, bench, step, decided.retry_after_ns, &decided.reasons, forever);
    for (limit, reported) in limits.iter_mut().zip(&decided.quota) {
        let capacity = limit.has_capacity(step.agent, step.cost, now_ns);
        assert_eq!((reported.limit, reported.violated), (limit.definition.number, !capacity));
        let counts = capacity || limit.definition.mode == LimitMode::Soft;
        if decided.verdict.is_allowed() && counts && step.cost > 0 {
            let counter = limit.counter(step.agent);
            limit.histories[counter].push((now_ns, step.cost));
        }
    }
}

/// Asserts that the action is allowed after `retry_after_ns`, but not one nanosecond earlier.
fn check_retry_after(
    probe: Ledger,
    bench: &Bench,
    step: &Step,
    retry_after_ns: u64,
    reasons: &[ReasonV1],
    forever: bool,
) {
    let permanent = forever || reasons.iter().any(|reason| matches!(reason, ReasonV1::CostAboveCap(_)));
    let exceeded = reasons.iter().any(|reason| matches!(reason, ReasonV1::QuotaExceeded(_)));
    assert_eq!(retry_after_ns > 0, exceeded && !permanent);
    if retry_after_ns == 0 {
        return;
    }
    for (wait_ns, expected) in [(retry_after_ns - 1, false), (retry_after_ns, true)] {
        let mut later = Bench { ledger: probe.clone(), now_ns: bench.now_ns + wait_ns };
        let mut decide = later.decision(AGENTS[step.agent]);
        decide.costs = vec![CostV1 { unit: id("requests"), amount: step.cost, is_reserved: false }];
        assert_eq!(later.decide(decide).verdict.is_allowed(), expected, "after {wait_ns} of {retry_after_ns}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn limits_match_the_naive_model_and_are_charged_atomically(
        limits in (any_limit(1), any_limit(2), any_limit(3)),
        steps in prop::collection::vec(any_step(), 1..60),
    ) {
        let mut bench = Bench::ready();
        let mut modelled = Vec::new();
        for definition in [limits.0, limits.1, limits.2] {
            bench.apply_update(ControlUpdate::Limit(definition.clone()));
            modelled.push(Modelled { definition, histories: Default::default() });
        }
        for one in &steps {
            step(&mut bench, &mut modelled, one);
        }
        for limit in modelled.iter().filter(|limit| limit.definition.mode != LimitMode::Soft) {
            limit.histories.iter().for_each(|history| check_never_over(&limit.definition.kind, history));
        }
    }
}

/// A model of request deduplication that stores executed requests in a list. The oldest id is
/// evicted first.
struct NaiveDedup {
    bounds: DedupBounds,
    low_water_ms: u64,
    /// The id, content, issue time and leaf index of each executed request.
    executed: Vec<(u8, u8, u64, u64)>,
}

impl NaiveDedup {
    fn answer(&mut self, name: u8, body: u8, issued_ms: u64, now_ms: u64) -> Option<OutcomeV1> {
        self.low_water_ms = self.low_water_ms.max(now_ms - self.bounds.window_ms);
        self.executed.retain(|(_, _, issued, _)| *issued > self.low_water_ms);
        if issued_ms <= self.low_water_ms {
            return Some(OutcomeV1::TooOld { low_water_ms: self.low_water_ms });
        }
        if let Some((_, content, _, leaf_index)) = self.executed.iter().find(|record| record.0 == name).copied() {
            let same = content == body;
            let duplicate = OutcomeV1::Duplicate { leaf_index, group: None };
            let conflict = OutcomeV1::Conflict { leaf_index, group: None };
            return Some(if same { duplicate } else { conflict });
        }
        None
    }

    fn executed(&mut self, name: u8, body: u8, issued_ms: u64, leaf_index: u64) {
        self.executed.push((name, body, issued_ms, leaf_index));
        if self.executed.len() > self.bounds.entries_max {
            let oldest = self.executed.iter().map(|record| (record.2, id(&record.0.to_string()))).min().expect("some");
            self.low_water_ms = self.low_water_ms.max(oldest.0);
            self.executed.retain(|record| record.2 > self.low_water_ms);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn request_deduplication_matches_the_naive_model(
        entries_max in 1..6usize,
        steps in prop::collection::vec((0..3_000u64, 0..12u8, 0..2u8, 0..200_000u64), 1..80),
    ) {
        let bounds = DedupBounds { entries_max, window_ms: 100_000 };
        let mut bench = Bench::empty(Ledger::with_bounds(2, bounds));
        bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), Placement::Single)));
        bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
        let mut naive = NaiveDedup { bounds, low_water_ms: 0, executed: vec![] };
        for (wait_ms, name, body, back_ms) in steps {
            bench.now_ns += wait_ms * 1_000_000;
            let now_ms = bench.now_ns / 1_000_000;
            let issued_ms = now_ms + REQUEST_SKEW_MAX_MS + 1_000 - back_ms;
            let mut decide = bench.decision("a");
            decide.request = request(&name.to_string(), &body.to_string(), issued_ms);
            let applied = bench.apply(HeaderV1::Decide(decide));
            let issued_ms = if issued_ms > now_ms + REQUEST_SKEW_MAX_MS { now_ms } else { issued_ms };
            match naive.answer(name, body, issued_ms, now_ms) {
                Some(refusal) => prop_assert_eq!(applied.outcome, refusal),
                None => {
                    prop_assert!(matches!(applied.outcome, OutcomeV1::Decided(_)), "{:?}", applied.outcome);
                    naive.executed(name, body, issued_ms, applied.leaf_index.expect("a leaf"));
                }
            }
            prop_assert!(bench.ledger.dedup_record_count() <= entries_max);
        }
        prop_assert!(bench.now_ns >= START_NS);
    }
}
