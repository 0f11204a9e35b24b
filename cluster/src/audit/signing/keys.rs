//! Builds the API views of the public keys that verify checkpoints, including retired keys and
//! pending rotations.

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_audit::signing_keys::Generation;
use nethical_protocol::api::{ClusterKeyView, CosignerKeyView, SigningKeyState};

use crate::control::state::signing_keys::{ClusterKey, CosignerKey, SigningKeyHistory};

/// Lists all generations of the cluster's signing key. If a rotation is pending, the list ends with
/// a placeholder for the generation after `newest`.
pub(crate) fn cluster_key_views(
    signing: &SigningKeyHistory,
    newest: &Generation,
    awaiting_nodes: &[u64],
) -> Vec<ClusterKeyView> {
    let mut views: Vec<_> =
        signing.keys().iter().map(|key| cluster_key_view(key, signing.newest_generation(), awaiting_nodes)).collect();
    if let Some(rotation) = signing.pending_rotation() {
        let next = Generation { number: signing.newest_generation() + 1, endorsement: None, ..*newest };
        let distributing = base_view(next, SigningKeyState::Distributing);
        let reason = rotation.reason.clone();
        let awaiting_nodes = awaiting_nodes.to_vec();
        let public = String::new();
        let since_ns = rotation.at_ns;
        views.push(ClusterKeyView { public, since_ns, since_leaf: 0, reason, awaiting_nodes, ..distributing });
    }
    views
}

/// Describes one generation. `newest` is the newest generation's number, and `awaiting_nodes` have
/// not confirmed that they destroyed the retired private keys.
fn cluster_key_view(key: &ClusterKey, newest: u32, awaiting_nodes: &[u64]) -> ClusterKeyView {
    let state = match (key.generation.is_currently_active(), key.is_destroyed) {
        (true, _) if key.generation.number == newest => SigningKeyState::Current,
        (true, _) => SigningKeyState::Overlapping,
        (false, false) => SigningKeyState::Retiring,
        (false, true) => SigningKeyState::Retired,
    };
    let awaiting_nodes = if state == SigningKeyState::Retiring { awaiting_nodes.to_vec() } else { Vec::new() };
    let since_ns = key.since_ns;
    let until_ns = key.retired_ns.or(key.retires_ns);
    let reason = key.reason.clone();
    ClusterKeyView { since_ns, until_ns, reason, awaiting_nodes, ..base_view(key.generation, state) }
}

/// Returns a view with only the fields that follow from `generation` and `state`.
fn base_view(generation: Generation, state: SigningKeyState) -> ClusterKeyView {
    let Generation { number, public_key, since_leaf, until_leaf, endorsement } = generation;
    ClusterKeyView {
        generation: number,
        state,
        public: hex::encode(public_key),
        since_ns: 0,
        until_ns: None,
        since_leaf,
        until_leaf,
        endorsement: endorsement.map(|endorsement| hex::encode(endorsement.bytes())),
        reason: String::new(),
        awaiting_nodes: Vec::new(),
    }
}

/// Lists the current and retired cosigning keys of a node.
pub(crate) fn cosigner_key_views(node: u64, name: &str, keys: &[CosignerKey]) -> Vec<CosignerKeyView> {
    let view = |(index, key): (usize, &CosignerKey)| {
        let vkey = VerifierKey::new(name, KeyKind::Cosigner, key.public).ok()?.to_string();
        let state = if key.until_ns.is_some() { SigningKeyState::Retired } else { SigningKeyState::Current };
        let since_ns = key.since_ns;
        let until_ns = key.until_ns;
        let reason = key.reason.clone();
        Some(CosignerKeyView { node, generation: index as u32 + 1, state, vkey, since_ns, until_ns, reason })
    };
    keys.iter().enumerate().filter_map(view).collect()
}
