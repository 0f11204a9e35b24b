//! Assigns each agent to one of 4,096 hash slots, which determines the agent's partition. The hash
//! function must never change, because partition state, keys and snapshots are organised by slot.

use crate::sha256::Sha256;

use crate::control::Placement;
use crate::ids::Slot;
use crate::limits::SLOTS;

/// Returns the hash slot of an agent. The slot normally depends on the tenant and agent names. If
/// `placement` is `single`, it depends only on the tenant name, so all of the tenant's agents share
/// one slot.
///
/// The hash is SHA-256 over `"nethical slot 1"` followed by the two names, each prefixed with its
/// length as a little-endian `u32`. The slot is the first two bytes of the hash, read as
/// little-endian, modulo 4,096.
pub fn slot_of(tenant: &str, agent: &str, placement: Placement) -> Slot {
    let mut hash = Sha256::new_with_prefix(b"nethical slot 1");
    let agent = if placement == Placement::Single { "" } else { agent };
    for name in [tenant, agent] {
        hash.update((name.len() as u32).to_le_bytes());
        hash.update(name.as_bytes());
    }
    let digest = hash.finalize();
    Slot(u16::from_le_bytes([digest[0], digest[1]]) % SLOTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_assignments_never_change() {
        assert_eq!(slot_of("airline", "gpt-4o-airline-00", Placement::Spread), Slot(PINNED[0]));
        assert_eq!(slot_of("airline", "gpt-4o-airline-01", Placement::Spread), Slot(PINNED[1]));
        assert_eq!(slot_of("airline", "whoever", Placement::Single), slot_of("airline", "", Placement::Spread));
    }

    /// Never edit these values. If the hash changed, existing agent state would be looked up in the
    /// wrong slot.
    const PINNED: [u16; 2] = [2670, 274];

    #[test]
    fn slots_spread_evenly() {
        let mut counts = vec![0u32; SLOTS as usize];
        for agent in 0..SLOTS as u32 * 64 {
            counts[slot_of("t", &format!("agent-{agent}"), Placement::Spread).0 as usize] += 1;
        }
        let least = counts.iter().min().expect("slots");
        let most = counts.iter().max().expect("slots");
        assert!(*least > 30 && *most < 105, "64 expected in each, got {least}..{most}");
    }
}
