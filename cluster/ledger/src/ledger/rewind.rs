//! Sets log time back after incorrect clocks have moved it into the future.
//!
//! This happens only during a restore, while no node is running. Every event with a timestamp in
//! the future is treated as having happened at the corrected time. Holds keep their expiry times,
//! so rewinding never unblocks an agent. Audit bodies that have expired stay expired, so rewinding
//! never makes them readable again.

use super::Ledger;
use crate::command::LeaseKey;
use crate::dedup::Dedup;
use crate::quota::bucket::Bucket;

impl Ledger {
    /// Sets log time back to `now_ns`. Does nothing if log time is not later than `now_ns`.
    ///
    /// The caller must call [`Ledger::open_era`] next, which ends all reservations and approvals
    /// and clears the deduplication tables.
    pub fn rewind(&mut self, now_ns: u64) {
        if self.now_ns <= now_ns {
            return;
        }
        self.retention.rewind(self.tenants.keys().copied(), self.now_ns, now_ns);
        for agent in self.agents.values_mut().filter(|agent| agent.last_ns.max(agent.overall_risk.at_ns) > now_ns) {
            // Reset the behaviour profile and the quarantine counters, because both count events in
            // time windows.
            agent.behaviour = Default::default();
            agent.quarantine_counters = Default::default();
            agent.first_ns = agent.first_ns.min(now_ns);
            agent.last_ns = agent.last_ns.min(now_ns);
            agent.risk.rewind(now_ns);
            agent.overall_risk.rewind(now_ns);
        }
        for bucket in self.quota.buckets.values_mut() {
            match bucket {
                Bucket::Rate { at_ns, .. } | Bucket::Budget { at_ns, .. } => *at_ns = now_ns.min(*at_ns),
                Bucket::Rolling(cells) => cells.rewind(now_ns),
                Bucket::Lifetime { .. } | Bucket::Concurrency { .. } => {}
            }
        }
        self.discard_future_leases(now_ns);
        let reservation_keys: Vec<_> = self.reservations.iter().map(|(key, _)| *key).collect();
        for key in reservation_keys {
            let Some(mut reservation) = self.reservations.take(&key) else { continue };
            reservation.at_ns = reservation.at_ns.min(now_ns);
            reservation.until_ns = reservation.until_ns.min(now_ns);
            self.reservations.insert(key, reservation);
        }
        self.approvals.rewind(now_ns);
        self.sessions.rewind(now_ns);
        self.offenders.rewind(now_ns);
        for at_ns in &mut self.ownership.arrivals_ns {
            *at_ns = now_ns.min(*at_ns);
        }
        self.rewind_released(now_ns);
        self.now_ns = now_ns;
        self.rebuild_timers();
    }

    /// Rewinds the state of hash slots that this partition had started to hand to another
    /// partition. The restore later merges that state back into this partition.
    fn rewind_released(&mut self, now_ns: u64) {
        let Some(released) = &mut self.ownership.released else { return };
        let Ok(mut part) = Self::from_bytes(&released.frozen_state) else { return };
        part.rewind(now_ns);
        // Reset the deduplication tables. Each table refuses requests that were issued before a
        // cutoff time. The incorrect clock may have moved that cutoff into the future, which would
        // make the table refuse every request.
        for dedup in [&mut part.dedup, &mut part.hold_dedup] {
            *dedup = Dedup::new(dedup.bounds);
        }
        if let Ok(frozen_state) = part.to_bytes() {
            released.frozen_state = frozen_state;
        }
    }

    /// Discards the leases for budget windows that have not started yet, and all leases on
    /// refilling limits.
    fn discard_future_leases(&mut self, now_ns: u64) {
        let is_invalid = |lease: &LeaseKey| self.non_refilling_meter(lease).is_none() || lease.window_ns > now_ns;
        let shares: Vec<_> = self.quota.leases.shares.keys().copied().filter(is_invalid).collect();
        // The frozen state of a handoff has accounts but no limits, so the account must show its limit's kind.
        let mut accounts = Vec::new();
        for ((lease, child), account) in self.quota.leases.accounts.iter() {
            let is_refilling = account.lifetime_start_ns == 0;
            if is_refilling || lease.window_ns > now_ns {
                accounts.push((*lease, *child));
            }
        }
        let leases = &mut self.quota.leases;
        for lease in &shares {
            leases.shares.remove(lease);
        }
        for key in &accounts {
            leases.accounts.remove(key);
        }
        leases.discarded_lifetime_ns = leases.discarded_lifetime_ns.min(now_ns);
        leases.merged_lifetime_ns = leases.merged_lifetime_ns.min(now_ns);
    }
}
