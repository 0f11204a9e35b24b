//! Tests bootstrapping two clusters from the same `nethical init` directory: first a test cluster
//! (the "rehearsal"), and then the real cluster.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use serde_json::{Value, json};

use nethical_launcher::process::Process;
use nethical_tests::cluster::{Cluster, nethical, spawn_quietly};
use nethical_tests::wait::wait_for;

use crate::members::wait_for_exit;

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("it runs").success());
}

/// Resets each node to fresh copies of its data directory and its keyring from the `init` directory.
fn reset_nodes(cluster: &Cluster, init: &Path) {
    for node in 1..=3 {
        let own = cluster.dir(node);
        let unused = init.join(format!("node-{node}"));
        std::fs::remove_dir_all(own.join("data")).expect("removed");
        ["data", "keyring", "kek"].iter().for_each(|file| copy(&unused.join(file), &own.join(file)));
    }
}

/// Checks that a decision comes with a receipt (an inclusion proof). Then returns the cluster id,
/// the public key of the cluster log, and the nodes' cosigning keys.
fn identity(cluster: &Cluster) -> [Value; 3] {
    // Node 1 lists only the keys of the nodes that it can reach.
    cluster.wait_until_healthy(1);

    let options = json!({ "receipt": "proof" });
    let action =
        json!({ "tenant": "shop", "agent_id": "a", "kind": "tool_call", "name": "search", "options": options })
            .to_string();
    let (status, answer) = cluster.post(1, "/v1/decisions", action.as_bytes()).expect("an answer");
    assert!(status == 200 && answer["audit"]["receipt"].is_string(), "{answer}");
    let keys = |which| cluster.cli(1, &["audit", "key", "vkey", which]).expect("it runs").1;
    [cluster.get(1, "/v1/members").expect("members")["cluster_id"].clone(), keys("--cluster"), keys("--cosigners")]
}

/// Starts the node in `dir`, asserts that it exits with code 3, and returns the text on stderr.
fn refusal(dir: &Path) -> String {
    let log = dir.join("refusal");
    let mut node = nethical();
    node.args(["node", "--config"]).arg(dir.join("config.toml")).stdout(Stdio::null());
    node.stderr(std::fs::File::create(&log).expect("a file"));
    let mut node = Process::spawn(&mut node).expect("it starts");
    let code = wait_for_exit(&mut node);
    let message = std::fs::read_to_string(log).expect("its words");
    assert_eq!(code, Some(3), "{message}");
    message
}

#[test]
fn a_second_cluster_from_one_init_directory_has_a_new_identity_and_refuses_the_old_disk() {
    // `nethical dev` provides the ports and certificates. Both clusters use the keyrings from the
    // same `nethical init` run.
    let mut cluster = Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    cluster.stop().expect("it stops");
    let temporary = tempfile::tempdir().expect("a directory");
    let init = temporary.path().join("init");
    let old = temporary.path().join("old");
    let arguments = ["--name", "nethical-dev", "--host", "127.0.0.1", "--nodes", "3", "--region", "eu-west-1"];
    let made = nethical().arg("init").arg(&init).args(arguments).arg("--zone=a,b,c").output().expect("it runs");
    assert!(made.status.success(), "{made:?}");

    reset_nodes(&cluster, &init);
    cluster.run_dev().expect("the rehearsal");
    let rehearsal = identity(&cluster);
    cluster.stop().expect("it stops");
    let own = cluster.dir(2);
    copy(&own, &old);
    reset_nodes(&cluster, &init);
    cluster.run_dev().expect("the real cluster");
    let real = identity(&cluster);
    rehearsal.iter().zip(&real).for_each(|(rehearsal, real)| assert_ne!(rehearsal, real));

    // Wait until the keyring has grown by two entries of 33 to 65 bytes. A node adds the seed of its first
    // signing key at startup, and adds the cluster id shortly after the node becomes ready.
    let size = |dir: &Path| std::fs::metadata(dir.join("keyring")).expect("a keyring").len();
    wait_for("the cluster's id in the keyring", || {
        let added = size(&own).saturating_sub(size(&init.join("node-2")));
        ensure!(added >= 2 * 33, "the keyring has grown by {added} bytes");
        Ok(())
    });
    cluster.kill(2).expect("killed");
    cluster.wait_until_available(1);
    assert_eq!(cluster.get(1, "/v1/audit/keys").expect("keys")["missing_nodes"], json!([2]));
    let kept = temporary.path().join("kept");
    copy(&own, &kept);
    let put = |from: &Path, file: &str| {
        let to = own.join(file);
        std::fs::remove_dir_all(&to).or_else(|_| std::fs::remove_file(&to)).expect("removed");
        copy(&from.join(file), &to);
    };
    put(&old, "data");
    let message = refusal(&own);
    assert!(message.contains("this is another cluster's disk"), "{message}");
    // Keep the test cluster's disk, and add the test cluster's keyring or an unused one. Neither
    // keyring conflicts with the disk, so the node can detect the mistake only by contacting its
    // peers.
    for keyring in [old, init.join("node-2")] {
        put(&keyring, "keyring");
        let message = refusal(&own);
        assert!(message.contains("(node 1, node 3) belong to another cluster"), "{message}");
    }

    put(&kept, "data");
    put(&kept, "keyring");
    cluster.restart(2).expect("it starts on its own disk");
    assert_eq!(identity(&cluster), real);
    assert_eq!(cluster.cli(2, &["audit", "verify"]).expect("it runs").0, 0);
}

#[test]
#[ignore = "slow: waits for the cluster log"]
fn slow_a_reinstalled_node_does_not_replace_a_partitions_only_replica_with_an_empty_one() {
    let mut cluster = Cluster::start_three_nodes().expect("a cluster");
    cluster.stop().expect("it stops");
    let temporary = tempfile::tempdir().expect("a directory");
    let init = temporary.path().join("init");
    let regions = "us-east-1,eu-west-1,ap-south-1";
    let arguments = ["--name", "nethical-dev", "--host", "127.0.0.1", "--nodes", "3", "--region", regions];
    assert!(nethical().arg("init").arg(&init).args(arguments).output().expect("it runs").status.success());
    reset_nodes(&cluster, &init);
    // Node 2 is the only node in its region. Restrict its home's data to that region.
    let start = |dir: &Path, residency: &str| {
        let mut node = nethical();
        node.args(["node", "--config"]).arg(dir.join("config.toml")).env("NETHICAL_HOME_RESIDENCY", residency);
        spawn_quietly(&mut node).expect("it starts")
    };
    let own = cluster.dir(2);
    let _others = [1, 3].map(|node| start(&cluster.dir(node), "ANYWHERE"));
    let resident = start(&own, "eu-west-1");
    for node in 1..=3 {
        cluster.wait_ready(node);
    }

    drop(resident);
    std::fs::remove_dir_all(own.join("data")).and_then(|()| std::fs::create_dir(own.join("data"))).expect("emptied");
    copy(&init.join("node-2").join("keyring"), &own.join("keyring"));
    let _resident = start(&own, "eu-west-1");
    wait_for("the report of the lost replica", || {
        let (status, checks) = cluster.send("GET", 2, "/readyz?verbose", b"")?;
        let is_reported = checks.to_string().contains("has lost its only replica, which was on this node");
        assert!(is_reported || status != 200, "the node must not become ready: {checks}");
        ensure!(is_reported, "{checks}");
        Ok(())
    });
}
