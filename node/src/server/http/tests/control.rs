//! Tests that the administration, audit and health routes pass their requests to the service.

use nethical_protocol::status::ReadyCheck;

use super::*;

/// The expected service call for a signing key rotation.
const ROTATED: &str = "RotateKeys RotateSpec { reason: \"yearly\", overlap_s: Some(60), node: None }";

fn limit() -> Value {
    json!({
        "id": "per-minute", "tenant": "t", "kind": "rate", "amount": 60, "period_s": 60, "burst": 10, "key": ["agent"]
    })
}

#[tokio::test]
async fn every_control_route_calls_the_service() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let cases = [
        (
            "PUT",
            "/v1/tenants/t",
            json!({ "placement": "single", "storage_redaction": "standard", "detectors_off": ["ip"], "sla": { "p95_ms": 150 }, "privacy_mode": "differential", "retention": { "routine": "30d" }, "text_search": true, "tier_ages": { "hot": "1d", "warm": "forever" }, "time_zone": "Asia/Tokyo" }),
            "PutTenant placement: Some(Single), home: None, pending_home: None, agent_homes: None, pending_agent_homes: None, mode: None, storage_redaction: Some(Standard), detectors_off: Some([\"ip\"]), sla: Some(SlaTargets { availability_ppm: 999000, p95_ms: 150, p99_ms: 500 }), privacy_mode: Some(Differential), retention: Some(RetentionSpec { routine: Some(Age(2592000)), notable: None, administrative: None }), text_search: Some(true), tier_ages: Some(TierAges { hot: Some(Age(86400)), warm: Some(Age(18446744073709551615)) }), time_zone: Some(\"Asia/Tokyo\"), tool_aliases: None, session_idle_s: None, large_amount: None }",
        ),
        ("GET", "/v1/tenants", Value::Null, "ListTenants"),
        ("PUT", "/v1/limits", limit(), "PutLimit per-minute"),
        ("GET", "/v1/limits", Value::Null, "ListLimits tenant: None"),
        ("GET", "/v1/limits?tenant=a%20b", Value::Null, "ListLimits tenant: Some(\"a b\")"),
        ("DELETE", "/v1/limits/t/per%2Fminute", Value::Null, "RemoveLimit tenant: \"t\", id: \"per/minute\""),
        (
            "GET",
            "/v1/limits/usage?tenant=t&agent=a&user=u",
            Value::Null,
            "GetLimitUsage tenant: \"t\", agent: \"a\", user: \"u\"",
        ),
        ("GET", "/v1/quarantine-rules", Value::Null, "ListQuarantineRules"),
        (
            "PUT",
            "/v1/quarantine-rules",
            json!({ "rules": [{ "when": "elevated", "actions": 3, "ttl_s": 60 }] }),
            "PutQuarantineRules QuarantineSpec { tenant: \"\", rules: [QuarantineRule { when: Elevated { actions: 3 }, effect: Block, ttl_s: 60 }] }",
        ),
        ("GET", "/v1/policy", Value::Null, "GetPolicy"),
        ("GET", "/v1/agents/t/a%C3%A9", Value::Null, "GetAgent tenant: \"t\", agent: \"aé\""),
        (
            "POST",
            "/v1/agents/t/a/quarantine",
            json!({
                "reason": "odd", "ttl_s": 5, "effect": "restrict", "approvers": 2, "by": "ben", "allow_unmatched": true
            }),
            "QuarantineAgent reason: \"odd\", ttl_s: 5, effect: Restrict, approvers: 2, approver_names: [], approver: \"\", by: \"ben\", allow_unmatched: true",
        ),
        (
            "POST",
            "/v1/agents/t/a/release",
            json!({ "approver": "ann" }),
            "ReleaseAgent approver: \"ann\", by: \"\", allow_unmatched: false",
        ),
        (
            "GET",
            "/v1/audit/entries?tenant=t&agent=a&from=1970-01-01T00:00:01Z&to=2000000000&risk_min=7&text=refund%20now&order=asc&limit=9",
            Value::Null,
            "ListEntries EntryQuery { group: None, tenant: Some(\"t\"), home: None, agent: Some(\"a\"), session: None, tool: None, from_ns: Some(1000000000), to_ns: Some(2000000000), verdict: None, risk_min: Some(7), risk_max: None, rule: None, kind: None, text: Some(\"refund now\"), user: None, observed: false, estimated: false, order: Some(\"asc\"), cursor: None, limit: Some(9), from_end: false, cursors: false, effective_before_ns: None }",
        ),
        (
            "GET",
            "/v1/audit/entries?from=1970-01-02&to=1970-01-02T00:00%2B01:00",
            Value::Null,
            "ListEntries EntryQuery { group: None, tenant: None, home: None, agent: None, session: None, tool: None, from_ns: Some(86400000000000), to_ns: Some(82800000000000),",
        ),
        ("GET", "/v1/audit/receipts/2.1.42", Value::Null, "GetReceipt leaf_index: 42"),
        ("GET", "/v1/audit/checkpoint/2", Value::Null, "checkpoint 2"),
        ("GET", "/v1/audit/raw/3?from=7&count=999999", Value::Null, "GetRawLeaves from: 7, count: Some(999999)"),
        ("GET", "/v1/audit/keys", Value::Null, "GetVerifierKeys"),
        ("POST", "/v1/audit/keys/rotate", json!({"reason": "yearly", "overlap_s": 60}), ROTATED),
        ("GET", "/v1/status", Value::Null, "GetStatus"),
    ];
    expect_calls(&rig, &cases).await;
}

#[tokio::test]
async fn every_issuer_route_calls_the_service() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let cases = [
        ("GET", "/v1/issuers", Value::Null, "ListIssuers"),
        (
            "PUT",
            "/v1/issuers/corp",
            json!({ "url": "https://a.example", "audience": ["x"], "jwks": { "keys": [] }, "grants": [{ "if": { "a": "b" } }] }),
            "PutIssuer https://a.example",
        ),
        ("DELETE", "/v1/issuers/corp", Value::Null, "RemoveIssuer name: \"corp\""),
    ];
    expect_calls(&rig, &cases).await;
}

#[tokio::test]
async fn a_revocation_keeps_child_keys_only_on_request_and_lists_the_revoked_keys() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let cases = [
        (
            "DELETE",
            "/v1/keys/k1",
            Value::Null,
            "RevokeKey \"k1\", query: RevokeSpec { keep_children: false, remove_changes: false }",
        ),
        (
            "DELETE",
            "/v1/keys/k1?keep_children=true&remove_changes=true",
            Value::Null,
            "RevokeKey \"k1\", query: RevokeSpec { keep_children: true, remove_changes: true }",
        ),
        (
            "DELETE",
            "/v1/issuers/c?keep_children=true",
            Value::Null,
            "RemoveIssuer \"c\", query: RevokeSpec { keep_children: true, remove_changes: false }",
        ),
    ];
    expect_calls(&rig, &cases).await;
    let answer = rig.send("DELETE", "/v1/keys/k1", &[], b"").await.json();
    assert_eq!((&answer["state"], &answer["revoked"][0]["id"]), (&json!("acknowledged"), &json!("k4")));
}

#[tokio::test]
async fn every_legal_hold_route_calls_the_service_and_a_pending_hold_returns_202() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let cases = [
        (
            "POST",
            "/v1/audit/legal-holds",
            json!({ "tenant": "t", "agent": "a", "from": "1970-01-01T00:00:01Z", "reason": "file 1", "by": "ann" }),
            "SetLegalHold tenant: \"t\", agent: Some(\"a\"), person: None, from: Some(\"1970-01-01T00:00:01Z\"), to: None, reason: \"file 1\", by: \"ann\"",
        ),
        ("GET", "/v1/audit/legal-holds?tenant=t", Value::Null, "ListLegalHolds tenant: Some(\"t\")"),
        ("GET", "/v1/audit/legal-holds/9", Value::Null, "GetLegalHold id: 9"),
        ("DELETE", "/v1/audit/legal-holds/9", json!({ "by": "ann" }), "LiftLegalHold by: \"ann\""),
        ("DELETE", "/v1/audit/legal-holds/9", Value::Null, "LiftLegalHold by: \"\""),
        ("GET", "/v1/audit/retention?tenant=t", Value::Null, "GetRetention tenant: \"t\""),
    ];
    expect_calls(&rig, &cases).await;
    rig.script.leave_pending();
    let pending = rig.post("/v1/audit/legal-holds", &json!({ "tenant": "t" })).await;
    assert_eq!((pending.status, &pending.json()["awaiting"]), (202, &json!([3])));
    assert_eq!(rig.post("/v1/audit/legal-holds", &json!({ "tenant": "t", "agents": "a" })).await.status, 400);
}

#[tokio::test]
async fn listing_agents_calls_the_service_unless_the_state_is_misspelt() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let cases = [
        (
            "GET",
            "/v1/agents",
            Value::Null,
            "ListAgents AgentQuery { tenant: None, home: None, state: None, sort: Risk, cursor: None, limit: None }",
        ),
        (
            "GET",
            "/v1/agents?tenant=t&state=quarantined&sort=name&cursor=name.0&limit=5",
            Value::Null,
            "ListAgents AgentQuery { tenant: Some(\"t\"), home: None, state: Some(Quarantined), sort: Name, cursor: Some(\"name.0\"), limit: Some(5) }",
        ),
    ];
    expect_calls(&rig, &cases).await;
    assert_eq!(rig.get("/v1/agents?state=quarantned").await.problem().0, "malformed-request");
}

#[tokio::test]
async fn every_hold_approval_and_report_route_calls_the_service() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let hold = json!({ "scope": "cohort", "tenant": "t", "cohort": "c", "reason": "drill", "ttl_s": 60 });
    let cases = [
        (
            "POST",
            "/v1/holds",
            hold.clone(),
            "PlaceHold HoldSpec { scope: Cohort { tenant: \"t\", cohort: \"c\" }, effect: Block, reason: \"drill\", ttl_s: 60, approvers: 0",
        ),
        ("DELETE", "/v1/holds", hold, "LiftHold HoldSpec { scope: Cohort"),
        (
            "GET",
            "/v1/holds",
            Value::Null,
            "ListHolds HoldQuery { tenant: None, home: None, cursor: None, limit: None }",
        ),
        (
            "GET",
            "/v1/holds?tenant=t&cursor=17&limit=5",
            Value::Null,
            "ListHolds HoldQuery { tenant: Some(\"t\"), home: None, cursor: Some(\"17\"), limit: Some(5) }",
        ),
        ("POST", "/v1/holds", json!({ "scope": "all" }), "PlaceHold HoldSpec { scope: All"),
        (
            "POST",
            "/v1/holds",
            json!({ "scope": "session", "tenant": "t", "session": "s" }),
            "PlaceHold HoldSpec { scope: Session { tenant: \"t\", session: \"s\" }",
        ),
        (
            "POST",
            "/v1/holds",
            json!({ "scope": "region", "region": "eu-west-1" }),
            "PlaceHold HoldSpec { scope: Region { tenant: \"\", region: \"eu-west-1\" }",
        ),
        (
            "GET",
            "/v1/approvals",
            Value::Null,
            "ListApprovals ApprovalQuery { tenant: None, home: None, user: None, tool: None, approver: None, state: None",
        ),
        (
            "GET",
            "/v1/approvals?tenant=t&state=pending&limit=5&cursor=2.1.9",
            Value::Null,
            "ListApprovals ApprovalQuery { tenant: Some(\"t\"), home: None, user: None, tool: None, approver: None, state: Some(Pending), cursor: Some(\"2.1.9\"), limit: Some(5) }",
        ),
        ("GET", "/v1/alarms?tenant=t", Value::Null, "ListAlarms AlarmQuery { tenant: Some(\"t\") }"),
        ("GET", "/v1/audit/fsck", Value::Null, "GetFsck"),
        ("POST", "/v1/audit/fsck", Value::Null, "BeginFsck"),
        ("GET", "/v1/audit/tiers", Value::Null, "GetTiers"),
        ("GET", "/v1/refusals?tenant=t", Value::Null, "ListRefusals RefusalQuery { tenant: Some(\"t\"), limit: None }"),
        ("GET", "/v1/approvals/2.1.42", Value::Null, "GetApproval leaf_index: 42"),
        (
            "POST",
            "/v1/approvals/2.1.42/approve",
            json!({ "approver": "ann", "reason": "known" }),
            "ApproveAction approver: \"ann\", reason: \"known\", ttl_s: 0",
        ),
        (
            "POST",
            "/v1/approvals/2.1.42/approve",
            json!({ "approver": "ann", "ttl_s": 60 }),
            "ApproveAction approver: \"ann\", reason: \"\", ttl_s: 60",
        ),
        ("POST", "/v1/approvals/2.1.42/approve", json!({ "remember": true }), "ApproveAction remember: true"),
        ("GET", "/v1/approved-targets?tenant=t&proposed=true", Value::Null, "ListTargets proposed: true"),
        ("POST", "/v1/approved-targets/2-ab/accept", json!({ "ttl_s": 60 }), "AcceptTarget ttl_s: 60"),
        ("DELETE", "/v1/approved-targets/2-ab", Value::Null, "RevokeTarget id: \"2-ab\""),
        ("POST", "/v1/approvals/2.1.42/deny", json!({ "approver": "ann" }), "DenyAction approver: \"ann\""),
    ];
    expect_calls(&rig, &cases).await;
}

#[tokio::test]
async fn every_policy_route_calls_the_service() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let kept = &*format!("/v1/policies/{}", "ab".repeat(32));
    let activate = &*format!("{kept}/activate");
    let cases = [
        ("POST", "/v1/policy/rollback", Value::Null, "RollbackPolicy"),
        (
            "POST",
            "/v1/policy/replay?from=5&cursor=2.7",
            json!("permit"),
            "ReplayPolicy ReplayQuery { from_ns: 5, to_ns: 18446744073709551615, cursor: Some(\"2.7\"),",
        ),
        (
            "POST",
            "/v1/policy/replay?from=1970-01-02&to=1970-01-03T00:00:00Z",
            json!("permit"),
            "ReplayPolicy ReplayQuery { from_ns: 86400000000000, to_ns: 172800000000000, cursor: None,",
        ),
        ("GET", "/v1/policy/explain/12.1.4", Value::Null, "ExplainDecision GroupId(12), era: 1 }, leaf_index: 4"),
        ("GET", "/v1/policies", Value::Null, "ListPolicies"),
        ("POST", "/v1/policies", json!("permit"), "StorePolicy permit"),
        ("GET", kept, Value::Null, "GetStoredPolicy abab"),
        ("DELETE", kept, Value::Null, "RemovePolicy abab"),
        ("POST", activate, Value::Null, "ActivatePolicy force: false"),
    ];
    expect_calls(&rig, &cases).await;
}

#[tokio::test]
async fn a_policy_is_text_and_may_be_larger_than_other_bodies() {
    let rig = rig_with(Scripted::with_decisions(vec![]), Options { body_bytes_max: 100, ..Options::default() }).await;
    let text = format!("permit(principal, action, resource); // {}", "x".repeat(500));
    let response = rig.send("PUT", "/v1/policy", &[("content-type", "text/plain")], text.as_bytes()).await;
    assert_eq!(response.status, 200, "{response:?}");
    let calls = rig.script.calls();
    assert!(calls.len() == 1 && calls[0].starts_with("PutPolicy") && calls[0].contains(&format!("body: {text:?}")));
    let response = rig.send("PUT", "/v1/policy", &[], &vec![b'x'; 512 * 1024 + 1]).await;
    assert_eq!(response.problem().0, "too-large");
}

#[tokio::test]
async fn pending_changes_return_202_with_the_awaited_partitions() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    rig.script.leave_pending();
    let response = rig.json("PUT", "/v1/tenants/t", &json!({})).await;
    assert_eq!((response.status, response.json()["awaiting"].clone()), (202, json!([3])));
    let response = rig.post("/v1/holds", &json!({ "scope": "all" })).await;
    assert_eq!((response.status, response.json()["ack"]["state"].clone()), (202, json!("pending")));
}

#[tokio::test]
async fn malformed_control_requests_are_refused_before_the_service() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let long = "x".repeat(257);
    let cases = [
        ("PUT", format!("/v1/tenants/{long}"), json!({}), 413),
        ("PUT", "/v1/tenants/t".into(), json!({ "placement": "moon" }), 400),
        ("DELETE", "/v1/keys/k1".into(), json!({ "dry_run": true }), 400),
        ("PUT", "/v1/tenants/t".into(), json!({ "sla": { "p96_ms": 3 } }), 400),
        ("POST", format!("/v1/policies/{}/activate?forse=true", "ab".repeat(32)), Value::Null, 400),
        ("POST", format!("/v1/policies/{}/activate?force=300", "ab".repeat(32)), Value::Null, 400),
        ("POST", "/v1/holds".into(), json!({ "scope": "moon" }), 400),
        ("GET", "/v1/approvals/42".into(), Value::Null, 400),
        ("GET", "/v1/approvals?limit=many".into(), Value::Null, 400),
        ("POST", "/v1/approvals/2.1.42/approve".into(), json!({"approver": 7}), 400),
        ("GET", "/v1/limits/usage?agent=a".into(), Value::Null, 400),
        ("GET", "/v1/audit/receipts/banana".into(), Value::Null, 400),
        ("GET", "/v1/audit/raw/-1".into(), Value::Null, 400),
        ("GET", "/v1/audit/raw/2?from=x".into(), Value::Null, 400),
        ("GET", "/v1/audit/entries?limit=-5".into(), Value::Null, 400),
        ("GET", "/v1/audit/entries?from=yesterday".into(), Value::Null, 400),
        ("GET", "/v1/audit/entries?to=1969-12-31T23:59:59Z".into(), Value::Null, 400),
        ("GET", "/v1/audit/entries?colour=blue".into(), Value::Null, 400),
        ("GET", "/v1/agents/t/%FF".into(), Value::Null, 400),
    ];
    for (method, path, body, status) in cases {
        let response = rig.json(method, &path, &body).await;
        assert_eq!(response.status, status, "{method} {path} {body}: {response:?}");
        response.problem();
    }
    assert_eq!(rig.script.calls(), Vec::<String>::new());
}

#[tokio::test]
async fn service_errors_are_returned_to_the_client() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    rig.script.refuse(Problem::new(Code::UnknownTenant, "no tenant t"));
    for path in ["/v1/agents/t/a", "/v1/limits", "/v1/status", "/v1/audit/checkpoint/2", "/v1/policy"] {
        let response = rig.get(path).await;
        assert_eq!((response.status, response.problem().0.as_str()), (404, "unknown-tenant"), "{path}");
    }
}

#[tokio::test]
async fn administration_requires_the_admin_token_if_one_is_set() {
    let rig = rig_under(Scripted::with_decisions(vec![]), secured_admission()).await;
    for invalid in [None, Some("Bearer wrong"), Some("Bearer s3cre"), Some("Basic sesame"), Some("sesame")] {
        let headers: Vec<(&str, &str)> = invalid.map(|value| ("authorization", value)).into_iter().collect();
        let response = rig.send("GET", "/v1/audit/entries", &headers, b"").await;
        assert_eq!((response.status, response.header("www-authenticate")), (401, Some("Bearer")), "{invalid:?}");
    }
    assert!(rig.script.calls().is_empty());
    let response = rig.send("GET", "/v1/audit/entries", &[("authorization", "bearer sesame")], b"").await;
    assert_eq!(response.status, 200);
    for open in ["/livez", "/readyz", "/health", "/metrics", "/openapi.json", "/log/2/checkpoint"] {
        assert_eq!(rig.get(open).await.status, 200, "{open}");
    }
}

#[tokio::test]
async fn logs_are_published_only_under_valid_tlog_tiles_paths() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    for (path, requested, kind, cache) in [
        ("/log/2/checkpoint", "published 2 checkpoint", "text/plain; charset=utf-8", "public, max-age=1"),
        ("/log/cluster/checkpoint", "published 1 checkpoint", "text/plain; charset=utf-8", "public, max-age=1"),
        ("/log/3/tile/0/x001/234.p/7", "published 3 tile/0/x001/234.p/7", "application/octet-stream", "immutable"),
        ("/log/3/tile/entries/000", "published 3 tile/entries/000", "application/octet-stream", "private"),
    ] {
        let response = rig.get(path).await;
        assert_eq!((response.status, response.header("content-type")), (200, Some(kind)), "{path}");
        assert!(response.header("cache-control").is_some_and(|value| value.contains(cache)), "{path}");
        assert_eq!(rig.script.calls().last().map(String::as_str), Some(requested));
    }
    let before = rig.script.calls().len();
    for path in [
        "/log/2/tile/0/0",
        "/log/2/tile/0/000.p/256",
        "/log/2/tile/",
        "/log/2/tile/9/000",
        "/log/2/",
        "/log/2/tile/../x",
        "/log/1/checkpoint",
        "/log/0/tile/0/000",
        "/log/x/checkpoint",
    ] {
        assert_eq!(rig.get(path).await.status, 404, "{path}");
    }
    assert_eq!(rig.script.calls().len(), before, "invalid paths do not reach the service");
}

#[tokio::test]
async fn health_routes_reflect_the_readiness_checks() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let check = |name: &str, ok| ReadyCheck { name: name.into(), ok, detail: "d".into() };
    rig.script.set_checks(vec![check("quorum", true), check("policy", true)]);
    assert_eq!(rig.get("/readyz").await.json(), json!({ "status": "ready", "ready": true }));
    assert_eq!(rig.get("/readyz?verbose").await.json()["checks"].as_array().map(Vec::len), Some(2));
    assert_eq!(rig.get("/health").await.json()["status"], "healthy");
    rig.script.set_checks(vec![check("quorum", true), check("policy", false)]);
    for path in ["/readyz", "/health/ready", "/health/startup"] {
        let response = rig.get(path).await;
        assert_eq!((response.status, &response.json()["checks"][0]["name"]), (503, &json!("policy")), "{path}");
        assert_eq!(response.json()["checks"].as_array().map(Vec::len), Some(1), "only the failing ones");
    }
    let response = rig.get("/health").await;
    assert_eq!((response.status, &response.json()["failing"][0]["name"]), (503, &json!("policy")));
    for path in ["/livez", "/health/live"] {
        assert_eq!(rig.get(path).await.status, 200, "alive while not ready");
    }
}

#[tokio::test]
async fn metrics_and_the_openapi_document_are_served() {
    crate::telemetry::start_metrics("test").expect("a recorder");
    let rig = rig(Scripted::with_decisions(vec![Ok(crate::server::scripted::decision(""))])).await;
    rig.post("/v1/decisions", &line(None)).await;
    let text = rig.get("/metrics").await.body;
    assert!(text.contains(r#"nethical_actions_total{region="test",verdict="allow",listener="http"}"#), "{text}");
    assert!(text.contains(r#"nethical_latency_seconds_bucket{region="test",listener="http""#), "{text}");
    assert_eq!(rig.get("/openapi.json").await.json()["openapi"], "3.1.0");
}
