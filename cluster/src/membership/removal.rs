//! Ensures that a node learns that it was removed from the cluster, however long it was offline.
//!
//! A node that has left the cluster, or that was removed with `nethical node forget`, may be
//! restarted at any time. The remaining members never contact a removed node, so the node has to
//! ask them whether it is still a member. The only request that they accept from a removed node is
//! `TopologyRequestV1`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::{MemberState, Topology};
use nethical_protocol::{probe, sometimes};

use crate::membership::Membership;
use crate::membership::messages::TopologyRequestV1;
use crate::replicas::leaders::known_peers;

/// Interval between membership checks. It is also the timeout of each topology request.
const ROUND: Duration = Duration::from_secs(1);
/// Time without contact to the control group after which a node asks its peers whether it is still
/// a member.
const SILENT_MAX: Duration = Duration::from_secs(3);

impl TopologyRequestV1 {
    /// Creates the request of a node whose topology is `known`.
    fn of(known: &Topology) -> Self {
        Self { known_epoch: (!known.homes.is_empty()).then_some(known.epoch) }
    }

    /// Returns `true` if the sender would adopt `topology`. During an outage of the control group,
    /// every node polls every other node, and a topology contains a slot table for each home.
    fn wants(&self, topology: &Topology) -> bool {
        self.known_epoch < Some(topology.epoch) || probe::planted("stale-topology-wins")
    }

    /// Returns this node's view of the topology if it is newer than the sender's. The sender can learn
    /// from it that it is no longer a member, or which nodes now host the control group.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> Option<Topology> {
        let topology = membership.topology.now();
        self.wants(&topology).then(|| (*topology).clone())
    }
}

/// Polls the peers for their topology to find out whether this node is still a member. It polls
/// only while this node is leaving or cannot reach the control group. Runs until the node stops.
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
        nethical_env::pass(&*clock, "topology.poll").await;
        poll(&membership, &topology).await;
    }
}

/// Asks all peers once for a topology that is newer than `known`, and adopts the newest one.
pub(super) async fn poll(membership: &Membership, known: &Topology) {
    let peers = known_peers(&membership.replicas);
    let request = TopologyRequestV1::of(known);
    let answers = join_all(peers.iter().map(|peer| membership.rpc.call(*peer, &request, ROUND))).await;
    for response in answers.into_iter().filter_map(|answer| answer.ok().flatten().flatten()) {
        sometimes!(response.has_left(membership.options.node), "a node was notified of its removal");
        membership.topology.learn(&response);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_topology_is_sent_unless_the_sender_has_a_placeholder() {
        let at = |epoch| Topology { epoch, ..Topology::default() };
        let request = TopologyRequestV1 { known_epoch: Some(7) };
        assert_eq!([6, 7, 8].map(|epoch| request.wants(&at(epoch))), [false, false, true]);
        assert!(TopologyRequestV1::of(&at(7)).wants(&at(0)));
    }
}
