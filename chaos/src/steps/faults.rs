//! Process, disk and network faults. Each step removes its fault before it returns, even if the
//! fault had no effect.
#![allow(clippy::disallowed_methods, reason = "real faults need real time")]

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::Signal;

use crate::fleet::Fleet;
use crate::observe::{self, Symptom};
use crate::plan::Step;
use crate::process::{is_frozen, refuse_writes};
use crate::relay::Relay;
use crate::steps::Effect;

/// How long to wait for a signal to take effect.
const SIGNAL_WAIT: Duration = Duration::from_secs(10);
/// How long to wait for a node to shut down gracefully.
const STOP_WAIT: Duration = Duration::from_secs(30);
/// A shorter freeze may end before the other nodes notice it, so the status is not checked.
const SHORT_FREEZE: Duration = Duration::from_secs(5);

/// Kills the nodes simultaneously, and restarts them after `lasts`.
pub async fn kill(fleet: &mut Fleet, ids: &[u64], lasts: Duration) -> anyhow::Result<Effect> {
    kill_at_once(fleet, ids).await?;
    observe::fault(fleet, Symptom::Down, ids, lasts).await;
    let description = format!("killed {} with SIGKILL", named(ids));
    start(fleet, ids, description).await
}

/// Kills the nodes simultaneously, and waits for them to exit.
pub async fn kill_at_once(fleet: &mut Fleet, ids: &[u64]) -> anyhow::Result<()> {
    for id in ids {
        fleet.process(*id)?.signal(Signal::KILL)?;
    }
    for id in ids {
        wait_for_exit(fleet, *id).await?;
    }
    Ok(())
}

/// Waits for a killed node to exit. Fails if the node exited for any reason other than SIGKILL.
pub async fn wait_for_exit(fleet: &mut Fleet, id: u64) -> anyhow::Result<()> {
    let status = fleet.process(id)?.wait_timeout(SIGNAL_WAIT).await.context("the node survived SIGKILL")?;
    // If the node had already crashed, fail the step and leave the node down. The final health
    // check then detects the crash.
    ensure!(status.signal() == Some(Signal::KILL.as_raw()), "node {id} had already exited: {status}");
    Ok(())
}

/// Starts the nodes and waits until they are ready. The outcome is appended to `description`.
pub async fn start(fleet: &mut Fleet, ids: &[u64], description: String) -> anyhow::Result<Effect> {
    for id in ids {
        fleet.start(*id)?;
    }
    Ok(wait_for_restart(fleet, ids, description).await)
}

/// Waits until nodes that have just been started are ready. The outcome is appended to
/// `description`.
pub async fn wait_for_restart(fleet: &mut Fleet, ids: &[u64], description: String) -> Effect {
    match fleet.wait_for_restart(ids).await {
        Ok(recovery_s) => Effect {
            details: format!("{description}; ready again after {recovery_s:.1} s"),
            recovery_s: Some(recovery_s),
        },
        Err(error) => Effect::of(format!("{description}; did not become ready: {error}")),
    }
}

fn named(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    if ids.len() == 1 { format!("node {}", ids[0]) } else { format!("nodes {}", ids.join(", ")) }
}

/// Stops all nodes and restarts them on a different IP address, without changing any of their
/// files.
pub async fn new_addresses(fleet: &mut Fleet) -> anyhow::Result<Effect> {
    let ids = fleet.ids();
    let former = fleet.address();
    for id in &ids {
        fleet.process(*id)?.signal(Signal::TERM)?;
    }
    for id in &ids {
        let end = fleet.process(*id)?.wait_timeout(STOP_WAIT).await;
        ensure!(end.is_some_and(|status| status.success()), "node {id} did not shut down cleanly: {end:?}");
    }
    fleet.move_all()?;
    let description = format!("all nodes changed their address from {former} to {}", fleet.address());
    start(fleet, &ids, description).await
}

/// Suspends a node with SIGSTOP, and resumes it after `lasts`.
pub async fn freeze(fleet: &mut Fleet, id: u64, lasts: Duration) -> anyhow::Result<String> {
    let process = fleet.process(id)?;
    process.signal(Signal::STOP)?;
    let was_frozen = is_frozen(process, SIGNAL_WAIT).await;
    if lasts < SHORT_FREEZE {
        tokio::time::sleep(lasts).await;
    } else {
        observe::fault(fleet, Symptom::Down, &[id], lasts).await;
    }
    fleet.process(id)?.signal(Signal::CONT)?;
    ensure!(was_frozen, "the process kept running after SIGSTOP");
    Ok(format!("node {id} was suspended for {} s", lasts.as_secs()))
}

/// Makes a node's file writes fail. The node is expected to exit because of the write errors before
/// `lasts` has elapsed. It is restarted at the end of that period.
pub async fn fill_disk(fleet: &mut Fleet, id: u64, lasts: Duration) -> anyhow::Result<Effect> {
    let process = fleet.process(id)?;
    refuse_writes(process, true)?;
    let begun = Instant::now();
    let Some(status) = process.wait_timeout(lasts).await else {
        refuse_writes(process, false)?;
        bail!("node {id} attempted no write for {} s, or did not notice that its writes failed", lasts.as_secs());
    };
    let ended_s = begun.elapsed().as_secs_f64();
    observe::fault(fleet, Symptom::Down, &[id], lasts.saturating_sub(begun.elapsed())).await;
    start(fleet, &[id], format!("node {id} could not write and exited after {ended_s:.1} s ({status})")).await
}

/// Returns the relay in front of a node.
pub fn relay(fleet: &mut Fleet, id: u64) -> anyhow::Result<&Relay> {
    fleet.member(id)?.relay.as_ref().with_context(|| {
        format!("node {id} has no relay to inject network faults, because it joined after the run started")
    })
}

/// Returns the number of datagrams that a node's relay has dropped because of a cut.
pub fn dropped(fleet: &mut Fleet, id: u64) -> anyhow::Result<u64> {
    Ok(relay(fleet, id)?.counts().borrow().iter().map(|count| count.cut).sum())
}

/// Returns the number of datagrams that a node's relay has forwarded.
fn passed(fleet: &mut Fleet, id: u64) -> anyhow::Result<u64> {
    Ok(relay(fleet, id)?.counts().borrow().iter().map(|count| count.passed).sum())
}

/// Drops all datagrams that pass through a node's relay in one direction, for the duration `lasts`.
pub async fn cut(fleet: &mut Fleet, id: u64, step: &Step, lasts: Duration) -> anyhow::Result<String> {
    let direction = step.direction.context("cut requires `direction`")?;
    let before = dropped(fleet, id)?;

    relay(fleet, id)?.cut(direction);
    observe::fault(fleet, Symptom::Isolated, &[id], lasts).await;
    relay(fleet, id)?.heal(direction);

    match dropped(fleet, id)? - before {
        0 => bail!("no datagrams were sent in the direction that was cut"),
        datagrams => Ok(format!("{datagrams} datagrams were dropped in direction {}", direction.as_str())),
    }
}

/// Delays all datagrams that pass through a node's relay, for the duration `lasts`.
pub async fn slow(fleet: &mut Fleet, id: u64, step: &Step, lasts: Duration) -> anyhow::Result<String> {
    let delay_ms = step.delay_ms.context("slow requires `delay_ms`")?;
    relay(fleet, id)?.slow(Duration::from_millis(delay_ms));
    let before = passed(fleet, id)?;

    observe::fault(fleet, Symptom::Tolerated, &[id], lasts).await;
    let datagrams = passed(fleet, id)? - before;
    relay(fleet, id)?.slow(Duration::ZERO);

    ensure!(datagrams > 0, "no datagrams passed through the relay");
    Ok(format!("{datagrams} datagrams were delayed by {delay_ms} ms"))
}
