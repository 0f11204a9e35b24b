//! Validates the fleet of a plan. Also derives its initial members, homes and topology, and the
//! time limits that depend on network latency.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::{anyhow, ensure};

use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::home::HomeSpec;
use nethical_protocol::topology::{RoundTrips, Topology};

use super::FleetSpec;

/// Time after which a call to a node that has just crashed fails, in milliseconds.
const CALL_TIMEOUT_MS: u64 = 3_000;

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
pub(super) fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl FleetSpec {
    /// Returns all nodes with their regions and zones. Spare nodes come last.
    pub fn members(&self) -> impl Iterator<Item = RingNode> + '_ {
        (1..=self.regions.len() as u64).map(|node| self.member(NodeId(node)))
    }

    /// Returns the region and zone of `node`. Panics if the node is not in the fleet.
    pub fn member(&self, node: NodeId) -> RingNode {
        let index = node.0 as usize - 1;
        RingNode { node, region: self.regions[index].clone(), zone: self.zones.get(index).cloned().unwrap_or_default() }
    }

    /// Returns the nodes that bootstrap the cluster.
    pub fn initial_members(&self) -> Vec<RingNode> {
        self.members().take(self.regions.len() - self.spares).collect()
    }

    /// Returns the home that the nodes in `region` are configured with.
    pub fn home(&self, region: &str) -> HomeSpec {
        let region_home = self.homes.iter().find(|home| home.region == region).cloned();
        let home = region_home.unwrap_or_else(|| HomeSpec { name: "all".to_owned(), ..HomeSpec::default() });
        HomeSpec { allow_unreplicated: !home.residency.is_empty(), ..home }
    }

    /// Returns the homes that are created at bootstrap, in the order of each home's first node.
    pub fn initial_homes(&self) -> Vec<HomeSpec> {
        let mut seen_names = BTreeSet::new();
        let homes = self.initial_members().into_iter().map(|member| self.home(&member.region));
        homes.filter(|home| seen_names.insert(home.name.clone())).collect()
    }

    /// Returns the expected topology at bootstrap. The actual topology may differ, because the
    /// cluster's round-trip measurements include jitter. The cluster may therefore place a home's
    /// follower replicas in other regions with similar latency.
    pub fn bootstrap_topology(&self) -> Topology {
        self.cached_bootstrap_topology().expect("plans are checked to have valid homes")
    }

    /// Caches the most recent result, because hashing all slots is slow without optimisation, and building
    /// and checking the plans of one scenario needs the same topology many times.
    fn cached_bootstrap_topology(&self) -> Result<Topology, String> {
        thread_local! {
            static LAST: RefCell<Option<(FleetSpec, Topology)>> = const { RefCell::new(None) };
        }
        LAST.with_borrow_mut(|cached| match cached {
            Some((fleet, topology)) if fleet == self => Ok(topology.clone()),
            _ => self.compute_bootstrap_topology().inspect(|topology| *cached = Some((self.clone(), topology.clone()))),
        })
    }

    fn compute_bootstrap_topology(&self) -> Result<Topology, String> {
        let mut round_trips = RoundTrips::new();
        for (from, to) in self.node_pairs().filter(|(from, to)| self.regions[*from] != self.regions[*to]) {
            let from_region = round_trips.entry(self.regions[from].clone()).or_default();
            from_region.entry(self.regions[to].clone()).or_insert(self.round_trip_ms(from, to) as u32);
        }
        let initial = Topology::initial(&self.initial_members(), self.replicas);
        initial.with_homes(&self.initial_homes(), Some(self.partitions), round_trips)
    }

    /// Returns the longest round-trip time between two nodes, in milliseconds and without jitter.
    pub fn round_trip_ms_max(&self) -> u64 {
        self.node_pairs().map(|(from, to)| self.round_trip_ms(from, to)).max().unwrap_or(0)
    }

    /// Returns the longest time, in milliseconds, for which a zone or region outage may stall an
    /// agent whose home is configured to survive that outage.
    ///
    /// An action may have to wait for two failovers. One is in the agent's own partition. The other
    /// is in the parent partition, which leases parts of a shared limit to the agent's partition.
    /// Each failover consists of a call to the dead leader that times out, an election, and several
    /// round trips.
    pub fn stall_ms_max(&self) -> u64 {
        2 * (CALL_TIMEOUT_MS + self.election_ms.1 + 4 * self.round_trip_ms_max())
    }

    /// Returns all ordered pairs of nodes, as zero-based indexes.
    fn node_pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let node_count = self.regions.len();
        (0..node_count).flat_map(move |from| (0..node_count).map(move |to| (from, to)))
    }

    fn round_trip_ms(&self, from: usize, to: usize) -> u64 {
        self.latency_ms[from][to] + self.latency_ms[to][from]
    }

    pub(super) fn validate(&self) -> anyhow::Result<()> {
        let node_count = self.regions.len();
        ensure!((1..=100).contains(&node_count), "the fleet has {node_count} nodes; expected 1 to 100");
        let regions: BTreeSet<&String> = self.regions.iter().collect();
        ensure!(regions.len() <= 10, "the fleet has {} regions; the maximum is 10", regions.len());
        ensure!((1..=100).contains(&self.partitions), "partitions is {}; expected 1 to 100", self.partitions);
        ensure!((1..=node_count).contains(&self.replicas), "replicas is {}; expected 1 to {node_count}", self.replicas);
        let is_square =
            self.latency_ms.len() == node_count && self.latency_ms.iter().all(|row| row.len() == node_count);
        ensure!(is_square, "latency_ms must have a row and a column for each of the {node_count} nodes");
        ensure!(
            self.wall_offset_ms.len() == node_count,
            "wall_offset_ms must have a number for each of the {node_count} nodes"
        );
        ensure!(self.sync_ms.0 <= self.sync_ms.1, "sync_ms has min {} above max {}", self.sync_ms.0, self.sync_ms.1);
        ensure!(
            self.spares < node_count,
            "spares is {}, but must be less than the number of nodes ({node_count})",
            self.spares
        );
        let (election_min_ms, election_max_ms) = self.election_ms;
        let is_ordered =
            0 < self.heartbeat_ms && self.heartbeat_ms < election_min_ms && election_min_ms < election_max_ms;
        ensure!(is_ordered, "the timers must satisfy 0 < heartbeat_ms < election_ms[0] < election_ms[1]");
        ensure!(
            [0, node_count].contains(&self.zones.len()),
            "zones must have a name for each of the {node_count} nodes"
        );
        let has_home = |region: &&String| self.home(region).name == **region;
        let is_complete = self.homes.len() == regions.len() && regions.iter().all(has_home);
        ensure!(
            self.homes.is_empty() || is_complete,
            "each region must have exactly one home, with the same name as the region"
        );
        let home_count = self.initial_homes().len();
        ensure!(
            home_count <= self.partitions as usize,
            "{} partitions are too few for {home_count} homes",
            self.partitions
        );
        self.cached_bootstrap_topology().map(drop).map_err(|reason| anyhow!(reason))
    }
}
