//! Checks the consistency of the cluster log, which records the checkpoints of all partitions (C2SP
//! tlog-checkpoint; RFC 6962, section 3).
//!
//! All replicas of the cluster log must be equal. Each leaf must be a checkpoint whose root matches
//! the partition's audit log at the checkpoint's size. The external witness must not have signed a
//! Merkle tree that differs from the cluster log.

use std::collections::BTreeMap;

use nethical_audit::tree::{Frontier, leaf_hash};
use nethical_audit::verify::cluster::Claims;
use nethical_protocol::ids::GroupId;

use crate::check::Findings;
use crate::world::CLUSTER;

/// Finds incorrect checkpoints and differences between replicas of the cluster log.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = differ(findings);
    let Some(longest) = findings.cluster.values().max_by_key(|leaves| leaves.len()) else { return found };
    found.extend(invalid_leaves(findings, longest));
    found.extend(split(findings, longest));
    found
}

/// Finds replicas of the cluster log that diverge.
fn differ(findings: &Findings<'_>) -> Vec<String> {
    let Some((first, leaves)) = findings.cluster.first_key_value() else { return Vec::new() };
    let common = |other: &Vec<Vec<u8>>| leaves.iter().zip(other).take_while(|(left, right)| left == right).count();
    let differs = |other: &Vec<Vec<u8>>| common(other) < leaves.len().min(other.len());
    let others = findings.cluster.iter().filter(|(_, other)| differs(other));
    others
        .map(|(node, other)| {
            format!("the cluster logs of nodes {first} and {node} differ, starting at leaf {}", common(other))
        })
        .collect()
}

/// Finds leaves that are not valid checkpoints or that do not match their partition's log.
fn invalid_leaves(findings: &Findings<'_>, leaves: &[Vec<u8>]) -> Vec<String> {
    let mut claims = Claims::default();
    for (at, leaf) in leaves.iter().enumerate() {
        if let Err(why) = claims.add(CLUSTER, leaf, &[], &findings.signing.generations) {
            return vec![format!("leaf {at}: {why}")];
        }
    }
    let longest = findings.longest();
    let judged = claims.logs().filter_map(|log| {
        let hashes = &longest.get(&log.group)?.hashes;
        match claims.hold(log, hashes) {
            Ok([]) => None,
            Ok([beyond, ..]) => Some(format!(
                "leaf {} of the cluster log covers {} leaves of partition {}, but the longest replica has only {}",
                beyond.index,
                beyond.size,
                log.group,
                hashes.len()
            )),
            Err(unheld) => Some(format!("partition {}: {}", log.group, unheld.reason)),
        }
    });
    judged.collect()
}

/// Finds trees that the witness signed but that are not a prefix of the cluster log (a split view).
fn split(findings: &Findings<'_>, leaves: &[Vec<u8>]) -> Vec<String> {
    let mut roots = BTreeMap::new();
    let mut tree = Frontier::default();
    for leaf in leaves {
        tree.append(leaf_hash(leaf));
        roots.insert(tree.size(), tree.root());
    }
    let group = GroupId::CONTROL;
    let other = findings.witnessed.iter().filter(|(size, root)| roots.get(size) != Some(root));
    other
        .map(|(size, _)| format!("the witness signed a tree of {size} leaves that partition {group} never had"))
        .collect()
}
