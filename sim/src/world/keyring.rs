//! A machine's keyring file. It is separate from the node's data, so that the loss of the data disk
//! does not affect it, and it is replaced atomically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit::keys::Keyring;
use nethical_env::{Clock, KeyringFile, KeyringSeed};
use nethical_protocol::ids::NodeId;

use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::world::CLUSTER;

/// Duration of rewriting the file.
const REPLACED_IN: Duration = Duration::from_millis(8);

/// Returns the seed of the first key with which a node vouches in the run with this seed.
pub fn first_cosigning_seed(seed: u64, node: NodeId) -> [u8; 32] {
    rng::seed_of(seed, &format!("cosigning seed of {node}"))
}

/// The file. Clones share it.
#[derive(Clone)]
pub struct SimKeyring {
    held: Arc<Mutex<Keyring>>,
    clock: SimClock,
}

impl SimKeyring {
    /// Creates a node's first keys. All nodes share the cluster's keys, and all keys depend on the
    /// seed.
    pub fn new(seed: u64, node: NodeId, clock: SimClock) -> Self {
        let held = Keyring {
            cluster: CLUSTER.to_owned(),
            cluster_id: rng::seed_of(seed, "cluster id"),
            ring_keys: BTreeMap::from([(1, rng::seed_of(seed, "key-encryption key"))]),
            signing_seed: Some(rng::seed_of(seed, "signing seed")),
            cosigning_seed: Some(first_cosigning_seed(seed, node)),
            bootstrapped: false,
        };
        Self { held: Arc::new(Mutex::new(held)), clock }
    }

    /// Returns the keyring in the file.
    pub fn read(&self) -> Keyring {
        self.held.lock().clone()
    }
}

impl KeyringFile for SimKeyring {
    fn drop_seed(&self, seed: KeyringSeed) -> BoxFuture<'static, std::io::Result<()>> {
        let file = self.clone();
        async move {
            file.clock.sleep(REPLACED_IN).await;
            let mut held = file.held.lock();
            match seed {
                KeyringSeed::Cluster => held.signing_seed = None,
                KeyringSeed::Own => held.cosigning_seed = None,
            }
            Ok(())
        }
        .boxed()
    }

    fn mark_bootstrapped(&self) -> BoxFuture<'static, std::io::Result<()>> {
        let file = self.clone();
        async move {
            file.clock.sleep(REPLACED_IN).await;
            file.held.lock().bootstrapped = true;
            Ok(())
        }
        .boxed()
    }
}
