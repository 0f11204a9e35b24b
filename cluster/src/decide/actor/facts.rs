//! Selects the facts that an approval is bound to.
//!
//! A fact can name the object of a call, as `order_id` does for a tool without arguments, or describe its
//! state, as `days_since_purchase` does. An approval must not apply to another object, but should survive a
//! change of state that no escalating rule reads. Only the application knows which is which, so it can list
//! the identifying facts. Without that list, every fact is identifying unless both its name and its value show
//! that it is a state. A state that is not recognised only causes another request for approval.

use std::collections::BTreeSet;

use serde_json::Value;

use nethical_analysis::names;
use nethical_analysis::programs::is_in;
use nethical_protocol::canonical::canonical_json;
use nethical_protocol::fields::JsonFields;

/// The last words in the names of numbers that measure or count, as in `refund_count`. An amount or a total is
/// not among them, because it may be the only statement of how much the call moves.
const MEASUREMENTS: &str = "age attempts balance count days hours minutes months ms remaining retries \
    score seconds stock weeks years";
/// The first words in such names, as in `days_since_purchase`.
const DURATIONS: &str = "days hours minutes months seconds weeks years";
/// The words that follow those.
const DURATION_RELATIONS: &str = "ago late left open overdue since to until";
/// The last words in the names of values from a fixed set, as in `customer_tier`.
const CLASSIFICATIONS: &str = "priority sentiment status tier";
/// The names of the time at which the facts were collected.
const COLLECTION_TIMES: &str = "checked_at fetched_at now timestamp today updated_at";
/// Objects that are nested more deeply are identifying as a whole.
const DEPTH_MAX: usize = 4;
/// Maximum length in bytes of a name that is looked up.
const NAME_BYTES_MAX: usize = 64;

/// Returns a canonical text of the identifying facts in the JSON value `facts`. It is empty if there are none.
/// `declared` is the application's list of their names.
pub(super) fn identifying(facts: &str, declared: Option<&BTreeSet<String>>) -> String {
    select(facts, declared, DEPTH_MAX)
}

fn select(json: &str, declared: Option<&BTreeSet<String>>, depth: usize) -> String {
    let object = if depth > 0 && json.starts_with('{') { JsonFields::parse("", json).ok() } else { None };
    let Some(mut object) = object else { return canonical_json(json) };
    let mut fields = object.take_where(|_, _| true);
    fields.sort_by(|left, right| left.0.cmp(&right.0));

    let mut selected = String::new();
    for (name, value) in fields {
        let text = match declared {
            Some(declared) if declared.contains(&*name) => canonical_json(value.get()),
            None if !is_state(&name, value.get()) => select(value.get(), None, depth - 1),
            _ => continue,
        };
        if !text.is_empty() {
            selected += &format!("{}:({text})", Value::from(&*name));
        }
    }
    selected
}

/// Returns `true` if a fact evidently describes a state. `value` is its JSON text.
fn is_state(name: &str, value: &str) -> bool {
    if matches!(value, "true" | "false") {
        return true;
    }
    if name.len() > NAME_BYTES_MAX || value.starts_with(['{', '[']) {
        return false;
    }

    let name = names::with_server(name);
    let first_word = name.split('_').next().unwrap_or_default();
    let last_word = name.rsplit('_').next().unwrap_or_default();
    let second_word = name.split('_').nth(1).unwrap_or_default();
    let is_duration = is_in(first_word, DURATIONS) && is_in(second_word, DURATION_RELATIONS) && last_word != "id";
    let is_measurement = is_in(last_word, MEASUREMENTS) || is_duration;
    let is_text = value.starts_with('"');
    (is_measurement && !is_text)
        || is_in(last_word, CLASSIFICATIONS)
        || is_in(&name, COLLECTION_TIMES)
        || (first_word == "last" && is_text && starts_with_date(&value[1..]))
}

/// Returns `true` if the text starts with a date such as `2027-01-08`.
fn starts_with_date(text: &str) -> bool {
    let is_expected = |(byte, shape): (u8, u8)| if shape == b'0' { byte.is_ascii_digit() } else { byte == shape };
    text.len() > 10 && text.bytes().zip("0000-00-00".bytes()).all(is_expected)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn may_change(name: &str, before: &Value, after: &Value, declared: Option<&BTreeSet<String>>) -> bool {
        let of = |value: &Value| identifying(&json!({ name: value, "shop": "north" }).to_string(), declared);
        of(before) == of(after)
    }

    #[test]
    fn only_a_fact_that_evidently_describes_a_state_may_change() {
        for (name, before, after, expected) in [
            ("days_since_purchase", json!(3), json!(4), true),
            ("refundCount", json!(0), json!(1), true),
            ("balance", json!(10.5), json!(null), true),
            ("is_vip", json!(true), json!(false), true),
            ("customer_tier", json!("silver"), json!("gold"), true),
            ("last_login", json!("2027-01-07T09:00:00Z"), json!("2027-01-08T09:00:00Z"), true),
            ("order", json!({ "id": 1, "age_days": 3 }), json!({ "age_days": 4, "id": 1.0 }), true),
            ("order", json!({ "id": 1, "age_days": 3 }), json!({ "id": 2, "age_days": 3 }), false),
            ("order", json!(7), json!(8), false),
            ("order_id", json!("A"), json!("B"), false),
            ("balance_id", json!(7), json!(8), false),
            ("days_off_employee", json!(7), json!(8), false),
            ("days_id", json!(7), json!(8), false),
            ("stock", json!("ACME"), json!("BOLT"), false),
            ("last_order", json!("A"), json!("B"), false),
            ("appointment", json!("2027-01-07T09:00"), json!("2027-01-08T09:00"), false),
            ("status", json!({ "of": 1 }), json!({ "of": 2 }), false),
            ("access_level", json!("read"), json!("admin"), false),
            ("discount_percent", json!(5), json!(100), false),
            ("total", json!(900), json!(9_000), false),
            ("orders", json!([1]), json!([1, 2]), false),
        ] {
            assert_eq!(may_change(name, &before, &after, None), expected, "{name}: {before} to {after}");
        }
    }

    #[test]
    fn a_declaration_replaces_the_default() {
        let declared = BTreeSet::from(["balance".to_owned()]);
        assert!(may_change("order", &json!(7), &json!(8), Some(&declared)));
        assert!(!may_change("balance", &json!(7), &json!(8), Some(&declared)));
    }
}
