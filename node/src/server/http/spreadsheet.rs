//! Serves audit entries as CSV, using the same writer as `nethical audit export`.

use nethical_cli::audit::export::sheet;
use nethical_protocol::api::{EntryQuery, EntryView, ListEntries};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::SEARCH_PAGE_MAX;
use nethical_protocol::time::absolute;

use super::call::{Call, Handled, Reply};
use super::endpoint::endpoints;
use super::mask;

/// Maximum number of pages of entries in a response to a request without a `limit`.
const PAGES_MAX: usize = 20;
/// The size after which no further page is added to a response.
const TEXT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Prefix of a cursor that has passed the period's own entries, and continues with the adjustments
/// that were recorded later.
const LATER: &str = "later.";

endpoints! {
    "audit";

    /// Get a page of audit entries as CSV.
    ///
    /// A model call is one row, with its tokens and cost, and appears once it has been charged. The
    /// column `usd` adds up to the spending in `GET /v1/stats` between the same `from` and `to`. A
    /// filter other than by tenant, agent, user, home, partition or time selects single entries instead,
    /// so the cost of a call may then be missing. Without such a filter, `from` and `to` select
    /// adjustments by their effective time, and those that were recorded after `to` come last.
    ///
    /// The parameters are the same as for `GET /v1/audit/entries`, except that a page covers up to
    /// 20,000 entries by default. Every page starts with a header
    /// row. If there is another page, the `Nethical-Next-Cursor` header contains its cursor. The
    /// request fails if this node cannot read one of the partitions. The `Nethical-Lost-Records`
    /// header counts the permanently lost records that may have matched, if there are any.
    ListEntriesCsv: GET "/v1/audit/entries.csv" None, Read => entries,
        |description| {
            description.query::<EntryQuery>().response::<String>("200", "text/csv", "One row per call or entry.");
            description.response_headers(200, &["Nethical-Next-Cursor", "Nethical-Lost-Records"]);
        };
}

/// Handles `GET /v1/audit/entries.csv`.
pub async fn entries(call: Call) -> Handled {
    let mut query: EntryQuery = call.query()?;
    let pages_max = if query.limit.is_some() { 1 } else { PAGES_MAX };
    query.limit = query.limit.or(Some(SEARCH_PAGE_MAX));
    let is_spending = selects_whole_calls(&query);
    let write = if is_spending { sheet::write_calls } else { sheet::write };

    let mut text = String::new();
    let mut lost: u64 = 0;
    for _ in 0..pages_max {
        let later = later_adjustments(&query).filter(|_| is_spending);
        let is_later = later.is_some();
        let mut page = call.api.call(ListEntries { query: later.unwrap_or_else(|| query.clone()) }).await?;
        if !page.missing_partitions.is_empty() {
            let detail = format!(
                "the audit records of partitions {:?} cannot be read from this node, so nothing was exported; \
                retry, or use another node",
                page.missing_partitions
            );
            return Err(Problem::new(Code::NotReady, detail));
        }
        if is_spending {
            page.entries.retain(|entry| !is_backdated_before(entry, query.from_ns.unwrap_or(0)));
        }
        if call.server.cookies.session(&call.headers).is_some() {
            mask::response(&mut page);
        }

        let rows = write(&page.entries, text.is_empty());
        text += &rows.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        lost = lost.max(page.lost_records.iter().map(|lost| lost.last - lost.first + 1).sum());
        query.cursor = if is_later {
            page.more.then(|| format!("{LATER}{}", page.cursor))
        } else if page.more {
            Some(page.cursor)
        } else {
            (is_spending && query.to_ns.is_some()).then(|| LATER.to_owned())
        };
        if query.cursor.is_none() || text.len() >= TEXT_BYTES_MAX {
            break;
        }
    }

    let mut reply = Reply::text("text/csv; charset=utf-8", text);
    if lost > 0 {
        reply = reply.header("nethical-lost-records", &lost.to_string());
    }
    Ok(match &query.cursor {
        Some(cursor) => reply.header("nethical-next-cursor", cursor),
        None => reply,
    })
}

/// Returns the query for the adjustments that were recorded after the period but take effect before
/// its end, if the cursor has reached them.
fn later_adjustments(query: &EntryQuery) -> Option<EntryQuery> {
    let cursor = query.cursor.as_deref()?.strip_prefix(LATER)?;
    let end_ns = query.to_ns?;
    Some(EntryQuery {
        kind: Some("charge".to_owned()),
        from_ns: Some(end_ns),
        to_ns: None,
        effective_before_ns: Some(end_ns),
        cursor: (!cursor.is_empty()).then(|| cursor.to_owned()),
        ..query.clone()
    })
}

fn is_backdated_before(entry: &EntryView, start_ns: u64) -> bool {
    entry.details.effective_at.as_deref().and_then(absolute).is_some_and(|at_ns| at_ns < start_ns)
}

/// Returns `true` if the query's filters treat a decision and its settlement alike.
fn selects_whole_calls(query: &EntryQuery) -> bool {
    let texts = [&query.kind, &query.verdict, &query.session, &query.tool, &query.rule, &query.text];
    texts.iter().all(|text| text.is_none())
        && query.risk_min.is_none()
        && query.risk_max.is_none()
        && !query.observed
        && !query.estimated
}
