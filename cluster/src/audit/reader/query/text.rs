//! Full-text search over the bodies of audit entries. The regular search first finds *candidates*,
//! which are entries that might contain the text. The leader of each candidate's Raft group
//! decrypts its body, and the bodies are then filtered with [`TextQuery::matches`].
//!
//! Text indexes only narrow down the candidates, so a missing, outdated or corrupt index makes a
//! search slower but does not change its result. Erased and expired bodies never match, and a
//! corrupt body always matches. The page ends at an entry whose body cannot be decrypted at the moment.
//! Each page decrypts a limited number of bodies and returns a cursor to continue from.

use std::sync::Arc;
use std::time::Duration;

use nethical_audit_store::text::words::TextQuery;
use nethical_protocol::api::EntryQuery;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::GroupId;
use nethical_protocol::limits::{PAGE_CONTENT_BYTES_MAX, SEARCH_PAGE_MAX, TEXT_BODIES_MAX};
use nethical_protocol::size::PageBudget;
use nethical_protocol::sometimes;

use crate::audit::reader::AuditReader;
use crate::audit::reader::barrier::Barrier;
use crate::audit::reader::open_body::Opened;
use crate::audit::reader::open_body::open_page;
use crate::audit::reader::query::{Page, Paging, all, malformed, merge, record_of_hit};
use crate::audit::reader::{StoredRecord, entry};
use crate::rules::view::ControlView;

/// Maximum number of bodies that are decrypted in one batch.
const OPENED_AT_ONCE: usize = 256;
/// Time limit for building a page. After that, the page is returned with the entries found so far.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of times that candidates are fetched from the replicas for one page.
const ROUNDS_MAX: usize = 16;

/// Parses the text query. The tenant must have enabled text search.
pub(super) fn query_of(view: &ControlView, query: &EntryQuery) -> Result<Option<TextQuery>, Problem> {
    let Some(text) = &query.text else { return Ok(None) };
    let Some(name) = &query.tenant else { return Err(malformed("text search requires a tenant")) };
    if view.tenant(name).is_some_and(|tenant| !tenant.text_search()) {
        let hint = format!("enable it with `nethical tenant put {name} --text-search on`");
        return Err(malformed(format!("text search is disabled for tenant {name:?}; {hint}")));
    }
    TextQuery::parse(text).map(Some).map_err(malformed)
}

/// The result of checking one set of candidates.
struct Round {
    /// Number of candidates that were checked.
    judged: usize,
    /// The positions of the matching candidates in the candidate list.
    matching: Vec<usize>,
    /// The matching records, each with its decryption result.
    found: Vec<(StoredRecord, Opened)>,
    /// The group of the next candidate, if its body is temporarily unavailable.
    unreadable: Option<GroupId>,
}

/// Builds one page of entries whose bodies match `text`.
pub(super) async fn page(
    reader: &Arc<AuditReader>,
    paging: &Paging,
    groups: &[GroupId],
    barrier: &Barrier,
    text: &TextQuery,
) -> Result<Page, Problem> {
    let limit = paging.limit;
    let mut request = paging.request.clone();
    let mut cursor = paging.cursor.clone();
    let mut found = Vec::new();
    let mut cursors = Vec::new();
    let mut whole = Page::default();
    let mut opened = 0;
    let mut budget = PageBudget::new(PAGE_CONTENT_BYTES_MAX);
    let clock = reader.env.clock.clone();
    let until = clock.now() + TIMEOUT;
    for _ in 0..ROUNDS_MAX {
        let wanted = (TEXT_BODIES_MAX - opened).min(SEARCH_PAGE_MAX);
        request.limit = wanted as u32;
        let (responses, unsearched) = all(reader, groups, &request, &cursor.positions, barrier).await;
        whole.gaps.unsearched = unsearched;
        let candidates = merge::merge(cursor.ascending, wanted, responses.clone());
        let round = judge(reader, &candidates.hits, text, limit - found.len(), &mut budget).await?;
        // If the page filled up before all candidates were checked, merge again so that the cursor
        // points just past the last checked candidate.
        let merged = match round.judged < candidates.hits.len() {
            true => merge::merge(cursor.ascending, round.judged, responses),
            false => candidates,
        };
        opened += round.judged;
        if paging.with_cursors {
            let behind = cursor.after_each(merged.hits.iter().map(|(group, hit)| (*group, hit.leaf_index)));
            cursors.extend(round.matching.iter().filter_map(|at| behind.get(*at).cloned()));
        }
        found.extend(round.found);
        whole.gaps.unreadable.extend(round.unreadable);
        whole.more = merged.more();
        cursor.positions.extend(merged.positions);
        let is_spent = opened >= TEXT_BODIES_MAX || budget.is_exceeded() || clock.now() >= until;
        if found.len() >= limit || is_spent || !whole.more || !whole.gaps.is_empty() {
            break;
        }
    }
    sometimes!(!found.is_empty(), "a text search found records");
    let view = reader.rules.view();
    whole.cursor = cursor;
    whole.cursors = cursors;
    whole.entries =
        found.into_iter().map(|(record, opened)| entry::entry_view(reader, &view, &record, opened)).collect();
    Ok(whole)
}

/// Decrypts and checks the candidates in order, until `limit` of them match or a size limit is
/// reached. The matches are charged to `budget`.
async fn judge(
    reader: &Arc<AuditReader>,
    hits: &[(u32, nethical_audit_store::search::Hit)],
    text: &TextQuery,
    limit: usize,
    budget: &mut PageBudget,
) -> Result<Round, Problem> {
    let mut round = Round { judged: 0, matching: Vec::new(), found: Vec::new(), unreadable: None };
    for some in hits.chunks(OPENED_AT_ONCE.min(limit.saturating_mul(2)).max(1)) {
        let records =
            some.iter().map(|(group, hit)| record_of_hit(*group, hit.clone())).collect::<Result<Vec<_>, _>>()?;
        let opened = open_page(reader, &records).await;
        let is_cut = opened.len() < records.len();
        for (record, opened) in records.into_iter().zip(opened) {
            if round.found.len() >= limit {
                return Ok(round);
            }
            let is_found = match &opened {
                Opened::Body(body) => text.matches(body),
                Opened::Corrupt => true,
                Opened::Unavailable(_) => {
                    round.unreadable = Some(GroupId(record.leaf.group));
                    return Ok(round);
                }
                Opened::None | Opened::Erased | Opened::Expired => false,
            };
            if is_found {
                if !budget.admit(opened.content_bytes()) {
                    return Ok(round);
                }
                round.matching.push(round.judged);
                round.found.push((record, opened));
            }
            round.judged += 1;
        }
        if is_cut {
            break;
        }
    }
    Ok(round)
}
