//! Counts, for each deed, the new agents that tried it and those refused at their first try.
//!
//! The number of places is fixed. A deed whose place is taken first wears out the other one. That
//! takes longer the more agents the other one has. Common deeds therefore stay, and rare ones come
//! and go (HeavyGuardian, KDD 2018).

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::CORRELATE_DEEDS_MAX;

use super::crowd::Crowd;
use super::filter::Filter;
use super::{DecidedAction, Pattern};

/// 8 KiB per generation: 6,500 deeds shared by new agents.
const SHARED_WORDS: usize = 1_024;
/// 32 KiB per generation: 26,000 deeds.
const DEEDS_WORDS: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Wave {
    deed: u64,
    first: u64,
    tried: Crowd,
    refused: Crowd,
    life: u64,
}

impl Wave {
    /// The agents that make the wave suspicious.
    fn suspects(&self, is_known: bool) -> &Crowd {
        let mostly_refused = self.refused.count() * 2 >= self.tried.count();
        if mostly_refused || is_known { &self.refused } else { &self.tried }
    }

    fn weight(&self, is_known: bool) -> u64 {
        let (refused, tried) = (self.refused.count(), self.tried.count());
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
    /// Deeds of known agents.
    deeds: Filter<DEEDS_WORDS>,
    /// Deeds that several new agents tried earlier.
    shared: Filter<SHARED_WORDS>,
    /// Weight of the heaviest wave in this minute.
    pub heaviest: u64,
}

impl Default for Waves {
    fn default() -> Self {
        Self {
            places: vec![None; CORRELATE_DEEDS_MAX],
            deeds: Filter::default(),
            shared: Filter::default(),
            heaviest: 0,
        }
    }
}

impl Waves {
    /// Records a deed of a known agent.
    pub fn note_known(&mut self, seen: &DecidedAction) {
        if !seen.violates {
            self.deeds.insert(seen.deed());
        }
    }

    /// Records a deed of a new agent. Returns the number of suspicious agents for this deed, and
    /// some of them.
    pub fn note_new(&mut self, cell: u64, seen: &DecidedAction) -> (u64, &[KeyedId]) {
        let deed = seen.deed();
        let is_known = self.deeds.knows(deed) || self.shared.knows(deed);
        let slot = &mut self.places[(deed >> 32) as usize % CORRELATE_DEEDS_MAX];
        if let Some(other) = slot.as_mut().filter(|other| other.deed != deed) {
            other.life = other.life.saturating_sub(1);
            if other.life > 0 {
                return (0, &[]);
            }
            *slot = None;
        }
        let (tried, refused) = (Crowd::default(), Crowd::default());
        let wave = slot.get_or_insert(Wave { deed, first: cell, tried, refused, life: 1 });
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

    /// Removes waves that are over by the minute `cell`. Their deeds count as known from then on,
    /// if several agents tried them.
    pub fn turn(&mut self, cell: u64) {
        for slot in &mut self.places {
            if let Some(wave) = slot.take_if(|wave| cell >= wave.first + Pattern::MultiIdProbes.cells())
                && wave.tried.count() > 1
            {
                self.shared.insert(wave.deed);
            }
        }
        self.heaviest = 0;
    }
}
