//! Background tasks of a node: fetches the bootstrap record, starts snapshots,
//! restarts stopped replicas and moves leadership to the preferred node.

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
/// Number of entries kept in the log before a snapshot's end.
const KEPT_ENTRIES: u64 = 256;
/// Entries after which the control group makes a snapshot, however small they are. Each is checked
/// against all rules, so replaying many would delay a restart.
const CONTROL_REPLAY_ENTRIES: u64 = 256;
/// Log segments that a group may pin for a new replica: 1 GiB.
const HELD_SEGMENTS_MAX: u64 = 64;
/// Log segments that a group may pin for the backup: 128 MiB.
const BACKUP_SEGMENTS_MAX: u64 = 8;
/// Minimum time for which a leader keeps a group before moving it to the preferred node.
const TRANSFER_AFTER: Duration = Duration::from_secs(3);
/// Number of entries of the previous round that a successor may still lack.
const SUCCESSOR_BEHIND_MAX: u64 = 64;
/// Time limit for a quorum to confirm the leader of the meta group.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a peer to send the bootstrap record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Fetches the bootstrap record from the meta group on this node or from a peer. The leader of the
/// meta group writes it. Ends when the record is known or contradicts the configuration.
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
                    tracing::error!(why, "the bootstrap record cannot be kept");
                    clock.sleep(Duration::from_secs(2)).await;
                }
                Err(refusal) => return drop(membership.refusal.send_replace(Some(refusal))),
            }
        }
        clock.sleep(Duration::from_millis(50)).await;
    }
}

/// Notes the cluster's id in the keyring's file. Should this node lose its data, it will not
/// bootstrap a second cluster, nor start on another one's disk. Tries again until it succeeds.
pub async fn remember_bootstrap(membership: Arc<Membership>) {
    membership.topology.bootstrapped().await;
    // A new keyring must not take the id of a wrong disk, which never reaches its control group.
    membership.topology.current().await;
    let (None, Some(&cluster_id)) = (membership.keyring.cluster_id, membership.cluster_id.get()) else { return };
    // A node with the mark creates no group, so its own groups must be durable first.
    let has_started = || {
        let is_missing =
            |group| membership.topology.is_stable_on_node(group) && membership.replicas.replica(group).is_none();
        !membership.topology.groups().any(is_missing) && membership.replicas.starting.lock().is_empty()
    };
    while !has_started() || membership.replicas.wal.flush().await.is_err() {
        membership.env.clock.sleep(Duration::from_millis(20)).await;
    }
    while let Err(error) = membership.env.keyring.set_cluster_id(cluster_id).await {
        tracing::warn!(%error, "the keyring does not remember the bootstrap yet");
        membership.env.clock.sleep(Duration::from_secs(5)).await;
    }
}

async fn find_bootstrap(membership: &Membership) -> Option<BootstrapRecordV1> {
    let Some(system) = membership.replicas.meta.read().clone() else { return ask_bootstrap(membership).await };
    let known = system.machine.lock().bootstrap_record.clone();
    if known.is_some() || system.group.leadership().borrow().here {
        return known;
    }
    // The group may have left this replica behind, and nothing else reaches an unbound node.
    ask_bootstrap(membership).await
}

/// Proposes the bootstrap record, if this node leads the meta group and there is none yet.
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

/// Notes on a group between rounds.
#[derive(Default, Clone, Copy)]
pub(crate) struct RoundState {
    snapshot_at: Option<Duration>,
    leads_since: Option<Duration>,
    /// Last index of the log in the previous round.
    last_index: u64,
}

impl RoundState {
    /// Notes the log's last index. Returns the index that a successor must be known to have.
    ///
    /// It refers to the previous round: a replica in a far region always lacks the entries of one
    /// round trip, which are hundreds in a busy group.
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
    // Until a new replica has nearly everything, a snapshot would not make the log shorter.
    let feeds = learners_matched(membership, group)
        .is_some_and(|learners_matched| learners_matched + KEPT_ENTRIES < group.log().last_index());
    if (is_wanted && is_due && !feeds) || (progress.applied > 0 && buggify!("snapshot.early")) {
        memory.snapshot_at = Some(now);
        group.snapshot().await;
    }
    // Otherwise a group with few entries would keep its first ones forever, and with them every log
    // segment of the node.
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
        sometimes!(true, "leadership was handed over");
        tracing::info!(partition = %group.id(), successor, "leadership goes to the preferred node");
        group.transfer(nethical_protocol::ids::ReplicaId(successor)).await;
        *handed_over = true;
        memory.leads_since = Some(now);
    }
}

/// True if a new snapshot would shorten the log. `new_bytes` are those of the entries after the
/// last snapshot. Entries that are kept before its end do not count: a new snapshot keeps as many.
///
/// The log must have grown by the size of the last snapshot, so that snapshots never write more
/// than the log does (Ongaro, "Consensus: Bridging Theory and Practice", 5.1.2). `pins` bounds
/// that wait.
fn needs_snapshot(group: GroupId, progress: &Progress, new_bytes: u64, snapshot_bytes: u64, pins: bool) -> bool {
    let is_large = new_bytes > probe::knob("snapshot.log-bytes", SNAPSHOT_LOG_BYTES.max(snapshot_bytes));
    let is_long = group == GroupId::CONTROL && progress.applied > progress.snapshot + CONTROL_REPLAY_ENTRIES;
    progress.applied > progress.snapshot && (is_large || is_long || pins)
}

/// Last entry that all new replicas have which this leader reaches. Without the entries after it, a
/// slow replica would need one snapshot after the other. `None` if the leader waits for none.
fn learners_matched(membership: &Membership, group: &Group) -> Option<u64> {
    let may_wait = group.log().pinned_segments() < HELD_SEGMENTS_MAX && !probe::planted("purge-during-transfer");
    group.learners_matched(&membership.env.directory.present()).filter(|_| may_wait)
}

/// Last entry that the backup has, if this leader keeps the later ones for it. If the store is away
/// for long, it does not, and the backup goes on with a snapshot.
fn backed_up(membership: &Membership, group: &Group) -> Option<u64> {
    let index = membership.replicas.backup.progress(group.id())?.index;
    (index > 0 && group.log().pinned_segments() < BACKUP_SEGMENTS_MAX).then_some(index)
}

/// Gives up the leadership of a leader that hears no quorum. It can commit nothing, but its
/// heartbeats may still reach the others and prevent an election. The transfer ends the heartbeats:
/// either the successor is told, or an election begins.
async fn step_down_without_quorum(membership: &Membership, group: &Group, progress: &Progress, silent_for: Duration) {
    let others = progress.voting.iter().filter(|(_, node)| **node != membership.options.node);
    let Some((successor, _)) = others.max_by_key(|(replica, _)| progress.matched.get(replica)) else { return };
    sometimes!(true, "a leader that no quorum answered gave its partition up");
    tracing::warn!(partition = %group.id(), successor, ?silent_for, "no quorum answers this leader: it gives its partition up");
    group.transfer(nethical_protocol::ids::ReplicaId(*successor)).await;
}

/// Gives up the leadership of a leader whose disk is nearly full: it could only write on.
async fn step_down_if_disk_full(membership: &Membership, group: &Group, progress: &Progress) {
    let present = membership.env.directory.present();
    let machine = &membership.machine;
    let has_capacity = |(_, node): &(&u64, &NodeId)| present.contains(node) && !machine.is_short(**node);
    let others = progress.voting.iter().filter(has_capacity);
    let Some((successor, _)) = others.max_by_key(|(replica, _)| progress.matched.get(replica)) else { return };
    tracing::warn!(partition = %group.id(), successor, "this leader's disk is nearly full: it gives its partition up");
    group.transfer(nethical_protocol::ids::ReplicaId(*successor)).await;
}

/// Replica on the preferred node, if it is another node that is present, has the log up to
/// `index_min` and has a reliable clock.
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

/// Node that should lead, of a group's nodes that are up: the first one in the home's region that
/// can be reached, or else the first of all if it can be reached.
fn preferred_of(
    up: &[NodeId],
    is_there: impl Fn(NodeId) -> bool,
    is_at_home: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let at_home = up.iter().copied().find(|node| is_there(*node) && is_at_home(*node));
    at_home.or(up.first().copied().filter(|node| is_there(*node)))
}

/// Bootstrap record from this node's configuration, with a new id, encoded as an entry.
fn bootstrap_entry(membership: &Membership, topology: Topology) -> Bytes {
    let mut cluster_id = [0; 32];
    membership.env.scope.fill(&mut cluster_id);
    BootstrapRecordV1::of(&membership.options, topology, cluster_id).to_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_may_lack_the_entries_of_a_long_round_trip() {
        // At 500 entries a second, a round has 250 entries and a round trip of 330 ms has 165.
        let mut memory = RoundState::default();
        memory.successor_index_min(1_000);
        let index_min = memory.successor_index_min(1_250);
        assert!(index_min <= 1_250 - 165);
        assert!(index_min > 750, "a replica that is a second behind is still catching up");
    }

    #[test]
    fn a_node_at_home_leads_in_place_of_one_that_is_drained_or_absent() {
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
    fn a_group_that_has_applied_nothing_since_its_snapshot_needs_no_other() {
        let at = |applied| Progress { applied, snapshot: 300, ..Progress::default() };
        assert!(!needs_snapshot(GroupId(2), &at(300), 2 * SNAPSHOT_LOG_BYTES, 0, true));
        assert!(!needs_snapshot(GroupId(2), &at(301), 100, 0, false));
        assert!(needs_snapshot(GroupId(2), &at(301), 100, 0, true));
        assert!(needs_snapshot(GroupId(2), &at(301), SNAPSHOT_LOG_BYTES + 1, 0, false));
        assert!(needs_snapshot(GroupId::CONTROL, &at(900), 100, 0, false));
    }

    #[test]
    fn a_large_snapshot_waits_for_as_many_bytes_of_log_unless_it_pins_segments() {
        let progress = Progress { applied: 301, snapshot: 300, ..Progress::default() };
        let size = 3 * SNAPSHOT_LOG_BYTES;
        assert!(!needs_snapshot(GroupId(2), &progress, size, size, false));
        assert!(needs_snapshot(GroupId(2), &progress, size + 1, size, false));
        assert!(needs_snapshot(GroupId(2), &progress, size, size, true));
    }
}
