//! Counts, for each fingerprint, the new agents that tried it and those refused at their first try.
//!
//! The number of places is fixed. A fingerprint whose place is taken first wears out the other one. That
//! takes longer the more agents the other one has. Common fingerprints therefore stay, and rare ones come
//! and go (HeavyGuardian, KDD 2018).

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::CORRELATE_ACTIONS_MAX;

use super::distinct::DistinctAgents;
use super::filter::Filter;
use super::{DecidedAction, Pattern};

/// 8 KiB per generation: 6,500 fingerprints shared by new agents.
const SHARED_WORDS: usize = 1_024;
/// 32 KiB per generation: 26,000 fingerprints.
const FINGERPRINTS_WORDS: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Wave {
    fingerprint: u64,
    first: u64,
    tried: DistinctAgents,
    refused: DistinctAgents,
    life: u64,
}

impl Wave {
    /// The agents that make the wave suspicious.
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
#[derive(Debug, Clone)]
pub(super) struct Waves {
    places: Vec<Option<Wave>>,
    /// Fingerprints of known agents.
    fingerprints: Filter<FINGERPRINTS_WORDS>,
    /// Fingerprints that several new agents tried earlier.
    shared: Filter<SHARED_WORDS>,
    /// Weight of the heaviest wave in this minute.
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
    /// Records a fingerprint of a known agent.
    pub fn record_known(&mut self, seen: &DecidedAction) {
        if !seen.violates {
            self.fingerprints.insert(seen.fingerprint());
        }
    }

    /// Records a fingerprint of a new agent. Returns the number of suspicious agents for this fingerprint, and
    /// some of them.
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

    /// Removes waves that are over by the minute `cell`. Their fingerprints count as known from then on,
    /// if several agents tried them.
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
