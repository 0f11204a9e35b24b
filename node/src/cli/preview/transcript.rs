//! Turns the lines of a transcript into the events that the agent's hooks would have sent.
//!
//! Neither Claude Code nor Codex documents its format. Both write one JSON object a line. Lines of
//! other types, such as summaries and counts of tokens, have no event.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// Beginnings of texts that have the user's role, but that the agent's own program wrote.
const NOT_PROMPTS: [&str; 8] = [
    "<command-",
    "<local-command",
    "<task-notification",
    "<bash-",
    "<system-reminder",
    "<environment_context",
    "<user_instructions",
    "# AGENTS.md",
];

/// Reads one transcript.
#[derive(Default)]
pub(super) struct Reader {
    /// The first working directory.
    workspace: Option<String>,
    cwd: String,
    /// Events of the calls that have no result yet, by their ids.
    calls: BTreeMap<String, Value>,
    messages: usize,
}

impl Reader {
    /// True once a line had a message.
    pub(super) fn is_transcript(&self) -> bool {
        self.messages > 0
    }

    /// The events of the next line.
    pub(super) fn events(&mut self, line: &str) -> anyhow::Result<Vec<Value>> {
        let line: Value = serde_json::from_str(line)?;
        // Older versions of Codex write the items bare.
        let item = line.get("payload").unwrap_or(&line);
        item["cwd"].as_str().into_iter().for_each(|cwd| self.enter(cwd));
        let events = match item["type"].as_str().unwrap_or_default() {
            "user" | "assistant" => self.of_claude_code(item),
            "message" => blocks(&item["content"])
                .filter(|_| item["role"] == "user")
                .filter_map(|block| self.prompt(block))
                .collect(),
            "custom_tool_call" if item["name"] == "exec" => {
                anyhow::bail!("Codex has run a program that calls its tools, and these calls are not in the transcript")
            }
            "function_call" | "custom_tool_call" | "local_shell_call" => vec![self.call_of_codex(item)],
            "function_call_output" | "custom_tool_call_output" => {
                self.result(&item["call_id"], &item["output"], false).into_iter().collect()
            }
            _ => return Ok(Vec::new()),
        };
        self.messages += 1;
        Ok(events)
    }

    fn enter(&mut self, cwd: &str) {
        cwd.clone_into(&mut self.cwd);
        self.workspace.get_or_insert_with(|| cwd.to_owned());
    }

    fn of_claude_code(&mut self, line: &Value) -> Vec<Value> {
        let is_said = line["type"] == "user" && line["isMeta"] != true && line["isCompactSummary"] != true;
        let event = |block: &Value| match block["type"].as_str() {
            Some("tool_use") => Some(self.call(&block["id"], block["name"].as_str()?, block["input"].clone(), None)),
            Some("tool_result") => {
                let result = line.get("toolUseResult").unwrap_or(&block["content"]);
                self.result(&block["tool_use_id"], result, block["is_error"] == true)
            }
            _ if is_said => self.prompt(block),
            _ => None,
        };
        blocks(&line["message"]["content"]).filter_map(event).collect()
    }

    /// Codex tells its hooks of all its shells as `Bash`, and of a patch as a command.
    fn call_of_codex(&mut self, item: &Value) -> Value {
        let parsed = item["arguments"].as_str().map(|text| serde_json::from_str(text).unwrap_or_else(|_| text.into()));
        let args =
            parsed.or_else(|| item.get("action").cloned()).unwrap_or_else(|| json!({ "command": item["input"] }));
        let id = &item["call_id"];
        let name = item["name"].as_str().unwrap_or("shell");
        if !matches!(name, "shell" | "shell_command" | "exec_command" | "container.exec") {
            return self.call(id, name, args, None);
        }
        let command = args.get("cmd").unwrap_or(&args["command"]);
        self.call(
            id,
            "Bash",
            json!({ "command": command }),
            args["workdir"].as_str().filter(|path| !path.starts_with('.') && path.contains(['/', '\\'])),
        )
    }

    fn prompt(&mut self, block: &Value) -> Option<Value> {
        let text = block.as_str().or(block["text"].as_str())?;
        if let Some((cwd, _)) = text
            .split_once("<cwd>")
            .filter(|_| self.workspace.is_none())
            .and_then(|(_, rest)| rest.split_once("</cwd>"))
        {
            self.enter(cwd);
        }
        let is_own = NOT_PROMPTS.iter().any(|start| text.trim_start().starts_with(start));
        (!is_own).then(|| json!({ "hook_event_name": "UserPromptSubmit", "prompt": text }))
    }

    fn call(&mut self, id: &Value, tool: &str, input: Value, cwd: Option<&str>) -> Value {
        let cwd = cwd.unwrap_or(&self.cwd);
        let event = json!({ "hook_event_name": "PreToolUse", "tool_name": tool, "tool_input": input, "cwd": cwd, "workspace": self.workspace });
        self.calls.insert(id.to_string(), event.clone());
        event
    }

    fn result(&mut self, id: &Value, result: &Value, has_failed: bool) -> Option<Value> {
        let mut event = self.calls.remove(&id.to_string())?;
        let (name, field) = if has_failed { ("PostToolUseFailure", "error") } else { ("PostToolUse", "tool_response") };
        (event["hook_event_name"], event[field]) = (name.into(), result.clone());
        Some(event)
    }
}

/// The blocks of a message, or its one text.
fn blocks(content: &Value) -> impl Iterator<Item = &Value> {
    content.as_array().map_or(std::slice::from_ref(content), Vec::as_slice).iter()
}
