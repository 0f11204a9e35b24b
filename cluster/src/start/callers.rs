//! Determines which nodes may connect to this node.

use std::collections::BTreeMap;

use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::{Addresses, Member, Topology};

/// Returns the nodes that may connect to this node, with their peer endpoints. The endpoint of a
/// joining node is empty until it announces its addresses. The nodes in `configured` are included
/// too, and their configured addresses take precedence.
///
/// Nodes that have left the cluster may connect indefinitely, because they may be restarted at any
/// time and must then learn of their removal ([`crate::membership::removal`]). Their endpoints are
/// empty, so they are never contacted.
pub fn callers(topology: &Topology, configured: &[(NodeId, Addresses)]) -> BTreeMap<NodeId, String> {
    let endpoint = |member: &Member| match topology.has_left(member.node) {
        true => String::new(),
        false => member.addresses.peer.clone(),
    };
    let mut callers: BTreeMap<NodeId, String> =
        topology.members.iter().map(|member| (member.node, endpoint(member))).collect();
    let configured = configured.iter().filter(|(node, _)| !topology.has_left(*node));
    callers.extend(configured.map(|(node, addresses)| (*node, addresses.peer.clone())));
    callers
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::{Change, MemberState};

    use super::*;

    fn named(node: u64) -> Addresses {
        Addresses { peer: format!("n{node}:9100"), ..Addresses::default() }
    }

    fn told(changes: &[Change], configured: &[(NodeId, Addresses)]) -> Vec<(u64, String)> {
        let nodes = [1, 2].map(|node| RingNode::in_region(NodeId(node), "eu-west-1"));
        let mut topology = Topology::initial(&nodes, 1);
        let announced = [1, 2].map(|node| Change::Announced { node: NodeId(node), addresses: named(node) });
        announced.iter().chain(changes).for_each(|change| topology.fold(change));
        callers(&topology, configured).into_iter().map(|(node, endpoint)| (node.0, endpoint)).collect()
    }

    #[test]
    fn a_node_that_has_left_may_call_and_is_never_called() {
        for state in [MemberState::Left, MemberState::Lost] {
            let left = [Change::Became { node: NodeId(2), state }];
            for configured in [&[][..], &[(NodeId(2), named(2))]] {
                assert_eq!(told(&left, configured), [(1, "n1:9100".to_owned()), (2, String::new())]);
            }
        }
    }

    #[test]
    fn a_joining_node_may_call_before_its_address_is_known() {
        let joining = Member::new(&RingNode::in_region(NodeId(3), "eu-west-1"), MemberState::Joining);
        assert_eq!(told(&[Change::Admitted(joining)], &[])[2], (3, String::new()));
    }

    #[test]
    fn configured_members_may_call_only_while_they_are_passed_in() {
        assert_eq!(told(&[], &[(NodeId(7), named(7))])[2], (7, "n7:9100".to_owned()));
        assert_eq!(told(&[], &[]).len(), 2);
    }
}
