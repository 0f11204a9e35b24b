//! Attributes that a bundle reads by name: arguments, the user, and properties of the resource.
//!
//! Nobody declares them. Each name that a policy reads becomes an attribute, and its uses give it a
//! type ([`infer`]): `context.args.amount > 500` reads a number.
//!
//! An action may lack the value. An attribute that some policy tests with `has` is then absent;
//! others are empty: `""`, 0, false or `[]`. A value that cannot be read as the type is there for
//! `has`, but every other use is an evaluation error: a forbid then matches and a permit does not.

mod infer;
mod person;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::RestrictedExpression;

use nethical_analysis::{Value, amounts};
use nethical_protocol::fields::letters;

use crate::facts::cedar::{Pairs, record, text, texts};

pub use infer::{ATTRIBUTES_MAX, DEPTH_MAX, TypeConflict, Uses};
pub use person::RequestProperties;

/// Ending of an argument's name under which policies read it in hundredths.
pub const CENTS: &str = "_cents";

/// Type of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    Number,
    Flag,
    Texts,
}

impl Kind {
    /// The type in words, with what it is used for.
    pub fn description(self) -> &'static str {
        ["a text", "a number", "a condition", "a set of texts"][self as usize]
    }

    fn cedar(self) -> &'static str {
        ["String", "Long", "Bool", "Set<String>"][self as usize]
    }
}

/// An attribute, or a record of attributes.
#[derive(Debug, Default)]
pub struct AttributeShape {
    /// Type of a plain attribute. A text if no use tells.
    kind: Option<Kind>,
    /// True if a policy tests with `has` whether it is there.
    is_optional: bool,
    /// Attributes of a record; empty for a plain attribute.
    inner: BTreeMap<String, AttributeShape>,
}

/// Most distinct members of a set in the arguments. Cedar needs about 400 bytes for each.
const SET_MEMBERS_MAX: usize = 16_384;

/// Value of an attribute in one action. Its tag takes one byte in the cache's key.
#[derive(Debug, Clone, PartialEq, Hash)]
#[repr(u8)]
pub enum Fact {
    /// The action has none.
    Absent,
    /// It cannot be read as the attribute's type.
    Unread,
    Text(String),
    Number(i64),
    Flag(bool),
    /// Sorted, without duplicates.
    Texts(Vec<String>),
    /// Values in the order of the record's attributes.
    Record(Vec<Fact>),
}

impl AttributeShape {
    /// The record of attributes under a name.
    pub fn under(&self, name: &str) -> Option<&Self> {
        self.inner.get(name)
    }

    /// Type of a plain attribute, if a use tells it.
    pub fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// Gives each attribute without a type the one that `kind_of` says for its path.
    pub fn settle(&mut self, path: &[&str], kind_of: &impl Fn(&[&str]) -> Option<Kind>) {
        if self.inner.is_empty() && self.kind.is_none() {
            self.kind = kind_of(path);
        }
        for (name, named) in &mut self.inner {
            named.settle(&[path, &[name.as_str()]].concat(), kind_of);
        }
    }

    /// Attributes of a record, by name.
    pub fn attributes(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.inner.iter()
    }

    /// True if a policy tests an attribute of this record with `has`.
    pub fn has_optional(&self) -> bool {
        self.inner.values().any(|named| named.is_optional || named.has_optional())
    }

    /// The record's attributes in Cedar's schema language.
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

    /// Reads the attribute from a value. Null counts as none.
    pub fn read(&self, value: Option<&Value<'_>>) -> Fact {
        match value.unwrap_or(&Value::Null) {
            Value::Null if self.is_optional => Fact::Absent,
            Value::Null => self.blank(),
            value if self.inner.is_empty() => plain(self.kind.unwrap_or(Kind::Text), value),
            value if is_too_wide(value, self.inner.len()) => Fact::Unread,
            value @ Value::Map(_) => {
                Fact::Record(self.inner.iter().map(|(name, named)| named.read_field(value, name)).collect())
            }
            // A map has no further layer, so this ends here.
            value => match value.inside() {
                Some(inside @ Value::Map(_)) => self.read(Some(&inside)),
                _ => Fact::Unread,
            },
        }
    }

    /// Reads the attribute from a field of a map. `price_cents` may also be 100 times the `price`,
    /// unless that has more digits.
    fn read_field(&self, value: &Value<'_>, name: &str) -> Fact {
        let given = field(value, name);
        let in_units = name.strip_suffix(CENTS).filter(|_| given.is_none());
        if is_ambiguous(value, in_units.unwrap_or(name)) {
            return Fact::Unread;
        }
        let whole = name.strip_suffix(CENTS).filter(|_| given.is_none() && self.kind == Some(Kind::Number));
        match whole.and_then(|whole| field(value, whole)).filter(|value| **value != Value::Null) {
            None => self.read(given),
            Some(Value::Number(digits)) => amounts::cents(digits).map_or(Fact::Unread, Fact::Number),
            Some(other) => other.text().and_then(amounts::parse_cents).map_or(Fact::Unread, Fact::Number),
        }
    }

    /// The value where an action has none.
    fn blank(&self) -> Fact {
        match self.kind.unwrap_or(Kind::Text) {
            _ if !self.inner.is_empty() => Fact::Record(self.inner.values().map(|named| named.read(None)).collect()),
            Kind::Text => Fact::Text(String::new()),
            Kind::Number => Fact::Number(0),
            Kind::Flag => Fact::Flag(false),
            Kind::Texts => Fact::Texts(Vec::new()),
        }
    }

    /// Adds the record's values to a record of Cedar.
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

    /// A record that says which attributes the action has, for `has`
    /// ([`PRESENT`](crate::read::PRESENT)).
    pub fn present(&self, fact: &Fact) -> RestrictedExpression {
        let Fact::Record(facts) = fact else { return RestrictedExpression::new_bool(true) };
        let there = self.inner.iter().zip(facts).filter(|(_, fact)| **fact != Fact::Absent);
        record(there.map(|((name, named), fact)| (name.clone(), named.present(fact))))
    }
}

/// True if looking up this many names in a map would take too long. Each lookup compares the name with
/// all fields, in any spelling.
pub fn is_too_wide(value: &Value<'_>, names: usize) -> bool {
    const COMPARED_BYTES_MAX: usize = 2 * 1024 * 1024;
    let Value::Map(fields) = value else { return false };
    names * fields.iter().map(|(name, _)| 1 + name.len()).sum::<usize>() > COMPARED_BYTES_MAX
}

/// The field of a map with this name. The exact spelling comes first, then any usual one:
/// `toAddress` for `to_address`.
pub fn field<'v, 'a>(value: &'v Value<'a>, name: &str) -> Option<&'v Value<'a>> {
    let spelled = || match value {
        Value::Map(fields) => fields.iter().rfind(|(known, _)| letters(known).eq(letters(name))),
        _ => None,
    };
    value.get(name).or_else(|| spelled().map(|(_, value)| value))
}

/// True if a map has the name several times, in any usual spelling, with different values. Nobody
/// knows which of them the tool reads.
pub fn is_ambiguous(value: &Value<'_>, name: &str) -> bool {
    let Value::Map(fields) = value else { return false };
    let mut values = fields.iter().filter(|(known, _)| is_same_name(known, name)).map(|(_, value)| value);
    values.next().is_some_and(|first| values.any(|other| other != first))
}

/// True for two spellings of one name. `_id` is another name than `id`.
pub fn is_same_name(one: &str, other: &str) -> bool {
    letters(one).eq(letters(other)) && one.starts_with('_') == other.starts_with('_')
}

/// Reads a plain value. A list of one counts as what it holds, and a text as a set of one.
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
            // Unlike `collect`, this never holds all the duplicates at once.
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

/// True for a path or URL that leaves a directory again: `/srv/shop/../x` is `like "/srv/shop/*"`,
/// and is not there.
fn has_path_traversal(text: &str) -> bool {
    let mut parts = text.split(['/', '\\']).skip_while(|part| matches!(*part, "." | ".."));
    let is_path = parts.next().is_some_and(|first| !first.contains(char::is_whitespace));
    is_path && parts.any(|part| part == "..")
}

/// A value that is neither a list nor a map, as text.
fn word(value: &Value<'_>) -> Option<String> {
    match value {
        Value::Text(text) | Value::Number(text) => Some(text.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Null | Value::List(_) | Value::Map(_) => None,
    }
}
