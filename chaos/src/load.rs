//! Runs a `nethical load` for each region beside the faults. Each writes a journal, and a row for
//! each answer.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tokio::process::Child;

use crate::fleet::Fleet;

/// Tenant of all actions.
pub const TENANT: &str = "load-test";
/// Time after the end of the load in which its last answers must come.
const LAST_ANSWERS: Duration = Duration::from_secs(90);

/// The running load of one region. Dropping it kills it.
pub struct Load {
    process: Child,
    length: Duration,
    log: PathBuf,
}

/// The load generator's own figures.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LoadFigures {
    /// Actions a second.
    pub achieved_rps: f64,
    /// Number of requests that left late because this machine was busy.
    pub sent_late: u64,
}

impl Load {
    /// Starts a region's share of the load. With several regions it asks the nearest node that
    /// answers, and else all nodes in turns. Different seeds give different actions.
    pub fn start(fleet: &Fleet, region: &str, seed: u64, length: Duration, directory: &Path) -> anyhow::Result<Self> {
        let plan = fleet.plan();
        let prefix = agent_prefix(region);
        let agents = plan.load.agents.div_ceil(plan.regions.names().len() as u64).to_string();
        let rps = plan.region_rps().to_string();
        let seconds = length.as_secs().to_string();
        let seed = seed.to_string();
        let mut command = fleet.binary().client(&fleet.servers(region));
        command.args(["load", "--rps", &rps, "--duration", &seconds, "--seed", &seed, "-o", "json"]);
        command.args(["--tenant", TENANT, "--agents", &agents, "--agent-prefix", &prefix]);
        command.args(plan.regions.are_several().then_some("--in-order"));
        command.arg("--journal").arg(journal(directory, region)).arg("--out").arg(rows(directory, region));
        let log = directory.join(format!("load-{region}.log"));
        let errors = File::create(&log).context("making the load's log")?;
        let process = command.stdout(Stdio::piped()).stderr(errors).process_group(0).spawn();
        Ok(Self { process: process.context("starting the load")?, length, log })
    }

    /// Waits for the end of the load.
    ///
    /// # Errors
    /// Fails if the load could not run. It is not a failure that clients were served badly.
    pub async fn finish(self) -> anyhow::Result<LoadFigures> {
        let output = tokio::time::timeout(self.length + LAST_ANSWERS, self.process.wait_with_output()).await;
        let output = output.context("the load does not end")??;
        serde_json::from_slice(&output.stdout).with_context(|| {
            let words = std::fs::read_to_string(&self.log).unwrap_or_default();
            format!("the load ended without a report ({}): {}", output.status, words.trim())
        })
    }
}

/// Returns the beginning of the names of a region's agents. No region's name has a dot, so it is
/// not the beginning of another region's.
pub fn agent_prefix(region: &str) -> String {
    format!("{region}.agent-")
}

/// Joins the journals of all regions into one file. Returns its path.
pub fn join_journals(directory: &Path, regions: &[&str]) -> std::io::Result<PathBuf> {
    let path = directory.join("journal");
    let mut joined = File::create(&path)?;
    for region in regions {
        std::io::copy(&mut File::open(journal(directory, region))?, &mut joined)?;
    }
    Ok(path)
}

fn journal(directory: &Path, region: &str) -> PathBuf {
    directory.join(format!("journal-{region}"))
}

/// Returns the path of a region's rows, one for each answer.
pub fn rows(directory: &Path, region: &str) -> PathBuf {
    directory.join(format!("answers-{region}.csv"))
}
