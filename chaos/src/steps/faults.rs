//! Faults of processes, disks and links. Each of them ends here, also if it had no effect.
#![allow(clippy::disallowed_methods, reason = "real faults need real time")]

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::Signal;

use crate::fleet::Fleet;
use crate::plan::Step;
use crate::process::{is_frozen, refuse_writes};
use crate::relay::Relay;
use crate::steps::Effect;

/// Time limit for a signal to take effect.
const SIGNAL_WAIT: Duration = Duration::from_secs(10);
/// Time limit for a node to stop in order.
const STOP_WAIT: Duration = Duration::from_secs(30);

/// Kills nodes at once, and starts them again after this time.
pub async fn kill(fleet: &mut Fleet, ids: &[u64], lasts: Duration) -> anyhow::Result<Effect> {
    kill_at_once(fleet, ids).await?;
    tokio::time::sleep(lasts).await;
    let description = format!("{} ended by signal 9", named(ids));
    start(fleet, ids, description).await
}

/// Kills nodes at once, and waits for their end.
pub async fn kill_at_once(fleet: &mut Fleet, ids: &[u64]) -> anyhow::Result<()> {
    for id in ids {
        fleet.process(*id)?.signal(Signal::KILL)?;
    }
    for id in ids {
        wait_for_exit(fleet, *id).await?;
    }
    Ok(())
}

/// Waits for the end of a process that was killed.
pub async fn wait_for_exit(fleet: &mut Fleet, id: u64) -> anyhow::Result<()> {
    let status = fleet.process(id)?.wait_timeout(SIGNAL_WAIT).await.context("the process still runs")?;
    // A node that had crashed before stays down, so that the last check finds it.
    ensure!(status.signal() == Some(Signal::KILL.as_raw()), "node {id} had ended by itself: {status}");
    Ok(())
}

/// Starts nodes, and waits until they are ready. Adds this to what was seen.
pub async fn start(fleet: &mut Fleet, ids: &[u64], description: String) -> anyhow::Result<Effect> {
    for id in ids {
        fleet.start(*id)?;
    }
    Ok(wait_for_restart(fleet, ids, description).await)
}

/// Waits until nodes that were started just now are ready. Adds this to what was seen.
pub async fn wait_for_restart(fleet: &mut Fleet, ids: &[u64], description: String) -> Effect {
    match fleet.wait_for_restart(ids).await {
        Ok(back_s) => {
            Effect { told: format!("{description}, ready {back_s:.1} s after the start"), back_s: Some(back_s) }
        }
        Err(why) => Effect::of(format!("{description}, not ready again: {why}")),
    }
}

fn named(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    if ids.len() == 1 { format!("node {}", ids[0]) } else { format!("nodes {}", ids.join(", ")) }
}

/// Stops all nodes, and starts them under another address. Nobody changes a file of theirs.
pub async fn new_addresses(fleet: &mut Fleet) -> anyhow::Result<Effect> {
    let ids = fleet.ids();
    let former = fleet.address();
    for id in &ids {
        fleet.process(*id)?.signal(Signal::TERM)?;
    }
    for id in &ids {
        let end = fleet.process(*id)?.wait_timeout(STOP_WAIT).await;
        ensure!(end.is_some_and(|status| status.success()), "node {id} did not stop in order: {end:?}");
    }
    fleet.move_all()?;
    let description = format!("all nodes moved from {former} to {}", fleet.address());
    start(fleet, &ids, description).await
}

/// Stops a process, and lets it continue after this time.
pub async fn freeze(fleet: &mut Fleet, id: u64, lasts: Duration) -> anyhow::Result<String> {
    let process = fleet.process(id)?;
    process.signal(Signal::STOP)?;
    let was_frozen = is_frozen(process, SIGNAL_WAIT).await;
    tokio::time::sleep(lasts).await;
    process.signal(Signal::CONT)?;
    ensure!(was_frozen, "the process went on");
    Ok(format!("node {id} stood still for {} s", lasts.as_secs()))
}

/// Lets the writes of a node fail for this time.
pub async fn fill_disk(fleet: &mut Fleet, id: u64, lasts: Duration) -> anyhow::Result<Effect> {
    let process = fleet.process(id)?;
    refuse_writes(process, true)?;
    let begun = Instant::now();
    let Some(status) = process.wait_timeout(lasts).await else {
        refuse_writes(process, false)?;
        bail!("node {id} wrote nothing for {} s, or did not notice that it could not", lasts.as_secs());
    };
    let ended_s = begun.elapsed().as_secs_f64();
    tokio::time::sleep(lasts.saturating_sub(begun.elapsed())).await;
    start(fleet, &[id], format!("node {id} could not write and ended after {ended_s:.1} s ({status})")).await
}

/// Returns the relay in front of a node.
pub fn relay(fleet: &mut Fleet, id: u64) -> anyhow::Result<&Relay> {
    fleet.member(id)?.relay.as_ref().with_context(|| format!("node {id} has no relay, because it joined later"))
}

/// Drops what passes the relay one way.
pub async fn cut(relay: &Relay, step: &Step, lasts: Duration) -> anyhow::Result<String> {
    let way = step.way.context("a cut needs a way")?;
    let dropped = || relay.counts().borrow()[way as usize].cut;
    let before = dropped();
    relay.cut(way);
    tokio::time::sleep(lasts).await;
    relay.heal(way);
    match dropped() - before {
        0 => bail!("nothing was sent that way"),
        datagrams => Ok(format!("{datagrams} datagrams were dropped {}", way.as_str())),
    }
}

/// Delays what passes the relay.
pub async fn slow(relay: &Relay, step: &Step, lasts: Duration) -> anyhow::Result<String> {
    let delay_ms = step.delay_ms.context("a slow link needs a delay")?;
    let passed = || relay.counts().borrow().iter().map(|count| count.passed).sum::<u64>();
    relay.slow(Duration::from_millis(delay_ms));
    let before = passed();
    tokio::time::sleep(lasts).await;
    let datagrams = passed() - before;
    relay.slow(Duration::ZERO);
    ensure!(datagrams > 0, "nothing was sent");
    Ok(format!("{datagrams} datagrams came {delay_ms} ms later"))
}
