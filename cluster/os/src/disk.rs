//! The disk of a real machine, and a thread pool for long work.
//!
//! Each file operation runs on one of tokio's blocking threads. This costs about ten microseconds;
//! the sync behind it costs a hundred to some thousands. Nothing here retries a sync: after a
//! failure the kernel may have dropped the pages, so a second sync could succeed without storing
//! them.

#![allow(clippy::disallowed_methods, reason = "this file is the seam to the real clock and the real disk")]

use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use futures::future::BoxFuture;

use nethical_env::{Disk, File};

/// Permissions of files: the log has names of tenants and rules in clear.
const FILE_MODE: u32 = 0o600;
/// Permissions of directories.
const DIRECTORY_MODE: u32 = 0o700;

/// Makes directories that only their owner can open.
fn private() -> fs::DirBuilder {
    let mut builder = fs::DirBuilder::new();
    builder.mode(DIRECTORY_MODE);
    builder
}

/// A file that takes up space until the disk is full.
type Reserve = Option<Arc<Path>>;

/// Size of the parts in which the reserve is given up. Whoever else fills the disk takes what this
/// node leaves of a part.
const PART_BYTES: u64 = 4 * 1024 * 1024;

/// Makes the reserve smaller by a part. Returns false if nothing is left of it.
pub fn shrink_reserve(reserve: &Path) -> io::Result<bool> {
    let file = fs::OpenOptions::new().write(true).open(reserve)?;
    let length = file.metadata()?.len();
    file.set_len(length.saturating_sub(PART_BYTES))?;
    Ok(length > 0)
}

/// Does work that needs space. If the disk is full, gives up the reserve, part by part.
///
/// Never use this for a sync: after a failed one, written bytes may be gone.
fn with_spare_capacity<T>(reserve: &Reserve, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut done = work();
    while let (Err(error), Some(reserve)) = (&done, reserve)
        && error.kind() == io::ErrorKind::StorageFull
        && shrink_reserve(reserve).unwrap_or(false)
    {
        tracing::error!(%error, "the disk is full: the node gives up a part of its reserve");
        done = work();
    }
    done
}

/// A directory of the real file system.
pub struct RealDisk {
    root: Arc<Path>,
    reserve: Reserve,
}

impl RealDisk {
    /// Opens the data directory at `root`. Creates it if it is missing.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root: PathBuf = root.into();
        private().recursive(true).create(&root)?;
        // Directories of earlier releases were open to others.
        if let Err(error) = fs::set_permissions(&root, fs::Permissions::from_mode(DIRECTORY_MODE)) {
            tracing::warn!(%error, directory = %root.display(), "others on this machine may look into the data directory");
        }
        Ok(Self { root: root.into(), reserve: None })
    }

    /// Makes this file of the data directory smaller whenever anything finds the disk full.
    pub fn with_reserve(self, name: &str) -> Self {
        Self { reserve: Some(self.root.join(name).into()), ..self }
    }

    /// Locks the directory for this process until the lock is dropped. Fails if another process has
    /// it. Two nodes writing to one log would destroy it.
    pub fn lock(&self) -> io::Result<DirectoryLock> {
        let path = self.root.join("lock");
        let file = fs::OpenOptions::new().write(true).create(true).truncate(false).mode(FILE_MODE).open(&path)?;
        match file.try_lock() {
            Ok(()) => Ok(DirectoryLock { _file: file }),
            Err(fs::TryLockError::WouldBlock) => {
                let message = format!("another process uses {}", self.root.display());
                Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
            }
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    /// Runs `work` with a resolved path on a blocking thread.
    fn unblock<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let path = self.resolve(path);
        Box::pin(unblock(move || work(path?)))
    }

    /// Resolves a path below the root. Refuses any path that could leave it.
    fn resolve(&self, path: &str) -> io::Result<PathBuf> {
        let relative = Path::new(path);
        let inside = relative.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        if !inside {
            let message = format!("{path:?} is not a path inside the data directory");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(self.root.join(relative))
    }
}

/// Holds a data directory for one process.
pub struct DirectoryLock {
    _file: fs::File,
}

/// Runs long work on blocking threads, by default at most two jobs at a time.
pub struct RealBlockingPool {
    permits: Arc<tokio::sync::Semaphore>,
}

impl RealBlockingPool {
    /// A pool that runs at most this many jobs at a time. Others wait in order of arrival.
    pub fn new(jobs_max: usize) -> Self {
        Self { permits: Arc::new(tokio::sync::Semaphore::new(jobs_max)) }
    }
}

impl Default for RealBlockingPool {
    fn default() -> Self {
        Self::new(2)
    }
}

impl nethical_env::BlockingPool for RealBlockingPool {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let permits = self.permits.clone();
        Box::pin(async move {
            let _held = permits.acquire_owned().await;
            // A panic needs no handling here: the caller notices that no result came.
            let _ = tokio::task::spawn_blocking(work).await;
        })
    }
}

/// Runs `work` on a blocking thread.
///
/// A runtime that is shutting down accepts no more work. This is not a disk failure, so no error is
/// returned. The call never ends; its caller is dropped with the runtime.
pub(super) async fn unblock<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => Err(io::Error::other(format!("a disk operation did not end: {error}"))),
    }
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Creates a directory and its missing parents. Each is durable in its parent.
fn create_directories(root: &Path, path: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    let mut current = path;
    while current != root && !current.exists() {
        missing.push(current);
        let Some(parent) = current.parent() else { break };
        current = parent;
    }
    for directory in missing.into_iter().rev() {
        match private().create(directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        if let Some(parent) = directory.parent() {
            sync_directory(parent)?;
        }
    }
    Ok(())
}

fn list_files(path: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        // Nethical only writes UTF-8 names; it ignores all others.
        if let (true, Ok(name)) = (entry.file_type()?.is_file(), entry.file_name().into_string()) {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

impl Disk for RealDisk {
    fn open(&self, path: &str, create: bool) -> BoxFuture<'static, io::Result<Arc<dyn File>>> {
        let reserve = self.reserve.clone();
        self.unblock(path, move |path| {
            let open = || fs::OpenOptions::new().read(true).write(true).create(create).mode(FILE_MODE).open(&path);
            let file = Arc::new(with_spare_capacity(&reserve, open)?);
            Ok(Arc::new(RealFile { file, reserve }) as Arc<dyn File>)
        })
    }

    fn list(&self, dir: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        self.unblock(dir, |path| list_files(&path))
    }

    fn create_dir(&self, dir: &str) -> BoxFuture<'static, io::Result<()>> {
        let root = self.root.clone();
        let reserve = self.reserve.clone();
        self.unblock(dir, move |path| with_spare_capacity(&reserve, || create_directories(&root, &path)))
    }

    fn rename(&self, from: &str, to: &str) -> BoxFuture<'static, io::Result<()>> {
        let to = self.resolve(to);
        self.unblock(from, move |from| fs::rename(from, to?))
    }

    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>> {
        self.unblock(path, fs::remove_file)
    }

    fn sync_dir(&self, dir: &str) -> BoxFuture<'static, io::Result<()>> {
        self.unblock(dir, |path| sync_directory(&path))
    }
}

/// Size of one write of zeros. Linux caches a file in pieces (folios) as large as the write that
/// made them, and each later write and sync walks through all blocks of its piece.
const ZEROS_BYTES: u64 = 64 * 1024;
/// Bytes of zeros between two syncs. The syncs of other files wait behind at most this many.
const ZEROS_SYNCED_BYTES: u64 = 16 * ZEROS_BYTES;

/// An open file of the real file system.
struct RealFile {
    file: Arc<fs::File>,
    reserve: Reserve,
}

impl RealFile {
    fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce(&fs::File) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let file = self.file.clone();
        Box::pin(unblock(move || work(&file)))
    }
}

/// Reads `length` bytes, or fewer if the file ends before.
fn read_fully(file: &fs::File, at: u64, length: usize) -> io::Result<Bytes> {
    let end = file.metadata()?.len();
    let length = length.min(usize::try_from(end.saturating_sub(at)).unwrap_or(usize::MAX));
    let mut buffer = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut buffer[filled..], at + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.truncate(filled);
    Ok(buffer.into())
}

impl File for RealFile {
    fn len(&self) -> BoxFuture<'static, io::Result<u64>> {
        self.unblock(|file| Ok(file.metadata()?.len()))
    }

    fn read_at(&self, at: u64, length: usize) -> BoxFuture<'static, io::Result<Bytes>> {
        self.unblock(move |file| read_fully(file, at, length))
    }

    fn write_at(&self, at: u64, data: Bytes) -> BoxFuture<'static, io::Result<()>> {
        let reserve = self.reserve.clone();
        self.unblock(move |file| with_spare_capacity(&reserve, || file.write_all_at(&data, at)))
    }

    fn sync(&self) -> BoxFuture<'static, io::Result<()>> {
        self.unblock(fs::File::sync_data)
    }

    fn settle(&self) -> BoxFuture<'static, io::Result<()>> {
        self.unblock(|file| {
            file.sync_data()?;
            // A file system may ignore this advice. Those commonly used for databases follow it.
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).map_err(io::Error::from)
        })
    }

    fn write_and_sync(&self, at: u64, data: Bytes) -> BoxFuture<'static, io::Result<()>> {
        let reserve = self.reserve.clone();
        self.unblock(move |file| {
            with_spare_capacity(&reserve, || file.write_all_at(&data, at))?;
            file.sync_data()
        })
    }

    fn fill_with_zeros(&self, length: u64) -> BoxFuture<'_, io::Result<()>> {
        let reserve = self.reserve.clone();
        self.unblock(move |file| {
            let zeros = vec![0; ZEROS_BYTES as usize];
            for at in (0..length).step_by(zeros.len()) {
                if at > 0 && at.is_multiple_of(ZEROS_SYNCED_BYTES) {
                    file.sync_data()?;
                }
                let piece = &zeros[..ZEROS_BYTES.min(length - at) as usize];
                with_spare_capacity(&reserve, || file.write_all_at(piece, at))?;
            }
            file.sync_data()
        })
    }

    fn set_len(&self, length: u64) -> BoxFuture<'static, io::Result<()>> {
        let reserve = self.reserve.clone();
        self.unblock(move |file| with_spare_capacity(&reserve, || file.set_len(length)))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn what_is_written_is_read_back_after_reopening() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(directory.path()).unwrap();
        disk.create_dir("a/b").await.unwrap();
        let file = disk.open("a/b/one", true).await.unwrap();
        file.write_and_sync(3, Bytes::from_static(b"words")).await.unwrap();
        disk.sync_dir("a/b").await.unwrap();
        for (path, mode) in [("", 0o700), ("a", 0o700), ("a/b", 0o700), ("a/b/one", 0o600)] {
            let found = fs::metadata(directory.path().join(path)).unwrap().permissions().mode();
            assert_eq!(found & 0o777, mode, "{path:?}");
        }
        let disk = RealDisk::new(directory.path()).unwrap();
        assert_eq!(disk.list("a/b").await.unwrap(), ["one"]);
        assert_eq!(nethical_env::read_all(&disk, "a/b/one").await.unwrap(), &b"\0\0\0words"[..]);
        let file = disk.open("a/b/one", false).await.unwrap();
        assert_eq!(file.read_at(6, 100).await.unwrap(), &b"ds"[..], "a read past the end is short");
        file.set_len(4).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 4);
        disk.rename("a/b/one", "a/two").await.unwrap();
        disk.remove("a/two").await.unwrap();
        assert!(disk.open("a/two", false).await.is_err());
        assert_eq!(disk.list("missing").await.unwrap(), Vec::<String>::new());
    }

    #[tokio::test]
    async fn a_file_is_filled_with_zeros_to_the_byte() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(directory.path()).unwrap();
        let file = disk.open("file", true).await.unwrap();
        let length = ZEROS_SYNCED_BYTES + ZEROS_BYTES + 5;
        file.write_at(ZEROS_BYTES - 2, Bytes::from_static(b"former")).await.unwrap();
        file.fill_with_zeros(length).await.unwrap();
        assert!(nethical_env::read_all(&disk, "file").await.unwrap() == vec![0u8; length as usize]);
    }

    #[tokio::test]
    async fn a_path_that_leaves_the_data_directory_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(directory.path()).unwrap();
        for path in ["../outside", "/etc/hosts", "a/../../b"] {
            assert!(disk.open(path, true).await.is_err(), "{path:?} was opened");
        }
    }

    #[test]
    fn work_that_finds_the_disk_full_gets_the_reserve() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ballast");
        fs::File::create(&path).unwrap().set_len(5 * PART_BYTES).unwrap();
        let reserve: Reserve = Some(path.clone().into());
        let left = || fs::metadata(&path).unwrap().len() / PART_BYTES;
        let needing = |parts: u64| -> io::Result<()> {
            if left() + parts > 5 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        with_spare_capacity(&reserve, || needing(2)).unwrap();
        assert_eq!(left(), 3, "the rest is for later");
        let error = with_spare_capacity(&reserve, || needing(6)).unwrap_err();
        assert_eq!((error.kind(), left()), (io::ErrorKind::StorageFull, 0));
    }

    /// A task may finish its current step while its node stops. Regression test: a segment writer
    /// that signed at that moment got a disk error and ended the process.
    #[test]
    fn a_runtime_that_shuts_down_is_no_failure_of_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(directory.path()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let file = runtime.block_on(disk.open("file", true)).unwrap();
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        let _inside = handle.enter();
        assert!(file.write_and_sync(0, Bytes::from_static(b"late")).now_or_never().is_none());
        assert!(disk.open("other", true).now_or_never().is_none());
    }

    #[test]
    fn a_directory_is_locked_once() {
        let directory = tempfile::tempdir().unwrap();
        let held = RealDisk::new(directory.path()).unwrap().lock().unwrap();
        let second = RealDisk::new(directory.path()).unwrap();
        assert!(second.lock().is_err());
        drop(held);
        second.lock().unwrap();
    }
}
