//! Checks the machines of a plan, and tells which of them bootstrap the cluster.

use std::collections::BTreeSet;

use anyhow::ensure;

use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;
use nethical_protocol::topology::home::HomeSpec;

use super::FleetSpec;

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
pub(super) fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl FleetSpec {
    /// Nodes and regions at bootstrap.
    pub fn initial_members(&self) -> Vec<RingNode> {
        let nodes = (1..).zip(&self.regions).take(self.regions.len() - self.spares);
        nodes.map(|(node, region)| RingNode::in_region(NodeId(node), region)).collect()
    }

    /// Topology at bootstrap.
    pub fn bootstrapped(&self) -> Topology {
        let initial = Topology::initial(&self.initial_members(), self.replicas);
        initial.with_homes(&[self.home()], Some(self.partitions), Default::default()).expect("it has no demands")
    }

    /// The one home of the fleet. It has no region, so its leaders are on all nodes.
    pub fn home(&self) -> HomeSpec {
        HomeSpec { name: "all".to_owned(), ..HomeSpec::default() }
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        let nodes = self.regions.len();
        ensure!((3..=9).contains(&nodes), "{nodes} nodes; 3 to 9 are possible");
        let regions: BTreeSet<&String> = self.regions.iter().collect();
        ensure!(regions.len() <= 5, "{} regions; 5 are possible", regions.len());
        ensure!((1..=64).contains(&self.partitions), "{} partitions; 1 to 64 are possible", self.partitions);
        ensure!((1..=nodes).contains(&self.replicas), "{} replicas on {nodes} nodes", self.replicas);
        let square = self.latency_ms.len() == nodes && self.latency_ms.iter().all(|row| row.len() == nodes);
        ensure!(square, "latency_ms must have a row and a column for each of the {nodes} nodes");
        ensure!(self.wall_off_ms.len() == nodes, "wall_off_ms must have a number for each of the {nodes} nodes");
        ensure!(self.sync_ms.0 <= self.sync_ms.1, "sync_ms goes from {} down to {}", self.sync_ms.0, self.sync_ms.1);
        ensure!(self.spares < nodes, "{} spare nodes of {nodes}", self.spares);
        let (least, greatest) = self.election_ms;
        let ordered = 0 < self.heartbeat_ms && self.heartbeat_ms < least && least < greatest;
        ensure!(ordered, "heartbeat_ms < election_ms[0] < election_ms[1] does not hold");
        Ok(())
    }
}
