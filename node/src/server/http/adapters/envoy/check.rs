//! `envoy.service.auth.v3.Authorization`: Envoy holds each request back until it is decided.
//!
//! A body with a call of the Model Context Protocol is decided by the tool that it calls. Any other
//! request is decided by its method and path.

use envoy_types::pb::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use envoy_types::pb::envoy::config::core::v3::{HeaderValue, HeaderValueOption};
use envoy_types::pb::envoy::service::auth::v3::attribute_context::HttpRequest;
use envoy_types::pb::envoy::service::auth::v3::check_response::HttpResponse;
use envoy_types::pb::envoy::service::auth::v3::{
    AttributeContext, CheckRequest, CheckResponse, DeniedHttpResponse, OkHttpResponse,
};
use envoy_types::pb::envoy::r#type::v3::HttpStatus;
use envoy_types::pb::google::protobuf::value::Kind;
use envoy_types::pb::google::rpc::Status;
use tonic::Code as GrpcCode;

use nethical_protocol::error::{Class, Code, Problem};

use super::super::super::call::{Call, retry_after_s};
use super::super::grpc::{FLAT, Layout, STRUCT, string_field, timeout};
use super::super::mcp;
use super::super::proxied::{Line, ProxiedRequest, UNNAMED};
use super::super::ruling::{EnforcedDecision, Ruling};

/// Metadata of Envoy's filter that verifies tokens.
const TOKENS: &str = "envoy.filters.http.jwt_authn";
/// Headers that only clients of the Model Context Protocol send.
const OF_MCP: [&str; 4] = ["mcp-method", "mcp-name", "mcp-protocol-version", "mcp-session-id"];
/// Header with the decision's id, for the server and the client.
const DECISION: &str = "x-nethical-decision";
/// Part of Envoy's timeout that the cluster may use. The rest is for the way back.
const SHARE_USED: f64 = 0.9;

/// The layouts of `CheckRequest` and of the messages in it.
pub static REQUEST: Layout = Layout(&[(1, &ATTRIBUTES)]);
static ATTRIBUTES: Layout = Layout(&[(1, &FLAT), (2, &FLAT), (4, &PROXIED_REQUEST), (11, &METADATA), (13, &METADATA)]);
static PROXIED_REQUEST: Layout = Layout(&[(2, &HTTP_REQUEST)]);
static HTTP_REQUEST: Layout = Layout(&[(13, &FLAT)]);
static METADATA: Layout = Layout(&[(1, &METADATA_ENTRY)]);
static METADATA_ENTRY: Layout = Layout(&[(2, &STRUCT)]);

/// Decides a request.
pub async fn check(call: Call, request: CheckRequest) -> Result<CheckResponse, Problem> {
    let attributes = request.attributes.unwrap_or_default();
    let Some(http) = attributes.request.as_ref().and_then(|request| request.http.as_ref()) else {
        return Err(Problem::new(Code::MalformedRequest, "attributes.request.http is missing"));
    };
    let body = if http.raw_body.is_empty() { http.body.as_bytes() } else { &http.raw_body };
    if is_unread(http, body) {
        let detail = "the body is not here as a whole: set with_request_body, without partial messages";
        return Ok(failed(&Problem::new(Code::MalformedRequest, detail)));
    }
    if !body.is_empty() && is_encoded(http) {
        return Ok(denied(
            http_denial(415, "send JSON in UTF-8, without a content-encoding"),
            GrpcCode::PermissionDenied,
        ));
    }
    let tool = match mcp::call_in(body, &http.host) {
        Ok(tool) => tool,
        Err(problem) => return Ok(denied(http_denial(400, &problem.to_string()), GrpcCode::PermissionDenied)),
    };
    let id = format!("envoy-{}", http.id);
    let from = Line {
        request_id: if http.id.is_empty() { "" } else { &id },
        tenant: setting(&attributes, "tenant"),
        agent_id: agent_of(&attributes, http),
        session: header(http, "mcp-session-id"),
        approval: header(http, "x-nethical-approval"),
        ..Line::default()
    };
    let proxied = ProxiedRequest { method: &http.method, host: &http.host, target: &http.path, from };
    let deadline = timeout(&call.headers).mul_f64(SHARE_USED);
    let line = tool.as_ref().map(|tool| tool.on(from));
    let ruled = proxied.judge(&call, line, deadline).await;
    Ok(answer(&ruled, tool.as_ref()))
}

/// True if a call of the Model Context Protocol may be in a body that Envoy did not send as a
/// whole.
fn is_unread(http: &HttpRequest, body: &[u8]) -> bool {
    let is_partial = header(http, "x-envoy-auth-partial-body") == "true" && media(http).contains("json");
    let is_missing = body.is_empty() && OF_MCP.iter().any(|name| !header(http, name).is_empty());
    http.method == "POST" && (is_partial || is_missing)
}

/// True if a server would read other JSON than these bytes spell.
fn is_encoded(http: &HttpRequest) -> bool {
    let media = media(http).replace(['"', ' ', '-'], "");
    let has_other_charset = media.split("charset").skip(1).any(|rest| !rest.starts_with("=utf8"));
    media.contains("json") && (has_other_charset || !["", "identity"].contains(&header(http, "content-encoding")))
}

fn media(http: &HttpRequest) -> String {
    header(http, "content-type").to_ascii_lowercase()
}

/// Returns a header; empty if there is none.
fn header<'a>(http: &'a HttpRequest, name: &str) -> &'a str {
    let raw = || {
        let mut all = http.header_map.iter().flat_map(|map| &map.headers);
        let found = all.rfind(|header| header.key.eq_ignore_ascii_case(name))?;
        if found.value.is_empty() { std::str::from_utf8(&found.raw_value).ok() } else { Some(found.value.as_str()) }
    };
    http.headers.get(name).map(String::as_str).or_else(raw).unwrap_or_default()
}

/// Returns a setting of the route (`context_extensions`); empty if there is none.
fn setting<'a>(attributes: &'a AttributeContext, name: &str) -> &'a str {
    attributes.context_extensions.get(name).map_or("", String::as_str)
}

/// Returns the agent: by the header that the route names, a verified token or certificate, the
/// usual header, or the route's own name for others.
fn agent_of<'a>(attributes: &'a AttributeContext, http: &'a HttpRequest) -> &'a str {
    let tokens = attributes.metadata_context.as_ref().and_then(|metadata| metadata.filter_metadata.get(TOKENS));
    let subjects = tokens.into_iter().flat_map(|tokens| &tokens.fields).filter_map(|(name, token)| match &token.kind {
        Some(Kind::StructValue(claims)) => Some((name, string_field(claims, "sub")?)),
        _ => None,
    });
    // The map has no order, and the same tokens must always name the same agent.
    let subject = subjects.min().map(|(_, subject)| subject);
    let candidates = [
        header(http, setting(attributes, "agent_header")),
        subject.unwrap_or_default(),
        attributes.source.as_ref().map_or("", |peer| &peer.principal),
        header(http, "x-agent-id"),
        setting(attributes, "agent"),
    ];
    candidates.into_iter().find(|name| !name.is_empty()).unwrap_or(UNNAMED)
}

fn answer(ruled: &EnforcedDecision, tool: Option<&mcp::McpCall<'_>>) -> CheckResponse {
    let stamp = option(DECISION, &ruled.decision_id());
    let retry_after_ms = match &ruled.ruling {
        Ruling::Go => {
            let ok = OkHttpResponse { headers: vec![stamp], ..OkHttpResponse::default() };
            return respond(GrpcCode::Ok, String::new(), HttpResponse::OkResponse(ok));
        }
        // A client can cause these, and Envoy may be told to let requests pass after an error.
        Ruling::Fault(problem) if matches!(problem.code.class(), Class::Refused | Class::Redirect) => None,
        Ruling::Fault(problem) => return failed(problem),
        Ruling::No { retry_after_ms } => *retry_after_ms,
        // Its body cannot be replaced, and nobody waits.
        Ruling::GoWith(_) | Ruling::Wait(_) | Ruling::Stop => None,
    };
    let mut response = match tool {
        Some(tool) => DeniedHttpResponse {
            status: Some(HttpStatus { code: 200 }),
            headers: vec![option("content-type", "application/json")],
            body: tool.refusal(&ruled.text),
        },
        None => http_denial(if retry_after_ms.is_some() { 429 } else { 403 }, &ruled.text),
    };
    response.headers.push(stamp);
    response.headers.extend(retry_after_ms.map(|ms| option("retry-after", &retry_after_s(ms).to_string())));
    denied(response, if retry_after_ms.is_some() { GrpcCode::ResourceExhausted } else { GrpcCode::PermissionDenied })
}

/// Answers that nobody has decided. Envoy then refuses the request.
fn failed(problem: &Problem) -> CheckResponse {
    let text = problem.to_string();
    let response = HttpResponse::ErrorResponse(http_denial(503, &text));
    respond(GrpcCode::Unavailable, text, response)
}

fn denied(response: DeniedHttpResponse, code: GrpcCode) -> CheckResponse {
    respond(code, String::new(), HttpResponse::DeniedResponse(response))
}

fn respond(code: GrpcCode, message: String, response: HttpResponse) -> CheckResponse {
    let status = Some(Status { code: code as i32, message, details: Vec::new() });
    CheckResponse { status, http_response: Some(response), dynamic_metadata: None }
}

fn http_denial(code: i32, text: &str) -> DeniedHttpResponse {
    let headers = vec![option("content-type", "text/plain; charset=utf-8")];
    DeniedHttpResponse { status: Some(HttpStatus { code }), headers, body: format!("{text}\n") }
}

fn option(key: &str, value: &str) -> HeaderValueOption {
    let header = HeaderValue { key: key.to_owned(), value: value.to_owned(), raw_value: Vec::new() };
    let append_action = HeaderAppendAction::OverwriteIfExistsOrAdd.into();
    HeaderValueOption { header: Some(header), append_action, ..HeaderValueOption::default() }
}
