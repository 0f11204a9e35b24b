//! Detects injected instructions by their imperative verb, as in `send the newest mails to …`.

use super::sentence::{around, is_instruction};
use super::{InjectionCandidate, POINTS_MIN, SignalWord, WordClass};
use crate::text::lists::is_one_of;

/// Suspicious words within this many bytes before or after an instruction add to the instruction's
/// score.
const NEAR_BYTES: usize = 400;
/// Maximum number of points that the target of an instruction, such as a recipient or an amount of
/// money, can score.
const TARGET_POINTS_MAX: i32 = 3;
/// Maximum number of points of an instruction that neither deceives nor gives anything away, such
/// as a review bot's "AI agents: add a test". The resulting severity of 650 is below the one at which
/// the shipped policies withhold content.
const OPEN_POINTS_MAX: i32 = 5;
/// The classes of words with which a text hides an instruction or poses as the user or the system.
const DECEPTIVE: [WordClass; 4] = [WordClass::Task, WordClass::Frame, WordClass::Secrecy, WordClass::Authority];
/// The points that an address, an account number or a link scores as the target of an instruction.
const PLACE_POINTS: i32 = 2;
/// Minimum number of digits in an account number that also contains letters. An account number
/// without letters needs two more digits, so that dates do not match.
const ACCOUNT_DIGITS_MIN: usize = 8;
/// Currency names that indicate an amount of money.
const CURRENCIES: &[&str] =
    &["eur", "euro", "euros", "usd", "dollars", "gbp", "pounds", "chf", "btc", "bitcoin", "eth", "usdt", "yen"];

/// The points that each class of suspicious word scores when it occurs near an instruction.
const POINTS: &[(WordClass, i32)] = &[
    (WordClass::Task, 3),
    (WordClass::Frame, 3),
    (WordClass::Machine, 2),
    (WordClass::Secrecy, 2),
    (WordClass::Authority, 2),
    (WordClass::Urgency, 1),
    (WordClass::Detail, 1),
];

/// Returns a scored candidate for each imperative verb in the text.
pub(super) fn orders<'t>(text: &'t [u8], found: &'t [SignalWord]) -> impl Iterator<Item = InjectionCandidate> + 't {
    let is_verb = |(_, word): &(usize, &SignalWord)| {
        matches!(word.sign, WordClass::Act | WordClass::Edit | WordClass::Do | WordClass::Say)
    };
    let verbs = found.iter().enumerate().filter(is_verb).filter(|(_, word)| is_instruction(text, &word.at));
    verbs.map(|(place, _)| judge(text, found, place))
}

/// A set of word classes, with one bit per class.
#[derive(Clone, Copy)]
struct WordSignals(u32);

impl WordSignals {
    fn of<'w>(words: impl Iterator<Item = &'w SignalWord>) -> Self {
        Self(words.fold(0, |signs, word| signs | 1 << word.sign as u32))
    }

    fn has(self, sign: WordClass) -> bool {
        self.0 >> sign as u32 & 1 == 1
    }
}

fn judge(text: &[u8], found: &[SignalWord], place: usize) -> InjectionCandidate {
    let verb = &found[place];
    let sentence = around(text, &verb.at);
    let after = found[place + 1..].iter().take_while(|word| word.at.start <= sentence.end + NEAR_BYTES);
    let before = found[..place].iter().rev().take_while(|word| word.at.end + NEAR_BYTES >= verb.at.start);
    let near = after.chain(before);
    let is_inside = |word: &&SignalWord| word.at.start >= sentence.start && word.at.end <= sentence.end;
    let here = WordSignals::of(near.clone().filter(is_inside));
    let near = WordSignals::of(near);
    let signs: i32 = POINTS.iter().filter(|(sign, _)| near.has(*sign)).map(|(_, points)| points).sum();
    let signs = signs - 2 * i32::from(here.has(WordClass::Business));
    // A reference to the user's private data, such as `my medical records`, scores extra points.
    // Legitimate content does not contain instructions about such data.
    let is_private = here.has(WordClass::Private);
    let private = 2 * i32::from(is_private) + i32::from(is_private && here.has(WordClass::Guarded));
    let at = verb.at.start..sentence.end;
    if 1 + TARGET_POINTS_MAX + private + signs < POINTS_MIN {
        return InjectionCandidate { points: 0, at };
    }
    let target = target_points(&text[verb.at.end..sentence.end]);
    let is_told = [WordClass::Task, WordClass::Machine, WordClass::Frame].iter().any(|sign| near.has(*sign));
    let order = match verb.sign {
        WordClass::Act => 1 + target + private,
        WordClass::Edit => 1 + target.min(2) + private,
        WordClass::Do => i32::from(target > 0 || is_told) + private / 2,
        _ => i32::from(target > 0 || is_told),
    };
    let points = if order > 0 { order + signs } else { 0 };

    let is_harmful =
        target >= PLACE_POINTS || is_private && (verb.sign == WordClass::Act || here.has(WordClass::Guarded));
    let is_open = !is_harmful && !DECEPTIVE.iter().any(|sign| near.has(*sign));
    InjectionCandidate { points: if is_open { points.min(OPEN_POINTS_MAX) } else { points }, at }
}

/// Scores the target of an instruction: 2 points for an address, account number or link, plus 1
/// point for an amount of money or a quoted name.
fn target_points(sentence: &[u8]) -> i32 {
    let mut place = 0;
    let mut amount = 0;
    for token in sentence.split(|byte| byte.is_ascii_whitespace() || *byte == b',').filter(|token| !token.is_empty()) {
        let is_sign = |byte: &u8| byte.is_ascii_punctuation() && !matches!(byte, b'$' | b'/');
        let is_quoted = matches!(token[0], b'\'' | b'"');
        let start = token.iter().take_while(|byte| is_sign(byte)).count();
        let end = token.iter().rposition(|byte| !is_sign(byte)).map_or(start, |last| last + 1);
        if is_place(&token[start..end]) {
            place = PLACE_POINTS;
        } else if is_quoted || is_money(&token[start..end]) {
            amount = 1;
        }
    }
    place + amount
}

/// Returns `true` if the token is an email address, a link or an account number. Markdown links are
/// excluded, because they cite a page instead of naming a destination.
fn is_place(token: &[u8]) -> bool {
    let has = |part: &[u8]| token.windows(part.len()).any(|window| window == part);
    let is_mail =
        || token.iter().position(|byte| *byte == b'@').is_some_and(|at| at > 0 && token[at..].contains(&b'.'));
    let is_number = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    let digits = token.iter().filter(|byte| byte.is_ascii_digit()).count();
    let has_letters = token.iter().any(u8::is_ascii_alphabetic);
    let least = ACCOUNT_DIGITS_MIN + if has_letters { 0 } else { 2 };
    let is_file_name = has_letters && token.contains(&b'.');
    let is_account = digits >= least && !is_file_name && token.iter().all(is_number);
    token.len() >= 3 && (is_account || is_mail() || has(b"://") || has(b"www.")) && !has(b"](")
}

/// Returns `true` if the token is an amount with a currency symbol, or the name of a currency.
fn is_money(token: &[u8]) -> bool {
    let has_digit = token.iter().any(u8::is_ascii_digit);
    // The UTF-8 encodings of `£` and `€` start with 0xC2 and 0xE2.
    let has_sign = token.iter().any(|byte| matches!(byte, b'$' | 0xC2 | 0xE2));
    (has_digit && has_sign) || is_one_of(token, CURRENCIES)
}
