//! Registers the admin token, and keeps the admin keys usable while the control group is down.
//!
//! An admin key is an API key with the role `root`. It is either an admin token from a node's
//! configuration or the result of rotating one. The cluster registers each configured token only
//! once, so a token that was revoked or rotated stays invalid although it is still configured. A
//! new token of a node that joined is revoked together with the credential that created its join
//! token.
//!
//! A node that restarts during an outage has no control state, but an operator must still be able to
//! inspect and resume the cluster. Each node therefore stores the digests of the admin keys on its
//! disk. They give access only to the routes in [`crate::runtime::api::is_served_without_contact`].

use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{Credential, CredentialMatch};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;

use crate::control::state::ControlCommandV1;
use crate::control::state::authors::Item;
use crate::control::state::config::Config;
use crate::control::state::credentials::{ADMIN_TOKEN_ID, caller_of, digest_of_key};
use crate::governance::auth::Auth;
use crate::replicas::control_sync::change::submit_change_as;
use crate::runtime::message::encoded;
use crate::runtime::state_file::StateFile;

const FILE: StateFile = StateFile { name: "admin-keys", kind: 112 };
/// Interval between attempts to register the admin token or to write the file.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The admin keys at one revision of the control state.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AdminKeys {
    /// The revision at which this node saw the keys change.
    revision: ControlRevision,
    keys: Vec<Credential>,
    /// The digests of all admin tokens that have ever been registered.
    registered_tokens: Vec<CredentialMatch>,
}

encoded!(AdminKeys);

impl AdminKeys {
    /// Adopts the admin keys of `config`, unless it is older. Returns `true` if they have changed.
    fn update(&mut self, config: &Config) -> bool {
        let keys: Vec<Credential> = config.credentials().admin_keys().cloned().collect();
        let registered_tokens: Vec<CredentialMatch> = config.credentials().admin_tokens().cloned().collect();
        let has_changed =
            config.revision() > self.revision && (keys != self.keys || registered_tokens != self.registered_tokens);
        if has_changed {
            *self = Self { revision: config.revision(), keys, registered_tokens };
        }
        has_changed
    }

    /// Returns the caller if `key` is a valid admin key, or if it is the `configured` admin token and
    /// that token is not registered yet.
    pub(super) fn identify(&self, key: &str, configured: Option<&CredentialMatch>, now_ns: u64) -> Option<Caller> {
        let digest = digest_of_key(key);
        if configured == Some(&digest) && !self.registered_tokens.contains(&digest) {
            return Some(Caller::root(ADMIN_TOKEN_ID));
        }
        self.keys.iter().find(|credential| credential.matcher == digest && credential.is_valid(now_ns)).map(caller_of)
    }
}

/// Fails with `not-ready` if `config` does not contain the `configured` admin token yet.
pub fn check_registered(config: &Config, configured: Option<&CredentialMatch>) -> Result<(), Problem> {
    if configured.is_none_or(|digest| config.credentials().admin_tokens().any(|registered| registered == digest)) {
        return Ok(());
    }
    Err(Problem::new(
        Code::NotReady,
        "the cluster has not registered the admin token yet; if this lasts, see the node's log",
    )
    .retry_after_ms(250))
}

/// Registers this node's admin token, unless the cluster already has a record of it.
pub async fn register_token(auth: Arc<Auth>) {
    let Some(digest) = &auth.control_cache.options.admin_token else { return };
    let mut has_warned = false;
    loop {
        if auth.control_cache.check_caught_up().is_ok() {
            let view = auth.control_cache.view();
            if check_registered(&view, Some(digest)).is_ok() {
                return;
            }
            if !has_warned && view.credentials().admin_tokens().any(|registered| registered != digest) {
                has_warned = true;
                tracing::warn!(
                    "adding a new admin token from listener.admin_token; earlier admin tokens stay valid until you \
                     revoke them with `nethical key revoke`"
                );
            }
            let author = view.authors().author_of(&Item::Node(auth.control_cache.options.node));
            match submit_change_as(&auth.control, &author, ControlCommandV1::AddAdminToken(digest.clone())).await {
                Ok(_) => {}
                Err(problem) if problem.code == Code::Forbidden => {
                    tracing::error!(
                        %problem,
                        "the cluster refuses a new admin token from this node, because the credential that added the \
                         node was revoked; remove listener.admin_token here, and set it on another node"
                    );
                    return;
                }
                Err(problem) => tracing::debug!(%problem, "failed to register the admin token; retrying"),
            }
        }
        auth.env.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Loads the admin keys from disk, and then stores them whenever they change. Runs until the node
/// stops.
pub async fn persist(auth: Arc<Auth>) {
    let mut keys = match FILE.read::<AdminKeys>(&*auth.env.disk).await {
        Ok(None) => AdminKeys::default(),
        Ok(Some(Ok(stored))) => stored,
        Ok(Some(Err(_))) | Err(_) => {
            tracing::warn!("ignoring the unreadable file state/{}", FILE.name);
            AdminKeys::default()
        }
    };

    let mut revisions = auth.control_cache.watch_revision();
    let mut is_stored = true;
    loop {
        let revision = *revisions.borrow_and_update();
        if keys.update(&auth.control_cache.view()) {
            is_stored = false;
        }
        *auth.admin_keys.lock() = Some(keys.clone());
        if !is_stored {
            is_stored = FILE.write(&*auth.env.disk, &keys).await.is_ok();
        }

        // After a failed write, retry even if the control state does not change.
        let changed = async { revisions.wait_for(|latest| *latest != revision).await.is_ok() };
        if is_stored {
            changed.await;
        } else {
            timeout(&*auth.env.clock, RETRY_INTERVAL, changed).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::Author;

    use super::*;
    use crate::control::state::signing_keys::EventPosition;
    use crate::control::state::{ChangeV1, ControlState};

    fn apply(state: &mut ControlState, command: ControlCommandV1) {
        state.apply(&ChangeV1 { now_ns: 1, author: Author::cluster(), command }, EventPosition::default());
    }

    #[test]
    fn a_configured_token_works_without_the_control_group_until_it_is_revoked() {
        let configured = digest_of_key("first");
        let accepts = |keys: &AdminKeys, key| keys.identify(key, Some(&configured), 2).is_some();
        let mut keys = AdminKeys::default();
        assert!(accepts(&keys, "first") && !accepts(&keys, "second"));

        let mut state = ControlState::default();
        apply(&mut state, ControlCommandV1::AddAdminToken(configured.clone()));
        apply(&mut state, ControlCommandV1::AddAdminToken(digest_of_key("second")));
        let before_revocation = state.clone();
        assert!(keys.update(&state));
        assert!(accepts(&keys, "first") && accepts(&keys, "second"));

        apply(&mut state, ControlCommandV1::RevokeCredential { id: ADMIN_TOKEN_ID.to_owned(), keep_children: false });
        assert!(keys.update(&state));
        assert!(!keys.update(&before_revocation), "a restarted node replays older revisions first");
        assert!(!accepts(&keys, "first") && accepts(&keys, "second"));
    }
}
