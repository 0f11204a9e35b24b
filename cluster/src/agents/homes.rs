//! Adds rules for the homes of agents to an existing tenant. An agent that has state in a partition
//! must keep its home, or its holds and counters would be left behind (SPEC G4 to G6).
//!
//! 1. The rules are recorded as pending. Agents that they would give another home have no partition
//!    meanwhile, and a partition that has applied this refuses commands that were built before.
//! 2. The leaders of the tenant's partitions say whether they have state of such an agent.
//! 3. The rules are put in force. They are dropped if there is one, or if a leader cannot tell.
//!
//! The node that was asked takes these steps. The control group's leader also takes the last two
//! for any pending rules, so no crash leaves them pending.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_env::run_blocking;
use nethical_ledger::agent::AgentKey;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{AgentHome, ControlAck, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;

use crate::agents::Agents;
use crate::agents::messages::{CheckHomesRequestV1, CheckHomesResponseV1};
use crate::agents::names::{self, Names};
use crate::control::change::{await_revision, commit, submit_change_as};
use crate::control::messages::ChangeRulesV1;
use crate::decide::actor::command::actor_keys;
use crate::replicas::leaders::{call_leader, confirmed_local_leader, local_control_leader};
use crate::rules::homes::{self, HomeRulesResultV1};
use crate::rules::view::ControlView;
use crate::rules::{ControlCommandV1, invalid};
use crate::runtime::rpc::{LeaderError, REQUEST_TIMEOUT};

/// Interval between two looks for pending rules.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for a partition's leader, which may have to read names from its audit trail.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// Creates or changes a tenant, and waits until the rules for its agents' homes are in force.
///
/// # Errors
/// `invalid-change` names an agent that prevents the rules. After `outcome-unknown` they may still
/// come into force.
pub async fn put_tenant(agents: &Agents, caller: Arc<Caller>, spec: TenantSpec) -> Result<ControlAck, Problem> {
    let tenant = spec.tenant.clone();
    let asked = spec.agent_homes.clone().unwrap_or_default();
    let view = agents.rules.view();
    // Most refusals come from this first check, and so stop no agent.
    if let Some(old) = view.tenant(&tenant).filter(|_| !asked.is_empty()) {
        let mut planned = spec.clone();
        homes::merge(&mut planned, Some(&old.spec))?;
        check(agents, &view, &planned).await?;
    }
    let mut ack = commit(agents.control.clone(), caller.clone(), ChangeRulesV1::PutTenant(spec)).await?;
    if asked.is_empty() {
        return Ok(ack);
    }
    if let Some(settled) = settle(agents, &caller.credential, &tenant).await? {
        await_revision(&agents.control, settled.revision).await;
        ack = settled;
    }
    let known = agents.rules.view().tenant(&tenant).and_then(|tenant| tenant.spec.agent_homes.clone());
    match known.is_some_and(|rules| asked.iter().all(|rule| rules.contains(rule))) {
        true => Ok(ack),
        false => Err(Problem::new(Code::OutcomeUnknown, "the agents' homes are not settled yet; send the same again")),
    }
}

/// Settles pending rules while this node leads the control group. Runs until the node stops.
pub async fn run(agents: Arc<Agents>) {
    loop {
        agents.env.clock.tick(POLL_INTERVAL).await;
        if local_control_leader(&agents.replicas).is_none() {
            continue;
        }
        let view = agents.rules.view();
        for spec in view.tenants().map(|tenant| &tenant.spec).filter(|spec| spec.pending_agent_homes.is_some()) {
            if let Err(problem) = settle(&agents, "", &spec.tenant).await {
                tracing::info!(tenant = spec.tenant, code = ?problem.code, "rules for homes did not come into force");
            }
        }
    }
}

/// Checks a tenant's pending rules, and puts them in force or drops them. `None` if it has none.
async fn settle(agents: &Agents, by: &str, tenant: &str) -> Result<Option<ControlAck>, Problem> {
    let view = agents.rules.view();
    let Some(known) = view.tenant(tenant).filter(|known| known.spec.pending_agent_homes.is_some()) else {
        return Ok(None);
    };
    let result = check(agents, &view, &known.spec).await;
    let settlement =
        HomeRulesResultV1 { tenant: tenant.to_owned(), checked: view.revision(), is_accepted: result.is_ok() };
    let ack = submit_change_as(&agents.control, by, ControlCommandV1::SettleAgentHomes(settlement)).await;
    result.and(ack).map(Some)
}

/// Fails unless all partitions of a tenant confirm that its pending rules take no agent from them.
async fn check(agents: &Agents, view: &ControlView, spec: &TenantSpec) -> Result<(), Problem> {
    if spec.pending_agent_homes.is_none() {
        return Ok(());
    }
    let bootstrapped = agents.topology.now();
    let topology = view.topology().unwrap_or(&bootstrapped);
    let is_steady = |name: &&str| topology.home(name).is_some_and(|home| home.handoff.is_none());
    if let Some(home) = spec.homes().into_iter().find(|name| !is_steady(name)) {
        let detail = format!("agents of home {home} are moving between its partitions; try again later");
        return Err(Problem::new(Code::NotReady, detail).retry_after_ms(1_000));
    }
    let answers = topology.partitions_of_tenant(spec).into_iter().map(|group| async move {
        let request = CheckHomesRequestV1 { group, spec: spec.clone(), revision: view.revision() };
        call_leader(&agents.replicas, group, &request, CHECK_TIMEOUT).await
    });
    for answer in join_all(answers).await {
        if let Some(obstacle) = answer? {
            return Err(invalid(obstacle));
        }
    }
    Ok(())
}

/// An agent that prevents pending rules.
#[derive(Debug, PartialEq, Eq)]
enum ConflictingAgent {
    /// It would get another home.
    Named(String),
    /// Its name is unknown, so it might.
    Unnamed(AgentKey),
}

impl CheckHomesRequestV1 {
    /// Looks for an agent that prevents the rules, if a quorum has confirmed this node as leader.
    pub(crate) async fn handle(self, agents: Arc<Agents>, from: NodeId) -> CheckHomesResponseV1 {
        let Self { group, spec, revision } = self;
        let (replica, _) = confirmed_local_leader(&agents.replicas, group, REQUEST_TIMEOUT).await?;
        let topology = agents.topology.now();
        let again = || LeaderError::NotLeader(None);
        let has_applied = replica.machine.lock().ledger.control_revision() >= revision;
        let tenant = agents.rules.view().tenant(&spec.tenant).filter(|_| has_applied).cloned().ok_or_else(again)?;
        let home = &topology.home_of(group).ok_or_else(again)?.spec.name;
        let search = || {
            let names = Names::new(agents.clone(), replica.clone());
            let replica = replica.clone();
            let tenant = tenant.clone();
            let spec = spec.clone();
            let home = home.clone();
            run_blocking(&*agents.env.blocking_pool, move || {
                let census = replica.machine.lock().ledger.census(tenant.id);
                let named = census.into_iter().map(|key| (key, names.of(&key)));
                obstacle(&spec, &home, named, |agent| actor_keys(&tenant, agent))
            })
        };
        let mut found = search().await.ok_or_else(again)?;
        if matches!(found, Some(ConflictingAgent::Unnamed(_))) {
            names::fill(&agents, &replica).await;
            found = search().await.ok_or_else(again)?;
        }
        let why = format!("has acted or is held in {home}, and must keep that home");
        Ok(found.map(|obstacle| match obstacle {
            ConflictingAgent::Named(name) if topology.is_resident(group, from) => {
                format!("agent {name:?} {why}: choose a pattern that leaves it out")
            }
            ConflictingAgent::Named(_) => format!("an agent {why}: a node within that home's residency can name it"),
            ConflictingAgent::Unnamed(key) => format!(
                "an agent {why}, but its name is not known any more (id {}, slot {}): name agents without `*`",
                key.agent, key.slot.0
            ),
        }))
    }
}

/// The agent of this home that prevents the pending rules, preferably one whose name is known.
fn obstacle(
    spec: &TenantSpec,
    home: &str,
    agents: impl Iterator<Item = (AgentKey, Option<String>)>,
    key_of: impl Fn(&str) -> AgentKey,
) -> Option<ConflictingAgent> {
    let is_new = |rule: &&AgentHome| !spec.agent_homes.iter().flatten().any(|old| old == *rule);
    let leaving = spec.pending_agent_homes.iter().flatten().filter(is_new).filter(|rule| rule.home != home);
    // A pattern without `*` is a name, which can be compared by its keyed id.
    let exact: Vec<Option<AgentKey>> =
        leaving.map(|rule| (!rule.agents.contains('*')).then(|| key_of(&rule.agents))).collect();
    let may_fit = |key: &AgentKey| {
        let is_same = |named: AgentKey| named == *key || (key.agent.is_none() && named.slot == key.slot);
        exact.iter().any(|named| named.is_none_or(is_same))
    };
    let mut unnamed = None;
    for (key, name) in agents {
        match name {
            Some(name) if spec.is_home_pending(&name) => return Some(ConflictingAgent::Named(name)),
            None if unnamed.is_none() && may_fit(&key) => unnamed = Some(ConflictingAgent::Unnamed(key)),
            _ => {}
        }
    }
    unnamed
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::{KeyedId, Slot};

    use super::*;

    /// Names of equal length share a slot.
    fn key_of(name: &str) -> AgentKey {
        AgentKey { slot: Slot(name.len() as u16), tenant: KeyedId([1; 16]), agent: KeyedId([name.as_bytes()[0]; 16]) }
    }

    fn find(pattern: &str, home: &str, agents: &[(AgentKey, Option<&str>)]) -> Option<ConflictingAgent> {
        let pending_agent_homes = Some(vec![AgentHome { agents: pattern.into(), home: home.into() }]);
        let spec = TenantSpec { home: Some("us".into()), pending_agent_homes, ..TenantSpec::named("t") };
        obstacle(&spec, "us", agents.iter().map(|(key, name)| (*key, name.map(str::to_owned))), key_of)
    }

    #[test]
    fn only_an_agent_that_would_get_another_home_prevents_a_rule() {
        let agents = ["us-1", "jp-1"].map(|name| (key_of(name), Some(name)));
        assert_eq!(find("jp-*", "tokyo", &agents), Some(ConflictingAgent::Named("jp-1".into())));
        assert_eq!((find("in-*", "mumbai", &agents), find("jp-*", "us", &agents)), (None, None));
    }

    #[test]
    fn an_agent_without_a_name_prevents_every_rule_that_may_fit_it() {
        let known = key_of("jp-1");
        let by_slot = AgentKey { agent: KeyedId::NONE, ..key_of("jp-1") };
        for (pattern, home, key, prevents) in [
            ("in-*", "mumbai", known, true),
            ("in-*", "us", known, false),
            ("jp-1", "tokyo", known, true),
            ("in-1", "mumbai", known, false),
            ("in-1", "mumbai", by_slot, true),
            ("in-12", "mumbai", by_slot, false),
        ] {
            assert_eq!(
                find(pattern, home, &[(key, None)]),
                prevents.then_some(ConflictingAgent::Unnamed(key)),
                "{pattern}"
            );
        }
    }
}
