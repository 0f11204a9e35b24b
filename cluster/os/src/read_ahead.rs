//! Reads whole files, one ahead of the consumer: while one file is verified, the next one is read
//! from disk. For tools on the files of a stopped node. A running node reads only through
//! [`Disk`](nethical_env::Disk).
//!
//! Files arrive in the given order, and each is read once. An unreadable file arrives as empty
//! bytes in its place; the caller decides what that means. The result therefore never depends on
//! timing.

#![allow(
    clippy::disallowed_methods,
    reason = "reads the files of a node that does not run; there is no disk seam there"
)]

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread;

use rustix::fs::{Advice, fadvise};

/// Passes the contents of files to `consume`, in order. At most two files are in memory: the
/// current one and the next. A segment file has about 64 MiB. If `consume` stops early, the rest is
/// not read.
pub fn read_ahead<T>(paths: &[PathBuf], consume: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> T) -> T {
    thread::scope(|scope| {
        // The channel has no buffer: the reader holds one file until it is taken, then reads the
        // next.
        let (sender, receiver) = sync_channel(0);
        scope.spawn(move || {
            let mut contents = paths.iter().map(|path| read(path).unwrap_or_default());
            // Sending fails when the consumer has stopped.
            while contents.next().is_some_and(|bytes| sender.send(bytes).is_ok()) {}
        });
        consume(&mut receiver.into_iter())
    })
}

/// Reads a whole file. Tells the kernel to load all of it, so that many disk reads run in parallel.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    for advice in [Advice::Sequential, Advice::WillNeed] {
        // Without support for this advice, reading is only slower.
        let _ = fadvise(&file, 0, None, advice);
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(count: u8) -> (tempfile::TempDir, Vec<PathBuf>) {
        let directory = tempfile::tempdir().unwrap();
        let paths: Vec<PathBuf> = (0..count).map(|number| directory.path().join(number.to_string())).collect();
        paths.iter().zip(0..).for_each(|(path, number)| std::fs::write(path, [number; 3]).unwrap());
        (directory, paths)
    }

    #[test]
    fn files_come_in_order_and_one_that_does_not_read_is_empty_in_its_place() {
        let (directory, mut paths) = files(5);
        std::fs::remove_file(&paths[2]).unwrap();
        paths[3] = directory.path().to_owned();
        let all: Vec<Vec<u8>> = read_ahead(&paths, |files| files.collect());
        assert_eq!(all, [vec![0; 3], vec![1; 3], vec![], vec![], vec![4; 3]]);
    }

    #[test]
    fn who_stops_early_is_not_held_up() {
        let (_directory, paths) = files(5);
        assert_eq!(read_ahead(&paths, |files| files.next()), Some(vec![0; 3]));
        assert_eq!(read_ahead(&paths, |_| 7), 7);
        assert_eq!(read_ahead(&[], |files| files.count()), 0);
    }
}
