//! Executes the steps of a plan (its faults and planned changes), and verifies that each step
//! actually took effect.
//!
//! A step does not fail just because the cluster does not recover from it. The health check after
//! the last step detects nodes that did not come back.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use serde_json::Value;

use crate::admin_ops::AdminOps;
use crate::fleet::{COMMAND_TIMEOUT, Fleet};
use crate::plan::{Step, StepKind};

mod backup;
mod clocks;
mod corruption;
mod faults;
mod members;
mod overload;
mod partial_failures;
mod restore;
mod timed_kill;

pub use members::has_no_moves;
use timed_kill::TimedKill;

/// The result of a completed step.
#[derive(Debug, Clone, Serialize)]
pub struct StepResult {
    /// The kind of fault or change.
    pub kind: StepKind,
    /// The target node, if the step had one.
    pub node: Option<u64>,
    /// Start of the step, in milliseconds since the Unix epoch.
    pub from_ms: i64,
    /// End of the step, including any recovery that it waited for, in milliseconds since the Unix
    /// epoch.
    pub until_ms: i64,
    /// Whether the fault or change was confirmed to have happened.
    pub took_effect: bool,
    /// A description of the observed effect, or the reason why the step had no effect.
    pub details: String,
    /// Seconds from restarting or resuming the nodes that were down until the cluster was back to
    /// normal. `None` if no node was down, or if a node did not come back.
    pub recovery_s: Option<f64>,
}

/// Evidence that a step took effect.
pub struct Effect {
    /// A human-readable description of the observed effect.
    pub details: String,
    /// See [`StepResult::recovery_s`].
    pub recovery_s: Option<f64>,
}

impl Effect {
    /// Creates an effect that has no recovery time.
    fn without_recovery(details: String) -> Self {
        Self { details, recovery_s: None }
    }
}

impl StepResult {
    /// Returns the result for a step that was skipped because the run had no time left.
    pub fn skipped(step: &Step) -> Self {
        let now_ms = now_ms();
        let details = "skipped because earlier steps took too long".to_owned();
        let from_ms = now_ms;
        let until_ms = now_ms;
        let took_effect = false;
        let recovery_s = None;
        Self { kind: step.kind, node: step.node, from_ms, until_ms, took_effect, details, recovery_s }
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch. The clients' records use the
/// same clock.
pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Returns the paths of a directory's entries, or an empty list if the directory cannot be read.
fn files_in(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Waits until `condition` returns `true`. It polls every millisecond, so that the caller can kill
/// a process even during a very short phase of its work.
#[allow(clippy::disallowed_methods, reason = "watches real processes")]
async fn poll_until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Executes a step once `start_signal` completes.
///
/// Administrative operations continue during the step, so that the fault can hit an operation that
/// is in flight. Restore steps are the exception, because they perform their own administrative
/// operations.
pub async fn perform(
    fleet: &mut Fleet,
    admin_ops: &mut AdminOps,
    step: &Step,
    start_signal: impl Future<Output = ()>,
) -> StepResult {
    let listeners = fleet.endpoints();
    let (from_ms, node, result) = if step.kind.restores() {
        admin_ops.run_during(listeners, start_signal).await;
        let duration = Duration::from_secs(step.for_s);
        let with_kills = step.kind == StepKind::KillsInRestore;
        (now_ms(), None, restore::restore(fleet, admin_ops, duration, with_kills).await)
    } else {
        let execution = async {
            start_signal.await;
            let from_ms = now_ms();
            match choose_target(fleet, step).await {
                Ok(node) => (from_ms, node, inject(fleet, step, node).await),
                Err(error) => (from_ms, step.node, Err(error)),
            }
        };
        admin_ops.run_during(listeners, execution).await
    };
    let (took_effect, Effect { details, recovery_s }) = match result {
        Ok(effect) => (true, effect),
        Err(error) => (false, Effect::without_recovery(format!("{error:#}"))),
    };
    StepResult { kind: step.kind, node, from_ms, until_ms: now_ms(), took_effect, details, recovery_s }
}

/// Selects the target node of a step. Returns `None` if the step does not target a specific
/// existing node.
async fn choose_target(fleet: &mut Fleet, step: &Step) -> anyhow::Result<Option<u64>> {
    match (step.node, step.kind) {
        (_, kind) if !kind.has_node() => Ok(None),
        (Some(node), _) => Ok(Some(node)),
        (None, StepKind::Leave | StepKind::Replace) => Ok(fleet.ids().last().copied()),
        (None, _) => {
            let via_node = fleet.running_node_except(None)?;
            let status = fleet.run_command(via_node, &["status"], COMMAND_TIMEOUT).await?;
            busiest_leader(&status.value)
                .with_context(|| format!("no node leads a partition: {}", status.error))
                .map(Some)
        }
    }
}

/// Returns the leader of a Raft group, according to the output of `nethical status`.
pub fn leader(status: &Value, group: u64) -> Option<u64> {
    let partition = status["partitions"].as_array()?.iter().find(|partition| partition["id"] == group)?;
    partition["leader"].as_u64()
}

/// Returns the node that leads the most Raft groups.
fn busiest_leader(status: &Value) -> Option<u64> {
    let nodes = status["nodes"].as_array()?.iter();
    let leader_counts = nodes.map(|node| (node["leader_of"].as_array().map_or(0, Vec::len), node["id"].as_u64()));
    leader_counts.filter(|(groups, _)| *groups > 0).max_by_key(|(groups, _)| *groups)?.1
}

/// Injects the step's fault or makes its change, and returns evidence that it took effect.
async fn inject(fleet: &mut Fleet, step: &Step, node: Option<u64>) -> anyhow::Result<Effect> {
    let id = node.unwrap_or_default();
    let duration = Duration::from_secs(step.for_s);
    let timed_kill = step.kill.map(|part| TimedKill::new(part, step.during, duration));
    match step.kind {
        StepKind::Join => members::join(fleet, timed_kill).await,
        StepKind::Leave => members::leave(fleet, id, timed_kill).await,
        StepKind::Replace => members::replace(fleet, id, timed_kill).await,
        StepKind::Restart => members::restart(fleet, id).await,
        StepKind::Kill => faults::kill_and_restart(fleet, &[id], duration).await,
        StepKind::KillRegion => {
            let region = fleet.nodes_in_same_domain(id, |location| &location.region)?;
            faults::kill_and_restart(fleet, &region, duration).await
        }
        StepKind::KillZone => {
            let zone = fleet.nodes_in_same_domain(id, |location| &location.zone)?;
            faults::kill_and_restart(fleet, &zone, duration).await
        }
        StepKind::NewAddresses => faults::new_addresses(fleet).await,
        StepKind::Freeze => faults::freeze(fleet, id, duration).await,
        StepKind::FullDisk => faults::fill_disk(fleet, id, duration).await,
        StepKind::BrokenLink => partial_failures::break_link(fleet, id, step, duration).await,
        StepKind::HungDisk | StepKind::SlowDisk => partial_failures::delay_syncs(fleet, id, step, duration).await,
        StepKind::BlockedLog => partial_failures::block_log(fleet, id, duration).await,
        StepKind::Overload => overload::overload(fleet, duration).await,
        StepKind::Corrupt => corruption::corrupt(fleet, &[id]).await,
        StepKind::CorruptAll => corruption::corrupt(fleet, &fleet.ids()).await,
        StepKind::ClockJump => clocks::jump(fleet, id, step.ahead_s.unwrap_or_default(), duration).await,
        StepKind::RestartWithClockSkew => {
            clocks::restart_with_clock_skew(fleet, step.ahead_s.unwrap_or_default(), duration).await
        }
        StepKind::BackupStoreOutage => backup::store_outage(fleet, duration).await,
        StepKind::KillInBackup => backup::kill_writer(fleet, duration).await,
        StepKind::Restore | StepKind::KillsInRestore => unreachable!("restores are handled by `perform`"),
        StepKind::Cut => faults::cut(fleet, id, step, duration).await.map(Effect::without_recovery),
        StepKind::Slow => faults::slow(fleet, id, step, duration).await.map(Effect::without_recovery),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_busiest_node_is_the_one_that_leads_the_most_groups() {
        let node = |id, leader_of: &[u32]| json!({ "id": id, "leader_of": leader_of });
        let status = |nodes: Vec<Value>| json!({ "nodes": nodes });
        assert_eq!(busiest_leader(&status(vec![node(1, &[2]), node(2, &[3, 4]), node(3, &[])])), Some(2));
        assert_eq!(busiest_leader(&status(vec![node(1, &[])])), None, "a cluster without leaders");
        assert_eq!(busiest_leader(&Value::Null), None);
    }
}
