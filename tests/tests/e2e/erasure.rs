//! End-to-end tests for erasure. The main test erases an agent while one node is down. No node may
//! return the agent's records, and the erasure's status must name the node that is down. That node
//! must destroy the agent's encryption key when it restarts. All audit proofs must remain valid.

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;
use nethical_tests::shared;

const DECISIONS: &str = "/v1/audit/entries?tenant=bank&kind=decision&limit=100";

fn act(cluster: &Cluster, node: u16, agent: &str, person: &str) {
    let line = json!({
        "tenant": "bank", "agent_id": agent, "kind": "tool_call", "name": "find", "args": { "of": person },
        "context": { "data_subject": person },
    });
    let (status, answer) = cluster.post(node, "/v1/decisions", line.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
}

/// Returns the agent and person of each decision that is readable on a node, and the number of
/// erased decisions.
fn readable_decisions(cluster: &Cluster, node: u16) -> (Vec<(String, String)>, usize) {
    let page = cluster.get(node, DECISIONS).expect("a page");
    let entries = page["entries"].as_array().expect("entries").clone();
    let erased = entries.iter().filter(|entry| entry["body_state"] == "erased").count();
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    let open = entries.iter().filter(|entry| !entry["body"].is_null());
    (open.map(|entry| (text(&entry["body"]["agent"]), text(&entry["body"]["args"]["of"]))).collect(), erased)
}

/// Requests an erasure, without waiting for its completion.
fn erase(cluster: &Cluster, node: u16, subject: [&str; 2]) -> Value {
    let args = ["audit", "erase", "--tenant", "bank", subject[0], subject[1], "--wait", "0"];
    let (code, view) = cluster.cli(node, &args).expect("it runs");
    assert_eq!(code, 0, "{view}");
    view
}

/// Waits until a node returns the given number of decisions. Its replicas may lag slightly and be
/// missing the newest entries.
fn wait_until_readable(cluster: &Cluster, node: u16, decisions: usize) {
    cluster.wait_for_response(node, DECISIONS, |page| page["entries"].as_array().map(Vec::len) == Some(decisions));
}

/// Waits until the erasure `id` satisfies `is_expected`.
fn wait_for_erasure(cluster: &Cluster, node: u16, id: &Value, is_expected: impl Fn(&Value) -> bool) {
    cluster.wait_for_response(node, &format!("/v1/audit/erasures/{id}"), is_expected);
}

fn wait_until_erased(cluster: &Cluster, node: u16, id: &Value) {
    wait_for_erasure(cluster, node, id, |view| view["state"] == "erased");
}

#[test]
#[ignore = "slow: waits for a dead node"]
fn slow_no_node_returns_erased_records_and_the_erasure_waits_for_a_dead_node() {
    let mut cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    for node in 1..=3 {
        act(&cluster, node, "ann-bot", "maria");
        act(&cluster, node, "bob-bot", "maria");
        act(&cluster, node, "bob-bot", "paul");
    }
    wait_until_readable(&cluster, 1, 9);
    assert_eq!(readable_decisions(&cluster, 2).1, 0);

    cluster.kill(3).expect("killed");
    let asked = erase(&cluster, 1, ["--agent", "ann-bot"]);
    assert_eq!(asked["state"], "erasing", "{asked}");
    for node in [1, 2] {
        cluster.wait_until_available(node);
        let (open, erased) = readable_decisions(&cluster, node);
        assert!(erased == 3 && open.len() == 6 && open.iter().all(|(agent, _)| agent == "bob-bot"), "{open:?}");
    }
    wait_for_erasure(&cluster, 2, &asked["id"], |view| view["awaiting"][0]["nodes"] == json!([3]));

    cluster.restart(3).expect("it starts");
    wait_until_erased(&cluster, 3, &asked["id"]);
    assert_eq!(readable_decisions(&cluster, 3).1, 3);
    let listed = cluster.get(3, "/v1/agents?tenant=bank&sort=name").expect("a list");
    let names = [0, 1].map(|at| (&listed["agents"][at]["agent"] == "bob-bot", &listed["agents"][at]["unnamed"]));
    assert_eq!(names, [(true, &Value::Null), (false, &json!(true))], "{listed}");

    // Erasing a person erases that person's records, whichever agent they belong to. Records
    // written after the erasure are kept.
    let asked = erase(&cluster, 2, ["--person", "maria"]);
    wait_until_erased(&cluster, 1, &asked["id"]);
    act(&cluster, 1, "ann-bot", "paul");
    wait_until_readable(&cluster, 2, 10);
    let (mut open, erased) = readable_decisions(&cluster, 2);
    open.sort();
    let pair = |agent: &str| (agent.to_owned(), "paul".to_owned());
    assert_eq!((open, erased), (vec![pair("ann-bot"), pair("bob-bot"), pair("bob-bot"), pair("bob-bot")], 6));

    let (code, report) = cluster.cli(1, &["audit", "verify"]).expect("it runs");
    assert_eq!((code, &report["ok"], &report["erased"]), (0, &json!(true), &json!(6)), "{report}");
    let (code, refused) = cluster.cli(1, &["audit", "erase", "--tenant", "nobody", "--agent", "a"]).expect("it runs");
    assert_ne!(code, 0, "{refused}");
}

#[test]
fn a_deleted_tenant_gets_no_decisions_and_leaves_no_readable_data() {
    let cluster = &shared::exclusive_cluster();
    let line = |agent: String| json!({ "tenant": "leaver", "agent_id": agent, "kind": "tool_call", "name": "find" });
    let body = json!({ "actions": (0..20).map(|at| line(format!("a{}", at % 7))).collect::<Vec<_>>() }).to_string();
    let (status, answer) = cluster.post(1, "/v1/decisions:batch", body.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
    let run = |args: &[&str]| cluster.cli(2, args).expect("it runs");
    assert_eq!(run(&["hold", "place", "--tenant", "leaver", "--reason", "drill"]).0, 0);
    assert_eq!(run(&["agent", "quarantine", "leaver", "a1", "--reason", "drill"]).0, 0);
    let (code, key) = run(&["key", "create", "ann", "--role", "auditor", "--tenant", "leaver"]);
    assert_eq!(code, 0, "{key}");
    let (code, hold) = run(&["audit", "legal-hold", "set", "--tenant", "leaver", "--reason", "case"]);
    assert_eq!(code, 0, "{hold}");

    assert_eq!(run(&["tenant", "delete", "leaver", "--yes"]).0, 1, "a legal hold is active");
    assert_eq!(run(&["audit", "legal-hold", "lift", &hold["id"].to_string()]).0, 0);
    assert_eq!(run(&["tenant", "delete", "leaver"]).0, 3, "deletion requires confirmation");
    let (code, view) = run(&["tenant", "delete", "leaver", "--yes", "--wait", "120"]);
    assert_eq!((code, &view["state"], &view["kind"]), (0, &json!("erased"), &json!("tenant")), "{view}");

    let one = line("a1".to_owned()).to_string();
    let (status, refused) = cluster.post(3, "/v1/decisions", one.as_bytes()).expect("an answer");
    assert_eq!((status, &refused["code"]), (404, &json!("unknown-tenant")), "{refused}");
    assert_eq!(run(&["tenant", "put", "leaver"]).0, 1, "the name cannot be reused");
    let (_, holds) = run(&["hold", "list"]);
    assert!(!holds.to_string().contains("leaver"), "{holds}");
    assert!(!holds.to_string().contains(view["subject"].as_str().expect("its keyed id")), "{holds}");
    assert!(!run(&["key", "list"]).1.to_string().contains("leaver"));
    let page = cluster.get(2, "/v1/audit/entries?limit=200&kind=control").expect("a page");
    let entries = page["entries"].as_array().expect("entries").iter();
    let mut changes = entries.flat_map(|entry| entry["body"]["changes"].as_array().expect("changes"));
    assert!(changes.any(|change| change["by"] == "developer"), "{page}");
    let page = cluster.get(1, "/v1/audit/entries?limit=200&kind=decision").expect("a page");
    let erased = page["entries"].as_array().expect("entries").iter().filter(|entry| entry["body_state"] == "erased");
    assert!(erased.count() >= 20, "{page}");
    let (code, report) = run(&["audit", "verify"]);
    assert_eq!((code, &report["ok"]), (0, &json!(true)), "{report}");
}

#[test]
#[ignore = "slow: requests hundreds of erasures"]
fn slow_erasures_are_closed_once_they_are_complete_and_stay_erased() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    act(&cluster, 1, "teller", "maria");
    act(&cluster, 1, "clerk", "ben");
    let first = erase(&cluster, 1, ["--person", "maria"]);
    for number in 0..255 {
        let order =
            json!({ "tenant": "bank", "person": format!("stranger-{number}"), "allow_unmatched": true }).to_string();
        let (status, answer) = cluster.post(1, "/v1/audit/erasures", order.as_bytes()).expect("an answer");
        assert_eq!(status, 200, "{answer}");
    }
    cluster.wait_for_response(2, "/v1/audit/entries?kind=control&limit=20", |page| {
        page.to_string().contains("erasures completed")
    });
    let view = cluster.get(2, &format!("/v1/audit/erasures/{}", first["id"])).expect("it is still known");
    assert_eq!((&view["state"], &view["subject"]), (&json!("erased"), &first["subject"]));
    assert_eq!(cluster.get(2, "/v1/audit/erasures").expect("a list").as_array().map(Vec::len), Some(256));
    assert_eq!(readable_decisions(&cluster, 2), (vec![("clerk".to_owned(), "ben".to_owned())], 1));
}
