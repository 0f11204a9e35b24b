//! Tests that clusters become ready again after all their nodes were stopped, and the snapshots
//! from which they start.

use std::time::Duration;

use serde_json::json;

use nethical_tests::cluster::{Cluster, pause};

fn assert_decides(cluster: &Cluster, node: u16) {
    let action = json!({ "tenant": "shop", "agent_id": "a", "kind": "tool_call", "name": "search" }).to_string();
    let (status, answer) = cluster.post(node, "/v1/decisions", action.as_bytes()).expect("an answer");
    assert_eq!((status, &answer["verdict"]), (200, &json!("allow")), "{answer}");
}

#[test]
fn clusters_of_one_two_and_three_nodes_are_ready_after_a_shutdown_and_after_a_crash() {
    for nodes in 1..=3 {
        let arguments = |_| vec![format!("--nodes={nodes}"), "--partitions=3".to_owned()];
        let mut cluster = Cluster::start_with(arguments).expect("a cluster");
        assert_decides(&cluster, nodes);
        cluster.stop().expect("it stops");
        cluster.run_dev().expect("it is ready after a shutdown");
        assert_decides(&cluster, nodes);
        cluster.kill_all().expect("it ends");
        cluster.run_dev().expect("it is ready after a crash");
        assert_decides(&cluster, nodes);
    }
}

#[test]
fn an_idle_group_does_not_write_its_snapshot_again() {
    let cluster =
        Cluster::start_with(|_| vec!["--nodes=1".to_owned(), "--partitions=1".to_owned()]).expect("a cluster");
    // Few large entries: those that the log keeps before a snapshot's end exceed its threshold.
    let mut state = 1u64;
    let mut incompressible = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'a' + (state >> 60) as u8)
    };
    for turn in 0..130 {
        let args = json!({ "text": (0..300_000).map(|_| incompressible()).collect::<String>() });
        let agent = format!("a{turn}");
        let action = json!({ "tenant": "shop", "agent_id": agent, "kind": "tool_call", "name": "note", "args": args });
        let (status, answer) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
        assert_eq!(status, 200, "{answer}");
    }
    // Snapshots are at least five seconds apart.
    let written = || {
        pause(Duration::from_secs(7));
        std::fs::metadata(cluster.dir(1).join("data/snap/2.snap")).and_then(|file| file.modified()).expect("a snapshot")
    };
    let first = written();
    assert_eq!(written(), first);
}
