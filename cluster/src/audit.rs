//! The audit trail on the cluster: reads, signs, proves, seals and stores it.

pub mod proofs;
pub mod reader;
pub mod rotation;
pub mod segment_writer;
pub mod signing;
pub mod storage;

/// Why a step failed, where only the text of the error is used.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
