//! Extracts the facts that decide a record's retention: subject, class and time.
//!
//! The ledger decides from these facts. `nethical_cluster::audit::storage::warm_tier` drops the
//! bodies.

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::leaf::LeafV1;
use nethical_audit::retention;
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::retention::BodyFacts;

/// Facts about an encrypted body, even if it was dropped. `None` if the record never had one, or if
/// its leaf has no retention class.
pub fn facts_of(leaf: &LeafV1, sealed_for: Option<BodyKeyIds>) -> Option<BodyFacts> {
    let person = sealed_for?.person.map(|(person, _)| person);
    let class = retention::class_of(&leaf.event)?;
    let (_, tenant, agent) = leaf.event.agent()?;
    Some(BodyFacts { tenant, agent, person, class, at_ns: leaf.now_ns })
}

/// True if nobody may read the record's body any more, according to the group's applied state.
pub fn is_expired(ledger: &Ledger, leaf: &LeafV1, stored: &[u8]) -> bool {
    facts_of(leaf, body::sealed_for(stored)).is_some_and(|body| ledger.retention().is_expired(&body, ledger.now_ns()))
}

const _: () = assert!(RiskTier::High as u8 == retention::TIER_HIGH);
