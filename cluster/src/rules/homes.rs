//! Checks the homes of a tenant and of its agents. An agent's home never changes, because its
//! holds and counters are there.

use nethical_protocol::control::{Placement, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::topology::Topology;

use super::{ControlState, check_name, invalid, tenants};

/// Maximum number of a tenant's rules for the homes of its agents. Each costs a comparison for
/// every action.
const AGENT_HOMES_MAX: usize = 64;

/// Gives a new tenant the home near the node that `asked`, unless it names one, and that home's
/// privacy mode. The control group's leader does this before it proposes the tenant.
///
/// # Errors
/// A home does not exist, or has no partition yet.
pub fn complete(
    spec: &mut TenantSpec,
    state: &ControlState,
    topology: &Topology,
    asked: NodeId,
) -> Result<(), Problem> {
    if !tenants(state).contains_key(spec.tenant.as_str()) {
        let near = || topology.default_home(asked).ok_or_else(|| "this node's region has no home: name one".to_owned());
        let home = spec.home.as_deref().map_or_else(near, |name| topology.expect_home(name)).map_err(invalid)?;
        spec.home = Some(home.spec.name.clone());
        let privacy_mode = Some(home.spec.privacy_mode).filter(|mode| *mode != PrivacyMode::default());
        spec.privacy_mode = spec.privacy_mode.or(privacy_mode);
    }
    for name in spec.home.iter().chain(spec.agent_homes.iter().flatten().map(|rule| &rule.home)) {
        if topology.expect_home(name).map_err(invalid)?.slots.is_empty() {
            return Err(Problem::new(Code::NotReady, format!("home {name} is being set up")).retry_after_ms(1_000));
        }
    }
    Ok(())
}

/// Checks the homes in a tenant's settings against the `old` ones, and keeps those that are absent.
pub(super) fn merge(spec: &mut TenantSpec, old: Option<&TenantSpec>) -> Result<(), Problem> {
    let rules = spec.agent_homes.as_deref().unwrap_or_default();
    rules.iter().try_for_each(|rule| check_name("a pattern of agents", &rule.agents))?;
    if rules.len() > AGENT_HOMES_MAX {
        return Err(invalid(format!("a tenant has at most {AGENT_HOMES_MAX} rules for the homes of its agents")));
    }
    if !rules.is_empty() && spec.placement == Placement::Single {
        return Err(invalid("all agents of a tenant with the placement `single` have the same home"));
    }
    let Some(old) = old else { return Ok(()) };
    if spec.home.is_some() && spec.home != old.home {
        return Err(invalid(format!("tenant {} is at home in {}, which never changes", spec.tenant, old.own_home())));
    }
    if spec.agent_homes.is_some() && rules != old.agent_homes.as_deref().unwrap_or_default() {
        return Err(invalid(format!("the homes of the agents of {} are fixed at its creation", spec.tenant)));
    }
    (spec.home, spec.agent_homes) = (old.home.clone(), old.agent_homes.clone());
    Ok(())
}
