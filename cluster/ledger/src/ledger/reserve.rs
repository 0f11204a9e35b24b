//! Reservations. A decision can set aside an action's cost until the client settles the reservation
//! or the reservation expires. The client settles it with either a commit or a release.
//!
//! - A commit replaces the reserved units with the actual usage. If the client reports no usage for
//!   one of the reserved costs, that cost is charged in full. Usage up to the reserved amount
//!   counts at the time of the decision. Any excess counts at the time of the settlement.
//! - A release refunds the reserved units. A refund never leaves more quota than there would have
//!   been without the reservation (see [`crate::quota::bucket::Meter::refunded`]).
//! - An expiry charges an estimate, because the action has probably run. The reservation is then
//!   *overdue* for an hour, during which a late settlement replaces that charge. The reserved
//!   amounts do not change, so a late settlement charges the same total as a timely one. Any amount
//!   above the charge on expiry counts at the time of the settlement.
//! - When a reservation ends, a record of how it ended is stored in the request deduplication
//!   table. Repeating the same settlement yields a duplicate, and a different settlement yields a
//!   conflict. Both outcomes refer to the audit leaf that recorded the end, even if the reservation
//!   expired. Once the record has left the table, the reservation is reported as unknown.

use nethical_protocol::ids::{KeyedId, Slot};
use nethical_protocol::limits::{LIMITS_MATCHING_MAX, RESERVATION_GRACE_S};

use super::expire::Timer;
use super::{ExpiredItem, ExpiredKindV1, Ledger};
use crate::command::{CostBasisV1, DecideV1, SettleV1};
use crate::outcome::{LeasePrefetchV1, OutcomeV1, ReservationOutcomeV1, SettledV1};
use crate::quota::check::ReservedUnits;
use crate::quota::reservation::{EXPIRED_MAC, Reservation, ReservationKey};

const SECOND_NS: u64 = 1_000_000_000;

impl Ledger {
    /// Returns the number of reservations, including overdue ones.
    pub fn reservation_count(&self) -> usize {
        self.reservations.len()
    }

    /// Returns the reservation with this key if it can still be settled.
    pub fn reservation(&self, key: &ReservationKey) -> Option<&Reservation> {
        self.reservations.get(key)
    }

    /// Returns a background request for each lease of `reserved_units` that is overdrawn. Until the
    /// parent partition has granted the overdrawn units, it could grant them to another partition.
    pub fn overdrawn_leases(&self, reserved_units: &[ReservedUnits]) -> Vec<LeasePrefetchV1> {
        let lease_of = |reserved: &ReservedUnits| self.limit(reserved.key.limit)?.lease_at(reserved.key, self.now_ns);
        let leases =
            reserved_units.iter().filter_map(lease_of).filter(|lease| self.lease_share(lease).debt(self.now_ns) > 0);
        leases.map(|lease| LeasePrefetchV1 { lease, is_critical: false }).collect()
    }

    /// Returns `true` if there is room for another reservation, and `reserved_units`
    /// does not involve too many counters.
    pub(super) fn may_reserve(&self, decide: &DecideV1, reserved_units: &[ReservedUnits]) -> bool {
        self.reservations.has_capacity(&decide.actor)
            && reserved_units.len() <= LIMITS_MATCHING_MAX
            && decide.reserve_ttl_s > 0
    }

    /// Stores the reservation of an allowed action. Its key contains the index of the audit leaf
    /// that the decision is about to receive.
    pub(super) fn reserve(&mut self, decide: &DecideV1, reserved_units: Vec<ReservedUnits>) {
        let key = ReservationKey { slot: decide.actor.slot, leaf_index: self.next_leaf };
        let until_ns = self.now_ns.saturating_add(u64::from(decide.reserve_ttl_s).saturating_mul(SECOND_NS));
        let costs = decide.costs.iter().filter(|cost| cost.is_reserved).copied().collect();
        let reservation = Reservation {
            agent: decide.actor,
            requester: decide.requester().id,
            named_user: decide.named_user,
            at_ns: self.now_ns,
            until_ns,
            costs,
            reserved_units,
            billing: decide.billing.clone(),
            is_overdue: false,
        };
        self.set_timer(until_ns, Timer::Reservation(key));
        self.reservations.insert(key, reservation);
    }

    /// Commits or releases a reservation. If it has already ended, the deduplication table
    /// determines whether this settlement is a duplicate or a conflict.
    pub(super) fn settle_reservation(&mut self, settle: &SettleV1) -> OutcomeV1 {
        let key = ReservationKey { slot: settle.slot, leaf_index: settle.decision };
        let request = key.dedup_key(settle.content, self.now_ms());
        let Some(reservation) = self.reservations.take(&key) else {
            let dedup_outcome = self.dedup.check(settle.tenant, &request, self.now_ms());
            return dedup_outcome.unwrap_or(OutcomeV1::NoReservation);
        };
        self.cancel_timer(reservation.until_ns, Timer::Reservation(key));
        let outcome = match (reservation.is_overdue, settle.is_release) {
            (true, _) => ReservationOutcomeV1::Late,
            (false, true) => ReservationOutcomeV1::Released,
            (false, false) => ReservationOutcomeV1::Committed,
        };
        self.dedup.record(reservation.agent.tenant, &request, self.now_ms(), None, self.next_leaf);
        OutcomeV1::Settled(self.close_reservation(key, &reservation, outcome, settle))
    }

    /// Expires a reservation that was not settled in time. When a command advances log time past
    /// the expiry, this runs before the command itself. The expiry adds an audit leaf. An overdue
    /// reservation expires a second time when the period for late settlement ends, and that adds no
    /// leaf.
    pub(super) fn expire_reservation(&mut self, key: ReservationKey) {
        let Some(mut reservation) = self.reservations.take(&key).filter(|taken| !taken.is_overdue) else { return };
        let leaf_index = self.next_leaf;
        self.next_leaf += 1;
        let tenant = reservation.agent.tenant;

        let settlement = SettleV1 {
            slot: key.slot,
            tenant,
            decision: key.leaf_index,
            content: EXPIRED_MAC,
            is_release: false,
            used: reservation.billing.expiry_charges().to_vec(),
            unreserved_cost: None,
            basis: CostBasisV1 { source: reservation.billing.source, is_estimated: true },
        };
        let settled = self.close_reservation(key, &reservation, ReservationOutcomeV1::Expired, &settlement);
        self.expired_items.push(ExpiredItem { leaf_index, kind: ExpiredKindV1::Reservation(settled) });

        // Keep the reservation for a late settlement if there is room. Otherwise, record in the
        // deduplication table that it has expired.
        if self.reservations.may_keep_overdue(tenant) {
            let until_ns = self.now_ns.saturating_add(RESERVATION_GRACE_S * SECOND_NS);
            reservation.reserved_units.retain(|reserved| self.quota.reserves_units(reserved, self.now_ns));
            self.set_timer(until_ns, Timer::Reservation(key));
            self.reservations.insert(key, Reservation { until_ns, is_overdue: true, ..reservation });
        } else {
            self.dedup.record(tenant, &key.dedup_key(EXPIRED_MAC, self.now_ms()), self.now_ms(), None, leaf_index);
        }
    }

    /// Ends the period for late settlement early in `slots`, which must be sorted. A settlement
    /// cannot correct counters that have moved to another partition.
    pub(super) fn discard_overdue_reservations(&mut self, slots: &[Slot]) {
        let mut discarded = Vec::new();
        for (key, reservation) in self.reservations.iter() {
            if reservation.is_overdue && slots.binary_search(&key.slot).is_ok() {
                discarded.push((*key, reservation.until_ns));
            }
        }
        for (key, until_ns) in discarded {
            self.reservations.take(&key);
            self.cancel_timer(until_ns, Timer::Reservation(key));
        }
    }

    /// Replaces the reservation's charge in every limit with the usage in `settle`, and returns the
    /// result for the audit record. The caller has already removed the reservation from the table.
    fn close_reservation(
        &mut self,
        key: ReservationKey,
        reservation: &Reservation,
        outcome: ReservationOutcomeV1,
        settle: &SettleV1,
    ) -> SettledV1 {
        let now_ns = self.now_ns;
        let mut quota = Vec::new();
        for reserved in &reservation.reserved_units {
            let charged = reservation.charged(reserved.unit, reserved.amount);
            let used = settle.used(reserved.unit, reserved.amount);
            if let Some(settled) = self.quota.settle_reserved_units(reserved, charged, used, reservation.at_ns, now_ns)
            {
                quota.push(settled);
            }
        }

        // Each cost is `(unit, charged so far, used)`, and the list is sorted by unit.
        let mut costs: Vec<(KeyedId, u64, u64)> = reservation
            .costs
            .iter()
            .map(|cost| (cost.unit, reservation.charged(cost.unit, cost.amount), settle.used(cost.unit, cost.amount)))
            .collect();
        if let Some((unit, amount)) = settle.unreserved_cost {
            costs.insert(costs.partition_point(|(other, ..)| *other < unit), (unit, 0, amount));
        }
        SettledV1 {
            outcome,
            decision: key.leaf_index,
            slot: key.slot,
            tenant: reservation.agent.tenant,
            agent: reservation.agent.agent,
            named_user: reservation.named_user,
            content: settle.content,
            costs,
            basis: settle.basis,
            quota,
        }
    }
}
