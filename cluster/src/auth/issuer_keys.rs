//! Fetches the signing keys (JWKS) of registered issuers in the background, so that request
//! handling does not call services outside the cluster.
//!
//! Each node fetches keys independently. Keys are refreshed every few minutes, and immediately when
//! a token refers to an unknown key. Unknown keys trigger at most one fetch per
//! [`REFRESH_INTERVAL_MIN`]. While an issuer is unreachable, its last known keys are still accepted
//! for a limited time.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use nethical_env::{HttpClient, timeout};
use nethical_protocol::limits::JWKS_BYTES_MAX;

use crate::auth::Auth;
use crate::auth::tokens::{IssuerKeys, REFRESH_INTERVAL_MIN};
use crate::rules::credentials::issuers::RegisteredIssuer;

/// Interval between checks for newly registered issuers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between key refreshes while the issuer is responding.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Interval between attempts for an issuer whose keys have never been fetched.
const FIRST_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for one HTTP request. A fetch that uses OIDC discovery makes two requests.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the keys of all issuers up to date. Runs until the node stops.
pub async fn run(auth: Arc<Auth>) {
    loop {
        let view = auth.rules.view();
        let now = auth.env.clock.now();
        auth.tokens.retain(&view);
        let fetched = view.issuers().all().filter(|issuer| issuer.spec.jwks.is_empty());
        for issuer in fetched {
            let known = auth.tokens.known(issuer);
            if is_due(&known, now) {
                // Mark the fetch as in flight and run it in its own task. Each issuer then has at
                // most one fetch in flight, and an unresponsive issuer does not delay the others.
                auth.tokens.learn(IssuerKeys { asked: Some(now), is_in_flight: true, ..known });
                auth.env.scope.spawn(refresh(auth.clone(), issuer.clone()));
            }
        }
        let _ =
            timeout(&*auth.env.clock, auth.env.clock.until_tick(POLL_INTERVAL), auth.tokens.wanted.notified()).await;
    }
}

fn is_due(known: &IssuerKeys, now: Duration) -> bool {
    let pause = match known.fetched {
        None => FIRST_FETCH_INTERVAL,
        Some(_) if !known.why.is_empty() => REFRESH_INTERVAL_MIN,
        Some(_) => REFRESH_INTERVAL,
    };
    let is_old = known.asked.is_none_or(|asked| now.saturating_sub(asked) >= pause);
    !known.is_in_flight && (known.is_wanted || is_old)
}

async fn refresh(auth: Arc<Auth>, issuer: Arc<RegisteredIssuer>) {
    let clock = &*auth.env.clock;
    let http = &*auth.env.http;
    let answer = fetch(http, &issuer).await;
    let known = IssuerKeys { is_in_flight: false, is_wanted: false, ..auth.tokens.known(&issuer) };
    let learnt = known.with_answer(answer, clock.now());
    if !learnt.why.is_empty() {
        tracing::warn!(issuer = issuer.spec.name, why = learnt.why, "failed to fetch the OIDC issuer's signing keys");
    }
    let failure = Some(learnt.why.clone()).filter(|why| !why.is_empty());
    auth.machine.record_service_result(format!("the issuer {}", issuer.spec.name), failure, clock.now());
    auth.tokens.learn(learnt);
}

/// Downloads an issuer's key set. Uses OIDC discovery to find the URL if the issuer has no
/// `jwks_url` configured.
async fn fetch(http: &dyn HttpClient, issuer: &RegisteredIssuer) -> Result<bytes::Bytes, String> {
    let spec = &issuer.spec;
    if !spec.jwks_url.is_empty() {
        return read(http, &spec.jwks_url).await;
    }
    let place = format!("{}/.well-known/openid-configuration", spec.url.trim_end_matches('/'));
    let text = read(http, &place).await?;
    let about: Value = serde_json::from_slice(&text).map_err(|error| format!("{place} is not JSON: {error}"))?;
    if about["issuer"].as_str() != Some(spec.url.as_str()) {
        return Err(format!("{place} describes the issuer {}, but {:?} was expected", about["issuer"], spec.url));
    }
    let keys = about["jwks_uri"].as_str().ok_or_else(|| format!("{place} has no jwks_uri"))?;
    let is_safe = keys.starts_with("https://") || spec.url.starts_with("http://");
    if is_safe { read(http, keys).await } else { Err(format!("jwks_uri {keys:?} must use https://")) }
}

async fn read(http: &dyn HttpClient, url: &str) -> Result<bytes::Bytes, String> {
    let answer = http.get(url, TIMEOUT).await?;
    match answer.status {
        200 if answer.body.len() <= JWKS_BYTES_MAX => Ok(answer.body),
        200 => Err(format!("the response from {url} exceeds {JWKS_BYTES_MAX} bytes")),
        status => Err(format!("{url} returned HTTP status {status}")),
    }
}
