//! Extracts the tool name and arguments from the tool call formats of different agent protocols,
//! which vary in their field names and wrapper objects.
//!
//! If several fields contain arguments, they are merged. Conflicting values for the same argument
//! are rejected.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::merge::{merge_objects, to_json_object};
use crate::error::{Code, Problem};
use crate::fields::{JsonField, JsonFields, check_unique, malformed, normalized_chars, truncate_for_error};

/// Names of the fields that contain arguments, in lower case and without `_` and `-`. MCP, OpenAI
/// and Mistral use `arguments`, Anthropic uses `input`, Gemini and LangChain use `args`, Cohere
/// uses `parameters`, and coding agent hooks use `tool_input` or `toolArgs`.
const ARGUMENT_FIELDS: [&str; 15] = [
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
const NAME_FIELDS: [&str; 4] = ["name", "tool", "toolname", "functionname"];
/// Names of the fields that wrap the tool name and arguments in an object. `params` is also a
/// wrapper if it contains both a tool name and arguments, as in MCP's `tools/call`.
const WRAPPER_FIELDS: [&str; 5] = ["function", "functioncall", "toolcall", "toolcalls", "tooluse"];
/// Fields that identify an object as a tool call, with their accepted values. Any other value
/// causes the request to be rejected, because the field may then be a real argument that must not
/// be dropped. For example, `"method": "tools/call"` marks a call, but `"method": "POST"` does not.
const MARKER_FIELDS: [(&str, &[&str]); 4] = [
    ("type", &["function", "functioncall", "toolcall", "tooluse", "custom", "customtoolcall", "servertooluse"]),
    ("jsonrpc", &["2.0"]),
    ("method", &["tools/call"]),
    ("status", &["completed", "inprogress"]),
];
/// Names of the fields that contain a tool call's id. These ids are validated and then discarded,
/// because Nethical uses only `request_id` to detect retries.
const ID_FIELDS: [&str; 4] = ["step", "callid", "toolcallid", "tooluseid"];
/// Names of fields that contain a call id, but only in an object that is known to be a tool call.
/// In other objects, `id` and `index` may have a different meaning.
const AMBIGUOUS_ID_FIELDS: [&str; 2] = ["id", "index"];
const ID_BYTES_MAX: usize = 128;
/// Maximum nesting depth of wrappers. For example, OpenAI's `tool_calls` with `function` inside has
/// two levels.
const WRAPPER_DEPTH_MAX: u8 = 4;
/// Maximum number of objects that are merged into a call's arguments. Each merge parses all earlier
/// arguments again, so the work would otherwise be quadratic in the size of the request.
const ARGUMENT_MERGES_MAX: u8 = 16;

/// Accumulates the tool name and arguments of a call during parsing.
#[derive(Debug, Default)]
pub struct CallParser {
    name: Option<String>,
    /// The arguments as one JSON object, or an empty string if there are none yet.
    arguments: String,
    argument_merges: u8,
}

impl CallParser {
    /// Returns `true` if a field is a tool name, a wrapper or an object of arguments, and is not empty.
    pub fn describes_call(name: &str, raw: &RawValue) -> bool {
        if matches!(raw.get(), "null" | "{}" | r#""""#) || is_empty_list(raw.get()) {
            return false;
        }
        is_one_of(name, &NAME_FIELDS)
            || is_one_of(name, &WRAPPER_FIELDS)
            || (is_one_of(name, &ARGUMENT_FIELDS) && contains_object(raw))
    }

    /// Removes and parses all fields in `fields` that describe the call.
    pub fn take_call_fields(&mut self, fields: &mut JsonFields<'_>) -> Result<(), Problem> {
        self.take_nested_call_fields(fields, 0)
    }

    /// Like [`CallParser::take_call_fields`], for an object that is inside `depth` wrappers.
    fn take_nested_call_fields(&mut self, fields: &mut JsonFields<'_>, depth: u8) -> Result<(), Problem> {
        fields.add_known_names(&["name", "args"]);
        Self::take_markers_and_ids(fields, depth)?;
        for (name, raw) in fields.take_where(|name, _| is_one_of(name, &NAME_FIELDS)) {
            self.set_name(parse_field(&fields.path(&name), raw)?)?;
        }
        let argument_fields =
            fields.take_where(|name, _| is_one_of(name, &ARGUMENT_FIELDS) || is_one_of(name, &WRAPPER_FIELDS));
        for (name, raw) in argument_fields.into_iter().filter(|(_, raw)| raw.get() != "null") {
            let path = fields.path(&name);
            let is_wrapper =
                is_one_of(&name, &WRAPPER_FIELDS) || (is_one_of(&name, &["params"]) && self.is_mcp_call(raw));
            if is_wrapper {
                self.parse_wrapper(&path, raw, depth + 1)?;
            } else {
                self.read_arguments(&path, (name, raw))?;
            }
        }
        Ok(())
    }

    /// Parses an object with caller-defined fields. The contents of an argument field, such as
    /// `args`, are merged into the arguments. Every other field becomes an argument itself.
    pub fn add_custom_fields(&mut self, mut fields: JsonFields<'_>) -> Result<(), Problem> {
        self.take_arguments(&mut fields)?;
        self.merge_arguments(&to_json_object(fields.remaining()))
    }

    /// Removes the fields that contain an argument object, and merges their contents into the
    /// arguments.
    pub(super) fn take_arguments(&mut self, fields: &mut JsonFields<'_>) -> Result<(), Problem> {
        let argument_fields = fields.take_where(|name, raw| is_one_of(name, &ARGUMENT_FIELDS) && contains_object(raw));
        for (name, raw) in argument_fields {
            self.read_arguments(&fields.path(&name), (name, raw))?;
        }
        Ok(())
    }

    /// Returns the tool name, and the arguments as one JSON object.
    pub fn finish(self) -> (Option<String>, String) {
        (self.name, if self.arguments.is_empty() { "{}".to_owned() } else { self.arguments })
    }

    /// Sets the tool name. Returns an error if a different name was already set.
    pub fn set_name(&mut self, name: Option<String>) -> Result<(), Problem> {
        self.name = single_value("names", [self.name.take(), name])?;
        Ok(())
    }

    /// Validates and discards the fields that only mark an object as a tool call or contain its id.
    /// See [`MARKER_FIELDS`] and [`ID_FIELDS`].
    fn take_markers_and_ids(fields: &mut JsonFields<'_>, depth: u8) -> Result<(), Problem> {
        let accepted_values = |name: &str| {
            MARKER_FIELDS
                .iter()
                .find(|(marker, _)| is_one_of(name, &[*marker]))
                .map(|(_, accepted_values)| *accepted_values)
        };
        let markers = fields.take_where(|name, _| accepted_values(name).is_some());
        for (name, raw) in &markers {
            if !is_one_of(raw.get().trim_matches('"'), accepted_values(name).unwrap_or_default()) {
                let value = truncate_for_error(raw.get());
                return Err(malformed_request(format!(
                    "{} is {value}, which does not identify a tool call",
                    fields.path(name)
                )));
            }
        }

        let is_call = depth > 0 || !markers.is_empty();
        let ids = fields
            .take_where(|name, _| is_one_of(name, &ID_FIELDS) || (is_call && is_one_of(name, &AMBIGUOUS_ID_FIELDS)));
        ids.into_iter().try_for_each(|(name, raw)| check_id(&fields.path(&name), raw))
    }

    /// Returns `true` if the `params` value has MCP's form, which contains the tool name and its
    /// arguments. If the tool name is already known, a name without arguments is not enough,
    /// because it is probably an ordinary argument called `name`.
    fn is_mcp_call(&self, raw: &RawValue) -> bool {
        let has_field =
            |inner: &JsonFields<'_>, names| inner.remaining().iter().any(|(name, _)| is_one_of(name, names));
        JsonFields::parse("", raw.get()).is_ok_and(|inner| {
            has_field(&inner, &NAME_FIELDS) && (self.name.is_none() || has_field(&inner, &ARGUMENT_FIELDS))
        })
    }

    /// Parses a field that wraps a call, such as `function` or `tool_calls`. Its value is the tool
    /// name, one call, or a list of at most one call. `depth` is 1 for an outermost wrapper.
    fn parse_wrapper(&mut self, path: &str, raw: &RawValue, depth: u8) -> Result<(), Problem> {
        let text = raw.get();
        if depth > WRAPPER_DEPTH_MAX {
            return Err(malformed_request(format!("{path}: the tool call is nested too deeply")));
        }
        if text.starts_with('"') {
            return self.set_name(parse_field(path, raw)?);
        }

        let calls: Vec<&RawValue> = if text.starts_with('[') { parse_field(path, raw)? } else { vec![raw] };
        if calls.len() > 1 {
            let advice = "send one request per tool call, or use /v1/decisions:batch";
            return Err(malformed_request(format!("{path} has {} calls: {advice}", calls.len())));
        }
        calls.into_iter().try_for_each(|call| {
            let mut inner = JsonFields::parse(path, call.get())?;
            self.take_nested_call_fields(&mut inner, depth)?;
            // MCP's `_meta` is passed to the tool, so it is kept as an argument.
            let meta = inner.take_where(|name, _| name == "_meta");
            self.merge_arguments(&to_json_object(&meta))?;
            inner.finish()
        })
    }

    /// Parses a field that contains arguments, either as an object or as a JSON-encoded string. Any
    /// other string becomes a single argument under the field's name.
    fn read_arguments(&mut self, path: &str, (name, raw): JsonField<'_>) -> Result<(), Problem> {
        if raw.get().starts_with('{') {
            return self.merge_arguments(raw.get());
        }
        // PHP encodes an empty object as `[]`.
        if is_empty_list(raw.get()) {
            return Ok(());
        }
        let text: String = serde_json::from_str(raw.get()).map_err(|_| {
            malformed_request(format!("{path} is not an object: send arguments as {{\"name\": value}}"))
        })?;
        match text.trim() {
            "" | "null" => Ok(()),
            inner if is_empty_list(inner) => Ok(()),
            inner if inner.starts_with('{') => {
                check_unique(inner).map_err(|error| malformed(path, &error))?;
                self.merge_arguments(inner)
            }
            _ => self.merge_arguments(&to_json_object(&[(name, raw)])),
        }
    }

    /// Merges a JSON object into the arguments collected so far.
    pub fn merge_arguments(&mut self, arguments: &str) -> Result<(), Problem> {
        if arguments == "{}" {
            return Ok(());
        }
        if self.argument_merges == ARGUMENT_MERGES_MAX {
            return Err(malformed_request(format!(
                "the arguments are spread over more than {ARGUMENT_MERGES_MAX} fields: put them all in `args`"
            )));
        }

        self.argument_merges += 1;
        self.arguments = if self.arguments.is_empty() {
            arguments.to_owned()
        } else {
            merge_objects("arguments", &self.arguments, arguments)?.into_owned()
        };
        Ok(())
    }
}

/// Returns the value from several alternative fields. Returns an error if they have different
/// values, because one value would be lost.
pub fn single_value<const N: usize>(label: &str, values: [Option<String>; N]) -> Result<Option<String>, Problem> {
    let mut values = values.into_iter().flatten();
    let first = values.next();
    match values.find(|other| Some(other) != first.as_ref()) {
        Some(other) => {
            let first = first.unwrap_or_default();
            Err(malformed_request(format!(
                "conflicting {label}: {:?} and {:?}",
                truncate_for_error(&first),
                truncate_for_error(&other)
            )))
        }
        None => Ok(first),
    }
}

fn parse_field<'a, T: Deserialize<'a>>(path: &str, raw: &'a RawValue) -> Result<T, Problem> {
    serde_json::from_str(raw.get()).map_err(|error| malformed(path, &error))
}

fn malformed_request(detail: String) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

/// Returns `true` if `name` is in `known`, ignoring case, `_` and `-`.
fn is_one_of(name: &str, known: &[&str]) -> bool {
    // As an optimisation, compare the first letters before the whole names. The known names are
    // ASCII, so their first byte is their first letter.
    let first = normalized_chars(name).next();
    let has_same_initial = |known: &&&str| known.bytes().next().map(char::from) == first;
    known.iter().filter(has_same_initial).any(|known| normalized_chars(name).eq(known.chars()))
}

fn contains_object(raw: &RawValue) -> bool {
    let is_encoded_object =
        || serde_json::from_str::<String>(raw.get()).is_ok_and(|text| text.trim_start().starts_with('{'));
    raw.get().starts_with('{') || (raw.get().starts_with('"') && is_encoded_object())
}

fn is_empty_list(text: &str) -> bool {
    text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).is_some_and(|items| items.trim().is_empty())
}

/// Validates a call id. The allowed characters cannot express prose or commands, so detectors do
/// not need to scan ids.
fn check_id(path: &str, raw: &RawValue) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:/|=+".contains(&byte);
    let text = raw.get().trim_matches('"');
    if text.len() <= ID_BYTES_MAX && text.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(malformed_request(format!("{path} must be a call id of up to 128 letters, digits or `_-.:/|=+`")))
    }
}
