//! Lets the commit index travel with the next entries instead of in a message of its own.
//!
//! After each commit, openraft sends every follower an append without entries, a *commit notice*.
//! That doubles the messages of a busy group, although the next append has the same information.
//! A notice therefore waits for a moment, and is dropped if another append follows it. No client
//! waits for a notice: the leader answers from its own state. Followers only apply a little later.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;

use nethical_env::Clock;

use super::types::Types;

type Append = AppendEntriesRequest<Types>;

/// Longest time for which a commit notice waits for entries.
const NOTICE_DELAY: Duration = Duration::from_millis(10);

/// Returns the appends of one replication stream, without the notices that a later append makes
/// unnecessary. The last append of a stream never waits, so heartbeats and probes leave at once.
pub(super) fn piggyback_commits(
    appends: impl Stream<Item = Append> + Send + Unpin + 'static,
    clock: Arc<dyn Clock>,
) -> impl Stream<Item = Append> + Send + 'static {
    futures::stream::unfold((appends.fuse(), clock), |(mut appends, clock)| async move {
        let mut append = appends.next().await?;
        if append.entries.is_empty() {
            let mut delay = clock.sleep(NOTICE_DELAY);
            // The next append begins at the same position, and its commit index is not lower.
            while append.entries.is_empty() {
                tokio::select! {
                    biased;
                    next = appends.next() => match next {
                        Some(next) => append = next,
                        None => break,
                    },
                    () = &mut delay => break,
                }
            }
        }
        Some((append, (appends, clock)))
    })
}

#[cfg(test)]
mod tests {
    use nethical_env::RealClock;

    use super::*;
    use crate::types::{Entry, EntryPayload, log_id, vote};

    /// Offers appends, each after a pause in milliseconds, with or without an entry. Their commit
    /// indexes count from 1. Returns the time and commit index of each append that leaves.
    async fn sent(offered: &[(u64, bool)]) -> Vec<(u128, u64)> {
        let clock: Arc<dyn Clock> = Arc::new(RealClock::new());
        let pauses = clock.clone();
        let appends = futures::stream::iter((1..).zip(offered.to_vec())).then(move |(index, (pause_ms, has_entry))| {
            let pause = pauses.sleep(Duration::from_millis(pause_ms));
            let entry = has_entry.then(|| Entry { log_id: log_id(1, index + 1), payload: EntryPayload::Blank });
            let entries = Vec::from_iter(entry);
            let position = Some(log_id(1, index));
            async move {
                pause.await;
                Append { vote: vote(1, 1, true), prev_log_id: position, entries, leader_commit: position }
            }
        });
        let leaves = |append: Append| (clock.now().as_millis(), append.leader_commit.map_or(0, |id| id.index));
        piggyback_commits(appends.boxed(), clock.clone()).map(leaves).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn entries_leave_at_once_and_replace_the_notice_before_them() {
        assert_eq!(sent(&[(1, true), (2, false), (2, true), (1, true)]).await, [(1, 1), (5, 3), (6, 4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_latest_notice_leaves_when_the_first_one_has_waited_long_enough() {
        assert_eq!(sent(&[(1, false), (6, false), (50, true)]).await, [(11, 2), (57, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_does_not_wait() {
        assert_eq!(sent(&[(1, false)]).await, [(1, 1)]);
    }
}
