//! Subject keys, which encrypt the audit record bodies of one data subject (an agent or a person).
//! Destroying a subject's key makes the bodies about that subject unreadable (crypto-shredding).
//!
//! A subject's first key is derived from the root of the key tree of the subject's Raft group
//! ([`derive_descendant`]). Later keys are random. All keys are 32 bytes long. In logs and
//! replicated state, tree nodes and keys are always wrapped, directly or through a bucket key, with the
//! Raft group's key-encryption key (KEK). KEKs are stored in a separate file and are replaced after an erasure.
//!
//! This module generates no random numbers and stores no keys.

use nethical_protocol::sha256::Sha256;
use ring::hkdf;

use super::{KEY_BYTES, NonceBytes, TAG_BYTES, decrypt_to_vec, encrypt_into, hkdf_expand};

/// Length in bytes of a wrapped subject key: nonce, encrypted key and tag. The id of the
/// key-encryption key is stored separately.
pub const WRAPPED_SUBJECT_BYTES: usize = 12 + KEY_BYTES + TAG_BYTES;

/// Prefix of the associated data of every wrapped key. The id of the key-encryption key follows it.
const WRAP_LABEL: &[u8] = b"nethical subject wrap 1";
/// Salt for HKDF-Extract. [`BodyKeys::derive`] passes the extracted key to HKDF-Expand.
const EXTRACT_LABEL: &[u8] = b"nethical body keys 1";
/// Domain separation label for the secrets that [`derive_descendant`] derives in a Raft group's key
/// tree.
const KEY_TREE_LABEL: &[u8] = b"nethical seed 1";
/// Domain separation label for [`bind_to_tenant`].
const TENANT_LABEL: &[u8] = b"nethical tenant binding 1";
/// Domain separation label for the ids of key-encryption keys.
const KEK_LABEL: &[u8] = b"nethical ring key 1";

/// Computes the id of a key-encryption key: the first eight bytes of the key's digest. The id
/// depends only on the key, so nodes can generate distinct ids without coordination.
pub fn kek_id(kek: &[u8; KEY_BYTES]) -> u64 {
    let digest = Sha256::new_with_prefix(KEK_LABEL).chain_update(kek).finalize();
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// Encrypts a subject key with a key-encryption key (KEK). The output is nonce ‖
/// AES-256-GCM(subject key).
///
/// The nonce must be freshly generated at random. A nonce collision is improbable as long as one
/// KEK is used fewer than 2^32 times (NIST SP 800-38D, 8.3).
pub fn wrap_subject_key(
    kek: &[u8; KEY_BYTES],
    nonce: NonceBytes,
    subject_key: &[u8; KEY_BYTES],
) -> [u8; WRAPPED_SUBJECT_BYTES] {
    let mut out = Vec::with_capacity(WRAPPED_SUBJECT_BYTES);
    out.extend_from_slice(&nonce);
    encrypt_into(&mut out, kek, nonce, &wrap_aad(kek), subject_key);
    out.try_into().expect("nonce, key and tag have fixed lengths")
}

/// Decrypts a subject key. Returns `None` if the key-encryption key is wrong or the bytes were
/// modified.
pub fn unwrap_subject_key(kek: &[u8; KEY_BYTES], wrapped: &[u8; WRAPPED_SUBJECT_BYTES]) -> Option<[u8; KEY_BYTES]> {
    let (nonce, ciphertext) = wrapped.split_first_chunk()?;
    decrypt_to_vec(kek, *nonce, &wrap_aad(kek), ciphertext)?.try_into().ok()
}

/// Derives a secret in a Raft group's binary key derivation tree. It starts at the tree node whose
/// secret is `ancestor_secret`, and descends one level for each bit in `path_bits`.
///
/// For each bit, the secret becomes SHA-256(label ‖ bit ‖ secret). A tree node's secret does not
/// reveal the secret of its parent or its sibling. An empty path returns `ancestor_secret`.
/// Deriving a subject's key from the root takes about 5 µs.
pub fn derive_descendant(ancestor_secret: [u8; KEY_BYTES], path_bits: impl Iterator<Item = bool>) -> [u8; KEY_BYTES] {
    path_bits.fold(ancestor_secret, |secret, bit| {
        Sha256::new_with_prefix(KEY_TREE_LABEL).chain_update([u8::from(bit)]).chain_update(secret).finalize()
    })
}

/// Returns the key that stands for an agent in [`BodyKeys`]: SHA-256(label ‖ tenant's key ‖ agent's
/// key). Destroying the tenant's key therefore makes the bodies of all its agents unreadable.
pub fn bind_to_tenant(tenant: &[u8; KEY_BYTES], agent: &[u8; KEY_BYTES]) -> [u8; KEY_BYTES] {
    Sha256::new_with_prefix(TENANT_LABEL).chain_update(tenant).chain_update(agent).finalize()
}

fn wrap_aad(kek: &[u8; KEY_BYTES]) -> Vec<u8> {
    [WRAP_LABEL, &kek_id(kek).to_le_bytes()].concat()
}

/// Key material for encrypting the bodies that concern an agent, or an agent and a person. It is
/// derived from the agent's key and the person's key, if any, and cannot be recovered if either key
/// is destroyed.
#[derive(Clone)]
pub struct BodyKeys(hkdf::Prk);

impl BodyKeys {
    /// Combines the agent's key with the key of the person that the action concerns, if there is
    /// such a person.
    pub fn new(agent: &[u8; KEY_BYTES], person: Option<&[u8; KEY_BYTES]>) -> Self {
        let material = [agent.as_slice(), person.map_or(&[], |key| key.as_slice())].concat();
        Self(hkdf::Salt::new(hkdf::HKDF_SHA256, EXTRACT_LABEL).extract(&material))
    }

    /// Derives 32 bytes for one purpose and one context: HKDF-Expand with info = purpose ‖
    /// context.
    pub(crate) fn derive(&self, purpose: &[u8], context: &[u8]) -> [u8; KEY_BYTES] {
        hkdf_expand(&self.0, purpose, context)
    }
}

impl std::fmt::Debug for BodyKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BodyKeys(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwrapping_requires_the_right_kek_and_intact_bytes() {
        let wrapped = wrap_subject_key(&[3; 32], [4; 12], &[5; 32]);
        assert_eq!(unwrap_subject_key(&[3; 32], &wrapped), Some([5; 32]));
        assert_eq!(unwrap_subject_key(&[9; 32], &wrapped), None);
        for at in 0..wrapped.len() {
            let mut bad = wrapped;
            bad[at] ^= 1;
            assert_eq!(unwrap_subject_key(&[3; 32], &bad), None, "byte {at} changed");
        }
    }

    #[test]
    fn kek_ids_and_derived_keys_are_pinned_and_a_person_key_changes_the_derived_keys() {
        assert_eq!(kek_id(&[1; 32]), PINNED_NUMBER);
        let agent = BodyKeys::new(&[1; 32], None);
        assert_eq!(hex::encode(agent.derive(b"purpose", b"context")), PINNED_KEY);
        let both = BodyKeys::new(&[1; 32], Some(&[2; 32]));
        assert_ne!(agent.derive(b"p", b"c"), both.derive(b"p", b"c"));
        assert_ne!(BodyKeys::new(&[2; 32], Some(&[1; 32])).derive(b"p", b"c"), both.derive(b"p", b"c"));
        assert_eq!(format!("{both:?}"), "BodyKeys(secret)");
    }

    #[test]
    fn secrets_derived_from_a_seed_are_pinned_and_depend_on_the_path() {
        let follow = |path_bits: &[bool]| derive_descendant([7; 32], path_bits.iter().copied());
        assert_eq!(follow(&[]), [7; 32]);
        assert_eq!(hex::encode(follow(&[true, false])), PINNED_SECRET);
        assert_eq!(derive_descendant(follow(&[true]), [false].into_iter()), follow(&[true, false]));
        assert_ne!(follow(&[false]), follow(&[true]));
    }

    const PINNED_SECRET: &str = "8dffdc376da7a777992bdf9b9b7fd865f9aaab9eef76af937d35503c4265f2f0";
    const PINNED_NUMBER: u64 = 7_799_185_437_903_870_121;
    const PINNED_KEY: &str = "2e2aa4240faa5ae72aa0801cac943e28f0c44e7e7bf3ea0aaa0b3960aa091b34";
}
