//! The `archive` check. It applies to plans in which replicas offload old audit segments, which
//! means moving them from the local disk to the backup.

use nethical_cluster::audit::storage::segment_ages::ObjectStoreAges;
use nethical_protocol::ids::GroupId;
use nethical_protocol::probe;

use super::Run;
use crate::world::objects::ObjectDamage;

impl Run {
    /// Checks that no replica retains a segment in the warm storage tier once the segment is old
    /// enough to be offloaded. Otherwise, disk usage would grow without limit.
    pub(super) async fn check_offloaded(&mut self) {
        // Skip plans that set neither the age for the cold tier nor the age for the archive tier.
        // Such plans may have no backup, and their clock jumps may make segments appear older than
        // the default ages.
        if probe::knob("cold.after-ms", 0) == 0 && probe::knob("archive.after-ms", 0) == 0 {
            return;
        }
        let kept = |run: &Self| {
            run.workload.fleet.running_nodes().into_iter().find_map(|(node, running)| {
                let topology = running.handles.topology.now();
                running.handles.replicas.partitions().iter().find_map(|replica| {
                    let after_ns = ObjectStoreAges::of(topology.tiers_of(replica.group.id())).offload_ns()?;
                    let before_ns = replica.machine.lock().ledger.now_ns().saturating_sub(after_ns);
                    let first = replica.store.offloadable_before(before_ns).first()?.first;
                    Some(format!("node {node} did not offload segment {first} of partition {}", replica.group.id()))
                })
            })
        };
        if !self.workload.work.house.stays && !self.until(|run| kept(run).is_none()).await {
            self.violated("archive", kept(self).unwrap_or_default());
        }
    }

    /// Deletes the root objects (heads) of the first partition's backup while all nodes are down.
    /// The partition's next leader then has no manifest, which is the list of the segments in the
    /// backup. The leader must still find the offloaded segments, and must not delete them.
    pub(super) async fn lose_heads(&mut self) {
        let fleet = self.workload.fleet.clone();
        let heads = format!("/{:05}/heads/", GroupId::FIRST_PARTITION);
        fleet.power_off_all();
        while fleet.backup().damage(&heads, ObjectDamage::Lost, &mut self.rng).is_some() {}
        fleet.power_on_all();
        if !self.until(|run| run.not_leading().is_empty()).await {
            self.violated(
                "archive",
                format!("after the backup's head objects were deleted: {}", self.not_leading().join("; ")),
            );
        }
    }
}
