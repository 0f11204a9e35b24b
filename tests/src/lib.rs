//! Shared code of the end-to-end tests: a real cluster of processes, and a client's record with its
//! checks.
//!
//! No node links this crate. Tests use the system like its users: commands, listeners, files and
//! signals.
#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer: they start processes and read files")]

use std::path::PathBuf;

use base64::Engine;
use sha2::{Digest, Sha256};

pub mod cluster;
pub mod history;
pub mod machines;
pub mod shared;
pub mod turn;

/// Returns the RFC 6962 hash of a leaf in base64, as hex, independently of the code under test.
pub fn leaf_hash(leaf: &str) -> String {
    let bytes = base64::engine::general_purpose::STANDARD.decode(leaf).unwrap_or_default();
    hex::encode(Sha256::new_with_prefix([0]).chain_update(bytes).finalize())
}

/// Returns the path in an environment variable that an ignored test needs.
///
/// # Panics
///
/// Panics if the variable is not set.
pub fn required_path(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("this test needs {variable}; see CONTRIBUTING.md")).into()
}
