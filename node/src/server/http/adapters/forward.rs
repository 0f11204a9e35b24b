//! `GET /auth`: lets nginx, Caddy and Traefik ask before they forward a request.
//!
//! The proxy says in headers what the request was. A tool's call of the Model Context Protocol is
//! decided by the tool, if the client names it in the protocol's headers.

use axum::http::{HeaderMap, HeaderValue, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use utoipa::ToSchema;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::request::missing;

use super::super::call::{Call, Handled, Reply};
use super::super::endpoint::endpoints;
use super::proxied::{Line, ProxiedRequest, UNNAMED};
use super::ruling::Ruling;
use crate::server::submit::deadline;

/// Header in which a proxy names the agent, unless the address that it calls says another one.
const AGENT: &str = "x-agent-id";
/// Headers with the request's method and its path with query, by proxy.
const METHOD: [&str; 2] = ["x-original-method", "x-forwarded-method"];
const TARGET: [&str; 3] = ["x-original-uri", "x-forwarded-uri", "x-original-url"];
/// Header with the host, which Caddy and Traefik overwrite and nginx passes on from the visitor.
const FORWARDED_HOST: &str = "x-forwarded-host";

endpoints! {
    "adapters";

    /// Decide a request that nginx, Caddy or Traefik holds back.
    ///
    /// The method is the action and the path is the resource. A tool that `mcp-name` names is
    /// decided by its own name.
    AuthorizeForward: GET "/auth" None, Decide => auth,
        |description| {
            description.query::<Query>().header("X-Agent-Id", "The agent.");
            description.header("X-Original-URI", "Path and query, from nginx.");
            description.header("X-Original-Method", "Method, from nginx.");
            description.header("X-Forwarded-Uri", "Path and query, from Caddy and Traefik.");
            description.header("X-Forwarded-Method", "Method, from Caddy and Traefik.");
            description.text(200, "It may pass.").text(403, "It may not.");
            description.text(429, "A limit is full. nginx gets 403.");
        };
}

/// Settings in the address that the proxy calls.
#[derive(Deserialize, ToSchema)]
struct Query {
    /// Agent of requests that name none. Default: `unnamed`.
    agent: Option<String>,
    /// Header that names the agent, in place of `X-Agent-Id`.
    agent_header: Option<String>,
    /// The tenant, if the caller's key has none.
    tenant: Option<String>,
}

/// Answers 200 if the request may pass, and 403 if not; 429 if a limit is full and the proxy takes
/// it.
pub async fn auth(call: Call) -> Handled {
    let Query { agent, agent_header, tenant } = call.query()?;
    let header = |names: &[&str]| names.iter().find_map(|name| text(call.headers.get(*name)?));
    let target = agreed(&call.headers, &TARGET)?;
    let method = agreed(&call.headers, &METHOD)?;
    let host = host_of(&call.headers, target)?.to_ascii_lowercase();
    let from = Line {
        tenant: tenant.as_deref().unwrap_or_default(),
        agent_id: header(&[agent_header.as_deref().unwrap_or(AGENT)]).or(agent.as_deref()).unwrap_or(UNNAMED),
        session: header(&["mcp-session-id"]).unwrap_or_default(),
        approval: header(&["x-nethical-approval"]).unwrap_or_default(),
        ..Line::default()
    };
    let tool = header(&["mcp-name"]).filter(|_| header(&["mcp-method"]) == Some("tools/call"));
    let tool = tool.map(decoded).transpose()?;
    let tool = tool.as_deref();
    let id = format!("{host}/{}", tool.unwrap_or_default());
    let kind = "tool_call";
    let resource_type = "mcp_tool";
    let resource_id = id.as_str();
    let tool = tool.map(|name| Line { kind, name, resource_type, resource_id, ..from });
    let proxied = ProxiedRequest { method, host: &host, target, from };
    let ruled = proxied.judge(&call, tool, deadline(None)).await;
    let decision = ruled.decision_id();
    let is_nginx = call.headers.contains_key(TARGET[0]);
    let (status, wait_ms) = match ruled.ruling {
        Ruling::Fault(problem) => return Err(problem),
        Ruling::Go => (StatusCode::OK, None),
        // nginx takes any other status for a fault of ours.
        Ruling::No { retry_after_ms: Some(ms) } if !is_nginx => (StatusCode::TOO_MANY_REQUESTS, Some(ms)),
        _ => (StatusCode::FORBIDDEN, None),
    };
    let reply = Reply::text("text/plain; charset=utf-8", ruled.text).status(status);
    Ok(reply.header("x-nethical-decision", &decision).retry_after(wait_ms))
}

fn text(value: &HeaderValue) -> Option<&str> {
    std::str::from_utf8(value.as_bytes()).ok().filter(|text| !text.is_empty())
}

/// Returns the host from the one place that the asking proxy sets itself.
fn host_of<'a>(headers: &'a HeaderMap, target: &'a str) -> Result<&'a str, Problem> {
    let [original_uri, forwarded_uri, original_url] = TARGET.map(|name| headers.contains_key(name));
    if forwarded_uri && headers.contains_key(FORWARDED_HOST) {
        if original_uri || original_url {
            let detail = "headers of two kinds of proxy are mixed, so the host is not certain: remove the others";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }
        return agreed(headers, &[FORWARDED_HOST]);
    }
    let absolute = target.split_once("://").filter(|_| original_url && !target.starts_with('/'));
    let in_url = absolute.and_then(|(_, rest)| rest.split(['/', '?']).next());
    Ok(in_url.or_else(|| headers.get("host").and_then(text)).unwrap_or_default())
}

/// Returns the one value of these headers. A proxy sets its own, and passes those of other proxies
/// on as the client has chosen them.
fn agreed<'a>(headers: &'a HeaderMap, names: &[&str]) -> Result<&'a str, Problem> {
    let mut given = names.iter().flat_map(|name| headers.get_all(*name));
    let first = given.next();
    if given.any(|other| Some(other) != first) {
        let detail = format!("the headers {} differ: let the proxy send one of them", names.join(", "));
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    first.and_then(text).ok_or_else(|| missing(&format!("the header {}", names.join(" or "))))
}

/// Returns a tool's name, which MCP lets a client write as `=?base64?…?=`.
fn decoded(name: &str) -> Result<String, Problem> {
    let Some(rest) = name.strip_prefix("=?") else { return Ok(name.to_owned()) };
    let digits = rest.strip_prefix("base64?").and_then(|rest| rest.strip_suffix("?="));
    let name = digits.and_then(|digits| String::from_utf8(BASE64_STANDARD.decode(digits).ok()?).ok());
    name.ok_or_else(|| Problem::new(Code::MalformedRequest, "the header mcp-name cannot be decoded"))
}
