//! Checks that retired signing keys are destroyed and no longer used. Long after the cluster has
//! recovered, every key rotation must be complete, and no machine may store the seed (the private
//! key material) of an inactive key. Every leaf of the cluster log must be signed by a key that was
//! active at that leaf's position.

use nethical_audit::cluster::ClusterLeaf;
use nethical_audit::signing_keys::Generations;
use nethical_protocol::ids::NodeId;

use crate::check::Findings;
use crate::world::CLUSTER;

/// The signing keys after a run.
#[derive(Default)]
pub struct Keys {
    /// Descriptions of incomplete rotations.
    pub unfinished: Vec<String>,
    /// All generations of the cluster's signing key. Each key rotation adds a generation.
    pub generations: Generations,
    /// One entry for each signing seed (private key) that was found on a machine. The entry
    /// contains the node's id and the matching public key.
    pub remembered: Vec<(NodeId, [u8; 32])>,
}

/// Finds incomplete rotations, retired seeds that are still stored, and leaves signed by an
/// inactive key.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let Keys { unfinished, generations, remembered } = &findings.signing;
    let mut found = unfinished.clone();
    let in_force =
        |public: &[u8; 32]| generations.0.iter().any(|known| known.is_currently_active() && known.public == *public);
    // Skip the search for retired seeds in two cases. If a node is down, `generations` was not
    // collected and is empty. If a key rotation is unfinished, nodes may legitimately store the
    // seed that is being rotated.
    if !generations.0.is_empty() && unfinished.is_empty() {
        let kept = remembered.iter().filter(|(_, public)| !in_force(public));
        found.extend(kept.map(|(node, public)| {
            let known = generations.0.iter().find(|known| known.public == *public);
            let which = known.map_or("unknown generation".to_owned(), |known| format!("generation {}", known.number));
            format!("node {node} still stores a signing seed of {which}, which is not active")
        }));
    }
    let Some(longest) = findings.cluster.values().max_by_key(|leaves| leaves.len()) else { return found };
    found.extend(longest.iter().enumerate().filter_map(|(at, leaf)| {
        let leaf = ClusterLeaf::decode(CLUSTER, leaf).ok()?;
        let why = generations.may_have_signed(&leaf.checkpoint.origin, leaf.key_id, at as u64).err()?;
        Some(format!("leaf {at} of the cluster log: {why}"))
    }));
    found
}
