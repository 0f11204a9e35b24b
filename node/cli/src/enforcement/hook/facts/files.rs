//! Lists files with the metadata that shows their age.

use std::collections::VecDeque;
use std::fs::Metadata;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::paths::list_directory;

/// The first bytes of an ELF file and of a 64-bit Mach-O file.
pub(super) const PROGRAM_SIGNATURES: [[u8; 4]; 2] = [*b"\x7fELF", *b"\xcf\xfa\xed\xfe"];

/// Identifies a version of a file. Moving the file preserves it, even across file systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct FileStamp {
    pub bytes: u64,
    /// The time of the last write, in nanoseconds since the Unix epoch.
    pub modified_ns: u64,
}

/// A regular file that is not empty.
#[derive(Debug, Clone)]
pub(super) struct FileInfo {
    /// The real path.
    pub path: PathBuf,
    pub stamp: FileStamp,
    /// See [`created_ns`].
    pub created_ns: u64,
}

impl FileInfo {
    /// Returns the file at `path`, or `None` if there is no content to lose.
    pub fn from_path(path: PathBuf) -> Option<Self> {
        let metadata = path.symlink_metadata().ok()?;
        Self::with_metadata(path, &metadata)
    }

    /// Returns `true` if the file is a compiled program. Its name does not show that it is build output.
    pub fn is_executable_binary(&self) -> bool {
        let mut magic = [0_u8; 4];
        self.path.metadata().is_ok_and(|metadata| metadata.mode() & 0o100 != 0)
            && std::fs::File::open(&self.path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
            && PROGRAM_SIGNATURES.contains(&magic)
    }

    fn with_metadata(path: PathBuf, metadata: &Metadata) -> Option<Self> {
        let stamp = FileStamp { bytes: metadata.len(), modified_ns: modified_ns(metadata) };
        (metadata.is_file() && stamp.bytes > 0).then(|| Self { path, stamp, created_ns: created_ns(metadata) })
    }
}

/// Returns the files at or below `roots` in breadth-first order, without following links. It visits at
/// most `entries_max` paths, and only the directories for which `should_enter` returns `true`.
pub(super) fn walk(
    roots: Vec<PathBuf>,
    entries_max: usize,
    mut should_enter: impl FnMut(&Path) -> bool,
) -> Vec<FileInfo> {
    let mut pending: VecDeque<PathBuf> = roots.into_iter().take(entries_max).collect();
    let mut entries_left = entries_max - pending.len();
    let mut files = Vec::new();
    while let Some(path) = pending.pop_front() {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        if !metadata.is_dir() {
            files.extend(FileInfo::with_metadata(path, &metadata));
        } else if entries_left > 0 && should_enter(&path) {
            let pending_before = pending.len();
            pending.extend(list_directory(&path).take(entries_left));
            entries_left -= pending.len() - pending_before;
        }
    }
    files
}

/// Converts a time to nanoseconds since the Unix epoch.
pub(super) fn to_unix_ns(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |age| age.as_nanos().try_into().unwrap_or(u64::MAX))
}

pub(super) fn modified_ns(metadata: &Metadata) -> u64 {
    metadata.modified().map_or(0, to_unix_ns)
}

/// Returns the creation time, or the time of the last write if the file system records none.
pub(super) fn created_ns(metadata: &Metadata) -> u64 {
    metadata.created().map_or_else(|_| modified_ns(metadata), to_unix_ns)
}
