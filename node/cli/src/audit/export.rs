//! `nethical audit export`: writes all matching audit entries to a file, a directory or standard
//! output, in a format that other programs can read.
//!
//! A progress file (`*.place`) next to the output records the query and the pagination cursor. The
//! progress file is updated after each page of entries or, for an export to a directory, after each
//! Parquet file. If the export is interrupted or run again later, it resumes from that cursor, so
//! no entry is skipped or written twice.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};

use nethical_protocol::api::{EntryPage, GetVerifierKeys, LostRecords};

use super::EndpointArgs;
use super::query::{FilterArgs, Pages};
use crate::output::{self, Format};

pub mod columns;

use lines::Lines;
use parts::Parts;
use progress::{ExportProgress, ExportQuery, MEANT};
#[cfg(test)]
mod entries;
pub mod lines;
pub mod ocsf;
pub mod parts;
pub mod progress;
pub mod sheet;

/// Number of entries to request per page.
const PAGE: usize = 500;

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
pub enum Form {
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
    #[arg(long, value_enum, default_value_t = Form::Ndjson)]
    file_format: Form,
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
    Lines { lines: Lines, progress: ExportProgress, form: Form, cluster: String },
    Parts(Parts),
}

/// Runs `nethical audit export`. The oldest entries are exported first, so that a later run can
/// append newer entries.
pub async fn run(mut args: ExportArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let cluster = admin.call(GetVerifierKeys {}).await?.cluster;
    let mut sink = Sink::open(&args, cluster)?;
    take_times(&mut args.filter, &sink.progress().query);
    let before = sink.entries();
    let cursor = sink.progress().cursor.clone();
    let mut pages = Pages::new(admin, &args.filter, "asc", PAGE, cursor);
    let spinner = output::spinner("exporting");
    let mut lost = Vec::new();
    let all = write_all(&mut pages, &mut sink, &mut lost, &spinner).await;
    // Write out the pages already fetched, even if a node or partition has since failed.
    let kept = sink.finish();
    spinner.finish_and_clear();
    output::warn_of_lost(&lost);
    let is_read = all?;
    kept?;
    if is_read && sink.entries() == 0 {
        pages.explain_empty().await;
    }
    if is_read { print_summary(sink.progress(), before, format) } else { Ok(()) }
}

/// Fetches and writes all pages, and sets `lost` to the records that no export can contain. Returns
/// `false` if the output was closed.
async fn write_all(
    pages: &mut Pages,
    sink: &mut Sink,
    lost: &mut Vec<LostRecords>,
    spinner: &ProgressBar,
) -> anyhow::Result<bool> {
    loop {
        let page = pages.next().await?;
        lost.clone_from(&page.lost_records);
        if !sink.take(&page)? {
            return Ok(false);
        }
        spinner.set_message(format!("exporting: {} entries", sink.entries()));
        // If a partition stays missing, this fails, and a later run fetches its entries.
        if !pages.has_more(&page).await? {
            return Ok(true);
        }
    }
}

fn print_summary(progress: &ExportProgress, before: u64, format: Format) -> anyhow::Result<()> {
    let cursor = progress.cursor.as_deref().unwrap_or_default();
    let ExportProgress { entries, bytes, parts, .. } = *progress;
    match format {
        Format::Json => output::remark(&serde_json::to_string(&Summary { entries, bytes, parts, cursor })?),
        Format::Table => {
            let parts = parts.map(|parts| format!(" in {parts} parts")).unwrap_or_default();
            output::remark(&format!(
                "exported {} entries, {entries} in total{parts}; cursor {cursor}",
                entries - before
            ));
        }
    }
    Ok(())
}

fn query_of(args: &ExportArgs) -> ExportQuery {
    let form = args.file_format.to_possible_value().expect("no form is hidden").get_name().to_owned();
    let mut question = args.filter.query();
    question.push(("file-format".to_owned(), form));
    // Store times as the user typed them, so that a later run with `--since 7d` is recognized as
    // the same export.
    question.retain(|(key, _)| key != "from" && key != "to");
    for (name, time) in args.filter.clone().times() {
        question.push((name.to_owned(), time.text.clone()));
        question.extend(time.moves.then(|| (format!("{name}{MEANT}"), time.at_ns.to_string())));
    }
    question
}

/// Replaces relative times such as `7d` with the absolute times that the first run resolved them
/// to. The saved cursor is only valid for that time range.
fn take_times(filter: &mut FilterArgs, question: &ExportQuery) {
    for (name, time) in filter.times() {
        let meant = question.iter().find(|(key, _)| key.strip_suffix(MEANT) == Some(name));
        time.at_ns = meant.and_then(|(_, at_ns)| at_ns.parse().ok()).unwrap_or(time.at_ns);
    }
}

impl Sink {
    fn open(args: &ExportArgs, cluster: String) -> anyhow::Result<Self> {
        let query = query_of(args);
        let form = args.file_format;
        if form == Form::Parquet {
            let dir = args.out.as_deref().unwrap_or(Path::new("."));
            return Parts::open(dir, query).map(Self::Parts);
        }
        let (lines, progress) = match &args.out {
            Some(path) => Lines::open(path, query)?,
            None => {
                (Lines::Standard, ExportProgress { query, cursor: args.cursor.clone(), ..ExportProgress::default() })
            }
        };
        Ok(Self::Lines { lines, progress, form, cluster })
    }

    /// Writes or buffers a page of entries. Returns `false` if the output is closed.
    fn take(&mut self, page: &EntryPage) -> anyhow::Result<bool> {
        match self {
            Self::Parts(parts) => parts.take(&page.entries, &page.cursor).map(|()| true),
            Self::Lines { lines, progress, form, cluster } => {
                let text = lines::format(&page.entries, *form, cluster, progress.bytes == 0)?;
                progress.cursor = Some(page.cursor.clone());
                progress.bytes += text.len() as u64;
                progress.entries += page.entries.len() as u64;
                lines.take(&text, progress)
            }
        }
    }

    /// Writes the entries that are still buffered in memory.
    fn finish(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Parts(parts) => parts.write(),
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
            Self::Parts(parts) => &parts.kept,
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
        ExportProgress { query: query_of(&first), ..ExportProgress::default() }.save(&file).expect("kept");
        let mut later = Line::parse_from(["x", "--since", "7d"]).export;
        assert_ne!(later.filter.query(), first.filter.query(), "the clock goes on");
        let progress =
            ExportProgress::read(&file, &of, &query_of(&later)).expect("the same question").expect("a place");
        take_times(&mut later.filter, &progress.query);
        assert_eq!(later.filter.query(), first.filter.query());
        let other = Line::parse_from(["x", "--since", "8d"]).export;
        assert!(ExportProgress::read(&file, &of, &query_of(&other)).is_err());
    }
}
