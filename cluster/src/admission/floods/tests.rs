//! Tests flood detection round by round, with a heavy tenant on one node and a neighbour on
//! another.

use super::*;

struct Fixture {
    floods: Floods,
    now: Duration,
    other: LoadReportV1,
}

/// The load that the tenant `bulk` puts on the node.
#[derive(Clone, Copy)]
struct Traffic {
    /// Number of actions in flight.
    open: u64,
    /// Responses per second.
    rate: u64,
}

impl Fixture {
    fn beside(modest: &[&str]) -> Self {
        let other =
            LoadReportV1 { modest: modest.iter().map(|name| (*name).to_owned()).collect(), ..LoadReportV1::default() };
        Self { floods: Floods::default(), now: Duration::ZERO, other }
    }

    /// Runs `rounds` rounds in which the tenant `bulk` keeps `open` actions in flight and receives
    /// `rate` responses per second. Returns the rate to which it is then throttled, if any.
    fn run(&mut self, rounds: u32, Traffic { open, rate }: Traffic, is_saturated: bool) -> Option<u64> {
        let tenant = "bulk".into();
        for _ in 0..rounds {
            let since = self.now;
            let calls = (rate / 8 / open).max(1) as u32;
            for _ in 0..calls {
                self.floods.open(&tenant, open, self.now);
                self.floods.stay(&tenant, self.now);
                self.now += ROUND / calls;
                self.floods.close(&tenant, open, open, self.now);
            }
            self.floods.measure(since, self.now, is_saturated);
            self.floods.judge(&[self.floods.load_report(self.now), self.other.clone()], 10, self.now);
        }
        self.floods.rate(&tenant)
    }
}

const FULL: Traffic = Traffic { open: 50, rate: 4_000 };
const SLOWED: Traffic = Traffic { open: 50, rate: 400 };

#[test]
fn a_flood_is_throttled_while_it_lasts_and_has_a_neighbour() {
    let mut server = Fixture::beside(&["shop"]);
    assert_eq!(server.run(3, FULL, true), None, "a burst passes");
    assert_eq!(server.run(1, FULL, true), Some(400));
    assert_eq!(server.run(400, SLOWED, false), Some(400), "the load is still heavy");
    assert_eq!(server.run(5, Traffic { open: 1, rate: 40 }, false), None);
    assert_eq!(server.run(4, FULL, true), Some(400));
    server.other.modest.clear();
    assert_eq!(server.run(1, SLOWED, false), None);
}

#[test]
fn a_tenant_is_not_throttled_without_neighbours_or_while_the_cluster_has_capacity() {
    assert_eq!(Fixture::beside(&[]).run(40, FULL, true), None);
    assert_eq!(Fixture::beside(&["bulk"]).run(40, FULL, true), None);
    assert_eq!(Fixture::beside(&["shop"]).run(40, FULL, false), None, "far regions keep many actions open");
}

#[test]
fn a_tenant_queued_behind_a_larger_flood_is_not_throttled() {
    let mut server = Fixture::beside(&["shop"]);
    server.other.heaviest = 1_000;
    assert_eq!(server.run(40, FULL, true), None);
    assert_eq!(server.floods.load_report(server.now).modest, ["bulk"]);
}

#[test]
fn a_tenant_throttled_after_a_stall_keeps_more_than_its_baseline_rate() {
    let mut server = Fixture::beside(&["shop"]);
    server.run(400, Traffic { open: 1, rate: 1_000 }, false);
    assert!(server.run(4, Traffic { open: 125, rate: 1_000 }, true).is_some_and(|rate| rate > 1_400));
}

#[test]
fn an_open_loop_client_is_exempted_from_throttling() {
    let mut server = Fixture::beside(&["shop"]);
    assert_eq!(server.run(4, FULL, true), Some(400));
    assert_eq!(server.run(1, Traffic { open: 500, rate: 400 }, false), None);
    assert_eq!(server.run(70, FULL, true), None);
}

#[test]
fn a_tenant_that_floods_another_node_is_throttled_locally_too() {
    let mut server = Fixture::beside(&["shop"]);
    server.other.floods = vec![FloodV1 { tenant: "bulk".to_owned(), rate: 3_000, slowed_ms: 0 }];
    assert_eq!(server.run(40, Traffic { open: 1, rate: 40 }, false), Some(300));
    assert_eq!(server.floods.load_report(server.now).floods, [], "two nodes could keep a tenant throttled forever");
    server.other.floods.clear();
    assert_eq!(server.run(1, Traffic { open: 1, rate: 40 }, false), None);
}

#[test]
fn short_pauses_do_not_hide_a_flood() {
    let mut server = Fixture::beside(&["shop"]);
    server.run(2, FULL, true);
    server.run(3, Traffic { open: 1, rate: 8 }, false);
    assert_eq!(server.run(2, FULL, true), Some(400));
}

#[test]
fn throttling_expires_after_two_minutes() {
    let mut server = Fixture::beside(&["shop"]);
    server.run(4, FULL, true);
    assert_eq!(server.run(970, SLOWED, false), None);
}
