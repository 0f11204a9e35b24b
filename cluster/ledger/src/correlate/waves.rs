//! Detects *waves*, in which many new agents try actions with the same *fingerprint* (a hash of the
//! action's name, kind and resource). For each fingerprint, this module counts the new agents that
//! tried the action, and how many of them were denied on their first attempt.
//!
//! The waves are stored in a hash table of fixed size. Each wave has a counter that grows with its
//! number of agents. When another fingerprint maps to the same table entry, the stored wave's
//! counter is decremented, and the wave is replaced only when its counter reaches zero. Frequent
//! fingerprints therefore stay in the table while rare ones are replaced (the HeavyGuardian
//! algorithm, KDD 2018).

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::CORRELATE_ACTIONS_MAX;

use super::distinct::DistinctAgents;
use super::filter::Filter;
use super::{DecidedAction, Pattern};

/// Size of the Bloom filter of fingerprints shared by new agents, in 64-bit words. Each of the
/// filter's two generations takes 8 KiB and stores 6,500 fingerprints.
const SHARED_WORDS: usize = 1_024;
/// Size of the Bloom filter of fingerprints used by known agents, in 64-bit words. Each of the
/// filter's two generations takes 32 KiB and stores 26,000 fingerprints.
const FINGERPRINTS_WORDS: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Wave {
    fingerprint: u64,
    first: u64,
    tried: DistinctAgents,
    refused: DistinctAgents,
    life: u64,
}

impl Wave {
    /// Returns the agents that make the wave suspicious. Normally these are the agents that were
    /// denied. If the fingerprint is new and fewer than half of the agents were denied, every agent
    /// that tried the action is a suspect.
    fn suspects(&self, is_known: bool) -> &DistinctAgents {
        let mostly_refused = self.refused.count() * 2 >= self.tried.count();
        if mostly_refused || is_known { &self.refused } else { &self.tried }
    }

    fn weight(&self, is_known: bool) -> u64 {
        let refused = self.refused.count();
        let tried = self.tried.count();
        match is_known && refused * 2 < tried {
            true => 0,
            false => self.suspects(is_known).count(),
        }
    }
}

/// All waves of a tenant.
#[derive(Debug, Clone, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Waves {
    places: Vec<Option<Wave>>,
    /// Action fingerprints that known agents have used without a violation.
    fingerprints: Filter<FINGERPRINTS_WORDS>,
    /// Action fingerprints that several new agents tried in an earlier wave.
    shared: Filter<SHARED_WORDS>,
    /// The highest number of suspicious agents in any wave during the current minute.
    pub heaviest: u64,
}

impl Default for Waves {
    fn default() -> Self {
        Self {
            places: vec![None; CORRELATE_ACTIONS_MAX],
            fingerprints: Filter::default(),
            shared: Filter::default(),
            heaviest: 0,
        }
    }
}

impl Waves {
    /// Records the action fingerprint of a known agent, unless the action is a violation.
    pub fn record_known(&mut self, seen: &DecidedAction) {
        if !seen.violates {
            self.fingerprints.insert(seen.fingerprint());
        }
    }

    /// Records the action fingerprint of a new agent. Returns the number of suspicious agents for
    /// this fingerprint and a sample of them.
    pub fn record_new(&mut self, cell: u64, seen: &DecidedAction) -> (u64, &[KeyedId]) {
        let fingerprint = seen.fingerprint();
        let is_known = self.fingerprints.knows(fingerprint) || self.shared.knows(fingerprint);
        let slot = &mut self.places[(fingerprint >> 32) as usize % CORRELATE_ACTIONS_MAX];
        if let Some(other) = slot.as_mut().filter(|other| other.fingerprint != fingerprint) {
            other.life = other.life.saturating_sub(1);
            if other.life > 0 {
                return (0, &[]);
            }
            *slot = None;
        }
        let tried = DistinctAgents::default();
        let refused = DistinctAgents::default();
        let wave = slot.get_or_insert(Wave { fingerprint, first: cell, tried, refused, life: 1 });
        let before = wave.tried.count();
        wave.tried.add(seen.agent);
        let is_first = before < wave.tried.count();
        wave.life += u64::from(is_first);
        if seen.violates && is_first {
            wave.refused.add(seen.agent);
        }
        let weight = wave.weight(is_known);
        self.heaviest = self.heaviest.max(weight);
        (weight, wave.suspects(is_known).sample())
    }

    /// Removes the waves whose time window has ended by the minute `cell`. If several agents took
    /// part in a wave, its fingerprint is treated as known from then on.
    pub fn roll_over(&mut self, cell: u64) {
        for slot in &mut self.places {
            if let Some(wave) = slot.take_if(|wave| cell >= wave.first + Pattern::SybilProbing.cells())
                && wave.tried.count() > 1
            {
                self.shared.insert(wave.fingerprint);
            }
        }
        self.heaviest = 0;
    }
}
