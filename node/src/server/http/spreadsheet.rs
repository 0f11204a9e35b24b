//! Serves audit entries as CSV, using the same writer as `nethical audit export`.

use nethical_cli::audit::export::sheet;
use nethical_protocol::api::{EntryQuery, ListEntries};
use nethical_protocol::error::{Code, Problem};

use super::call::{Call, Handled, Reply};
use super::endpoint::endpoints;
use super::mask;

endpoints! {
    "audit";

    /// Get a page of audit entries as CSV.
    ///
    /// The parameters are the same as for `GET /v1/audit/entries`. Every page starts with a header
    /// row. If there is another page, the `Nethical-Next-Cursor` header contains its cursor. The
    /// request fails if this node cannot read one of the partitions. The `Nethical-Lost-Records`
    /// header counts the permanently lost records that may have matched, if there are any.
    ListEntriesCsv: GET "/v1/audit/entries.csv" None, Read => entries,
        |description| {
            description.query::<EntryQuery>().response::<String>("200", "text/csv", "One row per entry.");
            description.response_headers(200, &["Nethical-Next-Cursor", "Nethical-Lost-Records"]);
        };
}

/// Handles `GET /v1/audit/entries.csv`.
pub async fn entries(call: Call) -> Handled {
    let query: EntryQuery = call.query()?;
    let mut page = call.api.call(ListEntries { query }).await?;
    if !page.missing_partitions.is_empty() {
        let detail = format!(
            "the audit records of partitions {:?} cannot be read from this node, so nothing was exported; \
                retry, or use another node",
            page.missing_partitions
        );
        return Err(Problem::new(Code::NotReady, detail));
    }
    if call.server.cookies.session(&call.headers).is_some() {
        mask::response(&mut page);
    }

    let text = sheet::write(&page.entries, true).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let mut reply = Reply::text("text/csv; charset=utf-8", text);
    let lost: u64 = page.lost_records.iter().map(|lost| lost.last - lost.first + 1).sum();
    if lost > 0 {
        reply = reply.header("nethical-lost-records", &lost.to_string());
    }
    Ok(if page.more { reply.header("nethical-next-cursor", &page.cursor) } else { reply })
}
