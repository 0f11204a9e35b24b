//! A view of one directory of a disk, for code that would otherwise overwrite the node's own files.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::{Disk, File};

/// A [`Disk`] whose paths are relative to a directory of another disk.
pub struct Subdirectory {
    disk: Arc<dyn Disk>,
    dir: String,
}

impl Subdirectory {
    /// Creates a view of `dir`, which need not exist yet.
    pub fn new(disk: Arc<dyn Disk>, dir: &str) -> Self {
        Self { disk, dir: dir.to_owned() }
    }

    fn path(&self, path: &str) -> String {
        format!("{}/{path}", self.dir)
    }
}

impl Disk for Subdirectory {
    fn open(&self, path: &str, create: bool) -> BoxFuture<'static, io::Result<Arc<dyn File>>> {
        self.disk.open(&self.path(path), create)
    }

    fn list(&self, dir: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        self.disk.list(&self.path(dir))
    }

    fn create_dir(&self, dir: &str) -> BoxFuture<'static, io::Result<()>> {
        self.disk.create_dir(&self.path(dir))
    }

    fn rename(&self, from: &str, to: &str) -> BoxFuture<'static, io::Result<()>> {
        self.disk.rename(&self.path(from), &self.path(to))
    }

    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>> {
        self.disk.remove(&self.path(path))
    }

    fn sync_dir(&self, dir: &str) -> BoxFuture<'static, io::Result<()>> {
        self.disk.sync_dir(&self.path(dir))
    }
}
