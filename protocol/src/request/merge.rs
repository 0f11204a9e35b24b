//! Merges JSON objects without parsing their values, so that numbers and whitespace stay exactly as
//! the caller wrote them.
//!
//! A caller can send objects with a hundred thousand fields, so names are looked up in an index.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::error::{Code, Problem};
use crate::fields::{JsonField, JsonFields, truncate_for_error};

/// Builds a JSON object from `fields`.
pub fn to_json_object(fields: &[JsonField<'_>]) -> String {
    if fields.is_empty() {
        return "{}".to_owned();
    }
    let format_field = |(name, raw): &JsonField<'_>| format!("{}:{}", Value::from(name.as_ref()), raw.get());
    format!("{{{}}}", fields.iter().map(format_field).collect::<Vec<_>>().join(","))
}

/// Builds a JSON object from `fields`, followed by the `defaults` whose names are not among them.
pub fn merge_defaults<'a>(fields: &[JsonField<'a>], defaults: &[JsonField<'a>]) -> String {
    let names: BTreeSet<&str> = fields.iter().map(|(name, _)| &**name).collect();
    let inherited = defaults.iter().filter(|(name, _)| !names.contains(&**name));
    let merged: Vec<JsonField<'a>> = fields.iter().chain(inherited).cloned().collect();
    to_json_object(&merged)
}

/// Merges two JSON objects. Returns an error if they have different values for the same field,
/// because one value would be lost.
pub fn merge_objects<'a>(label: &str, first_json: &'a str, second_json: &'a str) -> Result<Cow<'a, str>, Problem> {
    let first = JsonFields::parse(label, first_json)?;
    let second = JsonFields::parse(label, second_json)?;
    if first.remaining().is_empty() || second.remaining().is_empty() {
        return Ok(Cow::Borrowed(if first.remaining().is_empty() { second_json } else { first_json }));
    }

    let existing: BTreeMap<&str, &str> =
        first.remaining().iter().map(|(name, raw)| (name.as_ref(), raw.get())).collect();
    let (duplicates, new): (Vec<JsonField<'_>>, _) =
        second.remaining().iter().cloned().partition(|(name, _)| existing.contains_key(name.as_ref()));
    if let Some((conflict, _)) = duplicates.iter().find(|(name, raw)| existing[name.as_ref()] != raw.get()) {
        let detail = format!("`{}` appears twice in the {label}: send it once", truncate_for_error(conflict));
        return Err(Problem::new(Code::MalformedRequest, detail));
    }

    // Join the texts, without the closing brace of the first and the opening brace of the second.
    let first_json = first_json.trim();
    let second_json = to_json_object(&new);
    let comma = if new.is_empty() { "" } else { "," };
    Ok(Cow::Owned(format!("{}{comma}{}", &first_json[..first_json.len() - 1], &second_json[1..])))
}
