//! Fair-share admission control for a listener's bounded resources: bytes of requests, and live
//! tails. A caller that gets no permit meets backpressure or is shed.
//!
//! A caller gets a permit while it holds less than is free. This is the dynamic threshold of
//! Choudhury and Hahne ("Dynamic queue length thresholds for shared-memory packet switches", 1998).
//! One caller can therefore take half of the capacity, a second one half of the rest, and whoever
//! holds little always finds some. All callers of a tenant count as one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_protocol::control::caller::{Caller, Role};

use crate::config::networks::client_of;

/// Capacity that callers share.
#[derive(Debug)]
pub struct FairShare {
    most: usize,
    held: Mutex<Usage>,
    /// Notified when somebody gives something back.
    freed: Notify,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_holder: BTreeMap<Arc<str>, usize>,
}

impl FairShare {
    /// Creates a capacity of this size.
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, held: Mutex::default(), freed: Notify::new() })
    }

    /// Returns a portion of the capacity. `None` if the holder has as much as is free.
    pub fn take(self: &Arc<Self>, holder: &Arc<str>, size: usize) -> Option<Permit> {
        let mut held = self.held.lock();
        let free = self.most - held.total;
        let own = held.by_holder.get(holder).copied().unwrap_or(0);
        if own >= free || size > free {
            return None;
        }
        held.total += size;
        *held.by_holder.entry(holder.clone()).or_default() += size;
        Some(Permit { budget: self.clone(), holder: holder.clone(), size })
    }

    /// Waits for a portion.
    pub async fn wait(self: &Arc<Self>, holder: &Arc<str>, size: usize) -> Permit {
        loop {
            let freed = self.freed.notified();
            if let Some(portion) = self.take(holder, size.min(self.most)) {
                return portion;
            }
            freed.await;
        }
    }
}

/// A part of the capacity. Dropping it gives it back.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<FairShare>,
    holder: Arc<str>,
    size: usize,
}

impl Permit {
    /// Adds another portion of the same holder.
    pub fn merge(&mut self, mut more: Self) {
        self.size += std::mem::take(&mut more.size);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut held = self.budget.held.lock();
        held.total -= self.size;
        if let Some(own) = held.by_holder.get_mut(&self.holder) {
            *own -= self.size;
            if *own == 0 {
                held.by_holder.remove(&self.holder);
            }
        }
        drop(held);
        self.budget.freed.notify_waiters();
    }
}

/// Returns the name under which a caller holds capacity: its tenant, its credential, or its address
/// if it has shown none.
pub fn holder_of(caller: &Caller, address: Option<IpAddr>) -> Arc<str> {
    match (&caller.tenant, address) {
        (Some(tenant), _) => holder_for(tenant),
        (None, Some(address)) if caller.role == Role::Public => format!("address {}", client_of(address)).into(),
        _ => format!("credential {}", caller.credential).into(),
    }
}

/// Returns the name under which all callers of a tenant hold capacity.
pub fn holder_for(tenant: &str) -> Arc<str> {
    format!("tenant {tenant}").into()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn whoever_holds_little_finds_capacity_beside_a_greedy_caller() {
        let budget = FairShare::new(64);
        let [greedy, modest] = ["greedy", "modest"].map(Arc::<str>::from);
        let taken: Vec<Permit> = std::iter::from_fn(|| budget.take(&greedy, 1)).collect();
        assert_eq!(taken.len(), 32);
        let own: Vec<Permit> = std::iter::from_fn(|| budget.take(&modest, 1)).collect();
        assert_eq!(own.len(), 16);
        assert!(budget.wait(&greedy, 1).now_or_never().is_none());
        drop((taken, own));
        assert_eq!(budget.held.lock().by_holder.len(), 0);
        let mut all = budget.take(&greedy, 20).expect("it is empty");
        all.merge(budget.take(&greedy, 20).expect("less than is free"));
        assert!(budget.take(&greedy, 1).is_none() && budget.take(&modest, 25).is_none());
        drop(all);
        assert!(budget.wait(&modest, 99).now_or_never().is_some(), "what is too large gets everything");
    }

    #[test]
    fn callers_of_a_tenant_hold_together() {
        let address = Some(IpAddr::from([10, 0, 0, 7]));
        let of = |credential: &str, tenant: Option<&str>| {
            let caller = Caller { tenant: tenant.map(str::to_owned), ..Caller::root(credential) };
            holder_of(&caller, address)
        };
        assert_eq!(of("a1", Some("bank")), of("b2", Some("bank")));
        assert_ne!(of("a1", None), of("b2", None));
        assert_eq!(&*holder_of(&Caller::public(), address), "address 10.0.0.7");
    }
}
