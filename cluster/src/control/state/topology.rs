//! Records changes to the cluster's topology as control events.
//!
//! The first topology event also contains the topology that existed before it. Nodes therefore do
//! not have to compute the initial topology, which could differ between software versions.

use nethical_protocol::error::Problem;
use nethical_protocol::ids::NodeId;
use nethical_protocol::time::rfc3339;
use nethical_protocol::topology::home::{Handoff, HomeSpec};
use nethical_protocol::topology::{Change, Topology};

use super::home_dependents::HomeDependents;
use super::{ControlState, EventV1, invalid};

/// A change to the topology.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TopologyChangeV1 {
    /// The topology before this change. It is set only in the first topology event.
    pub initial_topology: Option<Topology>,
    /// The change.
    pub change: Change,
}

impl TopologyChangeV1 {
    /// Describes the change for the audit trail and the log.
    pub(crate) fn describe(&self) -> String {
        let format_nodes = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        let format_residency = |spec: &HomeSpec| match spec.residency.is_empty() {
            true => "with no residency restriction".to_owned(),
            false => format!("with residency {}", spec.residency.join(", ")),
        };
        match &self.change {
            Change::Admitted(member) => format!("node {} admitted in region {}", member.node, member.region),
            Change::Announced { node, .. } => format!("addresses of node {node} updated"),
            Change::KeyPinned { node, .. } => format!("public key of node {node} pinned"),
            Change::MemberStateChanged { node, state } => format!("state of node {node} set to {}", state.as_str()),
            Change::Placed { group, desired } => {
                format!("partition {group} assigned to nodes {}", format_nodes(desired))
            }
            Change::Settled { group, nodes } => format!("partition {group} confirmed on nodes {}", format_nodes(nodes)),
            Change::Wiped { group, node } => format!("replica of partition {group} deleted from node {node}"),
            Change::Pinned { group, desired } => format!("partition {group} pinned to nodes {}", format_nodes(desired)),
            Change::RecordsReplaced(ranges) => {
                ranges.iter().map(|range| range.records.to_string()).collect::<Vec<_>>().join("; ")
            }
            Change::Unpinned { group } => format!("partition {group} unpinned"),
            Change::Replaced { node, with } => format!("replacement of node {node} with node {with} started"),
            Change::PresumedDead { node, presumed_dead: true } => format!("node {node} presumed dead"),
            Change::PresumedDead { node, presumed_dead: false } => format!("node {node} reachable again"),
            Change::RoundTripsMeasured { node, .. } => format!("round-trip times from node {node} measured"),
            Change::HomeCreated(spec) => {
                format!("home {} created in {} {}", spec.name, spec.region, format_residency(spec))
            }
            Change::HomeChanged { spec, .. } => format!("home {} updated {}", spec.name, format_residency(spec)),
            Change::PartitionAdded { group, home, desired } => {
                format!("partition {group} added to home {home} on nodes {}", format_nodes(desired))
            }
            Change::PartitionOpened { group } => format!("partition {group} opened"),
            Change::PartitionDropped { group } => format!("new partition {group} abandoned before it started serving"),
            Change::HandoffBegun(Handoff { id, from, to, slots, .. }) => {
                format!("handoff {id} of {} hash slots from partition {from} to partition {to} started", slots.len())
            }
            Change::HandoffDecided { id, decision } => format!("handoff {id} {}", decision.as_str()),
            Change::HandoffFinished { id, moved } => format!("handoff {id} ended, {} slots moved", moved.len()),
            Change::ReleaseAnnounced { node, release } => {
                format!("node {node} runs release {} for cluster version {}", release.number, release.versions)
            }
            Change::RevocationBoundAnnounced { node, extension_s } => {
                format!("node {node} extends the revocation bound by {extension_s} s")
            }
            Change::Finalized(version) => format!("upgrade to cluster version {version} finalized"),
            Change::PartitionLost { group, node } => format!("partition {group} lost with node {node}"),
            Change::HomeReset { name } => format!("unused home {name} reset after the loss of a partition"),
            Change::HomeDeleted { name } => format!("home {name} deleted"),
            Change::BackupDeleted { group } => format!("removed partition {group} is not in the backup"),
            Change::Restored(topology) => {
                let rewound_from_ns = topology.restores.last().and_then(|restore| restore.rewound_from_ns);
                let remark = rewound_from_ns.map(|at_ns| format!(", with log time set back from {}", rfc3339(at_ns)));
                format!("cluster restored from backup, starting era {}{}", topology.era(), remark.unwrap_or_default())
            }
        }
    }
}

/// Returns the event for a requested topology change, or `None` if it would change nothing.
///
/// # Errors
/// Returns `invalid-change` with the reason if the change conflicts with the current topology.
pub(super) fn event_of(state: &ControlState, request: &TopologyChangeV1) -> Result<Option<EventV1>, Problem> {
    let current = state.topology();
    let initial_topology = if current.is_some() { None } else { request.initial_topology.clone() };
    let empty = Topology::default();
    let topology = current.or(initial_topology.as_ref()).unwrap_or(&empty);
    let is_new = topology.check(&request.change).map_err(invalid)?;
    if is_new && let Change::HomeReset { name } | Change::HomeDeleted { name } = &request.change {
        HomeDependents::find(state, topology, name).check_empty(name)?;
    }
    let change = request.change.clone();
    Ok(is_new.then_some(EventV1::Topology(TopologyChangeV1 { initial_topology, change })))
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::Author;
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::MemberState;

    use super::*;
    use crate::control::state::signing_keys::EventPosition;
    use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1};

    #[test]
    fn the_first_change_records_the_bootstrap_topology_and_later_changes_build_on_it() {
        let nodes: Vec<RingNode> = (1..=3).map(|node| RingNode::in_region(NodeId(node), "eu-west-1")).collect();
        let bootstrapped = Topology::initial(&nodes, 3);
        let mut state = ControlState::default();
        let mut drain = |bootstrapped: Topology, node| {
            let command = Change::MemberStateChanged { node: NodeId(node), state: MemberState::Draining };
            let command =
                ControlCommandV1::Topology(TopologyChangeV1 { initial_topology: Some(bootstrapped), change: command });
            state.apply(
                &ChangeV1 { now_ns: 1, author: Author::cluster(), command },
                EventPosition { term: 1, leaves: 0 },
            )
        };
        assert!(matches!(drain(bootstrapped.clone(), 2), ChangeResult::Applied(_)));
        assert!(matches!(drain(bootstrapped.clone(), 2), ChangeResult::Unchanged(_)), "it is drained already");
        assert!(
            matches!(drain(Topology::default(), 3), ChangeResult::Refused(_)),
            "draining two nodes leaves no majority"
        );
        assert!(matches!(drain(bootstrapped.clone(), 9), ChangeResult::Refused(_)));
        let known = state.topology().expect("it has changed");
        assert_eq!((known.epoch, &known.groups), (1, &bootstrapped.groups));
    }
}
