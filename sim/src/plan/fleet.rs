//! Validates the fleet (the simulated machines) of a plan. Also derives its initial members, homes
//! and topology, and the time limits that depend on network latency.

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
        let at = node.0 as usize - 1;
        RingNode { node, region: self.regions[at].clone(), zone: self.zones.get(at).cloned().unwrap_or_default() }
    }

    /// Returns the nodes that bootstrap the cluster.
    pub fn initial_members(&self) -> Vec<RingNode> {
        self.members().take(self.regions.len() - self.spares).collect()
    }

    /// Returns the home that the nodes in `region` are configured with.
    pub fn home(&self, region: &str) -> HomeSpec {
        let own = self.homes.iter().find(|home| home.region == region).cloned();
        let home = own.unwrap_or_else(|| HomeSpec { name: "all".to_owned(), ..HomeSpec::default() });
        HomeSpec { allow_unreplicated: !home.residency.is_empty(), ..home }
    }

    /// Returns the homes that are created at bootstrap, in the order of each home's first node.
    pub fn initial_homes(&self) -> Vec<HomeSpec> {
        let mut named = BTreeSet::new();
        let homes = self.initial_members().into_iter().map(|member| self.home(&member.region));
        homes.filter(|home| named.insert(home.name.clone())).collect()
    }

    /// Returns the expected topology at bootstrap. The actual topology may differ, because the
    /// cluster's round-trip measurements include jitter. The cluster may therefore place a home's
    /// follower replicas in other regions with similar latency.
    pub fn bootstrapped(&self) -> Topology {
        self.first_topology().expect("plans are checked to have valid homes")
    }

    /// Caches the most recent result, because hashing all slots is slow without optimisation, and building
    /// and checking the plans of one scenario needs the same topology many times.
    fn first_topology(&self) -> Result<Topology, String> {
        thread_local! {
            static LAST: RefCell<Option<(FleetSpec, Topology)>> = const { RefCell::new(None) };
        }
        LAST.with_borrow_mut(|last| match last {
            Some((fleet, topology)) if fleet == self => Ok(topology.clone()),
            _ => self.compute_first_topology().inspect(|topology| *last = Some((self.clone(), topology.clone()))),
        })
    }

    fn compute_first_topology(&self) -> Result<Topology, String> {
        let mut round_trips = RoundTrips::new();
        for (from, to) in self.pairs().filter(|(from, to)| self.regions[*from] != self.regions[*to]) {
            let known = round_trips.entry(self.regions[from].clone()).or_default();
            known.entry(self.regions[to].clone()).or_insert(self.round_trip_ms(from, to) as u32);
        }
        let initial = Topology::initial(&self.initial_members(), self.replicas);
        initial.with_homes(&self.initial_homes(), Some(self.partitions), round_trips)
    }

    /// Returns the longest round-trip time between two nodes, in milliseconds and without jitter.
    pub fn round_trip_ms_max(&self) -> u64 {
        self.pairs().map(|(from, to)| self.round_trip_ms(from, to)).max().unwrap_or(0)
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
    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let nodes = self.regions.len();
        (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)))
    }

    fn round_trip_ms(&self, from: usize, to: usize) -> u64 {
        self.latency_ms[from][to] + self.latency_ms[to][from]
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        let nodes = self.regions.len();
        ensure!((3..=20).contains(&nodes), "the fleet has {nodes} nodes; expected 3 to 20");
        let regions: BTreeSet<&String> = self.regions.iter().collect();
        ensure!(regions.len() <= 10, "the fleet has {} regions; the maximum is 10", regions.len());
        ensure!((1..=64).contains(&self.partitions), "partitions is {}; expected 1 to 64", self.partitions);
        ensure!((1..=nodes).contains(&self.replicas), "replicas is {}; expected 1 to {nodes}", self.replicas);
        let square = self.latency_ms.len() == nodes && self.latency_ms.iter().all(|row| row.len() == nodes);
        ensure!(square, "latency_ms must have a row and a column for each of the {nodes} nodes");
        ensure!(self.wall_off_ms.len() == nodes, "wall_off_ms must have a number for each of the {nodes} nodes");
        ensure!(self.sync_ms.0 <= self.sync_ms.1, "sync_ms has min {} above max {}", self.sync_ms.0, self.sync_ms.1);
        ensure!(self.spares < nodes, "spares is {}, but must be less than the number of nodes ({nodes})", self.spares);
        let (least, greatest) = self.election_ms;
        let ordered = 0 < self.heartbeat_ms && self.heartbeat_ms < least && least < greatest;
        ensure!(ordered, "the timers must satisfy 0 < heartbeat_ms < election_ms[0] < election_ms[1]");
        ensure!([0, nodes].contains(&self.zones.len()), "zones must have a name for each of the {nodes} nodes");
        let has_home = |region: &&String| self.home(region).name == **region;
        let is_complete = self.homes.len() == regions.len() && regions.iter().all(has_home);
        ensure!(
            self.homes.is_empty() || is_complete,
            "each region must have exactly one home, with the same name as the region"
        );
        let homes = self.initial_homes().len();
        ensure!(homes <= self.partitions as usize, "{} partitions are too few for {homes} homes", self.partitions);
        self.first_topology().map(drop).map_err(|why| anyhow!(why))
    }
}
