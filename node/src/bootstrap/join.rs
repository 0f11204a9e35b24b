//! Both sides of the exchange in which a new node joins a cluster.
//!
//! The new node generates its private key, and sends the key's fingerprint and its join token to any
//! member. The member has the node admitted ([`new_nodes`]), and responds with the node's id, the
//! cluster's keys and the settings that all nodes share. The messages are JSON, and
//! [`request_join`] carries them over TLS.
#![allow(clippy::disallowed_methods, reason = "a joining node has no `Env` yet")]

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use nethical_protocol::sha256::Sha256;
use serde::{Deserialize, Serialize};

use nethical_audit::keys::Keyring;
use nethical_cli::output::{Exit, remark, stop};
use nethical_cluster::membership::Membership;
use nethical_cluster::membership::new_nodes::{self, JoinRequest};
use nethical_env::Clock;
use nethical_env::clock::RealClock;
use nethical_os::quic::{JoinError, JoinHandler, request_join};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::Member;

use super::settings::{self, Settings};
use super::{keys, seeds};
use crate::certs;
use crate::config::PeerConfig;
use crate::config::join_token::ca_fingerprint;
use crate::files::random;
use crate::host;

/// How long a new node keeps trying to reach the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between rounds of attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const FOREIGN_TOKEN: &str = "the join token is for another cluster, or was created before the CA was replaced";

/// The response to a successful join request.
#[derive(Serialize, Deserialize)]
struct JoinResponse {
    node: NodeId,
    members: Vec<Member>,
    settings: Settings,
    /// The cluster's keys in the format of a keyring file, encrypted with [`transfer_key`], in hex.
    keyring: String,
}

/// Everything that a node needs to start for the first time.
pub struct NewNode {
    /// The node's id, location and addresses.
    pub own: PeerConfig,
    /// The members at the time of joining, with the fingerprints of their keys.
    pub members: Vec<Member>,
    /// The settings that the node inherits.
    pub settings: Settings,
    /// The cluster's keys and the node's own key.
    pub keyring: Keyring,
}

fn transfer_key(token: &str) -> [u8; 32] {
    Sha256::new().chain_update("nethical join keyring\n").chain_update(token).finalize()
}

/// Asks the members at `addresses` (`host:port`) to admit the node `own`, whose id is ignored.
///
/// # Errors
/// Fails with exit code 3 if the cluster refuses the node or the token is for another cluster. Fails
/// with exit code 1 if no member could admit the node within two minutes.
pub async fn join(addresses: &[String], token: &str, own: PeerConfig) -> anyhow::Result<NewNode> {
    let node_key_pem = certs::generate_key()?;
    let request = JoinRequest {
        token: token.to_owned(),
        region: own.region.clone(),
        zone: own.zone.clone(),
        key_fingerprint: certs::fingerprint(&node_key_pem)?,
        peer: own.peer.clone(),
        release: crate::release(),
    };
    let response = request_until_answered(addresses, &request).await?;

    let sealed = hex::decode(&response.keyring).context("decoding the cluster's keys")?;
    let cluster_keys =
        Keyring::decode_encrypted(&transfer_key(token), &sealed).context("decoding the cluster's keys")?;
    let own = PeerConfig { id: response.node, ..own };
    let keyring = keys::for_node(&cluster_keys, node_key_pem);
    Ok(NewNode { own, members: response.members, settings: response.settings, keyring })
}

/// The reason why one member did not admit the node.
enum Failure {
    /// Asking again will not help.
    Refused(String),
    Temporary(String),
}

async fn request_until_answered(addresses: &[String], request: &JoinRequest) -> anyhow::Result<JoinResponse> {
    let clock = RealClock::new();
    let deadline = clock.now() + JOIN_TIMEOUT;
    let mut reported = Vec::new();
    loop {
        let mut reasons = Vec::new();
        for address in addresses {
            match request_from(&clock, address, request).await {
                Ok(response) => return Ok(response),
                Err(Failure::Refused(why)) => {
                    return Err(stop(Exit::Refused, format!("cannot join the cluster at {address}: {why}")));
                }
                Err(Failure::Temporary(why)) => reasons.push(format!("{address}: {why}")),
            }
        }

        let summary = format!("cannot join the cluster yet ({})", reasons.join("; "));
        if clock.now() >= deadline {
            anyhow::bail!(
                "{summary}; if no node responded, check that join.address is the UDP peer port of a running node"
            );
        }
        if reasons != reported {
            remark(&format!("warning: {summary}; retrying"));
            reported = reasons;
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Sends the request to each IP address of `address`, until one node admits or refuses it.
async fn request_from(clock: &dyn Clock, address: &str, request: &JoinRequest) -> Result<JoinResponse, Failure> {
    let fingerprint = ca_fingerprint(&request.token).map_err(Failure::Refused)?;
    let body = serde_json::to_vec(request).expect("strings can be encoded");
    let resolved =
        seeds::resolve(address, &request.peer).await.map_err(|error| Failure::Temporary(error.to_string()))?;

    let mut why = "this is the new node's own address".to_owned();
    for socket in resolved {
        why = match request_join(clock, socket, fingerprint, &body).await {
            Ok(bytes) => match serde_json::from_slice::<Result<JoinResponse, Problem>>(&bytes) {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(problem)) if problem.code.class() == Class::Refused => {
                    return Err(Failure::Refused(problem.detail));
                }
                Ok(Err(problem)) => problem.detail,
                Err(_) => return Err(Failure::Refused("the node runs an incompatible release".to_owned())),
            },
            Err(JoinError::Foreign) => {
                return Err(Failure::Refused(FOREIGN_TOKEN.to_owned()));
            }
            Err(JoinError::Unreachable(why)) => why,
        };
    }
    Err(Failure::Temporary(why))
}

/// Returns the handler with which a member answers join requests. `shared` contains the settings that
/// new nodes inherit.
pub fn handler(membership: &Arc<Membership>, shared: Settings) -> JoinHandler {
    // The transport owns the handler, and `Membership` owns the transport.
    let membership = Arc::downgrade(membership);
    Arc::new(move |body| {
        let membership = membership.upgrade();
        let shared = shared.clone();
        async move {
            let response = match membership {
                Some(membership) => respond(&membership, shared, &body).await,
                None => Err(Problem::new(Code::NotReady, "the node is stopping")),
            };
            serde_json::to_vec(&response).expect("the response can be encoded")
        }
        .boxed()
    })
}

async fn respond(membership: &Arc<Membership>, mut settings: Settings, body: &[u8]) -> Result<JoinResponse, Problem> {
    let request: JoinRequest = serde_json::from_slice(body)
        .map_err(|_| Problem::new(Code::MalformedRequest, "the join request is malformed"))?;
    check_reachable(membership, &request.peer)?;
    // A stolen node may have had a token, and would not verify the CA itself.
    if !request.token.ends_with(&membership.keyring.now().ca().fingerprint) {
        return Err(Problem::new(Code::Unauthenticated, FOREIGN_TOKEN));
    }
    let admitted = new_nodes::admit(membership, &request).await?;
    tracing::info!(node = %admitted.node, region = %request.region, "admitted a new node");

    // With the cluster id, the node rejects other clusters that were started from the same keys.
    let cluster_id = membership.cluster_id.get().copied();
    let keyring = Keyring { cluster_id, ..keys::for_node(&membership.keyring.now(), String::new()) };
    let nonce = random().map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    settings.extend(settings::of_home(&admitted.home));
    Ok(JoinResponse {
        node: admitted.node,
        members: admitted.members,
        settings,
        keyring: hex::encode(keyring.encode_encrypted(&transfer_key(&request.token), nonce)),
    })
}

/// Fails if the new node has a loopback address although this node does not.
fn check_reachable(membership: &Membership, peer: &str) -> Result<(), Problem> {
    let is_loopback = |address: &str| host::split(address).is_some_and(|(host, _)| host::is_loopback(host));
    if is_loopback(peer) && !is_loopback(&membership.options.addresses.peer) {
        let detail = format!("nodes on other hosts cannot reach the address {peer}; set node.host");
        return Err(Problem::new(Code::InvalidChange, detail));
    }
    Ok(())
}
