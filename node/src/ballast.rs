//! Monitors free space on the data disk, and reserves space for emergencies in a *ballast file*,
//! which contains only zeros.
//!
//! When a write fails because the disk is full, the ballast file is shrunk to make room
//! ([`nethical_os::disk::RealDisk::with_reserve`]). A node with a full disk can therefore still
//! start, accept administrative operations and delete old records. The file grows back to its full
//! size once enough space is free.
//!
//! When free space drops below four times the ballast size, the cluster stops recording new
//! decisions, which leaves the remaining space for all other work.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use metrics::gauge;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use nethical_os::disk::shrink_reserve;

use crate::telemetry::metrics::{FREE_BYTES, STORAGE_LOW};

/// Name of the ballast file in the data directory.
pub const FILE: &str = "ballast.bin";

/// The ballast file and the result of the latest free-space check.
#[derive(Debug)]
pub struct Ballast {
    path: PathBuf,
    bytes: u64,
    is_short: bool,
    is_full: bool,
    /// Whether the file system has refused to preallocate space, which disables the ballast.
    is_refused: bool,
}

impl Ballast {
    /// Creates a handle for the ballast of a data directory, without creating the file. A size of 0
    /// disables both the ballast and the low-space check.
    pub fn new(directory: &Path, bytes: u64) -> Self {
        Self { path: directory.join(FILE), bytes, is_short: false, is_full: false, is_refused: false }
    }

    /// Returns `true` if the ballast file has shrunk to nothing, and the disk's free space is less
    /// than a quarter of the configured ballast size.
    pub fn is_exhausted(&self) -> bool {
        self.is_full
    }

    /// Shrinks the ballast on a full disk so that the node can start. This is needed because some
    /// startup writes, such as those of the local index, bypass the disk layer that shrinks the
    /// ballast on demand.
    ///
    /// # Errors
    /// Returns any I/O error from measuring the disk or shrinking the file.
    pub fn make_space(&self) -> io::Result<()> {
        while self.left() > 0 && self.free()? < self.bytes / 4 && shrink_reserve(&self.path)? {
            tracing::error!(
                "the disk is full; shrinking the ballast file (reserved disk space) so that the node can \
                start"
            );
        }
        Ok(())
    }

    /// Measures the free space, and restores the ballast file if there is enough room. Returns
    /// `true` if the disk is nearly full.
    ///
    /// # Errors
    /// Returns any I/O error from measuring the disk or restoring the file.
    pub fn refresh(&mut self) -> io::Result<bool> {
        let free = self.free()?;
        let left = self.left();
        self.is_short = is_short(free, self.bytes, self.is_short);
        self.is_full = left == 0 && free < self.bytes / 4;
        gauge!(FREE_BYTES).set(free as f64);
        gauge!(STORAGE_LOW).set(f64::from(u8::from(self.is_short)));
        if left < self.bytes && free >= self.bytes.saturating_mul(6) && !self.is_refused {
            self.restore()?;
        }
        Ok(self.is_short)
    }

    fn free(&self) -> io::Result<u64> {
        let disk = statvfs(self.path.parent().unwrap_or(Path::new(".")))?;
        Ok(disk.f_bavail * disk.f_frsize)
    }

    /// Returns the current size of the ballast file in bytes.
    fn left(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |file| file.len())
    }

    fn restore(&mut self) -> io::Result<()> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.path)?;
        if let Err(error) = fallocate(&file, FallocateFlags::empty(), 0, self.bytes) {
            // Another writer has used the space since it was measured. The next check tries again.
            if error == rustix::io::Errno::NOSPC {
                return Err(error.into());
            }
            self.is_refused = true;
            tracing::warn!(%error, "the file system cannot preallocate space; running without a ballast file, so no \
                space is reserved for when the disk fills up");
            std::fs::remove_file(&self.path)?;
        }
        Ok(())
    }
}

/// Returns `true` if the free space is less than four times the ballast size. To avoid flapping, a
/// disk that was low on space counts as low until its free space reaches five times the ballast
/// size.
fn is_short(free: u64, ballast: u64, was_short: bool) -> bool {
    free < ballast.saturating_mul(if was_short { 5 } else { 4 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_space_begins_below_four_times_the_ballast_and_ends_at_five_times() {
        assert!(!is_short(400, 100, false) && is_short(399, 100, false));
        assert!(is_short(499, 100, true) && !is_short(500, 100, true) && !is_short(0, 0, true));
    }

    #[test]
    fn the_ballast_is_created_when_there_is_space_and_released_on_a_full_disk() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut ballast = Ballast::new(directory.path(), 4_096);
        ballast.make_space().expect("a disk");
        assert!(!ballast.refresh().expect("a disk"));
        assert!(ballast.is_refused || ballast.left() == 4_096);
        ballast.bytes = u64::MAX / 8;
        assert!(ballast.refresh().expect("a disk"), "no disk has so much space");
        assert!(ballast.is_refused || !ballast.is_exhausted());
        ballast.make_space().expect("a disk");
        assert_eq!(ballast.left(), 0, "it was given up");
        assert!(ballast.refresh().expect("a disk") && ballast.is_exhausted());
    }
}
