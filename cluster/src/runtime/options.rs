//! Options of a node: its place in the cluster, its timers, and the storage periods of records.

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_protocol::ids::NodeId;
use nethical_protocol::network::Network;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Addresses;
use nethical_protocol::topology::home::HomeSpec;
use nethical_raft::group::Timing;

use crate::runtime::message::message;

/// Options of a node in a cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// Name of the cluster. First part of every log's origin.
    pub cluster: String,
    /// Id of this node.
    pub node: NodeId,
    /// Process id, shown in the status.
    pub pid: u32,
    /// Nodes of the cluster at bootstrap including this one, sorted by id. Later ones are in the
    /// topology.
    pub nodes: Vec<RingNode>,
    /// Addresses of these nodes.
    pub addresses: Vec<(NodeId, Addresses)>,
    /// True if this node was invited into an existing cluster. `nodes` then has the members of that
    /// time, which may differ from the initial ones.
    pub joins: bool,
    /// Number of partitions at bootstrap, over all homes. `None` for one for each node.
    pub partitions: Option<u32>,
    /// Settings with which this node's region gets its home, if it has none yet.
    pub home: HomeSpec,
    /// Seconds of silence after which other nodes take a member's replicas. 0 means never.
    pub replace_after_s: u64,
    /// Number of replicas per group.
    pub replicas: usize,
    /// Raft timers.
    pub timing: Timing,
    /// True if this node may bootstrap new groups.
    pub bootstrap: bool,
    /// True if naming an unknown tenant creates it, as in development clusters.
    pub open_tenants: bool,
    /// Proxies in front of the listeners. All their clients have one address.
    pub proxies: Vec<Network>,
    /// True if the HTTP listeners speak TLS. All members are alike in this.
    pub has_http_tls: bool,
    /// The URL under which people reach the cluster. Empty for this node's own listener.
    pub public_url: String,
    /// Age in seconds of a segment's newest leaf at which the segment moves to the warm tier. 0
    /// means never.
    pub warm_after_s: u64,
    /// Age in seconds of a warm segment's newest leaf at which the segment leaves the disk for the
    /// cold tier, if the backup has it. 0 disables the cold tier.
    pub cold_after_s: u64,
    /// Age in seconds at which a segment enters the archive tier, and loses its text index. 0
    /// disables the archive tier.
    pub archive_after_s: u64,
    /// Maximum bytes per second of audit segments that this node copies from others.
    pub copy_bytes_per_s: u64,
    /// Witnesses for the checkpoints of the cluster log.
    pub witnesses: Vec<Witness>,
    /// First policy bundle of a new cluster.
    pub first_policy: String,
    /// Seconds by which the clocks of several nodes may be ahead of the last log time without an
    /// operator's word. 0 means any.
    pub clock_jump_max_s: u64,
    /// Where the cluster is backed up. `None` if it is not.
    pub backup: Option<BackupLocation>,
    /// Id of the cluster, if a restore has made it. Its first state is then in the backup.
    pub restored: Option<[u8; 32]>,
}

message! {
    /// The settings of a backup's stores, which are the same on every node.
    struct BackupLocation {
        /// URL of the main store.
        pub url: String,
        /// Region of the main store, as the operator declares it.
        pub region: String,
        /// URL of the store for key-encryption keys, if they have their own.
        pub keys_url: Option<String>,
        /// Homes with a store of their own, and its URL.
        pub home_urls: Vec<(String, String)>,
    }
}

/// Maximum number of witnesses. Together with the replicas' signatures, a note then stays far below
/// the number of lines that verifiers read.
pub const WITNESSES_MAX: usize = 16;

/// A witness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// Submission prefix, without a final slash.
    pub url: String,
    /// Verifier key of the witness.
    pub key: VerifierKey,
}

impl Witness {
    /// Parses a list of `URL VKEY` entries, separated by commas.
    ///
    /// # Errors
    /// Returns a message that describes the problem.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let written = text.split(',').map(str::trim).filter(|one| !one.is_empty());
        let witnesses: Vec<Self> = written.map(Self::parse).collect::<Result<_, _>>()?;
        if witnesses.len() > WITNESSES_MAX {
            return Err(format!("{} witnesses; at most {WITNESSES_MAX} can be", witnesses.len()));
        }
        let mut names: Vec<&str> = witnesses.iter().map(|witness| witness.key.name()).collect();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(twice) => Err(format!("the witness {} is there twice", twice[0])),
            None => Ok(witnesses),
        }
    }

    fn parse(one: &str) -> Result<Self, String> {
        let (url, vkey) = one.split_once(' ').ok_or_else(|| format!("{one:?} is not a URL, a space and a key"))?;
        let key = VerifierKey::parse(vkey.trim()).map_err(|error| format!("{vkey:?}: {error}"))?;
        if key.kind() != KeyKind::Cosigner {
            return Err(format!("{vkey:?} is a log's key, not a witness's"));
        }
        if !url.starts_with("http://") {
            return Err(format!("{url:?} does not begin with http://; put TLS in front where it leaves the machine"));
        }
        Ok(Self { url: url.trim_end_matches('/').to_owned(), key })
    }
}

impl Options {
    /// This node with its region and zone, as configured.
    pub fn own(&self) -> Option<&RingNode> {
        self.nodes.iter().find(|node| node.node == self.node)
    }

    /// Region of this node.
    pub fn region(&self) -> &str {
        self.own().map_or("", |node| node.region.as_str())
    }
}

#[cfg(test)]
mod tests {
    use nethical_audit::note::Signer;
    use nethical_audit::note::cosign::Cosigner;

    use super::*;

    fn key(name: &str) -> String {
        Cosigner::from_seed(name, &[3; 32]).expect("a good name").verifier_key().to_string()
    }

    #[test]
    fn witnesses_are_read_from_one_line_and_nonsense_is_refused() {
        let one = key("w.example/1");
        let two = key("w.example/2");
        let list = Witness::parse_list(&format!("http://127.0.0.1:1/w/ {one}, http://127.0.0.1:2 {two}")).expect("two");
        assert_eq!(
            list.iter().map(|witness| witness.url.as_str()).collect::<Vec<_>>(),
            ["http://127.0.0.1:1/w", "http://127.0.0.1:2"]
        );
        assert_eq!(Witness::parse_list(" "), Ok(Vec::new()));
        let log = Signer::from_seed("demo/cluster/1", &[3; 32]).expect("a good name").verifier_key();
        for bad in [
            format!("http://a {one}, http://b {one}"),
            format!("https://a {one}"),
            format!("http://a {log}"),
            "http://a".to_owned(),
            "http://a key".to_owned(),
        ] {
            assert!(Witness::parse_list(&bad).is_err(), "{bad}");
        }
    }
}
