//! Addresses that the listeners of all nodes ignore for a while.
//!
//! Each ban of an address is twice as long as the one before. Nodes tell each other their bans
//! ([`crate::admission::gossip`]), and nothing is written to a log: strangers could fill it. The
//! bans of an address are numbered, so that one that comes back from another node does not begin
//! again.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::runtime::message::message;

/// Number of bad requests within a minute that lead to a ban.
pub const BAD_MAX: u32 = 20;
const MINUTE: Duration = Duration::from_secs(60);
/// Duration of the longest ban. The first one takes a minute.
const BAN_MAX: Duration = Duration::from_secs(3_600);
/// Time after which an address has a clean record again.
const RECORD_TTL: Duration = Duration::from_secs(86_400);
/// Time after the end of a ban in which another node may still tell of it.
const GOSSIP_GRACE: Duration = Duration::from_secs(10);
/// Maximum number of addresses in the table (about 100 bytes each). Further ones are not banned.
const ADDRESSES_MAX: usize = 10_000;
/// Maximum number of bans that a node tells others at once, the longest ones first.
const GOSSIP_BANS_MAX: usize = 1_000;

message! {
    /// Tells a node the bans of another one. The answer has its own.
    struct BansV1 {
        /// The bans in force.
        pub bans: Vec<BanV1>,
    }

    /// An address that the listeners ignore for a while.
    struct BanV1 {
        /// The address. One of IPv4 has the form `::ffff:10.0.0.7`.
        pub address: u128,
        /// Number of the address's bans until now, this one included.
        pub number: u32,
        /// Remaining time in milliseconds.
        pub left_ms: u64,
    }
}

/// Addresses with bad requests, and their bans.
#[derive(Debug, Default)]
pub struct Bans {
    table: Mutex<BTreeMap<IpAddr, Record>>,
    /// Notified after a new ban, which the other nodes must hear of.
    pub(crate) fresh: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
struct Record {
    bad: u32,
    /// Start of the minute in which bad requests are counted.
    since: Duration,
    /// Number of bans, by this node or another.
    bans: u32,
    until: Duration,
}

impl Bans {
    /// True if an address is to be ignored.
    pub fn is_banned(&self, address: IpAddr, now: Duration) -> bool {
        let table = self.table.lock();
        !table.is_empty() && table.get(&address).is_some_and(|record| now < record.until)
    }

    /// Counts a bad request. Returns the duration of a new ban.
    pub fn count(&self, address: IpAddr, now: Duration) -> Option<Duration> {
        let ban = self.with(address, now, |record| record.count(now))??;
        self.fresh.notify_one();
        Some(ban)
    }

    /// Makes up for one bad request.
    pub fn refund(&self, address: IpAddr) {
        if let Some(record) = self.table.lock().get_mut(&address) {
            record.bad = record.bad.saturating_sub(1);
        }
    }

    /// Makes space if the table is half full. Returns the number of banned addresses.
    pub fn prune(&self, now: Duration) -> usize {
        let mut table = self.table.lock();
        if table.len() > ADDRESSES_MAX / 2 {
            table.retain(|_, record| now < record.until || now.saturating_sub(record.since) < MINUTE);
        }
        table.values().filter(|record| now < record.until).count()
    }

    /// Bans in force, for another node.
    pub(crate) fn export_gossip(&self, now: Duration) -> Vec<BanV1> {
        let table = self.table.lock();
        let mut reports: Vec<BanV1> =
            table.iter().filter_map(|(address, record)| record.export_gossip(*address, now)).collect();
        reports.sort_by_key(|ban| std::cmp::Reverse(ban.left_ms));
        reports.truncate(GOSSIP_BANS_MAX);
        reports
    }

    /// Takes over another node's bans. Those that this node knows stay as they are.
    pub(crate) fn merge_gossip(&self, reports: &[BanV1], now: Duration) {
        for ban in reports.iter().take(GOSSIP_BANS_MAX) {
            let address = Ipv6Addr::from_bits(ban.address).to_canonical();
            self.with(address, now, |record| record.merge_gossip(ban, now));
        }
    }

    /// Changes the record of an address. `None` if the table has no capacity for it.
    fn with<T>(&self, address: IpAddr, now: Duration, change: impl FnOnce(&mut Record) -> T) -> Option<T> {
        let mut table = self.table.lock();
        if table.len() >= ADDRESSES_MAX && !table.contains_key(&address) {
            return None;
        }
        Some(change(table.entry(address).or_insert(Record { since: now, ..Record::default() })))
    }
}

impl Record {
    fn count(&mut self, now: Duration) -> Option<Duration> {
        if now < self.until {
            return None;
        }
        let quiet = now.saturating_sub(self.since);
        if quiet >= MINUTE {
            self.bad = 0;
            self.since = now;
        }
        if quiet >= RECORD_TTL {
            self.bans = 0;
        }
        self.bad += 1;
        if self.bad < BAD_MAX {
            return None;
        }
        let ban = (MINUTE * (1 << self.bans.min(8))).min(BAN_MAX);
        self.bad = 0;
        self.bans = self.bans.saturating_add(1);
        self.until = now + ban;
        Some(ban)
    }

    fn export_gossip(&self, address: IpAddr, now: Duration) -> Option<BanV1> {
        let left = self.until.checked_sub(now).filter(|left| !left.is_zero())?;
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        Some(BanV1 { address: address.to_bits(), number: self.bans, left_ms: left.as_millis() as u64 })
    }

    fn merge_gossip(&mut self, ban: &BanV1, now: Duration) {
        // The other node may have forgotten earlier bans, and counts from one again.
        if ban.number > self.bans || now > self.until + GOSSIP_GRACE {
            let left = Duration::from_millis(ban.left_ms).min(BAN_MAX);
            *self = Self { bad: 0, since: now, bans: ban.number.max(self.bans), until: self.until.max(now + left) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    /// Counts bad requests until there is a ban.
    fn annoy(bans: &Bans, now: Duration) -> Duration {
        (0..BAD_MAX).find_map(|_| bans.count(address(1), now)).expect("a ban")
    }

    #[test]
    fn bans_grow_and_are_forgotten_after_a_day() {
        let bans = Bans::default();
        let mut now = MINUTE;
        for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
            let ban = annoy(&bans, now);
            assert_eq!(ban, MINUTE * minutes);
            assert_eq!(bans.count(address(1), now), None, "it is banned already");
            now += ban;
        }
        assert_eq!(annoy(&bans, now + RECORD_TTL), MINUTE);
    }

    #[test]
    fn nodes_share_bans_and_their_growth_and_do_not_prolong_them() {
        let one = Bans::default();
        let other = Bans::default();
        // The clocks of two nodes begin at different times.
        let here = Duration::from_secs(5_000);
        let there = Duration::from_secs(70);
        annoy(&one, here);
        other.merge_gossip(&one.export_gossip(here), there);
        assert!(other.is_banned(address(1), there + MINUTE / 2) && !other.is_banned(address(2), there));
        let here = here + MINUTE / 2;
        let there = there + MINUTE * 2 / 3;
        other.merge_gossip(&one.export_gossip(here), there);
        one.merge_gossip(&other.export_gossip(there), here);
        assert!(!other.is_banned(address(1), there + MINUTE / 3), "the same ban, told again");
        assert!(!one.is_banned(address(1), here + MINUTE / 2));
        assert_eq!(annoy(&other, there + MINUTE), 2 * MINUTE, "the second one, on whichever node");
    }

    #[test]
    fn slow_mistakes_are_no_attack_and_the_table_has_an_end() {
        let bans = Bans::default();
        let begin = MINUTE;
        assert!((0..100).all(|turn| bans.count(address(1), begin + MINUTE / 10 * turn).is_none()));
        for number in 0..ADDRESSES_MAX as u32 + 9 {
            bans.count(IpAddr::from(number.to_be_bytes()), begin);
        }
        assert_eq!(bans.table.lock().len(), ADDRESSES_MAX);
        let many: Vec<BanV1> = (0..9).map(|address| BanV1 { address, number: 1, left_ms: u64::MAX }).collect();
        bans.merge_gossip(&many, begin);
        assert_eq!(bans.table.lock().len(), ADDRESSES_MAX, "nor do others fill it");
    }

    #[test]
    fn a_ban_by_a_node_that_has_forgotten_earlier_ones_counts_everywhere() {
        let restarted = Bans::default();
        let other = Bans::default();
        let later = 9 * MINUTE;
        annoy(&other, MINUTE);
        annoy(&restarted, later);
        other.merge_gossip(&restarted.export_gossip(later), later);
        assert!(other.is_banned(address(1), later));
    }
}
