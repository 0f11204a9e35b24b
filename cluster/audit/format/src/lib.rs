//! The transparency log: leaves, RFC 6962 tree, signed C2SP checkpoints, proofs, encrypted bodies,
//! segments and verification.
//!
//! Pure code: bytes in, bytes out. Callers read and write the files. A leaf contains only a
//! commitment to its body. The body can therefore be erased while every proof stays valid
//! (ARCHITECTURE 3, 4).

pub mod body;
pub mod checkpoint;
pub mod cluster;
mod field;
pub mod filter;
pub mod keys;
pub mod leaf;
pub mod note;
pub mod proof;
pub mod publish;
pub mod reader;
pub mod report;
pub mod retention;
pub mod segment;
pub mod signing_keys;
pub mod tree;
mod unpack;
pub mod verify;
pub mod witness;
