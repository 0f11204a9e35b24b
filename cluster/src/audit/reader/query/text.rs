//! Pages of entries whose bodies match a text query. Finds candidates as usual, lets the leaders of
//! their groups decrypt them, and keeps those that [`TextQuery::matches`] accepts.
//!
//! Indexes only suggest candidates, so a missing, outdated or damaged index costs time but does not
//! change the result. Erased and expired bodies are never found. A body that cannot be decrypted
//! now is returned and marked, never skipped. Each page is bounded in bodies and returns its
//! position.

use std::sync::Arc;
use std::time::Duration;

use nethical_audit_store::text::words::TextQuery;
use nethical_protocol::api::{EntryPage, EntryQuery};
use nethical_protocol::error::Problem;
use nethical_protocol::limits::{SEARCH_PAGE_MAX, TEXT_BODIES_MAX};
use nethical_protocol::sometimes;

use crate::audit::reader::AuditReader;
use crate::audit::reader::open_body::Opened;
use crate::audit::reader::open_body::open_all;
use crate::audit::reader::query::{Page, all, malformed, merge, record_of_hit};
use crate::audit::reader::{StoredRecord, entry};
use crate::rules::view::ControlView;

/// Number of bodies decrypted at once.
const OPENED_AT_ONCE: usize = 256;
/// Time limit for a page. After it, the page returns its current position.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of rounds of asking replicas for one page.
const ROUNDS_MAX: usize = 16;

/// Parses the text query. The tenant must have enabled text search.
pub(super) fn query_of(view: &ControlView, query: &EntryQuery) -> Result<Option<TextQuery>, Problem> {
    let Some(text) = &query.text else { return Ok(None) };
    let Some(name) = &query.tenant else { return Err(malformed("text is searched within a tenant: give both")) };
    if view.tenant(name).is_some_and(|tenant| !tenant.text_search()) {
        let hint = format!("`nethical tenant put {name} --text-search on` turns it on");
        return Err(malformed(format!("tenant {name:?} has no text search; {hint}")));
    }
    TextQuery::parse(text).map(Some).map_err(malformed)
}

/// Result of one round.
struct Round {
    /// Number of checked candidates.
    judged: usize,
    /// Places of the matching candidates.
    matching: Vec<usize>,
    /// Records that match or could not be checked, with their opened bodies.
    found: Vec<(StoredRecord, Opened)>,
}

/// Creates one page.
pub(super) async fn page(
    reader: &Arc<AuditReader>,
    view: &ControlView,
    page: Page,
    text: &TextQuery,
) -> Result<EntryPage, Problem> {
    let Page { groups, mut request, mut cursor, limit, with_cursors } = page;
    let mut found = Vec::new();
    let mut cursors = Vec::new();
    let mut whole = EntryPage::default();
    let mut opened = 0;
    let clock = reader.env.clock.clone();
    let until = clock.now() + TIMEOUT;
    for _ in 0..ROUNDS_MAX {
        let wanted = (TEXT_BODIES_MAX - opened).min(SEARCH_PAGE_MAX);
        request.limit = wanted as u32;
        let (responses, missing_partitions) = all(reader, &groups, &request, &cursor.positions).await;
        whole.missing_partitions = missing_partitions;
        let candidates = merge::merge(cursor.ascending, wanted, responses.clone());
        let round = judge(reader, &candidates.hits, text, limit - found.len()).await?;
        // If the page is full before all candidates were checked, groups continue after the last
        // checked one.
        let merged = match round.judged < candidates.hits.len() {
            true => merge::merge(cursor.ascending, round.judged, responses),
            false => candidates,
        };
        opened += round.judged;
        if with_cursors {
            let behind = cursor.after_each(merged.hits.iter().map(|(group, hit)| (*group, hit.leaf_index)));
            cursors.extend(round.matching.iter().filter_map(|at| behind.get(*at).cloned()));
        }
        found.extend(round.found);
        cursor.positions.extend(merged.positions);
        whole.more = merged.more;
        let is_spent = opened >= TEXT_BODIES_MAX || clock.now() >= until;
        if found.len() >= limit || is_spent || !merged.more || !whole.missing_partitions.is_empty() {
            break;
        }
    }
    sometimes!(!found.is_empty(), "entries were found by their words");
    whole.cursor = cursor.to_text();
    if let Some(last) = cursors.last_mut() {
        last.clone_from(&whole.cursor);
    }
    whole.cursors = cursors;
    whole.entries =
        found.into_iter().map(|(record, opened)| entry::entry_view(reader, view, &record, opened)).collect();
    Ok(whole)
}

/// Opens candidates in order until `limit` of them match.
async fn judge(
    reader: &Arc<AuditReader>,
    hits: &[(u32, nethical_audit_store::search::Hit)],
    text: &TextQuery,
    limit: usize,
) -> Result<Round, Problem> {
    let mut round = Round { judged: 0, matching: Vec::new(), found: Vec::new() };
    for some in hits.chunks(OPENED_AT_ONCE.min(limit.saturating_mul(2)).max(1)) {
        let records =
            some.iter().map(|(group, hit)| record_of_hit(*group, hit.clone())).collect::<Result<Vec<_>, _>>()?;
        let opened = open_all(reader, &records).await;
        for (record, opened) in records.into_iter().zip(opened) {
            if round.found.len() >= limit {
                return Ok(round);
            }
            let is_found = match &opened {
                Opened::Body(body) => text.matches(body),
                Opened::Unavailable(_) => true,
                Opened::None | Opened::Erased | Opened::Expired => false,
            };
            if is_found {
                round.matching.push(round.judged);
                round.found.push((record, opened));
            }
            round.judged += 1;
        }
    }
    Ok(round)
}
