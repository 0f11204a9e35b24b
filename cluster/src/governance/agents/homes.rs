//! Adds home assignment rules to an existing tenant. The rules assign agents to homes by agent
//! name.
//!
//! An agent that already has state in a partition must keep its home. Otherwise its holds and limit
//! counters would stay behind in the old partition, which would violate guarantees G4 to G6 in
//! ARCHITECTURE.md. New rules are therefore added in three steps:
//!
//! 1. The rules are recorded as pending. While they are pending, actions are not routed for agents
//!    whose home would change. A partition that has applied the pending rules also rejects older
//!    commands, which were routed without them.
//! 2. The leader of each of the tenant's partitions reports whether it has state for an agent whose
//!    home would change.
//! 3. If every leader reports that it has no such agent, the rules are activated. If a leader has
//!    such an agent or cannot be sure, the rules are dropped.
//!
//! A change of the tenant's own home takes the same steps. It requires a tenant without any state or
//! audit records, because queries and erasures no longer reach the previous home.
//!
//! The node that received the request performs these steps. The control group's leader also
//! performs steps 2 and 3 for all pending rules, so that a crash cannot leave rules pending.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit::filter::Filter;
use nethical_audit_store::search::{Order, Search};
use nethical_env::{run_blocking, timeout};
use nethical_ledger::agent::AgentKey;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{AgentHome, Author, ControlAck, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{KeyedId, NodeId};
use nethical_protocol::limits::SEARCH_BYTES_MAX;

use crate::control::state::homes::{self, HomeRulesResultV1};
use crate::control::state::view::ControlView;
use crate::control::state::{ControlCommandV1, invalid};
use crate::decide::actor::command::actor_keys;
use crate::decide::replica::PartitionReplica;
use crate::governance::agents::Agents;
use crate::governance::agents::messages::{CheckHomesRequestV1, CheckHomesResponseV1};
use crate::governance::agents::names::{self, NameReader};
use crate::replicas::control_sync::change::{await_revision, commit, submit_change_as};
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::replicas::leaders::{confirmed_local_leader, local_control_leader, query_leader};
use crate::runtime::rpc::{LeaderError, REQUEST_TIMEOUT};

/// Interval between checks for pending rules.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a partition leader's check, which may have to read agent names from the audit trail.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for searching a partition's audit log for a tenant's records.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between the pages of that search, which lets other tasks run.
const SEARCH_PAUSE: Duration = Duration::from_millis(1);

/// Creates or updates a tenant, and waits until its home and its home assignment rules are active.
///
/// # Errors
/// Returns `invalid-change` if an existing agent conflicts with the rules; the message identifies
/// the agent. If the error is `outcome-unknown`, the rules may still become active later.
pub async fn put_tenant(agents: &Agents, caller: Arc<Caller>, spec: TenantSpec) -> Result<ControlAck, Problem> {
    let tenant = spec.tenant.clone();
    let requested_rules = spec.agent_homes.clone().unwrap_or_default();
    let home = spec.home.clone();
    let has_requested_home = |current: &TenantSpec| home.is_none() || current.home == home;
    let view = agents.control_cache.view();
    // Look for conflicting agents before recording the rules as pending. While rules are pending,
    // the agents that they would move cannot get decisions. This early check finds most conflicts
    // without that interruption.
    let may_move_agents = |old: &TenantSpec| !requested_rules.is_empty() || !has_requested_home(old);
    if let Some(old) = view.tenant(&tenant).filter(|old| may_move_agents(&old.spec)) {
        let mut planned = TenantSpec { pending_home: home.clone(), ..spec.clone() };
        homes::merge(&mut planned, Some(&old.spec))?;
        check_no_agent_moves(agents, &view, &planned).await?;
    }

    let mut ack = commit(agents.control.clone(), caller.clone(), ControlChangeV1::PutTenant(spec)).await?;
    let is_complete = requested_rules.is_empty()
        && agents.control_cache.view().tenant(&tenant).is_none_or(|current| has_requested_home(&current.spec));
    if is_complete {
        return Ok(ack);
    }
    let resolved = resolve_pending_homes(agents, &caller.author(), &tenant).await;
    if let Some(resolved) = resolved.map_err(Problem::after_effect)? {
        await_revision(&agents.control, resolved.revision).await;
        ack = ControlAck { unchanged: ack.unchanged && resolved.unchanged, ..resolved };
    }

    // The control group's leader may have resolved the pending rules first, so only the resulting
    // state shows whether they were activated or dropped.
    let current = agents.control_cache.view().tenant(&tenant).map(|current| current.spec.clone()).unwrap_or_default();
    let rules = current.agent_homes.as_deref().unwrap_or_default();
    if has_requested_home(&current) && requested_rules.iter().all(|rule| rules.contains(rule)) {
        return Ok(ack);
    }
    Err(Problem::new(
        Code::OutcomeUnknown,
        "it is unknown whether the agents were assigned to the home; repeat the request",
    ))
}

/// Activates or drops pending rules whenever this node leads the control group. Runs until the node
/// stops.
pub async fn run(agents: Arc<Agents>) {
    loop {
        agents.env.clock.tick(POLL_INTERVAL).await;
        if local_control_leader(&agents.replicas).is_none() {
            continue;
        }
        let pending = agents.control_cache.view().tenants_with_pending_homes();
        for tenant in pending {
            if let Err(problem) = resolve_pending_homes(&agents, &Author::cluster(), &tenant).await {
                tracing::info!(tenant, code = ?problem.code, "failed to activate a tenant's pending \
                    home assignment rules");
            }
        }
    }
}

/// Checks a tenant's pending rules, then activates or drops them. Returns `None` if the tenant has
/// no pending rules.
async fn resolve_pending_homes(agents: &Agents, by: &Author, tenant: &str) -> Result<Option<ControlAck>, Problem> {
    let view = agents.control_cache.view();
    let Some(stored_tenant) = view.tenant(tenant).filter(|stored_tenant| stored_tenant.spec.has_pending_homes()) else {
        return Ok(None);
    };
    let result = check_no_agent_moves(agents, &view, &stored_tenant.spec).await;
    let resolution =
        HomeRulesResultV1 { tenant: tenant.to_owned(), checked_rev: view.revision(), is_accepted: result.is_ok() };
    let ack = submit_change_as(&agents.control, by, ControlCommandV1::ResolvePendingHomes(resolution)).await;
    result.and(ack).map(Some)
}

/// Fails unless every partition of the tenant confirms that the pending rules would not move any of
/// its agents to another home.
async fn check_no_agent_moves(agents: &Agents, view: &ControlView, spec: &TenantSpec) -> Result<(), Problem> {
    if !spec.has_pending_homes() {
        return Ok(());
    }
    let cached_topology = agents.topology.latest();
    let topology = view.topology().unwrap_or(&cached_topology);
    topology.check_none_lost(spec.homes())?;
    let has_no_handoff = |name: &&str| topology.home(name).is_some_and(|home| home.handoff.is_none());
    if let Some(home) = spec.homes().into_iter().find(|name| !has_no_handoff(name)) {
        let detail = format!("agents of home {home} are moving between its partitions; try again later");
        return Err(Problem::new(Code::NotReady, detail).retry_after_ms(1_000));
    }
    let calls = topology.partitions_of_tenant(spec).into_iter().map(|group| async move {
        let request = CheckHomesRequestV1 { group, spec: spec.clone(), revision: view.revision() };
        query_leader(&agents.replicas, group, &request, CHECK_TIMEOUT).await
    });
    for response in join_all(calls).await {
        if let Some(conflict) = response? {
            return Err(invalid(conflict));
        }
    }
    Ok(())
}

/// An agent that prevents pending rules from being activated.
#[derive(Debug, PartialEq, Eq)]
enum ConflictingAgent {
    /// The rules would assign the agent with this name to another home.
    Named(String),
    /// The agent's name is unknown, so the rules might assign it to another home.
    Unnamed(AgentKey),
}

impl CheckHomesRequestV1 {
    /// Searches the partition for an agent that conflicts with the pending rules. Responds only
    /// after a quorum has confirmed that this node is the leader.
    pub(crate) async fn handle(self, agents: Arc<Agents>, from: NodeId) -> CheckHomesResponseV1 {
        let Self { group, spec, revision } = self;
        let (replica, _) = confirmed_local_leader(&agents.replicas, group, REQUEST_TIMEOUT).await?;
        let topology = agents.topology.latest();
        let retry_error = || LeaderError::NotLeader(None);
        let has_applied_revision = replica.machine.lock().ledger.control_revision() >= revision;
        if !has_applied_revision {
            return Err(retry_error());
        }
        let tenant = agents.control_cache.view().tenant(&spec.tenant).cloned().ok_or_else(retry_error)?;
        let home = &topology.home_of(group).ok_or_else(retry_error)?.spec.name;

        // A change of the tenant's own home conflicts with any data of the tenant.
        if spec.pending_home.is_some() {
            let has_data = has_tenant_data(&agents, &replica, tenant.id).await?;
            return Ok(has_data.then(|| {
                format!(
                    "tenant {} cannot change its home, because its agents have past actions or holds in home {home}; \
                     assign new agents to another home with --agent-home",
                    spec.tenant
                )
            }));
        }

        let search = || {
            let names = NameReader::new(agents.clone(), replica.clone());
            let replica = replica.clone();
            let tenant = tenant.clone();
            let spec = spec.clone();
            let home = home.clone();
            run_blocking(&*agents.env.blocking_pool, move || {
                let agent_keys = replica.machine.lock().ledger.tenant_agents(tenant.id);
                let named_agents = agent_keys.into_iter().map(|key| (key, names.name_of(&key)));
                find_conflicting_agent(&spec, &home, named_agents, |agent| actor_keys(&tenant, agent))
            })
        };
        let mut search_result = search().await.ok_or_else(retry_error)?;
        if matches!(search_result, Some(ConflictingAgent::Unnamed(_))) {
            // The agent may turn out not to match the rules once its name has been recovered.
            names::backfill(&agents, &replica).await;
            search_result = search().await.ok_or_else(retry_error)?;
        }

        let reason = format!("has past actions or a hold in home {home} and cannot change homes");
        Ok(search_result.map(|conflict| match conflict {
            ConflictingAgent::Named(name) if topology.is_resident(group, from) => {
                format!("agent {name:?} {reason}: use a pattern that does not match this agent")
            }
            ConflictingAgent::Named(_) => {
                format!(
                    "an agent {reason}: to see the agent's name, send this request to a node in that home's regions"
                )
            }
            ConflictingAgent::Unnamed(key) => format!(
                "an agent {reason}; its name is no longer known (id {}, hash slot {}), so list exact agent names \
                 instead of a pattern with `*`",
                key.agent, key.slot.0
            ),
        }))
    }
}

/// Returns `true` if the partition has state or audit records of the tenant's agents. The state alone
/// is not enough, because the ledger deletes idle agents.
///
/// # Errors
/// Returns `not-ready` if the audit log cannot be searched to its end.
async fn has_tenant_data(agents: &Agents, replica: &Arc<PartitionReplica>, tenant: KeyedId) -> Result<bool, Problem> {
    let unknown = || {
        let detail = "it is unknown whether the tenant has audit records, because they could not all be searched";
        Problem::new(Code::NotReady, detail).retry_after_ms(1_000)
    };
    let task_replica = replica.clone();
    let has_state = move || !task_replica.machine.lock().ledger.tenant_agents(tenant).is_empty();
    if run_blocking(&*agents.env.blocking_pool, has_state).await.ok_or_else(unknown)? {
        return Ok(true);
    }

    let clock = &*agents.env.clock;
    let deadline = clock.now() + SEARCH_TIMEOUT;
    let filter = Filter { tenant: Some(tenant), ..Filter::default() };
    let mut from = None;
    while clock.now() < deadline {
        let search = Search { filter, order: Order::Descending, from, limit: 1, bytes_max: SEARCH_BYTES_MAX };
        let time_left = deadline.saturating_sub(clock.now());
        let searched = timeout(clock, time_left, replica.store.search(&agents.reader.index_cache, &search)).await;
        let Some(Ok(page)) = searched else { break };
        if page.is_end || !page.hits.is_empty() {
            return Ok(!page.hits.is_empty());
        }
        from = Some(page.cursor);
        clock.sleep(SEARCH_PAUSE).await;
    }
    Err(unknown())
}

/// Returns an agent in `home` that conflicts with the pending rules, preferring an agent whose name
/// is known.
fn find_conflicting_agent(
    spec: &TenantSpec,
    home: &str,
    agents: impl Iterator<Item = (AgentKey, Option<String>)>,
    key_of: impl Fn(&str) -> AgentKey,
) -> Option<ConflictingAgent> {
    let is_new = |rule: &&AgentHome| !spec.agent_homes.iter().flatten().any(|old| old == *rule);
    let outbound_rules = spec.pending_agent_homes.iter().flatten().filter(is_new).filter(|rule| rule.home != home);
    // A pattern without `*` matches exactly one name. Compute that name's keyed id, so that the
    // pattern can also be tested against agents whose names are unknown.
    // A pattern with `*` yields `None`, and may match any unnamed agent.
    let exact_keys: Vec<Option<AgentKey>> =
        outbound_rules.map(|rule| (!rule.agents.contains('*')).then(|| key_of(&rule.agents))).collect();
    let may_match = |key: &AgentKey| {
        let is_same = |rule_key: AgentKey| rule_key == *key || (key.agent.is_none() && rule_key.slot == key.slot);
        exact_keys.iter().any(|rule_key| rule_key.is_none_or(is_same))
    };

    let mut unnamed = None;
    for (key, name) in agents {
        match name {
            Some(name) if spec.is_home_pending(&name) => return Some(ConflictingAgent::Named(name)),
            None if unnamed.is_none() && may_match(&key) => unnamed = Some(ConflictingAgent::Unnamed(key)),
            _ => {}
        }
    }
    unnamed
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::{KeyedId, Slot};

    use super::*;

    /// Returns a fake agent key. Names of equal length map to the same hash slot.
    fn key_of(name: &str) -> AgentKey {
        AgentKey { slot: Slot(name.len() as u16), tenant: KeyedId([1; 16]), agent: KeyedId([name.as_bytes()[0]; 16]) }
    }

    fn find(pattern: &str, home: &str, agents: &[(AgentKey, Option<&str>)]) -> Option<ConflictingAgent> {
        let pending_agent_homes = Some(vec![AgentHome { agents: pattern.into(), home: home.into() }]);
        let spec = TenantSpec { home: Some("us".into()), pending_agent_homes, ..TenantSpec::new("t") };
        find_conflicting_agent(&spec, "us", agents.iter().map(|(key, name)| (*key, name.map(str::to_owned))), key_of)
    }

    #[test]
    fn a_rule_conflicts_only_with_an_agent_whose_home_would_change() {
        let agents = ["us-1", "jp-1"].map(|name| (key_of(name), Some(name)));
        assert_eq!(find("jp-*", "tokyo", &agents), Some(ConflictingAgent::Named("jp-1".into())));
        assert_eq!((find("in-*", "mumbai", &agents), find("jp-*", "us", &agents)), (None, None));
    }

    #[test]
    fn an_unnamed_agent_conflicts_with_every_rule_that_might_match_it() {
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
