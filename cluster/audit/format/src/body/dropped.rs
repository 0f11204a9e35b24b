//! Placeholders for dropped bodies: reason, original length, and enough hashes to identify the
//! original.
//!
//! A stored body has a *head*, which names its keys, and a *rest*. Its stored hash is SHA-256(head
//! ‖ SHA-256(rest)). The placeholder keeps the head and SHA-256(rest), so the stored hash stays
//! the same. A segment's body roots therefore stay valid, and no placeholder can stand for another
//! body. This module does not decide which bodies to drop.

use sha2::{Digest, Sha256};

use super::{BodyKeyIds, Head};
use crate::field::{Field, put};
use crate::reader::Reader;
use crate::tree::Hash;

/// First byte of a placeholder.
const FORM_DROPPED: u8 = 3;
/// Form, reason, length and hash of the rest. The head follows.
const FIXED_BYTES: usize = 1 + 1 + 4 + 32;

/// Reason why a body is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// Its subject was erased. Its key no longer exists.
    Erased = 1,
    /// Its retention time is over.
    Expired = 2,
}

impl Reason {
    fn of(byte: u8) -> Option<Self> {
        [Self::Erased, Self::Expired].into_iter().find(|reason| *reason as u8 == byte)
    }
}

/// A placeholder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DroppedBody<'a> {
    /// Reason why the body is missing.
    pub reason: Reason,
    /// Length of the stored body in bytes.
    pub bytes: u32,
    rest_hash: Hash,
    head: &'a [u8],
}

impl<'a> DroppedBody<'a> {
    /// Identifies the keys that sealed the body. None for a plain body.
    pub fn sealed_for(&self) -> Option<BodyKeyIds> {
        Head::read(self.head).map(|head| head.sealed_for)
    }

    /// Bytes that dropping the body has freed.
    pub fn freed(&self) -> u64 {
        u64::from(self.bytes).saturating_sub((FIXED_BYTES + self.head.len()) as u64)
    }
}

/// Reads a placeholder. None for an existing body or invalid bytes.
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

/// Builds the placeholder that replaces a body. None if there is no body to drop.
pub fn drop_body(stored: &[u8], reason: Reason) -> Option<Vec<u8>> {
    if stored.is_empty() || dropped(stored).is_some() {
        return None;
    }

    let (head, rest) = split(stored);
    let rest_hash: Hash = Sha256::digest(rest).into();
    let mut out = Vec::with_capacity(FIXED_BYTES + head.len());
    put!(&mut out, FORM_DROPPED, reason as u8, stored.len() as u32, rest_hash);
    out.extend_from_slice(head);
    Some(out)
}

/// Splits a stored body into head and rest. A placeholder is all head. A plain body has no head.
pub fn split(stored: &[u8]) -> (&[u8], &[u8]) {
    match Head::read(stored) {
        Some(head) => (head.bytes, head.sealed),
        None if dropped(stored).is_some() => (stored, &[]),
        None => (&[], stored),
    }
}

/// Stored hash of a body. Dropping the body does not change it.
pub fn stored_hash(stored: &[u8]) -> Hash {
    let (head, rest_hash) = match dropped(stored) {
        Some(dropped) => (dropped.head, dropped.rest_hash),
        None => {
            let (head, rest) = split(stored);
            (head, Sha256::digest(rest).into())
        }
    };
    Sha256::new_with_prefix(head).chain_update(rest_hash).finalize().into()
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
    fn what_stays_of_a_dropped_body_is_pinned_and_holds_nothing_of_its_text() {
        let stored = &bodies()[0];
        let gone = drop_body(stored, Reason::Erased).expect("there is one");
        assert_eq!(hex::encode(&gone[..6]), format!("0301{}000000", hex::encode([stored.len() as u8])));
        assert_eq!(gone[6..38], Sha256::digest(&stored[29..])[..]);
        assert_eq!(gone[38..], stored[..29]);
        assert!(!is_plain(&gone) && sealed_for(&gone).is_none() && open_plain(&gone).is_err());
    }

    #[test]
    fn a_dropped_body_has_the_hash_and_the_subjects_that_it_had() {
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
    fn another_head_or_another_rest_is_another_body() {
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
