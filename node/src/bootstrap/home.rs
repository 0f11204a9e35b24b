//! Reads a cluster directory, the directory that `nethical init` or `nethical dev` creates. It
//! contains the certificate authority (CA), the cluster's encryption keys and the settings that all
//! nodes share.

use std::path::{Path, PathBuf};

use anyhow::Context;

use nethical_audit::keys::Keyring;
use nethical_cli::output::{Exit, stop};
use nethical_protocol::settings::tiers::TierSchedule;

use super::keys;
use super::settings::Settings;
use crate::certs::CaFiles;
use crate::config::file::Setting;
use crate::config::keys::Kind;
use crate::config::{Layers, Origin, PeerConfig};

/// Settings that are not copied from an existing node to a new node. The `cluster.*` settings in
/// this list concern the bootstrap, in which a new node takes no part. `keys.kek_command` prints a
/// key that decrypts only the existing node's keyring.
const OWN: [&str; 5] =
    ["cluster.partitions", "cluster.bootstrap", "cluster.joined", "cluster.restored", "keys.kek_command"];
/// Hint for errors about a directory that is not a cluster directory.
const HINT: &str = "use --cluster to specify the directory created by `nethical init` or `nethical dev`";

/// Subdirectory that records the host of each invited node, in the file `node-ID/host`. Renewed
/// certificates for invited nodes are also written there.
pub const INVITED: &str = "invited";

/// A cluster directory created by `nethical init` or `nethical dev`.
pub struct ClusterDirectory {
    /// Path of the directory.
    pub dir: PathBuf,
    /// The CA that issues node certificates.
    pub authority: CaFiles,
    /// The cluster keys, read from the keyring of one node.
    pub cluster_keys: Keyring,
    /// Settings that a new node inherits.
    pub shared: Settings,
}

impl ClusterDirectory {
    /// Opens every cluster directory that is directly under the current directory.
    ///
    /// # Errors
    /// Fails with exit code 2 if there is no such directory.
    pub fn nearby() -> anyhow::Result<Vec<Self>> {
        let dirs = std::fs::read_dir(".")?.filter_map(|entry| Some(entry.ok()?.path()));
        let homes: Vec<Self> = dirs.filter_map(|dir| Self::open(&dir).ok()).collect();
        if homes.is_empty() {
            Err(stop(Exit::Usage, format!("no cluster directory was found in the current directory; {HINT}")))
        } else {
            Ok(homes)
        }
    }

    /// Opens a directory created by `nethical init` or `nethical dev`.
    ///
    /// # Errors
    /// Fails with exit code 2 if the CA key is missing or no node directory contains a keyring.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let lacks = |what: &str| stop(Exit::Usage, format!("{} has no {what}; {HINT}", dir.display()));
        let authority = keys::read_ca_files(&dir.join("ca")).ok_or_else(|| lacks("CA key (ca/ca-key.pem)"))?;
        for node in nodes(dir)? {
            if let Some(cluster_keys) = keys::read_keyring(&node)? {
                let shared = shared(&node.join("config.toml"));
                anyhow::ensure!(
                    shared.contains_key("cluster.name"),
                    "{} has no usable config.toml: the file is \
                    unreadable or does not set cluster.name",
                    node.display()
                );
                return Ok(Self { dir: dir.to_owned(), authority, cluster_keys, shared });
            }
        }
        Err(lacks("node directory with a keyring (copy a member's config.toml, keyring and kek to node-ID/)"))
    }

    /// Returns the members listed in the configuration files of all nodes. The result may contain
    /// duplicates.
    pub fn peers(&self) -> anyhow::Result<Vec<PeerConfig>> {
        let load = |node: PathBuf| Layers { config: Some(node.join("config.toml")), ..Layers::default() }.load().config;
        Ok(nodes(&self.dir)?.into_iter().filter_map(load).flat_map(|config| config.peers).collect())
    }
}

/// Returns the `node-*` directories in `dir`, sorted by name.
pub fn nodes(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?;
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let is_node = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("node-"));
    let mut nodes: Vec<PathBuf> = paths.filter(is_node).collect();
    nodes.sort();
    Ok(nodes)
}

/// Returns the settings in a node's configuration file that apply to every node. Paths are omitted
/// because they may not exist on another host. The `home.*` settings and the tier ages are
/// omitted because the cluster stores their current values.
fn shared(config: &Path) -> Settings {
    let is_own = |setting: &&Setting| {
        let path = setting.key.path;
        let is_place = ["node.", "home.", "listen."].iter().any(|section| path.starts_with(section))
            || setting.key.kind == Kind::Path;
        let is_tier_age = TierSchedule::default().settings().iter().any(|(key, _)| *key == path);
        is_place || is_tier_age || OWN.contains(&path) || setting.origin == Origin::built_in()
    };
    let loaded = Layers { config: Some(config.to_owned()), ..Layers::default() }.load();
    let shared = loaded.effective.iter().filter(|setting| !is_own(setting));
    shared.map(|setting| (setting.key.path.to_owned(), setting.value.clone())).collect()
}
