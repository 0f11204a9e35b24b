//! Converts limits and holds to *control updates*, the form in which partitions apply configuration
//! changes. A control update contains no names. It uses keyed ids (HMACs of names) and limit
//! numbers instead.

use std::collections::BTreeSet;

use nethical_audit::keys::TenantKeys;
use nethical_ledger::hold::region_id;
use nethical_protocol::action::money;
use nethical_protocol::control::{HoldFact, HoldScope, HoldSpec, LimitFact, LimitSpec};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};

use super::tools;

/// A tenant's keyed id, and the keys that derive keyed ids from names within the tenant.
pub(super) type KeyedTenant<'a> = (KeyedId, &'a TenantKeys);

/// Returns the control update for a limit. For a limit on all tenants, `tenant` is `None` and the
/// update contains no keyed ids.
pub(super) fn limit_fact(number: LimitNumber, spec: &LimitSpec, tenant: Option<KeyedTenant<'_>>) -> LimitFact {
    let named = |purpose: &str, name: &String| tenant.map_or(KeyedId::NONE, |(_, keys)| keys.keyed_id(purpose, name));
    let except: BTreeSet<KeyedId> = spec.except.iter().map(|agent| named("agent", agent)).collect();
    LimitFact {
        number,
        tenant: tenant.map_or(KeyedId::NONE, |(tenant, _)| tenant),
        owner: spec.owner,
        unit: named("unit", &spec.unit),
        is_money: money::is_money(&spec.unit),
        kind: spec.kind,
        key: spec.key.clone(),
        mode: spec.mode,
        overrun: spec.overrun,
        reserve: spec.reserve,
        agent: named("agent", &spec.agent),
        tools: tenant.map(|(_, keys)| tools::fact_of(keys, spec)).unwrap_or_default(),
        cohort: named("cohort", &spec.cohort),
        except: except.into_iter().collect(),
        offsets: spec.offsets.clone(),
    }
}

/// Returns the control update for a hold on more than one agent. `tenant` is the tenant in the
/// hold's scope. Returns `None` if the scope is a single agent or names a tenant that does not
/// exist.
pub(super) fn hold_fact(
    id: ControlRevision,
    spec: &HoldSpec,
    until_ns: u64,
    tenant: Option<KeyedTenant<'_>>,
) -> Option<HoldFact> {
    let none = KeyedId::NONE;
    let all = HoldFact {
        id,
        tenant: tenant.map_or(none, |(tenant, _)| tenant),
        cohort: none,
        tool: none,
        has_pattern: false,
        effect: spec.effect,
        until_ns,
        session: none,
        user: none,
        region: none,
    };
    if spec.scope.tenant().is_some() && tenant.is_none() {
        return None;
    }
    let named = |purpose: &str, name: &String| tenant.map_or(none, |(_, keys)| keys.keyed_id(purpose, name));
    Some(match &spec.scope {
        HoldScope::Agent { .. } => return None,
        HoldScope::All | HoldScope::Tenant { .. } => all,
        HoldScope::Cohort { cohort, .. } => HoldFact { cohort: named("cohort", cohort), ..all },
        HoldScope::Session { session, .. } => HoldFact { session: named("session", session), ..all },
        HoldScope::User { user, .. } => HoldFact { user: named("user", user), ..all },
        HoldScope::Region { region, .. } => HoldFact { region: region_id(region), ..all },
        HoldScope::Tool { tool, .. } => {
            let id = tenant.map_or(none, |(_, keys)| tools::id_of(keys, tool));
            HoldFact { tool: id, has_pattern: tools::is_pattern(tool), ..all }
        }
    })
}
