//! Reads audit records from the local replica or from another node. No reader concludes that a record
//! does not exist without passing the read [`barrier`].
//!
//! A restore can leave gaps in a log ([`LostRecords`]). [`AuditReader::leaves`] skips them, so a
//! caller that continues at [`LeafBatch::next`] sees every surviving record. Searches and statistics
//! do not read through this module. The audit store skips the same ranges for them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;

use nethical_audit::leaf::LeafV1;
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::search::SearchResult;
use nethical_audit_store::text::file::TextIndexes;
use nethical_audit_store::{IndexCache, offload};
use nethical_env::Env;
use nethical_protocol::action::Action;
use nethical_protocol::api::*;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_protocol::limits::FRAME_BYTES_MAX;
use nethical_protocol::sometimes;

use crate::audit::reader::barrier::CommittedSizes;
use crate::audit::reader::messages::{
    CommittedRequestV1, CommittedResponseV1, DecryptBodiesRequestV1, DecryptBodiesResponseV1, LeavesRequestV1,
    LeavesV1, RevealRequestV1, RevealResponseV1, SearchRequestV1,
};
use crate::control::state::cache::ControlCache;
use crate::control::state::compile_cache::CompileCache;
use crate::decide::actor::pseudonym;
use crate::decide::keys::EncryptionKeys;
use crate::replicas::LocalReplicas;
use crate::runtime::api::Handlers;
use crate::runtime::options::Options;
use crate::runtime::problem::not_found;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;

pub(crate) mod barrier;
pub mod decrypt_body;
pub mod details;
pub(crate) mod entry;
pub mod messages;
pub mod query;
mod reveal;
pub(crate) mod subject_keys;
pub(crate) mod summary;

/// Timeout for reading leaves from another node.
const LEAVES_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of leaves in one response.
const LEAVES_MAX: u64 = 2_048;
/// Maximum total size of the leaves and bodies in one response, in bytes. The first record is
/// returned even if it is larger. The limit is half of the maximum RPC frame size, which leaves
/// room for encoding overhead.
const LEAVES_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

/// Maximum number of leaves that one `GetRawLeaves` request returns.
const RAW_LEAVES_MAX: u64 = 1_024;
const RAW_LEAVES_DEFAULT: u64 = 256;

/// Reads and searches the audit records of all Raft groups.
pub struct AuditReader {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub compile_cache: Arc<CompileCache>,
    pub rpc: Arc<Rpc>,
    pub control_cache: Arc<ControlCache>,
    pub keys: Arc<EncryptionKeys>,
    pub replicas: Arc<LocalReplicas>,
    /// Cache of the search indexes of audit segments.
    pub index_cache: IndexCache,
    /// Full-text indexes for the tenants that have enabled text search.
    pub text_indexes: TextIndexes,
    /// The results of the latest read barriers.
    pub committed_sizes: CommittedSizes,
}

/// An audit record as read from storage, with its body still encrypted.
pub struct StoredRecord {
    /// The decoded leaf.
    pub leaf: LeafV1,
    /// The canonical encoding of the leaf.
    pub leaf_bytes: Vec<u8>,
    /// The body in its stored form.
    pub stored_body: Vec<u8>,
}

/// Consecutive records of an audit log, or a gap in the log.
pub struct LeafBatch {
    /// Pairs of canonical leaf and encrypted body, starting at the requested index.
    pub records: Vec<(Vec<u8>, Vec<u8>)>,
    /// The lost range that contains the requested index. If it is set, `records` is empty.
    pub lost: Option<LostRecords>,
    /// The index at which to continue. After a gap, it can be past the requested range. It equals
    /// the requested index if the log ends there.
    pub next: u64,
}

/// Returns the action that a decision was made for. Returns `None` if the record is not a decision
/// or its body can no longer be read.
pub async fn action_of(reader: &Arc<AuditReader>, id: DecisionId) -> Result<Option<Action>, Problem> {
    Ok(match entry::read_decision(reader, id).await? {
        (_, Some(BodyV1::Decision { action, .. })) => Some(action),
        _ => None,
    })
}

/// Returns a pseudonym of the person that a record concerns, or `None` if it concerns no person.
pub async fn data_subject_of(reader: &AuditReader, id: DecisionId) -> Result<Option<String>, Problem> {
    let record = entry::read_stored(reader, id).await?;
    let Some((_, tenant, _)) = record.leaf.event.slot_tenant_agent() else { return Ok(None) };
    let Some(person) = subject_keys::person_of(&record.stored_body) else { return Ok(None) };
    let tenant = reader.control_cache.view().record_tenant(tenant)?;
    Ok(Some(pseudonym::encode(&tenant, person)))
}

/// Returns `stored_name` if it identifies the record's user, or a pseudonym if it was redacted.
pub async fn user_of(reader: &AuditReader, id: DecisionId, stored_name: String) -> Result<String, Problem> {
    let event = entry::read_stored(reader, id).await?.leaf.event;
    let (_, tenant, _) = event.slot_tenant_agent().ok_or_else(|| not_found("decision", id))?;
    let tenant = reader.control_cache.view().record_tenant(tenant)?;
    let is_intact = pseudonym::user_id(&tenant, &stored_name) == event.user();
    Ok(if is_intact { stored_name } else { pseudonym::encode(&tenant, event.user()) })
}

/// Returns the tenant of a record.
pub async fn tenant_of(reader: &AuditReader, id: DecisionId) -> Result<String, Problem> {
    let missing = || not_found("record", id);
    let (_, tenant, _) = entry::read_stored(reader, id).await?.leaf.event.slot_tenant_agent().ok_or_else(missing)?;
    let view = reader.control_cache.view();
    let name = view.tenant_by_id(tenant).map(|tenant_state| tenant_state.spec.tenant.clone());
    name.ok_or_else(missing)
}

/// Returns the index ranges of a Raft group's audit leaves whose log time is within `times`, in
/// nanoseconds since the Unix epoch.
///
/// Log time increases within an era, but a restore may set it back. The result can therefore
/// contain several ranges, at most one per era. A range may include lost records.
pub(crate) async fn leaf_ranges_within(
    reader: &AuditReader,
    group: GroupId,
    times: Range<u64>,
) -> Result<Vec<Range<u64>>, Problem> {
    let size = reader.size(group).await?;
    let read = |index: u64| reader.leaves(group, index, 1);
    let era_starts =
        reader.topology.latest().restores.iter().map(|restore| restore.recovered_leaves(group).min(size)).collect_vec();
    let mut ranges = Vec::new();
    // Each pair of adjacent boundaries is one era. An open end of `times` needs no search.
    for (start, end) in era_starts.into_iter().chain([0, size]).sorted().tuple_windows() {
        let first =
            if times.start == 0 { start } else { first_leaf_at_or_after(group, start..end, times.start, read).await? };
        let next = if times.end == u64::MAX {
            end
        } else {
            first_leaf_at_or_after(group, first..end, times.end, read).await?
        };
        ranges.extend((first < next).then_some(first..next));
    }
    Ok(ranges)
}

/// Finds the first leaf whose log time is at or after `from_ns`, by binary search. All `leaves`
/// must belong to the same era, because a restore may set log time back.
///
/// `read` returns the batch that starts at an index. A lost record is treated as having the time of
/// the next surviving record.
async fn first_leaf_at_or_after<F>(
    group: GroupId,
    leaves: Range<u64>,
    from_ns: u64,
    read: impl Fn(u64) -> F,
) -> Result<u64, Problem>
where
    F: Future<Output = Result<LeafBatch, Problem>>,
{
    let Range { start: mut low, end: mut high } = leaves;
    while low < high {
        let middle = low + (high - low) / 2;
        let mut index = middle;
        let mut batch = read(index).await?;
        while batch.lost.is_some() && batch.next < high {
            index = batch.next;
            batch = read(index).await?;
        }

        let leaf = batch.records.first().and_then(|(bytes, _)| LeafV1::decode(bytes).ok());
        match leaf {
            Some(leaf) if leaf.now_ns < from_ns => low = index + 1,
            None if batch.lost.is_none() => {
                let detail =
                    format!("cannot read audit record {index} of partition {group}; run `nethical audit verify`");
                return Err(Problem::new(Code::Internal, detail));
            }
            _ => high = middle,
        }
    }
    Ok(low)
}

/// Returns the error for a committed record that no reachable replica has provided.
pub(crate) fn not_replicated_error(group: GroupId, index: u64) -> Problem {
    let detail = format!("no reachable replica of partition {group} has provided audit record {index}; try again");
    Problem::new(Code::NotReady, detail).retry_after_ms(200)
}

/// Converts an I/O error from reading an audit log into an API error. An unreachable object store
/// results in the retryable error `not-ready`.
pub(crate) fn unreadable_error(group: GroupId, error: &std::io::Error) -> Problem {
    let detail = format!("cannot read the audit log of partition {group}: {error}");
    match error.kind() {
        offload::STORE_UNAVAILABLE => {
            let detail = format!("{detail}; check the object store, and run `nethical backup status`");
            Problem::new(Code::NotReady, detail).retry_after_ms(1_000)
        }
        _ => Problem::new(Code::Internal, detail),
    }
}

/// Registers the API handlers for reading audit records.
pub fn register(reader: &Arc<AuditReader>, handlers: &mut Handlers) {
    handlers
        .for_feature(reader)
        .on(async |reader, _, ListEntries { query }| {
            query.check()?;
            query::list_entries(reader, query).await
        })
        .on(|reader, _, GetEntry { decision_id }| entry::read_entry(reader, decision_id))
        .on(|reader, caller, RevealEntry { decision_id }| reveal::reveal(reader, caller, decision_id))
        .on(|reader, _, GetRawLeaves { partition: group, query: RawLeavesQuery { from, count } }| {
            entry::raw_leaves(reader, group, from, count.unwrap_or(RAW_LEAVES_DEFAULT).clamp(1, RAW_LEAVES_MAX))
        });
}

impl AuditReader {
    /// Reads one leaf of a group and returns it with its leaf hash.
    pub async fn leaf(&self, group: GroupId, index: u64) -> Result<(LeafV1, [u8; 32]), Problem> {
        let unreadable_record = |reason: String| {
            Problem::new(
                Code::Internal,
                format!(
                    "cannot read audit record {index} of partition \
            {group}: {reason}"
                ),
            )
        };
        sometimes!(
            self.replicas.audit_store(group).is_some_and(|store| store.gap().is_some()),
            "a leaf was read while the local audit log had a gap"
        );
        let records = self.record(group, index).await?;
        let absent = || {
            Problem::new(
                Code::NotReady,
                format!(
                    "audit record {index} of partition {group} is not \
            available yet; try again"
                ),
            )
        };
        let (bytes, _) = records.records.first().ok_or_else(|| absent().retry_after_ms(200))?;
        let leaf = LeafV1::decode(bytes).map_err(|error| unreadable_record(error.to_string()))?;
        Ok((leaf, nethical_audit::leaf::stored_leaf_hash(bytes)))
    }

    /// Like [`Self::leaf`], but returns `None` if the record is permanently lost.
    pub async fn surviving_leaf(&self, group: GroupId, index: u64) -> Result<Option<LeafV1>, Problem> {
        if self.lost_range_at(group, index).is_some() {
            return Ok(None);
        }
        Ok(Some(self.leaf(group, index).await?.0))
    }

    /// Returns the [committed size](barrier::committed_size) of a log that this node may read.
    pub async fn size(&self, group: GroupId) -> Result<u64, Problem> {
        self.replicas.residency().check_partition(group)?;
        barrier::committed_size(&self.replicas, group).await
    }

    /// Reads up to `count` leaves with their bodies, preferring the local replica. Other nodes are
    /// queried if this node has no replica, or if the leaves are missing or corrupt locally.
    ///
    /// A batch ends before a lost range. If `from` is in a lost range, the batch skips that range.
    ///
    /// # Errors
    /// Returns `residency-redirect` if data residency does not allow this node to read the group's
    /// records, and a retryable error if the first leaf may exist but no replica provided it.
    pub async fn leaves(&self, group: GroupId, from: u64, count: u64) -> Result<LeafBatch, Problem> {
        if let Some(lost) = self.lost_range_at(group, from) {
            return Ok(LeafBatch { records: Vec::new(), lost: Some(lost), next: lost.last + 1 });
        }
        if count == 0 {
            return Ok(LeafBatch { records: Vec::new(), lost: None, next: from });
        }
        let response = self.read_any_replica(group, from, count).await?;
        let next = from + response.records.len() as u64;
        Ok(LeafBatch { records: response.records, lost: None, next })
    }

    /// Like [`Self::leaves`], but reads a single record. The result has no record if `index` is past
    /// the committed end of the log.
    ///
    /// # Errors
    /// Returns `not-found` if the record is permanently lost.
    pub async fn record(&self, group: GroupId, index: u64) -> Result<LeavesV1, Problem> {
        if let Some(lost) = self.lost_range_at(group, index) {
            return Err(Problem::new(Code::NotFound, lost.to_string()));
        }
        self.read_any_replica(group, index, 1).await
    }

    /// Returns the lost range that contains record `index`, if there is one.
    fn lost_range_at(&self, group: GroupId, index: u64) -> Option<LostRecords> {
        let ranges = self.topology.latest().lost_records(&[group], 0);
        ranges.into_iter().find(|lost| (lost.first..=lost.last).contains(&index))
    }

    /// Queries the local replica and then the other replicas, and returns the first response that has
    /// records. The result is empty only if `from` is past the committed end of the log.
    async fn read_any_replica(&self, group: GroupId, from: u64, count: u64) -> Result<LeavesV1, Problem> {
        self.replicas.residency().check_partition(group)?;
        let local = self.local_leaves(group, from, count).await;
        let has_replica = local.is_some();
        let mut best = local.unwrap_or_else(|| Err(not_found("partition", group)));
        if best.as_ref().is_ok_and(|response| !response.records.is_empty()) {
            return best;
        }

        // `best` is the result if no replica has the records. A response is better than an error.
        let request = LeavesRequestV1 { group: group.0, from, count };
        for node in self.rpc.replicas_to_read(group) {
            match self.rpc.call_while_reachable(node, &request, LEAVES_TIMEOUT).await {
                Ok(Some(Some(response))) if !response.records.is_empty() => return Ok(response),
                // The remote log ends before `from`.
                Ok(Some(Some(response))) if from >= response.log_size && best.is_err() => best = Ok(response),
                // The remote node could not read its log, and its response does not say why.
                Ok(Some(None)) if !has_replica && best.is_err() => {
                    let reason = format!(
                        "node {node} cannot read audit record {from} of partition {group}; send the request to that \
                         node for details"
                    );
                    best = Err(Problem::new(Code::NotReady, reason).retry_after_ms(1_000));
                }
                // Keep the local error, which is more informative than the RPC error.
                Err(_) if best.as_ref().is_err_and(|local_error| has_replica && local_error.code == Code::NotReady) => {
                }
                Err(error) if best.is_err() => {
                    best = Err(Problem::new(Code::NoQuorum, error.to_string()).retry_after_ms(500));
                }
                _ => {}
            }
        }

        let response = best?;
        // An empty response may come from a lagging replica, so confirm it with the leader.
        if from < response.log_size || from < barrier::committed_size(&self.replicas, group).await? {
            return Err(not_replicated_error(group, from));
        }
        Ok(response)
    }

    /// Reads leaves from the local replica. Returns `None` if this node has no replica of the
    /// group.
    pub async fn local_leaves(&self, group: GroupId, from: u64, count: u64) -> Option<Result<LeavesV1, Problem>> {
        let store = self.replicas.audit_store(group)?;
        let log_size = store.tail.end();
        let records = store.read_within(from, count, LEAVES_BYTES_MAX).await;
        Some(records.map(|records| LeavesV1 { log_size, records }).map_err(|error| unreadable_error(group, &error)))
    }
}

impl LeavesRequestV1 {
    /// Responds from local data only. Otherwise two nodes that are both missing a leaf would query
    /// each other in a loop.
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> Option<LeavesV1> {
        reader.local_leaves(GroupId(self.group), self.from, self.count.min(LEAVES_MAX)).await?.ok()
    }
}

rpcs! {
    AuditReader;
    58 on Bulk: LeavesRequestV1 => Option<LeavesV1>, data_scope |request| Partition(GroupId(request.group));
    82 on Bulk: DecryptBodiesRequestV1 => DecryptBodiesResponseV1,
        data_scope |request| Partition(GroupId(request.group));
    85 on Bulk: SearchRequestV1 => Option<SearchResult>, data_scope |request| Partition(GroupId(request.group));
    86: CommittedRequestV1 => CommittedResponseV1;
    171: RevealRequestV1 => RevealResponseV1, data_scope |request| Partition(request.id.log.group);
}

#[cfg(test)]
mod tests {
    use nethical_audit::leaf::LeafEvent;

    use super::*;

    /// Reads from a log in which each leaf's time equals its index. The leaves in `lost_ranges` are missing.
    fn batch_at(index: u64, lost_ranges: &[LostRecords]) -> LeafBatch {
        if let Some(lost) = lost_ranges.iter().find(|lost| (lost.first..=lost.last).contains(&index)) {
            return LeafBatch { records: Vec::new(), lost: Some(*lost), next: lost.last + 1 };
        }
        let event = LeafEvent::Control { from_rev: 0, to_rev: 1 };
        let leaf =
            LeafV1 { group: 2, era: 1, leaf_index: index, now_ns: index, term: 1, body_commitment: [0; 32], event };
        LeafBatch { records: vec![(leaf.encode(), Vec::new())], lost: None, next: index + 1 }
    }

    #[tokio::test]
    async fn a_search_by_time_splits_the_surviving_records_correctly_whichever_segments_are_lost() {
        for mask in 0..16u64 {
            let is_lost = |segment: u64| (mask >> segment) & 1 == 1;
            let range = |segment: u64| LostRecords { partition: 2, first: segment * 5, last: segment * 5 + 4 };
            let lost: Vec<LostRecords> = (0..4).filter(|segment| is_lost(*segment)).map(range).collect();
            let read = |index: u64| std::future::ready(Ok(batch_at(index, &lost)));

            for from_ns in 0..=20 {
                let first = first_leaf_at_or_after(GroupId(2), 0..20, from_ns, read).await.expect("gaps are skipped");
                for index in (0..20u64).filter(|index| !is_lost(index / 5)) {
                    assert_eq!(index >= first, index >= from_ns, "leaf {index} from {from_ns} without {lost:?}");
                }
            }
        }
    }
}
