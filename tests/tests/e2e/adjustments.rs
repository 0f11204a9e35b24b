//! End-to-end tests of adjustments: their effect on shared budgets, who may make them, and their
//! erasure.

use std::time::Duration;

use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, pause};
use nethical_tests::shared;

/// Enough agents to be spread over several partitions.
const AGENTS: [&str; 6] = ["ada", "bo", "cy", "di", "ed", "flo"];

fn run(cluster: &Cluster, command_line: &str) -> (i32, Value) {
    cluster.cli(1, &command_line.split(' ').collect::<Vec<_>>()).expect("the command line runs")
}

fn ok(cluster: &Cluster, command_line: &str) -> Value {
    let (code, answer) = run(cluster, command_line);
    assert_eq!(code, 0, "{command_line}: {answer}");
    answer
}

fn call(cluster: &Cluster, agent: &str, usd: u64) -> Value {
    call_in(cluster, "refunds", agent, usd, &json!({ "user": "uma" }))
}

fn call_in(cluster: &Cluster, tenant: &str, agent: &str, usd: u64, context: &Value) -> Value {
    let call = json!({
        "tenant": tenant, "agent_id": agent, "kind": "model_call", "name": "oracle",
        "context": context, "cost": { "usd_micros": usd * 1_000_000 },
    });
    cluster.post(1, "/v1/decisions", call.to_string().as_bytes()).expect("an answer").1
}

fn assert_spent(cluster: &Cluster, usd: i64) {
    let micros = usd * 1_000_000;
    let usage = ok(cluster, "limit usage refunds ada --user uma");
    assert!(usage[0]["spent"] == micros && usage[1]["spent"] == micros, "{usage}");
    let stats = ok(cluster, "stats --tenant refunds --by model");
    assert!(stats["rows"][0]["model"] == "oracle" && stats["total"]["spend"]["usd_micros"] == micros, "{stats}");
    let page = cluster.get(1, "/v1/audit/entries?tenant=refunds&limit=1000").expect("a page");
    let entries = page["entries"].as_array().expect("entries").iter();
    assert_eq!(entries.filter_map(|entry| entry["details"]["charged"]["usd_micros"].as_i64()).sum::<i64>(), micros);
}

#[test]
fn an_adjustment_reaches_all_partitions_and_all_totals() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put refunds");
    ok(cluster, "limit set refunds all --budget 80 --unit usd --window 3650d --key tenant");
    ok(cluster, "limit set refunds people --budget 900 --unit usd --window 3650d --key user");
    let decision = call(cluster, "ada", 80);
    let id = decision["decision_id"].as_str().expect("an id");
    assert_eq!(call(cluster, "bo", 1)["verdict"], "block");

    for invalid in [
        "--agent nobody --usd 1".to_owned(),
        "--agent bo --usd -1".to_owned(),
        "--agent ada --usd -80.01".to_owned(),
        "--agent ada --model other --usd -1".to_owned(),
        "--agent ada --tokens 5".to_owned(),
        format!("--decision {id} --usd -81"),
    ] {
        assert_eq!(run(cluster, &format!("limit adjust refunds {invalid} --reason typo")).0, 1, "{invalid}");
    }
    assert_spent(cluster, 80);

    let request_id = nethical_client::request::id::resolve(None, None).text;
    let credit = format!("limit adjust refunds --decision {id} --usd -70 --reason outage");
    let first = ok(cluster, &format!("{credit} --request-id {request_id}"));
    assert_eq!(first["limits"], json!({ "all": "applied", "people": "applied" }));
    let again = ok(cluster, &format!("{credit} --request-id {request_id}"));
    assert!(again["replayed"] == true && again["entry"] == first["entry"], "{again}");
    assert_eq!(run(cluster, &credit).0, 1, "only 10 dollars of the decision are left to credit");
    let path = format!("/v1/audit/entries/{}", first["entry"].as_str().expect("an id"));
    let entry = cluster.get(1, &path).expect("an entry");
    assert!(entry["body"]["reason"] == "outage" && entry["details"]["decision"] == id, "{entry}");

    // A partition caches the refusal of a lease for one second, and no read shows that cache.
    pause(Duration::from_millis(1_500));
    for agent in AGENTS {
        let decision = call(cluster, agent, 1);
        assert_eq!(decision["verdict"], "allow", "{decision}");
    }
    assert_spent(cluster, 16);

    ok(cluster, "limit adjust refunds --agent ada --user uma --model oracle --usd 100 --reason invoice");
    assert_spent(cluster, 116);
    for agent in AGENTS {
        assert_eq!(call(cluster, agent, 1)["verdict"], "block", "{agent}");
    }
    let gated = json!({
        "tenant": "refunds", "agent_id": "bo", "kind": "tool_call", "name": "search",
        "context": { "budget_model": "oracle" },
    });
    let (_, denied) = cluster.post(1, "/v1/decisions", gated.to_string().as_bytes()).expect("an answer");
    assert_eq!(denied["reasons"][0]["code"], "quota-exceeded", "{denied}");
}

#[test]
fn a_custom_unit_can_be_adjusted_if_a_limit_counts_its_amounts() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put atelier");
    ok(cluster, "limit set atelier all --budget 100 --unit credits --window 3650d --key tenant");
    ok(cluster, "limit set atelier seats --concurrency 5 --unit seats --key tenant");
    let call = json!({
        "tenant": "atelier", "agent_id": "ada", "kind": "tool_call", "name": "render", "cost": { "credits": 40 },
    });
    let (_, decision) = cluster.post(1, "/v1/decisions", call.to_string().as_bytes()).expect("an answer");
    let id = decision["decision_id"].as_str().expect("an id");

    for invalid in ["credits=-41", "credtis=1", "seats=1", "in_flight=1", "requests=1"] {
        let command_line = format!("limit adjust atelier --decision {id} --amount {invalid} --reason typo");
        assert_eq!(run(cluster, &command_line).0, 1, "{invalid}");
    }
    ok(cluster, &format!("limit adjust atelier --decision {id} --amount credits=-30 --reason outage"));
    ok(cluster, "limit adjust atelier --agent ada --amount credits=-4 --reason outage");
    assert_eq!(ok(cluster, "limit usage atelier --id all")[0]["spent"], 6);
    assert_eq!(ok(cluster, "stats --tenant atelier")["total"]["spend"]["credits"], 6);
}

#[test]
fn a_backdated_adjustment_changes_only_its_own_month() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put arrears");
    ok(cluster, "limit set arrears all --budget 50 --unit usd --window month --key tenant");
    call_in(cluster, "arrears", "ada", 9, &json!({}));
    let stats = |period: &str| cluster.get(1, &format!("/v1/stats?tenant=arrears&period={period}")).expect("stats");
    let last_month = stats("last-month");
    let date = &last_month["from"].as_str().expect("a time")[..10];
    let adjust = |options: &str| run(cluster, &format!("limit adjust arrears --agent ada --reason bill {options}"));

    for usd in [60, -56] {
        assert_eq!(adjust(&format!("--date {date} --usd {usd}")).1["limits"], json!({ "all": "earlier-window" }));
    }
    assert_eq!(adjust(&format!("--date {date} --usd -5")).0, 1, "only 4 dollars are left in that month");
    for (usd, code) in [(1, 0), (-2, 1), (-1, 0)] {
        assert_eq!(adjust(&format!("--date {date} --user uma --usd {usd}")).0, code, "{usd}");
    }
    assert_eq!(adjust("--usd -8").0, 0);
    assert_eq!(ok(cluster, "limit usage arrears ada")[0]["spent"], 1_000_000);

    for (period, usd) in [("last-month", 4), ("this-month", 1)] {
        let month = stats(period);
        assert_eq!(month["total"]["spend"]["usd_micros"], usd * 1_000_000, "{month}");
        let [from, to] = ["from", "to"].map(|end| month[end].as_str().expect("a time"));
        let csv = cluster.get(1, &format!("/v1/audit/entries.csv?tenant=arrears&from={from}&to={to}")).expect("CSV");
        assert_eq!(csv.as_str().expect("text").contains(",-56,"), period == "last-month", "{csv}");
    }
}

#[test]
fn a_denial_exhausts_a_shared_budget_on_all_partitions_until_a_credit() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put brink");
    ok(cluster, "limit set brink all --budget 100 --unit usd --window 3650d --key tenant");
    let state = || ok(cluster, "limit usage brink")[0]["state"].clone();
    assert_eq!(call_in(cluster, "brink", "ada", 99, &json!({}))["verdict"], "allow");
    assert_eq!(state(), "warning");
    assert_eq!(call_in(cluster, "brink", "ada", 2, &json!({}))["verdict"], "block");
    assert_eq!(state(), "exhausted");

    for agent in AGENTS {
        let gated = json!({
            "tenant": "brink", "agent_id": agent, "kind": "tool_call", "name": "search",
            "context": { "budget_model": "oracle" },
        });
        let (_, denied) = cluster.post(1, "/v1/decisions", gated.to_string().as_bytes()).expect("an answer");
        assert_eq!(denied["reasons"][0]["code"], "quota-exceeded", "{denied}");
    }

    ok(cluster, "limit adjust brink --agent ada --usd -1 --reason refund");
    assert_eq!(state(), "warning");
}

#[test]
fn a_tenant_administrator_cannot_adjust_a_budget_that_the_cluster_set() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put lodgers");
    let key = ok(cluster, "key create ida --role tenant-admin --tenant lodgers");
    let as_tenant = format!("--token {}", key["key"].as_str().expect("a key"));
    ok(cluster, "limit set lodgers ceiling --budget 50 --unit usd --window 3650d --agent ada");
    ok(cluster, &format!("limit set lodgers own --budget 70 --unit usd --window 3650d --key tenant {as_tenant}"));
    let decision = call_in(cluster, "lodgers", "ada", 20, &json!({}));
    let id = decision["decision_id"].as_str().expect("an id");
    call_in(cluster, "lodgers", "bo", 20, &json!({}));
    let adjust = |options: &str| run(cluster, &format!("limit adjust lodgers --reason refund {options}"));

    for options in ["--agent ada --usd -5", "--agent ada --usd 5", &format!("--decision {id} --usd -5")] {
        assert_ne!(adjust(&format!("{options} {as_tenant}")).0, 0, "{options}");
    }
    assert_eq!(ok(cluster, "limit usage lodgers ada --id ceiling")[0]["spent"], 20_000_000);

    assert_eq!(adjust(&format!("--agent bo --usd -5 {as_tenant}")).1["limits"], json!({ "own": "applied" }));
    assert_eq!(adjust("--agent ada --usd -5").1["limits"], json!({ "ceiling": "applied", "own": "applied" }));
}

#[test]
fn the_adjustment_of_a_decision_is_erased_with_that_decisions_person() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put patrons");
    ok(cluster, "limit set patrons all --budget 50 --unit usd --window 3650d --key tenant");
    let decision = call_in(cluster, "patrons", "ada", 9, &json!({ "user": "uma", "data_subject": "ines" }));
    let id = decision["decision_id"].as_str().expect("an id");
    let paths = ["", " --user uma"].map(|user| {
        let made =
            ok(cluster, &format!("limit adjust patrons --decision {id} --usd -1 --reason ines-complained{user}"));
        format!("/v1/audit/entries/{}", made["entry"].as_str().expect("an id"))
    });

    assert_eq!(ok(cluster, "audit erase --tenant patrons --person ines")["records"], 3);
    for path in paths {
        let entry = cluster.get(1, &path).expect("an entry");
        assert!(entry["body_state"] == "erased" && !entry.to_string().contains("ines-complained"), "{entry}");
    }
}
