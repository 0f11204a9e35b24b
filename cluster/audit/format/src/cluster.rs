//! Leaves of the cluster log. Each is the checkpoint of a partition's log, verbatim, with only that
//! log's own signature line.
//!
//! This module checks the form and finds the log. A signature needs the log's key to verify, a root
//! needs the log itself.

use nethical_protocol::ids::LogId;
use nethical_protocol::limits::LEAF_BYTES_MAX;

use crate::checkpoint::{Checkpoint, CheckpointError};
use crate::note::{Note, NoteError, VerifierKey};

/// A parsed leaf of the cluster log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterLeaf {
    /// The partition's log.
    pub log: LogId,
    /// The checkpoint. Not verified.
    pub checkpoint: Checkpoint,
    /// Id of the key that signed it.
    pub key_id: u32,
}

/// Reason why bytes are not a leaf of the cluster log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterLeafError {
    /// Too long, or not text.
    #[error("the leaf is not a text of at most {LEAF_BYTES_MAX} bytes")]
    Text,
    /// Not a checkpoint, or not signed by a known key.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// Its origin is not a partition's log of this cluster.
    #[error("{0:?} is not a partition's log of this cluster")]
    Origin(String),
    /// The checkpoint covers no leaves.
    #[error("the checkpoint covers no leaf")]
    Empty,
    /// It has signature lines other than the log's own.
    #[error("the note has other signature lines than its log's own")]
    Lines,
}

impl ClusterLeaf {
    /// Parses a leaf. Pure, so that all replicas get the same result.
    ///
    /// # Errors
    /// If the bytes do not have the exact form of a leaf.
    pub fn decode(cluster: &str, bytes: &[u8]) -> Result<Self, ClusterLeafError> {
        let text = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= LEAF_BYTES_MAX);
        let text = text.ok_or(ClusterLeafError::Text)?;
        let note = Note::parse(text).map_err(CheckpointError::from)?;
        let checkpoint = Checkpoint::parse_text(note.text_unverified())?;
        let log = LogId::of_origin(cluster, &checkpoint.origin).filter(|log| log.group.is_partition());
        let log = log.ok_or_else(|| ClusterLeafError::Origin(checkpoint.origin.clone()))?;
        if checkpoint.size == 0 {
            return Err(ClusterLeafError::Empty);
        }
        let [signature] = note.signatures() else { return Err(ClusterLeafError::Lines) };
        // Encoding it again must give the same bytes, so that one checkpoint has one leaf.
        let is_own = signature.name == checkpoint.origin
            && text.strip_prefix(note.text_unverified()).and_then(|rest| rest.strip_prefix('\n'))
                == Some(signature.line().as_str());
        if is_own { Ok(Self { log, checkpoint, key_id: signature.key_id }) } else { Err(ClusterLeafError::Lines) }
    }

    /// Parses a leaf and verifies that one of `keys` with its log's name signed it.
    ///
    /// # Errors
    /// As [`Self::decode`], and if no known key signed it.
    pub fn open(cluster: &str, bytes: &[u8], keys: &[VerifierKey]) -> Result<Self, ClusterLeafError> {
        let leaf = Self::decode(cluster, bytes)?;
        let text = std::str::from_utf8(bytes).map_err(|_| ClusterLeafError::Text)?;
        Checkpoint::open(text, &leaf.checkpoint.origin, keys)?;
        Ok(leaf)
    }

    /// Builds the leaf for a published checkpoint: its text and its log's own signature line,
    /// without cosignatures.
    ///
    /// # Errors
    /// If the note is not a checkpoint of a partition's log signed by one of `keys`. The first key
    /// that signed is used.
    pub fn of_note(cluster: &str, note: &str, keys: &[VerifierKey]) -> Result<(Self, String), ClusterLeafError> {
        let note = Note::parse(note).map_err(CheckpointError::from)?;
        let text = keys.iter().find_map(|key| note.only(key));
        let text = text.ok_or(CheckpointError::Note(NoteError::NoKnownKey))?;
        let leaf = Self::open(cluster, text.as_bytes(), keys)?;
        Ok((leaf, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::note::Signer;
    use crate::note::cosign::Cosigner;

    fn signed(origin: &str, size: u64) -> (String, VerifierKey) {
        let signer = Signer::from_seed(origin, &[7; 32]).expect("a good name");
        (Checkpoint { origin: origin.into(), size, root: [9; 32] }.sign(&signer), signer.verifier_key())
    }

    #[test]
    fn a_published_checkpoint_makes_one_leaf_whoever_vouched_for_it() {
        let (note, key) = signed("demo/p/3/1", 5);
        let text = note.split_once("\n\n").expect("a note").0.to_owned() + "\n";
        let vouched = note.clone() + &Cosigner::from_seed("demo/n/1", &[3; 32]).expect("a good name").cosign(&text, 1);
        let (leaf, bytes) = ClusterLeaf::of_note("demo", &vouched, std::slice::from_ref(&key)).expect("a checkpoint");
        assert_eq!((bytes.as_str(), leaf.checkpoint.size, leaf.log.group.0), (note.as_str(), 5, 3));
        assert_eq!(ClusterLeaf::decode("demo", note.as_bytes()), Ok(leaf));
        assert_eq!(ClusterLeaf::decode("demo", vouched.as_bytes()), Err(ClusterLeafError::Lines));
    }

    #[test]
    fn what_is_no_partitions_checkpoint_is_refused() {
        for origin in
            ["demo/cluster/1", "demo/p/1/1", "demo/p/0/1", "demo/p/03/1", "other/p/3/1", "demo/p/3", "demo/p/3/1/1"]
        {
            let (note, _) = signed(origin, 5);
            assert!(
                matches!(ClusterLeaf::decode("demo", note.as_bytes()), Err(ClusterLeafError::Origin(_))),
                "{origin}"
            );
        }
        let (empty, _) = signed("demo/p/3/1", 0);
        assert_eq!(ClusterLeaf::decode("demo", empty.as_bytes()), Err(ClusterLeafError::Empty));
        assert!(ClusterLeaf::decode("demo", b"\xff").is_err() && ClusterLeaf::decode("demo", &[b'a'; 2_000]).is_err());
        let (note, _) = signed("demo/p/3/1", 5);
        let (_, stranger) = signed("demo/p/4/1", 5);
        assert!(ClusterLeaf::open("demo", note.as_bytes(), &[stranger]).is_err());
    }
}
