//! Repairs a replica's damaged log or snapshot from the other replicas, record by record.
//!
//! This is protocol-aware recovery (Alagappan et al., FAST 2018), without its separate copies of
//! identifiers. It needs no leader, so it also works if every replica is damaged:
//!
//! 1. The replica keeps its whole records in a file, the [`Salvage`]. It takes no part in Raft
//!    while that file exists.
//! 2. *Every* voter says what it has ([`Inventory`]). A quorum is not enough: the damage may hide a
//!    vote for any of them.
//! 3. [`plan()`] chooses the most up-to-date log among them, and a replica that has each of its
//!    entries whole. By leader completeness, that log has all committed entries.
//! 4. [`Repaired::install`] writes that log with a vote of the highest term. The replica has then
//!    forgotten no acknowledgement and cannot vote twice, so it keeps its id.
//!
//! A loss goes unnoticed only if the last entries of a log, and all records of their commit, are
//! damaged on every replica that had them.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use tokio::sync::oneshot;

use nethical_protocol::ids::{GroupId, ReplicaId};

use crate::codec::{LogIdV1, VoteV1};
use crate::log_store::{LogStore, SENT_BYTES_MAX, entry_of};
use crate::snapshot::SnapshotStore;
use crate::types::{EntryPayload, Snapshot};
use crate::wal::{RecoveredGroup, Wal, WalEntry};

mod plan;
mod salvage;
#[cfg(test)]
mod tests;

pub use plan::{Plan, Unrepairable, plan};
pub use salvage::Salvage;

/// Consecutive whole entries of one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Run {
    /// Term of the entries.
    pub term: u64,
    /// Index of the first entry.
    pub first: u64,
    /// Index of the last entry.
    pub last: u64,
    /// Term of the entry before the first one, if it is certain.
    pub previous_term: Option<u64>,
}

/// What a replica has whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Inventory {
    /// Id of the replica.
    pub replica: u64,
    /// Its last known vote.
    pub vote: Option<VoteV1>,
    /// The last position that it knows to be committed.
    pub committed: Option<LogIdV1>,
    /// The last position that its snapshot covers, if it has a whole one.
    pub snapshot: Option<LogIdV1>,
    /// Its entries.
    pub runs: Vec<Run>,
}

impl Inventory {
    /// The inventory of a running replica, without its snapshot.
    pub fn of_log(replica: ReplicaId, wal: &Wal, group: GroupId, log: &LogStore) -> Self {
        // The entries are read first, so that the vote is not older than they are.
        let mut previous = None;
        let entries = wal.ids(group).into_iter().map(|(term, index)| (LogIdV1 { term, index }, previous.replace(term)));
        let runs = runs_of(entries);
        let (vote, committed) = log.heads();
        Self { replica: replica.0, vote, committed, snapshot: None, runs }
    }
}

/// Joins entries to runs. Each entry comes with the term of the one before it, if that is certain.
fn runs_of(entries: impl Iterator<Item = (LogIdV1, Option<u64>)>) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (LogIdV1 { term, index }, previous_term) in entries {
        match runs.last_mut() {
            Some(run) if run.term == term && run.last + 1 == index => run.last = index,
            _ => runs.push(Run { term, first: index, last: index, previous_term }),
        }
    }
    runs
}

/// The payloads of the first entries of a run that are among `entries` and fit a frame.
pub fn payloads(run: Run, entries: impl IntoIterator<Item = WalEntry>) -> Vec<Bytes> {
    let mut bytes = 0;
    let fits = |(entry, index): &(WalEntry, u64)| {
        bytes += 64 + entry.payload.len();
        (entry.term, entry.index) == (run.term, *index) && (bytes <= SENT_BYTES_MAX || *index == run.first)
    };
    entries.into_iter().zip(run.first..=run.last).take_while(fits).map(|(entry, _)| entry.payload).collect()
}

/// The log that a [`Plan`] has described.
pub struct Repaired {
    /// The vote, by the plan.
    pub vote: Option<VoteV1>,
    /// The snapshot with which the log begins.
    pub snapshot: Option<Snapshot>,
    /// The entries after it.
    pub entries: Vec<WalEntry>,
}

impl Repaired {
    /// The voters by the last membership in the log. Empty if the group was never bootstrapped.
    ///
    /// # Errors
    /// Fails if an entry cannot be decoded.
    pub fn voters(&self) -> io::Result<BTreeSet<u64>> {
        for entry in self.entries.iter().rev() {
            if let EntryPayload::Membership(membership) = entry_of(entry.clone())?.payload {
                return Ok(membership.voter_ids().collect());
            }
        }
        Ok(self.snapshot.iter().flat_map(|found| found.meta.last_membership.membership().voter_ids()).collect())
    }

    /// Replaces a group's snapshot and log durably. Can be repeated after a crash.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub async fn install(self, group: GroupId, wal: &Wal, snapshots: &SnapshotStore) -> io::Result<RecoveredGroup> {
        let base = self.snapshot.as_ref().and_then(|found| found.meta.last_log_id).map(LogIdV1::from);
        match self.snapshot {
            Some(Snapshot { meta, snapshot }) => snapshots.installed(&meta, snapshot).await?,
            None => snapshots.remove_snapshot().await?,
        }
        let recovered = RecoveredGroup {
            vote: self.vote.map(|vote| vote.to_bytes()),
            committed: base.map(|base| base.to_bytes()),
            purged: base.map(|base| (base.index, base.to_bytes())),
            first_index: self.entries.first().map(|entry| entry.index),
            last_index: self.entries.last().map(|entry| entry.index),
            last_term: self.entries.last().map(|entry| entry.term),
        };
        wal.forget_group(group);
        if let Some((index, position)) = recovered.purged.clone() {
            wal.purge(group, index, position.clone());
            wal.save_committed(group, position);
        }
        if let Some(vote) = recovered.vote.clone() {
            wal.save_vote(group, vote).await?;
        }
        if !self.entries.is_empty() {
            let (done, durable) = oneshot::channel();
            wal.append(group, self.entries, Box::new(move |result| drop(done.send(result)))).await;
            durable.await.map_err(io::Error::other)??;
        }
        wal.flush().await.map(|()| recovered)
    }
}
