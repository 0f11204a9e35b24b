//! Leases between partitions. If a group's share of a limit is too small, its leader asks the
//! leader of the limit's parent. The parent may make other groups return unused units (ARCHITECTURE
//! 7). Leaders also renew shares in the background, after actions and on a timer.
//!
//! Apply makes all decisions on both sides; this module only sends messages. A lost message costs
//! only time: the repeated request has the same counters and gets the same grant.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_ledger::command::{CountersV1, HeaderV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use nethical_ledger::outcome::{LeasePrefetchV1, OutcomeV1};
use nethical_ledger::quota::renewal::SCAN_INTERVAL_NS;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;

use crate::decide::actor::lease_requests::{LeaseOutcome, PendingLeaseRequest, place_of};
use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::quota::Quota;
use crate::quota::messages::{LeaseRequestV1, LeaseResponseV1, RecallRequestV1, RecallResponseV1};
use crate::replicas::leaders::{call_leader, local_leader};
use crate::rules::view::ControlView;
use crate::runtime::rpc::LeaderError;

/// Maximum wait of a child for its parent. Covers a recall, three commits of 120 ms, and two round
/// trips of 330 ms: the first node that is asked may only name the leader.
const PARENT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Maximum wait of a parent for other children's returns. Covers [`IN_USE_TIMEOUT`], one commit and
/// two such round trips.
const RECALL_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Maximum wait of a child until its actions release units that it should return. Slightly longer
/// than actions may keep unneeded units (`PINNED_AFTER_NS`), so that an action which needs nothing
/// else can get them.
const IN_USE_TIMEOUT: Duration = Duration::from_millis(400);
/// Interval between two checks of units still in use.
const IN_USE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for an entry in the group's own log.
const PROPOSE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Retry-After in milliseconds if a parent could not be asked.
const RETRY_MS: u64 = 500;

/// Requests all missing shares for an action at once. On return, the group's own log has a larger
/// share or a refusal from each parent. Several callers share one request, so another may have used
/// up the units. If a caller stops waiting, its requests continue; the units stay available or are
/// returned when the parent needs them.
///
/// # Errors
/// `lease-unavailable` if no parent has refused, but one could not be asked in time. Nothing is
/// then decided. A single refusal decides the action, whatever the other parents answer.
pub async fn fetch_all(
    quota: &Arc<Quota>,
    leader_state: &Arc<LeaderState>,
    asks: Vec<LeaseDemandV1>,
) -> Result<(), Problem> {
    let fetched = join_all(asks.iter().map(|request| fetch(quota, leader_state, *request))).await;
    let refused = fetched.iter().filter(|fetched| matches!(fetched, Ok(LeaseOutcome::Refused))).count();
    sometimes!(asks.len() > 1 && refused == 0, "shares of several limits came in one round");
    sometimes!(refused > 1, "several parents refused in one round");
    match fetched.into_iter().find_map(Result::err) {
        Some(problem) if refused == 0 => Err(problem),
        _ => Ok(()),
    }
}

async fn fetch(
    quota: &Arc<Quota>,
    leader_state: &Arc<LeaderState>,
    request: LeaseDemandV1,
) -> Result<LeaseOutcome, Problem> {
    let (mut receiver, is_first) = leader_state.fetches.join(&request);
    if is_first {
        quota.env.scope.spawn(fetch_and_notify(quota.clone(), leader_state.clone(), place_of(&request)));
    }
    let answer = receiver.wait_for(Option::is_some).await.map(|fetched| fetched.clone());
    answer.ok().flatten().unwrap_or_else(|| Err(unavailable("this leader ended")))
}

/// Renews shares and reports units that were counted before a grant, in the background. The answers
/// go to the log. If one is lost, the next such action asks again.
pub fn fetch_ahead(quota: &Arc<Quota>, leader_state: &Arc<LeaderState>, ahead: &[LeasePrefetchV1]) {
    for one in ahead {
        let request = leader_state.machine().lock().ledger.prefetch_request(one, quota.env.clock.wall_ns());
        if let Some(request) = request.filter(|request| leader_state.fetches.request_prefetch(*request)) {
            quota.env.scope.spawn(fetch_and_notify(quota.clone(), leader_state.clone(), place_of(&request)));
        }
    }
}

/// Renews and returns the shares that become due between actions, in the partitions that this node
/// leads. Runs until the node stops.
pub async fn run_renewals(quota: Arc<Quota>) {
    loop {
        quota.env.clock.tick(Duration::from_nanos(SCAN_INTERVAL_NS)).await;
        for leader_state in quota.replicas.partitions().iter().filter_map(|replica| replica.leader_state()) {
            let admitted: Vec<LeaseDemandV1> = {
                let machine = leader_state.machine().lock();
                let due = machine.ledger.due_leases(quota.env.clock.wall_ns());
                due.filter(|request| leader_state.fetches.request_prefetch(*request)).collect()
            };
            for request in admitted {
                quota.env.scope.spawn(fetch_and_notify(quota.clone(), leader_state.clone(), place_of(&request)));
            }
        }
    }
}

/// Sends requests until there are no more.
async fn fetch_and_notify(quota: Arc<Quota>, leader_state: Arc<LeaderState>, lease_key: (LeaseKey, bool)) {
    while let Some(PendingLeaseRequest { mut request, result_sender, is_ahead }) = leader_state.fetches.next(&lease_key)
    {
        if is_ahead {
            let LeaseDemandV1 { lease, is_critical, .. } = request;
            let is_return_due = leader_state.machine().lock().ledger.is_return_due(&lease, quota.env.clock.wall_ns());
            if is_return_due {
                return_ending(&quota, &leader_state, lease).await;
            } else {
                prefetch(&quota, &leader_state, LeasePrefetchV1 { lease, is_critical }).await;
            }
            continue;
        }
        // Updates the counters, because more may have been used or received since.
        request.counters = leader_state.machine().lock().ledger.share(&request.lease).counters;
        let fetched = fetch_once(&quota, &leader_state, request).await;
        sometimes!(fetched.is_err(), "a lease was not to be had");
        result_sender.send_replace(Some(fetched));
    }
}

/// Returns the units of a share that is about to end, and tells the parent. If this fails, the
/// parent counts them as spent.
async fn return_ending(quota: &Arc<Quota>, leader_state: &LeaderState, lease: LeaseKey) {
    let Some(replica) = quota.replicas.partition(leader_state.group()) else { return };
    if give_back(&replica, leader_state, lease).await.is_some() {
        let report = leader_state.machine().lock().ledger.report_request(lease, false);
        let _ = fetch_once(quota, leader_state, report).await;
    }
}

/// Renews a share or reports the units now owed, if that is still needed. Repeats this once if the
/// share was reset meanwhile, because only then the debt can be reported.
async fn prefetch(quota: &Arc<Quota>, leader_state: &Arc<LeaderState>, ahead: LeasePrefetchV1) {
    let now = || {
        let machine = leader_state.machine().lock();
        (
            machine.ledger.prefetch_request(&ahead, quota.env.clock.wall_ns()),
            machine.ledger.share(&ahead.lease).counters,
        )
    };
    let (Some(request), _) = now() else { return };
    let fetched = fetch_once(quota, leader_state, request).await;
    sometimes!(fetched.is_err(), "a lease was not to be had");
    let (again, receiver) = now();
    if let (Ok(_), Some(again)) = (fetched, again)
        && receiver.born_ns != request.counters.born_ns
        && receiver.debt() > 0
    {
        sometimes!(true, "a share's new life took over what was owed");
        let _ = fetch_once(quota, leader_state, again).await;
    }
}

async fn fetch_once(
    quota: &Arc<Quota>,
    leader_state: &LeaderState,
    request: LeaseDemandV1,
) -> Result<LeaseOutcome, Problem> {
    let parent = parent_of(quota, &request.lease).ok_or_else(|| unavailable("its tenant is unknown here"))?;
    let message = LeaseRequestV1 { group: parent, request };
    let take = call_leader(&quota.replicas, parent, &message, PARENT_TIMEOUT).await;
    let take = take.map_err(|problem| unavailable(&problem.detail))?;
    if take.lease != request.lease {
        return Err(unavailable("the parent answered for another limit"));
    }
    let replica = quota
        .replicas
        .partition(leader_state.group())
        .ok_or_else(|| unavailable("the partition has no replica here"))?;
    let outcome = if take.refused { LeaseOutcome::Refused } else { LeaseOutcome::Granted };
    let take = HeaderV1::LeaseTake(take);
    replica
        .propose(leader_state, take, Vec::new(), PROPOSE_TIMEOUT)
        .await
        .map_err(|problem| unavailable(&problem.detail))?;
    Ok(outcome)
}

/// Parent of a lease: a partition of its tenant's own home. A counter for all tenants is in the
/// cluster's first home.
pub(crate) fn parent_of(quota: &Quota, lease: &LeaseKey) -> Option<GroupId> {
    parent_in(&quota.topology.now(), &quota.rules.view(), lease)
}

/// Like [`parent_of`], under this topology and these rules.
pub(crate) fn parent_in(topology: &Topology, view: &ControlView, lease: &LeaseKey) -> Option<GroupId> {
    let home = match lease.tenant.is_none() {
        true => topology.homes.first(),
        false => topology.home(view.tenant_of(lease.tenant).ok()?.spec.default_home_name()),
    };
    home?.lease_parent(lease.slot)
}

/// Problem for a used-up share that cannot be enlarged now. Nothing was decided.
pub fn unavailable(why: &str) -> Problem {
    let detail = format!("this partition's share of a limit is spent, and its parent could not be asked: {why}");
    Problem::new(Code::LeaseUnavailable, detail).retry_after_ms(RETRY_MS)
}

impl LeaseRequestV1 {
    /// Answers a child's request, if this node leads the parent group.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> LeaseResponseV1 {
        let (replica, leader_state) = local_leader(&quota.replicas, self.group)?;
        grant(&quota, &replica, &leader_state, self.request)
            .await
            .map_err(|why| Problem::new(Code::LeaseUnavailable, why).into())
    }
}

/// Grants from the remaining units. If they are too few, makes other groups return unused ones and
/// tries again.
async fn grant(
    quota: &Arc<Quota>,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    request: LeaseDemandV1,
) -> Result<LeaseGrantV1, String> {
    let first = granted_in(replica, leader_state, request).await?;
    if first.covers(&request) {
        return Ok(first.take(&request, false));
    }
    if leader_state.fetches.is_drained(&request, quota.env.clock.now()) {
        sometimes!(true, "a lease was refused without another recall");
        return Ok(first.take(&request, true));
    }
    let rest = first.rest_of(&request);
    let freed = join_all(first.others.iter().map(|child| freed_by(quota, replica, leader_state, (*child, rest)))).await;
    let everybody = freed.iter().all(Option::is_some);
    let came_back = freed.iter().flatten().any(|noted| noted.freed > 0);
    // The other groups have now reported their usage.
    let used = freed.iter().flatten().map(|noted| noted.used).max().unwrap_or(0);
    // The first answer may only have repeated a grant that was lost, such as that of a renewal.
    let may_have_more = came_back || first.given(&request) > 0;
    let again = if may_have_more { granted_in(replica, leader_state, rest).await } else { Ok(first) };
    let again = again.map(|again| LeaseResponse { used: again.used.max(used), ..again });
    match again {
        Ok(again) if again.covers(&request) => Ok(again.take(&request, false)),
        // Only if every group has answered, it is certain that nothing is left.
        Ok(again) if everybody => {
            sometimes!(again.given(&request) > 0, "a parent had less left than who waited needed");
            leader_state.fetches.record_drained(&request, quota.env.clock.now());
            Ok(again.take(&request, true))
        }
        Ok(again) if again.given(&request) > 0 => Ok(again.take(&request, false)),
        Ok(_) => Err("a partition that may hold some of the limit does not answer".to_owned()),
        Err(why) => Err(why),
    }
}

/// Makes one child return its unused units, and records this. Returns the parent's result, or
/// `None` if the child did not answer.
async fn freed_by(
    quota: &Arc<Quota>,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    (child, request): (u32, LeaseDemandV1),
) -> Option<LeaseResponse> {
    let recall = RecallRequestV1 { group: GroupId(child), lease: request.lease };
    let counters = call_leader(&quota.replicas, recall.group, &recall, RECALL_TIMEOUT).await.ok()?;
    let need = 0;
    let waiting = 0;
    let want = 0;
    let pinned = 0;
    let spends = 0;
    let noted = LeaseDemandV1 { child, counters, need, waiting, want, pinned, spends, ..request };
    granted_in(replica, leader_state, noted).await.ok()
}

/// Result of a request in the parent's log.
struct LeaseResponse {
    life_ns: (u64, u64),
    granted: u64,
    freed: u64,
    wait_ns: u64,
    others: Vec<u32>,
    used: u64,
}

impl LeaseResponse {
    /// Units that the child may use beyond those it knew of.
    fn given(&self, request: &LeaseDemandV1) -> u64 {
        let known = if self.life_ns.0 == request.counters.born_ns { request.counters.granted } else { 0 };
        self.granted.saturating_sub(known)
    }

    /// True if the grant is enough for everything waiting at the child.
    fn covers(&self, request: &LeaseDemandV1) -> bool {
        self.given(request) >= request.waiting
    }

    /// Request for the remaining need, as the child would send it after receiving this grant.
    fn rest_of(&self, request: &LeaseDemandV1) -> LeaseDemandV1 {
        let given = self.given(request);
        if given == 0 {
            return *request;
        }
        let born_ns = self.life_ns.0;
        let reported = if born_ns == request.counters.born_ns { request.counters } else { CountersV1::default() };
        let waiting = request.waiting.saturating_sub(given);
        let counters = CountersV1 { born_ns, granted: self.granted, ..reported };
        LeaseDemandV1 { counters, need: request.need.min(waiting), waiting, want: waiting, ..*request }
    }

    fn take(&self, request: &LeaseDemandV1, refused: bool) -> LeaseGrantV1 {
        let Self { life_ns, granted, wait_ns, used, .. } = *self;
        LeaseGrantV1 {
            lease: request.lease,
            life_ns,
            granted,
            refused,
            wait_ns,
            is_critical: request.is_critical,
            pinned: request.pinned,
            pinned_ns: request.pinned_ns,
            used,
            told: request.counters.spent,
        }
    }
}

/// Passes one request through the parent's log.
async fn granted_in(
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    request: LeaseDemandV1,
) -> Result<LeaseResponse, String> {
    let proposed = replica.propose(leader_state, HeaderV1::LeaseGrant(request), Vec::new(), PROPOSE_TIMEOUT).await;
    let (entry, at) = proposed.map_err(|problem| problem.detail)?;
    match entry.results[at].outcome.clone() {
        OutcomeV1::LeaseGranted { life_ns, granted, freed, wait_ns, others, used } => {
            Ok(LeaseResponse { life_ns, granted, freed, wait_ns, others, used })
        }
        _ => Err("the limit's parent does not know the limit or its window yet".to_owned()),
    }
}

impl RecallRequestV1 {
    /// Answers a parent's recall, if this node leads the child group.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> RecallResponseV1 {
        let (replica, leader_state) = local_leader(&quota.replicas, self.group)?;
        give_back(&replica, &leader_state, self.lease).await.ok_or(LeaderError::NotLeader(None))
    }
}

/// Returns unused units, and answers after this is in the log. A child without unused units answers
/// at once. If waiting actions hold units, the child first waits until they have used or released
/// them. It also waits for a renewal under way: the parent must not refuse for lack of units that
/// are on their way here.
async fn give_back(replica: &PartitionReplica, leader_state: &LeaderState, lease: LeaseKey) -> Option<CountersV1> {
    let until = leader_state.now() + IN_USE_TIMEOUT;
    loop {
        let is_renewing = leader_state.fetches.is_renewing(&lease) && leader_state.now() < until;
        let share = replica.machine.lock().ledger.share(&lease);
        let clock = &leader_state.context().env.clock;
        if !is_renewing && share.counters.balance() == 0 {
            return Some(share.counters);
        }
        if !is_renewing && share.counters.balance() > share.kept(clock.wall_ns()) || leader_state.now() >= until {
            break;
        }
        sometimes!(!is_renewing, "a recall waited for an action that kept a share");
        clock.sleep(IN_USE_POLL_INTERVAL).await;
    }
    let proposed = replica.propose(leader_state, HeaderV1::LeaseReturn(lease), Vec::new(), PROPOSE_TIMEOUT).await;
    let (entry, at) = proposed.ok()?;
    match entry.results[at].outcome {
        OutcomeV1::LeaseChanged(counters) => Some(counters),
        _ => None,
    }
}
