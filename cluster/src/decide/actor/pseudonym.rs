//! Pseudonyms that stand for a person in `context.data_subject` or `context.user`.
//!
//! An observation inherits the person of the decision whose result it reports. The name cannot be
//! copied from that decision's record, where it may be redacted. The node passes the person's keyed
//! id instead. A MAC prevents a client from making up an id, such as that of another agent, whose
//! erasure would then destroy the record without regard to legal holds.

use hex::FromHex;

use nethical_protocol::ids::KeyedId;

use crate::control::state::view::Tenant;

const PREFIX: &str = "pseudonym:";

/// Returns the pseudonym of the person with this keyed id.
pub fn encode(tenant: &Tenant, person: KeyedId) -> String {
    let id = hex::encode(person.0);
    format!("{PREFIX}{id}:{}", tenant.keys.keyed_id("pseudonym", &id))
}

/// Returns the keyed id in a pseudonym, or `None` if `text` is not a pseudonym of this tenant.
pub fn decode(tenant: &Tenant, text: &str) -> Option<KeyedId> {
    let (id, _) = text.strip_prefix(PREFIX)?.split_once(':')?;
    let person = KeyedId(<[u8; 16]>::from_hex(id).ok()?);
    if encode(tenant, person) != text {
        return None;
    }
    Some(person)
}

/// Returns the keyed id of a user, given a name or a pseudonym.
pub fn user_id(tenant: &Tenant, user: &str) -> KeyedId {
    keyed_id(tenant, "user", user)
}

/// Returns the keyed id of a name for `purpose`, or the id in a pseudonym.
pub fn keyed_id(tenant: &Tenant, purpose: &str, name: &str) -> KeyedId {
    decode(tenant, name).unwrap_or_else(|| tenant.keys.keyed_id(purpose, name))
}
