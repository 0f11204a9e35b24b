//! Locates statements and annotations in a bundle's text without parsing it.
//!
//! Strings and comments are delimited exactly as in Cedar's lexer. This module does not check
//! whether the text is valid, which is left to Cedar.

use std::ops::Range;

/// An iterator over the bytes outside comments, with their offsets. For a string literal, it yields
/// only the opening quote.
struct Code<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Iterator for Code<'_> {
    type Item = (usize, u8);

    fn next(&mut self) -> Option<(usize, u8)> {
        while self.bytes[self.at..].starts_with(b"//") {
            self.at += self.bytes[self.at..].iter().take_while(|byte| !matches!(**byte, b'\n' | b'\r')).count();
        }
        let at = self.at;
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        if byte == b'"' {
            self.skip_string();
        }
        Some((at, byte))
    }
}

impl Code<'_> {
    fn skip_string(&mut self) {
        while let Some(byte) = self.bytes.get(self.at) {
            self.at = (self.at + if *byte == b'\\' { 2 } else { 1 }).min(self.bytes.len());
            if *byte == b'"' {
                return;
            }
        }
    }
}

fn code(text: &str) -> Code<'_> {
    Code { bytes: text.as_bytes(), at: 0 }
}

/// Returns the byte range of each statement, in order. A range starts at the statement's first
/// annotation or keyword, and ends after its semicolon or at the end of the text.
pub fn statements(text: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut start = None;
    for (at, byte) in code(text) {
        if !byte.is_ascii_whitespace() {
            start.get_or_insert(at);
        }
        if byte == b';' {
            found.extend(start.take().map(|start| start..at + 1));
        }
    }
    found.extend(start.map(|start| start..text.len()));
    found
}

/// Returns the tokens of `text` with their offsets. A token is a word, an operator, or a string
/// literal including its quotes.
pub fn tokens(text: &str) -> impl Iterator<Item = (usize, &[u8])> {
    const PAIRS: [&[u8]; 7] = [b"&&", b"||", b"==", b"!=", b"<=", b">=", b"::"];
    let is_word = |byte: u8| byte == b'_' || byte.is_ascii_alphanumeric();
    let mut code = code(text);
    std::iter::from_fn(move || {
        let (at, first) = code.find(|(_, byte)| !byte.is_ascii_whitespace())?;
        let bytes = code.bytes;
        if is_word(first) {
            code.at = at + bytes[at..].iter().take_while(|byte| is_word(**byte)).count();
        } else if PAIRS.iter().any(|pair| bytes[at..].starts_with(pair)) {
            code.at = at + 2;
        }
        Some((at, &bytes[at..code.at]))
    })
}

/// Returns the offset of the annotation `@key` in a statement.
pub fn annotation(statement: &str, key: &str) -> Option<usize> {
    let named = |at: usize| {
        let rest = statement[at + 1..].trim_start().strip_prefix(key)?;
        let ends = !rest.starts_with(|next: char| next == '_' || next.is_alphanumeric());
        ends.then_some(at)
    };
    code(statement).filter(|(_, byte)| *byte == b'@').find_map(|(at, _)| named(at))
}

/// Returns the raw value of a statement's `@id`, or an empty string if it has none. This also works
/// for statements that do not parse.
pub fn id(statement: &str) -> &str {
    let value = || statement[annotation(statement, "id")?..].split_once('"')?.1.split_once('"');
    value().map_or("", |(value, _)| value)
}

/// Returns the offset of the first occurrence of `wanted` that starts outside a comment and is not
/// inside a string literal.
pub fn code_at(statement: &str, wanted: &str) -> Option<usize> {
    code(statement).find_map(|(at, _)| statement.as_bytes()[at..].starts_with(wanted.as_bytes()).then_some(at))
}

/// Returns the offset of the first Cedar template slot, such as `?principal`. Any `?` outside
/// strings and comments counts as a slot.
pub fn slot(statement: &str) -> Option<usize> {
    code(statement).find_map(|(at, byte)| (byte == b'?').then_some(at))
}

/// Returns each line of a bundle with its offset, and with the text after `//` if the whole line is
/// a comment. A line that starts inside a string literal is not a comment.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str, Option<&str>)> {
    let strings = tokens(text).filter(|(_, token)| token.starts_with(b"\""));
    let mut strings = strings.map(|(at, token)| at..at + token.len()).peekable();
    let mut end = 0;
    text.split_inclusive('\n').map(move |line| {
        let at = end;
        end += line.len();
        while strings.next_if(|string| string.end <= at).is_some() {}
        let is_quoted = strings.peek().is_some_and(|string| string.start < at);
        (at, line, line.trim_start().strip_prefix("//").filter(|_| !is_quoted))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn statements_end_at_semicolons_outside_strings_and_comments() {
        let text = "// a; b\n@id(\"x;\\\"y\") permit(p); // c;\n  forbid(ü);\n\n half ";
        let found: Vec<&str> = statements(text).into_iter().map(|range| &text[range]).collect();
        assert_eq!(found, ["@id(\"x;\\\"y\") permit(p);", "forbid(ü);", "half "]);
    }

    #[test]
    fn tokens_are_split_like_cedar_splits_them() {
        let text = "if(a_1 != \"x\\\"(\") // (\r&& T::\"\"";
        let found: Vec<_> = tokens(text).map(|(_, token)| String::from_utf8_lossy(token)).collect();
        assert_eq!(found, ["if", "(", "a_1", "!=", "\"x\\\"(\"", ")", "&&", "T", "::", "\"\""]);
    }

    #[test]
    fn annotations_are_found_outside_strings() {
        let text = "@reason(\"use @verdict(\")\n@ids(\"no\") @id(\"a b\") @verdict(\"block\") permit();";
        assert_eq!(annotation(text, "verdict").map(|at| &text[at..at + 10]), Some("@verdict(\""));
        assert_eq!(annotation(text, "verdict"), text.rfind("@verdict"));
        assert_eq!((id(text), annotation(text, "obligation")), ("a b", None));
        assert_eq!((id("permit()"), id("@id("), id("@id(\"x")), ("", "", ""));
        assert_eq!((slot("\"?\" // ?\n?x"), slot("none")), (Some(9), None));
        assert_eq!((code_at("// \"a\"\n x == \"a\"", "\"a\""), code_at("\"ab\"", "ab")), (Some(13), None));
    }

    proptest! {
        #[test]
        fn any_text_is_split_at_character_boundaries(text in "[@a;\"\\\\/?\nü ]{0,40}") {
            for range in statements(&text) {
                prop_assert!(text.get(range.clone()).is_some());
                let _ = (id(&text[range.clone()]), slot(&text[range]));
            }
        }
    }
}
