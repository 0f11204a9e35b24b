//! Permits that bound the number of requests queued at a leader. Each agent and session has a fixed
//! number of permits. Tenants get fair shares of the partition's permits
//! ([`nethical_ledger::share`]), so that one overloading tenant cannot starve the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_ledger::share::Shares;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{AGENT_PENDING_MAX, SESSION_PENDING_MAX, WAITING_PER_GROUP_MAX};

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

/// Counts an agent's pending actions.
#[derive(Clone, Default)]
pub struct Pending(Arc<Mutex<PendingCounts>>);

#[derive(Default)]
struct PendingCounts {
    total: usize,
    by_session: BTreeMap<String, usize>,
}

impl Pending {
    /// Returns `true` if the agent has at least one pending action.
    pub fn is_busy(&self) -> bool {
        self.0.lock().total > 0
    }

    /// Acquires a permit for an action in a session.
    ///
    /// # Errors
    /// Returns `overloaded` at `SESSION_PENDING_MAX` pending actions in the session, or at
    /// `AGENT_PENDING_MAX` in total.
    pub fn enter(&self, session: &str) -> Result<AgentPermit, Problem> {
        let mut counts = self.0.lock();
        let overloaded = |owner: &str, count: usize| {
            let detail = format!("this {owner} already has {count} actions waiting for a decision; try again later");
            Err(Problem::new(Code::Overloaded, detail).retry_after_ms(100))
        };
        if counts.total >= AGENT_PENDING_MAX {
            return overloaded("agent", AGENT_PENDING_MAX);
        }
        let of_session = counts.by_session.entry(session.to_owned()).or_default();
        if *of_session >= SESSION_PENDING_MAX {
            return overloaded(if session.is_empty() { "agent" } else { "session" }, SESSION_PENDING_MAX);
        }

        *of_session += 1;
        counts.total += 1;
        Ok(AgentPermit { pending: self.clone(), session: session.to_owned() })
    }
}

/// An agent's permit for one pending action. It is released when dropped.
pub struct AgentPermit {
    pending: Pending,
    session: String,
}

impl Drop for AgentPermit {
    fn drop(&mut self) {
        let mut counts = self.pending.0.lock();
        counts.total -= 1;
        match counts.by_session.get_mut(&self.session) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.by_session.remove(&self.session)),
        }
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
        let mut permits: Vec<AgentPermit> = std::iter::from_fn(|| pending.enter("flood").ok()).collect();
        assert_eq!(permits.len(), SESSION_PENDING_MAX);
        permits.extend((0..).map_while(|session: u32| pending.enter(&session.to_string()).ok()));
        assert!(permits.len() == AGENT_PENDING_MAX && pending.is_busy());
        drop(permits);
        assert!(!pending.is_busy() && pending.0.lock().by_session.is_empty());
    }
}
