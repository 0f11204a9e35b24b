//! The simulated world: nodes with the real cluster code on simulated time, network and disks.
//!
//! A power loss ends the node's tasks and invalidates its handles. The disk keeps the synced data
//! and a random part of the rest. The machine later returns as a new incarnation with that disk. If
//! a node ends by itself, its machine restarts it, like a service manager.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use rand_chacha::ChaCha12Rng;

use nethical_audit::keys::Keyring;
use nethical_cluster::rules::compiled::Prepared;
use nethical_cluster::service::ClusterService;
use nethical_cluster::start;
use nethical_env::{Clock, Env, Scope, Transport};
use nethical_fakes::{DiskLatency, MemoryDisk, MemoryKv};
use nethical_os::presence::PresenceTable;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;

use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::engine::runtimes::Incarnations;
use crate::plan::homes::Homes;
use crate::plan::{FleetSpec, Net, Plan};
use crate::trace::{Field, Trace};
use crate::watch::Invariants;
use crate::world::backup::SimBackup;
use crate::world::keyring::SimKeyring;
use crate::world::links::{Links, latencies};
use crate::world::quic::QuicNetwork;
use crate::world::receiver::Receiver;
use crate::world::sightings::ResidencyObservations;
use crate::world::transport::Network;
use crate::world::witness::SimWitness;

pub mod backup;
pub mod foreign_disk;
pub mod keyring;
pub mod links;
pub mod objects;
mod options;
pub mod quic;
pub mod receiver;
pub mod sightings;
pub mod transport;
pub mod udp;
pub mod witness;

/// Name of the cluster, the first part of every log's origin.
pub const CLUSTER: &str = "simulated";
/// Time after which a node that ended by itself is restarted.
const RESTART_AFTER: Duration = Duration::from_millis(700);

/// Fault id of machines whose nodes have left.
const GONE: u32 = u32::MAX - 1;
/// Fault id of machines whose nodes are not invited yet.
const SPARE: u32 = u32::MAX - 2;

/// The kinds of a node's death.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// The machine loses power, and a random part of the unsynced writes.
    Power,
    /// The machine loses power, and exactly the synced data is left.
    Clean,
    /// The process ends, and the machine keeps all written data.
    Process,
    /// The machine loses power, and its disk is replaced by an empty one.
    Wipe,
}

/// A machine, which outlives its node.
struct Machine {
    clock: SimClock,
    disk: MemoryDisk,
    /// The machine's own disk, while it has another cluster's.
    own_disk: Option<MemoryDisk>,
    keyring: SimKeyring,
    kv: Arc<MemoryKv>,
    /// The scope of the running or starting node.
    scope: Option<Scope>,
    node: Option<RunningNode>,
    /// Faults that keep the machine off.
    dark: BTreeSet<u32>,
    /// Disk faults that justify an end of the node.
    ailing: BTreeSet<u32>,
    /// Time until which a past fault may still end the node.
    forgiven_until: Duration,
    incarnations: u64,
}

/// A running node.
#[derive(Clone)]
pub struct RunningNode {
    /// Scope of all the node's tasks.
    pub scope: Scope,
    /// The node's service.
    pub service: ClusterService,
    /// Handles of the node's features, for the checks.
    pub handles: Arc<start::handles::NodeHandles>,
}

/// All machines. Clones share them.
#[derive(Clone)]
pub struct Fleet {
    inner: Arc<Inner>,
}

struct Inner {
    seed: u64,
    spec: FleetSpec,
    homes: Arc<Homes>,
    sightings: ResidencyObservations,
    clock: SimClock,
    trace: Trace,
    links: Links,
    network: Network,
    /// The QUIC network, if the plan uses it.
    quic: Option<QuicNetwork>,
    watch: Invariants,
    /// The nodes' own runtimes, if they have them.
    incarnations: Option<Incarnations>,
    /// Shared by all nodes of a run, but not by all runs: a run must not depend on earlier ones.
    prepared: Arc<Prepared>,
    /// The witness, which is not part of the fleet.
    witness: SimWitness,
    /// The receiver of notifications.
    receiver: Receiver,
    backup: SimBackup,
    /// Scope of tasks that affect machines whether they run or not.
    scope: Scope,
    machines: Mutex<BTreeMap<NodeId, Machine>>,
    crash_rng: Mutex<ChaCha12Rng>,
    troubles: Mutex<BTreeMap<NodeId, String>>,
}

impl Fleet {
    /// Creates the machines of a plan, all of them off.
    pub fn new(
        plan: &Plan,
        clock: SimClock,
        trace: Trace,
        watch: Invariants,
        incarnations: Option<Incarnations>,
    ) -> Self {
        let seed = plan.seed;
        let spec = plan.fleet.clone();
        let links = Links::new(clock.clone(), latencies(&spec));
        let network = Network::new(clock.clone(), trace.clone(), rng::fork(seed, "wire"), links.clone());
        let quic = (plan.net == Net::Quic).then(|| quic::network(plan, &clock, &trace, &links));
        let mut rng = rng::fork(seed, "machines");
        let mut machines = BTreeMap::new();
        let is_spare = |node: NodeId| spec.initial_members().iter().all(|initial_member| initial_member.node != node);
        for node in plan.nodes() {
            let clock = clock.machine(spec.wall_off_ms[node.0 as usize - 1]);
            let disk = MemoryDisk::new();
            set_latency(&disk, &spec, &clock, rng.next_u64());
            machines.insert(
                node,
                Machine {
                    keyring: SimKeyring::new(seed, clock.clone()),
                    clock,
                    disk,
                    own_disk: None,
                    kv: Arc::new(MemoryKv::new()),
                    scope: None,
                    node: None,
                    dark: if is_spare(node) { BTreeSet::from([SPARE]) } else { BTreeSet::new() },
                    ailing: BTreeSet::new(),
                    forgiven_until: Duration::ZERO,
                    incarnations: 0,
                },
            );
        }
        let machines = Mutex::new(machines);
        let crash_rng = Mutex::new(rng::fork(seed, "crashes"));
        let scope = Scope::new(rng::seed_of(seed, "fleet"));
        let troubles = Mutex::default();
        let witness = SimWitness::new(seed, clock.clone());
        let backup = SimBackup::new(plan, clock.clone(), trace.clone());
        let homes = Arc::new(Homes::of(plan));
        let inner = Inner {
            seed,
            spec,
            sightings: ResidencyObservations::new(clock.clone(), homes.clone()),
            homes,
            clock,
            trace,
            links,
            network,
            quic,
            watch,
            incarnations,
            prepared: Arc::new(Prepared::with(crate::engine::detectors().clone())),
            scope,
            witness,
            receiver: Receiver::default(),
            backup,
            machines,
            crash_rng,
            troubles,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the run's clock, which shows true time.
    pub fn clock(&self) -> &SimClock {
        &self.inner.clock
    }

    /// Returns the run's trace.
    pub fn trace(&self) -> &Trace {
        &self.inner.trace
    }

    /// Returns the receiver of notifications.
    pub fn receiver(&self) -> &Receiver {
        &self.inner.receiver
    }

    /// Returns the outside witness.
    pub fn witness(&self) -> &SimWitness {
        &self.inner.witness
    }

    /// Returns the links between machines.
    pub fn links(&self) -> &Links {
        &self.inner.links
    }

    /// Returns the number of datagrams between machines so far; 0 unless the plan uses QUIC.
    pub fn datagrams(&self) -> u64 {
        self.inner.quic.as_ref().map_or(0, QuicNetwork::datagrams)
    }

    /// Returns the invariants that are checked at every step.
    pub fn watch(&self) -> &Invariants {
        &self.inner.watch
    }

    /// Returns the fleet's specification.
    pub fn spec(&self) -> &FleetSpec {
        &self.inner.spec
    }

    /// Returns the homes of the plan.
    pub fn homes(&self) -> &Homes {
        &self.inner.homes
    }

    /// Returns the record of where homes and partitions were seen.
    pub fn sightings(&self) -> &ResidencyObservations {
        &self.inner.sightings
    }

    /// Returns the newest topology that a running node knows.
    pub fn newest_topology(&self) -> Option<Arc<Topology>> {
        let known = self.running_nodes().into_iter().map(|(_, running)| running.handles.topology.now());
        known.max_by_key(|topology| (topology.epoch, topology.homes.len()))
    }

    /// Returns the ids of all members, running or not.
    pub fn nodes(&self) -> Vec<NodeId> {
        let machines = self.inner.machines.lock();
        machines
            .iter()
            .filter(|(_, machine)| !machine.dark.contains(&GONE) && !machine.dark.contains(&SPARE))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Starts the machine of a node that was invited.
    pub fn admit(&self, node: NodeId) {
        self.power_on(node, SPARE);
    }

    /// Powers a machine off for ever, because its node has left.
    pub fn decommission(&self, node: NodeId) {
        self.power_off(node, GONE, CrashKind::Clean);
        self.inner.troubles.lock().remove(&node);
    }

    /// Starts the machine of a node that has left again, with an empty disk.
    pub fn recommission(&self, node: NodeId) {
        self.power_off(node, GONE, CrashKind::Wipe);
        self.power_on(node, GONE);
    }

    /// Returns the partitions: those of the bootstrap, and all that a running node knows as open.
    pub fn partitions(&self) -> impl Iterator<Item = GroupId> + use<> {
        let first = GroupId::FIRST_PARTITION..GroupId::FIRST_PARTITION + self.inner.spec.partitions;
        let mut all: Vec<GroupId> = first.map(GroupId).collect();
        all.extend(self.running_nodes().iter().flat_map(|(_, running)| running.handles.topology.partitions()));
        all.sort_unstable();
        all.dedup();
        all.into_iter()
    }

    /// Returns a node if it is running.
    pub fn node(&self, node: NodeId) -> Option<RunningNode> {
        self.inner.machines.lock().get(&node).and_then(|machine| machine.node.clone())
    }

    /// Returns all running nodes, in order.
    pub fn running_nodes(&self) -> Vec<(NodeId, RunningNode)> {
        let machines = self.inner.machines.lock();
        machines.iter().filter_map(|(node, machine)| machine.node.clone().map(|running| (*node, running))).collect()
    }

    /// Returns the reasons why nodes that should run do not.
    pub fn down_reasons(&self) -> Vec<String> {
        self.inner.troubles.lock().iter().map(|(node, trouble)| format!("node {node}: {trouble}")).collect()
    }

    /// Returns a machine's disk.
    pub fn disk(&self, node: NodeId) -> MemoryDisk {
        self.with(node, |machine| machine.disk.clone())
    }

    /// Returns a machine's clock.
    pub fn machine_clock(&self, node: NodeId) -> SimClock {
        self.with(node, |machine| machine.clock.clone())
    }

    /// Returns the scope of a running or starting node.
    pub fn scope(&self, node: NodeId) -> Option<Scope> {
        self.with(node, |machine| machine.scope.clone())
    }

    fn with<T>(&self, node: NodeId, apply: impl FnOnce(&mut Machine) -> T) -> T {
        apply(self.inner.machines.lock().get_mut(&node).expect("plans are checked to name only machines of the fleet"))
    }

    /// Runs `work` after some time, whatever nodes are running then.
    pub fn after(&self, wait: Duration, work: impl FnOnce(&Fleet) + Send + 'static) {
        let fleet = self.clone();
        self.inner.scope.spawn(async move {
            fleet.inner.clock.sleep(wait).await;
            work(&fleet);
        });
    }

    /// Powers a machine off because of a fault.
    pub fn power_off(&self, node: NodeId, fault: u32, crash_kind: CrashKind) {
        self.with(node, |machine| machine.dark.insert(fault));
        self.end_node(node, crash_kind);
    }

    /// Ends the fault. The machine starts unless another fault keeps it off.
    pub fn power_on(&self, node: NodeId, fault: u32) {
        let may_start = self.with(node, |machine| machine.dark.remove(&fault) && machine.dark.is_empty());
        if may_start {
            self.start(node);
        }
    }

    /// Starts a disk fault for which the node may end.
    pub fn begin_fault(&self, node: NodeId, fault: u32) {
        self.with(node, |machine| machine.ailing.insert(fault));
    }

    /// Ends the disk fault. Its effects may still show for some time.
    pub fn recover(&self, node: NodeId, fault: u32) {
        let until = self.inner.clock.real() + Duration::from_secs(5);
        self.with(node, |machine| {
            machine.ailing.remove(&fault);
            machine.forgiven_until = until;
        });
    }

    /// Starts a node from the data on its disk.
    pub fn start(&self, node: NodeId) {
        if self.with(node, |machine| machine.scope.is_some() || !machine.dark.is_empty()) {
            return;
        }
        self.event(Some(node), "start", &[]);
        let (env, scope) = self.begin(node);
        let fleet = self.clone();
        self.inner.scope.spawn(async move {
            let watched = scope.clone();
            let notified = fleet.clone();
            let on_fatal = Arc::new(move |error: &std::io::Error| {
                if !watched.is_dead() {
                    notified.on_node_exit(node, &watched, &format!("its disk failed: {error}"));
                }
            });
            let starting = scope.spawn(start::start(
                env,
                fleet.inner.prepared.clone(),
                fleet.options(node),
                fleet.keyring(node),
                on_fatal,
            ));
            match starting.await {
                Ok(Ok(handles)) => fleet.put(node, RunningNode { scope, service: handles.service(|_| ()), handles }),
                Ok(Err(fault)) => fleet.on_node_exit(node, &scope, &format!("it does not start: {fault}")),
                Err(_) => fleet.on_node_exit(node, &scope, "it ended while it started"),
            }
        });
    }

    fn put(&self, node: NodeId, running: RunningNode) {
        if running.scope.is_dead() {
            return;
        }
        running.scope.spawn(self.inner.witness.clone().learn_first_key(running.handles.rules.clone()));
        self.with(node, |machine| machine.node = Some(running));
        self.inner.troubles.lock().remove(&node);
        self.event(Some(node), "started", &[]);
    }

    /// Handles a node that ended although its machine has power: a violation unless its disk is the
    /// cause. Restarts the node.
    fn on_node_exit(&self, node: NodeId, scope: &Scope, why: &str) {
        if scope.is_dead() {
            return;
        }
        let real = self.inner.clock.real();
        sometimes!(true, "a node ended by itself");
        self.event(Some(node), "exit", &[("what", Field::Text(why))]);
        self.inner.troubles.lock().insert(node, why.to_owned());
        if self.with(node, |machine| machine.ailing.is_empty() && real > machine.forgiven_until) {
            self.inner.watch.violated("no-exit", format!("node {node} ended by itself: {why}"));
        }
        self.after(Duration::ZERO, move |fleet| fleet.end_node(node, CrashKind::Process));
        self.after(RESTART_AFTER, move |fleet| fleet.start(node));
    }

    /// Ends a machine's node by this kind of death.
    fn end_node(&self, node: NodeId, crash_kind: CrashKind) {
        let was_running = self.with(node, |machine| machine.scope.is_some());
        if was_running {
            self.event(Some(node), "crash", &[("death", Field::Text(death_name(crash_kind)))]);
        }
        self.inner.network.detach(node);
        self.inner.quic.iter().for_each(|quic| quic.detach(node));
        let mut machines = self.inner.machines.lock();
        let machine = machines.get_mut(&node).expect("looked up above");
        let running = machine.node.take();
        let scope = machine.scope.take();
        self.crash_disk(machine, crash_kind);
        drop(machines);
        if crash_kind == CrashKind::Wipe {
            self.inner.watch.forget(node);
        }
        // Agents' actors are tasks of ractor, which no scope ends. A power loss would end them too.
        let partitions = running.map(|running| running.handles.replicas.partitions()).unwrap_or_default();
        let leads: Vec<_> = partitions.iter().filter_map(|replica| replica.leader_state()).collect();
        if let Some(scope) = scope {
            scope.kill();
        }
        leads.iter().for_each(|lead| lead.end());
        self.inner.incarnations.iter().for_each(|incarnations| incarnations.end(node));
    }

    /// Applies the death to the disk.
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
                // Whoever still waits for the old disk is told that it is gone.
                machine.disk.stall_syncs(false);
                machine.disk.power_off();
                machine.disk = MemoryDisk::new();
                set_latency(&machine.disk, &self.inner.spec, &machine.clock, rng.next_u64());
                machine.kv = Arc::new(MemoryKv::new());
            }
        }
        machine.disk = machine.disk.reincarnate();
    }

    /// Ends the world, so that no task is left in the runtime.
    pub fn end(&self) {
        for node in self.nodes() {
            self.end_node(node, CrashKind::Clean);
        }
        self.inner.quic.iter().for_each(QuicNetwork::end);
        self.inner.network.end();
        self.inner.scope.kill();
    }

    /// Starts a node's next incarnation, in its own runtime if nodes have them.
    fn begin(&self, node: NodeId) -> (Env, Scope) {
        let Some(incarnations) = &self.inner.incarnations else { return self.env(node) };
        incarnations.begin(node, || self.env(node)).expect("the system gives runtimes")
    }

    fn env(&self, node: NodeId) -> (Env, Scope) {
        let seed = self.inner.seed;
        let mut machines = self.inner.machines.lock();
        let machine = machines.get_mut(&node).expect("looked up before");
        machine.incarnations += 1;
        let purpose = format!("node {node} life {}", machine.incarnations);
        let scope = Scope::labelled(rng::seed_of(seed, &purpose), node.0);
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
            transport,
            http: Arc::new(self.inner.witness.clone()),
            courier: self.inner.receiver.courier(Arc::new(self.clock().clone())),
            disk: Arc::new(machine.disk.clone()),
            keyring: Arc::new(machine.keyring.clone()),
            kv: machine.kv.clone(),
            directory: Arc::new(PresenceTable::new(node, clock)),
            backup: self.inner.backup.attach(node, &scope),
            blocking_pool: Arc::new(nethical_env::InlinePool),
            evaluation_pool: Arc::new(nethical_env::InlinePool),
            policy_sandbox: Arc::new(nethical_env::sandbox::InlineSandbox(nethical_cluster::rules::validation::serve)),
        };
        (self.inner.sightings.watching(node, env), scope)
    }

    /// Returns the keyring in a node's file.
    pub fn keyring(&self, node: NodeId) -> Keyring {
        self.with(node, |machine| machine.keyring.read())
    }

    /// Returns all cosigning seeds that a node's keyring ever had.
    pub fn cosigning_seeds(&self, node: NodeId) -> Vec<[u8; 32]> {
        self.with(node, |machine| machine.keyring.cosigning_seeds())
    }

    /// Adds an event to the trace with the present time.
    pub fn event(&self, node: Option<NodeId>, kind: &'static str, fields: &[(&'static str, Field<'_>)]) {
        self.inner.trace.event(self.inner.clock.real(), node, kind, fields);
    }
}

fn set_latency(disk: &MemoryDisk, spec: &FleetSpec, clock: &SimClock, seed: u64) {
    let sync = Duration::from_millis(spec.sync_ms.0)..Duration::from_millis(spec.sync_ms.1);
    disk.set_latency(Arc::new(clock.clone()), DiskLatency { access: Duration::ZERO..Duration::ZERO, sync }, seed);
}

fn death_name(crash_kind: CrashKind) -> &'static str {
    match crash_kind {
        CrashKind::Power => "power",
        CrashKind::Clean => "clean",
        CrashKind::Process => "process",
        CrashKind::Wipe => "wipe",
    }
}
