//! Checks the homes of a tenant and of its agents. An agent's home never changes, because its
//! holds and counters are there.
//!
//! Rules that are added to an existing tenant are therefore *pending* at first. They are settled
//! once the partitions have said whether they know such an agent ([`crate::agents::homes`]).

use nethical_protocol::control::{AgentHome, Placement, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, NodeId};
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::topology::{Change, Topology};
use nethical_protocol::wildcard;

use super::{ControlState, EventV1, RevisedEventV1, check_name, check_tenant, invalid, last_tenant_event, tenants};

/// Maximum number of a tenant's rules for the homes of its agents. Each costs a comparison for
/// every action.
const AGENT_HOMES_MAX: usize = 64;

/// Result of the check of a tenant's pending rules.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct HomeRulesResultV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Revision whose rules and partitions were checked.
    pub checked: ControlRevision,
    /// True to put the rules in force, false to drop them.
    pub is_accepted: bool,
}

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

/// Checks the homes in a tenant's settings against the `old` ones, which all stay. New rules are in
/// force at once for a new tenant, and pending for any other.
///
/// # Errors
/// `invalid-change`; `not-ready` if other rules are pending.
pub fn merge(spec: &mut TenantSpec, old: Option<&TenantSpec>) -> Result<(), Problem> {
    let in_force = old.and_then(|old| old.agent_homes.as_deref()).unwrap_or_default();
    let mut rules = in_force.to_vec();
    spec.agent_homes.iter().flatten().try_for_each(|rule| insert(&mut rules, rule))?;
    if !rules.is_empty() && spec.placement == Placement::Single {
        return Err(invalid("all agents of a tenant with the placement `single` have the same home"));
    }
    let changed = Some(rules).filter(|rules| rules != in_force);
    let Some(old) = old else {
        spec.agent_homes = changed;
        spec.pending_agent_homes = None;
        return Ok(());
    };
    if spec.home.is_some() && spec.home != old.home {
        return Err(invalid(format!(
            "tenant {} is at home in {}, which never changes",
            spec.tenant,
            old.default_home_name()
        )));
    }
    if changed.is_some() && old.pending_agent_homes.is_some() && changed != old.pending_agent_homes {
        let detail = format!("other rules for the homes of the agents of {} are being checked", spec.tenant);
        return Err(Problem::new(Code::NotReady, detail).retry_after_ms(1_000));
    }
    spec.home = old.home.clone();
    spec.agent_homes = old.agent_homes.clone();
    spec.pending_agent_homes = changed.or_else(|| old.pending_agent_homes.clone());
    Ok(())
}

/// Adds a rule before the first one that includes it, or else last. No rule is thus hidden by a
/// wider one.
fn insert(rules: &mut Vec<AgentHome>, new: &AgentHome) -> Result<(), Problem> {
    check_name("a pattern of agents", &new.agents)?;
    // A pattern includes another one if it fits that one's text, because only a `*` fits a `*`.
    let wider = rules.iter().position(|rule| wildcard::matches(&rule.agents, &new.agents));
    match wider.map(|at| &rules[at]).filter(|rule| wildcard::matches(&new.agents, &rule.agents)) {
        Some(same) if same.home == new.home => Ok(()),
        Some(same) => {
            Err(invalid(format!("agents {:?} are at home in {}, which never changes", same.agents, same.home)))
        }
        None if rules.len() >= AGENT_HOMES_MAX => {
            Err(invalid(format!("a tenant has at most {AGENT_HOMES_MAX} rules for the homes of its agents")))
        }
        None => {
            rules.insert(wider.unwrap_or(rules.len()), new.clone());
            Ok(())
        }
    }
}

/// Puts a tenant's pending rules in force, or drops them. Does nothing if the check is outdated:
/// the tenant has changed since, or agents may have passed it by in a handoff of slots.
pub(super) fn settle(state: &ControlState, settlement: &HomeRulesResultV1) -> Result<Option<EventV1>, Problem> {
    let HomeRulesResultV1 { tenant, checked, is_accepted } = settlement;
    check_tenant(state, tenant)?;
    let outdates = |later: &RevisedEventV1| match &later.event {
        EventV1::Tenant { spec, .. } => spec.tenant == *tenant,
        // Compaction may have folded a handoff into it.
        EventV1::Topology(_) if later.revision <= state.compacted => *is_accepted,
        EventV1::Topology(changed) => *is_accepted && matches!(changed.change, Change::HandoffBegun(..)),
        _ => false,
    };
    if state.events().iter().rev().take_while(|event| event.revision > *checked).any(outdates) {
        return Ok(None);
    }
    Ok(last_tenant_event(state, tenant).and_then(|(old, key)| {
        let mut spec = old.clone();
        let pending = spec.pending_agent_homes.take()?;
        if *is_accepted {
            spec.agent_homes = Some(pending);
        }
        Some(EventV1::Tenant { spec, wrapped_key: key.to_vec() })
    }))
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::GroupId;
    use nethical_protocol::topology::home::Handoff;

    use super::*;
    use crate::rules::signing_keys::EventPosition;
    use crate::rules::topology::TopologyChangeV1;
    use crate::rules::{ChangeResult, ChangeV1, ControlCommandV1};

    fn submit(state: &mut ControlState, change: ControlCommandV1) -> Result<(), Code> {
        match state.apply(&ChangeV1 { now_ns: 1, by: String::new(), change }, EventPosition::default()) {
            ChangeResult::Refused(problem) => Err(problem.code),
            _ => Ok(()),
        }
    }

    fn put(state: &mut ControlState, rules: &[(&str, &str)]) -> Result<(), Code> {
        let rules = rules.iter().map(|&(agents, home)| AgentHome { agents: agents.into(), home: home.into() });
        let spec = TenantSpec { home: Some("us".into()), agent_homes: Some(rules.collect()), ..TenantSpec::named("t") };
        submit(state, ControlCommandV1::PutTenant { spec, wrapped_key: vec![1] })
    }

    fn created(rules: &[(&str, &str)]) -> ControlState {
        let mut state = ControlState::default();
        assert_eq!(put(&mut state, rules), Ok(()));
        state
    }

    fn report(state: &mut ControlState, checked: u64, is_accepted: bool) {
        let settlement = HomeRulesResultV1 { tenant: "t".into(), checked: ControlRevision(checked), is_accepted };
        assert_eq!(submit(state, ControlCommandV1::SettleAgentHomes(settlement)), Ok(()));
    }

    fn home<'a>(state: &'a ControlState, agent: &str) -> &'a str {
        let (spec, _) = last_tenant_event(state, "t").expect("the tenant");
        if spec.is_home_pending(agent) { "pending" } else { spec.home_of(agent) }
    }

    #[test]
    fn the_narrower_of_two_patterns_counts_in_whichever_order_they_come() {
        let mut rules = [("*", "eu"), ("jp-*", "tokyo"), ("jp-osaka-*", "osaka")];
        for _ in 0..2 {
            let state = created(&rules);
            assert_eq!(["a", "jp-1", "jp-osaka-1"].map(|agent| home(&state, agent)), ["eu", "tokyo", "osaka"]);
            rules.reverse();
        }
    }

    #[test]
    fn a_rule_is_neither_changed_nor_removed() {
        let mut state = created(&[("jp-*", "tokyo")]);
        assert_eq!(put(&mut state, &[("jp-**", "eu")]), Err(Code::InvalidChange));
        assert_eq!((put(&mut state, &[("jp-*", "tokyo")]), put(&mut state, &[])), (Ok(()), Ok(())));
        assert_eq!((state.revision().0, home(&state, "jp-1")), (1, "tokyo"));
    }

    #[test]
    fn an_added_rule_stops_only_its_own_agents_until_it_is_settled() {
        for (is_accepted, expected) in [(true, "eu"), (false, "us")] {
            let mut state = created(&[("jp-*", "tokyo")]);
            assert_eq!(put(&mut state, &[("*-1", "eu")]), Ok(()));
            assert_eq!(put(&mut state, &[("in-*", "mumbai")]), Err(Code::NotReady));
            assert_eq!((put(&mut state, &[("*-1", "eu")]), put(&mut state, &[])), (Ok(()), Ok(())));
            assert_eq!(["a-1", "a-2", "jp-1"].map(|agent| home(&state, agent)), ["pending", "us", "tokyo"]);
            report(&mut state, 2, is_accepted);
            assert_eq!(home(&state, "a-1"), expected);
        }
    }

    /// The agent may have acted between the two attempts.
    #[test]
    fn the_check_of_an_earlier_attempt_counts_for_nothing() {
        let mut state = created(&[]);
        assert_eq!(put(&mut state, &[("jp-*", "tokyo")]), Ok(()));
        report(&mut state, 2, false);
        assert_eq!(put(&mut state, &[("jp-*", "tokyo")]), Ok(()));
        report(&mut state, 2, true);
        assert_eq!(home(&state, "jp-1"), "pending");
    }

    #[test]
    fn a_check_that_a_handoff_overtook_counts_for_nothing() {
        let mut state = created(&[]);
        assert_eq!(put(&mut state, &[("jp-*", "tokyo")]), Ok(()));
        let change = Change::HandoffBegun(Handoff { id: 1, from: GroupId(2), to: GroupId(3), slots: Vec::new() });
        state.push(EventV1::Topology(TopologyChangeV1 { bootstrapped: None, change }), "");
        report(&mut state, 2, true);
        assert_eq!(home(&state, "jp-1"), "pending");
        let change = Change::Unpinned { group: GroupId(2) };
        state.push(EventV1::Topology(TopologyChangeV1 { bootstrapped: None, change }), "");
        state.compact(state.revision(), 0);
        report(&mut state, 2, true);
        assert_eq!(home(&state, "jp-1"), "pending", "also once the handoff's event is dropped");
        report(&mut state, 4, true);
        assert_eq!(home(&state, "jp-1"), "tokyo");
    }
}
