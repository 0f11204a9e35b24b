//! Tests of handoffs, which migrate hash slots and the state of their agents from one partition to
//! another. All agents of the test tenant are in the one hash slot that is migrated.

use proptest::prelude::*;

use nethical_ledger::command::{HeaderV1, SettleV1, TaintUpdateV1, TransferV1};
use nethical_ledger::ledger::{DecideRejection, Ledger};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::control::ControlUpdate;
use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, Slot};
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::bench::{Bench, SECOND_NS, actor, id, request};
use crate::determinism::{Draws, any_rng, header_of};
use crate::transfer::{control_state_of, stage, step};

pub fn slot() -> Slot {
    actor("t", "a").slot
}

/// Creates a partition that has the same cluster configuration and time as `of`, but owns no hash
/// slots.
pub fn sibling(of: &Bench) -> Bench {
    let mut new = Bench { ledger: Ledger::new(3), now_ns: of.now_ns };
    stage(&mut new, &control_state_of(of));
    assert!(step(&mut new, TransferV1::LoadControlState { owns_slots: false }));
    new
}

fn release(id: u64, since: u64) -> TransferV1 {
    TransferV1::Release { id, slots: vec![slot()], since_rev: ControlRevision(since) }
}

/// Performs the steps of a handoff up to, but not including, `Adopt`.
pub fn begin(id: u64, from: &mut Bench, to: &mut Bench) {
    assert!(step(to, TransferV1::Expect(id)));
    assert!(step(from, release(id, to.ledger.control_revision().0)));
    stage(to, &from.ledger.ownership().released.as_ref().expect("it was released").frozen_state);
}

pub fn hand_over(id: u64, from: &mut Bench, to: &mut Bench) {
    begin(id, from, to);
    to.now_ns = from.now_ns + 1;
    assert!(step(to, TransferV1::Adopt) && step(from, TransferV1::Forget(id)));
}

#[test]
fn a_slot_is_decided_in_one_partition_at_a_time() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    let decides = |bench: &mut Bench| {
        let decide = bench.decision("a");
        let command = bench.hold_command("b", HoldEffect::Block, 0);
        let is_judged = bench.ledger.dry_run(0, &decide).err() != Some(DecideRejection::SlotElsewhere);
        for header in [HeaderV1::Decide(decide), HeaderV1::PlaceHold(command.clone()), HeaderV1::LiftHold(command)] {
            assert_eq!(bench.apply(header).outcome != OutcomeV1::SlotElsewhere, is_judged);
        }
        is_judged
    };
    assert_eq!([&mut source, &mut receiver].map(decides), [true, false]);
    begin(7, &mut source, &mut receiver);
    assert!(!step(&mut receiver, TransferV1::Adopt), "its time has not passed that of the release");
    assert_eq!([&mut source, &mut receiver].map(decides), [false, false]);
    receiver.now_ns += 1;
    assert!(step(&mut receiver, TransferV1::Adopt) && step(&mut source, TransferV1::Forget(7)));
    assert_eq!([&mut source, &mut receiver].map(decides), [false, true]);
    hand_over(9, &mut receiver, &mut source);
    assert!(!step(&mut source, release(7, 0)) && !step(&mut receiver, TransferV1::Expect(7)), "handoff 7 is over");
    assert_eq!([&mut source, &mut receiver].map(decides), [true, false]);
    assert_eq!(source.ledger.agent_summary(&actor("t", "a")).actions, 3);
}

#[test]
fn migrated_requests_and_holds_refer_to_their_original_partition() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    let mut decide = source.decision("a");
    decide.request = request("r1", "x", source.now_ns / 1_000_000);
    source.decide(decide.clone());
    source.apply(HeaderV1::PlaceHold(source.hold_command("b", HoldEffect::Block, SECOND_NS)));
    hand_over(7, &mut source, &mut receiver);
    let group = Some(GroupId(2));
    assert_eq!(receiver.apply(HeaderV1::Decide(decide)).outcome, OutcomeV1::Duplicate { leaf_index: 3, group });
    let held: Vec<_> = receiver.ledger.held_agents().map(|(_, hold, _)| (hold.group, hold.leaf_index)).collect();
    assert_eq!((held, source.ledger.agent_count(), source.ledger.next_due_ns()), (vec![(group, 4)], 0, None));
}

#[test]
fn an_overdue_reservation_does_not_block_a_handoff() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    let mut reserving = source.decision("a");
    reserving.costs[0].is_reserved = true;
    reserving.reserve_ttl_s = 9;
    source.decide(reserving);
    source.now_ns += 9 * SECOND_NS;

    hand_over(7, &mut source, &mut receiver);

    assert!(receiver.ledger.owns(slot()));
    assert_eq!((source.ledger.reservation_count(), source.ledger.next_due_ns()), (0, None));
}

#[test]
fn open_reservations_and_approvals_block_a_handoff_and_ended_ones_stay_behind() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    let mut reserving = source.decision("a");
    reserving.costs[0].is_reserved = true;
    reserving.reserve_ttl_s = 9;
    source.decide(reserving);
    hand_over(7, &mut source, &mut receiver);
    assert_eq!((receiver.ledger.owns(slot()), source.ledger.owns(slot())), (false, true));
    let settle = HeaderV1::SettleReservation(SettleV1::release(slot(), id("t"), 3, [0; 8]));
    source.apply(settle.clone());
    let mut escalated = source.decision("b");
    escalated.evaluation.verdict.0 = Verdict::Escalate;
    source.decide(escalated);
    assert!(source.ledger.movable_slots(&[slot()]).is_empty());
    source.apply(HeaderV1::DecideApproval(source.review(5, false, "ann")));
    hand_over(8, &mut source, &mut receiver);
    assert!(receiver.ledger.owns(slot()));
    assert_eq!(source.apply(settle.clone()).outcome, OutcomeV1::Duplicate { leaf_index: 4, group: None });
    assert_eq!(receiver.apply(settle).outcome, OutcomeV1::NoReservation, "leaf 3 is a different record there");
}

#[test]
fn erasures_after_the_release_apply_to_the_adopted_or_reclaimed_state() {
    let erase = ControlUpdate::Erase { tenant: id("t"), subject: id("a") };
    for (update, kept) in
        [(ControlUpdate::NoOp, (1, true)), (erase, (0, true)), (ControlUpdate::TenantDeleted(id("t")), (0, false))]
    {
        for is_committed in [true, false] {
            let mut source = Bench::ready();
            let mut receiver = sibling(&source);
            let mut shown = source.decision("a");
            shown.taint_update = Some(Box::new(TaintUpdateV1 { tainted: vec![7], ..TaintUpdateV1::default() }));
            source.decide(shown);
            source.apply(HeaderV1::PlaceHold(source.hold_command("a", HoldEffect::Block, 0)));
            begin(7, &mut source, &mut receiver);

            let (mut owner, last) =
                if is_committed { (receiver, TransferV1::Adopt) } else { (source, TransferV1::Reclaim(7)) };
            owner.now_ns += 1;
            owner.apply_update(update.clone());
            assert!(step(&mut owner, last));

            let ledger = &owner.ledger;
            let agent = actor("t", "a");
            let is_held = ledger.agent_summary(&agent).status == AgentStatus::Quarantined;
            assert_eq!(
                (usize::from(*ledger.session(&owner.decision("a").session_key()) != Default::default()), is_held),
                kept
            );
        }
    }
}

#[test]
fn an_aborted_handoff_returns_the_slot_to_the_source_and_can_be_repeated() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    let mut decide = source.decision("a");
    decide.request = request("r1", "x", source.now_ns / 1_000_000);
    source.decide(decide.clone());
    begin(7, &mut source, &mut receiver);

    assert!(step(&mut source, TransferV1::Reclaim(7)) && step(&mut receiver, TransferV1::Forget(7)));
    receiver.now_ns += 1;
    assert!(!step(&mut receiver, TransferV1::Adopt) && !step(&mut source, release(7, 0)));
    assert_eq!((source.ledger.owns(slot()), receiver.ledger.owns(slot())), (true, false));
    assert!(matches!(source.apply(HeaderV1::Decide(decide)).outcome, OutcomeV1::Duplicate { leaf_index: 3, .. }));

    source.decide(source.decision("a"));
    begin(9, &mut source, &mut receiver);
    step(&mut source, TransferV1::Reclaim(7));
    assert!(!source.ledger.owns(slot()), "a repeated step must not undo a later handoff");
    assert!(step(&mut receiver, TransferV1::Adopt));
    assert_eq!(receiver.ledger.agent_summary(&actor("t", "a")).actions, 2);
}

#[test]
fn a_release_that_arrives_after_the_abort_is_refused() {
    let mut source = Bench::ready();
    assert!(step(&mut source, TransferV1::Reclaim(7)));
    assert!(!step(&mut source, release(7, 0)) && source.ledger.owns(slot()));
}

#[test]
fn a_hold_that_expires_while_its_agent_is_frozen_ends_after_the_abort() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    source.apply(HeaderV1::PlaceHold(source.hold_command("a", HoldEffect::Block, SECOND_NS)));
    source.apply(HeaderV1::PlaceHold(source.hold_command("b", HoldEffect::Block, 60 * SECOND_NS)));
    begin(7, &mut source, &mut receiver);

    source.now_ns += 10 * SECOND_NS;
    assert!(step(&mut source, TransferV1::Reclaim(7)));
    source.now_ns += 1;
    source.apply(HeaderV1::Tick);
    let is_held = |agent: &str| source.ledger.agent_summary(&actor("t", agent)).status == AgentStatus::Quarantined;
    assert_eq!([is_held("a"), is_held("b")], [false, true]);
}

#[test]
fn neither_side_proceeds_until_it_has_the_other_sides_control_revision() {
    let mut source = Bench::ready();
    let mut receiver = sibling(&source);
    assert!(!step(&mut source, release(7, 3)));
    source.apply_update(ControlUpdate::NoOp);
    begin(7, &mut source, &mut receiver);
    receiver.now_ns += 1;
    assert!(!step(&mut receiver, TransferV1::Adopt));
    receiver.apply_update(ControlUpdate::NoOp);
    assert!(step(&mut receiver, TransferV1::Adopt));
}

/// Returns a random command that works in either partition. It does not refer to an audit record by
/// index. It also creates no reservation or approval, because those would prevent the hash slot
/// from moving.
fn portable(bench: &Bench, draws: Draws) -> HeaderV1 {
    match header_of(bench, draws) {
        HeaderV1::Decide(mut decide) => {
            decide.costs.iter_mut().for_each(|cost| cost.is_reserved = false);
            decide.review.digest = KeyedId::NONE;
            decide.review.expected = None;
            HeaderV1::Decide(decide)
        }
        header => header,
    }
}

/// Returns the outcome without its partition and its audit log index.
fn unplaced(outcome: OutcomeV1) -> OutcomeV1 {
    match outcome {
        OutcomeV1::Duplicate { .. } => OutcomeV1::Duplicate { leaf_index: 0, group: None },
        OutcomeV1::Conflict { .. } => OutcomeV1::Conflict { leaf_index: 0, group: None },
        outcome => outcome,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn a_history_has_the_same_outcomes_however_often_its_slot_moves(
        history in prop::collection::vec(any_rng(), 1..300),
        cuts in prop::collection::btree_set(0..300u64, 1..4),
    ) {
        let mut whole = Bench::ready();
        let mut owner = Bench::ready();
        let mut other = sibling(&owner);
        for (at, draws) in (0..).zip(history) {
            if cuts.contains(&at) {
                hand_over(at, &mut owner, &mut other);
                std::mem::swap(&mut owner, &mut other);
            }
            // The two ledgers may delete empty counters at different times. If a limit then
            // changed, an old counter and a newly created one could give different results. The
            // test avoids this by replacing every change to an existing limit with a tick.
            let header = match portable(&whole, draws) {
                HeaderV1::ApplyControl(control) if changes_limit(&whole, &control.updates[0].update) => HeaderV1::Tick,
                header => header,
            };
            let now_ns = whole.now_ns + 1 + u64::from(draws.3) * 20_000;
            whole.now_ns = now_ns;
            owner.now_ns = now_ns;
            other.now_ns = now_ns;
            if matches!(header, HeaderV1::ApplyControl(_)) {
                other.apply(header.clone());
            }
            let expected = unplaced(whole.apply(header.clone()).outcome);
            prop_assert_eq!(unplaced(owner.apply(header).outcome), expected);
        }
    }
}

fn changes_limit(bench: &Bench, update: &ControlUpdate) -> bool {
    matches!(update, ControlUpdate::Limit(limit) if bench.ledger.limit(limit.number).is_some())
}
