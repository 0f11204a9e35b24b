//! Exports entries as CSV (RFC 4180) that is safe to open in a spreadsheet: no text can become a
//! formula (OWASP, "CSV Injection").

use itertools::Itertools;

use nethical_protocol::action::{money, price};
use nethical_protocol::api::EntryView;
use nethical_protocol::time::rfc3339;

use crate::audit::query::{arguments, changes, meaning, reasons};
use crate::output::sanitize;

/// The first line. Append new columns at the end.
pub const HEADER: &str = "time,id,kind,tenant,agent,action_kind,action,arguments,verdict,about,outcome,approver,details,charged,usd,tokens\n";

/// Formats an entry as a line, without the line end.
pub fn line(entry: &EntryView) -> String {
    let details = &entry.details;
    let body = |name: &str| entry.body.as_deref().and_then(|body| body[name].as_str()).unwrap_or_default().to_owned();
    let hidden = entry.body_state.as_ref().map(|state| format!("({state})"));
    let texts = [
        rfc3339(entry.at_ns),
        entry.decision_id.to_string(),
        entry.kind.clone(),
        details.tenant.clone().unwrap_or_default(),
        details.agent.clone().or(hidden).unwrap_or_default(),
        body("kind"),
        details.name.clone().unwrap_or_default(),
        arguments(entry).unwrap_or_default(),
        entry.decision.as_ref().map_or("", |decision| decision.verdict.as_str()).to_owned(),
        details.decision.map(|id| id.to_string()).unwrap_or_default(),
        details.outcome.clone().unwrap_or_default(),
        body("approver"),
        reasons(entry).into_iter().chain(meaning(entry)).chain(changes(entry).map(|(_, text)| text)).join("; "),
        details.charged.iter().map(|(unit, amount)| format!("{unit} {amount}")).join(", "),
    ];
    let amounts = ["usd_micros", price::TOKENS]
        .map(|unit| money::written_signed(unit, details.charged.get(unit).copied().unwrap_or(0)));
    texts.iter().map(|text| cell(text)).chain(amounts).join(",")
}

/// Quotes a text, with an apostrophe before what would start a formula. In some countries a
/// spreadsheet also starts a cell at each semicolon.
fn cell(text: &str) -> String {
    let guarded = |part: &str| {
        let start = part.trim_start_matches(|letter: char| letter.is_whitespace() || letter == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        format!("{}{part}", if is_formula { "'" } else { "" })
    };
    format!("\"{}\"", sanitize(text).split(';').map(guarded).join(";").replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::super::entries::control;
    use super::*;

    #[test]
    fn a_name_is_never_a_formula_and_an_amount_stays_a_number() {
        let mut entry = control();
        entry.details.agent = Some(" =cmd|\"a\",b;@c\n".into());
        entry.details.charged.insert("usd_micros".into(), -1_500_001);
        let text = format!("{HEADER}{}\n", line(&entry));
        let row = csv::Reader::from_reader(text.as_bytes()).records().next().expect("a row").expect("all columns");
        assert_eq!((&row[4], &row[14]), ("' =cmd|\"a\",b;'@c\u{fffd}", "-1.500001"));
    }
}
