//! Admission control across nodes: banned addresses, and fairness between tenants.

use std::sync::Arc;

use nethical_world::World;

use crate::admission::bans::{Bans, BansV1};
use crate::admission::fairness::CrowdRequestV1;
use crate::admission::floods::Floods;
use crate::runtime::rpc::{Rpc, RpcHandlers};
use crate::runtime::topology::TopologyWatch;

pub mod bans;
pub mod fairness;
pub mod floods;
pub mod gossip;

/// The state of admission control that nodes share.
pub struct AdmissionState {
    pub world: World,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    /// Addresses that the doors ignore.
    pub bans: Arc<Bans>,
    /// Load of each tenant at the doors.
    pub floods: Arc<Floods>,
}

/// Registers the handlers of its requests from other nodes.
pub fn register_rpcs(admission: &Arc<AdmissionState>, handlers: &mut RpcHandlers) {
    handlers.add::<CrowdRequestV1>(admission).add::<BansV1>(admission);
}
