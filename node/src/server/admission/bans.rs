//! Bans clients that repeatedly exceed size limits, violate the protocol or present invalid
//! credentials. The listeners of all nodes then ignore the client's address for a limited time (see
//! [`nethical_cluster::governance::bans::table`]).
//!
//! Each successful request cancels out one bad request. This prevents a single misbehaving caller
//! from causing a ban for the many callers that share its address.

use std::net::IpAddr;
use std::sync::Arc;

use metrics::{counter, gauge};

use nethical_cluster::governance::bans::BanSharing;
use nethical_cluster::governance::bans::table::{BAD_REQUESTS_MAX, Bans as Table};
use nethical_env::Clock;
use nethical_env::clock::RealClock;
use nethical_protocol::error::Code;
use nethical_protocol::network::Network;

use crate::config::networks::client_identity;
use crate::telemetry::metrics::{BAD_REQUESTS_TOTAL, BANNED_ADDRESSES};

/// The kinds of bad request that count towards a ban.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BanReason {
    /// The client presented an invalid credential.
    Credential,
    /// The request was too large.
    Size,
    /// The client sent bytes that violate the listener's protocol.
    Protocol,
}

impl BanReason {
    /// Returns the metric label for this reason.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Credential => "credential",
            Self::Size => "size",
            Self::Protocol => "protocol",
        }
    }
}

/// The ban table, as used by this node's listeners.
pub struct Bans {
    /// Networks that this node never treats as banned, even if another node has banned them.
    exempt_networks: Vec<Network>,
    table: Arc<Table>,
    clock: Arc<dyn Clock>,
}

impl Default for Bans {
    fn default() -> Self {
        Self { exempt_networks: Vec::new(), table: Arc::default(), clock: Arc::new(RealClock::new()) }
    }
}

impl std::fmt::Debug for Bans {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Bans").field("exempt_networks", &self.exempt_networks).finish_non_exhaustive()
    }
}

impl Bans {
    /// Creates a view of the ban table that this node shares with other nodes. Addresses in
    /// `exempt_networks` are never banned.
    pub fn with_exempt_networks(exempt_networks: Vec<Network>, node_state: &BanSharing) -> Self {
        Self { exempt_networks, table: node_state.bans.clone(), clock: node_state.env.clock.clone() }
    }

    /// Returns `true` if `address` is currently banned.
    pub fn is_banned(&self, address: IpAddr) -> bool {
        self.table.is_banned(client_identity(address), self.clock.now()) && !self.is_exempt(address)
    }

    /// Records the outcome of a request as good or bad for `address`. `has_credential` is `true`
    /// even if the credential was invalid.
    pub fn record_outcome(&self, address: IpAddr, has_credential: bool, outcome: Result<(), Code>) {
        match outcome {
            Err(Code::Unauthenticated) if has_credential => self.record_bad_request(address, BanReason::Credential),
            Err(Code::TooLarge) => self.record_bad_request(address, BanReason::Size),
            Ok(()) if has_credential => self.credit_good_request(address),
            _ => {}
        }
    }

    /// Records a bad request from `address`, and bans the address if it has sent too many.
    pub fn record_bad_request(&self, address: IpAddr, reason: BanReason) {
        counter!(BAD_REQUESTS_TOTAL, "why" => reason.as_str()).increment(1);
        if self.is_exempt(address) {
            return;
        }
        if let Some(ban) = self.table.record_bad_request(client_identity(address), self.clock.now()) {
            let reason = reason.as_str();
            let for_s = ban.as_secs();
            tracing::warn!(%address, reason, for_s, "banning client address after {BAD_REQUESTS_MAX} bad requests");
        }
    }

    /// Records a successful authenticated request, which cancels out one bad request.
    fn credit_good_request(&self, address: IpAddr) {
        self.table.refund(client_identity(address));
    }

    /// Prunes the ban table to make room for new addresses, and updates the gauge of banned
    /// addresses. Call this every few seconds.
    pub fn prune_and_publish(&self) {
        gauge!(BANNED_ADDRESSES).set(self.table.prune(self.clock.now()) as f64);
    }

    /// Returns `true` if `address` is exempt from bans, for example because it belongs to a proxy.
    pub fn is_exempt(&self, address: IpAddr) -> bool {
        self.exempt_networks.iter().any(|network| network.contains(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_offending_address_is_banned() {
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        let exempt_networks = vec!["10.0.0.2".parse().expect("a network")];
        let bans = Bans { exempt_networks, ..Bans::default() };
        let elsewhere = Bans::default();
        for _ in 0..BAD_REQUESTS_MAX {
            bans.record_bad_request(address(1), BanReason::Credential);
            bans.record_bad_request(address(2), BanReason::Credential);
            bans.record_bad_request(address(3), BanReason::Credential);
            bans.credit_good_request(address(3));
            elsewhere.record_bad_request(address(2), BanReason::Credential);
        }
        assert_eq!([1, 2, 3, 4].map(|last| bans.is_banned(address(last))), [true, false, false, false]);
        assert!(elsewhere.is_banned(address(2)));
        let bans = Bans { table: elsewhere.table, ..bans };
        assert!(!bans.is_banned(address(2)), "an exempt address also ignores another node's ban");
    }
}
