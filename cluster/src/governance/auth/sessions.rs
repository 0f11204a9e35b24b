//! Starts, authenticates and ends the web console's login sessions.
//!
//! Logins and logouts are changes to the control state ([`crate::control::state::sessions`]), so
//! they apply on every node and appear in the audit trail. During an outage of the control group, a
//! user can still log in to see the cluster's status. Such a session exists only in the memory of
//! one node, and is valid only for the routes in [`crate::runtime::api::is_served_without_contact`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::control::Author;
use nethical_protocol::sha256::Sha256;
use parking_lot::Mutex;

use nethical_audit::keys::{decrypt_secret, encrypt_secret};
use nethical_protocol::control::caller::{Caller, DEVELOPER, forbidden};
use nethical_protocol::error::Problem;

use crate::control::state::ControlCommandV1;
use crate::control::state::sessions::{SessionV1, Sessions};
use crate::control::state::view::ControlView;
use crate::governance::auth::Auth;
use crate::governance::auth::secrets::{check_valid, log_now_ns, random_id_and_secret};
use crate::governance::auth::tokens::unauthenticated;
use crate::replicas::control_sync::change::{await_revision, send_change};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Maximum age in seconds of a session that creates credentials. A stolen cookie could otherwise be
/// exchanged for access that outlasts the session.
const RECENT_LOGIN_S: u64 = 15 * 60;
/// Interval between attempts to commit a logout.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The logins and logouts that only this node knows of, because the control group was unreachable.
#[derive(Default)]
pub struct LocalSessions {
    logins: Mutex<Sessions>,
    pending_logouts: Mutex<BTreeSet<String>>,
}

/// Starts a session for `caller`, and returns its secret.
pub async fn start(auth: &Auth, caller: &Caller) -> Result<String, Problem> {
    let (id, random) = random_id_and_secret(auth);
    let secret = format!("{id}_{random}");
    // Each key encrypts one message, so the nonce can be constant.
    let encrypt = |token: &str| encrypt_secret(&token_key(&secret), 0, [0; 12], &id, token.as_bytes());
    let session = SessionV1 {
        encrypted_token: caller.token.as_ref().map(|token| encrypt(&token.text)).unwrap_or_default(),
        outlives_token: caller.token.as_ref().is_some_and(|token| token.is_from_login),
        digest: Sha256::digest(&secret),
        credential: caller.credential.clone(),
        tenant: caller.tenant.clone().unwrap_or_default(),
        since_ns: log_now_ns(auth),
        id,
    };

    // Without a current control state, the session exists only on this node.
    if auth.control_cache.view_for_admission().is_err() {
        auth.sessions.logins.lock().insert(&session);
        return Ok(secret);
    }
    let ack = send_change(&auth.control, &caller.author(), ControlCommandV1::StartSession(session)).await?;
    await_revision(&auth.control, ack.revision).await;
    Ok(secret)
}

/// Ends the session with this secret. Returns `true` once no node accepts the secret. Returns `false`
/// if some nodes may still accept it, in which case this node keeps trying in the background.
pub async fn end(auth: &Arc<Auth>, secret: &str) -> bool {
    let local = find_by_secret(auth, &auth.sessions.logins.lock(), secret);
    if let Some(session) = local {
        auth.sessions.logins.lock().remove(&session.id);
        return true;
    }

    let is_view_current = auth.control_cache.view_for_admission().is_ok();
    let Some(session) = find_by_secret(auth, auth.control_cache.view().sessions(), secret) else {
        // An outdated view may be missing a session that other nodes accept.
        return is_view_current;
    };
    let is_first_logout = auth.sessions.pending_logouts.lock().insert(session.id.clone());
    if !is_first_logout {
        return false;
    }

    // The task continues if the browser disconnects.
    let (done, done_receiver) = tokio::sync::oneshot::channel();
    let task_auth = auth.clone();
    auth.env.scope.spawn(async move {
        commit_logout(&task_auth, &session).await;
        task_auth.sessions.pending_logouts.lock().remove(&session.id);
        let _ = done.send(());
    });
    let wait = if is_view_current { REQUEST_TIMEOUT } else { Duration::ZERO };
    nethical_env::timeout(&*auth.env.clock, wait, done_receiver).await.is_some_and(|done| done.is_ok())
}

/// Submits a logout until it is acknowledged, however long that takes.
async fn commit_logout(auth: &Auth, session: &SessionV1) {
    let author = Author { credential: session.credential.clone(), is_cluster_wide: session.tenant.is_empty() };
    loop {
        let command = ControlCommandV1::EndSession(session.id.clone());
        match send_change(&auth.control, &author, command).await {
            Ok(ack) if !ack.is_pending() => return,
            _ => auth.env.clock.sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Returns the caller that the secret of a replicated session identifies.
pub(super) fn identify(auth: &Auth, view: &ControlView, secret: &str) -> Result<Caller, Problem> {
    let session = find_by_secret(auth, view.sessions(), secret).filter(|session| !is_logout_pending(auth, &session.id));
    caller_of(auth, view, &*session.ok_or_else(session_ended_error)?, secret)
}

/// Returns the caller that the secret of a session in this node's memory identifies.
pub(super) fn identify_local(auth: &Auth, view: &ControlView, secret: &str) -> Option<Caller> {
    let session = find_by_secret(auth, &auth.sessions.logins.lock(), secret)?;
    caller_of(auth, view, &session, secret).ok()
}

/// Returns the session with this id. Fails if it has ended or expired.
pub(super) fn get_valid(auth: &Auth, view: &ControlView, id: &str) -> Result<Arc<SessionV1>, Problem> {
    let session = view.sessions().get(id, log_now_ns(auth));
    session.filter(|_| !is_logout_pending(auth, id)).cloned().ok_or_else(session_ended_error)
}

/// Fails if `caller` uses a session that is too old to create credentials.
pub(crate) fn check_recent_login(auth: &Auth, caller: &Caller) -> Result<(), Problem> {
    let Some(id) = &caller.session else { return Ok(()) };
    if get_valid(auth, &auth.control_cache.view(), id)?.age_s(log_now_ns(auth)) <= RECENT_LOGIN_S {
        return Ok(());
    }
    let minutes = RECENT_LOGIN_S / 60;
    Err(forbidden(format!("granting access requires a login within the last {minutes} minutes; log out and in again")))
}

fn find_by_secret(auth: &Auth, sessions: &Sessions, secret: &str) -> Option<Arc<SessionV1>> {
    let (id, _) = secret.split_once('_')?;
    let digest = Sha256::digest(secret);
    sessions.get(id, log_now_ns(auth)).filter(|session| session.digest == digest).cloned()
}

/// Authenticates the credential that started a session again, which is the development credential,
/// an API key or an OIDC token. The token is stored encrypted with the session's `secret`.
fn caller_of(auth: &Auth, view: &ControlView, session: &SessionV1, secret: &str) -> Result<Caller, Problem> {
    let caller = if session.credential == DEVELOPER {
        Caller::root(DEVELOPER)
    } else if session.encrypted_token.is_empty() {
        crate::control::state::credentials::caller_of(check_valid(
            auth,
            view,
            view.credentials().get(&session.credential),
        )?)
    } else {
        let token = decrypt_secret(&token_key(secret), &session.id, &session.encrypted_token)
            .ok_or_else(session_ended_error)?;
        let until_ns = session.outlives_token.then(|| session.until_ns());
        auth.tokens.verify(view, &*auth.env.clock, &String::from_utf8_lossy(&token), until_ns)?
    };
    Ok(Caller { session: Some(session.id.clone()), ..caller })
}

fn is_logout_pending(auth: &Auth, id: &str) -> bool {
    auth.sessions.pending_logouts.lock().contains(id)
}

/// Derives the key that encrypts a session's OIDC token. It differs from the stored digest.
fn token_key(secret: &str) -> [u8; 32] {
    Sha256::new().chain_update("nethical session token\n").chain_update(secret).finalize()
}

fn session_ended_error() -> Problem {
    unauthenticated("the login session has ended; log in again")
}
