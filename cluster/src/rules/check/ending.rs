//! Validates the deletion of a tenant and produces the events that remove its configuration.

use nethical_protocol::control::{EVERY_TENANT, HoldSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::settings::quarantine::QuarantineSpec;

use super::holds;
use crate::rules::ended::{TenantDeletedV1, TenantErasedV1};
use crate::rules::{ControlState, EventV1, check_length, existing_tenant, invalid, legal_holds};

/// Fails if the tenant name belongs to a deleted tenant or is the wildcard for all tenants.
pub(super) fn check_name_is_free(state: &ControlState, tenant: &str) -> Result<(), Problem> {
    match state.ended().get(tenant) {
        Some(_) => Err(invalid(format!("tenant {tenant:?} was deleted, and its name cannot be reused"))),
        None if tenant == EVERY_TENANT => Err(invalid(format!(
            "the tenant name {tenant:?} is reserved: it means all \
            tenants"
        ))),
        None => Ok(()),
    }
}

/// Returns the event that deletes a tenant, or `None` if the tenant is already deleted.
pub(in crate::rules) fn end(state: &ControlState, asked: &TenantDeletedV1) -> Result<Option<EventV1>, Problem> {
    check_length("the reason", &asked.reason)?;
    if state.ended().get(&asked.tenant).is_some() {
        return Ok(None);
    }
    let tenant = existing_tenant(state, &asked.tenant)?;
    legal_holds::check_end(state, &asked.tenant)?;
    let homes = tenant.spec.homes().into_iter().map(str::to_owned).collect();
    Ok(Some(EventV1::TenantEnded(TenantDeletedV1 { at_ns: state.now_ns(), homes, ..asked.clone() })))
}

/// Returns the event that erases another batch of a deleted tenant's agents, or `None` if the last
/// batch has already been recorded.
pub(in crate::rules) fn erase(state: &ControlState, part: &TenantErasedV1) -> Result<Option<EventV1>, Problem> {
    match state.ended().get(&part.tenant) {
        None => Err(invalid(format!("tenant {:?} has not been deleted", part.tenant))),
        Some(ending) if ending.last.is_some() => Ok(None),
        Some(_) => Ok(Some(EventV1::TenantErased(part.clone()))),
    }
}

/// Returns the events that remove a deleted tenant's limits, holds, credentials and quarantine
/// rules.
pub(in crate::rules) fn cleanup_events(state: &ControlState, tenant: &str) -> Vec<EventV1> {
    let limits = state.limits_of(tenant).map(|(number, spec)| EventV1::LimitRemoved {
        number,
        tenant: tenant.to_owned(),
        id: spec.id.clone(),
    });
    let is_own = |spec: &HoldSpec| spec.scope.tenant() == Some(tenant);
    let holds = holds(state).into_iter().filter(|(_, held)| is_own(&held.spec));
    let holds = holds.map(|(id, _)| EventV1::HoldLifted { id, approver: String::new(), tenant: tenant.to_owned() });
    let credentials = state.credentials().of_tenant(tenant);
    let credentials =
        credentials.map(|credential| EventV1::CredentialRevoked { id: credential.id.clone(), cause: None });
    let rules = EventV1::Quarantine(QuarantineSpec { tenant: tenant.to_owned(), rules: Vec::new() });
    limits.chain(holds).chain(credentials).chain([rules]).collect()
}

#[cfg(test)]
mod tests;
