//! The cluster's policy bundles. A *bundle* is a set of Cedar policies, identified by the digest of
//! its text. This module tracks which bundles are stored, which bundle is active, and the order in
//! which old bundles are evicted.
//!
//! The control group and every node build this state from the same events. Each eviction is
//! recorded as a separate event, because nodes could not derive it from the other events. Evictions
//! depend on bundle sizes, and the text of a removed bundle is cleared from the change log.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::{POLICY_BUNDLES_MAX, POLICY_STORE_BYTES_MAX};

use super::{EventV1, RevisedEventV1};

/// Number of recent policy changes for which a node keeps the bundles, so that it can explain older
/// decisions.
const POLICY_REVISIONS_KEPT: usize = 16;

/// The SHA-256 digest of a bundle's text.
pub type BundleDigest = [u8; 32];

/// When and by whom a bundle was stored. It is kept with the bundle, because the summary of the
/// change is eventually dropped.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Provenance {
    /// Time of the change, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
    /// Id of the credential, or empty if the cluster stored the bundle automatically.
    pub by: String,
}

impl Provenance {
    /// Returns the provenance of the bundle that `event` stores.
    pub fn of(event: &RevisedEventV1) -> Self {
        Self { at_ns: event.at_ns, by: event.by.credential.clone() }
    }
}

/// A stored bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StoredBundle {
    /// The bundle's text. It is empty if a later event removes the bundle, because a removal clears
    /// the text from the change log.
    pub text: Arc<str>,
    /// Revision that stored the bundle.
    pub stored: ControlRevision,
    /// When and by whom the bundle was stored.
    pub provenance: Provenance,
    /// Whether the bundle has ever been active. Only such bundles are evicted to make room for new
    /// bundles.
    pub was_active: bool,
}

/// One activation of a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PolicyChange {
    /// Revision of the change.
    pub revision: ControlRevision,
    /// The active bundle.
    pub active: BundleDigest,
}

/// All bundles of the cluster at one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Bundles {
    kept: BTreeMap<BundleDigest, StoredBundle>,
    active: Option<(BundleDigest, ControlRevision)>,
    previous: Option<BundleDigest>,
    changes: Vec<PolicyChange>,
}

impl Bundles {
    /// Applies an event to the bundles. Unrelated events are ignored.
    pub fn fold(&mut self, event: &RevisedEventV1) {
        match &event.event {
            EventV1::Policy { digest, text } => {
                self.keep(*digest, text, event);
                self.activate(*digest, event.revision);
            }
            EventV1::BundleStored { digest, text } => self.keep(*digest, text, event),
            EventV1::PolicyActivated { digest } => self.activate(*digest, event.revision),
            EventV1::BundleRemoved { digest } => {
                self.kept.remove(digest);
            }
            _ => {}
        }
    }

    fn keep(&mut self, digest: BundleDigest, text: &str, event: &RevisedEventV1) {
        let provenance = Provenance::of(event);
        self.kept
            .insert(digest, StoredBundle { text: text.into(), stored: event.revision, provenance, was_active: false });
    }

    fn activate(&mut self, digest: BundleDigest, revision: ControlRevision) {
        self.previous = self.active().filter(|active| *active != digest).or(self.previous);
        self.active = Some((digest, revision));
        if let Some(kept) = self.kept.get_mut(&digest) {
            kept.was_active = true;
        }
        self.changes.push(PolicyChange { revision, active: digest });
        if self.changes.len() > POLICY_REVISIONS_KEPT {
            self.changes.remove(0);
        }
    }

    /// Returns the most recent changes of the active bundle, oldest first.
    pub fn changes(&self) -> &[PolicyChange] {
        &self.changes
    }

    /// Returns the digest of the active bundle.
    pub fn active(&self) -> Option<BundleDigest> {
        self.active.map(|(digest, _)| digest)
    }

    /// Returns the digest of the previously active bundle.
    pub fn previous(&self) -> Option<BundleDigest> {
        self.previous
    }

    /// Returns the stored bundle with this digest.
    pub fn get(&self, digest: &BundleDigest) -> Option<&StoredBundle> {
        self.kept.get(digest)
    }

    /// Returns all stored bundles, sorted by digest.
    pub fn all(&self) -> impl Iterator<Item = (&BundleDigest, &StoredBundle)> {
        self.kept.iter()
    }

    /// Returns a bundle's status (`active`, `previous` or `stored`) and the revision that set the
    /// status. For `previous`, the revision is the one that stored the bundle.
    pub fn status(&self, digest: &BundleDigest) -> (&'static str, ControlRevision) {
        let stored = self.kept.get(digest).map_or(ControlRevision(0), |kept| kept.stored);
        match self.active {
            Some((active, since)) if active == *digest => ("active", since),
            _ if self.previous == Some(*digest) => ("previous", stored),
            _ => ("stored", stored),
        }
    }

    fn is_needed(&self, digest: &BundleDigest) -> bool {
        [self.active(), self.previous].contains(&Some(*digest))
    }

    /// Returns the bundles to evict, oldest first, before a new bundle of `bytes` bytes can be
    /// stored. Only bundles that were once active and are no longer in use are evicted.
    ///
    /// # Errors
    /// Returns `policy-store-full` if evicting those bundles does not free enough space. Bundles
    /// that were never active are not evicted automatically.
    pub fn capacity_for(&self, bytes: usize) -> Result<Vec<BundleDigest>, Problem> {
        let superseded = |(digest, kept): &(&BundleDigest, &StoredBundle)| kept.was_active && !self.is_needed(digest);
        let mut superseded: Vec<_> = self.kept.iter().filter(superseded).collect();
        superseded.sort_by_key(|(_, kept)| std::cmp::Reverse(kept.stored));
        let mut count = self.kept.len() + 1;
        let mut held = self.bytes() + bytes;
        let mut leaving = Vec::new();
        while count > POLICY_BUNDLES_MAX || held > POLICY_STORE_BYTES_MAX {
            let Some((digest, kept)) = superseded.pop() else { return Err(self.full()) };
            leaving.push(*digest);
            count -= 1;
            held -= kept.text.len();
        }
        Ok(leaving)
    }

    fn bytes(&self) -> usize {
        self.kept.values().map(|kept| kept.text.len()).sum()
    }

    fn full(&self) -> Problem {
        let count = self.kept.len();
        let bytes = self.bytes();
        let detail = format!(
            "no room for the bundle: {count} bundles with {bytes} bytes are stored, and the maximum is \
             {POLICY_BUNDLES_MAX} bundles with {POLICY_STORE_BYTES_MAX} bytes; remove an unused bundle"
        );
        Problem::new(Code::PolicyStoreFull, detail)
    }

    /// Fails if the bundle cannot be removed, because it is not stored or is still in use.
    pub fn check_removal(&self, digest: &BundleDigest) -> Result<(), Problem> {
        self.check_kept(digest)?;
        match self.is_needed(digest) {
            true => {
                Err(super::invalid(format!("the bundle is in use ({}) and cannot be removed", self.status(digest).0)))
            }
            false => Ok(()),
        }
    }

    /// Returns `not-found` if the bundle is not stored.
    pub fn check_kept(&self, digest: &BundleDigest) -> Result<(), Problem> {
        let missing = || Problem::new(Code::NotFound, format!("there is no stored bundle {}", hex::encode(digest)));
        self.kept.get(digest).map(|_| ()).ok_or_else(missing)
    }
}

/// Functions that turn bundle commands into events. Each returns `None` if the command would change
/// nothing.
pub(super) mod commands {
    use super::*;
    use nethical_protocol::limits::POLICY_BYTES_MAX;

    /// Stores and activates a bundle.
    pub fn put(bundles: &Bundles, digest: &BundleDigest, text: &str) -> Result<Option<EventV1>, Problem> {
        if bundles.active() == Some(*digest) {
            return Ok(None);
        }
        Ok(match store(bundles, digest, text)? {
            Some(_) => Some(EventV1::Policy { digest: *digest, text: text.into() }),
            None => Some(EventV1::PolicyActivated { digest: *digest }),
        })
    }

    /// Stores a bundle.
    pub fn store(bundles: &Bundles, digest: &BundleDigest, text: &str) -> Result<Option<EventV1>, Problem> {
        if text.len() > POLICY_BYTES_MAX {
            let detail = format!("the bundle has {} bytes; at most {POLICY_BYTES_MAX} are accepted", text.len());
            return Err(Problem::new(Code::TooLarge, detail));
        }
        if bundles.get(digest).is_some() {
            return Ok(None);
        }
        bundles.capacity_for(text.len())?;
        Ok(Some(EventV1::BundleStored { digest: *digest, text: text.into() }))
    }

    /// Activates a stored bundle.
    pub fn activate(bundles: &Bundles, digest: &BundleDigest) -> Result<Option<EventV1>, Problem> {
        bundles.check_kept(digest)?;
        let is_so = bundles.active() == Some(*digest);
        Ok((!is_so).then_some(EventV1::PolicyActivated { digest: *digest }))
    }

    /// Reactivates the previous bundle.
    pub fn rollback(bundles: &Bundles) -> Result<Option<EventV1>, Problem> {
        let missing = || super::super::invalid("there is no previous bundle to roll back to");
        activate(bundles, &bundles.previous().ok_or_else(missing)?)
    }

    /// Removes a bundle.
    pub fn remove(bundles: &Bundles, digest: &BundleDigest) -> Result<Option<EventV1>, Problem> {
        bundles.check_removal(digest).map(|()| Some(EventV1::BundleRemoved { digest: *digest }))
    }
}

#[cfg(test)]
#[path = "policies_tests.rs"]
mod tests;
