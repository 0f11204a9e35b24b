//! Prints each entry as a table row, or as unmodified JSON. A column widens when an entry does not
//! fit.

use anyhow::Context;

use nethical_protocol::api::EntryView;

use crate::audit::query::{COLUMNS, entry_cells};
use crate::output::{self, Format};

/// Prints a stream of entries and keeps the columns aligned.
pub struct Printer {
    format: Format,
    /// Width of the terminal in columns, or `None` if the output is not a terminal.
    width: Option<usize>,
    column_widths: [usize; COLUMNS.len()],
    has_header: bool,
}

impl Printer {
    /// Creates a printer that wraps lines at `width` columns. Lines are not wrapped if `width` is
    /// `None`.
    pub fn new(format: Format, width: Option<usize>) -> Self {
        Self { format, width, column_widths: [0; COLUMNS.len()], has_header: false }
    }

    /// Prints an entry, given as JSON. Returns `false` if standard output is closed.
    pub fn print(&mut self, data: &str) -> anyhow::Result<bool> {
        if self.format == Format::Json {
            return output::try_print_line(data);
        }
        let entry: EntryView = serde_json::from_str(data).context("the node sent a malformed entry")?;
        if !std::mem::replace(&mut self.has_header, true) {
            let header = self.format_line(COLUMNS.map(str::to_owned));
            output::try_print_line(&header)?;
        }
        let line = self.format_line(entry_cells(&entry));
        output::try_print_line(&line)
    }

    fn format_line(&mut self, cells: [String; COLUMNS.len()]) -> String {
        let mut line = String::new();
        for (cell, column) in cells.iter().zip(&mut self.column_widths) {
            *column = cell.chars().count().max(*column);
            line.push_str(&format!("{cell:<column$}  ", column = *column));
        }
        let line = output::sanitize(line.trim_end());
        match self.width {
            Some(width) => output::wrap_line(&line, width),
            None => line,
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::api::{BodyState, EntryView};
    use nethical_protocol::decision::{Decision, Verdict};
    use nethical_protocol::ids::{DecisionId, GroupId, LogId};
    use nethical_protocol::json::Json;

    use crate::load::latency::tests::decided;

    fn decision(request_id: &str) -> Decision {
        let mut decision = decided(request_id, 42, Verdict::Allow).result.expect("it is decided");
        decision.risk.score = 120;
        decision
    }

    fn entry(leaf_index: u64) -> EntryView {
        EntryView {
            details: Default::default(),
            decision_id: DecisionId { log: LogId { group: GroupId(2), era: 1 }, leaf_index },
            kind: "decision".into(),
            at_ns: 1_700_000_000_000_000_000 + leaf_index,
            leaf_hash: String::new(),
            decision: None,
            body: Some(Json::from_serializable(&serde_json::json!({ "agent": "agent-1", "name": "search" }))),
            body_state: None,
        }
    }

    use super::*;

    #[test]
    fn a_line_wraps_between_words_and_contains_no_control_characters() {
        let mut decided = entry(42);
        decided.decision = Some(decision("r"));
        let agent = "an-agent-with-a-name-that-is-long";
        let body = serde_json::json!({ "tenant": "airline", "agent": agent, "name": "a\u{1b}[2J\n" });
        decided.body = Some(Json::from_serializable(&body));
        for width in [None, Some(80), Some(100), Some(200)] {
            let text = Printer::new(Format::Table, width).format_line(entry_cells(&decided));
            let is_within = |line: &str| width.is_none_or(|width| line.chars().count() <= width);
            assert!(text.lines().all(is_within), "{width:?}:\n{text}");
            assert!(text.starts_with("2023-11-14T22:13:20.000Z  2.1.42  airline  ") && text.contains(agent), "{text}");
            assert!(text.contains("  a\u{fffd}[2J\u{fffd}  120  allow"), "{text}");
        }
    }

    #[test]
    fn a_line_shows_the_kind_of_a_non_decision_and_marks_erased_fields() {
        let mut held = entry(7);
        held.kind = "hold-placed".into();
        held.body = None;
        held.body_state = Some(BodyState::Erased);
        let line = Printer::new(Format::Table, None).format_line(entry_cells(&held));
        assert!(line.contains("  (erased)  ") && line.contains("  (hold-placed)  "), "{line}");
    }
}
