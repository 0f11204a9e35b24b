//! Validates requested changes against the current control state. Validation is deterministic, so
//! every replica reaches the same result.

use std::collections::{BTreeMap, BTreeSet};

use nethical_analysis::detect;
use nethical_analysis::names::with_server;
use nethical_policy::is_zone;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::control::{Author, HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::{HOLDS_MAX, TENANTS_MAX, TOOL_PATTERNS_MAX};

use super::{ControlState, EventV1, check_name, check_tenant, invalid};
use crate::rules::authors::Item;
use crate::rules::holds::HeldScope;
use crate::rules::tools::{TOOL_ALIASES_MAX, alias_target, is_pattern};
use crate::rules::{home_users, homes, tools};

pub(super) mod ending;
pub(super) mod limit;

/// Returns the active holds, keyed by the revision that placed them.
fn holds(state: &ControlState) -> BTreeMap<ControlRevision, &HeldScope> {
    state.holds(state.now_ns()).collect()
}

/// Fails if adding the `new` tool patterns would exceed the tenant's maximum. The number is limited
/// because every new tool name is compared with each pattern.
fn check_patterns(state: &ControlState, tenant: &str, new: &BTreeSet<&str>) -> Result<(), Problem> {
    if new.is_empty() {
        return Ok(());
    }
    let holds = holds(state);
    let of_limits = state.limits_of(tenant).map(|(_, spec)| &**spec);
    let of_holds = holds.values().map(|held| &held.spec).filter(|spec| spec.scope.tenant() == Some(tenant));
    let all = of_limits.flat_map(tools::patterns_of).chain(of_holds.filter_map(tools::pattern_of));
    match all.chain(new.iter().copied()).collect::<BTreeSet<_>>().len() > TOOL_PATTERNS_MAX {
        true => Err(invalid(format!("a tenant's limits and holds can use at most {TOOL_PATTERNS_MAX} tool patterns"))),
        false => Ok(()),
    }
}

pub(super) fn put_tenant(
    state: &ControlState,
    spec: &TenantSpec,
    wrapped_key: &[u8],
) -> Result<Option<EventV1>, Problem> {
    check_name("the tenant's name", &spec.tenant)?;
    ending::check_name_is_free(state, &spec.tenant)?;
    let mut spec = spec.clone();
    if let Some(off) = &mut spec.detectors_off {
        check_detectors(off)?;
        off.sort();
        off.dedup();
    }
    check_time_zone(spec.time_zone.as_deref())?;
    spec.tool_aliases = spec.tool_aliases.as_ref().map(checked_aliases).transpose()?;
    spec.sla.map_or(Ok(()), |targets| targets.check())?;
    spec.retention.map_or(Ok(()), |retention| retention.check())?;
    spec.tier_ages.map_or(Ok(()), |ages| ages.check())?;
    let last = state.stored_tenant(&spec.tenant).map(|old| (&old.spec, &old.wrapped_key));
    home_users::check_new_homes(state, &spec)?;
    homes::merge(&mut spec, last.map(|(old, _)| old))?;
    match last {
        Some((old, _)) if old.placement != spec.placement => Err(invalid(format!(
            "tenant {} already exists, and its placement cannot be changed between `single` and `spread`",
            spec.tenant
        ))),
        Some((old, key)) => {
            // Settings that the request omits keep their values. The tenant's secret key must also
            // stay the same, so that previously encrypted data can still be decrypted.
            spec.storage_redaction = spec.storage_redaction.or(old.storage_redaction);
            spec.detectors_off = spec.detectors_off.or_else(|| old.detectors_off.clone());
            spec.sla = spec.sla.or(old.sla);
            spec.privacy_mode = spec.privacy_mode.or(old.privacy_mode);
            spec.mode = spec.mode.or(old.mode);
            spec.text_search = spec.text_search.or(old.text_search);
            spec.time_zone = spec.time_zone.or_else(|| old.time_zone.clone());
            spec.tool_aliases = spec.tool_aliases.or_else(|| old.tool_aliases.clone());
            let older = old.retention.unwrap_or_default();
            spec.retention = spec.retention.map(|retention| retention.or(older)).or(old.retention);
            let older = old.tier_ages.unwrap_or_default();
            spec.tier_ages = spec.tier_ages.map(|ages| ages.or(older)).or(old.tier_ages);
            spec.tier_ages.map_or(Ok(()), |ages| ages.check())?;
            Ok((spec != *old).then(|| EventV1::Tenant { spec, wrapped_key: key.clone() }))
        }
        None if state.tenant_count() >= TENANTS_MAX => {
            Err(invalid(format!("a cluster can have at most {TENANTS_MAX} tenants")))
        }
        None => Ok(Some(EventV1::Tenant { spec, wrapped_key: wrapped_key.to_vec() })),
    }
}

/// Validates tool aliases and returns them with canonical keys. Wildcard patterns, aliases of
/// aliases and duplicate aliases are rejected.
fn checked_aliases(asked: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Problem> {
    if asked.len() > TOOL_ALIASES_MAX {
        return Err(invalid(format!("a tenant can have at most {TOOL_ALIASES_MAX} tool aliases")));
    }
    let mut aliases = BTreeMap::new();
    for (alias, tool) in asked {
        check_name("an alias", alias).and(check_name("an alias's target", tool))?;
        if is_pattern(alias) || is_pattern(tool) || aliases.insert(with_server(alias), tool.clone()).is_some() {
            return Err(invalid(format!(
                "invalid tool alias {alias:?}: an alias must be unique, and neither the alias nor its target may \
                 contain `*`"
            )));
        }
    }
    match aliases.values().find(|tool| alias_target(&aliases, tool).is_some()) {
        Some(tool) => Err(invalid(format!("{tool:?} is itself an alias; use the name of the tool that it refers to"))),
        None => Ok(aliases),
    }
}

fn check_time_zone(name: Option<&str>) -> Result<(), Problem> {
    match name.filter(|name| !is_zone(name)) {
        Some(name) => {
            let name: String = name.chars().take(40).collect();
            Err(invalid(format!("there is no time zone {name:?}; use an IANA name such as Europe/Berlin")))
        }
        None => Ok(()),
    }
}

fn check_detectors(names: &[String]) -> Result<(), Problem> {
    let unknown = names.iter().find(|name| detect::number_of_text(name).is_none());
    let unknown_detector = |name: &String| {
        let known = detect::NAMES.join(", ");
        invalid(format!("there is no detector {:?}; use one of {known}", name.chars().take(40).collect::<String>()))
    };
    unknown.map_or(Ok(()), |name| Err(unknown_detector(name)))
}

/// Returns the name of the tenant that must exist for a hold with this scope to be valid. Returns
/// `None` for a cluster-wide or region hold that names no tenant. All other scopes require a
/// tenant, so a missing name is returned as an empty string, which matches no tenant.
pub fn required_tenant(scope: &HoldScope) -> Option<&str> {
    match scope {
        HoldScope::All | HoldScope::Region { .. } => scope.tenant(),
        _ => Some(scope.tenant().unwrap_or_default()),
    }
}

pub(super) fn place_hold(state: &ControlState, by: &Author, spec: &HoldSpec) -> Result<Option<EventV1>, Problem> {
    if matches!(spec.scope, HoldScope::Agent { .. }) {
        return Err(invalid("a hold on a single agent must be sent to that agent's partition"));
    }
    if let Some((what, name)) = spec.scope.target() {
        check_name(&format!("the {what}'s name"), name)?;
    }
    let tenant = required_tenant(&spec.scope);
    check_patterns(state, tenant.unwrap_or_default(), &tools::pattern_of(spec).into_iter().collect())?;
    spec.check_release()?;
    tenant.map_or(Ok(()), |tenant| check_tenant(state, tenant))?;
    let in_force = holds(state);
    let has_same_owner = |id: ControlRevision| state.authors().is_clusters(&Item::Hold(id)) == by.is_cluster_wide;
    if in_force.iter().any(|(id, held)| is_same(&held.spec, spec) && held.approved_by.is_empty() && has_same_owner(*id))
    {
        return Ok(None);
    }
    // The cluster has `HOLDS_MAX` slots for active holds. A tenant may add a hold only while it
    // occupies fewer slots than remain free. For example, a single tenant can fill at most half of
    // the slots. Partitions share their hold capacity by the same rule.
    //
    // Holds placed with cluster-wide credentials are counted separately, so a tenant that reaches
    // its maximum does not prevent an operator from placing a hold on it.
    let own = in_force.iter().filter(|(_, held)| held.spec.scope.tenant() == spec.scope.tenant());
    let own = own.filter(|(id, _)| has_same_owner(**id)).count();
    if own >= HOLDS_MAX.saturating_sub(in_force.len()) {
        return Err(invalid(format!(
            "too many active holds: credentials of your kind (tenant or cluster-wide) have already placed {own} for \
             this tenant; lift some of them first"
        )));
    }
    let until_ns = match spec.ttl_s {
        0 => 0,
        seconds => state.now_ns().saturating_add(seconds.saturating_mul(1_000_000_000)),
    };
    let spec =
        HoldSpec { approver: String::new(), allow_unmatched: false, authority: Default::default(), ..spec.clone() };
    Ok(Some(EventV1::Hold { spec, until_ns }))
}

pub(super) fn lift_hold(state: &ControlState, by: &Author, spec: &HoldSpec) -> Result<Option<EventV1>, Problem> {
    // One request lifts at most one hold. If a scope has several holds, the caller repeats the
    // request until it has no effect or no hold remains.
    let mut refused = None;
    let mut in_force = holds(state).into_iter().filter(|(_, held)| held.spec.scope == spec.scope).peekable();
    if in_force.peek().is_none() {
        return Err(Problem::new(Code::NotHeld, format!("{} is not held: it has no active hold to lift", spec.scope)));
    }
    for (id, held) in in_force {
        match release_event(state, by, id, held, spec) {
            Ok(None) => {}
            Ok(event) => return Ok(event),
            Err(problem) => refused = Some(problem),
        }
    }
    refused.map_or(Ok(None), Err)
}

/// Returns the event for one person's request to lift a hold. The event lifts the hold, or only
/// records the person's approval if more approvals are required. Returns `None` if this person has
/// already approved.
fn release_event(
    state: &ControlState,
    by: &Author,
    id: ControlRevision,
    held: &HeldScope,
    request: &HoldSpec,
) -> Result<Option<EventV1>, Problem> {
    let approver = request.approver.as_str();
    let names = &held.spec.approver_names;
    let is_cluster_wide = state.authors().is_clusters(&Item::Hold(id));
    if names.is_empty() && is_cluster_wide && !by.is_cluster_wide {
        return Err(forbidden(format!(
            "hold {id} was placed by a cluster-wide credential; lifting it also requires a cluster-wide credential"
        )));
    }
    let tenant = || held.spec.scope.tenant().unwrap_or_default().to_owned();
    let lifted = || Ok(Some(EventV1::HoldLifted { id, approver: approver.to_owned(), tenant: tenant() }));
    if !held.spec.is_guarded() {
        return lifted();
    }
    check_name("approver", approver)?;
    if !names.is_empty() && !names.iter().any(|name| name == approver) {
        return Err(invalid(format!("{approver:?} is not among the approvers of hold {id}")));
    }
    let keys_until = if is_cluster_wide { ControlRevision(0) } else { id };
    if !names.is_empty() && request.authority.minted_at > keys_until {
        return Err(forbidden(format!(
            "this API key cannot approve hold {id} as {approver:?}, because the tenant created the key and could have \
             given it any name; use an OIDC token, or a key that a cluster administrator created"
        )));
    }
    match held.approved_by.contains(approver) {
        true => Ok(None),
        false if held.approved_by.len() + 1 >= usize::from(held.spec.approvers) => lifted(),
        false => Ok(Some(EventV1::HoldVoiced { id, approver: approver.to_owned(), tenant: tenant() })),
    }
}

/// Returns `true` if neither hold expires and both have the same scope, effect and release
/// conditions.
fn is_same(held: &HoldSpec, spec: &HoldSpec) -> bool {
    let release = |spec: &HoldSpec| (spec.approvers.max(1), spec.approver_names.clone());
    let lasts = held.ttl_s == 0 && spec.ttl_s == 0;
    lasts && held.scope == spec.scope && held.effect == spec.effect && release(held) == release(spec)
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;
