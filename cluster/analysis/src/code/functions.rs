//! Follows values into the functions that the code defines, and out of them.
//!
//! A parameter stands for everything that any call gives it. This is a context-insensitive
//! analysis, which a few passes over the code bring to a fixed point.

use std::collections::BTreeMap;

use super::tokens::Token;
use super::{CallArguments, Reader, Value};
use crate::programs::UNKNOWN_TEXT;

/// Most passes that only learn. Each follows values through one more call.
pub(super) const PASSES: usize = 2;
/// Most values of one parameter, and most functions.
const VALUES_MAX: usize = 16;
const FUNCTIONS_MAX: usize = 256;

#[derive(Default)]
struct Function<'a> {
    parameters: Vec<(&'a str, Option<Value>)>,
    /// Marks of what it returns.
    result: Value,
}

/// The functions of some code.
#[derive(Default)]
pub(super) struct Functions<'a> {
    by_name: BTreeMap<&'a str, Function<'a>>,
    /// The function whose definition began last.
    current: &'a str,
    has_learned: bool,
    /// True if this pass has met a call whose effect depends on its arguments.
    pub(super) has_acted: bool,
}

impl Functions<'_> {
    /// True if the pass that ends has learned something.
    pub(super) fn end_pass(&mut self) -> bool {
        std::mem::take(&mut self.has_learned) & std::mem::take(&mut self.has_acted)
    }

    /// Notes what the function that is being read returns.
    pub(super) fn returns(&mut self, value: &Value) {
        self.by_name.get_mut(self.current).into_iter().for_each(|function| function.result.mix(value));
    }

    /// Notes a call. Returns the marks of its result, if the code defines the function.
    pub(super) fn call(&mut self, name: &str, arguments: &CallArguments<'_>) -> Option<&Value> {
        let function = self.by_name.get_mut(name)?;
        for (at, (parameter, known)) in function.parameters.iter_mut().enumerate() {
            let named = arguments.named.iter().find(|(name, _)| name == parameter).map(|(_, value)| value);
            let Some(given) = named.or(arguments.values.get(at)) else { continue };
            let merged = known.as_ref().map_or_else(|| given.clone(), |known| either(known, given));
            self.has_learned |= known.as_ref() != Some(&merged)
                && (merged.word.text != UNKNOWN_TEXT || merged.is_secret || merged.is_foreign);
            *known = Some(merged);
        }
        Some(&function.result)
    }
}

/// A value that may be either of two.
fn either(known: &Value, given: &Value) -> Value {
    let mut value = if known.word.text == UNKNOWN_TEXT { given.clone() } else { known.clone() };
    value.mix(known);
    value.mix(given);
    let is_new = given.word.text != UNKNOWN_TEXT && !value.words().contains(&given.word);
    if is_new && given.items.is_empty() && value.items.len() < VALUES_MAX {
        value.items = value.words().iter().chain([&given.word]).cloned().collect();
    }
    value
}

impl<'a> Reader<'a, '_> {
    /// Reads the head of `def name(a, b=1)` or `function name(a, b)`.
    pub(super) fn define(&mut self, name: &'a str) {
        self.at += 2;
        let mut names = Vec::new();
        let (mut open, mut is_first) = (0, true);
        // The tokens stay for the reader, because defaults may call something.
        for token in self.tokens.starting_at(self.at).take(8 * VALUES_MAX) {
            match token {
                Token::Sign('(' | '[' | '{') => open += 1,
                Token::Sign(')' | ']' | '}') => open -= 1,
                Token::Sign(',') => is_first = open == 1,
                Token::Name(name) if std::mem::take(&mut is_first) && name != "self" => names.push(name),
                _ => {}
            }
            if open <= 0 {
                break;
            }
        }
        if self.functions.by_name.len() < FUNCTIONS_MAX {
            let new =
                || Function { parameters: names.iter().map(|name| (*name, None)).collect(), ..Function::default() };
            self.functions.by_name.entry(name).or_insert_with(new);
        }
        self.functions.current = name;
        for (parameter, value) in self.functions.by_name.get(name).into_iter().flat_map(|function| &function.parameters)
        {
            self.names.insert(parameter, value.clone().unwrap_or_else(|| Value::named(*parameter)));
        }
    }
}
