//! Submits actions for `nethical submit`, `nethical load` and the demo. The [`Decider`] trait wraps
//! the SDK client, which uses HTTP or QUIC.
//!
//! The SDK handles retries, failover between endpoints and request ids. This module itself never
//! sends an action twice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Context;
use clap::{Args, ValueEnum};
use futures::future::BoxFuture;
use itertools::Itertools;
use rustls_pki_types::CertificateDer;

use nethical_client::{Builder, Client};
use nethical_protocol::action::Action;
use nethical_protocol::api::{GetStatus, ListTenants, PutTenant};
use nethical_protocol::control::TenantSpec;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::error::Code;
use nethical_protocol::fields::is_typo;
use nethical_protocol::limits;
use nethical_protocol::status::ClusterStatus;

use crate::connect::certificates::{self, CA_DEFAULT};
use crate::connect::current::Selection;
use crate::connect::http::AdminClient;
use crate::connect::listener::{self, Probe};
use crate::connect::on_demand::REPAIR_ADVICE;
use crate::connect::profile::Profile;
use crate::connect::trust::trusted_roots;
use crate::connect::{local, logins};
use crate::output::{self, Exit, eprint_line, exit_error, has_code};

/// The TLS server name that every node certificate contains.
const SERVER_NAME: &str = "localhost";

/// Number of in-flight requests per QUIC connection. A connection has four streams, and a node
/// accepts 64 concurrent requests on each, or 256 in total. This value is below 256 because the
/// streams do not fill evenly: all requests of one agent use the same stream.
const QUIC_IN_FLIGHT: usize = 128;

/// A client that submits actions and returns their decisions.
pub trait Decider: Send + Sync + 'static {
    /// Submits actions that already have request ids, and returns one result per action, in order.
    /// If the whole call fails, every result contains that error.
    fn decide(&self, actions: Vec<Action>) -> BoxFuture<'_, Vec<ItemAnswer>>;
}

impl Decider for Client {
    fn decide(&self, actions: Vec<Action>) -> BoxFuture<'_, Vec<ItemAnswer>> {
        Box::pin(Self::decide(self, actions))
    }
}

/// A client of the laptop node that starts the node before a request if it is not running.
pub struct StartingClient {
    /// The client that sends the requests.
    pub client: Client,
    /// The node's endpoint.
    pub endpoint: String,
}

impl Decider for StartingClient {
    fn decide(&self, actions: Vec<Action>) -> BoxFuture<'_, Vec<ItemAnswer>> {
        Box::pin(async move {
            let endpoint = self.endpoint.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || local::start_laptop_at(&endpoint)).await {
                // The request then fails too, which denies the actions.
                eprint_line(&error.to_string());
            }

            let mut answers = Decider::decide(&self.client, actions).await;
            if answers.iter().any(|answer| answer.result.is_err()) && self.is_listener_unverified().await {
                // The client's own advice is for clusters whose address or CA was set by hand.
                for problem in answers.iter_mut().filter_map(|answer| answer.result.as_mut().err()) {
                    problem.detail = format!("{}. {REPAIR_ADVICE}", listener::UNVERIFIED);
                }
            }
            answers
        })
    }
}

impl StartingClient {
    async fn is_listener_unverified(&self) -> bool {
        let endpoint = self.endpoint.clone();
        let roots = trusted_roots(std::slice::from_ref(&endpoint)).unwrap_or_default();
        let probe = tokio::task::spawn_blocking(move || listener::probe(&endpoint, &roots)).await;
        matches!(probe, Ok(Probe::Unverified))
    }
}

/// The number of actions for each tenant.
pub type ActionCounts<'a> = BTreeMap<&'a str, u64>;

/// The protocol used to submit actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// Submit actions over HTTP or HTTPS.
    Http,
    /// Submit actions over QUIC.
    Quic,
}

/// The flags that select where and how actions are submitted.
#[derive(Debug, Clone, Args)]
pub struct TargetArgs {
    /// URLs of the nodes to connect to, in order of preference: http://…, https://… or
    /// quic://host:port. May be repeated. Default: the cluster of your installed hooks, or else the
    /// default address of `nethical dev`.
    #[arg(long, env = "NETHICAL_ENDPOINT", value_delimiter = ',', value_name = "URL")]
    pub endpoint: Vec<String>,
    /// Protocol for submitting actions. If you choose quic and --endpoint is an http:// URL, the
    /// command asks that node for its QUIC address. With a quic:// URL, you can omit this flag.
    #[arg(long, value_enum)]
    pub protocol: Option<Protocol>,
    /// PEM file with the cluster's CA certificate, used for QUIC and HTTPS.
    #[arg(long, env = "NETHICAL_CA", default_value = CA_DEFAULT, value_name = "FILE")]
    pub ca: PathBuf,
    /// API key (`nth_…`) or admin token.
    #[arg(long, env = "NETHICAL_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub token: Option<String>,
    /// Number of actions to send together in each request.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=limits::BATCH_ACTIONS_MAX as u64))]
    pub batch: u64,
}

impl TargetArgs {
    fn selection(&self) -> anyhow::Result<Selection> {
        Selection::select(self.endpoint.iter().filter(|endpoint| !endpoint.trim().is_empty()).cloned().collect())
    }

    /// Returns the CA certificates in `--ca`. If the flag has its default value, the profile's CA
    /// takes precedence for the profile's endpoints, and a development cluster's CA for its endpoints.
    fn roots(&self) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let endpoints = self.selection()?.endpoints;
        match Profile::covering(&endpoints).filter(|_| self.ca == Path::new(CA_DEFAULT)) {
            Some(Profile { ca: Some(pem), .. }) => certificates::load_certificates(&pem),
            Some(_) if self.protocol() == Protocol::Http => Ok(certificates::system_roots()),
            _ => certificates::load_certificates(&read_ca(&self.ca_path(&endpoints))?),
        }
    }

    fn ca_path(&self, endpoints: &[String]) -> PathBuf {
        match endpoints.iter().find_map(|endpoint| local::development_cluster(endpoint)) {
            Some(cluster) if self.ca == Path::new(CA_DEFAULT) => cluster.data.join("ca/ca.pem"),
            _ => self.ca.clone(),
        }
    }

    /// Returns the protocol in use.
    pub fn protocol(&self) -> Protocol {
        let has_quic_endpoint = self.endpoint.iter().any(|endpoint| endpoint.starts_with("quic://"));
        self.protocol.unwrap_or(if has_quic_endpoint { Protocol::Quic } else { Protocol::Http })
    }

    /// Returns an administrative client for the first HTTP endpoint that is ready, or `None` if all
    /// endpoints use QUIC. Starts the laptop node if it is selected.
    pub fn admin_client(&self) -> anyhow::Result<Option<AdminClient>> {
        let selection = self.selection()?;
        local::start_laptop_at(&selection.endpoints[0])?;
        let endpoints = selection.endpoints.iter().filter(|endpoint| !endpoint.starts_with("quic://"));
        let nodes: Vec<AdminClient> = endpoints.map(|endpoint| self.admin_client_for(endpoint)).try_collect()?;
        Ok((!nodes.is_empty()).then(|| AdminClient::first_ready(nodes).selected_by(selection.source)))
    }

    fn admin_client_for(&self, endpoint: &str) -> anyhow::Result<AdminClient> {
        AdminClient::with_roots(endpoint, self.token.clone(), || self.roots())
    }

    /// Creates the tenants in `tenants` that do not exist yet, so that a first run works without
    /// setup.
    ///
    /// Fails instead of creating a tenant if the name looks like a typo or if the user passed a
    /// token. Setting `force` disables both checks. Without an HTTP endpoint, this function does
    /// nothing, so the tenants must already exist.
    pub async fn create_tenants(&self, tenants: &ActionCounts<'_>, force: bool) -> anyhow::Result<()> {
        let Some(admin) = self.admin_client()? else { return Ok(()) };
        let existing = match admin.call(ListTenants {}).await {
            // A caller without a token cannot list tenants but may still be able to submit actions.
            // The nodes check that the tenants exist.
            Err(error) if !force && self.token.is_none() && has_code(&error, Code::Unauthenticated) => return Ok(()),
            // The gateway and agent roles are not allowed to list tenants.
            Err(error) if !force && has_code(&error, Code::Forbidden) => return Ok(()),
            // A region that is cut off from the control group may still make decisions.
            Err(error) if !force && has_code(&error, Code::NoQuorum) => return Ok(()),
            existing => existing?,
        };

        let existing: BTreeSet<&str> = existing.iter().map(|spec| spec.tenant.as_str()).collect();
        let missing: Vec<&str> = tenants.keys().copied().filter(|tenant| !existing.contains(tenant)).collect();
        let objections = missing
            .iter()
            .filter_map(|tenant| suspected_typo(tenant, tenants, &existing, self.token.is_some()))
            .join(" ");
        if !force && !objections.is_empty() {
            return Err(exit_error(Exit::Usage, format!("{objections} (use --create-tenants to create it)")));
        }

        for tenant in missing {
            let ack = admin.call(PutTenant { tenant: tenant.to_string(), body: TenantSpec::new(tenant) }).await?;
            output::require_acknowledged(&ack).with_context(|| format!("creating tenant {tenant}"))?;
            eprint_line(&format!("created missing tenant {tenant}"));
        }
        Ok(())
    }

    /// Returns a client that spreads requests across all endpoints. No action is sent yet, but HTTP
    /// endpoints may be queried for their QUIC addresses.
    pub async fn connect(&self) -> anyhow::Result<Arc<dyn Decider>> {
        self.connect_with_capacity(1).await
    }

    /// Like [`Self::connect`], but uses enough connections for `in_flight` concurrent requests.
    pub async fn connect_with_capacity(&self, in_flight: usize) -> anyhow::Result<Arc<dyn Decider>> {
        let mut clients = self.clients().await?;
        // Only QUIC needs additional clients. With HTTP, every in-flight request has its own
        // connection.
        if self.protocol() == Protocol::Quic {
            for _ in 1..in_flight.div_ceil(clients.len() * QUIC_IN_FLIGHT) {
                clients.extend(self.clients().await?);
            }
        }
        Ok(Arc::new(RoundRobin { clients, next: AtomicUsize::new(0) }))
    }

    /// Like [`Self::connect`], but sends all requests to the first endpoint that responds,
    /// regardless of which node is the leader.
    pub async fn connect_in_order(&self) -> anyhow::Result<Arc<dyn Decider>> {
        let (builder, endpoints) = self.builder().await?;
        Ok(Arc::new(build_client(builder.endpoints(endpoints).follow_leaders(false))?))
    }

    /// Returns one client per endpoint. The result is never empty. Each client prefers its own
    /// endpoint and fails over to the others.
    pub async fn clients(&self) -> anyhow::Result<Vec<Client>> {
        let (builder, endpoints) = self.builder().await?;
        let clients = (0..endpoints.len()).map(|first| {
            let mut rotated = endpoints.clone();
            rotated.rotate_left(first);
            build_client(builder.clone().endpoints(rotated))
        });
        clients.collect()
    }

    /// Returns a configured client builder and the endpoints for the selected protocol.
    ///
    /// The credential is `--token`, or else the user's SSO token, or else the profile's API key.
    async fn builder(&self) -> anyhow::Result<(Builder, Vec<String>)> {
        let mut endpoints = self.selection()?.endpoints;
        let mut token = match (&self.token, self.admin_client()?) {
            (None, Some(admin)) => Box::pin(logins::token_for(&admin.origin())).await,
            (explicit, _) => explicit.clone(),
        };
        if token.is_none()
            && let Some(profile) = Profile::covering(&endpoints)
        {
            token = profile.credential()?;
        }

        let mut builder = Client::builder();
        if let Some(token) = token {
            builder = builder.key(token);
        }
        let is_quic = self.protocol() == Protocol::Quic;
        if is_quic || endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
            builder = builder.root_certificates(SERVER_NAME, self.roots()?);
        }
        if is_quic {
            builder = builder.protocol(nethical_client::Protocol::Quic);
            endpoints = self.resolve_quic_addresses(&endpoints).await?;
        }
        Ok((builder, endpoints))
    }

    /// Resolves each endpoint to a QUIC address. A `quic://` endpoint is used directly. For an HTTP
    /// endpoint, the address is read from the node's status.
    async fn resolve_quic_addresses(&self, endpoints: &[String]) -> anyhow::Result<Vec<String>> {
        let mut servers = Vec::new();
        for endpoint in endpoints {
            if let Some(server) = endpoint.strip_prefix("quic://") {
                servers.push(resolve_address(server.trim_end_matches('/')).await?);
                continue;
            }
            let admin = self.admin_client_for(endpoint)?;
            let status = admin.call(GetStatus {}).await?;
            let server = find_quic_address(&admin.address(), &status);
            let hint = || format!("{endpoint} did not report its QUIC address; specify it as quic://host:port");
            servers.push(resolve_address(&server.with_context(hint)?).await?);
        }
        Ok(servers)
    }
}

fn build_client(builder: Builder) -> anyhow::Result<Client> {
    builder
        .build()
        .map_err(|error| exit_error(Exit::Usage, format!("{error}; use http://host:port or quic://host:port")))
}

/// Returns the reason why a missing tenant should not be created automatically, if there is one.
/// There are two reasons:
///
/// - The name may be a typo. It resembles the name of an existing tenant, or of another tenant in
///   `tenants` that has at least as many actions.
/// - The user passed a token, which indicates a cluster whose administrators create tenants
///   explicitly.
fn suspected_typo(
    tenant: &str,
    tenants: &ActionCounts<'_>,
    existing: &BTreeSet<&str>,
    has_token: bool,
) -> Option<String> {
    let busier = tenants.iter().filter(|(other, count)| **other != tenant && **count >= tenants[tenant]);
    let similar = existing.iter().chain(busier.map(|(other, _)| other)).find(|known| is_typo(tenant, known));
    match similar {
        Some(similar) => Some(format!("there is no tenant {tenant:?}: did you mean {similar:?}?")),
        None => has_token.then(|| format!("there is no tenant {tenant:?}")),
    }
}

/// Resolves `host:port` to its first address.
async fn resolve_address(server: &str) -> anyhow::Result<String> {
    let mut addresses = tokio::net::lookup_host(server)
        .await
        .map_err(|error| exit_error(Exit::Usage, format!("quic://{server}: {error}; expected quic://host:port")))?;
    Ok(addresses.next().with_context(|| format!("cannot resolve {server}"))?.to_string())
}

/// Distributes calls round-robin across several clients.
struct RoundRobin {
    clients: Vec<Client>,
    next: AtomicUsize,
}

impl Decider for RoundRobin {
    fn decide(&self, actions: Vec<Action>) -> BoxFuture<'_, Vec<ItemAnswer>> {
        let index = self.next.fetch_add(1, Ordering::Relaxed) % self.clients.len();
        Box::pin(self.clients[index].decide(actions))
    }
}

/// Finds the QUIC address of the node whose HTTP address is `address`. If no node matches and the
/// cluster has only one node, returns that node's QUIC address.
fn find_quic_address(address: &str, status: &ClusterStatus) -> Option<String> {
    let normalize = |text: &str| text.trim_start_matches("http://").replace("localhost", "127.0.0.1");
    let matching = status.nodes.iter().find(|node| normalize(&node.http) == normalize(address));
    let node = matching.or_else(|| if status.nodes.len() == 1 { status.nodes.first() } else { None })?;
    Some(node.quic.trim_start_matches("quic://").to_owned())
}

fn read_ca(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).map_err(|error| {
        let hint = "pass its path with --ca (`nethical dev` writes it to DIR/ca/ca.pem)";
        exit_error(Exit::Usage, format!("cannot read the cluster's CA certificate {}: {error}; {hint}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use nethical_protocol::status::NodeStatus;
    use nethical_protocol::topology::MemberState;

    fn node(id: u64, http: &str, quic: &str) -> NodeStatus {
        let region = String::new();
        let http = http.to_owned();
        let quic = quic.to_owned();
        let state = MemberState::Up;
        let pid = None;
        let started_ms = None;
        let unreachable_since_ms = None;
        let zone = String::new();
        let presumed_dead = false;
        let ready = true;
        let leader_of = Vec::new();
        NodeStatus {
            id,
            region,
            zone,
            presumed_dead,
            state,
            http,
            quic,
            pid,
            started_ms,
            unreachable_since_ms,
            ready,
            fault: None,
            broken_links: Vec::new(),
            leader_of,
            detector: None,
        }
    }

    #[test]
    fn a_tenant_whose_name_may_be_a_typo_is_not_created_automatically() {
        let file = BTreeMap::from([("airline", 9), ("arline", 1), ("shop", 3), ("team-1", 1), ("team-2", 1)]);
        let objections = |existing: &[&str], has_token| {
            let existing = existing.iter().copied().collect();
            file.keys()
                .filter(|tenant| suspected_typo(tenant, &file, &existing, has_token).is_some())
                .copied()
                .collect::<Vec<_>>()
        };
        assert_eq!(objections(&[], false), ["arline"], "the file also contains the correct name");
        assert_eq!(objections(&["shops"], false), ["arline", "shop"]);
        assert_eq!(objections(&[], true).len(), 5, "administrators create tenants by name");
        let message = suspected_typo("arline", &file, &BTreeSet::from(["airline"]), false).expect("a slip");
        assert_eq!(message, "there is no tenant \"arline\": did you mean \"airline\"?");
    }

    #[test]
    fn administrative_requests_use_the_given_ca_file() {
        let empty = tempfile::NamedTempFile::new().expect("a file");
        let endpoint = vec!["https://127.0.0.1:1".to_owned()];
        let target = TargetArgs { endpoint, protocol: None, ca: empty.path().to_owned(), token: None, batch: 1 };

        let error = target.admin_client().expect_err("the file is not a CA certificate");

        assert!(error.to_string().contains("contains no certificate"), "{error}");
    }

    #[test]
    fn an_http_address_maps_to_the_quic_address_of_the_same_node() {
        let nodes =
            vec![node(1, "127.0.0.1:8001", "127.0.0.1:9001"), node(2, "http://127.0.0.1:8002", "127.0.0.1:9002")];
        let status = ClusterStatus { nodes, ..ClusterStatus::default() };
        assert_eq!(find_quic_address("127.0.0.1:8002", &status).as_deref(), Some("127.0.0.1:9002"));
        assert_eq!(find_quic_address("localhost:8001", &status).as_deref(), Some("127.0.0.1:9001"));
        assert_eq!(find_quic_address("127.0.0.1:8009", &status), None);
    }
}
