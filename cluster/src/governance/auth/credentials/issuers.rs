//! Lists OIDC token issuers with the status of their signing keys, and lets authentication wait for
//! those keys and for the registration of the admin token.

use std::time::Duration;

use tokio::sync::watch;

use nethical_env::{Clock, timeout};
use nethical_protocol::api::{IssuerList, IssuerView, LoginProvider, LoginProviderList};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{IssuerSpec, Proof};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;

use crate::governance::auth::Auth;
use crate::governance::auth::credentials::identify;
use crate::governance::auth::tokens::jwt;

/// Maximum time that a caller waits until this node can authenticate it.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// Authenticates a credential and returns the caller. Waits up to 3 seconds if the signing keys of
/// a token's issuer are still being fetched, or if a new cluster is still registering its admin token.
pub async fn identify_or_wait(auth: &Auth, proof: &Proof) -> Result<Caller, Problem> {
    // A node that is starting fails at once, so that the client can try another one.
    auth.control_cache.view_for_admission()?;
    retry_until_ready(&*auth.env.clock, auth.tokens.watch_key_updates(), auth.control_cache.watch_revision(), || {
        identify(auth, proof)
    })
    .await
}

/// Repeats `attempt` while it fails with `not-ready`, whenever the issuers' keys or the control state
/// have changed, and once more after `READY_TIMEOUT`.
async fn retry_until_ready(
    clock: &dyn Clock,
    mut keys: watch::Receiver<u64>,
    mut revisions: watch::Receiver<ControlRevision>,
    attempt: impl Fn() -> Result<Caller, Problem>,
) -> Result<Caller, Problem> {
    let deadline = clock.now() + READY_TIMEOUT;
    loop {
        let result = attempt();
        let time_left = deadline.saturating_sub(clock.now());
        let is_not_ready = result.as_ref().is_err_and(|problem| problem.code == Code::NotReady);
        let should_retry = is_not_ready && !time_left.is_zero();
        if !should_retry {
            return result;
        }

        let changed = async {
            tokio::select! {
                biased;
                _ = keys.changed() => {}
                _ = revisions.changed() => {}
            }
        };
        timeout(clock, time_left, changed).await;
    }
}

/// Lists all issuers, sorted by name.
pub fn list(auth: &Auth) -> IssuerList {
    let view = auth.control_cache.view();
    let issuers = view.issuers().all().map(|issuer| {
        let cached = auth.tokens.cached_keys(issuer);
        let inline_key_count = || jwt::parse_jwks(issuer.spec.jwks.as_bytes()).map_or(0, |keys| keys.len());
        let keys = if issuer.spec.jwks.is_empty() { cached.keys.len() } else { inline_key_count() };
        IssuerView {
            spec: issuer.spec.clone(),
            keys,
            problem: Some(cached.last_error).filter(|error| !error.is_empty()),
        }
    });
    IssuerList { issuers: issuers.collect() }
}

/// Lists the issuers that users can log in with, which are those that have a client id.
pub fn login_providers(auth: &Auth) -> LoginProviderList {
    let view = auth.control_cache.view();
    let providers = view.issuers().all().filter(|issuer| !issuer.spec.client_id.is_empty()).map(|issuer| {
        let IssuerSpec { name, url, client_id, .. } = issuer.spec.clone();
        LoginProvider { name, url, client_id }
    });
    LoginProviderList { issuers: providers.collect() }
}

/// Validates an issuer's inline key set (JWKS). A set without a usable key is refused, because no
/// token could be verified with it.
pub fn check_inline_jwks(spec: &IssuerSpec) -> Result<(), Problem> {
    if spec.jwks.is_empty() {
        return Ok(());
    }
    jwt::parse_jwks(spec.jwks.as_bytes())
        .map(drop)
        .map_err(|error| Problem::new(Code::InvalidChange, format!("jwks: {error}")))
}

#[cfg(test)]
mod tests {
    use nethical_env::RealClock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_waiting_caller_is_accepted_as_soon_as_the_admin_token_is_registered() {
        let clock = RealClock::new();
        let keys = watch::Sender::new(0);
        let revision = watch::Sender::new(ControlRevision(0));
        let attempt = || {
            let is_registered = *revision.borrow() > ControlRevision(0);
            if is_registered { Ok(Caller::root("admin")) } else { Err(Problem::new(Code::NotReady, "not yet")) }
        };
        let register = async {
            clock.sleep(Duration::from_millis(250)).await;
            revision.send_replace(ControlRevision(1));
        };

        let waiting = retry_until_ready(&clock, keys.subscribe(), revision.subscribe(), attempt);
        let (result, ()) = futures::future::join(waiting, register).await;
        assert_eq!(result, Ok(Caller::root("admin")));
        assert!(clock.now() < READY_TIMEOUT);
    }
}
