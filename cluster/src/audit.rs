//! The cluster side of the audit trail: reading and storing records, signing checkpoints and
//! serving proofs.
//!
//! The submodules use these terms:
//!
//! - A *group* is a Raft group: either a partition, or the *control group*, which stores the
//!   cluster's configuration. Each of them has its own audit log.
//! - An audit record consists of a *leaf*, which is permanent and part of the log's Merkle tree,
//!   and a *body*, which is encrypted and can be erased.
//! - A *checkpoint* is a signed statement of a log's size and Merkle root.
//! - *Log time* is the timestamp that a group's leader writes into each Raft entry.
//! - An *era* is the period between two restores from a backup.

pub mod proofs;
pub mod reader;
pub mod rotation;
pub mod segment_writer;
pub mod signing;
pub mod storage;

/// A boxed error, for failures that are only logged or reported as text.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
