//! Black-box tests of the guarantees that Nethical gives to its users.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use nethical_client::{Action, ActionKind, Client, Protocol};
use nethical_tests::cluster::{Cluster, binary, nethical};
use nethical_tests::history::{ClientResponse, check_limit, check_nothing_lost, check_nothing_repeated};
use nethical_tests::shared;
use nethical_tests::wait::wait_for;

fn action(tenant: &str, agent: &str, name: &str, text: &str) -> Action {
    let line = json!({ "tenant": tenant, "agent_id": agent, "session": "s", "kind": "tool_call", "name": name, "args": { "text": text } });
    nethical_client::action::from_line(&line.to_string()).expect("a line of ours")
}

/// Returns a node's audit trail as a map from decision id to leaf hash.
fn trail(cluster: &Cluster, node: u16) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for group in 2..14u32 {
        let mut from = 0u64;
        loop {
            let page = cluster.get(node, &format!("/v1/audit/raw/{group}?from={from}&count=1000")).expect("raw leaves");
            let leaves = page["leaves"].as_array().expect("leaves");
            if leaves.is_empty() {
                break;
            }
            for leaf in leaves {
                let id = format!("{group}.1.{from}");
                found.insert(id, nethical_tests::leaf_hash(leaf.as_str().expect("base64")));
                from += 1;
            }
        }
    }
    found
}

/// Waits until the audit trail on a node passes `check`. An acknowledged decision is durable on a
/// quorum, but may reach the remaining replicas slightly later.
fn wait_for_trail(cluster: &Cluster, node: u16, check: impl Fn(&BTreeMap<String, String>) -> Result<(), String>) {
    wait_for(&format!("a complete audit trail on node {node}"), || {
        check(&trail(cluster, node)).map_err(anyhow::Error::msg)
    });
}

/// Checks that the production binary does not contain the simulator's deterministic `getrandom`, by
/// searching for its marker string. The simulator's test suite checks that the simulator does
/// contain the marker.
#[test]
fn the_binary_does_not_contain_the_simulators_random_number_generator() {
    // An unoptimised search of several hundred megabytes is much slower than `grep`.
    let search = |text: &str| {
        let status = Command::new("grep").env("LC_ALL", "C").args(["-qaF", text]).arg(binary()).status();
        status.expect("grep runs").code()
    };
    assert_eq!(search("this binary answers getrandom itself"), Some(1), "generated keys would be predictable");
    assert_eq!(search("nethical"), Some(0), "the search itself works");
}

#[tokio::test]
async fn any_node_answers_for_any_agent_over_both_listeners() {
    let cluster = &shared::cluster();
    for (protocol, node) in [
        (Protocol::Http, 1),
        (Protocol::Http, 2),
        (Protocol::Http, 3),
        (Protocol::Quic, 1),
        (Protocol::Quic, 2),
        (Protocol::Quic, 3),
    ] {
        let client = cluster.client(protocol, &[node]).expect("a client");
        let actions = (0..40).map(|agent| action("t", &format!("agent-{agent}"), "search", "hello")).collect();
        let answers = client.decide(actions).await;
        assert_eq!(answers.len(), 40);
        for answer in &answers {
            let decision =
                answer.result.as_ref().unwrap_or_else(|problem| panic!("{protocol:?} at node {node}: {problem}"));
            assert!(decision.allowed, "{decision:?}");
        }
    }
    let (code, report) = cluster.cli(2, &["audit", "verify"]).expect("verify");
    assert_eq!((code, &report["ok"]), (0, &json!(true)), "{report}");
}

#[tokio::test]
async fn a_retry_through_another_node_gets_the_recorded_outcome_and_another_body_conflicts() {
    let cluster = &shared::cluster();
    let id = uuid::Uuid::now_v7().to_string();
    let body = |text: &str| {
        json!({ "request_id": id, "tenant": "t", "agent_id": "a", "kind": "tool_call", "name": "search", "args": { "text": text } }).to_string()
    };
    let (status, first) = cluster.post(1, "/v1/decisions", body("one").as_bytes()).expect("first");
    assert_eq!(status, 200, "{first}");
    let (status, again) = cluster.post(2, "/v1/decisions", body("one").as_bytes()).expect("again");
    assert_eq!(status, 200, "{again}");
    assert_eq!((&again["decision_id"], &again["replayed"]), (&first["decision_id"], &json!(true)));
    let (status, other) = cluster.post(3, "/v1/decisions", body("two").as_bytes()).expect("other body");
    assert_eq!((status, &other["code"]), (409, &json!("request-conflict")), "{other}");
}

/// The state that the workers share with the test.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    /// Number of rounds that each worker has completed.
    rounds: [AtomicUsize; 4],
}

impl Load {
    /// Waits until every worker has started and completed `more` further rounds.
    fn wait_for_rounds(&self, more: usize) {
        let completed = || self.rounds.each_ref().map(|rounds| rounds.load(Ordering::Relaxed));
        // Wait for one extra round, because each worker may be in the middle of a round.
        let expected = completed().map(|rounds| rounds + 1 + more);
        wait_for(&format!("the workers to complete {expected:?} rounds"), || {
            let completed = completed();
            ensure!(completed.iter().zip(expected).all(|(rounds, expected)| *rounds >= expected), "{completed:?}");
            Ok(())
        });
    }
}

/// Submits actions through `client` until `load.stop` is set, and returns all responses.
async fn run_worker(client: Client, worker: usize, load: Arc<Load>) -> Vec<ClientResponse> {
    let mut responses = Vec::new();
    for round in 0.. {
        if load.stop.load(Ordering::Relaxed) {
            break;
        }
        let actions = (0..8)
            .map(|n| action("load", &format!("agent-{worker}-{n}"), "search", &format!("round {round}")))
            .collect();
        let answers = client.decide(actions).await;
        for answer in &answers {
            match ClientResponse::from_answer(answer) {
                Some(one) => responses.push(one),
                None => panic!("an SDK retry across a failover must end in a decision: {answer:?}"),
            }
        }
        load.rounds[worker].fetch_add(1, Ordering::Relaxed);
    }
    responses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_a_leader_under_load_loses_and_repeats_nothing() {
    let mut cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let victim = cluster.busiest_leader(1).expect("a leader");
    let load = Arc::new(Load::default());
    let nodes: Vec<u16> = [1, 2, 3].into_iter().filter(|node| *node != victim).chain([victim]).collect();
    let workers: Vec<_> = (0..4)
        .map(|worker| {
            let protocol = if worker % 2 == 0 { Protocol::Http } else { Protocol::Quic };
            let client = cluster.client(protocol, &nodes).expect("a client");
            tokio::spawn(run_worker(client, worker, load.clone()))
        })
        .collect();
    load.wait_for_rounds(5);
    cluster.kill(victim).expect("kill -9");
    load.wait_for_rounds(10);
    cluster.restart(victim).expect("restart");
    load.wait_for_rounds(10);
    load.stop.store(true, Ordering::Relaxed);
    let mut responses = Vec::new();
    for worker in workers {
        responses.extend(worker.await.expect("a worker"));
    }
    assert!(responses.len() > 100, "only {} decisions were made: the test shows nothing", responses.len());
    check_nothing_repeated(&responses).expect("nothing repeated");
    for node in 1..=3 {
        wait_for_trail(&cluster, node, |trail| check_nothing_lost(&responses, trail));
    }
    let (code, report) = cluster.cli(victim, &["audit", "verify"]).expect("verify");
    assert_eq!((code, &report["ok"]), (0, &json!(true)), "{report}");
}

#[tokio::test]
async fn all_nodes_killed_and_restarted_keep_all_state_even_without_the_local_index() {
    let mut cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let client = cluster.client(Protocol::Http, &[1, 2, 3]).expect("a client");
    let answers = client.decide((0..100).map(|n| action("bank", &format!("a{}", n % 10), "pay", "x")).collect()).await;
    let responses: Vec<ClientResponse> = answers.iter().filter_map(ClientResponse::from_answer).collect();
    assert_eq!(responses.len(), 100);
    let limit = ["limit", "set", "bank", "few", "--budget", "3", "--window", "315360000", "--key", "agent"];
    assert_eq!(cluster.cli(1, &limit).expect("limit").0, 0);
    assert_eq!(cluster.cli(2, &["agent", "quarantine", "bank", "a3", "--reason", "test"]).expect("quarantine").0, 0);
    let before = trail(&cluster, 1);
    cluster.kill_all().expect("kill -9 of all");
    for node in 1..=3 {
        std::fs::remove_dir_all(cluster.dir(node).join("data").join("sled")).expect("the local index can be deleted");
    }
    cluster.run_dev().expect("the same directory again");
    cluster.wait_until_healthy(1);
    wait_for_trail(&cluster, 2, |trail| check_nothing_lost(&responses, trail));
    let is_prefix = |after: &BTreeMap<String, String>| {
        let gone = before.iter().find(|(id, hash)| after.get(*id) != Some(*hash));
        gone.map_or(Ok(()), |(id, _)| Err(format!("{id} is not in the trail as it was")))
    };
    wait_for_trail(&cluster, 3, is_prefix);
    let agent = cluster.get(3, "/v1/agents/bank/a3").expect("agent");
    assert_eq!(agent["state"], "quarantined");
    let limits = cluster.get(1, "/v1/limits?tenant=bank").expect("limits");
    assert!(limits.to_string().contains("\"few\""), "{limits}");
    let client = cluster.client(Protocol::Http, &[2]).expect("a client");
    let after: Vec<ClientResponse> = client
        .decide((0..6).map(|_| action("bank", "a5", "pay", "x")).collect())
        .await
        .iter()
        .filter_map(ClientResponse::from_answer)
        .collect();
    assert_eq!(after.len(), 6);
    check_limit(&after, 3).expect("the limit holds after the restart");
    assert_eq!(after.iter().filter(|one| one.allowed).count(), 3, "the whole budget is usable");
}

#[tokio::test]
#[ignore = "slow: waits for a node to recover"]
async fn slow_a_node_that_lost_its_disk_rejoins_as_a_new_incarnation_and_recovers_all_records() {
    let mut cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let client = cluster.client(Protocol::Http, &[1, 3]).expect("a client");
    let decide = |round: usize| {
        client.decide((0..120).map(|n| action("t", &format!("a{n}"), "search", &format!("{round}"))).collect())
    };
    let mut responses: Vec<ClientResponse> = decide(1).await.iter().filter_map(ClientResponse::from_answer).collect();
    cluster.kill(2).expect("kill -9");
    std::fs::remove_dir_all(cluster.dir(2).join("data")).expect("the disk is gone");
    responses.extend(decide(2).await.iter().filter_map(ClientResponse::from_answer));
    cluster.restart(2).expect("the node joins again");
    responses.extend(decide(3).await.iter().filter_map(ClientResponse::from_answer));
    assert_eq!(responses.len(), 360);
    check_nothing_repeated(&responses).expect("nothing repeated");
    wait_for_trail(&cluster, 2, |trail| check_nothing_lost(&responses, trail));
    let (code, report) = cluster.cli(2, &["audit", "verify"]).expect("verify");
    assert_eq!((code, &report["ok"]), (0, &json!(true)), "{report}");
}

#[tokio::test]
async fn an_exhausted_budget_never_admits_more_through_any_node() {
    let cluster = &shared::cluster();
    assert_eq!(cluster.cli(1, &["tenant", "put", "shop", "--placement", "single"]).expect("tenant").0, 0);
    let limit = ["limit", "set", "shop", "total", "--budget", "25", "--window", "315360000", "--key", "tenant"];
    assert_eq!(cluster.cli(2, &limit).expect("limit").0, 0);
    let mut responses = Vec::new();
    for node in 1..=3 {
        let client = cluster.client(Protocol::Quic, &[node]).expect("a client");
        let answers = client.decide((0..30).map(|n| action("shop", &format!("a{n}"), "buy", "x")).collect()).await;
        responses.extend(answers.iter().filter_map(ClientResponse::from_answer));
    }
    assert_eq!(responses.len(), 90);
    check_limit(&responses, 25).expect("zero over-admission");
    assert_eq!(responses.iter().filter(|one| one.allowed).count(), 25, "and no under-admission on one log");
}

#[tokio::test]
#[ignore = "slow: starts and stops its own cluster"]
async fn slow_a_flipped_byte_in_a_stored_record_is_detected_and_located() {
    let mut cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let client = cluster.client(Protocol::Http, &[1]).expect("a client");
    let answers = client.decide((0..200).map(|n| action("t", &format!("a{n}"), "search", "x")).collect()).await;
    assert!(answers.iter().all(|answer| answer.result.is_ok()));
    cluster.stop().expect("an orderly stop");
    let verify = || {
        let output = nethical().args(["audit", "verify", "-o", "json", "--data"]).arg(cluster.data()).output();
        let output = output.expect("audit verify");
        (output.status.code(), serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default())
    };
    let (code, report) = verify();
    assert_eq!((code, &report["ok"]), (Some(0), &json!(true)), "{report}");
    let segment = largest_segment(&cluster);
    let mut bytes = std::fs::read(&segment).expect("a segment");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(&segment, &bytes).expect("the doctored segment");
    let (code, report) = verify();
    assert_eq!((code, &report["ok"]), (Some(1), &json!(false)), "{report}");
    assert!(report["first_bad"]["partition"].as_u64().is_some_and(|group| group >= 2), "{report}");
    assert!(report["first_bad"]["leaf_index"].is_u64(), "{report}");
}

/// Returns the largest audit segment of node 2.
fn largest_segment(cluster: &Cluster) -> PathBuf {
    let audit = cluster.dir(2).join("data").join("audit");
    let directories = std::fs::read_dir(audit).expect("audit").filter_map(|entry| Some(entry.ok()?.path()));
    let files = directories.flat_map(|directory| {
        std::fs::read_dir(directory).expect("a log").filter_map(|entry| Some(entry.ok()?.path()))
    });
    let segments = files.filter(|path| path.extension().is_some_and(|extension| extension == "seg"));
    segments.max_by_key(|path| std::fs::metadata(path).map_or(0, |meta| meta.len())).expect("a segment")
}

#[tokio::test]
async fn malformed_requests_get_error_codes_and_the_node_keeps_serving() {
    let cluster = &shared::cluster();
    let too_deep = format!(
        "{{\"tenant\":\"t\",\"agent_id\":\"a\",\"kind\":\"message\",\"name\":\"x\",\"args\":{}{}}}",
        "{\"a\":".repeat(200) + "1",
        "}".repeat(200)
    );
    let huge = format!(
        "{{\"tenant\":\"t\",\"agent_id\":\"a\",\"kind\":\"message\",\"name\":\"x\",\"args\":{{\"text\":\"{}\"}}}}",
        "x".repeat(450_000)
    );
    let cases: [(&[u8], u16, &str); 7] = [
        (b"{", 400, "malformed-request"),
        (b"[1,2", 400, "malformed-request"),
        (b"{\"tenant\":\"\xff\xfe\"}", 400, "malformed-request"),
        (
            b"{\"tenant\":7,\"agent_id\":\"a\",\"kind\":\"message\",\"name\":\"x\",\"args\":{}}",
            400,
            "malformed-request",
        ),
        (
            b"{\"tenant\":\"t\",\"agent_id\":\"a\",\"kind\":\"juggling\",\"name\":\"x\",\"args\":{}}",
            400,
            "unknown-kind",
        ),
        (too_deep.as_bytes(), 413, "too-large"),
        (huge.as_bytes(), 413, "too-large"),
    ];
    for (body, status, code) in cases {
        let (got, answer) = cluster.post(1, "/v1/decisions", body).expect("an answer");
        assert_eq!((got, &answer["code"]), (status, &json!(code)), "{answer}");
    }
    let (status, answer) = cluster.post(1, "/v1/nothing", b"{}").expect("an answer");
    assert_eq!((status, &answer["code"]), (404, &json!("not-found")));
    assert_eq!(cluster.cli(1, &["tenant", "put", "railway"]).expect("tenant").0, 0);
    let misspelt = action_line().replace("\"t\"", "\"ralway\"");
    let (status, answer) = cluster.post(1, "/v1/decisions", misspelt.as_bytes()).expect("an answer");
    assert_eq!((status, &answer["code"]), (404, &json!("unknown-tenant")), "a typo creates no tenant: {answer}");
    assert!(answer["detail"].as_str().is_some_and(|detail| detail.contains("did you mean \"railway\"?")), "{answer}");
    let (status, answer) = cluster.post(1, "/v1/decisions", action_line().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
}

fn action_line() -> String {
    json!({ "tenant": "t", "agent_id": "a", "kind": ActionKind::Message.as_str(), "name": "reply", "args": {} })
        .to_string()
}

#[tokio::test]
#[ignore = "slow: waits for the loss of a quorum"]
async fn slow_without_a_quorum_a_node_refuses_within_its_deadline() {
    let cluster = Cluster::start_three_nodes_in_zones(12).expect("a cluster");
    let (status, _) = cluster.post(1, "/v1/decisions", action_line().as_bytes()).expect("an answer");
    assert_eq!(status, 200);
    cluster.kill(2).expect("kill");
    cluster.kill(3).expect("kill");
    let body = json!({
        "subject": { "type": "agent", "id": "a", "properties": { "tenant": "t" } },
        "action": { "name": "reply", "kind": "message", "properties": { "args": {} } },
        "options": { "deadline_ms": 1500 },
    });
    let (status, answer) = cluster.post(1, "/v1/decisions", body.to_string().as_bytes()).expect("an answer");
    assert!(matches!(status, 503 | 504), "{status}: {answer}");
    assert!(matches!(answer["class"].as_str(), Some("retry" | "unknown")), "{answer}");

    // Once the node knows that it has no quorum, it refuses instead of reporting an unknown outcome.
    wait_for("node 1 to report that it is not ready", || cluster.get(1, "/readyz").err().context("it is ready"));
    let (status, answer) = cluster.post(1, "/v1/decisions", body.to_string().as_bytes()).expect("an answer");
    assert!(status == 503 && answer["retry_after_ms"].as_u64() > Some(0), "{status}: {answer}");
}

#[tokio::test]
async fn a_file_of_actions_is_governed_through_every_node() {
    const ACTIONS: u64 = 300;
    let line = |number: u64| {
        let action = json!({
            "tenant": "submitted", "agent_id": format!("agent-{}", number % 7), "session": format!("s{}", number / 20),
            "kind": "tool_call", "name": "get_booking", "args": {"booking": number},
        });
        format!("{action}\n")
    };
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), (0..ACTIONS).map(line).collect::<String>()).expect("a written file");
    let cluster = &shared::cluster();
    let file = file.path().to_string_lossy().into_owned();
    for (node, protocol) in [(1, "http"), (2, "quic"), (3, "http")] {
        let args = ["submit", &file, "--protocol", protocol, "--batch", "50", "--create-tenants"];
        let (code, report) = cluster.cli(node, &args).expect("submit");
        assert_eq!(code, 0, "{report}");
        assert_eq!(
            (&report["submitted"], &report["decided"], &report["failed"]),
            (&json!(ACTIONS), &json!(ACTIONS), &json!(0))
        );
    }
    let (code, report) = cluster.cli(1, &["audit", "verify"]).expect("verify");
    assert_eq!((code, &report["ok"]), (0, &json!(true)));
    assert!(report["entries"].as_u64().is_some_and(|entries| entries >= 3 * ACTIONS), "{report}");
}
