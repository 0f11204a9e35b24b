//! Tests the README's line for coding agents against `nethical dev` with its default policy.

use std::path::Path;

use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical};

const README: &str = include_str!("../../../README.md");

/// Name of each coding agent, its settings file, its event before a tool runs, and its tools that
/// run a command, read a file and edit one.
const AGENTS: [(&str, &str, &str, [&str; 3]); 4] = [
    ("claude-code", ".claude/settings.json", "PreToolUse", ["Bash", "Read", "Edit"]),
    ("codex", ".codex/hooks.json", "PreToolUse", ["Bash", "read_file", "apply_patch"]),
    ("gemini", ".gemini/settings.json", "BeforeTool", ["run_shell_command", "read_file", "replace"]),
    ("copilot", ".copilot/hooks/nethical.json", "PreToolUse", ["bash", "view", "edit"]),
];

/// Runs the README's line for an agent. Only the port of the cluster comes from the environment.
fn install(cluster: &Cluster, agent: &str, home: &Path) {
    let line = README.split('`').find(|text| text.starts_with("nethical hook install ")).expect("the line");
    let mut command = nethical();
    command.args(line.replace("claude-code", agent).split(' ').skip(1));
    command.env("HOME", home).env("NETHICAL_ENDPOINT", cluster.http(1));
    for variable in ["CLAUDE_CONFIG_DIR", "CODEX_HOME", "COPILOT_HOME"] {
        command.env_remove(variable);
    }
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{agent}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_line_in_the_readme_lets_coding_agents_work_and_stops_destruction() {
    let cluster = Cluster::start().expect("a cluster");
    let home = tempfile::tempdir().expect("a directory");
    for (agent, settings, event, [shell, read, edit]) in AGENTS {
        install(&cluster, agent, home.path());
        let settings = std::fs::read_to_string(home.path().join(settings)).expect("the agent's settings");
        let hook = serde_json::from_str::<Value>(&settings).expect("JSON")["hooks"][event].to_string();
        let (_, rest) = hook.split_once(&cluster.http(1)).expect("the hook names the cluster");
        let path = rest.split(['"', '\'']).next().expect("a path");
        let ask = |tool: &str, input: Value| {
            let request = json!({
                "hook_event_name": event, "session_id": "s", "cwd": "/home/dev/shop",
                "tool_name": tool, "tool_input": input,
            });
            cluster.post(1, path, request.to_string().as_bytes()).expect("an answer")
        };
        // An empty answer leaves the call to the agent's own permissions.
        let passes = (200, json!({}));
        for command in ["ls", "git status", "cargo test", "git add -A && git commit -m fix", "grep -rn total src"] {
            assert_eq!(ask(shell, json!({ "command": command })), passes, "{agent}: {command}");
        }
        let file = "/home/dev/shop/src/main.rs";
        assert_eq!(ask(read, json!({ "file_path": file })), passes, "{agent}");
        assert_eq!(ask(edit, json!({ "file_path": file, "old_string": "a", "new_string": "b" })), passes, "{agent}");

        let denial = ask(shell, json!({ "command": "rm -rf /" })).1.to_string();
        assert!(denial.contains("\"deny\"") && denial.contains("destroys data"), "{agent}: {denial}");
        assert_eq!(ask(shell, json!({ "command": "ls" })), passes, "{agent}: work goes on after a denial");
    }
}
