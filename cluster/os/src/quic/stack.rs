//! The socket, DNS resolver and TLS crypto provider that the transport uses.
//!
//! Production uses the operating system's socket, resolver and randomness. The simulator supplies a
//! simulated socket and a crypto provider with seeded randomness. Certificates are verified in the
//! same way in both cases. The transport reads the time from a `Clock`, and gets all other
//! randomness from the node's `Scope`.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{AsyncUdpSocket, Runtime as _, TokioRuntime};
use rustls::crypto::CryptoProvider;

use super::QuicError;
use super::addresses::{self, Resolve};
use crate::socket::bind_udp;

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
        let socket = bind_udp(address)
            .and_then(|socket| TokioRuntime.wrap_udp_socket(socket))
            .map_err(|error| QuicError::Listen { address, error })?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Ok(Self { socket, provider, resolve: Arc::new(addresses::system_resolve) })
    }
}
