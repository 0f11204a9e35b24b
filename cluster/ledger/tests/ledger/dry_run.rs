//! Tests that a dry run returns the same result as the real decision that follows it, and does not
//! change any state.

use nethical_ledger::command::{DecideV1, HeaderV1, LeaseDemandV1, LeaseGrantV1};
use nethical_ledger::ledger::{DecideRejection, Ledger};
use nethical_ledger::outcome::{DecidedV1, OutcomeV1, ReasonV1};
use nethical_protocol::control::{ControlUpdate, LimitKind, Placement, TenantUpdate};
use nethical_protocol::decision::Verdict;
use proptest::prelude::*;

use crate::bench::{Bench, id, limit};
use crate::determinism::{any_rng, header_of};

pub fn ready(placement: Placement) -> Bench {
    let mut bench = Bench::empty(Ledger::new(2));
    bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), placement)));
    bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
    bench
}

/// Obtains a lease (a share of a shared limit) from the parent partition that grants it. In these
/// tests, the same partition both grants and spends the lease.
pub fn fetch(bench: &mut Bench, lease_request: LeaseDemandV1) {
    let LeaseDemandV1 { lease, is_critical, pinned_units, pinned_ns, counters, .. } = lease_request;
    let OutcomeV1::LeaseGranted { lifetime_ns, granted, wait_ns, used, closed, .. } =
        bench.apply(HeaderV1::GrantLease(lease_request)).outcome
    else {
        return;
    };
    let is_refused = granted == counters.granted;
    let reported = counters.spent;
    let grant = LeaseGrantV1 {
        lease,
        lifetime_ns,
        granted,
        is_refused,
        wait_ns,
        is_critical,
        pinned_units,
        pinned_ns,
        used,
        reported,
        closed,
        ..LeaseGrantV1::default()
    };
    bench.apply(HeaderV1::AcceptLease(grant));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn a_dry_run_matches_the_decision_that_follows(
        rng in prop::collection::vec(any_rng(), 3..250),
        is_shared in any::<bool>(),
    ) {
        let mut bench = ready(if is_shared { Placement::Spread } else { Placement::Single });
        for one in rng {
            bench.now_ns += u64::from(one.3) * 200_000;
            let header = header_of(&bench, one);
            let HeaderV1::Decide(decide) = &header else {
                bench.apply(header);
                continue;
            };
            // Advance the ledger's clock with a tick, as the leader would, so that everything that
            // is due to expire does so before the dry run.
            bench.apply(HeaderV1::Tick);
            let before = bench.ledger.digest();
            let predicted = bench.ledger.dry_run(bench.now_ns, decide);
            prop_assert_eq!(bench.ledger.digest(), before);
            match bench.apply(header).outcome {
                OutcomeV1::Decided(decided) => {
                    prop_assert_eq!(predicted, Ok(DecidedV1 { prefetches: Vec::new(), ..decided }));
                }
                OutcomeV1::Stale(stale) => prop_assert_eq!(predicted, Err(DecideRejection::Stale(stale))),
                OutcomeV1::LeaseShort(lease_requests) => {
                    prop_assert!(predicted.is_ok());
                    lease_requests.into_iter().for_each(|lease_request| fetch(&mut bench, lease_request));
                }
                _ => {}
            }
        }
    }
}

#[test]
fn a_dry_run_needs_no_log_entry_to_see_time_pass() {
    let mut bench = ready(Placement::Single);
    bench.apply_update(ControlUpdate::Limit(limit(
        1,
        "requests",
        LimitKind::Rate { amount: 1, period_s: 1, burst: 1 },
    )));
    let decide = bench.decision("a");
    bench.decide(decide.clone());
    let verdict = |now_ns| bench.ledger.dry_run(now_ns, &decide).map(|decided| decided.verdict);
    assert_eq!(verdict(bench.now_ns), Ok(Verdict::Block));
    assert_eq!(verdict(bench.now_ns + 1_000_000_000), Ok(Verdict::Allow));
}

#[test]
fn a_dry_run_checks_a_shared_limit_against_the_parents_last_report() {
    let mut bench = ready(Placement::Spread);
    bench.apply_update(ControlUpdate::Limit(limit(1, "requests", LimitKind::Lifetime { cap: 1 })));
    let decide = bench.decision("a");
    assert_eq!(bench.ledger.dry_run(bench.now_ns, &decide).map(|decided| decided.verdict), Ok(Verdict::Allow));
    // The limit has a cap of one unit. The partition obtains a lease for that unit, spends it, and
    // is refused when it requests another.
    for has_requested_lease in [false, true, false] {
        let decide = DecideV1 { has_requested_lease, ..bench.decision("a") };
        if let OutcomeV1::LeaseShort(lease_requests) = bench.apply(HeaderV1::Decide(decide)).outcome {
            lease_requests.into_iter().for_each(|lease_request| fetch(&mut bench, lease_request));
        }
    }
    // Long after the refusal, a real decision would send another lease request. A dry run instead
    // relies on the parent partition's last response.
    bench.now_ns += 60_000_000_000;
    let decided = bench.ledger.dry_run(bench.now_ns, &bench.decision("a")).expect("it fits");
    assert_eq!((decided.verdict, decided.reasons.len()), (Verdict::Block, 1));
    assert!(matches!(decided.reasons[0], ReasonV1::QuotaExceeded(_)));
}
