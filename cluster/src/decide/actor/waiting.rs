//! Permits that bound the number of requests queued at a leader. Each agent has a small fixed
//! number of permits. Tenants get fair shares of the partition's permits
//! ([`nethical_ledger::share`]), so that one overloading tenant cannot starve the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use nethical_ledger::share::Shares;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{AGENT_PENDING_MAX, WAITING_PER_GROUP_MAX};

/// A partition's permits for queued tenant requests: actions, settlements and lease requests.
#[derive(Clone, Default)]
pub struct QueuePermits(Arc<Mutex<Shares>>);

impl QueuePermits {
    /// Returns the number of permits in use.
    pub fn count(&self) -> usize {
        self.0.lock().total()
    }

    /// Acquires a permit for a tenant.
    ///
    /// # Errors
    /// Returns `overloaded` if the tenant has used up its fair share. A tenant gets another permit
    /// only while it holds fewer permits than remain free. For example, a lone tenant can hold half
    /// of them.
    pub fn enter(&self, tenant: KeyedId) -> Result<QueuePermit, Problem> {
        let mut shares = self.0.lock();
        if !shares.admits(tenant, WAITING_PER_GROUP_MAX) {
            let detail = format!(
                "this tenant already has {} requests queued in the partition; try again \
                later",
                shares.of(tenant)
            );
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
        }
        shares.add(tenant);
        Ok(QueuePermit { tenant, waiting: self.clone() })
    }
}

/// A tenant's permit for one queued request. It is released when dropped.
pub struct QueuePermit {
    tenant: KeyedId,
    waiting: QueuePermits,
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        self.waiting.0.lock().remove(self.tenant);
    }
}

/// Counter of an agent's pending actions.
#[derive(Clone, Default)]
pub struct Pending(Arc<AtomicUsize>);

impl Pending {
    /// Returns `true` if the agent has at least one pending action.
    pub fn is_busy(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }

    /// Acquires a permit for an action.
    ///
    /// # Errors
    /// Returns `overloaded` if the agent already has `AGENT_PENDING_MAX` pending actions.
    pub fn enter(&self) -> Result<AgentPermit, Problem> {
        let before = self.0.fetch_add(1, Ordering::AcqRel);
        let permit = AgentPermit(self.clone());
        if before < AGENT_PENDING_MAX {
            return Ok(permit);
        }
        let detail = format!(
            "this agent already has {AGENT_PENDING_MAX} actions waiting for a decision; try again \
            later"
        );
        Err(Problem::new(Code::Overloaded, detail).retry_after_ms(100))
    }
}

/// An agent's permit for one pending action. It is released when dropped.
pub struct AgentPermit(Pending);

impl Drop for AgentPermit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_that_overloads_a_leader_cannot_take_all_permits() {
        let waiting = QueuePermits::default();
        let id = |tenant| KeyedId([tenant; 16]);
        let flood: Vec<QueuePermit> = std::iter::from_fn(|| waiting.enter(id(1)).ok()).collect();
        assert_eq!(flood.len(), WAITING_PER_GROUP_MAX / 2);
        let other: Vec<QueuePermit> = (0..1_000).filter_map(|_| waiting.enter(id(2)).ok()).collect();
        assert_eq!(other.len(), 1_000);
        drop(flood);
        assert!(waiting.enter(id(1)).is_ok());
    }

    #[test]
    fn an_agents_permits_are_bounded_and_released_on_drop() {
        let pending = Pending::default();
        let permits: Vec<AgentPermit> = std::iter::from_fn(|| pending.enter().ok()).collect();
        assert!(permits.len() == AGENT_PENDING_MAX && pending.is_busy());
        drop(permits);
        assert!(!pending.is_busy());
    }
}
