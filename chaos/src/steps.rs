//! Carries out the steps of a plan, and proves of each that it took effect.
//!
//! A step does not judge if the cluster recovers: the check after the last one finds nodes that do
//! not come back.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use serde_json::Value;

use crate::fleet::{COMMAND_WAIT, Fleet};
use crate::orders::AdminOps;
use crate::plan::{Step, StepKind};

mod backup;
mod clocks;
mod damage;
mod faults;
mod members;
mod restore;
mod timed_kill;

pub use members::is_settled;
use timed_kill::TimedKill;

/// A step that is over.
#[derive(Debug, Clone, Serialize)]
pub struct Done {
    /// The fault or change.
    pub deed: StepKind,
    /// The node that it was done to, if there was one.
    pub node: Option<u64>,
    /// Start, in milliseconds since 1970.
    pub from_ms: i64,
    /// End with the recovery that the step waited for, in milliseconds since 1970.
    pub until_ms: i64,
    /// True if the fault or change was seen to happen.
    pub took_effect: bool,
    /// Proof of the effect, or the reason why there was none.
    pub told: String,
    /// Time from the start of the nodes that were down until all was as before, in seconds. `None`
    /// if no node was down, or if one did not come back.
    pub back_s: Option<f64>,
}

/// The proof of an effect.
pub struct Effect {
    /// The effect that was seen, in words.
    pub told: String,
    /// See [`Done::back_s`].
    pub back_s: Option<f64>,
}

impl Effect {
    /// An effect after which nothing had to come back.
    fn of(told: String) -> Self {
        Self { told, back_s: None }
    }
}

impl Done {
    /// A step for which no time was left.
    pub fn missed(step: &Step) -> Self {
        let now_ms = now_ms();
        let told = "no time was left: earlier steps took too long".to_owned();
        let from_ms = now_ms;
        let until_ms = now_ms;
        let took_effect = false;
        let back_s = None;
        Self { deed: step.deed, node: step.node, from_ms, until_ms, took_effect, told, back_s }
    }
}

/// Returns the time of the wall clock, which clients' records also have, in milliseconds since
/// 1970.
pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Returns the paths in a directory; none if it cannot be read.
fn files_in(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Waits until something is seen. It looks often, so that a kill can hit a short phase.
#[allow(clippy::disallowed_methods, reason = "watches real processes")]
async fn until(mut is_seen: impl FnMut() -> bool) {
    while !is_seen() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Carries out a step once it is due. Orders go on meanwhile, so that a fault meets one on its way.
/// A restore gives its own.
pub async fn perform(fleet: &mut Fleet, orders: &mut AdminOps, step: &Step, due: impl Future<Output = ()>) -> Done {
    let listeners = fleet.listeners();
    let (from_ms, node, result) = if step.deed.restores() {
        orders.during(listeners, due).await;
        let lasts = Duration::from_secs(step.for_s);
        let kills = step.deed == StepKind::KillsInRestore;
        (now_ms(), None, restore::restore(fleet, orders, lasts, kills).await)
    } else {
        let taken = async {
            due.await;
            let from_ms = now_ms();
            match choose(fleet, step).await {
                Ok(node) => (from_ms, node, act(fleet, step, node).await),
                Err(error) => (from_ms, step.node, Err(error)),
            }
        };
        orders.during(listeners, taken).await
    };
    let (took_effect, Effect { told, back_s }) = match result {
        Ok(effect) => (true, effect),
        Err(error) => (false, Effect::of(format!("{error:#}"))),
    };
    Done { deed: step.deed, node, from_ms, until_ms: now_ms(), took_effect, told, back_s }
}

/// Returns the node of a step; `None` if it is done to no node that is there already.
async fn choose(fleet: &mut Fleet, step: &Step) -> anyhow::Result<Option<u64>> {
    match (step.node, step.deed) {
        (_, deed) if !deed.has_node() => Ok(None),
        (Some(node), _) => Ok(Some(node)),
        (None, StepKind::Leave | StepKind::Replace) => Ok(fleet.ids().last().copied()),
        (None, _) => {
            let asked = fleet.other_than(None)?;
            let status = fleet.run_command(asked, &["status"], COMMAND_WAIT).await?;
            busiest(&status.value).with_context(|| format!("no node leads a partition: {}", status.why)).map(Some)
        }
    }
}

/// Returns the leader of a group.
pub fn leader(status: &Value, group: u64) -> Option<u64> {
    let found = status["partitions"].as_array()?.iter().find(|found| found["id"] == group)?;
    found["leader"].as_u64()
}

/// Returns the node that leads most groups.
fn busiest(status: &Value) -> Option<u64> {
    let nodes = status["nodes"].as_array()?.iter();
    let led = nodes.map(|node| (node["leader_of"].as_array().map_or(0, Vec::len), node["id"].as_u64()));
    led.filter(|(groups, _)| *groups > 0).max_by_key(|(groups, _)| *groups)?.1
}

/// Does the deed. Returns the proof of its effect.
async fn act(fleet: &mut Fleet, step: &Step, node: Option<u64>) -> anyhow::Result<Effect> {
    let id = node.unwrap_or_default();
    let lasts = Duration::from_secs(step.for_s);
    let timed_kill = step.kill.map(|part| TimedKill::new(part, step.during, lasts));
    match step.deed {
        StepKind::Join => members::join(fleet, timed_kill).await,
        StepKind::Leave => members::leave(fleet, id, timed_kill).await,
        StepKind::Replace => members::replace(fleet, id, timed_kill).await,
        StepKind::Restart => members::restart(fleet, id).await,
        StepKind::Kill => faults::kill(fleet, &[id], lasts).await,
        StepKind::KillRegion => {
            let region = fleet.neighbours(id, |location| &location.region)?;
            faults::kill(fleet, &region, lasts).await
        }
        StepKind::KillZone => {
            let zone = fleet.neighbours(id, |location| &location.zone)?;
            faults::kill(fleet, &zone, lasts).await
        }
        StepKind::NewAddresses => faults::new_addresses(fleet).await,
        StepKind::Freeze => faults::freeze(fleet, id, lasts).await.map(Effect::of),
        StepKind::FullDisk => faults::fill_disk(fleet, id, lasts).await,
        StepKind::Damage => damage::damage(fleet, &[id]).await,
        StepKind::DamageAll => damage::damage(fleet, &fleet.ids()).await,
        StepKind::ClockJump => clocks::jump(fleet, id, step.ahead_s.unwrap_or_default(), lasts).await,
        StepKind::StartAhead => clocks::start_ahead(fleet, step.ahead_s.unwrap_or_default(), lasts).await,
        StepKind::StoreAway => backup::store_away(fleet, lasts).await,
        StepKind::KillInBackup => backup::kill_writer(fleet, lasts).await,
        StepKind::Restore | StepKind::KillsInRestore => unreachable!("a restore needs the orders"),
        StepKind::Cut => faults::cut(faults::relay(fleet, id)?, step, lasts).await.map(Effect::of),
        StepKind::Slow => faults::slow(faults::relay(fleet, id)?, step, lasts).await.map(Effect::of),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_busiest_node_leads_most_groups() {
        let node = |id, leader_of: &[u32]| json!({ "id": id, "leader_of": leader_of });
        let status = |nodes: Vec<Value>| json!({ "nodes": nodes });
        assert_eq!(busiest(&status(vec![node(1, &[2]), node(2, &[3, 4]), node(3, &[])])), Some(2));
        assert_eq!(busiest(&status(vec![node(1, &[])])), None, "a cluster without leaders");
        assert_eq!(busiest(&Value::Null), None);
    }
}
