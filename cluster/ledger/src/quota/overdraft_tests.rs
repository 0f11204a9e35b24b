//! Tests of the leases of shadow and soft limits: when they report violations, how they go into
//! debt, and how much of the debt is retained.

use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber, Slot};

use super::*;

const LEASE: LeaseKey = LeaseKey {
    slot: Slot(7),
    limit: LimitNumber(1),
    created_rev: ControlRevision(3),
    key: KeyedId::NONE,
    tenant: KeyedId::NONE,
    window_ns: 0,
};
const RATE: Meter = Meter::Rate { amount: 1, period_ns: 1_000_000_000, burst: 10 };
const LIFETIME: Meter = Meter::Lifetime { cap: 10 };
const NOW_NS: u64 = 1_000_000_000_000;

fn grant_of(lifetime_ns: (u64, u64), granted: u64, wait_ns: u64, is_critical: bool) -> LeaseGrantV1 {
    let is_refused = wait_ns > 0;
    let lease = LEASE;
    let pinned_units = 0;
    let pinned_ns = 0;
    let used = 0;
    let reported = 0;
    LeaseGrantV1 {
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
        ..LeaseGrantV1::default()
    }
}

fn claim(cost: u64, is_critical: bool) -> Claim {
    Claim { cost, is_critical, has_requested_lease: false }
}

#[test]
fn violations_are_reported_only_from_a_refusal_until_the_parent_has_enough() {
    let mut leases = Leases::default();
    let life = (NOW_NS, NOW_NS + LIFETIME_NS);
    let capacity_check = |leases: &Leases, cost, critical, now_ns| {
        RATE.check_with_overdraft(&leases.share(&LEASE), claim(cost, critical), now_ns)
    };
    assert_eq!(capacity_check(&leases, 1, false, NOW_NS), CapacityCheck::Overdraft);
    assert_eq!(
        (capacity_check(&leases, 11, false, NOW_NS), capacity_check(&leases, 0, false, NOW_NS)),
        (CapacityCheck::ExceedsCap, CapacityCheck::Available)
    );
    leases.accept_grant(&grant_of(life, 2, 3_000, false), NOW_NS);
    assert_eq!(
        (capacity_check(&leases, 2, false, NOW_NS), capacity_check(&leases, 3, false, NOW_NS)),
        (CapacityCheck::Available, CapacityCheck::AvailableAfter(3_000))
    );
    assert_eq!(
        capacity_check(&leases, 3, true, NOW_NS),
        CapacityCheck::Overdraft,
        "the critical reserve may be available"
    );
    assert_eq!(capacity_check(&leases, 3, false, NOW_NS + 3_000), CapacityCheck::Overdraft);
    leases.accept_grant(&grant_of(life, 2, 5_000, true), NOW_NS);
    assert_eq!(
        (capacity_check(&leases, 3, true, NOW_NS), capacity_check(&leases, 3, false, NOW_NS)),
        (CapacityCheck::AvailableAfter(5_000), CapacityCheck::AvailableAfter(5_000))
    );
    leases.accept_grant(&grant_of(life, 2, 0, false), NOW_NS);
    assert_eq!(
        (capacity_check(&leases, 3, true, NOW_NS), capacity_check(&leases, 3, false, NOW_NS)),
        (CapacityCheck::Overdraft, CapacityCheck::Overdraft)
    );
}

#[test]
fn a_non_refilling_limit_is_exhausted_until_its_parent_grants_again() {
    let mut leases = Leases::default();
    let non_refilling = |granted, is_refused| LeaseGrantV1 { is_refused, ..grant_of((0, u64::MAX), granted, 0, false) };
    leases.accept_grant(&non_refilling(0, true), NOW_NS);
    assert_eq!(
        LIFETIME.check_with_overdraft(&leases.share(&LEASE), claim(1, false), u64::MAX - 1),
        CapacityCheck::Exhausted
    );
    leases.accept_grant(&non_refilling(1, false), NOW_NS);
    assert_eq!(LIFETIME.check_with_overdraft(&leases.share(&LEASE), claim(1, false), NOW_NS), CapacityCheck::Available);
}

#[test]
fn debt_is_limited_to_one_cap_only_for_refilling_limits() {
    let mut leases = Leases::default();
    for _ in 0..3 {
        leases.overdraw(LEASE, RATE, 8, NOW_NS);
    }
    assert_eq!(leases.share(&LEASE).debt(NOW_NS), 10);
    assert_eq!(leases.share(&LEASE).debt(NOW_NS + LIFETIME_NS), 0, "unreported debt is discarded");
    leases.overdraw(LEASE, RATE, 3, NOW_NS + LIFETIME_NS);
    assert_eq!(leases.share(&LEASE).debt(NOW_NS + LIFETIME_NS), 3, "discarded debt does not return");
    let mut leases = Leases::default();
    (0..3).for_each(|_| leases.overdraw(LEASE, LIFETIME, 8, NOW_NS));
    assert_eq!(leases.share(&LEASE).debt(u64::MAX - 1), 24);
    leases.refund_unused(&LEASE, LIFETIME, 20);
    assert_eq!(leases.share(&LEASE).debt(NOW_NS), 4);
    leases.overdraw(LEASE, LIFETIME, u64::MAX, NOW_NS);
    assert_eq!(leases.share(&LEASE).counters.spent, u64::MAX);
}

#[test]
fn a_new_lifetime_inherits_the_debt_and_expired_units_do_not_repay_it() {
    let mut leases = Leases::default();
    leases.accept_grant(&grant_of((NOW_NS, NOW_NS + LIFETIME_NS), 5, 0, false), NOW_NS);
    leases.overdraw(LEASE, RATE, 1, NOW_NS);
    let over_ns = NOW_NS + LIFETIME_NS;
    leases.overdraw(LEASE, RATE, 3, over_ns);
    assert_eq!(leases.share(&LEASE).debt(over_ns), 3, "four of five are void");
    leases.accept_grant(&grant_of((over_ns, over_ns + LIFETIME_NS), 0, 9, false), over_ns);
    let CountersV1 { lifetime_start_ns, granted, spent, .. } = leases.share(&LEASE).counters;
    assert_eq!((lifetime_start_ns, granted, spent), (over_ns, 0, 3));
    leases.accept_grant(&grant_of((over_ns, over_ns + LIFETIME_NS), 4, 0, false), over_ns);
    assert_eq!((leases.share(&LEASE).debt(over_ns), leases.share(&LEASE).balance(over_ns)), (0, 1));
}
