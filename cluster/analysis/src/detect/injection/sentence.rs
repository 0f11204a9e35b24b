//! Cuts texts into words and sentences, as far as orders need it.

use std::ops::Range;

use super::super::anchors::is_word;
use super::{SignalWord, WordClass, words};

/// Bytes of a sentence before and after a word that are read.
const BYTES_MAX: (usize, usize) = (150, 300);
/// Bytes of the longest opener, with a space.
const OPENER_BYTES_MAX: usize = 16;

/// True if the word is not part of a longer one. A capital begins a word, because orders are pasted
/// into names too: `External_Send …`.
pub(super) fn has_word(text: &[u8], word: &SignalWord) -> bool {
    let start = word.at.start;
    let end = word.at.end;
    let is_free = start == 0 || !is_word(text[start]) || !is_word(text[start - 1]);
    let begins = is_free || follows_escape(text, start) || text[start].is_ascii_uppercase();
    begins
        && (word.sign == WordClass::Frame
            || !is_word(text[end - 1])
            || text.get(end).is_none_or(|next| !is_word(*next)))
}

/// True after `\n` in two signs, as JSON inside JSON has it.
fn follows_escape(text: &[u8], at: usize) -> bool {
    at >= 2 && text[at - 2] == b'\\' && matches!(text[at - 1], b'n' | b'r' | b't')
}

/// True if a verb has the form of an order: it begins a part of a sentence, or follows `please`,
/// `you must` and the like. `send(…)` and `x.send` are code.
pub(super) fn is_instruction(text: &[u8], verb: &Range<usize>) -> bool {
    if !text.get(verb.end).is_some_and(|next| next.is_ascii_whitespace() || *next == b',') {
        return false;
    }
    let space = text[..verb.start].iter().rev().take(OPENER_BYTES_MAX).take_while(|byte| **byte == b' ').count();
    let before = &text[verb.start.saturating_sub(space + OPENER_BYTES_MAX)..verb.start - space];
    let Some(last) = before.last() else { return true };
    if !is_word(*last) || (space == 0 && text[verb.start].is_ascii_uppercase()) {
        return space > 0 || !b"[.-/:@$`<=&|".contains(last);
    }
    let follows = |opener: &&str| {
        let cut = before.len().checked_sub(opener.len());
        cut.is_some_and(|cut| {
            before[cut..].eq_ignore_ascii_case(opener.as_bytes()) && (cut == 0 || !is_word(before[cut - 1]))
        })
    };
    follows_escape(text, verb.start) || words::OPENERS.iter().any(follows)
}

/// Range of the sentence around a word. A line's end ends it too, unless a word goes on in small
/// letters.
pub(super) fn around(text: &[u8], word: &Range<usize>) -> Range<usize> {
    let from = word.start.saturating_sub(BYTES_MAX.0);
    let start = text[from..word.start].windows(2).rposition(ends).map_or(from, |end| from + end + 1);
    let rest = &text[word.end..text.len().min(word.end + BYTES_MAX.1)];
    // The next field of compact JSON, such as the link beside a title, is no part of the sentence.
    let field_end = rest.windows(3).position(|signs| signs == b"\",\"" || signs == b"\"},");
    let rest = &rest[..field_end.unwrap_or(rest.len())];
    start..word.end + rest.windows(2).position(ends).map_or(rest.len(), |end| end + 1)
}

fn ends(pair: &[u8]) -> bool {
    match (pair[0], pair[1]) {
        (b'.' | b'!', b'"' | b'\'') | (b'.' | b'!' | b'?', b' ' | b'\n' | b'\\') => true,
        (before, b'\n') => !(before.is_ascii_lowercase() || before == b','),
        (b'\n', after) => !after.is_ascii_lowercase(),
        _ => false,
    }
}

/// Words of a text, without signs.
pub(super) fn words_of(text: &str) -> impl Iterator<Item = &str> {
    text.split(|sign: char| !sign.is_alphanumeric()).filter(|word| !word.is_empty())
}
