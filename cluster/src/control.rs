//! Commits configuration changes to the control group, and distributes them to every partition.
//!
//! The *control group* is the Raft group that stores the cluster's *control state*: tenants,
//! policies, limits, holds, credentials and membership. Each change to that state gets a sequence
//! number, called its *control revision*.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_env::Env;
use nethical_protocol::ids::NodeId;

use crate::control::leader_memory::PartitionProgress;
use crate::control::messages::{
    AwaitingRequestV1, AwaitingResponseV1, ChangeRequestV1, ChangeResponseV1, FetchRulesRequestV1,
    FetchRulesResponseV1, KIND_NUDGE,
};
use crate::control::rate_limits::RateLimits;
use crate::replicas::LocalReplicas;
use crate::rules::cache::Rules;
use crate::rules::compiled::Prepared;
use crate::rules::transfer::PageSource;
use crate::rules::validation::Validator;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::log_time::ClockMonitor;
use crate::runtime::options::Options;
use crate::runtime::rpc::{PendingResponse, Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;

pub mod backed_up;
pub mod change;
pub mod compact;
pub mod leader_memory;
pub mod messages;
pub mod rate_limits;
pub mod sync;

/// Maximum number of tenants that are queued for automatic creation.
const TENANTS_ASKED_MAX: usize = 256;

/// A node's client for the control group. It commits changes and fetches the control state.
pub struct ControlClient {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub keyring: Arc<LiveKeyring>,
    pub prepared: Arc<Prepared>,
    pub clock_monitor: Arc<ClockMonitor>,
    pub rpc: Arc<Rpc>,
    pub rules: Arc<Rules>,
    pub replicas: Arc<LocalReplicas>,
    pub(crate) asked_tenants: Mutex<Vec<String>>,
    /// The control revisions that partitions and nodes have reported. Used only while this node
    /// leads the control group.
    pub heard: PartitionProgress,
    /// Per-tenant rate limits on configuration changes. Used only while this node leads the control
    /// group.
    pub rate_limits: RateLimits,
    /// Serves the configuration to other nodes. Used only while this node leads the control group.
    pub pages: PageSource,
    /// Notified when a tenant is queued for creation.
    pub tenants_wanted: Notify,
    /// Notified when the control group has new events.
    pub nudged: Notify,
    /// See [`Validator::unreserved_slot`].
    pub(crate) validation_slot: tokio::sync::Mutex<()>,
}

impl ControlClient {
    /// Returns the validator for untrusted policy text.
    pub fn validator(&self) -> Validator<'_> {
        let sandbox = &*self.env.policy_sandbox;
        Validator { sandbox, prepared: &self.prepared, unreserved_slot: &self.validation_slot, is_draft: false }
    }

    /// Returns the validator for policy text that is only tested.
    pub fn draft_validator(&self) -> Validator<'_> {
        Validator { is_draft: true, ..self.validator() }
    }

    /// Queues a tenant for creation in the background, in a cluster that creates tenants
    /// automatically. The request is dropped if the queue is full.
    pub fn request_tenant_creation(&self, name: &str) {
        let mut asked = self.asked_tenants.lock();
        if asked.len() < TENANTS_ASKED_MAX && !asked.iter().any(|known| known == name) {
            asked.push(name.to_owned());
            self.tenants_wanted.notify_one();
        }
    }

    /// Removes and returns the names of all tenants that are queued for creation.
    pub fn take_requested_tenants(&self) -> Vec<String> {
        std::mem::take(&mut *self.asked_tenants.lock())
    }
}

rpcs! {
    ControlClient, KIND_NUDGE => handle_nudge;
    49: FetchRulesRequestV1 => FetchRulesResponseV1;
    51: ChangeRequestV1 => ChangeResponseV1;
    238: AwaitingRequestV1 => AwaitingResponseV1;
}

fn handle_nudge(client: &Arc<ControlClient>, _: NodeId, _: &[u8]) -> PendingResponse {
    client.nudged.notify_one();
    None
}
