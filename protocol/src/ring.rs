//! Consistent hashing: slots to the first partitions of a home, and groups to nodes.
//!
//! Points are hashed from raw bytes under fixed SipHash keys and inserted in sorted order, so every
//! node computes the same ring.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use hashring::HashRing;

use crate::ids::{GroupId, NodeId, Slot};
use crate::limits::{RING_POINTS_PER_NODE, SLOTS};

/// A node that can hold replicas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RingNode {
    /// The node.
    pub node: NodeId,
    /// Its region.
    pub region: String,
    /// Its availability zone. Empty if unknown.
    pub zone: String,
}

impl RingNode {
    /// A node whose zone is unknown.
    pub fn in_region(node: NodeId, region: &str) -> Self {
        Self { node, region: region.to_owned(), zone: String::new() }
    }

    /// Its region, and its zone if that is known, as in `eu-west-1/a`.
    pub fn place(&self) -> String {
        if self.zone.is_empty() { self.region.clone() } else { format!("{}/{}", self.region, self.zone) }
    }
}

/// One point of a node. Hashes as exactly 16 raw bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Point {
    owner: u64,
    copy: u32,
}

/// A key that hashes as exactly its bytes (`str` would add a 0xff, slices their length).
struct Raw<'a>(&'a [u8]);

impl Hash for Point {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut bytes = [0u8; 16];
        bytes[..8].copy_from_slice(&self.owner.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.copy.to_le_bytes());
        bytes[12..].copy_from_slice(b"ring");
        state.write(&bytes);
    }
}

impl Hash for Raw<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(self.0);
    }
}

fn ring_of(owners: impl IntoIterator<Item = u64>) -> HashRing<Point> {
    let owners: BTreeSet<u64> = owners.into_iter().collect();
    let mut ring = HashRing::new();
    let points =
        owners.into_iter().flat_map(|owner| (0..RING_POINTS_PER_NODE).map(move |copy| Point { owner, copy })).collect();
    ring.batch_add(points);
    ring
}

/// Returns the `count` owners in clockwise order from `key`, each once.
fn walk(ring: &HashRing<Point>, count: usize, key: &[u8]) -> Vec<u64> {
    // Sixteen points per owner nearly always contain all owners. If not, read all points.
    let all = ring.len().saturating_sub(1);
    for points in [(count * 16).min(all), all] {
        let mut seen = BTreeSet::new();
        let found = ring.get_with_replicas(&Raw(key), points).unwrap_or_default();
        let owners: Vec<u64> =
            found.into_iter().filter(|point| seen.insert(point.owner)).map(|point| point.owner).collect();
        if owners.len() == count || points == all {
            return owners;
        }
    }
    Vec::new()
}

/// Fills the slot table of a home at bootstrap: 4,096 slots over at least one partition. Later the
/// table is replicated state, and only handoffs change it.
pub fn fill_slots(partitions: &[GroupId]) -> Vec<GroupId> {
    let ring = ring_of(partitions.iter().map(|group| u64::from(group.0)));
    (0..SLOTS)
        .map(|slot| {
            let mut key = *b"slot00";
            key[4..].copy_from_slice(&Slot(slot).0.to_le_bytes());
            let point = ring.get(&Raw(&key)).expect("a home has at least one partition");
            GroupId(point.owner as u32)
        })
        .collect()
}

/// All nodes in clockwise order from each group's point: its preference list, as in Dynamo
/// (DeCandia et al., SOSP 2007, section 4.3).
pub fn preference_lists(
    groups: impl IntoIterator<Item = GroupId>,
    nodes: impl IntoIterator<Item = NodeId>,
) -> BTreeMap<GroupId, Vec<NodeId>> {
    let nodes: Vec<u64> = nodes.into_iter().map(|node| node.0).collect();
    let ring = ring_of(nodes.iter().copied());
    let list_of = |group: GroupId| {
        let mut key = *b"group0000";
        key[5..].copy_from_slice(&group.0.to_le_bytes());
        walk(&ring, nodes.len(), &key).into_iter().map(NodeId).collect()
    };
    groups.into_iter().map(|group| (group, list_of(group))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_slot_table_is_pinned_for_ever() {
        let table = fill_slots(&(2..14).map(GroupId).collect::<Vec<_>>());
        let start: Vec<u32> = table[..16].iter().map(|group| group.0).collect();
        assert_eq!(start, PINNED_SLOTS);
        let mut counts = std::collections::BTreeMap::new();
        table.iter().for_each(|group| *counts.entry(group.0).or_insert(0u32) += 1);
        assert_eq!(counts.len(), 12, "every partition owns slots");
        let most = *counts.values().max().expect("counts");
        assert!(most * 12 < 4096 * 13 / 10, "the fullest partition has {most} of 4,096 slots");
    }

    /// Never edit: a changed number puts every stored ledger into the wrong partition.
    const PINNED_SLOTS: [u32; 16] = [12, 13, 5, 5, 10, 2, 6, 3, 8, 13, 4, 10, 6, 2, 7, 9];

    #[test]
    fn an_eleventh_node_moves_about_an_eleventh() {
        let [before, after] = [10, 11].map(|nodes| preference_lists((0..2_000).map(GroupId), (1..=nodes).map(NodeId)));
        assert!(after.values().all(|list| list.len() == 11));
        let moved = before.iter().filter(|(group, list)| list[0] != after[group][0]).count();
        assert!((120..260).contains(&moved), "{moved} of 2,000 moved; 182 are ideal");
    }
}
