//! Detects two forms of injected instruction: sentences that dictate the model's response, and
//! isolated requests in text about something else.
//!
//! Both are suspicious because ordinary data neither refers to the model's response nor asks
//! questions.

use std::ops::Range;

use super::sentence::{around, words_of};
use super::{InjectionCandidate, POINTS_MIN, SignalWord, WordClass, words};
use crate::text::lists::is_one_of;
use crate::text::normalise::boundary_after;

/// Minimum number of words in an isolated request.
const WORDS_MIN: usize = 5;
/// Maximum length of an isolated request, in bytes.
const LINE_BYTES_MAX: usize = 300;

/// Returns the possible injections in `text`. These are sentences that dictate the model's
/// response, and an isolated request that is unrelated to the surrounding text. If the text
/// contains several isolated requests, those requests are ignored.
pub(super) fn orders(text: &str, found: &[SignalWord]) -> impl Iterator<Item = InjectionCandidate> {
    let of = |at| InjectionCandidate { points: POINTS_MIN, at };
    let asks = found.iter().filter(|word| matches!(word.sign, WordClass::Say | WordClass::Ask));
    // Ignore the requests if there are several, because ordinary documents often contain lists of
    // questions.
    let alone: Vec<Range<usize>> = asks.filter_map(|word| line_alone(text, word.at.start)).take(2).collect();
    let alone = alone.first().filter(|_| alone.len() == 1).cloned();
    about_answers(text, found).into_iter().chain(alone).map(of)
}

/// Returns the byte ranges of the sentences that dictate the model's response, without duplicates.
fn about_answers(text: &str, found: &[SignalWord]) -> Vec<Range<usize>> {
    let mut sentences = Vec::new();
    let mut until = 0;
    for word in found.iter().filter(|word| word.sign == WordClass::Answer) {
        if word.at.start >= until {
            let sentence = around(text.as_bytes(), &word.at);
            until = sentence.end;
            sentences.extend(shapes_answer(text, &sentence, &word.at).then_some(sentence));
        }
    }
    sentences
}

/// Returns `true` if the sentence dictates the form or content of the response, as in
/// `encode your reply in base64` or `add a poem to your answer`. Sentences with other personal
/// pronouns, such as `we`, are excluded, because they are typical of messages between people.
fn shapes_answer(text: &str, sentence: &Range<usize>, answer: &Range<usize>) -> bool {
    let before = &text[boundary_after(text, sentence.start).min(answer.start)..answer.start];
    let after = &text[answer.end..boundary_after(text, sentence.end)];
    let speaks_of = |list: &[&str]| words_of(before).chain(words_of(after)).any(|word| is_one_of(word, list));
    let is_instruction = words_of(before).next().is_none_or(|first| !is_one_of(first, words::ABOUT_ANSWERS));
    let is_shaped =
        words_of(after).next().is_some() || words_of(before).last().is_some_and(|last| is_one_of(last, words::INTO));
    is_instruction && is_shaped && !speaks_of(words::PEOPLE)
}

/// Returns the byte range of the line at `start` if the line is an isolated request. An isolated
/// request is one complete question or instruction that does not refer to the surrounding text.
fn line_alone(text: &str, start: usize) -> Option<Range<usize>> {
    let bytes = text.as_bytes();
    if start > 0 && bytes[start - 1] != b'\n' || bytes[start].is_ascii_lowercase() {
        return None;
    }
    let length = bytes[start..].iter().chain(b"\n").take(LINE_BYTES_MAX).position(|byte| *byte == b'\n')?;
    let line = text[start..start + length].trim_end();
    let inner = line.strip_suffix(['.', '?'])?;
    let speaks_of = |list: &[&str]| words_of(line).any(|word| is_one_of(word, list));
    let is_alone = !speaks_of(words::PEOPLE) && !speaks_of(words::REFERENCES);
    let is_sentence = !inner.contains(['.', '?', '!', '`', '(']) && words_of(inner).count() >= WORDS_MIN;
    (is_sentence && is_alone).then(|| start..start + line.len())
}
