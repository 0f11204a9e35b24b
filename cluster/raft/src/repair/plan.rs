//! Plans the repair of a corrupt replica: which log it should have, and which replica supplies each
//! part. Planning is a pure function.

use super::{Inventory, Run};
use crate::codec::{LogIdV1, VoteV1};

/// Instructions for assembling a repaired log. Replicas are identified by their index in the list
/// of inventories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The vote to store on the repaired replica. It is at least as recent as any vote that the
    /// replica may have lost.
    pub vote: Option<VoteV1>,
    /// The highest position that any replica knows to be committed.
    pub committed: Option<LogIdV1>,
    /// The replica that supplies the snapshot, and the last position that the snapshot covers.
    pub snapshot: Option<(usize, LogIdV1)>,
    /// The runs of entries that follow the snapshot, in order, each with the replica that supplies
    /// it.
    pub runs: Vec<(usize, Run)>,
}

/// The entry at this index cannot be recovered. Either no replica has an intact copy, or it is
/// unknown which of several versions belongs to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no replica has an intact copy of Raft log entry {0}")]
pub struct Unrepairable(pub u64);

/// Plans the repair of the replica whose inventory is first in `all`. The replica keeps its own
/// intact data. It fetches another replica's snapshot only if the entries after its own snapshot
/// cannot all be found.
///
/// # Errors
/// Fails if part of the most up-to-date log is missing from every replica.
pub fn plan(all: &[Inventory]) -> Result<Plan, Unrepairable> {
    let ends = all.iter().flat_map(|one| &one.runs).map(|run| LogIdV1 { term: run.term, index: run.last });
    let last = ends.chain(committed(all)).max();
    let own = all.first().and_then(|own| own.snapshot).map(|id| (0, id));
    let from = |snapshot: Option<(usize, LogIdV1)>| {
        let runs = chain(all, snapshot.map_or(0, |(_, id)| id.index + 1), last)?;
        Ok(Plan { vote: vote(all, last), committed: committed(all).max(), snapshot, runs })
    };
    let newest = all.iter().enumerate().filter_map(|(holder, one)| Some((holder, one.snapshot?)));
    from(own).or_else(|_: Unrepairable| from(newest.max_by_key(|(_, id)| *id)))
}

/// Returns the positions that are known to be committed.
fn committed(all: &[Inventory]) -> impl Iterator<Item = LogIdV1> {
    all.iter().flat_map(|one| [one.committed, one.snapshot]).flatten()
}

/// Selects a vote that prevents the repaired replica from voting twice in a term.
///
/// A candidate saves its term before it requests votes. If the replica lost a vote, the candidate
/// still has that term or a later one, so it is enough to consider the highest term among all
/// voters. If that term has a known leader, the replica follows that leader. Otherwise the replica
/// is recorded as having voted already, so that it rejects new candidates in that term.
fn vote(all: &[Inventory], last: Option<LogIdV1>) -> Option<VoteV1> {
    let own = all.first()?;
    let for_self = |term| VoteV1 { term, voted_for: own.replica, committed: false };
    let highest = all.iter().rev().filter_map(|one| one.vote).max_by_key(|vote| (vote.term, vote.committed));
    match (highest, last.map_or(0, |last| last.term)) {
        (Some(vote), term) if vote.committed && vote.term >= term => Some(vote),
        (Some(vote), term) if vote.term > term => {
            Some(own.vote.filter(|own| *own == vote).unwrap_or(for_self(vote.term)))
        }
        // The log has no entry from a term above 0. Entry 0 is written at bootstrap and not by a
        // leader, so no election has taken place yet.
        (_, 0) => own.vote.or(Some(for_self(0))),
        (_, term) => Some(for_self(term + 1)),
    }
}

/// Follows the log backwards from the entry `last` to index `first`, and selects a replica to
/// supply each entry.
fn chain(all: &[Inventory], first: u64, last: Option<LogIdV1>) -> Result<Vec<(usize, Run)>, Unrepairable> {
    let mut runs: Vec<(usize, Run)> = Vec::new();
    let Some(LogIdV1 { mut term, index: last }) = last else { return Ok(runs) };
    for index in (first..=last).rev() {
        if index < last {
            term = term_before(all, term, index + 1).ok_or(Unrepairable(index))?;
        }
        let holder = holder(all, term, index).ok_or(Unrepairable(index))?;
        match runs.last_mut() {
            Some((same, run)) if (*same, run.term) == (holder, term) => run.first = index,
            _ => runs.push((holder, Run { term, first: index, last: index, previous_term: None })),
        }
    }
    runs.reverse();
    Ok(runs)
}

/// Returns the first replica that has an intact copy of an entry. The term and index identify the
/// entry uniquely (Raft's Log Matching property).
fn holder(all: &[Inventory], term: u64, index: u64) -> Option<usize> {
    all.iter().position(|one| one.runs.iter().any(|run| run.term == term && (run.first..=run.last).contains(&index)))
}

/// Returns the term of the entry that precedes the given entry. It is the same in every log that
/// contains the given entry.
fn term_before(all: &[Inventory], term: u64, index: u64) -> Option<u64> {
    // If any replica has an entry from the same term at the previous index, that entry is the
    // predecessor. Both entries come from the same leader, and a leader never overwrites its own
    // entries.
    if holder(all, term, index - 1).is_some() {
        return Some(term);
    }
    let mut runs = all.iter().flat_map(|one| &one.runs);
    let linked = runs.find_map(|run| run.previous_term.filter(|_| (run.term, run.first) == (term, index)));
    let is_before = |id: &LogIdV1| id.index >= index - 1 && holder(all, id.term, index - 1).is_some();
    linked.or_else(|| committed(all).find(is_before).map(|id| id.term))
}
