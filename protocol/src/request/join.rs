//! Merges JSON objects without parsing their values, so that numbers and whitespace stay exactly as
//! the caller wrote them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::{Code, Problem};
use crate::fields::{JsonField, JsonFields, shown};

/// Builds a JSON object from `fields`.
pub fn object(fields: &[JsonField<'_>]) -> String {
    if fields.is_empty() {
        return "{}".to_owned();
    }
    let field = |(name, raw): &JsonField<'_>| format!("{}:{}", Value::from(name.as_ref()), raw.get());
    format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(","))
}

/// Merges two JSON objects. Returns an error if they have different values for the same field,
/// because one value would be lost.
pub fn joined<'a>(what: &str, one: &'a str, other: &'a str) -> Result<Cow<'a, str>, Problem> {
    let first = JsonFields::of(what, one)?;
    let second = JsonFields::of(what, other)?;
    if first.left().is_empty() || second.left().is_empty() {
        return Ok(Cow::Borrowed(if first.left().is_empty() { other } else { one }));
    }
    let own: BTreeMap<&str, &str> = first.left().iter().map(|(name, raw)| (name.as_ref(), raw.get())).collect();
    let (given, new): (Vec<JsonField<'_>>, _) =
        second.left().iter().cloned().partition(|(name, _)| own.contains_key(name.as_ref()));
    if let Some((twice, _)) = given.iter().find(|(name, raw)| own[name.as_ref()] != raw.get()) {
        let detail = format!("`{}` appears twice in the {what}: send it once", shown(twice));
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    let one = one.trim();
    let other = object(&new);
    let comma = if new.is_empty() { "" } else { "," };
    Ok(Cow::Owned(format!("{}{comma}{}", &one[..one.len() - 1], &other[1..])))
}
