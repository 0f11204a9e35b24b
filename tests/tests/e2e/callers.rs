//! Tests commands under keys with few rights, and the revocation of keys, on real processes.

use serde_json::Value;

use nethical_tests::cluster::Cluster;
use nethical_tests::shared;

/// Runs a command with a key, or as the developer. Returns its exit code and its JSON.
fn run(cluster: &Cluster, key: Option<&Value>, line: &str) -> (i32, Value) {
    let mut args: Vec<&str> = line.split(' ').collect();
    if let Some(key) = key {
        args.extend(["--token", key["key"].as_str().expect("a key")]);
    }
    cluster.cli(1, &args).expect("it runs")
}

fn succeed(cluster: &Cluster, key: Option<&Value>, line: &str) -> Value {
    let (code, answer) = run(cluster, key, line);
    assert_eq!(code, 0, "{line}: {answer}");
    answer
}

#[test]
fn a_gateway_sends_load_to_its_own_tenant() {
    let cluster = shared::cluster();
    succeed(cluster, None, "tenant put loaded");
    let key = succeed(cluster, None, "key create gate --role gateway --tenant loaded");
    // The exit code depends on the machine's speed.
    let (_, report) = run(cluster, Some(&key), "load --rps 10 --duration 1 --agents 2");
    assert!(report["errors"] == 0 && report["achieved_rps"].as_f64() > Some(0.0), "{report}");
}

#[test]
fn a_tenant_neither_lifts_a_cluster_wide_hold_nor_keeps_keys_that_a_revoked_one_made() {
    let cluster = shared::cluster();
    succeed(cluster, None, "tenant put unruly");
    let admin = succeed(cluster, None, "key create mallory --role tenant-admin --tenant unruly");
    let twin = succeed(cluster, Some(&admin), "key create zoe --role operator");
    for (place, lift) in [
        ("hold place --tenant unruly", "hold lift --tenant unruly"),
        ("agent quarantine unruly bot", "agent release unruly bot"),
    ] {
        for names in ["", " --approver-names zoe"] {
            succeed(cluster, None, &format!("{place} --unseen{names}"));
            assert!([&admin, &twin].into_iter().all(|key| run(cluster, Some(key), lift).0 != 0), "{lift}{names}");
            succeed(cluster, None, &format!("{lift} --approver zoe"));
        }
    }
    let id = admin["credential"]["id"].as_str().expect("an id");
    let revocation = succeed(cluster, None, &format!("key revoke {id}"));
    assert_eq!(revocation["revoked"][0]["id"], twin["credential"]["id"]);
    assert_ne!(run(cluster, Some(&twin), "hold list").0, 0);
}
