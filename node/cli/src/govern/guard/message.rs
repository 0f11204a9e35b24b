//! Messages of the Model Context Protocol over standard input and output: one JSON-RPC object a
//! line. They are read only as far as the guard needs, and everything else keeps its bytes.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::request::{missing, object};

/// JSON-RPC code for a text that is not a message.
const NO_MESSAGE: i32 = -32_700;
/// The fields of a message.
const NAMES: [&str; 6] = ["jsonrpc", "id", "method", "params", "result", "error"];

/// A message.
#[derive(Debug)]
pub struct Message<'a> {
    pub id: Option<&'a RawValue>,
    pub method: Option<String>,
    pub params: Option<&'a RawValue>,
    /// The field `result` or `error`, with its name.
    pub outcome: Option<(&'static str, &'a RawValue)>,
}

impl<'a> Message<'a> {
    /// Reads one object. Refuses one that could mean something else to another reader.
    pub fn read(line: &'a str) -> Result<Self, Problem> {
        let mut fields = JsonFields::of("", line)?;
        fields.check_case(&NAMES)?;
        let method: Option<String> = fields.read("method")?;
        let [result, error] = ["result", "error"].map(|name| fields.take(name).map(|value| (name, value)));
        if usize::from(method.is_some()) + result.iter().chain(&error).count() > 1 {
            return Err(Problem::new(Code::MalformedRequest, "a message has one of method, result and error"));
        }
        Ok(Self { id: fields.take("id"), method, params: fields.take("params"), outcome: result.or(error) })
    }

    /// Returns the tool and the arguments of `tools/call`.
    pub fn call(&self) -> Result<(String, &'a str), Problem> {
        let mut params = JsonFields::of("params", self.params.map_or("{}", RawValue::get))?;
        params.check_case(&["name", "arguments"])?;
        let tool = params.read("name")?.ok_or_else(|| missing("params.name"))?;
        Ok((tool, params.take("arguments").map_or("{}", RawValue::get)))
    }
}

/// Returns the answer to a text that is not a message.
pub fn refusal(why: &str) -> String {
    let error = json!({ "code": NO_MESSAGE, "message": format!("not passed on: {why}") });
    format!("{}\n", json!({ "jsonrpc": "2.0", "id": null, "error": error }))
}

/// Returns a tool's result that tells the model why it has none. Newer clients fail without
/// `resultType`.
pub fn denial(id: &str, text: &str) -> String {
    let result = json!({ "content": [{ "type": "text", "text": text }], "isError": true, "resultType": "complete" });
    format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{result}}}{}"#, '\n')
}

/// Returns a message with another value at a path of fields, such as `["params", "arguments"]`.
/// `None` if there is no object on the way.
pub fn with(message: &str, path: &[&str], value: &str) -> Option<String> {
    replaced(message, path, value).map(|text| format!("{text}\n"))
}

fn replaced(text: &str, path: &[&str], value: &str) -> Option<String> {
    let Some((name, rest)) = path.split_first() else { return Some(value.to_owned()) };
    let fields = JsonFields::of("", text).ok()?;
    let old = fields.left().iter().find(|(found, _)| found == name).map(|(_, raw)| *raw);
    let new = RawValue::from_string(replaced(old.map_or("{}", RawValue::get), rest, value)?).ok()?;
    let kept = fields.left().iter().filter(|(found, _)| found != name).cloned();
    let all: Vec<JsonField<'_>> = kept.chain([(Cow::Borrowed(*name), &*new)]).collect();
    Some(object(&all))
}

/// Returns the tools of a list, each with its name.
pub fn tools(result: &str) -> Option<Vec<(String, &RawValue)>> {
    #[derive(Deserialize)]
    struct List<'a> {
        #[serde(borrow)]
        tools: Vec<&'a RawValue>,
    }
    #[derive(Deserialize)]
    struct ListedTool {
        name: String,
    }
    let List { tools } = serde_json::from_str(result).ok()?;
    tools.into_iter().map(|raw| Some((serde_json::from_str::<ListedTool>(raw.get()).ok()?.name, raw))).collect()
}
