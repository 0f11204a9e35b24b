//! End-to-end test of full-text search. Once a tenant has enabled search, every node finds the
//! matching audit entries, except for the entries of an erased agent.

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;
use nethical_tests::shared;

fn act(cluster: &Cluster, agent: &str, text: &str) {
    let line = json!({
        "tenant": "air", "agent_id": agent, "kind": "tool_call", "name": "write_note",
        "args": { "note": text, "fare": 417 },
    });
    let (status, answer) = cluster.post(1, "/v1/decisions", line.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
}

/// Searches for `text` on a node. Returns the exit code and the agent of each matching entry.
fn search(cluster: &Cluster, node: u16, text: &str) -> (i32, Vec<String>) {
    let (code, page) =
        cluster.cli(node, &["audit", "query", "--tenant", "air", "--order", "asc", "--text", text]).expect("it runs");
    let agent = |entry: &Value| entry["body"]["agent"].as_str().unwrap_or("nobody").to_owned();
    (code, page["entries"].as_array().into_iter().flatten().map(agent).collect())
}

/// Asserts that a search finds exactly the entries of the given agents.
fn assert_found(cluster: &Cluster, node: u16, text: &str, agents: &[&str]) {
    let (code, mut found) = search(cluster, node, text);
    found.sort();
    assert!(
        code == 0 && found == agents,
        "node {node} finds {found:?} for {text:?} (exit code {code}), not {agents:?}"
    );
}

#[test]
fn text_search_finds_entries_once_their_tenant_enables_it() {
    let cluster = &shared::cluster();
    act(cluster, "ann", "A refund for Jürgen, the fare was non-refundable");
    act(cluster, "bob", "Refund refused");
    act(cluster, "cid", "The fare of order A-77 is for a refundable seat");
    assert_eq!(search(cluster, 2, "refund").0, 1, "text search is not enabled yet");
    let (code, ack) = cluster.cli(2, &["tenant", "put", "air", "--text-search", "on"]).expect("it runs");
    assert_eq!(code, 0, "{ack}");
    for node in 1..=3 {
        assert_found(cluster, node, "REFUND", &["ann", "bob"]);
        assert_found(cluster, node, "refund*", &["ann", "bob", "cid"]);
        assert_found(cluster, node, "fare jurgen", &["ann"]);
        assert_found(cluster, node, "\"the fare was\"", &["ann"]);
        assert_found(cluster, node, "a-77 417 write_note", &["cid"]);
        assert_found(cluster, node, "xylophone", &[]);
    }
    let (code, view) =
        cluster.cli(3, &["audit", "erase", "--tenant", "air", "--agent", "ann", "--reason", "test"]).expect("it runs");
    assert_eq!((code, &view["state"]), (0, &json!("erased")), "{view}");
    for node in 1..=3 {
        assert_found(cluster, node, "refund", &["bob"]);
        assert_found(cluster, node, "jürgen", &[]);
    }
    for bad in ["", "!?", "\"open"] {
        assert_eq!(search(cluster, 1, bad).0, 1, "{bad:?} is not a valid query");
    }
    let (code, _) = cluster.cli(1, &["tenant", "put", "air", "--text-search", "off"]).expect("it runs");
    assert_eq!((code, search(cluster, 1, "refund").0), (0, 1));
}
