//! Bans of client addresses, which the nodes share with each other.

use std::sync::Arc;

use nethical_env::Env;

use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;
use table::{Bans, BansV1};

pub(crate) mod gossip;
pub mod table;

/// The handles that this node needs to exchange its bans with other nodes.
pub struct BanSharing {
    pub env: Env,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    /// Client addresses that are temporarily banned from the listeners.
    pub bans: Arc<Bans>,
}

rpcs! {
    BanSharing;
    116: BansV1 => BansV1;
}
