//! The rules for the cluster's [`BundleStore`]: which changes are valid, and the order in which old
//! bundles are evicted.
//!
//! The control group and every node build this state from the same events. Each eviction is
//! recorded as a separate event, because nodes could not derive it from the other events. Evictions
//! depend on bundle sizes, and the text of a removed bundle is cleared from the change log.

use std::sync::Arc;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::{POLICY_BUNDLES_MAX, POLICY_STORE_BYTES_MAX};

use super::bundle_store::{Activation, BundleDigest, BundleStore, StoredBundle};
use super::{EventV1, RevisionedEventV1, invalid};

/// Applies an event to the cluster's bundles. Unrelated events are ignored.
pub(super) fn apply_event(bundles: &mut BundleStore, event: &RevisionedEventV1) {
    match &event.event {
        EventV1::Policy { digest, text } => {
            bundles.insert(*digest, text, event);
            record_activation(bundles, *digest, event.revision);
        }
        EventV1::BundleStored { digest, text } => bundles.insert(*digest, text, event),
        EventV1::PolicyActivated { digest } => record_activation(bundles, *digest, event.revision),
        EventV1::BundleRemoved { digest } => bundles.remove(digest),
        _ => {}
    }
}

fn record_activation(bundles: &mut BundleStore, digest: BundleDigest, revision: ControlRevision) {
    let previous = bundles.active().filter(|active| *active != digest).or(bundles.previous());
    let previous_activation_rev = bundles.last_activation_rev();
    bundles.activate(Activation { revision, previous_activation_rev, digest: Some(digest), bundle: None }, previous);
}

/// Returns the bundles to evict, oldest first, before a new bundle of `bytes` bytes can be stored.
/// Only bundles that were once active and are no longer in use are evicted.
///
/// # Errors
/// Returns `policy-store-full` if evicting those bundles does not free enough space. Bundles that
/// were never active are not evicted automatically.
pub(super) fn select_evictions(bundles: &BundleStore, bytes: usize) -> Result<Vec<BundleDigest>, Problem> {
    let mut superseded = bundles.unused().into_iter().filter(|(digest, _)| bundles.was_active(digest));
    let mut count = bundles.count() + 1;
    let mut total_bytes = bundles.bytes() + bytes;
    let mut evicted = Vec::new();
    while count > POLICY_BUNDLES_MAX || total_bytes > POLICY_STORE_BYTES_MAX {
        let Some((digest, freed_bytes)) = superseded.next() else { return Err(store_full_error(bundles)) };
        evicted.push(digest);
        count -= 1;
        total_bytes -= freed_bytes;
    }
    Ok(evicted)
}

fn store_full_error(bundles: &BundleStore) -> Problem {
    let count = bundles.count();
    let bytes = bundles.bytes();
    let detail = format!(
        "no room for the bundle: {count} bundles with {bytes} bytes are stored, and the maximum is \
         {POLICY_BUNDLES_MAX} bundles with {POLICY_STORE_BYTES_MAX} bytes; remove an unused bundle"
    );
    Problem::new(Code::PolicyStoreFull, detail)
}

/// Returns one of the cluster's bundles, or fails with `not-found` if it is not stored.
pub fn existing_bundle<'a>(bundles: &'a BundleStore, digest: &BundleDigest) -> Result<&'a Arc<StoredBundle>, Problem> {
    let not_found = || Problem::new(Code::NotFound, format!("there is no stored bundle {}", hex::encode(digest)));
    bundles.get(digest).ok_or_else(not_found)
}

/// Functions that turn bundle commands into events. Each returns `None` if the command would change
/// nothing.
pub(super) mod commands {
    use super::*;
    use nethical_protocol::limits::POLICY_BYTES_MAX;

    /// Stores and activates a bundle.
    pub fn put(bundles: &BundleStore, digest: &BundleDigest, text: &str) -> Result<Option<EventV1>, Problem> {
        if bundles.active() == Some(*digest) {
            return Ok(None);
        }
        Ok(match store(bundles, digest, text)? {
            Some(_) => Some(EventV1::Policy { digest: *digest, text: text.into() }),
            None => Some(EventV1::PolicyActivated { digest: *digest }),
        })
    }

    /// Stores a bundle.
    pub fn store(bundles: &BundleStore, digest: &BundleDigest, text: &str) -> Result<Option<EventV1>, Problem> {
        if text.len() > POLICY_BYTES_MAX {
            let detail = format!("the bundle has {} bytes; at most {POLICY_BYTES_MAX} are accepted", text.len());
            return Err(Problem::new(Code::TooLarge, detail));
        }
        if bundles.get(digest).is_some() {
            return Ok(None);
        }
        select_evictions(bundles, text.len())?;
        Ok(Some(EventV1::BundleStored { digest: *digest, text: text.into() }))
    }

    /// Activates a stored bundle.
    pub fn activate(bundles: &BundleStore, digest: &BundleDigest) -> Result<Option<EventV1>, Problem> {
        existing_bundle(bundles, digest)?;
        let is_active = bundles.active() == Some(*digest);
        Ok((!is_active).then_some(EventV1::PolicyActivated { digest: *digest }))
    }

    /// Reactivates the previous bundle.
    pub fn rollback(bundles: &BundleStore) -> Result<Option<EventV1>, Problem> {
        let not_found = || invalid("there is no previous bundle to roll back to");
        activate(bundles, &bundles.previous().ok_or_else(not_found)?)
    }

    /// Removes a bundle that is not in use.
    pub fn remove(bundles: &BundleStore, digest: &BundleDigest) -> Result<Option<EventV1>, Problem> {
        existing_bundle(bundles, digest)?;
        if bundles.is_in_use(digest) {
            let state = bundles.status(digest).0.as_str();
            return Err(invalid(format!("the bundle is in use ({state}) and cannot be removed")));
        }
        Ok(Some(EventV1::BundleRemoved { digest: *digest }))
    }
}

#[cfg(test)]
#[path = "policies_tests.rs"]
mod tests;
