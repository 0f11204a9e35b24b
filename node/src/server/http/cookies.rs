//! Reads and writes the web console's cookies. Scripts cannot read them, and browsers do not send
//! them with requests from other sites.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{COOKIE, ORIGIN};
use cookie::{Cookie, SameSite};

use nethical_protocol::limits::LOGIN_SESSION_LIFETIME_S;

/// The purpose of a cookie, which determines its name and lifetime.
#[derive(Debug, Clone, Copy)]
pub struct CookieKind {
    name: &'static str,
    lifetime: Duration,
}

/// The cookie that stores the secret of a login session.
pub const SESSION: CookieKind = CookieKind { name: "session", lifetime: Duration::from_secs(LOGIN_SESSION_LIFETIME_S) };
/// The cookie that stores the `state` and the PKCE verifier (RFC 7636) of a pending login while the
/// user is at the identity provider.
pub const LOGIN: CookieKind = CookieKind { name: "login", lifetime: Duration::from_secs(600) };

/// Names the cookies of one cluster.
#[derive(Clone)]
#[cfg_attr(test, derive(Default))]
pub struct Cookies {
    /// A cluster id that is part of every cookie name. Browsers send a host's cookies to all of its
    /// ports, so clusters that share a host need different cookie names.
    cluster: String,
}

impl Cookies {
    /// Returns the cookies of the cluster whose keyring has this id.
    pub fn for_keyring(keyring_id: &[u8; 32]) -> Self {
        Self { cluster: hex::encode(&keyring_id[..4]) }
    }

    /// Returns the value of a request's cookie.
    pub fn get(&self, kind: CookieKind, headers: &HeaderMap) -> Option<String> {
        let lines = headers.get_all(COOKIE).into_iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let matching = lines.flat_map(Cookie::split_parse).flatten().find(|cookie| cookie.name() == self.name(kind))?;
        Some(matching.value().to_owned())
    }

    /// Returns a `Set-Cookie` header value that stores `value`. `request` contains the headers of
    /// the request that is being answered.
    pub fn set(&self, kind: CookieKind, value: String, request: &HeaderMap) -> String {
        // Detect HTTPS from the `Origin` header, which also works when a proxy terminates TLS.
        let has_tls = request.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let lifetime = cookie::time::Duration::seconds(kind.lifetime.as_secs() as i64);
        self.cookie(kind, value).secure(has_tls).max_age(lifetime).to_string()
    }

    /// Returns a `Set-Cookie` header value that deletes a cookie.
    pub fn remove(&self, kind: CookieKind) -> String {
        self.cookie(kind, String::new()).max_age(cookie::time::Duration::ZERO).to_string()
    }

    fn name(&self, kind: CookieKind) -> String {
        format!("nethical_{}_{}", kind.name, self.cluster)
    }

    fn cookie(&self, kind: CookieKind, value: String) -> cookie::CookieBuilder<'static> {
        Cookie::build((self.name(kind), value)).path("/").http_only(true).same_site(SameSite::Strict)
    }
}
