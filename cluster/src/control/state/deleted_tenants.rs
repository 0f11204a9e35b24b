//! Deleted tenants and the progress of their erasure.
//!
//! A tenant is deleted in two steps. First, the partitions stop deciding the tenant's actions and destroy
//! the key that encrypts its audit records. Then the control group removes the key of the tenant's
//! pseudonyms (see [`crate::governance::tenants::deletion`]). A deleted tenant's name can never be reused,
//! because old records and proofs refer to it.

use nethical_protocol::ids::{ControlRevision, KeyedId};

use super::table::Table;
use super::{EventV1, RevisionedEventV1};

/// The deletion of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TenantDeletedV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Keyed id of the tenant. It is stored here because the key needed to compute it will be
    /// destroyed.
    pub id: KeyedId,
    /// The reason supplied in the request.
    pub reason: String,
    /// Time of the request, in nanoseconds since the Unix epoch on the control group leader's wall
    /// clock.
    pub at_ns: u64,
    /// Names of the homes that may store the tenant's records. The control group sets this field.
    pub homes: Vec<String>,
}

/// The removal of the key of a deleted tenant's pseudonyms.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TenantErasedV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Keyed id of the tenant.
    pub id: KeyedId,
}

/// The state of a deleted tenant.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeletedTenant {
    /// Revision that deleted the tenant.
    pub revision: ControlRevision,
    /// The deletion event.
    pub event: TenantDeletedV1,
    /// Revision that removed the key of the tenant's pseudonyms, or `None` if it still exists.
    pub erased_revision: Option<ControlRevision>,
}

/// The deleted tenants, keyed by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeletedTenants(Table<String, DeletedTenant>);

impl DeletedTenants {
    /// Applies an event to the set of deleted tenants. Unrelated events are ignored.
    pub fn apply_event(&mut self, event: &RevisionedEventV1) {
        let revision = event.revision;
        match &event.event {
            EventV1::TenantDeleted(event) => {
                let deleted = DeletedTenant { revision, event: event.clone(), erased_revision: None };
                self.0.insert(event.tenant.clone(), deleted);
            }
            EventV1::TenantErased(erased) => {
                if let Some(deleted) = self.0.get_mut(&erased.tenant) {
                    deleted.erased_revision = Some(revision);
                }
            }
            _ => {}
        }
    }

    /// Returns the deleted tenant with this name.
    pub fn get(&self, tenant: &str) -> Option<&DeletedTenant> {
        self.0.get(tenant)
    }

    /// Returns all deleted tenants, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = &DeletedTenant> {
        self.0.values()
    }
}
