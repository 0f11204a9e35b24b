//! Cache of objects that take milliseconds to create and are independent of any node's state:
//! detectors and parsed policy bundles.
//!
//! The same bundle is parsed when it is accepted, when its event is applied, and by every node in a
//! process; a simulator starts many nodes. The cached objects never change, so nodes can share
//! them. The cache also remembers the digests of validated bundles. It only affects speed.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use nethical_analysis::detect::Detectors;
use nethical_env::block_in_place;
use nethical_policy::{Bundle, PolicyError};

/// Number of the latest bundles that are kept. Each takes about as much memory as its text, plus a
/// cache of up to a megabyte.
const BUNDLES_MAX: usize = 4;

/// Number of the latest valid bundles whose digests are kept.
const VALID_MAX: usize = 64;

/// The owner of a bundle, which decides what it may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The cluster.
    Cluster,
    /// A tenant. Its bundle is smaller and has no knowledge.
    Tenant,
}

impl Owner {
    /// The owner for a request that may name a tenant.
    pub fn of(tenant: Option<&str>) -> Self {
        if tenant.is_some() { Self::Tenant } else { Self::Cluster }
    }
}

/// Detectors and parsed bundles.
#[derive(Default)]
pub struct Prepared {
    /// Compiled detectors.
    pub detectors: Detectors,
    /// Parsed bundles, the latest one last.
    bundles: Mutex<VecDeque<Arc<Bundle>>>,
    /// Digests of bundles that have passed validation, the latest one last.
    valid: Mutex<VecDeque<(Owner, [u8; 32])>>,
}

impl Prepared {
    /// Uses existing detectors.
    pub fn with(detectors: Detectors) -> Self {
        Self { detectors, bundles: Mutex::default(), valid: Mutex::default() }
    }

    /// True if the bundle with this digest has recently passed validation.
    pub(super) fn is_valid(&self, owner: Owner, digest: [u8; 32]) -> bool {
        self.valid.lock().contains(&(owner, digest))
    }

    /// Records that the bundle with this digest has passed validation.
    pub(super) fn remember_valid(&self, owner: Owner, digest: [u8; 32]) {
        let mut valid = self.valid.lock();
        valid.push_back((owner, digest));
        if valid.len() > VALID_MAX {
            valid.pop_front();
        }
    }

    /// Compiles a validated or committed bundle, or returns the cached one with the same text.
    ///
    /// # Errors
    /// Fails like [`Bundle::compile`]. Errors are not cached.
    pub(super) fn bundle(&self, text: &str) -> Result<Arc<Bundle>, PolicyError> {
        let digest: [u8; 32] = Sha256::digest(text.as_bytes()).into();
        if let Some(held) = self.bundles.lock().iter().find(|held| held.digest() == digest) {
            return Ok(held.clone());
        }
        // Parses without the lock, because it takes long. Two callers with the same text get equal
        // results.
        let bundle = Arc::new(block_in_place(|| Bundle::compile(text))?);
        let mut bundles = self.bundles.lock();
        bundles.push_back(bundle.clone());
        if bundles.len() > BUNDLES_MAX {
            bundles.pop_front();
        }
        Ok(bundle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_texts_have_one_bundle_and_only_the_latest_are_held() {
        let prepared = Prepared::default();
        let text = |number: usize| format!("@id(\"rule-{number}\")\npermit (principal, action, resource);");
        let first = prepared.bundle(&text(0)).expect("it parses");
        assert!(Arc::ptr_eq(&first, &prepared.bundle(&text(0)).expect("it is held")));
        assert!(prepared.bundle("permit").is_err() && prepared.bundle("permit").is_err());
        for number in 1..=BUNDLES_MAX {
            assert_ne!(prepared.bundle(&text(number)).expect("it parses").digest(), first.digest());
        }
        let again = prepared.bundle(&text(0)).expect("it parses");
        assert!(!Arc::ptr_eq(&first, &again), "it gave way to later ones");
        assert_eq!(first.digest(), again.digest());
    }
}
