//! Background maintenance of a node's Raft groups: takes snapshots, compacts logs and transfers
//! leadership to the preferred node.
//!
//! This module also fetches the *bootstrap record*, which contains the cluster's id and initial
//! members. The record is stored in a Raft group of its own, the *meta group*.
//!
//! All Raft groups on a node share one write-ahead log (WAL), which consists of segment files. A
//! group *pins* a segment while the group's log entries prevent that segment from being recycled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use nethical_env::timeout;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::{SNAPSHOT_LOG_BYTES, WAL_PINNED_SEGMENTS_MAX};
use nethical_protocol::topology::{MemberState, Topology};
use nethical_protocol::{buggify, probe, sometimes};
use nethical_raft::group::{Group, Progress};

use crate::membership::messages::BootstrapRequestV1;
use crate::membership::voters::{self, ReconfiguringGroups};
use crate::membership::{Membership, first_homes};
use crate::runtime::bootstrap::{BootstrapRecordV1, Refusal};
use crate::runtime::message::Message;

/// Minimum time between two snapshots of a group, in milliseconds.
const SNAPSHOT_EVERY_MS: u64 = 5_000;
/// Number of entries that stay in the log even though the latest snapshot covers them.
const KEPT_ENTRIES: u64 = 256;
/// Number of applied entries after which the control group takes a snapshot, regardless of the size
/// of the entries. Applying an entry validates it against the cluster's entire configuration, so
/// replaying many entries would slow down a restart.
const CONTROL_REPLAY_ENTRIES: u64 = 256;
/// Maximum number of WAL segments (1 GiB in total) that a group retains so that a learner can catch
/// up.
const HELD_SEGMENTS_MAX: u64 = 64;
/// Maximum number of WAL segments (128 MiB in total) that a Raft group retains because their
/// entries have not been backed up yet.
const BACKUP_SEGMENTS_MAX: u64 = 8;
/// Minimum time that a node leads a group before it transfers leadership to the preferred node.
const TRANSFER_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of entries by which the target of a leadership transfer may lag. The lag is
/// measured against the leader's log as of the previous maintenance round.
const SUCCESSOR_BEHIND_MAX: u64 = 64;
/// Timeout for a quorum to confirm the leader of the meta group.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching the bootstrap record from a peer.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Obtains the bootstrap record from the local replica of the meta group or from a peer. If this
/// node leads the meta group and no record exists yet, it writes the record first.
///
/// Returns once the record has been applied, or has been found to contradict this node's
/// configuration.
pub async fn learn_bootstrap(membership: Arc<Membership>) {
    let clock = membership.env.clock.clone();
    let mut told_at = clock.now();
    while membership.topology.bootstrap_record().is_none() {
        if clock.now() > told_at + Duration::from_secs(10)
            && let Err(why) = membership.check_bootstrap()
        {
            told_at = clock.now();
            tracing::warn!("{why}");
        }
        if let Err(refusal) = write_bootstrap(&membership).await {
            return drop(membership.refusal.send_replace(Some(refusal)));
        }
        if let Some(record) = find_bootstrap(&membership).await {
            match membership.learn(record).await {
                Ok(()) => return,
                Err(Refusal::Disk(why)) => {
                    tracing::error!(why, "failed to save the cluster's bootstrap record to disk; retrying");
                    clock.sleep(Duration::from_secs(2)).await;
                }
                Err(refusal) => return drop(membership.refusal.send_replace(Some(refusal))),
            }
        }
        clock.sleep(Duration::from_millis(50)).await;
    }
}

/// Stores the cluster id in the keyring file, retrying until it succeeds.
///
/// The stored id matters if this node later loses its data directory. The node then refuses to
/// bootstrap a second cluster, or to start with another cluster's data directory.
pub async fn remember_bootstrap(membership: Arc<Membership>) {
    membership.topology.bootstrapped().await;
    // Do not store the cluster id until the control group has sent a topology. A response from the
    // control group proves that the data directory belongs to this cluster. Without this wait, a
    // node that started with another cluster's data directory would write the wrong id to a new
    // keyring.
    membership.topology.current().await;
    let (None, Some(&cluster_id)) = (membership.keyring.cluster_id, membership.cluster_id.get()) else { return };
    // Once the keyring contains the cluster id, this node never creates the cluster's initial Raft
    // groups again. Flush its replicas of those groups to disk first. Otherwise, a crash could
    // leave the node with the id but without the replicas.
    let has_started = || {
        let is_missing =
            |group| membership.topology.is_stable_on_node(group) && membership.replicas.replica(group).is_none();
        !membership.topology.groups().any(is_missing) && membership.replicas.starting.lock().is_empty()
    };
    while !has_started() || membership.replicas.wal.flush().await.is_err() {
        membership.env.clock.sleep(Duration::from_millis(20)).await;
    }
    while let Err(error) = membership.env.keyring.set_cluster_id(cluster_id).await {
        tracing::warn!(%error, "failed to store the cluster id in the keyring; retrying");
        membership.env.clock.sleep(Duration::from_secs(5)).await;
    }
}

async fn find_bootstrap(membership: &Membership) -> Option<BootstrapRecordV1> {
    let Some(system) = membership.replicas.meta.read().clone() else { return ask_bootstrap(membership).await };
    let known = system.machine.lock().bootstrap_record.clone();
    if known.is_some() || system.group.leadership().borrow().here {
        return known;
    }
    // This replica may have been removed from the meta group, in which case Raft never delivers the
    // bootstrap record to it. Ask the peers for the record instead.
    ask_bootstrap(membership).await
}

/// Proposes the bootstrap record if this node leads the meta group and no record exists yet.
async fn write_bootstrap(membership: &Membership) -> Result<(), Refusal> {
    let system = membership.replicas.meta.read().clone();
    let Some(system) = system.filter(|system| system.group.leadership().borrow().here) else { return Ok(()) };
    let confirmed = timeout(&*membership.env.clock, CONFIRM_TIMEOUT, system.group.confirm()).await;
    let is_new = matches!(confirmed, Some(Ok(()))) && system.machine.lock().bootstrap_record.is_none();
    let entry = match membership.options.restored {
        _ if !is_new => None,
        Some(_) => membership.replicas.backup.restored_record.get().map(Message::to_bytes),
        None => first_homes::plan(membership).await?.map(|topology| bootstrap_entry(membership, topology)),
    };
    if let Some(entry) = entry
        && let Ok(reply) = system.group.propose(entry).await
    {
        let _ = reply.await;
    }
    Ok(())
}

async fn ask_bootstrap(membership: &Membership) -> Option<BootstrapRecordV1> {
    let peers = membership.topology.peers();
    let asked = peers.iter().map(|peer| membership.rpc.call_any(*peer, &BootstrapRequestV1 {}, RECORD_TIMEOUT));
    join_all(asked).await.into_iter().flatten().flatten().next()
}

/// State of one group that is carried from one maintenance round to the next.
#[derive(Default, Clone, Copy)]
pub(crate) struct RoundState {
    snapshot_at: Option<Duration>,
    leads_since: Option<Duration>,
    /// Last index of the log in the previous round.
    last_index: u64,
}

impl RoundState {
    /// Records `last_index` for the next round. Returns the log index that a replica must have
    /// reached before leadership can be transferred to it.
    ///
    /// The result is based on the last index of the previous maintenance round, not the current
    /// one. A replica in a distant region always lags by one round trip, which amounts to hundreds
    /// of entries in a busy group.
    fn successor_index_min(&mut self, last_index: u64) -> u64 {
        std::mem::replace(&mut self.last_index, last_index).saturating_sub(SUCCESSOR_BEHIND_MAX)
    }
}

pub(crate) async fn round(
    membership: &Arc<Membership>,
    group: &Group,
    changing: &ReconfiguringGroups,
    memory: &mut RoundState,
    handed_over: &mut bool,
) {
    let now = membership.env.clock.now();
    let progress = group.progress();
    let index_min = memory.successor_index_min(group.log().last_index());
    membership.replicas.record_acknowledged(group.id(), &progress);
    let pinned_max = probe::knob("snapshot.pinned-segments", WAL_PINNED_SEGMENTS_MAX);
    let pins = group.log().pinned_segments() > pinned_max;
    let new_bytes = group.log().bytes_after(progress.snapshot);
    let is_wanted = needs_snapshot(group.id(), &progress, new_bytes, group.snapshot_bytes(), pins);
    let every = Duration::from_millis(probe::knob("snapshot.every-ms", SNAPSHOT_EVERY_MS));
    let is_due = memory.snapshot_at.is_none_or(|at| now.saturating_sub(at) >= every);
    // Postpone the snapshot while a learner is far behind. The leader must keep the entries that
    // the learner still needs, so a snapshot would not shorten the log.
    let feeds = learners_matched(membership, group)
        .is_some_and(|learners_matched| learners_matched + KEPT_ENTRIES < group.log().last_index());
    if (is_wanted && is_due && !feeds) || (progress.applied > 0 && buggify!("snapshot.early")) {
        memory.snapshot_at = Some(now);
        group.snapshot().await;
    }
    // Normally, some entries stay in the log even though a snapshot covers them. If the group pins
    // too many WAL segments, purge those entries too. Otherwise, a group with little traffic would
    // keep its oldest entries forever, and the node could not delete any WAL segment.
    let needed_after = learners_matched(membership, group).into_iter().chain(backed_up(membership, group)).min();
    group.purge(if pins { 0 } else { probe::knob("snapshot.keep-entries", KEPT_ENTRIES) }, needed_after).await;
    if !group.leadership().borrow().here {
        memory.leads_since = None;
        return;
    }
    voters::settle(membership, group, changing);
    if let Some(silent_for) = membership.replicas.quorum_lost_for(group) {
        return step_down_without_quorum(membership, group, &progress, silent_for).await;
    }
    if membership.replicas.refuses_appends(group.id()) {
        return step_down_if_disk_full(membership, group, &progress).await;
    }
    let since = *memory.leads_since.get_or_insert(now);
    if *handed_over || now.saturating_sub(since) < TRANSFER_AFTER {
        return;
    }
    if let Some(successor) = successor(membership, group, &progress, index_min) {
        sometimes!(true, "leadership was transferred");
        tracing::info!(partition = %group.id(), successor, "transferring leadership to the preferred node");
        group.transfer(nethical_protocol::ids::ReplicaId(successor)).await;
        *handed_over = true;
        memory.leads_since = Some(now);
    }
}

/// Returns `true` if the group should take a snapshot to shorten its log.
///
/// `new_bytes` is the size of the entries after the last snapshot. The log also keeps some entries
/// from before that snapshot. These are not counted, because a new snapshot would leave just as
/// many behind.
///
/// The log must have grown by at least the size of the last snapshot. This way, snapshots never
/// cause more disk writes than the log itself (Ongaro, "Consensus: Bridging Theory and Practice",
/// 5.1.2). The size condition is waived if `pins` is set, which means that the group's entries
/// prevent too many WAL segments from being recycled.
fn needs_snapshot(group: GroupId, progress: &Progress, new_bytes: u64, snapshot_bytes: u64, pins: bool) -> bool {
    let is_large = new_bytes > probe::knob("snapshot.log-bytes", SNAPSHOT_LOG_BYTES.max(snapshot_bytes));
    let is_long = group == GroupId::CONTROL && progress.applied > progress.snapshot + CONTROL_REPLAY_ENTRIES;
    progress.applied > progress.snapshot && (is_large || is_long || pins)
}

/// Returns the index up to which all reachable learners have received the log, or `None` if the
/// leader does not retain entries for any learner.
///
/// The leader keeps the entries after this index. Otherwise, a slow learner would need one snapshot
/// after another and never catch up.
fn learners_matched(membership: &Membership, group: &Group) -> Option<u64> {
    let may_wait = group.log().pinned_segments() < HELD_SEGMENTS_MAX && !probe::planted("purge-during-transfer");
    group.learners_matched(&membership.env.directory.present()).filter(|_| may_wait)
}

/// Returns the index of the last entry that has been backed up. The leader keeps the later entries
/// in its log until they are backed up too. Returns `None` if the leader does not keep entries for
/// the backup.
///
/// If the backup's object store is unavailable for a long time, the leader stops keeping entries,
/// and the backup later resumes from a snapshot.
fn backed_up(membership: &Membership, group: &Group) -> Option<u64> {
    let index = membership.replicas.backup.progress(group.id())?.index;
    (index > 0 && group.log().pinned_segments() < BACKUP_SEGMENTS_MAX).then_some(index)
}

/// Transfers leadership away from a leader that receives no responses from a quorum.
///
/// Such a leader cannot commit anything, but its heartbeats may still reach the followers and
/// prevent an election. The transfer stops the heartbeats, so either the successor receives the
/// transfer request or an election starts.
async fn step_down_without_quorum(membership: &Membership, group: &Group, progress: &Progress, silent_for: Duration) {
    let others = progress.voting.iter().filter(|(_, node)| **node != membership.options.node);
    let Some((successor, _)) = others.max_by_key(|(replica, _)| progress.matched.get(replica)) else { return };
    sometimes!(true, "a leader stepped down after losing its quorum");
    tracing::warn!(partition = %group.id(), successor, ?silent_for, "this leader has lost contact with a quorum of the \
        partition's replicas; transferring leadership");
    group.transfer(nethical_protocol::ids::ReplicaId(*successor)).await;
}

/// Transfers leadership to a reachable voter with free disk space. A leader whose disk is nearly
/// full must step down, because it cannot lead without appending to its log.
async fn step_down_if_disk_full(membership: &Membership, group: &Group, progress: &Progress) {
    let present = membership.env.directory.present();
    let machine = &membership.machine;
    let has_capacity = |(_, node): &(&u64, &NodeId)| present.contains(node) && !machine.is_short(**node);
    let others = progress.voting.iter().filter(has_capacity);
    let Some((successor, _)) = others.max_by_key(|(replica, _)| progress.matched.get(replica)) else { return };
    tracing::warn!(partition = %group.id(), successor, "disk is nearly full; transferring leadership");
    group.transfer(nethical_protocol::ids::ReplicaId(*successor)).await;
}

/// Returns the replica that should take over leadership, which is the replica on the preferred
/// node.
///
/// Returns `None` if this node is already the preferred node. Also returns `None` if the preferred
/// node is unreachable, has a nearly full disk or an unreliable clock, or has not received the log
/// up to `index_min`.
fn successor(membership: &Membership, group: &Group, progress: &Progress, index_min: u64) -> Option<u64> {
    let topology = membership.topology.now();
    let present = membership.env.directory.present();
    let is_up = |node: &&NodeId| topology.member(**node).is_some_and(|member| member.state == MemberState::Up);
    let is_there = |node: NodeId| node == membership.options.node || present.contains(&node);
    let up: Vec<NodeId> = topology.placement(group.id())?.wanted.iter().filter(is_up).copied().collect();
    let region = topology.home_of(group.id()).map(|home| home.spec.region.as_str());
    let preferred = preferred_of(&up, is_there, |node| Some(topology.region(node)) == region)?;
    if preferred == membership.options.node {
        return None;
    }
    if membership.machine.is_short(preferred) {
        return None;
    }
    let clock = &*membership.env.clock;
    let nodes = membership.topology.size();
    if !membership.clock_monitor.trusts(preferred, clock, nodes) {
        return None;
    }
    let (replica, _) = progress.voting.iter().find(|(_, node)| **node == preferred)?;
    (*progress.matched.get(replica)? >= index_min).then_some(*replica)
}

/// Chooses the preferred leader among `up`, the group's nodes that are in the state `Up`.
///
/// The preferred leader is the first reachable node in the region of the partition's home. If there
/// is none, it is the first node in `up`, unless that node is unreachable.
fn preferred_of(
    up: &[NodeId],
    is_there: impl Fn(NodeId) -> bool,
    is_at_home: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let at_home = up.iter().copied().find(|node| is_there(*node) && is_at_home(*node));
    at_home.or(up.first().copied().filter(|node| is_there(*node)))
}

/// Builds a bootstrap record from this node's configuration and a random cluster id, and encodes it
/// as a log entry.
fn bootstrap_entry(membership: &Membership, topology: Topology) -> Bytes {
    let mut cluster_id = [0; 32];
    membership.env.scope.fill(&mut cluster_id);
    BootstrapRecordV1::of(&membership.options, topology, cluster_id).to_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_may_lag_by_one_long_round_trip() {
        // At 500 entries per second, 250 entries are appended per round, and 165 during a round
        // trip of 330 ms.
        let mut memory = RoundState::default();
        memory.successor_index_min(1_000);
        let index_min = memory.successor_index_min(1_250);
        assert!(index_min <= 1_250 - 165);
        assert!(index_min > 750, "a replica that is a second behind is still catching up");
    }

    #[test]
    fn another_node_in_the_home_region_leads_if_the_first_is_drained_or_unreachable() {
        let preferred = |up: &[u64], absent: u64| {
            let up: Vec<NodeId> = up.iter().copied().map(NodeId).collect();
            preferred_of(&up, |node| node.0 != absent, |node| node.0 != 2).map(|node| node.0)
        };
        assert_eq!(preferred(&[1, 2, 3], 0), Some(1));
        assert_eq!(preferred(&[1, 2, 3], 1), Some(3));
        assert_eq!(preferred(&[2, 3], 0), Some(3), "node 1 is drained, and node 2 is abroad");
        assert_eq!(preferred(&[2, 3], 3), Some(2));
        assert_eq!(preferred(&[1, 2], 1), None);
    }

    #[test]
    fn a_group_needs_no_snapshot_if_it_applied_nothing_since_the_last_one() {
        let at = |applied| Progress { applied, snapshot: 300, ..Progress::default() };
        assert!(!needs_snapshot(GroupId(2), &at(300), 2 * SNAPSHOT_LOG_BYTES, 0, true));
        assert!(!needs_snapshot(GroupId(2), &at(301), 100, 0, false));
        assert!(needs_snapshot(GroupId(2), &at(301), 100, 0, true));
        assert!(needs_snapshot(GroupId(2), &at(301), SNAPSHOT_LOG_BYTES + 1, 0, false));
        assert!(needs_snapshot(GroupId::CONTROL, &at(900), 100, 0, false));
    }

    #[test]
    fn a_snapshot_waits_until_the_log_outgrows_the_last_one_unless_segments_are_pinned() {
        let progress = Progress { applied: 301, snapshot: 300, ..Progress::default() };
        let size = 3 * SNAPSHOT_LOG_BYTES;
        assert!(!needs_snapshot(GroupId(2), &progress, size, size, false));
        assert!(needs_snapshot(GroupId(2), &progress, size + 1, size, false));
        assert!(needs_snapshot(GroupId(2), &progress, size, size, true));
    }
}
