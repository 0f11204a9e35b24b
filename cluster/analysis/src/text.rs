//! Prepares text for matching by removing Unicode obfuscation and decoding encoded content.

pub(crate) mod bytes;
pub mod encoded;
pub mod lists;
pub mod normalise;
