//! Prepares the node directories of a development cluster, using [`crate::bootstrap`].
//!
//! Keys and certificates are created once and then reused. Configuration files are rewritten at
//! each start, so that the ports can change.
#![allow(clippy::disallowed_methods, reason = "the development cluster's directory is not a node's data")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use nethical_cli::files::read_text_if_exists;
use nethical_cli::output::{Exit, exit_error};
use nethical_protocol::topology::home::HomeSpec;

use super::directory::DevDirectory;
use super::{DevOptions, NodeLayout};
use crate::bootstrap::settings::{self, Settings};
use crate::bootstrap::{self, REPLICAS};
use crate::config::PeerConfig;
use crate::files::write_atomically;

/// Name of every development cluster.
pub const CLUSTER_NAME: &str = "nethical-dev";
/// Size of each node's ballast file, which reserves space for use when the disk is full. It is
/// smaller than the production default, but has room for two write-ahead log segments.
const BALLAST_BYTES: u64 = 32 * 1024 * 1024;
/// Header comment of the generated configuration files.
pub(super) const HEADER: &str = "Written by `nethical dev` at each start; edits are lost.";
/// Name of the file that stores the [`DevManifest`].
const FILE: &str = "dev.json";

/// The options that a development cluster was first started with, and the nodes that have joined or
/// left since then.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevManifest {
    /// Number of initial nodes. It cannot change while the data directory exists.
    nodes: u64,
    /// The region of all initial nodes, if `--region` was set. It cannot change while the data
    /// directory exists.
    region: Option<String>,
    /// Number of partitions at the first start, if one was given.
    partitions: Option<u32>,
    /// The regions of the nodes that joined after the bootstrap, keyed by node id.
    #[serde(default)]
    pub joined: BTreeMap<u64, String>,
    /// Ids of the nodes that have left the cluster.
    #[serde(default)]
    pub left: BTreeSet<u64>,
}

impl DevManifest {
    /// Returns `true` if a cluster has been started in `dir` before.
    pub fn exists(dir: &Path) -> bool {
        dir.join(FILE).exists()
    }

    /// Reads the [`DevManifest`] of the cluster in `dir`, or records it if the cluster is new.
    /// Fails if `options` conflict with the recorded options, because the existing data depends on
    /// them.
    pub fn load_or_create(dir: &Path, options: &DevOptions) -> anyhow::Result<Self> {
        let nodes = options.nodes;
        let region = options.region.clone();
        let partitions = options.partitions;
        let path = dir.join(FILE);
        let Some(text) = read_text_if_exists(&path)? else {
            let new = Self { nodes, region, partitions, joined: BTreeMap::new(), left: BTreeSet::new() };
            new.save(dir)?;
            return Ok(new);
        };
        let stored: Self = serde_json::from_str(&text).with_context(|| format!("{} is corrupt", path.display()))?;
        let has_same_nodes = stored.nodes == nodes && stored.region == region;
        let has_same_partitions = partitions.is_none() || partitions == stored.partitions;
        if has_same_nodes && has_same_partitions {
            return Ok(stored);
        }

        let region = stored.region.map(|region| format!(" --region {region}")).unwrap_or_default();
        let partitions = stored.partitions.map(|total| format!(" --partitions {total}")).unwrap_or_default();
        let message = format!(
            "{} contains a cluster that was bootstrapped with --nodes {}{region}{partitions}; start it with the same \
            options, or choose another directory with --data. To grow a running cluster, use `nethical dev add-node`",
            dir.display(),
            stored.nodes,
        );
        Err(exit_error(Exit::Refused, message))
    }

    /// Writes the manifest into the cluster's directory.
    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        write_atomically(&dir.join(FILE), &serde_json::to_vec(self)?)
    }
}

/// Creates missing files and rewrites the configuration files.
///
/// If nodes have joined or left, the seeds are the current members instead of the
/// initial ones. The nodes need their seeds to find each other, because the ports may have changed
/// while all nodes were down.
pub fn provision(
    directory: &DevDirectory,
    options: &DevOptions,
    initial_members: &[NodeLayout],
    current_members: &[NodeLayout],
) -> anyhow::Result<()> {
    let nodes: Vec<PeerConfig> = initial_members.iter().map(NodeLayout::peer_config).collect();
    let shared = shared_settings(options, directory.token()?);
    bootstrap::provision(directory.dir(), HEADER, &shared, &nodes, None)?;
    if initial_members == current_members {
        return Ok(());
    }
    let seeds: Vec<PeerConfig> = current_members.iter().map(NodeLayout::peer_config).collect();
    current_members
        .iter()
        .try_for_each(|layout| settings::write(&layout.dir, HEADER, &layout.peer_config(), &shared, &seeds))
}

/// Returns the settings that all nodes share.
fn shared_settings(options: &DevOptions, token: String) -> Settings {
    let mut shared = settings::from_pairs([
        ("cluster.name", CLUSTER_NAME.to_owned()),
        ("cluster.replicas", REPLICAS.to_string()),
        // Disable the check for clocks that jump forward. A development cluster may be stopped for
        // weeks, which would look like such a jump. Its nodes also all share one clock.
        ("cluster.clock_jump_max_s", 0.to_string()),
        ("node.ballast_bytes", BALLAST_BYTES.to_string()),
        ("listener.developer_token", token),
        ("notifications.private_networks", "127.0.0.0/8, ::1".to_owned()),
        ("audit.witnesses", options.witnesses.join(", ")),
        ("log.level", options.log_level.clone()),
    ]);
    shared.extend(settings::from_home_spec(&HomeSpec::default()));
    shared.extend(options.partitions.map(|total| ("cluster.partitions".to_owned(), total.to_string())));
    shared
}

#[cfg(test)]
mod tests {
    use nethical_cluster::runtime::initial_members;
    use nethical_env::{Clock, RealClock};

    use super::*;
    use crate::bootstrap::keys::read_keyring;
    use crate::config::{Layers, NodeConfig};
    use crate::dev::clock;

    fn options(data: &Path, nodes: u64) -> DevOptions {
        DevOptions {
            nodes,
            data: data.to_owned(),
            http_base: 8000,
            quic_base: 9000,
            region: None,
            partitions: Some(12),
            witnesses: Vec::new(),
            log_level: "info,nethical=\"debug\"".into(),
            settings: Vec::new(),
            ready_timeout_s: 1,
        }
    }

    #[test]
    fn the_generated_configurations_are_valid_and_keys_survive_a_restart() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let directory = DevDirectory::open(dir.path()).expect("free");
        let options = options(dir.path(), 3);
        let layouts = options.initial_layouts().expect("good ports");
        provision(&directory, &options, &layouts, &layouts).expect("provisioned");
        let cluster_keys = || read_keyring(&directory.dir().join("node-1")).expect("whole").expect("there");
        let before = cluster_keys();
        let permission = directory.dir().join("node-1/data").join(initial_members::FILE);
        std::fs::remove_file(&permission).expect("a new node may create the cluster");
        provision(&directory, &options, &layouts, &layouts).expect("again");
        assert!(!permission.exists(), "a restart must not permit another cluster");
        assert!(cluster_keys() == before, "a restart made new keys: old data would be unreadable");
        for layout in &layouts {
            let node = directory.dir().join(format!("node-{}", layout.id));
            let loaded = Layers { config: Some(node.join("config.toml")), ..Layers::default() }.load();
            assert!(loaded.problems.is_empty(), "{:?}", loaded.problems);
            let config = loaded.config.expect("sound");
            assert_eq!((config.node.0, config.replicas, config.partitions), (layout.id, 3, Some(12)));
            assert_eq!(config.developer_token, directory.token().ok());
            assert_eq!((&config.keyring_path, &config.kek_path), (&node.join("keyring"), &Some(node.join("kek"))));
            let keyring = read_keyring(&node).expect("it opens").expect("there");
            assert!(
                keyring.first_key == before.first_key && keyring.cosigning_private_key.is_none(),
                "all share the keys, and none has a seed"
            );
        }
    }

    #[test]
    fn after_a_node_has_left_every_configuration_lists_the_current_members() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let directory = DevDirectory::open(dir.path()).expect("free");
        let options = options(dir.path(), 3);
        let layouts = options.initial_layouts().expect("good ports");
        provision(&directory, &options, &layouts, &layouts[..2]).expect("provisioned");
        for layout in &layouts[..2] {
            let loaded = Layers { config: Some(layout.dir.join("config.toml")), ..Layers::default() }.load();
            let config = loaded.config.expect("sound");
            assert_eq!(config.join_addresses.0, ["127.0.0.1:9101", "127.0.0.1:9102"]);
        }
    }

    #[test]
    fn only_a_development_node_starts_in_the_past_and_its_clock_never_goes_back() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let directory = DevDirectory::open(dir.path()).expect("free");
        let options = options(dir.path(), 1);
        let layouts = options.initial_layouts().expect("good ports");
        provision(&directory, &options, &layouts, &layouts).expect("provisioned");
        let layers = Layers { config: Some(layouts[0].dir.join("config.toml")), ..Layers::default() };
        let config = || layers.load().config.expect("sound");
        let set = |hours: u64| clock::set(dir.path(), hours * 3_600).expect("written");
        let hours_behind = |clock: &dyn Clock| {
            let wall_ns = clock.wall_ns();
            RealClock::new().wall_ns().saturating_sub(wall_ns) / 3_600_000_000_000
        };

        set(9);
        for other in [
            NodeConfig { cluster: "production".into(), ..config() },
            NodeConfig { developer_token: None, ..config() },
            NodeConfig { peer_listen: "0.0.0.0:9100".parse().expect("an address"), ..config() },
        ] {
            assert_eq!(hours_behind(&*clock::for_node(&other)), 0);
        }

        let past = clock::for_node(&config());
        for (hours, expected) in [(9, 9), (4, 4), (7, 4), (0, 0), (5, 0)] {
            set(hours);
            assert_eq!(hours_behind(&*past), expected);
        }
    }

    #[test]
    fn another_shape_on_the_same_directory_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut first = DevManifest::load_or_create(dir.path(), &options(dir.path(), 3)).expect("first");
        first.joined.insert(4, "us-west-2".to_owned());
        first.save(dir.path()).expect("saved");
        assert_eq!(DevManifest::load_or_create(dir.path(), &options(dir.path(), 3)).expect("same"), first);
        let error = DevManifest::load_or_create(dir.path(), &options(dir.path(), 5)).expect_err("another");
        assert_eq!(nethical_cli::output::exit_code(&error), Exit::Refused as u8);
        assert!(error.to_string().contains("--nodes 3"), "{error}");
    }
}
