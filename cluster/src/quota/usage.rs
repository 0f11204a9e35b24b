//! Reports the usage of the limits that apply to an agent.
//!
//! If several partitions share a limit, each of them has a portion of it, called a *lease*, which
//! the limit's *parent* partition grants. For such a limit, this module first collects the lease
//! counters from every partition and then requests the total from the parent.
//!
//! These queries are read-only. If a partition does not respond, the result lists that partition
//! and the units that it may have used, so that the caller can tell that the result is incomplete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit::filter::Filter;
use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::search::{Order, Search};
use nethical_env::timeout;
use nethical_ledger::command::{ActorKeys, CountersV1, LeaseKey};
use nethical_ledger::quota::Subject;
use nethical_ledger::quota::lease::Share;
use nethical_ledger::quota::state::budget_state;
use nethical_ledger::quota::whole::{LimitUsageV1, TotalUsageV1};
use nethical_protocol::action::Action;
use nethical_protocol::api::{LimitUsage, UsageQuery};
use nethical_protocol::control::{KeyPart, LimitKind, LimitSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{DecisionId, GroupId, LimitNumber, LogId, NodeId};
use nethical_protocol::limits::MESSAGE_PAGE_BYTES_MAX;
use nethical_protocol::size::page_len;

use crate::audit::reader::{entry, query};
use crate::decide::actor::command::actor_keys;
use crate::decide::replica::PartitionReplica;
use crate::quota::Quota;
use crate::quota::messages::{
    LeaseTotalsRequestV1, LeaseTotalsResponseV1, SharesRequestV1, SharesResponseV1, UsageRequestV1, UsageResponseV1,
};
use crate::replicas::leaders::{call_leaders, confirmed_local_leader, group_of_agent, read_leader, read_owner};
use crate::rules::tools::is_pattern;
use crate::rules::view::ControlView;
use crate::runtime::problem::not_found;
use crate::runtime::rpc::{LeaderError, REQUEST_TIMEOUT};

/// Timeout for a request to a partition's leader.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for searching the audit trail for the agent's last decision.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// The value of an audit record's kind byte that marks the record as a decision.
pub(super) const DECISION: u8 = 1;

/// Returns the usage and remaining capacity of the limits that apply to one agent.
pub async fn of(quota: Arc<Quota>, query: UsageQuery) -> Result<Vec<LimitUsage>, Problem> {
    let only = named_limit(&quota.rules.view(), &query)?;
    let UsageQuery { tenant, agent, user, .. } = query;
    let request = UsageRequestV1 { tenant, agent, user };
    let (mut limits, last) =
        read_owner(&quota.replicas, &request.tenant, &request.agent, &request, REQUEST_TIMEOUT).await?;
    limits.retain(|used| only.is_none_or(|only| only == used.limit));
    if request.user.is_empty() {
        // An agent can work for many users, so the query selects no counter of a per-user limit.
        let view = quota.rules.view();
        limits.retain(|used| view.limit(used.limit).is_some_and(|spec| !spec.key.contains(&KeyPart::User)));
    }
    let mut usage: Vec<LimitUsage> = totals(&quota, limits).await.into_iter().map(|(_, usage)| usage).collect();
    if usage.iter().any(|usage| parts_of(&usage.limit).next().is_some()) {
        let action = match last {
            Some(id) => entry::recorded(&quota.reader, id).await.ok().and_then(|(_, body)| body),
            None => None,
        };
        usage
            .iter_mut()
            .for_each(|usage| usage.key = counted(&usage.limit, last.is_some(), action.as_ref(), &request.user));
    }
    Ok(usage)
}

/// Returns the number of the limit that the query selects, if it selects one.
pub(super) fn named_limit(view: &ControlView, query: &UsageQuery) -> Result<Option<LimitNumber>, Problem> {
    let number = |id: &String| view.limit_number(&query.tenant, id).ok_or_else(|| not_found("limit", id));
    query.limit.as_ref().map(number).transpose()
}

/// Converts counters that one partition reported to usage reports. For shared limits, this adds the
/// usage of all other partitions.
pub async fn totals(quota: &Arc<Quota>, counters: Vec<LimitUsageV1>) -> Vec<(LimitUsageV1, LimitUsage)> {
    let leases: Vec<LeaseKey> = counters.iter().filter_map(|counter| counter.lease).collect();
    let (wholes, silent) = if leases.is_empty() { Default::default() } else { wholes(quota, &leases).await };
    let view = quota.rules.view();
    counters
        .into_iter()
        .filter_map(|used| Some((used, usage_of(&used, view.limit(used.limit)?, &wholes, &silent))))
        .collect()
}

/// For each lease, the total usage and the part of it that reservations have set aside.
type LeaseTotals = BTreeMap<LeaseKey, (TotalUsageV1, u64)>;

pub(super) fn is_budget(spec: &LimitSpec) -> bool {
    !matches!(spec.kind, LimitKind::Rate { .. } | LimitKind::Concurrency { .. })
}

fn usage_of(known: &LimitUsageV1, spec: &LimitSpec, wholes: &LeaseTotals, silent: &[u32]) -> LimitUsage {
    let whole = known.lease.and_then(|lease| wholes.get(&lease));
    let LimitUsageV1 { cap, used, reserved, headroom, reset_ns, .. } = *known;
    let (TotalUsageV1 { used, unknown, headroom, reset_ns }, reserved) =
        whole.copied().unwrap_or((TotalUsageV1 { used, unknown: 0, headroom, reset_ns }, reserved));
    let spent = used.saturating_sub(reserved);
    LimitUsage {
        limit: spec.clone(),
        state: is_budget(spec).then(|| budget_state(spent, cap, headroom)),
        used,
        spent,
        reserved: reserved.min(used),
        more: false,
        remaining: cap.saturating_sub(used).saturating_sub(unknown),
        reset_s: reset_ns.div_ceil(1_000_000_000),
        unconfirmed: unknown,
        missing_partitions: if known.lease.is_some() { silent.to_vec() } else { Vec::new() },
        key: BTreeMap::new(),
    }
}

/// Returns the parts of a limit's key whose values can differ between the actions of one agent,
/// such as the session.
fn parts_of(limit: &LimitSpec) -> impl Iterator<Item = KeyPart> {
    limit.key.iter().copied().filter(|part| !matches!(part, KeyPart::Tenant | KeyPart::Agent))
}

/// Returns the key values of the reported counter, such as its session and user. The user comes
/// from the query, and the other values come from the agent's last action.
fn counted(limit: &LimitSpec, has_acted: bool, body: Option<&BodyV1>, user: &str) -> BTreeMap<String, String> {
    let action = match body {
        Some(BodyV1::Decision { action, .. }) => Some(action),
        _ => None,
    };
    let named = |own: &str, of: fn(&Action) -> &String| match action {
        _ if !own.is_empty() => own.to_owned(),
        Some(action) => of(action).clone(),
        None if has_acted => "(sealed)".to_owned(),
        None => String::new(),
    };
    let part = |part| match part {
        KeyPart::Cohort => ("cohort", named(&limit.cohort, |action| &action.cohort)),
        KeyPart::Session => ("session", named("", |action| &action.session)),
        KeyPart::Tool => ("tool", named(only_tool(limit), |action| &action.name)),
        KeyPart::Region => ("region", named("", |action| &action.region)),
        KeyPart::User => ("user", user.to_owned()),
        KeyPart::Tenant | KeyPart::Agent => ("", String::new()),
    };
    parts_of(limit).map(part).map(|(part, name)| (part.to_owned(), name)).collect()
}

/// Returns the tool name if the limit applies to exactly one tool, and an empty string otherwise.
fn only_tool(limit: &LimitSpec) -> &str {
    let mut named = limit.tools_named().filter(|named| !is_pattern(named));
    named.next().filter(|_| limit.tools_named().count() == 1).map_or("", String::as_str)
}

/// A lease, with the counters that each partition reported for it.
type LeaseCounters = (LeaseKey, Vec<(u32, CountersV1)>);

/// Returns the total usage across all partitions for each lease whose parent responded. Also
/// returns the ids of the partitions that did not respond.
async fn wholes(quota: &Arc<Quota>, leases: &[LeaseKey]) -> (LeaseTotals, Vec<u32>) {
    let request = |group: GroupId| (group, SharesRequestV1 { group, leases: leases.to_vec() });
    let asks = quota.topology.partitions().map(request).collect();
    let (shares, mut silent) = call_leaders(&quota.replicas, asks, RPC_TIMEOUT).await;
    let mut asks: BTreeMap<GroupId, Vec<LeaseCounters>> = BTreeMap::new();
    for (at, lease) in leases.iter().enumerate() {
        let told = shares.iter().filter_map(|(group, told)| Some((group.0, told.get(at)?.0)));
        let Some(parent) = super::lease::parent_of(quota, lease) else { continue };
        asks.entry(parent).or_default().push((*lease, told.collect()));
    }
    let parents: Vec<GroupId> = asks.keys().copied().collect();
    let answers =
        join_all(asks.into_iter().map(|(group, told)| whole(quota, LeaseTotalsRequestV1 { group, told }))).await;
    let mut found = BTreeMap::new();
    for (parent, answer) in parents.into_iter().zip(answers) {
        match answer {
            Some(wholes) => found.extend(wholes),
            None => silent.push(parent.0),
        }
    }
    silent.sort_unstable();
    silent.dedup();
    let reserved = |at: usize| shares.values().filter_map(|told| Some(told.get(at)?.1)).fold(0, u64::saturating_add);
    let with_reserved = |(at, lease): (usize, &LeaseKey)| Some((*lease, (*found.get(lease)?, reserved(at))));
    (leases.iter().enumerate().filter_map(with_reserved).collect(), silent)
}

/// Requests usage totals from one parent partition. The request carries the lease counters of all
/// partitions, and is split into several messages if they do not fit in one.
async fn whole(quota: &Arc<Quota>, mut request: LeaseTotalsRequestV1) -> Option<Vec<(LeaseKey, TotalUsageV1)>> {
    let mut found = Vec::new();
    while !request.told.is_empty() {
        let rest = request.told.split_off(page_len(&request.told, MESSAGE_PAGE_BYTES_MAX));
        let wholes = read_leader(&quota.replicas, request.group, &request, RPC_TIMEOUT).await.ok()?;
        found.extend(request.told.iter().zip(wholes).filter_map(|((lease, _), whole)| Some((*lease, whole?))));
        request.told = rest;
    }
    Some(found)
}

impl UsageRequestV1 {
    /// Returns the usage of an agent's limits, after a quorum has confirmed that this node is the
    /// leader of the agent's partition.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> UsageResponseV1 {
        let group = group_of_agent(&quota.replicas, &self.tenant, &self.agent)?;
        let (replica, _) = confirmed_local_leader(&quota.replicas, group, REQUEST_TIMEOUT).await?;
        let view = quota.rules.view();
        let tenant = view.tenant(&self.tenant).ok_or(LeaderError::NotLeader(None))?;
        let actor = actor_keys(tenant, &self.agent);
        let last = last_decision(&quota, &replica, &actor).await;
        let (last, decision) = last.unzip();
        let DecisionLeaf { session, cohort, tool, region, .. } = decision.unwrap_or_default();
        let user = tenant.keys.keyed_id("user", &self.user);
        let subject = Subject { session, cohort, tool, region, user, ..Subject::of(actor) };
        let machine = replica.machine.lock();
        if !machine.ledger.owns(actor.slot) {
            return Err(LeaderError::NotLeader(None));
        }
        Ok((machine.ledger.usage(&subject, quota.env.clock.wall_ns()), last))
    }
}

pub(super) async fn last_decision(
    quota: &Quota,
    replica: &PartitionReplica,
    actor: &ActorKeys,
) -> Option<(DecisionId, DecisionLeaf)> {
    let tenant = Some(actor.tenant);
    let agent = Some(actor.agent);
    let kind = Some(DECISION);
    let filter = Filter { tenant, agent, kind, ..Filter::default() };
    let search = Search { filter, order: Order::Descending, from: None, limit: 1, bytes_max: 1 };
    let found = replica.store.search(&quota.reader.index_cache, &search);
    let found = timeout(&*quota.env.clock, SCAN_TIMEOUT, found).await?.ok()?;
    let may_have_moved = !replica.machine.lock().ledger.ownership().predecessors.is_empty();
    let leaf = match found.hits.first() {
        Some(hit) => LeafV1::decode(&hit.leaf).ok()?,
        None if may_have_moved => {
            let found = timeout(&*quota.env.clock, SCAN_TIMEOUT, query::newest(&quota.reader, filter, 1)).await?;
            found.into_iter().map(|record| record.leaf).max_by_key(|leaf| leaf.now_ns)?
        }
        None => return None,
    };
    let id = DecisionId { log: LogId { group: GroupId(leaf.group), era: leaf.era }, leaf_index: leaf.leaf_index };
    match leaf.event {
        LeafEvent::Decision(decision) => Some((id, *decision)),
        _ => None,
    }
}

impl SharesRequestV1 {
    /// Returns the state of a partition's leases, after a quorum has confirmed that this node is
    /// the partition's leader.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> SharesResponseV1 {
        let (replica, _) = confirmed_local_leader(&quota.replicas, self.group, RPC_TIMEOUT).await?;
        let machine = replica.machine.lock();
        let now_ns = quota.env.clock.wall_ns();
        // Debt is the amount spent in excess of a lease. Do not report debt that has expired,
        // because the parent partition discards it too.
        let lives = |share: &Share| share.counters.debt() == share.debt(now_ns);
        let shares = self.leases.iter().map(|lease| machine.ledger.share(lease));
        let reports = shares.map(|share| if lives(&share) { share.counters } else { CountersV1::default() });
        let held = machine.ledger.reserved();
        Ok(reports
            .zip(self.leases.iter().map(|lease| held.get(&(lease.limit, lease.key)).copied().unwrap_or(0)))
            .collect())
    }
}

impl LeaseTotalsRequestV1 {
    /// Returns the total usage of leases, after a quorum has confirmed that this node is the leader
    /// of their parent partition.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> LeaseTotalsResponseV1 {
        let (replica, _) = confirmed_local_leader(&quota.replicas, self.group, RPC_TIMEOUT).await?;
        let machine = replica.machine.lock();
        let now_ns = quota.env.clock.wall_ns();
        let wholes = self.told.iter().map(|(lease, reported)| machine.ledger.whole(lease, reported, now_ns));
        Ok(wholes.collect())
    }
}
