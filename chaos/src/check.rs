//! Checks the cluster after the last step: that it recovers, that its audit trail is whole and
//! agrees with the client's journal, and that a limit has counted every allowed action once.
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

use crate::binary::Answer;
use crate::fleet::{COMMAND_WAIT, Fleet};
use crate::gaps::{self, Losses, Restore};
use crate::load::TENANT;
use crate::steps::{is_settled, leader};

/// Time in which the cluster must recover after the last step.
pub const RECOVERY_WAIT: Duration = Duration::from_secs(30);
/// Time limit for a command that reads the whole audit trail.
const READ_WAIT: Duration = Duration::from_secs(3_600);
/// Interval between two looks at the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The result of a command that checks.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Checked {
    /// True if the command found nothing wrong.
    pub is_good: bool,
    /// Its reason, if it did.
    pub why: String,
    /// Its own report.
    pub report: Value,
}

impl Checked {
    fn of(answer: anyhow::Result<Answer>) -> Self {
        match answer {
            Ok(Answer { code, value, why }) => Self { is_good: code == 0, why, report: value },
            Err(error) => Self { why: format!("{error:#}"), ..Self::default() },
        }
    }

    /// Returns a result that is good unless there is an error.
    pub fn unless(found: anyhow::Result<()>) -> Self {
        Self::of(found.map(|()| Answer { code: 0, value: Value::Null, why: String::new() }))
    }

    /// Lets a report of `limit usage` be good only if it has this count.
    fn counting(self, allowed: &Value) -> Self {
        match &self.report[0]["used"] {
            used if !self.is_good || (used.is_u64() && used == allowed) => self,
            used => Self { is_good: false, why: format!("{used} are charged, and {allowed} were allowed"), ..self },
        }
    }
}

/// The time that the cluster took to recover.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Recovery {
    /// Time since the end of the last step, in seconds; `None` if it did not recover.
    pub seconds: Option<f64>,
    /// The reason why it had not recovered, at the last look.
    pub why: String,
}

/// Waits until every node runs and is ready, each group has a leader, no group is on its way, and a
/// backup is current.
pub async fn recovery(fleet: &mut Fleet) -> Recovery {
    let begun = Instant::now();
    loop {
        let found = require_healthy(fleet).await;
        let elapsed = begun.elapsed();
        match found {
            Ok(()) if elapsed <= RECOVERY_WAIT => {
                return Recovery { seconds: Some(elapsed.as_secs_f64()), why: String::new() };
            }
            Ok(()) => return Recovery { seconds: None, why: format!("it took {:.1} s", elapsed.as_secs_f64()) },
            Err(why) if elapsed > RECOVERY_WAIT => return Recovery { seconds: None, why: format!("{why:#}") },
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Fails with the first thing that is not as it should be.
async fn require_healthy(fleet: &mut Fleet) -> anyhow::Result<()> {
    let ids = fleet.ids();
    for id in &ids {
        let is_running = fleet.member(*id)?.process.as_mut().is_some_and(Process::is_running);
        anyhow::ensure!(is_running, "node {id} does not run");
    }
    for id in ids {
        fleet.run_command(id, &["status"], COMMAND_WAIT).await?.into_json()?;
        let found = fleet.run_command(id, &["node", "list"], COMMAND_WAIT).await?.into_json()?;
        anyhow::ensure!(is_settled(&found), "partitions are on their way to other nodes");
    }
    if fleet.plan().needs_backup() { fleet.require_backup().await } else { Ok(()) }
}

/// Compares the client's journal with the audit trail of the running cluster.
pub async fn journal(fleet: &mut Fleet, journal: &Path) -> Checked {
    let journal = journal.to_string_lossy();
    let asked = match fleet.other_than(None) {
        Ok(asked) => asked,
        Err(error) => return Checked::of(Err(error)),
    };
    Checked::of(fleet.run_command(asked, &["audit", "compare", &journal], READ_WAIT).await)
}

/// Gives the load's tenant a limit that all partitions share, and that no run reaches.
pub async fn set_quota(fleet: &mut Fleet) -> anyhow::Result<()> {
    let asked = fleet.other_than(None)?;
    let limit = ["limit", "set", TENANT, "all", "--lifetime", "1000000000000", "--key", "tenant"];
    fleet.change_rules(asked, &limit).await
}

/// Compares what that limit has counted with the allowed actions in the audit trail.
pub async fn quota(fleet: &mut Fleet, journal: &Checked) -> Checked {
    usage(fleet).await.counting(&journal.report["allowed"])
}

async fn usage(fleet: &mut Fleet) -> Checked {
    let asked = fleet.other_than(None);
    let usage = async { fleet.run_command(asked?, &["limit", "usage", TENANT, "anybody"], COMMAND_WAIT).await };
    Checked::of(usage.await)
}

/// The restores of a run, and what they have lost.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Restored {
    /// The restores with their reports.
    pub restores: Vec<Restore>,
    /// What their gaps have of the journal.
    pub losses: Losses,
    /// Check that all this is really lost.
    pub gaps: Checked,
}

/// Does the checks of [`journal`] and [`quota`] for a cluster that was restored. Only what lies in
/// the reported gaps may be missing.
pub async fn restored(fleet: &mut Fleet, whole: &Path) -> anyhow::Result<(Checked, Checked, Restored)> {
    let kept = whole.with_extension("kept");
    let lost = whole.with_extension("lost");
    let restores = fleet.restores.clone();
    let create = |path| File::create(path).map(BufWriter::new);
    let losses = gaps::split(BufReader::new(File::open(whole)?), &restores, create(&kept)?, create(&lost)?)?;
    let kept = journal(fleet, &kept).await;
    let lost = journal(fleet, &lost).await;
    let usage = usage(fleet).await;
    let number = |value: &Value, of: &Checked| value.as_u64().with_context(|| format!("no count: {}", of.why));
    let gaps = Checked::unless(number(&lost.report["recorded"], &lost).and_then(|found| losses.require_lost(found)));
    let counted = number(&usage.report[0]["used"], &usage)
        .and_then(|used| losses.require_counted(&restores, TENANT, used, number(&kept.report["allowed"], &kept)?));
    let quota = if usage.is_good { Checked { report: usage.report, ..Checked::unless(counted) } } else { usage };
    Ok((kept, quota, Restored { restores, losses, gaps }))
}

/// Returns the nodes that lead no partition of which the journal has a decision.
pub async fn idle_nodes(fleet: &mut Fleet, journal: &Path) -> anyhow::Result<Vec<u64>> {
    let deciding = deciding_partitions(BufReader::new(File::open(journal).context("opening the journal")?))?;
    let asked = fleet.other_than(None)?;
    let status = fleet.run_command(asked, &["status"], COMMAND_WAIT).await?.value;
    let leaders: BTreeSet<u64> = deciding.into_iter().filter_map(|partition| leader(&status, partition)).collect();
    Ok(fleet.ids().into_iter().filter(|id| !leaders.contains(id)).collect())
}

/// Returns the partitions of the decisions in a journal. A decision's id begins with its partition.
fn deciding_partitions(journal: impl BufRead) -> anyhow::Result<BTreeSet<u64>> {
    let mut partitions = BTreeSet::new();
    for line in journal.lines() {
        let record: Value = serde_json::from_str(&line?).context("reading the journal")?;
        if let Some((partition, _)) = record["decision_id"].as_str().and_then(|id| id.split_once('.')) {
            partitions.insert(partition.parse().context("reading the id of a decision")?);
        }
    }
    Ok(partitions)
}

/// Checks that no decision in the journal has the time of a moved clock.
pub fn times(journal: &Path) -> Checked {
    let found = File::open(journal).map_err(Into::into).and_then(|file| require_times(BufReader::new(file)));
    Checked::unless(found)
}

/// Fails with the first decision whose time is far from that in its request id, a UUID of version 7.
fn require_times(journal: impl BufRead) -> anyhow::Result<()> {
    /// Longer than a client repeats a request, and shorter than any offset of a clock.
    const DISTANCE_MAX_MS: u64 = 50_000;
    for line in journal.lines() {
        let record: Value = serde_json::from_str(&line?).context("reading the journal")?;
        let Some(decided_ns) = record["decided_at_ns"].as_u64() else { continue };
        let digits = record["request_id"].as_str().and_then(|id| id.get(..13)).context("a request id is no UUID")?;
        let distance_ms = u64::from_str_radix(&digits.replace('-', ""), 16)?.abs_diff(decided_ns / 1_000_000);
        let id = &record["decision_id"];
        anyhow::ensure!(distance_ms <= DISTANCE_MAX_MS, "decision {id} is off by {} s", distance_ms / 1_000);
    }
    Ok(())
}

/// Verifies the audit trail in the files of every node. The nodes should be stopped, so that all
/// copies are complete.
pub async fn trail(fleet: &Fleet) -> Checked {
    let home = fleet.home();
    let verify = ["audit", "verify", "--data", &home.to_string_lossy()];
    Checked::of(fleet.binary().run_command("", &verify, READ_WAIT).await)
}

/// Replays the backup, and reads all its objects.
pub async fn backup(fleet: &Fleet) -> Checked {
    let config = fleet.home().join("node-1/config.toml");
    let verify = ["backup", "verify", "--config", &config.to_string_lossy()];
    Checked::of(fleet.binary().run_command("", &verify, READ_WAIT).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_with_the_time_of_a_moved_clock_is_found() {
        let at = |ms: u64| {
            let line = serde_json::json!({ "request_id": "00000001-0000-7", "decided_at_ns": ms * 1_000_000 });
            require_times(line.to_string().as_bytes()).is_ok()
        };
        assert!(at(0x1_0000 + 2_000) && !at(0x1_0000 + 60_000) && !at(0));
    }

    #[test]
    fn only_an_answer_shows_that_a_partition_has_decided() {
        let journal = r#"{"event":"sent","request_id":"3.1.0"}
            {"event":"answered","request_id":"a","decision_id":"17.1.4"}"#;
        assert_eq!(deciding_partitions(journal.as_bytes()).expect("a good journal"), BTreeSet::from([17]));
    }
}
