//! The two OAuth 2.0 login flows: the device authorization grant (RFC 8628), and the authorization
//! code flow with PKCE and a loopback redirect (RFC 8252).

use anyhow::Context;
use oauth2::{DeviceAuthorizationUrl, StandardDeviceAuthorizationResponse};

use super::browser::{RedirectListener, open};
use crate::connect::provider::{Provider, Tokens, failure};
use crate::output::remark;

/// Prints a user code and waits until the user has entered it in a browser on any device.
pub async fn by_device(provider: &Provider, wanted: &[String]) -> anyhow::Result<Tokens> {
    let about = &provider.about;
    let place = about.device_authorization_endpoint.clone();
    let place = place.context(
        "the identity provider does not support device login (entering a code on another \
        device); log in on a machine with a browser",
    )?;
    let client = provider.oauth()?.set_device_authorization_url(DeviceAuthorizationUrl::new(place)?);
    let send = |request| provider.clone().send(request);
    let begun = client.exchange_device_code().add_scopes(about.scopes(wanted)).request_async(&send).await;
    let begun: StandardDeviceAuthorizationResponse = begun.map_err(failure)?;
    remark(&format!("open {} and enter the code {}", begun.verification_uri().as_str(), begun.user_code().secret()));
    if let Some(whole) = begun.verification_uri_complete() {
        remark(&format!("or open {}", whole.secret()));
    }
    let got = client.exchange_device_access_token(&begun).request_async(&send, tokio::time::sleep, None).await;
    got.map_err(failure)
}

/// Opens the local browser and waits until the user has logged in.
pub async fn by_browser(provider: &Provider, wanted: &[String]) -> anyhow::Result<Tokens> {
    let answers = RedirectListener::listen().await?;
    let (page, pending) = provider.begin(answers.address()?, wanted, true)?;
    remark(&format!("log in at {page}"));
    open(&page);
    let code = answers.code(&pending.state).await?;
    provider.finish(pending, code).await
}
