//! Signers of a log's checkpoints, and the last published checkpoint.

use std::time::Duration;

use nethical_audit::keys::KEY_BYTES;
use nethical_audit::note::Signer;

/// The last published checkpoint.
#[derive(Debug, Clone)]
pub struct PublishedCheckpoint {
    /// Number of covered leaves.
    pub size: u64,
    /// Signed note with its cosignatures.
    pub note: String,
    /// Monotonic time of publication.
    pub at: Duration,
    /// True if every other replica has vouched for it.
    pub is_whole: bool,
    /// Cluster keys that signed it, newest first.
    pub signed_by: Vec<Public>,
}

/// A public key.
pub type Public = [u8; KEY_BYTES];

/// The signers of one log, newest first.
pub struct Signers {
    /// Public keys of the signers.
    pub by: Vec<Public>,
    /// Signers under the log's name.
    pub signers: Vec<Signer>,
}
