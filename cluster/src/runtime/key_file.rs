//! On-disk storage for keys. The keys are stored twice, in two files that are called *slots*.
//!
//! Every update overwrites both files, because a key is not destroyed while either file still
//! contains it. Some file systems and drives keep old copies of overwritten blocks, which software
//! cannot erase. The files are encrypted so that those old copies are unreadable without the
//! keyring, which is stored separately. This module treats the stored keys as opaque bytes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use nethical_audit::keys::key_slot::{self, Kind};
use nethical_env::{Disk, Scope, read_all};

/// A pair of files, called slots, that store the same keys.
pub struct Slots {
    /// The disk that stores the slot files.
    pub disk: Arc<dyn Disk>,
    /// Source of random nonces.
    pub scope: Scope,
    /// The kind of keys that the files store.
    pub kind: Kind,
    /// Key that encrypts the files.
    pub at_rest: [u8; 32],
    /// The directory that contains the slot files.
    pub dir: &'static str,
    /// Names of the two files.
    pub names: [&'static str; 2],
}

impl Slots {
    /// Returns the contents and sequence number of every valid slot file.
    ///
    /// # Errors
    /// Fails on a disk I/O error.
    pub async fn read(
        disk: &dyn Disk,
        kind: Kind,
        at_rest: &[u8; 32],
        dir: &str,
        names: [&str; 2],
    ) -> io::Result<Vec<(Vec<u8>, u64)>> {
        let present = disk.list(dir).await?;
        let mut whole = Vec::new();
        for name in names.into_iter().filter(|name| present.iter().any(|there| there == name)) {
            let path = format!("{dir}/{name}");
            disk.open(&path, false).await?.settle().await?;
            whole.extend(key_slot::open(kind, &read_all(disk, &path).await?, at_rest));
        }
        Ok(whole)
    }

    /// Returns the contents and sequence number of every valid file in this pair.
    ///
    /// # Errors
    /// Fails on a disk I/O error.
    pub async fn whole(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        Self::read(&*self.disk, self.kind, &self.at_rest, self.dir, self.names).await
    }

    /// Overwrites both files. When this returns, the change is durable and neither file contains
    /// the old contents.
    ///
    /// `newest` is the sequence number of the newest intact file. It is incremented as soon as one
    /// file has the new contents, so a retry always begins with the file whose write failed.
    ///
    /// # Errors
    /// Fails on a disk I/O error. One file may then be corrupt, and the other has either the old or
    /// the new contents.
    pub async fn write(&self, newest: &mut u64, contents: &[u8]) -> io::Result<()> {
        let sequence = *newest + 1;
        let mut nonce = [0; 12];
        self.scope.fill(&mut nonce);
        let bytes = Bytes::from(key_slot::seal(self.kind, sequence, &self.at_rest, nonce, contents));
        // Write the older file first, so that one file is intact after a crash at any point.
        let first = (sequence % 2) as usize;
        for name in [self.names[first], self.names[1 - first]] {
            let file = self.disk.open(&format!("{}/{name}", self.dir), true).await?;
            // Overwrite the old contents before truncating the file. Truncation alone would free
            // blocks without erasing them.
            let mut over = bytes.to_vec();
            over.resize(bytes.len().max(file.len().await? as usize), 0);
            file.write_and_sync(0, over.into()).await?;
            file.set_len(bytes.len() as u64).await?;
            file.sync().await?;
            self.disk.sync_dir(self.dir).await?;
            *newest = sequence;
        }
        Ok(())
    }
}
