//! End-to-end tests of approvals. An approver's answer must apply to a retry on any node, also after
//! a failover, and an approval must be used exactly once.

use serde_json::{Value, json};

use nethical_client::action::from_line;
use nethical_client::{Action, ApprovalState, Decision, Protocol, Verdict};
use nethical_tests::cluster::Cluster;

const ESCALATING_POLICY: &str = "//@ base = \"none\"\n@id(\"p\") permit(principal, action, resource);\n\
    @id(\"ask\") @verdict(\"escalate\") forbid(principal, action, resource == Tool::\"wire\");\n";

fn ok(cluster: &Cluster, node: u16, args: &[&str]) -> Value {
    let (code, answer) = cluster.cli(node, args).expect("the command line runs");
    assert_eq!(code, 0, "{args:?}: {answer}");
    answer
}

fn wire_action(amount: u64) -> Action {
    let line = json!({
        "tenant": "bank", "agent_id": "a", "kind": "tool_call", "name": "wire", "args": { "amount": amount },
    });
    from_line(&line.to_string()).expect("a line")
}

async fn decide(cluster: &Cluster, protocol: Protocol, nodes: &[u16], action: Action) -> Decision {
    let client = cluster.client(protocol, nodes).expect("a client");
    client.decide(vec![action]).await.remove(0).result.expect("a decision")
}

fn leader_of(cluster: &Cluster, group: u64) -> u16 {
    let status = cluster.get(1, "/v1/status").expect("a status");
    let groups = status["partitions"].as_array().expect("partitions");
    let found = groups.iter().find(|found| found["id"] == group).expect("the partition");
    found["leader"].as_u64().expect("a leader") as u16
}

#[test]
fn pages_of_large_actions_are_cut_by_bytes_without_skipping_any() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    let directory = tempfile::tempdir().expect("a directory");
    let bundle = directory.path().join("asks.cedar");
    std::fs::write(&bundle, ESCALATING_POLICY).expect("written");
    ok(&cluster, 1, &["policy", "put", &bundle.display().to_string(), "--activate", "--force"]);
    let text = "All is well. ".repeat(20_000);
    for number in 0..10 {
        let body = json!({
            "tenant": "bank", "agent_id": format!("a{number}"), "kind": "tool_call", "name": "wire",
            "args": { "memo": text }, "options": { "deadline_ms": 20_000 },
        });
        let (_, decision) = cluster.post(1, "/v1/decisions", body.to_string().as_bytes()).expect("an answer");
        assert_eq!(decision["verdict"], "escalate", "{decision}");
    }

    for (path, items, id) in [
        ("/v1/approvals?tenant=bank", "approvals", "id"),
        ("/v1/audit/entries?tenant=bank&kind=decision", "entries", "decision_id"),
        ("/v1/audit/entries?tenant=bank&kind=decision&order=asc", "entries", "decision_id"),
    ] {
        let ids_of = |page: &Value| -> Vec<Value> {
            page[items].as_array().expect("a list").iter().map(|item| item[id].clone()).collect()
        };
        let mut page = cluster.get(1, path).expect("a page");
        let mut ids = ids_of(&page);
        assert!(ids.len() < 10, "{path}");
        while page["more"].as_bool().unwrap_or(page["cursor"].is_string()) {
            let next = format!("{path}&cursor={}", page["cursor"].as_str().expect("a cursor"));
            page = cluster.get(1, &next).expect("a page");
            assert!(ids_of(&page).iter().all(|new| !ids.contains(new)), "{path}");
            ids.extend(ids_of(&page));
        }
        assert_eq!(ids.len(), 10, "{path}");
    }
}

#[test]
fn a_change_after_an_erasure_does_not_store_its_reason() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    let directory = tempfile::tempdir().expect("a directory");
    let bundle = directory.path().join("asks.cedar");
    std::fs::write(&bundle, ESCALATING_POLICY).expect("written");
    ok(&cluster, 1, &["policy", "put", &bundle.display().to_string(), "--activate", "--force"]);
    // An erasure closes the open approvals, but a denied one can still be changed.
    let [erased, kept] = ["noor", "piet"].map(|user| {
        let body = json!({
            "tenant": "bank", "agent_id": "a", "kind": "tool_call", "name": "wire",
            "args": { "to": user }, "context": { "user": user },
        });
        let (_, decision) = cluster.post(1, "/v1/decisions", body.to_string().as_bytes()).expect("an answer");
        let id = decision["approval"]["id"].as_str().expect("an id").to_owned();
        ok(&cluster, 1, &["approval", "deny", &id, "--approver", "ben"]);
        id
    });
    ok(&cluster, 1, &["audit", "erase", "--tenant", "bank", "--person", "noor"]);

    let answer = |id: &str, reason: &str| {
        ok(&cluster, 1, &["approval", "deny", id, "--approver", "ann", "--reason", reason]);
        cluster.get(1, &format!("/v1/approvals/{id}")).expect("the approval")
    };
    let view = answer(&erased, "noor called");
    assert!(view["approver"] == "ann" && !view.to_string().contains("noor"), "{view}");
    assert_eq!(answer(&kept, "piet called")["reason"], "piet called");
}

#[test]
fn an_answer_reaches_a_retry_on_any_node() {
    let cluster = Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    let directory = tempfile::tempdir().expect("a directory");
    let bundle = directory.path().join("asks.cedar");
    let activate = |text: &str| {
        std::fs::write(&bundle, text).expect("written");
        ok(&cluster, 1, &["policy", "put", &bundle.display().to_string(), "--activate", "--force"]);
    };
    let submit = |node: u16, amount: u64| {
        let body = json!({ "tenant": "bank", "agent_id": "a", "kind": "tool_call", "name": "wire", "args": { "amount": amount } });
        cluster.post(node, "/v1/decisions", body.to_string().as_bytes()).expect("an answer").1
    };
    let ask = |node: u16, amount: u64| submit(node, amount)["approval"]["id"].as_str().expect("an id").to_owned();
    activate(ESCALATING_POLICY);

    let approved = ask(1, 10);
    assert_eq!(ask(2, 10), approved, "identical actions share one approval");
    ok(&cluster, 1, &["approval", "approve", &approved, "--approver", "ann"]);
    let used = submit(3, 10);
    assert_eq!((&used["verdict"], &used["risk"]["score"]), (&json!("allow"), &json!(0)));
    let next = ask(2, 10);
    assert_ne!(next, approved);

    ok(&cluster, 1, &["approval", "deny", &ask(1, 20), "--approver", "ann", "--reason", "the invoice is paid"]);
    let denied = submit(2, 20);
    assert_eq!(denied["verdict"], "block");
    assert_eq!(denied["reasons"][0]["detail"], "an approver denied this action: the invoice is paid");

    activate(&ESCALATING_POLICY.replace("\"ask\"", "\"ask-again\""));
    ok(&cluster, 1, &["approval", "approve", &next, "--approver", "ann"]);
    assert_ne!(ask(3, 10), next, "another rule needs its own approval");
}

#[tokio::test]
#[ignore = "slow: waits for a failover"]
async fn slow_an_approval_survives_its_leader_and_can_be_used_only_once() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let directory = tempfile::tempdir().expect("a directory");
    let bundle = directory.path().join("asks.cedar");
    std::fs::write(&bundle, ESCALATING_POLICY).expect("written");
    ok(&cluster, 1, &["policy", "put", &bundle.display().to_string(), "--activate", "--force"]);

    let escalated = decide(&cluster, Protocol::Http, &[1, 2, 3], wire_action(5_000)).await;
    assert_eq!(escalated.verdict, Verdict::Escalate);
    let id = escalated.approval.expect("an approval").id.to_string();
    let pending = ok(&cluster, 2, &["approval", "list", "--tenant", "bank"]);
    assert_eq!((&pending["approvals"][0]["id"], &pending["missing_partitions"]), (&json!(id), &json!([])));
    assert!(pending["approvals"][0]["action"]["args"].is_null(), "a list has only summaries");
    assert_eq!(ok(&cluster, 2, &["approval", "show", &id])["action"]["args"]["amount"], 5_000);

    let approve = ["approval", "approve", &id, "--approver", "ann", "--reason", "agreed"];
    assert_eq!(ok(&cluster, 3, &approve)["state"], "approved");
    assert_eq!(ok(&cluster, 1, &approve)["replayed"], true);

    let group = escalated.decision_id.log.group.0;
    let leader = leader_of(&cluster, u64::from(group));
    cluster.kill(leader).expect("killed");
    let others: Vec<u16> = (1..=3).filter(|node| *node != leader).collect();
    let other = decide(&cluster, Protocol::Quic, &others, wire_action(5_001)).await;
    assert_eq!(other.verdict, Verdict::Escalate);
    let used = decide(&cluster, Protocol::Quic, &others, wire_action(5_000)).await;
    assert_eq!((used.verdict, used.approval.map(|of| of.state)), (Verdict::Allow, Some(ApprovalState::Used)));
    let again = decide(&cluster, Protocol::Http, &others, wire_action(5_000)).await;
    assert_eq!(again.approval.map(|of| of.id), Some(again.decision_id), "a new approval is needed");
    assert_eq!(cluster.cli(others[0], &["approval", "deny", &id, "--approver", "ben"]).expect("it runs").0, 1);
    let shown = ok(&cluster, others[0], &["approval", "show", &id]);
    assert_eq!(
        (&shown["state"], &shown["approver"], &shown["reason"]),
        (&json!("used"), &json!("ann"), &json!("agreed"))
    );
}
