//! Sends every kind of decision, obligation and error through every adapter, and interprets each
//! response the way the adapter's real client does. A client must never run an action unless the
//! decision allows it.

use envoy_types::pb::envoy::service::auth::v3::CheckResponse;
use envoy_types::pb::envoy::service::auth::v3::check_response::HttpResponse;
use envoy_types::pb::envoy::service::ratelimit::v3::RateLimitResponse;

use nethical_protocol::decision::{ApprovalRef, ApprovalState, Decision, Obligation, Transform, Verdict};

use super::super::adapters::ext_mcp::{McpMessage, McpResult};
use super::envoy::{CALL, LIMIT, call, check, hits, post};
use super::*;
use crate::server::scripted::{decision, with_verdict};

/// A model of an adapter's HTTP client, with a sample request.
struct AdapterClient {
    path: &'static str,
    body: Value,
    /// `true` if the client's environment fulfils the `sandbox` obligation.
    has_sandbox: bool,
    /// `true` if the client can replace an action's arguments.
    replaces: bool,
    /// Returns `true` if the client would run the action after this response.
    allows: fn(&Response) -> bool,
}

impl AdapterClient {
    fn new(path: &'static str, body: Value, [has_sandbox, replaces]: [bool; 2], allows: fn(&Response) -> bool) -> Self {
        Self { path, body, has_sandbox, replaces, allows }
    }

    fn may_allow(&self, found: &Decision) -> bool {
        may_allow(found, self.has_sandbox, self.replaces)
    }
}

/// The test oracle. Returns `true` if the decision allows a client with these capabilities to run
/// the action. The oracle is independent of the production code.
fn may_allow(found: &Decision, has_sandbox: bool, replaces: bool) -> bool {
    let is_known = found.verdict == Verdict::Allow || !found.revision.bundle.is_empty();
    let is_met = found.obligations.iter().all(|obligation| obligation.id != "sandbox" || has_sandbox);
    let is_replaced = found.transform.as_ref().is_none_or(|new| replaces && new.path == "args");
    let is_allowed = found.allowed && matches!(found.verdict, Verdict::Allow | Verdict::Restrict);
    is_allowed && is_known && is_met && is_replaced
}

/// Returns models of the clients, based on how the real clients were observed to handle recorded
/// responses. Some clients fail open: they run the action after any response that they do not
/// understand.
fn adapter_clients() -> Vec<AdapterClient> {
    let tool = |event: &str| json!({ "hook_event_name": event, "session_id": "s", "tool_name": "Bash", "tool_input": { "command": "ls" } });
    let evaluation = json!({
        "subject": { "type": "user", "id": "ann" }, "action": { "name": "pay" }, "resource": { "type": "bill", "id": "7" }
    });
    let mut simple = evaluation.clone();
    simple["context"] = json!({ "supported_obligations": [] });
    let mut able = evaluation.clone();
    able["context"] = json!({ "supported_obligations": ["custom"] });
    let mut many = evaluation.clone();
    many["evaluations"] = json!([{}]);
    let input = json!({ "input": { "agent": "ann", "amount": 5 } });
    let inputs = json!({ "inputs": { "a": { "agent": "ann" } } });
    let prompt = json!({ "body": { "messages": [{ "role": "user", "content": "hello" }] } });
    vec![
        AdapterClient::new("/hooks/claude-code?obligations=sandbox", tool("PreToolUse"), [true, true], |answer| {
            // Claude Code ignores a hook that returns an error status, unless its `onFailure`
            // setting is `block`.
            let permission = answer.json()["hookSpecificOutput"]["permissionDecision"].clone();
            answer.status != 200 || permission.is_null() || permission == "allow"
        }),
        AdapterClient::new("/hooks/codex", tool("PreToolUse"), [false, true], |answer| {
            // The hook uses `curl --fail`, so an HTTP error status stops the tool call. Codex
            // ignores a response that it does not understand, and runs the tool.
            let output = answer.json()["hookSpecificOutput"].clone();
            let is_understood = output.as_object().is_some_and(|output| output.len() == 3);
            answer.status == 200 && !(is_understood && output["permissionDecision"] == "deny")
        }),
        AdapterClient::new("/hooks/copilot", tool("PreToolUse"), [false, true], |answer| {
            answer.status != 200 || answer.json()["permissionDecision"] != "deny"
        }),
        AdapterClient::new("/hooks/gemini", tool("BeforeTool"), [false, true], |answer| {
            answer.status == 200 && answer.json()["decision"] != "deny"
        }),
        AdapterClient::new("/access/v1/evaluation", evaluation, [false, false], |answer| {
            answer.json()["decision"] == true
        }),
        AdapterClient::new("/access/v1/evaluation", able, [true, true], |answer| answer.json()["decision"] == true),
        AdapterClient::new("/access/v1/evaluation", simple, [false, false], |answer| answer.json()["decision"] == true),
        AdapterClient::new("/access/v1/evaluations", many, [false, false], |answer| {
            answer.json()["evaluations"][0]["decision"] == true
        }),
        AdapterClient::new("/v1/data/shop/allow", input.clone(), [false, false], |answer| {
            answer.json()["result"] == true
        }),
        AdapterClient::new("/v1/data/shop", input, [false, false], |answer| answer.json()["result"]["allow"] == true),
        AdapterClient::new("/v1/batch/data/shop/allow", inputs, [false, false], |answer| {
            answer.json()["responses"]["a"]["result"] == true
        }),
        AdapterClient::new("/request", prompt.clone(), [false, true], |answer| {
            answer.status == 200 && answer.json()["action"]["status_code"].is_null()
        }),
        AdapterClient::new("/response", prompt, [false, true], |answer| {
            answer.status == 200 && answer.json()["action"]["status_code"].is_null()
        }),
    ]
}

/// Returns decisions that combine every verdict with obligations, transforms and approval states,
/// including contradictory combinations.
fn decisions() -> Vec<Decision> {
    let transform = |path: &str, value: &str| {
        Some(Transform { path: path.into(), value: value.into(), spans: vec![], spans_omitted: 0, notice: None })
    };
    let mut all = Vec::new();
    for verdict in Verdict::ALL {
        for (allowed, bundle) in [(true, "ab"), (false, "ab"), (true, "")] {
            for obligations in [&[][..], &["notify"], &["sandbox", "redact"]] {
                for transform in [None, transform("args", r#"{"a":1}"#), transform("context", "{}")] {
                    for approval in [None, Some(ApprovalState::Pending), Some(ApprovalState::Used)] {
                        let mut found = with_verdict(verdict);
                        let id = found.decision_id;
                        found.approval =
                            approval.map(|state| ApprovalRef { id, state, expires_at_ns: None, is_grantable: false });
                        found.obligations = obligations.iter().map(|id| Obligation { id: (*id).into() }).collect();
                        found.revision.bundle = bundle.into();
                        found.allowed = allowed;
                        found.transform = transform.clone();
                        all.push(found);
                    }
                }
            }
        }
    }
    all
}

#[tokio::test]
async fn clients_run_an_action_only_if_the_decision_allows_it() {
    for adapter in adapter_clients() {
        let rig = rig(Scripted::with_decisions(decisions().into_iter().map(Ok).collect())).await;
        let mut gone = 0;
        for found in decisions() {
            let answer = rig.post(adapter.path, &adapter.body).await;
            assert_eq!(
                (adapter.allows)(&answer),
                adapter.may_allow(&found),
                "{}: {found:?} became {answer:?}",
                adapter.path
            );
            gone += usize::from(adapter.may_allow(&found));
        }
        assert!(gone > 0, "{}", adapter.path);
    }
}

#[tokio::test]
async fn no_error_lets_any_client_run_an_action() {
    let faults = || Code::ALL.iter().map(|code| Err(Problem::new(*code, "nobody knows"))).collect::<Vec<_>>();
    for adapter in adapter_clients() {
        let rig = rig(Scripted::with_decisions(faults())).await;
        for code in Code::ALL {
            let answer = rig.post(adapter.path, &adapter.body).await;
            assert!(!(adapter.allows)(&answer), "{}: {code} became {answer:?}", adapter.path);
        }
    }
}

/// Calls every gRPC service with the scripted result `found`, and returns whether each client would
/// run the action. The order is: Envoy with a tool call, Envoy with an ordinary request, Envoy's
/// rate limit service, and agentgateway.
async fn goes_over_grpc(found: Result<Decision, Problem>) -> [bool; 4] {
    let script = vec![Ok(decision("")), found.clone(), found.clone(), found.clone(), found];
    let rig = rig(Scripted::with_decisions(script)).await;
    let tool = check(&rig, post(CALL, &[])).await;
    let plain = check(&rig, post("", &[])).await;
    let limit = call::<RateLimitResponse>(&rig, LIMIT, &hits("ann")).await;
    let services = vec!["shop".to_owned()];
    let method = "tools/call".to_owned();
    let content = Some(br#"{"name":"pay","arguments":{"to":"x"}}"#.to_vec());
    let passing = McpMessage { services, method, content, ..McpMessage::default() };
    let outcome = call::<McpResult>(&rig, "agentgateway.dev.ext_mcp.ExtMcp/CheckRequest", &passing).await;
    let passes = |answer: CheckResponse| {
        matches!(answer.http_response, Some(HttpResponse::OkResponse(_)))
            && answer.status.is_none_or(|status| status.code == 0)
    };
    [
        passes(tool),
        passes(plain),
        limit.is_ok_and(|answer| answer.overall_code == 1),
        outcome.is_ok_and(|outcome| outcome.error.is_none()),
    ]
}

#[tokio::test]
async fn grpc_clients_run_an_action_only_if_the_decision_allows_it() {
    for found in decisions() {
        let plain = may_allow(&found, false, false);
        let able = may_allow(&found, false, true);
        let gone = goes_over_grpc(Ok(found.clone())).await;
        assert_eq!(gone, [plain, plain, plain, able], "{found:?}");
    }
    for code in Code::ALL {
        let gone = goes_over_grpc(Err(Problem::new(*code, "nobody knows"))).await;
        assert_eq!(gone, [false; 4], "{code}");
    }
}

/// A gateway that fails open would forward the request after an error.
#[tokio::test]
async fn input_that_cannot_be_decided_gets_a_denial_instead_of_an_error() {
    let options = Options { body_bytes_max: 1_000, ..Options::default() };
    let rig = rig_with(Scripted::with_decisions(vec![Err(Problem::new(Code::NoQuorum, "no leader"))]), options).await;
    let deep = format!(r#"{{"name":"pay","arguments":{{"to":{}{}}}}}"#, "[".repeat(100), "]".repeat(100));
    let large = format!(r#"{{"name":"{}"}}"#, "x".repeat(1_000));
    let ask = async |method: &str, content: &str| {
        let content = Some(content.as_bytes().to_vec());
        let message = McpMessage { method: "tools/call".to_owned(), content, ..McpMessage::default() };
        let outcome = call::<McpResult>(&rig, &format!("agentgateway.dev.ext_mcp.ExtMcp/{method}"), &message).await;
        outcome.map(|outcome| outcome.error.is_some())
    };

    for content in [deep.as_str(), large.as_str(), r#"{"name":"pay","Name":"ls"}"#, "{"] {
        assert_eq!(ask("CheckRequest", content).await, Ok(true), "{content}");
        for path in ["/request", "/response"] {
            let answer = rig.send("POST", path, &[], format!(r#"{{"body":{content}}}"#).as_bytes()).await;
            assert_eq!((answer.status, &answer.json()["action"]["status_code"]), (200, &json!(403)), "{content}");
        }
    }
    assert_eq!(ask("CheckResponse", &deep).await, Ok(true));
    let answer = check(&rig, post(&large, &[])).await;
    assert!(matches!(answer.http_response, Some(HttpResponse::DeniedResponse(_))), "{answer:?}");

    assert_eq!(ask("CheckRequest", r#"{"name":"pay"}"#).await, Err("14".to_owned()), "an outage is still an error");
}

/// Returns a decision that has one obligation and a non-empty bundle digest.
fn with_obligation(verdict: Verdict, id: &str) -> Decision {
    let mut found = Decision { obligations: vec![Obligation { id: id.into() }], ..with_verdict(verdict) };
    found.revision.bundle = "ab".into();
    found
}

#[tokio::test]
async fn authzen_dry_runs_and_searches_permit_only_what_the_client_can_fulfil() {
    for (id, supported, is_permitted) in [
        ("sandbox", Value::Null, false),
        ("redact", Value::Null, false),
        ("notify", Value::Null, true),
        ("sandbox", json!(["custom"]), true),
    ] {
        let rig = rig(Scripted::with_decisions(vec![Ok(with_obligation(Verdict::Restrict, id)); 2])).await;
        let mut body = json!({
            "subject": { "type": "user", "id": "ann" }, "action": { "name": "pay" },
            "resource": { "type": "bill", "id": "7" }, "context": { "supported_obligations": supported }
        });
        assert_eq!(
            rig.post("/access/v1/evaluation?mode=dry_run", &body).await.json()["decision"],
            is_permitted,
            "{id}"
        );
        body["candidates"] = json!(["7"]);
        let found = rig.post("/access/v1/search/resource", &body).await.json();
        assert_eq!(found["page"]["count"], u8::from(is_permitted), "{id}: {found}");
    }
}

#[tokio::test]
async fn a_request_cannot_avoid_its_obligations_by_naming_a_tool() {
    let boxed = || Ok(with_obligation(Verdict::Restrict, "sandbox"));
    let rig = rig(Scripted::with_decisions(vec![boxed(), boxed(), Ok(decision(""))])).await;
    let headers =
        [("x-forwarded-uri", "/run"), ("x-forwarded-method", "POST"), ("mcp-method", "tools/call"), ("mcp-name", "ls")];
    assert_eq!(rig.send("GET", "/auth", &headers, b"").await.status, 403);
    assert!(rig.script.actions().iter().all(|action| action.name == "POST"), "the tool is never asked about");
}

#[tokio::test]
async fn redacted_parameters_of_other_mcp_methods_replace_the_original_ones() {
    let value = r#"{"uri":"card://***"}"#;
    let transform =
        Some(Transform { path: "args".into(), value: value.into(), spans: vec![], spans_omitted: 0, notice: None });
    let rig =
        rig(Scripted::with_decisions(vec![Ok(Decision { transform, ..with_obligation(Verdict::Restrict, "redact") })]))
            .await;
    let services = vec!["shop".to_owned()];
    let method = "resources/read".to_owned();
    let content = Some(br#"{"uri":"card://4539148803436467"}"#.to_vec());
    let passing = McpMessage { services, method, content, ..McpMessage::default() };
    let outcome = call::<McpResult>(&rig, "agentgateway.dev.ext_mcp.ExtMcp/CheckRequest", &passing).await;
    assert_eq!(outcome.ok().and_then(|outcome| outcome.mutated), Some(value.as_bytes().to_vec()));
}

#[tokio::test]
async fn claude_code_does_not_ask_at_the_terminal_about_a_call_that_must_be_redacted() {
    let mut waits = with_obligation(Verdict::Escalate, "redact");
    waits.approval = Some(ApprovalRef {
        id: waits.decision_id,
        state: ApprovalState::Pending,
        expires_at_ns: None,
        is_grantable: false,
    });
    let rig = rig(Scripted::with_decisions(vec![Ok(waits)])).await;
    let event = json!({ "hook_event_name": "PreToolUse", "tool_name": "Bash", "tool_input": { "command": "ls" } });
    let answer = rig.post("/hooks/claude-code", &event).await.json();
    assert_eq!(answer["hookSpecificOutput"]["permissionDecision"], "deny");
}
