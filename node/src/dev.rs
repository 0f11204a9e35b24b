//! Runs a cluster of real node processes on this machine, for `nethical dev` and `nethical demo`.
//!
//! Each node is this same binary, started with `node --config …`. Only processes that this module
//! started are ended, by their process id.
//!
//! ```text
//! DIR/dev.lock                    held while a cluster runs here
//! DIR/dev.sock                    takes orders while a cluster runs here
//! DIR/dev.json                    numbers of nodes and partitions, and who has joined and left
//! DIR/ca/ca.pem, ca-key.pem       the development authority
//! DIR/node-<k>/config.toml        rewritten at each start; data, certificates and keyring stay
//! DIR/node-<k>/{ca,cert,key}.pem, keyring, kek, data/, pid, log
//! ```
#![allow(clippy::disallowed_methods, reason = "starts processes and waits for them; there is no world outside a node")]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use nethical_cli::connect::http::Admin;
use nethical_cli::output::{self, Exit, stop};
use nethical_protocol::ids::NodeId;

use crate::config::PeerConfig;
use crate::config::region::REGIONS;

pub mod child;
pub mod desk;
pub mod directory;
mod grow;
pub mod provision;

use child::NodeProcess;
use directory::DevDirectory;
use provision::Shape;

/// Maximum number of initial nodes: the number of regions.
pub const NODES_MAX: u64 = REGIONS.len() as u64;
/// Difference between the port of a node's QUIC listener and that of its peer endpoint.
const PEER_PORT_OFFSET: u16 = 100;
/// Time for a node to stop before it is killed.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// The options of a development cluster.
#[derive(Debug, Clone)]
pub struct DevOptions {
    /// Number of nodes, 1 to [`NODES_MAX`].
    pub nodes: u64,
    /// Directory of the cluster.
    pub data: PathBuf,
    /// Base port: node k serves HTTP on this port plus k.
    pub http_base: u16,
    /// Base port: node k serves QUIC on this port plus k, and its peer endpoint 100
    /// above that.
    pub quic_base: u16,
    /// Number of partitions.
    pub partitions: u32,
    /// Witnesses of the cluster log as `URL VKEY`, separated by commas.
    pub witnesses: String,
    /// Log filter of the nodes.
    pub log_level: String,
    /// Settings for every node as `PATH=VALUE`; they override the file.
    pub settings: Vec<String>,
    /// Time limit for all nodes to become ready.
    pub ready_wait: Duration,
}

/// The addresses and the directory of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePlace {
    /// Id of the node, from 1.
    pub id: u64,
    /// Region of the node.
    pub region: String,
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
        Admin::with_authority(&self.url(), token, self.http_ca.as_deref())
    }

    /// Returns the node as a member of its cluster.
    fn member(&self) -> PeerConfig {
        let Self { id, region, http, quic, peer, .. } = self.clone();
        PeerConfig { id: NodeId(id), region, peer, http, quic }
    }
}

/// Returns the region of a node that nobody has chosen one for.
fn region_of(id: u64) -> String {
    REGIONS[(id.saturating_sub(1) % NODES_MAX) as usize].to_owned()
}

impl DevOptions {
    /// Returns the places of the initial nodes. Fails if the ports overlap or are out of range.
    pub fn places(&self) -> anyhow::Result<Vec<NodePlace>> {
        if !(1..=NODES_MAX).contains(&self.nodes) {
            return Err(stop(Exit::Usage, format!("--nodes takes 1 to {NODES_MAX}, one for each region")));
        }
        let places: Vec<NodePlace> =
            (1..=self.nodes).map(|id| self.place(id, region_of(id))).collect::<anyhow::Result<_>>()?;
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
    nodes: Vec<(NodePlace, Option<NodeProcess>)>,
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
        let joined = shape.joined.iter().map(|(id, region)| options.place(*id, region.clone()));
        let joined = joined.collect::<anyhow::Result<Vec<_>>>()?;
        let all = || initial_members.iter().chain(&joined).filter(|place| !shape.left.contains(&place.id));
        let places: Vec<NodePlace> = all().cloned().collect();
        directory.refuse_living_nodes()?;
        directory::refuse_busy_ports(&places)?;
        provision::provision(&directory, &options, &initial_members, &places)?;
        let ids: Vec<u64> = places.iter().map(|place| place.id).collect();
        let nodes = places.into_iter().map(|place| (place, None)).collect();
        let mut cluster = Self { options, directory, shape, nodes };
        for id in ids {
            cluster.start_node(id)?;
        }
        Ok(cluster)
    }

    /// Returns the places of all nodes.
    pub fn places(&self) -> impl Iterator<Item = &NodePlace> {
        self.nodes.iter().map(|(place, _)| place)
    }

    /// Returns the path of the authority's certificate, which QUIC clients need.
    pub fn ca_path(&self) -> PathBuf {
        self.directory.ca_path()
    }

    /// Returns the cluster's directory.
    pub fn data(&self) -> &std::path::Path {
        &self.options.data
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.nodes.iter().find(|(place, _)| place.id == id)?.1.as_ref()?.pid()
    }

    /// Starts a node that is not running.
    pub fn start_node(&mut self, id: u64) -> anyhow::Result<()> {
        let settings = self.options.settings.clone();
        let (place, process) = self.node(id)?;
        *process = Some(NodeProcess::start(place, &settings)?);
        Ok(())
    }

    /// Kills a node (`kill -9`): it cannot write anything more.
    pub async fn kill_node(&mut self, id: u64) -> anyhow::Result<()> {
        match self.node(id)?.1.take() {
            Some(process) => process.kill().await,
            None => Ok(()),
        }
    }

    fn node(&mut self, id: u64) -> anyhow::Result<(&NodePlace, &mut Option<NodeProcess>)> {
        let found = self.nodes.iter_mut().find(|(place, _)| place.id == id);
        let (place, process) = found.ok_or_else(|| anyhow::anyhow!("there is no node {id} here"))?;
        Ok((place, process))
    }

    /// Waits until the nodes `ids` answer `/readyz` with 200. Reports each awaited node and its
    /// reason to `tell`.
    pub async fn wait_ready(&mut self, ids: &[u64], mut tell: impl FnMut(String)) -> anyhow::Result<()> {
        let deadline = Instant::now() + self.options.ready_wait;
        let mut awaited: Vec<u64> = ids.to_vec();
        let mut why = String::new();
        while let Some(id) = awaited.first().copied() {
            if let Some((who, end)) = self.ended().into_iter().find(|(who, _)| ids.contains(who)) {
                let place = self.node(who)?.0;
                let said = format!("node {who} ended before it was ready ({end}):\n{}", child::log_tail(place));
                awaited.retain(|id| *id != who);
                let running = self.nodes.iter().filter(|(_, process)| process.is_some()).count();
                anyhow::ensure!(running * 2 > ids.len() && ids.len() > 1, "{said}");
                // A node that has left, or has another cluster's disk, never starts again.
                output::remark(&format!("{said}\nthe others go on without it"));
                continue;
            }
            match child::readiness(self.node(id)?.0).await {
                Ok(()) => drop(awaited.remove(0)),
                Err(reason) => {
                    why = reason;
                    tell(format!("waiting for node {id}: {why}"));
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            if Instant::now() > deadline && !awaited.is_empty() {
                let wait_s = self.options.ready_wait.as_secs();
                let logs: Vec<String> =
                    self.places().map(|place| place.dir.join("log").display().to_string()).collect();
                let message =
                    format!("node {id} is not ready after {wait_s} s: {why}. The logs say more: {}", logs.join(", "));
                return Err(stop(Exit::Unhealthy, message));
            }
        }
        Ok(())
    }

    /// Returns the nodes that ended unexpectedly, with their exit status. Reports each of them
    /// once.
    pub fn ended(&mut self) -> Vec<(u64, String)> {
        let mut ended = Vec::new();
        for (place, process) in &mut self.nodes {
            if let Some(end) = process.as_mut().and_then(NodeProcess::ended) {
                ended.push((place.id, end));
                *process = None;
            }
        }
        ended
    }

    /// Asks all nodes to stop, and kills those that still run after five seconds.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let running: Vec<NodeProcess> = self.nodes.iter_mut().filter_map(|(_, process)| process.take()).collect();
        running.iter().for_each(NodeProcess::ask_to_stop);
        let deadline = Instant::now() + STOP_WAIT;
        for process in running {
            process.stopped_by(deadline).await?;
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
            partitions: 12,
            witnesses: String::new(),
            log_level: "info".into(),
            settings: Vec::new(),
            ready_wait: Duration::from_secs(1),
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
    fn impossible_ports_and_counts_are_usage_errors() {
        for bad in [options(0, 8000, 9000), options(11, 8000, 9000), options(3, 65_534, 9000), options(3, 9000, 9000)] {
            let error = bad.places().expect_err("impossible");
            assert_eq!(nethical_cli::output::exit_code(&error), Exit::Usage as u8);
        }
    }
}
