//! Binds the sockets on which a node listens.
//!
//! The wildcard address `[::]` is dual-stack: it accepts both IPv6 and IPv4, regardless of the
//! host's default (RFC 3493 §5.3). On a host without IPv6, it falls back to `0.0.0.0`. A dual-stack
//! socket reports IPv4 peers as IPv4-mapped addresses such as `::ffff:10.0.0.7`, so pass every
//! remote address through [`canonical`] before using it.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

/// Requested size of a UDP socket's send and receive buffers, which Linux caps at
/// `net.core.wmem_max` and `net.core.rmem_max`. With the default of 208 KiB, a few hundred
/// concurrent calls cause dropped packets. Recovering a lost packet costs more than the call itself.
const UDP_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of TCP connections that wait to be accepted. Linux caps it at
/// `net.core.somaxconn`.
const BACKLOG: i32 = 1_024;

/// Binds a TCP listener. It must be called within a Tokio runtime.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = with_ipv4_fallback(address, |address| bind(address, Type::STREAM))?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Binds a UDP socket with enlarged buffers, or with the default buffers if the operating system
/// refuses to enlarge them.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = with_ipv4_fallback(address, |address| bind(address, Type::DGRAM))?;
    let enlarged = socket.set_recv_buffer_size(UDP_BUFFER_BYTES).and(socket.set_send_buffer_size(UDP_BUFFER_BYTES));
    if let Err(error) = enlarged {
        tracing::warn!(%address, %error, "failed to enlarge the buffers of a UDP socket; using the default sizes");
    }
    Ok(socket.into())
}

/// Converts an IPv4-mapped address to IPv4. Other addresses are returned unchanged.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Returns `true` if a socket that is bound to `local` supports the address family of `remote`.
pub fn can_reach(local: SocketAddr, remote: SocketAddr) -> bool {
    is_dual_stack(local) || canonical(local).is_ipv4() == canonical(remote).is_ipv4()
}

fn is_dual_stack(address: SocketAddr) -> bool {
    address.ip() == Ipv6Addr::UNSPECIFIED
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if is_dual_stack(address) {
        socket.set_only_v6(false)?;
    }
    if kind == Type::STREAM {
        // Allow a restarted node to bind while its old connections are in TIME_WAIT.
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Calls `bind`, and retries with `0.0.0.0` if `[::]` is unavailable. Kernels and sandboxes report
/// missing IPv6 support with various errors, so every error except a port conflict is retried.
fn with_ipv4_fallback<T>(address: SocketAddr, bind: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match bind(address) {
        Err(error) if is_dual_stack(address) && error.kind() != ErrorKind::AddrInUse => {
            let socket = bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))?;
            tracing::info!(%address, %error, "IPv6 is unavailable; listening on IPv4 only");
            Ok(socket)
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    #[tokio::test]
    async fn the_wildcard_accepts_ipv4_clients_under_their_ipv4_address() {
        let listener = bind_tcp(address("[::]:0")).expect("a free port");
        let port = listener.local_addr().expect("bound").port();

        let client = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("it accepts IPv4");
        let (_, remote) = listener.accept().await.expect("a connection");

        assert_eq!(canonical(remote), client.local_addr().expect("bound"));
    }

    #[test]
    fn only_the_wildcard_falls_back_to_ipv4_and_not_after_a_port_conflict() {
        let bound = |text: &str, ipv6_error: ErrorKind| {
            let bind = |local: SocketAddr| if local.is_ipv4() { Ok(local) } else { Err(io::Error::from(ipv6_error)) };
            with_ipv4_fallback(address(text), bind).ok()
        };

        assert_eq!(bound("[::]:8000", ErrorKind::Unsupported), Some(address("0.0.0.0:8000")));
        assert_eq!(bound("[::]:8000", ErrorKind::AddrInUse), None);
        assert_eq!(bound("[::1]:8000", ErrorKind::Unsupported), None);
    }

    #[test]
    fn only_the_wildcard_reaches_both_address_families() {
        let reaches = |local: &str| ["10.0.0.2:1", "[fd00::2]:1"].map(|to| can_reach(address(local), address(to)));

        assert_eq!(reaches("[::]:1"), [true, true]);
        assert_eq!(reaches("0.0.0.0:1"), [true, false]);
        assert_eq!(reaches("[fd00::1]:1"), [false, true]);
    }
}
