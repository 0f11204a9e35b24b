//! Finds the attributes that policies read by name, and infers their types from the values they are
//! compared with and the operators they are used with.
//!
//! The inference works on the JSON form of the policies. The Cedar validator later checks every use
//! against the inferred types, so a use that contradicts the first use is reported with its line
//! and column.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::{AttributeShape, Kind};
use crate::reads::{is_given, path_of};

/// Maximum number of named attributes in one bundle. Each attribute adds about 50 ns to an
/// evaluation whose result is not cached.
pub const ATTRIBUTES_MAX: usize = 256;
/// Maximum number of names in an attribute path. For example, `context.args.order.customer.id` has
/// four, because `context` is not counted.
pub const DEPTH_MAX: usize = 8;
/// Maximum number of passes over the policies. The first pass infers nearly all types. Later passes
/// infer types that follow from another attribute, as in `context.args.a == context.args.b`.
const PASSES_MAX: usize = 4;

/// The standard user attributes, whose types are fixed regardless of how they are used.
const DECLARED: [(&str, Kind); 3] = [("id", Kind::Text), ("groups", Kind::Texts), ("roles", Kind::Texts)];

/// A conflict between two uses of an attribute that require different types.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConflict {
    /// Index of the policy that contains the later use.
    pub policy: usize,
    /// A human-readable message that names the attribute and both types.
    pub help_text: String,
}

/// The state of the type inference: the attributes found so far and their types.
#[derive(Debug, Default)]
pub struct Uses {
    pub root: AttributeShape,
    pub clashes: BTreeSet<TypeConflict>,
    /// Index of the first policy that exceeds [`ATTRIBUTES_MAX`] or [`DEPTH_MAX`].
    pub overflow: Option<usize>,
    count: usize,
    policy: usize,
    is_settled: bool,
    /// Whether an operand is currently being visited for the second time.
    is_revisiting: bool,
}

impl Uses {
    /// Infers the attributes and their types from all policies.
    pub fn of<'j>(policies: impl Iterator<Item = &'j Json> + Clone) -> Self {
        let mut uses = Self::default();
        for _ in 0..PASSES_MAX {
            uses.is_settled = true;
            for (number, policy) in policies.clone().enumerate() {
                uses.policy = number;
                let conditions = policy["conditions"].as_array().into_iter().flatten();
                for condition in conditions {
                    uses.see(&condition["body"], Some(Kind::Flag));
                }
            }
            if uses.is_settled {
                break;
            }
        }
        uses
    }

    /// Visits an expression. `needed` is the type that the surrounding expression requires, if any.
    /// Returns the type of the expression, if it is known.
    fn see(&mut self, expression: &Json, needed: Option<Kind>) -> Option<Kind> {
        let (operator, operands) = expression.as_object()?.iter().next()?;
        if operator == "."
            && let Some(path) = path_of(expression).filter(|path| is_given(path))
        {
            return self.read(&path, needed);
        }
        let left = &operands["left"];
        let right = &operands["right"];
        let arg = &operands["arg"];
        // The types that the operator requires of its operands, or `None` if it does not constrain
        // them.
        let inner = match operator.as_str() {
            "Value" => return kind_of(operands),
            "if-then-else" => {
                self.see(&operands["if"], Some(Kind::Flag));
                return self.same(&operands["then"], &operands["else"], needed);
            }
            "has" => {
                self.test(left, &operands["attr"]);
                return Some(Kind::Flag);
            }
            "==" | "!=" => {
                self.same(left, right, None);
                return Some(Kind::Flag);
            }
            "&&" | "||" | "!" => [Some(Kind::Flag); 2],
            "<" | "<=" | ">" | ">=" | "+" | "-" | "*" | "neg" => [Some(Kind::Number); 2],
            "like" => [Some(Kind::Text); 2],
            "containsAll" | "containsAny" | "isEmpty" => [Some(Kind::Texts); 2],
            "contains" => [Some(Kind::Texts), elements_of(left).or(Some(Kind::Text))],
            _ => [None; 2],
        };
        for (operand, needed) in [(left, inner[0]), (right, inner[1]), (arg, inner[0])] {
            self.see(operand, needed);
        }
        for item in operands.as_array().into_iter().flatten() {
            self.see(item, Some(Kind::Text).filter(|_| needed == Some(Kind::Texts)));
        }
        match operator.as_str() {
            "+" | "-" | "*" | "neg" => Some(Kind::Number),
            "Set" => Some(Kind::Texts),
            _ => inner[0].map(|_| Kind::Flag),
        }
    }

    /// Visits two expressions that must have the same type, and returns that type if it is known.
    fn same(&mut self, left: &Json, right: &Json, needed: Option<Kind>) -> Option<Kind> {
        let first = self.see(left, needed);
        let second = self.see(right, needed.or(first));
        // Skip the second visit below if an enclosing expression is already being revisited.
        // Otherwise each level of nesting would double the work.
        if first == second || self.is_revisiting {
            return first;
        }

        // Visit the left side again, because the right side may determine or contradict its type.
        self.is_revisiting = true;
        let again = self.see(left, second);
        self.is_revisiting = false;
        first.or(again)
    }

    /// Records that an attribute is used as type `needed`. Returns the type that was inferred from
    /// the attribute's first use.
    fn read(&mut self, path: &[&str], needed: Option<Kind>) -> Option<Kind> {
        let policy = self.policy;
        let attribute = path.join(".");
        let named = self.at(path)?;
        match (named.kind, needed) {
            (Some(first), Some(other)) if first != other => {
                let help_text = format!(
                    "context.{attribute} is used as {} elsewhere, but as {} here",
                    first.description(),
                    other.description()
                );
                self.clashes.insert(TypeConflict { policy, help_text });
                Some(first)
            }
            (None, Some(first)) => {
                named.kind = Some(first);
                self.is_settled = false;
                Some(first)
            }
            (known, _) => known,
        }
    }

    /// Records that a policy tests for attributes with `has`, which makes them optional.
    fn test(&mut self, left: &Json, names: &Json) {
        let Some(mut path) = path_of(left) else {
            self.see(left, None);
            return;
        };
        let names = names.as_array().map_or(std::slice::from_ref(names), Vec::as_slice);
        for name in names.iter().filter_map(Json::as_str) {
            path.push(name);
            if is_given(&path)
                && let Some(named) = self.at(&path)
            {
                named.is_optional = true;
            }
        }
    }

    /// Returns the attribute at `path`, creating it if necessary. Returns `None` if that would
    /// exceed [`ATTRIBUTES_MAX`] or [`DEPTH_MAX`].
    fn at(&mut self, path: &[&str]) -> Option<&mut AttributeShape> {
        let mut known = Some(&self.root);
        for name in path {
            known = known.and_then(|named| named.inner.get(*name));
        }
        if known.is_none() {
            if path.len() > DEPTH_MAX || self.count >= ATTRIBUTES_MAX {
                self.overflow.get_or_insert(self.policy);
                return None;
            }
            self.count += 1;
        }
        let named = path.iter().fold(&mut self.root, |named, name| named.inner.entry((*name).to_owned()).or_default());
        named.is_business_fact = path.starts_with(&["facts"]);
        if let ["user", name] = path {
            named.kind = named.kind.or(DECLARED.iter().find(|(known, _)| known == name).map(|(_, kind)| *kind));
        }
        Some(named)
    }
}

/// Returns the element type of a set literal.
fn elements_of(set: &Json) -> Option<Kind> {
    set["Set"].as_array()?.iter().find_map(|item| kind_of(&item["Value"]))
}

fn kind_of(literal: &Json) -> Option<Kind> {
    match literal {
        Json::String(_) => Some(Kind::Text),
        Json::Number(_) => Some(Kind::Number),
        Json::Bool(_) => Some(Kind::Flag),
        _ => None,
    }
}
