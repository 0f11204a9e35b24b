//! Maintains one QUIC connection, and reconnects with jittered exponential backoff whenever it
//! breaks.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::{ConnectError, Connection, ConnectionError, Endpoint};
use tokio::sync::watch;
use tokio::time::Instant;

use nethical_protocol::message::{
    CLOSE_CODE_GRACEFUL, IdentifyV1, KIND_IDENTIFIED, KIND_IDENTIFY, KIND_PROBLEM, ProblemV1,
};

use super::stream::Stream;
use crate::retry::jittered;

/// Number of streams per connection. With several streams, one agent's slow calls do not block all
/// other calls.
const STREAMS: usize = 4;
/// Timeout for a connection attempt.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after the first failure. It doubles with each consecutive failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff between connection attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long a connection must stay open to count as successful. A completed handshake is not
/// enough, because a node may still reject the client right after the handshake.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The state of the connection.
pub(super) enum ConnectionState {
    /// The connection is established, and these streams are ready for calls.
    Up(Vec<Stream>),
    /// Not connected.
    Down {
        /// True if the last connection attempt failed or the node is stopping. Calls then fail immediately
        /// instead of waiting for the next attempt.
        is_failing: bool,
        /// The cause of the last failure.
        reason: String,
    },
}

/// The parameters needed to establish and re-establish a connection.
pub(super) struct Reconnector {
    pub(super) endpoint: Endpoint,
    pub(super) address: SocketAddr,
    pub(super) server_name: String,
    pub(super) key: Option<String>,
}

impl Reconnector {
    /// Spawns a task that maintains the connection until every receiver is dropped.
    pub(super) fn start(self) -> watch::Receiver<ConnectionState> {
        let (sender, receiver) =
            watch::channel(ConnectionState::Down { is_failing: false, reason: "not connected yet".into() });
        tokio::spawn(async move {
            tokio::select! {
                () = self.run(&sender) => {}
                () = sender.closed() => {}
            }
        });
        receiver
    }

    /// Connects, waits until the connection closes, and connects again. Publishes each change in
    /// `state`. Returns only after a permanent failure.
    async fn run(&self, state: &watch::Sender<ConnectionState>) {
        let mut consecutive_failures = 0u32;
        loop {
            let mut is_stopping = false;
            let reason = match self.dial().await {
                Ok((connection, streams)) => {
                    state.send_replace(ConnectionState::Up(streams));
                    let is_stable = tokio::time::timeout(STABLE_AFTER, connection.closed()).await.is_err();
                    consecutive_failures = if is_stable { 0 } else { consecutive_failures.saturating_add(1) };
                    let error = connection.closed().await;
                    is_stopping = is_graceful_close(&error);
                    error.to_string()
                }
                Err(ConnectFailure::Permanent(reason)) => {
                    state.send_replace(ConnectionState::Down { is_failing: true, reason });
                    return;
                }
                Err(ConnectFailure::Transient(reason)) => {
                    consecutive_failures = consecutive_failures.saturating_add(1);
                    reason
                }
            };
            // UDP does not refuse connections, so an attempt to reach a stopped node can only time out.
            let is_failing = is_stopping || consecutive_failures > 0;
            state.send_replace(ConnectionState::Down { is_failing, reason });
            tokio::time::sleep(backoff(consecutive_failures)).await;
        }
    }

    /// Opens a connection and its streams, and authenticates each stream if there is an API key.
    async fn dial(&self) -> Result<(Connection, Vec<Stream>), ConnectFailure> {
        let connecting = self.endpoint.connect(self.address, &self.server_name).map_err(|error| match error {
            ConnectError::CidsExhausted => transient(error),
            _ => ConnectFailure::Permanent(error.to_string()),
        })?;
        let connection = tokio::time::timeout(DIAL_TIMEOUT, connecting)
            .await
            .map_err(|_| transient("the node does not answer"))?
            .map_err(transient)?;
        let mut streams = Vec::with_capacity(STREAMS);
        for _ in 0..STREAMS {
            let (send, receive) = tokio::time::timeout(DIAL_TIMEOUT, connection.open_bi())
                .await
                .map_err(|_| transient("timed out while opening a stream"))?
                .map_err(transient)?;
            let stream = Stream::start(connection.clone(), send, receive);
            if let Some(key) = &self.key {
                identify(&stream, key).await?;
            }
            streams.push(stream);
        }
        Ok((connection, streams))
    }
}

/// Returns `true` if a connection ended as it does when its node stops.
fn is_graceful_close(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ApplicationClosed(close) => close.error_code == CLOSE_CODE_GRACEFUL.into(),
        // The node ends its streams first, and the client then closes the connection itself.
        ConnectionError::LocallyClosed => true,
        _ => false,
    }
}

/// Sends the client's API key to the node. A rejection is treated as transient, because the key may
/// become valid later.
async fn identify(stream: &Stream, key: &str) -> Result<(), ConnectFailure> {
    let body = IdentifyV1 { key: key.to_owned() }.to_bytes();
    let reply = stream.call(KIND_IDENTIFY, body, Instant::now() + DIAL_TIMEOUT).await;
    let reply = reply.map_err(transient)?;
    match (reply.kind, ProblemV1::from_bytes(&reply.body)) {
        (KIND_IDENTIFIED, _) => Ok(()),
        (KIND_PROBLEM, Ok(response)) => Err(transient(response.problem)),
        _ => Err(transient("unexpected response while authenticating with the API key")),
    }
}

/// The reason why a connection attempt failed.
enum ConnectFailure {
    /// A later attempt may succeed.
    Transient(String),
    /// Retrying cannot succeed, because the address or server name is invalid, or the local QUIC
    /// endpoint is closed.
    Permanent(String),
}

fn transient(reason: impl ToString) -> ConnectFailure {
    ConnectFailure::Transient(reason.to_string())
}

/// Returns the pause before the next attempt: exponential backoff with jitter.
fn backoff(consecutive_failures: u32) -> Duration {
    jittered((BACKOFF_MIN * (1 << consecutive_failures.saturating_sub(1).min(8))).min(BACKOFF_MAX))
}
