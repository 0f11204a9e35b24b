//! Queries over the audit trails of all groups: asks the replicas and combines their answers into
//! pages with cursors.
//!
//! One replica of each group searches its own segments ([`nethical_audit_store::search`]). Only
//! pages are sent between nodes, never whole logs. If no replica of a group answers, the page names
//! that group. This node converts names to keyed ids; the replicas search only by these.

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
use crate::residency::VisiblePartitions;
use crate::rules::view::ControlView;
use crate::runtime::message::Message;

mod cursor;
mod merge;
mod text;

/// Default number of entries per page.
const LIMIT_DEFAULT: usize = 50;
/// Approximate maximum of leaf and body bytes that all groups together send for one page.
const PAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Number of groups asked at the same time.
const GROUPS_AT_ONCE: usize = 64;
/// Time limit for a replica's part of a page.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait of a search until its replica has applied the entries that it has received.
const APPLY_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum time for using text indexes. After it, the replica returns its current position.
const SCAN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Overlap for queries that start now. If a group does not answer at the start, its later entries
/// include this much of the past. Clocks differ by less, so no new entry is missed.
const NOW_SLACK: Duration = Duration::from_secs(60);

/// One page of entries.
///
/// # Errors
/// `malformed-request` for invalid parameters. `unknown-tenant` for a tenant that does not exist.
/// `residency-redirect` if the query is about one home, and this node is outside of it.
pub async fn entries(reader: Arc<AuditReader>, query: EntryQuery) -> Result<EntryPage, Problem> {
    let reach = reach_of(&reader, &query)?;
    let page = page_of(reader, query, reach.partitions.clone()).await?;
    Ok(EntryPage { missing_partitions: reach.missing(page.missing_partitions), remote_homes: reach.elsewhere, ..page })
}

/// One page of these groups. Its cursor keeps the positions of all others, so that nodes in
/// different homes can advance it in turn.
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
            "the cursor belongs to another question: filters, partition and order must stay as they were",
        ));
    }
    if cursor.since_ns > 0 {
        filter.from_ns = Some(filter.from_ns.map_or(cursor.since_ns, |from_ns| from_ns.max(cursor.since_ns)));
        filter.times().ok_or_else(|| malformed("what is asked for was over when it was first asked"))?;
    }
    let request = SearchRequestV1 { filter, bytes_max: bytes_of_each(&groups), ..request };
    let with_cursors = query.cursors && ascending;
    if let Some(text) = text {
        return text::page(&reader, &view, Page { groups, request, cursor, limit, with_cursors }, &text).await;
    }
    let (answers, missing_partitions) = all(&reader, &groups, &request, &cursor.positions).await;
    let merged = merge::merge(ascending, limit, answers);
    let mut cursors = match with_cursors {
        true => cursor.after_each(merged.hits.iter().map(|(group, hit)| (*group, hit.leaf_index))),
        false => Vec::new(),
    };
    cursor.positions.extend(merged.positions);
    let cursor = cursor.to_text();
    // The cursor after the last entry is the page's own, which also includes the entries skipped
    // after it.
    if let Some(last) = cursors.last_mut() {
        last.clone_from(&cursor);
    }
    let found = merged.hits.into_iter().map(|(group, hit)| record_of_hit(group, hit)).collect::<Result<_, _>>()?;
    let entries = entry::entry_views(&reader, &view, found).await;
    Ok(EntryPage { entries, cursor, more: merged.more, missing_partitions, remote_homes: Vec::new(), cursors })
}

/// Parameters of a page.
struct Page {
    groups: Vec<GroupId>,
    request: SearchRequestV1,
    cursor: Cursor,
    limit: usize,
    with_cursors: bool,
}

fn record_of_hit(group: u32, hit: Hit) -> Result<StoredRecord, Problem> {
    let broken = |error| Problem::new(Code::Internal, format!("leaf {} of partition {group}: {error}", hit.leaf_index));
    let leaf = LeafV1::decode(&hit.leaf).map_err(broken)?;
    Ok(StoredRecord { leaf, bytes: hit.leaf, stored: hit.body })
}

/// Cursor after the newest entry of every group. A group that does not answer gets no position; its
/// new entries appear when it answers again.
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
    // If nothing was found, there is no entry from the reached position on.
    let behind = |found: SearchResult| found.hits.first().map_or(found.reached, |hit| hit.leaf_index.saturating_add(1));
    let positions = answers.into_iter().map(|(group, found)| (group, behind(found))).collect();
    Ok(Cursor { ascending, query_hash, since_ns, positions })
}

/// Asks every group from its position on, several at a time. Returns the answers, and the groups
/// that gave none.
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

/// Asks every group for its newest entries that match. Leaves out groups that do not answer.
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

/// Bytes that each group may send for a page.
fn bytes_of_each(groups: &[GroupId]) -> u32 {
    (PAGE_BYTES_MAX / groups.len().max(1)).min(SEARCH_BYTES_MAX) as u32
}

/// Newest matching entries of all groups that this node may read and that answer, about `count` in
/// total.
pub(crate) async fn newest(reader: &Arc<AuditReader>, filter: Filter, count: usize) -> Vec<StoredRecord> {
    let groups = reader.replicas.reach(None, None).unwrap_or_default().partitions;
    let limit = count.div_ceil(groups.len().max(1)).min(SEARCH_PAGE_MAX) as u32;
    let answers = newest_of(reader, &groups, filter, limit, bytes_of_each(&groups)).await;
    answers
        .into_iter()
        .flat_map(|(group, found)| found.hits.into_iter().filter_map(move |hit| record_of_hit(group, hit).ok()))
        .collect()
}

fn malformed(detail: impl Into<String>) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

/// Checksum of a query. A cursor is valid only for the query for which it was created.
fn query_hash_of(request: &SearchRequestV1, group: Option<u32>) -> u32 {
    let asked = SearchRequestV1 { group: group.unwrap_or(0), limit: 0, ..request.clone() };
    crc32c::crc32c(&asked.to_bytes())
}

fn reach_of(reader: &AuditReader, query: &EntryQuery) -> Result<VisiblePartitions, Problem> {
    match query.group.map(GroupId) {
        None => reader.replicas.reach(query.tenant.as_deref(), query.home.as_deref()),
        Some(_) if query.home.is_some() => Err(malformed("name a partition or a home, not both")),
        Some(group) if reader.topology.has_partition(group) => {
            reader.replicas.residency().check_partition(group)?;
            Ok(VisiblePartitions { partitions: vec![group], elsewhere: Vec::new() })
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
        (Some(_), None) => Err(malformed(format!("{purpose} is a name within a tenant: give both"))),
        (Some(name), Some(_)) if name.is_empty() || name.len() > NAME_BYTES_MAX => {
            Err(malformed(format!("{purpose} must have 1 to {NAME_BYTES_MAX} bytes")))
        }
        (Some(name), Some(tenant)) => Ok(Some(tenant.keys.keyed_id(purpose, name))),
    };
    let risk = |risk: Option<u16>| match risk {
        Some(risk) if risk > RISK_MAX => Err(malformed(format!("a risk is 0 to {RISK_MAX}"))),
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
        to_ns: query.to_ns,
        verdict: query.verdict.as_deref().map(verdict_of).transpose()?,
        risk_min: risk(query.risk_min)?,
        risk_max: risk(query.risk_max)?,
        rule: query.rule.as_deref().map(rule_hash),
        kind: query.kind.as_deref().map(kind_of).transpose()?,
    };
    if filter.risks().0 > filter.risks().1 {
        return Err(malformed("risk_min is above risk_max"));
    }
    if filter.times().is_none() {
        return Err(malformed("from must be before to"));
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

/// Asks this node, then the other replicas, until one has the whole range. Replicas answer only
/// from their own data, so no two ask each other in a loop. `None` if none answered.
async fn from_any_replica(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    if let Some(found) = here(reader, request).await {
        return Some(found);
    }
    for node in reader.topology.other_replica_nodes(GroupId(request.group)) {
        if let Ok(Some(Some(found))) = reader.rpc.call(node, request, SEARCH_TIMEOUT).await
            && found.hits.len() <= request.limit as usize
        {
            return Some(found);
        }
    }
    None
}

/// Searches this node's replica. `None` if there is none or if it is incomplete.
async fn here(reader: &AuditReader, request: &SearchRequestV1) -> Option<SearchResult> {
    let replica = reader.replicas.partition(GroupId(request.group))?;
    if request.from.is_none() {
        // A follower hears of a commit a little after the caller, who may now look for its record.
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
            tracing::warn!(partition = request.group, %error, "this replica cannot answer a question about its log");
            None
        }
    }
}

impl SearchRequestV1 {
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> Option<SearchResult> {
        here(&reader, &self).await
    }
}
