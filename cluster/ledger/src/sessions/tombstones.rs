//! Remembers evicted sessions in bounded memory, with one Bloom filter (Bloom, 1970) for each period
//! in which they would have expired.
//!
//! There are no false negatives. A false positive blocks a new session, and happens about once in
//! 10,000 lookups in a filter with three million sessions. It can affect only an agent that has
//! lost sessions itself.

use std::collections::{BTreeMap, BTreeSet};

use nethical_protocol::sha256::Sha256;

use super::{IDLE_NS, SessionKey};
use crate::agent::AgentKey;

/// Length of a period. At most four periods have unexpired sessions.
const PERIOD_NS: u64 = IDLE_NS / 3;
/// Size of a filter. It is allocated by the first eviction for its period.
const FILTER_BYTES: usize = 8 * 1024 * 1024;

/// One filter for each period, keyed by the log time at which the period ends.
#[derive(Debug, Clone, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Tombstones(BTreeMap<u64, PeriodFilter>);

#[derive(Debug, Clone, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct PeriodFilter {
    /// The agents that have sessions in this filter.
    #[rkyv(with = rkyv::with::AsVec)]
    agents: BTreeSet<AgentKey>,
    bits: Vec<u8>,
}

impl Default for PeriodFilter {
    fn default() -> Self {
        Self { agents: BTreeSet::new(), bits: vec![0; FILTER_BYTES] }
    }
}

impl Tombstones {
    /// Returns `true` if all filters have the right size.
    pub fn is_valid(&self) -> bool {
        self.0.values().all(|filter| filter.bits.len() == FILTER_BYTES)
    }

    /// Remembers a session until `expiry_ns`, or for up to one period longer.
    pub(super) fn insert(&mut self, key: &SessionKey, expiry_ns: u64) {
        let filter = self.0.entry(expiry_ns.div_ceil(PERIOD_NS).saturating_mul(PERIOD_NS)).or_default();
        filter.agents.insert(key.agent);
        for bit in bits_of(key) {
            filter.bits[bit / 8] |= 1 << (bit % 8);
        }
    }

    pub(super) fn may_contain(&self, key: &SessionKey) -> bool {
        let mut filters = self.0.values().filter(|filter| filter.agents.contains(&key.agent));
        filters.any(|filter| bits_of(key).into_iter().all(|bit| filter.bits[bit / 8] & (1 << (bit % 8)) != 0))
    }

    /// Returns `true` if [`Tombstones::expire`] would delete a filter.
    pub(super) fn has_expired(&self, now_ns: u64) -> bool {
        self.0.iter().any(|(end_ns, filter)| *end_ns <= now_ns || filter.agents.is_empty())
    }

    pub(super) fn expire(&mut self, now_ns: u64) {
        self.0.retain(|end_ns, filter| *end_ns > now_ns && !filter.agents.is_empty());
    }

    /// Removes and returns the tombstones of the selected agents. A Bloom filter cannot be divided,
    /// so both parts keep all bits.
    pub(super) fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        let mut part = Self::default();
        for (end_ns, filter) in &mut self.0 {
            let agents: BTreeSet<AgentKey>;
            (agents, filter.agents) = std::mem::take(&mut filter.agents).into_iter().partition(&is_moved);
            if !agents.is_empty() {
                part.0.insert(*end_ns, PeriodFilter { agents, bits: filter.bits.clone() });
            }
        }
        part
    }

    pub(super) fn absorb(&mut self, part: Self) {
        for (end_ns, other) in part.0 {
            let filter = self.0.entry(end_ns).or_default();
            filter.agents.extend(other.agents);
            for (byte, other) in filter.bits.iter_mut().zip(other.bits) {
                *byte |= other;
            }
        }
    }
}

/// Returns the positions of a session's bits. The ids are keyed, so a client cannot choose them.
fn bits_of(key: &SessionKey) -> [usize; 8] {
    let digest = Sha256::new_with_prefix(key.agent.agent.0).chain_update(key.id.0).finalize();
    let (words, _) = digest.as_chunks::<4>();
    std::array::from_fn(|index| u32::from_le_bytes(words[index]) as usize % (8 * FILTER_BYTES))
}
