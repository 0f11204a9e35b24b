//! Tool argument types that a bundle declares.
//!
//! `nethical policy tool import` converts a tool's schema into a declaration and writes it to the
//! bundle as a comment, for example
//! `//@tool {"name": "pay_invoice", "args": {"amount": {"is": "number"}}}`.
//! Declarations are therefore stored, activated, replayed and rolled back together with the
//! policies that rely on them, and standard Cedar tools ignore them.
//!
//! When a tool is declared, an argument that the caller omits takes the tool's default value, and a
//! bundle is rejected if it reads an argument that the tool does not have.

mod schema;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use nethical_analysis::{Value, names};
use nethical_protocol::fields::letters;

use super::given::{Kind, field, is_ambiguous, is_same_name, is_too_wide};
use crate::error::{PROBLEMS_MAX, PolicyError};

pub use schema::{Imported, Untyped, import};

/// The prefix of a line that declares a tool.
const MARK: &str = "//@tool ";
/// Maximum number of tool declarations in one bundle.
pub const TOOLS_MAX: usize = 1_024;

/// The type of a tool argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ArgType {
    /// A string.
    Text,
    /// An integer or a decimal number.
    Number,
    /// A boolean.
    Flag,
    /// A list of strings or numbers.
    Texts,
    /// An object with nested fields.
    Record,
    /// Any other value, such as a list of objects. Policies cannot read it.
    Any,
}

/// One argument of a tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Arg {
    /// The type of the argument.
    pub is: ArgType,
    /// The value that the tool uses if the caller omits the argument, as JSON. Empty if there is no
    /// default.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub default: String,
    /// The allowed values of a string argument. Empty if any string is allowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub one_of: Vec<String>,
    /// The fields of a record. Empty if the schema does not specify them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub args: BTreeMap<String, Arg>,
}

/// A tool with the types of its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ToolSignature {
    /// The canonical name of the tool. If the declaration applies only to one server that provides
    /// the tool, the name is prefixed with that server's name.
    pub name: String,
    /// The tenant that the declaration applies to. Empty if it applies to all tenants.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// The tool's arguments, by name.
    #[serde(default)]
    pub args: BTreeMap<String, Arg>,
}

/// All tools that a bundle declares, by name and tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tools(BTreeMap<String, BTreeMap<String, ToolSignature>>);

impl Tools {
    /// Parses the tool declarations in the text of a bundle.
    ///
    /// # Errors
    /// Returns an error for each malformed declaration, and an error if there are more than
    /// [`TOOLS_MAX`] declarations.
    pub fn of(text: &str) -> Result<Self, Vec<PolicyError>> {
        let mut tools = Self::default();
        let mut problems = Vec::new();
        let mut at = 0;
        for line in text.split_inclusive('\n') {
            if let Some(declared) = line.strip_prefix(MARK) {
                let declared: Result<ToolSignature, _> = serde_json::from_str(declared);
                match declared.map_err(|error| error.to_string()) {
                    Ok(_) if tools.count() >= TOOLS_MAX => {
                        let message = format!("a bundle can declare at most {TOOLS_MAX} tools");
                        problems.push(PolicyError::at(text, at, message));
                        break;
                    }
                    Ok(tool) => tools.put(tool),
                    Err(error) => {
                        let help = "`nethical policy tool import` writes these lines; import the tool again";
                        problems.push(PolicyError::at(text, at, format!("invalid tool line: {error}")).with_help(help));
                    }
                }
            }
            if problems.len() >= PROBLEMS_MAX {
                break;
            }
            at += line.len();
        }
        if problems.is_empty() { Ok(tools) } else { Err(problems) }
    }

    /// Adds a tool, replacing any existing declaration with the same name and tenant.
    pub fn put(&mut self, tool: ToolSignature) {
        self.0.entry(tool.name.clone()).or_default().insert(tool.tenant.clone(), tool);
    }

    /// Returns all tools, sorted by name and then by tenant.
    pub fn iter(&self) -> impl Iterator<Item = &ToolSignature> {
        self.0.values().flat_map(BTreeMap::values)
    }

    fn count(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// Returns the bundle text with its existing tool declarations replaced by these declarations.
    pub fn put_into(&self, text: &str) -> String {
        let kept: String = text.split_inclusive('\n').filter(|line| !line.starts_with(MARK)).collect();
        let line = |tool: &ToolSignature| {
            format!("{MARK}{}\n", serde_json::to_string(tool).expect("plain data has a JSON form"))
        };
        let kept = kept.trim_end();
        let lines = self.iter().map(line).collect::<String>();
        if lines.is_empty() { format!("{kept}\n") } else { format!("{kept}\n\n{lines}") }
    }

    /// Returns the declaration of the tool that an action of this tenant calls. A server-specific
    /// declaration takes precedence over a declaration for all servers.
    pub fn called(&self, tenant: &str, with_server: &str, name: &str) -> Option<&ToolSignature> {
        let of = |name: &str| {
            let tenants = self.0.get(name)?;
            tenants.get(tenant).or_else(|| tenants.get(""))
        };
        if self.0.is_empty() { None } else { of(with_server).or_else(|| of(name)) }
    }

    /// Returns every declaration that the tool name `name` in a policy can refer to, regardless of
    /// tenant.
    pub fn meant<'t>(&'t self, name: &str) -> impl Iterator<Item = &'t ToolSignature> {
        let alone = names::canonical(name);
        let name = names::with_server(name);
        let is_meant = move |tool: &&ToolSignature| {
            tool.name == name || tool.name == alone || names::canonical(&tool.name) == name
        };
        self.iter().filter(is_meant)
    }

    /// Returns the declared type of the argument at `path`, if all tools that have this argument
    /// agree on it. This supplies the type when it cannot be inferred from the policies.
    pub fn kind(&self, path: &[&str]) -> Option<Kind> {
        let mut kinds = self.iter().filter_map(|tool| found(&tool.args, path)).map(Arg::kind);
        let first = kinds.next()??;
        kinds.all(|kind| kind == Some(first)).then_some(first)
    }
}

impl ToolSignature {
    /// Returns the arguments of a call, with missing arguments set to the tool's defaults.
    pub fn filled<'v>(&'v self, args: &Value<'v>) -> Value<'v> {
        filled(&self.args, args)
    }
}

impl Arg {
    /// Creates an argument of this type that has no default, allowed values or nested fields.
    fn new(is: ArgType) -> Self {
        Self { is, default: String::new(), one_of: Vec::new(), args: BTreeMap::new() }
    }

    fn kind(&self) -> Option<Kind> {
        match self.is {
            ArgType::Text => Some(Kind::Text),
            ArgType::Number => Some(Kind::Number),
            ArgType::Flag => Some(Kind::Flag),
            ArgType::Texts => Some(Kind::Texts),
            ArgType::Record | ArgType::Any => None,
        }
    }
}

fn filled<'v>(types: &'v BTreeMap<String, Arg>, args: &Value<'v>) -> Value<'v> {
    let mut fields = match args {
        // The map has too many fields to search. Return a value that is not a map, so that reading
        // any of the arguments causes an evaluation error.
        _ if is_too_wide(args, types.len()) => return Value::Bool(false),
        Value::Map(fields) => fields.clone(),
        Value::Null => Vec::new(),
        other => return other.clone(),
    };
    for (name, arg) in types {
        let given = field(args, name).filter(|value| **value != Value::Null);
        let value = match given {
            _ if is_ambiguous(args, name) => continue,
            Some(_) if arg.args.is_empty() => continue,
            Some(given) => filled(&arg.args, given),
            None if !arg.default.is_empty() => Value::of(&arg.default),
            None => continue,
        };
        fields.retain(|(known, _)| !is_same_name(known, name));
        fields.push((name.as_str().into(), value));
    }
    Value::Map(fields)
}

/// Returns the argument at `path`, accepting any common spelling of each name. Returns `None` if
/// the tool has no such argument, or if the path enters a record whose fields are not specified.
pub fn found<'t>(args: &'t BTreeMap<String, Arg>, path: &[&str]) -> Option<&'t Arg> {
    let (first, rest) = path.split_first()?;
    let arg = args.get(*first).or_else(|| {
        let spelled = args.iter().find(|(name, _)| letters(name).eq(letters(first)));
        spelled.map(|(_, arg)| arg)
    })?;
    if rest.is_empty() { Some(arg) } else { found(&arg.args, rest) }
}
