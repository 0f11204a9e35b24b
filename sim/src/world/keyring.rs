//! Simulates a machine's keyring file. The file is replaced atomically. It is stored separately
//! from the node's data, so it survives the loss of the data disk.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit::keys::Keyring;
use nethical_audit::keys::recovery::RecoveryKey;
use nethical_audit::keys::shared::SharedKeys;
use nethical_env::{Clock, KeyringFile};

use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::world::CLUSTER;

/// Time that it takes to rewrite the file.
const REWRITE_TIME: Duration = Duration::from_millis(8);

/// Returns the cluster's recovery key.
pub fn recovery_key(seed: u64) -> RecoveryKey {
    RecoveryKey(rng::seed_of(seed, "recovery key"))
}

/// A simulated keyring file. Clones share the same contents.
#[derive(Clone)]
pub struct SimKeyring {
    held: Arc<Mutex<Keyring>>,
    /// The seeds (private keys) of all cosigning keys that were ever written to the file.
    cosigning_seeds: Arc<Mutex<Vec<[u8; 32]>>>,
    clock: SimClock,
}

impl SimKeyring {
    /// Creates the keyring that `nethical init` would give to a node. Its first keys are derived from
    /// `seed`. `shared` is empty, except after a restore.
    pub fn new(seed: u64, shared: SharedKeys, clock: SimClock) -> Self {
        let held = Keyring {
            cluster: CLUSTER.to_owned(),
            id: rng::seed_of(seed, "keyring id"),
            first_key: rng::seed_of(seed, "key-encryption key"),
            first_recovery_public_key: recovery_key(seed).public_key(),
            shared,
            ..Keyring::default()
        };
        Self { held: Arc::new(Mutex::new(held)), cosigning_seeds: Arc::default(), clock }
    }

    /// Stores the cluster id that a new node receives with its keys when it joins.
    pub fn bind(&self, cluster_id: Option<[u8; 32]>) {
        self.held.lock().cluster_id = cluster_id;
    }

    /// Returns the current contents of the file.
    pub fn read(&self) -> Keyring {
        self.held.lock().clone()
    }

    /// Returns the seeds (private keys) of all cosigning keys that were ever written to the file.
    pub fn cosigning_seeds(&self) -> Vec<[u8; 32]> {
        self.cosigning_seeds.lock().clone()
    }
}

impl KeyringFile for SimKeyring {
    fn set_cosigning_seed(&self, seed: Option<[u8; 32]>) -> BoxFuture<'static, std::io::Result<()>> {
        let file = self.clone();
        async move {
            file.clock.sleep(REWRITE_TIME).await;
            file.held.lock().cosigning_seed = seed;
            file.cosigning_seeds.lock().extend(seed);
            Ok(())
        }
        .boxed()
    }

    fn set_shared_keys(&self, encoded: Vec<u8>) -> BoxFuture<'static, std::io::Result<()>> {
        let file = self.clone();
        async move {
            file.clock.sleep(REWRITE_TIME).await;
            file.held.lock().shared = SharedKeys::from_bytes(&encoded)?;
            Ok(())
        }
        .boxed()
    }

    fn set_cluster_id(&self, cluster_id: [u8; 32]) -> BoxFuture<'static, std::io::Result<()>> {
        let file = self.clone();
        async move {
            file.clock.sleep(REWRITE_TIME).await;
            file.held.lock().cluster_id = Some(cluster_id);
            Ok(())
        }
        .boxed()
    }
}
