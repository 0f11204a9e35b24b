//! Runs `nethical load` beside the faults. It writes the client's journal, and a row for each
//! answer.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tokio::process::Child;

use crate::fleet::Fleet;
use crate::plan::Rate;

/// Tenant of all actions.
pub const TENANT: &str = "load-test";
/// Time after the end of the load in which its last answers must come.
const LAST_ANSWERS: Duration = Duration::from_secs(90);

/// A running load. Dropping it kills it.
pub struct Load {
    process: Child,
    length: Duration,
    directory: PathBuf,
}

/// The load generator's own figures.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Achieved {
    /// Actions a second.
    pub achieved_rps: f64,
    /// Number of requests that left late because this machine was busy.
    pub sent_late: u64,
}

impl Load {
    /// Starts the load on all nodes.
    pub fn start(fleet: &Fleet, rate: &Rate, length: Duration, directory: &Path) -> anyhow::Result<Self> {
        let (rps, agents, seconds) = (rate.rps.to_string(), rate.agents.to_string(), length.as_secs().to_string());
        let mut command = fleet.binary().client(&fleet.servers());
        command.args(["load", "--rps", &rps, "--agents", &agents, "--duration", &seconds, "-o", "json"]);
        command.args(["--tenant", TENANT, "--journal"]).arg(journal(directory)).arg("--output").arg(rows(directory));
        let errors = std::fs::File::create(directory.join("load.log")).context("making the load's log")?;
        let process = command.stdout(Stdio::piped()).stderr(errors).process_group(0).spawn();
        Ok(Self { process: process.context("starting the load")?, length, directory: directory.to_owned() })
    }

    /// Waits for the end of the load.
    ///
    /// # Errors
    /// Fails if the load could not run. It is not a failure that clients were served badly.
    pub async fn finish(self) -> anyhow::Result<Achieved> {
        let output = tokio::time::timeout(self.length + LAST_ANSWERS, self.process.wait_with_output()).await;
        let output = output.context("the load does not end")??;
        serde_json::from_slice(&output.stdout).with_context(|| {
            let words = std::fs::read_to_string(self.directory.join("load.log")).unwrap_or_default();
            format!("the load ended without a report ({}): {}", output.status, words.trim())
        })
    }
}

/// Returns the path of the client's journal.
pub fn journal(directory: &Path) -> PathBuf {
    directory.join("journal")
}

/// Returns the path of the rows, one for each answer.
pub fn rows(directory: &Path) -> PathBuf {
    directory.join("answers.csv")
}
