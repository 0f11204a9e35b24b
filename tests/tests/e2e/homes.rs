//! End-to-end tests for operating homes (named sets of partitions). They cover the `cluster home`
//! commands and their errors, edited configuration files, dead nodes, and the configuration files
//! for ten regions in `config/`.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use nethical_launcher::ports::Ports;
use nethical_tests::cluster::{Cluster, nethical, pause};
use nethical_tests::permit::ClusterPermit;
use nethical_tests::wait::wait_for;

use crate::members::{join_arguments, start_node, text};

/// Runs a command against node 1. Returns the exit code, the JSON output and the text on stderr.
fn run(cluster: &Cluster, line: &str) -> (i32, Value, String) {
    let mut command = nethical();
    let output = command.args(line.split(' ')).args(["--endpoint", &cluster.http(1), "-o", "json"]).output();
    let output = output.expect("it runs");
    let printed = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code().unwrap_or(-1), printed, String::from_utf8_lossy(&output.stderr).into_owned())
}

fn succeed(cluster: &Cluster, line: &str) -> Value {
    let (code, printed, stderr) = run(cluster, line);
    assert_eq!(code, 0, "{line}: {stderr}");
    printed
}

/// Waits until node 1 can reach all three nodes, and returns the output of `cluster home list`.
fn homes_when_all_reachable(cluster: &Cluster) -> Value {
    cluster.wait_for_json(1, "cluster home list", |listed| listed["homes"][0]["survival"] == "survives any one region")
}

/// Polls the status of node 1 until it satisfies `is_expected`.
fn wait_for_status(cluster: &Cluster, is_expected: impl Fn(&Value) -> bool) {
    cluster.wait_for_response(1, "/v1/status", is_expected);
}

/// Kills node 2, and waits until node 1 has noticed, because a reachable node cannot be forgotten.
fn lose_node_2(cluster: &Cluster) {
    cluster.kill(2).expect("it ends");
    cluster.wait_for_response(1, "/v1/members", |list| list["members"][1]["reachable"] == false);
}

/// Waits until the home `solo` has a partition other than the `lost` one.
fn wait_for_new_partition(cluster: &Cluster, lost: &Value) {
    let is_renewed =
        |home: &Value| home["name"] == "solo" && home["partitions"][0].is_u64() && home["partitions"][0] != *lost;
    cluster.wait_for_response(1, "/v1/homes", |list| {
        list["homes"].as_array().is_some_and(|homes| homes.iter().any(is_renewed))
    });
}

/// Submits an action to node 1. Returns the partition that allowed it, or `None` if it was not
/// allowed.
fn decided_by(cluster: &Cluster, agent: &str) -> Option<u64> {
    let action = json!({ "tenant": "shop", "agent_id": agent, "kind": "tool_call", "name": "search" });
    let (_, answer) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    answer["decision_id"].as_str().filter(|_| answer["allowed"] == true)?.split('.').next()?.parse().ok()
}

/// Returns, for each partition in a home, the nodes on which the cluster wants to place its
/// replicas.
fn nodes_of(cluster: &Cluster, home: &str) -> Vec<Value> {
    let listed = cluster.get(1, "/v1/partitions").expect("the partitions");
    let own = listed["partitions"].as_array().into_iter().flatten().filter(|partition| partition["home"] == home);
    own.map(|partition| partition["desired_nodes"].clone()).collect()
}

#[test]
fn a_home_is_created_used_and_widened_and_invalid_settings_are_refused_with_a_reason() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let before = homes_when_all_reachable(&cluster);
    wait_for_status(&cluster, |status| status["survival"] == "survives any one region");
    for (line, fragment) in [
        ("cluster home create x --region mars-1", "region mars-1 has no nodes"),
        ("cluster home create x --region us-east-1 --residency EU_GDPR", "its data must stay in"),
        ("cluster home create x --region eu-west-1 --survive zone", "cannot survive the loss of a zone"),
        ("cluster home create x --region eu-west-1 --survive region --residency EU_GDPR", "the loss of a region"),
        (
            "cluster home create eu-west-1 --region eu-west-1 --residency EU_GDPR",
            "already exists with different settings",
        ),
        ("cluster home set eu-west-1 --residency EU_GDPR", "must include ap-south-1, us-east-1, because its records"),
        ("cluster home set x --survive region", "are us-east-1, eu-west-1, ap-south-1"),
    ] {
        let (code, _, stderr) = run(&cluster, line);
        assert!(code == 3 && stderr.contains(fragment), "{line}: {code}: {stderr}");
    }
    assert_eq!(homes_when_all_reachable(&cluster), before, "nothing is left half done");

    let (code, home, stderr) =
        run(&cluster, "cluster home create us --region us-east-1 --residency us-east-1,us-wset-2");
    assert!(code == 0 && stderr.contains("region us-wset-2, which has no nodes"), "{code}: {stderr}");
    assert_eq!(
        (nodes_of(&cluster, "us"), &home["survival"]),
        (vec![json!([1])], &json!("does not survive the loss of node 1"))
    );
    succeed(&cluster, "tenant put shop --home us --agent-home in-*=ap-south-1");
    assert_eq!(decided_by(&cluster, "clerk"), home["partitions"][0].as_u64());
    assert_eq!(decided_by(&cluster, "in-clerk"), before["homes"][2]["partitions"][0].as_u64());

    succeed(&cluster, "cluster home set us --residency ANYWHERE");
    wait_for("copies in the other regions", || {
        let nodes = nodes_of(&cluster, "us");
        ensure!(nodes[0][2].is_u64(), "{nodes:?}");
        Ok(())
    });
    let trail = cluster.get(1, "/v1/audit/entries?kind=control").expect("a page").to_string();
    assert!(trail.contains("home us updated with no residency restriction"), "{trail}");

    let (code, _, stderr) = run(&cluster, "cluster home delete us --yes");
    assert!(code == 3 && stderr.contains("is used by tenant shop"), "{code}: {stderr}");
}

/// Starts three nodes with the home `solo`, whose only replica is on node 2. Its residency also allows
/// node 1. Returns the cluster and the home's partition.
fn with_unreplicated_home() -> (Cluster, Value) {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    homes_when_all_reachable(&cluster);
    let home = succeed(&cluster, "cluster home create solo --region eu-west-1 --residency eu-west-1,us-east-1");
    assert_eq!(nodes_of(&cluster, "solo"), [json!([2])]);
    (cluster, home["partitions"][0].clone())
}

/// Checks that the operations that involve all partitions complete.
fn administer(cluster: &Cluster) {
    for line in ["hold place --all --reason test", "hold lift --all", "cluster rotate-keys", "cluster checksum"] {
        succeed(cluster, line);
    }
}

#[test]
#[ignore = "slow: waits for a node to be unreachable and for a new partition"]
fn slow_an_unused_home_that_is_lost_starts_again_and_can_be_deleted() {
    let (cluster, lost) = with_unreplicated_home();
    lose_node_2(&cluster);

    succeed(&cluster, "node forget 2");
    cluster.wait_until_healthy(1);
    administer(&cluster);
    wait_for_new_partition(&cluster, &lost);
    succeed(&cluster, "tenant put shop --home solo");
    assert!(decided_by(&cluster, "clerk").is_some_and(|group| lost != group));

    succeed(&cluster, "tenant delete shop --yes");
    succeed(&cluster, "cluster home delete solo --yes");
    assert!(nodes_of(&cluster, "solo").is_empty());
    cluster.wait_for_response(1, "/v1/members", |list| list["members"][0]["pending_deletions"].is_null());
    succeed(&cluster, "audit verify");
}

#[test]
#[ignore = "slow: waits for a node to be unreachable and for a new partition"]
fn slow_a_used_home_that_is_lost_fails_closed_until_its_tenants_are_deleted() {
    let (cluster, lost) = with_unreplicated_home();
    succeed(&cluster, "tenant put shop --home solo");
    assert_eq!(decided_by(&cluster, "clerk"), lost.as_u64());
    lose_node_2(&cluster);

    let (code, _, stderr) = run(&cluster, "node forget 2");
    assert!(code == 3 && stderr.contains("is used by tenant shop"), "{code}: {stderr}");
    let (status, refusal) = cluster.post(1, "/v1/members/2/forget", b"{}").expect("an answer");
    assert!(status == 422 && refusal["detail"].to_string().contains("is used by tenant shop"), "{status}: {refusal}");
    succeed(&cluster, "node forget 2 --yes");

    let action = json!({ "tenant": "shop", "agent_id": "clerk", "kind": "tool_call", "name": "search" });
    let (_, refusal) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    assert_eq!(refusal["code"], "partition-lost", "{refusal}");
    let page = cluster.get(1, "/v1/audit/entries?tenant=shop").expect("a page");
    assert_eq!(page["missing_partitions"], json!([lost]));
    let (code, _, stderr) = run(&cluster, &format!("audit query --partition {lost}"));
    assert!(code != 0 && stderr.contains("was lost"), "{code}: {stderr}");
    let (code, _, stderr) = run(&cluster, "audit query --tenant shop");
    assert!(code == 10 && stderr.contains(&format!("Partition {lost} is lost")), "{code}: {stderr}");
    let (_, refusal) = cluster.post(1, "/v1/reports", br#"{"tenant":"shop","from":"2026-01-01"}"#).expect("an answer");
    assert_eq!(refusal["code"], "partition-lost", "{refusal}");
    // The summary names other partitions too until they have replaced the leaders that were on node 2.
    wait_for_status(&cluster, |status| status["summary"] == "A partition is lost, so its agents get no decisions");
    administer(&cluster);
    let (_, _, stderr) = run(&cluster, "cluster checksum");
    assert!(stderr.contains(&format!("partition {lost} is not included")), "{stderr}");
    assert_eq!(cluster.get(1, "/v1/backup").expect("the status")["lost_partitions"], json!([lost]));

    wait_for_status(&cluster, |status| status["next_command"] == "nethical tenant delete shop");
    assert_ne!(run(&cluster, "status").0, 0);
    succeed(&cluster, "tenant delete shop --yes");
    cluster.wait_until_healthy(1);
    wait_for_new_partition(&cluster, &lost);
    succeed(&cluster, "tenant put bank --home solo");
}

#[test]
fn editing_the_residency_in_the_configuration_moves_nothing_and_causes_a_warning() {
    let mut cluster = Cluster::start_three_nodes().expect("a cluster");
    let before = (homes_when_all_reachable(&cluster), nodes_of(&cluster, "eu-west-1"));
    cluster.kill(2).expect("it ends");
    let config = cluster.dir(2).join("config.toml");
    let written = std::fs::read_to_string(&config).expect("its configuration");
    let edit = |residency| std::fs::write(&config, written.replace("ANYWHERE", residency)).expect("edited");

    edit("ca-central-1");
    let refused = nethical().args(["node", "--config", text(&config)]).output().expect("it runs");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(3) && stderr.contains("eu-west-1 is outside the residency"), "{stderr}");

    edit("EU_GDPR");
    cluster.restart(2).expect("it starts");
    let has_warning = |details: &Value| details.to_string().contains("`nethical cluster home set eu-west-1`");
    wait_for_status(&cluster, |status| has_warning(&status["details"]));
    assert!(has_warning(&cluster.get(2, "/readyz?verbose").expect("it is ready")));
    assert_eq!((homes_when_all_reachable(&cluster), nodes_of(&cluster, "eu-west-1")), before);
}

#[test]
fn a_us_node_that_joins_an_eu_cluster_gets_its_own_home_and_cannot_change_its_region() {
    let arguments = ["--region=eu-west-1", "--set=home.residency=EU_GDPR"];
    let cluster = Cluster::start_nodes(1, &arguments).expect("a cluster");
    let dir = cluster.data().join("virginia");
    let mut ports = Ports::default();
    let arguments = join_arguments(&cluster, "us-east-1", &dir, &mut ports);
    let node = start_node(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.wait_for_json(1, "cluster home list", |listed| listed["homes"][1]["partitions"][0].is_u64());
    assert_eq!(nodes_of(&cluster, "eu-west-1"), [json!([1])]);

    drop(node);
    let config = dir.join("node.toml");
    let written = std::fs::read_to_string(&config).expect("its configuration");
    std::fs::write(&config, written.replace("us-east-1", "eu-west-1")).expect("edited");
    let moved = arguments.iter().map(|argument| argument.replace("us-east-1", "eu-west-1"));
    let refused = nethical().args(moved).output().expect("it runs");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(3) && stderr.contains("but joined in us-east-1"), "{stderr}");
}

#[test]
#[ignore = "slow: waits longer than the revocation bound"]
fn slow_a_two_node_cluster_keeps_working_when_its_second_node_dies() {
    let cluster = Cluster::start_nodes(2, &[]).expect("a cluster");
    succeed(&cluster, "tenant put shop --agent-home eu-*=eu-west-1");
    cluster.kill(2).expect("it ends");
    // Keep sending requests for 15 seconds. If node 1 had lost contact with the control group or
    // could no longer check its clock, it would start refusing requests within ten seconds.
    for second in 0..15 {
        assert!(decided_by(&cluster, "clerk").is_some() && decided_by(&cluster, "eu-clerk").is_some(), "at {second} s");
        pause(Duration::from_secs(1));
    }
    succeed(&cluster, "tenant put bank");
}

#[test]
#[ignore = "slow: waits for replicas to move"]
fn slow_an_unreachable_node_is_replaced_automatically_and_gets_replicas_when_it_returns() {
    let arguments = ["--region=eu-west-1", "--set=cluster.replace_after_s=3"];
    let mut cluster = Cluster::start_nodes(4, &arguments).expect("a cluster");
    let member = |cluster: &Cluster| cluster.get(1, "/v1/members").expect("the members")["members"][3].clone();
    assert!(member(&cluster)["replicas"].as_u64() > Some(0) && member(&cluster)["zone"] == "a");
    cluster.kill(4).expect("it ends");
    wait_for_status(&cluster, |status| {
        let is_fully_reachable = |partition: &Value| partition["reachable_replicas"][2].is_u64();
        let are_all_reachable = status["partitions"].as_array().is_some_and(|all| all.iter().all(is_fully_reachable));
        are_all_reachable && status["details"].to_string().contains("node 4 is presumed dead")
    });
    assert_eq!((&member(&cluster)["presumed_dead"], &member(&cluster)["replicas"]), (&json!(true), &json!(0)));
    cluster.wait_until_available(1);
    assert!(decided_by(&cluster, "clerk").is_some());

    cluster.restart(4).expect("it starts");
    cluster.wait_for_response(1, "/v1/members", |list| {
        list["members"][3]["presumed_dead"] == false && list["members"][3]["replicas"].as_u64() > Some(0)
    });
}

#[test]
#[ignore = "slow: runs ten nodes"]
fn slow_the_ten_region_files_start_as_one_cluster() {
    const REGIONS: &str = "us-east-1,eu-west-1,ap-south-1,us-west-2,ca-central-1,sa-east-1,eu-central-1,\
        me-south-1,ap-northeast-1,ap-southeast-1";
    let _permit = ClusterPermit::for_nodes(10);
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path().join("ten");
    // Every node uses the default ports on its own loopback address.
    let hosts: Vec<String> = (1..=10).map(|node| format!("127.26.{}.{node}", std::process::id() % 256)).collect();
    let init = ["init", text(&dir), "--name", "ten", "--region", REGIONS, "--host", &hosts.join(",")];
    assert!(nethical().args(init).output().expect("it runs").status.success());
    let start = |(node, region): (u32, &str)| {
        let config = dir.join(format!("node-{node}/config.toml"));
        let data = dir.join(format!("node-{node}/data"));
        let env_file = format!("{}/../config/{region}.env", env!("CARGO_MANIFEST_DIR"));
        let own = ["--config", text(&config), "--env-file", &env_file, "--data", text(&data)];
        start_node(&[&["node", "--set", "node.ballast_bytes=0"], &own[..]].concat())
    };
    let _nodes: Vec<_> = (1..).zip(REGIONS.split(',')).map(start).collect();

    let token = std::fs::read_to_string(dir.join("admin-token")).expect("a token");
    let endpoint = format!("http://{}:8000", hosts[0]);
    let status: Value = wait_for("the bootstrap", || {
        let output = nethical().args(["status", "-o", "json", "--endpoint", &endpoint, "--token", &token]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    });
    assert_eq!(status["summary"], "All agents are being governed, but 7 homes are not replicated");
    assert_eq!(status["warnings"], json!([]));
    let ireland = &status["homes"][1];
    let canada = &status["homes"][4];
    assert_eq!(
        (&ireland["storage_redaction"], &ireland["privacy_mode"]),
        (&json!("aggressive"), &json!("differential"))
    );
    assert_eq!(
        (&canada["residency"], &canada["survival"]),
        (&json!(["ca-central-1"]), &json!("does not survive the loss of node 5"))
    );
}

#[test]
fn tenant_list_shows_the_redaction_that_the_home_enforces() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    succeed(&cluster, "tenant put shop");
    let homes = succeed(&cluster, "cluster home list");
    let home = homes["homes"][0]["name"].as_str().expect("a home");
    succeed(&cluster, &format!("cluster home set {home} --storage-redaction aggressive"));

    let output = nethical().args(["tenant", "list", "--endpoint", &cluster.http(1)]).output().expect("it runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("aggressive"), "{output:?}");
}
