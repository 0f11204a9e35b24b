//! This node's copy of the cluster topology. The copy never reverts to an older version. It is also
//! saved in the data directory, so that a restarted node knows its peers and its Raft groups.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use nethical_env::Disk;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::probe;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;

use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::message::encoded;
use crate::runtime::options::Options;
use crate::runtime::state_file::StateFile;

const FILE: StateFile = StateFile { name: "topology", kind: 64 };

encoded!(Topology);

/// Holds the latest known topology and notifies subscribers when it changes.
pub struct TopologyWatch {
    topology: watch::Sender<Arc<Topology>>,
    is_current: watch::Sender<bool>,
    bootstrap_record: watch::Sender<Option<Arc<BootstrapRecordV1>>>,
    local_node: NodeId,
}

impl TopologyWatch {
    /// Creates a watch with an initial topology. `local_node` is this node's id.
    pub fn new(topology: Topology, local_node: NodeId) -> Self {
        probe::observe("topology.used", &[topology.epoch]);
        Self {
            topology: watch::Sender::new(Arc::new(topology)),
            is_current: watch::Sender::new(false),
            bootstrap_record: watch::Sender::new(None),
            local_node,
        }
    }

    /// Returns the latest known topology.
    pub fn latest(&self) -> Arc<Topology> {
        self.topology.borrow().clone()
    }

    /// Returns a receiver for the current topology and its future updates.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Topology>> {
        self.topology.subscribe()
    }

    /// Returns `true` if this node has caught up with the control group's topology at least once
    /// since it started.
    pub fn is_current(&self) -> bool {
        *self.is_current.borrow()
    }

    /// Waits until this node has caught up with the control group's topology at least once since it
    /// started.
    pub async fn wait_until_current(&self) {
        // This cannot fail, because the sender lives as long as the node.
        let _ = self.is_current.subscribe().wait_for(|is_current| *is_current).await;
    }

    /// Applies the control group's latest topology and marks this node as caught up. `topology` is
    /// `None` if the topology has not changed since bootstrap.
    pub fn update_from_control(&self, topology: Option<&Topology>) {
        topology.into_iter().for_each(|topology| self.adopt_if_newer(topology));
        self.is_current.send_replace(true);
    }

    /// Adopts `topology` if it is newer than the current one. A node starts with a placeholder
    /// topology that has no homes. Any topology with homes replaces that placeholder.
    pub fn adopt_if_newer(&self, topology: &Topology) {
        self.topology.send_if_modified(|known| {
            let is_first = known.homes.is_empty() && !topology.homes.is_empty();
            let is_newer = is_first || topology.epoch > known.epoch || probe::planted("stale-topology-wins");
            if is_newer {
                probe::observe("topology.used", &[topology.epoch]);
                *known = Arc::new(topology.clone());
            }
            is_newer
        });
    }
}

/// Returns the placeholder topology that a node uses until it has the bootstrap record. It has no
/// partitions. Unless the node is about to create a cluster with `initial_members`, the placeholder
/// lists only the node itself, and no Raft groups at all.
pub fn placeholder(options: &Options, initial_members: Option<&[RingNode]>) -> Topology {
    let local_node = [options.ring_node()];
    let mut topology = Topology::initial(initial_members.unwrap_or(&local_node), options.replicas);
    if initial_members.is_none() {
        topology.groups.clear();
    }
    for member in topology.members.iter_mut().filter(|member| member.node == options.node) {
        member.addresses = options.addresses.clone();
    }
    topology
}

/// Fails with `not-ready` if the topology has no partitions yet, as is the case after a node starts
/// with an empty disk.
pub fn check_joined(topology: &Topology) -> Result<(), Problem> {
    match topology.homes.is_empty() {
        true => Err(Problem::new(Code::NotReady, "this node has not joined its cluster yet").retry_after_ms(500)),
        false => Ok(()),
    }
}

/// Reads the topology saved in the data directory. A corrupt file is treated as missing.
pub async fn load(disk: &dyn Disk) -> io::Result<Option<Topology>> {
    let Some(topology) = FILE.read::<Topology>(disk).await? else { return Ok(None) };
    Ok(topology
        .inspect_err(|_| {
            tracing::warn!(
                "ignoring corrupt topology file (this node's copy of the cluster's \
        nodes and partitions)"
            )
        })
        .ok())
}

/// Durably saves the topology in the data directory.
pub async fn save(disk: &Arc<dyn Disk>, topology: &Topology) -> io::Result<()> {
    FILE.write(&**disk, topology).await?;
    probe::observe("topology.saved", &[topology.epoch]);
    Ok(())
}

impl TopologyWatch {
    /// Returns the cluster's bootstrap record, once it is known and has been checked against the
    /// configuration.
    pub fn bootstrap_record(&self) -> Option<Arc<BootstrapRecordV1>> {
        self.bootstrap_record.borrow().clone()
    }

    /// Returns `true` if this node has the bootstrap record and [is current](Self::is_current), so that
    /// its topology lists all members.
    pub fn is_complete(&self) -> bool {
        self.is_current() && self.bootstrap_record.borrow().is_some()
    }

    /// Waits until the bootstrap record is known and matches the configuration. Never returns if it
    /// does not match.
    pub async fn wait_for_bootstrap_record(&self) {
        // This cannot fail, because the sender lives as long as `self`.
        let _ = self.bootstrap_record.subscribe().wait_for(Option::is_some).await;
    }

    /// Stores a bootstrap record that has been checked against the configuration, and adopts its
    /// topology unless a newer one is known.
    pub fn set_bootstrap_record(&self, record: BootstrapRecordV1) {
        self.adopt_if_newer(&record.topology);
        self.bootstrap_record.send_replace(Some(Arc::new(record)));
    }

    /// Returns `true` if `group` has an audit log, which is the case for partitions and the control
    /// group.
    pub fn has_audit_log(&self, group: GroupId) -> bool {
        group == GroupId::CONTROL || self.has_partition(group)
    }

    /// Returns the ids of the cluster's Raft groups: the control group and all partitions that
    /// have finished their setup.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        std::iter::once(GroupId::CONTROL).chain(self.partitions())
    }

    /// Returns the partitions that have finished their setup and serve requests. There are none
    /// until the bootstrap record is known.
    pub fn partitions(&self) -> impl Iterator<Item = GroupId> + use<> {
        self.latest().partitions().collect::<Vec<_>>().into_iter()
    }

    /// Returns `true` if the cluster has this partition. Partitions that are still being set up are
    /// included, because they may have started serving requests since this node's last topology
    /// update.
    pub fn has_partition(&self, group: GroupId) -> bool {
        group.is_partition() && self.latest().placement(group).is_some()
    }

    /// Returns `true` if the partition is known to have finished its setup, so that it can serve
    /// requests.
    pub fn is_open(&self, group: GroupId) -> bool {
        self.latest().placement(group).is_some_and(|placement| placement.is_open)
    }

    /// Returns `true` if the partition is known to have been added after the cluster was
    /// bootstrapped.
    pub fn was_added(&self, group: GroupId) -> bool {
        self.bootstrap_record().is_some_and(|record| record.topology.placement(group).is_none())
    }

    /// Returns `true` if the partition was abandoned during its setup, lost or deleted.
    pub fn was_dropped(&self, group: GroupId) -> bool {
        self.latest().was_dropped(group)
    }

    /// Returns the nodes that should have a replica of `group`, with the preferred leader first. They are
    /// a plan, so do not use them to count a quorum.
    pub fn desired_nodes(&self, group: GroupId) -> Vec<NodeId> {
        let topology = self.latest();
        topology.placement(group).map(|placement| placement.desired.clone()).unwrap_or_default()
    }

    /// Returns the nodes that a quorum of `group` has last confirmed as its voters.
    pub fn confirmed_voters(&self, group: GroupId) -> Vec<NodeId> {
        let topology = self.latest();
        topology.placement(group).map(|placement| placement.confirmed_voters().to_vec()).unwrap_or_default()
    }

    /// Returns the nodes that may store data or keys of `group`: first the nodes that should have a
    /// replica, then the nodes that used to have one.
    pub fn holders(&self, group: GroupId) -> Vec<NodeId> {
        let topology = self.latest();
        topology.placement(group).map(|placement| placement.storing_nodes().collect()).unwrap_or_default()
    }

    /// Returns the [`Self::holders`] of `group`, excluding this node.
    pub fn other_replica_nodes(&self, group: GroupId) -> Vec<NodeId> {
        self.holders(group).into_iter().filter(|node| *node != self.local_node).collect()
    }

    /// Returns all active members of the cluster except this node.
    pub fn peers(&self) -> Vec<NodeId> {
        let local_node = self.local_node;
        self.latest().active_members().map(|member| member.node).filter(|node| *node != local_node).collect()
    }

    /// Returns `true` if `group` should have a replica on this node and its replicas are not being
    /// moved between nodes. The node's readiness check considers only such groups, so that the node
    /// stays ready while replicas are added and removed.
    pub fn is_stable_on_node(&self, group: GroupId) -> bool {
        let topology = self.latest();
        let local_node = self.local_node;
        topology.placement(group).is_some_and(|placement| {
            placement.is_open && placement.is_settled && placement.desired.contains(&local_node)
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use nethical_fakes::MemoryDisk;
    use nethical_protocol::topology::home::HomeSpec;

    use super::*;
    use crate::runtime::state_file::DIR;

    fn topology(epoch: u64, partitions: u32) -> Topology {
        let initial = Topology { epoch, ..Topology::initial(&[RingNode::in_region(NodeId(1), "a")], 3) };
        initial.with_homes(&[HomeSpec::for_region("a")], Some(partitions), Default::default()).expect("a valid home")
    }

    #[tokio::test]
    async fn a_saved_topology_round_trips_and_a_corrupt_file_is_treated_as_missing() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        assert_eq!(load(&*disk).await.expect("a disk"), None);
        save(&disk, &topology(3, 2)).await.expect("a disk");
        assert_eq!(load(&*disk).await.expect("a disk"), Some(topology(3, 2)));
        nethical_env::replace_atomically(&*disk, DIR, FILE.name, Bytes::from_static(b"torn")).await.expect("a disk");
        assert_eq!(load(&*disk).await.expect("a disk"), None);
    }

    #[test]
    fn an_older_topology_is_never_used_again() {
        let known = TopologyWatch::new(Topology::default(), NodeId(1));
        for (offered, expected) in [((0, 1), 0), ((5, 1), 5), ((4, 1), 5), ((5, 2), 5)] {
            known.adopt_if_newer(&topology(offered.0, offered.1));
            assert_eq!((known.latest().epoch, known.latest().groups.len()), (expected, 2));
        }
    }
}
