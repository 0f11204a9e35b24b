//! Selects the agents that use a *canary bundle*, which is a new set of policies that is being
//! tried out on a percentage of all agents.
//!
//! The selection depends only on the agent's keyed id (its pseudonym), the bundle's digest and the
//! percentage. All replicas therefore select the same agents, and so does a later replay of
//! recorded decisions. An agent keeps using the same bundle until the canary settings change. The
//! algorithm must never change.

use crate::sha256::Sha256;

use crate::ids::KeyedId;

/// A candidate policy bundle that evaluates the actions of a percentage of the agents.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    serde::Serialize,
    serde::Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct Canary {
    /// SHA-256 of the bundle's text.
    pub digest: [u8; 32],
    /// Percentage of agents that use the bundle, from 1 to 100.
    pub percent: u8,
}

impl Canary {
    /// Returns `true` if the agent uses the canary bundle. Raising the percentage adds agents but
    /// never removes any. A different bundle selects a different set of agents.
    pub fn takes(&self, agent: KeyedId) -> bool {
        let percent = u128::from(self.percent);
        percent >= 100 || u128::from(point(&self.digest, agent)) * 100 < percent << 64
    }
}

/// Hashes the bundle digest and the agent to a point in the range `0..2^64`.
fn point(digest: &[u8; 32], agent: KeyedId) -> u64 {
    let mut hash = Sha256::new_with_prefix(b"nethical canary 1");
    hash.update(digest);
    hash.update(agent.0);
    let mut first = [0; 8];
    first.copy_from_slice(&hash.finalize()[..8]);
    u64::from_le_bytes(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(number: u32) -> KeyedId {
        let mut id = KeyedId([7; 16]);
        id.0[..4].copy_from_slice(&number.to_le_bytes());
        id
    }

    fn taken(digest: u8, percent: u8) -> Vec<u32> {
        let canary = Canary { digest: [digest; 32], percent };
        (0..10_000).filter(|number| canary.takes(agent(*number))).collect()
    }

    #[test]
    fn a_wider_canary_keeps_its_agents_and_matches_the_requested_percentage() {
        let mut before: Vec<u32> = Vec::new();
        for percent in 0..=100 {
            let now = taken(1, percent);
            assert!(before.iter().all(|number| now.binary_search(number).is_ok()), "{percent} % lost an agent");
            let asked = usize::from(percent) * 100;
            assert!(now.len().abs_diff(asked) <= 150, "{percent} % took {} of 10,000", now.len());
            before = now;
        }
        assert_eq!((taken(1, 0).len(), before.len()), (0, 10_000));
    }

    #[test]
    fn a_different_bundle_selects_different_agents() {
        let one = taken(1, 10);
        let other = taken(2, 10);
        let both = one.iter().filter(|number| other.contains(number)).count();
        assert!(both < 200, "{both} of about 1,000 are the same");
    }

    #[test]
    fn the_agent_selection_hash_is_pinned() {
        assert_eq!(point(&[1; 32], KeyedId([2; 16])), 6_490_383_360_505_575_415);
    }
}
