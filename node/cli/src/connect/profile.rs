//! The connection profile: the cluster that this machine's agents use, and how they authenticate.
//!
//! `nethical hook install` writes the profile. The CLI, the hooks, the MCP guard and the Python and
//! TypeScript SDKs read it. Its format is documented in docs/reference/profile.md.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use reqwest::Url;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::connect::layout::Layout;
use crate::connect::on_demand::{OnDemandNode, StartError};
use crate::files::read_text_if_exists;

/// The connection settings in a profile. Agents may be able to read them, so they never include a
/// credential that can do more than request decisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The nodes, as `scheme://host:port`, in order of preference.
    pub endpoints: Vec<String>,
    /// The CA certificates for `https://` endpoints, in PEM format. If unset, the operating
    /// system's trust store is used.
    pub ca: Option<String>,
    /// The tenant of the agents.
    pub tenant: Option<String>,
    /// An API key with the role `agent`.
    pub key: Option<String>,
    /// The environment variable that holds the API key. It takes precedence over `key`.
    pub token_variable: Option<String>,
    /// If the endpoint is the laptop node, the id of the user that the node runs as.
    pub node_uid: Option<u32>,
    /// If the endpoint is the laptop node of a user installation, how to start that node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_demand: Option<OnDemandNode>,
}

impl Profile {
    /// Reads the profile that applies to this process, if there is one.
    ///
    /// # Errors
    /// Fails if the file is corrupt.
    pub fn current() -> anyhow::Result<Option<Self>> {
        first_readable(Layout::installed().iter().map(|layout| layout.profile.as_path()))
    }

    /// Like [`Profile::current`], but returns the profile only if it lists all of `endpoints`. A
    /// corrupt profile counts as missing.
    pub fn covering(endpoints: &[String]) -> Option<Self> {
        Self::current().ok().flatten().filter(|profile| profile.covers(endpoints))
    }

    /// Returns `true` if the profile lists all of `endpoints`. The profile's credential and CA
    /// apply to no other endpoint.
    pub fn covers(&self, endpoints: &[String]) -> bool {
        let is_listed = |requested: Url| {
            self.endpoints
                .iter()
                .filter_map(|listed| parse_endpoint(listed))
                .any(|listed| listed.origin() == requested.origin())
        };
        !endpoints.is_empty() && endpoints.iter().all(|endpoint| parse_endpoint(endpoint).is_some_and(is_listed))
    }

    /// Returns the API key, or `None` if the profile specifies none.
    ///
    /// # Errors
    /// Fails if the profile names a variable that is not set.
    pub fn credential(&self) -> anyhow::Result<Option<String>> {
        match &self.token_variable {
            Some(name) => std::env::var(name).map(Some).map_err(|_| anyhow!("${name} is not set to an API key")),
            None => Ok(self.key.clone()),
        }
    }

    /// Starts the profile's node if it starts on demand and is not running. Blocks for up to `timeout`.
    /// Does nothing for any other user, such as root, whose files the node could not use later.
    ///
    /// # Errors
    /// Fails like [`OnDemandNode::ensure_running`].
    pub fn start_node(&self, timeout: Duration) -> Result<(), StartError> {
        let is_node_user = self.node_uid == Some(rustix::process::geteuid().as_raw());
        match (&self.on_demand, self.endpoints.first()) {
            (Some(node), Some(endpoint)) if is_node_user => {
                node.ensure_running(endpoint, self.ca.as_deref().unwrap_or_default(), timeout)
            }
            _ => Ok(()),
        }
    }
}

/// Reads the profile at `path` as a `T`, which selects the fields of interest. Returns `None` if
/// there is no such file.
///
/// # Errors
/// Fails if the file is unreadable or corrupt.
pub fn read<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    read_text_if_exists(path)?.map(|text| parse(path, text.as_bytes())).transpose()
}

/// Parses the first of `paths` that can be read. A sandbox may deny access to a profile that exists.
fn first_readable<'a>(paths: impl IntoIterator<Item = &'a Path>) -> anyhow::Result<Option<Profile>> {
    paths.into_iter().find_map(|path| Some(parse(path, &std::fs::read(path).ok()?))).transpose()
}

fn parse<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> anyhow::Result<T> {
    let corrupt = || format!("the profile {} is corrupt; delete it and run `nethical hook install`", path.display());
    serde_json::from_slice(bytes).with_context(corrupt)
}

fn parse_endpoint(endpoint: &str) -> Option<Url> {
    let endpoint = endpoint.trim();
    if endpoint.contains("://") { endpoint.parse().ok() } else { format!("http://{endpoint}").parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_covers_only_its_own_endpoints() {
        let endpoints = vec!["https://n1:443".to_owned(), "http://127.0.0.1:8601".to_owned()];
        let profile = Profile { endpoints, ..Profile::default() };
        let covers = |list: &str| profile.covers(&list.split(',').map(str::to_owned).collect::<Vec<_>>());

        assert!(covers("https://N1/") && covers("127.0.0.1:8601,https://n1:443"));
        for other in ["http://n1:443", "https://n1:444", "https://n1@n2", "https://n1,https://n2", "localhost:8601", ""]
        {
            assert!(!covers(other), "{other}");
        }
        assert!(!profile.covers(&[]));
    }

    #[test]
    fn an_unreadable_profile_is_skipped_but_a_corrupt_one_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let [valid, corrupt] = ["valid", "corrupt"].map(|name| directory.path().join(name));
        std::fs::write(&valid, r#"{"endpoints": []}"#).expect("written");
        std::fs::write(&corrupt, b"\xff").expect("written");

        // Not even root can read a directory as a file.
        assert!(first_readable([directory.path(), valid.as_path()]).expect("no error").is_some());
        assert!(first_readable([corrupt.as_path(), valid.as_path()]).is_err());
    }
}
