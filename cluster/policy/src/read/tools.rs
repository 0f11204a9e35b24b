//! Checks a bundle's policies against the tool signatures (argument names and types) that were
//! imported into the bundle.

use std::collections::BTreeSet;

use nethical_analysis::names;
use nethical_protocol::fields::{edit_distance, is_typo, letters, nearest};

use super::Parsed;
use crate::error::PolicyError;
use crate::facts::given::{AttributeShape, CENTS, Kind};
use crate::facts::tools::{Arg, ArgType, ToolSignature, Tools, found as argument};
use crate::reads::{names_in, paths_in};

/// Arguments of the built-in tools of coding agents.
const CODING_ARGUMENTS: [&str; 8] =
    ["command", "content", "description", "file_path", "new_string", "notebook_path", "old_string", "pattern"];
/// Ordinary argument names that are one letter away from one of [`CODING_ARGUMENTS`].
const SIMILAR_WORDS: [&str; 3] = ["consent", "contest", "context"];
/// Minimum length of a known argument's name for a similar name to count as a typo. Short names,
/// such as `data` and `date`, are often similar by chance.
const TYPO_BYTES_MIN: usize = 6;

/// Reports arguments that are probably misspellings of an argument of an imported tool or of a
/// coding agent's tool. A misspelt argument would always be empty.
pub fn find_typos(text: &str, parsed: &[Parsed], tools: &Tools) -> Vec<PolicyError> {
    let singular = |word: &str| letters(word.trim_end_matches('s')).collect::<String>();
    let mut known = BTreeSet::from(CODING_ARGUMENTS);
    for tool in tools.iter() {
        known.extend(tool.args.keys().map(String::as_str));
    }
    // The names that are correct or have already been checked.
    let mut seen: BTreeSet<String> = known.iter().copied().chain(SIMILAR_WORDS).map(singular).collect();

    let mut problems = Vec::new();
    for policy in parsed {
        let mut named = BTreeSet::new();
        names_in("args", &policy.json, &mut named);
        for name in &named {
            let stem = name.strip_suffix(CENTS).unwrap_or(name);
            if !seen.insert(singular(stem)) || known.contains(name.as_str()) {
                continue;
            }
            let is_meant = |word: &&&str| {
                let is_near = || word.len().abs_diff(stem.len()) <= 2 && edit_distance(stem, word) == 1;
                word.len() >= TYPO_BYTES_MIN && is_near() && is_typo(stem, word)
            };
            let Some(meant) = known.iter().find(is_meant) else { continue };
            let message = format!("`{name}` looks like a misspelt argument");
            let help = format!(
                "did you mean `{meant}`? If the name is correct, declare its tool with `nethical policy tool import`"
            );
            problems.push(policy.problem(text, name, message).with_help(help));
        }
    }
    problems
}

/// Checks one policy for tool names that are probably misspelled, arguments that the tool does not
/// have, and arguments that are used with the wrong type.
///
/// A policy that applies to all tools is not checked, because it may read arguments that only some
/// tools have.
pub fn check(text: &str, parsed: &Parsed, tools: &Tools, given: Option<&AttributeShape>) -> Vec<PolicyError> {
    let scope = &parsed.json["resource"];
    let Some(name) = scope["entity"]["id"].as_str().filter(|_| scope["entity"]["type"] == "Tool") else {
        return Vec::new();
    };
    let meant: Vec<&ToolSignature> = tools.meant(name).collect();
    if meant.is_empty() {
        let typed = names::with_server(name);
        let slip = tools.iter().find(|tool| is_typo(&typed, &tool.name));
        let to_message = |tool: &ToolSignature| {
            let message = format!("there is no imported tool named {name:?}");
            parsed.problem(text, "resource", message).with_help(format!("did you mean {:?}?", tool.name))
        };
        return slip.map(to_message).into_iter().collect();
    }
    let mut paths = BTreeSet::new();
    paths_in(&parsed.json["conditions"], &mut paths);
    paths.retain(|path| matches!(path[..], ["args", _, ..]));
    paths.into_iter().filter_map(|path| fault(text, parsed, name, &meant, &path[1..], given)).collect()
}

/// Returns an error if the tool does not have the argument at `path`, or if the policy uses the
/// argument with the wrong type.
fn fault(
    text: &str,
    parsed: &Parsed,
    name: &str,
    meant: &[&ToolSignature],
    path: &[&str],
    given: Option<&AttributeShape>,
) -> Option<PolicyError> {
    let last = path.last()?;
    let to_message = |message: String| parsed.problem(text, last, message);
    // If the policy reads `price_cents`, also look for an argument named `price`. The suffix
    // `_cents` lets a policy read any numeric argument in hundredths.
    let whole = last.strip_suffix(CENTS).map(|whole| [&path[..path.len() - 1], &[whole]].concat());
    let found = |args| argument(args, path).or_else(|| argument(args, whole.as_ref()?));
    let known: Vec<&Arg> = meant.iter().filter_map(|tool| found(&tool.args)).collect();
    let Some(arg) = known.first() else {
        // Some records do not declare their fields, so any field name is accepted in them.
        let is_open =
            |tool: &&ToolSignature| (1..path.len()).any(|length| is_open(argument(&tool.args, &path[..length])));
        if meant.iter().any(is_open) {
            return None;
        }
        let all: Vec<&str> = meant.iter().flat_map(|tool| tool.args.keys()).map(String::as_str).collect();
        let near = nearest(last, all.iter().copied()).map(|near| format!("did you mean `{near}`?"));
        let help = near.unwrap_or_else(|| format!("available arguments: {}", all.join(", ")));
        return Some(to_message(format!("{name} has no argument `{}`", path.join("."))).with_help(help));
    };
    let read = path.iter().try_fold(given?, |named, name| named.under(name))?.kind()?;
    let contradicts = match arg.is {
        ArgType::Text | ArgType::Record => false,
        ArgType::Number => matches!(read, Kind::Flag | Kind::Texts),
        ArgType::Flag => matches!(read, Kind::Number | Kind::Texts),
        ArgType::Texts => matches!(read, Kind::Number | Kind::Flag),
        ArgType::Any => true,
    };
    let word = ["a string", "a number", "a boolean", "a list", "an object", "a list of objects"][arg.is as usize];
    contradicts
        .then(|| to_message(format!("`{}` of {name} is {word}, but is used as {}", path.join("."), read.description())))
}

/// Returns `true` if `arg` is an object whose fields are not declared.
fn is_open(arg: Option<&Arg>) -> bool {
    arg.is_some_and(|arg| arg.args.is_empty() && matches!(arg.is, ArgType::Record | ArgType::Any))
}
