//! Bans clients that repeatedly exceed size limits, violate the protocol or present invalid
//! credentials. The listeners of all nodes then ignore the client's address for a limited time (see
//! [`nethical_cluster::admission::bans`]).
//!
//! Each successful request cancels out one bad request. This prevents a single misbehaving caller
//! from causing a ban for the many callers that share its address.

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
    /// Creates a view of the ban table that `node` shares with other nodes. Addresses in the
    /// `spared` networks are never banned.
    pub fn with_exempt_networks(spared: Vec<Network>, node: &AdmissionState) -> Self {
        Self { spared, table: node.bans.clone(), clock: node.env.clock.clone() }
    }

    /// Returns `true` if `address` is currently banned.
    pub fn is_banned(&self, address: IpAddr) -> bool {
        self.table.is_banned(client_of(address), self.clock.now()) && !self.is_exempt(address)
    }

    /// Records the outcome of a request as good or bad for `address`. `shows_credential` is `true`
    /// if the request included a credential, whether or not it was valid.
    pub fn record_outcome(&self, address: IpAddr, shows_credential: bool, outcome: Result<(), Code>) {
        match outcome {
            Err(Code::Unauthenticated) if shows_credential => self.count(address, BanReason::Credential),
            Err(Code::TooLarge) => self.count(address, BanReason::Size),
            Ok(()) if shows_credential => self.credit_good_request(address),
            _ => {}
        }
    }

    /// Records a bad request from `address`, and bans the address if it has sent too many.
    pub fn count(&self, address: IpAddr, why: BanReason) {
        counter!(BAD_TOTAL, "why" => why.as_str()).increment(1);
        if self.is_exempt(address) {
            return;
        }
        if let Some(ban) = self.table.count(client_of(address), self.clock.now()) {
            let why = why.as_str();
            let for_s = ban.as_secs();
            tracing::warn!(%address, why, for_s, "banning client address after {BAD_MAX} bad requests");
        }
    }

    /// Records a successful authenticated request, which cancels out one bad request.
    fn credit_good_request(&self, address: IpAddr) {
        self.table.refund(client_of(address));
    }

    /// Prunes the ban table to make room for new addresses, and updates the gauge of banned
    /// addresses. Call this every few seconds.
    pub fn publish(&self) {
        gauge!(BANNED).set(self.table.prune(self.clock.now()) as f64);
    }

    /// Returns `true` if `address` is exempt from bans, for example because it belongs to a proxy.
    pub fn is_exempt(&self, address: IpAddr) -> bool {
        self.spared.iter().any(|network| network.contains(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_offending_address_is_banned() {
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
        assert!(!bans.is_banned(address(2)), "an exempt address also ignores another node's ban");
    }
}
