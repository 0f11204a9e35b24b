//! The scrubber periodically reads all audit segments on this node, repairs corrupt segments
//! and reports the results. One task per node processes one segment at a time, at a limited rate.
//!
//! Each pass covers all segments, and a node restart begins a new pass. The `AuditStore` of each
//! log verifies its segments against their expected content.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nethical_audit_store::AuditStore;
use nethical_audit_store::damage::DAMAGED_LEAVES;
use nethical_audit_store::drop_criteria::DropCriteria;
use nethical_audit_store::scrub::RateLimit;
use nethical_env::timeout;
use nethical_protocol::api::{FsckDamage, FsckGap, FsckList, FsckNode};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::MESSAGE_PAGE_BYTES_MAX;
use nethical_protocol::{buggify, probe};

use crate::audit::reader::messages::{LeavesV1, RecordsRequestV1};
use crate::audit::storage::AuditStorage;
use crate::audit::storage::messages::FsckRequestV1;
use crate::runtime::cbor::page_len;

/// Time in milliseconds from the start of one pass to the start of the next.
const PASS_INTERVAL_MS: u64 = 6 * 60 * 60 * 1_000;
/// Delay between node startup and the first pass.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(60);
/// How often to check for corrupt segments that need repair.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before a failed repair is retried.
const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Maximum read rate of a scheduled pass, in bytes per second.
const BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// Maximum read rate of repairs and of a pass requested by an administrator, in bytes per second.
const URGENT_BYTES_PER_S: u64 = 64 * 1024 * 1024;
/// Timeout for a status request to another node.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of corrupt segments listed in one response.
const DAMAGE_MAX: usize = 1_000;
/// Maximum total size of the records in one response, in bytes. A single record may exceed it.
const RECORDS_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Runs the scrubber until the node stops.
pub async fn run(storage: Arc<AuditStorage>) {
    let clock = storage.env.clock.clone();
    let progress = &storage.scrub_progress;
    let period = Duration::from_millis(probe::knob("scrub.every-ms", PASS_INTERVAL_MS));
    let mut next_pass_at = clock.now() + FIRST_PASS_DELAY.min(period);
    let mut repair_at = clock.now();
    loop {
        let _ =
            timeout(&*clock, clock.until_tick(REPAIR_INTERVAL.min(period)), progress.pass_requested.notified()).await;

        let is_requested =
            progress.passes_started.load(Ordering::SeqCst) < progress.passes_requested.load(Ordering::SeqCst);
        if is_requested || clock.now() >= next_pass_at {
            next_pass_at = clock.now() + period;
            scrub_all(&storage, is_requested).await;
        }
        let is_repair_due = is_requested || clock.now() >= repair_at;
        if is_repair_due && !repair_all(&storage).await {
            repair_at = clock.now() + REPAIR_RETRY_DELAY.min(period);
        }

        let damages = storage.replicas.audit_stores().into_iter().flat_map(|store| store.damages());
        let leaves: u64 = damages.map(|damage| damage.last - damage.first + 1).sum();
        let missing = storage.replicas.missing_audit_records();
        let missing: u64 = missing.iter().map(|records| records.last - records.first + 1).sum();
        metrics::gauge!(DAMAGED_LEAVES).set((leaves + missing) as f64);
    }
}

/// Reads every segment once and repairs any corruption. A pass that an administrator
/// requested (`is_requested`) uses a higher read rate.
async fn scrub_all(storage: &AuditStorage, is_requested: bool) {
    let bytes_per_s = if is_requested { URGENT_BYTES_PER_S } else { BYTES_PER_S };
    let progress = &storage.scrub_progress;
    progress.segments_read.store(0, Ordering::SeqCst);
    let number = progress.passes_started.fetch_add(1, Ordering::SeqCst) + 1;
    let rate_limit = RateLimit { clock: &*storage.env.clock, bytes_per_s };
    for store in storage.replicas.audit_stores() {
        // The open segment comes first, so that it is not skipped if it is closed during the pass.
        scrub_open_segment(storage, &store, &rate_limit).await;
        progress.segments_read.fetch_add(1, Ordering::SeqCst);
        for first in store.closed_segments() {
            nethical_env::fault_point(&*storage.env.clock, "scrub.segment").await;
            let drop_criteria = storage.replicas.drop_criteria(&store);
            if let Some((_, false)) = store.scrub(first, &drop_criteria, &rate_limit).await {
                try_repair(storage, &store, first, &drop_criteria, &rate_limit).await;
            }
            progress.segments_read.fetch_add(1, Ordering::SeqCst);
        }
    }
    progress.passes_finished.store(number, Ordering::SeqCst);
}

/// Checks the segments that are marked as corrupt again and repairs them. Returns `false` if any
/// repair failed.
async fn repair_all(storage: &AuditStorage) -> bool {
    let rate_limit = RateLimit { clock: &*storage.env.clock, bytes_per_s: URGENT_BYTES_PER_S };
    let mut all_repaired = true;
    for store in storage.replicas.audit_stores() {
        if store.open_segment_damage().is_some() {
            all_repaired &= scrub_open_segment(storage, &store, &rate_limit).await;
        }
        let damaged = store.damages();
        for first in store.closed_segments() {
            // The file's extension depends on its storage tier.
            let name_prefix = format!("{first:020}.");
            if !damaged.iter().any(|damage| damage.segment.starts_with(&name_prefix)) {
                continue;
            }

            let drop_criteria = storage.replicas.drop_criteria(&store);
            if matches!(store.scrub(first, &drop_criteria, &rate_limit).await, Some((_, false))) {
                all_repaired &= try_repair(storage, &store, first, &drop_criteria, &rate_limit).await;
            }
        }
    }
    all_repaired
}

/// Checks the open segment, and repairs it if necessary. Returns `false` if the repair failed.
async fn scrub_open_segment(storage: &AuditStorage, store: &AuditStore, rate_limit: &RateLimit<'_>) -> bool {
    if store.scrub_open_segment(rate_limit).await != Some(false) {
        return true;
    }
    let result = store.repair_open_segment(&*storage.segment_writer, rate_limit).await;
    match &result {
        Ok(fetched) => {
            storage.scrub_progress.leaves_repaired.fetch_add(*fetched, Ordering::SeqCst);
        }
        Err(reason) => {
            let group = store.log().group;
            tracing::warn!(partition = %group, reason, "failed to repair the open audit segment; will retry");
        }
    }
    result.is_ok()
}

/// Repairs the segment that starts at leaf `first`. Logs a failure and returns `false`.
async fn try_repair(
    storage: &AuditStorage,
    store: &AuditStore,
    first: u64,
    drop_criteria: &DropCriteria,
    rate_limit: &RateLimit<'_>,
) -> bool {
    let result = store.try_repair(&*storage.segment_writer, first, drop_criteria, rate_limit).await;
    match &result {
        Ok(fetched) => {
            storage.scrub_progress.leaves_repaired.fetch_add(*fetched, Ordering::SeqCst);
        }
        Err(reason) => {
            tracing::warn!(partition = %store.log().group, first, reason, "failed to repair a corrupt segment file of \
                the audit log; will retry")
        }
    }
    result.is_ok()
}

impl FsckRequestV1 {
    pub(crate) async fn handle(self, storage: Arc<AuditStorage>, _: NodeId) -> FsckNode {
        if self.start_pass {
            storage.scrub_progress.request_pass();
        }
        node_status(&storage)
    }
}

/// Returns the scrubber's progress and the corrupt or missing segments on this node.
pub fn node_status(storage: &AuditStorage) -> FsckNode {
    let progress = &storage.scrub_progress;
    let mut segments = 0;
    let mut damage = Vec::new();
    let mut gaps = Vec::new();
    for store in storage.replicas.audit_stores() {
        let log = store.log();
        // Each log also has one open segment.
        segments += store.closed_segments().len() as u64 + 1;
        let to_view = |gap: (u64, u64)| FsckGap { group: log.group.0, first: gap.0, last: gap.1 - 1 };
        gaps.extend(store.gap().map(to_view));
        damage.extend(store.damages().into_iter().map(|entry| FsckDamage {
            group: log.group.0,
            era: log.era,
            segment: entry.segment,
            first: entry.first,
            last: entry.last,
            reason: entry.reason,
            repair_error: entry.last_repair_error,
        }));
    }
    let shown = page_len::<FsckDamage>(&damage, MESSAGE_PAGE_BYTES_MAX).min(DAMAGE_MAX);
    let damage_omitted = (damage.len() - shown) as u64;
    damage.truncate(shown);

    let scans_started = progress.passes_started.load(Ordering::SeqCst);
    let scans_completed = progress.passes_finished.load(Ordering::SeqCst);
    let read = if scans_started == scans_completed {
        segments
    } else {
        progress.segments_read.load(Ordering::SeqCst).min(segments)
    };
    let scan_requested = progress.passes_requested.load(Ordering::SeqCst);
    let repaired = progress.leaves_repaired.load(Ordering::SeqCst);
    FsckNode {
        node: storage.options.node.0,
        scans_started,
        scans_completed,
        scan_requested,
        segments,
        read,
        repaired,
        damage,
        damage_omitted,
        gaps,
    }
}

/// Collects the scrubber status of all nodes. If `start_pass` is set, every node also starts a new
/// pass.
pub async fn cluster_status(storage: Arc<AuditStorage>, start_pass: bool) -> FsckList {
    let (responses, missing_nodes) = storage.rpc.gather(&FsckRequestV1 { start_pass }, TIMEOUT).await;
    let nodes: Vec<FsckNode> = responses.into_values().collect();
    let ok = missing_nodes.is_empty() && nodes.iter().all(FsckNode::is_intact);
    let lost_records =
        storage.topology.latest().restores.last().map(|restore| restore.lost.clone()).unwrap_or_default();
    FsckList { ok, nodes, lost_records, missing_nodes }
}

impl RecordsRequestV1 {
    /// Returns records from the local replica to another replica, as many as fit into one response.
    pub(crate) async fn handle(self, storage: Arc<AuditStorage>, _: NodeId) -> Option<LeavesV1> {
        let store = storage.replicas.audit_store(GroupId(self.group)).filter(|store| store.log().era == self.era)?;
        let count = self.count.min(nethical_audit::tree::TILE_LEAVES);
        let mut records = store.read_within(self.from, count, RECORDS_BYTES_MAX).await.ok()?;
        if let Some((leaf, body)) = records.first_mut().filter(|_| buggify!("repair.other-bytes")) {
            // Simulate a faulty node that alters records. The receiver must detect the change in
            // both leaves and bodies.
            let changed = if self.from.is_multiple_of(2) || body.is_empty() { leaf } else { body };
            changed[0] ^= 1;
        }
        Some(LeavesV1 { log_size: store.size_and_root().0, records })
    }
}
