//! This node's replica of a partition: its Raft group, state machine and audit log, plus the leader
//! state while the replica is the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Mutex, RwLock};

use nethical_audit_store::{AuditStore, drop_rule};
use nethical_env::{self, timeout};
use nethical_ledger::command::{CommandV1, HeaderV1};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, NodeId};
use nethical_protocol::probe;
use nethical_raft::group::{Group, Leadership};

use crate::decide::LeaderContext;
use crate::decide::actor::term::LeaderState;
use crate::decide::apply::PartitionMachine;
use crate::decide::propose::Proposal;

/// Delay between attempts to begin a leadership term.
const BEGIN_RETRY: Duration = Duration::from_millis(50);
/// How long a new leader waits for a quorum to confirm its leadership before it tries again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between runs of the leader's housekeeping task.
const HOUSEKEEPING: Duration = Duration::from_millis(500);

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
    retired: AtomicBool,
    /// Monotonic time at which the partition was last seen to have a working leader.
    had_leader_at: Mutex<Option<Duration>>,
    /// The error that made this replica's latest attempt to begin a leadership term fail, if any.
    pub obstacle: Mutex<Option<Problem>>,
    /// Nodes that may still store key-encryption keys that must be destroyed, according to the
    /// leader's latest check.
    pub ring_awaiting: Mutex<Vec<NodeId>>,
    /// The read errors of the offloaded segments that stall a tenant's deletion, keyed by the
    /// revision of the deletion and the index after the segment's last leaf.
    pub unreadable_segments: Mutex<BTreeMap<(ControlRevision, u64), String>>,
}

impl PartitionReplica {
    /// Creates a replica. The caller must run its background tasks, [`PartitionReplica::follow`]
    /// and [`PartitionReplica::run_housekeeping`].
    pub fn new(
        context: Arc<LeaderContext>,
        group: Group,
        machine: Arc<Mutex<PartitionMachine>>,
        store: Arc<AuditStore>,
    ) -> Arc<Self> {
        let leader_state = RwLock::default();
        let retired = AtomicBool::new(false);
        let ring_awaiting = Mutex::default();
        Arc::new(Self {
            group,
            machine,
            store,
            context,
            leader_state,
            retired,
            had_leader_at: Mutex::default(),
            obstacle: Mutex::default(),
            ring_awaiting,
            unreadable_segments: Mutex::default(),
        })
    }

    /// Returns the leader state if this replica is currently acting as the partition's leader.
    pub fn leader_state(&self) -> Option<Arc<LeaderState>> {
        let is_refused = self.context.backup.witness_refusal.get().is_some();
        self.leader_state.read().clone().filter(|leader_state| !is_refused && !leader_state.has_ended())
    }

    /// Returns `true` if the partition has a working leader, or had one within the last 1.5
    /// seconds. Without this grace period, a leadership transfer would make all of the partition's
    /// nodes briefly look unhealthy, and a load balancer would stop using them.
    pub fn has_leader(&self) -> bool {
        let now = self.context.env.clock.now();
        self.had_leader_at.lock().is_some_and(|at| now.saturating_sub(at) < 3 * HOUSEKEEPING)
    }

    /// Returns `true` if the partition has had a working leader since this replica started.
    pub fn has_had_leader(&self) -> bool {
        self.had_leader_at.lock().is_some()
    }

    /// Stops this replica's tasks. Call this before replacing the replica with a new one.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::SeqCst);
        self.end_stale_term(Leadership::default());
        self.store.retire();
    }

    /// Returns `true` once [`PartitionReplica::retire`] has been called.
    pub fn has_retired(&self) -> bool {
        self.retired.load(Ordering::SeqCst)
    }

    /// Watches the Raft group's leadership, and begins or ends this replica's leadership terms
    /// accordingly. Runs until the group stops.
    pub async fn follow(self: Arc<Self>) {
        let mut leadership = self.group.leadership();
        loop {
            let now = *leadership.borrow_and_update();
            let log_ns = self.machine.lock().ledger.now_ns();
            self.context.clock_monitor.record_log_time(log_ns, &*self.context.env.clock);
            let is_cleared = self.context.backup.require_backup_checked(self.group.id()).is_ok();
            self.end_stale_term(if is_cleared { now } else { Leadership::default() });
            if now.here && self.leader_state().is_none() && self.begin(now.term).await.is_err() {
                self.context.env.clock.sleep(BEGIN_RETRY).await;
                continue;
            }
            if now.leader.is_some() {
                *self.had_leader_at.lock() = Some(self.context.env.clock.now());
            }
            if let Some(Err(_)) =
                timeout(&*self.context.env.clock, self.context.env.clock.until_tick(HOUSEKEEPING), leadership.changed())
                    .await
            {
                self.end_stale_term(Leadership::default());
                return;
            }
        }
    }

    /// Ends this replica's leadership term without waiting for Raft to elect another leader. Call
    /// this only after starting a leadership transfer, which stops Raft from accepting proposals.
    pub fn resign(&self) {
        self.end_stale_term(Leadership::default());
    }

    fn end_stale_term(&self, now: Leadership) {
        let mut leader_state = self.leader_state.write();
        if let Some(held) = leader_state.as_ref().filter(|held| !now.here || held.term != now.term) {
            held.end();
            *leader_state = None;
        }
    }

    async fn begin(&self, term: u64) -> Result<(), ()> {
        self.context.backup.require_backup_checked(self.group.id()).map_err(drop)?;
        // Confirming leadership also guarantees that this node has applied the no-op entry that
        // begins the term. No actor may start before then.
        let confirmed = timeout(&*self.context.env.clock, CONFIRM_TIMEOUT, self.group.confirm()).await;
        confirmed.ok_or(())?.map_err(|_| ())?;
        nethical_env::pass(&*self.context.env.clock, "lead.begin").await;
        let leader_state = LeaderState::begin(self.context.clone(), self.group.clone(), self.machine.clone(), term);
        let before = std::mem::replace(&mut *self.obstacle.lock(), leader_state.as_ref().err().cloned());
        let leader_state = leader_state.map_err(|problem| {
            if before.is_none_or(|before| before.code != problem.code) {
                tracing::warn!(partition = %self.group.id(), %problem, "this node was elected leader of the partition, \
                    but cannot start serving requests yet");
            }
        })?;
        *self.leader_state.write() = Some(leader_state);
        self.context.rules.contact.wanted.notify_one();
        Ok(())
    }

    /// Periodically stops idle actors, logs the counts of repeated denials, and advances log time
    /// if an expiry is due. Runs until the replica is retired or the node stops.
    pub async fn run_housekeeping(self: Arc<Self>) {
        loop {
            self.context.env.clock.tick(HOUSEKEEPING).await;
            if self.retired.load(Ordering::SeqCst) {
                return;
            }
            let Some(leader_state) = self.leader_state() else { continue };
            if leader_state.passivate_idle() > 0 {
                nethical_env::pass(&*self.context.env.clock, "actor.passivate").await;
            }
            // Propose all counts concurrently. With many runaway agents, proposing the counts one
            // by one would delay the next step, which advances log time so that other agents'
            // reservations and approvals expire.
            let repeats = leader_state.repeats.take().into_iter();
            join_all(repeats.map(|repeats| self.propose(&leader_state, repeats, Vec::new(), HOUSEKEEPING))).await;
            if self.due_ns() <= self.context.clock_monitor.log_now_ns(&*self.context.env.clock) {
                let _ = self.propose(&leader_state, HeaderV1::Tick, Vec::new(), HOUSEKEEPING).await;
            }
        }
    }

    /// Returns the time at which the leader must write an entry to advance log time, even if no
    /// action arrives. This is the next expiry in the ledger, or the next time that an idle
    /// partition must check for expired audit bodies, whichever is earlier. After an upgrade has been
    /// finalized, an entry is due at once, so that an idle partition reaches the new version too.
    fn due_ns(&self) -> u64 {
        let version = self.context.topology.now().version;
        let machine = self.machine.lock();
        if machine.version.get() < version {
            return 0;
        }
        if probe::planted("idle-log-time-stops") {
            return machine.ledger.next_due_ns().unwrap_or(u64::MAX);
        }
        let quiet_until_ns = machine.ledger.now_ns().saturating_add(drop_rule::sweep_interval_ns());
        machine.ledger.next_due_ns().map_or(quiet_until_ns, |due_ns| due_ns.min(quiet_until_ns))
    }

    /// Proposes one command and waits up to `wait` for its result. A tenant's command holds one of
    /// the tenant's queue permits until it completes.
    pub async fn propose(
        &self,
        leader_state: &LeaderState,
        header: HeaderV1,
        body: Vec<u8>,
        wait: Duration,
    ) -> Result<(Arc<crate::decide::apply::AppliedEntry>, usize), Problem> {
        let permit = header.tenant().map(|tenant| leader_state.waiting.enter(tenant)).transpose()?;
        let (tx, rx) = tokio::sync::oneshot::channel();
        let proposal = Proposal::new(
            CommandV1 { header, body },
            Box::new(move |result| {
                drop(permit);
                let _ = tx.send(result);
            }),
        );
        let full = |_| {
            Problem::new(
                Code::Overloaded,
                "the partition is overloaded: its queue of pending writes is full; try \
                again later",
            )
            .retry_after_ms(200)
        };
        leader_state.proposer().propose(proposal).map_err(full)?;
        let unknown = || {
            Problem::new(
                Code::OutcomeUnknown,
                "timed out waiting for the partition to commit the \
            request; it may still take effect",
            )
        };
        match timeout(&*self.context.env.clock, wait, rx).await {
            Some(Ok(Ok(applied))) => Ok(applied),
            Some(Ok(Err(nethical_raft::group::ProposeError::NotLeader))) => {
                Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again"))
            }
            Some(Ok(Err(nethical_raft::group::ProposeError::Refused(problem)))) => Err(problem),
            _ => Err(unknown()),
        }
    }
}
