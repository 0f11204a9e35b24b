//! A listener's connection table, which limits the number of connections and the memory that they
//! use.
//!
//! Each connection in the table holds one permit. A connection is busy while it has a pending
//! response, and idle otherwise. Eviction closes a connection and releases its permit.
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

use super::fair_share::holder_key;
use crate::config::networks::client_identity;
use crate::telemetry::metrics::EVICTED_TOTAL;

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

impl Holder {
    fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Address(_))
    }
}

/// Tracks the open connections of one listener and issues a permit for each.
#[derive(Debug)]
pub struct ConnectionTable {
    listener_name: &'static str,
    permits_max: usize,
    table: Mutex<Table>,
    /// Notified when a connection closes or becomes idle.
    freed: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// A logical clock that advances on every event. It determines the LRU order of idle
    /// connections.
    logical_time: u64,
    connections: BTreeMap<u64, Connection>,
    holders: BTreeMap<Holder, HolderUsage>,
    /// Total bytes buffered by the connections in the table.
    buffered_bytes: usize,
    /// Like `buffered_bytes`, but also includes the bytes of evicted connections whose tasks have
    /// not finished yet.
    unreleased_bytes: usize,
    /// The client whose connection was evicted most recently.
    last_evicted: Option<Holder>,
}

#[derive(Debug)]
struct Connection {
    holder: Holder,
    /// The logical time at which the connection became idle.
    idle_since: u64,
    pending_responses: usize,
    buffered_bytes: usize,
    close_requested: Arc<Notify>,
}

#[derive(Debug, Default)]
struct HolderUsage {
    permits: usize,
    buffered_bytes: usize,
    /// The ids of idle connections, keyed by the logical time at which each became idle.
    idle: BTreeMap<u64, u64>,
}

impl ConnectionTable {
    /// Creates a table that admits up to `permits_max` connections. `listener_name` is the label in
    /// metrics.
    pub fn new(listener_name: &'static str, permits_max: usize) -> Arc<Self> {
        Arc::new(Self { listener_name, permits_max: permits_max.max(1), table: Mutex::default(), freed: Notify::new() })
    }

    /// Acquires a permit for a new connection, evicting another connection if the table is full.
    ///
    /// Returns `None` if the table is full and no connection can be evicted. The new connection may
    /// evict a busy one only if the busy one belongs to another client with more than half of the
    /// permits, or to an authenticated client with more than an eighth.
    pub fn try_acquire(self: &Arc<Self>, address: IpAddr) -> Option<Arc<ConnectionPermit>> {
        let newcomer = Holder::Address(client_identity(address));
        let mut table = self.table.lock();
        if table.connections.len() >= self.permits_max {
            let victim = table
                .select_victim(self.permits_max / 8)
                .or_else(|| table.oldest_of_dominant_holder(&newcomer, self.permits_max / 2))?;
            self.evict(&mut table, victim);
        }
        let (id, close_requested) = table.insert(newcomer);
        Some(Arc::new(ConnectionPermit { connection_table: self.clone(), id, close_requested }))
    }

    fn evict(&self, table: &mut Table, id: u64) {
        if let Some(evicted) = table.remove(id) {
            evicted.close_requested.notify_one();
            table.last_evicted = Some(evicted.holder);
            counter!(EVICTED_TOTAL, "listener" => self.listener_name).increment(1);
        }
    }

    /// Waits until a permit is available for a new connection from `address`.
    pub async fn acquire(self: &Arc<Self>, address: IpAddr) -> Arc<ConnectionPermit> {
        loop {
            let freed = self.freed.notified();
            if let Some(permit) = self.try_acquire(address) {
                return permit;
            }
            freed.await;
        }
    }

    /// Returns `true` if more than half of the permits are in use.
    pub fn is_over_half_full(&self) -> bool {
        self.table.lock().connections.len() > self.permits_max / 2
    }

    /// Waits until all connections have closed.
    pub async fn wait_until_empty(&self) {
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
    fn tick(&mut self) -> u64 {
        self.logical_time += 1;
        self.logical_time
    }

    /// Adds an idle connection. Returns its id, and the signal that requests it to close.
    fn insert(&mut self, holder: Holder) -> (u64, Arc<Notify>) {
        // The id is the current logical time, so it is also the time at which the connection became
        // idle.
        let id = self.tick();
        let close_requested = Arc::new(Notify::new());
        let usage = self.holders.entry(holder.clone()).or_default();
        usage.permits += 1;
        usage.idle.insert(id, id);
        self.connections.insert(
            id,
            Connection {
                holder,
                idle_since: id,
                pending_responses: 0,
                buffered_bytes: 0,
                close_requested: close_requested.clone(),
            },
        );
        (id, close_requested)
    }

    /// Removes a connection from the table. Returns `None` if it has already been evicted.
    fn remove(&mut self, id: u64) -> Option<Connection> {
        let connection = self.connections.remove(&id)?;
        self.buffered_bytes -= connection.buffered_bytes;
        if let Some(usage) = self.holders.get_mut(&connection.holder) {
            usage.buffered_bytes -= connection.buffered_bytes;
            usage.permits -= 1;
            usage.idle.remove(&connection.idle_since);
            if usage.permits == 0 {
                self.holders.remove(&connection.holder);
            }
        }
        Some(connection)
    }

    /// Adds `delta` to the connection's count of pending responses, and marks it as recently used.
    fn add_pending_responses(&mut self, id: u64, delta: isize) {
        let now = self.tick();
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Some(usage) = self.holders.get_mut(&connection.holder) else { return };
        usage.idle.remove(&connection.idle_since);
        connection.pending_responses = connection.pending_responses.saturating_add_signed(delta);
        connection.idle_since = now;
        if connection.pending_responses == 0 {
            usage.idle.insert(now, id);
        }
    }

    /// Reassigns a connection, including its buffered bytes, to `holder`.
    fn reassign(&mut self, id: u64, holder: Holder) {
        if self.connections.get(&id).is_none_or(|connection| connection.holder == holder) {
            return;
        }
        let Some(connection) = self.remove(id) else { return };
        let usage = self.holders.entry(holder.clone()).or_default();
        usage.permits += 1;
        usage.buffered_bytes += connection.buffered_bytes;
        self.buffered_bytes += connection.buffered_bytes;
        if connection.pending_responses == 0 {
            usage.idle.insert(connection.idle_since, id);
        }
        self.connections.insert(id, Connection { holder, ..connection });
    }

    /// Finds the client with the most permits, and returns its connection that has been idle the
    /// longest.
    ///
    /// A client without idle connections is skipped, unless it is authenticated and has more than
    /// `permits_threshold` permits. It then loses its oldest connection. Otherwise, a tenant whose
    /// requests all wait in a queue would displace the idle connections of every other tenant.
    ///
    /// If unauthenticated clients together have more than `permits_threshold` permits, they are
    /// chosen before authenticated clients. Below that threshold they are treated like other
    /// clients, because even a legitimate connection is unauthenticated until it presents a
    /// credential.
    fn select_victim(&self, permits_threshold: usize) -> Option<u64> {
        let unauthenticated = self.holders.iter().filter(|(holder, _)| holder.is_unauthenticated());
        let prefer_unauthenticated = unauthenticated.map(|(_, usage)| usage.permits).sum::<usize>() > permits_threshold;

        let candidates = self.holders.iter().filter(|(holder, usage)| {
            !usage.idle.is_empty() || (!holder.is_unauthenticated() && usage.permits > permits_threshold)
        });
        let (largest, usage) = candidates
            .max_by_key(|(holder, usage)| (prefer_unauthenticated && holder.is_unauthenticated(), usage.permits))?;
        usage.idle.values().next().copied().or_else(|| self.oldest_connection(largest))
    }

    fn oldest_connection(&self, holder: &Holder) -> Option<u64> {
        self.connections.iter().find(|(_, connection)| connection.holder == *holder).map(|(id, _)| *id)
    }

    /// Applies `change` to the count of buffered bytes of a connection, of its client and of the
    /// whole table.
    fn update_buffered(&mut self, id: u64, change: impl Fn(usize) -> usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(usage) = self.holders.get_mut(&connection.holder) {
            usage.buffered_bytes = change(usage.buffered_bytes);
        }
        connection.buffered_bytes = change(connection.buffered_bytes);
        self.buffered_bytes = change(self.buffered_bytes);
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
        let is_far_over_limit = self.unreleased_bytes > BUFFERED_BYTES_MAX * 3 / 2;
        let Some(connection) = self.connections.get(&id) else { return false };
        let was_evicted_last = match (&connection.holder, &self.last_evicted) {
            (Holder::Address(_), Some(Holder::Address(_))) => true,
            (holder, evicted) => Some(holder) == evicted.as_ref(),
        };
        is_far_over_limit && connection.buffered_bytes > SMALL_BUFFER_BYTES_MAX && was_evicted_last
    }

    /// Finds the client with the most buffered bytes, and returns its connection with the largest
    /// buffer. Unauthenticated clients are chosen first if together they use more than one eighth
    /// of the memory limit.
    fn largest_buffer(&self) -> Option<u64> {
        let unauthenticated = self.holders.iter().filter(|(holder, _)| holder.is_unauthenticated());
        let prefer_unauthenticated =
            unauthenticated.map(|(_, usage)| usage.buffered_bytes).sum::<usize>() > BUFFERED_BYTES_MAX / 8;
        let (top_holder, _) = self.holders.iter().max_by_key(|(holder, usage)| {
            (prefer_unauthenticated && holder.is_unauthenticated(), usage.buffered_bytes)
        })?;
        let top_holder_connections = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.buffered_bytes > 0 && connection.holder == *top_holder);
        top_holder_connections.max_by_key(|(_, connection)| connection.buffered_bytes).map(|(id, _)| *id)
    }

    /// Finds a client other than `newcomer` that has more than `permits_threshold` permits, and
    /// returns its oldest connection.
    fn oldest_of_dominant_holder(&self, newcomer: &Holder, permits_threshold: usize) -> Option<u64> {
        let mut others =
            self.holders.iter().filter(|(holder, usage)| *holder != newcomer && usage.permits > permits_threshold);
        let (top_holder, _) = others.next()?;
        self.oldest_connection(top_holder)
    }
}

/// The permit for one connection. It is released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    connection_table: Arc<ConnectionTable>,
    id: u64,
    close_requested: Arc<Notify>,
}

impl ConnectionPermit {
    /// Signals the connection to close.
    pub fn request_close(&self) {
        self.close_requested.notify_one();
    }

    /// Waits until the connection is evicted or [`ConnectionPermit::request_close`] is called. The
    /// caller must then close the connection.
    pub async fn wait_for_close_request(&self) {
        self.close_requested.notified().await;
    }

    /// Attributes the connection to `caller` from now on. Does nothing if the caller is
    /// unauthenticated.
    pub fn attribute_to(&self, caller: &Caller) {
        if caller.role != Role::Public {
            self.connection_table.table.lock().reassign(self.id, Holder::Credential(holder_key(caller, None)));
        }
    }

    /// Counts `bytes` as buffered by this connection until the returned guard is dropped. Returns
    /// `None` if the connection has been evicted and must close.
    pub fn track_buffer(self: &Arc<Self>, bytes: usize) -> Option<BufferGuard> {
        let mut table = self.connection_table.table.lock();
        table.update_buffered(self.id, |sum| sum + bytes);
        while table.buffered_bytes > BUFFERED_BYTES_MAX
            && let Some(victim) = table.largest_buffer()
        {
            self.connection_table.evict(&mut table, victim);
        }
        if table.outruns_evictions(self.id) {
            self.connection_table.evict(&mut table, self.id);
        }

        if !table.connections.contains_key(&self.id) {
            return None;
        }
        table.unreleased_bytes += bytes;
        Some(BufferGuard { permit: self.clone(), bytes })
    }

    /// Resets the connection's idle time.
    pub fn touch(&self) {
        self.connection_table.table.lock().add_pending_responses(self.id, 0);
    }

    /// Marks the connection as busy until the returned guard is dropped.
    pub fn mark_busy(self: &Arc<Self>) -> PendingResponseGuard {
        self.connection_table.table.lock().add_pending_responses(self.id, 1);
        PendingResponseGuard { permit: self.clone() }
    }

    /// Returns the logical time at which the connection became idle, or `None` if it is busy.
    pub fn idle_since(&self) -> Option<u64> {
        let table = self.connection_table.table.lock();
        table
            .connections
            .get(&self.id)
            .filter(|connection| connection.pending_responses == 0)
            .map(|connection| connection.idle_since)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connection_table.table.lock().remove(self.id);
        self.connection_table.freed.notify_waiters();
    }
}

/// A guard that counts bytes as buffered by a connection until it is dropped.
#[derive(Debug)]
pub struct BufferGuard {
    permit: Arc<ConnectionPermit>,
    bytes: usize,
}

impl Drop for BufferGuard {
    fn drop(&mut self) {
        let mut table = self.permit.connection_table.table.lock();
        table.update_buffered(self.permit.id, |sum| sum - self.bytes);
        table.unreleased_bytes -= self.bytes;
    }
}

/// A guard that represents one pending response and keeps its connection marked as busy.
#[derive(Debug)]
pub struct PendingResponseGuard {
    permit: Arc<ConnectionPermit>,
}

impl Drop for PendingResponseGuard {
    fn drop(&mut self) {
        self.permit.connection_table.table.lock().add_pending_responses(self.permit.id, -1);
        self.permit.connection_table.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const GREEDY: &str = "10.0.0.1";
    const MODEST: &str = "10.0.0.2";

    fn take(permits: &Arc<ConnectionTable>, address: &str) -> Option<Arc<ConnectionPermit>> {
        permits.try_acquire(address.parse().expect("an address"))
    }

    fn is_taken(permit: &ConnectionPermit) -> bool {
        permit.wait_for_close_request().now_or_never().is_some()
    }

    #[test]
    fn a_new_connection_evicts_the_longest_idle_connection_of_the_largest_client() {
        let permits = ConnectionTable::new("test", 4);
        let modest = take(&permits, MODEST).expect("free");
        let top_holder: Vec<_> = (0..3).map(|_| take(&permits, GREEDY).expect("free")).collect();
        drop(top_holder[0].mark_busy());
        let newcomer = take(&permits, "10.0.0.3").expect("a permit");
        assert!(!is_taken(&modest) && !is_taken(&newcomer), "they have one permit each");
        assert_eq!(top_holder.iter().map(|permit| is_taken(permit)).collect::<Vec<_>>(), [false, true, false]);
    }

    #[test]
    fn callers_with_a_credential_keep_their_permits_longer() {
        let permits = ConnectionTable::new("test", 3);
        let known: Vec<_> = (0..2).map(|_| take(&permits, GREEDY).expect("free")).collect();
        known.iter().for_each(|permit| permit.attribute_to(&Caller::root("key")));
        let stranger = take(&permits, MODEST).expect("free");
        let _newcomer = take(&permits, MODEST).expect("a permit");
        assert!(is_taken(&stranger) && !known.iter().any(|permit| is_taken(permit)));
    }

    #[test]
    fn a_busy_connection_is_evicted_only_if_another_client_has_over_half_the_permits() {
        let permits = ConnectionTable::new("test", 4);
        let top_holder: Vec<_> = (0..3).map(|_| take(&permits, GREEDY).expect("free")).collect();
        let modest = take(&permits, MODEST).expect("free");
        let _work: Vec<_> = top_holder.iter().chain([&modest]).map(ConnectionPermit::mark_busy).collect();
        assert!(take(&permits, GREEDY).is_none(), "a client does not evict its own busy connections");
        let newcomer = take(&permits, MODEST).expect("a permit");
        let _more = newcomer.mark_busy();
        assert!(is_taken(&top_holder[0]) && !is_taken(&modest));
        assert!(take(&permits, "10.0.0.3").is_none(), "no client has more than half any more");
    }

    #[test]
    fn a_tenant_whose_requests_all_wait_cannot_displace_an_idle_connection_of_another() {
        let permits = ConnectionTable::new("test", 16);
        let modest = take(&permits, MODEST).expect("free");
        modest.attribute_to(&Caller::root("modest"));
        let connect = |_| {
            let permit = take(&permits, GREEDY).expect("a permit");
            permit.attribute_to(&Caller::root("greedy"));
            permit.mark_busy()
        };
        let waiting: Vec<_> = (0..32).map(connect).collect();
        assert!(!is_taken(&modest) && is_taken(&waiting[0].permit));
    }

    #[test]
    fn unread_responses_evict_the_largest_buffer_of_unauthenticated_clients_first() {
        let permits = ConnectionTable::new("test", 8);
        let [known, small, large] = [MODEST, GREEDY, GREEDY].map(|address| take(&permits, address).expect("free"));
        known.attribute_to(&Caller::root("key"));
        let eighth = BUFFERED_BYTES_MAX / 8;
        let unread = [known.track_buffer(5 * eighth), small.track_buffer(eighth), large.track_buffer(2 * eighth)];
        assert!(unread.iter().all(Option::is_some) && !is_taken(&large), "everything fits");
        assert!(small.track_buffer(1).is_some());
        assert_eq!([&known, &small, &large].map(|permit| is_taken(permit)), [false, false, true]);
        assert!(large.track_buffer(1).is_none(), "it buffers nothing more while it ends");
        drop(unread);
        assert_eq!(permits.table.lock().buffered_bytes, 0);
    }

    #[test]
    fn a_flood_cannot_buffer_faster_than_its_evicted_connections_end() {
        let permits = ConnectionTable::new("test", 64);
        // Older connections have larger buffers, so each new connection evicts an older one instead
        // of itself.
        let flood = |age| take(&permits, GREEDY).and_then(|permit| permit.track_buffer(BUFFERED_BYTES_MAX / 4 - age));
        let unread: Vec<BufferGuard> = (0..32).filter_map(flood).collect();
        assert_eq!(unread.len(), 7, "none of them has ended, so all of them still count");
        assert!(take(&permits, MODEST).and_then(|permit| permit.track_buffer(SMALL_BUFFER_BYTES_MAX)).is_some());
    }

    #[tokio::test]
    async fn a_waiting_client_gets_the_next_permit_and_an_empty_table_is_signalled() {
        let permits = ConnectionTable::new("test", 2);
        let first = take(&permits, GREEDY).expect("free");
        let other = take(&permits, "10.0.0.9").expect("free");
        let work = first.mark_busy();
        let more = other.mark_busy();
        let mut waiting = Box::pin(permits.acquire(MODEST.parse().expect("an address")));
        assert!(waiting.as_mut().now_or_never().is_none(), "both connections are busy");
        drop(work);
        let second = waiting.await;
        assert!(is_taken(&first) && !is_taken(&other));
        drop(more);
        drop((first, other));
        assert!(permits.wait_until_empty().now_or_never().is_none(), "the second is there");
        drop(second);
        permits.wait_until_empty().await;
    }

    #[test]
    fn new_connections_have_time_to_authenticate_when_one_caller_fills_the_listener() {
        let permits = ConnectionTable::new("test", 16);
        let top_holder: Vec<_> = (0..15).map(|_| take(&permits, GREEDY).expect("free")).collect();
        top_holder.iter().for_each(|permit| permit.attribute_to(&Caller::root("key")));
        let newcomer = take(&permits, MODEST).expect("free");
        let _more = take(&permits, GREEDY).expect("a permit");
        assert!(is_taken(&top_holder[0]) && !is_taken(&newcomer));
    }
}
