//! End-to-end tests for differentially private statistics, which are authorized like actions and
//! charged to a privacy budget. This file also tests settling reservations over HTTP and QUIC.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use nethical_client::{Action, ActionKind, ActionOutcome, Client, Code, Cost, DecisionId, Protocol, SettlementState};
use nethical_tests::cluster::Cluster;
use nethical_tests::shared;

/// Returns a UUIDv7 with the current timestamp. `number` fills the last digits to make it unique.
fn fresh_id(number: u32) -> String {
    let ms = now_ns() / 1_000_000;
    format!("{:08x}-{:04x}-7000-8000-{number:012x}", ms >> 16, ms & 0xffff)
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_nanos() as u64
}

fn decide(cluster: &Cluster, tenant: &str, count: usize) {
    let line = |number: usize| {
        let name = if number.is_multiple_of(3) { "shell" } else { "find" };
        json!({ "tenant": tenant, "agent_id": format!("a{}", number % 20), "kind": "tool_call", "name": name, "args": {} })
    };
    let body = json!({ "actions": (0..count).map(line).collect::<Vec<_>>() }).to_string();
    let (status, answer) = cluster.post(1, "/v1/decisions:batch", body.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
}

fn run_ok(cluster: &Cluster, args: &[&str]) -> Value {
    let (code, answer) = cluster.cli(2, args).expect("it runs");
    assert_eq!(code, 0, "{args:?}: {answer}");
    answer
}

fn export(cluster: &Cluster, node: u16, query: &str, body: &Value) -> (u16, Value) {
    cluster.post(node, &format!("/v1/stats?{query}"), body.to_string().as_bytes()).expect("an answer")
}

fn set_budget(cluster: &Cluster, tenant: &str, micros: &str) {
    run_ok(
        cluster,
        &["limit", "set", tenant, "privacy", "--lifetime", micros, "--unit", "epsilon_micros", "--key", "agent"],
    );
}

/// The test uses ε = 10 and lets each agent contribute at most 1 to a count. The probability that a
/// count has non-zero noise is then only 1 in 11,000.
#[test]
fn noisy_counts_are_close_to_the_bounded_counts_and_no_other_statistics_are_returned() {
    let cluster = &shared::cluster();
    run_ok(cluster, &["tenant", "put", "bounded", "--privacy-mode", "differential"]);
    set_budget(cluster, "bounded", "20000000");
    decide(cluster, "bounded", 60);

    let stats = ["stats", "--tenant", "bounded"];
    assert_eq!(cluster.cli(1, &stats).expect("it runs").0, 3, "exact counts are forbidden");

    let noise = ["--epsilon", "10", "--per-agent", "1"];
    let view = run_ok(cluster, &[&stats[..], &noise[..], &["--by", "verdict"][..]].concat());
    let fields: Vec<&String> = view.as_object().expect("an object").keys().collect();
    assert!(fields.iter().all(|field| ["from", "to", "rows", "noise", "decision"].contains(&field.as_str())), "{view}");
    assert_counts(&view, &[("allow", 20), ("restrict", 0), ("escalate", 0), ("block", 0), ("terminate", 0)]);

    let by_tool = ["--by", "tool", "--tool", "shell", "--group", "shell", "--group", "unused"];
    let view = run_ok(cluster, &[&stats[..], &noise[..], &by_tool[..]].concat());
    assert_counts(&view, &[("shell", 20), ("unused", 0), ("(other)", 0)]);
}

#[test]
fn a_tenant_that_requires_differential_privacy_gets_a_compliance_report() {
    let cluster = &shared::cluster();
    run_ok(cluster, &["tenant", "put", "dp-report", "--privacy-mode", "differential"]);
    decide(cluster, "dp-report", 3);

    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("report.html");
    let out = file.to_str().expect("UTF-8");
    run_ok(cluster, &["audit", "report", "--tenant", "dp-report", "--since", "1h", "--out", out]);
    assert!(std::fs::read_to_string(&file).expect("a report").contains("dp-report"));
}

fn assert_counts(view: &Value, expected: &[(&str, i64)]) {
    let rows = view["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), expected.len(), "{view}");
    for (row, (group, count)) in rows.iter().zip(expected) {
        assert_eq!(row["group"], *group, "{view}");
        assert!(row["decisions"].as_i64().expect("a count").abs_diff(*count) <= 2, "{view}");
    }
}

#[test]
fn the_privacy_budget_is_charged_before_noise_is_drawn_and_a_retry_gets_the_same_counts() {
    let cluster = &shared::cluster();
    run_ok(cluster, &["tenant", "put", "p", "--privacy-mode", "differential"]);
    decide(cluster, "p", 60);

    let past = "tenant=p&by=verdict&to=2020-01-01";
    let body = |number: u32| json!({ "epsilon_micros": 400_000, "request_id": fresh_id(number) });
    assert_eq!(export(cluster, 1, "tenant=nobody", &body(1)).1["code"], "unknown-tenant");
    let (status, problem) = export(cluster, 1, past, &body(1));
    assert_eq!((status, &problem["code"]), (422, &json!("no-privacy-budget")), "{problem}");
    set_budget(cluster, "p", "1000000");
    assert_eq!(export(cluster, 1, "tenant=p", &body(1)).0, 400, "a request id needs a period that has ended");

    let first = body(2);
    let (status, view) = export(cluster, 1, past, &first);
    assert_eq!(status, 200, "{view}");
    assert_eq!((&view["noise"]["scale_thousandths"], &view["noise"]["half_width_95"]), (&json!(25_000), &json!(75)));
    let left = |view: &Value| view["decision"]["quota"][0]["remaining"].as_u64();
    assert_eq!(left(&view), Some(600_000));
    for node in [2, 3, 1] {
        let (status, again) = export(cluster, node, past, &first);
        assert_eq!((status, &again["rows"], left(&again)), (200, &view["rows"], Some(600_000)), "{again}");
        assert_eq!(again["decision"]["replayed"], true);
    }
    let mut other = first.clone();
    other["epsilon_micros"] = 1_000.into();
    assert_eq!(export(cluster, 2, past, &other).0, 409, "one request id has one answer");

    let (status, second) = export(cluster, 3, "tenant=p", &json!({ "epsilon_micros": 400_000 }));
    assert_eq!((status, left(&second)), (200, Some(200_000)), "{second}");
    let (status, denied) = export(cluster, 3, past, &body(4));
    assert_eq!((status, &denied["code"], &denied["rows"]), (403, &json!("export-denied"), &Value::Null), "{denied}");
    let (code, _) = cluster.cli(1, &["stats", "--tenant", "p", "--epsilon", "0.5"]).expect("it runs");
    assert_eq!(code, 3, "0.2 is left and 0.5 was asked for");

    let thief = json!({ "tenant": "p", "agent_id": "nethical:export", "kind": "data_access", "name": "x", "args": {} });
    assert_eq!(cluster.post(1, "/v1/decisions", thief.to_string().as_bytes()).expect("an answer").0, 400);
    run_ok(cluster, &["agent", "quarantine", "p", "nethical:export", "--reason", "audit"]);
    let (status, held) = export(cluster, 1, past, &json!({ "epsilon_micros": 1_000 }));
    assert!(status == 403 && held.to_string().contains("agent-state"), "{held}");
}

/// Submits an action that reserves tokens, and returns the decision id.
async fn reserve(client: &Client) -> DecisionId {
    let call = Action {
        tenant: "s".into(),
        agent: "a".into(),
        kind: ActionKind::ModelCall,
        name: "chat".into(),
        args_json: "{}".into(),
        context_json: "{}".into(),
        cost: vec![Cost { unit: "tokens".into(), amount: 400, ttl_s: 600 }],
        ..Action::default()
    };
    let decided = client.decide(vec![call]).await.remove(0).result.expect("a decision");
    assert!(decided.allowed, "{decided:?}");
    decided.decision_id
}

#[tokio::test]
async fn a_reservation_is_settled_over_either_protocol_and_from_the_command_line() {
    let cluster = &shared::cluster();
    run_ok(cluster, &["tenant", "put", "s"]);
    run_ok(cluster, &["limit", "set", "s", "tokens", "--budget", "1000", "--window", "86400", "--unit", "tokens"]);
    let used = |amount| ActionOutcome::Used(vec![("tokens".to_owned(), amount)]);
    for protocol in [Protocol::Quic, Protocol::Http] {
        let client = cluster.client(protocol, &[2, 3]).expect("a client");
        let id = reserve(&client).await;
        let settled = client.settle(id, used(30)).await.expect("settled");
        assert_eq!((settled.decision_id, settled.state, settled.replayed), (id, SettlementState::Committed, false));
        let again = client.settle(id, used(30)).await.expect("the same again");
        assert_eq!((again.replayed, &again.audit), (true, &settled.audit));
        let other = client.settle(id, ActionOutcome::Released).await.map_err(|problem| problem.code);
        assert_eq!(other, Err(Code::ReservationConflict));
        let unknown_unit = client.settle(id, ActionOutcome::Used(vec![("gold".to_owned(), 1)])).await;
        assert_eq!(unknown_unit.map_err(|problem| problem.code), Err(Code::MalformedRequest));
    }
    let id = reserve(&cluster.client(Protocol::Http, &[1]).expect("a client")).await.to_string();
    let settled = run_ok(cluster, &["limit", "settle", &id, "--release", "--protocol", "quic"]);
    assert_eq!((&settled["state"], &settled["quota"][0]["remaining"]), (&json!("released"), &json!(940)), "{settled}");
    let (code, _) = cluster.cli(3, &["limit", "settle", &id, "--commit", "tokens=1"]).expect("it runs");
    assert_eq!(code, 1, "the first settlement is final");
    let (code, _) = cluster.cli(3, &["limit", "settle", &id]).expect("it runs");
    assert_eq!(code, 2, "either --commit or --release is required");
}
