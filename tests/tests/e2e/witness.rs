//! Tests a witness, an independent service that checks and cosigns checkpoints, against a running
//! cluster. The witness must keep its state after `kill -9`. If the cluster is rolled back to older
//! data, the witness must detect this, and the cluster must stop deciding.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::json;

use nethical_launcher::ports::Ports;
use nethical_launcher::process::Process;
use nethical_tests::cluster::{Cluster, nethical, spawn_quietly};
use nethical_tests::wait::wait_for;

const NAME: &str = "w.example/1";

/// Starts a witness. Dropping the returned process kills the witness.
fn start_witness(data: &Path, port: u16, log: &str) -> Process {
    let mut command = nethical();
    command.args(["audit", "witness", "--listen", &format!("127.0.0.1:{port}"), "--log", log, "--data"]).arg(data);
    spawn_quietly(&mut command).expect("it starts")
}

/// Creates the witness's key pair and returns the public key, which the nodes need in their
/// configuration.
fn create_witness_key(data: &Path) -> String {
    let output = nethical()
        .args(["audit", "witness", "--print-key", "--name", NAME, "--data"])
        .arg(data)
        .output()
        .expect("it runs");
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}

/// Returns the size of the cluster log's checkpoint on a node, or `None` if the witness has not
/// cosigned it.
fn cosigned_size(cluster: &Cluster, node: u16) -> Option<u64> {
    let note = cluster.get(node, "/log/cluster/checkpoint").ok()?;
    let note = note.as_str()?;
    let is_signed = note.lines().any(|line| line.starts_with(&format!("\u{2014} {NAME} ")));
    note.lines().nth(1)?.parse().ok().filter(|_| is_signed)
}

/// Waits until a node's checkpoint of the cluster log is cosigned and covers more than `size` entries.
/// Returns its size.
fn wait_for_cosignature(cluster: &Cluster, node: u16, size: u64) -> u64 {
    wait_for(&format!("a cosigned checkpoint of more than {size} entries on node {node}"), || {
        let cosigned = cosigned_size(cluster, node).context("the checkpoint is not cosigned")?;
        ensure!(cosigned > size, "it covers {cosigned} entries");
        Ok(cosigned)
    })
}

/// Submits actions so that some of the audit logs grow.
fn decide(cluster: &Cluster, node: u16, agents: &str) {
    for number in 0..20 {
        let line =
            json!({ "tenant": "t", "agent_id": format!("{agents}{number}"), "kind": "tool_call", "name": "find" });
        let (status, answer) = cluster.post(node, "/v1/decisions", line.to_string().as_bytes()).expect("an answer");
        assert_eq!(status, 200, "{answer}");
    }
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs");
    assert!(copied.success());
}

fn conflicts(cluster: &Cluster) -> u64 {
    let counted = |node| {
        let text = cluster.get(node, "/metrics").ok()?;
        let line = text
            .as_str()?
            .lines()
            .find_map(|line| Some(line.strip_prefix("nethical_witness_conflicts_total{")?.rsplit_once(' ')?.1))?;
        line.trim().parse::<u64>().ok()
    };
    (1..=3).filter_map(counted).sum()
}

#[test]
#[ignore = "slow: restarts a cluster and its witness"]
fn slow_a_witness_keeps_its_state_across_a_crash_and_detects_a_rolled_back_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("witness");
    let vkey = create_witness_key(&data);
    let mut ports = Ports::default();
    let port = ports.reserve(1).expect("a free port");
    let mut cluster =
        Cluster::start_nodes(3, &["--witness", &format!("http://127.0.0.1:{port} {vkey}")]).expect("a cluster");
    let (_, logs) = cluster.cli(1, &["audit", "key", "vkey", "--cluster"]).expect("it runs");
    let log = logs[0].as_str().expect("the cluster log's key").to_owned();
    decide(&cluster, 1, "a");
    let witness = start_witness(&data, port, &log);
    let first = [1, 2, 3].map(|node| wait_for_cosignature(&cluster, node, 0));

    // The cluster keeps working while the witness is down. After a restart, the witness resumes
    // where it stopped.
    drop(witness);
    decide(&cluster, 2, "b");
    let witness = start_witness(&data, port, &log);
    let second = wait_for_cosignature(&cluster, 2, first[1]);

    // Copy the cluster's data now and roll back to the copy later, so that the cluster's history
    // forks.
    cluster.stop().expect("it stops");
    let before = directory.path().join("before");
    copy(cluster.data(), &before);
    cluster.run_dev().expect("it starts");
    decide(&cluster, 1, "c");
    wait_for_cosignature(&cluster, 1, second);
    assert_eq!(conflicts(&cluster), 0, "a cluster that starts again is not a conflict");
    cluster.kill_all().expect("killed");
    for node in 1..=3 {
        let name = format!("node-{node}");
        std::fs::remove_dir_all(cluster.dir(node)).expect("removed");
        copy(&before.join(&name), &cluster.dir(node));
    }
    // Keep the witness stopped while the rolled-back cluster starts. If the witness reported the
    // conflict too early, the nodes would never become ready, and `nethical dev` would stop them.
    drop(witness);
    cluster.run_dev().expect("it starts");
    let witness = start_witness(&data, port, &log);
    wait_for("the witness to report a conflict", || {
        ensure!(conflicts(&cluster) > 0, "no node has counted a conflict");
        Ok(())
    });
    let action = json!({ "tenant": "t", "agent_id": "d", "kind": "tool_call", "name": "find" }).to_string();
    for node in 1..=3 {
        cluster.wait_for_response(node, "/v1/status", |status| {
            status.to_string().contains("has cosigned a conflicting history")
        });
        assert_ne!(cluster.post(node, "/v1/decisions", action.as_bytes()).expect("an answer").0, 200);
    }
    assert_eq!(cosigned_size(&cluster, 1), None, "the forked history is not cosigned");
    drop(witness);
}
