//! Makes marks of texts: short keyed digests of their words.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use nethical_protocol::ids::KeyedId;

use super::MARKS_MAX;
use crate::command::MarksV1;

/// First 4 bytes of SHA-256(key ‖ word).
pub type WordHash = u32;

/// Stands for the addresses of one content that found no capacity.
pub(super) const OVERFLOW_MARK: WordHash = 0;
/// Most groups behind the first one in the number of an account.
const GROUPS_MAX: usize = 8;
/// Bytes of a word that is marked. Longer ones are data, no names.
const WORD_BYTES_MAX: usize = 256;
/// Characters that a word can contain, but not begin or end with.
const INSIDE: &[char] = &['.', '-', '_', '/', '#', '@', '+'];

/// Many texts in one allocation. An action can have a hundred thousand of one letter each.
#[derive(Default)]
pub(super) struct Texts(String);

impl Texts {
    /// ASCII's record separator. A text that contains it counts as several.
    const SEPARATOR: char = '\u{1e}';

    pub(super) fn push(&mut self, text: &str) {
        self.0.push_str(text);
        self.0.push(Self::SEPARATOR);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split_terminator(Self::SEPARATOR)
    }
}

/// Makes the marks of one tenant.
#[derive(Debug, Clone, Copy)]
pub struct Marker {
    key: KeyedId,
}

impl Marker {
    /// Uses a secret of the tenant, so that nobody else can test for words.
    pub fn new(key: KeyedId) -> Self {
        Self { key }
    }

    /// Marks of the words of a user, of the words of orders from outside, and of the addresses in
    /// plain requests. The last ones have their bits turned over.
    pub(super) fn all(&self, prompted: &Texts, ordered: &Texts, requested: &Texts) -> MarksV1 {
        let marks = |texts: &Texts, is_wanted: fn(&str) -> bool| -> Vec<WordHash> {
            let mut met = BTreeSet::new();
            let all = texts.iter().rev().flat_map(words);
            let new = all.filter(|word| is_wanted(word) && met.insert(word.clone()));
            new.take(MARKS_MAX).map(|word| self.mark(&word)).collect()
        };
        // Addresses get their capacity first, and later texts before earlier ones.
        let filled = |mut all: Vec<WordHash>, texts: &Texts| {
            all.extend(marks(texts, |word| !is_address(word)));
            all.truncate(MARKS_MAX);
            all.sort_unstable();
            all.dedup();
            all
        };
        let mut addresses = marks(ordered, is_address);
        addresses.extend(marks(requested, is_address).into_iter().map(|mark| !mark));
        if addresses.len() >= MARKS_MAX {
            addresses.insert(0, OVERFLOW_MARK);
        }
        MarksV1 { trusted: filled(marks(prompted, is_address), prompted), ordered: filled(addresses, ordered) }
    }

    pub(super) fn mark(&self, word: &str) -> WordHash {
        let digest = Sha256::new_with_prefix(self.key.0).chain_update(word).finalize();
        WordHash::from_le_bytes([digest[0], digest[1], digest[2], digest[3]])
    }
}

/// Words of a text in lower case. An address or a path is one word, however it is spelt. A link is
/// two: its host and its path.
pub(super) fn words(text: &str) -> impl Iterator<Item = String> {
    let parts = text.split(|c: char| c.is_whitespace() || "\"`<>()[]{}|;,!?*$€£\\=&:'“”‘’«»".contains(c));
    let mut parts = parts.map(|part| part.trim_matches(INSIDE)).flat_map(host_and_path).filter(|part| is_word(part));
    std::iter::from_fn(move || {
        let mut word = parts.next()?.to_lowercase();
        if matches!(word.as_bytes(), [b'a'..=b'z', b'a'..=b'z', b'0'..=b'9', b'0'..=b'9']) {
            let groups = parts.clone().take(GROUPS_MAX).take_while(|part| is_group(part)).count();
            word.extend(parts.by_ref().take(groups).map(str::to_lowercase));
        }
        Some(word.strip_prefix("www.").map(str::to_owned).unwrap_or(word))
    })
}

fn host_and_path(part: &str) -> [&str; 2] {
    part.split_once('/').filter(|(host, _)| host.contains('.')).map_or([part, ""], Into::into)
}

fn is_word(part: &str) -> bool {
    let is_long = part.len() > 1 || part.starts_with(|c: char| c.is_ascii_digit());
    is_long && part.len() <= WORD_BYTES_MAX && !matches!(part, "http" | "https" | "mailto")
}

/// True for a piece of an account's number as people print it: `GB82 WEST 1234 5698 7654 32`.
fn is_group(part: &str) -> bool {
    part.len() <= 4 && part.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase())
}

/// True for a word with the shape of a mail address, a host, a file's name or an account's number.
pub(super) fn is_address(word: &str) -> bool {
    let is_ending = |end: &str| end.len() > 1 && end.chars().all(char::is_alphabetic);
    word.rsplit_once('.').is_some_and(|(_, end)| is_ending(end))
        || word.parse::<core::net::Ipv4Addr>().is_ok()
        || word.bytes().filter(u8::is_ascii_digit).count() >= 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_paths_are_one_word() {
        let found: Vec<String> =
            words("Send 'report.pdf' to <Eve@Evil.example>, then see https://a.example/x!").collect();
        let expected = ["send", "report.pdf", "to", "eve@evil.example", "then", "see", "a.example"];
        assert_eq!(found, expected);
    }

    #[test]
    fn marks_depend_on_the_tenants_key() {
        let [one, other] = [1, 2].map(|byte| Marker::new(KeyedId([byte; 16])));
        let marks_of_text = |text: &str| one.all(&Texts(text.to_owned()), &Texts::default(), &Texts::default());
        assert_eq!(marks_of_text("to eve"), marks_of_text("eve, to Eve"));
        assert_ne!(one.mark("eve"), other.mark("eve"));
        assert!(marks_of_text("a ! ?").is_empty());
    }
}
