//! Encrypts the bodies (contents) of audit records. Each body is encrypted with the keys of its
//! *data subjects*: the agent, and the person that the action is about.
//!
//! A subject's first key is derived from a secret seed that the partition stores. Erasing the
//! subject destroys that key, so a subject that acts again gets a new random key. The command that
//! carries the encrypted body also carries this new key, *wrapped* (encrypted) with the partition's
//! key-encryption key. The apply stage stores the new key, or rejects the command as stale if
//! another command stored a key for the subject first.
//!
//! Only the partition's leader encrypts bodies. For decryption, see
//! [`crate::audit::reader::open_body`].

use std::collections::BTreeMap;

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::keys::BodyKeys;
use nethical_audit::keys::subject::{descend, unwrap_subject, wrap_subject};
use nethical_ledger::command::ActorKeys;
use nethical_ledger::ledger::{person_id, subject_id};
use nethical_ledger::subject::{BodyEncryptionV1, KeyUseV1, SubjectId, Subjects, WrappedSecret, WrappedV1};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId};

use crate::decide::actor::term::LeaderState;
use crate::decide::keys::Keys;

/// Number of subject keys at which an actor empties its cache.
const REMEMBERED_MAX: usize = 32;
/// Replaces [`REMEMBERED_MAX`] in a partition with few actors, where one agent often serves many
/// users. A cached user takes about 500 bytes, and saves one hash per level of the seed tree.
const REMEMBERED_WITH_FEW_ACTORS_MAX: usize = 1_024;
/// Maximum number of actors in a partition at which the larger cache applies.
const FEW_ACTORS_MAX: usize = 64;

/// Encrypts audit bodies, and caches recently used subject keys in plaintext. The keys in the
/// replicated state take precedence over the cache.
#[derive(Default)]
pub struct BodyEncryptor {
    /// Id of the partition's key-encryption key when the cache was last used.
    ring: Option<u64>,
    known: BTreeMap<SubjectId, CachedKey>,
    /// The results of HKDF-Extract, by agent and person. They are derived from the keys in `known`,
    /// so this map is emptied whenever one of those keys is removed or replaced.
    extracted: BTreeMap<(SubjectId, Option<KeyedId>), Box<BodyKeys>>,
}

/// A subject's key according to the replicated state.
struct StoredKey {
    id: SubjectId,
    generation: u32,
    /// `None` if the subject needs a new key.
    held: Option<WrappedSecret>,
}

impl StoredKey {
    fn read(subjects: &Subjects, id: SubjectId) -> Self {
        let (generation, held) = subjects.key(&id);
        Self { id, generation, held }
    }
}

struct CachedKey {
    generation: u32,
    /// The wrapped key, or the wrapped seed from which the key is derived.
    wrapped: WrappedV1,
    key: [u8; 32],
}

/// An encrypted audit body, with the metadata that its command must carry.
pub struct EncryptedBody {
    /// The encrypted body as it is stored.
    pub bytes: Vec<u8>,
    /// Cryptographic commitment to the body. It is stored in the permanent part of the audit record
    /// (the leaf).
    pub commitment: [u8; 32],
    /// Identifies the keys that were used. It goes into the command's header.
    pub sealing: BodyEncryptionV1,
}

impl BodyEncryptor {
    /// Encrypts a body with the agent's key and, if `person` is given, with that person's key too.
    ///
    /// # Errors
    /// Returns `not-ready` if this node does not have the partition's key-encryption key yet.
    pub fn seal(
        &mut self,
        leader_state: &LeaderState,
        actor: &ActorKeys,
        person: Option<KeyedId>,
        plaintext: &[u8],
    ) -> Result<EncryptedBody, Problem> {
        let agent_id = subject_id(actor);
        let cache_key = (agent_id, person);
        let (ring, stored_agent, stored_person) = {
            let machine = leader_state.machine().lock();
            let subjects = machine.ledger.subjects();
            let stored_person = person.map(|person| StoredKey::read(subjects, person_id(actor, person)));
            (subjects.ring(), StoredKey::read(subjects, agent_id), stored_person)
        };
        self.evict(ring, || leader_state.actor_count());

        let (agent_key, agent) = self.key_of(leader_state, stored_agent)?;
        let person = person.zip(stored_person.map(|stored| self.key_of(leader_state, stored)).transpose()?);
        let person_key = person.as_ref().map(|(_, (key, _))| key);
        let keys = self.extracted.entry(cache_key).or_insert_with(|| Box::new(BodyKeys::new(&agent_key, person_key)));

        let about = person.as_ref().map(|(person, (_, used))| (*person, used.generation));
        let sealed_for = BodyKeyIds { generation: agent.generation, person: about };
        let (bytes, commitment) = body::seal(keys, sealed_for, &leader_state.context().keys.command_id(), plaintext);
        let sealing = BodyEncryptionV1 { agent, person: person.map(|(person, (_, used))| Box::new((person, used))) };
        Ok(EncryptedBody { bytes, commitment, sealing })
    }

    /// Empties the cache if it is full, or if `ring` is a new key-encryption key. Every erasure rotates
    /// that key, so this also removes the keys of erased people who never act again.
    fn evict(&mut self, ring: Option<u64>, actor_count: impl FnOnce() -> usize) {
        let count = self.known.len();
        let is_full =
            count >= REMEMBERED_WITH_FEW_ACTORS_MAX || (count >= REMEMBERED_MAX && actor_count() > FEW_ACTORS_MAX);
        if is_full || ring != self.ring {
            *self = Self { ring, ..Self::default() };
        }
    }

    /// Returns a subject's key, and the reference to that key that the command must carry.
    fn key_of(&mut self, leader_state: &LeaderState, stored: StoredKey) -> Result<([u8; 32], KeyUseV1), Problem> {
        let StoredKey { id, generation, held } = stored;
        if self.known.get(&id).is_some_and(|known| known.generation != generation) {
            // The subject has been erased since its key was cached.
            self.known.remove(&id);
            self.extracted.clear();
        }
        let known = self.known.get(&id);
        if let Some(held) = held {
            let key = known.filter(|known| known.wrapped == held.wrapped).map(|known| known.key);
            let key = key.map_or_else(|| open_held(&leader_state.context().keys, leader_state.group(), &held), Ok)?;
            self.remember(id, CachedKey { generation, wrapped: held.wrapped, key });
            return Ok((key, KeyUseV1 { generation, fresh: None }));
        }
        let ring = self.ring.ok_or_else(|| {
            Problem::new(
                Code::NotReady,
                "cannot encrypt the audit record: the partition has no key-encryption key \
                yet; try again",
            )
            .retry_after_ms(200)
        })?;
        // If an earlier command that is still in flight introduced a new key, reuse that key so
        // that the two commands do not conflict.
        if let Some(known) = known.filter(|known| known.wrapped.ring == ring) {
            return Ok((known.key, KeyUseV1 { generation, fresh: Some(Box::new(known.wrapped)) }));
        }
        let known = fresh(&leader_state.context().keys, leader_state.group(), ring, generation)?;
        let key_use = (known.key, KeyUseV1 { generation, fresh: Some(Box::new(known.wrapped)) });
        self.remember(id, known);
        Ok(key_use)
    }

    fn remember(&mut self, id: SubjectId, known: CachedKey) {
        let wrapped = known.wrapped;
        if self.known.insert(id, known).is_some_and(|old| old.wrapped != wrapped) {
            self.extracted.clear();
        }
    }
}

/// Generates a random subject key and wraps it with the key-encryption key whose id is `ring`.
fn fresh(keys: &Keys, group: GroupId, ring: u64, generation: u32) -> Result<CachedKey, Problem> {
    let mut key = [0; 32];
    keys.env.scope.fill(&mut key);
    Ok(CachedKey { generation, wrapped: wrap(keys, group, ring, &key)?, key })
}

/// Encrypts a secret with the partition's key-encryption key whose id is `ring`.
///
/// # Errors
/// Returns `not-ready` if this node does not have the key-encryption key.
pub fn wrap(keys: &Keys, group: GroupId, ring: u64, secret: &[u8; 32]) -> Result<WrappedV1, Problem> {
    let ring_key = keys.ring_keys.get(group, ring).ok_or_else(lacking)?;
    let mut nonce = [0; 12];
    keys.env.scope.fill(&mut nonce);
    Ok(WrappedV1 { ring, bytes: wrap_subject(&ring_key, nonce, secret) })
}

/// Returns a subject's key in plaintext. `held` is either the wrapped key itself, or a wrapped seed
/// from which the key is derived.
///
/// # Errors
/// Returns `not-ready` if this node does not have the key-encryption key.
pub fn open_held(keys: &Keys, group: GroupId, held: &WrappedSecret) -> Result<[u8; 32], Problem> {
    Ok(descend(open(keys, group, &held.wrapped)?, held.path_bits()))
}

/// Decrypts a secret with the key-encryption key that wrapped it.
///
/// # Errors
/// Returns `not-ready` if this node does not have the key-encryption key.
pub fn open(keys: &Keys, group: GroupId, wrapped: &WrappedV1) -> Result<[u8; 32], Problem> {
    let ring_key = keys.ring_keys.get(group, wrapped.ring).ok_or_else(lacking)?;
    let broken = || {
        Problem::new(
            Code::Internal,
            "cannot encrypt the audit record: the stored key for the record's agent or person cannot be decrypted",
        )
    };
    unwrap_subject(&ring_key, &wrapped.bytes).ok_or_else(broken)
}

fn lacking() -> Problem {
    Problem::new(
        Code::NotReady,
        "cannot encrypt the audit record: this node does not have the partition's \
        key-encryption key yet; try again",
    )
    .retry_after_ms(200)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(number: u8) -> SubjectId {
        SubjectId { tenant: KeyedId([1; 16]), subject: KeyedId([number; 16]) }
    }

    fn key(byte: u8) -> CachedKey {
        CachedKey { generation: 0, wrapped: WrappedV1 { ring: 1, bytes: [byte; 60] }, key: [byte; 32] }
    }

    fn with_subjects(count: u8) -> BodyEncryptor {
        let mut encryptor = BodyEncryptor { ring: Some(1), ..BodyEncryptor::default() };
        (0..count).for_each(|number| encryptor.remember(subject(number), key(number)));
        encryptor.extracted.insert((subject(0), None), Box::new(BodyKeys::new(&[0; 32], None)));
        encryptor
    }

    #[test]
    fn replacing_a_key_discards_the_keys_that_were_extracted_from_it() {
        let mut encryptor = with_subjects(1);
        encryptor.remember(subject(0), key(0));
        assert_eq!(encryptor.extracted.len(), 1);

        encryptor.remember(subject(0), key(9));
        assert!(encryptor.extracted.is_empty());
    }

    #[test]
    fn a_large_cache_is_emptied_by_a_key_rotation_or_by_many_actors() {
        for (ring, actors, expected) in [(1, 1, (100, 1)), (2, 1, (0, 0)), (1, FEW_ACTORS_MAX + 1, (0, 0))] {
            let mut encryptor = with_subjects(100);
            encryptor.evict(Some(ring), || actors);
            assert_eq!((encryptor.known.len(), encryptor.extracted.len()), expected);
        }
    }
}
