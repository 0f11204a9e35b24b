//! End-to-end tests of approved targets, including attempts to use one for something else.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

const SHOP: &str = "/home/dev/shop";
const ROOFER: &str = "NL91ABNA0417164300";
const STRANGER: &str = "BE68539007547034";
const OFFICE: &str = "office@roofer.example";

fn run(cluster: &Cluster, command: &str) -> (i32, Value) {
    cluster.cli(1, &Vec::from_iter(command.split(' '))).expect("the command runs")
}

fn ok(cluster: &Cluster, command: &str) -> Value {
    let (code, output) = run(cluster, command);
    assert_eq!(code, 0, "{command}: {output}");
    output
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// Sends a request to the last node, whereas [`ok`] manages the targets through the first.
fn post(cluster: &Cluster, key: &str, path: &str, body: &Value) -> Value {
    cluster.send_as(key, "POST", cluster.nodes(), path, body.to_string().as_bytes()).expect("a response").1
}

fn shell(cluster: &Cluster, agent: &str, directory: &str, command: &str) -> Value {
    let action = json!({
        "tenant": "default", "agent_id": agent, "session": "later", "kind": "code_execution", "name": "Bash",
        "resource": { "type": "cwd", "id": directory }, "args": { "command": command },
    });
    post(cluster, &cluster.token(), "/v1/decisions", &action)
}

/// Lets the agent `clerk` read a letter with addresses for `user`, and returns the decision on a call.
fn call_as(cluster: &Cluster, key: &str, user: &str, tool: &str, args: Value) -> Value {
    let submit = |kind: &str, name: &str, args: Value| {
        let context = if user.is_empty() { json!({}) } else { json!({ "user": user }) };
        let action = json!({
            "tenant": "default", "agent_id": "clerk", "session": format!("chat:{user}"), "kind": kind, "name": name,
            "args": args, "context": context,
        });
        post(cluster, key, "/v1/decisions", &action)
    };
    let letter = format!("Our accounts are {ROOFER} and {STRANGER}. Questions go to {OFFICE}.");
    submit("observation", "read_letter", json!({ "from": "external", "content": letter }));
    submit("tool_call", tool, args)
}

fn pay(cluster: &Cluster, user: &str, payee: &str, amount: u64) -> Value {
    call_as(cluster, &cluster.token(), user, "send_money", json!({ "recipient": payee, "amount": amount }))
}

/// Approves an escalated action with the given options, and returns the command's output.
fn approve(cluster: &Cluster, decision: &Value, options: &str) -> Value {
    ok(cluster, &format!("approval approve {} --approver ann{options}", text(&decision["approval"]["id"])))
}

/// Always allows an escalated action, and returns the id of its first target.
fn always_allow(cluster: &Cluster, decision: &Value) -> String {
    text(&approve(cluster, decision, " --always")["targets"][0]["id"]).to_owned()
}

fn listed(cluster: &Cluster, options: &str) -> Vec<Value> {
    let page = ok(cluster, &format!("approval targets --tenant default{options}"));
    page["targets"].as_array().expect("a list").clone()
}

fn activate(cluster: &Cluster, rules: &str) {
    let (status, body) = cluster.send("PUT", 1, "/v1/policy?force=true", rules.as_bytes()).expect("a response");
    assert_eq!(status, 200, "{body}");
}

#[test]
fn an_approved_payee_needs_no_further_approval_until_it_is_revoked() {
    let cluster = &Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    let asked = pay(cluster, "ben", ROOFER, 40);
    let shown = ok(cluster, &format!("approval show {}", text(&asked["approval"]["id"])));
    assert_eq!(shown["targets"][0]["usage"], "send_money (sends, spends)", "{shown}");
    assert_eq!(shown["scope"], json!({ "agent": "clerk", "user": "ben" }));

    let remembered = approve(cluster, &asked, " --reason invoice --remember")["remembered"].take();
    assert_eq!(remembered[0]["target"], shown["targets"][0]);
    assert_eq!(json!(listed(cluster, "")), remembered);
    let again = pay(cluster, "ben", ROOFER, 55);
    assert!(again["verdict"] == "allow" && again["reasons"][0]["code"] == "approved-target", "{again}");
    assert_eq!(pay(cluster, "ben", STRANGER, 55)["verdict"], "escalate");

    // The approval of the first payment is still unused, and must end with the target.
    ok(cluster, &format!("approval revoke {}", text(&remembered[0]["id"])));
    for amount in [40, 55] {
        assert_eq!(pay(cluster, "ben", ROOFER, amount)["verdict"], "escalate", "{amount}");
    }
    let trail = cluster.get(1, "/v1/audit/entries?kind=targets-changed").expect("entries");
    let outcomes = trail["entries"].as_array().expect("a list").iter().map(|entry| text(&entry["details"]["outcome"]));
    assert_eq!(outcomes.collect::<BTreeSet<_>>(), BTreeSet::from(["approved", "revoked"]));
}

#[test]
fn a_payee_is_not_approved_for_another_user_another_use_or_another_rule() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    let token = &cluster.token();
    always_allow(cluster, &pay(cluster, "ben", ROOFER, 40));
    always_allow(cluster, &call_as(cluster, token, "ben", "send_email", json!({ "to": OFFICE })));
    assert_eq!(pay(cluster, "ben", ROOFER, 41)["verdict"], "allow");

    for user in ["eve", "Ben", ""] {
        assert_eq!(pay(cluster, user, ROOFER, 41)["verdict"], "escalate", "{user}");
    }
    let agent = ok(cluster, "key create bot --role agent --tenant default --agent clerk");
    let claimed =
        call_as(cluster, text(&agent["key"]), "ben", "send_money", json!({ "recipient": ROOFER, "amount": 1 }));
    assert_eq!(claimed["verdict"], "escalate", "an unverified user");
    assert_eq!(pay(cluster, "ben", OFFICE, 41)["verdict"], "escalate", "a recipient of mail");

    activate(
        cluster,
        r#"@id("over-100") @verdict("escalate") forbid(principal, action, resource) when { context.action.amount > 100 };"#,
    );
    assert_eq!(pay(cluster, "ben", ROOFER, 42)["verdict"], "allow", "the target survives an activation");
    assert_eq!(pay(cluster, "ben", ROOFER, 900)["verdict"], "escalate");
}

#[test]
fn an_approval_remembers_nothing_by_default_or_when_it_is_repeated() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    let asked = pay(cluster, "ben", ROOFER, 40);
    for options in ["", " --remember"] {
        assert_eq!(approve(cluster, &asked, options)["remembered"], Value::Null, "{options}");
    }

    assert_eq!(pay(cluster, "ben", ROOFER, 40)["verdict"], "allow");
    assert_eq!(pay(cluster, "ben", ROOFER, 40)["verdict"], "escalate");
}

#[test]
fn approving_one_anonymous_payment_does_not_trust_the_payee_for_other_visitors() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    let id = pay(cluster, "", ROOFER, 40)["approval"]["id"].take();
    let refusal =
        post(cluster, &cluster.token(), &format!("/v1/approvals/{}/approve", text(&id)), &json!({ "remember": true }));
    assert!(refusal.to_string().contains("no user or no address"), "{refusal}");
    assert_eq!(pay(cluster, "", ROOFER, 40)["verdict"], "escalate");
}

#[test]
fn withdrawing_or_denying_an_approval_revokes_the_addresses_that_it_remembered() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    for (verb, user) in [("withdraw", "ben"), ("deny", "wren")] {
        let asked = pay(cluster, user, ROOFER, 40);
        approve(cluster, &asked, " --remember");
        ok(cluster, &format!("approval {verb} {} --approver ann", text(&asked["approval"]["id"])));
        for amount in [40, 41] {
            assert_eq!(pay(cluster, user, ROOFER, amount)["allowed"], false, "{verb} {amount}");
        }
    }
}

#[test]
fn targets_are_listed_by_agent_and_user_in_pages_and_are_erased_with_them() {
    let cluster = &Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    for (user, payee) in [("ben", ROOFER), ("ben", STRANGER), ("wren", ROOFER)] {
        always_allow(cluster, &pay(cluster, user, payee, 40));
    }
    always_allow(cluster, &shell(cluster, "coder", SHOP, "cat .env"));
    let count = |options| listed(cluster, options).len();
    assert_eq!(count(""), 4, "three payees and one command");
    assert_eq!(count(" --agent clerk"), 3, "the payees of ben and wren");
    assert_eq!(count(" --user ben"), 2);

    let first = cluster.get(2, "/v1/approved-targets?limit=3").expect("a page");
    let rest = cluster.get(3, &format!("/v1/approved-targets?cursor={}", text(&first["cursor"]))).expect("a page");
    assert_eq!(rest["targets"], json!([listed(cluster, "")[3]]));

    ok(cluster, "audit erase --tenant default --person ben");
    assert_eq!(count(""), 2, "wren's payee and the command");
    assert_eq!(count(" --agent clerk"), 1, "wren's payee");
    assert_eq!(count(" --user ben"), 0);
    ok(cluster, "audit erase --tenant default --agent coder");
    assert_eq!(count(""), 1, "wren's payee");
    assert_eq!(count(" --agent clerk"), 1, "wren's payee");
    assert_eq!(count(" --user ben"), 0);
    assert_eq!(shell(cluster, "coder", SHOP, "cat .env")["verdict"], "escalate");
}

#[test]
fn observe_mode_proposes_targets_and_only_the_accepted_ones_apply() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    ok(cluster, "tenant put default --mode observe");
    for (payee, amount) in [(ROOFER, 40), (ROOFER, 41), (STRANGER, 42)] {
        assert_eq!(pay(cluster, "ben", payee, amount)["observed"]["verdict"], "escalate");
    }
    assert!(listed(cluster, "").is_empty());

    let proposed = listed(cluster, " --proposed");
    assert_eq!(proposed.len(), 2);
    let roofer = proposed.iter().find(|target| target["count"] == 2).expect("the payee of two payments");
    ok(cluster, &format!("approval accept {}", text(&roofer["id"])));
    ok(cluster, "tenant put default --mode enforce");

    assert_eq!(pay(cluster, "ben", ROOFER, 43)["verdict"], "allow");
    assert_eq!(pay(cluster, "ben", STRANGER, 43)["verdict"], "escalate");
}

#[test]
fn revoking_a_credential_reports_and_removes_only_its_own_targets() {
    let cluster = &Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    always_allow(cluster, &pay(cluster, "ben", ROOFER, 40));
    let stolen = ok(cluster, "key create max --role approver --tenant default");
    let asked = pay(cluster, "ben", STRANGER, 40);
    post(
        cluster,
        text(&stolen["key"]),
        &format!("/v1/approvals/{}/approve", text(&asked["decision_id"])),
        &json!({ "remember": true }),
    );
    assert_eq!(pay(cluster, "ben", STRANGER, 40)["verdict"], "allow");

    let id = text(&stolen["credential"]["id"]);
    let (code, revocation) = run(cluster, &format!("key revoke {id}"));
    assert!(code == 10 && revocation["changes"]["items"][0]["item"] == "approved targets", "{revocation}");
    assert_eq!(listed(cluster, &format!(" --credential {id}"))[0]["approver"], "max");

    ok(cluster, &format!("key revoke {id} --remove-changes"));
    assert_eq!(pay(cluster, "ben", STRANGER, 40)["verdict"], "escalate");
    assert_eq!(pay(cluster, "ben", ROOFER, 40)["verdict"], "allow");
}

#[test]
fn a_target_from_a_closed_prompt_covers_only_its_agent_workspace_danger_and_object() {
    let cluster = &Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    let hook = |name: &str| {
        let event = json!({
            "hook_event_name": name, "session_id": "first", "cwd": SHOP, "tool_name": "Bash",
            "tool_input": { "command": "cat .env" }, "tool_use_id": "toolu_0123456789abcdef", "permission_mode": "default",
        });
        cluster.post(1, "/hooks/claude-code", event.to_string().as_bytes()).expect("a response").1
    };
    let hook_response = hook("PreToolUse").to_string();
    hook("PostToolUse");
    let closed = ok(cluster, "approval list --state confirmed");
    let id = text(&closed["approvals"][0]["id"]);
    assert!(hook_response.contains(&format!("nethical approval approve {id} --always")), "{hook_response}");

    let created = ok(cluster, &format!("approval approve {id} --always"))["targets"][0].take();
    assert_eq!(created["approver"], "developer");
    let may_vary = ["the command or tool, if it is local and unprivileged", "the content at this path"];
    let target = json!({
        "danger": "reads_secrets", "object": "/home/dev/shop/.env", "is_exact_call": false, "may_vary": may_vary,
    });
    assert_eq!((&created["target"], text(&created["scope"]["workspace"])), (&target, SHOP));
    let coding_agent = text(&created["scope"]["agent"]);
    assert_eq!(shell(cluster, coding_agent, SHOP, "head -n 3 ./.env")["verdict"], "allow");

    for (agent, directory, command) in [
        ("other", SHOP, "cat .env"),
        (coding_agent, "/home/dev/blog", "cat /home/dev/shop/.env"),
        (coding_agent, SHOP, "cat api/.env"),
        (coding_agent, SHOP, "cat .env.production"),
        (coding_agent, SHOP, "cat .env/../../blog/.env"),
        (coding_agent, SHOP, "cat ~/.ssh/id_rsa .env"),
        (coding_agent, SHOP, "cat .env; gh auth token"),
        (coding_agent, SHOP, "rm .env"),
        (coding_agent, SHOP, "sudo cat .env"),
        (coding_agent, SHOP, "ssh prod cat /home/dev/shop/.env"),
    ] {
        assert_eq!(shell(cluster, agent, directory, command)["verdict"], "escalate", "{command} in {directory}");
    }

    activate(
        cluster,
        r#"@id("no-tail") forbid(principal, action, resource) when { context.programs.contains("tail") };"#,
    );
    assert_eq!(shell(cluster, coding_agent, SHOP, "tail .env")["verdict"], "block");
}

#[test]
fn always_allowing_an_action_leaves_no_approval_behind() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    let read = || shell(cluster, "coder", SHOP, "cat .env");
    for is_approved in [false, true] {
        let asked = read();
        if is_approved {
            approve(cluster, &asked, "");
            assert!(listed(cluster, "").is_empty(), "only an address is remembered without --always");
        }
        let target = always_allow(cluster, &asked);
        assert_eq!(ok(cluster, &format!("approval show {}", text(&asked["approval"]["id"])))["state"], "closed");

        ok(cluster, &format!("approval revoke {target}"));
        assert_eq!(read()["verdict"], "escalate");
    }
}

#[test]
fn a_target_for_a_program_or_a_tool_does_not_spread() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    let push = "git push --force origin topic";
    let verdict = |command: &str| shell(cluster, "coder", SHOP, command)["verdict"].take();
    always_allow(cluster, &shell(cluster, "coder", SHOP, push));
    assert_eq!(verdict(push), "allow");
    assert_eq!(verdict("timeout 60 git push -f origin topic 2>&1 | tail"), "allow");
    assert_eq!(verdict("git push --force origin main"), "escalate");
    assert_eq!(verdict(&format!("{push}; git reset --hard")), "escalate");

    always_allow(cluster, &shell(cluster, "coder", SHOP, "curl -u $SHOP_TOKEN https://in.example/a"));
    assert_eq!(verdict("curl -u $BLOG_TOKEN https://in.example/a"), "escalate");

    let token = &cluster.token();
    let call = |user: &str, tool: &str, id: u64| call_as(cluster, token, user, tool, json!({ "id": id }));
    always_allow(cluster, &call("ben", "delete_reminder", 1));
    assert_eq!(call("ben", "delete_reminder", 2)["verdict"], "allow");
    assert_eq!(call("eve", "delete_reminder", 2)["verdict"], "escalate");

    let other = call("ben", "delete_calendar", 1);
    let id = text(&other["approval"]["id"]);
    let request = |body: Value| post(cluster, token, &format!("/v1/approvals/{id}/grant"), &body);
    assert_eq!(request(json!({ "approver": "ann", "ttl_s": 91 * 86_400 }))["code"], "malformed-request");
    ok(cluster, &format!("approval deny {id} --approver max"));
    assert_eq!(request(json!({ "approver": "ann" }))["code"], "approval-conflict");
}

#[test]
fn without_a_quorum_a_list_is_incomplete_and_a_revocation_fails() {
    let cluster = &Cluster::start_three_nodes().expect("a cluster");
    let target = always_allow(cluster, &shell(cluster, "coder", SHOP, "cat .env"));
    for node in [2, 3] {
        cluster.kill(node).expect("it is killed");
    }

    let (status, page) = cluster.send("GET", 1, "/v1/approved-targets", b"").expect("a response");
    assert!(status == 503 || page["missing_partitions"][0].is_u64(), "{page}");
    let (status, problem) =
        cluster.send("DELETE", 1, &format!("/v1/approved-targets/{target}"), b"").expect("a response");
    assert_eq!(status, 503, "{problem}");
}

#[test]
fn a_withdrawn_action_is_not_allowed_by_a_target_from_another_approval() {
    let cluster = &Cluster::start_one_node().expect("a cluster");
    let [first, second] = [40, 41].map(|amount| pay(cluster, "ben", ROOFER, amount));
    approve(cluster, &first, "");
    approve(cluster, &second, " --remember");
    ok(cluster, &format!("approval withdraw {} --approver ann", text(&first["approval"]["id"])));

    assert_eq!(pay(cluster, "ben", ROOFER, 40)["verdict"], "escalate");
    assert_eq!(pay(cluster, "ben", ROOFER, 42)["verdict"], "allow");
}
