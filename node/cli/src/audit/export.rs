//! `nethical audit export`: writes every matching entry to a file, a directory or standard output,
//! in a format that other programs read.
//!
//! A place file beside the output records the query and the cluster's cursor. It is written after
//! each page of a file or each part of a directory. An export that was interrupted, or that is run
//! again later, continues there: no entry is missing and none is written twice.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};

use nethical_protocol::api::{EntryPage, GetVerifierKeys};

use super::EndpointArgs;
use super::query::{FilterArgs, Pages, complete};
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

/// Number of entries of a page.
const PAGE: usize = 500;

/// The examples below `nethical audit export --help`.
pub const EXAMPLES: &str = "Writes the oldest entries first. Run it again with the same --out, and it continues where it \
    ended. FILE.place or DIR/export.place remembers the place, and what `--since 7d` meant the first \
    time.\n\n\
    Parquet becomes a directory of parts with about 50,000 entries each. A part appears once it is \
    complete.\n\n\
    Examples:\n  nethical audit export --out trail.ndjson\n  \
    nethical audit export --tenant airline --lines csv --out airline.csv\n  \
    nethical audit export --lines ocsf --out trail.ocsf\n  \
    nethical audit export --lines parquet --out trail && duckdb -c \"FROM 'trail/*.parquet'\"";

/// The format of exported entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Form {
    /// One entry a line, as `audit query -o json` prints it.
    Ndjson,
    /// One row a line, with a header, safe to open in a spreadsheet.
    Csv,
    /// One OCSF 1.9.0 event a line, class API Activity.
    Ocsf,
    /// One row of a Parquet file. Needs --out, which is then a directory.
    Parquet,
}

#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// File or directory to write; standard output if omitted. An export that is there already is
    /// continued.
    #[arg(long, value_name = "FILE|DIR", required_if_eq("lines", "parquet"))]
    out: Option<PathBuf>,
    /// Format of the entries.
    #[arg(long, value_enum, default_value_t = Form::Ndjson)]
    lines: Form,
    /// Continue after this cursor (standard output only; a file remembers its own).
    #[arg(long, conflicts_with = "out")]
    cursor: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The summary that `audit export` prints to standard error at its end.
#[derive(Debug, Serialize)]
struct Summary<'a> {
    entries: u64,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    parts: Option<u32>,
    cursor: &'a str,
}

/// The destination of entries, and the progress so far.
enum Sink {
    Lines { lines: Lines, progress: ExportProgress, form: Form, cluster: String },
    Parts(Parts),
}

/// Runs the command. Exports the oldest entries first, so that later ones are appended.
pub async fn run(mut args: ExportArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let cluster = admin.call(GetVerifierKeys {}).await?.cluster;
    let mut sink = Sink::open(&args, cluster)?;
    take_times(&mut args.filter, &sink.progress().question);
    let before = sink.entries();
    let cursor = sink.progress().cursor.clone();
    let mut pages = Pages::new(admin, &args.filter, "asc", PAGE, cursor);
    let spinner = output::spinner("exporting");
    let all = write_all(&mut pages, &mut sink, &spinner).await;
    // Keep the pages that came before a node or a partition failed.
    let kept = sink.finish();
    spinner.finish_and_clear();
    let is_read = all?;
    kept?;
    if is_read { print_summary(sink.progress(), before, format) } else { Ok(()) }
}

/// Writes page after page. Returns false if the output is closed.
async fn write_all(pages: &mut Pages, sink: &mut Sink, spinner: &ProgressBar) -> anyhow::Result<bool> {
    loop {
        let page = pages.next().await?;
        if !sink.take(&page)? {
            return Ok(false);
        }
        spinner.set_message(format!("exporting: {} entries", sink.entries()));
        // Continuing later skips nothing, but a file that lacks a partition must not look complete.
        complete(&page)?;
        if !page.more {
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
            output::remark(&format!("{} entries, {entries} in all{parts}; cursor {cursor}", entries - before));
        }
    }
    Ok(())
}

fn query_of(args: &ExportArgs) -> ExportQuery {
    let form = args.lines.to_possible_value().expect("no form is hidden").get_name().to_owned();
    let mut question = args.filter.query();
    question.push(("lines".to_owned(), form));
    // Times are stored as typed, so that a later run with `--since 7d` is the same export.
    question.retain(|(key, _)| key != "from" && key != "to");
    for (name, time) in args.filter.clone().times() {
        question.push((name.to_owned(), time.text.clone()));
        question.extend(time.moves.then(|| (format!("{name}{MEANT}"), time.at_ns.to_string())));
    }
    question
}

/// Resolves relative times such as `7d` as the first run did, because the cursor is bound to them.
fn take_times(filter: &mut FilterArgs, question: &ExportQuery) {
    for (name, time) in filter.times() {
        let meant = question.iter().find(|(key, _)| key.strip_suffix(MEANT) == Some(name));
        time.at_ns = meant.and_then(|(_, at_ns)| at_ns.parse().ok()).unwrap_or(time.at_ns);
    }
}

impl Sink {
    fn open(args: &ExportArgs, cluster: String) -> anyhow::Result<Self> {
        let question = query_of(args);
        let form = args.lines;
        if form == Form::Parquet {
            let dir = args.out.as_deref().unwrap_or(Path::new("."));
            return Parts::open(dir, question).map(Self::Parts);
        }
        let (lines, progress) = match &args.out {
            Some(path) => Lines::open(path, question)?,
            None => {
                (Lines::Standard, ExportProgress { question, cursor: args.cursor.clone(), ..ExportProgress::default() })
            }
        };
        Ok(Self::Lines { lines, progress, form, cluster })
    }

    /// Takes a page. Returns false if the output is closed.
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

    /// Writes the entries that are still in memory.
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
    fn an_export_of_a_week_goes_on_with_the_week_of_its_first_run() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("trail.place");
        let of = dir.path().join("trail");
        let first = Line::parse_from(["x", "--since", "7d"]).export;
        ExportProgress { question: query_of(&first), ..ExportProgress::default() }.save(&file).expect("kept");
        let mut later = Line::parse_from(["x", "--since", "7d"]).export;
        assert_ne!(later.filter.query(), first.filter.query(), "the clock goes on");
        let progress =
            ExportProgress::read(&file, &of, &query_of(&later)).expect("the same question").expect("a place");
        take_times(&mut later.filter, &progress.question);
        assert_eq!(later.filter.query(), first.filter.query());
        let other = Line::parse_from(["x", "--since", "8d"]).export;
        assert!(ExportProgress::read(&file, &of, &query_of(&other)).is_err());
    }
}
