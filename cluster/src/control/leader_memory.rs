//! State that a node needs only while it leads the control group. It exists only in memory; a new
//! leader collects it again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_audit::note::Note;
use nethical_audit_store::checkpoint::{Public, PublishedCheckpoint};
use nethical_protocol::ids::{ControlRevision, GroupId, LogId, NodeId};
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;

use crate::rules::contact::{admission_bound, revocation_bound};

/// Published notes of the partitions, collected by the control group's leader.
#[derive(Default)]
pub struct PartitionCheckpoints {
    /// Newest published note of each partition's log, with its cosignatures, and its number of
    /// leaves.
    notes: Mutex<BTreeMap<LogId, (u64, String)>>,
    /// True if the collected notes were dropped and must be collected again at once.
    pub(crate) is_void: AtomicBool,
}

impl PartitionCheckpoints {
    /// Published note of a log at this size.
    pub(crate) fn note(&self, log: LogId, size: u64) -> Option<String> {
        self.notes.lock().get(&log).filter(|(known, _)| *known == size).map(|(_, note)| note.clone())
    }

    /// Drops all notes, for example after a change of the signing keys. The next round then starts
    /// at once.
    pub fn clear(&self) {
        self.notes.lock().clear();
        self.is_void.store(true, Ordering::SeqCst);
    }

    /// Keeps a note unless a larger one is known, or one of equal size with at least as many
    /// cosignatures.
    pub(crate) fn keep(&self, log: LogId, size: u64, note: String) {
        let mut notes = self.notes.lock();
        let is_less = |(known, held): &(u64, String)| (*known, lines(held)) < (size, lines(&note));
        if notes.get(&log).is_none_or(is_less) {
            notes.insert(log, (size, note));
        }
    }
}

/// Number of signatures on a note other than those of its own log.
pub(crate) fn lines(note: &str) -> usize {
    let Ok(note) = Note::parse(note) else { return 0 };
    let origin = note.text_unverified().lines().next().unwrap_or_default();
    note.signatures().iter().filter(|signature| signature.name != origin).count()
}

/// Reports of the partitions to the control group's leader. A new leader receives them again within
/// a second.
#[derive(Default)]
pub struct PartitionProgress {
    reports: Mutex<ProgressReports>,
    pub(crate) changed: Notify,
}

/// Reports received in one term of the control group.
#[derive(Default)]
struct ProgressReports {
    term: u64,
    /// Start of this node's leadership, from which silence is counted at the earliest. Reports to
    /// other leaders are unknown here. Those from an earlier term of this node may be outdated.
    since: Duration,
    applied: BTreeMap<GroupId, (u64, Duration)>,
    /// Revision that each node knows.
    known: BTreeMap<u64, (u64, Duration)>,
}

impl ProgressReports {
    fn enter(&mut self, term: u64, now: Duration) {
        if self.term != term {
            *self = Self { term, since: now, ..Self::default() };
        }
    }

    /// True if this report leaves a revision open: it is older, and not too old to count.
    fn is_open(&self, report: Option<&(u64, Duration)>, revision: u64, bound: Duration, now: Duration) -> bool {
        let silent_after = bound + Duration::from_millis(CLOCK_ERROR_MS_MAX);
        match report {
            Some((known, _)) if *known >= revision => false,
            Some((_, heard)) => now.saturating_sub(*heard) < silent_after,
            None => now.saturating_sub(self.since) < silent_after,
        }
    }
}

impl PartitionProgress {
    /// Records a node's report: the revision that it knows, and those that its groups have applied.
    pub(crate) fn note(&self, term: u64, (node, known): (u64, u64), applied: &[(u32, u64)], now: Duration) {
        let mut held = self.reports.lock();
        held.enter(term, now);
        for (group, revision) in applied {
            held.applied.insert(GroupId(*group), (*revision, now));
        }
        held.known.insert(node, (known, now));
        drop(held);
        self.changed.notify_waiters();
    }

    /// Highest revision that all these partitions have reported as applied. A silent partition
    /// holds it back. Reports of any term count, because what was applied stays committed.
    pub(crate) fn applied_by_all(&self, partitions: impl Iterator<Item = GroupId>) -> ControlRevision {
        let held = self.reports.lock();
        let applied = partitions.map(|group| held.applied.get(&group).map_or(0, |(revision, _)| *revision));
        ControlRevision(applied.min().unwrap_or(0))
    }

    /// Partitions that have not applied `revision`, without those that have been silent beyond the
    /// revocation bound.
    pub(crate) fn awaiting(
        &self,
        term: u64,
        revision: u64,
        partitions: impl Iterator<Item = GroupId>,
        now: Duration,
    ) -> Vec<u32> {
        let mut held = self.reports.lock();
        held.enter(term, now);
        let open = partitions.filter(|group| held.is_open(held.applied.get(group), revision, revocation_bound(), now));
        open.map(|group| group.0).collect()
    }

    /// Nodes that do not know `revision`, without those that have been silent beyond the admission
    /// bound: they admit nobody. `nodes` are all members that the cluster ever had. One that has
    /// left may not have heard so, and an earlier leader may have told it the rules just before.
    pub(crate) fn awaiting_nodes(
        &self,
        term: u64,
        revision: u64,
        nodes: impl Iterator<Item = NodeId>,
        now: Duration,
    ) -> Vec<u64> {
        let mut held = self.reports.lock();
        held.enter(term, now);
        let all: BTreeSet<u64> = nodes.map(|node| node.0).chain(held.known.keys().copied()).collect();
        all.into_iter().filter(|node| held.is_open(held.known.get(node), revision, admission_bound(), now)).collect()
    }
}

/// Maximum number of checkpoints whose witness signatures are kept.
const KEPT_MAX: usize = 4;

/// Maximum time for showing an older checkpoint because it has more witnesses.
const SHOWN_FOR: Duration = Duration::from_secs(60);

/// Recent signatures of witnesses.
#[derive(Default)]
pub struct WitnessSignatures {
    kept: Mutex<VecDeque<CosignedCheckpoint>>,
}

/// A checkpoint with its witness signatures, by witness name.
struct CosignedCheckpoint {
    note: PublishedCheckpoint,
    lines: BTreeMap<String, String>,
    since: Duration,
}

impl WitnessSignatures {
    pub(crate) fn add(&self, note: &PublishedCheckpoint, name: &str, line: String, now: Duration) {
        let mut kept = self.kept.lock();
        kept.retain(|known| known.note.size != note.size || known.note.signed_by == note.signed_by);
        if !kept.iter().any(|known| known.note.size == note.size) {
            kept.push_back(CosignedCheckpoint { note: note.clone(), lines: BTreeMap::new(), since: now });
        }
        if let Some(known) = kept.iter_mut().find(|known| known.note.size == note.size) {
            known.lines.insert(name.to_owned(), line);
        }
        while kept.len() > KEPT_MAX {
            kept.pop_front();
        }
    }

    /// Checkpoint with the most witness signatures, and the newest of several. It must cover at
    /// least `size` leaves and be signed with the current keys. If it is older than a minute, it
    /// must also cover all `end` leaves of the log.
    pub fn best(&self, size: u64, end: u64, now: Duration, signed_by: &[Public]) -> Option<PublishedCheckpoint> {
        let kept = self.kept.lock();
        let is_fresh =
            |known: &&CosignedCheckpoint| known.note.size >= end || now.saturating_sub(known.since) < SHOWN_FOR;
        let fits = |known: &&CosignedCheckpoint| known.note.size >= size && known.note.signed_by == signed_by;
        let fresh = kept.iter().filter(fits).filter(is_fresh);
        let best = fresh.max_by_key(|known| (known.lines.len(), known.note.size))?;
        let lines: String = best.lines.values().map(String::as_str).collect();
        let mut shown = best.note.clone();
        shown.note += &lines;
        Some(shown)
    }

    /// True if the witness has signed the checkpoint with this size and these keys.
    pub(crate) fn has(&self, size: u64, name: &str, signed_by: &[Public]) -> bool {
        let kept = self.kept.lock();
        let fits = |known: &&CosignedCheckpoint| known.note.size == size && known.note.signed_by == signed_by;
        kept.iter().filter(fits).any(|known| known.lines.contains_key(name))
    }

    /// Drops all signatures.
    pub fn clear(&self) {
        self.kept.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_lags_or_is_silent_holds_compaction_back() {
        let heard = PartitionProgress::default();
        let through = || heard.applied_by_all([GroupId(2), GroupId(3)].into_iter()).0;
        heard.note(1, (1, 90), &[(2, 90)], Duration::ZERO);
        assert_eq!(through(), 0);
        heard.note(1, (2, 90), &[(3, 40)], Duration::ZERO);
        heard.note(1, (1, 99), &[(2, 99)], Duration::from_secs(3_600));
        assert_eq!(through(), 40);
    }

    #[test]
    fn the_checkpoint_with_most_witnesses_is_shown_for_a_minute_and_the_newest_for_ever() {
        let witnessed = WitnessSignatures::default();
        let at = |seconds| Duration::from_secs(seconds);
        let note = |size: u64| PublishedCheckpoint {
            size,
            note: format!("note {size}\n"),
            at: Duration::ZERO,
            is_whole: false,
            signed_by: Vec::new(),
        };
        witnessed.add(&note(5), "a", "line a\n".into(), at(0));
        witnessed.add(&note(5), "b", "line b\n".into(), at(1));
        witnessed.add(&note(7), "a", "line a\n".into(), at(10));
        let best = |size, end, seconds| witnessed.best(size, end, at(seconds), &[]).map(|best| (best.size, best.note));
        assert_eq!(best(0, 7, 20), Some((5, "note 5\nline a\nline b\n".to_owned())));
        assert_eq!(best(6, 7, 20), Some((7, "note 7\nline a\n".to_owned())), "one that covers more was asked for");
        assert_eq!(best(0, 7, 65).map(|best| best.0), Some(7), "the older one is too old");
        assert_eq!(best(0, 7, 900).map(|best| best.0), Some(7), "nothing newer is there");
        assert_eq!(best(0, 8, 900), None);
        assert_eq!((witnessed.has(7, "a", &[]), witnessed.has(7, "b", &[])), (true, false));
    }
}
