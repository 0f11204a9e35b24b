//! The stored policy bundles of the cluster or of one tenant, and their recent activations.
//!
//! The rules for changing a store differ by owner, and are in [`super::policies`] and
//! [`super::tenant_policies`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use nethical_policy::Bundle;
use nethical_protocol::api::BundleState;
use nethical_protocol::ids::ControlRevision;

use super::RevisionedEventV1;

/// Number of recent activations that a store retains, so that older decisions can be explained.
pub(super) const ACTIVATIONS_RETAINED: usize = 16;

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
    pub fn from_event(event: &RevisionedEventV1) -> Self {
        Self { at_ns: event.at_ns, by: event.author.credential.clone() }
    }
}

/// A stored bundle.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct StoredBundle {
    /// The bundle's text. For a cluster bundle, it is empty if a later event removes the bundle,
    /// because a removal clears the text from the change log.
    pub text: String,
    /// Revision that stored the bundle.
    pub stored_rev: ControlRevision,
    /// When and by whom the bundle was stored.
    pub provenance: Provenance,
    /// Caches the result of [`Self::compile_for_tenant`].
    #[serde(skip)]
    pub(super) parsed: OnceLock<Result<Arc<Bundle>, String>>,
}

/// One change of the active bundle.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct Activation {
    /// Revision of the change.
    pub revision: ControlRevision,
    /// Revision of the preceding activation, or 0 if there was none.
    pub previous_activation_rev: ControlRevision,
    /// The bundle that became active, or `None` if a tenant's bundle was deactivated.
    pub digest: Option<BundleDigest>,
    /// Keeps a tenant's bundle available to explain older decisions, even after it is removed.
    /// Snapshots omit it, so that they contain only the stored bundles.
    #[serde(skip)]
    pub(super) bundle: Option<Arc<StoredBundle>>,
}

/// All bundles of one owner at one revision.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct BundleStore {
    by_digest: BTreeMap<BundleDigest, Arc<StoredBundle>>,
    /// The bundles that have been active since they were stored.
    once_active: BTreeSet<BundleDigest>,
    activations: Vec<Activation>,
    previous: Option<BundleDigest>,
}

impl BundleStore {
    /// Adds the bundle that `event` stores.
    pub(super) fn insert(&mut self, digest: BundleDigest, text: &str, event: &RevisionedEventV1) {
        let bundle = StoredBundle {
            text: text.to_owned(),
            stored_rev: event.revision,
            provenance: Provenance::from_event(event),
            parsed: OnceLock::new(),
        };
        self.by_digest.insert(digest, Arc::new(bundle));
    }

    /// Removes a bundle, if it is stored.
    pub(super) fn remove(&mut self, digest: &BundleDigest) {
        self.by_digest.remove(digest);
        self.once_active.remove(digest);
    }

    /// Records an activation. `previous` is the bundle that a rollback would activate.
    pub(super) fn activate(&mut self, activation: Activation, previous: Option<BundleDigest>) {
        self.previous = previous;
        self.once_active.extend(activation.digest);
        self.activations.push(activation);
        if self.activations.len() > ACTIVATIONS_RETAINED {
            self.activations.remove(0);
        }
    }

    /// Returns the most recent activations, oldest first.
    pub fn activations(&self) -> &[Activation] {
        &self.activations
    }

    /// Returns the revision of the latest activation, or 0 if there was none.
    pub fn last_activation_rev(&self) -> ControlRevision {
        self.activations.last().map_or(ControlRevision(0), |last| last.revision)
    }

    /// Returns the digest of the active bundle.
    pub fn active(&self) -> Option<BundleDigest> {
        self.activations.last()?.digest
    }

    /// Returns the digest of the bundle that a rollback would activate.
    pub fn previous(&self) -> Option<BundleDigest> {
        self.previous
    }

    /// Returns the text of the active bundle, or an empty string if there is none.
    pub fn active_text(&self) -> &str {
        self.text_of(self.active())
    }

    /// Returns the text of the bundle that a rollback would activate, or an empty string if there is
    /// none.
    pub fn previous_text(&self) -> &str {
        self.text_of(self.previous)
    }

    fn text_of(&self, digest: Option<BundleDigest>) -> &str {
        digest.and_then(|digest| self.get(&digest)).map_or("", |bundle| bundle.text.as_str())
    }

    /// Returns the stored bundle with this digest.
    pub fn get(&self, digest: &BundleDigest) -> Option<&Arc<StoredBundle>> {
        self.by_digest.get(digest)
    }

    /// Returns all stored bundles, sorted by digest.
    pub fn all(&self) -> impl Iterator<Item = (&BundleDigest, &Arc<StoredBundle>)> {
        self.by_digest.iter()
    }

    /// Returns the number of stored bundles.
    pub(super) fn count(&self) -> usize {
        self.by_digest.len()
    }

    /// Returns the total size of the bundles' texts.
    pub(super) fn bytes(&self) -> usize {
        self.by_digest.values().map(|bundle| bundle.text.len()).sum()
    }

    /// Returns a bundle's status (`active`, `previous` or `stored`) and the revision that set the
    /// status. For `previous`, the revision is the one that stored the bundle.
    pub fn status(&self, digest: &BundleDigest) -> (BundleState, ControlRevision) {
        let stored_rev = self.get(digest).map_or(ControlRevision(0), |bundle| bundle.stored_rev);
        if self.active() == Some(*digest) {
            (BundleState::Active, self.last_activation_rev())
        } else if self.previous == Some(*digest) {
            (BundleState::Previous, stored_rev)
        } else {
            (BundleState::Stored, stored_rev)
        }
    }

    /// Returns `true` for the active and the previous bundle, which cannot be removed.
    pub(super) fn is_in_use(&self, digest: &BundleDigest) -> bool {
        [self.active(), self.previous].contains(&Some(*digest))
    }

    /// Returns `true` if a bundle has been active since it was stored.
    pub(super) fn was_active(&self, digest: &BundleDigest) -> bool {
        self.once_active.contains(digest)
    }

    /// Returns the digest and the size of each bundle that is not in use, oldest first.
    pub(super) fn unused(&self) -> Vec<(BundleDigest, usize)> {
        let mut unused: Vec<_> = self.all().filter(|(digest, _)| !self.is_in_use(digest)).collect();
        unused.sort_by_key(|(_, bundle)| bundle.stored_rev);
        unused.into_iter().map(|(digest, bundle)| (*digest, bundle.text.len())).collect()
    }
}
