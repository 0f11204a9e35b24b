//! Piggybacks the commit index on the next append, instead of sending it in a separate message.
//!
//! After each commit, openraft sends every follower an append without entries, called a *commit
//! notice* here. This doubles the number of messages in a busy Raft group, even though the next
//! append carries the same information. A notice is therefore delayed briefly, and dropped if
//! another append follows it.
//!
//! The delay does not affect clients, because the leader responds to them as soon as it has applied
//! an entry itself. The only effect is that followers apply entries slightly later.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;

use nethical_env::Clock;

use super::types::Types;

type Append = AppendEntriesRequest<Types>;

/// Maximum time that a commit notice is delayed while waiting for an append with entries.
const NOTICE_DELAY: Duration = Duration::from_millis(10);

/// Filters a replication stream, dropping commit notices that a later append makes redundant.
///
/// The last append of a stream is never delayed. A heartbeat or a probe of a follower's log
/// position is always last in its stream, so it is sent immediately.
pub(super) fn piggyback_commits(
    appends: impl Stream<Item = Append> + Send + Unpin + 'static,
    clock: Arc<dyn Clock>,
) -> impl Stream<Item = Append> + Send + 'static {
    futures::stream::unfold((appends.fuse(), clock), |(mut appends, clock)| async move {
        let mut append = appends.next().await?;
        if append.entries.is_empty() {
            let mut delay = clock.sleep(NOTICE_DELAY);
            // The next append can replace the notice, because it starts at the same position and
            // its commit index is at least as high.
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

    /// Passes appends through the filter. Each input is a delay in milliseconds and whether the
    /// append has an entry. The appends have commit indexes 1, 2, 3 and so on. Returns the send
    /// time and commit index of each append that is sent.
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
    async fn entries_are_sent_immediately_and_replace_a_delayed_notice() {
        assert_eq!(sent(&[(1, true), (2, false), (2, true), (1, true)]).await, [(1, 1), (5, 3), (6, 4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_latest_notice_is_sent_when_the_delay_of_the_first_expires() {
        assert_eq!(sent(&[(1, false), (6, false), (50, true)]).await, [(11, 2), (57, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_does_not_wait() {
        assert_eq!(sent(&[(1, false)]).await, [(1, 1)]);
    }
}
