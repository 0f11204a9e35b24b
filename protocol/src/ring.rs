//! Placement by consistent hashing: slots to partitions, partitions to nodes, with replicas in
//! different regions.
//!
//! `hashring` finds the point. This module walks on from it and skips regions already taken. Points
//! are hashed from raw bytes under fixed SipHash keys and inserted in sorted order. Golden tests
//! pin the result: two nodes that disagree would route the same agent to different partitions.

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

/// Fills a new cluster's slot table: 4,096 slots over partitions, by consistent hashing.
///
/// `partitions` is the number of partitions, numbered from [`GroupId::FIRST_PARTITION`]. Used only
/// once, when the cluster is created. Later the table is replicated state with an epoch, and only
/// slot moves change it.
pub fn fill_slots(partitions: u32) -> Vec<GroupId> {
    let ring = ring_of((0..partitions).map(|n| u64::from(GroupId::FIRST_PARTITION + n)));
    (0..SLOTS)
        .map(|slot| {
            let mut key = *b"slot00";
            key[4..].copy_from_slice(&Slot(slot).0.to_le_bytes());
            let point = ring.get(&Raw(&key)).expect("a cluster has at least one partition");
            GroupId(point.owner as u32)
        })
        .collect()
}

/// Chooses the nodes of each partition's replicas. Walks clockwise and takes each region once
/// before it repeats any.
pub fn place_groups(
    groups: impl IntoIterator<Item = GroupId>,
    nodes: &[RingNode],
    replicas: usize,
) -> BTreeMap<GroupId, Vec<NodeId>> {
    let ring = ring_of(nodes.iter().map(|node| node.node.0));
    groups.into_iter().map(|group| (group, place_on(&ring, group, nodes, replicas))).collect()
}

fn place_on(ring: &HashRing<Point>, group: GroupId, nodes: &[RingNode], replicas: usize) -> Vec<NodeId> {
    let mut key = *b"group0000";
    key[5..].copy_from_slice(&group.0.to_le_bytes());
    let order = walk(ring, nodes.len(), &key);
    let region_of = |id: u64| nodes.iter().find(|node| node.node.0 == id).map(|node| node.region.as_str());
    let mut regions = BTreeSet::new();
    let (first_of_region, others): (Vec<u64>, Vec<u64>) =
        order.into_iter().partition(|id| regions.insert(region_of(*id)));
    first_of_region.into_iter().chain(others).take(replicas).map(NodeId).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place_group(group: GroupId, nodes: &[RingNode], replicas: usize) -> Vec<NodeId> {
        place_groups([group], nodes, replicas).remove(&group).expect("placed")
    }

    fn nodes(count: u64, regions: u64) -> Vec<RingNode> {
        (1..=count).map(|n| RingNode { node: NodeId(n), region: format!("region-{}", n % regions) }).collect()
    }

    #[test]
    fn the_first_slot_table_is_pinned_for_ever() {
        let table = fill_slots(12);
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
    fn replicas_stand_in_different_regions_while_there_are_any() {
        for group in 0..60 {
            let placed = place_group(GroupId(group), &nodes(9, 3), 3);
            let regions: BTreeSet<u64> = placed.iter().map(|node| node.0 % 3).collect();
            assert_eq!((placed.len(), regions.len()), (3, 3), "partition {group}");
        }
        let together = place_groups((0..60).map(GroupId), &nodes(9, 3), 3);
        assert!((0..60).all(|group| together[&GroupId(group)] == place_group(GroupId(group), &nodes(9, 3), 3)));
        assert_eq!(place_group(GroupId(5), &nodes(3, 1), 3).len(), 3, "one region still gives three replicas");
        assert_eq!(place_group(GroupId(5), &nodes(2, 2), 3).len(), 2, "never a node twice");
    }

    #[test]
    fn an_eleventh_node_moves_about_an_eleventh() {
        let (before, after) = (nodes(10, 10), nodes(11, 11));
        let moved = (0..2_000)
            .filter(|group| place_group(GroupId(*group), &before, 1) != place_group(GroupId(*group), &after, 1))
            .count();
        assert!((120..260).contains(&moved), "{moved} of 2,000 moved; 182 are ideal");
    }
}
