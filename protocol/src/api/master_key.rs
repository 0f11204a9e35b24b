//! Administration API for rotating the keys that encrypt the cluster's data and backups.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

operations! {
    "administration";

    /// Replace the master key and the backup key of every home.
    ///
    /// Every member must be reachable, and receives the new keys. Earlier keys are kept for reading
    /// earlier data.
    RotateMasterKey: POST "/v1/cluster/keys/rotate" body: OptionalJson KeyRotation, -> RotatedKeys, Operate in cluster;
}

/// Selects what a rotation replaces in addition to the master key and the backup keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct KeyRotation {
    /// Also replace the certificate authority (CA). Clients that trust the previous CA keep working, but
    /// all join tokens become invalid.
    pub new_ca: bool,
    /// Also replace the recovery key. The value is the new key's X25519 public key, in hex.
    pub recovery_public_key: Option<String>,
}

/// The result of a rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RotatedKeys {
    /// Id of the new master key.
    pub master_key: String,
    /// The homes whose backup key was to be replaced.
    pub homes: Vec<String>,
    /// The homes that keep their backup key, because all of their partitions are lost. Restoring these
    /// partitions requires the recovery key that was current when they were lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_homes: Vec<String>,
    /// The certificate of the current CA, in PEM format.
    pub ca_certificate: String,
    /// The steps that did not complete. If there are any, rotate again without options, and keep the previous
    /// recovery key until that succeeds.
    pub problems: Vec<String>,
}
