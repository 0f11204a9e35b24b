//! Prints the output of commands: data to standard output as a table or JSON, progress and remarks
//! to standard error.
//!
//! Bars and spinners appear only if standard error is a terminal, so that logs and pipes stay
//! clean.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use comfy_table::{ColumnConstraint, ContentArrangement, Row, Table, Width, presets};
use indicatif::{ProgressBar, ProgressStyle};
use itertools::Itertools;
use textwrap::WordSplitter;

use nethical_protocol::control::{AckState, ControlAck};
use nethical_protocol::error::Class;

/// The format of a command's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    /// Tables that fit the terminal.
    #[default]
    Table,
    /// One JSON document.
    Json,
}

impl Format {
    /// Prints `value` as JSON, or calls `print` to show it to people.
    pub fn print(
        self,
        value: &impl serde::Serialize,
        print: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self == Self::Json { print_json(value) } else { print() }
    }

    /// Prints `value` as JSON, or `text` for people.
    pub fn line(self, value: &impl serde::Serialize, text: &str) -> anyhow::Result<()> {
        self.print(value, || print_line(text))
    }

    /// Prints `value` as JSON, or a table like [`print_rows`].
    pub fn list(
        self,
        value: &impl serde::Serialize,
        header: &[&str],
        rows: impl IntoIterator<Item = impl Into<Row>>,
        when_empty: &str,
    ) -> anyhow::Result<()> {
        self.print(value, || print_rows(header, rows, when_empty))
    }
}

/// Makes a row of a table from values of any types that implement `Display`.
macro_rules! row {
    ($($cell:expr),+ $(,)?) => {
        [$(ToString::to_string(&$cell)),+]
    };
}

/// Exit codes of every command. Scripts may rely on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command failed, and its outcome is certain.
    Failed = 1,
    /// The command line is wrong.
    Usage = 2,
    /// A safety check refused.
    Refused = 3,
    /// The outcome is unknown: ask again with the same id.
    Unknown = 4,
    /// The order matches nobody, or there was nothing to lift.
    Nobody = 5,
    /// The cluster answered and is not healthy.
    Unhealthy = 10,
}

impl Exit {
    /// Returns the exit code for a problem of this class.
    pub fn of(class: Class) -> Self {
        match class {
            Class::Unknown => Self::Unknown,
            Class::Retry | Class::Internal => Self::Unhealthy,
            Class::Redirect => Self::Refused,
            Class::Refused => Self::Failed,
        }
    }
}

/// An error with an exit code. Other errors exit with 1.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ExitError {
    /// The exit code.
    pub exit: Exit,
    /// Description of the failure, and advice.
    pub message: String,
    /// Problem code in the node's answer ([`nethical_protocol::error::Code`]).
    pub code: Option<String>,
    /// Time to wait before the next attempt, if the node named one.
    pub retry_after_ms: Option<u64>,
}

/// A failure as `-o json` prints it to standard error.
#[derive(Debug, serde::Serialize)]
struct Failure<'a> {
    error: String,
    exit: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
}

/// Returns an error that ends the command with the given exit code.
pub fn stop(exit: Exit, message: impl Into<String>) -> anyhow::Error {
    ExitError { exit, message: message.into(), code: None, retry_after_ms: None }.into()
}

/// Returns the error for a file that cannot be read, with its cause and advice.
pub fn unreadable(path: &Path, error: &io::Error) -> anyhow::Error {
    let hint = match error.kind() {
        io::ErrorKind::NotFound => "correct the path, which is looked up from the directory that you are in",
        io::ErrorKind::PermissionDenied => "let this user read it, or run the command as its owner",
        io::ErrorKind::IsADirectory => "name a file in this directory",
        io::ErrorKind::InvalidData => "name a text file in UTF-8",
        _ => "fix that, or name another file",
    };
    stop(Exit::Usage, format!("{}: {error}; {hint}", path.display()))
}

/// Formats a failure for standard error: a sentence, or one JSON document.
pub fn failure(error: &anyhow::Error, format: Format) -> String {
    let message = format!("{error:#}");
    let stop = error.chain().find_map(|cause| cause.downcast_ref::<ExitError>());
    let code = stop.and_then(|stop| stop.code.as_deref());
    let retry_after_ms = stop.and_then(|stop| stop.retry_after_ms);
    let json =
        || serde_json::to_string(&Failure { error: message.clone(), exit: exit_code(error), code, retry_after_ms });
    match format {
        Format::Table => format!("error: {message}"),
        Format::Json => json().unwrap_or_else(|_| format!("error: {message}")),
    }
}

/// Returns the exit code of an error, which may be anywhere in its chain.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    error.chain().find_map(|cause| cause.downcast_ref::<ExitError>()).map_or(Exit::Failed, |stop| stop.exit) as u8
}

/// Prints one JSON document. A closed pipe is not an error: the reader has seen enough.
pub fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value)?;
    print_line(&text)
}

/// Prints text and a line end to standard output.
pub fn print_line(text: &str) -> anyhow::Result<()> {
    try_print_line(text).map(drop)
}

/// Like [`print_line`], but returns false if the output is closed.
pub fn try_print_line(text: &str) -> anyhow::Result<bool> {
    let mut out = std::io::stdout().lock();
    // Files and pipes get the bytes as they are.
    let text = if out.is_terminal() { Cow::Owned(sanitize_lines(text)) } else { Cow::Borrowed(text) };
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

/// Returns the width of the terminal; `None` if standard output is none.
pub fn width() -> Option<usize> {
    Table::new().width().map(usize::from).filter(|width| *width > 0)
}

/// Prints a remark to standard error.
pub fn remark(text: &str) {
    // Ignore a closed standard error.
    let _ = writeln!(std::io::stderr().lock(), "{}", sanitize_lines(text));
}

/// Prints a warning in a `dev` build. Commands whose speed matters call it.
pub fn warn_if_unoptimised() {
    if cfg!(debug_assertions) {
        remark(
            "warning: this binary is not optimised, and is many times slower than a release build. \
            For real workloads and measurements, use `cargo build --release`.",
        );
    }
}

/// Formats ids for a cell of a table: separated by spaces, or a dash for none.
pub fn numbers(ids: &[impl Display]) -> String {
    if ids.is_empty() { "-".to_owned() } else { ids.iter().join(" ") }
}

/// Formats a value for a cell of a table, or a dash for none.
pub fn or_dash(value: Option<impl Display>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

/// Formats a text for a cell of a table, or a dash for an empty one.
pub fn text_or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// Formats thousandths as a percentage with one decimal.
pub fn percent(permille: u64) -> String {
    format!("{}.{} %", permille / 10, permille % 10)
}

/// Returns an empty table with a header.
pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header.to_vec());
    table
}

/// Prints rows under a header, or `when_empty` if there are none.
pub fn print_rows(
    header: &[&str],
    rows: impl IntoIterator<Item = impl Into<Row>>,
    when_empty: &str,
) -> anyhow::Result<()> {
    print_table(table(header).add_rows(rows), when_empty)
}

/// Prints a table, or `when_empty` if it has no rows.
pub fn print_table(table: &Table, when_empty: &str) -> anyhow::Result<()> {
    if table.is_empty() { print_line(when_empty) } else { print_line(&fitted(&one_line_a_cell(table), width())) }
}

/// Returns a table of which no cell can look like a row of its own.
fn one_line_a_cell(from: &Table) -> Table {
    let clean = |row: &Row| row.cell_iter().map(|cell| sanitize(&cell.content())).collect::<Vec<_>>();
    let mut table = table(&[]);
    if let Some(header) = from.header() {
        table.set_header(clean(header));
    }
    table.add_rows(from.row_iter().map(clean));
    table
}

/// Formats a table. In a terminal, lines break only between words, so that ids and addresses stay
/// whole.
fn fitted(table: &Table, width: Option<usize>) -> String {
    let whole = table.column_max_content_widths();
    let words = one_word_a_line(table).column_max_content_widths();
    let with_padding = |widths: &[u16]| widths.iter().map(|width| usize::from(*width) + 2).sum::<usize>();
    let text = match width {
        Some(width) if with_padding(&whole) <= width => table.trim_fmt(),
        Some(width) if with_padding(&words) <= width => {
            let mut table = table.clone();
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width as u16);
            table.set_constraints(words.iter().map(|word| ColumnConstraint::LowerBoundary(Width::Fixed(word + 2))));
            table.trim_fmt()
        }
        Some(width) => folded(table, &whole, words.last().copied().unwrap_or(0), width),
        None => table.trim_fmt(),
    };
    sanitize_lines(&text)
}

fn one_word_a_line(table: &Table) -> Table {
    let cut = |row: &Row| row.cell_iter().map(|cell| cell.content().replace(' ', "\n")).collect::<Vec<_>>();
    let mut words = Table::new();
    words.add_rows(table.header().into_iter().chain(table.row_iter()).map(cut));
    words
}

/// Formats a table whose rows take several lines. A column that starts a new line does so in every
/// row. The last column, whose longest word has the length `last_word`, may continue on the next
/// line.
fn folded(table: &Table, widths: &[u16], last_word: u16, width: usize) -> String {
    let of_row = |row: &Row| {
        let mut line = " ".to_owned();
        let mut lines = Vec::new();
        for (position, (cell, column)) in (1..).zip(row.cell_iter().zip(widths)) {
            let (column, least) = (usize::from(*column), if position == widths.len() { last_word } else { *column });
            if letters(&line) > INDENT && letters(&line) + usize::from(least) > width {
                lines.push(std::mem::replace(&mut line, " ".repeat(INDENT)));
            }
            line.push_str(&format!("{:<column$}  ", cell.content().replace('\n', " ")));
        }
        lines.push(line);
        let messages = lines.iter().map(|line| line.trim_end()).filter(|line| !line.is_empty());
        messages.map(|line| wrapped(line, width)).join("\n")
    };
    table.header().into_iter().chain(table.row_iter()).map(of_row).join("\n")
}

/// Breaks a line into lines of at most `width`, only between words.
pub fn wrapped(line: &str, width: usize) -> String {
    // Leading spaces stay in front of the first word, even if that word is too long for the line.
    let text = line.trim_start();
    let head = &line[..line.len() - text.len()];
    hanging(head, &" ".repeat(INDENT), text, width)
}

/// Wraps `text` between words. The first line begins with `head`, and the others with `indent`.
pub fn hanging(head: &str, indent: &str, text: &str, width: usize) -> String {
    // Names and URLs must stay whole so that they can be copied.
    let options = textwrap::Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation);
    textwrap::fill(text, options.initial_indent(head).subsequent_indent(indent))
}

/// Indentation of a continued line.
const INDENT: usize = 4;

fn letters(text: &str) -> usize {
    text.chars().count()
}

/// Replaces control characters, line ends and those that turn the direction of text. Names come
/// from the builders of agents, and must not control the terminal.
pub fn sanitize(text: &str) -> String {
    let turns = |letter| matches!(letter, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().map(|letter| if letter.is_control() || turns(letter) { '\u{fffd}' } else { letter }).collect()
}

/// Like [`sanitize`], but keeps line ends and tabs, for texts whose lines are ours.
fn sanitize_lines(text: &str) -> String {
    let line = |line: &str| line.split('\t').map(sanitize).join("\t");
    text.split('\n').map(line).join("\n")
}

/// Shows a spinner on standard error, invisible if that is not a terminal. Clear it when done.
pub fn spinner(text: impl Into<Cow<'static, str>>) -> ProgressBar {
    let spinner = ProgressBar::new_spinner().with_message(text);
    spinner.enable_steady_tick(Duration::from_millis(120));
    spinner
}

/// Shows a bar over `length` items on standard error, invisible if that is not a terminal.
pub fn bar(length: u64, text: impl Into<Cow<'static, str>>) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} [{bar:30}] {pos}/{len} {elapsed} (left {eta})")
        .expect("the template is constant and well formed")
        .progress_chars("=> ");
    ProgressBar::new(length).with_style(style).with_message(text)
}

/// Fails if some nodes or partitions, as `kind` calls them, did not answer. `effect` says what the
/// output therefore lacks.
pub fn require_answers(kind: &str, awaiting: &[impl std::fmt::Debug], effect: &str) -> anyhow::Result<()> {
    if awaiting.is_empty() {
        return Ok(());
    }
    let colon = if effect.is_empty() { "" } else { ": " };
    Err(stop(Exit::Unhealthy, format!("{kind} {awaiting:?} did not answer{colon}{effect}")))
}

/// Tells people how to get the next page, if there is one.
pub fn print_next_page_hint(cursor: Option<&str>, format: Format) {
    if let (Some(cursor), Format::Table) = (cursor, format) {
        remark(&format!("there are more: --cursor {cursor}"));
    }
}

/// Fails if the change is pending: it may not be in force yet, so the caller must not rely on it.
pub fn require_acknowledged(ack: &ControlAck) -> anyhow::Result<()> {
    if ack.state == AckState::Acknowledged {
        return Ok(());
    }
    let who = if ack.awaiting_nodes.is_empty() {
        format!("partitions {:?}", ack.awaiting)
    } else {
        format!("nodes {:?}", ack.awaiting_nodes)
    };
    let message = format!("accepted but not yet in force everywhere: {who} have not confirmed");
    Err(stop(Exit::Unknown, format!("{message}. Send the same again to wait further")))
}

/// Prints the state of a control change.
pub fn report(ack: &ControlAck, what: &str, format: Format) -> anyhow::Result<()> {
    let state = if ack.state == AckState::Acknowledged { "in force everywhere" } else { "PENDING" };
    format.line(ack, &format!("{what}: {state} (control revision {})", ack.revision))?;
    require_acknowledged(ack)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;

    #[test]
    fn tables_break_between_words_and_never_within_one() {
        let mut table = table(&["NODE", "HTTP", "QUIC", "WHY"]);
        let http = "http://node-1.eu-west-1.example:8001";
        let quic = "quic://10.0.0.1:9001";
        table.add_row(["1", http, quic, "the disk is full and nothing was written for a while"]);
        assert!(!folded(&table, &[4, 100, 21, 90], 7, 60).contains("\n\n"), "no line is empty");
        let words = ["NODE", "WHY", http, quic, "written"];
        for width in [None, Some(200), Some(120), Some(80), Some(60), Some(20)] {
            let text = fitted(&table, width);
            assert!(words.iter().all(|word| text.contains(word)), "{width:?}:\n{text}");
            let widest = text.lines().map(letters).max().unwrap_or(0);
            assert!(width.is_none_or(|width| width < 60 || widest <= width), "{width:?}: {widest}\n{text}");
        }
        let folded = fitted(&table, Some(60));
        let header = " NODE  HTTP\n    QUIC                  WHY\n 1     http://";
        assert!(folded.starts_with(header) && folded.ends_with("was\n    written for a while"), "{folded}");
    }

    #[test]
    fn a_name_makes_no_row_and_steers_nothing() {
        let mut table = table(&["AGENT", "VERDICT"]);
        table.add_row(["bot\u{1b}[2K\nadmin  allow", "block\u{202e}"]);
        let text = fitted(&one_line_a_cell(&table), Some(80));
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("bot\u{fffd}[2K\u{fffd}admin  allow  block\u{fffd}"), "{text}");
        assert_eq!(sanitize_lines("a\tb\r\nc\u{9b}"), "a\tb\u{fffd}\nc\u{fffd}");
    }

    #[test]
    fn thousandths_are_told_in_per_cent() {
        assert_eq!([0, 5, 731, 1_000].map(percent), ["0.0 %", "0.5 %", "73.1 %", "100.0 %"]);
    }

    #[test]
    fn the_exit_code_survives_added_context() {
        let error = Err::<(), _>(stop(Exit::Refused, "no")).context("while starting").expect_err("an error");
        assert_eq!(exit_code(&error), 3);
        assert_eq!(exit_code(&anyhow::anyhow!("plain")), 1);
    }

    #[test]
    fn a_failure_is_a_sentence_or_a_document() {
        let error =
            crate::connect::http::refusal(503, r#"{"code":"no-quorum","detail":"no leader","retry_after_ms":1000}"#);
        let error = Err::<(), _>(error).context("asking").expect_err("an error");
        assert!(failure(&error, Format::Table).starts_with("error: asking: no-quorum: no leader."));
        let document: serde_json::Value = serde_json::from_str(&failure(&error, Format::Json)).expect("JSON");
        assert_eq!((&document["exit"], &document["code"]), (&10.into(), &"no-quorum".into()));
        assert_eq!(document["retry_after_ms"], 1_000);
        let plain = anyhow::anyhow!("a \"quoted\"\nline");
        assert_eq!(failure(&plain, Format::Json), r#"{"error":"a \"quoted\"\nline","exit":1}"#);
    }
}
