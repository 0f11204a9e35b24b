//! Finds out which program listens at the laptop node's endpoint, and whether it is ready.
//!
//! Any local user can bind the port of a stopped node. The node therefore serves TLS with a
//! certificate from its own certificate authority (CA), and clients trust no other CA for it.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};
use rustls_pki_types::CertificateDer;

use nethical_client::tls::config_with_roots;

/// The description of a listener that fails the TLS handshake.
pub const UNVERIFIED: &str =
    "the program on the local node's port did not prove that it is the node, so nothing was sent";

/// The timeout for connecting to a loopback address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The timeout for each read of a readiness check.
const READY_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of a readiness check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// The node has passed the check.
    Ready,
    /// Nothing listens, the listener did not respond in time, or the node has failed the check.
    NotReady,
    /// The listener does not use TLS, or its certificate is not from the node's CA.
    Unverified,
}

/// Returns `true` if any process accepts TCP connections at `endpoint`, which has the form
/// `https://IP:PORT`.
pub fn is_listening(endpoint: &str) -> bool {
    connect(endpoint).is_ok()
}

/// Checks the readiness of the node at `endpoint`, whose CA is one of `roots`. The request is
/// blocking, so that it needs no async runtime.
pub fn probe(endpoint: &str, roots: &[CertificateDer<'static>]) -> Probe {
    match request_readiness(endpoint, roots) {
        Ok(true) => Probe::Ready,
        // rustls reports all of its own errors with this kind.
        Err(error) if error.kind() == ErrorKind::InvalidData => Probe::Unverified,
        Ok(false) | Err(_) => Probe::NotReady,
    }
}

fn request_readiness(endpoint: &str, roots: &[CertificateDer<'static>]) -> io::Result<bool> {
    let socket = connect(endpoint)?;
    socket.set_read_timeout(Some(READY_TIMEOUT))?;
    let address = socket.peer_addr()?;
    let config = config_with_roots(roots, None).map_err(io::Error::other)?;
    let connection = ClientConnection::new(Arc::new(config), address.ip().into()).map_err(io::Error::other)?;

    let mut stream = StreamOwned::new(connection, socket);
    stream.write_all(format!("GET /readyz HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").as_bytes())?;
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line)?;
    Ok(status_line == *b"HTTP/1.1 200")
}

fn connect(endpoint: &str) -> io::Result<TcpStream> {
    let address: SocketAddr = endpoint.trim_start_matches("https://").parse().map_err(io::Error::other)?;
    TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)
}
