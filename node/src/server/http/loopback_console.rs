//! The console's plaintext port on a laptop (`listen.console`).
//!
//! The HTTP listener of a laptop node uses TLS, so that clients can tell the node from another user's
//! program. A browser does not trust the node's certificate, so the console needs a plaintext port.
//! Other users of the machine can run servers on the same host, and can bind this port after the node
//! has stopped. Nothing that a browser sends there may be of use to them:
//!
//! - The only way to log in is a single-use ticket. API keys and tokens are refused.
//! - The login session is not in a cookie, because browsers send a host's cookies to all of its ports
//!   (RFC 6265 §8.5). The page stores it for its own origin, and sends it in a header.
//! - The header also contains a random key of this process, so the session ends when the node stops.

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use subtle::ConstantTimeEq;

use nethical_protocol::api::Route;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::error::Problem;

use crate::files::random_bytes;

/// The header that carries the session token, in the response to a login and in later requests.
pub const SESSION_HEADER: &str = "nethical-session";
/// The WebSocket subprotocol of the console. A page cannot add headers to a WebSocket handshake, so it
/// offers the session token as a second subprotocol, as Kubernetes clients do.
pub const WEBSOCKET_PROTOCOL: &str = "nethical";
/// The routes that offer other ways to log in.
const LOGIN_ROUTES: [&str; 2] = ["ListLogins", "BeginLogin"];

/// The console's port, for as long as this process runs.
#[derive(Clone)]
pub struct LoopbackConsole {
    /// The console's origin, as `http://IP:PORT`.
    pub url: String,
    /// Random hex digits that start every session token.
    key: String,
}

impl std::fmt::Debug for LoopbackConsole {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("LoopbackConsole").field("url", &self.url).finish_non_exhaustive()
    }
}

impl LoopbackConsole {
    /// Creates the console at `url`, with a new key.
    ///
    /// # Errors
    /// Fails if the operating system provides no randomness.
    pub fn new(url: String) -> anyhow::Result<Self> {
        Ok(Self { url, key: hex::encode(random_bytes::<16>()?) })
    }

    /// Returns the token that a page sends for the login session with this secret. It contains only
    /// characters that are valid in the name of a subprotocol.
    pub fn session_token(&self, secret: &str) -> String {
        format!("{}.{}", self.key, hex::encode(secret))
    }

    /// Returns the secret in a request's session token, unless another process issued the token.
    pub fn session(&self, headers: &HeaderMap) -> Option<String> {
        let value = headers.get(SESSION_HEADER).or_else(|| headers.get(SEC_WEBSOCKET_PROTOCOL))?;
        let token = value.to_str().ok()?.rsplit(',').next()?.trim();
        let (key, secret) = token.split_once('.')?;
        if !bool::from(key.as_bytes().ct_eq(self.key.as_bytes())) {
            return None;
        }
        String::from_utf8(hex::decode(secret).ok()?).ok()
    }
}

/// Checks a request that arrived on the console's port.
///
/// # Errors
/// Returns `forbidden` if it contains a lasting credential, or starts a login that would need one.
pub fn refuse_credentials(route: &Route, headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(AUTHORIZATION) || LOGIN_ROUTES.contains(&route.name) {
        return Err(forbidden("this port accepts only login links; run `nethical console` in a terminal"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_token_is_accepted_only_by_the_process_that_issued_it() {
        let start = || LoopbackConsole::new("http://127.0.0.1:1".to_owned()).expect("randomness");
        let (console, restarted) = (start(), start());
        let token = console.session_token("a+b/c=");

        for (name, value) in [(SESSION_HEADER, token.clone()), ("sec-websocket-protocol", format!("nethical, {token}"))]
        {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().expect("a header value"));
            assert_eq!(console.session(&headers).as_deref(), Some("a+b/c="));
            assert_eq!(restarted.session(&headers), None);
        }
    }
}
