//! Writes audit entries as CSV (RFC 4180), for `nethical audit export` and for the node's
//! `GET /v1/audit/entries.csv`.
//!
//! Agents control much of the text, so it is escaped against spreadsheet formula injection (OWASP,
//! "CSV Injection").

use std::sync::LazyLock;

use csv::{QuoteStyle, Terminator, WriterBuilder};
use itertools::Itertools;

use nethical_analysis::detect::Detectors;
use nethical_analysis::detect::redact::excerpt;
use nethical_protocol::action::{money, price};
use nethical_protocol::api::EntryView;
use nethical_protocol::text::reveal_invisible;
use nethical_protocol::time::rfc3339;

use crate::audit::query::{control_changes, decision_reasons, detail_notes};

/// The header row. Append new columns at the end.
const COLUMNS: [&str; 24] = [
    "time",
    "id",
    "kind",
    "tenant",
    "agent",
    "session",
    "action_kind",
    "action",
    "arguments",
    "verdict",
    "about",
    "outcome",
    "approver",
    "details",
    "charged",
    "usd",
    "tokens",
    "decisions",
    "input_tokens",
    "output_tokens",
    "user",
    "estimated",
    "observed_verdict",
    "effective_time",
];
/// Maximum number of characters of an action's arguments. Longer arguments are truncated.
const ARGUMENTS_CHARS_MAX: usize = 4_000;

/// Formats entries as CSV rows, preceded by the header row if `with_header` is set.
///
/// # Errors
/// Fails if a row has the wrong number of columns, which would be a bug in this file.
pub fn write(entries: &[EntryView], with_header: bool) -> anyhow::Result<String> {
    write_rows(entries.iter().map(|entry| entry_row(entry, decision_count(entry))), with_header)
}

/// Like [`write()`], but with one row per model call. A call that reserves tokens has two entries.
/// Its decision is omitted, because only its settlement has the tokens and the cost. The call
/// therefore appears when it is charged, as it does in the statistics. An adjustment, or usage
/// that was reported without a decision, has a row of its own.
///
/// # Errors
/// Fails like [`write()`].
pub fn write_calls(entries: &[EntryView], with_header: bool) -> anyhow::Result<String> {
    let call_row = |entry: &EntryView| {
        let details = &entry.details;
        if !details.reserved.contains_key(price::TOKENS) {
            return Some(entry_row(entry, decision_count(entry)));
        }
        // Any other outcome corrects a call that already has a row.
        let ends_call = matches!(details.outcome.as_deref(), Some("committed" | "released" | "expired"));
        let has_later_settlement = entry.kind == "decision" && details.charged.is_empty();
        (!has_later_settlement).then(|| entry_row(entry, u64::from(ends_call)))
    };
    write_rows(entries.iter().filter_map(call_row), with_header)
}

fn write_rows(rows: impl Iterator<Item = Vec<String>>, with_header: bool) -> anyhow::Result<String> {
    let mut writer =
        WriterBuilder::new().quote_style(QuoteStyle::NonNumeric).terminator(Terminator::CRLF).from_writer(Vec::new());
    if with_header {
        writer.write_record(COLUMNS)?;
    }
    for row in rows {
        writer.write_record(row)?;
    }
    let bytes = writer.into_inner().map_err(|error| error.into_error())?;
    Ok(String::from_utf8(bytes)?)
}

/// Returns the number of decisions that an entry records.
fn decision_count(entry: &EntryView) -> u64 {
    match entry.kind.as_str() {
        "decision" => 1,
        "denials-repeated" => entry.details.count.unwrap_or(0),
        _ => 0,
    }
}

/// Returns an entry's cells in the order of [`COLUMNS`]. `decisions` is the number of decisions
/// that the row stands for.
fn entry_row(entry: &EntryView, decisions: u64) -> Vec<String> {
    let details = &entry.details;
    let has_own_action = matches!(entry.kind.as_str(), "decision" | "charge");
    let action = if has_own_action { entry.body.as_deref() } else { details.action.as_deref() };
    let action_field = |name: &str| action.and_then(|action| action[name].as_str()).unwrap_or_default().to_owned();
    let approver = entry.body.as_deref().and_then(|body| body["approver"].as_str());
    let body_state = entry.body_state.map(|state| format!("({})", state.as_str()));
    let texts = [
        rfc3339(entry.at_ns),
        entry.decision_id.to_string(),
        entry.kind.clone(),
        details.tenant.clone().unwrap_or_default(),
        details.agent.clone().or(body_state).unwrap_or_default(),
        action_field("session"),
        action_field("kind"),
        details.name.clone().unwrap_or_default(),
        masked_arguments(entry).unwrap_or_default(),
        entry.decision.as_ref().map_or("", |decision| decision.verdict.as_str()).to_owned(),
        details.decision.map(|id| id.to_string()).unwrap_or_default(),
        details.outcome.clone().unwrap_or_default(),
        approver.unwrap_or_default().to_owned(),
        decision_reasons(entry)
            .into_iter()
            .chain(detail_notes(entry))
            .chain(control_changes(entry).map(|(_, text)| text))
            .join("; "),
        details.charged.iter().map(|(unit, amount)| format!("{unit} {amount}")).join(", "),
    ];

    // Numbers are not escaped, so that a negative amount stays a number.
    let amount = |unit: &str| money::format_signed(unit, details.charged.get(unit).copied().unwrap_or(0));
    let numbers = [
        amount("usd_micros"),
        amount(price::TOKENS),
        decisions.to_string(),
        amount(price::INPUT),
        amount(price::OUTPUT),
    ];
    let user = details.user.as_deref().unwrap_or_default();
    let observed = entry.decision.as_ref().and_then(|decision| decision.observed.as_ref());
    let observed = observed.map_or("", |observed| observed.verdict.as_str());
    let effective_time = details.effective_at.clone().unwrap_or_else(|| rfc3339(entry.at_ns));
    let trailing = [escape_formulas(user), details.estimated.to_string(), observed.to_owned(), effective_time];
    texts.iter().map(|text| escape_formulas(text)).chain(numbers).chain(trailing).collect()
}

/// Returns the arguments of the entry's action, masked and truncated. For an approval entry, these
/// are the arguments of the action under review.
fn masked_arguments(entry: &EntryView) -> Option<String> {
    static DETECTORS: LazyLock<Detectors> = LazyLock::new(Detectors::new);
    let args = entry.details.action.as_deref().or(entry.body.as_deref())?.get("args")?.to_string();
    (args != "null" && args != "{}").then(|| excerpt(&DETECTORS, &args, ARGUMENTS_CHARS_MAX))
}

/// Prefixes an apostrophe to text that a spreadsheet would evaluate as a formula, and reveals
/// invisible characters. Text after a semicolon is escaped too, because some locales treat a
/// semicolon as a cell separator.
fn escape_formulas(text: &str) -> String {
    let escape = |part: &str| {
        let start = part.trim_start_matches(|character: char| character.is_whitespace() || character == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        format!("{}{part}", if is_formula { "'" } else { "" })
    };
    reveal_invisible(text).split(';').map(escape).join(";")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::entries;
    use super::*;

    fn parsed(entries: &[EntryView]) -> Vec<BTreeMap<String, String>> {
        let text = write(entries, true).expect("CSV");
        csv::Reader::from_reader(text.as_bytes()).into_deserialize().map(|row| row.expect("all columns")).collect()
    }

    #[test]
    fn a_name_is_never_a_formula_and_an_amount_stays_a_number() {
        let mut entry = entries::control();
        entry.details.agent = Some(" =cmd|\"a\",b;@c\n".into());
        entry.details.charged.insert("usd_micros".into(), -1_500_001);
        let rows = parsed(&[entry]);
        assert_eq!(rows[0]["agent"], "' =cmd|\"a\",b;'@c[U+000A]");
        assert_eq!(rows[0]["usd"], "-1.500001");
    }

    #[test]
    fn invisible_characters_are_written_as_code_points() {
        let mut entry = entries::control();
        entry.details.agent = Some("a\u{200b}b\u{e0041}\u{202e}é".into());
        assert_eq!(parsed(&[entry])[0]["agent"], "a[U+200B]b[U+E0041][U+202E]é");
    }

    #[test]
    fn an_observed_verdict_is_shown_beside_the_enforced_one() {
        let mut entry = entries::all().remove(0);
        let decision = entry.decision.as_mut().expect("a decision");
        decision.observed = serde_json::from_str(r#"{"verdict":"block","reasons":[]}"#).expect("a verdict");
        assert_eq!(crate::audit::query::entry_cells(&entry)[6], "allow (would block)");
        let rows = parsed(&[entry]);
        assert_eq!(["verdict", "observed_verdict"].map(|column| rows[0][column].as_str()), ["allow", "block"]);
    }

    #[test]
    fn every_kind_of_entry_is_one_row() {
        let all = entries::all();
        let rows = parsed(&all);
        assert_eq!(rows.len(), all.len());
        let first = ["session", "arguments", "decisions"].map(|column| rows[0][column].as_str());
        assert_eq!(first, ["s-1", r#"{"amount":5}"#, "1"]);
    }
}
