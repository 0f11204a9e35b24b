//! A client that follows the audit trail with one cursor across a disaster and a restore, like an
//! export to a SIEM.
//!
//! It must receive every decision that is made after the restore, although these reuse leaf indexes
//! that its cursor had passed. It must also be informed of every record that it received and that the
//! restore discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_audit::leaf::LeafEvent;
use nethical_cluster::operations::backup::restore::RestoreReport;
use nethical_env::Clock;
use nethical_protocol::api::{EntryQuery, ListEntries, LostRecords};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;

use crate::check::LogReplica;
use crate::workload::Workload;

/// Pause between two requests. It is shorter than the interval between backups, so that the exporter
/// receives records that a disaster then destroys.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of requests with which the exporter catches up on one node.
const CATCH_UP_REQUESTS_MAX: usize = 300;

#[derive(Default)]
struct Progress {
    cursor: Option<String>,
    received: BTreeSet<DecisionId>,
    /// The first record that was received twice.
    duplicate: Option<DecisionId>,
    discarded: Vec<LostRecords>,
}

/// An export in progress. Clones share its position.
#[derive(Clone)]
pub(super) struct Exporter {
    workload: Workload,
    progress: Arc<Mutex<Progress>>,
}

impl Exporter {
    /// Creates an export that starts at the end of the audit trail.
    pub(super) fn new(workload: Workload) -> Self {
        Self { workload, progress: Arc::default() }
    }

    /// Requests pages from one node after another, until the task is killed.
    pub(super) async fn follow(self) {
        loop {
            for node in self.workload.fleet.nodes() {
                self.read_page(node).await;
                self.workload.fleet.clock().sleep(PAUSE).await;
            }
        }
    }

    /// Reads the next page from `node`. Returns `true` if the node has no further entries.
    async fn read_page(&self, node: NodeId) -> bool {
        let Some(running) = self.workload.fleet.node(node) else { return true };
        let cursor = self.progress.lock().cursor.clone();
        let order = Some("asc".to_owned());
        let query = EntryQuery { order, from_end: cursor.is_none(), cursor, ..EntryQuery::default() };
        let Ok(page) = running.execute(ListEntries { query }).await else { return false };

        let mut progress = self.progress.lock();
        progress.cursor = Some(page.cursor);
        progress.discarded.extend(page.discarded_records);
        for entry in page.entries {
            if !progress.received.insert(entry.decision_id) {
                progress.duplicate.get_or_insert(entry.decision_id);
            }
        }
        let is_remote = |partition: &u32| page.remote_homes.iter().any(|home| home.partitions.contains(partition));
        !page.more && page.missing_partitions.iter().all(is_remote)
    }

    /// Continues the export on the restored cluster, and compares what it received with `logs`.
    pub(super) async fn check_after_restore(
        &self,
        topology: &Topology,
        report: &RestoreReport,
        logs: &BTreeMap<GroupId, LogReplica>,
    ) -> Result<(), String> {
        if self.progress.lock().cursor.is_none() {
            return Ok(());
        }
        // Data residency can keep a node from reading some partitions, so read from all nodes.
        for node in self.workload.fleet.nodes() {
            self.catch_up(node).await?;
        }

        let progress = self.progress.lock();
        if let Some(id) = progress.duplicate {
            return Err(format!("the export received {id} twice"));
        }
        for gap in &report.partitions {
            let Some(log) = logs.get(&gap.partition) else { continue };
            for (index, leaf) in (0..).zip(&log.leaves).skip(gap.recovered as usize) {
                let id = topology.decision_id(gap.partition, index);
                if matches!(leaf.event, LeafEvent::Decision(_)) && !progress.received.contains(&id) {
                    return Err(format!("the export skipped decision {id}, which was made after the restore"));
                }
            }
        }
        for id in progress.received.iter().filter(|id| topology.was_lost(**id)) {
            let contains = |range: &LostRecords| {
                range.partition == id.log.group.0 && (range.first..=range.last).contains(&id.leaf_index)
            };
            if !progress.discarded.iter().any(contains) {
                return Err(format!("the export received {id}, but was not informed that the restore discarded it"));
            }
            sometimes!(true, "an export resumed before records that a restore discarded");
        }
        Ok(())
    }

    async fn catch_up(&self, node: NodeId) -> Result<(), String> {
        for _ in 0..CATCH_UP_REQUESTS_MAX {
            if self.read_page(node).await {
                return Ok(());
            }
            self.workload.fleet.clock().sleep(PAUSE).await;
        }
        Err(format!("the export does not catch up on node {node} after the restore"))
    }
}
