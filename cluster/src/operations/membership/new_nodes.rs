//! Admits a new node that presents a join token.
//!
//! A join token is a credential with the role `join`, so it is listed, expires and is revoked like an
//! API key. It gives no access to the API. Admission assigns the node's id and pins its public key.
//! The node becomes a full member when it starts and announces its addresses.

use std::sync::Arc;

use nethical_protocol::control::caller::forbidden;
use nethical_protocol::control::{Author, Credential};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::home::HomeSpec;
use nethical_protocol::topology::{Change, Member, MemberState, Topology};
use nethical_protocol::version::Release;

use crate::control::state::invalid;
use crate::operations::membership::placements::reachable_nodes;
use crate::operations::membership::{Membership, clock_probes, homes};
use crate::replicas::control_sync::barrier;
use crate::replicas::control_sync::change::submit_change_as;
use crate::replicas::control_sync::messages::ControlChangeV1;

/// Maximum number of admitted nodes that have not started yet. Each one stays in the topology.
const JOINING_MAX: usize = 64;
/// Maximum number of attempts to take the next node id, for which concurrent joins compete.
const ATTEMPTS_MAX: usize = 8;

/// The request of a node that wants to join the cluster.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct JoinRequest {
    /// The join token.
    pub token: String,
    /// Region of the new node.
    pub region: String,
    /// Availability zone of the new node. Empty if unknown.
    pub zone: String,
    /// See [`Member::key_fingerprint`]. A retry with the same key gets the same node id.
    pub key_fingerprint: String,
    /// The `host:port` at which the new node will accept connections from other nodes.
    pub peer: String,
    /// The release of the new node's binary.
    pub release: Release,
}

/// What an admitted node needs to know about the cluster.
#[derive(Debug, Clone)]
pub struct AdmittedNode {
    /// The node's permanent id.
    pub node: NodeId,
    /// Settings of the home for the node's region. The node creates that home if it does not exist.
    pub home: HomeSpec,
    /// The reachable members.
    pub members: Vec<Member>,
}

/// Validates a join token, and adds the node to the topology.
///
/// # Errors
/// Returns `unauthenticated` if the token is unknown, revoked or expired, `forbidden` if it does not
/// allow the region, and `invalid-change` if the request conflicts with a member or this node is
/// standalone. Other errors are temporary.
pub async fn admit(membership: &Arc<Membership>, request: &JoinRequest) -> Result<AdmittedNode, Problem> {
    membership.options.check_may_grow()?;
    for _ in 0..ATTEMPTS_MAX {
        // The first check keeps unauthenticated requests from reaching the control group. The second
        // one sees every revocation that was committed before the node's admission.
        check_token(membership, request)?;
        barrier::catch_up(&membership.control).await?;
        let topology = membership.topology.latest();
        let token = check_token(membership, request)?;

        let reachable = reachable_nodes(membership);
        let members: Vec<Member> =
            topology.active_members().filter(|candidate| reachable.contains(&candidate.node)).cloned().collect();
        let is_same_node = |candidate: &&Member| {
            candidate.state == MemberState::Joining && candidate.key_fingerprint == request.key_fingerprint
        };
        // This is the only successful exit. After committing the admission, the next iteration ends
        // here, and so does a repeated request.
        if let Some(existing) = topology.members.iter().find(is_same_node) {
            return Ok(AdmittedNode {
                node: existing.node,
                home: homes::spec_for_new_node(&topology, &existing.region),
                members,
            });
        }

        if let Some(other) = members.iter().find(|member| member.addresses.peer == request.peer) {
            return Err(address_conflict(membership, other).await);
        }
        let change = admission_change(&topology, request)?;
        match submit_change_as(&membership.control, &Author::cluster_wide(&token.id), ControlChangeV1::Topology(change))
            .await
        {
            // The change was valid for `topology`, so a concurrent join has taken the id.
            Err(problem) if problem.code == Code::InvalidChange => {}
            committed => drop(committed?),
        }
    }
    Err(Problem::new(Code::Overloaded, "other nodes are joining at the same time").retry_after_ms(500))
}

/// Returns the request's join token if it is valid and allows the node's region.
fn check_token(membership: &Membership, request: &JoinRequest) -> Result<Credential, Problem> {
    let view = membership.control_cache.view_for_admission()?;
    let invalid_token = |reason: &str| {
        Problem::new(
            Code::Unauthenticated,
            format!("the join token {reason}; create one with `nethical node token create`"),
        )
    };
    let token = view.credentials().join_token(&request.token).ok_or_else(|| invalid_token("is unknown or revoked"))?;
    if !token.is_valid(membership.env.clock.wall_ns()) {
        return Err(invalid_token("has expired"));
    }
    if !token.regions.contains(&request.region) {
        let allowed = token.regions.join(", ");
        return Err(forbidden(format!("the join token allows nodes in {allowed}, but not in {}", request.region)));
    }
    Ok(token.clone())
}

/// Returns the error for a new node that has the address of `other`, a member that was recently in contact.
///
/// The error is temporary if that member no longer responds, because the new node may be its replacement.
async fn address_conflict(membership: &Membership, other: &Member) -> Problem {
    let conflict = format!("node {} already uses the address {}", other.node, other.addresses.peer);
    if other.node == membership.options.node || clock_probes::probe(membership, other.node, &[]).await {
        return invalid(format!("{conflict}; set node.host or listen.peer"));
    }
    Problem::new(Code::NotReady, format!("{conflict}; unless it has just stopped, set node.host or listen.peer"))
}

/// Returns the change that adds the node.
fn admission_change(topology: &Topology, request: &JoinRequest) -> Result<Change, Problem> {
    let JoinRequest { region, zone, key_fingerprint, release, .. } = request.clone();
    if topology.members.iter().filter(|member| member.state == MemberState::Joining).count() >= JOINING_MAX {
        return Err(invalid(format!(
            "{JOINING_MAX} admitted nodes have not started yet; start them, or remove them with `nethical node leave`"
        )));
    }
    if key_fingerprint.len() != 64 || hex::decode(&key_fingerprint).is_err() {
        return Err(invalid("the fingerprint of the node's key must be 64 hex digits"));
    }

    let location = RingNode { node: topology.next_node(), region, zone };
    let change = Change::Admitted(Member {
        key_fingerprint,
        release: Some(release),
        ..Member::new(&location, MemberState::Joining)
    });
    topology.check(&change).map_err(invalid)?;
    Ok(change)
}
