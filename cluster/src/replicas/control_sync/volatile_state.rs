//! State that a node needs only while it leads the control group. The state is kept only in memory,
//! and each new leader collects it again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_audit::note::Note;
use nethical_audit_store::checkpoint::{PublicKey, PublishedCheckpoint};
use nethical_protocol::ids::{ControlRevision, GroupId, LogId, NodeId};
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;
use nethical_protocol::topology::Topology;

use crate::control::state::contact::{admission_bound, revocation_bound};

/// The partitions' published checkpoints, as collected by the control group's leader.
#[derive(Default)]
pub struct PartitionCheckpoints {
    /// For each partition's audit log, the newest published checkpoint: its number of leaves, and
    /// its text in the C2SP signed note format, including cosignatures.
    notes: Mutex<BTreeMap<LogId, (u64, String)>>,
    /// Whether the collected checkpoints were discarded and must be collected again immediately.
    pub(crate) needs_refresh: AtomicBool,
}

impl PartitionCheckpoints {
    /// Returns the signed note of a log's checkpoint, if the stored checkpoint has exactly `size`
    /// leaves.
    pub(crate) fn note(&self, log: LogId, size: u64) -> Option<String> {
        self.notes.lock().get(&log).filter(|(stored_size, _)| *stored_size == size).map(|(_, note)| note.clone())
    }

    /// Discards all checkpoints, for example after the signing keys have changed. The next
    /// collection round then starts immediately.
    pub fn clear(&self) {
        self.notes.lock().clear();
        self.needs_refresh.store(true, Ordering::SeqCst);
    }

    /// Stores a checkpoint's signed note, unless the stored checkpoint is larger, or has the same
    /// size and at least as many cosignatures.
    pub(crate) fn insert_if_better(&self, log: LogId, size: u64, note: String) {
        let mut notes = self.notes.lock();
        let is_worse = |(stored_size, stored_note): &(u64, String)| {
            (*stored_size, cosignature_count(stored_note)) < (size, cosignature_count(&note))
        };
        if notes.get(&log).is_none_or(is_worse) {
            notes.insert(log, (size, note));
        }
    }
}

/// Returns the number of cosignatures on a signed note, which excludes the log's own signatures.
pub(crate) fn cosignature_count(note: &str) -> usize {
    let Ok(note) = Note::parse(note) else { return 0 };
    let origin = note.text_unverified().lines().next().unwrap_or_default();
    note.signatures().iter().filter(|signature| signature.name != origin).count()
}

/// The control revisions that partitions and nodes have reported to the control group's leader. A
/// new leader receives fresh reports within a second.
#[derive(Default)]
pub struct PartitionProgress {
    reports: Mutex<ProgressReports>,
    /// The monotonic time at which this node learned of the loss of each partition.
    lost_since: Mutex<BTreeMap<GroupId, Duration>>,
    pub(crate) changed: Notify,
}

/// The reports received during one term of the control group.
#[derive(Default)]
struct ProgressReports {
    term: u64,
    /// Time at which this node became the leader. A partition or node that has not reported in this
    /// term is treated as last seen at this time. Reports from earlier terms do not count as the
    /// last contact, because the sender may have been in contact with another leader since.
    leader_since: Duration,
    partition_revisions: BTreeMap<GroupId, (u64, Duration)>,
    /// For each node, the control revision that it last reported and the time of the report.
    node_revisions: BTreeMap<u64, (u64, Duration)>,
}

impl ProgressReports {
    fn enter_term(&mut self, term: u64, now: Duration) {
        if self.term != term {
            *self = Self { term, leader_since: now, ..Self::default() };
        }
    }

    /// Returns `true` if the sender of `report` has not reached `revision` and the leader must keep
    /// waiting for it. The leader stops waiting once the sender has been out of contact for longer
    /// than `bound`, plus the maximum clock error or a drift of 1,000 ppm, whichever is larger.
    fn is_awaited(&self, report: Option<&(u64, Duration)>, revision: u64, bound: Duration, now: Duration) -> bool {
        let contact_timeout = bound + Duration::from_millis(CLOCK_ERROR_MS_MAX).max(bound / 1_000);
        match report {
            Some((reported, _)) if *reported >= revision => false,
            Some((_, last_contact)) => now.saturating_sub(*last_contact) < contact_timeout,
            None => now.saturating_sub(self.leader_since) < contact_timeout,
        }
    }
}

impl PartitionProgress {
    /// Records a node's report: the control revision that the node has received, and the revisions
    /// that the partitions it leads have applied.
    pub(crate) fn record_report(
        &self,
        term: u64,
        node: u64,
        node_revision: u64,
        applied: &[(u32, u64)],
        now: Duration,
    ) {
        let mut reports = self.reports.lock();
        reports.enter_term(term, now);
        for (group, revision) in applied {
            reports.partition_revisions.insert(GroupId(*group), (*revision, now));
        }
        reports.node_revisions.insert(node, (node_revision, now));
        drop(reports);
        self.changed.notify_waiters();
    }

    /// Records the partitions that are known to be lost. Every node calls this, so that a new leader
    /// does not wait for a partition that was lost long ago.
    pub(crate) fn record_lost(&self, lost: impl Iterator<Item = GroupId>, now: Duration) {
        let mut since = self.lost_since.lock();
        let updated = lost.map(|group| (group, since.get(&group).copied().unwrap_or(now))).collect();
        *since = updated;
    }

    /// Returns the highest revision that all of `partitions` have reported as applied. An
    /// unreachable partition keeps the result from advancing. Reports from any term are valid,
    /// because an applied revision stays committed.
    pub(crate) fn applied_by_all(&self, partitions: impl Iterator<Item = GroupId>) -> ControlRevision {
        let reports = self.reports.lock();
        let applied =
            partitions.map(|group| reports.partition_revisions.get(&group).map_or(0, |(revision, _)| *revision));
        ControlRevision(applied.min().unwrap_or(0))
    }

    /// Returns the lowest revision among the nodes that have reported at or after time `since`.
    pub(crate) fn lowest_node_revision(&self, since: Duration) -> Option<ControlRevision> {
        let reports = self.reports.lock();
        reports
            .node_revisions
            .values()
            .filter(|(_, reported_at)| *reported_at >= since)
            .map(|(revision, _)| ControlRevision(*revision))
            .min()
    }

    /// Returns the partitions that have not applied `revision`. Partitions that have been out of
    /// contact for longer than the revocation bound are excluded, because their leaders have
    /// stopped making decisions by then. A lost partition has had no contact since its loss.
    pub(crate) fn awaited_partitions(
        &self,
        term: u64,
        revision: u64,
        partitions: impl Iterator<Item = GroupId>,
        topology: &Topology,
        now: Duration,
    ) -> Vec<u32> {
        let mut reports = self.reports.lock();
        reports.enter_term(term, now);
        let lost_since = self.lost_since.lock();
        let report = |group: &GroupId| {
            reports
                .partition_revisions
                .get(group)
                .copied()
                .or_else(|| lost_since.get(group).map(|since| (0, reports.leader_since.min(*since))))
        };
        let bound = |group: GroupId| {
            let holders = topology.placement(group).into_iter().flat_map(|placement| placement.storing_nodes());
            let survivors =
                topology.removed_partition(group).into_iter().flat_map(|lost| lost.storing_nodes.iter().copied());
            // The topology does not record which partitions a forgotten node stored.
            let possible_leaders = holders.chain(survivors).chain(topology.forgotten_with_extension());
            revocation_bound() + topology.revocation_extension(possible_leaders)
        };
        let awaited =
            partitions.filter(|group| reports.is_awaited(report(group).as_ref(), revision, bound(*group), now));
        awaited.map(|group| group.0).collect()
    }

    /// Returns the nodes that have not received `revision`. A node stops accepting callers once it
    /// has been out of contact for longer than `admission_bound()`, so such nodes are excluded.
    ///
    /// Former members count too. A node that was removed from the cluster may not know that yet. If
    /// it was recently in contact with an earlier leader, it may still be accepting callers.
    pub(crate) fn awaited_nodes(&self, term: u64, revision: u64, topology: &Topology, now: Duration) -> Vec<u64> {
        let mut reports = self.reports.lock();
        reports.enter_term(term, now);
        let members = topology.members.iter().map(|member| member.node.0);
        let nodes: BTreeSet<u64> = members.chain(reports.node_revisions.keys().copied()).collect();
        let bound = |node: u64| admission_bound() + topology.revocation_extension([NodeId(node)]);
        nodes
            .into_iter()
            .filter(|node| reports.is_awaited(reports.node_revisions.get(node), revision, bound(*node), now))
            .collect()
    }

    /// Returns a forgotten node that has been out of contact for longer than its extended revocation
    /// bound. Once that is recorded in the topology, later leaders no longer wait for the extension.
    pub(crate) fn node_with_expired_extension(&self, term: u64, topology: &Topology, now: Duration) -> Option<NodeId> {
        let mut reports = self.reports.lock();
        reports.enter_term(term, now);
        topology.forgotten_with_extension().find(|node| {
            let bound = revocation_bound() + topology.revocation_extension([*node]);
            // No node reaches revision `u64::MAX`, so only the time since the last contact counts.
            !reports.is_awaited(reports.node_revisions.get(&node.0), u64::MAX, bound, now)
        })
    }
}

/// Maximum number of checkpoints for which witness signatures are stored.
const CHECKPOINTS_MAX: usize = 4;

/// How long an older checkpoint is preferred to a newer one because it has more witness signatures.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_secs(60);

/// Witness signatures on the most recent checkpoints.
#[derive(Default)]
pub struct WitnessSignatures {
    checkpoints: Mutex<VecDeque<CosignedCheckpoint>>,
}

/// A checkpoint with its witness signatures, keyed by witness name.
struct CosignedCheckpoint {
    published: PublishedCheckpoint,
    signature_lines: BTreeMap<String, String>,
    added_at: Duration,
}

impl WitnessSignatures {
    /// Stores a witness's signature `line` on a checkpoint, and keeps only the newest checkpoints.
    pub(crate) fn add(&self, note: &PublishedCheckpoint, witness: &str, line: String, now: Duration) {
        let mut checkpoints = self.checkpoints.lock();
        // After a key rotation, a checkpoint of the same size replaces the one with the former
        // keys.
        checkpoints.retain(|checkpoint| {
            checkpoint.published.size != note.size || checkpoint.published.signed_by == note.signed_by
        });
        if !checkpoints.iter().any(|checkpoint| checkpoint.published.size == note.size) {
            checkpoints.push_back(CosignedCheckpoint {
                published: note.clone(),
                signature_lines: BTreeMap::new(),
                added_at: now,
            });
        }
        if let Some(checkpoint) = checkpoints.iter_mut().find(|checkpoint| checkpoint.published.size == note.size) {
            checkpoint.signature_lines.insert(witness.to_owned(), line);
        }
        while checkpoints.len() > CHECKPOINTS_MAX {
            checkpoints.pop_front();
        }
    }

    /// Returns the checkpoint with the most witness signatures, preferring the newest in a tie. The
    /// checkpoint must cover at least `size_min` leaves and be signed with the keys in `signed_by`.
    /// `log_size` is the current size of the log. A checkpoint older than a minute qualifies only
    /// if it still covers the entire log.
    pub fn most_cosigned(
        &self,
        size_min: u64,
        log_size: u64,
        now: Duration,
        signed_by: &[PublicKey],
    ) -> Option<PublishedCheckpoint> {
        let checkpoints = self.checkpoints.lock();
        let is_fresh = |checkpoint: &&CosignedCheckpoint| {
            checkpoint.published.size >= log_size || now.saturating_sub(checkpoint.added_at) < CHECKPOINT_AGE_MAX
        };
        let is_match = |checkpoint: &&CosignedCheckpoint| {
            checkpoint.published.size >= size_min && checkpoint.published.signed_by == signed_by
        };
        let fresh = checkpoints.iter().filter(is_match).filter(is_fresh);
        let best = fresh.max_by_key(|checkpoint| (checkpoint.signature_lines.len(), checkpoint.published.size))?;
        let lines: String = best.signature_lines.values().map(String::as_str).collect();
        let mut published = best.published.clone();
        published.note += &lines;
        Some(published)
    }

    /// Returns `true` if the witness `witness` has cosigned the checkpoint with this size and these
    /// signing keys.
    pub(crate) fn has_cosigned(&self, size: u64, witness: &str, signed_by: &[PublicKey]) -> bool {
        let checkpoints = self.checkpoints.lock();
        let is_match = |checkpoint: &&CosignedCheckpoint| {
            checkpoint.published.size == size && checkpoint.published.signed_by == signed_by
        };
        checkpoints.iter().filter(is_match).any(|checkpoint| checkpoint.signature_lines.contains_key(witness))
    }

    /// Discards all witness signatures.
    pub fn clear(&self) {
        self.checkpoints.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_or_unreachable_partition_delays_compaction() {
        let progress = PartitionProgress::default();
        let through = || progress.applied_by_all([GroupId(2), GroupId(3)].into_iter()).0;
        progress.record_report(1, 1, 90, &[(2, 90)], Duration::ZERO);
        assert_eq!(through(), 0);
        progress.record_report(1, 2, 90, &[(3, 40)], Duration::ZERO);
        progress.record_report(1, 1, 99, &[(2, 99)], Duration::from_secs(3_600));
        assert_eq!(through(), 40);
    }

    #[test]
    fn only_a_node_that_still_fetches_delays_compaction() {
        let progress = PartitionProgress::default();
        let at = Duration::from_secs;
        progress.record_report(1, 1, 40, &[], at(10));
        progress.record_report(1, 2, 90, &[], at(20));
        assert_eq!(
            [10, 11, 21].map(|since| progress.lowest_node_revision(at(since)).map(|known| known.0)),
            [Some(40), Some(90), None]
        );
    }

    #[test]
    fn the_checkpoint_with_most_witnesses_is_preferred_for_a_minute_and_then_the_newest() {
        let witnessed = WitnessSignatures::default();
        let at = |seconds| Duration::from_secs(seconds);
        let note = |size: u64| PublishedCheckpoint {
            size,
            note: format!("note {size}\n"),
            published_at: Duration::ZERO,
            is_fully_cosigned: false,
            signed_by: Vec::new(),
        };
        witnessed.add(&note(5), "a", "line a\n".into(), at(0));
        witnessed.add(&note(5), "b", "line b\n".into(), at(1));
        witnessed.add(&note(7), "a", "line a\n".into(), at(10));
        let best = |size, end, seconds| {
            witnessed.most_cosigned(size, end, at(seconds), &[]).map(|best| (best.size, best.note))
        };
        assert_eq!(best(0, 7, 20), Some((5, "note 5\nline a\nline b\n".to_owned())));
        assert_eq!(best(6, 7, 20), Some((7, "note 7\nline a\n".to_owned())), "one that covers more was asked for");
        assert_eq!(best(0, 7, 65).map(|best| best.0), Some(7), "the older one is too old");
        assert_eq!(best(0, 7, 900).map(|best| best.0), Some(7), "nothing newer is there");
        assert_eq!(best(0, 8, 900), None);
        assert_eq!((witnessed.has_cosigned(7, "a", &[]), witnessed.has_cosigned(7, "b", &[])), (true, false));
    }
}
