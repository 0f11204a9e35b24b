//! Words beside a number that identify its type. The nearest known word wins.
//!
//! The same digits are a telephone number after `call me on` and an order after `order no.`. The
//! search goes backwards from the number and is bounded in bytes and words, so the total work stays
//! linear. `numbers`, `phone` and `mail` report the findings.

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

/// Known words, lower case, sorted.
const WORDS: &[(&str, NumberKind)] = &[
    ("account", NumberKind::Other),
    ("acct", NumberKind::Other),
    ("amex", NumberKind::Card),
    ("amount", NumberKind::Other),
    ("anruf", NumberKind::Phone),
    ("answering", NumberKind::Phone),
    ("batch", NumberKind::Other),
    ("booking", NumberKind::Other),
    ("build", NumberKind::Numbering),
    ("bytes", NumberKind::Other),
    ("call", NumberKind::Phone),
    ("called", NumberKind::Phone),
    ("calling", NumberKind::Phone),
    ("calls", NumberKind::Phone),
    ("card", NumberKind::Card),
    ("cards", NumberKind::Card),
    ("carte", NumberKind::Card),
    ("case", NumberKind::Other),
    ("cc", NumberKind::Card),
    ("cell", NumberKind::Phone),
    ("cellphone", NumberKind::Phone),
    ("cellular", NumberKind::Phone),
    ("certificate", NumberKind::Other),
    ("chapter", NumberKind::Numbering),
    ("claim", NumberKind::Other),
    ("code", NumberKind::Other),
    ("confirmation", NumberKind::Other),
    ("contact", NumberKind::Phone),
    ("created", NumberKind::Other),
    ("customer", NumberKind::Other),
    ("date", NumberKind::Other),
    ("desk", NumberKind::Phone),
    ("dial", NumberKind::Phone),
    ("dl", NumberKind::Licence),
    ("dollars", NumberKind::Other),
    ("driver", NumberKind::Licence),
    ("eur", NumberKind::Other),
    ("euros", NumberKind::Other),
    ("extension", NumberKind::Phone),
    ("fax", NumberKind::Phone),
    ("firmware", NumberKind::Numbering),
    ("flight", NumberKind::Other),
    ("gsm", NumberKind::Phone),
    ("handy", NumberKind::Phone),
    ("host", NumberKind::Host),
    ("hotline", NumberKind::Phone),
    ("iban", NumberKind::Iban),
    ("id", NumberKind::Other),
    ("invoice", NumberKind::Other),
    ("ip", NumberKind::Host),
    ("isbn", NumberKind::Other),
    ("item", NumberKind::Other),
    ("items", NumberKind::Other),
    ("kernel", NumberKind::Numbering),
    ("km", NumberKind::Other),
    ("landline", NumberKind::Phone),
    ("licence", NumberKind::Licence),
    ("license", NumberKind::Licence),
    ("maestro", NumberKind::Card),
    ("mastercard", NumberKind::Card),
    ("member", NumberKind::Other),
    ("membership", NumberKind::Other),
    ("message", NumberKind::Phone),
    ("messages", NumberKind::Phone),
    ("miles", NumberKind::Other),
    ("mob", NumberKind::Phone),
    ("mobil", NumberKind::Phone),
    ("mobile", NumberKind::Phone),
    ("model", NumberKind::Other),
    ("ms", NumberKind::Other),
    ("m\u{f3}vil", NumberKind::Phone),
    ("office", NumberKind::Phone),
    ("oid", NumberKind::Numbering),
    ("order", NumberKind::Other),
    ("orders", NumberKind::Other),
    ("part", NumberKind::Other),
    ("passport", NumberKind::Other),
    ("payment", NumberKind::Other),
    ("people", NumberKind::Other),
    ("phone", NumberKind::Phone),
    ("phones", NumberKind::Phone),
    ("pin", NumberKind::Other),
    ("points", NumberKind::Other),
    ("policy", NumberKind::Other),
    ("portable", NumberKind::Phone),
    ("postal", NumberKind::Other),
    ("postcode", NumberKind::Other),
    ("price", NumberKind::Other),
    ("product", NumberKind::Other),
    ("reach", NumberKind::Phone),
    ("receipt", NumberKind::Other),
    ("records", NumberKind::Other),
    ("ref", NumberKind::Other),
    ("reference", NumberKind::Other),
    ("registered", NumberKind::Phone),
    ("release", NumberKind::Numbering),
    ("request", NumberKind::Other),
    ("reservation", NumberKind::Other),
    ("ring", NumberKind::Phone),
    ("rows", NumberKind::Other),
    ("seconds", NumberKind::Other),
    ("section", NumberKind::Numbering),
    ("serial", NumberKind::Other),
    ("server", NumberKind::Host),
    ("sku", NumberKind::Other),
    ("sms", NumberKind::Phone),
    ("social", NumberKind::Social),
    ("ssn", NumberKind::Social),
    ("step", NumberKind::Numbering),
    ("tel", NumberKind::Phone),
    ("telefon", NumberKind::Phone),
    ("telefone", NumberKind::Phone),
    ("telefono", NumberKind::Phone),
    ("telephone", NumberKind::Phone),
    ("tel\u{e9}fono", NumberKind::Phone),
    ("texting", NumberKind::Phone),
    ("ticket", NumberKind::Other),
    ("times", NumberKind::Other),
    ("timestamp", NumberKind::Other),
    ("tlf", NumberKind::Phone),
    ("tokens", NumberKind::Other),
    ("total", NumberKind::Other),
    ("tracking", NumberKind::Other),
    ("transaction", NumberKind::Other),
    ("t\u{e9}l", NumberKind::Phone),
    ("t\u{e9}l\u{e9}phone", NumberKind::Phone),
    ("upc", NumberKind::Other),
    ("ups", NumberKind::Other),
    ("usd", NumberKind::Other),
    ("user", NumberKind::Other),
    ("users", NumberKind::Other),
    ("v", NumberKind::Numbering),
    ("ver", NumberKind::Numbering),
    ("version", NumberKind::Numbering),
    ("viber", NumberKind::Phone),
    ("vin", NumberKind::Other),
    ("visa", NumberKind::Card),
    ("whatsapp", NumberKind::Phone),
    ("zip", NumberKind::Other),
    ("zipcode", NumberKind::Other),
];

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
        while start > floor && continues_word(text[start - 1]) && !is_hump(text, start, end) {
            start -= 1;
        }
        let cut = start == floor && floor > 0 && continues_word(text[floor - 1]);
        if start == end || cut {
            return None;
        }
        if let Some(said) = of_word(&text[start..end]) {
            return Some((said, between));
        }
        end = start;
    }
    None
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
fn is_hump(text: &[u8], start: usize, end: usize) -> bool {
    start < end && text[start].is_ascii_uppercase() && text[start - 1].is_ascii_lowercase()
}

fn of_word(word: &[u8]) -> Option<NumberKind> {
    let mut lower = [0; WORD_BYTES_MAX];
    let lower = lower.get_mut(..word.len())?;
    lower.copy_from_slice(word);
    lower.make_ascii_lowercase();
    let at = WORDS.binary_search_by(|(known, _)| known.as_bytes().cmp(lower)).ok()?;
    Some(WORDS[at].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_can_be_searched() {
        assert!(WORDS.is_sorted_by(|one, other| one.0.as_bytes() < other.0.as_bytes()));
        assert!(WORDS.iter().all(|(word, _)| word.len() <= WORD_BYTES_MAX && *word == word.to_lowercase()));
        assert!(WORDS.iter().all(|(word, said)| of_word(word.as_bytes()) == Some(*said)));
    }

    #[test]
    fn the_nearest_telling_word_wins() {
        let said = |text: &str| before(text.as_bytes(), text.len());
        assert_eq!(said("please call me on "), Some((NumberKind::Phone, 2)));
        assert_eq!(said("call about order "), Some((NumberKind::Other, 0)));
        assert_eq!(said("order shipped, Phone: "), Some((NumberKind::Phone, 0)));
        assert_eq!(said(r#"{"contactPhone": ""#), Some((NumberKind::Phone, 0)));
        assert_eq!(said("client_ip="), Some((NumberKind::Host, 0)));
        assert_eq!(said("T\u{e9}l\u{e9}phone : "), Some((NumberKind::Phone, 0)));
        assert_eq!(said("nothing is said here of "), None);
        assert_eq!(said(&format!("call {}", "a ".repeat(40))), None);
        assert_eq!(before(b"", 0), None);
    }

    #[test]
    fn a_word_behind_speaks_for_its_own_line_only() {
        let said = |text: &str| after(text.as_bytes(), 1);
        assert_eq!(said("5 office"), Some(NumberKind::Phone));
        assert_eq!(said("5-Fax"), Some(NumberKind::Phone));
        assert_eq!(said("5 rows"), Some(NumberKind::Other));
        for text in ["5\noffice", "5 mobile: 6", "5office", "5", "5 x"] {
            assert_eq!(said(text), None, "{text:?}");
        }
    }
}
