//! The table of all settings, with the field name, path, kind, default and description of each.
//!
//! [`NodeConfig`] is generated from this table. The table is also used to parse files, environment
//! variables and flags, and to produce the reference configuration and the output of
//! `nethical config print`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nethical_cluster::runtime::options::{BackupLocation, Witness};
use nethical_os::objects::StoreLocation;
use nethical_protocol::action::ActionKind;
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::Verdict;
use nethical_protocol::detector::{DetectorApi, DetectorOptions};
use nethical_protocol::fields::edit_distance;
use nethical_protocol::ids::NodeId;
use nethical_protocol::network::Network;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::settings::tiers::{TIER_AGE_S_MAX, TierSchedule};
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal, check_topology_name};
use nethical_protocol::topology::presets::Residency;

use super::{LogFormat, admin_token};
use crate::config::join_token;
use crate::host;
use Kind::{
    ActionKinds, Boolean, Id, Integer, ListenAddress, Networks, ObjectStore, ObjectStoresByHome, OneOf, Path, Region,
    Regions, Text, Url, Witnesses, Zone,
};

/// The type of a setting's value, which determines how the value is validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A non-empty string of at most 256 bytes.
    Text,
    /// Name of a cluster.
    ClusterName,
    /// A host name or IP address.
    Host,
    /// A comma-separated list of host names and IP addresses.
    Hosts,
    /// `HOST:PORT`.
    Address,
    /// A non-empty, comma-separated list of `HOST` or `HOST:PORT`.
    Addresses,
    /// A join token.
    JoinToken,
    /// A secret that is too long to guess.
    Token,
    /// A [`Kind::Token`] or its digest.
    AdminToken,
    /// A file system path. In a configuration file, a relative path is resolved against that file's
    /// directory.
    Path,
    /// `ip:port` to listen on.
    ListenAddress,
    /// An integer between the two bounds, inclusive.
    Integer(u64, u64),
    /// `true` or `false`.
    Boolean,
    /// A comma-separated list of witnesses, which are independent servers that cosign the audit
    /// trail. Each is written as `URL VKEY`, where `VKEY` is the witness's public verification key.
    Witnesses,
    /// The location of an object store, or an empty string for no store.
    ObjectStore,
    /// A comma-separated list of `HOME=URL` pairs. Each pair assigns an object store to a home.
    ObjectStoresByHome,
    /// 64 hex digits.
    Id,
    /// An `http://` or `https://` URL, or an empty string for no URL.
    Url,
    /// A comma-separated list of IP addresses and CIDR ranges.
    Networks,
    /// One of the listed strings.
    OneOf(&'static [&'static str]),
    /// A non-empty, comma-separated list of action kinds.
    ActionKinds,
    /// Name of a region.
    Region,
    /// Name of an availability zone; empty if unknown.
    Zone,
    /// The regions that data must stay in (a [`Residency`]). The value is a comma-separated list of
    /// regions and of presets such as `EU_GDPR`.
    Regions,
}

/// The definition of one setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Key {
    /// Dotted path of the setting in the TOML file.
    pub path: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// The default value. A setting without a default is either required or optional, depending on
    /// [`Key::required`].
    pub default: Option<&'static str>,
    /// Whether a node needs this setting to start.
    pub required: bool,
    /// Whether `nethical config print` must hide the value.
    pub secret: bool,
    /// One-line description of the setting.
    pub meaning: &'static str,
}

impl Key {
    /// Returns the name of the setting's environment variable. For example, `node.id` becomes
    /// `NETHICAL_NODE_ID`.
    pub fn env_variable(&self) -> String {
        format!("NETHICAL_{}", self.path.replace('.', "_").to_uppercase())
    }
}

const OPTIONAL: Key = Key { path: "", kind: Text, default: None, required: false, secret: false, meaning: "" };
const REQUIRED: Key = Key { required: true, ..OPTIONAL };
const SECRET: Key = Key { secret: true, ..OPTIONAL };

const fn default(value: &'static str) -> Key {
    Key { default: Some(value), ..OPTIONAL }
}

/// Declares [`KEYS`], [`NodeConfig`] and its parser. Each setting is one row of the form
/// `field: Type = "path", kind, presence, "meaning";`. `presence` is `REQUIRED`, `OPTIONAL`,
/// `SECRET` or `default("value")`.
macro_rules! declare_settings {
    ($($field:ident: $type:ty = $path:literal, $kind:expr, $presence:expr, $meaning:literal;)+) => {
        /// All settings, in the order of `config/reference.toml`.
        pub const KEYS: &[Key] = &[$(Key { path: $path, kind: $kind, meaning: $meaning, ..$presence }),+];

        /// The validated configuration of a node. The files that it refers to have not been opened
        /// yet.
        #[allow(rustdoc::bare_urls, reason = "the meanings are also printed as plain text")]
        #[derive(Debug, Clone)]
        pub struct NodeConfig {
            $(#[doc = $meaning] pub $field: $type,)+
        }

        impl NodeConfig {
            /// Builds the configuration. `text_of` takes the path of a setting and returns the
            /// value to parse.
            pub(super) fn parse(text_of: impl Fn(&str) -> Option<String>) -> Option<Self> {
                Some(Self { $($field: FromSetting::from_setting(&text_of($path)?)?,)+ })
            }
        }
    };
}

declare_settings! {
    cluster: String = "cluster.name", Kind::ClusterName, REQUIRED,
        "Name of the cluster, which is part of the identifier of every audit log. It cannot be changed.";
    partitions: Option<u32> = "cluster.partitions", Integer(1, 1024), OPTIONAL,
        "Number of partitions in a new cluster. Each partition serves a share of the agents. Defaults to one per node.";
    replicas: u32 = "cluster.replicas", Integer(1, 7), default("3"),
        "Number of nodes that store each partition and vote in its Raft group, once the cluster has that many nodes.";
    replace_after_s: u64 = "cluster.replace_after_s", Integer(0, 1 << 32), default("300"),
        "If a node is unreachable for this many seconds, its replicas are rebuilt on other nodes. 0 disables this \
        replacement. Must be the same on every node.";
    revocation_bound_s: u64 = "cluster.revocation_bound_s", Integer(10, 604_800), default("10"),
        "Seconds for which a node keeps deciding after it has lost contact with the control group. Holds and \
        revocations can take this long to reach an unreachable node. Must be the same on every node.";
    restored: Option<[u8; 32]> = "cluster.restored", Id, OPTIONAL,
        "Id of a cluster created by `nethical init --restore`. Its nodes load their initial state from the backup.";
    clock_jump_max_s: u64 = "cluster.clock_jump_max_s", Integer(0, 1 << 32), default("1209600"),
        "Largest forward clock jump that the cluster accepts, in seconds since the last timestamp in the Raft log. \
        After a larger jump, the cluster waits until an operator runs `nethical cluster confirm clock`. Must be above \
        86400, or 0 for no limit.";
    survive: Option<SurvivalGoal> = "home.survive", OneOf(&["region", "zone"]), OPTIONAL,
        "The outage that this region's partitions must survive: `region` or `zone`. The default is the largest outage \
        that the nodes' locations can tolerate.";
    residency: Residency = "home.residency", Regions, REQUIRED,
        "Regions in which this region's partitions may store their data. A preset such as EU_GDPR stands for several \
        regions. ANYWHERE allows all regions.";
    storage_redaction: Redaction = "home.storage_redaction", OneOf(&["none", "minimal", "standard", "aggressive"]), default("none"),
        "Minimum redaction level for the actions that this region's partitions store. Redaction masks personal data \
        and secrets.";
    privacy_mode: PrivacyMode = "home.privacy_mode", OneOf(&["standard", "differential"]), default("standard"),
        "Whether statistics show exact counts (standard) or counts with random noise (differential). This is the \
        default for new tenants on this region's partitions.";
    node: NodeId = "node.id", Integer(1, u64::MAX), REQUIRED,
        "Id of this node. It must never be reused for another node.";
    region: String = "node.region", Region, REQUIRED,
        "Region of this node. It cannot be changed.";
    zone: String = "node.zone", Zone, default(""),
        "Availability zone of this node, or empty if unknown. It cannot be changed.";
    host: Option<String> = "node.host", Kind::Host, OPTIONAL,
        "Host name or IP address at which other nodes and clients reach this node. Defaults to this machine's IP \
        address.";
    peer_address: Option<String> = "node.peer_address", Kind::Address, OPTIONAL,
        "HOST:PORT at which other nodes reach this node, if it differs from node.host and the port of listen.peer.";
    data_dir: PathBuf = "node.data_dir", Path, REQUIRED,
        "Directory for the write-ahead log, snapshots and audit log files.";
    ballast_bytes: u64 = "node.ballast_bytes", Integer(0, 1 << 40), default("67108864"),
        "Size of the ballast file in bytes, or 0 for no file. The file reserves space that the node releases when its \
        disk is full. A disk counts as nearly full when its free space is below four times this size. A partition \
        stops making decisions while a majority of its nodes have nearly full disks.";
    drain_on_stop_s: u64 = "node.drain_on_stop_s", Integer(0, 3600), default("10"),
        "Maximum number of seconds for which a stopping node transfers its leadership to other nodes.";
    join_addresses: JoinAddresses = "join.address", Kind::Addresses, OPTIONAL,
        "The seeds: comma-separated peer addresses, as HOST or HOST:PORT, at which this node looks for its cluster at \
        every start. Use the same list on every node. A node without seeds is standalone.";
    join_token: Option<String> = "join.token", Kind::JoinToken, SECRET,
        "Token from `nethical node token create`. Used only at the first start.";
    http_listen: SocketAddr = "listen.http", ListenAddress, default("127.0.0.1:8000"),
        "Address on which this node accepts HTTP clients.";
    quic_listen: SocketAddr = "listen.quic", ListenAddress, default("127.0.0.1:9000"),
        "UDP address on which this node accepts QUIC clients.";
    peer_listen: SocketAddr = "listen.peer", ListenAddress, default("127.0.0.1:9100"),
        "UDP address on which this node accepts connections from other nodes (QUIC with mutual TLS).";
    health_listen: Option<SocketAddr> = "listen.health", ListenAddress, OPTIONAL,
        "Address of an optional listener that serves only /livez, /readyz and /metrics, so that health checks do not \
        queue behind client traffic.";
    console_listen: Option<SocketAddr> = "listen.console", ListenAddress, OPTIONAL,
        "Loopback address of an optional plaintext listener for the console, for a browser that does not trust the \
        node's certificate. It accepts only login links. Port 0 selects a free port. Set by `nethical hook install`.";
    heartbeat_ms: u64 = "raft.heartbeat_ms", Integer(20, 10_000), default("250"),
        "Interval between Raft heartbeats, in milliseconds.";
    election_min_ms: u64 = "raft.election_min_ms", Integer(50, 60_000), default("750"),
        "Minimum Raft election timeout, in milliseconds. The timeouts double after each failed election.";
    election_max_ms: u64 = "raft.election_max_ms", Integer(60, 60_000), default("1200"),
        "Maximum Raft election timeout, in milliseconds. This is also the duration of the leader lease, during which \
        no other leader can be elected.";
    body_bytes_max: usize = "listener.body_bytes_max", Integer(1_024, 2_097_152), default("1048576"),
        "Maximum size of an HTTP request body, in bytes.";
    actions_per_second: u32 = "listener.actions_per_second", Integer(0, 10_000_000), default("0"),
        "Maximum number of actions per second that this node accepts from each tenant, or 0 for no limit.";
    requests_per_second: u32 = "listener.requests_per_second", Integer(0, 10_000_000), default("0"),
        "Maximum number of requests per second that this node accepts from each client address, or 0 for no limit.";
    admin_token: Option<String> = "listener.admin_token", Kind::AdminToken, SECRET,
        "The initial admin token, or `sha256:` and its digest. If unset, local callers can request decisions without a credential.";
    developer_token: Option<String> = "listener.developer_token", Kind::Token, SECRET,
        "Bearer token for a developer who runs a cluster on their own machine. Set by `nethical dev`.";
    proxies: Vec<Network> = "listener.proxies", Networks, default(""),
        "Comma-separated addresses or CIDR ranges of the proxies that forward client requests to this node, such as \
        10.0.0.7 or 10.0.9.0/28. Their X-Forwarded-For header is trusted, and they are never banned or blocked.";
    public_url: Option<String> = "listener.public_url", Url, default(""),
        "Public URL of the cluster, used for links in notifications. If empty, links point to this node's HTTP \
        address.";
    private_networks: Vec<Network> = "notifications.private_networks", Networks, default(""),
        "Comma-separated private addresses or CIDR ranges that webhooks and other notifications may be sent to, such \
        as 10.0.0.7 or 10.0.0.0/8.";
    tls_names: Vec<String> = "tls.names", Kind::Hosts, default(""),
        "Comma-separated extra host names for the listeners' certificate, such as the name of a load balancer.";
    certificate_lifetime_s: u64 = "tls.lifetime_s", Integer(30, 31_536_000), default("7776000"),
        "Lifetime of the listeners' certificate in seconds. The node renews it after a third of this time.";
    has_http_tls: bool = "tls.http", Boolean, default("false"),
        "Whether the HTTP listener requires TLS 1.3 instead of serving plaintext.";
    http_cert_path: Option<PathBuf> = "tls.http_cert", Path, OPTIONAL,
        "PEM file with a separate certificate for the HTTP listener. Defaults to one from the cluster's CA.";
    http_key_path: Option<PathBuf> = "tls.http_key", Path, OPTIONAL,
        "PEM file with the private key for tls.http_cert.";
    client_ca_path: Option<PathBuf> = "tls.client_ca", Path, OPTIONAL,
        "Optional PEM file with the CAs that are trusted for client certificates.";
    keyring_path: PathBuf = "keys.keyring", Path, REQUIRED,
        "Path of the keyring, an encrypted file with the keys that protect all other encryption keys. The node must be \
        able to write to it. Back it up separately from the data.";
    kek_path: Option<PathBuf> = "keys.kek", Path, OPTIONAL,
        "File with the key that decrypts the keyring (keys.keyring), as 64 hex digits. Store it separately from the \
        keyring.";
    kek_command: Option<String> = "keys.kek_command", Text, OPTIONAL,
        "Shell command that prints the keyring's decryption key, for example by calling a key management service. \
        Overrides keys.kek.";
    witnesses: Vec<Witness> = "audit.witnesses", Witnesses, default(""),
        "Comma-separated witnesses, which are independent servers that check and cosign the audit trail. Give each \
        one's URL and public key as `URL VKEY`. Must be the same on every node.";
    warm_after_s: u64 = "audit.warm_after_s", Integer(0, TIER_AGE_S_MAX), default("604800"),
        "Age in seconds at which an audit log file moves to the warm tier, where it is compressed further. A file's \
        age is that of its newest record. 0 disables the warm tier. Applies only when this region's home is created.";
    cold_after_s: u64 = "audit.cold_after_s", Integer(0, TIER_AGE_S_MAX), default("2592000"),
        "Age in seconds at which an audit log file moves from the warm tier to the cold tier. Cold files are removed \
        from the local disk and read from the backup. 0 disables the cold tier. Applies only when this region's home \
        is created.";
    archive_after_s: u64 = "audit.archive_after_s", Integer(0, TIER_AGE_S_MAX), default("34560000"),
        "Age in seconds at which an audit log file moves to the archive tier. Archived files are stored only in the \
        backup, and have no index for text search. 0 disables the archive tier. Applies only when this region's home \
        is created.";
    copy_bytes_per_s: u64 = "audit.copy_bytes_per_s", Integer(1, 1 << 40), default("67108864"),
        "Maximum rate, in bytes per second, at which this node copies audit log files from other nodes to build a new \
        replica.";
    backup: Option<StoreLocation> = "backup.url", ObjectStore, default(""),
        "Object store for the backup and for old audit log files (the cold and archive tiers): file:///DIRECTORY, \
        s3://, gs:// or az://BUCKET/PREFIX. If empty, there is no backup. Must be the same on every node.";
    backup_region: String = "backup.region", Text, default("unknown"),
        "Region of the object store at backup.url. A partition is backed up there only if its data residency setting \
        allows this region.";
    backup_keys: Option<StoreLocation> = "backup.keys_url", ObjectStore, default(""),
        "Separate object store for the backup's key-encryption keys. This store must delete objects permanently, or \
        destroyed keys could be recovered. If empty, the keys are stored with the data.";
    backup_homes: HomeStores = "backup.home_urls", ObjectStoresByHome, default(""),
        "Comma-separated `HOME=URL` pairs. Each pair gives one home's partitions their own backup store. Choose a \
        store in a region that the home's data residency setting allows.";
    detector_url: Option<String> = "detector.url", Url, default(""),
        "URL of an external detector, which runs a machine learning model on the text of actions, such as \
        http://127.0.0.1:5002/analyze. If empty, no model is used.";
    detector_api: DetectorApi = "detector.api", OneOf(&["presidio", "tei"]), default("presidio"),
        "API of the external detector: presidio (POST /analyze) or tei (POST /predict of Text Embeddings Inference).";
    detector_region: Option<String> = "detector.region", Region, OPTIONAL,
        "Region of the external detector. If unset, it receives text only from homes whose residency is ANYWHERE.";
    detector_kinds: Vec<ActionKind> = "detector.kinds", ActionKinds, default("message"),
        "Comma-separated kinds of action that the external detector scans. Must be the same on every node.";
    detector_labels: Option<String> = "detector.labels", Text, OPTIONAL,
        "Comma-separated entity types or classifier labels that count, such as PERSON. Required for tei. If unset, \
        all of Presidio's entity types count.";
    detector_score_min: u16 = "detector.score_min", Integer(0, 1_000), default("500"),
        "Minimum score, from 0 to 1000, at which an entity or a label counts as found.";
    detector_language: String = "detector.language", Text, default("en"),
        "Language of the text, which is sent to Presidio.";
    detector_timeout_ms: u64 = "detector.timeout_ms", Integer(1, 25_000), default("2000"),
        "Time limit for the external detector to scan one action, in milliseconds.";
    detector_on_failure: Verdict = "detector.on_failure", OneOf(&["block", "allow"]), default("block"),
        "What happens to an action that the external detector fails to scan: block it, or allow the policy to decide.";
    otlp_url: Option<String> = "traces.otlp_url", Url, default(""),
        "URL of an OpenTelemetry collector that receives a span for each decision, such as \
        http://127.0.0.1:4318/v1/traces. If empty, tracing is disabled.";
    log_level: String = "log.level", Text, default("info"),
        "Log level (error, warn, info, debug or trace), or a filter such as info,nethical_cluster=debug.";
    log_format: LogFormat = "log.format", OneOf(&["text", "json"]), default("text"),
        "Format of log lines: text or json.";
}

impl NodeConfig {
    /// Returns the locations of the backup stores, or `None` if `backup.url` is not set.
    pub fn backup_location(&self) -> Option<BackupLocation> {
        self.backup.as_ref().map(|url| self.backup_location_at(url))
    }

    /// Like [`NodeConfig::backup_location`], but uses `url` as the main store.
    pub fn backup_location_at(&self, url: &StoreLocation) -> BackupLocation {
        BackupLocation {
            url: url.to_string(),
            region: self.backup_region.clone(),
            keys_url: self.backup_keys.as_ref().map(ToString::to_string),
            home_urls: self.backup_homes.iter().map(|(home, url)| (home.clone(), url.to_string())).collect(),
        }
    }

    /// Returns the settings of the external detector, or `None` if `detector.url` is not set.
    pub fn detector(&self) -> Option<DetectorOptions> {
        let labels = self.detector_labels.as_deref().unwrap_or_default().split(',').map(str::trim);
        Some(DetectorOptions {
            url: self.detector_url.clone()?,
            api: self.detector_api,
            region: self.detector_region.clone().unwrap_or_default(),
            kinds: self.detector_kinds.clone(),
            labels: labels.filter(|label| !label.is_empty()).map(str::to_owned).collect(),
            score_min: self.detector_score_min,
            language: self.detector_language.clone(),
            timeout: Duration::from_millis(self.detector_timeout_ms),
            on_failure: self.detector_on_failure,
        })
    }

    /// Returns the specification of a home for this node's region. That home is created if the
    /// region does not have one yet.
    pub fn home(&self) -> HomeSpec {
        let Self { survive, storage_redaction, privacy_mode, warm_after_s, cold_after_s, archive_after_s, .. } = *self;
        let tiers = TierSchedule { warm_after_s, cold_after_s, archive_after_s };
        let residency = self.residency.regions.clone();
        HomeSpec { survive, residency, storage_redaction, privacy_mode, tiers, ..HomeSpec::for_region(&self.region) }
    }
}

/// A type that can be parsed from a setting into a field of [`NodeConfig`].
trait FromSetting: Sized {
    /// Parses a value that has already been validated against the setting's [`Kind`].
    fn from_setting(text: &str) -> Option<Self>;
}

/// Implements [`FromSetting`] for groups of types that share a parsing expression.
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
    bool, u16, u32, u64, usize, String, PathBuf, SocketAddr, NodeId, Residency => text.parse().ok();
    Vec<String> => host::parse_list(text).ok();
    JoinAddresses => host::parse_addresses(text).ok().map(JoinAddresses);
    Vec<Network> => Network::parse_list(text).ok();
    Vec<Witness> => Witness::parse_list(text).ok();
    [u8; 32] => parse_id(text);
    HomeStores => parse_home_stores(text).ok();
    StoreLocation => StoreLocation::parse(text).ok();
    SurvivalGoal, Redaction, PrivacyMode, DetectorApi, Verdict => Self::from_word(text);
    Vec<ActionKind> => parse_action_kinds(text).ok();
    LogFormat => Some(if text == "json" { LogFormat::Json } else { LogFormat::Text });
}

/// An empty string parses as `None`.
impl<T: FromSetting> FromSetting for Option<T> {
    fn from_setting(text: &str) -> Option<Self> {
        if text.is_empty() { Some(None) } else { T::from_setting(text).map(Some) }
    }
}

fn parse_id(text: &str) -> Option<[u8; 32]> {
    hex::decode(text).ok()?.try_into().ok()
}

fn parse_action_kinds(text: &str) -> Result<Vec<ActionKind>, String> {
    let unknown = |word: &str| {
        format!("{word:?} is not a kind of action; expected {}", ActionKind::ALL.map(ActionKind::as_str).join(", "))
    };
    text.split(',').map(str::trim).map(|word| ActionKind::from_word(word).ok_or_else(|| unknown(word))).collect()
}

/// The seed addresses in `join.address`, each as `host:port`.
#[derive(Debug, Clone)]
pub struct JoinAddresses(pub Vec<String>);

/// Object stores keyed by home name.
pub type HomeStores = BTreeMap<String, StoreLocation>;

/// Parses a comma-separated list of `HOME=URL` pairs.
pub fn parse_home_stores(text: &str) -> Result<HomeStores, String> {
    let parse = |pair: &str| {
        let (home, url) = pair.split_once('=').ok_or_else(|| format!("{pair:?} is not HOME=URL"))?;
        Ok((home.trim().to_owned(), StoreLocation::parse(url.trim())?))
    };
    text.split(',').filter(|pair| !pair.trim().is_empty()).map(parse).collect()
}

/// Finds the setting with this path.
pub fn key(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// Returns the valid setting path that is closest to a misspelt `path`, or `None` if no path is
/// within an edit distance of 3.
pub fn closest_path(path: &str) -> Option<&'static str> {
    let last_segment = |text: &'static str| text.rsplit('.').next().unwrap_or(text);
    let typed_segment = path.rsplit('.').next().unwrap_or(path);
    let distance_to = |known_path: &'static str| {
        // A setting that was written in the wrong section, or in none, counts as one edit.
        let segment_distance = edit_distance(typed_segment, last_segment(known_path)).saturating_add(1);
        edit_distance(path, known_path).min(segment_distance)
    };
    let candidates = KEYS.iter().map(|key| (distance_to(key.path), key.path));
    candidates.filter(|(distance, _)| *distance <= 3).min().map(|(_, path)| path)
}

/// Validates `value` against `kind`. Returns an error message if the value is invalid.
pub fn validation_error(kind: Kind, value: &str) -> Option<String> {
    match kind {
        Text | Path if value.trim().is_empty() => Some("must not be empty".to_owned()),
        Text if value.len() > 256 => Some("must be at most 256 bytes long".to_owned()),
        Text | Path => None,
        Kind::ClusterName => host::parse_cluster_name(value).err(),
        Kind::Host => host::parse(value).err(),
        Kind::Hosts => host::parse_list(value).err(),
        Kind::Address if host::parse_addresses(value).is_ok_and(|parsed| parsed == [value]) => None,
        Kind::Address => Some(format!("{value:?} is not HOST:PORT, such as n1.example.org:9100")),
        Kind::Addresses if value.trim().is_empty() => Some("must not be empty".to_owned()),
        Kind::Addresses => host::parse_addresses(value).err(),
        Kind::JoinToken => join_token::ca_fingerprint(value).err(),
        Kind::Token => admin_token::check_token(value).err(),
        Kind::AdminToken => admin_token::check(value).err(),
        ListenAddress => value
            .parse::<SocketAddr>()
            .err()
            .map(|_| format!("{value:?} is not a listen address; expected ip:port, such as 127.0.0.1:8000")),
        Integer(min, max) => match value.parse::<u64>() {
            Ok(number) if (min..=max).contains(&number) => None,
            _ if max == u64::MAX => Some(format!("{value:?} is not an integer of at least {min}")),
            _ => Some(format!("{value:?} is not an integer from {min} to {max}")),
        },
        Witnesses => Witness::parse_list(value).err(),
        ObjectStore if value.is_empty() => None,
        ObjectStore => StoreLocation::parse(value).err(),
        ObjectStoresByHome => parse_home_stores(value).err(),
        Id => parse_id(value).is_none().then(|| format!("{value:?} is not 64 hex digits")),
        Url if value.is_empty() => None,
        Url => match value.parse::<reqwest::Url>() {
            Ok(url) if matches!(url.scheme(), "http" | "https") => None,
            _ => Some(format!("{value:?} is not an HTTP URL, such as http://127.0.0.1:4318/v1/traces")),
        },
        Networks => Network::parse_list(value).err(),
        Boolean if value == "true" || value == "false" => None,
        Boolean => Some(format!("{value:?} is neither true nor false")),
        OneOf(choices) if choices.contains(&value) => None,
        OneOf(choices) => Some(format!("{value:?} is not a valid value; expected one of {}", choices.join(", "))),
        ActionKinds => parse_action_kinds(value).err(),
        Region => check_topology_name("region", value).err(),
        Zone if value.is_empty() => None,
        Zone => check_topology_name("zone", value).err(),
        Regions => value.parse::<Residency>().err(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_valid_for_its_kind() {
        for key in KEYS {
            if let Some(value) = key.default {
                assert_eq!(validation_error(key.kind, value), None, "{}", key.path);
            }
        }
    }

    #[test]
    fn the_closest_path_is_suggested_for_a_mistyped_one() {
        assert_eq!(closest_path("node.regoin"), Some("node.region"));
        assert_eq!(closest_path("data_dir"), Some("node.data_dir"));
        assert_eq!(closest_path("something.else.entirely"), None);
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (kind, bad) in [
            (Kind::ListenAddress, "localhost"),
            (Kind::Address, "n1.example.org"),
            (Kind::Address, "n1:9100,n2:9100"),
            (Kind::Integer(1, 7), "8"),
            (Kind::Integer(1, 7), "-1"),
            (Kind::Boolean, "yes"),
            (Kind::ActionKinds, "message,chat"),
            (Kind::ActionKinds, ""),
            (Kind::Region, ""),
            (Kind::Zone, "zone a"),
            (Kind::Regions, "eu-west-1;eu-west-3"),
            (Kind::Text, " "),
            (Kind::ObjectStore, "https://store.example.org/bucket"),
            (Kind::ObjectStore, "cold"),
            (Kind::Url, "collector:4318"),
        ] {
            assert!(validation_error(kind, bad).is_some(), "{kind:?} accepted {bad:?}");
        }
    }
}
