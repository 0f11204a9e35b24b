//! Decides on submitted checkpoints, one at a time for each log. It checks the log's signature,
//! checks the proof against the last signed checkpoint, stores the new checkpoint durably, and
//! signs it last.

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;

use nethical_audit::note::VerifierKey;
use nethical_audit::note::cosign::Cosigner;
use nethical_audit::witness::{self, CosignedTree, Refusal, Submission};

use super::directory::WitnessDirectory;

/// The reasons for refusing a signature.
#[derive(Debug, thiserror::Error)]
pub enum CosignError {
    /// The specification requires the refusal.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The checkpoint may not be durable: the witness must end.
    #[error("the checkpoint cannot be kept: {0}")]
    Disk(#[from] io::Error),
}

/// The state of a witness.
pub struct WitnessState {
    directory: WitnessDirectory,
    cosigner: Cosigner,
    keys: Vec<VerifierKey>,
    /// The last signed checkpoint by origin; locked while a submission is checked and stored.
    seen: BTreeMap<String, Mutex<CosignedTree>>,
}

impl WitnessState {
    /// Opens the state of a witness for the logs of `keys`.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn open(directory: WitnessDirectory, cosigner: Cosigner, keys: Vec<VerifierKey>) -> anyhow::Result<Self> {
        let mut seen = BTreeMap::new();
        for key in &keys {
            seen.insert(key.name().to_owned(), Mutex::new(directory.seen(key.name())?));
        }
        Ok(Self { directory, cosigner, keys, seen })
    }

    /// Returns the signature line for a submission. Blocks on the disk.
    ///
    /// # Errors
    /// [`CosignError`].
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
