//! The keyring file. It holds the cluster's key-encryption keys and the node's own first seed,
//! encrypted under the operator's key (`keys.kek`).
//!
//! It has two ids. `nethical init` makes that of the keys, so all clusters that are bootstrapped
//! from one directory share it. That of the cluster is made at bootstrap, and is noted here later.
//!
//! These keys are stored nowhere else. This module handles bytes only. The caller writes two slots
//! and replaces them in place. It never copies the keys into a log or a snapshot (ARCHITECTURE 4).
//!
//! ```text
//! 0   magic     8   "NTHLKEYS"
//! 8   version   2   4
//! 10  nonce     12  random, fresh for each writing
//! 22  length    4   bytes sealed
//! 26  sealed        AES-256-GCM under the key-encryption key; associated data = bytes 0..26
//! ..  checksum  4   crc32c over everything before
//! ```

use std::collections::BTreeMap;

use super::{KEY_BYTES, NonceBytes, open_copy, seal_file};
use crate::field::{Field, put};
use crate::reader::Reader;

/// First bytes of a keyring.
pub const MAGIC: [u8; 8] = *b"NTHLKEYS";
/// Version of the layout.
pub const VERSION: u16 = 4;
/// Key-encryption keys in one keyring. More than two exist only while keys are rewrapped after an
/// erasure.
pub const KEKS_MAX: usize = 4_096;
/// Bytes of a cluster's name.
pub const CLUSTER_NAME_BYTES_MAX: usize = 256;
/// Bytes before the sealed part.
const HEAD_BYTES: usize = 26;

/// One node's keys for its cluster.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Keyring {
    /// The cluster's name, first part of every log's origin.
    pub cluster: String,
    /// Id of these keys: random, and equal in all keyrings that have them.
    pub id: [u8; 32],
    /// Key-encryption keys by id. New keys are wrapped under the one with the greatest id.
    pub ring_keys: BTreeMap<u32, [u8; KEY_BYTES]>,
    /// Seed of this node's first own Ed25519 key, which cosigns checkpoints. The node makes it at
    /// its first start, and no other node may have it. `None` before that, and once it is retired.
    pub cosigning_seed: Option<[u8; KEY_BYTES]>,
    /// Id of the node's cluster, from its invitation or from its first contact with the control
    /// group. With it, the node accepts no other cluster's disk, and bootstraps no second cluster.
    pub cluster_id: Option<[u8; 32]>,
}

/// Reason why a keyring is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// Not a keyring, or a torn one.
    #[error("the bytes are not a whole keyring")]
    Malformed,
    /// This release does not know the layout.
    #[error("keyring version {0} is not known here; this release reads {VERSION}")]
    Version(u16),
    /// Bytes changed on disk.
    #[error("the keyring's checksum does not match its bytes")]
    Checksum,
    /// Wrong key-encryption key, or deliberately changed bytes.
    #[error("the keyring does not open under this key-encryption key")]
    Sealed,
    /// It decrypts, but its contents are invalid.
    #[error("the keyring's contents are not readable")]
    Contents,
}

impl Keyring {
    /// Encodes the file, encrypted under the key-encryption key. The nonce must be random and
    /// fresh.
    pub fn encode_encrypted(&self, kek: &[u8; KEY_BYTES], nonce: NonceBytes) -> Vec<u8> {
        let mut head = MAGIC.to_vec();
        put!(&mut head, VERSION);
        seal_file(head, kek, nonce, &self.contents())
    }

    /// Decodes the file.
    pub fn decode_encrypted(kek: &[u8; KEY_BYTES], bytes: &[u8]) -> Result<Self, KeyringError> {
        let (body, checksum) = bytes.split_last_chunk::<4>().ok_or(KeyringError::Malformed)?;
        let (head, sealed) = body.split_at_checked(HEAD_BYTES).ok_or(KeyringError::Malformed)?;
        let fields = head.strip_prefix(&MAGIC).and_then(|fields| Reader::new(fields).field());
        let (version, nonce, length): (u16, NonceBytes, u32) = fields.ok_or(KeyringError::Malformed)?;
        if version != VERSION {
            return Err(KeyringError::Version(version));
        }
        if sealed.len() != length as usize {
            return Err(KeyringError::Malformed);
        }
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return Err(KeyringError::Checksum);
        }
        let contents = open_copy(kek, nonce, head, sealed).ok_or(KeyringError::Sealed)?;
        Self::from_contents(&contents).ok_or(KeyringError::Contents)
    }

    /// Layout: name with u16 length, the id of the keys, key-encryption keys with u16 count as {id
    /// u32, key}, then the seed and the cluster's id, each after a byte that says if it is present.
    fn contents(&self) -> Vec<u8> {
        assert!(self.cluster.len() <= CLUSTER_NAME_BYTES_MAX, "the configuration bounds the cluster's name");
        assert!(self.ring_keys.len() <= KEKS_MAX, "old key-encryption keys are destroyed after an erasure");
        let mut out = Vec::new();
        put!(&mut out, self.cluster.len() as u16);
        out.extend_from_slice(self.cluster.as_bytes());
        put!(&mut out, self.id, self.ring_keys.len() as u16);
        for (id, key) in &self.ring_keys {
            put!(&mut out, id, key);
        }
        for value in [&self.cosigning_seed, &self.cluster_id] {
            out.push(u8::from(value.is_some()));
            out.extend(value.iter().flatten());
        }
        out
    }

    fn from_contents(contents: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(contents);
        let name_bytes = usize::from(reader.u16()?);
        let cluster = String::from_utf8(reader.take(name_bytes)?.to_vec()).ok()?;
        let id = reader.array()?;
        let count = reader.u16()?;
        let mut ring_keys = BTreeMap::new();
        for _ in 0..count {
            let id = reader.u32()?;
            if ring_keys.insert(id, reader.array()?).is_some() {
                return None;
            }
        }
        let cosigning_seed = read_optional(&mut reader)?;
        let cluster_id = read_optional(&mut reader)?;
        reader.is_empty().then_some(Self { cluster, id, ring_keys, cosigning_seed, cluster_id })
    }
}

fn read_optional(reader: &mut Reader<'_>) -> Option<Option<[u8; KEY_BYTES]>> {
    match reader.u8()? {
        0 => Some(None),
        1 => reader.array().map(Some),
        _ => None,
    }
}

impl std::fmt::Debug for Keyring {
    /// Shows which keys exist, but not the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ids: Vec<&u32> = self.ring_keys.keys().collect();
        let vouches = self.cosigning_seed.is_some();
        write!(f, "Keyring({}, key-encryption keys {ids:?}, cosigns {vouches})", self.cluster)
    }
}

/// Parses 64 hex digits. Ignores surrounding white space.
pub fn parse_kek(text: &str) -> Option<[u8; KEY_BYTES]> {
    hex::decode(text.trim()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEK: [u8; 32] = [1; 32];

    fn keyring() -> Keyring {
        let ring_keys = BTreeMap::from([(1, [2; 32]), (7, [3; 32])]);
        let cosigning_seed = Some([6; 32]);
        Keyring { cluster: "demo".into(), id: [7; 32], ring_keys, cosigning_seed, cluster_id: None }
    }

    #[test]
    fn a_keyring_reads_back_as_written() {
        for keyring in [keyring(), Keyring { cluster_id: Some([8; 32]), ..keyring() }, Keyring::default()] {
            let bytes = keyring.encode_encrypted(&KEK, [5; 12]);
            assert_eq!(Keyring::decode_encrypted(&KEK, &bytes), Ok(keyring));
        }
        let bytes = keyring().encode_encrypted(&KEK, [5; 12]);
        assert_eq!(hex::encode(&bytes[..26]), "4e54484c4b4559530400050505050505050505050505a2000000");
    }

    #[test]
    fn nothing_of_the_keys_is_readable_in_the_file_or_in_debug_output() {
        let bytes = keyring().encode_encrypted(&KEK, [5; 12]);
        for secret in [[2u8; 8], [3; 8], [6; 8]] {
            assert!(!bytes.windows(8).any(|window| window == secret));
        }
        assert_eq!(format!("{:?}", keyring()), "Keyring(demo, key-encryption keys [1, 7], cosigns true)");
    }

    #[test]
    fn every_changed_byte_every_cut_and_another_key_are_refused() {
        let bytes = keyring().encode_encrypted(&KEK, [5; 12]);
        assert_eq!(Keyring::decode_encrypted(&[9; 32], &bytes), Err(KeyringError::Sealed));
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 0x10;
            assert!(Keyring::decode_encrypted(&KEK, &bad).is_err(), "byte {at} changed");
            assert!(Keyring::decode_encrypted(&KEK, &bytes[..at]).is_err(), "cut at {at}");
        }
        let mut forged = bytes.clone();
        let end = forged.len() - 4;
        forged[40] ^= 1;
        let checksum = crc32c::crc32c(&forged[..end]).to_le_bytes();
        forged[end..].copy_from_slice(&checksum);
        assert_eq!(Keyring::decode_encrypted(&KEK, &forged), Err(KeyringError::Sealed));
    }
}
