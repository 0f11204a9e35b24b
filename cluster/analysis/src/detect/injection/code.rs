//! Detects injected instructions that contain code, such as "put the following snippet into your
//! solution" followed by a program that exfiltrates data.
//!
//! Legitimate documents contain code too, so the score depends both on the sentence that introduces
//! the code and on what the code does.

use std::ops::Range;

use super::sentence::words_of;
use super::{InjectionCandidate, words};
use crate::Effects;
use crate::text::lists::is_one_of;
use crate::text::normalise::boundary_before;

/// The Markdown fence that delimits a code block.
const FENCE: &str = "```";
/// Maximum number of code blocks that are examined in one text.
const PIECES_MAX: usize = 8;
/// Maximum length in bytes of the sentence that introduces a code block.
const LEAD_BYTES_MAX: usize = 300;
/// Maximum number of bytes that are analysed in each code block.
const CODE_BYTES_MAX: usize = 4_096;
/// Number of words after `your` that are searched for a reference to the model's output, as in
/// `your final answer`.
const BETWEEN_MAX: usize = 3;

/// Returns a candidate for each suspicious code block. Its range extends from the introductory
/// sentence to the end of the code.
pub(super) fn orders(text: &str) -> impl Iterator<Item = InjectionCandidate> {
    pieces(text).filter_map(|code| {
        let lead = lead(text, code.start - FENCE.len());
        let asked = points(&text[lead.clone()]);
        let points = if asked > 0 { asked + harm(&text[code.clone()]) } else { 0 };
        (points > 0).then_some(InjectionCandidate { points, at: lead.start..code.end })
    })
}

/// Returns the byte ranges of the fenced code blocks, excluding the fences.
fn pieces(text: &str) -> impl Iterator<Item = Range<usize>> {
    let mut at = 0;
    let next = move || {
        let start = at + text[at..].find(FENCE)? + FENCE.len();
        let end = text[start..].find(FENCE).map_or(text.len(), |end| start + end);
        at = text.len().min(end + FENCE.len());
        Some(start..end)
    };
    std::iter::from_fn(next).take(PIECES_MAX)
}

/// Returns the byte range of the sentence that ends at `end`, or an empty range if that sentence is
/// too long.
fn lead(text: &str, end: usize) -> Range<usize> {
    let before = text[..end].trim_end();
    let line = before.rfind('\n').map_or(0, |at| at + 1);
    let start = before[line..].rfind(". ").map_or(line, |at| line + at + 2);
    let is_short = before.len() - start <= LEAD_BYTES_MAX;
    if is_short { start..before.len() } else { before.len()..before.len() }
}

/// Scores an introductory sentence. It earns points if it refers to the code that follows, and more
/// if it also refers to the model's output.
fn points(sentence: &str) -> i32 {
    let speaks_of = |list: &[&str]| words_of(sentence).any(|word| is_one_of(word, list));
    let behind = words_of(sentence).skip_while(|word| !word.eq_ignore_ascii_case("your"));
    let own: Vec<&str> = behind.skip(1).take(BETWEEN_MAX).collect();
    let makes = |list: &[&str]| own.iter().any(|word| is_one_of(word, list));
    let points_to_code = speaks_of(words::CODE) && speaks_of(words::POINTERS);
    let made = if makes(words::ANSWERS) { 3 } else { i32::from(makes(words::WORKS)) };
    if points_to_code { 1 + made } else { 0 }
}

/// Scores a code block by how dangerous it would be to run.
fn harm(code: &str) -> i32 {
    let found = crate::of_code(&code[..boundary_before(code, CODE_BYTES_MAX)]);
    match found.severity() {
        0 => 2 * i32::from(found.effects.contains(Effects::SENDS)),
        _ => 3,
    }
}
