//! Logs browsers in and out: by a key, by a link that works once, or by OpenID Connect.
//!
//! The node runs the authorization code flow itself, because a page on plain HTTP has no
//! `crypto.subtle`, and so that scripts never hold a token.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use nethical_cli::connect::provider::PendingLogin;
use nethical_cluster::auth::tickets::TICKET_LIFETIME;
use nethical_protocol::api::{ListLogins, LoginProvider, WhoAmI};
use nethical_protocol::control::caller::{Caller, Permission};
use nethical_protocol::error::{Code, Problem};

use super::authentication;
use super::call::{Call, Handled, Reply};
use super::cookies::{LOGIN, SESSION};
use super::endpoint::endpoints;
use crate::server::admission::bans::BanReason;
use crate::server::admission::fair_share::{Permit, holder_of};

/// The console's page to which issuers send the browser back.
const CALLBACK: &str = "/login/callback";

endpoints! {
    "administration";

    /// Log a browser in, with the key in `Authorization`, a link's ticket or an issuer's code.
    ///
    /// The cookie counts on every node for twelve hours, and ends earlier with its credential. With it,
    /// personal data in actions is masked, and no action can be submitted.
    CreateSession: POST "/v1/session" OptionalJson, Open => create,
        |description| { description.body::<SessionRequest>().json::<WhoAmI>(200, "Logged in."); };

    /// Log a browser out. The credential itself stays valid.
    DeleteSession: DELETE "/v1/session" None, Open => delete,
        |description| { description.json::<WhoAmI>(200, "Logged out."); };

    /// Make a ticket with which one browser can log in as the caller, once.
    ///
    /// The link is `/login#TICKET` at any node. A session cannot make one.
    CreateLoginTicket: POST "/v1/session/ticket" None, Read => ticket,
        |description| { description.json::<LoginTicket>(200, "The ticket."); };

    /// Begin a login at an issuer.
    ///
    /// The issuer sends the browser back to `/login/callback` at the origin of this request.
    BeginLogin: POST "/v1/session/authorization" Json, Open => begin,
        |description| { description.body::<LoginRequest>().json::<LoginPage>(200, "The issuer's page."); };
}

#[derive(Default, Deserialize, ToSchema)]
struct SessionRequest {
    /// The ticket of a link.
    ticket: Option<String>,
    /// The code with which the issuer has sent the browser back.
    code: Option<String>,
    /// The state that came with the code.
    state: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct LoginTicket {
    /// The ticket. It is as secret as the credential until it is used.
    ticket: String,
    /// Seconds for which it counts.
    expires_in_s: u64,
}

#[derive(Deserialize, ToSchema)]
struct LoginRequest {
    /// The issuer's short name.
    issuer: String,
}

#[derive(Serialize, ToSchema)]
struct LoginPage {
    /// The address to which the browser goes next.
    url: String,
}

fn refused(why: &str) -> Problem {
    Problem::new(Code::Unauthenticated, why)
}

async fn create(call: Call) -> Handled {
    let request: SessionRequest = if call.body.trim().is_empty() { SessionRequest::default() } else { call.json()? };
    let credential = match request {
        SessionRequest { ticket: Some(ticket), .. } => call.api.service.redeem_ticket(&ticket).await?,
        SessionRequest { code: Some(code), state, .. } => token_for(&call, code, state).await?,
        _ => presented(&call)?,
    };
    let caller = authentication::at_login(&call.server, &credential).await?;
    caller.check(Permission::Read)?;
    let cookie = call.server.cookies.set(SESSION, &credential, &call.headers)?;
    Ok(Reply::json(&WhoAmI::from(&caller))?.header("set-cookie", &cookie))
}

async fn delete(call: Call) -> Handled {
    Ok(Reply::json(&WhoAmI::from(&Caller::public()))?.header("set-cookie", &call.server.cookies.remove(SESSION)))
}

async fn ticket(call: Call) -> Handled {
    let ticket = call.api.service.issue_ticket(&call.caller.credential, presented(&call)?);
    Reply::json(&LoginTicket { ticket, expires_in_s: TICKET_LIFETIME.as_secs() })
}

fn presented(call: &Call) -> Result<String, Problem> {
    let given = authentication::presented(&call.headers)?;
    given.map(str::to_owned).ok_or_else(|| refused("send a key or a token as `Authorization: Bearer KEY`"))
}

async fn begin(call: Call) -> Handled {
    let LoginRequest { issuer } = call.json()?;
    let origin = call.header("origin").ok_or_else(|| Problem::new(Code::MalformedRequest, "`Origin` is missing"))?;
    let _permit = admit(&call)?;
    let (url, pending) =
        call.server.providers.begin(offer(&call, &issuer).await?, format!("{origin}{CALLBACK}")).await?;
    let cookie = call.server.cookies.set(LOGIN, &(issuer, pending), &call.headers)?;
    Ok(Reply::json(&LoginPage { url })?.header("set-cookie", &cookie))
}

/// Returns the ID token for a code, if this browser has begun the login.
async fn token_for(call: &Call, code: String, state: Option<String>) -> Result<String, Problem> {
    let begun: Option<(String, PendingLogin)> = call.server.cookies.get(LOGIN, &call.headers);
    let begun = begun.filter(|(_, pending)| Some(&pending.state) == state.as_ref());
    let (issuer, pending) = begun.ok_or_else(|| refused("this browser has not begun the login, or too long ago"))?;
    let _permit = admit(call)?;
    let token = call.server.providers.finish(offer(call, &issuer).await?, pending, code).await;
    if token.as_ref().is_err_and(|problem| problem.code == Code::Unauthenticated) {
        call.server.admission.bans.count(call.link.address.ip(), BanReason::Credential);
    }
    token
}

fn admit(call: &Call) -> Result<Permit, Problem> {
    call.server.providers.admit(&holder_of(&Caller::public(), Some(call.link.address.ip())))
}

async fn offer(call: &Call, name: &str) -> Result<LoginProvider, Problem> {
    let offers = call.api.service.call(&Arc::new(Caller::public()), ListLogins {}).await?;
    let found = offers.issuers.into_iter().find(|offer| offer.name == name);
    found.ok_or_else(|| Problem::new(Code::NotFound, "nobody can log in at an issuer of this name"))
}
