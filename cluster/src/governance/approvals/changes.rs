//! Compares two recorded actions, so that an approver sees why an earlier approval did not apply.
//!
//! The comparison uses the stored bodies, so it shows nothing that was redacted or erased.

use std::collections::BTreeMap;

use nethical_protocol::api::ChangedField;
use nethical_protocol::canonical::canonical_json;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::json::Json;

/// The fields of a recorded action that are compared, in the order in which they are reported.
const COMPARED_FIELDS: [&str; 9] =
    ["name", "kind", "args", "resource", "session", "context", "cost", "cohort", "region"];
/// The hook's report on files and scripts, which consists of digests that mean nothing to a person.
const LOCAL_FACTS_PATH: &str = "context.local_facts";
/// Maximum number of changes that are reported. If there are more, whole objects are reported instead.
const CHANGES_MAX: usize = 16;
/// Objects that are nested more deeply are compared as a whole.
const DEPTH_MAX: usize = 4;
/// Maximum length of a reported value. A longer one is replaced, because its beginning may not show the change.
const VALUE_BYTES_MAX: usize = 512;
/// Maximum length of a reported path.
const PATH_CHARS_MAX: usize = 128;

/// Returns the fields in which two actions differ. Both are in the JSON form of an audit body.
pub(super) fn between(before: &Json, after: &Json) -> Vec<ChangedField> {
    let [before, after] = [before, after].map(|action| serde_json::to_string(action).unwrap_or_default());
    let [before, after] = [&before, &after].map(|action| members(action).unwrap_or_default());
    let mut changes = Vec::new();
    for depth in (0..=DEPTH_MAX).rev() {
        changes.clear();
        for field in COMPARED_FIELDS {
            compare(field, before.get(field).copied(), after.get(field).copied(), depth, &mut changes);
        }
        if changes.len() <= CHANGES_MAX {
            break;
        }
    }
    changes
}

fn compare(path: &str, before: Option<&str>, after: Option<&str>, depth: usize, changes: &mut Vec<ChangedField>) {
    if changes.len() > CHANGES_MAX
        || path == LOCAL_FACTS_PATH
        || before.map(canonical_json) == after.map(canonical_json)
    {
        return;
    }
    if depth > 0
        && let Some(before) = before.and_then(members)
        && let Some(after) = after.and_then(members)
    {
        for name in before.keys().chain(after.keys().filter(|name| !before.contains_key(*name))) {
            let path: String = path.chars().chain(['.']).chain(name.chars()).take(PATH_CHARS_MAX).collect();
            compare(&path, before.get(name).copied(), after.get(name).copied(), depth - 1, changes);
        }
        return;
    }
    changes.push(ChangedField { field: path.to_owned(), before: before.map(shown), after: after.map(shown) });
}

/// Returns the members of a JSON object as JSON texts, or `None` for any other value.
fn members(json: &str) -> Option<BTreeMap<String, &str>> {
    if !json.starts_with('{') {
        return None;
    }
    let fields = JsonFields::parse("", json).ok()?.take_where(|_, _| true);
    Some(fields.into_iter().map(|(name, value)| (name.into_owned(), value.get())).collect())
}

fn shown(json: &str) -> String {
    if json.len() <= VALUE_BYTES_MAX { json.to_owned() } else { format!("\"[{} bytes]\"", json.len()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(before: &str, after: &str) -> Vec<String> {
        let [before, after]: [Json; 2] = [before, after].map(|text| serde_json::from_str(text).expect("JSON"));
        let describe = |ChangedField { field, before, after }| {
            format!("{field}: {} to {}", before.unwrap_or("none".into()), after.unwrap_or("none".into()))
        };
        between(&before, &after).into_iter().map(describe).collect()
    }

    #[test]
    fn changed_added_and_removed_fields_are_reported_with_the_arguments_first() {
        let before = r#"{"request_id":"a","context":{"facts":{"paid":9,"old":true}},"args":{"n":1,"to":["a"]}}"#;
        let after = r#"{"request_id":"b","context":{"facts":{"paid":8}},"args":{"n":1,"to":["a","b"],"cc":"c"}}"#;
        let expected = [
            r#"args.to: ["a"] to ["a","b"]"#,
            r#"args.cc: none to "c""#,
            "context.facts.old: true to none",
            "context.facts.paid: 9 to 8",
        ];
        assert_eq!(changes(before, after), expected);
    }

    #[test]
    fn too_many_changes_are_summarized_instead_of_omitted() {
        let action = |value: &str| {
            let args: BTreeMap<String, &str> = (0..100).map(|number| (format!("a{number}"), value)).collect();
            serde_json::json!({ "args": args }).to_string()
        };
        assert_eq!(changes(&action("x"), &action("yy")), [r#"args: "[991 bytes]" to "[1091 bytes]""#]);
    }
}
