//! Starts a node: recovers its log, finds out for each group if its replica is intact, new or lost,
//! and runs all tasks in the node's scope.
//!
//! A group is founded only when all its founding nodes are ready. If a node finds no data but its
//! peers know the group, its replica is lost and returns under a new id (ARCHITECTURE 5).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit::keys::Keyring;
use nethical_protocol::ids::{GroupId, LogId, ReplicaId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::{Placement, Topology};
use nethical_replicate::group::{Group, GroupParts};
use nethical_replicate::log_store::LogStore;
use nethical_replicate::machine::Machine;
use nethical_replicate::snapshot::{SealBarrier, SnapshotKeeper};
use nethical_replicate::wal::{OnFatal, Recovered, Wal, WalOptions};
use nethical_trail::AuditStore;
use nethical_trail::cold::cache::Promoted;
use nethical_trail::text::file::Texts;
use nethical_world::{Fault, Objects, World};

use crate::apply::PartitionMachine;
use crate::control::{compact, pump};
use crate::governor::NodeGovernor;
use crate::groups::meta::MetaMachine;
use crate::groups::partition::PartitionReplica;
use crate::groups::tasks::Kind;
use crate::groups::{Core, Plain};
use crate::node::founding::FoundingV3;
use crate::node::identity::{Identity, life_of};
use crate::node::options::Options;
use crate::node::ring_keys::RingKeys;
use crate::node::signing_seeds::SigningSeeds;
use crate::node::{Shared, founding, topology};
use crate::service::NodeService;
use crate::upkeep::cold_tier::owner::OwnObjects;
use crate::upkeep::{
    agent_names, bans, cluster_log, cold_tier, ended_tenants, erase, issuer_keys, rebalance, scrub, signing_keys,
    standing, text_index, warm_tier, witness,
};
use crate::zone::ControlMachine;
use crate::zone::cluster_log::ClusterLog;
use crate::zone::compiled::Prepared;

mod callers;
pub mod members;
mod peers;
mod placement;
pub mod supervise;

/// Maximum wait of a replica with an intact log for its peers' answers. After it, the replica
/// starts without them.
const WORD_PATIENCE: Duration = Duration::from_secs(2);
/// First era of every log.
const FIRST_ERA: u32 = 1;

type Start = fn(Arc<Core>) -> BoxFuture<'static, ()>;

/// The supervised background tasks, under the names that operators see.
const UPKEEP: [(&str, Kind, Start); 18] = [
    ("control-events", Kind::Writes, |core| pump::pump(core).boxed()),
    ("control-compaction", Kind::Talks, |core| compact::run(core).boxed()),
    ("new-tenants", Kind::Talks, |core| pump::attend(core).boxed()),
    ("clock-probes", Kind::Talks, |core| supervise::probe_clocks(core).boxed()),
    ("bootstrap-record", Kind::Writes, |core| supervise::learn_founding(core).boxed()),
    ("bootstrap-marker", Kind::Writes, |core| supervise::remember_founding(core).boxed()),
    ("rebalance", Kind::Talks, |core| rebalance::run(core).boxed()),
    ("standing", Kind::Writes, |core| standing::attend(core).boxed()),
    ("bans", Kind::Talks, |core| bans::share(core).boxed()),
    ("scrub", Kind::Writes, |core| scrub::pump(core).boxed()),
    ("warm-tier", Kind::Writes, |core| warm_tier::pump(core).boxed()),
    ("cold-tier", Kind::Writes, |core| cold_tier::pump(core).boxed()),
    ("text-index", Kind::Writes, |core| text_index::pump(core).boxed()),
    ("agent-names", Kind::Writes, |core| agent_names::write(core).boxed()),
    ("cluster-log", Kind::Talks, |core| cluster_log::gather(core).boxed()),
    ("signing-keys", Kind::Writes, |core| signing_keys::tend(core).boxed()),
    ("issuer-keys", Kind::Talks, |core| issuer_keys::attend(core).boxed()),
    ("ended-tenants", Kind::Talks, |core| ended_tenants::attend(core).boxed()),
];

/// Everything needed to start groups.
pub struct Starter {
    /// Core of the node.
    pub core: Arc<Core>,
    identity: tokio::sync::Mutex<Identity>,
    recovered: Recovered,
    /// Groups whose recovered log was dropped after the start.
    forgotten: Mutex<BTreeSet<GroupId>>,
}

/// Starts a node and returns its governor. Groups start in the background; `/readyz` reports when
/// all are running.
pub fn start(
    world: World,
    prepared: Arc<Prepared>,
    options: Options,
    keyring: Keyring,
    on_fatal: OnFatal,
) -> BoxFuture<'static, Result<NodeGovernor, Fault>> {
    begin((world, prepared), options, keyring, on_fatal).boxed()
}

async fn begin(
    (mut world, prepared): (World, Arc<Prepared>),
    mut options: Options,
    mut keyring: Keyring,
    on_fatal: OnFatal,
) -> Result<NodeGovernor, Fault> {
    let fault = |what: &str, error: String| Fault(format!("{what}: {error}"));
    let scope = world.scope.clone();
    let refused = |refusal: founding::Refusal| Fault(refusal.to_string());
    let founding = founding::fit(&*world.disk, &mut options).await.map_err(refused)?;
    // Another cluster's log must not be opened, and no peer may hear of it.
    founding::check_cluster(&*world.disk, &keyring).await.map_err(refused)?;
    let topology = first_topology(&world, founding.as_ref(), &options).await;
    let topology = topology.map_err(|error| fault("the topology", error.to_string()))?;
    let identity = Identity::load(&world.disk, options.node, &keyring).await;
    let mut identity = identity.map_err(|error| fault("this node's identity", error.to_string()))?;
    let own = |objects| Arc::new(OwnObjects::new(objects, world.clock.clone(), &keyring)) as Arc<dyn Objects>;
    world.objects = world.objects.take().map(own);
    let (wal, recovered) = open_log(&world, &mut identity, on_fatal.clone()).await?;
    let ring_keys = RingKeys::open(world.disk.clone(), scope.clone(), &keyring, options.node).await;
    let ring_keys = ring_keys.map_err(|error| fault("the ring keys", error.to_string()))?;
    let parts = (world.disk.clone(), world.heavy.clone());
    let texts = Texts::open(parts, scope.clone(), &keyring, options.node).await;
    let texts = texts.map_err(|error| fault("the text indexes", error.to_string()))?;
    let promoted = Promoted::open(world.disk.clone(), options.promoted_bytes).await;
    let promoted = promoted.map_err(|error| fault("parts of cold files", error.to_string()))?;
    let seeds = SigningSeeds::open(world.disk.clone(), scope.clone(), &mut keyring, world.keyring.clone()).await;
    let seeds = seeds.map_err(|error| fault("the signing seeds", error.to_string()))?;
    let shared =
        Shared::new((world, prepared), (options, topology), (keyring, ring_keys, seeds), (texts, promoted), on_fatal);
    let core = Core::new(shared, wal);
    if let Some(record) = founding {
        core.set_founding(FoundingV3 { cluster_id: core.shared.keyring.cluster_id, ..record });
    }
    core.shared.world.wire.serve(Arc::new(NodeService { core: core.clone() }));
    let starter = Arc::new(Starter {
        core: core.clone(),
        identity: tokio::sync::Mutex::new(identity),
        recovered,
        forgotten: Mutex::default(),
    });
    starter.start_placed();
    scope.spawn(starter.clone().follow_topology());
    for (name, kind, start) in UPKEEP {
        spawn_task(&core, name, kind, start);
    }
    for seat in core.shared.options.witnesses.clone() {
        scope.spawn(witness::attend(core.clone(), seat));
    }
    scope.spawn(starter.clone().remind_leaders());
    spawn_task(&core, "replicas", Kind::Writes, move |core| supervise::supervise(core, starter.clone()).boxed());
    Ok(NodeGovernor::new(core))
}

/// Runs a background task under supervision.
fn spawn_task(
    core: &Arc<Core>,
    name: &'static str,
    kind: Kind,
    start: impl Fn(Arc<Core>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
) {
    let (world, own) = (&core.shared.world, core.clone());
    let (task, runs_in) = ((core.shared.options.node, name, kind), (world.scope.clone(), world.clock.clone()));
    core.tasks.spawn(task, runs_in, move || start(own.clone()).map(Ok).boxed());
}

/// Topology with which a node starts: the last one that it knew, or that of the founding.
async fn first_topology(world: &World, founding: Option<&FoundingV3>, options: &Options) -> std::io::Result<Topology> {
    let known = topology::load(&*world.disk).await?;
    let founded = || founding.map(|record| topology::of_founding(record, options));
    Ok(known.or_else(founded).unwrap_or_else(|| topology::of_options(options)))
}

/// Opens the write-ahead log. If it has lost acknowledged changes, starts it over and marks every
/// replica as lost.
async fn open_log(world: &World, identity: &mut Identity, on_fatal: OnFatal) -> Result<(Wal, Recovered), Fault> {
    let fault = |error: nethical_replicate::wal::WalError| Fault(format!("the write-ahead log: {error}"));
    let options = WalOptions::new(on_fatal, world.clock.clone());
    let (wal, recovered) = Wal::open(world.disk.clone(), world.scope.clone(), options.clone()).await.map_err(fault)?;
    if !recovered.has_lost() {
        return Ok((wal, recovered));
    }
    tracing::error!(rot = ?recovered.rot, lost_tail = recovered.lost_tail, "the log has lost acknowledged changes: all replicas here begin new lives");
    identity.lose_all();
    identity.save(&world.disk).await.map_err(|error| Fault(error.to_string()))?;
    let options = WalOptions { start_over: true, ..options };
    Wal::open(world.disk.clone(), world.scope.clone(), options).await.map_err(fault)
}

impl Starter {
    async fn launch(self: Arc<Self>, group: GroupId) {
        // A node with data belongs to an existing cluster. Until it knows the founding record, it
        // only runs the meta group, which contains that record.
        if group != GroupId::META && !self.recovered.groups.is_empty() {
            self.core.founded().await;
        }
        let (replica, log) = loop {
            match self.recovered_replica(group).await {
                Ok(found) => break found,
                Err(fault) => self.pause_after(group, &fault).await,
            }
        };
        self.run(group, replica, log).await;
    }

    /// Finds out the id of the group's replica, and opens its recovered log.
    async fn recovered_replica(&self, group: GroupId) -> Result<(ReplicaId, LogStore), Fault> {
        let (replica, found) = self.settle_life(group).await?;
        let recovered = if found { self.recovered.groups.get(&group) } else { None };
        let log = LogStore::new(self.core.wal.clone(), group, recovered);
        Ok((replica, log.map_err(|error| Fault(error.to_string()))?))
    }

    /// Starts a replica, also after its Raft core has stopped. Repeats this until it succeeds,
    /// because the disk may be full for a while.
    pub async fn run(self: Arc<Self>, group: GroupId, replica: ReplicaId, log: LogStore) {
        let own = self.core.shared.options.node;
        let runs_here = || self.core.shared.topology.now().placement(group).is_some_and(|one| one.runs_on(own));
        while runs_here()
            && let Err(fault) = self.run_group(group, replica, log.clone()).await
        {
            // No other core may write to the same log.
            self.core.end_replica(group).await;
            self.pause_after(group, &fault).await;
        }
        self.core.starting.lock().remove(&group);
    }

    async fn pause_after(&self, group: GroupId, fault: &Fault) {
        tracing::error!(%group, %fault, "a group does not start");
        self.core.starting.lock().insert(group, format!("does not start: {fault}"));
        self.core.shared.world.clock.sleep(Duration::from_secs(2)).await;
    }

    /// Starts a group's replica from its log and snapshot. Founds the group if that has not
    /// happened yet.
    async fn run_group(self: &Arc<Self>, group: GroupId, replica: ReplicaId, log: LogStore) -> Result<(), Fault> {
        log.observe_start(replica);
        match group {
            GroupId::META => {
                let plain = self.plain(group, replica, log, MetaMachine::default(), no_barrier()).await?;
                *self.core.meta.write() = Some(plain.clone());
                self.join_in(&plain.group).await
            }
            GroupId::CONTROL => {
                let (store, barrier) = self.audit_store(group).await?;
                let cluster_log = ClusterLog::new(&self.core.shared.options.cluster, store);
                let plain = self.plain(group, replica, log, ControlMachine::new(cluster_log), barrier).await?;
                *self.core.control.write() = Some(plain.clone());
                self.join_in(&plain.group).await
            }
            _ => self.partition(group, replica, log).await,
        }
    }

    /// Finds out the id of the group's replica, and if its log still exists. Begins a new life if
    /// the replica is lost.
    async fn settle_life(&self, group: GroupId) -> Result<(ReplicaId, bool), Fault> {
        let io = |error: std::io::Error| Fault(error.to_string());
        let is_forgotten = self.forgotten.lock().contains(&group);
        let local = self.recovered.groups.get(&group).filter(|_| !is_forgotten);
        let (known, was_lost) = {
            let identity = self.identity.lock().await;
            (identity.replica(group), identity.is_lost(group))
        };
        // Does not lock the identity while waiting, so that a silent peer does not delay one group
        // after another. Waits for all peers if possible, because a silent one may know of a later
        // life.
        let mut word = self.hear(group, |word, peers| word.answered == peers, Some(WORD_PATIENCE)).await;
        if known.is_none() && !word.founded {
            word = self.hear(group, |word, peers| word.founded || word.answered == peers, None).await;
        }
        // A replica begins its life only if the configuration matches the cluster, and after the
        // node has heard of all moves: otherwise it could use a number again.
        if known.is_none() && word.founded {
            self.core.founded().await;
            self.core.shared.topology.current().await;
        }
        // A damaged snapshot is a loss too, because the log no longer has the entries that it
        // covered.
        let is_whole = self.keeper(group, no_barrier()).load().await.map(|_| ());
        let last = local.and_then(|found| found.last_index.or(found.purged.as_ref().map(|(index, _)| *index)));
        let is_lost = was_lost || is_damaged(&is_whole) || word.acknowledged > last.unwrap_or(0);
        let begins = known.is_none() || is_lost;
        if begins && word.founded && !word.is_confirmed {
            // Only a leader with a quorum knows all replicas that this node ever had.
            word = self.hear(group, |word, _| word.is_confirmed, None).await;
        }
        let mut identity = self.identity.lock().await;
        match known {
            Some(replica) if !is_lost => return Ok((replica, local.is_some())),
            Some(_) => {
                sometimes!(true, "a replica had lost what it acknowledged");
                // First records the end of this life, then drops its log, and only then begins the
                // next one. After any crash, no life begins with the log of another.
                identity.lose(group);
                identity.save(&self.core.shared.world.disk).await.map_err(io)?;
                // A group that has moved away and returns has lost nothing.
                if !was_lost || self.core.is_settled_here(group) {
                    tracing::error!(%group, acknowledged = word.acknowledged, found = ?last, "the replica has lost acknowledged log");
                }
            }
            None => {}
        }
        self.core.wal.forget_group(group);
        self.core.wal.flush().await.map_err(io)?;
        self.keeper(group, no_barrier()).forget().await.map_err(io)?;
        self.forgotten.lock().insert(group);
        let topology = self.core.shared.topology.now();
        let before = topology.placement(group).map_or(0, Placement::lives_before);
        let heard_of = word.replica.map_or(0, life_of).max(before);
        let replica = identity.begin(group, heard_of);
        identity.save(&self.core.shared.world.disk).await.map_err(io)?;
        Ok((replica, false))
    }

    fn keeper(&self, group: GroupId, barrier: SealBarrier) -> SnapshotKeeper {
        let world = &self.core.shared.world;
        SnapshotKeeper::new(world.disk.clone(), world.clock.clone(), group, barrier)
    }

    async fn group_of(
        &self,
        id: GroupId,
        replica: ReplicaId,
        log: LogStore,
        machine: Arc<Mutex<dyn Machine>>,
        barrier: SealBarrier,
    ) -> Result<Group, Fault> {
        let shared = &self.core.shared;
        let (timing, world, keeper) = (shared.options.timing, shared.world.clone(), self.keeper(id, barrier));
        Group::start(GroupParts { id, replica, timing, world, log, keeper, machine }).await
    }

    async fn plain<M: Machine>(
        &self,
        group: GroupId,
        replica: ReplicaId,
        log: LogStore,
        machine: M,
        barrier: SealBarrier,
    ) -> Result<Plain<M>, Fault> {
        let machine = Arc::new(Mutex::new(machine));
        let group = self.group_of(group, replica, log, machine.clone(), barrier).await?;
        Ok(Plain { group, machine })
    }

    async fn partition(self: &Arc<Self>, id: GroupId, replica: ReplicaId, log: LogStore) -> Result<(), Fault> {
        let shared = self.core.shared.clone();
        shared.ring_keys.reopen(id);
        let (store, barrier) = self.audit_store(id).await?;
        let machine = Arc::new(Mutex::new(PartitionMachine::new(store.clone())?));
        let group = self.group_of(id, replica, log, machine.clone(), barrier).await?;
        let replica = PartitionReplica::new(shared.clone(), group.clone(), machine, store);
        self.core.put_partition(replica.clone());
        shared.world.scope.spawn(replica.clone().follow());
        shared.world.scope.spawn(erase::tend(self.core.clone(), replica.clone()));
        shared.world.scope.spawn(agent_names::tend(self.core.clone(), replica.clone()));
        shared.world.scope.spawn(replica.keep_house());
        self.join_in(&group).await
    }

    /// Opens a group's audit segments and starts their sealer. Ends the sealer of an earlier start.
    async fn audit_store(&self, group: GroupId) -> Result<(Arc<AuditStore>, SealBarrier), Fault> {
        let shared = &self.core.shared;
        if let Some(former) = self.core.audit(group) {
            former.retire();
        }
        let log = LogId { group, era: FIRST_ERA };
        let store = AuditStore::open(shared.world.disk.clone(), &shared.options.cluster, log).await;
        let store = store.map_err(|error| Fault(format!("audit segments of group {group}: {error}")))?;
        self.core.put_audit(store.clone());
        let sealing = store.clone();
        let barrier: SealBarrier = Arc::new(move |leaves| {
            let store = sealing.clone();
            async move { store.barrier(leaves).await }.boxed()
        });
        shared.world.scope.spawn(store.clone().seal(self.core.clone()));
        Ok((store, barrier))
    }
}

fn is_damaged(read: &std::io::Result<()>) -> bool {
    matches!(read, Err(error) if error.kind() == std::io::ErrorKind::InvalidData)
}

fn no_barrier() -> SealBarrier {
    Arc::new(|_| async { Ok(()) }.boxed())
}
