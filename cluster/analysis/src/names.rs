//! Normalises tool names, so that a rule about `pay_invoice` also applies to `payInvoice` and
//! `mcp__books__pay_invoice`.
//!
//! A tool name may start with a *server prefix*, which names the MCP server that provides the tool
//! (`books` in this example). Each action has two normalised names: one without the prefix
//! ([`canonical`]) and one with it ([`with_server`]). A rule's tool name is normalised with
//! [`with_server`], and may match either of the two. As a result, `pay_invoice` matches that tool
//! on every server, whereas `books/pay_invoice` matches it only on the server `books`.

use std::borrow::Cow;

use nethical_protocol::wildcard;

use crate::text::normalise::{Form, Normalised};

/// Generic prefixes that do not identify a server, as in `functions.search` or `mcp__…`.
const NAMESPACES: [&str; 6] = ["mcp", "function", "functions", "tool", "tools", "default_api"];

/// Returns the canonical form of a tool name: lower-case words joined by `_`, without the server
/// prefix. The result is empty only if `name` is empty.
pub fn canonical(name: &str) -> String {
    of_tool(name).into_owned()
}

/// Like [`canonical`], but does not allocate if the name is already canonical.
pub(super) fn of_tool(name: &str) -> Cow<'_, str> {
    if is_canonical(name) {
        return name.into();
    }
    let mut name = Name::of(name, false);
    name.words.split_off(name.tool).into()
}

/// Returns the canonical form of a tool name, including its server prefix if it has one. For
/// example, both `mcp__books__pay_invoice` and `books/pay_invoice` become `books_pay_invoice`.
pub fn with_server(name: &str) -> String {
    words(name).into_owned()
}

/// Like [`with_server`], but does not allocate if the name is already canonical, as most names are.
/// It is also used for argument names.
pub(super) fn words(name: &str) -> Cow<'_, str> {
    if is_canonical(name) { name.into() } else { Name::of(name, false).words.into() }
}

/// Returns `true` if a non-ASCII name contains invisible characters or has no letters or digits, so
/// that a person cannot tell which tool it refers to.
pub(super) fn is_disguised(name: &str) -> bool {
    let hides = |read: Normalised<'_>| read.invisible_count() > 0 || !read.text().contains(char::is_alphanumeric);
    !name.is_ascii() && hides(Normalised::of(name, Form::Plain))
}

/// Returns the canonical form of a tool name pattern, preserving its `*` wildcards.
pub fn pattern(text: &str) -> String {
    Name::of(text, true).words
}

/// Returns `true` if `name` consists of lower-case words joined by single underscores and has no
/// server prefix.
fn is_canonical(name: &str) -> bool {
    let is_joined = |(at, byte): (usize, u8)| match byte {
        b'_' => at > 0 && at + 1 < name.len() && name.as_bytes()[at + 1] != b'_',
        _ => byte.is_ascii_lowercase() || byte.is_ascii_digit(),
    };
    name.bytes().enumerate().all(is_joined) && !name.starts_with("mcp_")
}

/// Returns `true` if a rule's `pattern` matches the tool `name`. A `*` matches any sequence of
/// characters, as in `write_*`, `books/*` or `mcp__*`. Matching takes linear time.
pub fn matches(pattern: &str, name: &str) -> bool {
    let rule = Name::of(pattern, true);
    let name = Name::of(name, false);
    // `mcp__*` normalises to `*`, but must only match tools that have a server prefix.
    let needs_server = rule.words == "*" && pattern.trim() != "*";
    (!needs_server || name.tool > 0)
        && (wildcard::matches(&rule.words, &name.words) || wildcard::matches(&rule.words, &name.words[name.tool..]))
}

/// The kind of separator between two characters of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    /// There is no separator, so the current word continues.
    None,
    /// A word boundary, as in `pay_invoice`, `pay-invoice` or `payInvoice`.
    Words,
    /// A separator that may end a server prefix, as in `books.pay_invoice` or `books__pay_invoice`.
    /// Before a single word, as in `pay.invoice`, the separator is only a word boundary. That
    /// exception does not apply to names that start with `mcp`.
    Parts,
    /// A separator that always ends a server prefix, as in `books/pay_invoice`.
    Server,
}

/// A normalised name, which consists of lower-case words joined by `_`.
#[derive(Default)]
struct Name {
    words: String,
    /// The byte offset in `words` at which the tool name starts, after any server prefix.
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

    /// Finds the end of the server prefix, and removes generic prefixes such as `mcp` or
    /// `functions`.
    fn split(mut self, gaps: &[(Gap, usize)]) -> Self {
        let namespace = gaps.iter().find(|(gap, _)| *gap > Gap::Words).map_or(0, |(_, at)| *at);
        let is_mcp = self.words.starts_with("mcp_");
        let dropped = match self.words[..namespace].strip_suffix('_') {
            Some(first) if NAMESPACES.contains(&first) => namespace,
            // Some clients join the parts with a single underscore, as in `mcp_books_pay_invoice`.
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

/// Returns `true` if `rest` starts a new camel-case word, like `Invoice` in `payInvoice` or
/// `Request` in `HTTPRequest`. The `Ls` in `URLs` is not a new word.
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
    fn names_are_split_at_natural_word_boundaries() {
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
