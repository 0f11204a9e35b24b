//! A canonical form of JSON, so that a digest does not depend on the encoder.
//!
//! As in RFC 8785, fields are sorted, whitespace is removed and strings are escaped in one way.
//! Unlike there, numbers are normalised as exact decimals, because a conversion to floating point would
//! make different large numbers equal. `900`, `900.0` and `0.9e3` all become `9e2`.

use serde_json::Value;
use serde_json::value::RawValue;

use crate::fields::JsonFields;
use crate::limits::JSON_DEPTH_MAX;

/// Returns the canonical form of a JSON text. Any part that cannot be parsed is kept as it is.
pub fn canonical_json(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    append_canonical(&mut out, text.trim(), JSON_DEPTH_MAX);
    out
}

/// Appends the canonical form of one JSON value. Literals, invalid text and values that
/// are nested more than `remaining_depth` levels deep are copied unchanged.
fn append_canonical(out: &mut String, text: &str, remaining_depth: usize) {
    if remaining_depth == 0 {
        out.push_str(text);
        return;
    }

    let first = text.chars().next();
    if first == Some('{')
        && let Ok(mut object) = JsonFields::parse("", text)
    {
        let mut fields = object.take_where(|_, _| true);
        fields.sort_by(|left, right| left.0.cmp(&right.0));
        out.push('{');
        for (position, (name, value)) in fields.into_iter().enumerate() {
            out.push_str(if position == 0 { "" } else { "," });
            out.push_str(&Value::String(name.into_owned()).to_string());
            out.push(':');
            append_canonical(out, value.get(), remaining_depth - 1);
        }
        out.push('}');
    } else if first == Some('[')
        && let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(text)
    {
        out.push('[');
        for (position, item) in items.into_iter().enumerate() {
            out.push_str(if position == 0 { "" } else { "," });
            append_canonical(out, item.get(), remaining_depth - 1);
        }
        out.push(']');
    } else if first == Some('"')
        && let Ok(string) = serde_json::from_str::<String>(text)
    {
        out.push_str(&Value::String(string).to_string());
    } else if let Some(number) = canonical_number(text) {
        out.push_str(&number);
    } else {
        out.push_str(text);
    }
}

/// Writes a JSON number as an integer without leading or trailing zeros, followed by its exponent unless that
/// is 0. Returns `None` for any other text, and if the exponent is out of range.
fn canonical_number(text: &str) -> Option<String> {
    let (sign, magnitude) = text.strip_prefix('-').map_or(("", text), |magnitude| ("-", magnitude));
    let (mantissa, exponent) = magnitude.split_once(['e', 'E']).unwrap_or((magnitude, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    if whole.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let without_trailing_zeros = digits.trim_end_matches('0');
    let shift = (digits.len() - without_trailing_zeros.len()) as i64 - fraction.len() as i64;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(shift)?;
    Some(match (without_trailing_zeros.trim_start_matches('0'), exponent) {
        ("", _) => "0".to_owned(),
        (significant, 0) => format!("{sign}{significant}"),
        (significant, _) => format!("{sign}{significant}e{exponent}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_normalized_and_every_value_is_kept() {
        let input = r#" {"to": [2, 1, {"b": null, "a": "\u00e9\/"}], "id": 1, "n": 9000000000000000000001} "#;
        let expected = r#"{"id":1,"n":9000000000000000000001,"to":[2,1,{"a":"é/","b":null}]}"#;
        assert_eq!(canonical_json(input), expected);
        for unparsed in ["", "{", r#"{"a":"\ud800"}"#] {
            assert_eq!(canonical_json(unparsed), unparsed);
        }
    }

    #[test]
    fn numbers_are_equal_exactly_if_their_values_are() {
        let classes = [
            &["900", "900.0", "9e2", "9E+2", "0.9e3", "90000e-2"][..],
            &["-900", "-9.00e2"],
            &["90", "9e1"],
            &["0", "-0", "0.0", "0e9"],
            &["0.1", "0.10", "1e-1"],
            &["0.1000000000000000000001"],
            &["9007199254740992"],
            &["9007199254740993"],
            &["1e99999999999999999999"],
            &["\"900\""],
        ];
        for (left_class, left) in classes.iter().flat_map(|class| class.iter().map(move |text| (class, text))) {
            for right in classes.concat() {
                let is_equal = canonical_json(left) == canonical_json(right);
                assert_eq!(is_equal, left_class.contains(&right), "{left} and {right}");
            }
        }
    }
}
