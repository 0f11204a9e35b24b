//! Maintains one connection to one peer. A task called the *dialer* connects, verifies the peer's
//! identity, waits until the connection fails and reconnects with exponential backoff.
//!
//! The dialer does not send calls. It publishes the connection in [`Link`], and the tasks in the
//! `lane` module send calls on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connection, ConnectionError};
use rand::RngExt as _;
use rand_chacha::ChaCha12Rng;
use tokio::sync::watch;

use nethical_protocol::ids::NodeId;

use super::addresses::Addresses;
use super::local::LocalEndpoint;
use super::warnings::Warnings;
use super::{duplicate, tls, transport};

/// Timeout for a connection attempt. It is long enough for the initial packet to be sent three
/// times.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after the first failed connection attempt. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff between connection attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a connection must last to be considered successful. Completing the handshake is not
/// enough, because a peer that rejects this node's certificate reports the rejection only after the
/// handshake.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// Delay before a call is rejected while the peer's circuit breaker is open.
pub(super) const BREAKER_PAUSE: Duration = Duration::from_millis(10);

/// The state of one connection to a peer. The dialer publishes it to the tasks that send calls on
/// the connection.
#[derive(Clone)]
pub(super) enum Link {
    /// Connected.
    Up(Connection),
    /// Not connected.
    Down {
        /// Total number of connection attempts that failed or were rejected. Each time it
        /// increases, all calls that are queued for this connection fail.
        failed: u64,
        /// Number of failed attempts and short-lived connections since the last stable connection.
        failed_in_a_row: u32,
        /// Reason for the last failure.
        why: Arc<str>,
    },
}

/// Establishes connections to one peer.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) local: Arc<LocalEndpoint>,
    pub(super) to: NodeId,
    /// Rate limiter for warnings. A node has two connections to each peer, and their dialers share
    /// this limiter.
    pub(super) warnings: Arc<Warnings>,
}

/// The reason why there is no connection to the peer.
struct DialError {
    kind: DialErrorKind,
    why: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DialErrorKind {
    /// An established connection was lost. Queued calls wait for the next connection.
    Broken,
    /// A connection attempt failed. Queued calls fail too.
    Failed,
    /// Like `Failed`, but an operator may need to intervene: the peer's hostname has no usable
    /// address, or the peer rejects this node.
    Hopeless,
}

impl Dialer {
    /// Spawns a task that keeps a connection open until the sender of the `name` channel is
    /// dropped.
    pub(super) fn start(&self, name: watch::Receiver<Arc<str>>) -> watch::Receiver<Link> {
        let first = Link::Down { failed: 0, failed_in_a_row: 0, why: "not connected yet".into() };
        let (sender, receiver) = watch::channel(first);
        let rng = self.local.scope.fork_rng();
        self.local.scope.spawn(self.clone().run(name, sender, rng));
        receiver
    }

    async fn run(self, mut name: watch::Receiver<Arc<str>>, link: watch::Sender<Link>, mut rng: ChaCha12Rng) {
        let local = &self.local;
        let bound = local.endpoint.local_addr().ok();
        let mut addresses = Addresses::new(local.scope.clone(), local.clock.clone(), local.resolve.clone(), bound);
        let mut failed = 0;
        let mut failed_in_a_row = 0u32;
        loop {
            let target = name.borrow_and_update().clone();
            let dial_error = match self.dial(&target, &mut addresses).await {
                Ok((address, connection)) => {
                    self.local.counters.dialled();
                    let since = self.local.clock.now();
                    link.send_replace(Link::Up(connection.clone()));
                    self.local.foreign.send_if_modified(|foreign| foreign.remove(&self.to));
                    let dial_error = wait_until_broken(&connection, &mut name).await;
                    if connection.close_reason().as_ref().is_some_and(transport::is_of_other_cluster) {
                        self.local.foreign.send_if_modified(|foreign| foreign.insert(self.to));
                    }
                    if let Some(words) = connection.close_reason().as_ref().and_then(duplicate::refusal) {
                        self.local.duplicate.send_replace(Some(words));
                    }
                    if self.local.clock.now().saturating_sub(since) >= STABLE_AFTER {
                        failed_in_a_row = 0;
                        addresses.worked(address);
                    } else {
                        failed_in_a_row = failed_in_a_row.saturating_add(1);
                    }
                    dial_error
                }
                Err(dial_error) => {
                    self.local.counters.dials_failed();
                    failed_in_a_row = failed_in_a_row.saturating_add(1);
                    dial_error
                }
            };
            failed += u64::from(dial_error.kind != DialErrorKind::Broken);
            self.log(&target, &dial_error, failed_in_a_row);
            link.send_replace(Link::Down { failed, failed_in_a_row, why: dial_error.why.into() });
            tokio::select! {
                () = self.local.clock.sleep(pause(failed_in_a_row, &mut rng)) => {}
                changed = name.changed() => if changed.is_err() { return },
            }
            if name.has_changed().is_err() {
                return;
            }
        }
    }

    async fn dial(&self, name: &str, addresses: &mut Addresses) -> Result<(SocketAddr, Connection), DialError> {
        let address = addresses.next(name).await.map_err(|why| DialError { kind: DialErrorKind::Hopeless, why })?;
        let connected = tokio::select! {
            biased;
            connected = self.connect(address) => connected,
            () = addresses.moved_from(address, name) => Err(failed("the peer's hostname has a new address")),
        };
        connected.map(|connection| (address, connection))
    }

    async fn connect(&self, address: SocketAddr) -> Result<Connection, DialError> {
        let client = self.local.client.clone();
        let name = tls::name_of_node(self.to);
        let connecting = self.local.endpoint.connect_with(client, address, &name).map_err(failed)?;
        let connected = nethical_env::timeout(&*self.local.clock, DIAL_TIMEOUT, connecting).await;
        let connection = connected
            .ok_or_else(|| failed("connection timed out"))?
            .map_err(|error| dial_error(&error, DialErrorKind::Failed))?;
        match self.local.authenticate(&connection) {
            Some(node) if node == self.to => Ok(connection),
            _ => {
                transport::close(&connection, transport::CLOSE_IDENTITY, "the certificate is for a different node");
                Err(failed("the certificate is for a different node"))
            }
        }
    }

    /// Logs a connection failure. Failures that may need an operator are logged as warnings, while
    /// a peer that is only unreachable is logged at debug level.
    fn log(&self, name: &str, DialError { kind, why }: &DialError, failed_in_a_row: u32) {
        tracing::debug!(peer = %self.to, name, why, failed_in_a_row, "no connection to the peer");
        if *kind == DialErrorKind::Hopeless && self.warnings.is_due(self.to, self.local.clock.now()) {
            tracing::warn!(
                peer = %self.to,
                name,
                why,
                "cannot resolve the peer's hostname to a usable address, or the peer rejected this node"
            );
        }
    }
}

fn failed(why: impl ToString) -> DialError {
    DialError { kind: DialErrorKind::Failed, why: why.to_string() }
}

/// Converts a connection error to a [`DialError`]. If either side rejected the other's identity,
/// the error kind is `Hopeless`. For any other error, the kind is the argument `otherwise`.
fn dial_error(error: &ConnectionError, otherwise: DialErrorKind) -> DialError {
    let kind = if transport::is_refusal(error) { DialErrorKind::Hopeless } else { otherwise };
    DialError { kind, why: error.to_string() }
}

/// Waits until the connection is lost and returns the reason. Closes the connection if the peer's
/// configured address changes.
async fn wait_until_broken(connection: &Connection, name: &mut watch::Receiver<Arc<str>>) -> DialError {
    tokio::select! {
        error = connection.closed() => dial_error(&error, DialErrorKind::Broken),
        _ = name.changed() => {
            transport::close(connection, transport::CLOSE_MOVED, "the peer changed its address or was removed");
            DialError { kind: DialErrorKind::Broken, why: "the peer changed its address or was removed".into() }
        }
    }
}

/// Returns the exponential backoff with jitter, a random duration between 50% and 100% of the
/// nominal value. The jitter prevents nodes that lost the same peer from reconnecting at the same
/// time.
fn pause(failed_in_a_row: u32, rng: &mut ChaCha12Rng) -> Duration {
    let doublings = failed_in_a_row.saturating_sub(1).min(8);
    let whole = (PAUSE_MIN * (1 << doublings)).min(PAUSE_MAX);
    whole.mul_f64(rng.random_range(0.5..=1.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    #[test]
    fn pauses_grow_to_a_second_and_are_never_shorter_than_half() {
        let mut rng = ChaCha12Rng::from_seed([1; 32]);
        for (failed, whole_ms) in [(0, 50), (1, 50), (2, 100), (5, 800), (6, 1_000), (u32::MAX, 1_000)] {
            for _ in 0..50 {
                let pause = pause(failed, &mut rng).as_millis();
                assert!((whole_ms / 2..=whole_ms).contains(&pause), "{pause} ms after {failed} failures");
            }
        }
    }
}
