//! The simulated environment, in which nodes run the real cluster code on simulated clocks,
//! networks and disks.
//!
//! A *machine* is a simulated host that runs one node, and the *fleet* is the set of all machines.
//! An *incarnation* is one lifetime of a node's process. Its tasks belong to a *scope*, so that
//! they can be cancelled together.
//!
//! A power loss cancels a node's tasks and invalidates its handles. The disk keeps all synced data
//! and a random subset of the unsynced writes. When the machine is powered on again, it starts a
//! new incarnation of the node on that disk. If a node exits on its own, its machine restarts it,
//! as a service manager would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use rand::Rng;
use rand_chacha::ChaCha12Rng;

use nethical_audit::keys::Keyring;
use nethical_cluster::control::state::compile_cache::CompileCache;
use nethical_cluster::operations::cluster_keys;
use nethical_cluster::runtime::initial_members;
use nethical_cluster::start;
use nethical_cluster::start::service::ClusterService;
use nethical_env::{Clock, Disk, Env, Scope, Transport};
use nethical_fakes::{DiskLatency, MemoryDisk, MemoryKv};
use nethical_ledger::version;
use nethical_os::presence::PresenceTable;
use nethical_protocol::api::Operation;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;
use nethical_protocol::version::{Release, VersionRange};

use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::engine::runtimes::NodeRuntimes;
use crate::engine::trace::{Field, Trace};
use crate::environment::backup::SimBackup;
use crate::environment::firewall::FirewallTransport;
use crate::environment::keyring::SimKeyring;
use crate::environment::links::{Links, latencies};
use crate::environment::quic::QuicNetwork;
use crate::environment::residency_observer::ResidencyObservations;
use crate::environment::transport::Network;
use crate::environment::webhook_receiver::WebhookReceiver;
use crate::environment::witness::SimWitness;
use crate::invariants::Invariants;
use crate::plan::homes::Homes;
use crate::plan::{FleetSpec, Net, Plan};
use administrator::Execute;

pub(crate) mod administrator;
pub mod backup;
mod firewall;
mod foreign_disk;
mod keyring;
pub(crate) mod links;
pub(crate) mod object_store;
mod options;
mod quic;
pub(crate) mod residency_observer;
mod transport;
mod udp;
mod webhook_receiver;
mod witness;

/// Name of the cluster. It is the first part of every audit log's origin (the log's name in
/// checkpoints).
pub const CLUSTER: &str = "simulated";
/// Delay before a node that exited on its own is restarted.
const RESTART_AFTER: Duration = Duration::from_millis(700);

/// Fault id that keeps a machine powered off after its node has left the cluster.
const DECOMMISSIONED_FAULT_ID: u32 = u32::MAX - 1;
/// Fault id that keeps a spare machine powered off until its node is admitted.
const SPARE_FAULT_ID: u32 = u32::MAX - 2;

/// The ways in which a node can crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// The machine loses power, and a random subset of the unsynced writes is lost.
    Power,
    /// The machine loses power, and all unsynced writes are lost.
    Clean,
    /// The process is killed. The machine keeps all written data, whether or not it was synced.
    Process,
    /// The machine loses power, and its disk is replaced by an empty one.
    Wipe,
}

/// A simulated machine. Its state persists across restarts of its node.
struct Machine {
    clock: SimClock,
    disk: MemoryDisk,
    /// The machine's original disk, set aside while a disk from another cluster is installed.
    original_disk: Option<MemoryDisk>,
    keyring: SimKeyring,
    kv: Arc<MemoryKv>,
    /// The scope of the running or starting node.
    scope: Option<Scope>,
    node: Option<RunningNode>,
    /// Ids of the faults that currently keep the machine powered off.
    power_faults: BTreeSet<u32>,
    /// Ids of the active disk faults. While one is active, an exit of the node is not a violation.
    disk_faults: BTreeSet<u32>,
    /// Until this time, an exit of the node is attributed to a recent disk fault and is not a
    /// violation.
    exit_tolerated_until: Duration,
    /// Whether a file was corrupted since the node last stopped.
    is_corrupt: bool,
    /// Whether the next release is installed, which supports one more cluster version.
    has_next_release: bool,
    incarnations: u64,
}

/// A running node.
#[derive(Clone)]
pub struct RunningNode {
    /// Scope of all the node's tasks.
    pub scope: Scope,
    /// The node's service.
    pub service: ClusterService,
    /// Handles to the node's internal components, which the checks inspect.
    pub handles: Arc<start::handles::NodeHandles>,
}

impl RunningNode {
    /// Executes an API operation as a task of this node, with all permissions.
    ///
    /// The operation must not run in the caller's task, because the caller may use another Tokio
    /// runtime. openraft would then compare times from the clocks of two runtimes.
    ///
    /// # Errors
    /// Returns the operation's error, or `outcome-unknown` if the node stops first.
    pub async fn execute<O: Operation>(&self, operation: O) -> Result<O::Response, Problem> {
        let service = self.service.clone();
        let task = self.scope.spawn(async move { service.execute(operation).await });
        task.await.unwrap_or_else(|_| Err(Problem::new(Code::OutcomeUnknown, "the node is down")))
    }
}

/// All simulated machines of a run. Clones share the same state.
#[derive(Clone)]
pub struct Fleet {
    inner: Arc<Inner>,
}

struct Inner {
    seed: u64,
    spec: FleetSpec,
    homes: Arc<Homes>,
    residency_observations: ResidencyObservations,
    clock: SimClock,
    trace: Trace,
    links: Links,
    network: Network,
    /// The QUIC network, if the plan uses it.
    quic: Option<QuicNetwork>,
    invariants: Invariants,
    /// The per-node runtimes, or `None` if all nodes share one runtime.
    node_runtimes: Option<NodeRuntimes>,
    /// Cache of compiled detectors and parsed policy bundles, which all nodes of one run share. It
    /// is not shared between runs, because a run must not depend on earlier runs.
    compile_cache: Arc<CompileCache>,
    /// The external witness that cosigns checkpoints. It does not run on one of the fleet's
    /// machines.
    witness: SimWitness,
    /// The receiver of notifications.
    receiver: WebhookReceiver,
    backup: SimBackup,
    /// Scope for tasks that must keep running even while the nodes are down, such as delayed
    /// restarts.
    scope: Scope,
    machines: Mutex<BTreeMap<NodeId, Machine>>,
    crash_rng: Mutex<ChaCha12Rng>,
    down_reasons: Mutex<BTreeMap<NodeId, String>>,
}

impl Fleet {
    /// Creates the machines of a plan. All of them are initially powered off.
    pub fn new(
        plan: &Plan,
        clock: SimClock,
        trace: Trace,
        invariants: Invariants,
        node_runtimes: Option<NodeRuntimes>,
    ) -> Self {
        let seed = plan.seed;
        let spec = plan.fleet.clone();
        let links = Links::new(clock.clone(), latencies(&spec));
        let network = Network::new(clock.clone(), trace.clone(), rng::fork(seed, "wire"), links.clone());
        let quic = (plan.net == Net::Quic).then(|| quic::network(plan, &clock, &trace, &links));
        let mut rng = rng::fork(seed, "machines");
        let mut machines = BTreeMap::new();
        let initial_members = spec.initial_members();
        let is_spare = |node: NodeId| initial_members.iter().all(|initial_member| initial_member.node != node);
        for node in plan.nodes() {
            let clock = clock.with_offset(spec.wall_offset_ms[node.0 as usize - 1]);
            let disk = if is_spare(node) { MemoryDisk::new() } else { initialized_disk(&initial_members) };
            set_disk_latency(&disk, &spec, &clock, rng.next_u64());
            machines.insert(
                node,
                Machine {
                    keyring: SimKeyring::new(seed, Default::default(), clock.clone()),
                    clock,
                    disk,
                    original_disk: None,
                    kv: Arc::new(MemoryKv::new()),
                    scope: None,
                    node: None,
                    power_faults: if is_spare(node) { BTreeSet::from([SPARE_FAULT_ID]) } else { BTreeSet::new() },
                    disk_faults: BTreeSet::new(),
                    exit_tolerated_until: Duration::ZERO,
                    is_corrupt: false,
                    has_next_release: false,
                    incarnations: 0,
                },
            );
        }
        let machines = Mutex::new(machines);
        let crash_rng = Mutex::new(rng::fork(seed, "crashes"));
        let scope = Scope::new(rng::derive_seed(seed, "fleet"));
        let down_reasons = Mutex::default();
        let witness = SimWitness::new(seed, clock.clone());
        let backup = SimBackup::new(plan, clock.clone(), trace.clone());
        let homes = Arc::new(Homes::from_plan(plan));
        let inner = Inner {
            seed,
            spec,
            residency_observations: ResidencyObservations::new(clock.clone(), homes.clone()),
            homes,
            clock,
            trace,
            links,
            network,
            quic,
            invariants,
            node_runtimes,
            compile_cache: Arc::new(CompileCache::with_detectors(crate::engine::detectors().clone())),
            scope,
            witness,
            receiver: WebhookReceiver::default(),
            backup,
            machines,
            crash_rng,
            down_reasons,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the run's clock, which shows true time.
    pub fn clock(&self) -> &SimClock {
        &self.inner.clock
    }

    /// Returns the receiver of notifications.
    pub fn receiver(&self) -> &WebhookReceiver {
        &self.inner.receiver
    }

    /// Returns the external witness that cosigns checkpoints.
    pub fn witness(&self) -> &SimWitness {
        &self.inner.witness
    }

    /// Returns the links between machines.
    pub fn links(&self) -> &Links {
        &self.inner.links
    }

    /// Returns how many messages each node has sent to other nodes, unless the plan uses QUIC.
    pub fn sent_messages(&self) -> BTreeMap<NodeId, u64> {
        self.inner.network.sent_messages()
    }

    /// Returns the number of datagrams sent between machines so far. It is 0 unless the plan uses
    /// QUIC.
    pub fn datagrams(&self) -> u64 {
        self.inner.quic.as_ref().map_or(0, QuicNetwork::datagrams)
    }

    /// Returns the invariants that are checked at every step.
    pub fn invariants(&self) -> &Invariants {
        &self.inner.invariants
    }

    /// Returns the fleet's specification.
    pub fn spec(&self) -> &FleetSpec {
        &self.inner.spec
    }

    /// Returns the homes of the plan.
    pub fn homes(&self) -> &Homes {
        &self.inner.homes
    }

    /// Returns the record of which nodes have handled the data of each home and partition.
    pub fn residency_observations(&self) -> &ResidencyObservations {
        &self.inner.residency_observations
    }

    /// Returns the newest topology that any running node has.
    pub fn newest_topology(&self) -> Option<Arc<Topology>> {
        let topologies = self.running_nodes().into_iter().map(|(_, running)| running.handles.topology.latest());
        topologies.max_by_key(|topology| (topology.epoch, topology.homes.len()))
    }

    /// Returns the ids of all cluster members, whether or not they are running.
    pub fn nodes(&self) -> Vec<NodeId> {
        let machines = self.inner.machines.lock();
        machines
            .iter()
            .filter(|(_, machine)| {
                !machine.power_faults.contains(&DECOMMISSIONED_FAULT_ID)
                    && !machine.power_faults.contains(&SPARE_FAULT_ID)
            })
            .map(|(node, _)| *node)
            .collect()
    }

    /// Powers on a spare machine after its node has been admitted to the cluster with the id `cluster_id`.
    pub fn admit(&self, node: NodeId, cluster_id: Option<[u8; 32]>) {
        self.with_machine(node, |machine| machine.keyring.bind_cluster_id(cluster_id));
        self.power_on(node, SPARE_FAULT_ID);
    }

    /// Powers off a machine permanently after its node has left the cluster.
    pub fn decommission(&self, node: NodeId) {
        self.power_off(node, DECOMMISSIONED_FAULT_ID, CrashKind::Clean);
        self.inner.down_reasons.lock().remove(&node);
    }

    /// Restarts a decommissioned machine with an empty disk.
    pub fn recommission(&self, node: NodeId) {
        self.power_off(node, DECOMMISSIONED_FAULT_ID, CrashKind::Wipe);
        self.power_on(node, DECOMMISSIONED_FAULT_ID);
    }

    /// Returns the partitions created at bootstrap, plus every partition that is serving agents
    /// according to some running node.
    pub fn partitions(&self) -> impl Iterator<Item = GroupId> + use<> {
        let initial_ids = GroupId::FIRST_PARTITION..GroupId::FIRST_PARTITION + self.inner.spec.partitions;
        let mut groups: Vec<GroupId> = initial_ids.map(GroupId).collect();
        groups.extend(self.running_nodes().iter().flat_map(|(_, running)| running.handles.topology.partitions()));
        groups.sort_unstable();
        groups.dedup();
        groups.into_iter()
    }

    /// Returns a node if it is running.
    pub fn node(&self, node: NodeId) -> Option<RunningNode> {
        self.inner.machines.lock().get(&node).and_then(|machine| machine.node.clone())
    }

    /// Returns all running nodes, sorted by id.
    pub fn running_nodes(&self) -> Vec<(NodeId, RunningNode)> {
        let machines = self.inner.machines.lock();
        machines.iter().filter_map(|(node, machine)| machine.node.clone().map(|running| (*node, running))).collect()
    }

    /// Describes why each node that should be running is down.
    pub fn down_reasons(&self) -> Vec<String> {
        self.inner.down_reasons.lock().iter().map(|(node, reason)| format!("node {node}: {reason}")).collect()
    }

    /// Returns a machine's disk.
    pub fn disk(&self, node: NodeId) -> MemoryDisk {
        self.with_machine(node, |machine| machine.disk.clone())
    }

    /// Returns a machine's clock.
    pub fn machine_clock(&self, node: NodeId) -> SimClock {
        self.with_machine(node, |machine| machine.clock.clone())
    }

    /// Returns the scope of a running or starting node.
    pub fn scope(&self, node: NodeId) -> Option<Scope> {
        self.with_machine(node, |machine| machine.scope.clone())
    }

    fn with_machine<T>(&self, node: NodeId, apply: impl FnOnce(&mut Machine) -> T) -> T {
        apply(self.inner.machines.lock().get_mut(&node).expect("plans are checked to name only machines of the fleet"))
    }

    /// Runs `work` after the delay `delay`, regardless of which nodes are running at that time.
    pub fn run_after(&self, delay: Duration, work: impl FnOnce(&Fleet) + Send + 'static) {
        let fleet = self.clone();
        self.inner.scope.spawn(async move {
            fleet.inner.clock.sleep(delay).await;
            work(&fleet);
        });
    }

    /// Powers a machine off because of a fault.
    pub fn power_off(&self, node: NodeId, fault_id: u32, crash_kind: CrashKind) {
        self.with_machine(node, |machine| machine.power_faults.insert(fault_id));
        self.crash_node(node, crash_kind);
    }

    /// Ends a fault that kept the machine powered off. The machine starts unless another fault
    /// still keeps it off.
    pub fn power_on(&self, node: NodeId, fault_id: u32) {
        let may_start = self
            .with_machine(node, |machine| machine.power_faults.remove(&fault_id) && machine.power_faults.is_empty());
        if may_start {
            self.start(node);
        }
    }

    /// Installs the next release on a machine, or else the current one. It runs from the next start.
    pub fn install_release(&self, node: NodeId, is_next: bool) {
        self.with_machine(node, |machine| machine.has_next_release = is_next);
    }

    /// Returns the release that is installed on a machine.
    pub fn release(&self, node: NodeId) -> Release {
        let is_next = self.with_machine(node, |machine| machine.has_next_release);
        let newest = if is_next { version::NEXT } else { version::SUPPORTED.oldest };
        Release { number: format!("0.{newest}.0"), versions: VersionRange { newest, ..version::SUPPORTED } }
    }

    /// Marks the start of a disk fault. While it is active, the node may exit without causing a
    /// violation.
    pub fn begin_disk_fault(&self, node: NodeId, fault_id: u32) {
        self.with_machine(node, |machine| machine.disk_faults.insert(fault_id));
    }

    /// Records that a file on a machine's disk is corrupt. Once the node has stopped, the checks no
    /// longer expect it to have the data that it reported as durable.
    pub fn mark_corrupt(&self, node: NodeId) {
        if self.scope(node).is_some() {
            self.with_machine(node, |machine| machine.is_corrupt = true);
        } else {
            self.inner.invariants.forget_node(node);
        }
    }

    /// Marks the end of a disk fault. The effects of the fault can appear late, so an exit of the
    /// node in the next five seconds is not a violation either.
    pub fn end_disk_fault(&self, node: NodeId, fault_id: u32) {
        let until = self.inner.clock.true_time() + Duration::from_secs(5);
        self.with_machine(node, |machine| {
            machine.disk_faults.remove(&fault_id);
            machine.exit_tolerated_until = until;
        });
    }

    /// Starts a node from the data on its disk.
    pub fn start(&self, node: NodeId) {
        if self.with_machine(node, |machine| machine.scope.is_some() || !machine.power_faults.is_empty()) {
            return;
        }
        self.trace_event(Some(node), "start", &[]);
        let (env, scope) = self.create_incarnation(node);
        let fleet = self.clone();
        self.inner.scope.spawn(async move {
            let node_scope = scope.clone();
            let fatal_fleet = fleet.clone();
            let on_fatal = Arc::new(move |error: &std::io::Error| {
                if !node_scope.is_killed() {
                    fatal_fleet.on_node_exit(node, &node_scope, &format!("its disk failed: {error}"));
                }
            });
            let startup = scope.spawn(start::start(
                env,
                fleet.inner.compile_cache.clone(),
                fleet.options(node),
                fleet.keyring(node),
                on_fatal,
            ));
            match startup.await {
                Ok(Ok(handles)) => {
                    let keep_ca = |ca: &_| Ok(Clone::clone(ca));
                    let service =
                        handles.service(|handlers| cluster_keys::register(&handles.cluster_keys, handlers, keep_ca));
                    fleet.mark_running(node, RunningNode { scope, service, handles });
                }
                Ok(Err(start_error)) => fleet.on_node_exit(node, &scope, &format!("it failed to start: {start_error}")),
                Err(_) => fleet.on_node_exit(node, &scope, "it exited during startup"),
            }
        });
    }

    fn mark_running(&self, node: NodeId, running: RunningNode) {
        if running.scope.is_killed() {
            return;
        }
        running.scope.spawn(self.inner.witness.clone().trust_first_key(running.handles.control_cache.clone()));
        self.with_machine(node, |machine| machine.node = Some(running));
        self.inner.down_reasons.lock().remove(&node);
        self.trace_event(Some(node), "started", &[]);
    }

    /// Handles a node that exited while its machine had power, and schedules its restart. The exit
    /// is a violation unless a disk fault explains it.
    fn on_node_exit(&self, node: NodeId, scope: &Scope, reason: &str) {
        if scope.is_killed() {
            return;
        }
        let true_time = self.inner.clock.true_time();
        sometimes!(true, "a node exited on its own");
        self.trace_event(Some(node), "exit", &[("what", Field::Text(reason))]);
        self.inner.down_reasons.lock().insert(node, reason.to_owned());
        if self.with_machine(node, |machine| machine.disk_faults.is_empty() && true_time > machine.exit_tolerated_until)
        {
            self.inner.invariants.record_violation("no-exit", format!("node {node} exited unexpectedly: {reason}"));
        }
        self.run_after(Duration::ZERO, move |fleet| fleet.crash_node(node, CrashKind::Process));
        self.run_after(RESTART_AFTER, move |fleet| fleet.start(node));
    }

    /// Crashes a machine's node in the way given by `crash_kind`.
    fn crash_node(&self, node: NodeId, crash_kind: CrashKind) {
        let was_running = self.with_machine(node, |machine| machine.scope.is_some());
        if was_running {
            self.trace_event(Some(node), "crash", &[("death", Field::Text(crash_kind_name(crash_kind)))]);
        }
        self.inner.network.detach(node);
        self.inner.quic.iter().for_each(|quic| quic.detach(node));
        let mut machines = self.inner.machines.lock();
        let machine = machines.get_mut(&node).expect("looked up above");
        let running = machine.node.take();
        let scope = machine.scope.take();
        let is_corrupt = std::mem::take(&mut machine.is_corrupt);
        self.crash_disk(machine, crash_kind);
        drop(machines);
        if is_corrupt || crash_kind == CrashKind::Wipe {
            self.inner.invariants.forget_node(node);
        }
        // The actors that handle agents are spawned by the `ractor` crate, so they do not belong to
        // the node's scope. Stop them explicitly, as a real power loss would.
        let partitions = running.map(|running| running.handles.replicas.partitions()).unwrap_or_default();
        let leader_states: Vec<_> = partitions.iter().filter_map(|replica| replica.leader_state()).collect();
        if let Some(scope) = scope {
            scope.kill();
        }
        leader_states.iter().for_each(|leader_state| leader_state.stop());
        self.inner.node_runtimes.iter().for_each(|runtimes| runtimes.stop(node));
    }

    /// Applies the effects of a crash to the machine's disk.
    fn crash_disk(&self, machine: &mut Machine, crash_kind: CrashKind) {
        let mut rng = self.inner.crash_rng.lock();
        match crash_kind {
            CrashKind::Power => {
                machine.disk.crash(&mut *rng);
                machine.kv.crash(&mut *rng);
            }
            CrashKind::Clean => machine.disk.power_off(),
            CrashKind::Process => {}
            CrashKind::Wipe => {
                // Fail all operations that are still waiting for the old disk.
                machine.disk.stall_syncs(false);
                machine.disk.power_off();
                machine.disk = MemoryDisk::new();
                set_disk_latency(&machine.disk, &self.inner.spec, &machine.clock, rng.next_u64());
                machine.kv = Arc::new(MemoryKv::new());
            }
        }
        machine.disk = machine.disk.restart_process();
    }

    /// Stops all nodes and networks, so that no task is left in the runtime.
    pub fn stop(&self) {
        for node in self.nodes() {
            self.crash_node(node, CrashKind::Clean);
        }
        self.inner.quic.iter().for_each(QuicNetwork::stop);
        self.inner.network.stop();
        self.inner.scope.kill();
    }

    /// Creates the environment for a node's next incarnation, in a new runtime if the plan uses
    /// per-node runtimes.
    fn create_incarnation(&self, node: NodeId) -> (Env, Scope) {
        let Some(node_runtimes) = &self.inner.node_runtimes else { return self.create_env(node) };
        node_runtimes.start(node, || self.create_env(node)).expect("the system gives runtimes")
    }

    fn create_env(&self, node: NodeId) -> (Env, Scope) {
        let seed = self.inner.seed;
        let mut machines = self.inner.machines.lock();
        let machine = machines.get_mut(&node).expect("looked up before");
        machine.incarnations += 1;
        let purpose = format!("node {node} life {}", machine.incarnations);
        let scope = Scope::with_label(rng::derive_seed(seed, &purpose), node.0);
        machine.scope = Some(scope.clone());
        let clock: Arc<dyn Clock> = Arc::new(machine.clock.clone());
        let transport: Arc<dyn Transport> = match &self.inner.quic {
            None => self.inner.network.attach(node, scope.clone()),
            Some(quic) => {
                quic.attach(node, scope.clone(), clock.clone()).expect("certificates made from a seed are good")
            }
        };
        let env = Env {
            clock: clock.clone(),
            scope: scope.clone(),
            transport: Arc::new(FirewallTransport {
                inner: transport,
                node,
                links: self.links().clone(),
                clock: clock.clone(),
            }),
            http: Arc::new(self.inner.witness.clone()),
            notification_sender: self.inner.receiver.notification_sender(Arc::new(self.clock().clone())),
            disk: Arc::new(machine.disk.clone()),
            keyring: Arc::new(machine.keyring.clone()),
            kv: machine.kv.clone(),
            presence: Arc::new(PresenceTable::new(node, clock)),
            backup: self.inner.backup.attach(node, &scope),
            blocking_pool: Arc::new(nethical_env::InlinePool),
            evaluation_pool: Arc::new(nethical_env::InlinePool),
            low_priority_pool: Arc::new(nethical_env::InlinePool),
            policy_sandbox: Arc::new(nethical_env::sandbox::InlineSandbox(
                nethical_cluster::control::state::validation::run_in_sandbox,
            )),
        };
        (self.inner.residency_observations.wrap_transport(node, env), scope)
    }

    /// Returns the keyring stored in a node's keyring file.
    pub fn keyring(&self, node: NodeId) -> Keyring {
        self.with_machine(node, |machine| machine.keyring.read())
    }

    /// Returns all private cosigning keys that a node's keyring has ever contained.
    pub fn cosigning_private_keys(&self, node: NodeId) -> Vec<[u8; 32]> {
        self.with_machine(node, |machine| machine.keyring.cosigning_private_keys())
    }

    /// Adds an event to the trace at the current time.
    pub fn trace_event(&self, node: Option<NodeId>, kind: &'static str, fields: &[(&'static str, Field<'_>)]) {
        self.inner.trace.event(self.inner.clock.true_time(), node, kind, fields);
    }
}

/// Returns the disk of an initial member, as `nethical init` prepares it.
fn initialized_disk(members: &[RingNode]) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let write = async {
        let file = disk.open(initial_members::FILE, true).await?;
        file.write_and_sync(0, initial_members::encode(members, None).into()).await?;
        disk.sync_dir("").await
    };
    write.now_or_never().expect("a disk without latency responds immediately").expect("a disk without faults");
    disk
}

fn set_disk_latency(disk: &MemoryDisk, spec: &FleetSpec, clock: &SimClock, seed: u64) {
    let sync = Duration::from_millis(spec.sync_ms.0)..Duration::from_millis(spec.sync_ms.1);
    disk.set_latency(Arc::new(clock.clone()), DiskLatency { access: Duration::ZERO..Duration::ZERO, sync }, seed);
}

fn crash_kind_name(crash_kind: CrashKind) -> &'static str {
    match crash_kind {
        CrashKind::Power => "power",
        CrashKind::Clean => "clean",
        CrashKind::Process => "process",
        CrashKind::Wipe => "wipe",
    }
}
