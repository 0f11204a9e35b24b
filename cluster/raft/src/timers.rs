//! Keeps idle groups quiet: sends a leader's heartbeats, and runs openraft's ticks only while a
//! replica may have to start an election.
//!
//! openraft wakes every replica five times in each heartbeat interval, each at a moment of its
//! own. A leader needs these ticks only for heartbeats, and a follower only once its election
//! timeout can have passed. Here all replicas of a node wake together, once in each interval. The
//! heartbeats to one peer then also share a datagram.
//!
//! Elections are as early as with ticks that never stop: ticks resume before the shortest election
//! timeout has passed since the last heartbeat, and keep their random phase. Safety does not depend
//! on these timers.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, ServerState};
use parking_lot::Mutex;
use tokio::sync::watch;

use nethical_env::Clock;
use nethical_protocol::sometimes;

use super::leadership::Leadership;
use super::machine::Adapter;
use super::types::Types;

/// The timers of one replica. Times are those of the node's clock.
pub(super) struct Timers {
    clock: Arc<dyn Clock>,
    /// Interval between heartbeats.
    interval: Duration,
    /// Shortest election timeout.
    election_min: Duration,
    /// Arrival of the last heartbeat that this replica has accepted.
    heard: Mutex<Option<Duration>>,
}

impl Timers {
    /// Creates the timers of a replica that has not heard of a leader yet.
    pub(super) fn new(clock: Arc<dyn Clock>, interval: Duration, election_min: Duration) -> Self {
        Self { clock, interval, election_min, heard: Mutex::new(None) }
    }

    /// Returns the present time.
    pub(super) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Ends a split vote in this term: begins the next election after one heartbeat interval,
    /// unless there is a leader by then. Only one of the candidates calls this.
    ///
    /// Random timeouts (Raft §5.2) often collide again where a round trip is a large part of their
    /// range. Pre-vote keeps this from deposing a rival that has won after all.
    pub(super) async fn break_tie(self: Arc<Self>, raft: Raft<Types, Adapter>, term: u64) {
        self.clock.sleep(self.interval).await;
        let is_undecided = {
            let metrics = raft.server_metrics();
            let seen = metrics.borrow_watched();
            seen.state == ServerState::Candidate && seen.vote.leader_id.term == term
        };
        if is_undecided {
            sometimes!(true, "a split vote was ended early");
            let _ = raft.trigger().elect(true).await;
        }
    }

    /// Notes that the Raft core has accepted a heartbeat, which restarts its election timeout.
    pub(super) fn heard(&self, arrived: Duration) {
        *self.heard.lock() = Some(arrived);
    }

    /// Runs until the replica's core ends.
    pub(super) async fn run(self: Arc<Self>, raft: Raft<Types, Adapter>, mut leadership: watch::Receiver<Leadership>) {
        let mut reached = Duration::ZERO;
        loop {
            let Leadership { leader, here, .. } = *leadership.borrow_and_update();
            raft.runtime_config().tick(!here && (leader.is_none() || self.may_time_out(self.now())));
            if here && raft.trigger().heartbeat().await.is_err() {
                return;
            }
            // A clock that is slow may still show a time before the round that has just begun.
            let now = self.now();
            let next = self.round_after(now.max(reached));
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = self.clock.sleep(next - now) => reached = next,
            }
        }
    }

    /// True if the shortest election timeout can pass before the next round.
    fn may_time_out(&self, now: Duration) -> bool {
        self.heard.lock().is_none_or(|heard| now + self.interval >= heard + self.election_min)
    }

    /// Returns the next multiple of the interval, which is the same for all replicas of a node.
    fn round_after(&self, time: Duration) -> Duration {
        let elapsed_ns = time.as_nanos() % self.interval.as_nanos().max(1);
        time + self.interval - Duration::from_nanos(elapsed_ns as u64)
    }
}

#[cfg(test)]
mod tests {
    use nethical_env::RealClock;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn timers() -> Timers {
        Timers::new(Arc::new(RealClock::new()), 200 * MS, 600 * MS)
    }

    #[test]
    fn ticks_resume_a_round_before_the_shortest_election_timeout() {
        let timers = timers();
        assert!(timers.may_time_out(Duration::ZERO), "no leader was heard yet");
        timers.heard(1_000 * MS);
        assert!(!timers.may_time_out(1_399 * MS));
        assert!(timers.may_time_out(1_400 * MS));
    }

    #[test]
    fn replicas_that_start_at_different_times_wake_together() {
        let rounds = [0, 1, 199, 200].map(|time_ms: u32| timers().round_after(time_ms * MS).as_millis());
        assert_eq!(rounds, [200, 200, 200, 400]);
    }
}
