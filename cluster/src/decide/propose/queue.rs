//! The queue of commands that are waiting to be batched. Administrative commands have priority.
//! Tenants' commands are served round-robin, one command per tenant.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::mpsc;

use nethical_protocol::ids::KeyedId;

use crate::decide::propose::Proposal;

/// Commands waiting to be batched. Both input channels are bounded, and so is the round-robin
/// buffer.
pub(super) struct Queue {
    orders: mpsc::Receiver<Proposal>,
    tenants: mpsc::Receiver<Proposal>,
    turns: TenantRoundRobin<Proposal>,
}

impl Queue {
    /// Creates a queue that reads administrative commands from `orders` and tenants' commands from
    /// `tenants`.
    pub(super) fn new(orders: mpsc::Receiver<Proposal>, tenants: mpsc::Receiver<Proposal>) -> Self {
        Self { orders, tenants, turns: TenantRoundRobin::default() }
    }

    /// Returns the next command without waiting, or `None` if the queue is empty.
    pub(super) fn next(&mut self) -> Option<Proposal> {
        if let Ok(order) = self.orders.try_recv() {
            return Some(order);
        }
        while self.turns.len < self.tenants.max_capacity() {
            let Ok(proposal) = self.tenants.try_recv() else { break };
            let tenant = proposal.command.header.tenant().unwrap_or_default();
            self.turns.push(tenant, proposal);
        }
        self.turns.pop()
    }

    /// Waits for the next command. Returns `None` once all senders have been dropped.
    pub(super) async fn wait(&mut self) -> Option<Proposal> {
        if let Some(waiting) = self.next() {
            return Some(waiting);
        }
        tokio::select! {
            biased;
            Some(order) = self.orders.recv() => Some(order),
            more = self.tenants.recv() => more,
        }
    }
}

/// A queue that serves tenants round-robin and keeps each tenant's items in FIFO order.
struct TenantRoundRobin<T> {
    waiting: BTreeMap<KeyedId, VecDeque<T>>,
    /// Tenants that have queued items, in the order in which they will be served.
    next: VecDeque<KeyedId>,
    len: usize,
}

impl<T> Default for TenantRoundRobin<T> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), next: VecDeque::new(), len: 0 }
    }
}

impl<T> TenantRoundRobin<T> {
    fn push(&mut self, tenant: KeyedId, item: T) {
        let waiting = self.waiting.entry(tenant).or_default();
        if waiting.is_empty() {
            self.next.push_back(tenant);
        }
        waiting.push_back(item);
        self.len += 1;
    }

    fn pop(&mut self) -> Option<T> {
        let tenant = self.next.pop_front()?;
        let waiting = self.waiting.get_mut(&tenant)?;
        let item = waiting.pop_front();
        match waiting.is_empty() {
            true => drop(self.waiting.remove(&tenant)),
            false => self.next.push_back(tenant),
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
        assert_eq!((turns.len, turns.waiting.len(), turns.next.len()), (0, 0, 0));
    }
}
