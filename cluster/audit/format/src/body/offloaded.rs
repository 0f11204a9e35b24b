//! Placeholders for bodies that are in the cold tier, and the check of a body read from there.
//!
//! A cold file holds a body in the clear, under the file's own key. The record here keeps a
//! placeholder, as for a dropped body ([`mod@super::dropped`]), with [`Reason::Offloaded`]. It has neither
//! the sealed bytes nor their hash; zeros replace the hash. The leaf's commitment, salted by the
//! subject's keys, still proves that a body from the cold tier is the right one. After an erasure
//! this check is impossible. This module reads no cold files.

use super::{BodyError, Dropped, Head, Reason, SealedFor, dropped, sealed_commitment, sealed_for};
use crate::keys::BodyKeys;

/// Reads the placeholder of a body in the cold tier. None for all other bodies.
pub fn offloaded_of(stored: &[u8]) -> Option<Dropped<'_>> {
    dropped(stored).filter(|gone| gone.reason == Reason::Offloaded)
}

/// Identifies the keys of an encrypted body that still exists, here or in the cold tier.
pub fn keys_needed(stored: &[u8]) -> Option<SealedFor> {
    sealed_for(stored).or_else(|| offloaded_of(stored)?.sealed_for())
}

/// Computes the commitment to a plaintext body. `head` is the stored head of the encrypted body.
///
/// # Errors
/// If `head` is not a valid head.
pub fn commitment_to(keys: &BodyKeys, head: &[u8], plaintext: &[u8]) -> Result<[u8; 32], BodyError> {
    let head = Head::read(head).ok_or(BodyError::Malformed)?;
    Ok(sealed_commitment(keys, &head.command_id, plaintext))
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::KeyedId;

    use super::*;
    use crate::body::{command_id, drop_body, offloaded, open, seal};

    #[test]
    fn a_body_that_is_elsewhere_names_its_keys_and_is_believed_by_its_leaf() {
        let (agent, person) = (BodyKeys::new(&[1; 32], None), BodyKeys::new(&[1; 32], Some(&[2; 32])));
        let of_agent = SealedFor { generation: 7, person: None };
        let of_person = SealedFor { generation: 7, person: Some((KeyedId([6; 16]), 3)) };
        for (keys, of) in [(agent, of_agent), (person, of_person)] {
            let (stored, commitment) = seal(&keys, of, &command_id(1, 2, 3), b"hello");
            let elsewhere = offloaded(&stored).expect("it is sealed");
            let gone = offloaded_of(&elsewhere).expect("it is away");
            assert_eq!((gone.sealed_for(), gone.bytes as usize), (Some(of), stored.len()));
            assert_eq!(commitment_to(&keys, gone.head(), b"hello"), Ok(commitment));
            assert_ne!(commitment_to(&keys, gone.head(), b"hallo"), Ok(commitment));
            assert!(open(&keys, &elsewhere).is_err());
            assert!(
                sealed_for(&elsewhere).is_none() && offloaded(&elsewhere).is_none() && offloaded_of(&stored).is_none()
            );
            assert_eq!(drop_body(&stored, Reason::Offloaded), Some(elsewhere.clone()));
            // An erasure or expiry replaces the reason `Away`.
            let erased = drop_body(&elsewhere, Reason::Erased).expect("it goes for good");
            let tombstone = dropped(&erased).expect("it is dropped");
            assert_eq!(
                (tombstone.reason, tombstone.bytes, tombstone.sealed_for()),
                (Reason::Erased, gone.bytes, Some(of))
            );
            assert!(
                drop_body(&erased, Reason::Offloaded).is_none() && drop_body(&elsewhere, Reason::Offloaded).is_none()
            );
        }
        assert!(offloaded(&[]).is_none() && offloaded(&crate::body::plain(b"facts").0).is_none());
    }
}
