//! Counts callers who break bounds or show wrong credentials again and again. The listeners of all
//! nodes then ignore their addresses for a while ([`nethical_cluster::admission::bans`]).
//!
//! Each good request makes up for one bad one, so that many callers behind one address do not
//! suffer from one of them.

use std::net::IpAddr;
use std::sync::Arc;

use metrics::{counter, gauge};

use nethical_cluster::admission::AdmissionState;
use nethical_cluster::admission::bans::{BAD_MAX, Bans as Table};
use nethical_env::Clock;
use nethical_env::clock::RealClock;
use nethical_protocol::error::Code;
use nethical_protocol::network::Network;

use crate::config::networks::client_of;
use crate::telemetry::metrics::{BAD_TOTAL, BANNED};

/// Reasons for a ban.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BanReason {
    /// A wrong credential.
    Credential,
    /// A request that is too large.
    Size,
    /// Bytes that are not of the listener's protocol.
    Protocol,
}

impl BanReason {
    /// Name of the reason in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Credential => "credential",
            Self::Size => "size",
            Self::Protocol => "protocol",
        }
    }
}

/// The bans as the listeners of this node use them.
pub struct Bans {
    /// Networks that are never banned here, whatever other nodes say.
    spared: Vec<Network>,
    table: Arc<Table>,
    clock: Arc<dyn Clock>,
}

impl Default for Bans {
    fn default() -> Self {
        Self { spared: Vec::new(), table: Arc::default(), clock: Arc::new(RealClock::new()) }
    }
}

impl std::fmt::Debug for Bans {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Bans").field("spared", &self.spared).finish_non_exhaustive()
    }
}

impl Bans {
    /// Uses the bans that a node shares with others. The addresses of these networks are never
    /// banned.
    pub fn with_exempt_networks(spared: Vec<Network>, node: &AdmissionState) -> Self {
        Self { spared, table: node.bans.clone(), clock: node.env.clock.clone() }
    }

    /// True if an address is to be ignored.
    pub fn is_banned(&self, address: IpAddr) -> bool {
        self.table.is_banned(client_of(address), self.clock.now()) && !self.is_exempt(address)
    }

    /// Counts what an address sends for or against it. `shows_credential` is true if the request
    /// has one, right or wrong.
    pub fn judge(&self, address: IpAddr, shows_credential: bool, outcome: Result<(), Code>) {
        match outcome {
            Err(Code::Unauthenticated) if shows_credential => self.count(address, BanReason::Credential),
            Err(Code::TooLarge) => self.count(address, BanReason::Size),
            Ok(()) if shows_credential => self.credit_good_request(address),
            _ => {}
        }
    }

    /// Counts a bad request of an address.
    pub fn count(&self, address: IpAddr, why: BanReason) {
        counter!(BAD_TOTAL, "why" => why.as_str()).increment(1);
        if self.is_exempt(address) {
            return;
        }
        if let Some(ban) = self.table.count(client_of(address), self.clock.now()) {
            let why = why.as_str();
            let for_s = ban.as_secs();
            tracing::warn!(%address, why, for_s, "the listeners ignore an address after {BAD_MAX} bad requests");
        }
    }

    /// Counts a good request of a caller with a credential.
    fn credit_good_request(&self, address: IpAddr) {
        self.table.refund(client_of(address));
    }

    /// Sets the gauge of banned addresses, and makes space for new ones. Call this every few
    /// seconds.
    pub fn publish(&self) {
        gauge!(BANNED).set(self.table.prune(self.clock.now()) as f64);
    }

    /// True for an address that is never banned, such as a proxy's.
    pub fn is_exempt(&self, address: IpAddr) -> bool {
        self.spared.iter().any(|network| network.contains(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_is_banned_and_no_other() {
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        let spared = vec!["10.0.0.2".parse().expect("a network")];
        let bans = Bans { spared, ..Bans::default() };
        let elsewhere = Bans::default();
        for _ in 0..BAD_MAX {
            bans.count(address(1), BanReason::Credential);
            bans.count(address(2), BanReason::Credential);
            bans.count(address(3), BanReason::Credential);
            bans.credit_good_request(address(3));
            elsewhere.count(address(2), BanReason::Credential);
        }
        assert_eq!([1, 2, 3, 4].map(|last| bans.is_banned(address(last))), [true, false, false, false]);
        assert!(elsewhere.is_banned(address(2)));
        let bans = Bans { table: elsewhere.table, ..bans };
        assert!(!bans.is_banned(address(2)), "another node's ban does not bind here either");
    }
}
