//! Text indexes on disk: one encrypted file per segment, each with its own key. The key is
//! destroyed before its file is removed.
//!
//! The files can be deleted at any time and are rebuilt from bodies. Their words must not outlive
//! an erasure. Each file therefore begins with its key, encrypted under the node's key from the
//! keyring, and this key is overwritten before the file is replaced or removed. Old copies of
//! overwritten blocks, as kept by some file systems and drives, are out of reach.
//!
//! ```text
//! 0   length of the head   4
//! 4   head    a slot (`nethical_audit::keys::key_slot`):
//!             key 32, next leaf 8, count of tenants 4, tenants 16 each
//! ..  index   a slot under that key: [`super::index::TextIndex::bytes`]
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;

use nethical_audit::keys::key_slot::{self, Kind};
use nethical_audit::keys::{Keyring, TenantKeys};
use nethical_audit::reader::Reader;
use nethical_env;
use nethical_env::{BlockingPool, Clock, Disk, Scope, run_blocking};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, LogId, NodeId};
use nethical_protocol::sometimes;

use super::index::TextIndex;
use crate::drop_rule::Stamps;

/// Number of damaged text indexes that were removed since the start.
pub const DAMAGED_TOTAL: &str = "nethical_audit_text_damaged_total";

/// Directory of the text indexes.
const DIR: &str = "text";
/// Purpose string for deriving the key that encrypts the heads.
const AT_REST: &[u8] = b"nethical text at rest 1";
/// The version covers the index layout and also the definition of a word: an index with other words
/// would hide entries. At start, files of other versions are removed and rebuilt.
const HEAD: Kind = Kind { magic: *b"NTHLTXTH", version: 2 };
const INDEX: Kind = Kind { magic: *b"NTHLTXTI", version: 2 };
/// Maximum length of a head.
const HEAD_BYTES_MAX: usize = 1024 * 1024;
/// Maximum bytes of decrypted indexes in memory.
const CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Coverage of an index file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexCoverage {
    /// Index after the segment's last leaf.
    pub next: u64,
    /// Tenants whose readable bodies are all indexed.
    pub tenants: BTreeSet<KeyedId>,
}

/// Key of a file: the log and the segment's first leaf.
pub type FileKey = (LogId, u64);

/// All text indexes of a node.
pub struct TextIndexes {
    disk: Arc<dyn Disk>,
    scope: Scope,
    heavy: Arc<dyn BlockingPool>,
    at_rest: [u8; 32],
    /// Coverage and size of every file on disk.
    known: Mutex<BTreeMap<FileKey, (IndexCoverage, u64)>>,
    /// Recently decrypted indexes. Bounded by their bytes, not by their number.
    opened: Mutex<LruCache<FileKey, Arc<TextIndex>>>,
    /// Notes on each log's files.
    states: Mutex<BTreeMap<LogId, Arc<TextState>>>,
    /// Read-locked while a file is read, write-locked while one is replaced or removed.
    files: tokio::sync::RwLock<()>,
}

/// Key of a file, and its coverage.
struct Head {
    key: [u8; 32],
    covers: IndexCoverage,
    /// Length of the head, including its length field.
    length: usize,
}

impl TextIndexes {
    /// Opens the existing files. Removes damaged ones, which are rebuilt later.
    ///
    /// # Errors
    /// Fails if the disk fails or if the keyring has no key for encrypting files.
    pub async fn open(
        (disk, heavy): (Arc<dyn Disk>, Arc<dyn BlockingPool>),
        scope: Scope,
        keyring: &Keyring,
        node: NodeId,
    ) -> io::Result<Self> {
        let at_rest = at_rest(keyring, node)?;
        disk.create_dir(DIR).await?;
        let (known, states, files) = Default::default();
        let opened = Mutex::new(LruCache::unbounded());
        let texts = Self { disk, scope, heavy, at_rest, known, opened, states, files };
        for name in texts.disk.list(DIR).await? {
            if let Err(error) = texts.adopt(&name).await {
                tracing::warn!(name, %error, "a text index cannot be read; it is made again where it can be removed");
                texts.note_lost(key_of(name.strip_suffix(".tmp").unwrap_or(&name)));
            }
        }
        Ok(texts)
    }

    /// Records a file that exists but covers nothing. Searches skip it, and erasures try again to
    /// remove it.
    fn note_lost(&self, key: Option<FileKey>) {
        let nothing = IndexCoverage { next: 0, tenants: BTreeSet::new() };
        self.known.lock().extend(key.map(|key| (key, (nothing, 0))));
    }

    async fn adopt(&self, name: &str) -> io::Result<()> {
        let path = format!("{DIR}/{name}");
        let Some(key) = key_of(name.strip_suffix(".tmp").unwrap_or(name)) else { return self.disk.remove(&path).await };
        let is_temporary = name.ends_with(".tmp");
        if is_temporary {
            // It was never renamed to its final name, but it may hold a key.
            return self.destroy(&path).await;
        }
        let Some(head) = self.head(&path).await? else { return self.destroy(&path).await };
        let bytes = self.disk.open(&path, false).await?.len().await?;
        self.known.lock().insert(key, (head.covers, bytes));
        Ok(())
    }

    /// Notes on a log's files.
    pub fn state(&self, log: LogId) -> Arc<TextState> {
        self.states.lock().entry(log).or_default().clone()
    }

    /// Coverage of a segment's file, if there is one.
    pub fn covers(&self, key: FileKey) -> Option<IndexCoverage> {
        self.known.lock().get(&key).map(|(covers, _)| covers.clone())
    }

    /// First leaves of a log's segments that have a file.
    pub fn of_log(&self, log: LogId) -> Vec<u64> {
        let known = self.known.lock();
        known.range((log, 0)..=(log, u64::MAX)).map(|((_, first), _)| *first).collect()
    }

    /// True if the group has any file.
    pub fn has_any(&self, group: GroupId) -> bool {
        self.known.lock().keys().any(|(log, _)| log.group == group)
    }

    /// Logs with files.
    pub fn logs(&self) -> BTreeSet<LogId> {
        self.known.lock().keys().map(|(log, _)| *log).collect()
    }

    /// Number and total bytes of all files.
    pub fn sums(&self) -> (u64, u64) {
        let known = self.known.lock();
        (known.len() as u64, known.values().map(|(_, bytes)| bytes).sum())
    }

    /// Loads the index of a segment. `None` if there is no file. Removes a damaged one.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub async fn load(&self, key: FileKey) -> io::Result<Option<Arc<TextIndex>>> {
        if let Some(found) = self.opened.lock().get(&key) {
            return Ok(Some(found.clone()));
        }
        let held = self.files.read().await;
        if self.covers(key).is_none() {
            return Ok(None);
        }
        let path = format!("{DIR}/{}", name_of(key));
        let read = nethical_env::read_all(&*self.disk, &path).await;
        if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            drop(held);
            self.remove(key).await?;
            return Ok(None);
        }
        let bytes = read?;
        let at_rest = self.at_rest;
        let opened = run_blocking(&*self.heavy, move || open_all(&bytes, &at_rest)).await.flatten();
        let Some(index) = opened.map(Arc::new) else {
            drop(held);
            tracing::warn!(path, "a text index does not read; it is removed, and made again");
            metrics::counter!(DAMAGED_TOTAL).increment(1);
            self.remove(key).await?;
            return Ok(None);
        };
        let mut opened = self.opened.lock();
        opened.put(key, index.clone());
        while opened.iter().map(|(_, index)| index.bytes().len()).sum::<usize>() > CACHE_BYTES_MAX {
            opened.pop_lru();
        }
        Ok(Some(index))
    }

    /// Stores an index and replaces any earlier one. First the new file is made durable, then the
    /// old file's key is overwritten, then the new file is renamed. A crash in between leaves no
    /// index; it is rebuilt.
    ///
    /// # Errors
    /// Fails if the disk fails or if the index cannot be encoded.
    pub async fn put(
        &self,
        clock: &dyn Clock,
        key: FileKey,
        covers: IndexCoverage,
        index: Arc<TextIndex>,
    ) -> io::Result<()> {
        let came = self.write(clock, key, covers, index).await;
        if came.is_err() {
            // Best effort: the next erasure and the next start try again.
            let _ = self.discard_unknown(key.0).await;
        }
        came
    }

    async fn write(
        &self,
        clock: &dyn Clock,
        key: FileKey,
        covers: IndexCoverage,
        index: Arc<TextIndex>,
    ) -> io::Result<()> {
        let name = name_of(key);
        let at_rest = self.at_rest;
        let mut file_key = [0; 32];
        let mut nonces = [[0; 12]; 2];
        self.scope.fill(&mut file_key);
        nonces.iter_mut().for_each(|nonce| self.scope.fill(nonce));
        let head = Head { key: file_key, covers: covers.clone(), length: 0 };
        let sealed = run_blocking(&*self.heavy, move || seal_all(&head, nonces, &at_rest, key.1, &index)).await;
        let bytes = Bytes::from(sealed.ok_or_else(|| io::Error::other("packing a text index did not end"))?);
        let length = bytes.len() as u64;
        nethical_env::write_temporary(&*self.disk, DIR, &name, bytes).await?;
        nethical_env::pass(clock, "text.written").await;
        let _alone = self.files.write().await;
        self.forget(key);
        if self.disk.list(DIR).await?.contains(&name) {
            self.overwrite(&format!("{DIR}/{name}")).await?;
        }
        nethical_env::pass(clock, "text.overwritten").await;
        nethical_env::rename_temporary(&*self.disk, DIR, &name).await?;
        nethical_env::pass(clock, "text.placed").await;
        self.known.lock().insert(key, (covers, length));
        sometimes!(true, "a text index was written");
        Ok(())
    }

    /// Removes the file of a segment.
    ///
    /// # Errors
    /// Fails if the disk fails. The file is then not used until the node restarts.
    pub async fn remove(&self, key: FileKey) -> io::Result<()> {
        let _alone = self.files.write().await;
        let is_there = self.covers(key).is_some();
        self.forget(key);
        if !is_there {
            return Ok(());
        }
        match self.destroy(&format!("{DIR}/{}", name_of(key))).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                self.note_lost(Some(key));
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Removes all files of a log that has moved to other nodes.
    ///
    /// # Errors
    /// Fails if the disk fails. Some files may then still be there.
    pub async fn remove_log(&self, log: LogId) -> io::Result<()> {
        for first in self.of_log(log) {
            self.remove((log, first)).await?;
        }
        self.discard_unknown(log).await
    }

    /// Removes a log's leftover files: unfinished ones and those that could not be removed before.
    /// The caller must prevent other writes to that log's files.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub async fn discard_unknown(&self, log: LogId) -> io::Result<()> {
        let _alone = self.files.write().await;
        for name in self.disk.list(DIR).await? {
            let whole = name.strip_suffix(".tmp").unwrap_or(&name);
            let Some(key) = key_of(whole).filter(|(of, _)| *of == log) else { continue };
            if name != whole || self.covers(key).is_none() {
                self.destroy(&format!("{DIR}/{name}")).await?;
            }
        }
        Ok(())
    }

    fn forget(&self, key: FileKey) {
        self.known.lock().remove(&key);
        self.opened.lock().pop(&key);
    }

    async fn destroy(&self, path: &str) -> io::Result<()> {
        self.overwrite(path).await?;
        self.disk.remove(path).await?;
        self.disk.sync_dir(DIR).await
    }

    /// Overwrites a file's key. Overwrites the maximum length of a head, because a damaged head
    /// does not show its length.
    async fn overwrite(&self, path: &str) -> io::Result<()> {
        let file = self.disk.open(path, false).await?;
        let over = (HEAD_BYTES_MAX + 4).min(file.len().await? as usize);
        file.write_and_sync(0, Bytes::from(vec![0; over])).await
    }

    async fn head(&self, path: &str) -> io::Result<Option<Head>> {
        let file = self.disk.open(path, false).await?;
        let bytes = file.read_at(0, 4).await?;
        let Some(length) = bytes.first_chunk().map(|length| u32::from_le_bytes(*length) as usize) else {
            return Ok(None);
        };
        let bytes = file.read_at(0, length.min(HEAD_BYTES_MAX) + 4).await?;
        Ok(open_head(&bytes, &self.at_rest))
    }

    /// Identifies, by log, the keys needed by bodies in any readable index file on a disk. Used to
    /// check that erased data is gone.
    ///
    /// # Errors
    /// Fails if the disk fails or if the keyring has no key for these files.
    pub async fn remembered(disk: &dyn Disk, keyring: &Keyring, node: NodeId) -> io::Result<Vec<(LogId, Vec<u8>)>> {
        let at_rest = at_rest(keyring, node)?;
        let mut found = Vec::new();
        for name in disk.list(DIR).await? {
            let Some((log, _)) = key_of(name.trim_end_matches(".tmp")) else { continue };
            let bytes = nethical_env::read_all(disk, &format!("{DIR}/{name}")).await?;
            let Some(index) = open_all(&bytes, &at_rest) else { continue };
            found.extend(index.subjects().into_iter().map(|subject| (log, subject)));
        }
        Ok(found)
    }
}

fn at_rest(keyring: &Keyring, node: NodeId) -> io::Result<[u8; 32]> {
    let ring_key = keyring.ring_keys.last_key_value().map(|(_, key)| key);
    let ring_key = ring_key.ok_or_else(|| io::Error::other("the keyring has no key-encryption key"))?;
    Ok(TenantKeys::new(ring_key).derive(AT_REST, &node.0.to_le_bytes()))
}

fn name_of((log, first): FileKey) -> String {
    format!("{:05}-{}-{first:020}.text", log.group.0, log.era)
}

fn key_of(name: &str) -> Option<FileKey> {
    let mut parts = name.strip_suffix(".text")?.split('-');
    let group = GroupId(parts.next()?.parse().ok()?);
    let key = (LogId { group, era: parts.next()?.parse().ok()? }, parts.next()?.parse().ok()?);
    (name_of(key) == name).then_some(key)
}

fn seal_all(head: &Head, nonces: [[u8; 12]; 2], at_rest: &[u8; 32], first: u64, index: &TextIndex) -> Vec<u8> {
    let mut contents = head.key.to_vec();
    contents.extend_from_slice(&head.covers.next.to_le_bytes());
    contents.extend_from_slice(&(head.covers.tenants.len() as u32).to_le_bytes());
    head.covers.tenants.iter().for_each(|tenant| contents.extend_from_slice(&tenant.0));
    let sealed = key_slot::seal(HEAD, first, at_rest, nonces[0], &contents);
    let mut bytes = (sealed.len() as u32).to_le_bytes().to_vec();
    bytes.extend(sealed);
    bytes.extend(key_slot::seal(INDEX, first, &head.key, nonces[1], index.bytes()));
    bytes
}

fn open_head(bytes: &[u8], at_rest: &[u8; 32]) -> Option<Head> {
    let (length, rest) = bytes.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    let (contents, _) = key_slot::open(HEAD, rest.get(..length)?, at_rest)?;
    let mut reader = Reader::new(&contents);
    let key = reader.array()?;
    let next = reader.u64()?;
    let count = reader.u32()?;
    let tenants = (0..count).map(|_| Some(KeyedId(reader.array()?))).collect::<Option<_>>()?;
    reader.is_empty().then_some(Head { key, covers: IndexCoverage { next, tenants }, length: length + 4 })
}

fn open_all(bytes: &[u8], at_rest: &[u8; 32]) -> Option<TextIndex> {
    let head = open_head(bytes, at_rest)?;
    let (contents, _) = key_slot::open(INDEX, bytes.get(head.length..)?, &head.key)?;
    TextIndex::decode(contents).ok()
}

/// A node's notes on a log's text indexes. All replicas of the log on the node share them. They are
/// lost at a restart.
#[derive(Default)]
pub struct TextState {
    /// Locked while an index is made or changed.
    pub alone: tokio::sync::Mutex<()>,
    /// Control revision up to which no file has words of erased subjects. `None` before the first
    /// check.
    pub clean: Mutex<Option<ControlRevision>>,
    /// Indexes without words that must go.
    pub swept: Stamps,
}
