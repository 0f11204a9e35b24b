//! Retired keys are destroyed and sign nothing any more (ARCHITECTURE 10). Long after healing,
//! every rotation is complete, no machine stores a seed that is not in force, and every leaf of the
//! cluster log has the signature of a key that was in force there.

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
    /// All generations of the cluster's key.
    pub generations: Generations,
    /// The public keys of all seeds that each machine stores, wherever.
    pub remembered: Vec<(NodeId, [u8; 32])>,
}

/// Finds violations.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let Keys { unfinished, generations, remembered } = &findings.signing;
    let mut found = unfinished.clone();
    let in_force =
        |public: &[u8; 32]| generations.0.iter().any(|known| known.is_currently_active() && known.public == *public);
    // No generations are gathered while a node is down. A rotation's seed may be anywhere.
    if !generations.0.is_empty() && unfinished.is_empty() {
        let kept = remembered.iter().filter(|(_, public)| !in_force(public));
        found.extend(kept.map(|(node, public)| {
            let known = generations.0.iter().find(|known| known.public == *public);
            let which = known.map_or("no generation".to_owned(), |known| format!("generation {}", known.number));
            format!("node {node} remembers a seed of {which}, which is not in force")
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
