//! Computes the effect `new_destination` from the destinations that the ledger knows for an agent.
//!
//! A destination is hashed once for each way in which the action uses it. Reading from a host
//! therefore does not make it known for sending, and writing to a person does not make them a known
//! payee. An allowed action makes only its own hashes known, so an agent cannot bypass a rule for
//! one use by first contacting the destination in another way.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use nethical_analysis::knowledge::Knowledge;
use nethical_analysis::{Analysis, Effects};
use nethical_ledger::destinations::{DESTINATIONS_MAX, DestinationHash};
use nethical_protocol::action::Action;
use nethical_protocol::ids::KeyedId;

use crate::taint::{Marker, SessionView};

/// Maximum number of hashes per action. An action with more always has a new destination, and
/// none of its destinations become known.
const HASHES_MAX: usize = DESTINATIONS_MAX / 4;
/// The effects that give something to a destination. Each of them is a separate use.
const GIVES: Effects = Effects::SENDS.union(Effects::SPENDS).union(Effects::PERMISSIONS);

/// Adds the effect `new_destination` to `analysis` if it applies, and returns the hashes that
/// become known if the action is allowed. Without a `session`, every destination is new.
pub(super) fn check(
    action: &Action,
    analysis: &mut Analysis<'_>,
    own: Option<&Knowledge>,
    session: Option<&SessionView<'_>>,
) -> Vec<DestinationHash> {
    let marker = session.map_or(Marker::new(KeyedId::NONE), |session| session.marker);
    let Some(hashes) = hashes_of(action, analysis, own, &marker) else {
        analysis.found.does(Effects::NEW_DESTINATION);
        return Vec::new();
    };

    let known = session.and_then(|session| session.destinations.as_deref());
    let is_known = hashes.is_empty() || known.is_some_and(|known| known.contains_all(&hashes));
    if !is_known {
        analysis.found.does(Effects::NEW_DESTINATION);
    }
    hashes
}

/// Returns a hash for each destination and use, or `None` if a destination is unknown or there are
/// too many.
fn hashes_of(
    action: &Action,
    analysis: &Analysis<'_>,
    own: Option<&Knowledge>,
    marker: &Marker,
) -> Option<Vec<DestinationHash>> {
    let mut hashes = BTreeSet::new();
    for destination in analysis.destinations(action, own)? {
        for usage in uses(analysis.found.effects).iter() {
            // A destination that one user has used is still new to the agent's other users.
            hashes.insert(marker.path(&format!("destination {} {:?}\n{destination}", usage.bits(), action.user)));
        }
    }
    (hashes.len() <= HASHES_MAX).then(|| hashes.into_iter().collect())
}

/// Returns the ways in which an action uses its destinations. `READS` stands for any contact, and
/// `WRITES` for any action that is not known to be read-only.
fn uses(effects: Effects) -> Effects {
    let changes = effects.intersects(GIVES | Effects::WRITES | Effects::DELETES) || !effects.contains(Effects::READS);
    let mut uses = effects.intersection(GIVES) | Effects::READS;
    uses.set(Effects::WRITES, changes);
    uses
}
