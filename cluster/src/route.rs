//! Routes actions to the nodes that decide them. A batch of actions is split by partition, and each
//! part is sent to the partition's leader in at most one network hop. Failed parts are retried with
//! the same request ids until every action has a final result or the deadline expires. A result is
//! a decision, an error that means no decision was made, or an `outcome-unknown` error.
//!
//! Retries after `overloaded` are limited, so that they do not multiply the load.
//!
//! Batches are submitted in the order in which [`Decider::decide`] is called, regardless of when
//! the returned futures are awaited. This is because the first attempt for every part has already
//! started when that function returns.
//!
//! While the link to the leader is broken, a third node relays the hop ([`crate::runtime::relay`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tracing::Instrument as _;

use nethical_env::{Env, Lane, TransportError};
use nethical_protocol::action::Action;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::{FRAME_BYTES_MAX, MESSAGE_PAGE_BYTES_MAX};
use nethical_protocol::size::{encoded_bytes, page_len, page_len_by};
use nethical_protocol::topology::Addresses;
use nethical_protocol::{buggify, probe, sometimes};

use crate::audit::proofs::Proofs;
use crate::audit::reader::AuditReader;
use crate::audit::signing::CheckpointSigner;
use crate::control::state::cache::ControlCache;
use crate::control::state::compile_cache::CompileCache;
use crate::decide::LeaderContext;
use crate::decide::active_tenants::ActiveTenants;
use crate::decide::actor::leader_state::LeaderState;
use crate::governance::quota::Quota;
use crate::replicas::LocalReplicas;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::leaders::unknown_home_error;
use crate::route::backoff::{OverloadBackoff, Rejection, overload_delay};
use crate::route::breaker::{Breakers, ReachableNodes};
use crate::route::local::{Attempt, decide_as_leader};
use crate::route::messages::{
    DryRunRequestV1, DryRunResponseV1, ForwardRequestRef, ForwardRequestV1, ForwardResponseV1, KIND_FORWARD,
};
use crate::runtime::message::Message;
use crate::runtime::options::Options;
use crate::runtime::relay::RelayScope;
use crate::runtime::rpc::{PendingResponse, rpcs};
use crate::runtime::spans;
use crate::runtime::topology::{TopologyWatch, check_joined};
use forward_budget::{ForwardedBytes, share_exceeded_error};

mod backoff;
mod breaker;
mod denial;
mod dry_run;
mod external_spans;
mod forward_budget;
mod local;
pub mod messages;

/// Backoff delays between attempts, in milliseconds.
const RETRY_PAUSES_MS: [u64; 6] = [5, 10, 20, 40, 80, 160];
/// Time subtracted from the deadline of forwarded actions, to allow for the response to travel
/// back.
const HOP_MARGIN: Duration = Duration::from_millis(5);

/// The handles needed to route actions to a partition's leader, and to decide them when this node
/// is the leader.
pub struct Router {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub compile_cache: Arc<CompileCache>,
    pub control_cache: Arc<ControlCache>,
    pub context: Arc<LeaderContext>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
    pub signer: Arc<CheckpointSigner>,
    pub proofs: Arc<Proofs>,
    pub quota: Arc<Quota>,
    pub forwarded: ForwardedBytes,
    pub active_tenants: Arc<ActiveTenants>,
}

type AttemptFuture = BoxFuture<'static, Attempt>;

/// A node's entry point for decisions. It routes each action to the leader of its partition. Cheap
/// to clone.
#[derive(Clone)]
pub struct Decider {
    router: Arc<Router>,
    leader_hints: Arc<Mutex<BTreeMap<GroupId, NodeId>>>,
    breakers: Arc<Breakers>,
}

/// The actions of a batch that belong to one partition, with their positions in the batch.
struct GroupBatch {
    group: GroupId,
    positions: Vec<usize>,
    actions: Vec<Arc<Action>>,
}

/// Wraps each action in an `Arc`, so that retries, the agent's actor task and the response can use
/// it without copying.
fn into_shared(actions: Vec<Action>) -> Vec<Arc<Action>> {
    actions.into_iter().map(Arc::new).collect()
}

/// A batch split by destination. Each action is stored with its position in the batch.
#[derive(Default)]
struct RoutedBatch {
    parts: Vec<GroupBatch>,
    /// Actions whose tenant is still being created, and therefore has no partitions to route them
    /// to yet.
    awaiting_tenant: Vec<(usize, Arc<Action>)>,
    /// Actions that cannot be routed, each with its error.
    refused: Vec<(usize, Problem)>,
}

/// A set of actions that are retried together.
struct RetryBatch {
    /// The partition of the first attempt, or `None` if the actions' tenant was still being
    /// created.
    group: Option<GroupId>,
    positions: Vec<usize>,
    actions: Vec<Arc<Action>>,
}

impl Decider {
    /// Creates a decider that does not know any partition's leader yet. All of its circuit breakers
    /// are closed.
    pub fn new(router: Arc<Router>) -> Self {
        Self { router, leader_hints: Arc::default(), breakers: Arc::default() }
    }

    /// Decides a batch of actions within the time limit `deadline`, and returns one result per
    /// action. See the module documentation for the ordering guarantee.
    pub fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'static, Vec<ItemAnswer>> {
        let started_at = self.router.env.clock.now();
        let until = started_at + deadline;
        let span = spans::route();
        let actions = into_shared(actions);
        let RoutedBatch { parts, awaiting_tenant, refused } =
            self.group_by_partition(&actions, |tenant| self.request_tenant(tenant));

        let mut started = Vec::with_capacity(parts.len());
        for GroupBatch { group, positions, actions } in parts {
            let first_attempt = span.in_scope(|| self.attempt(group, actions.clone(), until));
            started.push((RetryBatch { group: Some(group), positions, actions }, first_attempt));
        }
        // These actions start with a retryable error, so that they are routed once their tenant
        // exists.
        if !awaiting_tenant.is_empty() {
            let (positions, actions): (Vec<usize>, Vec<Arc<Action>>) = awaiting_tenant.into_iter().unzip();
            let first_attempt = Attempt { answers: local::fail_all(&actions, tenant_pending_error()), leader: None };
            started.push((RetryBatch { group: None, positions, actions }, async move { first_attempt }.boxed()));
        }

        let decider = self.clone();
        // Most requests go to one partition, so their results are already in order.
        if started.len() == 1 && refused.is_empty() {
            let (part, first_attempt) = started.remove(0);
            return decider
                .run_to_completion(part, first_attempt, started_at, until)
                .map(|(_, answers)| answers)
                .instrument(span)
                .boxed();
        }
        async move {
            let parts = started
                .into_iter()
                .map(|(part, first_attempt)| decider.clone().run_to_completion(part, first_attempt, started_at, until));
            let completed = join_all(parts).await;

            // Put the results back in the order of the batch.
            let mut answers: Vec<Option<ItemAnswer>> = vec![None; actions.len()];
            for (position, problem) in refused {
                answers[position] =
                    Some(ItemAnswer { request_id: actions[position].request_id.clone(), result: Err(problem) });
            }
            for (positions, part_answers) in completed {
                for (position, answer) in positions.into_iter().zip(part_answers) {
                    answers[position] = Some(answer);
                }
            }
            let filled = answers.into_iter().enumerate();
            filled
                .map(|(position, answer)| answer.unwrap_or_else(|| no_response_answer(&actions[position].request_id)))
                .collect()
        }
        .instrument(span)
        .boxed()
    }

    /// Returns the addresses of the member to which this node forwards a partition's actions.
    /// Returns `None` if this node leads the partition or has no node to forward to.
    pub fn forwarding_target(&self, group: GroupId) -> Option<Addresses> {
        if self.router.replicas.partition(group).is_some_and(|replica| replica.leader_state().is_some()) {
            return None;
        }
        let leader = self.presumed_leader(group)?;
        self.router.topology.latest().member(leader).map(|member| member.addresses.clone())
    }

    /// Checks that data residency allows this node to accept the actions of `agent`, or of any of
    /// the tenant's agents if `agent` is `None`. An unknown tenant passes the check, because its
    /// actions are not routed until the tenant is known.
    ///
    /// # Errors
    /// Returns `residency-redirect` if the actions must be sent to another node.
    pub fn check_residency(&self, tenant: &str, agent: Option<&str>) -> Result<(), Problem> {
        let view = self.router.control_cache.view();
        view.tenant(tenant).map_or(Ok(()), |tenant| self.router.replicas.residency().check_agent(&tenant.spec, agent))
    }

    /// Asks the control group to create an unknown tenant, and to assign it to the home nearest to
    /// this node. Fails if the tenant may not be created automatically.
    fn request_tenant(&self, tenant: &str) -> Result<(), Problem> {
        self.router
            .control_cache
            .check_may_create_on_first_action(tenant)
            .map(|()| self.router.control.request_tenant_creation(tenant))
    }

    /// Groups actions by partition. `on_unknown_tenant` is called for each action of an unknown
    /// tenant, and must return `Ok` if the tenant is being created.
    fn group_by_partition(
        &self,
        actions: &[Arc<Action>],
        on_unknown_tenant: impl Fn(&str) -> Result<(), Problem>,
    ) -> RoutedBatch {
        let view = self.router.control_cache.view();
        let topology = self.router.topology.latest();
        let mut routed = RoutedBatch::default();
        let readiness = check_joined(&topology).and_then(|()| self.router.context.check_clock());
        let residency = self.router.replicas.residency();
        let mut parts: BTreeMap<GroupId, GroupBatch> = BTreeMap::new();
        for (position, action) in actions.iter().enumerate() {
            let partition = readiness.clone().and_then(|()| match view.tenant(&action.tenant) {
                Some(tenant) => {
                    let group =
                        topology.partition_of_agent(&tenant.spec, &action.agent).ok_or_else(unknown_home_error)?;
                    topology.check_not_lost(group)?;
                    residency.check_actions(&tenant.spec, group).map(|()| Some(group))
                }
                None => on_unknown_tenant(&action.tenant).map(|()| None),
            });
            match partition {
                Ok(Some(group)) => {
                    let part = parts.entry(group).or_insert_with(|| GroupBatch {
                        group,
                        positions: Vec::new(),
                        actions: Vec::new(),
                    });
                    part.positions.push(position);
                    part.actions.push(action.clone());
                }
                Ok(None) => routed.awaiting_tenant.push((position, action.clone())),
                Err(problem) => routed.refused.push((position, problem)),
            }
        }
        RoutedBatch { parts: parts.into_values().collect(), ..routed }
    }

    /// Retries actions. They are routed again, because their tenant may have been created or their
    /// agents may have moved to other partitions since the previous attempt.
    async fn retry(&self, actions: Vec<Arc<Action>>, until: Duration) -> Attempt {
        // This error remains only for the actions whose tenant is still being created.
        let mut answers = local::fail_all(&actions, tenant_pending_error());
        let RoutedBatch { parts, refused, .. } =
            self.group_by_partition(&actions, |tenant| self.request_tenant(tenant));
        for (position, problem) in refused {
            answers[position].result = Err(problem);
        }
        let attempts = parts.into_iter().map(|GroupBatch { group, positions, actions }| {
            self.attempt(group, actions, until).map(move |attempt| (group, positions, attempt))
        });
        for (group, positions, attempt) in join_all(attempts).await {
            self.record_leader(group, &attempt);
            for (position, answer) in positions.into_iter().zip(attempt.answers) {
                answers[position] = answer;
            }
        }
        Attempt { answers, leader: None }
    }

    /// Starts one attempt to decide actions: locally if this node leads the partition, otherwise by
    /// forwarding them to the presumed leader.
    pub fn attempt(&self, group: GroupId, actions: Vec<Arc<Action>>, until: Duration) -> AttemptFuture {
        if let Err(problem) = self.breakers.admit(group, || self.router.env.clock.now(), || self.reachable_nodes(group))
        {
            let answers = local::fail_all(&actions, problem);
            return async move { Attempt { answers, leader: None } }.boxed();
        }
        if let Some(leader_state) = self.router.replicas.partition(group).and_then(|replica| replica.leader_state()) {
            return decide_as_leader(self.router.clone(), leader_state, actions, until);
        }
        match self.presumed_leader(group) {
            Some(leader) => self.forward_page(leader, group, actions, until),
            None => {
                let problem = Problem::new(
                    Code::NoQuorum,
                    format!(
                        "this node knows of no leader for partition {group}; run \
                        `nethical status`"
                    ),
                )
                .retry_after_ms(500);
                let answers = local::fail_all(&actions, problem);
                async move { Attempt { answers, leader: None } }.boxed()
            }
        }
    }

    /// Returns how many of a partition's nodes are reachable. While a partition's replicas are
    /// moving to other nodes, this node does not know the current voters, so it assumes that a
    /// majority is reachable.
    fn reachable_nodes(&self, group: GroupId) -> ReachableNodes {
        let topology = self.router.topology.latest();
        let reachable = self.router.env.presence.present_nodes();
        let Some(placement) = topology.placement(group).filter(|candidate| candidate.is_settled) else {
            return ReachableNodes::Majority;
        };
        let mut reachable_desired = placement.desired.iter().filter(|node| reachable.contains(node));
        if reachable_desired.clone().count() > placement.desired.len() / 2 {
            ReachableNodes::Majority
        } else if reachable_desired.any(|node| *node != self.router.options.node) {
            ReachableNodes::Minority
        } else {
            ReachableNodes::NoPeers
        }
    }

    /// Returns the node to forward a partition's actions to. In order of preference, this is the
    /// leader that the local replica follows, the leader hint recorded by [`Self::record_leader`],
    /// or any node with a replica. The hint is ignored if the hinted node no longer hosts the
    /// partition, because that node may have left the cluster and would never respond.
    fn presumed_leader(&self, group: GroupId) -> Option<NodeId> {
        let local_node = self.router.options.node;
        if let Some(leader) = self.router.replicas.known_leader(group) {
            return if leader == local_node { None } else { Some(leader) };
        }
        // The local replica will learn the result of the election, unless its disk is stalled.
        if self.router.topology.is_stable_on_node(group) && !self.router.replicas.wal.is_stalled() {
            return None;
        }

        let hint = self.leader_hints.lock().get(&group).copied();
        if let Some(hint) = hint {
            let topology = self.router.topology.latest();
            let has_replica = topology.placement(group).is_some_and(|placement| placement.runs_on(hint));
            sometimes!(!has_replica, "a leader hint named a node without a replica");
            if has_replica {
                return if hint == local_node { None } else { Some(hint) };
            }
        }
        self.router.topology.holders(group).into_iter().find(|node| *node != local_node)
    }

    /// Updates the partition's circuit breaker and its leader hint, the node to try next, after
    /// an attempt. If the response names a leader, that node becomes the hint. If no leader was
    /// reached or named, the hint advances to the next node with a replica, because the previous
    /// leader may be permanently unavailable.
    fn record_leader(&self, group: GroupId, attempt: &Attempt) {
        let named_leader = attempt.leader;
        let is_reached = !attempt.answers.iter().any(is_leader_unreached);
        if attempt.answers.iter().any(|answer| answer.result.is_ok()) {
            self.breakers.close(group);
        } else if !is_reached && self.reachable_nodes(group) != ReachableNodes::Majority {
            self.breakers.open(group, self.router.env.clock.now());
        }
        if named_leader.is_none() && is_reached {
            return;
        }

        let tried = self.presumed_leader(group);
        let local_node = self.router.options.node;
        let holders: Vec<NodeId> =
            self.router.topology.holders(group).into_iter().filter(|node| *node != local_node).collect();
        let after_tried = holders.iter().position(|node| Some(*node) == tried).map_or(0, |index| index + 1);
        if let Some(next) = named_leader.or_else(|| holders.get(after_tried % holders.len().max(1)).copied()) {
            self.leader_hints.lock().insert(group, next);
        }
    }

    /// Forwards as many actions as fit into one message. The remaining actions get a retryable
    /// error, so that the next attempt sends them in their original order.
    fn forward_page(
        &self,
        leader: NodeId,
        group: GroupId,
        mut actions: Vec<Arc<Action>>,
        until: Duration,
    ) -> AttemptFuture {
        let deferred = defer_excess(&mut actions);
        let forwarded = self.forward(leader, group, actions, until);
        if deferred.is_empty() {
            return forwarded;
        }
        async move {
            let mut attempt = forwarded.await;
            attempt.answers.extend(deferred);
            attempt
        }
        .boxed()
    }

    /// Sends actions to `leader` in one message. If the call fails, they all get `no-quorum` if the
    /// message was certainly not sent, and `outcome-unknown` otherwise.
    fn forward(&self, leader: NodeId, group: GroupId, actions: Vec<Arc<Action>>, until: Duration) -> AttemptFuture {
        let remaining = until.saturating_sub(self.router.env.clock.now());
        let leader_timeout = remaining.saturating_sub(HOP_MARGIN);
        observe_forwarded("forward.sent", group, leader, &actions);
        let (span, trace) = spans::forward(leader, group);
        let borrowed: Vec<&Action> = actions.iter().map(Arc::as_ref).collect();
        let body = ForwardRequestRef {
            group: group.0,
            deadline_ms: leader_timeout.as_millis() as u64,
            actions: borrowed,
            trace,
        }
        .to_bytes();
        let scope = RelayScope::Partition(group);
        let call = self.router.replicas.rpc.send(leader, Lane::Decide, KIND_FORWARD, body, scope, remaining);

        let router = self.router.clone();
        async move {
            let problem = match router.replicas.while_leading(group, leader, call).await {
                Some(Ok(bytes)) => match ForwardResponseV1::from_bytes(&bytes) {
                    Ok(response) if response.answers.len() == actions.len() => {
                        return Attempt { answers: response.answers, leader: response.leader.map(NodeId) };
                    }
                    _ => Problem::new(Code::OutcomeUnknown, "cannot decode the response of the partition's leader"),
                },
                Some(Err(TransportError::NotSent { reason, .. })) => {
                    Problem::new(Code::NoQuorum, format!("cannot reach the partition's leader: {reason}"))
                        .retry_after_ms(500)
                }
                Some(Err(TransportError::Lost { reason, .. })) => {
                    Problem::new(Code::OutcomeUnknown, format!("no response from the partition's leader: {reason}"))
                }
                None => Problem::new(Code::OutcomeUnknown, "the partition's leader stopped responding"),
            };
            Attempt { answers: local::fail_all(&actions, problem), leader: None }
        }
        .instrument(span)
        .boxed()
    }

    /// Awaits the first attempt, then retries every retryable action with the same request id until
    /// all actions have a final result, the deadline expires or [`OverloadBackoff`] gives up.
    /// Returns the actions' positions in the original batch, and their results in the same order.
    async fn run_to_completion(
        self,
        part: RetryBatch,
        first_attempt: AttemptFuture,
        started_at: Duration,
        until: Duration,
    ) -> (Vec<usize>, Vec<ItemAnswer>) {
        // `pending` has the indexes of the actions in the latest attempt. `was_unknown` marks the
        // actions that some attempt may have decided without this node learning the result.
        let mut pending: Vec<usize> = (0..part.actions.len()).collect();
        let mut was_unknown = vec![false; part.actions.len()];
        let first_result = first_attempt.await;
        if let Some(group) = part.group {
            self.record_leader(group, &first_result);
        }
        let mut answers = first_result.answers;

        let mut backoff = OverloadBackoff::new(until.saturating_sub(started_at));
        let mut attempted_at = started_at;
        for round in 0usize.. {
            // Keep only the actions that need another attempt.
            let attempted = pending.len();
            for index in std::mem::take(&mut pending) {
                let answer = &answers[index];
                let class = answer.result.as_ref().err().map(|problem| problem.code.class());
                was_unknown[index] |= class == Some(Class::Unknown) && !is_final_error(answer);
                let is_inconclusive = was_unknown[index] && is_cached_denial(answer);
                let is_retryable = matches!(class, Some(Class::Retry | Class::Unknown)) && !is_final_error(answer);
                if is_retryable || is_inconclusive {
                    pending.push(index);
                } else if let Some(group) = part.group
                    && answer.result.is_ok()
                    && buggify!("decide.repeat-answered")
                {
                    // Simulate a network or client that sends a duplicate request and does not wait
                    // for the response.
                    let repeated = self.attempt(group, vec![part.actions[index].clone()], until);
                    self.router.env.scope.spawn(repeated);
                }
            }
            if pending.is_empty() || part.group.is_some_and(|group| self.breakers.is_open(group)) {
                break;
            }

            // The longest requested delay, if all pending actions were rejected as overloaded.
            // An action with an unknown outcome is retried despite overload, to learn its result.
            let requested_delay = pending.iter().try_fold(Duration::ZERO, |longest, index| {
                if was_unknown[*index] {
                    return None;
                }
                overload_delay(&answers[*index]).map(|delay| delay.max(longest))
            });
            let now = self.router.env.clock.now();
            let remaining = until.saturating_sub(now);
            let pause = match requested_delay {
                Some(delay) => {
                    let attempt_duration = now.saturating_sub(attempted_at);
                    backoff.next_pause(Rejection {
                        delay,
                        attempt_duration,
                        remaining,
                        made_progress: pending.len() < attempted,
                    })
                }
                None => Some(Duration::from_millis(RETRY_PAUSES_MS[round.min(RETRY_PAUSES_MS.len() - 1)])),
            };
            let Some(pause) = pause.filter(|pause| *pause < remaining) else { break };
            self.router.env.clock.sleep(pause).await;

            attempted_at = now + pause;
            let retry_actions = pending.iter().map(|index| part.actions[*index].clone()).collect();
            let retried = self.retry(retry_actions, until).boxed().await;
            for (index, answer) in pending.iter().zip(retried.answers) {
                answers[*index] = answer;
            }
        }

        let final_answers = answers.into_iter().zip(was_unknown).map(|(answer, unknown)| final_answer(answer, unknown));
        (part.positions, final_answers.collect())
    }
}

fn tenant_pending_error() -> Problem {
    Problem::new(Code::NotReady, "the tenant is being created; try again").retry_after_ms(100)
}

/// Returns how many leading actions fit into one message.
fn actions_per_message(actions: &[Arc<Action>]) -> usize {
    page_len_by(actions, MESSAGE_PAGE_BYTES_MAX, |action| encoded_bytes::<Action>(action))
}

/// Removes the actions that do not fit into one message, and returns a retryable error for each of
/// them.
fn defer_excess(actions: &mut Vec<Arc<Action>>) -> Vec<ItemAnswer> {
    let fitting = actions_per_message(actions);
    if fitting == actions.len() {
        return Vec::new();
    }
    let problem = Problem::new(
        Code::Overloaded,
        "the batch is too large to forward to the leader in one message; send \
        smaller batches",
    );
    local::fail_all(&actions.split_off(fitting), problem.retry_after_ms(100))
}

/// Encodes a leader's responses to forwarded actions. Responses that do not fit into one message
/// are replaced with `outcome-unknown`. The forwarding node then retries those actions with the
/// same request ids, and receives the decisions that were already recorded.
pub(crate) fn encode_answers(attempt: Attempt) -> Bytes {
    let mut message = ForwardResponseV1 { leader: attempt.leader.map(|node| node.0), answers: attempt.answers };
    let bytes = message.to_bytes();
    if bytes.len() <= FRAME_BYTES_MAX {
        return bytes;
    }
    let fitting = page_len(&message.answers, MESSAGE_PAGE_BYTES_MAX);
    for answer in &mut message.answers[fitting..] {
        answer.result = Err(Problem::new(
            Code::OutcomeUnknown,
            "this action's result was omitted, because the response to the batch was too large",
        ));
    }
    message.to_bytes()
}

/// Reports each forwarded action to the simulator, as the partition, the peer node and the CRC32C
/// of the request id.
pub fn observe_forwarded(event: &'static str, group: GroupId, peer: NodeId, actions: &[Arc<Action>]) {
    if !probe::ENABLED {
        return;
    }
    for action in actions {
        let crc = crc32c::crc32c(action.request_id.as_bytes());
        probe::observe(event, &[u64::from(group.0), peer.0, u64::from(crc)]);
    }
}

/// Returns `true` if the result indicates that no leader responded.
fn is_leader_unreached(answer: &ItemAnswer) -> bool {
    matches!(&answer.result, Err(problem) if [Code::NoQuorum, Code::NotLeader, Code::OutcomeUnknown].contains(&problem.code))
}

/// Returns `true` for errors that a retry would not resolve.
fn is_final_error(answer: &ItemAnswer) -> bool {
    matches!(&answer.result, Err(problem) if [Code::RequestTooOld, Code::StorageFull].contains(&problem.code))
}

/// Returns `true` if the result came from the leader's cache of recently denied actions, instead of
/// from a new decision. Such a result does not prove that the action was never decided, because an
/// earlier attempt may still be in flight.
fn is_cached_denial(answer: &ItemAnswer) -> bool {
    matches!(&answer.result, Err(problem) if problem.code == Code::DenialRepeated)
}

/// Determines the final result of an action. If an earlier attempt had an unknown outcome, the
/// action may already have been decided. A retryable error would wrongly imply that it was not, so
/// the error is replaced with `outcome-unknown`.
fn final_answer(answer: ItemAnswer, was_unknown: bool) -> ItemAnswer {
    let is_unknown = matches!(&answer.result, Err(problem) if problem.code == Code::OutcomeUnknown);
    sometimes!(was_unknown || is_unknown, "a decision's outcome was unknown");
    match answer {
        ItemAnswer { request_id, result: Err(problem) }
            if was_unknown && (problem.code.class() == Class::Retry || problem.code == Code::DenialRepeated) =>
        {
            let detail = format!("an earlier attempt got no response, and the last attempt failed: {}", problem.detail);
            ItemAnswer { request_id, result: Err(Problem::new(Code::OutcomeUnknown, detail)) }
        }
        answer => answer,
    }
}

fn no_response_answer(request_id: &str) -> ItemAnswer {
    let problem = Problem::new(Code::OutcomeUnknown, "no response was received from the partition's leader");
    ItemAnswer { request_id: request_id.to_owned(), result: Err(problem) }
}

/// Starts deciding forwarded actions in order, or refuses them. Forwarded actions are never
/// forwarded a second time.
fn handle_forward(router: &Arc<Router>, from: NodeId, body: &[u8]) -> PendingResponse {
    let request = ForwardRequestV1::from_bytes(body).ok()?;
    let router = router.clone();
    let group = GroupId(request.group);
    let until = router.env.clock.now() + Duration::from_millis(request.deadline_ms);
    let replica = router.replicas.partition(group);
    let actions = into_shared(request.actions);
    observe_forwarded("forward.taken", group, from, &actions);
    let span = spans::forwarded(request.trace);
    let is_admitted = router.replicas.residency().admits(group, from);
    let attempt = match replica.as_ref().and_then(|replica| replica.leader_state()) {
        // The error is retryable, because the sender may have a newer topology than this node.
        Some(_) if !is_admitted => {
            let detail = format!(
                "the leader of partition {group} rejected the request: node {from} is outside the regions that may \
                 store the partition's data"
            );
            let answers = local::fail_all(&actions, Problem::new(Code::NotReady, detail).retry_after_ms(200));
            async move { Attempt { answers, leader: None } }.boxed()
        }
        Some(leader_state) => span.in_scope(|| decide_forwarded(router, leader_state, actions, until)),
        None if probe::planted("forward-loop") => Decider::new(router).attempt(group, actions, until),
        None => {
            let mut leader = replica.and_then(|replica| router.replicas.leader_hint(&replica.group));
            if leader.is_some() && buggify!("forward.no-hint") {
                leader = None;
            }
            sometimes!(true, "a forwarded request reached a node that is not the leader");
            let problem =
                Problem::new(Code::NotLeader, format!("this node does not lead partition {group}")).retry_after_ms(100);
            let answers = local::fail_all(&actions, problem);
            async move { Attempt { answers, leader } }.boxed()
        }
    };
    Some(attempt.map(encode_answers).instrument(span).boxed())
}

/// Starts deciding the forwarded actions that fit into their tenants' shares of this node's memory,
/// and rejects the others.
fn decide_forwarded(
    router: Arc<Router>,
    leader_state: Arc<LeaderState>,
    mut actions: Vec<Arc<Action>>,
    until: Duration,
) -> AttemptFuture {
    let now = router.env.clock.now();
    for same_tenant in actions.chunk_by(|left, right| left.tenant == right.tenant) {
        router.active_tenants.mark_active(&same_tenant[0].tenant, now);
    }

    let permit = router.forwarded.reserve(actions.iter().map(Arc::as_ref));
    let mut rejected: Vec<(usize, String)> = Vec::new();
    if !permit.admits_all {
        let excess = actions.iter().enumerate().filter(|(_, action)| !permit.admits(&action.tenant));
        rejected.extend(excess.map(|(position, action)| (position, action.request_id.clone())));
        actions.retain(|action| permit.admits(&action.tenant));
    }

    let admitted = decide_as_leader(router, leader_state, actions, until);
    async move {
        let mut attempt = admitted.await;
        drop(permit);
        // The positions are ascending, so each result is inserted at its original position.
        for (position, request_id) in rejected {
            attempt.answers.insert(position, ItemAnswer { request_id, result: Err(share_exceeded_error()) });
        }
        attempt
    }
    .boxed()
}

rpcs! {
    Router, KIND_FORWARD => handle_forward;
    114 on Decide: DryRunRequestV1 => DryRunResponseV1, data_scope |request| Partition(GroupId(request.group));
}

#[cfg(test)]
mod tests {
    use nethical_protocol::limits::{ACTION_BYTES_MAX, BATCH_ACTIONS_MAX};

    use super::*;

    fn actions(count: usize, bytes: usize) -> Vec<Action> {
        let action =
            |index: usize| Action { request_id: index.to_string(), args_json: "x".repeat(bytes), ..Action::default() };
        (0..count).map(action).collect()
    }

    fn class(answer: &ItemAnswer) -> Option<Class> {
        answer.result.as_ref().err().map(|problem| problem.code.class())
    }

    #[test]
    fn actions_that_do_not_fit_a_message_wait_for_the_next_attempt() {
        let mut sent = into_shared(actions(20, ACTION_BYTES_MAX));
        let deferred = defer_excess(&mut sent);
        assert_eq!((sent.len(), deferred.len(), deferred[0].request_id.as_str()), (5, 15, "5"));
        assert!(deferred.iter().all(|answer| class(answer) == Some(Class::Retry) && !is_final_error(answer)));
        assert!(defer_excess(&mut sent).is_empty());
    }

    #[test]
    fn borrowed_and_owned_actions_have_the_same_encoding() {
        let owned = ForwardRequestV1 { group: 2, deadline_ms: 9, actions: actions(3, 100), trace: None };
        let borrowed =
            ForwardRequestRef { group: 2, deadline_ms: 9, actions: owned.actions.iter().collect(), trace: None };
        assert_eq!(borrowed.to_bytes(), owned.to_bytes());
    }

    #[test]
    fn responses_that_do_not_fit_a_frame_are_reported_as_unknown() {
        let answers = local::fail_all(&actions(BATCH_ACTIONS_MAX, 0), Problem::new(Code::TooLarge, "x".repeat(9_000)));
        let bytes = encode_answers(Attempt { answers: answers.clone(), leader: None });
        assert!(bytes.len() <= FRAME_BYTES_MAX);
        let read = ForwardResponseV1::from_bytes(&bytes).expect("it decodes").answers;
        assert_eq!((read.len(), &read[..200]), (answers.len(), &answers[..200]));
        assert_eq!(read.last().and_then(class), Some(Class::Unknown));
    }
}
