//! Keeps space on the data disk: measures what is free, and holds a file of zeros in reserve.
//!
//! Whenever a write finds the disk full, the file becomes smaller by a part
//! ([`nethical_os::disk::RealDisk::with_reserve`]). A node can therefore take orders, start and
//! delete old records on a full disk. Below four times the file's size, the cluster records no new
//! decisions; what is left is for everything else. The file comes back once there is space for it.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use metrics::gauge;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use nethical_os::disk::shrink_reserve;

use crate::telemetry::metrics::{FREE_BYTES, STORAGE_LOW};

/// Name of the file in the data directory.
pub const FILE: &str = "ballast.bin";

/// The file in reserve, and the last look at the disk.
#[derive(Debug)]
pub struct Ballast {
    path: PathBuf,
    bytes: u64,
    is_short: bool,
    is_full: bool,
    /// True if the file system does not reserve space.
    is_refused: bool,
}

impl Ballast {
    /// Creates the ballast of a data directory, without its file. With 0 bytes there is none, and
    /// the disk is never short of disk space.
    pub fn new(directory: &Path, bytes: u64) -> Self {
        Self { path: directory.join(FILE), bytes, is_short: false, is_full: false, is_refused: false }
    }

    /// True if nothing is left of the file, and little of the disk.
    pub fn is_exhausted(&self) -> bool {
        self.is_full
    }

    /// Makes space for what a start writes past the disk's own listener, such as the local index.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn make_space(&self) -> io::Result<()> {
        while self.left() > 0 && self.free()? < self.bytes / 4 && shrink_reserve(&self.path)? {
            tracing::error!("the disk is full: the node starts on a part of its reserve");
        }
        Ok(())
    }

    /// Measures the free space, and puts the file back if there is space. Returns true if the disk
    /// is nearly full.
    ///
    /// # Errors
    /// Errors of the disk.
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

    /// Bytes that are left of the file.
    fn left(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |file| file.len())
    }

    fn restore(&mut self) -> io::Result<()> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.path)?;
        if let Err(error) = fallocate(&file, FallocateFlags::empty(), 0, self.bytes) {
            // Somebody else has taken the space since. The next look tries again.
            if error == rustix::io::Errno::NOSPC {
                return Err(error.into());
            }
            self.is_refused = true;
            tracing::warn!(%error, "the file system reserves no space: there is no ballast");
            std::fs::remove_file(&self.path)?;
        }
        Ok(())
    }
}

/// True if the disk has less than four times the ballast free. It has space again from five times
/// on, so that the answer does not flicker.
fn is_short(free: u64, ballast: u64, was_short: bool) -> bool {
    free < ballast.saturating_mul(if was_short { 5 } else { 4 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_short_before_it_is_full_and_has_capacity_with_some_to_spare() {
        assert!(!is_short(400, 100, false) && is_short(399, 100, false));
        assert!(is_short(499, 100, true) && !is_short(500, 100, true) && !is_short(0, 0, true));
    }

    #[test]
    fn a_disk_with_capacity_gets_the_file_and_a_full_one_takes_it() {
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
