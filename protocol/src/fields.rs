//! Strict parsing of JSON objects received from callers. An unknown or duplicate field causes an
//! error that names the field.
//!
//! This module parses requests to the HTTP API, and requests in files such as policy test cases.
//! Clients do not use it for responses, so that they stay compatible with newer nodes that add
//! fields.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::{Code, Problem};

/// Maximum length of a name that is checked for typos. Longer names are unlikely to be typos and
/// are too expensive to compare.
const TYPO_BYTES_MAX: usize = 64;
/// Number of fields at the start of an object that are checked for duplicates by linear search.
/// Later fields are tracked in a set.
const LINEAR_SEARCH_FIELDS: usize = 12;
/// Names of arguments that contain environment variables. Their keys are case-sensitive: tools
/// treat `http_proxy` and `HTTP_PROXY` as different entries.
const ENVIRONMENT_FIELDS: [&str; 4] = ["env", "environ", "environment", "env_vars"];
/// Prefix of the field names that serde_json uses internally. Names with this prefix are rejected,
/// because `serde_json::Value` cannot reliably parse an object that contains one. A caller could
/// otherwise use such a name to hide an action's arguments from auditors.
const RESERVED_PREFIX: &str = "$serde_json::private::";

/// The fields of one JSON object in their original order, with unparsed values.
#[derive(Debug, Default)]
pub struct JsonFields<'a> {
    object_path: String,
    remaining: Vec<JsonField<'a>>,
    known_names: Vec<&'static str>,
}

/// The name and unparsed value of a field.
pub type JsonField<'a> = (Cow<'a, str>, &'a RawValue);

impl<'a> JsonFields<'a> {
    /// Parses a JSON object. `place` is the object's path for error messages, and is empty for the
    /// top level of a request.
    pub fn parse(place: &str, text: &'a str) -> Result<Self, Problem> {
        let FieldList(remaining) = serde_json::from_str(text).map_err(|error| malformed(place, &error))?;
        // `place` may contain a name that the caller chose, and is copied into the path of every field.
        let object_path = truncate_for_error(place);
        Ok(Self { object_path, remaining, known_names: Vec::with_capacity(2 * LINEAR_SEARCH_FIELDS) })
    }

    /// Removes and returns a field. A null value is treated as absent.
    pub fn take(&mut self, name: &'static str) -> Option<&'a RawValue> {
        if self.remaining.is_empty() {
            // Skip recording `name`. `self.known_names` is only needed to report a leftover field,
            // and no fields are left.
            return None;
        }
        self.known_names.push(name);
        let index = self.remaining.iter().position(|(field_name, _)| field_name == name)?;
        Some(self.remaining.remove(index).1).filter(|raw| raw.get() != "null")
    }

    /// Removes a field and parses its value.
    pub fn read<T: Deserialize<'a>>(&mut self, name: &'static str) -> Result<Option<T>, Problem> {
        let Some(raw) = self.take(name) else { return Ok(None) };
        serde_json::from_str(raw.get()).map(Some).map_err(|error| malformed(&self.path(name), &error))
    }

    /// Removes a field and parses it as an unsigned integer.
    pub fn read_u64(&mut self, name: &'static str) -> Result<Option<u64>, Problem> {
        self.take(name).map(|raw| parse_u64(&self.path(name), raw)).transpose()
    }

    /// Removes a field and parses it as an object. An absent field gives an empty object.
    pub fn object(&mut self, name: &'static str) -> Result<Self, Problem> {
        match self.take(name) {
            Some(raw) => Self::parse(&self.path(name), raw.get()),
            None => Ok(Self { object_path: self.path(name), ..Self::default() }),
        }
    }

    /// Removes and returns all fields for which `predicate` returns `true`, including null fields.
    pub fn take_where(&mut self, mut predicate: impl FnMut(&str, &RawValue) -> bool) -> Vec<JsonField<'a>> {
        self.remaining.extract_if(.., |(name, raw)| predicate(name, raw)).collect()
    }

    /// Adds valid field names, which the error for an unknown field may suggest as corrections.
    pub fn add_known_names(&mut self, names: &[&'static str]) {
        self.known_names.extend(names);
    }

    /// Returns the remaining fields in their original order.
    pub fn remaining(&self) -> &[JsonField<'a>] {
        &self.remaining
    }

    /// Returns the full path of the field `name`, such as `options.mode`.
    pub fn path(&self, name: &str) -> String {
        if self.object_path.is_empty() { name.to_owned() } else { [&self.object_path, ".", name].concat() }
    }

    /// Rejects a field whose name differs from one of `names` only by case. A case-insensitive
    /// parser would treat the two names as the same field.
    pub fn check_case(&self, names: &[&str]) -> Result<(), Problem> {
        let differs_by_case = |actual: &str, name: &str| actual != name && actual.to_uppercase() == name.to_uppercase();
        let mismatch = self.remaining.iter().find(|(actual, _)| names.iter().any(|name| differs_by_case(actual, name)));
        mismatch.map_or(Ok(()), |(actual, _)| Err(unknown_name_error("field", actual, &self.object_path, names)))
    }

    /// Finishes parsing the object. Returns an unknown-field error if any field has not been
    /// removed.
    pub fn finish(self) -> Result<(), Problem> {
        self.remaining
            .first()
            .map_or(Ok(()), |(name, _)| Err(unknown_name_error("field", name, &self.object_path, &self.known_names)))
    }
}

/// Creates the error for an unknown name, and suggests the known name that the caller probably
/// meant.
pub fn unknown_name_error(label: &str, name: &str, object_path: &str, known: &[&str]) -> Problem {
    let location = if object_path.is_empty() { String::new() } else { format!(" in {object_path}") };
    let hint = match closest_match(name, known.iter().copied()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None if known.is_empty() => format!("no {label} is accepted here"),
        None => format!("expected one of `{}`", known.join("`, `")),
    };
    Problem::new(Code::MalformedRequest, format!("unknown {label} `{}`{location}: {hint}", truncate_for_error(name)))
}

/// Returns the known name that is most similar to `input`, if one is similar enough.
///
/// One edit is allowed per three bytes of the shorter name. If one name is a prefix of the other,
/// as with `arg` and `arguments`, the difference counts as a single edit.
pub fn closest_match<'k>(input: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let has_prefix = |long: &str, short: &str| {
        normalized_chars(long).collect::<String>().starts_with(&normalized_chars(short).collect::<String>())
    };
    let with_distance_if_close = |name: &'k str| {
        let is_prefix = has_prefix(input, name) || has_prefix(name, input);
        let distance = if is_prefix { edit_distance(input, name).min(1) } else { edit_distance(input, name) };
        (distance <= input.len().min(name.len()) / 3).then_some((distance, name))
    };
    known.into_iter().filter_map(with_distance_if_close).min().map(|(_, name)| name)
}

/// Returns the number of substitutions, insertions, deletions and transpositions between two names
/// (optimal string alignment distance). Returns `usize::MAX` if a name is too long to compare.
pub fn edit_distance(first: &str, second: &str) -> usize {
    if first.len().max(second.len()) > TYPO_BYTES_MAX {
        usize::MAX
    } else {
        strsim::osa_distance(
            &normalized_chars(first).collect::<String>(),
            &normalized_chars(second).collect::<String>(),
        )
    }
}

/// Returns `true` if `new` is probably a typo of `existing`. Names that differ only in their digits
/// are not considered typos.
pub fn is_typo(new: &str, existing: &str) -> bool {
    let without_digits = |name: &str| name.chars().filter(|character| !character.is_ascii_digit()).collect::<String>();
    without_digits(new) != without_digits(existing) && edit_distance(new, existing) <= (existing.len() / 4).min(2)
}

/// Truncates caller-supplied text so that it can be included in an error message.
pub fn truncate_for_error(text: &str) -> String {
    text.chars().take(TYPO_BYTES_MAX).collect()
}

/// Parses an unsigned integer. `812.0` is accepted too, because JSON Schema treats it as an integer
/// and Python produces such values.
pub fn parse_u64(path: &str, raw: &RawValue) -> Result<u64, Problem> {
    let text = raw.get();
    let has_zero_fraction = |(_, rest): &(&str, &str)| rest.bytes().all(|digit| digit == b'0');
    let digits = text.split_once('.').filter(has_zero_fraction).map_or(text, |(digits, _)| digits);
    serde_json::from_str(digits).map_err(|error| malformed(path, &error))
}

/// Returns the characters of a name, case-folded and with `_` and `-` removed, so that `toolInput`
/// and `tool_input` compare equal.
pub fn normalized_chars(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(|character| !matches!(character, '_' | '-')).map(fold_case)
}

/// Applies Unicode simple case folding, as case-insensitive decoders do. For example, `ſ` folds to
/// `s` and the Kelvin sign folds to `k`.
fn fold_case(character: char) -> char {
    if character.is_ascii() {
        return character.to_ascii_lowercase();
    }
    let mut upper = character.to_uppercase();
    // Simple folding maps one character to one, so ignore expansions such as `ß` to `SS`.
    let upper = if upper.len() == 1 { upper.next().unwrap_or(character) } else { character };
    upper.to_lowercase().next().unwrap_or(upper)
}

/// Converts a serde error into a `malformed-request` error.
pub fn malformed(path: &str, error: &impl fmt::Display) -> Problem {
    let text = error.to_string();
    if let Some((_, rest)) = text.split_once("unknown field `") {
        // serde writes "unknown field `a`, expected `b` or `c`". After the split, the unknown name
        // comes first, and every second part from then on is a known name.
        let quoted: Vec<&str> = rest.split('`').collect();
        let known: Vec<&str> = quoted.iter().copied().skip(2).step_by(2).collect();
        let mut problem = unknown_name_error("field", quoted[0], path, &known);
        // Report the line number only for the top-level object. In a nested object, serde counts
        // lines from the start of that object, which would mislead the caller.
        if let Some((_, line)) = text.rsplit_once(" at line ").filter(|_| path.is_empty()) {
            problem.detail += &format!(" (line {line})");
        }
        return problem;
    }
    let text = if path.is_empty() { text } else { format!("{path}: {text}") };
    Problem::new(Code::MalformedRequest, text)
}

/// Rejects JSON that has a duplicate field in any object, because different parsers could choose
/// different values. Also rejects the field names that serde_json reserves.
pub fn check_unique(text: &str) -> Result<(), serde_json::Error> {
    serde_json::from_str::<UniqueFields<false>>(text).map(|_| ())
}

/// Like [`check_unique`], but also rejects two names in one object that differ only by case. This
/// check is used for the arguments of a tool call, because Go's `encoding/json` and other parsers
/// treat such names as one field and keep the last value. Environment variable names are exempt.
pub fn check_unique_ignoring_case(text: &str) -> Result<(), serde_json::Error> {
    serde_json::from_str::<UniqueFields<true>>(text).map(|_| ())
}

struct FieldList<'a>(Vec<JsonField<'a>>);

impl<'de> Deserialize<'de> for FieldList<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FieldListVisitor;
        impl<'de> Visitor<'de> for FieldListVisitor {
            type Value = FieldList<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<FieldList<'de>, A::Error> {
                collect_unique_fields(map).map(FieldList)
            }
        }
        deserializer.deserialize_map(FieldListVisitor)
    }
}

/// Deserialises any JSON value and fails on duplicate fields. `IGNORES_CASE` makes the comparison
/// case-insensitive.
struct UniqueFields<const IGNORES_CASE: bool>;

impl<'de, const IGNORES_CASE: bool> Deserialize<'de> for UniqueFields<IGNORES_CASE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! take_any {
    ($($method:ident($kind:ty)),*) => { $(fn $method<E>(self, _: $kind) -> Result<Self, E> { Ok(self) })* };
}

impl<'de, const IGNORES_CASE: bool> Visitor<'de> for UniqueFields<IGNORES_CASE> {
    type Value = Self;

    take_any!(visit_bool(bool), visit_u64(u64), visit_i64(i64), visit_f64(f64), visit_str(&str));

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self, A::Error> {
        if IGNORES_CASE {
            check_case_folded_names(map).map(|()| self)
        } else {
            collect_unique_fields::<_, Self>(map).map(|_| self)
        }
    }
}

/// Consumes an object and rejects field names that are equal when case is ignored.
fn check_case_folded_names<'de, A: MapAccess<'de>>(mut map: A) -> Result<(), A::Error> {
    let mut seen: BTreeMap<Cow<'de, str>, Cow<'de, str>> = BTreeMap::new();
    while let Some(name) = next_name(&mut map)? {
        // Most names are already folded, and need no allocation.
        let folded = if name.chars().all(|character| fold_case(character) == character) {
            name.clone()
        } else {
            Cow::Owned(name.chars().map(fold_case).collect::<String>())
        };
        if let Some(first) = seen.get(&folded) {
            let other_spelling =
                if *first == name { String::new() } else { format!(", also as `{}`", truncate_for_error(&name)) };
            return Err(A::Error::custom(format!(
                "`{}` appears twice in one object{other_spelling}",
                truncate_for_error(first)
            )));
        }
        // The names of environment variables are case-sensitive.
        if ENVIRONMENT_FIELDS.iter().any(|known| *known == &*folded) {
            map.next_value::<UniqueFields<false>>()?;
        } else {
            map.next_value::<UniqueFields<true>>()?;
        }
        seen.insert(folded, name);
    }
    Ok(())
}

/// A field name, which is borrowed from the input unless it contains escape sequences.
#[derive(Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

/// Returns the name of an object's next field, and rejects reserved names.
fn next_name<'de, A: MapAccess<'de>>(map: &mut A) -> Result<Option<Cow<'de, str>>, A::Error> {
    let Some(FieldName(name)) = map.next_key::<FieldName<'de>>()? else { return Ok(None) };
    if name.starts_with(RESERVED_PREFIX) {
        return Err(A::Error::custom(format!("`{}` is a reserved field name", truncate_for_error(&name))));
    }
    Ok(Some(name))
}

/// Collects the fields of an object and rejects duplicates.
fn collect_unique_fields<'de, A: MapAccess<'de>, V: Deserialize<'de>>(
    mut map: A,
) -> Result<Vec<(Cow<'de, str>, V)>, A::Error> {
    let mut fields = Vec::<(Cow<'de, str>, V)>::with_capacity(LINEAR_SEARCH_FIELDS);
    let mut later_names = BTreeSet::new();
    while let Some(name) = next_name(&mut map)? {
        // Small objects are searched linearly, which is faster than building a set.
        let is_early_duplicate = fields.iter().take(LINEAR_SEARCH_FIELDS).any(|(seen, _)| *seen == name);
        let is_later_field = fields.len() >= LINEAR_SEARCH_FIELDS;
        if is_early_duplicate || (is_later_field && !later_names.insert(name.clone())) {
            return Err(A::Error::custom(format!("`{name}` appears twice in one object")));
        }
        fields.push((name, map.next_value()?));
    }
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> String {
        let mut fields = JsonFields::parse("options", text).expect("an object");
        let _ = (fields.take("tenant"), fields.take("ttl_s"), fields.take("mode"));
        fields.finish().expect_err(text).detail
    }

    #[test]
    fn the_path_of_a_field_does_not_repeat_a_long_object_name() {
        let fields = JsonFields::parse(&"_".repeat(10_000), "{}").expect("an object");
        assert!(fields.path("name").len() < 100);
    }

    #[test]
    fn an_unknown_field_error_suggests_the_closest_known_field() {
        for (input, suggestion) in [("tenat", "tenant"), ("tenant_id", "tenant"), ("ttlS", "ttl_s"), ("modes", "mode")]
        {
            let message = refused(&format!(r#"{{"mode":1,"{input}":2}}"#));
            assert_eq!(message, format!("unknown field `{input}` in options: did you mean `{suggestion}`?"));
        }
        assert!(refused(r#"{"colour":1}"#).ends_with("`colour` in options: expected one of `tenant`, `ttl_s`, `mode`"));
        assert!(refused(&format!(r#"{{"{}":1}}"#, "x".repeat(1_000))).len() < 200);
    }

    #[test]
    fn serde_unknown_field_errors_are_converted_to_our_format() {
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Pair {
            #[allow(dead_code, reason = "named in the refusal")]
            left: Option<u8>,
            #[allow(dead_code, reason = "named in the refusal")]
            right: Option<u8>,
        }
        let error_of = |text: &str| malformed("", &serde_json::from_str::<Pair>(text).expect_err(text)).detail;
        assert_eq!(error_of(r#"{"lefd":1}"#), "unknown field `lefd`: did you mean `left`? (line 1 column 7)");
        assert_eq!(error_of(r#"{"up":1}"#), "unknown field `up`: expected one of `left`, `right` (line 1 column 5)");
        assert!(error_of(r#"{"left":"x"}"#).starts_with("invalid type"));
    }

    #[test]
    fn arguments_whose_names_differ_only_by_case_are_refused_unless_they_name_variables() {
        let message =
            check_unique_ignoring_case(r#"{"amount":1,"Amount":9000}"#).expect_err("two spellings").to_string();
        assert!(message.starts_with("`amount` appears twice in one object, also as `Amount`"), "{message}");
        for text in [
            r#"{"a":1,"a":2}"#,
            r#"{"order":[{"TO":"a","to":"b"}]}"#,
            r#"{"size":1,"\u017fize":2}"#,
            r#"{"key":1,"\u212aey":2}"#,
            r#"{"größe":1,"GRÖßE":2}"#,
            r#"{"env":{},"ENV":{}}"#,
            r#"{"env":{"PATH":"a","PATH":"b"}}"#,
        ] {
            assert!(check_unique_ignoring_case(text).is_err(), "{text}");
        }
        for text in [r#"{"run":{"Env":{"Path":"a","PATH":"b"}}}"#, r#"{"id":{"ID":1},"_id":[null,2.5,"x",true]}"#] {
            assert!(check_unique_ignoring_case(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn a_duplicate_field_is_rejected_at_any_depth() {
        for text in [r#"{"a":1,"a":1}"#, r#"{"a":1,"\u0061":2}"#, r#"{"x":[{"y":{"a":{},"a":null}}]}"#] {
            let message = check_unique(text).expect_err(text).to_string();
            assert!(message.starts_with("`a` appears twice"), "{message}");
        }
        assert!(JsonFields::parse("", r#"{"a":1,"a":2}"#).is_err());
        let many: String = (0..2 * LINEAR_SEARCH_FIELDS).map(|number| format!(r#""{number}":0,"#)).collect();
        for last in 0..=2 * LINEAR_SEARCH_FIELDS {
            assert_eq!(
                check_unique(&format!(r#"{{{many}"{last}":0}}"#)).is_ok(),
                last == 2 * LINEAR_SEARCH_FIELDS,
                "{last}"
            );
        }
        assert!(
            check_unique(r#"{"a":[{"a":1},{"a":2.5e3}],"b":{"a":"a"},"n":123456789012345678901234567890}"#).is_ok()
        );
    }

    #[test]
    fn a_field_name_that_serde_json_reserves_is_rejected_at_any_depth() {
        for text in [
            r#"{"$serde_json::private::RawValue":1,"amount":9000}"#,
            r#"{"a":[{"\u0024serde_json::private::RawValue":"1"}]}"#,
            r#"{"env":{"$serde_json::private::Number":"1"}}"#,
        ] {
            for check in [check_unique, check_unique_ignoring_case] {
                let message = check(text).expect_err(text).to_string();
                assert!(message.contains("is a reserved field name"), "{message}");
            }
        }
        assert!(check_unique_ignoring_case(r#"{"$ref":"$serde_json::private::RawValue"}"#).is_ok());
    }
}
