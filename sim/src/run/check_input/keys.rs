//! Collects the signing keys of all machines after the cluster has recovered.

use std::time::Duration;

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_audit::signing_keys::generations_from_api;
use nethical_cluster::audit::signing;
use nethical_cluster::audit::signing::key_store::{SigningKeyStore, public_key_of};
use nethical_env::Clock;
use nethical_protocol::api;
use nethical_protocol::api::*;
use nethical_protocol::ids::{GroupId, LogId, NodeId};

use crate::check::trail::signing::SigningKeyState;
use crate::environment::{CLUSTER, Fleet, RunningNode};

/// Time allowed for key rotations to complete after the cluster has recovered, in seconds.
const TIMEOUT_S: usize = 60;

/// Waits for key rotations in progress, and then reads the private signing keys from all disks.
/// Returns an empty result if a node is down.
pub async fn collect(fleet: &Fleet) -> SigningKeyState {
    let running = fleet.running_nodes();
    let Some(mut reader) = running.first().map(|(_, node)| node).filter(|_| running.len() == fleet.nodes().len())
    else {
        return SigningKeyState::default();
    };
    let mut unfinished_rotations = Vec::new();
    for _ in 0..TIMEOUT_S {
        unfinished_rotations = vec!["no node can list the signing keys".to_owned()];
        // A node with a new disk has no keys if the control group has lost its quorum.
        for (_, node) in &running {
            if let Ok(keys) = node.execute(GetVerifierKeys {}).await {
                unfinished_rotations = describe_rotations(&keys);
                reader = node;
                break;
            }
        }
        if unfinished_rotations.is_empty() {
            break;
        }
        fleet.clock().sleep(Duration::from_secs(1)).await;
    }
    let generations = reader.handles.control_cache.view().signing().generations();
    let mut stored_keys = Vec::new();
    for node in fleet.nodes() {
        let public_keys =
            SigningKeyStore::keys_on_disk(&fleet.disk(node), &fleet.keyring(node)).await.unwrap_or_default();
        stored_keys.extend(public_keys.into_iter().map(|public| (node, public)));
    }
    SigningKeyState { unfinished_rotations, generations, stored_keys }
}

fn describe_rotations(keys: &VerifierKeys) -> Vec<String> {
    let at_rest = [api::SigningKeyState::Current, api::SigningKeyState::Retired];
    let rotating = keys.signing.iter().filter(|view| !at_rest.contains(&view.state));
    rotating
        .map(|view| {
            format!(
                "signing key generation {} is still in state {}, waiting for nodes {:?}",
                view.generation,
                view.state.as_str(),
                view.awaiting_nodes
            )
        })
        .collect()
}

/// Requests from a node the public keys that verify a Raft group's audit log. Keys from before and
/// after every key rotation are included.
pub async fn log_keys(running: &RunningNode, group: GroupId) -> Vec<String> {
    let origin = LogId { group, era: 1 }.origin(CLUSTER);
    let keys = running.execute(GetVerifierKeys {}).await.unwrap_or_default();
    generations_from_api(&keys).verifier_keys(&origin).iter().map(ToString::to_string).collect()
}

/// Returns the current and former keys with which the nodes cosign checkpoints.
///
/// The cluster does not list the keys of nodes that have left. This function derives those keys
/// from the nodes' keyrings, to imitate an auditor who had saved the keys earlier.
pub fn cosigner_keys(fleet: &Fleet) -> Vec<String> {
    let departed = (1..=fleet.spec().regions.len() as u64).map(NodeId).filter(|node| !fleet.nodes().contains(node));
    let keys_of = |node| {
        let key = move |private_key| {
            VerifierKey::new(&format!("{CLUSTER}/n/{node}"), KeyKind::Cosigner, public_key_of(&private_key)).ok()
        };
        fleet.cosigning_private_keys(node).into_iter().filter_map(key)
    };
    let mut all_keys: Vec<String> = departed.flat_map(keys_of).map(|key| key.to_string()).collect();
    for (_, running) in fleet.running_nodes() {
        let handles = &running.handles;
        all_keys.extend(nethical_cluster::audit::signing::cosigner_vkey(&handles.signer));
        for (node, keys) in handles.control_cache.view().signing().cosigners() {
            let name = signing::cosigner_name(&handles.signer, NodeId(*node));
            let vkeys = keys.iter().filter_map(|key| VerifierKey::new(&name, KeyKind::Cosigner, key.public).ok());
            all_keys.extend(vkeys.map(|key| key.to_string()));
        }
    }
    all_keys.sort();
    all_keys.dedup();
    all_keys
}
