//! Collects the context attribute names that a bundle's policies read, and builds a schema that
//! declares them.

use std::collections::BTreeSet;

use nethical_analysis::detect;
use nethical_analysis::{Danger, QueriedTools};
use nethical_protocol::fields::is_typo;
use nethical_protocol::limits::POLICY_QUOTAS_MAX;
use nethical_protocol::taxonomy::{Category, OwaspId};

use super::Parsed;
use crate::SCHEMA;
use crate::error::PolicyError;
use crate::facts::Names;
use crate::facts::given::{ATTRIBUTES_MAX, DEPTH_MAX, TypeConflict, Uses};
use crate::facts::patterns::PatternList;
use crate::facts::tools::Tools;
use crate::reads::{PatternRecord, names_in};

/// Maximum number of names that a bundle may use in each of `context.outside`,
/// `context.changes_outside`, `context.recipients_from` and `context.called`.
const PLACES_MAX: usize = 16;
/// Maximum number of pattern lists that a bundle may use in each [`PatternRecord`].
const PATTERN_LISTS_MAX: usize = 64;
/// Maximum length in bytes of a name such as the `"/srv, /tmp"` in `context.outside["/srv, /tmp"]`.
/// The limit applies to the same records as [`PLACES_MAX`]. It bounds the evaluation cost, because
/// each listed directory or domain is compared with the paths and hosts of every action.
const NAME_BYTES_MAX: usize = 1_024;

/// Returns the attribute names that the policies read, and any uses of an argument with conflicting
/// types.
///
/// If the bundle exceeds a limit on these names, an error for the first policy over the limit is
/// added to `problems`. That policy's names are left out of the result.
pub fn find(text: &str, parsed: &[Parsed], problems: &mut Vec<PolicyError>) -> (Names, BTreeSet<TypeConflict>) {
    let tools = Tools::of(text).unwrap_or_else(|mut faults| {
        problems.append(&mut faults);
        Tools::default()
    });
    let limits = bounded(text, parsed, "quota", "limits", POLICY_QUOTAS_MAX, problems);
    let places = bounded(text, parsed, "outside", "places", PLACES_MAX, problems);
    let kept = bounded(text, parsed, "changes_outside", "directories", PLACES_MAX, problems);
    let [recipients_from, called] =
        ["recipients_from", "called"].map(|record| bounded(text, parsed, record, "tools", PLACES_MAX, problems));
    let patterns = pattern_lists(text, parsed, problems);
    let mut uses = Uses::of(parsed.iter().map(|parsed| &parsed.json));
    if let Some(parsed) = uses.overflow.and_then(|policy| parsed.get(policy)) {
        let message = format!(
            "a policy bundle may use at most {ATTRIBUTES_MAX} arguments and properties, nested at most \
             {DEPTH_MAX} levels deep"
        );
        problems.push(parsed.problem(text, "context", message));
    }
    uses.root.settle(&[], &|path| path.strip_prefix(&["args"]).and_then(|path| tools.kind(path)));
    (
        Names {
            limits,
            places,
            kept,
            patterns,
            questions: QueriedTools { recipients_from, called },
            given: uses.root,
            tools,
        },
        uses.clashes,
    )
}

/// Parses the pattern lists that the policies use. An invalid list is reported at its first use.
fn pattern_lists(text: &str, parsed: &[Parsed], problems: &mut Vec<PolicyError>) -> Vec<PatternList> {
    let mut lists = Vec::new();
    for record in PatternRecord::ALL {
        let name = record.name();
        for written in bounded(text, parsed, name, "pattern lists", PATTERN_LISTS_MAX, problems) {
            let help = match PatternList::parse(record, &written) {
                Ok(list) => {
                    lists.push(list);
                    continue;
                }
                Err(help) => help,
            };
            let uses_list = |parsed: &&Parsed| {
                let mut named = BTreeSet::new();
                names_in(name, &parsed.json, &mut named);
                named.contains(&written)
            };
            let message = format!("{written:?} is not valid for context.{name}");
            problems
                .extend(parsed.iter().find(uses_list).map(|first| first.problem(text, name, message).with_help(help)));
            lists.push(PatternList::invalid(record, &written));
        }
    }
    lists
}

fn bounded(
    text: &str,
    parsed: &[Parsed],
    record: &str,
    what: &str,
    most: usize,
    problems: &mut Vec<PolicyError>,
) -> Vec<String> {
    let mut named = BTreeSet::new();
    for parsed in parsed {
        let mut more = named.clone();
        names_in(record, &parsed.json, &mut more);
        if more.len() > most {
            let message =
                format!("a bundle may use at most {most} {what} in context.{record}, and this rule exceeds that limit");
            problems.push(parsed.problem(text, "", message));
            break;
        }
        if more.iter().any(|name| name.len() > NAME_BYTES_MAX) {
            let message = format!("a name in context.{record} may have at most {NAME_BYTES_MAX} bytes");
            problems.push(parsed.problem(text, "", message));
            break;
        }
        named = more;
    }
    named.into_iter().collect()
}

/// Builds the Cedar schema for a bundle that uses the given names.
pub fn schema(names: &Names) -> String {
    let filled = |line: &str| {
        let (record, rest) = line.trim_start().split_once(": {")?;
        let fields: String = fields(record, names).iter().flat_map(|field| ["\n    ", field.as_str(), ","]).collect();
        (!fields.is_empty()).then(|| {
            let declared = rest.trim_start();
            let indent = if declared.starts_with('}') { "  " } else { "    " };
            format!("  {record}: {{{fields}\n{indent}{declared}")
        })
    };
    SCHEMA.lines().map(|line| filled(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

/// Returns the declarations that are added to a record of the context.
fn fields(record: &str, names: &Names) -> Vec<String> {
    fn typed(names: impl IntoIterator<Item = impl AsRef<str>>, kind: &str) -> Vec<String> {
        names.into_iter().map(|name| format!("\"{}\": {kind}", name.as_ref().escape_debug())).collect()
    }

    match record {
        "danger" => {
            let declare = |danger: Danger| format!("// {}\n    \"{}\": Bool", danger.description(), danger.name());
            Danger::ALL.map(declare).to_vec()
        }
        "danger_targets" => typed(Danger::ALL.map(Danger::name), "Set<String>"),
        "detect" => typed(detect::NAMES, "Bool"),
        "severity" => typed(detect::NAMES, "Long"),
        "category" => typed(Category::ALL.map(Category::as_str), "Bool"),
        "owasp" => OwaspId::ALL.map(|id| format!("// {}\n    \"{}\": Bool", id.title(), id.as_str())).to_vec(),
        "quota" => typed(&names.limits, "String"),
        "outside" => typed(&names.places, "Bool"),
        "changes_outside" => typed(&names.kept, "Bool"),
        "recipients_from" => typed(&names.questions.recipients_from, "Bool"),
        "called" => typed(&names.questions.called, "Bool"),
        "args" | "user" | "facts" | "resource" => {
            let given = names.given.under(record).map(|named| named.schema());
            given.into_iter().filter(|fields| !fields.is_empty()).collect()
        }
        _ => {
            let lists = names.patterns.iter().filter(|list| list.record.name() == record);
            typed(lists.map(|list| &list.text), "Bool")
        }
    }
}

/// Adds a hint to `problem` if it is a type error. Attribute types are inferred from usage, so the
/// error can mean that the bundle uses one attribute as two different types. The hint names the
/// attribute and both types.
pub fn explained(problem: PolicyError, parsed: &[Parsed], clashes: &BTreeSet<TypeConflict>) -> PolicyError {
    let is_of_types = ["unexpected type", "not compatible"].iter().any(|words| problem.message.contains(words));
    let of_rule = |clash: &&TypeConflict| parsed.get(clash.policy).is_some_and(|parsed| parsed.id() == problem.rule);
    match clashes.iter().find(of_rule).filter(|_| is_of_types) {
        Some(clash) => problem.with_help(clash.help_text.clone()),
        None => problem,
    }
}

/// Reports attribute names that are probably misspellings of standard ones, such as `gruops` for
/// `groups`. A misspelled attribute would always be empty.
pub fn find_typos(text: &str, parsed: &Parsed) -> Vec<PolicyError> {
    const USUAL: [(&str, &str); 3] = [("user", "groups"), ("user", "roles"), ("resource", "type")];
    let mut problems = Vec::new();
    for (record, usual) in USUAL {
        let mut named = BTreeSet::new();
        names_in(record, &parsed.json, &mut named);
        // The singular forms `role` and `group` are also common, so they are not treated as typos.
        for name in named.iter().filter(|name| is_typo(name, usual) && !usual.starts_with(&***name)) {
            let message = format!("`{name}` looks like a misspelled attribute of context.{record}");
            problems.push(parsed.problem(text, name, message).with_help(format!("did you mean `{usual}`?")));
        }
    }
    problems
}
