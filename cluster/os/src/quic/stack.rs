//! Socket, names and handshake cryptography of a transport.
//!
//! A node takes them from the operating system. A simulator provides a socket on its own network
//! and cryptography with seeded randomness; certificates are verified in the same way. The
//! transport gets time from its clock and all other randomness from its scope.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use quinn::{AsyncUdpSocket, Runtime as _, TokioRuntime};
use rustls::crypto::CryptoProvider;

use super::QuicError;
use super::addresses::{self, Resolve};

/// Socket buffer of the kernel in each direction, granted up to net.core.rmem_max and wmem_max. The
/// usual 208 KiB lose packets from some hundred simultaneous calls on, and a lost packet costs more
/// than the call.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// A bound socket, a resolver and a cryptography provider.
pub struct NetworkStack {
    /// Sends and receives datagrams.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// Ciphers, key exchange and randomness of handshakes.
    pub provider: Arc<CryptoProvider>,
    /// Finds the addresses of peers.
    pub resolve: Arc<Resolve>,
}

impl NetworkStack {
    /// Opens a socket of the operating system and uses ring. With port 0, the system chooses the
    /// port.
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
        tracing::warn!(%error, "the peer socket keeps its small buffers");
    }
    Ok(socket)
}
