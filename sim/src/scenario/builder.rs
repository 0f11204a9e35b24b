//! Builds the plans of scenarios. A scenario starts from a fault-free base plan and adds faults,
//! administrative operations and knobs.
//!
//! The base plan has fixed latencies. Its size and time thresholds are small, so that a 30-second
//! run writes snapshots, closes audit segments and recycles write-ahead log segments. The only
//! random part of the plan is a small offset that is added to the start of all faults.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;

use nethical_protocol::control::AgentHome;
use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::home::HomeSpec;

use crate::engine::rng;
use crate::engine::runtimes::Runtime;
use crate::plan::fault::{Fault, ScheduledFault};
use crate::plan::swarm::REGIONS;
use crate::plan::{
    AdminOp, AdminOpKind, Disaster, ExtraLimitsSpec, FORMAT, FleetSpec, Net, Plan, SharedLimitsSpec, TenantHomes,
    WorkloadSpec,
};

/// One-way latencies within a region and between regions, in milliseconds.
const INTRA_REGION_MS: u64 = 1;
const INTER_REGION_MS: u64 = 12;
/// Maximum offset that a seed adds to the start of all faults, in milliseconds. It makes the faults
/// hit at a different moment for each seed.
const OFFSET_MS_MAX: u64 = 300;

/// A builder for the plan of a scenario.
pub struct PlanBuilder {
    plan: Plan,
    offset_ms: u64,
}

impl PlanBuilder {
    /// Creates a plan with three nodes in three regions. Every node has a replica of every Raft
    /// group.
    pub fn three_nodes(seed: u64) -> Self {
        Self::new(seed, &[0, 1, 2], 3)
    }

    /// Creates a plan with five nodes in three regions. Partitions have three replicas, and all
    /// nodes vote in the control group.
    pub fn five_nodes(seed: u64) -> Self {
        Self::new(seed, &[0, 1, 2, 0, 1], 4)
    }

    /// Like [`Self::five_nodes`], but nodes 1, 4 and 5 share a region. If all five nodes voted in
    /// the control group, a failure of that region would leave the group without a quorum. The
    /// control group therefore has three voters: nodes 2 and 3, and one node from the shared
    /// region.
    pub fn lopsided(seed: u64) -> Self {
        Self::new(seed, &[0, 1, 2, 0, 0], 4)
    }

    /// Like [`Self::three_nodes`], but with eight partitions and only three agents, so that most
    /// partitions receive no requests.
    pub fn mostly_idle(seed: u64) -> Self {
        Self::new(seed, &[0, 1, 2], 8).workload(|workload| {
            workload.spread_agents = 2;
            workload.single_agents = 1;
        })
    }

    /// Creates a plan with one node for each element of `regions`. The elements are indexes into
    /// [`REGIONS`].
    pub fn new(seed: u64, regions: &[usize], partitions: u32) -> Self {
        let node_count = regions.len();
        let region = |node: usize| regions[node];
        let latency = |from: usize, to: usize| match (from == to, region(from) == region(to)) {
            (true, _) => 0,
            (_, true) => INTRA_REGION_MS,
            _ => INTER_REGION_MS,
        };
        let fleet = FleetSpec {
            regions: (0..node_count).map(|node| REGIONS[region(node)].to_owned()).collect(),
            zones: Vec::new(),
            homes: Vec::new(),
            replace_after_s: None,
            revocation_extension_s: 0,
            spares: 0,
            partitions,
            replicas: node_count.min(3),
            heartbeat_ms: 300,
            election_ms: (900, 1_350),
            latency_ms: (0..node_count).map(|from| (0..node_count).map(|to| latency(from, to)).collect()).collect(),
            sync_ms: (1, 4),
            wall_offset_ms: (0..node_count as i64).map(|node| node * 8 - 10).collect(),
        };
        let net = Net::Message;
        let runtime = Runtime::One;
        let faults = Vec::new();
        let plan = Plan {
            requested_length_s: None,
            format: FORMAT.to_owned(),
            seed,
            net,
            runtime,
            length_ms: 34_000,
            fleet,
            workload: base_workload(),
            knobs: base_knobs(),
            planted: None,
            faults,
            disaster: None,
        };
        Self { plan, offset_ms: rng::fork(seed, "scenario").random_range(0..OFFSET_MS_MAX) }
    }

    /// Sets the length of the run in seconds, excluding the final phase in which the cluster
    /// converges.
    pub fn seconds(mut self, seconds: u64) -> Self {
        self.plan.length_ms = seconds * 1_000;
        self
    }

    /// Gives the cluster a backup, and ends the run with a disaster and a restore.
    pub fn disaster(mut self, disaster: Disaster) -> Self {
        self.plan.disaster = Some(disaster);
        self
    }

    /// Modifies the machines and their network.
    pub fn fleet(mut self, change: impl FnOnce(&mut FleetSpec)) -> Self {
        change(&mut self.plan.fleet);
        self
    }

    /// Sets the one-way latency between regions in milliseconds, and lengthens the heartbeat
    /// interval and election timeouts to match.
    pub fn region_latency(self, latency_ms: u64) -> Self {
        self.fleet(|fleet| {
            fleet.latency_ms.iter_mut().flatten().filter(|ms| **ms == INTER_REGION_MS).for_each(|ms| *ms = latency_ms);
            fleet.heartbeat_ms = 500;
            fleet.election_ms = (1_500, 2_250);
        })
    }

    /// Creates one home per region. The multi-partition tenant is assigned to the first home, but
    /// any of its agents whose name ends in 1 is assigned to the last home. The single-partition
    /// tenant is assigned to the middle home.
    pub fn home_per_region(mut self) -> Self {
        let Plan { fleet, workload, .. } = &mut self.plan;
        let regions =
            REGIONS.into_iter().filter(|region| fleet.regions.iter().any(|node_region| node_region == region));
        fleet.homes = regions.map(HomeSpec::for_region).collect();
        let name = |index: usize| fleet.homes[index].name.clone();
        let count = fleet.homes.len();
        let agents = vec![AgentHome { agents: "*1".to_owned(), home: name(count - 1) }];
        workload.homes = TenantHomes { spread: Some(name(0)), single: Some(name(count / 2)), agents };
        self
    }

    /// Modifies the workload.
    pub fn workload(mut self, change: impl FnOnce(&mut WorkloadSpec)) -> Self {
        change(&mut self.plan.workload);
        self
    }

    /// Overrides a constant in production code.
    pub fn knob(mut self, name: &str, value: u64) -> Self {
        self.plan.knobs.insert(name.to_owned(), value);
        self
    }

    /// Adds a prompt injection attack on each of six agents, and raises the rate limit so that the
    /// limit does not block these agents.
    pub fn prompt_injections(self, at_ms: u64, for_ms: u64) -> Self {
        let builder = self.workload(|workload| {
            workload.agent_rate = (20, 40);
            workload.suspicious_permille = 0;
        });
        (0..6).fold(builder, |builder, agent| builder.admin_op(at_ms, AdminOpKind::PromptInjection { agent, for_ms }))
    }

    /// Schedules an administrative operation.
    pub fn admin_op(mut self, at_ms: u64, op: AdminOpKind) -> Self {
        self.plan.workload.admin_ops.push(AdminOp { at_ms, kind: op });
        self
    }

    /// Adds a fault with its start and duration.
    pub fn fault(mut self, at_ms: u64, for_ms: u64, fault: Fault) -> Self {
        let id = self.plan.faults.len() as u32 + 1;
        self.plan.faults.push(ScheduledFault { id, at_ms: at_ms + self.offset_ms, for_ms, fault });
        self
    }

    /// Adds a fault that is already active when the nodes first start.
    pub fn fault_at_start(mut self, for_ms: u64, fault: Fault) -> Self {
        let id = self.plan.faults.len() as u32 + 1;
        self.plan.faults.push(ScheduledFault { id, at_ms: 0, for_ms, fault });
        self
    }

    /// Adds `times` faults, one every `every_ms`. `make_fault` creates each fault from its
    /// zero-based index.
    pub fn repeat_fault(
        self,
        times: u64,
        at_ms: u64,
        every_ms: u64,
        for_ms: u64,
        make_fault: impl Fn(u64) -> Fault,
    ) -> Self {
        (0..times).fold(self, |builder, round| builder.fault(at_ms + round * every_ms, for_ms, make_fault(round)))
    }

    /// Cuts all links between two sets of nodes, in both directions.
    pub fn cut_between(self, at_ms: u64, for_ms: u64, left: &[u64], right: &[u64]) -> Self {
        self.fault(at_ms, for_ms, cut(left, right)).fault(at_ms, for_ms, cut(right, left))
    }

    /// Isolates `nodes` from all other nodes, in both directions.
    pub fn isolate(self, at_ms: u64, for_ms: u64, nodes: &[u64]) -> Self {
        let rest = self.other_nodes(nodes);
        self.cut_between(at_ms, for_ms, nodes, &rest)
    }

    /// Returns all nodes that are not in `nodes`.
    pub fn other_nodes(&self, nodes: &[u64]) -> Vec<u64> {
        self.plan.nodes().into_iter().map(|node| node.0).filter(|node| !nodes.contains(node)).collect()
    }

    /// Returns the nodes that have a replica of the Raft group `group` once the rebalancing after
    /// bootstrap has finished. The first node is the leader as long as nothing fails.
    pub fn replica_nodes(&self, group: GroupId) -> Vec<u64> {
        let initial = self.plan.fleet.bootstrap_topology();
        let present = initial.active_members().map(|member| member.node).collect();
        let topology = initial.converge(&present, &BTreeSet::new());
        let desired = topology.placement(group).map(|placement| placement.desired.clone()).unwrap_or_default();
        desired.into_iter().map(|node| node.0).collect()
    }

    /// Returns the node that leads a partition as long as nothing fails. `partition` is a
    /// zero-based index, not a Raft group id.
    pub fn leader(&self, partition: u32) -> u64 {
        self.replica_nodes(GroupId(GroupId::FIRST_PARTITION + partition))[0]
    }

    /// Returns the plan.
    pub fn build(mut self) -> Plan {
        self.plan.workload.admin_ops.sort_by_key(|op| op.at_ms);
        self.plan
    }
}

/// Returns a fault that cuts every link from a node in `from` to a node in `to`.
pub fn cut(from: &[u64], to: &[u64]) -> Fault {
    Fault::Cut { from: from.to_vec(), to: to.to_vec() }
}

/// Returns a fault that powers off a machine for `downtime_ms` the `nth` time that it reaches the
/// fault injection point `point`. If `node` is 0, the fault hits the first machine that gets there.
pub fn power_loss_at(node: u64, point: &str, nth: u32, downtime_ms: u64) -> Fault {
    Fault::StopAt { node, point: point.to_owned(), nth, downtime_ms }
}

/// Returns a fault that delays every machine by up to `wait_ms` whenever it reaches the fault
/// injection point `point`.
pub fn delay_at(point: &str, wait_ms: u64) -> Fault {
    Fault::WaitAt { node: 0, point: point.to_owned(), permille: 1_000, wait_ms }
}

/// Returns a fault that forces an unusual code path with a probability of `permille` thousandths.
pub fn buggify(name: &str, permille: u32) -> Fault {
    Fault::Buggify { name: name.to_owned(), permille }
}

/// Returns an operation that quarantines an agent and releases it after `for_ms`.
pub fn quarantine(agent: u32, for_ms: u64) -> AdminOpKind {
    AdminOpKind::Quarantine { agent, for_ms }
}

fn base_workload() -> WorkloadSpec {
    WorkloadSpec {
        clients: 6,
        pause_ms: (20, 140),
        batch_max: 4,
        spread_agents: 12,
        single_agents: 4,
        agent_rate: (3, 6),
        daily_budget: 2_000,
        shared_budget: None,
        shared_limits: SharedLimitsSpec::default(),
        extra_limits: ExtraLimitsSpec::default(),
        repeat_permille: 60,
        suspicious_permille: 10,
        large_permille: 50,
        approval_clients: 0,
        has_webhook: false,
        homes: TenantHomes::default(),
        admin_ops: Vec::new(),
    }
}

fn base_knobs() -> BTreeMap<String, u64> {
    let small = [
        ("wal.segment-bytes", 256 * 1024),
        ("propose.entry-bytes", 16 * 1024),
        ("wal.mark-every", 8),
        ("snapshot.log-bytes", 48 * 1024),
        ("snapshot.every-ms", 1_500),
        ("snapshot.keep-entries", 16),
        ("snapshot.pinned-segments", 1),
        ("actor.idle-ms", 5_000),
        ("seal.leaves", 256),
        ("seal.sync-ms", 1_000),
        ("scrub.every-ms", 3_000),
        ("cluster-log.every-ms", 2_000),
    ];
    small.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
