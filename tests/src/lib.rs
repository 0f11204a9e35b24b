//! Shared code for the end-to-end tests: a cluster of real processes, and checks on the responses
//! that clients received.
//!
//! This crate is never linked into a node. The tests interact with the system only as users do,
//! through commands, network listeners, files and signals.
#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer: they start processes and read files")]

use std::path::PathBuf;

use base64::Engine;
use sha2::{Digest, Sha256};

pub mod cluster;
pub mod history;
mod http;
pub mod machines;
pub mod permit;
pub mod shared;
pub mod wait;

/// Computes the RFC 6962 hash of a base64-encoded Merkle tree leaf and returns it as hex. The
/// implementation is independent of the code under test.
pub fn leaf_hash(leaf: &str) -> String {
    let bytes = base64::engine::general_purpose::STANDARD.decode(leaf).unwrap_or_default();
    hex::encode(Sha256::new_with_prefix([0]).chain_update(bytes).finalize())
}

/// Reads a path from an environment variable that an ignored test requires.
///
/// # Panics
///
/// Panics if the variable is not set.
pub fn required_path(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("this test needs {variable}; see CONTRIBUTING.md")).into()
}
