//! The decision path on the leader of a partition: actor → propose → apply → reply.

use std::sync::Arc;

use nethical_env::Env;
use nethical_protocol::error::Problem;

use crate::decide::keys::Keys;
use crate::decide::observers::Observers;
use crate::rules::cache::Rules;
use crate::rules::compiled::Prepared;
use crate::runtime::backup_state::BackupState;
use crate::runtime::log_time::{self, ClockMonitor};
use crate::runtime::machine::MachineStatus;
use crate::runtime::options::Options;
use crate::runtime::topology::TopologyWatch;

pub mod actor;
pub mod apply;
pub mod keys;
pub mod observers;
pub mod propose;
pub mod replica;
pub mod reply;
pub mod ring_keys;

/// Node-wide handles that a partition leader needs to make decisions.
pub struct LeaderContext {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub prepared: Arc<Prepared>,
    pub clock_monitor: Arc<ClockMonitor>,
    pub machine: Arc<MachineStatus>,
    pub backup: Arc<BackupState>,
    pub rules: Arc<Rules>,
    pub keys: Arc<Keys>,
    pub observers: Arc<Observers>,
}

impl LeaderContext {
    /// Returns an error if this node's clock disagrees with a majority of the other nodes. Request
    /// ids that this node's listeners generate contain a timestamp, so they would be refused as too
    /// old or as dated in the future.
    pub fn check_clock(&self) -> Result<(), Problem> {
        let Some(off_ms) = self.clock_monitor.skew_ms(&*self.env.clock, self.topology.size()) else { return Ok(()) };
        Err(log_time::off(off_ms))
    }
}
