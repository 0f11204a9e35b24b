//! Redacts JSON text. Each replacement either stays inside one string or replaces an entire number,
//! so the result is valid JSON. JSON that is nested inside strings also remains valid.
//!
//! The input must be valid JSON. It is read once without being parsed into values, so whitespace
//! and field order are preserved.

use std::ops::Range;

use super::{SourceMatch, Writer};

/// Maximum nesting depth of JSON inside JSON strings for which redaction keeps the nested JSON
/// valid.
const DEPTH_MAX: usize = 3;
/// Length in bytes beyond which no field name is added to a JSON pointer. Every redacted range has
/// its own copy of its pointer.
const POINTER_BYTES_MAX: usize = 256;

/// Redacts `finds` in the writer's text. The findings must be sorted and must not overlap.
pub(super) fn redact(writer: &mut Writer<'_, '_>, finds: &[SourceMatch]) {
    let json = Json { bytes: writer.text.as_bytes(), depth: 0 };
    walk(writer, finds, json, 0..json.bytes.len());
}

/// One step in the path from the document root to the current value: an array index or an object
/// field.
enum Level {
    Array(usize),
    /// The byte range of the field name, or `None` before the first field.
    Object(Option<Range<usize>>),
}

fn walk(writer: &mut Writer<'_, '_>, finds: &[SourceMatch], json: Json<'_>, all: Range<usize>) {
    let text = writer.text;
    let mut levels = Vec::new();
    let mut at = all.start;
    let mut next = 0;
    let mut is_name = false;
    while at < all.end {
        let (sign, length) = json.sign(at);
        let start = at;
        at += length;
        match sign {
            b'{' => {
                is_name = true;
                levels.push(Level::Object(None));
            }
            b'[' => {
                is_name = false;
                levels.push(Level::Array(0));
            }
            b'}' | b']' => drop(levels.pop()),
            b',' => match levels.last_mut() {
                Some(Level::Array(place)) => *place += 1,
                _ => is_name = true,
            },
            b':' => is_name = false,
            b'"' => {
                let inside = at..json.string_end(at).min(all.end);
                at = inside.end + json.sign(inside.end).1;
                if is_name && let Some(level) = levels.last_mut() {
                    *level = Level::Object(Some(inside.clone()));
                }
                // When a secret is split across several fields, leave the field names intact.
                let is_label = |find: &&SourceMatch| is_name && find.kind == "SECRET" && find.end > inside.end;
                let found = touching(finds, &mut next, &inside);
                let cut: Vec<SourceMatch> = found.iter().filter(|find| !is_label(find)).copied().collect();
                if !cut.is_empty() {
                    if json.depth == 0 {
                        writer.enter(inside.start, pointer(text, &levels), true);
                    }
                    match json.inner(&inside) {
                        Some(inner) => walk(writer, &cut, inner, inside),
                        None => writer.pieces(&cut, inside),
                    }
                }
            }
            b'-' | b'0'..=b'9' => {
                let is_number = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'-' | b'+' | b'.' | b'e' | b'E');
                while at < all.end && is_number(json.sign(at).0) {
                    at += json.sign(at).1;
                }
                if let Some(find) = touching(finds, &mut next, &(start..at)).first() {
                    if json.depth == 0 {
                        writer.enter(start, pointer(text, &levels), false);
                    }
                    writer.number(find, start..at, &json.quote());
                }
            }
            _ => {}
        }
    }
}

/// A view of JSON that is nested inside `depth` levels of JSON strings.
#[derive(Clone, Copy)]
struct Json<'t> {
    bytes: &'t [u8],
    depth: usize,
}

impl Json<'_> {
    /// Decodes the character at `at` by removing the escaping added by the enclosing strings.
    /// Returns the character and its encoded length in bytes. For a non-ASCII character, it returns
    /// a substitute byte that has no meaning in JSON syntax.
    fn sign(self, at: usize) -> (u8, usize) {
        let Some(depth) = self.depth.checked_sub(1) else { return (*self.bytes.get(at).unwrap_or(&b' '), 1) };
        let outer = Json { bytes: self.bytes, depth };
        let (sign, length) = outer.sign(at);
        if sign != b'\\' {
            return (sign, length);
        }
        let (escaped, more) = outer.sign(at + length);
        let length = length + more;
        match escaped {
            b'u' => {
                let (code, end) = (0..4).fold((0, at + length), |(code, at), _| {
                    let (digit, length) = outer.sign(at);
                    (code << 4 | char::from(digit).to_digit(16).unwrap_or(0), at + length)
                });
                (u8::try_from(code).ok().filter(u8::is_ascii).unwrap_or(b'?'), end - at)
            }
            b'n' | b'r' | b't' | b'b' | b'f' => (b' ', length),
            other => (other, length),
        }
    }

    /// Returns the position of a string's closing quote.
    fn string_end(self, mut at: usize) -> usize {
        while at < self.bytes.len() {
            let (sign, length) = self.sign(at);
            match sign {
                b'"' => break,
                b'\\' => at += length + self.sign(at + length).1,
                _ => at += length,
            }
        }
        at.min(self.bytes.len())
    }

    /// Returns a view of the JSON nested in `string`, if the string contains a valid object or
    /// array.
    fn inner(self, string: &Range<usize>) -> Option<Self> {
        let inner = Self { bytes: self.bytes, depth: self.depth + 1 };
        let mut text = Vec::with_capacity(string.len());
        let mut at = string.start;
        while at < string.end {
            let (sign, length) = inner.sign(at);
            text.push(if sign.is_ascii() { sign } else { b'?' });
            at += length;
        }
        let opens = text.trim_ascii_start().first().is_some_and(|sign| matches!(sign, b'{' | b'['));
        let is_json =
            opens && inner.depth <= DEPTH_MAX && serde_json::from_slice::<serde::de::IgnoredAny>(&text).is_ok();
        is_json.then_some(inner)
    }

    /// Returns a quotation mark as it is written at this nesting depth: `"`, `\"`, `\\\"` and so
    /// on.
    fn quote(self) -> String {
        (0..self.depth).fold("\"".to_owned(), |quote, _| quote.replace('\\', r"\\").replace('"', "\\\""))
    }
}

/// Returns the findings that overlap `range`. Ranges must be passed in ascending order, because
/// `next` is advanced past all earlier findings.
fn touching<'f>(finds: &'f [SourceMatch], next: &mut usize, range: &Range<usize>) -> &'f [SourceMatch] {
    while finds.get(*next).is_some_and(|find| find.end <= range.start) {
        *next += 1;
    }
    let count = finds[*next..].iter().take_while(|find| find.start < range.end).count();
    &finds[*next..*next + count]
}

/// Builds a JSON pointer (RFC 6901), using the field names as they are written in the text.
fn pointer(text: &str, levels: &[Level]) -> String {
    let mut out = String::new();
    for level in levels {
        if matches!(level, Level::Object(Some(name)) if out.len() + name.len() > POINTER_BYTES_MAX) {
            break;
        }
        out.push('/');
        match level {
            Level::Array(place) => out.push_str(&place.to_string()),
            Level::Object(name) => {
                let name = name.clone().map_or("", |name| &text[name]);
                out.push_str(&name.replace('~', "~0").replace('/', "~1"));
            }
        }
    }
    out
}

/// Counts the characters in the contents of a JSON string. An escape sequence or a surrogate pair
/// is counted as one character.
pub(super) fn characters(text: &str) -> usize {
    let bytes = text.as_bytes();
    let mut at = 0;
    let mut count = 0;
    while at < bytes.len() {
        let is_unicode = bytes[at] == b'\\' && bytes.get(at + 1) == Some(&b'u');
        let is_high = is_unicode
            && matches!(bytes.get(at + 2..at + 4), Some([b'd' | b'D', b'8' | b'9' | b'a'..=b'b' | b'A'..=b'B']));
        let is_pair = is_high && bytes.get(at + 6..at + 8) == Some(b"\\u");
        at += match bytes[at] {
            b'\\' if is_pair => 12,
            b'\\' if is_unicode => 6,
            b'\\' => 2,
            byte if byte < 0x80 => 1,
            byte => (byte.leading_ones() as usize).max(1),
        };
        count += 1;
    }
    count
}
