//! Encrypts the objects of a backup, and keeps their keys recoverable.
//!
//! A partition's objects use the backup key of its home, and the control group's objects use the master
//! key. The objects that identify the backup use the cluster's first key, which every keyring has.
//!
//! ```text
//! 0   checksum  4   CRC-32C of the key id, which distinguishes a corrupt id from a missing key
//! 4   key id    4
//! 8   nonce     12
//! 20  encrypted     AES-256-GCM; associated data = the object's name
//! ```
//!
//! Before the first object is written with a key, the [`KeyRecord`] that contains the key is written to
//! the main store. The recovery key therefore opens every object.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use nethical_audit::keys::keyring::FIRST_KEY_ID;
use nethical_audit::keys::shared::{KeyRecord, MASTER};
use nethical_audit::keys::{KEY_BYTES, TenantKeys, decrypt_secret, encrypt_secret, wrapped_key_id};
use nethical_env::{ObjectStorage, run_blocking};

use super::{BackupError, BackupResult, Directory, GroupBackup, OBJECT_BYTES_MAX, Repository, to_backup_error};
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::message::Message;

/// Purpose string for deriving the key that encrypts the objects.
const PURPOSE: &[u8] = b"nethical backup 1";
/// Directory of the key records.
const RECOVERY_DIR: &str = "recovery";

/// Selects the key with which a directory encrypts new objects.
#[derive(Clone)]
pub(super) enum KeyChoice {
    First,
    /// The active key of a home. A stopped node that never received that key uses the master key.
    ActiveKeyOf(String),
}

/// The keys of a backup, and the place where their records are stored.
pub(super) struct BackupKeys {
    keyring: Arc<LiveKeyring>,
    main: Arc<dyn ObjectStorage>,
    root_path: String,
    /// The ids of the keys whose records this process has written.
    published: Mutex<BTreeSet<u32>>,
    /// The ids of the keys with which this process has decrypted objects.
    used: Mutex<BTreeSet<u32>>,
}

impl BackupKeys {
    pub(super) fn new(keyring: Arc<LiveKeyring>, main: Arc<dyn ObjectStorage>, root_path: String) -> Self {
        Self { keyring, main, root_path, published: Mutex::default(), used: Mutex::default() }
    }

    /// Returns the same keys for another handle to the main store.
    pub(super) fn with_main_store(&self, main: Arc<dyn ObjectStorage>) -> Self {
        Self::new(self.keyring.clone(), main, self.root_path.clone())
    }

    fn object_key(&self, id: u32, path: &str) -> BackupResult<[u8; KEY_BYTES]> {
        let derived = self.keyring.latest().key(id).map(|key| TenantKeys::new(key).derive(PURPOSE, &[]));
        derived.ok_or_else(|| {
            self.keyring.report_missing_key();
            BackupError::KeyMissing { object: path.to_owned(), id }
        })
    }
}

fn checksum(id: u32) -> [u8; 4] {
    crc32c::crc32c(&id.to_le_bytes()).to_le_bytes()
}

impl Directory {
    pub(super) async fn put_bytes(&self, name: &str, bytes: Bytes) -> BackupResult<()> {
        let id = self.publish_active_key().await?;
        self.put_encrypted(&*self.objects, self.path_of(name), id, bytes).await
    }

    /// Returns the id of the key for new objects, after its record has been stored.
    async fn publish_active_key(&self) -> BackupResult<u32> {
        let KeyChoice::ActiveKeyOf(home) = &self.key_choice else { return Ok(FIRST_KEY_ID) };
        let keyring = self.keys.keyring.latest();
        let records = &keyring.shared.records;
        let Some(record) = records.get(home).or_else(|| records.get(MASTER)) else { return Ok(FIRST_KEY_ID) };
        let id = record.active_id();

        if !self.keys.published.lock().contains(&id) {
            self.put_key_record(record).await?;
            self.keys.published.lock().insert(id);
        }
        Ok(id)
    }

    async fn put_key_record(&self, record: &KeyRecord) -> BackupResult<()> {
        let path = format!("{}/{RECOVERY_DIR}/{:08x}", self.keys.root_path, record.active_id());
        self.put_encrypted(&*self.keys.main, path, FIRST_KEY_ID, record.to_bytes()).await
    }

    async fn put_encrypted(
        &self,
        objects: &dyn ObjectStorage,
        path: String,
        id: u32,
        bytes: Bytes,
    ) -> BackupResult<()> {
        let key = self.keys.object_key(id, &path)?;
        let mut nonce = [0; 12];
        self.scope.fill_random(&mut nonce);
        let associated_data = path.clone();
        let encrypt = move || [&checksum(id)[..], &encrypt_secret(&key, id, nonce, &associated_data, &bytes)].concat();
        let ciphertext = run_blocking(&*self.pool, encrypt).await;
        let ciphertext = ciphertext.ok_or_else(|| BackupError::Other(format!("failed to encrypt {path}")))?;
        objects.put(&path, ciphertext.into()).await.map_err(|error| to_backup_error(error, &path))
    }

    /// Downloads and decrypts an object. Returns `Unreadable` if it is corrupt, and `KeyMissing` if
    /// its key id is intact but not in the keyring.
    pub(super) async fn get_bytes(&self, name: &str) -> BackupResult<Vec<u8>> {
        let path = self.path_of(name);
        let object =
            self.objects.get(&path, 0..OBJECT_BYTES_MAX).await.map_err(|error| to_backup_error(error, &path))?;
        let id = object.get(4..).and_then(wrapped_key_id).filter(|id| object.starts_with(&checksum(*id)));
        let Some(id) = id else { return Err(BackupError::Unreadable(path)) };

        let key = self.keys.object_key(id, &path)?;
        self.keys.used.lock().insert(id);
        let associated_data = path.clone();
        let plaintext = run_blocking(&*self.pool, move || decrypt_secret(&key, &associated_data, &object[4..])).await;
        plaintext.flatten().ok_or(BackupError::Unreadable(path))
    }
}

impl GroupBackup {
    /// Returns the id of the key of this group's home, or of the master key for the control group.
    /// Returns `None` if the home has no key yet, or this node has not received it.
    pub fn active_key(&self) -> Option<u32> {
        let keyring = self.data.keys.keyring.latest();
        match &self.data.key_choice {
            KeyChoice::ActiveKeyOf(home) if home != MASTER => keyring.shared.active_key(home).map(|(id, _)| id),
            _ => Some(keyring.master_key().0),
        }
    }

    /// Writes the record of the active key again with the next object, in case the store has lost it.
    pub fn republish_key(&self) {
        if let Some(id) = self.active_key() {
            self.data.keys.published.lock().remove(&id);
        }
    }
}

impl Repository {
    /// Writes a key record to the main store.
    pub async fn put_key_record(&self, record: &KeyRecord) -> BackupResult<()> {
        self.root.put_key_record(record).await
    }

    /// Reads the key records in the main store, oldest first within each home. Skips corrupt records.
    pub async fn key_records(&self) -> BackupResult<Vec<KeyRecord>> {
        let mut records = Vec::new();
        for name in self.root.list(RECOVERY_DIR).await? {
            match self.root.get::<KeyRecord>(&format!("{RECOVERY_DIR}/{name}")).await {
                Ok(record) => records.push(record),
                Err(outage @ BackupError::Unavailable(_)) => return Err(outage),
                Err(_) => {}
            }
        }
        // Each rotation adds one id to a home's record.
        records.sort_by_key(|record| record.ids.len());
        Ok(records)
    }

    /// Checks that the store has a record of every key that this handle has needed so far.
    pub async fn check_key_records(&self) -> BackupResult<()> {
        let used = self.root.keys.used.lock().clone();
        let records = self.key_records().await?;
        let is_recorded = |id: &u32| *id == FIRST_KEY_ID || records.iter().any(|record| record.ids.contains(id));
        match used.into_iter().find(|id| !is_recorded(id)) {
            Some(id) => Err(BackupError::Missing(self.root.path_of(&format!("{RECOVERY_DIR}/{id:08x}")))),
            None => Ok(()),
        }
    }
}
