//! Tests that the sessions and users of one agent do not affect each other.

use nethical_ledger::agent::behaviour::{EXFILTRATION, label_bits};
use nethical_ledger::command::{DecideV1, HeaderV1, TaintUpdateV1, VerdictOrAllow};
use nethical_ledger::ledger::Ledger;
use nethical_ledger::offenders::DISCARDED_LEAF_INDEX_MIN;
use nethical_ledger::outcome::{DecidedV1, OutcomeV1, ReasonV1, Stale};
use nethical_ledger::taint::{LostHistory, Origin};
use nethical_protocol::action::ActionKind;
use nethical_protocol::control::{ControlUpdate, KeyPart, LimitKind, LimitUpdate, Placement, TenantUpdate};
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::{KeyedId, LimitNumber};
use nethical_protocol::limits::{APPROVALS_PENDING_PER_USER_MAX, RESERVATIONS_PER_USER_MAX, SESSION_IDLE_S_MAX};
use nethical_protocol::tables::Table;

use crate::bench::{Bench, SECOND_NS, id, limit};
use crate::tables::set_capacities;

/// Returns an up-to-date action in the conversation of one customer.
fn action(bench: &Bench, customer: usize) -> DecideV1 {
    let session = id(&format!("chat {customer}"));
    let decide = DecideV1 { session, user: id(&format!("user {customer}")), ..bench.decision("a") };
    DecideV1 { session_version: bench.ledger.session(&decide.session_key()).version, ..decide }
}

fn observation(bench: &Bench, customer: usize, tainted_words: u32) -> DecideV1 {
    let taint_update = TaintUpdateV1 { tainted: (0..tainted_words).collect(), ..TaintUpdateV1::default() };
    DecideV1 { taint_update: Some(Box::new(taint_update)), ..action(bench, customer) }
}

#[test]
fn an_observation_makes_only_its_own_session_stale() {
    let mut bench = Bench::ready();
    let [same, other] = [action(&bench, 0), action(&bench, 1)];
    bench.decide(observation(&bench, 0, 1));

    assert_eq!(bench.apply(HeaderV1::Decide(same)).outcome, OutcomeV1::Stale(Stale::Session));
    assert_eq!(bench.decide(other).verdict, Verdict::Allow);
}

#[test]
fn every_session_keeps_its_labels() {
    let mut bench = Bench::ready();
    for customer in 0..20 {
        let mut read = action(&bench, customer);
        read.evaluation.features.labels = label_bits("pii");
        bench.decide(read);
    }

    let mut send = action(&bench, 0);
    send.evaluation.features.sends_outside = true;
    assert!(bench.decide(send).findings.iter().any(|found| found.detector == EXFILTRATION));
}

#[test]
fn any_action_keeps_a_session_from_expiring() {
    let mut bench = Bench::ready();
    bench.decide(observation(&bench, 0, 1));
    bench.decide(observation(&bench, 1, 1));
    bench.now_ns += SESSION_IDLE_S_MAX * SECOND_NS - 1;
    bench.decide(action(&bench, 0));
    bench.now_ns += 1;
    // The first sweep may start in the middle of the table.
    bench.apply(HeaderV1::Tick);
    bench.apply(HeaderV1::Tick);

    let has_taint = |customer| bench.ledger.session(&action(&bench, customer).session_key()).has_taint();
    assert_eq!([0, 1].map(has_taint), [true, false]);
}

#[test]
fn a_tenant_can_shorten_the_idle_time_but_a_pending_approval_keeps_its_session() {
    let mut bench = Bench::ready();
    let update = TenantUpdate { session_idle_s: 60, ..TenantUpdate::new(id("t"), Placement::Single) };
    bench.apply_update(ControlUpdate::Tenant(update));
    for customer in 0..2 {
        bench.decide(observation(&bench, customer, 1));
    }
    bench.decide(escalated(&bench, 1));

    for (wait_s, expected) in [(59, [true, true]), (1, [false, true]), (3_600, [false, false])] {
        bench.now_ns += wait_s * SECOND_NS;
        bench.apply(HeaderV1::Tick);
        let has_taint = |customer| bench.ledger.session(&action(&bench, customer).session_key()).has_taint();
        assert_eq!([0, 1].map(has_taint), expected, "after {wait_s} s");
    }
}

/// Returns a ledger in which the given first action of customer 0 was followed by so many other
/// conversations that its session was evicted.
fn evicted_after(first_action: impl Fn(&Bench) -> DecideV1) -> Bench {
    set_capacities(&[(Table::Sessions, 64 * 1024)]);
    let mut bench = Bench::ready();
    bench.decide(first_action(&bench));
    for customer in 1..200 {
        bench.now_ns += 10 * SECOND_NS;
        assert_eq!(bench.decide(observation(&bench, customer, 1)).verdict, Verdict::Allow);
    }
    bench.ledger = Ledger::from_bytes(&bench.ledger.to_bytes().expect("a snapshot")).expect("a ledger");
    bench
}

fn lost_by(bench: &Bench, customer: usize) -> LostHistory {
    bench.ledger.session(&action(bench, customer).session_key()).lost()
}

#[test]
fn an_evicted_session_continues_and_remembers_its_loss_for_as_long_as_it_is_used() {
    let mut bench = evicted_after(|bench| observation(bench, 0, 1));
    let taint = LostHistory::taint(Origin::Instruction);
    assert_eq!([0, 199, 200].map(|customer| lost_by(&bench, customer)), [taint, LostHistory::NONE, LostHistory::NONE]);

    for _ in 0..3 {
        assert_eq!(bench.decide(action(&bench, 0)).verdict, Verdict::Allow);
        assert_eq!(lost_by(&bench, 0), taint);
        bench.now_ns += SESSION_IDLE_S_MAX / 2 * SECOND_NS;
    }
    assert_eq!(lost_by(&bench, 1), LostHistory::NONE, "a tombstone expires");
}

#[test]
fn a_session_loses_only_the_history_that_could_stop_an_action() {
    let trusted_words = |bench: &Bench| {
        let update = TaintUpdateV1 { trusted: vec![4], fields: vec![8], ..TaintUpdateV1::default() };
        DecideV1 { taint_update: Some(Box::new(update)), ..action(bench, 0) }
    };
    assert_eq!(lost_by(&evicted_after(trusted_words), 0), LostHistory::NONE);

    for (label, lost) in [("pii", LostHistory::LABELS), ("internal", LostHistory::NONE)] {
        let labelled_read = |bench: &Bench| {
            let mut read = action(bench, 0);
            read.evaluation.features.labels = label_bits(label);
            read
        };
        assert_eq!(lost_by(&evicted_after(labelled_read), 0), lost, "{label}");
    }
}

#[test]
fn an_evaluation_that_did_not_see_the_loss_is_stale() {
    let mut bench = evicted_after(|bench| observation(bench, 0, 1));
    let as_if_new = DecideV1 { session_version: 0, ..action(&bench, 0) };
    assert_eq!(bench.apply(HeaderV1::Decide(as_if_new)).outcome, OutcomeV1::Stale(Stale::Session));
}

#[test]
fn one_users_flood_of_sessions_evicts_no_other_user() {
    set_capacities(&[(Table::Sessions, 64 * 1024)]);
    let mut bench = Bench::ready();
    for customer in 0..500 {
        bench.now_ns += 10 * SECOND_NS;
        let user = if customer < 50 { id(&format!("user {customer}")) } else { id("eve") };
        bench.decide(DecideV1 { user, ..observation(&bench, customer, 1) });
    }
    assert!((0..50).all(|customer| lost_by(&bench, customer) == LostHistory::NONE));
    assert_ne!(lost_by(&bench, 50), LostHistory::NONE);

    // Even that user keeps the session that is in use.
    for customer in 500..540 {
        bench.now_ns += 10 * SECOND_NS;
        bench.decide(observation(&bench, customer, 1));
    }
    assert_eq!(lost_by(&bench, 499), LostHistory::NONE);
}

/// Returns a ledger with one limit of one request per `key`, and sessions that expire after an hour.
fn with_session_limit(kind: LimitKind, key: &[KeyPart]) -> Bench {
    let mut bench = Bench::ready();
    let update = TenantUpdate { session_idle_s: 3_600, ..TenantUpdate::new(id("t"), Placement::Single) };
    bench.apply_update(ControlUpdate::Tenant(update));
    bench.apply_update(ControlUpdate::Limit(LimitUpdate { key: key.to_vec(), ..limit(1, "requests", kind) }));
    bench
}

#[test]
fn the_counters_of_expired_sessions_make_room_for_new_ones() {
    set_capacities(&[(Table::Counters, 100)]);
    let year = LimitKind::Budget { cap: 1, window_s: 365 * 86_400 };
    for kind in [LimitKind::Lifetime { cap: 1 }, year] {
        for key in [&[KeyPart::Session][..], &[KeyPart::Session, KeyPart::Tool]] {
            let mut bench = with_session_limit(kind, key);
            for customer in 0..500 {
                bench.now_ns += 300 * SECOND_NS;
                assert_eq!(bench.decide(action(&bench, customer)).verdict, Verdict::Allow, "{kind:?} {customer}");
            }
        }
    }
}

#[test]
fn a_session_keeps_its_counter_while_it_is_used_evicted_or_forgotten() {
    for (sessions_bytes, tombstones_bytes) in [(1 << 20, 1 << 20), (4_096, 1 << 20), (4_096, 1_024)] {
        set_capacities(&[(Table::Sessions, sessions_bytes), (Table::EvictedSessions, tombstones_bytes)]);
        let mut bench = with_session_limit(LimitKind::Lifetime { cap: 1 }, &[KeyPart::Session]);
        assert_eq!(bench.decide(action(&bench, 0)).verdict, Verdict::Allow);

        for customer in 1..1_000 {
            bench.now_ns += 20 * SECOND_NS;
            bench.decide(action(&bench, customer));
            bench.apply(HeaderV1::Tick);
            if customer % 150 == 0 {
                // The limit does not count this action, but the session is still in use.
                bench.decide(DecideV1 { costs: Vec::new(), ..action(&bench, 0) });
            }
        }
        assert_eq!(bench.decide(action(&bench, 0)).verdict, Verdict::Block, "{sessions_bytes} {tombstones_bytes}");
    }
}

fn escalated(bench: &Bench, customer: usize) -> DecideV1 {
    let mut decide = action(bench, customer);
    decide.evaluation.verdict = VerdictOrAllow(Verdict::Escalate);
    decide.review.digest = id(&format!("refund {}", bench.ledger.leaf_count()));
    decide
}

fn reserving(bench: &Bench, customer: usize) -> DecideV1 {
    let mut decide = DecideV1 { reserve_ttl_s: 60, ..action(bench, customer) };
    decide.costs[0].is_reserved = true;
    decide
}

/// Checks that one user can make only `per_user` requests, even in new sessions, and that `others`
/// users can then make theirs.
fn check_bound(request: fn(&Bench, usize) -> DecideV1, per_user: usize, others: usize) {
    let mut bench = Bench::ready();
    for session in 0..=per_user {
        let verdict = bench.decide(DecideV1 { user: id("eve"), ..request(&bench, session) }).verdict;
        assert_eq!(verdict == Verdict::Block, session == per_user);
    }
    for customer in 0..others {
        assert_ne!(bench.decide(request(&bench, customer)).verdict, Verdict::Block, "{customer}");
    }
}

#[test]
fn approvals_and_reservations_are_bounded_per_user() {
    check_bound(escalated, APPROVALS_PENDING_PER_USER_MAX, 10_000);
    check_bound(reserving, RESERVATIONS_PER_USER_MAX, 1_000);
}

#[test]
fn a_block_or_denial_under_a_business_rule_is_not_a_violation() {
    for (by_business_rule, violations) in [(true, 0), (false, 2)] {
        let mut bench = Bench::ready();
        let approval = bench.ledger.leaf_count();
        for verdict in [Verdict::Escalate, Verdict::Block] {
            let mut decide = bench.decision("a");
            decide.evaluation.verdict = VerdictOrAllow(verdict);
            decide.evaluation.by_business_rule = by_business_rule;
            bench.decide(decide);
        }
        bench.apply(HeaderV1::DecideApproval(bench.review(approval, false, "ann")));

        assert_eq!(bench.ledger.agent_summary(&bench.decision("a").actor).violations, violations);
    }
}

#[test]
fn a_cluster_wide_limit_counts_a_call_but_not_its_result() {
    let mut bench = Bench::ready();
    let limit = LimitUpdate::new(LimitNumber(1), KeyedId::NONE, KeyedId::NONE, LimitKind::Lifetime { cap: 1 });
    bench.apply_update(ControlUpdate::Limit(limit));

    let result = bench.decide(DecideV1 { kind: ActionKind::Observation, costs: Vec::new(), ..action(&bench, 0) });
    assert_eq!((result.verdict, result.quota.len()), (Verdict::Allow, 0));
    let call = bench.apply(HeaderV1::Decide(action(&bench, 0)));
    assert!(matches!(call.outcome, OutcomeV1::LeaseShort(_)), "{call:?}");
}

/// Decides an action that policy gave `verdict`, after `edit` has changed its caller or ids.
fn attempt(bench: &mut Bench, customer: usize, verdict: Verdict, edit: fn(&mut DecideV1)) -> DecidedV1 {
    let mut decide = DecideV1 { is_self_reported: false, ..action(bench, customer) };
    edit(&mut decide);
    decide.named_user = decide.user;
    decide.agent_version = bench.ledger.policy_summary(&decide.requester(), decide.is_self_reported).version;
    decide.evaluation.verdict = VerdictOrAllow(verdict);
    bench.decide(decide)
}

#[test]
fn violations_count_against_the_user_or_session_unless_the_agent_chose_the_ids() {
    let check = |edit: fn(&mut DecideV1), is_shared: bool| {
        let mut bench = Bench::ready();
        attempt(&mut bench, 0, Verdict::Terminate, edit);
        bench.ledger = Ledger::from_bytes(&bench.ledger.to_bytes().expect("a snapshot")).expect("a ledger");

        assert_eq!(attempt(&mut bench, 0, Verdict::Allow, edit).verdict, Verdict::Block);
        let other = attempt(&mut bench, 1, Verdict::Allow, edit);
        assert_eq!((other.verdict == Verdict::Block, other.risk > 0), (is_shared, is_shared));
        assert_eq!(bench.ledger.agent_summary(&bench.decision("a").actor).violations, 1);
    };
    check(|_| {}, false);
    check(|decide| decide.user = id(""), false);
    check(|decide| decide.user = id("eve"), true);
    check(|decide| decide.is_self_reported = true, true);
}

#[test]
fn a_first_violation_weighs_less_in_a_long_session() {
    let mut bench = Bench::ready();
    bench.decide(observation(&bench, 0, 1));
    for _ in 0..10 {
        attempt(&mut bench, 0, Verdict::Allow, |_| {});
    }
    let [long, new] = [0, 1].map(|customer| attempt(&mut bench, customer, Verdict::Block, |_| {}).risk);
    assert!(long < new, "{long} {new}");
}

#[test]
fn a_full_table_keeps_its_offenders_and_spares_the_other_users() {
    let mut bench = Bench::ready();
    let capacity = Table::RiskProfiles.capacity() / 2;
    for customer in 0..capacity {
        attempt(&mut bench, customer, Verdict::Block, |_| {});
    }
    assert!(attempt(&mut bench, capacity, Verdict::Terminate, |_| {}).reasons.contains(&ReasonV1::OffendersFull));
    assert_eq!(bench.ledger.offenders().count(), capacity);
    assert!(attempt(&mut bench, 0, Verdict::Allow, |_| {}).risk > 0);
    let bystander = attempt(&mut bench, capacity + 1, Verdict::Allow, |decide| decide.request.content = [1; 8]);
    assert_eq!(bystander.verdict, Verdict::Allow);
}

#[test]
fn logging_in_does_not_end_the_hold_on_a_session() {
    let mut bench = Bench::ready();
    attempt(&mut bench, 0, Verdict::Terminate, |decide| decide.user = id(""));
    assert_eq!(attempt(&mut bench, 0, Verdict::Allow, |_| {}).reasons, [ReasonV1::OffenderHold]);
}

#[test]
fn holds_on_users_from_after_a_restore_point_are_placed_again() {
    let mut newest = Bench::ready();
    attempt(&mut newest, 0, Verdict::Terminate, |_| {});
    let mut restored = Bench { ledger: newest.ledger.clone(), now_ns: newest.now_ns };
    for customer in [1, 2] {
        attempt(&mut newest, customer, Verdict::Terminate, |_| {});
    }

    restored.ledger.adopt_offender_holds(&newest.ledger);

    let holds = restored.ledger.offenders().filter_map(|(_, offender)| offender.hold_at(restored.now_ns));
    let mut indexes: Vec<u64> = holds.map(|hold| hold.leaf_index).collect();
    indexes.sort_unstable();
    assert_eq!(indexes[1..], [DISCARDED_LEAF_INDEX_MIN + 1, DISCARDED_LEAF_INDEX_MIN + 2]);
    let verdicts = [0, 1, 2, 3].map(|customer| attempt(&mut restored, customer, Verdict::Allow, |_| {}).verdict);
    assert_eq!(verdicts, [Verdict::Block, Verdict::Block, Verdict::Block, Verdict::Allow]);
}

#[test]
fn the_calls_of_other_users_do_not_hide_a_loop() {
    let mut bench = Bench::ready();
    bench.decide(observation(&bench, 0, 1));
    let mut verdict = |customer: usize, content: u8| {
        let mut decide = action(&bench, customer);
        decide.request.content = [content; 8];
        bench.decide(decide).verdict
    };
    for round in 1..=50 {
        assert_eq!(verdict(0, u8::MAX), if round < 50 { Verdict::Allow } else { Verdict::Restrict });
        assert_eq!(verdict(1, round), Verdict::Allow);
    }
}

#[test]
fn observe_mode_terminates_neither_the_user_nor_the_agent() {
    let edits: [fn(&mut DecideV1); 2] =
        [|decide| decide.is_observed = true, |decide| (decide.is_observed, decide.is_self_reported) = (true, true)];
    for edit in edits {
        let mut bench = Bench::ready();
        let decided = attempt(&mut bench, 0, Verdict::Terminate, edit);
        assert!(decided.verdict == Verdict::Allow && matches!(decided.observed, Some((Verdict::Terminate, _))));
        let enforced = attempt(&mut bench, 0, Verdict::Allow, |_| {});
        assert_eq!((enforced.verdict, enforced.risk), (Verdict::Allow, 0));
    }
}

#[test]
fn an_observed_attack_earns_no_trust() {
    let mut bench = Bench::ready();
    attempt(&mut bench, 0, Verdict::Block, |decide| {
        decide.is_observed = true;
        decide.taint_update = Some(Box::new(TaintUpdateV1 { flagged: vec![9], ..TaintUpdateV1::default() }));
    });
    let key = action(&bench, 0).session_key();
    assert!(!bench.ledger.session(&key).is_message_cleared(9));
}

#[test]
fn observe_mode_does_not_override_an_approver() {
    let mut bench = Bench::ready();
    let approval = bench.ledger.leaf_count();
    attempt(&mut bench, 0, Verdict::Escalate, |_| {});
    let resume = |bench: &mut Bench| attempt(bench, 0, Verdict::Escalate, |decide| decide.is_observed = true).verdict;

    assert_eq!(resume(&mut bench), Verdict::Escalate);
    bench.apply(HeaderV1::DecideApproval(bench.review(approval, false, "ann")));
    assert_eq!(resume(&mut bench), Verdict::Block);
}

#[test]
fn an_observed_action_counts_against_a_budget_that_would_deny_it() {
    let mut bench = Bench::ready();
    bench.apply_update(ControlUpdate::Limit(limit(1, "requests", LimitKind::Lifetime { cap: 10 })));
    for _ in 0..2 {
        let decided =
            attempt(&mut bench, 0, Verdict::Allow, |decide| (decide.is_observed, decide.costs[0].amount) = (true, 6));
        assert_eq!(decided.verdict, Verdict::Allow);
    }
    assert_eq!(attempt(&mut bench, 0, Verdict::Allow, |_| {}).verdict, Verdict::Block);
}

#[test]
fn a_poisoned_result_stops_its_session_but_not_its_reader() {
    let mut bench = Bench::ready();
    attempt(&mut bench, 0, Verdict::Terminate, |decide| decide.kind = ActionKind::Observation);

    assert_eq!(attempt(&mut bench, 0, Verdict::Allow, |_| {}).verdict, Verdict::Block);
    assert_eq!(attempt(&mut bench, 0, Verdict::Allow, |decide| decide.session = id("new")).verdict, Verdict::Allow);
}
