//! Encrypted browser cookies. Each cookie contains a value and an expiry time, and only the
//! cluster's nodes can decrypt it.
//!
//! All nodes derive the same key from the cluster's keyring, so a cookie is valid on every node and
//! no server-side session store is needed. The login session cookie contains the credential itself,
//! which is validated on every request just like a credential in a header. A login session
//! therefore ends when its credential expires or is revoked.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE, ORIGIN};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cookie::{Cookie, SameSite};
use serde::Serialize;
use serde::de::DeserializeOwned;

use nethical_audit::keys::{KEY_BYTES, Keyring, TenantKeys, decrypt_secret, encrypt_secret};
use nethical_protocol::error::{Code, Problem};

use crate::bootstrap::files::random;

/// Maximum combined size of a cookie's name and value that browsers are required to store (RFC 6265
/// §6.1).
const COOKIE_BYTES_MAX: usize = 4_096;

/// The purpose of a cookie, which determines its name and lifetime. A cookie that was created for
/// one purpose cannot be decrypted for another.
#[derive(Debug, Clone, Copy)]
pub struct Purpose {
    name: &'static str,
    lifetime: Duration,
}

/// The cookie that stores the credential of a logged-in user.
pub const SESSION: Purpose = Purpose { name: "session", lifetime: Duration::from_secs(12 * 3_600) };
/// The cookie that stores the secrets of a pending login while the user is at the identity
/// provider.
pub const LOGIN: Purpose = Purpose { name: "login", lifetime: Duration::from_secs(600) };

/// Encrypts and decrypts the cookies of one cluster.
#[derive(Clone)]
#[cfg_attr(test, derive(Default))]
pub struct Cookies {
    key: [u8; KEY_BYTES],
    /// A cluster id that is part of every cookie name. Browsers send a host's cookies to all of its
    /// ports, so clusters that share a host need different cookie names.
    cluster: String,
}

impl Cookies {
    /// Derives the key that encrypts cookies from the first key-encryption key (KEK) in the
    /// cluster's keyring. Returns `None` if the keyring contains no KEK.
    pub fn of(keyring: &Keyring) -> Option<Self> {
        let key = TenantKeys::new(keyring.ring_keys.values().next()?).derive(b"console cookies", &[]);
        Some(Self { key, cluster: hex::encode(&keyring.id[..4]) })
    }

    /// Returns the credential in the request's login session cookie. Returns `None` if the request
    /// has an `Authorization` header, because that header takes precedence.
    pub fn session(&self, headers: &HeaderMap) -> Option<String> {
        if headers.contains_key(AUTHORIZATION) { None } else { self.get(SESSION, headers) }
    }

    /// Returns the decrypted value of a request's cookie, or `None` if the cookie is missing,
    /// invalid or expired.
    pub fn get<T: DeserializeOwned>(&self, purpose: Purpose, headers: &HeaderMap) -> Option<T> {
        let lines = headers.get_all(COOKIE).into_iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let found = lines.flat_map(Cookie::split_parse).flatten().find(|cookie| cookie.name() == self.name(purpose))?;
        self.open(purpose, found.value(), now_s())
    }

    /// Returns a `Set-Cookie` header value that stores `value`. `request` contains the headers of
    /// the request that is being answered.
    ///
    /// # Errors
    /// Returns `too-large` if the cookie exceeds the size that browsers store.
    pub fn set(&self, purpose: Purpose, value: &impl Serialize, request: &HeaderMap) -> Result<String, Problem> {
        let sealed = self.seal(purpose, value, now_s())?;
        if self.name(purpose).len() + sealed.len() > COOKIE_BYTES_MAX {
            let detail = "cannot log in: the token is too large for a cookie; configure the identity provider to send \
                fewer claims";
            return Err(Problem::new(Code::TooLarge, detail));
        }
        // Detect HTTPS from the `Origin` header, which also works when a proxy terminates TLS.
        let has_tls = request.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let lifetime = cookie::time::Duration::seconds(purpose.lifetime.as_secs() as i64);
        Ok(self.cookie(purpose, sealed).secure(has_tls).max_age(lifetime).to_string())
    }

    /// Returns a `Set-Cookie` header value that deletes a cookie.
    pub fn remove(&self, purpose: Purpose) -> String {
        self.cookie(purpose, String::new()).max_age(cookie::time::Duration::ZERO).to_string()
    }

    fn name(&self, purpose: Purpose) -> String {
        format!("nethical_{}_{}", purpose.name, self.cluster)
    }

    fn cookie(&self, purpose: Purpose, value: String) -> cookie::CookieBuilder<'static> {
        Cookie::build((self.name(purpose), value)).path("/").http_only(true).same_site(SameSite::Strict)
    }

    fn seal(&self, purpose: Purpose, value: &impl Serialize, now_s: i64) -> Result<String, Problem> {
        let plaintext = serde_json::json!([now_s + purpose.lifetime.as_secs() as i64, value]).to_string();
        let nonce = random().map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        Ok(URL_SAFE_NO_PAD.encode(encrypt_secret(&self.key, 0, nonce, purpose.name, plaintext.as_bytes())))
    }

    fn open<T: DeserializeOwned>(&self, purpose: Purpose, sealed: &str, now_s: i64) -> Option<T> {
        let plaintext = decrypt_secret(&self.key, purpose.name, &URL_SAFE_NO_PAD.decode(sealed).ok()?)?;
        let (until_s, value): (i64, T) = serde_json::from_slice(&plaintext).ok()?;
        (now_s < until_s).then_some(value)
    }
}

fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_rejected_if_expired_truncated_or_for_another_purpose_or_cluster() {
        let cookies = Cookies::default();
        let sealed = cookies.seal(LOGIN, &"secret", 1_000).expect("random numbers");
        let open = |cookies: &Cookies, purpose, sealed: &str, now_s| cookies.open::<String>(purpose, sealed, now_s);
        assert_eq!(open(&cookies, LOGIN, &sealed, 1_599).as_deref(), Some("secret"));
        assert_eq!(open(&cookies, LOGIN, &sealed, 1_600), None);
        assert_eq!(open(&cookies, SESSION, &sealed, 1_000), None);
        assert_eq!(open(&Cookies { key: [1; KEY_BYTES], ..Cookies::default() }, LOGIN, &sealed, 1_000), None);
        assert!((0..sealed.len()).all(|end| open(&cookies, LOGIN, &sealed[..end], 1_000).is_none()));
    }
}
