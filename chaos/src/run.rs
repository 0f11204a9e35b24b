//! Runs a plan: bootstraps a cluster, puts load on it, disturbs it, and checks it.
#![allow(clippy::disallowed_methods, reason = "real faults need real time and real files")]

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

use crate::answers;
use crate::binary::Binary;
use crate::check::{self, Checked};
use crate::fleet::Fleet;
use crate::load::{self, Load};
use crate::plan::Plan;
use crate::report::Report;
use crate::steps::{Done, now_ms, perform};
use crate::verdict::{Findings, judge};

/// The options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The plan.
    pub plan: Plan,
    /// Length of the load; steps that would end later are left out.
    pub length: Duration,
    /// The `nethical` binary; `None` for the one beside this program.
    pub binary: Option<PathBuf>,
    /// True to keep the directory with the nodes' data, logs and the client's journal.
    pub keep: bool,
}

/// Runs a plan. Tells its progress on standard error. Stops everything once `interrupted` is ready.
///
/// # Errors
/// Fails if the run ends without a verdict. All processes have ended then.
pub async fn run(options: Options, interrupted: impl Future<Output = ()>) -> anyhow::Result<Report> {
    let binary = Binary::find(options.binary.as_deref())?;
    let mut directory = tempfile::Builder::new().prefix("nethical-chaos-").tempdir().context("making a directory")?;
    directory.disable_cleanup(options.keep);
    if options.keep {
        eprintln!("logs, data and the journal stay in {}", directory.path().display());
    }
    let (mut fleet, from_ms) = (Fleet::new(binary, directory.path()), now_ms());
    let found = tokio::select! {
        found = run_plan(&mut fleet, &options, directory.path()) => found,
        () = interrupted => Err(anyhow!("interrupted")),
    };
    fleet.stop().await;
    let mut findings = found?;
    findings.trail = check::trail(&fleet).await;
    let (verdict, reasons) = judge(&options.plan, &findings);
    Ok(Report { verdict, reasons, from_ms, length_s: options.length.as_secs(), plan: options.plan, findings })
}

/// Returns all findings that need a running cluster.
async fn run_plan(fleet: &mut Fleet, options: &Options, directory: &Path) -> anyhow::Result<Findings> {
    let Options { plan, length, .. } = options;
    eprintln!("{}: {}", plan.name, plan.about);
    fleet.bootstrap(plan).await?;
    check::set_quota(fleet).await.context("setting a limit")?;
    eprintln!("{} nodes are ready; {} actions a second for {} s", plan.nodes, plan.load.rps, length.as_secs());
    let load = Load::start(fleet, &plan.load, *length, directory)?;
    let (begun, mut steps) = (Instant::now(), Vec::new());
    for (at, step) in plan.schedule(*length) {
        tokio::time::sleep(at.saturating_sub(begun.elapsed())).await;
        let from_s = begun.elapsed().as_secs();
        let done = if begun.elapsed() < *length { perform(fleet, step).await } else { Done::missed(step) };
        let word = if done.took_effect { "done" } else { "NO EFFECT" };
        eprintln!("{from_s:>5} s  {}: {word}: {}", done.deed.as_str(), done.told);
        steps.push(done);
    }
    let mut recovery = check::recovery(fleet).await;
    let load = load.finish().await?;
    // A node may have failed since, or there was no step before.
    let later = check::recovery(fleet).await;
    if later.seconds.is_none() {
        recovery = later;
    }
    let rows = File::open(load::rows(directory)).context("opening the answers")?;
    let answers = answers::read(BufReader::new(rows), &steps)?;
    let journal = check::journal(fleet, &load::journal(directory)).await;
    let quota = check::quota(fleet, &journal).await;
    Ok(Findings { steps, recovery, answers, load, journal, quota, trail: Checked::default() })
}
