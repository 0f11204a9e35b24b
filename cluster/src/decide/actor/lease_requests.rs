//! Tracks a leader's requests for shares of limits, so that many actions wait for one answer.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use nethical_ledger::command::{LeaseDemandV1, LeaseKey};
use nethical_ledger::share::FairMap;
use nethical_protocol::error::Problem;
use nethical_protocol::limits::LEASE_PREFETCHES_MAX;

/// Pause before asking again after all partitions reported that nothing is left. Otherwise each
/// request at an exhausted limit would make all partitions write empty returns.
const DRAINED: Duration = Duration::from_millis(500);

/// Maximum number of leases remembered as exhausted.
const DRAINED_MAX: usize = 4_096;

/// Answer of the lease's parent group, already recorded in this group's own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseOutcome {
    Granted,
    Refused,
}

type Fetched = Option<Result<LeaseOutcome, Problem>>;

/// A request that has not been sent yet. All actions that need the lease join it and receive its
/// answer.
pub(crate) struct PendingLeaseRequest {
    pub(crate) request: LeaseDemandV1,
    pub(crate) result_sender: watch::Sender<Fetched>,
    /// True if no action waits for it. Its purpose is only to report usage and need early.
    pub(crate) is_ahead: bool,
}

/// A request under way, and the one after it.
#[derive(Default)]
struct InFlight {
    is_renewal: bool,
    next: Option<PendingLeaseRequest>,
}

/// A leader's requests for leases, one at a time for each lease. A parent also remembers the leases
/// that were exhausted a moment ago.
#[derive(Default)]
pub struct Fetches {
    /// Leases with a request under way, each with its next request. An action that comes too late
    /// for the current request joins the next one: the current one did not include its need, and
    /// its result belongs to those who joined it.
    in_flight: Mutex<FairMap<(LeaseKey, bool), InFlight>>,
    drained: Mutex<BTreeMap<(LeaseKey, bool), Duration>>,
}

/// Requests for critical actions are separate, because their reserve is not available to others.
pub(crate) fn place_of(request: &LeaseDemandV1) -> (LeaseKey, bool) {
    (request.lease, request.is_critical)
}

impl Fetches {
    /// Joins the next request for a lease. Returns true if none was under way; the caller must then
    /// send it.
    pub(crate) fn join(&self, request: &LeaseDemandV1) -> (watch::Receiver<Fetched>, bool) {
        let mut in_flight = self.in_flight.lock();
        let is_first = !in_flight.contains_key(&place_of(request));
        let next = &mut in_flight.get_or_insert(place_of(request), InFlight::default()).next;
        if let Some(pending) = next {
            if std::mem::take(&mut pending.is_ahead) {
                pending.request = *request
            } else {
                pending.request.join(request)
            }
            return (pending.result_sender.subscribe(), is_first);
        }
        let (result_sender, receiver) = watch::channel(None);
        *next = Some(PendingLeaseRequest { request: *request, result_sender, is_ahead: false });
        (receiver, is_first)
    }

    /// Requests a lease in advance, without waiting. Returns true if the caller must send it, like
    /// [`Fetches::join`]. Drops the request if its tenant has too many under way.
    pub(crate) fn request_prefetch(&self, request: LeaseDemandV1) -> bool {
        let mut in_flight = self.in_flight.lock();
        let is_first = !in_flight.contains_key(&place_of(&request));
        if is_first && !in_flight.tenants().admits(request.lease.tenant, LEASE_PREFETCHES_MAX) {
            return false;
        }
        let next = &mut in_flight.get_or_insert(place_of(&request), InFlight::default()).next;
        next.get_or_insert_with(|| PendingLeaseRequest {
            request,
            result_sender: watch::channel(None).0,
            is_ahead: true,
        });
        is_first
    }

    /// Next request to send. If there is none, the lease counts as not under way.
    pub(crate) fn next(&self, lease_key: &(LeaseKey, bool)) -> Option<PendingLeaseRequest> {
        let mut in_flight = self.in_flight.lock();
        let current = in_flight.get_mut(lease_key)?;
        let next = current.next.take();
        current.is_renewal = next.as_ref().is_some_and(|next| next.request.is_renewal);
        if next.is_none() {
            in_flight.remove(lease_key);
        }
        next
    }

    /// True if a renewal is under way, whose grant may not be in this group's log yet.
    pub(crate) fn is_renewing(&self, lease: &LeaseKey) -> bool {
        self.in_flight.lock().get(&(*lease, false)).is_some_and(|current| current.is_renewal)
    }

    pub(crate) fn is_drained(&self, request: &LeaseDemandV1, now: Duration) -> bool {
        self.drained.lock().get(&place_of(request)).is_some_and(|at| now.saturating_sub(*at) < DRAINED)
    }

    pub(crate) fn record_drained(&self, request: &LeaseDemandV1, now: Duration) {
        let mut drained = self.drained.lock();
        drained.retain(|_, at| now.saturating_sub(*at) < DRAINED);
        if drained.len() < DRAINED_MAX {
            drained.insert(place_of(request), now);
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
    fn a_tenant_with_many_keys_leaves_renewals_to_others() {
        let fetches = Fetches::default();
        assert_eq!(
            (0..1_000).filter(|key| fetches.request_prefetch(renewal(1, *key))).count(),
            LEASE_PREFETCHES_MAX / 2
        );
        assert!(fetches.request_prefetch(renewal(2, 0)));
        assert!(fetches.join(&renewal(1, 1_000)).1, "an action that waits is never dropped");
    }

    #[test]
    fn a_lease_is_being_renewed_until_its_request_is_done() {
        let fetches = Fetches::default();
        let request = renewal(1, 0);
        assert!(fetches.request_prefetch(request) && fetches.next(&place_of(&request)).is_some());
        assert!(fetches.is_renewing(&request.lease));
        assert!(fetches.next(&place_of(&request)).is_none() && !fetches.is_renewing(&request.lease));
    }
}
