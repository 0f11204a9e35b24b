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

use cursor::Cursor;
use futures::future::join_all;

use nethical_analysis::names;
use nethical_audit::filter::{Filter, RISK_MAX};
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::search::{Hit, Order, Search, SearchResult, TextFilter};
use nethical_audit_store::text::words::TextQuery;
use nethical_env::timeout;
use nethical_policy::rule_hash;
use nethical_protocol::api::{EntryPage, EntryQuery, EntryView};
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::{NAME_BYTES_MAX, SEARCH_BYTES_MAX, SEARCH_PAGE_MAX};

use crate::audit::reader::barrier::{self, Barrier};
use crate::audit::reader::messages::SearchRequestV1;
use crate::audit::reader::open_body::Opened;
use crate::audit::reader::{AuditReader, StoredRecord, entry};
use crate::decide::actor::pseudonym;
use crate::residency::VisiblePartitions;
use crate::rules::view::ControlView;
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
const GROUPS_AT_ONCE: usize = 64;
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
const NOW_SLACK: Duration = Duration::from_secs(60);

/// Returns one page of the entries that match `query`.
///
/// # Errors
/// Returns `malformed-request` for invalid parameters, and `unknown-tenant` if the tenant does not
/// exist. Returns `residency-redirect` if the query targets a single home (set of partitions) and
/// data residency does not allow this node to read that home's records.
pub async fn entries(reader: Arc<AuditReader>, query: EntryQuery) -> Result<EntryPage, Problem> {
    let mut reach = reach_of(&reader, &query)?;
    let mut paging = Paging::of(&reader, &query)?;
    let mut gaps = Gaps::default();
    let continued = Box::pin(continue_page(&reader, &paging, &reach.partitions, &mut gaps)).await?;
    let mut page = match continued {
        Some(page) => page,
        None => {
            let is_streaming = paging.with_cursors && !query.from_end;
            let age_max = if is_streaming { STREAM_BARRIER_AGE_MAX } else { Duration::ZERO };
            let mut barrier = Barrier::reuse(&reader, age_max);
            barrier.extend(&reader, &reach.partitions).await;
            // The barrier may have brought a configuration with more partitions.
            reach = reach_of(&reader, &query)?;
            barrier.extend(&reader, &reach.partitions).await;

            if query.from_end && paging.is_first {
                let ends = reach.partitions.iter().filter_map(|group| Some((group.0, barrier.size(*group)?)));
                paging.cursor.positions = ends.collect();
            }
            Box::pin(confirmed_page(&reader, &paging, &reach.partitions, &barrier, &mut gaps)).await?
        }
    };

    // A client can pass one cursor between nodes that may read different groups, so leave the
    // positions of the other groups unchanged.
    for group in &reach.partitions {
        let has_advanced = page.cursor.positions.get(&group.0) != paging.cursor.positions.get(&group.0);
        if has_advanced || !gaps.unreadable.contains(group) {
            page.cursor.provisional.remove(&group.0);
        }
    }
    let provisional_entries = Box::pin(provisional(&reader, &paging, &gaps.unreadable, &mut page)).await?;

    let Page { entries, mut cursors, cursor, more, .. } = page;
    let cursor = cursor.to_text();
    // Give the last entry the page's cursor. A query that resumes there does not scan the
    // non-matching entries at the end of this page again.
    if let Some(last) = cursors.last_mut() {
        last.clone_from(&cursor);
    }
    let missing_partitions =
        reach.missing(gaps.unsearched.iter().chain(&gaps.unreadable).map(|group| group.0).collect());
    let lost_records = reader.topology.now().lost_records(&reach.partitions, query.from_ns.unwrap_or(0));
    let remote_homes = reach.elsewhere;
    Ok(EntryPage {
        entries,
        provisional_entries,
        cursor,
        more,
        missing_partitions,
        lost_records,
        remote_homes,
        cursors,
    })
}

/// A validated query, and the position at which its page starts.
struct Paging {
    request: SearchRequestV1,
    text: Option<TextQuery>,
    cursor: Cursor,
    limit: usize,
    /// Whether the query came without a cursor.
    is_first: bool,
    /// Whether each entry needs its own cursor, as in a live stream.
    with_cursors: bool,
}

impl Paging {
    fn of(reader: &AuditReader, query: &EntryQuery) -> Result<Self, Problem> {
        let view = reader.rules.view();
        let mut filter = filter_of(reader, &view, query)?;
        let text = text::query_of(&view, query)?;
        let ascending = match query.order.as_deref() {
            None | Some("desc") => false,
            Some("asc") => true,
            Some(_) => return Err(malformed("order must be asc or desc")),
        };
        let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=SEARCH_PAGE_MAX).contains(&limit) {
            return Err(malformed(format!("limit must be 1 to {SEARCH_PAGE_MAX}")));
        }

        let request = SearchRequestV1 { ascending, words: query.text.clone(), ..newest_first(filter, limit) };
        let query_hash = query_hash_of(&request, query.group);
        let start = Cursor { ascending, query_hash, ..Cursor::default() };
        let cursor = match &query.cursor {
            None if query.from_end && !ascending => return Err(malformed("from_end needs order=asc")),
            None if query.from_end => {
                let since_ns = reader.replicas.log_now_ns().saturating_sub(NOW_SLACK.as_nanos() as u64).max(1);
                Cursor { since_ns, ..start }
            }
            None => start,
            Some(text) => Cursor::parse(text)
                .ok_or_else(|| malformed("invalid cursor: send the cursor of the previous page unchanged"))?,
        };
        if (cursor.ascending, cursor.query_hash) != (ascending, query_hash) {
            return Err(malformed(
                "the cursor belongs to a different query: use the same filters, partition and order for every page",
            ));
        }
        if cursor.since_ns > 0 {
            filter.from_ns = Some(filter.from_ns.map_or(cursor.since_ns, |from_ns| from_ns.max(cursor.since_ns)));
            filter.times().ok_or_else(|| {
                malformed("`from_end` returns only new records, but the requested time range has already ended")
            })?;
        }

        let request = SearchRequestV1 { filter, ..request };
        let is_first = query.cursor.is_none();
        Ok(Self { request, text, cursor, limit, is_first, with_cursors: query.cursors && ascending })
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
    /// Whether a group that is not in `gaps` may have more entries.
    more: bool,
    gaps: Gaps,
}

/// The groups that are missing from a page.
#[derive(Default)]
struct Gaps {
    /// The groups that no replica could search.
    unsearched: Vec<GroupId>,
    /// The groups whose barrier failed, or whose next entry could not be read completely.
    unreadable: Vec<GroupId>,
}

impl Gaps {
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
/// `None` if the page needs one. The groups that fail are added to `gaps`.
async fn continue_page(
    reader: &Arc<AuditReader>,
    paging: &Paging,
    groups: &[GroupId],
    gaps: &mut Gaps,
) -> Result<Option<Page>, Problem> {
    let Cursor { ascending, positions, .. } = &paging.cursor;
    let barrier = Barrier::reuse(reader, Duration::MAX);
    // Without a position, a newest-first search starts at the end of the log, which must be current.
    let can_continue =
        |group: &GroupId| barrier.size(*group).is_some() && (*ascending || positions.contains_key(&group.0));
    if paging.is_first || paging.with_cursors || !groups.iter().all(can_continue) {
        return Ok(None);
    }

    let page = read_page(reader, paging, groups, &barrier).await?;
    gaps.add(&page.gaps);
    Ok(without_new_barrier(page, *ascending))
}

/// Returns `page` unless it may be the last one, and must therefore be read again behind a new barrier.
fn without_new_barrier(page: Page, ascending: bool) -> Option<Page> {
    if page.gaps.is_empty() {
        return (page.more || !ascending).then_some(page);
    }
    // A second read would leave out the groups that failed. If they have entries on this page, the next
    // page confirms the end instead.
    let has_partial_group = page.entries.iter().any(|entry| page.gaps.contains(entry.decision_id.log.group));
    let has_progress = page.more && !page.entries.is_empty();
    (has_partial_group || has_progress).then_some(Page { more: true, ..page })
}

/// Reads a page from the groups that have passed `barrier` and are not in `gaps`. The groups that fail
/// are added to `gaps`.
async fn confirmed_page(
    reader: &Arc<AuditReader>,
    paging: &Paging,
    groups: &[GroupId],
    barrier: &Barrier,
    gaps: &mut Gaps,
) -> Result<Page, Problem> {
    for group in groups {
        if barrier.size(*group).is_none() && !gaps.contains(*group) {
            gaps.unreadable.push(*group);
        }
    }

    let mut attempts = 1;
    loop {
        let left: Vec<GroupId> = groups.iter().copied().filter(|group| !gaps.contains(*group)).collect();
        let page = read_page(reader, paging, &left, barrier).await?;
        gaps.add(&page.gaps);
        // The unreadable entries of one group can fill every page, and would then block the others.
        let is_blocked = page.entries.is_empty() && page.more && !page.gaps.unreadable.is_empty();
        if !is_blocked || attempts == ATTEMPTS_MAX {
            return Ok(page);
        }
        attempts += 1;
    }
}

/// Reads one page from replicas that have reached `barrier`.
async fn read_page(
    reader: &Arc<AuditReader>,
    paging: &Paging,
    groups: &[GroupId],
    barrier: &Barrier,
) -> Result<Page, Problem> {
    if let Some(text) = &paging.text {
        return Box::pin(text::page(reader, paging, groups, barrier, text)).await;
    }
    let ascending = paging.cursor.ascending;
    let (results, unsearched) = search_page(reader, paging, groups, barrier).await;
    let mut merged = merge::merge(ascending, paging.limit, results);
    let hits = std::mem::take(&mut merged.hits);
    let mut ids: Vec<(u32, u64)> = hits.iter().map(|(group, hit)| (*group, hit.leaf_index)).collect();
    let found = hits.into_iter().map(|(group, hit)| record_of_hit(group, hit)).collect::<Result<_, _>>()?;
    let described = entry::entry_views(reader, found).await;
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

    let mut cursor = paging.cursor.clone();
    let cursors = if paging.with_cursors { cursor.after_each(returned.into_iter()) } else { Vec::new() };
    let more = merged.more();
    let unreadable = merged.stopped.iter().copied().map(GroupId).collect();
    cursor.positions.extend(merged.positions);
    Ok(Page { entries, cursors, cursor, more, gaps: Gaps { unsearched, unreadable } })
}

/// Searches `groups` for enough entries to fill a page. Each group first returns twice its share. If
/// each returned a whole page, an export would transfer every record once per group.
async fn search_page(
    reader: &AuditReader,
    paging: &Paging,
    groups: &[GroupId],
    barrier: &Barrier,
) -> (BTreeMap<u32, SearchResult>, Vec<GroupId>) {
    let Cursor { ascending, positions, .. } = &paging.cursor;
    let share = (2 * paging.limit).div_ceil(groups.len().max(1)).max(SHARE_MIN).min(paging.limit);
    let request = SearchRequestV1 { limit: share as u32, ..paging.request.clone() };
    let (mut results, unsearched) = all(reader, groups, &request, positions, barrier).await;
    if share < paging.limit && !merge::fills_page(*ascending, paging.limit, &results) {
        let is_cut =
            |group: &GroupId| results.get(&group.0).is_some_and(|found| !found.is_end && found.hits.len() >= share);
        let cut: Vec<GroupId> = groups.iter().copied().filter(is_cut).collect();
        let (longer, _) = all(reader, &cut, &paging.request, positions, barrier).await;
        results.extend(longer);
    }
    (results, unsearched)
}

/// Returns the next provisional entries of `groups` from any of their replicas, and advances the page's
/// provisional positions. A live stream gets none, and a text search cannot match without bodies.
async fn provisional(
    reader: &AuditReader,
    paging: &Paging,
    groups: &[GroupId],
    page: &mut Page,
) -> Result<Vec<EntryView>, Problem> {
    if groups.is_empty() || paging.with_cursors || paging.text.is_some() {
        return Ok(Vec::new());
    }
    let mut positions = page.cursor.positions.clone();
    positions.extend(&page.cursor.provisional);
    let barrier = Barrier::default();
    let (results, _) = all(reader, groups, &paging.request, &positions, &barrier).await;
    let merged = merge::merge(paging.cursor.ascending, paging.limit, results);
    page.more |= merged.more();
    page.cursor.provisional.extend(merged.positions);

    let view = reader.rules.view();
    let mut entries = Vec::new();
    for (group, hit) in merged.hits {
        let record = record_of_hit(group, hit)?;
        entries.push(entry::entry_view(reader, &view, &record, Opened::without_leader(&record.stored)));
    }
    Ok(entries)
}

fn record_of_hit(group: u32, hit: Hit) -> Result<StoredRecord, Problem> {
    let broken = |error| {
        Problem::new(
            Code::Internal,
            format!(
                "cannot read audit record {} of partition {group}: \
        {error}",
                hit.leaf_index
            ),
        )
    };
    let leaf = LeafV1::decode(&hit.leaf).map_err(broken)?;
    Ok(StoredRecord { leaf, bytes: hit.leaf, stored: hit.body })
}

/// Searches each Raft group from its start position in `positions`, several groups at a time. Only
/// replicas that have reached `barrier` respond. Returns the results by group, and the groups that
/// did not respond.
async fn all(
    reader: &AuditReader,
    groups: &[GroupId],
    request: &SearchRequestV1,
    positions: &BTreeMap<u32, u64>,
    barrier: &Barrier,
) -> (BTreeMap<u32, SearchResult>, Vec<GroupId>) {
    let mut answers = BTreeMap::new();
    let mut incomplete = Vec::new();
    for some in groups.chunks(GROUPS_AT_ONCE) {
        let ask_of = |group: &GroupId| SearchRequestV1 {
            group: group.0,
            from: positions.get(&group.0).copied(),
            size_min: barrier.size(*group).unwrap_or(0),
            bytes_max: bytes_of_each(groups),
            ..request.clone()
        };
        let asks: Vec<SearchRequestV1> = some.iter().map(ask_of).collect();
        let found = join_all(asks.iter().map(|request| from_any_replica(reader, request))).await;
        for (request, found) in asks.iter().zip(found) {
            match found {
                Some(found) => {
                    answers.insert(request.group, found);
                }
                None => incomplete.push(GroupId(request.group)),
            }
        }
    }
    (answers, incomplete)
}

/// Returns a request for the newest matching entries. It does not name a group yet.
fn newest_first(filter: Filter, limit: usize) -> SearchRequestV1 {
    let limit = limit as u32;
    SearchRequestV1 { group: 0, filter, ascending: false, from: None, size_min: 0, limit, bytes_max: 0, words: None }
}

/// Returns the maximum number of bytes that each group may return for one page.
fn bytes_of_each(groups: &[GroupId]) -> u32 {
    (PAGE_BYTES_MAX / groups.len().max(1)).min(SEARCH_BYTES_MAX) as u32
}

/// Returns about `count` of the newest matching entries, divided evenly among the groups that this
/// node may read. The result is a sample: groups that do not respond are omitted, and a group without
/// a leader is read from any replica.
pub(crate) async fn newest(reader: &Arc<AuditReader>, filter: Filter, count: usize) -> Vec<StoredRecord> {
    let groups = reader.replicas.reach(None, None).unwrap_or_default().partitions;
    let limit = count.div_ceil(groups.len().max(1)).min(SEARCH_PAGE_MAX);
    let barrier = barrier::within(reader, &groups, SAMPLE_BARRIER_TIMEOUT).await;
    let (answers, _) = all(reader, &groups, &newest_first(filter, limit), &BTreeMap::new(), &barrier).await;
    answers
        .into_iter()
        .flat_map(|(group, found)| found.hits.into_iter().filter_map(move |hit| record_of_hit(group, hit).ok()))
        .collect()
}

/// Returns up to `limit` matching records of one group whose leaf index is below `end`, newest first.
/// Returns `None` if no replica can provide them.
pub(crate) async fn before(
    reader: &AuditReader,
    group: GroupId,
    end: u64,
    filter: Filter,
    limit: u32,
) -> Option<Vec<StoredRecord>> {
    let bytes_max = bytes_of_each(&[group]);
    let request = newest_first(filter, limit as usize);
    let request = SearchRequestV1 { group: group.0, from: Some(end), size_min: end, bytes_max, ..request };
    let found = from_any_replica(reader, &request).await?;
    found.hits.into_iter().map(|hit| record_of_hit(group.0, hit).ok()).collect()
}

fn malformed(detail: impl Into<String>) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

/// Computes the checksum that ties a cursor to the query that it was created for.
fn query_hash_of(request: &SearchRequestV1, group: Option<u32>) -> u32 {
    let asked = SearchRequestV1 { group: group.unwrap_or(0), limit: 0, ..request.clone() };
    crc32c::crc32c(&asked.to_bytes())
}

fn reach_of(reader: &AuditReader, query: &EntryQuery) -> Result<VisiblePartitions, Problem> {
    match query.group.map(GroupId) {
        None => reader.replicas.reach(query.tenant.as_deref(), query.home.as_deref()),
        Some(_) if query.home.is_some() => Err(malformed("specify a partition or a home, not both")),
        Some(group) if reader.topology.has_partition(group) => {
            reader.replicas.residency().check_partition(group)?;
            Ok(VisiblePartitions { partitions: vec![group], ..VisiblePartitions::default() })
        }
        Some(group) => {
            reader.topology.now().check_not_lost(group)?;
            Err(malformed(format!("there is no partition {group}")))
        }
    }
}

fn filter_of(reader: &AuditReader, view: &ControlView, query: &EntryQuery) -> Result<Filter, Problem> {
    let tenant = match &query.tenant {
        None => None,
        Some(name) => Some(view.tenant(name).ok_or_else(|| reader.rules.unknown_tenant_error(name))?),
    };
    let keyed = |purpose: &str, name: &Option<String>| match (name, tenant) {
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
        agent: keyed("agent", &query.agent)?,
        session: keyed("session", &query.session)?,
        tool: keyed("tool", &query.tool.as_deref().map(names::canonical))?,
        cohort: None,
        region: None,
        tenant: tenant.map(|tenant| tenant.id),
        from_ns: query.from_ns,
        effective_before_ns: query.effective_before_ns,
        to_ns: query.to_ns,
        verdict: query.verdict.as_deref().map(verdict_of).transpose()?,
        risk_min: risk(query.risk_min)?,
        risk_max: risk(query.risk_max)?,
        rule: query.rule.as_deref().map(rule_hash),
        kind: query.kind.as_deref().map(kind_of).transpose()?,
        user: keyed("user", &query.user)?,
        observed: query.observed,
        estimated: query.estimated,
    };
    if filter.risks().0 > filter.risks().1 {
        return Err(malformed("risk_min must not be greater than risk_max"));
    }
    if filter.times().is_none() {
        return Err(malformed("`from` must be before `to`"));
    }
    Ok(filter)
}

fn verdict_of(word: &str) -> Result<u8, Problem> {
    let verdict = Verdict::from_word(word).map(|verdict| verdict as u8);
    verdict.ok_or_else(|| malformed("verdict must be allow, restrict, escalate, block or terminate"))
}

fn kind_of(word: &str) -> Result<u8, Problem> {
    let position = entry::KINDS.iter().position(|kind| *kind == word);
    let unknown = || malformed(format!("kind must be one of {}", entry::KINDS.join(", ")));
    position.map(|position| position as u8 + 1).ok_or_else(unknown)
}

/// Tries the local replica and then the other replicas until one of them can search the whole
/// range. Returns `None` if no replica could. Replicas respond only from their local data, so
/// requests cannot be forwarded in a loop.
async fn from_any_replica(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    if let Some(found) = here(reader, request).await {
        return Some(found);
    }
    for node in reader.rpc.replicas_to_read(GroupId(request.group)) {
        if let Ok(Some(Some(found))) = reader.rpc.read(node, request, SEARCH_TIMEOUT).await
            && found.hits.len() <= request.limit as usize
        {
            return Some(found);
        }
    }
    None
}

/// Searches the local replica. Returns `None` if this node has no replica, if the replica lags, or if
/// the search fails or times out, for example because leaves are missing.
async fn here(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    let replica = reader.replicas.partition(GroupId(request.group))?;
    // A follower learns of a commit slightly later than the leader does.
    timeout(&*reader.env.clock, APPLY_TIMEOUT, replica.store.trail.reach(request.size_min)).await?;
    let order = if request.ascending { Order::Ascending } else { Order::Descending };
    let limit = (request.limit as usize).clamp(1, SEARCH_PAGE_MAX);
    let bytes_max = (request.bytes_max as usize).min(SEARCH_BYTES_MAX);
    let search = Search { filter: request.filter, order, from: request.from, limit, bytes_max };
    let text = request.words.as_deref().and_then(|words| TextQuery::parse(words).ok());
    let look = text.as_ref().zip(search.filter.tenant);
    let clock = &*reader.env.clock;
    let until = (clock, clock.now() + SCAN_TIMEOUT);
    let look = look.map(|(query, tenant)| TextFilter { texts: &reader.texts, tenant, query, until });
    let found = replica.store.search_with(&reader.index_cache, &search, look);
    match timeout(&*reader.env.clock, SEARCH_TIMEOUT, found).await? {
        Ok(found) => Some(found),
        Err(error) => {
            tracing::warn!(partition = request.group, %error, "failed to search the local audit log");
            None
        }
    }
}

impl SearchRequestV1 {
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> Option<SearchResult> {
        here(&reader, &self).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_entries_of_other_groups_do_not_prolong_a_query_with_a_missing_group() {
        let is_continued = |id: &str, more: bool| {
            let entry =
                format!(r#"{{"decision_id":"{id}","kind":"control","at_ns":1,"leaf_hash":"00","details":{{}}}}"#);
            let entries = vec![serde_json::from_str(&entry).expect("an entry")];
            let gaps = Gaps { unreadable: vec![GroupId(3)], ..Gaps::default() };
            without_new_barrier(Page { entries, more, gaps, ..Page::default() }, true).is_some()
        };
        assert!(!is_continued("2.1.7", false));
        assert!(is_continued("2.1.7", true));
        assert!(is_continued("3.1.7", false), "the entries before the unreadable one are returned");
    }
}
