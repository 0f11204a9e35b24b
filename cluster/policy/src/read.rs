//! Parser for bundles. Returns the policies or all problems.
//!
//! Cedar checks the syntax and, in strict mode against the schema, the types. This module checks
//! the annotations, and finds conditions that can never hold ([`guards`]). A text is parsed
//! statement by statement, so that one missing bracket does not hide other problems, and only one
//! concrete syntax tree is in memory at a time.

mod cost;
mod guards;
mod mistakes;
mod names;
mod prepare;
mod size;
mod text;
mod tools;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::Range;

use cedar_policy::ffi::DetailedError;
use cedar_policy::{Policy, PolicyId, PolicySet, Schema, Template, ValidationMode, Validator, pst};
use serde_json::Value as Json;

use nethical_protocol::limits::POLICY_BYTES_MAX;

use super::POLICIES_MAX;
use super::error::{PROBLEMS_MAX, PolicyError};
use super::facts::Names;
use super::reads::FactSet;
use super::rule::RuleText;
use prepare::{prepared, tool_in_head};

pub use prepare::PRESENT;
pub use text::statements;

/// Stack for the deepest policies that [`size`] admits, in an unoptimised build. Only touched pages
/// take memory.
pub const STACK_BYTES: usize = 64 * 1024 * 1024;

/// Runs work that recurses over policies. Its stack does not depend on the caller's thread, so a
/// bundle that compiles in one place compiles in all.
pub(super) fn with_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STACK_BYTES / 2, STACK_BYTES, work)
}

/// How much of a text is checked while it is read. Each level includes the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Checks {
    /// Only syntax and annotations, for a text that has passed all checks before.
    Syntax,
    /// Also sizes, types, values and the examples of knowledge.
    Types,
    /// Also conditions that never hold and the cost of evaluation, for a bundle that is new.
    All,
}

/// A policy with its rule and position.
pub(super) struct Statement {
    /// The policy as it is evaluated.
    pub policy: Policy,
    /// The tool that the head names. `policy` must be evaluated only for calls of it.
    pub tool: Option<String>,
    /// JSON form of the policy as written.
    pub json: Json,
    /// Facts that it reads.
    pub reads: FactSet,
    pub rule: RuleText,
    /// Byte range in the text, including annotations.
    pub range: Range<usize>,
}

/// A policy without its annotations. Cedar's positions in it count from the start of `range`.
struct Parsed {
    policy: Policy,
    /// The public syntax tree, from which the other forms are derived.
    tree: pst::Policy,
    json: Json,
    range: Range<usize>,
}

impl Parsed {
    fn new(policy: Policy, range: Range<usize>) -> Result<Self, Box<dyn Error>> {
        let tree = policy.to_pst()?;
        // `policy.to_json()` would parse the text once more, and parsing takes most of the time.
        let json = Policy::from_pst(tree.clone())?.to_json()?;
        Ok(Self { policy, tree, json, range })
    }

    /// Prepares the policy for evaluation.
    fn ready(self, text: &str, rule: RuleText) -> Result<Statement, PolicyError> {
        let reads = FactSet::of(&self.policy, &self.json);
        let policy = prepared(&self.policy, &self.tree, &self.json)
            .map_err(|error| PolicyError::at(text, self.range.start, error.to_string()).of_rule(&rule.id))?;
        Ok(Statement { policy, tool: tool_in_head(&self.json), json: self.json, reads, rule, range: self.range })
    }

    /// Builds a problem at the first place in the policy that has this code, or at its start.
    fn problem(&self, text: &str, code: &str, message: impl Into<String>) -> PolicyError {
        let at = self.range.start + text::code_at(&text[self.range.clone()], code).unwrap_or(0);
        PolicyError::at(text, at, message).of_rule(self.id())
    }

    /// Its `@id`; empty if absent.
    fn id(&self) -> &str {
        self.policy.annotation("id").unwrap_or_default()
    }
}

/// Passes the policies to `each` in order, and returns the names that they read. A JSON form takes
/// several times the memory of its policy, so callers should keep only those that they need.
///
/// # Errors
/// The problems of an invalid bundle in order of position: from one to [`PROBLEMS_MAX`].
pub(super) fn read(text: &str, checks: Checks, mut each: impl FnMut(Statement)) -> Result<Names, Vec<PolicyError>> {
    with_stack(|| read_deep(text, checks, &mut each))
}

fn read_deep(text: &str, checks: Checks, each: &mut dyn FnMut(Statement)) -> Result<Names, Vec<PolicyError>> {
    if text.len() > POLICY_BYTES_MAX {
        let message = format!("the bundle has {} bytes; at most {POLICY_BYTES_MAX} are accepted", text.len());
        return Err(vec![PolicyError::at(text, 0, message)]);
    }
    let ranges = text::statements(text);
    if ranges.is_empty() || ranges.len() > POLICIES_MAX {
        let message = format!("a bundle holds 1 to {POLICIES_MAX} policies, this one {}", ranges.len());
        return Err(vec![PolicyError::at(text, 0, message)]);
    }
    // A bundle that a release with other limits has committed must still load.
    if checks > Checks::Syntax {
        size::check(text, &ranges).map_err(|problem| vec![problem])?;
    }
    let (parsed, mut problems) = parse(text, ranges);
    let rules = rules_of(text, &parsed, &mut problems);
    let (names, clashes) = names::find(text, &parsed, &mut problems);
    if checks >= Checks::Types {
        let refused = validate(text, &parsed, &names);
        problems.extend(refused.into_iter().map(|problem| names::explained(problem, &parsed, &clashes)));
        problems.extend(parsed.iter().flat_map(|parsed| names::find_typos(text, parsed)));
        problems.extend(parsed.iter().flat_map(|parsed| guards::check(text, parsed)));
        let given = names.given.under("args");
        problems.extend(parsed.iter().flat_map(|parsed| tools::check(text, parsed, &names.tools, given)));
    }
    if checks == Checks::All && problems.is_empty() {
        problems.extend(mistakes::find(text, &parsed, &names));
        problems.extend(cost::check(text, &parsed, &names));
    }
    if !problems.is_empty() {
        sort(&mut problems);
        problems.dedup();
        problems.truncate(PROBLEMS_MAX);
        return Err(problems);
    }

    for (parsed, rule) in parsed.into_iter().zip(rules) {
        each(parsed.ready(text, rule).map_err(|problem| vec![problem])?);
    }
    Ok(names)
}

/// Sorts problems by position. At the same position, those with advice come first.
fn sort(problems: &mut [PolicyError]) {
    problems.sort_by_key(|problem| {
        (problem.line, problem.column, problem.help.is_empty(), problem.message.clone(), problem.rule.clone())
    });
}

fn parse(text: &str, ranges: Vec<Range<usize>>) -> (Vec<Parsed>, Vec<PolicyError>) {
    let mut parsed = Vec::new();
    let mut problems = Vec::new();
    for (number, range) in ranges.into_iter().enumerate() {
        let source = &text[range.clone()];
        match Policy::parse(Some(PolicyId::new(format!("policy{number}"))), source) {
            Ok(policy) => match Parsed::new(policy, range.clone()) {
                Ok(policy) => parsed.push(policy),
                Err(error) => {
                    problems.push(PolicyError::at(text, range.start, error.to_string()).of_rule(text::id(source)));
                }
            },
            Err(_) if Template::parse(None, source).is_ok() => {
                let at = range.start + text::slot(source).unwrap_or(0);
                let error = PolicyError::at(text, at, "templates (?principal, ?resource) are not supported");
                problems
                    .push(error.with_help("write the tenant, agent or tool in its place").of_rule(text::id(source)));
            }
            Err(errors) => problems.extend(errors.iter().take(PROBLEMS_MAX).map(|error| {
                let error = PolicyError::from_cedar(text, &DetailedError::from(error), range.start, range.start);
                error.of_rule(text::id(source))
            })),
        }
        if problems.len() >= PROBLEMS_MAX {
            break;
        }
    }
    (parsed, problems)
}

/// Reads the annotations of each policy. Adds invalid annotations and duplicate ids to `problems`.
fn rules_of(text: &str, parsed: &[Parsed], problems: &mut Vec<PolicyError>) -> Vec<RuleText> {
    let mut rules = Vec::new();
    let mut seen = BTreeMap::new();
    for parsed in parsed {
        let source = &text[parsed.range.clone()];
        let place = |key: &str| parsed.range.start + text::annotation(source, key).unwrap_or(0);
        let (rule, wrong) = RuleText::read(&parsed.policy);
        problems.extend(wrong.into_iter().map(|fault| {
            PolicyError::at(text, place(&fault.key), fault.message).with_help(fault.help).of_rule(&rule.id)
        }));
        let first = *seen.entry(rule.hash()).or_insert(parsed.range.start);
        if first != parsed.range.start && !rule.id.is_empty() {
            let error = PolicyError::at(text, place("id"), format!("another policy has the id {:?}", rule.id));
            let line = PolicyError::at(text, first, "").line;
            problems.push(error.with_help(format!("the first one is at line {line}")).of_rule(&rule.id));
        }
        rules.push(rule);
    }
    rules
}

/// Runs Cedar's validator in strict mode. Warnings count as errors, because a policy that can never
/// match is a security gap. Warnings about a policy with errors are left out, because they follow
/// from the errors.
fn validate(text: &str, parsed: &[Parsed], names: &Names) -> Vec<PolicyError> {
    let (schema, _) = Schema::from_cedarschema_str(&names::schema(names))
        .expect("the schema is part of this program and tested, and names in it are quoted");
    let mut set = PolicySet::new();
    for parsed in parsed {
        set.add(parsed.policy.clone()).expect("policies are numbered, so their ids differ");
    }
    let result = Validator::new(schema).validate(&set, ValidationMode::Strict);
    let by_id: BTreeMap<&PolicyId, &Parsed> = parsed.iter().map(|parsed| (parsed.policy.id(), parsed)).collect();
    let problem = |detail: DetailedError, id: &PolicyId| {
        let start = by_id.get(id).map_or(0, |parsed| parsed.range.start);
        let rule = by_id.get(id).map_or("", |parsed| parsed.id());
        PolicyError::from_cedar(text, &detail, start, start).of_rule(rule)
    };
    let faulty: BTreeSet<&PolicyId> = result.validation_errors().map(|error| error.policy_id()).collect();
    let errors = result.validation_errors().map(|error| problem(DetailedError::from(error), error.policy_id()));
    let warnings = result.validation_warnings().filter(|warning| !faulty.contains(warning.policy_id()));
    let warnings = warnings.map(|warning| problem(DetailedError::from(warning), warning.policy_id()));
    // Cedar reports some problems several times and in no fixed order. At each position, keep the
    // one with advice.
    let mut problems: Vec<PolicyError> = errors.chain(warnings).collect();
    sort(&mut problems);
    problems.dedup_by_key(|problem| (problem.line, problem.column));
    problems
}
