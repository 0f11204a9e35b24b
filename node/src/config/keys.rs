//! The table of all settings: path, kind, default and meaning. Files, environment, flags, `config
//! print` and the reference file all use it.

use nethical_cluster::runtime::options::Witness;
use nethical_host::objects::Place;
use nethical_protocol::members::edits;

use super::networks::Network;
use super::region;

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
    /// `http://` or `https://` URL; empty for none.
    Url,
    /// Networks of IP addresses, separated by commas.
    Networks,
    /// One of these words.
    Word(&'static [&'static str]),
    /// One of [`region::REGIONS`].
    Region,
    /// One of [`region::POLICIES`].
    Residency,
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

const fn set(path: &'static str, kind: Kind, default: &'static str, meaning: &'static str) -> Key {
    Key { path, kind, default: Some(default), required: false, secret: false, meaning }
}

const fn must(path: &'static str, kind: Kind, meaning: &'static str) -> Key {
    Key { path, kind, default: None, required: true, secret: false, meaning }
}

/// All settings except the list of members (`[[peers]]`), in the order of the reference file.
pub const KEYS: &[Key] = &[
    must("cluster.name", Kind::Text, "The cluster's name, in every audit log's origin. Never changes."),
    set("cluster.zone", Kind::Text, "global", "The residency zone that this cluster's members form."),
    must("cluster.residency", Kind::Residency, "Which regions the zone's data may be in. Unknown names are refused."),
    set("cluster.partitions", Kind::Integer(1, 1024), "12", "Partition groups. Fixed when the cluster is initialised."),
    set("cluster.replicas", Kind::Integer(1, 7), "3", "Voters of each group, as soon as there are as many members."),
    set(
        "cluster.bootstrap",
        Kind::Flag,
        "false",
        "These nodes may initialise the cluster when their folders are empty.",
    ),
    set("cluster.joined", Kind::Flag, "false", "This node was invited into an existing cluster."),
    must("node.id", Kind::Integer(1, u64::MAX), "This node's id, unique for ever."),
    must("node.region", Kind::Region, "The region that this node stands in. Unknown names are refused."),
    must("node.data_dir", Kind::Path, "Log, snapshots and audit segments."),
    set(
        "node.ballast_bytes",
        Kind::Integer(0, 1 << 40),
        "67108864",
        "Bytes that this node holds in reserve on its disk. Below four times as many free ones, groups decide nothing; 0 for none.",
    ),
    set("node.undrain", Kind::Flag, "false", "This node ends its own drain whenever it starts."),
    set("listen.http", Kind::Listen, "127.0.0.1:8000", "HTTP door."),
    set("listen.quic", Kind::Listen, "127.0.0.1:9000", "QUIC door for clients (UDP)."),
    set("listen.peer", Kind::Listen, "127.0.0.1:9100", "QUIC endpoint for other nodes (UDP, mutual TLS)."),
    Key {
        required: false,
        ..must(
            "listen.health",
            Kind::Listen,
            "Port for /livez, /readyz and /metrics alone, where they wait for no client; absent for none.",
        )
    },
    set("raft.heartbeat_ms", Kind::Integer(20, 10_000), "200", "Heartbeat interval."),
    set("raft.election_min_ms", Kind::Integer(50, 60_000), "600", "Lower bound of the election timeout."),
    set(
        "raft.election_max_ms",
        Kind::Integer(60, 60_000),
        "900",
        "Upper bound of the election timeout; the leader lease.",
    ),
    set("door.body_bytes_max", Kind::Integer(1_024, 2_097_152), "1048576", "The largest HTTP body accepted."),
    set("door.actions_per_second", Kind::Integer(0, 10_000_000), "0", "Rate of each tenant at this node; 0 for any."),
    set("door.requests_per_second", Kind::Integer(0, 10_000_000), "0", "Rate of each address at this node; 0 for any."),
    set("door.flood_percent", Kind::Integer(1, 100), "5", "Part of its rate that a flood keeps beside others."),
    Key {
        secret: true,
        required: false,
        ..must("door.admin_token", Kind::Text, "Bearer token of administrators; absent leaves administration open.")
    },
    set(
        "door.proxies",
        Kind::Networks,
        "",
        "Proxies in front of the doors, as 10.0.0.7 or 10.0.0.0/8, with commas between several: they are never banned.",
    ),
    must("tls.ca", Kind::Path, "The cluster's certificate authority, PEM."),
    must("tls.cert", Kind::Path, "This node's certificate, PEM."),
    must("tls.key", Kind::Path, "This node's private key, PEM."),
    set("tls.http", Kind::Flag, "false", "The HTTP door speaks TLS 1.3 alone."),
    Key {
        required: false,
        ..must("tls.http_cert", Kind::Path, "The HTTP door's own certificate, PEM; absent takes tls.cert.")
    },
    Key { required: false, ..must("tls.http_key", Kind::Path, "The private key of tls.http_cert, PEM.") },
    Key {
        required: false,
        ..must(
            "tls.client_ca",
            Kind::Path,
            "An authority of clients' certificates, PEM, beside tls.ca; absent for none.",
        )
    },
    must("keys.keyring", Kind::Path, "Ring and signing keys, sealed. Back it up apart from the data."),
    must(
        "keys.kek",
        Kind::Path,
        "64 hex digits: the key under which the keyring is sealed. Keep it apart from the keyring.",
    ),
    Key {
        required: false,
        ..must(
            "taxonomy.file",
            Kind::Path,
            "The ethical taxonomy that explains decisions; absent takes the built-in one.",
        )
    },
    set(
        "audit.witnesses",
        Kind::Witnesses,
        "",
        "Who is shown the cluster log's checkpoints: `URL VKEY`, with commas between several. The same on every node.",
    ),
    set(
        "audit.warm_after_s",
        Kind::Integer(0, 1 << 40),
        "604800",
        "Audit segments whose newest entry is older than this many seconds are moved to the warm tier; 0 never moves one.",
    ),
    set(
        "audit.cold_url",
        Kind::Objects,
        "",
        "Object store of the cold tier: file:///FOLDER, s3://, gs:// or az://BUCKET/PREFIX; empty for none. The same on every node.",
    ),
    set(
        "audit.cold_after_s",
        Kind::Integer(0, 1 << 40),
        "2592000",
        "Warm segments whose newest entry is older than this many seconds are moved to audit.cold_url; 0 never moves one.",
    ),
    set(
        "audit.promoted_bytes",
        Kind::Integer(0, 1 << 50),
        "1073741824",
        "Bytes of this node's disk for parts of cold files that were read again; 0 keeps none.",
    ),
    set(
        "audit.copy_bytes_per_s",
        Kind::Integer(1, 1 << 40),
        "67108864",
        "Bytes per second at which this node copies audit segments from others, when it gets new groups.",
    ),
    set(
        "traces.otlp_url",
        Kind::Url,
        "",
        "Collector of OpenTelemetry that gets a span of each decision, as http://127.0.0.1:4318/v1/traces; empty for none.",
    ),
    set("log.level", Kind::Text, "info", "error, warn, info, debug, trace, or a tracing filter."),
    set("log.format", Kind::Word(&["text", "json"]), "text", "How log lines look."),
];

/// Finds the setting with this path.
pub fn key(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// Finds the setting of an environment variable.
pub fn key_of_variable(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.variable() == name)
}

/// Finds the known path closest to a misspelt one, if any is close.
pub fn nearest(path: &str) -> Option<&'static str> {
    let leaf = |text: &'static str| text.rsplit('.').next().unwrap_or(text);
    let typed = path.rsplit('.').next().unwrap_or(path);
    KEYS.iter()
        .map(|key| (edits(path, key.path).min(edits(typed, leaf(key.path)).saturating_add(1)), key.path))
        .filter(|(steps, _)| *steps <= 3)
        .min()
        .map(|(_, path)| path)
}

/// Returns the problem of a value, with advice; `None` if it is valid for its kind.
pub fn fault(kind: Kind, value: &str) -> Option<String> {
    let one_of = |what: &str, words: &[&str]| Some(format!("{value:?} is no {what}; known are {}", words.join(", ")));
    match kind {
        Kind::Text | Kind::Path if value.trim().is_empty() => Some("must not be empty".to_owned()),
        Kind::Text if value.len() > 256 => Some("has more than 256 bytes".to_owned()),
        Kind::Text | Kind::Path => None,
        Kind::Listen => value
            .parse::<std::net::SocketAddr>()
            .err()
            .map(|_| format!("{value:?} is no address to bind; write ip:port, as in 127.0.0.1:8000")),
        Kind::Integer(from, to) => match value.parse::<u64>() {
            Ok(number) if (from..=to).contains(&number) => None,
            _ if to == u64::MAX => Some(format!("{value:?} is no integer from {from} up")),
            _ => Some(format!("{value:?} is no integer from {from} to {to}")),
        },
        Kind::Witnesses => Witness::parse_list(value).err(),
        Kind::Objects if value.is_empty() => None,
        Kind::Objects => Place::parse(value).err(),
        Kind::Url if value.is_empty() => None,
        Kind::Url => match value.parse::<reqwest::Url>() {
            Ok(url) if matches!(url.scheme(), "http" | "https") => None,
            _ => Some(format!("{value:?} is no URL; write it as http://127.0.0.1:4318/v1/traces")),
        },
        Kind::Networks => Network::parse_list(value).err(),
        Kind::Flag if value == "true" || value == "false" => None,
        Kind::Flag => Some(format!("{value:?} is neither true nor false")),
        Kind::Word(words) if words.contains(&value) => None,
        Kind::Word(words) => one_of("known word", words),
        Kind::Region if region::REGIONS.contains(&value) => None,
        Kind::Region => one_of("known region", &region::REGIONS),
        Kind::Residency if region::residency(value).is_some() => None,
        Kind::Residency => {
            one_of("known residency policy", &region::POLICIES.iter().map(|policy| policy.name).collect::<Vec<_>>())
        }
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
            (Kind::Region, "us-west-1"),
            (Kind::Residency, "MARS_STRICT"),
            (Kind::Text, " "),
            (Kind::Objects, "https://store.example.org/bucket"),
            (Kind::Objects, "cold"),
            (Kind::Url, "collector:4318"),
        ] {
            assert!(fault(kind, bad).is_some(), "{kind:?} accepted {bad:?}");
        }
    }
}
