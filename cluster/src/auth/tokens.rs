//! Authenticates callers that present a JSON Web Token (JWT) from a registered OIDC issuer.
//!
//! This module never waits for an issuer. Signing keys are fetched in the background
//! ([`crate::auth::issuer_keys`]), and a token whose key has not been fetched yet gets a retryable
//! error. Verified tokens are cached, so later requests with the same token cost only one hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nethical_protocol::sha256::Sha256;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use nethical_env::Clock;
use nethical_protocol::control::IssuerSpec;
use nethical_protocol::control::caller::{Caller, Token};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::wildcard;

use crate::auth::tokens::jwt::{Key, UnverifiedClaims};
use crate::rules::credentials::issuers::RegisteredIssuer;
use crate::rules::credentials::issuers::mapping::{self, Claims};
use crate::rules::view::ControlView;

pub mod jwt;

/// Maximum length of a token, in bytes.
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of cached tokens. When the cache is full, the tokens that expire first are
/// evicted. An evicted token is verified again the next time it is presented.
const SEEN_MAX: usize = 4_096;
/// Minimum interval between key fetches that are triggered by tokens with unknown signing keys.
pub const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// How long an issuer's keys are accepted after the last successful fetch.
const KEPT_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of seconds by which an issuer's clock may be ahead of this node's clock.
const AHEAD_S: u64 = 60;
/// Maximum token lifetime in seconds, unless the issuer's configuration overrides it.
const LIFETIME_S_DEFAULT: u64 = 24 * 3_600;
const SECOND_NS: u64 = 1_000_000_000;

/// Cache of issuer signing keys and of the tokens verified with them.
#[derive(Default)]
pub struct Tokens {
    issuers: Mutex<BTreeMap<String, IssuerKeys>>,
    seen: Mutex<BTreeMap<[u8; 32], VerifiedToken>>,
    /// Notified when an issuer's keys should be refreshed early.
    pub wanted: Notify,
    /// Incremented whenever the key state of an issuer is updated, such as after a successful or
    /// failed fetch.
    answered: watch::Sender<u64>,
}

/// The cached signing keys of one issuer, and the status of fetching them.
#[derive(Clone)]
pub struct IssuerKeys {
    /// The issuer configuration that was used to fetch the keys.
    pub issuer: Arc<RegisteredIssuer>,
    /// The issuer's public signing keys.
    pub keys: Arc<Vec<Key>>,
    /// The JWKS document from which the keys were parsed.
    pub text: Bytes,
    /// Monotonic time of the last successful fetch.
    pub fetched: Option<Duration>,
    /// Monotonic time of the last fetch attempt.
    pub asked: Option<Duration>,
    /// Why the last fetch failed. Empty if it succeeded.
    pub why: String,
    /// Monotonic time at which a token with an unknown signing key last triggered a refresh.
    pub missed: Option<Duration>,
    /// Whether a refresh has been requested to look for an unknown signing key.
    pub is_wanted: bool,
    /// Whether a fetch is in progress.
    pub is_in_flight: bool,
}

impl IssuerKeys {
    fn nothing(issuer: &Arc<RegisteredIssuer>) -> Self {
        let (keys, text, fetched, asked, why, missed) = Default::default();
        let is_wanted = false;
        let is_in_flight = false;
        Self { issuer: issuer.clone(), keys, text, fetched, asked, why, missed, is_wanted, is_in_flight }
    }

    /// Applies the result of a fetch. If the issuer returned a well-formed key set without a usable
    /// key, all of its cached keys are removed. Any other failure leaves the cached keys in place.
    pub fn with_answer(self, answer: Result<Bytes, String>, now: Duration) -> Self {
        let text = match answer {
            Ok(text) => text,
            Err(why) => return Self { why, ..self },
        };
        let (keys, why) = match jwt::keys_of(&text) {
            Ok(_) if text == self.text => (self.keys.clone(), String::new()),
            Ok(keys) => (Arc::new(keys), String::new()),
            Err(why) if why == jwt::NO_KEY => (Arc::default(), why),
            Err(why) => return Self { why, ..self },
        };
        Self { keys, text, fetched: Some(now), why, ..self }
    }

    /// Returns `true` if the keys are configured inline or were fetched within the last 24 hours.
    fn is_fresh(&self, now: Duration) -> bool {
        !self.issuer.spec.jwks.is_empty() || self.fetched.is_some_and(|fetched| now.saturating_sub(fetched) < KEPT_MAX)
    }

    /// Returns `true` if the cached keys came from the key source that is currently configured for
    /// `issuer`.
    fn is_of(&self, issuer: &RegisteredIssuer) -> bool {
        let place = |issuer: &RegisteredIssuer| {
            let IssuerSpec { url, jwks_url, jwks, .. } = issuer.spec.clone();
            (url, jwks_url, jwks)
        };
        self.issuer.revision == issuer.revision || place(&self.issuer) == place(issuer)
    }
}

/// A cache entry for a verified token.
struct VerifiedToken {
    revision: ControlRevision,
    keys: Arc<Vec<Key>>,
    caller: Caller,
    until_ns: u64,
}

/// Returns `true` if `text` looks like a JWT. An API key never does.
pub fn is_token(text: &str) -> bool {
    text.starts_with("ey") && text.matches('.').count() == 2
}

impl Tokens {
    /// Verifies a token and returns the caller that it identifies.
    ///
    /// # Errors
    /// Returns `unauthenticated` if the token is not valid, and `not-ready` if its issuer's keys
    /// have not been fetched yet.
    pub fn caller(&self, view: &ControlView, clock: &dyn Clock, text: &str) -> Result<Caller, Problem> {
        self.verify(view, clock, text, None)
    }

    /// Like [`Tokens::caller`], but `login_until_ns` replaces the token's validity period, which was
    /// checked at the login. The signature and the issuer's current grants are still checked.
    pub(super) fn verify(
        &self,
        view: &ControlView,
        clock: &dyn Clock,
        text: &str,
        login_until_ns: Option<u64>,
    ) -> Result<Caller, Problem> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(refused(format!("the token exceeds the maximum length of {TOKEN_BYTES_MAX} bytes")));
        }
        let digest = cache_key(text, login_until_ns);
        if let Some(caller) = self.remembered(view, clock, &digest) {
            return Ok(caller);
        }
        let claimed = jwt::claimed(text).ok_or_else(|| refused("the credential is not a well-formed JWT"))?;
        let none = || {
            refused(format!(
                "the token is from an unknown OIDC issuer: no issuer is registered with the URL \
            {:?}",
                short(&claimed.issuer)
            ))
        };
        let issuer = view.issuers().of_url(&claimed.issuer).ok_or_else(none)?;
        let (key, keys) = self.key_of(issuer, &claimed, clock.now())?;
        let claims = jwt::check(text, &key, &issuer.spec).map_err(refused)?;
        let until_ns = match login_until_ns {
            Some(until_ns) => login_end(&claims, clock.wall_ns(), until_ns, issuer.spec.lifetime_s_max)?,
            None => times(&claims, clock.wall_ns(), issuer.spec.lifetime_s_max.unwrap_or(LIFETIME_S_DEFAULT))?,
        };
        check_bearer(&claims, &issuer.spec)?;
        let caller = mapping::caller_of(&issuer.spec, &claims).map_err(refused)?;
        if let Some(tenant) = caller.tenant.as_ref().filter(|tenant| view.tenant(tenant).is_none()) {
            return Err(refused(format!("the token is for tenant {tenant:?}, which does not exist")));
        }
        let is_from_login = login_until_ns.is_some();
        let token = Some(Token {
            issuer: issuer.spec.name.clone(),
            until_ns,
            is_from_login,
            digest: cache_key(text, is_from_login.then_some(until_ns)),
            text: Arc::from(text),
        });
        let caller = Caller { token, ..caller };
        let seen = VerifiedToken { revision: issuer.revision, keys, caller: caller.clone(), until_ns };
        self.remember(digest, seen);
        Ok(caller)
    }

    /// Fails if the caller's token has expired or no longer grants the same permissions.
    ///
    /// # Errors
    /// Returns the same errors as [`Tokens::caller`].
    pub fn check(&self, view: &ControlView, clock: &dyn Clock, caller: &Caller, token: &Token) -> Result<(), Problem> {
        if clock.wall_ns() >= token.until_ns {
            return Err(refused("the token has expired"));
        }
        if self.remembered(view, clock, &token.digest).is_some_and(|known| known == *caller) {
            return Ok(());
        }
        match self.verify(view, clock, &token.text, token.is_from_login.then_some(token.until_ns))? == *caller {
            true => Ok(()),
            false => Err(refused("the token's permissions have changed; authenticate again")),
        }
    }

    /// Returns `true` if `text` is a token that claims to come from a registered issuer. The token
    /// is not verified.
    pub fn is_issuer_token(&self, view: &ControlView, text: &str) -> bool {
        is_token(text) && jwt::issuer_of(text).is_some_and(|issuer| view.issuers().of_url(&issuer).is_some())
    }

    /// Returns the cached keys and fetch status of an issuer. The result is empty if the issuer's
    /// key source has changed since the keys were cached.
    pub fn known(&self, issuer: &Arc<RegisteredIssuer>) -> IssuerKeys {
        let held = self.issuers.lock();
        let known = held.get(&issuer.spec.name).filter(|known| known.is_of(issuer));
        known.cloned().unwrap_or_else(|| IssuerKeys::nothing(issuer))
    }

    /// Stores an issuer's keys and fetch status, and wakes the callers that are waiting for keys.
    pub fn learn(&self, known: IssuerKeys) {
        self.issuers.lock().insert(known.issuer.spec.name.clone(), known);
        self.answered.send_modify(|count| *count += 1);
    }

    /// Evicts the keys of issuers that are no longer registered.
    pub fn retain(&self, view: &ControlView) {
        self.issuers.lock().retain(|name, _| view.issuers().get(name).is_some());
    }

    /// Returns a receiver that is notified whenever a key fetch starts or finishes.
    pub fn answered(&self) -> watch::Receiver<u64> {
        self.answered.subscribe()
    }

    fn remembered(&self, view: &ControlView, clock: &dyn Clock, digest: &[u8; 32]) -> Option<Caller> {
        let seen = self.seen.lock();
        let found = seen.get(digest).filter(|seen| clock.wall_ns() < seen.until_ns)?;
        let issuer = view.issuers().get(&found.caller.token.as_ref()?.issuer)?;
        let keys = Some(self.known(issuer)).filter(|known| known.is_fresh(clock.now()))?.keys;
        let tenant_stands = found.caller.tenant.as_ref().is_none_or(|tenant| view.tenant(tenant).is_some());
        let stands = issuer.revision == found.revision && Arc::ptr_eq(&keys, &found.keys) && tenant_stands;
        stands.then(|| found.caller.clone())
    }

    fn remember(&self, digest: [u8; 32], token: VerifiedToken) {
        let mut seen = self.seen.lock();
        if seen.len() >= SEEN_MAX {
            let mut ends: Vec<u64> = seen.values().map(|seen| seen.until_ns).collect();
            let (_, middle, _) = ends.select_nth_unstable(SEEN_MAX / 4);
            let first = *middle;
            seen.retain(|_, seen| seen.until_ns > first);
        }
        // As a fallback, clear the whole cache if the eviction above did not make room.
        if seen.len() >= SEEN_MAX {
            seen.clear();
        }
        seen.insert(digest, token);
    }

    /// Returns the key that must have signed the token, together with the issuer's full key set.
    /// Requests a key refresh if the key is not in the set.
    fn key_of(
        &self,
        issuer: &Arc<RegisteredIssuer>,
        claimed: &UnverifiedClaims,
        now: Duration,
    ) -> Result<(Key, Arc<Vec<Key>>), Problem> {
        let name = &issuer.spec.name;
        if !claimed.has_supported_signature() {
            return Err(refused(
                "the token's signature algorithm is not supported: a token must be signed with RS256, \
                ES256 or EdDSA",
            ));
        }
        let mut known = self.known(issuer);
        if !issuer.spec.jwks.is_empty() && known.keys.is_empty() {
            let keys = jwt::keys_of(issuer.spec.jwks.as_bytes()).map_err(refused)?;
            known = IssuerKeys { keys: Arc::new(keys), fetched: Some(now), ..known };
            self.learn(known.clone());
        }
        let is_inline = !issuer.spec.jwks.is_empty();
        let is_fresh = known.is_fresh(now);
        let lacks = match claimed.key_among(&known.keys) {
            Ok(key) if is_fresh => return Ok((key.clone(), known.keys.clone())),
            Ok(_) => "its signing keys have not been refreshed for a day".to_owned(),
            Err(why) => why,
        };
        let has_looked =
            known.missed.is_some_and(|missed| now.saturating_sub(missed) < REFRESH_INTERVAL_MIN) && !known.is_wanted;
        if is_inline || (is_fresh && has_looked && known.why.is_empty()) {
            return Err(refused(format!("the token is not valid: issuer {name}: {lacks}")));
        }
        if is_fresh && !has_looked {
            self.want(issuer, now);
        }
        let why = if known.why.is_empty() { "they are being fetched; try again" } else { known.why.as_str() };
        let detail = format!("the signing keys of issuer {name} are not available: {why}");
        Err(Problem::new(Code::NotReady, detail).retry_after_ms(500))
    }

    /// Requests an early refresh of the issuer's keys, because a token referred to an unknown key.
    fn want(&self, issuer: &Arc<RegisteredIssuer>, now: Duration) {
        let mut held = self.issuers.lock();
        let known = held.entry(issuer.spec.name.clone()).or_insert_with(|| IssuerKeys::nothing(issuer));
        if !known.is_wanted {
            known.is_wanted = true;
            known.missed = Some(now);
            self.wanted.notify_one();
        }
    }
}

/// Returns a token's key in the cache of verified tokens.
fn cache_key(text: &str, login_until_ns: Option<u64>) -> [u8; 32] {
    let Some(until_ns) = login_until_ns else { return Sha256::digest(text) };
    // UTF-8 never contains 0xff, so no bearer token matches the cache entry of a login.
    Sha256::new().chain_update([0xff_u8]).chain_update(until_ns.to_le_bytes()).chain_update(text).finalize()
}

fn timestamp_s(claims: &Claims, name: &str) -> Option<u64> {
    let value = claims.get(name)?;
    value.as_u64().or_else(|| value.as_f64().filter(|seconds| *seconds >= 0.0).map(|seconds| seconds as u64))
}

/// Shortens a login to the issuer's maximum lifetime, if one is set. Without `iat`, the token's age is
/// unknown, so such a login ends with its token.
fn login_end(claims: &Claims, now_ns: u64, until_ns: u64, lifetime_s_max: Option<u64>) -> Result<u64, Problem> {
    let Some(lifetime_s) = lifetime_s_max else { return Ok(until_ns) };
    let end_ns = match timestamp_s(claims, "iat") {
        Some(issued_s) => issued_s.saturating_add(lifetime_s).saturating_mul(SECOND_NS),
        None => times(claims, now_ns, lifetime_s)?,
    };
    if now_ns >= end_ns {
        return Err(refused("the login has expired; log in again"));
    }
    Ok(until_ns.min(end_ns))
}

/// Validates the `exp`, `nbf` and `iat` claims and the token's lifetime. Returns the expiry time in
/// nanoseconds since the Unix epoch.
fn times(claims: &Claims, now_ns: u64, lifetime_s_max: u64) -> Result<u64, Problem> {
    let seconds = |name: &str| timestamp_s(claims, name);
    let until_ns = seconds("exp").map(|exp| exp.saturating_mul(SECOND_NS));
    let until_ns = until_ns.ok_or_else(|| refused("the token must have a valid expiry time in its `exp` claim"))?;
    if now_ns >= until_ns {
        return Err(refused("the token has expired"));
    }
    let from = ["nbf", "iat"].into_iter().filter(|name| claims.contains_key(*name));
    for name in from {
        let from_s = seconds(name).ok_or_else(|| refused(format!("the token's `{name}` is not a timestamp")))?;
        if from_s > now_ns / SECOND_NS + AHEAD_S {
            return Err(refused("the token is not valid yet"));
        }
    }
    // Without `iat` (the time of issue), the total lifetime is unknown, so check the remaining
    // lifetime instead.
    let issued_s = seconds("iat").unwrap_or(now_ns / SECOND_NS + AHEAD_S);
    if (until_ns / SECOND_NS).saturating_sub(issued_s) > lifetime_s_max {
        return Err(refused(format!("the token's lifetime exceeds the maximum of {lifetime_s_max} s")));
    }
    Ok(until_ns)
}

/// Refuses a token that must not be accepted as a bearer token by this cluster. This applies to a
/// token that is bound to a key (`cnf`, RFC 7800), and to a token that was issued to an unknown
/// client (`azp`, OpenID Connect Core 1.0, section 2).
fn check_bearer(claims: &Claims, issuer: &IssuerSpec) -> Result<(), Problem> {
    if claims.contains_key("cnf") {
        return Err(refused("the token has a `cnf` claim, but proof-of-possession tokens are not supported"));
    }
    let Some(party) = claims.get("azp") else { return Ok(()) };
    let party = party.as_str().filter(|party| !party.is_empty());
    let party = party.ok_or_else(|| refused("the token's `azp` claim must be a non-empty string"))?;
    let is_own = issuer.client_id == party || issuer.audience.iter().any(|audience| audience == party);
    match is_own || issuer.authorized_parties.iter().any(|pattern| wildcard::matches(pattern, party)) {
        true => Ok(()),
        false => Err(refused(format!("the token's `azp` {:?} is not an authorized party of its issuer", short(party)))),
    }
}

/// Returns an `unauthenticated` error with the given reason.
pub(super) fn refused(why: impl Into<String>) -> Problem {
    Problem::new(Code::Unauthenticated, why)
}

fn short(text: &str) -> String {
    text.chars().take(120).collect()
}

#[cfg(test)]
mod tests;
