//! Queues of calls to be written: one bounded queue per lane and peer. A ticket per call settles
//! whether an unanswered call was sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use nethical_env::TransportError;
use nethical_protocol::ids::NodeId;

/// Bounds of one lane's queue to one peer. A call that exceeds them is answered `NotSent` at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueBounds {
    /// Maximum number of queued calls (about 150 B each, without bodies).
    pub calls_max: usize,
    /// Maximum total bytes of queued bodies.
    pub bytes_max: usize,
}

impl Default for QueueBounds {
    /// 4,096 calls and 32 MiB. With five lanes and nine peers, this is 1.4 GiB if every peer hangs.
    fn default() -> Self {
        Self { calls_max: 4_096, bytes_max: 32 * 1024 * 1024 }
    }
}

type Answer = Result<Bytes, TransportError>;

/// Sending end of a lane's queue.
pub(super) struct LaneQueue {
    sender: mpsc::Sender<Queued>,
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl LaneQueue {
    /// Creates a queue with both ends.
    pub(super) fn new(bounds: QueueBounds) -> (Self, mpsc::Receiver<Queued>) {
        let (sender, receiver) = mpsc::channel(bounds.calls_max);
        (Self { sender, bytes: Arc::default(), bytes_max: bounds.bytes_max }, receiver)
    }

    /// Queues a call. Returns the reason if the queue has no capacity.
    pub(super) fn push(&self, kind: u16, body: Bytes) -> Result<Waiting, &'static str> {
        let permit =
            BytePermit::take(&self.bytes, body.len(), self.bytes_max).ok_or("the lane's queue is full of bytes")?;
        let (sender, answer) = oneshot::channel();
        let ticket = Arc::new(Ticket::default());
        let queued = Queued { kind, body, ticket: ticket.clone(), answer: sender, _permit: permit };
        self.sender.try_send(queued).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => "the lane's queue is full",
            mpsc::error::TrySendError::Closed(_) => "the peer is gone",
        })?;
        Ok(Waiting { ticket, answer })
    }
}

/// A call in the queue.
pub(super) struct Queued {
    pub(super) kind: u16,
    pub(super) body: Bytes,
    pub(super) ticket: Arc<Ticket>,
    pub(super) answer: oneshot::Sender<Answer>,
    _permit: BytePermit,
}

/// Share of a queue's byte limit. Released when dropped.
struct BytePermit {
    bytes: Arc<AtomicUsize>,
    taken: usize,
}

impl BytePermit {
    fn take(bytes: &Arc<AtomicUsize>, taken: usize, most: usize) -> Option<Self> {
        let before = bytes.fetch_add(taken, Ordering::Relaxed);
        let permit = Self { bytes: bytes.clone(), taken };
        (before + taken <= most).then_some(permit)
    }
}

impl Drop for BytePermit {
    fn drop(&mut self) {
        self.bytes.fetch_sub(self.taken, Ordering::Relaxed);
    }
}

/// Settles the race between a call's deadline and the writer. The call is sent only if the writer
/// claims its ticket first.
#[derive(Default)]
pub(super) struct Ticket(AtomicBool);

impl Ticket {
    /// True for the first caller only.
    pub(super) fn claim(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

/// A caller's end of a queued call.
pub(super) struct Waiting {
    ticket: Arc<Ticket>,
    answer: oneshot::Receiver<Answer>,
}

impl Waiting {
    /// Waits for the answer until `deadline` completes.
    pub(super) async fn answer(self, to: NodeId, deadline: BoxFuture<'static, ()>) -> Answer {
        let why = tokio::select! {
            biased;
            answer = self.answer => match answer {
                Ok(answer) => return answer,
                Err(_) => "the node stops",
            },
            () = deadline => "the deadline ran out",
        };
        match self.ticket.claim() {
            true => Err(TransportError::NotSent { to, why: why.into() }),
            false => Err(TransportError::Lost { to, why: why.into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn a_call_that_ran_out_of_time_is_either_written_or_not_sent() {
        let (queue, mut receiver) = LaneQueue::new(QueueBounds::default());
        let one = queue.push(1, Bytes::new()).expect("it fits");
        let two = queue.push(2, Bytes::new()).expect("it fits");
        assert!(receiver.recv().await.expect("queued").ticket.claim());
        let over = || futures::future::ready(()).boxed();
        assert!(matches!(two.answer(NodeId(2), over()).await, Err(TransportError::NotSent { .. })));
        assert!(!receiver.recv().await.expect("queued").ticket.claim(), "an abandoned call is never written");
        assert!(matches!(one.answer(NodeId(2), over()).await, Err(TransportError::Lost { .. })));
    }

    #[tokio::test]
    async fn both_bounds_refuse_and_capacity_comes_back() {
        let (queue, mut receiver) = LaneQueue::new(QueueBounds { calls_max: 3, bytes_max: 100 });
        let body = |length: usize| Bytes::from(vec![0; length]);
        assert!(queue.push(1, body(60)).is_ok());
        assert!(queue.push(1, body(60)).is_err(), "over the bytes");
        assert!(queue.push(1, body(40)).is_ok());
        drop(receiver.recv().await);
        assert!(queue.push(1, body(60)).is_ok(), "capacity came back");
        assert!(queue.push(1, body(0)).is_ok());
        assert!(queue.push(1, body(0)).is_err(), "over the calls");
    }
}
