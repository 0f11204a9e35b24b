//! Finds the attributes that policies read by name, and their types: by what they are compared
//! with, and by the place where they stand.
//!
//! Reads the JSON form of policies. The validator later checks every use against the types found
//! here, so a use that contradicts the first one is refused at its line and column.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::{AttributeShape, Kind};
use crate::reads::{is_given, path_of};

/// Most attributes of one bundle (about 50 ns each for an action that is not remembered).
pub const ATTRIBUTES_MAX: usize = 256;
/// Most names in one path: `context.args.order.customer.id` has four.
pub const DEPTH_MAX: usize = 8;
/// Most passes over the policies. The first finds nearly all types; each further one those that
/// follow from another attribute (`context.args.a == context.args.b`).
const PASSES_MAX: usize = 4;

/// Types of the user's usual attributes, whatever their uses.
const DECLARED: [(&str, Kind); 3] = [("id", Kind::Text), ("groups", Kind::Texts), ("roles", Kind::Texts)];

/// Two uses of an attribute that need different types.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConflict {
    /// Position of the policy with the later use.
    pub policy: usize,
    /// The attribute and its types, in words.
    pub help_text: String,
}

/// Attributes and their types found so far.
#[derive(Debug, Default)]
pub struct Uses {
    pub root: AttributeShape,
    pub clashes: BTreeSet<TypeConflict>,
    /// Position of the first policy that reads too many or too deep attributes.
    pub overflow: Option<usize>,
    count: usize,
    policy: usize,
    is_settled: bool,
    /// True while an operand is searched for the second time.
    is_revisiting: bool,
}

impl Uses {
    /// Searches all policies.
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

    /// Searches an expression whose place needs a type. Returns its own type, as far as known.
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
        // Types of the operands. None if they follow from each other, or do not matter.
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

    /// Searches two expressions that need the same type.
    fn same(&mut self, left: &Json, right: &Json, needed: Option<Kind>) -> Option<Kind> {
        let first = self.see(left, needed);
        let second = self.see(right, needed.or(first));
        // Revisits must not nest: each level would double the work.
        if first == second || self.is_revisiting {
            return first;
        }

        // The right side may tell the type of the left one, or contradict it.
        self.is_revisiting = true;
        let again = self.see(left, second);
        self.is_revisiting = false;
        first.or(again)
    }

    /// Notes that an attribute is read as a type. Returns the type of its first use.
    fn read(&mut self, path: &[&str], needed: Option<Kind>) -> Option<Kind> {
        let policy = self.policy;
        let attribute = path.join(".");
        let named = self.at(path)?;
        match (named.kind, needed) {
            (Some(first), Some(other)) if first != other => {
                let help_text = format!(
                    "context.{attribute} is read as {} elsewhere, and here as {}",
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

    /// Notes that a policy tests with `has` whether attributes are there.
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

    /// The attribute with this path, which may be new. None if there is no capacity for it.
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
        if let ["user", name] = path {
            named.kind = named.kind.or(DECLARED.iter().find(|(known, _)| known == name).map(|(_, kind)| *kind));
        }
        Some(named)
    }
}

/// Type of the elements of a set in the policy.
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
