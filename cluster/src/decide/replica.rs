//! This node's replica of a partition: its Raft group, state machine and audit log, plus the leader
//! state while the replica is the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, RwLock};

use nethical_audit_store::{AuditStore, drop_criteria};
use nethical_env::{self, timeout};
use nethical_ledger::command::{CommandV1, HeaderV1};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_raft::group::{Group, Leadership, ProposeError};

use crate::decide::LeaderContext;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::apply::PartitionMachine;
use crate::decide::propose::Proposal;
use crate::runtime::problem::proposal_error;

/// Delay between attempts to begin a leadership term.
const BEGIN_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a new leader waits for a quorum to confirm its leadership before it tries again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between runs of the leader's housekeeping task.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);

/// A local replica of a partition. It is shared by the RPC service, the API service and the
/// replica's own background tasks.
pub struct PartitionReplica {
    /// Handle to the partition's Raft group.
    pub group: Group,
    /// The partition's state machine.
    pub machine: Arc<Mutex<PartitionMachine>>,
    /// The partition's audit log.
    pub store: Arc<AuditStore>,
    context: Arc<LeaderContext>,
    leader_state: RwLock<Option<Arc<LeaderState>>>,
    is_retired: AtomicBool,
    /// Monotonic time at which the partition was last seen to have a working leader.
    had_leader_at: Mutex<Option<Duration>>,
    /// Whether [`PartitionReplica::has_been_available`] has returned `true`.
    was_available: AtomicBool,
    /// The error that made this replica's latest attempt to begin a leadership term fail, if any.
    pub leadership_error: Mutex<Option<Problem>>,
    /// Nodes that may still store key-encryption keys that must be destroyed, according to the
    /// leader's latest check.
    pub nodes_with_retired_keks: Mutex<Vec<NodeId>>,
}

impl PartitionReplica {
    /// Creates a replica. The caller must run its background tasks,
    /// [`PartitionReplica::watch_leadership`] and [`PartitionReplica::run_housekeeping`].
    pub fn new(
        context: Arc<LeaderContext>,
        group: Group,
        machine: Arc<Mutex<PartitionMachine>>,
        store: Arc<AuditStore>,
    ) -> Arc<Self> {
        let leader_state = RwLock::default();
        let is_retired = AtomicBool::new(false);
        let nodes_with_retired_keks = Mutex::default();
        Arc::new(Self {
            group,
            machine,
            store,
            context,
            leader_state,
            is_retired,
            had_leader_at: Mutex::default(),
            was_available: AtomicBool::new(false),
            leadership_error: Mutex::default(),
            nodes_with_retired_keks,
        })
    }

    /// Returns the leader state if this replica is currently acting as the partition's leader.
    pub fn leader_state(&self) -> Option<Arc<LeaderState>> {
        let is_refused = self.context.backup.detected_rollback.get().is_some();
        self.leader_state.read().clone().filter(|leader_state| !is_refused && !leader_state.is_stopped())
    }

    /// Returns `true` if the partition has a working leader, or had one within the last 1.5
    /// seconds. Without this grace period, a leadership transfer would make all of the partition's
    /// nodes briefly look unhealthy, and a load balancer would stop using them.
    pub fn has_leader(&self) -> bool {
        let now = self.context.env.clock.now();
        self.had_leader_at.lock().is_some_and(|at| now.saturating_sub(at) < 3 * HOUSEKEEPING_INTERVAL)
    }

    /// Returns `true` if the partition can make decisions as far as this replica can tell, or could
    /// during an earlier call.
    ///
    /// That takes more than an election. The first leader must create a key-encryption key, and every
    /// leader must have that key and contact the control group on behalf of the partition. A follower
    /// cannot check its leader, and after a restart it relies on the leader that it remembers.
    pub fn has_been_available(&self) -> bool {
        if self.was_available.load(Ordering::Relaxed) {
            return true;
        }
        if !self.has_leader() {
            return false;
        }

        let Some(kek_id) = self.machine.lock().ledger.subjects().current_kek_id() else { return false };
        if let Some(leader_state) = self.leader_state() {
            let has_kek = self.context.keys.kek_store.get(self.group.id(), kek_id).is_some();
            if !has_kek || leader_state.check_control_contact().is_err() {
                return false;
            }
        }
        self.was_available.store(true, Ordering::Relaxed);
        true
    }

    /// Stops this replica's tasks. Call this before replacing the replica with a new one.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
        self.stop_stale_term(Leadership::default());
        self.store.stop();
    }

    /// Returns `true` once [`PartitionReplica::retire`] has been called.
    pub fn has_retired(&self) -> bool {
        self.is_retired.load(Ordering::SeqCst)
    }

    /// Watches the Raft group's leadership, and begins or ends this replica's leadership terms
    /// accordingly. Runs until the group stops.
    pub async fn watch_leadership(self: Arc<Self>) {
        let mut leadership = self.group.leadership();
        loop {
            let current = *leadership.borrow_and_update();
            let log_ns = self.machine.lock().ledger.now_ns();
            self.context.clock_monitor.record_log_time(log_ns, &*self.context.env.clock);
            let is_backup_checked = self.context.backup.require_backup_checked(self.group.id()).is_ok();
            self.stop_stale_term(if is_backup_checked { current } else { Leadership::default() });

            // Raft does not repeat its notification, so a term that fails to begin is retried here.
            if current.is_leader && self.leader_state().is_none() && self.begin_term(current.term).await.is_err() {
                self.context.env.clock.sleep(BEGIN_RETRY_DELAY).await;
                continue;
            }
            if current.leader.is_some() {
                *self.had_leader_at.lock() = Some(self.context.env.clock.now());
            }

            // The timeout keeps `had_leader_at` fresh. The channel closes when the group stops.
            let until_tick = self.context.env.clock.until_tick(HOUSEKEEPING_INTERVAL);
            if let Some(Err(_)) = timeout(&*self.context.env.clock, until_tick, leadership.changed()).await {
                self.stop_stale_term(Leadership::default());
                return;
            }
        }
    }

    /// Ends this replica's leadership term without waiting for Raft to elect another leader. Call
    /// this only after starting a leadership transfer, which stops Raft from accepting proposals.
    pub fn resign(&self) {
        self.stop_stale_term(Leadership::default());
    }

    /// Stops the current leader state, unless `leadership` shows that this replica still leads in
    /// its term. `Leadership::default()` stops it unconditionally.
    fn stop_stale_term(&self, leadership: Leadership) {
        let mut leader_state = self.leader_state.write();
        if let Some(state) =
            leader_state.as_ref().filter(|state| !leadership.is_leader || state.term != leadership.term)
        {
            state.stop();
            *leader_state = None;
        }
    }

    /// Confirms leadership with a quorum, and creates the leader state for `term`. After an error,
    /// the caller must retry. An error of [`LeaderState::begin`] is kept in `leadership_error`, and
    /// is logged unless the previous attempt had the same error code.
    async fn begin_term(&self, term: u64) -> Result<(), ()> {
        self.context.backup.require_backup_checked(self.group.id()).map_err(drop)?;
        // Confirming leadership also guarantees that this node has applied the no-op entry that
        // begins the term. No actor may start before then.
        let confirmed = timeout(&*self.context.env.clock, CONFIRM_TIMEOUT, self.group.confirm_leadership()).await;
        confirmed.ok_or(())?.map_err(|_| ())?;
        nethical_env::fault_point(&*self.context.env.clock, "lead.begin").await;
        let leader_state = LeaderState::begin(self.context.clone(), self.group.clone(), self.machine.clone(), term);
        let previous_error =
            std::mem::replace(&mut *self.leadership_error.lock(), leader_state.as_ref().err().cloned());
        let leader_state = leader_state.map_err(|problem| {
            if previous_error.is_none_or(|previous_error| previous_error.code != problem.code) {
                tracing::warn!(partition = %self.group.id(), %problem, "this node was elected leader of the partition, \
                    but cannot start serving requests yet");
            }
        })?;
        *self.leader_state.write() = Some(leader_state);
        self.context.control_cache.contact.contact_requested.notify_one();
        Ok(())
    }

    /// Periodically stops idle actors, logs the counts of repeated denials, and advances log time
    /// if an expiry is due. Runs until the replica is retired or the node stops.
    pub async fn run_housekeeping(self: Arc<Self>) {
        loop {
            self.context.env.clock.tick(HOUSEKEEPING_INTERVAL).await;
            if self.is_retired.load(Ordering::SeqCst) {
                return;
            }
            let Some(leader_state) = self.leader_state() else { continue };
            if leader_state.passivate_idle() > 0 {
                nethical_env::fault_point(&*self.context.env.clock, "actor.passivate").await;
            }
            // Propose all counts concurrently. With many runaway agents, proposing the counts one
            // by one would delay the next step, which advances log time so that other agents'
            // reservations and approvals expire.
            let repeats = leader_state.repeat_counts.take().into_iter();
            join_all(repeats.map(|repeats| self.propose(&leader_state, repeats, Vec::new(), HOUSEKEEPING_INTERVAL)))
                .await;
            if self.next_tick_ns() <= self.context.clock_monitor.log_now_ns(&*self.context.env.clock) {
                sometimes!(
                    self.machine.lock().ledger.next_due_ns().is_none(),
                    "an idle partition advanced its log time"
                );
                let _ = self.propose(&leader_state, HeaderV1::Tick, Vec::new(), HOUSEKEEPING_INTERVAL).await;
            }
        }
    }

    /// Returns the time at which the leader must write an entry to advance log time, even if no
    /// action arrives. This is the next expiry in the ledger, or the next time that an idle
    /// partition must check for expired audit bodies, whichever is earlier. After an upgrade has been
    /// finalized, an entry is due at once, so that an idle partition reaches the new version too.
    fn next_tick_ns(&self) -> u64 {
        let version = self.context.topology.latest().version;
        let machine = self.machine.lock();
        if machine.version.get() < version {
            return 0;
        }
        let quiet_until_ns = machine.ledger.now_ns().saturating_add(drop_criteria::sweep_interval_ns());
        machine.ledger.next_due_ns().map_or(quiet_until_ns, |due_ns| due_ns.min(quiet_until_ns))
    }

    /// Proposes one command and waits up to `max_wait` for its result. A tenant's command holds one
    /// of the tenant's queue permits until it completes.
    pub async fn propose(
        &self,
        leader_state: &LeaderState,
        header: HeaderV1,
        body: Vec<u8>,
        max_wait: Duration,
    ) -> Result<(Arc<crate::decide::apply::AppliedEntry>, usize), Problem> {
        let permit = header.tenant().map(|tenant| leader_state.queue_permits.acquire(tenant)).transpose()?;
        let (tx, rx) = tokio::sync::oneshot::channel();
        let proposal = Proposal::new(
            CommandV1 { header, body },
            Box::new(move |result| {
                drop(permit);
                let _ = tx.send(result);
            }),
        );
        if leader_state.proposer().propose(proposal).is_err() {
            let detail = "the partition is overloaded: its queue of pending writes is full; try again later";
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
        }

        match timeout(&*self.context.env.clock, max_wait, rx).await {
            Some(Ok(result)) => result.map_err(|error| proposal_error(self.group.id(), error)),
            Some(Err(_)) => Err(proposal_error(self.group.id(), ProposeError::Unknown)),
            None => {
                let detail = "timed out waiting for the partition to commit the request; it may still take effect";
                Err(Problem::new(Code::OutcomeUnknown, detail))
            }
        }
    }
}
