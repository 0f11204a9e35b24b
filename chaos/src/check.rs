//! Checks the cluster after the last step of a chaos run.
//!
//! The cluster must recover, and its audit trail must be intact. The audit trail must also match
//! the clients' journal. Finally, a limit that all partitions share must have counted every allowed
//! action exactly once.
#![allow(clippy::disallowed_methods, reason = "waits for real processes")]

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde::Serialize;
use serde_json::Value;

use nethical_launcher::process::Process;

use crate::binary::CommandOutput;
use crate::fleet::{COMMAND_TIMEOUT, Fleet};
use crate::gaps::{self, Losses, Restore};
use crate::load::TENANT;
use crate::observe::Symptom;
use crate::steps::{has_no_moves, leader};

/// Time in which the cluster must recover after the last step.
pub const RECOVERY_WAIT: Duration = Duration::from_secs(30);
/// Timeout for commands that read the entire audit trail.
const AUDIT_READ_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Interval at which the cluster's health is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The result of a check, which is usually a verification command.
#[derive(Debug, Clone, Default, Serialize)]
pub struct CheckResult {
    /// Whether the check passed.
    pub passed: bool,
    /// Why the check failed. Empty if it passed.
    pub error: String,
    /// The JSON output of the verification command.
    pub report: Value,
}

impl CheckResult {
    fn from_output(output: anyhow::Result<CommandOutput>) -> Self {
        match output {
            Ok(CommandOutput { code, value, error }) => Self { passed: code == 0, error, report: value },
            Err(error) => Self { error: format!("{error:#}"), ..Self::default() },
        }
    }

    /// Converts a `Result` into a check that passes if the result is `Ok`.
    pub fn from_result(result: anyhow::Result<()>) -> Self {
        Self::from_output(result.map(|()| CommandOutput { code: 0, value: Value::Null, error: String::new() }))
    }

    /// Compares the usage that `nethical limit usage` reported with `allowed`, the number of
    /// allowed actions, and fails the check if they differ. A check that has already failed is
    /// returned unchanged.
    fn check_usage_equals(self, allowed: &Value) -> Self {
        match &self.report[0]["used"] {
            used if !self.passed || (used.is_u64() && used == allowed) => self,
            used => Self {
                passed: false,
                error: format!(
                    "the limit's usage is {used} actions, but the audit trail has {allowed} allowed actions"
                ),
                ..self
            },
        }
    }
}

/// How long the cluster took to recover.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Recovery {
    /// Seconds from the end of the last step until the cluster was healthy, or `None` if it did not
    /// recover within [`RECOVERY_WAIT`].
    pub seconds: Option<f64>,
    /// Why the cluster did not recover in time, as of the last poll.
    pub error: String,
}

/// Waits up to [`RECOVERY_WAIT`] for the cluster to become healthy: every node is running and
/// ready, every Raft group has a leader, no partition move is in progress, and the backup, if there
/// is one, is up to date.
pub async fn wait_for_recovery(fleet: &mut Fleet) -> Recovery {
    let started_at = Instant::now();
    loop {
        let health = require_healthy(fleet).await;
        let elapsed = started_at.elapsed();
        match health {
            Ok(()) if elapsed <= RECOVERY_WAIT => {
                return Recovery { seconds: Some(elapsed.as_secs_f64()), error: String::new() };
            }
            Ok(()) => return Recovery { seconds: None, error: format!("took {:.1} s", elapsed.as_secs_f64()) },
            Err(error) if elapsed > RECOVERY_WAIT => return Recovery { seconds: None, error: format!("{error:#}") },
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Checks the cluster's health once, and returns the first problem as an error.
async fn require_healthy(fleet: &mut Fleet) -> anyhow::Result<()> {
    let ids = fleet.ids();
    for id in &ids {
        let is_running = fleet.member(*id)?.process.as_mut().is_some_and(Process::is_running);
        anyhow::ensure!(is_running, "node {id} is not running");
    }
    for id in ids {
        let status = fleet.run_command(id, &["status"], COMMAND_TIMEOUT).await?.into_json()?;
        Symptom::Healthy.check(&status, &[])?;
        let node_list = fleet.run_command(id, &["node", "list"], COMMAND_TIMEOUT).await?.into_json()?;
        anyhow::ensure!(has_no_moves(&node_list), "partition moves are still in progress");
    }
    if fleet.plan().needs_backup() { fleet.require_backup().await } else { Ok(()) }
}

/// Combines the checks during the faults. Returns `None` if there were none.
pub fn during_faults(fleet: &Fleet) -> Option<CheckResult> {
    let errors: Vec<String> = fleet.observations.iter().cloned().filter_map(Result::err).collect();
    let result = CheckResult { passed: errors.is_empty(), error: errors.join("; "), report: Value::Null };
    (!fleet.observations.is_empty()).then_some(result)
}

/// Compares the clients' journal with the audit trail of the running cluster.
pub async fn check_journal(fleet: &mut Fleet, journal: &Path) -> CheckResult {
    let journal = journal.to_string_lossy();
    let via_node = match fleet.running_node_except(None) {
        Ok(via_node) => via_node,
        Err(error) => return CheckResult::from_output(Err(error)),
    };
    CheckResult::from_output(fleet.run_command(via_node, &["audit", "compare", &journal], AUDIT_READ_TIMEOUT).await)
}

/// Creates a limit that all partitions share, for the tenant that the load generators use. The
/// limit is too high for any run to reach.
pub async fn set_quota(fleet: &mut Fleet) -> anyhow::Result<()> {
    let via_node = fleet.running_node_except(None)?;
    let limit = ["limit", "set", TENANT, "all", "--lifetime", "1000000000000", "--key", "tenant"];
    fleet.change_control_state(via_node, &limit).await
}

/// Checks that the usage of the shared limit equals the number of allowed actions in the audit
/// trail.
pub async fn check_quota(fleet: &mut Fleet, journal: &CheckResult) -> CheckResult {
    query_usage(fleet).await.check_usage_equals(&journal.report["allowed"])
}

async fn query_usage(fleet: &mut Fleet) -> CheckResult {
    let via_node = fleet.running_node_except(None);
    let usage = async { fleet.run_command(via_node?, &["limit", "usage", TENANT, "anybody"], COMMAND_TIMEOUT).await };
    CheckResult::from_output(usage.await)
}

/// The restores from backup that a run performed, and the decisions that were lost in them.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RestoreResults {
    /// The restores with their reports.
    pub restores: Vec<Restore>,
    /// Statistics about the decisions that clients received but that the restores reported as lost.
    pub losses: Losses,
    /// The result of checking that the decisions reported as lost are really absent from the audit
    /// trail.
    pub gaps: CheckResult,
}

/// Runs [`check_journal`] and [`check_quota`] on a cluster that was restored from its backup. A
/// decision may be missing only if a restore reported it as lost.
pub async fn check_after_restore(
    fleet: &mut Fleet,
    full_journal: &Path,
) -> anyhow::Result<(CheckResult, CheckResult, RestoreResults)> {
    let retained = full_journal.with_extension("kept");
    let lost = full_journal.with_extension("lost");
    let restores = fleet.restores.clone();
    let create = |path| File::create(path).map(BufWriter::new);
    let journal = BufReader::new(File::open(full_journal)?);
    let losses = gaps::split_journal(journal, TENANT, &restores, create(&retained)?, create(&lost)?)?;
    let retained = check_journal(fleet, &retained).await;
    let lost = check_journal(fleet, &lost).await;
    let usage = query_usage(fleet).await;
    let count_of = |value: &Value, source: &CheckResult| {
        value.as_u64().with_context(|| format!("count missing: {}", source.error))
    };
    let gaps = CheckResult::from_result(
        count_of(&lost.report["recorded"], &lost).and_then(|recorded| losses.require_lost(recorded)),
    );
    let usage_check = count_of(&usage.report[0]["used"], &usage).and_then(|used| {
        losses.require_counted(&restores, TENANT, used, count_of(&retained.report["allowed"], &retained)?)
    });
    let quota = if usage.passed {
        CheckResult { report: usage.report, ..CheckResult::from_result(usage_check) }
    } else {
        usage
    };
    Ok((retained, quota, RestoreResults { restores, losses, gaps }))
}

/// Returns the idle nodes. A node is idle if the clients' journal contains no decision from any
/// partition that the node leads.
pub async fn idle_nodes(fleet: &mut Fleet, journal: &Path) -> anyhow::Result<Vec<u64>> {
    let deciding = deciding_partitions(BufReader::new(File::open(journal).context("opening the journal")?))?;
    let via_node = fleet.running_node_except(None)?;
    let status = fleet.run_command(via_node, &["status"], COMMAND_TIMEOUT).await?.value;
    let leaders: BTreeSet<u64> = deciding.into_iter().filter_map(|partition| leader(&status, partition)).collect();
    Ok(fleet.ids().into_iter().filter(|id| !leaders.contains(id)).collect())
}

/// Returns the partitions that made the decisions in a journal. The partition is the first
/// component of a decision id.
fn deciding_partitions(journal: impl BufRead) -> anyhow::Result<BTreeSet<u64>> {
    let mut partitions = BTreeSet::new();
    for line in journal.lines() {
        let record: Value = serde_json::from_str(&line?).context("reading the journal")?;
        if let Some((partition, _)) = record["decision_id"].as_str().and_then(|id| id.split_once('.')) {
            partitions.insert(partition.parse().context("parsing a decision id")?);
        }
    }
    Ok(partitions)
}

/// Checks that no decision in the journal took its timestamp from a skewed clock.
pub fn check_timestamps(journal: &Path) -> CheckResult {
    let result = File::open(journal).map_err(Into::into).and_then(|file| require_timestamps(BufReader::new(file)));
    CheckResult::from_result(result)
}

/// Fails at the first decision whose timestamp is far from the timestamp in its request id, which
/// is a UUIDv7.
fn require_timestamps(journal: impl BufRead) -> anyhow::Result<()> {
    /// Maximum difference between a decision's timestamp and the timestamp in its request id.
    /// Client retries stay below this limit, and every clock offset that a plan can set exceeds it.
    const DISTANCE_MAX_MS: u64 = 50_000;
    for line in journal.lines() {
        let record: Value = serde_json::from_str(&line?).context("reading the journal")?;
        let Some(decided_ns) = record["decided_at_ns"].as_u64() else { continue };
        let digits = record["request_id"].as_str().and_then(|id| id.get(..13)).context("request id is not a UUID")?;
        let distance_ms = u64::from_str_radix(&digits.replace('-', ""), 16)?.abs_diff(decided_ns / 1_000_000);
        let id = &record["decision_id"];
        anyhow::ensure!(
            distance_ms <= DISTANCE_MAX_MS,
            "the timestamp of decision {id} is {} s away from the time in its request id",
            distance_ms / 1_000
        );
    }
    Ok(())
}

/// Verifies the audit trail in the data directory of every node. Stop the nodes first, so that
/// every replica's files are complete.
pub async fn verify_audit_trail(fleet: &Fleet) -> CheckResult {
    let cluster_dir = fleet.cluster_dir();
    let verify = ["audit", "verify", "--data", &cluster_dir.to_string_lossy()];
    CheckResult::from_output(fleet.binary().run_command("", &verify, AUDIT_READ_TIMEOUT).await)
}

/// Verifies the backup by replaying it and reading all of its objects.
pub async fn verify_backup(fleet: &Fleet) -> CheckResult {
    let config = fleet.cluster_dir().join("node-1/config.toml");
    let verify = ["backup", "verify", "--config", &config.to_string_lossy()];
    CheckResult::from_output(fleet.binary().run_command("", &verify, AUDIT_READ_TIMEOUT).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_timestamped_by_a_skewed_clock_is_detected() {
        let at = |ms: u64| {
            let line = serde_json::json!({ "request_id": "00000001-0000-7", "decided_at_ns": ms * 1_000_000 });
            require_timestamps(line.to_string().as_bytes()).is_ok()
        };
        assert!(at(0x1_0000 + 2_000) && !at(0x1_0000 + 60_000) && !at(0));
    }

    #[test]
    fn only_responses_count_as_decisions_of_a_partition() {
        let journal = r#"{"event":"sent","request_id":"3.1.0"}
            {"event":"answered","request_id":"a","decision_id":"17.1.4"}"#;
        assert_eq!(deciding_partitions(journal.as_bytes()).expect("a good journal"), BTreeSet::from([17]));
    }
}
