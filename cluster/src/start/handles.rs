//! Constructs the features of a node and passes each one the handles that it depends on.

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use nethical_audit::keys::Keyring;
use nethical_audit_store::IndexCache;
use nethical_audit_store::text::file::TextIndexes;
use nethical_env::Env;
use nethical_protocol::ids::GroupId;
use nethical_protocol::limits::INDEX_CACHE_BYTES_MAX;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;
use nethical_raft::wal::{OnFatal, Wal};

use crate::audit::key_rotation::{self, KeyRotation};
use crate::audit::proofs::{self, Proofs};
use crate::audit::reader::{self, AuditReader};
use crate::audit::segment_writer::{self, SegmentWriterHost};
use crate::audit::signing::CheckpointSigner;
use crate::audit::signing::key_store::SigningKeyStore;
use crate::audit::storage::{self, AuditStorage};
use crate::control::residency::admits_request;
use crate::control::state::cache::ControlCache;
use crate::control::state::compile_cache::CompileCache;
use crate::decide::LeaderContext;
use crate::decide::active_tenants::ActiveTenants;
use crate::decide::agent_names::AgentNames;
use crate::decide::external_detector::ExternalDetector;
use crate::decide::kek_store::KekStore;
use crate::decide::keys::EncryptionKeys;
use crate::decide::scheduler::{Pools, Scheduler};
use crate::governance::agents::{self, Agents};
use crate::governance::approvals::{self, Approvals};
use crate::governance::auth::{self, Auth};
use crate::governance::bans::{self, BanSharing};
use crate::governance::erasure::{self, Erasure};
use crate::governance::holds::{self, Holds};
use crate::governance::policy::{self, Policies};
use crate::governance::quota::{self, Quota};
use crate::governance::tenants::{self, Tenants};
use crate::operations::backup::repository::Repository;
use crate::operations::backup::{self, Backups};
use crate::operations::cluster_keys::{self, ClusterKeys};
use crate::operations::configuration::{self, ConfigurationServices};
use crate::operations::membership::{self, Membership};
use crate::operations::upgrade::{self, Upgrades};
use crate::replicas::LocalReplicas;
use crate::replicas::checksums::{self, Checksums};
use crate::replicas::control_sync::{self, ControlClient, barrier};
use crate::replicas::repair::{self, LogRepair};
use crate::replicas::split::{self, Splits};
use crate::reporting::notifications::{self, Notifications};
use crate::reporting::report::{self, Reports};
use crate::reporting::stats::{self, Stats};
use crate::route::{self, Decider, Router};
use crate::runtime::address_book::AddressBook;
use crate::runtime::api::{Handlers, ReadBarrier};
use crate::runtime::backup_state::BackupState;
use crate::runtime::host_status::HostStatus;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::log_time::{ClockMonitor, Voters};
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, RpcHandlers};
use crate::runtime::tasks::Supervision;
use crate::runtime::topology::TopologyWatch;
use crate::start::service::ClusterService;
use crate::start::service::peers::PeerService;

/// The handles of a running node. Only the startup code and the simulator have access to all of
/// them.
pub struct NodeHandles {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub keyring: Arc<LiveKeyring>,
    pub host_status: Arc<HostStatus>,
    pub rpc: Arc<Rpc>,
    pub supervision: Arc<Supervision>,
    pub control_cache: Arc<ControlCache>,
    pub keys: Arc<EncryptionKeys>,
    pub context: Arc<LeaderContext>,
    pub replicas: Arc<LocalReplicas>,
    pub repair: Arc<LogRepair>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
    pub signer: Arc<CheckpointSigner>,
    pub proofs: Arc<Proofs>,
    pub rotation: Arc<KeyRotation>,
    pub segment_writer: Arc<SegmentWriterHost>,
    pub storage: Arc<AuditStorage>,
    pub agents: Arc<Agents>,
    pub erasure: Arc<Erasure>,
    pub approvals: Arc<Approvals>,
    pub auth: Arc<Auth>,
    pub holds: Arc<Holds>,
    pub membership: Arc<Membership>,
    pub policy: Arc<Policies>,
    pub quota: Arc<Quota>,
    pub notifications: Arc<Notifications>,
    pub tenants: Arc<Tenants>,
    pub splits: Arc<Splits>,
    pub router: Arc<Router>,
    pub stats: Arc<Stats>,
    pub ban_sharing: Arc<BanSharing>,
    pub cluster_keys: Arc<ClusterKeys>,
    pub backups: Arc<Backups>,
    pub checksums: Arc<Checksums>,
    upgrades: Arc<Upgrades>,
    decider: Decider,
    rpc_handlers: OnceLock<Arc<RpcHandlers>>,
}

/// The state that a node loads from its disk and configuration before its subsystems are
/// constructed.
pub(super) struct RecoveredNode {
    pub env: Env,
    pub compile_cache: Arc<CompileCache>,
    pub options: Options,
    pub topology: Topology,
    pub keyring: Keyring,
    pub cluster_id: Arc<OnceLock<[u8; 32]>>,
    pub initial_members: Option<Vec<RingNode>>,
    pub kek_store: KekStore,
    pub key_store: SigningKeyStore,
    pub text_indexes: TextIndexes,
    pub on_fatal: OnFatal,
    pub wal: Wal,
}

/// Constructs each feature and binds it to a variable of type `Arc<Feature>`.
///
/// The fields listed under `uses` are cloned from variables with the same name, and the fields
/// under `owns` are moved from such variables. The fields under `defaults` get their default
/// values.
macro_rules! features {
    ($($name:ident = $type:ident {
        $(uses: $($used:ident),+;)? $(owns: $($owned:ident),+;)? $(defaults: $($default:ident),+;)?
    })+) => {$(
        let $name = Arc::new($type {
            $($($used: $used.clone(),)+)? $($($owned,)+)? $($($default: Default::default(),)+)?
        });
    )+};
}

impl NodeHandles {
    /// Constructs all subsystems of the node. Each refers only to subsystems that were constructed
    /// before it, so there are no reference cycles.
    pub(super) fn assemble(recovered: RecoveredNode) -> Arc<Self> {
        let RecoveredNode {
            env,
            compile_cache,
            options,
            topology,
            keyring,
            kek_store,
            key_store,
            text_indexes,
            wal,
            ..
        } = recovered;
        let RecoveredNode { cluster_id, initial_members, on_fatal, .. } = recovered;
        let initial_members = Mutex::new(initial_members);
        let mut random = [0; 8];
        env.scope.fill_random(&mut random);
        let process_random = u64::from_le_bytes(random);
        let started = (env.clock.now(), env.clock.wall_ns());
        let topology = Arc::new(TopologyWatch::new(topology, options.node));
        let options = Arc::new(options);
        let keyring = LiveKeyring::new(keyring);
        let agent_names = Arc::new(AgentNames::new(env.kv.clone()));
        let active_tenants = Arc::<ActiveTenants>::default();
        let pools = Pools { normal: env.evaluation_pool.clone(), low_priority: env.low_priority_pool.clone() };
        let scheduler = Scheduler::start(&env.scope, env.clock.clone(), pools, active_tenants.clone());
        // The replicas need the clock monitor, which in turn refers weakly to their membership.
        let replicas_for_clock = Arc::new(OnceLock::new());
        let control_voters = control_voters(replicas_for_clock.clone());
        let clock_monitor = Arc::new(ClockMonitor::new(options.node, control_voters, options.clock_jump_max_s));
        let host_status = Arc::<HostStatus>::default();
        let index_cache = IndexCache::new(INDEX_CACHE_BYTES_MAX);
        let repository = Repository::for_node(&env, &options, &keyring);
        let started_at = started.0;
        let backup = Arc::new(BackupState::new(repository.is_some()));

        features! {
            address_book = AddressBook { uses: env, topology; defaults: learned; }
            rpc = Rpc { uses: env, options, topology; defaults: handlers, monitoring_since, leader_searches, peers; }
            supervision = Supervision { uses: env, options, topology, keyring; defaults: tasks; }
            control_cache = ControlCache { uses: env, options, keyring, compile_cache; defaults: contact, fetches,
                view, snapshot_loader, revision; }
            keys = EncryptionKeys { uses: env, options; owns: kek_store, process_random; defaults: encrypted_bodies; }
            detector = ExternalDetector { uses: env, options, topology, compile_cache, control_cache; defaults: permits,
                health; }
            context = LeaderContext { uses: env, options, topology, compile_cache, clock_monitor, host_status, backup,
                control_cache, keys, agent_names, detector, scheduler; }
            replicas = LocalReplicas { uses: env, options, topology, address_book, host_status, clock_monitor, rpc,
                control_cache, backup; owns: wal; defaults: control, partitions, audit_stores, control_leader_hint,
                acknowledged, lifecycles, checksum_mismatches; }
            repair = LogRepair { uses: env, options, topology, rpc, replicas; defaults: salvages; }
            control = ControlClient { uses: env, options, topology, keyring, compile_cache, clock_monitor, rpc,
                control_cache, replicas; defaults: requested_tenants, partition_progress, rate_limits, page_source,
                tenant_requested, revision_announced, validation_semaphore, barrier_semaphore; }
            reader = AuditReader { uses: env, options, topology, compile_cache, rpc, control_cache, keys, replicas;
                owns: index_cache, text_indexes; defaults: committed_sizes; }
            signer = CheckpointSigner { uses: options, control_cache, backup; owns: key_store; defaults: cosigner; }
            proofs = Proofs { uses: env, options, topology, host_status, rpc, replicas, signer;
                defaults: partition_checkpoints, witness_signatures, cosigning_witnesses; }
            rotation = KeyRotation { uses: env, options, topology, clock_monitor, rpc, control_cache, replicas, control,
                signer, proofs; defaults: awaited_nodes; }
            segment_writer = SegmentWriterHost { uses: env, options, topology, rpc, replicas, signer;
                owns: on_fatal; defaults: copy_limiter, correlation; }
            storage = AuditStorage { uses: env, options, topology, rpc, control_cache, replicas, reader, segment_writer;
                defaults: scrub_progress; }
            agents = Agents { uses: env, topology, control_cache, keys, agent_names, replicas, control, reader; }
            erasure = Erasure { uses: env, options, topology, rpc, control_cache, keys, replicas, control, reader,
                storage, agents; defaults: progress; }
            approvals = Approvals { uses: topology, control_cache, replicas, reader; defaults: hook_history; }
            auth = Auth { uses: env, host_status, control_cache, control, agents, approvals;
                defaults: tokens, tickets, sessions, admin_keys; }
            holds = Holds { uses: env, options, topology, control_cache, replicas, control, reader; }
            membership = Membership { uses: env, options, topology, keyring, clock_monitor, host_status, rpc,
                control_cache, keys, context, replicas, control, signer; owns: started, cluster_id, initial_members;
                defaults: stop_reason, stop_requested, discovery, bootstrap_responders, ready_learners, round_trips, lag; }
            policy = Policies { uses: topology, compile_cache, control_cache, control, reader;
                defaults: draft_semaphore; }
            quota = Quota { uses: env, options, topology, control_cache, replicas, control, reader, holds;
                defaults: shortfall_lookups; }
            notifications = Notifications { uses: env, options, topology, keyring, control_cache, replicas, control,
                reader, segment_writer, quota; defaults: webhook_limiter; }
            tenants = Tenants { uses: env, topology, control_cache, replicas, control, agents, erasure; }
            splits = Splits { uses: env, topology, agent_names, replicas, control; defaults: control_state_copies,
                progress; }
            router = Router { uses: env, options, topology, compile_cache, control_cache, context, replicas, control,
                reader, signer, proofs, quota, active_tenants; defaults: forwarded; }
            stats = Stats { uses: env, options, topology, rpc, control_cache, replicas, reader,
                segment_writer, agents; defaults: sla, refusals, refusals_erased_through; }
            ban_sharing = BanSharing { uses: env, topology, rpc; defaults: bans; }
            cluster_keys = ClusterKeys { uses: control, auth, repository; defaults: generation_lock, rotation_lock; }
            backups = Backups { uses: env, options, topology, rpc, keys, replicas, control, storage;
                owns: repository, started_at; defaults: verification; }
            checksums = Checksums { uses: env, rpc, replicas; defaults: comparisons; }
            upgrades = Upgrades { uses: control, checksums; }
        }
        replicas_for_clock.get_or_init(|| Arc::downgrade(&replicas));
        let decider = Decider::new(router.clone());
        features! {
            handles = NodeHandles { uses: env, options, topology, keyring, host_status, rpc, supervision, control_cache,
                keys, context, replicas, repair, control, reader, signer, proofs, rotation, segment_writer, storage,
                agents, erasure, approvals, auth, holds, membership, policy, quota, notifications, tenants, splits,
                router, stats, ban_sharing, cluster_keys, backups, checksums, upgrades; owns: decider;
                defaults: rpc_handlers; }
        }
        handles
    }

    /// Builds the service that handles RPCs from other nodes. Also registers the handlers with the
    /// RPC client, so that requests from this node to itself can bypass the network.
    pub(super) fn peer_service(&self, was_member: bool) -> Arc<PeerService> {
        let control_cache = self.control_cache.clone();
        let topology = self.topology.clone();
        let mut handlers =
            RpcHandlers::new(move |from, data_scope| admits_request(&control_cache, &topology, from, data_scope));
        repair::register_rpcs(&self.repair, &mut handlers);
        control_sync::register_rpcs(&self.control, &mut handlers);
        reader::register_rpcs(&self.reader, &mut handlers);
        proofs::register_rpcs(&self.proofs, &mut handlers);
        key_rotation::register_rpcs(&self.rotation, &mut handlers);
        segment_writer::register_rpcs(&self.segment_writer, &mut handlers);
        storage::register_rpcs(&self.storage, &mut handlers);
        agents::register_rpcs(&self.agents, &mut handlers);
        erasure::register_rpcs(&self.erasure, &mut handlers);
        approvals::register_rpcs(&self.approvals, &mut handlers);
        auth::register_rpcs(&self.auth, &mut handlers);
        holds::register_rpcs(&self.holds, &mut handlers);
        membership::register_rpcs(&self.membership, &mut handlers);
        quota::register_rpcs(&self.quota, &mut handlers);
        notifications::register_rpcs(&self.notifications, &mut handlers);
        split::register_rpcs(&self.splits, &mut handlers);
        route::register_rpcs(&self.router, &mut handlers);
        stats::register_rpcs(&self.stats, &mut handlers);
        bans::register_rpcs(&self.ban_sharing, &mut handlers);
        cluster_keys::register_rpcs(&self.cluster_keys, &mut handlers);
        backup::register_rpcs(&self.backups, &mut handlers);
        checksums::register_rpcs(&self.checksums, &mut handlers);
        upgrade::register_rpcs(&self.upgrades, &mut handlers);
        let handlers = self.rpc_handlers.get_or_init(|| Arc::new(handlers)).clone();
        self.rpc.handlers.get_or_init(|| Arc::downgrade(&handlers));
        Arc::new(PeerService {
            replicas: self.replicas.clone(),
            membership: self.membership.clone(),
            handlers,
            was_member,
        })
    }

    /// Builds the service that the client listeners use. It contains the API handlers of all
    /// subsystems, plus any handlers that `register_extra` registers.
    pub fn service(&self, register_extra: impl FnOnce(&mut Handlers)) -> ClusterService {
        let control = self.control.clone();
        let read_barrier: ReadBarrier =
            Box::new(move |availability| Box::pin(barrier::pass(control.clone(), availability)));
        let mut handlers = Handlers::new(self.topology.clone(), read_barrier);
        reader::register(&self.reader, &mut handlers);
        proofs::register(&self.proofs, &mut handlers);
        key_rotation::register(&self.rotation, &mut handlers);
        storage::register(&self.storage, &mut handlers);
        agents::register(&self.agents, &mut handlers);
        erasure::register(&self.erasure, &mut handlers);
        approvals::register(&self.approvals, &mut handlers);
        auth::register(&self.auth, &mut handlers);
        holds::register(&self.holds, &mut handlers);
        membership::register(&self.membership, &mut handlers);
        policy::register(&self.policy, &mut handlers);
        quota::register(&self.quota, &mut handlers);
        notifications::register(&self.notifications, &mut handlers);
        tenants::register(&self.tenants, &mut handlers);
        stats::register(&self.stats, self.decider.clone(), &mut handlers);
        report::register(&Arc::new(Reports { stats: self.stats.clone(), proofs: self.proofs.clone() }), &mut handlers);
        let configurations = ConfigurationServices {
            control: self.control.clone(),
            agents: self.agents.clone(),
            auth: self.auth.clone(),
            notifications: self.notifications.clone(),
            policy: self.policy.clone(),
        };
        configuration::register(&Arc::new(configurations), &mut handlers);
        backup::register(&self.backups, &mut handlers);
        checksums::register(&self.checksums, &mut handlers);
        upgrade::register(&self.upgrades, &mut handlers);
        register_extra(&mut handlers);
        ClusterService {
            decider: self.decider.clone(),
            quota: self.quota.clone(),
            approvals: self.approvals.clone(),
            stats: self.stats.clone(),
            membership: self.membership.clone(),
            auth: self.auth.clone(),
            reader: self.reader.clone(),
            proofs: self.proofs.clone(),
            handlers: Arc::new(handlers),
        }
    }
}

/// Returns the function with which the clock monitor looks up the control group's voters. The result is
/// empty until `replicas` is set and after the node has stopped.
fn control_voters(replicas: Arc<OnceLock<Weak<LocalReplicas>>>) -> Voters {
    Box::new(move || match replicas.get().and_then(Weak::upgrade) {
        Some(replicas) => replicas.voters(GroupId::CONTROL),
        None => Vec::new(),
    })
}
