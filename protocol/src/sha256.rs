//! SHA-256 (FIPS 180-4), the hash function of the audit log, of keys and of all other digests.
//!
//! Hashing is the largest single cost of a decision, so this module wraps `ring`, which has assembly
//! code for every supported processor. Without the SHA extensions of x86-64, it was 1.7 to 1.9 times
//! as fast as the `sha2` crate.

use std::fmt;

use ring::digest::{Context, SHA256};

/// An incremental SHA-256 computation.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Starts a computation without any input.
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Starts a computation whose input begins with `prefix`.
    pub fn new_with_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::new().chain_update(prefix)
    }

    /// Returns the digest of `bytes`.
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Self::new_with_prefix(bytes).finalize()
    }

    /// Appends `bytes` to the input.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// Appends `bytes` to the input, and returns the computation.
    #[must_use]
    pub fn chain_update(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.update(bytes);
        self
    }

    /// Returns the digest of the input.
    pub fn finalize(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

/// Omits the state, because the input may be a secret.
impl fmt::Debug for Sha256 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Sha256").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_and_split_input_give_the_digest_of_the_nist_example() {
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hex::encode(Sha256::digest("abc")), expected);
        assert_eq!(hex::encode(Sha256::new_with_prefix("a").chain_update("bc").finalize()), expected);
    }
}
