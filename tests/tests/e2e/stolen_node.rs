//! Follows docs/operations/stolen-node.md with real nodes, and checks what the stolen files can still do.

use anyhow::ensure;

use nethical_tests::machines::{Machines, endpoint, node_variables, peer_address};
use nethical_tests::wait::{wait_for, wait_until_ready};

fn assert_refused(machines: &Machines, line: &str, reason: &str) {
    let (code, printed) = machines.run(line);
    assert!(code != 0 && printed.contains(reason), "{line}: {code}: {printed}");
}

/// Waits until the node on `host` is ready, and asserts that it knows `tenant`.
fn assert_lists_tenant(machines: &Machines, host: &str, tenant: &str) {
    wait_until_ready(&endpoint(host));
    let tenants = machines.run_ok(&format!("nethical tenant list --endpoint {}", endpoint(host)));
    assert!(tenants.contains(tenant), "{tenants}");
}

#[test]
fn after_the_runbook_a_stolen_node_opens_no_new_backup_and_authenticates_nowhere() {
    let mut machines = Machines::for_nodes(4);
    let hosts: Vec<String> = (0..6).map(|_| Machines::new_host()).collect();
    let init = "nethical init zoo --name zoo --region eu-west-1 --backup $PWD/store";
    machines.run_ok(&format!("mkdir store && {init} --host {}", hosts[..3].join(",")));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&hosts[0]));
    machines.start("zoo", &[1, 2, 3]);
    machines.wait_until_healthy();
    machines.run_ok("nethical tenant put shop && nethical node token create --region eu-west-1 >old-token");
    machines.run_ok("nethical backup status --wait");

    // The thief has the node's files, the join token and even the recovery key.
    machines.kill("zoo/node-3");
    machines.run_ok("mkdir thief && cp -r zoo/node-3 zoo/recovery-key old-token thief");
    let thief_verifies = "nethical backup verify --config thief/node-3/config.toml";
    machines.run_ok(thief_verifies);
    assert_refused(&machines, "nethical cluster rotate-keys --new-recovery-key new-key", "node 3 is unreachable");
    assert!(!machines.path("new-key").exists(), "a refused key must not be mistaken for the real one");

    machines.start_load("--tenant shop --rps 50 --duration 5 --protocol quic --ca thief/node-3/ca.pem");
    let join =
        |token: &str| format!("NETHICAL_JOIN_ADDRESS={} NETHICAL_JOIN_TOKEN=$(cat {token})", peer_address(&hosts[0]));
    machines.start_with("n4", &format!("{} {}", node_variables("n4", &hosts[3]), join("old-token")));
    wait_for("node 4 to be up and node 3 to be unreachable", || {
        let list = machines.json("nethical node list");
        let stolen = &list["members"][2];
        let new = &list["members"][3];
        ensure!(stolen["reachable"] == false && new["state"] == "up" && new["reachable"] == true, "{list}");
        Ok(())
    });
    machines.run_ok("nethical node forget 3");
    let printed = machines.run_ok("nethical cluster rotate-keys --new-ca new-ca.pem --new-recovery-key new-key");
    assert!(printed.contains("a restore now needs"), "{printed}");
    machines.run_ok("nethical node token create --region eu-west-1 >token");
    machines.start_with("n5", &format!("{} {}", node_variables("n5", &hosts[4]), join("token")));
    assert_lists_tenant(&machines, &hosts[4], "shop");
    machines.run_ok("nethical tenant put later && nethical audit key rotate --now");
    machines.finish_load();

    machines.run_ok("nethical backup status --wait && cmp new-ca.pem zoo/node-1/ca.pem && cmp new-ca.pem n5/ca.pem");
    machines.load("--tenant later --rps 20 --duration 1 --protocol quic --ca new-ca.pem");
    assert_refused(&machines, thief_verifies, "is not in this keyring");
    let rejoin = format!("env {} {} \"$BINARY\" node", node_variables("n6", &hosts[5]), join("thief/old-token"));
    assert_refused(&machines, &rejoin, "before the CA was replaced");
    let (code, printed) = machines.run("timeout 60 \"$BINARY\" node --config thief/node-3/config.toml");
    assert_eq!(code, 3, "{printed}");

    let with_saved_key = "nethical backup verify --config zoo/node-1/config.toml";
    assert_refused(&machines, with_saved_key, "needs the current recovery key");

    // A keyring from before the rotation and the new recovery key are enough for a restore.
    machines.run_ok(&format!("{thief_verifies} --recovery-key new-key"));
    machines.kill("zoo");
    machines.kill("n4");
    machines.kill("n5");
    machines.run_ok(&format!(
        "mv new-key thief/recovery-key && nethical init new --restore $PWD/store --take-over --cluster thief \
         --region eu-west-1 --host {}",
        hosts[4]
    ));
    machines.start("new", &[1]);
    assert_lists_tenant(&machines, &hosts[4], "later");
    machines.run_ok("cmp new-ca.pem new/ca/ca.pem && cmp thief/recovery-key new/recovery-key");
}

#[test]
fn a_rotation_does_not_succeed_until_the_new_keys_are_in_the_backup() {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    machines.run_ok(&format!(
        "mkdir store && nethical init zoo --name zoo --region eu-west-1 --backup $PWD/store --host {host}"
    ));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    machines.start("zoo", &[1]);
    machines.wait_until_healthy();
    machines.run_ok("nethical backup status --wait");

    machines.run_ok("mv store away && touch store");
    assert_refused(&machines, "nethical cluster rotate-keys --new-recovery-key new-key", "keep all recovery keys");
    machines.run_ok("rm store && mv away store && nethical cluster rotate-keys");
    machines.kill("zoo");

    // The rotation waits only for the keys, so the newest audit records may be missing.
    let report =
        machines.run_ok("nethical backup verify --config zoo/node-1/config.toml --recovery-key new-key || true");
    let is_readable = |row: &&str| row.trim_end().ends_with("  verified") || row.contains("  intact, but out of date");
    assert_eq!(report.lines().filter(is_readable).count(), 2, "both groups must be readable:\n{report}");
}

#[test]
fn a_rotation_that_cannot_connect_leaves_no_recovery_key() {
    let machines = Machines::for_nodes(0);

    let rotate = "nethical cluster rotate-keys --endpoint http://127.0.0.1:1 --new-recovery-key new-key";
    assert_refused(&machines, rotate, "cannot connect");

    assert!(!machines.path("new-key").exists());
}

#[test]
fn a_node_refuses_a_rotation_while_it_runs_another() {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    machines.run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --host {host}"));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    machines.start("zoo", &[1]);
    machines.wait_until_healthy();
    let printed = machines.run_ok("nethical cluster rotate-keys");
    assert!(printed.contains("now uses master key"), "{printed}");

    let curl = "curl -s --noproxy '*' --parallel --parallel-immediate -H \"Authorization: Bearer $NETHICAL_TOKEN\"";
    let urls = " $NETHICAL_ENDPOINT/v1/cluster/keys/rotate".repeat(8);
    let responses = machines.run_ok(&format!("{curl} -H content-type:application/json -d '{{}}' {urls}"));

    assert!(responses.contains("another rotation is in progress"), "{responses}");
    assert!(responses.contains("ca_certificate"), "one of the rotations succeeds: {responses}");
}
