//! Cache of objects that take milliseconds to create and are independent of any node's state:
//! detectors, the taxonomy and parsed policy bundles.
//!
//! The same bundle is parsed when it is accepted, when its event is applied, and by every node in a
//! process; a simulator starts many nodes. The cached objects never change, so nodes can share
//! them. The cache only affects speed.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use nethical_analysis::detect::Detectors;
use nethical_analysis::detect::taxonomy::Taxonomy;
use nethical_policy::{Bundle, PolicyError};

/// Number of the latest bundles that are kept. Each takes about as much memory as its text, plus a
/// cache of up to a megabyte.
const BUNDLES_MAX: usize = 4;

/// Detectors, taxonomy and parsed bundles.
#[derive(Default)]
pub struct Prepared {
    /// Compiled detectors.
    pub detectors: Detectors,
    /// Taxonomy for explaining decisions.
    pub taxonomy: Taxonomy,
    /// Parsed bundles, the latest one last.
    bundles: Mutex<VecDeque<Arc<Bundle>>>,
}

impl Prepared {
    /// Uses existing detectors.
    pub fn with(detectors: Detectors) -> Self {
        Self { detectors, taxonomy: Taxonomy::default(), bundles: Mutex::default() }
    }

    /// Uses an operator's taxonomy.
    pub fn explained_by(taxonomy: Taxonomy) -> Self {
        Self { detectors: Detectors::default(), taxonomy, bundles: Mutex::default() }
    }

    /// Parses a bundle, or returns the cached one with the same text.
    ///
    /// # Errors
    /// Fails like [`Bundle::parse`]. Errors are not cached.
    pub fn bundle(&self, text: &str) -> Result<Arc<Bundle>, PolicyError> {
        let digest: [u8; 32] = Sha256::digest(text.as_bytes()).into();
        if let Some(held) = self.bundles.lock().iter().find(|held| held.digest() == digest) {
            return Ok(held.clone());
        }
        // Parses without the lock, because it takes long. Two callers with the same text get equal
        // results.
        let bundle = Arc::new(Bundle::parse(text)?);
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
