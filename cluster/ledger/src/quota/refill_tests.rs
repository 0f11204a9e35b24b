//! Tests of rate limits and rolling windows that several partitions share through leases. The tests
//! cover clock skew, discarded leases, and messages that are lost, duplicated or delayed. No
//! interval may admit more than the limit, and units that one child does not use must become
//! available to the others.

use proptest::prelude::*;

use nethical_protocol::control::{KeyPart, LimitKind, LimitUpdate, Placement};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;

use super::bucket::{CLOCK_SKEW_NS, Meter};
use super::lease::{Leases, slot_of_lease};
use super::{BucketKey, Quota};
use crate::command::{CountersV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use crate::quota::refill::LIFETIME_NS;

const SECOND_NS: u64 = 1_000_000_000;
const START_NS: u64 = 1_000 * SECOND_NS;
const CHILDREN: usize = 3;
const RATE: LimitKind = LimitKind::Rate { amount: 5, period_s: 1, burst: 20 };
const ROLLING: LimitKind = LimitKind::Rolling { cap: 20, window_s: 3 };

fn limit_update(kind: LimitKind) -> LimitUpdate {
    let definition = LimitUpdate::new(LimitNumber(1), KeyedId([1; 16]), KeyedId([2; 16]), kind);
    LimitUpdate { key: vec![KeyPart::Tenant], ..definition }
}

/// A parent partition and its child partitions, each with its own clock, and the messages between
/// them.
struct LeaseModel {
    meter: Meter,
    lease: LeaseKey,
    parent: Quota,
    children: Vec<Leases>,
    /// The true time. `ahead_ns` contains the error of each clock, with the parent's clock last.
    now_ns: u64,
    ahead_ns: Vec<i64>,
    requests: Vec<LeaseDemandV1>,
    grants: Vec<(usize, LeaseGrantV1)>,
    /// Every admitted charge, as the child's log time and the number of units.
    spent: Vec<(u64, u64)>,
}

impl LeaseModel {
    fn new(kind: &LimitKind, ahead_ms: &[i64]) -> Self {
        let mut parent = Quota::default();
        parent.limits.set(limit_update(*kind), ControlRevision(3), Placement::Spread);
        let limit = LimitNumber(1);
        let created_rev = ControlRevision(3);
        let key = KeyedId::NONE;
        let counter = BucketKey {
            slot: slot_of_lease(limit, key),
            limit,
            created_rev,
            key,
            tenant: KeyedId::NONE,
            agent: KeyedId::NONE,
            session: KeyedId::NONE,
        };
        let lease = LeaseKey::for_counter(counter, 0);
        Self {
            meter: Meter::for_shared_limit(kind),
            lease,
            parent,
            children: vec![Leases::default(); CHILDREN],
            now_ns: START_NS,
            ahead_ns: ahead_ms.iter().map(|ms| ms * 1_000_000).collect(),
            requests: Vec::new(),
            grants: Vec::new(),
            spent: Vec::new(),
        }
    }

    fn clock(&self, who: usize) -> u64 {
        self.now_ns.saturating_add_signed(self.ahead_ns[who])
    }

    fn send_request(&mut self, child: usize, needed_units: u64, desired_units: u64) {
        let counters = self.children[child].share(&self.lease).counters;
        let lease = self.lease;
        let child = child as u32;
        let is_critical = false;
        self.requests.push(LeaseDemandV1 {
            lease,
            child,
            counters,
            needed_units,
            waiting_units: needed_units,
            desired_units,
            pinned_units: needed_units,
            pinned_ns: 300,
            immediate_units: needed_units,
            is_critical,
            is_renewal: needed_units == 0 && desired_units > 0,
        });
    }

    /// Delivers a request to the parent. The same request can be delivered more than once.
    fn handle_request(&mut self, at: usize) {
        let request = self.requests[at];
        let now_ns = self.clock(CHILDREN);
        let granted = self.parent.grant_refilling(self.meter, &request, now_ns).expect("it fits");
        let grant = LeaseGrantV1 {
            lease: self.lease,
            lifetime_ns: granted.lifetime_ns,
            granted: granted.granted,
            is_refused: false,
            wait_ns: granted.wait_ns,
            is_critical: false,
            pinned_units: request.pinned_units,
            pinned_ns: request.pinned_ns,
            used: 0,
            reported: 0,
            ..LeaseGrantV1::default()
        };
        self.grants.push((request.child as usize, grant));
    }

    fn accept_grant(&mut self, at: usize) {
        let (child, grant) = self.grants[at];
        let now_ns = self.clock(child);
        self.children[child].accept_grant(&grant, now_ns);
    }

    fn spend(&mut self, child: usize, cost: u64) -> bool {
        let now_ns = self.clock(child);
        let fits = cost > 0 && cost <= self.children[child].share(&self.lease).balance(now_ns);
        if fits {
            self.children[child].spend(self.lease, cost, now_ns);
            self.spent.push((now_ns, cost));
        }
        fits
    }

    /// Requests a lease, applies the grant and tries to spend `cost`, without losing any message.
    fn try_to_spend(&mut self, child: usize, cost: u64) -> bool {
        self.send_request(child, cost, cost);
        self.handle_request(self.requests.len() - 1);
        self.accept_grant(self.grants.len() - 1);
        self.spend(child, cost)
    }

    /// Recalls a lease: the child returns its unused units and reports its spending.
    fn recall(&mut self, child: usize) {
        let now_ns = self.clock(child);
        self.children[child].return_unused(&self.lease, now_ns);
        self.send_request(child, 0, 0);
        self.handle_request(self.requests.len() - 1);
    }
}

/// Returns the largest observed burst: the units spent in an interval beyond what `rate` units per
/// second allows.
fn burst_of(spent: &[(u64, u64)], rate: u64) -> i128 {
    let mut sorted = spent.to_vec();
    sorted.sort_unstable();
    let scale = i128::from(SECOND_NS);
    let mut total = 0;
    let mut least = i128::MAX;
    let mut most = 0;
    for (at_ns, cost) in sorted {
        let earned = i128::from(at_ns - START_NS / 2) * i128::from(rate);
        least = least.min(total * scale - earned);
        total += i128::from(cost);
        most = most.max(total * scale - earned - least);
    }
    (most + scale - 1) / scale
}

/// Returns the largest number of units spent within any interval of length `window_ns`.
fn max_spent_in(spent: &[(u64, u64)], window_ns: u64) -> u64 {
    let within = |from: u64| spent.iter().filter(move |(at, _)| (from..from + window_ns).contains(at));
    spent.iter().map(|(from, _)| within(*from).map(|(_, cost)| cost).sum()).max().unwrap_or(0)
}

#[derive(Debug, Clone)]
enum Step {
    Wait(u64),
    SendRequest(usize, u64, u64),
    HandleRequest(usize),
    AcceptGrant(usize),
    Spend(usize, u64),
    Overdraw(usize, u64),
    ReturnUnused(usize),
    Forget(usize),
    Sweep,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..700u64).prop_map(Step::Wait),
        1 => (5_000..15_000u64).prop_map(Step::Wait),
        6 => (0..CHILDREN, 0..9u64, 0..20u64)
            .prop_map(|(child, needed_units, desired_units)| Step::SendRequest(child, needed_units, desired_units)),
        2 => (0..CHILDREN, 1..20u64).prop_map(|(child, desired_units)| Step::SendRequest(child, 0, desired_units)),
        8 => any::<usize>().prop_map(Step::HandleRequest),
        8 => any::<usize>().prop_map(Step::AcceptGrant),
        12 => (0..CHILDREN, 1..8u64).prop_map(|(child, cost)| Step::Spend(child, cost)),
        3 => (0..CHILDREN, 1..30u64).prop_map(|(child, cost)| Step::Overdraw(child, cost)),
        2 => (0..CHILDREN).prop_map(Step::ReturnUnused),
        1 => (0..CHILDREN).prop_map(Step::Forget),
        1 => Just(Step::Sweep),
    ];
    proptest::collection::vec(step, 1..160)
}

fn run(kind: &LimitKind, ahead_ms: &[i64], steps: &[Step]) -> LeaseModel {
    let mut model = LeaseModel::new(kind, ahead_ms);
    for step in steps {
        match *step {
            Step::Wait(ms) => model.now_ns += ms * 1_000_000,
            Step::SendRequest(child, needed_units, desired_units) => {
                model.send_request(child, needed_units, desired_units)
            }
            // Delivery is biased towards recent messages. Any message can be delayed or duplicated.
            Step::HandleRequest(at) if !model.requests.is_empty() => {
                model.handle_request(model.requests.len() - 1 - at % model.requests.len().min(4))
            }
            Step::AcceptGrant(at) if !model.grants.is_empty() => {
                model.accept_grant(model.grants.len() - 1 - at % model.grants.len().min(4));
            }
            Step::HandleRequest(_) | Step::AcceptGrant(_) => {}
            Step::Spend(child, cost) => drop(model.spend(child, cost)),
            // A shadow or soft limit is always charged. The units that it takes from the lease are
            // no longer available for enforced spending.
            Step::Overdraw(child, cost) => {
                let lease = model.lease;
                let now_ns = model.clock(child);
                model.children[child].overdraw(lease, model.meter, cost, now_ns);
            }
            Step::ReturnUnused(child) => {
                let now_ns = model.clock(child);
                model.children[child].return_unused(&model.lease, now_ns);
            }
            Step::Forget(child) => {
                let lease = model.lease;
                let now_ns = model.clock(child);
                let share = model.children[child].share(&lease);
                if now_ns >= share.until_ns.saturating_add(CLOCK_SKEW_NS).max(share.needed_until_ns()) {
                    model.children[child].discard_share(&lease);
                }
            }
            Step::Sweep => {
                let now_ns = model.clock(CHILDREN);
                model.parent.sweep_leases(&model.lease, now_ns);
            }
        }
    }
    model
}

fn clocks() -> impl Strategy<Value = Vec<i64>> {
    let most = CLOCK_ERROR_MS_MAX as i64;
    proptest::collection::vec(-most..=most, CHILDREN + 1)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_interval_admits_more_than_the_rate_plus_the_burst(ahead_ms in clocks(), steps in steps()) {
        let model = run(&RATE, &ahead_ms, &steps);
        let burst = burst_of(&model.spent, 5);
        prop_assert!(burst <= 20, "a burst of {burst}: {:?}", model.spent);
    }

    #[test]
    fn no_rolling_window_admits_more_than_the_cap(ahead_ms in clocks(), steps in steps()) {
        let model = run(&ROLLING, &ahead_ms, &steps);
        let most = max_spent_in(&model.spent, 3 * SECOND_NS);
        prop_assert!(most <= 20, "{most} in a window: {:?}", model.spent);
    }
}

#[test]
fn with_equal_clocks_a_rate_admits_its_smaller_burst_and_then_its_rate() {
    let mut model = LeaseModel::new(&RATE, &[0; CHILDREN + 1]);
    assert_eq!(model.meter.cap(), 15, "the burst is reduced by one second's refill");
    let at_once = (0..40).filter(|turn| model.try_to_spend(turn % CHILDREN, 1)).count();
    assert_eq!(at_once, 15);
    let mut later = 0;
    for turn in 0..100 {
        model.now_ns += SECOND_NS / 10;
        let child = turn % CHILDREN;
        // Make the other children report their spending. Until they do, the parent cannot refill
        // those units.
        (0..CHILDREN).filter(|other| *other != child).for_each(|other| model.recall(other));
        later += usize::from(model.try_to_spend(child, 1));
    }
    assert!((45..=50).contains(&later), "{later} of 50");
}

#[test]
fn reported_spending_is_refilled_from_the_time_it_was_spent() {
    let mut model = LeaseModel::new(&RATE, &[0; CHILDREN + 1]);
    assert!(model.try_to_spend(0, 15));
    model.now_ns += 4 * SECOND_NS;
    assert!(!model.try_to_spend(1, 1), "the spending has not been reported yet");
    model.recall(0);
    assert!(model.try_to_spend(1, 15), "four seconds refill fifteen and more");
}

#[test]
fn an_unreachable_child_holds_its_lease_for_only_one_lifetime() {
    let mut model = LeaseModel::new(&ROLLING, &[0; CHILDREN + 1]);
    model.send_request(0, 15, 15);
    model.handle_request(0);
    assert!(!model.try_to_spend(1, 6));
    model.now_ns += crate::quota::refill::LIFETIME_NS + SECOND_NS;
    assert!(!model.try_to_spend(1, 6), "expired units now count as spent");
    model.now_ns += 4 * SECOND_NS;
    assert!(model.try_to_spend(1, 20));
}

#[test]
fn a_settlement_that_exceeds_the_lease_becomes_debt() {
    let mut model = LeaseModel::new(&RATE, &[0; CHILDREN + 1]);
    assert!(model.try_to_spend(0, 2));
    model.children[0].spend(model.lease, 5, START_NS);
    let share = model.children[0].share(&model.lease);
    assert_eq!((share.balance(START_NS), share.debt(START_NS)), (0, 5));
    assert_eq!(CountersV1 { granted: 9, spent: 4, returned: 1, ..CountersV1::default() }.balance(), 4);
}

#[test]
fn an_unreported_lease_counts_as_spent_when_a_sweep_finds_it_expired() {
    for kind in [RATE, ROLLING] {
        let mut model = LeaseModel::new(&kind, &[0; CHILDREN + 1]);
        model.send_request(0, 5, 5);
        model.handle_request(0);
        assert_eq!((model.grants[0].1.granted, model.parent.leases.accounts.len()), (5, 1));
        let first = LeaseKey { window_ns: 0, ..model.lease };
        model.now_ns += LIFETIME_NS;
        model.parent.sweep_leases(&first, model.now_ns);
        assert_eq!(model.parent.leases.accounts.len(), 1, "a child with a slow clock may still spend the lease");
        model.now_ns += CLOCK_SKEW_NS;
        model.parent.sweep_leases(&first, model.now_ns);
        assert_eq!(model.parent.leases.accounts.len(), 0, "{kind:?}");
        let counter = model.parent.buckets.values().next();
        let used = model.meter.used(counter, model.now_ns);
        assert_eq!(used, model.meter.scaled(5), "{kind:?}: all of it may have been spent just now");
    }
}

#[test]
fn a_late_grant_after_a_refusal_does_not_revive_a_discarded_lease() {
    // Regression test for a failure that the property test above found. A duplicated request
    // extended the lifetime of a lease that the child had already discarded. After its next request
    // was refused, the child accepted the stale grant.
    use Step::{AcceptGrant, Forget, HandleRequest, Overdraw, SendRequest, Spend, Wait};
    let begin = [
        SendRequest(1, 1, 0),
        Overdraw(1, 15),
        SendRequest(0, 0, 0),
        HandleRequest(1),
        AcceptGrant(0),
        SendRequest(0, 1, 5),
        Wait(5_000),
        HandleRequest(0),
    ];
    let again = [
        SendRequest(1, 1, 2),
        HandleRequest(0),
        Wait(5_500),
        SendRequest(0, 0, 0),
        HandleRequest(2),
        SendRequest(2, 3, 0),
        AcceptGrant(2),
        HandleRequest(0),
    ];
    let late = [
        SendRequest(0, 0, 0),
        Spend(0, 2),
        HandleRequest(3),
        Forget(1),
        SendRequest(1, 7, 0),
        HandleRequest(0),
        HandleRequest(0),
        AcceptGrant(3),
        AcceptGrant(0),
        AcceptGrant(2),
    ];
    let spend = [Spend(0, 3), Spend(1, 5), Spend(1, 1), Spend(1, 3), Spend(1, 7)];
    let model = run(&ROLLING, &[0; CHILDREN + 1], &[&begin[..], &again, &late, &spend].concat());
    let most = max_spent_in(&model.spent, 3 * SECOND_NS);
    assert!((1..=20).contains(&most), "{most} in a window: {:?}", model.spent);
}

#[test]
fn resetting_the_counters_of_an_expired_lease_also_discards_its_lifetime() {
    // Regression test for a failure that the property test above found. Overdrawing an expired
    // lease reset its totals, but kept the start time that identifies the lease's lifetime. A
    // delayed grant for that lifetime was then accepted, and made units available that had already
    // been spent.
    use Step::{AcceptGrant, HandleRequest, Overdraw, SendRequest, Spend, Wait};
    let begin = [
        SendRequest(0, 1, 3),
        SendRequest(2, 1, 0),
        HandleRequest(1),
        HandleRequest(0),
        SendRequest(0, 0, 0),
        AcceptGrant(0),
        Overdraw(2, 16),
        Wait(5_000),
    ];
    let again = [
        SendRequest(2, 1, 2),
        AcceptGrant(1),
        HandleRequest(2),
        SendRequest(0, 1, 3),
        SendRequest(2, 0, 0),
        HandleRequest(2),
        Wait(5_000),
        SendRequest(0, 0, 0),
    ];
    let late = [
        HandleRequest(3),
        HandleRequest(2),
        HandleRequest(0),
        HandleRequest(1),
        AcceptGrant(1),
        Overdraw(2, 1),
        Spend(0, 3),
        SendRequest(0, 0, 0),
        AcceptGrant(3),
    ];
    let spend = [Spend(0, 2), Spend(2, 7), Spend(2, 6), Spend(2, 3)];
    let model = run(&RATE, &[0; CHILDREN + 1], &[&begin[..], &again, &late, &spend].concat());
    let burst = burst_of(&model.spent, 5);
    assert!((1..=20).contains(&burst), "a burst of {burst}: {:?}", model.spent);
}
