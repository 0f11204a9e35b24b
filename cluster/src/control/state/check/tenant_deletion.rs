//! Validates the deletion of a tenant and produces the events that remove its configuration.

use nethical_protocol::control::{ALL_TENANTS, HoldSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::settings::quarantine::QuarantineSpec;

use super::active_holds;
use crate::control::state::deleted_tenants::{TenantDeletedV1, TenantErasedV1};
use crate::control::state::{ControlState, EventV1, check_length, existing_tenant, invalid, legal_holds};

/// Fails if the tenant name belongs to a deleted tenant or is the wildcard for all tenants.
pub(super) fn check_name_is_free(state: &ControlState, tenant: &str) -> Result<(), Problem> {
    match state.deleted_tenants().get(tenant) {
        Some(_) => Err(invalid(format!("tenant {tenant:?} was deleted, and its name cannot be reused"))),
        None if tenant == ALL_TENANTS => Err(invalid(format!(
            "the tenant name {tenant:?} is reserved: it means all \
            tenants"
        ))),
        None => Ok(()),
    }
}

/// Returns the event that deletes a tenant, or `None` if the tenant is already deleted.
pub(in crate::control::state) fn delete(
    state: &ControlState,
    requested: &TenantDeletedV1,
) -> Result<Option<EventV1>, Problem> {
    check_length("the reason", &requested.reason)?;
    if state.deleted_tenants().get(&requested.tenant).is_some() {
        return Ok(None);
    }
    let tenant = existing_tenant(state, &requested.tenant)?;
    legal_holds::check_tenant_deletion(state, &requested.tenant)?;
    let homes = tenant.spec.homes().into_iter().map(str::to_owned).collect();
    Ok(Some(EventV1::TenantDeleted(TenantDeletedV1 { at_ns: state.now_ns(), homes, ..requested.clone() })))
}

/// Returns the event that removes a deleted tenant's pseudonym key, or `None` if it is already removed.
pub(in crate::control::state) fn erase(
    state: &ControlState,
    erased: &TenantErasedV1,
) -> Result<Option<EventV1>, Problem> {
    match state.deleted_tenants().get(&erased.tenant) {
        None => Err(invalid(format!("tenant {:?} has not been deleted", erased.tenant))),
        Some(deleted) if deleted.erased_revision.is_some() => Ok(None),
        Some(_) => Ok(Some(EventV1::TenantErased(erased.clone()))),
    }
}

/// Returns the events that remove a deleted tenant's limits, holds, credentials and quarantine
/// rules.
pub(in crate::control::state) fn cleanup_events(state: &ControlState, tenant: &str) -> Vec<EventV1> {
    let limits = state.limits_of(tenant).map(|(number, spec)| EventV1::LimitRemoved {
        number,
        tenant: tenant.to_owned(),
        id: spec.id.clone(),
    });
    let is_in_tenant = |spec: &HoldSpec| spec.scope.tenant() == Some(tenant);
    let holds = active_holds(state).into_iter().filter(|(_, hold)| is_in_tenant(&hold.spec));
    let holds = holds.map(|(id, _)| EventV1::HoldLifted { id, approver: String::new(), tenant: tenant.to_owned() });
    let credentials = state.credentials().of_tenant(tenant);
    let credentials =
        credentials.map(|credential| EventV1::CredentialRevoked { id: credential.id.clone(), cause: None });
    let clear_quarantine_rules = EventV1::Quarantine(QuarantineSpec { tenant: tenant.to_owned(), rules: Vec::new() });
    limits.chain(holds).chain(credentials).chain([clear_quarantine_rules]).collect()
}

#[cfg(test)]
mod tests;
