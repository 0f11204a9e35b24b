//! Tests of shared limits in every mode, over a simulated network.
//!
//! Several partitions, the *children*, count against a shared limit. A *parent* partition grants
//! each child a *lease*, a number of units that the child may spend without coordination.
//!
//! Limits in shadow and soft mode report violations but never deny an action. A child may therefore
//! spend more than its lease, and the excess is its *debt*. Such limits must report the same
//! violations as a single exact counter, within the error bound that `quota::overdraft` describes.
//! They also must not affect other limits.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use nethical_ledger::command::{CostV1, CountersV1, HeaderV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::{DecidedV1, LeasePrefetchV1, OutcomeV1, QuotaV1};
use nethical_ledger::quota::lease::slot_of_lease;
use nethical_protocol::control::{ControlUpdate, LimitKind, LimitUpdate, Placement, TenantUpdate};
use nethical_protocol::decision::LimitMode;
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};

use crate::bench::{Bench, SECOND_NS, START_NS, id, limit, request};
use crate::model::{History, check_never_over};

const CHILDREN: usize = 3;
const MS: u64 = 1_000_000;
/// Maximum delay of a message, in milliseconds.
const LATENCY_MS_MAX: u64 = 60;

pub fn ready(group: u32, placement: Placement, limits: &[LimitUpdate]) -> Bench {
    let mut bench = Bench::empty(Ledger::new(group));
    bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), placement)));
    bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
    limits.iter().for_each(|update| drop(bench.apply_update(ControlUpdate::Limit(update.clone()))));
    bench
}

fn in_mode(number: u32, kind: LimitKind, mode: LimitMode) -> LimitUpdate {
    LimitUpdate { mode, ..limit(number, "requests", kind) }
}

/// A message in flight.
#[derive(Clone)]
enum Message {
    Request(usize, LeaseDemandV1),
    Grant(usize, LeaseDemandV1, LeaseGrantV1),
}

/// A parent partition, its children, and the messages between them. The lease protocol mirrors
/// `cluster/src/governance/quota/lease.rs`.
pub struct Cluster {
    parent: Bench,
    pub children: Vec<Bench>,
    way: BTreeMap<(u64, u64), Message>,
    in_transit: BTreeSet<(usize, LeaseKey)>,
    requested: BTreeSet<(usize, LeaseKey)>,
    sent: u64,
    rng: u64,
    is_partitioned: bool,
}

impl Cluster {
    fn new(limits: &[LimitUpdate], seed: u64) -> Self {
        Self::of(CHILDREN, limits, seed)
    }

    pub fn of(children: usize, limits: &[LimitUpdate], seed: u64) -> Self {
        let children = (0..children as u32).map(|at| ready(3 + at, Placement::Spread, limits)).collect();
        Self {
            parent: ready(2, Placement::Spread, limits),
            children,
            way: BTreeMap::new(),
            in_transit: BTreeSet::new(),
            requested: BTreeSet::new(),
            sent: 0,
            rng: seed | 1,
            is_partitioned: false,
        }
    }

    pub fn roll(&mut self, sides: u64) -> u64 {
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        self.rng % sides
    }

    fn apply_update(&mut self, update: &LimitUpdate) {
        let all = self.children.iter_mut().chain([&mut self.parent]);
        all.for_each(|bench| drop(bench.apply_update(ControlUpdate::Limit(update.clone()))));
    }

    fn send(&mut self, message: Message, now_ns: u64) {
        if self.is_partitioned {
            return;
        }
        let at_ns = now_ns + (1 + self.roll(LATENCY_MS_MAX)) * MS;
        self.sent += 1;
        self.way.insert((at_ns, self.sent), message);
    }

    /// Delivers all messages that arrive up to `now_ns`, in order of arrival.
    fn run_to(&mut self, now_ns: u64) {
        while let Some(((at_ns, _), message)) = self.way.first_key_value().map(|(at, what)| (*at, what.clone())) {
            if at_ns > now_ns {
                break;
            }
            self.way.pop_first();
            match message {
                Message::Request(child, lease_request) => {
                    let grant = self.handle_request(child, &lease_request, at_ns);
                    self.send(Message::Grant(child, lease_request, grant), at_ns);
                }
                Message::Grant(child, lease_request, grant) => self.accept_grant(child, &lease_request, grant, at_ns),
            }
        }
    }

    fn prefetch_request(&mut self, child: usize, lease: LeaseKey, now_ns: u64) {
        let lease_request =
            self.children[child].ledger.prefetch_request(&LeasePrefetchV1 { lease, is_critical: false }, now_ns);
        let Some(lease_request) = lease_request.filter(|_| !self.is_partitioned) else { return };
        // Lease requests for an enforced limit are answered immediately, so that the limit's
        // verdicts do not depend on the random delays drawn for other limits.
        if lease_request.waiting_units == 0 {
            let grant = self.handle_request(child, &lease_request, now_ns);
            self.children[child].apply(HeaderV1::AcceptLease(grant));
        } else {
            self.in_transit.insert((child, lease));
            self.send(Message::Request(child, lease_request), now_ns);
        }
    }

    fn accept_grant(&mut self, child: usize, lease_request: &LeaseDemandV1, grant: LeaseGrantV1, now_ns: u64) {
        self.children[child].now_ns = now_ns;
        self.children[child].apply(HeaderV1::AcceptLease(grant));
        let lease = lease_request.lease;
        self.in_transit.remove(&(child, lease));
        let reported = self.children[child].ledger.lease_share(&lease).counters;
        let is_new_life = reported.lifetime_start_ns != lease_request.counters.lifetime_start_ns && reported.debt() > 0;
        if self.requested.remove(&(child, lease)) || is_new_life {
            self.prefetch_request(child, lease, now_ns);
        }
    }

    fn granted(&mut self, lease_request: LeaseDemandV1, now_ns: u64) -> (LeaseGrantV1, Vec<u32>) {
        self.parent.now_ns = now_ns;
        let LeaseDemandV1 {
            lease,
            is_critical,
            pinned_units,
            pinned_ns,
            counters: CountersV1 { spent: reported, .. },
            ..
        } = lease_request;
        match self.parent.apply(HeaderV1::GrantLease(lease_request)).outcome {
            OutcomeV1::LeaseGranted { lifetime_ns, granted, wait_ns, other_children, used, .. } => {
                let is_refused = false;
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
                    ..LeaseGrantV1::default()
                };
                (grant, other_children)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Responds to a lease request as the parent partition's leader does. If the first grant is too
    /// small, it takes back unspent units from the other children and tries again. If that is still
    /// not enough, it refuses the request.
    pub fn handle_request(&mut self, child: usize, lease_request: &LeaseDemandV1, now_ns: u64) -> LeaseGrantV1 {
        let given = |grant: &LeaseGrantV1| {
            grant.granted.saturating_sub(if grant.lifetime_ns.0 == lease_request.counters.lifetime_start_ns {
                lease_request.counters.granted
            } else {
                0
            })
        };
        let (first, others) = self.granted(*lease_request, now_ns);
        if given(&first) >= lease_request.waiting_units {
            return first;
        }
        let has_recalls = !others.is_empty();
        for other in others.into_iter().map(|group| group as usize - 3).filter(|other| *other != child) {
            self.children[other].now_ns = self.children[other].now_ns.max(now_ns);
            self.children[other].apply(HeaderV1::ReturnLease(lease_request.lease));
            let counters = self.children[other].ledger.lease_share(&lease_request.lease).counters;
            let child = other as u32 + 3;
            let noted = LeaseDemandV1 {
                child,
                counters,
                needed_units: 0,
                waiting_units: 0,
                desired_units: 0,
                immediate_units: 0,
                ..*lease_request
            };
            self.granted(noted, now_ns);
        }
        let mut last = first;
        if has_recalls {
            let had = given(&first);
            let known = if first.lifetime_ns.0 == lease_request.counters.lifetime_start_ns {
                lease_request.counters
            } else {
                CountersV1::default()
            };
            let counters = match had {
                0 => lease_request.counters,
                _ => CountersV1 { lifetime_start_ns: first.lifetime_ns.0, granted: first.granted, ..known },
            };
            let waiting_units = lease_request.waiting_units.saturating_sub(had);
            let rest = LeaseDemandV1 {
                counters,
                needed_units: lease_request.needed_units.min(waiting_units),
                waiting_units,
                desired_units: waiting_units,
                ..*lease_request
            };
            last = self.granted(rest, now_ns).0;
        }
        let is_refused = given(&last) < lease_request.waiting_units;
        LeaseGrantV1 { is_refused, ..last }
    }

    /// Decides an action. Missing leases are fetched without any network delay.
    fn decide(&mut self, child: usize, cost: u64, now_ns: u64) -> DecidedV1 {
        self.run_to(now_ns);
        self.children[child].now_ns = now_ns;
        let mut decide = self.children[child].decision("a");
        decide.request = request("", "", now_ns / MS);
        decide.costs = vec![CostV1 { unit: id("requests"), amount: cost, is_reserved: false }];
        for _ in 0..6 {
            match self.children[child].apply(HeaderV1::Decide(decide.clone())).outcome {
                OutcomeV1::LeaseShort(lease_requests) => {
                    for lease_request in lease_requests {
                        let grant = self.handle_request(child, &lease_request, now_ns);
                        self.children[child].apply(HeaderV1::AcceptLease(grant));
                    }
                    decide.has_requested_lease = true;
                }
                OutcomeV1::Decided(decided) => {
                    for ahead in &decided.prefetches {
                        if self.in_transit.contains(&(child, ahead.lease)) {
                            self.requested.insert((child, ahead.lease));
                        } else {
                            self.prefetch_request(child, ahead.lease, now_ns);
                        }
                    }
                    return decided;
                }
                other => panic!("{other:?}"),
            }
        }
        panic!("short again and again");
    }

    /// Restores every ledger from its own snapshot.
    fn restore(&mut self) {
        for bench in self.children.iter_mut().chain([&mut self.parent]) {
            let twin = Ledger::from_bytes(&bench.ledger.to_bytes().expect("small")).expect("our own snapshot");
            assert_eq!(twin.digest(), bench.ledger.digest());
            bench.ledger = twin;
        }
    }
}

/// The time, child partition and cost of each action.
type Demand = Vec<(u64, usize, u64)>;

/// Generates actions, each on a randomly chosen child partition. Each phase is given as (actions
/// per second, duration in seconds).
fn demand(phases: &[(u64, u64)], costs: u64, seed: u64) -> Demand {
    let mut rng = seed | 1;
    let mut now_ns = START_NS + SECOND_NS;
    let mut all = Vec::new();
    for (per_second, seconds) in phases {
        for _ in 0..per_second * seconds {
            rng ^= rng << 13;
            rng ^= rng >> 7;
            rng ^= rng << 17;
            now_ns += rng % (2 * SECOND_NS / per_second);
            all.push((now_ns, (rng >> 40) as usize % CHILDREN, 1 + (rng >> 20) % costs));
        }
        now_ns += if *per_second == 0 { seconds * SECOND_NS } else { 0 };
    }
    all
}

fn report(decided: &DecidedV1, number: u32) -> QuotaV1 {
    *decided.quota.iter().find(|quota| quota.limit == LimitNumber(number)).expect("it matches")
}

/// Creates a ledger with an unshared limit that serves as an exact reference for a shared limit of
/// this kind. A shared limit is slightly stricter than configured to allow for clock skew, so the
/// reference gets the same adjustment.
fn exact(kind: LimitKind, mode: LimitMode) -> Bench {
    let kind = match kind {
        LimitKind::Rate { amount, period_s, burst } => {
            LimitKind::Rate { amount, period_s, burst: burst - amount.div_ceil(period_s) }
        }
        LimitKind::Rolling { cap, window_s } => LimitKind::Rolling { cap, window_s: window_s + 1 },
        non_refilling => non_refilling,
    };
    ready(9, Placement::Single, &[in_mode(1, kind, mode)])
}

/// Returns the total cost of the actions that are reported as violations, first by the child
/// partitions and then by a single exact counter.
fn violated(kind: LimitKind, mode: LimitMode, demand: &Demand, seed: u64) -> (u64, u64) {
    let mut cluster = Cluster::new(&[in_mode(1, kind, mode)], seed);
    let mut one = exact(kind, mode);
    let mut sums = (0, 0);
    for (turn, (now_ns, child, cost)) in demand.iter().enumerate() {
        let decided = cluster.decide(*child, *cost, *now_ns);
        assert!(decided.verdict.is_allowed() && decided.retry_after_ns == 0, "{decided:?}");
        sums.0 += if report(&decided, 1).violated { *cost } else { 0 };
        one.now_ns = *now_ns;
        let mut decide = one.decision("a");
        decide.costs = vec![CostV1 { unit: id("requests"), amount: *cost, is_reserved: false }];
        sums.1 += if report(&one.decide(decide), 1).violated { *cost } else { 0 };
        if turn % 97 == 0 {
            cluster.restore();
        }
    }
    sums
}

/// Returns an upper bound on the cost that can be miscounted while lease requests are in flight. It
/// allows for the actions that arrive during three round trips, plus one action per partition.
fn in_flight(per_second: u64, costs: u64) -> u64 {
    (per_second * 6 * LATENCY_MS_MAX / 1_000 + CHILDREN as u64) * costs
}

const RATE: LimitKind = LimitKind::Rate { amount: 20, period_s: 1, burst: 80 };
const ROLLING: LimitKind = LimitKind::Rolling { cap: 60, window_s: 5 };
const BUDGET: LimitKind = LimitKind::Budget { cap: 300, window_s: 30 };

fn modes() -> impl Strategy<Value = LimitMode> {
    prop_oneof![Just(LimitMode::Shadow), Just(LimitMode::Soft)]
}

/// Generates phases whose load is either well above or well below the limits.
fn phases() -> impl Strategy<Value = Vec<(u64, u64)>> {
    let high = (60..250u64, 5..40u64);
    let low = (1..5u64, 10..60u64);
    proptest::collection::vec(prop_oneof![high, low], 1..4)
}

#[test]
fn a_soft_rate_limit_misses_violations_only_at_the_start_of_an_overload() {
    let seed = 7_317_502_733_952_037_038;
    let missed = |seconds| {
        let (shared, exact) = violated(RATE, LimitMode::Soft, &demand(&[(60, seconds)], 1, seed), seed);
        exact - shared
    };

    assert_eq!(missed(60), missed(5));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

    /// A shared limit can miscount by up to `bound` each time it fills up. The test allows for a
    /// rate limit to fill up once per load phase. A budget or rolling window can also fill up again
    /// in each window. The first refusals of a soft rate limit end too early, which counts as a
    /// second time.
    #[test]
    fn violations_are_counted_like_a_single_exact_counter(
        (mode, phases, costs, seed) in (modes(), phases(), 1..4u64, any::<u64>())
    ) {
        let demand = demand(&phases, costs, seed);
        let most = phases.iter().map(|(per_second, _)| *per_second).max().expect("a phase");
        let bound = in_flight(most, costs);
        let times = phases.len() as u64;
        let lasts_s = (demand.last().expect("an action").0 - START_NS) / SECOND_NS;
        let rate_fills = if mode == LimitMode::Soft { 2 * times } else { times };
        for (kind, fills) in [(RATE, rate_fills), (ROLLING, times + lasts_s / 6), (BUDGET, times + lasts_s / 30)] {
            let (shared, exact) = violated(kind, mode, &demand, seed);
            prop_assert!(shared.abs_diff(exact) <= bound * fills, "{kind:?}: {shared}, exactly {exact}; {bound} * {fills}");
        }
    }

    /// The load is continuous, because leases would expire during an idle phase. The results would
    /// then depend on which lease request arrives first afterwards.
    #[test]
    fn shadow_and_soft_limits_do_not_affect_an_enforced_limit(
        (is_non_refilling, pace, costs, seed) in (any::<bool>(), (60..250u64, 5..40u64), 1..4u64, any::<u64>())
    ) {
        let enforced = in_mode(1, if is_non_refilling { BUDGET } else { RATE }, LimitMode::Enforce);
        let beside = [
            enforced.clone(),
            in_mode(2, RATE, LimitMode::Soft),
            in_mode(3, ROLLING, LimitMode::Shadow),
            in_mode(4, LimitKind::Lifetime { cap: 50 }, LimitMode::Soft),
            in_mode(5, BUDGET, LimitMode::Shadow),
        ];
        let mut alone = Cluster::new(&[enforced], seed);
        let mut among = Cluster::new(&beside, seed);
        for (now_ns, child, cost) in demand(&[pace], costs, seed) {
            let one = alone.decide(child, cost, now_ns);
            let other = among.decide(child, cost, now_ns);
            prop_assert_eq!(one.verdict, other.verdict);
            prop_assert_eq!((&one.reasons, one.retry_after_ns), (&other.reasons, other.retry_after_ns));
            prop_assert_eq!(report(&other, 1), one.quota[0]);
        }
    }

    /// The limit alternates between enforce mode and shadow or soft mode. While it is enforced, it
    /// admits no more than its configured amount, regardless of the usage counted in the other
    /// mode. It also never stays exhausted permanently.
    #[test]
    fn a_limit_that_switches_modes_is_never_exceeded_while_enforced(
        (mode, kind, phases, seed) in (modes(), prop_oneof![Just(RATE), Just(ROLLING), Just(BUDGET)], phases(), any::<u64>())
    ) {
        let mut cluster = Cluster::new(&[in_mode(1, kind, LimitMode::Enforce)], seed);
        let mut admitted: History = History::new();
        let mut total: u64 = 0;
        for (turn, (now_ns, child, cost)) in demand(&phases, 3, seed).into_iter().enumerate() {
            let now = if turn % 150 < 75 { LimitMode::Enforce } else { mode };
            if turn % 75 == 0 {
                cluster.run_to(now_ns);
                cluster.apply_update(&in_mode(1, kind, now));
            }
            let decided = cluster.decide(child, cost, now_ns);
            if now.is_enforce() && decided.verdict.is_allowed() {
                admitted.push((now_ns, cost));
            }
            total = now_ns;
        }
        check_never_over(&kind, &admitted);
        // Wait until the limit's last time windows have ended, and any overspent units have drained
        // or expired.
        cluster.apply_update(&in_mode(1, kind, LimitMode::Enforce));
        // The parent partition notices expired leases only when it receives these lease requests.
        // At that time, it counts the units of the expired leases as spent.
        let later_ns = total + 3_600 * SECOND_NS;
        (0..CHILDREN).for_each(|child| drop(cluster.decide(child, 1, later_ns + child as u64)));
        let later_ns = later_ns + 40 * SECOND_NS;
        prop_assert!((0..CHILDREN).all(|child| cluster.decide(child, 3, later_ns + child as u64).verdict.is_allowed()));
    }
}

/// Runs `times` actions on the first child partition, each with a cost of one unit. Returns how
/// many were reported as within the limit, and each child's debt (the units that it spent beyond
/// its lease).
fn counted(cluster: &mut Cluster, times: u64, now_ns: u64) -> (u64, Vec<u64>) {
    let had_capacity = (0..times).filter(|turn| !report(&cluster.decide(0, 1, now_ns + turn * MS), 1).violated).count();
    let lease = LeaseKey {
        slot: slot_of_lease(LimitNumber(1), KeyedId::NONE),
        limit: LimitNumber(1),
        created_rev: ControlRevision(3),
        key: KeyedId::NONE,
        tenant: id("t"),
        window_ns: 0,
    };
    let owed = cluster.children.iter().map(|child| child.ledger.lease_share(&lease).debt(child.now_ns)).collect();
    (had_capacity as u64, owed)
}

#[test]
fn an_isolated_partition_owes_at_most_one_cap_and_the_debt_expires() {
    for mode in [LimitMode::Shadow, LimitMode::Soft] {
        let mut cluster = Cluster::new(&[in_mode(1, RATE, mode)], 7);
        cluster.is_partitioned = true;
        assert_eq!(counted(&mut cluster, 500, START_NS + SECOND_NS), (60, vec![60, 0, 0]));
        cluster.is_partitioned = false;
        // The child discards its debt (the units that it spent without a lease) after ten seconds,
        // without ever reporting it to the parent partition.
        let (had_capacity, owed) = counted(&mut cluster, 1, START_NS + 3_600 * SECOND_NS);
        assert_eq!((had_capacity, &owed[1..]), (1, &[0, 0][..]));
        cluster.run_to(START_NS + 3_601 * SECOND_NS);
        let (had_capacity, owed) = counted(&mut cluster, 10, START_NS + 3_602 * SECOND_NS);
        assert_eq!((had_capacity, owed[0]), (10, 9), "one was granted beyond the one that was owed");
    }
}

#[test]
fn debt_on_a_non_refilling_limit_is_repaid_before_more_is_admitted() {
    let lifetime = |mode| in_mode(1, LimitKind::Lifetime { cap: 50 }, mode);
    let mut cluster = Cluster::new(&[lifetime(LimitMode::Soft)], 7);
    cluster.is_partitioned = true;
    assert_eq!(counted(&mut cluster, 30, START_NS + SECOND_NS), (30, vec![30, 0, 0]));
    cluster.is_partitioned = false;
    cluster.apply_update(&lifetime(LimitMode::Enforce));
    // The first child partition has used 30 of the 50 units without a lease. Its first lease must
    // cover those 30 units, which leaves 20 units for all children together.
    let at = |turn: u64| START_NS + (5 + 2 * turn) * SECOND_NS;
    assert!(cluster.decide(0, 15, at(0)).verdict.is_allowed());
    assert!(!cluster.decide(1, 6, at(1)).verdict.is_allowed());
    assert!(cluster.decide(1, 5, at(2)).verdict.is_allowed());
    assert!((0..CHILDREN).all(|child| !cluster.decide(child, 1, at(3 + child as u64)).verdict.is_allowed()));
}

#[test]
fn extreme_costs_do_not_overflow() {
    for mode in [LimitMode::Shadow, LimitMode::Soft] {
        for kind in [RATE, ROLLING, BUDGET, LimitKind::Lifetime { cap: 1 << 48 }] {
            let mut cluster = Cluster::new(&[in_mode(1, kind, mode)], 7);
            for turn in 0..40 {
                let decided = cluster.decide(turn as usize % CHILDREN, u64::MAX, START_NS + turn * SECOND_NS);
                assert!(decided.verdict.is_allowed() && report(&decided, 1).violated);
            }
            cluster.restore();
        }
    }
}

/// Prints the measurements that are quoted in docs/concepts/shared-limits.md.
#[test]
fn figures() {
    for mode in [LimitMode::Shadow, LimitMode::Soft] {
        for kind in [RATE, ROLLING, BUDGET] {
            for per_second in [10, 50, 200] {
                let (shared, exact) = violated(kind, mode, &demand(&[(per_second, 120)], 3, 77), 5);
                eprintln!("{} {kind:?} at {per_second}/s: {shared}, exactly {exact}", mode.as_str());
                assert!(shared.abs_diff(exact) * 50 <= exact + 4_000);
            }
        }
    }
}
