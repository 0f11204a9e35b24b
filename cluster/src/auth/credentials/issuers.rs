//! Lists OIDC token issuers with the status of their signing keys, and lets authentication wait for
//! those keys.

use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::api::{IssuerList, IssuerView, LoginProvider, LoginProviderList};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{IssuerSpec, Proof};
use nethical_protocol::error::{Code, Problem};

use crate::auth::Auth;
use crate::auth::credentials::identify;
use crate::auth::tokens::jwt;

/// Maximum time that a caller waits for the signing keys of its token's issuer.
const KEYS_TIMEOUT: Duration = Duration::from_secs(3);

/// Authenticates a credential and returns the caller. Waits up to 3 seconds if the signing keys of
/// the token's issuer are still being fetched.
pub async fn identify_or_wait(auth: &Auth, proof: &Proof) -> Result<Caller, Problem> {
    let clock = &auth.env.clock;
    let until = clock.now() + KEYS_TIMEOUT;
    loop {
        let mut answered = auth.tokens.answered();
        let found = identify(auth, proof);
        let left = until.saturating_sub(clock.now());
        let waits = found.as_ref().is_err_and(|problem| problem.code == Code::NotReady) && !left.is_zero();
        if !waits || timeout(&**clock, left, answered.changed()).await.is_none() {
            return found;
        }
    }
}

/// Lists all issuers, sorted by name.
pub fn list(auth: &Auth) -> IssuerList {
    let view = auth.rules.view();
    let issuers = view.issuers().all().map(|issuer| {
        let known = auth.tokens.known(issuer);
        let inline = || jwt::keys_of(issuer.spec.jwks.as_bytes()).map_or(0, |keys| keys.len());
        let keys = if issuer.spec.jwks.is_empty() { known.keys.len() } else { inline() };
        IssuerView { spec: issuer.spec.clone(), keys, problem: Some(known.why).filter(|why| !why.is_empty()) }
    });
    IssuerList { issuers: issuers.collect() }
}

/// Lists the issuers that users can log in with, which are those that have a client id.
pub fn offers(auth: &Auth) -> LoginProviderList {
    let view = auth.rules.view();
    let offers = view.issuers().all().filter(|issuer| !issuer.spec.client_id.is_empty()).map(|issuer| {
        let IssuerSpec { name, url, client_id, .. } = issuer.spec.clone();
        LoginProvider { name, url, client_id }
    });
    LoginProviderList { issuers: offers.collect() }
}

/// Validates an issuer's inline key set (JWKS). A set without a usable key is refused, because no
/// token could be verified with it.
pub fn check(spec: &IssuerSpec) -> Result<(), Problem> {
    let is_given = !spec.jwks.is_empty();
    let why = is_given.then(|| jwt::keys_of(spec.jwks.as_bytes()).err()).flatten();
    why.map_or(Ok(()), |why| Err(Problem::new(Code::InvalidChange, format!("jwks: {why}"))))
}
