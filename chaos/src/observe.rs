//! Checks the cluster while a fault is active: `nethical status` must describe the fault correctly,
//! and every node that reports ready must serve all agents.
//!
//! Each fault names its [`Symptom`], from which the expected summary and advice follow. Plans
//! therefore contain no expectations of their own.
#![allow(clippy::disallowed_methods, reason = "real faults need real time and real files")]

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::admin_ops::action;
use crate::fleet::{COMMAND_WAIT, Fleet};

/// Time after the start of a fault by which all agents must be served again.
const FAILOVER_WAIT: Duration = Duration::from_secs(15);
/// Time in which a ready node must decide the actions of all test agents.
const DECISION_WAIT: Duration = Duration::from_secs(5);
/// How long `nethical status` may take to describe a fault correctly.
const STATUS_WAIT: Duration = Duration::from_secs(15);
/// A node that does not respond to `/readyz` within this time counts as not ready.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// Interval at which the status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of test agents. It is enough to reach each of 12 partitions with high probability.
const AGENTS: usize = 60;

/// The phrase by which a summary reports that all agents get decisions.
const GOVERNED: &str = "all agents are being governed";
/// The command that starts a node.
const START_NODE: &str = "nethical node --config";

/// How a fault must appear in `nethical status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Symptom {
    /// There is no fault. The cluster is healthy.
    Healthy,
    /// The affected nodes are not running. The summary counts them, and the advice is to start them.
    Down,
    /// The affected nodes run but cannot do their work. The cluster is not healthy and there is
    /// advice, which is not to start a node.
    Impaired,
    /// The fault need not make the cluster unhealthy. The advice, if any, is not to start a node.
    Tolerated,
}

impl Symptom {
    /// Checks the output of `nethical status` for a fault that affects `affected` nodes.
    pub fn check(self, status: &Value, affected: usize) -> anyhow::Result<()> {
        let summary = status["summary"].as_str().context("the status has no summary")?;
        let advice = status["next_command"].as_str();
        let is_healthy = status["condition"] == "healthy";
        let advises_start = advice.is_some_and(|advice| advice.contains(START_NODE));

        let is_expected = match self {
            Symptom::Healthy => is_healthy && !advises_start,
            Symptom::Down => !is_healthy && advises_start && summary.starts_with(&format!("{affected} of ")),
            Symptom::Impaired => !is_healthy && advice.is_some() && !advises_start,
            Symptom::Tolerated => !advises_start,
        };
        ensure!(
            is_expected && summary.to_lowercase().contains(GOVERNED),
            "expected the symptom {self:?}, but the summary is {summary:?} and the advice is {:?}",
            advice.unwrap_or_default()
        );
        Ok(())
    }
}

/// Waits for `lasts` while a fault affects the nodes `affected`, and records the result of
/// [`check`]. It returns later if the status is not yet correct by then.
pub async fn fault(fleet: &mut Fleet, symptom: Symptom, affected: &[u64], lasts: Duration) {
    let (result, ()) = tokio::join!(Box::pin(check(fleet, symptom, affected, lasts)), tokio::time::sleep(lasts));
    fleet.record_observation(result);
}

/// Checks a fault that has just begun. If it lasts long enough, this includes checking that all
/// agents are served after [`FAILOVER_WAIT`].
pub async fn check(fleet: &Fleet, symptom: Symptom, affected: &[u64], lasts: Duration) -> anyhow::Result<()> {
    let service = async {
        if lasts < FAILOVER_WAIT + DECISION_WAIT {
            return Ok(());
        }
        tokio::time::sleep(FAILOVER_WAIT).await;
        require_service(fleet).await
    };
    let (status, service) = tokio::join!(require_status(fleet, symptom, affected), service);
    service.and(status)
}

/// Waits up to [`STATUS_WAIT`] until the status of an unaffected node shows the symptom.
async fn require_status(fleet: &Fleet, symptom: Symptom, affected: &[u64]) -> anyhow::Result<()> {
    let via_node = fleet.ids().into_iter().find(|id| !affected.contains(id)).context("all nodes are affected")?;
    let begun = Instant::now();
    loop {
        let status = fleet.run_command(via_node, &["status"], COMMAND_WAIT).await;
        match status.and_then(|status| symptom.check(&status.value, affected.len())) {
            Err(_) if begun.elapsed() < STATUS_WAIT => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result.with_context(|| format!("status of node {via_node}")),
        }
    }
}

/// Fails unless some node is ready, and every ready node returns a decision for each test agent.
async fn require_service(fleet: &Fleet) -> anyhow::Result<()> {
    let file = fleet.home().with_file_name("test-agents.jsonl");
    let lines: Vec<String> = (0..AGENTS).map(|number| action(&format!("probe-{number}"), "find").to_string()).collect();
    std::fs::write(&file, lines.join("\n")).context("writing the actions of the test agents")?;
    let file = file.to_string_lossy();
    let batch = AGENTS.to_string();

    let mut ready = 0;
    for id in fleet.ids() {
        let probe = tokio::time::timeout(PROBE_WAIT, is_ready(fleet.http_address(id)?)).await;
        if !matches!(probe, Ok(Ok(true))) {
            continue;
        }
        ready += 1;

        let answer = fleet.run_command(id, &["submit", &file, "--batch", &batch], DECISION_WAIT).await;
        let answer = answer.with_context(|| format!("node {id} is ready but does not serve all agents"))?;
        let decided = answer.value["decided"].as_u64().unwrap_or(0);
        ensure!(
            decided == AGENTS as u64,
            "node {id} is ready but served {decided} of {AGENTS} agents: {}",
            answer.error
        );
    }
    ensure!(ready > 0, "no node is ready");
    Ok(())
}

/// Returns `true` if the HTTP listener at `address` responds to `/readyz` with status 200.
async fn is_ready(address: String) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(&address).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;

    let mut status_line = String::new();
    BufReader::new(stream).read_line(&mut status_line).await?;
    Ok(status_line.starts_with("HTTP/1.1 200"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Symptom::{Down, Healthy, Impaired, Tolerated};

    #[test]
    fn a_status_matches_only_the_symptoms_that_it_describes() {
        let start = Some("on host: nethical node --config CONFIG");
        let inspect = Some("curl 'http://host/readyz?verbose'");
        for (condition, summary, advice, expected) in [
            ("healthy", "All agents are being governed", None, vec![Healthy, Tolerated]),
            ("degraded", "1 of 3 nodes is unreachable: all agents are being governed", start, vec![Down]),
            ("degraded", "2 of 5 nodes are unreachable: all agents are being governed", start, vec![]),
            ("degraded", "All agents are being governed, but node 2 is not ready", inspect, vec![Impaired, Tolerated]),
            ("degraded", "All agents are being governed, but node 2 is not ready", None, vec![Tolerated]),
            ("unavailable", "No decisions can be made, so all agents must wait", inspect, vec![]),
        ] {
            let status = json!({ "condition": condition, "summary": summary, "next_command": advice });
            let symptoms = [Healthy, Down, Impaired, Tolerated].into_iter();
            let matching: Vec<_> = symptoms.filter(|symptom| symptom.check(&status, 1).is_ok()).collect();
            assert_eq!(matching, expected, "{status}");
        }
    }
}
