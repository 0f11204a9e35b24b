//! Detects the seed phrase of a cryptocurrency wallet (BIP 39) after a name such as `mnemonic`.
//!
//! A seed phrase has 12, 15, 18, 21 or 24 lowercase words of three to eight letters. It differs
//! from a sentence in that it lacks the most common English words.

use std::ops::Range;
use std::sync::Arc;

use super::super::anchors::{Anchor, Check, ScoredRange};
use super::value::run;
use crate::text::lists::is_one_of;

const SEVERITY: u16 = 800;
const WORDS_MIN: usize = 12;
/// Maximum distance in bytes between the name and the first word of the phrase.
const LEAD_BYTES_MAX: usize = 48;
/// Maximum length in bytes of the text between two words, such as `, ` or an item number.
const GAP_BYTES_MAX: usize = 6;
/// Maximum number of bytes after the name that are examined.
const TEXT_BYTES_MAX: usize = 400;

#[rustfmt::skip]
const NAMES: &[&str] = &[
    "backup phrase", "backup words", "backup_phrase", "mnemonic", "recovery phrase", "recovery words",
    "recovery_phrase", "recoveryphrase", "secret phrase", "secret words", "secret_phrase", "seed phrase", "seed words",
    "seed:", "seed=", "seed_phrase", "seed_words", "seedphrase", "wallet seed", "wallet_seed", "walletseed",
];
/// Common English words that are not in the BIP 39 word list.
const COMMON: &[&str] =
    &["and", "are", "but", "for", "from", "has", "not", "should", "the", "their", "was", "were", "with", "your"];

struct SeedPhrase;

impl Check for SeedPhrase {
    fn can_begin(&self, _text: &[u8], _start: usize) -> bool {
        true
    }

    fn find(&self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        let near = run(text, hit.end, TEXT_BYTES_MAX, |_| true);
        let mut phrase = hit.end..hit.end;
        let mut words = 0;
        let mut at = hit.end;
        for piece in text[near].chunk_by(|one, next| one.is_ascii_alphabetic() == next.is_ascii_alphabetic()) {
            let start = at;
            at += piece.len();
            // A phrase that is on one line ends with that line.
            let is_complete = words >= WORDS_MIN && piece.contains(&b'\n') && !text[phrase.clone()].contains(&b'\n');
            if is_seed_word(piece) {
                if words == 0 {
                    phrase.start = start;
                }
                words += 1;
                phrase.end = at;
            } else if !is_gap(piece) || is_complete {
                if words >= WORDS_MIN {
                    break;
                }
                words = 0;
            }
            if words == 0 && at - hit.end > LEAD_BYTES_MAX {
                break;
            }
        }
        (words >= WORDS_MIN).then_some((SEVERITY, phrase))
    }
}

fn is_seed_word(piece: &[u8]) -> bool {
    (3..=8).contains(&piece.len()) && piece.iter().all(u8::is_ascii_lowercase) && !is_one_of(piece, COMMON)
}

fn is_gap(piece: &[u8]) -> bool {
    let separates = |byte: &u8| byte.is_ascii_whitespace() || byte.is_ascii_digit() || matches!(byte, b',' | b'.');
    piece.len() <= GAP_BYTES_MAX && piece.iter().all(separates)
}

/// Returns the anchors (the literal strings to search for) that can precede a seed phrase.
pub(super) fn anchors() -> impl Iterator<Item = Anchor> {
    NAMES.iter().map(|name| ((*name).to_owned(), Arc::new(SeedPhrase) as Arc<dyn Check>))
}
