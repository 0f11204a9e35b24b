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
use crate::process::{set_writes_failing, wait_until_suspended};
use crate::relay::Relay;
use crate::steps::Effect;

/// How long to wait for a signal to take effect.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a node to shut down gracefully.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// A shorter freeze may end before the other nodes notice it, so the status is not checked.
const SHORT_FREEZE: Duration = Duration::from_secs(5);

/// Kills the nodes simultaneously, and restarts them after `duration`.
pub async fn kill_and_restart(fleet: &mut Fleet, ids: &[u64], duration: Duration) -> anyhow::Result<Effect> {
    kill_at_once(fleet, ids).await?;
    observe::during_fault(fleet, Symptom::Down, ids, duration).await;
    let description = format!("killed {} with SIGKILL", format_nodes(ids));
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
    let status = fleet.process(id)?.wait_timeout(SIGNAL_TIMEOUT).await.context("the node survived SIGKILL")?;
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

/// Waits until nodes that have just been started or resumed are ready. The outcome is appended to
/// `description`.
pub async fn wait_for_restart(fleet: &mut Fleet, ids: &[u64], description: String) -> Effect {
    match fleet.wait_for_restart(ids).await {
        Ok(recovery_s) => Effect {
            details: format!("{description}; ready again after {recovery_s:.1} s"),
            recovery_s: Some(recovery_s),
        },
        Err(error) => Effect::without_recovery(format!("{description}; did not become ready: {error}")),
    }
}

fn format_nodes(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    if ids.len() == 1 { format!("node {}", ids[0]) } else { format!("nodes {}", ids.join(", ")) }
}

/// Stops all nodes and restarts them on a different IP address, without changing any of their
/// files.
pub async fn new_addresses(fleet: &mut Fleet) -> anyhow::Result<Effect> {
    let ids = fleet.ids();
    let former = fleet.ip_address();
    for id in &ids {
        fleet.process(*id)?.signal(Signal::TERM)?;
    }
    for id in &ids {
        let exit_status = fleet.process(*id)?.wait_timeout(STOP_TIMEOUT).await;
        ensure!(
            exit_status.is_some_and(|status| status.success()),
            "node {id} did not shut down cleanly: {exit_status:?}"
        );
    }
    fleet.change_ip_address()?;
    let description = format!("all nodes changed their address from {former} to {}", fleet.ip_address());
    start(fleet, &ids, description).await
}

/// Suspends a node with SIGSTOP, resumes it after `duration`, and waits until it is ready.
///
/// After a long suspension, the node rejects requests until it has contacted the control group again.
pub async fn freeze(fleet: &mut Fleet, id: u64, duration: Duration) -> anyhow::Result<Effect> {
    let process = fleet.process(id)?;
    process.signal(Signal::STOP)?;
    let was_frozen = wait_until_suspended(process, SIGNAL_TIMEOUT).await;
    if duration < SHORT_FREEZE {
        tokio::time::sleep(duration).await;
    } else {
        observe::during_fault(fleet, Symptom::Down, &[id], duration).await;
    }
    fleet.process(id)?.signal(Signal::CONT)?;
    ensure!(was_frozen, "the process kept running after SIGSTOP");
    let description = format!("node {id} was suspended for {} s", duration.as_secs());
    Ok(wait_for_restart(fleet, &[id], description).await)
}

/// Makes a node's file writes fail. The node is expected to exit because of the write errors before
/// `duration` has elapsed. It is restarted at the end of that period.
pub async fn fill_disk(fleet: &mut Fleet, id: u64, duration: Duration) -> anyhow::Result<Effect> {
    let process = fleet.process(id)?;
    set_writes_failing(process, true)?;
    let started_at = Instant::now();
    let Some(status) = process.wait_timeout(duration).await else {
        set_writes_failing(process, false)?;
        bail!("node {id} attempted no write for {} s, or did not notice that its writes failed", duration.as_secs());
    };
    let exited_after_s = started_at.elapsed().as_secs_f64();
    observe::during_fault(fleet, Symptom::Down, &[id], duration.saturating_sub(started_at.elapsed())).await;
    start(fleet, &[id], format!("node {id} could not write and exited after {exited_after_s:.1} s ({status})")).await
}

/// Returns the relay in front of a node.
pub fn relay(fleet: &mut Fleet, id: u64) -> anyhow::Result<&Relay> {
    fleet.member(id)?.relay.as_ref().with_context(|| {
        format!("node {id} has no relay to inject network faults, because it joined after the run started")
    })
}

/// Returns the number of datagrams that a node's relay has dropped because of a cut.
pub fn dropped_count(fleet: &mut Fleet, id: u64) -> anyhow::Result<u64> {
    Ok(relay(fleet, id)?.counts().borrow().iter().map(|count| count.cut).sum())
}

/// Returns the number of datagrams that a node's relay has forwarded.
fn forwarded_count(fleet: &mut Fleet, id: u64) -> anyhow::Result<u64> {
    Ok(relay(fleet, id)?.counts().borrow().iter().map(|count| count.forwarded).sum())
}

/// Drops all datagrams that pass through a node's relay in one direction, for `duration`.
pub async fn cut(fleet: &mut Fleet, id: u64, step: &Step, duration: Duration) -> anyhow::Result<String> {
    let direction = step.direction.context("cut requires `direction`")?;
    let before = dropped_count(fleet, id)?;

    relay(fleet, id)?.cut(direction);
    observe::during_fault(fleet, Symptom::Isolated, &[id], duration).await;
    relay(fleet, id)?.heal(direction);

    match dropped_count(fleet, id)? - before {
        0 => bail!("no datagrams were sent in the direction that was cut"),
        datagrams => Ok(format!("{datagrams} datagrams were dropped in direction {}", direction.as_str())),
    }
}

/// Delays all datagrams that pass through a node's relay, for `duration`.
pub async fn slow(fleet: &mut Fleet, id: u64, step: &Step, duration: Duration) -> anyhow::Result<String> {
    let delay_ms = step.delay_ms.context("slow requires `delay_ms`")?;
    relay(fleet, id)?.set_delay(Duration::from_millis(delay_ms));
    let before = forwarded_count(fleet, id)?;

    observe::during_fault(fleet, Symptom::Tolerated, &[id], duration).await;
    let datagrams = forwarded_count(fleet, id)? - before;
    relay(fleet, id)?.set_delay(Duration::ZERO);

    ensure!(datagrams > 0, "no datagrams passed through the relay");
    Ok(format!("{datagrams} datagrams were delayed by {delay_ms} ms"))
}
