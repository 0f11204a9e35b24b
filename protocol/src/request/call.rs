//! Extracts the tool name and arguments from the tool call formats of different agent protocols,
//! which vary in their field names and wrapper objects.
//!
//! If several fields contain arguments, they are merged. Conflicting values for the same argument
//! are rejected.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::join::{joined, object};
use crate::error::{Code, Problem};
use crate::fields::{JsonField, JsonFields, check_unique, letters, malformed, shown};

/// Names of the fields that contain arguments, in lower case and without `_` and `-`. MCP, OpenAI
/// and Mistral use `arguments`, Anthropic uses `input`, Gemini and LangChain use `args`, Cohere
/// uses `parameters`, and coding agent hooks use `tool_input` or `toolArgs`.
const ARGUMENTS: [&str; 15] = [
    "args",
    "arguments",
    "input",
    "inputs",
    "parameters",
    "params",
    "kwargs",
    "toolinput",
    "toolargs",
    "toolarguments",
    "toolparameters",
    "toolkwargs",
    "functionargs",
    "functionarguments",
    "actioninput",
];
/// Names of the fields that contain the tool or function name.
const NAMES: [&str; 4] = ["name", "tool", "toolname", "functionname"];
/// Names of the fields that wrap the tool name and arguments in an object. `params` is also a
/// wrapper if it contains both a tool name and arguments, as in MCP's `tools/call`.
const WRAPPERS: [&str; 5] = ["function", "functioncall", "toolcall", "toolcalls", "tooluse"];
/// Fields that identify an object as a tool call, with their accepted values. Any other value
/// causes the request to be rejected, because the field may then be a real argument that must not
/// be dropped. For example, `"method": "tools/call"` marks a call, but `"method": "POST"` does not.
const MARKS: [(&str, &[&str]); 4] = [
    ("type", &["function", "functioncall", "toolcall", "tooluse", "custom", "customtoolcall", "servertooluse"]),
    ("jsonrpc", &["2.0"]),
    ("method", &["tools/call"]),
    ("status", &["completed", "inprogress"]),
];
/// Names of the fields that contain a tool call's id. These ids are validated and then discarded,
/// because Nethical uses only `request_id` to detect retries.
const IDS: [&str; 4] = ["step", "callid", "toolcallid", "tooluseid"];
/// Names of fields that contain a call id, but only in an object that is known to be a tool call.
/// In other objects, `id` and `index` may have a different meaning.
const OWN_IDS: [&str; 2] = ["id", "index"];
const ID_BYTES_MAX: usize = 128;
/// Maximum nesting depth of wrappers. For example, OpenAI's `tool_calls` with `function` inside has
/// two levels.
const WRAPPER_DEPTH_MAX: u8 = 4;

/// Accumulates the tool name and arguments of a call during parsing.
#[derive(Debug, Default)]
pub struct Call {
    name: Option<String>,
    /// The arguments as one JSON object, or an empty string if there are none yet.
    arguments: String,
    depth: u8,
}

impl Call {
    /// Removes and parses all fields in `fields` that describe the call.
    pub fn take(&mut self, fields: &mut JsonFields<'_>) -> Result<(), Problem> {
        fields.know(&["name", "args"]);
        self.take_labels(fields)?;
        for (name, raw) in fields.take_where(|name, _| is_like(name, &NAMES)) {
            self.named(read(&fields.path(&name), raw)?)?;
        }
        let carried = fields.take_where(|name, _| is_like(name, &ARGUMENTS) || is_like(name, &WRAPPERS));
        for (name, raw) in carried.into_iter().filter(|(_, raw)| raw.get() != "null") {
            let path = fields.path(&name);
            match is_like(&name, &WRAPPERS) || (is_like(&name, &["params"]) && self.is_call(raw)) {
                true => self.unwrap(&path, raw)?,
                false => self.read_arguments(&path, (name, raw))?,
            }
        }
        Ok(())
    }

    /// Parses an object with caller-defined fields. The contents of an argument field, such as
    /// `args`, are merged into the arguments. Every other field becomes an argument itself.
    pub fn free(&mut self, mut fields: JsonFields<'_>) -> Result<(), Problem> {
        self.take_arguments(&mut fields)?;
        self.add(&object(fields.left()))
    }

    /// Removes the fields that contain an argument object, and merges their contents into the
    /// arguments.
    pub(super) fn take_arguments(&mut self, fields: &mut JsonFields<'_>) -> Result<(), Problem> {
        let carried = fields.take_where(|name, raw| is_like(name, &ARGUMENTS) && holds_object(raw));
        for (name, raw) in carried {
            self.read_arguments(&fields.path(&name), (name, raw))?;
        }
        Ok(())
    }

    /// Returns the tool name, and the arguments as one JSON object.
    pub fn end(self) -> (Option<String>, String) {
        (self.name, if self.arguments.is_empty() { "{}".to_owned() } else { self.arguments })
    }

    /// Sets the tool name. Returns an error if a different name was already set.
    pub fn named(&mut self, name: Option<String>) -> Result<(), Problem> {
        self.name = single_value("names", [self.name.take(), name])?;
        Ok(())
    }

    fn take_labels(&self, fields: &mut JsonFields<'_>) -> Result<(), Problem> {
        let words = |name: &str| MARKS.iter().find(|(mark, _)| is_like(name, &[*mark])).map(|(_, words)| *words);
        let marks = fields.take_where(|name, _| words(name).is_some());
        for (name, raw) in &marks {
            if !is_like(raw.get().trim_matches('"'), words(name).unwrap_or_default()) {
                let given = shown(raw.get());
                return Err(refusal(format!("{} is {given}, which does not identify a tool call", fields.path(name))));
            }
        }
        let is_call = self.depth > 0 || !marks.is_empty();
        let ids = fields.take_where(|name, _| is_like(name, &IDS) || (is_call && is_like(name, &OWN_IDS)));
        ids.into_iter().try_for_each(|(name, raw)| check_id(&fields.path(&name), raw))
    }

    /// Returns `true` if the `params` value has MCP's form, which contains the tool name and its
    /// arguments.
    fn is_call(&self, raw: &RawValue) -> bool {
        let has = |inner: &JsonFields<'_>, names| inner.left().iter().any(|(name, _)| is_like(name, names));
        JsonFields::of("", raw.get())
            .is_ok_and(|inner| has(&inner, &NAMES) && (self.name.is_none() || has(&inner, &ARGUMENTS)))
    }

    fn unwrap(&mut self, path: &str, raw: &RawValue) -> Result<(), Problem> {
        self.depth += 1;
        let text = raw.get();
        if self.depth > WRAPPER_DEPTH_MAX {
            return Err(refusal(format!("{path}: the tool call is nested too deeply")));
        }
        if text.starts_with('"') {
            return self.named(read(path, raw)?);
        }
        let calls: Vec<&RawValue> = match text.starts_with('[') {
            true => read(path, raw)?,
            false => vec![raw],
        };
        if calls.len() > 1 {
            let how = "send one request per tool call, or use /v1/decisions:batch";
            return Err(refusal(format!("{path} has {} calls: {how}", calls.len())));
        }
        calls.into_iter().try_for_each(|call| {
            let mut inner = JsonFields::of(path, call.get())?;
            self.take(&mut inner)?;
            let meta = inner.take_where(|name, _| name == "_meta");
            self.add(&object(&meta))?;
            inner.end()
        })
    }

    /// Parses a field that contains arguments, either as an object or as a JSON-encoded string. Any
    /// other string becomes a single argument under the field's name.
    fn read_arguments(&mut self, path: &str, (name, raw): JsonField<'_>) -> Result<(), Problem> {
        if raw.get().starts_with('{') {
            return self.add(raw.get());
        }
        // PHP encodes an empty object as `[]`.
        if is_empty_list(raw.get()) {
            return Ok(());
        }
        let text: String = serde_json::from_str(raw.get())
            .map_err(|_| refusal(format!("{path} is not an object: send arguments as {{\"name\": value}}")))?;
        match text.trim() {
            "" | "null" => Ok(()),
            inner if is_empty_list(inner) => Ok(()),
            inner if inner.starts_with('{') => {
                check_unique(inner).map_err(|error| malformed(path, &error))?;
                self.add(inner)
            }
            _ => self.add(&object(&[(name, raw)])),
        }
    }

    /// Merges a JSON object into the arguments collected so far.
    pub fn add(&mut self, arguments: &str) -> Result<(), Problem> {
        if arguments == "{}" {
            return Ok(());
        }
        self.arguments = match self.arguments.is_empty() {
            true => arguments.to_owned(),
            false => joined("arguments", &self.arguments, arguments)?.into_owned(),
        };
        Ok(())
    }
}

/// Returns the value from several alternative fields. Returns an error if they have different
/// values, because one value would be lost.
pub fn single_value<const N: usize>(what: &str, given: [Option<String>; N]) -> Result<Option<String>, Problem> {
    let mut given = given.into_iter().flatten();
    let first = given.next();
    match given.find(|other| Some(other) != first.as_ref()) {
        Some(other) => {
            let first = first.unwrap_or_default();
            Err(refusal(format!("conflicting {what}: {:?} and {:?}", shown(&first), shown(&other))))
        }
        None => Ok(first),
    }
}

fn read<'a, T: Deserialize<'a>>(path: &str, raw: &'a RawValue) -> Result<T, Problem> {
    serde_json::from_str(raw.get()).map_err(|error| malformed(path, &error))
}

fn refusal(detail: String) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

fn is_like(name: &str, known: &[&str]) -> bool {
    // As an optimisation, compare the first letters before the whole names. The known names are
    // ASCII, so their first byte is their first letter.
    let first = letters(name).next();
    let begins_alike = |known: &&&str| known.bytes().next().map(char::from) == first;
    known.iter().filter(begins_alike).any(|known| letters(name).eq(known.chars()))
}

fn holds_object(raw: &RawValue) -> bool {
    let is_text = || serde_json::from_str::<String>(raw.get()).is_ok_and(|text| text.trim_start().starts_with('{'));
    raw.get().starts_with('{') || (raw.get().starts_with('"') && is_text())
}

fn is_empty_list(text: &str) -> bool {
    text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).is_some_and(|items| items.trim().is_empty())
}

/// Validates a call id. The allowed characters cannot express prose or commands, so detectors do
/// not need to scan ids.
fn check_id(path: &str, raw: &RawValue) -> Result<(), Problem> {
    let is_sign = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:/|=+".contains(&byte);
    let text = raw.get().trim_matches('"');
    match text.len() <= ID_BYTES_MAX && text.bytes().all(is_sign) {
        true => Ok(()),
        false => Err(refusal(format!("{path} must be a call id of up to 128 letters, digits or `_-.:/|=+`"))),
    }
}
