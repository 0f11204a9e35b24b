//! Limits the rate at which a node calls a webhook, so that a backlog leaves the processors to
//! decisions. All partitions that the node leads share the rate.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::ids::ControlRevision;

/// Time that one event takes. It allows 125 events a second.
const PACE: Duration = Duration::from_millis(8);

/// For each busy channel, the monotonic time until which its events have used its rate.
#[derive(Debug, Default)]
pub struct Pacing(Mutex<BTreeMap<ControlRevision, Duration>>);

impl Pacing {
    /// Counts events that are sent now. Returns the time before which their partition sends no more.
    pub fn charge(&self, channel: ControlRevision, events: usize, now: Duration) -> Duration {
        let mut busy = self.0.lock();
        busy.retain(|_, until| *until > now);
        let until = busy.entry(channel).or_insert(now);
        *until += PACE * events as u32;
        *until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_of_one_channel_add_up_and_idle_time_is_not_saved() {
        let (pacing, at) = (Pacing::default(), Duration::from_secs);
        assert_eq!(pacing.charge(ControlRevision(1), 125, at(10)), at(11));
        assert_eq!(pacing.charge(ControlRevision(1), 125, at(10)), at(12));
        assert_eq!(pacing.charge(ControlRevision(2), 125, at(10)), at(11));
        assert_eq!(pacing.charge(ControlRevision(1), 125, at(60)), at(61));
    }
}
