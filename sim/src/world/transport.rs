//! A simulated network that delivers complete messages instead of datagrams. It provides an
//! in-memory [`Transport`] for each node.
//!
//! A *lane* is a class of traffic, such as heartbeats or log replication. Each lane from one node
//! to another is an ordered queue. The current state of the [`Link`] determines whether a message
//! is delayed, dropped or duplicated. Cutting a link also drops the messages that are in flight. A
//! transport belongs to one *incarnation* of a node (one lifetime of its process), and stops
//! working when that incarnation ends.
//!
//! A caller gets `NotSent` only if there is no connection and none can be established. If a
//! connection broke so recently that it has not timed out yet, the call is sent and may fail with
//! `Lost`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use tokio::sync::{mpsc, oneshot};

use nethical_env::{Clock, Greeted, GreetingError, Lane, Scope, Service, Transport, TransportError};
use nethical_protocol::ids::NodeId;

use crate::engine::clock::SimClock;
use crate::trace::{Field, Trace};
use crate::world::links::{Link, Links};
use crate::world::udp::node_at;

/// Maximum number of messages in flight in one lane.
const LANE_QUEUE_MAX: usize = 4_096;
/// A connection is closed if the peer has not responded for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum jitter of a healthy link, as a percentage of its latency.
const JITTER_PERCENT: u64 = 15;
/// Time that a failed connection attempt takes. An immediate error would let callers busy-loop.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_millis(20);
/// Kind of the messages that carry greetings. They are delivered regardless of member lists and cluster ids.
const KIND_GREETING: u16 = u16::MAX;

/// The simulated network between all nodes. Clones share the same state.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Inner>,
}

struct Inner {
    /// Scope for the tasks that deliver messages. It is separate from the nodes' scopes, because an
    /// in-flight message outlives a crash of its sender.
    scope: Scope,
    clock: SimClock,
    trace: Trace,
    links: Links,
    state: Mutex<State>,
}

struct State {
    rng: ChaCha12Rng,
    ends: BTreeMap<NodeId, Endpoint>,
    lanes: BTreeMap<(NodeId, NodeId, Lane), Carrier>,
    /// Time at which each connection last received a response.
    heard: BTreeMap<(NodeId, NodeId), Duration>,
    /// Time until which a link with limited bandwidth is busy.
    busy: BTreeMap<(NodeId, NodeId), Duration>,
}

/// The state of one node's network endpoint.
#[derive(Default)]
struct Endpoint {
    incarnation: u64,
    scope: Option<Scope>,
    service: Option<Arc<dyn Service>>,
    /// The nodes that this node communicates with, each with whether its address is known. It is
    /// `None`, which allows all nodes, until the node sets its member list.
    members: Option<BTreeMap<NodeId, bool>>,
    cluster_id: Option<[u8; 32]>,
}

/// The queue of one lane in one direction.
struct Carrier {
    queue: mpsc::Sender<Packet>,
    last_arrival: Duration,
}

struct Packet {
    arrives: Duration,
    sender: u64,
    /// Id of the cluster that the sender belonged to when it sent the message.
    cluster_id: Option<[u8; 32]>,
    receiver: u64,
    kind: u16,
    body: Bytes,
    reply: oneshot::Sender<Bytes>,
    is_lost: bool,
    is_doubled: bool,
}

/// The sender, receiver and lane of a message.
#[derive(Clone, Copy)]
struct Path {
    from: NodeId,
    to: NodeId,
    lane: Lane,
}

impl Network {
    /// Creates a network with these links.
    pub fn new(clock: SimClock, trace: Trace, rng: ChaCha12Rng, links: Links) -> Self {
        let state = Mutex::new(State::of(rng));
        Self { inner: Arc::new(Inner { scope: Scope::new([0; 32]), clock, trace, links, state }) }
    }

    /// Creates the transport for a node that is starting. The node's earlier transports stop
    /// working.
    pub fn attach(&self, node: NodeId, scope: Scope) -> Arc<SimTransport> {
        let mut state = self.inner.state.lock();
        let end = state.ends.entry(node).or_default();
        let incarnation = end.incarnation + 1;
        *end = Endpoint { incarnation, scope: Some(scope), ..Endpoint::default() };
        state.heard.retain(|(from, _), _| *from != node);
        Arc::new(SimTransport { network: self.clone(), node, incarnation })
    }

    /// Disconnects a node. Its transport stops working, and it no longer receives calls.
    pub fn detach(&self, node: NodeId) {
        let mut state = self.inner.state.lock();
        let end = state.ends.entry(node).or_default();
        *end = Endpoint { incarnation: end.incarnation + 1, ..Endpoint::default() };
    }

    /// Shuts down the network and drops all in-flight messages.
    pub fn end(&self) {
        self.inner.scope.kill();
        *self.inner.state.lock() = State::of(crate::engine::rng::fork(0, "ended"));
    }

    /// Sends a message and returns a channel on which the response arrives. The error explains why the
    /// message could not be sent.
    fn post(
        &self,
        transport: &SimTransport,
        to: NodeId,
        lane: Lane,
        kind: u16,
        body: Bytes,
    ) -> Result<oneshot::Receiver<Bytes>, &'static str> {
        let path = Path { from: transport.node, to, lane };
        let link = self.inner.links.condition(path.from, to);
        let now = self.inner.clock.real();
        let mut state = self.inner.state.lock();
        if !state.is_alive(transport.node, transport.incarnation) {
            return Err("the sending node has crashed in the simulation");
        }
        if kind != KIND_GREETING && !state.has_address(path.from, to) {
            return Err("no such peer is known to this node");
        }
        if kind != KIND_GREETING && !state.knows(to, path.from) {
            return Err("the peer does not list this node as a member");
        }
        let receiver = state.ends.get(&to).filter(|end| end.service.is_some()).map(|end| end.incarnation);
        let (reply, answer) = oneshot::channel();
        let (Some(receiver), false) = (receiver, link.is_cut) else {
            let silent_for = state.heard.get(&(path.from, to)).map(|heard| now.saturating_sub(*heard));
            return match silent_for {
                // The sender cannot tell yet that the connection is broken.
                Some(silent_for) if silent_for < IDLE_TIMEOUT => Ok(answer),
                _ => Err("the peer is unreachable"),
            };
        };
        let latency = state.latency(path, &link, body.len(), now);
        let is_lost = state.happens(link.loss_permille) || link.is_too_large(body.len());
        let is_doubled = state.happens(link.duplicate_permille);
        let cluster_id = state.cluster_id(path.from);
        let carrier = self.carrier(&mut state, path);
        let arrives = (now + latency).max(carrier.last_arrival);
        carrier.last_arrival = arrives;
        let packet = Packet {
            arrives,
            sender: transport.incarnation,
            cluster_id,
            receiver,
            kind,
            body,
            reply,
            is_lost,
            is_doubled,
        };
        match carrier.queue.try_send(packet) {
            Ok(()) => Ok(answer),
            Err(_) => Err("too many messages are already waiting to be sent to that node"),
        }
    }

    fn carrier<'a>(&self, state: &'a mut State, path: Path) -> &'a mut Carrier {
        state.lanes.entry((path.from, path.to, path.lane)).or_insert_with(|| {
            let (queue, packets) = mpsc::channel(LANE_QUEUE_MAX);
            self.inner.scope.spawn(self.clone().carry(path, packets));
            Carrier { queue, last_arrival: Duration::ZERO }
        })
    }

    /// Delivers the messages of one lane in order, until the network shuts down.
    async fn carry(self, path: Path, mut packets: mpsc::Receiver<Packet>) {
        while let Some(packet) = packets.recv().await {
            self.inner.clock.reach(packet.arrives).await;
            if packet.is_doubled {
                let (reply, _) = oneshot::channel();
                let copy = Packet { body: packet.body.clone(), reply, ..packet };
                self.deliver(path, copy).await;
            }
            self.deliver(path, packet).await;
        }
    }

    #[allow(
        clippy::async_yields_async,
        reason = "handlers start here to preserve message order, and continue as tasks of the receiver"
    )]
    async fn deliver(&self, path: Path, packet: Packet) {
        let Packet { sender, cluster_id, receiver, kind, body, reply, is_lost, .. } = packet;
        let Path { from, to, lane } = path;
        let own = self.inner.state.lock().cluster_id(to);
        let is_foreign = own.zip(cluster_id).is_some_and(|(own, other)| own != other);
        let is_admitted = kind == KIND_GREETING || (!is_foreign && self.inner.state.lock().knows(to, from));
        let taker = if is_lost || !is_admitted { None } else { self.receiver(path, receiver) };
        let Some((scope, service)) = taker else {
            self.note(to, "lost", path, kind, &body);
            return;
        };
        self.note(to, "deliver", path, kind, &body);
        let handle = async move {
            if kind == KIND_GREETING {
                std::future::ready(service.handle_greeting(from, &body)).boxed()
            } else if own == cluster_id {
                service.handle(from, lane, kind, body)
            } else {
                service.handle_unbound(from, lane, kind, body)
            }
        };
        let work = scope.enter(handle).await;
        let network = self.clone();
        scope.spawn(async move {
            let answer = work.await;
            network.answer(path, sender, receiver, kind, answer, reply);
        });
    }

    /// Returns the scope and service of the receiving node, or `None` if the message can no longer
    /// be delivered.
    fn receiver(&self, path: Path, incarnation: u64) -> Option<(Scope, Arc<dyn Service>)> {
        if self.inner.links.condition(path.from, path.to).is_cut {
            return None;
        }
        let state = self.inner.state.lock();
        if !state.is_alive(path.to, incarnation) {
            return None;
        }
        let end = state.ends.get(&path.to)?;
        Some((end.scope.clone()?, end.service.clone()?))
    }

    /// Sends a response back to the caller. As with QUIC, responses in the same lane may arrive out
    /// of order.
    fn answer(&self, path: Path, sender: u64, receiver: u64, kind: u16, body: Bytes, reply: oneshot::Sender<Bytes>) {
        let back = Path { from: path.to, to: path.from, lane: path.lane };
        let link = self.inner.links.condition(back.from, back.to);
        let (latency, is_lost) = {
            let mut state = self.inner.state.lock();
            if !state.is_alive(path.to, receiver) {
                return;
            }
            let latency = state.latency(back, &link, body.len(), self.inner.clock.real());
            (latency, state.happens(link.loss_permille) || link.is_too_large(body.len()))
        };
        let network = self.clone();
        self.inner.scope.spawn(async move {
            network.inner.clock.sleep(latency).await;
            let is_cut = network.inner.links.condition(path.to, path.from).is_cut;
            let arrives = {
                let mut state = network.inner.state.lock();
                let arrives = !is_lost && !is_cut && state.is_alive(path.from, sender);
                if arrives {
                    state.heard.insert((path.from, path.to), network.inner.clock.real());
                }
                arrives
            };
            network.note(path.from, if arrives { "answer" } else { "answer-lost" }, path, kind, &body);
            if arrives {
                let _ = reply.send(body);
            }
        });
    }

    fn note(&self, node: NodeId, what: &'static str, path: Path, kind: u16, body: &Bytes) {
        let lane: &'static str = lane_name(path.lane);
        self.inner.trace.event(
            self.inner.clock.real(),
            Some(node),
            "message",
            &[
                ("message", Field::Text(what)),
                ("from", Field::Number(path.from.0)),
                ("to", Field::Number(path.to.0)),
                ("lane", Field::Text(lane)),
                ("call", Field::Number(u64::from(kind))),
                ("bytes", Field::Number(body.len() as u64)),
                ("checksum", Field::Number(u64::from(crc32c::crc32c(body)))),
            ],
        );
    }
}

/// Returns a lane's name for traces.
pub fn lane_name(lane: Lane) -> &'static str {
    match lane {
        Lane::Pulse => "pulse",
        Lane::Log => "log",
        Lane::Control => "control",
        Lane::Decide => "decide",
        Lane::Bulk => "bulk",
    }
}

impl State {
    fn of(rng: ChaCha12Rng) -> Self {
        let ends = BTreeMap::new();
        let lanes = BTreeMap::new();
        Self { rng, ends, lanes, heard: BTreeMap::new(), busy: BTreeMap::new() }
    }

    fn is_alive(&self, node: NodeId, incarnation: u64) -> bool {
        self.ends.get(&node).is_some_and(|end| end.incarnation == incarnation && end.scope.is_some())
    }

    /// Returns `true` if `other` is in the member list of `node`, or if `node` has not set a member
    /// list yet.
    fn knows(&self, node: NodeId, other: NodeId) -> bool {
        let members = self.ends.get(&node).and_then(|end| end.members.as_ref());
        members.is_none_or(|members| members.contains_key(&other))
    }

    /// Like [`State::knows`], but `node` must also have been given the address of `other`.
    fn has_address(&self, node: NodeId, other: NodeId) -> bool {
        let members = self.ends.get(&node).and_then(|end| end.members.as_ref());
        members.is_none_or(|members| members.get(&other) == Some(&true))
    }

    fn cluster_id(&self, node: NodeId) -> Option<[u8; 32]> {
        self.ends.get(&node)?.cluster_id
    }

    fn happens(&mut self, permille: u32) -> bool {
        permille > 0 && self.rng.random_ratio(permille.min(1_000), 1_000)
    }

    /// Returns a message's transit time in whole milliseconds, which is the resolution of Tokio's
    /// timers.
    fn latency(&mut self, path: Path, link: &Link, bytes: usize, now: Duration) -> Duration {
        let usual = (link.latency_ms * JITTER_PERCENT).div_ceil(100);
        let jitter = self.rng.random_range(0..=usual + link.jitter_ms);
        let mut latency = Duration::from_millis(link.latency_ms + jitter);
        if let Some(bytes_per_s) = link.bytes_per_s {
            let takes = Duration::from_millis((bytes as u64 * 1_000).div_ceil(bytes_per_s.max(1)));
            let free = self.busy.get(&(path.from, path.to)).copied().unwrap_or_default().max(now) + takes;
            self.busy.insert((path.from, path.to), free);
            latency += free - now;
        }
        latency
    }
}

/// The transport of one incarnation of a node.
pub struct SimTransport {
    network: Network,
    node: NodeId,
    incarnation: u64,
}

impl SimTransport {
    fn call_self(
        &self,
        lane: Lane,
        kind: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let to = self.node;
        let service = self.network.inner.state.lock().ends.get(&to).and_then(|end| end.service.clone());
        let Some(service) = service else {
            let error = TransportError::NotSent { to, why: "this node is not serving requests yet".to_owned() };
            return async move { Err(error) }.boxed();
        };
        let work = service.handle(to, lane, kind, body);
        let clock = self.network.inner.clock.clone();
        async move {
            let answer = nethical_env::timeout(&clock, deadline, work).await;
            answer.ok_or_else(|| TransportError::Lost { to, why: "the request's deadline expired".to_owned() })
        }
        .boxed()
    }
}

impl Transport for SimTransport {
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        if to == self.node {
            return self.call_self(lane, kind, body, deadline);
        }
        let posted = self.network.post(self, to, lane, kind, body);
        let clock = self.network.inner.clock.clone();
        let timeout = deadline.min(IDLE_TIMEOUT);
        async move {
            let answer = match posted {
                Ok(answer) => answer,
                Err(why) => {
                    clock.sleep(DIAL_TIMEOUT.min(deadline)).await;
                    return Err(TransportError::NotSent { to, why: why.to_owned() });
                }
            };
            let begun = clock.now();
            match nethical_env::timeout(&clock, deadline, answer).await {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(_)) => clock.sleep(timeout.saturating_sub(clock.now().saturating_sub(begun))).await,
                None => {}
            }
            Err(TransportError::Lost { to, why: "timed out waiting for a response".to_owned() })
        }
        .boxed()
    }

    fn greet(&self, address: &str, body: Bytes) -> BoxFuture<'static, Vec<Greeted>> {
        let Some(to) = node_at(address) else {
            return std::future::ready(vec![Err(GreetingError::Failed("no such address".to_owned()))]).boxed();
        };
        let response = self.call(to, Lane::Control, KIND_GREETING, body, IDLE_TIMEOUT);
        async move {
            let response = response.await.map_err(|error| GreetingError::Failed(error.to_string()));
            vec![response.map(|body| (to, body))]
        }
        .boxed()
    }

    fn serve(&self, service: Arc<dyn Service>) {
        let mut state = self.network.inner.state.lock();
        if !state.is_alive(self.node, self.incarnation) {
            return;
        }
        if let Some(end) = state.ends.get_mut(&self.node) {
            end.service = Some(service);
        }
    }

    /// Stores only whether each node has an address, because this network routes by node id. As with
    /// QUIC, an empty address does not replace a known one.
    fn set_members(&self, members: &BTreeMap<NodeId, String>) {
        let mut state = self.network.inner.state.lock();
        if !state.is_alive(self.node, self.incarnation) {
            return;
        }
        if let Some(end) = state.ends.get_mut(&self.node) {
            let before = end.members.take().unwrap_or_default();
            let had_address = |node: &NodeId| before.get(node) == Some(&true);
            let entries = members.iter().map(|(node, address)| (*node, !address.is_empty() || had_address(node)));
            end.members = Some(entries.collect());
        }
    }

    fn set_cluster_id(&self, cluster_id: [u8; 32]) {
        let mut state = self.network.inner.state.lock();
        if let Some(end) = state.ends.get_mut(&self.node).filter(|end| end.incarnation == self.incarnation) {
            end.cluster_id.get_or_insert(cluster_id);
        }
    }
}

#[cfg(test)]
mod tests;
