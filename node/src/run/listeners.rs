//! Opens a node's client listeners and its health listener.

use std::sync::Arc;

use anyhow::Context;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::watch;

use nethical_cluster::operations::cluster_keys;
use nethical_cluster::runtime::api::Service;
use nethical_cluster::start::handles::NodeHandles;
use nethical_env::Scope;
use nethical_os::socket::bind_tcp;
use nethical_protocol::network::Network;

use crate::certs::Ca;
use crate::config::NodeConfig;
use crate::renewal::{self, ListenerTls, TlsEndpoints};
use crate::server::admission::bans::Bans;
use crate::server::admission::{Admission, BatchQueue, Settings};
use crate::server::http::routes;
use crate::server::{StopSignal, http, listen, quic};
use crate::supervisor::TaskSupervisor;

/// Maximum number of connections to the health listener.
const HEALTH_CONNECTIONS_MAX: usize = 64;
/// Maximum number of connections to the console's listener.
const CONSOLE_CONNECTIONS_MAX: usize = 128;
/// Number of file descriptors reserved for log files, segment files and connections to other nodes.
const FILES_RESERVED: usize = 2_048;

/// Handle of the task that runs a listener.
pub type ListenerTask = tokio::task::JoinHandle<()>;

/// The TCP sockets of the client listeners. They are bound before the node starts, so that a port in use
/// is reported early.
pub struct Sockets {
    http: TcpListener,
    console: Option<(TcpListener, http::LoopbackConsole)>,
}

impl Sockets {
    /// Binds `listen.http`, and `listen.console` if it is set.
    pub fn bind(config: &NodeConfig) -> anyhow::Result<Self> {
        let address = config.http_listen;
        let http = bind_tcp(address).with_context(|| format!("binding the HTTP listener to {address}"))?;
        let Some(address) = config.console_listen else { return Ok(Self { http, console: None }) };

        let socket = bind_tcp(address).with_context(|| format!("binding listen.console to {address}"))?;
        let console = http::LoopbackConsole::new(format!("http://{}", socket.local_addr()?))?;
        Ok(Self { http, console: Some((socket, console)) })
    }

    /// Returns the URL of the console's own listener, if it has one.
    pub fn console_url(&self) -> Option<&str> {
        self.console.as_ref().map(|(_, console)| console.url.as_str())
    }
}

/// Creates the ban list that the listeners enforce. Configured proxies are never banned. In a
/// development cluster, which has no admin token, loopback addresses are also exempt.
pub fn build_bans(config: &NodeConfig, handles: &NodeHandles) -> Arc<Bans> {
    let mut exempt_networks = config.proxies.clone();
    if config.admin_token.is_none() {
        exempt_networks.extend(["127.0.0.0/8", "::1"].map(|loopback| loopback.parse::<Network>().expect("a network")));
    }
    Arc::new(Bans::with_exempt_networks(exempt_networks, &handles.ban_sharing))
}

/// Creates the node's admission control.
fn build_admission(config: &NodeConfig, handles: &NodeHandles, bans: Arc<Bans>) -> Arc<Admission> {
    let settings = Settings {
        requires_credentials: config.admin_token.is_some(),
        developer_token: config.developer_token.clone(),
        actions_per_second: config.actions_per_second,
        requests_per_second: config.requests_per_second,
    };
    let router = &handles.router;
    let batch_queue =
        BatchQueue { scheduler: router.context.scheduler.clone(), control_cache: router.control_cache.clone() };
    Admission::new(settings, bans, router.active_tenants.clone(), Some(batch_queue), handles.env.clock.clone())
}

/// Raises the process's soft limit on open files, which is often 1,024, to the hard limit. Returns
/// the maximum number of connections that the new limit allows.
fn raise_file_limit() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
    // Even if the limit is too low for the reserve, half of the files are available for
    // connections.
    let connections_max = files.saturating_sub(FILES_RESERVED).max(files / 2).min(listen::CONNECTIONS_MAX);
    if connections_max < listen::CONNECTIONS_MAX {
        tracing::warn!(
            files,
            connections_max = connections_max,
            "the open file limit is low, so this node accepts fewer connections; raise `ulimit -Hn`"
        );
    }
    connections_max
}

/// Opens the client listeners, and the health listener if `listen.health` is set.
pub async fn open(
    config: &NodeConfig,
    scope: &Scope,
    sockets: Sockets,
    handles: &NodeHandles,
    stop: StopSignal,
    bans: &Arc<Bans>,
    initial_tls: ListenerTls,
) -> anyhow::Result<Vec<ListenerTask>> {
    let supervisor = Arc::new(TaskSupervisor(handles.supervision.clone()));
    let service: Arc<dyn Service> = Arc::new(handles.service(|handlers| {
        supervisor.register(handlers);
        cluster_keys::register(&handles.cluster_keys, handlers, Ca::successor);
    }));
    let admission = build_admission(config, handles, bans.clone());
    let (console_socket, loopback_console) = sockets.console.unzip();
    let options = http::Options {
        body_bytes_max: config.body_bytes_max,
        public_url: config.public_url.clone(),
        loopback_console,
        ..Default::default()
    };
    let cookies = http::Cookies::for_keyring(&handles.keyring.latest().id);
    let http = http::HttpServer::new(service.clone(), admission.clone(), cookies, options);
    let endpoint = quic::bind(config.quic_listen, initial_tls.quic.clone())?;

    // Certificate renewal sends new TLS configurations to the HTTP listener through this channel.
    let (tls_sender, tls_receiver) = config.has_http_tls.then(|| watch::channel(initial_tls.http.clone())).unzip();
    let listen_options = listen::Options {
        tls: tls_receiver,
        connections_max: raise_file_limit(),
        bans: bans.clone(),
        proxies: config.proxies.as_slice().into(),
        ..Default::default()
    };
    let serving =
        listen::serve(sockets.http, routes::router(&http, |_| true), listen_options, scope.clone(), stop.clone());
    let mut listeners = vec![scope.spawn(serving)];

    if let Some(socket) = console_socket {
        let options =
            listen::Options { name: "console", connections_max: CONSOLE_CONNECTIONS_MAX, ..Default::default() };
        let serving = listen::serve(socket, routes::router(&http, |_| true), options, scope.clone(), stop.clone());
        listeners.push(scope.spawn(serving));
    }

    if let Some(address) = config.health_listen {
        let listener = bind_tcp(address).with_context(|| format!("binding listen.health to {address}"))?;
        let options = listen::Options { name: "health", connections_max: HEALTH_CONNECTIONS_MAX, ..Default::default() };
        let serving =
            listen::serve(listener, routes::router(&http, routes::is_monitoring), options, scope.clone(), stop.clone());
        listeners.push(scope.spawn(serving));
    }

    let endpoints = TlsEndpoints { quic: endpoint.clone(), http: tls_sender };
    scope.spawn(renewal::run(config.clone(), handles.keyring.subscribe(), initial_tls, endpoints));
    listeners.push(scope.spawn(quic::serve(endpoint, service, admission, scope.clone(), stop)));
    Ok(listeners)
}
