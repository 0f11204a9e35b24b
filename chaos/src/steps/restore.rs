//! Deletes all disks under load, and restores the cluster as docs/operations/disaster-recovery.md says.
#![allow(clippy::disallowed_methods, reason = "real faults need real time and real files")]

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::fleet::{Fleet, READY_WAIT};
use crate::gaps::{Restore, RestoreReport};
use crate::orders::AdminOps;
use crate::steps::{Effect, faults, files_in, now_ms, until};

/// The report in a restored cluster's directory.
const REPORT: &str = "restore-report.json";

/// The phases of `init --restore` in which it is killed. Each is known by its first file.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Replay,
    Objects,
    Directories,
}

/// Has all orders confirmed as backed up, lets the load run for this time, deletes all disks, and
/// restores the cluster. With `kills`, the restore and the new nodes are killed on the way.
pub async fn restore(fleet: &mut Fleet, orders: &mut AdminOps, lasts: Duration, kills: bool) -> anyhow::Result<Effect> {
    let approval = orders.give_each(fleet.listeners()).await?;
    fleet.wait_for_backup().await?;
    // No orders meanwhile: each would start a backup, and shorten the gaps.
    tokio::time::sleep(lasts).await;
    // The backup has this approval as open.
    orders.use_approval(approval).await;
    let ids = fleet.ids();
    let disaster_ms = now_ms();
    let begun = Instant::now();
    faults::kill_at_once(fleet, &ids).await?;
    for id in &ids {
        std::fs::remove_dir_all(fleet.data(*id)).context("deleting a disk")?;
    }
    let note = |fleet: &mut Fleet, report: RestoreReport| {
        // Only the last report of an era counts: the others were killed before they began it.
        fleet.restores.retain(|earlier| earlier.report.era != report.era);
        fleet.restores.push(Restore { disaster_ms, first_verdict_s: None, report });
    };
    let home = fleet.next_home();
    let mut killed = 0;
    for phase in [Phase::Replay, Phase::Objects, Phase::Directories].into_iter().filter(|_| kills) {
        killed += u32::from(kill_in(fleet, phase).await?);
        report(&home).into_iter().for_each(|report| note(fleet, report));
        std::fs::remove_dir_all(&home).context("removing the directory of a killed restore")?;
    }
    let output = tokio::time::timeout(READY_WAIT, fleet.restore_command().output()).await;
    let output = output.context("the restore does not end")??;
    ensure!(output.status.success(), "the restore failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    note(fleet, report(&home)?);
    fleet.use_next_home()?;
    if kills {
        kill_while_loading(fleet, &ids).await?;
    }
    let mut description = "all disks were deleted and restored".to_owned();
    if kills {
        description += &format!("; {killed} restores were killed, and each node while it loaded");
    }
    let effect = faults::start(fleet, &ids, description).await?;
    fleet.change_rules(ids[0], &["hold", "lift", "--all"]).await.context("lifting the hold")?;
    orders.wait_until_allowed().await?;
    let first_verdict_s = begun.elapsed().as_secs_f64();
    fleet.restores.last_mut().context("there is no report")?.first_verdict_s = Some(first_verdict_s);
    Ok(Effect { told: format!("{}; first verdict after {first_verdict_s:.1} s", effect.told), ..effect })
}

/// Starts a restore, and kills it in a phase. Returns false if it was complete before.
async fn kill_in(fleet: &Fleet, phase: Phase) -> anyhow::Result<bool> {
    let home = fleet.next_home();
    let state = fleet.store().join("chaos/backup/00002/state");
    let before = files_in(&state);
    let has_begun = || match phase {
        Phase::Replay => home.exists(),
        Phase::Objects => files_in(&state).iter().any(|object| !before.contains(object)),
        Phase::Directories => home.join("node-1").exists(),
    };
    let mut restore = fleet.restore_command().stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    tokio::select! {
        () = until(has_begun) => restore.start_kill()?,
        _ = tokio::time::timeout(READY_WAIT, restore.wait()) => {}
    }
    let output = tokio::time::timeout(READY_WAIT, restore.wait_with_output()).await;
    let output = output.with_context(|| format!("the restore does not reach {phase:?}"))??;
    let words = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code().is_none_or(|code| code == 0), "the restore failed: {}", words.trim());
    Ok(output.status.code().is_none())
}

/// Starts the restored nodes, and kills all of them whenever another one has begun to load an audit
/// log. None of them loads while one is down.
async fn kill_while_loading(fleet: &mut Fleet, ids: &[u64]) -> anyhow::Result<()> {
    let mut empty = ids.to_vec();
    while !empty.is_empty() {
        for id in ids {
            fleet.start(*id)?;
        }
        let has_begun = |fleet: &Fleet, id: &u64| !files_in(&fleet.data(*id).join("audit")).is_empty();
        let any = until(|| empty.iter().any(|id| has_begun(fleet, id)));
        tokio::time::timeout(READY_WAIT, any).await.ok().with_context(|| format!("nodes {empty:?} load nothing"))?;
        faults::kill_at_once(fleet, ids).await?;
        empty.retain(|id| !has_begun(fleet, id));
    }
    Ok(())
}

fn report(home: &Path) -> anyhow::Result<RestoreReport> {
    serde_json::from_slice(&std::fs::read(home.join(REPORT))?).context("reading the report of the restore")
}
