//! Tests retries against scripted listeners, checking the choice of node, the request ids and the
//! final result.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use nethical_protocol::decision::SettlementState;
use nethical_protocol::decision::*;
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, LogId};

use super::*;

mod breakers;

type Log = Arc<Mutex<Vec<(usize, Vec<String>)>>>;
type Script = VecDeque<Result<Vec<Result<(), Problem>>, ClientError>>;

/// A fake listener that responds according to a script and hangs once the script is exhausted. It
/// records every call.
struct Scripted {
    number: usize,
    script: Mutex<Script>,
    log: Log,
    /// The listener that this listener reports as the partition leader.
    leader: Option<usize>,
}

impl Transport for Scripted {
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> Attempt<'_> {
        let ids: Vec<String> = actions.iter().map(|action| action.request_id.clone()).collect();
        self.log.lock().expect("log").push((self.number, ids.clone()));
        let next = self.script.lock().expect("script").pop_front();
        Box::pin(async move {
            let Some(next) = next else {
                sleep(deadline).await;
                return Err(ClientError::Lost("silence".into()));
            };
            let answers = ids.into_iter().zip(next?);
            let answers =
                answers.map(|(id, result)| ItemAnswer { result: result.map(|()| decision(&id)), request_id: id });
            let leaders = self.leader.iter().map(|leader| (GroupId(2), format!("node:{leader}"))).collect();
            Ok(DecidedV1 { answers: answers.collect(), leaders })
        })
    }

    fn settle(&self, decision: DecisionId, outcome: ActionOutcome, deadline: Duration) -> SettleAttempt<'_> {
        self.log.lock().expect("log").push((self.number, vec![format!("{decision} {outcome:?}")]));
        let next = self.script.lock().expect("script").pop_front();
        Box::pin(async move {
            let Some(next) = next else {
                sleep(deadline).await;
                return Err(ClientError::Lost("silence".into()));
            };
            next?.remove(0).map(|()| settlement(decision)).map_err(ClientError::Refused)
        })
    }
}

fn settlement(decision_id: DecisionId) -> Settlement {
    let audit = AuditPosition { log: "dev/p/2/1".into(), leaf_index: 2, leaf_hash: String::new(), receipt: None };
    let state = SettlementState::Committed;
    let quota = vec![];
    Settlement {
        decision_id,
        state,
        quota,
        settled_at_ns: 1,
        replayed: false,
        charged: Default::default(),
        estimated: false,
        cost_source: None,
        audit,
    }
}

fn decision(request_id: &str) -> Decision {
    Decision {
        request_id: request_id.to_owned(),
        decision_id: DecisionId { log: LogId { group: GroupId(2), era: 1 }, leaf_index: 1 },
        verdict: Verdict::Allow,
        allowed: true,
        reasons: vec![],
        obligations: vec![],
        transform: None,
        risk: Risk { score: 0, tier: "low".into(), factors: vec![] },
        agent: AgentSummary { state: AgentStatus::Active, epoch: 1 },
        quota: vec![],
        retry_after_ms: None,
        revision: Revision {
            policy: ControlRevision(1),
            control: ControlRevision(1),
            bundle: String::new(),
            tenant_bundle: None,
        },
        decided_at_ns: 1,
        reservation: None,
        approval: None,
        degraded: false,
        observed: None,
        replayed: false,
        audit: AuditPosition { log: "dev/p/2/1".into(), leaf_index: 1, leaf_hash: String::new(), receipt: None },
        findings: Vec::new(),
    }
}

fn actions(ids: &[&str]) -> Vec<Action> {
    let line = r#"{"tenant":"t","agent_id":"a","kind":"message","name":"n"}"#;
    let action = crate::action::from_line(line).expect("a line");
    ids.iter().map(|id| Action { request_id: (*id).to_owned(), ..action.clone() }).collect()
}

fn policy(overall_ms: u64) -> Policy {
    Policy {
        overall: Duration::from_millis(overall_ms),
        attempt: Duration::from_millis(overall_ms),
        pause: Duration::from_millis(2),
        pause_max: Duration::from_millis(10),
        rest: Duration::from_millis(LONG_MS),
        follows_leaders: true,
    }
}

fn servers(scripts: Vec<Script>, overall_ms: u64) -> (ServerPool, Log) {
    let configured = scripts.len();
    cluster(scripts, configured, None, policy(overall_ms))
}

/// Creates the listeners `http://node:0`, `http://node:1` and so on. The first `configured`
/// listeners are the client's endpoints, and the rest are reachable only through redirects. Every
/// listener except `leader` reports that it forwarded the call to `leader`.
fn cluster(scripts: Vec<Script>, configured: usize, leader: Option<usize>, policy: Policy) -> (ServerPool, Log) {
    let log = Log::default();
    let mut all = scripts.into_iter().enumerate().map(|(number, script)| {
        let script = Mutex::new(script);
        let leader = leader.filter(|leader| *leader != number);
        let server: Box<dyn Transport> = Box::new(Scripted { number, script, log: log.clone(), leader });
        (format!("http://node:{number}"), server)
    });
    let servers = all.by_ref().take(configured).collect();
    let others = Mutex::new(all.collect::<BTreeMap<_, _>>());
    let connect: Connect = Box::new(move |endpoint| others.lock().expect("others").remove(endpoint));
    (ServerPool::new(servers, connect, policy), log)
}

fn problem(code: Code) -> Problem {
    Problem::new(code, "scripted")
}

fn codes(answers: &[ItemAnswer]) -> Vec<Option<Code>> {
    answers.iter().map(|answer| answer.result.as_ref().err().map(|problem| problem.code)).collect()
}

fn attempts_made(log: &Log) -> Vec<(usize, Vec<String>)> {
    log.lock().expect("log").clone()
}

fn ids(server: usize, ids: &[&str]) -> (usize, Vec<String>) {
    (server, ids.iter().map(|id| (*id).to_owned()).collect())
}

const LONG_MS: u64 = 60_000;

#[tokio::test]
async fn unsent_actions_go_to_the_next_node_with_the_same_ids() {
    let down: Script = [Err(ClientError::NotSent("refused".into()))].into();
    let up: Script = [Ok(vec![Ok(()), Ok(())]), Ok(vec![Ok(())])].into();
    let (servers, log) = servers(vec![down, up], LONG_MS);
    assert_eq!(codes(&servers.decide(actions(&["x", "y"])).await), [None, None]);
    servers.decide(actions(&["z"])).await;
    assert_eq!(
        attempts_made(&log),
        [ids(0, &["x", "y"]), ids(1, &["x", "y"]), ids(1, &["z"])],
        "and the node that works is kept"
    );
}

#[tokio::test]
async fn lost_calls_and_unknown_outcomes_are_retried_with_the_same_ids() {
    let first: Script = [Err(ClientError::Lost("cut".into())), Ok(vec![Ok(())])].into();
    let second: Script = [Ok(vec![Err(problem(Code::OutcomeUnknown))])].into();
    let (servers, log) = servers(vec![first, second], LONG_MS);
    assert_eq!(codes(&servers.decide(actions(&["x"])).await), [None]);
    assert_eq!(attempts_made(&log), [ids(0, &["x"]), ids(1, &["x"]), ids(0, &["x"])]);
}

#[tokio::test]
async fn only_items_without_a_final_result_are_retried() {
    let first: Script = [Ok(vec![
        Ok(()),
        Err(problem(Code::NoQuorum)),
        Err(problem(Code::RequestConflict)),
        Err(problem(Code::RequestTooOld)),
    ])]
    .into();
    let second: Script = [Ok(vec![Ok(())])].into();
    let (servers, log) = servers(vec![first, second], LONG_MS);
    let answers = servers.decide(actions(&["a", "b", "c", "d"])).await;
    assert_eq!(codes(&answers), [None, None, Some(Code::RequestConflict), Some(Code::RequestTooOld)]);
    let order: Vec<_> = answers.iter().map(|answer| answer.request_id.as_str()).collect();
    assert_eq!(order, ["a", "b", "c", "d"]);
    assert_eq!(attempts_made(&log), [ids(0, &["a", "b", "c", "d"]), ids(1, &["b"])]);
}

#[tokio::test]
async fn a_refusal_of_the_whole_call_is_final_and_a_retryable_error_is_not() {
    let refusing: Script = [Err(ClientError::Refused(problem(Code::UnknownTenant)))].into();
    let (servers_refusing, log) = servers(vec![refusing], LONG_MS);
    assert_eq!(codes(&servers_refusing.decide(actions(&["x"])).await), [Some(Code::UnknownTenant)]);
    assert_eq!(attempts_made(&log).len(), 1);
    let shedding: Script = [Err(ClientError::Refused(problem(Code::Overloaded))), Ok(vec![Ok(())])].into();
    let (servers_shedding, _) = servers(vec![shedding], LONG_MS);
    assert_eq!(codes(&servers_shedding.decide(actions(&["x"])).await), [None]);
}

#[tokio::test]
async fn giving_up_reports_an_unknown_outcome_if_an_attempt_may_have_taken_effect() {
    let lost: Script =
        [Err(ClientError::Lost("cut".into())), Ok(vec![Err(problem(Code::NoQuorum).retry_after_ms(LONG_MS * 2))])]
            .into();
    let (lossy, _) = servers(vec![lost], 1_000);
    assert_eq!(codes(&lossy.decide(actions(&["x"])).await), [Some(Code::OutcomeUnknown)]);
    let shed: Script = [Ok(vec![Err(problem(Code::NoQuorum).retry_after_ms(LONG_MS * 2))])].into();
    let (shedding, _) = servers(vec![shed], 1_000);
    assert_eq!(
        codes(&shedding.decide(actions(&["x"])).await),
        [Some(Code::NoQuorum)],
        "the error reports that the request had no effect"
    );
    let elsewhere: Script = [
        Err(ClientError::Lost("cut".into())),
        Err(ClientError::Refused(problem(Code::Unauthenticated))),
        Ok(vec![Ok(())]),
    ]
    .into();
    let (passing, _) = servers(vec![elsewhere], LONG_MS);
    assert_eq!(codes(&passing.decide(actions(&["x"])).await), [None], "a node that refuses the caller settles nothing");
}

#[tokio::test]
async fn unresponsive_nodes_cause_an_unknown_outcome_at_the_overall_deadline() {
    let (servers, _) = servers(vec![Script::new(), Script::new()], 50);
    assert_eq!(codes(&servers.decide(actions(&["x"])).await), [Some(Code::OutcomeUnknown)]);
}

#[tokio::test]
async fn requested_delays_are_respected_and_an_empty_budget_slows_retries() {
    let (servers, _) = servers(vec![Script::new()], LONG_MS);
    let wait = Duration::from_secs(3);
    let mut walk = servers.routes.begin(servers.routes.route(&[]), std::iter::empty()).expect("a closed breaker");
    walk.steps = 1;
    assert!(servers.retry_delay(&walk, Some(wait)) >= wait, "never earlier than asked");
    while servers.try_spend_budget() {}
    assert!(servers.retry_delay(&walk, None) >= servers.policy.pause_max, "no budget left: the slowest pace");
    for _ in 0..BUDGET_PER_RETRY {
        servers.refill_budget();
    }
    assert!(servers.retry_delay(&walk, None) <= servers.policy.pause, "ten answers earn one quick retry");
}

#[tokio::test(start_paused = true)]
async fn retries_after_overload_wait_for_a_permit_and_first_attempts_do_not() {
    let shedding: Script = [Ok(vec![Err(problem(Code::Overloaded))]), Ok(vec![Ok(())])].into();
    let (servers, log) = servers(vec![shedding, Script::new()], 1_000);
    let _other_retries = servers.overload_retries.acquire_many(OVERLOAD_RETRIES_MAX as u32).await.expect("permits");

    assert_eq!(codes(&servers.decide(actions(&["x"])).await), [Some(Code::Overloaded)]);
    assert_eq!(codes(&servers.decide(actions(&["y"])).await), [None]);
    assert_eq!(attempts_made(&log), [ids(0, &["x"]), ids(0, &["y"])], "the node that shed a request has no cooldown");
}

#[tokio::test]
async fn a_retry_after_overload_needs_one_permit_for_each_action() {
    let shedding: Script = [Ok(vec![Err(problem(Code::Overloaded)); 2]), Ok(vec![Ok(()); 2])].into();
    let (servers, _) = servers(vec![shedding], 1_000);
    let _other_retries = servers.overload_retries.acquire_many(OVERLOAD_RETRIES_MAX as u32 - 1).await.expect("permits");

    assert_eq!(codes(&servers.decide(actions(&["x", "y"])).await), [Some(Code::Overloaded); 2]);
}

async fn settled(scripts: Vec<Script>, overall_ms: u64) -> (Option<Code>, Vec<usize>) {
    let (servers, log) = servers(scripts, overall_ms);
    let id = decision("x").decision_id;
    let answer = servers.settle(id, ActionOutcome::Released).await;
    assert!(attempts_made(&log).iter().all(|(_, label)| label == &[format!("{id} Released")]), "always the same");
    (answer.err().map(|problem| problem.code), attempts_made(&log).iter().map(|(server, _)| *server).collect())
}

#[tokio::test]
async fn settlements_are_retried_like_decisions() {
    let lost: Script = [Err(ClientError::Lost("cut".into())), Ok(vec![Ok(())])].into();
    let down: Script = [Err(ClientError::NotSent("refused".into()))].into();
    assert_eq!(settled(vec![lost, down], LONG_MS).await, (None, vec![0, 1, 0]));
    for code in [Code::ReservationExpired, Code::ReservationConflict, Code::NoReservation, Code::RequestTooOld] {
        let refusing: Script = [Ok(vec![Err(problem(code))])].into();
        assert_eq!(settled(vec![refusing], LONG_MS).await, (Some(code), vec![0]), "{code} is an answer");
    }
    let shed: Script = [Ok(vec![Err(problem(Code::Overloaded).retry_after_ms(LONG_MS * 2))])].into();
    assert_eq!(
        settled(vec![shed], 1_000).await,
        (Some(Code::Overloaded), vec![0]),
        "the error reports that the request had no effect"
    );
    let lost: Script =
        [Err(ClientError::Lost("cut".into())), Ok(vec![Err(problem(Code::Overloaded).retry_after_ms(LONG_MS * 2))])]
            .into();
    assert_eq!(settled(vec![lost], 1_000).await, (Some(Code::OutcomeUnknown), vec![0, 0]));
    assert_eq!(settled(vec![Script::new()], 50).await, (Some(Code::OutcomeUnknown), vec![0]));
}

fn redirect(to: &[usize], whole_tenant: bool) -> Result<(), Problem> {
    let endpoints = to.iter().map(|number| format!("http://node:{number}")).collect();
    let redirect = Some(Box::new(Redirect { home: "eu".into(), endpoints, whole_tenant }));
    Err(Problem { redirect, ..problem(Code::ResidencyRedirect) })
}

/// Returns one action per name, using the name as both the request id and the agent.
fn of_agents(names: &[&str]) -> Vec<Action> {
    actions(names).into_iter().map(|action| Action { agent: action.request_id.clone(), ..action }).collect()
}

fn allowing(calls: usize) -> Script {
    vec![Ok(vec![Ok(())]); calls].into()
}

fn order(log: &Log) -> Vec<usize> {
    attempts_made(log).iter().map(|(server, _)| *server).collect()
}

#[tokio::test]
async fn a_redirect_is_followed_and_remembered_for_its_agent_or_its_tenant() {
    let outside: Script =
        [Ok(vec![redirect(&[1], false), Ok(())]), Ok(vec![Ok(())]), Ok(vec![redirect(&[1], true)])].into();
    let (servers, log) = cluster(vec![outside, allowing(4)], 1, None, policy(LONG_MS));
    for names in [&["eu", "us"][..], &["eu", "us"], &["b"], &["c"]] {
        assert!(servers.decide(of_agents(names)).await.iter().all(|answer| answer.result.is_ok()));
    }
    let by_agent = [ids(0, &["eu", "us"]), ids(1, &["eu"]), ids(1, &["eu"]), ids(0, &["us"])];
    assert_eq!(attempts_made(&log), [&by_agent[..], &[ids(0, &["b"]), ids(1, &["b"]), ids(1, &["c"])]].concat());
}

#[tokio::test]
async fn a_cached_route_is_abandoned_only_when_it_is_unreachable() {
    let outside: Script = [Ok(vec![redirect(&[1], true)]), Ok(vec![redirect(&[2], true)])].into();
    let gone = Err(ClientError::NotSent("gone".into()));
    let inside: Script = [Ok(vec![Ok(())]), Ok(vec![Err(problem(Code::NoQuorum))]), Ok(vec![Ok(())]), gone].into();
    let (servers, log) = cluster(vec![outside, inside, allowing(1)], 1, None, policy(LONG_MS));
    for id in ["x", "y", "z"] {
        assert_eq!(codes(&servers.decide(actions(&[id])).await), [None]);
    }
    assert_eq!(order(&log), [0, 1, 1, 1, 1, 0, 2]);
}

#[tokio::test]
async fn redirect_loops_and_unusable_redirects_terminate() {
    let to = |other| -> Script { vec![Ok(vec![redirect(&[other], false)]); 9].into() };
    let (circle, log) = cluster(vec![to(1), to(0)], 1, None, policy(LONG_MS));
    assert_eq!(codes(&circle.decide(actions(&["x"])).await), [Some(Code::ResidencyRedirect)]);
    assert_eq!(order(&log), [0, 1, 0, 1, 0]);
    let (unfit, log) = servers(vec![to(7), to(7)], LONG_MS);
    assert_eq!(codes(&unfit.decide(actions(&["x"])).await), [Some(Code::ResidencyRedirect)]);
    assert_eq!(order(&log), [0, 1], "each configured listener is tried once");
}

#[tokio::test]
async fn settlements_follow_redirects_too() {
    let (servers, log) = cluster(vec![[Ok(vec![redirect(&[1], false)])].into(), allowing(2)], 1, None, policy(LONG_MS));
    for _ in 0..2 {
        servers.settle(decision("x").decision_id, ActionOutcome::Released).await.expect("a settlement");
    }
    assert_eq!(order(&log), [0, 1, 1]);
}

#[tokio::test]
async fn actions_go_to_the_leader_if_it_is_an_endpoint_and_following_is_enabled() {
    for (leader, follows_leaders, second) in [(1, true, 1), (7, true, 0), (1, false, 0)] {
        let policy = Policy { follows_leaders, ..policy(LONG_MS) };
        let (servers, log) = cluster(vec![allowing(3), allowing(3)], 2, Some(leader), policy);
        for name in ["a", "a", "b"] {
            servers.decide(of_agents(&[name])).await;
        }
        assert_eq!(order(&log), [0, second, 0]);
    }
}

#[tokio::test]
async fn the_first_endpoint_is_used_again_after_its_cooldown() {
    let first: Script = [Ok(vec![Err(problem(Code::NotReady))]), Ok(vec![Ok(())])].into();
    let policy = Policy { rest: Duration::ZERO, ..policy(LONG_MS) };
    let (servers, log) = cluster(vec![first, allowing(2)], 2, Some(7), policy);
    for id in ["x", "y"] {
        servers.decide(actions(&[id])).await;
    }
    assert_eq!(order(&log), [0, 1, 0]);
}
