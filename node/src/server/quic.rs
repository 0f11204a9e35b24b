//! The QUIC listener. It serves the ALPN protocol `nethical/1`, in which clients send frames over
//! long-lived streams (see `nethical_protocol::frame` and `nethical_protocol::message`).
//!
//! The numbers of connections, streams, frames and in-flight bytes are all limited. When the
//! maximum number of connections is reached, [`super::admission::connections`] chooses which
//! connection to evict. A client that violates the frame format receives one error frame, and its
//! connection is closed. A client that sends a well-formed frame with invalid content receives an
//! error and can continue.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connection, ConnectionError, Endpoint, Incoming, VarInt};
use rustls_pki_types::CertificateDer;

use nethical_cluster::runtime::api::Service;
use nethical_env::Scope;
use nethical_os::socket::{bind_udp, canonical};
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::error::{Class, Problem};
use nethical_protocol::message::ALPN_CLIENT;

use super::admission::Admission;
use super::admission::bans::{BanReason, Bans};
use super::admission::connections::{ConnectionPermit, ConnectionTable};
use super::admission::fair_share::{FairShare, holder_key};
use super::authorized::{Authorized, RequestOrigin};
use super::listen::CONNECTIONS_MAX;
use super::{StopSignal, tls, token, wait_for_stop};
use crate::certs::Identity;

mod frames;
mod stream;

#[cfg(test)]
mod tests;

/// Maximum number of open streams per connection. The SDK uses only a few.
const STREAMS_PER_CONNECTION_MAX: u32 = 8;
/// Maximum total size of the in-flight frames of all unauthenticated clients. It can be small,
/// because these clients only need to present a credential.
const UNAUTHENTICATED_BYTES_MAX: usize = 4 * frames::BYTES_IN_FLIGHT_MIN;
/// The flow control window of an unauthenticated client: how many bytes it may send beyond what the
/// listener has read.
const UNAUTHENTICATED_WINDOW: VarInt = VarInt::from_u32(64 * 1024);
/// The flow control window of an authenticated client's connection. It is larger than the windows
/// of all streams on the connection combined.
const AUTHENTICATED_WINDOW: VarInt = VarInt::from_u32(16 * 1024 * 1024);
/// Timeout for the handshake, measured from the client's first packet.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection is closed after this much time without any packets.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A connection counts as idle if no stream data is sent or received for this long.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// How long in-flight frames have to complete when the node shuts down.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The QUIC close code for a graceful close.
const CLOSE_CODE_GRACEFUL: VarInt = VarInt::from_u32(nethical_protocol::message::CLOSE_CODE_GRACEFUL);
/// The QUIC close code for a client that is evicted or banned.
const CLOSE_CODE_EVICTED: VarInt = VarInt::from_u32(2);

/// The state that all streams share.
#[derive(Clone)]
struct QuicServer {
    service: Arc<dyn Service>,
    admission: Arc<Admission>,
    /// The initial identity of each stream. It applies until the client presents an API key on that
    /// stream.
    initial_caller: Arc<Caller>,
    /// The memory budget for the in-flight frames of unauthenticated clients.
    unauthenticated_bytes: Arc<FairShare>,
    scope: Scope,
    stop: StopSignal,
}

impl QuicServer {
    /// Returns the service handle and the memory budget for a stream of `caller`.
    fn stream_caller(&self, caller: Arc<Caller>, connection: &Connection) -> frames::StreamCaller {
        let address = client_ip(connection);
        let budget =
            if caller.role == Role::Public { &self.unauthenticated_bytes } else { &self.admission.request_bytes };
        let budget = budget.clone();
        let holder = holder_key(&caller, Some(address));
        let origin = RequestOrigin { listener: "quic", route: ("", ""), address };
        frames::StreamCaller { api: Authorized::new(&self.service, &self.admission, caller, origin), budget, holder }
    }
}

/// The state that the streams of one connection share.
struct Client {
    connection: Connection,
    permit: Arc<ConnectionPermit>,
    /// Whether the most recently presented credential is exempt from address bans.
    is_exempt_from_bans: AtomicBool,
}

impl Client {
    /// Attributes the connection to `caller`, and updates its ban exemption and its flow control
    /// window accordingly.
    fn attribute_to(&self, caller: &Caller, admission: &Admission) {
        self.is_exempt_from_bans.store(admission.is_exempt_from_bans(caller), Ordering::Relaxed);
        if caller.role != Role::Public {
            self.permit.attribute_to(caller);
            self.connection.set_receive_window(AUTHENTICATED_WINDOW);
        }
    }
}

/// Binds the QUIC endpoint. If the port is 0, a free port is chosen, and the endpoint's
/// `local_addr` reports it.
pub fn bind(listen: SocketAddr, config: quinn::ServerConfig) -> anyhow::Result<Endpoint> {
    let runtime = Arc::new(quinn::TokioRuntime);
    bind_udp(listen)
        .and_then(|socket| Endpoint::new(quinn::EndpointConfig::default(), Some(config), socket, runtime))
        .with_context(|| format!("failed to bind the QUIC listener to {listen}"))
}

/// Builds the server configuration for new QUIC connections.
///
/// # Errors
/// Fails if the private key does not match the certificate.
pub fn server_config(identity: &Identity) -> anyhow::Result<quinn::ServerConfig> {
    let tls = tls::server_config(identity, &[ALPN_CLIENT])?;
    let crypto = QuicServerConfig::try_from(tls).context("failed to select the QUIC cipher suite")?;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let mut transport = quinn::TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(STREAMS_PER_CONNECTION_MAX.into())
        .max_concurrent_uni_streams(0u32.into())
        .receive_window(UNAUTHENTICATED_WINDOW)
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().context("invalid QUIC idle timeout")?));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// Returns the current IP address of a connection's client, which changes if the connection migrates.
fn client_ip(connection: &Connection) -> IpAddr {
    canonical(connection.remote_address()).ip()
}

/// Serves connections until `stop` becomes `true`, then responds to the in-flight frames and closes
/// the endpoint.
pub async fn serve(
    endpoint: Endpoint,
    service: Arc<dyn Service>,
    admission: Arc<Admission>,
    scope: Scope,
    mut stop: StopSignal,
) {
    let connections = ConnectionTable::new("quic", CONNECTIONS_MAX);
    let initial_caller = Arc::new(Caller::public());
    let unauthenticated_bytes = FairShare::new(UNAUTHENTICATED_BYTES_MAX);
    let server = QuicServer {
        service,
        admission,
        initial_caller,
        unauthenticated_bytes,
        scope: scope.clone(),
        stop: stop.clone(),
    };
    loop {
        let incoming = tokio::select! {
            biased;
            () = wait_for_stop(&mut stop) => break,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { break };
        if let Some((incoming, permit)) = admit(incoming, &connections) {
            scope.spawn(serve_connection(server.clone(), incoming, permit));
        }
    }
    endpoint.set_server_config(None);
    let drained = tokio::time::timeout(DRAIN_TIMEOUT, connections.wait_until_empty()).await.is_ok();
    endpoint.close(CLOSE_CODE_GRACEFUL, b"stopping");
    tracing::info!(drained, "quic listener closed");
}

/// Acquires a permit for an incoming connection, or refuses the connection.
///
/// Once the listener is more than half full, a new client must first validate its address with a
/// QUIC Retry. Otherwise an attacker could evict real clients by connecting from spoofed addresses.
fn admit(incoming: Incoming, connections: &Arc<ConnectionTable>) -> Option<(Incoming, Arc<ConnectionPermit>)> {
    let address = canonical(incoming.remote_address()).ip();
    if connections.is_over_half_full() && !incoming.remote_address_validated() && incoming.may_retry() {
        let _sent = incoming.retry();
        return None;
    }
    match connections.try_acquire(address) {
        Some(permit) => Some((incoming, permit)),
        None => {
            incoming.refuse();
            None
        }
    }
}

/// Completes the handshake, identifies the client, and serves the connection until it closes or the
/// client is evicted or banned.
async fn serve_connection(server: QuicServer, incoming: Incoming, permit: Arc<ConnectionPermit>) {
    let address = canonical(incoming.remote_address()).ip();
    let bans = server.admission.bans.clone();
    let connected = async { incoming.accept()?.await };
    let connection = match tokio::time::timeout(HANDSHAKE_TIMEOUT, connected).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return tracing::debug!(%error, "quic handshake failed"),
        Err(_) => return tracing::debug!("quic handshake timed out"),
    };

    let initial_caller = match identify_initial_caller(&server, &connection) {
        Ok(caller) => Arc::new(caller),
        Err(problem) => return connection.close(CLOSE_CODE_GRACEFUL, problem.code.as_str().as_bytes()),
    };
    let client =
        Arc::new(Client { connection: connection.clone(), permit: permit.clone(), is_exempt_from_bans: false.into() });
    client.attribute_to(&initial_caller, &server.admission);

    let client_server = QuicServer { initial_caller, ..server.clone() };
    let stop = server.stop;
    tokio::select! {
        () = serve_streams(client_server, &client) => {}
        () = permit.wait_for_close_request() => return connection.close(CLOSE_CODE_EVICTED, b"closed to make room for \
            other clients: the node is at its connection limit"),
        () = monitor_until_banned(&client, &bans) => return connection.close(CLOSE_CODE_EVICTED, b"too many errors"),
    }

    // Evicted and banned clients have been handled above. If this node closed the connection and is
    // not shutting down, the client must have violated the frame format. Count that violation
    // toward a ban.
    if matches!(connection.close_reason(), Some(ConnectionError::LocallyClosed)) && !*stop.borrow() {
        bans.record_bad_request(address, BanReason::Protocol);
    }
}

/// Identifies the initial caller of a connection from the client's certificate or, if there is
/// none, from its address.
///
/// # Errors
/// Fails if the node is temporarily unable to verify credentials. The client may succeed if it
/// reconnects.
fn identify_initial_caller(server: &QuicServer, connection: &Connection) -> Result<Caller, Problem> {
    let chain = connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
    let names = chain.map(|chain| tls::certificate_names(&chain)).unwrap_or_default();
    if names.is_empty() {
        return Ok(token::caller_without_token(&server.admission.settings, Some(client_ip(connection))));
    }
    match server.service.identify(&Proof::Certificate(names)) {
        // A client whose certificate is not registered can still present an API key.
        Err(problem) if problem.code.class() != Class::Retry => Ok(Caller::public()),
        identified => identified,
    }
}

/// Keeps the connection marked as busy while its streams carry data.
///
/// Returns only when the client's address is banned and the client has no credential that exempts
/// it from bans. The first ban check is delayed, so that the client has time to authenticate.
#[allow(clippy::disallowed_methods, reason = "the node's outermost layer looks at a connection from time to time")]
async fn monitor_until_banned(Client { connection, permit, is_exempt_from_bans }: &Client, bans: &Bans) {
    let mut previous_frames = None;
    loop {
        if previous_frames.is_some()
            && !is_exempt_from_bans.load(Ordering::Relaxed)
            && bans.is_banned(client_ip(connection))
        {
            return;
        }

        let stats = connection.stats();
        let stream_frames = Some(stats.frame_rx.stream + stats.frame_tx.stream);
        let _busy = if stream_frames == previous_frames { None } else { Some(permit.mark_busy()) };
        previous_frames = stream_frames;
        tokio::time::sleep(IDLE_AFTER).await;
    }
}

/// Serves one connection until the client disconnects or violates the framing, or until the process
/// shuts down.
async fn serve_streams(server: QuicServer, client: &Arc<Client>) {
    let connection = &client.connection;
    let mut stop = server.stop.clone();
    let mut streams = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = wait_for_stop(&mut stop) => break,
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
    connection.close(CLOSE_CODE_GRACEFUL, b"stopping");
}
