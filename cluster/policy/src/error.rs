//! Problems of a bundle, with their positions. Lines and columns start at 1; columns count
//! characters.

use std::fmt;

use cedar_policy::ffi::DetailedError;
use serde::{Deserialize, Serialize};

use nethical_analysis::text::normalise::boundary_before;

/// Most problems reported for a bundle.
pub(super) const PROBLEMS_MAX: usize = 256;

/// Most bytes of a message or a hint. Longer ones are cut.
const MESSAGE_BYTES_MAX: usize = 1_024;

/// One problem of a bundle.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
pub struct PolicyError {
    /// From 1.
    pub line: usize,
    /// From 1, in characters.
    pub column: usize,
    /// The `@id` of the policy; empty if it has none.
    pub rule: String,
    /// Description of the problem.
    pub message: String,
    /// Advice; empty if there is none.
    pub help: String,
}

impl fmt::Display for PolicyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.message)?;
        if self.help.is_empty() { Ok(()) } else { write!(f, " ({})", self.help) }
    }
}

impl PolicyError {
    /// Creates a problem at a byte offset of the bundle's text.
    pub(super) fn at(text: &str, offset: usize, message: impl Into<String>) -> Self {
        let before = &text[..boundary_before(text, offset)];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        Self {
            line: before.bytes().filter(|byte| *byte == b'\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            rule: String::new(),
            message: cut(message.into()),
            help: String::new(),
        }
    }

    /// Converts a problem from Cedar. Its positions count from `base`. `fallback` is the position
    /// if Cedar gives none.
    pub(super) fn from_cedar(text: &str, detail: &DetailedError, base: usize, fallback: usize) -> Self {
        let places =
            detail.source_locations.iter().chain(detail.related.iter().flat_map(|related| &related.source_locations));
        let offset = places.map(|label| base + label.loc.start).min().unwrap_or(fallback);
        // Cedar uses numbers for policies. Drop them, because the position is known.
        let bare = |text: &str| {
            let named = text.strip_prefix("for policy `").and_then(|rest| rest.split_once("`, "));
            named.map_or(text, |(_, rest)| rest).to_owned()
        };
        Self::at(text, offset, bare(&detail.message)).with_help(detail.help.as_deref().map(bare).unwrap_or_default())
    }

    /// Adds the rule's name.
    pub(super) fn of_rule(self, rule: &str) -> Self {
        Self { rule: cut(rule.to_owned()), ..self }
    }

    /// Adds advice.
    pub(super) fn with_help(self, help: impl Into<String>) -> Self {
        Self { help: cut(help.into()), ..self }
    }
}

fn cut(mut text: String) -> String {
    text.truncate(boundary_before(&text, MESSAGE_BYTES_MAX));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_counted_from_one_in_characters() {
        let place = |offset| {
            let error = PolicyError::at("ab\nüc\n", offset, "m");
            (error.line, error.column)
        };
        assert_eq!([place(0), place(1), place(3), place(5), place(99)], [(1, 1), (1, 2), (2, 1), (2, 2), (3, 1)]);
    }
}
