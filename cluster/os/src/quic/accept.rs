//! Accepts connections from members of the cluster, checks their identity and serves their streams.
//!
//! A peer sends its calls over connections that it opened itself.

use std::sync::Arc;

use quinn::{Endpoint, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use nethical_env;
use nethical_env::{Clock, Scope, Service};
use nethical_protocol::ids::NodeId;

use super::answer::Stream;
use super::counters::TransportCounters;
use super::gates::Gates;
use super::members::Members;
use super::transport::{self, CLOSE_IDENTITY, CLOSE_TWIN, IDLE_TIMEOUT};
use super::warnings::Warnings;
use super::{tls, twin};

/// Maximum number of simultaneous handshakes (about 1 ms of CPU and 50 KB each). Further ones are
/// refused.
const HANDSHAKES_MAX: usize = 64;
/// Number of simultaneous handshakes above which a caller must first prove that it receives at its
/// address.
const HANDSHAKES_UNPROVEN_MAX: usize = 16;
/// Maximum number of connections. Further ones are refused.
const CONNECTIONS_MAX: usize = 512;

/// Everything needed to serve peers.
#[derive(Clone)]
pub(super) struct PeerAcceptor {
    scope: Scope,
    clock: Arc<dyn Clock>,
    service: Arc<dyn Service>,
    counters: Arc<TransportCounters>,
    home: Home,
    endpoint: Endpoint,
    handshakes: Arc<Semaphore>,
    connections: Arc<Semaphore>,
    gates: Gates,
    strangers: Arc<Warnings>,
}

/// This node, and the cluster whose members may call it.
#[derive(Clone)]
pub(super) struct Home {
    pub(super) node: NodeId,
    pub(super) cluster_id: [u8; 32],
    pub(super) members: Arc<Members>,
}

impl PeerAcceptor {
    pub(super) fn new(
        scope: Scope,
        clock: Arc<dyn Clock>,
        home: Home,
        endpoint: Endpoint,
        service: Arc<dyn Service>,
        counters: Arc<TransportCounters>,
    ) -> Self {
        Self {
            scope,
            clock,
            service,
            counters,
            home,
            endpoint,
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            gates: Gates::default(),
            strangers: Arc::default(),
        }
    }

    /// Accepts connections until the endpoint is closed.
    pub(super) async fn run(self) {
        let mut order = 0;
        while let Some(incoming) = self.endpoint.accept().await {
            order += 1;
            self.admit(incoming, order);
        }
    }

    fn admit(&self, incoming: Incoming, order: u64) {
        let places = (self.handshakes.clone().try_acquire_owned(), self.connections.clone().try_acquire_owned());
        let (Ok(handshake), Ok(place)) = places else {
            self.counters.refused();
            return incoming.refuse();
        };
        let busy = HANDSHAKES_MAX - self.handshakes.available_permits() > HANDSHAKES_UNPROVEN_MAX;
        if busy && !incoming.remote_address_validated() && incoming.may_retry() {
            let _sent = incoming.retry();
            return;
        }
        let server = self.clone();
        self.scope.spawn(async move {
            let _place = place;
            server.connection(incoming, order, handshake).await;
        });
    }

    async fn connection(self, incoming: Incoming, order: u64, handshake: OwnedSemaphorePermit) {
        let address = incoming.remote_address();
        let Some(Ok(connection)) = nethical_env::timeout(&*self.clock, IDLE_TIMEOUT, incoming.into_future()).await
        else {
            self.counters.refused();
            return tracing::debug!(%address, "a handshake of a peer failed");
        };
        drop(handshake);
        let Some(from) = tls::node_of_connection(&connection).filter(|from| *from != self.home.node) else {
            self.counters.refused();
            tracing::warn!(%address, "refusing a certificate that names no other node");
            return transport::close(&connection, CLOSE_IDENTITY, "the certificate names no other node");
        };
        if let Some(first) = twin::living(&*self.clock, &self.home.members.elsewhere(from, address)).await {
            self.counters.refused();
            if self.strangers.is_due(from, self.clock.now()) {
                tracing::warn!(node = %from, %address, %first, "refusing a second process of one node");
            }
            return transport::close(&connection, CLOSE_TWIN, &format!("node {from} runs already at {first}"));
        }
        if !self.home.members.enter(from, &connection) {
            self.counters.refused();
            if self.strangers.is_due(from, self.clock.now()) {
                tracing::warn!(node = %from, %address, "refusing a node that is not a member of this cluster");
            }
            return;
        }
        self.counters.accepted();
        while let Ok((send, receive)) = connection.accept_bi().await {
            let stream = Stream {
                scope: self.scope.clone(),
                service: self.service.clone(),
                counters: self.counters.clone(),
                gates: self.gates.clone(),
                cluster_id: self.home.cluster_id,
                from,
                order,
                connection: connection.clone(),
            };
            self.scope.spawn(stream.run(send, receive));
        }
        self.home.members.leave(from, &connection);
    }
}
