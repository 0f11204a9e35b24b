//! Tests what each caller may do through a door, whatever the protocol.

use std::time::Duration;

use nethical_protocol::api::{ApprovalWord, EntryQuery, KeySpec, Reach};
use nethical_protocol::control::{HoldScope, HoldSpec, Proof, TenantSpec};
use nethical_protocol::decision::ActionOutcome;

use super::*;
use crate::door::scripted::{Scripted, action, decision};

fn as_caller(script: &Arc<Scripted>, key: &str) -> Arc<dyn Governor> {
    let governor: Arc<dyn Governor> = script.clone();
    let caller = match key {
        "developer" => Caller::root(DEVELOPER),
        "admin-token" => Caller::root(key),
        "" => Caller::public(),
        key => governor.identify(&Proof::Key(key.to_owned())).expect("a scripted key"),
    };
    Scoped::at(&governor, Arc::new(caller), Place::default())
}

fn code<T>(answer: Result<T, Problem>) -> Option<Code> {
    answer.err().map(|problem| problem.code)
}

#[tokio::test]
async fn an_action_is_decided_only_for_the_callers_own_agents() {
    for (key, expected) in [
        ("developer", None),
        ("gateway.airline", None),
        ("gateway.", None),
        ("agent.airline", None),
        ("gateway.bank", Some(Code::Forbidden)),
        ("auditor.airline", Some(Code::Forbidden)),
        ("zone_admin.", Some(Code::Forbidden)),
        ("", Some(Code::Unauthenticated)),
    ] {
        let script = Scripted::deciding(vec![Ok(decision("b"))]);
        let stranger = nethical_protocol::action::Action { agent: "other".into(), ..action("a") };
        let asked = if key == "developer" { vec![action("b")] } else { vec![stranger, action("b")] };
        let mut answers = as_caller(&script, key).decide(asked, Duration::from_secs(1)).await;
        let last = answers.pop().expect("an answer");
        assert_eq!((last.request_id.as_str(), code(last.result)), ("b", expected), "{key}");
        if let Some(first) = answers.pop() {
            assert!(first.result.is_err(), "{key} asks for agent-* alone");
        }
    }
}

#[tokio::test]
async fn a_callers_questions_are_narrowed_to_its_tenant_and_others_are_refused() {
    let script = Scripted::deciding(vec![]);
    let auditor = as_caller(&script, "auditor.airline");
    assert!(auditor.entries(EntryQuery::default()).await.is_ok());
    assert!(script.calls().last().is_some_and(|call| call.contains("airline")), "{:?}", script.calls());
    let of_bank = EntryQuery { tenant: Some("bank".into()), ..EntryQuery::default() };
    assert_eq!(code(auditor.entries(of_bank).await), Some(Code::Forbidden));
    assert_eq!(code(auditor.policy().await), Some(Code::Forbidden), "policies are of the zone");
    let id = decision("x").decision_id;
    assert!(auditor.receipt(id).await.is_ok());
    let other = as_caller(&script, "auditor.bank");
    assert_eq!(code(other.receipt(id).await), Some(Code::NotFound), "not even that it exists");
    let gateway = as_caller(&script, "gateway.airline");
    let of_other = DecisionId { leaf_index: 7, ..id };
    assert!(gateway.settle(id, ActionOutcome::Released).await.is_ok());
    assert_eq!(code(gateway.settle(of_other, ActionOutcome::Released).await), Some(Code::NotFound), "not its agent");
    let gateway = as_caller(&script, "gateway.bank");
    assert_eq!(code(gateway.settle(id, ActionOutcome::Released).await), Some(Code::NotFound));
    assert_eq!(code(gateway.put_tenant(TenantSpec::named("x")).await), Some(Code::Forbidden));
}

#[tokio::test]
async fn a_persons_word_counts_under_the_name_of_the_credential() {
    let script = Scripted::deciding(vec![]);
    let word = |approver: &str| {
        let (id, reason) = (decision("x").decision_id, String::new());
        ApprovalWord { id, approves: true, approver: approver.into(), reason, reach: Reach::default() }
    };
    let operator = as_caller(&script, "operator.airline");
    assert!(operator.decide_approval(word("")).await.is_ok());
    assert!(script.calls().last().is_some_and(|call| call.contains("ann")), "{:?}", script.calls());
    assert_eq!(code(operator.decide_approval(word("bob")).await), Some(Code::Forbidden));
    assert!(as_caller(&script, "developer").decide_approval(word("bob")).await.is_ok());
    let hold = HoldSpec::new(HoldScope::All);
    assert_eq!(code(operator.place_hold(hold).await), Some(Code::Forbidden), "everything is more than a tenant");
}

#[tokio::test]
async fn a_hold_has_the_authority_of_the_credential_and_none_that_the_request_claims() {
    let script = Scripted::deciding(vec![]);
    for (key, is_cluster_wide) in [("operator.airline", false), ("zone_admin.", true)] {
        let mut hold = HoldSpec::new(HoldScope::Tenant { tenant: "airline".into() });
        hold.authority.is_cluster_wide = !is_cluster_wide;
        let caller = as_caller(&script, key);
        let expected = format!("is_cluster_wide: {is_cluster_wide}");
        let is_passed_on = || script.calls().last().is_some_and(|call| call.contains(&expected));
        assert!(caller.place_hold(hold.clone()).await.is_ok() && is_passed_on(), "{key}");
        assert!(caller.lift_hold(hold).await.is_ok() && is_passed_on(), "{key}");
    }
}

#[tokio::test]
async fn nobody_creates_a_credential_that_may_do_more_than_its_own() {
    let script = Scripted::deciding(vec![]);
    let spec = |role, tenant: &str| KeySpec {
        name: "x".into(),
        role,
        tenant: tenant.into(),
        agents: vec![],
        ttl_s: 0,
        certificate: None,
    };
    let admin = as_caller(&script, "tenant_admin.airline");
    assert!(admin.create_key(spec(Role::Operator, "")).await.is_ok());
    assert!(script.calls().last().is_some_and(|call| call.contains("airline")), "its own tenant");
    assert_eq!(code(admin.create_key(spec(Role::Operator, "bank")).await), Some(Code::Forbidden));
    assert_eq!(code(admin.create_key(spec(Role::ZoneAdmin, "")).await), Some(Code::Forbidden));
    let claimed = || KeySpec { certificate: Some("spiffe://bank/gateway".into()), ..spec(Role::Gateway, "airline") };
    assert_eq!(code(admin.create_key(claimed()).await), Some(Code::Forbidden));
    assert!(as_caller(&script, "zone_admin.").create_key(claimed()).await.is_ok());
    let operator = as_caller(&script, "operator.airline");
    assert_eq!(code(operator.create_key(spec(Role::Auditor, "")).await), Some(Code::Forbidden));
}

#[tokio::test]
async fn a_revoked_credential_is_refused_in_the_middle_of_its_work() {
    let script = Scripted::deciding(vec![Ok(decision("a")), Ok(decision("b"))]);
    let gateway = as_caller(&script, "gateway.airline");
    let decide = || gateway.decide(vec![action("a")], Duration::from_secs(1));
    assert!(decide().await.remove(0).result.is_ok());
    script.revoke();
    assert_eq!(code(decide().await.remove(0).result), Some(Code::Unauthenticated));
    assert_eq!(script.signers(), ["gateway.airline"]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_passes_at_the_doors_rate_and_another_tenant_does_not_wait() {
    let governor: Arc<dyn Governor> = Scripted::deciding((0..12).map(|_| Ok(decision(""))).collect());
    let rates = Rates::new(10, Arc::default(), Arc::new(nethical_world::clock::RealClock::new()));
    let place = Place { rates: Some(rates), ..Place::default() };
    let decided = async |key: &str, count, deadline_ms| {
        let caller = governor.identify(&Proof::Key(key.to_owned())).expect("a scripted key");
        let own = nethical_protocol::action::Action { tenant: caller.tenant.clone().expect("a tenant"), ..action("a") };
        let scoped = Scoped::at(&governor, Arc::new(caller), place.clone());
        let answers = scoped.decide(vec![own; count], Duration::from_millis(deadline_ms)).await;
        answers.into_iter().map(|answer| code(answer.result)).collect::<Vec<_>>()
    };
    let (batch, behind, other) = tokio::join!(
        decided("gateway.airline", 15, 1_900),
        decided("agent.airline", 1, 200),
        decided("gateway.bank", 1, 200)
    );
    let late = Some(Code::Overloaded);
    assert_eq!((&batch[..10], &batch[10..]), (&[None; 10][..], &[late; 5][..]));
    assert_eq!((behind, other), (vec![late], vec![None]));
}

/// Decides one action for each of these tenants. Returns the error codes.
async fn decided_at(place: &Place, governor: &Arc<dyn Governor>, key: &str, tenants: &[&str]) -> Vec<Option<Code>> {
    let caller = governor.identify(&Proof::Key(key.to_owned())).expect("a scripted key");
    let own = |tenant: &&str| nethical_protocol::action::Action { tenant: (*tenant).to_owned(), ..action("a") };
    let scoped = Scoped::at(governor, Arc::new(caller), place.clone());
    let answers = scoped.decide(tenants.iter().map(own).collect(), Duration::from_millis(700)).await;
    answers.into_iter().map(|answer| code(answer.result)).collect()
}

fn door_of_ten_a_second() -> (Place, Arc<dyn Governor>) {
    let rates = Rates::new(10, Arc::default(), Arc::new(nethical_world::clock::RealClock::new()));
    let governor = Scripted::deciding((0..12).map(|_| Ok(decision(""))).collect());
    (Place { rates: Some(rates), ..Place::default() }, governor)
}

#[tokio::test(start_paused = true)]
async fn tenants_in_one_batch_have_their_own_rates() {
    let (place, governor) = door_of_ten_a_second();
    let tenants = ["airline", "airline", "airline", "airline", "airline", "bank", "airline"];
    let late = Some(Code::Overloaded);
    assert_eq!(decided_at(&place, &governor, "gateway.", &tenants).await, [None, None, None, None, late, None, late]);
}

#[tokio::test(start_paused = true)]
async fn a_credential_does_not_wait_behind_the_whole_flood_of_another_one() {
    let (place, governor) = door_of_ten_a_second();
    let one = |key| decided_at(&place, &governor, key, &["airline"]);
    let flood = futures::future::join_all((0..20).map(|_| one("agent.airline")));
    let (flood, other) = tokio::join!(flood, one("gateway.airline"));
    assert_eq!((&flood[19][..], other), (&[Some(Code::Overloaded)][..], vec![None]));
}

#[tokio::test]
async fn a_revocation_outlasts_a_lost_leader_and_a_silent_node() {
    use nethical_protocol::control::{AckState, ControlAck};
    let revision = nethical_protocol::ids::ControlRevision(1);
    let ack = |state| Ok(ControlAck { revision, state, awaiting: vec![], nodes: vec![] });
    let failed = |code| Err(Problem::new(code, "no answer"));
    let answers =
        [failed(Code::OutcomeUnknown), failed(Code::NoQuorum), ack(AckState::Pending), ack(AckState::Acknowledged)];
    let answers = parking_lot::Mutex::new(answers.into_iter());
    let told =
        admit::in_force(|| futures::FutureExt::boxed(std::future::ready(answers.lock().next().expect("an answer"))))
            .await;
    assert_eq!(told, ack(AckState::Acknowledged));
}
