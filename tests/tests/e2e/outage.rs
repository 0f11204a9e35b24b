//! End-to-end tests for the reads behind the console's pages while two of five nodes are down.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

/// The time within which a page must be shown.
const PAGE_TIME_MAX: Duration = Duration::from_secs(3);
/// The number of agents, which is enough to put some into every partition.
const AGENTS: usize = 60;

fn ok(cluster: &Cluster, command_line: &str) -> Value {
    let (code, answer) = cluster.cli(1, &command_line.split(' ').collect::<Vec<_>>()).expect("the command line runs");
    assert_eq!(code, 0, "{command_line}: {answer}");
    answer
}

fn numbers(list: &Value) -> Vec<u64> {
    list.as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
}

/// Sends `signal` to the two followers of a partition, and checks the reads of a third node.
fn reads_are_partial_and_quick(signal: Signal) {
    let arguments = ["--region=eu-west-1", "--partitions=6"];
    let cluster = Cluster::start_nodes(5, &arguments).expect("a cluster");
    ok(&cluster, "tenant put depot");
    ok(&cluster, "limit set depot fuel --budget 900 --unit usd --window month --key tenant");
    for number in 0..AGENTS {
        let agent = format!("van-{number}");
        let call = json!({
            "tenant": "depot", "agent_id": agent, "kind": "tool_call", "name": "refuel", "cost": { "usd": 1 },
        });
        let (status, decision) = cluster.post(1, "/v1/decisions", call.to_string().as_bytes()).expect("an answer");
        assert_eq!(status, 200, "{decision}");
    }

    // A follower that loses its leader lists only the records that it knows to be committed. Equal checksums
    // show that every replica has applied all of them.
    ok(&cluster, "cluster checksum");
    let status = cluster.get(1, "/v1/status").expect("the status");
    let groups = status["partitions"].as_array().expect("partitions");
    let partitions: Vec<&Value> = groups.iter().filter(|group| group["home"] != "").collect();
    let mut down = numbers(&partitions[0]["replicas"]);
    down.retain(|node| partitions[0]["leader"] != *node);
    down.truncate(2);
    let is_lost = |group: &&&Value| down.iter().all(|node| numbers(&group["replicas"]).contains(node));
    let lost: Vec<u64> = partitions.iter().filter(is_lost).filter_map(|group| group["id"].as_u64()).collect();
    let asked = (1..=5u16).find(|node| !down.contains(&u64::from(*node))).expect("a remaining node");
    for node in &down {
        let pid = Pid::from_raw(cluster.pid(*node as u16).expect("a pid file")).expect("a pid");
        kill_process(pid, signal).expect("the node is running");
    }

    // Wait for the elections in the partitions that still have a quorum.
    let is_settled =
        |group: &Value| group["leader"].is_null() == group["id"].as_u64().is_some_and(|id| lost.contains(&id));
    cluster.wait_for_response(asked, "/v1/status", |status| {
        status["partitions"].as_array().expect("partitions").iter().all(is_settled)
    });

    let read = |path: &str| {
        let started_at = Instant::now();
        let answer = cluster.get(asked, path).expect("a partial result");
        assert!(started_at.elapsed() < PAGE_TIME_MAX, "{path} took {:?}", started_at.elapsed());
        answer
    };
    for path in ["/v1/agents?tenant=depot", "/v1/approvals", "/v1/holds"] {
        assert_eq!(numbers(&read(path)["missing_partitions"]), lost, "{path}");
    }
    assert_eq!(numbers(&read("/v1/limits/usage?tenant=depot")[0]["missing_partitions"]), lost);

    let stats = read("/v1/stats?tenant=depot&by=agent&limit=100");
    assert_eq!(numbers(&stats["missing_partitions"]), lost, "{stats}");
    let entries = read("/v1/audit/entries?tenant=depot&kind=decision&limit=100");
    assert_eq!(numbers(&entries["missing_partitions"]), lost, "{entries}");
    let [complete, provisional] =
        ["entries", "provisional_entries"].map(|list| entries[list].as_array().cloned().unwrap_or_default());
    assert!(complete.iter().all(|entry| entry["body"].is_object()), "{entries}");
    assert_eq!(complete.len() + provisional.len(), AGENTS, "any replica can list its records");
    for path in ["/v1/status", "/v1/members", "/v1/alarms", "/v1/backup", "/v1/audit/keys", "/v1/audit/erasures"] {
        read(path);
    }

    // The hold is acknowledged once the lost partitions have passed the revocation bound, even if
    // their leaders have survived.
    let hold = ["hold", "place", "--tenant", "depot", "--allow-unmatched", "--reason", "drill"];
    let (code, placed) = cluster.cli(asked, &hold).expect("the command line runs");
    assert_eq!(code, 0, "{placed}");
    let holds = read("/v1/holds?tenant=depot");
    assert_eq!(holds["holds"][0]["reason"], "drill", "{holds}");
    assert!(numbers(&holds["holds"][0]["awaiting"]).is_empty(), "{holds}");
}

#[test]
#[ignore = "slow: starts five nodes and waits for the revocation bound"]
fn slow_reads_return_partial_results_quickly_after_two_nodes_are_killed() {
    reads_are_partial_and_quick(Signal::KILL);
}

#[test]
#[ignore = "slow: starts five nodes and waits for the revocation bound"]
fn slow_reads_return_partial_results_quickly_while_two_nodes_hang() {
    reads_are_partial_and_quick(Signal::STOP);
}
