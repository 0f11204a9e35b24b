//! Fills every declared table, and checks that it behaves as its declaration states.

use std::fmt;
use std::rc::Rc;

use nethical_ledger::command::{DecideV1, HeaderV1, HoldCommandV1, LeaseGrantV1, TaintUpdateV1, VerdictOrAllow};
use nethical_ledger::delivery::{NoticeKind, NoticeV1};
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::{OutcomeV1, ReasonV1};
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Placement, TenantUpdate};
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::LimitNumber;
use nethical_protocol::probe::{self, FaultAction, Probes};
use nethical_protocol::settings::quarantine::HoldEffect;
use nethical_protocol::tables::{Table, TableUsage, WhenFull};

use crate::bench::{Bench, SECOND_NS, change_targets, id, limit, request, targets};

/// Probes that only reduce the capacities of tables.
struct Capacities(Vec<(Table, usize)>);

impl Probes for Capacities {
    fn knob(&self, name: &'static str, default: u64) -> u64 {
        let reduced = self.0.iter().find(|(table, _)| table.knob() == name);
        reduced.map_or(default, |(_, capacity)| *capacity as u64)
    }

    fn violated(&self, name: &'static str, detail: fmt::Arguments<'_>) {
        panic!("{name}: {detail}");
    }

    fn planted(&self, _: &'static str) -> bool {
        false
    }

    fn buggify(&self, _: &'static str) -> bool {
        false
    }

    fn sometimes(&self, _: &'static str) {}

    fn observe(&self, _: &'static str, _: &[u64]) {}

    fn point(&self, _: &'static str) -> FaultAction {
        FaultAction::Continue
    }
}

/// Sets the capacities of tables for the rest of the current test.
pub fn set_capacities(capacities: &[(Table, usize)]) {
    probe::install(Some(Rc::new(Capacities(capacities.to_vec()))));
}

/// Returns a ledger whose tenant has the limit that `table` needs in order to grow.
fn ledger_for(table: Table) -> Bench {
    let placement = if table == Table::Leases { Placement::Spread } else { Placement::Single };
    let mut bench = Bench::empty(Ledger::new(2));
    bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), placement)));
    bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
    if matches!(table, Table::Counters | Table::Leases) {
        let per_user = LimitUpdate { key: vec![KeyPart::User], ..limit(1, "requests", LimitKind::Lifetime { cap: 9 }) };
        bench.apply_update(ControlUpdate::Limit(per_user));
    }
    bench
}

/// Returns the command by which the customer with this number adds an entry to `table`.
fn growth(bench: &Bench, table: Table, number: usize) -> HeaderV1 {
    let name = format!("customer {number}");
    let has_many_agents = matches!(table, Table::Agents | Table::Reservations | Table::Approvals);
    let agent = if has_many_agents { &name } else { "a" };
    let request = request(&name, &name, bench.now_ns / 1_000_000);
    let mut decide = DecideV1 { session: id(&name), user: id(&name), ..bench.decision(agent) };
    match table {
        Table::Agents | Table::Counters | Table::Leases => {}
        Table::Sessions | Table::EvictedSessions => {
            decide.taint_update = Some(Box::new(TaintUpdateV1 { tainted: vec![4], ..TaintUpdateV1::default() }));
        }
        Table::RequestIds => decide.request = request,
        Table::HoldRequestIds => {
            return HeaderV1::PlaceHold(HoldCommandV1 { request, ..bench.hold_command(&name, HoldEffect::Block, 0) });
        }
        Table::Reservations | Table::AgentReservations => {
            decide.reserve_ttl_s = 3_600;
            decide.costs[0].is_reserved = true;
        }
        Table::Approvals | Table::AgentApprovals | Table::ProposedTargets => {
            decide.evaluation.verdict = VerdictOrAllow(Verdict::Escalate);
            decide.review.digest = id(&name);
            decide.review.targets = Some(Box::new(targets(&name)));
            decide.is_observed = table == Table::ProposedTargets;
        }
        Table::ApprovedTargets => return change_targets(&name, 3_600),
        Table::Notices => {
            let (agent, decision, number, amounts) = Default::default();
            let kind = NoticeKind::Limit80;
            let notice = NoticeV1 {
                marker: id(&name),
                until_ns: u64::MAX,
                kind,
                tenant: id("t"),
                agent,
                decision,
                number,
                amounts,
            };
            return HeaderV1::RecordNotice(Box::new(notice));
        }
        Table::SubjectKeys => unreachable!("only erasures fill this table"),
        Table::RiskProfiles => {
            decide.is_self_reported = false;
            decide.agent_version = bench.ledger.policy_summary(&decide.requester(), false).version;
            decide.evaluation.verdict = VerdictOrAllow(Verdict::Block);
        }
    }
    HeaderV1::Decide(decide)
}

/// Adds an entry to `table`. Returns `true` if it was rejected because a table is full.
///
/// An action may wait for one lease, so it gets a result with its second attempt at the latest.
fn is_rejected(bench: &mut Bench, table: Table, number: usize) -> bool {
    let mut outcome = bench.apply(growth(bench, table, number)).outcome;
    if let OutcomeV1::LeaseShort(demands) = &outcome {
        let grant = LeaseGrantV1 {
            lease: demands[0].lease,
            lifetime_ns: (0, u64::MAX),
            granted: 1,
            is_refused: false,
            wait_ns: 0,
            is_critical: false,
            pinned_units: 0,
            pinned_ns: 0,
            used: 0,
            reported: 0,
            ..LeaseGrantV1::default()
        };
        bench.apply(HeaderV1::AcceptLease(grant));
        outcome = bench.apply(growth(bench, table, number)).outcome;
    }

    let is_about_capacity = |reason: &ReasonV1| {
        matches!(
            reason,
            ReasonV1::CountersFull(_) | ReasonV1::ReservationsFull | ReasonV1::ApprovalsFull | ReasonV1::OffendersFull
        )
    };
    match outcome {
        OutcomeV1::Decided(decided) => decided.reasons.iter().any(is_about_capacity),
        OutcomeV1::AgentsFull => true,
        other => {
            assert!(other.adds_leaf(), "{table:?}: entry {number} got no result: {other:?}");
            false
        }
    }
}

fn usage(bench: &Bench, table: Table) -> TableUsage {
    bench.ledger.table_usage(table, |tenant| (tenant == id("t")).then(|| "t".to_owned()))
}

/// Adds several times as many entries as the table can hold.
fn fill(table: Table) {
    match table {
        Table::Sessions => set_capacities(&[(table, 32 * 1024)]),
        Table::EvictedSessions => set_capacities(&[(table, 4 * 1024), (Table::Sessions, 4 * 1024)]),
        _ => set_capacities(&[(table, 40)]),
    }
    let mut bench = ledger_for(table);
    assert_eq!(usage(&bench, table).used, 0, "{table:?}");

    let mut has_warned = false;
    let mut rejections = 0;
    for number in 0..300 {
        bench.now_ns += SECOND_NS / 10;
        let before = usage(&bench, table);
        has_warned |= before.needs_warning();
        let is_rejected = is_rejected(&mut bench, table, number);
        rejections += usize::from(is_rejected);

        assert_eq!(is_rejected, before.is_rejecting(), "entry {number} of {before:?}");
        let after = usage(&bench, table);
        assert!(after.used <= after.capacity, "entry {number} of {after:?}");
    }

    assert!(has_warned, "{table:?}");
    assert_eq!(rejections > 0, table.spec().when_full == WhenFull::Reject, "{table:?}");
    let restored = Ledger::from_bytes(&bench.ledger.to_bytes().expect("a snapshot")).expect("a ledger");
    assert_eq!(usage(&Bench::empty(restored), table), usage(&bench, table));
}

#[test]
fn every_table_warns_before_it_is_full_and_then_evicts_or_rejects_at_once() {
    let mut failed = Vec::new();
    for table in Table::ALL.into_iter().filter(|table| table.spec().when_full != WhenFull::Refuse) {
        if std::panic::catch_unwind(|| fill(table)).is_err() {
            failed.push(table);
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn a_full_table_of_leases_recovers_once_they_are_obsolete() {
    set_capacities(&[(Table::Leases, 40)]);
    let mut bench = ledger_for(Table::Leases);
    let rejections = (0..30).filter(|number| is_rejected(&mut bench, Table::Leases, *number)).count();
    assert_eq!(rejections, 10);

    bench.apply_update(ControlUpdate::LimitRemoved(LimitNumber(1)));
    bench.apply_update(ControlUpdate::Limit(limit(2, "requests", LimitKind::Lifetime { cap: 9 })));
    assert!(!is_rejected(&mut bench, Table::Leases, 30));
}
