//! Runs a cluster of real node processes on this machine, for `nethical dev` and `nethical demo`.
//!
//! Each node is this same binary, started with `node --config …`. Only processes that this module
//! started are ended, by their process id.
//!
//! ```text
//! DIR/dev.lock                    held while a cluster runs here
//! DIR/dev.sock                    takes orders while a cluster runs here
//! DIR/dev.json                    the shape at the first start, and who has joined and left
//! DIR/admin-token                 the developer's token, which commands of the same user find
//! DIR/ca/ca.pem, ca-key.pem       the development authority
//! DIR/node-<k>/config.toml        rewritten at each start; data, certificates and keyring stay
//! DIR/node-<k>/{ca,cert,key}.pem, keyring, kek, data/, pid, log
//! ```
#![allow(clippy::disallowed_methods, reason = "starts processes and waits for them; there is no `Env` outside a node")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::{Deserialize, Serialize};

use nethical_cli::connect::http::Admin;
use nethical_cli::connect::local;
use nethical_cli::output::{self, Exit, stop};
use nethical_cli::when;
use nethical_launcher::process::{Process, log_tail};
use nethical_protocol::ids::NodeId;

use crate::bootstrap::host;
use crate::config::PeerConfig;

pub mod child;
pub mod control_socket;
pub mod directory;
mod grow;
pub mod provision;
pub mod sample;

use directory::DevDirectory;
use provision::Shape;

/// The regions that nodes get in turns. Each has an env file in `config/`.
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
/// The zones that nodes get in turns, in a cluster that begins in one region.
const ZONES: [&str; 3] = ["a", "b", "c"];
/// Maximum number of initial nodes: the number of regions.
pub const NODES_MAX: u64 = REGIONS.len() as u64;
/// Difference between the port of a node's QUIC listener and that of its peer endpoint.
const PEER_PORT_OFFSET: u16 = 100;
/// Data directory of a cluster for which none is named.
const DATA_DEFAULT: &str = "nethical-data";
/// Time for a node to stop before it is killed.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// The options of a development cluster.
#[derive(Debug, Args)]
pub struct DevOptions {
    /// Number of nodes; 3 survive the loss of one.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    pub nodes: u64,
    /// Data directory of the cluster.
    #[arg(long, default_value = DATA_DEFAULT, value_name = "DIR")]
    pub data: PathBuf,
    /// Base port: node k serves HTTP on this port plus k.
    #[arg(long, default_value_t = 8000, value_name = "PORT")]
    pub http_base: u16,
    /// Base port: node k serves QUIC on this port plus k.
    #[arg(long, default_value_t = 9000, value_name = "PORT")]
    pub quic_base: u16,
    /// Put all nodes into three zones of this region, so that they share one home.
    #[arg(long, value_name = "REGION", value_parser = host::region)]
    pub region: Option<String>,
    /// Number of partitions of all homes together at the first start; one for each node if omitted.
    /// Each home gets at least one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub partitions: Option<u32>,
    /// Witness of the cluster log, as `URL VKEY` (`nethical audit witness`); may be repeated.
    #[arg(long = "witness", value_name = "WITNESS")]
    pub witnesses: Vec<String>,
    /// Log filter of the nodes. Their logs are in DIR/node-<k>/log.
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    pub log_level: String,
    /// Setting for every node by its path, such as audit.warm_after_s=3600 (config/reference.toml);
    /// may be repeated.
    #[arg(long = "set", value_name = "PATH=VALUE")]
    pub settings: Vec<String>,
    /// Time limit for all nodes to become ready: 60, 2m.
    #[arg(long = "ready-timeout", default_value = "60", value_name = "TIME", value_parser = when::seconds)]
    pub ready_timeout_s: u64,
}

/// The addresses and the directory of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePlace {
    /// Id of the node, from 1.
    pub id: u64,
    /// Region of the node.
    pub region: String,
    /// Availability zone of the node. Empty if it has none.
    pub zone: String,
    /// `host:port` of the HTTP listener.
    pub http: String,
    /// `host:port` of the QUIC listener.
    pub quic: String,
    /// `host:port` of the peer endpoint.
    pub peer: String,
    /// Directory of the node.
    pub dir: PathBuf,
    /// Authority of the HTTP listener's certificate. `None` if the listener has no TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_ca: Option<PathBuf>,
}

impl NodePlace {
    /// Returns the URL of the HTTP listener.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.http_ca.is_some() { "https" } else { "http" }, self.http)
    }

    /// Returns a client of the HTTP listener.
    pub fn admin(&self, token: Option<String>) -> anyhow::Result<Admin> {
        Admin::with_ca(&self.url(), token, self.http_ca.as_deref())
    }

    /// Returns the path of the node's log.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns the node as a member of its cluster.
    pub fn member(&self) -> PeerConfig {
        let Self { id, region, zone, http, quic, peer, .. } = self.clone();
        PeerConfig { id: NodeId(id), region, zone, peer, http, quic }
    }
}

/// Returns the name that a node gets if all get these in turns.
fn in_turns(names: &[&str], id: u64) -> String {
    names[id.saturating_sub(1) as usize % names.len()].to_owned()
}

impl DevOptions {
    /// Returns the region of a node that nobody has chosen one for.
    fn region_of(&self, id: u64) -> String {
        self.region.clone().unwrap_or_else(|| in_turns(&REGIONS, id))
    }

    /// Returns the places of the initial nodes. Fails if the ports overlap or are out of range.
    pub fn places(&self) -> anyhow::Result<Vec<NodePlace>> {
        if !(1..=NODES_MAX).contains(&self.nodes) {
            return Err(stop(Exit::Usage, format!("--nodes takes 1 to {NODES_MAX}, one for each region")));
        }
        let places: Vec<NodePlace> =
            (1..=self.nodes).map(|id| self.place(id, self.region_of(id))).collect::<anyhow::Result<_>>()?;
        let mut addresses = std::collections::BTreeSet::new();
        for address in places.iter().flat_map(|place| [&place.http, &place.quic, &place.peer]) {
            // HTTP uses TCP and the others UDP, but equal numbers would confuse people.
            if !addresses.insert(address) {
                let message = format!("{address} is wanted twice; move --http-base and --quic-base apart");
                return Err(stop(Exit::Usage, message));
            }
        }
        Ok(places)
    }

    /// Fails if a new cluster in the default directory would take the ports of the user's cluster
    /// elsewhere. Its agents would meet other rules, and its history would seem lost.
    pub fn refuse_second_cluster(&self) -> anyhow::Result<()> {
        if self.data.as_os_str() != DATA_DEFAULT || self.data.exists() {
            return Ok(());
        }
        let Some(other) = local::development_cluster(&self.place(1, String::new())?.url()) else { return Ok(()) };
        let other = other.data.display();
        let message = format!(
            "your cluster on these ports is in {other}; start it with `nethical dev --data {other}`, or a second one here with `--data ./{DATA_DEFAULT}`"
        );
        Err(stop(Exit::Refused, message))
    }

    /// Returns the place of any node. Fails if there are no such ports.
    fn place(&self, id: u64, region: String) -> anyhow::Result<NodePlace> {
        let address = |base: u16, add: u64, what: &str| {
            let port = u16::try_from(add).ok().and_then(|add| base.checked_add(add));
            let port = port.ok_or_else(|| stop(Exit::Usage, format!("there is no port {base} + {add} for the {what}")));
            port.map(|port| format!("127.0.0.1:{port}"))
        };
        let has_tls = self.settings.iter().any(|setting| setting == "tls.http=true");
        Ok(NodePlace {
            http_ca: has_tls.then(|| std::path::absolute(self.data.join("ca/ca.pem"))).transpose()?,
            id,
            region,
            zone: self.region.as_ref().map(|_| in_turns(&ZONES, id)).unwrap_or_default(),
            http: address(self.http_base, id, "HTTP listener")?,
            quic: address(self.quic_base, id, "QUIC listener")?,
            peer: address(self.quic_base, id + u64::from(PEER_PORT_OFFSET), "peer endpoint")?,
            dir: self.data.join(format!("node-{id}")),
        })
    }
}

/// A running cluster. [`DevCluster::stop`] ends it in order; dropping it kills its processes.
#[derive(Debug)]
pub struct DevCluster {
    options: DevOptions,
    directory: DevDirectory,
    shape: Shape,
    places: BTreeMap<u64, NodePlace>,
    running: BTreeMap<u64, Process>,
}

impl DevCluster {
    /// Prepares the directory and starts all nodes. They are not ready yet.
    ///
    /// Call this and [`DevCluster::start_node`] from the program's main thread. Children end with
    /// the thread that started them (`PR_SET_PDEATHSIG`), so that a killed `nethical dev` leaves no
    /// process behind.
    pub async fn start(options: DevOptions) -> anyhow::Result<Self> {
        let initial_members = options.places()?;
        let directory = DevDirectory::open(&options.data)?;
        let shape = Shape::keep(directory.dir(), &options)?;
        let mut places = initial_members.clone();
        for (id, region) in &shape.joined {
            places.push(options.place(*id, region.clone())?);
        }
        places.retain(|place| !shape.left.contains(&place.id));
        directory.refuse_running_nodes()?;
        directory::refuse_busy_ports(&places)?;
        provision::provision(&directory, &options, &initial_members, &places)?;
        let mut cluster = Self { options, directory, shape, places: BTreeMap::new(), running: BTreeMap::new() };
        places.into_iter().try_for_each(|place| cluster.add(place))?;
        Ok(cluster)
    }

    /// Starts a node whose directory is complete, as one of this cluster.
    fn add(&mut self, place: NodePlace) -> anyhow::Result<()> {
        let id = place.id;
        self.places.insert(id, place);
        self.start_node(id)
    }

    /// Returns the places of all nodes.
    pub fn places(&self) -> impl Iterator<Item = &NodePlace> {
        self.places.values()
    }

    /// Returns the place of a node of this cluster.
    pub fn place(&self, id: u64) -> anyhow::Result<&NodePlace> {
        self.places.get(&id).ok_or_else(|| stop(Exit::Refused, format!("there is no node {id} here")))
    }

    /// Returns the path of the authority's certificate, which QUIC clients need.
    pub fn ca_path(&self) -> PathBuf {
        self.directory.ca_path()
    }

    /// Returns the developer's token.
    pub fn token(&self) -> anyhow::Result<String> {
        self.directory.token()
    }

    /// Lets the user's commands find the developer's token for the present nodes. Only warns if it
    /// cannot, because the cluster works all the same.
    pub fn announce(&self) {
        let dir = self.directory.dir();
        if let Err(error) = local::remember(dir, self.places().map(NodePlace::url).collect()) {
            let file = dir.join(local::TOKEN_FILE);
            output::remark(&format!("warning: {error:#}; give commands the token in {} with --token", file.display()));
        }
    }

    /// Returns the cluster's directory.
    pub fn data(&self) -> &std::path::Path {
        &self.options.data
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.running.get(&id).map(Process::id)
    }

    /// Starts a node that is not running.
    pub fn start_node(&mut self, id: u64) -> anyhow::Result<()> {
        let process = child::start(self.place(id)?, &self.options.settings)?;
        self.running.insert(id, process);
        Ok(())
    }

    /// Kills a node (`kill -9`): it cannot write anything more.
    pub async fn kill_node(&mut self, id: u64) -> anyhow::Result<()> {
        match self.running.remove(&id) {
            Some(process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Waits until all nodes are ready, and shows the progress.
    pub async fn wait_all_ready(&mut self) -> anyhow::Result<()> {
        let ids: Vec<u64> = self.places.keys().copied().collect();
        let spinner = output::spinner("starting");
        let ready = self.wait_ready(&ids, |text| spinner.set_message(text)).await;
        spinner.finish_and_clear();
        ready
    }

    /// Waits until the nodes `ids` answer `/readyz` with 200. Reports each awaited node and its
    /// reason to `tell`.
    pub async fn wait_ready(&mut self, ids: &[u64], mut tell: impl FnMut(String)) -> anyhow::Result<()> {
        let wait_s = self.options.ready_timeout_s;
        let deadline = Instant::now() + Duration::from_secs(wait_s);
        let mut awaited = ids.to_vec();
        while let Some(id) = awaited.first().copied() {
            if let Some((who, end)) = self.ended().into_iter().find(|(who, _)| ids.contains(who)) {
                let detail =
                    format!("node {who} ended before it was ready ({end}):\n{}", log_tail(&self.place(who)?.log()));
                awaited.retain(|id| *id != who);
                anyhow::ensure!(self.running.len() * 2 > ids.len() && ids.len() > 1, "{detail}");
                // A node that has left, or has another cluster's disk, never starts again.
                output::remark(&format!("{detail}\nthe others go on without it"));
                continue;
            }
            let Err(why) = child::readiness(self.place(id)?).await else {
                awaited.remove(0);
                continue;
            };
            if Instant::now() > deadline {
                let logs: Vec<String> = self.places().map(|place| place.log().display().to_string()).collect();
                let message =
                    format!("node {id} is not ready after {wait_s} s: {why}. The logs say more: {}", logs.join(", "));
                return Err(stop(Exit::Unhealthy, message));
            }
            tell(format!("waiting for node {id}: {why}"));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Returns the nodes that ended unexpectedly, with their exit status. Reports each of them
    /// once.
    pub fn ended(&mut self) -> Vec<(u64, String)> {
        let ends = self.running.iter_mut().filter_map(|(id, process)| {
            let status = process.try_wait().ok()??;
            Some((*id, status.to_string()))
        });
        let ended: Vec<(u64, String)> = ends.collect();
        for (id, _) in &ended {
            self.running.remove(id);
        }
        ended
    }

    /// Asks all nodes to stop, and kills those that still run after five seconds.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.running.values().for_each(Process::terminate);
        let deadline = Instant::now() + STOP_WAIT;
        for (id, process) in self.running {
            let was_killed = process.wait_or_kill(deadline.saturating_duration_since(Instant::now())).await?;
            if was_killed {
                output::remark(&format!("node {id} did not stop within {} s and was killed", STOP_WAIT.as_secs()));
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
    fn node_k_stands_in_region_k_at_its_ports() {
        let places = options(3, 8000, 9000).places().expect("the defaults work");
        assert_eq!(places[2].region, "ap-south-1");
        assert_eq!((places[2].http.as_str(), places[2].quic.as_str()), ("127.0.0.1:8003", "127.0.0.1:9003"));
        assert_eq!(places[0].peer, "127.0.0.1:9101");
        assert_eq!(places[1].dir, PathBuf::from("d/node-2"));
    }

    #[test]
    fn the_nodes_of_one_region_get_three_zones_in_turns() {
        let places = DevOptions { region: Some("lab".into()), ..options(4, 8000, 9000) }.places().expect("good ports");
        let places: Vec<String> = places.iter().map(|place| place.member().ring_node().place()).collect();
        assert_eq!(places, ["lab/a", "lab/b", "lab/c", "lab/a"]);
    }

    #[test]
    fn impossible_ports_and_counts_are_usage_errors() {
        for bad in [options(0, 8000, 9000), options(11, 8000, 9000), options(3, 65_534, 9000), options(3, 9000, 9000)] {
            let error = bad.places().expect_err("impossible");
            assert_eq!(nethical_cli::output::exit_code(&error), Exit::Usage as u8);
        }
    }
}
