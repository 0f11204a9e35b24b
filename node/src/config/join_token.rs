//! Parses the join token in `join.token`.

use nethical_protocol::control::JOIN_TOKEN_PREFIX;

/// Returns the fingerprint of the cluster's CA, which is the last part of a join token.
///
/// # Errors
/// Returns a message, without the token, if the text does not have the format of a join token.
pub fn ca_fingerprint(token: &str) -> Result<[u8; 32], String> {
    let parts: Vec<&str> = token.strip_prefix(JOIN_TOKEN_PREFIX).unwrap_or_default().split('_').collect();
    let fingerprint = match parts[..] {
        [_id, _secret, fingerprint] => hex::decode(fingerprint).ok().and_then(|bytes| bytes.try_into().ok()),
        _ => None,
    };
    fingerprint
        .ok_or_else(|| "this is not a complete join token; create one with `nethical node token create`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_join_token_has_a_fingerprint() {
        let token = format!("nthj_4f1c9a27d0e3_{}_{}", "00".repeat(32), "07".repeat(32));
        assert_eq!(ca_fingerprint(&token), Ok([7; 32]));
        for other in [&token[..token.len() - 2], &token.replace("nthj", "nth"), ""] {
            assert!(ca_fingerprint(other).is_err(), "{other}");
        }
    }
}
