//! End-to-end tests for shared budgets. Forty agents in several partitions must stay within one
//! hard cap, and every report of their spending must match the total that the model server computes
//! independently. `acceptance/bill.py` checks the built-in prices with real clients.

use std::process::{Command, Stdio};

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;
use nethical_tests::{required_path, shared};

fn ok(cluster: &Cluster, command_line: &str) -> Value {
    let (code, answer) = cluster.cli(1, &command_line.split(' ').collect::<Vec<_>>()).expect("the command line runs");
    assert_eq!(code, 0, "{command_line}: {answer}");
    answer
}

#[test]
#[ignore = "needs NETHICAL_AGENTDOJO: a Python with openai"]
fn forty_agents_share_five_dollars_and_all_totals_agree() {
    let cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    ok(&cluster, "tenant put shop");
    ok(&cluster, "limit price set oracle --input 2.5 --output 10 --cache-read 1.25");
    ok(&cluster, "limit set shop models --budget 5 --unit usd --window 3650d --key tenant --hard-cap");
    let created = ok(&cluster, "key create agents --role gateway --tenant shop");

    let mut script = Command::new(required_path("NETHICAL_AGENTDOJO"));
    script.arg("-B").arg(concat!(env!("CARGO_MANIFEST_DIR"), "/acceptance/spend.py"));
    script.arg([1, 2, 3].map(|node| cluster.http(node)).join(",")).args(["shop", "oracle", "2.5", "10", "1.25"]);
    script.env("NETHICAL_TOKEN", created["key"].as_str().expect("a key")).stderr(Stdio::inherit());
    let served: Value = serde_json::from_slice(&script.output().expect("Python runs").stdout).expect("its figures");
    assert!(served["started_after_budget"] == 0 && served["unsettled"] == 0, "{served}");
    let total = served["total_micros"].as_i64().expect("a total");
    assert!((4_500_000..=5_000_000).contains(&total), "the budget is used, and not exceeded: {served}");

    let usage = ok(&cluster, "limit usage shop");
    assert!(usage[0]["spent"] == total && usage[0]["reserved"] == 0, "{served}: {usage}");
    let stats = ok(&cluster, "stats --tenant shop");
    assert_eq!(stats["total"]["spend"]["usd_micros"], total, "{stats}");
    let path = cluster.data().join("trail.ndjson");
    ok(&cluster, &format!("audit export --tenant shop --out {}", path.display()));
    let export = std::fs::read_to_string(path).expect("an export");
    let entries = export.lines().map(|line| serde_json::from_str::<Value>(line).expect("an entry"));
    assert_eq!(entries.filter_map(|entry| entry["details"]["charged"]["usd_micros"].as_i64()).sum::<i64>(), total);
}

#[test]
fn the_csv_has_one_row_per_model_call_and_adds_up_to_the_statistics() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    ok(cluster, "tenant put ledgers --timezone Asia/Tokyo");
    ok(cluster, "limit price set ledger-model --input 2 --output 8");
    let post = |path: &str, body: &Value| cluster.post(1, path, body.to_string().as_bytes()).expect("an answer");
    for (model, is_estimated) in [("ledger-model", false), ("ledger-model", true), ("home-made", false)] {
        let reserved = json!({ "reserve": 5_000, "ttl_s": 600 });
        let call = json!({
            "tenant": "ledgers", "agent_id": "clerk", "kind": "model_call", "name": model,
            "context": { "user": "u-7" }, "cost": { "tokens.input": reserved, "tokens.output": reserved },
        });
        let (_, decision) = post("/v1/decisions", &call);
        let id = decision["decision_id"].as_str().expect("an id");
        let used = json!({ "used": { "tokens.input": 1_000, "tokens.output": 250 }, "estimated": is_estimated });
        assert_eq!(post(&format!("/v1/decisions/{id}/outcome"), &used).0, 200);
    }
    ok(cluster, "limit set ledgers all --budget 9 --unit usd --window 3650d --key tenant");
    for usd in ["0.5", "-0.2"] {
        ok(cluster, &format!("limit adjust ledgers --agent clerk --user u-7 --usd {usd} --reason invoice"));
    }

    let stats = cluster.get(1, "/v1/stats?tenant=ledgers&by=model").expect("statistics");
    assert!(stats["timezone"] == "Asia/Tokyo" && stats["total"]["spend"]["usd_micros"] == 308_000, "{stats}");
    let unpriced = stats["rows"].as_array().expect("rows").iter().filter(|row| row["unpriced_tokens"] == 1_250);
    assert_eq!(unpriced.map(|row| &row["model"]).collect::<Vec<_>>(), [&json!("home-made")], "{stats}");

    let of_user = cluster.get(1, "/v1/stats?tenant=ledgers&user=u-7").expect("statistics");
    assert_eq!(of_user["total"], stats["total"]);
    let estimated = cluster.get(1, "/v1/audit/entries?tenant=ledgers&estimated=true").expect("entries");
    assert_eq!(estimated["entries"].as_array().map(Vec::len), Some(1), "{estimated}");

    let csv = cluster.get(1, "/v1/audit/entries.csv?tenant=ledgers&user=u-7&order=asc").expect("an export");
    let rows: Vec<&str> = csv.as_str().expect("text").lines().skip(1).collect();
    let endings = [
        r#",0.004,1250,1,1000,250,"u-7","false","""#,
        r#",0.004,1250,1,1000,250,"u-7","true","""#,
        r#",0,1250,1,1000,250,"u-7","false","""#,
        r#",0.5,0,0,0,0,"u-7","false","""#,
        r#",-0.2,0,0,0,0,"u-7","false","""#,
    ];
    assert_eq!(rows.len(), endings.len(), "{csv}");
    for (row, ending) in rows.iter().zip(endings) {
        assert!(row.contains(ending), "{row}");
    }
}

/// The agent's partition leases part of the budget for the first reservation, and keeps the unused
/// amount after the reservation is settled. The second reservation needs both this leftover lease
/// and the unleased rest of the budget, because neither is large enough alone.
#[test]
fn a_call_that_fits_into_the_rest_of_a_shared_budget_is_allowed() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put thrifty");
    ok(cluster, "limit set thrifty words --budget 750 --unit tokens --window 3650d --key tenant");
    let cost = json!({ "tokens": { "reserve": 480, "ttl_s": 600 } });
    let call = json!({ "tenant": "thrifty", "agent_id": "a", "kind": "tool_call", "name": "write", "cost": cost });
    let post = |path: &str, body: &Value| cluster.post(1, path, body.to_string().as_bytes()).expect("an answer");
    for _ in 0..3 {
        let (_, decision) = post("/v1/decisions", &call);
        assert_eq!(decision["verdict"], "allow", "{decision}");
        let id = decision["decision_id"].as_str().expect("an id");
        assert_eq!(post(&format!("/v1/decisions/{id}/outcome"), &json!({ "used": { "tokens": 1 } })).0, 200);
    }
}
