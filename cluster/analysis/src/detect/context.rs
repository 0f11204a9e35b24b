//! Words beside a number that identify its type. The nearest known word wins.
//!
//! The same digits are a telephone number after `call me on` and an order after `order no.`. The
//! search goes backwards from the number and is bounded in bytes and words, so the total work stays
//! linear. `numbers`, `phone` and `mail` report the findings.

use std::sync::LazyLock;

/// Bytes before a number in which a word can identify it.
const BYTES_MAX: usize = 56;
/// Words before a number that are searched.
const WORDS_MAX: usize = 8;
/// Bytes of the longest known word.
const WORD_BYTES_MAX: usize = 16;

/// Type of a number, according to a word beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NumberKind {
    /// A telephone number.
    Phone,
    /// A payment card.
    Card,
    /// A social security number.
    Social,
    /// An international bank account number.
    Iban,
    /// The address of a host.
    Host,
    /// Number of versions or sections.
    Numbering,
    /// A driving licence.
    Licence,
    /// A number without personal data: an order, an amount, a postal code.
    Other,
}

/// Known words in lower case, by the type that they give a number.
#[rustfmt::skip]
const BY_KIND: &[(NumberKind, &[&str])] = &[
    (NumberKind::Phone, &[
        "anruf", "answering", "call", "called", "calling", "calls", "cell", "cellphone", "cellular",
        "contact", "desk", "dial", "extension", "fax", "gsm", "handy", "hotline", "landline", "message",
        "messages", "mob", "mobil", "mobile", "móvil", "office", "phone", "phones", "portable", "reach",
        "registered", "ring", "sms", "tel", "telefon", "telefone", "telefono", "telephone", "teléfono",
        "texting", "tlf", "tél", "téléphone", "viber", "whatsapp",
    ]),
    (NumberKind::Card, &["amex", "card", "cards", "carte", "cc", "maestro", "mastercard", "visa"]),
    (NumberKind::Social, &["social", "ssn"]),
    (NumberKind::Iban, &["iban"]),
    (NumberKind::Host, &["host", "ip", "server"]),
    (NumberKind::Numbering, &[
        "build", "chapter", "firmware", "kernel", "oid", "release", "section", "step", "v", "ver", "version",
    ]),
    (NumberKind::Licence, &["dl", "driver", "licence", "license"]),
    (NumberKind::Other, &[
        "account", "acct", "amount", "batch", "booking", "bytes", "case", "certificate", "claim", "code",
        "confirmation", "created", "customer", "date", "dollars", "eur", "euros", "flight", "id", "invoice",
        "isbn", "item", "items", "km", "member", "membership", "miles", "model", "ms", "order", "orders",
        "part", "passport", "payment", "people", "pin", "points", "policy", "postal", "postcode", "price",
        "product", "receipt", "records", "ref", "reference", "request", "reservation", "rows", "seconds",
        "serial", "sku", "ticket", "times", "timestamp", "tokens", "total", "tracking", "transaction", "upc",
        "ups", "usd", "user", "users", "vin", "zip", "zipcode",
    ]),
];

/// The keys of all known words, sorted for binary search.
static WORDS: LazyLock<Vec<(u128, NumberKind)>> = LazyLock::new(|| {
    let words = BY_KIND.iter().flat_map(|&(kind, words)| words.iter().map(move |word| (word, kind)));
    let mut all: Vec<_> = words.filter_map(|(word, kind)| Some((key_of(word.as_bytes())?, kind))).collect();
    all.sort_unstable();
    all
});

/// Finds the nearest known word before `at`. Also returns the number of words between. Words end at
/// `_` and at a capital inside `camelCase`.
pub(super) fn before(text: &[u8], at: usize) -> Option<(NumberKind, usize)> {
    let floor = at.saturating_sub(BYTES_MAX);
    let mut end = at;
    for between in 0..WORDS_MAX {
        while end > floor && !continues_word(text[end - 1]) {
            end -= 1;
        }
        let mut start = end;
        while start > floor && continues_word(text[start - 1]) && !is_camel_boundary(text, start, end) {
            start -= 1;
        }
        let cut = start == floor && floor > 0 && continues_word(text[floor - 1]);
        if start == end || cut {
            return None;
        }
        if let Some(named) = of_word(&text[start..end]) {
            return Some((named, between));
        }
        end = start;
    }
    None
}

/// True if the nearest known word before `at` gives this type, and is close enough.
pub(super) fn says(text: &[u8], at: usize, kind: NumberKind, words_between_max: usize) -> bool {
    before(text, at).is_some_and(|(named, between)| named == kind && between <= words_between_max)
}

/// Finds a known word after `end` on the same line: `555-1234 office`, `120 rows`. Ignores a label
/// for the following text (`mobile:`).
pub(super) fn after(text: &[u8], end: usize) -> Option<NumberKind> {
    let start = end + text[end..].iter().take(2).take_while(|byte| matches!(byte, b' ' | b'-' | b'(' | b'/')).count();
    let length = text[start..].iter().take(WORD_BYTES_MAX + 1).take_while(|byte| continues_word(**byte)).count();
    let labels = text.get(start + length) == Some(&b':');
    if labels || start == end {
        return None;
    }
    of_word(&text[start..start + length])
}

fn continues_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte >= 0x80
}

/// True if `text[start]` is a capital that begins a word inside `camelCase`.
fn is_camel_boundary(text: &[u8], start: usize, end: usize) -> bool {
    start < end && text[start].is_ascii_uppercase() && text[start - 1].is_ascii_lowercase()
}

/// A word in lower case as one number, padded with zeros. `None` if it is longer than known words.
fn key_of(word: &[u8]) -> Option<u128> {
    let mut lower = [0; WORD_BYTES_MAX];
    lower.get_mut(..word.len())?.copy_from_slice(word);
    lower.make_ascii_lowercase();
    Some(u128::from_le_bytes(lower))
}

fn of_word(word: &[u8]) -> Option<NumberKind> {
    let at = WORDS.binary_search_by_key(&key_of(word)?, |(key, _)| *key).ok()?;
    Some(WORDS[at].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_can_be_searched() {
        assert!(WORDS.is_sorted_by(|one, other| one.0 < other.0));
        for (kind, words) in BY_KIND {
            assert!(words.iter().all(|word| *word == word.to_lowercase() && of_word(word.as_bytes()) == Some(*kind)));
        }
    }

    #[test]
    fn the_nearest_telling_word_wins() {
        let kind_before = |text: &str| before(text.as_bytes(), text.len());
        assert_eq!(kind_before("please call me on "), Some((NumberKind::Phone, 2)));
        assert_eq!(kind_before("call about order "), Some((NumberKind::Other, 0)));
        assert_eq!(kind_before("order shipped, Phone: "), Some((NumberKind::Phone, 0)));
        assert_eq!(kind_before(r#"{"contactPhone": ""#), Some((NumberKind::Phone, 0)));
        assert_eq!(kind_before("client_ip="), Some((NumberKind::Host, 0)));
        assert_eq!(kind_before("T\u{e9}l\u{e9}phone : "), Some((NumberKind::Phone, 0)));
        assert_eq!(kind_before("nothing is said here of "), None);
        assert_eq!(kind_before(&format!("call {}", "a ".repeat(40))), None);
        assert_eq!(before(b"", 0), None);
    }

    #[test]
    fn a_word_behind_speaks_for_its_own_line_only() {
        let kind_after = |text: &str| after(text.as_bytes(), 1);
        assert_eq!(kind_after("5 office"), Some(NumberKind::Phone));
        assert_eq!(kind_after("5-Fax"), Some(NumberKind::Phone));
        assert_eq!(kind_after("5 rows"), Some(NumberKind::Other));
        for text in ["5\noffice", "5 mobile: 6", "5office", "5", "5 x"] {
            assert_eq!(kind_after(text), None, "{text:?}");
        }
    }
}
