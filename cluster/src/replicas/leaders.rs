//! Finds and calls the leaders of Raft groups, and confirms this node's own leadership.
//!
//! A *leader hint* is the node that another node has named as the leader in a response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_env::{TransportError, timeout};
use nethical_ledger::ledger::Ledger;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::group::Group;

use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::{ControlReplica, LocalReplicas};
use crate::runtime::rpc::{DataScope, LeaderError, LeaderResponse, RpcRequest};

/// Delay between two attempts to reach a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Timeout for a quorum to confirm this node's leadership. The confirmation is needed before this
/// node responds to a peer that is starting up.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a leader waits for a response from a quorum before it considers the quorum lost. The
/// value is a multiple of the maximum election timeout.
const QUORUM_LOSS_TIMEOUTS: u32 = 2;

/// Time to wait for a leader's response before checking whether the leader has been replaced.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// Interval between checks of whether a leader has been replaced.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time without contact before a node is treated as unresponsive. It exceeds one second,
/// because the only traffic between nodes that share no Raft group may be one probe per second.
const UNRESPONSIVE_AFTER_MIN: Duration = Duration::from_millis(1_500);

/// Determines whether a call may give up before its timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallKind {
    /// The call gives up once the group is leaderless.
    Read,
    /// The call has no effect, but waits for a leader until its timeout.
    Query,
    /// The call keeps trying, because its outcome would otherwise be unknown.
    Write,
}

/// Returns the partition of an agent.
///
/// # Errors
/// Fails if the tenant does not exist, if the agent's home is not known yet, if its partition is lost,
/// or if data residency does not allow the agent's data in this node's region.
pub fn group_of_agent(replicas: &LocalReplicas, tenant: &str, agent: &str) -> Result<GroupId, Problem> {
    let tenant = replicas.control_cache.tenant(tenant)?;
    let topology = replicas.topology.latest();
    let group = topology.partition_of_agent(&tenant.spec, agent).ok_or_else(unknown_home_error)?;
    topology.check_not_lost(group)?;
    replicas.residency().check_partition(group).map(|()| group)
}

/// Returns the error for an agent whose home assignment is pending or has not reached this node
/// yet.
pub fn unknown_home_error() -> Problem {
    Problem::new(
        Code::NotReady,
        "the agent's home (data location) is not assigned or not known to this node yet; try \
        again",
    )
    .retry_after_ms(200)
}

/// Returns the error for a request that was sent to a partition that does not currently own the
/// agent's hash slot.
pub fn wrong_partition_error() -> Problem {
    Problem::new(
        Code::NotReady,
        "the agent is being moved to another partition together with its hash slot; try \
        again",
    )
    .retry_after_ms(100)
}

/// Fails if the requesting node has an outdated view of this partition's handoffs.
///
/// Without this check, a query could miss the transferred agents. It could reach the receiving
/// partition before the transfer, and this partition after it.
///
/// The requesting node knows that all handoffs with an id below `handoffs_finished_below` are
/// complete. See [`read_owners`].
pub fn check_handoffs_known(ledger: &Ledger, handoffs_finished_below: u64) -> Result<(), Problem> {
    if ledger.ownership().last_release.is_some_and(|id| id >= handoffs_finished_below) {
        Err(wrong_partition_error())
    } else {
        Ok(())
    }
}

/// Returns the local replica and its leader state if this node leads the partition. Otherwise, the
/// error contains the leader's node id, if known.
pub fn local_leader(
    replicas: &LocalReplicas,
    group: GroupId,
) -> Result<(Arc<PartitionReplica>, Arc<LeaderState>), Option<u64>> {
    let replica = replicas.partition(group).ok_or(None)?;
    let leader_state = replica.leader_state().ok_or_else(|| replicas.leader_hint(&replica.group).map(|node| node.0))?;
    Ok((replica, leader_state))
}

/// Like [`local_leader`], but also waits up to `max_wait` for a quorum to confirm the leadership.
/// Subsequent reads then include every write that was acknowledged before the call. A leader that
/// has lost its quorum fails early, so that callers do not mistake it for a slow leader.
pub async fn confirmed_local_leader(
    replicas: &LocalReplicas,
    group: GroupId,
    max_wait: Duration,
) -> Result<(Arc<PartitionReplica>, Arc<LeaderState>), Option<u64>> {
    let (replica, leader_state) = local_leader(replicas, group)?;
    let has_lost_quorum = || replicas.quorum_lost_for(&replica.group).is_some();
    let confirmation = replicas.rpc.abort_if(has_lost_quorum, Box::pin(replica.group.confirm_leadership()));
    let confirmed = timeout(&*replicas.env.clock, max_wait, confirmation).await.flatten();
    match confirmed {
        Some(Ok(())) => Ok((replica, leader_state)),
        _ => Err(None),
    }
}

/// Timeout for a single remote read or change.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns this node's replica of the control group, if it has one.
pub(crate) fn local_control_replica(replicas: &LocalReplicas) -> Option<ControlReplica> {
    replicas.control.read().clone()
}

/// Returns this node's replica of the control group if it is the leader and has passed the startup
/// check that its log is not older than its backup. A quorum must have responded recently, but this
/// function does not confirm the leadership.
pub(crate) fn local_control_leader(replicas: &LocalReplicas) -> Option<ControlReplica> {
    let is_backup_checked = replicas.backup.require_backup_checked(GroupId::CONTROL).is_ok();
    local_control_replica(replicas).filter(|control| is_backup_checked && replicas.has_quorum(&control.group))
}

/// Returns the node that most likely leads the control group. In order of preference, this is the
/// local node if it leads, the most recent leader hint, the leader that the local replica follows,
/// or any other member.
pub(crate) fn control_leader(replicas: &LocalReplicas) -> Option<NodeId> {
    let local_node = replicas.options.node;
    if local_control_leader(replicas).is_some() {
        return Some(local_node);
    }
    let hint = *replicas.control_leader_hint.lock();
    hint.or_else(|| replicas.known_leader(GroupId::CONTROL))
        .filter(|node| *node != local_node)
        .or_else(|| control_leader_candidates(replicas).next())
}

/// Chooses the node to try next after `tried` turned out not to lead the control group. `hint` is
/// the leader that `tried` suggested.
///
/// A replica that was removed from the group keeps naming a former leader forever, so two nodes can
/// refer the caller to each other. To break such a cycle, one in four calls ignores the hint and
/// picks a random node.
pub(crate) fn update_control_leader_hint(replicas: &LocalReplicas, tried: Option<NodeId>, hint: Option<u64>) {
    let mut random = [0; 2];
    replicas.env.scope.fill_random(&mut random);
    let ignores_hint = random[0] < 64;
    let hint = hint.map(NodeId).filter(|node| Some(*node) != tried && *node != replicas.options.node);
    let hint = hint.or_else(|| replicas.known_leader(GroupId::CONTROL).filter(|node| Some(*node) != tried));
    let others: Vec<NodeId> = control_leader_candidates(replicas).filter(|node| Some(*node) != tried).collect();
    let random_peer = others.get(usize::from(random[1]) % others.len().max(1)).copied();
    *replicas.control_leader_hint.lock() = hint.filter(|_| !ignores_hint).or(random_peer);
}

/// Returns the other nodes in the topology, and those that this node has found through its seeds.
///
/// A node without a saved topology starts from the cluster's initial topology, which may name no usable
/// peer: all initial members may have left since then, or this node may have been the only one.
pub(crate) fn known_peers(replicas: &LocalReplicas) -> BTreeSet<NodeId> {
    replicas.address_book.learned_nodes().into_iter().chain(replicas.topology.peers()).collect()
}

/// Returns the other nodes that may lead the control group or know its leader. Nodes with a control
/// group replica come first.
fn control_leader_candidates(replicas: &LocalReplicas) -> impl Iterator<Item = NodeId> + use<> {
    let local_node = replicas.options.node;
    let holders = replicas.topology.holders(GroupId::CONTROL);
    let other_peers: Vec<NodeId> = known_peers(replicas).into_iter().filter(|node| !holders.contains(node)).collect();
    holders.into_iter().chain(other_peers).filter(move |node| *node != local_node)
}

/// Returns this node's replica of the control group after a quorum has confirmed it as the leader.
/// Otherwise, the error contains the leader's node id, if known.
pub(crate) async fn confirmed_control_leader(replicas: &LocalReplicas) -> Result<ControlReplica, Option<u64>> {
    let hint = || replicas.known_leader(GroupId::CONTROL).map(|node| node.0);
    let control = local_control_leader(replicas).ok_or_else(hint)?;
    match timeout(&*replicas.env.clock, CALL_TIMEOUT, control.group.confirm_leadership()).await {
        Some(Ok(())) => Ok(control),
        _ => Err(None),
    }
}

/// Sends a request to the leader of a Raft group, which may be on any node. Follows redirects to
/// the leader until the leader responds or `max_wait` has elapsed.
///
/// # Errors
/// - The error that the leader returned.
/// - `no-quorum` if no leader received the request in time.
/// - `outcome-unknown` if a leader may have received it, but did not respond in time.
/// - `partition-lost` if the partition is lost.
/// - `residency-redirect` if the request involves data that must stay in certain regions, and this
///   node is in another region.
pub async fn call_leader<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    group: GroupId,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    call_leader_with(replicas, || Ok(group), request, max_wait, CallKind::Write).await
}

/// Like [`call_leader`], but for a request that has no effect, so its outcome is never unknown.
pub async fn query_leader<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    group: GroupId,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    call_leader_with(replicas, || Ok(group), request, max_wait, CallKind::Query).await
}

/// Like [`query_leader`], but gives up early. It fails with `no-quorum` as soon as the group's quorum is
/// unreachable or no leader has been found for two seconds, so `max_wait` applies only to a slow
/// leader. A failure implies nothing about the group's data: callers must report it or try again.
pub async fn read_leader<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    group: GroupId,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    read_leader_with(replicas, || Ok(group), request, max_wait).await
}

/// Like [`read_leader`], but reads from the partition that owns an agent.
pub async fn read_owner<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    tenant: &str,
    agent: &str,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    read_leader_with(replicas, || group_of_agent(replicas, tenant, agent), request, max_wait).await
}

async fn read_leader_with<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    resolve_group: impl Fn() -> Result<GroupId, Problem>,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    let group = resolve_group()?;
    let call = call_leader_with(replicas, resolve_group, request, max_wait, CallKind::Read);
    let response = replicas.rpc.while_quorum_reachable(group, call).await;
    response.unwrap_or_else(|| Err(no_leader_error(group)))
}

/// Like [`call_leader`], but calls the partition that owns an agent. If the agent moves to another
/// partition in the meantime, the request is sent there.
pub async fn call_owner<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    tenant: &str,
    agent: &str,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    call_leader_with(replicas, || group_of_agent(replicas, tenant, agent), request, max_wait, CallKind::Write).await
}

/// Like [`call_leader`], but calls `resolve_group` again before each attempt, so that the request follows
/// a hash slot that moves to another partition.
pub async fn call_slot_owner<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    resolve_group: impl Fn() -> Result<GroupId, Problem>,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    call_leader_with(replicas, resolve_group, request, max_wait, CallKind::Write).await
}

/// The implementation of [`call_leader`], [`call_owner`] and their variants for reads.
async fn call_leader_with<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    resolve_group: impl Fn() -> Result<GroupId, Problem>,
    request: &Q,
    max_wait: Duration,
    kind: CallKind,
) -> Result<T, Problem> {
    let mut was_response_lost = false;
    match retry_call(replicas, resolve_group, request, max_wait, kind, &mut was_response_lost).await {
        // Clients repeat a request after a retryable error, so such an error must mean that no attempt had an effect.
        Err(problem) if kind == CallKind::Write && was_response_lost => Err(problem.after_effect()),
        result => result,
    }
}

/// Sends a request until a leader responds, and sets `was_response_lost` if an unanswered attempt may have
/// been received. Calls `resolve_group` again after every failed attempt, so that the request follows an
/// agent that moves to another partition.
async fn retry_call<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    resolve_group: impl Fn() -> Result<GroupId, Problem>,
    request: &Q,
    max_wait: Duration,
    kind: CallKind,
    was_response_lost: &mut bool,
) -> Result<T, Problem> {
    let clock = &replicas.env.clock;
    let local_node = replicas.options.node;
    let until = clock.now() + max_wait;
    let mut group: GroupId = resolve_group()?;
    replicas.topology.latest().check_not_lost(group)?;
    let mut hint: Option<NodeId> = None;
    // Checking data residency once is enough. An agent only moves between partitions of the same
    // home, and those partitions have the same permitted regions.
    if request.data_scope() != DataScope::Global {
        replicas.residency().check_partition(group)?;
    }

    // While the leader is unknown, try the nodes with a replica in round-robin order.
    let mut round_robin = 0;
    let mut failures = 0;
    while clock.now() < until {
        let started_at = clock.now();
        let known_leader = hint.take().or_else(|| replicas.known_leader(group));
        let target = known_leader.or_else(|| next_holder(replicas, group, &mut round_robin)).unwrap_or(local_node);
        let call = attempt_call(replicas, target, request, until.saturating_sub(clock.now()));
        let call = replicas.while_leading(group, target, call);
        let attempt = match kind {
            CallKind::Read => replicas.rpc.while_reachable(target, call).await.flatten(),
            CallKind::Query | CallKind::Write => call.await,
        };
        let response = match attempt {
            Some(Ok(response)) => response,
            Some(Err(TransportError::NotSent { .. })) => None,
            Some(Err(TransportError::Lost { .. })) | None => {
                *was_response_lost = true;
                None
            }
        };

        if matches!(response, Some(Ok(_) | Err(LeaderError::Problem(_)))) {
            replicas.rpc.leader_searches.lock().record_response(group);
        }
        match response {
            Some(Ok(value)) => return Ok(value),
            Some(Err(LeaderError::Problem(problem))) => return Err(problem),
            Some(Err(LeaderError::NotLeader(leader))) => hint = leader.map(NodeId),
            None => {}
        }

        // The leader did not respond. Failed reads are recorded to detect a leaderless group.
        if kind == CallKind::Read {
            replicas.rpc.leader_searches.lock().record_failure(group, started_at, clock.now());
            hint = hint.filter(|node| replicas.rpc.is_reachable(*node));
            failures += 1;
        }
        if kind != CallKind::Read || !replicas.rpc.is_leaderless(group) {
            clock.sleep(RETRY_DELAY).await;
        } else if failures > replicas.topology.holders(group).len() {
            // Every read makes one round of attempts, so that it finds a newly elected leader.
            break;
        }

        let owner = resolve_group()?;
        if owner != group {
            group = owner;
            hint = None;
            round_robin = 0;
            failures = 0;
        }
    }
    Err(no_leader_error(group))
}

/// Sends a request to `node`, which may be this node. Returns `Ok(None)` if no handler received it.
async fn attempt_call<Q: RpcRequest>(
    replicas: &LocalReplicas,
    node: NodeId,
    request: &Q,
    max_wait: Duration,
) -> Result<Option<Q::Response>, TransportError> {
    if node == replicas.options.node {
        return Ok(replicas.rpc.call_any(node, request, max_wait).await);
    }
    replicas.rpc.call(node, request, max_wait).await
}

/// Returns the next node with a replica of `group`, and advances `round_robin`. Unreachable
/// nodes are skipped, unless all are unreachable.
fn next_holder(replicas: &LocalReplicas, group: GroupId, round_robin: &mut usize) -> Option<NodeId> {
    let mut holders = replicas.topology.holders(group);
    if holders.iter().any(|node| replicas.rpc.is_reachable(*node)) {
        holders.retain(|node| replicas.rpc.is_reachable(*node));
    }
    let position = round_robin.checked_rem(holders.len())?;
    *round_robin += 1;
    Some(holders[position])
}

fn no_leader_error(group: GroupId) -> Problem {
    Problem::new(Code::NoQuorum, format!("partition {group} has no reachable leader; run `nethical status`"))
        .retry_after_ms(1_000)
}

/// Reads from the leaders of several groups concurrently (scatter-gather) with [`read_leader`].
/// Returns the successful responses and the ids of the groups whose calls failed.
pub async fn read_leaders<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    requests: BTreeMap<GroupId, Q>,
    max_wait: Duration,
) -> (BTreeMap<GroupId, T>, Vec<u32>) {
    let calls = requests.iter().map(|(group, request)| read_leader(replicas, *group, request, max_wait));
    let responses = join_all(calls).await;
    let mut results = BTreeMap::new();
    let mut failed_groups = Vec::new();
    for (group, response) in requests.into_keys().zip(responses) {
        if let Ok(value) = response {
            results.insert(group, value);
        } else {
            failed_groups.push(group.0);
        }
    }
    (results, failed_groups)
}

/// Like [`read_leaders`], but for a query that must cover all agents in the homes to which `groups`
/// belong. Every agent appears in at least one response. An agent that moves to another partition
/// during the call may appear in two.
///
/// `request` builds the request for each partition. Its second argument is the
/// `handoffs_finished_below` value that the partition's leader must pass to
/// [`check_handoffs_known`]. If a partition fails although it has a leader, all partitions are
/// queried again until `max_wait` has elapsed.
pub async fn read_owners<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    groups: &[GroupId],
    request: impl Fn(GroupId, u64) -> Q,
    max_wait: Duration,
) -> (BTreeMap<GroupId, T>, Vec<u32>) {
    let until = replicas.env.clock.now() + max_wait;
    loop {
        let topology = replicas.topology.latest();
        let homes: BTreeSet<&String> =
            groups.iter().filter_map(|group| Some(&topology.placement(*group)?.home)).collect();
        let owners = homes.into_iter().flat_map(|home| topology.partitions_of(home));
        let requests = owners.map(|group| (group, request(group, topology.handoffs_finished_below(group))));
        let requests: BTreeMap<GroupId, Q> = requests.collect();
        let (results, failed_groups) = read_leaders(replicas, requests, max_wait).await;
        let is_down = |group: GroupId| replicas.rpc.is_quorum_unreachable(group) || replicas.rpc.is_leaderless(group);
        let are_all_failures_final = failed_groups.iter().all(|group| is_down(GroupId(*group)));
        if are_all_failures_final || replicas.env.clock.now() + RETRY_DELAY >= until {
            return (results, failed_groups);
        }
        replicas.env.clock.sleep(RETRY_DELAY).await;
    }
}

impl LocalReplicas {
    /// Awaits a response from `leader`, but returns `None` as soon as the Raft group appears to
    /// have elected another leader. The outcome of the request is then unknown.
    ///
    /// This avoids waiting for the full timeout when the old leader's process hangs or is cut off
    /// from the network.
    pub async fn while_leading<T>(
        &self,
        group: GroupId,
        leader: NodeId,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        let mut response = std::pin::pin!(response);
        let mut wait = RESPONSE_GRACE;
        loop {
            if let Some(response) = timeout(&*self.env.clock, wait, &mut response).await {
                return Some(response);
            }
            if self.is_leader_replaced(group, leader) {
                return None;
            }
            wait = POLL_INTERVAL;
        }
    }

    /// Returns `true` if `leader` is unresponsive and the group either has a different leader or
    /// has had enough time to elect one.
    fn is_leader_replaced(&self, group: GroupId, leader: NodeId) -> bool {
        let Some(since_contact) = self.rpc.since_last_contact(leader) else { return false };
        let election = Duration::from_millis(self.options.timing.election_max_ms) * QUORUM_LOSS_TIMEOUTS;
        match self.known_leader(group) {
            Some(known_leader) => known_leader != leader && since_contact >= RESPONSE_GRACE,
            None => since_contact >= election.max(UNRESPONSIVE_AFTER_MIN),
        }
    }

    /// Asks a quorum to confirm that this node leads the Raft group, and returns `true` if it does.
    pub async fn confirm_leadership(&self, group: GroupId) -> bool {
        let is_leader = |group: &Group| group.leadership().borrow().is_leader;
        let Some(replica) = self.replica(group).filter(is_leader) else { return false };
        matches!(timeout(&*self.env.clock, CONFIRM_TIMEOUT, replica.confirm_leadership()).await, Some(Ok(())))
    }

    /// If this leader has lost its quorum, returns the time since a quorum last responded. The
    /// quorum is considered lost after [`QUORUM_LOSS_TIMEOUTS`] election timeouts without a
    /// response. Always returns `None` on a follower and on a leader that is the only voter.
    pub fn quorum_lost_for(&self, group: &Group) -> Option<Duration> {
        let max_wait = Duration::from_millis(self.options.timing.election_max_ms) * QUORUM_LOSS_TIMEOUTS;
        let since_contact = group.since_quorum_ack().filter(|since_contact| *since_contact > max_wait)?;
        (group.progress().voters_by_replica.len() > 1).then_some(since_contact)
    }

    /// Returns `true` if this node leads the group and a quorum has responded to it recently.
    pub fn has_quorum(&self, group: &Group) -> bool {
        group.leadership().borrow().is_leader && self.quorum_lost_for(group).is_none()
    }

    /// Returns the leader that the local replica of a Raft group follows. Returns `None` if the
    /// topology does not assign the group to this node, because a removed replica may still follow
    /// a former leader.
    pub fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        let is_desired = self.topology.desired_nodes(group).contains(&self.options.node);
        let replica = self.replica(group).filter(|_| is_desired)?;
        self.leader_hint(&replica)
    }

    /// Returns the leader that a local replica names, unless that is likely to be outdated. A leader
    /// without a quorum keeps naming itself. A replica on a stalled disk cannot save a new vote, so
    /// it keeps naming the leader from before the stall.
    pub fn leader_hint(&self, group: &Group) -> Option<NodeId> {
        let leadership = *group.leadership().borrow();
        let is_current =
            if leadership.is_leader { self.quorum_lost_for(group).is_none() } else { !self.wal.is_stalled() };
        leadership.leader.filter(|_| is_current)
    }
}
