//! Arguments as typed values. Numbers keep their digits, texts are borrowed where possible, and the
//! items of lists are parsed on demand.

mod json;

use std::borrow::Cow;

pub use json::List;

/// A value in an action's arguments.
#[derive(Debug, Clone, PartialEq)]
pub enum Value<'a> {
    /// `null`, or nothing at all.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, with the digits that the caller wrote.
    Number(Cow<'a, str>),
    /// A text. It stays a text if it holds JSON; [`Value::inside`] reads that.
    Text(Cow<'a, str>),
    /// A list.
    List(List<'a>),
    /// An object, in the order that the caller wrote.
    Map(Vec<(Cow<'a, str>, Value<'a>)>),
}

impl<'a> Value<'a> {
    /// Reads a JSON text. What is not JSON is a text. So are lists and objects that nest very deep;
    /// [`Value::inside`] reads them on.
    pub fn of(json: &'a str) -> Self {
        match json.trim().is_empty() {
            true => Self::Null,
            false => json::read(json).unwrap_or(Self::Text(Cow::Borrowed(json))),
        }
    }

    /// Reads only the outermost list or object of a JSON text. Objects inside of it are left empty.
    /// What is not JSON is [`Value::Null`].
    pub fn shallow(json: &'a str) -> Self {
        json::read_to_depth(json, 1).unwrap_or(Self::Null)
    }

    /// The field of a map with this name, in the caller's spelling. The last one if the caller
    /// repeats it, as most readers of JSON do.
    pub fn get(&self, name: &str) -> Option<&Value<'a>> {
        match self {
            Self::Map(fields) => fields.iter().rfind(|(known, _)| known == name).map(|(_, value)| value),
            _ => None,
        }
    }

    /// The text, if it is one.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The text or the digits, if it is a text or a number.
    pub fn into_word(self) -> Option<Cow<'a, str>> {
        match self {
            Self::Text(word) | Self::Number(word) => Some(word),
            _ => None,
        }
    }

    /// Reads the JSON that a text holds: an object, a list, or another text in quotes. None if it
    /// holds none. Resolves one layer; the result may hold further ones.
    pub fn inside(&self) -> Option<Value<'_>> {
        let text = self.text()?.trim();
        if !text.starts_with(['{', '[', '"']) {
            return None;
        }
        let escaped = || text[1..].trim_start().starts_with("\\\"").then(|| Value::Text(json::unescaped(text).into()));
        json::read(text).or_else(escaped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value<'_> {
        Value::Text(text.into())
    }

    #[test]
    fn values_are_as_the_caller_wrote_them() {
        let value = Value::of(r#" {"wei": 2500000000000000000001, "to": ["a", null, -1.50e2], "on": true} "#);
        assert_eq!(value.get("wei"), Some(&Value::Number("2500000000000000000001".into())));
        let Some(Value::List(list)) = value.get("to") else { panic!("a list") };
        assert_eq!(list.iter().collect::<Vec<_>>(), [text("a"), Value::Null, Value::Number("-1.50e2".into())]);
        assert_eq!((value.get("on"), value.get("off")), (Some(&Value::Bool(true)), None));
        assert_eq!(Value::of(r#"{"a": 1, "a": 2}"#).get("a"), Some(&Value::Number("2".into())));
    }

    #[test]
    fn what_is_no_json_is_a_text() {
        for broken in ["rm -rf /", "{\"a\": 1", "[1,]", "{} {}", "{\"a\" 1}", "tru", "\"open", "1 2", "-"] {
            assert_eq!(Value::of(broken), text(broken));
        }
        assert_eq!(Value::of("  "), Value::Null);
    }

    #[test]
    fn texts_are_borrowed_unless_they_have_escapes() {
        let Value::List(texts) = Value::of(r#"["plain", "r\u006d\t\ud83d\ude00\ud800"]"#) else { panic!("a list") };
        let texts: Vec<_> = texts.iter().collect();
        assert!(matches!(&texts[0], Value::Text(Cow::Borrowed("plain"))));
        assert_eq!(texts[1], text("rm\t😀\u{fffd}"));
    }

    #[test]
    fn json_in_texts_is_read_layer_by_layer() {
        let inner = r#"{"command":"ls \"a b\""}"#;
        let once = serde_json::to_string(inner).expect("a text");
        let twice = serde_json::to_string(&once).expect("a text");
        for outer in [once.clone(), twice, once[1..once.len() - 1].to_owned()] {
            let mut text_inside = outer.clone();
            let command = loop {
                match Value::Text(text_inside.as_str().into()).inside().expect("it holds JSON") {
                    Value::Text(inner) => text_inside = inner.into_owned(),
                    other => break other.get("command").and_then(Value::text).map(str::to_owned),
                }
            };
            assert_eq!(command.as_deref(), Some("ls \"a b\""), "{outer}");
        }
        assert_eq!(text("[a link](there)").inside(), None);
    }
}
