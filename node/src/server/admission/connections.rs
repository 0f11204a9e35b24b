//! A listener's connection table, which limits the number of connections and the memory that they
//! use.
//!
//! Each connection in the table holds one *permit*. A connection is *busy* while it has a pending
//! response, and *idle* otherwise. To *evict* a connection is to close it and release its permit.
//!
//! When the table is full, a new connection evicts the least recently used (LRU) connection of the
//! client that has the most connections. A client that opens thousands of connections therefore
//! evicts its own connections, and other clients do not have to wait. Unauthenticated clients are
//! evicted before authenticated ones.
//!
//! In-flight requests and unread responses count against one memory limit for all connections. When
//! that limit is exceeded, the table sheds load: it picks the client with the most buffered bytes
//! and closes that client's connection with the largest buffer.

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

/// Maximum total size of in-flight requests and unread responses across all connections.
const BUFFERED_BYTES_MAX: usize = 48 * 1024 * 1024;
/// Maximum number of bytes that a connection buffers for one small request and its response.
const SMALL_BUFFER_BYTES_MAX: usize = 12 * 1024;

/// The client that a connection permit is attributed to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    /// All unauthenticated clients at one address.
    Address(IpAddr),
    /// All authenticated callers of one tenant, or one credential that belongs to no tenant. The
    /// address of the connection does not matter.
    Credential(Arc<str>),
}

/// Tracks the open connections of one listener and issues a permit for each.
#[derive(Debug)]
pub struct ConnectionTable {
    server: &'static str,
    permits_max: usize,
    table: Mutex<Table>,
    /// Notified when a connection closes or becomes idle.
    freed: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// A logical clock that advances on every event. It determines the LRU order of idle
    /// connections.
    turn: u64,
    connections: BTreeMap<u64, Connection>,
    holders: BTreeMap<Holder, Connections>,
    /// Total bytes buffered by the connections in the table.
    buffered: usize,
    /// Like `buffered`, but also includes the bytes of evicted connections whose tasks have not
    /// finished yet.
    unreleased: usize,
    /// The client whose connection was evicted most recently.
    evicted: Option<Holder>,
}

#[derive(Debug)]
struct Connection {
    holder: Holder,
    /// The logical time at which the connection became idle.
    since: u64,
    /// Number of pending responses.
    owed: usize,
    buffered: usize,
    taken: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Connections {
    permits: usize,
    buffered: usize,
    /// The ids of idle connections, keyed by the logical time at which each became idle.
    resting: BTreeMap<u64, u64>,
}

impl ConnectionTable {
    /// Creates a table that admits up to `permits_max` connections. `server` is the listener's name
    /// in metrics.
    pub fn new(server: &'static str, permits_max: usize) -> Arc<Self> {
        Arc::new(Self { server, permits_max: permits_max.max(1), table: Mutex::default(), freed: Notify::new() })
    }

    /// Acquires a permit for a new connection, evicting another connection if the table is full.
    ///
    /// Returns `None` if the table is full and no connection can be evicted. The new connection may
    /// evict a busy one only if the busy one belongs to another client with more than half of the
    /// permits, or to an authenticated client with more than an eighth.
    pub fn take(self: &Arc<Self>, address: IpAddr) -> Option<Arc<ConnectionPermit>> {
        let newcomer = Holder::Address(client_of(address));
        let mut table = self.table.lock();
        if table.connections.len() >= self.permits_max {
            let victim = table
                .victim(self.permits_max / 8)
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

    /// Waits until a permit is available for a new connection from `address`.
    pub async fn wait(self: &Arc<Self>, address: IpAddr) -> Arc<ConnectionPermit> {
        loop {
            let freed = self.freed.notified();
            if let Some(permit) = self.take(address) {
                return permit;
            }
            freed.await;
        }
    }

    /// Returns `true` if more than half of the permits are in use.
    pub fn is_crowded(&self) -> bool {
        self.table.lock().connections.len() > self.permits_max / 2
    }

    /// Waits until all connections have closed.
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

    /// Removes a connection from the table. Returns `None` if it has already been evicted.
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

    /// Adds `change` to the connection's count of pending responses, and marks it as recently used.
    fn owe(&mut self, id: u64, change: isize) {
        let turn = self.next_turn();
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(held) = self.holders.get_mut(&connection.holder) else { return };
        held.resting.remove(&connection.since);
        connection.owed = connection.owed.saturating_add_signed(change);
        connection.since = turn;
        if connection.owed == 0 {
            held.resting.insert(turn, id);
        }
    }

    /// Reassigns a connection, including its buffered bytes, to `holder`.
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

    /// Finds the client with the most permits, and returns its connection that has been idle the
    /// longest.
    ///
    /// A client without idle connections is skipped, unless it is authenticated and has more than `spared`
    /// permits. It then loses its oldest connection. Otherwise, a tenant whose requests all wait in a
    /// queue would displace the idle connections of every other tenant.
    ///
    /// If unauthenticated clients together have more than `spared` permits, they are chosen before
    /// authenticated clients. Below that threshold they are treated like other clients, because
    /// even a legitimate connection is unauthenticated until it presents a credential.
    fn victim(&self, spared: usize) -> Option<u64> {
        let is_stranger = |holder: &Holder| matches!(holder, Holder::Address(_));
        let strangers = self.holders.iter().filter(|(holder, _)| is_stranger(holder));
        let are_many = strangers.map(|(_, held)| held.permits).sum::<usize>() > spared;
        let candidates = self
            .holders
            .iter()
            .filter(|(holder, held)| !held.resting.is_empty() || (!is_stranger(holder) && held.permits > spared));
        let (largest, held) =
            candidates.max_by_key(|(holder, held)| (are_many && is_stranger(holder), held.permits))?;
        held.resting.values().next().copied().or_else(|| self.oldest_of(largest))
    }

    fn oldest_of(&self, holder: &Holder) -> Option<u64> {
        self.connections.iter().find(|(_, connection)| connection.holder == *holder).map(|(id, _)| *id)
    }

    /// Applies `change` to the count of buffered bytes of a connection, of its client and of the
    /// whole table.
    fn buffer(&mut self, id: u64, change: impl Fn(usize) -> usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let holder = self.holders.get_mut(&connection.holder).map(|held| &mut held.buffered);
        holder.into_iter().chain([&mut connection.buffered, &mut self.buffered]).for_each(|sum| *sum = change(*sum));
    }

    /// Returns `true` if connection `id` must be evicted because its client fills buffers faster
    /// than eviction frees them.
    ///
    /// An evicted connection releases its memory only when its task finishes. On a busy node, an
    /// attacker can open new connections faster than those tasks finish. To stop that, connection
    /// `id` is evicted if all of these conditions are true:
    ///
    /// - Buffers use more than 1.5 times the memory limit, counting those of evicted connections.
    /// - The connection has a large buffer.
    /// - The most recently evicted connection belonged to the same client. For this check, all
    ///   unauthenticated clients count as one.
    fn outruns_evictions(&self, id: u64) -> bool {
        let is_suspect = |connection: &Connection| match (&connection.holder, &self.evicted) {
            (Holder::Address(_), Some(Holder::Address(_))) => true,
            (holder, evicted) => Some(holder) == evicted.as_ref(),
        };
        let connection = self.connections.get(&id).filter(|_| self.unreleased > BUFFERED_BYTES_MAX * 3 / 2);
        connection.is_some_and(|connection| connection.buffered > SMALL_BUFFER_BYTES_MAX && is_suspect(connection))
    }

    /// Finds the client with the most buffered bytes, and returns its connection with the largest
    /// buffer. Unauthenticated clients are chosen first if together they use more than one eighth
    /// of the memory limit.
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

    /// Finds a client other than `newcomer` that has more than `permits` permits, and returns its
    /// oldest connection.
    fn largest_buffer_user(&self, newcomer: &Holder, permits: usize) -> Option<u64> {
        let mut others = self.holders.iter().filter(|(holder, held)| *holder != newcomer && held.permits > permits);
        let (greedy, _) = others.next()?;
        self.oldest_of(greedy)
    }
}

/// The permit for one connection. It is released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    permits: Arc<ConnectionTable>,
    id: u64,
    taken: Arc<Notify>,
}

impl ConnectionPermit {
    /// Signals the connection to close.
    pub fn end(&self) {
        self.taken.notify_one();
    }

    /// Waits until the connection is evicted or [`ConnectionPermit::end`] is called. The caller
    /// must then close the connection.
    pub async fn taken(&self) {
        self.taken.notified().await;
    }

    /// Attributes the connection to `caller` from now on. Does nothing if the caller is
    /// unauthenticated.
    pub fn belongs_to(&self, caller: &Caller) {
        if caller.role != Role::Public {
            self.permits.table.lock().hand_over(self.id, Holder::Credential(holder_of(caller, None)));
        }
    }

    /// Counts `bytes` as buffered by this connection until the returned guard is dropped. Returns
    /// `None` if the connection has been evicted and must close.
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

    /// Resets the connection's idle time.
    pub fn touch(&self) {
        self.permits.table.lock().owe(self.id, 0);
    }

    /// Marks the connection as busy until the returned guard is dropped.
    pub fn work(self: &Arc<Self>) -> PendingResponseGuard {
        self.permits.table.lock().owe(self.id, 1);
        PendingResponseGuard { permit: self.clone() }
    }

    /// Returns the logical time at which the connection became idle, or `None` if it is busy.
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

/// A guard that counts bytes as buffered by a connection until it is dropped.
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

/// A guard that represents one pending response and keeps its connection marked as busy.
#[derive(Debug)]
pub struct PendingResponseGuard {
    permit: Arc<ConnectionPermit>,
}

impl Drop for PendingResponseGuard {
    fn drop(&mut self) {
        self.permit.permits.table.lock().owe(self.permit.id, -1);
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
    fn a_new_connection_evicts_the_longest_idle_connection_of_the_largest_client() {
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
    fn a_busy_connection_is_evicted_only_if_another_client_has_over_half_the_permits() {
        let permits = ConnectionTable::new("test", 4);
        let greedy: Vec<_> = (0..3).map(|_| take(&permits, GREEDY).expect("free")).collect();
        let modest = take(&permits, MODEST).expect("free");
        let _work: Vec<_> = greedy.iter().chain([&modest]).map(ConnectionPermit::work).collect();
        assert!(take(&permits, GREEDY).is_none(), "a client does not evict its own busy connections");
        let newcomer = take(&permits, MODEST).expect("a permit");
        let _more = newcomer.work();
        assert!(is_taken(&greedy[0]) && !is_taken(&modest));
        assert!(take(&permits, "10.0.0.3").is_none(), "no client has more than half any more");
    }

    #[test]
    fn a_tenant_whose_requests_all_wait_cannot_displace_an_idle_connection_of_another() {
        let permits = ConnectionTable::new("test", 16);
        let modest = take(&permits, MODEST).expect("free");
        modest.belongs_to(&Caller::root("modest"));
        let connect = |_| {
            let permit = take(&permits, GREEDY).expect("a permit");
            permit.belongs_to(&Caller::root("greedy"));
            permit.work()
        };
        let waiting: Vec<_> = (0..32).map(connect).collect();
        assert!(!is_taken(&modest) && is_taken(&waiting[0].permit));
    }

    #[test]
    fn unread_responses_evict_the_largest_buffer_of_unauthenticated_clients_first() {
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
        // Older connections have larger buffers, so each new connection evicts an older one instead
        // of itself.
        let flood = |age| take(&permits, GREEDY).and_then(|permit| permit.buffer(BUFFERED_BYTES_MAX / 4 - age));
        let unread: Vec<Buffered> = (0..32).filter_map(flood).collect();
        assert_eq!(unread.len(), 7, "none of them has ended, so all of them still count");
        assert!(take(&permits, MODEST).and_then(|permit| permit.buffer(SMALL_BUFFER_BYTES_MAX)).is_some());
    }

    #[tokio::test]
    async fn a_waiting_client_gets_the_next_permit_and_an_empty_table_is_signalled() {
        let permits = ConnectionTable::new("test", 2);
        let first = take(&permits, GREEDY).expect("free");
        let other = take(&permits, "10.0.0.9").expect("free");
        let work = first.work();
        let more = other.work();
        let mut waiting = Box::pin(permits.wait(MODEST.parse().expect("an address")));
        assert!(waiting.as_mut().now_or_never().is_none(), "both connections are busy");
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
    fn new_connections_have_time_to_authenticate_when_one_caller_fills_the_listener() {
        let permits = ConnectionTable::new("test", 16);
        let greedy: Vec<_> = (0..15).map(|_| take(&permits, GREEDY).expect("free")).collect();
        greedy.iter().for_each(|permit| permit.belongs_to(&Caller::root("key")));
        let newcomer = take(&permits, MODEST).expect("free");
        let _more = take(&permits, GREEDY).expect("a permit");
        assert!(is_taken(&greedy[0]) && !is_taken(&newcomer));
    }
}
