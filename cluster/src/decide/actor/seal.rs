//! Encrypts bodies with the keys of their subjects: the agent, and the person whom the action
//! concerns.
//!
//! A subject's first key follows from a seed of the group. A subject that was erased and acts again
//! gets a new key. The command that carries the encrypted body also carries this key, itself
//! encrypted. Apply stores the key, or reports the command as stale if another command was faster.
//! Only a group's leader encrypts, with keys from the group's own state and its own key-encryption
//! keys. Decryption for readers is in [`crate::audit::reader::open_body`].

use std::collections::BTreeMap;

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::keys::BodyKeys;
use nethical_audit::keys::subject::{descend, unwrap_subject, wrap_subject};
use nethical_ledger::command::ActorKeys;
use nethical_ledger::ledger::{person_id, subject_id};
use nethical_ledger::subject::{BodyEncryptionV1, KeyUseV1, SubjectId, WrappedSecret, WrappedV1};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId};

use crate::decide::actor::term::LeaderState;
use crate::decide::keys::Keys;

/// Maximum number of keys that one actor remembers.
const REMEMBERED_MAX: usize = 32;

/// Recently used subject keys in the clear. The replicated state takes precedence over them.
#[derive(Default)]
pub struct BodyEncryptor {
    known: BTreeMap<SubjectId, CachedKey>,
}

struct CachedKey {
    generation: u32,
    /// The key, or the seed from which it follows.
    wrapped: WrappedV1,
    key: [u8; 32],
}

/// An encrypted body with the data for its command.
pub struct EncryptedBody {
    /// Bytes to store.
    pub bytes: Vec<u8>,
    /// Commitment to these bytes.
    pub commitment: [u8; 32],
    /// Keys used, for the command's header.
    pub sealing: BodyEncryptionV1,
}

impl BodyEncryptor {
    /// Encrypts a body for an agent, and for a person if one is named.
    ///
    /// # Errors
    /// `not-ready` if the group's key-encryption key is not on this node yet.
    pub fn seal(
        &mut self,
        leader_state: &LeaderState,
        actor: &ActorKeys,
        person: Option<KeyedId>,
        plaintext: &[u8],
    ) -> Result<EncryptedBody, Problem> {
        let (agent_key, agent) = self.key_of(leader_state, subject_id(actor))?;
        let of_person = |person| self.key_of(leader_state, person_id(actor, person));
        let person = person.map(of_person).transpose()?.zip(person).map(|(key, person)| (person, key));
        let keys = BodyKeys::new(&agent_key, person.as_ref().map(|(_, (key, _))| key));
        let about = person.as_ref().map(|(person, (_, used))| (*person, used.generation));
        let sealed_for = BodyKeyIds { generation: agent.generation, person: about };
        let (bytes, commitment) = body::seal(&keys, sealed_for, &leader_state.context().keys.command_id(), plaintext);
        let sealing = BodyEncryptionV1 { agent, person: person.map(|(person, (_, used))| Box::new((person, used))) };
        Ok(EncryptedBody { bytes, commitment, sealing })
    }

    /// Key of a subject, and its description for the command.
    fn key_of(&mut self, leader_state: &LeaderState, id: SubjectId) -> Result<([u8; 32], KeyUseV1), Problem> {
        let (generation, held, ring) = {
            let machine = leader_state.machine().lock();
            let subjects = machine.ledger.subjects();
            let (generation, held) = subjects.key(&id);
            (generation, held, subjects.ring())
        };
        if self.known.get(&id).is_some_and(|known| known.generation != generation) {
            // The subject was erased meanwhile.
            self.known.remove(&id);
        }
        let known = self.known.get(&id);
        if let Some(held) = held {
            let key = known.filter(|known| known.wrapped == held.wrapped).map(|known| known.key);
            let key = key.map_or_else(|| open_held(&leader_state.context().keys, leader_state.group(), &held), Ok)?;
            self.remember(id, CachedKey { generation, wrapped: held.wrapped, key });
            return Ok((key, KeyUseV1 { generation, fresh: None }));
        }
        let ring = ring.ok_or_else(|| {
            Problem::new(Code::NotReady, "the partition has no key-encryption key yet").retry_after_ms(200)
        })?;
        // Reuses a new key from an earlier command that is still under way, so that both commands
        // match.
        if let Some(known) = known.filter(|known| known.wrapped.ring == ring) {
            return Ok((known.key, KeyUseV1 { generation, fresh: Some(Box::new(known.wrapped)) }));
        }
        let known = fresh(&leader_state.context().keys, leader_state.group(), ring, generation)?;
        let key_use = (known.key, KeyUseV1 { generation, fresh: Some(Box::new(known.wrapped)) });
        self.remember(id, known);
        Ok(key_use)
    }

    fn remember(&mut self, id: SubjectId, known: CachedKey) {
        if self.known.len() >= REMEMBERED_MAX && !self.known.contains_key(&id) {
            self.known.clear();
        }
        self.known.insert(id, known);
    }
}

/// Creates a key and encrypts it under a key-encryption key of this node.
fn fresh(keys: &Keys, group: GroupId, ring: u64, generation: u32) -> Result<CachedKey, Problem> {
    let mut key = [0; 32];
    keys.env.scope.fill(&mut key);
    Ok(CachedKey { generation, wrapped: wrap(keys, group, ring, &key)?, key })
}

/// Encrypts a secret under a key-encryption key of this node.
///
/// # Errors
/// `not-ready` if the key-encryption key is not on this node.
pub fn wrap(keys: &Keys, group: GroupId, ring: u64, secret: &[u8; 32]) -> Result<WrappedV1, Problem> {
    let ring_key = keys.ring_keys.get(group, ring).ok_or_else(lacking)?;
    let mut nonce = [0; 12];
    keys.env.scope.fill(&mut nonce);
    Ok(WrappedV1 { ring, bytes: wrap_subject(&ring_key, nonce, secret) })
}

/// Decrypts a subject's key, or computes it from the decrypted seed.
///
/// # Errors
/// `not-ready` if the key-encryption key is not on this node.
pub fn open_held(keys: &Keys, group: GroupId, held: &WrappedSecret) -> Result<[u8; 32], Problem> {
    Ok(descend(open(keys, group, &held.wrapped)?, held.path_bits()))
}

/// Decrypts a secret with a key-encryption key of this node.
///
/// # Errors
/// `not-ready` if the key-encryption key is not on this node.
pub fn open(keys: &Keys, group: GroupId, wrapped: &WrappedV1) -> Result<[u8; 32], Problem> {
    let ring_key = keys.ring_keys.get(group, wrapped.ring).ok_or_else(lacking)?;
    let broken = || Problem::new(Code::Internal, "a subject's key does not open under its key-encryption key");
    unwrap_subject(&ring_key, &wrapped.bytes).ok_or_else(broken)
}

fn lacking() -> Problem {
    Problem::new(Code::NotReady, "the partition's key-encryption key is on its way to this node").retry_after_ms(200)
}
