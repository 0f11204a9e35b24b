//! Tests of approvals against a simple model, which is a list of all approval requests with their
//! agents, actions and answers.

use nethical_ledger::command::{ApprovalDecisionV1, HeaderV1, VerdictOrAllow};
use nethical_ledger::outcome::{OutcomeV1, ReasonV1};
use nethical_protocol::control::ControlUpdate;
use nethical_protocol::decision::Verdict;
use nethical_protocol::limits::{APPROVAL_RETENTION_S, APPROVALS_PENDING_PER_USER_MAX, APPROVALS_PER_USER_HOUR_MAX};
use nethical_protocol::tables::Table;
use proptest::prelude::*;

use crate::bench::{Bench, SECOND_NS, id};

/// An approval in the model.
struct ModelApproval {
    agent: usize,
    action: usize,
    leaf_index: u64,
    at_ns: u64,
    until_ns: u64,
    /// The first answer that an approver gave, if any.
    approved: Option<bool>,
    is_used: bool,
}

const AGENTS: [&str; 3] = ["a", "b", "c"];
const ACTIONS: [&str; 3] = ["wire", "read", "send"];

impl ModelApproval {
    fn is_over(&self, now_ns: u64) -> bool {
        now_ns >= self.until_ns
    }

    fn is_forgotten(&self, now_ns: u64) -> bool {
        now_ns >= self.until_ns + APPROVAL_RETENTION_S * SECOND_NS
    }
}

fn has_capacity(approvals: &[ModelApproval], agent: usize, now_ns: u64) -> bool {
    let of_agent = || approvals.iter().filter(|one| one.agent == agent);
    let pending = of_agent().filter(|one| one.approved.is_none() && !one.is_over(now_ns)).count();
    let recent = of_agent().filter(|one| now_ns - one.at_ns < 3_600 * SECOND_NS).count();
    pending < APPROVALS_PENDING_PER_USER_MAX && recent < APPROVALS_PER_USER_HOUR_MAX
}

/// A test step: the time to wait, the kind of step, the agent, the action, which approval to answer,
/// and the time to live.
type Step = (u64, u8, usize, usize, usize, u32);

fn any_step() -> impl Strategy<Value = Step> {
    let wait_ns = prop_oneof![8 => Just(0), 6 => 0..3 * SECOND_NS, 2 => 0..4_000 * SECOND_NS];
    (
        wait_ns,
        0..100u8,
        0..AGENTS.len(),
        0..ACTIONS.len(),
        any::<usize>(),
        prop_oneof![1..10u32, 1..4_000u32, Just(2_000_000)],
    )
}

/// Submits an action, and compares the result with the model.
fn submit(bench: &mut Bench, approvals: &mut Vec<ModelApproval>, step: Step) {
    let (_, what, agent, action, _, ttl_s) = step;
    let mut decide = bench.decision(AGENTS[agent]);
    decide.evaluation.verdict = VerdictOrAllow(Verdict::Escalate);
    decide.review.digest = id(ACTIONS[action]);
    decide.review.ttl_s = ttl_s;
    // In some steps, a hold (kill switch) blocks the action.
    let is_blocked = what % 9 == 0;
    if is_blocked {
        bench.apply(HeaderV1::PlaceHold(bench.hold_command(AGENTS[agent], Default::default(), 0)));
        decide.agent_version = bench.ledger.agent_version(&decide.actor);
    }
    // Advance the ledger's clock first, so that the next audit record belongs to this command and
    // not to an expiring approval.
    bench.apply(HeaderV1::Tick);
    let leaf_index = bench.ledger.leaf_count();
    let at_ns = bench.now_ns;
    let decided = bench.decide(decide);
    let is_same = |one: &ModelApproval| one.agent == agent && one.action == action && !one.is_forgotten(at_ns);
    let live = approvals.iter().rposition(is_same).filter(|at| {
        let one = &approvals[*at];
        !one.is_over(at_ns) && !one.is_used
    });
    let answer = live.map(|at| approvals[at].approved);
    assert_eq!(decided.verdict.is_allowed(), answer == Some(Some(true)) && !is_blocked, "{decided:?}");
    let is_denied = decided.reasons.iter().any(|reason| matches!(reason, ReasonV1::ApprovalDenied(_)));
    assert_eq!(is_denied, answer == Some(Some(false)), "{decided:?}");
    let is_shared =
        live.is_some_and(|at| decided.reasons.contains(&ReasonV1::ApprovalPending(approvals[at].leaf_index)));
    assert_eq!(is_shared, answer == Some(None) && !is_blocked, "{decided:?}");
    let opened = decided.reasons.iter().any(|reason| matches!(reason, ReasonV1::ApprovalOpened(_)));
    assert_eq!(opened, live.is_none() && !is_blocked && has_capacity(approvals, agent, at_ns), "{decided:?}");
    if let Some(at) = live.filter(|_| decided.verdict.is_allowed()) {
        approvals[at].is_used = true;
        approvals[at].until_ns = approvals[at].until_ns.min(at_ns + APPROVAL_RETENTION_S * SECOND_NS);
    }
    if opened {
        let until_ns = at_ns + u64::from(ttl_s) * SECOND_NS;
        let approved = None;
        let is_used = false;
        approvals.push(ModelApproval { agent, action, leaf_index, at_ns, until_ns, approved, is_used });
    }
    if is_blocked {
        bench.apply(HeaderV1::LiftHold(bench.hold_command(AGENTS[agent], Default::default(), 0)));
    }
}

fn review(bench: &mut Bench, one: &mut ModelApproval, approves: bool) {
    let outcome = bench.apply(HeaderV1::DecideApproval(bench.review(one.leaf_index, approves, "ann"))).outcome;
    match one.approved {
        _ if one.is_forgotten(bench.now_ns) => assert_eq!(outcome, OutcomeV1::NoApproval),
        Some(first) if first == approves => assert!(matches!(outcome, OutcomeV1::Duplicate { .. }), "{outcome:?}"),
        None if !one.is_over(bench.now_ns) => {
            assert!(matches!(outcome, OutcomeV1::Reviewed(_)), "{outcome:?}");
            one.approved = Some(approves);
        }
        _ => assert!(matches!(outcome, OutcomeV1::Conflict { .. }), "{outcome:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn an_approval_allows_its_action_once_and_approval_limits_are_enforced(
        steps in prop::collection::vec(any_step(), 1..250),
    ) {
        let mut bench = Bench::ready();
        let mut approvals: Vec<ModelApproval> = Vec::new();
        for step in steps {
            let (wait_ns, what, _, _, which, _) = step;
            bench.now_ns += wait_ns;
            let recent = (!approvals.is_empty()).then(|| approvals.len() - 1 - which % approvals.len().min(6));
            match what {
                0..=1 => drop(bench.apply_update(ControlUpdate::Policy { digest: [what; 32] })),
                2..=74 => submit(&mut bench, &mut approvals, step),
                _ => if let Some(at) = recent {
                    review(&mut bench, &mut approvals[at], what < 93);
                },
            }
            bench.apply(HeaderV1::Tick);
            let known = approvals.iter().filter(|one| !one.is_forgotten(bench.now_ns)).count();
            prop_assert_eq!(bench.ledger.approvals().count(), known);
            prop_assert!(known <= Table::Approvals.capacity());
        }
    }
}

#[test]
fn an_approver_can_extend_the_lifetime_of_an_approval() {
    for (wait_s, verdict) in [(59, Verdict::Allow), (60, Verdict::Escalate)] {
        let mut bench = Bench::ready();
        let lease_request = |bench: &mut Bench| {
            let mut decide = bench.decision("a");
            decide.evaluation.verdict = VerdictOrAllow(Verdict::Escalate);
            decide.review.ttl_s = 10;
            bench.decide(decide).verdict
        };
        let approval = bench.ledger.leaf_count();
        lease_request(&mut bench);
        bench.apply(HeaderV1::DecideApproval(ApprovalDecisionV1 { ttl_s: 60, ..bench.review(approval, true, "ann") }));

        bench.now_ns += wait_s * SECOND_NS;
        assert_eq!(lease_request(&mut bench), verdict);
    }
}

#[test]
fn a_closed_approval_allows_nothing_and_does_not_count_towards_any_limit() {
    let mut bench = Bench::ready();
    for _ in 0..=APPROVALS_PER_USER_HOUR_MAX {
        let mut decide = bench.decision(AGENTS[0]);
        decide.evaluation.verdict = VerdictOrAllow(Verdict::Escalate);
        decide.review.digest = id(ACTIONS[0]);
        decide.review.ttl_s = 3_600;
        let leaf_index = bench.ledger.leaf_count();
        let decided = bench.decide(decide);
        assert_eq!(decided.verdict, Verdict::Escalate, "{decided:?}");
        let approver = nethical_protocol::ids::KeyedId::NONE;
        let close = ApprovalDecisionV1 { approver, ..bench.review(leaf_index, false, "ann") };
        let outcome = bench.apply(HeaderV1::DecideApproval(close)).outcome;
        assert!(matches!(&outcome, OutcomeV1::Reviewed(now) if now.state.as_str() == "closed"), "{outcome:?}");
        let late = bench.apply(HeaderV1::DecideApproval(bench.review(leaf_index, true, "ann"))).outcome;
        assert!(matches!(late, OutcomeV1::Conflict { .. }), "{late:?}");
    }
}
