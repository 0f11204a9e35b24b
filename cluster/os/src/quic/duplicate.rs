//! Looks for another process that runs as this node: a cloned machine, or a second use of one
//! invitation. Two of them would vote and acknowledge under one name.
//!
//! A node looks before it opens its own socket. Whoever then shows its certificate is another one.
//! It cannot look at an address that it does not know, so its peers look as well.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use nethical_env::{Clock, timeout};
use nethical_protocol::ids::NodeId;

use super::transport::{CLOSE_DUPLICATE, KEEP_ALIVE};
use super::{QuicError, addresses, tls};

/// Time limit for the resolver, and for a handshake.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two looks at a connection that may be dead.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the address of one of these connections at whose end a process still runs. Waits for
/// longer than a live connection stays silent.
pub(super) async fn find_alive(clock: &dyn Clock, connections: &[Connection]) -> Option<SocketAddr> {
    let heard = |connection: &Connection| connection.stats().frame_rx.acks;
    let before = connections.iter().map(heard).collect::<Vec<_>>();
    let end = clock.now() + KEEP_ALIVE * 3 / 2;
    let open = || connections.iter().zip(&before).filter(|(connection, _)| connection.close_reason().is_none());
    while open().next().is_some() && clock.now() < end {
        clock.sleep(POLL_INTERVAL).await;
        if let Some((connection, _)) = open().find(|(connection, before)| heard(connection) > **before) {
            return Some(connection.remote_address());
        }
    }
    None
}

/// Returns the words with which a peer has refused this process as a twin.
pub(super) fn refusal(error: &ConnectionError) -> Option<String> {
    let ConnectionError::ApplicationClosed(close) = error else { return None };
    (close.error_code == CLOSE_DUPLICATE).then(|| String::from_utf8_lossy(&close.reason).into_owned())
}

/// Returns an address behind one of the `names` (`host:port`) at which `node` runs already.
///
/// # Errors
/// Fails if the node's certificates, key or authorities cannot be used.
pub async fn find_duplicate(
    clock: &Arc<dyn Clock>,
    node: NodeId,
    names: &[String],
    (chain, key, ca): (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>, Vec<CertificateDer<'static>>),
) -> Result<Option<SocketAddr>, QuicError> {
    let (_, client) = tls::configs(clock, Arc::new(rustls::crypto::ring::default_provider()), chain, key, ca)?;
    let found = join_all(names.iter().map(|name| timeout(&**clock, TIMEOUT, addresses::system_resolve(name)))).await;
    // Nobody runs at a free address of this machine, so a usual start does not wait.
    let others = found.into_iter().flatten().flatten().flatten().filter(|address| UdpSocket::bind(address).is_err());
    let met =
        join_all(others.map(|address| timeout(&**clock, TIMEOUT, probe_address(client.clone(), node, address)))).await;
    Ok(met.into_iter().flatten().flatten().next())
}

async fn probe_address(client: ClientConfig, node: NodeId, address: SocketAddr) -> Option<SocketAddr> {
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let endpoint = Endpoint::client((any, 0).into()).ok()?;
    endpoint.connect_with(client, address, &tls::name_of_node(node)).ok()?.await.ok().map(|_| address)
}
