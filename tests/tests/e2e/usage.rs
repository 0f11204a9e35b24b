//! End-to-end test that the reported usage of a shared limit includes all partitions.

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

const AGENTS: u64 = 10;

fn set(cluster: &Cluster, id: &str, how: &[&str]) {
    let args = [&["limit", "set", "t", id], how].concat();
    let (code, answer) = cluster.cli(1, &args).expect("it runs");
    assert_eq!(code, 0, "{args:?}: {answer}");
}

/// Submits one action for each of ten agents, spread over all nodes. Returns the quota information
/// from each decision.
fn act(cluster: &Cluster) -> Vec<Value> {
    let act = |number: u64| {
        let action = json!({
            "tenant": "t", "agent_id": format!("a{number}"), "cohort": "gold", "kind": "tool_call", "name": "search",
            "args": {}, "cost": { "tokens": { "reserve": 5, "ttl_s": 600 } },
        });
        let node = (number % 3) as u16 + 1;
        let (status, decision) = cluster.post(node, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
        assert_eq!((status, &decision["allowed"]), (200, &json!(true)), "{decision}");
        decision["quota"].clone()
    };
    (0..AGENTS).map(act).collect()
}

#[test]
fn the_reported_usage_of_a_shared_limit_includes_all_partitions() {
    let cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    assert_eq!(cluster.cli(1, &["tenant", "put", "t"]).expect("it runs").0, 0);
    let budget = ["--budget", "1000", "--window", "315360000"];
    for key in ["tenant", "cluster", "cohort"] {
        for mode in ["enforce", "shadow", "soft"] {
            set(&cluster, &format!("budget-{key}-{mode}"), &[&budget[..], &["--key", key, "--mode", mode]].concat());
        }
    }
    set(&cluster, "rolling", &["--rolling", "1000", "--window", "86400", "--key", "tenant"]);
    set(&cluster, "rate", &["--rate", "1", "--period", "3600", "--burst", "1000", "--key", "tenant"]);
    set(&cluster, "lifetime", &["--lifetime", "1000", "--key", "tenant", "--mode", "soft"]);
    set(&cluster, "tokens", &["--budget", "1000", "--window", "315360000", "--unit", "tokens", "--key", "tenant"]);
    set(&cluster, "live", &["--concurrency", "1000", "--key", "tenant"]);
    set(&cluster, "own", &[&budget[..], &["--key", "agent"]].concat());
    let decision = act(&cluster);
    for (acted, quota) in (1..).zip(&decision) {
        for limit in quota.as_array().expect("limits") {
            let cap = limit["cap"].as_u64().unwrap_or(0);
            let left = limit["remaining"].as_u64().unwrap_or(0);
            let used = if limit["limit"] == "tokens" { 5 } else { 1 };
            // `remaining` may be too high, because the deciding partition may not know yet what
            // other partitions have recently used.
            assert!((cap - used * acted..=cap - used).contains(&left), "after {acted}: {limit}");
        }
    }
    let (code, usage) = cluster.cli(2, &["limit", "usage", "t", "a3"]).expect("it runs");
    assert_eq!(code, 0, "{usage}");
    let usage = usage.as_array().expect("limits");
    assert_eq!(usage.len(), 15);
    for limit in usage {
        let used = match limit["limit"]["id"].as_str() {
            Some("own") => 1,
            Some("tokens") => 5 * AGENTS,
            _ => AGENTS,
        };
        assert_eq!((&limit["used"], &limit["missing_partitions"]), (&json!(used), &Value::Null), "{limit}");
        // The clocks of the partitions may differ. As a safety margin, a shared rate limit
        // subtracts one second of refill from its capacity. Here that is 1 of 1,000.
        let cap = if limit["limit"]["id"] == "rate" { 999 } else { 1_000 };
        assert_eq!(limit["remaining"], cap - used, "{limit}");
    }
    let gold = usage.iter().find(|limit| limit["limit"]["id"] == "budget-cohort-soft").expect("the limit");
    assert_eq!(gold["key"], json!({ "cohort": "gold" }));
}
