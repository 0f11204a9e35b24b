//! CBOR (RFC 8949), the encoding of the control state and of administrative messages. Fields and
//! variants are encoded by name, so a reader ignores unknown fields and treats a missing `Option`
//! as `None`. See docs/design/encoding.md.
//!
//! Equal values have equal encodings, provided that they contain no hash maps.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use nethical_protocol::size::page_len_by;

/// Maximum nesting of arrays, maps and enums. It bounds the stack that decoding uses. The deepest
/// value, a control snapshot, needs about 20 levels.
const DEPTH_MAX: usize = 64;
/// Initial capacity of an encoding, which is enough for the periodic messages.
const BYTES_HINT: usize = 1_024;

/// The bytes are not a valid encoding of the expected type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub(crate) String);

/// Encodes a value.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BYTES_HINT);
    write(value, &mut bytes);
    bytes
}

/// Decodes a value. The input may be untrusted: memory use is proportional to its length.
///
/// # Errors
/// Fails if the bytes are malformed, are nested too deeply, or continue after the value.
pub fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, DecodeError> {
    let value: T = ciborium::de::from_reader_with_recursion_limit(&mut bytes, DEPTH_MAX)
        .map_err(|error| DecodeError(error.to_string()))?;
    if bytes.is_empty() { Ok(value) } else { Err(DecodeError(format!("{} bytes follow the value", bytes.len()))) }
}

/// Returns the size of the value's encoding. Integers have a variable length, so the size changes
/// when, for example, a timestamp is updated.
pub fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    let mut counter = ByteCounter(0);
    write(value, &mut counter);
    counter.0
}

/// Returns how many leading items fit into `bytes_max` encoded bytes. The first item is always
/// included, so that pagination makes progress.
pub fn page_len<T: Serialize>(items: &[T], bytes_max: usize) -> usize {
    page_len_by(items, bytes_max, encoded_bytes::<T>)
}

/// The writer is a trait object, so that each type's encoder is compiled only once.
fn write<T: Serialize>(value: &T, writer: &mut dyn io::Write) {
    ciborium::into_writer(value, writer).expect("encoding into memory cannot fail");
}

/// A writer that counts bytes and discards them.
struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use nethical_protocol::error::{Code, Problem, Redirect};
    use nethical_protocol::ids::KeyedId;
    use nethical_protocol::settings::sla::SlaTargets;

    use super::*;

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Old {
        group: u32,
    }

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct New {
        ids: Option<Vec<KeyedId>>,
        group: u32,
    }

    #[test]
    fn a_reader_ignores_an_unknown_field_and_defaults_a_missing_optional_one() {
        let new = New { ids: Some(vec![KeyedId([200; 16])]), group: 7 };
        assert_eq!(decode::<Old>(&encode(&new)), Ok(Old { group: 7 }));
        assert_eq!(decode::<New>(&encode(&Old { group: 7 })), Ok(New { ids: None, group: 7 }));
    }

    #[test]
    fn a_setting_rejects_an_unknown_field_in_json_but_not_in_cbor() {
        let newer = json!({ "p50_ms": [1, 2], "p95_ms": 7 });
        assert_eq!(decode::<SlaTargets>(&encode(&newer)), Ok(SlaTargets { p95_ms: 7, ..SlaTargets::default() }));
        assert!(serde_json::from_value::<SlaTargets>(newer).is_err());
    }

    #[test]
    fn a_problem_keeps_its_redirect_and_a_long_detail() {
        let plain = Problem::new(Code::NotLeader, "x".repeat(10_000)).retry_after_ms(5);
        let redirect = Redirect { home: "eu".into(), endpoints: vec!["https://a".into()], whole_tenant: true };
        let redirected = Problem { redirect: Some(Box::new(redirect)), ..plain.clone() };
        for problem in [plain, redirected] {
            assert_eq!(decode::<Problem>(&encode(&problem)), Ok(problem));
        }
    }

    #[test]
    fn deep_nesting_false_lengths_and_trailing_bytes_are_rejected() {
        let nested = |depth: usize| [vec![0x81_u8; depth], vec![0]].concat();
        assert!(decode::<serde::de::IgnoredAny>(&nested(DEPTH_MAX)).is_ok());
        assert!(decode::<serde::de::IgnoredAny>(&nested(DEPTH_MAX + 1)).is_err());
        assert!(decode::<Vec<u64>>(&[0x9b, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).is_err());
        assert!(decode::<KeyedId>(&[0x41, 0]).is_err());
        assert!(decode::<u8>(&[1, 1]).is_err());
    }

    #[test]
    fn a_page_respects_its_size_limit_but_always_includes_the_first_item() {
        let ids = [KeyedId([200; 16]); 5];
        assert_eq!([encode(&ids[0]).len(), encoded_bytes(&ids[0])], [17; 2]);
        assert_eq!([0, 33, 34, 84, 85].map(|bytes_max| page_len(&ids, bytes_max)), [1, 1, 2, 4, 5]);
    }
}
