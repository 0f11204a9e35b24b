//! Networks of IP addresses, written as `10.0.0.7` or `10.0.0.0/8`.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::{IpNet, Ipv6Net};

/// An IP network in CIDR notation (RFC 4632), or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Parses networks that are separated by commas.
    ///
    /// # Errors
    /// Returns a message that names the first wrong one.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::parse).collect()
    }

    /// True if the address is in the network. An IPv4 address and its IPv4-mapped form
    /// `::ffff:10.0.0.7` (RFC 4291) are the same.
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.0, address) {
            (IpNet::V6(network), IpAddr::V4(address)) => network.contains(&address.to_ipv6_mapped()),
            (IpNet::V6(_), _) => self.0.contains(&address),
            (IpNet::V4(_), _) => self.0.contains(&address.to_canonical()),
        }
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        let network = network.map_err(|_| format!("{text:?} is not a network; write 10.0.0.7 or 10.0.0.0/8"))?;
        Ok(Self(network.trunc()))
    }
}

/// Returns the address by which a client counts. One client has a whole /64 of IPv6 (RFC 6177), so
/// only the first half of its address is kept.
pub fn client_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Net::new_assert(address, 64).network().into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_contains_what_begins_with_its_bits() {
        for (network, address, is_in) in [
            ("10.0.0.7", "10.0.0.7", true),
            ("10.0.0.7", "::ffff:10.0.0.7", true),
            ("::ffff:10.0.0.0/104", "10.0.0.7", true),
            ("10.0.0.7", "10.0.0.8", false),
            ("10.1.2.3/8", "10.200.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("::/0", "2001:db8::1", true),
        ] {
            let network: Network = network.parse().expect("a network");
            assert_eq!(network.contains(address.parse().expect("an address")), is_in, "{network:?} {address}");
        }
        assert_eq!(Network::parse_list(" 10.0.0.7, ::1 ,").map(|list| list.len()), Ok(2));
        for wrong in ["10.0.0", "10.0.0.0/33", "10.0.0.0/x", "::/129", "n1.example.org"] {
            assert!(Network::parse_list(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_client_has_one_address_of_ipv4_and_half_an_address_of_ipv6() {
        for (address, client) in
            [("10.0.0.7", "10.0.0.7"), ("::ffff:10.0.0.7", "10.0.0.7"), ("2001:db8::1:2:3:4", "2001:db8::")]
        {
            assert_eq!(client_of(address.parse().expect("an address")).to_string(), client);
        }
    }
}
