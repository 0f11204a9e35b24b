//! Live reservations: units that an allowed decision holds in the limits' counters until its
//! outcome is known.
//!
//! The id of a reservation is the leaf index of its decision. It ends by settlement or
//! expiry, each at a log position. Ended reservations are remembered like requests (`dedup`), so
//! a second settlement gets the first one's record. Each end takes one of the tenant's remembered
//! ids. Bounds apply per agent, and tenants share the group's capacity ([`crate::share`]). `quota`
//! changes the counters.

use std::collections::BTreeMap;

use nethical_protocol::ids::{KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::{RESERVATIONS_PER_AGENT_MAX, RESERVATIONS_PER_GROUP_MAX};
use sha2::{Digest, Sha256};

use crate::agent::AgentKey;
use crate::command::{BillingV1, CostV1, RequestKey};
use crate::quota::judgement::Hold;
use crate::share::{FairMap, TenantOwned};

/// Stored content for the end of an expired reservation. A settlement's MAC equals it with a chance
/// of only one in 2^64.
pub const EXPIRED: [u8; 8] = *b"expired.";

/// Key of a reservation. The slot comes first, so that a slot is one contiguous range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReservationKey {
    /// Slot of the agent.
    pub slot: Slot,
    /// Leaf index of the decision.
    pub leaf_index: u64,
}

impl ReservationKey {
    /// Key under which its end is remembered. No client request has this id.
    pub fn request(&self, content: [u8; 8], now_ms: u64) -> RequestKey {
        let digest = Sha256::new_with_prefix(b"nethical reservation 1").chain_update(self.leaf_index.to_le_bytes());
        let mut id = KeyedId::NONE;
        id.0.copy_from_slice(&digest.finalize()[..16]);
        RequestKey { id, content, issued_at_ms: now_ms, client_chosen: false }
    }
}

/// A live reservation.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Reservation {
    /// The agent that reserved.
    pub agent: AgentKey,
    /// Log time of the decision, nanoseconds.
    pub at_ns: u64,
    /// Log time at which it expires, nanoseconds, excluded.
    pub until_ns: u64,
    /// Reserved costs, by unit.
    pub costs: Vec<CostV1>,
    /// Held units, by limit.
    pub holds: Vec<Hold>,
    /// How it is charged.
    pub billing: BillingV1,
    /// True if it has expired and was charged in full. It only waits for a late settlement then.
    pub is_overdue: bool,
}

impl TenantOwned<Reservation> for ReservationKey {
    fn tenant(&self, held: &Reservation) -> KeyedId {
        held.agent.tenant
    }
}

/// All reservations of a group, with their number by agent.
#[derive(Debug, Clone, Default)]
pub struct Reservations {
    live: FairMap<ReservationKey, Reservation>,
    /// Index built from `live`.
    by_agent: BTreeMap<AgentKey, usize>,
}

impl Reservations {
    /// True if agent and tenant are within their bounds for one more reservation.
    pub fn has_capacity(&self, agent: &AgentKey) -> bool {
        let is_admitted = self.live.tenants().admits(agent.tenant, RESERVATIONS_PER_GROUP_MAX);
        is_admitted && self.count_of(agent) < RESERVATIONS_PER_AGENT_MAX
    }

    /// True if a tenant may keep one more overdue reservation. These never take all of its capacity.
    pub fn may_keep_overdue(&self, tenant: KeyedId) -> bool {
        self.live.tenants().admits(tenant, RESERVATIONS_PER_GROUP_MAX / 2)
    }

    /// A reservation that is live or overdue.
    pub fn get(&self, key: &ReservationKey) -> Option<&Reservation> {
        self.live.get(key)
    }

    /// Number of an agent's live reservations.
    pub fn count_of(&self, agent: &AgentKey) -> usize {
        self.by_agent.get(agent).copied().unwrap_or(0)
    }

    /// Number of live reservations.
    pub(crate) fn len(&self) -> usize {
        self.live.len()
    }

    /// All reservations, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&ReservationKey, &Reservation)> {
        self.live.iter()
    }

    /// The units that live reservations hold, by limit and id of the counter's key parts.
    pub fn held(&self) -> BTreeMap<(LimitNumber, KeyedId), u64> {
        let mut held = BTreeMap::new();
        for hold in self.live.values().filter(|one| !one.is_overdue).flat_map(|one| &one.holds) {
            let sum: &mut u64 = held.entry((hold.key.limit, hold.key.key)).or_default();
            *sum = sum.saturating_add(hold.amount);
        }
        held
    }

    /// Adds a reservation. Each key is used only once.
    pub fn insert(&mut self, key: ReservationKey, reservation: Reservation) {
        let agent = reservation.agent;
        let is_overdue = reservation.is_overdue;
        if self.live.insert(key, reservation).is_none() && !is_overdue {
            *self.by_agent.entry(agent).or_default() += 1;
        }
    }

    /// Ends a reservation.
    pub fn take(&mut self, key: &ReservationKey) -> Option<Reservation> {
        let taken = self.live.remove(key)?;
        let left = self.count_of(&taken.agent).saturating_sub(usize::from(!taken.is_overdue));
        match left {
            0 => self.by_agent.remove(&taken.agent),
            left => self.by_agent.insert(taken.agent, left),
        };
        Some(taken)
    }
}
