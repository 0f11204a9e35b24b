//! End-to-end test that splits a partition under load and checks that its agents keep all of their
//! state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical};
use nethical_tests::wait::wait_for;

const AGENTS: u64 = 40;

/// Submits an action, asserts that it gets a decision, and returns the decision.
fn act(cluster: &Cluster, node: u16, agent: &str, request_id: Option<&str>) -> Value {
    let mut action = json!({ "tenant": "t", "agent_id": agent, "kind": "tool_call", "name": "search", "args": {} });
    if let Some(request_id) = request_id {
        action["request_id"] = json!(request_id);
    }
    let (status, decision) = cluster.post(node, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{decision}");
    decision
}

/// Submits a dry run and asserts that it succeeds.
fn dry_run(cluster: &Cluster, node: u16, agent: &str) {
    let mut action = json!({ "tenant": "t", "agent_id": agent, "kind": "tool_call", "name": "search", "args": {} });
    action["options"] = json!({ "mode": "dry_run" });
    let (status, answer) = cluster.post(node, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    assert_eq!((status, &answer["dry_run"]), (200, &json!(true)), "{answer}");
}

fn cli(cluster: &Cluster, arguments: &[&str]) -> Value {
    let (code, printed) = cluster.cli(1, arguments).expect("it runs");
    assert_eq!(code, 0, "{arguments:?}: {printed}");
    printed
}

/// Submits actions until `stop` is set, and checks that each decision reduces the agent's remaining
/// quota by exactly one. Returns the audit logs that recorded the decisions.
fn load(cluster: &Cluster, stop: &AtomicBool) -> BTreeSet<String> {
    let mut logs = BTreeSet::new();
    for round in 1u64.. {
        let is_last = stop.load(Ordering::SeqCst);
        for agent in 0..AGENTS {
            dry_run(cluster, (agent % 3) as u16 + 1, &format!("busy-{agent}"));
            let decision = act(cluster, (agent % 3) as u16 + 1, &format!("busy-{agent}"), None);
            assert_eq!(decision["quota"][0]["remaining"], 1_000_000 - round, "{decision}");
            logs.insert(decision["audit"]["log"].to_string());
        }
        if is_last {
            break;
        }
    }
    logs
}

/// Adds a node to a region and waits for rebalancing. Returns `true` if the cluster became
/// balanced.
fn grow(cluster: &Cluster, region: &str) -> bool {
    let mut add = nethical();
    add.args(["dev", "add-node", "--region", region, "--wait", "3m", "--data"]).arg(cluster.data());
    add.output().is_ok_and(|output| output.status.success())
        && cluster.cli(1, &["status", "--wait=3m"]).is_ok_and(|(code, _)| code == 0)
}

#[test]
#[ignore = "slow: waits for slots to move"]
fn slow_agents_keep_their_counters_holds_requests_and_names_while_their_partition_splits() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let region = cli(&cluster, &["node", "list"])["members"][0]["region"].as_str().expect("a region").to_owned();
    cli(&cluster, &["tenant", "put", "t"]);
    cli(&cluster, &["limit", "set", "t", "own", "--lifetime", "1000000", "--key", "agent"]);
    let now_ms = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis();
    let id = |agent: u64| format!("{:08x}-{:04x}-7000-8000-{agent:012x}", now_ms >> 16, now_ms & 0xffff);
    let ask = |agent: u64| act(&cluster, 2, &format!("idle-{agent}"), Some(&id(agent)));
    let first: Vec<Value> = (0..AGENTS).map(ask).collect();
    for agent in 0..AGENTS {
        let hold = json!({ "scope": "agent", "tenant": "t", "agent": format!("idle-{agent}") });
        assert_eq!(cluster.post(3, "/v1/holds", hold.to_string().as_bytes()).expect("an answer").0, 200);
    }

    let stop = AtomicBool::new(false);
    let (is_balanced, logs) = std::thread::scope(|scope| {
        let loaded = scope.spawn(|| load(&cluster, &stop));
        let is_balanced = grow(&cluster, &region);
        stop.store(true, Ordering::SeqCst);
        (is_balanced, loaded.join().expect("no request fails"))
    });
    assert!(is_balanced && logs.len() > 1, "{logs:?}");

    wait_for("the names of all agents", || {
        let listed = cluster.get(2, "/v1/agents?tenant=t&limit=200").expect("it answers");
        let named =
            listed["agents"].as_array().expect("agents").iter().filter(|agent| agent["unnamed"] != true).count();
        ensure!(named as u64 == 2 * AGENTS, "{named} agents have names");
        Ok(())
    });
    let holds = cluster.get(2, "/v1/holds?tenant=t").expect("it answers");
    assert_eq!(holds["holds"].as_array().map(Vec::len), Some(AGENTS as usize), "{holds}");
    for (agent, first) in (0..).zip(&first) {
        let again = ask(agent);
        assert_eq!((&again["decision_id"], &again["replayed"]), (&first["decision_id"], &json!(true)), "{again}");
        assert_eq!(act(&cluster, 3, &format!("idle-{agent}"), None)["allowed"], false);
    }
    cli(&cluster, &["audit", "verify"]);
    assert_no_noisy_export(&cluster);
}

/// Checks that differentially private counts are refused for a period in which agents moved between
/// partitions.
fn assert_no_noisy_export(cluster: &Cluster) {
    cli(cluster, &["tenant", "put", "t", "--privacy-mode", "differential"]);
    cli(
        cluster,
        &["limit", "set", "t", "privacy", "--lifetime", "1000000", "--unit", "epsilon_micros", "--key", "agent"],
    );
    let body = json!({ "epsilon_micros": 400_000 }).to_string();
    let (status, problem) = cluster.post(1, "/v1/stats?tenant=t&by=verdict", body.as_bytes()).expect("an answer");
    assert!(status == 400 && problem.to_string().contains("agents moved between partitions"), "{problem}");
}
