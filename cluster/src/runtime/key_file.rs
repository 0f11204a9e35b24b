//! File for keys on disk. It has two slots, and each change overwrites both.
//!
//! If one slot still contained a destroyed key, the key would not be destroyed. Old copies of
//! overwritten blocks, as kept by some file systems and drives, are out of reach. The slots are
//! therefore encrypted under the keyring, which is stored apart. This module does not know the
//! purpose of the keys.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use nethical_audit::keys::key_slot::{self, Kind};
use nethical_env::{Disk, Scope, read_all};

/// Two slots of one kind.
pub struct Slots {
    /// Disk of the slots.
    pub disk: Arc<dyn Disk>,
    /// Source of random nonces.
    pub scope: Scope,
    /// Kind of the slots.
    pub kind: Kind,
    /// Key that encrypts the slots.
    pub at_rest: [u8; 32],
    /// Directory of the slots.
    pub dir: &'static str,
    /// File names of the slots.
    pub names: [&'static str; 2],
}

impl Slots {
    /// Contents of all valid slots, with their sequence numbers.
    ///
    /// # Errors
    /// Fails if the disk fails.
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

    /// Contents of these slots if valid, with their sequence numbers.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub async fn whole(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        Self::read(&*self.disk, self.kind, &self.at_rest, self.dir, self.names).await
    }

    /// Overwrites both slots. On return the change is durable, and neither slot contains the old
    /// content.
    ///
    /// # Errors
    /// Fails if the disk fails. Each slot may then have the old or the new content.
    pub async fn write(&self, sequence: u64, contents: &[u8]) -> io::Result<()> {
        let mut nonce = [0; 12];
        self.scope.fill(&mut nonce);
        let bytes = Bytes::from(key_slot::seal(self.kind, sequence, &self.at_rest, nonce, contents));
        // Writes the older slot first. After any crash, one slot is intact.
        let first = (sequence % 2) as usize;
        for name in [self.names[first], self.names[1 - first]] {
            let file = self.disk.open(&format!("{}/{name}", self.dir), true).await?;
            // Overwrites the old content before shortening the file. Shortening alone would free
            // blocks without overwriting them.
            let mut over = bytes.to_vec();
            over.resize(bytes.len().max(file.len().await? as usize), 0);
            file.write_and_sync(0, over.into()).await?;
            file.set_len(bytes.len() as u64).await?;
            file.sync().await?;
            self.disk.sync_dir(self.dir).await?;
        }
        Ok(())
    }
}
