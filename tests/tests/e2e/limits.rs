//! End-to-end tests for editing limits, for the owners of limits and approver groups, and for
//! per-user and per-agent budgets.

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

fn run(cluster: &Cluster, command_line: &str) -> (i32, Value) {
    cluster.cli(1, &command_line.split(' ').collect::<Vec<_>>()).expect("the command line runs")
}

fn ok(cluster: &Cluster, command_line: &str) -> Value {
    let (code, answer) = run(cluster, command_line);
    assert_eq!(code, 0, "{command_line}: {answer}");
    answer
}

/// Submits an action of the tenant `lab` that costs one request, and returns the decision.
fn act(cluster: &Cluster, agent: &str, name: &str, context: &Value) -> Value {
    let action = json!({ "tenant": "lab", "agent_id": agent, "kind": "tool_call", "name": name, "context": context });
    let (status, decision) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{decision}");
    decision
}

#[test]
fn an_edit_keeps_the_usage_of_a_shared_budget_unless_the_caller_confirms_a_reset() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    ok(&cluster, "tenant put lab --timezone America/Lima");
    ok(&cluster, "limit set lab calls --budget 40 --window month --key tenant");
    assert_eq!(ok(&cluster, "limit list")[0]["timezone"], "America/Lima");
    for agent in ["a", "b", "c"] {
        act(&cluster, agent, "search", &json!({}));
    }
    let used = || ok(&cluster, "limit usage lab a")[0]["used"].clone();

    for flags in ["--timezone Pacific/Auckland", "--timezone Pacific/Honolulu", "--mode soft --except d"] {
        ok(&cluster, &format!("limit set lab calls --budget 60 --window month --key tenant {flags}"));
        assert_eq!(used(), 3, "{flags}");
    }

    let weekly = "limit set lab calls --budget 60 --window week --key tenant";
    assert_ne!(run(&cluster, weekly).0, 0);
    assert_eq!(used(), 3);
    ok(&cluster, &format!("{weekly} --reset-usage"));
    assert_eq!(used(), 0);

    let other =
        json!({ "tenant": "lab", "id": "calls", "kind": "calendar", "cap": 9, "window": "week", "key": ["tenant"] });
    let (status, refused) =
        cluster.send("PUT", 1, "/v1/limits?create_only=true", other.to_string().as_bytes()).expect("an answer");
    assert_eq!((status, &refused["code"]), (409, &json!("limit-exists")));
}

#[test]
fn a_tenant_administrator_cannot_change_a_limit_that_the_cluster_set() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    ok(&cluster, "tenant put lab");
    let key = ok(&cluster, "key create ida --role tenant-admin --tenant lab");
    let key = key["key"].as_str().expect("a key");
    let as_tenant = |command_line: &str| run(&cluster, &format!("{command_line} --token {key}")).0;
    ok(&cluster, "limit set lab ceiling --lifetime 7");

    assert_ne!(as_tenant("limit set lab ceiling --lifetime 700"), 0);
    assert_ne!(as_tenant("limit remove lab ceiling"), 0);
    assert_eq!(as_tenant("limit set lab own --lifetime 5"), 0);

    let limits = ok(&cluster, "limit list");
    assert_eq!((&limits[0]["owner"], &limits[0]["cap"]), (&json!("cluster"), &json!(7)));
    assert_eq!(limits[1]["owner"], "tenant");
    assert_eq!(as_tenant("limit remove lab own"), 0);
}

#[test]
fn a_tenant_administrator_cannot_join_an_approver_group_of_the_cluster() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    ok(&cluster, "tenant put lab");
    let admin = ok(&cluster, "key create ida --role tenant-admin --tenant lab");
    let as_holder = |key: &Value, command_line: &str| {
        run(&cluster, &format!("{command_line} --token {}", key["key"].as_str().expect("a key")))
    };
    let create = "key create eve --role operator --tenant lab --group";
    let (code, early) = as_holder(&admin, &format!("{create} treasury"));
    assert_eq!(code, 0, "no rule names the group yet");
    let policy = "//@ base = \"none\"\n@id(\"p\") permit(principal, action, resource);\n\
        @id(\"ask\") @verdict(\"escalate\") @approvers(\"treasury\") \
        forbid(principal, action, resource == Tool::\"payout\");\n";
    let directory = tempfile::tempdir().expect("a directory");
    let bundle = directory.path().join("payouts.cedar");
    std::fs::write(&bundle, policy).expect("written");
    ok(&cluster, &format!("policy put {} --activate --force", bundle.display()));
    let member = ok(&cluster, "key create tom --role operator --tenant lab --group treasury");

    assert_ne!(as_holder(&admin, &format!("{create} treasury")).0, 0);
    assert_eq!(as_holder(&admin, &format!("{create} support")).0, 0);
    let member_id = member["credential"]["id"].as_str().expect("an id");
    assert_ne!(as_holder(&admin, &format!("key rotate {member_id}")).0, 0);

    let decision = act(&cluster, "a", "payout", &json!({}));
    let approve = format!("approval approve {}", decision["decision_id"].as_str().expect("an id"));
    assert_ne!(as_holder(&early, &approve).0, 0, "the key is older than the rule, but the tenant created it");
    assert_eq!(as_holder(&member, &approve).0, 0);
}

#[test]
fn each_user_has_a_counter_and_actions_without_a_user_are_told_that_they_share_one() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    ok(&cluster, "tenant put lab --placement single");
    ok(&cluster, "limit set lab people --lifetime 2 --key user");
    let third = |context: Value| [(); 3].map(|()| act(&cluster, "a", "search", &context))[2].clone();
    let is_explained = |decision: &Value| decision["reasons"].to_string().contains("no-user");

    let anonymous = third(json!({}));
    assert!(anonymous["allowed"] == false && is_explained(&anonymous), "{anonymous}");
    let named = third(json!({ "user": "ida" }));
    assert!(named["allowed"] == false && !is_explained(&named), "{named}");
    assert_eq!(act(&cluster, "a", "search", &json!({ "user": "tom" }))["allowed"], true);

    assert_eq!(ok(&cluster, "limit usage lab a"), json!([]), "the query names no user");
    assert_eq!(ok(&cluster, "limit usage lab a --user tom")[0]["used"], 1);
    for (user, used) in [("ida", 2), ("tom", 1), ("eve", 0)] {
        let usage = ok(&cluster, &format!("limit usage lab --user {user}"));
        assert_eq!(usage.as_array().map(Vec::len), Some(1), "{usage}");
        assert_eq!((&usage[0]["key"], &usage[0]["used"]), (&json!({ "user": user }), &json!(used)));
    }
}

#[test]
fn a_budget_for_one_agent_does_not_limit_other_agents() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    ok(&cluster, "tenant put lab");
    ok(&cluster, "limit set lab intern --lifetime 1 --agent a");
    let allowed = ["a", "a", "b", "b"].map(|agent| act(&cluster, agent, "search", &json!({}))["allowed"] == true);
    assert_eq!(allowed, [true, false, true, true]);
    assert_eq!(ok(&cluster, "limit usage lab a")[0]["used"], 1);
}
