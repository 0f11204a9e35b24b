//! Builds the responses that withhold a tool's result from the model.

use serde_json::{Value, json};

use super::coder::CodingAgent;

/// Fields of a tool result that contain identifiers. These fields are left unchanged when a result
/// is withheld from the model. If they were invalid, Claude Code would ignore the replacement and
/// use the original result.
const NAMES: [&str; 8] = ["filePath", "file_path", "id", "mimeType", "media_type", "mode", "status", "type"];
const WITHHELD: &str = "[withheld]";

/// Returns the replacement for a tool's result in Claude Code. It has the structure of `result`,
/// a JSON text, but its strings are replaced with `[withheld]`.
pub fn withheld(result: &str) -> Value {
    serde_json::from_str(result).map_or_else(|_| WITHHELD.into(), blanked)
}

fn blanked(value: Value) -> Value {
    match value {
        Value::String(_) => WITHHELD.into(),
        Value::Array(items) => items.into_iter().map(blanked).collect(),
        Value::Object(fields) => {
            let field = |(name, value): (String, Value)| {
                let is_kept = value.is_string() && NAMES.contains(&name.as_str());
                (name, if is_kept { value } else { blanked(value) })
            };
            Value::Object(fields.into_iter().map(field).collect())
        }
        other => other,
    }
}

/// Builds the response that withholds a result that no node has inspected. The model and the user
/// both get the explanation `why`.
pub fn response(coder: CodingAgent, result: &str, why: &str) -> Value {
    let reason = format!("The tool has run, but its result is withheld, because {why}");
    match coder {
        CodingAgent::ClaudeCode => json!({
            "decision": "block", "reason": reason, "systemMessage": why,
            "hookSpecificOutput": { "hookEventName": "PostToolUse", "updatedToolOutput": withheld(result) }
        }),
        CodingAgent::Codex => json!({ "decision": "block", "reason": reason, "systemMessage": why }),
        CodingAgent::Gemini => json!({ "decision": "deny", "reason": reason, "systemMessage": why }),
        // Copilot ignores the response after a tool has run.
        CodingAgent::Copilot => json!({ "systemMessage": why }),
    }
}
