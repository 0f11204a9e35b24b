//! The QUIC listener: an endpoint with ALPN `nethical/1`, and long-lived streams of frames
//! (protocol::frame, ::message).
//!
//! Connections, streams, frames and bytes in flight are bounded. If all permits are taken,
//! [`super::admission::connections`] says whose connection ends. A client that breaks the framing
//! gets one problem frame, and its connection is closed. A client that sends a whole frame with
//! invalid content gets a problem and can continue.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connection, ConnectionError, Endpoint, Incoming, VarInt};
use rustls_pki_types::CertificateDer;

use nethical_cluster::api::Service;
use nethical_env::Scope;
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::error::{Class, Problem};
use nethical_protocol::message::ALPN_CLIENT;

use super::admission::Admission;
use super::admission::bans::{BanReason, Bans};
use super::admission::connections::{ConnectionPermit, ConnectionTable};
use super::admission::fair_share::{FairShare, holder_of};
use super::authorized::{Authorized, Origin};
use super::listen::CONNECTIONS_MAX;
use super::{Stop, stopped, tls, token};
use crate::certs::Identity;

mod frames;
mod stream;

#[cfg(test)]
mod tests;

/// Maximum number of open streams of a client; the SDK uses a few.
const STREAMS_PER_CONNECTION_MAX: u32 = 8;
/// Maximum total size of unanswered frames of clients without a credential. They only need to show
/// one.
const UNAUTHENTICATED_BYTES_MAX: usize = 4 * frames::BYTES_IN_FLIGHT_MIN;
/// Bytes that a client without a credential may send ahead of what the listener has read.
const UNAUTHENTICATED_WINDOW: VarInt = VarInt::from_u32(64 * 1024);
/// The same for a caller: more than all its streams hold.
const CALLERS_WINDOW: VarInt = VarInt::from_u32(16 * 1024 * 1024);
/// Time limit for the handshake, from the client's first packet.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);
/// Time without packets after which a connection is closed.
const IDLE_WAIT: Duration = Duration::from_secs(60);
/// Size of the socket's buffers in each direction. The kernel only uses memory for what they hold.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Interval in which a client must send or get something on a stream, or its connection rests.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Time for unanswered frames to be answered when the node stops.
const DRAIN_WAIT: Duration = Duration::from_secs(10);
/// Close code of an orderly end.
const CLOSED_ORDERLY: VarInt = VarInt::from_u32(0);
/// Close code for a client whose permit somebody else needs.
const CLOSED_FOR_OTHERS: VarInt = VarInt::from_u32(2);

/// The state that all streams share.
#[derive(Clone)]
struct QuicServer {
    service: Arc<dyn Service>,
    admission: Arc<Admission>,
    /// The caller before a stream has shown a key.
    first: Arc<Caller>,
    /// Bytes of the unanswered frames of clients without a credential.
    unauthenticated_bytes: Arc<FairShare>,
    scope: Scope,
    stop: Stop,
}

impl QuicServer {
    /// Returns what a stream of a caller uses.
    fn user(&self, caller: Arc<Caller>, connection: &Connection) -> frames::User {
        let address = connection.remote_address().ip();
        let budget =
            if caller.role == Role::Public { &self.unauthenticated_bytes } else { &self.admission.request_bytes };
        let budget = budget.clone();
        let holder = holder_of(&caller, Some(address));
        let origin = Origin { listener: "quic", route: ("", ""), address };
        frames::User { api: Authorized::new(&self.service, &self.admission, caller, origin), budget, holder }
    }
}

/// The state that the streams of one connection share.
struct Client {
    connection: Connection,
    permit: Arc<ConnectionPermit>,
    /// True if its last credential is served at a banned address.
    passes: AtomicBool,
}

impl Client {
    /// Gives the connection the standing of a caller.
    fn belongs_to(&self, caller: &Caller, admission: &Admission) {
        self.passes.store(admission.is_exempt_from_bans(caller), Ordering::Relaxed);
        if caller.role != Role::Public {
            self.permit.belongs_to(caller);
            self.connection.set_receive_window(CALLERS_WINDOW);
        }
    }
}

/// Opens the endpoint. Port 0 picks a free port, which the endpoint reports.
pub fn bind(listen: SocketAddr, identity: &Identity) -> anyhow::Result<Endpoint> {
    let config = configured(identity)?;
    let runtime = Arc::new(quinn::TokioRuntime);
    socket(listen)
        .and_then(|socket| Endpoint::new(quinn::EndpointConfig::default(), Some(config), socket, runtime))
        .with_context(|| format!("QUIC listener on {listen}"))
}

/// Returns the endpoint's configuration for new connections.
///
/// # Errors
/// Fails if the key is not the certificate's.
pub fn configured(identity: &Identity) -> anyhow::Result<quinn::ServerConfig> {
    let tls = tls::configured(identity, &[ALPN_CLIENT])?;
    let crypto = QuicServerConfig::try_from(tls).context("QUIC's cipher suite")?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let mut transport = quinn::TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(STREAMS_PER_CONNECTION_MAX.into())
        .max_concurrent_uni_streams(0u32.into())
        .receive_window(UNAUTHENTICATED_WINDOW)
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(IDLE_WAIT.try_into().context("idle time")?));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// Binds a socket with larger buffers, because the default ones drop bursts of a busy client. The
/// listener works without them if the system refuses.
fn socket(listen: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind(listen)?;
    let handle = socket2::SockRef::from(&socket);
    let larger = handle.set_recv_buffer_size(SOCKET_BUFFER_BYTES).and(handle.set_send_buffer_size(SOCKET_BUFFER_BYTES));
    if let Err(error) = larger {
        tracing::warn!(%error, "the QUIC listener keeps its small buffers");
    }
    Ok(socket)
}

/// Serves until `stop` turns true, then answers the remaining frames and closes the endpoint.
pub async fn serve(
    endpoint: Endpoint,
    service: Arc<dyn Service>,
    admission: Arc<Admission>,
    scope: Scope,
    mut stop: Stop,
) {
    let permits = ConnectionTable::new("quic", CONNECTIONS_MAX);
    let first = Arc::new(Caller::public());
    let unauthenticated_bytes = FairShare::new(UNAUTHENTICATED_BYTES_MAX);
    let server =
        QuicServer { service, admission, first, unauthenticated_bytes, scope: scope.clone(), stop: stop.clone() };
    loop {
        let incoming = tokio::select! {
            biased;
            () = stopped(&mut stop) => break,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { break };
        if let Some((incoming, permit)) = admit(incoming, &permits) {
            scope.spawn(handshake(server.clone(), incoming, permit));
        }
    }
    endpoint.set_server_config(None);
    let drained = tokio::time::timeout(DRAIN_WAIT, permits.emptied()).await.is_ok();
    endpoint.close(CLOSED_ORDERLY, b"stopping");
    tracing::info!(drained, "quic listener closed");
}

/// Gives a client a permit, or refuses it. If the listener is crowded, a client must first prove
/// that it receives at its address: nobody loses a permit to a made-up one.
fn admit(incoming: Incoming, permits: &Arc<ConnectionTable>) -> Option<(Incoming, Arc<ConnectionPermit>)> {
    let address = incoming.remote_address().ip();
    if permits.is_crowded() && !incoming.remote_address_validated() && incoming.may_retry() {
        let _sent = incoming.retry();
        return None;
    }
    match permits.take(address) {
        Some(permit) => Some((incoming, permit)),
        None => {
            incoming.refuse();
            None
        }
    }
}

async fn handshake(server: QuicServer, incoming: Incoming, permit: Arc<ConnectionPermit>) {
    let address = incoming.remote_address().ip();
    let bans = server.admission.bans.clone();
    let connected = async { incoming.accept()?.await };
    let connection = match tokio::time::timeout(HANDSHAKE_WAIT, connected).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return tracing::debug!(%error, "quic handshake failed"),
        Err(_) => return tracing::debug!("quic handshake took too long"),
    };
    let first = match first_caller(&server, &connection) {
        Ok(caller) => Arc::new(caller),
        Err(problem) => return connection.close(CLOSED_ORDERLY, problem.code.as_str().as_bytes()),
    };
    let client = Arc::new(Client { connection: connection.clone(), permit: permit.clone(), passes: false.into() });
    client.belongs_to(&first, &server.admission);
    let (server, stop) = (QuicServer { first, ..server.clone() }, server.stop);
    tokio::select! {
        () = run(server, &client) => {}
        () = permit.taken() => return connection.close(CLOSED_FOR_OTHERS, b"others need the permit"),
        () = watch_activity(&client, &bans) => return connection.close(CLOSED_FOR_OTHERS, b"too many errors"),
    }
    // A stream closes the connection of a client that breaks the framing.
    if matches!(connection.close_reason(), Some(ConnectionError::LocallyClosed)) && !*stop.borrow() {
        bans.count(address, BanReason::Protocol);
    }
}

/// Returns the caller by the client's certificate or its address.
///
/// # Errors
/// Fails if the node cannot know at present who has which rights. A client that comes back may
/// succeed.
fn first_caller(server: &QuicServer, connection: &Connection) -> Result<Caller, Problem> {
    let chain = connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
    let names = chain.map(|chain| tls::names_in(&chain)).unwrap_or_default();
    if names.is_empty() {
        return Ok(token::without_token(&server.admission.settings, Some(connection.remote_address().ip())));
    }
    match server.service.identify(&Proof::Certificate(names)) {
        Err(problem) if problem.code.class() != Class::Retry => Ok(Caller::public()),
        known => known,
    }
}

/// Lets a connection work while something moves on its streams. Returns if its address is banned,
/// and it has had time to show a credential that passes.
#[allow(clippy::disallowed_methods, reason = "the node's outermost layer looks at a connection from time to time")]
async fn watch_activity(Client { connection, permit, passes }: &Client, bans: &Bans) {
    let mut seen = None;
    while seen.is_none() || passes.load(Ordering::Relaxed) || !bans.is_banned(connection.remote_address().ip()) {
        let stats = connection.stats();
        let moved = Some(stats.frame_rx.stream + stats.frame_tx.stream);
        let _work = (moved != seen).then(|| permit.work());
        seen = moved;
        tokio::time::sleep(IDLE_AFTER).await;
    }
}

/// Serves one client until it leaves or breaks the framing, or the process stops.
async fn run(server: QuicServer, client: &Arc<Client>) {
    let connection = &client.connection;
    let mut stop = server.stop.clone();
    let mut streams = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = stopped(&mut stop) => break,
            accepted = connection.accept_bi() => match accepted {
                Ok((send, receive)) => {
                    let work = stream::run(server.clone(), client.clone(), send, receive);
                    streams.push(server.scope.spawn(work));
                }
                Err(_) => return,
            },
            Some(_) = streams.next() => {}
        }
    }
    while streams.next().await.is_some() {}
    connection.close(CLOSED_ORDERLY, b"stopping");
}
