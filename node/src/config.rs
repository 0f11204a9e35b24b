//! Builds a node's configuration from a TOML file, the environment and flags.
//!
//! Later layers win: built-in default < `--config` file < `--env-file` < `NETHICAL_*` environment <
//! flags. All problems of all layers are reported at once, with their lines. A missing or
//! misspelt residency prevents the start; it never becomes a permissive default. `run` starts the
//! node from the result.
#![allow(clippy::disallowed_methods, reason = "the node's outermost layer reads files and the environment")]

use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;

pub mod check;
pub mod file;
pub mod keys;
pub mod load;
pub mod networks;
pub mod variables;

pub use keys::NodeConfig;
pub use load::{Layers, UNREAD};

/// Returns the variables of the process environment that are UTF-8.
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct PeerConfig {
    /// Node id of the member.
    pub id: NodeId,
    /// Region of the member.
    pub region: String,
    /// Availability zone of the member. Empty if unknown.
    pub zone: String,
    /// `host:port` of the HTTP listener, as clients reach it.
    pub http: String,
    /// `host:port` of the QUIC listener, as clients reach it.
    pub quic: String,
    /// `host:port` of the peer endpoint. A name is looked up for each new connection.
    pub peer: String,
}

impl PeerConfig {
    /// Returns the member without its addresses.
    pub fn ring_node(&self) -> RingNode {
        RingNode { node: self.id, region: self.region.clone(), zone: self.zone.clone() }
    }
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
    /// Cause of the problem. Its place is empty if no layer causes it.
    #[serde(flatten)]
    pub origin: Origin,
    /// Description of the problem, and advice.
    pub message: String,
}

impl ConfigProblem {
    /// Creates a problem at the place of an origin.
    pub fn at(severity: Severity, origin: &Origin, message: impl Into<String>) -> Self {
        Self { severity, origin: origin.clone(), message: message.into() }
    }
}

impl std::fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.origin.place.is_empty() {
            f.write_str(&self.message)
        } else {
            write!(f, "{}: {}", self.origin, self.message)
        }
    }
}

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Origin {
    /// A file as the operator typed it, a `$VARIABLE`, a flag, or `default`.
    pub place: String,
    /// Line in the file, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
}

impl Origin {
    /// Returns a source without a line.
    pub fn named(place: impl Into<String>) -> Self {
        Self { place: place.into(), line: None }
    }

    /// Returns the source of built-in values.
    pub fn built_in() -> Self {
        Self::named("default")
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}", self.place),
            None => f.write_str(&self.place),
        }
    }
}
