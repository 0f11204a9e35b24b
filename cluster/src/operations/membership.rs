//! API handlers and background tasks for cluster members, homes and replica placement.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;

use crate::audit::signing::CheckpointSigner;
use crate::control::state::cache::ControlCache;
use crate::decide::LeaderContext;
use crate::decide::keys::EncryptionKeys;
use crate::replicas::LocalReplicas;
use crate::replicas::control_sync::ControlClient;
use crate::runtime::api::Handlers;
use crate::runtime::bootstrap::{self, StopReason};
use crate::runtime::host_status::HostStatus;
use crate::runtime::initial_members;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::log_time::ClockMonitor;
use crate::runtime::node_report::{NodeReportV1, ReportRequestV1};
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;
use join::ReadyLearners;
use lag::LagMonitor;
use messages::{
    BootstrapRequestV1, BootstrapResponseV1, BootstrappedRequestV1, BootstrappedResponseV1, ConfirmClockRequestV1,
    ConfirmClockResponseV1, JoinRequestV2, JoinResponseV2, PeerPollRequestV1, PeerPollResponseV1, ProbeRequestV1,
    ProbeResponseV1, ReplicasRequestV1, ReplicasResponseV1, SettingsRequestV1, SettingsResponseV1, TopologyRequestV1,
};
use round_trips::RoundTripMonitor;
use seeds::Discovery;
use status::status_for;

pub(crate) mod bootstrap_record;
pub(crate) mod clock_probes;
mod diagnosis;
mod drain;
pub mod health;
mod homes;
mod initial_topology;
mod join;
mod lag;
mod leadership;
pub(crate) mod maintenance;
mod members;
pub mod messages;
pub mod new_nodes;
mod partition_loss;
mod placements;
mod readiness;
pub(crate) mod rebalance;
pub(crate) mod removal;
pub mod report;
mod round_trips;
pub(crate) mod seeds;
mod status;
pub(crate) mod voters;

/// Manages the members of the cluster and the placement of replicas.
pub struct Membership {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub keyring: Arc<LiveKeyring>,
    /// The cluster id. It is set once this node learns it from its keyring, its disk or the
    /// bootstrap record.
    pub cluster_id: Arc<OnceLock<[u8; 32]>>,
    /// The [nodes](initial_members) with which this node may create the cluster. `None` if it does not have
    /// that permission, or no longer has it.
    pub initial_members: Mutex<Option<Vec<RingNode>>>,
    /// The results of discovery at the seed addresses.
    pub discovery: Discovery,
    pub clock_monitor: Arc<ClockMonitor>,
    pub host_status: Arc<HostStatus>,
    pub rpc: Arc<Rpc>,
    pub control_cache: Arc<ControlCache>,
    pub keys: Arc<EncryptionKeys>,
    pub context: Arc<LeaderContext>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub signer: Arc<CheckpointSigner>,
    /// Set if the node must not keep running, for example because its configuration contradicts the
    /// bootstrap record. Setting it makes the process exit.
    pub stop_reason: watch::Sender<Option<StopReason>>,
    /// Set once the node has been asked to stop; see [`Membership::drain`].
    pub stop_requested: AtomicBool,
    /// The peers that responded to this node's latest request for the bootstrap record.
    pub bootstrap_responders: Mutex<Vec<NodeId>>,
    /// For each Raft group that this node leads, the learners (non-voting replicas) that have
    /// reported that they are ready to become voters.
    pub ready_learners: ReadyLearners,
    /// Round-trip times to the other nodes.
    pub round_trips: RoundTripMonitor,
    /// Tracks which voters lag in the groups that this node leads.
    pub lag: LagMonitor,
    /// When this node started, as monotonic time and as nanoseconds since the Unix epoch.
    pub started: (Duration, u64),
}

/// Registers the API handlers for cluster status, members, homes and partitions.
pub fn register(membership: &Arc<Membership>, handlers: &mut Handlers) {
    use {GroupOperation::*, MemberOperation::*};
    handlers
        .for_feature(membership)
        .on(|membership, caller, GetStatus {}| status_for(membership, caller))
        .on(async |membership, _, ListMembers {}| Ok(members::list(membership).await))
        .on(async |membership, _, ConfirmClock {}| Ok(clock_probes::confirm_clock(&membership).await))
        .on(|membership, by, DrainMember { node, body }| members::execute(membership, by, node, Drain, body.dry_run))
        .on(|membership, by, UndrainMember { node, body }| {
            members::execute(membership, by, node, Undrain, body.dry_run)
        })
        .on(|membership, by, RemoveMember { node, body }| members::execute(membership, by, node, Leave, body.dry_run))
        .on(members::forget)
        .on(|membership, by, ReplaceMember { node, body }| {
            members::execute(membership, by, node, Replace { with: body.with }, body.dry_run)
        })
        .on(async |membership, _, ListHomes {}| Ok(homes::list(&membership)))
        .on(homes::create)
        .on(homes::change)
        .on(homes::delete)
        .on(|membership, _, ListPartitions { query }| placements::list(membership, query))
        .on(|membership, by, MovePartition { partition: group, body: MoveRequest { to, from, dry_run } }| {
            placements::execute(membership, by, group, Move { to, from }, dry_run)
        })
        .on(|membership, by, CancelMove { partition: group, body }| {
            placements::execute(membership, by, group, Cancel, body.dry_run)
        })
        .on(|membership, by, ReleasePartition { partition: group, body }| {
            placements::execute(membership, by, group, Release, body.dry_run)
        });
}

impl Membership {
    /// Validates a bootstrap record, saves it to disk and applies it to this node.
    ///
    /// # Errors
    /// Fails if the record cannot be saved, or if it does not match this node's configuration or
    /// cluster id. After a mismatch, the node must stop.
    pub async fn adopt_bootstrap_record(&self, response: BootstrapResponseV1) -> Result<(), StopReason> {
        let BootstrapResponseV1 { record, is_new_cluster } = response;
        let mut differences = bootstrap::differences(&record, &self.options);
        differences.extend(bootstrap::cluster_id_mismatch(&record, self.cluster_id.get()));
        bootstrap::check_no_differences(&differences)?;

        // This node may have been set up again from an unused copy of its directory. With both the record
        // and the permission, it could bootstrap a second control group.
        if !is_new_cluster {
            self.revoke_permission_to_create().await?;
        }
        nethical_env::fault_point(&*self.env.clock, "bootstrap.save").await;
        bootstrap::save(&self.env.disk, &record).await?;
        self.env.transport.set_cluster_id(*self.cluster_id.get_or_init(|| record.cluster_id));
        self.topology.set_bootstrap_record(record);

        if is_new_cluster && self.options.restored_cluster_id.is_none() {
            tracing::warn!(
                "creating a new, empty cluster, without holds, API keys, limits or audit records. If this is not the \
                 first start, the node has lost its data: stop it, and attach its disk or restore a backup"
            );
        }
        Ok(())
    }

    /// Durably gives up the permission to create the cluster.
    async fn revoke_permission_to_create(&self) -> std::io::Result<()> {
        *self.initial_members.lock() = None;
        initial_members::remove(&*self.env.disk).await
    }
}

rpcs! {
    Membership;
    52 on Heartbeat via Never: ProbeRequestV1 => ProbeResponseV1;
    53: PeerPollRequestV1 => PeerPollResponseV1;
    54: BootstrappedRequestV1 => Option<BootstrappedResponseV1>;
    57: ReportRequestV1 => NodeReportV1;
    59: BootstrapRequestV1 => Option<BootstrapResponseV1>;
    109 via Never: JoinRequestV2 => JoinResponseV2;
    110: ReplicasRequestV1 => ReplicasResponseV1;
    111: TopologyRequestV1 => Option<Topology>;
    130: SettingsRequestV1 => Option<SettingsResponseV1>;
    182: ConfirmClockRequestV1 => ConfirmClockResponseV1;
}

impl BootstrapRequestV1 {
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> Option<BootstrapResponseV1> {
        let record = membership.topology.bootstrap_record().as_deref().cloned()?;
        let is_new_cluster = membership.initial_members.lock().is_some() && !membership.topology.is_current();
        Some(BootstrapResponseV1 { record, is_new_cluster })
    }
}
