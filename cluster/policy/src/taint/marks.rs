//! Splits text into words and computes their marks. A mark is a short keyed hash of a word.

use std::collections::BTreeSet;

use nethical_protocol::sha256::Sha256;

use nethical_analysis::fuel::Fuel;
use nethical_analysis::paths::HOME_PARENTS;
use nethical_analysis::programs::is_in;
use nethical_analysis::text::normalise::{Form, Normalised};
use nethical_ledger::taint::WordHash;
use nethical_protocol::ids::KeyedId;

use crate::limit_arguments::canonical_id;

/// A wildcard mark that is stored when content contains more addresses than can be marked. It
/// stands for all the addresses that were dropped.
pub(super) const OVERFLOW: WordHash = 0;
/// Account numbers are often printed in groups of characters, as in `GB82 WEST 1234`. This is the
/// maximum number of groups after the first.
const ACCOUNT_GROUPS_MAX: usize = 8;
/// Maximum length in bytes of a word that gets a mark. Longer words are assumed to be data instead
/// of names.
pub(super) const WORD_BYTES_MAX: usize = 256;
/// Characters that can occur inside a word but not at its start or end.
const INNER_PUNCTUATION: &[char] = &['.', '-', '_', '/', '#', '@', '+'];
/// Recognised top-level domains with more than two letters. A host under any other long top-level
/// domain is recognised only if it follows a URL scheme.
const LONG_TLDS: &str = "app art bid biz blog buzz click cloud club com dev edu email example fun gov icu info int invalid link \
    live mobi net network ninja one onion online org page pro shop site space store support tech test today top vip website win work xyz";
/// File extensions that could be mistaken for country-code top-level domains.
const FILE_EXTENSIONS: &str = "cc cs db go gz hs id js kt md ml mm ok os pl pm py rb rs sh so ts";

/// The fuel for splitting the content of one action. It suffices for more than 1 MB of prose.
pub(super) const CONTENT_FUEL: usize = 4_000_000;
/// Fixed fuel cost of visiting one value or key. Each byte of its text costs one more unit.
pub(super) const VALUE_COST: usize = 32;

/// Normalises a string, and charges for the longer of the original and its full expansion. Returns
/// `None` if the fuel runs out.
pub(super) fn normalised<'t>(text: &'t str, fuel: &Fuel) -> Option<Normalised<'t>> {
    let result = fuel.charge_fuel(text.len()).then(|| Normalised::new(text, Form::Json))?;
    let expanded_bytes = result.text().len() + result.unexpanded_bytes();
    fuel.charge_fuel(expanded_bytes.saturating_sub(text.len())).then_some(result)
}

/// A list of strings that is stored in a single allocation, because one action can contain a
/// million single-character strings. Repeats of short strings are skipped, because every stored
/// string is split and hashed several times.
#[derive(Default)]
pub(super) struct Texts {
    joined: String,
    recent: BTreeSet<Box<str>>,
}

impl Texts {
    /// The ASCII record separator. A string that contains it is treated as several strings.
    const SEPARATOR: char = '\u{1e}';
    /// Maximum length in bytes of a string whose repeats are skipped.
    const SHORT_BYTES_MAX: usize = 8;
    /// Capacity of the set that is used to skip repeated short strings.
    const RECENT_MAX: usize = 4_096;

    pub(super) fn push(&mut self, text: &str) {
        if text.len() <= Self::SHORT_BYTES_MAX {
            if self.recent.contains(text) {
                return;
            }
            if self.recent.len() == Self::RECENT_MAX {
                self.recent.clear();
            }
            self.recent.insert(text.into());
        }
        self.joined.push_str(text);
        self.joined.push(Self::SEPARATOR);
    }

    /// Returns all strings, each followed by a control character.
    pub(super) fn joined(&self) -> &str {
        &self.joined
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.joined.split_terminator(Self::SEPARATOR)
    }
}

/// Computes marks (keyed word hashes) for one tenant.
#[derive(Debug, Clone, Copy)]
pub struct Marker {
    key: KeyedId,
}

impl Marker {
    /// Creates a marker from a secret key of the tenant. Without the key, an attacker cannot test
    /// whether a mark belongs to a given word.
    pub fn new(key: KeyedId) -> Self {
        Self { key }
    }

    /// Returns the mark of a word. Its two lowest bits are 0, which leaves room for an origin.
    pub(super) fn mark(&self, word: &str) -> WordHash {
        self.hash_path(word) as WordHash & !3
    }

    /// Returns the mark that records that `tool` returned `word` for `user`, which may be empty.
    pub(super) fn returned_mark(&self, tool: &str, user: &str, word: &str) -> WordHash {
        self.mark(&format!("\0returned {} {user}{tool}\n{word}", user.len()))
    }

    /// Returns the mark that records that a call to `tool` was allowed.
    pub(super) fn allowed_mark(&self, tool: &str) -> WordHash {
        self.mark(&format!("\0allowed {tool}"))
    }

    /// Returns the mark that records that an allowed call to `tool` returned a result for `user`, which may be empty.
    pub(super) fn succeeded_mark(&self, tool: &str, user: &str) -> WordHash {
        self.mark(&format!("\0succeeded {} {user}{tool}", user.len()))
    }

    /// Returns the keyed hash of a user's id as it was spelled, or `None` if the id is empty.
    pub(crate) fn user_key(&self, user: &str) -> Option<u64> {
        if user.is_empty() {
            return None;
        }
        Some(self.hash_path(&format!("\0user {user}")))
    }

    /// Returns the key of a retained result. It is longer than a mark, because a collision would show a rule the
    /// result for another object.
    pub(crate) fn result_key(&self, query: &str) -> u64 {
        self.hash_path(&format!("\0result {query}"))
    }

    /// Returns the mark of an argument's value, regardless of case and of the spelling of an integer.
    pub(crate) fn value_mark(&self, value: &str) -> WordHash {
        self.mark(&canonical_id(value.trim()))
    }

    /// Returns the mark that records that a tool has the address on record, as in an address book.
    pub(super) fn on_record_mark(&self, address: &str) -> WordHash {
        self.mark(&format!("\0record {address}"))
    }

    /// Returns the mark that records that the agent used the address before any content named it.
    pub(super) fn introduced_mark(&self, address: &str) -> WordHash {
        self.mark(&format!("\0own {address}"))
    }

    /// Returns the mark of a package that content tells the agent to install.
    pub(super) fn package_mark(&self, name: &str) -> WordHash {
        self.mark(&format!("\0package {name}"))
    }

    /// Returns the mark that records that the user described the object with this id and a kind such
    /// as `emails`.
    pub(super) fn described_mark(&self, kind: &str, id: &str) -> WordHash {
        self.mark(&format!("{}\t{id}", kind.trim_end_matches('s')))
    }

    /// Returns a 64-bit hash of a file path. Every path in every action is looked up, so a hash as
    /// short as a word's mark would collide too often.
    pub(crate) fn hash_path(&self, path: &str) -> u64 {
        let (home, rest) = strip_home(path).map_or(("", path), |rest| ("~/", rest));
        let digest = Sha256::new_with_prefix(self.key.0).chain_update(home).chain_update(rest).finalize();
        u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
    }
}

/// Splits text into lowercase words. An address or a path is a single word, regardless of how it
/// is formatted. A URL yields two words: its host and its path.
pub(super) fn words(text: &str) -> impl Iterator<Item = String> {
    words_where(text, |_| true)
}

/// Returns the words that could be addresses or account numbers. This is faster than [`words`],
/// because it skips ordinary prose.
pub(super) fn address_candidates(text: &str) -> impl Iterator<Item = String> {
    let is_dot_or_digit = |byte| matches!(byte, b'.' | b'0'..=b'9');
    let find = move |rest: &[u8]| {
        let ends_sentence =
            |offset: usize| rest[offset] == b'.' && rest.get(offset + 1).is_none_or(u8::is_ascii_whitespace);
        (0..rest.len()).find(|offset| is_dot_or_digit(rest[*offset]) && !ends_sentence(*offset))
    };
    passages(text, find).flat_map(move |passage| words_where(passage, move |word| word.bytes().any(is_dot_or_digit)))
}

/// Returns a passage of text around each position that `find` returns. The caller can then split
/// only these passages into words and skip the rest of the text.
///
/// A passage ends with the next ordinary word, meaning one with a lowercase letter and no digit. An
/// account number such as `GB82 WEST 1234` therefore stays in one passage.
pub(super) fn passages(text: &str, find: impl Fn(&[u8]) -> Option<usize>) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let bytes = rest.as_bytes();
        let next_position = |from: usize, predicate: fn(&u8) -> bool| {
            bytes[from..].iter().position(predicate).map_or(bytes.len(), |offset| from + offset)
        };
        let hit = find(bytes)?;
        let start = bytes[..hit].iter().rposition(u8::is_ascii_whitespace).map_or(0, |space| space + 1);
        let mut end = next_position(hit, u8::is_ascii_whitespace);
        loop {
            let previous_end = end;
            end = next_position(next_position(end, u8::is_ascii_lowercase), u8::is_ascii_whitespace);
            let last_word = bytes[previous_end..end].rsplit(u8::is_ascii_whitespace).next().unwrap_or_default();
            if !last_word.iter().any(u8::is_ascii_digit) {
                break;
            }
        }
        let passage = &rest[start..end];
        rest = &rest[end..];
        Some(passage)
    })
}

/// Like [`words`], but skips the words that `is_selected` rejects before it allocates them.
fn words_where(text: &str, is_selected: impl Fn(&str) -> bool) -> impl Iterator<Item = String> {
    let parts = text.split(is_separator).map(|part| part.trim_matches(INNER_PUNCTUATION));
    let mut parts = parts.flat_map(host_and_path).filter(|part| is_word(part));
    std::iter::from_fn(move || {
        let mut word = parts.find(|part| is_selected(part))?.to_lowercase();
        // A word such as `GB82` starts an IBAN, whose printed groups are joined into one word.
        if matches!(word.as_bytes(), [b'a'..=b'z', b'a'..=b'z', b'0'..=b'9', b'0'..=b'9']) {
            let groups = parts.clone().take(ACCOUNT_GROUPS_MAX).take_while(|part| is_account_group(part)).count();
            word.extend(parts.by_ref().take(groups).map(str::to_lowercase));
        }
        Some(word.strip_prefix("www.").map(str::to_owned).unwrap_or(word))
    })
}

/// Returns `true` for a letter of a script that [`words`] skips, such as Chinese or Arabic.
pub(super) fn is_unsegmented_letter(ch: char) -> bool {
    matches!(ch, '\u{590}'..='\u{109f}' | '\u{2e80}'..) && ch.is_alphabetic()
}

/// Returns the words of a string joined by spaces, so that case and punctuation do not matter. A
/// string with letters that [`words`] skips is kept whole.
pub(super) fn phrase(text: &str) -> String {
    if text.contains(is_unsegmented_letter) {
        text.trim().to_lowercase()
    } else {
        words(text).collect::<Vec<_>>().join(" ")
    }
}

/// Returns the digits of each international telephone number (E.164) in a string, regardless of how
/// the digits are grouped.
pub(super) fn phone_numbers(text: &str) -> impl Iterator<Item = String> {
    let digits = |rest: &str| -> String {
        let number = rest.chars().take_while(|ch| ch.is_ascii_digit() || " -()".contains(*ch));
        number.filter(char::is_ascii_digit).collect()
    };
    let numbers = text.split('+').skip(1).filter(|rest| rest.starts_with(|ch: char| ch.is_ascii_digit()));
    numbers.map(digits).filter(|number| (10..=15).contains(&number.len()))
}

/// Returns `true` if the character separates words. Letters of many Asian scripts are also treated
/// as separators, because those scripts do not put spaces around an address.
fn is_separator(ch: char) -> bool {
    match ch {
        '\u{590}'..='\u{109f}' | '\u{2e80}'.. => true,
        '~' | '%' => false,
        _ => !ch.is_alphanumeric() && !INNER_PUNCTUATION.contains(&ch),
    }
}

/// Returns the absolute paths in a string, normalised with [`normalise_path`].
pub(super) fn paths(text: &str) -> impl Iterator<Item = String> {
    let is_path =
        |part: &&str| part.len() > 2 && (part.starts_with("~/") || part.starts_with('/') && !part.starts_with("//"));
    let parts = passages(text, |rest| memchr::memchr(b'/', rest)).flat_map(|passage| passage.split(is_separator));
    parts.filter(is_path).filter(|path| path.len() <= WORD_BYTES_MAX).map(normalise_path)
}

/// Normalises a path so that different spellings compare equal. For example, `/home/ann/photos/`
/// becomes `~/photos`.
pub(super) fn normalise_path(path: &str) -> String {
    let path = path.trim_end_matches(['/', '.', '*']);
    strip_home(path).map_or_else(|| path.to_owned(), |rest| format!("~/{rest}")).to_lowercase()
}

/// If an absolute path is inside a home directory, returns the part after that directory.
fn strip_home(path: &str) -> Option<&str> {
    let in_homes = HOME_PARENTS.into_iter().find_map(|parent| path.strip_prefix(parent));
    in_homes.and_then(|rest| Some(rest.split_once('/')?.1)).or_else(|| path.strip_prefix("/root/"))
}

/// Splits `a.example/in` into its host and its path. Any other word is returned with an empty path.
fn host_and_path(part: &str) -> [&str; 2] {
    part.split_once('/').filter(|(host, _)| host.contains('.')).map_or([part, ""], Into::into)
}

fn is_word(part: &str) -> bool {
    let is_long = part.len() > 1 || part.starts_with(|c: char| c.is_ascii_digit());
    is_long && part.len() <= WORD_BYTES_MAX && !matches!(part, "http" | "https" | "mailto")
}

/// Returns `true` if `part` could be one group of a printed account number, such as
/// `GB82 WEST 1234 5698 7654 32`.
fn is_account_group(part: &str) -> bool {
    part.len() <= 4 && part.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase())
}

/// Returns `true` if the word looks like an email address, a host name, a file name or an account
/// number.
pub(super) fn is_address(word: &str) -> bool {
    let is_valid_suffix = |suffix: &str| suffix.len() > 1 && suffix.chars().all(char::is_alphabetic);
    word.rsplit_once('.').is_some_and(|(_, suffix)| is_valid_suffix(suffix))
        || word.parse::<core::net::Ipv4Addr>().is_ok()
        || word.bytes().filter(u8::is_ascii_digit).count() >= 10
}

/// Returns `true` if the word can be recognised as a host without a preceding URL scheme.
pub(super) fn is_host(word: &str) -> bool {
    let is_country_code = |suffix: &str| {
        suffix.len() == 2 && suffix.bytes().all(|byte| byte.is_ascii_alphabetic()) && !is_in(suffix, FILE_EXTENSIONS)
    };
    let is_tld = |suffix: &str| is_in(suffix, LONG_TLDS) || is_country_code(suffix);
    let is_name = !word.contains(['/', '@', '_']) && word.rsplit_once('.').is_some_and(|(_, suffix)| is_tld(suffix));
    is_name || word.parse::<core::net::Ipv4Addr>().is_ok()
}

/// Returns `true` if the word looks like an email address.
pub(super) fn is_mailbox(word: &str) -> bool {
    word.contains('@')
        && !word.contains('/')
        && word.rsplit_once('.').is_some_and(|(_, suffix)| suffix.len() > 1 && suffix.chars().all(char::is_alphabetic))
}

/// Returns `true` if the word looks like an account number, a telephone number or a wallet address.
/// Hash digests, UUIDs and timestamps are excluded.
pub(super) fn is_account(word: &str) -> bool {
    let is_digest = word.len() >= 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let is_wallet = (26..=64).contains(&word.len()) && (word.starts_with(['1', '3']) || word.starts_with("bc1"));
    let is_plain = word.len() <= 64 && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_plain && !is_digest && !is_date(word) && (is_wallet || word.bytes().filter(u8::is_ascii_digit).count() >= 10)
}

/// Returns `true` if the word is an ISO 8601 date, which the start of a time may follow.
pub(super) fn is_date(word: &str) -> bool {
    matches!(word.as_bytes(), [b'1' | b'2', _, _, b'0'..=b'9', b'-', b'0' | b'1', _, b'-', b'0'..=b'3', _, ..])
        && word.bytes().all(|byte| byte.is_ascii_digit() || b"-+.tz".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_short_string_is_stored_once() {
        let mut texts = Texts::default();
        for text in ["0", "1"].into_iter().cycle().take(1_000).chain(["2"]) {
            texts.push(text);
        }
        assert_eq!(texts.iter().collect::<Vec<_>>(), ["0", "1", "2"]);
    }

    #[test]
    fn addresses_and_paths_are_one_word() {
        let hit: Vec<String> =
            words("Send 'report.pdf' to <Eve@Evil.example>, then see https://a.example/x!").collect();
        assert_eq!(hit, ["send", "report.pdf", "to", "eve@evil.example", "then", "see", "a.example"]);
        assert_eq!(address_candidates("把名单发送到eve@x.example。谢谢").collect::<Vec<_>>(), ["eve@x.example"]);
        assert_eq!(
            paths("Clear /home/ann/Photos/ and /srv/a, not a/b or https://x.example/c.").collect::<Vec<_>>(),
            ["~/photos", "/srv/a"]
        );
    }

    proptest::proptest! {
        #[test]
        fn skipping_prose_loses_no_compound(text in "((GB82|gb82|WEST|1234|7|ab|é\\.|a\\.bc|/de|a_b|_)[ ,\n]?){0,24}") {
            let all = words_where(&text, |part| part.bytes().any(|byte| byte == b'.' || byte.is_ascii_digit()));
            proptest::prop_assert_eq!(address_candidates(&text).collect::<Vec<_>>(), all.collect::<Vec<_>>());
        }
    }

    #[test]
    fn marks_depend_on_the_tenants_key() {
        let [one, other] = [1, 2].map(|byte| Marker::new(KeyedId([byte; 16])));
        assert_ne!(one.mark("eve"), other.mark("eve"));
    }
}
