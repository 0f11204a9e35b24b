//! Tests that every route refuses unknown query parameters and body fields before it calls the
//! service.

use nethical_protocol::api::{BodyKind, Route};

use super::*;
use crate::server::scripted::decision;

/// Replaces the parameters in a route's path with sample values.
fn path(route: &str) -> String {
    let parts = route.split('/').map(|part| match part.trim_start_matches('{').trim_end_matches('}') {
        inner if inner == part => part,
        "decision_id" => "2.1.42",
        "digest" => "00",
        "*path" => "0/000",
        _ => "2",
    });
    parts.collect::<Vec<_>>().join("/")
}

/// Returns the routes that report errors in this API's own format. Coding agent hooks and the
/// guardrail webhook are excluded, because they respond with a denial in their client's format.
fn own_routes() -> impl Iterator<Item = Route> {
    let is_excluded = |path: &str| path.starts_with("/hooks/") || matches!(path, "/request" | "/response");
    routes::all().into_iter().filter(move |route| !is_excluded(route.path))
}

#[tokio::test]
async fn every_route_refuses_unknown_query_parameters() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    for route in own_routes() {
        let response = rig.send(route.method, &format!("{}?zebra=1", path(route.path)), &[], b"").await;
        assert_eq!(response.problem().0, "malformed-request", "{}", route.path);
        let detail = response.json()["detail"].as_str().expect("a detail").to_owned();
        assert!(detail.starts_with("unknown query parameter `zebra`: "), "{}: {detail}", route.path);
    }
    let typo = rig.get("/v1/limits?tenat=airline").await.json();
    assert_eq!(typo["detail"], "unknown query parameter `tenat`: did you mean `tenant`?");
}

#[tokio::test]
async fn every_route_refuses_unknown_and_duplicate_body_fields() {
    let rig = rig(Scripted::with_decisions(vec![])).await;
    let takes_json = |route: &Route| matches!(route.body, BodyKind::Json | BodyKind::OptionalJson);
    // Skip the AuthZEN routes, because the standard allows unknown fields.
    for route in own_routes().filter(|route| takes_json(route) && !route.path.starts_with("/access/")) {
        let mut body = match route.path {
            "/v1/decisions" => json!({ "tenant": "t", "agent_id": "a", "kind": "message", "name": "n" }),
            "/process_action" => json!({ "agent_id": "a", "action": "x" }),
            "/v1/decisions:batch" => json!({ "actions": [] }),
            _ => json!({}),
        };
        body["zebra"] = 1.into();
        let response = rig.json(route.method, &path(route.path), &body).await;
        assert_eq!((response.status, response.problem().0.as_str()), (400, "malformed-request"), "{}", route.path);
        let detail = response.json()["detail"].as_str().expect("a detail").to_owned();
        assert!(detail.starts_with("unknown field `zebra`: "), "{} {}: {detail}", route.method, route.path);
        let twice = rig.send(route.method, &path(route.path), &[], br#"{"reason":"a","reason":"b"}"#).await;
        assert!(twice.body.contains("`reason` appears twice"), "{}: {twice:?}", route.path);
    }
    assert!(rig.script.actions().is_empty());
}

#[tokio::test]
async fn the_response_states_the_tenant_if_the_request_omits_it() {
    let rig = rig(Scripted::with_decisions(vec![Ok(decision("")), Ok(decision("")), Ok(decision(""))])).await;
    let evaluation = json!({
        "subject": { "type": "user", "id": "a" }, "action": { "name": "n" }, "resource": { "type": "page", "id": "7" }
    });
    assert_eq!(rig.post("/access/v1/evaluation", &evaluation).await.json()["context"]["tenant"], "default");
    let legacy = json!({ "agent_id": "a", "action": "x" });
    assert_eq!(rig.post("/process_action", &legacy).await.json()["tenant"], "default");
    let legacy = json!({ "agent_id": "a", "action": "x", "tenant": "shop" });
    assert_eq!(rig.post("/process_action", &legacy).await.json()["tenant"], "shop");
    let nobody = json!({ "agent_id": "a", "kind": "message", "name": "n" });
    assert_eq!(rig.post("/v1/decisions", &nobody).await.json()["detail"], "tenant is missing");
}
