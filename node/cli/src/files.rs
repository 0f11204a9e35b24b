//! Helpers for reading the input of commands, and for locking and atomically replacing small files.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::output::{Exit, exit_error, unreadable_file_error};

/// The UTF-8 byte order mark, which Windows programs often write at the start of a file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Opens the input of a command, which is standard input if `path` is `-`. Skips a byte order mark.
pub fn open_input(path: &Path) -> io::Result<impl BufRead + use<>> {
    let mut input: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut prefix = Vec::new();
    input.by_ref().take(BYTE_ORDER_MARK.len() as u64).read_to_end(&mut prefix)?;
    if prefix == BYTE_ORDER_MARK {
        prefix.clear();
    }
    Ok(BufReader::new(io::Cursor::new(prefix).chain(input)))
}

/// Returns the name by which error messages refer to the input of [`open_input`].
pub fn input_name(path: &Path) -> &Path {
    if path == Path::new("-") { Path::new("standard input") } else { path }
}

/// Reads all input of [`open_input`] as text.
///
/// # Errors
/// Fails with exit code 2 if the input is unreadable or is not UTF-8.
pub fn read_input(path: &Path) -> anyhow::Result<String> {
    read_bounded(path, usize::MAX)
}

/// Like [`read_input`], but also fails if the input is larger than `bytes_max` bytes.
pub fn read_bounded(path: &Path, bytes_max: usize) -> anyhow::Result<String> {
    let name = input_name(path);
    let mut bytes = Vec::new();
    let read =
        open_input(path).and_then(|input| input.take((bytes_max as u64).saturating_add(1)).read_to_end(&mut bytes));
    if read.map_err(|error| unreadable_file_error(name, &error))? > bytes_max {
        return Err(exit_error(Exit::Usage, format!("{} exceeds the limit of {bytes_max} bytes", name.display())));
    }
    String::from_utf8(bytes)
        .map_err(|error| unreadable_file_error(name, &io::Error::new(io::ErrorKind::InvalidData, error)))
}

/// Reads one of Nethical's own text files, adding its path to any error.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))
}

/// Like [`read_text`], but returns `None` if there is no such file.
pub fn read_text_if_exists(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("reading {}", path.display())),
    }
}

/// Replaces a file atomically and fsyncs it and its directory. The new file has the permissions
/// `mode`, masked by the umask.
pub fn replace_durably(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = with_suffix(path, ".tmp");
    // Remove any leftover temporary file, which could have other permissions or be a symbolic link.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    let mut file = OpenOptions::new().create_new(true).write(true).mode(mode).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory)?.sync_all()
}

/// Appends a suffix to a path.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// An exclusive advisory lock on a file (`flock`), which is released when this value is dropped.
///
/// Closing a locked file does not reliably release its lock. If another thread is starting a child
/// process, the child shares the open file, and so the lock, between `fork` and `exec`.
#[derive(Debug)]
pub struct FileLock {
    file: File,
}

impl FileLock {
    /// Locks a file, and blocks while another process or thread holds the lock.
    pub fn acquire(file: File) -> io::Result<Self> {
        file.lock()?;
        Ok(Self { file })
    }

    /// Locks a file, or returns `None` if another process or thread holds the lock.
    pub fn try_acquire(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the locked file.
    pub fn file(&self) -> &File {
        &self.file
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If this fails, the lock is still released when the last descriptor is closed.
        let _ = self.file.unlock();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_dropped_lock_is_free_although_a_child_process_still_shares_its_file() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let try_acquire = || FileLock::try_acquire(file.reopen().expect("opened")).expect("no I/O error");
        let lock = try_acquire().expect("the lock is free");
        // A duplicate descriptor shares the lock in the same way as one that is inherited through `fork`.
        let _inherited = lock.file().try_clone().expect("duplicated");
        assert!(try_acquire().is_none());

        drop(lock);

        assert!(try_acquire().is_some());
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_input() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(file.path(), "\u{feff}rule").expect("written");

        assert_eq!(read_bounded(file.path(), 4).expect("it fits"), "rule");
        assert!(read_bounded(file.path(), 3).is_err());
    }

    #[test]
    fn input_of_unknown_length_is_read_only_up_to_the_limit() {
        let error = read_bounded(Path::new("/dev/zero"), 100).expect_err("it never ends");
        assert_eq!(error.to_string(), "/dev/zero exceeds the limit of 100 bytes");
    }

    #[test]
    fn a_leftover_temporary_file_does_not_pass_on_its_permissions() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("key");
        let leftover = dir.path().join("key.tmp");
        fs::write(&leftover, "old").expect("written");
        fs::set_permissions(&leftover, fs::Permissions::from_mode(0o644)).expect("set");
        replace_durably(&path, b"secret", 0o600).expect("replaced");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o077, 0);
    }

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("key");
        let other = dir.path().join("other");
        fs::write(&other, "untouched").expect("written");
        symlink(&other, with_suffix(&path, ".tmp")).expect("linked");
        replace_durably(&path, b"secret", 0o600).expect("replaced");
        assert_eq!(read_text(&other).expect("there"), "untouched");
        assert_eq!(read_text(&path).expect("there"), "secret");
    }
}
