//! End-to-end tests for data residency. A *home* is a named set of partitions, and its *residency*
//! is the set of regions in which its data must stay. Clients and administrators must be able to
//! reach that data even if they first contact a node outside the residency.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use nethical_client::Protocol;
use nethical_tests::cluster::Cluster;

/// The node that is outside the residency of both homes.
const OUTSIDE: u16 = 1;
/// The tenants with a residency. Each is named after its home, and is paired with the only node
/// within that home's residency.
const RESIDENTS: [(&str, u16); 2] = [("europe", 2), ("asia", 3)];
/// The agent name that is used in all tenants.
const AGENT: &str = "resident-agent";

fn action_line(tenant: &str) -> String {
    json!({ "tenant": tenant, "agent_id": AGENT, "kind": "tool_call", "name": "find", "args": {} }).to_string()
}

/// Runs a command against the [`OUTSIDE`] node, and asserts that it succeeds.
fn run(cluster: &Cluster, args: &[&str]) -> Value {
    let (code, printed) = cluster.cli(OUTSIDE, args).expect("it runs");
    assert_eq!(code, 0, "{args:?}: {printed}");
    printed
}

/// Starts a cluster with the homes and tenants of [`RESIDENTS`], and the tenant `free`.
fn cluster() -> Cluster {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let status = cluster.get(OUTSIDE, "/v1/status").expect("a status");
    for (home, node) in RESIDENTS {
        let region = status["nodes"][usize::from(node) - 1]["region"].as_str().expect("a region");
        run(&cluster, &["cluster", "home", "create", home, "--region", region, "--residency", region]);
        run(&cluster, &["tenant", "put", home, "--home", home]);
    }
    run(&cluster, &["tenant", "put", "free"]);
    cluster
}

/// Submits an action with a client that connects to the [`OUTSIDE`] node. Returns the partition
/// that decided it.
fn decide(cluster: &Cluster, protocol: Protocol, tenant: &str) -> u32 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let action = nethical_client::action::from_line(&action_line(tenant)).expect("an action");
    let client = cluster.client(protocol, &[OUTSIDE]).expect("a client");
    let answer = runtime.block_on(async move { client.decide(vec![action]).await.remove(0) });
    answer.result.expect("a decision").decision_id.log.group.0
}

fn paths_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| paths_below(&path).into_iter().chain([path])).collect()
}

/// Checks that the [`OUTSIDE`] node redirects every request that involves the partition's records.
fn assert_redirected(cluster: &Cluster, tenant: &str, node: u16, partition: u32) {
    let (status, problem) = cluster.post(OUTSIDE, "/v1/decisions", action_line(tenant).as_bytes()).expect("an answer");
    assert_eq!((status, &problem["endpoints"][0]), (421, &json!(cluster.http(node))), "{problem}");
    for path in [
        format!("/v1/audit/entries?tenant={tenant}"),
        format!("/v1/audit/raw/{partition}"),
        format!("/v1/audit/receipts/{partition}.1.1"),
        format!("/log/{partition}/tile/entries/000.p/1"),
        format!("/v1/agents/{tenant}/{AGENT}"),
        format!("/v1/approvals?tenant={tenant}"),
    ] {
        assert_eq!(cluster.send("GET", OUTSIDE, &path, b"").expect("an answer").0, 421, "{path}");
    }
    cluster.get(OUTSIDE, &format!("/v1/audit/checkpoint/{partition}")).expect("checkpoints are global");
}

#[test]
fn a_node_outside_a_residency_stores_none_of_the_homes_data_and_redirects_requests() {
    let cluster = cluster();
    decide(&cluster, Protocol::Http, "free");
    let partitions = RESIDENTS.map(|(tenant, node)| {
        let partition = decide(&cluster, Protocol::Http, tenant);
        assert_eq!(decide(&cluster, Protocol::Quic, tenant), partition);
        assert_redirected(&cluster, tenant, node, partition);
        partition
    });

    let page = cluster.get(OUTSIDE, "/v1/audit/entries?kind=decision").expect("a page");
    let count = |list: &Value| list.as_array().map_or(0, Vec::len);
    assert_eq!(count(&page["entries"]), 1, "only the decision of the tenant `free` is local: {page}");
    assert_eq!(count(&page["remote_homes"]), RESIDENTS.len(), "{page}");
    assert_eq!(count(&page["missing_partitions"]), partitions.len(), "{page}");
    assert_eq!(count(&run(&cluster, &["audit", "query", "--kind", "decision"])["entries"]), 5);
    assert_eq!(count(&run(&cluster, &["agent", "list"])["agents"]), 3);
    let out = cluster.data().join("trail.ndjson");
    run(&cluster, &["audit", "export", "--kind", "decision", "--out", out.to_str().expect("UTF-8")]);
    assert_eq!(std::fs::read_to_string(&out).expect("an export").lines().count(), 5);
    assert_eq!(run(&cluster, &["audit", "verify"])["ok"], true);

    run(&cluster, &["agent", "quarantine", "europe", AGENT, "--reason", "a test"]);
    let hold = json!({ "scope": "tenant", "tenant": "asia", "reason": "a test" }).to_string();
    assert_eq!(cluster.post(OUTSIDE, "/v1/holds", hold.as_bytes()).expect("an answer").0, 200);
    assert_eq!(count(&run(&cluster, &["hold", "list"])["holds"]), 2);

    for (partition, (_, node)) in partitions.into_iter().zip(RESIDENTS) {
        let is_of_home = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("{partition:05}")))
        };
        let files = |node| paths_below(&cluster.dir(node)).into_iter().filter(is_of_home).collect::<Vec<_>>();
        assert!(!files(node).is_empty());
        assert_eq!(files(OUTSIDE), Vec::<PathBuf>::new());
    }
    for path in paths_below(&cluster.dir(OUTSIDE)).into_iter().filter(|path| path.is_file()) {
        // Skip the file that reserves disk space for emergencies, because it is large and contains
        // only zeros.
        let is_ballast = path.ends_with("ballast.bin");
        let bytes = if is_ballast { Vec::new() } else { std::fs::read(&path).unwrap_or_default() };
        assert!(!String::from_utf8_lossy(&bytes).contains(AGENT), "{}", path.display());
    }
}

#[test]
#[ignore = "slow: waits for an erasure"]
fn slow_an_unavailable_home_does_not_delay_an_erasure_in_another_home() {
    let cluster = cluster();
    RESIDENTS.iter().for_each(|(tenant, _)| _ = decide(&cluster, Protocol::Http, tenant));
    cluster.kill(2).expect("killed");
    let view = run(&cluster, &["tenant", "delete", "asia", "--yes", "--wait", "30"]);
    assert_eq!(view["state"], "erased", "{view}");
}
