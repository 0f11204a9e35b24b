//! Faults of a simulated disk other than crashes: slow or stalled syncs, and damaged or misplaced
//! durable bytes.

use std::time::Duration;

use rand::{Rng, RngExt};

use super::MemoryDisk;
use super::store::SECTOR;

impl MemoryDisk {
    /// Delays every sync by `delay` from now on.
    pub fn slow_syncs(&self, delay: Duration) {
        self.inner.lock().sync_delay = delay;
    }

    /// Stalls all syncs from now on, or releases them.
    pub fn stall_syncs(&self, stalled: bool) {
        self.inner.lock().stalled = stalled;
    }

    /// Durable files with their lengths, sorted.
    pub fn durable_files(&self) -> Vec<(String, u64)> {
        let inner = self.inner.lock();
        let store = &inner.store;
        let length = |inode: &u64| store.inodes.get(inode).map_or(0, |inode| inode.durable.len());
        store.durable_names.iter().map(|(path, inode)| (path.clone(), length(inode))).collect()
    }

    /// Flips one durable bit in the written part of a file. Returns false if nothing is written
    /// there.
    pub fn rot(&self, path: &str, rng: &mut impl Rng) -> bool {
        let Some(at) = self.written_byte(path, rng) else { return false };
        self.flip(path, at, 1 << rng.random_range(0..8))
    }

    /// Copies one sector of a file over another. Returns false if nothing is written there.
    pub fn misdirect(&self, path: &str, rng: &mut impl Rng) -> bool {
        let (Some(from), Some(to)) = (self.written_byte(path, rng), self.written_byte(path, rng)) else {
            return false;
        };
        let from = from / SECTOR * SECTOR;
        let to = to / SECTOR * SECTOR;
        let mut inner = self.inner.lock();
        let store = &mut inner.store;
        let Some(inode) = store.durable_names.get(path).and_then(|inode| store.inodes.get_mut(inode)) else {
            return false;
        };
        let length = inode.durable.len();
        let mut sector = [0; SECTOR as usize];
        let bytes = SECTOR.min(length - from.max(to)) as usize;
        inode.durable.read(from, &mut sector[..bytes]);
        inode.durable.write(to, &sector[..bytes]);
        from != to
    }

    /// Removes a file. Returns false if there is none.
    pub fn vanish(&self, path: &str) -> bool {
        let mut inner = self.inner.lock();
        let store = &mut inner.store;
        store.names.remove(path);
        store.durable_names.remove(path).is_some()
    }

    /// Cuts a file at a random position. Returns false if the file is empty.
    pub fn shorten(&self, path: &str, rng: &mut impl Rng) -> bool {
        let mut inner = self.inner.lock();
        let store = &mut inner.store;
        let inode = store.durable_names.get(path).and_then(|inode| store.inodes.get_mut(inode));
        let Some(inode) = inode.filter(|inode| inode.durable.len() > 0) else { return false };
        let length = rng.random_range(0..inode.durable.len());
        inode.durable.set_len(length);
        true
    }

    /// Position of a durable byte that is not zero. In a zero-filled file, such a byte was written.
    fn written_byte(&self, path: &str, rng: &mut impl Rng) -> Option<u64> {
        const TRIES: u32 = 64;
        let inner = self.inner.lock();
        let inode = inner.store.durable_names.get(path).and_then(|inode| inner.store.inodes.get(inode))?;
        let length = inode.durable.len();
        let mut byte = [0];
        (0..TRIES).filter(|_| length > 0).find_map(|_| {
            // Files are written from their beginning, so half of the tries look there.
            let reach = if rng.random_bool(0.5) { length } else { length.div_ceil(16) };
            let at = rng.random_range(0..reach);
            inode.durable.read(at, &mut byte);
            (byte[0] != 0).then_some(at)
        })
    }
}
