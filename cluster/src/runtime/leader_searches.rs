//! The failure detector's record of the groups for which reads have found no leader.

use std::collections::BTreeMap;
use std::time::Duration;

use nethical_protocol::ids::GroupId;

/// Time without contact after which a node is unreachable. It spans two probes.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
/// Time after the last failed attempt at which a search for a leader is forgotten.
const SEARCH_EXPIRES_AFTER: Duration = Duration::from_secs(5);

/// The groups whose leader this node has failed to find. Times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct LeaderSearches {
    /// For each group, the start of the first failed attempt and the end of the last one.
    failed: BTreeMap<GroupId, (Duration, Duration)>,
}

impl LeaderSearches {
    /// Records an attempt that lasted from `started_at` until `now` and reached no leader.
    pub(crate) fn record_failure(&mut self, group: GroupId, started_at: Duration, now: Duration) {
        let since = self.failing_since(group, now).unwrap_or(started_at);
        self.failed.insert(group, (since, now));
    }

    /// Records that the group's leader has responded.
    pub(crate) fn record_response(&mut self, group: GroupId) {
        self.failed.remove(&group);
    }

    /// Returns `true` if all attempts have failed for at least [`UNREACHABLE_AFTER`].
    pub(super) fn is_leaderless(&self, group: GroupId, now: Duration) -> bool {
        self.failing_since(group, now).is_some_and(|since| now.saturating_sub(since) >= UNREACHABLE_AFTER)
    }

    fn failing_since(&self, group: GroupId, now: Duration) -> Option<Duration> {
        let (since, last_failed_at) = *self.failed.get(&group)?;
        (now.saturating_sub(last_failed_at) < SEARCH_EXPIRES_AFTER).then_some(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_leaderless_until_its_leader_responds_or_the_search_expires() {
        let at = Duration::from_secs;
        let group = GroupId(7);
        let mut searches = LeaderSearches::default();
        searches.record_failure(group, at(10), at(11));
        assert!(!searches.is_leaderless(group, at(11)));
        searches.record_failure(group, at(11), at(12));
        assert!(searches.is_leaderless(group, at(12)));
        assert!(!searches.is_leaderless(GroupId(8), at(12)));

        searches.record_failure(group, at(30), at(30));
        assert!(!searches.is_leaderless(group, at(31)), "a later election gets the full time");
        searches.record_response(group);
        assert!(!searches.is_leaderless(group, at(32)));
    }
}
