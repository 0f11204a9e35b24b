//! Always-allow grants in the control state.
//!
//! Every node stores the control state, and it cannot be erased. A grant therefore contains only
//! keyed digests of what it covers. The paths and names are in the audit record of its approval.

use std::sync::Arc;

use nethical_protocol::error::Problem;
use nethical_protocol::ids::{ControlRevision, DecisionId, KeyedId};
use nethical_protocol::limits::{GRANT_TARGETS_MAX, GRANT_TTL_S_MAX, GRANTS_PER_TENANT_MAX};

use super::table::{Index, Table, Tombstones};
use super::{ControlState, EventV1, RevisedEventV1, check_tenant, invalid};
use crate::runtime::problem::not_found;

#[cfg(test)]
mod tests;

/// An always-allow grant. Its id is the revision that created it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GrantV1 {
    /// The tenant that the grant belongs to.
    pub tenant: String,
    /// The approval from which the grant was created.
    pub approval: DecisionId,
    /// Sorted keyed digests, each for a project, a danger and an object.
    pub targets: Vec<KeyedId>,
    /// Name of the person who created the grant.
    pub approver: String,
    /// The reason that the person gave, encrypted with the keys of the approval's audit record so
    /// that it is erased with that record. It is empty if no reason was given.
    #[serde(with = "nethical_protocol::binary::byte_string")]
    pub reason: Vec<u8>,
    /// Log time at which the grant expires, in nanoseconds. It is set when the command is applied.
    pub until_ns: u64,
}

/// The grants that have not been removed. Some may have expired.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Grants {
    by_id: Table<ControlRevision, Arc<GrantV1>>,
    by_tenant: Index<ControlRevision>,
    /// The tenant of each recently removed grant, and whether a new grant replaced it.
    pub(super) removed: Tombstones<ControlRevision, (String, bool)>,
}

impl Grants {
    /// Applies an event to the grants. Unrelated events are ignored.
    pub(super) fn fold(&mut self, event: &RevisedEventV1) {
        if let EventV1::Grant(grant) = &event.event {
            self.by_id.insert(event.revision, Arc::new(grant.clone()));
            self.by_tenant.insert_in(&grant.tenant, event.revision, ());
        } else if let EventV1::GrantRemoved { id, tenant, is_replaced } = &event.event {
            self.by_id.remove(id);
            self.by_tenant.remove_in(tenant, id);
            self.removed.insert(event.revision, *id, (tenant.clone(), *is_replaced));
        }
    }

    fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = (ControlRevision, &Arc<GrantV1>)> {
        self.by_tenant.iter_in(tenant).filter_map(|(id, _)| Some((*id, self.by_id.get(id)?)))
    }

    /// Returns the grants of a tenant, or of all tenants, ordered by id.
    pub fn list(&self, tenant: Option<&str>) -> Vec<(ControlRevision, Arc<GrantV1>)> {
        match tenant {
            Some(tenant) => self.of_tenant(tenant).map(|(id, grant)| (id, grant.clone())).collect(),
            None => self.by_id.iter().map(|(id, grant)| (*id, grant.clone())).collect(),
        }
    }

    /// Returns the grant with this id.
    pub fn get(&self, id: ControlRevision) -> Option<Arc<GrantV1>> {
        self.by_id.get(&id).cloned()
    }

    /// Returns the id and expiry time of the grant that covers `target` for the longest time.
    pub fn covering(&self, tenant: &str, target: KeyedId) -> Option<(ControlRevision, u64)> {
        let grants = self.of_tenant(tenant).filter(|(_, grant)| grant.targets.contains(&target));
        grants.map(|(id, grant)| (id, grant.until_ns)).max_by_key(|(_, until_ns)| *until_ns)
    }
}

/// Returns the event that creates a grant with a lifetime of `ttl_s` seconds, or `None` if an
/// unexpired grant was already created from the same approval.
pub(super) fn put(state: &ControlState, asked: &GrantV1, ttl_s: u64) -> Result<Option<EventV1>, Problem> {
    check_tenant(state, &asked.tenant)?;
    if !(1..=GRANT_TTL_S_MAX).contains(&ttl_s) || !(1..=GRANT_TARGETS_MAX).contains(&asked.targets.len()) {
        return Err(invalid(format!(
            "a grant must last 1 to {GRANT_TTL_S_MAX} seconds and cover 1 to {GRANT_TARGETS_MAX} objects"
        )));
    }
    let known = state.grants().list(Some(&asked.tenant));
    let is_repeat = |old: &GrantV1| old.approval == asked.approval && old.targets == asked.targets;
    if known.iter().any(|(_, old)| is_repeat(old) && old.until_ns > state.now_ns()) {
        return Ok(None);
    }
    if known.iter().filter(|(_, old)| !is_superseded(state, old, asked)).count() >= GRANTS_PER_TENANT_MAX {
        return Err(invalid(format!(
            "a tenant can have at most {GRANTS_PER_TENANT_MAX} grants; revoke one with `nethical approval revoke`"
        )));
    }
    let until_ns = state.now_ns().saturating_add(ttl_s * 1_000_000_000);
    Ok(Some(EventV1::Grant(GrantV1 { until_ns, ..asked.clone() })))
}

/// Returns the event that revokes a grant, or `None` if it was already removed. If `tenant` is set,
/// the grants of other tenants are not found. Fails for a replaced grant, because its replacement
/// may still allow the same actions.
pub(super) fn revoke(
    state: &ControlState,
    id: ControlRevision,
    tenant: Option<&str>,
) -> Result<Option<EventV1>, Problem> {
    let is_visible = |owner: &str| tenant.is_none_or(|tenant| tenant == owner);
    if let Some(grant) = state.grants().get(id).filter(|grant| is_visible(&grant.tenant)) {
        return Ok(Some(removal(id, &grant, false)));
    }
    match state.grants().removed.get(&id).filter(|(owner, _)| is_visible(owner)) {
        Some((_, true)) => Err(invalid(format!(
            "grant {id} was replaced by a newer grant with the same scope; run `nethical approval grants` to find it"
        ))),
        Some((_, false)) => Ok(None),
        None => Err(not_found("grant", id)),
    }
}

/// Returns the events that remove the tenant's expired grants, and the grant that `new` replaces.
pub(super) fn superseded(state: &ControlState, new: &GrantV1) -> Vec<EventV1> {
    let known = state.grants().list(Some(&new.tenant));
    let ended = known.iter().filter(|(_, old)| is_superseded(state, old, new));
    ended.map(|(id, old)| removal(*id, old, old.targets == new.targets)).collect()
}

/// Returns the events that remove all grants of a tenant, or of all tenants.
pub(super) fn cleanup_events(state: &ControlState, tenant: Option<&str>) -> Vec<EventV1> {
    state.grants().list(tenant).iter().map(|(id, grant)| removal(*id, grant, false)).collect()
}

fn is_superseded(state: &ControlState, old: &GrantV1, new: &GrantV1) -> bool {
    old.until_ns <= state.now_ns() || old.targets == new.targets
}

fn removal(id: ControlRevision, grant: &GrantV1, is_replaced: bool) -> EventV1 {
    EventV1::GrantRemoved { id, tenant: grant.tenant.clone(), is_replaced }
}
