//! Searches the audit logs of all partitions and merges the results into pages with cursors
//! (scatter-gather).
//!
//! One replica of each Raft group searches its local segment files
//! ([`nethical_audit_store::search`]), so nodes exchange only pages of results and never whole
//! logs. The node that coordinates the search converts the names in the query to keyed ids (HMACs),
//! and the replicas search by keyed id only.
//!
//! The first page takes the read [`barrier`]. So does the last page of an oldest-first query, because
//! its cursor may have been saved for a long time. The pages in between reuse the node's latest
//! barrier, and need no further round trip.
//!
//! A page lists a group as *missing* if the barrier fails, if no replica can search up to it, or if
//! an entry cannot be read completely. The cursor then stays at the first entry that was not returned.
//! The leaves that follow are returned separately as *provisional* entries, without their bodies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cursor::{Cursor, History};
use futures::future::join_all;

use nethical_analysis::names;
use nethical_audit::filter::{Filter, RISK_MAX};
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::search::{Hit, Order, Search, SearchResult, TextFilter};
use nethical_audit_store::text::words::TextQuery;
use nethical_env::timeout;
use nethical_policy::rule_hash;
use nethical_protocol::api::{EntryPage, EntryQuery, EntryView, LostRecords};
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::{NAME_BYTES_MAX, SEARCH_BYTES_MAX, SEARCH_PAGE_MAX};

use crate::audit::reader::barrier::{self, Barrier};
use crate::audit::reader::decrypt_body::DecryptedBody;
use crate::audit::reader::messages::SearchRequestV1;
use crate::audit::reader::{AuditReader, StoredRecord, entry};
use crate::control::residency::VisiblePartitions;
use crate::control::state::view::ControlView;
use crate::decide::actor::pseudonym;
use crate::runtime::message::Message;

mod cursor;
mod merge;
mod text;

/// Default number of entries per page.
const LIMIT_DEFAULT: usize = 50;
/// Approximate limit on the total size of the leaves and bodies that all groups return for one
/// page, in bytes.
const PAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Minimum number of entries that a group is asked for, unless the page is smaller.
const SHARE_MIN: usize = 100;
/// Maximum number of groups that are queried concurrently.
const CONCURRENT_GROUPS_MAX: usize = 64;
/// Timeout for one replica to return its results for a page.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that a search waits for a replica to reach the barrier, before it tries the next one.
const APPLY_TIMEOUT: Duration = Duration::from_millis(50);
/// Time for which all live streams of a node share a barrier. They poll several times per second.
const STREAM_BARRIER_AGE_MAX: Duration = Duration::from_secs(2);
/// Maximum time that a sample of the newest entries waits for the barrier.
const SAMPLE_BARRIER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of attempts to fill a page without the groups whose entries could not be read.
const ATTEMPTS_MAX: usize = 3;
/// Maximum time that a replica spends on text indexes. After that, it returns the results so far
/// and the position that it has reached.
const SCAN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A `from_end` query returns only entries written after the query began. If a Raft group did not
/// respond to the first request, the end of its log is unknown, so its entries are selected by time
/// instead, starting this long before the query began. Clock skew between nodes is smaller than
/// this margin, so no new entry is missed.
const CLOCK_SKEW_MARGIN: Duration = Duration::from_secs(60);

/// Returns one page of the entries that match `query`.
///
/// # Errors
/// Returns `malformed-request` for invalid parameters, and `unknown-tenant` if the tenant does not
/// exist. Returns `residency-redirect` if the query targets a single home and data residency does
/// not allow this node to read that home's records.
pub async fn list_entries(reader: Arc<AuditReader>, query: EntryQuery) -> Result<EntryPage, Problem> {
    let mut visible = visible_partitions(&reader, &query)?;
    let mut page_request = PageRequest::new(&reader, &query)?;
    let mut missing = MissingGroups::default();
    let continued = Box::pin(continue_page(&reader, &page_request, &visible.partitions, &mut missing)).await?;
    let mut page = match continued {
        Some(page) => page,
        None => {
            // A `from_end` query takes its start positions from the barrier, which must be new.
            let is_streaming = page_request.with_cursors && !query.from_end;
            let age_max = if is_streaming { STREAM_BARRIER_AGE_MAX } else { Duration::ZERO };
            let mut barrier = Barrier::reuse(&reader, age_max);
            barrier.extend(&reader, &visible.partitions).await;
            // The barrier may have brought a configuration with more partitions.
            visible = visible_partitions(&reader, &query)?;
            barrier.extend(&reader, &visible.partitions).await;

            if !is_streaming && page_request.cursor.ascending {
                page_request.cursor.check_within(|group| barrier.size(group))?;
            }
            if query.from_end && page_request.is_first_page {
                let ends = visible.partitions.iter().filter_map(|group| Some((group.0, barrier.size(*group)?)));
                page_request.cursor.positions = ends.collect();
            }
            Box::pin(read_confirmed_page(&reader, &page_request, &visible.partitions, &barrier, &mut missing)).await?
        }
    };

    // A client can pass one cursor between nodes that may read different groups, so leave the
    // positions of the other groups unchanged.
    for group in &visible.partitions {
        // A provisional position stays valid only while its group is stuck at the same entry.
        let has_advanced = page.cursor.positions.get(&group.0) != page_request.cursor.positions.get(&group.0);
        if has_advanced || !missing.unreadable.contains(group) {
            page.cursor.provisional.remove(&group.0);
        }
    }
    let provisional_entries =
        Box::pin(read_provisional(&reader, &page_request, &missing.unreadable, &mut page)).await?;

    let Page { entries, mut cursors, cursor, has_more, .. } = page;
    let cursor = cursor.to_text();
    // Give the last entry the page's cursor. A query that resumes there does not scan the
    // non-matching entries at the end of this page again.
    if let Some(last) = cursors.last_mut() {
        last.clone_from(&cursor);
    }
    let missing_partitions =
        visible.missing_partitions(missing.unsearched.iter().chain(&missing.unreadable).map(|group| group.0).collect());
    let lost_records = reader.topology.latest().unreadable_records(&visible.partitions, query.from_ns.unwrap_or(0));
    let remote_homes = visible.remote_homes;
    Ok(EntryPage {
        entries,
        provisional_entries,
        cursor,
        more: has_more,
        missing_partitions,
        lost_records,
        discarded_records: page_request.discarded_records,
        remote_homes,
        cursors,
    })
}

/// A validated query, and the position at which its page starts.
struct PageRequest {
    request: SearchRequestV1,
    text: Option<TextQuery>,
    cursor: Cursor,
    /// The records that the cursor had passed, and that a restore has discarded since.
    discarded_records: Vec<LostRecords>,
    limit: usize,
    /// Whether the query came without a cursor.
    is_first_page: bool,
    /// Whether each entry needs its own cursor, as in a live stream.
    with_cursors: bool,
}

impl PageRequest {
    /// Validates `query`, and its cursor if it has one.
    fn new(reader: &AuditReader, query: &EntryQuery) -> Result<Self, Problem> {
        let view = reader.control_cache.view();
        let mut filter = build_filter(reader, &view, query)?;
        let text = text::parse_query(&view, query)?;
        let ascending = match query.order.as_deref() {
            None | Some("desc") => false,
            Some("asc") => true,
            Some(_) => return Err(malformed("order must be asc or desc")),
        };
        let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=SEARCH_PAGE_MAX).contains(&limit) {
            return Err(malformed(format!("limit must be 1 to {SEARCH_PAGE_MAX}")));
        }

        let request =
            SearchRequestV1 { ascending, text_query: query.text.clone(), ..newest_first_request(filter, limit) };
        let query_hash = query_hash_of(&request, query.group);
        let topology = reader.topology.latest();
        let Some(bootstrap_record) = reader.topology.bootstrap_record() else {
            return Err(Problem::new(Code::NotReady, "this node is starting; try again").retry_after_ms(200));
        };
        let history = History::of(&topology, &bootstrap_record.cluster_id);
        let start = Cursor { history, ascending, query_hash, ..Cursor::default() };
        let mut cursor = match &query.cursor {
            None if query.from_end && !ascending => return Err(malformed("from_end needs order=asc")),
            None if query.from_end => {
                let since_ns = reader.replicas.log_now_ns().saturating_sub(CLOCK_SKEW_MARGIN.as_nanos() as u64).max(1);
                Cursor { since_ns, ..start }
            }
            None => start,
            Some(text) => Cursor::parse(text)
                .ok_or_else(|| malformed("invalid cursor: send the cursor of the previous page unchanged"))?,
        };
        let discarded_records = cursor.move_to(history, &topology)?;
        if (cursor.ascending, cursor.query_hash) != (ascending, query_hash) {
            return Err(malformed(
                "the cursor belongs to a different query: use the same filters, partition and order for every page",
            ));
        }
        // This comes after the query's hash, which must be the same for every page.
        if cursor.since_ns > 0 {
            filter.from_ns = Some(filter.from_ns.map_or(cursor.since_ns, |from_ns| from_ns.max(cursor.since_ns)));
            filter.time_range_ns().ok_or_else(|| {
                malformed("`from_end` returns only new records, but the requested time range has already ended")
            })?;
        }

        let request = SearchRequestV1 { filter, ..request };
        let is_first_page = query.cursor.is_none();
        Ok(Self {
            request,
            text,
            cursor,
            discarded_records,
            limit,
            is_first_page,
            with_cursors: query.cursors && ascending,
        })
    }
}

/// The result of one attempt to fill a page.
#[derive(Default)]
struct Page {
    entries: Vec<EntryView>,
    /// The cursor after each entry, if the query asks for them.
    cursors: Vec<String>,
    /// The position after the page.
    cursor: Cursor,
    /// Whether a group that is not in `missing` may have more entries.
    has_more: bool,
    missing: MissingGroups,
}

/// The groups that are missing from a page.
#[derive(Default)]
struct MissingGroups {
    /// The groups that no replica could search.
    unsearched: Vec<GroupId>,
    /// The groups whose barrier failed, or whose next entry could not be read completely.
    unreadable: Vec<GroupId>,
}

impl MissingGroups {
    fn is_empty(&self) -> bool {
        self.unsearched.is_empty() && self.unreadable.is_empty()
    }

    fn contains(&self, group: GroupId) -> bool {
        self.unsearched.contains(&group) || self.unreadable.contains(&group)
    }

    fn add(&mut self, other: &Self) {
        self.unsearched.extend(&other.unsearched);
        self.unreadable.extend(&other.unreadable);
    }
}

/// Reads a page in the middle of a query without contacting the leaders for a new barrier. Returns
/// `None` if the page needs one. The groups that fail are added to `missing`.
async fn continue_page(
    reader: &Arc<AuditReader>,
    page_request: &PageRequest,
    groups: &[GroupId],
    missing: &mut MissingGroups,
) -> Result<Option<Page>, Problem> {
    let Cursor { ascending, positions, .. } = &page_request.cursor;
    let barrier = Barrier::reuse(reader, Duration::MAX);
    // Without a position, a newest-first search starts at the end of the log, which must be current.
    let can_continue =
        |group: &GroupId| barrier.size(*group).is_some() && (*ascending || positions.contains_key(&group.0));
    if page_request.is_first_page || page_request.with_cursors || !groups.iter().all(can_continue) {
        return Ok(None);
    }

    let page = read_page(reader, page_request, groups, &barrier).await?;
    missing.add(&page.missing);
    Ok(unless_barrier_needed(page, *ascending))
}

/// Returns `page` unless it may be the last one, and must therefore be read again behind a new barrier.
fn unless_barrier_needed(page: Page, ascending: bool) -> Option<Page> {
    if page.missing.is_empty() {
        // A newest-first query ends at the start of the log, which does not change.
        return (page.has_more || !ascending).then_some(page);
    }
    // A second read would leave out the groups that failed. If they have entries on this page, the next
    // page confirms the end instead.
    let has_partial_group = page.entries.iter().any(|entry| page.missing.contains(entry.decision_id.log.group));
    let has_progress = page.has_more && !page.entries.is_empty();
    (has_partial_group || has_progress).then_some(Page { has_more: true, ..page })
}

/// Reads a page from the groups that have passed `barrier` and are not in `missing`. The groups that fail
/// are added to `missing`.
async fn read_confirmed_page(
    reader: &Arc<AuditReader>,
    page_request: &PageRequest,
    groups: &[GroupId],
    barrier: &Barrier,
    missing: &mut MissingGroups,
) -> Result<Page, Problem> {
    for group in groups {
        if barrier.size(*group).is_none() && !missing.contains(*group) {
            missing.unreadable.push(*group);
        }
    }

    let mut attempts = 1;
    loop {
        let remaining: Vec<GroupId> = groups.iter().copied().filter(|group| !missing.contains(*group)).collect();
        let page = read_page(reader, page_request, &remaining, barrier).await?;
        missing.add(&page.missing);
        // The unreadable entries of one group can fill every page, and would then block the others.
        let is_blocked = page.entries.is_empty() && page.has_more && !page.missing.unreadable.is_empty();
        if !is_blocked || attempts == ATTEMPTS_MAX {
            return Ok(page);
        }
        attempts += 1;
    }
}

/// Reads one page from replicas that have reached `barrier`.
async fn read_page(
    reader: &Arc<AuditReader>,
    page_request: &PageRequest,
    groups: &[GroupId],
    barrier: &Barrier,
) -> Result<Page, Problem> {
    if let Some(text) = &page_request.text {
        return Box::pin(text::read_text_page(reader, page_request, groups, barrier, text)).await;
    }
    let ascending = page_request.cursor.ascending;
    let (results, unsearched) = search_page(reader, page_request, groups, barrier).await;
    let mut merged = merge::merge(ascending, page_request.limit, results);
    let hits = std::mem::take(&mut merged.hits);
    let mut ids: Vec<(u32, u64)> = hits.iter().map(|(group, hit)| (*group, hit.leaf_index)).collect();
    let records = hits.into_iter().map(|(group, hit)| record_of_hit(group, hit)).collect::<Result<_, _>>()?;
    let described = entry::entry_views(reader, records).await;
    for (group, index) in ids.drain(described.len()..).rev() {
        merged.defer(ascending, group, index);
    }

    let mut entries = Vec::new();
    let mut returned = Vec::new();
    for ((group, index), entry) in ids.into_iter().zip(described) {
        if merged.admit(ascending, group, index, entry.is_final) {
            entries.push(entry.view);
            returned.push((group, index));
        }
    }

    let mut cursor = page_request.cursor.clone();
    let cursors = if page_request.with_cursors { cursor.cursors_after_each(returned.into_iter()) } else { Vec::new() };
    let has_more = merged.has_more();
    let unreadable = merged.stopped.iter().copied().map(GroupId).collect();
    cursor.positions.extend(merged.positions);
    Ok(Page { entries, cursors, cursor, has_more, missing: MissingGroups { unsearched, unreadable } })
}

/// Searches `groups` for enough entries to fill a page. Each group first returns twice its share. If
/// each returned a whole page, an export would transfer every record once per group. Returns the
/// results by group, and the groups that did not respond.
async fn search_page(
    reader: &AuditReader,
    page_request: &PageRequest,
    groups: &[GroupId],
    barrier: &Barrier,
) -> (BTreeMap<u32, SearchResult>, Vec<GroupId>) {
    let Cursor { ascending, positions, .. } = &page_request.cursor;
    let share = (2 * page_request.limit).div_ceil(groups.len().max(1)).max(SHARE_MIN).min(page_request.limit);
    let request = SearchRequestV1 { limit: share as u32, ..page_request.request.clone() };
    let (mut results, unsearched) = search_groups(reader, groups, &request, positions, barrier).await;
    // If the entries are unevenly distributed, ask the groups that used their share for a whole
    // page.
    if share < page_request.limit && !merge::fills_page(*ascending, page_request.limit, &results) {
        let is_truncated =
            |group: &GroupId| results.get(&group.0).is_some_and(|result| !result.is_end && result.hits.len() >= share);
        let truncated: Vec<GroupId> = groups.iter().copied().filter(is_truncated).collect();
        let (longer, _) = search_groups(reader, &truncated, &page_request.request, positions, barrier).await;
        results.extend(longer);
    }
    (results, unsearched)
}

/// Returns the next provisional entries of `groups` from any of their replicas, and advances the page's
/// provisional positions. A live stream gets none, and a text search cannot match without bodies.
async fn read_provisional(
    reader: &AuditReader,
    page_request: &PageRequest,
    groups: &[GroupId],
    page: &mut Page,
) -> Result<Vec<EntryView>, Problem> {
    if groups.is_empty() || page_request.with_cursors || page_request.text.is_some() {
        return Ok(Vec::new());
    }
    let mut positions = page.cursor.positions.clone();
    positions.extend(&page.cursor.provisional);
    let barrier = Barrier::default();
    let (results, _) = search_groups(reader, groups, &page_request.request, &positions, &barrier).await;
    let merged = merge::merge(page_request.cursor.ascending, page_request.limit, results);
    page.has_more |= merged.has_more();
    page.cursor.provisional.extend(merged.positions);

    let view = reader.control_cache.view();
    let mut entries = Vec::new();
    for (group, hit) in merged.hits {
        let record = record_of_hit(group, hit)?;
        entries.push(entry::entry_view(reader, &view, &record, DecryptedBody::without_leader(&record.stored_body)));
    }
    Ok(entries)
}

fn record_of_hit(group: u32, hit: Hit) -> Result<StoredRecord, Problem> {
    let to_problem = |error| {
        Problem::new(
            Code::Internal,
            format!(
                "cannot read audit record {} of partition {group}: \
        {error}",
                hit.leaf_index
            ),
        )
    };
    let leaf = LeafV1::decode(&hit.leaf).map_err(to_problem)?;
    Ok(StoredRecord { leaf, leaf_bytes: hit.leaf, stored_body: hit.body })
}

/// Searches each Raft group from its start position in `positions`, several groups at a time. Only
/// replicas that have reached `barrier` respond. Returns the results by group, and the groups that
/// did not respond.
async fn search_groups(
    reader: &AuditReader,
    groups: &[GroupId],
    request: &SearchRequestV1,
    positions: &BTreeMap<u32, u64>,
    barrier: &Barrier,
) -> (BTreeMap<u32, SearchResult>, Vec<GroupId>) {
    let mut responses = BTreeMap::new();
    let mut unsearched = Vec::new();
    for chunk in groups.chunks(CONCURRENT_GROUPS_MAX) {
        let request_for = |group: &GroupId| SearchRequestV1 {
            group: group.0,
            from: positions.get(&group.0).copied(),
            size_min: barrier.size(*group).unwrap_or(0),
            bytes_max: bytes_per_group(groups),
            ..request.clone()
        };
        let requests: Vec<SearchRequestV1> = chunk.iter().map(request_for).collect();
        let results = join_all(requests.iter().map(|request| search_any_replica(reader, request))).await;
        for (request, result) in requests.iter().zip(results) {
            match result {
                Some(result) => {
                    responses.insert(request.group, result);
                }
                None => unsearched.push(GroupId(request.group)),
            }
        }
    }
    (responses, unsearched)
}

/// Returns a request for the newest matching entries. It does not name a group yet.
fn newest_first_request(filter: Filter, limit: usize) -> SearchRequestV1 {
    let limit = limit as u32;
    SearchRequestV1 {
        group: 0,
        filter,
        ascending: false,
        from: None,
        size_min: 0,
        limit,
        bytes_max: 0,
        text_query: None,
    }
}

/// Returns the maximum number of bytes that each group may return for one page.
fn bytes_per_group(groups: &[GroupId]) -> u32 {
    (PAGE_BYTES_MAX / groups.len().max(1)).min(SEARCH_BYTES_MAX) as u32
}

/// Returns about `count` of the newest matching entries, divided evenly among the groups that this
/// node may read. The result is a sample: groups that do not respond are omitted, and a group without
/// a leader is read from any replica.
pub(crate) async fn sample_newest(reader: &Arc<AuditReader>, filter: Filter, count: usize) -> Vec<StoredRecord> {
    let groups = reader.replicas.visible_partitions(None, None).unwrap_or_default().partitions;
    let limit = count.div_ceil(groups.len().max(1)).min(SEARCH_PAGE_MAX);
    let barrier = barrier::with_timeout(reader, &groups, SAMPLE_BARRIER_TIMEOUT).await;
    let (responses, _) =
        search_groups(reader, &groups, &newest_first_request(filter, limit), &BTreeMap::new(), &barrier).await;
    responses
        .into_iter()
        .flat_map(|(group, result)| result.hits.into_iter().filter_map(move |hit| record_of_hit(group, hit).ok()))
        .collect()
}

/// Returns up to `limit` matching records of one group whose leaf index is below `end`, newest first.
/// Returns `None` if no replica can provide them.
pub(crate) async fn search_before(
    reader: &AuditReader,
    group: GroupId,
    end: u64,
    filter: Filter,
    limit: u32,
) -> Option<Vec<StoredRecord>> {
    let bytes_max = bytes_per_group(&[group]);
    let request = newest_first_request(filter, limit as usize);
    let request = SearchRequestV1 { group: group.0, from: Some(end), size_min: end, bytes_max, ..request };
    let result = search_any_replica(reader, &request).await?;
    result.hits.into_iter().map(|hit| record_of_hit(group.0, hit).ok()).collect()
}

fn malformed(detail: impl Into<String>) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

/// Computes the checksum that ties a cursor to the query that it was created for.
fn query_hash_of(request: &SearchRequestV1, group: Option<u32>) -> u32 {
    let normalized = SearchRequestV1 { group: group.unwrap_or(0), limit: 0, ..request.clone() };
    crc32c::crc32c(&normalized.to_bytes())
}

/// Returns the partitions to search: the one that the query names, or else those of its tenant and
/// home that this node may read.
fn visible_partitions(reader: &AuditReader, query: &EntryQuery) -> Result<VisiblePartitions, Problem> {
    match query.group.map(GroupId) {
        None => reader.replicas.visible_partitions(query.tenant.as_deref(), query.home.as_deref()),
        Some(_) if query.home.is_some() => Err(malformed("specify a partition or a home, not both")),
        Some(group) if reader.topology.has_partition(group) => {
            reader.replicas.residency().check_partition(group)?;
            Ok(VisiblePartitions { partitions: vec![group], ..VisiblePartitions::default() })
        }
        Some(group) => {
            reader.topology.latest().check_not_lost(group)?;
            Err(malformed(format!("there is no partition {group}")))
        }
    }
}

/// Validates the query's criteria, and converts its names to keyed ids. These need the tenant's
/// key, so filtering by a name requires a tenant.
fn build_filter(reader: &AuditReader, view: &ControlView, query: &EntryQuery) -> Result<Filter, Problem> {
    let tenant = match &query.tenant {
        None => None,
        Some(name) => Some(view.tenant(name).ok_or_else(|| reader.control_cache.unknown_tenant_error(name))?),
    };
    let keyed_id_of = |purpose: &str, name: &Option<String>| match (name, tenant) {
        (None, _) => Ok(None),
        (Some(_), None) => Err(malformed(format!("filtering by {purpose} requires a tenant"))),
        (Some(name), Some(_)) if name.is_empty() || name.len() > NAME_BYTES_MAX => {
            Err(malformed(format!("{purpose} must be 1 to {NAME_BYTES_MAX} bytes long")))
        }
        (Some(name), Some(tenant)) => Ok(Some(pseudonym::keyed_id(tenant, purpose, name))),
    };
    let risk = |risk: Option<u16>| match risk {
        Some(risk) if risk > RISK_MAX => Err(malformed(format!("a risk score must be between 0 and {RISK_MAX}"))),
        risk => Ok(risk),
    };
    let filter = Filter {
        agent: keyed_id_of("agent", &query.agent)?,
        session: keyed_id_of("session", &query.session)?,
        tool: keyed_id_of("tool", &query.tool.as_deref().map(names::canonical))?,
        cohort: None,
        region: None,
        tenant: tenant.map(|tenant| tenant.id),
        from_ns: query.from_ns,
        effective_before_ns: query.effective_before_ns,
        to_ns: query.to_ns,
        verdict: query.verdict.as_deref().map(parse_verdict).transpose()?,
        risk_min: risk(query.risk_min)?,
        risk_max: risk(query.risk_max)?,
        rule: query.rule.as_deref().map(rule_hash),
        kind: query.kind.as_deref().map(parse_kind).transpose()?,
        user: keyed_id_of("user", &query.user)?,
        observed: query.observed,
        estimated: query.estimated,
    };
    if filter.risk_range().0 > filter.risk_range().1 {
        return Err(malformed("risk_min must not be greater than risk_max"));
    }
    if filter.time_range_ns().is_none() {
        return Err(malformed("`from` must be before `to`"));
    }
    Ok(filter)
}

fn parse_verdict(name: &str) -> Result<u8, Problem> {
    let verdict = Verdict::from_word(name).map(|verdict| verdict as u8);
    verdict.ok_or_else(|| malformed("verdict must be allow, restrict, escalate, block or terminate"))
}

/// Returns the kind byte of a leaf kind. Kind bytes start at 1.
fn parse_kind(name: &str) -> Result<u8, Problem> {
    let position = entry::KIND_NAMES.iter().position(|kind| *kind == name);
    let unknown = || malformed(format!("kind must be one of {}", entry::KIND_NAMES.join(", ")));
    position.map(|position| position as u8 + 1).ok_or_else(unknown)
}

/// Tries the local replica and then the other replicas until one of them can search the whole
/// range. Returns `None` if no replica could. Replicas respond only from their local data, so
/// requests cannot be forwarded in a loop.
async fn search_any_replica(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    if let Some(result) = search_locally(reader, request).await {
        return Some(result);
    }
    for node in reader.rpc.replicas_to_read(GroupId(request.group)) {
        if let Ok(Some(Some(result))) = reader.rpc.call_while_reachable(node, request, SEARCH_TIMEOUT).await
            && result.hits.len() <= request.limit as usize
        {
            return Some(result);
        }
    }
    None
}

/// Searches the local replica. Returns `None` if this node has no replica, if the replica lags, or if
/// the search fails or times out, for example because leaves are missing.
async fn search_locally(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    let replica = reader.replicas.partition(GroupId(request.group))?;
    // A follower learns of a commit slightly later than the leader does.
    timeout(&*reader.env.clock, APPLY_TIMEOUT, replica.store.tail.wait_for_size(request.size_min)).await?;
    let order = if request.ascending { Order::Ascending } else { Order::Descending };
    let limit = (request.limit as usize).clamp(1, SEARCH_PAGE_MAX);
    let bytes_max = (request.bytes_max as usize).min(SEARCH_BYTES_MAX);
    let search = Search { filter: request.filter, order, from: request.from, limit, bytes_max };

    // The text filter only narrows down the candidates, so it is safe to omit an invalid one.
    let text = request.text_query.as_deref().and_then(|words| TextQuery::parse(words).ok());
    let text_filter = text.as_ref().zip(search.filter.tenant);
    let clock = &*reader.env.clock;
    let deadline = (clock, clock.now() + SCAN_TIMEOUT);
    let text_filter =
        text_filter.map(|(query, tenant)| TextFilter { indexes: &reader.text_indexes, tenant, query, deadline });

    let result = replica.store.search_with_text(&reader.index_cache, &search, text_filter);
    match timeout(&*reader.env.clock, SEARCH_TIMEOUT, result).await? {
        Ok(result) => Some(result),
        Err(error) => {
            tracing::warn!(partition = request.group, %error, "failed to search the local audit log");
            None
        }
    }
}

impl SearchRequestV1 {
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> Option<SearchResult> {
        search_locally(&reader, &self).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_entries_of_other_groups_do_not_prolong_a_query_with_a_missing_group() {
        let is_continued = |id: &str, has_more: bool| {
            let entry =
                format!(r#"{{"decision_id":"{id}","kind":"control","at_ns":1,"leaf_hash":"00","details":{{}}}}"#);
            let entries = vec![serde_json::from_str(&entry).expect("an entry")];
            let missing = MissingGroups { unreadable: vec![GroupId(3)], ..MissingGroups::default() };
            unless_barrier_needed(Page { entries, has_more, missing, ..Page::default() }, true).is_some()
        };
        assert!(!is_continued("2.1.7", false));
        assert!(is_continued("2.1.7", true));
        assert!(is_continued("3.1.7", false), "the entries before the unreadable one are returned");
    }
}
