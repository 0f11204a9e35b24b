//! Lists agents by requesting a sorted page from every partition leader and merging the responses.
//!
//! Listing is read-only. Each leader reads an agent's status, risk score and counts from its
//! ledger, and the agent's name from its name directory ([`crate::agents::names`]). An agent whose
//! name is unknown is shown by its keyed id (the HMAC of its name). Risk scores and counts can
//! change between page requests, so a list that is sorted by them may repeat or skip an agent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hex::FromHex;

use nethical_env::run_blocking;
use nethical_ledger::agent::{AgentFacts, AgentKey};
use nethical_protocol::api::{AgentList, AgentQuery, AgentSort, ListedAgent};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId, NodeId};
use nethical_protocol::limits::AGENTS_PAGE_MAX;

use crate::agents::Agents;
use crate::agents::agent::agent_view;
use crate::agents::messages::{AgentSortKeyV1, AgentsRequestV1, AgentsResponseV1, ListedAgentV1};
use crate::agents::names::{AGENTS_READ, Names};
use crate::replicas::leaders::{call_owners, check_handoffs_known, confirmed_local_leader};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Default page size.
const PAGE_DEFAULT: usize = 50;
/// Timeout for the response of a partition leader.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of agents in one partition's response (about 500 bytes each).
pub(crate) const ANSWER_MAX: usize = 1_024;
const _: () = assert!(AGENTS_PAGE_MAX < ANSWER_MAX);

/// Returns one page of the agents that match `query`.
pub async fn list(agents: Arc<Agents>, query: AgentQuery) -> Result<AgentList, Problem> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, AGENTS_PAGE_MAX);
    let sort = query.sort;
    let tenant = agents.rules.tenant_filter(query.tenant.as_deref())?;
    let after = query.cursor.as_deref().map(|cursor| place_in(sort, cursor)).transpose()?;
    let count = limit as u64 + 1;
    let request = AgentsRequestV1 {
        group: GroupId::default(),
        ended_below: 0,
        tenant,
        state: query.state,
        only: Vec::new(),
        sort,
        after,
        count,
    };
    let reach = agents.replicas.reach(query.tenant.as_deref(), query.home.as_deref())?;
    let (mut found, silent) = all(&agents, &reach.partitions, &request, RPC_TIMEOUT).await;
    found.sort_unstable_by(|left, right| left.place.cmp(&right.place));
    let has_more = found.len() > limit;
    found.truncate(limit);
    let cursor = found.last().filter(|_| has_more).map(|last| cursor_of(sort, &last.place));
    let view = agents.rules.view();
    let tenant_name = view.tenant_names();
    Ok(AgentList {
        agents: found.into_iter().map(|agent| listed(tenant_name(agent.place.tenant), agent)).collect(),
        missing_partitions: reach.missing(silent),
        remote_homes: reach.elsewhere,
        cursor,
    })
}

fn listed(tenant: String, found: ListedAgentV1) -> ListedAgent {
    let ListedAgentV1 { place, name, group, facts } = found;

    let unnamed = name.is_none();
    let agent = name.unwrap_or_else(|| place.agent.to_string());
    ListedAgent { agent: agent_view(tenant, agent, group, &facts), unnamed, last_ns: facts.last_ns }
}

/// Looks up the names of the agents in `only`. An agent is omitted if its partition leader does not
/// have the name or does not respond within `timeout`.
pub async fn names(agents: &Arc<Agents>, only: Vec<KeyedId>, timeout: Duration) -> BTreeMap<KeyedId, String> {
    if only.is_empty() {
        return BTreeMap::new();
    }
    let sort = AgentSort::default();
    let count = only.len() as u64;
    let request = AgentsRequestV1 {
        group: GroupId::default(),
        ended_below: 0,
        tenant: None,
        state: None,
        only,
        sort,
        after: None,
        count,
    };
    let reach = agents.replicas.reach(None, None).unwrap_or_default();
    let (found, _) = all(agents, &reach.partitions, &request, timeout).await;
    found.into_iter().filter_map(|agent| Some((agent.place.agent, agent.name?))).collect()
}

/// Sends `request` to each partition in `groups`. Returns the agents found, without duplicates, and
/// the partitions that did not respond.
async fn all(
    agents: &Arc<Agents>,
    groups: &[GroupId],
    request: &AgentsRequestV1,
    timeout: Duration,
) -> (Vec<ListedAgentV1>, Vec<u32>) {
    let request = |group, ended_below| AgentsRequestV1 { group, ended_below, ..request.clone() };
    let (answers, awaiting) = call_owners(&agents.replicas, groups, request, timeout).await;
    let mut met = BTreeSet::new();
    let found = answers.into_values().flatten().filter(|one| met.insert((one.place.tenant, one.place.agent)));
    (found.collect(), awaiting)
}

impl AgentsRequestV1 {
    /// Returns a sorted page of the partition's agents, after a quorum has confirmed that this node
    /// is the leader.
    pub(crate) async fn handle(self, agents: Arc<Agents>, _: NodeId) -> AgentsResponseV1 {
        let group = self.group;
        let ended_below = self.ended_below;
        let (replica, _) = confirmed_local_leader(&agents.replicas, group, REQUEST_TIMEOUT).await?;
        let names = Names::new(agents.clone(), replica.clone());
        let machine = replica.machine.clone();
        let next = move |after| machine.lock().ledger.agents_after(after, AGENTS_READ);
        let found = run_blocking(&*agents.env.blocking_pool, move || first(&self, next, |key| names.of(key))).await;
        check_handoffs_known(&replica.machine.lock().ledger, ended_below)?;
        let found = found.unwrap_or_default();
        if found.iter().any(|agent| agent.name.is_none()) {
            agents.agent_names.lack(group);
        }
        Ok(found)
    }
}

/// Returns the first matching agents in the requested sort order. `next` returns the batch of
/// agents that follows a given key.
fn first(
    request: &AgentsRequestV1,
    next: impl Fn(Option<AgentKey>) -> Vec<(AgentKey, AgentFacts)>,
    name: impl Fn(&AgentKey) -> Option<String>,
) -> Vec<ListedAgentV1> {
    let count = (request.count as usize).min(ANSWER_MAX);
    let mut first = BTreeMap::new();
    let mut from = None;
    loop {
        let read = next(from);
        let Some((last, _)) = read.last() else { break };
        from = Some(*last);
        for (key, facts) in read.into_iter().filter(|(key, facts)| is_wanted(request, key, facts)) {
            let place = place_of(request.sort, &key, &facts, &name);
            if request.after.as_ref().is_none_or(|after| place > *after) {
                first.insert(place, (key, facts));
            }
            if first.len() > count {
                first.pop_last();
            }
        }
    }
    let listed = |(place, (key, facts)): (AgentSortKeyV1, (AgentKey, AgentFacts))| ListedAgentV1 {
        place,
        name: name(&key),
        group: request.group,
        facts,
    };
    first.into_iter().map(listed).collect()
}

fn is_wanted(request: &AgentsRequestV1, key: &AgentKey, facts: &AgentFacts) -> bool {
    request.tenant.is_none_or(|tenant| tenant == key.tenant)
        && request.state.is_none_or(|state| state == facts.status)
        && (request.only.is_empty() || request.only.contains(&key.agent))
}

fn place_of(
    sort: AgentSort,
    key: &AgentKey,
    facts: &AgentFacts,
    name: impl Fn(&AgentKey) -> Option<String>,
) -> AgentSortKeyV1 {
    let (rank, name) = match sort {
        AgentSort::Risk => (u64::MAX - u64::from(facts.risk), String::new()),
        AgentSort::Denied => (u64::MAX - facts.denied, String::new()),
        AgentSort::Last => (u64::MAX - facts.last_ns, String::new()),
        AgentSort::Name => name(key).map_or((1, String::new()), |name| (0, name)),
    };
    AgentSortKeyV1 { rank, name, tenant: key.tenant, agent: key.agent }
}

/// Encodes a sort key as a pagination cursor of the form `order.rank.tenant.agent.name`.
fn cursor_of(sort: AgentSort, place: &AgentSortKeyV1) -> String {
    let AgentSortKeyV1 { rank, name, tenant, agent } = place;
    format!("{}.{rank}.{tenant}.{agent}.{name}", sort.as_str())
}

fn place_in(sort: AgentSort, cursor: &str) -> Result<AgentSortKeyV1, Problem> {
    let id = |text: &str| <[u8; 16]>::from_hex(text).ok().map(KeyedId);
    let place = || {
        let mut parts = cursor.splitn(5, '.');
        (parts.next()? == sort.as_str()).then_some(())?;
        let rank = parts.next()?.parse().ok()?;
        let tenant = id(parts.next()?)?;
        let agent = id(parts.next()?)?;
        Some(AgentSortKeyV1 { rank, name: parts.next()?.to_owned(), tenant, agent })
    };
    let detail = "invalid cursor: send the cursor of the previous page, with the same sort";
    place().ok_or_else(|| Problem::new(Code::NotFound, detail))
}

#[cfg(test)]
mod tests {
    use nethical_ledger::ledger::Ledger;
    use nethical_protocol::ids::Slot;

    use super::*;

    fn agents() -> Vec<(AgentKey, AgentFacts)> {
        let tenant = KeyedId([9; 16]);
        let nobody = KeyedId::NONE;
        let fresh =
            Ledger::new(2).agent_view(&nethical_ledger::command::ActorKeys { slot: Slot(0), tenant, agent: nobody });
        let of = |agent: u8, risk, denied| {
            let key = AgentKey { slot: Slot(u16::from(agent)), tenant, agent: KeyedId([agent; 16]) };
            (key, AgentFacts { risk, denied, last_ns: u64::from(agent), ..fresh })
        };
        vec![of(1, 5, 9), of(2, 700, 0), of(3, 5, 1), of(4, 90, 2)]
    }

    fn page(sort: AgentSort, after: Option<AgentSortKeyV1>, count: u64) -> Vec<AgentSortKeyV1> {
        let request = AgentsRequestV1 {
            group: GroupId(2),
            ended_below: 0,
            tenant: None,
            state: None,
            only: Vec::new(),
            sort,
            after,
            count,
        };
        let next = |after: Option<AgentKey>| {
            agents().into_iter().filter(|(key, _)| Some(*key) > after).take(3).collect::<Vec<_>>()
        };
        let name = |key: &AgentKey| ["d", "c", "b"].get(usize::from(key.slot.0) - 1).map(|name| (*name).to_owned());
        first(&request, next, name).into_iter().map(|agent| agent.place).collect()
    }

    #[test]
    fn pagination_returns_every_agent_once_in_each_sort_order() {
        for (sort, order) in [
            (AgentSort::Risk, [2, 4, 1, 3]),
            (AgentSort::Denied, [1, 4, 3, 2]),
            (AgentSort::Last, [4, 3, 2, 1]),
            (AgentSort::Name, [3, 2, 1, 4]),
        ] {
            let mut listed = Vec::new();
            let mut after = None;
            while let Some(place) = page(sort, after, 1).pop() {
                listed.push(place.agent.0[0]);
                after = Some(place_in(sort, &cursor_of(sort, &place)).expect("a cursor reads back"));
            }
            assert_eq!(listed, order, "{sort:?}");
        }
    }

    #[test]
    fn a_cursor_for_a_different_sort_order_is_refused() {
        let place = page(AgentSort::Risk, None, 1).remove(0);
        assert!(place_in(AgentSort::Name, &cursor_of(AgentSort::Risk, &place)).is_err());
        assert!(place_in(AgentSort::Risk, "risk.7").is_err());
    }
}
