//! Tests of shared non-refilling limits. They cover granting, pinning and returning units, and
//! check that no message order causes overspending.

use nethical_protocol::ids::ControlRevision;

use super::*;

const LEASE: LeaseKey = LeaseKey {
    slot: Slot(7),
    limit: LimitNumber(1),
    created_rev: ControlRevision(3),
    key: KeyedId::NONE,
    tenant: KeyedId::NONE,
    window_ns: 0,
};

fn demand(child: u32, share: LeaseShare, needed_units: u64, desired_units: u64) -> LeaseDemandV1 {
    let lease = LEASE;
    let counters = share.counters;
    let waiting_units = needed_units;
    let immediate_units = needed_units;
    LeaseDemandV1 {
        lease,
        child,
        counters,
        needed_units,
        waiting_units,
        desired_units,
        immediate_units,
        ..LeaseDemandV1::default()
    }
}

/// The parent's log time, which is also the start of every lifetime.
const NOW_NS: u64 = 1;

fn grant_of(granted: u64) -> LeaseGrantV1 {
    LeaseGrantV1 { lease: LEASE, lifetime_ns: (NOW_NS, u64::MAX), granted, ..LeaseGrantV1::default() }
}

#[test]
fn a_lost_grant_is_repeated_without_granting_more() {
    let mut parent = Leases::default();
    let first = parent.grant(&demand(2, LeaseShare::default(), 10, 10), 100, NOW_NS).expect("it fits");
    let again = parent.grant(&demand(2, LeaseShare::default(), 10, 10), 100, NOW_NS).expect("it fits");
    assert_eq!((first.granted, again.granted), (10, 10));
}

#[test]
fn a_grant_is_at_most_the_need_plus_a_quarter_of_the_remainder() {
    let granted = |free, needed_units, desired_units| {
        units_to_grant(free, &demand(2, LeaseShare::default(), needed_units, desired_units))
    };
    assert_eq!(granted(100, 10, 90), 10 + 22);
    assert_eq!(granted(10, 10, 90), 10);
    assert_eq!(granted(9, 10, 90), 0);
    assert_eq!(granted(100, 0, 90), 0);
    let renewal = LeaseDemandV1 { is_renewal: true, ..demand(2, LeaseShare::default(), 0, 90) };
    assert_eq!([400, 100, 3].map(|free| units_to_grant(free, &renewal)), [90, 25, 0], "never the last units");
}

#[test]
fn waiting_actions_get_the_available_units_if_the_smallest_need_is_met() {
    let mut joined = demand(2, LeaseShare::default(), 5, 5);
    joined.merge(&demand(2, LeaseShare::default(), 3, 6));
    assert_eq!((joined.needed_units, joined.waiting_units, joined.desired_units), (3, 8, 8));
    let granted = [2, 3, 7, 8, 40].map(|free| units_to_grant(free, &joined));
    assert_eq!(granted, [0, 3, 7, 8, 8], "the least need or nothing, then as much as there is");
    joined.desired_units = 20;
    assert_eq!(units_to_grant(40, &joined), 8 + 8, "plus a quarter of the remainder");
}

#[test]
fn a_usage_report_that_joins_a_request_does_not_cancel_its_need() {
    for needs in [[5, 0], [0, 5]] {
        let [mut joined, other] = needs.map(|need| demand(2, LeaseShare::default(), need, need));
        joined.merge(&other);
        assert_eq!(units_to_grant(40, &joined), 5);
    }
}

#[test]
fn pinned_units_are_not_returned_until_the_pin_expires() {
    let mut child = Leases::default();
    child.accept_grant(&LeaseGrantV1 { pinned_units: 3, pinned_ns: 5, ..grant_of(10) }, 100);
    assert_eq!(child.return_unused(&LEASE, 100).map(|share| share.balance(100)), Some(3));
    child.pin(&LEASE, 2, 100);
    assert_eq!(
        child.return_unused(&LEASE, 101).map(|share| share.balance(101)),
        Some(3),
        "a smaller need frees nothing"
    );
    child.unpin(&LEASE, 2);
    assert_eq!(child.return_unused(&LEASE, 102).map(|share| share.balance(102)), Some(1));
    child.spend(LEASE, 1, 103);
    child.accept_grant(&grant_of(20), 104);
    let late_ns = 104 + PIN_NS;
    child.pin(&LEASE, 4, 104);
    child.pin(&LeaseKey { window_ns: 1, ..LEASE }, 4, 104);
    assert_eq!(child.return_unused(&LEASE, late_ns).map(|share| share.balance(late_ns)), Some(0));
    assert_eq!(child.shares.len(), 1, "pinning a missing lease does not create it");
}

#[test]
fn units_that_are_only_pinned_do_not_deny_an_action() {
    let mut child = Leases::default();
    child.accept_grant(&LeaseGrantV1 { is_refused: true, ..grant_of(10) }, 100);
    child.pin(&LEASE, 10, 100);
    let check = |cost, has_requested_lease| {
        let claim = Claim { cost, is_critical: false, has_requested_lease };
        Meter::Lifetime { cap: 50 }.check_share(&child.share(&LEASE), claim, 101)
    };
    assert_eq!([check(10, false), check(10, true)], [CapacityCheck::LeaseShort, CapacityCheck::Available]);
    assert_eq!([check(11, false), check(11, true)], [CapacityCheck::Exhausted; 2]);
}

#[test]
fn returned_units_can_be_granted_to_another_child() {
    let mut parent = Leases::default();
    let mut child = Leases::default();
    let account = parent.grant(&demand(2, LeaseShare::default(), 100, 100), 100, NOW_NS).expect("it fits");
    child.accept_grant(&grant_of(account.granted), 0);
    child.spend(LEASE, 30, 0);
    assert_eq!(parent.grant(&demand(3, LeaseShare::default(), 1, 1), 100, NOW_NS).expect("it fits").granted, 0);
    let share = child.return_unused(&LEASE, 0).expect("a share");
    assert_eq!((share.balance(0), share.counters.returned), (0, 70));
    parent.grant(&demand(2, share, 0, 0), 100, NOW_NS);
    assert_eq!(parent.grant(&demand(3, LeaseShare::default(), 70, 70), 100, NOW_NS).expect("it fits").granted, 70);
    let counters = CountersV1 { lifetime_start_ns: NOW_NS, granted: 70, ..CountersV1::default() };
    let received = LeaseShare { counters, ..LeaseShare::default() };
    assert_eq!(parent.grant(&demand(3, received, 1, 1), 100, NOW_NS).expect("it fits").granted, 70);
}

/// Messages are delayed, duplicated and delivered in any order. Children spend whatever their local
/// view of the lease allows.
#[test]
fn spending_never_exceeds_the_cap_in_any_message_order() {
    const CAP: u64 = 50;
    let mut rng = 0x9e37_79b9_7f4a_7c15_u64;
    let mut roll = move |sides: u64| {
        rng ^= rng << 13;
        rng ^= rng >> 7;
        rng ^= rng << 17;
        rng % sides
    };
    for _ in 0..2_000 {
        let mut parent = Leases::default();
        let mut children = vec![Leases::default(); 3];
        let mut requests: Vec<LeaseDemandV1> = Vec::new();
        let mut grants: Vec<(usize, u64)> = Vec::new();
        let mut spent = 0;
        let lifetime = Meter::Lifetime { cap: CAP };
        for _ in 0..60 {
            let at = roll(3) as usize;
            let share = children[at].share(&LEASE);
            match roll(6) {
                0 => requests.push(demand(at as u32, share, roll(9), roll(20))),
                1 if !requests.is_empty() => {
                    let request = requests[roll(requests.len() as u64) as usize];
                    let account = parent.grant(&request, CAP, NOW_NS).expect("it fits");
                    grants.push((request.child as usize, account.granted));
                }
                2 if !grants.is_empty() => {
                    let (child, granted) = grants[roll(grants.len() as u64) as usize];
                    children[child].accept_grant(&grant_of(granted), 0);
                }
                3 => drop(children[at].return_unused(&LEASE, 0)),
                // A shadow or soft limit is charged regardless of how many units are left.
                4 => children[at].overdraw(LEASE, lifetime, roll(4), 0),
                _ => {
                    let cost = roll(6);
                    if cost <= share.balance(0) {
                        children[at].spend(LEASE, cost, 0);
                        spent += cost;
                    }
                }
            }
            let counters = children.iter().map(|child| child.share(&LEASE).counters);
            let covered: u64 = counters.map(|reported| reported.spent - reported.debt()).sum();
            assert!(spent <= covered && covered <= CAP, "{spent} and {covered} were spent of {CAP}");
        }
    }
}

#[test]
fn a_refusal_denies_only_the_costs_that_exceed_what_remains_after_any_debt() {
    let meter = Meter::Lifetime { cap: 100 };
    for (spent, largest_cost) in [(0, 50), (10, 40), (40, 10)] {
        let mut child = Leases::default();
        child.accept_grant(&LeaseGrantV1 { is_refused: true, available_units: 40, ..grant_of(10) }, NOW_NS);
        child.spend(LEASE, spent, NOW_NS);
        let check = |cost| {
            let claim = Claim { cost, is_critical: false, has_requested_lease: true };
            meter.check_share(&child.share(&LEASE), claim, NOW_NS)
        };
        assert_eq!(check(largest_cost), CapacityCheck::LeaseShort, "{spent}");
        assert_eq!(check(largest_cost + 1), CapacityCheck::Exhausted, "{spent}");
    }
}
