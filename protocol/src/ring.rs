//! Consistent hashing, used to assign hash slots to a home's initial partitions, and Raft groups to
//! nodes.
//!
//! Every node computes the same hash ring, because the points on the ring are hashed from raw bytes
//! with fixed SipHash keys and inserted in sorted order.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use hashring::HashRing;

use crate::ids::{GroupId, NodeId, Slot};
use crate::limits::{RING_POINTS_PER_NODE, SLOTS};

/// A node that can host replicas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RingNode {
    /// Id of the node.
    pub node: NodeId,
    /// The node's region.
    pub region: String,
    /// The node's availability zone, or empty if it is unknown.
    pub zone: String,
}

impl RingNode {
    /// Creates a node in `region` with an unknown zone.
    pub fn in_region(node: NodeId, region: &str) -> Self {
        Self { node, region: region.to_owned(), zone: String::new() }
    }

    /// Formats the node's location as its region and, if known, its zone, such as `eu-west-1/a`.
    pub fn place(&self) -> String {
        if self.zone.is_empty() { self.region.clone() } else { format!("{}/{}", self.region, self.zone) }
    }
}

/// A point (virtual node) on the ring. It is hashed as exactly 16 raw bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Point {
    owner: u64,
    copy: u32,
}

/// A lookup key that is hashed as exactly its bytes. Hashing a `str` would append 0xff, and hashing
/// a slice would include its length.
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

/// Returns the ring's `count` distinct owners in clockwise order, starting from `key`. An owner is
/// the node or partition that a point on the ring belongs to.
fn walk(ring: &HashRing<Point>, count: usize, key: &[u8]) -> Vec<u64> {
    // Walking `16 * count` points almost always finds every owner. If it does not, walk the whole
    // ring.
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

/// Builds a home's initial slot table by assigning the 4,096 hash slots to `partitions`, which must
/// not be empty. After bootstrap, the table is replicated state. It then changes only through
/// handoffs, which migrate slots between partitions.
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

/// Returns the preference list of each Raft group, as in Dynamo (DeCandia et al., SOSP 2007,
/// section 4.3). The list contains all nodes in clockwise order from the group's position on the
/// ring.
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
    fn the_initial_slot_table_never_changes() {
        let table = fill_slots(&(2..14).map(GroupId).collect::<Vec<_>>());
        let start: Vec<u32> = table[..16].iter().map(|group| group.0).collect();
        assert_eq!(start, PINNED_SLOTS);
        let mut counts = std::collections::BTreeMap::new();
        table.iter().for_each(|group| *counts.entry(group.0).or_insert(0u32) += 1);
        assert_eq!(counts.len(), 12, "every partition owns slots");
        let most = *counts.values().max().expect("counts");
        assert!(most * 12 < 4096 * 13 / 10, "the fullest partition has {most} of 4,096 slots");
    }

    /// Never edit these values. If the slot table changed, existing agent state would be looked up
    /// in the wrong partition.
    const PINNED_SLOTS: [u32; 16] = [12, 13, 5, 5, 10, 2, 6, 3, 8, 13, 4, 10, 6, 2, 7, 9];

    #[test]
    fn adding_an_eleventh_node_moves_about_an_eleventh_of_the_groups() {
        let [before, after] = [10, 11].map(|nodes| preference_lists((0..2_000).map(GroupId), (1..=nodes).map(NodeId)));
        assert!(after.values().all(|list| list.len() == 11));
        let moved = before.iter().filter(|(group, list)| list[0] != after[group][0]).count();
        assert!((120..260).contains(&moved), "{moved} of 2,000 moved; 182 are ideal");
    }
}
