//! Defines the names, contents and encryption of the objects that make up a backup.
//!
//! Each Raft group is backed up separately. A *base* is a full backup of a group, and *batches*
//! contain the Raft entries that follow the base. A *head* is the root object, which references one
//! base and its batches. Each era has a *catalog* that identifies the cluster.
//!
//! ```text
//! CLUSTER/backup/eras/ERA                     catalog: the bootstrap record and the store locations
//! CLUSTER/backup/GROUP/heads/ERA-TERM-INDEX-N head: references all objects needed to restore the group
//! CLUSTER/backup/GROUP/pins/ERA-TERM-INDEX-N  pin: an earlier head that is part of a restore point
//! CLUSTER/backup/GROUP/state/ERA-RANDOM-PART  snapshots, batches of entries, tails, manifests
//! CLUSTER/backup/GROUP/segments/ERA-RANDOM-PART  seals of closed audit segments
//! CLUSTER/backup/GROUP/segments/ERA-RANDOM-FIRST-DIGEST-RANK-BYTES-PART  files of closed audit segments
//! CLUSTER/backup/keys/GROUP/NUMBER            key-encryption keys, in the key store
//! CLUSTER/backup/recovery/KEY                 the keys up to KEY, encrypted for the recovery key
//! CLUSTER/backup/owner                        id of the cluster that may modify the store, in every store
//! CLUSTER/backup/heartbeat                    time of the last backup round, in a separate key store
//! CLUSTER/backup/verified                     time of the last verification
//! ```
//!
//! A head is written after all objects that it references. Each head has a new name, and the head
//! whose name sorts last is the current one. The object stores therefore do not need conditional
//! writes, and a deposed leader cannot overwrite anything. Every object is encrypted with
//! AES-256-GCM, with the object's name as associated data. [`encryption`] selects the key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use nethical_audit::keys::KEY_BYTES;
use nethical_audit::keys::kek_file::KeyEncryptionKey;
use nethical_audit::keys::shared::{KeyRecord, MASTER};
use nethical_audit::segment::SegmentSeal;
use nethical_audit::tree::Hash;
use nethical_audit_store::host::RawRecord;
use nethical_env::{BackupStores, BlockingPool, Env, Fault, ObjectError, ObjectStorage, Scope};
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;
use nethical_protocol::version::ClusterVersion;
use nethical_raft::group::RESTORED_POSITION;

use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::message::{Message, encoded, message};
use crate::runtime::options::{BackupLocation, Options};

mod encryption;
pub(crate) mod stores;

use encryption::{BackupKeys, KeyChoice};

/// Maximum size of one part of a blob, in bytes. Larger blobs are split, so that each request
/// completes within the object store's timeout.
const PART_BYTES: usize = 8 * 1024 * 1024;
/// Maximum size of any object, in bytes.
const OBJECT_BYTES_MAX: u64 = 2 * PART_BYTES as u64;
/// Directory of a group's pins.
pub const PINS_DIR: &str = "pins";

/// Reasons why a backup cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// An object store is unreachable or rejected the request.
    #[error("the backup's object store is unavailable: {0}")]
    Unavailable(String),
    /// An object does not exist in the object store.
    #[error("the backup is missing the object {0}")]
    Missing(String),
    /// An object could not be decrypted.
    #[error("cannot decrypt the object {0}: it was modified, or was written with another cluster's keys")]
    Unreadable(String),
    /// An object is encrypted with a key that is not available here.
    #[error(
        "cannot decrypt {object}: key {id:08x} is not in this keyring. A command that runs without the cluster \
         needs the current recovery key"
    )]
    KeyMissing {
        /// Name of the object.
        object: String,
        /// Id of the key.
        id: u32,
    },
    /// This release does not support the cluster version of the backup.
    #[error("{0}")]
    Unsupported(String),
    /// Any other failure, with a human-readable message.
    #[error("{0}")]
    Other(String),
}

impl BackupError {
    /// Returns `true` if the error does not indicate that the backup is damaged. A later attempt may
    /// reach the store, have the key or use another release, so nothing may be discarded.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::KeyMissing { .. } | Self::Unsupported(_))
    }

    /// Replaces the message of an error about the backup's contents. An outage is returned as it is,
    /// because advice for a damaged backup, such as discarding data, does not apply to it.
    pub(super) fn with_advice(self, message: impl FnOnce(&Self) -> String) -> Self {
        if self.is_transient() { self } else { Self::Other(message(&self)) }
    }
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

encoded!(KeyRecord);

/// Result of an operation on a backup.
pub type BackupResult<T> = Result<T, BackupError>;

message! {
    /// The catalog, which identifies the cluster that the backup belongs to. There is one catalog
    /// per era. A restore takes effect at the moment when it writes the catalog of the new era.
    struct CatalogV1 {
        /// The cluster's bootstrap record.
        pub record: BootstrapRecordV1,
        /// The locations of the object stores.
        pub location: BackupLocation,
        /// When the catalog was written, in nanoseconds since the Unix epoch.
        pub at_ns: u64,
    }

    /// A reference to a byte string that is stored in one or more objects, called parts.
    struct BlobV1 {
        /// The common name of the parts, without the part number.
        pub name: String,
        /// Total length before encryption, in bytes.
        pub bytes: u64,
    }

    /// A summary of the state that a state machine has applied.
    struct StateSummaryV1 {
        /// Term and index of the last applied Raft entry.
        pub position: (u64, u64),
        /// Size and Merkle root of the audit log.
        pub tree: (u64, Hash),
        /// The last control revision that was applied.
        pub revision: ControlRevision,
        /// The last control revision that erased a deleted tenant's encryption key. Only the
        /// control group sets this, so it is always 0 for a partition.
        pub cleared_revision: ControlRevision,
        /// Ids of the key-encryption keys that still wrap other keys in this state.
        pub kek_ids: Vec<u64>,
        /// The cluster version of this state.
        pub version: ClusterVersion,
    }

    /// A base, which is a full backup of a group: a snapshot and the audit log up to that snapshot.
    struct BaseV1 {
        /// A summary of the state in the snapshot.
        pub summary: StateSummaryV1,
        /// When the snapshot was taken, in nanoseconds since the Unix epoch.
        pub at_ns: u64,
        /// The encoded snapshot of the state machine.
        pub snapshot: BlobV1,
        /// The list of closed audit segments, encoded as a [`ManifestV1`].
        pub manifest: BlobV1,
        /// The audit records after the last closed segment, encoded as a [`TailV1`].
        pub tail: BlobV1,
    }

    /// A head, which is the root object of a group's backup. It references a base and the batches
    /// of Raft entries that follow the base.
    struct BackupHeadV1 {
        /// Id of the cluster.
        pub cluster_id: [u8; 32],
        /// A summary of the state after the base and all batches have been applied.
        pub summary: StateSummaryV1,
        /// The backup contains everything that the group had committed by this time, in nanoseconds
        /// since the Unix epoch.
        pub at_ns: u64,
        /// The full backup that the batches are applied to.
        pub base: BaseV1,
        /// The Raft entries after the base, in order. Each blob is a [`BatchV1`].
        pub batches: Vec<BlobV1>,
    }

    /// An earlier head that is kept as part of a restore point.
    struct RestorePointPinV1 {
        /// The pinned head. Its manifest and key-encryption keys are not kept.
        pub head: BackupHeadV1,
        /// The first and last full hour, counted from the Unix epoch, for which the head was pinned.
        /// They differ if the group wrote no head for more than an hour.
        pub boundaries: (u64, u64),
        /// The head's control revision when it was pinned. Removing a tenant's key from the head
        /// adds revisions that no partition has seen.
        pub revision: ControlRevision,
        /// The head has no key of a tenant that the cluster had erased by this revision.
        pub cleared_revision: ControlRevision,
        /// The partitions of the cluster. Only the control group sets this.
        pub partitions: Vec<GroupId>,
    }

    /// The list of the closed audit segments in a backup.
    #[derive(Default)]
    struct ManifestV1 {
        /// The segments, keyed by the index of their first leaf.
        pub segments: BTreeMap<u64, SegmentV1>,
    }

    /// The manifest entry for one closed segment.
    struct SegmentV1 {
        /// The index after the segment's last leaf.
        pub next: u64,
        /// Orders the versions of a segment's file: a file with a higher rank replaces a file with
        /// a lower rank. The rank is 0 for a file in the hot tier. For a file in the warm tier, it
        /// is 1 plus the number of erased or expired bodies that were dropped from the file.
        pub rank: u64,
        /// The segment's seal, which contains its hashes.
        pub seal: BlobV1,
        /// The segment file, or `None` if the leader's copy was corrupt.
        pub file: Option<BlobV1>,
    }

    /// A key-encryption key.
    struct KekV1 {
        /// The key's sequence number within its group.
        pub sequence: u64,
        /// The key material.
        #[serde(with = "nethical_protocol::binary::byte_string")]
        pub key: [u8; KEY_BYTES],
    }

    /// Records the last successful verification of the backup.
    struct VerifiedV1 {
        /// When the verification ran, in nanoseconds since the Unix epoch.
        pub at_ns: u64,
    }
}

message! {
    rkyv;

    /// A batch of consecutive Raft log entries.
    struct BatchV1 {
        /// The term, index and payload of each entry.
        pub commands: Vec<(u64, u64, Vec<u8>)>,
    }

    /// The audit records between the end of the last closed segment and a snapshot.
    struct TailV1 {
        /// The leaf and the stored body of each record.
        pub records: Vec<RawRecord>,
    }
}

/// The metadata that is encoded in the object names of a segment file. It allows the file to be
/// found and retained even if no manifest references it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileLabel {
    /// Index of the segment's first leaf.
    pub first: u64,
    /// The first 8 bytes of the hash of the segment's last tile (block of Merkle tree hashes). They
    /// distinguish two segments that start at the same leaf index but have different content, which
    /// can happen after a restore.
    pub digest: u64,
    /// The file's rank, as defined by [`SegmentV1::rank`].
    pub rank: u64,
}

impl FileLabel {
    /// Builds the label for a segment file from the segment's seal and the file's rank.
    pub fn of(seal: &SegmentSeal, rank: u64) -> Self {
        let digest = u64::from_be_bytes(
            seal.tile_hashes.last().and_then(|hash| hash.first_chunk().copied()).unwrap_or_default(),
        );
        Self { first: seal.meta.first_index, digest, rank }
    }

    /// Parses an object name into a label and the blob that the object belongs to. Returns `None`
    /// if the object is not part of a segment file.
    pub fn parse(object: &str) -> Option<(Self, BlobV1)> {
        let (name, _part) = object.rsplit_once('-')?;
        // The name starts with the era and a random part.
        let numbers: Vec<u64> = name.split('-').skip(2).map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [first, digest, rank, bytes] = numbers[..] else { return None };
        Some((Self { first, digest, rank }, BlobV1 { name: name.to_owned(), bytes }))
    }
}

/// Identifies a head, the root object of a Raft group's backup. Between two restores, heads are
/// ordered like Raft logs: by term, and then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupHeadId {
    /// The era of the log.
    pub era: u32,
    /// Term and index of the last Raft entry that the head covers.
    pub position: (u64, u64),
    /// The leader's count of attempts to write a head. It gives each attempt a unique name, so that
    /// a delayed write cannot overwrite a newer head.
    pub serial: u64,
}

impl BackupHeadId {
    /// The serial number that marks a backup head that was saved from a stopped node's disk instead
    /// of written by a leader. The last Raft entries in such a backup may never have been
    /// committed.
    pub const SAVED_SERIAL: u64 = u64::MAX;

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

/// Identifies an era and the restore that started it. If several restores run concurrently, they
/// all write backup heads with the same era number. Only the restore that writes the catalog
/// succeeds, and only its heads are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Era {
    /// The era's [ordinal](Topology::era_ordinal), which object names contain. It is not the era in
    /// the ids of audit logs and decisions.
    pub number: u32,
    /// The id of this era's first backup head. The restore wrote a head with this id for each Raft
    /// group. No such head exists in era 1, which was not started by a restore.
    pub first_head: BackupHeadId,
}

impl Era {
    /// Returns the current era of the cluster that `record` describes.
    pub fn of(record: &BootstrapRecordV1) -> Self {
        // Concurrent restores generate different cluster ids, and therefore different serials. With
        // only seven bytes, the serial cannot equal `BackupHeadId::SAVED_SERIAL`.
        let serial = record.cluster_id[..7].iter().fold(0, |serial, byte| serial << 8 | u64::from(*byte));
        let number = record.topology.era_ordinal();
        Self { number, first_head: BackupHeadId { era: number, position: RESTORED_POSITION, serial } }
    }

    /// Returns `true` if a head belongs to this era, and was not written by a concurrent restore
    /// that did not complete.
    fn contains(&self, id: &BackupHeadId) -> bool {
        let is_from_other_restore = id.era != 1 && id.position == RESTORED_POSITION && *id != self.first_head;
        id.era == self.number && !is_from_other_restore
    }
}

/// A directory of encrypted objects in one object store. Object names are relative to the
/// directory.
#[derive(Clone)]
pub struct Directory {
    objects: Arc<dyn ObjectStorage>,
    path: String,
    keys: Arc<BackupKeys>,
    key_choice: KeyChoice,
    scope: Scope,
    pool: Arc<dyn BlockingPool>,
}

impl Directory {
    fn subdirectory(&self, objects: &Arc<dyn ObjectStorage>, name: &str, home: &str) -> Self {
        let key_choice = KeyChoice::ActiveKeyOf(home.to_owned());
        Self { objects: objects.clone(), path: self.path_of(name), key_choice, ..self.clone() }
    }

    fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    async fn put(&self, name: &str, value: &impl Message) -> BackupResult<()> {
        self.put_bytes(name, value.to_bytes()).await
    }

    async fn get<M: Message>(&self, name: &str) -> BackupResult<M> {
        self.decode(name, &self.get_bytes(name).await?)
    }

    fn decode<M: Message>(&self, name: &str, bytes: &[u8]) -> BackupResult<M> {
        let incompatible =
            |_| BackupError::Other(format!("{} was written by an incompatible release", self.path_of(name)));
        M::from_bytes(bytes).map_err(incompatible)
    }

    /// Lists the objects in a subdirectory. The returned names do not include the subdirectory.
    pub async fn list(&self, directory: &str) -> BackupResult<Vec<String>> {
        let path = self.path_of(directory);
        let listed = self.objects.list(&path).await.map_err(|error| to_backup_error(error, &path))?;
        Ok(listed.iter().filter_map(|object| Some(object.name.rsplit_once('/')?.1.to_owned())).collect())
    }

    /// Removes an object.
    pub async fn remove(&self, name: &str) -> BackupResult<()> {
        let path = self.path_of(name);
        self.objects.remove(&path).await.map_err(|error| to_backup_error(error, &path))
    }

    /// Uploads `bytes` as a blob with a new random name in the given subdirectory.
    pub async fn put_blob(&self, directory: &str, era: u32, bytes: Bytes) -> BackupResult<BlobV1> {
        self.put_parts(self.new_name(directory, era), bytes).await
    }

    /// Like [`Directory::put_blob`], but for a segment file, whose name also encodes `label`.
    pub async fn put_file(&self, directory: &str, era: u32, label: FileLabel, bytes: Bytes) -> BackupResult<BlobV1> {
        let name = self.new_name(directory, era);
        let FileLabel { first, digest, rank } = label;
        self.put_parts(format!("{name}-{first}-{digest}-{rank}-{}", bytes.len()), bytes).await
    }

    fn new_name(&self, directory: &str, era: u32) -> String {
        let mut random = [0; 12];
        self.scope.fill_random(&mut random);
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

    /// Downloads and decrypts all parts of a blob.
    pub async fn get_blob(&self, blob: &BlobV1) -> BackupResult<Vec<u8>> {
        let mut bytes = Vec::with_capacity(blob.bytes as usize);
        for name in blob.objects() {
            bytes.extend_from_slice(&self.get_bytes(&name).await?);
        }
        Ok(bytes)
    }

    /// Downloads a blob and decodes it as a message.
    pub async fn read<M: Message>(&self, blob: &BlobV1) -> BackupResult<M> {
        self.decode(&blob.name, &self.get_blob(blob).await?)
    }
}

impl RestorePointPinV1 {
    /// Returns the blobs that the pin protects from garbage collection.
    pub fn blobs(&self) -> impl Iterator<Item = &BlobV1> {
        [&self.head.base.snapshot, &self.head.base.tail].into_iter().chain(&self.head.batches)
    }
}

impl ManifestV1 {
    /// Interprets the result of reading a manifest in order to continue its backup. Returns `None` if
    /// the manifest is missing or unreadable, in which case the caller uploads everything again.
    ///
    /// # Errors
    /// Fails if the store is unavailable. The manifest may be intact, and a new one would omit the
    /// segments that exist only in the backup.
    pub(super) fn none_if_lost(read: BackupResult<Self>) -> BackupResult<Option<Self>> {
        match read {
            Err(outage) if outage.is_transient() => Err(outage),
            read => Ok(read.ok()),
        }
    }
}

impl SegmentV1 {
    /// Returns `true` if the segment has a file, and all objects of its file and seal appear in
    /// `listed`, a listing of the segments directory.
    pub fn is_fully_listed(&self, listed: &BTreeSet<String>) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_fully_listed(listed)) && self.seal.is_fully_listed(listed)
    }
}

impl BlobV1 {
    /// Returns `true` if all parts of the blob appear in `listed`, a listing of the blob's
    /// directory.
    pub fn is_fully_listed(&self, listed: &BTreeSet<String>) -> bool {
        self.objects().all(|name| name.split_once('/').is_some_and(|(_, name)| listed.contains(name)))
    }

    /// Returns the object names of the blob's parts, in order.
    pub fn objects(&self) -> impl Iterator<Item = String> + '_ {
        (0..self.bytes.div_ceil(PART_BYTES as u64)).map(|part| format!("{}-{part}", self.name))
    }
}

fn to_backup_error(error: ObjectError, path: &str) -> BackupError {
    match error {
        ObjectError::Missing => BackupError::Missing(path.to_owned()),
        ObjectError::Unavailable(reason) => BackupError::Unavailable(reason),
    }
}

/// A handle to the backup of a whole cluster.
#[derive(Clone)]
pub struct Repository {
    /// Name of the cluster.
    pub cluster: String,
    /// The configured locations of the object stores.
    pub location: BackupLocation,
    stores: BackupStores,
    root: Directory,
}

impl Repository {
    /// Creates a handle to the backup of the cluster that `keyring` belongs to, without contacting
    /// the object stores. `scope` is the source of random numbers.
    pub fn new(
        stores: BackupStores,
        location: BackupLocation,
        keyring: &Arc<LiveKeyring>,
        scope: Scope,
        pool: Arc<dyn BlockingPool>,
    ) -> Self {
        let cluster = keyring.latest().cluster.clone();
        let path = format!("{cluster}/backup");
        let keys = Arc::new(BackupKeys::new(keyring.clone(), stores.main.clone(), path.clone()));
        let root = Directory { objects: stores.main.clone(), path, keys, key_choice: KeyChoice::First, scope, pool };
        Self { cluster, location, stores, root }
    }

    /// Returns the repository that is configured in a node's settings, or `None` if backups are
    /// disabled.
    pub fn for_node(env: &Env, options: &Options, keyring: &Arc<LiveKeyring>) -> Option<Self> {
        let (stores, location) = env.backup.clone().zip(options.backup.clone())?;
        Some(Self::new(stores, location, keyring, env.scope.clone(), env.blocking_pool.clone()))
    }

    /// Reads the catalog of the newest era. Returns `None` if the store has no backup for a cluster
    /// with this name.
    pub async fn catalog(&self) -> BackupResult<Option<CatalogV1>> {
        let is_catalog = |name: &String| name.parse::<u32>().is_ok_and(|era| *name == format!("{era:010}"));
        let Some(newest) = self.root.list("eras").await?.into_iter().rfind(is_catalog) else { return Ok(None) };
        self.root.get(&format!("eras/{newest}")).await.map(Some)
    }

    /// Writes the catalog for the era in `record`.
    pub async fn put_catalog(&self, record: &BootstrapRecordV1, at_ns: u64) -> BackupResult<CatalogV1> {
        let catalog = CatalogV1 { record: record.clone(), location: self.location.clone(), at_ns };
        self.root.put(&format!("eras/{:010}", record.topology.era_ordinal()), &catalog).await.map(|()| catalog)
    }

    /// Returns when the backup was last verified, in nanoseconds since the Unix epoch, or `None` if
    /// it was never verified.
    pub async fn verified_ns(&self) -> BackupResult<Option<u64>> {
        match self.root.get::<VerifiedV1>("verified").await {
            Err(BackupError::Missing(_)) => Ok(None),
            read => read.map(|verified| Some(verified.at_ns)),
        }
    }

    /// Records that the backup was verified successfully at `at_ns`.
    pub async fn put_verified(&self, at_ns: u64) -> BackupResult<()> {
        self.root.put("verified", &VerifiedV1 { at_ns }).await
    }

    /// Returns a handle to the control group's backup.
    pub fn control(&self) -> GroupBackup {
        self.group_in(&self.stores.main, GroupId::CONTROL, MASTER)
    }

    /// Returns a handle to a Raft group's backup. If the group's home has its own object store, the
    /// handle uses that store. Otherwise it uses the main store.
    ///
    /// # Errors
    /// Fails if no store is in a region that the home's data residency allows. The message names
    /// the settings to change. Also fails for a partition that is not in `topology`, because its
    /// residency is unknown.
    pub fn group(&self, topology: &Topology, group: GroupId) -> Result<GroupBackup, String> {
        if group.is_partition() && topology.placement(group).is_none() {
            return Err(format!(
                "cannot choose an object store for partition {group}: it is not in the known topology, so its data \
                 residency is unknown"
            ));
        }

        let Some(home) = topology.home_of(group).map(|home| &home.spec) else {
            return Ok(self.group_in(&self.stores.main, group, MASTER));
        };
        let key_name = topology.backup_key_name(&home.name);
        sometimes!(self.stores.homes.contains_key(&home.name), "a home's own object store was used");
        let main = home.allows(&self.location.region).then_some(&self.stores.main);
        let store = self.stores.homes.get(&home.name).or(main).ok_or_else(|| {
            let name = &home.name;
            let region = &self.location.region;
            format!(
                "home {name} is not backed up: backup.region ({region}) is not a region where its data may be stored, \
                 and backup.home_urls has no store for this home"
            )
        })?;
        Ok(self.group_in(store, group, &key_name))
    }

    /// Returns `true` if a home has no object store of its own, or if the main store still has a backup from
    /// the time before it got one.
    pub async fn has_home_in_main_store(&self, topology: &Topology, home: &str) -> BackupResult<bool> {
        if !self.stores.homes.contains_key(home) {
            return Ok(true);
        }
        for placement in topology.groups.iter().filter(|placement| placement.home == home) {
            if !self.group_in(&self.stores.main, placement.group, MASTER).data.list("heads").await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns a handle for each store that may have objects of a removed partition, whose home may no
    /// longer exist. The handles are only for listing and deleting objects.
    pub(super) fn removed_group(&self, group: GroupId, home: &str) -> Vec<GroupBackup> {
        let stores = std::iter::once(&self.stores.main).chain(self.stores.homes.get(home));
        stores.map(|store| self.group_in(store, group, MASTER)).collect()
    }

    fn group_in(&self, store: &Arc<dyn ObjectStorage>, group: GroupId, home: &str) -> GroupBackup {
        let data = self.root.subdirectory(store, &format!("{:05}", group.0), home);
        GroupBackup {
            group,
            data,
            keys: self.root.subdirectory(self.stores.keys.as_ref().unwrap_or(store), "keys", home),
        }
    }
}

/// A handle to the backup of one Raft group.
#[derive(Clone)]
pub struct GroupBackup {
    /// The id of the group.
    pub group: GroupId,
    /// The directory that contains the group's heads and blobs.
    pub data: Directory,
    keys: Directory,
}

impl GroupBackup {
    /// Lists the heads (root objects) that were written to this backup in an era, oldest first.
    pub async fn heads(&self, era: Era) -> BackupResult<Vec<BackupHeadId>> {
        let names = self.data.list("heads").await?;
        Ok(names.iter().filter_map(|name| BackupHeadId::parse(name)).filter(|id| era.contains(id)).collect())
    }

    /// Reads a head, the root object of a backup.
    pub async fn head(&self, id: BackupHeadId) -> BackupResult<BackupHeadV1> {
        self.data.get(&Self::head_name(id)).await
    }

    /// Reads the newest head (root object) of this backup in an era. Returns `None` if the era has
    /// no head.
    pub async fn newest_head(&self, era: Era) -> BackupResult<Option<(BackupHeadId, BackupHeadV1)>> {
        let mut missing_id = None;
        loop {
            let Some(id) = self.heads(era).await?.pop() else { return Ok(None) };
            match self.head(id).await {
                // A running leader replaced the head after it was listed, so list the heads again.
                // If the same head is missing twice in a row, it is really lost.
                Err(BackupError::Missing(_)) if missing_id.replace(id) != Some(id) => {}
                read => return read.map(|head| Some((id, head))),
            }
        }
    }

    /// Writes a head, the root object of a backup. All objects that it references must already be
    /// stored.
    pub async fn put_head(&self, id: BackupHeadId, head: &BackupHeadV1) -> BackupResult<()> {
        self.data.put(&Self::head_name(id), head).await
    }

    /// Returns the object name of a head, relative to [`GroupBackup::data`].
    pub fn head_name(id: BackupHeadId) -> String {
        format!("heads/{}", id.name())
    }

    /// Reads the pins of an era, oldest first. Corrupt pins are skipped.
    pub async fn pins(&self, era: Era) -> BackupResult<Vec<(BackupHeadId, RestorePointPinV1)>> {
        let names = self.data.list(PINS_DIR).await?;
        let ids: BTreeSet<BackupHeadId> =
            names.iter().filter_map(|name| BackupHeadId::parse(name)).filter(|id| era.contains(id)).collect();
        let mut pins = Vec::new();
        for id in ids {
            match self.data.get::<RestorePointPinV1>(&Self::pin_name(id)).await {
                Ok(pin) => pins.push((id, pin)),
                Err(BackupError::Missing(_) | BackupError::Unreadable(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(pins)
    }

    /// Writes or replaces the pin of the head `id`.
    pub async fn put_pin(&self, id: BackupHeadId, pin: &RestorePointPinV1) -> BackupResult<()> {
        self.data.put(&Self::pin_name(id), pin).await
    }

    /// Returns the object name of a pin, relative to [`GroupBackup::data`].
    pub fn pin_name(id: BackupHeadId) -> String {
        format!("{PINS_DIR}/{}", id.name())
    }

    /// Lists the ids of the group's key-encryption keys in the store.
    pub async fn kek_ids(&self) -> BackupResult<Vec<u64>> {
        let names = self.keys.list(&format!("{:05}", self.group.0)).await?;
        Ok(names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok()).collect())
    }

    /// Reads a key-encryption key.
    pub async fn kek(&self, kek_id: u64) -> BackupResult<KeyEncryptionKey> {
        let KekV1 { sequence, key } = self.keys.get(&self.kek_object_name(kek_id)).await?;
        Ok(KeyEncryptionKey { group: self.group.0, sequence, key })
    }

    /// Stores a key-encryption key.
    pub async fn put_kek(
        &self,
        kek_id: u64,
        KeyEncryptionKey { sequence, key, .. }: KeyEncryptionKey,
    ) -> BackupResult<()> {
        self.keys.put(&self.kek_object_name(kek_id), &KekV1 { sequence, key }).await
    }

    /// Deletes a key-encryption key. Data that depends on this key can then no longer be decrypted,
    /// even from a copy of the other backup objects.
    pub async fn remove_kek(&self, kek_id: u64) -> BackupResult<()> {
        self.keys.remove(&self.kek_object_name(kek_id)).await
    }

    fn kek_object_name(&self, kek_id: u64) -> String {
        format!("{:05}/{kek_id:016x}", self.group.0)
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

    #[test]
    fn an_outage_is_not_explained_as_damage() {
        let explain = |error: BackupError| error.with_advice(|_| "discard it".to_owned());
        let outage = BackupError::Unavailable("no response".to_owned());

        assert_eq!(explain(outage.clone()), outage);
        assert_eq!(explain(BackupError::Missing("head".to_owned())), BackupError::Other("discard it".to_owned()));
    }

    #[test]
    fn an_outage_is_not_a_lost_manifest() {
        let is_lost = |read| ManifestV1::none_if_lost(read).map(|manifest| manifest.is_none());
        let outage = BackupError::Unavailable("no response".to_owned());

        assert_eq!(is_lost(Err(outage.clone())), Err(outage));
        assert_eq!(is_lost(Err(BackupError::Missing("manifest".to_owned()))), Ok(true));
        assert_eq!(is_lost(Ok(ManifestV1::default())), Ok(false));
    }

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

    /// The home `us` has no data residency restriction. The data of the homes `de` and `jp` must
    /// stay in their regions.
    fn topology() -> Topology {
        let node = |(id, region)| RingNode::in_region(NodeId(id), region);
        let nodes = [(1, "us"), (2, "de"), (3, "jp")].map(node);
        let resident = |region: &str| HomeSpec { residency: vec![region.to_owned()], ..HomeSpec::for_region(region) };
        let homes = [HomeSpec::for_region("us"), resident("de"), resident("jp")];
        Topology::initial(&nodes, 3).with_homes(&homes, None, Default::default()).expect("valid homes")
    }

    #[tokio::test]
    async fn a_home_uses_only_a_store_within_its_residency() {
        let main: Arc<dyn ObjectStorage> = Arc::new(UnusedStore);
        let store_in_de: Arc<dyn ObjectStorage> = Arc::new(UnusedStore);
        let homes = BTreeMap::from([("de".to_owned(), store_in_de.clone())]);
        let location =
            BackupLocation { url: String::new(), region: "us".to_owned(), keys_url: None, home_urls: Vec::new() };
        let stores = BackupStores { main: main.clone(), keys: None, homes };
        let keyring = LiveKeyring::new(Default::default());
        let repository = Repository::new(stores, location, &keyring, Scope::new([1; 32]), Arc::new(InlinePool));

        let topology = topology();
        let store_of = |home: &str| {
            let partition = topology.partitions_of(home).next().expect("a partition");
            repository.group(&topology, partition).map(|backup| backup.data.objects)
        };
        assert!(store_of("us").is_ok_and(|store| Arc::ptr_eq(&store, &main)));
        assert!(store_of("de").is_ok_and(|store| Arc::ptr_eq(&store, &store_in_de)));
        assert!(store_of("jp").is_err_and(|reason| reason.contains("not a region where its data may be stored")));

        // An outdated topology lacks newer partitions, whose homes may have any residency.
        let newer = GroupId(topology.partitions().map(|group| group.0).max().expect("a partition") + 1);
        assert!(
            repository.group(&topology, newer).is_err_and(|reason| reason.contains("is not in the known topology"))
        );
        assert!(repository.group(&topology, GroupId::CONTROL).is_ok());
    }

    #[test]
    fn names_of_heads_sort_like_raft_logs() {
        let id = |era, term, index, serial| BackupHeadId { era, position: (term, index), serial };
        let ids = [
            id(1, 2, 900, 7),
            id(1, 2, 900, BackupHeadId::SAVED_SERIAL),
            id(1, 10, 12, 0),
            id(1, 10, 100, 0),
            id(2, 1, 1, 0),
        ];
        assert!(ids.is_sorted() && ids.map(|id| id.name()).is_sorted());
        assert_eq!(ids.map(|id| BackupHeadId::parse(&id.name())), ids.map(Some));
        assert_eq!(["", "1-2-3", "1-2-3-x"].map(BackupHeadId::parse), [None; 3]);
    }
}
