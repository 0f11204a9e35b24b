//! Tests that compare the reported total usage of shared limits with the children's actual
//! spending.

use std::collections::BTreeMap;

use nethical_protocol::control::{KeyPart, LimitKind, LimitUpdate, Placement};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber, Slot};

use super::*;
use crate::command::{ActorKeys, CostV1, LeaseDemandV1};
use crate::quota::lease::slot_of_lease;

const SECOND_NS: u64 = 1_000_000_000;

/// Creates the parent partition of a tenant-wide limit. Returns its state and the lease key of the
/// limit's only counter.
fn parent(kind: LimitKind, now_ns: u64) -> (Quota, LeaseKey) {
    let number = LimitNumber(1);
    let none = KeyedId::NONE;
    let definition =
        LimitUpdate { key: vec![KeyPart::Tenant], ..LimitUpdate::new(number, KeyedId([1; 16]), none, kind) };
    let mut quota = Quota::default();
    let created_rev = ControlRevision(3);
    quota.limits.set(definition, created_rev, Placement::Spread);
    let window_ns = quota.limits.get(number).expect("set just now").meter(now_ns).lease_window_ns(now_ns);
    let slot = slot_of_lease(number, none);
    let tenant = KeyedId([1; 16]);
    (quota, LeaseKey { slot, limit: number, created_rev, key: none, tenant, window_ns })
}

/// Simulates a child that needs one unit, is granted more than that, and immediately spends the one
/// unit. Returns the child's counters.
fn demand(quota: &mut Quota, lease: LeaseKey, child: u32, now_ns: u64) -> CountersV1 {
    let needed_units = 1;
    let waiting_units = 1;
    let desired_units = 20;
    let pinned_units = 1;
    let immediate_units = 1;
    let request = LeaseDemandV1 {
        lease,
        child,
        needed_units,
        waiting_units,
        desired_units,
        pinned_units,
        immediate_units,
        ..LeaseDemandV1::default()
    };
    let meter = quota.limits.get(lease.limit).expect("a limit").meter(now_ns);
    let granted = match meter.is_refilling() {
        true => quota.grant_refilling(meter, &request, now_ns),
        false => quota.leases.grant(&request, meter.cap(), now_ns),
    };
    let granted = granted.expect("it fits");
    assert!(granted.granted > 1, "a lease is larger than the immediate need");
    CountersV1 {
        lifetime_start_ns: granted.lifetime_ns.0,
        granted: granted.granted,
        spent: 1,
        spent_at_ns: now_ns,
        ..request.counters
    }
}

#[test]
fn unspent_leases_do_not_count_as_usage() {
    let now_ns = 100 * SECOND_NS;
    for kind in [
        LimitKind::Budget { cap: 1_000, window_s: 3_600 },
        LimitKind::Lifetime { cap: 1_000 },
        LimitKind::Concurrency { cap: 1_000 },
        LimitKind::Rate { amount: 1, period_s: 3_600, burst: 1_000 },
        LimitKind::Rolling { cap: 1_000, window_s: 3_600 },
    ] {
        let (mut quota, lease) = parent(kind, now_ns);
        let reported = [2, 3, 4].map(|child| (child, demand(&mut quota, lease, child, now_ns)));
        let of =
            |reported: &[(u32, CountersV1)]| quota.total_usage(&lease, reported, now_ns).expect("the limit is known");
        assert_eq!((of(&reported).used, of(&reported).unknown), (3, 0), "{kind:?}");
        // The partition that did not report was granted one unit for a waiting action, which counts
        // as used. It is unknown whether it spent its other units.
        let silent = of(&reported[..2]);
        assert_eq!((silent.used, silent.unknown), (3, reported[2].1.granted - 1), "{kind:?}");
        let more = reported.map(|(child, counters)| (child, CountersV1 { spent: 7, ..counters }));
        assert_eq!(of(&more).used, 21, "{kind:?}");
    }
}

#[test]
fn spent_units_of_a_rate_count_as_usage_until_they_leak() {
    let now_ns = 100 * SECOND_NS;
    let (mut quota, lease) = parent(LimitKind::Rate { amount: 1, period_s: 1, burst: 100 }, now_ns);
    let reported = [(2, CountersV1 { spent: 5, ..demand(&mut quota, lease, 2, now_ns) })];
    let used =
        [0, 2, 9].map(|later| quota.total_usage(&lease, &reported, now_ns + later * SECOND_NS).map(|total| total.used));
    assert_eq!(used, [Some(5), Some(4), Some(0)], "clocks of partitions may be half a second apart");
}

#[test]
fn an_overdraft_without_any_grant_counts_as_usage() {
    let now_ns = 100 * SECOND_NS;
    for kind in [LimitKind::Budget { cap: 5, window_s: 3_600 }, LimitKind::Rate { amount: 1, period_s: 60, burst: 5 }] {
        let (quota, lease) = parent(kind, now_ns);
        let ahead = CountersV1 { spent: 7, spent_at_ns: now_ns, ..CountersV1::default() };
        let total =
            quota.total_usage(&lease, &[(2, ahead), (3, CountersV1::default())], now_ns).expect("the limit is known");
        assert_eq!((total.used, total.unknown), (7, 0), "{kind:?}");
    }
}

#[test]
fn one_scan_returns_the_wanted_counters_of_all_tenants() {
    let mut quota = Quota::default();
    for number in 1..=3u8 {
        let tenant = KeyedId([number; 16]);
        let definition =
            LimitUpdate::new(LimitNumber(number.into()), tenant, KeyedId::NONE, LimitKind::Lifetime { cap: 5 });
        quota.limits.set(definition, ControlRevision(1), Placement::Single);

        let subject = LimitSubject::for_agent(ActorKeys { slot: Slot(0), tenant, agent: tenant });
        let costs = [CostV1 { unit: KeyedId::NONE, amount: number.into(), is_reserved: false }];
        let quota_check = quota.check(&subject, &costs, SECOND_NS);
        quota.commit(quota_check, true);
    }

    let counters =
        CounterSnapshot::new(&quota, |limit| limit.definition.number != LimitNumber(2), BTreeMap::new(), SECOND_NS);
    let used: Vec<_> = counters.iter(|_, _| true).map(|counter| (counter.limit.0, counter.used)).collect();
    assert_eq!(used, [(1, 1), (3, 3)]);
}
