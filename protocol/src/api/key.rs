//! Administration API for listing and rotating the keys that sign audit checkpoints. A checkpoint
//! is a signed statement of an audit log's size and root hash. The cluster signs it with the
//! *signing key*, and each node that stores the log adds a signature with its own *cosigning key*.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{Code, Problem};
use crate::limits::SIGNING_KEY_OVERLAP_S_DEFAULT;

operations! {
    "audit";

    /// List the public keys that verify audit checkpoints.
    GetVerifierKeys: GET "/v1/audit/keys" -> VerifierKeys, Read in any, served in Outage;

    /// Rotate the cluster's signing key for audit logs, or the cosigning key of one node.
    ///
    /// The rotation continues in the background.
    RotateKeys: POST "/v1/audit/keys/rotate" body: Json RotateSpec, -> VerifierKeys, Operate in cluster;
}

/// The public keys that verify audit checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifierKeys {
    /// The cluster's name. It is the first part of each checkpoint's origin line, which identifies
    /// the audit log.
    pub cluster: String,
    /// All eras of the cluster, oldest first. The era is the last part of each origin line, and each
    /// restore from backup starts a new one.
    #[serde(default)]
    pub eras: Vec<u32>,
    /// The newest public key of each partition's audit log, in the C2SP format `name+id+key`.
    pub vkeys: Vec<String>,
    /// The newest public key for the cluster log, which collects the checkpoints of all partitions.
    pub cluster_log: String,
    /// Public keys of the witnesses in this node's configuration. A witness is an independent party
    /// that checks and cosigns checkpoints.
    #[serde(default)]
    pub witnesses: Vec<String>,
    /// The current cosigning keys of the nodes that responded.
    #[serde(default)]
    pub cosigners: Vec<String>,
    /// Nodes that did not respond. Their current cosigning keys are missing.
    #[serde(default)]
    pub missing_nodes: Vec<u64>,
    /// All generations of the cluster's signing key, oldest first.
    #[serde(default)]
    pub signing: Vec<ClusterKeyView>,
    /// The current and retired cosigning keys, oldest first. Nodes that have never rotated their
    /// cosigning key are not included.
    #[serde(default)]
    pub cosigner_keys: Vec<CosignerKeyView>,
}

string_enum! {
    /// The state of a signing key or a cosigning key.
    pub enum SigningKeyState {
        /// The key is being distributed to the nodes, and does not sign yet.
        Distributing = "distributing",
        /// The key is the newest one that signs.
        Current = "current",
        /// The key still signs alongside its successor.
        Overlapping = "overlapping",
        /// The key no longer signs, but at least one node still stores the private key.
        Retiring = "retiring",
        /// The key no longer signs.
        Retired = "retired",
    }
}

/// One generation of the cluster's signing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterKeyView {
    /// The generation number, starting at 1.
    pub generation: u32,
    /// The key's state: `distributing`, `current`, `overlapping`, `retiring` or `retired`. A
    /// `retiring` key no longer signs, but at least one node still stores the private key.
    pub state: SigningKeyState,
    /// The Ed25519 public key shared by all logs, in hexadecimal. Empty while the state is
    /// `distributing`.
    pub public: String,
    /// Time at which the key started signing, in nanoseconds since 1970. 0 for the initial key.
    pub since_ns: u64,
    /// Time at which the key was or will be retired, in nanoseconds since 1970. Null if the time is
    /// not known yet.
    pub until_ns: Option<u64>,
    /// Number of entries in the cluster log (the log of all partitions' checkpoints) when the key
    /// became active.
    pub since_leaf: u64,
    /// Number of entries in the cluster log (the log of all partitions' checkpoints) when the key
    /// was retired.
    pub until_leaf: Option<u64>,
    /// The previous generation's signature of this key, in hexadecimal. Absent for the first key, and for
    /// the first key after a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endorsement: Option<String>,
    /// The reason given for the rotation that created this key.
    pub reason: String,
    /// The nodes that the key rotation is waiting for. Set only in the states `distributing` and
    /// `retiring`.
    pub awaiting_nodes: Vec<u64>,
}

/// A current or retired cosigning key of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CosignerKeyView {
    /// The node that owns the key.
    pub node: u64,
    /// The generation number, starting at 1.
    pub generation: u32,
    /// The key's state: `current` or `retired`.
    pub state: SigningKeyState,
    /// The public key that verifies the node's cosignatures.
    pub vkey: String,
    /// Time at which the key was created, in nanoseconds since 1970. 0 for the node's first key.
    pub since_ns: u64,
    /// Time at which the key was retired, in nanoseconds since 1970.
    pub until_ns: Option<u64>,
    /// The reason given for the rotation that created this key.
    pub reason: String,
}

/// A request to rotate a signing key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RotateSpec {
    /// The reason for the rotation, which is recorded. At most 256 bytes.
    pub reason: String,
    /// Length in seconds of the overlap, during which both the old and the new signing key sign
    /// checkpoints. The default is one week. A value of 0 ends an overlap that is in progress.
    #[schema(maximum = 31622400)]
    pub overlap_s: Option<u64>,
    /// If set, rotate the cosigning key of the given node instead of the cluster's signing key. A
    /// cosigning key is replaced without an overlap.
    pub node: Option<u64>,
}

impl RotateSpec {
    /// Returns the requested overlap in seconds, or the default if the request specifies none.
    ///
    /// # Errors
    /// Returns `malformed-request` if an overlap is requested for a cosigning key.
    pub fn overlap_s(&self) -> Result<u64, Problem> {
        if self.node.is_some() && self.overlap_s.is_some_and(|overlap_s| overlap_s > 0) {
            let detail = "`overlap_s` cannot be used with `node`, because a cosigning key is replaced immediately";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }
        Ok(self.overlap_s.unwrap_or(SIGNING_KEY_OVERLAP_S_DEFAULT))
    }
}

impl VerifierKeys {
    /// Returns all cosigning keys, both current and retired.
    pub fn all_cosigners(&self) -> Vec<String> {
        let retired = self.cosigner_keys.iter().map(|key| &key.vkey);
        let mut all: Vec<String> = self.cosigners.iter().chain(retired).cloned().collect();
        all.sort();
        all.dedup();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlap_is_rejected_for_a_cosigning_key() {
        let cluster = RotateSpec { overlap_s: Some(60), ..RotateSpec::default() };
        assert_eq!(cluster.overlap_s().ok(), Some(60));
        assert!(RotateSpec { node: Some(2), ..cluster }.overlap_s().is_err());
        assert!(RotateSpec { node: Some(2), ..RotateSpec::default() }.overlap_s().is_ok());
    }
}
