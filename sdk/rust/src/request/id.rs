//! Request ids and their times. An id's time bounds how long the cluster remembers it (ARCHITECTURE
//! 8).

use uuid::Uuid;

use nethical_protocol::limits::REQUEST_ID_BYTES_MAX;
use nethical_protocol::request::time_in;

/// A request id with its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestId {
    /// The idempotency key.
    pub text: String,
    /// False if the listener generated the id.
    pub client_chosen: bool,
    /// Milliseconds since 1970; 0 if the id has no time.
    pub issued_at_ms: u64,
}

/// Returns a new UUIDv7.
pub fn mint() -> String {
    Uuid::now_v7().to_string()
}

/// Returns the id of a request: the client's with its time, or a new one if the client gave none.
pub fn resolve(given: Option<String>, issued_at_ms: Option<u64>) -> RequestId {
    let Some(text) = given.filter(|text| !text.is_empty()) else {
        let text = mint();
        let issued_at_ms = time_in(&text).expect("a fresh UUIDv7 carries its time");
        return RequestId { text, client_chosen: false, issued_at_ms };
    };
    let issued_at_ms = time_in(&text).or(issued_at_ms).unwrap_or(0);
    RequestId { text, client_chosen: true, issued_at_ms }
}

/// Cuts an id to the maximum length, for answers that quote an id that is too long.
pub fn shortened(text: &str) -> &str {
    let mut end = REQUEST_ID_BYTES_MAX.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_ids_are_cut_between_letters() {
        assert_eq!(shortened("order-17"), "order-17");
        assert_eq!(shortened(&format!("x{}", "é".repeat(40))).len(), REQUEST_ID_BYTES_MAX - 1);
    }

    #[test]
    fn a_missing_id_is_made_and_others_have_the_time_that_is_known() {
        let made = resolve(None, None);
        assert!(!made.client_chosen && time_in(&made.text) == Some(made.issued_at_ms));
        for (id, beside, issued_at_ms) in [
            ("order-17", Some(5), 5),
            ("call_9f2", None, 0),
            ("017F22E2-79B0-7CC3-98C4-DC0C0C07398F", Some(5), 1_645_557_742_000),
        ] {
            let expected = RequestId { text: id.into(), client_chosen: true, issued_at_ms };
            assert_eq!(resolve(Some(id.into()), beside), expected);
        }
    }
}
