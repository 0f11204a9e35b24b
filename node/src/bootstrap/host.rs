//! Names of machines and of their places, and the addresses on which a node listens for them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nethical_protocol::topology::home::check_place_name;

/// Checks the name or the IP address of a machine, for flags.
pub fn parse(text: &str) -> Result<String, String> {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || ['-', '.', '_'].contains(&letter);
    if text.parse::<IpAddr>().is_ok() || (!text.is_empty() && text.chars().all(is_name)) {
        return Ok(text.to_owned());
    }
    Err("write a name or an IP address without a port, as in n1.example.org or 10.0.0.1".to_owned())
}

/// Checks the name of a region, for flags.
pub fn region(text: &str) -> Result<String, String> {
    check_place_name("region", text).map(|()| text.to_owned())
}

/// Checks the name of an availability zone, for flags. An empty one stands for an unknown zone.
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

/// Splits `host:port`. `None` if the text has another form.
pub fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

/// Returns true if only programs of the same machine reach this host.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the address on which a node listens that others reach as `address`: loopback stays
/// loopback, and any other host means all addresses of the machine.
pub fn listen(address: &str) -> String {
    let (host, port) = split(address).unwrap_or((address, 0));
    let ip = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if is_loopback(host) => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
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
    fn loopback_stays_on_the_machine_and_others_listen_everywhere() {
        for (address, expected) in [
            ("127.0.0.1:8001", "127.0.0.1:8001"),
            ("localhost:8001", "127.0.0.1:8001"),
            ("10.0.0.1:8001", "0.0.0.0:8001"),
            ("n1.example.org:8001", "0.0.0.0:8001"),
            ("[::1]:8001", "[::1]:8001"),
            ("[2001:db8::1]:8001", "[::]:8001"),
        ] {
            assert_eq!(listen(address), expected);
            assert!(expected.parse::<std::net::SocketAddr>().is_ok(), "{expected}");
        }
        assert_eq!(split("[::1]:8001"), Some(("::1", 8001)));
    }
}
