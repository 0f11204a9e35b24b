//! Legal holds in the control group: records them and checks erasures against them.
//!
//! The order of the control group's log decides between an erasure and a hold. Data erased before a
//! hold stays erased. During a hold, nothing is erased that it may cover.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::LEGAL_HOLDS_ACTIVE_MAX;
use nethical_protocol::settings::retention::LegalScope;

use super::{ControlState, ErasureV1, EventV1, RevisedEventV1, check_length, check_tenant, invalid};

/// A legal hold as recorded in the cluster. Contains no name of an agent or person.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LegalHoldV1 {
    /// Tenant of the records.
    pub tenant: String,
    /// Covered part of the tenant's records, as keyed ids.
    pub scope: LegalScope,
    /// Start of the covered log time, inclusive.
    pub from_ns: u64,
    /// End of the covered log time, exclusive. 0 means no end.
    pub to_ns: u64,
    /// Reason for the hold.
    pub reason: String,
    /// Name of the person who requested it, as given.
    pub by: String,
    /// Time of the request by the control leader's wall clock, in nanoseconds since 1970.
    pub at_ns: u64,
}

impl LegalHoldV1 {
    /// True if both holds cover the same with the same reason and person.
    pub fn is_same(&self, other: &Self) -> bool {
        *self == Self { at_ns: self.at_ns, ..other.clone() }
    }

    /// True if the erasure could remove records covered by this hold. An agent's records may
    /// concern any person, and the control group does not know which.
    fn is_touched_by(&self, erasure: &ErasureV1) -> bool {
        let is_in_scope = match self.scope {
            LegalScope::Tenant => true,
            LegalScope::Agent(agent) => erasure.is_person || erasure.subject == agent,
            LegalScope::Person(person) => !erasure.is_person || erasure.subject == person,
        };
        self.tenant == erasure.tenant && is_in_scope
    }
}

/// End of a legal hold.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LegalHoldLiftedV1 {
    /// Revision that set the hold.
    pub id: ControlRevision,
    /// The hold, because compaction drops the event that set it.
    pub hold: LegalHoldV1,
    /// Name of the person who requested it, as given.
    pub by: String,
    /// Time of the request by the control leader's wall clock, in nanoseconds since 1970.
    pub at_ns: u64,
}

/// Legal holds by the revision that set them, with the revision that lifted them.
pub type LegalHolds = BTreeMap<ControlRevision, (LegalHoldV1, Option<(ControlRevision, LegalHoldLiftedV1)>)>;

/// Applies an event. Ignores events about other things.
pub(super) fn fold(holds: &mut LegalHolds, event: &RevisedEventV1) {
    if let EventV1::LegalHold(hold) = &event.event {
        holds.insert(event.revision, (hold.clone(), None));
    } else if let EventV1::LegalHoldLifted(lifted) = &event.event {
        holds.insert(lifted.id, (lifted.hold.clone(), Some((event.revision, lifted.clone()))));
    }
}

/// Forgets the holds that were lifted at or before the horizon, as compaction does.
pub(super) fn forget_lifted(holds: &mut Arc<LegalHolds>, horizon: ControlRevision) {
    let is_old = |end: &Option<(ControlRevision, _)>| end.as_ref().is_some_and(|(lifted, _)| *lifted <= horizon);
    if holds.values().any(|(_, end)| is_old(end)) {
        Arc::make_mut(holds).retain(|_, (_, end)| !is_old(end));
    }
}

fn all(state: &ControlState) -> LegalHolds {
    let mut holds = LegalHolds::new();
    state.events().iter().for_each(|event| fold(&mut holds, event));
    holds
}

pub(super) fn set(state: &ControlState, asked: &LegalHoldV1) -> Result<Option<EventV1>, Problem> {
    let held = all(state);
    let standing = held.values().filter(|(_, end)| end.is_none());
    if standing.clone().any(|(hold, _)| hold.is_same(asked)) {
        return Ok(None);
    }
    if standing.count() >= LEGAL_HOLDS_ACTIVE_MAX {
        return Err(invalid(format!("{LEGAL_HOLDS_ACTIVE_MAX} legal holds stand; lift one that nobody needs first")));
    }
    check_tenant(state, &asked.tenant)?;
    Ok(Some(EventV1::LegalHold(LegalHoldV1 { at_ns: state.now_ns(), ..asked.clone() })))
}

pub(super) fn lift(state: &ControlState, id: ControlRevision, by: &str) -> Result<Option<EventV1>, Problem> {
    check_length("by", by)?;
    match all(state).get(&id) {
        None => Err(Problem::new(Code::NotFound, format!("there is no legal hold {id}"))),
        Some((_, Some(_))) => Ok(None),
        Some((hold, None)) => {
            let lifted = LegalHoldLiftedV1 { id, hold: hold.clone(), by: by.to_owned(), at_ns: state.now_ns() };
            Ok(Some(EventV1::LegalHoldLifted(lifted)))
        }
    }
}

/// Refuses an erasure that an active hold forbids. Names the oldest such hold.
pub(super) fn check_erasure(state: &ControlState, erasure: &ErasureV1) -> Result<(), Problem> {
    let held = all(state);
    let Some((id, (hold, _))) = held.iter().find(|(_, (hold, end))| end.is_none() && hold.is_touched_by(erasure))
    else {
        return Ok(());
    };
    let why = match hold.reason.as_str() {
        "" => String::new(),
        reason => format!(" ({reason})"),
    };
    let what = format!("legal hold {id} on {} of tenant {} stands{why}", words(hold.scope), hold.tenant);
    let next = format!("nothing that it may cover is erased before `nethical audit legal-hold lift {id}`");
    Err(Problem::new(Code::LegalHold, format!("{what}; {next}")))
}

/// Refuses the end of a tenant while a hold on any of its records stands.
pub(super) fn check_end(state: &ControlState, tenant: &str) -> Result<(), Problem> {
    let held = all(state);
    let mut standing = held.iter().filter(|(_, (hold, end))| end.is_none() && hold.tenant == tenant);
    let Some((id, (hold, _))) = standing.next() else { return Ok(()) };
    let what = format!("legal hold {id} on {} of tenant {tenant} stands", words(hold.scope));
    let next = format!("the tenant cannot be deleted before `nethical audit legal-hold lift {id}`");
    Err(Problem::new(Code::LegalHold, format!("{what}; {next}")))
}

fn words(scope: LegalScope) -> String {
    match scope {
        LegalScope::Tenant => "everything".to_owned(),
        LegalScope::Agent(id) => format!("agent {id}"),
        LegalScope::Person(id) => format!("person {id}"),
    }
}

#[cfg(test)]
#[path = "legal_holds_tests.rs"]
mod tests;
