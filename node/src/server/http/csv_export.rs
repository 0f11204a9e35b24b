//! Serves audit entries as CSV, using the same writer as `nethical audit export`.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::Version;
use bytes::Bytes;
use futures::{StreamExt, stream};

use nethical_cli::audit::export::csv_rows;
use nethical_protocol::api::{EntryQuery, EntryView, ListEntries};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::limits::SEARCH_PAGE_MAX;
use nethical_protocol::time::parse_timestamp;

use super::call::{Call, HandlerResult, Reply};
use super::endpoint::endpoints;
use super::mask;
use crate::server::admission::connections::{BufferGuard, PendingResponseGuard};

const CONTENT_TYPE: &str = "text/csv; charset=utf-8";
/// Prefix of a cursor that has passed the period's own entries, and continues with the adjustments
/// that were recorded later.
const ADJUSTMENTS_CURSOR_PREFIX: &str = "later.";
/// The pauses before the retries of a page, in milliseconds. Once the response has started, the client
/// could only retry the whole export.
const RETRY_PAUSES_MS: [u64; 3] = [100, 500, 2_000];

endpoints! {
    "audit";

    /// Get audit entries as CSV.
    ///
    /// A model call is one row, with its tokens and cost, and appears once it has been charged. The
    /// column `usd` adds up to the spending in `GET /v1/stats` between the same `from` and `to`. A
    /// filter other than by tenant, agent, user, home, partition or time selects single entries instead,
    /// so the cost of a call may then be missing. Without such a filter, `from` and `to` select
    /// adjustments by their effective time, and those that were recorded after `to` come last.
    ///
    /// The parameters are the same as for `GET /v1/audit/entries`. Without `limit`, the response
    /// streams all matching entries. If the export fails midway, the transfer is aborted, so that the
    /// HTTP client reports an error.
    ///
    /// With `limit`, the response is one page. Every page starts with a header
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
pub async fn entries(call: Call) -> HandlerResult {
    let mut query: EntryQuery = call.query()?;
    let is_paged = query.limit.is_some();
    query.limit = query.limit.or(Some(SEARCH_PAGE_MAX));
    let mut export = Export { _busy: call.connection_info.permit.mark_busy(), call, query };

    // Read the first page before responding, so that its errors get an HTTP status.
    let Page { rows, lost_records } = export.read_page(true).await?;
    let reply = match export.query.cursor.clone() {
        None => Reply::text(CONTENT_TYPE, rows),
        Some(cursor) if is_paged => Reply::text(CONTENT_TYPE, rows).header("nethical-next-cursor", &cursor),
        Some(_) if export.call.version == Version::HTTP_10 => {
            let detail = "HTTP/1.0 cannot report an incomplete export; use HTTP/1.1, also between any proxy \
                and this node, or set `limit` to read pages";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }
        Some(_) => {
            let first = stream::iter([export.chunk(rows)]);
            let chunks = first.chain(stream::try_unfold(export, Export::next_chunk));
            Reply::text(CONTENT_TYPE, Body::from_stream(chunks)).header("x-accel-buffering", "no")
        }
    };
    Ok(if lost_records > 0 { reply.header("nethical-lost-records", &lost_records.to_string()) } else { reply })
}

/// An export in progress. It holds one of its tenant's read permits only while it reads a page.
struct Export {
    call: Call,
    /// The query for the next page. It has no cursor after the last page.
    query: EntryQuery,
    _busy: PendingResponseGuard,
}

struct Page {
    rows: String,
    /// Number of permanently lost records that may have matched the whole query.
    lost_records: u64,
}

/// Rows that count against the listener's memory limit until they are sent.
struct Chunk {
    rows: String,
    _buffered: BufferGuard,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        self.rows.as_bytes()
    }
}

impl Export {
    /// Returns the next part of the response, or `None` at its end. An error aborts the transfer.
    async fn next_chunk(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.query.cursor.is_none() {
            return Ok(None);
        }

        // Read in a separate task. The body is not polled while the client does not read, so a slow
        // client could otherwise keep a permit or a lock of the audit store.
        let scope = self.call.connection_info.scope.clone();
        let task = scope.spawn(async move {
            let chunk = self.read_chunk().await;
            (chunk, self)
        });
        let (chunk, export) = task.await.map_err(io::Error::other)?;
        Ok(Some((chunk?, export)))
    }

    /// Reads a further page, and retries after temporary errors.
    async fn read_chunk(&mut self) -> io::Result<Bytes> {
        let clock = self.call.server.admission.clock.clone();
        let mut result = self.read_charged_page().await;
        for pause_ms in RETRY_PAUSES_MS {
            if !result.as_ref().is_err_and(|problem| matches!(problem.code.class(), Class::Retry | Class::Unknown)) {
                break;
            }
            clock.sleep(Duration::from_millis(pause_ms)).await;
            result = self.read_charged_page().await;
        }

        let page = result.map_err(|problem| {
            let request_id = self.call.api.correlation_id();
            tracing::warn!(%request_id, %problem, "aborted a CSV export");
            io::Error::other(problem.detail)
        })?;
        self.chunk(page.rows)
    }

    /// Reads a further page, and charges its CPU time to the caller like that of a request.
    async fn read_charged_page(&mut self) -> Result<Page, Problem> {
        let api = self.call.api.next_request();
        api.set_correlation_id(self.call.api.correlation_id());
        let work = Box::pin(async {
            api.throttle().await?;
            self.read_page(false).await
        });
        let page = api.run(None, work).await?;
        api.charge_response(page.rows.len() as u64);
        Ok(page)
    }

    fn chunk(&self, rows: String) -> io::Result<Bytes> {
        let buffered = self.call.connection_info.permit.track_buffer(rows.len()).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(Bytes::from_owner(Chunk { rows, _buffered: buffered }))
    }

    /// Reads one page and advances the cursor. `with_header` adds the header row.
    ///
    /// An export of spending has one row per call. If it has an end time, it has two phases: first
    /// the entries of the period, and then the adjustments that were recorded later but take effect
    /// within it.
    async fn read_page(&mut self, with_header: bool) -> Result<Page, Problem> {
        let Self { call, query, .. } = self;
        let is_spending = selects_whole_calls(query);
        let adjustments_query = later_adjustments(query).filter(|_| is_spending);
        let is_in_adjustments = adjustments_query.is_some();
        let mut page = call.api.call(ListEntries { query: adjustments_query.unwrap_or_else(|| query.clone()) }).await?;
        if !page.discarded_records.is_empty() {
            let detail = "a restore has discarded records that earlier pages of this export may contain; start \
                again without a cursor";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }
        if !page.missing_partitions.is_empty() {
            let detail = format!(
                "the audit records of partitions {:?} cannot be read from this node, so the export failed; \
                retry, or use another node",
                page.missing_partitions
            );
            return Err(Problem::new(Code::NotReady, detail));
        }

        // An adjustment that takes effect before the period belongs to an earlier export.
        if is_spending {
            page.entries.retain(|entry| !is_backdated_before(entry, query.from_ns.unwrap_or(0)));
        }
        if call.server.session(&call.headers).is_some() {
            mask::response(&mut page);
        }

        let write = if is_spending { csv_rows::write_calls } else { csv_rows::write };
        let rows =
            write(&page.entries, with_header).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        let lost_records = page.lost_records.iter().map(|lost| lost.last - lost.first + 1).sum();

        query.cursor = if is_in_adjustments {
            page.more.then(|| format!("{ADJUSTMENTS_CURSOR_PREFIX}{}", page.cursor))
        } else if page.more {
            Some(page.cursor)
        } else {
            // The period's own entries are complete, so the second phase follows, if there is one.
            (is_spending && query.to_ns.is_some()).then(|| ADJUSTMENTS_CURSOR_PREFIX.to_owned())
        };
        Ok(Page { rows, lost_records })
    }
}

/// Returns the query for the adjustments that were recorded after the period but take effect before
/// its end, if the cursor has reached them.
fn later_adjustments(query: &EntryQuery) -> Option<EntryQuery> {
    let cursor = query.cursor.as_deref()?.strip_prefix(ADJUSTMENTS_CURSOR_PREFIX)?;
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
    entry.details.effective_at.as_deref().and_then(parse_timestamp).is_some_and(|at_ns| at_ns < start_ns)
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
