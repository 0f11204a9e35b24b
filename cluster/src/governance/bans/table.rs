//! Temporary bans of client IP addresses. Every node enforces the bans on its client connections.
//!
//! Each ban of an address lasts twice as long as the previous one, up to an hour. Bans spread by
//! gossip ([`crate::governance::bans::gossip`]). They are not written to a replicated log,
//! because unauthenticated clients could then fill that log. Each ban has a per-address sequence
//! number. When gossip brings a known ban back to a node, the node recognises the number and does
//! not restart the ban.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::runtime::message::message;

/// Number of bad requests within one minute that triggers a ban. Examples are malformed requests
/// and requests with an invalid credential.
pub const BAD_REQUESTS_MAX: u32 = 20;
const MINUTE: Duration = Duration::from_secs(60);
/// Maximum duration of a ban. The first ban of an address lasts one minute.
const BAN_MAX: Duration = Duration::from_secs(3_600);
/// If an address sends no bad requests for this long, its earlier bans are forgotten and no longer
/// lengthen its next ban.
const RECORD_TTL: Duration = Duration::from_secs(86_400);
/// How long other nodes may keep reporting a ban after it has expired on this node.
const GOSSIP_GRACE: Duration = Duration::from_secs(10);
/// Maximum number of tracked addresses (about 100 bytes each). While the table is full, new
/// addresses cannot be banned.
const ADDRESSES_MAX: usize = 10_000;
/// Maximum number of bans in one gossip message. Bans with the most time remaining are sent first.
const GOSSIP_BANS_MAX: usize = 1_000;

message! {
    /// Gossip message with the sender's bans. The response contains the receiver's bans.
    struct BansV1 {
        /// The active bans.
        pub bans: Vec<BanV1>,
    }

    /// A temporary ban of one client address.
    struct BanV1 {
        /// The address in IPv6 form. IPv4 addresses are mapped, as in `::ffff:10.0.0.7`.
        pub address: u128,
        /// How many times the address has been banned, including this ban.
        pub number: u32,
        /// Remaining time in milliseconds.
        pub remaining_ms: u64,
    }
}

/// Tracks bad requests and bans by client address.
#[derive(Debug, Default)]
pub struct Bans {
    table: Mutex<BTreeMap<IpAddr, AddressRecord>>,
    /// Notified after each new ban, so that the gossip task sends it to the other nodes.
    pub(crate) ban_added: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
struct AddressRecord {
    bad_requests: u32,
    /// Start of the one-minute window in which bad requests are being counted.
    window_start: Duration,
    /// How many times this node or any other node has banned the address.
    ban_count: u32,
    banned_until: Duration,
}

impl Bans {
    /// Returns `true` if `address` is currently banned.
    pub fn is_banned(&self, address: IpAddr, now: Duration) -> bool {
        let table = self.table.lock();
        !table.is_empty() && table.get(&address).is_some_and(|record| now < record.banned_until)
    }

    /// Records a bad request from `address`. If the request triggers a ban, returns the duration of
    /// the ban.
    pub fn record_bad_request(&self, address: IpAddr, now: Duration) -> Option<Duration> {
        let duration = self.update_record(address, now, |record| record.record_bad_request(now))??;
        self.ban_added.notify_one();
        Some(duration)
    }

    /// Subtracts one from the number of bad requests recorded for `address`.
    pub fn refund(&self, address: IpAddr) {
        if let Some(record) = self.table.lock().get_mut(&address) {
            record.bad_requests = record.bad_requests.saturating_sub(1);
        }
    }

    /// Evicts inactive addresses if the table is more than half full. Returns the number of banned
    /// addresses.
    pub fn prune(&self, now: Duration) -> usize {
        let mut table = self.table.lock();
        if table.len() > ADDRESSES_MAX / 2 {
            table.retain(|_, record| now < record.banned_until || now.saturating_sub(record.window_start) < MINUTE);
        }
        table.values().filter(|record| now < record.banned_until).count()
    }

    /// Returns the active bans, for sending to another node.
    pub(crate) fn export_gossip(&self, now: Duration) -> Vec<BanV1> {
        let table = self.table.lock();
        let mut reports: Vec<BanV1> =
            table.iter().filter_map(|(address, record)| record.export_gossip(*address, now)).collect();
        reports.sort_by_key(|ban| std::cmp::Reverse(ban.remaining_ms));
        reports.truncate(GOSSIP_BANS_MAX);
        reports
    }

    /// Merges bans received from another node. Bans that this node already has are not extended.
    pub(crate) fn merge_gossip(&self, reports: &[BanV1], now: Duration) {
        for ban in reports.iter().take(GOSSIP_BANS_MAX) {
            let address = Ipv6Addr::from_bits(ban.address).to_canonical();
            self.update_record(address, now, |record| record.merge_gossip(ban, now));
        }
    }

    /// Applies `change` to the record of an address, creating the record if necessary. Returns
    /// `None` if the address is new and the table is full.
    fn update_record<T>(
        &self,
        address: IpAddr,
        now: Duration,
        change: impl FnOnce(&mut AddressRecord) -> T,
    ) -> Option<T> {
        let mut table = self.table.lock();
        if table.len() >= ADDRESSES_MAX && !table.contains_key(&address) {
            return None;
        }
        Some(change(table.entry(address).or_insert(AddressRecord { window_start: now, ..AddressRecord::default() })))
    }
}

impl AddressRecord {
    /// Counts a bad request. Returns the duration of the ban that it triggers, or `None` if the
    /// address is already banned or is still below [`BAD_REQUESTS_MAX`].
    fn record_bad_request(&mut self, now: Duration) -> Option<Duration> {
        if now < self.banned_until {
            return None;
        }
        let elapsed = now.saturating_sub(self.window_start);
        if elapsed >= MINUTE {
            self.bad_requests = 0;
            self.window_start = now;
        }
        if elapsed >= RECORD_TTL {
            self.ban_count = 0;
        }
        self.bad_requests += 1;
        if self.bad_requests < BAD_REQUESTS_MAX {
            return None;
        }

        // The bound on the exponent only prevents an overflow: 2^8 minutes already exceed `BAN_MAX`.
        let duration = (MINUTE * (1 << self.ban_count.min(8))).min(BAN_MAX);
        self.bad_requests = 0;
        self.ban_count = self.ban_count.saturating_add(1);
        self.banned_until = now + duration;
        Some(duration)
    }

    fn export_gossip(&self, address: IpAddr, now: Duration) -> Option<BanV1> {
        let remaining = self.banned_until.checked_sub(now).filter(|remaining| !remaining.is_zero())?;
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        Some(BanV1 { address: address.to_bits(), number: self.ban_count, remaining_ms: remaining.as_millis() as u64 })
    }

    fn merge_gossip(&mut self, ban: &BanV1, now: Duration) {
        // Normally a gossiped ban is new only if its number is higher than this node's count.
        // However, after a restart the sender counts from 1 again. Any number is therefore accepted
        // once the last known ban has been over for `GOSSIP_GRACE`.
        if ban.number > self.ban_count || now > self.banned_until + GOSSIP_GRACE {
            let remaining = Duration::from_millis(ban.remaining_ms).min(BAN_MAX);
            *self = Self {
                bad_requests: 0,
                window_start: now,
                ban_count: ban.number.max(self.ban_count),
                banned_until: self.banned_until.max(now + remaining),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    /// Records bad requests until the address is banned, and returns the duration of the ban.
    fn trigger_ban(bans: &Bans, now: Duration) -> Duration {
        (0..BAD_REQUESTS_MAX).find_map(|_| bans.record_bad_request(address(1), now)).expect("a ban")
    }

    #[test]
    fn ban_duration_doubles_and_resets_after_a_day() {
        let bans = Bans::default();
        let mut now = MINUTE;
        for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
            let ban = trigger_ban(&bans, now);
            assert_eq!(ban, MINUTE * minutes);
            assert_eq!(bans.record_bad_request(address(1), now), None, "it is banned already");
            now += ban;
        }
        assert_eq!(trigger_ban(&bans, now + RECORD_TTL), MINUTE);
    }

    #[test]
    fn gossip_shares_bans_and_ban_counts_without_extending_bans() {
        let one = Bans::default();
        let other = Bans::default();
        // The monotonic clocks of two nodes have different origins.
        let here = Duration::from_secs(5_000);
        let there = Duration::from_secs(70);
        trigger_ban(&one, here);
        other.merge_gossip(&one.export_gossip(here), there);
        assert!(other.is_banned(address(1), there + MINUTE / 2) && !other.is_banned(address(2), there));
        let here = here + MINUTE / 2;
        let there = there + MINUTE * 2 / 3;
        other.merge_gossip(&one.export_gossip(here), there);
        one.merge_gossip(&other.export_gossip(there), here);
        assert!(!other.is_banned(address(1), there + MINUTE / 3), "the same ban, told again");
        assert!(!one.is_banned(address(1), here + MINUTE / 2));
        assert_eq!(trigger_ban(&other, there + MINUTE), 2 * MINUTE, "the second one, on whichever node");
    }

    #[test]
    fn occasional_bad_requests_cause_no_ban_and_the_table_is_bounded() {
        let bans = Bans::default();
        let begin = MINUTE;
        assert!((0..100).all(|round| bans.record_bad_request(address(1), begin + MINUTE / 10 * round).is_none()));
        for number in 0..ADDRESSES_MAX as u32 + 9 {
            bans.record_bad_request(IpAddr::from(number.to_be_bytes()), begin);
        }
        assert_eq!(bans.table.lock().len(), ADDRESSES_MAX);
        let many: Vec<BanV1> = (0..9).map(|address| BanV1 { address, number: 1, remaining_ms: u64::MAX }).collect();
        bans.merge_gossip(&many, begin);
        assert_eq!(bans.table.lock().len(), ADDRESSES_MAX, "nor do others fill it");
    }

    #[test]
    fn a_ban_from_a_node_that_lost_its_history_is_accepted_by_peers() {
        let restarted = Bans::default();
        let other = Bans::default();
        let later = 9 * MINUTE;
        trigger_ban(&other, MINUTE);
        trigger_ban(&restarted, later);
        other.merge_gossip(&restarted.export_gossip(later), later);
        assert!(other.is_banned(address(1), later));
    }
}
