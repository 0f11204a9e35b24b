//! Generates a node's `config.toml` from a map of settings.

use std::collections::BTreeMap;
use std::path::Path;

use nethical_protocol::settings::tiers::TierSchedule;
use nethical_protocol::topology::home::HomeSpec;
use nethical_protocol::topology::presets::residency_text;

use super::{files, host};
use crate::config::PeerConfig;
use crate::config::keys::{KEYS, Kind};

/// Setting values as strings, keyed by dotted path, such as `node.id`.
pub type Settings = BTreeMap<String, String>;

/// Builds [`Settings`] from pairs of path and value.
pub fn settings<const COUNT: usize>(pairs: [(&str, String); COUNT]) -> Settings {
    pairs.into_iter().map(|(path, value)| (path.to_owned(), value)).collect()
}

/// Writes the configuration file into a node's directory.
pub fn write(
    dir: &Path,
    head: &str,
    node: &PeerConfig,
    shared: &Settings,
    members: &[PeerConfig],
) -> anyhow::Result<()> {
    let mut all = of_node(node);
    all.extend(shared.clone());
    files::replace(&dir.join("config.toml"), text(head, &all, members).as_bytes())
}

/// Adds `cluster.joined = true`, which marks a node that joins an existing cluster instead of
/// bootstrapping a new one.
pub fn joined(mut shared: Settings) -> Settings {
    shared.insert("cluster.joined".to_owned(), true.to_string());
    shared
}

/// Converts the definition of a home (a set of partitions) to node settings. If a node's region
/// has no home yet, the cluster creates one from these settings. A default tier schedule is omitted.
pub fn of_home(home: &HomeSpec) -> Settings {
    let mut all = settings([
        ("home.residency", residency_text(&home.residency)),
        ("home.storage_redaction", home.storage_redaction.as_str().to_owned()),
        ("home.privacy_mode", home.privacy_mode.as_str().to_owned()),
    ]);
    all.extend(home.survive.map(|goal| ("home.survive".to_owned(), goal.as_str().to_owned())));
    if home.tiers != TierSchedule::default() {
        all.extend(home.tiers.settings().map(|(path, age_s)| (path.to_owned(), age_s.to_string())));
    }
    all
}

/// Returns the node-specific settings. File paths are relative to the node directory.
fn of_node(node: &PeerConfig) -> Settings {
    settings([
        ("node.id", node.id.to_string()),
        ("node.region", node.region.clone()),
        ("node.zone", node.zone.clone()),
        ("node.data_dir", "data".to_owned()),
        ("listen.http", host::listen(&node.http)),
        ("listen.quic", host::listen(&node.quic)),
        ("listen.peer", host::listen(&node.peer)),
        ("tls.ca", "ca.pem".to_owned()),
        ("tls.cert", "cert.pem".to_owned()),
        ("tls.key", "key.pem".to_owned()),
        ("keys.keyring", "keyring".to_owned()),
        ("keys.kek", "kek".to_owned()),
    ])
}

/// Renders the TOML file: the header comment `head`, then the settings, then one `[[peers]]` entry
/// per member.
fn text(head: &str, settings: &Settings, members: &[PeerConfig]) -> String {
    let mut text = format!("# {head}\n");
    let mut section = "";
    for key in KEYS {
        let Some(value) = settings.get(key.path) else { continue };
        let (place, name) = key.path.split_once('.').expect("every setting is in a section");
        if place != section {
            text += &format!("\n[{place}]\n");
            section = place;
        }
        let value = if matches!(key.kind, Kind::Integer(..) | Kind::Flag) { value.clone() } else { quoted(value) };
        text += &format!("{name} = {value}\n");
    }
    for PeerConfig { id, region, zone, peer, http, quic } in members {
        let [region, zone, peer, http, quic] = [region, zone, peer, http, quic].map(|value| quoted(value));
        text += &format!("\n[[peers]]\nid = {id}\nregion = {region}\nzone = {zone}\n");
        text += &format!("peer = {peer}\nhttp = {http}\nquic = {quic}\n");
    }
    text
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}
