//! Places of what waits at a leader. An agent has few, and tenants share those of the group
//! ([`nethical_ledger::share`]), so that one tenant's flood does not keep others out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use nethical_ledger::share::Shares;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{AGENT_PENDING_MAX, WAITING_PER_GROUP_MAX};

/// Places of what waits for tenants: actions, settlements, requests for shares of limits.
#[derive(Clone, Default)]
pub struct QueuePermits(Arc<Mutex<Shares>>);

impl QueuePermits {
    /// Number of permits that are taken.
    pub fn count(&self) -> usize {
        self.0.lock().total()
    }

    /// Takes a permit for a tenant.
    ///
    /// # Errors
    /// `overloaded` if the tenant has as many permits as are free.
    pub fn enter(&self, tenant: KeyedId) -> Result<QueuePermit, Problem> {
        let mut shares = self.0.lock();
        if !shares.admits(tenant, WAITING_PER_GROUP_MAX) {
            let detail = format!("{} actions of this tenant are waiting in the partition", shares.of(tenant));
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
        }
        shares.add(tenant);
        Ok(QueuePermit { tenant, waiting: self.clone() })
    }
}

/// A tenant's permit, until it is dropped.
pub struct QueuePermit {
    tenant: KeyedId,
    waiting: QueuePermits,
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        self.waiting.0.lock().remove(self.tenant);
    }
}

/// Number of an agent's waiting actions.
#[derive(Clone, Default)]
pub struct Pending(Arc<AtomicUsize>);

impl Pending {
    /// True if an action waits.
    pub fn is_busy(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }

    /// Takes a permit for an action.
    ///
    /// # Errors
    /// `overloaded` if too many actions of the agent wait.
    pub fn enter(&self) -> Result<AgentPermit, Problem> {
        let before = self.0.fetch_add(1, Ordering::AcqRel);
        let permit = AgentPermit(self.clone());
        if before < AGENT_PENDING_MAX {
            return Ok(permit);
        }
        let detail = format!("{AGENT_PENDING_MAX} actions of this agent are waiting");
        Err(Problem::new(Code::Overloaded, detail).retry_after_ms(100))
    }
}

/// An action's permit among those of its agent, until it is dropped.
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
    fn a_tenant_that_floods_a_leader_leaves_places_to_others() {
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
    fn an_agent_has_few_places_and_gets_them_back() {
        let pending = Pending::default();
        let permits: Vec<AgentPermit> = std::iter::from_fn(|| pending.enter().ok()).collect();
        assert!(permits.len() == AGENT_PENDING_MAX && pending.is_busy());
        drop(permits);
        assert!(!pending.is_busy());
    }
}
