//! Subject keys. They encrypt the bodies of an agent's actions. Destroying the key erases the
//! bodies (ARCHITECTURE 4).
//!
//! A subject's first key follows from a seed of its group ([`descend`]), a later one is random.
//! Both have 32 bytes. Logs and state contain seeds and keys only wrapped under the group's
//! key-encryption key. Key-encryption keys are in a separate file and are replaced after an
//! erasure. This module creates no random numbers and stores no keys.

use ring::hkdf;
use sha2::{Digest, Sha256};

use super::{KEY_BYTES, NonceBytes, TAG_BYTES, encrypt_into, expand, open_copy};

/// Bytes of a wrapped subject key: nonce, key, tag. The key-encryption key's number is stored
/// beside it.
pub const WRAPPED_SUBJECT_BYTES: usize = 12 + KEY_BYTES + TAG_BYTES;

/// Associated data of every wrapped key, together with its key-encryption key's number.
const WRAP_LABEL: &[u8] = b"nethical subject wrap 1";
/// Salt of the extraction that [`BodyKeys::derive`] expands from.
const EXTRACT_LABEL: &[u8] = b"nethical body keys 1";
/// Domain separation for the secrets of a group's tree of seeds.
const SEED_LABEL: &[u8] = b"nethical seed 1";
/// Domain separation for key-encryption key numbers.
const KEK_LABEL: &[u8] = b"nethical ring key 1";

/// Computes the number of a key-encryption key: the first eight bytes of a digest of the key. Two
/// keys therefore have two numbers, whoever made them.
pub fn kek_id(ring_key: &[u8; KEY_BYTES]) -> u64 {
    let digest = Sha256::new_with_prefix(KEK_LABEL).chain_update(ring_key).finalize();
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// Wraps a subject key: nonce ‖ AES-256-GCM(subject key). The nonce must be random and fresh.
/// Below 2^32 wraps under one key-encryption key, a repeated nonce stays improbable (NIST SP
/// 800-38D, 8.3).
pub fn wrap_subject(
    ring_key: &[u8; KEY_BYTES],
    nonce: NonceBytes,
    subject_key: &[u8; KEY_BYTES],
) -> [u8; WRAPPED_SUBJECT_BYTES] {
    let mut out = Vec::with_capacity(WRAPPED_SUBJECT_BYTES);
    out.extend_from_slice(&nonce);
    encrypt_into(&mut out, ring_key, nonce, &label(ring_key), subject_key);
    out.try_into().expect("nonce, key and tag have fixed lengths")
}

/// Unwraps a subject key. `None` for a wrong key-encryption key or changed bytes.
pub fn unwrap_subject(ring_key: &[u8; KEY_BYTES], wrapped: &[u8; WRAPPED_SUBJECT_BYTES]) -> Option<[u8; KEY_BYTES]> {
    let (nonce, sealed) = wrapped.split_first_chunk()?;
    open_copy(ring_key, *nonce, &label(ring_key), sealed)?.try_into().ok()
}

/// Follows the turns from a secret in a group's tree of seeds down to another one: at each turn,
/// the secret becomes SHA-256(label ‖ 0 or 1 ‖ secret). Nobody can go back up, or over to the other
/// child. Without turns, returns the secret. Costs about 5 µs from the root to a subject.
pub fn descend(seed: [u8; KEY_BYTES], path_bits: impl Iterator<Item = bool>) -> [u8; KEY_BYTES] {
    path_bits.fold(seed, |secret, bit| {
        Sha256::new_with_prefix(SEED_LABEL).chain_update([u8::from(bit)]).chain_update(secret).finalize().into()
    })
}

fn label(ring_key: &[u8; KEY_BYTES]) -> Vec<u8> {
    [WRAP_LABEL, &kek_id(ring_key).to_le_bytes()].concat()
}

/// Key material that seals bodies about an agent, or about an agent and a person. Made from all
/// their keys. Without any one of these keys it cannot be recovered.
#[derive(Clone)]
pub struct BodyKeys(hkdf::Prk);

impl BodyKeys {
    /// Combines the agent's key with the key of the person whom the action concerns, if it names
    /// one.
    pub fn new(agent: &[u8; KEY_BYTES], person: Option<&[u8; KEY_BYTES]>) -> Self {
        let material = [agent.as_slice(), person.map_or(&[], |key| key.as_slice())].concat();
        Self(hkdf::Salt::new(hkdf::HKDF_SHA256, EXTRACT_LABEL).extract(&material))
    }

    /// Derives 32 bytes for one purpose and one context: HKDF-Expand with info = purpose ‖
    /// context.
    pub(crate) fn derive(&self, purpose: &[u8], context: &[u8]) -> [u8; KEY_BYTES] {
        expand(&self.0, purpose, context)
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
    fn a_wrapped_key_opens_under_its_ring_key_only() {
        let wrapped = wrap_subject(&[3; 32], [4; 12], &[5; 32]);
        assert_eq!(unwrap_subject(&[3; 32], &wrapped), Some([5; 32]));
        assert_eq!(unwrap_subject(&[9; 32], &wrapped), None);
        for at in 0..wrapped.len() {
            let mut bad = wrapped;
            bad[at] ^= 1;
            assert_eq!(unwrap_subject(&[3; 32], &bad), None, "byte {at} changed");
        }
    }

    #[test]
    fn numbers_and_derived_keys_are_pinned_and_a_person_changes_them() {
        assert_eq!(kek_id(&[1; 32]), PINNED_NUMBER);
        let agent = BodyKeys::new(&[1; 32], None);
        assert_eq!(hex::encode(agent.derive(b"purpose", b"context")), PINNED_KEY);
        let both = BodyKeys::new(&[1; 32], Some(&[2; 32]));
        assert_ne!(agent.derive(b"p", b"c"), both.derive(b"p", b"c"));
        assert_ne!(BodyKeys::new(&[2; 32], Some(&[1; 32])).derive(b"p", b"c"), both.derive(b"p", b"c"));
        assert_eq!(format!("{both:?}"), "BodyKeys(secret)");
    }

    #[test]
    fn what_follows_from_a_seed_is_pinned_and_differs_by_the_way() {
        let follow = |path_bits: &[bool]| descend([7; 32], path_bits.iter().copied());
        assert_eq!(follow(&[]), [7; 32]);
        assert_eq!(hex::encode(follow(&[true, false])), PINNED_SECRET);
        assert_eq!(descend(follow(&[true]), [false].into_iter()), follow(&[true, false]));
        assert_ne!(follow(&[false]), follow(&[true]));
    }

    const PINNED_SECRET: &str = "8dffdc376da7a777992bdf9b9b7fd865f9aaab9eef76af937d35503c4265f2f0";
    const PINNED_NUMBER: u64 = 7_799_185_437_903_870_121;
    const PINNED_KEY: &str = "2e2aa4240faa5ae72aa0801cac943e28f0c44e7e7bf3ea0aaa0b3960aa091b34";
}
