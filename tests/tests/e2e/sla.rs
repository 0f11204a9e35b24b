//! End-to-end test of service level reporting. Response counts from several nodes are aggregated,
//! and an outage breaches the SLO target.

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

fn lines(count: usize) -> Vec<Value> {
    let line = |number: usize| json!({ "tenant": "t", "agent_id": format!("a{}", number % 5), "kind": "tool_call", "name": "find", "args": {} });
    (0..count).map(line).collect()
}

fn decide(cluster: &Cluster, node: u16, count: usize) {
    let body = json!({ "actions": lines(count) }).to_string();
    let (status, answer) = cluster.post(node, "/v1/decisions:batch", body.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
}

/// Asserts that a response lists exactly one tenant, and returns that tenant's entry.
fn only(list: &Value) -> Value {
    assert_eq!(list["tenants"].as_array().map(Vec::len), Some(1), "{list}");
    list["tenants"][0].clone()
}

/// Returns the number of responses and the number of failures in each window.
fn counts(view: &Value) -> Vec<(u64, u64)> {
    let windows = view["windows"].as_array().expect("windows").iter();
    windows.map(|window| (window["answered"].as_u64().unwrap_or(0), window["failed"].as_u64().unwrap_or(0))).collect()
}

#[tokio::test]
#[ignore = "slow: waits for an outage"]
async fn slow_responses_from_all_nodes_are_aggregated_and_an_outage_breaches_the_target() {
    let cluster = Cluster::start_in_zones().expect("a cluster");
    let (code, answer) = cluster.cli(2, &["tenant", "put", "t", "--sla", "99.5,20000,30000"]).expect("it runs");
    assert_eq!(code, 0, "{answer}");
    decide(&cluster, 1, 120);
    decide(&cluster, 2, 30);
    decide(&cluster, 2, 10);
    let refused = json!({ "tenant": "t", "agent_id": "a", "kind": "no-such-kind", "name": "find" }).to_string();
    assert_eq!(cluster.post(3, "/v1/decisions", refused.as_bytes()).expect("an answer").0, 400);

    let (code, list) = cluster.cli(3, &["stats", "sla"]).expect("it runs");
    assert_eq!((code, &list["nodes"], &list["missing_nodes"]), (0, &json!([1, 2, 3]), &json!([])), "{list}");
    let view = only(&list);
    assert_eq!((&view["tenant"], &view["status"]), (&json!("t"), &json!("ok")), "{view}");
    assert_eq!(view["targets"], json!({ "availability_ppm": 995_000, "p95_ms": 20_000, "p99_ms": 30_000 }));
    assert_eq!(counts(&view), [(160, 0); 3], "invalid requests are not counted");
    let own = |node| counts(&only(&cluster.get(node, "/v1/sla?tenant=t&scope=node").expect("an answer")));
    assert_eq!([own(1), own(2), own(3)], [vec![(120, 0); 3], vec![(40, 0); 3], vec![(0, 0); 3]]);
    let error = cluster.get(1, "/v1/sla?tenant=nobody").expect_err("the tenant does not exist");
    assert!(error.to_string().contains("unknown-tenant"), "{error}");

    // Without a quorum, no decisions can be made. The remaining node's error responses are counted
    // as failures.
    cluster.kill(2).expect("killed");
    cluster.kill(3).expect("killed");
    for line in lines(3) {
        let mut line = line;
        line["options"] = json!({ "deadline_ms": 800 });
        let (status, answer) = cluster.post(1, "/v1/decisions", line.to_string().as_bytes()).expect("an answer");
        assert!([503, 504].contains(&status), "{answer}");
    }
    let (code, list) = cluster.cli(1, &["stats", "sla", "t"]).expect("it runs");
    assert_eq!((code, &list["nodes"], &list["missing_nodes"]), (10, &json!([1]), &json!([2, 3])), "{list}");
    let view = only(&list);
    assert_eq!(counts(&view), [(123, 3); 3]);
    assert_eq!(
        (&view["status"], &view["availability"], &view["latency"]),
        (&json!("breached"), &json!("breached"), &json!("ok"))
    );
    assert_eq!(view["budget"]["used_permille"], 3_000, "the error budget is at least one response");
}
