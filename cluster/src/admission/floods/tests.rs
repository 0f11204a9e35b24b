//! Tests flood detection and throttling against a model of one node, with a neighbour on another.

use super::*;

/// The actions per second that the node can decide.
const CAPACITY: u64 = 8_000;
const ROUNDS_PER_SECOND: u64 = 8;
const NEAR: Duration = Duration::from_millis(2);
const FAR: Duration = Duration::from_millis(80);

/// The load of the tenant `bulk`.
#[derive(Clone, Copy)]
enum Traffic {
    /// A closed loop that keeps [`CONNECTIONS`] actions in flight.
    Flood,
    /// This many new actions per second, over a pool of [`CONNECTIONS`] connections.
    Steady(u64),
}
use Traffic::{Flood, Steady};

const CONNECTIONS: u64 = 1_024;

struct Fixture {
    floods: Floods,
    now: Duration,
    other: LoadReportV1,
    /// The latency of an action on an idle node.
    latency: Duration,
    capacity: u64,
    /// The actions that the tenant wants to send and that have not been decided.
    backlog: u64,
}

impl Fixture {
    fn beside(modest: &[&str]) -> Self {
        let modest = modest.iter().map(|name| (*name).to_owned()).collect();
        let other = LoadReportV1 { modest, ..LoadReportV1::default() };
        Self { floods: Floods::default(), now: Duration::ZERO, other, latency: NEAR, capacity: CAPACITY, backlog: 0 }
    }

    /// Runs one round, and returns the throughput per second.
    fn round(&mut self, traffic: Traffic) -> u64 {
        let tenant = Arc::from("bulk");
        self.backlog = match traffic {
            Flood => CAPACITY,
            Steady(rate) => self.backlog + rate / ROUNDS_PER_SECOND,
        };
        let limit = self.floods.rate(&tenant).unwrap_or(u64::MAX).min(self.capacity);
        let decided = self.backlog.min(limit / ROUNDS_PER_SECOND);
        self.backlog -= decided;

        // The queueing delay grows with the utilisation as in an M/M/1 queue, until the node is full.
        let rate = decided * ROUNDS_PER_SECOND;
        let percent = (100 * rate / CAPACITY) as u32;
        let queueing_delay = NEAR * percent / (101 - percent);
        let latency = self.latency + queueing_delay;
        let in_flight = (self.backlog + rate * latency.as_micros() as u64 / 1_000_000).min(CONNECTIONS);

        let since = self.now;
        self.now += ROUND;
        self.floods.open(&tenant, in_flight, since);
        self.floods.stay(&tenant, since);
        self.floods.record_decided(&tenant, decided, latency);
        self.floods.close(&tenant, in_flight, self.now);
        self.floods.measure(since, self.now, percent >= 40, queueing_delay / 4);
        self.floods.judge(&[self.floods.load_report(self.now), self.other.clone()], 10);
        if matches!(traffic, Flood) {
            self.backlog = 0;
        }
        rate
    }

    /// Runs `rounds` rounds, and returns the rate to which the tenant is then throttled, if any.
    fn run(&mut self, rounds: u64, traffic: Traffic) -> Option<u64> {
        (0..rounds).for_each(|_| _ = self.round(traffic));
        self.floods.rate("bulk")
    }

    /// Runs the traffic for ten seconds, and returns the throughput of each round.
    fn rates(&mut self, traffic: Traffic) -> Vec<u64> {
        (0..10 * ROUNDS_PER_SECOND).map(|_| self.round(traffic)).collect()
    }
}

#[test]
fn a_flood_is_throttled_while_it_lasts_and_has_a_neighbour() {
    let mut node = Fixture::beside(&["shop"]);
    assert_eq!(node.run(3, Flood), None, "a burst passes");
    assert_eq!(node.run(1, Flood), Some(CAPACITY / 10));
    assert_eq!(node.run(5, Steady(40)), None);
    assert!(node.run(4, Flood).is_some());
    node.other.modest.clear();
    assert_eq!(node.run(1, Flood), None);
}

#[test]
fn a_flood_gets_a_share_of_the_capacity_but_never_fills_the_node() {
    let mut node = Fixture::beside(&["shop"]);
    node.run(5_000, Flood);
    let rates = node.rates(Flood);
    let mean = rates.iter().sum::<u64>() / rates.len() as u64;
    assert!(mean > CAPACITY / 4 && rates.iter().all(|rate| *rate < CAPACITY * 3 / 4), "{rates:?}");
}

#[test]
fn a_tenant_is_not_throttled_without_neighbours_or_while_the_cluster_has_capacity() {
    assert_eq!(Fixture::beside(&[]).run(40, Flood), None);
    assert_eq!(Fixture::beside(&["bulk"]).run(40, Flood), None);

    let mut far = Fixture { latency: FAR, ..Fixture::beside(&["shop"]) };
    assert_eq!(far.run(40, Steady(2_000)), None, "far regions keep many actions in flight");
}

#[test]
fn a_tenant_queued_behind_a_larger_flood_is_not_throttled() {
    let mut node = Fixture::beside(&["shop"]);
    node.other.heaviest = 10 * CONNECTIONS;
    assert_eq!(node.run(40, Flood), None);
    assert_eq!(node.floods.load_report(node.now).modest, ["bulk"]);
}

#[test]
fn a_tenant_queued_behind_a_throttled_flood_does_not_become_a_flood() {
    let mut flooded = Fixture { latency: FAR, ..Fixture::beside(&["shop"]) };
    assert!(flooded.run(40, Flood).is_some());

    // The small tenant uses another node, and the cluster is still saturated.
    let mut quiet = Fixture { latency: FAR, ..Fixture::beside(&[]) };
    quiet.other = LoadReportV1 { is_saturated: true, floods: Vec::new(), ..flooded.floods.load_report(flooded.now) };
    quiet.run(40, Steady(64));
    assert_eq!(quiet.floods.load_report(quiet.now).modest, ["bulk"], "without a neighbour, the flood is released");
}

#[test]
fn a_steady_tenant_catches_up_after_a_failover() {
    for latency in [NEAR, FAR] {
        let mut node = Fixture { latency, ..Fixture::beside(&["shop"]) };
        node.run(400, Steady(1_200));
        node.capacity = 0;
        node.run(24, Steady(1_200));
        node.capacity = CAPACITY;

        // The clients of the failed node now use this one too.
        assert!(node.run(4, Steady(2_400)).is_some(), "the backlog resembles a flood");
        assert_eq!(node.run(20 * ROUNDS_PER_SECOND, Steady(2_400)), None, "{latency:?}");
        assert_eq!(node.backlog, 0, "{latency:?}");
    }
}

#[test]
fn a_busy_tenant_is_released_if_its_latency_is_due_to_distance() {
    let mut node = Fixture { latency: FAR, ..Fixture::beside(&["shop"]) };
    assert!(node.run(4, Steady(4_800)).is_some(), "the base latency is not known yet");
    assert_eq!(node.run(10 * ROUNDS_PER_SECOND, Steady(4_800)), None);
    assert!(node.rates(Steady(4_800)).iter().all(|rate| *rate == 4_800));

    // The leader moves to a more distant region.
    node.latency = 3 * FAR;
    assert_eq!(node.run(30 * ROUNDS_PER_SECOND, Steady(4_000)), None);
    assert_eq!(node.backlog, 0);
}

#[test]
fn actions_that_are_forwarded_to_another_region_are_not_mistaken_for_congestion() {
    let mut node = Fixture { latency: FAR, ..Fixture::beside(&["shop"]) };
    node.run(20 * ROUNDS_PER_SECOND, Steady(4_800));
    for round in 0..20 * ROUNDS_PER_SECOND {
        node.latency = if round % 8 == 0 { FAR } else { 2 * FAR };
        assert_eq!(node.round(Steady(4_800)), 4_800, "round {round}");
    }
}

#[test]
fn a_delay_that_forwarding_cannot_explain_is_congestion_even_if_threads_are_available() {
    let mut node = Fixture { latency: FAR, ..Fixture::beside(&["shop"]) };
    assert_eq!(node.run(20 * ROUNDS_PER_SECOND, Steady(4_800)), None);
    node.latency = 10 * FAR;
    assert!(node.run(4, Steady(4_800)).is_some());
}

#[test]
fn a_flood_from_another_region_is_throttled() {
    let mut node = Fixture { latency: FAR, ..Fixture::beside(&["shop"]) };
    node.run(400, Flood);
    let rates = node.rates(Flood);
    assert!(rates.iter().filter(|rate| **rate == CAPACITY).count() < rates.len() / 2, "{rates:?}");
}

#[test]
fn a_tenant_that_floods_another_node_is_throttled_locally_too() {
    let mut node = Fixture::beside(&["shop"]);
    node.other.floods = vec![FloodV1 { tenant: "bulk".to_owned(), rate: 3_000 }];
    assert_eq!(node.run(40, Steady(40)), Some(300));
    assert_eq!(node.floods.load_report(node.now).floods, [], "two nodes could keep a tenant throttled forever");
    node.other.floods.clear();
    assert_eq!(node.run(1, Steady(40)), None);
}

#[test]
fn a_report_from_another_node_does_not_keep_cutting_the_rate_on_an_idle_one() {
    let mut node = Fixture::beside(&["shop"]);
    node.other.floods = vec![FloodV1 { tenant: "bulk".to_owned(), rate: 3_000 }];
    node.run(8 * ROUNDS_PER_SECOND, Steady(1_000));
    assert!(node.rates(Steady(1_000)).iter().all(|rate| *rate == 1_000));
}

#[test]
fn a_millisecond_of_queueing_is_not_congestion() {
    let mut node = Fixture::beside(&["shop"]);
    assert!(node.run(4, Steady(3_400)).is_some());
    assert_eq!(node.run(60 * ROUNDS_PER_SECOND, Steady(3_400)), None);
    assert_eq!(node.backlog, 0);
}

#[test]
fn the_tail_of_a_burst_is_not_remembered_as_the_base_latency() {
    let mut node = Fixture::beside(&["shop"]);
    node.run(4, Flood);
    node.latency = Duration::from_millis(200);
    node.run(1, Flood);
    node.latency = NEAR;
    assert_eq!(node.run(8, Steady(0)), None);
    assert!(node.run(4, Flood).is_some());
}

#[test]
fn a_tenant_with_a_backlog_stays_throttled_even_if_few_of_its_actions_are_decided() {
    let mut node = Fixture::beside(&["shop"]);
    node.run(4, Flood);
    node.capacity = 80;
    assert!(node.run(40, Flood).is_some());
}

#[test]
fn short_pauses_do_not_hide_a_flood() {
    let mut node = Fixture::beside(&["shop"]);
    node.run(2, Flood);
    node.run(3, Steady(8));
    assert_eq!(node.run(2, Flood), Some(CAPACITY / 10));
}
