//! Starts a node from the data directory of release 0.1, and restores that release's backup.
//! `tests/compatibility/record` created both, and shows what they contain.

use serde_json::{Value, json};

use nethical_tests::machines::{Machines, endpoint};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compatibility/0.1/cluster.tar.gz");
/// The same recording, made by a build whose formats no release supports.
const UNSUPPORTED_ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compatibility/unsupported/cluster.tar.gz");

/// Unpacks an archive, and moves its node to a new address, which is stored in `$HOST`.
fn unpack(archive: &str) -> Machines {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    machines.run_ok(&format!(
        "tar -xzf '{archive}' && sed -i.old \"s|127.0.1.100|{host}|; s|/DIRECTORY|$PWD|\" cluster/node-1/config.toml"
    ));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat cluster/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    machines.set_variable("NETHICAL_NODE_BALLAST_BYTES", "0");
    machines.set_variable("HOST", host);
    machines
}

/// Submits an action with the recorded API key. Returns the verdict and the code of the first reason.
fn decide(machines: &Machines, agent: &str, tool: &str) -> Value {
    let action = json!({ "tenant": "bank", "agent_id": agent, "kind": "tool_call", "name": tool });
    let headers = r#"-H "authorization: Bearer $(cat gateway-key)" -H 'content-type: application/json'"#;
    let command = format!("curl -s --noproxy '*' {headers} -d '{action}' $NETHICAL_ENDPOINT/v1/decisions");
    let decision: Value = serde_json::from_str(&machines.run_ok(&command)).expect("JSON");
    assert!(decision["verdict"].is_string(), "{decision}");
    json!([decision["verdict"], decision["reasons"][0]["code"]])
}

/// Checks the recorded state. None of it expires.
fn check_state(machines: &Machines) {
    assert_eq!(decide(machines, "new", "pay"), json!(["allow", null]));
    assert_eq!(decide(machines, "new", "refund"), json!(["block", "policy"]));
    assert_eq!(decide(machines, "new", "deploy"), json!(["block", "hold"]));
    let diff = machines.run_ok("nethical apply -f configuration.toml --diff");
    assert!(diff.contains("nothing to apply"), "{diff}");

    // The first round is stored in a snapshot, and the second in the write-ahead log.
    for round in [1, 2] {
        assert_eq!(decide(machines, &format!("payer-{round}"), "pay"), json!(["block", "quota-exceeded"]));
        assert_eq!(decide(machines, &format!("rogue-{round}"), "search")[0], "block");
        let proof = machines.json(&format!("nethical audit verify --proof proof-{round} --key vkey-{round}"));
        let leaf_hash = proof["leaf_hash"].as_str().expect("the recorded proof is valid");
        let printed = machines.run_ok(&format!("nethical audit prove $(cat decision-{round})"));
        assert!(printed.contains(leaf_hash), "{printed}");
    }

    let records = machines.run_ok("nethical audit query --tenant bank --limit 1000 -o json");
    assert!(records.contains("invoice 4711") && !records.contains("private matter"), "{records}");
    let verified = machines.json("nethical audit verify");
    assert!(verified["ok"] == true && verified["erased"] == 2, "{verified}");
}

#[test]
fn a_node_starts_from_the_data_directory_of_release_0_1() {
    let mut machines = unpack(ARCHIVE);
    machines.run_ok("nethical audit verify --data cluster");
    machines.start("cluster", &[1]);
    machines.wait_until_healthy();
    check_state(&machines);
}

#[test]
fn the_backup_of_release_0_1_can_be_restored() {
    let mut machines = unpack(ARCHIVE);
    machines.run_ok(
        "rm -r cluster/node-1/data && nethical init restored --restore $PWD/backup --take-over --cluster cluster \
         --region eu-west-1 --host $HOST --confirm-clock",
    );
    machines.start("restored", &[1]);
    machines.wait_until_healthy();
    machines.run_ok("nethical hold lift --all");
    check_state(&machines);
}

#[test]
fn the_files_of_an_incompatible_build_are_refused_and_left_untouched() {
    let machines = unpack(UNSUPPORTED_ARCHIVE);
    machines.run_ok("nethical init fresh --name bank --region eu-west-1 --host $HOST");
    let files = || machines.run_ok("find cluster backup | sort && find cluster backup -type f | sort | xargs cksum");
    let before = files();

    for command in [
        "node --config cluster/node-1/config.toml",
        "node --config fresh/node-1/config.toml --data $PWD/cluster/node-1/data",
        "dev --nodes 1 --data cluster",
        "backup verify --config cluster/node-1/config.toml",
        "init restored --restore $PWD/backup --take-over --cluster cluster --region eu-west-1 --host $HOST",
    ] {
        let (code, printed) = machines.run(&format!("unset NETHICAL_NODE_BALLAST_BYTES; nethical {command}"));
        assert!(code == 3 && printed.contains("format version"), "{command}: {code}: {printed}");
        assert_eq!(files(), before, "{command}");
    }
}
