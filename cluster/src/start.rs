//! Starts a node. This module recovers the write-ahead log, spawns the node's background tasks, and
//! runs one actor for the [lifecycle](crate::replicas::lifecycle) of each local replica.
//!
//! [`handles`] constructs the node's features, and [`service`] dispatches calls from listeners and
//! peers to them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use nethical_audit::keys::Keyring;
use nethical_audit_store::text::file::TextIndexes;
use nethical_env::{Env, Fault};
use nethical_protocol::ids::GroupId;
use nethical_protocol::probe;
use nethical_raft::wal::OnFatal;

use crate::audit::key_rotation;
use crate::audit::proofs::{cluster_log, witness};
use crate::audit::signing::key_store::SigningKeyStore;
use crate::audit::storage::{scrub, text_index, warm_tier};
use crate::control::state::compile_cache::CompileCache;
use crate::decide::kek_store::KekStore;
use crate::governance::agents::{self, names};
use crate::governance::auth::{admin_keys, issuer_keys};
use crate::governance::bans::gossip;
use crate::governance::erasure::close;
use crate::governance::quota::{idle_leases, lease};
use crate::governance::tenants::deletion;
use crate::operations::membership::maintenance::{RoundState, maintain_group, pinned_segments_max};
use crate::operations::membership::voters::ReconfiguringGroups;
use crate::operations::membership::{bootstrap_record, clock_probes, rebalance, removal, seeds};
use crate::operations::{backup, cluster_keys};
use crate::replicas::control_sync::{compact, propagate};
use crate::reporting::notifications::{health, notices};
use crate::reporting::stats::{aggregates, saved_alarms};
use crate::runtime::bootstrap;
use crate::runtime::identity::Identity;
use crate::runtime::options::Options;
use crate::runtime::tasks::TaskKind;
use crate::runtime::{initial_members, topology};
use crate::start::handles::{NodeHandles, RecoveredNode};
use crate::start::observed_state::Assignments;

pub mod handles;
mod launch;
mod observed_state;
mod peers;
mod placement;
mod recovery;
mod replica_actor;
pub mod service;

/// Interval between maintenance rounds for this node's replicas.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

type TaskFactory = fn(Arc<NodeHandles>) -> BoxFuture<'static, ()>;

/// The supervised background tasks, with the names that are shown to operators.
const BACKGROUND_TASKS: [(&str, TaskKind, TaskFactory); 30] = [
    ("control-events", TaskKind::Uncancellable, |handles| propagate::run(handles.control.clone()).boxed()),
    ("control-compaction", TaskKind::Cancellable, |handles| compact::run(handles.control.clone()).boxed()),
    ("cluster-keys", TaskKind::Uncancellable, |handles| cluster_keys::run(handles.cluster_keys.clone()).boxed()),
    ("closed-erasures", TaskKind::Cancellable, |handles| close::run(handles.erasure.clone()).boxed()),
    ("new-tenants", TaskKind::Cancellable, |handles| propagate::provision(handles.control.clone()).boxed()),
    ("clock-probes", TaskKind::Cancellable, |handles| clock_probes::run(handles.membership.clone()).boxed()),
    ("seeds", TaskKind::Cancellable, |handles| seeds::run(handles.membership.clone()).boxed()),
    ("bootstrap-record", TaskKind::Uncancellable, |handles| {
        bootstrap_record::obtain(handles.membership.clone()).boxed()
    }),
    ("bootstrap-marker", TaskKind::Uncancellable, |handles| {
        bootstrap_record::persist_membership(handles.membership.clone()).boxed()
    }),
    ("rebalance", TaskKind::Cancellable, |handles| rebalance::run(handles.membership.clone()).boxed()),
    ("membership-check", TaskKind::Uncancellable, |handles| removal::run(handles.membership.clone()).boxed()),
    ("lease-renewal", TaskKind::Cancellable, |handles| lease::run_renewals(handles.quota.clone()).boxed()),
    ("lease-closing", TaskKind::Cancellable, |handles| idle_leases::run(handles.quota.clone()).boxed()),
    ("bans", TaskKind::Cancellable, |handles| gossip::run(handles.ban_sharing.clone()).boxed()),
    ("audit-recovery", TaskKind::Uncancellable, |handles| backup::only_replica::run(handles.backups.clone()).boxed()),
    ("scrub", TaskKind::Uncancellable, |handles| scrub::run(handles.storage.clone()).boxed()),
    ("warm-tier", TaskKind::Uncancellable, |handles| warm_tier::run(handles.storage.clone()).boxed()),
    ("text-index", TaskKind::Uncancellable, |handles| text_index::run(handles.storage.clone()).boxed()),
    ("agent-names", TaskKind::Uncancellable, |handles| names::run_writer(handles.agents.clone()).boxed()),
    ("cluster-log", TaskKind::Cancellable, |handles| cluster_log::run_collector(handles.proofs.clone()).boxed()),
    ("signing-keys", TaskKind::Uncancellable, |handles| key_rotation::run(handles.rotation.clone()).boxed()),
    ("agent-homes", TaskKind::Cancellable, |handles| agents::homes::run(handles.agents.clone()).boxed()),
    ("admin-token", TaskKind::Cancellable, |handles| admin_keys::register_token(handles.auth.clone()).boxed()),
    ("admin-keys", TaskKind::Uncancellable, |handles| admin_keys::persist(handles.auth.clone()).boxed()),
    ("issuer-keys", TaskKind::Cancellable, |handles| issuer_keys::run(handles.auth.clone()).boxed()),
    ("tenant-deletion", TaskKind::Cancellable, |handles| deletion::run(handles.tenants.clone()).boxed()),
    ("hourly-stats", TaskKind::Uncancellable, |handles| aggregates::run(handles.stats.clone()).boxed()),
    ("saved-alarms", TaskKind::Uncancellable, |handles| saved_alarms::run(handles.stats.clone()).boxed()),
    ("alarm-notices", TaskKind::Cancellable, |handles| {
        notices::record_alarm_notices(handles.notifications.clone()).boxed()
    }),
    ("cluster-health", TaskKind::Cancellable, |handles| health::run(handles.notifications.clone()).boxed()),
];

/// The state that the actors of a node's replicas share. Its methods implement their effects.
struct ReplicaManager {
    handles: Arc<NodeHandles>,
    identity: tokio::sync::Mutex<Identity>,
    assignments: Mutex<Assignments>,
    /// Epoch of the topology that a restart would load.
    saved_epoch: AtomicU64,
    actors: Mutex<BTreeMap<GroupId, replica_actor::ReplicaHandle>>,
}

/// Starts a node and returns its handles. The Raft groups start in the background, and `/readyz`
/// reports when all of them are running.
pub fn start(
    env: Env,
    compile_cache: Arc<CompileCache>,
    options: Options,
    keyring: Keyring,
    on_fatal: OnFatal,
) -> BoxFuture<'static, Result<Arc<NodeHandles>, Fault>> {
    start_node(env, compile_cache, options, keyring, on_fatal).boxed()
}

/// Checks that the data directory belongs to this node, recovers its contents, constructs the
/// features and spawns the background tasks.
async fn start_node(
    env: Env,
    compile_cache: Arc<CompileCache>,
    options: Options,
    mut keyring: Keyring,
    on_fatal: OnFatal,
) -> Result<Arc<NodeHandles>, Fault> {
    let scope = env.scope.clone();
    sync_directories(&env).await?;
    let to_fault = |reason: bootstrap::StopReason| Fault(reason.to_string());
    let bootstrap_record = bootstrap::check_compatibility(&*env.disk, &options).await.map_err(to_fault)?;
    // Check the cluster id first: a log that belongs to another cluster must not be opened or
    // exposed to any peer.
    let known_cluster_id = bootstrap::check_cluster_id(&*env.disk, &keyring).await.map_err(to_fault)?;
    known_cluster_id.into_iter().for_each(|cluster_id| env.transport.set_cluster_id(cluster_id));

    // A node that has ever been a member must not create a cluster, so it ignores the initial
    // members.
    let is_confirmed = bootstrap::is_confirmed(&*env.disk).await.map_err(fault_in("the bootstrap record"))?;
    let was_member = is_confirmed || keyring.cluster_id.is_some();
    let cluster_id = Arc::new(known_cluster_id.map(OnceLock::from).unwrap_or_default());
    let permission = initial_members::read(&*env.disk).await.map_err(fault_in("the initial members"))?;
    let permission = permission.filter(|_| !was_member);
    // A node with a bootstrap record may have begun to create the cluster, and must be able to finish.
    let expires_at_ns = permission.as_ref().and_then(|permission| permission.expires_at_ns);
    let has_expired = bootstrap_record.is_none() && expires_at_ns.is_some_and(|at_ns| at_ns <= env.clock.wall_ns());
    if has_expired {
        tracing::warn!("the permission to create a cluster has expired; looking for the existing cluster");
    }
    let initial_members = permission.filter(|_| !has_expired).map(|permission| permission.members);
    let saved_topology = topology::load(&*env.disk).await.map_err(fault_in("the topology"))?;
    let topology = saved_topology
        .or_else(|| bootstrap_record.as_ref().map(|record| record.topology.clone()))
        .unwrap_or_else(|| topology::placeholder(&options, initial_members.as_deref()));

    let mut identity =
        Identity::load(&env.disk, options.node, &keyring).await.map_err(fault_in("this node's identity"))?;
    let wal =
        recovery::open_wal(&env, &mut identity, on_fatal.clone()).await.map_err(fault_in("the write-ahead log"))?;
    let kek_store = KekStore::open(env.disk.clone(), scope.clone(), &keyring, options.node)
        .await
        .map_err(fault_in("the key-encryption keys"))?;
    let text_indexes =
        TextIndexes::open(env.disk.clone(), env.blocking_pool.clone(), scope.clone(), &keyring, options.node)
            .await
            .map_err(fault_in("the text indexes"))?;
    let key_store = SigningKeyStore::open(env.disk.clone(), scope.clone(), &mut keyring, env.keyring.clone())
        .await
        .map_err(fault_in("the signing keys"))?;

    let handles = NodeHandles::assemble(RecoveredNode {
        env,
        compile_cache,
        options,
        topology,
        keyring,
        cluster_id,
        initial_members,
        kek_store,
        key_store,
        text_indexes,
        on_fatal,
        wal,
    });
    if let Some(record) = bootstrap_record {
        handles.topology.set_bootstrap_record(record);
    }
    handles.replicas.address_book.update_transport();
    saved_alarms::load(&handles.stats).await;
    handles.env.transport.serve(handles.peer_service(was_member));

    let known_groups = identity.groups();
    let manager = Arc::new(ReplicaManager::new(handles.clone(), identity));
    manager.wake_replicas(&known_groups);

    let for_topology = manager.clone();
    spawn_task(&handles, "topology", TaskKind::Uncancellable, move |_| for_topology.clone().follow_topology().boxed());
    for (name, kind, start) in BACKGROUND_TASKS {
        spawn_task(&handles, name, kind, start);
    }
    if handles.replicas.backup.is_configured() {
        spawn_task(&handles, "backup", TaskKind::Uncancellable, |handles| backup::run(handles.backups.clone()).boxed());
    }
    if !handles.options.witnesses.is_empty() {
        spawn_task(&handles, "witnesses", TaskKind::Cancellable, |handles| {
            let run = |witness| witness::run(handles.proofs.clone(), witness).boxed();
            let runs: Vec<_> = handles.options.witnesses.iter().cloned().map(run).collect();
            join_all(runs).map(drop).boxed()
        });
    }
    let for_checksums = manager.clone();
    spawn_task(&handles, "checksums", TaskKind::Uncancellable, move |_| {
        for_checksums.clone().stop_diverged_replicas().boxed()
    });
    let for_join_requests = manager.clone();
    spawn_task(&handles, "join-requests", TaskKind::Cancellable, move |_| {
        for_join_requests.clone().reannounce_replicas().boxed()
    });
    spawn_task(&handles, "replicas", TaskKind::Uncancellable, move |_| supervise_replicas(manager.clone()).boxed());
    Ok(handles)
}

/// Fsyncs the directories, so that the directory entries of subdirectories, state files, keys and
/// snapshots are durable. The write-ahead log and the audit stores do this for their own files.
async fn sync_directories(env: &Env) -> Result<(), Fault> {
    for dir in ["", "audit", "state", "keys", "snap"]
        .into_iter()
        .filter(|_| !probe::planted("directory-not-synced-at-startup"))
    {
        nethical_env::sync_dir_if_exists(&*env.disk, dir).await.map_err(fault_in("the data directory"))?;
    }
    Ok(())
}

/// Returns a function that converts an error to a `Fault` naming the component that could not be
/// opened.
fn fault_in<E: Display>(component: &'static str) -> impl Fn(E) -> Fault + Copy {
    move |error| Fault(format!("{component}: {error}"))
}

/// Runs a background task under supervision.
fn spawn_task(
    handles: &Arc<NodeHandles>,
    name: &'static str,
    kind: TaskKind,
    start: impl Fn(Arc<NodeHandles>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
) {
    let env = &handles.env;
    let task_handles = handles.clone();
    let run = move || start(task_handles.clone()).map(Ok).boxed();
    handles.supervision.tasks.spawn(handles.options.node, name, kind, env.scope.clone(), env.clock.clone(), run);
}

impl ReplicaManager {
    fn new(handles: Arc<NodeHandles>, identity: Identity) -> Self {
        let topology = handles.topology.latest();
        Self {
            handles,
            identity: tokio::sync::Mutex::new(identity),
            saved_epoch: AtomicU64::new(topology.epoch),
            assignments: Mutex::new(Assignments { topology, is_current: false }),
            actors: Mutex::default(),
        }
    }

    /// Wakes the actors of replicas whose Raft core (openraft's main task) has stopped, which
    /// happens after an internal error.
    fn wake_stopped(&self) {
        for group in self.handles.replicas.replicas().iter().filter(|group| !group.is_running()) {
            if let Some(actor) = self.actors.lock().get(&group.id()) {
                actor.wake();
            }
        }
    }
}

/// Runs periodic maintenance on all local replicas and restarts stopped replicas. Runs until the
/// node stops.
async fn supervise_replicas(manager: Arc<ReplicaManager>) {
    let mut round_states: BTreeMap<GroupId, RoundState> = BTreeMap::new();
    let reconfiguring = ReconfiguringGroups::default();
    loop {
        manager.handles.env.clock.tick(MAINTENANCE_INTERVAL).await;
        let mut has_transferred = false;
        let groups = manager.handles.replicas.replicas();
        let pinned_segments_limit = pinned_segments_max(groups.iter().map(|group| group.snapshot_bytes()).sum());
        for group in groups {
            maintain_group(
                &manager.handles.membership,
                &group,
                pinned_segments_limit,
                &reconfiguring,
                round_states.entry(group.id()).or_default(),
                &mut has_transferred,
            )
            .await;
        }
        manager.wake_stopped();
    }
}
