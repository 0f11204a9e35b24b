//! Checks that replicas are equal (state machine safety in Ongaro's dissertation; guarantee G7 in
//! ARCHITECTURE.md). They must have the same audit leaves and a Merkle root that matches those
//! leaves. Their state machines (ledgers) must be identical after applying the same Raft entry.

use std::collections::BTreeMap;

use nethical_protocol::ids::{GroupId, NodeId};

use crate::check::{Findings, Log};

/// Finds replicas that differ.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let mut firsts: BTreeMap<GroupId, (NodeId, &Log)> = BTreeMap::new();
    for ((group, node), log) in &findings.logs {
        if log.root != log.recomputed {
            let leaves = log.hashes.len();
            found.push(format!(
                "partition {group} on node {node}: the Merkle root does not match the {leaves} stored leaves"
            ));
        }
        let misplaced = (0..).zip(&log.leaves).find(|(at, leaf)| leaf.leaf_index != *at || leaf.group != group.0);
        if let Some((at, leaf)) = misplaced {
            let claims = format!("leaf {} of partition {}", leaf.leaf_index, leaf.group);
            found.push(format!("partition {group} on node {node}: leaf {at} identifies itself as {claims}"));
        }
        let (first_node, first) = *firsts.entry(*group).or_insert((*node, log));
        let common = first.hashes.iter().zip(&log.hashes).take_while(|(left, right)| left == right).count();
        if common < first.hashes.len().min(log.hashes.len()) {
            found.push(format!(
                "partition {group}: the audit logs of nodes {first_node} and {node} differ, starting at leaf {common}"
            ));
        }
        let (position, digest) = first.ledger;
        let (other_position, other_digest) = log.ledger;
        if position == other_position && digest != other_digest {
            let (term, index) = position;
            let nodes = format!("nodes {first_node} and {node}");
            found.push(format!("partition {group}: {nodes} have different ledgers after entry {index} of term {term}"));
        }
    }
    found
}
