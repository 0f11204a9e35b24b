//! Browser login and logout. A user can log in with an API key, a single-use link or OpenID
//! Connect.
//!
//! The node runs the OIDC authorization code flow on the server side, for two reasons: pages served
//! over plain HTTP cannot use `crypto.subtle`, and scripts should never have access to a token.

use std::sync::Arc;

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use nethical_cli::connect::provider::PendingLogin;
use nethical_cluster::governance::auth::tickets::TICKET_LIFETIME;
use nethical_protocol::api::{ListLogins, LoginProvider, WhoAmI};
use nethical_protocol::control::caller::{Caller, Permission};
use nethical_protocol::error::{Code, Problem};

use super::authentication;
use super::call::{Call, HandlerResult, Reply};
use super::cookies::{LOGIN, SESSION};
use super::endpoint::endpoints;
use super::loopback_console::SESSION_HEADER;
use crate::server::admission::bans::BanReason;
use crate::server::admission::fair_share::{Permit, holder_key};

/// The console page that identity providers redirect the browser back to.
const CALLBACK: &str = "/login/callback";

endpoints! {
    "administration";

    /// Log a browser in with an API key, a login ticket or an OIDC authorization code.
    ///
    /// Send an API key in the `Authorization` header, and a ticket or code in the body. The
    /// response sets a cookie that is valid on every node for 12 hours, or until the user logs
    /// out or the credential expires or is revoked. A login with an authorization code outlasts its
    /// ID token. Requests that use the cookie cannot submit actions, and their
    /// responses mask the personal data in actions.
    CreateSession: POST "/v1/session" OptionalJson, Open => create,
        |description| { description.body::<SessionRequest>().json::<WhoAmI>(200, "The browser is logged in."); };

    /// Log a browser out, and invalidate all copies of its cookie.
    ///
    /// The credential that it logged in with remains valid.
    DeleteSession: DELETE "/v1/session" None, Open => delete,
        |description| {
            description
                .json::<WhoAmI>(200, "No node accepts the cookie.")
                .json::<WhoAmI>(202, "Some nodes are unreachable and may still accept copies of the cookie.");
        };

    /// Create a single-use ticket that logs a browser in as the caller.
    ///
    /// To use the ticket, open `/login#TICKET` on any node. A request that is authenticated with a
    /// login session cookie cannot create a ticket.
    CreateLoginTicket: POST "/v1/session/ticket" None, Review => create_ticket,
        |description| { description.json::<LoginTicket>(200, "The ticket."); };

    /// Start a login at an OIDC identity provider.
    ///
    /// After the login, the provider redirects the browser to `/login/callback` on the origin of
    /// this request.
    BeginLogin: POST "/v1/session/authorization" Json, Open => begin_login,
        |description| { description.body::<LoginRequest>().json::<LoginPage>(200, "The login page's URL."); };
}

#[derive(Default, Deserialize, ToSchema)]
struct SessionRequest {
    /// The ticket from a login link.
    ticket: Option<String>,
    /// The authorization code that the identity provider returned to the browser.
    code: Option<String>,
    /// The `state` parameter that was returned with the authorization code.
    state: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct LoginTicket {
    /// The ticket. Until it has been used, protect it like the credential itself.
    ticket: String,
    /// Seconds until the ticket expires.
    expires_in_s: u64,
    /// The URL of the console, if the node serves it on a separate port (`listen.console`).
    #[serde(skip_serializing_if = "Option::is_none")]
    console_url: Option<String>,
}

#[derive(Deserialize, ToSchema)]
struct LoginRequest {
    /// The short name of the identity provider (issuer).
    issuer: String,
}

#[derive(Serialize, ToSchema)]
struct LoginPage {
    /// The URL of the identity provider's login page. Redirect the browser to it.
    url: String,
}

fn unauthenticated(reason: &str) -> Problem {
    Problem::new(Code::Unauthenticated, reason)
}

/// Handles `POST /v1/session`. Obtains a credential from the ticket, the authorization code or the
/// `Authorization` header, and starts a login session for it.
async fn create(call: Call) -> HandlerResult {
    let request: SessionRequest = if call.body.trim().is_empty() { SessionRequest::default() } else { call.json()? };
    let is_code_flow = request.ticket.is_none() && request.code.is_some();
    let credential = match request {
        SessionRequest { ticket: Some(ticket), .. } => call.api.service.redeem_ticket(&ticket).await?,
        SessionRequest { code: Some(code), state, .. } => exchange_code(&call, code, state).await?,
        _ => required_bearer_token(&call)?,
    };

    let mut caller = authentication::identify_for_login(&call.server, &credential).await?;
    caller.check(Permission::Review)?;
    if let Some(token) = &mut caller.token {
        token.is_from_login = is_code_flow;
    }

    let secret = call.api.service.start_session(&caller).await?;
    // If an outage has just ended, a credential that was only last known may have got a full session.
    authentication::identify_for_login(&call.server, &credential).await?;

    let reply = Reply::json(&WhoAmI::from(&caller))?;
    Ok(match &call.server.options.loopback_console {
        Some(console) => reply.header(SESSION_HEADER, &console.session_token(&secret)),
        None => reply.header("set-cookie", &call.server.cookies.set(SESSION, secret, &call.headers)),
    })
}

async fn delete(call: Call) -> HandlerResult {
    let is_revoked_everywhere = match call.server.session(&call.headers) {
        Some(secret) => call.api.service.end_session(&secret).await,
        None => true,
    };
    let status = if is_revoked_everywhere { StatusCode::OK } else { StatusCode::ACCEPTED };
    let reply = Reply::json(&WhoAmI::from(&Caller::public()))?.status(status);
    Ok(reply.header("set-cookie", &call.server.cookies.remove(SESSION)))
}

async fn create_ticket(call: Call) -> HandlerResult {
    let ticket = call.api.service.issue_ticket(&call.caller.credential, required_bearer_token(&call)?);
    let console_url = call.server.options.loopback_console.as_ref().map(|console| console.url.clone());
    Reply::json(&LoginTicket { ticket, expires_in_s: TICKET_LIFETIME.as_secs(), console_url })
}

fn required_bearer_token(call: &Call) -> Result<String, Problem> {
    let token = authentication::bearer_token(&call.headers)?;
    token.map(str::to_owned).ok_or_else(|| {
        unauthenticated(
            "the request has no credential; send an API key or a token as \
        `Authorization: Bearer KEY`",
        )
    })
}

/// Handles `POST /v1/session/authorization`. Returns the provider's login page, and stores the
/// secrets of the pending login in a cookie for [`exchange_code`].
async fn begin_login(call: Call) -> HandlerResult {
    let LoginRequest { issuer } = call.json()?;
    let origin = call.header("origin").ok_or_else(|| {
        Problem::new(
            Code::MalformedRequest,
            "cannot start the login: missing \
            `Origin` header; log in from the web console",
        )
    })?;
    let _permit = admit(&call)?;
    let (url, pending) =
        call.server.providers.begin(find_provider(&call, &issuer).await?, format!("{origin}{CALLBACK}")).await?;
    let pending_login = URL_SAFE_NO_PAD.encode(serde_json::json!([issuer, pending]).to_string());
    let cookie = call.server.cookies.set(LOGIN, pending_login, &call.headers);
    Ok(Reply::json(&LoginPage { url })?.header("set-cookie", &cookie))
}

/// Exchanges an authorization code for an ID token, after checking that this browser started the
/// login.
async fn exchange_code(call: &Call, code: String, state: Option<String>) -> Result<String, Problem> {
    let cookie = call.server.cookies.get(LOGIN, &call.headers).and_then(|value| URL_SAFE_NO_PAD.decode(value).ok());
    let pending_login: Option<(String, PendingLogin)> = cookie.and_then(|json| serde_json::from_slice(&json).ok());
    let pending_login = pending_login.filter(|(_, pending)| Some(&pending.state) == state.as_ref());
    let (issuer, pending) = pending_login.ok_or_else(|| {
        unauthenticated(
            "the login has expired or was started in another browser; log \
        in again",
        )
    })?;
    let _permit = admit(call)?;
    let token = call.server.providers.finish(find_provider(call, &issuer).await?, pending, code).await;
    if token.as_ref().is_err_and(|problem| problem.code == Code::Unauthenticated) {
        call.server.admission.bans.record_bad_request(call.connection_info.client_address(), BanReason::Credential);
    }
    token
}

fn admit(call: &Call) -> Result<Permit, Problem> {
    call.server.providers.admit(&holder_key(&Caller::public(), Some(call.connection_info.client_address())))
}

async fn find_provider(call: &Call, name: &str) -> Result<LoginProvider, Problem> {
    let providers = call.api.service.call(&Arc::new(Caller::public()), ListLogins {}).await?;
    let matching = providers.issuers.into_iter().find(|provider| provider.name == name);
    matching.ok_or_else(|| Problem::new(Code::NotFound, "no identity provider with this name is configured for login"))
}
