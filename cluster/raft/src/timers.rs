//! Reduces the wakeups of idle Raft groups. This module sends the leader's heartbeats itself, and
//! enables openraft's periodic timer only while a replica may need to start an election.
//!
//! By default, that timer wakes every replica five times per heartbeat interval, and replicas wake
//! at different times. These wakeups are called *ticks*. A leader needs ticks only to send
//! heartbeats, and a follower needs them only when its election timeout may have expired. With this
//! module, all replicas on a node wake together once per interval. Their heartbeats to the same
//! peer can then share a datagram.
//!
//! Pausing the ticks does not delay elections, because a follower's ticks resume before its minimum
//! election timeout can expire. Replicas also still tick at random offsets from each other. Raft's
//! safety does not depend on these timers.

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

/// The timers of one replica. All times are read from the node's monotonic clock.
pub(super) struct Timers {
    clock: Arc<dyn Clock>,
    /// Interval between heartbeats.
    interval: Duration,
    /// Minimum election timeout.
    election_min: Duration,
    /// Arrival time of the last heartbeat that this replica accepted.
    heard: Mutex<Option<Duration>>,
}

impl Timers {
    /// Creates the timers for a replica that has not received a heartbeat yet.
    pub(super) fn new(clock: Arc<dyn Clock>, interval: Duration, election_min: Duration) -> Self {
        Self { clock, interval, election_min, heard: Mutex::new(None) }
    }

    /// Returns the current time.
    pub(super) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Resolves a split vote in `term` by starting the next election after one heartbeat interval,
    /// unless a leader has been elected by then. Only one of the candidates calls this.
    ///
    /// Raft normally resolves split votes with randomized timeouts (Raft paper, §5.2). On a slow
    /// network this often fails, because the second candidate times out before the first
    /// candidate's request arrives. The early election is harmless if the other candidate has won
    /// after all, because pre-vote protects an established leader.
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

    /// Records that the Raft core accepted a heartbeat, which resets its election timeout.
    pub(super) fn heard(&self, arrived: Duration) {
        *self.heard.lock() = Some(arrived);
    }

    /// Runs the timers until the replica's Raft core stops.
    pub(super) async fn run(self: Arc<Self>, raft: Raft<Types, Adapter>, mut leadership: watch::Receiver<Leadership>) {
        let mut reached = Duration::ZERO;
        loop {
            let Leadership { leader, here, .. } = *leadership.borrow_and_update();
            raft.runtime_config().tick(!here && (leader.is_none() || self.may_time_out(self.now())));
            if here && raft.trigger().heartbeat().await.is_err() {
                return;
            }
            // After the sleep, a slow clock may still report a time before the scheduled wakeup.
            // Use `reached`, the scheduled time, as a lower bound so that the same wakeup does not
            // happen twice.
            let now = self.now();
            let next = self.round_after(now.max(reached));
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = self.clock.sleep(next - now) => reached = next,
            }
        }
    }

    /// Returns `true` if the minimum election timeout can expire before the next wakeup.
    fn may_time_out(&self, now: Duration) -> bool {
        self.heard.lock().is_none_or(|heard| now + self.interval >= heard + self.election_min)
    }

    /// Returns the next multiple of the heartbeat interval after `time`, so that all replicas on a
    /// node wake together.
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
