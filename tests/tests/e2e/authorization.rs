//! Tests the authorization of every API operation for every role. Each operation is called with
//! credentials of the affected tenant, of another tenant and of the whole cluster. The expected
//! results are in `authorization.txt`; set `NETHICAL_WRITE=1` to regenerate that file.
//!
//! The list of operations comes from the node's OpenAPI document, so new operations are covered
//! automatically.

use std::io::{Read, Write};

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

pub const ADMIN_TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// The tenant that all requests refer to.
const TENANT: &str = "bank";
const POLICY: &str = "@id(\"p\") permit(principal, action, resource);\n\
    @id(\"ask\") @verdict(\"escalate\") forbid(principal, action, resource == Tool::\"wire\");\n";
const TENANT_ROLES: [&str; 6] = ["agent", "gateway", "auditor", "approver", "operator", "tenant_admin"];
const CLUSTER_ROLES: [&str; 4] = ["gateway", "auditor", "operator", "cluster_admin"];
const LEGEND: &str = "\
# Columns: no credential; the agent, gateway, auditor, approver, operator and tenant_admin roles in the affected tenant;
# the same roles in another tenant; the cluster-wide gateway, auditor, operator and cluster_admin roles.
# + authorized   U unauthenticated   F forbidden   N reported as not found
";

/// Calls the routes of one node with well-formed requests.
pub struct Api {
    address: String,
    /// Id of an escalated decision that belongs to the tenant [`TENANT`].
    decision: String,
}

impl Api {
    /// Creates the tenants, the policy and the decision that the requests refer to, through node 1.
    pub fn set_up(cluster: &Cluster) -> Self {
        let mut api = Self { address: cluster.http(1).replace("http://", ""), decision: String::new() };
        for tenant in [TENANT, "shop"] {
            api.administer("PUT", &format!("/v1/tenants/{tenant}"), &json!({ "home": "us-east-1" }));
        }
        api.administer("PUT", "/v1/policy", &json!(POLICY));
        let wire = json!({ "tenant": TENANT, "agent_id": "clerk", "kind": "tool_call", "name": "wire" });
        let decision = api.administer("POST", "/v1/decisions", &wire);
        api.decision = decision["decision_id"].as_str().expect("an id").to_owned();
        api
    }

    /// Sends a request and returns the HTTP status and the body. The body is empty for an event
    /// stream.
    fn send(&self, key: &str, method: &str, target: &str, body: &Value) -> (u16, String) {
        let (status, _, body) = self.exchange(key, method, target, body);
        (status, body)
    }

    /// Like [`Api::send`], but returns the status, the headers and the body.
    pub fn exchange(&self, key: &str, method: &str, target: &str, body: &Value) -> (u16, String, String) {
        let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
        let credential = if key.is_empty() { String::new() } else { format!("authorization: Bearer {key}\r\n") };
        let mut stream = std::net::TcpStream::connect(&self.address).expect("the node listens");
        let forwarded = "x-original-uri: /cart\r\nx-original-method: GET\r\n";
        let head = format!(
            "{method} {target} HTTP/1.1\r\nhost: x\r\norigin: http://x\r\nconnection: close\r\n{credential}{forwarded}"
        );
        write!(stream, "{head}content-length: {}\r\n\r\n{body}", body.len()).expect("the request is sent");
        let mut bytes = Vec::new();
        let mut chunk = [0; 4_096];
        while let Ok(count @ 1..) = stream.read(&mut chunk) {
            bytes.extend_from_slice(&chunk[..count]);
            if String::from_utf8_lossy(&bytes).contains("content-type: text/event-stream") {
                return (200, String::new(), String::new());
            }
        }
        let text = String::from_utf8_lossy(&bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{method} {target}: {text:?}"));
        assert!(!body.contains("has no handler"), "{method} {target}: {body}");
        (head[9..12].parse().expect("a status"), head.to_owned(), body.to_owned())
    }

    pub fn administer(&self, method: &str, target: &str, body: &Value) -> Value {
        let (status, body) = self.send(ADMIN_TOKEN, method, target, body);
        assert!((200..300).contains(&status), "{method} {target}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    fn create_key(&self, role: &str, tenant: &str) -> Value {
        let mut spec = json!({ "name": "ann", "role": role });
        if !tenant.is_empty() {
            spec["tenant"] = tenant.into();
        }
        if role == "agent" {
            spec["agents"] = json!(["bot"]);
        }
        self.administer("POST", "/v1/keys", &spec)
    }

    /// Substitutes values for the parameters of a path. Destructive operations get targets that do
    /// not exist.
    pub fn target(&self, method: &str, path: &str, operation: &Value) -> String {
        let mut target = path.to_owned();
        if path.starts_with("/v1/keys/") {
            target =
                target.replace("{id}", self.create_key("auditor", TENANT)["credential"]["id"].as_str().expect("an id"));
        }
        let tenant = if method == "DELETE" && path == "/v1/tenants/{tenant}" { "nobody" } else { TENANT };
        let rest = if path.starts_with("/log") { "entries/000" } else { "nethical/allow" };
        let id = if path.starts_with("/v1/approved-targets") { format!("2-{}", "ab".repeat(16)) } else { "1".into() };
        let values = [
            ("{tenant}", tenant),
            // For the release operation, use an agent that is not quarantined. Otherwise the result
            // would also depend on who quarantined the agent.
            ("{agent}", if path.ends_with("/release") { "idle" } else { "clerk" }),
            ("{decision_id}", &self.decision),
            ("{digest}", &"ab".repeat(32)),
            ("{node}", "9"),
            ("{partition}", "2"),
            ("{first}", "0"),
            ("{id}", &id),
            ("{name}", "corp"),
            ("{path}", rest),
        ];
        target = values.iter().fold(target, |target, (name, value)| target.replace(name, value));
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let takes_tenant = parameters.into_iter().any(|one| one["in"] == "query" && one["name"] == "tenant");
        match path {
            "/v1/limits/usage" | "/v1/partitions" => format!("{target}?tenant={TENANT}&agent=clerk"),
            "/v1/blocked-addresses" if method == "DELETE" => format!("{target}?network=198.51.100.7"),
            _ if takes_tenant || path.starts_with("/hooks") => format!("{target}?tenant={TENANT}"),
            _ => target,
        }
    }

    /// Makes one call and returns the character in [`LEGEND`] that describes the result.
    fn outcome(&self, key: &str, method: &str, path: &str, operation: &Value) -> char {
        let target = self.target(method, path, operation);
        let (status, answer) = self.send(key, method, &target, &body_of(method, path));
        // Search the body for error codes, because adapters and batch endpoints report errors
        // inside a 200 response. Skip the paths whose normal output contains error codes, such as
        // the list of refused requests.
        let has = |code: &str| {
            answer.contains(code)
                && (status != 200
                    || !["/v1/refusals", "/metrics", "/openapi.json"].contains(&path) && !path.starts_with("/v1/audit"))
        };
        assert!(status != 400, "{method} {target} was malformed, so the tenant check did not run: {answer}");
        match status {
            _ if status == 401 || has("unauthenticated") => 'U',
            _ if has("forbidden") => 'F',
            404 if ["no record", "no credential"].iter().any(|text| answer.contains(text)) => 'N',
            _ => '+',
        }
    }
}

/// Returns a well-formed body for an operation.
pub fn body_of(method: &str, path: &str) -> Value {
    let action = json!({ "tenant": TENANT, "agent_id": "bot", "kind": "tool_call", "name": "search" });
    let evaluation = json!({
        "subject": { "type": "agent", "id": "bot", "properties": { "tenant": TENANT } },
        "action": { "name": "read" }, "resource": { "type": "page", "id": "7" },
    });
    match path {
        _ if method == "GET" => json!(""),
        "/v1/configuration" => json!({ "configuration": {} }),
        "/v1/decisions" => action,
        "/v1/decisions:batch" => json!({ "actions": [action] }),
        "/v1/decisions/{decision_id}/outcome" => json!({ "release": true }),
        "/v1/observations" => json!({ "tenant": TENANT, "agent_id": "bot", "source": "web", "content": "text" }),
        _ if path.starts_with("/access") => evaluation,
        "/v1/data/{path}" => json!({ "input": action }),
        "/v1/batch/data/{path}" => json!({ "inputs": { "a": action } }),
        "/request" => json!({ "body": { "messages": [{ "role": "user", "content": "hello" }] } }),
        "/response" => json!({ "body": { "choices": [{ "message": { "role": "assistant", "content": "hello" } }] } }),
        "/process_action" => json!({ "agent_id": "bot", "action": "search", "tenant": TENANT }),
        _ if path.starts_with("/hooks") => {
            json!({ "hook_event_name": "PreToolUse", "session_id": "s", "tool_name": "Read", "tool_input": {} })
        }
        "/v1/limits" => json!({ "tenant": TENANT, "id": "l", "plan": "premium", "key": ["agent"], "agent": "clerk" }),
        "/v1/limits/adjustments" => json!({
            "request_id": "7ZZZZZZZZZ0000000000000000", "tenant": TENANT, "agent": "clerk", "amounts": { "tokens": 1 },
            "reason": "test",
        }),
        "/v1/policy" | "/v1/policies" | "/v1/policy/replay" => json!(POLICY),
        "/v1/session/authorization" => json!({ "issuer": "none" }),
        "/v1/policy/check" => json!({ "text": POLICY }),
        "/v1/holds" if method == "DELETE" => json!({ "scope": "tool", "tenant": TENANT, "tool": "never_held" }),
        "/v1/holds" => json!({ "scope": "tool", "tenant": TENANT, "tool": "unused", "allow_unmatched": true }),
        "/v1/prices" => {
            json!({ "set": { "oracle": { "unit": "usd_micros", "per_million": { "input": 1, "output": 1 } } } })
        }
        "/v1/channels" => json!({ "tenant": TENANT, "name": "ops", "kind": "webhook", "url": "http://127.0.0.1:9/" }),
        "/v1/quarantine-rules" => json!({ "tenant": TENANT, "rules": [] }),
        _ if path.starts_with("/v1/approvals") && path.ends_with("/cancel") => json!({}),
        _ if path.starts_with("/v1/approvals") => json!({ "approver": "ann" }),
        "/v1/stats" => json!({ "epsilon_micros": 500_000 }),
        "/v1/reports" => json!({ "tenant": TENANT, "from": "2026-01-01", "to": "2026-01-02" }),
        "/v1/audit/erasures" => json!({ "tenant": TENANT, "agent": "gone" }),
        "/v1/audit/legal-holds" => json!({ "tenant": TENANT, "agent": "clerk" }),
        "/v1/audit/keys/rotate" => json!({ "node": 9 }),
        "/v1/keys" => json!({ "name": "ben", "role": "auditor", "tenant": TENANT }),
        "/v1/issuers/{name}" if method == "PUT" => json!({ "url": "ftp://corp", "audience": ["nethical"] }),
        "/v1/blocked-addresses" if method == "PUT" => json!({ "network": "192.0.2.0/24" }),
        "/v1/members" => json!({ "region": "no where" }),
        "/v1/members/{node}/replace" => json!({ "with": 8 }),
        "/v1/members/{node}/restart-task" => json!({ "task": "none" }),
        "/v1/partitions/{partition}/move" => json!({ "to": 9 }),
        _ => json!({}),
    }
}

#[test]
fn every_operation_authorizes_every_role_and_tenant_as_listed_in_the_table() {
    let setting = format!("--set=listener.admin_token={ADMIN_TOKEN}");
    let cluster = Cluster::start_nodes(1, &[&setting]).expect("a cluster");
    let api = Api::set_up(&cluster);
    let key = |role: &str, tenant: &str| api.create_key(role, tenant)["key"].as_str().expect("a key").to_owned();
    let callers = [
        vec![String::new()],
        TENANT_ROLES.map(|role| key(role, TENANT)).to_vec(),
        TENANT_ROLES.map(|role| key(role, "shop")).to_vec(),
        CLUSTER_ROLES.map(|role| key(role, "")).to_vec(),
    ];
    let document = api.administer("GET", "/openapi.json", &json!(""));
    let mut table = LEGEND.to_owned();
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let method = method.to_uppercase();
            if method != "PARAMETERS" {
                let outcomes = |keys: &Vec<String>| -> String {
                    keys.iter().map(|key| api.outcome(key, &method, path, operation)).collect()
                };
                table += &format!("{}  {method} {path}\n", callers.each_ref().map(outcomes).join(" "));
            }
            // The cluster_admin has taken the tenant's policy over. Hand it back for the next operations.
            if method == "PUT" && path == "/v1/policy" {
                api.send(ADMIN_TOKEN, "POST", &format!("/v1/policy/rollback?tenant={TENANT}"), &json!({}));
            }
        }
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/authorization.txt");
    if std::env::var_os("NETHICAL_WRITE").is_some() {
        std::fs::write(file, &table).expect("the table is written");
    }
    let expected = std::fs::read_to_string(file).expect("the table");
    let absent = |from: &str, text: &str| -> Vec<String> {
        text.lines().filter(|line| !from.lines().any(|other| other == *line)).map(str::to_owned).collect()
    };
    assert_eq!(absent(&expected, &table), absent(&table, &expected), "actual (left) and expected (right)");
}
