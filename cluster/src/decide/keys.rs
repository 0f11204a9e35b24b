//! Gives the leader of a partition what it needs to seal bodies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nethical_audit::body::{COMMAND_ID_BYTES, command_id};
use nethical_env::Env;

use crate::decide::ring_keys::KekStore;
use crate::runtime::options::Options;

/// The keys and ids under which this node seals bodies.
pub struct Keys {
    pub env: Env,
    pub options: Arc<Options>,
    /// Key-encryption keys of the groups on this node. Subjects' keys are encrypted under them.
    pub ring_keys: KekStore,
    pub(crate) process_random: u64,
    pub(crate) sealed_bodies: AtomicU64,
}

impl Keys {
    /// Unique id for an encrypted body.
    pub fn command_id(&self) -> [u8; COMMAND_ID_BYTES] {
        let counter = self.sealed_bodies.fetch_add(1, Ordering::Relaxed);
        command_id(self.options.node.0, self.process_random, counter)
    }
}
