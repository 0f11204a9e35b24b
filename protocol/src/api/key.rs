//! Public keys that verify checkpoints, of all generations, and the request to rotate them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::limits::OVERLAP_S_DEFAULT;
use crate::schema;

operations! {
    "audit";

    /// List the keys that verify checkpoints.
    GetVerifierKeys: GET "/v1/audit/keys" -> VerifierKeys, Read in any;

    /// Rotate the signing key of the cluster's logs, or of one node. The rotation continues in the
    /// background.
    RotateKeys: POST "/v1/audit/keys/rotate" body: Json RotateSpec, -> VerifierKeys, Operate in cluster;
}

/// Keys that verify checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifierKeys {
    /// The cluster's name, first part of every origin.
    pub cluster: String,
    /// C2SP verifier keys `name+id+key` of the newest generation.
    pub vkeys: Vec<String>,
    /// The cluster log's verifier key of the newest generation.
    pub cluster_log: String,
    /// Verifier keys of the witnesses in this node's configuration.
    #[serde(default)]
    pub witnesses: Vec<String>,
    /// Current cosigning keys of the nodes that answered.
    #[serde(default)]
    pub cosigners: Vec<String>,
    /// Nodes that did not answer, so that their current keys are missing.
    #[serde(default)]
    pub missing_nodes: Vec<u64>,
    /// All generations of the cluster's signing key, oldest first.
    #[serde(default)]
    pub signing: Vec<ClusterKeyView>,
    /// All cosigning keys of nodes that ever rotated theirs, oldest first.
    #[serde(default)]
    pub cosigner_keys: Vec<CosignerKeyView>,
}

/// One generation of the cluster's signing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterKeyView {
    /// From 1.
    pub generation: u32,
    /// `distributing`, `current`, `overlapping`, `retiring` (signs nothing, but some node still has its
    /// seed) or `retired`.
    #[schema(value_type = schema::SigningKeyState)]
    pub state: String,
    /// The Ed25519 public key of all logs, hex; empty while it is `distributing`.
    pub public: String,
    /// Time from which it signs, nanoseconds since 1970; 0 for the initial key.
    pub since_ns: u64,
    /// Time at which it retired or will retire. None if not known yet.
    pub until_ns: Option<u64>,
    /// Size of the cluster log when the key came into force, in leaves.
    pub since_leaf: u64,
    /// Size of the cluster log when the key retired, in leaves.
    pub until_leaf: Option<u64>,
    /// Reason for the key.
    pub reason: String,
    /// Nodes that have not confirmed the change.
    pub awaiting_nodes: Vec<u64>,
}

/// One cosigning key of a node, current or retired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CosignerKeyView {
    /// The node.
    pub node: u64,
    /// From 1.
    pub generation: u32,
    /// `current` or `retired`.
    #[schema(value_type = schema::SigningKeyState)]
    pub state: String,
    /// The verifier key.
    pub vkey: String,
    /// Time of its creation, nanoseconds since 1970; 0 for the first key.
    pub since_ns: u64,
    /// Time of its retirement.
    pub until_ns: Option<u64>,
    /// Reason for the key.
    pub reason: String,
}

/// Request to rotate a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RotateSpec {
    /// Reason for the record, at most 256 bytes.
    pub reason: String,
    /// Seconds during which the old and the new cluster key both sign. Default: one week. 0 ends an
    /// overlap that is under way.
    #[schema(maximum = 31622400)]
    pub overlap_s: Option<u64>,
    /// Rotates this node's cosigning key instead of the cluster's key.
    pub node: Option<u64>,
}

impl RotateSpec {
    /// The overlap in seconds, or the default.
    pub fn overlap_s(&self) -> u64 {
        self.overlap_s.unwrap_or(OVERLAP_S_DEFAULT)
    }
}

impl VerifierKeys {
    /// All cosigning keys, current and retired.
    pub fn all_cosigners(&self) -> Vec<String> {
        let retired = self.cosigner_keys.iter().map(|key| &key.vkey);
        let mut all: Vec<String> = self.cosigners.iter().chain(retired).cloned().collect();
        all.sort();
        all.dedup();
        all
    }
}
