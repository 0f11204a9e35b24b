//! Completes tenant deletion by finding every agent that has audit records and requesting the
//! destruction of that agent's encryption key.
//!
//! The search runs on the leader of the control group. That leader queries the leader of every
//! partition that may store the tenant's records. A partition responds only after it has stopped
//! deciding actions for the tenant, so the list of agents is complete once every audit log has been
//! read to the end. If the control group elects a new leader, the search starts over. Partitions
//! omit agents whose keys have already been destroyed from their responses.
//!
//! The search continues after an offloaded segment that is lost or corrupt, but the deletion does
//! not complete until that segment has been read. An agent may have records only in that segment,
//! and its key would still decrypt any other copy of the segment's file.
//!
//! A segment whose loss was accepted in a restore can never be read, so the deletion does not wait
//! for it. The last batch records the lost ranges instead, and the deletion's status reports them.
//!
//! A lost partition is not searched. While the backup has it, a restore can bring it back, so the last
//! batch is withheld and the restored cluster resumes the search.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;

use nethical_audit::filter::Filter;
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::offload::STORE_UNAVAILABLE;
use nethical_audit_store::search::{Order, Search};
use nethical_ledger::subject::SubjectId;
use nethical_protocol::api::LostRecords;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, NodeId};
use nethical_protocol::sometimes;

use crate::control::state::ControlCommandV1;
use crate::control::state::deleted_tenants::{DeletedTenant, TenantErasedV1};
use crate::decide::replica::PartitionReplica;
use crate::governance::erasure::erase;
use crate::governance::tenants::Tenants;
use crate::replicas::control_sync::change::submit_change;
use crate::replicas::leaders::{call_leader, confirmed_local_leader, local_control_leader};
use crate::runtime::message::message;
use crate::runtime::rpc::{LeaderError, leader_responses};

/// Interval between checks for deleted tenants.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a deletion must keep failing before a warning is logged, and the interval between
/// warnings. Brief failures are normal while the partitions apply the deletion.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for the response of a partition leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of audit records examined for one response.
const RECORDS_MAX: usize = 1_000;
/// Maximum total size of the audit records examined for one response, in bytes.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of agents in one change that is submitted to the control group. A partition
/// applies many changes in one batch, so each change must be small.
const AGENTS_MAX: usize = 256;

message! {
    /// Asks a partition which agents of a deleted tenant have records that can still be decrypted.
    struct RemainingAgentsRequestV1 {
        /// The partition to search.
        pub group: GroupId,
        /// Keyed id of the tenant.
        pub tenant: KeyedId,
        /// The control revision that deleted the tenant.
        pub deletion_rev: ControlRevision,
        /// Index of the first audit leaf to examine.
        pub from: u64,
    }

    /// One page of the search for a deleted tenant's agents.
    #[derive(Default)]
    struct AgentsPageV1 {
        /// The agents whose encryption keys still exist.
        pub agents: Vec<KeyedId>,
        /// Index of the first leaf after this page.
        pub next_leaf_index: u64,
        /// Whether the page ends at the end of the log.
        pub is_end: bool,
        /// If set, the page's leaves were not examined because an offloaded segment is lost or
        /// corrupt. Contains the error message.
        pub read_error: Option<String>,
    }
}

leader_responses! {
    /// The next page of the search.
    RemainingAgentsResponseV1 = AgentsPageV1;
}

/// The progress of each search, keyed by the revision that deleted the tenant and by the partition.
type Cursors = BTreeMap<(ControlRevision, GroupId), Cursor>;

/// The progress of the search in one audit log. A search resumes instead of starting over, because
/// reading audit records that were offloaded to the backup may take longer than one call allows.
#[derive(Default)]
struct Cursor {
    /// Index of the next leaf to examine.
    next: u64,
    /// The ranges of leaves before `next` that could not be read and must be retried.
    skipped: Vec<Range<u64>>,
}

impl Cursor {
    /// Calls `erase_page` with the first leaf index of each remaining page. Succeeds only if the
    /// whole log has been examined.
    async fn scan_to_end<F>(&mut self, erase_page: impl Fn(u64) -> F) -> Result<(), Problem>
    where
        F: Future<Output = Result<AgentsPageV1, Problem>>,
    {
        loop {
            let page = erase_page(self.next).await?;
            if page.read_error.is_some() {
                self.skipped.push(self.next..page.next_leaf_index);
            }
            if page.is_end {
                break;
            }
            self.next = page.next_leaf_index;
        }

        let mut result = Ok(());
        // Retry the unreadable ranges. The first error is returned after all of them have been tried.
        for range in &mut self.skipped {
            while range.start < range.end {
                let page = erase_page(range.start).await?;
                if let Some(message) = page.read_error {
                    result = result.and(Err(Problem::new(Code::NotReady, message)));
                    break;
                }
                range.start = if page.is_end { range.end } else { page.next_leaf_index };
            }
        }
        result
    }
}

/// Completes pending tenant deletions whenever this node leads the control group. Runs until the
/// node stops.
pub async fn run(tenants: Arc<Tenants>) {
    let mut cursors = Cursors::new();
    // The time of the next warning for each failing deletion, keyed by its revision.
    let mut warn_at = BTreeMap::<ControlRevision, Duration>::new();
    loop {
        tenants.env.clock.tick(POLL_INTERVAL).await;
        if local_control_leader(&tenants.replicas).is_none() {
            warn_at.clear();
            continue;
        }
        let view = tenants.control_cache.view();
        // Refresh the list of partitions first. The search must include every partition that was
        // handling requests when one of these tenants was deleted.
        view.topology().into_iter().for_each(|topology| tenants.topology.adopt_if_newer(topology));
        let unfinished = view.unfinished_deletions();
        cursors.retain(|(deletion_rev, _), _| unfinished.iter().any(|deleted| deleted.revision == *deletion_rev));
        for deleted in unfinished {
            let Err(problem) = complete_deletion(&tenants, deleted, &mut cursors).await else {
                warn_at.remove(&deleted.revision);
                continue;
            };
            let now = tenants.env.clock.now();
            let next_warning = warn_at.entry(deleted.revision).or_insert(now + WARN_INTERVAL);
            if now >= *next_warning {
                *next_warning = now + WARN_INTERVAL;
                tracing::warn!(tenant = deleted.event.tenant, %problem, "tenant deletion is stalled; will retry");
            } else {
                tracing::debug!(tenant = deleted.event.tenant, %problem, "failed to erase a deleted tenant's data; \
                    will retry");
            }
        }
    }
}

/// Erases a deleted tenant's agents in every partition, and then submits the last batch, which
/// completes the deletion. After an error, the next call resumes at `cursors`.
async fn complete_deletion(
    tenants: &Arc<Tenants>,
    deleted: &DeletedTenant,
    cursors: &mut Cursors,
) -> Result<(), Problem> {
    let topology = tenants.topology.latest();
    let partitions = tenants.control_cache.view().partitions_with_records(&topology, &deleted.event.tenant);
    let removed = tenants.control_cache.view().removed_partitions_with_records(&topology, &deleted.event.tenant);
    let lost = topology.lost_records(&partitions, 0);
    // Continue after an error, so that one unreadable audit log does not delay key destruction in the
    // other partitions.
    let mut result = Ok(());
    for group in partitions {
        let cursor = cursors.entry((deleted.revision, group)).or_default();
        result = result.and(cursor.scan_to_end(|from| erase_page(tenants, deleted, group, from)).await);
    }
    result?;
    if let Some(restorable) = removed.iter().find(|partition| partition.is_lost && partition.in_backup) {
        let detail = format!("the backup may still have the tenant's records in lost partition {}", restorable.group);
        return Err(Problem::new(Code::NotReady, detail));
    }

    let batch = TenantErasedV1 { is_last: true, lost_records: merge_adjacent(lost), ..erasure_batch(deleted, &[]) };
    submit_change(&tenants.control, ControlCommandV1::EraseTenant(batch)).await?;
    sometimes!(true, "all agents of a deleted tenant were found");
    Ok(())
}

/// Requests the destruction of the keys of the agents in the page that starts at leaf `from`. Fails
/// unless every partition is known to have room, because each of them applies every batch.
async fn erase_page(
    tenants: &Arc<Tenants>,
    deleted: &DeletedTenant,
    group: GroupId,
    from: u64,
) -> Result<AgentsPageV1, Problem> {
    let request = RemainingAgentsRequestV1 { group, tenant: deleted.event.id, deletion_rev: deleted.revision, from };
    let page: AgentsPageV1 = call_leader(&tenants.replicas, group, &request, TIMEOUT).await?;
    if !page.agents.is_empty() {
        let reports_of = erase::query_reports(&tenants.erasure).await;
        let control = local_control_leader(&tenants.replicas)
            .ok_or_else(|| Problem::new(Code::NotLeader, "this node no longer leads the control group"))?;
        let latest = control.machine.lock().state.revision();
        reports_of(&deleted.event.tenant).check_deletion_capacity(latest, AGENTS_MAX)?;
    }
    for batch in page.agents.chunks(AGENTS_MAX) {
        submit_change(&tenants.control, ControlCommandV1::EraseTenant(erasure_batch(deleted, batch))).await?;
    }
    Ok(page)
}

/// Returns a batch of a deleted tenant's agents that is not the last batch.
fn erasure_batch(deleted: &DeletedTenant, agents: &[KeyedId]) -> TenantErasedV1 {
    let tenant = deleted.event.tenant.clone();
    TenantErasedV1 { tenant, id: deleted.event.id, agents: agents.to_vec(), is_last: false, lost_records: Vec::new() }
}

/// Merges adjacent ranges, because the control state stores them for as long as the cluster exists.
fn merge_adjacent(lost: Vec<LostRecords>) -> Vec<LostRecords> {
    let merge = |left: LostRecords, right: LostRecords| {
        let is_adjacent = left.partition == right.partition && left.last + 1 == right.first;
        if is_adjacent { Ok(LostRecords { last: right.last, ..left }) } else { Err((left, right)) }
    };
    lost.into_iter().coalesce(merge).collect()
}

impl RemainingAgentsRequestV1 {
    /// Lists the agents of a deleted tenant whose encryption keys still exist. Only the partition's
    /// leader responds.
    pub(crate) async fn handle(self, tenants: Arc<Tenants>, _: NodeId) -> RemainingAgentsResponseV1 {
        let (replica, _) = confirmed_local_leader(&tenants.replicas, self.group, TIMEOUT).await?;
        if replica.machine.lock().ledger.control_revision() < self.deletion_rev {
            return Err(retry_later_error());
        }
        find_remaining_agents(&tenants, &replica, &self).await
    }
}

/// Returns the retryable error used when the partition may still be deciding actions for the
/// tenant, or when its records cannot be read at the moment.
fn retry_later_error() -> LeaderError {
    Problem::new(Code::NotReady, "a partition cannot list the deleted tenant's agents yet").into()
}

/// Searches one page of the audit log for the tenant's agents that still have a key. For a lost or
/// corrupt offloaded segment, returns a page with `read_error` that skips the segment.
async fn find_remaining_agents(
    tenants: &Tenants,
    replica: &PartitionReplica,
    request: &RemainingAgentsRequestV1,
) -> RemainingAgentsResponseV1 {
    let filter = Filter { tenant: Some(request.tenant), ..Filter::default() };
    let from = Some(request.from);
    let order = Order::Ascending;
    let search = Search { filter, order, from, limit: RECORDS_MAX, bytes_max: BYTES_MAX };
    let results = match replica.store.search(&tenants.reader.index_cache, &search).await {
        Ok(results) => results,
        Err(error) if error.kind() == STORE_UNAVAILABLE => {
            return Err(Problem::new(Code::NotReady, error.to_string()).into());
        }
        Err(error) => {
            let segment = replica.store.next_download(request.from, &filter).ok_or_else(retry_later_error)?;
            let message = error.to_string();
            replica.unreadable_segments.lock().insert((request.deletion_rev, segment.end), message.clone());
            return Ok(AgentsPageV1 {
                next_leaf_index: segment.end,
                read_error: Some(message),
                ..AgentsPageV1::default()
            });
        }
    };

    // Stop reporting the segments that were unreadable earlier and have now been read.
    let was_read = |end: u64| request.from < end && end <= results.cursor;
    replica
        .unreadable_segments
        .lock()
        .retain(|(deletion_rev, end), _| *deletion_rev != request.deletion_rev || !was_read(*end));

    let mut agents = BTreeSet::new();
    for hit in &results.hits {
        let Ok(leaf) = LeafV1::decode(&hit.leaf) else { return Err(retry_later_error()) };
        agents.extend(leaf.event.slot_tenant_agent().map(|(_, _, agent)| agent));
    }
    let machine = replica.machine.lock();
    let has_key = |agent: &KeyedId| {
        let id = SubjectId { tenant: request.tenant, subject: *agent };
        machine.ledger.subjects().key(&id).1.is_some()
    };
    let agents = agents.into_iter().filter(has_key).collect();
    Ok(AgentsPageV1 { agents, next_leaf_index: results.cursor, is_end: results.is_end, read_error: None })
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// Searches a log of three segments with ten leaves each. Returns the result and the first leaf
    /// index of each requested page.
    async fn search(cursor: &mut Cursor, lost: Option<u64>) -> (Result<(), String>, BTreeSet<u64>) {
        let requested = Mutex::new(BTreeSet::new());
        let erase_page = |from: u64| {
            requested.lock().insert(from);
            let read_error = (lost == Some(from)).then(|| "the segment is lost".to_owned());
            let page = AgentsPageV1 { agents: Vec::new(), next_leaf_index: from + 10, is_end: from == 20, read_error };
            std::future::ready(Ok(page))
        };
        let result = cursor.scan_to_end(erase_page).await;
        (result.map_err(|problem| problem.detail), requested.into_inner())
    }

    #[test]
    fn only_adjacent_lost_ranges_of_one_partition_are_merged() {
        let range = |(partition, first, last): (u32, u64, u64)| LostRecords { partition, first, last };
        let lost = [(2, 0, 9), (2, 10, 19), (2, 30, 39), (3, 40, 49)].map(range);
        assert_eq!(merge_adjacent(lost.to_vec()), [(2, 0, 19), (2, 30, 39), (3, 40, 49)].map(range));
    }

    #[tokio::test]
    async fn the_search_continues_after_a_lost_segment_but_succeeds_only_once_it_is_back() {
        let mut cursor = Cursor::default();
        let stalled = Err("the segment is lost".to_owned());

        assert_eq!(search(&mut cursor, Some(0)).await, (stalled.clone(), [0, 10, 20].into()));
        assert_eq!(search(&mut cursor, Some(0)).await, (stalled, [0, 20].into()), "segment 10 is downloaded once");
        assert_eq!(search(&mut cursor, None).await, (Ok(()), [0, 20].into()));
    }
}
