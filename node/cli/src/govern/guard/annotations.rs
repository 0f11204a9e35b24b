//! Passes the MCP annotations of a tool, such as `destructiveHint`, to the cluster with each call.
//!
//! The annotations are read from the pinned definition. They therefore also apply if the client has
//! not listed the tools since the guard started, and withdrawing them requires approval.

use itertools::Itertools;
use serde_json::{Value, json};

use nethical_policy::tools::{ANNOTATIONS_FIELD, Annotations};

use super::pins::Pins;

/// Returns the context for a call of `tool`, as a JSON object.
///
/// # Errors
/// Fails if the pin file cannot be read.
pub fn context(pins: &Pins, tool: &str) -> anyhow::Result<String> {
    let annotations = pins.read()?.tools.get(tool).map(String::as_str).map(of_definition).unwrap_or_default();
    if annotations == Annotations::default() {
        return Ok("{}".to_owned());
    }
    Ok(json!({ ANNOTATIONS_FIELD: annotations }).to_string())
}

/// Returns a warning that names the tools that declare no effects, or `None` if all of them do.
/// `listed` contains the name and the JSON definition of each tool.
pub fn warning(listed: &[(String, String)]) -> Option<String> {
    let undeclared = listed.iter().filter(|(_, definition)| !of_definition(definition).declares_effects());
    let names = undeclared.map(|(name, _)| format!("{name:?}")).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "nethical guard: these tools declare no effects, so their names determine them unless the policy has a \
             `[[tool]]` entry: {names}"
        )
    })
}

fn of_definition(definition: &str) -> Annotations {
    let definition: Value = serde_json::from_str(definition).unwrap_or_default();
    Annotations::of(&definition["annotations"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_only_tools_without_declared_effects() {
        let listed = [
            ("find".to_owned(), json!({ "annotations": { "readOnlyHint": true } }).to_string()),
            ("tidy".to_owned(), json!({ "annotations": { "title": "Tidy" } }).to_string()),
        ];
        assert!(warning(&listed).expect("a warning").ends_with(r#"entry: "tidy""#));
        assert_eq!(warning(&listed[..1]), None);
    }
}
