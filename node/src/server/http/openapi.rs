//! Generates the OpenAPI 3.1 document from the route declarations.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use nethical_protocol::api::openapi::Description;
use nethical_protocol::api::{Availability, BodyKind, Route};
use nethical_protocol::control::caller::{Permission, Role};
use nethical_protocol::limits::POLICY_BYTES_MAX;

use super::problem::ProblemDocument;

const API_DESCRIPTION: &str = "Nethical authorizes the actions of AI agents. A denied action returns status 200. A 4xx \
    or 5xx status means that the request itself failed, and the response is an RFC 9457 problem document with a stable \
    error code. A request is refused if it contains a field or query parameter that is not described here, or the same \
    field twice in one object. The error names the offending field. An administrative request sees every earlier \
    configuration change, or fails with `no-quorum`. Operations with `x-served-in-outage` use the node's last known \
    configuration instead of failing, and then add the response header `Nethical-Stale: true`.";

/// The stable routes (see `docs/reference/compatibility.md`). After their release, they cannot be removed
/// or changed incompatibly. All other routes are experimental.
const STABLE: &[&str] = &[
    // The SDKs, the hook and the MCP guard
    "POST /v1/decisions",
    "POST /v1/decisions:batch",
    "POST /v1/decisions/{decision_id}/outcome",
    "POST /v1/observations",
    "POST /hooks/claude-code",
    "POST /hooks/codex",
    "POST /hooks/copilot",
    "POST /hooks/gemini",
    // Proxies, and clients of other protocols
    "GET /auth",
    "POST /request",
    "POST /response",
    "POST /access/v1/evaluation",
    "POST /access/v1/evaluations",
    "GET /.well-known/authzen-configuration",
    "POST /v1/data/{path}",
    "POST /v1/batch/data/{path}",
    "POST /process_action",
    // Probes and monitoring
    "GET /livez",
    "GET /readyz",
    "GET /health",
    "GET /metrics",
    "GET /v1/status",
    "GET /v1/backup",
    // The Kubernetes operator, and scripts that deploy or upgrade a cluster
    "GET /v1/members",
    "POST /v1/members/{node}/drain",
    "POST /v1/members/{node}/undrain",
    "POST /v1/members/{node}/leave",
    "POST /v1/keys",
    "DELETE /v1/keys/{id}",
    "GET /v1/configuration",
    "POST /v1/configuration",
    // Approval tools and incident response
    "GET /v1/approvals",
    "POST /v1/approvals/{decision_id}/approve",
    "POST /v1/approvals/{decision_id}/deny",
    "POST /v1/approvals/{decision_id}/withdraw",
    "POST /v1/approvals/{decision_id}/cancel",
    "GET /v1/approvals/{decision_id}",
    "GET /v1/holds",
    "POST /v1/holds",
    "DELETE /v1/holds",
    "POST /v1/agents/{tenant}/{agent}/quarantine",
    "POST /v1/agents/{tenant}/{agent}/release",
    // Collectors and verifiers of the audit trail
    "GET /v1/audit/entries",
    "GET /v1/audit/receipts/{decision_id}",
    "GET /v1/audit/keys",
    "GET /log/{partition}/checkpoint",
    "GET /log/{partition}/tile/{path}",
];

/// Returns the document that `/openapi.json` serves.
pub fn document(routes: &[Route]) -> String {
    let mut paths = Value::Null;
    let mut schemas = BTreeMap::new();
    for route in routes {
        let mut description = route.description();
        if !description.responses.contains_key("default") {
            description.response::<ProblemDocument>(
                "default",
                "application/problem+json",
                "An error in RFC 9457 format.",
            );
        }
        paths[path(route)][route.method.to_ascii_lowercase()] = operation(route, &description);
        schemas.append(&mut description.schemas);
    }
    let license = json!({ "name": "Apache-2.0", "identifier": "Apache-2.0" });
    let key = json!({ "type": "http", "scheme": "bearer", "x-roles": roles() });
    let document = json!({
        "openapi": "3.1.0",
        "info": { "title": "Nethical", "version": "1", "license": license, "description": API_DESCRIPTION },
        "paths": paths,
        "components": { "securitySchemes": { "key": key }, "schemas": schemas },
    });
    document.to_string()
}

/// Returns the permissions of each role. Each operation lists the permission that it needs in its
/// security requirement.
fn roles() -> Value {
    let mut roles = json!({});
    for role in Role::ALL {
        let permissions: Vec<&str> = Permission::ALL
            .into_iter()
            .filter(|permission| role.has_permission(*permission))
            .map(Permission::as_str)
            .collect();
        roles[role.as_str()] = json!(permissions);
    }
    roles
}

/// Returns a route's path in OpenAPI syntax. This removes the `*` that marks a catch-all parameter
/// for the router.
pub fn path(route: &Route) -> String {
    route.path.replace("{*", "{")
}

/// Returns the OpenAPI operation object of a route. The first paragraph of the route's doc comment
/// becomes the summary, and the rest the description.
fn operation(route: &Route, description: &Description) -> Value {
    let unwrapped = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (summary, details) = route.doc.split_once("\n\n").unwrap_or((route.doc, ""));
    let (initial, rest) = route.name.split_at(1);
    let security = route.permission.map_or_else(|| json!([]), |permission| json!([{ "key": [permission.as_str()] }]));
    let is_stable = STABLE.contains(&format!("{} {}", route.method, path(route)).as_str());
    let mut operation = json!({
        "operationId": initial.to_ascii_lowercase() + rest,
        "tags": [route.tag],
        "summary": unwrapped(summary),
        "description": unwrapped(details),
        "security": security,
        "x-stability": if is_stable { "stable" } else { "experimental" },
        "parameters": description.parameters,
        "responses": description.responses,
    });
    if matches!(route.availability, Availability::Outage | Availability::Recovery) {
        operation["x-served-in-outage"] = json!(true);
    }
    let content = match route.body {
        BodyKind::None | BodyKind::Grpc => return operation,
        BodyKind::Text => json!({ "text/plain": { "schema": { "type": "string", "maxLength": POLICY_BYTES_MAX } } }),
        BodyKind::Json | BodyKind::OptionalJson => json!({ "application/json": { "schema": description.body } }),
    };
    operation["requestBody"] = json!({ "required": route.body != BodyKind::OptionalJson, "content": content });
    operation
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nethical_protocol::decision::Verdict;
    use nethical_protocol::error::Code;

    use super::super::routes;
    use super::*;

    fn parsed() -> Value {
        serde_json::from_str(&document(&routes::all())).expect("the document is JSON")
    }

    #[test]
    fn every_reference_resolves_and_operation_ids_are_unique() {
        let document = parsed();
        let mut ids = BTreeSet::new();
        visit(&document, &mut |object| {
            if let Some(reference) = object.get("$ref").and_then(Value::as_str) {
                let pointer = reference.strip_prefix('#').expect("references stay inside");
                assert!(document.pointer(pointer).is_some(), "{reference} leads nowhere");
            }
            if let Some(id) = object.get("operationId").and_then(Value::as_str) {
                assert!(ids.insert(id.to_owned()), "{id} twice");
            }
        });
        assert_eq!(ids.len(), routes::all().len());
    }

    #[test]
    fn exactly_the_listed_routes_are_stable() {
        let mut stable = BTreeSet::new();
        for (path, methods) in parsed()["paths"].as_object().expect("an object") {
            for (method, operation) in methods.as_object().expect("an object") {
                if operation["x-stability"] == "stable" {
                    stable.insert(format!("{} {path}", method.to_ascii_uppercase()));
                }
            }
        }
        let listed: BTreeSet<String> = STABLE.iter().map(|route| (*route).to_owned()).collect();
        assert_eq!(stable, listed);
    }

    #[test]
    fn no_two_types_share_the_name_of_a_component() {
        let mut schemas = BTreeMap::new();
        for (name, schema) in routes::all().iter().flat_map(|route| route.description().schemas) {
            assert_eq!(*schemas.entry(name.clone()).or_insert_with(|| schema.clone()), schema, "{name}");
        }
    }

    #[test]
    fn every_route_describes_its_path_its_body_and_a_success() {
        for route in routes::all() {
            let description = route.description();
            let path = path(&route);
            let in_path: Vec<&str> =
                path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).collect();
            let described = description.parameters.iter().filter(|parameter| parameter["in"] == "path");
            let described: Vec<&str> = described.filter_map(|parameter| parameter["name"].as_str()).collect();
            assert_eq!(described, in_path, "{}", route.name);
            assert_eq!(description.body.is_null(), route.body == BodyKind::None, "{}", route.name);
            assert!(description.responses.keys().any(|status| status.starts_with('2')), "{}", route.name);
        }
    }

    #[test]
    fn enum_schemas_list_the_values_of_the_protocol() {
        let schemas = parsed()["components"]["schemas"].take();
        assert_eq!(schemas["Code"]["enum"], json!(Code::ALL));
        assert_eq!(schemas["Verdict"]["enum"], json!(Verdict::ALL));
    }

    #[test]
    fn operations_and_roles_list_their_permissions() {
        let document = parsed();
        assert_eq!(document["paths"]["/v1/decisions"]["post"]["security"], json!([{ "key": ["decide"] }]));
        assert_eq!(
            document["components"]["securitySchemes"]["key"]["x-roles"]["auditor"],
            json!(["read", "review", "track"])
        );
    }

    #[test]
    fn no_description_has_a_link_to_rust_code() {
        let document = document(&routes::all());
        assert_eq!(document.split_once("[`").map(|(_, rest)| rest.chars().take(60).collect::<String>()), None);
    }

    fn visit(value: &Value, see: &mut impl FnMut(&serde_json::Map<String, Value>)) {
        match value {
            Value::Object(object) => {
                see(object);
                object.values().for_each(|value| visit(value, see));
            }
            Value::Array(values) => values.iter().for_each(|value| visit(value, see)),
            _ => {}
        }
    }
}
