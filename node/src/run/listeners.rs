//! Opens the listeners of a node for clients, and its port for probes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::watch;

use nethical_cluster::admission::fairness;
use nethical_cluster::api::Service;
use nethical_cluster::start::handles::NodeHandles;
use nethical_env::Scope;
use nethical_os::quic::QuicPeerTransport;
use nethical_protocol::network::Network;

use crate::config::NodeConfig;
use crate::renewal;
use crate::server::admission::bans::Bans;
use crate::server::admission::{Admission, Settings};
use crate::server::http::routes;
use crate::server::{Stop, http, listen, quic};
use crate::supervisor::TaskSupervisor;

/// Maximum number of connections at the port for probes.
const PROBES_MAX: usize = 64;
/// Open files that are kept for logs, segments and other nodes.
const FILES_RESERVED: usize = 2_048;

/// The task of a listener.
pub type ListenerTask = tokio::task::JoinHandle<()>;

/// Returns the bans that the listeners obey. In a development cluster, this machine is never
/// banned.
pub fn bans(config: &NodeConfig, handles: &NodeHandles) -> Arc<Bans> {
    let mut spared = config.proxies.clone();
    if config.admin_token.is_none() {
        spared.extend(["127.0.0.0/8", "::1"].map(|own| own.parse::<Network>().expect("a network")));
    }
    Arc::new(Bans::with_exempt_networks(spared, &handles.admission))
}

/// Returns the node's admission control, and starts to look for floods.
fn admission(config: &NodeConfig, scope: &Scope, handles: &NodeHandles, bans: Arc<Bans>) -> Arc<Admission> {
    let runtime = tokio::runtime::Handle::current().metrics();
    let busy = move || {
        let workers = (0..runtime.num_workers()).map(|worker| runtime.worker_total_busy_duration(worker));
        workers.sum::<Duration>() / runtime.num_workers() as u32
    };
    scope.spawn(fairness::judge(handles.admission.clone(), config.overload_throttle_percent, busy));
    let settings = Settings {
        admin_token: config.admin_token.clone(),
        developer_token: config.developer_token.clone(),
        actions_per_second: config.actions_per_second,
        requests_per_second: config.requests_per_second,
    };
    Admission::new(settings, bans, handles.admission.floods.clone(), handles.env.clock.clone())
}

/// Raises this process's limit of open files, which is often 1,024, as far as the system allows.
/// Returns the number of connections that fit.
fn allow_connections() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
    let fit = files.saturating_sub(FILES_RESERVED).max(files / 2).min(listen::CONNECTIONS_MAX);
    if fit < listen::CONNECTIONS_MAX {
        tracing::warn!(files, connections_max = fit, "the limit of open files bounds connections; raise `ulimit -Hn`");
    }
    fit
}

/// Opens the listeners for clients, and the one for probes if the configuration has one.
pub async fn open(
    config: &NodeConfig,
    scope: &Scope,
    listener: TcpListener,
    handles: &NodeHandles,
    (stop, bans): (Stop, &Arc<Bans>),
    (files, transport): (renewal::Files, Arc<QuicPeerTransport>),
) -> anyhow::Result<Vec<ListenerTask>> {
    let supervisor = Arc::new(TaskSupervisor(handles.supervision.clone()));
    let service: Arc<dyn Service> = Arc::new(handles.service(|handlers| supervisor.register(handlers)));
    let admission = admission(config, scope, handles, bans.clone());
    let options = http::Options {
        body_bytes_max: config.body_bytes_max,
        public_url: config.public_url.clone(),
        ..Default::default()
    };
    let cookies = http::Cookies::of(&handles.keyring).context("the keyring has no key-encryption key")?;
    let http = http::HttpServer::new(service.clone(), admission.clone(), cookies, options);
    let endpoint = quic::bind(config.quic_listen, &files.quic()?)?;
    let tls = if config.has_http_tls { Some(watch::channel(renewal::http_tls(&files)?)) } else { None };
    let (tls, shown_tls) = tls.unzip();
    let listening = listen::Options {
        tls: shown_tls,
        connections_max: allow_connections(),
        bans: bans.clone(),
        ..Default::default()
    };
    let serving = listen::serve(listener, routes::router(&http, |_| true), listening, scope.clone(), stop.clone());
    let mut listeners = vec![scope.spawn(serving)];
    if let Some(address) = config.health_listen {
        let listener = TcpListener::bind(address).await.with_context(|| format!("port for probes on {address}"))?;
        let options = listen::Options { name: "health", connections_max: PROBES_MAX, ..Default::default() };
        let serving =
            listen::serve(listener, routes::router(&http, routes::is_monitoring), options, scope.clone(), stop.clone());
        listeners.push(scope.spawn(serving));
    }
    let shown = renewal::TlsEndpoints { transport, quic: endpoint.clone(), http: tls };
    let machine = handles.machine.clone();
    let note = move |ends_s| machine.record_certificate_expiry(ends_s);
    scope.spawn(renewal::watch_files(config.clone(), files, shown, note));
    listeners.push(scope.spawn(quic::serve(endpoint, service, admission, scope.clone(), stop)));
    Ok(listeners)
}
