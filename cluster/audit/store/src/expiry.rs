//! Extracts the attributes that determine how long a record is retained: its data subject (the
//! agent or person that it concerns), retention class and timestamp.
//!
//! The ledger (a partition's state machine) uses these attributes to decide whether a body has
//! expired. `nethical_cluster::audit::storage::warm_tier` then drops the expired bodies.

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::leaf::LeafV1;
use nethical_audit::retention;
use nethical_ledger::ledger::Ledger;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::retention::BodyFacts;

/// Returns the retention attributes of an encrypted body, even if the body has been dropped.
/// Returns `None` if the record never had an encrypted body or its leaf has no retention class.
pub fn facts_of(leaf: &LeafV1, sealed_for: Option<BodyKeyIds>) -> Option<BodyFacts> {
    let person = sealed_for?.person.map(|(person, _)| person);
    let class = retention::class_of(&leaf.event)?;
    let (_, tenant, agent) = leaf.event.agent()?;
    Some(BodyFacts { tenant, agent, person, user: leaf.event.user(), class, at_ns: leaf.now_ns })
}

/// Returns `true` if, according to `ledger`, the record's body has expired and must no longer be
/// shown to readers. Log time counts only up to `limit_ns`, in nanoseconds since the Unix epoch.
pub fn is_expired(ledger: &Ledger, limit_ns: u64, leaf: &LeafV1, stored: &[u8]) -> bool {
    let now_ns = ledger.now_ns().min(limit_ns);
    facts_of(leaf, body::sealed_for(stored)).is_some_and(|body| ledger.retention().is_expired(&body, now_ns))
}

const _: () = assert!(RiskTier::High as u8 == retention::TIER_HIGH);
