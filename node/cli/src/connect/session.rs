//! Logins of this machine's user: tokens in a file that only the user may read, renewed when they
//! end.
//!
//! A token is sent only to the nodes at which it was got. Two commands never renew it at once,
//! since some issuers take a second use for a theft.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use oauth2::TokenResponse;
use serde::{Deserialize, Serialize};

use crate::connect::provider::{Provider, Tokens};
use crate::files::{read_text_if_exists, replace_durably};
use crate::output::{Exit, remark, stop};
use crate::when::now_ns;

/// Name of the file with the logins.
const FILE: &str = "logins.json";
/// Time before a token's end from which it is renewed, in seconds.
const EARLY_S: u64 = 30;

/// A login at some nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Addresses of the nodes, as `http://host:port`.
    pub servers: Vec<String>,
    /// Address of the issuer.
    pub issuer: String,
    /// Client under which the user has logged in.
    pub client_id: String,
    /// The token that nodes get.
    pub token: String,
    /// The token that renews it. Absent if the issuer gave none.
    pub refresh: Option<String>,
}

impl Login {
    /// Returns a login with the tokens of an issuer's answer.
    pub fn of(servers: Vec<String>, issuer: &str, client_id: &str, tokens: &Tokens) -> anyhow::Result<Self> {
        let token = tokens.extra_fields().id_token.clone();
        let token = token.context("the issuer gave no ID token; does its client know the scope `openid`?")?;
        let refresh = tokens.refresh_token().map(|refresh| refresh.secret().clone());
        Ok(Self { servers, issuer: issuer.to_owned(), client_id: client_id.to_owned(), token, refresh })
    }

    /// Returns the end of the token in seconds since 1970; 0 if it says none.
    fn ends_s(&self) -> u64 {
        let payload = self.token.split('.').nth(1).unwrap_or_default();
        let claims = BASE64_URL_SAFE_NO_PAD.decode(payload).unwrap_or_default();
        let claims: serde_json::Value = serde_json::from_slice(&claims).unwrap_or_default();
        claims["exp"].as_f64().map_or(0, |end| end as u64)
    }

    fn is_valid_for(&self, for_s: u64) -> bool {
        now_ns() / 1_000_000_000 + for_s < self.ends_s()
    }

    fn is_at(&self, server: &str) -> bool {
        self.servers.iter().any(|own| own == server)
    }
}

/// Returns the directory of the command line's settings.
pub fn directory() -> anyhow::Result<PathBuf> {
    let given = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = given("XDG_CONFIG_HOME").or_else(|| given("HOME").map(|home| home.join(".config")));
    let hint = "set HOME or XDG_CONFIG_HOME to the directory for settings";
    Ok(directory.ok_or_else(|| stop(Exit::Usage, hint))?.join("nethical"))
}

fn load() -> anyhow::Result<Vec<Login>> {
    let path = directory()?.join(FILE);
    let Some(text) = read_text_if_exists(&path)? else { return Ok(Vec::new()) };
    serde_json::from_str(&text).with_context(|| format!("{} is damaged; remove it", path.display()))
}

/// Changes the logins while no other command does.
fn change<T>(change: impl FnOnce(&mut Vec<Login>) -> T) -> anyhow::Result<T> {
    let mut logins = load()?;
    let changed = change(&mut logins);
    let path = directory()?.join(FILE);
    let text = serde_json::to_string_pretty(&logins)?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))?;
    Ok(changed)
}

/// Waits until no other command changes the files in [`directory`], which it creates. The lock ends
/// with the returned file.
pub fn lock() -> anyhow::Result<File> {
    let directory = directory()?;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    made.with_context(|| format!("making {}", directory.display()))?;
    let path = directory.join("logins.lock");
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("opening {}", path.display()))?;
    file.lock().with_context(|| format!("locking {}", path.display()))?;
    Ok(file)
}

/// Keeps a login, in place of earlier ones at the same nodes. Returns the file.
pub fn save(login: Login) -> anyhow::Result<PathBuf> {
    let _lock = lock()?;
    change(|logins| {
        for other in logins.iter_mut() {
            other.servers.retain(|server| !login.servers.contains(server));
        }
        logins.retain(|other| !other.servers.is_empty());
        logins.push(login);
    })?;
    Ok(directory()?.join(FILE))
}

/// Forgets the login at a node, and returns it.
pub fn forget(server: &str) -> anyhow::Result<Option<Login>> {
    let _lock = lock()?;
    change(|logins| {
        let position = logins.iter().position(|login| login.is_at(server))?;
        Some(logins.remove(position))
    })
}

/// Returns the token for a node; none if nobody is logged in there. A login that has ended is said
/// to have ended, and the command goes on without it.
pub async fn token_for(server: &str) -> Option<String> {
    let found = match load() {
        Ok(logins) => logins.into_iter().find(|login| login.is_at(server))?,
        Err(error) => {
            remark(&format!("the logins cannot be used: {error:#}"));
            return None;
        }
    };
    if found.is_valid_for(EARLY_S) {
        return Some(found.token);
    }
    match renewed(server).await {
        Ok(token) => Some(token),
        Err(_) if found.is_valid_for(0) => Some(found.token),
        Err(error) => {
            remark(&format!("your login at {server} has ended ({error:#}); log in again with `nethical auth login`"));
            None
        }
    }
}

async fn renewed(server: &str) -> anyhow::Result<String> {
    let _lock = tokio::task::spawn_blocking(lock).await??;
    let old = load()?.into_iter().find(|login| login.is_at(server)).context("it was ended by another command")?;
    if old.is_valid_for(EARLY_S) {
        return Ok(old.token);
    }
    let refresh = old.refresh.as_ref().context("its issuer does not renew it")?;
    let tokens = Provider::discover(&old.issuer, &old.client_id).await?.renew(refresh).await?;
    let new = Login::of(old.servers.clone(), &old.issuer, &old.client_id, &tokens)?;
    // An issuer may let the old one stand.
    let new = Login { refresh: new.refresh.or_else(|| old.refresh.clone()), ..new };
    let token = new.token.clone();
    change(|logins| logins.iter_mut().filter(|login| **login == old).for_each(|login| *login = new.clone()))?;
    Ok(token)
}
