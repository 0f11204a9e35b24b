//! The queue of commands that are waiting to be batched. Administrative commands have priority.
//! Tenants' commands are served round-robin, one command per tenant.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::mpsc;

use nethical_protocol::ids::KeyedId;

use crate::decide::propose::Proposal;

/// Commands waiting to be batched. Both input channels are bounded, and so is the round-robin
/// buffer.
pub(super) struct Queue {
    admin_commands: mpsc::Receiver<Proposal>,
    tenant_commands: mpsc::Receiver<Proposal>,
    round_robin: TenantRoundRobin<Proposal>,
}

impl Queue {
    /// Creates a queue that reads from the two channels.
    pub(super) fn new(admin_commands: mpsc::Receiver<Proposal>, tenant_commands: mpsc::Receiver<Proposal>) -> Self {
        Self { admin_commands, tenant_commands, round_robin: TenantRoundRobin::default() }
    }

    /// Returns the next command without waiting, or `None` if the queue is empty.
    pub(super) fn next(&mut self) -> Option<Proposal> {
        if let Ok(command) = self.admin_commands.try_recv() {
            return Some(command);
        }
        while self.round_robin.len < self.tenant_commands.max_capacity() {
            let Ok(proposal) = self.tenant_commands.try_recv() else { break };
            let tenant = proposal.command.header.tenant().unwrap_or_default();
            self.round_robin.push(tenant, proposal);
        }
        self.round_robin.pop()
    }

    /// Waits for the next command. Returns `None` once all senders have been dropped.
    pub(super) async fn wait(&mut self) -> Option<Proposal> {
        if let Some(proposal) = self.next() {
            return Some(proposal);
        }
        tokio::select! {
            biased;
            Some(command) = self.admin_commands.recv() => Some(command),
            received = self.tenant_commands.recv() => received,
        }
    }
}

/// A queue that serves tenants round-robin and keeps each tenant's items in FIFO order.
struct TenantRoundRobin<T> {
    queues: BTreeMap<KeyedId, VecDeque<T>>,
    /// Tenants that have queued items, in the order in which they will be served.
    order: VecDeque<KeyedId>,
    len: usize,
}

impl<T> Default for TenantRoundRobin<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), order: VecDeque::new(), len: 0 }
    }
}

impl<T> TenantRoundRobin<T> {
    fn push(&mut self, tenant: KeyedId, item: T) {
        let queue = self.queues.entry(tenant).or_default();
        if queue.is_empty() {
            self.order.push_back(tenant);
        }
        queue.push_back(item);
        self.len += 1;
    }

    fn pop(&mut self) -> Option<T> {
        let tenant = self.order.pop_front()?;
        let queue = self.queues.get_mut(&tenant)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&tenant);
        } else {
            self.order.push_back(tenant);
        }
        self.len -= usize::from(item.is_some());
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_are_served_round_robin_and_each_stays_in_order() {
        let mut turns = TenantRoundRobin::default();
        let id = |tenant| KeyedId([tenant; 16]);
        (0..1_000).for_each(|number| turns.push(id(1), (1, number)));
        turns.push(id(2), (2, 0));
        turns.push(id(3), (3, 0));
        turns.push(id(2), (2, 1));
        let first: Vec<_> = std::iter::from_fn(|| turns.pop()).take(6).collect();
        assert_eq!(first, [(1, 0), (2, 0), (3, 0), (1, 1), (2, 1), (1, 2)]);
        assert_eq!(std::iter::from_fn(|| turns.pop()).count(), 997);
        assert_eq!((turns.len, turns.queues.len(), turns.order.len()), (0, 0, 0));
    }
}
