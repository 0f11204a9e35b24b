//! The table of all settings: field, path, kind, default and meaning. [`NodeConfig`], files,
//! environment, flags, `config print` and the reference all follow from it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use nethical_cluster::runtime::options::{BackupLocation, Witness};
use nethical_os::objects::StoreLocation;
use nethical_protocol::control::Redaction;
use nethical_protocol::fields::edit_distance;
use nethical_protocol::ids::NodeId;
use nethical_protocol::network::Network;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal, check_place_name};
use nethical_protocol::topology::presets::Residency;

use super::{LogFormat, PeerConfig};
use Kind::{
    Flag, Id, Integer, Listen, Networks, Objects, ObjectsByHome, Path, Region, Regions, Text, Url, Witnesses, Word,
    Zone,
};

/// The kind of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Non-empty text of at most 256 bytes.
    Text,
    /// A path. A relative path in a file is relative to that file.
    Path,
    /// `ip:port` to listen on.
    Listen,
    /// An integer in the range from..=to.
    Integer(u64, u64),
    /// `true` or `false`.
    Flag,
    /// Witnesses as `URL VKEY`, separated by commas.
    Witnesses,
    /// Location of an object store; empty for none.
    Objects,
    /// Object stores as `HOME=URL`, separated by commas.
    ObjectsByHome,
    /// 64 hex digits.
    Id,
    /// `http://` or `https://` URL; empty for none.
    Url,
    /// Networks of IP addresses, separated by commas.
    Networks,
    /// One of these words.
    Word(&'static [&'static str]),
    /// Name of a region.
    Region,
    /// Name of an availability zone; empty if unknown.
    Zone,
    /// A [`Residency`]: names of presets and of regions, separated by commas.
    Regions,
}

/// One setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Key {
    /// Dotted path of the setting in the TOML file.
    pub path: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// Built-in value. With `None`, the operator must set the value or may omit it
    /// ([`Key::required`]).
    pub default: Option<&'static str>,
    /// True if a node cannot start without the setting.
    pub required: bool,
    /// True if `config print` must hide the value.
    pub secret: bool,
    /// Meaning of the setting, in one line.
    pub meaning: &'static str,
}

impl Key {
    /// Returns the environment variable of the setting: `NETHICAL_` and the path in capitals.
    pub fn variable(&self) -> String {
        format!("NETHICAL_{}", self.path.replace('.', "_").to_uppercase())
    }
}

const OPTIONAL: Key = Key { path: "", kind: Text, default: None, required: false, secret: false, meaning: "" };
const REQUIRED: Key = Key { required: true, ..OPTIONAL };
const SECRET: Key = Key { secret: true, ..OPTIONAL };

const fn default(value: &'static str) -> Key {
    Key { default: Some(value), ..OPTIONAL }
}

/// Declares [`KEYS`], [`NodeConfig`] and its parser from one row for each setting:
/// `field: Type = "path", kind, presence, "meaning";`.
macro_rules! declare_settings {
    ($($field:ident: $type:ty = $path:literal, $kind:expr, $presence:expr, $meaning:literal;)+) => {
        /// All settings except the list of members (`[[peers]]`), in the order of the reference.
        pub const KEYS: &[Key] = &[$(Key { path: $path, kind: $kind, meaning: $meaning, ..$presence }),+];

        /// The checked configuration of a node. No path is opened yet.
        #[allow(rustdoc::bare_urls, reason = "the meanings are also printed as plain text")]
        #[derive(Debug, Clone)]
        pub struct NodeConfig {
            $(#[doc = $meaning] pub $field: $type,)+
            /// Members of the cluster including this node, sorted by id: the initial ones, or those
            /// of the time when this node was invited.
            pub peers: Vec<PeerConfig>,
        }

        impl NodeConfig {
            /// Parses every field from the text that `text_of` returns for its path.
            pub(super) fn parse(text_of: impl Fn(&str) -> Option<String>, peers: Vec<PeerConfig>) -> Option<Self> {
                Some(Self { $($field: FromSetting::from_setting(&text_of($path)?)?,)+ peers })
            }
        }
    };
}

declare_settings! {
    cluster: String = "cluster.name", Text, REQUIRED,
        "The cluster's name, in every audit log's origin. Never changes.";
    partitions: Option<u32> = "cluster.partitions", Integer(1, 1024), OPTIONAL,
        "Partitions of all homes together when the cluster is bootstrapped; absent for one for each node.";
    replicas: u32 = "cluster.replicas", Integer(1, 7), default("3"),
        "Voters of each partition, as soon as there are as many members.";
    replace_after_s: u64 = "cluster.replace_after_s", Integer(0, 1 << 32), default("300"),
        "Seconds of silence after which other nodes take a member's replicas; 0 for never. The same on every node.";
    bootstrap: bool = "cluster.bootstrap", Flag, default("false"),
        "These nodes may bootstrap the cluster when their directories are empty.";
    joined: bool = "cluster.joined", Flag, default("false"),
        "This node was invited into an existing cluster.";
    restored: Option<[u8; 32]> = "cluster.restored", Id, OPTIONAL,
        "Id of the cluster that `nethical init --restore` has made. Its nodes load their first state from the backup.";
    clock_jump_max_s: u64 = "cluster.clock_jump_max_s", Integer(0, 1 << 32), default("172800"),
        "Seconds by which clocks may be ahead of the last log time without an operator's word; 0 for any. Above 86400.";
    survive: Option<SurvivalGoal> = "home.survive", Word(&["region", "zone"]), OPTIONAL,
        "The failure that the home of this node's region must survive; absent for a region, or the best that its nodes can give.";
    residency: Residency = "home.residency", Regions, REQUIRED,
        "Regions that the home's records never leave, or presets such as EU_GDPR; ANYWHERE for any.";
    storage_redaction: Redaction = "home.storage_redaction", Word(&["none", "minimal", "standard", "aggressive"]), default("none"),
        "Least redaction of the actions that the home stores.";
    privacy_mode: PrivacyMode = "home.privacy_mode", Word(&["standard", "differential"]), default("standard"),
        "Privacy mode of the tenants that are created in the home without one.";
    node: NodeId = "node.id", Integer(1, u64::MAX), REQUIRED,
        "This node's id, unique for ever.";
    region: String = "node.region", Region, REQUIRED,
        "The region that this node stands in. Never changes.";
    zone: String = "node.zone", Zone, default(""),
        "Its availability zone; empty if unknown. Never changes.";
    data_dir: PathBuf = "node.data_dir", Path, REQUIRED,
        "Log, snapshots and audit segments.";
    ballast_bytes: u64 = "node.ballast_bytes", Integer(0, 1 << 40), default("67108864"),
        "Bytes that this node holds in reserve on its disk. Below four times as many free ones, partitions decide nothing; 0 for none.";
    undrain_on_start: bool = "node.undrain_on_start", Flag, default("false"),
        "This node ends its own drain whenever it starts.";
    http_listen: SocketAddr = "listen.http", Listen, default("127.0.0.1:8000"),
        "HTTP listener.";
    quic_listen: SocketAddr = "listen.quic", Listen, default("127.0.0.1:9000"),
        "QUIC listener for clients (UDP).";
    peer_listen: SocketAddr = "listen.peer", Listen, default("127.0.0.1:9100"),
        "QUIC endpoint for other nodes (UDP, mutual TLS).";
    health_listen: Option<SocketAddr> = "listen.health", Listen, OPTIONAL,
        "Port for /livez, /readyz and /metrics alone, where they wait for no client; absent for none.";
    heartbeat_ms: u64 = "raft.heartbeat_ms", Integer(20, 10_000), default("200"),
        "Heartbeat interval.";
    election_min_ms: u64 = "raft.election_min_ms", Integer(50, 60_000), default("600"),
        "Lower bound of the election timeout.";
    election_max_ms: u64 = "raft.election_max_ms", Integer(60, 60_000), default("900"),
        "Upper bound of the election timeout; the leader lease.";
    body_bytes_max: usize = "listener.body_bytes_max", Integer(1_024, 2_097_152), default("1048576"),
        "The largest HTTP body accepted.";
    actions_per_second: u32 = "listener.actions_per_second", Integer(0, 10_000_000), default("0"),
        "Rate of each tenant at this node; 0 for any.";
    requests_per_second: u32 = "listener.requests_per_second", Integer(0, 10_000_000), default("0"),
        "Rate of each address at this node; 0 for any.";
    overload_throttle_percent: u64 = "listener.overload_throttle_percent", Integer(1, 100), default("5"),
        "Part of its rate that a flood keeps beside others.";
    admin_token: Option<String> = "listener.admin_token", Text, SECRET,
        "Bearer token of administrators; absent lets callers on this machine ask without a credential.";
    developer_token: Option<String> = "listener.developer_token", Text, SECRET,
        "Bearer token of the person who runs a cluster on their own machine; `nethical dev` sets it.";
    proxies: Vec<Network> = "listener.proxies", Networks, default(""),
        "Proxies in front of the listeners, as 10.0.0.7 or 10.0.0.0/8, with commas between several: they are never banned or blocked.";
    public_url: Option<String> = "listener.public_url", Url, default(""),
        "The URL under which people reach the cluster, for links in notifications; empty for this node's own listener.";
    private_networks: Vec<Network> = "notifications.private_networks", Networks, default(""),
        "Private networks in which channels may have receivers, as 10.0.0.7 or 10.0.0.0/8, with commas between several.";
    ca_path: PathBuf = "tls.ca", Path, REQUIRED,
        "The cluster's certificate authority, PEM.";
    cert_path: PathBuf = "tls.cert", Path, REQUIRED,
        "This node's certificate, PEM.";
    key_path: PathBuf = "tls.key", Path, REQUIRED,
        "This node's private key, PEM.";
    has_http_tls: bool = "tls.http", Flag, default("false"),
        "The HTTP listener speaks TLS 1.3 alone.";
    http_cert_path: Option<PathBuf> = "tls.http_cert", Path, OPTIONAL,
        "The HTTP listener's own certificate, PEM; absent takes tls.cert.";
    http_key_path: Option<PathBuf> = "tls.http_key", Path, OPTIONAL,
        "The private key of tls.http_cert, PEM.";
    client_ca_path: Option<PathBuf> = "tls.client_ca", Path, OPTIONAL,
        "An authority of clients' certificates, PEM, beside tls.ca; absent for none.";
    keyring_path: PathBuf = "keys.keyring", Path, REQUIRED,
        "Key-encryption keys, encrypted. The node rewrites it. Back it up apart from the data.";
    kek_path: Option<PathBuf> = "keys.kek", Path, OPTIONAL,
        "64 hex digits: the key under which the keyring is encrypted. Keep it apart from the keyring.";
    kek_command: Option<String> = "keys.kek_command", Text, OPTIONAL,
        "A shell command that prints that key, for example by asking a KMS. Takes the place of keys.kek.";
    witnesses: Vec<Witness> = "audit.witnesses", Witnesses, default(""),
        "Who is shown the cluster log's checkpoints: `URL VKEY`, with commas between several. The same on every node.";
    warm_after_s: u64 = "audit.warm_after_s", Integer(0, 1 << 40), default("604800"),
        "Audit segments whose newest entry is older than this many seconds are moved to the warm tier; 0 never moves one.";
    cold_after_s: u64 = "audit.cold_after_s", Integer(0, 1 << 40), default("2592000"),
        "Warm segments whose newest entry is older than this many seconds leave the disk and are read from the backup; 0 disables the cold tier.";
    archive_after_s: u64 = "audit.archive_after_s", Integer(0, 1 << 40), default("34560000"),
        "Segments older than this many seconds are only in the backup and have no text index; 0 disables the archive tier.";
    copy_bytes_per_s: u64 = "audit.copy_bytes_per_s", Integer(1, 1 << 40), default("67108864"),
        "Bytes per second at which this node copies audit segments from others, when it gets new partitions.";
    backup: Option<StoreLocation> = "backup.url", Objects, default(""),
        "Object store of the backup and of the cold and archive tiers: file:///DIRECTORY, s3://, gs:// or az://BUCKET/PREFIX; empty for none. The same on every node.";
    backup_region: String = "backup.region", Text, default("unknown"),
        "Region in which backup.url keeps its objects. A home with a residency uses the store only if it allows this region.";
    backup_keys: Option<StoreLocation> = "backup.keys_url", Objects, default(""),
        "Object store for the backup's key-encryption keys, which must really delete; empty to keep them beside the data.";
    backup_homes: HomeStores = "backup.home_urls", ObjectsByHome, default(""),
        "Homes with a store of their own within their residency: `HOME=URL`, with commas between several.";
    otlp_url: Option<String> = "traces.otlp_url", Url, default(""),
        "Collector of OpenTelemetry that gets a span of each decision, as http://127.0.0.1:4318/v1/traces; empty for none.";
    log_level: String = "log.level", Text, default("info"),
        "error, warn, info, debug, trace, or a tracing filter.";
    log_format: LogFormat = "log.format", Word(&["text", "json"]), default("text"),
        "How log lines look.";
}

impl NodeConfig {
    /// Returns the stores of the backup, if there is one.
    pub fn backup_location(&self) -> Option<BackupLocation> {
        self.backup.as_ref().map(|url| self.backup_location_at(url))
    }

    /// Like [`NodeConfig::backup_location`], with another main store.
    pub fn backup_location_at(&self, url: &StoreLocation) -> BackupLocation {
        BackupLocation {
            url: url.to_string(),
            region: self.backup_region.clone(),
            keys_url: self.backup_keys.as_ref().map(ToString::to_string),
            home_urls: self.backup_homes.iter().map(|(home, url)| (home.clone(), url.to_string())).collect(),
        }
    }

    /// Returns the settings with which this node's region gets its home, if it has none yet.
    pub fn home(&self) -> HomeSpec {
        let Self { survive, storage_redaction, privacy_mode, .. } = *self;
        let residency = self.residency.regions.clone();
        HomeSpec { survive, residency, storage_redaction, privacy_mode, ..HomeSpec::of_region(&self.region) }
    }
}

/// The type of a field of [`NodeConfig`].
trait FromSetting: Sized {
    /// Parses a text that is valid for the setting's [`Kind`].
    fn from_setting(text: &str) -> Option<Self>;
}

/// Implements [`FromSetting`] for partitions of types, each with its parser.
macro_rules! parsers {
    ($text:ident; $($($type:ty),+ => $parse:expr;)+) => {$($(
        impl FromSetting for $type {
            fn from_setting($text: &str) -> Option<Self> {
                $parse
            }
        }
    )+)+};
}

parsers! {
    text;
    bool, u32, u64, usize, String, PathBuf, SocketAddr, NodeId, Residency => text.parse().ok();
    Vec<Network> => Network::parse_list(text).ok();
    Vec<Witness> => Witness::parse_list(text).ok();
    [u8; 32] => parse_id(text);
    HomeStores => parse_home_stores(text).ok();
    StoreLocation => StoreLocation::parse(text).ok();
    SurvivalGoal, Redaction, PrivacyMode => Self::from_word(text);
    LogFormat => Some(if text == "json" { LogFormat::Json } else { LogFormat::Text });
}

/// An optional setting is absent if its text is empty.
impl<T: FromSetting> FromSetting for Option<T> {
    fn from_setting(text: &str) -> Option<Self> {
        if text.is_empty() { Some(None) } else { T::from_setting(text).map(Some) }
    }
}

fn parse_id(text: &str) -> Option<[u8; 32]> {
    hex::decode(text).ok()?.try_into().ok()
}

/// Object stores by the names of their homes.
pub type HomeStores = BTreeMap<String, StoreLocation>;

/// Parses `HOME=URL`, with commas between several.
pub fn parse_home_stores(text: &str) -> Result<HomeStores, String> {
    let parse = |one: &str| {
        let (home, url) = one.split_once('=').ok_or_else(|| format!("{one:?} is not HOME=URL"))?;
        Ok((home.trim().to_owned(), StoreLocation::parse(url.trim())?))
    };
    text.split(',').filter(|one| !one.trim().is_empty()).map(parse).collect()
}

/// Finds the setting with this path.
pub fn key(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// Finds the known path closest to a misspelt one, if any is close.
pub fn nearest(path: &str) -> Option<&'static str> {
    let leaf = |text: &'static str| text.rsplit('.').next().unwrap_or(text);
    let typed = path.rsplit('.').next().unwrap_or(path);
    KEYS.iter()
        .map(|key| {
            (edit_distance(path, key.path).min(edit_distance(typed, leaf(key.path)).saturating_add(1)), key.path)
        })
        .filter(|(steps, _)| *steps <= 3)
        .min()
        .map(|(_, path)| path)
}

/// Returns the problem of a value, with advice; `None` if it is valid for its kind.
pub fn fault(kind: Kind, value: &str) -> Option<String> {
    match kind {
        Text | Path if value.trim().is_empty() => Some("must not be empty".to_owned()),
        Text if value.len() > 256 => Some("has more than 256 bytes".to_owned()),
        Text | Path => None,
        Listen => value
            .parse::<SocketAddr>()
            .err()
            .map(|_| format!("{value:?} is not an address to bind; write ip:port, as in 127.0.0.1:8000")),
        Integer(from, to) => match value.parse::<u64>() {
            Ok(number) if (from..=to).contains(&number) => None,
            _ if to == u64::MAX => Some(format!("{value:?} is not an integer from {from} up")),
            _ => Some(format!("{value:?} is not an integer from {from} to {to}")),
        },
        Witnesses => Witness::parse_list(value).err(),
        Objects if value.is_empty() => None,
        Objects => StoreLocation::parse(value).err(),
        ObjectsByHome => parse_home_stores(value).err(),
        Id => parse_id(value).is_none().then(|| format!("{value:?} is not 64 hex digits")),
        Url if value.is_empty() => None,
        Url => match value.parse::<reqwest::Url>() {
            Ok(url) if matches!(url.scheme(), "http" | "https") => None,
            _ => Some(format!("{value:?} is not a URL; write it as http://127.0.0.1:4318/v1/traces")),
        },
        Networks => Network::parse_list(value).err(),
        Flag if value == "true" || value == "false" => None,
        Flag => Some(format!("{value:?} is neither true nor false")),
        Word(words) if words.contains(&value) => None,
        Word(words) => Some(format!("{value:?} is no known word; known are {}", words.join(", "))),
        Region => check_place_name("region", value).err(),
        Zone if value.is_empty() => None,
        Zone => check_place_name("zone", value).err(),
        Regions => value.parse::<Residency>().err(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_satisfy_their_own_kinds() {
        for key in KEYS {
            if let Some(value) = key.default {
                assert_eq!(fault(key.kind, value), None, "{}", key.path);
            }
        }
    }

    #[test]
    fn a_mistyped_path_finds_its_neighbour() {
        assert_eq!(nearest("node.regoin"), Some("node.region"));
        assert_eq!(nearest("data_dir"), Some("node.data_dir"));
        assert_eq!(nearest("something.else.entirely"), None);
    }

    #[test]
    fn faults_are_found() {
        for (kind, bad) in [
            (Kind::Listen, "localhost"),
            (Kind::Integer(1, 7), "8"),
            (Kind::Integer(1, 7), "-1"),
            (Kind::Flag, "yes"),
            (Kind::Region, ""),
            (Kind::Zone, "zone a"),
            (Kind::Regions, "eu-west-1;eu-west-3"),
            (Kind::Text, " "),
            (Kind::Objects, "https://store.example.org/bucket"),
            (Kind::Objects, "cold"),
            (Kind::Url, "collector:4318"),
        ] {
            assert!(fault(kind, bad).is_some(), "{kind:?} accepted {bad:?}");
        }
    }
}
