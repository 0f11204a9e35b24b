//! Tenant keys. They turn names into keyed ids for leaves and state, and travel only encrypted
//! ("wrapped").
//!
//! A tenant key is 32 secret bytes. Logs contain it only wrapped under the cluster's key-encryption
//! key. That key is in the [`keyring::Keyring`] file and never in a log. Bodies are encrypted under
//! their subjects' keys ([`subject`]), which have key-encryption keys of their own (ARCHITECTURE
//! 4). This module creates no random numbers: keys and nonces are arguments.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};

use nethical_protocol::ids::KeyedId;

use crate::field::{Field, put};
use crate::reader::Reader;

pub mod key_slot;
pub mod keyring;
pub mod ring_keys;
pub mod seeds;
pub mod subject;

pub use keyring::{Keyring, KeyringError};
pub use subject::BodyKeys;

/// Bytes of every secret key in this crate.
pub const KEY_BYTES: usize = 32;
/// Bytes of an AES-256-GCM tag.
pub const TAG_BYTES: usize = 16;
/// Bytes of a wrapped tenant key: key id, nonce, key, tag.
pub const WRAPPED_BYTES: usize = 4 + NONCE_LEN + KEY_BYTES + TAG_BYTES;
/// A random nonce. Never used twice under one key.
pub type NonceBytes = [u8; NONCE_LEN];

/// Purpose of [`TenantKeys::content_mac`].
const CONTENT_PURPOSE: &str = "request content";
/// Associated data of every wrapped key, together with its key id.
const WRAP_LABEL: &[u8] = b"nethical tenant key 1";
/// Salt of the extraction that [`TenantKeys::derive`] expands from.
const DERIVE_LABEL: &[u8] = b"nethical subject key 1";

/// A prepared tenant key. A keyed id costs one HMAC, a derived key one HKDF expansion.
#[derive(Clone)]
pub struct TenantKeys {
    mac: hmac::Key,
    prk: hkdf::Prk,
}

/// Reason why a wrapped key cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WrapError {
    /// Wrong length.
    #[error("a wrapped key has {WRAPPED_BYTES} bytes; these are {0}")]
    Length(usize),
    /// Wrong key-encryption key, or changed bytes.
    #[error("the wrapped key does not open under this key-encryption key")]
    Sealed,
}

impl TenantKeys {
    /// Prepares a key.
    pub fn new(tenant_key: &[u8; KEY_BYTES]) -> Self {
        let prk = hkdf::Salt::new(hkdf::HKDF_SHA256, DERIVE_LABEL).extract(tenant_key);
        Self { mac: hmac::Key::new(hmac::HMAC_SHA256, tenant_key), prk }
    }

    /// Computes the id that replaces `name` in leaves and state. HMAC-SHA-256 over the purpose
    /// (after its length) and the name, cut to 16 bytes. The empty name gives [`KeyedId::NONE`].
    /// Ids of one name for two purposes are unrelated.
    pub fn keyed_id(&self, purpose: &str, name: impl AsRef<[u8]>) -> KeyedId {
        let name = name.as_ref();
        if name.is_empty() {
            return KeyedId::NONE;
        }
        let mut mac = self.mac_for(purpose);
        mac.update(name);
        id_of(mac)
    }

    /// Distinguishes requests that share a request id. HMAC over the parts, each after its length,
    /// cut to 8 bytes. The caller must pass every field that makes a request different, always in
    /// the same order.
    pub fn content_mac(&self, parts: &[&[u8]]) -> [u8; 8] {
        *self.content_digest(parts).0.first_chunk().expect("a digest has 16 bytes")
    }

    /// Like [`TenantKeys::content_mac`], cut to 16 bytes. An approval is valid only for the content
    /// with this digest.
    pub fn content_digest(&self, parts: &[&[u8]]) -> KeyedId {
        let mut mac = self.mac_for(CONTENT_PURPOSE);
        for part in parts {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        id_of(mac)
    }

    /// Derives 32 bytes for one purpose and one context: HKDF-Expand with info = purpose ‖
    /// context.
    pub fn derive(&self, purpose: &[u8], context: &[u8]) -> [u8; KEY_BYTES] {
        expand(&self.prk, purpose, context)
    }

    fn mac_for(&self, purpose: &str) -> hmac::Context {
        let mut mac = hmac::Context::with_key(&self.mac);
        mac.update(&(purpose.len() as u32).to_le_bytes());
        mac.update(purpose.as_bytes());
        mac
    }
}

impl std::fmt::Debug for TenantKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TenantKeys(secret)")
    }
}

/// Finishes an HMAC and cuts it to 16 bytes.
fn id_of(mac: hmac::Context) -> KeyedId {
    KeyedId(*mac.sign().as_ref().first_chunk().expect("an HMAC-SHA-256 tag has 32 bytes"))
}

/// HKDF-Expand (RFC 5869) to 32 bytes, with info = purpose ‖ context.
fn expand(prk: &hkdf::Prk, purpose: &[u8], context: &[u8]) -> [u8; KEY_BYTES] {
    let mut out = [0; KEY_BYTES];
    let info = [purpose, context];
    let expanded = prk.expand(&info, hkdf::HKDF_SHA256).expect("32 bytes are within HKDF's bound");
    expanded.fill(&mut out).expect("the length asked for is the length of the buffer");
    out
}

/// Wraps a tenant key: key-encryption key's id (u32 little endian) ‖ nonce ‖ AES-256-GCM(tenant
/// key). The nonce must be random and fresh. Below 2^32 wraps under one key-encryption key, a
/// repeated nonce stays improbable (NIST SP 800-38D, 8.3).
pub fn wrap(ring_key: &[u8; KEY_BYTES], key_id: u32, nonce: NonceBytes, tenant_key: &[u8; KEY_BYTES]) -> Vec<u8> {
    let mut out = Vec::with_capacity(WRAPPED_BYTES);
    put!(&mut out, key_id, nonce);
    encrypt_into(&mut out, ring_key, nonce, &wrap_label(key_id), tenant_key);
    out
}

/// Id of the key-encryption key that opens a wrapped key.
pub fn wrapped_key_id(wrapped: &[u8]) -> Option<u32> {
    Reader::new(wrapped).u32()
}

/// Unwraps a tenant key.
pub fn unwrap(ring_key: &[u8; KEY_BYTES], wrapped: &[u8]) -> Result<[u8; KEY_BYTES], WrapError> {
    let head = Reader::new(wrapped).field().filter(|_| wrapped.len() == WRAPPED_BYTES);
    let (key_id, nonce): (u32, NonceBytes) = head.ok_or(WrapError::Length(wrapped.len()))?;
    let sealed = &wrapped[4 + NONCE_LEN..];
    let opened = open_copy(ring_key, nonce, &wrap_label(key_id), sealed).ok_or(WrapError::Sealed)?;
    opened.try_into().map_err(|_| WrapError::Sealed)
}

/// Encrypts a secret of any length like a tenant key. `owner` says whose it is, and must be given
/// again to open it.
pub fn encrypt_secret(
    ring_key: &[u8; KEY_BYTES],
    key_id: u32,
    nonce: NonceBytes,
    owner: &str,
    secret: &[u8],
) -> Vec<u8> {
    let mut out = Vec::new();
    put!(&mut out, key_id, nonce);
    encrypt_into(&mut out, ring_key, nonce, &[SECRET_LABEL, owner.as_bytes()].concat(), secret);
    out
}

/// Decrypts what [`encrypt_secret`] made. [`wrapped_key_id`] says which key it needs.
pub fn decrypt_secret(ring_key: &[u8; KEY_BYTES], owner: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (_, nonce): (u32, NonceBytes) = Reader::new(sealed).field()?;
    open_copy(ring_key, nonce, &[SECRET_LABEL, owner.as_bytes()].concat(), &sealed[4 + NONCE_LEN..])
}

const SECRET_LABEL: &[u8] = b"nethical secret 1";

fn wrap_label(key_id: u32) -> Vec<u8> {
    [WRAP_LABEL, &key_id.to_le_bytes()].concat()
}

/// Prepares an AES-256-GCM key.
pub(crate) fn aead_key(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("an AES-256 key has 32 bytes"))
}

/// Encrypts `plaintext` and appends ciphertext and tag to `out`.
pub(crate) fn encrypt_into(out: &mut Vec<u8>, key: &[u8; KEY_BYTES], nonce: NonceBytes, aad: &[u8], plaintext: &[u8]) {
    let start = out.len();
    out.extend_from_slice(plaintext);
    let nonce = Nonce::assume_unique_for_key(nonce);
    let tag = aead_key(key).seal_in_place_separate_tag(nonce, Aad::from(aad), &mut out[start..]);
    out.extend_from_slice(tag.expect("plaintexts here are far below AES-GCM's bound").as_ref());
}

/// Completes a key file that begins with `out`: appends nonce, length, encrypted contents and
/// checksum. All bytes before the contents are associated data.
fn seal_file(mut out: Vec<u8>, key: &[u8; KEY_BYTES], nonce: NonceBytes, contents: &[u8]) -> Vec<u8> {
    put!(&mut out, nonce, (contents.len() + TAG_BYTES) as u32);
    let head = out.clone();
    encrypt_into(&mut out, key, nonce, &head, contents);
    put!(&mut out, crc32c::crc32c(&out));
    out
}

/// Decrypts ciphertext ‖ tag. `None` if key, nonce, aad or bytes are wrong.
pub(crate) fn open_copy(key: &[u8; KEY_BYTES], nonce: NonceBytes, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key(nonce);
    let length = aead_key(key).open_in_place(nonce, Aad::from(aad), &mut bytes).ok()?.len();
    bytes.truncate(length);
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> TenantKeys {
        TenantKeys::new(&[1; 32])
    }

    #[test]
    fn ids_and_derived_keys_are_pinned() {
        assert_eq!(keys().keyed_id("agent", "gpt-4o").to_string(), "c3be65bf97b000e3ecb05e3abaec82eb");
        assert_eq!(hex::encode(keys().content_mac(&[b"a", b"bc"])), "829013b450cfefba");
        assert_eq!(
            hex::encode(keys().derive(b"purpose", b"context")),
            "592afa5d9276506210bdc3fabcedceeb60be849e5a7e749899852e7da829ed04"
        );
    }

    #[test]
    fn ids_differ_by_tenant_purpose_and_name_and_nothing_has_no_id() {
        let id = keys().keyed_id("agent", "a");
        assert_ne!(id, keys().keyed_id("agent", "b"));
        assert_ne!(id, keys().keyed_id("tool", "a"));
        assert_ne!(id, TenantKeys::new(&[2; 32]).keyed_id("agent", "a"));
        assert_ne!(keys().keyed_id("ab", "c"), keys().keyed_id("a", "bc"), "the purpose's length is part of it");
        assert_eq!(keys().keyed_id("agent", ""), KeyedId::NONE);
        assert_ne!(keys().content_mac(&[b"ab", b"c"]), keys().content_mac(&[b"a", b"bc"]));
    }

    #[test]
    fn a_wrapped_key_opens_under_its_ring_key_only() {
        let wrapped = wrap(&[3; 32], 7, [4; 12], &[5; 32]);
        assert_eq!((wrapped.len(), wrapped_key_id(&wrapped)), (WRAPPED_BYTES, Some(7)));
        assert_eq!(unwrap(&[3; 32], &wrapped), Ok([5; 32]));
        assert_eq!(unwrap(&[9; 32], &wrapped), Err(WrapError::Sealed));
        for at in 0..wrapped.len() {
            let mut bad = wrapped.clone();
            bad[at] ^= 1;
            assert_eq!(unwrap(&[3; 32], &bad), Err(WrapError::Sealed), "byte {at} changed");
            assert_eq!(unwrap(&[3; 32], &wrapped[..at]), Err(WrapError::Length(at)));
        }
    }

    #[test]
    fn keys_do_not_show_in_debug_output() {
        assert_eq!(format!("{:?}", keys()), "TenantKeys(secret)");
    }
}
