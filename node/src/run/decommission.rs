//! Clears the directory of a node that has left its cluster.
//!
//! The node has deleted each partition as it moved away. The write-ahead log that they shared still
//! has old entries, and the keyring has the cluster's keys. A mark stays, by which every later
//! start is refused.
#![allow(clippy::disallowed_methods, reason = "no node runs in this directory any more")]

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Context;

use crate::ballast;
use crate::bootstrap::LEFT;
use crate::bootstrap::files::shred;
use crate::config::NodeConfig;

/// Directories with data or keys of partitions.
const DIRECTORIES: [&str; 6] = ["wal", "snap", "audit", "text", "keys", "sled"];

/// Deletes logs and keys. The next start completes what a crash has interrupted.
pub fn clear(config: &NodeConfig) -> anyhow::Result<()> {
    let data = &config.data_dir;
    std::fs::File::create(data.join(LEFT)).and_then(|_| std::fs::File::open(data)?.sync_all())?;
    for directory in DIRECTORIES {
        remove_if_exists(&data.join(directory), |path| std::fs::remove_dir_all(path))?;
    }
    remove_if_exists(&data.join(ballast::FILE), |path| std::fs::remove_file(path))?;
    remove_if_exists(&config.keyring_path, shred)
}

fn remove_if_exists(path: &Path, remove: impl Fn(&Path) -> io::Result<()>) -> anyhow::Result<()> {
    match remove(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("{} is still there: delete it", path.display())),
    }
}
