//! Tests of which decisions make a destination known, and of how long it stays known.

use nethical_ledger::command::{DecideV1, HeaderV1, TransferV1, VerdictOrAllow};
use nethical_ledger::ledger::Ledger;
use nethical_protocol::control::ControlFact;
use nethical_protocol::decision::Verdict;
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::bench::{Bench, actor, id};
use crate::handoff::{begin, hand_over, sibling};
use crate::transfer::step;

const HOST: u64 = 7;

/// Builds a command in which agent `a` contacts [`HOST`] and the policy's verdict is `verdict`.
fn contact(bench: &Bench, verdict: Verdict) -> DecideV1 {
    let mut decide = bench.decision("a");
    decide.destinations = vec![HOST];
    decide.evaluation.verdict = VerdictOrAllow(verdict);
    decide
}

fn knows(ledger: &Ledger, agent: &str) -> bool {
    ledger.known_destinations(&actor("t", agent)).is_some_and(|known| known.contains_all(&[HOST]))
}

fn taught() -> Bench {
    let mut bench = Bench::ready();
    bench.decide(contact(&bench, Verdict::Allow));
    assert!(knows(&bench.ledger, "a") && !knows(&bench.ledger, "b"));
    bench
}

#[test]
fn blocked_actions_and_dry_runs_teach_nothing() {
    let mut bench = Bench::ready();
    let dry_run = bench.ledger.dry_run(bench.now_ns, &contact(&bench, Verdict::Allow)).expect("a decision");
    assert_eq!(dry_run.verdict, Verdict::Allow);
    bench.decide(contact(&bench, Verdict::Block));
    bench.apply(HeaderV1::PlaceHold(bench.order("a", HoldEffect::Block, 0)));
    bench.decide(contact(&bench, Verdict::Allow));
    assert!(!knows(&bench.ledger, "a"));
}

#[test]
fn an_escalated_action_teaches_only_if_it_is_approved() {
    for approves in [false, true] {
        let mut bench = Bench::ready();
        let approval = bench.ledger.leaf_count();
        bench.decide(contact(&bench, Verdict::Escalate));
        bench.decide(contact(&bench, Verdict::Escalate));
        assert!(!knows(&bench.ledger, "a"), "the approval is pending");

        bench.apply(HeaderV1::DecideApproval(bench.word(approval, approves, "ann")));
        bench.decide(contact(&bench, Verdict::Escalate));
        assert_eq!(knows(&bench.ledger, "a"), approves);
    }
}

#[test]
fn destinations_survive_a_snapshot_and_a_handoff() {
    let mut source = taught();
    let restored = Ledger::from_bytes(&source.ledger.to_bytes().expect("a snapshot")).expect("a ledger");
    assert!(knows(&restored, "a"));
    assert_eq!(restored.digest(), source.ledger.digest());

    let mut receiver = sibling(&source);
    hand_over(7, &mut source, &mut receiver);
    assert!(knows(&receiver.ledger, "a") && !knows(&source.ledger, "a"));
}

#[test]
fn destinations_are_erased_with_their_agent_or_tenant_even_during_a_handoff() {
    for fact in [ControlFact::Erase { tenant: id("t"), subject: id("a") }, ControlFact::TenantEnded(id("t"))] {
        let mut bench = taught();
        bench.fact(fact.clone());
        assert!(!knows(&bench.ledger, "a"));

        let mut source = taught();
        let mut receiver = sibling(&source);
        begin(7, &mut source, &mut receiver);
        receiver.now_ns += 1;
        receiver.fact(fact);
        assert!(step(&mut receiver, TransferV1::Adopt));
        assert!(!knows(&receiver.ledger, "a"));
    }
}
