//! Distributes and rotates the keys that sign audit checkpoints, while the node runs. A *signing
//! key* belongs to the whole cluster, and each node also has its own *cosigning key*. The cluster's
//! first signing key is created in the same way as later keys, except that no administrator has to
//! request it.
//!
//! The control group's log records which keys are active ([`crate::control::state::signing_keys`]). A
//! background task creates, fetches and destroys private keys in small steps until they match that
//! record. The task can be interrupted after any step, and the next leader of the control group
//! continues from the replicated state.
//!
//! A new private key is activated only after it is stored durably on a majority of the signing
//! nodes and on at least one replica of every audit log. A node that is missing an active private
//! key does not sign until it has fetched the private key from a peer. A node without recent
//! contact with the control group signs nothing new. Decisions never wait for key rotation.
//!
//! Every replica of an audit log signs checkpoints of that log. The *signing nodes* are therefore
//! the nodes that host a replica of the control group or of a partition, and private keys are sent
//! only to them. A node cannot obtain private keys just by presenting a certificate from the
//! cluster's CA, because a certificate does not make it a member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;

use nethical_audit::keys::private_keys::{ClusterPrivateKey, CosignerPrivateKey};
use nethical_audit::signing_keys::Endorsement;
use nethical_audit_store::checkpoint::PublicKey;
use nethical_env::{self, Env, timeout};
use nethical_protocol::api::{VerifierKeys, *};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{Author, ControlAck};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::sometimes;

use crate::audit::proofs::Proofs;
use crate::audit::reader::entry::internal_error;
use crate::audit::signing::key_store::public_key_of;
use crate::audit::signing::keys::{cluster_key_views, cosigner_key_views};
use crate::audit::signing::{self, CheckpointSigner, active_keys, cosigner_public_key};
use crate::control::state::ControlCommandV1;
use crate::control::state::cache::ControlCache;
use crate::control::state::signing_keys::{ClusterKey, SigningCommandV1, SigningKeyHistory};
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::change::{self, await_revision, commit};
use crate::replicas::leaders::{confirmed_control_leader, control_leader, local_control_replica};
use crate::replicas::{ControlReplica, LocalReplicas};
use crate::runtime::api::Handlers;
use crate::runtime::log_time::ClockMonitor;
use crate::runtime::node_report::{REPORT_TIMEOUT, ReportRequestV1};
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::tasks::ReconcileResult;
use crate::runtime::topology::TopologyWatch;
use messages::{SigningKeyRequestV1, SigningKeyResponseV1};

pub mod messages;

/// Interval between reconciliations when there is no pending work.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between reconciliations while work is pending or after an error.
const REQUEUE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between reconciliations until the first signing key is known. It is short because the
/// node is not ready until then.
const FIRST_KEY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a request to another node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Rotates signing keys.
pub struct KeyRotation {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub clock_monitor: Arc<ClockMonitor>,
    pub rpc: Arc<Rpc>,
    pub control_cache: Arc<ControlCache>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub signer: Arc<CheckpointSigner>,
    pub proofs: Arc<Proofs>,
    /// The nodes that have yet to confirm that they store a new signing key, or that they have
    /// destroyed a retired one. Only used while this node leads the control group.
    pub awaited_nodes: Mutex<Vec<NodeId>>,
}

/// Fetches the active private keys that this node is missing and destroys retired private keys.
/// While the node leads the control group, this task also drives key rotation. Runs until the node
/// stops.
pub async fn run(rotation: Arc<KeyRotation>) {
    let clock = rotation.env.clock.clone();
    let mut changed = rotation.control_cache.watch_revision();
    let mut signed_by = active_keys(&rotation.signer);
    loop {
        let result = reconcile(&rotation).await;
        if let Err(problem) = &result {
            tracing::debug!(%problem, "failed to distribute, activate or retire the audit signing keys; will retry");
        }
        let current_keys = active_keys(&rotation.signer);
        if current_keys != signed_by {
            // The active keys have changed, so checkpoints signed with the previous keys must be
            // collected again.
            rotation.proofs.partition_checkpoints.clear();
            rotation.proofs.witness_signatures.clear();
            signed_by = current_keys;
        }

        if !rotation.signer.key_store.has_published() {
            clock.sleep(FIRST_KEY_INTERVAL).await;
        } else if matches!(result, Ok(ReconcileResult::Idle)) {
            let _ = timeout(&*clock, clock.until_tick(POLL_INTERVAL), changed.changed()).await;
        } else {
            clock.sleep(REQUEUE_INTERVAL).await;
        }
    }
}

/// Takes one step towards the recorded key state: fetches missing private keys, destroys retired
/// ones, and advances a rotation if this node is the leader.
async fn reconcile(rotation: &Arc<KeyRotation>) -> Result<ReconcileResult, Problem> {
    let view = rotation.control_cache.view();
    let signing = view.signing();
    // A failure to fetch private keys is reported only at the end of this function, because the
    // node must still destroy old private keys and, if it leads the control group, continue the key
    // rotation.
    let fetch_result = fetch_missing_keys(rotation, signing).await;

    // Record the public keys on disk only if a key is active. A node has no active key until the
    // control group first responds. It also has none just after a restore, which retires all keys.
    if signing.keys().iter().any(|key| key.generation.is_currently_active()) {
        rotation.signer.key_store.publish(&signing.generations()).await.map_err(key_store_error)?;
    }
    destroy_retired_keys(rotation, signing).await?;
    let leader_result = run_as_leader(rotation).await?;
    let has_more_work = fetch_result? == ReconcileResult::Requeue || leader_result == ReconcileResult::Requeue;
    Ok(if has_more_work { ReconcileResult::Requeue } else { ReconcileResult::Idle })
}

/// A node's role in signing, which determines the key requests that it may send. Each role has all
/// permissions of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SigningRole {
    /// The node is not a cluster member, even if it has a valid certificate.
    NonMember,
    /// The node is a member without a replica of any audit log, so it does not sign.
    Member,
    /// The node has a replica of an audit log and signs its checkpoints.
    Signer,
    /// The node has a replica of the control group and may become its leader.
    Control,
}

impl SigningRole {
    /// Determines a node's role from the member list and the placement of each audit log.
    fn of(node: NodeId, members: &[RingNode], logs: impl Iterator<Item = (GroupId, Vec<NodeId>)>) -> Self {
        if !members.iter().any(|member| member.node == node) {
            return Self::NonMember;
        }
        let role_in_group = |(group, placed): (GroupId, Vec<NodeId>)| match placed.contains(&node) {
            true if group == GroupId::CONTROL => Self::Control,
            true => Self::Signer,
            false => Self::Member,
        };
        logs.map(role_in_group).max().unwrap_or(Self::Member)
    }

    /// Returns the minimum role that is required to send `request`.
    ///
    /// Only signing nodes may fetch private keys. Only a potential leader of the control group may
    /// distribute new private keys or ask about retired private keys. The remaining requests expose
    /// no secrets and are open to all members, because an administrator may connect to any member.
    fn required_for(request: &SigningKeyRequestV1) -> Self {
        match request {
            SigningKeyRequestV1::Get { .. } => Self::Signer,
            SigningKeyRequestV1::Put(_) | SigningKeyRequestV1::ConfirmDestroyed { .. } => Self::Control,
            SigningKeyRequestV1::AwaitedNodes | SigningKeyRequestV1::RotateOwn { .. } => Self::Member,
        }
    }
}

fn role_of(rotation: &KeyRotation, node: NodeId) -> SigningRole {
    let logs = audited_groups(rotation).map(|group| (group, rotation.topology.holders(group)));
    SigningRole::of(node, &rotation.topology.latest().ring_nodes(), logs)
}

/// Returns the groups that have an audit log.
fn audited_groups(rotation: &KeyRotation) -> impl Iterator<Item = GroupId> {
    rotation.topology.groups()
}

/// Returns all other nodes that sign checkpoints.
fn signing_peers(rotation: &KeyRotation) -> Vec<NodeId> {
    rotation.topology.peers().into_iter().filter(|node| role_of(rotation, *node) >= SigningRole::Signer).collect()
}

/// Fetches from peers the private parts of any active signing keys that this node is missing.
async fn fetch_missing_keys(rotation: &KeyRotation, signing: &SigningKeyHistory) -> Result<ReconcileResult, Problem> {
    if role_of(rotation, rotation.options.node) < SigningRole::Signer {
        return Ok(ReconcileResult::Idle);
    }
    let active = signing.keys().iter().map(|key| key.generation).filter(|generation| generation.is_currently_active());
    let missing: Vec<_> =
        active.filter(|missing_key| rotation.signer.key_store.cluster_key(&missing_key.public_key).is_none()).collect();
    for generation in &missing {
        fetch_key(rotation, generation.number, generation.public_key).await?;
    }
    Ok(if missing.is_empty() { ReconcileResult::Idle } else { ReconcileResult::Requeue })
}

/// Fetches the private key of generation `number` from the first peer that has it, and stores it. A
/// key that does not match `public` is ignored.
async fn fetch_key(rotation: &KeyRotation, number: u32, public: PublicKey) -> Result<(), Problem> {
    for node in signing_peers(rotation) {
        let response = call(rotation, node, &SigningKeyRequestV1::Get { public }).await;
        if let Some(SigningKeyResponseV1::PrivateKey(private_key)) = response
            && public_key_of(&private_key.private_key) == public
        {
            sometimes!(true, "a node fetched a signing seed that it lacked");
            return rotation.signer.key_store.put_cluster_key(private_key).await.map_err(key_store_error);
        }
    }
    let detail = format!("no reachable node has generation {number} of the cluster's signing key");
    tracing::warn!(
        generation = number,
        "this node cannot sign checkpoints: no reachable node has the cluster's signing key"
    );
    Err(Problem::new(Code::NotReady, detail))
}

/// Destroys retired private keys. Also destroys private keys that were never activated because a
/// different private key was chosen for the same key generation.
async fn destroy_retired_keys(rotation: &KeyRotation, signing: &SigningKeyHistory) -> Result<(), Problem> {
    let is_cluster_key_obsolete = |number: u32, public: &PublicKey| {
        let key = signing.keys().iter().find(|key| key.generation.number == number);
        key.is_some_and(|key| key.generation.public_key != *public || !key.generation.is_currently_active())
    };
    let cosigning_keys = signing.cosigners().get(&rotation.options.node.0);
    // A key beyond the recorded generations is kept, because it may be about to be activated.
    let is_cosigning_key_obsolete = |number: u32, public: &PublicKey| {
        cosigning_keys.is_some_and(|keys| {
            number as usize <= keys.len() && keys.last().is_some_and(|newest| newest.public != *public)
        })
    };

    let destroyed = rotation.signer.key_store.destroy(is_cluster_key_obsolete, is_cosigning_key_obsolete).await;
    if destroyed.map_err(key_store_error)? {
        sometimes!(true, "a signing seed was destroyed");
        tracing::info!("destroyed a private audit signing key on this node");
        nethical_env::fault_point(&*rotation.env.clock, "seeds.destroyed").await;
    }
    Ok(())
}

/// Performs the next step of a key rotation if this node leads the control group. Does nothing on
/// other nodes.
async fn run_as_leader(rotation: &Arc<KeyRotation>) -> Result<ReconcileResult, Problem> {
    let local_leader =
        local_control_replica(&rotation.replicas).filter(|control| control.group.leadership().borrow().is_leader);
    let has_work = |signing: &SigningKeyHistory| {
        signing.needs_key() || signing.overlapping_key().is_some() || signing.keys_to_destroy().next().is_some()
    };
    // Check the local state first, because confirming leadership takes a round trip.
    let Some(local_leader) = local_leader.filter(|control| has_work(control.machine.lock().state.signing())) else {
        rotation.awaited_nodes.lock().clear();
        return Ok(ReconcileResult::Idle);
    };
    drop(local_leader);

    let no_quorum =
        |_| Problem::new(Code::NoQuorum, "this node could not confirm with a quorum that it leads the control group");
    let control = confirmed_control_leader(&rotation.replicas).await.map_err(no_quorum)?;
    let (signing, log_ns) = {
        let machine = control.machine.lock();
        (machine.state.signing().clone(), machine.state.now_ns())
    };

    // A rotation has three phases: activate the new key, retire the old one, and destroy it.
    if signing.needs_key() {
        rotate_key(rotation, &control, &signing).await?;
        return Ok(ReconcileResult::Requeue);
    }
    if let Some(old) = signing.overlapping_key() {
        return retire_if_due(rotation, &control, old, log_ns).await;
    }
    let retiring: Vec<ClusterKey> = signing.keys_to_destroy().cloned().collect();
    confirm_destruction(rotation, &control, &retiring).await?;
    Ok(ReconcileResult::Requeue)
}

/// Generates a private key, replicates it to enough nodes, and then activates it as the cluster's
/// signing key.
async fn rotate_key(
    rotation: &Arc<KeyRotation>,
    control: &ControlReplica,
    signing: &SigningKeyHistory,
) -> Result<(), Problem> {
    let key_store = &rotation.signer.key_store;
    let generation = signing.newest_generation() + 1;
    let term = control.group.leadership().borrow().term;
    // Reuse the private key of an earlier attempt that reached too few nodes. Otherwise a leader
    // without a quorum would keep generating new private keys.
    let new_key = match key_store.created_in(generation, term) {
        Some(new_key) => new_key,
        None => {
            let new_key = ClusterPrivateKey { generation, term, private_key: generate_private_key(rotation) };
            key_store.put_cluster_key(new_key).await.map_err(key_store_error)?;
            new_key
        }
    };
    nethical_env::fault_point(&*rotation.env.clock, "seeds.made").await;

    let peers = signing_peers(rotation);
    let mut voting_signers: BTreeSet<NodeId> =
        audited_groups(rotation).flat_map(|group| rotation.replicas.voters(group)).collect();
    voting_signers.retain(|node| *node == rotation.options.node || peers.contains(node));
    let request = SigningKeyRequestV1::Put(new_key);
    let responses = join_all(peers.iter().map(|node| call(rotation, *node, &request))).await;
    let acks = peers.iter().zip(&responses).filter(|(_, response)| **response == Some(SigningKeyResponseV1::Stored));
    let mut holders: BTreeSet<NodeId> = acks.map(|(node, _)| *node).collect();
    holders.insert(rotation.options.node);
    *rotation.awaited_nodes.lock() = peers.into_iter().filter(|node| !holders.contains(node)).collect();

    // Every audit log needs a replica that can sign as soon as the key is active.
    let is_quorum = holders.intersection(&voting_signers).count() > voting_signers.len() / 2;
    let has_holder = |group| rotation.replicas.voters(group).iter().any(|node| holders.contains(node));
    if !is_quorum || !audited_groups(rotation).all(has_holder) {
        return Err(Problem::new(
            Code::NoQuorum,
            "the new audit signing key cannot be used yet: too few nodes have \
            stored its private key",
        ));
    }
    nethical_env::fault_point(&*rotation.env.clock, "seeds.held").await;

    let public = public_key_of(&new_key.private_key);
    // Do not wait for a missing private key, because a rotation is also the remedy for a lost one.
    let previous = signing.keys().last().and_then(|key| key_store.cluster_key(&key.generation.public_key));
    let endorsement = previous.map(|previous| Endorsement::sign(&previous.private_key, &public));
    propose(rotation, control, SigningCommandV1::Rotate { generation, public, endorsement, term }).await?;
    sometimes!(generation > 1, "the cluster's signing key was rotated");
    tracing::info!(generation, is_endorsed = endorsement.is_some(), "the cluster has a new signing key");
    Ok(())
}

fn generate_private_key(rotation: &KeyRotation) -> [u8; 32] {
    let mut private_key = [0; 32];
    rotation.env.scope.fill_random(&mut private_key);
    private_key
}

/// Retires the previous signing key once its overlap period with the new key has ended.
async fn retire_if_due(
    rotation: &Arc<KeyRotation>,
    control: &ControlReplica,
    old: &ClusterKey,
    log_ns: u64,
) -> Result<ReconcileResult, Problem> {
    let now_ns = rotation.clock_monitor.now_ns(&*rotation.env.clock, &[]).unwrap_or(0).max(log_ns);
    if old.retires_ns.is_none_or(|until_ns| now_ns < until_ns) {
        return Ok(ReconcileResult::Idle);
    }
    let generation = old.generation.number;
    propose(rotation, control, SigningCommandV1::Retire { generation }).await?;
    sometimes!(true, "a signing key was retired");
    tracing::info!(generation, "retired a cluster signing key");
    Ok(ReconcileResult::Requeue)
}

/// Asks every node whether it still stores any retired private keys. If no node does, the keys are
/// recorded as destroyed in the control group's log.
async fn confirm_destruction(
    rotation: &Arc<KeyRotation>,
    control: &ControlReplica,
    retiring: &[ClusterKey],
) -> Result<(), Problem> {
    let retired: Vec<PublicKey> = retiring.iter().map(|key| key.generation.public_key).collect();
    // `generation_min` is the first key generation after the retired ones. Generations are retired
    // in order, so nodes can reject every private key below `generation_min`.
    let generation_min = retiring.iter().map(|key| key.generation.number + 1).max().unwrap_or(0);
    let peers = rotation.topology.peers();
    let request = SigningKeyRequestV1::ConfirmDestroyed { retired: retired.clone(), generation_min };
    let responses = join_all(peers.iter().map(|node| call(rotation, *node, &request))).await;
    let holds_none = Some(SigningKeyResponseV1::StillStored(Vec::new()));
    let unconfirmed = peers.into_iter().zip(responses).filter(|(_, response)| *response != holds_none);
    let mut awaited_nodes: Vec<NodeId> = unconfirmed.map(|(node, _)| node).collect();
    let stored_locally = fence_retired_keys(rotation, &retired, generation_min).await?;
    if !stored_locally.is_empty() {
        awaited_nodes.push(rotation.options.node);
    }

    let is_confirmed = awaited_nodes.is_empty();
    *rotation.awaited_nodes.lock() = awaited_nodes;
    if !is_confirmed {
        sometimes!(true, "a retired signing key waited for a node");
        rotation.env.clock.sleep(POLL_INTERVAL).await;
        return Ok(());
    }
    nethical_env::fault_point(&*rotation.env.clock, "seeds.settled").await;
    for key in retiring {
        propose(rotation, control, SigningCommandV1::Destroyed { generation: key.generation.number }).await?;
    }
    Ok(())
}

/// Returns the retired private keys in `retired` that this node still stores. If there are none,
/// the node also records on disk that it must never accept these private keys again.
async fn fence_retired_keys(
    rotation: &KeyRotation,
    retired: &[PublicKey],
    generation_min: u32,
) -> Result<Vec<PublicKey>, Problem> {
    rotation.signer.key_store.fence_retired(retired, generation_min).await.map_err(key_store_error)
}

async fn propose(
    rotation: &Arc<KeyRotation>,
    control: &ControlReplica,
    request: SigningCommandV1,
) -> Result<(), Problem> {
    change::propose_as_leader(&rotation.control, control, &Author::cluster(), ControlCommandV1::Signing(request))
        .await
        .map(drop)
}

async fn call(rotation: &KeyRotation, node: NodeId, request: &SigningKeyRequestV1) -> Option<SigningKeyResponseV1> {
    rotation.rpc.call(node, request, TIMEOUT).await.ok()?.flatten()
}

impl SigningKeyRequestV1 {
    /// Handles a key request. Returns `None` if the sender's role does not permit the request.
    pub(crate) async fn handle(self, rotation: Arc<KeyRotation>, from: NodeId) -> Option<SigningKeyResponseV1> {
        if role_of(&rotation, from) < SigningRole::required_for(&self) {
            tracing::warn!(node = %from, "rejected a request about private audit signing keys: the sending node is \
                not authorized");
            return None;
        }
        Some(respond(&rotation, self).await.unwrap_or_else(SigningKeyResponseV1::Problem))
    }
}

/// Serves a key request whose sender has already been authorized.
async fn respond(rotation: &Arc<KeyRotation>, request: SigningKeyRequestV1) -> Result<SigningKeyResponseV1, Problem> {
    let key_store = &rotation.signer.key_store;
    Ok(match request {
        SigningKeyRequestV1::Put(private_key) => {
            key_store.put_cluster_key(private_key).await.map_err(key_store_error)?;
            SigningKeyResponseV1::Stored
        }
        SigningKeyRequestV1::Get { public } => {
            let absent = || Problem::new(Code::NotFound, "this node does not have the requested private signing key");
            SigningKeyResponseV1::PrivateKey(key_store.cluster_key(&public).ok_or_else(absent)?)
        }
        SigningKeyRequestV1::ConfirmDestroyed { retired, generation_min } => {
            // Destroy the keys now, so that the leader does not wait for this node's next round.
            destroy_retired_keys(rotation, rotation.control_cache.view().signing()).await?;
            SigningKeyResponseV1::StillStored(fence_retired_keys(rotation, &retired, generation_min).await?)
        }
        SigningKeyRequestV1::AwaitedNodes => {
            SigningKeyResponseV1::AwaitedNodes(rotation.awaited_nodes.lock().iter().map(|node| node.0).collect())
        }
        SigningKeyRequestV1::RotateOwn { reason, by } => {
            SigningKeyResponseV1::Rotated(rotate_local_key(rotation, &by, reason).await?)
        }
    })
}

/// Returns the nodes that the control group's leader is waiting for to complete a key rotation.
pub async fn fetch_awaited_nodes(rotation: &KeyRotation) -> Vec<u64> {
    let Some(leader) = control_leader(&rotation.replicas) else { return Vec::new() };
    match rotation.rpc.call_any(leader, &SigningKeyRequestV1::AwaitedNodes, TIMEOUT).await.flatten() {
        Some(SigningKeyResponseV1::AwaitedNodes(nodes)) => nodes,
        _ => Vec::new(),
    }
}

/// Rotates the cosigning key of `node`, forwarding the request if that is another node.
///
/// # Errors
/// Returns `not-found` if there is no such node. Otherwise returns the error reported by the node
/// or the control group.
pub async fn rotate_node_key(
    rotation: &Arc<KeyRotation>,
    by: &str,
    node: NodeId,
    reason: String,
) -> Result<ControlAck, Problem> {
    if node == rotation.options.node {
        return rotate_local_key(rotation, by, reason).await;
    }
    if !rotation.topology.peers().contains(&node) {
        return Err(Problem::new(Code::NotFound, format!("there is no node {node}")));
    }
    // Use a longer timeout, because the node has to store the key and then wait for the control
    // group to acknowledge it.
    let response =
        rotation.rpc.call(node, &SigningKeyRequestV1::RotateOwn { reason, by: by.to_owned() }, 5 * TIMEOUT).await;
    let outcome_unknown = |message: String| Problem::new(Code::OutcomeUnknown, message);
    match response.map_err(|error| outcome_unknown(error.to_string()))?.flatten() {
        Some(SigningKeyResponseV1::Rotated(ack)) => Ok(ack),
        Some(SigningKeyResponseV1::Problem(problem)) => Err(problem),
        _ => Err(outcome_unknown(format!("node {node} did not report whether it rotated its cosigning key"))),
    }
}

/// Rotates this node's cosigning key. The new private key never leaves the node, and is used only
/// after the control group has recorded its public key.
async fn rotate_local_key(rotation: &Arc<KeyRotation>, by: &str, reason: String) -> Result<ControlAck, Problem> {
    let key_store = &rotation.signer.key_store;
    let node = rotation.options.node.0;
    rotation.control_cache.check_caught_up()?;
    // The control state lists a node's cosigning keys only after its first rotation.
    let current_generation = rotation.control_cache.view().signing().cosigners().get(&node).map_or(1, Vec::len);
    let previous_public = cosigner_public_key(&rotation.signer)
        .ok_or_else(|| Problem::new(Code::NotReady, "this node has no cosigning key for audit checkpoints"))?;
    let generation = current_generation as u32 + 1;
    // A retry gets the private key of the earlier attempt, which may still be in progress.
    let public = key_store
        .put_cosigning_key(CosignerPrivateKey { generation, private_key: generate_private_key(rotation) })
        .await
        .map_err(key_store_error)?;
    nethical_env::fault_point(&*rotation.env.clock, "seeds.own").await;
    change::submit_change_as(
        &rotation.control,
        &Author::cluster_wide(by),
        ControlCommandV1::Signing(SigningCommandV1::Cosigner { node, previous_public, public, reason }),
    )
    .await
}

fn key_store_error(error: std::io::Error) -> Problem {
    Problem::new(Code::Internal, format!("failed to update the private signing keys on this node: {error}"))
}

/// Registers the API handlers for listing and rotating keys.
pub fn register(rotation: &Arc<KeyRotation>, handlers: &mut Handlers) {
    handlers.for_feature(rotation).on(|rotation, _, GetVerifierKeys {}| verifier_keys(rotation)).on(rotate_keys);
}

/// Returns all verifier keys, including the cosigning keys of the nodes that are reachable.
async fn verifier_keys(rotation: Arc<KeyRotation>) -> Result<VerifierKeys, Problem> {
    let awaiting_nodes = fetch_awaited_nodes(&rotation).await;
    let mut keys = known_keys(&rotation, &awaiting_nodes)?;
    let (reports, missing_nodes) = rotation.rpc.gather(&ReportRequestV1 {}, REPORT_TIMEOUT).await;
    keys.missing_nodes = missing_nodes;
    let cosigners = reports.into_values().map(|report| report.cosigner);
    keys.cosigners = cosigners.filter(|vkey| !vkey.is_empty()).collect();
    keys.cosigners.sort();
    Ok(keys)
}

/// Rotates the cosigning key of the requested node, or else requests a rotation of the cluster's
/// signing key. Returns the verifier keys after the change.
async fn rotate_keys(
    rotation: Arc<KeyRotation>,
    caller: Arc<Caller>,
    request: RotateKeys,
) -> Result<VerifierKeys, Problem> {
    let overlap_s = request.body.overlap_s()?;
    let RotateSpec { node, reason, .. } = request.body;
    let ack = match node {
        Some(node) => rotate_node_key(&rotation, &caller.credential, NodeId(node), reason).await?,
        None => {
            commit(
                rotation.control.clone(),
                caller,
                ControlCommandV1::Signing(SigningCommandV1::RequestRotation { overlap_s, reason }),
            )
            .await?
        }
    };
    await_revision(&rotation.control, ack.revision).await;
    verifier_keys(rotation).await
}

/// Returns the verifier keys that are known without contacting other nodes. These are the current
/// and retired keys of the partition logs and the cluster log, the witness keys, and the cosigning
/// keys of nodes that have rotated their key at least once.
fn known_keys(rotation: &KeyRotation, awaiting_nodes: &[u64]) -> Result<VerifierKeys, Problem> {
    let cluster = rotation.options.cluster.clone();
    let view = rotation.control_cache.view();
    let newest = view.signing().generations().0.pop();
    let newest = newest.ok_or_else(signing::no_key_error)?;
    let origin = |group: GroupId| rotation.topology.latest().log(group).origin(&cluster);
    let vkey = |group| newest.verifier_key(&origin(group)).map(|key| key.to_string()).map_err(internal_error);
    let vkeys = rotation.topology.partitions().map(vkey).collect::<Result<_, _>>()?;
    let cluster_log = vkey(GroupId::CONTROL)?;
    let witnesses = rotation.options.witnesses.iter().map(|witness| witness.key.to_string()).collect();
    let signing = cluster_key_views(view.signing(), &newest, awaiting_nodes);
    let nodes = view.signing().cosigners().iter();
    let name = |node: u64| signing::cosigner_name(&rotation.signer, NodeId(node));
    let cosigner_keys = nodes.flat_map(|(node, keys)| cosigner_key_views(*node, &name(*node), keys)).collect();
    let eras = rotation.topology.latest().eras().collect();
    Ok(VerifierKeys { eras, vkeys, cluster_log, witnesses, signing, cosigner_keys, cluster, ..VerifierKeys::default() })
}

rpcs! {
    KeyRotation;
    95 via Never: SigningKeyRequestV1 => Option<SigningKeyResponseV1>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_signing_nodes_get_seeds_and_non_members_are_refused() {
        let members: Vec<RingNode> = (1..=4).map(|node| RingNode::in_region(NodeId(node), "eu-west-1")).collect();
        let role_in_group = |node| {
            let logs = [(GroupId::CONTROL, [1, 2]), (GroupId(GroupId::FIRST_PARTITION), [2, 3])];
            SigningRole::of(
                NodeId(node),
                &members,
                logs.into_iter().map(|(group, nodes)| (group, nodes.map(NodeId).to_vec())),
            )
        };
        assert_eq!(
            [1, 2, 3, 4, 99].map(role_in_group),
            [
                SigningRole::Control,
                SigningRole::Control,
                SigningRole::Signer,
                SigningRole::Member,
                SigningRole::NonMember
            ]
        );
        let asks = [
            (SigningKeyRequestV1::Get { public: [0; 32] }, vec![1, 2, 3]),
            (SigningKeyRequestV1::Put(ClusterPrivateKey { generation: 2, term: 1, private_key: [0; 32] }), vec![1, 2]),
            (SigningKeyRequestV1::ConfirmDestroyed { retired: Vec::new(), generation_min: 1 }, vec![1, 2]),
            (SigningKeyRequestV1::AwaitedNodes, vec![1, 2, 3, 4]),
            (SigningKeyRequestV1::RotateOwn { reason: String::new(), by: String::new() }, vec![1, 2, 3, 4]),
        ];
        for (request, entitled) in asks {
            let may_ask = |node: &u64| role_in_group(*node) >= SigningRole::required_for(&request);
            assert_eq!([1, 2, 3, 4, 99].into_iter().filter(may_ask).collect::<Vec<_>>(), entitled, "{request:?}");
        }
    }
}
