//! Proposes to compact the history of control events ([`crate::rules::compaction`]), as far as
//! every partition has applied it.

use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::limits::CONTROL_REVISIONS_RETAINED;
use nethical_protocol::probe;

use crate::control::ControlClient;
use crate::control::change::topology_of;
use crate::replicas::leaders::{CALL_TIMEOUT, local_control_leader};
use crate::rules::ControlEntryV1;

/// Interval between two checks of the history.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Number of revisions that make a compaction worth its entry.
const COMPACT_REVISIONS: u64 = 256;

/// Compacts the history while this node leads the control group. Runs until the node stops.
pub async fn run(client: Arc<ControlClient>) {
    let clock = client.env.clock.clone();
    loop {
        clock.tick(CHECK_EVERY).await;
        // The number of partitions is certain only with the bootstrap record.
        let Some(control) =
            local_control_leader(&client.replicas).filter(|_| client.topology.bootstrap_record().is_some())
        else {
            continue;
        };
        // Partitions that are not open count too. Those that are added after this revision will
        // copy their rules from one that has applied it.
        let revision = control.machine.lock().state.revision();
        let groups = topology_of(&client, &control).groups.into_iter().map(|placement| placement.group);
        let through = client.heard.applied_by_all(groups.filter(|group| group.is_partition())).min(revision);
        // A restore must find all facts after those that a partition's backup has.
        let backup = &client.replicas.backup;
        let through = if backup.is_configured() { through.min(*backup.revision_of_all.lock()) } else { through };
        let revisions_min = probe::knob("control.compact-revisions", COMPACT_REVISIONS);
        let is_due = control.machine.lock().state.is_compaction_due(through, revisions_min);
        if !is_due {
            continue;
        }
        let retained = probe::knob("control.retained-revisions", CONTROL_REVISIONS_RETAINED);
        let entry = ControlEntryV1::Compact { through, retained }.to_bytes();
        // A proposal that fails is made again after the next check.
        if let Ok(reply) = control.group.propose(entry).await {
            let _ = timeout(&*clock, CALL_TIMEOUT, reply).await;
        }
    }
}
