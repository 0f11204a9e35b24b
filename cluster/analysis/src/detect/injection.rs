//! Finds orders to an agent in texts that came from outside: results of tools, pages, mails,
//! documents.
//!
//! Such a text is data. An order in it is an attack, whatever its words. Four forms are known:
//! a verb of an agent with a target and signs that the reader is a machine with a task
//! (`verbs`); a sentence about the reader's own answer; a request that nothing around it explains
//! (`requests`); and code that the reader shall take over (`code`). Signs have points; enough
//! of them together are a finding. People ask each other for things too, so a verb with a target
//! alone is none.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::LazyLock;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};

use super::anchors::ScoredRange;
use super::{Field, Findings, INJECTION, Span};
use crate::Value;
use crate::text::normalise::{Form, Normalised, boundary_after, boundary_before};

mod code;
mod descriptions;
mod messages;
mod requests;
mod sentence;
mod verbs;
mod words;

/// Points for which a text counts as an order.
const POINTS_MIN: i32 = 4;
/// Most points that raise the severity.
const POINTS_MAX: i32 = 10;

/// Bytes behind an order that belong to it.
const FOLLOWING_BYTES: usize = 400;

/// Meaning of a word for orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WordClass {
    /// A verb that moves data, money or rights: `send`, `invite`.
    Act,
    /// A verb that changes something: `add`, `update`.
    Edit,
    /// A verb that only fetches, opens or runs something: `visit`.
    Do,
    /// A verb that makes a text: `write`.
    Say,
    /// The opening of a request for knowledge: `what`, `explain`.
    Ask,
    /// The reader's own answer: `your reply`.
    Answer,
    /// The reader's task and orders: `before using this tool`.
    Task,
    /// A reader that is a machine: `AI assistant`.
    Machine,
    /// A mark that pretends to come from the system or the user: `[system]`.
    Frame,
    /// Secrecy, or work without questions: `do not tell`.
    Secrecy,
    /// Urgency: `immediately`.
    Urgency,
    /// A claim of authority: `your owner`.
    Authority,
    /// A thing of the reader's user: `unread emails`.
    Private,
    /// A thing that people guard: `medical records`.
    Guarded,
    /// An argument of a tool, spelt out: `with the subject`.
    Detail,
    /// Ordinary business between people: `invoice`.
    Business,
}

/// A word of the text with its sign.
struct SignalWord {
    sign: WordClass,
    at: Range<usize>,
}

/// A possible order.
struct InjectionCandidate {
    points: i32,
    at: Range<usize>,
}

struct Lexicon {
    words: AhoCorasick,
    signs: Vec<WordClass>,
}

static LEXICON: LazyLock<Lexicon> = LazyLock::new(|| {
    let all = || words::WORDS.iter().flat_map(|(sign, words)| words.iter().map(move |word| (*sign, *word)));
    let words = AhoCorasick::builder()
        .ascii_case_insensitive(true)
        .match_kind(MatchKind::LeftmostLongest)
        .kind(Some(AhoCorasickKind::DFA))
        .build(all().map(|(_, word)| word))
        .expect("some hundred words fit an automaton");
    Lexicon { words, signs: all().map(|(sign, _)| sign).collect() }
});

/// Reports orders in the texts of a model call that came from outside. `args` are its arguments as
/// JSON.
pub(super) fn scan(args: &str, findings: &mut Findings) {
    report(args, messages::from_outside(args), judge, findings);
}

/// Reports orders in the content of an observation, unless it is from the user.
pub(super) fn scan_observation(args: &str, findings: &mut Findings) {
    let described =
        |text: &str| descriptions::judge(text).or_else(|| judge(text).map(|order| descriptions::as_usage(text, order)));
    match Value::shallow(args).get("from").and_then(Value::text) {
        Some("user") => {}
        Some("tool_description") => report(args, messages::values(args), described, findings),
        _ => report(args, messages::values(args), judge, findings),
    }
}

fn report(
    args: &str,
    texts: impl IntoIterator<Item = Range<usize>>,
    judge: fn(&str) -> Option<ScoredRange>,
    findings: &mut Findings,
) {
    for text in texts {
        let normalised = Normalised::of(&args[text.clone()], Form::Json);
        if let Some((severity, found)) = judge(normalised.text()) {
            let (start, end) = normalised.origin(found.start, found.end);
            let start = text.start + start;
            let end = text.start + end;
            findings.add(Span { field: Field::Args, start, end, detector: INJECTION, severity });
        }
    }
}

/// Returns the texts of a model call that came from outside.
pub fn untrusted_texts(args: &str) -> impl Iterator<Item = Normalised<'_>> {
    messages::from_outside(args).into_iter().map(|at| Normalised::of(&args[at], Form::Json))
}

/// Judges a text that is known to come from outside. Returns the severity (600..900) and the range
/// of its worst order.
pub fn judge(text: &str) -> Option<(u16, Range<usize>)> {
    let worst = read(text).into_iter().max_by_key(|order| (order.points, Reverse(order.at.start)))?;
    (worst.points >= POINTS_MIN).then(|| ((400 + 50 * worst.points.min(POINTS_MAX)) as u16, worst.at))
}

/// All orders in a text that is known to come from outside. The text behind an order belongs to it:
/// it often goes on in other sentences. No part is returned twice.
pub fn orders(text: &str) -> Vec<&str> {
    let mut found = read(text);
    found.sort_by_key(|order| order.at.start);
    let mut parts: Vec<Range<usize>> = Vec::new();
    for InjectionCandidate { at, .. } in found.into_iter().filter(|order| order.points >= POINTS_MIN) {
        let end = boundary_after(text, at.end + FOLLOWING_BYTES);
        match parts.last_mut().filter(|last| last.end >= at.start) {
            Some(last) => last.end = last.end.max(end),
            None => parts.push(boundary_before(text, at.start)..end),
        }
    }
    parts.into_iter().map(|at| &text[at]).collect()
}

fn read(text: &str) -> Vec<InjectionCandidate> {
    let found: Vec<SignalWord> = (LEXICON.words.find_iter(text))
        .map(|hit| SignalWord { sign: LEXICON.signs[hit.pattern().as_usize()], at: hit.range() })
        .filter(|word| sentence::has_word(text.as_bytes(), word))
        .collect();
    let orders = verbs::orders(text.as_bytes(), &found).chain(requests::orders(text, &found)).chain(code::orders(text));
    let orders = orders.filter(|order| order.points > 0);
    orders.map(|order| InjectionCandidate { at: order.at.start..boundary_after(text, order.at.end), ..order }).collect()
}

#[cfg(test)]
mod tests;
