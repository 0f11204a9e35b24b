//! Runs a cluster of real node processes on this machine, for `nethical dev` and `nethical demo`.
//!
//! Each node is this same binary, started with `node --config …`. The module only ever signals
//! processes that it started, and identifies them by process id.
//!
//! ```text
//! DIR/dev.lock                    locked while the cluster is running
//! DIR/dev.sock                    control socket for adding and removing nodes
//! DIR/dev.json                    the initial options, and the nodes that have joined or left
//! DIR/clock-behind                exists while `--sample` records its history
//! DIR/admin-token                 the developer token, which the user's commands find automatically
//! DIR/ca/ca.pem                   the certificate of the cluster's CA
//! DIR/node-<k>/config.toml        rewritten at each start; the data and the keyring are kept
//! DIR/node-<k>/ca.pem, keyring, kek, data/, pid, log
//! ```
#![allow(clippy::disallowed_methods, reason = "starts processes and waits for them; there is no `Env` outside a node")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::{Deserialize, Serialize};

use nethical_cli::connect::http::AdminClient;
use nethical_cli::connect::local;
use nethical_cli::output::{self, Exit, exit_error};
use nethical_cli::time_args;
use nethical_launcher::process::{Process, log_tail};
use nethical_protocol::ids::NodeId;

use crate::bootstrap::cluster_directory::node_directories;
use crate::config::PeerConfig;
use crate::host;
use crate::keyring::check_keyring_format;

pub(crate) mod child;
pub(crate) mod clock;
pub(crate) mod control_socket;
mod directory;
mod membership;
mod provision;
pub(crate) mod sample;

use directory::DevDirectory;
use provision::DevManifest;

/// The regions that are assigned to nodes round-robin. Each region has an env file in `config/`.
pub const REGIONS: [&str; 10] = [
    "us-east-1",
    "eu-west-1",
    "ap-south-1",
    "us-west-2",
    "ca-central-1",
    "sa-east-1",
    "eu-central-1",
    "me-south-1",
    "ap-northeast-1",
    "ap-southeast-1",
];
/// The zones that are assigned to nodes round-robin when `--region` is set.
const ZONES: [&str; 3] = ["a", "b", "c"];
/// Maximum number of initial nodes, which is one per built-in region.
pub const NODES_MAX: u64 = REGIONS.len() as u64;
/// Offset from a node's QUIC port to its peer port.
const PEER_PORT_OFFSET: u16 = 100;
/// Default data directory of a development cluster.
const DATA_DEFAULT: &str = "nethical-data";
/// How long a node may take to shut down before it is killed. This includes its drain.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The options of a development cluster.
#[derive(Debug, Args)]
pub struct DevOptions {
    /// Number of nodes. A cluster of 3 survives the loss of one node.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    pub nodes: u64,
    /// Data directory of the cluster.
    #[arg(long, default_value = DATA_DEFAULT, value_name = "DIR")]
    pub data: PathBuf,
    /// Base HTTP port. Node 1 listens on this port plus 1, node 2 on this port plus 2, and so on.
    #[arg(long, default_value_t = 8000, value_name = "PORT")]
    pub http_base: u16,
    /// Base QUIC port. Node 1 listens on this port plus 1, node 2 on this port plus 2, and so on.
    #[arg(long, default_value_t = 9000, value_name = "PORT")]
    pub quic_base: u16,
    /// Put all nodes in this region, spread across three availability zones. By default, each node
    /// is in a different region.
    #[arg(long, value_name = "REGION", value_parser = host::parse_region)]
    pub region: Option<String>,
    /// Number of partitions (shards) that the cluster's agents are divided among, used only at the
    /// first start. Defaults to one per node. Each region gets at least one partition.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub partitions: Option<u32>,
    /// Witness (an independent server) that checks and cosigns the audit trail. Give its URL and
    /// public key as `URL VKEY` (see `nethical audit witness`). May be repeated.
    #[arg(long = "witness", value_name = "WITNESS")]
    pub witnesses: Vec<String>,
    /// Log level or filter for the nodes. Each node writes its log to node-ID/log in the --data
    /// directory.
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    pub log_level: String,
    /// Override a setting on every node, such as audit.warm_after_s=3600 (see
    /// config/reference.toml). May be repeated.
    #[arg(long = "set", value_name = "PATH=VALUE")]
    pub settings: Vec<String>,
    /// How long to wait for all nodes to become ready, such as 60 (seconds) or 2m.
    #[arg(long = "ready-timeout", default_value = "60", value_name = "TIME", value_parser = time_args::parse_seconds)]
    pub ready_timeout_s: u64,
}

/// The addresses and the directory of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLayout {
    /// Id of the node, starting at 1.
    pub id: u64,
    /// Region of the node.
    pub region: String,
    /// Availability zone of the node. Empty if it has none.
    pub zone: String,
    /// `host:port` of the HTTP listener.
    pub http: String,
    /// `host:port` of the QUIC listener.
    pub quic: String,
    /// `host:port` of the endpoint that other nodes connect to.
    pub peer: String,
    /// Directory of the node.
    pub dir: PathBuf,
    /// Path of the CA certificate for verifying the HTTP listener, or `None` if the listener does
    /// not use TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_ca: Option<PathBuf>,
}

impl NodeLayout {
    /// Returns the URL of the HTTP listener.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.http_ca.is_some() { "https" } else { "http" }, self.http)
    }

    /// Returns an admin client for the node's HTTP listener.
    pub fn admin(&self, token: Option<String>) -> anyhow::Result<AdminClient> {
        AdminClient::with_ca(&self.url(), token, self.http_ca.as_deref())
    }

    /// Returns the path of the node's log.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns the node's id, location and addresses.
    pub fn peer_config(&self) -> PeerConfig {
        let Self { id, region, zone, http, quic, peer, .. } = self.clone();
        PeerConfig { id: NodeId(id), region, zone, peer, http, quic }
    }
}

/// Picks one of `names` for node `id`, round-robin. Node 1 gets the first name.
fn pick_round_robin(names: &[&str], id: u64) -> String {
    names[id.saturating_sub(1) as usize % names.len()].to_owned()
}

impl DevOptions {
    /// Returns the default region of node `id`.
    fn default_region(&self, id: u64) -> String {
        self.region.clone().unwrap_or_else(|| pick_round_robin(&REGIONS, id))
    }

    /// Returns the addresses and directories of the initial nodes. Fails if the ports overlap or
    /// are out of range.
    pub fn initial_layouts(&self) -> anyhow::Result<Vec<NodeLayout>> {
        if !(1..=NODES_MAX).contains(&self.nodes) {
            return Err(exit_error(Exit::Usage, format!("--nodes must be between 1 and {NODES_MAX}")));
        }
        let layouts: Vec<NodeLayout> =
            (1..=self.nodes).map(|id| self.node_layout(id, self.default_region(id))).collect::<anyhow::Result<_>>()?;
        let mut addresses = std::collections::BTreeSet::new();
        for address in layouts.iter().flat_map(|layout| [&layout.http, &layout.quic, &layout.peer]) {
            // Refuse duplicate port numbers even if one port is TCP and the other is UDP. They
            // would not conflict, but would confuse users.
            if !addresses.insert(address) {
                let message = format!("{address} would be used twice; move --http-base and --quic-base further apart");
                return Err(exit_error(Exit::Usage, message));
            }
        }
        Ok(layouts)
    }

    /// Fails if a new cluster in the default directory would use the same ports as the user's
    /// existing cluster in another directory. The user's agents would otherwise connect to a
    /// cluster with different policies, and their history would appear to be lost.
    pub fn refuse_second_cluster(&self) -> anyhow::Result<()> {
        if self.data.as_os_str() != DATA_DEFAULT || self.data.exists() {
            return Ok(());
        }
        let Some(other) = local::development_cluster(&self.node_layout(1, String::new())?.url()) else { return Ok(()) };
        let other = other.data.display();
        let message = format!(
            "you already have a cluster for these ports in {other}; start it with `nethical dev --data {other}`, or \
            create a second cluster here with `--data ./{DATA_DEFAULT}`"
        );
        Err(exit_error(Exit::Refused, message))
    }

    /// Returns the addresses and directory for node `id`, which need not exist yet. Fails if a port
    /// would be out of range.
    fn node_layout(&self, id: u64, region: String) -> anyhow::Result<NodeLayout> {
        let address = |base: u16, offset: u64, endpoint_name: &str| {
            let port = u16::try_from(offset).ok().and_then(|offset| base.checked_add(offset));
            let port = port.ok_or_else(|| {
                exit_error(
                    Exit::Usage,
                    format!(
                        "{endpoint_name} port {base} + {offset} is out of range; lower \
                --http-base or --quic-base"
                    ),
                )
            });
            port.map(|port| format!("127.0.0.1:{port}"))
        };
        let has_tls = self.settings.iter().any(|setting| setting == "tls.http=true");
        Ok(NodeLayout {
            http_ca: has_tls.then(|| std::path::absolute(self.data.join("ca/ca.pem"))).transpose()?,
            id,
            region,
            zone: self.region.as_ref().map(|_| pick_round_robin(&ZONES, id)).unwrap_or_default(),
            http: address(self.http_base, id, "HTTP listener")?,
            quic: address(self.quic_base, id, "QUIC listener")?,
            peer: address(self.quic_base, id + u64::from(PEER_PORT_OFFSET), "peer endpoint")?,
            dir: self.data.join(format!("node-{id}")),
        })
    }
}

/// A running development cluster. [`DevCluster::stop`] shuts it down gracefully, and dropping it
/// kills its processes.
#[derive(Debug)]
pub struct DevCluster {
    options: DevOptions,
    directory: DevDirectory,
    manifest: DevManifest,
    /// Whether the nodes were started with their [`clock`] in the past.
    started_in_past: bool,
    layouts: BTreeMap<u64, NodeLayout>,
    running: BTreeMap<u64, Process>,
}

impl DevCluster {
    /// Prepares the directory and starts all nodes, without waiting for them to become ready.
    ///
    /// Call this and [`DevCluster::start_node`] from the program's main thread. Child processes
    /// exit when the thread that started them does (`PR_SET_PDEATHSIG`), so that killing
    /// `nethical dev` leaves no process behind.
    pub async fn start(options: DevOptions) -> anyhow::Result<Self> {
        Self::start_in_past(options, 0).await
    }

    /// Like [`DevCluster::start`], but a new cluster's [`clock`] starts `behind_s` seconds in the
    /// past. An existing cluster starts in the present, because log time cannot go back.
    pub async fn start_in_past(options: DevOptions, behind_s: u64) -> anyhow::Result<Self> {
        let initial_members = options.initial_layouts()?;
        for node_dir in node_directories(&options.data).unwrap_or_default() {
            check_keyring_format(&node_dir.join("keyring"))?;
        }

        let directory = DevDirectory::open(&options.data)?;
        let behind_s = if DevManifest::exists(directory.dir()) { 0 } else { behind_s };
        let manifest = DevManifest::load_or_create(directory.dir(), &options)?;

        let mut layouts = initial_members.clone();
        for (id, region) in &manifest.joined {
            layouts.push(options.node_layout(*id, region.clone())?);
        }
        layouts.retain(|layout| !manifest.left.contains(&layout.id));

        directory.refuse_running_nodes()?;
        directory::refuse_busy_ports(&layouts)?;
        provision::provision(&directory, &options, &initial_members, &layouts)?;
        clock::set(directory.dir(), behind_s)?;

        let started_in_past = behind_s > 0;
        let mut cluster =
            Self { options, directory, manifest, started_in_past, layouts: BTreeMap::new(), running: BTreeMap::new() };
        layouts.into_iter().try_for_each(|layout| cluster.add_and_start(layout))?;
        Ok(cluster)
    }

    /// Adds a node to this cluster and starts it. The node's directory must already be set up.
    fn add_and_start(&mut self, layout: NodeLayout) -> anyhow::Result<()> {
        let id = layout.id;
        self.layouts.insert(id, layout);
        self.start_node(id)
    }

    /// Returns the addresses and directories of all nodes.
    pub fn layouts(&self) -> impl Iterator<Item = &NodeLayout> {
        self.layouts.values()
    }

    /// Returns the addresses and directory of node `id`. Fails if the cluster has no such node.
    pub fn layout(&self, id: u64) -> anyhow::Result<&NodeLayout> {
        self.layouts.get(&id).ok_or_else(|| exit_error(Exit::Refused, format!("this cluster has no node {id}")))
    }

    /// Returns the path of the CA certificate, which QUIC clients need.
    pub fn ca_path(&self) -> PathBuf {
        self.directory.ca_path()
    }

    /// Returns the developer token, which grants every permission in this cluster.
    pub fn token(&self) -> anyhow::Result<String> {
        self.directory.token()
    }

    /// Registers the URLs of the current nodes, so that the user's commands find the developer
    /// token automatically. A failure is only a warning, because the cluster works without the
    /// registration.
    pub fn register_urls(&self) {
        let dir = self.directory.dir();
        if let Err(error) = local::register_cluster(dir, self.layouts().map(NodeLayout::url).collect()) {
            let file = dir.join(local::TOKEN_FILE);
            output::eprint_line(&format!("warning: {error:#}; pass the token in {} with --token", file.display()));
        }
    }

    /// Returns the cluster's directory.
    pub fn data_dir(&self) -> &std::path::Path {
        &self.options.data
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.running.get(&id).map(Process::id)
    }

    /// Starts a node that is not running.
    pub fn start_node(&mut self, id: u64) -> anyhow::Result<()> {
        let process = child::start(self.layout(id)?, &self.options.settings)?;
        self.running.insert(id, process);
        Ok(())
    }

    /// Kills a node with SIGKILL, which gives it no chance to write anything more.
    pub async fn kill_node(&mut self, id: u64) -> anyhow::Result<()> {
        match self.running.remove(&id) {
            Some(process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Waits until all nodes are ready, showing progress with a spinner.
    pub async fn wait_all_ready(&mut self) -> anyhow::Result<()> {
        let ids: Vec<u64> = self.layouts.keys().copied().collect();
        let spinner = output::spinner("starting");
        let ready = self.wait_ready(&ids, |text| spinner.set_message(text)).await;
        spinner.finish_and_clear();
        ready
    }

    /// Waits until `/readyz` returns 200 on each of the nodes `ids`. While waiting, calls
    /// `report_progress` with the node that is not ready and the reason.
    ///
    /// A node that exits is skipped with a warning, as long as a majority is still running.
    pub async fn wait_ready(&mut self, ids: &[u64], mut report_progress: impl FnMut(String)) -> anyhow::Result<()> {
        let wait_s = self.options.ready_timeout_s;
        let deadline = Instant::now() + Duration::from_secs(wait_s);
        let mut pending = ids.to_vec();
        while let Some(id) = pending.first().copied() {
            if let Some((exited_id, exit_status)) =
                self.take_exited_nodes().into_iter().find(|(exited_id, _)| ids.contains(exited_id))
            {
                let detail = format!(
                    "node {exited_id} exited before it was ready ({exit_status}):\n{}",
                    log_tail(&self.layout(exited_id)?.log_path())
                );
                pending.retain(|id| *id != exited_id);
                let has_majority = self.running.len() * 2 > ids.len();
                anyhow::ensure!(has_majority && ids.len() > 1, "{detail}");
                // Continue without the node. It may never start again, for example if it has left
                // the cluster or its data belongs to another cluster.
                output::eprint_line(&format!("{detail}\ncontinuing without this node"));
                continue;
            }

            let Err(reason) = child::check_ready(self.layout(id)?).await else {
                pending.remove(0);
                continue;
            };
            if Instant::now() > deadline {
                let logs: Vec<String> = self.layouts().map(|layout| layout.log_path().display().to_string()).collect();
                let message =
                    format!("node {id} is not ready after {wait_s} s: {reason}. See the logs: {}", logs.join(", "));
                return Err(exit_error(Exit::Unhealthy, message));
            }
            report_progress(format!("waiting for node {id}: {reason}"));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Returns the nodes that have exited unexpectedly, with their exit status. Each exit is
    /// reported only once.
    pub fn take_exited_nodes(&mut self) -> Vec<(u64, String)> {
        let exits = self.running.iter_mut().filter_map(|(id, process)| {
            // A process whose status cannot be read is assumed to be running.
            let Ok(Some(status)) = process.try_wait() else { return None };
            Some((*id, status.to_string()))
        });
        let exited: Vec<(u64, String)> = exits.collect();
        for (id, _) in &exited {
            self.running.remove(id);
        }
        exited
    }

    /// Sends SIGTERM to all nodes, and kills any node that is still running after five seconds.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.running.values().for_each(Process::terminate);
        let deadline = Instant::now() + STOP_TIMEOUT;
        for (id, process) in self.running {
            let was_killed = process.wait_or_kill(deadline.saturating_duration_since(Instant::now())).await?;
            if was_killed {
                output::eprint_line(&format!(
                    "node {id} did not stop within {} s and was killed",
                    STOP_TIMEOUT.as_secs()
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(nodes: u64, http_base: u16, quic_base: u16) -> DevOptions {
        DevOptions {
            nodes,
            data: PathBuf::from("d"),
            http_base,
            quic_base,
            region: None,
            partitions: None,
            witnesses: Vec::new(),
            log_level: "info".into(),
            settings: Vec::new(),
            ready_timeout_s: 1,
        }
    }

    #[test]
    fn node_k_gets_region_k_and_the_base_ports_plus_k() {
        let layouts = options(3, 8000, 9000).initial_layouts().expect("the defaults work");
        assert_eq!(layouts[2].region, "ap-south-1");
        assert_eq!((layouts[2].http.as_str(), layouts[2].quic.as_str()), ("127.0.0.1:8003", "127.0.0.1:9003"));
        assert_eq!(layouts[0].peer, "127.0.0.1:9101");
        assert_eq!(layouts[1].dir, PathBuf::from("d/node-2"));
    }

    #[test]
    fn the_nodes_of_one_region_are_assigned_to_three_zones_round_robin() {
        let layouts =
            DevOptions { region: Some("lab".into()), ..options(4, 8000, 9000) }.initial_layouts().expect("good ports");
        let layouts: Vec<String> = layouts.iter().map(|layout| layout.peer_config().ring_node().locality()).collect();
        assert_eq!(layouts, ["lab/a", "lab/b", "lab/c", "lab/a"]);
    }

    #[test]
    fn impossible_ports_and_counts_are_usage_errors() {
        for bad in [options(0, 8000, 9000), options(11, 8000, 9000), options(3, 65_534, 9000), options(3, 9000, 9000)] {
            let error = bad.initial_layouts().expect_err("impossible");
            assert_eq!(nethical_cli::output::exit_code(&error), Exit::Usage as u8);
        }
    }
}
