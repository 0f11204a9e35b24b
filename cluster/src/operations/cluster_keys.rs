//! Generates, distributes and rotates the master key and the backup key of each home.
//!
//! A node that generates a key first has the other nodes fetch it, and then commits a
//! [`KeyRecord`] that lists it. Each node starts to use the key when it sees that record. A node
//! that lacks a key fetches it from a peer. See docs/design/keys.md.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;

use nethical_audit::keys::keyring::{FIRST_KEY_ID, parse_kek};
use nethical_audit::keys::shared::{CertificateAuthority, KeyRecord, MASTER, SharedKey};
use nethical_audit::keys::{KEY_BYTES, recovery};
use nethical_env::timeout;
use nethical_protocol::api::{KeyRotation, RotateMasterKey, RotatedKeys};
use nethical_protocol::control::Author;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_protocol::topology::{MemberState, Topology};

use crate::control::residency::may_have_keys;
use crate::control::state::{ControlCommandV1, invalid};
use crate::governance::auth::{Auth, sessions};
use crate::operations::backup::repository::{BackupResult, Repository};
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::barrier;
use crate::replicas::control_sync::change::{await_revision, submit_change, submit_change_as};
use crate::runtime::api::Handlers;
use crate::runtime::message::message;
use crate::runtime::rpc::{REQUEST_TIMEOUT, rpcs};

/// Interval at which a node compares its keys with the records, if nothing changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for fetching keys from one peer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for generating and activating one key on another node.
const GENERATE_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates the successor of a certificate authority.
pub type NextCa = fn(&CertificateAuthority) -> Result<CertificateAuthority, String>;

/// Keeps this node's keyring in step with the cluster.
pub struct ClusterKeys {
    pub control: Arc<ControlClient>,
    pub auth: Arc<Auth>,
    /// The backup, or `None` if this node has no backup configured.
    pub repository: Option<Repository>,
    /// Locked while this node generates a key.
    pub(crate) generation_lock: tokio::sync::Mutex<()>,
    /// Locked while this node handles a request to rotate all keys.
    pub(crate) rotation_lock: tokio::sync::Mutex<()>,
}

message! {
    /// Requests the keys that the sender may have and does not have yet.
    struct FetchKeysRequestV1 {
        /// The ids of the sender's keys.
        pub known_ids: BTreeSet<u32>,
    }

    /// Keys by their ids.
    struct FetchKeysResponseV1 {
        /// The keys.
        pub keys: BTreeMap<u32, SharedKey>,
    }

    /// Asks a node to fetch the sender's new keys, and to use those that have been activated.
    struct SyncKeysRequestV1 {}

    /// The keys of a node after it has synchronized.
    struct SyncKeysResponseV1 {
        /// The ids of the keys that the node has stored durably.
        pub stored: BTreeSet<u32>,
        /// The ids of the keys with which the node encrypts new data.
        pub active: BTreeSet<u32>,
    }

    /// Asks a node within a home's residency to rotate the home's backup key.
    struct RotateHomeKeyRequestV1 {
        /// The name under which the home's keys are recorded.
        pub home: String,
        /// Id of the credential that requested the rotation.
        pub credential: String,
    }

    /// The result of rotating a home's backup key.
    struct RotateHomeKeyResponseV1 {
        /// The reason why the rotation failed, if it did.
        pub problem: Option<String>,
    }
}

rpcs! {
    ClusterKeys;
    223 via Never: FetchKeysRequestV1 => FetchKeysResponseV1;
    224 via Never: SyncKeysRequestV1 => SyncKeysResponseV1;
    225 via Never: RotateHomeKeyRequestV1 => RotateHomeKeyResponseV1;
}

/// Registers the API handler that rotates the keys. This crate cannot create certificates itself.
pub fn register(keys: &Arc<ClusterKeys>, handlers: &mut Handlers, next_ca: NextCa) {
    handlers
        .for_feature(keys)
        .on(move |keys, caller, RotateMasterKey { body }| rotate_all_keys(keys, caller, body, next_ca));
}

/// Returns the members that may have the keys of `home`.
fn key_holders(topology: &Topology, home: &str) -> Vec<NodeId> {
    let allowed = topology.current_members().filter(|member| may_have_keys(topology, home, &member.region));
    allowed.map(|member| member.node).collect()
}

impl FetchKeysRequestV1 {
    /// Returns the keys that `from` does not have yet and that data residency allows it to have.
    async fn handle(self, keys: Arc<ClusterKeys>, from: NodeId) -> FetchKeysResponseV1 {
        let topology = keys.control.topology.latest();
        let mut missing_keys = keys.control.keyring.latest().shared.keys.clone();
        missing_keys.retain(|id, key| {
            // A topology that is older than the key may still list a node that was removed before it.
            let is_allowed = key.epoch <= topology.epoch && key_holders(&topology, &key.home).contains(&from);
            sometimes!(!is_allowed, "a key was withheld from a node");
            !self.known_ids.contains(id) && is_allowed
        });
        FetchKeysResponseV1 { keys: missing_keys }
    }
}

impl SyncKeysRequestV1 {
    async fn handle(self, keys: Arc<ClusterKeys>, from: NodeId) -> SyncKeysResponseV1 {
        keys.fetch_from(from).await;
        // After a failure, the response shows which keys are not active here yet.
        let _ = barrier::catch_up(&keys.control).await;
        keys.adopt_records().await;

        let shared = &keys.control.keyring.latest().shared;
        let active = shared.records.values().map(KeyRecord::active_id).collect();
        SyncKeysResponseV1 { stored: shared.keys.keys().copied().collect(), active }
    }
}

impl RotateHomeKeyRequestV1 {
    async fn handle(self, keys: Arc<ClusterKeys>, _: NodeId) -> RotateHomeKeyResponseV1 {
        let rotated = keys.rotate_key(&self.home, &self.credential, None, None).await;
        let problem = match rotated {
            Ok(id) => keys.await_key_in_use(&self.home, id).await,
            Err(problem) => Some(problem.detail),
        };
        RotateHomeKeyResponseV1 { problem }
    }
}

/// Fetches missing keys, and generates the first backup key of each home. Runs until the node stops.
pub async fn run(keys: Arc<ClusterKeys>) {
    let control = &keys.control;
    let mut revision = control.control_cache.watch_revision();
    let mut round_robin_index = 0;
    loop {
        let last_revision = control.control_cache.view().revision();
        let is_complete = keys.adopt_records().await;
        if control.keyring.take_missing_key_flag() || !is_complete {
            round_robin_index += 1;
            keys.fetch_missing(round_robin_index).await;
        }
        if control.topology.is_current() && control.control_cache.check_caught_up().is_ok() {
            keys.recommit_records().await;
            keys.generate_first_keys().await;
        }

        let clock = &*control.env.clock;
        timeout(clock, clock.until_tick(INTERVAL), async {
            drop(revision.wait_for(|latest| *latest > last_revision).await)
        })
        .await;
    }
}

impl ClusterKeys {
    /// Returns the records in the control state that this node should use, but does not use yet.
    fn unadopted_records(&self) -> Vec<KeyRecord> {
        let topology = self.control.topology.latest();
        let region = topology.region(self.control.options.node);
        let keyring = self.control.keyring.latest();
        let is_unadopted =
            |record: &&KeyRecord| !keyring.shared.has_adopted(record) && may_have_keys(&topology, &record.home, region);
        self.control.control_cache.view().key_records().filter(is_unadopted).cloned().collect()
    }

    /// Starts to use the records whose keys this node has. Returns `false` if any record remains.
    async fn adopt_records(&self) -> bool {
        let ControlClient { env, keyring, .. } = &*self.control;
        for record in self.unadopted_records() {
            if let Err(error) = keyring.update(&*env.keyring, |shared| shared.adopt(&record)).await {
                tracing::error!(%error, "cannot write the keyring; retrying");
            }
        }
        self.unadopted_records().is_empty()
    }

    /// Fetches keys from one reachable peer that may have a missing key.
    async fn fetch_missing(&self, round_robin_index: usize) {
        let ControlClient { topology, options, rpc, .. } = &*self.control;
        let mut homes: Vec<String> = self.unadopted_records().into_iter().map(|record| record.home).collect();
        // No record names the missing key, so consider every node that may have the master key.
        if homes.is_empty() {
            homes.push(MASTER.to_owned());
        }
        let peers = homes.iter().flat_map(|home| key_holders(&topology.latest(), home)).unique();
        let peers: Vec<NodeId> = peers.filter(|peer| *peer != options.node && rpc.is_reachable(*peer)).collect();
        if let Some(index) = round_robin_index.checked_rem(peers.len()) {
            self.fetch_from(peers[index]).await;
            self.adopt_records().await;
        }
    }

    /// Adds the keys that `node` offers to the keyring. Does nothing if it does not respond.
    async fn fetch_from(&self, node: NodeId) {
        let ControlClient { env, keyring, rpc, .. } = &*self.control;
        let request = FetchKeysRequestV1 { known_ids: keyring.latest().shared.keys.keys().copied().collect() };
        let Some(response) = rpc.call_any(node, &request, FETCH_TIMEOUT).await else { return };
        if let Err(error) = keyring.update(&*env.keyring, |shared| shared.add(response.keys)).await {
            tracing::error!(%error, "cannot write the keyring; retrying");
        }
    }

    /// Commits the records that this node uses and the control state lacks. This happens after the
    /// restore of a state from before a rotation.
    async fn recommit_records(&self) {
        let keyring = self.control.keyring.latest();
        for local_record in keyring.shared.records.values() {
            let is_uncommitted = self
                .control
                .control_cache
                .view()
                .key_record(&local_record.home)
                .is_none_or(|committed| local_record.extends(committed));
            if is_uncommitted {
                // The next round retries after a failure.
                let _ = submit_change(&self.control, ControlCommandV1::PutKeys(local_record.clone())).await;
            }
        }
    }

    /// Generates a backup key for each home that has none, if this node leads the first of the home's partitions
    /// that it hosts. The control group accepts only one of two concurrent keys.
    async fn generate_first_keys(&self) {
        let ControlClient { topology, replicas, options, .. } = &*self.control;
        if !replicas.backup.is_configured() {
            return;
        }
        let topology = topology.latest();
        for home in topology.homes.iter().map(|home| &home.spec.name) {
            let key_name = topology.backup_key_name(home);
            let has_key = self.control.control_cache.view().key_record(&key_name).is_some()
                || self.control.keyring.latest().shared.records.contains_key(&key_name);
            let mut leaders = topology.partitions_of(home).filter_map(|group| replicas.known_leader(group));
            if !has_key
                && leaders.next() == Some(options.node)
                && let Err(problem) = self.generate_first_key(&topology, &key_name).await
            {
                tracing::debug!(home, %problem, "cannot generate the home's backup key; will retry");
            }
        }
    }

    /// Generates a home's first key. A majority is enough, so that one failed node does not delay the
    /// first backup.
    async fn generate_first_key(&self, topology: &Topology, home: &str) -> Result<(), Problem> {
        let _generating = self.generation_lock.lock().await;
        let keyring = self.control.keyring.latest();
        // Reuse the key of an earlier attempt, so that retries do not fill the keyring.
        let is_unused = |key: &SharedKey| key.home == home && key.epoch == topology.epoch;
        let id = match keyring.shared.keys.iter().find(|(_, key)| is_unused(key)) {
            Some((id, _)) => *id,
            None => self.generate_key(topology, home, None).await?,
        };

        let holders = key_holders(topology, home);
        let nodes_without_key = self.sync_nodes(&holders, |response| response.stored.contains(&id)).await;
        if nodes_without_key.len() * 2 >= holders.len() {
            return Err(key_not_received_error(nodes_without_key[0]));
        }
        self.activate_key(id, "", None).await
    }

    /// Replaces the active key of `home`, and returns the new id.
    async fn rotate_key(
        &self,
        home: &str,
        credential: &str,
        next_ca: Option<NextCa>,
        recovery_public_key: Option<[u8; KEY_BYTES]>,
    ) -> Result<u32, Problem> {
        let _generating = self.generation_lock.lock().await;
        // The request may come from another node, so it has not passed the read barrier.
        barrier::catch_up(&self.control).await?;
        let topology = self.control.topology.latest();
        let holders = key_holders(&topology, home);
        // The keys of another home may have been lost with its nodes, which must not prevent this rotation.
        self.adopt_records().await;
        let is_behind = self.unadopted_records().iter().any(|record| record.home == MASTER || record.home == home);
        if !holders.contains(&self.control.options.node) || is_behind {
            return Err(
                Problem::new(Code::NotReady, "this node does not have the current keys yet").retry_after_ms(500)
            );
        }
        let previous_keyring = self.control.keyring.latest();
        let ca = next_ca.map(|create_ca| create_ca(previous_keyring.ca())).transpose();
        let id =
            self.generate_key(&topology, home, ca.map_err(|message| Problem::new(Code::Internal, message))?).await?;

        if let Some(node) = self.sync_nodes(&holders, |response| response.stored.contains(&id)).await.first() {
            return Err(key_not_received_error(*node));
        }
        // A new CA must be signed by its direct predecessor.
        if self.control.keyring.latest().shared.active_key(home) != previous_keyring.shared.active_key(home) {
            return Err(invalid("another rotation is in progress"));
        }
        self.activate_key(id, credential, recovery_public_key).await.map(|()| id)
    }

    /// Makes all nodes use the activated key `id`. Returns a description of the problem if one does not.
    async fn await_key_in_use(&self, home: &str, id: u32) -> Option<String> {
        let holders = key_holders(&self.control.topology.latest(), home);
        let lagging = self.sync_nodes(&holders, |response| response.active.contains(&id)).await;
        lagging.first().map(|node| format!("node {node} does not use the new key yet"))
    }

    /// Stores all records in the backup. Until then, a new recovery key does not open the backup.
    async fn back_up_records(&self) -> BackupResult<()> {
        let ControlClient { env, topology, control_cache, .. } = &*self.control;
        let (Some(repository), Some(cluster)) = (&self.repository, topology.bootstrap_record()) else { return Ok(()) };
        let owners = repository.owners(Some(&repository.control()), &*env.clock).await?;
        owners.check(cluster.cluster_id, &topology.latest())?;

        let records: Vec<KeyRecord> = control_cache.view().key_records().cloned().collect();
        for record in &records {
            repository.put_key_record(record).await?;
        }
        Ok(())
    }

    /// Stores a new random key in this node's keyring, and returns its id.
    async fn generate_key(
        &self,
        topology: &Topology,
        home: &str,
        ca: Option<CertificateAuthority>,
    ) -> Result<u32, Problem> {
        let ControlClient { env, keyring, .. } = &*self.control;
        // Every keyring has the first key, so the loop draws at least one random id.
        let mut id = FIRST_KEY_ID;
        while keyring.latest().key(id).is_some() {
            id = u32::from_le_bytes(self.random_bytes());
        }
        let key = SharedKey { home: home.to_owned(), epoch: topology.epoch, key: self.random_bytes(), ca };
        let stored = keyring.update(&*env.keyring, |shared| shared.add([(id, key)].into())).await;
        stored.map(|()| id).map_err(|error| Problem::new(Code::Internal, format!("cannot write the keyring: {error}")))
    }

    /// Commits the record that activates the key `id`. The recovery key stays the same by default.
    async fn activate_key(
        &self,
        id: u32,
        credential: &str,
        recovery_public_key: Option<[u8; KEY_BYTES]>,
    ) -> Result<(), Problem> {
        let keyring = self.control.keyring.latest();
        let public_key = recovery_public_key.unwrap_or_else(|| keyring.recovery_public_key());
        let record = keyring.shared.next_record(id, public_key, self.random_bytes());
        let record = record.ok_or_else(|| Problem::new(Code::Internal, "cannot encrypt for the recovery key"))?;

        let command = match recovery_public_key {
            Some(_) => ControlCommandV1::ReplaceRecoveryKey(record),
            None => ControlCommandV1::PutKeys(record),
        };
        let ack = submit_change_as(&self.control, &Author::cluster_wide(credential), command).await?;
        await_revision(&self.control, ack.revision).await;
        self.adopt_records().await;
        Ok(())
    }

    /// Has `nodes` synchronize their keys with this node. Returns those whose response is missing or
    /// does not satisfy `is_done`.
    async fn sync_nodes(&self, nodes: &[NodeId], is_done: impl Fn(&SyncKeysResponseV1) -> bool) -> Vec<NodeId> {
        let calls = nodes.iter().map(|node| self.sync_node(*node));
        let responses = nodes.iter().zip(join_all(calls).await);
        responses.filter(|(_, response)| !response.as_ref().is_some_and(&is_done)).map(|(node, _)| *node).collect()
    }

    async fn sync_node(&self, node: NodeId) -> Option<SyncKeysResponseV1> {
        let rpc = &self.control.rpc;
        if node != rpc.options.node && !rpc.is_reachable(node) {
            return None;
        }
        rpc.call_any(node, &SyncKeysRequestV1 {}, REQUEST_TIMEOUT).await
    }

    fn random_bytes<const BYTES: usize>(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        self.control.env.scope.fill_random(&mut bytes);
        bytes
    }
}

fn key_not_received_error(node: NodeId) -> Problem {
    invalid(format!("node {node} is unreachable or cannot write its keyring; repair it or remove it"))
}

/// Rotates the master key, and then the key of each home.
async fn rotate_all_keys(
    keys: Arc<ClusterKeys>,
    caller: Arc<Caller>,
    request: KeyRotation,
    next_ca: NextCa,
) -> Result<RotatedKeys, Problem> {
    // A trial encryption detects public keys that the key exchange rejects.
    let is_usable = |key: &[u8; KEY_BYTES]| recovery::encrypt(key, [0; 32], &[]).is_some();
    let parse = |text: String| {
        parse_kek(&text).filter(is_usable).ok_or_else(|| invalid("recovery_public_key is not an X25519 key in hex"))
    };
    let recovery_public_key = request.recovery_public_key.map(parse).transpose()?;
    // Whoever chooses the recovery key can read all later backups.
    if recovery_public_key.is_some() {
        sessions::check_recent_login(&keys.auth, &caller)?;
    }

    // A queued rotation would replace the keys that the running one is about to report as current.
    let _rotating = keys.rotation_lock.try_lock().map_err(|_| invalid("another rotation is in progress"))?;

    // A node that is still a member would receive the new keys.
    let topology = keys.control.topology.latest();
    if let Some(member) = topology.current_members().find(|member| member.state == MemberState::Leaving) {
        return Err(invalid(format!("node {} is still leaving; wait until it has left, or forget it", member.node)));
    }
    // Check that every node responds before a key is generated.
    if let Some(node) = keys.sync_nodes(&key_holders(&topology, MASTER), |_| true).await.first() {
        return Err(key_not_received_error(*node));
    }

    let id =
        keys.rotate_key(MASTER, &caller.credential, request.new_ca.then_some(next_ca), recovery_public_key).await?;

    // The master key and the CA have changed, so the caller must get a result from here on.
    let mut problems = Vec::from_iter(keys.await_key_in_use(MASTER, id).await);
    let mut homes: Vec<String> = topology.homes.iter().map(|home| home.spec.name.clone()).collect();
    homes.retain(|home| keys.control.control_cache.view().key_record(&topology.backup_key_name(home)).is_some());
    // A home without partitions writes no backup, and no remaining node may have its keys.
    let (homes, skipped_homes): (Vec<String>, Vec<String>) =
        homes.into_iter().partition(|home| topology.partitions_of(home).next().is_some());
    let rotations = homes.iter().map(|home| rotate_home(&keys, &topology, home, &caller.credential));
    for (home, problem) in homes.iter().zip(join_all(rotations).await) {
        problems
            .extend(problem.map(|message| format!("the backup key of home {home} may not have changed: {message}")));
    }

    // Other nodes have committed the records of the homes' keys.
    if let Err(problem) = barrier::catch_up(&keys.control).await {
        problems.push(format!("the new keys may not be in the backup yet: {}", problem.detail));
    }
    if let Err(error) = keys.back_up_records().await {
        problems.push(format!("the new keys are not in the backup yet: {error}"));
    }
    let keyring = keys.control.keyring.latest();
    if keyring.shared.records.get(MASTER).map(KeyRecord::active_id) != Some(id) {
        problems.push("a concurrent rotation has already replaced the new master key".to_owned());
    }
    sometimes!(!homes.is_empty() && problems.is_empty(), "the master key and the backup keys were rotated");
    let ca_certificate = keyring.ca().cert_pem.clone();
    Ok(RotatedKeys { master_key: format!("{id:08x}"), homes, skipped_homes, ca_certificate, problems })
}

/// Has a node within the home's residency rotate the home's key. Returns the reason if that fails.
async fn rotate_home(keys: &ClusterKeys, topology: &Topology, home: &str, credential: &str) -> Option<String> {
    let key_name = topology.backup_key_name(home);
    let Some(node) = key_holders(topology, &key_name).first().copied() else {
        return Some("it has no node".to_owned());
    };
    let request = RotateHomeKeyRequestV1 { home: key_name, credential: credential.to_owned() };
    match keys.control.rpc.call_any(node, &request, GENERATE_TIMEOUT).await {
        Some(response) => response.problem,
        None => Some(format!("node {node} did not respond")),
    }
}
