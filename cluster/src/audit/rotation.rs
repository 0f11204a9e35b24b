//! Distributes and rotates the keys that sign audit checkpoints, while the node runs. A *signing
//! key* belongs to the whole cluster, and each node also has its own *cosigning key*. A *seed* is
//! the private part of a key. The cluster's first signing key is created in the same way as later
//! keys, except that no administrator has to request it.
//!
//! The control group's log records which keys are active ([`crate::rules::signing_keys`]). A
//! background task creates, fetches and destroys seeds in small steps until they match that record.
//! The task can be interrupted after any step, and the next leader of the control group continues
//! from the replicated state.
//!
//! A new seed is activated only after it is stored durably on a majority of the signing nodes and
//! on at least one replica of every audit log. A node that is missing an active seed does not sign
//! until it has fetched the seed from a peer. A node without recent contact with the control group
//! signs nothing new. Decisions never wait for key rotation.
//!
//! Every replica of an audit log signs checkpoints of that log. The *signing nodes* are therefore
//! the nodes that host a replica of the control group or of a partition, and seeds are sent only to
//! them. A node cannot obtain seeds just by presenting a certificate from the cluster's CA, because
//! a certificate does not make it a member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;

use nethical_audit::keys::seeds::{ClusterSeed, CosignerSeed};
use nethical_audit::signing_keys::Endorsement;
use nethical_audit_store::checkpoint::Public;
use nethical_env::{self, Env, timeout};
use nethical_protocol::api::{VerifierKeys, *};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{Author, ControlAck};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::{probe, sometimes};

use crate::api::Handlers;
use crate::audit::proofs::Proofs;
use crate::audit::reader::entry::internal;
use crate::audit::rotation::messages::{SeedsRequestV1, SeedsResponseV1};
use crate::audit::signing::keys::{cluster_keys, cosigner_keys};
use crate::audit::signing::signing_seeds::public_of;
use crate::audit::signing::{self, CheckpointSigner, cosigner_public_key, in_force};
use crate::control::ControlClient;
use crate::control::change::{self, await_revision, commit};
use crate::replicas::leaders::{confirmed_leader, control_leader, local_control_replica};
use crate::replicas::{ControlReplica, LocalReplicas};
use crate::rules::ControlCommandV1;
use crate::rules::cache::Rules;
use crate::rules::signing_keys::{ClusterKey, Signing, SigningCommandV1};
use crate::runtime::log_time::ClockMonitor;
use crate::runtime::options::Options;
use crate::runtime::report::{REPORT_TIMEOUT, ReportRequestV1};
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::tasks::ReconcileResult;
use crate::runtime::topology::TopologyWatch;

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
    pub rules: Arc<Rules>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub signer: Arc<CheckpointSigner>,
    pub proofs: Arc<Proofs>,
    /// The nodes that have yet to confirm that they store a new signing key, or that they have
    /// destroyed a retired one. Only used while this node leads the control group.
    pub signing_awaits: Mutex<Vec<NodeId>>,
}

/// Fetches the active seeds that this node is missing and destroys retired seeds. While the node
/// leads the control group, this task also drives key rotation. Runs until the node stops.
pub async fn run(rotation: Arc<KeyRotation>) {
    let clock = rotation.env.clock.clone();
    let mut changed = rotation.rules.revision();
    let mut signed_by = in_force(&rotation.signer);
    loop {
        let result = reconcile(&rotation).await;
        if let Err(problem) = &result {
            tracing::debug!(%problem, "failed to distribute, activate or retire the audit signing keys; will retry");
        }
        let by = in_force(&rotation.signer);
        if by != signed_by {
            // The active keys have changed, so checkpoints signed with the previous keys must be
            // collected again.
            rotation.proofs.gathered.clear();
            rotation.proofs.witnessed.clear();
            signed_by = by;
        }
        match result {
            _ if !rotation.signer.seeds.has_published() => clock.sleep(FIRST_KEY_INTERVAL).await,
            Ok(ReconcileResult::Idle) => {
                let _ = timeout(&*clock, clock.until_tick(POLL_INTERVAL), changed.changed()).await;
            }
            _ => clock.sleep(REQUEUE_INTERVAL).await,
        }
    }
}

async fn reconcile(rotation: &Arc<KeyRotation>) -> Result<ReconcileResult, Problem> {
    let view = rotation.rules.view();
    let signing = view.signing();
    let supplied = fetch_missing_seeds(rotation, signing).await;
    // A failure to fetch seeds is reported only at the end of this function, because the node must
    // still destroy old seeds and, if it leads the control group, continue the key rotation.
    //
    // Record the public keys on disk only if a key is active. A node has no active key until the
    // control group first responds. It also has none just after a restore, which retires all keys.
    if signing.keys().iter().any(|key| key.generation.is_currently_active()) {
        rotation.signer.seeds.publish(&signing.generations()).await.map_err(broken)?;
    }
    destroy(rotation, signing).await?;
    let led = run_as_leader(rotation).await?;
    Ok(if supplied? == ReconcileResult::Requeue || led == ReconcileResult::Requeue {
        ReconcileResult::Requeue
    } else {
        ReconcileResult::Idle
    })
}

/// A node's role in signing, which determines the seed requests that it may send. Each role has all
/// permissions of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SigningRole {
    /// The node is not a cluster member, even if it has a valid certificate.
    Stranger,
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
            return Self::Stranger;
        }
        let part = |(group, placed): (GroupId, Vec<NodeId>)| match placed.contains(&node) {
            true if group == GroupId::CONTROL => Self::Control,
            true => Self::Signer,
            false => Self::Member,
        };
        logs.map(part).max().unwrap_or(Self::Member)
    }

    /// Returns the minimum role that is required to send `request`.
    ///
    /// Only signing nodes may fetch seeds. Only a potential leader of the control group may
    /// distribute new seeds or ask about retired seeds. The remaining requests expose no secrets
    /// and are open to all members, because an administrator may connect to any member.
    fn needed(request: &SeedsRequestV1) -> Self {
        match request {
            SeedsRequestV1::Get { .. } => Self::Signer,
            SeedsRequestV1::Put(_) | SeedsRequestV1::Held { .. } => Self::Control,
            SeedsRequestV1::Awaited | SeedsRequestV1::TurnOwn { .. } => Self::Member,
        }
    }
}

fn role_of(rotation: &KeyRotation, node: NodeId) -> SigningRole {
    let logs = audited(rotation).map(|group| (group, rotation.topology.holders(group)));
    SigningRole::of(node, &rotation.topology.now().ring(), logs)
}

/// Returns the groups that have an audit log.
fn audited(rotation: &KeyRotation) -> impl Iterator<Item = GroupId> {
    rotation.topology.groups()
}

/// Returns all other nodes that sign checkpoints.
fn signing_peers(rotation: &KeyRotation) -> Vec<NodeId> {
    rotation.topology.peers().into_iter().filter(|node| role_of(rotation, *node) >= SigningRole::Signer).collect()
}

/// Fetches from peers the seeds of any active signing keys that this node is missing.
async fn fetch_missing_seeds(rotation: &KeyRotation, signing: &Signing) -> Result<ReconcileResult, Problem> {
    if role_of(rotation, rotation.options.node) < SigningRole::Signer {
        return Ok(ReconcileResult::Idle);
    }
    let in_force =
        signing.keys().iter().map(|key| key.generation).filter(|generation| generation.is_currently_active());
    let lacking: Vec<_> = in_force.filter(|known| rotation.signer.seeds.cluster(&known.public).is_none()).collect();
    for generation in &lacking {
        fetch(rotation, generation.number, generation.public).await?;
    }
    Ok(if lacking.is_empty() { ReconcileResult::Idle } else { ReconcileResult::Requeue })
}

async fn fetch(rotation: &KeyRotation, number: u32, public: Public) -> Result<(), Problem> {
    for node in signing_peers(rotation) {
        let answer = call(rotation, node, &SeedsRequestV1::Get { public }).await;
        if let Some(SeedsResponseV1::Seed(held)) = answer
            && public_of(&held.seed) == public
        {
            sometimes!(true, "a node fetched a signing seed that it lacked");
            return rotation.signer.seeds.put(held).await.map_err(broken);
        }
    }
    let detail = format!("no reachable node has generation {number} of the cluster's signing key");
    tracing::warn!(
        generation = number,
        "this node cannot sign checkpoints: no reachable node has the cluster's signing key"
    );
    Err(Problem::new(Code::NotReady, detail))
}

/// Destroys retired seeds. Also destroys seeds that were never activated because a different seed
/// was chosen for the same key generation.
async fn destroy(rotation: &KeyRotation, signing: &Signing) -> Result<(), Problem> {
    if probe::planted("signing-seed-kept") {
        return Ok(());
    }
    let cluster_goes = |number: u32, public: &Public| {
        let key = signing.keys().iter().find(|key| key.generation.number == number);
        key.is_some_and(|key| key.generation.public != *public || !key.generation.is_currently_active())
    };
    let own = signing.cosigners().get(&rotation.options.node.0);
    let own_goes = |number: u32, public: &Public| {
        own.is_some_and(|keys| {
            number as usize <= keys.len() && keys.last().is_some_and(|newest| newest.public != *public)
        })
    };
    if rotation.signer.seeds.destroy(cluster_goes, own_goes).await.map_err(broken)? {
        sometimes!(true, "a signing seed was destroyed");
        tracing::info!("destroyed a private audit signing key on this node");
        nethical_env::pass(&*rotation.env.clock, "seeds.destroyed").await;
    }
    Ok(())
}

/// Performs the next step of a key rotation if this node leads the control group. Does nothing on
/// other nodes.
async fn run_as_leader(rotation: &Arc<KeyRotation>) -> Result<ReconcileResult, Problem> {
    let here = local_control_replica(&rotation.replicas).filter(|control| control.group.leadership().borrow().here);
    let is_idle = |signing: &Signing| {
        !signing.needs_key() && signing.overlapping().is_none() && signing.retiring().next().is_none()
    };
    let Some(here) = here.filter(|control| !is_idle(control.machine.lock().state.signing())) else {
        rotation.signing_awaits.lock().clear();
        return Ok(ReconcileResult::Idle);
    };
    drop(here);
    let lost =
        |_| Problem::new(Code::NoQuorum, "this node could not confirm with a quorum that it leads the control group");
    let control = confirmed_leader(&rotation.replicas).await.map_err(lost)?;
    let (signing, log_ns) = {
        let machine = control.machine.lock();
        (machine.state.signing().clone(), machine.state.now_ns())
    };
    if signing.needs_key() {
        rotate_key(rotation, &control, &signing).await?;
        return Ok(ReconcileResult::Requeue);
    }
    if let Some(old) = signing.overlapping() {
        return retire(rotation, &control, old, log_ns).await;
    }
    let retiring: Vec<ClusterKey> = signing.retiring().cloned().collect();
    settle(rotation, &control, &retiring).await?;
    Ok(ReconcileResult::Requeue)
}

/// Generates a seed, replicates it to enough nodes, and then activates it as the cluster's signing
/// key.
async fn rotate_key(rotation: &Arc<KeyRotation>, control: &ControlReplica, signing: &Signing) -> Result<(), Problem> {
    let seeds = &rotation.signer.seeds;
    let generation = signing.newest() + 1;
    let term = control.group.leadership().borrow().term;
    // Reuse the seed of an earlier attempt that reached too few nodes. Otherwise a leader without a
    // quorum would keep generating new seeds.
    let made = match seeds.created_in(generation, term) {
        Some(made) => made,
        None => {
            let made = ClusterSeed { generation, term, seed: new_seed(rotation) };
            seeds.put(made).await.map_err(broken)?;
            made
        }
    };
    nethical_env::pass(&*rotation.env.clock, "seeds.made").await;
    let peers = signing_peers(rotation);
    let signing_nodes = peers.len() + 1;
    let request = SeedsRequestV1::Put(made);
    let answers = join_all(peers.iter().map(|node| call(rotation, *node, &request))).await;
    let kept = peers.iter().zip(&answers).filter(|(_, answer)| **answer == Some(SeedsResponseV1::Kept));
    let mut holders: BTreeSet<NodeId> = kept.map(|(node, _)| *node).collect();
    holders.insert(rotation.options.node);
    *rotation.signing_awaits.lock() = peers.into_iter().filter(|node| !holders.contains(node)).collect();
    let is_quorum = holders.len() > signing_nodes / 2;
    let has_holder = |group| rotation.topology.placed(group).iter().any(|node| holders.contains(node));
    if !is_quorum || !audited(rotation).all(has_holder) {
        return Err(Problem::new(
            Code::NoQuorum,
            "the new audit signing key cannot be used yet: too few nodes have \
            stored its private key",
        ));
    }
    nethical_env::pass(&*rotation.env.clock, "seeds.held").await;
    let public = public_of(&made.seed);
    // Do not wait for a missing seed, because a rotation is also the remedy for a lost one.
    let previous = signing.keys().last().and_then(|key| seeds.cluster(&key.generation.public));
    let endorsement = previous.map(|previous| Endorsement::sign(&previous.seed, &public));
    propose(rotation, control, SigningCommandV1::Turn { generation, public, endorsement, term }).await?;
    sometimes!(generation > 1, "the cluster's signing key was rotated");
    tracing::info!(generation, is_endorsed = endorsement.is_some(), "the cluster has a new signing key");
    Ok(())
}

fn new_seed(rotation: &KeyRotation) -> [u8; 32] {
    let mut seed = [0; 32];
    rotation.env.scope.fill(&mut seed);
    seed
}

/// Retires the previous signing key once its overlap period with the new key has ended.
async fn retire(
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

/// Asks every node whether it still stores the seeds of retired keys. If no node does, the keys are
/// recorded as destroyed in the control group's log.
async fn settle(rotation: &Arc<KeyRotation>, control: &ControlReplica, retiring: &[ClusterKey]) -> Result<(), Problem> {
    let past: Vec<Public> = retiring.iter().map(|key| key.generation.public).collect();
    // `least` is the first key generation after the retired ones. Generations are retired in order,
    // so nodes can reject every seed below `least`.
    let least = retiring.iter().map(|key| key.generation.number + 1).max().unwrap_or(0);
    let peers = rotation.topology.peers();
    let request = SeedsRequestV1::Held { past: past.clone(), least };
    let answers = join_all(peers.iter().map(|node| call(rotation, *node, &request))).await;
    let none = Some(SeedsResponseV1::Held(Vec::new()));
    let mut awaits: Vec<NodeId> =
        peers.into_iter().zip(answers).filter(|(_, answer)| *answer != none).map(|(node, _)| node).collect();
    awaits.extend((!held_here(rotation, &past, least).await?.is_empty()).then_some(rotation.options.node));
    let is_settled = awaits.is_empty();
    *rotation.signing_awaits.lock() = awaits;
    if !is_settled {
        sometimes!(true, "a retired signing key waited for a node");
        rotation.env.clock.sleep(POLL_INTERVAL).await;
        return Ok(());
    }
    nethical_env::pass(&*rotation.env.clock, "seeds.settled").await;
    for key in retiring {
        propose(rotation, control, SigningCommandV1::Destroyed { generation: key.generation.number }).await?;
    }
    Ok(())
}

/// Returns the retired seeds in `past` that this node still stores. If there are none, the node
/// also records on disk that it must never accept these seeds again.
async fn held_here(rotation: &KeyRotation, past: &[Public], least: u32) -> Result<Vec<Public>, Problem> {
    if probe::planted("signing-seed-kept") {
        return Ok(Vec::new());
    }
    rotation.signer.seeds.promise(past, least).await.map_err(broken)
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

async fn call(rotation: &KeyRotation, node: NodeId, request: &SeedsRequestV1) -> Option<SeedsResponseV1> {
    rotation.rpc.call(node, request, TIMEOUT).await.ok()?.flatten()
}

impl SeedsRequestV1 {
    /// Handles a seed request. Returns `None` if the sender's role does not permit the request.
    pub(crate) async fn handle(self, rotation: Arc<KeyRotation>, from: NodeId) -> Option<SeedsResponseV1> {
        if role_of(&rotation, from) < SigningRole::needed(&self) {
            tracing::warn!(node = %from, "rejected a request about private audit signing keys: the sending node is \
                not authorized");
            return None;
        }
        Some(answer(&rotation, self).await.unwrap_or_else(SeedsResponseV1::Problem))
    }
}

async fn answer(rotation: &Arc<KeyRotation>, request: SeedsRequestV1) -> Result<SeedsResponseV1, Problem> {
    let seeds = &rotation.signer.seeds;
    Ok(match request {
        SeedsRequestV1::Put(seed) => {
            seeds.put(seed).await.map_err(broken)?;
            SeedsResponseV1::Kept
        }
        SeedsRequestV1::Get { public } => {
            let absent = || Problem::new(Code::NotFound, "this node does not have the requested private signing key");
            SeedsResponseV1::Seed(seeds.cluster(&public).ok_or_else(absent)?)
        }
        SeedsRequestV1::Held { past, least } => {
            destroy(rotation, rotation.rules.view().signing()).await?;
            SeedsResponseV1::Held(held_here(rotation, &past, least).await?)
        }
        SeedsRequestV1::Awaited => {
            SeedsResponseV1::Awaited(rotation.signing_awaits.lock().iter().map(|node| node.0).collect())
        }
        SeedsRequestV1::TurnOwn { reason, by } => {
            SeedsResponseV1::Turned(rotate_local_key(rotation, &by, reason).await?)
        }
    })
}

/// Returns the nodes that the control group's leader is waiting for to complete a key rotation.
pub async fn awaited(rotation: &KeyRotation) -> Vec<u64> {
    let Some(leader) = control_leader(&rotation.replicas) else { return Vec::new() };
    match rotation.rpc.call_any(leader, &SeedsRequestV1::Awaited, TIMEOUT).await.flatten() {
        Some(SeedsResponseV1::Awaited(nodes)) => nodes,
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
    let answer = rotation.rpc.call(node, &SeedsRequestV1::TurnOwn { reason, by: by.to_owned() }, 5 * TIMEOUT).await;
    let unknown = |why: String| Problem::new(Code::OutcomeUnknown, why);
    match answer.map_err(|error| unknown(error.to_string()))?.flatten() {
        Some(SeedsResponseV1::Turned(ack)) => Ok(ack),
        Some(SeedsResponseV1::Problem(problem)) => Err(problem),
        _ => Err(unknown(format!("node {node} did not report whether it rotated its cosigning key"))),
    }
}

/// Rotates this node's cosigning key. The new seed never leaves the node, and is used only after
/// the control group has recorded its public key.
async fn rotate_local_key(rotation: &Arc<KeyRotation>, by: &str, reason: String) -> Result<ControlAck, Problem> {
    let seeds = &rotation.signer.seeds;
    let node = rotation.options.node.0;
    rotation.rules.check_caught_up()?;
    let turned = rotation.rules.view().signing().cosigners().get(&node).map_or(1, Vec::len);
    let before = cosigner_public_key(&rotation.signer)
        .ok_or_else(|| Problem::new(Code::NotReady, "this node has no cosigning key for audit checkpoints"))?;
    let generation = turned as u32 + 1;
    // A retry gets the seed of the earlier attempt, which may still be in progress.
    let public = seeds.put_own(CosignerSeed { generation, seed: new_seed(rotation) }).await.map_err(broken)?;
    nethical_env::pass(&*rotation.env.clock, "seeds.own").await;
    change::submit_change_as(
        &rotation.control,
        &Author::cluster_wide(by),
        ControlCommandV1::Signing(SigningCommandV1::Cosigner { node, before, public, reason }),
    )
    .await
}

fn broken(error: std::io::Error) -> Problem {
    Problem::new(Code::Internal, format!("failed to update the private signing keys on this node: {error}"))
}

/// Registers the API handlers for listing and rotating keys.
pub fn register(rotation: &Arc<KeyRotation>, handlers: &mut Handlers) {
    handlers.of(rotation).on(|rotation, _, GetVerifierKeys {}| verifier_keys(rotation)).on(rotate_keys);
}

/// Returns all verifier keys, including the cosigning keys of the nodes that are reachable.
async fn verifier_keys(rotation: Arc<KeyRotation>) -> Result<VerifierKeys, Problem> {
    let awaiting_nodes = awaited(&rotation).await;
    let mut keys = known_keys(&rotation, &awaiting_nodes)?;
    let (reports, missing_nodes) = rotation.rpc.gather(&ReportRequestV1 {}, REPORT_TIMEOUT).await;
    keys.missing_nodes = missing_nodes;
    let cosigners = reports.into_values().map(|report| report.cosigner);
    keys.cosigners = cosigners.filter(|vkey| !vkey.is_empty()).collect();
    keys.cosigners.sort();
    Ok(keys)
}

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
                ControlCommandV1::Signing(SigningCommandV1::Rotate { overlap_s, reason }),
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
    let view = rotation.rules.view();
    let newest = view.signing().generations().0.pop();
    let newest = newest.ok_or_else(signing::no_key)?;
    let origin = |group: GroupId| rotation.topology.now().log(group).origin(&cluster);
    let vkey = |group| newest.key(&origin(group)).map(|key| key.to_string()).map_err(internal);
    let vkeys = rotation.topology.partitions().map(vkey).collect::<Result<_, _>>()?;
    let cluster_log = vkey(GroupId::CONTROL)?;
    let witnesses = rotation.options.witnesses.iter().map(|witness| witness.key.to_string()).collect();
    let signing = cluster_keys(view.signing(), &newest, awaiting_nodes);
    let nodes = view.signing().cosigners().iter();
    let name = |node: u64| signing::own_name(&rotation.signer, NodeId(node));
    let cosigner_keys = nodes.flat_map(|(node, keys)| cosigner_keys(*node, &name(*node), keys)).collect();
    let eras = rotation.topology.now().eras().collect();
    Ok(VerifierKeys { eras, vkeys, cluster_log, witnesses, signing, cosigner_keys, cluster, ..VerifierKeys::default() })
}

rpcs! {
    KeyRotation;
    95 via Never: SeedsRequestV1 => Option<SeedsResponseV1>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_signing_nodes_get_seeds_and_non_members_are_refused() {
        let members: Vec<RingNode> = (1..=4).map(|node| RingNode::in_region(NodeId(node), "eu-west-1")).collect();
        let part = |node| {
            let logs = [(GroupId::CONTROL, [1, 2]), (GroupId(GroupId::FIRST_PARTITION), [2, 3])];
            SigningRole::of(
                NodeId(node),
                &members,
                logs.into_iter().map(|(group, nodes)| (group, nodes.map(NodeId).to_vec())),
            )
        };
        assert_eq!(
            [1, 2, 3, 4, 99].map(part),
            [
                SigningRole::Control,
                SigningRole::Control,
                SigningRole::Signer,
                SigningRole::Member,
                SigningRole::Stranger
            ]
        );
        let asks = [
            (SeedsRequestV1::Get { public: [0; 32] }, vec![1, 2, 3]),
            (SeedsRequestV1::Put(ClusterSeed { generation: 2, term: 1, seed: [0; 32] }), vec![1, 2]),
            (SeedsRequestV1::Held { past: Vec::new(), least: 1 }, vec![1, 2]),
            (SeedsRequestV1::Awaited, vec![1, 2, 3, 4]),
            (SeedsRequestV1::TurnOwn { reason: String::new(), by: String::new() }, vec![1, 2, 3, 4]),
        ];
        for (request, entitled) in asks {
            let may_ask = |node: &u64| part(*node) >= SigningRole::needed(&request);
            assert_eq!([1, 2, 3, 4, 99].into_iter().filter(may_ask).collect::<Vec<_>>(), entitled, "{request:?}");
        }
    }
}
