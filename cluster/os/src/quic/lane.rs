//! The client side of one lane (an ordered stream of calls) to one peer. A task writes the queued
//! calls in order, batching many into each write, and delivers the responses to the callers.
//!
//! The task outlives individual connections. If a connection is lost, the calls written to it fail
//! with `Lost`. Calls that have not been written yet wait for the next connection, and fail with
//! `NotSent` if the connection attempt fails.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use nethical_env::{Lane, TransportError};
use nethical_protocol::frame;
use nethical_protocol::ids::NodeId;

use super::dial::{Dialer, Link};
use super::framing::{Frame, FrameReader};
use super::hello::{Hello, KIND_NO_ANSWER};
use super::local::LocalEndpoint;
use super::queue::Queued;
use super::transport::{self, CLOSE_MALFORMED, CLOSE_STREAM};

/// Maximum number of calls taken from the queue at a time.
const TAKEN_CALLS_MAX: usize = 256;
/// Calls are batched into one write until it reaches this size, in bytes.
const WRITE_BYTES: usize = 64 * 1024;
/// Maximum number of in-flight calls per lane, each of which uses about 60 bytes. At this limit the
/// lane stops sending, and its queue fills up. [`Lane::Decide`] has a higher limit.
const UNANSWERED_MAX: usize = 8_192;
/// While the table of in-flight calls is full, it is scanned at this interval for callers that have
/// stopped waiting.
const SWEEP_EVERY: Duration = Duration::from_millis(10);

/// The task that sends one lane's calls to one peer.
pub(super) struct LaneTask {
    local: Arc<LocalEndpoint>,
    to: NodeId,
    lane: Lane,
    calls: mpsc::Receiver<Queued>,
    link: watch::Receiver<Link>,
    /// Calls taken from the queue but not yet written, in order.
    held: VecDeque<Queued>,
    taken: Vec<Queued>,
}

impl LaneTask {
    pub(super) fn new(dialer: &Dialer, lane: Lane, calls: mpsc::Receiver<Queued>, link: watch::Receiver<Link>) -> Self {
        Self { local: dialer.local.clone(), to: dialer.to, lane, calls, link, held: VecDeque::new(), taken: Vec::new() }
    }

    /// Runs until the peer is dropped.
    pub(super) async fn run(mut self) {
        let mut seen = 0;
        loop {
            let link = self.link.borrow_and_update().clone();
            match link {
                Link::Up(connection) => self.session(connection).await,
                Link::Down { failed, why, .. } if failed > seen => {
                    seen = failed;
                    self.refuse_queued(&why);
                }
                Link::Down { .. } => {}
            }
            if self.link.changed().await.is_err() {
                return self.refuse_queued("the peer was removed from the cluster");
            }
        }
    }

    fn refuse_queued(&mut self, why: &str) {
        while let Some(call) = self.held.pop_front().or_else(|| self.calls.try_recv().ok()) {
            if call.ticket.claim() {
                let _gone = call.answer.send(Err(TransportError::NotSent { to: self.to, why: why.to_owned() }));
            }
        }
    }

    /// Sends calls on one connection until it fails. Any stream error closes the whole connection,
    /// so that all lanes that share the connection see the failure.
    async fn session(&mut self, connection: Connection) {
        let Ok((mut send, receive)) = connection.open_bi().await else { return };
        let _closed = send.set_priority(transport::priority(self.lane));
        let unanswered = Arc::new(InFlightCalls::new(self.lane));
        let (over_sender, mut over) = oneshot::channel();
        let reader = AnswerReader {
            to: self.to,
            connection: connection.clone(),
            unanswered: unanswered.clone(),
            local: self.local.clone(),
            _over: over_sender,
        };
        let reader = self.local.scope.spawn(reader.run(receive));
        let hello = self.local.hello(self.lane);
        if send.write_chunk(hello.encode()).await.is_ok() {
            self.write_calls(hello, &mut send, &unanswered, &mut over).await;
        }
        transport::close(&connection, CLOSE_STREAM, "a stream ended");
        let _ended = reader.await;
        let why = connection.close_reason().map_or_else(|| "connection lost".to_owned(), |error| error.to_string());
        unanswered.lose_all(self.to, &why);
    }

    async fn write_calls(
        &mut self,
        mut hello: Hello,
        send: &mut SendStream,
        unanswered: &InFlightCalls,
        over: &mut oneshot::Receiver<()>,
    ) {
        loop {
            if self.held.is_empty() {
                tokio::select! {
                    biased;
                    _ = &mut *over => return,
                    count = self.calls.recv_many(&mut self.taken, TAKEN_CALLS_MAX) => if count == 0 { return },
                }
                let is_busy = !unanswered.table.lock().callers.is_empty();
                if transport::gathers_writes(self.lane, is_busy) {
                    tokio::task::yield_now().await;
                }
                while self.taken.len() < TAKEN_CALLS_MAX {
                    let Ok(call) = self.calls.try_recv() else { break };
                    self.taken.push(call);
                }
                self.held.extend(self.taken.drain(..));
            }
            if hello.cluster_id.is_none() && self.local.cluster_id.get().is_some() {
                hello = self.local.hello(self.lane);
                if send.write_chunk(hello.encode()).await.is_err() {
                    return;
                }
            }
            let mut chunks = unanswered.encode(&mut self.held);
            let is_empty = chunks[0].is_empty();
            let moved_on = async {
                if is_empty && !self.held.is_empty() {
                    unanswered.wait_for_capacity(self.local.clock.sleep(SWEEP_EVERY)).await;
                    return true;
                }
                is_empty || send.write_all_chunks(&mut chunks).await.is_ok()
            };
            tokio::select! {
                biased;
                _ = &mut *over => return,
                goes_on = moved_on => if !goes_on { return },
            }
        }
    }
}

/// The calls that were written to one connection and are waiting for a response.
struct InFlightCalls {
    table: Mutex<Table>,
    capacity: Notify,
}

struct Table {
    calls_max: usize,
    last: u32,
    callers: BTreeMap<u32, oneshot::Sender<Result<Bytes, TransportError>>>,
}

impl InFlightCalls {
    fn new(lane: Lane) -> Self {
        let calls_max = if lane == Lane::Decide { transport::DECIDE_CALLS_MAX } else { UNANSWERED_MAX };
        Self { table: Mutex::new(Table { calls_max, last: 0, callers: BTreeMap::new() }), capacity: Notify::new() }
    }

    /// Encodes calls from the front of `held` and registers them as in flight. Encodes nothing if
    /// the table of in-flight calls is full.
    ///
    /// Returns two chunks to write. A large body ends the batch and is returned as the second
    /// chunk, so that it is not copied.
    fn encode(&self, held: &mut VecDeque<Queued>) -> [Bytes; 2] {
        let mut out = Vec::new();
        let mut table = self.table.lock();
        while out.len() < WRITE_BYTES && table.has_capacity() {
            let Some(call) = held.pop_front() else { break };
            if call.ticket.claim() {
                let number = table.enter(call.answer);
                if call.body.len() >= WRITE_BYTES {
                    frame::encode_header_into(&mut out, call.kind, number, &call.body);
                    return [out.into(), call.body];
                }
                frame::encode_into(&mut out, call.kind, number, &call.body);
            }
        }
        [out.into(), Bytes::new()]
    }

    async fn wait_for_capacity(&self, sweep: impl Future<Output = ()>) {
        tokio::select! {
            () = self.capacity.notified() => {}
            () = sweep => {}
        }
    }

    fn lose_all(&self, to: NodeId, why: &str) {
        for (_, caller) in std::mem::take(&mut self.table.lock().callers) {
            let _gone = caller.send(Err(TransportError::Lost { to, why: why.to_owned() }));
        }
    }
}

impl Table {
    fn has_capacity(&mut self) -> bool {
        if self.callers.len() >= self.calls_max {
            self.callers.retain(|_, caller| !caller.is_closed());
        }
        self.callers.len() < self.calls_max
    }

    /// Registers a caller and returns its call number. Numbers wrap around after 2^32 calls, and
    /// numbers that are still in use are skipped.
    fn enter(&mut self, caller: oneshot::Sender<Result<Bytes, TransportError>>) -> u32 {
        loop {
            self.last = self.last.wrapping_add(1);
            if !self.callers.contains_key(&self.last) {
                self.callers.insert(self.last, caller);
                return self.last;
            }
        }
    }
}

/// Reads the responses from a lane's stream. Dropping the reader signals to the writer that the
/// stream has ended.
struct AnswerReader {
    to: NodeId,
    connection: Connection,
    unanswered: Arc<InFlightCalls>,
    local: Arc<LocalEndpoint>,
    _over: oneshot::Sender<()>,
}

impl AnswerReader {
    async fn run(self, receive: RecvStream) {
        let mut frames = FrameReader::new(receive);
        while let Ok(true) = frames.fill().await {
            let mut table = self.unanswered.table.lock();
            loop {
                match frames.next() {
                    Ok(Some(frame)) => self.resolve(&mut table, frame),
                    Ok(None) => break,
                    Err(error) => {
                        drop(table);
                        self.local.counters.malformed();
                        tracing::warn!(
                            peer = %self.to,
                            %error,
                            "closing a connection to another node because it sent an invalid frame"
                        );
                        return transport::close(&self.connection, CLOSE_MALFORMED, "invalid frame");
                    }
                }
            }
            drop(table);
            self.unanswered.capacity.notify_one();
        }
        transport::close(&self.connection, CLOSE_STREAM, "a stream ended");
    }

    /// Delivers a response to its caller, or drops it if the caller has stopped waiting.
    fn resolve(&self, table: &mut Table, frame: Frame) {
        let Some(caller) = table.callers.remove(&frame.number) else { return };
        let answer = match frame.kind {
            KIND_NO_ANSWER => {
                Err(TransportError::Lost { to: self.to, why: String::from_utf8_lossy(&frame.body).into_owned() })
            }
            _ => Ok(frame.body),
        };
        let _gone = caller.send(answer);
    }
}
