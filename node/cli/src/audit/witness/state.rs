//! Validates and cosigns the checkpoints submitted to a witness.
//!
//! Submissions for the same log are processed one at a time. The witness verifies the log's
//! signature, verifies the consistency proof against the last checkpoint it signed, and stores the
//! new checkpoint durably. Only then does it sign.

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;

use nethical_audit::note::VerifierKey;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::witness::{self, CosignedTree, Refusal, Submission};

use super::directory::WitnessDirectory;

/// The reason why the witness did not cosign a checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum CosignError {
    /// The witness protocol (c2sp.org/tlog-witness) requires refusing the submission.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The checkpoint could not be stored durably, so the witness must exit.
    #[error("failed to store the checkpoint: {0}")]
    Disk(#[from] io::Error),
}

/// A witness's signing key, the keys of the logs it witnesses, and the last checkpoint it signed
/// for each log.
pub struct WitnessState {
    directory: WitnessDirectory,
    cosigner: Cosigner,
    keys: Vec<VerifierKey>,
    /// The last signed checkpoint of each log, keyed by the log's name (its origin). The mutex is
    /// held while a submission is verified and stored.
    seen: BTreeMap<String, Mutex<CosignedTree>>,
}

impl WitnessState {
    /// Loads the witness's state for the logs that `keys` belong to.
    ///
    /// # Errors
    /// Fails if a stored checkpoint cannot be read.
    pub fn open(directory: WitnessDirectory, cosigner: Cosigner, keys: Vec<VerifierKey>) -> anyhow::Result<Self> {
        let mut seen = BTreeMap::new();
        for key in &keys {
            seen.insert(key.name().to_owned(), Mutex::new(directory.seen(key.name())?));
        }
        Ok(Self { directory, cosigner, keys, seen })
    }

    /// Verifies and stores a submitted checkpoint, and returns the cosignature line. `at_s` is the
    /// time of the cosignature in Unix seconds. This function blocks on disk I/O.
    ///
    /// # Errors
    /// Returns [`CosignError`] if the submission is refused or cannot be stored.
    pub fn add_checkpoint(&self, body: &[u8], at_s: u64) -> Result<String, CosignError> {
        let Self { directory, cosigner, keys, seen } = self;
        let submission = Submission::parse(body)?;
        let checkpoint = witness::trusted(&submission, keys)?;
        let unknown = || Refusal::UnknownLog(checkpoint.origin.clone());
        let mut seen = seen.get(&checkpoint.origin).ok_or_else(unknown)?.lock();
        match witness::judge(&submission, &checkpoint, *seen) {
            Ok(next) => {
                if next != *seen {
                    directory.save(&checkpoint.origin, &submission.checkpoint)?;
                }
                *seen = next;
                Ok(cosigner.cosign(&checkpoint.text(), at_s))
            }
            Err(refusal) => {
                let is_another = matches!(refusal, Refusal::Conflict { .. })
                    && checkpoint.size == seen.size
                    && checkpoint.root != seen.root;
                if is_another || refusal == Refusal::Inconsistent {
                    directory.keep_evidence(&checkpoint.origin, &submission.checkpoint)?;
                }
                Err(refusal.into())
            }
        }
    }
}
