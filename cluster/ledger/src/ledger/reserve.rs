//! Reservations. A decision can set aside an action's cost until the client *settles* the
//! reservation or the reservation expires. The client settles it with either a commit or a release.
//!
//! - A commit replaces the reserved units with the actual usage. If the client reports no usage for
//!   one of the reserved costs, that cost is charged in full. Usage up to the reserved amount
//!   counts at the time of the decision. Any excess counts at the time of the settlement.
//! - A release or an expiry refunds the reserved units. A refund never leaves more quota than there
//!   would have been without the reservation (see [`crate::quota::bucket::Meter::refunded`]).
//! - If a reservation is for money or for a model call, its expiry charges an estimate instead of
//!   refunding it. The reservation is then *overdue* for an hour, during which a late settlement
//!   replaces that charge.
//! - When a reservation ends, a record of how it ended is stored in the request deduplication
//!   table. Repeating the same settlement yields a duplicate, and a different settlement yields a
//!   conflict. Both outcomes refer to the audit leaf that recorded the end, even if the reservation
//!   expired. Once the record has left the table, the reservation is reported as unknown.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{LIMITS_MATCHING_MAX, RESERVATION_OVERDUE_S};

use super::expire::Timer;
use super::{ExpiredItem, ExpiredKindV1, Ledger};
use crate::command::{CostBasisV1, DecideV1, SettleV1};
use crate::outcome::{LeasePrefetchV1, OutcomeV1, ReservationEndV1, SettledV1};
use crate::quota::judgement::Hold;
use crate::quota::reservation::{EXPIRED, Reservation, ReservationKey};

const SECOND_NS: u64 = 1_000_000_000;

impl Ledger {
    /// Returns the number of live reservations.
    pub fn reservation_count(&self) -> usize {
        self.reservations.len()
    }

    /// Returns the reservation with this key if it can still be settled.
    pub fn reservation(&self, key: &ReservationKey) -> Option<&Reservation> {
        self.reservations.get(key)
    }

    /// Returns a background request for each lease of `holds` that is overdrawn. Until the parent
    /// partition has granted the overdrawn units, it could grant them to another partition.
    pub fn overdrawn(&self, holds: &[Hold]) -> Vec<LeasePrefetchV1> {
        let lease_of = |hold: &Hold| self.limit(hold.key.limit)?.lease_at(hold.key, self.now_ns);
        let leases = holds.iter().filter_map(lease_of).filter(|lease| self.share(lease).debt(self.now_ns) > 0);
        leases.map(|lease| LeasePrefetchV1 { lease, is_critical: false }).collect()
    }

    /// Returns `true` if there is room for another reservation, and `holds`
    /// does not involve too many counters.
    pub(super) fn may_reserve(&self, decide: &DecideV1, holds: &[Hold]) -> bool {
        self.reservations.has_capacity(&decide.actor) && holds.len() <= LIMITS_MATCHING_MAX && decide.reserve_ttl_s > 0
    }

    /// Stores the reservation of an allowed action. Its key contains the index of the audit leaf
    /// that the decision is about to receive.
    pub(super) fn reserve(&mut self, decide: &DecideV1, holds: Vec<Hold>) {
        let key = ReservationKey { slot: decide.actor.slot, leaf_index: self.next_leaf };
        let until_ns = self.now_ns.saturating_add(u64::from(decide.reserve_ttl_s).saturating_mul(SECOND_NS));
        let costs = decide.costs.iter().filter(|cost| cost.is_reserved).copied().collect();
        let agent = decide.actor;
        let requester = decide.requester().id;
        let named_user = decide.named_user;
        let at_ns = self.now_ns;
        let billing = decide.billing.clone();
        self.arm(until_ns, Timer::Reservation(key));
        self.reservations.insert(
            key,
            Reservation { agent, requester, named_user, at_ns, until_ns, costs, holds, billing, is_overdue: false },
        );
    }

    pub(super) fn settle_reservation(&mut self, settle: &SettleV1) -> OutcomeV1 {
        let key = ReservationKey { slot: settle.slot, leaf_index: settle.decision };
        let request = key.request(settle.content, self.now_ms());
        let Some(reservation) = self.reservations.take(&key) else {
            let ended = self.dedup.answer(settle.tenant, &request, self.now_ms());
            return ended.unwrap_or(OutcomeV1::NoReservation);
        };
        self.disarm(reservation.until_ns, Timer::Reservation(key));
        let end = match (reservation.is_overdue, settle.is_release) {
            (true, _) => ReservationEndV1::Late,
            (false, true) => ReservationEndV1::Released,
            (false, false) => ReservationEndV1::Committed,
        };
        self.dedup.remember(reservation.agent.tenant, &request, self.now_ms(), None, self.next_leaf);
        OutcomeV1::Settled(self.end(key, &reservation, end, settle))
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
        let is_charged = reservation.billing.charges_expiry;
        let release = SettleV1::release(key.slot, tenant, key.leaf_index, EXPIRED);
        let unreported = if is_charged {
            let basis = CostBasisV1 { source: reservation.billing.source, is_estimated: true };
            SettleV1 { is_release: false, used: reservation.billing.unreported.clone(), basis, ..release }
        } else {
            release
        };
        let settled = self.end(key, &reservation, ReservationEndV1::Expired, &unreported);
        self.lapsed.push(ExpiredItem { leaf_index, what: ExpiredKindV1::Reservation(settled) });
        if is_charged && self.reservations.may_keep_overdue(tenant) {
            let until_ns = self.now_ns.saturating_add(RESERVATION_OVERDUE_S * SECOND_NS);
            reservation.holds.retain(|hold| self.quota.reserves_units(hold, self.now_ns));
            // A late settlement corrects the amounts that were just charged.
            reservation.holds.iter_mut().for_each(|hold| hold.amount = unreported.used(hold.unit, hold.amount));
            reservation.costs.iter_mut().for_each(|cost| cost.amount = unreported.used(cost.unit, cost.amount));
            self.arm(until_ns, Timer::Reservation(key));
            self.reservations.insert(key, Reservation { until_ns, is_overdue: true, ..reservation });
        } else {
            self.dedup.remember(tenant, &key.request(EXPIRED, self.now_ms()), self.now_ms(), None, leaf_index);
        }
    }

    fn end(&mut self, key: ReservationKey, ended: &Reservation, end: ReservationEndV1, settle: &SettleV1) -> SettledV1 {
        let now_ns = self.now_ns;
        let hold_of = |hold: &Hold| {
            self.quota.settle_reserved_units(hold, settle.used(hold.unit, hold.amount), ended.at_ns, now_ns)
        };
        let quota = ended.holds.iter().filter_map(hold_of).collect();
        let mut costs: Vec<(KeyedId, u64, u64)> =
            ended.costs.iter().map(|cost| (cost.unit, cost.amount, settle.used(cost.unit, cost.amount))).collect();
        if let Some((unit, amount)) = settle.unreserved {
            costs.insert(costs.partition_point(|(other, ..)| *other < unit), (unit, 0, amount));
        }
        SettledV1 {
            end,
            decision: key.leaf_index,
            slot: key.slot,
            tenant: ended.agent.tenant,
            agent: ended.agent.agent,
            named_user: ended.named_user,
            content: settle.content,
            costs,
            basis: settle.basis,
            quota,
        }
    }
}
