//! The witness protocol (c2sp.org/tlog-witness): a log's submission, the witness's check, and its
//! answer.
//!
//! Pure code. A witness must durably store the result of [`judge`] *before* it signs. It must
//! handle one submission per log at a time. The caller has to ensure both.

use crate::checkpoint::{Checkpoint, parse_decimal, parse_hashes, proof_text};
use crate::note::{KeyKind, Note, VerifierKey};
use crate::tree::{self, Hash};

/// Path of the request, after the witness's submission prefix.
pub const ADD_CHECKPOINT: &str = "add-checkpoint";
/// Content type of an answer with a log's size.
pub const SIZE_TYPE: &str = "text/x.tlog.size";
/// Bytes of a submission. Enough for 63 hashes and a checkpoint with the maximum of signature
/// lines.
pub const SUBMISSION_BYTES_MAX: usize = 64 * 1024;
/// Bytes of an answer: cosignature lines or a size.
pub const ANSWER_BYTES_MAX: usize = 16 * 1024;

/// A log's new checkpoint, with a proof that it extends the tree of `old` leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Submission {
    /// Size of the last checkpoint that the witness signed; 0 for none.
    pub old: u64,
    /// The consistency proof (RFC 6962, 2.1.2).
    pub proof: Vec<Hash>,
    /// The new checkpoint, a signed note.
    pub checkpoint: String,
}

impl Submission {
    /// Encodes the body of the request.
    pub fn encode(&self) -> String {
        proof_text(format!("old {}\n", self.old), &self.proof, &self.checkpoint)
    }

    /// Parses the body of a request. Keeps the checkpoint verbatim.
    ///
    /// # Errors
    /// [`Refusal::Malformed`].
    pub fn parse(body: &[u8]) -> Result<Self, Refusal> {
        let refuse = Refusal::Malformed;
        let text = std::str::from_utf8(body).ok().filter(|text| text.len() <= SUBMISSION_BYTES_MAX);
        let text = text.ok_or(refuse("not a text of at most 64 KiB"))?;
        let (head, checkpoint) = text.split_once("\n\n").ok_or(refuse("there is no empty line"))?;
        let mut lines = head.split('\n');
        let old = lines.next().and_then(|line| line.strip_prefix("old ")).and_then(parse_decimal);
        let old = old.ok_or(refuse("the first line is not `old` and a decimal number"))?;
        let proof = parse_hashes(lines).map_err(refuse)?;
        Ok(Self { old, proof, checkpoint: checkpoint.to_owned() })
    }
}

/// The newest tree of a log that a witness signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CosignedTree {
    /// Number of leaves.
    pub size: u64,
    /// Its root.
    pub root: Hash,
}

impl CosignedTree {
    /// The state before the first signature for a log.
    pub fn nothing() -> Self {
        Self { size: 0, root: tree::empty_root() }
    }
}

/// Reason why a witness refuses to sign.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Not a valid submission, or the old size is above the new one.
    #[error("malformed: {0}")]
    Malformed(&'static str),
    /// The witness does not know the log.
    #[error("the log {0:?} is not known here")]
    UnknownLog(String),
    /// No trusted key of the log signed the checkpoint.
    #[error("the checkpoint is not signed by a trusted key of its log")]
    NotSigned,
    /// The witness last signed another size, or another root of this size.
    #[error("a checkpoint of {size} leaves was signed last")]
    Conflict {
        /// Size that it signed last.
        size: u64,
    },
    /// The new tree does not extend the signed one.
    #[error("the proof does not lead from the tree that was signed to this one")]
    Inconsistent,
}

impl Refusal {
    /// HTTP status, as specified.
    pub fn status(&self) -> u16 {
        match self {
            Self::Malformed(_) => 400,
            Self::NotSigned => 403,
            Self::UnknownLog(_) => 404,
            Self::Conflict { .. } => 409,
            Self::Inconsistent => 422,
        }
    }

    /// Content type and body of the answer.
    pub fn answer(&self) -> (&'static str, String) {
        match self {
            Self::Conflict { size } => (SIZE_TYPE, format!("{size}\n")),
            other => ("text/plain; charset=utf-8", format!("{other}\n")),
        }
    }
}

/// Returns the submitted checkpoint if a trusted key of its log signed it.
///
/// # Errors
/// [`Refusal::Malformed`], [`Refusal::UnknownLog`], [`Refusal::NotSigned`].
pub fn trusted(submission: &Submission, keys: &[VerifierKey]) -> Result<Checkpoint, Refusal> {
    let claimed = Checkpoint::parse_unverified(&submission.checkpoint);
    let claimed = claimed.map_err(|_| Refusal::Malformed("the checkpoint is not one"))?;
    if !keys.iter().any(|key| key.kind() == KeyKind::Log && key.name() == claimed.origin) {
        return Err(Refusal::UnknownLog(claimed.origin));
    }
    Checkpoint::open(&submission.checkpoint, &claimed.origin, keys).map_err(|_| Refusal::NotSigned)
}

/// Decides if the witness may sign a trusted checkpoint after `seen`. Store the returned value
/// durably before signing.
///
/// # Errors
/// [`Refusal::Malformed`], [`Refusal::Conflict`], [`Refusal::Inconsistent`].
pub fn judge(submission: &Submission, checkpoint: &Checkpoint, seen: CosignedTree) -> Result<CosignedTree, Refusal> {
    if submission.old > checkpoint.size {
        return Err(Refusal::Malformed("the old size is above the checkpoint's"));
    }
    let is_another = checkpoint.size == seen.size && checkpoint.root != seen.root;
    if submission.old != seen.size || is_another {
        return Err(Refusal::Conflict { size: seen.size });
    }
    match tree::verify_consistency(seen.size, checkpoint.size, &submission.proof, &seen.root, &checkpoint.root) {
        true => Ok(CosignedTree { size: checkpoint.size, root: checkpoint.root }),
        false => Err(Refusal::Inconsistent),
    }
}

/// Returns the signature line that `key` wrote for this checkpoint. Ignores all others.
pub fn lines_of(answer: &[u8], checkpoint: &str, key: &VerifierKey) -> Option<String> {
    let lines = std::str::from_utf8(answer).ok().filter(|lines| lines.len() <= ANSWER_BYTES_MAX)?;
    let whole = Note::parse(&format!("{checkpoint}{lines}")).ok()?;
    whole.signatures().iter().find_map(|signature| {
        let line = signature.line();
        let note = Note::parse(&format!("{checkpoint}{line}")).ok()?;
        let is_own = signature.name == key.name() && signature.key_id == key.id();
        (is_own && !note.cosigned_by(std::slice::from_ref(key)).is_empty()).then_some(line)
    })
}

/// Parses the size in a conflict answer.
pub fn size_of(answer: &[u8]) -> Option<u64> {
    std::str::from_utf8(answer).ok()?.strip_suffix('\n').and_then(parse_decimal)
}

#[cfg(test)]
#[path = "witness_tests.rs"]
mod tests;
