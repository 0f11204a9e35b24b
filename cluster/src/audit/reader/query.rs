//! Searches the audit logs of all partitions and merges the results into pages with cursors
//! (scatter-gather).
//!
//! One replica of each Raft group searches its local segment files
//! ([`nethical_audit_store::search`]), so nodes exchange only pages of results and never whole
//! logs. If no replica of a group responds, the page lists that group as missing. The node that
//! coordinates the search converts the names in the query to keyed ids (HMACs), and the replicas
//! search by keyed id only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cursor::Cursor;
use futures::FutureExt;
use futures::future::join_all;

use nethical_analysis::names;
use nethical_audit::filter::{Filter, RISK_MAX};
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::search::{Hit, Order, Search, SearchResult, TextFilter};
use nethical_audit_store::text::words::TextQuery;
use nethical_env::timeout;
use nethical_policy::rule_hash;
use nethical_protocol::api::{EntryPage, EntryQuery};
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::{NAME_BYTES_MAX, SEARCH_BYTES_MAX, SEARCH_PAGE_MAX};

use crate::audit::reader::messages::SearchRequestV1;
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
/// Maximum number of groups that are queried concurrently.
const GROUPS_AT_ONCE: usize = 64;
/// Timeout for one replica to return its results for a page.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that a search waits for the replica to apply the Raft entries that it has received.
const APPLY_TIMEOUT: Duration = Duration::from_millis(50);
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
    let reach = reach_of(&reader, &query)?;
    let lost_records = reader.topology.now().lost_records(&reach.partitions, query.from_ns.unwrap_or(0));
    let page = EntryPage { lost_records, ..page_of(reader, query, reach.partitions.clone()).await? };
    Ok(EntryPage { missing_partitions: reach.missing(page.missing_partitions), remote_homes: reach.elsewhere, ..page })
}

/// Returns one page of entries from the Raft groups in `groups`. The cursor keeps its positions in
/// all other groups unchanged. A client can therefore pass one cursor between nodes that are
/// allowed to read different groups.
async fn page_of(reader: Arc<AuditReader>, query: EntryQuery, groups: Vec<GroupId>) -> Result<EntryPage, Problem> {
    let view = reader.rules.view();
    let mut filter = filter_of(&reader, &view, &query)?;
    let text = text::query_of(&view, &query)?;
    let ascending = match query.order.as_deref() {
        None | Some("desc") => false,
        Some("asc") => true,
        Some(_) => return Err(malformed("order must be asc or desc")),
    };
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=SEARCH_PAGE_MAX).contains(&limit) {
        return Err(malformed(format!("limit must be 1 to {SEARCH_PAGE_MAX}")));
    }
    let words = query.text.clone();
    let request = SearchRequestV1 { group: 0, filter, ascending, from: None, limit: limit as u32, bytes_max: 0, words };
    let query_hash = query_hash_of(&request, query.group);
    let mut cursor = match &query.cursor {
        None if query.from_end => end(&reader, &groups, ascending, query_hash).await?,
        None => Cursor { ascending, query_hash, since_ns: 0, positions: BTreeMap::new() },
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
    let request = SearchRequestV1 { filter, bytes_max: bytes_of_each(&groups), ..request };
    let with_cursors = query.cursors && ascending;
    if let Some(text) = text {
        return text::page(&reader, &view, Page { groups, request, cursor, limit, with_cursors }, &text).await;
    }
    let (answers, missing_partitions) = all(&reader, &groups, &request, &cursor.positions).await;
    let mut merged = merge::merge(ascending, limit, answers);
    let hits = std::mem::take(&mut merged.hits);
    let mut ids: Vec<(u32, u64)> = hits.iter().map(|(group, hit)| (*group, hit.leaf_index)).collect();
    let found = hits.into_iter().map(|(group, hit)| record_of_hit(group, hit)).collect::<Result<_, _>>()?;
    let entries = entry::entry_views(&reader, &view, found).await;
    for (group, index) in ids.drain(entries.len()..).rev() {
        merged.defer(ascending, group, index);
    }

    let mut cursors = if with_cursors { cursor.after_each(ids.iter().copied()) } else { Vec::new() };
    cursor.positions.extend(merged.positions);
    let cursor = cursor.to_text();
    // Give the last entry the page's cursor. A query that resumes there does not scan the
    // non-matching entries at the end of this page again.
    if let Some(last) = cursors.last_mut() {
        last.clone_from(&cursor);
    }
    Ok(EntryPage { entries, cursor, more: merged.more, missing_partitions, cursors, ..EntryPage::default() })
}

/// The parameters for building one page.
struct Page {
    groups: Vec<GroupId>,
    request: SearchRequestV1,
    cursor: Cursor,
    limit: usize,
    with_cursors: bool,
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

/// Returns a cursor that points just past the newest entry of every Raft group. The cursor has no
/// position for a group that does not respond. When that group responds to a later request, its new
/// entries are selected by their timestamps instead.
async fn end(
    reader: &Arc<AuditReader>,
    groups: &[GroupId],
    ascending: bool,
    query_hash: u32,
) -> Result<Cursor, Problem> {
    if !ascending {
        return Err(malformed("from_end needs order=asc"));
    }
    let since_ns = reader.env.clock.wall_ns().saturating_sub(NOW_SLACK.as_nanos() as u64).max(1);
    let answers = newest_of(reader, groups, Filter::default(), 1, 1).await;
    // If the search found nothing, continue where it stopped. The group has no entries from that
    // position on.
    let behind = |found: SearchResult| found.hits.first().map_or(found.reached, |hit| hit.leaf_index.saturating_add(1));
    let positions = answers.into_iter().map(|(group, found)| (group, behind(found))).collect();
    Ok(Cursor { ascending, query_hash, since_ns, positions })
}

/// Searches each Raft group from its start position in `positions`, several groups at a time.
/// Returns the results by group, and the groups that did not respond.
async fn all(
    reader: &AuditReader,
    groups: &[GroupId],
    request: &SearchRequestV1,
    positions: &BTreeMap<u32, u64>,
) -> (BTreeMap<u32, SearchResult>, Vec<u32>) {
    let mut answers = BTreeMap::new();
    let mut incomplete = Vec::new();
    for some in groups.chunks(GROUPS_AT_ONCE) {
        let ask_of = |group: &GroupId| SearchRequestV1 {
            group: group.0,
            from: positions.get(&group.0).copied(),
            ..request.clone()
        };
        let asks: Vec<SearchRequestV1> = some.iter().map(ask_of).collect();
        let found = join_all(asks.iter().map(|request| from_any_replica(reader, request))).await;
        for (request, found) in asks.iter().zip(found) {
            match found {
                Some(found) => {
                    answers.insert(request.group, found);
                }
                None => incomplete.push(request.group),
            }
        }
    }
    (answers, incomplete)
}

/// Queries each group for its newest matching entries. Groups that do not respond are omitted.
async fn newest_of(
    reader: &AuditReader,
    groups: &[GroupId],
    filter: Filter,
    limit: u32,
    bytes_max: u32,
) -> BTreeMap<u32, SearchResult> {
    let request = SearchRequestV1 { group: 0, filter, ascending: false, from: None, limit, bytes_max, words: None };
    all(reader, groups, &request, &BTreeMap::new()).await.0
}

/// Returns the maximum number of bytes that each group may return for one page.
fn bytes_of_each(groups: &[GroupId]) -> u32 {
    (PAGE_BYTES_MAX / groups.len().max(1)).min(SEARCH_BYTES_MAX) as u32
}

/// Returns about `count` of the newest matching entries, divided evenly among the groups that this
/// node may read. Groups that do not respond are omitted.
pub(crate) async fn newest(reader: &Arc<AuditReader>, filter: Filter, count: usize) -> Vec<StoredRecord> {
    let groups = reader.replicas.reach(None, None).unwrap_or_default().partitions;
    let limit = count.div_ceil(groups.len().max(1)).min(SEARCH_PAGE_MAX) as u32;
    let answers = newest_of(reader, &groups, filter, limit, bytes_of_each(&groups)).await;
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
    let request =
        SearchRequestV1 { group: group.0, filter, ascending: false, from: Some(end), limit, bytes_max, words: None };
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
        Some(group) => Err(malformed(format!("there is no partition {group}"))),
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

/// Searches the local replica. Returns `None` if this node has no replica, or if the search fails
/// or times out, for example because leaves are missing.
async fn here(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    let replica = reader.replicas.partition(GroupId(request.group))?;
    if request.from.is_none() {
        // A follower may learn of a commit slightly later than the client does, so the client may
        // already be searching for a record that this replica has not applied. Wait briefly until
        // the Raft entries received so far have been applied.
        let last = replica.group.log().last_index();
        let mut position = replica.machine.lock().position();
        timeout(&*reader.env.clock, APPLY_TIMEOUT, position.wait_for(|(_, applied)| *applied >= last).map(drop)).await;
    }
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
