//! Tests that clusters become ready again after all their nodes were stopped.

use serde_json::json;

use nethical_tests::cluster::Cluster;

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
