//! The socket, DNS resolver and TLS crypto provider that the transport uses.
//!
//! Production uses the operating system's socket, resolver and randomness. The simulator supplies a
//! simulated socket and a crypto provider with seeded randomness. Certificates are verified in the
//! same way in both cases. The transport reads the time from a `Clock`, and gets all other
//! randomness from the node's `Scope`.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use quinn::{AsyncUdpSocket, Runtime as _, TokioRuntime};
use rustls::crypto::CryptoProvider;

use super::QuicError;
use super::addresses::{self, Resolve};

/// Requested size of the kernel's send and receive buffers, which Linux caps at `net.core.wmem_max`
/// and `net.core.rmem_max`. With the default of 208 KiB, a few hundred concurrent calls cause
/// dropped packets. Recovering a lost packet costs more than the call itself.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// A bound socket, a resolver and a cryptography provider.
pub struct NetworkStack {
    /// Sends and receives datagrams.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// Provides the ciphers, key exchange and randomness for TLS handshakes.
    pub provider: Arc<CryptoProvider>,
    /// Resolves the hostnames of peers.
    pub resolve: Arc<Resolve>,
}

impl NetworkStack {
    /// Binds a UDP socket, and uses the system resolver and the `ring` crypto provider. If the port
    /// is 0, the operating system chooses a port.
    pub fn listen(address: SocketAddr) -> Result<Self, QuicError> {
        let socket = bound(address)
            .and_then(|socket| TokioRuntime.wrap_udp_socket(socket))
            .map_err(|error| QuicError::Listen { address, error })?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Ok(Self { socket, provider, resolve: Arc::new(addresses::system_resolve) })
    }
}

fn bound(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    let handle = socket2::SockRef::from(&socket);
    let larger = handle.set_recv_buffer_size(SOCKET_BUFFER_BYTES).and(handle.set_send_buffer_size(SOCKET_BUFFER_BYTES));
    if let Err(error) = larger {
        tracing::warn!(%error, "failed to increase the buffer sizes of the UDP socket for connections between nodes");
    }
    Ok(socket)
}
