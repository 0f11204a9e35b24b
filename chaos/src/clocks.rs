//! Wall clocks that a run can move, one for each node. The machine's clock is not changed.
//!
//! This needs libfaketime. Monotonic clocks stay true, as they do when a time server is wrong.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

/// Directories that have the library, directly or in a subdirectory for the architecture.
const PREFIXES: [&str; 3] = ["/usr/lib", "/usr/lib64", "/usr/local/lib"];
/// The library's variant for programs with threads.
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// The clocks of all nodes.
#[derive(Debug)]
pub struct Clocks {
    library: PathBuf,
    directory: PathBuf,
    /// Ids of all processes that were started with the library.
    users: Vec<u32>,
}

impl Clocks {
    /// Finds the library. The clocks' offsets will be in files of this directory.
    pub fn find(directory: &Path) -> anyhow::Result<Self> {
        let below = |prefix| std::fs::read_dir(prefix).into_iter().flatten().flatten().map(|entry| entry.path());
        let places = PREFIXES.into_iter().flat_map(|prefix| below(prefix).chain([prefix.into()]));
        let library = places.map(|place| place.join(LIBRARY)).find(|library| library.is_file());
        let library = library.context("the plan moves clocks, and libfaketime is not installed")?;
        Ok(Self { library, directory: directory.to_owned(), users: Vec::new() })
    }

    /// Sets a node's clock ahead of the machine's. A running node follows within two seconds.
    pub fn set(&self, id: u64, ahead_s: u64) -> anyhow::Result<()> {
        // The library must never read half a file.
        let draft = self.directory.join("clock-draft");
        std::fs::write(&draft, format!("+{ahead_s}\n")).context("setting a clock")?;
        std::fs::rename(draft, self.file(id)).context("setting a clock")
    }

    /// Gives a command the clock of a node.
    pub fn apply(&self, id: u64, command: &mut Command) -> anyhow::Result<()> {
        command.env("LD_PRELOAD", &self.library).env("FAKETIME_TIMESTAMP_FILE", self.file(id));
        command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        if self.file(id).exists() { Ok(()) } else { self.set(id, 0) }
    }

    /// Notes a process that has the library. It leaves shared memory behind, which is removed
    /// at the end.
    pub fn note_user(&mut self, process: u32) {
        self.users.push(process);
    }

    fn file(&self, id: u64) -> PathBuf {
        self.directory.join(format!("clock-{id}"))
    }
}

impl Drop for Clocks {
    fn drop(&mut self) {
        for process in &self.users {
            for name in ["faketime_shm", "sem.faketime_sem"] {
                // An error means that the library has removed it.
                let _ = std::fs::remove_file(format!("/dev/shm/{name}_{process}"));
            }
        }
    }
}
