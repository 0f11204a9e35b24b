//! Attributes that a bundle reads by name: tool arguments, user properties and resource properties.
//!
//! These attributes are not declared. Every name that a policy reads becomes an attribute, and its
//! type is inferred from how it is used (see [`infer`]). For example, `context.args.amount > 500`
//! makes `amount` a number.
//!
//! If an action has no value for an attribute, the result depends on the bundle. If any policy
//! tests the attribute with `has`, the attribute is absent. Otherwise, it gets an empty value:
//! `""`, `0`, `false` or `[]`. A business fact (`context.facts`) has no empty value. Otherwise, a
//! rule about large amounts would allow every call of an application that omits the amount.
//!
//! A value that cannot be converted to the attribute's type is *unreadable*. `has` still finds it,
//! but any other use is an evaluation error. On such an error, a `forbid` rule matches and a
//! `permit` rule does not.

mod infer;
mod person;
mod selection;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::RestrictedExpression;

use nethical_analysis::{Value, amounts};
use nethical_protocol::fields::letters;

use crate::facts::cedar::{Pairs, record, text, texts};

pub use infer::{ATTRIBUTES_MAX, DEPTH_MAX, TypeConflict, Uses};
pub use person::RequestProperties;
pub use selection::{Selected, Selection};

/// Suffix that a policy appends to an argument name to read the value in hundredths. For example,
/// `price_cents` is `price` times 100.
pub const CENTS: &str = "_cents";

/// The type of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    Number,
    Flag,
    Texts,
}

impl Kind {
    /// Returns a human-readable name of the type, for use in error messages.
    pub fn description(self) -> &'static str {
        ["a string", "a number", "a boolean", "a set of strings"][self as usize]
    }

    fn cedar(self) -> &'static str {
        ["String", "Long", "Bool", "Set<String>"][self as usize]
    }
}

/// The inferred structure of an attribute, which is either a single value or a record of nested
/// attributes.
#[derive(Debug, Default)]
pub struct AttributeShape {
    /// The type of a non-record attribute. If the type cannot be inferred from the policies, the
    /// attribute is treated as a string.
    kind: Option<Kind>,
    /// Whether any policy tests for the attribute with `has`.
    is_optional: bool,
    /// Whether the attribute is a business fact, which is absent instead of empty if it is missing.
    is_business_fact: bool,
    /// The nested attributes of a record. Empty for other attributes.
    inner: BTreeMap<String, AttributeShape>,
}

/// Maximum number of distinct elements in a set argument. Cedar needs about 400 bytes per element.
const SET_MEMBERS_MAX: usize = 16_384;

/// The value of an attribute for one action. The discriminant takes one byte in the cache key.
#[derive(Debug, Clone, PartialEq, Hash)]
#[repr(u8)]
pub enum Fact {
    /// The action has no value for the attribute.
    Absent,
    /// The value cannot be converted to the attribute's type.
    Unread,
    Text(String),
    Number(i64),
    Flag(bool),
    /// A set of strings, sorted and without duplicates.
    Texts(Vec<String>),
    /// The values of a record, in the same order as its attributes.
    Record(Vec<Fact>),
}

impl AttributeShape {
    /// Returns the nested attribute with this name.
    pub fn under(&self, name: &str) -> Option<&Self> {
        self.inner.get(name)
    }

    /// Returns the type of a non-record attribute, or `None` if it has not been determined.
    pub fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// Sets the type of each attribute that does not have one yet, by calling `kind_of` with the
    /// attribute's path.
    pub fn settle(&mut self, path: &[&str], kind_of: &impl Fn(&[&str]) -> Option<Kind>) {
        if self.inner.is_empty() && self.kind.is_none() {
            self.kind = kind_of(path);
        }
        for (name, named) in &mut self.inner {
            named.settle(&[path, &[name.as_str()]].concat(), kind_of);
        }
    }

    /// Returns the nested attributes of a record, sorted by name.
    pub fn attributes(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.inner.iter()
    }

    /// Returns `true` if a policy tests any attribute nested in this record with `has`.
    pub fn has_optional(&self) -> bool {
        self.inner.values().any(|named| named.is_optional || named.has_optional())
    }

    /// Renders the record's attributes in Cedar's schema language.
    pub fn schema(&self) -> String {
        let attribute = |(name, named): (&String, &Self)| {
            let mark = if named.is_optional { "?" } else { "" };
            let kind = match named.inner.is_empty() {
                true => named.kind.unwrap_or(Kind::Text).cedar().to_owned(),
                false => format!("{{ {} }}", named.schema()),
            };
            format!("\"{}\"{mark}: {kind}", name.escape_debug())
        };
        self.inner.iter().map(attribute).collect::<Vec<_>>().join(", ")
    }

    /// Converts a value to this attribute's type. A null value is treated as missing.
    pub fn read(&self, value: Option<&Value<'_>>) -> Fact {
        self.read_selected(value, Selected::All)
    }

    /// Like [`AttributeShape::read`], but skips or rounds nested attributes as far as `selected`
    /// allows. Types and size limits still follow from the whole bundle.
    pub fn read_selected(&self, value: Option<&Value<'_>>, selected: Selected<'_>) -> Fact {
        match value.unwrap_or(&Value::Null) {
            Value::Null if self.is_optional => Fact::Absent,
            Value::Null => self.blank(),
            value if self.inner.is_empty() => plain(self.kind.unwrap_or(Kind::Text), value),
            value if is_too_wide(value, self.inner.len()) => Fact::Unread,
            value @ Value::Map(_) => {
                let facts = self.inner.iter().map(|(name, named)| match selected.under(name) {
                    Some(part) => part.round(named.read_field(value, name, part)),
                    None => Fact::Absent,
                });
                Fact::Record(facts.collect())
            }
            // The value may be a string that contains a JSON object. The recursion terminates,
            // because the decoded value is a map, which the previous match arm handles.
            value => match value.inside() {
                Some(inside @ Value::Map(_)) => self.read_selected(Some(&inside), selected),
                _ => Fact::Unread,
            },
        }
    }

    /// Reads the attribute from the field `name` of a map. If a field such as `price_cents` is
    /// missing, its value is computed as 100 times `price`. The result is [`Fact::Unread`] if
    /// `price` has more than two decimal places.
    fn read_field(&self, value: &Value<'_>, name: &str, selected: Selected<'_>) -> Fact {
        let given = field(value, name);
        let in_units = name.strip_suffix(CENTS).filter(|_| given.is_none());
        if is_ambiguous(value, in_units.unwrap_or(name)) {
            return Fact::Unread;
        }
        let whole = name.strip_suffix(CENTS).filter(|_| given.is_none() && self.kind == Some(Kind::Number));
        match whole.and_then(|whole| field(value, whole)).filter(|value| **value != Value::Null) {
            None => self.read_selected(given, selected),
            Some(Value::Number(digits)) => amounts::cents(digits).map_or(Fact::Unread, Fact::Number),
            Some(other) => other.text().and_then(amounts::parse_cents).map_or(Fact::Unread, Fact::Number),
        }
    }

    /// Returns the empty value that is used when an action has no value for the attribute.
    fn blank(&self) -> Fact {
        match self.kind.unwrap_or(Kind::Text) {
            _ if !self.inner.is_empty() => Fact::Record(self.inner.values().map(|named| named.read(None)).collect()),
            _ if self.is_business_fact => Fact::Absent,
            Kind::Text => Fact::Text(String::new()),
            Kind::Number => Fact::Number(0),
            Kind::Flag => Fact::Flag(false),
            Kind::Texts => Fact::Texts(Vec::new()),
        }
    }

    /// Describes the values in `fact` that a policy cannot read. `path` is the name of this attribute.
    pub fn errors(&self, path: &str, fact: &Fact) -> Vec<String> {
        match fact {
            Fact::Absent if !self.is_optional => vec![format!("{path} is missing")],
            Fact::Unread if self.inner.is_empty() => {
                vec![format!("{path} is not {}", self.kind.unwrap_or(Kind::Text).description())]
            }
            Fact::Unread => vec![format!("{path} is not an object")],
            Fact::Record(facts) => {
                let attributes = self.inner.iter().zip(facts);
                attributes.flat_map(|((name, shape), fact)| shape.errors(&format!("{path}.{name}"), fact)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Adds the values of this record to a Cedar record. Absent and unreadable values are omitted.
    pub fn put(&self, fact: &Fact, pairs: &mut Pairs) {
        let Fact::Record(facts) = fact else { return };
        for ((name, named), fact) in self.inner.iter().zip(facts) {
            let value = match fact {
                Fact::Absent | Fact::Unread => continue,
                Fact::Text(value) => text(value),
                Fact::Number(number) => RestrictedExpression::new_long(*number),
                Fact::Flag(flag) => RestrictedExpression::new_bool(*flag),
                Fact::Texts(all) => texts(all),
                Fact::Record(_) => {
                    let mut inner = Pairs::new();
                    named.put(fact, &mut inner);
                    record(inner)
                }
            };
            pairs.insert(name.clone(), value);
        }
    }

    /// Builds a Cedar record of the attributes that are present in the action. It is used to
    /// evaluate `has` (see [`PRESENT`](crate::read::PRESENT)).
    pub fn present(&self, fact: &Fact) -> RestrictedExpression {
        let Fact::Record(facts) = fact else { return RestrictedExpression::new_bool(true) };
        let there = self.inner.iter().zip(facts).filter(|(_, fact)| **fact != Fact::Absent);
        record(there.map(|((name, named), fact)| (name.clone(), named.present(fact))))
    }
}

/// Returns `true` if looking up `names` names in this map would take too long. Each lookup compares
/// the name with every field, to allow for different spellings.
pub fn is_too_wide(value: &Value<'_>, names: usize) -> bool {
    const COMPARED_BYTES_MAX: usize = 2 * 1024 * 1024;
    let Value::Map(fields) = value else { return false };
    names * fields.iter().map(|(name, _)| 1 + name.len()).sum::<usize>() > COMPARED_BYTES_MAX
}

/// Returns the field of a map that has this name. An exact match takes precedence; otherwise other
/// common spellings are accepted, such as `toAddress` for `to_address`.
pub fn field<'v, 'a>(value: &'v Value<'a>, name: &str) -> Option<&'v Value<'a>> {
    let spelled = || match value {
        Value::Map(fields) => fields.iter().rfind(|(known, _)| letters(known).eq(letters(name))),
        _ => None,
    };
    value.get(name).or_else(|| spelled().map(|(_, value)| value))
}

/// Returns `true` if the map contains several spellings of the field `name`, and they have
/// different values. It is then unknown which value the tool will use.
pub fn is_ambiguous(value: &Value<'_>, name: &str) -> bool {
    let Value::Map(fields) = value else { return false };
    let mut values = fields.iter().filter(|(known, _)| is_same_name(known, name)).map(|(_, value)| value);
    values.next().is_some_and(|first| values.any(|other| other != first))
}

/// Returns `true` if the strings are spellings of the same name. A leading underscore is
/// significant, so `_id` and `id` are different names.
pub fn is_same_name(one: &str, other: &str) -> bool {
    letters(one).eq(letters(other)) && one.starts_with('_') == other.starts_with('_')
}

/// Converts a non-record value to `kind`. A single-element list is treated as its element, and a
/// string can be read as a single-element set.
fn plain(kind: Kind, value: &Value<'_>) -> Fact {
    let inside = value.inside().filter(|_| kind != Kind::Text);
    let value = inside.as_ref().unwrap_or(value);
    let only = if let Value::List(items) = value { items.only() } else { None };
    let read = match (kind, only.as_ref().unwrap_or(value)) {
        (Kind::Text, value) => word(value).filter(|text| !has_path_traversal(text)).map(Fact::Text),
        (Kind::Number, Value::Number(digits)) => Some(Fact::Number(amounts::whole(digits))),
        (Kind::Number, value) => value.text().and_then(amounts::whole_in).map(Fact::Number),
        (Kind::Flag, value) => word(value).and_then(|text| text.trim().to_lowercase().parse().ok()).map(Fact::Flag),
        (Kind::Texts, Value::List(items)) => {
            // Insert the elements one at a time. Unlike `collect`, this never keeps all the
            // duplicates in memory at once.
            let mut texts = BTreeSet::new();
            for item in items.iter() {
                let Some(text) = word(&item) else { return Fact::Unread };
                texts.insert(text);
                if texts.len() > SET_MEMBERS_MAX {
                    return Fact::Unread;
                }
            }
            Some(Fact::Texts(texts.into_iter().collect()))
        }
        (Kind::Texts, value) => word(value).map(|text| Fact::Texts(vec![text])),
    };
    read.unwrap_or(Fact::Unread)
}

/// Returns `true` if a path or URL enters a directory and then leaves it with `..`. For example,
/// `/srv/shop/../x` would match `like "/srv/shop/*"` even though it is not in that directory.
fn has_path_traversal(text: &str) -> bool {
    let mut parts = text.split(['/', '\\']).skip_while(|part| matches!(*part, "." | ".."));
    let is_path = parts.next().is_some_and(|first| !first.contains(char::is_whitespace));
    is_path && parts.any(|part| part == "..")
}

/// Returns a string, number or boolean as a string. Returns `None` for null, lists and maps.
fn word(value: &Value<'_>) -> Option<String> {
    match value {
        Value::Text(text) | Value::Number(text) => Some(text.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Null | Value::List(_) | Value::Map(_) => None,
    }
}
