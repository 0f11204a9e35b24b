//! Placeholders that replace erased or expired bodies. A placeholder records why the body was
//! dropped, the body's original length, and enough data to recompute the body's hash.
//!
//! A stored body consists of a *head*, which identifies its encryption keys, and the *rest*, which
//! is all remaining bytes. The body's *stored hash* is SHA-256(head ‖ SHA-256(rest)). The
//! placeholder retains the head and SHA-256(rest), so it has the same stored hash as the body. A
//! segment's *body roots* are computed from the stored hashes, and therefore remain valid when a
//! body is dropped. Substituting the placeholder of a different body changes the body root, and is
//! detected.
//!
//! This module does not decide which bodies to drop.

use nethical_protocol::sha256::Sha256;

use super::{BodyKeyIds, Head};
use crate::field::{Field, put};
use crate::reader::Reader;
use crate::tree::Hash;

/// First byte of a placeholder.
const FORM_DROPPED: u8 = 3;
/// Total length of a placeholder's fixed-size fields: the form byte, the reason, the body's
/// original length, and the hash of the body without its header. The body's header follows these
/// fields.
const FIXED_BYTES: usize = 1 + 1 + 4 + 32;

/// The reason why a body was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// The data of the agent or person that the body concerns was erased, so the body's key no
    /// longer exists.
    Erased = 1,
    /// The body's retention period has expired.
    Expired = 2,
}

impl Reason {
    fn of(byte: u8) -> Option<Self> {
        [Self::Erased, Self::Expired].into_iter().find(|reason| *reason as u8 == byte)
    }
}

/// The decoded placeholder of a dropped body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DroppedBody<'a> {
    /// Why the body was dropped.
    pub reason: Reason,
    /// Length of the original stored body in bytes.
    pub bytes: u32,
    rest_hash: Hash,
    head: &'a [u8],
}

impl<'a> DroppedBody<'a> {
    /// Returns the ids of the keys that the body was encrypted with, or `None` for a plaintext
    /// body.
    pub fn sealed_for(&self) -> Option<BodyKeyIds> {
        Head::read(self.head).map(|head| head.sealed_for)
    }

    /// Returns the number of bytes saved by replacing the body with this placeholder.
    pub fn freed(&self) -> u64 {
        u64::from(self.bytes).saturating_sub((FIXED_BYTES + self.head.len()) as u64)
    }
}

/// Decodes a placeholder. Returns `None` if `stored` is a body that has not been dropped, or is
/// invalid.
pub fn dropped(stored: &[u8]) -> Option<DroppedBody<'_>> {
    let mut reader = Reader::new(stored);
    reader.u8().filter(|form| *form == FORM_DROPPED)?;
    let reason = Reason::of(reader.u8()?)?;
    let bytes = reader.u32()?;
    let rest_hash = reader.array()?;
    let head = reader.take(reader.remaining())?;
    let is_head = head.is_empty() || Head::read(head).is_some_and(|read| read.sealed.is_empty());
    is_head.then_some(DroppedBody { reason, bytes, rest_hash, head })
}

/// Builds the placeholder that replaces a body. Returns `None` if `stored` is empty or is already a
/// placeholder.
pub fn drop_body(stored: &[u8], reason: Reason) -> Option<Vec<u8>> {
    if stored.is_empty() || dropped(stored).is_some() {
        return None;
    }

    let (head, rest) = split(stored);
    let rest_hash = Sha256::digest(rest);
    let mut out = Vec::with_capacity(FIXED_BYTES + head.len());
    put!(&mut out, FORM_DROPPED, reason as u8, stored.len() as u32, rest_hash);
    out.extend_from_slice(head);
    Some(out)
}

/// Splits a stored body into its head (the header that identifies its encryption keys) and the
/// remaining bytes. For a placeholder, the head is the entire input. For a plaintext body, the head
/// is empty.
pub fn split(stored: &[u8]) -> (&[u8], &[u8]) {
    match Head::read(stored) {
        Some(head) => (head.bytes, head.sealed),
        None if dropped(stored).is_some() => (stored, &[]),
        None => (&[], stored),
    }
}

/// Returns SHA-256(head ‖ SHA-256(rest)), where the head and the rest are the two parts that
/// [`split`] returns for the original body. This *stored hash* is the same for a body and for its
/// placeholder.
pub fn stored_hash(stored: &[u8]) -> Hash {
    let (head, rest_hash) = match dropped(stored) {
        Some(dropped) => (dropped.head, dropped.rest_hash),
        None => {
            let (head, rest) = split(stored);
            (head, Sha256::digest(rest))
        }
    };
    Sha256::new_with_prefix(head).chain_update(rest_hash).finalize()
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::KeyedId;
    use proptest::prelude::*;

    use super::*;
    use crate::body::{command_id, is_plain, open_plain, plain, seal, sealed_for};
    use crate::keys::BodyKeys;

    const PERSON: BodyKeyIds = BodyKeyIds { generation: 7, person: Some((KeyedId([6; 16]), 3)) };

    fn bodies() -> Vec<Vec<u8>> {
        let keys = BodyKeys::new(&[1; 32], None);
        let of_agent = BodyKeyIds { generation: 2, person: None };
        let sealed = |sealed_for| seal(&keys, sealed_for, &command_id(1, 2, 3), b"what was said").0;
        vec![sealed(of_agent), sealed(PERSON), plain(b"control facts").0]
    }

    #[test]
    fn a_placeholder_has_the_expected_bytes_and_none_of_the_content() {
        let stored = &bodies()[0];
        let gone = drop_body(stored, Reason::Erased).expect("there is one");
        assert_eq!(hex::encode(&gone[..6]), format!("0301{}000000", hex::encode([stored.len() as u8])));
        assert_eq!(gone[6..38], Sha256::digest(&stored[29..])[..]);
        assert_eq!(gone[38..], stored[..29]);
        assert!(!is_plain(&gone) && sealed_for(&gone).is_none() && open_plain(&gone).is_err());
    }

    #[test]
    fn dropping_a_body_preserves_its_hash_and_key_ids() {
        for stored in bodies() {
            let gone = drop_body(&stored, Reason::Expired).expect("there is one");
            assert_eq!(stored_hash(&gone), stored_hash(&stored));
            let tombstone = dropped(&gone).expect("own bytes");
            assert_eq!((tombstone.reason, tombstone.bytes as usize), (Reason::Expired, stored.len()));
            assert_eq!(tombstone.sealed_for(), sealed_for(&stored));
            assert_eq!(drop_body(&gone, Reason::Erased), None, "it goes once");
            assert_eq!(split(&gone), (gone.as_slice(), &[][..]));
        }
        assert_eq!(drop_body(&[], Reason::Erased), None);
    }

    #[test]
    fn changing_the_head_or_the_rest_changes_the_stored_hash() {
        for stored in bodies() {
            for at in 0..stored.len() {
                let mut other = stored.clone();
                other[at] ^= 1;
                assert_ne!(stored_hash(&other), stored_hash(&stored), "byte {at}");
            }
            let gone = drop_body(&stored, Reason::Erased).expect("there is one");
            for at in 6..gone.len() {
                let mut other = gone.clone();
                other[at] ^= 1;
                assert_ne!(stored_hash(&other), stored_hash(&gone), "byte {at}");
            }
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120), form in 0u8..5) {
            let stored = [&[form], bytes.as_slice()].concat();
            let (head, rest) = split(&stored);
            prop_assert_eq!([head, rest].concat(), stored.clone());
            let _ = stored_hash(&stored);
            if let Some(gone) = drop_body(&stored, Reason::Erased) {
                prop_assert_eq!(stored_hash(&gone), stored_hash(&stored));
            }
        }
    }
}
