//! The gRPC service that the agentgateway proxy calls to check Model Context Protocol (MCP)
//! traffic. It authorizes MCP calls and inspects the responses of MCP servers.
//!
//! A server's response is untrusted content. It is therefore submitted as an *observation*, which
//! Nethical inspects before the agent reads it.

use std::borrow::Cow;

use prost::Message;
use prost_types::Struct;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use nethical_client::ruling::result::{announced, content_in, notice_in};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::request::object;

use super::super::call::Call;
use super::super::endpoint::endpoints;
use super::grpc::{Layout, STRUCT, string_field, timeout, unary};
use super::mcp::{self, CALL};
use super::proxied::{Line, UNNAMED};
use super::ruling::{Capabilities, EnforcedDecision, Ruling, enforce};

/// Error codes for `AuthorizationError`.
const PERMISSION_DENIED: i32 = 1;
const RESOURCE_EXHAUSTED: i32 = 2;

/// The [`Layout`] that is used to count the fields of a [`Passing`] message.
static PASSING: Layout = Layout(&[(3, &STRUCT)]);

/// The protobuf messages `McpRequest` and `McpResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct Passing {
    /// The names of the MCP servers.
    #[prost(string, repeated, tag = "1")]
    pub services: Vec<String>,
    #[prost(string, tag = "2")]
    pub method: String,
    /// Metadata that the gateway has about the client.
    #[prost(message, optional, tag = "3")]
    pub known: Option<Struct>,
    /// The parameters of a request, or the result of a response, as JSON.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub content: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "5")]
    pub headers: Vec<Header>,
}

/// The protobuf message `McpHeader`.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// The protobuf messages `McpRequestResult` and `McpResponseResult`. Exactly one of the three
/// fields is set.
#[derive(Clone, PartialEq, Message)]
pub struct Outcome {
    #[prost(message, optional, tag = "1")]
    pub pass: Option<Pass>,
    #[prost(bytes = "vec", optional, tag = "2")]
    pub mutated: Option<Vec<u8>>,
    #[prost(message, optional, tag = "3")]
    pub error: Option<Refusal>,
}

/// The protobuf message `Pass`.
#[derive(Clone, PartialEq, Message)]
pub struct Pass {}

/// The protobuf message `AuthorizationError`.
#[derive(Clone, PartialEq, Message)]
pub struct Refusal {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub reason: String,
}

endpoints! {
    "adapters";

    /// Authorize a Model Context Protocol call.
    McpCheckRequest: POST "/agentgateway.dev.ext_mcp.ExtMcp/CheckRequest" Grpc, Decide
        => |call| unary(call, &PASSING, request), |_| ();

    /// Inspect the response of an MCP server.
    McpCheckResponse: POST "/agentgateway.dev.ext_mcp.ExtMcp/CheckResponse" Grpc, Decide
        => |call| unary(call, &PASSING, response), |_| ();
}

/// Authorizes an MCP call.
async fn request(call: Call, passing: Passing) -> Result<Outcome, Problem> {
    let params = passing.json()?;
    let method = Cow::Borrowed(passing.method.as_str());
    let Some(asked) = mcp::McpCall::of(RawValue::NULL, method, params, &passing.services.join(","))? else {
        return Ok(Outcome { pass: Some(Pass {}), ..Outcome::default() });
    };
    let ruled = decide_line(&call, asked.on(passing.line())).await;
    outcome(ruled, |args| {
        // For methods other than `tools/call`, the action's arguments are the whole `params`
        // object. The redacted arguments therefore replace all of `params`.
        if passing.method != CALL {
            return Some(args.to_owned());
        }
        let mut fields = JsonFields::of("params", params.map_or("{}", RawValue::get)).ok()?;
        fields.take("arguments");
        let args: &RawValue = serde_json::from_str(args).ok()?;
        let own: [JsonField<'_>; 1] = [(Cow::Borrowed("arguments"), args)];
        Some(object(&[fields.left(), &own].concat()))
    })
}

/// Submits the response of an MCP server for inspection before the agent reads it.
async fn response(call: Call, passing: Passing) -> Result<Outcome, Problem> {
    #[derive(Serialize)]
    struct Observed<'a> {
        from: &'static str,
        content: Option<&'a RawValue>,
    }
    let is_description = mcp::DESCRIBING.contains(&passing.method.as_str());
    let from = if is_description { "tool_description" } else { "external" };
    let args = to_raw_value(&Observed { from, content: passing.json()? }).expect("JSON serialises");
    let name = format!("{}/{}", passing.services.join(","), passing.method);
    let line = Line { kind: "observation", name: &name, args: Some(&args), ..passing.line() };
    let ruled = decide_line(&call, line).await;
    let notice = notice_in(&ruled.answer).filter(|_| !is_description).map(str::to_owned);
    outcome(ruled, |args| {
        let content = content_in(args)?;
        Some(notice.map_or_else(|| content.to_owned(), |notice| announced(content, &notice)))
    })
}

impl Passing {
    fn json(&self) -> Result<Option<&RawValue>, Problem> {
        let Some(content) = self.content.as_ref().filter(|content| !content.is_empty()) else { return Ok(None) };
        let refuse = |error: serde_json::Error| Problem::new(Code::MalformedRequest, error.to_string());
        serde_json::from_slice(content).map(Some).map_err(refuse)
    }

    /// Returns an action in which only the agent and tenant are set. The agent is taken from the
    /// gateway's metadata, or otherwise from the `X-Agent-Id` header.
    fn line(&self) -> Line<'_> {
        let known = |name: &str| string_field(self.known.as_ref()?, name);
        let header = self.headers.iter().find(|header| header.key.eq_ignore_ascii_case("x-agent-id"));
        let header = header.and_then(|header| std::str::from_utf8(&header.value).ok());
        let agent_id = known("agent").or_else(|| known("sub")).or(header).unwrap_or(UNNAMED);
        Line { agent_id, tenant: known("tenant").unwrap_or_default(), ..Line::default() }
    }
}

async fn decide_line(call: &Call, line: Line<'_>) -> EnforcedDecision {
    let can = Capabilities { transform: true, ..Capabilities::default() };
    enforce(call, line.item(call.own_tenant()), timeout(&call.headers), &can).await
}

/// Converts a ruling into the gRPC result. If the ruling redacts the action's arguments, `replace`
/// builds the new message content from the redacted arguments.
fn outcome(ruled: EnforcedDecision, replace: impl FnOnce(&str) -> Option<String>) -> Result<Outcome, Problem> {
    let refuse = |code| Ok(Outcome { error: Some(Refusal { code, reason: ruled.text.clone() }), ..Outcome::default() });
    match &ruled.ruling {
        Ruling::Fault(problem) => Err(problem.clone()),
        Ruling::Go => Ok(Outcome { pass: Some(Pass {}), ..Outcome::default() }),
        Ruling::GoWith(args) => match replace(args) {
            Some(text) => Ok(Outcome { mutated: Some(text.into_bytes()), ..Outcome::default() }),
            None => refuse(PERMISSION_DENIED),
        },
        Ruling::No { retry_after_ms: Some(_) } => refuse(RESOURCE_EXHAUSTED),
        _ => refuse(PERMISSION_DENIED),
    }
}
