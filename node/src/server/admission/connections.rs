//! The connection table of a listener: admission control for connections, with LRU eviction.
//!
//! When the table is full, a new connection evicts the least recently used one of the client that
//! has most. A client that opens thousands of connections therefore evicts its own, and nobody else
//! waits. A connection is busy while it is owed an answer, and idle otherwise. Callers with a
//! credential keep their permits longer than others.
//!
//! Requests in progress and responses that wait to be read count against one bound for all
//! connections. Beyond it, load shedding ends the connection that buffers most, of the client that
//! buffers most.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use metrics::counter;
use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_protocol::control::caller::{Caller, Role};

use super::fair_share::holder_of;
use crate::config::networks::client_of;
use crate::telemetry::metrics::TAKEN_TOTAL;

/// Maximum bytes of requests in progress and unread responses, of all connections together.
const BUFFERED_BYTES_MAX: usize = 48 * 1024 * 1024;
/// Bytes that a connection buffers for one small request and its response.
const SMALL_BUFFER_BYTES_MAX: usize = 12 * 1024;

/// Somebody who has permits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    /// Everybody at an address who has shown no credential.
    Address(IpAddr),
    /// The credentials of a tenant, or one of the cluster, from whatever address.
    Credential(Arc<str>),
}

/// The permits of one listener.
#[derive(Debug)]
pub struct ConnectionTable {
    server: &'static str,
    permits_max: usize,
    table: Mutex<Table>,
    /// Notified when a connection ends or begins to rest.
    freed: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// Counts everything that happens. Connections that rest are ordered by it.
    turn: u64,
    connections: BTreeMap<u64, Connection>,
    holders: BTreeMap<Holder, Connections>,
    /// Bytes that all connections buffer.
    buffered: usize,
    /// The same, with those of evicted connections whose tasks have not ended yet.
    unreleased: usize,
    /// Holder of the connection that was evicted last.
    evicted: Option<Holder>,
}

#[derive(Debug)]
struct Connection {
    holder: Holder,
    /// Turn at which it began to rest.
    since: u64,
    /// Number of answers that it is owed.
    owed: usize,
    buffered: usize,
    taken: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Connections {
    permits: usize,
    buffered: usize,
    /// Connections that rest, by the turn since which they do.
    resting: BTreeMap<u64, u64>,
}

impl ConnectionTable {
    /// Creates the permits of a listener, which is named so in metrics.
    pub fn new(server: &'static str, permits_max: usize) -> Arc<Self> {
        Arc::new(Self { server, permits_max: permits_max.max(1), table: Mutex::default(), freed: Notify::new() })
    }

    /// Returns a permit for a newcomer. `None` if every connection works, and nobody has more than
    /// half of them.
    pub fn take(self: &Arc<Self>, address: IpAddr) -> Option<Arc<ConnectionPermit>> {
        let newcomer = Holder::Address(client_of(address));
        let mut table = self.table.lock();
        if table.connections.len() >= self.permits_max {
            let victim = table
                .longest_idle(self.permits_max / 8)
                .or_else(|| table.largest_buffer_user(&newcomer, self.permits_max / 2))?;
            self.evict(&mut table, victim);
        }
        let (id, taken) = table.enter(newcomer);
        Some(Arc::new(ConnectionPermit { permits: self.clone(), id, taken }))
    }

    fn evict(&self, table: &mut Table, id: u64) {
        if let Some(ended) = table.leave(id) {
            ended.taken.notify_one();
            table.evicted = Some(ended.holder);
            counter!(TAKEN_TOTAL, "listener" => self.server).increment(1);
        }
    }

    /// Waits for a permit.
    pub async fn wait(self: &Arc<Self>, address: IpAddr) -> Arc<ConnectionPermit> {
        loop {
            let freed = self.freed.notified();
            if let Some(permit) = self.take(address) {
                return permit;
            }
            freed.await;
        }
    }

    /// True if more than half of the permits are taken.
    pub fn is_crowded(&self) -> bool {
        self.table.lock().connections.len() > self.permits_max / 2
    }

    /// Waits until all connections have ended.
    pub async fn emptied(&self) {
        loop {
            let freed = self.freed.notified();
            if self.table.lock().connections.is_empty() {
                return;
            }
            freed.await;
        }
    }
}

impl Table {
    fn next_turn(&mut self) -> u64 {
        self.turn += 1;
        self.turn
    }

    fn enter(&mut self, holder: Holder) -> (u64, Arc<Notify>) {
        let id = self.next_turn();
        let taken = Arc::new(Notify::new());
        let held = self.holders.entry(holder.clone()).or_default();
        held.permits += 1;
        held.resting.insert(id, id);
        self.connections.insert(id, Connection { holder, since: id, owed: 0, buffered: 0, taken: taken.clone() });
        (id, taken)
    }

    /// Removes a connection. `None` if somebody else already has its permit.
    fn leave(&mut self, id: u64) -> Option<Connection> {
        let connection = self.connections.remove(&id)?;
        self.buffered -= connection.buffered;
        if let Some(held) = self.holders.get_mut(&connection.holder) {
            held.buffered -= connection.buffered;
            held.permits -= 1;
            held.resting.remove(&connection.since);
            if held.permits == 0 {
                self.holders.remove(&connection.holder);
            }
        }
        Some(connection)
    }

    /// Notes that a connection is owed one answer more or less.
    fn owe(&mut self, id: u64, more: bool) {
        let turn = self.next_turn();
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(held) = self.holders.get_mut(&connection.holder) else { return };
        held.resting.remove(&connection.since);
        connection.owed = if more { connection.owed + 1 } else { connection.owed.saturating_sub(1) };
        connection.since = turn;
        if connection.owed == 0 {
            held.resting.insert(turn, id);
        }
    }

    /// Counts a connection for another holder from now on.
    fn hand_over(&mut self, id: u64, holder: Holder) {
        if self.connections.get(&id).is_none_or(|connection| connection.holder == holder) {
            return;
        }
        let Some(connection) = self.leave(id) else { return };
        let held = self.holders.entry(holder.clone()).or_default();
        held.permits += 1;
        held.buffered += connection.buffered;
        self.buffered += connection.buffered;
        if connection.owed == 0 {
            held.resting.insert(connection.since, id);
        }
        self.connections.insert(id, Connection { holder, ..connection });
    }

    /// The connection that has rested longest, of the holder with most permits. Callers without a
    /// credential come first if they have more than `spared` permits: every newcomer is one of them
    /// until it has shown its own.
    fn longest_idle(&self, spared: usize) -> Option<u64> {
        let is_stranger = |holder: &Holder| matches!(holder, Holder::Address(_));
        let strangers = self.holders.iter().filter(|(holder, _)| is_stranger(holder));
        let are_many = strangers.map(|(_, held)| held.permits).sum::<usize>() > spared;
        let resting = self.holders.iter().filter(|(_, held)| !held.resting.is_empty());
        let (_, held) = resting.max_by_key(|(holder, held)| (are_many && is_stranger(holder), held.permits))?;
        held.resting.values().next().copied()
    }

    /// Changes the bytes that a connection buffers.
    fn buffer(&mut self, id: u64, change: impl Fn(usize) -> usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let holder = self.holders.get_mut(&connection.holder).map(|held| &mut held.buffered);
        holder.into_iter().chain([&mut connection.buffered, &mut self.buffered]).for_each(|sum| *sum = change(*sum));
    }

    /// True if evicted connections still hold much memory, and this one adds to it for the same
    /// holder. A busy node ends their tasks more slowly than a flood opens new connections.
    fn outruns_evictions(&self, id: u64) -> bool {
        let is_suspect = |connection: &Connection| match (&connection.holder, &self.evicted) {
            (Holder::Address(_), Some(Holder::Address(_))) => true,
            (holder, evicted) => Some(holder) == evicted.as_ref(),
        };
        let connection = self.connections.get(&id).filter(|_| self.unreleased > BUFFERED_BYTES_MAX * 3 / 2);
        connection.is_some_and(|connection| connection.buffered > SMALL_BUFFER_BYTES_MAX && is_suspect(connection))
    }

    /// The connection that buffers most, of the holder that buffers most. Callers without a
    /// credential come first if together they buffer more than an eighth of the bound.
    fn fullest(&self) -> Option<u64> {
        let is_stranger = |holder: &Holder| matches!(holder, Holder::Address(_));
        let strangers = self.holders.iter().filter(|(holder, _)| is_stranger(holder));
        let are_many = strangers.map(|(_, held)| held.buffered).sum::<usize>() > BUFFERED_BYTES_MAX / 8;
        let (greedy, _) =
            self.holders.iter().max_by_key(|(holder, held)| (are_many && is_stranger(holder), held.buffered))?;
        let own =
            self.connections.iter().filter(|(_, connection)| connection.buffered > 0 && connection.holder == *greedy);
        own.max_by_key(|(_, connection)| connection.buffered).map(|(id, _)| *id)
    }

    /// The first connection of somebody else who has more than a number of permits.
    fn largest_buffer_user(&self, newcomer: &Holder, permits: usize) -> Option<u64> {
        let mut others = self.holders.iter().filter(|(holder, held)| *holder != newcomer && held.permits > permits);
        let (greedy, _) = others.next()?;
        self.connections.iter().find(|(_, connection)| connection.holder == *greedy).map(|(id, _)| *id)
    }
}

/// The permit of one connection. Dropping it frees it.
#[derive(Debug)]
pub struct ConnectionPermit {
    permits: Arc<ConnectionTable>,
    id: u64,
    taken: Arc<Notify>,
}

impl ConnectionPermit {
    /// Ends the connection.
    pub fn end(&self) {
        self.taken.notify_one();
    }

    /// Completes when somebody else needs the permit, or after [`ConnectionPermit::end`]. The
    /// connection must then end.
    pub async fn taken(&self) {
        self.taken.notified().await;
    }

    /// Counts the connection for a caller from now on, if it has shown a credential.
    pub fn belongs_to(&self, caller: &Caller) {
        if caller.role != Role::Public {
            self.permits.table.lock().hand_over(self.id, Holder::Credential(holder_of(caller, None)));
        }
    }

    /// Counts bytes as buffered for this connection until the returned value is dropped. `None` if
    /// the connection must end.
    pub fn buffer(self: &Arc<Self>, bytes: usize) -> Option<Buffered> {
        let mut table = self.permits.table.lock();
        table.buffer(self.id, |sum| sum + bytes);
        while table.buffered > BUFFERED_BYTES_MAX
            && let Some(victim) = table.fullest()
        {
            self.permits.evict(&mut table, victim);
        }
        if table.outruns_evictions(self.id) {
            self.permits.evict(&mut table, self.id);
        }
        table.connections.get(&self.id)?;
        table.unreleased += bytes;
        Some(Buffered { permit: self.clone(), bytes })
    }

    /// Lets the connection work until the returned value is dropped.
    pub fn work(self: &Arc<Self>) -> PendingResponseGuard {
        self.permits.table.lock().owe(self.id, true);
        PendingResponseGuard { permit: self.clone() }
    }

    /// The turn since which the connection rests. `None` while it works.
    pub fn idle_since(&self) -> Option<u64> {
        let table = self.permits.table.lock();
        table.connections.get(&self.id).filter(|connection| connection.owed == 0).map(|connection| connection.since)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.permits.table.lock().leave(self.id);
        self.permits.freed.notify_waiters();
    }
}

/// Bytes that a connection buffers.
#[derive(Debug)]
pub struct Buffered {
    permit: Arc<ConnectionPermit>,
    bytes: usize,
}

impl Drop for Buffered {
    fn drop(&mut self) {
        let mut table = self.permit.permits.table.lock();
        table.buffer(self.permit.id, |sum| sum - self.bytes);
        table.unreleased -= self.bytes;
    }
}

/// An answer that a connection is owed.
#[derive(Debug)]
pub struct PendingResponseGuard {
    permit: Arc<ConnectionPermit>,
}

impl Drop for PendingResponseGuard {
    fn drop(&mut self) {
        self.permit.permits.table.lock().owe(self.permit.id, false);
        self.permit.permits.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const GREEDY: &str = "10.0.0.1";
    const MODEST: &str = "10.0.0.2";

    fn take(permits: &Arc<ConnectionTable>, address: &str) -> Option<Arc<ConnectionPermit>> {
        permits.take(address.parse().expect("an address"))
    }

    fn is_taken(permit: &ConnectionPermit) -> bool {
        permit.taken().now_or_never().is_some()
    }

    #[test]
    fn a_newcomer_gets_the_permit_of_whoever_has_most_and_rests_longest() {
        let permits = ConnectionTable::new("test", 4);
        let modest = take(&permits, MODEST).expect("free");
        let greedy: Vec<_> = (0..3).map(|_| take(&permits, GREEDY).expect("free")).collect();
        drop(greedy[0].work());
        let newcomer = take(&permits, "10.0.0.3").expect("a permit");
        assert!(!is_taken(&modest) && !is_taken(&newcomer), "they have one permit each");
        assert_eq!(greedy.iter().map(|permit| is_taken(permit)).collect::<Vec<_>>(), [false, true, false]);
    }

    #[test]
    fn callers_with_a_credential_keep_their_permits_longer() {
        let permits = ConnectionTable::new("test", 3);
        let known: Vec<_> = (0..2).map(|_| take(&permits, GREEDY).expect("free")).collect();
        known.iter().for_each(|permit| permit.belongs_to(&Caller::root("key")));
        let stranger = take(&permits, MODEST).expect("free");
        let _newcomer = take(&permits, MODEST).expect("a permit");
        assert!(is_taken(&stranger) && !known.iter().any(|permit| is_taken(permit)));
    }

    #[test]
    fn work_is_ended_only_for_others_and_only_of_whoever_has_more_than_half() {
        let permits = ConnectionTable::new("test", 4);
        let greedy: Vec<_> = (0..3).map(|_| take(&permits, GREEDY).expect("free")).collect();
        let modest = take(&permits, MODEST).expect("free");
        let _work: Vec<_> = greedy.iter().chain([&modest]).map(ConnectionPermit::work).collect();
        assert!(take(&permits, GREEDY).is_none(), "its own work is not ended for it");
        let newcomer = take(&permits, MODEST).expect("a permit");
        let _more = newcomer.work();
        assert!(is_taken(&greedy[0]) && !is_taken(&modest));
        assert!(take(&permits, "10.0.0.3").is_none(), "nobody has more than half any more");
    }

    #[test]
    fn unread_responses_end_the_greediest_connection_and_strangers_go_first() {
        let permits = ConnectionTable::new("test", 8);
        let [known, small, large] = [MODEST, GREEDY, GREEDY].map(|address| take(&permits, address).expect("free"));
        known.belongs_to(&Caller::root("key"));
        let eighth = BUFFERED_BYTES_MAX / 8;
        let unread = [known.buffer(5 * eighth), small.buffer(eighth), large.buffer(2 * eighth)];
        assert!(unread.iter().all(Option::is_some) && !is_taken(&large), "everything fits");
        assert!(small.buffer(1).is_some());
        assert_eq!([&known, &small, &large].map(|permit| is_taken(permit)), [false, false, true]);
        assert!(large.buffer(1).is_none(), "it buffers nothing more while it ends");
        drop(unread);
        assert_eq!(permits.table.lock().buffered, 0);
    }

    #[test]
    fn a_flood_cannot_buffer_faster_than_its_evicted_connections_end() {
        let permits = ConnectionTable::new("test", 64);
        // The older connections are the larger ones, so each newcomer evicts another one.
        let flood = |age| take(&permits, GREEDY).and_then(|permit| permit.buffer(BUFFERED_BYTES_MAX / 4 - age));
        let unread: Vec<Buffered> = (0..32).filter_map(flood).collect();
        assert_eq!(unread.len(), 7, "none of them has ended, so all of them still count");
        assert!(take(&permits, MODEST).and_then(|permit| permit.buffer(SMALL_BUFFER_BYTES_MAX)).is_some());
    }

    #[tokio::test]
    async fn who_waits_gets_the_next_permit_and_an_empty_listener_is_told() {
        let permits = ConnectionTable::new("test", 2);
        let first = take(&permits, GREEDY).expect("free");
        let other = take(&permits, "10.0.0.9").expect("free");
        let work = first.work();
        let more = other.work();
        let mut waiting = Box::pin(permits.wait(MODEST.parse().expect("an address")));
        assert!(waiting.as_mut().now_or_never().is_none(), "both connections work");
        drop(work);
        let second = waiting.await;
        assert!(is_taken(&first) && !is_taken(&other));
        drop(more);
        drop((first, other));
        assert!(permits.emptied().now_or_never().is_none(), "the second is there");
        drop(second);
        permits.emptied().await;
    }

    #[test]
    fn a_caller_that_fills_the_listener_leaves_newcomers_time_to_show_their_credentials() {
        let permits = ConnectionTable::new("test", 16);
        let greedy: Vec<_> = (0..15).map(|_| take(&permits, GREEDY).expect("free")).collect();
        greedy.iter().for_each(|permit| permit.belongs_to(&Caller::root("key")));
        let newcomer = take(&permits, MODEST).expect("free");
        let _more = take(&permits, GREEDY).expect("a permit");
        assert!(is_taken(&greedy[0]) && !is_taken(&newcomer));
    }
}
