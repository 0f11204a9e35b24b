//! The check `archive`, in plans whose replicas leave old segments to the backup.

use nethical_cluster::audit::storage::segment_ages::ObjectStoreAges;
use nethical_protocol::ids::GroupId;
use nethical_protocol::probe;

use super::Run;
use crate::world::objects::ObjectDamage;

impl Run {
    /// Checks that no replica keeps a warm segment that is old enough to be offloaded. Its disk would
    /// grow with the years.
    pub(super) async fn check_offloaded(&mut self) {
        // Other plans may have no backup, and their clocks may jump beyond the default ages.
        if probe::knob("cold.after-ms", 0) == 0 && probe::knob("archive.after-ms", 0) == 0 {
            return;
        }
        let kept = |run: &Self| {
            run.workload.fleet.running_nodes().into_iter().find_map(|(node, running)| {
                let after_ns = ObjectStoreAges::of(&running.handles.options).offload_ns()?;
                running.handles.replicas.partitions().iter().find_map(|replica| {
                    let before_ns = replica.machine.lock().ledger.now_ns().saturating_sub(after_ns);
                    let first = replica.store.offloadable_before(before_ns).first()?.first;
                    Some(format!("node {node} keeps the segment from leaf {first} of partition {}", replica.group.id()))
                })
            })
        };
        if !self.workload.work.house.stays && !self.until(|run| kept(run).is_none()).await {
            self.violated("archive", kept(self).unwrap_or_default());
        }
    }

    /// Loses the heads of a partition while no node runs. Its next leader then knows no manifest, and
    /// must neither forget nor remove the files of offloaded segments.
    pub(super) async fn lose_heads(&mut self) {
        let fleet = self.workload.fleet.clone();
        let heads = format!("/{:05}/heads/", GroupId::FIRST_PARTITION);
        fleet.power_off_all();
        while fleet.backup().damage(&heads, ObjectDamage::Lost, &mut self.rng).is_some() {}
        fleet.power_on_all();
        if !self.until(|run| run.not_leading().is_empty()).await {
            self.violated("archive", format!("without heads: {}", self.not_leading().join("; ")));
        }
    }
}
