//! Starts a node. This module recovers the write-ahead log, spawns the node's background tasks, and
//! runs one actor for the [lifecycle](crate::replicas::lifecycle) of each local replica.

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

use crate::admission::gossip;
use crate::agents::{self, names};
use crate::audit::proofs::{cluster_log, witness};
use crate::audit::rotation;
use crate::audit::signing::signing_seeds::SigningSeeds;
use crate::audit::storage::{scrub, text_index, warm_tier};
use crate::auth::{admin_keys, issuer_keys};
use crate::control::{compact, sync};
use crate::decide::ring_keys::KekStore;
use crate::erasure::close;
use crate::membership::supervise::{RoundState, pinned_segments_max, round};
use crate::membership::voters::ReconfiguringGroups;
use crate::membership::{bootstrap_record, clock_probes, rebalance, removal, seeds};
use crate::notifications::{health, notices};
use crate::quota::lease;
use crate::rules::compiled::Prepared;
use crate::runtime::bootstrap;
use crate::runtime::identity::Identity;
use crate::runtime::options::Options;
use crate::runtime::tasks::Kind;
use crate::runtime::{initial_members, topology};
use crate::start::handles::{NodeHandles, Opened};
use crate::start::view::Assignments;
use crate::stats::{saved_alarms, sums};
use crate::tenants::deletion;
use crate::{backup, cluster_keys};

mod actor;
mod damage;
pub mod handles;
mod launch;
mod peers;
mod placement;
mod view;

/// Interval between maintenance rounds for this node's replicas.
const ROUND: Duration = Duration::from_millis(500);

type Start = fn(Arc<NodeHandles>) -> BoxFuture<'static, ()>;

/// The supervised background tasks, with the names that are shown to operators.
const MAINTENANCE: [(&str, Kind, Start); 28] = [
    ("control-events", Kind::Writes, |handles| sync::run(handles.control.clone()).boxed()),
    ("control-compaction", Kind::Talks, |handles| compact::run(handles.control.clone()).boxed()),
    ("cluster-keys", Kind::Writes, |handles| cluster_keys::run(handles.cluster_keys.clone()).boxed()),
    ("closed-erasures", Kind::Talks, |handles| close::run(handles.erasure.clone()).boxed()),
    ("new-tenants", Kind::Talks, |handles| sync::provision(handles.control.clone()).boxed()),
    ("clock-probes", Kind::Talks, |handles| clock_probes::run(handles.membership.clone()).boxed()),
    ("seeds", Kind::Talks, |handles| seeds::run(handles.membership.clone()).boxed()),
    ("bootstrap-record", Kind::Writes, |handles| bootstrap_record::learn(handles.membership.clone()).boxed()),
    ("bootstrap-marker", Kind::Writes, |handles| bootstrap_record::remember(handles.membership.clone()).boxed()),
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
    ("admin-token", Kind::Talks, |handles| admin_keys::register_token(handles.auth.clone()).boxed()),
    ("admin-keys", Kind::Writes, |handles| admin_keys::persist(handles.auth.clone()).boxed()),
    ("issuer-keys", Kind::Talks, |handles| issuer_keys::run(handles.auth.clone()).boxed()),
    ("tenant-deletion", Kind::Talks, |handles| deletion::run(handles.tenants.clone()).boxed()),
    ("hourly-stats", Kind::Writes, |handles| sums::run(handles.stats.clone()).boxed()),
    ("saved-alarms", Kind::Writes, |handles| saved_alarms::run(handles.stats.clone()).boxed()),
    ("alarm-notices", Kind::Talks, |handles| notices::watch_alarms(handles.notifications.clone()).boxed()),
    ("cluster-health", Kind::Talks, |handles| health::run(handles.notifications.clone()).boxed()),
];

/// The state that the actors of a node's replicas share. Its methods implement their effects.
struct Starter {
    handles: Arc<NodeHandles>,
    identity: tokio::sync::Mutex<Identity>,
    assignments: Mutex<Assignments>,
    /// Epoch of the topology that a restart would load.
    saved_epoch: AtomicU64,
    actors: Mutex<BTreeMap<GroupId, actor::Handle>>,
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
    let is_confirmed = bootstrap::is_confirmed(&*env.disk).await.map_err(failed("the bootstrap record"))?;
    let was_member = is_confirmed || keyring.cluster_id.is_some();
    let cluster_id = Arc::new(known.map(OnceLock::from).unwrap_or_default());
    let initial_members = initial_members::read(&*env.disk).await.map_err(failed("the initial members"))?;
    let initial_members = initial_members.filter(|_| !was_member);
    let saved = topology::load(&*env.disk).await.map_err(failed("the topology"))?;
    let topology = saved
        .or_else(|| bootstrap_record.as_ref().map(|record| record.topology.clone()))
        .unwrap_or_else(|| topology::placeholder(&options, initial_members.as_deref()));
    let mut identity =
        Identity::load(&env.disk, options.node, &keyring).await.map_err(failed("this node's identity"))?;
    let wal = damage::open_log(&env, &mut identity, on_fatal.clone()).await.map_err(failed("the write-ahead log"))?;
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
        initial_members,
        ring_keys,
        seeds,
        texts,
        on_fatal,
        wal,
    });
    if let Some(record) = bootstrap_record {
        handles.topology.set_bootstrap_record(record);
    }
    handles.replicas.address_book.publish();
    saved_alarms::load(&handles.stats).await;
    handles.env.transport.serve(handles.peer_service(was_member));
    let known_groups = identity.groups();
    let starter = Arc::new(Starter::new(handles.clone(), identity));
    starter.wake_replicas(&known_groups);
    let follower = starter.clone();
    spawn_task(&handles, "topology", Kind::Writes, move |_| follower.clone().follow_topology().boxed());
    for (name, kind, start) in MAINTENANCE {
        spawn_task(&handles, name, kind, start);
    }
    if handles.replicas.backup.is_configured() {
        spawn_task(&handles, "backup", Kind::Writes, |handles| backup::run(handles.backups.clone()).boxed());
    }
    if !handles.options.witnesses.is_empty() {
        spawn_task(&handles, "witnesses", Kind::Talks, |handles| {
            let run = |seat| witness::run(handles.proofs.clone(), seat).boxed();
            let runs: Vec<_> = handles.options.witnesses.iter().cloned().map(run).collect();
            join_all(runs).map(drop).boxed()
        });
    }
    let checker = starter.clone();
    spawn_task(&handles, "checksums", Kind::Writes, move |_| checker.clone().stop_diverged_replicas().boxed());
    let announcer = starter.clone();
    spawn_task(&handles, "join-requests", Kind::Talks, move |_| announcer.clone().reannounce_replicas().boxed());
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

impl Starter {
    fn new(handles: Arc<NodeHandles>, identity: Identity) -> Self {
        let topology = handles.topology.now();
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
async fn supervise_replicas(starter: Arc<Starter>) {
    let mut memories: BTreeMap<GroupId, RoundState> = BTreeMap::new();
    let changing = ReconfiguringGroups::default();
    loop {
        starter.handles.env.clock.tick(ROUND).await;
        let mut handed_over = false;
        let groups = starter.handles.replicas.replicas();
        let pinned_max = pinned_segments_max(groups.iter().map(|group| group.snapshot_bytes()).sum());
        for group in groups {
            round(
                &starter.handles.membership,
                &group,
                pinned_max,
                &changing,
                memories.entry(group.id()).or_default(),
                &mut handed_over,
            )
            .await;
        }
        starter.wake_stopped();
    }
}
