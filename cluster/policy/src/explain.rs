//! Explains a decision by listing the rules behind it and the attribute values that each rule read.

use std::collections::BTreeSet;

use cedar_policy::{Context, EvalResult};

use super::PolicyInput;
use super::diff::{RuleView, view};
use super::error::PolicyError;
use super::facts::given::Selected;
use super::facts::{FactSource, Facts};
use super::read;
use super::reads::{FactSet, paths_in};
use super::request::Vocabulary;

/// A rule together with the attributes that its conditions read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained {
    /// The rule that is being explained.
    pub rule: RuleView,
    /// Each attribute's name, as it is written in a policy, and its value in Cedar syntax. The
    /// value is `None` if the action does not have the attribute, or has it with a different type.
    pub facts: Vec<(String, Option<String>)>,
}

/// Explains the rules whose hashes are in `rules`, in the order in which they appear in the bundle.
/// [`DEFAULT_DENY`](super::DEFAULT_DENY) is omitted, because it reads no attributes.
///
/// # Errors
/// Returns the syntax errors if `text` does not parse. The text is not type-checked again.
pub fn explain(text: &str, rules: &[[u8; 8]], input: &PolicyInput<'_>) -> Result<Vec<Explained>, Vec<PolicyError>> {
    let mut asked = Vec::new();
    let names = read::read(text, read::Checks::Syntax, |statement| {
        if rules.contains(&statement.rule.hash()) {
            asked.push(statement);
        }
    })?;

    let source = FactSource::new(input, &names, FactSet::EVERYTHING);
    let facts = Facts::of(&source, FactSet::EVERYTHING, Selected::All);
    let (request, _) = Vocabulary::new().request(&facts, &names, FactSet::EVERYTHING);
    let context = request.context().expect("a request has a context");
    let explained = asked.iter().map(|statement| {
        let mut paths = BTreeSet::new();
        paths_in(&statement.json["conditions"], &mut paths);
        let value = |path: Vec<&str>| (shown(&path), value_at(context, &path).map(|value| value.to_string()));
        Explained { rule: view(statement, text), facts: paths.into_iter().map(value).collect() }
    });
    Ok(explained.collect())
}

fn value_at(context: &Context, path: &[&str]) -> Option<EvalResult> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(context.get(first)?, |value, name| match value {
        EvalResult::Record(record) => record.get(name).cloned(),
        _ => None,
    })
}

/// Formats an attribute path in Cedar syntax, for example `context.args.to` or
/// `context.outside["/srv"]`.
fn shown(path: &[&str]) -> String {
    let is_plain = |name: &str| name.chars().all(|letter| letter == '_' || letter.is_ascii_alphanumeric());
    let part = |name: &&str| if is_plain(name) { format!(".{name}") } else { format!("[{name:?}]") };
    format!("context{}", path.iter().map(part).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rule_hash;
    use crate::tests::called;

    #[test]
    fn a_rule_is_explained_by_what_it_read() {
        let text = r#"@id("p") permit(principal, action, resource);
            @id("large") @verdict("escalate") @reason("too much") forbid(principal, action, resource == Tool::"book")
            when { context.action.amount > 500 && !(context.args has note) && !context.outside["/srv"] };"#;
        let found = explain(text, &[rule_hash("large")], &called("book", 600)).expect("a bundle");
        assert_eq!((found.len(), &*found[0].rule.rule, &*found[0].rule.reason), (1, "large", "too much"));
        let some = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let facts = [
            some("context.action.amount", "600"),
            ("context.args.note".to_owned(), None),
            some("context.outside[\"/srv\"]", "false"),
        ];
        assert_eq!(found[0].facts, facts);
    }
}
