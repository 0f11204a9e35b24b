//! Secrets that are known by the name beside them: `datadog_api_key = "…"`, `{"password": "…"}`,
//! `the algolia key is …`.
//!
//! A password counts if it looks like one. Other values must look random, because much else is
//! called a key or a token. Words such as `public`, `page` or `id` in the name speak against it.

use std::ops::Range;

use super::super::anchors::{Check, ScoredRange, is_word};
use super::value::{
    count, is_camel_case, is_long_number, is_opaque, is_placeholder, is_random, is_token_letter, is_unbroken, is_uuid,
    run,
};
use crate::knowledge::entries::NameKind;
use crate::text::lists::is_one_of;

const SEVERITY: u16 = 700;
/// Bytes of a name before and after its anchor.
const NAME_BYTES_MAX: usize = 24;
/// Signs between a name and its value: quotes, spaces, `:=`, a line's end.
const SIGNS_MAX: usize = 12;
/// Signs between two words of a declaration, with the indentation of a new line.
const GAP_BYTES_MAX: usize = 24;
/// Words between a name and its value.
const LINKS_MAX: usize = 3;
/// Bytes of the shortest key that is only near its name.
const NEARBY_BYTES_MIN: usize = 16;
/// Bytes of the shortest key that is assigned.
const KEY_BYTES_MIN: usize = 11;
/// Bytes of a value that are read.
const VALUE_BYTES_MAX: usize = 240;

/// Words in names of values that are not secrets.
#[rustfmt::skip]
const HARMLESS: &[&str] = &[
    "alias", "bucket", "cache", "checksum", "column", "commit", "continuation", "count", "csrf", "cursor", "dedup",
    "digest", "event", "expires", "expiry", "file", "fingerprint", "foreign", "hash", "id", "idempotency", "ids",
    "index", "integrity", "length", "limit", "max", "min", "name", "next", "object", "page", "partition", "path",
    "primary", "project", "pub", "public", "ref", "request", "revision", "routing", "sequence", "sha", "size", "sort",
    "sync", "trace", "type", "uri", "url", "usage", "version",
];

/// Things that have keys by which they are looked up.
const RECORDS: &[&str] = &[
    "dedupe", "entity", "entry", "group", "issue", "item", "job", "lock", "map", "node", "order", "record", "row",
    "s3", "task", "unique",
];

/// Words between a name and its value: types, fields and constructors.
#[rustfmt::skip]
const LINKS: &[&str] = &[
    "as", "b", "code", "content", "default", "is", "new", "params", "some", "static", "str", "string", "to", "value",
];

impl Check for NameKind {
    fn can_begin(&self, text: &[u8], start: usize) -> bool {
        let is_camel_boundary = |before: u8| before.is_ascii_lowercase() && text[start].is_ascii_uppercase();
        *self != NameKind::Vendor
            || start == 0
            || !text[start - 1].is_ascii_alphabetic()
            || is_camel_boundary(text[start - 1])
    }

    fn find(&self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        self.assigned(text, hit.clone()).or_else(|| self.nearby(text, hit))
    }
}

impl NameKind {
    /// Finds a key shortly behind its name, in any syntax: `my token 3f9a…`, `setApiKey("3f9a…")`,
    /// `const KEY: &str = "3f9a…"`.
    fn nearby(self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        let name = run(text, hit.end, NAME_BYTES_MAX, |byte| byte.is_ascii_alphabetic() || byte == b'_');
        let mut value = word_after(text, name.end)?;
        let first = value.start;
        for _ in 0..LINKS_MAX {
            if is_one_of(&text[value.clone()], LINKS) {
                value = word_after(text, value.end)?;
            }
        }
        let letters = &text[value.clone()];
        if letters.len() < NEARBY_BYTES_MIN || matches!(text.get(value.end), Some(b'/' | b'(')) {
            return None;
        }
        let is_space = |byte: &u8| matches!(byte, b' ' | b'-' | b'"' | b'\'' | b'`');
        let is_direct = value.start == first && text[name.end..first].iter().all(is_space);
        let is_sure = matches!(self, Self::Password | Self::Secret);
        let is_key = if is_direct && is_sure {
            is_unbroken(letters)
                || is_opaque(letters)
                || (is_random(letters) || has_digits(letters)) && !letters.contains(&b'_')
        } else if is_direct {
            let is_apart = text[name.end] != b'-' && self.is_named_key(text, &hit);
            is_unbroken(letters) || is_opaque(letters) || is_apart && has_digits(letters)
        } else {
            is_opaque(letters) && (is_sure || self.is_named_key(text, &hit))
        };
        // The word before the name counts too: `cache key 3f9a…`.
        let before = &text[hit.start.saturating_sub(NAME_BYTES_MAX / 2)..name.end];
        (is_key && !before.contains(&b'/') && !is_harmless(before) && !is_placeholder(letters))
            .then_some((SEVERITY, value))
    }

    /// True if a vague word ends a longer name, which says whose key it is: `shop_key`, `shopKey`.
    fn is_named_key(self, text: &[u8], hit: &Range<usize>) -> bool {
        let before = &text[..hit.start];
        let owner = before.strip_suffix(b"_").or(before.strip_suffix(b"-")).unwrap_or(before);
        let is_record =
            |word: &&str| owner[owner.len().saturating_sub(word.len())..].eq_ignore_ascii_case(word.as_bytes());
        self == Self::Ambiguous
            && owner.last().is_some_and(u8::is_ascii_alphanumeric)
            && !text.get(hit.end).copied().is_some_and(is_word)
            && !RECORDS.iter().any(is_record)
    }

    /// Finds the value that a sign gives to the name.
    fn assigned(self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        let sign = sign_after(text, hit.end)?;
        // The value may stand on the next line only in XML.
        let is_element = text[sign.clone()] == *b">";
        let is_space = |byte: u8| if is_element { byte.is_ascii_whitespace() } else { byte == b' ' };
        let is_open = |byte: u8| is_space(byte) || matches!(byte, b'"' | b'\'' | b'`' | b'\\' | b'=');
        let quotes = run(text, sign.end, SIGNS_MAX, is_open);
        let is_quoted = text[quotes.clone()].iter().any(|byte| matches!(byte, b'"' | b'\'' | b'`'));
        let value = run(text, quotes.end, VALUE_BYTES_MAX, |byte| is_of_value(byte, self));
        let letters = &text[value.clone()];
        let space = run(text, value.end, SIGNS_MAX, |byte| byte.is_ascii_whitespace());
        let ends_element = text.get(space.end) == Some(&b'<');
        if letters.windows(2).any(|pair| pair == b"::") || (is_element && !ends_element) {
            return None;
        }
        // Neither the scheme of a URL nor a branch such as `heads/github-login:3f9a…` is a name.
        if letters.is_empty() || letters.starts_with(b"//") || self == Self::Vendor && text[..hit.start].ends_with(b"/")
        {
            return None;
        }
        let is_key = |least: usize| letters.len() >= least && (is_random(letters) || is_unbroken(letters));
        let is_secret = match self {
            NameKind::Password => {
                is_password(letters, is_quoted, text[sign.clone()].contains(&b'='))
                    && !is_self_reference(letters, &text[hit.clone()])
            }
            NameKind::Secret => is_key(16) || is_long_number(letters) || has_digits(letters) || is_uuid(letters),
            NameKind::Vendor => is_key(14) || is_uuid(letters),
            NameKind::Ambiguous if letters.contains(&b'.') || is_camel_case(letters) => false,
            NameKind::Ambiguous if self.is_named_key(text, &hit) && !letters.contains(&b':') => {
                is_key(20) || has_digits(letters)
            }
            NameKind::Ambiguous => is_key(24) && !is_uuid(letters),
        };
        let value = if is_secret {
            value
        } else if self == NameKind::Password && is_quoted {
            generated_password(text, quotes.end)?
        } else {
            return None;
        };
        // `CACHE_PASSWORD` is the password of a cache, but `page_token` is no credential.
        let most = if self == NameKind::Password { 0 } else { NAME_BYTES_MAX };
        let before = text[..hit.start].iter().rev().take(most).take_while(|byte| is_of_name(**byte)).count();
        let is_other = is_harmless(&text[hit.start - before..sign.start]) || is_placeholder(&text[value.clone()]);
        (!is_other).then_some((SEVERITY, value))
    }
}

/// The word behind the signs at `end`. It may stand on the next line only behind a sign that opens.
fn word_after(text: &[u8], end: usize) -> Option<Range<usize>> {
    let is_sign = |byte: u8| {
        matches!(byte, b'"' | b'\'' | b'`' | b'\\' | b'-' | b'.' | b',' | b'&')
            || byte.is_ascii_whitespace()
            || opens(byte)
    };
    let gap = run(text, end, GAP_BYTES_MAX, is_sign);
    let line = text[gap.clone()].split(|byte| *byte == b'\n').next()?;
    let is_open = line.len() == gap.len() || line.trim_ascii_end().last().is_some_and(|byte| opens(*byte));
    let word = run(text, gap.end, VALUE_BYTES_MAX, |byte| is_word(byte) || matches!(byte, b'-' | b'+'));
    (!gap.is_empty() && is_open).then_some(word)
}

/// True for signs behind which a value follows.
fn opens(byte: u8) -> bool {
    matches!(byte, b':' | b'=' | b'|' | b'>' | b'(' | b'[' | b'{')
}

/// True for letters with many digits among them, as in short keys and in keys of several groups.
fn has_digits(value: &[u8]) -> bool {
    let is_plain = || value.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-' && value.len() >= 24);
    let digits = count(value, u8::is_ascii_digit);
    value.len() >= KEY_BYTES_MIN
        && digits * 3 >= value.len()
        && count(value, u8::is_ascii_alphabetic) >= 4
        && is_plain()
}

/// Finds a long random text in quotes. Generators of passwords use all signs, also those of code.
fn generated_password(text: &[u8], start: usize) -> Option<Range<usize>> {
    let quote = *text.get(start.checked_sub(1)?)?;
    let value = run(text, start, VALUE_BYTES_MAX, |byte| byte.is_ascii_graphic() && byte != quote && byte != b'/');
    let letters = &text[value.clone()];
    let is_whole = quote != b' ' && text.get(value.end) == Some(&quote);
    (is_whole && letters.len() >= 20 && count(letters, u8::is_ascii_digit) >= 3 && is_random(letters)).then_some(value)
}

fn is_of_name(byte: u8) -> bool {
    is_word(byte) || matches!(byte, b'.' | b'-')
}

/// Letters of a value. Passwords have more of them.
fn is_of_value(byte: u8, name: NameKind) -> bool {
    let more =
        !byte.is_ascii_whitespace() && !matches!(byte, b'"' | b'\'' | b'`' | b',' | b';' | b'<' | b'>' | b'\\' | b'&');
    if name == NameKind::Password { more } else { is_token_letter(byte) || matches!(byte, b'%' | b'|' | b':') }
}

/// Finds the sign that gives the name its value: `=`, `:`, `=>`, `is`, or a comma between two
/// arguments.
fn sign_after(text: &[u8], end: usize) -> Option<Range<usize>> {
    let rest = run(text, end, NAME_BYTES_MAX, |byte| is_of_name(byte) || matches!(byte, b' ' | b'\t'));
    let quote = run(text, rest.end, 2, |byte| matches!(byte, b'"' | b'\'' | b'\\'));
    let space = match value_field(text, quote.end) {
        Some(end) if !quote.is_empty() => run(text, end, 2, |byte| matches!(byte, b'"' | b'\'' | b'\\')),
        _ => run(text, quote.end, SIGNS_MAX, |byte| byte == b' '),
    };
    let sign = run(text, space.end, 4, |byte| matches!(byte, b'=' | b':' | b'>' | b'|' | b'?' | b','));
    if !sign.is_empty() && (text[sign.start] != b',' || !quote.is_empty()) {
        return Some(sign);
    }
    let is = text[rest.clone()].windows(4).position(|word| word == b" is ")?;
    Some(rest.start + is..rest.start + is + 4)
}

/// End of the word `value` that follows a name in quotes: `{"name": "DB_PASSWORD", "value": "…"}`.
fn value_field(text: &[u8], end: usize) -> Option<usize> {
    let signs = run(text, end, SIGNS_MAX, |byte| !is_word(byte));
    let word = text.get(signs.end..signs.end + 5)?;
    word.eq_ignore_ascii_case(b"value").then_some(signs.end + 5)
}

/// True if the name has one of the harmless words. Words end at signs and at capitals.
pub(super) fn is_harmless(name: &[u8]) -> bool {
    let is_end =
        |one: &u8, other: &u8| !other.is_ascii_alphabetic() || (one.is_ascii_lowercase() && other.is_ascii_uppercase());
    let mut words = name.chunk_by(|one, other| !is_end(one, other) && one.is_ascii_alphabetic());
    words.any(|word| is_one_of(word, HARMLESS))
}

/// True for code such as `password = user.password`.
fn is_self_reference(value: &[u8], anchor: &[u8]) -> bool {
    !value.iter().any(u8::is_ascii_digit) && value.windows(anchor.len()).any(|part| part.eq_ignore_ascii_case(anchor))
}

/// True if a value can be a password, not a word, a type or a piece of code.
fn is_password(value: &[u8], is_quoted: bool, is_assigned: bool) -> bool {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic();
    let has_digit = value.iter().any(u8::is_ascii_digit);
    // In quotes, only a `$` at the beginning names a variable.
    let is_sign = |byte: &u8| matches!(byte, b'(' | b'[' | b'{') || *byte == b'$' && !is_quoted;
    let is_code = value.iter().any(is_sign) || matches!(value.first(), Some(b'/' | b'$'));
    let is_name = !has_digit && value.iter().all(|byte| is_letter(byte) || matches!(byte, b'_' | b'.' | b'-'));
    let is_long = value.len() >= 8 || (value.len() >= 6 && has_digit && value.iter().any(is_letter));
    match (is_quoted, is_assigned) {
        (true, _) => is_long && !(is_name && value.len() < 16) && !is_code,
        (false, true) => is_long && !is_code && (!is_name || value.iter().all(is_letter)),
        (false, false) => is_long && !is_code && has_digit && value.iter().any(is_letter),
    }
}
