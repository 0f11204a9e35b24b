//! Tests the `nethical hook install` command from the README, both against `nethical dev` with its
//! default policy and against the local node that the command sets up.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical, pause};
use nethical_tests::turn::ClusterPermit;

const README: &str = include_str!("../../../README.md");

/// For each coding agent: its name, its settings file, the event that it sends before a tool runs,
/// and the names of its tools for running a command, reading a file and editing a file.
const AGENTS: [(&str, &str, &str, [&str; 3]); 4] = [
    ("claude-code", ".claude/settings.json", "PreToolUse", ["Bash", "Read", "Edit"]),
    ("codex", ".codex/hooks.json", "PreToolUse", ["Bash", "read_file", "apply_patch"]),
    ("gemini", ".gemini/settings.json", "BeforeTool", ["run_shell_command", "read_file", "replace"]),
    ("copilot", ".copilot/hooks/nethical.json", "PreToolUse", ["bash", "view", "edit"]),
];

/// A simulated user who has a temporary home directory and no service manager.
struct User(tempfile::TempDir);

impl User {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn home(&self) -> &Path {
        self.0.path()
    }

    fn start(&self, command: &mut Command, input: &str) -> Output {
        command.env_clear().env("HOME", self.home()).env("PATH", self.home());
        // `CLAUDECODE` tells the CLI that a coding agent is running it. The CLI then refuses
        // changes immediately instead of waiting for confirmation on a terminal.
        command.env("CLAUDECODE", "1").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("written");
        child.wait_with_output().expect("it ends")
    }

    fn run(&self, line: &str) -> Output {
        self.start(nethical().args(line.split(' ')), "")
    }

    fn succeed(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs the hook that a settings file configures for `event`, in the same way as the coding
    /// agent would.
    fn hook(&self, settings: &str, event: &str, tool: &str, input: Value) -> Value {
        let settings = std::fs::read_to_string(self.home().join(settings)).expect("the agent's settings");
        let entry = serde_json::from_str::<Value>(&settings).expect("JSON")["hooks"][event][0].take();
        let command = entry["bash"].as_str().or(entry["hooks"][0]["command"].as_str()).expect("a command");
        let event = json!({
            "hook_event_name": event, "session_id": "s", "cwd": "/home/dev/shop",
            "tool_name": tool, "tool_input": input, "tool_use_id": "call_1",
        });
        let output = self.start(Command::new("/bin/sh").args(["-c", command]), &event.to_string());
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

impl Drop for User {
    /// Stops the local node, in case the test failed and left it running.
    fn drop(&mut self) {
        self.run("hook uninstall");
    }
}

/// Returns the arguments of the `nethical hook install` command in the README.
fn readme_line() -> &'static str {
    let line = README.split('`').find(|text| text.starts_with("nethical hook install")).expect("the line");
    line.trim_start_matches("nethical ")
}

#[test]
fn the_readme_command_lets_coding_agents_work_and_blocks_destructive_calls() {
    let cluster = Cluster::start().expect("a cluster");
    let user = User::new();
    for (agent, settings, event, [shell, read, edit]) in AGENTS {
        user.succeed(&format!("{} {agent} --endpoint http://127.0.0.1:1,{}", readme_line(), cluster.http(1)));
        let ask = |tool: &str, input: Value| user.hook(settings, event, tool, input);
        // If the hook returns an empty response, the coding agent applies its own permission
        // settings.
        let passes = json!({});
        for command in ["ls", "git status", "cargo test", "git add -A && git commit -m fix", "grep -rn total src"] {
            assert_eq!(ask(shell, json!({ "command": command })), passes, "{agent}: {command}");
        }
        let file = "/home/dev/shop/src/main.rs";
        assert_eq!(ask(read, json!({ "file_path": file })), passes, "{agent}");
        assert_eq!(ask(edit, json!({ "file_path": file, "old_string": "a", "new_string": "b" })), passes, "{agent}");

        let denial = ask(shell, json!({ "command": "rm -rf /" })).to_string();
        assert!(denial.contains("\"deny\"") && denial.contains("destroy data"), "{agent}: {denial}");
        assert_eq!(ask(shell, json!({ "command": "ls" })), passes, "{agent}: work goes on after a denial");
    }
}

#[test]
fn a_result_closes_its_approval_even_if_it_reaches_another_node() {
    let cluster = Cluster::start().expect("a cluster");
    let send = |node: u16, name: &str| {
        let event = json!({
            "hook_event_name": name, "session_id": "s", "cwd": "/home/dev/shop", "tool_name": "Bash",
            "tool_input": { "command": "git push --force" }, "tool_use_id": "toolu_0123456789abcdef",
        });
        cluster.post(node, "/hooks/claude-code", event.to_string().as_bytes()).expect("an answer").1
    };
    assert_eq!(send(1, "PreToolUse")["hookSpecificOutput"]["permissionDecision"], "ask");
    send(2, "PostToolUse");
    let list = cluster.get(3, "/v1/approvals").expect("a list");
    assert_eq!(list["approvals"][0]["state"], "closed", "{list}");
}

#[test]
#[ignore = "slow: waits for an alarm, and needs the port of the laptop node"]
fn slow_one_command_sets_up_a_node_that_the_agent_can_query_but_not_administer() {
    assert!(std::net::TcpStream::connect("127.0.0.1:8601").is_err(), "stop your own laptop node for this test");
    let _turn = ClusterPermit::take();
    let user = User::new();
    let settings = AGENTS[0].1;
    std::fs::create_dir(user.home().join(".claude")).expect("made");
    let shell = |event: &str, command: &str| user.hook(settings, event, "Bash", json!({ "command": command }));
    let push = |event: &str| shell(event, "git push --force")["hookSpecificOutput"]["permissionDecision"].take();
    let approvals = |state: &str| -> Value {
        let list = user.succeed(&format!("approval list --state {state} -o json"));
        serde_json::from_str::<Value>(&list).expect("JSON")["approvals"].take()
    };
    user.succeed(readme_line());
    let rule = r#"@id("no-helm") forbid (principal, action, resource) when { context.programs.contains("helm") };"#;
    let own = user.home().join("own.cedar");
    std::fs::write(&own, rule).expect("written");
    let token = std::fs::read_to_string(user.home().join(".local/share/nethical/laptop/admin-token")).expect("a token");
    user.succeed(&format!("policy put {} --activate --token {}", own.display(), token.trim()));
    assert!(user.succeed(readme_line()).contains("nothing to change"));
    let rules = user.succeed("policy show --effective");
    assert!(rules.contains("no-helm") && rules.contains("never-destroy"), "{rules}");
    user.succeed("doctor");

    assert_eq!(push("PreToolUse"), "ask");
    let id = approvals("pending")[0]["id"].as_str().expect("an id").to_owned();
    assert_eq!(user.run(&format!("approval approve {id} --approver ann")).status.code(), Some(3));
    push("PostToolUse");
    assert_eq!(approvals("closed")[0]["id"], id.as_str());
    assert_eq!(push("PreToolUse"), "ask", "a forged result grants nothing");

    let installed = std::fs::read_to_string(user.home().join(settings)).expect("the settings");
    std::fs::write(user.home().join(settings), "{}").expect("written");
    let begun = Instant::now();
    while !user.succeed("stats alarms").contains("hook-bypassed") {
        assert!(begun.elapsed() < Duration::from_secs(60), "the node did not detect the removed hook");
        pause(Duration::from_millis(500));
    }
    assert_eq!(user.run("doctor").status.code(), Some(10));

    user.succeed("hook uninstall");
    std::fs::write(user.home().join(settings), installed).expect("written");
    let denial = shell("PreToolUse", "ls").to_string();
    assert!(denial.contains("\"deny\"") && denial.contains("nethical hook install claude-code"), "{denial}");
    user.succeed(readme_line());
    assert_eq!(shell("PreToolUse", "ls"), json!({}));
}
