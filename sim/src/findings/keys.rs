//! Collects the signing keys of all machines after the cluster has recovered.

use std::time::Duration;

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_audit::signing_keys::generations_of;
use nethical_cluster::audit::signing;
use nethical_cluster::audit::signing::signing_seeds::{SigningSeeds, public_of};
use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::ids::{GroupId, LogId, NodeId};

use crate::check::trail::signing::Keys;
use crate::world::{CLUSTER, Fleet, RunningNode};

/// Time allowed for key rotations to complete after the cluster has recovered, in seconds.
const TIMEOUT_S: usize = 60;

/// Waits for key rotations in progress, and then reads the seeds of the private signing keys from
/// all disks. Returns an empty result if a node is down.
pub async fn gather(fleet: &Fleet) -> Keys {
    let running = fleet.running_nodes();
    let Some(mut reader) = running.first().map(|(_, node)| node).filter(|_| running.len() == fleet.nodes().len())
    else {
        return Keys::default();
    };
    let mut unfinished = Vec::new();
    for _ in 0..TIMEOUT_S {
        unfinished = vec!["no node can list the signing keys".to_owned()];
        // A node with a new disk has no keys if the control group has lost its quorum.
        for (_, node) in &running {
            if let Ok(keys) = node.execute(GetVerifierKeys {}).await {
                unfinished = left(&keys);
                reader = node;
                break;
            }
        }
        if unfinished.is_empty() {
            break;
        }
        fleet.clock().sleep(Duration::from_secs(1)).await;
    }
    let generations = reader.handles.rules.view().signing().generations();
    let mut remembered = Vec::new();
    for node in fleet.nodes() {
        let seeds = SigningSeeds::remembered(&fleet.disk(node), &fleet.keyring(node)).await.unwrap_or_default();
        remembered.extend(seeds.into_iter().map(|public| (node, public)));
    }
    Keys { unfinished, generations, remembered }
}

fn left(keys: &VerifierKeys) -> Vec<String> {
    let is_open = |state: &str| ["distributing", "overlapping", "retiring"].contains(&state);
    let open = keys.signing.iter().filter(|view| is_open(&view.state));
    open.map(|view| {
        format!(
            "signing key generation {} is still in state {}, waiting for nodes {:?}",
            view.generation, view.state, view.awaiting_nodes
        )
    })
    .collect()
}

/// Requests from a node the public keys that verify a Raft group's audit log. Keys from before and
/// after every key rotation are included.
pub async fn of_log(running: &RunningNode, group: GroupId) -> Vec<String> {
    let origin = LogId { group, era: 1 }.origin(CLUSTER);
    let keys = running.execute(GetVerifierKeys {}).await.unwrap_or_default();
    generations_of(&keys).keys(&origin).iter().map(ToString::to_string).collect()
}

/// Returns the current and former keys with which the nodes cosign checkpoints.
///
/// The cluster does not list the keys of nodes that have left. This function derives those keys
/// from the nodes' keyrings, to imitate an auditor who had saved the keys earlier.
pub fn cosigners(fleet: &Fleet) -> Vec<String> {
    let gone = (1..=fleet.spec().regions.len() as u64).map(NodeId).filter(|node| !fleet.nodes().contains(node));
    let first = |node| {
        let key =
            move |seed| VerifierKey::new(&format!("{CLUSTER}/n/{node}"), KeyKind::Cosigner, public_of(&seed)).ok();
        fleet.cosigning_seeds(node).into_iter().filter_map(key)
    };
    let mut found: Vec<String> = gone.flat_map(first).map(|key| key.to_string()).collect();
    for (_, running) in fleet.running_nodes() {
        let handles = &running.handles;
        found.extend(nethical_cluster::audit::signing::vkey(&handles.signer));
        for (node, keys) in handles.rules.view().signing().cosigners() {
            let name = signing::own_name(&handles.signer, NodeId(*node));
            let vkeys = keys.iter().filter_map(|key| VerifierKey::new(&name, KeyKind::Cosigner, key.public).ok());
            found.extend(vkeys.map(|key| key.to_string()));
        }
    }
    found.sort();
    found.dedup();
    found
}
