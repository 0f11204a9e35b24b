//! Detects a backup that is intact but out of date, because the cluster has stopped writing it or
//! because the object store was rolled back in whole or in part.
//!
//! A leader rewrites its group's head even while the group is idle, so the age of a head does not
//! depend on the load. The groups also vouch for each other: their heads have similar ages, and the
//! control group's backup contains checkpoints of every partition's audit log.

use std::time::Duration;

use nethical_protocol::ids::GroupId;
use nethical_protocol::time;

use crate::backup::offline::{Offline, ReplayedControl, refused};
use crate::backup::repository::{BackupResult, Era, HeadId};
use crate::backup::writer::{IDLE_INTERVAL, INTERVAL};

/// How long a running cluster may take to back up records that the control group's backup already
/// refers to.
const CATCH_UP_WAIT: Duration = INTERVAL.saturating_mul(2);
/// Interval between reads of the heads while waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How much later than planned a head may be written, for example because of an election.
const DELAY_MAX: Duration = Duration::from_secs(60);
const SECOND_NS: u64 = 1_000_000_000;

/// The next step for a backup that is out of date.
const NEXT: &str = "If the cluster is running, run `nethical backup status`, and check that the store has not been \
    rolled back. If the cluster is lost, run `nethical backup save` on any surviving node; a restore works without \
    that, but loses the newer data";

/// Where the backup of one group ends.
#[derive(Debug, Clone, Copy)]
struct BackupEnd {
    group: GroupId,
    /// The time up to which the backup is complete.
    at_ns: u64,
    /// Whether the head was saved from a stopped node. Its time is then that of the group's last
    /// entry, which is arbitrarily old for an idle group.
    is_saved: bool,
    /// Number of audit records in the backup.
    records: u64,
    /// Size of the group's newest checkpoint in the control group's backup.
    signed: u64,
}

impl Offline {
    /// Returns the groups whose backup is out of date, each with the reason and the next step.
    /// Before it reports a group, it waits up to ten seconds for a running cluster to catch up.
    ///
    /// # Errors
    /// Fails if the backup cannot be read.
    pub async fn find_outdated(&self, age_max: Duration) -> BackupResult<Vec<(GroupId, String)>> {
        let control = self.replay_control(false).await?;
        let until = self.clock.now() + CATCH_UP_WAIT;
        loop {
            let now_ns = self.clock.wall_ns();
            let found = outdated(&self.backup_ends(&control).await?, now_ns, age_max);
            if found.is_empty() || self.clock.now() >= until {
                return Ok(found);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn backup_ends(&self, control: &ReplayedControl) -> BackupResult<Vec<BackupEnd>> {
        let mut ends = Vec::new();
        for group in [GroupId::CONTROL].into_iter().chain(control.topology.partitions()) {
            let backup = self.repository.group(&control.topology, group).map_err(refused)?;
            let newest = backup.newest(Era::of(&control.catalog.record)).await?;
            let (id, head) = newest.ok_or_else(|| refused(format!("partition {group} has no backup")))?;
            let checkpoint = control.machine.lock().log.newest(control.topology.log(group));
            ends.push(BackupEnd {
                group,
                at_ns: head.at_ns,
                is_saved: id.serial == HeadId::SAVED,
                records: head.summary.tree.0,
                signed: checkpoint.map_or(0, |checkpoint| checkpoint.size),
            });
        }
        Ok(ends)
    }
}

fn outdated(ends: &[BackupEnd], now_ns: u64, age_max: Duration) -> Vec<(GroupId, String)> {
    let newest_ns = ends.iter().map(|end| end.at_ns).max().unwrap_or(0);
    let age = Duration::from_nanos(now_ns.saturating_sub(newest_ns));
    let reason = |end: &BackupEnd| {
        let until = time::rfc3339(end.at_ns - end.at_ns % SECOND_NS);
        let lag = Duration::from_nanos(newest_ns - end.at_ns);
        let interval = if end.group == GroupId::CONTROL { INTERVAL } else { IDLE_INTERVAL };
        if end.records < end.signed {
            let BackupEnd { records, signed, .. } = end;
            Some(format!("the backup has {records} audit records, but the cluster has signed {signed}. {NEXT}"))
        } else if !end.is_saved && lag > interval + DELAY_MAX {
            let lag = lag.as_secs();
            Some(format!("the backup ends at {until}, {lag} s before the backup of another partition. {NEXT}"))
        } else if age > age_max {
            let age_max = time::length(age_max.as_secs());
            Some(format!("the backup ends at {until}, so it is older than --max-age ({age_max}). {NEXT}"))
        } else {
            None
        }
    };
    ends.iter().filter_map(|end| Some((end.group, reason(end)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_000_000;
    const AGE_MAX: Duration = Duration::from_secs(600);
    const PARTITION: GroupId = GroupId(2);

    fn end(group: GroupId, age_s: u64) -> BackupEnd {
        BackupEnd { group, at_ns: (NOW_S - age_s) * SECOND_NS, is_saved: false, records: 10, signed: 10 }
    }

    fn reported(ends: [BackupEnd; 2], age_max: Duration) -> Vec<GroupId> {
        outdated(&ends, NOW_S * SECOND_NS, age_max).into_iter().map(|(group, _)| group).collect()
    }

    #[test]
    fn an_idle_cluster_is_up_to_date() {
        assert!(reported([end(GroupId::CONTROL, 4), end(PARTITION, 64)], AGE_MAX).is_empty());
    }

    #[test]
    fn an_old_backup_is_reported_unless_its_age_is_accepted() {
        let ends = [end(GroupId::CONTROL, 3_600), end(PARTITION, 3_630)];
        assert_eq!(reported(ends, AGE_MAX), [GroupId::CONTROL, PARTITION]);
        assert!(reported(ends, Duration::from_secs(7_200)).is_empty());
    }

    #[test]
    fn a_partition_that_lacks_signed_records_is_reported_at_any_age() {
        let ends = [end(GroupId::CONTROL, 1), BackupEnd { signed: 44, ..end(PARTITION, 2) }];
        assert_eq!(reported(ends, Duration::MAX), [PARTITION]);
    }

    #[test]
    fn a_group_that_is_older_than_the_others_is_reported_unless_it_was_saved_from_a_disk() {
        assert_eq!(reported([end(GroupId::CONTROL, 1), end(PARTITION, 200)], AGE_MAX), [PARTITION]);

        let control = end(GroupId::CONTROL, 100);
        assert_eq!(reported([control, end(PARTITION, 1)], AGE_MAX), [GroupId::CONTROL]);
        assert!(reported([BackupEnd { is_saved: true, ..control }, end(PARTITION, 1)], AGE_MAX).is_empty());
    }
}
