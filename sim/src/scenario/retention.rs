//! Scenarios that test retention periods and legal holds while leaders crash and clocks jump.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, stop};
use super::tier::PLACES;
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const EXPIRED: &str = "a body had expired";
const HOUR_MS: i64 = 3_600_000;

/// The retention scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "expiry-under-jumping-clocks",
        what: "Record bodies are retained for four seconds while clocks jump an hour ahead and back, and the retention \
               is extended later.",
        expected: Expected::Good,
        seen: &[EXPIRED],
        bounds: LONG,
        build: |seed| {
            let jump =
                |turn: u64| Fault::ClockJump { node: turn % 3 + 1, by_ms: [HOUR_MS, -HOUR_MS][turn as usize % 2] };
            expiring(seed).each(4, 8_500, 4_000, 3_000, jump).done()
        },
    },
    Scenario {
        name: "expiry-during-leader-crashes",
        what: "Record bodies expire while nodes are killed in turn, and one node loses power just as it becomes a \
               leader.",
        expected: Expected::Good,
        seen: &[EXPIRED],
        bounds: LONG,
        build: |seed| {
            expiring(seed)
                .each(4, 8_500, 4_000, 1_500, |turn| Fault::Kill { node: turn % 3 + 1 })
                .at(13_000, 8_000, stop(2, "lead.begin", 1, 900))
                .done()
        },
    },
    Scenario {
        name: "expiry-in-idle-partitions",
        what: "The workload ends between two scans for expired bodies, and the idle partitions must still remove those \
               bodies from their warm segments.",
        expected: Expected::Good,
        seen: &[EXPIRED, "a deleted body was removed from its segment"],
        bounds: LONG,
        build: |seed| {
            // The scans are due at 20 s and 40 s of log time.
            PlanBuilder::three(seed)
                .seconds(30)
                .work(|work| {
                    work.pause_ms = (10, 60);
                    work.pace = (12, 24);
                })
                .knob("retention.age-s-min", 1)
                .knob("retention.grace-s", 2)
                .knob("retention.look-s", 20)
                .knob("warm.after-ms", 1_500)
                .knob("warm.every-ms", 400)
                .order(7_000, AdminOpKind::Keep { routine_s: 10, notable_s: 10 })
                .done()
        },
    },
    Scenario {
        name: "legal-hold-prevents-expiry",
        what: "Legal holds are set before, while and after other record bodies expire, and the erasure of an agent \
               under a legal hold must be refused.",
        expected: Expected::Good,
        seen: &[EXPIRED, "a legal hold prevented an erasure"],
        bounds: LONG,
        build: |seed| {
            let hold = |agent, for_ms| AdminOpKind::LegalHold { agent, for_ms };
            expiring(seed)
                .order(7_500, hold(0, 60_000))
                .order(9_000, hold(1, 9_000))
                .order(12_500, AdminOpKind::Erase { agent: 0 })
                .order(15_000, hold(1, 60_000))
                .order(20_000, AdminOpKind::Erase { agent: 2 })
                .each(3, 10_000, 5_000, 1_500, |turn| Fault::Kill { node: turn % 3 + 1 })
                .done()
        },
    },
    Scenario {
        name: "legal-hold-is-retried",
        what: "A request for a legal hold is retried after another legal hold was set, and must return the id of its \
               own hold.",
        expected: Expected::Good,
        seen: &["a legal hold prevented an erasure"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::five(seed).seconds(36);
            let control_leader = draft.placed(GroupId::CONTROL)[0];
            let replicas = draft.placed(GroupId(GroupId::FIRST_PARTITION));
            // Both requests are retried for as long as one partition has no quorum.
            let killed = replicas.into_iter().filter(|node| *node != control_leader).take(2);
            killed
                .fold(draft, |draft, node| draft.at(8_000, 9_000, Fault::Kill { node }))
                .order(9_000, AdminOpKind::LegalHold { agent: 0, for_ms: 3_000 })
                .order(10_500, AdminOpKind::LegalHold { agent: 1, for_ms: 14_000 })
                .order(28_000, AdminOpKind::Erase { agent: 0 })
                .order(28_000, AdminOpKind::Erase { agent: 1 })
                .done()
        },
    },
    Scenario {
        name: "expired-bodies-are-removed",
        what: "Expired bodies are removed from warm segments while machines lose power, and bodies under a legal hold \
               must remain.",
        expected: Expected::Good,
        seen: &[EXPIRED, "a deleted body was removed from its segment"],
        bounds: LONG,
        build: |seed| {
            let draft = expiring(seed).seconds(40).order(7_500, AdminOpKind::LegalHold { agent: 1, for_ms: 60_000 });
            let draft = draft.knob("warm.after-ms", 1_500).knob("warm.every-ms", 400).knob("retention.look-s", 1);
            let places = (1..=3).flat_map(|node| PLACES.map(|place| (node, place)));
            let stops = places.enumerate().map(|(turn, (node, place))| (turn as u64, stop(node, place, 1, 900)));
            stops.fold(draft, |draft, (turn, stop)| draft.at(10_000 + turn * 720, 10_000, stop)).done()
        },
    },
];

/// Starts a plan in which the audit record bodies of routine actions expire after four seconds. In
/// the second half of the run, the retention period becomes much longer.
fn expiring(seed: u64) -> PlanBuilder {
    let keep = |routine_s, notable_s| AdminOpKind::Keep { routine_s, notable_s };
    PlanBuilder::three(seed)
        .knob("retention.age-s-min", 1)
        .knob("retention.grace-s", 2)
        .order(7_000, keep(4, 6))
        .order(19_000, keep(1_000, 2_000))
}
