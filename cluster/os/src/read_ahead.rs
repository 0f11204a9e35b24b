//! Reads a sequence of files with read-ahead, so that the next file is loaded while the current one
//! is verified. It is meant for offline tools that process the files of a stopped node. A running
//! node reads only through [`Disk`](nethical_env::Disk).
//!
//! Each file is read once and delivered in the given order, so the result never depends on timing.
//! An unreadable file is delivered as an empty buffer, and the caller decides how to handle it.

#![allow(
    clippy::disallowed_methods,
    reason = "reads the files of a node that does not run; there is no disk seam there"
)]

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread;

/// Passes the contents of the files to `consume`, in order. If `consume` returns early, the
/// remaining files are not read.
///
/// At most two files are in memory at a time: the current file and the next. A segment file of the
/// audit log is about 64 MiB.
pub fn read_ahead<T>(paths: &[PathBuf], consume: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> T) -> T {
    thread::scope(|scope| {
        // The channel is unbuffered, so the reader thread waits for each file to be taken before it
        // reads the next one.
        let (sender, receiver) = sync_channel(0);
        scope.spawn(move || {
            let mut contents = paths.iter().map(|path| read(path).unwrap_or_default());
            // Sending fails when the consumer has stopped.
            while contents.next().is_some_and(|bytes| sender.send(bytes).is_ok()) {}
        });
        consume(&mut receiver.into_iter())
    })
}

/// Reads a whole file. It asks the kernel to prefetch the entire file, so that many disk reads run
/// in parallel.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    nethical_platform::prefetch(&file);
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
    fn files_arrive_in_order_and_unreadable_files_are_empty() {
        let (directory, mut paths) = files(5);
        std::fs::remove_file(&paths[2]).unwrap();
        paths[3] = directory.path().to_owned();
        let all: Vec<Vec<u8>> = read_ahead(&paths, |files| files.collect());
        assert_eq!(all, [vec![0; 3], vec![1; 3], vec![], vec![], vec![4; 3]]);
    }

    #[test]
    fn a_consumer_that_stops_early_does_not_block() {
        let (_directory, paths) = files(5);
        assert_eq!(read_ahead(&paths, |files| files.next()), Some(vec![0; 3]));
        assert_eq!(read_ahead(&paths, |_| 7), 7);
        assert_eq!(read_ahead(&[], |files| files.count()), 0);
    }
}
