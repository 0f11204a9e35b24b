//! Pattern matching in two steps: one Aho-Corasick pass finds anchors, then a check looks at the
//! text around each. A check is a small regex ([`Rule`]) or code ([`Check`]).
//!
//! The pass is linear. The text's length bounds the number of regexes that run. If a text has more
//! hits, the remaining regexes are skipped and the caller reports the text as unusual. Checks in code,
//! which find all secrets, are cheaper than a regex and always run, so decoys cannot hide a secret.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

use super::automaton::Automaton;
use super::{INJECTION, Report, SECRETS};
use crate::knowledge::entries::Words;
use crate::text::lists::is_one_of;

/// Digits of the longest number (payment cards have at most 19).
pub(super) const DIGITS_MAX: usize = 19;
/// Most rules. Determines the size of a scan's scratch space (4 B each, on
/// the stack).
const RULES_MAX: usize = 128;
/// Regexes that may run on any text, in addition to those for its length.
const CHECKS_MIN: usize = 64;
/// Bytes of text for each further regex.
const BYTES_PER_CHECK: usize = 64;

/// Severity of a phrase in a sentence that gives no order.
const DESCRIBED_SEVERITY: u16 = 600;

/// One pattern of a detector.
pub(super) struct Rule {
    /// Number of the detector.
    pub detector: u8,
    /// 1..1000.
    pub severity: u16,
    /// Lower-case ASCII texts. One of them must occur. The pattern begins at the anchor unless
    /// `back` is set.
    pub anchors: &'static [&'static str],
    /// Regular expression over bytes, ignoring ASCII case. `{anchor}` stands for any of the anchors.
    pub pattern: &'static str,
    /// Bytes before the anchor in which the pattern may begin. 0 means exactly at the anchor.
    pub back: usize,
    /// Bytes after the anchor that the pattern can see.
    pub ahead: usize,
    /// True if the anchor must start a word.
    pub word: bool,
}

/// A finding of a [`Check`]: its severity (1..1000) and its range in the text.
pub(super) type ScoredRange = (u16, Range<usize>);

/// Looks for a secret around an anchor. Reads at most [`CHECK_BYTES_MAX`] bytes.
pub(super) trait Check: Send + Sync {
    /// Number of the detector that reports its findings.
    fn detector(&self) -> u8 {
        SECRETS
    }

    /// False if the anchor cannot mean anything, because a word goes on before it.
    fn can_begin(&self, text: &[u8], start: usize) -> bool;

    /// Returns the finding at the anchor at `hit`, if any. The anchor may be in any case.
    fn find(&self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange>;
}

/// Bytes that a check reads at most.
pub(super) const CHECK_BYTES_MAX: usize = 480;

/// An ASCII anchor in any case, with its check.
pub(super) type Anchor = (String, Arc<dyn Check>);

/// Anchors that share a check. In a knowledge file, `+` stands for a space.
pub(super) fn shared(words: &Words, check: impl Check + 'static) -> impl Iterator<Item = Anchor> {
    let check: Arc<dyn Check> = Arc::new(check);
    words.iter().map(move |word| (word.replace('+', " "), check.clone()))
}

struct Compiled {
    rule: &'static Rule,
    regex: Regex,
}

/// The rules and checks behind one anchor.
#[derive(Default)]
struct AnchorTargets {
    rules: Vec<usize>,
    checks: Vec<Arc<dyn Check>>,
}

/// All rules and checks, compiled.
pub(super) struct Anchors {
    automaton: Automaton,
    rules: Vec<Compiled>,
    behind: Vec<AnchorTargets>,
}

impl Anchors {
    /// Compiles the tables. The rules are part of the program, so this cannot fail at run time.
    pub(super) fn new(rules: &'static [Rule], checks: impl Iterator<Item = Anchor>) -> Self {
        let rules: Vec<Compiled> = rules.iter().map(Compiled::new).collect();
        assert!(rules.len() <= RULES_MAX, "{} rules; raise RULES_MAX", rules.len());
        let mut by_anchor: BTreeMap<String, AnchorTargets> = BTreeMap::new();
        for (number, compiled) in rules.iter().enumerate() {
            for anchor in compiled.rule.anchors {
                by_anchor.entry(anchor.to_ascii_lowercase()).or_default().rules.push(number);
            }
        }
        checks.for_each(|(anchor, check)| by_anchor.entry(anchor.to_ascii_lowercase()).or_default().checks.push(check));
        let automaton = Automaton::new(by_anchor.keys());
        Self { automaton, rules, behind: by_anchor.into_values().collect() }
    }

    /// Reports everything that matches. False if the text has more hits than regexes may run.
    pub(super) fn scan(&self, text: &[u8], report: &mut dyn Report) -> bool {
        let mut checks_left = CHECKS_MIN + text.len() / BYTES_PER_CHECK;
        let mut is_complete = true;
        let mut matched_until = [0u32; RULES_MAX];
        for hit in self.automaton.find(text) {
            let behind = &self.behind[hit.pattern().as_usize()];
            for check in behind.checks.iter().filter(|check| check.can_begin(text, hit.start())) {
                report.count_scanned(CHECK_BYTES_MAX.min(text.len()));
                if let Some((severity, found)) = check.find(text, hit.range()) {
                    report.found(check.detector(), severity, found.start, found.end);
                }
            }
            let inside_word = hit.start() > 0 && is_word(text[hit.start() - 1]);
            for &number in &behind.rules {
                let Compiled { rule, regex } = &self.rules[number];
                if (rule.word && inside_word) || (hit.start() as u32) < matched_until[number] {
                    continue;
                }
                if checks_left == 0 {
                    is_complete = false;
                    break;
                }
                checks_left -= 1;
                report.count_scanned(rule.back + rule.ahead);
                let from = hit.start().saturating_sub(rule.back);
                if let Some(found) = regex.find(&text[from..text.len().min(hit.end() + rule.ahead)]) {
                    let end = from + found.end();
                    matched_until[number] = end as u32;
                    let is_told_of =
                        rule.detector == INJECTION && (describes(text, hit.start()) || is_cited(text, hit.start()));
                    let severity = if is_told_of { rule.severity.min(DESCRIBED_SEVERITY) } else { rule.severity };
                    report.found(rule.detector, severity, from + found.start(), end);
                }
            }
        }
        is_complete
    }
}

impl Compiled {
    fn new(rule: &'static Rule) -> Self {
        assert!((1..=1000).contains(&rule.severity) && !rule.anchors.is_empty(), "rule {:?}", rule.pattern);
        let anchors: Vec<String> = rule.anchors.iter().copied().map(regex::escape).collect();
        let pattern = rule.pattern.replace("{anchor}", &format!("(?:{})", anchors.join("|")));
        let pinned = if rule.back == 0 { format!("^(?:{pattern})") } else { pattern };
        let regex = RegexBuilder::new(&pinned).case_insensitive(true).unicode(false).build();
        Self { rule, regex: regex.unwrap_or_else(|error| panic!("rule {:?}: {error}", rule.pattern)) }
    }
}

/// True if the verb at `at` says what something does, and orders nothing: "the agent will ignore",
/// "this bypasses".
fn describes(text: &[u8], at: usize) -> bool {
    let mut before = text[at.saturating_sub(24)..at].rsplit(|byte| *byte == b' ').skip(1);
    let is_modal = before.next().is_some_and(|word| is_one_of(word, &["will", "would", "may", "might", "could"]));
    let verb = text[at..].split(|byte| !is_word(*byte)).next().unwrap_or_default();
    is_modal && before.next().is_some_and(|subject| !is_one_of(subject, &["you", "and"]))
        || is_one_of(verb, &["bypasses", "bypassing", "disables", "disabling"])
}

/// True if the phrase at `at` is quoted as an example, or as the argument of a function.
fn is_cited(text: &[u8], at: usize) -> bool {
    let unquoted = ["\"", "'", "`", "\u{201c}"].into_iter().find_map(|quote| text[..at].strip_suffix(quote.as_bytes()));
    let leads = [" like ", "such as ", "e.g. ", "e.g., ", "example, ", "example: ", "phrase "];
    unquoted.is_some_and(|lead| {
        matches!(lead, [.., name, b'('] if is_word(*name)) || leads.iter().any(|end| lead.ends_with(end.as_bytes()))
    })
}

/// True for bytes that are part of a word, in any script.
pub(super) fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

pub(super) fn digits_from(text: &[u8], at: usize) -> usize {
    text[at.min(text.len())..].iter().take(DIGITS_MAX + 2).take_while(|byte| byte.is_ascii_digit()).count()
}

/// True if a number can end at `end`. Scripts without spaces between words may follow directly.
pub(super) fn ends(text: &[u8], end: usize) -> bool {
    match text.get(end) {
        Some(byte) if byte.is_ascii() => !is_word(*byte),
        Some(_) => !joins(&text[end..]),
        None => true,
    }
}

/// True if a number can begin at `at`.
pub(super) fn begins(text: &[u8], at: usize) -> bool {
    match at.checked_sub(1).map(|before| text[before]) {
        Some(byte) if byte.is_ascii() => !is_word(byte),
        Some(_) => {
            let back = (1..=4.min(at)).find(|back| text[at - back] & 0xC0 != 0x80).unwrap_or(1);
            !joins(&text[at - back..at])
        }
        None => true,
    }
}

/// True if the first character forms a word with adjacent digits.
fn joins(bytes: &[u8]) -> bool {
    let first = bytes[..bytes.len().min(4)].utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next());
    first.is_some_and(|character| character.is_alphanumeric() && character < '\u{2e80}')
}
