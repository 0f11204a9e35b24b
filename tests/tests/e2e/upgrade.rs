//! Tests a rolling upgrade between two real binaries that differ in a state machine rule. The second
//! binary is built with the feature `next-version`, which rounds retry times up to whole seconds.

use serde_json::Value;

use nethical_tests::machines::{Machines, endpoint, node_variables, peer_address};
use nethical_tests::wait::wait_until_ready;

const NODES: [u32; 3] = [1, 2, 3];
const OLD: &str = "\"$BINARY\"";
const NEW: &str = "\"$NEXT_BINARY\"";

/// Restarts a node with `binary`, as docs/operations/upgrades.md describes.
fn install(machines: &mut Machines, hosts: &[String], node: u32, binary: &str) {
    let other = format!("--endpoint {}", endpoint(&hosts[node as usize % hosts.len()]));
    let name = format!("zoo/node-{node}");
    let printed = machines.run_ok(&format!("nethical node drain {node} --wait {other}"));
    assert!(printed.contains("is drained"), "{printed}");
    machines.kill(&name);
    machines.spawn(&name, &format!("exec {binary} node --config {name}/config.toml 2>>zoo-{node}.log"));
    wait_until_ready(&endpoint(&hosts[node as usize - 1]));
    machines.run_ok(&format!("nethical node undrain {node} {other}"));
    machines.wait_until_healthy();
    machines.run_ok("nethical cluster checksum");
}

/// Returns `true` if a limit denies a new agent with a retry time of whole seconds, three times in a row.
fn rounds_retry_time(machines: &Machines, url: &str) -> bool {
    let retry_after_ms = || {
        let action = r#"{"tenant":"probe","agent_id":"a","kind":"tool_call","name":"t'$$'"}"#;
        let printed = machines.run_ok(&format!(
            "curl -s --noproxy '*' -H \"Authorization: Bearer $NETHICAL_TOKEN\" -H content-type:application/json -d '{action}' {url}/v1/decisions"
        ));
        let decision: Value = serde_json::from_str(&printed).expect("JSON");
        decision["retry_after_ms"].as_u64()
    };
    let times: Vec<u64> = (0..4).filter_map(|_| retry_after_ms()).collect();
    assert!(times.len() >= 3, "{times:?}");
    times.iter().all(|ms| ms % 1_000 == 0)
}

#[test]
#[ignore = "needs a binary with the feature next-version in NETHICAL_NEXT_BIN"]
fn a_cluster_is_upgraded_rolled_back_upgraded_and_finalized_under_load() {
    let mut machines = Machines::for_nodes(3);
    machines.set_variable("NEXT_BINARY", std::env::var("NETHICAL_NEXT_BIN").expect("NETHICAL_NEXT_BIN is set"));
    let hosts: Vec<String> = NODES.iter().map(|_| Machines::new_host()).collect();
    let urls: Vec<String> = hosts.iter().map(|host| endpoint(host)).collect();
    let init = "nethical init zoo --name zoo --region eu-west-1 --backup $PWD/store";
    machines.run_ok(&format!("mkdir store && {init} --host {}", hosts.join(",")));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", &urls[0]);
    machines.start("zoo", &NODES);
    machines.wait_until_healthy();

    // The limit denies half of the load, so that the changed rule affects many entries.
    machines.run_ok("nethical tenant put shop && nethical limit set shop pace --rate 1 --period 1s --key agent");
    machines.run_ok("nethical tenant put probe && nethical limit set probe pace --rate 1 --period 1h --key agent");
    machines.start_load(&format!("--tenant shop --rps 200 --duration 10 --endpoint {}", urls.join(" --endpoint ")));
    machines.wait_for_output("nethical audit query --tenant shop -o json", "decision_id");
    machines.run_ok("nethical audit query --tenant shop -o json | grep -o -m1 '[0-9]*\\.1\\.[0-9]*' >id");
    machines.run_ok("nethical audit prove $(cat id) --out old.proof");

    install(&mut machines, &hosts, 1, NEW);
    let (code, printed) = machines.run("nethical cluster finalize");
    assert!(code == 3 && printed.contains("node 2 does not support cluster version 2"), "{printed}");
    for (node, binary) in [(2, NEW), (3, NEW), (1, OLD), (2, OLD), (3, OLD), (1, NEW), (2, NEW), (3, NEW)] {
        install(&mut machines, &hosts, node, binary);
        assert!(!rounds_retry_time(&machines, &urls[0]), "the new rule is in effect too early");
    }
    machines.wait_for_output("nethical node list", "run `nethical cluster finalize`");
    assert!(machines.run_ok("nethical cluster finalize").contains("now uses version 2"));
    assert!(rounds_retry_time(&machines, &urls[0]));
    machines.run_ok("nethical cluster checksum");

    machines.finish_load();
    machines.run_ok("nethical audit verify && nethical audit prove $(cat id) && nethical audit key vkey >keys");
    machines.run_ok("nethical audit verify --proof old.proof --key keys");
    machines.run_ok(&format!("{NEW} backup verify --config zoo/node-1/config.toml"));

    // The old binary can no longer use the data directory or the backup, or join the cluster.
    machines.run_ok("nethical node token create --region eu-west-1 >token");
    let join = format!(
        "{} NETHICAL_JOIN_ADDRESS={} NETHICAL_JOIN_TOKEN=$(cat token) {OLD} node",
        node_variables("n4", &Machines::new_host()),
        peer_address(&hosts[0])
    );
    machines.kill("zoo/node-3");
    let files = || machines.run_ok("find zoo/node-3 -type f | sort | xargs cksum");
    let before = files();
    for command in [
        &join,
        "nethical node --config zoo/node-3/config.toml",
        "nethical backup verify --config zoo/node-1/config.toml",
    ] {
        let (code, printed) = machines.run(command);
        assert!(code == 3 && printed.contains("too old for cluster version 2"), "{command}: {code}: {printed}");
    }
    assert_eq!(files(), before);
    assert_eq!(machines.json("nethical node list")["members"].as_array().map(Vec::len), Some(3));
}
