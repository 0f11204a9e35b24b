//! Builds a node's configuration from a TOML file, the environment and flags.
//!
//! Later layers win: built-in default < `--config` file < `--env-file` < `NETHICAL_*` environment <
//! flags. All problems of all layers are reported at once, with their lines. An unknown region or
//! residency policy prevents the start; it never becomes a permissive default. `run` starts the
//! node from the result.
#![allow(clippy::disallowed_methods, reason = "the node's outermost layer reads files and the environment")]

use std::net::SocketAddr;
use std::path::PathBuf;

use nethical_cluster::runtime::options::Witness;
use nethical_host::objects::Place;
use nethical_protocol::ids::NodeId;

pub mod check;
pub mod dialect;
pub mod file;
pub mod keys;
pub mod load;
pub mod networks;
pub mod region;

pub use load::{Layers, UNREAD};
use networks::Network;
pub use region::ResidencyPolicy;

/// The checked configuration of a node. No path is opened yet.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Name of the cluster, the first part of every audit log's origin. Never changes.
    pub cluster: String,
    /// Id of this node.
    pub node: NodeId,
    /// Region of this node, one of [`region::REGIONS`].
    pub region: String,
    /// Residency zone. In this release, all members of a cluster are in one zone.
    pub zone: String,
    /// Residency policy of the zone. [`check`] has verified that it allows the regions of all
    /// members.
    pub residency: &'static ResidencyPolicy,
    /// Folder of the log, the snapshots and the audit segments.
    pub data_dir: PathBuf,
    /// Size of the file that the node holds in reserve, in bytes; 0 for none.
    pub ballast_bytes: u64,
    /// True if the node ends its own drain whenever it starts.
    pub undrain: bool,
    /// Address of the HTTP door.
    pub http_listen: SocketAddr,
    /// Address of the QUIC door for clients.
    pub quic_listen: SocketAddr,
    /// Address of the QUIC endpoint for other nodes. It requires client certificates.
    pub peer_listen: SocketAddr,
    /// Address for probes and metrics alone.
    pub health_listen: Option<SocketAddr>,
    /// Members of the cluster including this node, sorted by id: the founding ones, or those of the
    /// time when this node was invited.
    pub peers: Vec<PeerConfig>,
    /// Number of partition groups. Fixed when the cluster is initialised.
    pub partitions: u32,
    /// True if no layer sets the number of partitions. An existing cluster then keeps its own.
    pub partitions_left_out: bool,
    /// Number of voters that each group should have. While there are fewer members, it has fewer.
    pub replicas: u32,
    /// Raft's heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// Lower bound of Raft's election timeout, in milliseconds.
    pub election_min_ms: u64,
    /// Upper bound of Raft's election timeout, in milliseconds. It is also the leader lease.
    pub election_max_ms: u64,
    /// Maximum size of an HTTP body, in bytes.
    pub body_bytes_max: usize,
    /// Actions a second that the doors take of each tenant; 0 for no bound.
    pub actions_per_second: u32,
    /// Requests a second that this node takes from each address; 0 for no limit.
    pub requests_per_second: u32,
    /// Percentage of its rate that a flood keeps while other tenants ask.
    pub flood_percent: u64,
    /// The cluster's certificate authority, PEM.
    pub ca_path: PathBuf,
    /// This node's certificate, PEM.
    pub cert_path: PathBuf,
    /// This node's private key, PEM.
    pub key_path: PathBuf,
    /// True if the HTTP door has TLS.
    pub has_http_tls: bool,
    /// The HTTP door's own certificate and key, PEM. Without them it shows this node's.
    pub http_identity: Option<(PathBuf, PathBuf)>,
    /// Another authority of clients' certificates beside the cluster's, PEM.
    pub client_ca_path: Option<PathBuf>,
    /// Sealed file of ring and signing keys (`nethical_audit::keys::Keyring`).
    pub keyring_path: PathBuf,
    /// File of the keyring's key-encryption key: 64 hex digits.
    pub kek_path: PathBuf,
    /// A `tracing` filter: `info`, or `info,nethical=debug`.
    pub log_level: String,
    /// Format of log lines.
    pub log_format: LogFormat,
    /// Collector that gets a span of each decision, if there is one.
    pub otlp_url: Option<String>,
    /// True if this node was invited into an existing cluster. `peers` then has the members of that
    /// time.
    pub joined: bool,
    /// True if this set of nodes may initialise the cluster when the data folder is empty.
    pub bootstrap: bool,
    /// Token that administrators send as `Authorization: Bearer …`. `None` leaves administration
    /// open, for development.
    pub admin_token: Option<String>,
    /// Proxies in front of the doors. Their addresses are never banned.
    pub proxies: Vec<Network>,
    /// Witnesses that receive the cluster log's checkpoints.
    pub witnesses: Vec<Witness>,
    /// Age in seconds at which audit segments move to the warm tier; 0 for never.
    pub warm_after_s: u64,
    /// Object store of the cold tier, if there is one.
    pub cold: Option<Place>,
    /// Age in seconds at which warm segments move to the cold tier; 0 for never.
    pub cold_after_s: u64,
    /// Size of the disk cache for parts of cold files, in bytes; 0 for none.
    pub promoted_bytes: u64,
    /// Maximum bytes per second of audit segments that this node copies from others.
    pub copy_bytes_per_s: u64,
    /// File of the ethical taxonomy; `None` for the built-in one.
    pub taxonomy_path: Option<PathBuf>,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerConfig {
    /// Node id of the member.
    pub id: NodeId,
    /// Region of the member.
    pub region: String,
    /// `host:port` of the peer endpoint. A name is looked up for each new connection.
    pub peer: String,
    /// `host:port` of the HTTP door, as clients reach it.
    pub http: String,
    /// `host:port` of the QUIC door, as clients reach it.
    pub quic: String,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// The severity of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The node starts, but the setting may have a surprising effect.
    Warning,
    /// The node does not start until the setting is corrected.
    Error,
    /// The node refuses to start for safety: data could end up where it must not be. Exit code 3.
    Refusal,
}

/// One problem of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct ConfigProblem {
    /// Severity of the problem.
    pub severity: Severity,
    /// File or variable that causes the problem; empty if no layer does.
    pub place: String,
    /// Line in the file, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    /// Description of the problem, and advice.
    pub message: String,
}

impl ConfigProblem {
    /// Creates a problem at the place of an origin.
    pub fn at(severity: Severity, origin: &Origin, message: impl Into<String>) -> Self {
        Self { severity, place: origin.place(), line: origin.line(), message: message.into() }
    }

    /// Creates a problem that belongs to no single line.
    pub fn of_whole(severity: Severity, message: impl Into<String>) -> Self {
        Self { severity, place: String::new(), line: None, message: message.into() }
    }
}

impl std::fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.place.as_str(), self.line) {
            ("", _) => f.write_str(&self.message),
            (place, Some(line)) => write!(f, "{place}:{line}: {}", self.message),
            (place, None) => write!(f, "{place}: {}", self.message),
        }
    }
}

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// Built in.
    Default,
    /// A file (TOML or env) and the line in it, from 1.
    File {
        /// Path as the operator typed it.
        path: String,
        /// Line number, from 1.
        line: usize,
    },
    /// A variable of the process environment.
    Environment(String),
    /// A flag of the command line.
    Flag(String),
}

impl Origin {
    fn place(&self) -> String {
        match self {
            Origin::Default => "default".to_owned(),
            Origin::File { path, .. } => path.clone(),
            Origin::Environment(name) => format!("${name}"),
            Origin::Flag(name) => name.clone(),
        }
    }

    fn line(&self) -> Option<usize> {
        match self {
            Origin::File { line, .. } => Some(*line),
            _ => None,
        }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.line() {
            Some(line) => write!(f, "{}:{line}", self.place()),
            None => f.write_str(&self.place()),
        }
    }
}
