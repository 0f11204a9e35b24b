//! Looks up the keys that decrypt a stored body: the tenant's key, the agent's key, and the person's key
//! if the body concerns a person.

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::keys::BodyKeys;
use nethical_audit::leaf::LeafV1;
use nethical_ledger::subject::{SubjectId, WrappedSecret};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::KeyedId;

use crate::audit::reader::AuditReader;
use crate::decide::actor::encryption;
use crate::decide::replica::PartitionReplica;

/// Returns the keyed id of the person that a stored body concerns, even if the body was dropped.
pub(crate) fn person_of(stored: &[u8]) -> Option<KeyedId> {
    key_ids_of(stored)?.person.map(|(person, _)| person)
}

fn key_ids_of(stored: &[u8]) -> Option<BodyKeyIds> {
    body::key_ids(stored).or_else(|| body::decode_placeholder(stored)?.key_ids())
}

/// Returns the encrypted secrets from which the keys of the tenant, the agent and the person are derived.
/// Returns `None` if the data of the agent or the person was erased, or if the tenant was deleted.
fn wrapped_secrets(
    replica: &PartitionReplica,
    leaf: &LeafV1,
    key_ids: BodyKeyIds,
) -> Option<(WrappedSecret, WrappedSecret, Option<WrappedSecret>)> {
    let (_, tenant, agent) = leaf.event.slot_tenant_agent()?;
    let machine = replica.machine.lock();
    machine.ledger.tenant(tenant)?;
    let secret_of = |subject: KeyedId, generation: u32| {
        let (current, key) = machine.ledger.subjects().key(&SubjectId { tenant, subject });
        key.filter(|_| current == generation)
    };
    let tenant = secret_of(tenant, 0)?;
    let agent = secret_of(agent, key_ids.generation)?;
    match key_ids.person {
        None => Some((tenant, agent, None)),
        Some((person, generation)) => Some((tenant, agent, Some(secret_of(person, generation)?))),
    }
}

/// Returns `true` if all keys that decrypt a leaf's body still exist.
pub(crate) fn has_keys(replica: &PartitionReplica, leaf: &LeafV1, key_ids: BodyKeyIds) -> bool {
    wrapped_secrets(replica, leaf, key_ids).is_some()
}

/// Returns `true` if a stored body was encrypted with a key that has since been erased.
pub(crate) fn is_erased(replica: &PartitionReplica, leaf: &LeafV1, stored: &[u8]) -> bool {
    key_ids_of(stored).is_some_and(|key_ids| !has_keys(replica, leaf, key_ids))
}

/// Returns the keys that decrypt a leaf's body, or `None` if one of them was erased.
///
/// # Errors
/// Returns `not-ready` if this node does not have the group's key-encryption key.
pub(crate) fn keys_for(
    reader: &AuditReader,
    replica: &PartitionReplica,
    leaf: &LeafV1,
    key_ids: BodyKeyIds,
) -> Result<Option<BodyKeys>, Problem> {
    let Some((tenant, agent, person)) = wrapped_secrets(replica, leaf, key_ids) else { return Ok(None) };
    encryption::derive_body_keys(&reader.keys, replica.group.id(), &tenant, &agent, person.as_ref()).map(Some)
}
