//! Planned changes of a cluster's members, by the commands that operators use.
#![allow(clippy::disallowed_methods, reason = "waits for real processes")]

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::Signal;
use serde_json::Value;

use crate::fleet::{COMMAND_WAIT, Fleet};
use crate::steps::timed_kill::TimedKill;
use crate::steps::{Effect, faults};

/// Time limit for a join or leave to move all replicas.
const MOVE_WAIT: Duration = Duration::from_secs(300);
/// Time in which a refused drain is tried again: another node may have come back just now.
const DRAIN_WAIT: Duration = Duration::from_secs(60);
/// Time limit for a node to end after it has left, or was asked to.
const END_WAIT: Duration = Duration::from_secs(30);
/// Interval between two looks at the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The same while a kill waits for a step of a move. Steps are short.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Exit code of a node that has left.
const LEFT: i32 = 3;

/// Lets a new node join, and waits until it has its share of the groups.
pub async fn join(fleet: &mut Fleet, timed_kill: Option<TimedKill>) -> anyhow::Result<Effect> {
    let begun = Instant::now();
    let id = fleet.join(None).await?;
    let replicas = |found: &Value| member(found, id)["replicas"].as_u64().unwrap_or(0);
    let is_done = |found: &Value| member(found, id)["state"] == "up" && replicas(found) > 0 && is_settled(found);
    let (found, timed_kill) = follow(fleet, id, timed_kill, is_done).await?;
    let replicas = replicas(&found);
    let took_s = begun.elapsed().as_secs();
    with_kill(timed_kill, format!("node {id} joined and has {replicas} replicas after {took_s} s"))
}

/// Looks at the cluster until a change of its members is complete. Returns the last look.
async fn follow(
    fleet: &mut Fleet,
    id: u64,
    mut timed_kill: Option<TimedKill>,
    is_done: impl Fn(&Value) -> bool,
) -> anyhow::Result<(Value, Option<TimedKill>)> {
    let begun = Instant::now();
    loop {
        let asked = fleet.other_than(Some(id))?;
        let found = fleet
            .run_command(asked, &["node", "list"], COMMAND_WAIT)
            .await
            .map(|answer| answer.value)
            .unwrap_or_default();
        if let Some(timed_kill) = &mut timed_kill {
            timed_kill.poll(fleet, asked, &found).await?;
        }
        if is_done(&found) && !timed_kill.as_ref().is_some_and(TimedKill::is_open) {
            return Ok((found, timed_kill));
        }
        ensure!(
            begun.elapsed() < MOVE_WAIT,
            "node {id}: partitions are still on their way after {} s",
            MOVE_WAIT.as_secs()
        );
        let is_aiming = timed_kill.as_ref().is_some_and(TimedKill::is_aiming);
        tokio::time::sleep(if is_aiming { FAST_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// Returns the effect with what was seen of a node that was killed meanwhile.
fn with_kill(timed_kill: Option<TimedKill>, description: String) -> anyhow::Result<Effect> {
    let Some(timed_kill) = timed_kill else { return Ok(Effect::of(description)) };
    let (seen, back_s) = timed_kill.outcome().context("the move ended before a node was killed")?;
    Ok(Effect { told: format!("{description}; {seen}"), back_s: Some(back_s) })
}

/// Returns a member in the output of `node list`; `null` if it is not there.
fn member(found: &Value, id: u64) -> &Value {
    let members = found["members"].as_array().into_iter().flatten();
    members.into_iter().find(|member| member["node"] == id).unwrap_or(&Value::Null)
}

/// Returns true if no group is on its way to another node.
pub fn is_settled(found: &Value) -> bool {
    found["moves"].as_array().is_some_and(Vec::is_empty)
}

/// Lets a node leave for ever.
pub async fn leave(fleet: &mut Fleet, id: u64, timed_kill: Option<TimedKill>) -> anyhow::Result<Effect> {
    remove(fleet, id, &["node", "leave", &id.to_string()], timed_kill).await
}

/// Lets a new node join in the zone of an old one, and take its replicas.
pub async fn replace(fleet: &mut Fleet, id: u64, timed_kill: Option<TimedKill>) -> anyhow::Result<Effect> {
    let new = fleet.join(Some(id)).await?;
    follow(fleet, new, None, |found| member(found, new)["state"] == "up").await?;
    let effect =
        remove(fleet, id, &["node", "replace", &id.to_string(), "--with", &new.to_string()], timed_kill).await?;
    Ok(Effect { told: format!("node {new} joined; {}", effect.told), ..effect })
}

/// Gives an order that ends a node's membership, and waits for the end of its process.
async fn remove(fleet: &mut Fleet, id: u64, order: &[&str], timed_kill: Option<TimedKill>) -> anyhow::Result<Effect> {
    let begun = Instant::now();
    let asked = fleet.other_than(Some(id))?;
    fleet.run_command(asked, order, COMMAND_WAIT).await?.into_json()?;
    let (_, timed_kill) = follow(fleet, id, timed_kill, |found| member(found, id)["state"] == "left").await?;
    let end = fleet.process(id)?.wait_timeout(END_WAIT).await;
    let code = end.and_then(|status| status.code());
    ensure!(code == Some(LEFT), "node {id} has left, and its process ended with {code:?} instead of {LEFT}");
    fleet.remove(id);
    with_kill(timed_kill, format!("node {id} left after {} s, and its process ended", begun.elapsed().as_secs()))
}

/// Drains a node, restarts it and undrains it, as in an upgrade.
pub async fn restart(fleet: &mut Fleet, id: u64) -> anyhow::Result<Effect> {
    let begun = Instant::now();
    let asked = fleet.other_than(Some(id))?;
    let node = id.to_string();
    loop {
        let drained =
            fleet.run_command(asked, &["node", "drain", &node, "--wait=1m"], COMMAND_WAIT + DRAIN_WAIT).await?;
        match drained.code {
            0 => break,
            3 if begun.elapsed() < DRAIN_WAIT => tokio::time::sleep(POLL_INTERVAL).await,
            _ => bail!("node {id} cannot be drained: {}", drained.why),
        }
    }
    let process = fleet.process(id)?;
    process.signal(Signal::TERM)?;
    let end = process.wait_timeout(END_WAIT).await;
    // A node that has crashed stays down, so that the last check finds it.
    ensure!(end.is_some_and(|status| status.success()), "node {id} did not stop in order: {end:?}");
    fleet.start(id)?;
    let effect = faults::wait_for_restart(fleet, &[id], format!("node {id} was drained and stopped")).await;
    fleet.run_command(asked, &["node", "undrain", &node], COMMAND_WAIT).await?.into_json().context("undraining")?;
    Ok(effect)
}
