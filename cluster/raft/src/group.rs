//! One replica of a Raft group. This module starts the replica, proposes entries, reports the
//! leader, handles messages from peers and detects when the replica has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use nethical_protocol::sha256::Sha256;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::{ReadPolicy, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{ChangeMembers, Config, Instant, Raft};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use nethical_env::{Clock, Env, Fault, Lane, Scope};
use nethical_protocol::ids::{GroupId, NodeId, ReplicaId};
use nethical_protocol::limits::{SNAPSHOT_BYTES_MAX, SNAPSHOT_LOG_BYTES};
use nethical_protocol::probe;

use super::backoff;
use super::checksum::{self, Checksum};
use super::codec::{self, AppendResponseV1, ChunkResponseV1, ChunkV1, TransferV1, VoteRequestV1, VoteResponseV1};
use super::leadership::follow_leadership;
use super::log_store::LogStore;
use super::machine::{Adapter, Machine};
use super::network::{APPENDS_IN_FLIGHT_MAX, Network};
use super::snapshot::SnapshotStore;
use super::timers::Timers;
use super::types::{
    Membership, Payload, Reply, Snapshot, SnapshotMeta, StoredMembership, Types, Vote, log_id, term_of, vote,
};

pub use super::leadership::Leadership;

/// openraft's handle to the task that runs one replica.
type RaftHandle = Raft<Types, Adapter>;
type AppendJob = (openraft::raft::AppendEntriesRequest<Types>, oneshot::Sender<AppendResponseV1>);

/// Maximum number of queued appends from one peer. It leaves room for the in-flight appends of two
/// replication streams: the peer's current stream, and an earlier stream that the peer has
/// abandoned.
const APPEND_QUEUE_MAX: usize = 2 * APPENDS_IN_FLIGHT_MAX;

/// Maximum time that a maintenance request waits for room in the Raft core's queue.
const ENQUEUE_TIMEOUT: Duration = Duration::from_millis(50);

/// The term and index assigned to the initial state of a group that is restored from a backup.
pub const RESTORED_POSITION: (u64, u64) = (1, 1);

/// Raft timing parameters of one group, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// Interval between heartbeats.
    pub heartbeat_ms: u64,
    /// Minimum election timeout.
    pub election_min_ms: u64,
    /// Maximum election timeout. Also the length of the leader lease.
    pub election_max_ms: u64,
}

impl Default for Timing {
    /// With these timers, the leader's lease survives one lost heartbeat at a round-trip time of 330 ms.
    /// Lease expiry and one election timeout together take at most 2.4 s.
    fn default() -> Self {
        Self { heartbeat_ms: 250, election_min_ms: 750, election_max_ms: 1_200 }
    }
}

/// The reason why a proposal produced no reply.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader. The proposal was not appended to any replica's log.
    #[error("this replica is not the leader of its Raft group")]
    NotLeader,
    /// The proposal was refused before it was passed to Raft, for example because the queue of
    /// pending writes was full.
    #[error("{0}")]
    Refused(nethical_protocol::error::Problem),
    /// The proposal was appended to the log, but this replica does not know whether it was
    /// committed.
    #[error("it is unknown whether the change was committed to the Raft log")]
    Unknown,
    /// The replica has stopped.
    #[error("the replica has stopped")]
    Stopped,
}

/// Status of a replica, for status pages.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// Current term.
    pub term: u64,
    /// Last applied index.
    pub applied: u64,
    /// Index of the last entry in the newest snapshot, or 0 if there is no snapshot.
    pub snapshot_index: u64,
    /// Term of the last applied entry.
    pub applied_term: u64,
    /// The nodes that host the voters.
    pub voters: Vec<NodeId>,
    /// The node of each replica, including learners, keyed by replica id.
    pub replicas: BTreeMap<u64, NodeId>,
    /// The node of each voter, keyed by replica id.
    pub voters_by_replica: BTreeMap<u64, NodeId>,
    /// The highest index known to be replicated to each replica (`matchIndex` in Raft). It is empty
    /// except on the leader.
    pub matched: BTreeMap<u64, u64>,
    /// Whether the group is in joint consensus, in which both the old and the new voters must
    /// agree.
    pub is_joint: bool,
    /// Whether the latest membership change has been committed. Heartbeat responses do not show
    /// this, because replicas respond to heartbeats even before they have stored the change.
    pub is_membership_committed: bool,
}

/// A handle to one replica of a Raft group, which can run any [`Machine`]. Clones refer to the same
/// replica.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    id: GroupId,
    replica: ReplicaId,
    scope: Scope,
    clock: Arc<dyn Clock>,
    raft: RaftHandle,
    log: LogStore,
    snapshot_store: SnapshotStore,
    leadership: watch::Receiver<Leadership>,
    checksum: watch::Receiver<Option<Checksum>>,
    timers: Arc<Timers>,
    /// The task that runs the timers. It is aborted on drop, because it holds a handle that would
    /// keep the Raft core (openraft's main task) running.
    timers_task: AbortHandle,
    append_queues: Mutex<BTreeMap<NodeId, mpsc::Sender<AppendJob>>>,
    incoming_snapshot: Mutex<Option<IncomingSnapshot>>,
    /// Set when the Raft core has terminated because of an error or a panic.
    is_stopped: Arc<AtomicBool>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.timers_task.abort();
    }
}

/// A snapshot that is being received.
struct IncomingSnapshot {
    digest: [u8; 32],
    body: Vec<u8>,
}

/// Everything needed to start a replica.
pub struct GroupParts {
    /// Id of the Raft group.
    pub id: GroupId,
    /// Id of this node's replica. A replica that replaces a lost one has a new id.
    pub replica: ReplicaId,
    /// Heartbeat interval and election timeouts.
    pub timing: Timing,
    /// Access to time, tasks, network and disk.
    pub env: Env,
    /// The group's log.
    pub log: LogStore,
    /// The group's snapshots.
    pub snapshot_store: SnapshotStore,
    /// The group's state machine.
    pub machine: Arc<Mutex<dyn Machine>>,
}

fn raft_config(id: GroupId, timing: Timing) -> Arc<Config> {
    let config = Config {
        cluster_name: format!("group-{id}"),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        // Nethical triggers snapshots itself, based on the size of the log, and then purges the
        // entries that they cover.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        // Nethical also triggers log purges itself. openraft's own policy never purges the log of a
        // group with few entries, and two independent triggers would conflict.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 64,
        api_channel_size: Some(1_024),
        notification_channel_size: Some(4_096),
        // A restarted leader waits for an election timeout like any other replica. With this option,
        // it would immediately start an election without a pre-vote.
        enable_leader_restore: Some(false),
        // `Timers` triggers the heartbeats. Elections have their own timer, which stays enabled.
        enable_tick: false,
        enable_pre_vote: Some(true),
        ..Config::default()
    };
    Arc::new(config.validate().expect("timers are checked when the configuration is read"))
}

/// Queues a maintenance request for the Raft core. Drops the request and returns `false` if the queue
/// stays full, which happens while the core waits for a hung disk. One task maintains all of a
/// node's replicas, so it must not wait for any of them indefinitely.
async fn enqueue(clock: &dyn Clock, request: impl Future) -> bool {
    let mut request = std::pin::pin!(request.map(drop));
    // The queue almost always has room, and then no timer is needed.
    if request.as_mut().now_or_never().is_some() {
        return true;
    }
    nethical_env::timeout(clock, ENQUEUE_TIMEOUT, request).await.is_some()
}

impl Group {
    /// Starts a replica. Once the future completes, the replica takes part in elections and
    /// replication, and [`Group::progress`] reports its recovered state.
    ///
    /// The future is boxed so that openraft's generic code is compiled once in this crate instead
    /// of in each caller.
    pub fn start(parts: GroupParts) -> BoxFuture<'static, Result<Self, Fault>> {
        Self::open(parts).boxed()
    }

    /// Restores the state machine, starts the Raft core and spawns the replica's timers.
    async fn open(parts: GroupParts) -> Result<Self, Fault> {
        let GroupParts { id, replica, timing, env, log, snapshot_store, machine } = parts;
        let (adapter, restored) = Adapter::open(machine, snapshot_store.clone()).await?;
        let checksum = adapter.checksum.subscribe();

        let network_log = log.clone();
        let is_too_far_behind = Arc::new(move |matched| network_log.is_too_far_behind(matched));
        let network =
            Network { transport: env.transport.clone(), clock: env.clock.clone(), group: id, is_too_far_behind };
        let raft = Raft::new(replica.0, raft_config(id, timing), network, log.clone(), adapter)
            .await
            .map_err(|error| Fault(format!("partition {id} failed to start: {error}")))?;
        // openraft has finished its startup, so the snapshot need not stay in memory.
        drop(restored);
        // openraft's metrics are empty until its core task has run once. The core publishes them
        // before it responds to its first request, so after this call they contain the recovered
        // membership.
        raft.is_initialized().await.map_err(|error| Fault(format!("partition {id} failed to start: {error}")))?;

        let is_stopped = Arc::new(AtomicBool::new(false));
        let leadership = follow_leadership(&env.scope, &raft, id, is_stopped.clone());
        let timers = Arc::new(Timers::new(env.clock.clone(), Duration::from_millis(timing.heartbeat_ms)));
        let heartbeats = timers.clone().run(raft.clone(), leadership.clone());
        let timeout_ms = timing.election_min_ms..timing.election_max_ms;
        let elections =
            backoff::run(env.clone(), timeout_ms, raft.clone(), log.voted_term.subscribe(), leadership.clone());
        let timers_task = env.scope.spawn(futures::future::join(heartbeats, elections)).abort_handle();

        Ok(Self {
            inner: Arc::new(Inner {
                id,
                replica,
                scope: env.scope,
                clock: env.clock,
                raft,
                log,
                snapshot_store,
                leadership,
                checksum,
                timers,
                timers_task,
                append_queues: Mutex::new(BTreeMap::new()),
                incoming_snapshot: Mutex::new(None),
                is_stopped,
            }),
        })
    }

    /// Returns the id of the Raft group.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Returns the id of this replica.
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// Returns the group's log on this node.
    pub fn log(&self) -> &LogStore {
        &self.inner.log
    }

    /// Sets the group's initial membership. Every initial replica must call this with the same
    /// members. It has no effect if the group is already initialized.
    pub async fn bootstrap(&self, members: BTreeMap<u64, NodeId>) -> Result<(), Fault> {
        if self.inner.raft.is_initialized().await.map_err(|error| Fault(error.to_string()))? {
            return Ok(());
        }
        match self.inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(Fault(error.to_string())),
        }
    }

    /// Like [`Group::bootstrap`], but initializes the state machine from the snapshot `state`.
    ///
    /// The replica installs the snapshot as if it came from a fictitious leader in term 1. Every
    /// initial replica must be given the same state. A replica that has already voted in a later
    /// term ignores the snapshot and receives the state from the real leader.
    pub async fn bootstrap_from(&self, members: BTreeMap<u64, NodeId>, state: Vec<u8>) -> Result<(), Fault> {
        let (term, index) = RESTORED_POSITION;
        let last_log_id = Some(log_id(term, index));
        let membership = Membership::new(vec![members.keys().copied().collect()], members)
            .map_err(|error| self.fault("restore", &error.to_string()))?;
        let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) };
        let installed =
            self.inner.raft.install_full_snapshot(vote(term, 0, true), Snapshot { meta, snapshot: state.into() });
        installed.await.map(drop).map_err(|error| self.fault("restore", &error.to_string()))
    }

    /// Queues an entry for replication. Proposals from the same caller are appended in order. The
    /// returned future resolves to the reply once this replica has applied the entry.
    pub async fn propose(
        &self,
        payload: Bytes,
    ) -> Result<impl Future<Output = Result<Reply, ProposeError>> + Send + use<>, ProposeError> {
        let (responder, completion) = ProgressResponder::complete_only();
        self.inner.raft.client_write_ff(Payload(payload), Some(responder)).await.map_err(|_| ProposeError::Stopped)?;
        Ok(completion.map(|completion| match completion {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(ProposeError::NotLeader),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }))
    }

    /// Makes all replicas compute a [`Checksum`] at the same log index, and returns that index. This
    /// must be called on the leader.
    pub async fn request_checksum(&self) -> Result<u64, ProposeError> {
        let reply = self.propose(Bytes::from_static(checksum::MARKER)).await?.await?;
        reply.get::<u64>().as_deref().copied().ok_or(ProposeError::Unknown)
    }

    /// Returns a receiver for this replica's latest checksum. There is none until the replica has
    /// applied a request for one since it started.
    pub fn checksum(&self) -> watch::Receiver<Option<Checksum>> {
        self.inner.checksum.clone()
    }

    /// Confirms with a quorum that this replica is still the leader, and waits until it has applied
    /// all previously committed entries (Raft's ReadIndex protocol).
    pub async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        match self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ProposeError::NotLeader),
        }
    }

    /// Returns a receiver for the current leader and later leadership changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Requests a snapshot, which is built in the background. The request is dropped if the Raft
    /// core is not processing its queue.
    pub async fn request_snapshot(&self) {
        enqueue(&*self.inner.clock, self.inner.raft.trigger().snapshot()).await;
    }

    /// Takes snapshots until a restart would have to replay at most [`SNAPSHOT_LOG_BYTES`] of
    /// applied entries. This method has no timeout, so the caller must apply one.
    pub async fn snapshot_if_log_is_long(&self, clock: &dyn Clock) {
        loop {
            let Progress { applied, snapshot_index, .. } = self.progress();
            let replayed_bytes = self.log().bytes_after(snapshot_index).saturating_sub(self.log().bytes_after(applied));
            if replayed_bytes <= SNAPSHOT_LOG_BYTES || !self.is_running() {
                return;
            }
            // Repeat the request, because openraft ignores it while it is building another
            // snapshot.
            self.request_snapshot().await;
            clock.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the size of the newest snapshot in bytes, or 0 if there is no snapshot.
    pub fn snapshot_bytes(&self) -> u64 {
        self.inner.snapshot_store.bytes()
    }

    /// Purges the log entries that the local snapshot covers. The last `retained_entries` of those
    /// entries are retained, and so are all entries after index `learners_matched`. A slightly
    /// lagging replica can then catch up from the log instead of needing a snapshot.
    pub async fn purge(&self, retained_entries: u64, learners_matched: Option<u64>) {
        let snapshot_index = self.inner.raft.metrics().borrow_watched().snapshot.as_ref().map_or(0, |id| id.index);
        let up_to = snapshot_index.saturating_sub(retained_entries).min(learners_matched.unwrap_or(u64::MAX));
        if up_to > 0 {
            // Values reported to the simulator: group, last index to be purged.
            probe::observe("log.purging", &[u64::from(self.inner.id.0), up_to]);
            self.inner.log.requested_purge_index.fetch_max(up_to, Ordering::AcqRel);
            enqueue(&*self.inner.clock, self.inner.raft.trigger().purge_log(up_to)).await;
        }
    }

    /// Returns the highest index that has been replicated to all learners on the given nodes.
    /// Returns `None` if those nodes have no learners, or if this replica is not the leader.
    pub fn learners_matched(&self, nodes: &[NodeId]) -> Option<u64> {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let is_selected_learner = |replica: &u64| {
            membership.get_node(replica).is_some_and(|node| nodes.contains(node))
                && !membership.voter_ids().any(|voter| voter == *replica)
        };
        let learners_matched = metrics.replication.iter().flatten().filter(|(replica, _)| is_selected_learner(replica));
        learners_matched.map(|(_, last)| last.as_ref().map_or(0, |id| id.index)).min()
    }

    /// Requests a transfer of leadership to another replica. Returns `false` if the request was
    /// dropped because the Raft core is not processing its queue.
    pub async fn transfer_leadership(&self, to: ReplicaId) -> bool {
        enqueue(&*self.inner.clock, self.inner.raft.trigger().transfer_leader(to.0)).await
    }

    /// Adds a learner, which receives the log but does not vote. This must be called on the leader.
    pub async fn add_learner(&self, replica: ReplicaId, node: NodeId) -> Result<(), Fault> {
        let added = self.inner.raft.add_learner(replica.0, node, false).await;
        added.map(drop).map_err(|error| self.fault("add learner", &error.to_string()))
    }

    /// Replaces the set of voters. Voters that are not in the new set are removed from the group.
    /// This must be called on the leader. The change uses joint consensus, unless every old quorum
    /// intersects every new quorum.
    ///
    /// If the change is interrupted, call this method again. Doing so also completes a change that
    /// a previous leader started.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), Fault> {
        let changed = self.inner.raft.change_membership(voters, false).await;
        changed.map(drop).map_err(|error| self.fault("change voters", &error.to_string()))
    }

    /// Removes learners from the group. This must be called on the leader.
    pub async fn remove_learners(&self, learners: BTreeSet<u64>) -> Result<(), Fault> {
        let changed = self.inner.raft.change_membership(ChangeMembers::RemoveNodes(learners), false).await;
        changed.map(drop).map_err(|error| self.fault("remove learners", &error.to_string()))
    }

    fn fault(&self, operation: &str, error: &str) -> Fault {
        Fault(format!("partition {}: {operation}: {error}", self.inner.id))
    }

    /// Returns the current status of the replica.
    pub fn progress(&self) -> Progress {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters_by_replica =
            || membership.voter_ids().filter_map(|replica| Some((replica, *membership.get_node(&replica)?)));
        let matched = metrics.replication.iter().flatten();
        Progress {
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot_index: metrics.snapshot.as_ref().map_or(0, |id| id.index),
            applied_term: metrics.last_applied.as_ref().map_or(0, term_of),
            voters: voters_by_replica().map(|(_, node)| node).collect(),
            voters_by_replica: voters_by_replica().collect(),
            replicas: membership.nodes().map(|(replica, node)| (*replica, *node)).collect(),
            matched: matched.filter_map(|(replica, id)| id.as_ref().map(|id| (*replica, id.index))).collect(),
            is_joint: membership.get_joint_config().len() > 1,
            is_membership_committed: metrics.committed_membership_config.log_id() == metrics.membership_config.log_id(),
        }
    }

    /// Returns the nodes of the voters in the latest committed membership, which during joint consensus
    /// are the old and the new voters. Returns `None` if this replica is not one of these voters, because
    /// the membership of a learner or a removed replica may be arbitrarily old.
    pub fn committed_voters(&self) -> Option<Vec<NodeId>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.committed_membership_config.membership();
        if !membership.voter_ids().any(|replica| replica == self.inner.replica.0) {
            return None;
        }
        Some(membership.voter_ids().filter_map(|replica| membership.get_node(&replica).copied()).collect())
    }

    /// Returns the time since a quorum last acknowledged this leader. Returns `None` if this
    /// replica is not the leader or has not been acknowledged yet.
    pub fn since_quorum_ack(&self) -> Option<Duration> {
        let acked = self.inner.raft.metrics().borrow_watched().last_quorum_acked;
        acked.map(|at| at.elapsed())
    }

    /// Returns `true` while the Raft core is running.
    pub fn is_running(&self) -> bool {
        // A Raft core that panicked reports no error. It only closes its metrics channel, which
        // causes `is_stopped` to be set.
        !self.inner.is_stopped.load(Ordering::SeqCst)
            && self.inner.raft.metrics().borrow_watched().running_state.is_ok()
    }

    /// Stops the replica and waits for its tasks.
    pub async fn stop(&self) {
        let _ = self.inner.raft.shutdown().await;
        self.inner.snapshot_store.close().await;
    }
}

impl Group {
    /// Handles a Raft message for this group and returns the response. Messages that arrive on the
    /// same transport lane are processed in order.
    pub fn handle(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> BoxFuture<'static, Bytes> {
        match kind {
            codec::KIND_APPEND => self.on_append(from, lane, body),
            codec::KIND_VOTE | codec::KIND_PRE_VOTE => self.clone().on_vote(kind, body).boxed(),
            codec::KIND_TRANSFER => self.clone().on_transfer(body).boxed(),
            codec::KIND_SNAPSHOT => self.clone().on_chunk(body).boxed(),
            _ => async { Bytes::new() }.boxed(),
        }
    }

    /// Handles Raft's AppendEntries. The response is empty if the message is malformed, and
    /// `Absent` if this replica cannot process it.
    fn on_append(&self, from: NodeId, lane: Lane, body: Bytes) -> BoxFuture<'static, Bytes> {
        let Ok((_, target, request)) = codec::decode_append(&body) else { return async { Bytes::new() }.boxed() };
        if target != self.inner.replica.0 {
            return async { AppendResponseV1::Absent.to_bytes() }.boxed();
        }

        // Only heartbeats, which arrive on `Lane::Heartbeat`, may bypass the queue. Appends on
        // `Lane::Log` must stay in order, even if they are empty. If an empty append overtook
        // earlier entries, the follower would report a conflict at an index that the leader already
        // considers replicated.
        if lane == Lane::Heartbeat {
            return self.clone().on_heartbeat(request).boxed();
        }

        let (responder, response) = oneshot::channel();
        if self.append_queue(from).try_send((request, responder)).is_err() {
            // The queue is full or closed. The leader restarts its replication stream after this
            // response, and the new stream gets a new queue.
            self.inner.append_queues.lock().remove(&from);
            return async { AppendResponseV1::Absent.to_bytes() }.boxed();
        }
        async move { response.await.unwrap_or(AppendResponseV1::Absent).to_bytes() }.boxed()
    }

    async fn on_heartbeat(self, request: openraft::raft::AppendEntriesRequest<Types>) -> Bytes {
        let response = self.inner.raft.append_entries(request).await;
        response.map_or(AppendResponseV1::Absent, codec::encode_append_result).to_bytes()
    }

    /// Returns the queue that passes one peer's appends to the Raft core in order. The queue is
    /// recreated if an error has closed it.
    fn append_queue(&self, from: NodeId) -> mpsc::Sender<AppendJob> {
        let mut appends = self.inner.append_queues.lock();
        if let Some(queue) = appends.get(&from).filter(|queue| !queue.is_closed()) {
            return queue.clone();
        }
        let (tx, rx) = mpsc::channel(APPEND_QUEUE_MAX);
        appends.insert(from, tx.clone());
        self.inner.scope.spawn(run_appends(self.inner.raft.clone(), rx));
        tx
    }

    /// Handles a request for a vote or a pre-vote, depending on `kind`. The response is empty if
    /// the message is malformed, and `Absent` if the recipient replica is not running here.
    async fn on_vote(self, kind: u16, body: Bytes) -> Bytes {
        let Ok(message) = VoteRequestV1::from_bytes(&body) else { return Bytes::new() };
        if message.target != self.inner.replica.0 {
            return VoteResponseV1::Absent.to_bytes();
        }

        let request = VoteRequest {
            vote: message.vote.into(),
            last_log_id: message.last.map(Into::into),
            leadership_transfer_from: message.transfer_from.map(Into::into),
        };
        let Vote { leader_id, .. } = request.vote;
        let candidate_term = leader_id.term;
        let candidate_rank = (request.last_log_id, leader_id.voted_for);
        let response = match kind {
            codec::KIND_PRE_VOTE => self.inner.raft.pre_vote(request).await,
            _ => self.inner.raft.vote(request).await,
        };
        let Ok(VoteResponse { vote, last_log_id, vote_granted }) = response else {
            return VoteResponseV1::Absent.to_bytes();
        };

        let is_split_vote = kind == codec::KIND_VOTE && !vote_granted && vote.leader_id.term == candidate_term;
        // Break a split vote in favour of the candidate with the more up-to-date log, or with the
        // higher id if the logs are equal.
        let local_rank = (last_log_id, self.inner.replica.0);
        if is_split_vote && local_rank > candidate_rank {
            self.inner.scope.spawn(self.inner.timers.clone().break_split_vote(self.inner.raft.clone(), candidate_term));
        }
        VoteResponseV1::Vote { vote: vote.into(), last: last_log_id.map(Into::into), granted: vote_granted }.to_bytes()
    }

    /// Handles a leadership transfer. The sender ignores the response, so it is always `Absent`.
    async fn on_transfer(self, body: Bytes) -> Bytes {
        let Ok(TransferV1 { target, from, last, .. }) = TransferV1::from_bytes(&body) else { return Bytes::new() };
        if target == self.inner.replica.0 {
            let request = TransferLeaderRequest::new(from.into(), target, last.map(Into::into));
            let _ = self.inner.raft.handle_transfer_leader(request).await;
        }
        VoteResponseV1::Absent.to_bytes()
    }

    /// Handles one chunk of a snapshot, and installs the snapshot once it is complete.
    async fn on_chunk(self, body: Bytes) -> Bytes {
        let Ok(chunk) = ChunkV1::from_bytes(&body) else { return Bytes::new() };
        if chunk.target != self.inner.replica.0 || chunk.total > SNAPSHOT_BYTES_MAX as u64 {
            return ChunkResponseV1::Absent.to_bytes();
        }
        match self.receive_chunk(&chunk) {
            ChunkOutcome::Continue(next) => ChunkResponseV1::Continue(next).to_bytes(),
            ChunkOutcome::Complete(data) => self.install_snapshot(&chunk, data).await.to_bytes(),
        }
    }

    /// Stores a snapshot chunk if it directly follows the data received so far.
    ///
    /// A chunk of a different snapshot discards that data. If the complete snapshot does not match
    /// its digest, the sender must start again at offset 0.
    fn receive_chunk(&self, chunk: &ChunkV1) -> ChunkOutcome {
        let mut incoming = self.inner.incoming_snapshot.lock();
        if incoming.as_ref().is_none_or(|partial| partial.digest != chunk.digest) {
            *incoming = Some(IncomingSnapshot { digest: chunk.digest, body: Vec::new() });
        }
        let partial = incoming.as_mut().expect("set just now");

        let is_next_chunk = partial.body.len() as u64 == chunk.offset;
        if is_next_chunk && partial.body.len() + chunk.data.len() <= chunk.total as usize {
            partial.body.extend_from_slice(&chunk.data);
        }
        if (partial.body.len() as u64) < chunk.total {
            return ChunkOutcome::Continue(partial.body.len() as u64);
        }

        let complete = incoming.take().expect("set above");
        let is_intact = Sha256::digest(&complete.body).as_slice() == chunk.digest;
        if is_intact { ChunkOutcome::Complete(complete.body) } else { ChunkOutcome::Continue(0) }
    }

    async fn install_snapshot(&self, chunk: &ChunkV1, data: Vec<u8>) -> ChunkResponseV1 {
        let Ok(meta) = SnapshotMeta::try_from(&chunk.meta) else { return ChunkResponseV1::Absent };
        let snapshot = Snapshot { meta, snapshot: Arc::new(data) };
        // The leader treats the response as an acknowledgement of the snapshot's entries. openraft
        // responds only after they are durable, even if it skips the snapshot because they are
        // already committed here.
        match self.inner.raft.install_full_snapshot(Vote::from(chunk.vote), snapshot).await {
            Ok(response) => ChunkResponseV1::Done(response.vote.into()),
            Err(_) => ChunkResponseV1::Absent,
        }
    }
}

enum ChunkOutcome {
    /// The sender must continue at this byte offset.
    Continue(u64),
    /// The whole snapshot has arrived and matches its digest.
    Complete(Vec<u8>),
}

/// Passes one peer's appends through the Raft core's pipeline and responds to them in order. It
/// stops at the first error. The leader then resumes replication from the position that the
/// follower's log has reached.
async fn run_appends(raft: RaftHandle, jobs: mpsc::Receiver<AppendJob>) {
    // The pipeline takes only the requests. It returns their results in order, so the responders
    // wait in a second queue, whose front always belongs to the next result.
    let (responders_tx, mut responders) = mpsc::channel::<oneshot::Sender<AppendResponseV1>>(APPEND_QUEUE_MAX * 2);
    let requests = futures::stream::unfold((jobs, responders_tx), |(mut jobs, responders)| async move {
        let (request, responder) = jobs.recv().await?;
        responders.send(responder).await.ok()?;
        Some((request, (jobs, responders)))
    });

    let mut responses = raft.stream_append(Box::pin(requests)).boxed();
    while let Some(response) = responses.next().await {
        let Some(responder) = responders.recv().await else { return };
        let Ok(result) = response else { return };
        let has_failed = result.is_err();
        let _ = responder.send(codec::encode_append_result(result));
        if has_failed {
            return;
        }
    }
}

#[cfg(test)]
#[path = "group_tests.rs"]
mod tests;
