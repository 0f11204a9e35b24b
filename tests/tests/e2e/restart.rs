//! Tests that a cluster becomes ready again after all of its nodes were stopped. This file also
//! tests the snapshots that nodes start from.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical, pause, spawn_quietly};
use nethical_tests::machines::{Machines, endpoint};
use nethical_tests::wait::wait_for;

fn assert_decides(cluster: &Cluster, node: u16) {
    let action = json!({ "tenant": "shop", "agent_id": "a", "kind": "tool_call", "name": "search" }).to_string();
    let (status, answer) = cluster.post(node, "/v1/decisions", action.as_bytes()).expect("an answer");
    assert_eq!((status, &answer["verdict"]), (200, &json!("allow")), "{answer}");
}

#[test]
fn clusters_of_one_two_and_three_nodes_are_ready_after_a_shutdown_and_after_a_crash() {
    for nodes in 1..=3 {
        let mut cluster = Cluster::start_nodes(nodes, &["--partitions=3"]).expect("a cluster");
        assert_decides(&cluster, nodes);
        cluster.stop().expect("it stops");
        cluster.run_dev().expect("it is ready after a shutdown");
        assert_decides(&cluster, nodes);
        cluster.kill_all().expect("it ends");
        cluster.run_dev().expect("it is ready after a crash");
        assert_decides(&cluster, nodes);
    }
}

#[test]
fn an_idle_group_does_not_write_its_snapshot_again() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    // Write a small number of large entries. After a snapshot, the log retains some of them, and
    // their total size is above the threshold for taking a snapshot. These retained entries must
    // not trigger another snapshot.
    let mut state = 1u64;
    let mut incompressible = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'a' + (state >> 60) as u8)
    };
    for turn in 0..130 {
        let args = json!({ "text": (0..300_000).map(|_| incompressible()).collect::<String>() });
        let agent = format!("a{turn}");
        let action = json!({ "tenant": "shop", "agent_id": agent, "kind": "tool_call", "name": "note", "args": args });
        let (status, answer) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
        assert_eq!(status, 200, "{answer}");
    }
    // Snapshots are at least five seconds apart, so wait longer than that before each check.
    let written = || {
        pause(Duration::from_secs(7));
        std::fs::metadata(cluster.dir(1).join("data/snap/2.snap")).and_then(|file| file.modified()).expect("a snapshot")
    };
    let first = written();
    assert_eq!(written(), first);
}

/// Makes one round of large configuration changes. It configures a limit, tool aliases and an
/// identity provider, creates and revokes an API key, and places and lifts a hold, all with long
/// names.
fn change_rules(cluster: &Cluster, turn: usize) {
    let change = |method: &str, path: &str, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, answer) = cluster.send(method, 1, path, body.as_bytes()).expect("an answer");
        assert!((200..300).contains(&status), "{method} {path}: {status}: {answer}");
        answer
    };
    let names = |prefix: &str, count: usize| -> Vec<String> {
        (0..count).map(|at| format!("{:a<256}", format!("{prefix}{turn}x{at}x"))).collect()
    };
    let aliases: serde_json::Map<String, Value> =
        names("alias", 256).into_iter().zip(names("tool", 256).into_iter().map(Value::from)).collect();
    change("PUT", "/v1/tenants/bank", json!({ "tool_aliases": aliases }));
    let limit = json!({
        "tenant": "bank", "id": "one", "kind": "lifetime", "cap": turn + 1, "key": ["agent"],
        "tools": names("t", 64), "except": names("e", 64),
    });
    change("PUT", "/v1/limits", limit);
    let grant = json!({ "if": { "sub": "*" }, "role": "gateway", "tenant": "bank", "agents": names("g", 64) });
    let issuer = json!({ "url": "http://127.0.0.1:1", "audience": ["nethical"], "grants": vec![grant; 8] });
    change("PUT", "/v1/issuers/corp", issuer);
    let key = json!({ "name": "gate", "role": "gateway", "tenant": "bank", "agents": names("k", 64) });
    let made = change("POST", "/v1/keys", key);
    change("DELETE", &format!("/v1/keys/{}", made["credential"]["id"].as_str().expect("an id")), Value::Null);
    let hold = json!({ "scope": "tenant", "tenant": "bank", "reason": "r".repeat(2_048), "allow_unmatched": true });
    change("POST", "/v1/holds", hold.clone());
    change("DELETE", "/v1/holds", hold);
}

/// Set `NETHICAL_TEST_ROUNDS=3000` to run a longer version of this test.
#[test]
#[ignore = "slow: makes many large changes, restarts the cluster and adds a node"]
fn slow_nodes_restart_and_join_after_many_large_configuration_changes() {
    let rounds: usize = std::env::var("NETHICAL_TEST_ROUNDS").map_or(30, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::start_nodes(3, &["--partitions=3"]).expect("a cluster");
    (0..rounds).for_each(|turn| change_rules(&cluster, turn));
    let limits = cluster.get(1, "/v1/limits").expect("the limits");

    cluster.kill_all().expect("it ends");
    let started_at = Instant::now();
    cluster.run_dev().expect("it is ready again");
    assert!(started_at.elapsed() < Duration::from_secs(30), "{:?}", started_at.elapsed());
    let mut join = nethical();
    join.args(["dev", "add-node", "--region", "eu-west-1", "--wait", "3m", "--data"]).arg(cluster.data());
    let joined = join.output().expect("it runs");
    assert!(joined.status.success(), "{joined:?}");
    cluster.wait_ready(4);
    for node in 1..=4 {
        assert_eq!(cluster.get(node, "/v1/limits").expect("the limits"), limits, "node {node}");
    }
    (1..=4).for_each(|node| assert_decides(&cluster, node));
    let oldest = cluster.get(4, "/v1/audit/entries?kind=control&order=asc&limit=60").expect("a page").to_string();
    assert!(oldest.contains("limit one set for bank") && !oldest.contains("no longer described"), "{oldest}");
    assert_eq!(cluster.cli(2, &["audit", "verify"]).expect("it runs").0, 0);
}

#[test]
fn a_node_that_crashes_during_its_first_start_creates_its_remaining_groups() {
    let arguments = ["--partitions=64"];
    let mut cluster = Cluster::prepare(1, &arguments).expect("a cluster");
    let port: u16 = cluster.http(1).rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let mut command = nethical();
    command
        .args(["dev", "--nodes=1", "--data"])
        .arg(cluster.data())
        .args(["--http-base", &(port - 1).to_string(), "--quic-base", &(port + 9).to_string()])
        .args(arguments);
    let dev = spawn_quietly(&mut command).expect("it starts");
    wait_for("the start of the node", || {
        cluster.pid(1)?;
        Ok(std::fs::metadata(cluster.dir(1).join("data/state/identity"))?)
    });
    // Kill the node as soon as it records in its keyring that the cluster exists.
    let keyring = || std::fs::read(cluster.dir(1).join("keyring")).ok();
    let unmarked = keyring();
    wait_for("a change of the keyring", || {
        ensure!(keyring() != unmarked, "it is unchanged");
        Ok(())
    });
    cluster.kill(1).expect("it is killed");
    drop(dev);
    cluster.run_dev().expect("it is ready after the crash");
    assert_decides(&cluster, 1);
}

#[test]
#[ignore = "slow: drains every node"]
fn slow_changes_are_acknowledged_while_the_control_groups_leader_moves() {
    let mut machines = Machines::for_nodes(3);
    let host = Machines::new_host();
    machines.run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --host {host} --nodes 3 --partitions 2"));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    machines.start("zoo", &[1, 2, 3]);
    machines.wait_until_healthy();
    machines.run_ok("nethical tenant put bank");

    let printed = machines.run_ok(
        "for limit in a b c; do
            while [ ! -e drained ]; do
                amount=$((amount + 1)); nethical limit set bank $limit --lifetime $amount --key agent || echo FAILED
            done &
        done
        for node in 1 2 3 1 2 3; do
            nethical node drain $node --wait || echo FAILED; nethical node undrain $node || echo FAILED
        done
        touch drained; wait",
    );
    assert!(printed.contains("is drained") && printed.contains("usage kept: in effect everywhere"), "{printed}");
    assert!(!printed.contains("PENDING") && !printed.contains("FAILED"), "{printed}");
}
