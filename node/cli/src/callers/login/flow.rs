//! The two ways to log in: a code for another machine's browser (RFC 8628), and the browser of this
//! machine, which answers on loopback (RFC 8252, with PKCE).

use anyhow::Context;
use oauth2::{
    AuthUrl, AuthorizationCode, CsrfToken, DeviceAuthorizationUrl, PkceCodeChallenge, RedirectUrl, Scope,
    StandardDeviceAuthorizationResponse,
};

use super::browser::{RedirectListener, open};
use crate::connect::provider::{About, Provider, Tokens, failure};
use crate::output::remark;

/// Scopes that help nodes to tell who somebody is, and the one that renews tokens.
const SCOPES: [&str; 5] = ["openid", "profile", "email", "groups", "offline_access"];

/// Returns the wanted scopes, or those that the issuer knows.
fn scopes(about: &About, wanted: &[String]) -> Vec<Scope> {
    if !wanted.is_empty() {
        return wanted.iter().cloned().map(Scope::new).collect();
    }
    let knows = |scope: &&str| match &about.scopes_supported {
        Some(known) => known.iter().any(|known| known == scope),
        None => *scope != "groups",
    };
    SCOPES
        .into_iter()
        .filter(|scope| *scope == "openid" || knows(scope))
        .map(|scope| Scope::new(scope.into()))
        .collect()
}

/// Shows a code, and waits until a person has typed it in some browser.
pub async fn by_device(provider: &Provider, wanted: &[String]) -> anyhow::Result<Tokens> {
    let about = &provider.about;
    let place = about.device_authorization_endpoint.clone();
    let place = place.context("the issuer has no login by code; run this on a machine with a browser")?;
    let client = provider.oauth()?.set_device_authorization_url(DeviceAuthorizationUrl::new(place)?);
    let send = |request| provider.clone().send(request);
    let begun = client.exchange_device_code().add_scopes(scopes(about, wanted)).request_async(&send).await;
    let begun: StandardDeviceAuthorizationResponse = begun.map_err(failure)?;
    remark(&format!("open {} and type the code {}", begun.verification_uri().as_str(), begun.user_code().secret()));
    if let Some(whole) = begun.verification_uri_complete() {
        remark(&format!("or open {}", whole.secret()));
    }
    let got = client.exchange_device_access_token(&begun).request_async(&send, tokio::time::sleep, None).await;
    got.map_err(failure)
}

/// Opens this machine's browser, and waits until a person has logged in there.
pub async fn by_browser(provider: &Provider, wanted: &[String]) -> anyhow::Result<Tokens> {
    let about = &provider.about;
    let place = about.authorization_endpoint.clone().context("the issuer has no page for logins; try --device")?;
    let answers = RedirectListener::listen().await?;
    let client = provider.oauth()?.set_auth_uri(AuthUrl::new(place)?);
    let client = client.set_redirect_uri(RedirectUrl::new(answers.address()?)?);
    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    // Some issuers renew logins only if the person has agreed to it.
    let asked = client.authorize_url(CsrfToken::new_random).add_scopes(scopes(about, wanted));
    let (page, state) = asked.add_extra_param("prompt", "consent").set_pkce_challenge(challenge).url();
    remark(&format!("log in at {page}"));
    open(page.as_str());
    let code = answers.code(state.secret()).await?;
    let send = |request| provider.clone().send(request);
    let asked = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(verifier);
    asked.request_async(&send).await.map_err(failure)
}
