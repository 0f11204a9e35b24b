//! The state of a partition leader during one Raft term: its actors, its handle for proposing
//! commands, and the preconditions for making decisions.
//!
//! A new leader starts deciding once it has met three conditions. It has applied the no-op entry
//! that begins its term, a quorum of nodes agrees with its clock, and it has contacted the control
//! group. When the term ends, all actors are stopped in a deterministic order and their handles
//! stop working.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::Counter;
use parking_lot::Mutex;
use ractor::{ActorCell, ActorRuntime};
use tokio::sync::{Semaphore, oneshot};

use nethical_analysis::detect::external::ExternalScan;
use nethical_ledger::command::RequestKey;
use nethical_ledger::share::FairMap;
use nethical_protocol::action::Action;
use nethical_protocol::detector::DetectorFailure;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::limits::{ACTOR_IDLE_MS, ACTORS_PER_GROUP_MAX, DETECTOR_SCANS_PER_AGENT_MAX};
use nethical_protocol::{buggify, probe, sometimes};
use nethical_raft::group::Group;

use crate::control::state::view::Tenant;
use crate::decide::LeaderContext;
use crate::decide::actor::agents::{ActiveAgent, AgentName, is_alive};
use crate::decide::actor::digests::request_key;
use crate::decide::actor::dry_runs::DryRuns;
use crate::decide::actor::lease_requests::LeaseRequests;
use crate::decide::actor::permits::{PendingActions, QueuePermits};
use crate::decide::actor::repeated_denials::RepeatCounts;
use crate::decide::actor::request::{ActionRequest, ActorReply, EarlierAttempts, Envelope};
use crate::decide::actor::scan::PendingScan;
use crate::decide::actor::{AgentActor, supervisor};
use crate::decide::apply::PartitionMachine;
use crate::decide::propose::{Proposer, entry_bytes_max};
use crate::runtime::log_time::LogTimeStamper;
use crate::runtime::spans::StageSpan;

/// The state of a partition leader during one term.
pub struct LeaderState {
    /// The Raft term.
    pub term: u64,
    group: Group,
    machine: Arc<Mutex<PartitionMachine>>,
    proposer: Proposer,
    context: Arc<LeaderContext>,
    actors: Mutex<FairMap<AgentName, ActiveAgent>>,
    supervisor: ActorCell,
    /// Permits that limit how many requests each tenant can have queued in this partition.
    pub queue_permits: QueuePermits,
    /// Lease requests in flight.
    pub lease_requests: LeaseRequests,
    /// Counts of repeated denials that have not been written to the log yet.
    pub repeat_counts: RepeatCounts,
    /// Dry runs in progress.
    pub dry_runs: DryRuns,
    pub(super) memo_counters: MemoCounters,
    is_stopped: AtomicBool,
}

/// Counts hits and misses of the policy evaluation cache. The metric handles are stored here
/// because looking one up takes as long as a cache hit, and would double its cost.
pub(super) struct MemoCounters {
    hits: Counter,
    misses: Counter,
}

impl MemoCounters {
    fn new() -> Self {
        let counter =
            |result: &'static str| metrics::counter!("nethical_policy_cache_lookups_total", "result" => result);
        Self { hits: counter("hit"), misses: counter("miss") }
    }

    pub(super) fn count(&self, is_hit: bool) {
        let counter = if is_hit { &self.hits } else { &self.misses };
        counter.increment(1);
    }
}

impl LeaderState {
    /// Begins a leadership term. The caller must already have confirmed leadership. This function
    /// verifies the node's clock.
    pub fn begin(
        context: Arc<LeaderContext>,
        group: Group,
        machine: Arc<Mutex<PartitionMachine>>,
        term: u64,
    ) -> Result<Arc<Self>, Problem> {
        let clock = context.env.clock.clone();
        let last_ns = machine.lock().ledger.now_ns();
        let replica = group.clone();
        let voters = Box::new(move || replica.progress().voters);
        let stamper = LogTimeStamper::begin(last_ns, context.clock_monitor.clone(), voters, &*clock)?;
        let supervisor = supervisor::start(group.id())?;
        // An earlier leader may have known of a finalized upgrade that this node has not learned of yet.
        let applied = machine.lock().version;
        let topology = context.topology.clone();
        let version = Box::new(move || topology.latest().version.clamp(applied.get(), applied.supported().newest));
        let send_buffer = context.scheduler.send_buffer(entry_bytes_max() / 2);
        let proposer = Proposer::start(&context.env.scope, group.clone(), term, stamper, version, clock, send_buffer);
        let (actors, queue_permits, lease_requests, repeat_counts, dry_runs, is_stopped) = Default::default();
        Ok(Arc::new(Self {
            term,
            group,
            machine,
            proposer,
            context,
            actors,
            supervisor,
            queue_permits,
            lease_requests,
            repeat_counts,
            dry_runs,
            memo_counters: MemoCounters::new(),
            is_stopped,
        }))
    }

    /// Returns `request` with its timestamp converted to log time.
    pub fn convert_to_log_time(&self, request: RequestKey) -> RequestKey {
        let issued_at_ms = self.context.clock_monitor.to_log_time_ms(request.issued_at_ms, &*self.context.env.clock);
        RequestKey { issued_at_ms, ..request }
    }

    /// Ends the term: refuses all further actions and stops every actor.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let actors = std::mem::take(&mut *self.actors.lock());
        for active in actors.values() {
            active.actor.kill();
        }
        // Kill the supervisor last. Otherwise it would kill the actors itself, in hash map order,
        // which is not deterministic.
        self.supervisor.kill();
    }

    /// Returns `true` once [`LeaderState::stop`] has been called or the node is shutting down.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst) || self.context.env.scope.is_killed()
    }

    /// Returns the current monotonic time.
    pub fn now(&self) -> Duration {
        self.context.env.clock.now()
    }

    /// Returns the handle for proposing commands to the partition's log.
    pub fn proposer(&self) -> &Proposer {
        &self.proposer
    }

    /// Returns the id of the partition's Raft group.
    pub fn group(&self) -> GroupId {
        self.group.id()
    }

    /// Returns the partition's replicated state. Hold the lock only briefly.
    pub fn machine(&self) -> &Mutex<PartitionMachine> {
        &self.machine
    }

    /// Returns the node-wide handles that the leader needs to make decisions.
    pub fn context(&self) -> &Arc<LeaderContext> {
        &self.context
    }

    /// Returns the number of live actors.
    pub fn actor_count(&self) -> usize {
        self.actors.lock().len()
    }

    /// Checks that this leader may make decisions now. If it may not, the error gives the reason.
    pub fn check_may_decide(&self) -> Result<(), Problem> {
        if self.is_stopped() {
            return Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again"));
        }
        self.check_control_contact()?;
        self.check_disk_space()?;
        if self.machine.lock().tail().is_lagging() {
            return Err(Problem::new(
                Code::Overloaded,
                "the partition's leader has fallen behind in writing the audit log to disk; try again later",
            )
            .retry_after_ms(500));
        }
        Ok(())
    }

    /// Checks that this leader's configuration is current enough to make decisions:
    ///
    /// - This node has recently contacted the control group on behalf of this partition.
    /// - The partition has applied the control revision that the control group reported at that
    ///   time.
    /// - The node's own copy of the control state is at least as new as the partition's. The node
    ///   needs that copy to name rules and limits in responses.
    pub fn check_control_contact(&self) -> Result<(), Problem> {
        let applied = self.machine.lock().ledger.control_revision();
        if self.context.control_cache.view().revision() < applied {
            let detail = "this node's copy of the cluster's configuration is older than the partition's; try again";
            return Err(Problem::new(Code::NotReady, detail).retry_after_ms(200));
        }
        self.context.control_cache.contact.check_group(self.group(), applied, self.now())
    }

    /// Checks that a majority of the partition's replicas have enough disk space for more
    /// decisions.
    fn check_disk_space(&self) -> Result<(), Problem> {
        let topology = self.context.topology.latest();
        let env = &self.context.env;
        let members = topology.placement(self.group()).map_or(&[][..], |placement| placement.confirmed_voters());
        self.context.host_status.check_space(members, || env.presence.present_nodes())
    }

    /// Submits an action to its agent's actor. A session's actions are evaluated in the order in which
    /// they are submitted. When resubmitting an action after requesting leases, pass the
    /// `earlier` results with which it was returned.
    pub fn submit(
        self: &Arc<Self>,
        tenant: Arc<Tenant>,
        action: Arc<Action>,
        deadline: Duration,
        earlier: EarlierAttempts,
    ) -> Result<oneshot::Receiver<ActorReply>, Problem> {
        let EarlierAttempts { lease_attempt, scan, evaluation } = earlier;
        let now = self.now();
        let mut actors = self.actors.lock();
        // Check the flag while holding the lock. `stop` sets the flag and then takes this lock to
        // stop all actors. Either this check sees the flag, or `stop` sees the actor that is added
        // below.
        if self.is_stopped() {
            return Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again"));
        }

        let key = (tenant.id, action.agent.clone());
        let active = if let Some(active) = actors.get_mut(&key).filter(|active| is_alive(&active.actor)) {
            active
        } else {
            let active = self.spawn_actor(&mut actors, tenant.id, now)?;
            actors.insert(key.clone(), active);
            actors.get_mut(&key).expect("inserted just now")
        };
        active.last_used_at = now;

        let permits = (self.queue_permits.acquire(tenant.id)?, active.pending.acquire(&action)?);
        let (reply, receiver) = oneshot::channel();
        let span = StageSpan::begin(&action.request_id);
        // The actor refuses an expired request without evaluating it.
        let needs_scan = scan.is_none() && now < deadline;
        let pending_scan = if needs_scan { self.start_scan(&tenant, &action, &active.scan_permits) } else { None };
        let request = ActionRequest {
            action,
            tenant,
            deadline,
            expires_at: deadline,
            lease_attempt,
            stale_retries: 0,
            pending_scan,
            scan,
            evaluation,
            reply,
            permits,
            span,
        };
        Envelope::send(request, &active.actor);
        Ok(receiver)
    }

    /// Starts the external detector's scan of an action, or returns `None` if no detector is
    /// configured for its kind. `agent_permits` limits the concurrent scans of the action's agent.
    ///
    /// The scan is not cut short at the request's deadline. Otherwise a caller could provoke a
    /// failure by choosing a short deadline, and a failure may be configured to allow the action.
    fn start_scan(
        self: &Arc<Self>,
        tenant: &Arc<Tenant>,
        action: &Arc<Action>,
        agent_permits: &Arc<Semaphore>,
    ) -> Option<PendingScan> {
        if !self.context().detector.covers(action.kind) {
            return None;
        }
        let scanning = self.clone().scan(tenant.clone(), action.clone(), agent_permits.clone());
        Some(PendingScan(self.context().env.scope.spawn(scanning)))
    }

    async fn scan(
        self: Arc<Self>,
        tenant: Arc<Tenant>,
        action: Arc<Action>,
        agent_permits: Arc<Semaphore>,
    ) -> Option<ExternalScan> {
        let key = self.convert_to_log_time(request_key(&tenant, &action));
        let is_retry = self.machine().lock().ledger.is_decided(tenant.id, &key);
        if is_retry {
            // The response to a retry is built from the original record, so this placeholder is
            // normally discarded. If the request id expires before the command is applied, the
            // action must not pass as scanned.
            return Some(ExternalScan::failed(DetectorFailure::Unavailable));
        }
        self.context().detector.scan(self.group(), tenant.id, &action, Some(&*agent_permits)).await
    }

    /// Starts an actor for one of a tenant's agents. If the tenant has used up its share of
    /// `actors`, idle actors are evicted first.
    fn spawn_actor(
        self: &Arc<Self>,
        actors: &mut FairMap<AgentName, ActiveAgent>,
        tenant: KeyedId,
        now: Duration,
    ) -> Result<ActiveAgent, Problem> {
        if !actors.tenants().admits(tenant, ACTORS_PER_GROUP_MAX) {
            evict_idle_actors(actors, tenant)?;
        }
        let (actor, _starting) = ActorRuntime::spawn_linked_instant(
            None,
            AgentActor,
            self.clone(),
            self.supervisor.clone(),
        )
        .map_err(|error| {
            Problem::new(Code::Internal, format!("cannot start the task that evaluates this agent's actions: {error}"))
        })?;
        let scan_permits = Arc::new(Semaphore::new(DETECTOR_SCANS_PER_AGENT_MAX));
        Ok(ActiveAgent { actor, pending: PendingActions::default(), scan_permits, last_used_at: now })
    }

    /// Stops the actors that have been idle for `ACTOR_IDLE_MS`, and returns how many were stopped.
    /// The agents' state in the ledger is not affected.
    pub fn passivate_idle(&self) -> usize {
        let now = self.now();
        let idle_ms = probe::knob("actor.idle-ms", ACTOR_IDLE_MS);
        let idle_for = Duration::from_millis(if buggify!("actor.passivate-at-once") { 0 } else { idle_ms });
        let mut actors = self.actors.lock();
        let is_idle =
            |active: &ActiveAgent| !active.pending.is_busy() && now.saturating_sub(active.last_used_at) >= idle_for;
        let idle: Vec<AgentName> =
            actors.iter().filter(|(_, active)| is_idle(active)).map(|(name, _)| name.clone()).collect();
        stop_actors(&mut actors, &idle);
        sometimes!(!idle.is_empty(), "an idle actor was passivated");
        idle.len()
    }
}

/// Evicts idle actors to make room for a new actor of `tenant`. The tenant's own least recently
/// used actors are evicted first. If `tenant` has none that are idle, this function evicts idle
/// actors of the tenant that has the most actors.
fn evict_idle_actors(actors: &mut FairMap<AgentName, ActiveAgent>, tenant: KeyedId) -> Result<(), Problem> {
    let mut evicted = eviction_candidates(actors, tenant);
    if evicted.is_empty() {
        evicted = eviction_candidates(actors, actors.tenants().eviction_victim(tenant));
    }
    if evicted.is_empty() {
        let detail = "this tenant has too many concurrently active agents; try again later";
        return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
    }
    stop_actors(actors, &evicted);
    Ok(())
}

/// Returns the idle actors of `tenant` that are evicted next.
fn eviction_candidates(actors: &FairMap<AgentName, ActiveAgent>, tenant: KeyedId) -> Vec<AgentName> {
    let tenant_actors = actors.range((tenant, String::new())..).take_while(|((owner, _), _)| *owner == tenant);
    let idle = tenant_actors.filter(|(_, active)| !active.pending.is_busy());
    eviction_batch(idle.map(|(name, active)| (active.last_used_at, name)).collect())
}

/// Removes the named actors and stops them.
fn stop_actors(actors: &mut FairMap<AgentName, ActiveAgent>, names: &[AgentName]) {
    for name in names {
        if let Some(active) = actors.remove(name) {
            active.actor.stop(None);
        }
    }
}

/// Selects the least recently used sixteenth of the idle actors. `idle` pairs each actor with the
/// time of its last use.
///
/// Evicting a fixed fraction amortises the scan, so that creating an actor takes constant time on
/// average.
fn eviction_batch(mut idle: Vec<(Duration, &AgentName)>) -> Vec<AgentName> {
    let count = idle.len().div_ceil(16);
    if count < idle.len() {
        idle.select_nth_unstable(count);
    }
    idle.into_iter().take(count).map(|(_, name)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_scan_evicts_the_least_recently_used_sixteenth() {
        let names: Vec<AgentName> = (0..64).map(|number| (KeyedId([1; 16]), format!("{number:02}"))).collect();
        let evicted = |count: usize| {
            let idle = names[..count].iter().zip(0..).map(|(name, age)| (Duration::from_secs(100 - age), name));
            let mut evicted: Vec<String> = eviction_batch(idle.collect()).into_iter().map(|(_, name)| name).collect();
            evicted.sort();
            evicted
        };
        assert_eq!(evicted(64), ["60", "61", "62", "63"]);
        assert_eq!(evicted(1), ["00"]);
        assert!(evicted(0).is_empty());
    }
}
