//! The clusters of this machine's user: those of `nethical dev`, and the laptop node of `nethical
//! hook install`. Commands find their endpoints and their administrator's token here.
//!
//! A token stays in its cluster's directory. `clusters.json`, beside the logins, only names the
//! directories and their listeners.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::connect::{person, session};
use crate::files::replace_durably;
use crate::output::{Exit, remark, stop};

/// The HTTP listener of the first node of `nethical dev`.
pub const DEV_ENDPOINT: &str = "http://127.0.0.1:8001";
/// The HTTP listener of the laptop node.
pub const LAPTOP_ENDPOINT: &str = "http://127.0.0.1:8601";
/// File in a cluster's directory with the administrator's token.
pub const TOKEN_FILE: &str = "admin-token";
/// File with the development clusters.
const FILE: &str = "clusters.json";
/// Time limit for a connection over loopback.
const CONNECT_WAIT: Duration = Duration::from_millis(200);

/// A cluster that `nethical dev` has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevelopmentCluster {
    /// Absolute path of its directory.
    pub data: PathBuf,
    /// Addresses of its nodes, as `http://127.0.0.1:port`.
    pub servers: Vec<String>,
    /// True if only coding agents have ever started it, as their tests do. They may change it then.
    is_agents_own: bool,
}

/// Returns the directory of the laptop node, in the platform's usual place for a program's data.
///
/// # Errors
/// Fails with exit code 2 if the user has no home directory.
pub fn laptop_directory() -> anyhow::Result<PathBuf> {
    let usual = if cfg!(target_os = "macos") { "Library/Application Support" } else { ".local/share" };
    let given = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = given("XDG_DATA_HOME").or_else(|| given("HOME").map(|home| home.join(usual)));
    let hint = "set HOME or XDG_DATA_HOME to the directory for data";
    Ok(directory.ok_or_else(|| stop(Exit::Usage, hint))?.join("nethical").join("laptop"))
}

/// True if the laptop node has been created. It need not run.
pub fn has_laptop_node() -> bool {
    laptop_directory().is_ok_and(|directory| directory.join(TOKEN_FILE).exists())
}

/// True if some program listens at an endpoint of the form `http://IP:PORT`.
pub fn is_listening(endpoint: &str) -> bool {
    let address = endpoint.trim_start_matches("http://").parse::<SocketAddr>();
    address.is_ok_and(|address| TcpStream::connect_timeout(&address, CONNECT_WAIT).is_ok())
}

/// Returns the endpoint of commands that name none: that of `nethical dev`, unless it does not run
/// and there is a laptop node.
pub fn default_endpoint() -> &'static str {
    static TOLD: Once = Once::new();
    match (has_laptop_node(), running_development_cluster()) {
        (true, None) => return LAPTOP_ENDPOINT,
        (true, Some(_)) => TOLD.call_once(|| {
            remark(&format!("asking `nethical dev`; for your hooks' node, add --endpoint {LAPTOP_ENDPOINT}"))
        }),
        (false, _) => {}
    }
    DEV_ENDPOINT
}

/// Returns the user's development cluster on the default ports, if it runs.
pub fn running_development_cluster() -> Option<DevelopmentCluster> {
    development_cluster(DEV_ENDPOINT).filter(|_| is_listening(DEV_ENDPOINT))
}

/// Returns the development clusters whose directories still exist. The file is only an index, which
/// the next start of a cluster writes again, so a damaged one counts as empty.
fn load() -> Vec<DevelopmentCluster> {
    let text = session::directory().ok().and_then(|directory| std::fs::read_to_string(directory.join(FILE)).ok());
    let mut clusters: Vec<DevelopmentCluster> = serde_json::from_str(&text.unwrap_or_default()).unwrap_or_default();
    clusters.retain(|cluster| cluster.data.join(TOKEN_FILE).exists());
    clusters
}

/// Returns the development cluster that last had a node at this address.
pub fn development_cluster(server: &str) -> Option<DevelopmentCluster> {
    let server = numeric(server);
    load().into_iter().find(|cluster| cluster.servers.contains(&server))
}

fn numeric(server: &str) -> String {
    server.replace("://localhost:", "://127.0.0.1:")
}

/// Records the listeners of the development cluster in the absolute directory `data`.
///
/// # Errors
/// Fails if the user's settings cannot be written.
pub fn remember(data: &Path, servers: Vec<String>) -> anyhow::Result<()> {
    let _lock = session::lock()?;
    let new = DevelopmentCluster { data: data.to_owned(), servers, is_agents_own: person::coding_agent().is_some() };
    let path = session::directory()?.join(FILE);
    let text = serde_json::to_string_pretty(&with(load(), new))?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))
}

/// Adds a cluster, which takes its addresses from all others.
fn with(mut clusters: Vec<DevelopmentCluster>, mut new: DevelopmentCluster) -> Vec<DevelopmentCluster> {
    new.is_agents_own &= clusters.iter().all(|old| old.data != new.data || old.is_agents_own);
    clusters.retain(|old| old.data != new.data);
    for old in &mut clusters {
        old.servers.retain(|server| !new.servers.contains(server));
    }
    clusters.push(new);
    clusters
}

/// Returns the administrator's token in a cluster's directory.
pub fn token_in(data: &Path) -> Option<String> {
    Some(std::fs::read_to_string(data.join(TOKEN_FILE)).ok()?.trim().to_owned())
}

/// Returns the user's stored credential for a node: a login, else the token of a local cluster.
///
/// `change` describes a request that changes something. Such a request gets no credential under a
/// coding agent, and that of the laptop node only after a confirmation on the terminal. The reason
/// is printed, and the node refuses the request.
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
        remark(&format!("a coding agent runs this command ({sign}); only a person may make this change"));
        return None;
    }
    if needs_confirmation && !person::confirms(&format!("{change} changes what governs your coding agents. Go on?")) {
        remark("this change needs a person's confirmation on a terminal");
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
