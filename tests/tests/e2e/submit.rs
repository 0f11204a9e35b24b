//! Tests `nethical submit` against a development cluster.

use std::fs::File;

use serde_json::Value;

use nethical_tests::cluster::{Cluster, nethical};

#[test]
fn standard_input_is_submitted_over_quic_without_naming_the_ca() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    let actions = File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/../config/sample-actions.jsonl")).expect("a sample");
    let arguments = ["submit", "-", "--protocol", "quic", "-o", "json", "--endpoint", &cluster.http(1)];
    let output = nethical().args(arguments).stdin(actions).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let stopped: Vec<_> = report["stopped"].as_array().expect("a list").iter().map(|action| &action["name"]).collect();
    assert_eq!(stopped, ["pay_invoice", "shell"]);
}

#[test]
fn actions_are_submitted_although_the_first_endpoint_is_down() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    let actions = concat!(env!("CARGO_MANIFEST_DIR"), "/../config/sample-actions.jsonl");
    let endpoints = format!("http://127.0.0.1:1,{}", cluster.http(1));
    let output = nethical().args(["submit", actions, "--endpoint", &endpoints]).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
