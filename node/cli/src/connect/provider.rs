//! Talks to identity providers as OpenID Connect and OAuth 2.0 say: finds out their addresses, and
//! gets and renews tokens there.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::future::BoxFuture;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthUrl, AuthorizationCode, Client, ClientId, CsrfToken, EndpointNotSet, EndpointSet, ErrorResponse,
    ExtraTokenFields, HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    RequestTokenError, Scope, StandardRevocableToken, StandardTokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};

use nethical_client::tls::config_with_roots;

use crate::connect::certificates::of_machine;
use crate::output::{Exit, stop};

/// Time limit of a request to an identity provider.
const WAIT: Duration = Duration::from_secs(15);

/// Scopes that help nodes to tell who somebody is.
const SCOPES: [&str; 4] = ["openid", "profile", "email", "groups"];
/// The scope that renews tokens.
const OFFLINE: &str = "offline_access";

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
    /// Returns the wanted scopes, or else the usual ones that the issuer knows.
    pub fn scopes(&self, wanted: &[String]) -> Vec<Scope> {
        if !wanted.is_empty() {
            return wanted.iter().cloned().map(Scope::new).collect();
        }
        let knows = |scope: &str| match &self.scopes_supported {
            Some(known) => known.iter().any(|known| known == scope),
            None => scope != "groups",
        };
        let usual = SCOPES.into_iter().chain([OFFLINE]).filter(|scope| *scope == "openid" || knows(scope));
        usual.map(|scope| Scope::new(scope.into())).collect()
    }

    /// Returns all addresses to which something is sent.
    fn endpoints(&self) -> impl Iterator<Item = &String> {
        let named = [&self.authorization_endpoint, &self.device_authorization_endpoint, &self.revocation_endpoint];
        named.into_iter().flatten().chain([&self.token_endpoint])
    }
}

/// The secrets of a login by the authorization code flow, between its two steps.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PendingLogin {
    /// The value that the issuer's answer must repeat.
    pub state: String,
    verifier: String,
    redirect: String,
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
        let status = answer.status();
        let headers = answer.headers().clone();
        let mut response = HttpResponse::new(answer.bytes().await?.to_vec());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }

    /// Begins the authorization code flow with PKCE (RFC 7636). Returns the page on which the person
    /// logs in, and which sends the browser on to `redirect`.
    pub fn begin(&self, redirect: String, wanted: &[String], renews: bool) -> anyhow::Result<(String, PendingLogin)> {
        let place = self.about.authorization_endpoint.clone().context("the issuer has no page for logins")?;
        let client = self.oauth()?.set_auth_uri(AuthUrl::new(place)?);
        let client = client.set_redirect_uri(RedirectUrl::new(redirect.clone())?);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let scopes = self.about.scopes(wanted).into_iter().filter(|scope| renews || scope.as_str() != OFFLINE);
        let asked = client.authorize_url(CsrfToken::new_random).add_scopes(scopes).set_pkce_challenge(challenge);
        // Some issuers renew logins only if the person has agreed to it.
        let (page, state) = if renews { asked.add_extra_param("prompt", "consent").url() } else { asked.url() };
        Ok((page.into(), PendingLogin { state: state.into_secret(), verifier: verifier.into_secret(), redirect }))
    }

    /// Exchanges the issuer's code for tokens. The caller has compared the state.
    pub async fn finish(&self, pending: PendingLogin, code: String) -> anyhow::Result<Tokens> {
        let client = self.oauth()?.set_redirect_uri(RedirectUrl::new(pending.redirect)?);
        let verifier = PkceCodeVerifier::new(pending.verifier);
        let send = |request| self.clone().send(request);
        let asked = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(verifier);
        asked.request_async(&send).await.map_err(failure)
    }

    /// Like [`Provider::finish`], for a caller that needs only the ID token. The future is boxed, so
    /// that the compiler sees here that it may move between threads.
    pub fn id_token(self, pending: PendingLogin, code: String) -> BoxFuture<'static, anyhow::Result<String>> {
        Box::pin(async move {
            let tokens = self.finish(pending, code).await?;
            tokens.extra_fields().id_token.clone().context("the issuer's answer has no ID token")
        })
    }

    /// Gets new tokens for the one that renews them.
    pub async fn renew(&self, refresh: &str) -> anyhow::Result<Tokens> {
        let refresh = RefreshToken::new(refresh.to_owned());
        let send = |request| self.clone().send(request);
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
