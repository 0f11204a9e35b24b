//! Cache of cold-file parts on this node's disk. Only parts that are read a second time are stored.
//! A single pass through old bodies therefore leaves nothing here, and repeated reads do not wait
//! for the object store.
//!
//! Parts stay encrypted under their files' keys, as in the object store, so destroying a file's key
//! erases the cached parts too. The cache can be deleted at any time. Its content is not trusted: a
//! part that does not decrypt is fetched again. The least recently used parts are removed first.
//! Writing does not wait for a sync; files are synced at the next round, when most are already on
//! disk.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;

use nethical_env;
use nethical_env::Disk;
use nethical_protocol::sometimes;

/// Number of cold-file parts stored on this node's disk since the start.
pub const PROMOTED_TOTAL: &str = "nethical_audit_promoted_total";
/// Number of reads answered by this cache instead of the object store since the start.
pub const HITS_TOTAL: &str = "nethical_audit_promoted_hits_total";
/// Bytes of cold-file parts on this node's disk.
pub const BYTES: &str = "nethical_audit_promoted_bytes";

/// Directory of the cache.
const DIR: &str = "promoted";
/// Maximum number of remembered fetches.
const RECENT_FETCHES_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("not zero");

/// An object and the number of its part.
pub type PartKey = ([u8; 32], usize);

/// Data fetched to read a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// Footer of the file.
    pub tail: Bytes,
    /// The part.
    pub part: Bytes,
}

/// Cold-file parts stored on this node.
pub struct Promoted {
    disk: Arc<dyn Disk>,
    bytes_max: u64,
    inner: Mutex<Inner>,
    /// Locked while a file is written or removed.
    writing: tokio::sync::Mutex<()>,
}

struct Inner {
    /// Size of each part in bytes. Bounded by `bytes`, not by the number of parts.
    kept: LruCache<PartKey, u64>,
    bytes: u64,
    /// Parts that are not synced yet.
    fresh: BTreeSet<PartKey>,
    /// Parts fetched from the store but not kept.
    asked: LruCache<PartKey, ()>,
}

impl Promoted {
    /// Opens the cache. Removes files with invalid names and everything beyond `bytes_max`. Skips
    /// files that cannot be read.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub async fn open(disk: Arc<dyn Disk>, bytes_max: u64) -> io::Result<Self> {
        disk.create_dir(DIR).await?;
        let (kept, asked) = (LruCache::unbounded(), LruCache::new(RECENT_FETCHES_MAX));
        let inner = Mutex::new(Inner { kept, bytes: 0, fresh: BTreeSet::new(), asked });
        let promoted = Self { disk, bytes_max, inner, writing: tokio::sync::Mutex::default() };
        for name in promoted.disk.list(DIR).await? {
            if let Err(error) = promoted.adopt(&name).await {
                tracing::warn!(name, %error, "a part of a cold file that was kept here is passed over");
            }
        }
        promoted.make_space().await;
        Ok(promoted)
    }

    async fn adopt(&self, name: &str) -> io::Result<()> {
        let path = format!("{DIR}/{name}");
        let Some(key) = key_of(name) else { return self.disk.remove(&path).await };
        let length = self.disk.open(&path, false).await?.len().await?;
        self.inner.lock().note(key, length);
        Ok(())
    }

    /// Number and total bytes of the stored parts.
    pub fn sums(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.kept.len() as u64, inner.bytes)
    }

    /// Reads a stored part. It may be damaged.
    pub async fn get(&self, key: PartKey) -> Option<Fetched> {
        if !self.inner.lock().kept.promote(&key) {
            return None;
        }
        let read = nethical_env::read_all(&*self.disk, &path_of(key)).await;
        let fetched = read.ok().and_then(|bytes| unpack(&bytes));
        if fetched.is_none() {
            self.forget(key).await;
        }
        fetched
    }

    /// Stores a fetched part if it was fetched before. Skips it if the disk fails.
    pub async fn offer(&self, key: PartKey, fetched: &Fetched) {
        let bytes = pack(fetched);
        let length = bytes.len() as u64;
        if length > self.bytes_max || !self.inner.lock().was_fetched_before(key) {
            return;
        }
        let _alone = self.writing.lock().await;
        if self.inner.lock().kept.contains(&key) {
            return;
        }
        match self.write(key, bytes).await {
            Ok(()) => {
                let mut inner = self.inner.lock();
                inner.note(key, length);
                inner.fresh.insert(key);
                metrics::counter!(PROMOTED_TOTAL).increment(1);
                sometimes!(true, "a part of a cold file was promoted");
            }
            Err(error) => {
                tracing::warn!(%error, "a part of a cold file could not be kept on this node's disk");
                let _ = self.disk.remove(&path_of(key)).await;
            }
        }
        self.make_space().await;
    }

    async fn write(&self, key: PartKey, bytes: Bytes) -> io::Result<()> {
        let file = self.disk.open(&path_of(key), true).await?;
        file.set_len(0).await?;
        file.write_at(0, bytes).await
    }

    /// Removes a part that does not decrypt.
    pub async fn forget(&self, key: PartKey) {
        let _alone = self.writing.lock().await;
        self.remove(key).await;
    }

    /// Removes parts of all other objects, and syncs the rest.
    pub async fn maintain(&self, objects: &BTreeSet<[u8; 32]>) {
        let _alone = self.writing.lock().await;
        let gone: Vec<PartKey> =
            self.inner.lock().kept.iter().map(|(key, _)| *key).filter(|key| !objects.contains(&key.0)).collect();
        for key in gone {
            self.remove(key).await;
        }
        if let Err(error) = self.sync().await {
            tracing::warn!(%error, "parts of cold files could not be synced");
        }
        metrics::gauge!(BYTES).set(self.sums().1 as f64);
    }

    async fn sync(&self) -> io::Result<()> {
        let fresh = std::mem::take(&mut self.inner.lock().fresh);
        for key in &fresh {
            self.disk.open(&path_of(*key), false).await?.sync().await?;
        }
        if fresh.is_empty() { Ok(()) } else { self.disk.sync_dir(DIR).await }
    }

    async fn make_space(&self) {
        loop {
            let oldest = self.inner.lock().beyond(self.bytes_max);
            let Some(oldest) = oldest else { return };
            sometimes!(true, "a promoted part made space");
            self.remove(oldest).await;
        }
    }

    /// Removes a part. If its file cannot be removed, the part is no longer used, and the next
    /// start tries again.
    async fn remove(&self, key: PartKey) {
        self.inner.lock().evict(key);
        if let Err(error) = self.disk.remove(&path_of(key)).await {
            tracing::warn!(%error, "a part of a cold file could not be removed from this node's disk");
        }
    }
}

impl Inner {
    fn note(&mut self, key: PartKey, bytes: u64) {
        self.evict(key);
        self.bytes += bytes;
        self.kept.put(key, bytes);
    }

    fn evict(&mut self, key: PartKey) {
        self.fresh.remove(&key);
        self.bytes -= self.kept.pop(&key).unwrap_or(0);
    }

    /// Least recently used part, if the cache is too large.
    fn beyond(&self, bytes_max: u64) -> Option<PartKey> {
        self.kept.peek_lru().map(|(key, _)| *key).filter(|_| self.bytes > bytes_max)
    }

    /// True if the part was fetched before. Otherwise remembers this fetch.
    fn was_fetched_before(&mut self, key: PartKey) -> bool {
        let was_fetched_before = self.asked.pop(&key).is_some();
        if !was_fetched_before {
            self.asked.put(key, ());
        }
        was_fetched_before
    }
}

fn path_of((object, part): PartKey) -> String {
    format!("{DIR}/{}-{part:05}", hex::encode(object))
}

fn key_of(name: &str) -> Option<PartKey> {
    let (object, part) = name.split_once('-')?;
    let key = (hex::decode(object).ok()?.try_into().ok()?, part.parse().ok()?);
    (path_of(key).strip_prefix(DIR)?.strip_prefix('/')? == name).then_some(key)
}

/// Format: length of the tail in 4 bytes little-endian, the tail, the part.
fn pack(Fetched { tail, part }: &Fetched) -> Bytes {
    [&(tail.len() as u32).to_le_bytes()[..], tail, part].concat().into()
}

fn unpack(bytes: &[u8]) -> Option<Fetched> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (tail, part) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some(Fetched { tail: Bytes::copy_from_slice(tail), part: Bytes::copy_from_slice(part) })
}

#[cfg(test)]
mod tests {
    use nethical_fakes::MemoryDisk;

    use super::*;

    fn key(number: u8) -> PartKey {
        ([number; 32], usize::from(number))
    }

    fn fetched(number: u8) -> Fetched {
        Fetched { tail: Bytes::from(vec![number; 6]), part: Bytes::from(vec![number + 1; 90]) }
    }

    /// Creates a cache for three parts of 100 bytes each.
    async fn of_three(disk: &Arc<MemoryDisk>) -> Promoted {
        Promoted::open(disk.clone(), 300).await.expect("it opens")
    }

    #[tokio::test]
    async fn what_is_fetched_a_second_time_is_kept_and_what_was_used_longest_ago_makes_space() {
        let disk = Arc::new(MemoryDisk::new());
        let promoted = of_three(&disk).await;
        for number in [1, 2, 3, 4] {
            promoted.offer(key(number), &fetched(number)).await;
        }
        assert_eq!(promoted.sums(), (0, 0), "each was fetched once");
        for number in [1, 2, 3] {
            promoted.offer(key(number), &fetched(number)).await;
        }
        assert_eq!(promoted.sums(), (3, 300));
        assert_eq!(promoted.get(key(1)).await, Some(fetched(1)));
        promoted.offer(key(4), &fetched(4)).await;
        assert_eq!(promoted.sums(), (3, 300));
        assert_eq!(promoted.get(key(2)).await, None);
        let again = of_three(&disk).await;
        assert_eq!((again.sums(), again.get(key(4)).await), ((3, 300), Some(fetched(4))), "a start finds them");
        again.maintain(&BTreeSet::from([[3; 32], [9; 32]])).await;
        assert_eq!((again.sums(), disk.list(DIR).await.expect("it lists").len()), ((1, 100), 1));
        let none = Promoted::open(disk.clone(), 0).await.expect("it opens");
        assert_eq!((none.sums(), disk.list(DIR).await.expect("it lists").len()), ((0, 0), 0), "none is wanted");
    }

    #[tokio::test]
    async fn files_that_are_gone_cut_or_nobodys_are_none() {
        let disk = Arc::new(MemoryDisk::new());
        let promoted = of_three(&disk).await;
        for number in [1, 2, 1, 2] {
            promoted.offer(key(number), &fetched(number)).await;
        }
        disk.remove(&path_of(key(1))).await.expect("it goes");
        disk.open(&path_of(key(2)), false).await.expect("there").set_len(9).await.expect("cut");
        for number in [1, 2] {
            assert_eq!(promoted.get(key(number)).await, None);
        }
        assert_eq!(promoted.sums(), (0, 0));
        for name in ["x", "00-1", &format!("{}-1", "0".repeat(64)), &format!("{}-00001.tmp", "0".repeat(64))] {
            disk.open(&format!("{DIR}/{name}"), true).await.expect("made");
        }
        assert_eq!(of_three(&disk).await.sums(), (0, 0));
        assert!(disk.list(DIR).await.expect("it lists").is_empty());
    }
}
