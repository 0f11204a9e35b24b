//! Finds the endpoints and admin tokens of the current user's local clusters. There are two kinds:
//! the development clusters that `nethical dev` starts, and the laptop node that
//! `nethical hook install` creates.
//!
//! Each admin token is stored only in its cluster's data directory. The index file `clusters.json`,
//! which is next to the stored logins, lists only the directories and their endpoints.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::connect::layout::{Layout, config_directory};
use crate::connect::on_demand::{START_TIMEOUT, StartError};
use crate::connect::profile::{self, Profile};
use crate::connect::{logins, user_presence};
use crate::files::replace_durably;
use crate::output::eprint_line;

/// The name of the file in a development cluster's directory that is locked while the cluster runs.
pub const LOCK_FILE: &str = "dev.lock";
/// The name of the file in a cluster's directory that contains the admin token.
pub const TOKEN_FILE: &str = "admin-token";
/// The name of the index file that lists the development clusters.
const INDEX_FILE: &str = "clusters.json";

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

/// Returns the installation whose laptop node has the endpoint `server`, with its profile.
pub fn laptop_at(server: &str) -> Option<(Layout, Profile)> {
    Layout::installed().into_iter().find_map(|layout| {
        let profile: Profile = profile::read(&layout.profile).ok()??;
        (profile.node_uid.is_some() && profile.covers(&[server.to_owned()])).then_some((layout, profile))
    })
}

/// Starts the user's laptop node if `server` is its endpoint and it is not running.
///
/// # Errors
/// Fails if the node cannot start.
pub fn start_laptop_at(server: &str) -> Result<(), StartError> {
    laptop_at(server).map_or(Ok(()), |(_, profile)| profile.start_node(START_TIMEOUT))
}

/// Returns the development clusters whose directories still exist. A corrupt index file is treated
/// as empty, because it is rewritten the next time a cluster starts.
fn load_index() -> Vec<DevelopmentCluster> {
    let text = config_directory().ok().and_then(|directory| std::fs::read_to_string(directory.join(INDEX_FILE)).ok());
    let mut clusters: Vec<DevelopmentCluster> = serde_json::from_str(&text.unwrap_or_default()).unwrap_or_default();
    clusters.retain(|cluster| cluster.data.join(TOKEN_FILE).exists());
    clusters
}

/// Returns the development cluster that most recently used the endpoint `server`.
pub fn development_cluster(server: &str) -> Option<DevelopmentCluster> {
    let server = normalize_localhost(server);
    load_index().into_iter().find(|cluster| cluster.servers.contains(&server))
}

/// Returns an endpoint of a running development cluster that a person has started, if there is one.
pub fn running_development_endpoint() -> Option<String> {
    let is_running = |cluster: &DevelopmentCluster| {
        let lock = File::open(cluster.data.join(LOCK_FILE));
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    };
    let running = load_index().into_iter().filter(|cluster| !cluster.is_agents_own && is_running(cluster));
    running.flat_map(|cluster| cluster.servers).next()
}

fn normalize_localhost(server: &str) -> String {
    server.replace("://localhost:", "://127.0.0.1:")
}

/// Records the endpoints of a development cluster in the index file. `data_dir` is the absolute
/// path of the cluster's directory.
///
/// # Errors
/// Fails if the user's configuration directory cannot be written.
pub fn register_cluster(data_dir: &Path, servers: Vec<String>) -> anyhow::Result<()> {
    let _lock = logins::lock()?;
    let new = DevelopmentCluster {
        data: data_dir.to_owned(),
        servers,
        is_agents_own: user_presence::detect_coding_agent().is_some(),
    };
    let path = config_directory()?.join(INDEX_FILE);
    let text = serde_json::to_string_pretty(&upsert_cluster(load_index(), new))?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))
}

/// Adds `new` to the list and removes its endpoints from all other clusters.
fn upsert_cluster(mut clusters: Vec<DevelopmentCluster>, mut new: DevelopmentCluster) -> Vec<DevelopmentCluster> {
    // Once a person has started a cluster, a coding agent cannot claim it by starting it again.
    new.is_agents_own &= clusters.iter().all(|old| old.data != new.data || old.is_agents_own);
    clusters.retain(|old| old.data != new.data);
    for old in &mut clusters {
        old.servers.retain(|server| !new.servers.contains(server));
    }
    clusters.push(new);
    clusters
}

/// Reads the admin token from a cluster's directory.
pub fn read_admin_token(data_dir: &Path) -> Option<String> {
    Some(std::fs::read_to_string(data_dir.join(TOKEN_FILE)).ok()?.trim().to_owned())
}

/// Returns the user's stored credential for a node: the SSO token if the user is logged in, or else
/// the admin token of a local cluster.
///
/// `change` describes the request if it modifies state. If a coding agent runs the command, such a
/// request gets no credential. The only exception is a development cluster that only coding agents
/// have started. Before using the admin token of the user's own laptop node for a change, this
/// function also asks the user to confirm on the terminal.
///
/// # Errors
/// Returns what the user must do if the credential is withheld from a change.
pub async fn stored_credential(server: &str, change: Option<&str>) -> Result<Option<String>, String> {
    let Some(Credential { token, is_agents_own, needs_confirmation }) = find_credential(server).await else {
        return Ok(None);
    };
    let Some(change) = change else { return Ok(Some(token)) };
    if !is_agents_own && let Some(indicator) = user_presence::detect_coding_agent() {
        return Err(format!(
            "this command runs inside a coding agent ({indicator}), and only a person may make this change. Run it in \
            a separate terminal, because a command that you type after `!` cannot be told apart from the agent's own"
        ));
    }
    if needs_confirmation && !confirm_change(change) {
        return Err("nothing was changed, because this change must be confirmed in a terminal".to_owned());
    }
    Ok(Some(token))
}

/// Asks the user to confirm a change to the laptop's node. A command may send several requests, so
/// the first answer applies to all of them.
fn confirm_change(change: &str) -> bool {
    static IS_CONFIRMED: OnceLock<bool> = OnceLock::new();
    let question = format!("{change}.\nThis can change what your coding agents may do. Continue?");
    *IS_CONFIRMED.get_or_init(|| user_presence::prompt_confirmation(&question))
}

/// A stored credential, and the conditions under which it may be used for a change.
struct Credential {
    token: String,
    /// Whether coding agents may use it for changes.
    is_agents_own: bool,
    /// Whether the user must confirm a change on the terminal.
    needs_confirmation: bool,
}

/// Returns the user's SSO token for a node, or else the admin token of the laptop node or of a
/// development cluster. Returns `None` if there is none.
async fn find_credential(server: &str) -> Option<Credential> {
    Some(match (logins::token_for(server).await, laptop_at(server)) {
        (Some(token), _) => Credential { token, is_agents_own: false, needs_confirmation: false },
        (None, Some((layout, _))) => {
            let token = read_admin_token(&layout.node);
            if token.is_none() && layout.is_system {
                eprint_line("only root can administer the system installation's node; run this command with sudo");
            }
            Credential { token: token?, is_agents_own: false, needs_confirmation: !layout.is_system }
        }
        (None, None) => {
            let cluster = development_cluster(server)?;
            let token = read_admin_token(&cluster.data)?;
            Credential { token, is_agents_own: cluster.is_agents_own, needs_confirmation: false }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn cluster(data_dir: &str, servers: &[&str], is_agents_own: bool) -> DevelopmentCluster {
        DevelopmentCluster {
            data: data_dir.into(),
            servers: servers.iter().map(|&one| one.into()).collect(),
            is_agents_own,
        }
    }

    #[test]
    fn an_address_belongs_to_the_cluster_that_had_it_last() {
        let both = upsert_cluster(vec![cluster("/a", &["1", "2"], false)], cluster("/b", &["1"], false));
        assert_eq!(both, [cluster("/a", &["2"], false), cluster("/b", &["1"], false)]);
    }

    #[test]
    fn an_agent_that_restarts_a_persons_cluster_does_not_own_it() {
        let restarted =
            |was_its_own| upsert_cluster(vec![cluster("/a", &["1"], was_its_own)], cluster("/a", &["1"], true));
        assert_eq!(restarted(false), [cluster("/a", &["1"], false)]);
        assert_eq!(restarted(true), [cluster("/a", &["1"], true)]);
    }

    /// Runs itself again in a pseudo-terminal, where the answers are yes and then no.
    #[test]
    #[ignore = "needs script: the one from util-linux, which provides the pseudo-terminal"]
    fn confirming_a_change_does_not_answer_another_question() {
        const VARIABLE: &str = "CONFIRMATION_TEST_BINARY";
        if std::env::var_os(VARIABLE).is_some() {
            assert!(confirm_change("Preview an erasure"));
            assert!(!user_presence::prompt_confirmation("Erase these records?"));
            assert!(confirm_change("Send a second request"));
            return;
        }

        let rerun = format!("\"${VARIABLE}\" --ignored confirming_a_change_does_not_answer_another_question");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"printf 'y\nn\n' | script -qec "$0" /dev/null"#, rerun.as_str()]);
        shell.env("SHELL", "/bin/sh").env(VARIABLE, std::env::current_exe().expect("the test binary"));
        let output = shell.output().expect("it runs");

        let screen = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && screen.contains("Erase these records? [y/N]"), "{output:?}");
    }
}
