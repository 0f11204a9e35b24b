//! `nethical audit fsck`: finds corrupt or missing segments (the files that store audit records)
//! and repairs them from other replicas.
//!
//! Running nodes scan their own segments, so this command only starts the scan and waits for it to
//! finish. For stopped nodes, the command reads the data directories itself (see [`files`]).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use nethical_protocol::api::{BeginFsck, FsckList, FsckNode, GetFsck};

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::AdminClient;
use crate::output::{self, Exit, Format, exit_error};
use crate::time_args;

mod files;

/// Interval for polling the progress of a scan.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The description and examples at the end of `nethical audit fsck --help`.
pub const EXAMPLES: &str = "An audit log is stored in files called segments. This command makes every node scan its \
    segments for corruption, and waits for the scan to finish. Nodes also scan automatically every six \
    hours. A node repairs a corrupt segment from another node's copy.\n\n\
    With --data, checks the files of stopped nodes without changing them. A node can start with corrupt segments, and \
    repairs them once it is running.\n\n\
    Exits with 10 if a running cluster has unrepaired segments or a node does not respond. With --data, exits with 1 \
    if a segment is corrupt or missing.\n\n\
    Examples:\n  nethical audit fsck --endpoint http://127.0.0.1:8002\n  \
    nethical audit fsck --status -o json\n  \
    nethical audit fsck --data nethical-data/node-1";

/// See `nethical audit fsck --help`.
#[derive(Debug, Args)]
pub struct FsckArgs {
    /// Check the audit log files below this directory instead of contacting a node.
    #[arg(long, value_name = "DIR", conflicts_with = "endpoint")]
    data: Option<PathBuf>,
    /// Show the results of the most recent corruption scan, without starting a new one.
    #[arg(long, conflicts_with = "data")]
    status: bool,
    /// How long to wait for the scan, such as 90s or 10m. The scan continues if the wait times out.
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = time_args::parse_seconds)]
    #[arg(conflicts_with_all = ["data", "status"])]
    wait: u64,
    /// HTTP URL of any node in the cluster. Used unless --data is given [env: NETHICAL_ENDPOINT].
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Administrator's bearer token.
    #[arg(long, env = "NETHICAL_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
}

/// Runs `nethical audit fsck`.
pub async fn run(args: FsckArgs, format: Format) -> anyhow::Result<()> {
    if let Some(dir) = &args.data {
        return files::run(dir, format);
    }
    let admin = EndpointArgs::from_flags(args.endpoint, args.token).connect()?;
    let status = if args.status {
        admin.call(GetFsck {}).await?
    } else {
        scan_and_wait(&admin, Duration::from_secs(args.wait)).await?
    };
    format.print(&status, || print(&status))?;
    output::warn_of_lost_records(&status.lost_records);
    if status.ok {
        return Ok(());
    }
    output::require_responses("nodes", &status.missing_nodes, "")?;
    Err(exit_error(
        Exit::Unhealthy,
        "the audit trail has corrupt or missing copies on some nodes; run `nethical audit fsck \
        --status` to follow their repair",
    ))
}

/// Starts a scan on all nodes, and waits until every node that responded has finished it.
async fn scan_and_wait(admin: &AdminClient, wait: Duration) -> anyhow::Result<FsckList> {
    let started = admin.call(BeginFsck {}).await?;
    // Each node numbers its scans. This maps a node to the number of the scan that was just
    // requested.
    let requested_scans: BTreeMap<u64, u64> =
        started.nodes.iter().map(|node| (node.node, node.scan_requested)).collect();
    let segments = started.nodes.iter().map(|node| node.segments).sum();
    let bar = output::progress_bar(segments, "reading segments");

    for _ in 0..wait.as_millis() / POLL_INTERVAL.as_millis() {
        let status = admin.call(GetFsck {}).await?;
        let has_finished =
            |node: &FsckNode| requested_scans.get(&node.node).is_none_or(|scan| node.scans_completed >= *scan);
        // A node that has restarted has lost the scan request. Use its current results instead of
        // waiting for it.
        let has_restarted =
            |node: &FsckNode| requested_scans.get(&node.node).is_some_and(|scan| node.scan_requested < *scan);
        if status.nodes.iter().all(|node| has_finished(node) || has_restarted(node)) {
            bar.finish_and_clear();
            return Ok(status);
        }

        // An idle node reports all segments as read, even if it has not started the scan yet.
        let started_nodes =
            status.nodes.iter().filter(|node| node.scans_started > node.scans_completed || has_finished(node));
        bar.set_position(started_nodes.map(|node| node.read).sum());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bar.finish_and_clear();
    Err(exit_error(Exit::Unknown, "the scan is still running; check its progress with `nethical audit fsck --status`"))
}

fn print(status: &FsckList) -> anyhow::Result<()> {
    let header = ["NODE", "SEGMENTS", "READ", "SCANS", "REPAIRED ENTRIES", "DAMAGED SEGMENTS", "INTACT"];
    let rows = status.nodes.iter().map(|node| {
        let damaged = node.damage.len() as u64 + node.damage_omitted;
        let intact = if node.is_intact() { "yes" } else { "NO" };
        row![node.node, node.segments, node.read, node.scans_completed, node.repaired, damaged, intact]
    });
    output::print_rows(&header, rows, "no nodes")?;

    let mut table = output::table(&["NODE", "PARTITION", "SEGMENT", "ENTRIES", "PROBLEM", "REPAIR ERROR"]);
    for node in &status.nodes {
        for damage in &node.damage {
            let entries = format!("{}..{}", damage.first, damage.last);
            let repair_error = if damage.repair_error.is_empty() { "not tried yet" } else { &damage.repair_error };
            table.add_row(row![node.node, damage.group, damage.segment, entries, damage.reason, repair_error]);
        }
        for gap in &node.gaps {
            let entries = format!("{}..{}", gap.first, gap.last);
            table.add_row(row![node.node, gap.group, "-", entries, "missing", "not fetched; see `nethical status`"]);
        }
    }
    if table.is_empty() { Ok(()) } else { output::print_table(&table, "") }
}
