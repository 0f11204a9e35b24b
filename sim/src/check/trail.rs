//! Checks of the audit trail itself: its timestamps, proofs, segments, storage tiers and searches.

pub mod cluster_log;
pub mod log_time;
pub mod proofs;
pub mod replicas;
pub mod search;
pub mod segments;
pub mod signing;
pub mod text;
pub mod tiers;
