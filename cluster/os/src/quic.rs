//! The production [`Transport`]: calls between nodes over QUIC, with certificates on both sides
//! (ARCHITECTURE 16).
//!
//! Carries all calls between two nodes, such as forwarded decisions and log replication, as plain
//! bytes. Never retries a call. Never reorders calls within a lane. Never answers `NotSent` for a
//! call that may have left this machine.
//!
//! ```text
//! calling node:    call ─▶ bounded lane queue ─▶ lane task ─▶ stream, one write per batch
//! answering node:  stream ─▶ gate ─▶ Service::handle, in order ─▶ future
//!                  ─▶ stream, answers in order of completion
//! calling node:    stream ─▶ caller with the answer's number
//! ```
//!
//! A peer is known by a name, which is looked up before each dial. Only members of the cluster may
//! call a node; [`Transport::set_members`] says who they are.
//!
//! Each node opens two connections to each peer: one only for [`Lane::Pulse`], one for all other
//! lanes. It sends its own calls over them; the peer sends its calls over its own two. Each lane is
//! one long-lived stream, which begins with a hello frame naming the lane and the cluster. If a
//! connection fails, its unanswered calls fail with `Lost`. Calls not yet written wait for the next
//! connection; if a dial fails, they fail with `NotSent`.
//!
//! Limits: A dead machine is noticed after three seconds of silence; callers set their own
//! deadlines. A body above 4 KiB is a slice of the 64 KiB block in which it arrived, so copy the
//! parts to keep. There is no revocation list: the certificate of a node that left the cluster is
//! valid until it expires, but members refuse the node. A stolen key of a member passes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;

use nethical_env::{Clock, Lane, Scope, Service, Transport, TransportError};
use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::FRAME_BYTES_MAX;

mod accept;
mod addresses;
mod answer;
mod counters;
mod dial;
mod duplicate;
mod framing;
mod gates;
mod hello;
mod lane;
mod local;
mod members;
mod peer;
mod queue;
mod runtime;
mod stack;
mod tls;
mod transport;
mod warnings;

pub use addresses::{Resolution, Resolve};
pub use counters::{TransportCounters, TransportCounts};
pub use duplicate::find_duplicate;
use local::LocalEndpoint;
use peer::Peer;
pub use queue::QueueBounds;
pub use stack::NetworkStack;
pub use tls::node_of_certificate;

/// Options of a transport.
pub struct QuicOptions {
    /// This node.
    pub node: NodeId,
    /// Id of the cluster's keys. Nodes with other keys are refused, even with the same authority.
    pub keyring_id: [u8; 32],
    /// Socket at which peers reach this node, their resolver, and cryptography for handshakes.
    pub stack: NetworkStack,
    /// First table of members and their names, as in [`Transport::set_members`].
    pub peers: BTreeMap<NodeId, String>,
    /// This node's certificate, followed by the certificates up to the authority. Must name
    /// `node-<id>.nethical`.
    pub certificate_chain: Vec<CertificateDer<'static>>,
    /// The certificate's private key.
    pub key: PrivateKeyDer<'static>,
    /// Certificate authorities accepted for peers.
    pub ca: Vec<CertificateDer<'static>>,
    /// Bounds of each lane's queue per peer.
    pub queue: QueueBounds,
}

/// Reasons why a transport cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum QuicError {
    /// Certificate, key or authority cannot be used.
    #[error("certificates between nodes: {0}")]
    Certificates(String),
    /// The socket cannot listen at the address.
    #[error("listening for peers on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Cause.
        error: io::Error,
    },
    /// The socket has no address.
    #[error("the socket for peers: {0}")]
    Socket(io::Error),
}

/// The transport of one node. All its tasks end with the scope in which it was bound.
pub struct QuicPeerTransport {
    local: Arc<LocalEndpoint>,
    provider: Arc<CryptoProvider>,
    bounds: QueueBounds,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    service: OnceLock<Arc<dyn Service>>,
}

impl QuicPeerTransport {
    /// Takes over the socket and starts dialling the peers. Incoming connections wait until
    /// [`Transport::serve`].
    pub fn bind(scope: Scope, clock: Arc<dyn Clock>, options: QuicOptions) -> Result<Arc<Self>, QuicError> {
        let QuicOptions { node, keyring_id, stack, peers, certificate_chain, key, ca, queue } = options;
        check_name(node, &certificate_chain)?;
        let secret = transport::reset_secret(&key);
        let both = tls::configs(&clock, stack.provider.clone(), certificate_chain, key, ca)?;
        let (endpoint, client) = transport::endpoint(&scope, stack.socket, &secret, both).map_err(QuicError::Socket)?;
        let local = Arc::new(LocalEndpoint {
            node,
            keyring_id,
            cluster_id: OnceLock::new(),
            scope,
            clock,
            endpoint,
            client: RwLock::new(client),
            resolve: stack.resolve,
            members: Default::default(),
            counters: TransportCounters::default(),
            duplicate: watch::Sender::default(),
            foreign: watch::Sender::default(),
        });
        let transport = Arc::new(Self {
            local,
            provider: stack.provider,
            bounds: queue,
            peers: RwLock::default(),
            service: OnceLock::new(),
        });
        transport.set_members(&peers);
        Ok(transport)
    }

    /// Uses another certificate and other authorities for new connections. Open ones stay.
    ///
    /// # Errors
    /// Changes nothing if the certificate does not name this node, or is not the key's.
    pub fn renew(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        ca: Vec<CertificateDer<'static>>,
    ) -> Result<(), QuicError> {
        check_name(self.local.node, &chain)?;
        let both = tls::configs(&self.local.clock, self.provider.clone(), chain, key, ca)?;
        let (server, client) = transport::configured(&self.local.scope, both);
        self.local.endpoint.set_server_config(Some(server));
        *self.local.client.write() = client;
        Ok(())
    }

    /// Address at which this node listens.
    #[cfg(test)]
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.local.endpoint.local_addr()
    }

    /// Counts so far, for metrics and tests.
    pub fn counts(&self) -> TransportCounts {
        self.local.counters.read()
    }

    /// Tells the peers that this node stops. Waits until they have confirmed, at most three
    /// seconds.
    pub async fn close(&self) {
        self.local.endpoint.close(transport::CLOSE_STOPPING, b"the node stops");
        nethical_env::timeout(&*self.local.clock, transport::IDLE_TIMEOUT, self.local.endpoint.wait_idle()).await;
    }

    /// Waits until a peer says that another process runs as this node. Returns its words.
    pub async fn refused_as_duplicate(&self) -> String {
        let mut duplicate = self.local.duplicate.subscribe();
        duplicate.wait_for(Option::is_some).await.ok().and_then(|words| words.clone()).unwrap_or_default()
    }

    /// Waits until more than half of the peers refuse this node because they belong to another
    /// cluster. Returns them.
    pub async fn refused_as_foreign(&self) -> Vec<NodeId> {
        let mut changes = self.local.foreign.subscribe();
        loop {
            let peers: Vec<NodeId> = self.peers.read().keys().copied().collect();
            let foreign = changes.borrow_and_update().clone();
            let refusing: Vec<NodeId> = foreign.into_iter().filter(|node| peers.contains(node)).collect();
            if refusing.len() * 2 > peers.len() {
                return refusing;
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    fn start_peer(&self, node: NodeId, name: &str) -> Arc<Peer> {
        let dialer = dial::Dialer { local: self.local.clone(), to: node, warnings: Arc::default() };
        Arc::new(Peer::start(dialer, name, self.bounds))
    }

    /// Handles a call to this node itself: without network, in the same order.
    fn call_self(&self, lane: Lane, kind: u16, body: Bytes, deadline: Duration) -> ResponseFuture {
        let to = self.local.node;
        let Some(service) = self.service.get() else {
            return refuse(to, "this node does not serve yet");
        };
        let work = service.handle(to, lane, kind, body);
        let sleep = self.local.clock.sleep(deadline);
        async move {
            tokio::select! {
                biased;
                answer = work => Ok(answer),
                () = sleep => Err(TransportError::Lost { to, why: "the deadline ran out".into() }),
            }
        }
        .boxed()
    }
}

fn check_name(node: NodeId, chain: &[CertificateDer<'static>]) -> Result<(), QuicError> {
    if chain.first().and_then(tls::node_of_certificate) == Some(node) {
        return Ok(());
    }
    let name = tls::name_of_node(node);
    Err(QuicError::Certificates(format!("the node's own certificate does not name {name}")))
}

type ResponseFuture = BoxFuture<'static, Result<Bytes, TransportError>>;

fn refuse(to: NodeId, why: impl Into<String>) -> ResponseFuture {
    futures::future::ready(Err(TransportError::NotSent { to, why: why.into() })).boxed()
}

impl Transport for QuicPeerTransport {
    fn call(&self, to: NodeId, lane: Lane, kind: u16, body: Bytes, deadline: Duration) -> ResponseFuture {
        if body.len() > FRAME_BYTES_MAX {
            return refuse(to, format!("{} bytes; at most {FRAME_BYTES_MAX} fit a frame", body.len()));
        }
        if to == self.local.node {
            return self.call_self(lane, kind, body, deadline);
        }
        let Some(peer) = self.peers.read().get(&to).cloned() else {
            return refuse(to, "no such peer");
        };
        if let Some(why) = peer.refuses(lane) {
            // The peer has failed repeatedly. Answer soon, so that the caller tries another node.
            // But do not answer at once, or a caller that retries here would spin.
            let pause = self.local.clock.sleep(deadline.min(dial::BREAKER_PAUSE));
            return pause.map(move |()| Err(TransportError::NotSent { to, why })).boxed();
        }
        match peer.lane(lane).push(kind, body) {
            Ok(waiting) => waiting.answer(to, self.local.clock.sleep(deadline)).boxed(),
            Err(why) => refuse(to, why),
        }
    }

    fn serve(&self, service: Arc<dyn Service>) {
        assert!(self.service.set(service.clone()).is_ok(), "Transport::serve is called once");
        self.local.scope.spawn(accept::PeerAcceptor::new(self.local.clone(), service).run());
    }

    /// Redials a member whose name changed. The calls of a removed one that are still unanswered
    /// fail.
    fn set_members(&self, members: &BTreeMap<NodeId, String>) {
        let others = || members.iter().filter(|(node, _)| **node != self.local.node);
        let mut peers = self.peers.write();
        peers.retain(|node, _| members.contains_key(node));
        // A member without a name has not said yet where it is. It may call this node.
        for (node, name) in others().filter(|(_, name)| !name.is_empty()) {
            match peers.get(node) {
                Some(peer) => peer.move_to(name),
                None => drop(peers.insert(*node, self.start_peer(*node, name))),
            }
        }
        self.local.members.set(others().map(|(node, _)| *node));
    }

    fn set_cluster_id(&self, cluster_id: [u8; 32]) {
        self.local.cluster_id.get_or_init(|| cluster_id);
    }
}

impl Drop for QuicPeerTransport {
    fn drop(&mut self) {
        self.local.endpoint.close(transport::CLOSE_STOPPING, b"the node stops");
    }
}

#[cfg(test)]
mod tests;
