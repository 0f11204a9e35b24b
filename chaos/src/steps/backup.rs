//! Faults of the backup: its store is away, or a leader dies while it writes there.
#![allow(clippy::disallowed_methods, reason = "real faults need real time and real files")]

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::fleet::{COMMAND_WAIT, Fleet};
use crate::steps::{Effect, faults, files_in, leader, until};

/// The partition whose leader is killed. Every cluster has it.
const PARTITION: u64 = 2;
/// Maximum number of kills, because one may come too late.
const KILLS_MAX: u32 = 5;

/// Makes the store unreachable for this time.
pub async fn store_away(fleet: &mut Fleet, lasts: Duration) -> anyhow::Result<Effect> {
    // A file takes its place at once. Nodes would create a missing directory again.
    let store = fleet.store();
    let aside = fleet.store().with_extension("aside");
    let exchange = || renameat_with(CWD, &store, CWD, &aside, RenameFlags::EXCHANGE).context("moving the store");
    std::fs::write(&aside, "")?;
    exchange()?;
    tokio::time::sleep(lasts).await;
    let confirmed = fleet.require_backup().await;
    exchange()?;
    ensure!(confirmed.is_err(), "the backup was confirmed without its store");
    let begun = Instant::now();
    let seen = fleet.wait_for_backup().await.map_or_else(|why| format!("{why:#}"), |()| "it caught up".to_owned());
    let back_s = begun.elapsed().as_secs_f64();
    let told = format!("the backup failed without its store; {seen} {back_s:.1} s after the return");
    Ok(Effect { told, back_s: Some(back_s) })
}

/// Kills a leader after it has begun an object of the backup, and before it has written the head
/// that names it. Starts it again after this time.
pub async fn kill_writer(fleet: &mut Fleet, lasts: Duration) -> anyhow::Result<Effect> {
    let objects = fleet.store().join(format!("chaos/backup/{PARTITION:05}"));
    let state = objects.join("state");
    let heads = objects.join("heads");
    for _ in 0..KILLS_MAX {
        let asked = fleet.other_than(None)?;
        let status = fleet.run_command(asked, &["status"], COMMAND_WAIT).await?.value;
        let id = leader(&status, PARTITION).context("the partition has no leader")?;
        let before = files_in(&state);
        let has_begun = || files_in(&state).iter().any(|object| !before.contains(object));
        tokio::time::timeout(COMMAND_WAIT, until(has_begun)).await.ok().context("no backup was written")?;
        faults::kill_at_once(fleet, &[id]).await?;
        let is_hit = last_write(&state) > last_write(&heads);
        tokio::time::sleep(lasts).await;
        let effect =
            faults::start(fleet, &[id], format!("node {id} was killed between an object and its head")).await?;
        if is_hit {
            return Ok(effect);
        }
    }
    bail!("{KILLS_MAX} kills came after the head was written")
}

/// Returns the time of the last write in a directory of the store.
fn last_write(directory: &Path) -> Option<SystemTime> {
    files_in(directory).iter().filter_map(|object| object.metadata().ok()?.modified().ok()).max()
}
