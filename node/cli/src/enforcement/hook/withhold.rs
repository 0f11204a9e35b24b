//! Builds the responses that withhold a tool's result from the model.

use serde_json::{Map, Value, json};

use super::coding_agent::CodingAgent;

/// Fields of a tool result that contain identifiers. These fields are left unchanged when a result
/// is withheld from the model. If they were invalid, Claude Code would ignore the replacement and
/// use the original result.
const IDENTIFIER_FIELDS: [&str; 8] =
    ["filePath", "file_path", "id", "mimeType", "media_type", "mode", "status", "type"];
const WITHHELD: &str = "[withheld]";

/// Returns the replacement for a tool's result in Claude Code. It has the structure of `result`,
/// a JSON text, but its strings and its media are replaced with the text `[withheld]`.
pub fn withheld_result(result: &str) -> Value {
    serde_json::from_str(result).map_or_else(|_| WITHHELD.into(), blank_strings)
}

/// Replaces the strings and media in `value` with placeholders, and keeps its structure and
/// identifiers.
fn blank_strings(value: Value) -> Value {
    match value {
        Value::String(_) => WITHHELD.into(),
        Value::Array(items) => items.into_iter().map(blank_strings).collect(),
        Value::Object(fields) => media_placeholder(&fields).unwrap_or_else(|| {
            let blank_field = |(name, value): (String, Value)| match name.as_str() {
                // The output of a notebook's cell.
                "image" if value.get("image_data").is_some() => None,
                "isImage" => Some((name, Value::Bool(false))),
                identifier if value.is_string() && IDENTIFIER_FIELDS.contains(&identifier) => Some((name, value)),
                _ => Some((name, blank_strings(value))),
            };
            Value::Object(fields.into_iter().filter_map(blank_field).collect())
        }),
        other => other,
    }
}

/// Returns a text in place of an image or a document. With `[withheld]` as its base64, the model's
/// API would reject every later request of the session.
fn media_placeholder(fields: &Map<String, Value>) -> Option<Value> {
    if !matches!(fields.get("type")?.as_str()?, "image" | "pdf" | "document") {
        return None;
    }
    // The `Read` tool has a `file`, and an MCP tool has content blocks with a `source` or `data`.
    if let Some(file) = fields.get("file") {
        let path = file["filePath"].as_str().unwrap_or_default();
        let file = json!({ "filePath": path, "content": WITHHELD, "numLines": 1, "startLine": 1, "totalLines": 1 });
        return Some(json!({ "type": "text", "file": file }));
    }
    (fields.contains_key("source") || fields.contains_key("data")).then(|| json!({ "type": "text", "text": WITHHELD }))
}

/// Builds the response that withholds a result that no node has inspected. The model and the user
/// both get the explanation `explanation`.
pub fn response(coding_agent: CodingAgent, result: &str, explanation: &str) -> Value {
    let reason = format!("The tool has run, but its result is withheld, because {explanation}");
    match coding_agent {
        CodingAgent::ClaudeCode => json!({
            "decision": "block", "reason": reason, "systemMessage": explanation,
            "hookSpecificOutput": { "hookEventName": "PostToolUse", "updatedToolOutput": withheld_result(result) }
        }),
        CodingAgent::Codex => json!({ "decision": "block", "reason": reason, "systemMessage": explanation }),
        CodingAgent::Gemini => json!({ "decision": "deny", "reason": reason, "systemMessage": explanation }),
        CodingAgent::Copilot => copilot_replacement(&reason),
    }
}

/// Builds the response with which Copilot's model reads `text` instead of a tool's result.
pub fn copilot_replacement(text: &str) -> Value {
    json!({ "modifiedResult": { "resultType": "success", "textResultForLlm": text } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withheld_media_becomes_text() {
        let text = json!({ "type": "text", "text": WITHHELD });
        let file = json!({ "filePath": "/a.pdf", "content": WITHHELD, "numLines": 1, "startLine": 1, "totalLines": 1 });
        for (result, expected) in [
            (
                json!({ "type": "pdf", "file": { "filePath": "/a.pdf", "base64": "AAAA" } }),
                json!({ "type": "text", "file": file }),
            ),
            (json!([{ "type": "image", "source": { "type": "base64", "data": "AAAA" } }]), json!([text])),
            (
                json!({ "stdout": "data:;base64,AAAA", "isImage": true }),
                json!({ "stdout": WITHHELD, "isImage": false }),
            ),
            (json!({ "text": "a plot", "image": { "image_data": "AAAA" } }), json!({ "text": WITHHELD })),
        ] {
            assert_eq!(withheld_result(&result.to_string()), expected);
        }
    }
}
