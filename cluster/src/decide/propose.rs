//! The propose stage: batches a partition's commands into Raft entries, and pipelines the entries.
//!
//! A batcher with little load sends a command immediately. A busy batcher fills the next entry while the
//! previous entry is in flight. On links with a long round trip it waits only briefly, so that
//! batching does not cost a second round trip (see [`pacing`]). Each batcher belongs to one leadership term. It
//! writes the log time into each entry, but makes no decisions.
//!
//! Holds (kill switches), answers to approval requests and configuration changes use a separate
//! priority queue. An administrator's hold therefore never waits behind the actions that it is
//! meant to stop. All other commands are queued per tenant, and the tenants are served round-robin.
//! Each tenant's commands stay in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesOrdered;
use rkyv::rancor::Error;
use tokio::sync::mpsc;

use nethical_env::{self, Clock, Scope};
use nethical_ledger::command::{CommandV1, EntryV1};
use nethical_protocol::limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, QUEUED_PER_GROUP_MAX};
use nethical_protocol::size::encoded_bytes;
use nethical_protocol::version::ClusterVersion;
use nethical_protocol::{buggify, probe, sometimes};
use nethical_raft::group::{Group, ProposeError};
use nethical_raft::types::Reply;

use crate::decide::apply::AppliedEntry;
use crate::decide::propose::pacing::{Pacing, Urgency};
use crate::decide::propose::queue::Queue;
use crate::decide::scheduler::SendBuffer;
use crate::runtime::log_time::LogTimeStamper;

mod pacing;
mod queue;

/// An entry with this many commands is worth sending even while another entry is in flight.
const PIPELINE_COMMANDS: u64 = 64;
/// An entry with this many commands does not linger. At this size, the fixed cost of replicating the
/// entry is only about a tenth of the cost of processing its commands.
const LINGER_COMMANDS: usize = 32;
/// Capacity of the priority queue, which contains administrative and partition-internal commands.
const ADMIN_COMMANDS_QUEUED_MAX: usize = 1_024;

/// Result of a proposal: the applied entry and the index of the command within it.
pub type ProposalResult = Result<(Arc<AppliedEntry>, usize), ProposeError>;
/// Callback that is invoked once with the result of a proposal.
pub type CompletionCallback = Box<dyn FnOnce(ProposalResult) + Send>;

/// Returns the cluster version for the next entry. Its results must never decrease.
pub type VersionStamper = Box<dyn Fn() -> ClusterVersion + Send + Sync>;

/// A command and the callback that receives its result.
pub struct Proposal {
    /// The command to append to the log.
    pub command: CommandV1,
    /// Called when the command has been applied on this node, when it has failed, or when it is
    /// clear that its outcome will remain unknown.
    pub on_complete: CompletionCallback,
    /// The encoded size of the command.
    bytes: usize,
}

impl Proposal {
    /// Creates a proposal whose result is passed to `on_complete`.
    pub fn new(command: CommandV1, on_complete: CompletionCallback) -> Self {
        Self { bytes: encoded_bytes(&command), command, on_complete }
    }
}

/// Handle for proposing commands to a partition's log during one leadership term. Cheap to clone.
#[derive(Clone)]
pub struct Proposer {
    admin_commands: mpsc::Sender<Proposal>,
    tenant_commands: mpsc::Sender<Proposal>,
    send_buffer: Arc<SendBuffer>,
}

impl Proposer {
    /// Spawns the batcher task for a leadership term and returns a handle to it.
    pub fn start(
        scope: &Scope,
        group: Group,
        term: u64,
        stamper: LogTimeStamper,
        version: VersionStamper,
        clock: Arc<dyn Clock>,
        send_buffer: Arc<SendBuffer>,
    ) -> Self {
        let (admin_commands, admin_receiver) = mpsc::channel(ADMIN_COMMANDS_QUEUED_MAX);
        let (tenant_commands, tenant_receiver) = mpsc::channel(QUEUED_PER_GROUP_MAX);
        let queue = Queue::new(admin_receiver, tenant_receiver);
        let batcher = Batcher {
            queue,
            group,
            term,
            stamper,
            version,
            clock,
            send_buffer: send_buffer.clone(),
            pacing: Pacing::default(),
            deferred: None,
        };
        scope.spawn(batcher.run());
        Self { admin_commands, tenant_commands, send_buffer }
    }

    /// Returns the counter of the queued commands' bytes.
    pub fn send_buffer(&self) -> &Arc<SendBuffer> {
        &self.send_buffer
    }

    /// Returns the number of queued commands that the batcher has not received yet.
    pub fn queued(&self) -> usize {
        [&self.admin_commands, &self.tenant_commands].iter().map(|queue| queue.max_capacity() - queue.capacity()).sum()
    }

    /// Queues a command. If the queue is full, the proposal is returned as the error, and the
    /// caller must refuse the request.
    pub fn propose(&self, proposal: Proposal) -> Result<(), Box<Proposal>> {
        let queue =
            if proposal.command.header.tenant().is_some() { &self.tenant_commands } else { &self.admin_commands };
        let Ok(permit) = queue.try_reserve() else { return Err(Box::new(proposal)) };
        self.send_buffer.add(proposal.bytes);
        permit.send(proposal);
        Ok(())
    }
}

struct Batcher {
    queue: Queue,
    group: Group,
    term: u64,
    stamper: LogTimeStamper,
    version: VersionStamper,
    clock: Arc<dyn Clock>,
    send_buffer: Arc<SendBuffer>,
    pacing: Pacing,
    /// A command that did not fit into the previous entry and goes into the next.
    deferred: Option<Proposal>,
}

/// Future of an entry in flight. It yields the entry's result, the callbacks of its commands, and
/// the time at which the entry was sent.
type InFlightBatch = BoxFuture<'static, (Result<Reply, ProposeError>, Vec<CompletionCallback>, Duration)>;

impl Batcher {
    /// Batches commands into entries and delivers their results. Returns once all senders have been
    /// dropped and every entry has completed.
    async fn run(mut self) {
        let mut in_flight: FuturesOrdered<InFlightBatch> = FuturesOrdered::new();
        let mut batch = Batch::default();
        let mut is_closed = false;
        loop {
            self.fill(&mut batch);
            let delay = self.pacing.delay(in_flight.len(), batch.urgency(), self.clock.now());
            let delay = if batch.commands.is_empty() { None } else { delay };
            if delay == Some(Duration::ZERO) {
                let entry = self.send(std::mem::take(&mut batch)).await;
                in_flight.push_back(entry);
                continue;
            }
            if is_closed && in_flight.is_empty() && batch.commands.is_empty() {
                return;
            }

            // Wait until an entry completes, the batch is due, or another command arrives.
            let timer = OptionFuture::from(delay.map(|delay| self.clock.sleep(delay)));
            tokio::select! {
                biased;
                Some((result, callbacks, sent_at)) = in_flight.next() => {
                    if result.is_ok() {
                        self.pacing.record_committed(sent_at, callbacks.len(), self.clock.now());
                    }
                    run_callbacks(result, callbacks);
                }
                Some(()) = timer => in_flight.push_back(self.send(std::mem::take(&mut batch)).await),
                received = self.queue.wait(),
                    if !is_closed && !batch.is_full() && self.deferred.is_none() => match received {
                        Some(proposal) => self.deferred = batch.push(proposal),
                        None => is_closed = true,
                    },
            }
        }
    }

    /// Moves queued commands into the batch until the batch is full or the queue is empty.
    fn fill(&mut self, batch: &mut Batch) {
        if let Some(deferred) = self.deferred.take() {
            self.deferred = batch.push(deferred);
        }
        while self.deferred.is_none() && !batch.is_full() {
            match self.queue.next() {
                Some(proposal) => self.deferred = batch.push(proposal),
                None => return,
            }
        }
    }

    /// Proposes a batch as one Raft entry, and returns a future that completes with the entry's
    /// result.
    async fn send(&mut self, batch: Batch) -> InFlightBatch {
        self.send_buffer.remove(batch.bytes);
        let now_ns = self.stamper.next(&*self.clock);
        let entry = EntryV1 { version: (self.version)(), term: self.term, now_ns, commands: batch.commands };
        let buffer = Vec::with_capacity(batch.bytes + 1_024);
        let bytes = rkyv::api::high::to_bytes_in::<_, Error>(&entry, buffer).expect("encoding into memory cannot fail");
        metrics::histogram!("nethical_raft_entry_commands").record(entry.commands.len() as f64);
        sometimes!(entry.commands.len() > 1, "an entry contained several commands");
        nethical_env::fault_point(&*self.clock, "propose.before").await;
        let callbacks = batch.callbacks;
        let sent_at = self.clock.now();
        self.pacing.record_sent(sent_at);
        match self.group.propose(Bytes::from(bytes)).await {
            Ok(reply) => Box::pin(async move { (reply.await, callbacks, sent_at) }),
            Err(error) => Box::pin(async move { (Err(error), callbacks, sent_at) }),
        }
    }
}

fn run_callbacks(result: Result<Reply, ProposeError>, callbacks: Vec<CompletionCallback>) {
    let applied = result.and_then(|reply| reply.get::<AppliedEntry>().ok_or(ProposeError::Unknown));
    for (index, on_complete) in callbacks.into_iter().enumerate() {
        on_complete(applied.clone().map(|entry| (entry, index)));
    }
}

/// Returns the maximum size of a Raft entry, which the simulator reduces.
pub(crate) fn entry_bytes_max() -> usize {
    probe::knob("propose.entry-bytes", ENTRY_BYTES_MAX as u64) as usize
}

/// The commands collected so far for the next entry.
#[derive(Default)]
struct Batch {
    commands: Vec<CommandV1>,
    callbacks: Vec<CompletionCallback>,
    bytes: usize,
    /// Whether a command came from the priority queue.
    has_priority: bool,
}

impl Batch {
    fn is_full(&self) -> bool {
        let is_alone = !self.commands.is_empty() && buggify!("propose.one-command");
        is_alone || self.commands.len() >= ENTRY_COMMANDS_MAX || self.bytes >= entry_bytes_max() / 2
    }

    fn urgency(&self) -> Urgency {
        let pipeline_commands = probe::knob("propose.fill-commands", PIPELINE_COMMANDS) as usize;
        if self.commands.len() >= pipeline_commands || self.bytes >= entry_bytes_max() / 4 {
            Urgency::Pipeline
        } else if self.commands.len() >= LINGER_COMMANDS || self.has_priority {
            Urgency::WhenIdle
        } else {
            Urgency::Linger
        }
    }

    /// Adds a command to the batch. Returns the proposal instead if it would make the entry too
    /// large.
    fn push(&mut self, proposal: Proposal) -> Option<Proposal> {
        let bytes = proposal.bytes;
        if !self.commands.is_empty() && self.bytes + bytes > entry_bytes_max() {
            return Some(proposal);
        }
        self.bytes += bytes;
        self.has_priority |= proposal.command.header.tenant().is_none();
        self.commands.push(proposal.command);
        self.callbacks.push(proposal.on_complete);
        None
    }
}

#[cfg(test)]
mod tests {
    use nethical_ledger::command::{ApplyControlV1, HeaderV1};
    use nethical_protocol::control::{ControlUpdate, RevisionedUpdate};
    use nethical_protocol::ids::ControlRevision;

    use super::*;

    #[test]
    fn large_headers_count_towards_the_size_of_an_entry() {
        let proposal = || {
            let by = "x".repeat(320_000);
            let updates = vec![RevisionedUpdate { revision: ControlRevision(1), by, update: ControlUpdate::NoOp }];
            let control = ApplyControlV1 { from_rev: ControlRevision(0), to_rev: ControlRevision(1), updates };
            let command = CommandV1 { header: HeaderV1::ApplyControl(control), body: Vec::new() };
            Proposal::new(command, Box::new(|_| {}))
        };
        let mut batch = Batch::default();
        assert_eq!((0..9).filter(|_| batch.push(proposal()).is_none()).count(), 3);
        assert!(encoded_bytes(&batch.commands) <= ENTRY_BYTES_MAX);
    }
}
