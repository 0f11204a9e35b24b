//! Tunnels one byte stream between each pair of members over the existing node-to-node transport,
//! for use by ractor_cluster.
//!
//! Tunnels need no separate port, and are available only to members with valid certificates. The
//! node with the lower id opens the tunnel. Each transport call carries the tunnel's random id (8
//! bytes), a flag that is set on the opening call (1 byte), and the next chunk of the stream. A
//! failed call closes the tunnel, so no chunk can go missing from the middle of a stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf};
use tokio::sync::mpsc;

use nethical_cluster::runtime::tasks::Supervision;
use nethical_env::{Env, Greeted, Lane, Service, Transport, TransportError, timeout};
use nethical_protocol::ids::NodeId;

/// The number that identifies tunnel calls among the transport's message kinds. It is far above the
/// numbers that the cluster layer uses.
const KIND: u16 = 0xFF00;
/// The response to a call whose chunk was accepted.
const TAKEN: &[u8] = b"ok";
/// Maximum number of stream bytes in one call.
const PART_BYTES: usize = 16 * 1024;
/// Maximum number of received chunks that are queued for the reader. Exceeding it closes the
/// tunnel.
const PARTS_MAX: usize = 64;
/// Interval between attempts to open a tunnel, and between keepalives on an idle tunnel.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one transport call.
const TIMEOUT: Duration = Duration::from_secs(3);

type Number = [u8; 8];
/// Callback that receives the stream of a new tunnel. The flag is `true` if the other node opened
/// the tunnel.
type Opened = Arc<dyn Fn(DuplexStream, bool) + Send + Sync>;

/// The tunnels of a node.
#[derive(Default)]
pub struct Tunnels {
    user: Mutex<Option<(Arc<Supervision>, Opened)>>,
    open: Mutex<BTreeMap<NodeId, (Number, mpsc::Sender<Bytes>)>>,
}

impl Tunnels {
    /// Wraps the transport of `env` so that incoming tunnel calls are routed to the returned
    /// `Tunnels`.
    pub fn through(env: Env) -> (Env, Arc<Self>) {
        let tunnels = Arc::new(Self::default());
        (Env { transport: Arc::new(WithTunnels(env.transport, tunnels.clone())), ..env }, tunnels)
    }

    /// Keeps a tunnel open to every member, and closes tunnels to nodes that are no longer members.
    /// Never returns. Any tunnels left from an earlier call are closed first.
    pub async fn maintain(&self, supervision: Arc<Supervision>, opened: Opened) {
        *self.user.lock() = Some((supervision.clone(), opened));
        self.open.lock().clear();
        loop {
            let peers = supervision.topology.peers();
            self.open.lock().retain(|peer, (_, parts)| peers.contains(peer) && !parts.is_closed());
            let is_due = |peer: &NodeId| *peer > supervision.options.node && !self.open.lock().contains_key(peer);
            for peer in peers.into_iter().filter(is_due) {
                let mut number = Number::default();
                supervision.env.scope.fill(&mut number);
                self.begin(peer, number, false);
            }
            supervision.env.clock.tick(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Starts the local end of a tunnel, replacing any existing tunnel to the same member.
    fn begin(&self, peer: NodeId, number: Number, is_called: bool) {
        let user = self.user.lock().clone();
        let Some((supervision, opened)) = user.filter(|(supervision, _)| supervision.topology.peers().contains(&peer))
        else {
            return;
        };
        let (ours, theirs) = tokio::io::duplex(PART_BYTES);
        let (parts, mut came) = mpsc::channel::<Bytes>(PARTS_MAX);
        self.open.lock().insert(peer, (number, parts));
        opened(theirs, is_called);
        let env = supervision.env.clone();
        let (read, mut write) = tokio::io::split(ours);
        supervision.env.scope.spawn(async move {
            let receive = async {
                while let Some(part) = came.recv().await
                    && write.write_all(&part).await.is_ok()
                {}
            };
            tokio::select! {
                () = receive => {}
                () = send(&env, peer, number, !is_called, read) => {}
            }
        });
    }

    /// Handles an incoming tunnel call. Returns `None` if the call is malformed, or if its tunnel
    /// is unknown or full.
    fn take(&self, from: NodeId, body: &[u8]) -> Option<()> {
        let (number, rest) = body.split_first_chunk()?;
        let (opens, part) = rest.split_first().filter(|(_, part)| part.len() <= PART_BYTES)?;
        if *opens == 1 {
            self.begin(from, *number, true);
        }
        let open = self.open.lock();
        let (_, parts) = open.get(&from).filter(|(known, _)| known == number)?;
        parts.try_send(Bytes::copy_from_slice(part)).ok()
    }
}

/// Forwards the outgoing stream to the peer until the stream ends or a call fails.
async fn send(env: &Env, peer: NodeId, number: Number, mut opens: bool, mut read: ReadHalf<DuplexStream>) {
    let mut part = vec![0; PART_BYTES];
    loop {
        let length = match timeout(&*env.clock, HEARTBEAT_INTERVAL, read.read(&mut part)).await {
            Some(Ok(0) | Err(_)) => return,
            Some(Ok(length)) => length,
            None => 0,
        };
        let body = [&number[..], &[u8::from(std::mem::take(&mut opens))], &part[..length]].concat();
        if !env
            .transport
            .call(peer, Lane::Control, KIND, body.into(), TIMEOUT)
            .await
            .is_ok_and(|answer| answer == TAKEN)
        {
            return;
        }
    }
}

/// Wraps a transport or its service to add tunnel support.
struct WithTunnels<T: ?Sized>(Arc<T>, Arc<Tunnels>);

impl Transport for WithTunnels<dyn Transport> {
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        self.0.call(to, lane, kind, body, deadline)
    }

    fn greet(&self, address: &str, body: Bytes) -> BoxFuture<'static, Vec<Greeted>> {
        self.0.greet(address, body)
    }

    fn serve(&self, service: Arc<dyn Service>) {
        self.0.serve(Arc::new(WithTunnels(service, self.1.clone())));
    }

    fn set_members(&self, members: &BTreeMap<NodeId, String>) {
        self.0.set_members(members);
    }

    fn set_cluster_id(&self, cluster_id: [u8; 32]) {
        self.0.set_cluster_id(cluster_id);
    }
}

impl Service for WithTunnels<dyn Service> {
    fn handle(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> BoxFuture<'static, Bytes> {
        match kind {
            KIND => std::future::ready(self.1.take(from, &body).map_or_else(Bytes::new, |()| TAKEN.into())).boxed(),
            _ => self.0.handle(from, lane, kind, body),
        }
    }

    fn handle_unbound(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> BoxFuture<'static, Bytes> {
        self.0.handle_unbound(from, lane, kind, body)
    }

    fn handle_greeting(&self, from: NodeId, body: &[u8]) -> Bytes {
        self.0.handle_greeting(from, body)
    }
}
