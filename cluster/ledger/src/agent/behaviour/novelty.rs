//! Detection of new pairs of tool and resource. Keeps the last 64 pairs as 16-bit fingerprints,
//! latest first.
//!
//! A new pair is a finding only if new pairs are rare for the agent. An agent with a new customer
//! in every call is not unusual. By the arithmetic of the share, at most one of 130 learned actions
//! is a finding. A new pair may have the fingerprint of a known one, in one of a thousand cases. It
//! is then missed.

use super::{ActionSample, LOW_SEVERITY};

const PAIRS: usize = 64;
/// Actions learned before the first finding.
const LEARNING: u16 = 128;
/// Scale of the share of new pairs: 2^24 is 100 %.
const WHOLE: u32 = 1 << 24;
const WEIGHT: u32 = 64;
/// Highest share at which new pairs count as rare.
const RARE: u32 = WHOLE / 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Novelty {
    /// Fingerprints, latest first; 0 for none.
    pairs: [u16; PAIRS],
    learned: u16,
    share: u32,
}

impl Default for Novelty {
    fn default() -> Self {
        Self { pairs: [0; PAIRS], learned: 0, share: 0 }
    }
}

impl Novelty {
    pub fn judge(&self, seen: &ActionSample) -> Option<u16> {
        let usual = self.learned < LEARNING || self.share > RARE || self.pairs.contains(&fingerprint(seen));
        (!usual).then_some(LOW_SEVERITY)
    }

    pub fn learn(&mut self, seen: &ActionSample) {
        let pair = fingerprint(seen);
        let position = self.pairs.iter().position(|known| *known == pair);
        self.pairs.copy_within(..position.unwrap_or(PAIRS - 1), 1);
        self.pairs[0] = pair;
        self.learned = self.learned.saturating_add(1);
        let share = self.share.min(WHOLE);
        self.share = share - share / WEIGHT + if position.is_none() { WHOLE / WEIGHT } else { 0 };
    }
}

/// Fingerprint of a pair, never 0. Keyed ids are uniformly distributed, so one multiplication mixes
/// them well enough.
fn fingerprint(seen: &ActionSample) -> u16 {
    let word = |bytes: &[u8; 16]| {
        let mut word = [0; 8];
        word.copy_from_slice(&bytes[..8]);
        u64::from_le_bytes(word)
    };
    let pair = word(&seen.tool.0) ^ word(&seen.resource.0).rotate_left(32);
    ((pair.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16).max(1)
}
