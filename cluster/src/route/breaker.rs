//! Circuit breakers, one for each partition (Nygard, "Release It!"). Without one, every call to a
//! partition without a quorum waits for its whole deadline.
//!
//! A breaker opens when an attempt reaches no leader and most of the partition's nodes are silent.
//! Failures alone do not open it: an election causes them too, and so does a caller with a short
//! deadline. It closes as soon as a majority is heard again, or an attempt gets an answer. For a
//! node that reaches only the leader, one call a second goes through as a probe.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;

/// Interval between two probes of an open breaker.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Wait that callers are told.
const RETRY_MS: u64 = 500;

/// The nodes of a partition that this node hears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReachableNodes {
    /// Most of them, counting itself.
    Majority,
    /// Fewer, but at least one other node.
    Minority,
    /// No other node.
    Nobody,
}

/// The open breakers, each with the monotonic time of its next probe.
#[derive(Default)]
pub struct Breakers(Mutex<BTreeMap<GroupId, Duration>>);

impl Breakers {
    /// Lets an attempt through, or refuses it with `no-quorum`.
    pub fn admit(
        &self,
        group: GroupId,
        now: impl FnOnce() -> Duration,
        heard: impl FnOnce() -> ReachableNodes,
    ) -> Result<(), Problem> {
        let mut open = self.0.lock();
        let Some(probe_at) = open.get_mut(&group) else { return Ok(()) };
        let now = now();
        let heard = heard();
        if heard == ReachableNodes::Majority {
            open.remove(&group);
        } else if heard == ReachableNodes::Minority && now >= *probe_at {
            *probe_at = now + PROBE_INTERVAL;
        } else {
            sometimes!(true, "an open breaker refused an action");
            let detail = format!("most nodes of partition {group} do not answer this node");
            return Err(Problem::new(Code::NoQuorum, detail).retry_after_ms(RETRY_MS));
        }
        Ok(())
    }

    /// Opens a breaker, unless it is open.
    pub fn open(&self, group: GroupId, now: Duration) {
        self.0.lock().entry(group).or_insert(now + PROBE_INTERVAL);
    }

    /// Closes a breaker.
    pub fn close(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }

    /// True if a breaker is open.
    pub fn is_open(&self, group: GroupId) -> bool {
        self.0.lock().contains_key(&group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_breaker_lets_one_probe_through_and_closes_with_the_quorum() {
        let breakers = Breakers::default();
        let group = GroupId(2);
        let admits = |at_ms, heard| breakers.admit(group, || Duration::from_millis(at_ms), || heard).is_ok();
        assert!(admits(0, ReachableNodes::Nobody), "silence alone opens nothing");
        breakers.open(group, Duration::ZERO);
        let times_ms = [10, 999, 1_000, 1_001, 2_000];
        assert_eq!(times_ms.map(|at_ms| admits(at_ms, ReachableNodes::Minority)), [false, false, true, false, true]);
        assert!(!admits(9_000, ReachableNodes::Nobody), "a probe would only wait");
        assert!(breakers.admit(GroupId(3), || Duration::ZERO, || ReachableNodes::Nobody).is_ok());
        assert!(admits(9_001, ReachableNodes::Majority) && !breakers.is_open(group));
    }
}
