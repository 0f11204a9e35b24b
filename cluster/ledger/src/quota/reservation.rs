//! Live reservations. A reservation is the units that an allowed action sets aside in the counters
//! of its limits until its actual usage is known.
//!
//! A reservation is identified by the audit leaf index of its decision. It ends when it is settled
//! or expires, which happens at the same log position on every replica. Ended reservations are
//! stored in the same deduplication table as requests (`dedup`), so a repeated settlement receives
//! the record of the first one. Each ended reservation occupies one of the tenant's entries in that
//! table.
//!
//! The number of reservations is bounded per agent, and each tenant has a fair share of the
//! partition's capacity ([`crate::share`]). This module only tracks reservations; the `quota`
//! module updates the counters.

use std::collections::BTreeMap;

use nethical_protocol::ids::{KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::RESERVATIONS_PER_USER_MAX;
use nethical_protocol::sha256::Sha256;
use nethical_protocol::tables::Table;

use crate::agent::AgentKey;
use crate::command::{BillingV1, CostV1, RequestKey, Requester};
use crate::quota::check::ReservedUnits;
use crate::share::{Counts, FairMap, TenantOwned, TenantShares};

/// Reserved units, by limit number, counter key and the counter's agent. Two agents can use the same session id.
pub type ReservedByCounter = BTreeMap<(LimitNumber, KeyedId, KeyedId), u64>;

/// A placeholder MAC for expired reservations. The deduplication table normally stores the MAC of
/// the settlement, but an expired reservation has no settlement. The probability that a real MAC
/// equals this value is 1 in 2^64.
pub const EXPIRED_MAC: [u8; 8] = *b"expired.";

/// The key of a reservation. The hash slot comes first, so that the reservations of a slot form one
/// contiguous range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReservationKey {
    /// The hash slot of the agent that made the reservation.
    pub slot: Slot,
    /// The audit leaf index of the decision that made the reservation.
    pub leaf_index: u64,
}

impl ReservationKey {
    /// Returns the key under which the deduplication table records how this reservation ended. The
    /// id in the key cannot collide with the id of a client request.
    pub fn dedup_key(&self, content: [u8; 8], now_ms: u64) -> RequestKey {
        let digest = Sha256::new_with_prefix(b"nethical reservation 1").chain_update(self.leaf_index.to_le_bytes());
        let mut id = KeyedId::NONE;
        id.0.copy_from_slice(&digest.finalize()[..16]);
        RequestKey { id, content, issued_at_ms: now_ms, client_chosen: false }
    }
}

/// A live reservation.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Reservation {
    /// The agent that made the reservation.
    pub agent: AgentKey,
    /// The user or session that the reservation counts against ([`Requester::id`]).
    pub requester: KeyedId,
    /// Keyed id of the user, verified or not, for the audit record.
    pub named_user: KeyedId,
    /// Log time of the decision, in nanoseconds.
    pub at_ns: u64,
    /// Log time at which the reservation expires, in nanoseconds (exclusive).
    pub until_ns: u64,
    /// The reserved cost in each unit of measure.
    pub costs: Vec<CostV1>,
    /// The units set aside in each limit.
    pub reserved_units: Vec<ReservedUnits>,
    /// How the reservation is charged.
    pub billing: BillingV1,
    /// Whether the reservation has expired and was charged. An overdue reservation is kept
    /// only so that it can still be settled late.
    pub is_overdue: bool,
}

impl Reservation {
    /// Returns the amount of `unit` that is charged so far, given that `reserved` was reserved. A
    /// settlement replaces this amount.
    pub(crate) fn charged(&self, unit: KeyedId, reserved: u64) -> u64 {
        if !self.is_overdue {
            return reserved;
        }
        let listed = self.billing.expiry_charges().iter().find(|(charged_unit, _)| *charged_unit == unit);
        listed.map_or(reserved, |(_, amount)| *amount)
    }
}

impl TenantOwned<Reservation> for ReservationKey {
    fn tenant(&self, reservation: &Reservation) -> KeyedId {
        reservation.agent.tenant
    }
}

/// All reservations of a partition, with a count per agent.
#[derive(Debug, Clone, Default)]
pub struct Reservations {
    entries: FairMap<ReservationKey, Reservation>,
    /// The number of live reservations of each agent. Derived from `entries`.
    by_agent: Counts<AgentKey>,
    /// The same for each requester.
    by_requester: Counts<Requester>,
}

impl Reservations {
    /// Returns `true` if the agent and its tenant have room for another reservation.
    pub fn has_capacity(&self, agent: &AgentKey) -> bool {
        self.entries.tenants().admits(agent.tenant, Table::Reservations.capacity())
            && self.by_agent.count_of(agent) < Table::AgentReservations.capacity()
    }

    /// Returns `true` if the requester has as many reservations as one user may have.
    pub fn is_at_limit(&self, requester: &Requester) -> bool {
        self.by_requester.count_of(requester) >= RESERVATIONS_PER_USER_MAX
    }

    /// Returns `true` if the tenant has room to keep another overdue reservation, which has expired
    /// but can still be settled. The check uses half of the table's capacity, so that overdue
    /// reservations always leave room for new ones.
    pub fn may_keep_overdue(&self, tenant: KeyedId) -> bool {
        self.entries.tenants().admits(tenant, Table::Reservations.capacity() / 2)
    }

    /// Returns the number of reservations of each tenant.
    pub(crate) fn tenants(&self) -> &TenantShares {
        self.entries.tenants()
    }

    /// Returns the number of live reservations of each agent.
    pub(crate) fn by_agent(&self) -> &Counts<AgentKey> {
        &self.by_agent
    }

    /// Returns a reservation, whether it is live or overdue.
    pub fn get(&self, key: &ReservationKey) -> Option<&Reservation> {
        self.entries.get(key)
    }

    /// Returns the number of reservations, including overdue ones.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Iterates over all reservations in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&ReservationKey, &Reservation)> {
        self.entries.iter()
    }

    /// Returns the total units that live reservations have set aside in each counter.
    pub fn reserved_by_counter(&self) -> ReservedByCounter {
        let mut totals = BTreeMap::new();
        for reserved in self
            .entries
            .values()
            .filter(|reservation| !reservation.is_overdue)
            .flat_map(|reservation| &reservation.reserved_units)
        {
            let sum: &mut u64 = totals.entry((reserved.key.limit, reserved.key.key, reserved.key.agent)).or_default();
            *sum = sum.saturating_add(reserved.amount);
        }
        totals
    }

    /// Adds a reservation. Each key is used only once.
    pub fn insert(&mut self, key: ReservationKey, reservation: Reservation) {
        let requester = Requester { agent: reservation.agent, id: reservation.requester };
        let is_overdue = reservation.is_overdue;
        if self.entries.insert(key, reservation).is_none() && !is_overdue {
            self.by_agent.add(requester.agent);
            self.by_requester.add(requester);
        }
    }

    /// Removes a reservation and returns it.
    pub fn take(&mut self, key: &ReservationKey) -> Option<Reservation> {
        let taken = self.entries.remove(key)?;
        if !taken.is_overdue {
            self.by_agent.remove(&taken.agent);
            self.by_requester.remove(&Requester { agent: taken.agent, id: taken.requester });
        }
        Some(taken)
    }
}
