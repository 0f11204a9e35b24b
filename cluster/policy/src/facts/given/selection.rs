//! Determines which arguments and properties a set of policies reads, and how precisely.
//!
//! If the only condition is `context.args.quantity > 100`, all other arguments are left out, and
//! every quantity above 100 is read as 101. Such actions therefore share a cache entry.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use nethical_protocol::action::ActionKind;

use super::Fact;
use crate::reads::{FactSet, Kinds, children, comparison, is_given, path_of};

/// How policies use an attribute and its nested attributes. The root represents the context.
#[derive(Debug, Default)]
pub struct Selection {
    /// The action kinds for which a policy uses this attribute or a nested one.
    used: Kinds,
    /// The action kinds for which a policy needs the whole value. For other kinds, policies only
    /// test the attribute with `has`, compare it with integers, or use nested attributes.
    exact: Kinds,
    /// The values at which the result of a comparison can change.
    steps: BTreeSet<i64>,
    /// The nested attributes, sorted by name. There is usually one, so a map would waste memory.
    inner: Vec<(String, Selection)>,
}

impl Selection {
    /// Adds the attributes of a policy, given its JSON form, its facts and its action kinds.
    pub(crate) fn add(&mut self, policy: &Json, reads: FactSet, kinds: Kinds) {
        if reads == FactSet::EVERYTHING {
            self.exact.add(kinds);
        } else {
            self.search(&policy["conditions"], kinds);
        }
    }

    fn search(&mut self, expression: &Json, kinds: Kinds) {
        if let Some((path, constant)) = comparison(expression).filter(|(path, _)| is_given(path)) {
            self.select(&path, kinds).steps.extend([constant, constant.saturating_add(1)]);
        } else if expression["has"]["left"]["Var"] == "context" {
            // The result can depend on which records the context has.
            self.exact.add(kinds);
        } else if let Some(path) = path_of(expression) {
            if is_given(&path) || path == ["resource"] {
                let attribute = self.select(&path, kinds);
                if expression.get("has").is_none() {
                    attribute.exact.add(kinds);
                }
            }
        } else {
            for child in children(expression) {
                self.search(child, kinds);
            }
        }
    }

    /// Marks the attribute at `path` and its parents as used, and returns the attribute.
    fn select(&mut self, path: &[&str], kinds: Kinds) -> &mut Self {
        self.used.add(kinds);
        let Some((name, rest)) = path.split_first() else { return self };
        let position = self.position(name).unwrap_or_else(|position| {
            self.inner.reserve_exact(1);
            self.inner.insert(position, ((*name).to_owned(), Self::default()));
            position
        });
        self.inner[position].1.select(rest, kinds)
    }

    fn position(&self, name: &str) -> Result<usize, usize> {
        self.inner.binary_search_by(|(known, _)| known.as_str().cmp(name))
    }

    /// Returns `true` if a policy needs the whole value of any attribute.
    pub fn has_exact(&self) -> bool {
        self.exact != Kinds::default() || self.inner.iter().any(|(_, inner)| inner.has_exact())
    }

    /// Returns the part of this attribute that is needed for an action of this kind.
    pub fn for_kind(&self, kind: ActionKind) -> Selected<'_> {
        if self.exact.contains(kind) { Selected::All } else { Selected::Part(self, kind) }
    }
}

/// The part of an attribute that is needed to evaluate an action.
#[derive(Debug, Clone, Copy)]
pub enum Selected<'a> {
    /// The exact value, including all nested attributes.
    All,
    /// The part that the policies for this action kind use.
    Part(&'a Selection, ActionKind),
}

impl Selected<'_> {
    /// Returns the needed part of a nested attribute, or `None` if no policy uses the attribute.
    pub fn under(self, name: &str) -> Option<Self> {
        let Self::Part(selection, kind) = self else { return Some(self) };
        let (_, inner) = &selection.inner[selection.position(name).ok()?];
        inner.used.contains(kind).then(|| inner.for_kind(kind))
    }

    /// Replaces a value with the smallest one that gives the same evaluation result.
    pub(super) fn round(self, fact: Fact) -> Fact {
        let Self::Part(selection, _) = self else { return fact };
        match fact {
            Fact::Number(number) => {
                Fact::Number(selection.steps.range(..=number).next_back().copied().unwrap_or(i64::MIN))
            }
            Fact::Text(_) => Fact::Text(String::new()),
            Fact::Texts(_) => Fact::Texts(Vec::new()),
            other => other,
        }
    }
}
