//! Lets a node hear that it has left, however long it was away.
//!
//! A node that has left, or was forgotten, may start again at any time. The members never call it
//! and answer nothing but this question.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_protocol::topology::{MemberState, Topology};

use crate::membership::Membership;
use crate::membership::messages::TopologyRequestV1;
use crate::replicas::leaders::known_peers;

/// Interval between two looks, and time limit of a question.
const ROUND: Duration = Duration::from_secs(1);
/// Silence of the control group after which a node asks if it is still a member.
const SILENT_MAX: Duration = Duration::from_secs(3);

impl TopologyRequestV1 {
    /// Answers with the topology that this node knows. It may say that the asking node has left,
    /// or where the control group is now.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> Option<Topology> {
        Some((*membership.topology.now()).clone())
    }
}

/// Asks the others if this node is still a member, while it leaves and whenever the control group
/// is silent. Runs until the node stops.
pub async fn run(membership: Arc<Membership>) {
    let clock = membership.env.clock.clone();
    let own = membership.options.node;
    loop {
        clock.tick(ROUND).await;
        let topology = membership.topology.now();
        let leaves = topology.member(own).is_some_and(|member| member.state == MemberState::Leaving);
        let is_heard = membership.rules.contact.silent_for(clock.now()).is_some_and(|silent| silent < SILENT_MAX);
        if is_heard && !leaves {
            continue;
        }
        let peers = known_peers(&membership.replicas);
        let answers = join_all(peers.iter().map(|peer| membership.rpc.call(*peer, &TopologyRequestV1 {}, ROUND))).await;
        for response in answers.into_iter().filter_map(|answer| answer.ok().flatten().flatten()) {
            sometimes!(response.has_left(own), "a node heard that it has left");
            membership.topology.learn(&response);
        }
    }
}
