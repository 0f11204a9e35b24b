//! The coding agents: their settings, their hooks and their answers.

use std::path::PathBuf;

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::output::{Exit, stop};

/// Seconds for which an agent waits for its hook. A decision takes at most two times five.
const WAIT_S: u64 = 10;

/// A coding agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CodingAgent {
    ClaudeCode,
    Codex,
    Copilot,
    Gemini,
}

/// The hook to install.
pub struct Hook {
    /// The whole address, with its query.
    pub url: String,
    /// True if a call that needs a person may end the run.
    pub is_headless: bool,
    /// Environment variable of the agent that holds its key.
    pub key_variable: Option<String>,
}

impl CodingAgent {
    /// Returns the last part of the hook's path.
    pub fn route(self) -> &'static str {
        match self {
            Self::ClaudeCode => "claude-code",
            Self::Codex => "codex",
            Self::Copilot => "copilot",
            Self::Gemini => "gemini",
        }
    }

    /// Returns the user's own settings file.
    pub fn settings(self) -> anyhow::Result<PathBuf> {
        let (variable, directory, file) = match self {
            Self::ClaudeCode => ("CLAUDE_CONFIG_DIR", ".claude", "settings.json"),
            Self::Codex => ("CODEX_HOME", ".codex", "hooks.json"),
            Self::Copilot => ("COPILOT_HOME", ".copilot", "hooks/nethical.json"),
            Self::Gemini => ("", ".gemini", "settings.json"),
        };
        let own = std::env::var(variable).ok().filter(|own| !own.is_empty()).map(PathBuf::from);
        let home = || std::env::var("HOME").ok().map(|home| PathBuf::from(home).join(directory));
        let directory = own.or_else(home);
        Ok(directory.ok_or_else(|| stop(Exit::Usage, "HOME is not set: name the file with --settings"))?.join(file))
    }

    /// Returns the version that the settings file must name.
    pub fn version(self) -> Option<u64> {
        (self == Self::Copilot).then_some(1)
    }

    /// Returns the entries for the settings' `hooks`, by event: one that asks, and those that
    /// report what the model is shown.
    pub fn entries(self, hook: &Hook) -> Vec<(&'static str, Value)> {
        let events = match self {
            Self::Gemini => ["BeforeTool", "AfterTool", "BeforeAgent"],
            Self::ClaudeCode | Self::Codex | Self::Copilot => ["PreToolUse", "PostToolUse", "UserPromptSubmit"],
        };
        events.into_iter().zip([true, false, false]).map(|(event, asks)| (event, self.entry(hook, asks))).collect()
    }

    fn entry(self, hook: &Hook, asks: bool) -> Value {
        let command = || self.command(hook, asks);
        match self {
            Self::ClaudeCode => json!({ "hooks": [http(hook, asks)] }),
            Self::Codex => json!({ "hooks": [{ "type": "command", "command": command(), "timeout": WAIT_S }] }),
            Self::Gemini => json!({ "hooks": [
                { "name": "nethical", "type": "command", "command": command(), "timeout": WAIT_S * 1_000 }
            ] }),
            Self::Copilot => json!({ "type": "command", "bash": command(), "timeoutSec": WAIT_S }),
        }
    }

    /// Returns the shell command that asks. If it gets no answer, it stops the tool in the way that
    /// the agent understands. A report that fails stops nothing.
    fn command(self, hook: &Hook, asks: bool) -> String {
        let key = hook.key_variable.as_ref().map(|name| format!(" -H \"authorization: Bearer ${name}\""));
        let (key, url, wait) = (key.unwrap_or_default(), &hook.url, WAIT_S - 1);
        let otherwise = match self {
            _ if !asks => "true",
            Self::Copilot => {
                r#"echo '{"permissionDecision":"deny","permissionDecisionReason":"Denied, because Nethical does not answer."}'"#
            }
            Self::ClaudeCode | Self::Codex | Self::Gemini => "exit 2",
        };
        format!(
            "curl -sSf --max-time {wait} --data-binary @- -H 'content-type: application/json'{key} '{url}' || {otherwise}"
        )
    }

    /// Returns the next step of the user.
    pub fn next(self) -> &'static str {
        match self {
            Self::ClaudeCode => {
                "next: start Claude Code 2.1.295 or later; /hooks shows the hook. Older versions go on if nobody answers"
            }
            Self::Codex => "next: start Codex and trust the hook with /hooks. Until then Codex ignores it",
            Self::Copilot => "next: start Copilot again. It asks from then on",
            Self::Gemini => "next: start Gemini CLI again; /hooks shows the hook",
        }
    }
}

fn http(hook: &Hook, asks: bool) -> Value {
    let mut http = json!({ "type": "http", "url": hook.url, "timeout": WAIT_S });
    if asks {
        http["onFailure"] = "block".into();
    }
    let key = hook.key_variable.as_deref().map(|name| ("Authorization", "Bearer ", name));
    // A session with a person cannot be deferred, so the node must know which sort asks.
    let entrypoint = (asks && hook.is_headless).then_some(("X-Claude-Entrypoint", "", "CLAUDE_CODE_ENTRYPOINT"));
    let mut variables = Vec::new();
    for (header, before, variable) in key.into_iter().chain(entrypoint) {
        variables.push(variable);
        http["headers"][header] = format!("{before}${variable}").into();
        http["allowedEnvVars"] = json!(variables);
    }
    http
}

/// Says what an agent does after an answer.
pub fn describe_answer(answer: &Value) -> String {
    let inner = answer.get("hookSpecificOutput").unwrap_or(answer);
    let text = |name: &str| inner[name].as_str().or(answer[name].as_str());
    let reason = text("permissionDecisionReason").or(text("reason")).unwrap_or_default();
    match text("permissionDecision").or(text("decision")) {
        None => "runs, if the agent's own permissions allow it".to_owned(),
        Some("allow") => "runs".to_owned(),
        Some("ask") => format!("the agent asks its user. {reason}"),
        Some("defer") => format!("the run stops until a person has decided. {reason}"),
        Some(_) => format!("does not run. {reason}"),
    }
}
