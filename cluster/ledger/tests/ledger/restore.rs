//! Tests of restoring ledgers from backups that end at different points in time.

use std::collections::BTreeMap;

use nethical_ledger::command::{DecideV1, HeaderV1, TransferV1};
use nethical_ledger::ledger::{EraOpened, Ledger, reconcile_leases, reconcile_slots};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::control::{ControlUpdate, LimitKind, Placement, TenantUpdate};
use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::limits::SLOTS;
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::bench::{Bench, SECOND_NS, actor, id, limit, request};
use crate::dry_run::{fetch, ready};
use crate::handoff::{begin, sibling, slot};
use crate::transfer::step;

const YEAR_NS: u64 = 365 * 86_400 * SECOND_NS;

fn backup_of(bench: &Bench) -> Bench {
    Bench { ledger: bench.ledger.clone(), now_ns: bench.now_ns }
}

fn ledgers(benches: &mut [Bench]) -> BTreeMap<GroupId, &mut Ledger> {
    (2..).map(GroupId).zip(benches.iter_mut().map(|bench| &mut bench.ledger)).collect()
}

#[test]
fn a_new_era_expires_approvals_charges_reservations_and_refuses_old_requests() {
    let mut bench = Bench::ready();
    bench.apply_update(ControlUpdate::Limit(limit(1, "requests", LimitKind::Lifetime { cap: 1 })));
    let mut escalated = bench.decision("a");
    let mut reserving = bench.decision("b");
    let mut lost = bench.decision("c");
    escalated.evaluation.verdict.0 = Verdict::Escalate;
    reserving.costs[0].is_reserved = true;
    reserving.reserve_ttl_s = 60;
    lost.request = request("r1", "x", bench.now_ns / 1_000_000 + 500);
    bench.decide(escalated);
    assert_eq!(bench.decide(reserving).verdict, Verdict::Allow);

    assert_eq!(bench.ledger.open_era(bench.now_ns + SECOND_NS), EraOpened { approvals: 1, reservations: 1 });
    assert_eq!(bench.ledger.take_expired().len(), 2);
    bench.now_ns += 2 * SECOND_NS;
    assert!(bench.ledger.approvals().all(|(_, approval)| !approval.state.is_open()));
    let outcome = bench.apply(HeaderV1::Decide(lost)).outcome;
    assert!(matches!(outcome, OutcomeV1::TooOld { .. }), "it may have been decided in the gap: {outcome:?}");
    assert_ne!(bench.decide(bench.decision("d")).verdict, Verdict::Allow, "the reservation has used the cap up");
}

#[test]
fn units_spent_from_a_lease_are_not_granted_again() {
    let allowed = |bench: &mut Bench, expected: usize| {
        let decide =
            |bench: &Bench, agent| DecideV1 { has_requested_lease: true, ..bench.decision(&format!("a{agent}")) };
        let is_allowed = |agent: &u32| match bench.apply(HeaderV1::Decide(decide(bench, *agent))).outcome {
            OutcomeV1::LeaseShort(lease_requests) => {
                lease_requests.into_iter().for_each(|lease_request| fetch(bench, lease_request));
                false
            }
            outcome => matches!(outcome, OutcomeV1::Decided(decided) if decided.verdict == Verdict::Allow),
        };
        (0..500).filter(is_allowed).take(expected).count()
    };
    let mut benches = [ready(Placement::Spread)];
    benches[0].apply_update(ControlUpdate::Limit(limit(1, "requests", LimitKind::Lifetime { cap: 100 })));
    assert_eq!(allowed(&mut benches[0], 37), 37);
    reconcile_leases(&mut ledgers(&mut benches), |_| Some(GroupId(2)));
    assert_eq!(allowed(&mut benches[0], 500), 63);
}

#[test]
fn a_slot_has_one_owner_and_keeps_its_hold_if_backups_end_during_its_handoff() {
    let mut source = Bench::ready();
    source.apply(HeaderV1::PlaceHold(source.hold_command("a", HoldEffect::Block, 0)));
    let mut receiver = sibling(&source);
    let mut sources = vec![backup_of(&source)];
    let mut receivers = vec![backup_of(&receiver)];
    begin(7, &mut source, &mut receiver);
    sources.push(backup_of(&source));
    receivers.push(backup_of(&receiver));
    receiver.now_ns += 1;
    assert!(step(&mut receiver, TransferV1::Adopt) && step(&mut source, TransferV1::Forget(7)));
    sources.push(source);
    receivers.push(receiver);

    for (from, to, is_finished) in (0..18).map(|case| (case % 3, case / 3 % 3, case >= 9)) {
        let mut benches = [backup_of(&sources[from]), backup_of(&receivers[to])];
        let mut table = vec![GroupId(2); usize::from(SLOTS)];
        table[usize::from(slot().0)] = GroupId(2 + u32::from(is_finished));
        let cut = reconcile_slots(&mut ledgers(&mut benches), &mut table, 7 + u64::from(is_finished));
        let owner = table[usize::from(slot().0)].0 as usize - 2;
        let case = (from, to, is_finished);
        assert_eq!([0, 1].map(|at| benches[at].ledger.owns(slot())), [owner == 0, owner == 1], "{case:?}");
        let is_held = benches[owner].ledger.agent_summary(&actor("t", "a")).status == AgentStatus::Quarantined;
        // The agent's state is lost only if neither backup contains it. That happens if the source
        // had already discarded the state and the receiver had not yet adopted it.
        assert_eq!(is_held, from < 2 || to == 2, "{case:?}");
        assert!(is_held || cut == 1, "the loss is reported: {case:?}");
    }
}

#[test]
fn state_released_with_a_wrong_clock_does_not_refuse_new_requests() {
    let mut source = Bench::ready();
    let right_ns = source.now_ns + SECOND_NS;
    source.now_ns += YEAR_NS;
    source.decide(source.decision("a"));
    // `open_era` is called after a restore from backup. The test calls it only to advance the
    // cutoff time for requests that are too old to deduplicate.
    source.ledger.open_era(source.now_ns);
    source.now_ns += SECOND_NS;
    let mut receiver = sibling(&source);
    begin(7, &mut source, &mut receiver);
    let mut benches = [source, receiver];
    for bench in &mut benches {
        bench.ledger.rewind(right_ns - 1);
        bench.ledger.open_era(right_ns);
        bench.now_ns = right_ns + SECOND_NS;
    }
    reconcile_slots(&mut ledgers(&mut benches), &mut vec![GroupId(2); usize::from(SLOTS)], 7);
    let [source, _] = &mut benches;
    let request = request("new", "", source.now_ns / 1_000_000);
    assert_eq!(source.decide(DecideV1 { request, ..source.decision("a") }).verdict, Verdict::Allow);
}

#[test]
fn after_a_clock_correction_limits_keep_their_charges_and_refill_on_time() {
    let kinds = [
        (LimitKind::Rate { amount: 2, period_s: 3_600, burst: 2 }, true),
        (LimitKind::Budget { cap: 2, window_s: 3_600 }, true),
        (LimitKind::Rolling { cap: 2, window_s: 3_600 }, true),
        (LimitKind::Lifetime { cap: 2 }, false),
    ];
    for (kind, refills) in kinds {
        let mut bench = Bench::ready();
        bench.apply_update(ControlUpdate::Limit(limit(1, "requests", kind)));
        let right_ns = bench.now_ns + SECOND_NS;
        bench.now_ns += YEAR_NS;
        let mut escalated = bench.decision("b");
        escalated.evaluation.verdict.0 = Verdict::Escalate;
        bench.decide(escalated);
        let is_allowed = |bench: &mut Bench| bench.decide(bench.decision("a")).verdict == Verdict::Allow;
        assert!(is_allowed(&mut bench) && is_allowed(&mut bench));

        bench.ledger.rewind(right_ns - 1);
        assert_eq!(bench.ledger.open_era(right_ns).approvals, 1);
        assert_eq!((bench.ledger.now_ns(), bench.ledger.take_expired().len()), (right_ns, 1));
        bench.ledger = Ledger::from_bytes(&bench.ledger.to_bytes().expect("it encodes")).expect("the state is valid");
        bench.now_ns = right_ns + SECOND_NS;
        assert!(!is_allowed(&mut bench), "{kind:?}");
        bench.now_ns += 3_700 * SECOND_NS;
        assert_eq!(is_allowed(&mut bench), refills, "{kind:?}");
    }
}

#[test]
fn a_hold_from_after_a_restore_point_is_placed_again_with_its_expiry() {
    let mut newest = Bench::ready();
    newest.apply(HeaderV1::PlaceHold(newest.hold_command("before", HoldEffect::Block, 0)));
    let mut restored = backup_of(&newest);
    newest.apply(HeaderV1::PlaceHold(newest.hold_command("after", HoldEffect::Block, 60 * SECOND_NS)));

    let orders = restored.ledger.missing_holds(&newest.ledger, [0; 32]);
    assert_eq!(orders.iter().map(|command| command.actor).collect::<Vec<_>>(), [actor("t", "after")]);
    restored.apply(HeaderV1::PlaceHold(orders[0].clone()));

    let expiries = |bench: &Bench| -> Vec<_> {
        bench.ledger.held_agents().map(|(agent, hold, _)| (agent, hold.until_ns)).collect()
    };
    assert_eq!(expiries(&restored), expiries(&newest));
}

#[test]
fn a_control_state_that_is_built_from_the_current_items_enforces_them() {
    let revision = ControlRevision(900);
    let updates = [
        (revision, ControlUpdate::Tenant(TenantUpdate::new(id("t"), Placement::Single))),
        (revision, ControlUpdate::Limit(limit(1, "requests", LimitKind::Lifetime { cap: 1 }))),
        (ControlRevision(7), ControlUpdate::Policy { digest: [1; 32] }),
    ];
    let encoded = Ledger::control_state_from(revision, &updates).to_bytes().expect("encoded");
    let mut bench = Bench::empty(Ledger::new(9));
    bench.ledger.copy_control_state(&Ledger::from_bytes(&encoded).expect("decoded"));

    assert_eq!(bench.ledger.control_revision(), revision);
    assert_eq!(bench.decide(bench.decision("a")).verdict, Verdict::Allow);
    assert_ne!(bench.decide(bench.decision("a")).verdict, Verdict::Allow);
}

#[test]
fn a_ledger_that_skips_control_updates_keeps_its_counters() {
    let mut lost = Bench::ready();
    lost.apply_update(ControlUpdate::Limit(limit(1, "requests", LimitKind::Lifetime { cap: 1 })));
    let mut other = backup_of(&lost);
    assert_eq!(lost.decide(lost.decision("a")).verdict, Verdict::Allow);
    other.apply_update(ControlUpdate::Policy { digest: [2; 32] });

    lost.ledger.skip_to(&other.ledger.control_state(), &[]);

    assert_eq!(lost.ledger.control_revision(), other.ledger.control_revision());
    assert_ne!(lost.decide(lost.decision("a")).verdict, Verdict::Allow);
}
