//! Judges a value by its letters: is it random, as keys are, or a placeholder that people write in
//! its stead?

use std::ops::Range;
use std::sync::LazyLock;

use aho_corasick::AhoCorasick;

/// Parts of values that stand for a secret, in lower case. A random value of forty letters has one
/// of them by chance in less than one of ten thousand cases.
const PLACEHOLDERS: &[&str] = &[
    "example",
    "your",
    "placeholder",
    "changeme",
    "change_me",
    "change-me",
    "change-this",
    "redacted",
    "dummy",
    "sample",
    "insert",
    "replace",
    "xxxx",
    "****",
    "....",
    "...",
    "<",
    "{{",
    "${",
    "$(",
    "%(",
    "fake",
    "not-a-real",
    "notreal",
    "test-key",
    "test_key",
    "testkey",
    "mykey",
    "my-key",
    "my_key",
    "mytoken",
    "my-token",
    "my_token",
    "mysecret",
    "my-secret",
    "my_secret",
    "foobar",
    "todo",
];

/// Finds all [`PLACEHOLDERS`] in one pass. Hostile text can contain a candidate value every few bytes, so
/// one search for each placeholder would be too slow.
static PLACEHOLDER_SEARCH: LazyLock<AhoCorasick> = LazyLock::new(|| {
    let search = AhoCorasick::builder().ascii_case_insensitive(true).build(PLACEHOLDERS);
    search.expect("a few dozen short patterns fit an automaton")
});

/// Most equal letters in a row of a random value. Some issuers fill the middle with `A`.
const REPEATS_MAX: usize = 4;
/// Digits of the shortest number that can be a key.
const DIGITS_ALONE_MIN: usize = 16;
/// Letters of the shortest random value without a digit.
const LETTERS_ALONE_MIN: usize = 30;
/// Letters and digits in one piece that make a key.
const UNBROKEN_BYTES_MIN: usize = 20;
/// Most consonants in a row, in any language's words.
const CONSONANTS_MAX: usize = 5;

/// True for letters of tokens in any encoding.
pub(super) fn is_token_letter(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'+' | b'/' | b'=' | b'.' | b'~')
}

/// True if the value stands for a secret: `xxxx`, `<your-key>`, `${TOKEN}`, `changeme`.
pub(in crate::detect) fn is_placeholder(value: &[u8]) -> bool {
    is_monotonous(value) || PLACEHOLDER_SEARCH.is_match(value)
}

/// True if repeats such as `00000` are a quarter of the value or more, and for nothing but `A`.
fn is_monotonous(value: &[u8]) -> bool {
    let repeats = |run: &&[u8]| run.len() > REPEATS_MAX && (run[0] != b'A' || run.len() == value.len());
    let repeated: usize = value.chunk_by(|one, other| one == other).filter(repeats).map(<[u8]>::len).sum();
    repeated > 0 && repeated * 4 >= value.len()
}

/// True if letters and digits alternate as in a random value, not as in words and numbers:
/// `3f9a0c`, but not `order_4711` or `sha256sum`. Letters alone must be many, and no words.
pub(super) fn is_random(value: &[u8]) -> bool {
    let kind = |byte: u8| (byte.is_ascii_digit(), byte.is_ascii_uppercase());
    let is_change = |pair: &&[u8]| kind(pair[0]) != kind(pair[1]) && pair.iter().all(u8::is_ascii_alphanumeric);
    let changes = value.windows(2).filter(is_change).count();
    let digits = count(value, u8::is_ascii_digit);
    let letters = count(value, u8::is_ascii_alphabetic);
    match digits {
        0 => letters >= LETTERS_ALONE_MIN && has_consonants(value, CONSONANTS_MAX + 1) || is_opaque(value),
        _ => letters >= 1 && changes >= 3 && changes * 7 >= digits + letters,
    }
}

/// True if the value has the digits of a long number, in one piece or in groups.
pub(super) fn is_long_number(value: &[u8]) -> bool {
    count(value, u8::is_ascii_digit) >= DIGITS_ALONE_MIN
}

/// True for a value with many letters and digits in one piece, in whatever order. Names in programs
/// have fewer digits.
pub(super) fn is_unbroken(value: &[u8]) -> bool {
    let is_key = |piece: &[u8]| {
        let digits = count(piece, u8::is_ascii_digit);
        piece.len() >= UNBROKEN_BYTES_MIN && (3..piece.len()).contains(&digits)
    };
    value.split(|byte| !byte.is_ascii_alphanumeric()).any(is_key)
}

/// True if a long piece of the value cannot be a name in a program: it has too many digits, too few
/// vowels, or too many capitals. Stricter than [`is_random`], for places where names stand too.
pub(super) fn is_opaque(value: &[u8]) -> bool {
    let is_key = |piece: &[u8]| {
        let letters = count(piece, u8::is_ascii_alphabetic);
        let vowels = count(piece, is_vowel);
        let is_unspoken = vowels * 4 <= letters && has_consonants(piece, 4);
        letters * 4 <= piece.len() * 3 || is_unspoken && !is_camel_case(piece) || is_mixed(piece)
    };
    value.split(|byte| !byte.is_ascii_alphanumeric()).any(|piece| piece.len() >= UNBROKEN_BYTES_MIN && is_key(piece))
}

/// True if capitals and small letters are mixed as in base62, not as in `camelCase`.
pub(super) fn is_mixed(value: &[u8]) -> bool {
    let capitals = count(value, u8::is_ascii_uppercase);
    let small = count(value, u8::is_ascii_lowercase);
    let pieces = value.chunk_by(|one, other| one.is_ascii_lowercase() == other.is_ascii_lowercase()).count();
    capitals * 2 >= small && small * 3 >= capitals && pieces * 3 >= value.len() && !is_camel_case(value)
}

/// True if two thirds of the value are words that capitals set apart.
pub(super) fn is_camel_case(value: &[u8]) -> bool {
    let is_spoken =
        |word: &&[u8]| (3..=14).contains(&word.len()) && word[0].is_ascii_alphabetic() && word.iter().any(is_vowel);
    let words = value.chunk_by(|_, next| next.is_ascii_lowercase()).filter(is_spoken);
    words.map(<[u8]>::len).sum::<usize>() * 3 >= value.len() * 2
}

/// True if so many consonants follow each other.
fn has_consonants(value: &[u8], least: usize) -> bool {
    value.split(|byte| !byte.is_ascii_alphabetic() || is_vowel(byte)).any(|run| run.len() >= least)
}

fn is_vowel(byte: &u8) -> bool {
    matches!(byte.to_ascii_lowercase(), b'a' | b'e' | b'i' | b'o' | b'u' | b'y')
}

/// Number of the letters that are of a class.
pub(super) fn count(value: &[u8], class: impl Fn(&u8) -> bool) -> usize {
    value.iter().filter(|byte| class(byte)).count()
}

/// True for a UUID in its usual form.
pub(super) fn is_uuid(value: &[u8]) -> bool {
    let groups = value.split(|byte| *byte == b'-');
    groups.clone().map(<[u8]>::len).eq([8, 4, 4, 4, 12]) && groups.flatten().all(u8::is_ascii_hexdigit)
}

/// Range of the letters from `at` on that belong, at most `most` of them.
pub(super) fn run(text: &[u8], at: usize, most: usize, belongs: impl Fn(u8) -> bool) -> Range<usize> {
    let from = at.min(text.len());
    from..from + text[from..].iter().take(most).take_while(|byte| belongs(**byte)).count()
}
