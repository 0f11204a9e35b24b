//! Tests judgements of floods, round by round, at one listener and with a neighbour at another one.

use super::*;

struct Fixture {
    floods: Floods,
    now: Duration,
    other: LoadReportV1,
}

impl Fixture {
    fn beside(modest: &[&str]) -> Self {
        let other =
            LoadReportV1 { modest: modest.iter().map(|name| (*name).to_owned()).collect(), ..LoadReportV1::default() };
        Self { floods: Floods::default(), now: Duration::ZERO, other }
    }

    /// Lets `bulk` keep `open` actions open and get `rate` answers a second. Returns its bound.
    fn run(&mut self, rounds: u32, (open, rate): (u64, u64), is_saturated: bool) -> Option<u64> {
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

const FULL: (u64, u64) = (50, 4_000);
const SLOWED: (u64, u64) = (50, 400);

#[test]
fn a_flood_is_slowed_while_it_lasts_and_has_a_neighbour() {
    let mut server = Fixture::beside(&["shop"]);
    assert_eq!(server.run(3, FULL, true), None, "a burst passes");
    assert_eq!(server.run(1, FULL, true), Some(400));
    assert_eq!(server.run(400, SLOWED, false), Some(400), "it still presses");
    assert_eq!(server.run(5, (1, 40), false), None);
    assert_eq!(server.run(4, FULL, true), Some(400));
    server.other.modest.clear();
    assert_eq!(server.run(1, SLOWED, false), None);
}

#[test]
fn a_tenant_is_not_slowed_for_itself_nor_while_the_cluster_has_capacity() {
    assert_eq!(Fixture::beside(&[]).run(40, FULL, true), None);
    assert_eq!(Fixture::beside(&["bulk"]).run(40, FULL, true), None);
    assert_eq!(Fixture::beside(&["shop"]).run(40, FULL, false), None, "far regions keep many actions open");
}

#[test]
fn a_tenant_behind_a_greater_flood_stays_a_neighbour() {
    let mut server = Fixture::beside(&["shop"]);
    server.other.heaviest = 1_000;
    assert_eq!(server.run(40, FULL, true), None);
    assert_eq!(server.floods.load_report(server.now).modest, ["bulk"]);
}

#[test]
fn a_stall_leaves_a_tenant_more_than_its_usual_rate() {
    let mut server = Fixture::beside(&["shop"]);
    server.run(400, (1, 1_000), false);
    assert!(server.run(4, (125, 1_000), true).is_some_and(|rate| rate > 1_400));
}

#[test]
fn a_sender_with_its_own_pace_is_let_go() {
    let mut server = Fixture::beside(&["shop"]);
    assert_eq!(server.run(4, FULL, true), Some(400));
    assert_eq!(server.run(1, (500, 400), false), None);
    assert_eq!(server.run(70, FULL, true), None);
}

#[test]
fn a_flood_at_another_listener_is_slowed_here_too() {
    let mut server = Fixture::beside(&["shop"]);
    server.other.floods = vec![FloodV1 { tenant: "bulk".to_owned(), rate: 3_000, slowed_ms: 0 }];
    assert_eq!(server.run(40, (1, 40), false), Some(300));
    assert_eq!(server.floods.load_report(server.now).floods, [], "two nodes would keep each other's judgement alive");
    server.other.floods.clear();
    assert_eq!(server.run(1, (1, 40), false), None);
}

#[test]
fn short_pauses_do_not_hide_a_flood() {
    let mut server = Fixture::beside(&["shop"]);
    server.run(2, FULL, true);
    server.run(3, (1, 8), false);
    assert_eq!(server.run(2, FULL, true), Some(400));
}

#[test]
fn a_judgement_lapses() {
    let mut server = Fixture::beside(&["shop"]);
    server.run(4, FULL, true);
    assert_eq!(server.run(970, SLOWED, false), None);
}
