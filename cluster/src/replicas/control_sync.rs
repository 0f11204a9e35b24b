//! Commits configuration changes to the control group, and distributes them to every partition.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_env::Env;
use nethical_protocol::ids::NodeId;

use crate::control::state::cache::ControlCache;
use crate::control::state::compile_cache::CompileCache;
use crate::control::state::transfer::PageSource;
use crate::control::state::validation::Validator;
use crate::replicas::LocalReplicas;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::log_time::ClockMonitor;
use crate::runtime::options::Options;
use crate::runtime::rpc::{PendingResponse, Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;
use messages::{
    ChangeRequestV1, ChangeResponseV1, FetchControlRequestV1, FetchControlResponseV1, KIND_NEW_REVISION,
    PendingAcksRequestV1, PendingAcksResponseV1,
};
use rate_limits::RateLimits;
use volatile_state::PartitionProgress;

pub mod backup_check;
pub(crate) mod barrier;
pub mod change;
pub(crate) mod compact;
pub mod messages;
pub mod propagate;
mod rate_limits;
pub(crate) mod volatile_state;

/// Maximum number of tenants that are queued for automatic creation.
const REQUESTED_TENANTS_MAX: usize = 256;

/// A node's client for the control group. It commits changes and fetches the control state.
pub struct ControlClient {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub keyring: Arc<LiveKeyring>,
    pub compile_cache: Arc<CompileCache>,
    pub clock_monitor: Arc<ClockMonitor>,
    pub rpc: Arc<Rpc>,
    pub control_cache: Arc<ControlCache>,
    pub replicas: Arc<LocalReplicas>,
    pub(crate) requested_tenants: Mutex<Vec<String>>,
    /// The control revisions that partitions and nodes have reported. Used only while this node
    /// leads the control group.
    pub partition_progress: PartitionProgress,
    /// Per-tenant rate limits on configuration changes. Used only while this node leads the control
    /// group.
    pub rate_limits: RateLimits,
    /// Serves the configuration to other nodes. Used only while this node leads the control group.
    pub page_source: PageSource,
    /// Notified when a tenant is queued for creation.
    pub tenant_requested: Notify,
    /// Notified when the control group has new events.
    pub revision_announced: Notify,
    /// See [`Validator::unreserved_semaphore`].
    pub(crate) validation_semaphore: tokio::sync::Mutex<()>,
    /// Limits the read barriers of this node to one fetch at a time.
    pub(crate) barrier_semaphore: tokio::sync::Mutex<()>,
}

impl ControlClient {
    /// Returns the validator for untrusted policy text.
    pub fn validator(&self) -> Validator<'_> {
        let sandbox = &*self.env.policy_sandbox;
        Validator {
            sandbox,
            compile_cache: &self.compile_cache,
            unreserved_semaphore: &self.validation_semaphore,
            is_draft: false,
        }
    }

    /// Returns the validator for policy text that is only tested.
    pub fn draft_validator(&self) -> Validator<'_> {
        Validator { is_draft: true, ..self.validator() }
    }

    /// Queues a tenant for creation in the background, in a cluster that creates tenants
    /// automatically. The request is dropped if the queue is full.
    pub fn request_tenant_creation(&self, name: &str) {
        let mut requested = self.requested_tenants.lock();
        if requested.len() < REQUESTED_TENANTS_MAX && !requested.iter().any(|queued| queued == name) {
            requested.push(name.to_owned());
            self.tenant_requested.notify_one();
        }
    }

    /// Removes and returns the names of all tenants that are queued for creation.
    pub fn take_requested_tenants(&self) -> Vec<String> {
        std::mem::take(&mut *self.requested_tenants.lock())
    }
}

rpcs! {
    ControlClient, KIND_NEW_REVISION => handle_new_revision;
    49: FetchControlRequestV1 => FetchControlResponseV1;
    51: ChangeRequestV1 => ChangeResponseV1;
    238: PendingAcksRequestV1 => PendingAcksResponseV1;
}

fn handle_new_revision(client: &Arc<ControlClient>, _: NodeId, _: &[u8]) -> PendingResponse {
    client.revision_announced.notify_one();
    None
}
