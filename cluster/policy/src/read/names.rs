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
use crate::facts::tools::Tools;
use crate::reads::names_in;

/// Maximum number of names that a bundle may use in each of `context.outside`,
/// `context.changes_outside`, `context.recipients_from` and `context.called`.
const PLACES_MAX: usize = 16;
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
        Names { limits, places, kept, questions: QueriedTools { recipients_from, called }, given: uses.root, tools },
        uses.clashes,
    )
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
    let fields = |names: &[String], kind: &str| {
        names.iter().map(|name| format!("\"{}\": {kind}", name.escape_debug())).collect::<Vec<_>>().join(", ")
    };
    let given = |root: &str| names.given.under(root).map(|named| named.schema()).unwrap_or_default();
    let detectors = detect::NAMES.map(str::to_owned);
    let dangers = Danger::ALL.map(|danger| danger.name().to_owned());
    let categories = Category::ALL.map(|category| category.as_str().to_owned());
    let owasp_ids = OwaspId::ALL.map(|id| id.as_str().to_owned());
    SCHEMA
        .replace("category: {}", &format!("category: {{ {} }}", fields(&categories, "Bool")))
        .replace("owasp: {}", &format!("owasp: {{ {} }}", fields(&owasp_ids, "Bool")))
        .replace("danger: {}", &format!("danger: {{ {} }}", fields(&dangers, "Bool")))
        .replace("danger_targets: {}", &format!("danger_targets: {{ {} }}", fields(&dangers, "Set<String>")))
        .replace("detect: {", &format!("detect: {{ {},", fields(&detectors, "Bool")))
        .replace("severity: {}", &format!("severity: {{ {} }}", fields(&detectors, "Long")))
        .replace("quota: {}", &format!("quota: {{ {} }}", fields(&names.limits, "String")))
        .replace(" outside: {}", &format!(" outside: {{ {} }}", fields(&names.places, "Bool")))
        .replace("changes_outside: {}", &format!("changes_outside: {{ {} }}", fields(&names.kept, "Bool")))
        .replace(
            "recipients_from: {}",
            &format!("recipients_from: {{ {} }}", fields(&names.questions.recipients_from, "Bool")),
        )
        .replace("called: {}", &format!("called: {{ {} }}", fields(&names.questions.called, "Bool")))
        .replace("args: {}", &format!("args: {{ {} }}", given("args")))
        .replace("user: {}", &format!("user: {{ {} }}", given("user")))
        .replace(
            "resource: { type: String, id: String }",
            &format!("resource: {{ type: String, id: String, {} }}", given("resource")),
        )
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
