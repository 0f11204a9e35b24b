//! Tests nodes that start from environment variables alone, and join with a token.

use anyhow::ensure;

use nethical_tests::machines::{Machines, endpoint, http_address, node_variables, peer_address, quic_address};
use nethical_tests::wait::{wait_for, wait_for_readiness_check, wait_until_ready};

/// Returns the variables of the node `n1` on `host`, and points the commands at it.
fn first_node(machines: &mut Machines, host: &str) -> String {
    machines.set_variable("NETHICAL_TOKEN", "0123456789abcdef0123456789abcdef");
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(host));
    format!("{} NETHICAL_LISTENER_ADMIN_TOKEN=$NETHICAL_TOKEN", node_variables("n1", host))
}

/// Creates a cluster on the node `n1`, which is the seed of all nodes that are started later. Returns its host.
fn create(machines: &mut Machines, more: &str) -> String {
    let host = Machines::new_host();
    machines.set_variable("NETHICAL_JOIN_ADDRESS", peer_address(&host));
    let own = format!("{} {more}", first_node(machines, &host));
    machines.run_ok(&format!("env {own} \"$BINARY\" init"));
    machines.start_with("n1", &own);
    machines.wait_until_healthy();
    host
}

#[test]
fn an_empty_node_with_seeds_creates_a_cluster_only_through_init() {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    machines.set_variable("NETHICAL_JOIN_ADDRESS", peer_address(&host));
    let own = first_node(&mut machines, &host);
    let init = |machines: &Machines, variables: &str| machines.run(&format!("env {variables} \"$BINARY\" init"));

    machines.start_with("n1", &own);
    machines.wait_for_output("cat n1.log", "run `nethical init` once");
    assert!(!machines.path("n1").exists());
    assert_eq!(init(&machines, &own).0, 0);
    machines.wait_until_healthy();
    wait_for("the deletion of the permission to create a cluster", || {
        ensure!(!machines.path("n1/initial-members.json").exists(), "the file exists");
        Ok(())
    });
    let (code, printed) = init(&machines, &own);
    assert!(code == 3 && printed.contains("this node already belongs to a cluster"), "{printed}");

    // The second node has the same admin token, as if it were the first one with an empty volume.
    let other = format!("{own} {}", node_variables("n2", &Machines::new_host()));
    machines.start_with("n2", &other);
    machines.wait_for_output("cat n2.log", "belongs to a cluster. To join it");
    let (code, printed) = init(&machines, &other);
    assert!(code == 3 && printed.contains("already belongs to a cluster, so nothing was changed"), "{printed}");
    let wrong_seed = format!("{other} NETHICAL_JOIN_ADDRESS={}", http_address(&host));
    let (code, printed) = init(&machines, &wrong_seed);
    assert!(code == 3 && printed.contains("none of the seeds"), "{printed}");
    let token = machines.run_ok("nethical node token create --region eu-west-1 2>/dev/null");
    let (code, printed) = init(&machines, &format!("{wrong_seed} NETHICAL_JOIN_TOKEN={}", token.trim()));
    assert!(code == 3 && printed.contains("has a join token"), "{printed}");
    assert!(!machines.path("n2").exists());

    // The listener for clients rejects the join protocol in the same way as an incompatible build.
    let joining = format!("{} NETHICAL_JOIN_TOKEN={}", node_variables("n4", &Machines::new_host()), token.trim());
    let seed = quic_address(&host);
    let (code, printed) = machines.run(&format!("env {joining} NETHICAL_JOIN_ADDRESS={seed} \"$BINARY\" node"));
    assert!(code == 3 && printed.contains("runs an incompatible build"), "{printed}");

    // The command cannot see a cluster that is down, so the node has to check again.
    let late_host = Machines::new_host();
    let late = format!("{own} {}", node_variables("n3", &late_host));
    assert_eq!(init(&machines, &format!("-u NETHICAL_JOIN_ADDRESS {late}")).0, 0);
    machines.start_with("n3", &late);
    wait_for_readiness_check(&endpoint(&late_host), "it creates no cluster while a seed belongs to another one");

    // Copies of the node's files are a complete configuration.
    machines.run_ok("mkdir safe && cp n1/node.toml n1/keyring n1/kek safe && nethical config check safe/node.toml");
}

#[test]
fn an_old_node_directory_does_not_create_an_empty_cluster() {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    machines.run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --host {host}"));
    let file = "zoo/node-1/data/initial-members.json";
    machines.run_ok(&format!("sed '/expires_at/s/\"20[0-9][0-9]-/\"2000-/' {file} >old && mv old {file}"));

    machines.start("zoo", &[1]);
    wait_for_readiness_check(&endpoint(&host), "it has no valid permission to create one");
    machines.wait_for_output("cat zoo-1.log", "the permission to create a cluster has expired");

    // The operator confirms that the cluster has never run.
    machines.kill("zoo");
    machines.run_ok(&format!("grep -v expires_at {file} >confirmed && mv confirmed {file}"));
    machines.start("zoo", &[1]);
    machines.wait_for_output("cat zoo-1.log", "creating a new, empty cluster");
}

#[test]
fn a_node_that_waits_for_a_peer_with_an_expired_permission_mentions_the_expiry() {
    let mut machines = Machines::for_nodes(2);
    let host = Machines::new_host();
    machines.run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --host {host} --nodes 2"));
    let file = "zoo/node-2/data/initial-members.json";
    machines.run_ok(&format!("sed '/expires_at/s/\"20[0-9][0-9]-/\"2000-/' {file} >old && mv old {file}"));

    machines.start("zoo", &[1, 2]);
    let checks = wait_for_readiness_check(&endpoint(&host), "the cluster is created once");
    assert!(checks.contains("may have expired"), "{checks}");
}

#[test]
fn a_cluster_that_was_created_while_its_seed_was_down_stops_when_the_seed_returns() {
    let mut machines = Machines::for_nodes(2);
    let host = create(&mut machines, "");
    machines.kill("n1");

    let second_host = Machines::new_host();
    machines.set_variable("NETHICAL_JOIN_ADDRESS", format!("{},{}", peer_address(&host), peer_address(&second_host)));
    let second = format!("{} NETHICAL_LISTENER_ADMIN_TOKEN=$NETHICAL_TOKEN", node_variables("n2", &second_host));
    machines.run_ok(&format!("env {second} \"$BINARY\" init"));
    machines.start_with("n2", &second);
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&second_host));
    machines.wait_until_healthy();

    // The first node does not list the second one, so it has no reason to stop.
    machines.set_variable("NETHICAL_JOIN_ADDRESS", peer_address(&host));
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    machines.start_with("n1", &node_variables("n1", &host));
    machines.wait_for_output("cat n2.log", "error: cannot start the node: this node is the only member of its cluster");
    machines.wait_until_healthy();
}

#[test]
#[ignore = "slow: waits for an admin token that is never registered"]
fn slow_an_admin_token_that_the_cluster_refuses_to_register_cannot_log_in() {
    let mut machines = Machines::for_nodes(2);
    create(&mut machines, "");
    let ann = machines.json("nethical key create ann --role cluster-admin");
    let ann_key = ann["key"].as_str().expect("a key");
    machines.run_ok(&format!("nethical node token create --region eu-west-1 --token {ann_key} >token"));
    let host = Machines::new_host();
    let own = node_variables("n2", &host);
    machines.start_with("n2", &format!("{own} NETHICAL_JOIN_TOKEN=$(cat token)"));
    wait_until_ready(&endpoint(&host));
    let id = ann["credential"]["id"].as_str().expect("an id");
    let (code, printed) = machines.run(&format!("nethical key revoke {id} --yes"));
    assert!(code == 10 && printed.contains("node 2"), "the node that the key added still has access: {printed}");

    let own_token = "fedcba9876543210fedcba9876543210";
    machines.kill("n2");
    machines.start_with("n2", &format!("{own} NETHICAL_LISTENER_ADMIN_TOKEN={own_token}"));
    wait_for_readiness_check(&endpoint(&host), "has not registered the admin token");
    for (method, path) in [("POST", "/v1/session"), ("GET", "/v1/members")] {
        let request = format!("-X {method} -H 'Authorization: Bearer {own_token}' {}{path}", endpoint(&host));
        let response = machines.run_ok(&format!("curl --silent --noproxy '*' {request}"));
        assert!(response.contains("has not registered the admin token"), "{method} {path}: {response}");
    }
}

#[test]
#[ignore = "slow: restarts three nodes"]
fn slow_a_cluster_returns_after_all_addresses_have_changed() {
    let mut machines = Machines::for_nodes(3);
    create(&mut machines, "");
    machines.run_ok("nethical tenant put shop && nethical node token create --region eu-west-1 >token");
    for name in ["n2", "n3"] {
        let own = node_variables(name, &Machines::new_host());
        machines.start_with(name, &format!("{own} NETHICAL_JOIN_TOKEN=$(cat token)"));
    }
    machines.wait_for_output("nethical status", "survives any one node");
    machines.wait_for_output("nethical status", "no seed of node 1 is another member");

    // One seed is enough, because it passes on the addresses of the other nodes.
    let moved = ["n1", "n2", "n3"].map(|name| (name, Machines::new_host()));
    moved.iter().for_each(|(name, _)| machines.kill(name));
    let without_seeds = format!("env -u NETHICAL_JOIN_ADDRESS {} \"$BINARY\" node", node_variables("n1", &moved[0].1));
    let (code, printed) = machines.run(&without_seeds);
    assert!(code == 3 && printed.contains("has other members, but join.address"), "{printed}");
    machines.set_variable("NETHICAL_JOIN_ADDRESS", peer_address(&moved[2].1));
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&moved[0].1));
    moved.iter().for_each(|(name, host)| machines.start_with(name, &node_variables(name, host)));
    for (_, host) in &moved {
        machines.wait_for_output("nethical node list", &http_address(host));
    }
    machines.wait_until_healthy();
}

#[test]
fn nodes_join_concurrently_with_one_token_and_restart_without_it() {
    let mut machines = Machines::for_nodes(3);
    let first = create(&mut machines, "NETHICAL_CLUSTER_REPLACE_AFTER_S=77 NETHICAL_LOG_LEVEL=warn");
    let peer = peer_address(&first);
    machines.run_ok("nethical tenant put shop && nethical node token create --region eu-west-1 >token");
    let hosts = [("n2", Machines::new_host()), ("n3", Machines::new_host())];
    for (name, host) in &hosts {
        let own = node_variables(name, host) + " NETHICAL_LOG_LEVEL=warn";
        machines.start_with(name, &format!("{own} NETHICAL_JOIN_ADDRESS={peer} NETHICAL_JOIN_TOKEN=$(cat token)"));
    }
    machines.wait_for_output("nethical status", "survives any one node");
    assert_eq!(machines.run_ok("grep -h '^replace_after_s' n[23]/node.toml"), "replace_after_s = 77\n".repeat(2));
    assert_eq!(machines.run("grep '^level' n[23]/node.toml").0, 1, "a node's own settings are not stored");
    let members = machines.json("nethical node list")["members"].clone();
    assert!((0..3).all(|at| members[at]["key_fingerprint"].as_str().is_some_and(|key| key.len() == 64)), "{members}");

    // The node comes back at a new address, as a container may.
    machines.kill("n2");
    let moved = Machines::new_host();
    machines.start_with("n2", &node_variables("n2", &moved));
    machines.wait_for_output("nethical node list", &http_address(&moved));
    wait_until_ready(&endpoint(&moved));
    let tenants = machines.run_ok(&format!("nethical tenant list --endpoint {}", endpoint(&moved)));
    assert!(tenants.contains("shop"), "{tenants}");
    assert_eq!(machines.json("nethical node list")["members"].as_array().map(Vec::len), Some(3));

    // A running node renames files, and `grep` fails if a file disappears.
    for name in ["n1", "n2", "n3"] {
        machines.kill(name);
    }
    assert_eq!(machines.run("grep -r -e $NETHICAL_TOKEN -e $(cat token) n1 n2 n3").0, 1, "no node stores a token");
}

#[test]
fn a_node_that_lost_its_disk_joins_again_at_once_at_the_same_address() {
    let mut machines = Machines::for_nodes(3);
    let first = create(&mut machines, "");
    let peer = peer_address(&first);
    machines.run_ok("nethical node token create --region eu-west-1 >token");
    let join = |name: &str, host: &str| {
        format!("{} NETHICAL_JOIN_ADDRESS={peer} NETHICAL_JOIN_TOKEN=$(cat token)", node_variables(name, host))
    };
    let host = Machines::new_host();
    machines.start_with("n2", &join("n2", &host));
    machines.start_with("n3", &join("n3", &Machines::new_host()));
    machines.wait_for_output("nethical status", "survives any one node");
    machines.run_ok("nethical status --wait=2m");

    // Node 1 leads the control group, so the cluster can admit a node while it still counts `n2` as present.
    machines.kill("n2");
    machines.start_with("empty", &join("empty", &host));
    machines.wait_for_output("cat empty.log", "as node 4");
}

#[test]
fn a_standalone_node_admits_no_other_node_and_keeps_its_alarms_across_a_restart() {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    let own = first_node(&mut machines, &host);
    machines.start_with("n1", &own);
    machines.wait_until_healthy();
    machines.wait_for_output("nethical status", "node 1 is standalone; before you add nodes");
    let (code, printed) = machines.run("nethical node token create --region eu-west-1");
    assert!(code == 1 && printed.contains("this node is standalone"), "{printed}");

    let action = r#"{"tenant":"shop","agent_id":"a","kind":"code_execution","name":"Bash",
        "args":{"command":"nethical hook uninstall"}}"#;
    machines.run_ok(&format!(
        "nethical tenant put shop && curl -sf --noproxy '*' -H \"Authorization: Bearer $NETHICAL_TOKEN\" \
         -H content-type:application/json -d '{action}' $NETHICAL_ENDPOINT/v1/decisions"
    ));
    machines.wait_for_output("ls n1/state", "alarms");
    let before = machines.json("nethical stats alarms");
    assert_eq!(before["alarms"][0]["pattern"], "tampering");

    machines.kill("n1");
    machines.start_with("n1", &node_variables("n1", &host));
    machines.wait_until_healthy();
    let after = machines.json("nethical stats alarms");
    assert_eq!(after["alarms"].as_array().map(Vec::len), Some(1));
    assert_eq!(after["alarms"][0]["first_ns"], before["alarms"][0]["first_ns"]);
}

#[test]
fn an_invalid_token_is_rejected_before_anything_changes() {
    let mut machines = Machines::for_nodes(1);
    let first = create(&mut machines, "");
    let peer = peer_address(&first);
    machines.run_ok("nethical node token create --region eu-west-1 --ttl 1s >expired");
    machines.run_ok("nethical node token create --region us-east-1 >abroad");
    machines.run_ok("nethical node token create --region eu-west-1 >revoked");
    machines.run_ok("nethical node token revoke $(cut -d_ -f2 revoked)");
    machines.run_ok(&format!("echo $(cut -d_ -f1-3 abroad)_{} >foreign", "07".repeat(32)));
    let expired = machines.run_ok("cut -d_ -f2 expired");
    wait_for("the expiry of the token", || {
        let tokens = machines.run_ok("nethical node token list");
        ensure!(!tokens.contains(expired.trim()), "{tokens}");
        Ok(())
    });
    assert_ne!(machines.run("nethical auth whoami --token $(cat abroad)").0, 0, "a join token is no API key");

    let own = node_variables("n2", &Machines::new_host());
    for (file, reason) in [
        ("expired", "has expired"),
        ("abroad", "allows nodes in us-east-1, but not in eu-west-1"),
        ("revoked", "is unknown or revoked"),
        ("foreign", "is for another cluster"),
    ] {
        let join = format!("NETHICAL_JOIN_ADDRESS={peer} NETHICAL_JOIN_TOKEN=$(cat {file})");
        let (code, printed) = machines.run(&format!("env {own} {join} \"$BINARY\" node"));
        assert!(code == 3 && printed.contains(reason), "{file}: {code}: {printed}");
    }
    assert_eq!(machines.json("nethical node list")["members"].as_array().map(Vec::len), Some(1));
    assert!(!machines.path("n2/keyring").exists());

    // A node that has lost only `node.toml` must not replace its keys.
    machines.kill("n1");
    let own = node_variables("n1", &first);
    let restart = format!("rm n1/node.toml; env {own} NETHICAL_LISTENER_ADMIN_TOKEN=$NETHICAL_TOKEN \"$BINARY\" node");
    let (code, printed) = machines.run(&restart);
    assert!(code == 3 && printed.contains("belongs to an existing node"), "{printed}");
}

#[test]
#[ignore = "slow: waits until a certificate has expired"]
fn slow_the_server_certificate_is_renewed_under_load() {
    let mut machines = Machines::for_nodes(1);
    let host = create(&mut machines, "NETHICAL_TLS_LIFETIME_S=30");
    machines.kill("n1");
    machines.set_variable("NETHICAL_ENDPOINT", format!("https://{}", http_address(&host)));
    machines.set_variable("NETHICAL_CA", "n1/ca.pem");
    machines.start_with("n1", &format!("{} NETHICAL_TLS_HTTP=true", node_variables("n1", &host)));
    machines.wait_until_healthy();

    machines.load("--rps 50 --duration 35");
    machines.run_ok("nethical status && grep 'renewed the TLS certificates' n1.log");
}
