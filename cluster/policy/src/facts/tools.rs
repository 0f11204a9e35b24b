//! Types of tools' arguments, as a bundle declares them.
//!
//! `nethical policy tool import` writes them from a tool's own schema into comments of the bundle:
//! `//@tool {"name": "pay_invoice", "args": {"amount": {"is": "number"}}}`. They are therefore
//! stored, activated, replayed and taken back with the policies that rely on them, and Cedar's own
//! programs ignore them.
//!
//! With types, an argument that a caller leaves out has the tool's default, and a bundle is refused
//! if it reads an argument that the tool does not have.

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

/// Begins the line of one tool.
const MARK: &str = "//@tool ";
/// Most tools with types in one bundle.
pub const TOOLS_MAX: usize = 1_024;

/// Type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ArgType {
    /// A text.
    Text,
    /// A whole number or one with a fraction.
    Number,
    /// True or false.
    Flag,
    /// A list of texts or numbers.
    Texts,
    /// An object with fields of its own.
    Record,
    /// Anything, such as a list of objects. Policies cannot read it.
    Any,
}

/// One argument of a tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Arg {
    /// Its type.
    pub is: ArgType,
    /// The value that the tool takes if a caller leaves it out, as JSON. Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub default: String,
    /// All texts that it can be. Empty if it can be any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub one_of: Vec<String>,
    /// Fields of a record. Empty if nobody says them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub args: BTreeMap<String, Arg>,
}

/// A tool with the types of its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ToolSignature {
    /// Its canonical name, with its server in front if it is one server's tool.
    pub name: String,
    /// The tenant whose tool it is. Empty for all tenants.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// Its arguments by name.
    #[serde(default)]
    pub args: BTreeMap<String, Arg>,
}

/// All tools that a bundle declares, by name and tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tools(BTreeMap<String, BTreeMap<String, ToolSignature>>);

impl Tools {
    /// Reads the declarations in a bundle's text.
    ///
    /// # Errors
    /// One problem for each line that declares no tool, and for more than [`TOOLS_MAX`].
    pub fn of(text: &str) -> Result<Self, Vec<PolicyError>> {
        let mut tools = Self::default();
        let mut problems = Vec::new();
        let mut at = 0;
        for line in text.split_inclusive('\n') {
            if let Some(declared) = line.strip_prefix(MARK) {
                let declared: Result<ToolSignature, _> = serde_json::from_str(declared);
                match declared.map_err(|error| error.to_string()) {
                    Ok(_) if tools.count() >= TOOLS_MAX => {
                        let message = format!("a bundle has types of at most {TOOLS_MAX} tools");
                        problems.push(PolicyError::at(text, at, message));
                        break;
                    }
                    Ok(tool) => tools.put(tool),
                    Err(error) => {
                        let help = "`nethical policy tool import` writes these lines; import the tool again";
                        problems.push(PolicyError::at(text, at, format!("no type of a tool: {error}")).with_help(help));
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

    /// Adds a tool, or replaces it.
    pub fn put(&mut self, tool: ToolSignature) {
        self.0.entry(tool.name.clone()).or_default().insert(tool.tenant.clone(), tool);
    }

    /// All tools, in order of name and tenant.
    pub fn iter(&self) -> impl Iterator<Item = &ToolSignature> {
        self.0.values().flat_map(BTreeMap::values)
    }

    fn count(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// The bundle's text with these declarations in place of its own.
    pub fn put_into(&self, text: &str) -> String {
        let kept: String = text.split_inclusive('\n').filter(|line| !line.starts_with(MARK)).collect();
        let line = |tool: &ToolSignature| {
            format!("{MARK}{}\n", serde_json::to_string(tool).expect("plain data has a JSON form"))
        };
        let kept = kept.trim_end();
        let lines = self.iter().map(line).collect::<String>();
        if lines.is_empty() { format!("{kept}\n") } else { format!("{kept}\n\n{lines}") }
    }

    /// The tool that an action of this tenant calls. One server's tool comes before that of all.
    pub fn called(&self, tenant: &str, with_server: &str, name: &str) -> Option<&ToolSignature> {
        let of = |name: &str| {
            let tenants = self.0.get(name)?;
            tenants.get(tenant).or_else(|| tenants.get(""))
        };
        if self.0.is_empty() { None } else { of(with_server).or_else(|| of(name)) }
    }

    /// Tools that a policy means by a name, of all tenants.
    pub fn meant<'t>(&'t self, name: &str) -> impl Iterator<Item = &'t ToolSignature> {
        let (name, alone) = (names::with_server(name), names::canonical(name));
        let is_meant = move |tool: &&ToolSignature| {
            tool.name == name || tool.name == alone || names::canonical(&tool.name) == name
        };
        self.iter().filter(is_meant)
    }

    /// Type of an argument that no use tells, if all tools that have it agree.
    pub fn kind(&self, path: &[&str]) -> Option<Kind> {
        let mut kinds = self.iter().filter_map(|tool| found(&tool.args, path)).map(Arg::kind);
        let first = kinds.next()??;
        kinds.all(|kind| kind == Some(first)).then_some(first)
    }
}

impl ToolSignature {
    /// The arguments of a call, with the tool's defaults for those that are absent.
    pub fn filled<'v>(&'v self, args: &Value<'v>) -> Value<'v> {
        filled(&self.args, args)
    }
}

impl Arg {
    /// An argument of this type, and nothing else known of it.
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
        // Anything but a map makes the record's attributes unreadable.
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

/// The argument at a path, in any usual spelling. None if the tool has none, or if nobody says what
/// is in a record.
pub fn found<'t>(args: &'t BTreeMap<String, Arg>, path: &[&str]) -> Option<&'t Arg> {
    let (first, rest) = path.split_first()?;
    let arg = args.get(*first).or_else(|| {
        let spelled = args.iter().find(|(name, _)| letters(name).eq(letters(first)));
        spelled.map(|(_, arg)| arg)
    })?;
    if rest.is_empty() { Some(arg) } else { found(&arg.args, rest) }
}
