//! `nethical audit export`: writes all matching audit entries to a file, a directory or standard
//! output, in a format that other programs can read.
//!
//! A progress file (`*.progress`) next to the output records the query and the pagination cursor.
//! The progress file is updated after each page of entries or, for an export to a directory, after
//! each Parquet file. If the export is interrupted or run again later, it resumes from that cursor,
//! so no entry is skipped or written twice.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};

use nethical_protocol::api::{EntryPage, GetVerifierKeys, LostRecords};

use super::EndpointArgs;
use super::query::{FilterArgs, Pager};
use crate::output::{self, Format};

mod columns;

use lines::LineWriter;
use parts::PartWriter;
use progress::{ExportProgress, ExportQuery, RESOLVED_TIME_SUFFIX};
pub mod csv_rows;
#[cfg(test)]
mod entries;
mod lines;
mod ocsf;
mod parts;
mod progress;

/// Number of entries to request per page.
const PAGE_ENTRIES: usize = 500;

/// The description and examples at the end of `nethical audit export --help`.
pub const EXAMPLES: &str = "Writes the oldest audit records first. To resume an export or append new records, run the \
    command again with the same --out. The progress is saved in FILE.progress or DIR/export.progress. \
    A relative time such as `--since 7d` keeps the value that it had in the first run.\n\n\
    Parquet is written as a directory of files with about 50,000 records each. A file appears only when it is \
    complete.\n\n\
    Examples:\n  nethical audit export --out trail.ndjson\n  \
    nethical audit export --tenant airline --file-format csv --out airline.csv\n  \
    nethical audit export --file-format ocsf --out trail.ocsf\n  \
    nethical audit export --file-format parquet --out trail && duckdb -c \"FROM 'trail/*.parquet'\"";

/// The format of exported audit records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileFormat {
    /// One JSON object per line, in the format of `audit query -o json`.
    Ndjson,
    /// CSV with a header row, escaped so that it is safe to open in a spreadsheet.
    Csv,
    /// One event per line, in the Open Cybersecurity Schema Framework format (OCSF 1.9.0, event
    /// class "API Activity").
    Ocsf,
    /// A directory of Parquet files, with one row per audit record. Requires --out.
    Parquet,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// File or directory to write to. Defaults to standard output. If the file or directory
    /// contains an earlier export, that export is resumed.
    #[arg(long, value_name = "FILE|DIR", required_if_eq("file_format", "parquet"))]
    out: Option<PathBuf>,
    /// File format in which to export the audit records.
    #[arg(long, value_enum, default_value_t = FileFormat::Ndjson)]
    file_format: FileFormat,
    /// Resume an earlier export to standard output, from the cursor (position) that it printed. An
    /// export with --out saves its own position, so it does not use this option.
    #[arg(long, conflicts_with = "out")]
    cursor: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The summary that `audit export` prints to standard error when it finishes.
#[derive(Debug, Serialize)]
struct Summary<'a> {
    entries: u64,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    parts: Option<u32>,
    cursor: &'a str,
}

/// The destination of an export, together with its progress.
enum Sink {
    Lines { lines: LineWriter, progress: ExportProgress, file_format: FileFormat, cluster: String },
    Parts(PartWriter),
}

/// Runs `nethical audit export`. The oldest entries are exported first, so that a later run can
/// append newer entries.
pub async fn run(mut args: ExportArgs, format: Format) -> anyhow::Result<()> {
    args.filter.resolve_tenant(&args.endpoint)?;
    let admin = args.endpoint.connect()?;
    let cluster = admin.call(GetVerifierKeys {}).await?.cluster;
    let mut sink = Sink::open(&args, cluster)?;
    restore_relative_times(&mut args.filter, &sink.progress().query);
    let entries_before = sink.entries();
    let cursor = sink.progress().cursor.clone();
    let mut pages = Pager::new(admin, &args.filter, "asc", PAGE_ENTRIES, cursor);

    let spinner = output::spinner("exporting");
    let mut lost = Vec::new();
    let write_result = write_all(&mut pages, &mut sink, &mut lost, &spinner).await;
    // Write out the pages already fetched, even if a node or partition has since failed.
    let finish_result = sink.finish();
    spinner.finish_and_clear();
    output::warn_of_lost_records(&lost);

    let is_complete = write_result?;
    finish_result?;
    if !is_complete {
        // The reader of standard output, such as `head`, has closed it.
        return Ok(());
    }
    if sink.entries() == 0 {
        pages.explain_empty().await;
    }
    print_summary(sink.progress(), entries_before, format)
}

/// Fetches and writes all pages, and sets `lost` to the records that no export can contain. Returns
/// `false` if the output was closed.
async fn write_all(
    pages: &mut Pager,
    sink: &mut Sink,
    lost: &mut Vec<LostRecords>,
    spinner: &ProgressBar,
) -> anyhow::Result<bool> {
    loop {
        let page = pages.next().await?;
        lost.clone_from(&page.lost_records);
        if !sink.write_page(&page)? {
            return Ok(false);
        }
        spinner.set_message(format!("exporting: {} entries", sink.entries()));
        // If a partition stays missing, this fails, and a later run fetches its entries.
        if !pages.has_more(&page).await? {
            return Ok(true);
        }
    }
}

fn print_summary(progress: &ExportProgress, entries_before: u64, format: Format) -> anyhow::Result<()> {
    let cursor = progress.cursor.as_deref().unwrap_or_default();
    let ExportProgress { entries, bytes, parts, .. } = *progress;
    match format {
        Format::Json => output::eprint_line(&serde_json::to_string(&Summary { entries, bytes, parts, cursor })?),
        Format::Table => {
            let parts = parts.map(|parts| format!(" in {parts} parts")).unwrap_or_default();
            output::eprint_line(&format!(
                "exported {} entries, {entries} in total{parts}; cursor {cursor}",
                entries - entries_before
            ));
        }
    }
    Ok(())
}

/// Returns the options that identify an export. A later run resumes it only if they are the same.
fn export_query(args: &ExportArgs) -> ExportQuery {
    let file_format = args.file_format.to_possible_value().expect("no form is hidden").get_name().to_owned();
    let mut query = args.filter.query_parameters();
    query.push(("file-format".to_owned(), file_format));
    // Store times as the user typed them, so that a later run with `--since 7d` is recognized as
    // the same export.
    query.retain(|(key, _)| key != "from" && key != "to");
    for (name, time) in args.filter.clone().times_mut() {
        query.push((name.to_owned(), time.text.clone()));
        query.extend(time.is_relative.then(|| (format!("{name}{RESOLVED_TIME_SUFFIX}"), time.at_ns.to_string())));
    }
    query
}

/// Replaces relative times such as `7d` with the absolute times that the first run resolved them
/// to. The saved cursor is only valid for that time range.
fn restore_relative_times(filter: &mut FilterArgs, query: &ExportQuery) {
    for (name, time) in filter.times_mut() {
        let saved_time = query.iter().find(|(key, _)| key.strip_suffix(RESOLVED_TIME_SUFFIX) == Some(name));
        time.at_ns = saved_time.and_then(|(_, at_ns)| at_ns.parse().ok()).unwrap_or(time.at_ns);
    }
}

impl Sink {
    fn open(args: &ExportArgs, cluster: String) -> anyhow::Result<Self> {
        let query = export_query(args);
        let file_format = args.file_format;
        if file_format == FileFormat::Parquet {
            let dir = args.out.as_deref().unwrap_or(Path::new("."));
            return PartWriter::open(dir, query).map(Self::Parts);
        }
        let (lines, progress) = match &args.out {
            Some(path) => LineWriter::open(path, query)?,
            None => {
                (LineWriter::Stdout, ExportProgress { query, cursor: args.cursor.clone(), ..ExportProgress::default() })
            }
        };
        Ok(Self::Lines { lines, progress, file_format, cluster })
    }

    /// Writes or buffers a page of entries. Returns `false` if the output is closed.
    fn write_page(&mut self, page: &EntryPage) -> anyhow::Result<bool> {
        match self {
            Self::Parts(parts) => parts.push_page(&page.entries, &page.cursor).map(|()| true),
            Self::Lines { lines, progress, file_format, cluster } => {
                let text = lines::format_page(&page.entries, *file_format, cluster, progress.bytes == 0)?;
                progress.cursor = Some(page.cursor.clone());
                progress.bytes += text.len() as u64;
                progress.entries += page.entries.len() as u64;
                lines.write_page(&text, progress)
            }
        }
    }

    /// Writes the entries that are still buffered in memory.
    fn finish(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Parts(parts) => parts.write_part(),
            Self::Lines { .. } => Ok(()),
        }
    }

    fn entries(&self) -> u64 {
        match self {
            Self::Parts(parts) => parts.entries(),
            Self::Lines { progress, .. } => progress.entries,
        }
    }

    fn progress(&self) -> &ExportProgress {
        match self {
            Self::Parts(parts) => &parts.saved_progress,
            Self::Lines { progress, .. } => progress,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        export: ExportArgs,
    }

    #[test]
    fn a_resumed_export_resolves_relative_times_as_its_first_run_did() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("trail.progress");
        let of = dir.path().join("trail");
        let first = Line::parse_from(["x", "--since", "7d"]).export;
        ExportProgress { query: export_query(&first), ..ExportProgress::default() }.save(&file).expect("kept");
        let mut later = Line::parse_from(["x", "--since", "7d"]).export;
        assert_ne!(later.filter.query_parameters(), first.filter.query_parameters(), "the clock goes on");
        let progress =
            ExportProgress::read(&file, &of, &export_query(&later)).expect("the same question").expect("a place");
        restore_relative_times(&mut later.filter, &progress.query);
        assert_eq!(later.filter.query_parameters(), first.filter.query_parameters());
        let other = Line::parse_from(["x", "--since", "8d"]).export;
        assert!(ExportProgress::read(&file, &of, &export_query(&other)).is_err());
    }
}
