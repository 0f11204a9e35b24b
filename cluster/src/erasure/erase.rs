//! Completes erasures by crypto-shredding, which makes the records of a data subject (an agent or
//! person) unreadable by destroying the subject's key.
//!
//! Subject keys are derived from secret seeds, and the seeds and stored keys are *wrapped*
//! (encrypted) with the partition's key-encryption key (KEK). The partition's leader takes four
//! steps:
//!
//! 1. It changes the seeds so that the erased subjects' keys can no longer be derived (puncturing).
//! 2. It replaces the KEK with a new one.
//! 3. It wraps the remaining keys with the new KEK.
//! 4. It waits until no replica stores the old KEK.
//!
//! The Raft log records which KEKs must be destroyed. This task may stop after any step, because
//! the next leader resumes from the replicated state. A new KEK is used only after a quorum of the
//! partition's nodes has stored it durably. Each node destroys an old KEK once its own replica has
//! applied the entry that retires the KEK and no key is wrapped with it any more. After a node has
//! reported the old KEKs as destroyed, it never accepts them again, even from a delayed message.
//! Decisions do not wait for this process, except that a partition cannot decide until it has its
//! first KEK.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit::keys::ring_keys::KeyEncryptionKey;
use nethical_audit::keys::subject::{descend, kek_id};
use nethical_env;
use nethical_ledger::command::HeaderV1;
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::subject::{PunctureV1, RewrapV1, RotationV1, WrappedV1};
use nethical_protocol::api::{ErasureView, PendingErasureStep};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId};
use nethical_protocol::topology::removal::RemovedPartition;
use nethical_protocol::{probe, sometimes};

use crate::agents::names;
use crate::audit::Failure;
use crate::audit::storage::text_index;
use crate::decide::actor::seal;
use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::erasure::Erasure;
use crate::erasure::messages::{ErasuresRequestV1, ErasuresResponseV1, GroupErasureV1, KekRequestV1, KekResponseV1};
use crate::rules::ErasureV1;
use crate::rules::ended::DeletedTenant;
use crate::runtime::tasks::ReconcileResult;

/// Polling interval for a partition that has no pending work.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval for a partition that is missing its key-encryption key or has unfinished
/// erasures.
const REQUEUE_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a call to another node or for a proposal.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of subject keys that one command rewraps.
const REWRAPPED_MAX: usize = 256;

/// Status text for an erasure whose data is no longer readable, while old key-encryption keys still
/// exist.
const DESTROYING: &str = "key-encryption keys to be destroyed";
/// Status text for an erasure while the backup may still contain old key-encryption keys.
const FORGETTING: &str = "key-encryption keys to be removed from the backup";
/// Status text for an erasure while nodes still have replicas of a lost or deleted partition.
const WIPING: &str = "the remaining replicas of the removed partition to be deleted";
/// Status text for an erasure while the backup may have the keys of a lost or deleted partition.
const PURGING: &str = "the removed partition to be deleted from the backup, which happens once its home has no tenants";
/// Maximum number of erasures in one response.
const VIEWS_MAX: usize = 1_000;

/// Keeps a replica supplied with its partition's key-encryption key, and completes erasures while
/// the replica is the leader. Runs until the replica is retired.
pub async fn run(erasure: Arc<Erasure>, replica: Arc<PartitionReplica>) {
    let group = replica.group.id();
    while !replica.has_retired() {
        let result = reconcile(&erasure, &replica).await;
        if let Err(problem) = &result {
            tracing::debug!(partition = %group, %problem, "failed to distribute, rotate or destroy a partition's \
                key-encryption keys; will retry");
        }
        let is_bootstrap = current_kek_id(&replica).is_none();
        let wait =
            if is_bootstrap || result == Ok(ReconcileResult::Requeue) { REQUEUE_INTERVAL } else { POLL_INTERVAL };
        erasure.env.clock.sleep(wait).await;
    }
}

/// Returns the id of the partition's current key-encryption key, according to this replica's
/// applied state.
fn current_kek_id(replica: &PartitionReplica) -> Option<u64> {
    replica.machine.lock().ledger.subjects().ring()
}

async fn reconcile(erasure: &Arc<Erasure>, replica: &Arc<PartitionReplica>) -> Result<ReconcileResult, Problem> {
    let supplied = fetch_missing_key(erasure, replica).await?;
    destroy(erasure, replica).await?;
    let Some(leader_state) = replica.leader_state() else { return Ok(supplied) };
    while puncture(erasure, replica, &leader_state).await? {}
    let (needs_rotation, unrotated, past) = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        (subjects.needs_rotation(), !subjects.unrotated(None, 1).is_empty(), subjects.past().to_vec())
    };
    if needs_rotation {
        rotate_key(erasure, replica, &leader_state).await?;
    } else if unrotated {
        rewrap(erasure, replica, &leader_state).await?;
    } else if !past.is_empty() {
        settle(erasure, replica, &leader_state, past).await?;
    } else {
        replica.ring_awaiting.lock().clear();
        return Ok(supplied);
    }
    Ok(ReconcileResult::Requeue)
}

/// If this node is missing the current key-encryption key, fetches the key from another node and
/// stores it durably.
async fn fetch_missing_key(erasure: &Erasure, replica: &PartitionReplica) -> Result<ReconcileResult, Problem> {
    let group = replica.group.id();
    let Some(ring) = current_kek_id(replica) else { return Ok(ReconcileResult::Idle) };
    if erasure.keys.ring_keys.get(group, ring).is_some() {
        return Ok(ReconcileResult::Idle);
    }
    for node in erasure.topology.other_replica_nodes(group) {
        let answer = call(erasure, node, &KekRequestV1::Get { group: group.0, ring }).await;
        if let Some(KekResponseV1::Key { order, key }) = answer
            && kek_id(&key) == ring
        {
            sometimes!(true, "a replica fetched a key-encryption key that it lacked");
            erasure.keys.ring_keys.put(KeyEncryptionKey { group: group.0, order, key }).await.map_err(broken)?;
            nethical_env::pass(&*erasure.env.clock, "ring.fetched").await;
            return Ok(ReconcileResult::Requeue);
        }
    }
    Err(Problem::new(Code::NotReady, "no reachable node has the partition's key-encryption key"))
}

/// Destroys the old key-encryption keys that this replica's applied state lists.
async fn destroy(erasure: &Erasure, replica: &PartitionReplica) -> Result<(), Problem> {
    let group = replica.group.id();
    let (past, may_settle) = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        (subjects.past().to_vec(), subjects.may_settle())
    };
    // The old keys are needed until the remaining subjects' keys have been rewrapped, and this node
    // may be the one that has to rewrap them.
    if !may_settle || probe::planted("retired-kek-kept") {
        return Ok(());
    }
    if !text_index::is_clean(&erasure.storage, replica) {
        // The text search indexes may still contain erased text. Keep the old key until they are
        // purged. As long as this node has the key, the leader does not report the erasure as
        // complete.
        return Ok(());
    }
    if past.iter().any(|ring| erasure.keys.ring_keys.get(group, *ring).is_some()) {
        names::forget(&erasure.agents, replica);
    }
    if erasure.keys.ring_keys.destroy(group, &past).await.map_err(broken)? {
        sometimes!(true, "a key-encryption key was destroyed");
        tracing::info!(partition = %group, "a key-encryption key was destroyed");
    }
    Ok(())
}

/// Takes one erased subject, and replaces the seed from which its key is derived so that the key
/// can no longer be computed. Returns `false` if nothing changed.
async fn puncture(erasure: &Erasure, replica: &PartitionReplica, leader_state: &LeaderState) -> Result<bool, Problem> {
    let group = replica.group.id();
    let (due, ring) = {
        let machine = replica.machine.lock();
        (machine.ledger.subjects().to_puncture(), machine.ledger.subjects().ring())
    };
    let (Some((subject, seed, held)), Some(ring)) = (due, ring) else { return Ok(false) };
    let mut secret = seal::open(&erasure.keys, group, &held.wrapped)?;
    let mut beside = Vec::new();
    for turn in held.path_bits() {
        beside.push(seal::wrap(&erasure.keys, group, ring, &descend(secret, [!turn].into_iter()))?);
        secret = descend(secret, [turn].into_iter());
    }
    let puncture = PunctureV1 { subject, seed, beside };
    let (entry, at) = replica.propose(leader_state, HeaderV1::Puncture(puncture), Vec::new(), TIMEOUT).await?;
    Ok(entry.results[at].outcome == OutcomeV1::KeysChanged)
}

/// Generates a new key-encryption key, stores it on a quorum of nodes, and proposes it as the
/// partition's current key.
async fn rotate_key(erasure: &Erasure, replica: &PartitionReplica, leader_state: &LeaderState) -> Result<(), Problem> {
    let group = replica.group.id();
    let order = order(erasure, replica)? + 1;
    // Reuse the key from an earlier attempt that reached too few nodes. Otherwise a leader without
    // a quorum would keep generating new keys.
    let key = match erasure.keys.ring_keys.of_order(group, order) {
        Some(made) => made.key,
        None => {
            let mut key = [0; 32];
            erasure.env.scope.fill(&mut key);
            erasure.keys.ring_keys.put(KeyEncryptionKey { group: group.0, order, key }).await.map_err(broken)?;
            key
        }
    };
    nethical_env::pass(&*erasure.env.clock, "ring.made").await;
    let own = erasure.options.node;
    let placed = erasure.topology.placed(group);
    let request = KekRequestV1::Put { group: group.0, order, key };
    let others = placed.iter().filter(|node| **node != own);
    let kept = join_all(others.map(|node| call(erasure, *node, &request))).await;
    let holders = 1 + kept.into_iter().filter(|answer| *answer == Some(KekResponseV1::Kept)).count();
    if holders <= placed.len() / 2 {
        return Err(Problem::new(Code::NoQuorum, "cannot store the new key-encryption key on a quorum of nodes"));
    }
    nethical_env::pass(&*erasure.env.clock, "ring.held").await;
    let turn = RotationV1 { ring: kek_id(&key), root: root(erasure, replica, kek_id(&key))? };
    replica.propose(leader_state, HeaderV1::RotateRing(turn), Vec::new(), TIMEOUT).await?;
    Ok(())
}

/// Generates the seed from which a new partition derives its subject keys, and encrypts the seed
/// with the partition's first key-encryption key. Returns `None` if the partition already has a
/// key-encryption key.
fn root(erasure: &Erasure, replica: &PartitionReplica, ring: u64) -> Result<Option<WrappedV1>, Problem> {
    if current_kek_id(replica).is_some() {
        return Ok(None);
    }
    let mut seed = [0; 32];
    erasure.env.scope.fill(&mut seed);
    seal::wrap(&erasure.keys, replica.group.id(), ring, &seed).map(Some)
}

/// Returns the sequence number of the current key-encryption key, or 0 if the partition has none
/// yet.
fn order(erasure: &Erasure, replica: &PartitionReplica) -> Result<u64, Problem> {
    let Some(ring) = current_kek_id(replica) else { return Ok(0) };
    let held = erasure.keys.ring_keys.find(replica.group.id(), ring);
    held.map(|held| held.order).ok_or_else(|| {
        Problem::new(
            Code::NotReady,
            "this node does not have the partition's current key-encryption \
            key",
        )
    })
}

/// Rewraps the remaining subject keys with the current key-encryption key, in batches.
async fn rewrap(erasure: &Erasure, replica: &PartitionReplica, leader_state: &LeaderState) -> Result<(), Problem> {
    let group = replica.group.id();
    let mut from = None;
    loop {
        let (ring, old) = {
            let machine = replica.machine.lock();
            let subjects = machine.ledger.subjects();
            (subjects.ring(), subjects.unrotated(from, REWRAPPED_MAX))
        };
        let (Some(ring), Some((last, ..))) = (ring, old.last()) else { return Ok(()) };
        from = Some(*last);
        let mut keys = Vec::with_capacity(old.len());
        for (id, generation, wrapped) in &old {
            let key = seal::open(&erasure.keys, group, wrapped)?;
            keys.push((*id, *generation, seal::wrap(&erasure.keys, group, ring, &key)?));
        }
        replica.propose(leader_state, HeaderV1::Rewrap(RewrapV1 { keys }), Vec::new(), TIMEOUT).await?;
        nethical_env::pass(&*erasure.env.clock, "ring.rewrapped").await;
    }
}

/// Asks every node that may have the partition's keys whether it still stores an old key-encryption
/// key. Once the old keys are gone from all nodes and from the backup, this function records in the
/// log that the erasures are complete.
async fn settle(
    erasure: &Erasure,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    past: Vec<u64>,
) -> Result<(), Problem> {
    let group = replica.group.id();
    let own = erasure.options.node;
    let least = order(erasure, replica)?;
    let holders = if probe::planted("erasure-skips-former-replicas") {
        erasure.topology.placed(group)
    } else {
        key_holders(erasure, group)
    };
    let asked: Vec<u64> = holders.iter().map(|node| node.0).collect();
    let asks_backup = erasure.replicas.backup.is_configured();
    let request = KekRequestV1::Held { group: group.0, past: past.clone(), least, asked: asked.clone(), asks_backup };
    let others: Vec<NodeId> = holders.into_iter().filter(|node| *node != own).collect();
    let answers = join_all(others.iter().map(|node| call(erasure, *node, &request))).await;
    let none = Some(KekResponseV1::Held(Vec::new()));
    let mut awaiting: Vec<NodeId> =
        others.into_iter().zip(answers).filter(|(_, answer)| *answer != none).map(|(node, _)| node).collect();
    let own_left = erasure.keys.ring_keys.promise(group, &past, least).await.map_err(broken)?;
    let is_own =
        !own_left.is_empty() || !text_index::is_clean(&erasure.storage, replica) || !covers(erasure, group, &asked);
    awaiting.extend((is_own && !probe::planted("retired-kek-kept")).then_some(own));
    let is_forgotten = erasure.replicas.backup.has_deleted_keks(group, &past);
    let is_settled = (awaiting.is_empty() && is_forgotten) || probe::planted("erasure-completes-early");
    *replica.ring_awaiting.lock() = awaiting;
    if !is_settled {
        sometimes!(true, "an erasure waited for a replica");
        erasure.env.clock.tick(POLL_INTERVAL).await;
        return Ok(());
    }
    nethical_env::pass(&*erasure.env.clock, "ring.destroyed").await;
    replica.propose(leader_state, HeaderV1::SettleErasures(past), Vec::new(), TIMEOUT).await?;
    Ok(())
}

/// Returns `true` if the leader is querying every node that may have received one of the
/// partition's keys from this node. `asked` lists the queried nodes. A leader with an outdated
/// topology could miss a node that has just received a key.
fn covers(erasure: &Erasure, group: GroupId, asked: &[u64]) -> bool {
    if probe::planted("erasure-trusts-stale-topology") {
        return true;
    }
    let is_asked = |node: &NodeId| asked.contains(&node.0) || probe::planted("erasure-skips-former-replicas");
    erasure.topology.is_current() && key_holders(erasure, group).iter().all(is_asked)
}

/// Returns the nodes that may have keys of the partition. A forgotten node stays in the placement
/// until another node can replace it, but its disk has been destroyed.
fn key_holders(erasure: &Erasure, group: GroupId) -> Vec<NodeId> {
    let topology = erasure.topology.now();
    let mut holders = erasure.topology.holders(group);
    holders.retain(|node| !topology.has_left(*node));
    holders
}

async fn call(erasure: &Erasure, node: NodeId, request: &KekRequestV1) -> Option<KekResponseV1> {
    erasure.rpc.call(node, request, TIMEOUT).await.ok()?
}

impl KekRequestV1 {
    /// Returns the partition whose keys the request is about.
    pub(crate) fn group(&self) -> GroupId {
        let (Self::Put { group, .. } | Self::Get { group, .. } | Self::Held { group, .. }) = self;
        GroupId(*group)
    }

    /// Handles a request about key-encryption keys. Requests from nodes without a replica of the
    /// partition are refused.
    pub(crate) async fn handle(self, erasure: Arc<Erasure>, from: NodeId) -> KekResponseV1 {
        let group = self.group();
        answer(&erasure, group, from, self).await.unwrap_or_else(|why| KekResponseV1::Refused(why.to_string()))
    }
}

async fn answer(
    erasure: &Erasure,
    group: GroupId,
    from: NodeId,
    request: KekRequestV1,
) -> Result<KekResponseV1, Failure> {
    let keys = &erasure.keys.ring_keys;
    let holders = erasure.topology.holders(group);
    if !holders.contains(&from) {
        return Err(format!("node {from} has no replica of partition {group}").into());
    }
    match request {
        KekRequestV1::Put { .. } if !holders.contains(&erasure.options.node) => {
            Err("cannot store the key-encryption key: its partition is not assigned to this node".into())
        }
        KekRequestV1::Put { order, key, .. } => {
            nethical_env::pass(&*erasure.env.clock, "ring.received").await;
            keys.put(KeyEncryptionKey { group: group.0, order, key }).await?;
            Ok(KekResponseV1::Kept)
        }
        KekRequestV1::Get { ring, .. } => {
            let KeyEncryptionKey { order, key, .. } = keys.find(group, ring).ok_or(
                "the requested key-encryption key \
                is not on this node",
            )?;
            Ok(KekResponseV1::Key { order, key })
        }
        KekRequestV1::Held { past, least, asked, asks_backup, .. } => {
            if erasure.replicas.backup.is_configured() && !asks_backup {
                return Err(
                    "the erasure cannot finish: the partition's leader has no backup configured, so it cannot remove \
                     old encryption keys from the backup; set the same backup.url on all nodes"
                        .into(),
                );
            }
            // Destroy the old keys now instead of waiting for the replica's next poll. A node
            // without a replica of the partition destroys nothing.
            if let Some(replica) = erasure.replicas.partition(group) {
                destroy(erasure, &replica).await.map_err(|problem| problem.detail)?;
            }
            if probe::planted("retired-kek-kept") {
                return Ok(KekResponseV1::Held(Vec::new()));
            }
            if may_index_erased_text(erasure, group, &past) {
                return Err(
                    "the erasure cannot finish yet: this node's text indexes may still contain text about the \
                    erased agent or person"
                        .into(),
                );
            }
            let left = keys.promise(group, &past, least).await?;
            if !covers(erasure, group, &asked) {
                return Err(
                    "the erasure cannot finish yet: the leader may not have checked every node that stores the \
                    partition's old key-encryption keys"
                        .into(),
                );
            }
            Ok(KekResponseV1::Held(left))
        }
    }
}

/// Returns `true` if this node's text search indexes for the partition may still contain erased
/// text. An index counts as clean only if the local replica has applied the erasure and has purged
/// the index.
fn may_index_erased_text(erasure: &Erasure, group: GroupId, past: &[u64]) -> bool {
    let Some(replica) = erasure.replicas.partition(group) else { return erasure.reader.texts.has_any(group) };
    let has_heard = {
        let machine = replica.machine.lock();
        let own = machine.ledger.subjects().past();
        past.iter().all(|ring| own.contains(ring))
    };
    !text_index::is_clean(&erasure.storage, &replica) || (!has_heard && erasure.reader.texts.has_any(group))
}

impl ErasuresRequestV1 {
    pub(crate) async fn handle(self, erasure: Arc<Erasure>, _: NodeId) -> ErasuresResponseV1 {
        let led = erasure.replicas.partitions().into_iter().filter(|replica| replica.leader_state().is_some());
        let of = |replica: Arc<PartitionReplica>| {
            let machine = replica.machine.lock();
            let state = machine.ledger.erasure_state();
            let past = machine.ledger.subjects().past().to_vec();
            drop(machine);
            let unreadable =
                replica.unreadable_segments.lock().iter().map(|((ended, _), why)| (ended.0, why.clone())).collect();
            GroupErasureV1 {
                group: replica.group.id().0,
                state,
                awaiting: replica.ring_awaiting.lock().iter().map(|node| node.0).collect(),
                in_backup: !past.is_empty() && !erasure.replicas.backup.has_deleted_keks(replica.group.id(), &past),
                unreadable,
            }
        };
        ErasuresResponseV1 { groups: led.map(of).collect() }
    }
}

/// Erasure progress in each of a tenant's partitions.
#[derive(Default)]
pub struct Reports {
    /// The report of each open partition, or `None` if its leader did not respond.
    pub(super) open: BTreeMap<u32, Option<GroupErasureV1>>,
    /// The lost and deleted partitions. They apply no erasures, so all their copies must be deleted.
    removed: Vec<RemovedPartition>,
}

/// Queries the erasure progress of all partition leaders. Returns a function that maps a tenant's
/// name to the reports of that tenant's partitions.
pub async fn reports(erasure: &Erasure) -> impl Fn(&str) -> Reports + use<> {
    let view = erasure.rules.view();
    // First update this node's topology from `view`. An older topology may lack a new partition
    // that already accepts actions, and that partition must report its progress too.
    view.topology().into_iter().for_each(|topology| erasure.topology.learn(topology));
    let answers = erasure.rpc.call_all(&ErasuresRequestV1 {}, TIMEOUT).await;
    let reports = answers.into_iter().filter_map(|(_, reports)| reports).flat_map(|reports| reports.groups);
    let reports: BTreeMap<u32, GroupErasureV1> = reports.map(|report| (report.group, report)).collect();
    let topology = erasure.topology.now();
    move |tenant| {
        let partitions = view.partitions_with_records(&topology, tenant).into_iter();
        let open = partitions.map(|group| (group.0, reports.get(&group.0).cloned())).collect();
        Reports { open, removed: view.removed_with_records(&topology, tenant) }
    }
}

/// Returns the cluster's latest erasures, newest first, or just the erasure with the id `only`.
/// Each includes the progress that the partition leaders report.
pub async fn views(erasure: Arc<Erasure>, only: Option<u64>) -> Vec<ErasureView> {
    let view = erasure.rules.view();
    let reports_of = reports(&erasure).await;
    let is_asked = |revision: ControlRevision| only.is_none_or(|only| revision.0 == only);
    let asked = view.open_erasures().iter().rev().filter(|(revision, _)| is_asked(**revision)).take(VIEWS_MAX);
    let subjects = asked.map(|(revision, order)| view_of(*revision, order, &reports_of(&order.tenant)));
    let closed = view.closed_erasures(only, VIEWS_MAX);
    let subjects =
        subjects.chain(closed.iter().map(|(revision, order)| view_of(*revision, order, &Reports::default())));
    let ended = view.ended().all().filter(|ending| is_asked(ending.revision));
    let ended = ended.map(|ending| view_of_end(ending, &reports_of(&ending.event.tenant)));
    let mut views: Vec<ErasureView> = subjects.chain(ended).collect();
    views.sort_by_key(|view| std::cmp::Reverse(view.id));
    views.truncate(VIEWS_MAX);
    views
}

/// Returns the progress of a tenant's deletion. The tenant's records are unreadable once every
/// partition has applied the deletion.
fn view_of_end(ending: &DeletedTenant, reports: &Reports) -> ErasureView {
    let DeletedTenant { revision, event, last, lost_records } = ending;
    let mut awaiting = awaited(*revision, reports);
    awaiting.retain(is_pending);
    let state = match (awaiting.is_empty(), last) {
        (false, _) => "pending",
        (true, None) => {
            let group = GroupId::CONTROL.0;
            let step = "the list of the tenant's agents that have records".to_owned();
            awaiting.push(PendingErasureStep { group, step, nodes: Vec::new() });
            awaiting.extend(reports.open.values().flatten().filter_map(|report| unreadable_segment(*revision, report)));
            awaiting.extend(reports.removed.iter().filter_map(remaining_copy));
            "erasing"
        }
        (true, Some(last)) => {
            awaiting = awaited(*last, reports);
            if awaiting.is_empty() { "erased" } else { "erasing" }
        }
    };
    ErasureView {
        id: revision.0,
        tenant: event.tenant.clone(),
        kind: "tenant".to_owned(),
        subject: event.id.to_string(),
        reason: event.reason.clone(),
        at_ns: event.at_ns,
        state: state.to_owned(),
        awaiting,
        lost_records: lost_records.clone(),
        ..ErasureView::default()
    }
}

/// Describes the first unreadable segment in a partition that stalls the deletion at `revision`.
fn unreadable_segment(revision: ControlRevision, report: &GroupErasureV1) -> Option<PendingErasureStep> {
    let (_, why) = report.unreadable.iter().find(|(ended, _)| *ended == revision.0)?;
    let step = format!("an unreadable audit segment ({why})");
    Some(PendingErasureStep { group: report.group, step, nodes: Vec::new() })
}

fn view_of(revision: ControlRevision, erasure: &ErasureV1, reports: &Reports) -> ErasureView {
    let awaiting = awaited(revision, reports);
    let state = if awaiting.is_empty() {
        "erased"
    } else if awaiting.iter().any(is_pending) {
        "pending"
    } else {
        "erasing"
    };
    ErasureView {
        id: revision.0,
        tenant: erasure.tenant.clone(),
        kind: if erasure.is_person { "person" } else { "agent" }.to_owned(),
        subject: erasure.subject.to_string(),
        reason: erasure.reason.clone(),
        at_ns: erasure.at_ns,
        state: state.to_owned(),
        awaiting,
        ..ErasureView::default()
    }
}

/// Returns the pending step of an erasure for each partition that has not completed it.
pub(super) fn awaited(revision: ControlRevision, reports: &Reports) -> Vec<PendingErasureStep> {
    let awaits = |(group, report): (&u32, &Option<GroupErasureV1>)| {
        let step = match report {
            None => "a progress report from the leader",
            Some(report) if report.state.is_complete(revision) => return None,
            Some(report) if report.state.control_rev < revision => "the erasure to be applied",
            Some(report) if report.in_backup => FORGETTING,
            Some(_) => DESTROYING,
        };
        let nodes = report.as_ref().map(|report| report.awaiting.clone()).unwrap_or_default();
        Some(PendingErasureStep { group: *group, step: step.to_owned(), nodes })
    };
    reports.open.iter().filter_map(awaits).chain(reports.removed.iter().filter_map(remaining_copy)).collect()
}

/// Describes a copy of a lost or deleted partition that could still decrypt erased records.
fn remaining_copy(removed: &RemovedPartition) -> Option<PendingErasureStep> {
    let step = if removed.holders.is_empty() { PURGING } else { WIPING };
    let nodes = removed.holders.iter().map(|node| node.0).collect();
    removed.has_copies().then(|| PendingErasureStep { group: removed.group.0, step: step.to_owned(), nodes })
}

/// Returns `true` if the partition may not have applied the erasure yet, in which case the data may
/// still be readable.
fn is_pending(awaits: &PendingErasureStep) -> bool {
    ![DESTROYING, FORGETTING, WIPING, PURGING].contains(&awaits.step.as_str())
}

fn broken(error: std::io::Error) -> Problem {
    Problem::new(Code::Internal, format!("cannot update the key-encryption key store: {error}"))
}

#[cfg(test)]
mod tests {
    use nethical_ledger::subject::ErasureState;
    use nethical_protocol::ids::KeyedId;

    use super::*;
    use crate::rules::ended::TenantDeletedV1;

    #[test]
    fn an_erasure_is_complete_without_a_lost_partition_only_once_it_has_no_copies() {
        let state = |holders: &[NodeId], in_backup| {
            let home = "eu".to_owned();
            let lost =
                RemovedPartition { group: GroupId(3), home, is_lost: true, holders: holders.to_vec(), in_backup };
            let (tenant, subject, unrelated_holds, reason, at_ns) = Default::default();
            let order = ErasureV1 { tenant, subject, is_person: false, unrelated_holds, reason, at_ns };
            view_of(ControlRevision(7), &order, &Reports { open: BTreeMap::new(), removed: vec![lost] }).state
        };
        assert_eq!(state(&[NodeId(1)], false), "erasing");
        assert_eq!(state(&[], true), "erasing");
        assert_eq!(state(&[], false), "erased");
    }

    #[test]
    fn a_stalled_tenant_deletion_names_the_unreadable_segment() {
        let revision = ControlRevision(7);
        let tenant = "bank".to_owned();
        let event =
            TenantDeletedV1 { tenant, id: KeyedId([1; 16]), reason: String::new(), at_ns: 0, homes: Vec::new() };
        let state = ErasureState { control_rev: revision, erased_rev: revision, done_rev: revision };
        let unreadable = vec![(5, "another deletion".to_owned()), (7, "audit records 0 to 255".to_owned())];
        let report = GroupErasureV1 { group: 2, state, awaiting: Vec::new(), in_backup: false, unreadable };

        let ending = DeletedTenant { revision, event, last: None, lost_records: Vec::new() };
        let view = view_of_end(&ending, &Reports { open: [(2, Some(report))].into(), removed: Vec::new() });

        assert_eq!(view.state, "erasing");
        let pending = view.awaiting.iter().find(|pending| pending.group == 2).expect("the partition is listed");
        assert!(pending.step.contains("audit records 0 to 255"), "{pending:?}");
    }
}
