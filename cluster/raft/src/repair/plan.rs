//! Chooses the log that a damaged replica gets, and where each part of it comes from. Pure.

use super::{Inventory, Run};
use crate::codec::{LogIdV1, VoteV1};

/// How to put a log together. Replicas are named by their places in the list of inventories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// A vote that is at least as high as any that the replica may have lost.
    pub vote: Option<VoteV1>,
    /// The replica whose snapshot the log begins with, and the last position that it covers.
    pub snapshot: Option<(usize, LogIdV1)>,
    /// The entries after the snapshot in order, each run with a replica that has it.
    pub runs: Vec<(usize, Run)>,
}

/// No replica has the entry with this index whole, or can tell which of its versions counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no replica has entry {0} whole")]
pub struct Unrepairable(pub u64);

/// Plans the repair of the replica whose inventory comes first. It keeps what it has whole, and
/// takes another snapshot only if the entries since its own cannot be found.
///
/// # Errors
/// Fails if a part of the most up-to-date log is nowhere.
pub fn plan(all: &[Inventory]) -> Result<Plan, Unrepairable> {
    let ends = all.iter().flat_map(|one| &one.runs).map(|run| LogIdV1 { term: run.term, index: run.last });
    let last = ends.chain(committed(all)).max();
    let own = all.first().and_then(|own| own.snapshot).map(|id| (0, id));
    let from = |snapshot: Option<(usize, LogIdV1)>| {
        let runs = chain(all, snapshot.map_or(0, |(_, id)| id.index + 1), last)?;
        Ok(Plan { vote: vote(all, last), snapshot, runs })
    };
    let newest = all.iter().enumerate().filter_map(|(holder, one)| Some((holder, one.snapshot?)));
    from(own).or_else(|_: Unrepairable| from(newest.max_by_key(|(_, id)| *id)))
}

/// Positions that are known to be committed.
fn committed(all: &[Inventory]) -> impl Iterator<Item = LogIdV1> {
    all.iter().flat_map(|one| [one.committed, one.snapshot]).flatten()
}

/// A candidate saves its term before it asks for votes, so no lost vote is above the highest term
/// of all voters. In that term the replica follows the leader, or refuses every other candidate.
fn vote(all: &[Inventory], last: Option<LogIdV1>) -> Option<VoteV1> {
    let own = all.first()?;
    let for_self = |term| VoteV1 { term, voted_for: own.replica, committed: false };
    let highest = all.iter().rev().filter_map(|one| one.vote).max_by_key(|vote| (vote.term, vote.committed));
    match (highest, last.map_or(0, |last| last.term)) {
        (Some(vote), term) if vote.committed && vote.term >= term => Some(vote),
        (Some(vote), term) if vote.term > term => {
            Some(own.vote.filter(|own| *own == vote).unwrap_or(for_self(vote.term)))
        }
        // Entry 0 has no leader, and nobody has voted yet.
        (_, 0) => own.vote.or(Some(for_self(0))),
        (_, term) => Some(for_self(term + 1)),
    }
}

/// Walks the log that ends with `last` back to the index `first`.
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

/// The first replica that has an entry whole. Term and index identify it (log matching).
fn holder(all: &[Inventory], term: u64, index: u64) -> Option<usize> {
    all.iter().position(|one| one.runs.iter().any(|run| run.term == term && (run.first..=run.last).contains(&index)))
}

/// The term of the entry before this one, in every log that has this one.
fn term_before(all: &[Inventory], term: u64, index: u64) -> Option<u64> {
    // One leader made both entries, and a leader never replaces its own.
    if holder(all, term, index - 1).is_some() {
        return Some(term);
    }
    let mut runs = all.iter().flat_map(|one| &one.runs);
    let linked = runs.find_map(|run| run.previous_term.filter(|_| (run.term, run.first) == (term, index)));
    let is_before = |id: &LogIdV1| id.index >= index - 1 && holder(all, id.term, index - 1).is_some();
    linked.or_else(|| committed(all).find(is_before).map(|id| id.term))
}
