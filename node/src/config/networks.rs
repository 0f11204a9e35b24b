//! The network by which a client is counted.

use std::net::IpAddr;

use ipnet::Ipv6Net;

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
    fn a_client_has_one_address_of_ipv4_and_half_an_address_of_ipv6() {
        for (address, client) in
            [("10.0.0.7", "10.0.0.7"), ("::ffff:10.0.0.7", "10.0.0.7"), ("2001:db8::1:2:3:4", "2001:db8::")]
        {
            assert_eq!(client_of(address.parse().expect("an address")).to_string(), client);
        }
    }
}
