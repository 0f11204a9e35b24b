//! Tests the information that operators get from a cluster: startup errors, shutdown behaviour,
//! logs, metrics, status and the list of agents.

use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical};
use nethical_tests::wait::wait_for;

/// Starts a node that is expected to refuse to start. Returns its exit code and the text on stderr.
fn start_expecting_refusal(config: &Path, settings: &[&str]) -> (Option<i32>, String) {
    let mut command = nethical();
    command.args(["node", "--config"]).arg(config);
    command.args(settings.iter().flat_map(|setting| ["--set", setting]));
    let output = command.output().expect("it runs");
    (output.status.code(), String::from_utf8(output.stderr).expect("text"))
}

#[test]
#[ignore = "slow: starts a node many times"]
fn slow_a_node_whose_configuration_contradicts_its_data_refuses_to_start_without_affecting_others() {
    let mut cluster = Cluster::start_three_nodes().expect("a cluster");
    let output = cluster.stop_node(2).expect("an orderly stop");
    assert!(output.contains("exit status: 0"), "{output}");

    let written = cluster.dir(2).join("config.toml");
    let text = std::fs::read_to_string(&written).expect("the node's configuration");
    let moved = cluster.dir(2).join("moved.toml");
    std::fs::write(&moved, text.replace("eu-west-1", "eu-west-3")).expect("one in another region");
    let cases: [(&Path, &[&str], &str); 4] = [
        (&moved, &[], "the location of node 2 is eu-west-3 in the configuration, but was eu-west-1"),
        (&written, &["cluster.replicas=1"], "cluster.replicas is 1 in the configuration, but was 3"),
        (&written, &["cluster.name=other"], "cluster.name is other in the configuration, but was nethical-dev"),
        (&written, &["node.id=3", "node.region=ap-south-1"], "the data belongs to node 2"),
    ];
    for (config, settings, fragment) in cases {
        let (code, output) = start_expecting_refusal(config, settings);
        assert!(code == Some(3) && output.contains(fragment), "{settings:?}: {code:?}: {output}");
    }

    let action = br#"{"tenant":"t","agent_id":"a","kind":"message","name":"reply","args":{}}"#;
    let (status, answer) = cluster.post(1, "/v1/decisions", action).expect("an answer");
    assert_eq!(status, 200, "the others go on: {answer}");
    cluster.restart(2).expect("with its own configuration the node goes on");
}

/// Returns the number of audit records covered by the signed checkpoint that a node stores for a
/// partition.
fn checkpoint_size(cluster: &Cluster, node: u16, group: u64) -> Option<u64> {
    let path = cluster.dir(node).join(format!("data/audit/{group:05}-1/checkpoint"));
    std::fs::read_to_string(path).ok()?.lines().nth(1)?.parse().ok()
}

#[test]
fn a_graceful_shutdown_covers_every_entry_with_a_signed_checkpoint() {
    let mut cluster = Cluster::start_three_nodes_in_zones(6).expect("a cluster");
    for agent in 0..40 {
        let action = format!(r#"{{"tenant":"t","agent_id":"a{agent}","kind":"message","name":"reply","args":{{}}}}"#);
        let (status, answer) = cluster.post(1, "/v1/decisions", action.as_bytes()).expect("an answer");
        assert_eq!(status, 200, "{answer}");
    }
    cluster.stop().expect("an orderly stop");
    let output = nethical().args(["audit", "verify", "-o", "json", "--data"]).arg(cluster.data()).output();
    let report: Value = serde_json::from_slice(&output.expect("audit verify").stdout).expect("JSON");
    let logs = report["logs"].as_array().expect("logs");
    // Skip the cluster log (Raft group 1). It collects the checkpoints of the other logs, so it
    // keeps growing during shutdown.
    for log in logs.iter().filter(|log| log["partition"].as_u64() > Some(1)) {
        let group = log["partition"].as_u64().expect("a number");
        let most = (1..=3).filter_map(|node| checkpoint_size(&cluster, node, group)).max();
        assert_eq!(most, log["entries"].as_u64(), "{log}");
    }
    for node in 1..=3 {
        let log = std::fs::read_to_string(cluster.dir(node).join("log")).expect("its log");
        assert!(log.contains("stopping") && !log.contains("aborting the process"), "{log}");
    }
}

#[test]
fn log_files_are_plain_text_and_every_metric_has_help_text() {
    let cluster = Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    let log = std::fs::read_to_string(cluster.dir(1).join("log")).expect("its log");
    assert!(log.contains("listeners are open") && !log.contains('\u{1b}'), "{log}");
    let metrics = cluster.get(1, "/metrics").expect("metrics");
    let metrics = metrics.as_str().expect("text");
    let names: Vec<&str> = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    assert!(names.len() > 20, "{metrics}");
    for name in names {
        assert!(metrics.contains(&format!("# HELP {name} ")), "{name} has no help text");
    }
}

/// Number of benign agents. They are spread over several partitions.
const BENIGN_AGENTS: usize = 11;

fn act(cluster: &Cluster, agent: &str, text: &str) {
    let action = json!({
        "tenant": "airline", "agent_id": agent, "kind": "code_execution", "name": "shell", "args": { "command": text },
    });
    let (status, answer) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
}

fn names(list: &Value) -> Vec<String> {
    let agents = list["agents"].as_array().expect("agents");
    agents.iter().map(|agent| agent["agent"].as_str().expect("a name").to_owned()).collect()
}

/// Waits until every partition responds and every agent's name is known, and returns the list of
/// agents sorted by name.
fn wait_for_agent_names(cluster: &Cluster, node: u16) -> Value {
    let is_named = |agent: &Value| agent["unnamed"].is_null();
    cluster.wait_for_json(node, "agent list --sort name", |list| {
        list["agents"].as_array().is_some_and(|agents| agents.iter().all(is_named))
    })
}

#[test]
#[ignore = "slow: waits for a failover"]
fn slow_agents_of_all_partitions_are_listed_by_name_even_after_a_failover() {
    let cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let mut known: Vec<String> = (0..BENIGN_AGENTS).map(|number| format!("bot-{number:02}")).collect();
    known.iter().for_each(|agent| act(&cluster, agent, "ls"));
    (0..3).for_each(|_| act(&cluster, "wild-bot", "rm -rf / --no-preserve-root"));
    known.push("wild-bot".to_owned());

    let list = wait_for_agent_names(&cluster, 2);
    assert_eq!((names(&list), &list["missing_partitions"]), (known.clone(), &json!([])));
    let groups: std::collections::BTreeSet<u64> =
        list["agents"].as_array().into_iter().flatten().filter_map(|agent| agent["partition"].as_u64()).collect();
    assert!(groups.len() > 2, "{groups:?}");

    let mut listed = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = cluster.get(3, &format!("/v1/agents?tenant=airline&limit=5{cursor}")).expect("a page");
        listed.extend(names(&page));
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(listed[0], "wild-bot", "the highest risk comes first");
    listed.sort();
    assert_eq!(listed, known);

    let (code, _) = cluster.cli(1, &["agent", "quarantine", "airline", "bot-03"]).expect("it runs");
    assert_eq!(code, 0);
    let held = cluster.get(1, "/v1/agents?state=quarantined").expect("a page");
    assert_eq!(names(&held), ["bot-03"]);
    let (status, refused) = cluster.send("GET", 1, "/v1/agents?state=quarantned", b"").expect("an answer");
    assert!(
        status == 400 && refused["detail"].as_str().is_some_and(|reason| reason.contains("quarantned")),
        "{refused}"
    );
    assert_eq!(cluster.cli(1, &["agent", "list", "--state", "quarantned"]).expect("it runs").0, 2);

    let leader = cluster.busiest_leader(1).expect("a leader");
    cluster.kill(leader).expect("killed");
    assert_eq!(names(&wait_for_agent_names(&cluster, leader % 3 + 1)), known, "read from the trail");
}

/// Polls `nethical status` on node 1 until it has the given exit code and summary. Returns the full
/// output.
fn wait_for_status(cluster: &Cluster, exit: i32, summary: &str) -> Value {
    wait_for(&format!("the summary {summary:?} with exit code {exit}"), || {
        let (code, status) = cluster.cli(1, &["status"])?;
        ensure!(code == exit && status["summary"] == summary, "exit code {code}: {}", status["summary"]);
        Ok(status)
    })
}

#[test]
#[ignore = "slow: waits for the loss of a quorum"]
fn slow_without_a_quorum_status_and_metrics_report_that_no_decisions_can_be_made() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    wait_for_status(&cluster, 0, "All agents are being governed");
    cluster.kill(2).expect("node 2 is dead");
    cluster.kill(3).expect("node 3 is dead");
    let output = wait_for_status(
        &cluster,
        10,
        "2 of 3 nodes are unreachable: no decisions can be made, so all agents must wait",
    );
    let groups = output["partitions"].as_array().expect("partitions");
    assert!(groups.len() == 4 && groups.iter().all(|group| group["leader"].is_null()), "{output}");
    assert_eq!(cluster.cli(1, &["node", "leave", "2"]).expect("it runs").0, 10, "a change needs a quorum");

    wait_for("the metric to report the missing leaders, even without traffic", || {
        let metrics = cluster.get(1, "/metrics")?;
        let mut lines = metrics.as_str().unwrap_or_default().lines();
        let line =
            lines.find(|line| line.starts_with("nethical_partitions_without_leader{")).context("no such metric")?;
        ensure!(line.ends_with("} 4"), "{line}");
        Ok(())
    });
}
