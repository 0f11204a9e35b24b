//! Names of tools: one form for all spellings, so that a rule about `pay_invoice` also holds for
//! `payInvoice` and `mcp__books__pay_invoice`.
//!
//! An action has two names: the tool's own ([`canonical`]), and that with its server in front
//! ([`with_server`]). A rule has one: what [`with_server`] makes of its text. The rule means an
//! action if its name is one of the action's two. `pay_invoice` thus means the tool of all servers,
//! `books/pay_invoice` that of one.

use std::borrow::Cow;

use nethical_protocol::wildcard;

use crate::text::normalise::{Form, Normalised};

/// Words in front of a name that say only that it is a tool: `functions.search`, `mcp__…`.
const NAMESPACES: [&str; 6] = ["mcp", "function", "functions", "tool", "tools", "default_api"];

/// Canonical form of a tool's name, without its server: lower case, words joined by `_`. Never
/// empty unless the name is.
pub fn canonical(name: &str) -> String {
    of_tool(name).into_owned()
}

/// Like [`canonical`], but borrows a name that is canonical already.
pub(super) fn of_tool(name: &str) -> Cow<'_, str> {
    if is_canonical(name) {
        return name.into();
    }
    let mut name = Name::of(name, false);
    name.words.split_off(name.tool).into()
}

/// Canonical form of a tool's name with its server in front, if it has one: `books_pay_invoice` for
/// `mcp__books__pay_invoice` and `books/pay_invoice`.
pub fn with_server(name: &str) -> String {
    words(name).into_owned()
}

/// Like [`with_server`], for names of arguments too. Most are canonical already.
pub(super) fn words(name: &str) -> Cow<'_, str> {
    if is_canonical(name) { name.into() } else { Name::of(name, false).words.into() }
}

/// True if nobody can tell from its look which tool a name means.
pub(super) fn is_disguised(name: &str) -> bool {
    let hides = |read: Normalised<'_>| read.invisible_count() > 0 || !read.text().contains(char::is_alphanumeric);
    !name.is_ascii() && hides(Normalised::of(name, Form::Plain))
}

/// Canonical form of a pattern of names, with its `*`.
pub fn pattern(text: &str) -> String {
    Name::of(text, true).words
}

/// True for lower-case words with one `_` between them, and no server in front.
fn is_canonical(name: &str) -> bool {
    let is_joined = |(at, byte): (usize, u8)| match byte {
        b'_' => at > 0 && at + 1 < name.len() && name.as_bytes()[at + 1] != b'_',
        _ => byte.is_ascii_lowercase() || byte.is_ascii_digit(),
    };
    name.bytes().enumerate().all(is_joined) && !name.starts_with("mcp_")
}

/// True if a rule's pattern means a tool. `*` in the pattern stands for any text: `write_*`,
/// `books/*`, `mcp__*`. Takes linear time.
pub fn matches(pattern: &str, name: &str) -> bool {
    let rule = Name::of(pattern, true);
    let name = Name::of(name, false);
    // `mcp__*` means all tools of servers.
    let needs_server = rule.words == "*" && pattern.trim() != "*";
    (!needs_server || name.tool > 0)
        && (wildcard::matches(&rule.words, &name.words) || wildcard::matches(&rule.words, &name.words[name.tool..]))
}

/// Gap between two words of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    /// Nothing: the same word goes on.
    None,
    /// `pay_invoice`, `pay-invoice`, `payInvoice`.
    Words,
    /// `books.pay_invoice`, `books__pay_invoice`. Between single words it only joins them:
    /// `pay.invoice`.
    Parts,
    /// `books/pay_invoice`.
    Server,
}

/// A name's words in lower case, joined by `_`.
#[derive(Default)]
struct Name {
    words: String,
    /// First byte of the tool's own name, after its server.
    tool: usize,
}

impl Name {
    fn of(name: &str, is_pattern: bool) -> Self {
        let normalised = Normalised::of(name, Form::Plain);
        let mut read = Self::default();
        let mut gaps = Vec::new();
        let mut gap = Gap::None;
        let mut before = ' ';
        for (at, letter) in normalised.text().char_indices() {
            let is_letter = letter.is_alphanumeric() || (is_pattern && letter == '*');
            if !is_letter {
                gap = gap.max(match letter {
                    '/' | '\\' => Gap::Server,
                    '.' | ':' => Gap::Parts,
                    '_' if before == '_' => Gap::Parts,
                    _ => Gap::Words,
                });
            } else {
                if gap == Gap::None && is_camel_boundary(before, &normalised.text()[at..]) {
                    gap = Gap::Words;
                }
                if gap > Gap::None && !read.words.is_empty() {
                    read.words.push('_');
                    gaps.push((gap, read.words.len()));
                }
                read.words.extend(letter.to_lowercase());
                gap = Gap::None;
            }
            before = letter;
        }
        if read.words.is_empty() {
            read.words = name.to_owned();
        }
        read.split(&gaps)
    }

    /// Finds the server, and drops words that name none.
    fn split(mut self, gaps: &[(Gap, usize)]) -> Self {
        let namespace = gaps.iter().find(|(gap, _)| *gap > Gap::Words).map_or(0, |(_, at)| *at);
        let is_mcp = self.words.starts_with("mcp_");
        let dropped = match self.words[..namespace].strip_suffix('_') {
            Some(first) if NAMESPACES.contains(&first) => namespace,
            // `mcp_books_pay_invoice`: some clients join by one `_`.
            None if is_mcp && gaps.len() > 1 => {
                self.tool = gaps[1].1;
                gaps[0].1
            }
            _ => 0,
        };
        for (gap, at) in gaps.iter().filter(|(_, at)| *at > dropped) {
            let has_words = || is_mcp || self.words[*at..].contains('_');
            if *gap == Gap::Server || (*gap == Gap::Parts && has_words()) {
                self.tool = *at;
            }
        }
        self.words.drain(..dropped);
        self.tool = self.tool.saturating_sub(dropped);
        self
    }
}

/// True if a capital begins a new word: `payInvoice`, `HTTPRequest`, but not the end of `URLs`.
fn is_camel_boundary(before: char, rest: &str) -> bool {
    let mut letters = rest.chars();
    let is_upper = letters.next().is_some_and(char::is_uppercase);
    let next = letters.next().unwrap_or(' ');
    let after = letters.next().unwrap_or(' ');
    let ends_capitals = before.is_uppercase() && next.is_lowercase() && (next != 's' || after.is_lowercase());
    is_upper && (before.is_lowercase() || before.is_numeric() || ends_capitals)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_spellings_of_a_tool_are_one_name() {
        for name in [
            "pay_invoice",
            "Pay-Invoice",
            "payInvoice",
            "PayInvoice",
            "PAY INVOICE",
            " pay_invoice\n",
            "pay.invoice",
            "pay__invoice",
            "pay\u{2013}invoice",
            "mcp__books__pay_invoice",
            "mcp__my_books__payInvoice",
            "mcp_books_pay_invoice",
            "books/pay_invoice",
            "books.pay_invoice",
            "books__pay_invoice",
            "books:payInvoice",
            "functions.pay_invoice",
            "ｐａｙ＿ｉｎｖｏｉｃｅ",
            "p\u{430}y_inv\u{3bf}ice",
            "pay\u{200b}_invoice",
        ] {
            assert_eq!(canonical(name), "pay_invoice", "{name:?}");
        }
    }

    #[test]
    fn words_are_those_that_people_see() {
        for (name, form) in [
            ("getHTTPResponse", "get_http_response"),
            ("getURLs", "get_urls"),
            ("S3GetObject", "s3_get_object"),
            ("Bash", "bash"),
            ("functions.bash", "bash"),
            ("gmail.send", "gmail_send"),
            ("mcp__gmail__send", "send"),
            ("tool_search", "tool_search"),
            ("mcp_search", "mcp_search"),
            ("überweisen", "überweisen"),
            ("***", "***"),
            ("", ""),
        ] {
            assert_eq!(canonical(name), form, "{name:?}");
        }
    }

    #[test]
    fn a_rule_may_name_the_tool_of_one_server() {
        for name in ["mcp__books__pay_invoice", "books/PayInvoice", "books.pay_invoice", "books_pay_invoice"] {
            assert_eq!(with_server(name), "books_pay_invoice", "{name}");
            assert!(matches("books/pay_invoice", name) && !matches("shop/pay_invoice", name), "{name}");
        }
        assert_eq!(with_server("mcp__gmail__send"), with_server("gmail.send"));
        assert_eq!(with_server("payInvoice"), "pay_invoice");
    }

    #[test]
    fn patterns_match_in_any_spelling() {
        for (pattern, name, does) in [
            ("write_*", "writeFile", true),
            ("Write*", "mcp__notes__write_note", true),
            ("write_*", "rewrite_note", false),
            ("write_*", "write", false),
            ("*_delete", "booking.delete", true),
            ("*invoice*", "books/pay_invoice_now", true),
            ("a*b*c", "a_b_b_c", true),
            ("a*b*c", "a_c_b", false),
            ("ab*ba", "aba", false),
            ("*", "anything", true),
            ("mcp__books__*", "books/pay_invoice", true),
            ("books.*", "books/pay_invoice", true),
            ("books/*", "shop/pay_invoice", false),
            ("mcp__*", "mcp__shop__find", true),
            ("mcp__*", "find", false),
            ("pay_invoice", "PAY INVOICE", true),
        ] {
            assert_eq!(matches(pattern, name), does, "{pattern} {name}");
        }
    }

    proptest! {
        #[test]
        fn a_canonical_name_stays_as_it_is(
            name in "\\PC{0,20}|[a-zA-Z0-9_./: -]{0,24}",
            pattern in "[a-zA-Z*_/]{0,12}",
        ) {
            let known = canonical(&name);
            prop_assert_eq!(known.is_empty(), name.is_empty());
            if name.is_ascii() && !known.starts_with("mcp_") {
                prop_assert_eq!(canonical(&known), known.clone());
            }
            prop_assert!(!is_canonical(&name) || Name::of(&name, false).words == name);
            prop_assert!(matches("*", &name));
            matches(&pattern, &name);
        }
    }
}
