//! Settings of the QUIC transport: windows with their memory cost, timeouts, resets and close
//! codes.
//!
//! They are independent of the data on the streams.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn::{
    AsyncUdpSocket, ClientConfig, Connection, ConnectionError, ConnectionId, ConnectionIdGenerator, Endpoint,
    EndpointConfig, IdleTimeout, ServerConfig, TransportConfig, TransportErrorCode, VarInt,
};
use rand::Rng as _;
use rand_chacha::ChaCha12Rng;
use ring::{hkdf, hmac};
use rustls_pki_types::PrivateKeyDer;

use nethical_env::{Lane, Scope};

use super::runtime::ScopeRuntime;

/// A connection without any packet for this long is dead.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval of keep-alive packets on an idle connection.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Assumed round-trip time before the first measurement. A lost first packet is then resent after
/// 300 ms instead of one second.
const INITIAL_RTT: Duration = Duration::from_millis(100);
/// Maximum unread bytes per stream: one frame of maximum size. Allows 20 MB/s at 200 ms.
const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Maximum unread bytes per connection. Four lanes share a connection, and none can starve another.
/// At worst 1 GiB, if 64 peers fill their windows and the node reads nothing.
const CONNECTION_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;
/// Maximum bytes per connection that wait for the network or for acknowledgement.
const SEND_WINDOW_BYTES: u64 = 16 * 1024 * 1024;
/// Length of the first connection id, chosen by the caller for the other side. QUIC allows no more.
const FIRST_ID_BYTES: usize = 20;
/// Maximum number of handshakes that wait for the accept loop. quinn refuses further ones.
const INCOMING_MAX: usize = 128;

/// The node stops.
pub(super) const CLOSE_STOPPING: VarInt = VarInt::from_u32(0);
/// The certificate names no node, no member of the cluster, or a different one from the dialled
/// node.
pub(super) const CLOSE_IDENTITY: VarInt = VarInt::from_u32(1);
/// The bytes are not frames of this protocol.
pub(super) const CLOSE_MALFORMED: VarInt = VarInt::from_u32(2);
/// A newer connection of the same peer has taken over.
pub(super) const CLOSE_SUPERSEDED: VarInt = VarInt::from_u32(3);
/// A stream failed, which ends the connection.
pub(super) const CLOSE_STREAM: VarInt = VarInt::from_u32(4);
/// The peer changed its address or left.
pub(super) const CLOSE_MOVED: VarInt = VarInt::from_u32(5);
/// The caller belongs to another cluster.
pub(super) const CLOSE_CLUSTER: VarInt = VarInt::from_u32(6);
/// Another process calls under the same node's name, and still answers.
pub(super) const CLOSE_DUPLICATE: VarInt = VarInt::from_u32(7);

/// Closes a connection if it is still open. A closed one keeps its original reason.
pub(super) fn close(connection: &Connection, code: VarInt, why: &str) {
    if connection.close_reason().is_none() {
        connection.close(code, why.as_bytes());
    }
}

/// Returns true if the peer closed the connection because it belongs to another cluster.
pub(super) fn is_of_other_cluster(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == CLOSE_CLUSTER)
}

/// Returns true if one side refused the other itself, or its certificate. Another dial then meets
/// the same answer until somebody changes the members or renews the certificate.
pub(super) fn is_refusal(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            [CLOSE_IDENTITY, CLOSE_CLUSTER, CLOSE_DUPLICATE].contains(&close.error_code)
        }
        ConnectionError::ConnectionClosed(close) => is_of_tls(close.error_code),
        ConnectionError::TransportError(error) => is_of_tls(error.code),
        _ => false,
    }
}

/// True for alerts of TLS (RFC 9001 §4.8).
fn is_of_tls(code: TransportErrorCode) -> bool {
    (0x100..0x200).contains(&u64::from(code))
}

/// Windows and timeouts, equal on both sides.
pub(super) fn transport() -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    let idle = IdleTimeout::try_from(IDLE_TIMEOUT).expect("three seconds fit a QUIC timeout");
    transport
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .initial_rtt(INITIAL_RTT)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .max_concurrent_bidi_streams(VarInt::from_u32(Lane::ALL.len() as u32))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None);
    Arc::new(transport)
}

/// Priority of a lane's stream on a slow network. Snapshots yield to everything else.
pub(super) fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Pulse | Lane::Control => 1,
        Lane::Log | Lane::Decide => 0,
        Lane::Bulk => -1,
    }
}

/// True if a lane's writer lets other tasks run before it writes, so that their messages share the
/// write. Appends are batches already, and every verdict waits for them.
pub(super) fn gathers_writes(lane: Lane) -> bool {
    lane != Lane::Log
}

/// Key for stateless resets. It is derived from the node's private key. After a restart, the node
/// can therefore tell its peers at once that their connections are gone, without waiting for the
/// idle timeout.
pub(super) fn reset_secret(key: &PrivateKeyDer<'_>) -> hmac::Key {
    let own = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
    hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&own, b"nethical peer reset 1").as_ref())
}

/// Adds windows, timeouts and randomness to the configurations of both sides.
pub(super) fn configured(
    scope: &Scope,
    (mut server, mut client): (ServerConfig, ClientConfig),
) -> (ServerConfig, ClientConfig) {
    server.transport_config(transport()).max_incoming(INCOMING_MAX).migration(false).token_key(token_key(scope));
    let rng = scope.clone();
    client.transport_config(transport()).initial_dst_cid_provider(Arc::new(move || first_id(&rng)));
    (server, client)
}

/// Starts QUIC on the socket. All randomness comes from the scope: connection ids, token keys and
/// padding. Also returns the configuration of the calling side.
pub(super) fn endpoint(
    scope: &Scope,
    socket: Arc<dyn AsyncUdpSocket>,
    secret: &hmac::Key,
    both: (ServerConfig, ClientConfig),
) -> io::Result<(Endpoint, ClientConfig)> {
    let mut config = EndpointConfig::new(Arc::new(secret.clone()));
    let mut seed = [0; 32];
    scope.fill(&mut seed);
    let rng = scope.clone();
    config.rng_seed(Some(seed)).cid_generator(move || Box::new(Ids(rng.fork_rng())));
    let (server, client) = configured(scope, both);
    let runtime = Arc::new(ScopeRuntime { scope: scope.clone() });
    Ok((Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?, client))
}

/// Key of the tokens with which callers prove that they receive at their address. Valid until the
/// node restarts.
fn token_key(scope: &Scope) -> Arc<hkdf::Prk> {
    let mut secret = [0; 64];
    scope.fill(&mut secret);
    Arc::new(hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(&secret))
}

/// Connection id that a caller gives the other side until the other side chooses its own.
fn first_id(scope: &Scope) -> ConnectionId {
    let mut id = [0; FIRST_ID_BYTES];
    scope.fill(&mut id);
    ConnectionId::new(&id)
}

/// Generates random connection ids. Unlike quinn's, they contain no key of this process. Packets
/// from before a restart are therefore answered with a reset.
struct Ids(ChaCha12Rng);

impl ConnectionIdGenerator for Ids {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; 8];
        self.0.fill_bytes(&mut id);
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
