//! Commits an administrator's change to the control state. The change is sent to the leader of the
//! control group, and every node fetches the resulting events. Each node then writes the change to
//! the log of every partition that it leads.
//!
//! A change is acknowledged once every partition has applied it. Until then, the change is pending,
//! and the response lists the partitions that have not applied it.
//!
//! There is one exception. A partition leader stops making decisions after some time without
//! contact to the control group (the revocation bound). A change does not wait for a partition that
//! has been out of contact for longer than that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nethical_protocol::sha256::Sha256;

use nethical_audit::keys;
use nethical_env::{Lane, TransportError, timeout};
use nethical_protocol::control::caller::{Caller, forbidden};
use nethical_protocol::control::{AckState, Author, ControlAck, EraseSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, NodeId};
use nethical_protocol::limits::{ENTRY_BYTES_MAX, HOLDS_PAGE_MAX, REVOCATION_BOUND_MS};
use nethical_protocol::probe;
use nethical_protocol::settings::retention::{LegalHoldSpec, LegalScope};
use nethical_protocol::sometimes;
use nethical_protocol::topology::{Change, Topology};
use nethical_raft::group::ProposeError;

use crate::control::state::compile_cache::BundleOwner;
use crate::control::state::deleted_tenants::TenantDeletedV1;
use crate::control::state::homes;
use crate::control::state::legal_holds::LegalHoldV1;
use crate::control::state::properties::{AckScope, ClockRequirement, Origin};
use crate::control::state::tenant_policies::{BundleChangeV1, TenantPolicyCommandV1};
use crate::control::state::topology::TopologyChangeV1;
use crate::control::state::view::Tenant;
use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1, ControlEntryV1, ErasureV1};
use crate::replicas::ControlReplica;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::messages::{
    ChangeRequestV1, ChangeResponseV1, ControlChangeV1, KIND_NEW_REVISION, PendingAcksRequestV1, PendingAcksResponseV1,
    PendingAcksV1,
};
use crate::replicas::leaders::{
    CALL_TIMEOUT, confirmed_control_leader, control_leader, read_leader, update_control_leader_hint,
};
use crate::runtime::cbor::encoded_bytes;
use crate::runtime::message::Message;
use crate::runtime::problem::proposal_error;
use crate::runtime::rpc::{LeaderError, REQUEST_TIMEOUT, RpcRequest};

/// Maximum time for which the control group's leader waits for all partitions to apply a change, before it
/// reports the change as pending.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// How much longer an administrator's request waits for a pending change. In total, this covers the
/// default revocation bound and an election, so that a node that has just failed only delays the response.
const PENDING_TIMEOUT: Duration = Duration::from_millis(REVOCATION_BOUND_MS + 2_000);
/// How often a pending change is checked if this node receives no progress reports.
const ACK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum encoded size of a change in bytes. The rest of the Raft entry is reserved for data that
/// the leader adds.
const CHANGE_BYTES_MAX: usize = ENTRY_BYTES_MAX - 4_096;

impl ChangeRequestV1 {
    /// Commits the requested change if this node is the leader of the control group.
    pub(crate) async fn handle(self, client: Arc<ControlClient>, from: NodeId) -> ChangeResponseV1 {
        let control = confirmed_control_leader(&client.replicas).await?;
        // Without the bootstrap record, this leader does not know which partitions must apply the
        // change.
        client.topology.bootstrap_record().ok_or(LeaderError::NotLeader(None))?;
        let view = client.control_cache.view();
        let tenant = view.credentials().get(&self.author.credential).map(|credential| credential.tenant.as_str());
        client.rate_limits.charge(&self, tenant, client.env.clock.now())?;
        let change = build_command(&client, &control, self.change, from).await?;
        Ok(propose_as_leader(&client, &control, &self.author, change).await?)
    }
}

/// Returns the timestamp for a change, taken from this node's clock if a quorum of voters agrees
/// with that clock.
///
/// If the clock is unreliable, this function fails for a change that has an expiry. With a wrong
/// timestamp, a temporary hold could expire before it is acknowledged. A permanent change does not
/// depend on the time, so it succeeds with the timestamp 0.
fn change_timestamp(
    client: &ControlClient,
    control: &ControlReplica,
    change: &ControlCommandV1,
) -> Result<u64, Problem> {
    let clock = &*client.env.clock;
    let needs_time = match change.properties().clock {
        ClockRequirement::Optional => false,
        ClockRequirement::Required => true,
        ClockRequirement::IfZoneChanges(spec) => client
            .control_cache
            .view()
            .limit_by_id(&spec.tenant, &spec.id)
            .is_some_and(|old| old.timezone != spec.timezone),
    };
    match client.clock_monitor.now_ns(clock, &control.group.progress().voters) {
        Err(_) if probe::planted("expiry-from-unchecked-clock") => Ok(clock.wall_ns()),
        Err(problem) if needs_time => Err(problem),
        timestamp => Ok(timestamp.unwrap_or(0)),
    }
}

/// Proposes a change to the control group, which this node must lead. Waits until the change is
/// acknowledged or `ACK_TIMEOUT` has elapsed. Returns `not-leader` if the change was not appended to
/// the log, for example because leadership is being transferred.
pub(crate) async fn propose_as_leader(
    client: &Arc<ControlClient>,
    control: &ControlReplica,
    author: &Author,
    command: ControlCommandV1,
) -> Result<ControlAck, Problem> {
    let now_ns = change_timestamp(client, control, &command)?;
    let ack_scope = command.properties().ack_scope;
    let entry = ControlEntryV1::Change(ChangeV1 { now_ns, author: author.clone(), command });
    let failed = |error| proposal_error(GroupId::CONTROL, error);
    let reply = control.group.propose(control.encode(&entry, &client.topology)).await.map_err(failed)?;
    let Some(reply) = timeout(&*client.env.clock, CALL_TIMEOUT, reply).await else {
        let detail =
            "timed out waiting for the control group to commit the configuration change; it may still take effect";
        return Err(Problem::new(Code::OutcomeUnknown, detail));
    };
    let result = reply.and_then(|reply| reply.get::<ChangeResult>().ok_or(ProposeError::Unknown)).map_err(failed)?;
    match &*result {
        ChangeResult::Refused(problem) => Err(problem.clone()),
        ChangeResult::Applied(revision) => Ok(await_acknowledgement(client, control, *revision, ack_scope).await),
        // This may be the retry of a pending change, so it waits for confirmations too.
        ChangeResult::Unchanged(revision) => {
            Ok(ControlAck { unchanged: true, ..await_acknowledgement(client, control, *revision, ack_scope).await })
        }
    }
}

/// Turns a requested change into a command by doing the steps that are reserved for the leader,
/// such as generating keys and validating policy bundles.
async fn build_command(
    client: &ControlClient,
    control: &ControlReplica,
    request: ControlChangeV1,
    from: NodeId,
) -> Result<ControlCommandV1, Problem> {
    Ok(match request {
        ControlChangeV1::Command(request) => {
            check_requestable(&request)?;
            if let ControlCommandV1::ActivateBundle { digest } = &request {
                revalidate_stored_bundle(client, control, digest).await?;
            }
            request
        }
        ControlChangeV1::PutTenant(mut spec) => {
            let topology = committed_topology(client, control);
            let machine = control.machine.lock();
            // A development cluster creates tenants on first use, in the home of the node that
            // received the request.
            if !client.options.auto_create_tenants {
                homes::check_explicit_home(&spec, &machine.state, &topology)?;
            }
            homes::fill_defaults(&mut spec, &machine.state, &topology, from)?;
            ControlCommandV1::PutTenant { spec, wrapped_key: generate_wrapped_key(client) }
        }
        ControlChangeV1::PutPolicy(text) => {
            let text = client.validator().validate(BundleOwner::Cluster, &text).await?.into_text();
            ControlCommandV1::PutPolicy { digest: Sha256::digest(&text), text }
        }
        ControlChangeV1::StoreBundle(text) => {
            let text = client.validator().validate(BundleOwner::Cluster, &text).await?.into_text();
            ControlCommandV1::StoreBundle { digest: Sha256::digest(&text), text }
        }
        ControlChangeV1::Erase(id, erasure) => {
            check_tenant_id(client, &erasure.tenant, id)?;
            ControlCommandV1::Erase(erasure)
        }
        ControlChangeV1::SetLegalHold(id, hold) => {
            check_tenant_id(client, &hold.tenant, id)?;
            ControlCommandV1::SetLegalHold(hold)
        }
        ControlChangeV1::Topology(change) => {
            let initial_topology = Some((*client.topology.latest()).clone());
            ControlCommandV1::Topology(TopologyChangeV1 { initial_topology, change })
        }
        ControlChangeV1::DeleteTenant { tenant, reason } => {
            let view = client.control_cache.view();
            let existing = view.tenant(&tenant).map(|existing| existing.id);
            let existing = existing.or_else(|| view.deleted_tenants().get(&tenant).map(|deleted| deleted.event.id));
            let id = existing.ok_or_else(|| client.control_cache.unknown_tenant_error(&tenant))?;
            ControlCommandV1::DeleteTenant(TenantDeletedV1 { tenant, id, reason, at_ns: 0, homes: Vec::new() })
        }
        ControlChangeV1::TenantPolicy(tenant, change) => {
            let id = client.control_cache.tenant(&tenant)?.id;
            check_tenant_bundle(client, id, &change).await?;
            ControlCommandV1::TenantPolicy(TenantPolicyCommandV1 { tenant, id, change })
        }
    })
}

/// Rejects a tenant's bundle if it is too large or invalid. A stored bundle is validated again on
/// activation, because an older release may have stored it.
async fn check_tenant_bundle(client: &ControlClient, tenant: KeyedId, change: &BundleChangeV1) -> Result<(), Problem> {
    let view = client.control_cache.view();
    let text = match change {
        BundleChangeV1::Put(text) | BundleChangeV1::Store(text) => Some(text),
        BundleChangeV1::Activate(digest) => {
            view.tenant_bundles(tenant).and_then(|bundles| bundles.get(digest)).map(|stored| &stored.text)
        }
        BundleChangeV1::Rollback | BundleChangeV1::Remove(_) | BundleChangeV1::Deactivate => None,
    };
    if let Some(text) = text {
        client.validator().validate(BundleOwner::Tenant, text).await?;
    }
    Ok(())
}

/// Rejects a command that only the leader may construct, and that other nodes must not send
/// directly.
fn check_requestable(request: &ControlCommandV1) -> Result<(), Problem> {
    if request.properties().origin == Origin::AnyNode {
        Ok(())
    } else {
        Err(forbidden(
            "this kind of configuration change is internal and \
        cannot be requested; only the control group's leader may make it",
        ))
    }
}

/// Validates a stored policy bundle again, because an older release may have accepted a bundle that
/// this release rejects. A missing bundle is not an error here: it is detected when the command is
/// applied.
async fn revalidate_stored_bundle(
    client: &ControlClient,
    control: &ControlReplica,
    digest: &[u8; 32],
) -> Result<(), Problem> {
    let stored = control.machine.lock().state.cluster_bundles().get(digest).cloned();
    if let Some(stored) = stored {
        client.validator().validate(BundleOwner::Cluster, &stored.text).await?;
    }
    Ok(())
}

/// Rejects a request that was built for a different tenant with the same name, such as one that has
/// since been deleted. Each tenant has its own keys, so the request's keyed ids would match none of
/// the current tenant's agents or people.
fn check_tenant_id(client: &ControlClient, tenant: &str, id: KeyedId) -> Result<(), Problem> {
    if client.control_cache.tenant(tenant)?.id == id {
        return Ok(());
    }
    let detail = format!(
        "this node and the control group's leader have different versions of tenant `{tenant}`; try \
        again"
    );
    Err(Problem::new(Code::NotReady, detail).retry_after_ms(500))
}

/// Replaces the names in an erasure request with keyed ids. The data subject's name must not leave
/// the node that received the request.
pub(crate) fn pseudonymize_erasure(stored_tenant: &Tenant, spec: EraseSpec) -> Result<ErasureV1, Problem> {
    let EraseSpec { tenant, agent, person, reason, .. } = spec;
    let keys = &stored_tenant.keys;
    let (subject, is_person) = match (agent.as_str(), person.as_str()) {
        (agent, "") if !agent.is_empty() => (keys.keyed_id("agent", agent), false),
        ("", person) if !person.is_empty() => (keys.keyed_id("person", person), true),
        _ => return Err(Problem::new(Code::InvalidChange, "specify exactly one of `agent` and `person`")),
    };
    Ok(ErasureV1 { tenant, subject, is_person, unrelated_holds: Vec::new(), reason, at_ns: 0 })
}

/// Generates a random tenant key, and returns it encrypted with the current master key.
fn generate_wrapped_key(client: &ControlClient) -> Vec<u8> {
    let keyring = client.keyring.latest();
    let (id, master_key) = keyring.master_key();
    let mut key = [0; 32];
    let mut nonce = [0; 12];
    client.env.scope.fill_random(&mut key);
    client.env.scope.fill_random(&mut nonce);
    keys::wrap(master_key, id, nonce, &key)
}

/// Notifies every node of a new revision, and waits until the change is enforced everywhere. After
/// `ACK_TIMEOUT`, returns a pending result that lists the partitions and nodes that have not
/// confirmed the change.
async fn await_acknowledgement(
    client: &Arc<ControlClient>,
    control: &ControlReplica,
    revision: ControlRevision,
    ack_scope: AckScope,
) -> ControlAck {
    let clock = &client.env.clock;
    let deadline = clock.now() + ACK_TIMEOUT;
    let time_left = || deadline.saturating_sub(clock.now());
    announce_revision(client);

    let mut pending = pending_acks(client, control, revision.0);
    loop {
        // Ignore the confirmations that this kind of change does not need.
        if matches!(ack_scope, AckScope::Nodes | AckScope::None) {
            pending.partitions.clear();
        }
        if matches!(ack_scope, AckScope::Partitions | AckScope::None) {
            pending.nodes.clear();
        }
        let is_confirmed = pending.partitions.is_empty() && pending.nodes.is_empty();
        if is_confirmed || time_left().is_zero() {
            let state = if is_confirmed { AckState::Acknowledged } else { AckState::Pending };
            let PendingAcksV1 { partitions: awaiting, nodes: awaiting_nodes } = pending;
            return ControlAck { revision, state, awaiting, awaiting_nodes, unchanged: false };
        }

        timeout(&**clock, time_left().min(ACK_POLL_INTERVAL), client.partition_progress.changed.notified()).await;
        let is_leader = control.group.leadership().borrow().is_leader;
        if is_leader {
            pending = pending_acks(client, control, revision.0);
            continue;
        }

        // The leadership has moved since the commit, and the nodes now report to the new leader.
        let request = PendingAcksRequestV1 { revisions: vec![revision.0] };
        let response = read_leader(&client.replicas, GroupId::CONTROL, &request, time_left()).await;
        pending = response.ok().and_then(|mut results| results.pop()).unwrap_or(pending);
    }
}

impl PendingAcksRequestV1 {
    /// Returns the partitions and nodes that this leader is waiting for, for each revision.
    pub(crate) async fn handle(self, client: Arc<ControlClient>, _: NodeId) -> PendingAcksResponseV1 {
        let control = confirmed_control_leader(&client.replicas).await?;
        let revisions = self.revisions.into_iter().take(HOLDS_PAGE_MAX + 1);
        Ok(revisions.map(|revision| pending_acks(&client, &control, revision)).collect())
    }
}

/// Returns the partitions and the nodes that have not confirmed a change to this node.
fn pending_acks(client: &ControlClient, control: &ControlReplica, revision: u64) -> PendingAcksV1 {
    let term = control.group.leadership().borrow().term;
    let now = client.env.clock.now();
    let topology = committed_topology(client, control);
    // A forgotten node may only be cut off, and then leads its partitions until the revocation bound.
    let partitions = topology.partitions().chain(topology.lost_partitions().map(|lost| lost.group));
    PendingAcksV1 {
        partitions: client.partition_progress.awaited_partitions(term, revision, partitions, &topology, now),
        nodes: client.partition_progress.awaited_nodes(term, revision, &topology, now),
    }
}

/// Returns the topology according to the control group's own state. This node's cached topology may
/// be missing a member that has just joined, or a new partition that has just started to accept
/// actions.
pub(crate) fn committed_topology(client: &ControlClient, control: &ControlReplica) -> Topology {
    let committed = control.machine.lock().state.topology().cloned();
    committed.unwrap_or_else(|| (*client.topology.latest()).clone())
}

fn announce_revision(client: &ControlClient) {
    client.revision_announced.notify_one();
    for peer in client.topology.peers() {
        let call = client.env.transport.call(peer, Lane::Control, KIND_NEW_REVISION, Bytes::new(), CALL_TIMEOUT);
        client.env.scope.spawn(call);
    }
}

/// Submits a change to the leader of the control group on behalf of the cluster itself, without a
/// caller's credential.
pub async fn submit_change(
    client: &Arc<ControlClient>,
    change: impl Into<ControlChangeV1>,
) -> Result<ControlAck, Problem> {
    send_change(client, &Author::cluster(), change).await
}

/// Submits an administrator's change: calls [`send_change`] and then [`wait_while_pending`].
pub async fn submit_change_as(
    client: &Arc<ControlClient>,
    author: &Author,
    change: impl Into<ControlChangeV1>,
) -> Result<ControlAck, Problem> {
    let ack = send_change(client, author, change).await?;
    Ok(wait_while_pending(client, ack).await)
}

/// Waits up to [`PENDING_TIMEOUT`] for a pending change, and returns its final state. An administrator
/// cannot do that by repeating the request, because a repetition may create a second key, for example.
pub async fn wait_while_pending(client: &Arc<ControlClient>, mut ack: ControlAck) -> ControlAck {
    let clock = &client.env.clock;
    let deadline = clock.now() + PENDING_TIMEOUT;
    let request = PendingAcksRequestV1 { revisions: vec![ack.revision.0] };
    while ack.is_pending() && clock.now() < deadline {
        clock.sleep(ACK_POLL_INTERVAL).await;
        let response = read_leader(&client.replicas, GroupId::CONTROL, &request, CALL_TIMEOUT).await;
        let Some(pending) = response.ok().and_then(|mut results| results.pop()) else { continue };

        ack.awaiting.retain(|partition| pending.partitions.contains(partition));
        ack.awaiting_nodes.retain(|node| pending.nodes.contains(node));
        if ack.awaiting.is_empty() && ack.awaiting_nodes.is_empty() {
            sometimes!(true, "a pending change was acknowledged before its response");
            ack.state = AckState::Acknowledged;
        }
    }
    ack
}

/// Sends a change to the leader of the control group on behalf of `author`. Retries while no
/// leader is found, but not after `outcome-unknown`.
pub async fn send_change(
    client: &Arc<ControlClient>,
    author: &Author,
    change: impl Into<ControlChangeV1>,
) -> Result<ControlAck, Problem> {
    let request = ChangeRequestV1 { author: author.clone(), change: change.into() };
    check_change_size(&request)?;
    let clock = client.env.clock.clone();
    let deadline = clock.now() + ACK_TIMEOUT + CALL_TIMEOUT;
    let mut last_error = Problem::new(
        Code::NoQuorum,
        "cannot access the cluster's configuration: this node knows of no leader for the control group; run `nethical \
         status`",
    )
    .retry_after_ms(500);
    while clock.now() < deadline {
        let known_leader = control_leader(&client.replicas);
        let response = match known_leader {
            Some(leader) if leader == client.options.node => request.clone().handle(client.clone(), leader).await,
            Some(leader) => forward_change(client, leader, &request).await,
            None => Err(LeaderError::NotLeader(None)),
        };
        match response {
            Ok(ack) => return Ok(ack),
            Err(LeaderError::Problem(refusal)) => return Err(refusal),
            Err(LeaderError::NotLeader(hint)) => {
                update_control_leader_hint(&client.replicas, known_leader, hint);
                last_error = Problem::new(
                    Code::NoQuorum,
                    "the control group, which stores the cluster's configuration, \
                    currently has no leader; run `nethical status`",
                )
                .retry_after_ms(500);
            }
        }
        clock.sleep(Duration::from_millis(50)).await;
    }
    Err(last_error)
}

/// Rejects a change that would not fit into an entry of the control group's log, or into one page
/// of fetched control events.
fn check_change_size(request: &ChangeRequestV1) -> Result<(), Problem> {
    let bytes = encoded_bytes(request);
    if bytes <= CHANGE_BYTES_MAX {
        return Ok(());
    }
    Err(Problem::new(
        Code::TooLarge,
        format!(
            "the configuration change is too large: it is {bytes} bytes; the maximum \
        is {CHANGE_BYTES_MAX}"
        ),
    ))
}

/// Sends a change to the control group's leader on another node. Returns `outcome-unknown` if the
/// request may have been processed but no valid response arrived.
async fn forward_change(client: &ControlClient, leader: NodeId, request: &ChangeRequestV1) -> ChangeResponseV1 {
    // `Rpc::call` does not distinguish an empty response from an undecodable one.
    let call = client.rpc.send(
        leader,
        ChangeRequestV1::LANE,
        ChangeRequestV1::KIND,
        request.to_bytes(),
        request.relay_scope(),
        ACK_TIMEOUT + CALL_TIMEOUT,
    );
    match client.replicas.while_leading(GroupId::CONTROL, leader, call).await {
        Some(result) => decode_change_response(result),
        None => {
            update_control_leader_hint(&client.replicas, Some(leader), None);
            Err(Problem::new(
                Code::OutcomeUnknown,
                "the control group's leader stopped responding; check whether the \
                configuration change took effect",
            )
            .into())
        }
    }
}

/// Converts the result of forwarding a change. `NotLeader` causes the change to be sent again, so it
/// is returned only if the receiver certainly did not propose the change. Some changes, such as a
/// policy rollback, are not idempotent.
fn decode_change_response(result: Result<Bytes, TransportError>) -> ChangeResponseV1 {
    let detail = match result {
        Err(TransportError::NotSent { .. }) => return Err(LeaderError::NotLeader(None)),
        Err(TransportError::Lost { reason, .. }) => reason,
        // A node sends an empty response if it did not pass the request to a handler.
        Ok(bytes) if bytes.is_empty() => return Err(LeaderError::NotLeader(None)),
        Ok(bytes) => match ChangeResponseV1::from_bytes(&bytes) {
            Ok(response) => return response,
            Err(_) => "cannot decode the response of the control group's leader".to_owned(),
        },
    };
    Err(Problem::new(Code::OutcomeUnknown, detail).into())
}

/// Replaces the names in a legal hold with keyed ids. The data subject's name must not leave the
/// node that received the request.
pub(crate) fn pseudonymize_legal_hold(stored_tenant: &Tenant, spec: LegalHoldSpec) -> Result<LegalHoldV1, Problem> {
    spec.check()?;
    let LegalHoldSpec { tenant, agent, person, from_ns, to_ns, reason, by: author } = spec;
    let keys = &stored_tenant.keys;
    let scope = match (agent.as_str(), person.as_str()) {
        ("", "") => LegalScope::Tenant,
        (agent, "") => LegalScope::Agent(keys.keyed_id("agent", agent)),
        (_, person) => LegalScope::Person(keys.keyed_id("person", person), keys.keyed_id("user", person)),
    };
    Ok(LegalHoldV1 { tenant, scope, from_ns, to_ns, reason, by: author, at_ns: 0 })
}

/// Commits a change on behalf of a caller, then waits up to `REQUEST_TIMEOUT` for this node's own
/// view of the control state to include the change.
pub async fn commit(
    client: Arc<ControlClient>,
    caller: Arc<Caller>,
    change: impl Into<ControlChangeV1>,
) -> Result<ControlAck, Problem> {
    let ack = submit_change_as(&client, &caller.author(), change).await?;
    await_revision(&client, ack.revision).await;
    Ok(ack)
}

/// Commits a change of the topology on behalf of a caller. When this function returns, this node's
/// topology includes the change.
///
/// # Errors
/// Returns the errors of [`submit_change_as`], and `outcome-unknown` if the change was committed but has
/// not reached this node. That error must not be retryable, because the request has had an effect.
pub async fn commit_topology(
    client: &Arc<ControlClient>,
    caller: &Caller,
    change: Change,
) -> Result<ControlAck, Problem> {
    let ack = submit_change_as(client, &caller.author(), ControlChangeV1::Topology(change)).await?;
    await_revision(client, ack.revision).await;

    let view = client.control_cache.view();
    if view.revision() < ack.revision {
        let detail = "the change was committed, but this node has not received it yet; run `nethical status`";
        return Err(Problem::new(Code::OutcomeUnknown, detail));
    }
    // The fetch that updated the view may not have updated the topology yet.
    if let Some(topology) = view.topology() {
        client.topology.adopt_if_newer(topology);
    }
    Ok(ack)
}

/// Waits up to `REQUEST_TIMEOUT` for this node's view of the control state to reach `revision`.
pub async fn await_revision(client: &ControlClient, revision: ControlRevision) {
    let mut latest = client.control_cache.watch_revision();
    let _ = timeout(&*client.env.clock, REQUEST_TIMEOUT, latest.wait_for(|latest| *latest >= revision)).await;
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::MemberState;

    use super::*;
    use crate::control::state::signing_keys::SigningCommandV1;
    use crate::replicas::control_sync::volatile_state::PartitionProgress;

    /// A node that was declared lost may merely be cut off from the network. It may still
    /// authenticate callers with the credentials that it received from an earlier leader.
    #[test]
    fn a_new_leader_waits_for_a_lost_node_until_the_admission_bound_has_passed() {
        let nodes = [1, 2, 3].map(|node| RingNode::in_region(NodeId(node), "eu-west-1"));
        let mut topology = Topology::initial(&nodes, 1);
        topology.apply(&Change::MemberStateChanged { node: NodeId(3), state: MemberState::Lost });
        let progress = PartitionProgress::default();
        let at = Duration::from_secs;
        let awaiting = |now| progress.awaited_nodes(7, 5, &topology, now);
        progress.record_report(7, 1, 5, &[], at(100));
        progress.record_report(7, 2, 5, &[], at(100));
        assert_eq!(awaiting(at(101)), [3]);
        assert!(awaiting(at(111)).is_empty(), "it has been silent for longer than the bound");
    }

    #[test]
    fn a_change_waits_for_the_extended_bound_of_an_unreachable_node_even_if_it_is_forgotten() {
        let nodes = [1, 2].map(|node| RingNode::in_region(NodeId(node), "eu-west-1"));
        let mut topology = Topology::initial(&nodes, 1);
        topology.apply(&Change::RevocationBoundAnnounced { node: NodeId(2), extension_s: 600 });
        let progress = PartitionProgress::default();
        let at = Duration::from_secs;
        progress.record_report(7, 1, 5, &[], at(0));
        assert_eq!(progress.awaited_nodes(7, 5, &topology, at(606)), [2]);
        assert!(progress.awaited_nodes(7, 5, &topology, at(608)).is_empty());

        topology.apply(&Change::MemberStateChanged { node: NodeId(2), state: MemberState::Lost });
        assert_eq!(progress.awaited_nodes(7, 5, &topology, at(606)), [2]);
        assert!(progress.awaited_nodes(7, 5, &topology, at(608)).is_empty());
    }

    #[test]
    fn a_change_waits_for_a_lost_partition_until_the_extended_bound_of_its_forgotten_node_has_expired() {
        let node = NodeId(2);
        let nodes = [1, 2].map(|node| RingNode::in_region(NodeId(node), "eu-west-1"));
        let mut topology = Topology::initial(&nodes, 1);
        let group = GroupId(2);
        topology.apply(&Change::RevocationBoundAnnounced { node, extension_s: 600 });
        topology.apply(&Change::MemberStateChanged { node, state: MemberState::Lost });
        topology.apply(&Change::MemberStateChanged { node, state: MemberState::Left });
        let progress = PartitionProgress::default();
        let at = Duration::from_secs;
        progress.record_report(7, 2, 4, &[(group.0, 4)], at(0));

        assert_eq!(progress.awaited_partitions(7, 5, std::iter::once(group), &topology, at(609)), [group.0]);
        assert_eq!(progress.node_with_expired_extension(7, &topology, at(609)), None);
        assert!(progress.awaited_partitions(7, 5, std::iter::once(group), &topology, at(612)).is_empty());
        assert_eq!(progress.node_with_expired_extension(7, &topology, at(612)), Some(node));
    }

    #[test]
    fn a_change_does_not_wait_for_the_extended_bound_of_a_node_that_was_removed_in_an_orderly_way() {
        let node = NodeId(2);
        let nodes = [1, 2].map(|node| RingNode::in_region(NodeId(node), "eu-west-1"));
        let mut topology = Topology::initial(&nodes, 1);
        topology.apply(&Change::RevocationBoundAnnounced { node, extension_s: 600 });
        topology.apply(&Change::MemberStateChanged { node, state: MemberState::Leaving });
        topology.apply(&Change::MemberStateChanged { node, state: MemberState::Left });
        let progress = PartitionProgress::default();
        progress.record_report(7, 1, 5, &[], Duration::ZERO);
        assert!(progress.awaited_nodes(7, 5, &topology, Duration::from_secs(8)).is_empty());
    }

    #[test]
    fn a_new_leader_waits_for_a_lost_partition_only_until_the_revocation_bound_after_its_loss() {
        let topology = Topology::default();
        let progress = PartitionProgress::default();
        let at = Duration::from_secs;
        let awaiting = |now| progress.awaited_partitions(7, 5, [GroupId(2), GroupId(3)].into_iter(), &topology, now);
        progress.record_lost(std::iter::once(GroupId(3)), at(95));
        progress.record_lost(std::iter::once(GroupId(3)), at(99));
        assert_eq!(awaiting(at(100)), [2, 3]);
        assert_eq!(awaiting(at(107)), [2]);
    }

    #[test]
    fn a_peer_cannot_send_commands_that_only_the_leader_may_construct() {
        let digest = [0; 32];
        let text = String::new;
        let name = || "bank".to_owned();
        let id = nethical_protocol::ids::KeyedId::NONE;
        let scope = LegalScope::Tenant;
        for request in [
            ControlCommandV1::PutTenant {
                spec: nethical_protocol::control::TenantSpec::new("bank"),
                wrapped_key: vec![1],
            },
            ControlCommandV1::PutPolicy { digest, text: text() },
            ControlCommandV1::PutFirstPolicy { digest, text: text() },
            ControlCommandV1::StoreBundle { digest, text: text() },
            ControlCommandV1::Erase(ErasureV1 {
                tenant: name(),
                subject: id,
                is_person: true,
                unrelated_holds: Vec::new(),
                reason: text(),
                at_ns: 0,
            }),
            ControlCommandV1::SetLegalHold(LegalHoldV1 {
                tenant: name(),
                scope,
                from_ns: 0,
                to_ns: 0,
                reason: text(),
                by: text(),
                at_ns: 0,
            }),
            ControlCommandV1::Signing(SigningCommandV1::Retire { generation: 1 }),
            ControlCommandV1::Topology(TopologyChangeV1 {
                initial_topology: None,
                change: Change::Unpinned { group: GroupId::CONTROL },
            }),
            ControlCommandV1::DeleteTenant(TenantDeletedV1 {
                tenant: name(),
                id,
                reason: text(),
                at_ns: 0,
                homes: Vec::new(),
            }),
        ] {
            assert_eq!(
                check_requestable(&request).map_err(|problem| problem.code),
                Err(Code::Forbidden),
                "{request:?}"
            );
        }
        assert_eq!(check_requestable(&ControlCommandV1::RollbackPolicy), Ok(()));
    }

    #[test]
    fn a_change_that_would_not_fit_an_entry_is_refused() {
        let request = |bytes: usize| ChangeRequestV1 {
            author: Author::cluster(),
            change: ControlChangeV1::PutPolicy("x".repeat(bytes)),
        };
        assert_eq!(check_change_size(&request(nethical_protocol::limits::POLICY_BYTES_MAX)), Ok(()));
        assert_eq!(check_change_size(&request(ENTRY_BYTES_MAX)).map_err(|problem| problem.code), Err(Code::TooLarge));
    }

    #[test]
    fn a_change_is_sent_again_only_if_it_was_certainly_not_proposed() {
        let to = NodeId(2);
        let redirect: ChangeResponseV1 = Err(LeaderError::NotLeader(Some(3)));
        assert_eq!(decode_change_response(Ok(redirect.to_bytes())), redirect);
        for result in [Ok(Bytes::new()), Err(TransportError::NotSent { to, reason: String::new() })] {
            assert_eq!(decode_change_response(result), Err(LeaderError::NotLeader(None)));
        }

        for result in [Ok(Bytes::from_static(b"\xff")), Err(TransportError::Lost { to, reason: String::new() })] {
            let response = decode_change_response(result);
            assert!(matches!(response, Err(LeaderError::Problem(problem)) if problem.code == Code::OutcomeUnknown));
        }
    }
}
