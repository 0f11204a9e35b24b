//! The backup as objects in stores: their names, contents and encryption.
//!
//! ```text
//! CLUSTER/backup/eras/ERA                     catalog: the bootstrap record, and the stores
//! CLUSTER/backup/GROUP/heads/ERA-TERM-INDEX-N head: names all objects that give the group's state
//! CLUSTER/backup/GROUP/state/ERA-RANDOM-PART  snapshots, batches of entries, tails, manifests
//! CLUSTER/backup/GROUP/segments/ERA-RANDOM-PART  seals of closed audit segments
//! CLUSTER/backup/GROUP/segments/ERA-RANDOM-FIRST-DIGEST-RANK-BYTES-PART  their files
//! CLUSTER/backup/keys/GROUP/NUMBER            key-encryption keys, in the store for keys
//! CLUSTER/backup/verified                     time of the last verification
//! ```
//!
//! A head is written after all that it names, and the one with the highest name counts. Stores
//! therefore need no conditional writes, and a deposed leader overwrites nothing. Every object is
//! encrypted with AES-256-GCM under a key from the keyring, with its name as associated data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkyv::with::AsVec;

use nethical_audit::keys::ring_keys::KeyEncryptionKey;
use nethical_audit::keys::{KEY_BYTES, Keyring, TenantKeys, decrypt_secret, encrypt_secret};
use nethical_audit::segment::SegmentSeal;
use nethical_audit::tree::Hash;
use nethical_audit_store::host::Pair;
use nethical_env::{BackupStores, BlockingPool, Env, Fault, ObjectError, ObjectStorage, Scope, run_blocking};
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::topology::Topology;
use nethical_raft::group::RESTORED_POSITION;

use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::message::{Message, message};
use crate::runtime::options::{BackupLocation, Options};

/// Maximum bytes of a blob in one object, so that each call ends within the store's time limit.
const PART_BYTES: usize = 8 * 1024 * 1024;
/// Maximum bytes of any object.
const OBJECT_BYTES_MAX: u64 = 2 * PART_BYTES as u64;
/// Purpose string for deriving the key that encrypts the objects.
const PURPOSE: &[u8] = b"nethical backup 1";
/// Version of the objects' layout. It is the first field of each.
const VERSION: u32 = 1;

/// Reasons why a backup cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// A store does not answer, or refuses.
    #[error("the backup's store: {0}")]
    Unavailable(String),
    /// An object is not in its store.
    #[error("the backup lacks the object {0}")]
    Missing(String),
    /// An object does not decrypt.
    #[error("the object {0} was changed, or was written with another cluster's keys")]
    Unreadable(String),
    /// Any other reason, as a sentence.
    #[error("{0}")]
    Other(String),
}

impl From<Fault> for BackupError {
    fn from(fault: Fault) -> Self {
        Self::Other(fault.0)
    }
}

impl From<std::io::Error> for BackupError {
    fn from(error: std::io::Error) -> Self {
        Self::Other(error.to_string())
    }
}

/// Result of an operation on a backup.
pub type BackupResult<T> = Result<T, BackupError>;

message! {
    /// Says whose backup an era is. A restore takes effect when it writes this object.
    struct CatalogV1 {
        /// The cluster's bootstrap record.
        pub record: BootstrapRecordV1,
        /// The stores.
        pub location: BackupLocation,
        /// Time at which the catalog was written, in nanoseconds since 1970.
        pub at_ns: u64,
    }

    /// Bytes in one or more objects.
    struct BlobV1 {
        /// Name of the objects, without the number of the part.
        pub name: String,
        /// Length before encryption.
        pub bytes: u64,
    }

    /// What a state machine has applied.
    struct SummaryV1 {
        /// Term and index of the last entry.
        pub position: (u64, u64),
        /// Size and root of the audit log.
        pub tree: (u64, Hash),
        /// The control revision.
        pub revision: ControlRevision,
        /// Revision of the last event that cleared a tenant's key. 0 for partitions.
        pub cleared_revision: ControlRevision,
        /// Numbers of the key-encryption keys under which other keys are encrypted.
        pub rings: Vec<u64>,
    }

    /// A snapshot, and the audit log up to it.
    struct BaseV1 {
        /// The state in the snapshot.
        pub summary: SummaryV1,
        /// Time of the snapshot, in nanoseconds since 1970.
        pub at_ns: u64,
        /// The snapshot.
        pub snapshot: BlobV1,
        /// A [`ManifestV1`].
        pub manifest: BlobV1,
        /// A [`TailV1`].
        pub tail: BlobV1,
    }

    /// The backup of one group.
    struct HeadV1 {
        /// Id of the cluster.
        pub cluster_id: [u8; 32],
        /// The state after all batches.
        pub summary: SummaryV1,
        /// Time up to which the group had committed nothing else, in nanoseconds since 1970.
        pub at_ns: u64,
        /// The base.
        pub base: BaseV1,
        /// The entries after the base, each a [`BatchV1`].
        pub batches: Vec<BlobV1>,
    }

    /// Consecutive commands of a log.
    struct BatchV1 {
        /// Term, index and payload of each.
        pub commands: Vec<(u64, u64, Vec<u8>)>,
    }

    /// The records between the last closed segment and a snapshot.
    struct TailV1 {
        /// Leaf and stored body of each.
        pub records: Vec<Pair>,
    }

    /// The closed segments of an audit log.
    #[derive(Default)]
    struct ManifestV1 {
        /// The segments by their first leaves.
        #[rkyv(with = AsVec)]
        pub segments: BTreeMap<u64, SegmentV1>,
    }

    /// One closed segment.
    struct SegmentV1 {
        /// Index after the last leaf.
        pub next: u64,
        /// 0 for a hot file. For a warm one, 1 and the number of bodies that it lacks.
        pub rank: u64,
        /// The seal of the file.
        pub seal: BlobV1,
        /// The file. `None` if the leader's copy was damaged.
        pub file: Option<BlobV1>,
    }

    /// A key-encryption key.
    struct KekV1 {
        /// Order of the key within its group.
        pub order: u64,
        /// The key.
        pub key: [u8; KEY_BYTES],
    }

    /// The last verification that found no fault.
    struct VerifiedV1 {
        /// Its time, in nanoseconds since 1970.
        pub at_ns: u64,
    }
}

/// What the names of a segment's objects say about its file. The file is therefore found, and kept,
/// also if no manifest names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileLabel {
    /// First leaf of the segment.
    pub first: u64,
    /// First bytes of the hash of its last tile. They tell the histories of eras apart.
    pub digest: u64,
    /// Like [`SegmentV1::rank`].
    pub rank: u64,
}

impl FileLabel {
    /// The label of a segment's file of some rank.
    pub fn of(seal: &SegmentSeal, rank: u64) -> Self {
        let digest = u64::from_be_bytes(
            seal.tile_hashes.last().and_then(|hash| hash.first_chunk().copied()).unwrap_or_default(),
        );
        Self { first: seal.meta.first_index, digest, rank }
    }

    /// Reads the name of an object. Also returns its blob. `None` if it is no part of such a file.
    pub fn parse(object: &str) -> Option<(Self, BlobV1)> {
        let (name, _part) = object.rsplit_once('-')?;
        let numbers: Vec<u64> = name.split('-').skip(2).map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [first, digest, rank, bytes] = numbers[..] else { return None };
        Some((Self { first, digest, rank }, BlobV1 { name: name.to_owned(), bytes }))
    }
}

/// Name of a head. Heads are ordered like Raft's logs: by term, then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeadId {
    /// Era of the log.
    pub era: u32,
    /// Term and index of the last entry.
    pub position: (u64, u64),
    /// Counts a leader's attempts, so that one which arrives late replaces none.
    pub serial: u64,
}

impl HeadId {
    /// The serial of a head from a stopped node's disk. Its last entries may never have committed.
    pub const SAVED: u64 = u64::MAX;

    fn name(&self) -> String {
        let (term, index) = self.position;
        format!("{:010}-{term:020}-{index:020}-{:020}", self.era, self.serial)
    }

    fn parse(name: &str) -> Option<Self> {
        let numbers: Vec<u64> = name.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [era, term, index, serial] = numbers[..] else { return None };
        Some(Self { era: era.try_into().ok()?, position: (term, index), serial })
    }
}

/// An era, as one restore has opened it. Restores that run at once write heads of the same era, and
/// only those of the one that has written the catalog count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Era {
    /// Its number, from 1.
    pub number: u32,
    /// The first head of each group. Era 1 has none of this name.
    pub first_head: HeadId,
}

impl Era {
    /// The era of the cluster with this bootstrap record.
    pub fn of(record: &BootstrapRecordV1) -> Self {
        let serial = record.cluster_id[..7].iter().fold(0, |serial, byte| serial << 8 | u64::from(*byte));
        let number = record.topology.era();
        Self { number, first_head: HeadId { era: number, position: RESTORED_POSITION, serial } }
    }

    fn has(&self, id: &HeadId) -> bool {
        id.era == self.number && (id.era == 1 || id.position != RESTORED_POSITION || *id == self.first_head)
    }
}

/// A directory in one store. Names are relative to it.
#[derive(Clone)]
pub struct Directory {
    objects: Arc<dyn ObjectStorage>,
    path: String,
    key: [u8; KEY_BYTES],
    scope: Scope,
    pool: Arc<dyn BlockingPool>,
}

impl Directory {
    fn below(&self, objects: &Arc<dyn ObjectStorage>, name: &str) -> Self {
        Self { objects: objects.clone(), path: self.path_of(name), ..self.clone() }
    }

    fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    async fn put_bytes(&self, name: &str, bytes: Bytes) -> BackupResult<()> {
        let path = self.path_of(name);
        let key = self.key;
        let mut nonce = [0; 12];
        self.scope.fill(&mut nonce);
        let owner = path.clone();
        let sealed = run_blocking(&*self.pool, move || encrypt_secret(&key, VERSION, nonce, &owner, &bytes)).await;
        let sealed = sealed.ok_or_else(|| BackupError::Other(format!("{path} was not encrypted")))?;
        self.objects.put(&path, sealed.into()).await.map_err(|error| failure(error, &path))
    }

    async fn get_bytes(&self, name: &str) -> BackupResult<Vec<u8>> {
        let path = self.path_of(name);
        let key = self.key;
        let sealed = self.objects.get(&path, 0..OBJECT_BYTES_MAX).await.map_err(|error| failure(error, &path))?;
        let owner = path.clone();
        let opened = run_blocking(&*self.pool, move || decrypt_secret(&key, &owner, &sealed)).await;
        opened.flatten().ok_or(BackupError::Unreadable(path))
    }

    async fn put(&self, name: &str, value: &impl Message) -> BackupResult<()> {
        self.put_bytes(name, value.to_bytes()).await
    }

    async fn get<M: Message>(&self, name: &str) -> BackupResult<M> {
        self.decode(name, &self.get_bytes(name).await?)
    }

    fn decode<M: Message>(&self, name: &str, bytes: &[u8]) -> BackupResult<M> {
        let foreign = |_| BackupError::Other(format!("{} was written by another release", self.path_of(name)));
        M::from_bytes(bytes).map_err(foreign)
    }

    /// Names of the objects in a subdirectory, without its name.
    pub async fn list(&self, directory: &str) -> BackupResult<Vec<String>> {
        let path = self.path_of(directory);
        let listed = self.objects.list(&path).await.map_err(|error| failure(error, &path))?;
        Ok(listed.iter().filter_map(|object| Some(object.name.rsplit_once('/')?.1.to_owned())).collect())
    }

    /// Removes an object.
    pub async fn remove(&self, name: &str) -> BackupResult<()> {
        let path = self.path_of(name);
        self.objects.remove(&path).await.map_err(|error| failure(error, &path))
    }

    /// Stores bytes under a new name in a subdirectory.
    pub async fn put_blob(&self, directory: &str, era: u32, bytes: Bytes) -> BackupResult<BlobV1> {
        self.put_parts(self.new_name(directory, era), bytes).await
    }

    /// Like [`Directory::put_blob`], for the file of a segment.
    pub async fn put_file(&self, directory: &str, era: u32, label: FileLabel, bytes: Bytes) -> BackupResult<BlobV1> {
        let name = self.new_name(directory, era);
        let FileLabel { first, digest, rank } = label;
        self.put_parts(format!("{name}-{first}-{digest}-{rank}-{}", bytes.len()), bytes).await
    }

    fn new_name(&self, directory: &str, era: u32) -> String {
        let mut random = [0; 12];
        self.scope.fill(&mut random);
        format!("{directory}/{era}-{}", hex::encode(random))
    }

    async fn put_parts(&self, name: String, bytes: Bytes) -> BackupResult<BlobV1> {
        let blob = BlobV1 { name, bytes: bytes.len() as u64 };
        for (part, name) in blob.objects().enumerate() {
            let from = part * PART_BYTES;
            self.put_bytes(&name, bytes.slice(from..bytes.len().min(from + PART_BYTES))).await?;
        }
        Ok(blob)
    }

    /// Reads a blob.
    pub async fn get_blob(&self, blob: &BlobV1) -> BackupResult<Vec<u8>> {
        let mut bytes = Vec::with_capacity(blob.bytes as usize);
        for name in blob.objects() {
            bytes.extend_from_slice(&self.get_bytes(&name).await?);
        }
        Ok(bytes)
    }

    /// Reads and decodes a blob.
    pub async fn read<M: Message>(&self, blob: &BlobV1) -> BackupResult<M> {
        self.decode(&blob.name, &self.get_blob(blob).await?)
    }
}

impl SegmentV1 {
    /// True if the segment has its file, and all objects are among `listed`: the names in the
    /// directory of segments.
    pub fn is_among(&self, listed: &BTreeSet<String>) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_among(listed)) && self.seal.is_among(listed)
    }
}

impl BlobV1 {
    /// True if all its objects are among `listed`: the names in its directory.
    pub fn is_among(&self, listed: &BTreeSet<String>) -> bool {
        self.objects().all(|name| name.split_once('/').is_some_and(|(_, name)| listed.contains(name)))
    }

    /// Names of its objects, in order.
    pub fn objects(&self) -> impl Iterator<Item = String> + '_ {
        (0..self.bytes.div_ceil(PART_BYTES as u64)).map(|part| format!("{}-{part}", self.name))
    }
}

fn failure(error: ObjectError, path: &str) -> BackupError {
    match error {
        ObjectError::Missing => BackupError::Missing(path.to_owned()),
        ObjectError::Unavailable(why) => BackupError::Unavailable(why),
    }
}

/// The backup of a cluster.
#[derive(Clone)]
pub struct Repository {
    /// Name of the cluster.
    pub cluster: String,
    /// Settings of the stores.
    pub location: BackupLocation,
    stores: BackupStores,
    root: Directory,
}

impl Repository {
    /// Opens the backup of the keyring's cluster. Sends nothing yet. `scope` gives random numbers.
    pub fn new(
        (stores, location): (BackupStores, BackupLocation),
        keyring: &Keyring,
        scope: Scope,
        pool: Arc<dyn BlockingPool>,
    ) -> Self {
        let first_key = keyring.ring_keys.values().next().expect("a keyring has a key from its beginning");
        let key = TenantKeys::new(first_key).derive(PURPOSE, &[]);
        let path = format!("{}/backup", keyring.cluster);
        let root = Directory { objects: stores.main.clone(), path, key, scope, pool };
        Self { cluster: keyring.cluster.clone(), location, stores, root }
    }

    /// The backup in a node's settings, if there is one.
    pub fn of_node(env: &Env, options: &Options, keyring: &Keyring) -> Option<Self> {
        let stores = env.backup.clone().zip(options.backup.clone())?;
        Some(Self::new(stores, keyring, env.scope.clone(), env.blocking_pool.clone()))
    }

    /// The catalog of the newest era. `None` if the store has no backup of a cluster of this name.
    pub async fn catalog(&self) -> BackupResult<Option<CatalogV1>> {
        let Some(newest) = self.root.list("eras").await?.pop() else { return Ok(None) };
        self.root.get(&format!("eras/{newest}")).await.map(Some)
    }

    /// Writes the catalog of a cluster's era.
    pub async fn put_catalog(&self, record: &BootstrapRecordV1, at_ns: u64) -> BackupResult<CatalogV1> {
        let catalog = CatalogV1 { record: record.clone(), location: self.location.clone(), at_ns };
        self.root.put(&format!("eras/{:010}", record.topology.era()), &catalog).await.map(|()| catalog)
    }

    /// Time of the last verification in nanoseconds since 1970, if there was one.
    pub async fn verified_ns(&self) -> BackupResult<Option<u64>> {
        match self.root.get::<VerifiedV1>("verified").await {
            Err(BackupError::Missing(_)) => Ok(None),
            read => read.map(|verified| Some(verified.at_ns)),
        }
    }

    /// Records a verification.
    pub async fn put_verified(&self, at_ns: u64) -> BackupResult<()> {
        self.root.put("verified", &VerifiedV1 { at_ns }).await
    }

    /// The backup of the control group.
    pub fn control(&self) -> GroupBackup {
        self.group_in(&self.stores.main, GroupId::CONTROL)
    }

    /// The backup of a group.
    ///
    /// # Errors
    /// Says what to set if no store is within the residency of the group's home.
    pub fn group(&self, topology: &Topology, group: GroupId) -> Result<GroupBackup, String> {
        let Some(home) = topology.home_of(group).map(|home| &home.spec) else {
            return Ok(self.group_in(&self.stores.main, group));
        };
        let main = home.allows(&self.location.region).then_some(&self.stores.main);
        let store = self.stores.homes.get(&home.name).or(main).ok_or_else(|| {
            let name = &home.name;
            let region = &self.location.region;
            format!(
                "home {name} is not backed up: backup.region ({region}) is outside its residency, and \
                 backup.home_urls gives it no store of its own"
            )
        })?;
        Ok(self.group_in(store, group))
    }

    fn group_in(&self, store: &Arc<dyn ObjectStorage>, group: GroupId) -> GroupBackup {
        let data = self.root.below(store, &format!("{:05}", group.0));
        GroupBackup { group, data, keys: self.root.below(self.stores.keys.as_ref().unwrap_or(store), "keys") }
    }
}

/// The backup of one group.
#[derive(Clone)]
pub struct GroupBackup {
    /// The group.
    pub group: GroupId,
    /// Its heads and blobs.
    pub data: Directory,
    keys: Directory,
}

impl GroupBackup {
    /// The heads of an era, oldest first.
    pub async fn heads(&self, era: Era) -> BackupResult<Vec<HeadId>> {
        let names = self.data.list("heads").await?;
        Ok(names.iter().filter_map(|name| HeadId::parse(name)).filter(|id| era.has(id)).collect())
    }

    /// Reads a head.
    pub async fn head(&self, id: HeadId) -> BackupResult<HeadV1> {
        self.data.get(&Self::head_name(id)).await
    }

    /// The newest head of an era, if there is one.
    pub async fn newest(&self, era: Era) -> BackupResult<Option<(HeadId, HeadV1)>> {
        let mut tried = None;
        loop {
            let Some(id) = self.heads(era).await?.pop() else { return Ok(None) };
            match self.head(id).await {
                // A running leader has replaced it since the listing.
                Err(BackupError::Missing(_)) if tried.replace(id) != Some(id) => {}
                read => return read.map(|head| Some((id, head))),
            }
        }
    }

    /// Writes a head. All that it names must be in the stores.
    pub async fn put_head(&self, id: HeadId, head: &HeadV1) -> BackupResult<()> {
        self.data.put(&Self::head_name(id), head).await
    }

    /// Name of a head in [`GroupBackup::data`].
    pub fn head_name(id: HeadId) -> String {
        format!("heads/{}", id.name())
    }

    /// Numbers of the key-encryption keys in the store.
    pub async fn rings(&self) -> BackupResult<Vec<u64>> {
        let names = self.keys.list(&format!("{:05}", self.group.0)).await?;
        Ok(names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok()).collect())
    }

    /// Reads a key-encryption key.
    pub async fn ring(&self, number: u64) -> BackupResult<KeyEncryptionKey> {
        let KekV1 { order, key } = self.keys.get(&self.kek_object_name(number)).await?;
        Ok(KeyEncryptionKey { group: self.group.0, order, key })
    }

    /// Stores a key-encryption key.
    pub async fn put_kek(
        &self,
        number: u64,
        KeyEncryptionKey { order, key, .. }: KeyEncryptionKey,
    ) -> BackupResult<()> {
        self.keys.put(&self.kek_object_name(number), &KekV1 { order, key }).await
    }

    /// Removes a key-encryption key. No copy of the other objects opens what needs that key then.
    pub async fn remove_kek(&self, number: u64) -> BackupResult<()> {
        self.keys.remove(&self.kek_object_name(number)).await
    }

    fn kek_object_name(&self, number: u64) -> String {
        format!("{:05}/{number:016x}", self.group.0)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures::future::BoxFuture;

    use nethical_env::{InlinePool, ObjectInfo};
    use nethical_protocol::ids::NodeId;
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::home::HomeSpec;

    use super::*;

    /// A store that tests only compare by identity.
    struct UnusedStore;

    impl ObjectStorage for UnusedStore {
        fn put(&self, _: &str, _: Bytes) -> BoxFuture<'static, Result<(), ObjectError>> {
            unreachable!("the test sends no requests")
        }

        fn get(&self, _: &str, _: Range<u64>) -> BoxFuture<'static, Result<Bytes, ObjectError>> {
            unreachable!("the test sends no requests")
        }

        fn list(&self, _: &str) -> BoxFuture<'static, Result<Vec<ObjectInfo>, ObjectError>> {
            unreachable!("the test sends no requests")
        }

        fn remove(&self, _: &str) -> BoxFuture<'static, Result<(), ObjectError>> {
            unreachable!("the test sends no requests")
        }
    }

    /// Home `us` has no residency. Homes `de` and `jp` must stay in their regions.
    fn topology() -> Topology {
        let node = |(id, region)| RingNode::in_region(NodeId(id), region);
        let nodes = [(1, "us"), (2, "de"), (3, "jp")].map(node);
        let resident = |region: &str| HomeSpec { residency: vec![region.to_owned()], ..HomeSpec::of_region(region) };
        let homes = [HomeSpec::of_region("us"), resident("de"), resident("jp")];
        Topology::initial(&nodes, 3).with_homes(&homes, None, Default::default()).expect("valid homes")
    }

    #[tokio::test]
    async fn a_home_uses_only_a_store_within_its_residency() {
        let main: Arc<dyn ObjectStorage> = Arc::new(UnusedStore);
        let store_in_de: Arc<dyn ObjectStorage> = Arc::new(UnusedStore);
        let homes = BTreeMap::from([("de".to_owned(), store_in_de.clone())]);
        let repository = Repository {
            cluster: "test".to_owned(),
            location: BackupLocation {
                url: String::new(),
                region: "us".to_owned(),
                keys_url: None,
                home_urls: Vec::new(),
            },
            stores: BackupStores { main: main.clone(), keys: None, homes },
            root: Directory {
                objects: main.clone(),
                path: "test/backup".to_owned(),
                key: [0; KEY_BYTES],
                scope: Scope::new([1; 32]),
                pool: Arc::new(InlinePool),
            },
        };

        let topology = topology();
        let store_of = |home: &str| {
            let partition = topology.partitions_of(home).next().expect("a partition");
            repository.group(&topology, partition).map(|backup| backup.data.objects)
        };
        assert!(store_of("us").is_ok_and(|store| Arc::ptr_eq(&store, &main)));
        assert!(store_of("de").is_ok_and(|store| Arc::ptr_eq(&store, &store_in_de)));
        assert!(store_of("jp").is_err_and(|why| why.contains("outside its residency")));
    }

    #[test]
    fn names_of_heads_sort_like_raft_logs() {
        let id = |era, term, index, serial| HeadId { era, position: (term, index), serial };
        let ids = [id(1, 2, 900, 7), id(1, 2, 900, HeadId::SAVED), id(1, 10, 12, 0), id(1, 10, 100, 0), id(2, 1, 1, 0)];
        assert!(ids.is_sorted() && ids.map(|id| id.name()).is_sorted());
        assert_eq!(ids.map(|id| HeadId::parse(&id.name())), ids.map(Some));
        assert_eq!(["", "1-2-3", "1-2-3-x"].map(HeadId::parse), [None; 3]);
    }
}
