//! Reads the directory of a cluster: its authority, the cluster's keys, and the settings that all
//! nodes have in common.

use std::path::{Path, PathBuf};

use anyhow::Context;

use nethical_audit::keys::Keyring;
use nethical_cli::output::{Exit, stop};

use super::keys;
use super::settings::Settings;
use crate::certs::CaFiles;
use crate::config::file::Setting;
use crate::config::keys::Kind;
use crate::config::{Layers, Origin, PeerConfig};

/// Settings of a node's file that do not hold for another node: it learns the number of partitions
/// from the cluster, and never bootstraps one. A key opens only its own node's keyring.
const OWN: [&str; 5] =
    ["cluster.partitions", "cluster.bootstrap", "cluster.joined", "cluster.restored", "keys.kek_command"];
/// Advice for somebody whose directory is none of a cluster.
const HINT: &str = "name the directory that `nethical init` or `nethical dev` has made with --cluster";

/// Directory with the host of each invited node, as `node-ID/host`. Renewed certificates go there
/// too.
pub const INVITED: &str = "invited";

/// The directory of a cluster.
pub struct ClusterDirectory {
    /// The directory.
    pub dir: PathBuf,
    /// Issues the nodes' certificates.
    pub authority: CaFiles,
    /// The cluster's keys, as one node has them.
    pub cluster_keys: Keyring,
    /// Settings that a new node takes over.
    pub shared: Settings,
}

impl ClusterDirectory {
    /// Opens all directories of clusters in the present directory.
    ///
    /// # Errors
    /// Fails with exit code 2 if there is none.
    pub fn nearby() -> anyhow::Result<Vec<Self>> {
        let dirs = std::fs::read_dir(".")?.filter_map(|entry| Some(entry.ok()?.path()));
        let homes: Vec<Self> = dirs.filter_map(|dir| Self::open(&dir).ok()).collect();
        if homes.is_empty() {
            Err(stop(Exit::Usage, format!("this is not a cluster's directory; {HINT}")))
        } else {
            Ok(homes)
        }
    }

    /// Opens a directory that `nethical init` or `nethical dev` has made.
    ///
    /// # Errors
    /// Fails with exit code 2 if the authority's key or every keyring is missing.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let lacks = |what: &str| stop(Exit::Usage, format!("{} has no {what}; {HINT}", dir.display()));
        let authority = keys::read_ca_files(&dir.join("ca")).ok_or_else(|| lacks("authority (ca/ca-key.pem)"))?;
        for node in nodes(dir)? {
            if let Some(cluster_keys) = keys::read_keyring(&node)? {
                let shared = shared(&node.join("config.toml"));
                anyhow::ensure!(shared.contains_key("cluster.name"), "{} has no usable config.toml", node.display());
                return Ok(Self { dir: dir.to_owned(), authority, cluster_keys, shared });
            }
        }
        Err(lacks("node's directory with a keyring (copy config.toml, keyring and kek of a member to node-ID in it)"))
    }

    /// Returns the members that the nodes' files list, some of them several times.
    pub fn peers(&self) -> anyhow::Result<Vec<PeerConfig>> {
        let load = |node: PathBuf| Layers { config: Some(node.join("config.toml")), ..Layers::default() }.load().config;
        Ok(nodes(&self.dir)?.into_iter().filter_map(load).flat_map(|config| config.peers).collect())
    }
}

/// Returns the directories of nodes, in the order of their names.
pub fn nodes(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?;
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let is_node = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("node-"));
    let mut nodes: Vec<PathBuf> = paths.filter(is_node).collect();
    nodes.sort();
    Ok(nodes)
}

/// Returns the settings of a node's file that hold for every node. Leaves out paths, which another
/// machine may not have, and the home's settings, which the cluster knows better.
fn shared(config: &Path) -> Settings {
    let is_own = |setting: &&Setting| {
        let path = setting.key.path;
        let is_place = ["node.", "home.", "listen."].iter().any(|section| path.starts_with(section))
            || setting.key.kind == Kind::Path;
        is_place || OWN.contains(&path) || setting.origin == Origin::built_in()
    };
    let loaded = Layers { config: Some(config.to_owned()), ..Layers::default() }.load();
    let shared = loaded.effective.iter().filter(|setting| !is_own(setting));
    shared.map(|setting| (setting.key.path.to_owned(), setting.value.clone())).collect()
}
