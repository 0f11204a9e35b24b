//! Tenants that have ended, and the state of their erasures.
//!
//! A tenant ends in two steps. First nothing is decided for it any more, and nobody can read its
//! records. Then the control group's leader finds all agents that have records
//! ([`crate::tenants::deletion`]) and has their keys destroyed, like those of a single erased
//! agent. A name that has ended is never given again, because old records and proofs have it.

use std::collections::BTreeMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};

use super::{ControlState, EventV1, RevisedEventV1};

/// The end of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TenantDeletedV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Its keyed id. Its key will be forgotten.
    pub id: KeyedId,
    /// Reason, as given.
    pub reason: String,
    /// Time of the request by the control leader's wall clock, in nanoseconds since 1970.
    pub at_ns: u64,
    /// Names of the homes in which it may have records. The control group fills them in.
    pub homes: Vec<String>,
}

/// Agents of an ended tenant whose keys are to be destroyed.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TenantErasedV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Its keyed id.
    pub id: KeyedId,
    /// Keyed ids of the agents.
    pub agents: Vec<KeyedId>,
    /// True if all agents with records are known now.
    pub is_last: bool,
}

/// State of a tenant that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTenant {
    /// Revision that ended it.
    pub revision: ControlRevision,
    /// The end.
    pub event: TenantDeletedV1,
    /// Revision with the last of its agents. `None` while more may be found.
    pub last: Option<ControlRevision>,
}

/// Tenants that have ended, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeletedTenants(BTreeMap<String, DeletedTenant>);

impl DeletedTenants {
    pub(super) fn of(state: &ControlState) -> Self {
        let mut ended = Self::default();
        state.events().iter().for_each(|event| ended.fold(event));
        ended
    }

    /// Applies one more event.
    pub fn fold(&mut self, event: &RevisedEventV1) {
        let revision = event.revision;
        match &event.event {
            EventV1::TenantEnded(event) => {
                let ending = DeletedTenant { revision, event: event.clone(), last: None };
                self.0.insert(event.tenant.clone(), ending);
            }
            EventV1::TenantErased(part) => {
                if let Some(ending) = self.0.get_mut(&part.tenant) {
                    ending.last = part.is_last.then_some(revision);
                }
            }
            _ => {}
        }
    }

    /// The end of the tenant with this name.
    pub fn get(&self, tenant: &str) -> Option<&DeletedTenant> {
        self.0.get(tenant)
    }

    /// All ends in order of name.
    pub fn all(&self) -> impl Iterator<Item = &DeletedTenant> {
        self.0.values()
    }
}
