//! Tests that budgets count the model calls in a coding agent's transcript, and stop the agent.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, binary};
use nethical_tests::shared;

fn ok(cluster: &Cluster, line: &str) -> Value {
    let (code, answer) = cluster.cli(1, &line.split(' ').collect::<Vec<_>>()).expect("the command line runs");
    assert_eq!(code, 0, "{line}: {answer}");
    answer
}

fn append(transcript: &Path, id: &str, model: &str, output: i64) {
    let usage = json!({ "input_tokens": 10_000, "output_tokens": output });
    let line = json!({ "type": "assistant", "message": { "id": id, "model": model, "usage": usage } });
    let mut file = std::fs::File::options().create(true).append(true).open(transcript).expect("a file");
    writeln!(file, "{line}").expect("written");
}

fn answer_of(hook: Child) -> Value {
    let output = hook.wait_with_output().expect("it ends");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn a_coding_agent_is_charged_once_and_stopped_until_its_budget_is_raised() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put studio");
    ok(cluster, "limit set studio tools --budget 1 --unit usd --window 3650d --key agent");
    let key = ok(cluster, "key create studio-hook --role agent --agent claude-code --tenant studio");
    let home = tempfile::tempdir().expect("a directory");
    let transcript = home.path().join("session.jsonl");
    let start = |name: &str, options: &[&str]| {
        let mut event = json!({ "hook_event_name": name, "session_id": "s", "transcript_path": transcript });
        if name == "PreToolUse" {
            event["tool_name"] = "Bash".into();
            event["tool_input"] = json!({ "command": "ls" });
        } else if name == "UserPromptSubmit" {
            event["prompt"] = "Continue.".into();
        }
        let mut command = Command::new(binary());
        command.args(["hook", "run", "claude-code", "--token-variable", "KEY", "--endpoint", &cluster.http(1)]);
        command.args(options).env_clear().env("HOME", home.path()).env("KEY", key["key"].as_str().expect("a key"));
        let mut hook = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        hook.stdin.take().expect("piped").write_all(event.to_string().as_bytes()).expect("written");
        hook
    };
    let hook = |name: &str| answer_of(start(name, &[]));
    let spent = || ok(cluster, "limit usage studio claude-code")[0]["spent"].clone();

    // The model costs 3 and 15 dollars per million tokens. The second line replaces the first.
    append(&transcript, "m1", "claude-sonnet-4-5", 5);
    append(&transcript, "m1", "claude-sonnet-4-5", 2_000);
    let parallel: Vec<Child> = (0..3).map(|_| start("Stop", &[])).collect();
    for answer in parallel.into_iter().map(answer_of) {
        assert!(answer["decision"].is_null(), "{answer}");
    }
    assert_eq!(hook("Stop"), json!({}));
    assert_eq!(spent(), 60_000);

    // Naming the tenant selects a new state file, so the transcript is read again. The key still decides
    // which agent is charged.
    append(&transcript, "m2", "claude-sonnet-4-5", -2_000);
    append(&transcript, "m3", "homegrown", 10);
    let answer = answer_of(start("Stop", &["--tenant", "studio", "--agent", "colleague"]));
    let message = answer["systemMessage"].as_str().unwrap_or_default();
    assert!(message.contains("negative") && message.contains("has no price"), "{answer}");
    assert_eq!(spent(), 60_000);

    append(&transcript, "m4", "claude-sonnet-4-5", 62_000);
    let denial = hook("PreToolUse");
    assert!(denial["hookSpecificOutput"]["permissionDecision"] == "deny" && denial["continue"] == false, "{denial}");
    assert!(denial["stopReason"].as_str().is_some_and(|reason| reason.contains("limit set studio tools")), "{denial}");
    assert_eq!(hook("UserPromptSubmit")["decision"], "block");
    assert_eq!(hook("Stop"), json!({}));
    assert_eq!(spent(), 1_020_000);

    ok(cluster, "limit set studio tools --budget 2 --unit usd --window 3650d --key agent");
    assert_eq!(hook("UserPromptSubmit"), json!({}));
}
