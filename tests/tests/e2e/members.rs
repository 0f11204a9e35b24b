//! Tests the operator commands that bootstrap a cluster and that add, drain and remove nodes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Output;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use nethical_launcher::ports::Ports;
use nethical_launcher::process::Process;
use nethical_tests::cluster::{Cluster, nethical, spawn_quietly};
use nethical_tests::machines::{Machines, endpoint, node_variables, peer_address};
use nethical_tests::permit::ClusterPermit;
use nethical_tests::wait::wait_for;

/// Starts a node with the given arguments. Dropping the returned process kills the node.
pub fn start_node(arguments: &[&str]) -> Process {
    spawn_quietly(nethical().args(arguments)).expect("it starts")
}

/// Waits until a process has exited, and returns its exit code.
pub fn wait_for_exit(process: &mut Process) -> Option<i32> {
    wait_for("the exit of a node", || process.try_wait()?.context("it is still running")).code()
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// Creates a join token, and returns the arguments that start a new node of `cluster`.
pub fn join_arguments(cluster: &Cluster, region: &str, data: &Path, ports: &mut Ports) -> Vec<String> {
    let (_, token) = cluster.cli(1, &["node", "token", "create", "--region", region]).expect("it runs");
    let members = cluster.get(1, "/v1/members").expect("the members");
    let token = format!("--set=join.token={}", token["key"].as_str().expect("a token"));
    let address = format!("--set=join.address={}", members["members"][0]["addresses"]["peer"].as_str().expect("known"));
    let [http, quic, peer] = ports.reserve_node_addresses().expect("free ports");
    let listen = ["--http", &http, "--quic", &quic, "--peer", &peer];
    let own = ["node", "--region", region, "--data", text(data), &token, &address];
    own.into_iter().chain(listen).map(str::to_owned).collect()
}

#[test]
#[ignore = "slow: waits for replicas to move"]
fn slow_a_node_joins_receives_replicas_and_deletes_its_data_when_it_leaves() {
    // Use a non-default number of partitions, which the new node must learn from the cluster.
    let cluster = Cluster::start_nodes(3, &["--partitions=8"]).expect("a cluster");
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path().join("n4");
    let mut ports = Ports::default();
    let arguments = join_arguments(&cluster, "us-west-2", &dir, &mut ports);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut node = start_node(&arguments);
    let list = || cluster.cli(2, &["node", "list"]).expect("it runs").1;
    cluster.wait_for_response(2, "/v1/homes", |list| {
        list["homes"][3]["name"] == "us-west-2" && list["homes"][3]["partitions"][0].is_u64()
    });
    cluster.wait_for_json(2, "node list", |found| {
        let has_no_moves = found["moves"].as_array().is_some_and(Vec::is_empty);
        found["members"][3]["state"] == "up" && found["members"][3]["replicas"].as_u64() > Some(0) && has_no_moves
    });

    let copy = directory.path().join("copy");
    std::fs::create_dir(&copy).expect("a directory");
    for name in ["node.toml", "keyring", "kek"] {
        std::fs::copy(dir.join(name), copy.join(name)).expect("copied");
    }
    let elsewhere = ["--http", "127.0.0.2:0", "--quic", "127.0.0.3:0", "--peer", "127.0.0.4:0"];
    let seeds = arguments.iter().find(|argument| argument.starts_with("--set=join.address")).expect("the seeds");
    let mut twin = start_node(&[&["node", "--data", text(&copy), *seeds], &elsewhere[..]].concat());
    assert_eq!(wait_for_exit(&mut twin), Some(3), "a second node 4 must stop");

    let (code, _) = cluster.cli(1, &["node", "drain", "4", "--wait=2m"]).expect("it runs");
    assert_eq!(code, 0, "the others lead its partitions: {}", list());

    node.terminate();
    assert_eq!(node.wait_blocking().expect("ended").code(), Some(0));
    let mut node = start_node(&arguments);
    cluster.wait_for_response(2, "/v1/status", |status| status["nodes"][3]["ready"] == true);
    assert_eq!(list()["members"][3]["state"], "draining", "a restart does not undo an operator's drain");
    let (code, _) = cluster.cli(1, &["node", "undrain", "4"]).expect("it runs");
    assert_eq!(code, 0);

    let (code, _) = cluster.cli(1, &["node", "leave", "4"]).expect("it runs");
    let (drained, output) = cluster.cli(1, &["node", "drain", "4"]).expect("it runs");
    let state = &output["members"][3]["state"];
    assert_eq!((code, drained, state), (0, 0, &json!("leaving")), "a drain does not cancel a leave: {output}");
    let (code, output) = cluster.cli(1, &["node", "leave", "4", "--wait=3m"]).expect("it runs");
    assert_eq!((code, &output["members"][3]["state"]), (0, &json!("left")), "{output}");
    assert_eq!(wait_for_exit(&mut node), Some(3));
    let kept = std::fs::read_dir(&dir).expect("a directory").map(|entry| entry.expect("an entry").file_name());
    assert_eq!(
        kept.collect::<BTreeSet<_>>(),
        ["ca.pem", "kek", "left", "lock", "members.json", "node.toml", "state"].map(Into::into).into()
    );

    let (code, _) = cluster.cli(1, &["node", "leave", "3"]).expect("it runs");
    assert_eq!(code, 3, "two nodes cannot hold three replicas");
}

#[test]
#[ignore = "slow: waits for replicas to move"]
fn slow_a_running_development_cluster_grows_moves_groups_and_shrinks() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let dev = |arguments: &[&str]| {
        let mut command = nethical();
        command.arg("dev").args(arguments).args(["--data", text(cluster.data()), "--wait", "3m", "-o", "json"]);
        let output = command.output().expect("it runs");
        (output.status.code(), serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default())
    };
    let (code, printed) = dev(&["add-node", "--region", "eu-west-1"]);
    assert_eq!((code, &printed["id"], &printed["region"]), (Some(0), &json!(4), &json!("eu-west-1")), "{printed}");
    let groups = || cluster.cli(1, &["cluster", "partition", "list"]).expect("it runs").1["partitions"].clone();
    // Node 4 joins the region of node 2, so that region's home gets a second partition. The cluster
    // then has four partitions, each with one replica in that region. Nodes 2 and 4 store two of
    // those replicas each.
    cluster.wait_for_response(1, "/v1/homes", |list| list["homes"][1]["partitions"][1].is_u64());
    let (code, printed) = cluster.cli(1, &["status", "--wait=3m"]).expect("it runs");
    assert_eq!((code, &printed["exit"]), (0, &json!(0)), "{printed}");
    assert_eq!(cluster.cli(1, &["node", "list"]).expect("it runs").1["members"][3]["replicas"], 2);
    let (code, printed) = cluster.cli(2, &["audit", "verify"]).expect("it runs");
    assert_eq!(code, 0, "a node verifies the partitions that it does not have: {printed}");

    let all = groups();
    let without = |group: &&Value| group["desired_nodes"].as_array().is_some_and(|nodes| !nodes.contains(&json!(4)));
    let free = all.as_array().and_then(|all| all.iter().find(without)).expect("a partition that node 4 does not have");
    let number = free["partition"].to_string();
    let (code, printed) =
        cluster.cli(2, &["cluster", "partition", "move", &number, "--to", "4", "--wait=3m"]).expect("it runs");
    let nodes = printed["desired_nodes"].as_array().cloned().unwrap_or_default();
    assert_eq!((code, nodes.contains(&json!(4)), &printed["pinned"]), (0, true, &json!(true)), "{printed}");
    let (code, _) = cluster.cli(2, &["cluster", "partition", "move", &number, "--to", "9"]).expect("it runs");
    assert_eq!(code, 3, "there is no such node");

    let (code, planned) = cluster.cli(1, &["node", "leave", "4", "--dry-run"]).expect("it runs");
    assert_eq!((code, &planned["moves"][0]["step"]), (0, &json!("planned")), "{planned}");
    assert_eq!(dev(&["remove-node", "4"]).0, Some(0));
    assert_eq!(dev(&["remove-node", "3"]).0, Some(3), "two nodes cannot hold three replicas");
    let config = cluster.dir(4).join("config.toml");
    let again = nethical().args(["node", "--config", text(&config)]).output().expect("it runs");
    assert_eq!(again.status.code(), Some(3), "a removed node must refuse to start: {again:?}");

    let control = groups()[0].clone();
    assert_eq!(control["partition"], 1, "{control}");
    let dead = control["leader"].as_u64().map_or(1, |node| node as u16);
    cluster.kill(dead).expect("it runs");
    let (code, printed) = cluster.cli(dead % 3 + 1, &["node", "undrain", &dead.to_string()]).expect("it runs");
    assert_eq!(code, 0, "the command waits for a new control group leader: {printed}");
}

#[test]
#[ignore = "slow: waits for replicas to move"]
fn slow_the_first_node_of_a_grown_cluster_loses_its_disk_and_returns_as_a_new_replica() {
    first_node_returns_after("rm -r data");
}

/// Reproduces a host that is reinstalled with its original files, including the permission to create a cluster.
#[test]
#[ignore = "slow: waits for replicas to move"]
fn slow_the_first_node_of_a_grown_cluster_also_returns_from_an_unused_copy_of_its_directory() {
    first_node_returns_after(
        r#"rm -r data && cp -r ../../unused/. . && sed -i "s/^address = .*/address = '$SEED'/" config.toml"#,
    );
}

/// Grows a one-node cluster to three nodes, runs the shell command `loss` in the directory of node
/// 1, and checks that node 1 rejoins. `nethical init` made node 1 its own only seed, and the sole member
/// of every Raft group. `$SEED` is the address of node 2.
fn first_node_returns_after(loss: &str) {
    let mut machines = Machines::for_nodes(3);
    let hosts = [(); 3].map(|()| Machines::new_host());
    machines.run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --host {}", hosts[0]));
    machines.run_ok("cp -r zoo/node-1 unused");
    machines.set_variable("SEED", peer_address(&hosts[1]));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&hosts[0]));
    machines.start("zoo", &[1]);
    machines.wait_until_healthy();
    machines.set_variable(
        "NETHICAL_JOIN_TOKEN",
        machines.run_ok("nethical node token create --region eu-west-1 2>/dev/null").trim(),
    );
    for (node, host) in (2..).zip(&hosts[1..]) {
        let own = node_variables(&format!("n{node}"), host);
        machines.start_with(&format!("n{node}"), &format!("{own} NETHICAL_JOIN_ADDRESS={}", peer_address(&hosts[0])));
        machines.wait_for_output(&format!("cat n{node}.log"), "listeners are open");
    }
    machines.wait_for_output("nethical status", "survives any one node");
    machines.run_ok("nethical status --wait=2m");
    machines.load("--rps 50 --duration 2 --journal journal");

    machines.kill("zoo/node-1");
    machines.run_ok(&format!("cd zoo/node-1 && {loss}"));
    machines.start("zoo", &[1]);
    machines.wait_until_healthy();
    for group in 1..=2 {
        machines.run_ok(&format!("grep 'adding a new replica as a learner partition={group} node=1' n2.log n3.log"));
    }

    // With node 2 down, every quorum must include the new replicas on node 1.
    machines.kill("n2");
    machines.wait_until_available();
    machines.load("--rps 50 --duration 1");
    machines.run_ok("nethical audit compare journal && nethical audit verify");
}

/// Starts the only node of a cluster from `nethical init` on other addresses.
fn start_alone(config: &Path, [http, quic, peer]: [&str; 3]) -> Process {
    let seeds = format!("--set=join.address={peer}");
    start_node(&["node", "--config", text(config), "--http", http, "--quic", quic, "--peer", peer, &seeds])
}

#[test]
fn a_cluster_is_bootstrapped_with_one_node() {
    let _permit = ClusterPermit::for_nodes(1);
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path().join("zoo");
    let run =
        |arguments: &[&str]| -> Output { nethical().args(arguments).args(["-o", "json"]).output().expect("it runs") };
    let init = ["init", text(&dir), "--name", "zoo", "--region", "eu-west-1", "--host", "127.0.0.1"];
    assert_eq!(run(&init).status.code(), Some(0));
    assert_eq!(run(&init).status.code(), Some(3), "the directory is in use");

    let mut ports = Ports::default();
    let [http, quic, peer] = ports.reserve_node_addresses().expect("free ports");
    let config = dir.join("node-1/config.toml");
    let _node = start_alone(&config, [&http, &quic, &peer]);
    let token = std::fs::read_to_string(dir.join("admin-token")).expect("a token");
    let endpoint = format!("http://{http}");
    wait_for("the bootstrap", || {
        let output = run(&["status", "--endpoint", &endpoint, "--token", &token]);
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    });
    let found = run(&["node", "list", "--endpoint", &endpoint, "--token", &token]);
    let found: Value = serde_json::from_slice(&found.stdout).expect("JSON");
    assert_eq!(found["members"][0]["state"], "up", "{found}");
    assert_eq!(found["members"].as_array().map(Vec::len), Some(1));
}

/// Returns the TCP ports on which a process listens. See proc_net(5) for the file format.
fn tcp_listeners(pid: i32) -> Vec<u16> {
    const LISTEN: &str = "0A";
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("its open files").flatten();
    let open: BTreeSet<_> = files.filter_map(|file| std::fs::read_link(file.path()).ok()).collect();
    let tables = ["tcp", "tcp6"].map(|name| std::fs::read_to_string(format!("/proc/{pid}/net/{name}")));
    let port = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let is_own = open.contains(Path::new(&format!("socket:[{}]", columns.get(9)?)));
        u16::from_str_radix(columns[1].rsplit(':').next()?, 16).ok().filter(|_| is_own && columns[3] == LISTEN)
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(port).collect()
}

#[test]
fn a_cluster_on_a_non_loopback_address_is_reachable_over_tls_with_the_settings_from_init() {
    let _permit = ClusterPermit::for_nodes(1);
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path().join("zoo");
    let init = ["init", text(&dir), "--name", "zoo", "--region", "eu-west-1", "--host", "192.0.2.1"];
    let printed = String::from_utf8(nethical().args(init).output().expect("it runs").stdout).expect("text");
    let ca = dir.canonicalize().expect("the cluster's directory").join("ca/ca.pem");
    let variables = format!("NETHICAL_ENDPOINT=https://192.0.2.1:8000 NETHICAL_CA={} ", text(&ca));
    assert!(printed.contains(&variables), "{printed}");

    // The test host does not have the address 192.0.2.1, so listen on 127.0.0.1. The certificate is
    // valid for both addresses.
    let mut ports = Ports::default();
    let [http, quic, peer] = ports.reserve_node_addresses().expect("free ports");
    let config = dir.join("node-1/config.toml");
    let _node = start_alone(&config, [&http, &quic, &peer]);
    let token = std::fs::read_to_string(dir.join("admin-token")).expect("a token");
    let request_status = |scheme: &str| {
        let mut status = nethical();
        status.arg("status").env("NETHICAL_ENDPOINT", format!("{scheme}://{http}"));
        let output = status.env("NETHICAL_CA", &ca).env("NETHICAL_TOKEN", &token).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    wait_for("an answer over TLS", || request_status("https"));
    assert!(request_status("http").is_err());
}

#[test]
fn a_task_supervisor_restarts_tasks_and_reports_unreachable_nodes() {
    let mut cluster = Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    let restart =
        |cluster: &Cluster, node, task| cluster.cli(1, &["node", "restart-task", node, task]).expect("it runs");
    let wait_for_missing_nodes = |cluster: &Cluster, node, count| {
        cluster.wait_for_response(node, "/v1/tasks", |list| list["errors"].as_array().map(Vec::len) == Some(count));
    };
    assert_eq!(restart(&cluster, "1", "rebalance").1["restarts"], 1);
    for (node, task) in [("1", "scrub"), ("1", "rebalanse"), ("9", "rebalance")] {
        assert_eq!(restart(&cluster, node, task).0, 3, "{task} of node {node}");
    }
    wait_for_missing_nodes(&cluster, 1, 0);
    wait_for_missing_nodes(&cluster, 3, 0);
    let (code, listed) = cluster.cli(3, &["node", "tasks"]).expect("it runs");
    let nodes = listed["tasks"].as_array().expect("tasks").iter().filter_map(|task| task["node"].as_u64());
    assert_eq!((code, nodes.collect()), (0, BTreeSet::from([1, 2, 3])));
    let http_port: u16 = cluster.http(1).rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    assert_eq!(tcp_listeners(cluster.pid(1).expect("it runs")), [http_port], "ractor_cluster has no port");
    cluster.kill(2).expect("it runs");
    wait_for_missing_nodes(&cluster, 1, 1);
    assert_eq!(cluster.cli(1, &["node", "tasks"]).expect("it runs").0, 10, "node 2 is missing from the list");
    cluster.restart(2).expect("it starts");
    wait_for_missing_nodes(&cluster, 1, 0);
    let (code, task) = restart(&cluster, "2", "rebalance");
    assert_eq!((code, &task["node"], &task["restarts"]), (0, &json!(2), &json!(1)));
}

#[test]
fn a_repeated_drain_is_refused_once_another_node_has_failed() {
    let cluster = Cluster::start_three_nodes_in_zones(3).expect("a cluster");
    let drain = |option| cluster.cli(1, &["node", "drain", "3", option]).expect("it runs").0;
    cluster.wait_until_healthy(1);
    assert_eq!(drain("--wait=1m"), 0);

    cluster.kill(2).expect("killed");
    assert_eq!(drain("--dry-run"), 3);
}

#[test]
fn a_hold_is_placed_through_the_first_endpoint_that_is_ready() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    // Like a frozen node, this listener accepts connections but never responds.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoints = format!("127.0.0.1:1,{},{}", frozen.local_addr().expect("an address"), cluster.http(1));

    let output = nethical()
        .args(["hold", "place", "--all", "--reason", "a runaway fleet", "--endpoint", &endpoints])
        .env("NETHICAL_TOKEN", cluster.token())
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{output:?}");
    let (_, holds) = cluster.cli(1, &["hold", "list"]).expect("it runs");
    assert!(holds.to_string().contains("a runaway fleet"), "{holds}");
}
