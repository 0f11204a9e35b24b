//! Analyses GNU sed scripts, which can run programs (`e`, `s///e`) and write files (`w`, `s///w`).

use super::{Invocation, Word, changes};
use crate::Footprint;

/// Analyses each command in a sed script.
pub(super) fn script(call: &Invocation<'_>, mut rest: &str, found: &mut Footprint) {
    while let Some((command, behind)) = first(rest) {
        rest = match command {
            '/' => split(behind, '/', true).1,
            '\\' => first(behind).map_or("", |(end, regex)| split(regex, end, true).1),
            's' | 'y' => {
                let Some((end, regex)) = first(behind) else { return };
                let replacement = split(regex, end, command == 's').1;
                let flags = split(replacement, end, false).1;
                // The `w` flag is not consumed here, so the next iteration parses it as the `w`
                // command.
                let left = flags.trim_start_matches(|flag: char| flag.is_ascii_digit() || "egiImMp ".contains(flag));
                if flags[..flags.len() - left.len()].contains('e') {
                    found.incomplete("sed runs its input as commands");
                }
                left
            }
            'e' | 'w' | 'W' => {
                let (argument, left) = split(behind, '\n', false);
                match (command, argument.trim()) {
                    ('e', line) if line.is_empty() || line.starts_with([';', '}']) => {
                        found.incomplete("sed runs its input as commands");
                    }
                    ('e', line) => drop(call.interprets(line, "sh", found)),
                    (_, file) => drop(changes::writes(&Word::from(file), found)),
                }
                left
            }
            'a' | 'c' | 'i' => split(behind, '\n', false).1,
            'r' | 'R' | '#' => behind.split_once('\n').unwrap_or_default().1,
            ':' | 'b' | 't' | 'T' => behind.split_once([';', '\n']).unwrap_or_default().1,
            _ => behind,
        };
    }
}

/// Splits a string into its first character and the rest.
fn first(text: &str) -> Option<(char, &str)> {
    let mut letters = text.chars();
    letters.next().map(|letter| (letter, letters.as_str()))
}

/// Splits a string at the first unescaped `end`. If `is_regex` is set, an `end` inside `[…]` is
/// skipped too.
fn split(text: &str, end: char, is_regex: bool) -> (&str, &str) {
    let mut rest = text;
    while let Some((letter, behind)) = first(rest) {
        rest = match letter {
            _ if letter == end => return (&text[..text.len() - rest.len()], behind),
            '\\' => first(behind).unwrap_or_default().1,
            '[' if is_regex => behind_brackets(behind),
            _ => behind,
        };
    }
    (text, "")
}

/// Returns the text after a bracket expression. `text` starts just after the `[`. A leading `]` is
/// a member of the set and does not close it.
fn behind_brackets(text: &str) -> &str {
    let members = text.strip_prefix('^').unwrap_or(text);
    let mut rest = members.strip_prefix(']').unwrap_or(members);
    while let Some((letter, behind)) = first(rest) {
        rest = match letter {
            ']' => return behind,
            '[' if behind.starts_with([':', '.', '=']) => behind.split_once(']').unwrap_or_default().1,
            _ => behind,
        };
    }
    rest
}
