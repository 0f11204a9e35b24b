//! `nethical backup status`: shows how current the backup of each partition is.

use std::time::{Duration, Instant};

use clap::Args;

use nethical_protocol::api::{BackupQuery, BackupStatus, GetBackup, PartitionBackup};
use nethical_protocol::time::rfc3339;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::outages;
use crate::node::POLL_INTERVAL;
use crate::output::{self, Exit, Format, exit_error, or_dash};

/// For how long `--wait` repeats its request. A leader that is replaced during the wait cannot finish
/// the backup, so the request must be sent to its successor.
const WAIT_PERIOD: Duration = Duration::from_secs(20);

/// See `nethical backup status --help`.
#[derive(Debug, Args)]
#[command(after_help = "Exits with 10 if any partition (a shard of the cluster) has no backup, if backing it up is \
    failing, or if audit records that exist only in the backup are known to be unreadable.\n\n\
    Examples:\n  nethical backup status\n  nethical backup status --wait")]
pub struct StatusArgs {
    /// Wait until the backup contains all decisions and administrative changes made so far.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn status(StatusArgs { wait, endpoint }: StatusArgs, format: Format) -> anyhow::Result<()> {
    let deadline = Instant::now() + WAIT_PERIOD;
    let mut status = endpoint.call(GetBackup { query: BackupQuery { wait } }).await?;
    while wait && may_catch_up(&status) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        status = endpoint.call(GetBackup { query: BackupQuery { wait } }).await?;
    }

    let Some(url) = &status.url else {
        format.print(&status, || Ok(()))?;
        // The outages include audit records that were offloaded before backup.url was removed.
        for outage in outages::list(&endpoint.connect()?).await {
            output::eprint_line(&outage);
        }
        return Err(exit_error(
            Exit::Unhealthy,
            "no backup is configured: set backup.url on every node (see docs/operations/backups.md)",
        ));
    };
    format.print(&status, || print(&status, url, wait))?;
    output::warn_of_lost_partitions(&status.lost_partitions);
    match status.partitions.iter().find_map(|backup| Some((backup.partition, backup_problem(backup, wait)?))) {
        Some((partition, reason)) => Err(exit_error(Exit::Unhealthy, format!("partition {partition}: {reason}"))),
        None => Ok(()),
    }
}

/// Returns `true` if the backup is incomplete, although no leader reports a failure. A partition without
/// a leader may be electing one.
fn may_catch_up(status: &BackupStatus) -> bool {
    let has_failed = |backup: &PartitionBackup| backup.leader.is_some() && backup.problem.is_some();
    status.url.is_some() && !status.ok && !status.partitions.iter().any(has_failed)
}

/// Returns what is wrong with a partition's backup, if anything. Lagging behind is normal, so it
/// counts only if there is no backup yet or the command has waited for it.
fn backup_problem(backup: &PartitionBackup, has_waited: bool) -> Option<&str> {
    let is_behind = backup.until_ns.is_none() || (has_waited && !backup.current);
    backup.problem.as_deref().or(is_behind.then_some("its backup is still being written"))
}

/// Formats a time, given in nanoseconds since the Unix epoch, as RFC 3339 truncated to whole
/// seconds.
pub fn format_rfc3339_seconds(at_ns: u64) -> String {
    rfc3339(at_ns - at_ns % 1_000_000_000)
}

fn print(status: &BackupStatus, url: &str, has_waited: bool) -> anyhow::Result<()> {
    // `None` is the minimum, so one partition without a backup makes the whole backup incomplete.
    let oldest_until_ns = status.partitions.iter().map(|backup| backup.until_ns).min().flatten();
    output::print_line(&match oldest_until_ns.filter(|_| status.ok) {
        Some(_) if has_waited => format!("The backup in {url} contains all decisions and changes so far."),
        Some(until_ns) => format!("The backup in {url} is complete up to {}.", format_rfc3339_seconds(until_ns)),
        None => format!("The backup in {url} is not up to date."),
    })?;
    output::print_line(&match status.verified_ns {
        Some(at_ns) => format!("It was last verified at {}.\n", format_rfc3339_seconds(at_ns)),
        None => "It has never been verified: run `nethical backup verify --config CONFIG` daily.\n".to_owned(),
    })?;
    let rows = status.partitions.iter().map(|backup| {
        let until = or_dash(backup.until_ns.map(format_rfc3339_seconds));
        let state = backup_problem(backup, has_waited).unwrap_or("ok");
        row![backup.partition, or_dash(backup.leader), backup.entries, until, state]
    });
    output::print_rows(&["PARTITION", "LEADER", "ENTRIES", "COMPLETE UNTIL", "STATE"], rows, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_outlasts_an_election_but_not_a_failing_backup() {
        let status = |leader| BackupStatus {
            url: Some("file:///backup".to_owned()),
            partitions: vec![PartitionBackup { leader, problem: Some("failed".to_owned()), ..Default::default() }],
            ..BackupStatus::default()
        };

        assert!(may_catch_up(&status(None)));
        assert!(!may_catch_up(&status(Some(1))));
    }
}
