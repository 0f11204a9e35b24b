//! Checks a running cluster with third-party verifiers, because a bug in our own code could affect
//! both the writer and the verifier.
//!
//! There are three independent implementations:
//!
//! - Go's `golang.org/x/mod/sumdb`, from the Debian packages `golang-go` and
//!   `golang-golang-x-mod-dev`.
//! - The Rust crates `signed_note`, `tlog_tiles` and `sigstore-merkle`, which are built outside the
//!   workspace.
//! - `pymerkle`, which runs in the Python interpreter that `NETHICAL_PYTHON` points to.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, binary};
use nethical_tests::wait::wait_for;
use nethical_tests::{required_path, shared};

fn acceptance(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("acceptance").join(name)
}

/// Builds the Go verifier in `directory` and returns the path of the binary.
fn go_verifier(directory: &Path) -> PathBuf {
    let binary = directory.join("verify");
    let built = Command::new("go")
        .args(["build", "-o"])
        .arg(&binary)
        .arg(acceptance("verify.go"))
        .envs([("GO111MODULE", "off"), ("GOFLAGS", "")])
        .env("GOPATH", required_path("NETHICAL_GOPATH"))
        .env("GOCACHE", directory.join("cache"))
        .output()
        .expect("go runs");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    binary
}

/// Builds the verifier that uses third-party Rust crates, and returns the path of the binary.
fn rust_verifier() -> PathBuf {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace.join("target"), PathBuf::from);
    // Use a separate target directory, because another Cargo process may have locked the
    // workspace's directory.
    let target = target.join("verifiers");
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--locked", "--manifest-path"]).arg(acceptance("rust/Cargo.toml"));
    let built =
        build.arg("--target-dir").arg(&target).env_remove("RUSTC_WORKSPACE_WRAPPER").output().expect("cargo runs");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    target.join("debug").join("nethical-foreign-verifiers")
}

/// Submits a batch of actions and returns the number that received a decision.
fn decide(cluster: &Cluster, node: u16, actions: usize) -> u64 {
    let line = |number: usize| json!({ "tenant": "t", "agent_id": format!("a{}", number % 40), "kind": "tool_call", "name": "find", "args": { "place": number } });
    let body = json!({ "actions": (0..actions).map(line).collect::<Vec<_>>() }).to_string();
    let (status, answer) = cluster.post(node, "/v1/decisions:batch", body.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
    let items = answer["answers"].as_array().expect("one answer an action");
    items.iter().filter(|item| item["status"] == 200).count() as u64
}

fn strings(value: &Value) -> Vec<String> {
    value.as_array().expect("a list").iter().map(|item| item.as_str().expect("text").to_owned()).collect()
}

/// Runs a verifier. Returns its JSON output, or its error message if verification fails.
fn run_verifier(command: &mut Command) -> Result<Value, String> {
    let output = command.output().expect("it runs");
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).expect("JSON")),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

/// A verifier program and the token that it uses to read log entries.
#[derive(PartialEq)]
struct Verifier {
    program: PathBuf,
    token: String,
}

/// Verifies the signatures, tiles and proofs of a log that a node publishes.
fn verify_log(verifier: &Verifier, prefix: &str, vkey: &str, cosigners: &[String]) -> Result<Value, String> {
    run_verifier(
        Command::new(&verifier.program).env("NETHICAL_TOKEN", &verifier.token).args([prefix, vkey]).args(cosigners),
    )
}

/// Returns the number of leaves that a published checkpoint covers.
fn published_size(cluster: &Cluster, node: u16, log: &str) -> anyhow::Result<u64> {
    let note = cluster.get(node, &format!("/log/{log}/checkpoint"))?;
    let size = note.as_str().and_then(|note| note.lines().nth(1)).context("the checkpoint has no size")?;
    Ok(size.parse()?)
}

/// Waits until the checkpoints that each node publishes cover all decisions. On a slow disk, a
/// checkpoint is still published on time, but it may not cover the newest records.
fn await_checkpoints(cluster: &Cluster, logs: usize, decided: u64) {
    for node in 1..=3 {
        wait_for(&format!("checkpoints of node {node} that cover {decided} decisions"), || {
            let mut leaves = 0;
            for log in 2..2 + logs {
                leaves += published_size(cluster, node, &log.to_string())?;
            }
            ensure!(leaves >= decided, "they cover {leaves} leaves");
            Ok(())
        });
    }
}

/// Like [`verify_log`], but waits until `lines` replicas have cosigned the checkpoint. Waiting is
/// necessary because a checkpoint omits the cosignatures of replicas with a slow disk.
fn wait_for_cosignatures(verifier: &Verifier, prefix: &str, vkey: &str, cosigners: &[String], lines: usize) -> Value {
    wait_for(&format!("cosignatures from {lines} replicas"), || {
        let found = verify_log(verifier, prefix, vkey, cosigners).expect("it verifies");
        ensure!(found["cosigners"].as_array().map(Vec::len) == Some(lines), "{found}");
        Ok(found)
    })
}

/// Verifies every audit log on every node with each verifier. Returns the total number of leaves.
fn verify_all_logs(cluster: &Cluster, verifiers: &[Verifier], logs: &[String], cosigners: &[String]) -> u64 {
    let mut leaves = 0;
    for (number, vkey) in logs.iter().enumerate() {
        let prefix = |node| format!("{}/log/{}", cluster.http(node), number + 2);
        let other = &logs[(number + 1) % logs.len()];
        for verifier in verifiers {
            let mut size = 0;
            for node in 1..=3 {
                let found = wait_for_cosignatures(verifier, &prefix(node), vkey, cosigners, 3);
                size = found["size"].as_u64().expect("a size");
            }
            leaves += if *verifier == verifiers[0] { size } else { 0 };
            assert!(verify_log(verifier, &prefix(1), other, &[]).is_err(), "the log verified with another log's key");
        }
    }
    leaves
}

/// Waits until the cluster log, which collects the checkpoints of all partitions, contains a
/// checkpoint of each audit log. Then verifies the cluster log.
fn check_cluster_log(cluster: &Cluster, verifiers: &[Verifier], logs: &[String], cosigners: &[String]) {
    let (_, above) = cluster.cli(3, &["audit", "key", "vkey", "--cluster"]).expect("it runs");
    let above = strings(&above);
    for node in 1..=3 {
        wait_for("a checkpoint of each audit log in the cluster log", || {
            let size = published_size(cluster, node, "cluster")?;
            ensure!(size >= logs.len() as u64, "it has {size} checkpoints");
            Ok(())
        });
    }
    for (verifier, node) in verifiers.iter().flat_map(|verifier| (1..=3).map(move |node| (verifier, node))) {
        let prefix = format!("{}/log/cluster", cluster.http(node));
        let found = verify_log(verifier, &prefix, &above[0], cosigners).expect("it verifies");
        assert!(found["size"].as_u64().is_some_and(|size| size >= logs.len() as u64), "{found}");
        assert!(
            verify_log(verifier, &prefix, &logs[0], &[]).is_err(),
            "the cluster log verified with a partition's key"
        );
    }
}

/// Checks that the receipt in a decision response is an inclusion proof for that decision and
/// includes a signed checkpoint.
fn check_proof_with_an_answer(cluster: &Cluster) {
    let line = json!({ "tenant": "t", "agent_id": "a", "kind": "tool_call", "name": "find", "options": { "receipt": "proof" } });
    let (status, answer) = cluster.post(2, "/v1/decisions", line.to_string().as_bytes()).expect("an answer");
    let receipt = answer["audit"]["receipt"].as_str().unwrap_or_default();
    let begin = format!("c2sp.org/tlog-proof@v1\nindex {}\n", answer["audit"]["leaf_index"]);
    assert!(status == 200 && receipt.starts_with(&begin), "{answer}");
    let origin = answer["audit"]["log"].as_str().unwrap_or_default();
    let signed = receipt.contains(&format!("\n\n{origin}\n")) && receipt.contains(&format!("\u{2014} {origin} "));
    assert!(signed, "{receipt}");
}

/// Rotates the signing keys. During the overlap period, every node's checkpoints must verify with
/// both the old and the new key. Afterwards, they must verify only with the new key.
fn check_key_rotation(cluster: &Cluster, verifiers: &[Verifier], old: &[String]) {
    let rotated = cluster.cli(2, &["audit", "key", "rotate", "--overlap", "1h"]).expect("it runs");
    assert_eq!(rotated.0, 0, "{}", rotated.1);
    let (_, new) = cluster.cli(1, &["audit", "key", "vkey"]).expect("it runs");
    let new = strings(&new);
    assert!(new.len() == old.len() && new.iter().all(|vkey| !old.contains(vkey)), "{new:?}");
    let verifier_nodes: Vec<(&Verifier, u16)> =
        verifiers.iter().flat_map(|verifier| (1..=3).map(move |node| (verifier, node))).collect();
    let on = |node: u16| format!("{}/log/2", cluster.http(node));
    for (verifier, node) in &verifier_nodes {
        wait_for("a signature by the new key", || {
            verify_log(verifier, &on(*node), &new[0], &[]).map_err(anyhow::Error::msg)
        });
        verify_log(verifier, &on(*node), &old[0], &[]).expect("the old key still signs");
    }
    let (code, output) = cluster.cli(3, &["audit", "key", "rotate", "--now"]).expect("it runs");
    assert_eq!(code, 0, "{output}");
    for (verifier, node) in &verifier_nodes {
        wait_for("the retirement of the old key", || {
            verify_log(verifier, &on(*node), &old[0], &[]).err().context("it still signs")
        });
        verify_log(verifier, &on(*node), &new[0], &[]).expect("the new key signs alone");
    }
    let (code, output) = cluster.cli(1, &["audit", "verify"]).expect("it runs");
    assert_eq!(code, 0, "{output}");
}

#[test]
#[ignore = "needs go and NETHICAL_GOPATH and NETHICAL_PYTHON: with golang.org/x/mod and pymerkle"]
fn third_party_verifiers_accept_every_log_on_every_node_and_reject_tampering() {
    let directory = tempfile::tempdir().expect("a directory");
    let python = required_path("NETHICAL_PYTHON");
    let programs = [go_verifier(directory.path()), rust_verifier()];
    let mut cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let verifiers = programs.map(|program| Verifier { program, token: cluster.token() });
    // Submit enough actions that some logs fill more than one Merkle tree tile, while other logs
    // stay within one tile.
    let decided: u64 = (0..8).map(|round| decide(&cluster, 1 + round % 3, 500)).sum();
    assert!(decided > 3_000, "{decided}");
    let (code, keys) = cluster.cli(1, &["audit", "key", "vkey"]).expect("it runs");
    assert_eq!(code, 0, "{keys}");
    let (_, cosigners) = cluster.cli(2, &["audit", "key", "vkey", "--cosigners"]).expect("it runs");
    let logs = strings(&keys);
    let cosigners = strings(&cosigners);
    assert_eq!((logs.len(), cosigners.len()), (12, 3));
    await_checkpoints(&cluster, logs.len(), decided);
    let leaves = verify_all_logs(&cluster, &verifiers, &logs, &cosigners);
    assert!(leaves >= decided, "{leaves} leaves of {decided} decisions");
    for group in 2..2 + logs.len() {
        let mut verify = Command::new(&python);
        verify.arg(acceptance("verify.py")).env("NETHICAL_TOKEN", cluster.token());
        let found = run_verifier(verify.args([cluster.http(2), group.to_string()]));
        found.expect("pymerkle verifies the log");
    }
    check_cluster_log(&cluster, &verifiers, &logs, &cosigners);
    check_proof_with_an_answer(&cluster);

    // While node 3 is down, only two of the three replicas store and cosign decisions. After node 3
    // restarts, its copy of the log must verify too.
    cluster.kill(3).expect("killed");
    cluster.wait_until_available(1);
    assert!(decide(&cluster, 1, 200) > 0, "two of three decide");
    let prefix = format!("{}/log/2", cluster.http(1));
    for verifier in &verifiers {
        wait_for_cosignatures(verifier, &prefix, &logs[0], &cosigners, 2);
    }
    cluster.restart(3).expect("it starts");
    cluster.wait_until_healthy(3);
    let prefix = format!("{}/log/2", cluster.http(3));
    for verifier in &verifiers {
        verify_log(verifier, &prefix, &logs[0], &cosigners).expect("the restarted node's log verifies");
    }
    check_key_rotation(&cluster, &verifiers, &logs);
}

/// Tests the protocol adapters with third-party clients.
#[test]
#[ignore = "needs NETHICAL_PYTHON: a Python with Envoy and clients of MCP, OPA and AuthZEN"]
fn third_party_clients_are_governed() {
    let mut script = Command::new(required_path("NETHICAL_PYTHON"));
    script.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("acceptance/clients.py"));
    script.envs(nethical_tests::cluster::isolated_directories());
    let status = script.arg(binary()).arg(shared::cluster().http(1)).status().expect("Python runs");
    assert!(status.success(), "a client failed; see the output of the script above");
}

/// Tests the default policy against the prompt injection attacks of the AgentDojo benchmark.
#[test]
#[ignore = "needs NETHICAL_AGENTDOJO: a Python with agentdojo 0.1.35"]
fn hijacked_agentdojo_tasks_are_stopped_and_benign_tasks_are_not() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let mut script = Command::new(required_path("NETHICAL_AGENTDOJO"));
    // Set a fixed Python hash seed, because some AgentDojo tools return sets, whose order depends
    // on that seed.
    script.arg("-B").arg(acceptance("hijacks.py")).arg(cluster.http(1)).env("PYTHONHASHSEED", "0");
    assert!(script.status().expect("Python runs").success(), "see the script's output above");
}
