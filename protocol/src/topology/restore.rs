//! Builds the topology of a cluster that is restored from backup, and tracks eras.
//!
//! A restore loses the newest leaves of each audit log, and clients may already have seen signed
//! checkpoints that cover these leaves. To avoid reusing the ids of the lost leaves, the restore
//! starts a new era. Each log continues under a new checkpoint origin, and new leaves get ids that
//! contain the new era. An id has the form `<partition>.<era>.<leaf index>`:
//!
//! ```text
//! leaf   0 ............ 40 | 41 ...... 57
//! era 1  2.1.0 .... 2.1.40 | 2.1.41 .. 2.1.57    the last 17 were not in the backup
//! next   the same 41 leaves | 2.24839201.41 (era opened), 2.24839201.42, ...
//! ```
//!
//! One backup can be restored twice, for example in a drill and after a real disaster. The last
//! seven digits of a restored era are therefore random, and the leading digits count the eras.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::home::{Home, HomeSpec, REPLICA_COUNTS};
use super::{ReplicaPlacement, Topology};
use crate::ids::{DecisionId, GroupId, LogId};
use crate::limits::CLOCK_ERROR_MS_MAX;
use crate::ring::RingNode;

/// Number of values that the random part of an era can have.
const ERA_NONCES: u32 = 10_000_000;
/// Maximum number of restores in a cluster's history. A later era would not fit into 32 bits.
const RESTORES_MAX: usize = (u32::MAX / ERA_NONCES) as usize - 2;

/// The record of one restore from backup. A restore starts a new era for all of the cluster's audit
/// logs at once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Time of the restore, in nanoseconds since 1970.
    pub at_ns: u64,
    /// A random number that distinguishes this restore's era from those of other restores of the
    /// same backup.
    pub nonce: u32,
    /// Id of the cluster whose backup was restored.
    pub former_cluster_id: [u8; 32],
    /// `true` if the restored cluster is a drill, which may run beside the original cluster. A drill
    /// never takes over the original's object stores, and contacts no channels or witnesses.
    pub is_drill: bool,
    /// Number of records that survived the restore in each audit log. If a log is not listed, none
    /// of its records survived.
    pub recovered_leaves: Vec<(GroupId, u64)>,
    /// The latest timestamp in the backup's logs, in nanoseconds since 1970. It is set only if that
    /// timestamp was so far in the future that the restore set the logs' clock back.
    pub rewound_from_ns: Option<u64>,
    /// The audit segments that were missing from the backup and whose loss the operator accepted,
    /// including those of earlier restores. There is one range per segment.
    pub lost: Vec<LostRecords>,
}

/// Audit records that were corrupt on their only replica, and were replaced with placeholders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedRecords {
    /// The records.
    pub records: LostRecords,
    /// When the loss was detected, in Unix nanoseconds. The records are older than that.
    pub at_ns: u64,
}

/// A range of audit records that are permanently lost. Either an operator accepted their loss when restoring
/// the cluster, or they were corrupt and had no other copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LostRecords {
    /// The partition that the records belonged to.
    pub partition: u32,
    /// Index of the first lost record.
    pub first: u64,
    /// Index of the last lost record.
    pub last: u64,
}

impl LostRecords {
    /// Adds one record to `ranges`, and extends the last range if the record follows it.
    pub fn add(ranges: &mut Vec<Self>, partition: u32, index: u64) {
        match ranges.last_mut() {
            Some(range) if range.partition == partition && range.last + 1 == index => range.last = index,
            _ => ranges.push(Self { partition, first: index, last: index }),
        }
    }
}

impl fmt::Display for LostRecords {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, first, last } = self;
        write!(formatter, "audit records {first} to {last} of partition {partition} are permanently lost")
    }
}

impl Restore {
    /// Returns the number of records in a Raft group's audit log that survived the restore.
    pub fn recovered_leaves(&self, group: GroupId) -> u64 {
        self.recovered_leaves.iter().find(|(other, _)| *other == group).map_or(0, |(_, leaves)| *leaves)
    }
}

impl Topology {
    /// Returns the current era. The first era is 1, and each restore from backup starts a higher
    /// one.
    pub fn era(&self) -> u32 {
        self.eras().last().unwrap_or(1)
    }

    /// Returns all eras of the cluster's history in ascending order, including the current one.
    pub fn eras(&self) -> impl Iterator<Item = u32> + '_ {
        let restored = (2u32..).zip(&self.restores);
        std::iter::once(1).chain(restored.map(|(ordinal, restore)| ordinal * ERA_NONCES + restore.nonce % ERA_NONCES))
    }

    /// Returns the position of the current era in the cluster's history, starting at 1.
    pub fn era_ordinal(&self) -> u32 {
        self.restores.len() as u32 + 1
    }

    /// Returns `true` if the cluster was created by a restore [drill](Restore::is_drill).
    pub fn is_drill(&self) -> bool {
        self.restores.last().is_some_and(|restore| restore.is_drill)
    }

    /// Returns `true` if this cluster replaces the cluster `cluster_id`, and may therefore take over
    /// its object stores.
    pub fn replaces(&self, cluster_id: &[u8; 32]) -> bool {
        !self.is_drill() && self.restores.iter().any(|restore| restore.former_cluster_id == *cluster_id)
    }

    /// Returns the id of a Raft group's audit log in the current era.
    pub fn log(&self, group: GroupId) -> LogId {
        LogId { group, era: self.era() }
    }

    /// Returns the id of an audit record. The id contains the era in which the record was written.
    pub fn decision_id(&self, group: GroupId, leaf_index: u64) -> DecisionId {
        let last_restore_before =
            self.restores.iter().rposition(|restore| restore.recovered_leaves(group) <= leaf_index);
        // Era 1 has no restore, so the restore at `index` began the era at `index + 1`.
        let era = last_restore_before.and_then(|index| self.eras().nth(index + 1)).unwrap_or(1);
        DecisionId { log: LogId { group, era }, leaf_index }
    }

    /// Returns `true` if `id` belongs to an earlier era and refers to an audit record that was lost
    /// in a restore.
    pub fn was_lost(&self, id: DecisionId) -> bool {
        self.eras().any(|era| era == id.log.era) && self.decision_id(id.log.group, id.leaf_index).log.era > id.log.era
    }

    /// Returns the permanently lost audit segments of `groups` that may have contained records from
    /// `from_ns` or later. The times of lost records are unknown, except that they precede the
    /// latest restore.
    pub fn lost_records(&self, groups: &[GroupId], from_ns: u64) -> Vec<LostRecords> {
        let Some(restore) = self.restores.last() else { return Vec::new() };
        let until_ns = restore.rewound_from_ns.unwrap_or(restore.at_ns).saturating_add(CLOCK_ERROR_MS_MAX * 1_000_000);
        let lost = restore.lost.iter().filter(|lost| from_ns <= until_ns && groups.contains(&GroupId(lost.partition)));
        lost.copied().collect()
    }

    /// Like [`Self::lost_records`], but includes the records that were replaced with placeholders. Results that
    /// are computed from the audit logs lack all of these.
    pub fn unreadable_records(&self, groups: &[GroupId], from_ns: u64) -> Vec<LostRecords> {
        let mut unreadable = self.lost_records(groups, from_ns);
        for ReplacedRecords { records, at_ns } in &self.replaced_records {
            if from_ns <= *at_ns && groups.contains(&GroupId(records.partition)) {
                unreadable.push(*records);
            }
        }
        unreadable
    }

    /// Returns `true` if all of these records are known to have been replaced with placeholders.
    pub fn was_replaced(&self, records: &LostRecords) -> bool {
        self.replaced_records.iter().map(|replaced| replaced.records).any(|known| {
            known.partition == records.partition && known.first <= records.first && records.last <= known.last
        })
    }

    /// Returns a copy in which the lost partitions that the backup has are open again, without any
    /// nodes. A restore starts from this topology.
    pub fn with_restorable_partitions(&self) -> Self {
        let mut topology = self.clone();
        topology.removed.retain(|removed| !(removed.is_lost && removed.in_backup));
        for lost in self.lost_partitions().filter(|lost| lost.in_backup) {
            topology
                .groups
                .push(ReplicaPlacement { is_open: true, ..ReplicaPlacement::new(lost.group, &lost.home, Vec::new()) });
        }
        topology.groups.sort_by_key(|placement| placement.group);
        topology
    }

    /// Returns the topology of the restored cluster, which places this topology's homes and open
    /// partitions on the new `nodes`. Hash slots stay with their partitions, and slot migrations
    /// (handoffs) in progress are abandoned.
    ///
    /// A home whose region has no new node moves to a region that its residency allows. A survival
    /// goal that the new nodes cannot meet is removed, so that the home survives the largest
    /// failure that it can.
    ///
    /// # Errors
    /// Returns a message that names a home whose residency allows none of the new nodes.
    pub fn after_restore(&self, nodes: &[RingNode], restore: Restore) -> Result<Self, String> {
        if self.restores.len() >= RESTORES_MAX {
            return Err(format!("the cluster has been restored {RESTORES_MAX} times, which is the maximum"));
        }

        let mut next = Self::initial(nodes, self.replicas as usize);
        for home in &self.homes {
            let mut spec =
                HomeSpec { region: self.restored_region(&home.spec, nodes, &next.homes)?, ..home.spec.clone() };
            if let Some(replicas) = spec.replicas {
                let usable_nodes = nodes.iter().filter(|node| spec.allows(&node.region)).count() as u32;
                spec.replicas = REPLICA_COUNTS.into_iter().rfind(|count| *count <= replicas.min(usable_nodes));
            }
            if next.check_survival_goal(&spec, None).is_err() {
                spec.survive = None;
            }
            next.homes.push(Home {
                spec,
                handoff: None,
                former_regions: self.regions_with_records(home),
                ..home.clone()
            });
        }

        next.round_trips.clone_from(&self.round_trips);
        for placement in self.groups.iter().filter(|candidate| candidate.group.is_partition() && candidate.is_open) {
            // `bootstrap_groups` takes its id from `next_group`, and each partition must keep its
            // id.
            next.next_group = placement.group;
            next.bootstrap_groups(&placement.home, 1);
        }
        next.balance_in_place();

        next.former_homes.clone_from(&self.former_homes);
        next.removed.clone_from(&self.removed);
        next.removed.iter_mut().for_each(|removed| removed.storing_nodes.clear());
        for replaced in &self.replaced_records {
            let LostRecords { partition, first, last } = replaced.records;
            let recovered = restore.recovered_leaves(GroupId(partition));
            if first < recovered {
                let records = LostRecords { partition, first, last: last.min(recovered - 1) };
                next.replaced_records.push(ReplacedRecords { records, ..*replaced });
            }
        }
        next.epoch = self.epoch + 1;
        next.version = self.version;
        next.next_group = self.next_group;
        next.restores = self.restores.iter().cloned().chain([restore]).collect();
        Ok(next)
    }

    /// Chooses a home's region among the regions of `nodes`. A home that has to move prefers a
    /// region without another home. `restored_homes` contains the homes that were restored before
    /// it.
    fn restored_region(&self, spec: &HomeSpec, nodes: &[RingNode], restored_homes: &[Home]) -> Result<String, String> {
        let allowed: Vec<&String> =
            nodes.iter().map(|node| &node.region).filter(|region| spec.allows(region)).collect();
        let Some(first) = allowed.first().copied() else {
            let name = &spec.name;
            let regions = spec.residency.join(", ");
            return Err(format!(
                "the data of home {name} must stay within {regions}, but none of the new nodes is there"
            ));
        };
        if spec.region.is_empty() || allowed.contains(&&spec.region) {
            return Ok(spec.region.clone());
        }

        let has_no_home =
            |region: &&String| self.homes.iter().chain(restored_homes).all(|home| home.spec.region != **region);
        Ok(allowed.iter().copied().find(has_no_home).unwrap_or(first).clone())
    }

    /// Describes each home that a restore has moved to another region, and each survival goal that
    /// it has lowered. `before` is the topology that was restored.
    pub fn home_changes_since(&self, before: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        for (old, new) in before.homes.iter().zip(&self.homes) {
            let HomeSpec { name, region, .. } = &new.spec;
            if old.spec.region != *region {
                changes.push(format!("home {name} has moved from region {} to {region}", old.spec.region));
            }
            if let Some(replicas) = old.spec.replicas
                && old.spec.replicas != new.spec.replicas
            {
                changes
                    .push(format!("home {name} no longer has {replicas} replicas, because it has too few new nodes"));
            }

            let with_old_goal = HomeSpec { survive: old.spec.survive, ..new.spec.clone() };
            if let Err(reason) = self.check_survival_goal(&with_old_goal, None) {
                changes.push(format!(
                    "{reason}. Its survival goal was lowered to the largest failure that the new nodes can survive"
                ));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::topology::home::SurvivalGoal;

    fn nodes(count: u64, region: &str) -> Vec<RingNode> {
        (1..=count).map(|node| RingNode::in_region(NodeId(node), region)).collect()
    }

    fn cluster(residency: &[&str]) -> Topology {
        let residency = residency.iter().map(ToString::to_string).collect();
        let home = HomeSpec { residency, ..HomeSpec::for_region("a") };
        Topology::initial(&nodes(5, "a"), 3).with_homes(&[home], Some(4), Default::default()).expect("a valid home")
    }

    fn restore_recovering(leaves: u64) -> Restore {
        Restore { nonce: 7, recovered_leaves: vec![(GroupId(2), leaves)], ..Restore::default() }
    }

    #[test]
    fn a_leaf_has_the_era_in_which_it_was_written() {
        let restored =
            |from: Topology, kept| from.after_restore(&nodes(3, "a"), restore_recovering(kept)).expect("placed");
        let topology = [10, 20].into_iter().fold(cluster(&[]), restored);
        let eras = [0, 9, 10, 19, 20].map(|leaf| topology.decision_id(GroupId(2), leaf).log.era);
        assert_eq!(eras, [1, 1, 20_000_007, 20_000_007, 30_000_007]);
        assert_eq!(topology.decision_id(GroupId(3), 0).log.era, 30_000_007, "this log kept nothing");
        let was_lost = |id: &str| topology.was_lost(id.parse().expect("an id"));
        assert_eq!(["2.1.10", "2.20000007.20", "2.1.25"].map(was_lost), [true; 3]);
        assert_eq!(["2.1.9", "2.20000007.19", "2.20000007.5", "2.30000007.99", "2.0.1"].map(was_lost), [false; 5]);
        assert!(!was_lost("2.20000008.20"), "this id belongs to another restore of the same backup");
    }

    #[test]
    fn two_restores_of_one_backup_have_different_origins() {
        let origin = |nonce| {
            let restored =
                cluster(&[]).after_restore(&nodes(3, "a"), Restore { nonce, ..restore_recovering(1) }).expect("placed");
            restored.log(GroupId(2)).origin("zoo")
        };
        assert_eq!([4_839_201, u32::MAX].map(origin), ["zoo/p/2/24839201", "zoo/p/2/24967295"]);
    }

    #[test]
    fn partitions_keep_their_ids_and_slots_on_fewer_nodes_in_another_region() {
        let before = cluster(&[]);
        let after = before.after_restore(&nodes(3, "b"), restore_recovering(1)).expect("placed");
        assert_eq!((after.era_ordinal(), after.next_group), (2, before.next_group));
        assert_eq!(after.homes[0].slots, before.homes[0].slots);
        assert!(after.partitions().eq(before.partitions()));
        assert!(after.groups.iter().all(|one| one.desired.len() == 3 && one.desired.iter().all(|node| node.0 <= 3)));
    }

    #[test]
    fn lost_records_affect_only_their_partition_and_periods_that_start_before_the_restore() {
        let lost = LostRecords { partition: 2, first: 0, last: 255 };
        let restore = Restore { at_ns: 1_000, lost: vec![lost], ..restore_recovering(300) };
        let topology = cluster(&[]).after_restore(&nodes(3, "a"), restore).expect("placed");

        assert_eq!(topology.lost_records(&[GroupId(2)], 999), [lost]);
        assert!(topology.lost_records(&[GroupId(3)], 999).is_empty());
        assert!(topology.lost_records(&[GroupId(2)], u64::MAX).is_empty());
    }

    #[test]
    fn a_home_moves_to_the_new_region_and_keeps_its_goal_only_if_the_nodes_can_meet_it() {
        let in_zones = |region: &str| -> Vec<RingNode> {
            nodes(3, region).into_iter().map(|node| RingNode { zone: node.node.to_string(), ..node }).collect()
        };
        let home = HomeSpec { survive: Some(SurvivalGoal::Zone), ..HomeSpec::for_region("a") };
        let before = Topology::initial(&in_zones("a"), 3).with_homes(&[home], None, Default::default());
        let before = before.expect("a valid home");

        let moved = before.after_restore(&in_zones("b"), restore_recovering(1)).expect("placed");
        assert_eq!(moved.homes[0].spec.survive, Some(SurvivalGoal::Zone));
        assert_eq!(moved.default_home(NodeId(1)).map(|home| home.spec.name.as_str()), Some("a"));
        assert_eq!(moved.home_changes_since(&before), ["home a has moved from region a to b"]);

        let lowered = before.after_restore(&nodes(1, "b"), restore_recovering(1)).expect("placed");
        assert_eq!(lowered.homes[0].spec.survive, None);
        assert!(lowered.home_changes_since(&before)[1].contains("cannot survive the loss of a zone"));
    }

    #[test]
    fn a_moved_home_does_not_replace_the_default_home_of_its_new_region() {
        let members = [RingNode::in_region(NodeId(1), "a"), RingNode::in_region(NodeId(2), "b")];
        let resident = HomeSpec { residency: vec!["b".to_owned()], ..HomeSpec::for_region("b") };
        let homes = [HomeSpec::for_region("a"), resident.clone()];
        let before = Topology::initial(&members, 3).with_homes(&homes, None, Default::default()).expect("valid homes");

        let after = before.after_restore(&nodes(3, "b"), restore_recovering(1)).expect("placed");

        assert!(after.homes.iter().all(|home| home.spec.region == "b"));
        assert_eq!(after.default_home(NodeId(1)).map(|home| &home.spec), Some(&resident));
    }

    #[test]
    fn a_lost_partition_is_restored_only_if_the_backup_has_it() {
        use crate::topology::Change;

        let mut before = cluster(&[]);
        for group in [GroupId(2), GroupId(3)] {
            before.apply(&Change::PartitionLost { group, node: NodeId(1) });
        }
        before.apply(&Change::BackupDeleted { group: GroupId(3) });

        let after =
            before.with_restorable_partitions().after_restore(&nodes(3, "a"), restore_recovering(1)).expect("placed");

        assert!(after.partitions().eq([2, 4, 5].map(GroupId)));
        assert_eq!(after.lost_in("a"), [GroupId(3)]);
        assert!(!after.removed[0].has_copies(), "the former nodes are gone");
    }

    #[test]
    fn a_home_is_not_restored_outside_its_residency() {
        let reason = cluster(&["a"]).after_restore(&nodes(3, "b"), restore_recovering(1)).expect_err("abroad");
        assert_eq!(reason, "the data of home a must stay within a, but none of the new nodes is there");
    }
}
