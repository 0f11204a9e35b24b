//! Stores the user's SSO tokens in a file that only the user can read, and refreshes them when they
//! expire.
//!
//! A token is sent only to the nodes of the cluster that the user logged in to. A file lock
//! prevents two commands from refreshing a token concurrently, because some identity providers
//! treat the reuse of a refresh token as theft.

use std::fs::OpenOptions;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use oauth2::TokenResponse;
use serde::{Deserialize, Serialize};

use crate::connect::layout::config_directory;
use crate::connect::provider::{Provider, Tokens};
use crate::files::{FileLock, read_text_if_exists, replace_durably};
use crate::output::eprint_line;
use crate::time_args::now_ns;

/// The name of the file that stores the logins.
const LOGINS_FILE: &str = "logins.json";
/// A token is refreshed when it expires within this many seconds.
const REFRESH_MARGIN_S: u64 = 30;

/// A stored SSO login for one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The endpoints that the token may be sent to, as `http://host:port`.
    pub servers: Vec<String>,
    /// The issuer URL of the identity provider.
    pub issuer: String,
    /// The OAuth client id that was used to log in.
    pub client_id: String,
    /// The ID token, which is sent to nodes as the credential.
    pub token: String,
    /// The refresh token, if the identity provider issued one.
    pub refresh: Option<String>,
}

impl Login {
    /// Builds a login from an identity provider's token response. Fails if the response has no ID
    /// token.
    pub fn from_tokens(servers: Vec<String>, issuer: &str, client_id: &str, tokens: &Tokens) -> anyhow::Result<Self> {
        let token = tokens.extra_fields().id_token.clone();
        let token = token.context("the identity provider returned no ID token; enable the `openid` scope")?;
        let refresh = tokens.refresh_token().map(|refresh| refresh.secret().clone());
        Ok(Self { servers, issuer: issuer.to_owned(), client_id: client_id.to_owned(), token, refresh })
    }

    /// Returns the token's expiry time (`exp` claim) in seconds since the Unix epoch, or 0 if the
    /// claim is missing.
    fn expires_s(&self) -> u64 {
        let payload = self.token.split('.').nth(1).unwrap_or_default();
        let claims = BASE64_URL_SAFE_NO_PAD.decode(payload).unwrap_or_default();
        let claims: serde_json::Value = serde_json::from_slice(&claims).unwrap_or_default();
        claims["exp"].as_f64().map_or(0, |expiry| expiry as u64)
    }

    fn is_valid_for(&self, duration_s: u64) -> bool {
        now_ns() / 1_000_000_000 + duration_s < self.expires_s()
    }

    fn covers(&self, server: &str) -> bool {
        self.servers.iter().any(|listed| listed == server)
    }
}

fn load() -> anyhow::Result<Vec<Login>> {
    let path = config_directory()?.join(LOGINS_FILE);
    let Some(text) = read_text_if_exists(&path)? else { return Ok(Vec::new()) };
    serde_json::from_str(&text).with_context(|| format!("{} is corrupt; delete it and log in again", path.display()))
}

/// Loads the logins, applies `change` and writes them back. The caller must hold the lock returned
/// by [`lock`].
fn update_logins<T>(change: impl FnOnce(&mut Vec<Login>) -> T) -> anyhow::Result<T> {
    let mut logins = load()?;
    let result = change(&mut logins);
    let path = config_directory()?.join(LOGINS_FILE);
    let text = serde_json::to_string_pretty(&logins)?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))?;
    Ok(result)
}

/// Takes an exclusive lock on the files in [`config_directory`], creating the directory if necessary.
/// Blocks until the lock is available.
pub fn lock() -> anyhow::Result<FileLock> {
    let directory = config_directory()?;
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.with_context(|| format!("creating {}", directory.display()))?;
    let path = directory.join("logins.lock");
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("opening {}", path.display()))?;
    FileLock::acquire(file).with_context(|| format!("locking {}", path.display()))
}

/// Stores a login, replacing earlier logins for the same nodes. Returns the path of the logins
/// file.
pub fn save(login: Login) -> anyhow::Result<PathBuf> {
    let _lock = lock()?;
    update_logins(|logins| {
        for other in logins.iter_mut() {
            other.servers.retain(|server| !login.servers.contains(server));
        }
        logins.retain(|other| !other.servers.is_empty());
        logins.push(login);
    })?;
    Ok(config_directory()?.join(LOGINS_FILE))
}

/// Removes and returns the stored login for a node.
pub fn remove(server: &str) -> anyhow::Result<Option<Login>> {
    let _lock = lock()?;
    update_logins(|logins| {
        let position = logins.iter().position(|login| login.covers(server))?;
        Some(logins.remove(position))
    })
}

/// Returns the stored token for a node, refreshing it if necessary.
///
/// Returns `None` if the user is not logged in there. If the token has expired and cannot be
/// refreshed, this function prints a message and returns `None`, and the command continues without
/// the token.
pub async fn token_for(server: &str) -> Option<String> {
    let stored = match load() {
        Ok(logins) => logins.into_iter().find(|login| login.covers(server))?,
        Err(error) => {
            eprint_line(&format!("cannot read the stored logins: {error:#}"));
            return None;
        }
    };
    if stored.is_valid_for(REFRESH_MARGIN_S) {
        return Some(stored.token);
    }
    match refresh_login(server).await {
        Ok(token) => Some(token),
        Err(_) if stored.is_valid_for(0) => Some(stored.token),
        Err(error) => {
            eprint_line(&format!("your login at {server} has expired ({error:#}); run `nethical auth login` again"));
            None
        }
    }
}

/// Renews the stored login for a node under the file lock, and returns its new token.
async fn refresh_login(server: &str) -> anyhow::Result<String> {
    let _lock = tokio::task::spawn_blocking(lock).await??;
    let old = load()?.into_iter().find(|login| login.covers(server)).context(
        "another `nethical` command logged you \
        out",
    )?;
    // Another command may have refreshed the token while this one waited for the lock.
    if old.is_valid_for(REFRESH_MARGIN_S) {
        return Ok(old.token);
    }

    let refresh = old.refresh.as_ref().context("the stored login has no refresh token to renew it with")?;
    let tokens = Provider::discover(&old.issuer, &old.client_id).await?.refresh_tokens(refresh).await?;
    let new = Login::from_tokens(old.servers.clone(), &old.issuer, &old.client_id, &tokens)?;
    // Identity providers that do not rotate refresh tokens return none, so keep the old refresh
    // token in that case.
    let new = Login { refresh: new.refresh.or_else(|| old.refresh.clone()), ..new };
    let token = new.token.clone();
    update_logins(|logins| logins.iter_mut().filter(|login| **login == old).for_each(|login| *login = new.clone()))?;
    Ok(token)
}
