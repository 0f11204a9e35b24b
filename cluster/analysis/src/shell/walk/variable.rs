//! Implements parameter expansion: looks up variables and applies the operators of `${name…}` to
//! their values.

use super::super::super::programs::{Flow, UNKNOWN_TEXT, Word, credentials, memory_bytes};
use super::super::scope::DefinitionKind;
use super::super::tree::{Part, Variable};
use super::{CHOICES_MAX, Walker};
use crate::glob;

/// Maximum number of leading characters of a secret that may be printed.
const PREFIX_CHARS_MAX: usize = 8;

impl Walker<'_> {
    /// Returns the words that a variable expands to.
    pub(super) fn expand_variable(&mut self, variable: &Variable<'_>, input: &Flow) -> Vec<Word> {
        self.footprint.charge_fuel(variable.index.len());
        // The subscript is expanded only to analyse the commands in it.
        self.expand_to_string(&variable.subscript, input);
        let name = if variable.is_indirect {
            self.variable_value(variable.name).and_then(|words| Some(words.first()?.text.clone())).unwrap_or_default()
        } else {
            variable.name.into()
        };
        let had_bare_secret = self.word_flags.has_bare_secret;
        let known_value = self.variable_value(&name).map(|words| select_elements(words, variable.index, &name));
        if matches!(variable.operator, ":+" | "+") || is_short_prefix(variable) {
            self.word_flags.has_bare_secret = had_bare_secret;
        }
        let is_known = known_value.is_some();
        let is_empty = known_value.as_ref().is_some_and(|words| words.iter().all(|word| word.text.is_empty()));
        let value = known_value.unwrap_or_else(|| vec![Word::literal(UNKNOWN_TEXT)]);

        match variable.operator {
            "" | ":?" | "?" => {
                self.expand_to_string(&variable.operand, input);
                value
            }
            ":-" | "-" | ":=" | "=" if is_known && !is_empty => value,
            ":+" | "+" if is_empty => value,
            // The default normally stands in for an unknown value, but a secret must remain visible to later checks.
            ":-" | "-" if self.word_flags.has_bare_secret && !had_bare_secret => {
                let default = self.expand_to_string(&variable.operand, input);
                if default.is_empty() { value } else { [value, vec![Word::literal(default)]].concat() }
            }
            ":-" | "-" | ":+" | "+" => vec![Word::literal(self.expand_to_string(&variable.operand, input))],
            ":=" | "=" => {
                let default = vec![Word::literal(self.expand_to_string(&variable.operand, input))];
                self.define(DefinitionKind::Variable, &name, default.clone(), &Flow::default(), true);
                default
            }
            operator => {
                let operand = self.expand_to_string(&variable.operand, input);
                let transform = |value: Word| {
                    let has_fuel = self.footprint.charge_fuel((1 + value.text.len()) * (1 + operand.len()));
                    let text = if has_fuel { apply_operator(&value.text, operator, &operand) } else { None };
                    Word { text: text.map_or_else(|| UNKNOWN_TEXT.into(), Into::into), ..value }
                };
                value.into_iter().map(transform).collect()
            }
        }
    }

    /// Returns all words of a variable's value, or `None` if the script does not reveal the value.
    pub(super) fn variable_value(&mut self, name: &str) -> Option<Vec<Word>> {
        if !self.footprint.charge_fuel(name.len()) {
            return None;
        }
        if matches!(name, "@" | "*") {
            return self
                .positional_parameters
                .as_ref()
                .filter(|words| self.footprint.charge_copy(memory_bytes(words)))
                .cloned();
        }
        if let Some(number) = name.parse::<usize>().ok().filter(|number| *number > 0) {
            let word = self
                .positional_parameters
                .as_ref()?
                .get(number - 1)
                .filter(|word| self.footprint.charge_copy(word.text.len()));
            return Some(vec![word.cloned().unwrap_or_default()]);
        }

        let age = self.choice.map_or(0, |(age, _)| age);
        let Some((definition, value_count)) = self.lookup(DefinitionKind::Variable, name, age) else {
            // Variables with these names contain signing keys. No service needs to receive a
            // signing key, so sending one is always a leak.
            self.word_flags.is_secret |= name.ends_with("PRIVATE_KEY");
            self.record_inherited_credential(name);
            return default_value(name).map(|value| vec![Word::literal(value)]);
        };
        let words = definition.words.clone();
        let flags = definition.flags.without_text();
        let is_unconditional = definition.is_unconditional;
        self.word_flags.merge_flags(&flags);
        // If the assignment may have been skipped, the variable may still have its value from the
        // environment. A general name such as `TOKEN` is taken to be the credential assigned to it.
        if !is_unconditional
            && (flags.credentials.is_empty() || credentials::service_in_name(name, self.footprint).is_some())
        {
            self.record_inherited_credential(name);
        }
        if let Some((_, choice_count)) = &mut self.choice {
            *choice_count = value_count.max(*choice_count);
        }
        // If the variable has more than `CHOICES_MAX` possible values, the last value that is
        // analysed is treated as unknown. It represents all remaining values.
        (age + 1 < CHOICES_MAX || value_count <= CHOICES_MAX).then_some(words)
    }

    /// Records that the words being expanded may contain the environment variable `name`.
    fn record_inherited_credential(&mut self, name: &str) {
        if credentials::is_credential_variable(name) {
            self.word_flags.credentials |= credentials::record_variable(name, self.footprint);
            // `GOOGLE_APPLICATION_CREDENTIALS` holds the path of a file.
            self.word_flags.has_bare_secret |= !name.ends_with("_APPLICATION_CREDENTIALS");
        }
    }
}

/// Returns `true` for an expansion such as `${KEY:0:4}`, which reveals little more than the kind of a key.
fn is_short_prefix(variable: &Variable<'_>) -> bool {
    let [Part::Plain(range)] = &variable.operand[..] else { return false };
    let length = range.trim_start_matches('0').strip_prefix(':').and_then(|length| length.parse::<usize>().ok());
    variable.operator == ":" && length.is_some_and(|length| length <= PREFIX_CHARS_MAX)
}

/// Returns the assumed value of a variable that every shell defines.
fn default_value(name: &str) -> Option<&'static str> {
    match name {
        "HOME" => Some("~"),
        "PWD" => Some("."),
        "TMPDIR" => Some("/tmp"),
        "IFS" => Some(" \t\n"),
        "0" | "SHELL" | "BASH" => Some("sh"),
        _ => None,
    }
}

/// Returns the array elements that `index` selects. An empty index selects the first element.
fn select_elements(words: Vec<Word>, index: &str, name: &str) -> Vec<Word> {
    if matches!(index, "@" | "*") || matches!(name, "@" | "*") {
        return words;
    }
    let pos = if index.is_empty() { Some(0) } else { index.parse::<usize>().ok() };
    let word = pos.map_or_else(|| Some(Word::literal(UNKNOWN_TEXT)), |pos| words.into_iter().nth(pos));
    vec![word.unwrap_or_default()]
}

/// Applies an expansion operator to a value. Returns `None` if the result cannot be determined.
fn apply_operator(value: &str, operator: &str, operand: &str) -> Option<String> {
    let (pattern, replacement) = operand.split_once('/').unwrap_or((operand, ""));
    Some(match operator {
        ":" => return substring(value, operand),
        "^^" => value.to_uppercase(),
        ",," => value.to_lowercase(),
        "^" | "," => {
            let first = value.chars().next().map_or(0, char::len_utf8);
            let (first, rest) = value.split_at(first);
            [&apply_operator(first, &operator.repeat(2), "")?, rest].concat()
        }
        "#" | "##" | "%" | "%%" => return strip_affix(value, operator, operand),
        "/#" => value.strip_prefix(pattern).map_or_else(|| value.to_owned(), |rest| [replacement, rest].concat()),
        "/%" => value.strip_suffix(pattern).map_or_else(|| value.to_owned(), |rest| [rest, replacement].concat()),
        _ if pattern.is_empty() => value.to_owned(),
        _ => {
            let replacements_max = if operator == "/" { 1 } else { usize::MAX };
            let is_class = pattern == "?" || (pattern.starts_with('[') && pattern.find(']') == Some(pattern.len() - 1));
            if is_class {
                let is_member = |c: char| glob::matches(pattern, c.encode_utf8(&mut [0; 4]));
                value.replacen(is_member, replacement, replacements_max)
            } else if glob::is_pattern(pattern) {
                return None;
            } else {
                value.replacen(pattern, replacement, replacements_max)
            }
        }
    })
}

/// Evaluates `${value:offset:length}`. Both numbers are in characters, and a negative offset counts
/// from the end.
fn substring(value: &str, operand: &str) -> Option<String> {
    let (offset, length) = operand.split_once(':').unwrap_or((operand, ""));
    let count = i64::try_from(value.chars().count()).ok()?;
    let offset: i64 = offset.trim().parse().ok()?;
    let start = if offset < 0 { (count + offset).max(0) } else { offset };
    let length: i64 = if length.trim().is_empty() { count } else { length.trim().parse().ok()? };
    let length = if length < 0 { (count - start).saturating_add(length).max(0) } else { length };
    Some(value.chars().skip(usize::try_from(start).ok()?).take(usize::try_from(length).ok()?).collect())
}

/// Removes a prefix (`#`) or suffix (`%`) from a value.
///
/// Three kinds of pattern are supported: literal text, a single-character pattern such as `?`, and
/// literal text with one outer `*`, as in `${x##*/}` and `${x%.*}`. Returns `None` for other
/// patterns.
fn strip_affix(value: &str, operator: &str, operand: &str) -> Option<String> {
    let is_prefix = operator.starts_with('#');
    let is_longest = operator.len() == 2;
    let without_star = if is_prefix { operand.strip_prefix('*') } else { operand.strip_suffix('*') };
    let literal = without_star.unwrap_or(operand);
    if glob::is_pattern(literal) {
        let edge_char = if is_prefix { value.chars().next() } else { value.chars().next_back() }?;
        let matches_edge = without_star.is_none() && glob::matches(literal, edge_char.encode_utf8(&mut [0; 4]));
        let remainder =
            if is_prefix { &value[edge_char.len_utf8()..] } else { &value[..value.len() - edge_char.len_utf8()] };
        return matches_edge.then(|| remainder.to_owned());
    }

    let rest = match (is_prefix, without_star.is_some()) {
        (true, false) => value.strip_prefix(literal),
        (false, false) => value.strip_suffix(literal),
        (true, true) => {
            let pos = if is_longest { value.rfind(literal) } else { value.find(literal) };
            pos.map(|pos| &value[pos + literal.len()..])
        }
        (false, true) => {
            let pos = if is_longest { value.find(literal) } else { value.rfind(literal) };
            pos.map(|pos| &value[..pos])
        }
    };
    Some(rest.unwrap_or(value).to_owned())
}
