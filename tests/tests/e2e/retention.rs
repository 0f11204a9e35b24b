//! End-to-end test of retention and legal holds. A tenant sets its retention periods, and a legal
//! hold prevents the erasure of an agent. The retention periods and the legal hold are visible from
//! other nodes, and the erasure succeeds after the hold is lifted.

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;
use nethical_tests::shared;

fn run(cluster: &Cluster, node: u16, args: &[&str]) -> (i32, Value) {
    cluster.cli(node, args).expect("it runs")
}

#[test]
fn a_legal_hold_prevents_erasure_until_it_is_lifted() {
    let cluster = &shared::cluster();
    let put = ["tenant", "put", "bank", "--retention", "routine=59m", "--yes"];
    assert_ne!(run(cluster, 1, &put).0, 0, "the minimum retention is one hour");
    let put = ["tenant", "put", "bank", "--retention", "routine=1h,notable=forever", "--yes"];
    assert_eq!(run(cluster, 1, &put).0, 0);
    let line = json!({ "tenant": "bank", "agent_id": "ann-bot", "kind": "tool_call", "name": "find", "args": {} });
    let (status, answer) = cluster.post(2, "/v1/decisions", line.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");

    let set =
        ["audit", "legal-hold", "set", "--tenant", "bank", "--agent", "ann-bot", "--reason", "file 1", "--by", "ann"];
    let (code, held) = run(cluster, 1, &set);
    assert_eq!((code, &held["scope"], &held["set_by"]), (0, &json!("agent"), &json!("ann")), "{held}");
    assert_eq!(run(cluster, 2, &set).1["id"], held["id"], "setting the same hold again is idempotent");
    let (code, other) = run(cluster, 1, &set.map(|word| if word == "ann-bot" { "ben-bot" } else { word }));
    assert!(code == 0 && other["id"] != held["id"], "{other}");
    assert_eq!(run(cluster, 2, &set).1["id"], held["id"], "also after another hold was set");
    assert_eq!(run(cluster, 3, &["audit", "legal-hold", "lift", &other["id"].to_string()]).0, 0);
    let (code, kept) = run(cluster, 2, &["audit", "storage", "--tenant", "bank"]);
    assert_eq!((code, &kept["legal_holds"][0]["id"]), (0, &held["id"]), "{kept}");
    let ages = json!({ "routine": "1h", "notable": "forever", "administrative": "7y" });
    assert_eq!(kept["ages"], ages);

    let erase = json!({ "tenant": "bank", "agent": "ann-bot" }).to_string();
    let (status, problem) = cluster.post(3, "/v1/audit/erasures", erase.as_bytes()).expect("an answer");
    assert_eq!((status, &problem["code"]), (409, &json!("legal-hold")), "{problem}");
    let named = format!("legal hold {}", held["id"]);
    assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(&named)), "{problem}");

    let (code, lifted) = run(cluster, 3, &["audit", "legal-hold", "lift", &held["id"].to_string(), "--by", "ben"]);
    assert_eq!((code, &lifted["lifted_by"]), (0, &json!("ben")), "{lifted}");
    let (status, view) = cluster.post(1, "/v1/audit/erasures", erase.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{view}");
    let (code, report) = run(cluster, 1, &["audit", "verify"]);
    assert_eq!((code, &report["ok"]), (0, &json!(true)), "{report}");
}
