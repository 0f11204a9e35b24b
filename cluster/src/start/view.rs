//! Collects what the node knows about a Raft group, as input for the replica's lifecycle.

use std::sync::Arc;

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::probe;
use nethical_protocol::topology::{Placement, Topology};
use nethical_raft::group::Group;

use crate::replicas::lifecycle::{Assignment, Core, Origin, View};
use crate::start::Starter;

/// The topology that determines which replicas this node starts and deletes. It is updated only
/// after the node has tried to save the topology, so that a restart does not undo these decisions.
pub(super) struct Assignments {
    pub(super) topology: Arc<Topology>,
    /// Whether the node had caught up with the control group when it read `topology`.
    pub(super) is_current: bool,
}

impl Assignments {
    fn of(&self, group: GroupId, own: NodeId) -> Assignment {
        let Some(placement) = self.topology.placement(group) else {
            if self.topology.removed_partition(group).is_some_and(|removed| removed.holders.contains(&own)) {
                return Assignment::Released;
            }
            return if self.topology.was_dropped(group) { Assignment::Dropped } else { Assignment::Unlisted };
        };
        if placement.wanted.contains(&own) {
            Assignment::Wanted
        } else if !placement.former.contains(&own) {
            if self.is_current { Assignment::Stray } else { Assignment::Unlisted }
        } else if placement.is_settled || probe::planted("moved-replica-deleted-early") {
            Assignment::Released
        } else {
            Assignment::Leaving
        }
    }
}

impl Starter {
    pub(super) fn view(&self, group: GroupId) -> View {
        let handles = &self.handles;
        let options = &handles.options;
        // Read this before the topology. Otherwise, an outdated topology could pass for current.
        let is_current = handles.topology.is_complete();
        let topology = handles.topology.now();
        let placement = topology.placement(group);
        let was_added = handles.topology.was_added(group);
        let origin = match placement {
            Some(Placement { is_open: false, is_settled: false, .. }) => Origin::Adding,
            Some(Placement { is_open: true, .. }) if !was_added => Origin::Initial,
            _ => Origin::Added,
        };
        let peers = handles.topology.other_replica_nodes(group);
        let may_create_cluster = handles.membership.initial_members.lock().is_some();
        let (assignment, epoch) = {
            let assignments = self.assignments.lock();
            (assignments.of(group, options.node), assignments.topology.epoch.min(topology.epoch))
        };

        View {
            assignment,
            epoch,
            core: handles.replicas.replica(group).as_ref().map_or(Core::Stopped, core_of),
            origin,
            incarnations_before: placement.map_or(0, Placement::incarnations_before),
            is_partition: group.is_partition(),
            is_only_copy: group.is_partition() && peers.is_empty() && handles.topology.is_stable_on_node(group),
            is_restored: options.restored.is_some() && !was_added,
            peers,
            is_current,
            was_member: handles.keyring.now().cluster_id.is_some(),
            may_create_cluster,
        }
    }
}

fn core_of(group: &Group) -> Core {
    if !group.is_running() {
        Core::Stopped
    } else if group.progress().voting.contains_key(&group.replica().0) {
        Core::Voter
    } else {
        Core::Learner
    }
}
