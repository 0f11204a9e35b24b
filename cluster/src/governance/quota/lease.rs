//! The lease protocol between partitions.
//!
//! Leases are measured in the limit's units, such as requests or tokens. An action that is waiting
//! for leases *pins* the units that it needs, which sets them aside for that action.
//!
//! If a partition's lease is too small for an action, its leader requests more units from the
//! leader of the parent. The parent may *recall* (take back) unused units from other children to
//! satisfy the request. Leaders also renew leases in the background, both after actions and on a
//! timer.
//!
//! This module only exchanges messages. The replicated state machines (ledgers) of the parent and
//! the child decide what is granted and returned. A lost message only causes a delay: each request
//! contains the lease's cumulative counters, so a retried request receives the same grant.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};

use nethical_ledger::command::{
    CloseStepV1, CountersV1, HeaderV1, LeaseDemandV1, LeaseGrantV1, LeaseKey, LifetimeTotalsV1,
};
use nethical_ledger::outcome::{LeasePrefetchV1, OutcomeV1};
use nethical_ledger::quota::renewal::SCAN_INTERVAL_NS;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::topology::Topology;
use nethical_protocol::{probe, sometimes};

use crate::control::state::view::ControlView;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::actor::lease_requests::{LeaseOutcome, LeaseStage, PendingLeaseRequest, coalescing_key};
use crate::decide::replica::PartitionReplica;
use crate::governance::quota::Quota;
use crate::governance::quota::messages::{LeaseRequestV1, LeaseResponseV1, RecallRequestV1, RecallResponseV1};
use crate::replicas::leaders::{call_leader, call_slot_owner, local_leader};
use crate::runtime::rpc::LeaderError;

/// Maximum time that a child partition waits for the parent partition's response. It allows for one
/// recall of unused units ([`RECALL_TIMEOUT`]), three Raft commits of 120 ms each and two round
/// trips of 330 ms each. Two round trips are needed if the first node contacted only redirects to
/// the leader.
pub(super) const PARENT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Maximum time that a parent partition waits for its children to return unused units. It allows
/// for [`IN_USE_TIMEOUT`], one Raft commit and two round trips of 330 ms each.
const RECALL_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Maximum time that a child partition delays its response to a recall while waiting actions have
/// pinned the units.
///
/// While an action waits for one lease, it may pin units of other leases for up to
/// `SHORT_PIN_NS`. This timeout is slightly longer, so that the pin expires first. The recalled
/// units can then go to an action that is able to spend them immediately.
const IN_USE_TIMEOUT: Duration = Duration::from_millis(400);
/// Interval at which a child partition checks whether waiting actions still need the units that it
/// is about to return.
const IN_USE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for committing an entry to the partition's own log.
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The `Retry-After` value, in milliseconds, when a lease request fails.
const RETRY_MS: u64 = 500;

/// Concurrently requests more units for every lease that is too small for an action.
///
/// When this function returns, a grant or a refusal from each parent partition has reached `stage` in the
/// partition's own log. Concurrent callers share one request, so another caller may already have spent
/// the granted units. If the caller stops waiting, its requests still complete. The granted units
/// then remain available until they are spent or the parent recalls them.
///
/// # Errors
/// Returns `lease-unavailable` if a request failed or timed out, which means that no decision has
/// been made. As an exception, failures are ignored if any parent refused its request, because one
/// exhausted limit is enough to decide the action.
pub async fn fetch_all(
    quota: &Arc<Quota>,
    leader_state: &Arc<LeaderState>,
    requests: Vec<LeaseDemandV1>,
    stage: LeaseStage,
) -> Result<(), Problem> {
    let fetched = join_all(requests.iter().map(|request| fetch(quota, leader_state, *request, stage))).await;
    let refused = fetched.iter().filter(|result| matches!(result, Ok(LeaseOutcome::Refused))).count();
    sometimes!(requests.len() > 1 && refused == 0, "leases on several limits were granted in one round");
    sometimes!(refused > 1, "several parents refused in one round");
    match fetched.into_iter().find_map(Result::err) {
        Some(problem) if refused == 0 => Err(problem),
        _ => Ok(()),
    }
}

/// Queues a demand for one lease and waits for its outcome. Concurrent demands share one request,
/// which runs in its own task so that it completes even if this caller is cancelled.
async fn fetch(
    quota: &Arc<Quota>,
    leader_state: &Arc<LeaderState>,
    request: LeaseDemandV1,
    stage: LeaseStage,
) -> Result<LeaseOutcome, Problem> {
    let (mut receiver, is_first) = leader_state.lease_requests.join(&request);
    if is_first {
        quota.env.scope.spawn(fetch_and_notify(quota.clone(), leader_state.clone(), coalescing_key(&request)));
    }
    let progress = receiver.wait_for(|progress| progress.as_ref().is_some_and(|(reached, _)| *reached >= stage)).await;
    match progress.as_deref() {
        Ok(Some((_, result))) => result.clone(),
        _ => Err(unavailable_error("this node is no longer the partition's leader")),
    }
}

/// Starts background requests that renew leases and report any spending in excess of a lease. The
/// responses are written to the partition's Raft log. If a response is lost, the next action that
/// uses the lease triggers another request.
pub fn start_prefetches(quota: &Arc<Quota>, leader_state: &Arc<LeaderState>, prefetches: &[LeasePrefetchV1]) {
    for due in prefetches {
        let request = leader_state.machine().lock().ledger.prefetch_request(due, quota.env.clock.wall_ns());
        if let Some(request) = request.filter(|request| leader_state.lease_requests.request_prefetch(*request)) {
            quota.env.scope.spawn(fetch_and_notify(quota.clone(), leader_state.clone(), coalescing_key(&request)));
        }
    }
}

/// Periodically renews leases, or returns their unused units, in all partitions that this node
/// leads. Renewals are normally triggered by actions, so this timer is needed for idle leases. Runs
/// until the node stops.
pub async fn run_renewals(quota: Arc<Quota>) {
    loop {
        quota.env.clock.tick(Duration::from_nanos(SCAN_INTERVAL_NS)).await;
        for leader_state in quota.replicas.partitions().iter().filter_map(|replica| replica.leader_state()) {
            let admitted: Vec<LeaseDemandV1> = {
                let machine = leader_state.machine().lock();
                let due = machine.ledger.due_leases(quota.env.clock.wall_ns());
                due.filter(|request| leader_state.lease_requests.request_prefetch(*request)).collect()
            };
            for request in admitted {
                quota.env.scope.spawn(fetch_and_notify(quota.clone(), leader_state.clone(), coalescing_key(&request)));
            }
        }
    }
}

/// Sends the queued requests for one lease until the queue is empty, and passes the results to the
/// waiting actions.
async fn fetch_and_notify(quota: Arc<Quota>, leader_state: Arc<LeaderState>, lease_key: (LeaseKey, bool)) {
    while let Some(PendingLeaseRequest { mut demand, result_sender, is_prefetch }) =
        leader_state.lease_requests.take_next(&lease_key)
    {
        if is_prefetch {
            let LeaseDemandV1 { lease, is_critical, .. } = demand;
            let is_return_due = leader_state.machine().lock().ledger.is_return_due(&lease, quota.env.clock.wall_ns());
            if is_return_due {
                return_expiring(&quota, &leader_state, lease).await;
            } else {
                prefetch(&quota, &leader_state, LeasePrefetchV1 { lease, is_critical }).await;
            }
            continue;
        }
        // Refresh the counters, because units may have been spent or granted since the request was
        // queued.
        demand.counters = leader_state.machine().lock().ledger.lease_share(&demand.lease).counters;
        let fetched = match request_grant_with_credit(&quota, &leader_state, demand).await {
            Ok(grant) => {
                // `join` polls in order, so the grant is queued before the actions that are notified here.
                let notify = async { result_sender.send_replace(Some((LeaseStage::Proposed, Ok(outcome_of(&grant))))) };
                join(accept_grant(&quota, &leader_state, grant), notify).await.0
            }
            Err(problem) => Err(problem),
        };
        sometimes!(fetched.is_err(), "a lease request failed");
        result_sender.send_replace(Some((LeaseStage::Committed, fetched)));
    }
}

/// Works like [`request_grant`], but does not return a refusal that ignores a credit. A credit counts only
/// once the child reports it within a lifetime, so a request that opens the lifetime is repeated.
async fn request_grant_with_credit(
    quota: &Quota,
    leader_state: &LeaderState,
    demand: LeaseDemandV1,
) -> Result<LeaseGrantV1, Problem> {
    let grant = request_grant(quota, demand).await?;
    let opens_lifetime = grant.lifetime_ns.0 > demand.counters.lifetime_start_ns;
    if !grant.is_refused || !opens_lifetime || demand.counters.credited == 0 {
        return Ok(grant);
    }
    accept_grant(quota, leader_state, LeaseGrantV1 { is_refused: false, ..grant }).await?;
    let counters = leader_state.machine().lock().ledger.lease_share(&demand.lease).counters;
    request_grant(quota, LeaseDemandV1 { counters, ..demand }).await
}

/// Gives up the unused units of a lease that is about to expire, and reports this to the parent
/// partition. If the report fails, the parent counts the units as spent.
async fn return_expiring(quota: &Arc<Quota>, leader_state: &LeaderState, lease: LeaseKey) {
    let Some(replica) = quota.replicas.partition(leader_state.group()) else { return };
    if return_unused(&replica, leader_state, lease).await.is_some() {
        let report = leader_state.machine().lock().ledger.report_request(lease, false);
        let _ = fetch_once(quota, leader_state, report).await;
    }
}

/// Renews a lease or reports its *debt*, which is the amount spent in excess of the lease. Does
/// nothing if neither is necessary any more.
///
/// A lease is valid for a limited period, its *lifetime*. Debt can be reported only for the current
/// lifetime. If the response to the first request starts a new lifetime, any remaining debt or
/// credit is reported in a second request.
async fn prefetch(quota: &Arc<Quota>, leader_state: &Arc<LeaderState>, due: LeasePrefetchV1) {
    let read_state = || {
        let machine = leader_state.machine().lock();
        (
            machine.ledger.prefetch_request(&due, quota.env.clock.wall_ns()),
            machine.ledger.lease_share(&due.lease).counters,
        )
    };
    let (Some(request), _) = read_state() else { return };
    let fetched = fetch_once(quota, leader_state, request).await;
    sometimes!(fetched.is_err(), "a lease request failed");
    let (next_request, counters) = read_state();
    if fetched.is_err() || counters.lifetime_start_ns == request.counters.lifetime_start_ns {
        return;
    }
    if let Some(next_request) = next_request
        && counters.debt() > 0
    {
        sometimes!(true, "a lease's new incarnation took over its debt");
        let _ = fetch_once(quota, leader_state, next_request).await;
    } else if counters.credited > 0 {
        let report = leader_state.machine().lock().ledger.report_request(due.lease, due.is_critical);
        let _ = fetch_once(quota, leader_state, report).await;
    }
}

/// Sends one request to the lease's parent, and commits the grant or refusal to this partition's log.
async fn fetch_once(
    quota: &Arc<Quota>,
    leader_state: &LeaderState,
    request: LeaseDemandV1,
) -> Result<LeaseOutcome, Problem> {
    let grant = request_grant(quota, request).await?;
    accept_grant(quota, leader_state, grant).await
}

/// Sends one request to the lease's parent, and returns its grant or refusal.
async fn request_grant(quota: &Quota, request: LeaseDemandV1) -> Result<LeaseGrantV1, Problem> {
    let parent = || {
        let detail = "this node has not received the settings of the limit's tenant";
        parent_of(quota, &request.lease).ok_or_else(|| Problem::new(Code::LeaseUnavailable, detail))
    };
    let response = call_slot_owner(&quota.replicas, parent, &LeaseRequestV1 { request }, PARENT_TIMEOUT).await;
    let response = response.map_err(|problem| unavailable_error(&problem.detail))?;
    if response.lease != request.lease {
        return Err(unavailable_error(
            "the partition that manages the shared limit responded with a lease other than the requested one",
        ));
    }
    Ok(response)
}

fn outcome_of(grant: &LeaseGrantV1) -> LeaseOutcome {
    if grant.is_refused { LeaseOutcome::Refused } else { LeaseOutcome::Granted }
}

/// Commits a grant or refusal to this partition's log. The command is queued when the future is first polled.
async fn accept_grant(quota: &Quota, leader_state: &LeaderState, grant: LeaseGrantV1) -> Result<LeaseOutcome, Problem> {
    let replica = quota
        .replicas
        .partition(leader_state.group())
        .ok_or_else(|| unavailable_error("this node has no replica of the partition"))?;
    replica
        .propose(leader_state, HeaderV1::AcceptLease(grant), Vec::new(), PROPOSE_TIMEOUT)
        .await
        .map_err(|problem| unavailable_error(&problem.detail))?;
    Ok(outcome_of(&grant))
}

/// Returns the parent partition, which grants a lease. It owns the lease's slot in the tenant's
/// default home. For a counter that spans all tenants, it is in the cluster's first home.
pub(crate) fn parent_of(quota: &Quota, lease: &LeaseKey) -> Option<GroupId> {
    parent_in_topology(&quota.topology.latest(), &quota.control_cache.view(), lease)
}

/// Like [`parent_of`], but uses the given topology and control state.
pub(crate) fn parent_in_topology(topology: &Topology, view: &ControlView, lease: &LeaseKey) -> Option<GroupId> {
    let home = if lease.tenant.is_none() {
        topology.homes.first()
    } else {
        topology.home(view.record_tenant(lease.tenant).ok()?.spec.default_home_name())
    };
    home?.partition_of(lease.slot)
}

/// Returns the error for an action whose partition has used up its lease and cannot obtain more
/// units right now. The error means that no decision was made on the action.
pub fn unavailable_error(reason: &str) -> Problem {
    let detail =
        format!("this partition has used up its portion of a shared limit and could not obtain more: {reason}");
    Problem::new(Code::LeaseUnavailable, detail).retry_after_ms(RETRY_MS)
}

impl LeaseRequestV1 {
    /// Handles a child's lease request, if this node is the leader of the parent partition.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> LeaseResponseV1 {
        let Self { request } = self;
        let parent = parent_of(&quota, &request.lease).ok_or(LeaderError::NotLeader(None))?;
        let (replica, leader_state) = local_leader(&quota.replicas, parent)?;
        match grant(&quota, &replica, &leader_state, request).await {
            Ok(grant) => Ok(grant),
            Err(GrantError::TableFull) => Ok(LeaseGrantV1 {
                lease: request.lease,
                is_refused: true,
                is_table_full: true,
                is_critical: request.is_critical,
                reported: request.counters.spent,
                used: request.counters.spent,
                ..LeaseGrantV1::default()
            }),
            Err(GrantError::SlotElsewhere) => Err(LeaderError::NotLeader(None)),
            Err(GrantError::Unavailable(reason)) => Err(Problem::new(Code::LeaseUnavailable, reason).into()),
        }
    }
}

/// Why a parent could neither grant units nor find the limit exhausted.
enum GrantError {
    /// The tenant has no room for the counter or the lease.
    TableFull,
    /// The counter has moved, or is moving, to another partition.
    SlotElsewhere,
    /// A temporary failure, with its description.
    Unavailable(String),
}

/// Grants a lease from the limit's remaining units. If too few remain, recalls unused units from
/// the other child partitions and tries again.
async fn grant(
    quota: &Arc<Quota>,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    request: LeaseDemandV1,
) -> Result<LeaseGrantV1, GrantError> {
    let first = propose_grant(replica, leader_state, request).await?;
    if first.covers(&request) {
        return Ok(first.to_grant(&request));
    }
    if let Some(available_units) = leader_state.lease_requests.cached_shortage(&request, quota.env.clock.now()) {
        sometimes!(true, "a lease was refused without another recall");
        return Ok(first.to_refusal(&request, available_units.max(first.free_units)));
    }

    let remaining = first.remaining_demand(&request);
    let recalls =
        join_all(first.other_children.iter().map(|child| recall_from(quota, replica, leader_state, *child, remaining)))
            .await;
    // If a recall fails and the child has no quorum, its units count as spent, because it cannot return them.
    let is_lost = |child| {
        let is_unreachable =
            quota.replicas.rpc.is_quorum_unreachable(GroupId(child)) || quota.topology.was_dropped(GroupId(child));
        is_unreachable && !probe::planted("lost-child-is-awaited")
    };
    let all_responded =
        first.other_children.iter().zip(&recalls).all(|(child, recall)| recall.is_some() || is_lost(*child));
    // The children reported their current usage when they responded to the recalls, so this total
    // is up to date.
    let used = recalls.iter().flatten().map(|recall| recall.used).max().unwrap_or(0);

    // Units can have become free through a recall, through a credit in its response, or because a child
    // closed its lease meanwhile. The first attempt may also only have repeated an earlier grant that never
    // reached the child, which leaves the parent's remaining units untouched.
    let may_have_more = recalls.iter().any(Option::is_some) || first.newly_granted(&request) > 0;
    let second = if may_have_more { propose_grant(replica, leader_state, remaining).await } else { Ok(first) };
    let second = second.map(|second| GrantResult { used: second.used.max(used), ..second });
    match second {
        Ok(second) if second.covers(&request) => Ok(second.to_grant(&request)),
        // The limit counts as exhausted only if every child has responded to the recall or is lost.
        Ok(second) if all_responded => {
            sometimes!(
                second.newly_granted(&request) > 0,
                "a parent had less capacity than the waiting actions needed"
            );
            leader_state.lease_requests.record_shortage(&request, second.free_units, quota.env.clock.now());
            Ok(second.to_refusal(&request, second.free_units))
        }
        Ok(second) if second.newly_granted(&request) > 0 => Ok(second.to_grant(&request)),
        Ok(_) => Err(GrantError::Unavailable(
            "another partition may hold an unused portion of the limit, but did not respond".to_owned(),
        )),
        Err(error) => Err(error),
    }
}

/// Recalls the unused units of one child partition and records their return in the parent's log.
/// Returns the result of applying that log entry, or `None` if the child did not respond or the
/// entry could not be recorded.
pub(super) async fn recall_from(
    quota: &Arc<Quota>,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    child: u32,
    request: LeaseDemandV1,
) -> Option<GrantResult> {
    let lifetime = replica.machine.lock().ledger.granted_lifetime(&request.lease, child);
    let recall = RecallRequestV1 { group: GroupId(child), lease: request.lease, lifetime };
    if quota.topology.was_dropped(recall.group) {
        return None;
    }
    let counters = call_leader(&quota.replicas, recall.group, &recall, RECALL_TIMEOUT).await.ok()?;

    // A demand for no units only reports the child's counters to the parent's ledger.
    let report = LeaseDemandV1 {
        child,
        counters,
        needed_units: 0,
        waiting_units: 0,
        desired_units: 0,
        pinned_units: 0,
        immediate_units: 0,
        ..request
    };
    propose_grant(replica, leader_state, report).await.ok()
}

/// The result of applying a lease request to the parent's ledger.
pub(super) struct GrantResult {
    lifetime_ns: (u64, u64),
    granted: u64,
    wait_ns: u64,
    free_units: u64,
    other_children: Vec<u32>,
    used: u64,
    closed: u64,
    headroom: u64,
}

impl GrantResult {
    /// Returns the number of granted units that are new to the child, based on the counters in its
    /// request.
    fn newly_granted(&self, request: &LeaseDemandV1) -> u64 {
        // The counters are cumulative, but start at 0 in each lifetime of the lease.
        let already_granted =
            if self.lifetime_ns.0 == request.counters.lifetime_start_ns { request.counters.granted } else { 0 };
        self.granted.saturating_sub(already_granted)
    }

    /// Returns `true` if the grant is large enough for all actions that are waiting at the child.
    fn covers(&self, request: &LeaseDemandV1) -> bool {
        self.newly_granted(request) >= request.waiting_units
    }

    /// Returns a request for the units that are still needed, as the child would send it after
    /// receiving this grant.
    fn remaining_demand(&self, request: &LeaseDemandV1) -> LeaseDemandV1 {
        let newly_granted = self.newly_granted(request);
        if newly_granted == 0 {
            return *request;
        }
        let lifetime_start_ns = self.lifetime_ns.0;
        let reported = if lifetime_start_ns == request.counters.lifetime_start_ns {
            request.counters
        } else {
            CountersV1::default()
        };
        let waiting_units = request.waiting_units.saturating_sub(newly_granted);
        let counters = CountersV1 { lifetime_start_ns, granted: self.granted, ..reported };
        LeaseDemandV1 {
            counters,
            needed_units: request.needed_units.min(waiting_units),
            waiting_units,
            desired_units: waiting_units,
            ..*request
        }
    }

    /// Builds the response to a request that the limit cannot satisfy. It may still contain a partial grant.
    fn to_refusal(&self, request: &LeaseDemandV1, available_units: u64) -> LeaseGrantV1 {
        LeaseGrantV1 { is_refused: true, available_units, ..self.to_grant(request) }
    }

    /// Builds the response to `request`.
    fn to_grant(&self, request: &LeaseDemandV1) -> LeaseGrantV1 {
        let Self { lifetime_ns, granted, wait_ns, used, closed, .. } = *self;
        LeaseGrantV1 {
            lease: request.lease,
            lifetime_ns,
            granted,
            is_refused: false,
            available_units: 0,
            is_table_full: false,
            wait_ns,
            is_critical: request.is_critical,
            pinned_units: request.pinned_units,
            pinned_ns: request.pinned_ns,
            used,
            reported: request.counters.spent,
            closed,
            headroom: self.headroom,
        }
    }
}

/// Proposes a lease request to the parent's log and returns the result of applying it.
async fn propose_grant(
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    request: LeaseDemandV1,
) -> Result<GrantResult, GrantError> {
    let proposed = replica.propose(leader_state, HeaderV1::GrantLease(request), Vec::new(), PROPOSE_TIMEOUT).await;
    let (entry, position) = proposed.map_err(|problem| GrantError::Unavailable(problem.detail))?;
    match entry.results[position].outcome.clone() {
        OutcomeV1::LeaseGranted { lifetime_ns, granted, wait_ns, free_units, other_children, used, closed } => {
            let headroom = replica.machine.lock().ledger.lease_headroom(&request.lease);
            Ok(GrantResult { lifetime_ns, granted, wait_ns, free_units, other_children, used, closed, headroom })
        }
        OutcomeV1::LeaseTableFull => Err(GrantError::TableFull),
        OutcomeV1::SlotElsewhere => Err(GrantError::SlotElsewhere),
        _ => Err(GrantError::Unavailable(
            "the partition that manages the shared limit is not ready: it has not yet received the limit, or has not \
             yet started the limit's current window"
                .to_owned(),
        )),
    }
}

impl RecallRequestV1 {
    /// Handles a parent's recall request, if this node is the leader of the child partition.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> RecallResponseV1 {
        let (replica, leader_state) = local_leader(&quota.replicas, self.group)?;
        let counters = return_unused(&replica, &leader_state, self.lease).await.ok_or(LeaderError::NotLeader(None))?;
        let Some(lifetime) = self.lifetime.filter(|lifetime| lifetime.is_missing_from(&counters)) else {
            return Ok(counters);
        };

        // A grant was lost or is still on its way. The ledger closes the lifetime only if it is idle.
        let step = CloseStepV1::Close(vec![(self.lease, lifetime.start_ns)]);
        propose_close_step(&replica, &leader_state, step).await?;
        Ok(replica.machine.lock().ledger.lease_share(&self.lease).counters)
    }
}

/// Commits one step of closing leases, and returns the lifetimes that are ready for the next.
pub(super) async fn propose_close_step(
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    step: CloseStepV1,
) -> Result<Vec<(LeaseKey, LifetimeTotalsV1)>, Problem> {
    let (entry, position) =
        replica.propose(leader_state, HeaderV1::CloseLeases(step), Vec::new(), PROPOSE_TIMEOUT).await?;
    match &entry.results[position].outcome {
        OutcomeV1::LeasesClosed(lifetimes) => Ok(lifetimes.clone()),
        _ => Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again")),
    }
}

/// Gives the unused units of a lease back to the parent partition. Returns the lease's counters
/// once this is committed in the child's log. A child that has no unused units responds
/// immediately.
///
/// If waiting actions have pinned the units, the child first waits until those actions spend or
/// unpin them. If a renewal is in flight, the child waits for it and gives back the renewed units
/// too. Without these waits, the parent could refuse another child's request while this child still
/// has unused units. The wait is limited to [`IN_USE_TIMEOUT`].
async fn return_unused(replica: &PartitionReplica, leader_state: &LeaderState, lease: LeaseKey) -> Option<CountersV1> {
    let deadline = leader_state.now() + IN_USE_TIMEOUT;
    loop {
        let is_renewing = leader_state.lease_requests.is_renewing(&lease) && leader_state.now() < deadline;
        let share = replica.machine.lock().ledger.lease_share(&lease);
        let clock = &leader_state.context().env.clock;
        if !is_renewing && share.counters.balance() == 0 {
            return Some(share.counters);
        }
        let can_return_units = !is_renewing && share.counters.balance() > share.pinned_at(clock.wall_ns());
        if can_return_units || leader_state.now() >= deadline {
            break;
        }
        sometimes!(!is_renewing, "a recall waited for an action that was using the lease");
        clock.sleep(IN_USE_POLL_INTERVAL).await;
    }
    let proposed = replica.propose(leader_state, HeaderV1::ReturnLease(lease), Vec::new(), PROPOSE_TIMEOUT).await;
    let (entry, position) = proposed.ok()?;
    match entry.results[position].outcome {
        OutcomeV1::LeaseChanged(counters) => Some(counters),
        _ => None,
    }
}
