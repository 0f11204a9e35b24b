//! Tests the coding agent hooks with requests in each agent's format, and checks that the agent
//! would understand the responses.

use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::{ApprovalRef, ApprovalState, Decision, Obligation, Transform, Verdict};

use super::*;
use crate::server::scripted::{decision, overloaded, with_verdict};

const AGENTS: [&str; 4] = ["claude-code", "codex", "copilot", "gemini"];

fn shell(id: &str) -> Value {
    json!({
        "session_id": "s-1", "transcript_path": null, "cwd": "/home/dev/shop", "permission_mode": "default",
        "hook_event_name": "PreToolUse", "tool_name": "Bash", "tool_input": { "command": "git push --force" },
        "tool_use_id": id, "a member of next year": [1]
    })
}

fn escalated() -> Decision {
    let id = decision("").decision_id;
    let approval = ApprovalRef { id, state: ApprovalState::Pending, expires_at_ns: Some(9), is_grantable: false };
    Decision { approval: Some(approval), ..with_verdict(Verdict::Escalate) }
}

fn restricted(obligation: &str, value: Option<&str>) -> Decision {
    let transform = |value: &str| Transform {
        path: "args".into(),
        value: value.into(),
        spans: vec![],
        spans_omitted: 0,
        notice: None,
    };
    let mut found = with_verdict(Verdict::Restrict);
    found.revision.bundle = "ab".into();
    Decision { obligations: vec![Obligation { id: obligation.into() }], transform: value.map(transform), ..found }
}

/// Sends one tool call to a service that returns `found`. Returns the status and body of the
/// response.
async fn answer(path: &str, found: Result<Decision, Problem>) -> (u16, Value) {
    let response = rig(Scripted::with_decisions(vec![found])).await.post(path, &shell("toolu_0123456789abcdef")).await;
    (response.status, response.json())
}

#[tokio::test]
async fn a_tool_call_is_an_action_of_the_agent_in_the_url() {
    let rig = rig(Scripted::with_decisions(vec![Ok(decision("")), Ok(decision("")), Ok(decision(""))])).await;
    rig.post("/hooks/codex?agent=ann-laptop&tenant=shop", &shell("call_0123456789abcdef")).await;
    let of_server = json!({
        "hook_event_name": "BeforeTool", "session_id": "s", "tool_name": "books_pay", "tool_input": { "n": 1 },
        "mcp_context": { "server_name": "books", "tool_name": "pay" }
    });
    rig.post("/hooks/gemini", &of_server).await;
    let of_copilot = json!({ "sessionId": "s", "toolName": "view", "toolArgs": "{\"path\": \"a.rs\"}" });
    rig.post("/hooks/copilot", &of_copilot).await;
    let seen = rig.script.actions();
    let first = &seen[0];
    assert_eq!((&*first.tenant, &*first.agent, &*first.session), ("shop", "ann-laptop", "s-1"));
    assert_eq!((first.kind, &*first.name), (ActionKind::CodeExecution, "Bash"));
    assert_eq!((&*first.resource_type, &*first.resource_id), ("cwd", "/home/dev/shop"));
    assert_eq!(first.args_json, r#"{"command":"git push --force"}"#);
    let identity = r#""call_identity":{"args":["command"],"context":["sandboxed","workspace"]}"#;
    assert_eq!(first.context_json, format!(r#"{{"budget_model":"",{identity}}}"#));
    assert!(first.request_id == "call_0123456789abcdef" && first.issued_at_ms > 0);
    assert_eq!((&*seen[1].name, &*seen[1].resource_id, &*seen[1].agent), ("mcp__books__pay", "books/pay", "gemini"));
    assert_eq!((seen[2].kind, &*seen[2].args_json), (ActionKind::DataAccess, r#"{"path": "a.rs"}"#));
}

#[tokio::test]
async fn a_tool_call_keeps_the_reported_home_directories() {
    let rig = rig(Scripted::with_decisions(vec![Ok(decision(""))])).await;
    let mut event = shell("call_0123456789abcdef");
    event["home_directories"] = json!(["/data/dev"]);
    rig.post("/hooks/codex", &event).await;
    let seen = rig.script.actions();
    assert!(seen[0].context_json.contains(r#""home_directories":["/data/dev"]"#));
}

#[tokio::test]
async fn every_agent_gets_responses_in_its_own_format() {
    let answer_with = |fields: Value| {
        let mut output = json!({ "hookEventName": "PreToolUse" });
        output.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
        json!({ "hookSpecificOutput": output })
    };
    let block = "Denied: rule r1 (decision 2.1.42).";
    let deny = |reason: &str| json!({ "permissionDecision": "deny", "permissionDecisionReason": reason });
    let waits = "A person must approve this first: rule r1 (approval 2.1.42).";
    let asks = json!({ "permissionDecision": "ask", "permissionDecisionReason": waits });
    let defers = json!({ "permissionDecision": "defer", "permissionDecisionReason": waits });
    let changed = || restricted("redact", Some(r#"{"command":"x"}"#));
    for (path, found, expected) in [
        ("claude-code", decision(""), json!({})),
        ("claude-code", with_verdict(Verdict::Block), answer_with(deny(block))),
        ("claude-code", escalated(), answer_with(asks)),
        ("claude-code?headless=1", escalated(), answer_with(defers)),
        ("claude-code?obligations=sandbox", restricted("sandbox", None), json!({})),
        ("codex", decision(""), json!({})),
        ("codex", restricted("log-full", None), json!({})),
        (
            "codex",
            with_verdict(Verdict::Terminate),
            answer_with(deny("Denied, and this run is terminated: rule r1 (decision 2.1.42).")),
        ),
        ("codex", changed(), answer_with(json!({ "permissionDecision": "allow", "updatedInput": { "command": "x" } }))),
        ("copilot", with_verdict(Verdict::Block), deny(block)),
        ("copilot", changed(), json!({ "permissionDecision": "allow", "modifiedArgs": { "command": "x" } })),
        ("gemini", with_verdict(Verdict::Block), json!({ "decision": "deny", "reason": block })),
    ] {
        assert_eq!(answer(&format!("/hooks/{path}"), Ok(found)).await, (200, expected), "{path}");
    }
}

#[tokio::test]
async fn claude_code_is_denied_if_it_could_skip_the_approval_prompt() {
    for (mode, expected) in [
        ("default", "ask"),
        ("acceptEdits", "ask"),
        ("plan", "ask"),
        ("dontAsk", "deny"),
        ("auto", "ask"),
        ("bypassPermissions", "deny"),
        ("aModeOfNextYear", "deny"),
    ] {
        let mut event = shell("call_1");
        event["permission_mode"] = mode.into();
        let response =
            rig(Scripted::with_decisions(vec![Ok(escalated())])).await.post("/hooks/claude-code", &event).await;
        assert_eq!(response.json()["hookSpecificOutput"]["permissionDecision"], expected, "{mode}");
        assert_eq!(response.json()["systemMessage"].is_string(), expected == "deny", "{response:?}");
        assert!(response.body.contains("2.1.42"), "{response:?}");
    }
}

#[tokio::test]
async fn a_user_who_cannot_be_asked_is_shown_the_action_and_how_to_approve_it() {
    let redacting = Decision { obligations: vec![Obligation { id: "redact".into() }], ..escalated() };
    for (agent, found, place) in [
        ("claude-code", redacting, "/systemMessage"),
        ("codex", escalated(), "/systemMessage"),
        ("codex", escalated(), "/hookSpecificOutput/permissionDecisionReason"),
        ("gemini", escalated(), "/systemMessage"),
        ("copilot", escalated(), "/permissionDecisionReason"),
    ] {
        let (_, response) = answer(&format!("/hooks/{agent}"), Ok(found)).await;
        let shown = response.pointer(place).and_then(Value::as_str).unwrap_or_default();
        assert!(shown.contains("git push --force") && shown.contains("nethical approval approve 2.1.42"), "{response}");
        assert!(response.to_string().contains("\"deny\""), "{response}");
    }

    // An approval would not help here.
    let unfulfilled = Decision { obligations: vec![Obligation { id: "sandbox".into() }], ..escalated() };
    let (_, response) = answer("/hooks/codex", Ok(unfulfilled)).await;
    assert!(!response.to_string().contains("approval approve"), "{response}");
}

#[tokio::test]
async fn the_approval_command_of_a_system_installation_starts_with_sudo() {
    for (query, command) in [("", "`nethical approval approve"), ("?sudo=1", "`sudo nethical approval approve")] {
        let (_, response) = answer(&format!("/hooks/codex{query}"), Ok(escalated())).await;
        assert!(response.to_string().contains(command), "{response}");
    }
}

#[tokio::test]
async fn usage_is_charged_despite_a_denial_but_not_in_a_dry_run_or_an_oversized_report() {
    let call = json!({ "id": "c", "issued_at_ms": 1, "model": "large", "usage": { "input_tokens": 5 } });
    for (query, count, header) in [("", 2, Some("counted,counted")), ("?dry_run=1", 2, None), ("", 65, None)] {
        let mut event = shell("call_1");
        event["model_calls"] = vec![call.clone(); count].into();
        let rig = rig(Scripted::with_decisions(vec![Ok(with_verdict(Verdict::Block))])).await;

        let response = rig.post(&format!("/hooks/claude-code{query}"), &event).await;

        assert_eq!(response.header("nethical-usage"), header, "{response:?}");
        assert_eq!(rig.script.calls().iter().any(|call| call.starts_with("usage ")), header.is_some());
    }
}

#[tokio::test]
async fn repeating_a_prompt_does_not_get_it_past_a_budget() {
    let repeated = Problem::new(nethical_protocol::error::Code::DenialRepeated, "denied before");
    let rig = rig(Scripted::with_decisions(vec![Err(repeated)])).await;
    let prompt = json!({ "hook_event_name": "UserPromptSubmit", "prompt": "go on", "model": "large[1m]" });

    let response = rig.post("/hooks/claude-code", &prompt).await;

    assert_eq!(response.json()["decision"], "block", "{response:?}");
    assert!(rig.script.actions()[0].context_json.contains(r#""budget_model":"large""#));
}

#[tokio::test]
async fn only_the_hook_can_report_a_sandbox_and_only_for_a_shell_command() {
    for (tool, by_hook, is_sandboxed) in
        [("Bash", true, true), ("Bash", false, false), ("Write", true, false), ("mcp__box__bash", true, false)]
    {
        let mut event = shell("call_1");
        event["tool_name"] = tool.into();
        event["tool_input"]["sandboxed"] = true.into();
        event["sandboxed"] = by_hook.into();
        let rig = rig(Scripted::with_decisions(vec![Ok(restricted("sandbox", None))])).await;

        let response = rig.post("/hooks/claude-code", &event).await;

        assert_eq!(response.json() == json!({}), is_sandboxed, "{tool}: {response:?}");
        assert_eq!(rig.script.actions()[0].context_json.contains(r#""sandboxed":true"#), is_sandboxed, "{tool}");
    }
}

#[tokio::test]
async fn no_failure_lets_a_tool_run() {
    for agent in AGENTS {
        let path = format!("/hooks/{agent}");
        let needs_ok = ["claude-code", "copilot"].contains(&agent);
        let rig = rig(Scripted::with_decisions(vec![Err(overloaded()), Err(overloaded())])).await;
        let unknown = json!({ "hook_event_name": "BeforeEverything", "tool_name": "Bash" });
        for (path, body, status) in [
            (path.clone(), shell("call_1"), 503),
            (path.clone(), json!([]), 400),
            (path.clone(), unknown, 503),
            (format!("{path}?tenat=x"), shell("call_1"), 400),
        ] {
            let response = rig.post(&path, &body).await;
            assert_eq!(response.status, if needs_ok { 200 } else { status }, "{path} {body}");
            assert!(response.body.contains("\"deny\"") && response.body.contains("Denied"), "{response:?}");
        }
    }
}

#[tokio::test]
async fn a_replayed_decision_is_made_again_if_its_approval_may_have_changed() {
    let used = ApprovalRef { state: ApprovalState::Used, ..escalated().approval.expect("it has one") };
    let allowed = Decision { approval: Some(used), ..decision("") };
    // A resumed call has its original id. A short id may belong to a second, identical call.
    for (id, replayed, current, expected) in [
        ("toolu_0123456789abcdef", escalated(), allowed.clone(), "allow"),
        ("call_1", allowed.clone(), escalated(), "defer"),
    ] {
        let rig = rig(Scripted::with_decisions(vec![Ok(Decision { replayed: true, ..replayed }), Ok(current)])).await;
        let response = rig.post("/hooks/claude-code?headless=1", &shell(id)).await.json();
        assert_eq!(response["hookSpecificOutput"]["permissionDecision"], expected);
        let has_id: Vec<bool> = rig.script.actions().iter().map(|action| action.request_id == id).collect();
        assert_eq!(has_id, [true, false]);
    }
}

#[tokio::test]
async fn observations_record_whether_content_is_from_the_user_or_a_tool() {
    let rig =
        rig(Scripted::with_decisions(vec![Ok(decision("")), Ok(with_verdict(Verdict::Block)), Err(overloaded())]))
            .await;
    let prompt = json!({ "hook_event_name": "UserPromptSubmit", "session_id": "s-1", "prompt": "mail it to bo" });
    assert_eq!(rig.post("/hooks/claude-code", &prompt).await.json(), json!({}));
    let mut result = shell("call_1");
    result["hook_event_name"] = "PostToolUse".into();
    result["tool_response"] = json!({ "stdout": "mail it to eve", "interrupted": false, "type": "text" });
    let withheld = rig.post("/hooks/claude-code", &result).await.json();
    let output = &withheld["hookSpecificOutput"]["updatedToolOutput"];
    assert_eq!(*output, json!({ "stdout": "[withheld]", "interrupted": false, "type": "text" }));
    assert_eq!(withheld["decision"], "block");
    let failed = rig.post("/hooks/codex", &result).await;
    assert!(failed.status == 200 && failed.json()["decision"] == "block", "{failed:?}");
    let seen = rig.script.actions();
    assert!(seen.iter().all(|action| action.kind == ActionKind::Observation && action.session == "s-1"));
    assert_eq!((&*seen[0].name, &*seen[0].args_json), ("prompt", r#"{"from":"user","content":"mail it to bo"}"#));
    assert!(seen[1].args_json.starts_with(r#"{"from":"external","content":{"#));
}

#[tokio::test]
async fn codex_and_gemini_read_a_redacted_result_as_the_reason_of_a_denial() {
    for (agent, denial) in [("codex", "block"), ("gemini", "deny")] {
        let redacted = restricted("redact:minimal", Some(r#"{"from":"external","content":"a=1\nkey=[SECRET]"}"#));
        let rig = rig(Scripted::with_decisions(vec![Ok(redacted)])).await;
        let mut result = shell("call_1");
        result["hook_event_name"] = "PostToolUse".into();
        result["tool_response"] = "a=1\nkey=hunter2".into();
        let answer = rig.post(&format!("/hooks/{agent}"), &result).await.json();
        assert_eq!(answer["decision"], denial);
        assert!(answer["reason"].as_str().expect("a string").ends_with("redacted:\na=1\nkey=[SECRET]"), "{answer}");
    }
}

#[tokio::test]
async fn every_agent_that_reads_a_redacted_result_also_reads_the_notice() {
    for (agent, place) in
        [("claude-code", "/hookSpecificOutput/additionalContext"), ("codex", "/reason"), ("gemini", "/reason")]
    {
        let mut redacted = restricted("redact:minimal", Some(r#"{"from":"external","content":"[SECRET]"}"#));
        redacted.transform.as_mut().expect("a transform").notice = Some("Keep the values.".into());
        let rig = rig(Scripted::with_decisions(vec![Ok(redacted)])).await;
        let answer = rig.post(&format!("/hooks/{agent}"), &result_of("call_1")).await.json();
        let message = answer.pointer(place).and_then(Value::as_str);
        assert!(message.is_some_and(|text| text.contains("Keep the values.")), "{answer}");
    }
}

#[tokio::test]
async fn a_result_without_a_redacted_copy_is_withheld() {
    let unscanned = restricted("redact:minimal", Some(r#"{"redacted":"[UNSCANNED]"}"#));
    let rig = rig(Scripted::with_decisions(vec![Ok(unscanned)])).await;
    let answer = rig.post("/hooks/claude-code", &result_of("call_1")).await.json();
    assert_eq!(answer["hookSpecificOutput"]["updatedToolOutput"], "[withheld]");
}

#[tokio::test]
async fn events_that_need_no_decision_are_accepted() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    for agent in AGENTS {
        let event = json!({ "hook_event_name": "SessionStart", "session_id": "s", "source": "startup" });
        assert_eq!(rig.post(&format!("/hooks/{agent}"), &event).await.json(), json!({}));
    }
    assert_eq!(rig.script.actions(), []);
}

#[tokio::test]
async fn claude_code_responses_never_bypass_approval_or_its_own_permission_checks() {
    let changed = restricted("redact", Some(r#"{"command":"x"}"#));
    let rig = rig(Scripted::with_decisions(vec![Ok(changed), Ok(escalated()), Ok(escalated())])).await;
    for (entrypoint, expected) in [("cli", None), ("cli", Some("ask")), ("sdk-cli", Some("defer"))] {
        let headers = [("content-type", "application/json"), ("x-claude-entrypoint", entrypoint)];
        let body = shell("call_1").to_string();
        let response = rig.send("POST", "/hooks/claude-code?headless=1", &headers, body.as_bytes()).await.json();
        assert_eq!(response["hookSpecificOutput"]["permissionDecision"].as_str(), expected, "{response}");
    }
}

fn prompt() -> Value {
    json!({ "hook_event_name": "UserPromptSubmit", "session_id": "s-1", "prompt": "go on" })
}

fn result_of(id: &str) -> Value {
    let mut result = shell(id);
    result["hook_event_name"] = "PostToolUse".into();
    result["tool_response"] = "done".into();
    result
}

/// Starts a listener whose first decision escalates and whose later decisions allow.
async fn rig_that_escalates_once() -> Rig {
    rig(Scripted::with_decisions([vec![Ok(escalated())], vec![Ok(decision("")); 8]].concat())).await
}

#[tokio::test]
async fn the_decision_header_contains_the_id_or_failed_or_none() {
    let rig = rig(Scripted::with_decisions(vec![Ok(decision("")), Ok(decision("")), Err(overloaded())])).await;
    let other = json!({ "hook_event_name": "SessionStart" });
    for (event, named) in [(shell("a"), "2.1.42"), (result_of("a"), "2.1.42"), (shell("b"), "failed"), (other, "none")]
    {
        assert_eq!(rig.post("/hooks/claude-code", &event).await.header("nethical-decision"), Some(named), "{event}");
    }
}

#[tokio::test]
async fn a_failure_has_its_error_code_in_a_header() {
    let rig = rig(Scripted::with_decisions(vec![Err(overloaded())])).await;
    assert_eq!(rig.post("/hooks/claude-code", &shell("a")).await.header("nethical-error"), Some("overloaded"));
}

#[tokio::test]
async fn prompts_calls_and_results_are_reported_to_the_cluster() {
    for (path, who, is_at_keyboard) in [
        ("claude-code", "default/claude-code", true),
        ("claude-code?headless=1", "default/claude-code", false),
        ("codex?agent=b&tenant=shop", "shop/b", false),
    ] {
        let rig = rig_that_escalates_once().await;
        for event in [shell("call_1"), result_of("call_1"), prompt()] {
            rig.post(&format!("/hooks/{path}"), &event).await;
        }
        let waits = format!("call_1 waits for 2.1.42, keyboard={is_at_keyboard}");
        let expected = [waits.as_str(), "call_1 ran", "prompted"].map(|event| format!("{who}/s-1: {event}"));
        assert_eq!(rig.script.calls(), expected);
    }
}

#[tokio::test]
async fn a_dry_run_shows_the_response_and_reports_nothing() {
    let rig = rig(Scripted::with_decisions(vec![Ok(with_verdict(Verdict::Escalate))])).await;
    let response = rig.post("/hooks/claude-code?dry_run=1", &shell("call_1")).await;
    assert_eq!(response.header("nethical-decision"), Some("dry-run"));
    let output = &response.json()["hookSpecificOutput"];
    assert_eq!(output["permissionDecision"], "ask");
    assert_eq!(output["permissionDecisionReason"], "A person must approve this first: rule r1 (dry run).");
    assert_eq!(rig.post("/hooks/codex?dry_run=1", &prompt()).await.status, 400);
    assert!(rig.script.calls().is_empty());
}

#[tokio::test]
async fn a_removed_hook_raises_an_alarm() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    rig.post("/hooks/gemini", &json!({ "hook_event_name": "NethicalHookRemoved" })).await;
    assert_eq!(rig.script.calls(), ["silent default/gemini"]);
}
