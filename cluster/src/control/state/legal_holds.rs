//! Records legal holds in the control state and checks erasures against them.
//!
//! If an erasure and a legal hold race, their order in the control group's log decides the outcome.
//! Data that was erased before the hold stays erased. While a hold is active, any erasure that
//! could affect the covered records is refused.

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::settings::retention::LegalScope;
use nethical_protocol::tables::ControlTable;

use super::table::Table;
use super::{ControlState, ErasureV1, EventV1, RevisionedEventV1, check_length, check_tenant, invalid};

/// A legal hold, as stored in the control state. It does not contain the name of the covered agent
/// or person.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LegalHoldV1 {
    /// The tenant that owns the covered records.
    pub tenant: String,
    /// Which of the tenant's records are covered. Agents and people are identified by keyed id.
    pub scope: LegalScope,
    /// Start of the covered period, inclusive. It is in log time, the timestamps that leaders write
    /// into Raft entries.
    pub from_ns: u64,
    /// End of the covered period in log time, exclusive, or 0 if the period is open-ended.
    pub to_ns: u64,
    /// Reason for the hold.
    pub reason: String,
    /// Name of the person who set the hold, as supplied in the request.
    pub by: String,
    /// Time of the request, in nanoseconds since the Unix epoch on the control group leader's wall
    /// clock.
    pub at_ns: u64,
}

impl LegalHoldV1 {
    /// Returns `true` if both holds cover the same records and have the same reason and requester.
    pub fn is_same(&self, other: &Self) -> bool {
        *self == Self { at_ns: self.at_ns, ..other.clone() }
    }

    /// Returns `true` if the erasure could remove records that this hold, whose id is `id`, covers.
    /// The control group does not know which people an agent's records are about. A hold on an agent
    /// therefore conflicts with the erasure of a person, and a hold on a person with the erasure of
    /// an agent or another person, unless the erasure lists the hold as unrelated.
    pub fn blocks(&self, id: ControlRevision, erasure: &ErasureV1) -> bool {
        let is_in_scope = match (self.scope, erasure.is_person) {
            (LegalScope::Tenant, _) => true,
            (LegalScope::Agent(held_subject), false) => held_subject == erasure.subject,
            (LegalScope::Person(held_subject, _), true) if held_subject == erasure.subject => true,
            _ => !erasure.unrelated_holds.contains(&id),
        };
        self.tenant == erasure.tenant && is_in_scope
    }
}

/// The lifting of a legal hold.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LegalHoldLiftedV1 {
    /// Revision that set the hold.
    pub id: ControlRevision,
    /// The hold.
    pub hold: LegalHoldV1,
    /// Name of the person who lifted the hold, as supplied in the request.
    pub by: String,
    /// Time of the request, in nanoseconds since the Unix epoch on the control group leader's wall
    /// clock.
    pub at_ns: u64,
}

/// Legal holds, keyed by the revision that set them. The entry of a lifted hold also contains the
/// revision and the event that lifted it.
pub type LegalHolds = Table<ControlRevision, (LegalHoldV1, Option<(ControlRevision, LegalHoldLiftedV1)>)>;

/// Applies an event to the legal holds. Unrelated events are ignored.
pub(super) fn apply_event(holds: &mut LegalHolds, event: &RevisionedEventV1) {
    if let EventV1::LegalHold(hold) = &event.event {
        holds.insert(event.revision, (hold.clone(), None));
    } else if let EventV1::LegalHoldLifted(lifted) = &event.event {
        holds.insert(lifted.id, (lifted.hold.clone(), Some((event.revision, lifted.clone()))));
    }
}

/// Discards the holds that were lifted at or before revision `horizon`.
pub(super) fn remove_lifted(holds: &mut LegalHolds, horizon: ControlRevision) {
    let stale = holds.iter().filter(|(_, (_, lift))| lift.as_ref().is_some_and(|(lifted_at, _)| *lifted_at <= horizon));
    let ids: Vec<ControlRevision> = stale.map(|(id, _)| *id).collect();
    for id in ids {
        holds.remove(&id);
    }
}

/// Returns the event that sets a legal hold, or `None` if the same hold is already active.
pub(super) fn set(state: &ControlState, requested: &LegalHoldV1) -> Result<Option<EventV1>, Problem> {
    let active = || state.legal_holds().values().filter(|(_, lift)| lift.is_none());
    if active().any(|(hold, _)| hold.is_same(requested)) {
        return Ok(None);
    }
    if active().count() >= ControlTable::LegalHolds.capacity() {
        return Err(invalid(ControlTable::LegalHolds.full_message()));
    }
    check_tenant(state, &requested.tenant)?;
    Ok(Some(EventV1::LegalHold(LegalHoldV1 { at_ns: state.now_ns(), ..requested.clone() })))
}

/// Returns the event that lifts a legal hold, or `None` if it has already been lifted.
pub(super) fn lift(state: &ControlState, id: ControlRevision, by: &str) -> Result<Option<EventV1>, Problem> {
    check_length("by", by)?;
    match state.legal_holds().get(&id) {
        None => Err(Problem::new(Code::NotFound, format!("there is no legal hold {id}"))),
        Some((_, Some(_))) => Ok(None),
        Some((hold, None)) => {
            let lifted = LegalHoldLiftedV1 { id, hold: hold.clone(), by: by.to_owned(), at_ns: state.now_ns() };
            Ok(Some(EventV1::LegalHoldLifted(lifted)))
        }
    }
}

/// Fails if an active legal hold forbids the erasure. The error identifies the oldest such hold.
pub(super) fn check_erasure(state: &ControlState, erasure: &ErasureV1) -> Result<(), Problem> {
    let holds = state.legal_holds();
    let Some((id, (hold, _))) = holds.iter().find(|(id, (hold, lift))| lift.is_none() && hold.blocks(**id, erasure))
    else {
        return Ok(());
    };
    let reason_suffix = match hold.reason.as_str() {
        "" => String::new(),
        reason => format!(" ({reason})"),
    };
    let message =
        format!("legal hold {id} on {} of tenant {} is active{reason_suffix}", describe_scope(hold.scope), hold.tenant);
    let advice = format!("to erase records that it may cover, first run `nethical audit legal-hold lift {id}`");
    Err(Problem::new(Code::LegalHold, format!("{message}; {advice}")))
}

/// Fails if the tenant cannot be deleted because a legal hold on any of its records is active.
pub(super) fn check_tenant_deletion(state: &ControlState, tenant: &str) -> Result<(), Problem> {
    let holds = state.legal_holds();
    let mut active = holds.iter().filter(|(_, (hold, lift))| lift.is_none() && hold.tenant == tenant);
    let Some((id, (hold, _))) = active.next() else { return Ok(()) };
    let message = format!("legal hold {id} on {} of tenant {tenant} is active", describe_scope(hold.scope));
    let advice = format!("to delete the tenant, first run `nethical audit legal-hold lift {id}`");
    Err(Problem::new(Code::LegalHold, format!("{message}; {advice}")))
}

fn describe_scope(scope: LegalScope) -> String {
    match scope {
        LegalScope::Tenant => "all records".to_owned(),
        LegalScope::Agent(id) => format!("agent {id}"),
        LegalScope::Person(id, _) => format!("person {id}"),
    }
}

#[cfg(test)]
#[path = "legal_holds_tests.rs"]
mod tests;
