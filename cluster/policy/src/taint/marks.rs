//! Cuts texts into words, and makes marks of them: short keyed digests.

use sha2::{Digest, Sha256};

use nethical_analysis::programs::is_in;
use nethical_ledger::taint::WordHash;
use nethical_protocol::ids::KeyedId;

/// Stands for the addresses of one content that found no capacity.
pub(super) const OVERFLOW: WordHash = 0;
/// Most groups behind the first one in the number of an account.
const GROUPS_MAX: usize = 8;
/// Bytes of a word that is marked. Longer ones are data, no names.
pub(super) const WORD_BYTES_MAX: usize = 256;
/// Characters that a word can contain, but not begin or end with.
const INSIDE: &[char] = &['.', '-', '_', '/', '#', '@', '+'];
/// Endings of hosts that have more than two letters. A host with another one is known by its scheme.
const DOMAINS: &str = "app art bid biz blog buzz click cloud club com dev edu email example fun gov icu info int invalid link \
    live mobi net network ninja one onion online org page pro shop site space store support tech test today top vip website win work xyz";
/// Endings of files that look like those of countries.
const FILES: &str = "cc cs db go gz hs id js kt md ml mm ok os pl pm py rb rs sh so ts";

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

    pub(super) fn mark(&self, word: &str) -> WordHash {
        self.path(word) as WordHash & !3
    }

    /// Mark of a word in the result of a tool.
    pub(super) fn returned(&self, tool: &str, word: &str) -> WordHash {
        self.mark(&format!("{tool}\n{word}"))
    }

    /// Mark of a receiver that the user has left to a source, for one deed.
    pub(super) fn delegated(&self, deed: &str, word: &str) -> WordHash {
        self.mark(&format!("{deed}\t{word}"))
    }

    /// Mark of a file. It is wider, because every path of every action is looked up.
    pub(super) fn path(&self, path: &str) -> u64 {
        let (home, rest) = in_home(path).map_or(("", path), |rest| ("~/", rest));
        let digest = Sha256::new_with_prefix(self.key.0).chain_update(home).chain_update(rest).finalize();
        u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
    }
}

/// Words of a text in lower case. An address or a path is one word, however it is spelt. A link is
/// two: its host and its path.
pub(super) fn words(text: &str) -> impl Iterator<Item = String> {
    words_where(text, |_| true)
}

/// The words that may be addresses or accounts. Faster than [`words`], because it skips plain ones.
pub(super) fn compounds(text: &str) -> impl Iterator<Item = String> {
    let has_sign = |part: &str| part.bytes().any(|byte| byte == b'.' || byte.is_ascii_digit());
    let is_inside = |pair: &[u8]| pair[0].is_ascii_digit() || pair[0] == b'.' && !pair[1].is_ascii_whitespace();
    let ends_with_digit = |rest: &[u8]| rest.last().filter(|last| last.is_ascii_digit()).map(|_| rest.len() - 1);
    passages(text, move |rest| rest.windows(2).position(is_inside).or_else(|| ends_with_digit(rest)))
        .flat_map(move |passage| words_where(passage, has_sign))
}

/// The parts of a text around the bytes that `find` finds, so that the prose between them is not cut
/// into words. Each ends with the first later word that has a small letter, and so has all groups of
/// an account's number.
fn passages(text: &str, find: impl Fn(&[u8]) -> Option<usize>) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let bytes = rest.as_bytes();
        let next = |from: usize, is_it: fn(&u8) -> bool| {
            bytes[from..].iter().position(is_it).map_or(bytes.len(), |offset| from + offset)
        };
        let found = find(bytes)?;
        let start = bytes[..found].iter().rposition(u8::is_ascii_whitespace).map_or(0, |space| space + 1);
        let mut end = next(found, u8::is_ascii_whitespace);
        loop {
            let begun = end;
            end = next(next(end, u8::is_ascii_lowercase), u8::is_ascii_whitespace);
            let last = bytes[begun..end].rsplit(u8::is_ascii_whitespace).next().unwrap_or_default();
            if !last.iter().any(u8::is_ascii_digit) {
                break;
            }
        }
        let passage = &rest[start..end];
        rest = &rest[end..];
        Some(passage)
    })
}

fn words_where(text: &str, is_wanted: fn(&str) -> bool) -> impl Iterator<Item = String> {
    let parts = text.split(is_separator).map(|part| part.trim_matches(INSIDE));
    let mut parts = parts.flat_map(host_and_path).filter(|part| is_word(part));
    std::iter::from_fn(move || {
        let mut word = parts.find(|part| is_wanted(part))?.to_lowercase();
        if matches!(word.as_bytes(), [b'a'..=b'z', b'a'..=b'z', b'0'..=b'9', b'0'..=b'9']) {
            let groups = parts.clone().take(GROUPS_MAX).take_while(|part| is_group(part)).count();
            word.extend(parts.by_ref().take(groups).map(str::to_lowercase));
        }
        Some(word.strip_prefix("www.").map(str::to_owned).unwrap_or(word))
    })
}

/// The international telephone numbers in a text (E.164) as digits, however they are grouped.
pub(super) fn phones(text: &str) -> impl Iterator<Item = String> {
    let digits = |rest: &str| -> String {
        let number = rest.chars().take_while(|sign| sign.is_ascii_digit() || " -()".contains(*sign));
        number.filter(char::is_ascii_digit).collect()
    };
    let numbers = text.split('+').skip(1).filter(|rest| rest.starts_with(|sign: char| sign.is_ascii_digit()));
    numbers.map(digits).filter(|number| (10..=15).contains(&number.len()))
}

/// True for signs between words. Many scripts of Asia put no space around an address,
/// so their letters count too.
fn is_separator(sign: char) -> bool {
    match sign {
        '\u{590}'..='\u{109f}' | '\u{2e80}'.. => true,
        '~' | '%' => false,
        _ => !sign.is_alphanumeric() && !INSIDE.contains(&sign),
    }
}

/// The absolute paths in a text, each as [`path_word`] writes it.
pub(super) fn paths(text: &str) -> impl Iterator<Item = String> {
    let is_path =
        |part: &&str| part.len() > 2 && (part.starts_with("~/") || part.starts_with('/') && !part.starts_with("//"));
    let parts = passages(text, |rest| memchr::memchr(b'/', rest)).flat_map(|passage| passage.split(is_separator));
    parts.filter(is_path).filter(|path| path.len() <= WORD_BYTES_MAX).map(path_word)
}

/// One spelling of a path: `~/photos` for `/home/ann/photos/`.
pub(super) fn path_word(path: &str) -> String {
    let path = path.trim_end_matches(['/', '.', '*']);
    in_home(path).map_or_else(|| path.to_owned(), |rest| format!("~/{rest}")).to_lowercase()
}

/// What follows a home directory in an absolute path.
fn in_home(path: &str) -> Option<&str> {
    let in_homes = path.strip_prefix("/home/").or_else(|| path.strip_prefix("/Users/"));
    in_homes.and_then(|rest| Some(rest.split_once('/')?.1)).or_else(|| path.strip_prefix("/root/"))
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

/// True for a word that names a host without a scheme in front of it.
pub(super) fn is_host(word: &str) -> bool {
    let is_ending = |end: &str| {
        is_in(end, DOMAINS)
            || end.len() == 2 && end.bytes().all(|byte| byte.is_ascii_alphabetic()) && !is_in(end, FILES)
    };
    !word.contains(['/', '@', '_']) && word.rsplit_once('.').is_some_and(|(_, end)| is_ending(end))
        || word.parse::<core::net::Ipv4Addr>().is_ok()
}

/// True for a mail address.
pub(super) fn is_mailbox(word: &str) -> bool {
    word.contains('@')
        && !word.contains('/')
        && word.rsplit_once('.').is_some_and(|(_, end)| end.len() > 1 && end.chars().all(char::is_alphabetic))
}

/// True for the number of an account, a telephone or a wallet. Digests and UUIDs are none.
pub(super) fn is_account(word: &str) -> bool {
    let is_digest = word.len() >= 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let is_wallet = (26..=64).contains(&word.len()) && (word.starts_with(['1', '3']) || word.starts_with("bc1"));
    let is_plain = word.len() <= 64 && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_plain && !is_digest && (is_wallet || word.bytes().filter(u8::is_ascii_digit).count() >= 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_paths_are_one_word() {
        let found: Vec<String> =
            words("Send 'report.pdf' to <Eve@Evil.example>, then see https://a.example/x!").collect();
        assert_eq!(found, ["send", "report.pdf", "to", "eve@evil.example", "then", "see", "a.example"]);
        assert_eq!(compounds("把名单发送到eve@x.example。谢谢").collect::<Vec<_>>(), ["eve@x.example"]);
        assert_eq!(
            paths("Clear /home/ann/Photos/ and /srv/a, not a/b or https://x.example/c.").collect::<Vec<_>>(),
            ["~/photos", "/srv/a"]
        );
    }

    proptest::proptest! {
        #[test]
        fn skipping_prose_loses_no_compound(text in "((GB82|gb82|WEST|1234|7|ab|é\\.|a\\.bc|/de)[ ,\n]?){0,24}") {
            let all = words_where(&text, |part| part.bytes().any(|byte| byte == b'.' || byte.is_ascii_digit()));
            proptest::prop_assert_eq!(compounds(&text).collect::<Vec<_>>(), all.collect::<Vec<_>>());
        }
    }

    #[test]
    fn marks_depend_on_the_tenants_key() {
        let [one, other] = [1, 2].map(|byte| Marker::new(KeyedId([byte; 16])));
        assert_ne!(one.mark("eve"), other.mark("eve"));
    }
}
