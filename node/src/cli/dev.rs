//! `nethical dev`: runs a cluster of node processes on this machine, until Ctrl-C. Meanwhile it
//! takes orders to grow and to shrink.
#![allow(clippy::disallowed_methods, reason = "waits on the terminal's behalf; there is no node in this process")]

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use nethical_cli::output::{self, Format};
use nethical_cli::when;

use crate::dev::desk::{self, Desk};
use crate::dev::{DevCluster, DevOptions, NODES_MAX, NodePlace};

pub mod nodes;

use nodes::DevCommand;

/// See `nethical dev --help`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Node k listens on port --http-base + k for HTTP, --quic-base + k for QUIC, and --quic-base + \
    100 + k for other nodes. Each node is in a region of its own.\n\n\
    Ctrl-C stops all nodes. Start again with the same --data, and the cluster continues.\n\n\
    Examples:\n  nethical dev\n  nethical dev --nodes 5 --data /tmp/five --http-base 8100 --quic-base 9100\n  \
    nethical dev -o json > cluster.json &\n  \
    nethical dev --set audit.warm_after_s=3600 --set raft.heartbeat_ms=100"
)]
pub struct DevCommandArgs {
    #[command(subcommand)]
    pub command: Option<DevCommand>,
    #[command(flatten)]
    pub run: DevArgs,
}

/// The options of a cluster.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Number of nodes; 3 survive the loss of one.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    pub nodes: u64,
    /// Data directory of the cluster.
    #[arg(long, default_value = "nethical-data", value_name = "DIR")]
    pub data: PathBuf,
    /// Base port: node k serves HTTP on this port plus k.
    #[arg(long, default_value_t = 8000, value_name = "PORT")]
    pub http_base: u16,
    /// Base port: node k serves QUIC on this port plus k.
    #[arg(long, default_value_t = 9000, value_name = "PORT")]
    pub quic_base: u16,
    /// Number of partitions; fixed at the first start.
    #[arg(long, default_value_t = 12, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub partitions: u32,
    /// Witness of the cluster log, as `URL VKEY` (`nethical audit witness`); may be repeated.
    #[arg(long, value_name = "WITNESS")]
    pub witness: Vec<String>,
    /// Log filter of the nodes. Their logs are in DIR/node-<k>/log.
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    pub log_level: String,
    /// Setting for every node by its path, such as audit.warm_after_s=3600 (config/reference.toml);
    /// may be repeated.
    #[arg(long, value_name = "PATH=VALUE")]
    pub set: Vec<String>,
    /// Time limit for all nodes to become ready: 60, 2m.
    #[arg(long = "ready-timeout", alias = "ready-timeout-s", default_value = "60", value_name = "TIME", value_parser = when::seconds)]
    pub ready_timeout_s: u64,
}

impl From<DevArgs> for DevOptions {
    fn from(args: DevArgs) -> Self {
        Self {
            nodes: args.nodes,
            data: args.data,
            http_base: args.http_base,
            quic_base: args.quic_base,
            partitions: args.partitions,
            witnesses: args.witness.join(", "),
            log_level: args.log_level,
            settings: args.set,
            ready_wait: Duration::from_secs(args.ready_timeout_s),
        }
    }
}

/// Interval between two looks at the nodes' processes.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize)]
struct Report<'c> {
    data: PathBuf,
    ca: PathBuf,
    endpoint: String,
    nodes: Vec<NodeReport<'c>>,
}

#[derive(Debug, Serialize)]
struct NodeReport<'c> {
    #[serde(flatten)]
    place: &'c NodePlace,
    pid: Option<u32>,
    log: PathBuf,
}

/// Runs the command.
pub async fn run(args: DevCommandArgs, format: Format) -> anyhow::Result<()> {
    match args.command {
        None => run_cluster(args.run, format).await,
        Some(command) => nodes::run(command, format).await,
    }
}

/// Runs a cluster until it is told to stop.
async fn run_cluster(args: DevArgs, format: Format) -> anyhow::Result<()> {
    let mut cluster = DevCluster::start(args.into()).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let spinner = output::spinner("starting");
    let ids: Vec<u64> = cluster.places().map(|place| place.id).collect();
    let ready = tokio::select! {
        ready = cluster.wait_ready(&ids, |text| spinner.set_message(text)) => Some(ready),
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
    };
    spinner.finish_and_clear();
    match ready {
        Some(Ok(())) => {}
        Some(Err(error)) => {
            cluster.stop().await?;
            return Err(error);
        }
        None => return cluster.stop().await,
    }
    let desk = Desk::open(cluster.data())?;
    report(&cluster, format)?;
    tokio::select! {
        ended = attend(&mut cluster, &desk) => ended?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    output::remark("stopping");
    cluster.stop().await
}

/// Takes orders, and tells of nodes that end. Runs until it is cancelled.
async fn attend(cluster: &mut DevCluster, desk: &Desk) -> anyhow::Result<()> {
    loop {
        tokio::select! {
            caller = desk.next() => desk::serve(caller, cluster).await,
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        for (id, end) in cluster.ended() {
            let log = log_of(cluster, id);
            output::remark(&match cluster.forget_left(id).await? {
                true => format!("node {id} has left, and its process has ended"),
                false => format!("node {id} ended ({end}); the others go on. Its log: {}", log.display()),
            });
        }
    }
}

fn log_of(cluster: &DevCluster, id: u64) -> PathBuf {
    cluster.data().join(format!("node-{id}")).join("log")
}

fn report(cluster: &DevCluster, format: Format) -> anyhow::Result<()> {
    let nodes: Vec<NodeReport<'_>> = cluster
        .places()
        .map(|place| NodeReport { place, pid: cluster.pid(place.id), log: log_of(cluster, place.id) })
        .collect();
    let endpoint = nodes.first().map(|node| node.place.url()).unwrap_or_default();
    if format == Format::Json {
        let report = Report { data: cluster.data().to_owned(), ca: cluster.ca_path(), endpoint, nodes };
        return output::print_json(&report);
    }
    let mut table = output::table(&["NODE", "REGION", "HTTP", "QUIC", "PID"]);
    for node in &nodes {
        let NodePlace { id, region, quic, .. } = node.place;
        let pid = node.pid.map_or("-".to_owned(), |pid| pid.to_string());
        table.add_row([&id.to_string(), region, &node.place.url(), &format!("quic://{quic}"), &pid]);
    }
    output::print_table(&table, "")?;
    output::print_line(&format!(
        "\nready. CA for QUIC: {}\nLogs: {}/node-*/log\nTry: nethical status --endpoint {endpoint}\nCtrl-C stops every node. `nethical dev add-node` adds one.",
        cluster.ca_path().display(),
        cluster.data().display()
    ))
}
