//! A reader of JSON that borrows texts and keeps the digits of numbers. Takes linear time. Values
//! take at most a fixed multiple of the text's bytes.

use std::borrow::Cow;

use super::Value;
use crate::text::normalise::resolve_escape;

/// Deepest nesting of lists and objects that becomes values. What nests deeper stays a text.
const DEPTH_MAX: usize = 32;

/// Reads a whole text. None if it is not JSON.
pub(super) fn read(text: &str) -> Option<Value<'_>> {
    let mut reader = Reader { text, at: 0 };
    let value = reader.value(0)?;
    reader.skip_space();
    (reader.at == text.len()).then_some(value)
}

/// Resolves the escapes in the inside of a JSON string. Lone surrogates become U+FFFD.
pub(super) fn unescaped(text: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find('\\') {
        let (character, bytes) = resolve_escape(&rest[at..]);
        out.push_str(&rest[..at]);
        out.push(character);
        rest = &rest[at + bytes..];
    }
    out + rest
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Reader<'a> {
    fn value(&mut self, depth: usize) -> Option<Value<'a>> {
        self.skip_space();
        match self.peek()? {
            b'{' | b'[' if depth == DEPTH_MAX => self.raw(),
            b'{' => self.map(depth + 1),
            b'[' => self.list(depth + 1),
            b'"' => self.string().map(Value::Text),
            b'-' | b'0'..=b'9' => self.number(),
            _ => [("null", Value::Null), ("true", Value::Bool(true)), ("false", Value::Bool(false))]
                .into_iter()
                .find(|(word, _)| self.text.as_bytes()[self.at..].starts_with(word.as_bytes()))
                .map(|(word, value)| {
                    self.at += word.len();
                    value
                }),
        }
    }

    fn list(&mut self, depth: usize) -> Option<Value<'a>> {
        let mut items = Vec::new();
        self.at += 1;
        while !self.takes(b']') {
            if !items.is_empty() && !self.takes(b',') {
                return None;
            }
            items.push(self.value(depth)?);
        }
        Some(Value::List(items))
    }

    fn map(&mut self, depth: usize) -> Option<Value<'a>> {
        let mut members = Vec::new();
        self.at += 1;
        while !self.takes(b'}') {
            if !members.is_empty() && !self.takes(b',') {
                return None;
            }
            self.skip_space();
            let name = self.string()?;
            if !self.takes(b':') {
                return None;
            }
            members.push((name, self.value(depth)?));
        }
        Some(Value::Map(members))
    }

    /// Takes a list or an object as text.
    fn raw(&mut self) -> Option<Value<'a>> {
        let (start, mut open) = (self.at, 0usize);
        loop {
            match self.peek()? {
                b'"' => drop(self.string()?),
                byte => {
                    self.at += 1;
                    open += usize::from(matches!(byte, b'{' | b'['));
                    open -= usize::from(matches!(byte, b'}' | b']'));
                }
            }
            if open == 0 {
                return Some(Value::Text(self.text[start..self.at].into()));
            }
        }
    }

    fn string(&mut self) -> Option<Cow<'a, str>> {
        let bytes = self.text.as_bytes();
        let start = self.at + 1;
        let (mut end, mut has_escapes) = (start, false);
        if self.peek()? != b'"' {
            return None;
        }
        while *bytes.get(end)? != b'"' {
            let is_escape = bytes[end] == b'\\';
            has_escapes |= is_escape;
            end += 1 + usize::from(is_escape);
        }
        self.at = end + 1;
        let text = &self.text[start..end];
        Some(if has_escapes { unescaped(text).into() } else { text.into() })
    }

    fn number(&mut self) -> Option<Value<'a>> {
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let digits = &self.text[self.at..][..self.text.as_bytes()[self.at..].iter().take_while(is_part).count()];
        self.at += digits.len();
        digits.parse::<f64>().ok().map(|_| Value::Number(digits.into()))
    }

    fn takes(&mut self, byte: u8) -> bool {
        self.skip_space();
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn skip_space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn same(ours: &Value<'_>, theirs: &serde_json::Value) -> bool {
        match (ours, theirs) {
            (Value::Null, serde_json::Value::Null) => true,
            (Value::Bool(one), serde_json::Value::Bool(other)) => one == other,
            (Value::Number(digits), serde_json::Value::Number(number)) => digits.parse().ok() == number.as_f64(),
            (Value::Text(one), serde_json::Value::String(other)) => one == other,
            (Value::List(one), serde_json::Value::Array(other)) => {
                one.len() == other.len() && one.iter().zip(other).all(|(one, other)| same(one, other))
            }
            (Value::Map(_), serde_json::Value::Object(other)) => {
                other.iter().all(|(name, value)| ours.get(name).is_some_and(|ours| same(ours, value)))
            }
            _ => false,
        }
    }

    #[test]
    fn what_nests_too_deep_stays_a_text() {
        let deep = format!("{}\"rm ]\"{}", "[".repeat(40), "]".repeat(40));
        let mut value = read(&deep).expect("it is JSON");
        while let Value::List(items) = value {
            value = items.into_iter().next().expect("one item");
        }
        assert_eq!(value, Value::Text("[[[[[[[[\"rm ]\"]]]]]]]]".into()));
        assert!(matches!(value.inside(), Some(Value::List(_))));
        assert_eq!(read(&"[".repeat(60_000)), None);
    }

    fn json() -> impl Strategy<Value = serde_json::Value> {
        let leaf = prop_oneof![
            Just(serde_json::Value::Null),
            any::<bool>().prop_map(Into::into),
            any::<i64>().prop_map(Into::into),
            (-1e9..1e9f64).prop_map(Into::into),
            "\\PC{0,8}|[\\\\\"\\n\\t/{}]{0,6}".prop_map(Into::into),
        ];
        leaf.prop_recursive(4, 32, 5, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..5).prop_map(Into::into),
                proptest::collection::btree_map("[a-z\"\\\\]{0,4}", inner, 0..5)
                    .prop_map(|members| members.into_iter().collect::<serde_json::Map<_, _>>().into()),
            ]
        })
    }

    proptest! {
        #[test]
        fn json_is_read_as_others_read_it(value in json(), is_pretty: bool) {
            let text = if is_pretty { serde_json::to_string_pretty(&value) } else { serde_json::to_string(&value) };
            let text = text.expect("a value");
            let ours = read(&text).expect("it is JSON");
            prop_assert!(same(&ours, &value), "{ours:?} for {text}");
        }

        #[test]
        fn no_text_panics(text in "\\PC{0,40}|[\\[\\]{}\",:\\\\u0-9a-e .-]{0,60}") {
            let is_json = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert!(read(&text).is_some() || !is_json, "{text}");
            Value::Text(text.as_str().into()).inside();
        }
    }
}
