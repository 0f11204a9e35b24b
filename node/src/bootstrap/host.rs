//! Parses host, region and zone names, and derives a node's listen addresses from its advertised
//! addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use anyhow::Context;

use nethical_protocol::topology::home::check_place_name;

use super::plan::PORTS;
use crate::config::{NodeConfig, PeerConfig};

/// An address outside every real network (RFC 5737), which therefore uses the default route.
const BEYOND_THE_GATEWAY: &str = "203.0.113.1:9";

/// Validates a host name or IP address given on the command line.
pub fn parse(text: &str) -> Result<String, String> {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || ['-', '.', '_'].contains(&letter);
    if text.parse::<IpAddr>().is_ok() || (!text.is_empty() && text.chars().all(is_name)) {
        return Ok(text.to_owned());
    }
    Err("expected a host name or IP address without a port, such as n1.example.org or 10.0.0.1".to_owned())
}

/// Parses a comma-separated list of host names and IP addresses, which may be empty.
pub fn parse_list(text: &str) -> Result<Vec<String>, String> {
    text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(parse).collect()
}

/// Parses a comma-separated list of peer addresses, and returns each as `host:port`. The port may be
/// omitted.
pub fn parse_addresses(text: &str) -> Result<Vec<String>, String> {
    let [.., peer_port] = PORTS;
    let address = |one: &str| {
        let (host, port) = if parse(one).is_ok() { (one, peer_port) } else { split(one)? };
        Some(with_port(&parse(host).ok()?, port))
    };
    let invalid = |one: &str| format!("{one:?} is not HOST or HOST:PORT, such as n1.example.org:{peer_port}");
    text.split(',')
        .map(str::trim)
        .filter(|one| !one.is_empty())
        .map(|one| address(one).ok_or_else(|| invalid(one)))
        .collect()
}

/// Returns the `[[peers]]` entry with which a node advertises its listeners.
///
/// The host is `node.host`. By default, it is the IP address in `listen.peer`, or else the local
/// address from which this machine reaches the cluster.
pub fn advertised(config: &NodeConfig) -> anyhow::Result<PeerConfig> {
    let host = match &config.host {
        Some(host) => host.clone(),
        None if !config.peer_listen.ip().is_unspecified() => config.peer_listen.ip().to_string(),
        None => {
            let others = config.peers.iter().filter(|peer| peer.id != config.node).map(|peer| &peer.peer);
            let mut targets = others.chain(&config.join_addresses.0).map(String::as_str).chain([BEYOND_THE_GATEWAY]);
            let found = targets.find_map(source_address);
            found.context("cannot determine this machine's IP address; set node.host")?.to_string()
        }
    };
    let [peer, http, quic] =
        [config.peer_listen, config.http_listen, config.quic_listen].map(|listen| with_port(&host, listen.port()));
    Ok(PeerConfig { id: config.node, region: config.region.clone(), zone: config.zone.clone(), peer, http, quic })
}

/// Returns the local IP address that the routing table selects for `target`. Sends no packet.
#[allow(clippy::disallowed_methods, reason = "a node finds its address before it has an `Env`")]
fn source_address(target: &str) -> Option<IpAddr> {
    let target: SocketAddr = target.to_socket_addrs().ok()?.next()?;
    let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Validates a region name given on the command line.
pub fn region(text: &str) -> Result<String, String> {
    check_place_name("region", text).map(|()| text.to_owned())
}

/// Validates an availability zone name given on the command line. An empty name means that the zone
/// is unknown.
pub fn zone(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        check_place_name("zone", text)?;
    }
    Ok(text.to_owned())
}

/// Returns `host:port`, with brackets around an IPv6 address.
pub fn with_port(host: &str, port: u16) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits `host:port` into its parts. Returns `None` if the address is malformed.
pub fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

/// Returns `true` if `host` is `localhost` or a loopback IP address.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the listen address of a node that is advertised as `address`. If the advertised host is
/// a loopback address, the node listens only on loopback. Otherwise, it listens on all interfaces,
/// with both IPv4 and IPv6.
pub fn listen(address: &str) -> String {
    let (host, port) = split(address).unwrap_or((address, 0));
    let ip = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        _ if is_loopback(host) => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv6Addr::UNSPECIFIED.into(),
    };
    with_port(&ip.to_string(), port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_no_port_and_no_scheme() {
        for good in ["n1.example.org", "10.0.0.1", "::1", "node_1"] {
            assert_eq!(parse(good).as_deref(), Ok(good));
        }
        for bad in ["", "n1:8000", "http://n1", "a b", "[::1]"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_join_address_defaults_to_the_peer_port() {
        let expected = ["n1:9100", "n2:7", "[::1]:9100", "[::2]:7"].map(str::to_owned);
        assert_eq!(parse_addresses("n1, n2:7,::1,[::2]:7"), Ok(expected.to_vec()));
        assert!(parse_addresses("http://n1:8000").is_err());
    }

    #[test]
    fn loopback_hosts_listen_on_loopback_and_other_hosts_on_all_interfaces() {
        for (address, expected) in [
            ("127.0.0.1:8001", "127.0.0.1:8001"),
            ("localhost:8001", "127.0.0.1:8001"),
            ("10.0.0.1:8001", "[::]:8001"),
            ("n1.example.org:8001", "[::]:8001"),
            ("[::1]:8001", "[::1]:8001"),
            ("[2001:db8::1]:8001", "[::]:8001"),
        ] {
            assert_eq!(listen(address), expected);
            assert!(expected.parse::<std::net::SocketAddr>().is_ok(), "{expected}");
        }
        assert_eq!(split("[::1]:8001"), Some(("::1", 8001)));
    }
}
