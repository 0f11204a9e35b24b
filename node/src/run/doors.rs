//! Opens the doors of a node for clients, and its port for probes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::sync::watch;

use nethical_cluster::api::Governor;
use nethical_cluster::governor::NodeGovernor;
use nethical_cluster::upkeep::floods;
use nethical_host::quic::QuicWire;
use nethical_world::Scope;

use crate::config::NodeConfig;
use crate::config::networks::Network;
use crate::door::bans::Bans;
use crate::door::scoped::Rates;
use crate::door::{Stop, http, listen, quic};
use crate::renewal;
use crate::supervisor::TaskSupervisor;

/// Maximum number of connections at the port for probes.
const PROBES_MAX: usize = 64;

/// The task of a door.
pub type Door = tokio::task::JoinHandle<()>;

/// Returns the bans that the doors obey. In a development cluster, this machine is never banned.
pub fn bans(config: &NodeConfig, governor: &NodeGovernor) -> Arc<Bans> {
    let mut spared = config.proxies.clone();
    if config.admin_token.is_none() {
        spared.extend(["127.0.0.0/8", "::1"].map(|own| own.parse::<Network>().expect("a network")));
    }
    Arc::new(Bans::sparing(spared, &governor.core().shared))
}

/// Returns the rates that the doors obey, and starts to look for floods.
fn rates(config: &NodeConfig, scope: &Scope, governor: &NodeGovernor) -> Arc<Rates> {
    let (core, runtime) = (governor.core(), tokio::runtime::Handle::current().metrics());
    let busy = move || {
        let workers = (0..runtime.num_workers()).map(|worker| runtime.worker_total_busy_duration(worker));
        workers.sum::<Duration>() / runtime.num_workers() as u32
    };
    scope.spawn(floods::judge(core.clone(), config.flood_percent, busy));
    Rates::new(config.actions_per_second, core.shared.floods.clone(), core.shared.world.clock.clone())
}

/// Opens the doors for clients, and the one for probes if the configuration has one.
pub async fn open(
    config: &NodeConfig,
    scope: &Scope,
    listener: TcpListener,
    governor: &NodeGovernor,
    (stop, bans): (Stop, &Arc<Bans>),
    (files, wire): (renewal::Files, Arc<QuicWire>),
) -> anyhow::Result<Vec<Door>> {
    let shared: Arc<dyn Governor> = Arc::new(governor.clone());
    let rates = Some(rates(config, scope, governor));
    let options = http::Options {
        rates: rates.clone(),
        body_bytes_max: config.body_bytes_max,
        admin_token: config.admin_token.clone(),
        regions: config.residency.regions,
        bans: bans.clone(),
        ..Default::default()
    };
    let mut http = http::Door::new(shared.clone(), options);
    http.supervisor = Some(TaskSupervisor(governor.core().clone()));
    let endpoint = quic::bind(config.quic_listen, &files.quic()?)?;
    let tls = if config.has_http_tls { Some(watch::channel(renewal::http_tls(&files)?)) } else { None };
    let (tls, shown_tls) = tls.unzip();
    let listening = listen::Options { tls: shown_tls, bans: bans.clone(), ..Default::default() };
    let serving = listen::serve(listener, http.router(), listening, scope.clone(), stop.clone());
    let mut doors = vec![scope.spawn(served("http", serving))];
    if let Some(address) = config.health_listen {
        let listener = TcpListener::bind(address).await.with_context(|| format!("port for probes on {address}"))?;
        let options = listen::Options { name: "health", connections_max: PROBES_MAX, ..Default::default() };
        let serving = listen::serve(listener, http.health_router(), options, scope.clone(), stop.clone());
        doors.push(scope.spawn(served("health", serving)));
    }
    let shown = renewal::Shown { wire, quic: endpoint.clone(), http: tls };
    let core = governor.core().clone();
    let note = move |ends_s| core.shared.machine.note_certificate(ends_s);
    scope.spawn(renewal::keep(config.clone(), files, shown, note));
    let admin_token = config.admin_token.clone();
    let options = quic::Options { admin_token, rates, bans: bans.clone(), ..Default::default() };
    let work_scope = scope.clone();
    doors.push(scope.spawn(async move {
        if let Err(error) = quic::serve(endpoint, options, shared, work_scope, stop).await {
            tracing::error!(%error, "the QUIC door has closed");
        }
    }));
    Ok(doors)
}

/// Ends the task of an HTTP port with a word in the log.
async fn served(name: &str, served: impl Future<Output = std::io::Result<()>>) {
    if let Err(error) = served.await {
        tracing::error!(%error, "the {name} door has closed");
    }
}
