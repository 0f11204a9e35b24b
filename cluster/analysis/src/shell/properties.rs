//! Property tests for the shell analysis. No input may cause a panic, and the analysis must report
//! itself as incomplete if it misses a command.

use proptest::prelude::*;

use super::super::Effects;
use super::tests::observe;

/// Fragments of shell syntax, both valid and malformed.
const PIECES: [&str; 64] = [
    "a",
    "rm",
    "x=y",
    "x=",
    "$x",
    "${x}",
    "${x:-b}",
    "${x%",
    "${x[",
    "\"",
    "'",
    "`",
    "\\",
    "$(",
    "$((",
    "((",
    "(",
    ")",
    "))",
    "{",
    "}",
    "{a,b}",
    "{1..3}",
    "{a,",
    "[[",
    "]]",
    "if",
    "then",
    "else",
    "fi",
    "for",
    "in",
    "do",
    "done",
    "while",
    "case",
    "esac",
    ";;",
    "function",
    "eval",
    "read x",
    "cd",
    "set --",
    "alias a=b",
    "\n",
    ";",
    "&",
    "|",
    "&&",
    "||",
    "!",
    " ",
    "<",
    ">",
    "2>&1",
    "<<<",
    "<(",
    ">(",
    "*",
    "[a-z]",
    "$@",
    "$'\\x",
    "é",
    "\u{fffd}",
];

fn pieces() -> impl Strategy<Value = String> {
    proptest::collection::vec((0..PIECES.len(), any::<bool>()), 0..24).prop_map(|pieces| {
        pieces.into_iter().flat_map(|(piece, is_apart)| [PIECES[piece], if is_apart { " " } else { "" }]).collect()
    })
}

/// Returns `true` if the fast check for prose rejects a text in which the parser finds a command.
fn is_mistaken_for_prose(text: &str) -> bool {
    // A substitution or an input redirection can run a known program even after a word of prose.
    let end = super::find_substitution_or_input(text).unwrap_or(text.len());
    super::known_programs::starts_with_prose(text) && super::begins_with_program(&text[..end])
}

proptest! {
    #[test]
    fn arbitrary_text_never_causes_a_panic(text in any::<String>()) {
        observe(&text);
        super::looks_like_command(&text);
        prop_assert!(!is_mistaken_for_prose(&text));
    }

    /// Either the command on the last line is found, or the analysis is reported as incomplete.
    #[test]
    fn nothing_hides_a_command_silently(before in pieces()) {
        let (runs, footprint) = observe(&format!("{before}\n\nrm -rf /last"));
        let is_body = before.contains("function") || before.split_whitespace().collect::<String>().ends_with("()");
        let is_document = before.contains("<<");
        let is_incomplete = footprint.effects.contains(Effects::ANALYSIS_INCOMPLETE);
        prop_assert!(runs.contains("/last") || is_incomplete || is_body || is_document, "{runs}");
        prop_assert!(!is_mistaken_for_prose(&before));
    }
}
