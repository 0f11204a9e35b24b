//! Recognises callers by tokens of declared issuers.
//!
//! Nothing here waits for an issuer: its keys are fetched beside ([`crate::auth::issuer_keys`]),
//! and a token whose key is not known yet is refused for the moment. A token that was checked once
//! is remembered, so that later requests cost one hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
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

/// Maximum length of a token.
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of remembered tokens. Beyond it, the ones that end first are forgotten, and
/// checked again when they return.
const SEEN_MAX: usize = 4_096;
/// Minimum interval between two questions to an issuer because of keys that it did not have.
pub const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Maximum time for which keys count without a confirmation by their issuer.
const KEPT_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum time by which an issuer's clock may be ahead.
const AHEAD_S: u64 = 60;
/// Longest lifetime of a token, unless its issuer's declaration says another one.
const LIFETIME_S_DEFAULT: u64 = 24 * 3_600;
const SECOND_NS: u64 = 1_000_000_000;

/// Keys of issuers, and the tokens that were checked with them.
#[derive(Default)]
pub struct Tokens {
    issuers: Mutex<BTreeMap<String, IssuerKeys>>,
    seen: Mutex<BTreeMap<[u8; 32], VerifiedToken>>,
    /// Notified when an issuer should be asked for its keys soon.
    pub wanted: Notify,
    /// Changes after each answer of an issuer, and after each failure.
    answered: watch::Sender<u64>,
}

/// Knowledge about an issuer.
#[derive(Clone)]
pub struct IssuerKeys {
    /// Declaration by which it was asked.
    pub issuer: Arc<RegisteredIssuer>,
    /// Its keys.
    pub keys: Arc<Vec<Key>>,
    /// Text from which they were read.
    pub text: Bytes,
    /// Monotonic time of its last good answer.
    pub fetched: Option<Duration>,
    /// Monotonic time of the last question.
    pub asked: Option<Duration>,
    /// Reason why the last question failed. Empty if it did not.
    pub why: String,
    /// Monotonic time at which a token last named a key that it did not have.
    pub missed: Option<Duration>,
    /// True if that key is to be looked for.
    pub is_wanted: bool,
    /// True while a question is under way.
    pub is_in_flight: bool,
}

impl IssuerKeys {
    fn nothing(issuer: &Arc<RegisteredIssuer>) -> Self {
        let (keys, text, fetched, asked, why, missed) = Default::default();
        let is_wanted = false;
        let is_in_flight = false;
        Self { issuer: issuer.clone(), keys, text, fetched, asked, why, missed, is_wanted, is_in_flight }
    }

    /// Takes the issuer's answer. A key set without a usable key withdraws all keys. After any
    /// other failure, the last keys stay.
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

    /// True if the keys are part of the declaration, or their issuer has confirmed them lately.
    fn is_fresh(&self, now: Duration) -> bool {
        !self.issuer.spec.jwks.is_empty() || self.fetched.is_some_and(|fetched| now.saturating_sub(fetched) < KEPT_MAX)
    }

    /// True if the keys come from the place that a declaration names.
    fn is_of(&self, issuer: &RegisteredIssuer) -> bool {
        let place = |issuer: &RegisteredIssuer| {
            let IssuerSpec { url, jwks_url, jwks, .. } = issuer.spec.clone();
            (url, jwks_url, jwks)
        };
        self.issuer.revision == issuer.revision || place(&self.issuer) == place(issuer)
    }
}

/// A token that was checked.
struct VerifiedToken {
    revision: ControlRevision,
    keys: Arc<Vec<Key>>,
    caller: Caller,
    until_ns: u64,
}

/// True if a text has the form of a token. Keys never have it.
pub fn is_token(text: &str) -> bool {
    text.starts_with("ey") && text.matches('.').count() == 2
}

impl Tokens {
    /// Returns the caller that a token stands for.
    ///
    /// # Errors
    /// `unauthenticated` if the token does not count. `not-ready` if its issuer's keys are not
    /// known yet.
    pub fn caller(&self, view: &ControlView, clock: &dyn Clock, text: &str) -> Result<Caller, Problem> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(refused(format!("a token has at most {TOKEN_BYTES_MAX} bytes")));
        }
        let digest: [u8; 32] = Sha256::digest(text).into();
        if let Some(caller) = self.remembered(view, clock, &digest) {
            return Ok(caller);
        }
        let claimed = jwt::claimed(text).ok_or_else(|| refused("the credential is not a token that can be read"))?;
        let none = || refused(format!("no issuer is declared for tokens of {:?}", short(&claimed.issuer)));
        let issuer = view.issuers().of_url(&claimed.issuer).ok_or_else(none)?;
        let (key, keys) = self.key_of(issuer, &claimed, clock.now())?;
        let claims = jwt::check(text, &key, &issuer.spec).map_err(refused)?;
        let until_ns = times(&claims, clock.wall_ns(), issuer.spec.lifetime_s_max.unwrap_or(LIFETIME_S_DEFAULT))?;
        check_bearer(&claims, &issuer.spec)?;
        let caller = mapping::caller_of(&issuer.spec, &claims).map_err(refused)?;
        if let Some(tenant) = caller.tenant.as_ref().filter(|tenant| view.tenant(tenant).is_none()) {
            return Err(refused(format!("the token is for tenant {tenant:?}, which does not exist")));
        }
        let token = Some(Token { issuer: issuer.spec.name.clone(), until_ns, digest, text: Arc::from(text) });
        let caller = Caller { token, ..caller };
        let seen = VerifiedToken { revision: issuer.revision, keys, caller: caller.clone(), until_ns };
        self.remember(digest, seen);
        Ok(caller)
    }

    /// Fails if a caller's token has ended, or does not give the same rights any more.
    ///
    /// # Errors
    /// As [`Tokens::caller`].
    pub fn check(&self, view: &ControlView, clock: &dyn Clock, caller: &Caller, token: &Token) -> Result<(), Problem> {
        if clock.wall_ns() >= token.until_ns {
            return Err(refused("the token has ended"));
        }
        if self.remembered(view, clock, &token.digest).is_some_and(|known| known == *caller) {
            return Ok(());
        }
        match self.caller(view, clock, &token.text)? == *caller {
            true => Ok(()),
            false => Err(refused("the token gives other rights by now; show it again")),
        }
    }

    /// True if a text is a token of a declared issuer, valid or not.
    pub fn is_issuer_token(&self, view: &ControlView, text: &str) -> bool {
        is_token(text) && jwt::issuer_of(text).is_some_and(|issuer| view.issuers().of_url(&issuer).is_some())
    }

    /// Knowledge about an issuer. Empty if it was declared with other keys before.
    pub fn known(&self, issuer: &Arc<RegisteredIssuer>) -> IssuerKeys {
        let held = self.issuers.lock();
        let known = held.get(&issuer.spec.name).filter(|known| known.is_of(issuer));
        known.cloned().unwrap_or_else(|| IssuerKeys::nothing(issuer))
    }

    /// Keeps what is known about an issuer now.
    pub fn learn(&self, known: IssuerKeys) {
        self.issuers.lock().insert(known.issuer.spec.name.clone(), known);
        self.answered.send_modify(|count| *count += 1);
    }

    /// Forgets issuers that are no longer declared.
    pub fn retain(&self, view: &ControlView) {
        self.issuers.lock().retain(|name, _| view.issuers().get(name).is_some());
    }

    /// Changes whenever an issuer was asked.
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
        // All of them may end at the same time.
        if seen.len() >= SEEN_MAX {
            seen.clear();
        }
        seen.insert(digest, token);
    }

    /// Returns the key that must have signed a token, with the whole set. Wants newer keys if it is
    /// not there.
    fn key_of(
        &self,
        issuer: &Arc<RegisteredIssuer>,
        claimed: &UnverifiedClaims,
        now: Duration,
    ) -> Result<(Key, Arc<Vec<Key>>), Problem> {
        let name = &issuer.spec.name;
        if !claimed.has_supported_signature() {
            return Err(refused("a token must be signed with RS256, ES256 or EdDSA"));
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
            Ok(_) => "its keys were not confirmed for a day".to_owned(),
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
        let why = if known.why.is_empty() { "they are being fetched" } else { known.why.as_str() };
        let detail = format!("the keys of issuer {name} are not known: {why}");
        Err(Problem::new(Code::NotReady, detail).retry_after_ms(500))
    }

    /// Has the issuer asked for a key that it did not have.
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

/// Returns the time at which a token ends, in nanoseconds since 1970.
fn times(claims: &Claims, now_ns: u64, lifetime_s_max: u64) -> Result<u64, Problem> {
    let seconds = |name: &str| {
        let value = claims.get(name)?;
        value.as_u64().or_else(|| value.as_f64().filter(|seconds| *seconds >= 0.0).map(|seconds| seconds as u64))
    };
    let until_ns = seconds("exp").map(|exp| exp.saturating_mul(SECOND_NS));
    let until_ns = until_ns.ok_or_else(|| refused("the token must say in `exp` when it ends"))?;
    if now_ns >= until_ns {
        return Err(refused("the token has ended"));
    }
    let from = ["nbf", "iat"].into_iter().filter(|name| claims.contains_key(*name));
    for name in from {
        let from_s = seconds(name).ok_or_else(|| refused(format!("the token's `{name}` is not a time")))?;
        if from_s > now_ns / SECOND_NS + AHEAD_S {
            return Err(refused("the token is not valid yet"));
        }
    }
    // Without `iat`, only the remaining lifetime is known.
    let issued_s = seconds("iat").unwrap_or(now_ns / SECOND_NS + AHEAD_S);
    if (until_ns / SECOND_NS).saturating_sub(issued_s) > lifetime_s_max {
        return Err(refused(format!("the token's lifetime is longer than the {lifetime_s_max} s that are accepted")));
    }
    Ok(until_ns)
}

/// Refuses a token that is not meant for whoever bears it here: one that is bound to a key (`cnf`,
/// RFC 7800), and one that was issued to an unknown client (`azp`, OpenID Connect Core 1.0, 2).
fn check_bearer(claims: &Claims, issuer: &IssuerSpec) -> Result<(), Problem> {
    if claims.contains_key("cnf") {
        return Err(refused("the token is bound to a key by `cnf`, and no proof of possession is checked here"));
    }
    let Some(party) = claims.get("azp") else { return Ok(()) };
    let party = party.as_str().filter(|party| !party.is_empty());
    let party = party.ok_or_else(|| refused("the token's `azp` names no client"))?;
    let is_own = issuer.client_id == party || issuer.audience.iter().any(|audience| audience == party);
    match is_own || issuer.authorized_parties.iter().any(|pattern| wildcard::matches(pattern, party)) {
        true => Ok(()),
        false => Err(refused(format!("the token's `azp` {:?} is not an authorized party of its issuer", short(party)))),
    }
}

/// Problem of a credential that does not count.
pub(super) fn refused(why: impl Into<String>) -> Problem {
    Problem::new(Code::Unauthenticated, why)
}

fn short(text: &str) -> String {
    text.chars().take(120).collect()
}

#[cfg(test)]
mod tests;
