//! Tests the progress and error messages of the membership commands.

use serde_json::json;

use nethical_protocol::api::MoveStep;
use nethical_protocol::status::PartitionStatus;
use nethical_protocol::topology::{Addresses, Member};

use super::*;
use crate::output::exit_code;

fn view(node: u64, state: MemberState, reachable: bool) -> MemberView {
    let member = Member {
        node: NodeId(node),
        region: "eu-west-1".into(),
        zone: String::new(),
        presumed_dead: false,
        state,
        addresses: Addresses::default(),
        key_fingerprint: String::new(),
        release: None,
        revocation_extension_s: 0,
    };
    MemberView { member, reachable, replicas: 3, pending_deletions: vec![GroupId(7)] }
}

fn members(views: Vec<MemberView>) -> MemberList {
    let from = vec![NodeId(2)];
    let to = vec![NodeId(1), NodeId(4)];
    let step = MoveStep::Copy;
    let waiting_for = "node 4 has not started its replica".to_owned();
    MemberList {
        cluster_id: String::new(),
        keyring_id: String::new(),
        version: Default::default(),
        epoch: 3,
        members: views,
        moves: vec![MoveView { group: GroupId(5), from, to, step, waiting_for }],
        losses: Vec::new(),
        unchanged: false,
    }
}

#[test]
fn only_active_members_are_reported_as_unreachable() {
    use MemberState::{Draining, Joining, Left, Up};
    let nodes = [(1, Up, true), (2, Up, false), (3, Draining, false), (4, Joining, false), (5, Left, false)];
    let member_list = members(nodes.into_iter().map(|(node, state, present)| view(node, state, present)).collect());
    assert_eq!(unreachable_members(&member_list), ["node 2", "node 3"]);
}

#[test]
fn a_leave_reports_its_progress_until_the_node_has_left() {
    let leaving = members(vec![view(2, MemberState::Leaving, true)]);
    let reason = wait::pending_leave_reason(&leaving, NodeId(2)).expect("it holds partitions");
    assert_eq!(reason, "node 2 still hosts 4 partitions; partition 5: node 4 has not started its replica");
    assert_eq!(wait::pending_leave_reason(&members(vec![view(2, MemberState::Left, false)]), NodeId(2)), None);
}

#[test]
fn a_node_can_be_stopped_once_every_group_has_another_leader() {
    let group = |id, leader| PartitionStatus { id, leader, ..PartitionStatus::default() };
    let reason = |leaders: [Option<u64>; 2]| {
        let groups = vec![group(4, leaders[0]), group(5, leaders[1])];
        wait::pending_drain_reason(&ClusterStatus { groups, ..ClusterStatus::default() }, NodeId(2))
    };
    assert_eq!(reason([Some(2), None]).as_deref(), Some("node 2 still leads partitions 4"));
    assert_eq!(reason([Some(1), None]).as_deref(), Some("partitions 5 have no leader yet"));
    assert_eq!(reason([Some(1), Some(3)]), None);
}

#[test]
fn a_refusal_exits_with_3_and_the_clusters_message() {
    let detail = "without node 3, partition 12 would have 2 of 3 replicas: add a node first";
    let error = change_error(422, &json!({ "code": "invalid-change", "detail": detail }).to_string());
    assert_eq!((exit_code(&error), error.to_string().as_str()), (3, detail));
    assert_eq!(exit_code(&change_error(503, r#"{"code":"no-quorum","detail":"alone"}"#)), 10);
}
