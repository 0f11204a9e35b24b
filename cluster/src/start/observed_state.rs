//! Collects what the node knows about a Raft group, as input for the replica's lifecycle.

use std::sync::Arc;

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::topology::{ReplicaPlacement, Topology};
use nethical_raft::group::Group;

use crate::replicas::lifecycle::{Assignment, CoreState, GroupOrigin, ObservedState};
use crate::start::ReplicaManager;

/// The topology that determines which replicas this node starts and deletes. It is updated only
/// after the node has tried to save the topology, so that a restart does not undo these decisions.
pub(super) struct Assignments {
    pub(super) topology: Arc<Topology>,
    /// Whether the node had caught up with the control group when it read `topology`.
    pub(super) is_current: bool,
}

impl Assignments {
    /// Returns what the topology requires of `local_node` for its replica of `group`.
    fn assignment_of(&self, group: GroupId, local_node: NodeId) -> Assignment {
        let Some(placement) = self.topology.placement(group) else {
            if self.topology.removed_partition(group).is_some_and(|removed| removed.storing_nodes.contains(&local_node))
            {
                return Assignment::Released;
            }
            return if self.topology.was_dropped(group) { Assignment::Dropped } else { Assignment::MaybeStray };
        };
        if placement.desired.contains(&local_node) {
            Assignment::Desired
        } else if !placement.former.contains(&local_node) {
            if self.is_current { Assignment::Stray } else { Assignment::MaybeStray }
        } else if placement.is_settled {
            Assignment::Released
        } else {
            Assignment::Leaving
        }
    }
}

impl ReplicaManager {
    /// Returns what this node currently knows about `group`, for the next transition of its
    /// replica.
    pub(super) fn observe(&self, group: GroupId) -> ObservedState {
        let handles = &self.handles;
        let options = &handles.options;
        // Read this before the topology. Otherwise, an outdated topology could pass for current.
        let is_current = handles.topology.is_complete();
        let topology = handles.topology.latest();
        let placement = topology.placement(group);
        let was_added = handles.topology.was_added(group);
        let origin = match placement {
            Some(ReplicaPlacement { is_open: false, is_settled: false, .. }) => GroupOrigin::Adding,
            Some(ReplicaPlacement { is_open: true, .. }) if !was_added => GroupOrigin::Initial,
            _ => GroupOrigin::Added,
        };
        let peers = handles.topology.other_replica_nodes(group);
        let may_create_cluster = handles.membership.initial_members.lock().is_some();
        let (assignment, epoch) = {
            let assignments = self.assignments.lock();
            (assignments.assignment_of(group, options.node), assignments.topology.epoch.min(topology.epoch))
        };

        ObservedState {
            assignment,
            epoch,
            core: handles.replicas.replica(group).as_ref().map_or(CoreState::Stopped, core_state),
            origin,
            incarnations_before: placement.map_or(0, ReplicaPlacement::incarnations_before),
            is_partition: group.is_partition(),
            is_only_copy: group.is_partition() && peers.is_empty() && handles.topology.is_stable_on_node(group),
            is_restored: options.restored_cluster_id.is_some() && !was_added,
            peers,
            is_current,
            was_member: handles.keyring.latest().cluster_id.is_some(),
            may_create_cluster,
        }
    }
}

fn core_state(group: &Group) -> CoreState {
    if !group.is_running() {
        CoreState::Stopped
    } else if group.progress().voters_by_replica.contains_key(&group.replica().0) {
        CoreState::Voter
    } else {
        CoreState::Learner
    }
}
