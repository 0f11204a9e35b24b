//! Builds values for Cedar's requests.

use std::collections::BTreeMap;

use cedar_policy::RestrictedExpression;

/// Attributes of a record.
pub type Pairs = BTreeMap<String, RestrictedExpression>;

/// Converts a string.
pub fn text(text: &str) -> RestrictedExpression {
    RestrictedExpression::new_string(text.to_owned())
}

/// Converts a list of strings to a set.
pub fn texts(texts: &[String]) -> RestrictedExpression {
    RestrictedExpression::new_set(texts.iter().map(|one| text(one)))
}

/// Converts to Cedar's signed numbers. Larger ones become the maximum.
pub fn long(number: u64) -> RestrictedExpression {
    RestrictedExpression::new_long(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Builds a record. All names must differ.
pub fn record(fields: impl IntoIterator<Item = (impl Into<String>, RestrictedExpression)>) -> RestrictedExpression {
    let fields = fields.into_iter().map(|(name, value)| (name.into(), value));
    RestrictedExpression::new_record(fields).expect("the names of a record are distinct")
}
