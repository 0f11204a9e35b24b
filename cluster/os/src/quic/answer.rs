//! The server side of one lane (an ordered stream of calls) from one peer. It passes calls to the
//! service in order and sends responses as they become ready.
//!
//! Each stream has a *budget*, a semaphore that limits its calls in flight. A call holds permits
//! from the budget until its response has been written. When the budget is exhausted, the stream is
//! no longer read, and QUIC flow control applies backpressure to the peer.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use nethical_env::{Lane, Service};
use nethical_protocol::frame;
use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::FRAME_BYTES_MAX;

use super::framing::{Frame, FrameReader};
use super::gates::{Gate, Gates};
use super::hello::{Hello, KIND_HELLO, KIND_NO_ANSWER};
use super::local::LocalEndpoint;
use super::transport::{self, CLOSE_CLUSTER, CLOSE_MALFORMED, CLOSE_STREAM, CLOSE_SUPERSEDED};

/// Maximum number of responses per write.
const TAKEN_ANSWERS_MAX: usize = 256;
/// Responses are batched into one write until it reaches this size, in bytes.
const WRITE_BYTES: usize = 64 * 1024;
/// Number of request bytes that one semaphore permit covers. Every call takes at least one permit.
const UNIT_BYTES: usize = 8 * 1024;

/// Returns the number of permits in a stream's semaphore. This limits the number of in-flight
/// calls. Each permit covers [`UNIT_BYTES`], so the in-flight requests also total at most 32 MiB.
/// [`Lane::Bulk`] has large responses, such as snapshot chunks, so it is limited to 16 MiB of
/// requests and 16 calls. On [`Lane::Decide`], the service bounds the bytes per tenant instead.
fn units(lane: Lane) -> usize {
    match lane {
        Lane::Pulse | Lane::Log | Lane::Control => 4_096,
        Lane::Decide => transport::DECIDE_CALLS_MAX,
        Lane::Bulk => 2_048,
    }
}

/// Returns the number of permits that a call takes.
fn price(lane: Lane, body_bytes: usize) -> u32 {
    let least = if lane == Lane::Bulk { 128 } else { 1 };
    (body_bytes / UNIT_BYTES + 1).max(least) as u32
}

const _: () = assert!(FRAME_BYTES_MAX / UNIT_BYTES + 1 < 2_048, "the largest call fits the smallest budget");

/// A stream opened by a peer.
pub(super) struct Stream {
    pub(super) local: Arc<LocalEndpoint>,
    pub(super) service: Arc<dyn Service>,
    pub(super) gates: Gates,
    pub(super) from: NodeId,
    pub(super) order: u64,
    pub(super) connection: Connection,
}

impl Stream {
    /// Serves the stream until it ends, and then closes the connection.
    pub(super) async fn run(self, send: SendStream, receive: RecvStream) {
        let connection = &self.connection;
        let counters = &self.local.counters;
        let from = self.from;
        let mut frames = FrameReader::new(receive);
        // Keep a rejected stream open until the connection is closed. Otherwise the peer might see
        // the end of the stream first and miss the close reason.
        let end = match first_frame(&mut frames).await.and_then(|frame| self.greet(&frame)) {
            Ok(hello) => self.serve(hello, send, frames).await,
            Err(end) => end,
        };
        match end {
            End::Peer => transport::close(connection, CLOSE_STREAM, "a stream ended"),
            End::Superseded => {
                counters.superseded();
                transport::close(
                    connection,
                    CLOSE_SUPERSEDED,
                    "a newer connection from the same node replaced this one",
                );
            }
            End::OtherCluster => {
                // Each of the connection's streams starts with a hello frame and is rejected
                // separately. Count the rejection only once per connection.
                if connection.close_reason().is_none() {
                    counters.refused();
                    tracing::debug!(peer = %from, "rejecting a node that belongs to another cluster");
                }
                transport::close(connection, CLOSE_CLUSTER, "this node belongs to another cluster");
            }
            End::Malformed => {
                counters.malformed();
                tracing::warn!(peer = %from, "closing a connection from another node because it sent an invalid frame");
                transport::close(connection, CLOSE_MALFORMED, "invalid frame");
            }
        }
    }

    /// Decodes a hello frame. Fails if the frame is malformed or the peer belongs to another
    /// cluster.
    fn greet(&self, frame: &Frame) -> Result<Hello, End> {
        let hello = Hello::decode(frame).ok_or(End::Malformed)?;
        if self.local.is_foreign(&hello) { Err(End::OtherCluster) } else { Ok(hello) }
    }

    async fn serve(&self, mut hello: Hello, send: SendStream, mut frames: FrameReader<RecvStream>) -> End {
        let lane = hello.lane;
        let Some(gate) = self.gates.enter(self.from, lane, self.order) else { return End::Superseded };
        let _closed = send.set_priority(transport::priority(lane));
        let (answers, ready) = mpsc::channel(units(lane));
        let writer = AnswerWriter { lane, connection: self.connection.clone(), local: self.local.clone() };
        self.local.scope.spawn(writer.run(send, ready));
        let budget = Arc::new(Semaphore::new(units(lane)));
        loop {
            match frames.next() {
                Ok(Some(frame)) if frame.kind == KIND_HELLO => match self.greet(&frame) {
                    Ok(again) => hello.cluster_id = again.cluster_id,
                    Err(end) => return end,
                },
                Ok(Some(frame)) => {
                    let price = price(lane, frame.body.len());
                    let Ok(paid) = budget.clone().acquire_many_owned(price).await else { return End::Peer };
                    // Check the peer's cluster again, because this node may have learned its own
                    // cluster id since the hello frame arrived.
                    if self.local.is_foreign(&hello) {
                        return End::OtherCluster;
                    }
                    if !self.handle(&gate, &hello, frame, paid, &answers) {
                        return End::Superseded;
                    }
                }
                Ok(None) => match frames.fill().await {
                    Ok(true) => {}
                    Ok(false) | Err(_) => return End::Peer,
                },
                Err(_) => return End::Malformed,
            }
        }
    }

    /// Passes one call to the service, in order. Returns `false` if a newer connection has taken
    /// over the lane.
    ///
    /// The future that the service returns is polled once inline, because many responses are ready
    /// immediately. Spawning a task for every call would add about 50% to the cost of a call, so
    /// only calls that are still pending get a task.
    fn handle(
        &self,
        gate: &Gate,
        hello: &Hello,
        frame: Frame,
        paid: OwnedSemaphorePermit,
        answers: &mpsc::Sender<Answer>,
    ) -> bool {
        let Frame { kind, number, body } = frame;
        let handle = || match hello.cluster_id.as_ref() == self.local.cluster_id.get() {
            true => self.service.handle(self.from, hello.lane, kind, body),
            false => self.service.handle_unbound(self.from, hello.lane, kind, body),
        };
        let call = || catch_unwind(AssertUnwindSafe(handle));
        let Some(work) = gate.pass(call) else { return false };
        let answer = move |body| Answer { kind, number, body, _paid: paid };
        // A panic in the service fails only this call and does not stop the node.
        let Ok(work) = work else {
            let _gone = answers.try_send(answer(None));
            return true;
        };
        let mut work = AssertUnwindSafe(work).catch_unwind();
        match (&mut work).now_or_never() {
            // The channel cannot be full. Every response holds at least one of the stream's
            // permits, and the channel's capacity equals the number of permits.
            Some(body) => drop(answers.try_send(answer(body.ok()))),
            None => {
                let answers = answers.clone();
                self.local.scope.spawn(async move { answers.send(answer(work.await.ok())).await });
            }
        }
        true
    }
}

/// The reason why a stream is no longer served.
enum End {
    /// The peer ended the stream, or the connection broke.
    Peer,
    /// A newer connection from the same peer has replaced this one.
    Superseded,
    /// The peer belongs to another cluster.
    OtherCluster,
    /// The peer sent an invalid frame.
    Malformed,
}

async fn first_frame(frames: &mut FrameReader<RecvStream>) -> Result<Frame, End> {
    loop {
        if !frames.fill().await.map_err(|_| End::Peer)? {
            return Err(End::Peer);
        }
        if let Some(frame) = frames.next().map_err(|_| End::Malformed)? {
            return Ok(frame);
        }
    }
}

/// A response that is ready to be sent.
struct Answer {
    kind: u16,
    number: u32,
    body: Option<Bytes>,
    _paid: OwnedSemaphorePermit,
}

/// Writes responses in completion order, batching many into each write.
struct AnswerWriter {
    lane: Lane,
    connection: Connection,
    local: Arc<LocalEndpoint>,
}

impl AnswerWriter {
    async fn run(self, mut send: SendStream, mut ready: mpsc::Receiver<Answer>) {
        let mut taken = Vec::new();
        while ready.recv_many(&mut taken, TAKEN_ANSWERS_MAX).await > 0 {
            // The stream's reader holds one sender, and each pending call holds another.
            let is_busy = ready.sender_strong_count() > 1;
            if transport::gathers_writes(self.lane, is_busy) {
                tokio::task::yield_now().await;
            }
            while taken.len() < TAKEN_ANSWERS_MAX {
                let Ok(answer) = ready.try_recv() else { break };
                taken.push(answer);
            }
            let mut out = Vec::new();
            for answer in taken.drain(..) {
                self.encode(&mut out, &answer);
                if out.len() >= WRITE_BYTES && send.write_chunk(std::mem::take(&mut out).into()).await.is_err() {
                    return transport::close(&self.connection, CLOSE_STREAM, "a stream ended");
                }
            }
            if !out.is_empty() && send.write_chunk(out.into()).await.is_err() {
                return transport::close(&self.connection, CLOSE_STREAM, "a stream ended");
            }
        }
    }

    fn encode(&self, out: &mut Vec<u8>, answer: &Answer) {
        let why = match &answer.body {
            Some(body) if body.len() <= FRAME_BYTES_MAX => {
                return frame::encode_into(out, answer.kind, answer.number, body);
            }
            Some(_) => "the response exceeds the maximum frame size",
            None => "the service panicked",
        };
        self.local.counters.unanswered();
        tracing::error!(kind = answer.kind, why, "failed to respond to a call from a peer");
        frame::encode_into(out, KIND_NO_ANSWER, answer.number, why.as_bytes());
    }
}
