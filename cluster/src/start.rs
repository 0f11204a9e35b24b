//! Starts a node. This module recovers the write-ahead log and spawns all of the node's background
//! tasks. For each Raft group, it determines whether the local replica is intact, new, corrupt or
//! lost.
//!
//! A Raft group is bootstrapped only when all of its initial nodes are ready. If a node has no data
//! for a group that its peers already know, the replica is considered *lost*. It rejoins under a
//! new replica id, because it no longer has the votes and entries that it acknowledged under the
//! old id. Each such lifetime of a replica is called an *incarnation*, and incarnations are
//! numbered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit::keys::Keyring;
use nethical_audit_store::AuditStore;
use nethical_audit_store::backup::Seed;
use nethical_audit_store::text::file::TextIndexes;
use nethical_env::{Env, Fault};
use nethical_protocol::ids::{GroupId, ReplicaId};
use nethical_protocol::topology::{Placement, Topology};
use nethical_protocol::{probe, sometimes};
use nethical_raft::codec::VoteV1;
use nethical_raft::group::{Group, GroupParts};
use nethical_raft::log_store::{LogStore, is_blank};
use nethical_raft::machine::Machine;
use nethical_raft::snapshot::{SealBarrier, SnapshotStore};
use nethical_raft::wal::{OnFatal, RecoveredGroup};

use crate::admission::gossip;
use crate::agents::{self, names};
use crate::audit::proofs::{cluster_log, witness};
use crate::audit::rotation;
use crate::audit::signing::signing_seeds::SigningSeeds;
use crate::audit::storage::{scrub, text_index, warm_tier};
use crate::auth::issuer_keys;
use crate::backup::source::{Source, StateMachine};
use crate::backup::{self, fetch, writer};
use crate::control::{compact, sync};
use crate::decide::apply::PartitionMachine;
use crate::decide::replica::PartitionReplica;
use crate::decide::ring_keys::KekStore;
use crate::erasure::{close, erase};
use crate::membership::supervise::{self, RoundState, round};
use crate::membership::voters::ReconfiguringGroups;
use crate::membership::{clock_probes, rebalance, removal};
use crate::notifications::{dispatch, health, notices};
use crate::quota::lease;
use crate::replicas::SystemReplica;
use crate::replicas::meta::MetaMachine;
use crate::rules::ControlMachine;
use crate::rules::cluster_log::ClusterLog;
use crate::rules::compiled::Prepared;
use crate::runtime::bootstrap::{self, BootstrapRecordV1};
use crate::runtime::identity::{Identity, incarnation_of};
use crate::runtime::options::Options;
use crate::runtime::tasks::Kind;
use crate::runtime::topology;
use crate::split;
use crate::start::handles::{NodeHandles, Opened};
use crate::stats::sums;
use crate::tenants::deletion;

mod callers;
mod damage;
pub mod handles;
mod peers;
mod placement;

/// Interval between maintenance rounds for this node's replicas.
const ROUND: Duration = Duration::from_millis(500);

/// Maximum time that a replica with an intact log waits for its peers to respond. After that, it
/// starts without their responses.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

type Start = fn(Arc<NodeHandles>) -> BoxFuture<'static, ()>;

/// The supervised background tasks, with the names that are shown to operators.
const MAINTENANCE: [(&str, Kind, Start); 23] = [
    ("control-events", Kind::Writes, |handles| sync::run(handles.control.clone()).boxed()),
    ("control-compaction", Kind::Talks, |handles| compact::run(handles.control.clone()).boxed()),
    ("closed-erasures", Kind::Talks, |handles| close::run(handles.erasure.clone()).boxed()),
    ("new-tenants", Kind::Talks, |handles| sync::provision(handles.control.clone()).boxed()),
    ("clock-probes", Kind::Talks, |handles| clock_probes::run(handles.membership.clone()).boxed()),
    ("bootstrap-record", Kind::Writes, |handles| supervise::learn_bootstrap(handles.membership.clone()).boxed()),
    ("bootstrap-marker", Kind::Writes, |handles| supervise::remember_bootstrap(handles.membership.clone()).boxed()),
    ("rebalance", Kind::Talks, |handles| rebalance::run(handles.membership.clone()).boxed()),
    ("membership-check", Kind::Writes, |handles| removal::run(handles.membership.clone()).boxed()),
    ("lease-renewal", Kind::Talks, |handles| lease::run_renewals(handles.quota.clone()).boxed()),
    ("bans", Kind::Talks, |handles| gossip::share(handles.admission.clone()).boxed()),
    ("scrub", Kind::Writes, |handles| scrub::run(handles.storage.clone()).boxed()),
    ("warm-tier", Kind::Writes, |handles| warm_tier::run(handles.storage.clone()).boxed()),
    ("text-index", Kind::Writes, |handles| text_index::run(handles.storage.clone()).boxed()),
    ("agent-names", Kind::Writes, |handles| names::write(handles.agents.clone()).boxed()),
    ("cluster-log", Kind::Talks, |handles| cluster_log::gather(handles.proofs.clone()).boxed()),
    ("signing-keys", Kind::Writes, |handles| rotation::run(handles.rotation.clone()).boxed()),
    ("agent-homes", Kind::Talks, |handles| agents::homes::run(handles.agents.clone()).boxed()),
    ("issuer-keys", Kind::Talks, |handles| issuer_keys::run(handles.auth.clone()).boxed()),
    ("tenant-deletion", Kind::Talks, |handles| deletion::run(handles.tenants.clone()).boxed()),
    ("hourly-stats", Kind::Writes, |handles| sums::run(handles.stats.clone()).boxed()),
    ("alarm-notices", Kind::Talks, |handles| notices::watch_alarms(handles.notifications.clone()).boxed()),
    ("cluster-health", Kind::Talks, |handles| health::run(handles.notifications.clone()).boxed()),
];

/// Starts and stops the replicas of a node.
pub struct Starter {
    handles: Arc<NodeHandles>,
    identity: tokio::sync::Mutex<Identity>,
    /// The Raft logs that were recovered or repaired at startup. A log is removed from the map when
    /// it is deleted.
    recovered: Mutex<BTreeMap<GroupId, RecoveredGroup>>,
    /// Raft groups whose replica should exist on this node, but for which the write-ahead log
    /// contained nothing at startup, not even a Raft vote. A group is removed from the set once its
    /// replica is repaired or marked as lost.
    without_log: Mutex<BTreeSet<GroupId>>,
}

/// Starts a node and returns its handles. The Raft groups start in the background, and `/readyz`
/// reports when all of them are running.
pub fn start(
    env: Env,
    prepared: Arc<Prepared>,
    options: Options,
    keyring: Keyring,
    on_fatal: OnFatal,
) -> BoxFuture<'static, Result<Arc<NodeHandles>, Fault>> {
    begin(env, prepared, options, keyring, on_fatal).boxed()
}

async fn begin(
    env: Env,
    prepared: Arc<Prepared>,
    options: Options,
    mut keyring: Keyring,
    on_fatal: OnFatal,
) -> Result<Arc<NodeHandles>, Fault> {
    let scope = env.scope.clone();
    sync_directories(&env).await?;
    let refused = |refusal: bootstrap::Refusal| Fault(refusal.to_string());
    let bootstrap_record = bootstrap::fit(&*env.disk, &options).await.map_err(refused)?;
    // Check the cluster id first: a log that belongs to another cluster must not be opened or
    // exposed to any peer.
    let known = bootstrap::check_cluster(&*env.disk, &keyring).await.map_err(refused)?;
    known.into_iter().for_each(|cluster_id| env.transport.set_cluster_id(cluster_id));
    let cluster_id = Arc::new(known.map(OnceLock::from).unwrap_or_default());
    let topology = first_topology(&env, bootstrap_record.as_ref(), &options).await.map_err(failed("the topology"))?;
    let mut identity =
        Identity::load(&env.disk, options.node, &keyring).await.map_err(failed("this node's identity"))?;
    let (wal, recovered) =
        damage::open_log(&env, &mut identity, on_fatal.clone()).await.map_err(failed("the write-ahead log"))?;
    let ring_keys = KekStore::open(env.disk.clone(), scope.clone(), &keyring, options.node)
        .await
        .map_err(failed("the key-encryption keys"))?;
    let texts = TextIndexes::open(env.disk.clone(), env.blocking_pool.clone(), scope.clone(), &keyring, options.node)
        .await
        .map_err(failed("the text indexes"))?;
    let seeds = SigningSeeds::open(env.disk.clone(), scope.clone(), &mut keyring, env.keyring.clone())
        .await
        .map_err(failed("the signing seeds"))?;
    let handles = NodeHandles::assemble(Opened {
        env,
        prepared,
        options,
        topology,
        keyring,
        cluster_id,
        ring_keys,
        seeds,
        texts,
        on_fatal,
        wal,
    });
    if let Some(record) = bootstrap_record {
        handles.topology.set_bootstrap_record(record, &handles.options);
    }
    handles.env.transport.serve(handles.peer_service());
    let starter = Arc::new(Starter::new(handles.clone(), identity, recovered));
    starter.start_placed();
    scope.spawn(starter.clone().follow_topology());
    for (name, kind, start) in MAINTENANCE {
        spawn_task(&handles, name, kind, start);
    }
    if handles.replicas.backup.is_configured() {
        spawn_task(&handles, "backup", Kind::Writes, |handles| backup::run(handles.backups.clone()).boxed());
    }
    for seat in handles.options.witnesses.clone() {
        scope.spawn(witness::run(handles.proofs.clone(), seat));
    }
    scope.spawn(starter.clone().reannounce_replicas());
    spawn_task(&handles, "replicas", Kind::Writes, move |_| supervise_replicas(starter.clone()).boxed());
    Ok(handles)
}

/// Fsyncs the directories, so that the directory entries of subdirectories, state files, keys and
/// snapshots are durable. The write-ahead log and the audit stores do this for their own files.
async fn sync_directories(env: &Env) -> Result<(), Fault> {
    for dir in ["", "audit", "state", "keys", "snap"]
        .into_iter()
        .filter(|_| !probe::planted("directory-not-synced-at-startup"))
    {
        nethical_env::sync_dir_if_exists(&*env.disk, dir).await.map_err(failed("the data directory"))?;
    }
    Ok(())
}

/// Returns a function that converts an error to a `Fault` naming the component that could not be
/// opened.
fn failed<E: Display>(what: &'static str) -> impl Fn(E) -> Fault + Copy {
    move |error| Fault(format!("{what}: {error}"))
}

/// Runs a background task under supervision.
fn spawn_task(
    handles: &Arc<NodeHandles>,
    name: &'static str,
    kind: Kind,
    start: impl Fn(Arc<NodeHandles>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
) {
    let env = &handles.env;
    let own = handles.clone();
    let run = move || start(own.clone()).map(Ok).boxed();
    handles.supervision.tasks.spawn(handles.options.node, name, kind, env.scope.clone(), env.clock.clone(), run);
}

/// Returns the topology that a node starts with: the last saved topology, or else the initial
/// topology from the bootstrap record or the configuration.
async fn first_topology(
    env: &Env,
    bootstrap_record: Option<&BootstrapRecordV1>,
    options: &Options,
) -> std::io::Result<Topology> {
    let known = topology::load(&*env.disk).await?;
    let bootstrapped = || bootstrap_record.map(|record| topology::of_bootstrap(record, options));
    Ok(known.or_else(bootstrapped).unwrap_or_else(|| topology::of_options(options)))
}

impl Starter {
    fn new(handles: Arc<NodeHandles>, identity: Identity, mut recovered: BTreeMap<GroupId, RecoveredGroup>) -> Self {
        let lacks_vote = |group: &GroupId| recovered.get(group).is_none_or(|log| log.vote.is_none());
        let without_log = identity.live_groups().into_iter().filter(lacks_vote).collect();
        recovered.retain(|_, log| !is_blank(log));
        let without_log = Mutex::new(without_log);
        let recovered = Mutex::new(recovered);
        Self { handles, identity: tokio::sync::Mutex::new(identity), recovered, without_log }
    }

    async fn launch(self: Arc<Self>, group: GroupId) {
        // Until the node has the bootstrap record, it does not know the cluster id. It therefore
        // runs only the meta group, the Raft group that stores that record.
        if group != GroupId::META {
            self.handles.topology.bootstrapped().await;
        }
        let (replica, log) = loop {
            match self.recovered_replica(group).await {
                Ok(found) => break found,
                Err(error) => self.pause_after(group, error.to_string()).await,
            }
            // The failed attempt may have removed a file without syncing the directory. The next
            // attempt would not notice this, so sync now.
            while let Err(fault) = sync_directories(&self.handles.env).await {
                self.pause_after(group, fault.0).await;
            }
        };
        self.run(group, replica, log, false).await;
    }

    /// Repairs the group's replica if necessary, determines its id and opens its recovered log.
    async fn recovered_replica(&self, group: GroupId) -> std::io::Result<(ReplicaId, LogStore)> {
        self.repair(group).await?;
        let replica = self.resolve_incarnation(group).await?;
        Ok((replica, LogStore::new(self.handles.replicas.wal.clone(), group, self.recovered.lock().get(&group))?))
    }

    /// Starts a replica, retrying until it succeeds, because the disk may be temporarily full.
    /// `is_restart` is `true` if the replica ran before and its Raft core (openraft's main task)
    /// has stopped.
    async fn run(self: Arc<Self>, group: GroupId, replica: ReplicaId, log: LogStore, mut is_restart: bool) {
        let own = self.handles.options.node;
        let runs_here = || self.handles.topology.now().placement(group).is_some_and(|one| one.runs_on(own));
        while runs_here()
            && let Err(fault) = self.run_group(group, replica, log.clone(), is_restart).await
        {
            is_restart = true;
            // Stop the failed Raft core first, because two cores must never write to the same log.
            self.handles.replicas.end_replica(group).await;
            self.pause_after(group, fault.0).await;
        }
        self.handles.replicas.starting.lock().remove(&group);
    }

    async fn pause_after(&self, group: GroupId, fault: String) {
        tracing::error!(partition = %group, %fault, "failed to start a replica; retrying");
        self.handles.replicas.starting.lock().insert(group, format!("failed to start: {fault}"));
        self.handles.env.clock.sleep(Duration::from_secs(2)).await;
    }

    /// Starts a group's replica from its log and snapshot, and then bootstraps or joins the group
    /// if necessary.
    async fn run_group(
        self: &Arc<Self>,
        group: GroupId,
        replica: ReplicaId,
        log: LogStore,
        is_restart: bool,
    ) -> Result<(), Fault> {
        if is_restart {
            // Sync the log and snapshot first. The new Raft core assumes that they are durable, but
            // the previous core may have stopped because syncing one of them failed.
            if !probe::planted("core-restarted-on-unsynced-log") {
                self.handles.replicas.wal.flush().await.map_err(failed("the write-ahead log"))?;
            }
            if !probe::planted("core-restarted-on-unsynced-snapshot") {
                sync_directories(&self.handles.env).await?;
            }
        }
        log.observe_start(replica);
        let (seed, state) = self.first_state(group, &log).await?.unzip();
        match group {
            GroupId::META => {
                let system =
                    self.start_system_replica(group, replica, log, MetaMachine::default(), no_barrier()).await?;
                *self.handles.replicas.meta.write() = Some(system.clone());
                self.bootstrap_or_join(&system.group, None).await
            }
            GroupId::CONTROL => {
                let (store, barrier) = self.audit_store(group, seed).await?;
                let cluster_log = ClusterLog::new(&self.handles.options.cluster, store.clone());
                let system =
                    self.start_system_replica(group, replica, log, ControlMachine::new(cluster_log), barrier).await?;
                *self.handles.replicas.control.write() = Some(system.clone());
                let source = Source { store, machine: StateMachine::Control(system.machine) };
                writer::start(&self.handles.backups, system.group.clone(), source);
                self.bootstrap_or_join(&system.group, state).await
            }
            _ => {
                let group = self.partition(group, replica, log, seed).await?;
                self.bootstrap_or_join(&group, state).await
            }
        }
    }

    /// Fetches the audit log and the snapshot that a group starts with when the cluster is restored
    /// from a backup. Returns `None` for every other kind of start.
    ///
    /// A replica that joins the restored group later gets the audit log and snapshot from its
    /// leader, not from the backup.
    async fn first_state(&self, group: GroupId, log: &LogStore) -> Result<Option<(Seed, Vec<u8>)>, Fault> {
        let handles = &self.handles;
        let is_restored = handles.options.restored.is_some() && group != GroupId::META;
        if !is_restored || handles.topology.was_added(group) || log.last_index() > 0 {
            return Ok(None);
        }
        let snapshot = self.snapshot_store(group, no_barrier()).load().await.map_err(failed("the snapshot"))?;
        let has_answered = |survey: &peers::PeerSurvey, peers| survey.bootstrapped || survey.answered == peers;
        if snapshot.is_some() || self.survey_peers(group, has_answered, None).await.bootstrapped {
            return Ok(None);
        }
        handles.replicas.starting.lock().insert(group, "is loading its state from the backup".to_owned());
        fetch::first_state(&handles.backups, group).await.map(Some).map_err(|error| Fault(error.to_string()))
    }

    /// Determines the id of this node's replica of a Raft group. A replica that is new or has lost
    /// data begins a new incarnation, which gives it a new id.
    async fn resolve_incarnation(&self, group: GroupId) -> std::io::Result<ReplicaId> {
        let local = self.recovered.lock().get(&group).cloned();
        let (known, was_lost) = {
            let identity = self.identity.lock().await;
            (identity.replica(group), identity.is_lost(group))
        };
        // Query the peers without locking `identity`. With the lock held, each Raft group would
        // wait for an unresponsive peer in turn. Wait for all peers if possible, because any of
        // them may know of a later incarnation of this replica.
        let mut survey = self.survey_peers(group, |survey, peers| survey.answered == peers, Some(SURVEY_TIMEOUT)).await;
        if known.is_none() && !survey.bootstrapped {
            survey = self.survey_history(group, |survey, peers| survey.bootstrapped || survey.answered == peers).await;
        }
        // Wait until this node's configuration has been checked and its topology is current. The
        // new incarnation number depends on how often the group has moved between nodes, so an
        // outdated topology could yield a number that was already used.
        if known.is_none() && survey.bootstrapped {
            self.handles.topology.bootstrapped().await;
            self.handles.topology.current().await;
        }
        let last =
            if was_lost { None } else { self.snapshot_store(group, no_barrier()).last_index(local.as_ref()).await? };
        let is_lost = last.is_none_or(|last| survey.acknowledged > last);
        let begins = known.is_none() || is_lost;
        if begins && survey.bootstrapped && !survey.is_confirmed {
            // The new replica id must differ from all ids that this node has used before. Wait for
            // a leader with a quorum, because other peers may not know all of them.
            survey = self.survey_peers(group, |survey, _| survey.is_confirmed, None).await;
        }
        let mut identity = self.identity.lock().await;
        match known {
            Some(replica) if !is_lost => return Ok(replica),
            Some(_) => {
                sometimes!(true, "a replica had lost acknowledged entries");
                // The order matters: record the end of this incarnation, delete its log, and only
                // then start the next incarnation. This ensures that no incarnation inherits the
                // log of another after a crash.
                identity.lose(group);
                identity.save(&self.handles.env.disk).await?;
                // If the Raft group moved away from this node and is now moving back, its data was
                // deleted on purpose, so no error is logged.
                if !was_lost || self.handles.topology.is_stable_on_node(group) {
                    tracing::error!(partition = %group, acknowledged = survey.acknowledged, found = ?last, "the replica has lost acknowledged log entries");
                }
            }
            None => {}
        }
        self.begin_incarnation(group, &mut identity, survey.replica.map_or(0, incarnation_of)).await
    }

    /// Deletes a Raft group's local log and snapshot, and begins a new incarnation of the replica.
    /// Its number is greater than `heard_of`, the highest number learned from other nodes.
    async fn begin_incarnation(
        &self,
        group: GroupId,
        identity: &mut Identity,
        heard_of: u16,
    ) -> std::io::Result<ReplicaId> {
        let before = self.handles.topology.now().placement(group).map_or(0, Placement::incarnations_before);
        let heard_of = heard_of.max(before);
        // Write Raft's initial vote to the log before the new incarnation is saved, so that every
        // saved incarnation has a log. A missing log then always indicates data loss, and never a
        // new replica that has not voted yet.
        let vote = VoteV1 { term: 0, voted_for: identity.next_replica(group, heard_of).0, committed: false };
        self.handles.replicas.wal.forget_group(group);
        self.handles.replicas.wal.save_vote(group, vote.to_bytes()).await?;
        self.snapshot_store(group, no_barrier()).forget().await?;
        self.recovered.lock().remove(&group);
        identity.cluster_id = self.handles.membership.cluster_id.get().copied();
        identity.update(&self.handles.env.disk, |identity| identity.begin(group, heard_of)).await
    }

    fn snapshot_store(&self, group: GroupId, barrier: SealBarrier) -> SnapshotStore {
        let env = &self.handles.env;
        SnapshotStore::new(env.disk.clone(), env.clock.clone(), env.blocking_pool.clone(), group, barrier)
    }

    async fn group_of(
        &self,
        id: GroupId,
        replica: ReplicaId,
        log: LogStore,
        machine: Arc<Mutex<dyn Machine>>,
        barrier: SealBarrier,
    ) -> Result<Group, Fault> {
        let timing = self.handles.options.timing;
        let env = self.handles.env.clone();
        let snapshot_store = self.snapshot_store(id, barrier);
        Group::start(GroupParts { id, replica, timing, env, log, snapshot_store, machine }).await
    }

    async fn start_system_replica<M: Machine>(
        &self,
        group: GroupId,
        replica: ReplicaId,
        log: LogStore,
        machine: M,
        barrier: SealBarrier,
    ) -> Result<SystemReplica<M>, Fault> {
        let machine = Arc::new(Mutex::new(machine));
        let group = self.group_of(group, replica, log, machine.clone(), barrier).await?;
        Ok(SystemReplica { group, machine })
    }

    async fn partition(
        &self,
        id: GroupId,
        replica: ReplicaId,
        log: LogStore,
        seed: Option<Seed>,
    ) -> Result<Group, Fault> {
        nethical_env::pass(&*self.handles.env.clock, "partition.start").await;
        self.handles.keys.ring_keys.reopen(id);
        let (store, barrier) = self.audit_store(id, seed).await?;
        let first_era = if probe::planted("first-leaf-in-current-era") {
            store.log().era
        } else {
            self.handles.topology.now().id_of(id, 0).log.era
        };
        let machine = Arc::new(Mutex::new(PartitionMachine::begun_in(first_era, store.clone())?));
        let group = self.group_of(id, replica, log, machine.clone(), barrier).await?;
        let source = Source { store: store.clone(), machine: StateMachine::Partition(machine.clone()) };
        writer::start(&self.handles.backups, group.clone(), source);
        let replica = PartitionReplica::new(self.handles.context.clone(), group.clone(), machine, store);
        self.handles.replicas.put_partition(replica.clone());
        self.handles.env.scope.spawn(replica.clone().follow());
        self.handles.env.scope.spawn(erase::run(self.handles.erasure.clone(), replica.clone()));
        self.handles.env.scope.spawn(split::run(self.handles.splits.clone(), replica.clone()));
        self.handles.env.scope.spawn(names::run(self.handles.agents.clone(), replica.clone()));
        self.handles.env.scope.spawn(dispatch::run(self.handles.notifications.clone(), replica.clone()));
        self.handles.env.scope.spawn(replica.run_housekeeping());
        Ok(group)
    }

    /// Opens a Raft group's audit segments and starts the task that writes them, after stopping any
    /// such task from an earlier start. `seed` is the audit log from a backup, if the group is
    /// being restored.
    async fn audit_store(&self, group: GroupId, seed: Option<Seed>) -> Result<(Arc<AuditStore>, SealBarrier), Fault> {
        if let Some(former) = self.handles.replicas.audit(group) {
            former.retire();
        }
        let log = self.handles.topology.now().log(group);
        let env = &self.handles.env;
        let cluster = &self.handles.options.cluster;
        let store = match seed {
            Some(seed) => AuditStore::restore(env.disk.clone(), cluster, log, &seed, &*env.clock).await,
            None => AuditStore::open(env.disk.clone(), cluster, log).await,
        };
        let store = store.map_err(|error| Fault(format!("audit segments of partition {group}: {error}")))?;
        for lost in self.handles.topology.now().lost_records(&[group], 0) {
            store.accept_loss(lost.first..lost.last + 1);
        }
        backup::offload::attach(&self.handles.backups, &store);
        self.handles.replicas.put_audit(store.clone());
        let sealing = store.clone();
        let barrier: SealBarrier = Arc::new(move |leaves| {
            let store = sealing.clone();
            async move { store.barrier(leaves).await }.boxed()
        });
        self.handles.env.scope.spawn(store.clone().seal(self.handles.segment_writer.clone()));
        Ok((store, barrier))
    }
}

fn no_barrier() -> SealBarrier {
    Arc::new(|_| async { Ok(()) }.boxed())
}

/// Runs periodic maintenance on all local replicas and restarts stopped replicas. Runs until the
/// node stops.
async fn supervise_replicas(starter: Arc<Starter>) {
    let mut memories: BTreeMap<GroupId, RoundState> = BTreeMap::new();
    let changing = ReconfiguringGroups::default();
    loop {
        starter.handles.env.clock.tick(ROUND).await;
        let mut handed_over = false;
        for group in starter.handles.replicas.replicas() {
            round(
                &starter.handles.membership,
                &group,
                &changing,
                memories.entry(group.id()).or_default(),
                &mut handed_over,
            )
            .await;
        }
        restart_stopped(&starter).await;
    }
}

/// Restarts the replicas whose Raft core (openraft's main task) has stopped, which happens after an
/// internal error. The restarted replica resumes from its log.
async fn restart_stopped(starter: &Arc<Starter>) {
    for group in starter.handles.replicas.replicas() {
        let id = group.id();
        if group.is_running()
            || starter.handles.replicas.starting.lock().contains_key(&id)
            || starter.handles.replicas.ending.lock().contains(&id)
        {
            continue;
        }
        sometimes!(true, "a stopped Raft core was restarted");
        tracing::error!(partition = %id, "the replica's Raft core has stopped; restarting it from its log");
        starter.handles.replicas.starting.lock().insert(id, "is restarting".to_owned());
        let own = starter.clone();
        let replica = group.replica();
        let log = group.log().clone();
        // Stopping the replica may block on the disk, so do it in a separate task that does not
        // delay the maintenance of other groups.
        starter.handles.env.scope.spawn(async move {
            own.handles.replicas.end_replica(id).await;
            own.run(id, replica, log, true).await;
        });
    }
}
