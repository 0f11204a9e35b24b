//! Accepts connections from cluster members, verifies their identity and serves their streams.
//!
//! A peer sends calls only on connections that it opened, so all incoming calls arrive through this
//! module.

use std::sync::Arc;

use quinn::Incoming;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use nethical_env::Service;
use nethical_protocol::message::{ALPN_GREETING, ALPN_JOIN};

use super::answer::Stream;
use super::gates::Gates;
use super::local::LocalEndpoint;
use super::transport::{self, CLOSE_DUPLICATE, CLOSE_IDENTITY, CLOSE_STREAM, IDLE_TIMEOUT};
use super::warnings::Warnings;
use super::{duplicate, greeting, join, tls};
use crate::socket::canonical;

/// Maximum number of concurrent TLS handshakes, each of which uses about 1 ms of CPU time and 50 KB
/// of memory. Further connection attempts are refused.
const HANDSHAKES_MAX: usize = 64;
/// Number of concurrent handshakes above which a client must first validate its address with a QUIC
/// Retry packet.
const HANDSHAKES_UNPROVEN_MAX: usize = 16;
/// Maximum number of incoming connections. Further connection attempts are refused.
const CONNECTIONS_MAX: usize = 512;
/// Maximum number of connections from joining nodes, which are not authenticated.
const JOINS_MAX: usize = 8;

/// Accepts and serves incoming connections from peers.
#[derive(Clone)]
pub(super) struct PeerAcceptor {
    local: Arc<LocalEndpoint>,
    service: Arc<dyn Service>,
    handshakes: Arc<Semaphore>,
    connections: Arc<Semaphore>,
    joins: Arc<Semaphore>,
    gates: Gates,
    strangers: Arc<Warnings>,
}

impl PeerAcceptor {
    pub(super) fn new(local: Arc<LocalEndpoint>, service: Arc<dyn Service>) -> Self {
        Self {
            local,
            service,
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            joins: Arc::new(Semaphore::new(JOINS_MAX)),
            gates: Gates::default(),
            strangers: Arc::default(),
        }
    }

    /// Accepts connections until the endpoint is closed.
    pub(super) async fn run(self) {
        let mut order = 0;
        while let Some(incoming) = self.local.endpoint.accept().await {
            order += 1;
            self.admit(incoming, order);
        }
    }

    fn admit(&self, incoming: Incoming, order: u64) {
        let permits = (self.handshakes.clone().try_acquire_owned(), self.connections.clone().try_acquire_owned());
        let (Ok(handshake), Ok(permit)) = permits else {
            self.local.counters.refused();
            return incoming.refuse();
        };
        let busy = HANDSHAKES_MAX - self.handshakes.available_permits() > HANDSHAKES_UNPROVEN_MAX;
        if busy && !incoming.remote_address_validated() && incoming.may_retry() {
            let _sent = incoming.retry();
            return;
        }
        let server = self.clone();
        self.local.scope.spawn(async move {
            let _place = permit;
            server.connection(incoming, order, handshake).await;
        });
    }

    async fn connection(self, incoming: Incoming, order: u64, handshake: OwnedSemaphorePermit) {
        let address = canonical(incoming.remote_address());
        let Some(Ok(connection)) =
            nethical_env::timeout(&*self.local.clock, IDLE_TIMEOUT, incoming.into_future()).await
        else {
            self.local.counters.refused();
            return tracing::debug!(%address, "TLS handshake with a peer failed");
        };
        drop(handshake);
        if tls::has_protocol(&connection, ALPN_JOIN) {
            let (Some(handler), Ok(_permit)) = (self.local.join_handler.get(), self.joins.try_acquire()) else {
                return transport::close(&connection, CLOSE_STREAM, "the node is starting or busy with other joins");
            };
            return join::serve(&*self.local.clock, &connection, handler).await;
        }
        // A node may be its own seed.
        let is_greeting = tls::has_protocol(&connection, ALPN_GREETING);
        let Some(from) = self.local.authenticate(&connection).filter(|from| is_greeting || *from != self.local.node)
        else {
            self.local.counters.refused();
            if self.strangers.is_due(self.local.node, self.local.clock.now()) {
                tracing::warn!(%address, "rejecting a connection whose certificate is not issued for a cluster node");
            }
            return transport::close(&connection, CLOSE_IDENTITY, "the certificate is not issued for a cluster node");
        };
        if is_greeting {
            return greeting::serve(&self.local, &connection, self.service.clone(), from).await;
        }
        if let Some(first) =
            duplicate::find_alive(&*self.local.clock, &self.local.members.elsewhere(from, address)).await
        {
            self.local.counters.refused();
            if self.strangers.is_due(from, self.local.clock.now()) {
                tracing::warn!(node = %from, %address, %first, "rejecting a duplicate process with the same node id");
            }
            return transport::close(&connection, CLOSE_DUPLICATE, &format!("node {from} already runs at {first}"));
        }
        if !self.local.members.enter(from, &connection) {
            self.local.counters.refused();
            if self.strangers.is_due(from, self.local.clock.now()) {
                tracing::warn!(node = %from, %address, "rejecting a node that is not a member of this cluster");
            }
            return;
        }
        // The node's key may have been pinned since the connection was authenticated.
        self.local.close_impostors(from);
        self.local.counters.accepted();
        while let Ok((send, receive)) = connection.accept_bi().await {
            let stream = Stream {
                local: self.local.clone(),
                service: self.service.clone(),
                gates: self.gates.clone(),
                from,
                order,
                connection: connection.clone(),
            };
            self.local.scope.spawn(stream.run(send, receive));
        }
        self.local.members.leave(from, &connection);
    }
}
