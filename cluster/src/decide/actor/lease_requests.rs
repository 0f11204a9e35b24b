//! Tracks a leader's requests for leases, and coalesces them so that many actions can wait for one
//! response.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use nethical_ledger::command::{LeaseDemandV1, LeaseKey};
use nethical_ledger::share::FairMap;
use nethical_protocol::error::Problem;
use nethical_protocol::limits::LEASE_PREFETCHES_MAX;

/// How long the parent partition remembers that a recall found too few units. Without this cache, every
/// further request would ask the partitions again, and each of them would write a Raft entry to respond.
const SHORTAGE_TTL: Duration = Duration::from_millis(500);

/// Maximum number of leases with a cached shortage.
const SHORTAGES_MAX: usize = 4_096;

/// The result of a recall that found too few units for a request.
#[derive(Clone, Copy)]
struct Shortage {
    at: Duration,
    /// The unspent units of the limit in all partitions, except those granted to waiting actions.
    unspent_units: u64,
}

/// The parent partition's response to a lease request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseOutcome {
    Granted,
    Refused,
}

/// How far the parent's response has got in this partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseStage {
    /// It is queued, so the tenant's later commands are applied after it, if it is applied at all.
    Proposed,
    /// It has been applied, or the request has failed.
    Committed,
}

/// The lease requests that have been made for an action so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LeaseAttempt {
    /// No lease has been requested.
    #[default]
    None,
    /// Leases were requested before the action was proposed, so the ledger has not seen it.
    BeforeProposal,
    /// The ledger has returned the action because its leases were too small.
    AfterShortfall,
}

type LeaseResult = Option<(LeaseStage, Result<LeaseOutcome, Problem>)>;

/// A lease request that has not been sent yet. Every action that needs the lease joins this request
/// and receives its response.
#[derive(Clone)]
pub(crate) struct PendingLeaseRequest {
    pub(crate) demand: LeaseDemandV1,
    pub(crate) result_sender: watch::Sender<LeaseResult>,
    /// Whether this request is a prefetch, which means that no action is waiting for it. A prefetch
    /// only reports usage and demand in advance.
    pub(crate) is_prefetch: bool,
}

/// State of a lease that has a request in flight, including the request to send next.
#[derive(Clone, Default)]
struct InFlight {
    is_renewal: bool,
    next: Option<PendingLeaseRequest>,
}

/// A leader's lease requests. At most one request per lease is in flight at a time. On a parent
/// partition, this also caches which leases recently had too few units.
#[derive(Default)]
pub struct LeaseRequests {
    /// Leases that have a request in flight, each with its next request. An action that arrives
    /// after a request was sent joins the next request. It cannot join the request in flight, which
    /// asks only for the capacity that earlier actions need.
    in_flight: Mutex<FairMap<(LeaseKey, bool), InFlight>>,
    shortages: Mutex<BTreeMap<(LeaseKey, bool), Shortage>>,
}

/// Returns the key under which lease requests are coalesced. Requests for critical actions are kept
/// separate, because the capacity reserved for them is not available to other actions.
pub(crate) fn coalescing_key(demand: &LeaseDemandV1) -> (LeaseKey, bool) {
    (demand.lease, demand.is_critical)
}

impl LeaseRequests {
    /// Adds a demand to the next request for its lease. Returns a receiver for the response and a
    /// flag. The flag is `true` if no request was in flight, in which case the caller must send the
    /// request.
    pub(crate) fn join(&self, demand: &LeaseDemandV1) -> (watch::Receiver<LeaseResult>, bool) {
        let mut in_flight = self.in_flight.lock();
        let is_first = !in_flight.contains_key(&coalescing_key(demand));
        let next = &mut in_flight.get_or_insert(coalescing_key(demand), InFlight::default()).next;
        if let Some(pending) = next {
            // No action waits for a prefetch, so the first real demand replaces it.
            if std::mem::take(&mut pending.is_prefetch) {
                pending.demand = *demand
            } else {
                pending.demand.merge(demand)
            }
            return (pending.result_sender.subscribe(), is_first);
        }
        let (result_sender, receiver) = watch::channel(None);
        *next = Some(PendingLeaseRequest { demand: *demand, result_sender, is_prefetch: false });
        (receiver, is_first)
    }

    /// Queues a lease request in advance, without waiting for the response. As with
    /// [`LeaseRequests::join`], returns `true` if the caller must send the request. The request is
    /// dropped if the tenant already has too many requests in flight.
    pub(crate) fn request_prefetch(&self, demand: LeaseDemandV1) -> bool {
        let mut in_flight = self.in_flight.lock();
        let is_first = !in_flight.contains_key(&coalescing_key(&demand));
        if is_first && !in_flight.tenants().admits(demand.lease.tenant, LEASE_PREFETCHES_MAX) {
            return false;
        }
        let next = &mut in_flight.get_or_insert(coalescing_key(&demand), InFlight::default()).next;
        next.get_or_insert_with(|| PendingLeaseRequest {
            demand,
            result_sender: watch::channel(None).0,
            is_prefetch: true,
        });
        is_first
    }

    /// Takes the next request to send for a lease. If there is none, the lease is no longer marked
    /// as in flight.
    pub(crate) fn take_next(&self, lease_key: &(LeaseKey, bool)) -> Option<PendingLeaseRequest> {
        let mut in_flight = self.in_flight.lock();
        let current = in_flight.get_mut(lease_key)?;
        let next = current.next.take();
        current.is_renewal = next.as_ref().is_some_and(|next| next.demand.is_renewal);
        if next.is_none() {
            in_flight.remove(lease_key);
        }
        next
    }

    /// Returns `true` if a renewal of the lease is in flight. The parent partition may already have
    /// granted the renewal, even if this partition's log does not record that yet.
    pub(crate) fn is_renewing(&self, lease: &LeaseKey) -> bool {
        self.in_flight.lock().get(&(*lease, false)).is_some_and(|current| current.is_renewal)
    }

    /// Returns the units that the requesting child could get, if a recent recall has shown that they are
    /// too few for `demand`. Returns `None` if another recall could help.
    pub(crate) fn cached_shortage(&self, demand: &LeaseDemandV1, now: Duration) -> Option<u64> {
        let shortage = *self.shortages.lock().get(&coalescing_key(demand))?;
        let available_units = shortage.unspent_units.saturating_sub(demand.counters.balance());
        if now.saturating_sub(shortage.at) >= SHORTAGE_TTL || demand.needed_units <= available_units {
            return None;
        }
        Some(available_units)
    }

    /// Records that the parent had only `free_units` left for `demand` after recalling the other children's units.
    pub(crate) fn record_shortage(&self, demand: &LeaseDemandV1, free_units: u64, now: Duration) {
        let mut shortages = self.shortages.lock();
        shortages.retain(|_, shortage| now.saturating_sub(shortage.at) < SHORTAGE_TTL);
        if shortages.len() < SHORTAGES_MAX {
            let unspent_units = free_units.saturating_add(demand.counters.balance());
            shortages.insert(coalescing_key(demand), Shortage { at: now, unspent_units });
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::KeyedId;

    use super::*;

    fn renewal(tenant: u8, window_ns: u64) -> LeaseDemandV1 {
        let lease = LeaseKey { tenant: KeyedId([tenant; 16]), window_ns, ..LeaseKey::default() };
        LeaseDemandV1 { lease, is_renewal: true, ..LeaseDemandV1::default() }
    }

    #[test]
    fn a_tenant_with_many_keys_does_not_block_other_tenants_renewals() {
        let requests = LeaseRequests::default();
        assert_eq!(
            (0..1_000).filter(|key| requests.request_prefetch(renewal(1, *key))).count(),
            LEASE_PREFETCHES_MAX / 2
        );
        assert!(requests.request_prefetch(renewal(2, 0)));
        assert!(requests.join(&renewal(1, 1_000)).1, "an action that waits is never dropped");
    }

    #[test]
    fn a_lease_is_being_renewed_until_its_request_is_done() {
        let requests = LeaseRequests::default();
        let demand = renewal(1, 0);
        assert!(requests.request_prefetch(demand) && requests.take_next(&coalescing_key(&demand)).is_some());
        assert!(requests.is_renewing(&demand.lease));
        assert!(requests.take_next(&coalescing_key(&demand)).is_none() && !requests.is_renewing(&demand.lease));
    }
}
