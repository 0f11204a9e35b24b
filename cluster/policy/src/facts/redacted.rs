//! Finds attributes that are missing from a recorded action because they were redacted before the
//! action was stored.

use nethical_analysis::Value;
use nethical_analysis::detect::redact::is_cut;

use super::given::{AttributeShape, RequestProperties, field};
use crate::reads::FactSet;
use crate::{Bundle, PolicyInput};

impl Bundle {
    /// Returns the name of the first attribute that the bundle reads and that was redacted, or
    /// `None` if there is no such attribute.
    pub fn redacted(&self, input: &PolicyInput<'_>) -> Option<String> {
        let found = &input.analysis.found;
        let recipients = &input.analysis.recipients;
        let lists = [
            (FactSet::PATHS, "paths", &found.paths),
            (FactSet::HOSTS, "hosts", &found.hosts),
            (FactSet::PROGRAMS, "programs", &found.programs),
            (FactSet::RECIPIENTS, "recipients", recipients),
        ];
        let mut cut =
            lists.iter().filter(|(fact, _, list)| self.reads.any(*fact) && list.iter().any(|one| is_cut(one)));
        if let Some((_, name, _)) = cut.next() {
            return Some(format!("context.{name}"));
        }
        // A masked email address keeps its domain, so it can still be compared with a list of
        // domains.
        let is_lost = |one: &String| is_cut(one) && !one.contains("]@");
        let names_places = !(self.names.places.is_empty() && self.names.kept.is_empty());
        if names_places && lists.iter().any(|(.., list)| list.iter().any(is_lost)) {
            return Some("a path or host needed for context.outside".to_owned());
        }
        // Patterns are matched against a new analysis of the stored arguments.
        let has_targets = !(found.paths.is_empty() && found.hosts.is_empty() && found.programs.is_empty());
        let has_patterns = !self.names.patterns.is_empty();
        if has_patterns && has_targets && (has_cut(&input.analysis.args) || is_cut(input.resource_id)) {
            return Some("an argument needed to match a pattern".to_owned());
        }
        if self.reads.any(FactSet::RESOURCE) && is_cut(input.resource_id) {
            return Some("the resource id".to_owned());
        }
        let around = RequestProperties::verified(input);
        let given = [
            ("args", &input.analysis.args),
            ("user", &around.user),
            ("facts", &around.facts),
            ("resource", &around.resource),
        ];
        let path = given.iter().find_map(|(root, value)| Some((root, lost(self.names.given.under(root)?, value)?)));
        path.map(|(root, path)| format!("context.{root}{path}"))
    }
}

/// Finds the first attribute in `record` that may have been redacted, and returns its path.
fn lost(named: &AttributeShape, record: &Value<'_>) -> Option<String> {
    let Value::Map(fields) = record else { return has_cut(record).then(String::new) };
    let lacks_fields = fields.iter().any(|(name, value)| is_cut(name) || (name == "redacted" && has_cut(value)));
    named.attributes().find_map(|(name, named)| {
        let path = match field(record, name) {
            None => lacks_fields.then(String::new),
            Some(value) if named.attributes().next().is_some() => lost(named, value),
            Some(value) => has_cut(value).then(String::new),
        };
        path.map(|path| format!(".{name}{path}"))
    })
}

fn has_cut(value: &Value<'_>) -> bool {
    match value {
        Value::Text(text) => is_cut(text),
        Value::List(items) => items.iter().any(|item| has_cut(&item)),
        Value::Map(fields) => fields.iter().any(|(name, value)| is_cut(name) || has_cut(value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}
