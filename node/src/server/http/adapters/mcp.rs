//! Calls of the Model Context Protocol inside HTTP requests, and refusals that its clients show to
//! their models.

use std::borrow::Cow;

use serde_json::json;
use serde_json::value::RawValue;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::JsonFields;

use super::proxied::Line;

/// Methods whose answers describe a server or what it offers.
pub const DESCRIBING: [&str; 6] =
    ["initialize", "server/discover", "tools/list", "resources/list", "resources/templates/list", "prompts/list"];
/// Other methods that neither do nor read anything but the protocol itself.
const PLUMBING: [&str; 3] = ["ping", "logging/setLevel", "roots/list"];
/// Method that calls a tool.
pub const CALL: &str = "tools/call";
/// Begins the names of messages that expect no answer.
const NOTIFICATION: &str = "notifications/";
/// JSON-RPC code of a refusal, from AuthZEN's binding for MCP.
const REFUSED: i32 = -32_001;

/// A call in a request's body.
#[derive(Debug)]
pub struct McpCall<'a> {
    id: &'a RawValue,
    method: Cow<'a, str>,
    /// Name of the tool; empty for other methods.
    tool: String,
    /// Type and id of what it reads or calls.
    resource: (&'static str, String),
    args: Option<&'a RawValue>,
}

/// Returns the call in a body that is JSON-RPC; `None` for another body, and for messages that only
/// serve the protocol. `host` is the server's name.
///
/// # Errors
/// `malformed-request` for JSON-RPC that two readers could understand differently.
pub fn call_in<'a>(body: &'a [u8], host: &str) -> Result<Option<McpCall<'a>>, Problem> {
    let mut fields = match std::str::from_utf8(body).map(|text| JsonFields::of("", text)) {
        Ok(Ok(fields)) => fields,
        _ if may_hide_call(body) => {
            let detail = "send one JSON-RPC message in a request: strict JSON in UTF-8, and no batch";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }
        _ => return Ok(None),
    };
    if !is_message(&fields) {
        return Ok(None);
    }
    fields.check_case(&["jsonrpc", "method", "params"])?;
    let id = fields.take("id").unwrap_or(RawValue::NULL);
    match fields.read::<Cow<'_, str>>("method")? {
        Some(method) => McpCall::of(id, method, fields.take("params"), host),
        None => Ok(None),
    }
}

/// True if a lenient server takes an object for a message.
fn is_message(fields: &JsonFields<'_>) -> bool {
    fields.left().iter().any(|(name, value)| match name.to_uppercase().as_str() {
        "JSONRPC" => true,
        "METHOD" => serde_json::from_str::<String>(value.get()).is_ok_and(|method| method == CALL),
        _ => false,
    })
}

/// True if a lenient server may find a call in a body that is not a strict JSON object: in a batch,
/// in UTF-16, or beside a `NaN`.
fn may_hide_call(body: &[u8]) -> bool {
    let is_suspect = |bytes: &[u8]| {
        let text: String = bytes.iter().filter(|byte| byte.is_ascii_graphic()).map(|byte| char::from(*byte)).collect();
        text.starts_with(['{', '[']) && (text.to_lowercase().contains("\"method\"") || text.contains("\\u00"))
    };
    let hides = |one: &str| JsonFields::of("", one).map_or_else(|_| is_suspect(one.as_bytes()), |one| is_message(&one));
    match serde_json::from_slice::<Vec<&RawValue>>(body) {
        Ok(all) => all.iter().any(|one| hides(one.get())),
        Err(_) => is_suspect(body),
    }
}

impl<'a> McpCall<'a> {
    /// Reads a method with its parameters. `None` if it only serves the protocol.
    pub fn of(
        id: &'a RawValue,
        method: Cow<'a, str>,
        params: Option<&'a RawValue>,
        host: &str,
    ) -> Result<Option<Self>, Problem> {
        if DESCRIBING.contains(&&*method) || PLUMBING.contains(&&*method) || method.starts_with(NOTIFICATION) {
            return Ok(None);
        }
        let mut inner = params.map_or(Ok(JsonFields::default()), |params| JsonFields::of("params", params.get()))?;
        inner.check_case(&["name", "uri", "arguments"])?;
        // A field that the method does not read must not stand in for the one that it reads.
        let (kind, field) = match method.split('/').next() {
            Some("tools") => ("mcp_tool", "name"),
            Some("resources") => ("mcp_resource", "uri"),
            Some("prompts") => ("mcp_prompt", "name"),
            Some("tasks") => ("mcp_server", "taskId"),
            _ => ("mcp_server", "name"),
        };
        let target = inner.read::<String>(field)?.unwrap_or_default();
        let resource = (kind, if kind == "mcp_resource" { target.clone() } else { format!("{host}/{target}") });
        let (tool, args) = match method == CALL {
            true => (target, inner.take("arguments")),
            false => (String::new(), params),
        };
        Ok(Some(Self { id, method, tool, resource, args }))
    }
}

impl McpCall<'_> {
    /// Completes a line with the call.
    pub fn on<'s>(&'s self, line: Line<'s>) -> Line<'s> {
        let resource_type = self.resource.0;
        let resource_id = self.resource.1.as_str();
        let reads = matches!(resource_type, "mcp_resource" | "mcp_prompt");
        let kind = if reads { "data_access" } else { "tool_call" };
        let name = if self.method == CALL { self.tool.as_str() } else { &*self.method };
        Line { kind, name, resource_type, resource_id, args: self.args, ..line }
    }

    /// Writes the answer to a refused call. A tool's refusal is a result, so that the model reads
    /// the reason; without `resultType`, newer clients fail.
    pub fn refusal(&self, text: &str) -> String {
        let (field, value) = if self.method == CALL {
            let content = json!([{ "type": "text", "text": text }]);
            ("result", json!({ "content": content, "isError": true, "resultType": "complete" }))
        } else {
            ("error", json!({ "code": REFUSED, "message": text }))
        };
        // The id goes back exactly as it came.
        format!(r#"{{"jsonrpc":"2.0","id":{},"{field}":{value}}}"#, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(text: &str) -> Result<Option<(String, String)>, Code> {
        let read = call_in(text.as_bytes(), "shop").map_err(|problem| problem.code)?;
        Ok(read.map(|call| {
            let line = call.on(Line::default());
            (line.name.to_owned(), line.resource_id.to_owned())
        }))
    }

    #[test]
    fn calls_are_found_whatever_stands_around_them_and_odd_ones_are_refused() {
        let some = |name: &str, resource: &str| Ok(Some((name.to_owned(), resource.to_owned())));
        let pay = r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"pay","arguments":{"to":"x"}}}"#;
        for (text, expected) in [
            (pay, some("pay", "shop/pay")),
            (&*pay.replace("tools/call", "tools\\u002fcall"), some("pay", "shop/pay")),
            (
                r#"{"jsonrpc":"2.0","id":1,"method":"resources/read","params":{"name":"y","uri":"file:///x"}}"#,
                some("resources/read", "file:///x"),
            ),
            (r#"{"jsonrpc":"2.0","id":1,"method":"new/thing"}"#, some("new/thing", "shop/")),
            (r#"{"jsonrpc":"2.0","id":1,"method":"tools/list"}"#, Ok(None)),
            (r#"{"jsonrpc":"2.0","id":1,"result":{}}"#, Ok(None)),
            (r#"{"method":"card"}"#, Ok(None)),
            (r#"[{"method":"card"}]"#, Ok(None)),
            (&*pay.replace("jsonrpc", "other"), some("pay", "shop/pay")),
            (&*pay.replace(":1,", ":1e999,"), some("pay", "shop/pay")),
            (&*pay.replace(":1,", &format!(":{}{},", "[".repeat(200), "]".repeat(200))), some("pay", "shop/pay")),
            (&*pay.replace(":1,", ":NaN,"), Err(Code::MalformedRequest)),
            (&*pay.replace("method", "Method"), Err(Code::MalformedRequest)),
            (&*pay.replace("arguments", "Arguments"), Err(Code::MalformedRequest)),
            (&*pay.replace("", "\0"), Err(Code::MalformedRequest)),
            (&*format!("\u{feff}{pay}"), Err(Code::MalformedRequest)),
            (&*format!("{pay} and more"), Err(Code::MalformedRequest)),
            ("a=b", Ok(None)),
            (&*format!("[{pay}]"), Err(Code::MalformedRequest)),
            (&*pay.replace(r#""id":1"#, r#""method":"ping""#), Err(Code::MalformedRequest)),
        ] {
            assert_eq!(call(text), expected, "{text}");
        }
    }

    #[test]
    fn a_refused_tool_answers_the_model_and_other_methods_fail() {
        let refusal = |method: &str| -> serde_json::Value {
            let text = format!(r#"{{"jsonrpc":"2.0","id":"7","method":"{method}"}}"#);
            let call = call_in(text.as_bytes(), "shop").expect("it is whole").expect("it is a call");
            serde_json::from_str(&call.refusal("no")).expect("JSON")
        };
        let message = refusal(CALL);
        assert_eq!(
            (&message["id"], &message["result"]["isError"], &message["result"]["resultType"]),
            (&"7".into(), &true.into(), &"complete".into())
        );
        assert_eq!(message["result"]["content"][0], serde_json::json!({ "type": "text", "text": "no" }));
        assert_eq!(refusal("prompts/get")["error"]["code"], REFUSED);
    }
}
