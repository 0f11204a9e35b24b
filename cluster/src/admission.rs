//! Admission control across nodes: address bans and fairness between tenants.

use std::sync::Arc;

use nethical_env::Env;

use crate::admission::bans::{Bans, BansV1};
use crate::admission::fairness::LoadReportRequestV1;
use crate::admission::floods::{Floods, LoadReportV1};
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;

pub mod bans;
pub mod fairness;
pub mod floods;
pub mod gossip;

/// The admission control state that this node exchanges with other nodes.
pub struct AdmissionState {
    pub env: Env,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    /// Client addresses that are temporarily banned from the listeners.
    pub bans: Arc<Bans>,
    /// The load that each tenant puts on this node's listeners.
    pub floods: Arc<Floods>,
}

rpcs! {
    AdmissionState;
    116: BansV1 => BansV1;
    118: LoadReportRequestV1 => LoadReportV1;
}
