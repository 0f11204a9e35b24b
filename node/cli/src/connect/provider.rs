//! Talks to identity providers as OpenID Connect and OAuth 2.0 say: finds out their addresses, and
//! gets and renews tokens there.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    Client, ClientId, EndpointNotSet, EndpointSet, ErrorResponse, ExtraTokenFields, HttpRequest, HttpResponse,
    RefreshToken, RequestTokenError, StandardRevocableToken, StandardTokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};

use nethical_client::tls::config_with_roots;

use crate::connect::certificates::of_machine;
use crate::output::{Exit, stop};

/// Time limit of a request to an identity provider.
const WAIT: Duration = Duration::from_secs(15);

/// Tokens in an answer. The node judges the ID token.
pub type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;

/// A client of OAuth 2.0 that knows the address for tokens.
pub type Oauth = Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// The part of an answer that OpenID Connect adds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IdToken {
    /// The token that says who its bearer is.
    pub id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

/// Description that a provider gives of itself.
#[derive(Debug, Clone, Deserialize)]
pub struct About {
    /// Its address, as its tokens have it.
    pub issuer: String,
    /// Address for tokens.
    pub token_endpoint: String,
    /// Page on which people log in.
    pub authorization_endpoint: Option<String>,
    /// Address at which devices without a browser begin.
    pub device_authorization_endpoint: Option<String>,
    /// Address at which tokens are given back.
    pub revocation_endpoint: Option<String>,
    /// Scopes that it knows. Absent if it does not say.
    pub scopes_supported: Option<Vec<String>>,
}

impl About {
    /// Returns all addresses to which something is sent.
    fn endpoints(&self) -> impl Iterator<Item = &String> {
        let named = [&self.authorization_endpoint, &self.device_authorization_endpoint, &self.revocation_endpoint];
        named.into_iter().flatten().chain([&self.token_endpoint])
    }
}

/// An identity provider, with the client under which people log in there.
#[derive(Debug, Clone)]
pub struct Provider {
    /// Its description of itself.
    pub about: About,
    client_id: String,
    http: reqwest::Client,
}

impl Provider {
    /// Asks the provider at an issuer's address about itself.
    pub async fn discover(url: &str, client_id: &str) -> anyhow::Result<Self> {
        let tls = config_with_roots(&of_machine(), None).map_err(|why| stop(Exit::Usage, why))?;
        let http = reqwest::Client::builder().tls_backend_preconfigured(tls).timeout(WAIT);
        // A provider that sends its clients elsewhere could be sent to a stranger.
        let http = http.redirect(reqwest::redirect::Policy::none()).build().context("making the HTTP client")?;
        let place = format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'));
        let answer = http.get(&place).send().await.with_context(|| format!("asking the issuer at {place}"))?;
        ensure!(answer.status().is_success(), "{place} answers with status {}", answer.status().as_u16());
        let about: About = answer.json().await.with_context(|| format!("{place} does not describe an issuer"))?;
        ensure!(about.issuer == url, "{place} is about the issuer {:?}, not {url:?}", about.issuer);
        let is_safe = about.endpoints().all(|place| place.starts_with("https://") || url.starts_with("http://"));
        ensure!(is_safe, "{place} names addresses that are not https://");
        Ok(Self { about, client_id: client_id.to_owned(), http })
    }

    /// Returns the client for requests of OAuth 2.0.
    pub fn oauth(&self) -> anyhow::Result<Oauth> {
        let tokens = TokenUrl::new(self.about.token_endpoint.clone()).context("the issuer's address for tokens")?;
        Ok(Client::new(ClientId::new(self.client_id.clone())).set_token_uri(tokens))
    }

    /// Sends a request of OAuth 2.0.
    pub async fn send(self, request: HttpRequest) -> reqwest::Result<HttpResponse> {
        let answer = self.http.execute(request.try_into()?).await?;
        let (status, headers) = (answer.status(), answer.headers().clone());
        let mut response = HttpResponse::new(answer.bytes().await?.to_vec());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }

    /// Gets new tokens for the one that renews them.
    pub async fn renew(&self, refresh: &str) -> anyhow::Result<Tokens> {
        let (refresh, send) = (RefreshToken::new(refresh.to_owned()), |request| self.clone().send(request));
        let renewed = self.oauth()?.exchange_refresh_token(&refresh).request_async(&send).await;
        renewed.map_err(failure)
    }

    /// Gives a token back, so that nobody can renew it any more. Returns false if the provider
    /// takes none.
    pub async fn revoke(&self, refresh: &str) -> anyhow::Result<bool> {
        let Some(place) = &self.about.revocation_endpoint else { return Ok(false) };
        let mut form: reqwest::Url = place.parse().context("the issuer's address for revocations")?;
        let fields = [("token", refresh), ("token_type_hint", "refresh_token"), ("client_id", self.client_id.as_str())];
        let body = form.query_pairs_mut().clear().extend_pairs(fields).finish().query().unwrap_or_default().to_owned();
        form.set_query(None);
        let request = self.http.post(form).header("content-type", "application/x-www-form-urlencoded").body(body);
        let status = request.send().await?.status();
        ensure!(status.is_success(), "{place} answers with status {}", status.as_u16());
        Ok(true)
    }
}

/// Explains a refused or failed request.
pub fn failure<T: ErrorResponse + 'static>(error: RequestTokenError<reqwest::Error, T>) -> anyhow::Error {
    match error {
        RequestTokenError::ServerResponse(refusal) => anyhow!("the issuer refuses: {refusal}"),
        RequestTokenError::Request(error) => anyhow!("the issuer does not answer: {error}"),
        error => anyhow!("the issuer's answer is not understood: {error}"),
    }
}
