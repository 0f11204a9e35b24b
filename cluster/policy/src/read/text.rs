//! Finds statements and annotations in a bundle's text without parsing it.
//!
//! It understands only strings and comments. It gives positions for error messages; Cedar decides
//! about validity.

use std::ops::Range;

/// Iterates over the bytes outside comments with their offsets. A string gives only its opening
/// quote.
struct Code<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Iterator for Code<'_> {
    type Item = (usize, u8);

    fn next(&mut self) -> Option<(usize, u8)> {
        while self.bytes[self.at..].starts_with(b"//") {
            self.at += self.bytes[self.at..].iter().take_while(|byte| **byte != b'\n').count();
        }
        let (at, byte) = (self.at, *self.bytes.get(self.at)?);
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

/// Byte ranges of all statements in order. Each goes from its first annotation or word to its
/// semicolon or the end.
pub fn statements(text: &str) -> Vec<Range<usize>> {
    let (mut found, mut start) = (Vec::new(), None);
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

/// Signs that nest what follows, each with the number of them that a policy may have. They bound
/// the depth of the policy, over which Cedar recurses.
const NESTING: [(&[&str], usize); 2] =
    [(&["||", "&&", "+", "-", "*", "!", "(", "[", "{", "if "], 400), (&["."], 4_000)];

/// Offset of the first operator or bracket that is one too many, and the number that is permitted.
pub fn too_deep(statement: &str) -> Option<(usize, usize)> {
    NESTING.iter().find_map(|(signs, most)| {
        let starts = |at: usize| signs.iter().any(|sign| statement.as_bytes()[at..].starts_with(sign.as_bytes()));
        code(statement).filter(|(at, _)| starts(*at)).nth(*most).map(|(at, _)| (at, *most))
    })
}

/// Offset of `@key` in a statement.
pub fn annotation(statement: &str, key: &str) -> Option<usize> {
    let named = |at: usize| {
        let rest = statement[at + 1..].trim_start().strip_prefix(key)?;
        let ends = !rest.starts_with(|next: char| next == '_' || next.is_alphanumeric());
        ends.then_some(at)
    };
    code(statement).filter(|(_, byte)| *byte == b'@').find_map(|(at, _)| named(at))
}

/// Value of `@id` as written, also in an invalid statement. Empty if absent.
pub fn id(statement: &str) -> &str {
    let value = || statement[annotation(statement, "id")?..].split_once('"')?.1.split_once('"');
    value().map_or("", |(value, _)| value)
}

/// Offset of the first place outside comments where this code begins.
pub fn code_at(statement: &str, wanted: &str) -> Option<usize> {
    code(statement).find_map(|(at, _)| statement.as_bytes()[at..].starts_with(wanted.as_bytes()).then_some(at))
}

/// Offset of the first `?` outside strings: the slot of a template.
pub fn slot(statement: &str) -> Option<usize> {
    code(statement).find_map(|(at, byte)| (byte == b'?').then_some(at))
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
        fn any_text_is_cut_at_character_boundaries(text in "[@a;\"\\\\/?\nü ]{0,40}") {
            for range in statements(&text) {
                prop_assert!(text.get(range.clone()).is_some());
                let _ = (id(&text[range.clone()]), slot(&text[range]));
            }
        }
    }
}
