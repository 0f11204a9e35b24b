//! The supported coding agents, with the location of their settings and the formats of their hook
//! entries and responses.

use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::output::{Exit, exit_error};

/// How long a coding agent waits for its hook, in seconds.
pub const HOOK_TIMEOUT_S: u64 = 10;
/// The reason for a denial if the hook's program is missing or crashes, for example because the settings
/// were copied from another machine. It is put in single quotes, so it must contain none.
const HOOK_FAILED_REASON: &str = "Denied, because the Nethical hook failed or is not installed for this user. Run \
    `nethical hook install` in a terminal, or remove the hook from the settings of this agent.";

/// A supported coding agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CodingAgent {
    ClaudeCode,
    Codex,
    Copilot,
    Gemini,
}

impl CodingAgent {
    /// Returns the agent's name as it appears in the hook's URL path, `/hooks/<name>`.
    pub fn name(self) -> &'static str {
        match self {
            Self::ClaudeCode => "claude-code",
            Self::Codex => "codex",
            Self::Copilot => "copilot",
            Self::Gemini => "gemini",
        }
    }

    /// Returns the path of the agent's user-level settings file.
    pub fn settings_path(self) -> anyhow::Result<PathBuf> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let (configured, default_name, file) = match self {
            Self::ClaudeCode => (variable("CLAUDE_CONFIG_DIR"), ".claude", "settings.json"),
            Self::Codex => (variable("CODEX_HOME"), ".codex", "hooks.json"),
            Self::Copilot => (variable("COPILOT_HOME"), ".copilot", "hooks/nethical.json"),
            // This variable replaces the home directory, and not the settings directory.
            Self::Gemini => (variable("GEMINI_CLI_HOME").map(|home| home.join(".gemini")), ".gemini", "settings.json"),
        };
        let Some(directory) = configured.or_else(|| Some(variable("HOME")?.join(default_name))) else {
            return Err(exit_error(Exit::Usage, "HOME is not set; specify the file with --settings"));
        };
        Ok(directory.join(file))
    }

    /// Returns the path of the machine-wide settings file on Linux, which overrides user and
    /// project settings.
    ///
    /// # Errors
    /// Fails with exit code 2 if managed settings are not supported for this agent.
    pub fn managed_settings_path(self) -> anyhow::Result<PathBuf> {
        match self {
            Self::ClaudeCode => Ok("/etc/claude-code/managed-settings.json".into()),
            Self::Codex => Ok("/etc/codex/hooks.json".into()),
            Self::Gemini => Ok("/etc/gemini-cli/settings.json".into()),
            Self::Copilot => Err(exit_error(Exit::Usage, "--system supports only claude-code, codex and gemini")),
        }
    }

    /// Returns `true` if the agent appears to be installed: its settings directory exists, or its
    /// program is on the `PATH`.
    pub fn is_installed(self) -> bool {
        // `depth` is the number of levels from the settings file up to the agent's own directory.
        let (program, depth) = match self {
            Self::ClaudeCode => ("claude", 1),
            Self::Copilot => (self.name(), 2),
            Self::Codex | Self::Gemini => (self.name(), 1),
        };
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_on_path = std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
        is_on_path
            || self.settings_path().is_ok_and(|file| {
                file.ancestors().nth(depth).is_some_and(|settings_directory| settings_directory.is_dir())
            })
    }

    /// Returns `true` if the hook counts the agent's spend from its transcripts.
    pub fn reports_usage(self) -> bool {
        matches!(self, Self::ClaudeCode | Self::Codex)
    }

    /// Returns the `version` value that the agent requires in its settings file, if any.
    pub fn settings_version(self) -> Option<u64> {
        (self == Self::Copilot).then_some(1)
    }

    /// Returns the entries to add under `hooks` in the settings file, each with its event name. The
    /// first entry requests a decision before a tool call. The other entries send tool output and
    /// prompts to the cluster, which inspects them, or report the spend of a turn's final answer.
    /// All entries run the shell command `command`.
    pub fn hook_entries(self, command: &str) -> Vec<(&'static str, Value)> {
        let events: &[&'static str] = match self {
            Self::ClaudeCode => &[
                "PreToolUse",
                "PostToolUse",
                "PostToolUseFailure",
                "UserPromptSubmit",
                "Stop",
                "SubagentStop",
                "SessionEnd",
            ],
            Self::Codex => &["PreToolUse", "PostToolUse", "UserPromptSubmit", "Stop", "SubagentStop"],
            Self::Copilot => &["PreToolUse", "PostToolUse", "UserPromptSubmit"],
            Self::Gemini => &["BeforeTool", "AfterTool", "BeforeAgent"],
        };
        let entry = |(index, event): (usize, &&'static str)| (*event, self.hook_entry(command, index == 0));
        events.iter().enumerate().map(entry).collect()
    }

    /// Builds one hook entry. If `fails_closed` is set, the entry fails closed: it denies the tool
    /// call if the hook's program is missing or crashes.
    fn hook_entry(self, command: &str, fails_closed: bool) -> Value {
        let command = match self {
            _ if !fails_closed => format!("{command} || true"),
            Self::Copilot => {
                format!("{command} || echo '{}'", self.denial_response(HOOK_FAILED_REASON))
            }
            // An agent may use the user's login shell, and fish has no `{ …; }` before version 4.1.
            Self::ClaudeCode | Self::Codex | Self::Gemini => {
                format!("{command} && exit 0; echo '{HOOK_FAILED_REASON}' >&2; exit 2")
            }
        };
        match self {
            Self::ClaudeCode if fails_closed => {
                json!({
                    "hooks": [
                        { "type": "command", "command": command, "timeout": HOOK_TIMEOUT_S, "onFailure": "block" }
                    ]
                })
            }
            Self::ClaudeCode | Self::Codex => {
                json!({ "hooks": [{ "type": "command", "command": command, "timeout": HOOK_TIMEOUT_S }] })
            }
            Self::Gemini => json!({ "hooks": [
                { "name": "nethical", "type": "command", "command": command, "timeout": HOOK_TIMEOUT_S * 1_000 }
            ] }),
            Self::Copilot => json!({ "type": "command", "bash": command, "timeoutSec": HOOK_TIMEOUT_S }),
        }
    }

    /// Builds the response that denies a tool call, in this agent's format.
    pub fn denial_response(self, reason: &str) -> Value {
        match self {
            Self::ClaudeCode | Self::Codex => json!({ "hookSpecificOutput": {
                "hookEventName": "PreToolUse", "permissionDecision": "deny", "permissionDecisionReason": reason
            } }),
            Self::Copilot => json!({ "permissionDecision": "deny", "permissionDecisionReason": reason }),
            Self::Gemini => json!({ "decision": "deny", "reason": reason }),
        }
    }

    /// Returns the instruction to show the user after the hook is installed.
    pub fn next_step(self) -> &'static str {
        match self {
            Self::ClaudeCode => "next: start Claude Code; /hooks shows the hook",
            Self::Codex => "next: start Codex, and trust the hook when it asks. Until then Codex ignores it",
            Self::Copilot => "next: restart Copilot to activate the hook",
            Self::Gemini => "next: restart Gemini CLI; /hooks shows the hook",
        }
    }
}

/// Returns the message for the model or the user in a hook response, if there is one.
pub fn response_reason(response: &Value) -> Option<&str> {
    let specific = response.get("hookSpecificOutput").unwrap_or(response);
    specific["permissionDecisionReason"].as_str().or(response["reason"].as_str()).or(response["systemMessage"].as_str())
}

/// Describes what a coding agent does when it receives this hook response.
pub fn describe_response(response: &Value) -> String {
    let specific = response.get("hookSpecificOutput").unwrap_or(response);
    let text = |name: &str| specific[name].as_str().or(response[name].as_str());
    let reason = response_reason(response).unwrap_or_default();
    match text("permissionDecision").or(text("decision")) {
        None => "runs, if the agent's own permissions allow it".to_owned(),
        Some("allow") => "runs".to_owned(),
        Some("ask") => format!("the agent asks its user. {reason}"),
        Some("defer") => format!("the run stops until a person has decided. {reason}"),
        Some(_) => format!("does not run. {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the hook entry at index `index` with a binary that does not exist, and returns whether
    /// the entry denies the tool call. A denial must name the installer.
    fn stops_without_program(coding_agent: CodingAgent, index: usize) -> bool {
        let (_, entry) = &coding_agent.hook_entries("/missing/nethical")[index];
        let command = entry["bash"].as_str().or(entry["hooks"][0]["command"].as_str()).expect("a command");
        let output = std::process::Command::new("sh").args(["-c", command]).output().expect("a shell");
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let is_denied = output.status.code() == Some(2) || stdout.contains(r#""deny""#);
        assert!(!is_denied || format!("{stdout}{stderr}").contains("`nethical hook install`"), "{output:?}");
        is_denied
    }

    #[test]
    fn a_missing_binary_denies_tool_calls_but_does_not_block_reports() {
        for &coding_agent in CodingAgent::value_variants() {
            assert!(stops_without_program(coding_agent, 0), "{coding_agent:?}");
            assert!(!stops_without_program(coding_agent, 1), "{coding_agent:?}");
        }
    }

    #[test]
    fn claude_code_reports_the_output_of_tools_that_fail() {
        assert!(CodingAgent::ClaudeCode.hook_entries("x").iter().any(|(event, _)| *event == "PostToolUseFailure"));
    }
}
