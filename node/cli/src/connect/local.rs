//! Finds the endpoints and admin tokens of the current user's local clusters. There are two kinds:
//! the development clusters that `nethical dev` starts, and the single node that
//! `nethical hook install` creates, which is called the *laptop node*.
//!
//! Each admin token is stored only in its cluster's data directory. The index file `clusters.json`,
//! which is next to the stored logins, lists only the directories and their endpoints.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::connect::{person, session};
use crate::files::replace_durably;
use crate::output::{Exit, remark, stop};

/// The HTTP endpoint of the first node of `nethical dev`.
pub const DEV_ENDPOINT: &str = "http://127.0.0.1:8001";
/// The HTTP endpoint of the laptop node, the single node that `nethical hook install` creates.
pub const LAPTOP_ENDPOINT: &str = "http://127.0.0.1:8601";
/// The name of the file in a cluster's directory that contains the admin token.
pub const TOKEN_FILE: &str = "admin-token";
/// The name of the index file that lists the development clusters.
const FILE: &str = "clusters.json";
/// The timeout for connecting to a loopback address.
const CONNECT_WAIT: Duration = Duration::from_millis(200);

/// A development cluster started by `nethical dev`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevelopmentCluster {
    /// The absolute path of the cluster's data directory.
    pub data: PathBuf,
    /// The HTTP endpoints of the cluster's nodes, as `http://127.0.0.1:port`.
    pub servers: Vec<String>,
    /// Whether the cluster has only ever been started by coding agents, for example in their tests.
    /// Coding agents are allowed to modify such a cluster.
    is_agents_own: bool,
}

/// Returns the laptop node's directory, which is inside the platform's standard directory for
/// application data.
///
/// # Errors
/// Fails with exit code 2 if neither `$XDG_DATA_HOME` nor `$HOME` is set.
pub fn laptop_directory() -> anyhow::Result<PathBuf> {
    let usual = if cfg!(target_os = "macos") { "Library/Application Support" } else { ".local/share" };
    let given = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = given("XDG_DATA_HOME").or_else(|| given("HOME").map(|home| home.join(usual)));
    let hint = "cannot find the data directory: set HOME or XDG_DATA_HOME";
    Ok(directory.ok_or_else(|| stop(Exit::Usage, hint))?.join("nethical").join("laptop"))
}

/// Returns `true` if the laptop node has been created, whether or not it is running.
pub fn has_laptop_node() -> bool {
    laptop_directory().is_ok_and(|directory| directory.join(TOKEN_FILE).exists())
}

/// Returns `true` if any process accepts TCP connections at `endpoint`, which has the form
/// `http://IP:PORT`.
pub fn is_listening(endpoint: &str) -> bool {
    let address = endpoint.trim_start_matches("http://").parse::<SocketAddr>();
    address.is_ok_and(|address| TcpStream::connect_timeout(&address, CONNECT_WAIT).is_ok())
}

/// Returns the endpoint to use when the user specifies none. This is the laptop node if it exists
/// and `nethical dev` is not running. Otherwise it is the `nethical dev` endpoint.
pub fn default_endpoint() -> &'static str {
    static NOTICE_PRINTED: Once = Once::new();
    match (has_laptop_node(), running_development_cluster()) {
        (true, None) => return LAPTOP_ENDPOINT,
        (true, Some(_)) => NOTICE_PRINTED.call_once(|| {
            remark(&format!(
                "connecting to the `nethical dev` cluster; to use the node that `nethical hook install` started, add \
                --endpoint {LAPTOP_ENDPOINT}"
            ))
        }),
        (false, _) => {}
    }
    DEV_ENDPOINT
}

/// Returns the user's development cluster on the default ports, if it is running.
pub fn running_development_cluster() -> Option<DevelopmentCluster> {
    development_cluster(DEV_ENDPOINT).filter(|_| is_listening(DEV_ENDPOINT))
}

/// Returns the development clusters whose directories still exist. A corrupt index file is treated
/// as empty, because it is rewritten the next time a cluster starts.
fn load() -> Vec<DevelopmentCluster> {
    let text = session::directory().ok().and_then(|directory| std::fs::read_to_string(directory.join(FILE)).ok());
    let mut clusters: Vec<DevelopmentCluster> = serde_json::from_str(&text.unwrap_or_default()).unwrap_or_default();
    clusters.retain(|cluster| cluster.data.join(TOKEN_FILE).exists());
    clusters
}

/// Returns the development cluster that most recently used the endpoint `server`.
pub fn development_cluster(server: &str) -> Option<DevelopmentCluster> {
    let server = numeric(server);
    load().into_iter().find(|cluster| cluster.servers.contains(&server))
}

fn numeric(server: &str) -> String {
    server.replace("://localhost:", "://127.0.0.1:")
}

/// Records the endpoints of a development cluster in the index file. `data` is the absolute path of
/// the cluster's directory.
///
/// # Errors
/// Fails if the user's configuration directory cannot be written.
pub fn remember(data: &Path, servers: Vec<String>) -> anyhow::Result<()> {
    let _lock = session::lock()?;
    let new = DevelopmentCluster { data: data.to_owned(), servers, is_agents_own: person::coding_agent().is_some() };
    let path = session::directory()?.join(FILE);
    let text = serde_json::to_string_pretty(&with(load(), new))?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))
}

/// Adds `new` to the list and removes its endpoints from all other clusters.
fn with(mut clusters: Vec<DevelopmentCluster>, mut new: DevelopmentCluster) -> Vec<DevelopmentCluster> {
    new.is_agents_own &= clusters.iter().all(|old| old.data != new.data || old.is_agents_own);
    clusters.retain(|old| old.data != new.data);
    for old in &mut clusters {
        old.servers.retain(|server| !new.servers.contains(server));
    }
    clusters.push(new);
    clusters
}

/// Reads the admin token from a cluster's directory.
pub fn token_in(data: &Path) -> Option<String> {
    Some(std::fs::read_to_string(data.join(TOKEN_FILE)).ok()?.trim().to_owned())
}

/// Returns the user's stored credential for a node: the SSO token if the user is logged in, or else
/// the admin token of a local cluster.
///
/// `change` describes the request if it modifies state. If a coding agent runs the command, such a
/// request gets no credential. The only exception is a development cluster that only coding agents
/// have started. Before using the laptop node's admin token for a change, this function also asks
/// the user to confirm on the terminal. If it withholds the credential, it prints the reason, and
/// the node then refuses the request.
pub async fn stored_credential(server: &str, change: Option<&str>) -> Option<String> {
    let (token, is_agents_own, needs_confirmation) = match session::token_for(server).await {
        Some(token) => (token, false, false),
        None if numeric(server) == LAPTOP_ENDPOINT && has_laptop_node() => {
            (token_in(&laptop_directory().ok()?)?, false, true)
        }
        None => {
            let cluster = development_cluster(server)?;
            (token_in(&cluster.data)?, cluster.is_agents_own, false)
        }
    };
    let Some(change) = change else { return Some(token) };
    if !is_agents_own && let Some(sign) = person::coding_agent() {
        remark(&format!("this command was started by a coding agent ({sign}); only a person may make this change"));
        return None;
    }
    if needs_confirmation
        && !person::confirms(&format!(
            "{change} affects the rules that apply to your coding agents. \
        Continue?"
        ))
    {
        remark("this change must be confirmed interactively in a terminal");
        return None;
    }
    Some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(data: &str, servers: &[&str], is_agents_own: bool) -> DevelopmentCluster {
        DevelopmentCluster {
            data: data.into(),
            servers: servers.iter().map(|&one| one.into()).collect(),
            is_agents_own,
        }
    }

    #[test]
    fn an_address_belongs_to_the_cluster_that_had_it_last() {
        let both = with(vec![cluster("/a", &["1", "2"], false)], cluster("/b", &["1"], false));
        assert_eq!(both, [cluster("/a", &["2"], false), cluster("/b", &["1"], false)]);
    }

    #[test]
    fn an_agent_that_restarts_a_persons_cluster_does_not_own_it() {
        let restarted = |was_its_own| with(vec![cluster("/a", &["1"], was_its_own)], cluster("/a", &["1"], true));
        assert_eq!(restarted(false), [cluster("/a", &["1"], false)]);
        assert_eq!(restarted(true), [cluster("/a", &["1"], true)]);
    }
}
