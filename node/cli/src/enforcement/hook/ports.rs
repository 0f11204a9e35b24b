//! Chooses the loopback ports of the laptop node.
//!
//! Each user prefers a different set of ports. Otherwise, a user who installs while another user is
//! logged out would take the ports of that user's stopped node.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::Context;
use serde::Deserialize;

use crate::connect::layout::Layout;

/// The first set of ports. They differ from the defaults of `nethical init` and `nethical dev`.
const FIRST_PORTS: Ports = Ports { http: 8601, quic: 9601, peer: 9701 };
/// The number of preferred sets. Command analysis recognises their HTTP ports as Nethical's.
const PREFERRED_SETS: u16 = 16;
/// The number of sets to try. It is below 100, so that QUIC ports and peer ports do not overlap.
const SETS_MAX: u16 = 99;

/// The ports of a node's three listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    http: u16,
    quic: u16,
    peer: u16,
}

impl Ports {
    /// Reads the ports from a node's configuration.
    pub fn from_config(text: &str) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Config {
            listen: Listen,
        }
        #[derive(Deserialize)]
        struct Listen {
            http: SocketAddr,
            quic: SocketAddr,
            peer: SocketAddr,
        }
        let Listen { http, quic, peer } = toml::from_str::<Config>(text)?.listen;
        Ok(Self { http: http.port(), quic: quic.port(), peer: peer.port() })
    }

    /// Returns unused ports for an installation's node.
    pub fn find_free(layout: &Layout) -> anyhow::Result<Self> {
        // The ids of ordinary Linux users start at 1000, so the first user gets the first set.
        let uid = rustix::process::geteuid().as_raw();
        let preferred_offset =
            if layout.is_system { PREFERRED_SETS - 1 } else { (uid % 1_000) as u16 % PREFERRED_SETS };
        let offsets = (preferred_offset..PREFERRED_SETS).chain(0..preferred_offset).chain(PREFERRED_SETS..SETS_MAX);
        let ports_at = |offset: u16| Self {
            http: FIRST_PORTS.http + offset,
            quic: FIRST_PORTS.quic + offset,
            peer: FIRST_PORTS.peer + offset,
        };
        let free = offsets.map(ports_at).find(|ports| ports.are_free());
        free.with_context(|| {
            format!("no loopback port from {} to {} is free", FIRST_PORTS.http, FIRST_PORTS.http + SETS_MAX - 1)
        })
    }

    /// Returns `true` if a node could bind all of these ports now.
    pub fn are_free(self) -> bool {
        TcpListener::bind((Ipv4Addr::LOCALHOST, self.http)).is_ok()
            && [self.quic, self.peer].into_iter().all(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
    }

    /// Returns the node's HTTP endpoint.
    pub fn endpoint(self) -> String {
        format!("https://127.0.0.1:{}", self.http)
    }

    /// Returns the configuration `text` with these ports replaced by `new` in all addresses.
    pub fn replace_in_config(self, text: &str, new: Self) -> String {
        let pairs = [(self.http, new.http), (self.quic, new.quic), (self.peer, new.peer)];
        pairs.iter().fold(text.to_owned(), |text, (from, to)| text.replace(&format!(":{from}\""), &format!(":{to}\"")))
    }
}
